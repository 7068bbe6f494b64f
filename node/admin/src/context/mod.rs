//! What the gRPC services of a member share: state, spool, queue, and connections to other members.

pub(crate) mod alert_results;
pub(crate) mod front_reports;
pub(crate) mod last_backup;
pub(crate) mod recent_tests;
pub(crate) mod seen_disks;
pub(crate) mod silent_nodes;

use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use posthouse_core::counts::Quotas;
use posthouse_core::directory::Directories;
use posthouse_core::pki::DataKey;
use posthouse_core::queue::QueueHandle;
use posthouse_core::raft::{LocalFacts, RaftHandle};
use posthouse_core::records::journal::Journal;
use posthouse_core::records::protocol_log::LiveLog;
use posthouse_core::records::sessions::Sessions;
use posthouse_core::records::usage::UsageTracker;
use posthouse_core::shadow::Shadows;
use posthouse_core::tls::{Dialer, FailedHandshakes};
use posthouse_policy::state::StateView;
use posthouse_runtime::shutdown::Scope;
use posthouse_storage::spool::Spool;

use last_backup::LastBackup;

pub struct Context {
    /// Proposes changes and has the replicated state.
    pub raft: RaftHandle,
    pub spool: Spool,
    pub queue: QueueHandle,
    /// Second copies of messages.
    pub shadows: Shadows,
    pub quotas: Quotas,
    pub directories: Directories,
    /// Connects to other members.
    pub dialer: Dialer,
    /// Encrypts secrets before they are proposed.
    pub data_key: DataKey,
    /// The ends of the identities of nodes, fronts and administrators.
    pub identities: Arc<posthouse_core::pki::SeenIdentities>,
    /// Devices whose TLS handshakes with this node failed.
    pub failed_handshakes: Arc<FailedHandshakes>,
    /// Live views of SMTP dialogues.
    pub live: LiveLog,
    /// The directory of those that were written.
    pub protocol_log: PathBuf,
    /// Ends when the node stops.
    pub scope: Scope,
    /// Usage of ranges and credentials that this node has seen.
    pub usages: UsageTracker,
    /// Open device sessions of this node.
    pub sessions: Sessions,
    pub node_name: String,
    pub node_id: u64,
    /// Identifies this process of the node; changes with each restart.
    pub process: i64,
    /// The latest status reports of fronts.
    pub fronts: front_reports::FrontReports,
    pub data_dir: PathBuf,
    /// The records of all nodes.
    pub journal: Arc<Journal>,
    /// When this node last backed up the configuration.
    pub last_backup: LastBackup,
    /// Where this node writes its daily backups.
    pub backup_directory: PathBuf,
    /// Collects this node's own status.
    pub local_facts: Arc<dyn Fn() -> LocalFacts + Send + Sync>,
    /// Where this node serves the console, such as `https://10.20.0.11:8443`.
    pub console_url: Option<String>,
    /// Nodes that the pages of the console do not wait for.
    pub silent: silent_nodes::SilentNodes,
    pub alert_results: alert_results::AlertResults,
    /// When this node took its last test messages.
    pub test_messages: recent_tests::RecentTests,
    /// What the disks of all members had when they last answered.
    pub seen_disks: seen_disks::SeenDisks,
    /// This node takes and sends no more mail, and other disks have all its messages.
    pub has_stopped_whole: AtomicBool,
    /// The user that this process runs as. It may use the local socket, as root may.
    pub own_uid: u32,
}

/// Holds the context once this node is a member.
pub type ContextSlot = Arc<OnceLock<Arc<Context>>>;

impl Context {
    #[must_use]
    pub fn view(&self) -> Arc<StateView> {
        Arc::clone(&self.raft.view().borrow())
    }

    /// Whether this node was removed from the cluster. What it knows is no longer the cluster's.
    pub(super) fn is_removed(&self) -> bool {
        self.raft.status().is_removed || self.view().state.was_removed(self.node_id)
    }
}
