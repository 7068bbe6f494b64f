//! The queue rules in force. They are applied when a message is due: so they cover waiting and new messages alike, and
//! nothing has to be undone when a rule ends.

use std::sync::Arc;

use posthouse_policy::route::{QueueAction, QueueRule, RuledMessage};
use posthouse_policy::state::ClusterState;
use posthouse_storage::spool::MessageRecord;

/// Messages that rules return at a time. The report about each holds its header in memory.
pub(in crate::queue) const RULE_BOUNCES_MAX: usize = 16;

/// The rules in force, the newest first. The first that matches decides.
#[derive(Clone, Debug, Default)]
pub(in crate::queue) struct ActiveRules(Vec<Arc<QueueRule>>);

/// A rule never changes: equal ids are equal rules.
impl PartialEq for ActiveRules {
    fn eq(&self, other: &Self) -> bool {
        self.0.iter().map(|rule| rule.id).eq(other.0.iter().map(|rule| rule.id))
    }
}

impl ActiveRules {
    /// The rules of `state` that have not expired.
    pub(in crate::queue) fn in_force(state: &ClusterState, now_ms: i64) -> Self {
        let rules = state.queue_rules.values().rev().map(|found| &found.value);
        // Messages that a rule rejects are never queued.
        let is_for_queue = |rule: &&Arc<QueueRule>| now_ms < rule.expires_at_ms && rule.action != QueueAction::Reject;
        Self(rules.filter(is_for_queue).cloned().collect())
    }

    /// When the first of them expires, in unix milliseconds.
    pub(in crate::queue) fn until_ms(&self) -> Option<i64> {
        self.0.iter().map(|rule| rule.expires_at_ms).min()
    }

    pub(in crate::queue) fn find(&self, message: &RuledMessage<'_>) -> Option<&Arc<QueueRule>> {
        self.0.iter().find(|rule| rule.means(message))
    }

    /// The first rule that matches a pending recipient of `record`.
    pub(in crate::queue) fn find_for(&self, record: &MessageRecord) -> Option<&Arc<QueueRule>> {
        record.pending().find_map(|(_, recipient)| {
            self.find(&RuledMessage {
                domain: recipient.path.filed_under(),
                sender: &record.reverse_path,
                original_sender: record.original_sender.as_ref(),
                connector: &record.connector,
                source: record.source_addr,
                user: record.user.as_deref(),
            })
        })
    }
}
