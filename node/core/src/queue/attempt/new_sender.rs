//! Lets a waiting message follow a rewrite that was corrected after it had been accepted. The stored message stays as it
//! is; each attempt changes what it sends.

use std::sync::Arc;

use posthouse_policy::connector::sender_of;
use posthouse_policy::state::{ClusterState, StateView};
use posthouse_smtp::mail::ReversePath;
use posthouse_storage::spool::MessageRecord;

/// What is known about the rewrites of today.
pub(in crate::queue) struct Rewrites {
    /// A rewrite has `from_line`. Only a message's header shows whether it matches.
    changes_authors: bool,
}

impl Rewrites {
    pub(in crate::queue) fn of(view: &StateView) -> Self {
        Self { changes_authors: view.state.rewrites.values().any(|rule| rule.value.from_line) }
    }

    /// The sender of a message, if the rewrites may change the message. `original` is the client's own sender, where the
    /// `stored` sender is the result of a rewrite.
    pub(in crate::queue) fn sender(
        &self,
        view: &StateView,
        connector: &str,
        stored: &ReversePath,
        original: Option<&ReversePath>,
    ) -> Option<ReversePath> {
        let connector = &view.state.connectors.get(connector)?.value;
        let sender = sender_of(connector, original.unwrap_or(stored), view);
        (sender != *stored || self.changes_authors && !sender.is_null()).then_some(sender)
    }
}

/// Whether the senders of new messages may differ between two states.
pub(in crate::queue) fn have_other_rewrites(old: &ClusterState, new: &ClusterState) -> bool {
    let of_connectors = |state: &ClusterState| {
        let connectors = state.connectors.iter();
        Vec::from_iter(connectors.filter_map(|(name, one)| Some((name.clone(), one.value.rewrite_sender.clone()?))))
    };
    !Arc::ptr_eq(&old.rewrites, &new.rewrites) || of_connectors(old) != of_connectors(new)
}

/// The record as an attempt with another sender sees it.
pub(super) fn with_sender(stored: &MessageRecord, sender: &ReversePath) -> MessageRecord {
    let original = stored.original_sender.as_ref().unwrap_or(&stored.reverse_path);
    MessageRecord { reverse_path: sender.clone(), original_sender: Some(original.clone()), ..stored.clone() }
}
