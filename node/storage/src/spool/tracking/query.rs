//! Searches in message tracking: newest first for administrators, oldest first for exports. Both answer in pages, so
//! that another node that waits for a page gets it before its own timeout.

use std::sync::Arc;
use std::time::{Duration, Instant};

use posthouse_runtime::shutdown::run_blocking;
use rocksdb::{Direction, IteratorMode, ReadOptions};

use super::prefilter::Prefilter;
use super::{TrackingHead, TrackingStep};
use crate::spool::db::store::{ID_BYTES, Store, TRACKING, id_of, key};
use crate::spool::{MessageId, Spool, SpoolError, TrackingFilter, TrackingRecord};

/// Time spent on one page. Another node that asked for it gives up after five seconds.
pub(super) const PAGE_TIME: Duration = Duration::from_secs(1);
/// Events and recipients on one page, not counting those of its last message: a few megabytes.
pub(super) const PAGE_ROWS_MAX: usize = 20_000;
/// Messages on one page of an export.
pub(super) const EXPORT_PAGE_MESSAGES: usize = 500;
/// Messages examined for one page of an export, so that a filter with few matches still answers in time.
const EXPORT_PAGE_SCANNED_MAX: usize = 20_000;
/// How long a message may take to arrive. Its id is made with the first byte, and its time of acceptance is later.
pub const ARRIVAL_MAX_MS: i64 = 3600 * 1000;
/// How far ids may be ahead of the clock. Ids always grow, also after a clock that was ahead is set back; one set to
/// local time instead of UTC is ahead by half a day at most.
pub(super) const IDS_AHEAD_MAX_MS: i64 = 24 * 3600 * 1000;

/// Message tracking, and the delivered messages that are kept for resending. See [`Spool::tracking`].
#[derive(Clone, Copy)]
pub struct Tracking<'a> {
    pub(in crate::spool) spool: &'a Spool,
}

/// One page of a search or an export.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TrackingPage {
    /// In the order of the search. In an export each has only its events in the requested period.
    pub messages: Vec<TrackingRecord>,
    /// The last message examined, from which the next page continues; `None` at the end.
    pub next: Option<MessageId>,
}

/// Where a search starts, and when it stops.
#[derive(Clone, Copy, Debug)]
pub(in crate::spool) struct TrackingScan {
    /// Only messages before this one.
    pub(in crate::spool) before: Option<MessageId>,
    pub(in crate::spool) time: Duration,
    pub(super) rows_max: usize,
}

impl TrackingScan {
    /// All messages, however long that takes.
    pub(super) const WHOLE: Self = Self { before: None, time: Duration::MAX, rows_max: usize::MAX };

    /// One page of the messages before `before`.
    pub(in crate::spool) fn page(before: Option<MessageId>) -> Self {
        Self { before, time: PAGE_TIME, rows_max: PAGE_ROWS_MAX }
    }
}

impl Tracking<'_> {
    /// Finds the messages that match `filter`, newest first.
    ///
    /// # Errors
    /// When the disk fails.
    pub async fn search(self, filter: TrackingFilter) -> Result<Vec<TrackingRecord>, SpoolError> {
        let store = Arc::clone(&self.spool.store);
        run_blocking(move || store.search_tracking(&filter, TrackingScan::WHOLE)).await.map(|(found, _)| found)
    }

    /// One page of [`Tracking::search`], with the messages before `before`. If there may be more, the second
    /// value is the last message examined: pass it as `before` for the next page.
    ///
    /// # Errors
    /// When the disk fails.
    pub async fn search_page(
        self,
        filter: TrackingFilter,
        before: Option<MessageId>,
    ) -> Result<(Vec<TrackingRecord>, Option<MessageId>), SpoolError> {
        let store = Arc::clone(&self.spool.store);
        run_blocking(move || store.search_tracking(&filter, TrackingScan::page(before))).await
    }

    /// One page of message tracking, oldest first: the messages after `after` that match `filter` and have events in
    /// `period` (from its first millisecond to before its last). The filter's own time and limit are ignored.
    ///
    /// # Errors
    /// When the disk fails.
    pub async fn export(
        self,
        filter: TrackingFilter,
        period: (i64, i64),
        after: Option<MessageId>,
    ) -> Result<TrackingPage, SpoolError> {
        let store = Arc::clone(&self.spool.store);
        run_blocking(move || store.export_tracking(&filter, period, after, PAGE_TIME)).await
    }
}

impl Store {
    fn tracked(&self, id: MessageId, head: TrackingHead<'_>, steps: Vec<TrackingStep>) -> TrackingRecord {
        TrackingRecord { is_kept: self.failed().contains(id), ..head.join(id, steps) }
    }

    /// Whether a message meets the conditions that its head cannot decide.
    fn is_meant(&self, filter: &TrackingFilter, tracked: &TrackingRecord) -> bool {
        match filter.needs_record().then(|| self.record(tracked.id)) {
            // After a takeover, the record has replies that the tracking of this node lacks.
            Some(Ok(Some(record))) => filter.matches_status(tracked) && filter.matches_record(&record, &self.node_name),
            _ => filter.matches_steps(tracked),
        }
    }

