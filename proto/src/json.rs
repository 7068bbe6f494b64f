//! The calls of the admin service as JSON, for `POST /api/v1/CALL`. `build.rs` makes the table from the protobuf files.
//! Fields have their protobuf names. An unknown field is an error, because a misspelt `dry_run` would make a real change.

use prost::Message;
use serde::Serialize;
use serde::de::{DeserializeOwned, Error};

use crate::rpc::AdminCall;
use crate::schema::{MessageSchema, messages};

/// Converts a message between JSON and protobuf.
pub type Convert = fn(&[u8]) -> Result<Vec<u8>, serde_json::Error>;

/// A call without a stream.
pub struct JsonCall {
    pub name: &'static str,
    pub call: AdminCall,
    pub comment: &'static str,
    pub request_schema: &'static MessageSchema,
    pub reply_schema: &'static MessageSchema,
    /// From JSON to protobuf.
    pub request: Convert,
    /// From protobuf to JSON.
    pub reply: Convert,
}

impl JsonCall {
    pub const ALL: &[Self] = include!(concat!(env!("OUT_DIR"), "/json_calls.rs"));

    #[must_use]
    pub fn find(name: &str) -> Option<&'static Self> {
        Self::ALL.iter().find(|call| call.name == name)
    }
}

fn from_json<M: Message + DeserializeOwned>(json: &[u8]) -> Result<Vec<u8>, serde_json::Error> {
    Ok(serde_json::from_slice::<M>(json)?.encode_to_vec())
}

fn to_json<M: Message + Default + Serialize>(encoded: &[u8]) -> Result<Vec<u8>, serde_json::Error> {
    serde_json::to_vec(&M::decode(encoded).map_err(<serde_json::Error as Error>::custom)?)
}
