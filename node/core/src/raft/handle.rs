//! The interface of the Raft module: propose a change, read the published state, and see how the group is.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use openraft::error::{ClientWriteError, InitializeError, RaftError as CoreError};
use openraft::{Config, ServerState, SnapshotPolicy};
use posthouse_policy::state::{LEVEL, StateAge, StateView};
use posthouse_proto::v1 as pb;
use posthouse_runtime::clock::uptime_ms;
use posthouse_runtime::shutdown::{Scope, run_blocking};
use posthouse_runtime::tick::tick;
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;

use super::apply_lag::{ApplyLag, ApplyProgress};
use super::catch_up::CatchUp;
use super::elections::ElectionTimer;
use super::network::client::{Dial, Peers};
use super::network::clones::Clones;
use super::network::search;
use super::pending_proposals::PendingProposals;
use super::storage::log_store::{LogStore, repair_gap};
use super::storage::state_machine::StateMachine;
use super::storage::store::{Owner, REMOVED, Store, StoreError};
use super::types::{Fatal, Proposal, Raft, RaftNode};
use super::{codec, elections, heartbeats, membership, metrics};
use crate::member_calls::{MarkKeeper, MemberCalls};
use crate::raft_times::RaftTimes;

/// Deadline of a replication message: a round trip, the transfer, and the syncs of a busy disk.
const REPLICATION_DEADLINE: Duration = Duration::from_secs(2);
/// Changes that a leader writes at a time. openraft syncs each waiting change before it sends the next heartbeat.
const WRITES_MAX: usize = 3;
/// A member is in contact with a quorum if the last sign of it is this recent.
pub(crate) const QUORUM_RECENT: Duration = Duration::from_secs(5);
/// Raft hangs if it has published no metrics for so long. It does so at least every 1.5 deadlines of replication.
pub const HANG_AFTER: Duration = Duration::from_millis(3_750);
/// A leader without an answer from its quorum for this long may have been replaced.
const LEADERSHIP_RECENT: Duration = Duration::from_secs(2);
/// How long shutdown waits for the member's tasks, and for the database to close.
const SHUTDOWN_DEADLINE: Duration = Duration::from_secs(5);
/// How long the first leader of a new cluster may take to elect itself.
const BOOTSTRAP_DEADLINE: Duration = Duration::from_secs(5);
/// A member that restarts forgets at most so much of the marks of other members.
const MARKS_INTERVAL: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(10);

/// Facts that only this member has; `MemberStatus` returns them.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LocalFacts {
    /// Whether it accepts mail.
    pub ready: bool,
    /// Why it does not.
    pub reason: String,
    pub sessions: u64,
    pub queued: u64,
    pub quarantined: u64,
    pub version: String,
    /// Identifies the CAs that it trusts.
    pub trust: String,
    /// When it last backed up the configuration, in unix milliseconds; 0: never.
    pub backup_at_ms: i64,
    /// Addresses that many devices seem to share, such as NAT gateways.
    pub shared_addresses: Vec<posthouse_proto::v1::SharedAddress>,
    /// Addresses with several names. Together with what other members have seen, they may be shared.
    pub seen_addresses: Vec<posthouse_proto::v1::SeenAddress>,
    /// Second copies of its messages, and its copies of others'.
    pub copies: posthouse_proto::v1::CopyStatus,
    /// What keeps it from accepting mail.
    pub mail: posthouse_proto::v1::MailFacts,
}

pub type LocalFactsFn = Arc<dyn Fn() -> LocalFacts + Send + Sync>;
/// Returns the cluster's data key.
pub type DataKeyFn = Arc<dyn Fn() -> Vec<u8> + Send + Sync>;

/// Settings of a member.
#[derive(Clone)]
pub struct RaftOptions {
    /// Its own directory, with the database in `db/` and `snapshots/`.
    pub data_dir: PathBuf,
    /// A second copy of the database's watermark, outside `data_dir`: it reveals that an older copy of the directory
    /// was put back.
    pub watermark_copy: PathBuf,
    /// Whether the member may start without Raft data. Otherwise missing data are lost data.
    pub is_new: bool,
    /// Its own address for other members.
    pub address: String,
    /// Addresses to ask for the leader when no member is where it was.
    pub seed_addresses: Vec<String>,
    /// Never reused within a cluster.
    pub node_id: u64,
    /// As in its certificate.
    pub node_name: String,
    /// Members of other clusters are refused by this id.
    pub cluster_id: String,
    pub times: RaftTimes,
    pub limits: LogLimits,
    /// Opens connections to other members.
    pub dialer: Arc<dyn Dial>,
    pub local_facts: LocalFactsFn,
    /// The data key, for joining voters.
    pub data_key: DataKeyFn,
}

