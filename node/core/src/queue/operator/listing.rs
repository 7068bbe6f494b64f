//! Lists, counts and shows queued messages.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use posthouse_runtime::clock::now_ms;
use posthouse_smtp::mail::dsn::DSN_HEADER_BYTES_MAX;
use posthouse_storage::spool::{MessageId, MessageRecord};

use super::record_reader::RecordNeed;
use super::search::{FoundMessage, QueueSpan, Search};
use crate::queue::handle::QueueHandle;
use crate::queue::{MessageState, QueueError, QueueFilter};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueueSummary {
    pub messages: u64,
    pub bytes: u64,
    pub by_state: BTreeMap<String, u64>,
    /// Messages by recipient domain. A message counts in each of its domains.
    pub by_domain: BTreeMap<String, u64>,
    /// Age of the oldest message, in milliseconds.
    pub oldest_age_ms: i64,
}

/// One message of a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueuedMessage {
    pub id: MessageId,
    pub node: String,
    pub state: MessageState,
    pub sender: String,
    /// The pending recipients.
    pub recipients: Vec<String>,
    pub connector: String,
    /// The device's address.
    pub client_ip: IpAddr,
    pub size: u64,
    pub received_at_ms: i64,
    pub next_attempt_at_ms: i64,
    /// Attempts so far, for the recipient with the most.
    pub attempts: u32,
    /// The result of the last attempt, or why there was none.
    pub last_error: String,
    /// It is not tried, because this node has no delivery lease.
    pub awaits_quorum: bool,
    /// See [`QueueHandle::held_by`].
    pub held_by: String,
    pub message_id: String,
}

/// A list, and how many messages match the filter in all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueueList {
    /// The oldest first, up to the limit.
    pub messages: Vec<QueuedMessage>,
    /// Includes those beyond the limit.
    pub matched: u64,
}

/// One message in full.
#[derive(Clone, Debug)]
pub struct ShownMessage {
    pub listed: QueuedMessage,
    pub record: MessageRecord,
    /// The header; empty unless requested.
    pub header: Vec<u8>,
}

impl QueueHandle {
    /// Counts the matching messages of a part of the queue. Returns also after which message to continue, if there may
    /// be more.
    ///
    /// # Errors
    /// When the queue is still loading after a start, or the spool cannot be read.
    pub async fn summary(
        &self,
        filter: &QueueFilter,
        span: QueueSpan,
    ) -> Result<(QueueSummary, Option<MessageId>), QueueError> {
        self.wait_until_loaded(filter).await?;
        let mut summary = QueueSummary::default();
        let now = now_ms();
        let mut search = Search::new(filter, span);
        while let Some(page) = self.next_page(&mut search).await? {
            for FoundMessage { id, size, state, domains, .. } in page {
                summary.messages += 1;
                summary.bytes += size;
                *summary.by_state.entry(state.as_str().to_owned()).or_default() += 1;
                for domain in domains {
                    match summary.by_domain.get_mut(domain.as_str()) {
                        Some(count) => *count += 1,
                        None => drop(summary.by_domain.insert(domain.to_string(), 1)),
                    }
                }
                summary.oldest_age_ms = summary.oldest_age_ms.max(now.saturating_sub(id.made_at_ms()));
            }
            if search.is_enough(summary.by_domain.len()) {
                break;
            }
        }
        Ok((summary, search.after))
    }

    /// Lists the first `limit` matching messages, oldest first, and counts the others.
    ///
    /// # Errors
    /// As with [`QueueHandle::summary`].
    pub async fn list(&self, filter: &QueueFilter, limit: usize) -> Result<QueueList, QueueError> {
        self.wait_until_loaded(filter).await?;
        let mut listed = QueueList::default();
        let mut search = Search::new(filter, QueueSpan::WHOLE);
        let need = |listed: usize| if listed < limit { RecordNeed::Whole } else { RecordNeed::Nothing };
        search.need = need(0);
        while let Some(page) = self.next_page(&mut search).await? {
            for found in page {
                listed.matched += 1;
                if listed.messages.len() < limit
                    && let Some(record) = &found.record.whole
                {
                    listed.messages.push(self.listed(&found, record));
                }
            }
            search.need = need(listed.messages.len());
        }
        Ok(listed)
    }

