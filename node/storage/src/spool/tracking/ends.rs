//! What the journals of all nodes say about the end of a message. An end that they have is true. An end that they lack
//! proves nothing, because they lag and have gaps.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::PoisonError;

use posthouse_runtime::system::small_in_simulation;

use super::blocks::{TrackingItem, items, second_of, unpack};
use super::query::Tracking;
use super::{TrackingEvent, TrackingEventKind, TrackingHead, TrackingStatus, TrackingStep};
use crate::journal::{JournalError, JournalStore, Kind, Row, time_key};
use crate::spool::MessageId;

/// The numbers of the steps that only the journals have. The spool's own steps have smaller numbers.
const ENDED_STEP: u64 = u64::MAX;
const LOST_STEP: u64 = u64::MAX - 1;
/// A page of open messages ends with the second in which it has read so many bytes.
const PAGE_BYTES: usize = small_in_simulation(4 << 20, 16 << 10);
/// How most last steps begin. It saves parsing them.
const DELIVERED: &[u8] = br#"{"status":"delivered""#;
/// How often the replacements of replacements are looked up.
const REPLACED_TIMES_MAX: usize = 4;

/// A message that was accepted, and of which the journals have no end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OpenMessage {
    pub id: MessageId,
    /// The node that accepted it.
    pub node: String,
    /// An administrator has accepted its loss.
    pub is_given_up: bool,
}

/// The open messages of some seconds.
#[derive(Debug, Default)]
pub struct OpenPage {
    pub messages: Vec<OpenMessage>,
    /// The time at which the next page begins; `None` after the last.
    pub next_ms: Option<i64>,
}

impl TrackingStep {
    fn is_end(&self) -> bool {
        let is_open = |status| matches!(status, TrackingStatus::Queued | TrackingStatus::Deferred);
        self.is_ended || self.status.is_some_and(|status| !is_open(status))
    }
}

impl Tracking<'_> {
    /// Records ends that another node has sent to this shadow, each with its replacements. That node may be lost before
    /// its journal has them.
    pub fn record_ends(self, ends: impl IntoIterator<Item = (MessageId, Vec<MessageId>)>) {
        for (id, replacements) in ends {
            self.add_to_journal(id, ENDED_STEP, &TrackingStep { is_ended: true, replacements, ..Default::default() });
        }
    }

    /// Records that an administrator has accepted the loss of these messages.
    pub fn record_losses(self, ids: &[MessageId], at_ms: i64, by: &str) {
        let node = self.spool.store.node_name.clone();
        let event =
            TrackingEvent { at_ms, event: TrackingEventKind::Lost, node, detail: by.to_owned(), ..Default::default() };
        let step = TrackingStep { events: vec![event], ..Default::default() };
        ids.iter().for_each(|id| self.add_to_journal(*id, LOST_STEP, &step));
    }

    fn add_to_journal(self, id: MessageId, step: u64, content: &TrackingStep) {
        let json = serde_json::to_vec(content).unwrap_or_default();
        let mut blocks = self.spool.state.tracking_blocks.lock().unwrap_or_else(PoisonError::into_inner);
        blocks.add(TrackingItem { id, step, json: &json });
    }
}

/// The first page of the open messages whose ids were made in a period, in Unix milliseconds. Blocking.
///
/// # Errors
/// When the disk fails.
pub fn open_messages(store: &JournalStore, period: RangeInclusive<i64>) -> Result<OpenPage, JournalError> {
    // Of a second in which a deletion has stopped, a head may be left without its end.
    let replicas = store.replicas();
    let deleted = replicas.values().filter_map(|replica| replica.deleted.get(&Kind::TRACKING));
    let last_deleted = deleted.map(|deleted| MessageId::first_at(deleted.before_ms.saturating_sub(1)));
    let cut_seconds: BTreeSet<i64> = last_deleted.map(second_of).collect();
    let [first, last] = [period.start(), period.end()].map(|at_ms| time_key(second_of(MessageId::first_at(*at_ms))));

    let mut page = OpenPage::default();
    let mut blocks: Vec<Row> = Vec::new();
    let mut bytes = 0;
    for row in store.scan(Kind::TRACKING, (&first, &last), false)? {
        let row = row?;
        if blocks.last().is_some_and(|last| last.at_ms != row.at_ms) {
            page.messages.extend(open_in(&std::mem::take(&mut blocks)));
            if bytes >= PAGE_BYTES {
                page.next_ms = Some(row.at_ms);
                break;
            }
        }
        bytes += row.value().len();
        if !cut_seconds.contains(&row.at_ms) {
            blocks.push(row);
        }
    }
    page.messages.extend(open_in(&blocks));
    page.messages.retain(|message| period.contains(&message.id.made_at_ms()));
    Ok(page)
}