/// How much of the log is kept.
#[derive(Clone, Copy, Debug)]
pub struct LogLimits {
    /// Entries between two snapshots.
    pub snapshot_every: u64,
    /// Entries kept before the last snapshot, so that a member that was away briefly needs no snapshot.
    pub entries_kept: u64,
}

impl LogLimits {
    /// A snapshot after `snapshot_count` entries; a fifth of that is kept before it.
    #[must_use]
    pub fn every(snapshot_count: u64) -> Self {
        Self { snapshot_every: snapshot_count, entries_kept: snapshot_count / 5 }
    }
}

#[cfg(test)]
impl Default for LogLimits {
    fn default() -> Self {
        Self::every(5000)
    }
}

/// Why a member cannot take part.
#[derive(Debug, thiserror::Error)]
pub enum RaftError {
    /// Its data cannot be used. Permanent.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The timeouts contradict each other.
    #[error("raft configuration: {0}")]
    Config(String),
    /// openraft has stopped. Permanent.
    #[error("raft has stopped: {0}")]
    Stopped(String),
    /// The node already has a log.
    #[error("this node already belongs to a cluster")]
    AlreadyInitialised,
    #[error("the first election did not end within {}s", BOOTSTRAP_DEADLINE.as_secs())]
    NoElection,
}

impl RaftError {
    /// Whether this member has lost votes or log entries, so that it must not vote under its identity any more.
    #[must_use]
    pub fn has_lost_data(&self) -> bool {
        matches!(self, Self::Store(StoreError::LostWrites(_) | StoreError::Missing))
    }

    /// Whether the cause is a full disk: the start may succeed once there is space.
    #[must_use]
    pub fn is_disk_full(&self) -> bool {
        matches!(self, Self::Store(error) if posthouse_storage::disk::is_no_space_error(&error.to_string()))
    }
}

/// The state of the group as this member sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaftStatus {
    pub node_id: u64,
    /// The leader's id, as far as known.
    pub leader: Option<u64>,
    /// Whether the leader is in contact or, if it is this member, whether its quorum answers.
    pub has_leader: bool,
    pub leader_name: Option<String>,
    pub term: u64,
    /// Index of the last entry applied here; 0 before the first.
    pub last_applied: u64,
    /// Index of the last entry in the log here.
    pub last_log: u64,
    /// `leader`, `follower`, `candidate`, `learner` or `stopped`.
    pub state: &'static str,
    pub voters: Vec<u64>,
    /// Whether the voters are being changed, so that a quorum needs a majority of the old and of the new voters.
    pub is_joint: bool,
    /// Members that receive the log without a vote.
    pub learners: Vec<u64>,
    /// Whether, within the last five seconds, a quorum answered this leader, or this follower was in contact with its
    /// leader.
    pub has_quorum_recently: bool,
    /// Why openraft has stopped for good: broken storage, or a command of a newer version.
    pub failed: Option<String>,
    /// Whether openraft waits for a write of its store that does not return.
    pub hangs: bool,
    /// Whether everything committed is applied here.
    pub progress: ApplyProgress,
    /// Whether this member was removed from the cluster.
    pub is_removed: bool,
}

impl RaftStatus {
    /// Whether this member leads.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.leader == Some(self.node_id) && self.state == "leader"
    }

    /// The term in which this member leads.
    #[must_use]
    pub fn leads_in(&self) -> Option<u64> {
        self.is_leader().then_some(self.term)
    }
}

/// This member of the Raft group. Clones share it.
#[derive(Clone)]
pub struct RaftHandle {
    pub(crate) inner: Arc<Inner>,
}

