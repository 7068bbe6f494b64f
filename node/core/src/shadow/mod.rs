//! Copies of accepted messages on a second node, and takeovers of lost nodes. `spool` stores copies, and
//! `posthouse_policy::shadow` decides which node has them; this module moves them between nodes and proposes the
//! decisions.
//!
//! It never delivers a message. The queue asks it for the delivery lease before it ends one that another node may have.
//! `docs/internals/replication.md` has the rules.

mod alone;
mod control;
mod evidence;
mod lease;
mod leftovers;
mod peer;
mod placement;
mod receiver;
mod recent_ends;
mod reconcile;
mod sender;
mod standing;
mod takeover;
mod wire;

#[cfg(test)]
mod control_tests;
#[cfg(test)]
mod evidence_tests;
#[cfg(test)]
mod fixtures;
#[cfg(test)]
mod leftovers_tests;
#[cfg(test)]
mod receiver_tests;
#[cfg(test)]
mod reconcile_tests;
#[cfg(test)]
mod standing_tests;
#[cfg(test)]
mod takeover_tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use metrics::{counter, describe_counter, describe_gauge, gauge};
use posthouse_policy::state::{ClusterState, Command};
use posthouse_runtime::clock::uptime_ms;
use posthouse_runtime::shutdown::Scope;
use posthouse_runtime::tick::tick;
use posthouse_storage::spool::{CopyOwner, Spool, SpoolError};
use tokio::sync::{Notify, watch};

use crate::queue::QueueHandle;
use crate::raft::RaftHandle;
use crate::tls::Dialer;

pub use alone::{CopiesToTake, TakeError};
pub use evidence::EvidenceReader;
pub use lease::Lease;
pub use leftovers::Leftovers;
pub use receiver::ShadowService;

/// Messages accepted with one copy although a second node should have one.
const SINGLE_TOTAL: &str = "posthouse_shadow_single_copy_total";
/// Messages accepted with a second copy.
const COPIED_TOTAL: &str = "posthouse_shadow_copied_total";
/// Messages of this node that should have a second copy and may have none.
pub const SINGLE_MESSAGES: &str = "posthouse_shadow_single_messages";
/// Copies of other nodes' messages on this node.
const COPIES: &str = "posthouse_shadow_copies";
/// 1 while the shadow has every message of this node that it should have.
const COMPLETE: &str = "posthouse_shadow_complete";
/// Messages taken over from other nodes.
const TAKEN_OVER_TOTAL: &str = "posthouse_shadow_taken_over_total";
/// Takeovers in the cluster that are not finished.
const TAKEOVERS: &str = "posthouse_shadow_takeovers";

/// How long a node is not chosen as shadow or successor after it did not answer or had no room.
const AVOIDED_FOR: Duration = Duration::from_secs(30);
const GAUGES_INTERVAL: Duration = Duration::from_secs(1);

/// Describes the metrics and registers them at zero.
pub fn describe_metrics() {
    describe_counter!(SINGLE_TOTAL, "Messages accepted with one copy although a second node should have one.");
    describe_counter!(COPIED_TOTAL, "Messages accepted with a second copy.");
    describe_gauge!(SINGLE_MESSAGES, "Messages of this node that should have a second copy and may have none.");
    describe_gauge!(COPIES, "Copies of other nodes' messages on this node.");
    describe_gauge!(COMPLETE, "1 while another node has a copy of every message of this node that should have one.");
    describe_counter!(TAKEN_OVER_TOTAL, "Messages taken over from other nodes.");
    describe_gauge!(TAKEOVERS, "Takeovers in the cluster that are not finished.");
    gauge!(TAKEOVERS).set(0.0);
    counter!(SINGLE_TOTAL).absolute(0);
    counter!(COPIED_TOTAL).absolute(0);
    gauge!(SINGLE_MESSAGES).set(0.0);
    gauge!(COPIES).set(0.0);
    gauge!(COMPLETE).set(0.0);
    counter!(TAKEN_OVER_TOTAL).absolute(0);
}

/// What this module needs from the rest of the node.
pub struct ShadowDeps {
    pub raft: RaftHandle,
    pub spool: Spool,
    pub queue: QueueHandle,
    pub dialer: Dialer,
    pub node_id: u64,
    /// Shared with the queue.
    pub lease: Lease,
}

