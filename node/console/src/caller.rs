//! What a node gives to its console: the way to its services, and who is at the socket.

use std::convert::Infallible;
use std::net::IpAddr;

use tonic::body::Body;
use tower::util::BoxCloneSyncService;

/// The gRPC services `Admin` and `Visitors` of a node. Each request has a [`Caller`] among its extensions.
pub type Transport = BoxCloneSyncService<http::Request<Body>, http::Response<Body>, Infallible>;

/// The lowest role that the service admits to a call. It is only shown; the service decides.
pub type RoleOf = fn(posthouse_proto::rpc::AdminCall) -> &'static str;

/// For whom a call is made.
#[derive(Clone, Copy, Debug)]
pub struct Caller {
    /// Of the browser or script.
    pub address: IpAddr,
    /// A person waits for a page: the node should name slow nodes instead of waiting for them.
    pub is_hurried: bool,
    /// The call is one of several for a page. The console records the page as one action, so the node records no search.
    pub is_for_page: bool,
}

/// What the socket knows about a request.
#[derive(Clone, Debug)]
pub struct Arrival {
    pub client: IpAddr,
    /// Scheme and `Host`, such as `https://relay.corp.example:8443`; `None` if the console does not have that name.
    pub origin: Option<String>,
}
