//! What a change or a configuration allows that its author may not intend.

pub mod lint;
pub(super) mod logins;
pub(super) mod relay_gains;
pub(super) mod routes;