/// The copies of this node's messages, and those of others here. Clones share them.
#[derive(Clone)]
pub struct Shadows {
    shared: Arc<Shared>,
}

/// How the copies of this node's messages are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShadowStatus {
    /// The node that gets the copies.
    pub shadow: Option<u64>,
    /// Whether it is connected.
    pub is_connected: bool,
    /// Whether it has every message.
    pub is_complete: bool,
    /// Whether it has refused copies.
    pub has_no_room: bool,
    /// Messages accepted with one copy since the start.
    pub single_copies: u64,
    /// Messages accepted with a second copy since the start.
    pub copied: u64,
    /// Copies of other nodes' messages here.
    pub copies: u64,
}

struct Shared {
    deps: ShadowDeps,
    spool_id: String,
    /// Random, and never 0. A primary learns it with each connection.
    process: u64,
    /// How many messages had no second copy when a takeover of them began. They leave the queue before they have one.
    single_before: AtomicU64,
    link: LinkFacts,
    /// Nodes that are not chosen until this uptime.
    avoided: Mutex<BTreeMap<u64, u64>>,
    /// This node has proposed a takeover of its own messages on this revision of its assignment, plus one; 0: no. As
    /// long as the assignment stays so, the proposal may take effect, and this node has no lease.
    resigned_at: AtomicU64,
    /// The epoch before which no message is queued here any more.
    gave_up_before: AtomicU64,
    /// Set by a successor that asks for messages, if a failed disk keeps this node from learning of the takeover.
    asked_before: AtomicU64,
    hands_over: AtomicBool,
    /// The uptime at which an administrator said that no other node delivers these messages.
    alone_since_ms: Mutex<Option<u64>>,
    /// The nodes and epochs whose copies this node has queued without a quorum, until the state has their takeover.
    taken_alone: watch::Sender<BTreeSet<CopyOwner>>,
    /// Messages may have come that the shadow does not have.
    compare_again: Notify,
    /// The newest connection of each node whose copies this one stores.
    receiving: Mutex<BTreeMap<u64, u64>>,
    /// The clients whose messages fill this disk. The nodes whose copies it stores are told.
    large_clients: watch::Sender<Vec<String>>,
    leftovers: Mutex<Leftovers>,
    /// Takeovers (primary, epoch that ended) whose copies here are messages of this node.
    adopted: Mutex<BTreeSet<(u64, u64)>>,
    /// Those of which no other node has more.
    collected: Mutex<BTreeSet<(u64, u64)>>,
    scope: Scope,
}

/// What this node knows of the connection to its shadow.
#[derive(Default)]
struct LinkFacts {
    is_connected: AtomicBool,
    /// Rises when messages may have come that the shadow lacks.
    changes: AtomicU64,
    /// The shadow had every message at that number of changes.
    complete: Mutex<Option<Complete>>,
    /// Uptime of the last reply.
    answered_ms: AtomicU64,
    refuses: AtomicBool,
    /// The shadow's [`Shared::process`]. A connection can outlive a machine that has lost power.
    shadow_process: AtomicU64,
    /// The clients whose messages fill the disk of the shadow.
    large_clients: Mutex<Vec<String>>,
}

/// When a shadow had every message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Complete {
    changes: u64,
    gaps: u64,
    shadow: u64,
    epoch: u64,
}

impl Shadows {
    /// Starts copying, and watches over lost nodes.
    ///
    /// # Errors
    /// When the disk fails.
    pub async fn start(deps: ShadowDeps, scope: &Scope) -> Result<Self, SpoolError> {
        let shared = Arc::new(Shared::open(deps, scope).await?);
        scope.spawn_until_ended(lease::keep(Arc::clone(&shared)));
        scope.spawn_until_ended(alone::propose_takeovers(Arc::clone(&shared)));
        scope.spawn_until_ended(control::expire(Arc::clone(&shared)));
        scope.spawn_until_ended(control::decide(Arc::clone(&shared)));
        scope.spawn_until_ended(control::watch_members(Arc::clone(&shared)));
        scope.spawn_until_ended(sender::run(Arc::clone(&shared)));
        scope.spawn_until_ended(takeover::give_up(Arc::clone(&shared)));
        scope.spawn_until_ended(takeover::adopt(Arc::clone(&shared)));
        scope.spawn_until_ended(takeover::collect(Arc::clone(&shared)));
        scope.spawn_until_ended(leftovers::run(Arc::clone(&shared)));
        scope.spawn_until_ended(leftovers::forget_ends(Arc::clone(&shared)));
        scope.spawn_until_ended(publish_gauges(Arc::clone(&shared)));
        Ok(Self { shared })
    }

