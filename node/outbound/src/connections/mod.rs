//! Connections to next hops: finding a host that answers, the opening dialogue, TLS and deadlines.

pub(super) mod connect;
pub(super) mod connection;
mod counts;
pub(super) mod deadlines;
pub(super) mod detour;
mod families;
pub(super) mod handshake;
pub(super) mod hangs;
pub(super) mod health;
mod logins;
pub(super) mod open;
pub(crate) mod send_log;
mod stream;
pub(super) mod tls;
