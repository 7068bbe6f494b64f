//! Starts and stops nodes and fronts. The only module that connects the others.

mod ask;
mod backup;
mod bootstrap;
mod certificates;
mod delivery;
#[cfg(not(feature = "simulation"))]
mod front;
#[cfg_attr(feature = "simulation", expect(dead_code, reason = "it has no fronts"))]
mod identity_renewal;
mod large_clients;
mod leave;
mod node;
mod older_members;
mod open_files;
mod pressure;
mod recover;
mod refresh_tokens;
mod renewal;
mod repair;
mod restoring;

use std::path::PathBuf;

#[cfg(not(feature = "simulation"))]
pub use front::run_front;
pub use node::run_node;
use posthouse_runtime::config_file::port_advice;
pub use recover::{read_passphrase, recover, restore};
pub use repair::repair_spool;

/// In a node's data directory: a copy of the watermark of its Raft database, which is in `raft`.
const RAFT_WATERMARK: &str = "raft.confirmed";

/// Why a node or front cannot run. No message has been accepted yet.
#[derive(Debug, thiserror::Error)]
pub enum AppError {
    /// A socket cannot be bound.
    #[error("cannot bind {what} {address}: {source}{advice}", advice = port_advice(source, address))]
    Bind {
        /// Which socket.
        what: &'static str,
        /// Its address or path.
        address: String,
        /// Why.
        source: std::io::Error,
    },
    /// Signal handlers cannot be installed.
    #[error("signals cannot be heard: {0}")]
    Signal(std::io::Error),
    /// The data directory cannot be used.
    #[error("data directory {path}: {source}", path = path.display())]
    DataDir {
        /// The directory.
        path: PathBuf,
        /// Why.
        source: std::io::Error,
    },
    /// An administrator's command does not fit this machine.
    #[error("{0}")]
    Refused(String),
    /// The machine's identity cannot be read.
    #[error(transparent)]
    Identity(#[from] posthouse_core::pki::IdentityError),
    /// A certificate cannot be used.
    #[error(transparent)]
    Tls(#[from] posthouse_core::tls::TlsError),
    /// The Raft store cannot be opened.
    #[error(transparent)]
    Raft(#[from] posthouse_core::raft::RaftError),
    /// The spool cannot be opened.
    #[error(transparent)]
    Spool(#[from] posthouse_storage::spool::SpoolError),
    /// Another process runs as this node.
    #[error("another machine runs as this node at {address}")]
    Cloned {
        /// Its cluster address.
        address: String,
    },
    /// Running members are older than the previous release.
    #[error(transparent)]
    OlderMembers(#[from] older_members::OlderMembers),
    /// The first log entry was not committed.
    #[error("cluster init: {0}")]
    Init(String),
    /// Creating or joining the cluster by `[join]` has failed half-way.
    #[error("[join]: {0}")]
    Join(String),
    /// This node's name is not a valid host name.
    #[error("node.fqdn \"{fqdn}\": {source}")]
    Fqdn {
        /// The value of `node.fqdn`, or the node's name.
        fqdn: String,
        /// Why.
        source: posthouse_smtp::mail::AddressError,
    },
    /// The DNS resolver cannot be created.
    #[error("dns: {why}")]
    Dns {
        /// Why.
        why: String,
    },
    /// The proxy cannot start.
    #[error(transparent)]
    Front(#[from] posthouse_front::FrontError),
    /// No running front hands over its sockets.
    #[error(transparent)]
    Handover(#[from] posthouse_front::HandoverError),
}
