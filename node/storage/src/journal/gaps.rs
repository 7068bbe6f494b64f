//! Finds the periods that the journals of a node do not cover. Pure.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Head, JournalId, Kind};

/// What a process that dies may have recorded after its last write.
const UNWRITTEN_MS: i64 = 2000;

/// A period of which records may be missing.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Gap {
    /// `i64::MAX`: it has not ended.
    pub to_ms: i64,
    pub from_ms: i64,
    /// Empty: all nodes.
    pub node: String,
    pub cause: GapCause,
}

/// Why records may be missing. The names are stored, and are those of the API.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GapCause {
    /// The node does not answer, and may be accepting mail.
    Silent,
    /// Its process has ended.
    Stopped,
    Crash,
    DiskReplaced,
    Removed,
    OlderVersion,
    /// Another member has the records, and this node does not yet.
    Fetching,
    /// The node cannot write its records, or could not.
    Unwritten,
    /// The node that answers cannot read its database.
    Unreadable,
    /// Deleted because of their age.
    Expired,
    /// Deleted because their kind had used up its share of the disk.
    SizeLimit,
    /// Deleted to make room for mail.
    DiskFull,
    /// The node began without its records. Also any cause of a later version.
    #[default]
    #[serde(other)]
    RecordsLost,
}

/// What is known of a member after the last entry that this node has of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tail {
    /// It writes this journal, and has just sent all of it.
    Current(JournalId),
    Open(GapCause),
}

/// The gaps in the records of one kind since the cluster was created.
#[must_use]
pub fn find_gaps(heads: &[&Head], members: &BTreeMap<String, Tail>, kind: Kind, created_ms: i64) -> Vec<Gap> {
    let removals: Vec<(&String, &i64)> = heads.iter().flat_map(|head| &head.removals).collect();
    let names = members.keys().chain(removals.iter().map(|(name, _)| *name));
    let mut nodes: BTreeMap<&String, Vec<&Head>> = names.map(|name| (name, Vec::new())).collect();
    for head in heads.iter().filter(|head| !head.is_import) {
        nodes.entry(&head.node).or_default().push(head);
    }
    let mut gaps = Vec::new();
    for (node, mut journals) in nodes {
        let tail = members.get(node).copied().unwrap_or(Tail::Open(GapCause::Removed));
        // The running journal is the last, also after a clock was set back.
        journals.sort_by_key(|head| (tail == Tail::Current(head.id), head.began_ms, head.id));
        let mut add = |from_ms, to_ms, cause| {
            gaps.extend((from_ms < to_ms).then(|| Gap { node: node.clone(), from_ms, to_ms, cause }));
        };
        // A node records nothing for the cluster between its removal and its return.
        let cut = |since_ms: i64, end: (i64, GapCause)| {
            let later = removals.iter().filter(|(name, at_ms)| *name == node && **at_ms >= since_ms);
            later.map(|(_, at_ms)| (**at_ms, GapCause::Removed)).fold(end, Ord::min)
        };
        // The following journal, and the time from which its disk lacks nothing.
        let mut next: Option<(&Head, i64)> = None;
        // Whether the following journal began on an old copy of the disk. It does not know what came after that copy.
        let mut is_next_restored = false;
        for head in journals.into_iter().rev() {
            // The refill has left out what this journal had on its own disk, and no member has all of that any more.
            let has_lost_end = kind == Kind::TRACKING && next.is_some_and(|(next, _)| next.has_seen_more_of(head));
            let chained = next.filter(|(next, _)| next.continues(head) && !is_next_restored && !has_lost_end);
            is_next_restored = next.is_some_and(|(next, _)| next.has_gone_back);
            let end = match (next, tail) {
                (Some((next, from_ms)), _) if chained.is_some() && from_ms < next.began_ms => {
                    Some((from_ms, next.cause_before))
                }
                // A clone, or a clock that was set back.
                (Some((next, _)), _) if !head.is_ended && next.began_ms <= head.complete_to_ms => {
                    Some((head.complete_to_ms.saturating_add(UNWRITTEN_MS), next.cause_before))
                }
                (Some((next, _)), _) if has_lost_end => Some((next.began_ms, GapCause::RecordsLost)),
                (Some((next, _)), _) => Some((next.began_ms, next.cause_before)),
                (None, Tail::Open(cause)) => Some((i64::MAX, cause)),
                (None, Tail::Current(_)) => None,
            };
            if let Some(end) = end {
                // A node that catches up may note the removal of an earlier member of this name late.
                let is_member =
                    next.map_or_else(|| members.contains_key(node), |(next, _)| next.node_id == head.node_id);
                // Nothing tells when a new member began whose first journal is lost.
                let has_lost_start = next.is_some_and(|(next, _)| !next.is_first_of_member());
                let (to_ms, cause) = if is_member || has_lost_start { end } else { cut(head.began_ms, end) };
                add(head.complete_to_ms, to_ms, cause);
            }
            for (from_ms, to_ms) in head.holes.get(&kind).into_iter().flatten() {
                add(*from_ms, chained.map_or(*to_ms, |(_, covered_ms)| covered_ms.min(*to_ms)), GapCause::Unwritten);
            }
            next = Some((head, head.covers_from(kind).min(chained.map_or(i64::MAX, |(_, from_ms)| from_ms))));
        }
        // A journal covers the tracking of its spool, and leaves out what the previous journal has.
        let is_previous_lost = |first: &Head| {
            kind == Kind::TRACKING && first.previous.is_some_and(|(id, _)| heads.iter().all(|head| head.id != id))
        };
        let next = next.map(|(first, from_ms)| (first, if is_previous_lost(first) { first.began_ms } else { from_ms }));
        match (next, tail) {
            (Some((first, from_ms)), _) => match cut(0, (first.began_ms, first.cause_before)) {
                // An earlier node of this name had no journal.
                (removed_ms, cause @ GapCause::Removed) if removed_ms > from_ms => add(created_ms, removed_ms, cause),
                _ => add(created_ms, from_ms, first.cause_before),
            },
            (None, Tail::Open(cause @ GapCause::Removed)) => add(created_ms, cut(0, (i64::MAX, cause)).0, cause),
            (None, Tail::Open(cause)) => add(created_ms, i64::MAX, cause),
            (None, Tail::Current(_)) => add(created_ms, i64::MAX, GapCause::Fetching),
        }
    }
    gaps.extend(of_members_without_journal(heads, &removals));
    // After a restore no journal is older than the new disk, and nothing says which other nodes have lost their records.
    if let Some(oldest) = heads.iter().min_by_key(|head| head.began_ms) {
        let lost = |gap: &&mut Gap| matches!(gap.cause, GapCause::DiskReplaced | GapCause::RecordsLost);
        let leading = |gap: &&mut Gap| gap.node == oldest.node && gap.from_ms == created_ms;
        gaps.iter_mut().filter(lost).filter(leading).for_each(|gap| gap.node.clear());
    }
    gaps
}

