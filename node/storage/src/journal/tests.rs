#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;

use super::*;

pub(crate) fn open() -> (JournalStore, tempfile::TempDir) {
    let dir = tempfile::tempdir().unwrap();
    (JournalStore::open(dir.path(), "cluster").unwrap(), dir)
}

pub(crate) fn head(id: JournalId, node: &str) -> Head {
    Head { id, node: node.to_owned(), ..Head::default() }
}

fn counter(key: u8, value: u8) -> Entry {
    Entry { kind: Kind::USAGE, key: vec![key], at_ms: value.into(), value: vec![value] }
}

fn values(store: &JournalStore) -> Vec<u8> {
    store.scan(Kind::USAGE, (&[], &[]), false).unwrap().map(|row| row.unwrap().value()[0]).collect()
}

/// Pulls journal 1 in one part of `room` bytes.
fn pull(to: &JournalStore, from: &JournalStore, after: u64, mut room: usize) {
    let (before, part) = (to.replica(1).unwrap_or_default(), from.part(1, after, &mut room).unwrap().unwrap());
    let complete = |replica: &mut Replica| {
        if part.next.is_none() {
            replica.complete(part.source.clone(), after, &before)
        }
    };
    to.store(&part.source.head, &part.entries, complete).unwrap();
}

#[test]
fn the_higher_number_wins_in_any_order() {
    let ([(writer, _a), (old, _b), (new, _c)], mut own) = ([open(), open(), open()], head(1, "n1"));
    writer.append(&mut own, &[counter(1, 10), counter(2, 20)]).unwrap();
    pull(&old, &writer, 0, usize::MAX);
    writer.append(&mut own, &[counter(1, 11), counter(2, 21)]).unwrap();
    pull(&new, &writer, 0, 1);
    pull(&new, &old, 0, usize::MAX);
    assert_eq!((values(&new), new.replica(1).unwrap().head.position), (vec![11, 20], 2));
    (0..2).for_each(|_| pull(&new, &writer, 2, usize::MAX));
    assert_eq!((values(&new), new.size(Kind::USAGE)), (vec![11, 21], writer.size(Kind::USAGE)));
}

#[test]
fn a_deletion_is_passed_on_until_it_is_fetched_again() {
    let ([(writer, _a), (whole, _b), (late, _c)], mut own) = ([open(), open(), open()], head(1, "n1"));
    writer.append(&mut own, &[counter(1, 30), counter(2, 10), counter(3, 20)]).unwrap();
    pull(&whole, &writer, 0, usize::MAX);
    let oldest = writer.oldest(Kind::USAGE, i64::MAX, 1, |_, _| false).unwrap();
    writer.delete(Kind::USAGE, &oldest, Some(GapCause::DiskFull)).unwrap();
    pull(&whole, &writer, 3, usize::MAX);
    pull(&late, &writer, 0, usize::MAX);
    let deleted = |store: &JournalStore| store.replica(1).unwrap().deleted.get(&Kind::USAGE).map(|one| one.before_ms);
    assert_eq!((values(&late), deleted(&late), deleted(&whole)), (vec![30, 20], Some(11), None));
    pull(&late, &whole, 0, usize::MAX);
    assert_eq!((values(&late), deleted(&late)), (vec![30, 10, 20], None));
}

#[test]
fn a_deletion_in_a_remnant_is_not_passed_on() {
    let [(writer, _a), (half, _b), (other, _c)] = [open(), open(), open()];
    writer.append(&mut head(1, "n1"), &[counter(1, 10), counter(2, 20)]).unwrap();
    pull(&half, &writer, 0, 1);
    pull(&other, &half, 0, usize::MAX);
    let oldest = half.oldest(Kind::USAGE, i64::MAX, 1, |_, _| false).unwrap();
    half.delete(Kind::USAGE, &oldest, Some(GapCause::DiskFull)).unwrap();
    pull(&other, &half, 0, usize::MAX);
    let replica = other.replica(1).unwrap();
    assert_eq!((values(&other), replica.highest, replica.head.position, replica.deleted.len()), (vec![10], 1, 0, 0));
}

#[test]
fn the_newest_entry_of_an_object_can_be_spared() {
    let (store, _dir) = open();
    for (id, entries) in [
        (1, [counter(1, 30), counter(2, 5)]),
        (2, [counter(1, 10), counter(3, 6)]),
        (3, [counter(1, 20), counter(3, 7)]),
    ] {
        store.append(&mut head(id, "n1"), &entries).unwrap();
    }
    store
        .delete(Kind::USAGE, &store.oldest(Kind::USAGE, i64::MAX, u64::MAX, |_, is_newest| is_newest).unwrap(), None)
        .unwrap();
    assert_eq!(values(&store), [30, 5, 7]);
}

#[test]
fn a_database_opens_only_for_its_cluster() {
    let ((store, dir), mut own) = (open(), head(1, "n1"));
    store.append(&mut own, &[counter(1, 10), Entry { kind: Kind(200), ..counter(1, 1) }]).unwrap();
    drop(store);
    assert_eq!(JournalStore::open(dir.path(), "other").err(), Some(JournalError::OtherCluster));
    let store = JournalStore::open(dir.path(), "cluster").unwrap();
    assert_eq!(
        (store.last_own().unwrap(), store.part(1, 0, &mut 1000).unwrap().unwrap().entries.len()),
        (Some(own), 2)
    );
}

