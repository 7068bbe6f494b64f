//! Finds the messages that match a filter: by the index, and by their records where the filter needs them. Works page
//! by page, so that a search through a million messages takes little memory and never locks the index for long.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use posthouse_smtp::mail::Domain;
use posthouse_storage::spool::{MessageId, MessageRecord, SpoolError};

use super::listing::last_error;
use super::record_reader::{RecordNeed, RecordParts, RecordReader};
use crate::queue::handle::QueueHandle;
use crate::queue::{MessageState, QueueError, QueueFilter};

/// Messages of one page at most; their records are read together.
pub(super) const PAGE_MESSAGES_MAX: usize = 512;
/// The same after the first page, if no whole record is kept. On a busy node each page waits milliseconds for a worker.
const LONG_PAGE_MESSAGES_MAX: usize = 4 * PAGE_MESSAGES_MAX;
/// Messages scanned for one page at most. Bounds how long the index stays locked.
pub(in crate::queue) const PAGE_SCAN_MAX: usize = 20_000;

/// How long [`QueueHandle::choose`] searches for one answer. The caller continues from there.
const CHOOSE_TIME: Duration = Duration::from_secs(2);
/// How long a query searches for one answer. Other nodes give up after five seconds, and [`LOAD_WAIT`] comes first.
const QUERY_TIME: Duration = Duration::from_secs(1);
/// Rows or names in one answer at most: some megabytes.
const ROWS_MAX: usize = 20_000;

/// How long a query waits for a queue that is still loading after a start.
const LOAD_WAIT: Duration = Duration::from_secs(3);
/// How long a change does. It can begin with the messages that are loaded.
const LOAD_WAIT_FOR_CHANGE: Duration = Duration::from_secs(1);
const LOAD_POLL: Duration = Duration::from_millis(20);

/// The part of the queue that one answer covers.
#[derive(Clone, Copy, Debug)]
pub struct QueueSpan {
    /// It begins after this message.
    pub(in crate::queue) after: Option<MessageId>,
    pub(in crate::queue) time: Duration,
    pub(in crate::queue) rows_max: usize,
}

impl QueueSpan {
    /// The whole queue, however long the search takes.
    pub const WHOLE: Self = Self { after: None, time: Duration::MAX, rows_max: usize::MAX };

    /// From the message after `after`, as far as one second and some megabytes allow.
    #[must_use]
    pub fn after(after: Option<MessageId>) -> Self {
        Self { after, time: QUERY_TIME, rows_max: ROWS_MAX }
    }
}

/// A message that matches.
pub(in crate::queue) struct FoundMessage {
    pub(in crate::queue) id: MessageId,
    pub(in crate::queue) size: u64,
    pub(in crate::queue) state: MessageState,
    pub(in crate::queue) due_ms: i64,
    pub(in crate::queue) domains: Vec<Arc<Domain>>,
    pub(in crate::queue) record: RecordParts,
}

pub(in crate::queue) struct Search<'a> {
    pub(in crate::queue) filter: &'a QueueFilter,
    pub(super) need: RecordNeed,
    /// The last message scanned; `None` at the end of the queue.
    pub(in crate::queue) after: Option<MessageId>,
    done: bool,
    span: QueueSpan,
    began: Instant,
}

impl<'a> Search<'a> {
    pub(in crate::queue) fn new(filter: &'a QueueFilter, span: QueueSpan) -> Self {
        Self { filter, need: RecordNeed::Nothing, after: span.after, done: false, span, began: Instant::now() }
    }

    /// Whether the answer, with `rows` so far, ends with this page though the queue goes on.
    pub(super) fn is_enough(&self, rows: usize) -> bool {
        self.after.is_some() && (rows >= self.span.rows_max || self.began.elapsed() >= self.span.time)
    }
}

impl QueueHandle {
    /// The current end of the queue: the value of [`QueueFilter::before`] for a change that begins now.
    #[must_use]
    pub fn now(&self) -> MessageId {
        self.index().last_id().into_iter().for_each(|id| self.spool().pass_id(id));
        self.spool().now()
    }

