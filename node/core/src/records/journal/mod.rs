//! Keeps the records of all nodes on this node (`docs/internals/journal.md`): writes this node's journal, pulls the
//! journals of the other members, and deletes what is old. Mail never waits for any of that.

mod coverage;
pub(super) mod import;
mod pull;
mod service;
mod upkeep;
mod writer;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::{join_all, select_ok};
use jiff::tz::TimeZone;
use posthouse_policy::state::StateView;
use posthouse_runtime::clock::now_ms;
use posthouse_runtime::shutdown::{Scope, run_blocking};
use posthouse_storage::journal::{DAY_MS, JournalError, JournalId, JournalStore, Retention};
use posthouse_storage::spool::{Spool, TrackingLimits};
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::timeout;

pub use coverage::Coverage;
pub use service::JournalService;

use super::audit::AuditTrail;
use super::devices::Devices;
use super::refusals::Refusals;
use super::usage::UsageTracker;
use super::waiting::lock;
use crate::member_calls::MemberCalls;
use crate::tls::Dialer;
use pull::Link;
use writer::Writer;

/// Of writes and of pulls.
const INTERVAL: Duration = Duration::from_secs(1);
/// How long an audited action or a stopping node waits for its disk, and then for other nodes.
const HAND_OVER_MAX: Duration = Duration::from_secs(1);
/// Reads at once. On a disk that hangs, each keeps a thread that the spool may need.
const READS_MAX: usize = 8;
/// In the data directory: the database, and a database that was damaged or of another cluster.
const DIRECTORY: &str = "records";
const SET_ASIDE: &str = "records.set-aside";

/// What the journal needs of its node.
pub struct JournalDeps {
    pub data_dir: PathBuf,
    pub cluster_id: String,
    pub node_name: String,
    pub node_id: u64,
    pub start: MemberStart,
    /// Of one node.
    pub tracking: TrackingLimits,
    /// With less free space and this share of its disk used, the node counts as full.
    pub full_below: (u64, u8),
    pub spool: Spool,
    pub usages: UsageTracker,
    pub views: watch::Receiver<Arc<StateView>>,
    pub dialer: Dialer,
    pub calls: MemberCalls,
    pub trouble: Arc<Mutex<JournalTrouble>>,
}

/// Whether the node may have records from before this start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberStart {
    /// It has just created the cluster or joined it.
    New,
    Again,
    /// Its spool is new or repaired.
    Replacing,
}

/// For `status`. Empty texts: all is well.
#[derive(Clone, Debug, Default)]
pub struct JournalTrouble {
    /// Why this node cannot write its records.
    pub error: String,
    pub set_aside: String,
}

/// The records of the cluster on this node.
pub struct Journal {
    pub devices: Devices,
    pub refusals: Refusals,
    pub audit: AuditTrail,
    deps: JournalDeps,
    /// The turn to change the database. `None` while it is not open.
    writer: Arc<tokio::sync::Mutex<Option<Writer>>>,
    /// The database, and this node's journal in it.
    open: watch::Sender<Option<(Arc<JournalStore>, JournalId)>>,
    /// Why the database must be opened again.
    failure: Mutex<Option<JournalError>>,
    reads: Arc<Semaphore>,
    long_read: Arc<Semaphore>,
    /// The other members, by name.
    links: watch::Sender<BTreeMap<String, Link>>,
    /// Counts the questions. Each makes all links pull at once.
    questions: watch::Sender<u64>,
    needs_refill: Notify,
    disk_bytes: AtomicU64,
    free_bytes: AtomicU64,
    /// What was deleted to make room for mail, and would need room again.
    shed_bytes: AtomicU64,
    is_ending: AtomicBool,
}