    #[must_use]
    pub fn status(&self) -> ShadowStatus {
        self.shared.status()
    }

    /// The nodes whose messages move to another one, as far as this one is concerned: no queue may have them.
    #[must_use]
    pub fn arriving(&self) -> Vec<String> {
        self.shared.arriving()
    }

    /// Whether all messages have left the queue that another node has taken over, as far as this one knows.
    #[must_use]
    pub fn has_given_up(&self) -> bool {
        let epoch = self.shared.deps.raft.current_view().state.epoch_of(self.shared.node_id());
        self.shared.has_given_up(epoch.max(self.shared.deps.spool.copies().epoch()))
    }

    /// What is left over or damaged here.
    #[must_use]
    pub fn leftovers(&self) -> Leftovers {
        self.shared.leftovers().clone()
    }

    /// Names the clients whose messages fill this disk to the nodes whose copies it stores.
    pub fn name_large_clients(&self, mut clients: Vec<String>) {
        clients.sort();
        self.shared.large_clients.send_if_modified(|before| std::mem::replace(before, clients) != *before);
    }

    /// The clients whose messages fill the disk of this node's shadow.
    #[must_use]
    pub fn large_clients_of_shadow(&self) -> Vec<String> {
        self.shared.link.large_clients.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Moves all messages of this node to another one, as long as it is set.
    pub fn hand_over(&self, is_wanted: bool) {
        self.shared.hands_over.store(is_wanted, Ordering::Relaxed);
    }
}

impl Shared {
    async fn open(deps: ShadowDeps, scope: &Scope) -> Result<Self, SpoolError> {
        let spool_id = deps.spool.copies().spool_id().await?;
        let single_before = AtomicU64::new(deps.spool.stats().messages + deps.spool.failed().totals().messages);
        // The state may be older than the takeover of this node's messages: then the spool knows more.
        let epoch = deps.raft.current_view().state.epoch_of(deps.node_id);
        if epoch > deps.spool.copies().epoch() {
            deps.spool.copies().begin_epoch(epoch).await?;
        }
        let taken_alone = watch::Sender::new(deps.spool.copies().taken_alone().await?);
        let link = LinkFacts { answered_ms: AtomicU64::new(uptime_ms()), ..LinkFacts::default() };
        let leftovers = Mutex::new(Leftovers::before_first_round(&deps.spool));
        Ok(Self {
            single_before,
            deps,
            spool_id,
            process: u64::from_be_bytes(crate::pki::random()).max(1),
            link,
            avoided: Mutex::default(),
            resigned_at: AtomicU64::new(0),
            gave_up_before: AtomicU64::new(posthouse_storage::spool::FIRST_EPOCH),
            asked_before: AtomicU64::new(0),
            hands_over: AtomicBool::new(false),
            alone_since_ms: Mutex::default(),
            taken_alone,
            compare_again: Notify::new(),
            receiving: Mutex::default(),
            large_clients: watch::Sender::default(),
            leftovers,
            adopted: Mutex::default(),
            collected: Mutex::default(),
            scope: scope.clone(),
        })
    }

    fn node_id(&self) -> u64 {
        self.deps.node_id
    }

    fn status(&self) -> ShadowStatus {
        let stats = self.deps.spool.stats();
        let view = self.deps.raft.current_view();
        ShadowStatus {
            shadow: view.state.shadow_assignment(self.node_id()).and_then(|assignment| assignment.shadow),
            is_connected: self.link.is_connected.load(Ordering::Relaxed),
            is_complete: self.is_complete(&view.state),
            has_no_room: self.link.refuses.load(Ordering::Relaxed),
            single_copies: stats.single_copies,
            copied: stats.copied,
            copies: stats.copies,
        }
    }

