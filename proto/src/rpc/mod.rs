//! The calls of the admin service. `build.rs` makes a constant for each call of `admin.proto`, such as [`CheckNode`], which
//! has the types of its request and its reply. Only encoding and decoding are generic: all calls travel as bytes, through
//! one client and one server.

mod client;
mod codec;
mod server;

use std::marker::PhantomData;

use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use prost::Message;
use tonic::Status;

pub use client::{AdminClient, Replies};
pub use server::{AdminHandler, AdminServer, EncodedReplies};

use crate::v1;

include!(concat!(env!("OUT_DIR"), "/admin_calls.rs"));

/// A call with a request `Q` and one reply `R`.
pub struct Rpc<Q, R> {
    pub call: AdminCall,
    types: PhantomData<fn(Q) -> R>,
}

/// A call with a request `Q` and a stream of replies `R`.
pub struct StreamRpc<Q, R> {
    pub call: AdminCall,
    types: PhantomData<fn(Q) -> R>,
}

/// A protobuf message that a call can carry.
pub trait Payload: Message + Default + 'static {}

impl<M: Message + Default + 'static> Payload for M {}

/// A request that has `dry_run`, `reason` and the other options of a change.
pub trait HasWriteOptions {
    fn options_mut(&mut self) -> &mut v1::WriteOptions;

    fn set_options(&mut self, options: v1::WriteOptions) {
        *self.options_mut() = options;
    }
}

impl<Q: Payload, R: Payload> Rpc<Q, R> {
    const fn new(call: AdminCall) -> Self {
        Self { call, types: PhantomData }
    }

    /// # Errors
    /// When the bytes are not a request of this call.
    pub fn decode_request(&self, encoded: Bytes) -> Result<Q, Status> {
        decode(encoded)
    }

    pub fn encode_reply(&self, reply: R) -> EncodedReplies {
        one_reply(reply.encode_to_vec())
    }
}

impl<Q: Payload, R: Payload> StreamRpc<Q, R> {
    const fn new(call: AdminCall) -> Self {
        Self { call, types: PhantomData }
    }

    /// # Errors
    /// When the bytes are not a request of this call.
    pub fn decode_request(&self, encoded: Bytes) -> Result<Q, Status> {
        decode(encoded)
    }

    pub fn encode_reply(&self, replies: impl Stream<Item = Result<R, Status>> + Send + 'static) -> EncodedReplies {
        Box::pin(replies.map(|reply| reply.map(|reply| reply.encode_to_vec())))
    }
}

// A derived `Copy` would require it of the messages.
impl<Q, R> Copy for Rpc<Q, R> {}

impl<Q, R> Clone for Rpc<Q, R> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<Q, R> Copy for StreamRpc<Q, R> {}

impl<Q, R> Clone for StreamRpc<Q, R> {
    fn clone(&self) -> Self {
        *self
    }
}

impl AdminCall {
    /// As in `admin.proto`: `CheckNode`.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.path().rsplit('/').next().unwrap_or_default()
    }
}

/// # Errors
/// When the bytes are not such a message. gRPC calls that an internal error.
pub fn decode<M: Payload>(encoded: Bytes) -> Result<M, Status> {
    M::decode(encoded).map_err(|error| Status::internal(error.to_string()))
}

fn one_reply(encoded: Vec<u8>) -> EncodedReplies {
    Box::pin(stream::iter([Ok(encoded)]))
}
