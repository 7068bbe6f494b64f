//! Servers inside the test: next hops, name servers and the endpoints of providers.

pub mod alert_receiver;
pub mod bind;
pub mod directory;
pub mod http_proxy;
pub mod mail_server;
pub mod name_server;
pub mod next_hop;
pub mod openid_provider;
pub mod picky_host;
pub mod postfix;
pub mod provider;
pub mod scripted_host;
pub mod signed_zones;
pub mod submission_server;
pub mod tls_server;
pub mod token_endpoint;
