//! Searches the tracking of all nodes in the journals. Tracking is a set by message, node and step, so what two
//! journals have counts once. Blocking.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeInclusive};
use std::time::Instant;

use memchr::memmem::Finder;

use super::blocks::{items, second_of, unpack};
use super::prefilter::Prefilter;
use super::query::{ARRIVAL_MAX_MS, EXPORT_PAGE_MESSAGES, IDS_AHEAD_MAX_MS, PAGE_ROWS_MAX, PAGE_TIME};
use super::terms::WantedTerms;
use super::{
    RecipientEnd, TrackingEventKind, TrackingFilter, TrackingHead, TrackingRecord, TrackingStatus, TrackingStep,
};
use crate::journal::{JournalError, JournalStore, Kind, Row, time_key};
use crate::spool::{MessageId, TrackingPage};

/// Messages of one second whose events are in memory together.
const JOINED_MAX: usize = 2_000;

/// What each node has recorded of a message, by step.
type Parts = BTreeMap<String, BTreeMap<u64, Vec<u8>>>;

/// One page of a search.
pub struct JournalSearch<'a> {
    store: &'a JournalStore,
    filter: &'a TrackingFilter,
    /// For an export: the period of the events, and the oldest messages come first.
    events_in: Option<Range<i64>>,
    prefilter: Prefilter,
    /// Every step with the wanted end has one of these texts.
    end_needles: Vec<Finder<'static>>,
    began: Instant,
    page: TrackingPage,
    rows: usize,
}

impl<'a> JournalSearch<'a> {
    #[must_use]
    pub fn new(store: &'a JournalStore, filter: &'a TrackingFilter) -> Self {
        let end_needles =
            filter.end.iter().flat_map(RecipientEnd::kinds).map(|kind| Finder::new(kind.as_str())).collect();
        Self {
            store,
            filter,
            events_in: None,
            prefilter: Prefilter::new(filter),
            end_needles,
            began: Instant::now(),
            page: TrackingPage::default(),
            rows: 0,
        }
    }

    /// The newest matching messages before `before`.
    ///
    /// # Errors
    /// When the disk fails.
    pub fn newest(self, before: Option<MessageId>) -> Result<TrackingPage, JournalError> {
        let first = self.filter.since_ms.map_or(0, |since_ms| since_ms.saturating_sub(ARRIVAL_MAX_MS));
        let end =
            self.filter.before_ms.map(|before_ms| MessageId::first_at(before_ms.saturating_add(IDS_AHEAD_MAX_MS)));
        let last = before.into_iter().chain(end).min().map_or(u64::MAX, |end| end.0.saturating_sub(1));
        self.run(MessageId::first_at(first)..=MessageId(last))
    }

    /// The oldest matching messages after `after`, with their events in `period`.
    ///
    /// # Errors
    /// When the disk fails.
    pub fn export(self, period: Range<i64>, after: Option<MessageId>) -> Result<TrackingPage, JournalError> {
        let last = MessageId::first_at(period.end.saturating_add(IDS_AHEAD_MAX_MS));
        Self { events_in: Some(period), ..self }
            .run(MessageId(after.map_or(0, |after| after.0.saturating_add(1)))..=last)
    }

    fn run(mut self, ids: RangeInclusive<MessageId>) -> Result<TrackingPage, JournalError> {
        let times = self.times(&ids)?;
        self.began = Instant::now();
        for (first, last) in self.in_order(times).into_iter().map(RangeInclusive::into_inner) {
            let mut blocks: Vec<Row> = Vec::new();
            for row in self.store.scan(Kind::TRACKING, (&time_key(first), &time_key(last)), self.events_in.is_none())? {
                let row = row?;
                if blocks.last().is_some_and(|last| last.at_ms != row.at_ms)
                    && self.read(&std::mem::take(&mut blocks), &ids)
                {
                    return Ok(self.page);
                }
                blocks.push(row);
            }
            if self.read(&blocks, &ids) {
                break;
            }
        }
        Ok(self.page)
    }

    /// The seconds in which messages can match, oldest first.
    fn times(&self, ids: &RangeInclusive<MessageId>) -> Result<Vec<RangeInclusive<i64>>, JournalError> {
        if !self.filter.ids.is_empty() {
            let named: BTreeSet<i64> =
                self.filter.ids.iter().filter(|id| ids.contains(id)).map(|id| second_of(*id)).collect();
            return Ok(named.into_iter().map(|second| second..=second).collect());
        }
        let period = second_of(*ids.start())..=second_of(*ids.end());
        match WantedTerms::of(self.filter) {
            Some(terms) => self.store.times_to_search(period, |filter| terms.may_be_in(filter)),
            None => Ok(vec![period]),
        }
    }

