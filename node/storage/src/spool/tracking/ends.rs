//! What the journals of all nodes say about the end of a message. An end that they have is true. An end that they lack
//! proves nothing, because they lag and have gaps.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::PoisonError;

use super::blocks::{TrackingItem, items, second_of, unpack};
use super::query::Tracking;
use super::{TrackingStatus, TrackingStep};
use crate::journal::{JournalError, JournalStore, Kind, time_key};
use crate::spool::MessageId;

/// The number of the step that a shadow writes. The spool's own steps have smaller numbers.
const ENDED_STEP: u64 = u64::MAX;
/// How often the replacements of replacements are looked up.
const REPLACED_TIMES_MAX: usize = 4;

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

    fn add_to_journal(self, id: MessageId, step: u64, content: &TrackingStep) {
        let json = serde_json::to_vec(content).unwrap_or_default();
        let mut blocks = self.spool.state.tracking_blocks.lock().unwrap_or_else(PoisonError::into_inner);
        blocks.add(TrackingItem { id, step, json: &json });
    }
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
