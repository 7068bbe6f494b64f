//! Who may send: connectors, logins, directories and certificates.

pub(crate) mod certificates;
pub(crate) mod connectors;
pub(crate) mod directories;
pub(crate) mod logins;