    /// Whether the shadow has every message of this node.
    fn is_complete(&self, state: &ClusterState) -> bool {
        let assignment = state.shadow_assignment(self.node_id());
        let Some((epoch, shadow)) = assignment.and_then(|found| Some((found.epoch, found.shadow?))) else {
            return false;
        };
        let (changes, gaps) = (self.link.changes.load(Ordering::SeqCst), self.deps.spool.copies().gaps());
        let complete = *self.link.complete.lock().unwrap_or_else(PoisonError::into_inner);
        complete == Some(Complete { changes, gaps, shadow, epoch })
    }

    /// Messages may have come that the shadow lacks.
    fn note_change(&self) {
        self.link.changes.fetch_add(1, Ordering::SeqCst);
        self.compare_again.notify_one();
    }

    /// Whether a proposal of this node to have its own messages taken over may still take effect.
    fn is_resigned(&self, state: &ClusterState) -> bool {
        self.resigned_at.load(Ordering::SeqCst) == state.shadow_revision(self.node_id()) + 1
    }

    /// Whether all messages that another node has taken over have left the queue here.
    fn has_given_up(&self, epoch: u64) -> bool {
        self.gave_up_before.load(Ordering::SeqCst) >= epoch
    }

    /// Proposes a change of copies. Returns false if it was refused, because another one came first, and never takes
    /// effect.
    async fn propose(&self, state: &ClusterState, primary: u64, change: posthouse_policy::state::Change) -> bool {
        let command = Command {
            who: format!("node:{}", self.deps.raft.node_name()),
            from: String::new(),
            at_ms: posthouse_runtime::clock::now_ms(),
            reason: String::new(),
            if_revision: Some(state.shadow_revision(primary)),
            accept_risk: false,
            change,
        };
        match self.deps.raft.propose(command).await {
            Ok(committed) => {
                // Otherwise the same change would be proposed again.
                self.deps.raft.await_published(committed.revision, Duration::from_secs(1)).await;
                if let posthouse_policy::state::Outcome::Refused(refusal) = committed.outcome {
                    tracing::debug!(cause = refusal.cause, "a change of copies was refused");
                    return false;
                }
            }
            Err(error) => tracing::debug!(%error, "a change of copies could not be proposed"),
        }
        true
    }

    /// Begins a connection on which `primary` sends copies, and ends its earlier ones. Returns its number.
    fn begin_receiving(&self, primary: u64) -> u64 {
        let mut receiving = self.receiving.lock().unwrap_or_else(PoisonError::into_inner);
        let number = receiving.entry(primary).or_default();
        *number += 1;
        *number
    }

    fn is_receiving(&self, primary: u64, number: u64) -> bool {
        self.receiving.lock().unwrap_or_else(PoisonError::into_inner).get(&primary) == Some(&number)
    }

    /// Does not choose a node for some time.
    fn avoid(&self, id: u64) {
        let until_ms = uptime_ms() + u64::try_from(AVOIDED_FOR.as_millis()).unwrap_or(0);
        self.avoided.lock().unwrap_or_else(PoisonError::into_inner).insert(id, until_ms);
    }

    fn is_usable(&self, id: u64) -> bool {
        let avoided = self.avoided.lock().unwrap_or_else(PoisonError::into_inner);
        avoided.get(&id).is_none_or(|until_ms| uptime_ms() >= *until_ms)
    }
}

async fn publish_gauges(shared: Arc<Shared>) {
    loop {
        let status = shared.status();
        counter!(SINGLE_TOTAL).absolute(status.single_copies);
        counter!(COPIED_TOTAL).absolute(status.copied);
        #[expect(clippy::cast_precision_loss, reason = "a gauge of some millions at most")]
        gauge!(COPIES).set(status.copies as f64);
        gauge!(COMPLETE).set(f64::from(u8::from(status.is_complete)));
        let takeovers = shared.deps.raft.current_view().state.takeovers().count();
        gauge!(TAKEOVERS).set(u32::try_from(takeovers).unwrap_or(u32::MAX));
        tick(GAUGES_INTERVAL).await;
    }
}