pub(crate) struct Inner {
    pub(crate) raft: Raft,
    pub(crate) node_id: u64,
    pub(crate) node_name: String,
    pub(crate) cluster_id: String,
    pub(crate) peers: Peers,
    pub(crate) local_facts: LocalFactsFn,
    pub(crate) data_key: DataKeyFn,
    /// Allows one incoming snapshot at a time.
    pub(crate) incoming: Semaphore,
    /// Other processes with this member's id.
    pub(super) clones: Clones,
    /// What members have told about their disks while they asked for this member's status.
    told_disks: Mutex<BTreeMap<u64, pb::SeenDisk>>,
    /// Proposals made through this member.
    pub(super) pending: PendingProposals,
    view: watch::Receiver<Arc<StateView>>,
    /// Keeps `view` open until the shutdown. openraft drops the state machine when it fails, and the node must still
    /// deliver its queue and tell fronts that it is not ready.
    pub(super) publisher: Mutex<Option<watch::Sender<Arc<StateView>>>>,
    /// When a leader last sent something.
    last_leader_contact: Mutex<Option<Instant>>,
    /// For how long this process has run since openraft last published metrics.
    pub(super) metrics_age: Mutex<Duration>,
    lag: Mutex<ApplyLag>,
    pub(super) times: RaftTimes,
    pub(super) election_timer: Mutex<ElectionTimer>,
    /// The turn to vote, for another member or for this member.
    pub(super) voting: tokio::sync::Mutex<()>,
    /// Whether this leader sends no heartbeats, so that the other voters may elect its successor.
    pub(super) is_silent: AtomicBool,
    /// Has [`WRITES_MAX`] permits.
    pub(super) writes: Semaphore,
    pub(super) store: Weak<Store>,
    /// Set while log entries may be lost that other members count on.
    pub(super) catch_up: Mutex<Option<CatchUp>>,
    is_removed: AtomicBool,
    /// See [`RaftHandle::has_searched`].
    pub(super) has_searched: AtomicBool,
    /// Whether it stops, so that it is no successor for another leader.
    pub(super) is_stopping: AtomicBool,
    /// The term in which this leader accepts no changes any more, because another one is about to lead.
    pub(super) handed_over_in: AtomicU64,
    pub(super) scope: Scope,
}

impl std::fmt::Debug for RaftHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "RaftHandle({})", self.inner.node_name)
    }
}

/// openraft's timers are off: `heartbeats` and `elections` replace them. Its three times then only serve as deadlines
/// and as the lease, so the order that `Config::validate` demands of them does not apply.
fn config(options: &RaftOptions) -> Result<Config, RaftError> {
    options.times.check().map_err(|error| RaftError::Config(error.to_string()))?;
    let limits = options.limits;
    let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    let lease_ms = ms(options.times.election_timeout_max).max(1);
    Ok(Config {
        cluster_name: options.cluster_id.clone(),
        heartbeat_interval: ms(REPLICATION_DEADLINE),
        // The deadline of a vote request. It must be below the maximum.
        election_timeout_min: lease_ms - 1,
        election_timeout_max: lease_ms,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(limits.snapshot_every),
        max_in_snapshot_log_to_keep: limits.entries_kept,
        // A member further behind gets a snapshot, which is shorter than the log.
        replication_lag_threshold: limits.snapshot_every.saturating_add(limits.entries_kept),
        enable_elect: false,
        enable_heartbeat: false,
        ..Config::default()
    })
}

fn open_store(options: &RaftOptions) -> Result<Arc<Store>, StoreError> {
    let owner = Owner { cluster_id: options.cluster_id.clone(), node_id: options.node_id, is_new: options.is_new };
    Store::open(&database_dir(&options.data_dir), &options.watermark_copy, &owner)
}

/// Creates the store of a member that joins, before its identity is written: an identity without a store means that
/// data were lost. Blocking.
///
/// # Errors
/// When the directory cannot be used.
pub fn create_store(data_dir: &Path, watermark_copy: &Path, cluster_id: &str, node_id: u64) -> Result<(), StoreError> {
    let owner = Owner { cluster_id: cluster_id.to_owned(), node_id, is_new: true };
    Store::open(&database_dir(data_dir), watermark_copy, &owner).map(drop)
}