/// A member may have been replaced or removed before any node had its journal. The journals of its name do not show that.
fn of_members_without_journal(heads: &[&Head], removals: &[(&String, &i64)]) -> Vec<Gap> {
    let admissions: BTreeMap<_, _> = heads.iter().flat_map(|head| &head.admissions).collect();
    let mut gaps = Vec::new();
    for (id, (node, joined_ms)) in admissions {
        if heads.iter().any(|head| head.node_id == *id && head.node == *node) {
            continue;
        }
        let successors = heads.iter().filter(|head| head.node == *node && head.node_id > *id);
        let replaced = successors.map(|head| (head.began_ms, GapCause::DiskReplaced));
        let removed = removals.iter().filter(|(name, _)| *name == node).map(|(_, at_ms)| (**at_ms, GapCause::Removed));
        let end = replaced.chain(removed).filter(|(at_ms, _)| at_ms > joined_ms).min();
        gaps.extend(end.map(|(to_ms, cause)| Gap { node: node.clone(), from_ms: *joined_ms, to_ms, cause }));
    }
    gaps
}

#[cfg(test)]
mod tests {
    use super::*;

    fn head(node: &str, node_id: u64, began_ms: i64, complete_to_ms: i64) -> Head {
        let (node, cause_before) = (node.to_owned(), GapCause::DiskReplaced);
        Head { id: node_id, node, node_id, began_ms, complete_to_ms, cause_before, ..Head::default() }
    }

    #[test]
    fn a_disk_that_has_gone_back_leaves_a_gap() {
        let gaps = |has_gone_back| {
            let follow = |id, began_ms, complete_to_ms| {
                let covers_from_ms = [(Kind::TRACKING, 0)].into();
                Head { id, previous: Some((id - 1, 0)), covers_from_ms, ..head("n1", 1, began_ms, complete_to_ms) }
            };
            let heads = [&head("n1", 1, 0, 100), &follow(2, 500, 510), &Head { has_gone_back, ..follow(3, 510, 900) }];
            let gaps = find_gaps(&heads, &[("n1".to_owned(), Tail::Current(3))].into(), Kind::TRACKING, 0);
            gaps.into_iter().map(|gap| (gap.from_ms, gap.to_ms)).collect::<Vec<_>>()
        };
        assert_eq!([gaps(false), gaps(true)], [vec![], vec![(100, 500)]]);
    }