    /// Waits until the index has all messages that `filter` may match.
    ///
    /// # Errors
    /// [`QueueError::StillReading`] after [`LOAD_WAIT`]. That happens with hundreds of thousands of messages.
    pub(super) async fn wait_until_loaded(&self, filter: &QueueFilter) -> Result<(), QueueError> {
        let (end, began) = (filter.end(), Instant::now());
        while self.known_before() < end {
            if began.elapsed() >= LOAD_WAIT {
                return Err(QueueError::StillReading);
            }
            tokio::time::sleep(LOAD_POLL).await;
        }
        Ok(())
    }

    /// The next matches, oldest first; `None` after the last page. A page may be empty before that.
    pub(super) async fn next_page(&self, search: &mut Search<'_>) -> Result<Option<Vec<FoundMessage>>, SpoolError> {
        if search.done {
            return Ok(None);
        }
        if search.filter.state == Some(MessageState::Kept) {
            return self.next_kept(search).await.map(Some);
        }
        let is_long = search.after != search.span.after && search.need != RecordNeed::Whole;
        let messages_max = if is_long { LONG_PAGE_MESSAGES_MAX } else { PAGE_MESSAGES_MAX };
        let (found, next) = self.index().page(search.filter, search.after, messages_max, PAGE_SCAN_MAX);
        search.done = next.is_none();
        search.after = next;
        if search.need == RecordNeed::Nothing && !search.filter.needs_records() {
            // Nothing else here awaits: without this a long search would block the thread and could not be cancelled.
            tokio::task::yield_now().await;
            return Ok(Some(found));
        }
        let mut reader = RecordReader::new(search.filter, search.need);
        let ids = found.iter().map(|found| found.id).collect();
        let records = self.spool().scan_records(ids, move |stored| reader.read(stored)).await?;
        // Both are in the order of ids. A record is missing if it does not match, or has left the queue meanwhile.
        let mut records = records.into_iter().peekable();
        let with_record = |found: FoundMessage| {
            let (_, record) = records.next_if(|(id, _)| *id == found.id)?;
            Some(FoundMessage { record, ..found })
        };
        Ok(Some(found.into_iter().filter_map(with_record).collect()))
    }

    /// As [`Self::next_page`], among the messages that have failed. The index does not have them.
    async fn next_kept(&self, search: &mut Search<'_>) -> Result<Vec<FoundMessage>, SpoolError> {
        let mut ids = self.spool().failed().ids(search.after, PAGE_MESSAGES_MAX);
        search.after = ids.get(PAGE_MESSAGES_MAX - 1).copied();
        search.done = search.after.is_none();
        ids.retain(|id| search.filter.ids.is_empty() || search.filter.ids.contains(id));
        let found = |record: MessageRecord| {
            let domains: BTreeSet<_> =
                record.open_recipients().map(|one| Arc::new(one.path.filed_under().clone())).collect();
            FoundMessage {
                id: record.id,
                size: record.length,
                state: MessageState::Kept,
                due_ms: 0,
                domains: domains.into_iter().collect(),
                record: RecordParts { last_error: last_error(&record), whole: Some(Box::new(record)) },
            }
        };
        let mut reader = RecordReader::new(search.filter, RecordNeed::Whole);
        let records = self.spool().scan_records(ids, move |stored| reader.read(stored)?.whole).await?;
        Ok(records.into_iter().map(|(_, record)| found(*record)).collect())
    }