/// The directory of the database below [`RaftOptions::data_dir`].
#[must_use]
pub fn database_dir(data_dir: &Path) -> PathBuf {
    data_dir.join("db")
}

impl RaftHandle {
    /// Opens the member's data and joins the group. `scope` runs metrics and membership changes; the member itself runs
    /// until [`RaftHandle::shutdown`].
    ///
    /// # Errors
    /// When the options contradict each other, or the data cannot be used.
    pub async fn open(options: RaftOptions, scope: &Scope) -> Result<Self, RaftError> {
        let config = Arc::new(config(&options)?);
        let opening = options.clone();
        let (store, marks, machine, view, must_catch_up, is_removed) = run_blocking(move || {
            let store = open_store(&opening)?;
            let marks = MarkKeeper::open(&opening.data_dir, store.begin_run()?);
            let must_catch_up = repair_gap(&store)?;
            let is_removed = store.has_flag(REMOVED)?;
            let (machine, view) = StateMachine::open(Arc::clone(&store), &opening.data_dir.join("snapshots"))?;
            Ok::<_, StoreError>((store, marks, machine, view, must_catch_up, is_removed))
        })
        .await?;
        let calls = MemberCalls::new(options.cluster_id.clone(), options.node_id, view.clone(), marks);
        let peers = Peers::new(&options, calls, view.clone());
        let weak = Arc::downgrade(&store);
        let stopped = |error: &dyn std::fmt::Display| RaftError::Stopped(error.to_string());
        let mut log = LogStore::new(store);
        log.require_reelection(options.node_id).await.map_err(|error| stopped(&error))?;
        let (pending, publisher) = (machine.pending(), machine.publisher());
        let raft =
            Raft::new(options.node_id, config, peers.clone(), log, machine).await.map_err(|error| stopped(&error))?;
        let scope = scope.child();
        let recorded = view.borrow().state.members.get(&options.node_id).map(|found| found.value.rpc_address.clone());
        let handle = Self {
            inner: Arc::new(Inner {
                raft,
                node_id: options.node_id,
                node_name: options.node_name,
                cluster_id: options.cluster_id,
                peers,
                local_facts: options.local_facts,
                data_key: options.data_key,
                incoming: Semaphore::new(1),
                told_disks: Mutex::default(),
                clones: Clones::new(&options.address, recorded),
                pending,
                view,
                publisher: Mutex::new(Some(publisher)),
                last_leader_contact: Mutex::new(None),
                metrics_age: Mutex::default(),
                lag: Mutex::new(ApplyLag::new(Instant::now(), options.times.election_timeout_max)),
                times: options.times,
                election_timer: Mutex::new(ElectionTimer::at_start()),
                voting: tokio::sync::Mutex::default(),
                is_silent: AtomicBool::new(false),
                writes: Semaphore::new(WRITES_MAX),
                store: weak,
                catch_up: Mutex::new(must_catch_up.then(|| CatchUp::new(Instant::now()))),
                is_removed: AtomicBool::new(is_removed),
                has_searched: AtomicBool::new(false),
                is_stopping: AtomicBool::new(false),
                handed_over_in: AtomicU64::new(0),
                scope: scope.clone(),
            }),
        };
        scope.spawn_until_ended(heartbeats::send(handle.clone()));
        scope.spawn_until_ended(metrics::report(handle.clone()));
        scope.spawn_until_ended(metrics::track_quorum_answers(handle.clone()));
        scope.spawn_until_ended(membership::reconcile(handle.clone()));
        scope.spawn_until_ended(handle.clone().keep_marks_saved());
        Ok(handle)
    }

    async fn keep_marks_saved(self) {
        loop {
            tick(MARKS_INTERVAL).await;
            self.save_marks().await;
        }
    }

    async fn save_marks(&self) {
        self.calls().marks().save(&self.current_view().state).await;
    }

    /// Lets this member look for a leader, and call elections if it finds none. Call it once other members can reach
    /// this one.
    pub(super) fn enable_elections(&self) {
        self.inner.scope.spawn_until_ended(search::run(self.clone()));
        let lag = ApplyLag::new(Instant::now(), self.inner.times.election_timeout_max);
        *self.inner.lag.lock().unwrap_or_else(PoisonError::into_inner) = lag;
        *self.election_timer() = ElectionTimer::at_start();
        self.inner.scope.spawn_until_ended(elections::run(self.clone()));
    }

