//! The node's side of the web console: its socket, links and sign-ins. The pages are the crate `posthouse-console`,
//! which reaches this node only through gRPC in the process, as a caller without an identity.

mod claims;
mod id_token;
pub(super) mod links;
mod listener;
mod oidc;
pub(super) mod visitors;

pub use listener::serve;
