//! Members keep marks of each other's stores. Each answer tells how far the stores of its sender were synced, and each
//! call and answer repeats what its sender has last been told by the receiver. So a member learns at its first contact
//! with another member that its disk has gone back in time, before it has voted or stored anything for that member.
//!
//! A member takes marks only from answers. The call has carried its earlier marks, so none is replaced unchecked.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use posthouse_policy::state::ClusterState;
use posthouse_proto::v1::{StoreMark, StoreMarks};
use posthouse_runtime::durable_file::{self, Access};
use posthouse_runtime::shutdown::run_blocking;
use posthouse_storage::disk::runs::{Mark, Runs};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

/// In the directory of Raft, so that it ends with the membership.
const FILE: &str = "marks.json";

/// How far the stores of a member had come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Marks {
    pub raft: Option<Mark>,
    pub spool: Option<Mark>,
}

/// The marks of this member's stores, and the marks that it keeps for the other members.
#[derive(Debug)]
pub struct MarkKeeper {
    raft: Runs,
    spool: OnceLock<Arc<Runs>>,
    path: PathBuf,
    known: Mutex<Known>,
    /// The marks of this member that another member has, and that a store here lacks.
    lacked: watch::Sender<Option<Marks>>,
}

#[derive(Debug)]
struct Known {
    /// By node id.
    marks: BTreeMap<u64, Marks>,
    is_unsaved: bool,
    /// The members whose marks of this member have been compared since its start.
    compared: BTreeSet<u64>,
}

impl MarkKeeper {
    /// Reads the marks of the other members in `raft_dir`. Without the file this member has none yet. Blocking.
    pub(crate) fn open(raft_dir: &Path, raft: Runs) -> Self {
        let path = raft_dir.join(FILE);
        let marks = std::fs::read(&path).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
        let known =
            Mutex::new(Known { marks: marks.unwrap_or_default(), is_unsaved: false, compared: BTreeSet::new() });
        Self { raft, spool: OnceLock::new(), path, known, lacked: watch::Sender::new(None) }
    }

    /// Call it before this member answers calls.
    pub fn add_spool(&self, runs: Arc<Runs>) {
        let _ = self.spool.set(runs);
    }

    /// Whether a store has gone back, and this member has yet to start again for that. It takes part in nothing.
    #[must_use]
    pub fn has_gone_back(&self) -> bool {
        self.lacked.borrow().is_some()
    }

    /// Whether `member` has been in contact since the start, and knows nothing that the stores lack.
    #[must_use]
    pub fn are_confirmed_by(&self, member: u64) -> bool {
        let is_compared = self.lock().compared.contains(&member);
        is_compared && !self.has_gone_back()
    }

    /// Waits until a store has gone back. Returns the marks that have shown it.
    pub async fn until_gone_back(&self) -> Marks {
        let mut lacked = self.lacked.subscribe();
        let found = lacked.wait_for(Option::is_some).await.ok().and_then(|found| *found);
        found.expect("the sender lives as long as this keeper")
    }

    /// When it was last noticed that the stores had gone back, in Unix milliseconds.
    #[must_use]
    pub fn gone_back_ms(&self) -> Option<i64> {
        self.raft.gone_back_ms()
    }

    /// When the Raft store had all entries again after that, in Unix milliseconds.
    #[must_use]
    pub fn caught_up_ms(&self) -> Option<i64> {
        self.raft.caught_up_ms()
    }

    /// Notes that the Raft store has all entries again. Blocking.
    pub(crate) fn note_caught_up(&self, now_ms: i64) {
        if let Err(error) = self.raft.note_caught_up(now_ms) {
            tracing::debug!(%error, "the end of catching up could not be saved");
        }
    }

    /// Whether this member has just started again because its stores had gone back.
    #[must_use]
    pub fn follows_return(&self) -> bool {
        self.raft.follows_return()
    }

    pub(super) fn own(&self) -> StoreMarks {
        Marks { raft: self.raft.mark(), spool: self.spool.get().and_then(|runs| runs.mark()) }.into()
    }

    pub(super) fn known(&self, member: u64) -> Option<StoreMarks> {
        self.lock().marks.get(&member).map(|marks| (*marks).into())
    }

    /// Compares the stores with what `member` has of them.
    pub(super) fn compare(&self, member: u64, known: StoreMarks) {
        let known = Marks::from(known);
        let raft_lacks = known.raft.is_some_and(|mark| self.raft.lacks(&mark));
        let spool_lacks = known.spool.zip(self.spool.get()).is_some_and(|(mark, runs)| runs.lacks(&mark));
        if (raft_lacks || spool_lacks) && !self.has_gone_back() {
            tracing::error!(
                member.id = member,
                raft_lacks,
                spool_lacks,
                "the data of this node have gone back in time, as after a snapshot or backup was restored: it catches up"
            );
            self.lacked.send_replace(Some(known));
        }
        self.lock().compared.insert(member);
    }

    /// Keeps the marks in an answer of `member`.
    pub(super) fn note(&self, member: u64, told: StoreMarks) {
        let told = Marks::from(told);
        let newer = |known: Option<Mark>, told: Option<Mark>| {
            told.filter(|told| known.is_none_or(|known| told.replaces(&known))).or(known)
        };
        let mut known = self.lock();
        let before = known.marks.get(&member).copied().unwrap_or_default();
        let marks = Marks { raft: newer(before.raft, told.raft), spool: newer(before.spool, told.spool) };
        known.is_unsaved |= marks != before;
        known.marks.insert(member, marks);
    }

    /// Forgets removed members, and writes the file if a mark has changed.
    pub(crate) async fn save(&self, state: &ClusterState) {
        let bytes = {
            let mut known = self.lock();
            known.marks.retain(|id, _| state.members.contains_key(id));
            known.compared.retain(|id| !state.was_removed(*id));
            if !std::mem::take(&mut known.is_unsaved) {
                return;
            }
            serde_json::to_vec(&known.marks).unwrap_or_default()
        };
        let path = self.path.clone();
        if let Err(error) = run_blocking(move || durable_file::replace(&path, Access::Owner, &bytes)).await {
            tracing::debug!(%error, "the marks of the other nodes could not be saved");
        }
    }

    fn lock(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl From<Marks> for StoreMarks {
    fn from(marks: Marks) -> Self {
        let wire = |Mark { history, run, run_id, position }| StoreMark { history, run, run_id, position };
        Self { raft: marks.raft.map(wire), spool: marks.spool.map(wire) }
    }
}

impl From<StoreMarks> for Marks {
    fn from(marks: StoreMarks) -> Self {
        let read = |StoreMark { history, run, run_id, position }| Mark { history, run, run_id, position };
        Self { raft: marks.raft.map(read), spool: marks.spool.map(read) }
    }
}