    /// Adds the matching messages of one second. Returns whether the page ends.
    fn read(&mut self, blocks: &[Row], ids: &RangeInclusive<MessageId>) -> bool {
        let limit = if self.events_in.is_some() { EXPORT_PAGE_MESSAGES } else { self.filter.limit() };
        let matching = self.matching(blocks, ids);
        for matching in self.in_order(matching).chunks(JOINED_MAX) {
            let mut parts = self.parts(blocks, matching);
            for id in matching {
                let joined = parts.remove(id).and_then(|parts| join(*id, &parts));
                let Some(mut record) = joined.filter(|record| self.filter.matches_steps(record)) else { continue };
                record
                    .events
                    .retain(|event| self.events_in.as_ref().is_none_or(|period| period.contains(&event.at_ms)));
                if !record.events.is_empty() {
                    self.rows += record.events.len() + record.recipients.len();
                    self.page.messages.push(record);
                }
                if self.page.messages.len() >= limit || self.rows >= PAGE_ROWS_MAX {
                    self.page.next = Some(*id);
                    return true;
                }
            }
        }
        let rest = if self.events_in.is_some() { u32::MAX.into() } else { 0 };
        let is_late = self.began.elapsed() >= PAGE_TIME;
        self.page.next =
            blocks.first().filter(|_| is_late).map(|block| MessageId(MessageId::first_at(block.at_ms).0 | rest));
        self.page.next.is_some()
    }

    /// The messages with a head that matches.
    fn matching(&mut self, blocks: &[Row], ids: &RangeInclusive<MessageId>) -> BTreeSet<MessageId> {
        let filter = self.filter;
        let mut found = BTreeSet::new();
        let ended = filter.end.as_ref().map(|end| self.ended(blocks, end));
        if ended.as_ref().is_some_and(BTreeSet::is_empty) {
            return found;
        }
        for block in blocks {
            for item in items(&unpack(block.value())).filter(|item| item.step == 0 && ids.contains(&item.id)) {
                if (filter.ids.is_empty() || filter.ids.contains(&item.id))
                    && ended.as_ref().is_none_or(|ended| ended.contains(&item.id))
                    && self.prefilter.may_match(item.json)
                    && serde_json::from_slice(item.json).is_ok_and(|head| filter.matches(item.id, &head))
                {
                    found.insert(item.id);
                }
            }
        }
        found
    }

    /// The messages with such an end. It saves joining the steps of the other messages.
    fn ended(&self, blocks: &[Row], end: &RecipientEnd) -> BTreeSet<MessageId> {
        let has_end = |json: &[u8]| {
            self.end_needles.iter().any(|needle| needle.find(json).is_some())
                && serde_json::from_slice(json)
                    .is_ok_and(|step: TrackingStep| step.events.iter().any(|one| end.is(one)))
        };
        let mut found = BTreeSet::new();
        for block in blocks {
            found.extend(
                items(&unpack(block.value())).filter(|item| item.step > 0 && has_end(item.json)).map(|item| item.id),
            );
        }
        found
    }

    fn parts(&self, blocks: &[Row], ids: &[MessageId]) -> BTreeMap<MessageId, Parts> {
        let mut found: BTreeMap<_, _> = ids.iter().map(|id| (*id, Parts::new())).collect();
        for block in blocks {
            let Some(replica) = self.store.replica(block.journal) else { continue };
            for item in items(&unpack(block.value())) {
                if let Some(parts) = found.get_mut(&item.id) {
                    parts.entry(replica.head.node.clone()).or_default().insert(item.step, item.json.to_vec());
                }
            }
        }
        found
    }

    fn in_order<T>(&self, sorted: impl IntoIterator<Item = T, IntoIter: DoubleEndedIterator>) -> Vec<T> {
        if self.events_in.is_some() { sorted.into_iter().collect() } else { sorted.into_iter().rev().collect() }
    }
}

/// The node that accepted a message has its head, and the last node that took it over has its status.
fn join(id: MessageId, parts: &Parts) -> Option<TrackingRecord> {
    let mut nodes = Vec::new();
    for part in parts.values() {
        // Entries of a newer version that do not parse here are left out.
        let steps: Vec<TrackingStep> =
            part.range(1..).filter_map(|(_, step)| serde_json::from_slice(step).ok()).collect();
        let events = steps.iter().flat_map(|step| &step.events);
        let taken_over_ms =
            events.filter(|event| event.event == TrackingEventKind::TakenOver).map(|event| event.at_ms).max();
        nodes.push((taken_over_ms, part.get(&0), steps));
    }
    nodes.sort_by_key(|(taken_over_ms, ..)| *taken_over_ms);
    let head: TrackingHead<'_> = nodes.iter().find_map(|(_, head, _)| serde_json::from_slice((*head)?).ok())?;
    let steps: Vec<TrackingStep> = nodes.into_iter().flat_map(|(.., steps)| steps).collect();
    // An end stands, also if a successor did not know of it or a clock is wrong.
    let states = steps.iter().filter_map(|step| Some((step.status?, step.is_kept)));
    let last = states.max_by_key(|(status, _)| !matches!(status, TrackingStatus::Queued | TrackingStatus::Deferred));
    let mut record = head.join(id, steps);
    (record.status, record.is_kept) = last.unwrap_or((record.status, false));
    record.correct_late_deletion();
    if parts.len() > 1 {
        record.events.sort_by_key(|event| (event.event != TrackingEventKind::Accepted, event.at_ms));
    }
    Some(record)
}