    /// Makes this node the first voter of a new cluster, and returns when it leads.
    ///
    /// # Errors
    /// When it already belongs to a cluster, or openraft has stopped.
    pub async fn bootstrap(&self, name: &str, address: &str) -> Result<(), RaftError> {
        let node = RaftNode { address: address.to_owned(), name: name.to_owned() };
        let members = BTreeMap::from([(self.inner.node_id, node)]);
        self.inner.raft.initialize(members).await.map_err(|error| match error {
            CoreError::APIError(InitializeError::NotAllowed(_)) => RaftError::AlreadyInitialised,
            error => RaftError::Stopped(error.to_string()),
        })?;
        let deadline = Instant::now() + BOOTSTRAP_DEADLINE;
        while !self.status().is_leader() {
            if Instant::now() >= deadline {
                return Err(RaftError::NoElection);
            }
            tokio::time::sleep(POLL).await;
        }
        Ok(())
    }

    /// The published state, with a notification for each change. The channel closes at [`RaftHandle::shutdown`].
    #[must_use]
    pub fn view(&self) -> watch::Receiver<Arc<StateView>> {
        self.inner.view.clone()
    }

    #[must_use]
    pub fn current_view(&self) -> Arc<StateView> {
        Arc::clone(&self.inner.view.borrow())
    }

    /// This member's id.
    #[must_use]
    pub fn node_id(&self) -> u64 {
        self.inner.node_id
    }

    /// This member's name.
    #[must_use]
    pub fn node_name(&self) -> &str {
        &self.inner.node_name
    }

    /// Writes and checks the headers of calls between this member and the others.
    #[must_use]
    pub fn calls(&self) -> &MemberCalls {
        &self.inner.peers.calls
    }

    /// Reports changes of the leader.
    pub(super) fn leader_changes(&self) -> metrics::LeaderChanges {
        metrics::LeaderChanges { metrics: self.inner.raft.metrics(), known: None }
    }

    /// The state of the group as this member sees it.
    #[must_use]
    pub fn status(&self) -> RaftStatus {
        let has_stopped = self.has_stopped();
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow();
        let membership = metrics.membership_config.membership();
        let acked_within = |limit| self.quorum_answered_within(metrics.millis_since_quorum_ack, limit);
        let (role, leader) = match metrics.state {
            ServerState::Follower if self.election_timer().is_candidate => (ServerState::Candidate, None),
            role => (role, metrics.current_leader),
        };
        let recent = match role {
            ServerState::Leader => acked_within(QUORUM_RECENT),
            ServerState::Follower | ServerState::Learner => {
                leader.is_some() && self.leader_contact_within(QUORUM_RECENT)
            }
            ServerState::Candidate | ServerState::Shutdown => false,
        };
        let failed = match &metrics.running_state {
            // A panic publishes no last metrics.
            Ok(()) if has_stopped => Some(Fatal::Panicked.to_string()),
            Ok(()) | Err(Fatal::Stopped) => None,
            Err(error) => Some(error.to_string()),
        };
        let applied = metrics.last_applied.map_or(0, |id| id.index);
        let follows = matches!(role, ServerState::Follower | ServerState::Learner);
        // openraft's leader stays leader until another contacts it, and a learner keeps its last leader.
        let has_leader = leader.is_some()
            && match role {
                ServerState::Leader => acked_within(LEADERSHIP_RECENT),
                ServerState::Learner => self.leader_contact_within(LEADERSHIP_RECENT),
                ServerState::Follower | ServerState::Candidate | ServerState::Shutdown => true,
            };
        let progress = {
            let mut lag = self.inner.lag.lock().unwrap_or_else(PoisonError::into_inner);
            match role {
                ServerState::Leader if has_leader => lag.as_leader(Instant::now()),
                _ if follows && leader.is_some() => {
                    lag.as_follower(applied, self.leader_contact_within(QUORUM_RECENT), Instant::now())
                }
                _ => lag.without_leader(Instant::now()),
            }
        };
        RaftStatus {
            progress: if self.is_outdated() { ApplyProgress::CatchingUp } else { progress },
            hangs: self.hangs(),
            node_id: self.inner.node_id,
            leader,
            has_leader,
            leader_name: leader.and_then(|id| membership.get_node(&id)).map(|node| node.name.clone()),
            term: metrics.current_term,
            last_applied: applied,
            last_log: metrics.last_log_index.unwrap_or(0),
            state: if metrics.running_state.is_err() {
                "stopped"
            } else {
                match role {
                    ServerState::Leader => "leader",
                    ServerState::Follower => "follower",
                    ServerState::Candidate => "candidate",
                    ServerState::Learner => "learner",
                    ServerState::Shutdown => "stopped",
                }
            },
            voters: membership.voter_ids().collect(),
            is_joint: membership.get_joint_config().len() > 1,
            learners: membership.learner_ids().collect(),
            has_quorum_recently: recent && metrics.running_state.is_ok(),
            failed,
            is_removed: self.is_removed(),
        }
    }