    /// Groups messages by the recipient domains that `filter` names; none if it names no recipients. Redirects work by
    /// domain, and other recipients keep their route.
    ///
    /// # Errors
    /// When the spool cannot be read.
    pub async fn by_meant_domains(
        &self,
        ids: Vec<MessageId>,
        filter: &QueueFilter,
    ) -> Result<BTreeMap<Vec<Domain>, Vec<MessageId>>, QueueError> {
        if filter.recipient.is_none() {
            return Ok([(filter.domain.iter().cloned().collect(), ids)].into());
        }
        let (conditions, mut groups) = (filter.conditions(), BTreeMap::<Vec<Domain>, Vec<MessageId>>::new());
        for record in self.spool().records(ids).await? {
            let domains: BTreeSet<_> = record
                .open_recipients()
                .filter(|one| conditions.means(one))
                .filter_map(|one| one.path.domain())
                .collect();
            if !domains.is_empty() {
                groups.entry(domains.into_iter().cloned().collect()).or_default().push(record.id);
            }
        }
        Ok(groups)
    }

    /// Of messages that were chosen with aliases, those that `filter` means, and the addresses of the recipients that
    /// it spares. `is_by_domain`: the change takes all recipients in the domain of a matching recipient.
    ///
    /// # Errors
    /// When the spool cannot be read.
    pub async fn meant_and_spared(
        &self,
        ids: Vec<MessageId>,
        filter: &QueueFilter,
        is_by_domain: bool,
    ) -> Result<(Vec<MessageId>, Vec<String>), QueueError> {
        if !filter.ignores_aliases || filter.recipient.is_none() {
            return Ok((ids, Vec::new()));
        }
        let conditions = filter.conditions();
        let mut meant = Vec::new();
        let mut spared = Vec::new();
        for record in self.spool().records(ids).await? {
            let matching = record.open_recipients().filter(|recipient| conditions.means(recipient));
            let domains: BTreeSet<_> = matching.map(|recipient| recipient.path.domain()).collect();
            if !domains.is_empty() {
                meant.push(record.id);
            }
            for recipient in conditions.spared(&record) {
                if !(is_by_domain && domains.contains(&recipient.path.domain())) {
                    spared.push(recipient.path.text());
                }
            }
        }
        Ok((meant, spared))
    }

    /// The state of a message that waits on this node.
    #[must_use]
    pub fn state_of(&self, id: MessageId) -> Option<MessageState> {
        self.index().state_of(id)
    }

    /// Selects the next messages for a change, oldest first: at most `messages_max` after the message `after`. Returns
    /// also where to continue, if there may be more.
    ///
    /// # Errors
    /// When the filter is empty, or the spool cannot be read.
    pub async fn choose(
        &self,
        filter: &QueueFilter,
        after: Option<MessageId>,
        messages_max: usize,
    ) -> Result<(Vec<MessageId>, Option<MessageId>), QueueError> {
        if !filter.is_chosen() {
            return Err(QueueError::NothingChosen);
        }
        self.choose_for(CHOOSE_TIME, filter, after, messages_max).await
    }

    pub(in crate::queue) async fn choose_for(
        &self,
        time: Duration,
        filter: &QueueFilter,
        after: Option<MessageId>,
        messages_max: usize,
    ) -> Result<(Vec<MessageId>, Option<MessageId>), QueueError> {
        let (mut ids, began) = (Vec::new(), Instant::now());
        // While the queue loads, wait only until there is something new to select from.
        let (end, next) = (filter.end(), after.map_or(MessageId(0), |after| MessageId(after.0.saturating_add(1))));
        while self.known_before() < end && self.known_before() <= next && began.elapsed() < LOAD_WAIT_FOR_CHANGE {
            tokio::time::sleep(LOAD_POLL).await;
        }
        let known = self.known_before().min(end);
        let filter = &QueueFilter { before: Some(known), ..filter.clone() };
        let mut search = Search::new(filter, QueueSpan { after, ..QueueSpan::WHOLE });
        while let Some(page) = self.next_page(&mut search).await? {
            for found in page {
                ids.push(found.id);
                if ids.len() >= messages_max {
                    return Ok((ids, Some(found.id)));
                }
            }
            if search.after.is_some() && began.elapsed() >= time {
                return Ok((ids, search.after));
            }
        }
        let last = MessageId(known.0.saturating_sub(1));
        Ok((ids, (known < end).then(|| after.map_or(last, |after| after.max(last)))))
    }
}
