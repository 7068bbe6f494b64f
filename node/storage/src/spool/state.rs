//! The spool's state in memory. Each feature defines its part; this joins the parts for the committer and for upkeep,
//! which work for all features.

use std::sync::{Arc, Mutex};

use tokio::sync::Notify;

use super::arrivals::Arrivals;
use super::cluster_clock::ClusterClock;
use super::copies::state::CopyState;
use super::db::memory::MemoryPlan;
use super::db::recent_cache::SharedRecentCache;
use super::recovery::quarantine::QuarantineLock;
use super::tracking::blocks::TrackingBlocks;
use super::tracking::retained::Retention;
use super::write::append::AbandonedChunks;
use crate::sums::Sums;

pub(super) struct SpoolState {
    pub(super) arrivals: Arc<Arrivals>,
    pub(super) copies: Arc<CopyState>,
    pub(super) clock: ClusterClock,
    pub(super) retention: Retention,
    pub(super) quarantine: QuarantineLock,
    pub(super) recent: SharedRecentCache,
    pub(super) abandoned: AbandonedChunks,
    /// The journal's writer takes these two.
    pub(super) tracking_blocks: Mutex<TrackingBlocks>,
    pub(super) sums: Arc<Sums>,
    /// Starts upkeep before its interval is over.
    pub(super) upkeep_wanted: Arc<Notify>,
}

impl SpoolState {
    /// `epoch` and `had_copies` are as the database has them.
    pub(super) fn new(epoch: u64, had_copies: bool, memory: MemoryPlan) -> Self {
        let arrivals = Arc::new(Arrivals::default());
        Self {
            copies: Arc::new(CopyState::new(epoch, had_copies, Arc::clone(&arrivals))),
            arrivals,
            clock: ClusterClock::default(),
            retention: Retention::default(),
            quarantine: QuarantineLock::default(),
            recent: SharedRecentCache::new(memory),
            abandoned: AbandonedChunks::default(),
            tracking_blocks: Mutex::default(),
            sums: Arc::default(),
            upkeep_wanted: Arc::default(),
        }
    }
}
