//! The nodes behind this front: which exist, which are healthy, and which gets the next connection.

pub(super) mod adaptive_timeout;
mod alarm;
pub(super) mod backend;
pub(super) mod balance;
pub(super) mod check;
pub(super) mod known;
pub(super) mod pool;
mod probe;
pub(super) mod rotation;
pub(super) mod watch;
