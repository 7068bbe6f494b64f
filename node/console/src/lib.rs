//! The web console and the JSON API. Both are clients of the admin service, with the session or token of the person who
//! asks: they have no identity of their own and decide no right. Pages are HTML from the server, and every task works
//! without script.
#![forbid(unsafe_code)]

mod api;
mod changes;
mod failure;
mod gate;
mod pages;
mod params;
mod routes;
mod shared;
mod sign_in;
mod ui;
mod visit;

use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use http_body_util::Full;
use hyper::body::Incoming;
use tonic::body::Body;
use tower::util::BoxCloneSyncService;

/// The gRPC services `Admin` and `Visitors` of a node. Each request has a [`Caller`] among its extensions.
pub type Transport = BoxCloneSyncService<http::Request<Body>, http::Response<Body>, Infallible>;

type Response = http::Response<Full<Bytes>>;

/// For whom a call is made.
#[derive(Clone, Copy, Debug)]
pub struct Caller {
    /// Of the browser or script.
    pub address: IpAddr,
    /// A person waits for a page: the node should name slow nodes instead of waiting for them.
    pub is_hurried: bool,
}

/// What the socket knows about a request.
#[derive(Clone, Debug)]
pub struct Arrival {
    pub client: IpAddr,
    /// Scheme and `Host`, such as `https://relay.corp.example:8443`; `None` if the console does not have that name.
    pub origin: Option<String>,
}

/// Answers the requests of one node. Clones share the results that are expensive to get.
#[derive(Clone)]
pub struct Console {
    transport: Transport,
    shared: Arc<shared::Shared>,
}

impl Console {
    #[must_use]
    pub fn new(transport: Transport) -> Self {
        Self { transport, shared: Arc::default() }
    }

    pub async fn answer(&self, request: http::Request<Incoming>, arrival: Arrival) -> Response {
        gate::answer(self, request, arrival).await
    }
}