    /// This member's status, for other members and administrators.
    #[must_use]
    pub fn member_status(&self) -> pb::MemberStatusReply {
        let (status, view, facts) = (self.status(), self.current_view(), (self.inner.local_facts)());
        let leader = status.leader.filter(|_| status.has_quorum_recently);
        let leader_address = match leader {
            Some(id) if id == self.inner.node_id => Some(self.inner.peers.own_address().to_owned()),
            Some(id) => self.node(id).map(|node| self.inner.peers.address(id, &node)),
            None => None,
        };
        pb::MemberStatusReply {
            id: self.inner.node_id,
            name: self.inner.node_name.clone(),
            applied: view.revision,
            last_log: status.last_log,
            term: status.term,
            leader: status.leader,
            digest: view.state.digest.to_string(),
            version: facts.version,
            ready: facts.ready,
            reason: facts.reason,
            sessions: facts.sessions,
            queued: facts.queued,
            raft_state: if status.hangs { "stopped" } else { status.state }.to_owned(),
            shared_addresses: facts.shared_addresses,
            seen_addresses: facts.seen_addresses,
            leads_in: status.leads_in(),
            quarantined: facts.quarantined,
            level: LEVEL,
            backup_at_ms: facts.backup_at_ms,
            trust: facts.trust,
            address: self.inner.peers.own_address().to_owned(),
            leader_address: leader_address.unwrap_or_default(),
            copies: Some(facts.copies),
            mail: Some(facts.mail),
            process: Some(self.inner.clones.own.clone()),
            caller_address: String::new(),
            clone: self.inner.clones.seen(),
            round_trips: self.inner.peers.round_trips().shortest(Instant::now()),
            has_short_times: self.inner.times.are_short(),
            confirmed_ms_ago: u64::try_from(self.state_age().confirmed_ago.as_millis()).ok(),
            clock_ms: posthouse_runtime::clock::now_ms(),
            last_log_id: self.last_log().as_ref().map(codec::log_ident),
            voters: status.voters,
            must_catch_up: self.must_catch_up(),
            gone_back_ms: self.calls().marks().gone_back_ms(),
            caught_up_ms: self.calls().marks().caught_up_ms(),
        }
    }

    pub(super) fn note_disk(&self, from: u64, disk: &pb::SeenDisk) {
        if self.current_view().state.members.contains_key(&from) {
            self.inner.told_disks.lock().unwrap_or_else(PoisonError::into_inner).insert(from, disk.clone());
        }
    }

    /// What each member has last told about its disk, since the call before.
    #[must_use]
    pub fn take_told_disks(&self) -> Vec<pb::SeenDisk> {
        let mut told = self.inner.told_disks.lock().unwrap_or_else(PoisonError::into_inner);
        std::mem::take(&mut *told).into_values().collect()
    }

    /// Whether a leader's message arrived within `limit` or, on the leader, a quorum answered.
    pub(super) fn is_in_contact(&self, limit: Duration) -> bool {
        let quorum = self.inner.raft.metrics().borrow().millis_since_quorum_ack;
        self.leader_contact_within(limit) || self.quorum_answered_within(quorum, limit)
    }

