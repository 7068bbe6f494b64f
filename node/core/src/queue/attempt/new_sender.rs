//! Lets a waiting message follow a rewrite that was corrected after it had been accepted. The stored message stays as it
//! is; each attempt changes what it sends.

use posthouse_policy::address::MapKind;
use posthouse_policy::connector::{rewrite_of, sender_of};
use posthouse_policy::state::{ClusterState, StateView};
use posthouse_smtp::mail::ReversePath;
use posthouse_storage::spool::MessageRecord;

/// The sender by the rewrites of today, if they may change the message. `original` is the client's own sender, where the
/// `stored` sender is a result of a rewrite.
pub(in crate::queue) fn sender_today(
    view: &StateView,
    connector: &str,
    stored: &ReversePath,
    original: Option<&ReversePath>,
) -> Option<ReversePath> {
    let connector = &view.state.connectors.get(connector)?.value;
    let own = original.unwrap_or(stored);
    let sender = sender_of(connector, own, view);
    let changes_author = || rewrite_of(connector, own.mailbox()?, view).map(|rewritten| rewritten.from_line);
    (sender != *stored || changes_author() == Some(true)).then_some(sender)
}

/// Whether the senders of new messages may differ between two states.
pub(in crate::queue) fn have_other_rewrites(old: &ClusterState, new: &ClusterState) -> bool {
    let of_connectors = |state: &ClusterState| {
        let connectors = state.connectors.iter();
        Vec::from_iter(connectors.filter_map(|(name, one)| Some((name.clone(), one.value.rewrite_sender.clone()?))))
    };
    !std::sync::Arc::ptr_eq(old.rules_of(MapKind::Rewrite), new.rules_of(MapKind::Rewrite))
        || of_connectors(old) != of_connectors(new)
}

/// The record as an attempt with another sender sees it.
pub(super) fn with_sender(stored: &MessageRecord, sender: &ReversePath) -> MessageRecord {
    let original = stored.original_sender.as_ref().unwrap_or(&stored.reverse_path);
    MessageRecord { reverse_path: sender.clone(), original_sender: Some(original.clone()), ..stored.clone() }
}
