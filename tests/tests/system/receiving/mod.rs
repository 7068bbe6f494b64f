//! What clients meet: the SMTP dialogue, logins, TLS, rights and limits.

mod auth;
mod clients;
mod connector_settings;
mod connectors;
mod extensions;
mod fixes;
mod headers;
mod limits;
mod many_ranges;
mod memory;
mod old_devices;
mod orders;
mod pickup;
mod pressure;
mod proxy_table;
mod relay;
mod relay_matrix;
mod replies;
mod scripts;
mod shortages;
mod silent_connections;
mod smuggling;
mod tls;
mod unfinished;
