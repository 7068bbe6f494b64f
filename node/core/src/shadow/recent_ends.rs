//! The ends that a shadow has lately got from its primary. A primary that is lost takes its last records with it. So the
//! shadow records these ends when the connection closes, or their messages would look lost.

use std::collections::VecDeque;
use std::time::Duration;

use posthouse_runtime::clock::uptime_ms;
use posthouse_storage::spool::{FinishedMessage, MessageId, Spool};

/// Other nodes have the records of a primary after two seconds, and later if a disk is busy.
const KEPT: Duration = Duration::from_secs(10);
const ENDS_MAX: usize = 50_000;

/// The ends of one connection, the oldest first. They are recorded when this is dropped.
pub(super) struct RecentEnds<'a> {
    spool: &'a Spool,
    /// Each with the uptime of its arrival, and its replacements.
    ends: VecDeque<(u64, MessageId, Vec<MessageId>)>,
}

impl<'a> RecentEnds<'a> {
    pub(super) fn new(spool: &'a Spool) -> Self {
        Self { spool, ends: VecDeque::new() }
    }

    pub(super) fn add(&mut self, finished: &[FinishedMessage]) {
        if finished.is_empty() {
            return;
        }
        let now_ms = uptime_ms();
        self.ends.extend(finished.iter().map(|end| (now_ms, end.id, end.replacements.clone())));
        let is_old = |(at_ms, ..): &(u64, _, _)| Duration::from_millis(now_ms.saturating_sub(*at_ms)) > KEPT;
        while self.ends.len() > ENDS_MAX || self.ends.front().is_some_and(is_old) {
            self.ends.pop_front();
        }
    }
}

impl Drop for RecentEnds<'_> {
    fn drop(&mut self) {
        self.spool.tracking().record_ends(self.ends.drain(..).map(|(_, id, replacements)| (id, replacements)));
    }
}