#[test]
fn all_shares_fit_into_a_twelfth_of_the_disk() {
    let retention = Retention { disk_bytes: 1200, tracking_ms: 0, tracking_bytes: u64::MAX, names_ms: 0 };
    assert_eq!(Kind::all().map(|kind| retention.bytes(kind)).sum::<u64>() + retention.cache_bytes(), 100);
}

#[test]
fn gaps_lie_between_what_journals_cover() {
    use GapCause::{Crash, Removed, Silent, Unwritten};
    let from = |at_ms| BTreeMap::from([(Kind::AUDIT, at_ms)]);
    let first = Head { began_ms: 10, complete_to_ms: 20, position: 5, covers_from_ms: from(0), ..head(1, "n1") };
    let crashed =
        Head { began_ms: 30, complete_to_ms: 40, previous: Some((1, 5)), cause_before: Crash, ..head(2, "n1") };
    let clean = Head { covers_from_ms: from(20), ..crashed.clone() };
    let old_copy = Head { previous: Some((1, 4)), ..clean.clone() };
    let set_back = Head { began_ms: 8, ..crashed.clone() };
    let holed = Head { holes: [(Kind::AUDIT, vec![(32, 34)])].into(), ..clean.clone() };
    let witness = Head { is_import: true, removals: [("n1".to_owned(), 25)].into(), ..head(3, "n2") };
    let new = Head { covers_from_ms: from(0), ..crashed.clone() };
    let current = Some(Tail::Current(2));
    for (heads, tail, expected) in [
        (vec![&first, &clean], current, None),
        (vec![&first, &crashed], current, Some((20, 30, Crash))),
        (vec![&first, &old_copy], current, Some((20, 30, Crash))),
        (vec![&first, &set_back], current, Some((20, 2020, Crash))),
        (vec![&first, &holed], current, Some((32, 34, Unwritten))),
        (vec![&clean], current, Some((5, 20, Crash))),
        (vec![&first], Some(Tail::Open(Silent)), Some((20, i64::MAX, Silent))),
        (vec![&first, &witness], None, Some((20, 25, Removed))),
        (vec![&witness, &new], current, Some((5, 25, Removed))),
        (vec![&witness], None, Some((5, 25, Removed))),
    ] {
        let members = tail.map(|tail| ("n1".to_owned(), tail)).into_iter().collect();
        let gaps =
            find_gaps(&heads, &members, Kind::AUDIT, 5).into_iter().map(|gap| (gap.from_ms, gap.to_ms, gap.cause));
        assert_eq!(Vec::from_iter(gaps), Vec::from_iter(expected), "{heads:?}");
    }
}

#[test]
fn a_journal_that_was_only_offered_is_a_gap() {
    // n1 has lost its records at 500. Its refill has left out what it had fetched again of its first journal.
    let first = Head { position: 7, began_ms: 10, complete_to_ms: 500, ..head(1, "n1") };
    let mut second = Head { began_ms: 500, covers_from_ms: [(Kind::TRACKING, 0)].into(), ..head(2, "n1") };
    let (store, dir) = open();
    store.append(&mut second, &[]).unwrap();
    store.note_journals(&[first, second.clone()]).unwrap();
    drop(store);

    let replicas = JournalStore::open(dir.path(), "cluster").unwrap().replicas();
    let heads: Vec<&Head> = replicas.values().map(|replica| &replica.head).collect();
    let gaps = find_gaps(&heads, &[("n1".to_owned(), Tail::Current(2))].into(), Kind::TRACKING, 10);
    assert_eq!(gaps.iter().map(|gap| (gap.from_ms, gap.to_ms)).collect::<Vec<_>>(), [(10, 500)]);
    assert_eq!(replicas[&2].head, second, "a known journal stays as it is");
}

#[test]
fn the_note_of_a_journal_is_passed_on() {
    let (store, _dir) = open();
    store.append(&mut head(2, "n1"), &[]).unwrap();
    store.note_journals(&[Head { position: 7, revision: 9, ..head(1, "n1") }]).unwrap();
    let replicas = store.replicas();
    assert!(replicas[&1].shows_entries(), "it is only noted");
    assert!(!replicas[&2].shows_entries(), "it has no entries");
}

#[test]
fn a_restore_leaves_a_gap_of_all_nodes() {
    let restored = Head { began_ms: 30, complete_to_ms: 90, cause_before: GapCause::DiskReplaced, ..head(1, "n1") };
    let members = [("n1".to_owned(), Tail::Current(1)), ("n2".to_owned(), Tail::Current(2))].into();
    for (began_ms, node) in [(40, ""), (10, "n1")] {
        let other = Head { began_ms, complete_to_ms: 90, covers_from_ms: [(Kind::AUDIT, 0)].into(), ..head(2, "n2") };
        let gap = Gap { node: node.to_owned(), from_ms: 5, to_ms: 30, cause: GapCause::DiskReplaced };
        assert_eq!(find_gaps(&[&restored, &other], &members, Kind::AUDIT, 5), [gap]);
    }
}
