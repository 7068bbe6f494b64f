//! Where mail goes: routes, domains, aliases and DKIM.

pub(crate) mod aliases;
pub(crate) mod dkim;
pub(crate) mod domains;
pub(crate) mod routes;
