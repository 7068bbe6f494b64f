//! What a change or a configuration allows that its author may not intend.

mod copies;
pub(super) mod exceptions;
pub mod lint;
pub(super) mod logins;
pub(super) mod lost_rights;
pub(super) mod relay_gains;
pub(super) mod routes;