    /// `ago_ms` is from openraft's metrics, which stand still while it hangs and after it has stopped.
    pub(super) fn quorum_answered_within(&self, ago_ms: Option<u64>, limit: Duration) -> bool {
        !self.hangs() && !self.has_stopped() && ago_ms.is_some_and(|ms| Duration::from_millis(ms) <= limit)
    }

    fn has_stopped(&self) -> bool {
        self.inner.raft.metrics().has_changed().is_err()
    }

    pub(super) fn hangs(&self) -> bool {
        let age = *self.inner.metrics_age.lock().unwrap_or_else(PoisonError::into_inner);
        age >= HANG_AFTER
    }

    pub(super) fn is_removed(&self) -> bool {
        self.inner.is_removed.load(Ordering::Relaxed)
    }

    /// How long a leader must have been silent until the other members vote for another one.
    pub(crate) fn silence(&self) -> Duration {
        self.inner.times.election_timeout_max + self.inner.times.heartbeat
    }

    /// The longest interval between two heartbeats of this leader.
    pub(crate) fn heartbeat(&self) -> Duration {
        self.inner.times.heartbeat
    }

    /// Stores that the other members have removed this one, once enough of them say so. `is_alone`: it has no leader.
    pub(super) async fn note_removal(&self, is_alone: bool) {
        let voters = self.status().voters;
        let others: Vec<u64> = voters.into_iter().filter(|id| *id != self.inner.node_id).collect();
        let generation = self.inner.peers.generation().unwrap_or(0);
        let is_refused = self.inner.peers.contacts().is_removed(&others, generation, is_alone);
        if !(is_refused || self.is_removed_here()) || self.inner.is_removed.swap(true, Ordering::Relaxed) {
            return;
        }
        if self.is_replaced() {
            tracing::error!(
                "this node was replaced while this disk was away: it accepts and delivers nothing, and keeps its queue. \
                 Next step: sudo posthousectl status"
            );
        } else {
            tracing::error!(
                "this node was removed from the cluster: it accepts and delivers nothing. To join again, with its queue: \
                 posthousectl node leave, then posthousectl node add"
            );
        }
        self.set_flag(REMOVED, true).await;
    }

    /// Whether the state here has this member's removal. A leader first completes it.
    fn is_removed_here(&self) -> bool {
        self.current_view().state.was_removed(self.inner.node_id) && !self.status().is_leader()
    }

    pub(super) async fn set_flag(&self, flag: &'static [u8], value: bool) {
        let Some(store) = self.inner.store.upgrade() else { return };
        if let Err(error) = run_blocking(move || store.set_flag(flag, value)).await {
            tracing::warn!(%error, "cannot store a fact about this member; it is determined again after a restart");
        }
    }

    /// A member called from this address, or was reported there.
    pub(super) fn note_address(&self, id: u64, address: &str) {
        if !address.is_empty()
            && id != self.inner.node_id
            && let Some(node) = self.node(id)
        {
            self.inner.peers.contacts().report_address(id, address, &node.address);
        }
    }

    /// All members of the group except this one.
    pub(super) fn other_nodes(&self) -> Vec<(u64, RaftNode)> {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow();
        let nodes = metrics.membership_config.membership().nodes();
        nodes.filter(|(id, _)| **id != self.inner.node_id).map(|(id, node)| (*id, node.clone())).collect()
    }

    /// How long ago a quorum confirmed the state that is applied here, by a clock that continues during a pause.
    #[must_use]
    pub fn state_age(&self) -> StateAge {
        let applied = self.applied();
        self.inner.peers.staleness().age(applied, uptime_ms())
    }

    /// When each member last answered this leader, by [`uptime_ms`].
    #[must_use]
    pub fn answered_ms(&self) -> BTreeMap<u64, u64> {
        self.inner.peers.contacts().answered_ms()
    }

    /// The last other leader that has sent this member something, and when, by [`uptime_ms`].
    pub(crate) fn last_leader(&self) -> Option<(u64, u64)> {
        self.inner.peers.contacts().last_leader
    }

    fn applied(&self) -> u64 {
        self.inner.raft.metrics().borrow().last_applied.map_or(0, |id| id.index)
    }

