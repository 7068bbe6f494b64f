//! Sends the calls of the admin service, for `posthousectl`, the console and other nodes. It has no time limit and repeats
//! nothing, because each caller has its own rules for that.

use std::marker::PhantomData;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::uri::PathAndQuery;
use tonic::body::Body;
use tonic::client::Grpc;
use tonic::{Request, Status, Streaming};
use tower::util::BoxCloneSyncService;
use tower::{BoxError, Service, ServiceExt};

use super::codec::Encoded;
use super::{AdminCall, Payload, Rpc, StreamRpc, decode};

/// Largest reply, unless the caller sets a limit: an allowlist with a million ranges.
const REPLY_BYTES_MAX: usize = 256 << 20;

type Transport = BoxCloneSyncService<http::Request<Body>, http::Response<Body>, Status>;

/// A client of the admin service of one node.
#[derive(Clone)]
pub struct AdminClient {
    grpc: Grpc<Transport>,
    /// The metadata and extensions of each request.
    head: http::request::Parts,
}

impl AdminClient {
    /// A client on a channel, or on a service in the same process.
    pub fn new<S>(service: S) -> Self
    where
        S: Service<http::Request<Body>, Response = http::Response<Body>> + Clone + Send + Sync + 'static,
        S::Error: Into<BoxError>,
        S::Future: Send,
    {
        let grpc = Grpc::new(Transport::new(service.map_err(|error| Status::from_error(error.into()))));
        Self { grpc: grpc.max_decoding_message_size(REPLY_BYTES_MAX), head: http::Request::new(()).into_parts().0 }
    }

    #[must_use]
    pub fn with_reply_limit(self, bytes_max: usize) -> Self {
        Self { grpc: self.grpc.max_decoding_message_size(bytes_max), ..self }
    }

    /// Sends each request with the metadata and extensions of `head`.
    #[must_use]
    pub fn with_head(mut self, head: Request<()>) -> Self {
        let (metadata, extensions, ()) = head.into_parts();
        self.head.headers = metadata.into_headers();
        self.head.extensions = extensions;
        self
    }

    /// Sends a request, and waits for the reply.
    pub fn send<Q: Payload, R: Payload>(
        &self,
        rpc: Rpc<Q, R>,
        request: &Q,
    ) -> impl Future<Output = Result<R, Status>> + Send + use<Q, R> {
        let reply = self.send_encoded(rpc.call, request.encode_to_vec());
        async { decode(reply.await?) }
    }

    /// Sends a request, and waits until the replies begin.
    pub fn open<Q: Payload, R: Payload>(
        &self,
        rpc: StreamRpc<Q, R>,
        request: &Q,
    ) -> impl Future<Output = Result<Replies<R>, Status>> + Send + use<Q, R> {
        let opened = self.open_encoded(rpc.call, request.encode_to_vec());
        async { Ok(Replies { encoded: opened.await?, reply: PhantomData }) }
    }

    /// As [`Self::send`], for a call that is chosen at run time.
    pub fn send_encoded(&self, call: AdminCall, request: Vec<u8>) -> BoxFuture<'static, Result<Bytes, Status>> {
        let request = self.request(request);
        let grpc = self.grpc.clone();
        Box::pin(async move {
            let reply = ready(grpc).await?.unary(request, PathAndQuery::from_static(call.path()), Encoded).await?;
            Ok(reply.into_inner())
        })
    }

    fn open_encoded(&self, call: AdminCall, request: Vec<u8>) -> BoxFuture<'static, Result<Streaming<Bytes>, Status>> {
        let request = self.request(request);
        let grpc = self.grpc.clone();
        Box::pin(async move {
            let path = PathAndQuery::from_static(call.path());
            Ok(ready(grpc).await?.server_streaming(request, path, Encoded).await?.into_inner())
        })
    }

    fn request(&self, encoded: Vec<u8>) -> Request<Vec<u8>> {
        Request::from_http(http::Request::from_parts(self.head.clone(), encoded))
    }
}

/// The stream of a [`StreamRpc`].
pub struct Replies<R> {
    encoded: Streaming<Bytes>,
    reply: PhantomData<fn() -> R>,
}

impl<R: Payload> Replies<R> {
    /// The next reply; `None` after the last.
    ///
    /// # Errors
    /// The node's error, or that the connection broke.
    pub async fn message(&mut self) -> Result<Option<R>, Status> {
        self.encoded.message().await?.map(decode).transpose()
    }
}

async fn ready(mut grpc: Grpc<Transport>) -> Result<Grpc<Transport>, Status> {
    grpc.ready().await.map_err(|error| Status::unknown(format!("Service was not ready: {}", error.message())))?;
    Ok(grpc)
}
