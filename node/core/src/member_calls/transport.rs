//! Carries the header of [`super::MemberCalls`] in the metadata of gRPC, on both sides of a call.

use std::task::{Context, Poll};

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use futures_util::future::BoxFuture;
use posthouse_policy::release;
use posthouse_proto::v1::CallHeader;
use prost::Message;
use tonic::body::Body;
use tonic::codegen::StdError;
use tonic::codegen::http::{HeaderMap, HeaderValue, Request, Response};
use tonic::server::NamedService;
use tonic::transport::Channel;
use tower::Service;

use super::{MemberCalls, too_old};
use crate::pki::{PeerIdentity, PeerInfo};

const HEADER: &str = "posthouse-call-bin";
/// Among the first fields of an answer only if the call has failed.
const GRPC_STATUS: &str = "grpc-status";
const MEMBER_STATUS: &str = "/posthouse.v1.Peer/MemberStatus";
const DATA_KEY: &str = "/posthouse.v1.Peer/DataKey";

/// A channel whose calls name their receiver.
#[derive(Clone, Debug)]
pub struct MemberChannel {
    channel: Channel,
    calls: MemberCalls,
    to: Option<u64>,
}

impl MemberChannel {
    pub(super) fn new(channel: Channel, calls: MemberCalls, to: Option<u64>) -> Self {
        Self { channel, calls, to }
    }
}

impl Service<Request<Body>> for MemberChannel {
    type Response = Response<Body>;
    type Error = StdError;
    type Future = BoxFuture<'static, Result<Response<Body>, StdError>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), StdError>> {
        self.channel.poll_ready(context).map_err(Into::into)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        if let Err(refusal) = self.calls.check_stores() {
            return Box::pin(std::future::ready(Err(refusal.into())));
        }
        // The status shows when the member has been upgraded.
        if self.to.is_some_and(|to| self.calls.0.too_old.contains(to)) && request.uri().path() != MEMBER_STATUS {
            return Box::pin(std::future::ready(Err(too_old::refusal().into())));
        }
        write(request.headers_mut(), &self.calls.header(self.to));
        let answer = self.channel.call(request);
        let (calls, to) = (self.calls.clone(), self.to);
        Box::pin(async move {
            let answer = answer.await?;
            if let Some(header) = read(answer.headers()) {
                calls.accept(to, &header)?;
            } else if !answer.headers().contains_key(GRPC_STATUS) {
                if let Some(to) = to {
                    calls.0.too_old.insert(to);
                }
                return Err(too_old::refusal().into());
            }
            Ok(answer)
        })
    }
}

/// A service for members, behind the check of each call's header.
#[derive(Clone, Debug)]
pub struct Admitting<S> {
    service: S,
    calls: MemberCalls,
}

impl<S> Admitting<S> {
    pub(super) fn new(service: S, calls: MemberCalls) -> Self {
        Self { service, calls }
    }
}

impl<S: NamedService> NamedService for Admitting<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<Request<Body>> for Admitting<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Future: Send + 'static, Error: Send + 'static>,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Response<Body>, S::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.service.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let peer = request.extensions().get::<PeerInfo>();
        let is_node = peer.is_some_and(|peer| matches!(peer.identity, PeerIdentity::Node { .. }));
        // Each service refuses callers that are no nodes.
        let header = if is_node { read(request.headers()) } else { None };
        let admitted = header.as_ref().map_or_else(|| self.calls.check_stores(), |header| self.calls.admit(header));
        if let Err(refusal) = admitted {
            return Box::pin(std::future::ready(Ok(refusal.into_http())));
        }
        let Some(header) = header else {
            let is_too_old = is_node && ![MEMBER_STATUS, DATA_KEY].contains(&request.uri().path());
            let answer = if is_too_old { None } else { Some(self.service.call(request)) };
            return Box::pin(async move {
                let mut answer = match answer {
                    Some(answer) => answer.await?,
                    None => too_old::refusal().into_http(),
                };
                answer.headers_mut().insert(too_old::VERSION_KEY, HeaderValue::from_static(release::VERSION));
                Ok(answer)
            });
        };

        let answer = self.service.call(request);
        let calls = self.calls.clone();
        Box::pin(async move {
            let mut answer = answer.await?;
            write(answer.headers_mut(), &calls.answer(&header));
            Ok(answer)
        })
    }
}

fn write(metadata: &mut HeaderMap, header: &CallHeader) {
    let value = HeaderValue::try_from(STANDARD_NO_PAD.encode(header.encode_to_vec()));
    metadata.insert(HEADER, value.expect("Base64 is ASCII"));
}

fn read(metadata: &HeaderMap) -> Option<CallHeader> {
    let bytes = STANDARD_NO_PAD.decode(metadata.get(HEADER)?).ok()?;
    CallHeader::decode(bytes.as_slice()).ok()
}