    /// A leader has just sent something. `committed` is its commit index, and `ago_ms` the time since its quorum last
    /// answered. That time counts from `arrived_ms`, because storing the message may have taken long.
    pub(crate) fn on_leader_contact(&self, committed: Option<u64>, ago_ms: u64, arrived_ms: u64) {
        self.postpone_election();
        if let Some(committed) = committed {
            let applied = self.applied();
            self.inner.peers.staleness().on_leader_commit(committed, ago_ms, applied, arrived_ms);
            self.inner.lag.lock().unwrap_or_else(PoisonError::into_inner).on_leader_commit(committed);
            if applied >= committed {
                self.end_catch_up();
            }
        }
        *self.inner.last_leader_contact.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
    }

    pub(super) fn leader_contact_within(&self, limit: Duration) -> bool {
        let last = *self.inner.last_leader_contact.lock().unwrap_or_else(PoisonError::into_inner);
        last.is_some_and(|at| at.elapsed() <= limit)
    }

    /// A member's address and name.
    pub(crate) fn node(&self, id: u64) -> Option<RaftNode> {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow();
        metrics.membership_config.membership().get_node(&id).cloned()
    }

    /// Writes to the local log. The caller has just seen this member lead.
    pub(crate) async fn write(&self, command: Vec<u8>, deadline: Instant) -> Result<Written, WriteError> {
        let write = self.inner.raft.client_write(Proposal(command));
        match tokio::time::timeout_at(deadline, write).await {
            Err(_) => Err(WriteError::Unknown),
            Ok(Ok(done)) => match done.data.0 {
                Some(outcome) => Ok(Written { revision: done.log_id.index, outcome }),
                None => Err(WriteError::Unknown),
            },
            // Either refused at once, or written here and later truncated by the next leader. openraft does not tell
            // which, and a truncated entry may still exist on a third member.
            Ok(Err(CoreError::APIError(ClientWriteError::ForwardToLeader(_)))) => Err(WriteError::Unknown),
            Ok(Err(CoreError::APIError(error))) => Err(WriteError::Stopped(error.to_string())),
            Ok(Err(CoreError::Fatal(error))) => Err(WriteError::Stopped(error.to_string())),
        }
    }

    /// Waits until the published state has reached `revision`, at most `timeout`. Returns its revision.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn await_published(&self, revision: u64, timeout: Duration) -> u64 {
        // After a failure no further state is published.
        let timeout = if self.status().failed.is_some() { Duration::ZERO } else { timeout };
        let mut view = self.view();
        let reached = tokio::time::timeout(timeout, view.wait_for(|view| view.revision >= revision)).await;
        match reached {
            Ok(Ok(view)) => view.revision,
            // Timed out, or the member has stopped.
            Ok(Err(_)) | Err(_) => self.inner.view.borrow().revision,
        }
    }

    /// Leaves the group and returns when the database is closed, or after five seconds. A leader first lets another
    /// member lead.
    pub async fn shutdown(&self) {
        if !self.calls().marks().has_gone_back() {
            self.hand_over().await;
        }
        self.inner.scope.end();
        let _ = tokio::time::timeout(SHUTDOWN_DEADLINE, self.save_marks()).await;
        self.inner.store.upgrade().iter().for_each(|store| store.stop_waiting());
        if let Err(error) = self.inner.raft.shutdown().await {
            tracing::warn!(%error, "raft did not shut down cleanly");
        }
        self.inner.publisher.lock().unwrap_or_else(PoisonError::into_inner).take();
        let deadline = Instant::now() + SHUTDOWN_DEADLINE;
        if !self.inner.scope.join(SHUTDOWN_DEADLINE).await {
            tracing::warn!("raft tasks did not end in time");
        }
        // openraft's tasks release the store a little later, and reopening it needs its lock.
        while self.inner.store.strong_count() > 0 {
            if Instant::now() >= deadline {
                tracing::warn!("raft database was not closed in time");
                return;
            }
            tokio::time::sleep(POLL).await;
        }
    }
}

/// A change that the local log committed.
pub(crate) struct Written {
    pub(crate) revision: u64,
    pub(crate) outcome: posthouse_policy::state::Outcome,
}

/// Why the local log did not commit a change.
pub(crate) enum WriteError {
    /// It may still be committed.
    Unknown,
    /// openraft has stopped. Other members may have the change.
    Stopped(String),
}