impl Journal {
    /// Starts all tasks. The database opens in the background; until then records wait in memory.
    #[must_use]
    pub fn start(deps: JournalDeps, scope: &Scope) -> Arc<Self> {
        let (devices, views) = (Devices::default(), deps.views.clone());
        let is_login = move |user: &str| views.borrow().state.credentials.contains_key(&user.to_lowercase());
        let journal = Arc::new(Self {
            refusals: Refusals::new(devices.clone(), Arc::clone(deps.spool.sums()), is_login),
            devices,
            audit: AuditTrail::default(),
            deps,
            writer: Arc::default(),
            open: watch::Sender::default(),
            failure: Mutex::default(),
            reads: Arc::new(Semaphore::new(READS_MAX)),
            long_read: Arc::new(Semaphore::new(1)),
            links: watch::Sender::default(),
            questions: watch::Sender::default(),
            needs_refill: Notify::new(),
            disk_bytes: AtomicU64::new(u64::MAX),
            free_bytes: AtomicU64::new(u64::MAX),
            shed_bytes: AtomicU64::new(0),
            is_ending: AtomicBool::new(false),
        });
        journal.follow_zone();
        scope.spawn_until_ended(writer::run(Arc::clone(&journal), now_ms()));
        scope.spawn_until_ended(pull::follow_members(Arc::clone(&journal), scope.clone()));
        scope.spawn_until_ended(upkeep::prune(Arc::clone(&journal)));
        scope.spawn_until_ended(upkeep::refill(Arc::clone(&journal)));
        scope.spawn_until_ended(upkeep::keep_search_index(Arc::clone(&journal)));
        scope.spawn_until_ended(upkeep::prepare_reports(Arc::clone(&journal)));
        journal
    }

