//! Requests about the configuration: connectors, ranges, logins, domains, routes, keys and certificates.

pub(super) mod address_maps;
pub(super) mod address_names;
pub(super) mod allowlist;
pub(super) mod changes;
pub(super) mod connector;
pub(super) mod connector_fields;
pub(super) mod credential;
pub(super) mod directory;
pub(super) mod dkim;
pub(super) mod domain;
pub(super) mod explain;
pub(super) mod history;
pub(super) mod https_proxy;
pub(super) mod oidc_settings;
mod restore;
pub(super) mod route;
mod route_host;
mod route_login;
pub(super) mod settings;
mod shared_revision;
pub(super) mod tls;
pub(crate) mod tls_request;
pub(super) mod virtual_ips;