/// The open messages in all blocks of one second.
fn open_in(blocks: &[Row]) -> Vec<OpenMessage> {
    let blocks: Vec<_> = blocks.iter().map(|block| unpack(block.value())).collect();
    let mut heads = BTreeMap::new();
    let mut ended = Vec::new();
    let mut given_up = BTreeSet::new();
    let is_end = |json: &[u8]| {
        json.starts_with(DELIVERED) || serde_json::from_slice(json).is_ok_and(|step: TrackingStep| step.is_end())
    };
    for item in blocks.iter().flat_map(|block| items(block)) {
        match item.step {
            0 => _ = heads.insert(item.id, item.json),
            LOST_STEP => _ = given_up.insert(item.id),
            _ if is_end(item.json) => ended.push(item.id),
            _ => {}
        }
    }
    for id in ended {
        heads.remove(&id);
    }

    let open = |(id, json)| {
        // A message without recipients was discarded when it was accepted.
        let head = serde_json::from_slice::<TrackingHead<'_>>(json).ok().filter(|head| !head.recipients.is_empty())?;
        Some(OpenMessage { id, node: head.node.into_owned(), is_given_up: given_up.contains(&id) })
    };
    heads.into_iter().filter_map(open).collect()
}

/// Which of these messages have ended, so that no record of them is needed. A report or a new message that has taken
/// the place of a message must have ended, too. Blocking.
///
/// # Errors
/// When the disk fails.
pub fn recorded_ends(store: &JournalStore, ids: &[MessageId]) -> Result<Vec<MessageId>, JournalError> {
    let mut ends = BTreeMap::new();
    let mut wanted: BTreeSet<MessageId> = ids.iter().copied().collect();
    for _ in 0..REPLACED_TIMES_MAX {
        let found = find_ends(store, &wanted)?;
        wanted = found.values().flatten().copied().collect();
        ends.extend(found);
    }
    Ok(ids.iter().copied().filter(|id| has_ended(&ends, *id, REPLACED_TIMES_MAX)).collect())
}

fn has_ended(ends: &BTreeMap<MessageId, Vec<MessageId>>, id: MessageId, times: usize) -> bool {
    times > 0 && ends.get(&id).is_some_and(|next| next.iter().all(|next| has_ended(ends, *next, times - 1)))
}

/// The messages that have ended and are not kept, each with its replacements.
fn find_ends(
    store: &JournalStore,
    ids: &BTreeSet<MessageId>,
) -> Result<BTreeMap<MessageId, Vec<MessageId>>, JournalError> {
    let mut ends = BTreeMap::<MessageId, Vec<MessageId>>::new();
    for second in ids.iter().map(|id| time_key(second_of(*id))).collect::<BTreeSet<_>>() {
        for row in store.scan(Kind::TRACKING, (&second, &second), false)? {
            for item in items(&unpack(row?.value())).filter(|item| item.step > 0 && ids.contains(&item.id)) {
                let Ok(step) = serde_json::from_slice::<TrackingStep>(item.json) else { continue };
                if step.is_end() && !step.is_kept {
                    ends.entry(item.id).or_default().extend(step.replacements);
                }
            }
        }
    }
    Ok(ends)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::super::blocks::TrackingBlocks;
    use super::*;
    use crate::journal::GapCause;
    use crate::journal::tests::{head, open};

    const HEAD: &[u8] = br#"{"message_id":"","client_ip":"10.0.0.1","connector":"c","sender":"a@x.example",
        "recipients":["b@x.example"],"node":"n1","session_id":"s","size":1,"received_at_ms":1}"#;

    fn append(store: &JournalStore, journal: u64, items: &[(MessageId, u64, &[u8])]) {
        let mut blocks = TrackingBlocks::default();
        items.iter().for_each(|&(id, step, json)| blocks.add(TrackingItem { id, step, json }));
        store.append(&mut head(journal, "n1"), &blocks.into_entries().collect::<Vec<_>>()).unwrap();
    }

    #[test]
    fn a_deletion_in_one_journal_hides_no_loss_in_another() {
        let (store, _dir) = open();
        let [lost, delivered] = [1_800_000_010_000, 1_800_000_020_000].map(MessageId::first_at);
        append(&store, 1, &[(lost, 0, HEAD), (delivered, 0, HEAD)]);
        append(&store, 2, &[(delivered, 1, br#"{"status":"delivered","events":[]}"#)]);
        let open_ids = || -> Vec<MessageId> {
            open_messages(&store, 0..=i64::MAX).unwrap().messages.iter().map(|message| message.id).collect()
        };
        assert_eq!(open_ids(), [lost]);

        let doomed = store.oldest(Kind::TRACKING, i64::MAX, u64::MAX, |row, _| row.journal == 1).unwrap();
        store.delete(Kind::TRACKING, &doomed, Some(GapCause::DiskFull)).unwrap();
        assert_eq!(open_ids(), [lost]);
    }
}