    #[test]
    fn the_removal_of_an_earlier_member_hides_no_gap() {
        let mut first = head("n1", 1, 0, 1_000);
        first.removals.insert("n2".to_owned(), 10);
        let heads = [&first, &head("n2", 3, 0, 100), &Head { id: 4, ..head("n2", 3, 300, 1_000) }];
        let members = [("n1".to_owned(), Tail::Current(1)), ("n2".to_owned(), Tail::Current(4))].into();
        let gaps = find_gaps(&heads, &members, Kind::TRACKING, 0);
        assert!(gaps.iter().any(|gap| (gap.from_ms, gap.to_ms) == (100, 300)), "{gaps:?}");
    }

    #[test]
    fn a_removal_hides_no_lost_journal_of_the_next_member() {
        // n2 is removed at 100 and joins again. The first journal that is left of it begins at 500.
        let mut first = head("n1", 1, 0, 1_000);
        first.removals.insert("n2".to_owned(), 100);
        let members = [("n1".to_owned(), Tail::Current(1)), ("n2".to_owned(), Tail::Current(3))].into();
        let gaps = |cause_before, previous| {
            let heads = [&first, &head("n2", 2, 0, 100), &Head { cause_before, previous, ..head("n2", 3, 500, 1_000) }];
            let gaps = find_gaps(&heads, &members, Kind::TOTALS, 0);
            gaps.into_iter().map(|gap| (gap.from_ms, gap.to_ms)).collect::<Vec<_>>()
        };
        assert_eq!(gaps(GapCause::DiskReplaced, None), [], "its first journal");
        assert_eq!(gaps(GapCause::RecordsLost, None), [(100, 500)]);
        assert_eq!(gaps(GapCause::Crash, Some((9, 0))), [(100, 500)]);
        assert_eq!(gaps(GapCause::DiskReplaced, Some((9, 0))), [(100, 500)], "after a clean stop");
    }

    #[test]
    fn a_journal_does_not_cover_a_lost_previous_journal() {
        let covers_from_ms = [(Kind::TRACKING, 0)].into();
        let second = Head { id: 2, previous: Some((1, 0)), covers_from_ms, ..head("n1", 1, 500, 900) };
        let members = [("n1".to_owned(), Tail::Current(2))].into();
        assert_eq!(find_gaps(&[&head("n1", 1, 0, 100), &second], &members, Kind::TRACKING, 0), []);
        let gaps = find_gaps(&[&second], &members, Kind::TRACKING, 0);
        assert_eq!(gaps.iter().map(|gap| (gap.from_ms, gap.to_ms)).collect::<Vec<_>>(), [(0, 500)]);
    }

    #[test]
    fn a_journal_does_not_cover_the_lost_end_of_the_previous_journal() {
        let covers_from_ms = [(Kind::TRACKING, 0)].into();
        let second = Head { id: 2, previous: Some((1, 7)), covers_from_ms, ..head("n1", 1, 500, 900) };
        let gaps = |position| {
            let heads = [&Head { position, ..head("n1", 1, 0, 100) }, &second];
            find_gaps(&heads, &[("n1".to_owned(), Tail::Current(2))].into(), Kind::TRACKING, 0)
        };
        assert_eq!(gaps(7), []);
        assert_eq!(gaps(6), [Gap { node: "n1".to_owned(), from_ms: 100, to_ms: 500, cause: GapCause::RecordsLost }]);
    }

    #[test]
    fn a_member_without_a_journal_is_a_gap() {
        // n2 is removed at 100, joins as 3 at 200, and is replaced by 4 at 300.
        let mut first = head("n1", 1, 0, 1_000);
        first.removals.insert("n2".to_owned(), 100);
        first.admissions = [(3, ("n2".to_owned(), 200)), (4, ("n2".to_owned(), 290))].into();
        let heads = [&first, &head("n2", 2, 0, 100), &head("n2", 4, 300, 1_000)];
        let members = [("n1".to_owned(), Tail::Current(1)), ("n2".to_owned(), Tail::Current(4))].into();
        let gap = Gap { node: "n2".to_owned(), from_ms: 200, to_ms: 300, cause: GapCause::DiskReplaced };
        assert_eq!(find_gaps(&heads, &members, Kind::TRACKING, 0), [gap]);
    }
}
