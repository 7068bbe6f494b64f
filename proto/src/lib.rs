//! The gRPC contracts of Posthouse (administrators: `admin.proto`, members: `raft.proto` and `peer.proto`, fronts:
//! `front.proto`, the console: `console.proto`), and what the servers and `posthousectl` share: the table of error codes, and how message tracking of
//! several nodes becomes one.

pub mod json;
pub mod problem;
pub mod queue;
pub mod rpc;
pub mod schema;
pub mod tracking;
pub mod words;

/// Version 1 of every contract. Fields are added, never reused.
pub mod v1 {
    #![allow(missing_docs, unreachable_pub, unused_qualifications, elided_lifetimes_in_paths, clippy::all)]
    tonic::include_proto!("posthouse.v1");
    include!(concat!(env!("OUT_DIR"), "/secret_debugs.rs"));
}

/// Metadata key under which a failed call carries an encoded [`v1::Problem`] (`-bin`: binary, see gRPC).
pub const PROBLEM_METADATA: &str = "posthouse-problem-bin";

/// Metadata key under which root on the local socket names the person who ran `sudo`.
pub const SUDO_METADATA: &str = "posthouse-sudo-user";

/// Begins a token, so that it is recognised in a file that was published by mistake.
pub const TOKEN_PREFIX: &str = "PHT1-";

/// Metadata of the error with which a node that has a quorum refuses a removed front.
pub const FRONT_IS_REMOVED: &str = "posthouse-front-is-removed";