    /// See [`Tracking::search_page`].
    pub(in crate::spool) fn search_tracking(
        &self,
        filter: &TrackingFilter,
        scan: TrackingScan,
    ) -> Result<(Vec<TrackingRecord>, Option<MessageId>), SpoolError> {
        if filter.id.is_none() && !filter.ids.is_empty() {
            let (mut ids, mut found) = (filter.ids.clone(), Vec::new());
            let mut one = TrackingFilter { ids: Vec::new(), ..filter.clone() };
            ids.sort_unstable();
            ids.dedup();
            for id in ids.into_iter().rev() {
                one.id = Some(id);
                found.extend(self.search_tracking(&one, scan)?.0);
                if found.len() >= filter.limit() {
                    return Ok((found, one.id));
                }
            }
            return Ok((found, None));
        }
        let began = Instant::now();
        let family = self.family(TRACKING)?;
        let mut options = ReadOptions::default();
        let since = |since_ms: i64| MessageId::first_at(since_ms.saturating_sub(ARRIVAL_MAX_MS));
        let first = filter.id.or_else(|| filter.since_ms.map(since)).unwrap_or(MessageId(0));
        options.set_iterate_lower_bound(key(first));
        let next = filter.id.and_then(|id| id.0.checked_add(1)).map(MessageId);
        if let Some(end) = next.into_iter().chain(scan.before).min() {
            if end <= first {
                return Ok((Vec::new(), None));
            }
            options.set_iterate_upper_bound(key(end));
        }
        let (mut found, mut rows) = (Vec::new(), 0);
        let mut prefilter = Prefilter::new(filter);
        // The scan runs backwards, so the steps of a message come before its head.
        let mut steps = Vec::new();
        for item in self.db.iterator_cf_opt(&family, options, IteratorMode::End) {
            let (stored, value) = item.map_err(|error| SpoolError::Io(error.to_string()))?;
            if stored.len() > ID_BYTES {
                steps.push(value);
                continue;
            }
            let steps = std::mem::take(&mut steps);
            let Some(id) = id_of(&stored) else { continue };
            // Entries of a newer version that do not parse here are left out.
            if prefilter.may_match(&value)
                && let Ok(head) = serde_json::from_slice::<TrackingHead<'_>>(&value)
                && filter.matches(id, &head)
            {
                let steps = steps.iter().rev().filter_map(|step| serde_json::from_slice::<TrackingStep>(step).ok());
                let record = self.tracked(id, head, steps.collect());
                if self.is_meant(filter, &record) {
                    rows += record.events.len() + record.recipients.len();
                    found.push(record);
                }
            }
            // A page ends only here, where a message is complete.
            if found.len() >= filter.limit() || rows >= scan.rows_max || began.elapsed() >= scan.time {
                return Ok((found, Some(id)));
            }
        }
        Ok((found, None))
    }

    /// See [`Tracking::export`]; stops after `time`.
    pub(super) fn export_tracking(
        &self,
        filter: &TrackingFilter,
        (since_ms, until_ms): (i64, i64),
        after: Option<MessageId>,
        time: Duration,
    ) -> Result<TrackingPage, SpoolError> {
        let began = Instant::now();
        let family = self.family(TRACKING)?;
        let mut options = ReadOptions::default();
        options.fill_cache(false);
        let first = after.map_or(0, |after| after.0.saturating_add(1)).max(filter.id.map_or(0, |id| id.0));
        // Messages accepted after the period have no events in it.
        let end = MessageId::first_at(until_ms.saturating_add(IDS_AHEAD_MAX_MS)).0;
        let end = end.min(filter.id.map_or(u64::MAX, |id| id.0.saturating_add(1)));
        let mut page = TrackingPage::default();
        if first >= end {
            return Ok(page);
        }
        options.set_iterate_upper_bound(key(MessageId(end)));
        let start = key(MessageId(first));
        let mut current: Option<(MessageId, TrackingHead<'_>, Vec<TrackingStep>)> = None;
        let (mut scanned, mut rows) = (0, 0);
        let mut prefilter = Prefilter::new(filter);
        // Adds a message and returns whether the page is full.
        let mut add = |page: &mut TrackingPage, (id, head, steps): (MessageId, TrackingHead<'_>, Vec<TrackingStep>)| {
            let mut record = self.tracked(id, head, steps);
            let is_meant = self.is_meant(filter, &record);
            record.events.retain(|event| (since_ms..until_ms).contains(&event.at_ms));
            if !record.events.is_empty() && is_meant {
                rows += record.events.len() + record.recipients.len();
                page.messages.push(record);
            }
            page.messages.len() >= EXPORT_PAGE_MESSAGES || rows >= PAGE_ROWS_MAX
        };
        for item in self.db.iterator_cf_opt(&family, options, IteratorMode::From(&start, Direction::Forward)) {
            let (stored, value) = item.map_err(|error| SpoolError::Io(error.to_string()))?;
            if stored.len() > ID_BYTES {
                // Entries of a newer version that do not parse here are left out.
                if let Some((_, _, steps)) = &mut current
                    && let Ok(step) = serde_json::from_slice::<TrackingStep>(&value)
                {
                    steps.push(step);
                }
                continue;
            }
            let Some(id) = id_of(&stored) else { continue };
            let full = current.take().is_some_and(|message| add(&mut page, message));
            if full || scanned >= EXPORT_PAGE_SCANNED_MAX || (scanned > 0 && began.elapsed() >= time) {
                page.next = Some(MessageId(id.0 - 1));
                return Ok(page);
            }
            scanned += 1;
            if prefilter.may_match(&value)
                && let Ok(head) = serde_json::from_slice::<TrackingHead<'_>>(&value)
                && filter.matches(id, &head)
            {
                current = Some((id, head, Vec::new()));
            }
        }
        if let Some(message) = current {
            add(&mut page, message);
        }
        Ok(page)
    }
}
