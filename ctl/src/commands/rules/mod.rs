//! Rules that stand beside connectors and routes.

pub(crate) mod alert;
pub(crate) mod alias;
mod alias_file;
pub(crate) mod quota;
