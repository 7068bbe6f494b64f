//! Serves the admin service by gRPC: finds the call of a request, and passes its bytes to a handler. On the wire one reply is
//! a stream of one message, so both kinds of calls take the same path.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use tonic::body::Body;
use tonic::server::{Grpc, NamedService};
use tonic::{Request, Response, Status};
use tower::Service;

use super::AdminCall;
use super::codec::Encoded;

/// The replies to one request.
pub type EncodedReplies = BoxStream<'static, Result<Vec<u8>, Status>>;

/// Answers the calls of the admin service.
pub trait AdminHandler: Send + Sync + 'static {
    fn answer(&self, call: AdminCall, request: Request<Bytes>) -> BoxFuture<'_, Result<EncodedReplies, Status>>;
}

/// The gRPC service `Admin`, for a router.
#[derive(Clone)]
pub struct AdminServer(Arc<dyn AdminHandler>);

impl AdminServer {
    pub fn new(handler: impl AdminHandler) -> Self {
        Self(Arc::new(handler))
    }
}

impl NamedService for AdminServer {
    const NAME: &'static str = "posthouse.v1.Admin";
}

impl Service<http::Request<Body>> for AdminServer {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let handler = Arc::clone(&self.0);
        Box::pin(async move {
            let Some(&call) = AdminCall::ALL.iter().find(|call| call.path() == request.uri().path()) else {
                // By this code a newer client recognises an older node.
                return Ok(Status::unimplemented("").into_http());
            };
            let answer = tower::service_fn(move |request| {
                let handler = Arc::clone(&handler);
                async move { handler.answer(call, request).await.map(Response::new) }
            });
            Ok(Grpc::new(Encoded).server_streaming(answer, request).await)
        })
    }
}