    /// Reads the database. The caller limits the time.
    ///
    /// # Errors
    /// When it is not open, or the disk fails.
    pub async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&JournalStore) -> Result<T, JournalError> + Send + 'static,
    ) -> Result<T, JournalError> {
        let turn = Arc::clone(&self.reads).acquire_owned().await;
        let (store, id) = self.opened()?;
        let (result, _turn) = run_blocking(move || (read(&store), turn)).await;
        result.inspect_err(|error| self.fail(id, error))
    }

    /// As [`Self::read`], for a read that may compute for seconds. Only one runs at a time, also after its caller has gone
    /// away, so that mail keeps the other processors.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub async fn read_long<T: Send + 'static>(
        &self,
        read: impl FnOnce(&JournalStore) -> Result<T, JournalError> + Send + 'static,
    ) -> Result<T, JournalError> {
        let turn = Arc::clone(&self.long_read).acquire_owned().await;
        self.read(move |store| {
            let _turn = turn;
            read(store)
        })
        .await
    }

    /// Returns when a second node has all records so far, or after a second.
    pub async fn replicate(self: &Arc<Self>) {
        let calls: Vec<_> = self.links.borrow().values().map(|link| Box::pin(link.ask_to_pull())).collect();
        let others = async {
            if !calls.is_empty() {
                drop(select_ok(calls).await)
            }
        };
        let _ = timeout(HAND_OVER_MAX, async { tokio::join!(self.change(Writer::write_and_sync), others) }).await;
    }

    /// For a node that stops and has no sessions or deliveries left: ends its journal, and lets the members fetch it.
    pub async fn end(self: &Arc<Self>) {
        self.is_ending.store(true, Ordering::SeqCst);
        if matches!(timeout(HAND_OVER_MAX, self.change(Writer::end)).await, Ok(Ok(()))) {
            let calls: Vec<_> = self.links.borrow().values().map(Link::ask_to_pull).collect();
            let _ = timeout(HAND_OVER_MAX, join_all(calls)).await;
        }
    }

    /// Writes the rest and closes the database. Call it after the spool is closed.
    pub async fn close(self: &Arc<Self>) {
        let close = async {
            let _ = self.change(Writer::end).await;
            self.release().await;
        };
        let _ = timeout(HAND_OVER_MAX * 2, close).await;
        self.open.send_replace(None);
    }

    /// Whether a record that was just added may miss the last write of this process.
    #[must_use]
    pub fn is_ending(&self) -> bool {
        self.is_ending.load(Ordering::SeqCst)
    }

    /// Notes that a node which took no clients was removed, and that it has recorded nothing after `at_ms`.
    pub async fn note_removal(self: &Arc<Self>, node: String, at_ms: i64) {
        let note = self.change(move |writer, journal| {
            writer.head.removals.insert(node, at_ms);
            writer.write(journal)
        });
        let _ = timeout(HAND_OVER_MAX, note).await;
    }

    /// The cluster's time zone; UTC if this machine does not know it.
    #[must_use]
    pub fn zone(&self) -> TimeZone {
        match self.view().state.settings.time_zone.as_str() {
            // Without reading the database of zones.
            "UTC" => TimeZone::UTC,
            name => TimeZone::get(name).unwrap_or(TimeZone::UTC),
        }
    }

    #[must_use]
    pub fn retention(&self) -> Retention {
        let (view, TrackingLimits { age, bytes }) = (self.view(), self.deps.tracking);
        Retention {
            disk_bytes: self.disk_bytes.load(Ordering::Relaxed),
            tracking_ms: i64::try_from(age.as_millis()).unwrap_or(i64::MAX),
            tracking_bytes: bytes.saturating_mul(view.state.members.len().max(3) as u64),
            names_ms: view.state.settings.report_names_days.cast_signed() * DAY_MS,
        }
    }

    /// Changes the database, in turn. It is completed also if the caller goes away.
    async fn change<T: Send + 'static>(
        self: &Arc<Self>,
        change: impl FnOnce(&mut Writer, &Self) -> Result<T, JournalError> + Send + 'static,
    ) -> Result<T, JournalError> {
        let (mut turn, journal) = (Arc::clone(&self.writer).lock_owned().await, Arc::clone(self));
        run_blocking(move || {
            let writer = turn.as_mut().filter(|_| lock(&journal.failure).is_none()).ok_or(JournalError::Unavailable)?;
            change(writer, &journal).inspect_err(|error| journal.fail(writer.head.id, error))
        })
        .await
    }

    /// Closes the database, once its readers have ended.
    async fn release(&self) {
        self.open.send_replace(None);
        let Some(Writer { store, .. }) = self.writer.lock().await.take() else { return };
        let store = run_blocking(move || {
            store.stop();
            store
        })
        .await;
        while Arc::strong_count(&store) > 1 {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        run_blocking(move || drop(store)).await;
    }

    fn fail(&self, id: JournalId, error: &JournalError) {
        let passes = matches!(error, JournalError::NoRoom | JournalError::Unavailable);
        if !passes && self.opened().is_ok_and(|(_, own)| own == id) {
            lock(&self.failure).get_or_insert_with(|| error.clone());
        }
    }

    fn opened(&self) -> Result<(Arc<JournalStore>, JournalId), JournalError> {
        self.open.borrow().clone().ok_or(JournalError::Unavailable)
    }

    fn view(&self) -> Arc<StateView> {
        Arc::clone(&self.deps.views.borrow())
    }

    fn follow_zone(&self) {
        let offset_secs =
            self.zone().to_offset(jiff::Timestamp::from_millisecond(now_ms()).unwrap_or_default()).seconds();
        self.devices.set_offset(offset_secs);
        self.deps.spool.sums().set_offset(offset_secs);
    }

    /// The bytes that would have to be freed so that `more` bytes leave mail its room. That is a little more than the
    /// room at which the node refuses second copies or counts as full.
    fn shortage(&self, more: u64) -> u64 {
        let ((enough, used_percent), reserve) = (self.deps.full_below, self.deps.spool.space().reserve);
        let full =
            (self.disk_bytes.load(Ordering::Relaxed) / 100 * 100_u64.saturating_sub(used_percent.into())).min(enough);
        let needed = full.max(2 * reserve).saturating_add(reserve / 2).saturating_add(more);
        needed.saturating_sub(self.free_bytes.load(Ordering::Relaxed))
    }

    /// The last half of the spool's reserve is for the results of deliveries.
    fn check_room(&self) -> Result<(), JournalError> {
        let has_room = self.free_bytes.load(Ordering::Relaxed) >= self.deps.spool.space().reserve / 2;
        if has_room { Ok(()) } else { Err(JournalError::NoRoom) }
    }
}
