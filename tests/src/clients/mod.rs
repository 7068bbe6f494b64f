//! Clients inside the test: devices, single dialogues, and load.

pub mod device;
pub mod dialog;
pub mod forwarder;
pub mod grpc;
pub mod http;
pub mod kernel;
pub mod load;
pub mod never_retry;
pub mod tls_dialog;
pub mod visitor;
pub mod visits;
pub mod wire;