    /// Lists the matching messages of a part of the queue, at most `limit`. Returns also after which message to
    /// continue, if there may be more.
    ///
    /// # Errors
    /// As with [`QueueHandle::summary`].
    pub async fn list_span(
        &self,
        filter: &QueueFilter,
        span: QueueSpan,
        limit: usize,
    ) -> Result<(Vec<QueuedMessage>, Option<MessageId>), QueueError> {
        self.wait_until_loaded(filter).await?;
        let (mut messages, mut recipients) = (Vec::new(), 0);
        let mut search = Search::new(filter, span);
        search.need = RecordNeed::Whole;
        while let Some(page) = self.next_page(&mut search).await? {
            for found in page {
                let Some(record) = &found.record.whole else { continue };
                let message = self.listed(&found, record);
                // A message may have thousands of recipients.
                recipients += message.recipients.len();
                messages.push(message);
                if messages.len() >= limit || recipients >= span.rows_max {
                    return Ok((messages, Some(found.id)));
                }
            }
            if search.is_enough(recipients) {
                break;
            }
        }
        Ok((messages, search.after))
    }

    /// Shows one message; `None` if it is not in this node's queue.
    ///
    /// # Errors
    /// As with [`QueueHandle::summary`].
    pub async fn show(&self, id: MessageId, with_header: bool) -> Result<Option<ShownMessage>, QueueError> {
        let filter = QueueFilter { ids: vec![id], ..QueueFilter::default() };
        let Some(listed) = self.list(&filter, 1).await?.messages.pop() else { return Ok(None) };
        let Some(message) = self.spool().open_message(id).await? else { return Ok(None) };
        let record = Arc::unwrap_or_clone(message.record);
        let header = if with_header { message.body.into_header(DSN_HEADER_BYTES_MAX).await? } else { Vec::new() };
        Ok(Some(ShownMessage { listed, record, header }))
    }

    /// The administrator, quota or rule that holds a message; empty if it is not held.
    #[must_use]
    pub fn held_by(&self, record: &MessageRecord) -> String {
        let by_rule = || self.index().holding_rules(record.id).first().map(|rule| format!("queue rule {rule}"));
        record
            .held
            .as_ref()
            .filter(|_| record.kept_since_ms.is_none())
            .map(|held| held.by.clone())
            .or_else(by_rule)
            .unwrap_or_default()
    }

    fn listed(&self, found: &FoundMessage, record: &MessageRecord) -> QueuedMessage {
        let pending: Vec<_> = record.open_recipients().collect();
        let awaits_quorum = self.awaits_lease(record.id);
        let obstacle = self.obstacle(record.id, awaits_quorum);
        let kept_back_until_ms = obstacle.as_ref().and_then(|obstacle| obstacle.next_ms);
        QueuedMessage {
            id: record.id,
            node: self.node_name().to_owned(),
            state: found.state,
            sender: record.reverse_path.to_string(),
            recipients: pending.iter().map(|recipient| recipient.path.to_string()).collect(),
            connector: record.connector.clone(),
            client_ip: record.source_addr,
            size: record.length,
            received_at_ms: record.received_at_ms,
            next_attempt_at_ms: kept_back_until_ms.unwrap_or(found.due_ms).max(record.received_at_ms),
            attempts: pending.iter().map(|recipient| recipient.attempts).max().unwrap_or(0),
            last_error: obstacle.map_or_else(|| last_error(record), |obstacle| obstacle.reason),
            awaits_quorum,
            held_by: self.held_by(record),
            message_id: record.message_id.clone(),
        }
    }
}

/// The last reply for the first pending recipient that has one.
pub(in crate::queue) fn last_error(record: &MessageRecord) -> String {
    let answered = record.open_recipients().find(|recipient| !recipient.last_reply.is_empty());
    answered.map(|recipient| recipient.last_reply.clone()).unwrap_or_default()
}
