//! Follows the places of each message through each write and fault, and checks *kept* and *two*.
//!
//! A *place* is a synced record with readable, correct content, on any disk.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::rc::Rc;
use std::sync::{Arc, Mutex};

use posthouse_simulated_database::stored::{self, Change, Damage, Stored, Value};
use posthouse_simulated_machine::random::Random;
use posthouse_simulated_machine::{Machine, lock, true_ms};

use super::claims::{self, Check, Scope, fail};
use super::reach::{self, Effect};
use super::spool_format::{Record, id_in, is_synced, read, stored_records, values};
use super::{MESSAGES, Message, message, signals, with_message};
use crate::faults::Aim;
use crate::host::{self, Host};
use crate::journal;

/// A receipt may be under way for so long after the disk that gave it was struck.
const RECEIPT_MS: u64 = 10_000;
/// A write waits no longer for a full or hanging disk.
const WRITE_WAITS_MS: u64 = 30_000;
/// `docs/queue.md`: what a failed message counts towards the limit, besides its content.
const KEPT_RECORD_BYTES: u64 = 1024;

thread_local! {
    /// The bytes of failed messages that one node keeps, once a fault has made that small.
    static KEPT_BYTES_MAX: Cell<Option<u64>> = const { Cell::new(None) };
    static SPOOLS: RefCell<BTreeMap<usize, Arc<Mutex<Stored>>>> = const { RefCell::new(BTreeMap::new()) };
    /// The message that an id belongs to, itself or as its report.
    static NUMBERS: RefCell<BTreeMap<u64, usize>> = const { RefCell::new(BTreeMap::new()) };
}

/// Prints the records of a message as they are stored.
pub(crate) fn print_stored(number: usize) {
    for (host, id) in message(number).records.keys() {
        let stored = SPOOLS.with_borrow(|spools| Some(stored_records(&lock(spools.get(host)?).live, *id)));
        for value in stored.iter().flatten().flatten() {
            let text = String::from_utf8_lossy(&value.bytes);
            println!("{} stores {}", host::name(*host), &text[text.find("{\"").unwrap_or(0)..]);
        }
    }
}

/// Reads again what a machine has under an id. A place counts from its sync, and ends with the write that removes it.
/// Without `is_written`, the record has come with the disk.
fn update(host: usize, id: u64, is_written: bool) {
    let found = SPOOLS.with_borrow(|spools| {
        let spool = lock(spools.get(&host)?);
        let (number, wants_copy, mut record) = read(&spool.live, id)?;
        if !is_synced(&spool, id) {
            let synced = read(&spool.synced, id).map(|(_, _, record)| record).unwrap_or_default();
            record.place_for.retain(|recipient| synced.place_for.contains(recipient));
            record.tells_of.retain(|recipient| synced.tells_of.contains(recipient));
        }
        Some((number, wants_copy, record))
    });
    let Some(number) = found.as_ref().map(|found| found.0).or_else(|| NUMBERS.with_borrow(|all| all.get(&id).copied()))
    else {
        return;
    };
    if message(number).records.get(&(host, id)) == found.as_ref().map(|found| &found.2) {
        return;
    }
    if let Some(other) = NUMBERS.with_borrow_mut(|numbers| numbers.insert(id, number)).filter(|other| *other != number)
    {
        fail(Check::Kept, Some(number), &format!("has the same id as <{other}@sim>"));
        journal::end_early("two parts of a split cluster make the same id");
    }
    let told = with_message(number, |message| {
        let before = message.records.remove(&(host, id));
        let Some((_, wants_copy, record)) = found else {
            Aim::Deletion.happens_on(host);
            if message.records.keys().all(|key| key.0 != host) {
                message.stays.entry(host).and_modify(|stay| stay.1 = true_ms());
            }
            return before.map(|before| format!("has no record of {}", before.id));
        };
        let since_ms = if is_written { true_ms() } else { message.began_ms };
        message.stays.entry(host).or_insert((since_ms, 0)).1 = u64::MAX;
        if before.as_ref().is_some_and(|one| one.is_damaged) && !record.is_damaged {
            message.mended_ms = Some(true_ms());
        }
        if record.is_failed {
            message.failed_on.entry(id).or_insert(host);
            super::orders::end_redirect(message);
        }
        if record.is_report {
            message.in_reports.extend(record.place_for.iter().cloned());
        } else {
            message.dated_ms.get_or_insert(record.received_ms);
            message.wants_copy |= wants_copy && message.ever.is_empty();
            message.ever.extend((!record.place_for.is_empty()).then_some(host));
            if record.is_quarantined && before.as_ref().is_some_and(|one| one.is_queued || one.is_failed) {
                message.quarantines.push((host, true_ms()));
            }
            // A successor may have had an older record in quarantine.
            let is_known_tenure = message.tenures.contains_key(&(host, record.tenure));
            let was_own = before.as_ref().is_some_and(|one| one.is_queued || one.is_quarantined && is_known_tenure);
            if record.is_queued && !was_own {
                let since_ms = message.tenures.entry((host, record.tenure)).or_insert_with(true_ms);
                *since_ms = if is_written { true_ms() } else { *since_ms };
                message.owned_since_ms.insert(host, *since_ms);
                message.acknowledged_ms.inspect(|_| Aim::Takeover.happens_on(host));
            }
        }
        message.failed.extend(record.kept_for.iter().cloned());
        if message.ids.is_empty() && record.is_held {
            super::orders::held_by_quota(message);
        }
        message.ids.insert(record.id.clone());
        let told = format!("has {record}");
        message.records.insert((host, id), record);
        if message.halved_ms.is_some() && message.holders().len() > 1 {
            message.halved_ms = None;
        }
        Some(told)
    });
    told.inspect(|told| journal::note_message(number, &format!("{} {told}", host::name(host))));
}

/// Sees each write to a database, and its opening.
pub(crate) fn on_write(dir: &Path, changes: &[Change]) {
    let Some(host) = host::number_of(Machine::running().ip()) else { return };
    for Change { family, key, .. } in changes {
        // Keys of the state have ids that aws-lc draws, on some processors from a source of its own.
        journal::trace(family, &key[..key.len().min(if family == "state" { 2 } else { 9 })]);
    }
    if changes.iter().any(|change| change.family == "log") {
        Aim::Proposal.happens_on(host);
    }
    if !dir.ends_with("spool") {
        return;
    }
    if changes.is_empty() {
        return read_all(host, dir);
    }
    if changes.iter().any(|change| change.key == b"epoch") {
        super::epochs::on_write(host);
    }
    let ids: BTreeSet<u64> = changes.iter().filter_map(id_in).collect();
    let numbers: BTreeSet<usize> =
        NUMBERS.with_borrow(|all| ids.iter().filter_map(|id| all.get(id).copied()).collect());
    let before: Vec<_> = numbers.into_iter().map(message).collect();
    let was_over_bound = is_over_bound(host);
    ids.into_iter().for_each(|id| update(host, id, true));
    for before in before {
        let (number, after) = (before.number, message(before.number));
        if Rc::ptr_eq(&before, &after) {
            continue;
        }
        let name = host::name(host);
        let lost = before.owed().into_iter().find(|to| has_place(&before, to) && !has_place(&after, to));
        let is_halved = before.holders().len() >= 2 && after.holders().len() == 1 && after.wants_copy;
        // An end counts at once, also if other machines still have places: they follow its tombstone.
        match lost {
            // queue.md: at the limit for failed messages, a node deletes the oldest.
            _ if was_over_bound && ends_failed(&before, &after) => {
                journal::count("failed messages that made room", 1);
                with_message(number, |message| message.is_evicted = true);
            }
            Some(lost) => {
                fail(Check::Kept, Some(number), &format!("loses its last place for {lost} by a write of {name}"))
            }
            // replication.md, invariant 2: the receipt was right when it was given.
            None if is_under_way(after.receipt_struck_ms, host) && is_deletion(&before, &after) => {}
            // The end reaches the shadow while the owner still writes it.
            None if is_halved && after.records.iter().any(|(key, one)| one.is_failed && is_over_bound(key.0)) => {}
            None if is_halved => {
                fail(Check::Two, Some(number), &format!("goes from two places to one by a write of {name}"))
            }
            None => {}
        }
    }
}

/// Whether a record has gone, and not only its content.
fn is_deletion(before: &Message, after: &Message) -> bool {
    let count = |message: &Message| message.records.values().map(Record::count).sum::<usize>();
    count(after) < count(before)
}

fn has_place(message: &Message, to: &str) -> bool {
    message.records.values().any(|record| record.is_place_for(to))
}

fn ends_failed(before: &Message, after: &Message) -> bool {
    // An older copy on the same machine stays, without the content.
    let is_gone =
        |key| after.records.get(key).is_none_or(|now: &Record| !now.is_failed && !now.is_quarantined && now.is_damaged);
    before.records.iter().any(|(key, record)| record.is_failed && is_gone(key))
}

pub(crate) fn set_kept_bytes_max(bytes_max: u64) {
    KEPT_BYTES_MAX.set(Some(bytes_max));
}

fn is_over_bound(host: usize) -> bool {
    KEPT_BYTES_MAX.get().is_some_and(|bytes_max| own_kept_bytes(host) > bytes_max)
}

/// The size of the kept messages that have failed on this machine, and were not taken over from another one.
fn own_kept_bytes(host: usize) -> u64 {
    let own = |message: &Message| -> u64 {
        let ids = message.failed_on.iter().filter(|(_, first)| **first == host);
        let records = ids.filter_map(|(id, _)| message.records.get(&(host, *id)));
        records.filter(|record| record.is_failed).map(|record| record.length + KEPT_RECORD_BYTES).sum()
    };
    MESSAGES.with_borrow(|all| all.iter().map(|message| own(message)).sum())
}

pub(crate) fn count_kept() -> usize {
    MESSAGES.with_borrow(|all| {
        all.iter().filter(|one| one.records.values().any(|record| !record.kept_for.is_empty())).count()
    })
}

pub(super) fn is_recent(struck_ms: Option<u64>) -> bool {
    struck_ms.is_some_and(|at_ms| at_ms + RECEIPT_MS >= true_ms())
}

/// Whether `host` may still act on a receipt from before that moment. Its deletion waits while its disk hangs.
fn is_under_way(struck_ms: Option<u64>, host: usize) -> bool {
    let has_waited = |struck_ms: u64| {
        let mut faults = reach::since(true_ms().saturating_sub(RECEIPT_MS)).into_iter();
        struck_ms + WRITE_WAITS_MS >= true_ms()
            && faults
                .any(|one| one.is_on(host) && one.effect == Effect::Interrupts && one.from_ms <= struck_ms + RECEIPT_MS)
    };
    is_recent(struck_ms) || struck_ms.is_some_and(has_waited)
}

fn ids_on(host: usize) -> BTreeSet<u64> {
    MESSAGES.with_borrow(|all| {
        all.iter().flat_map(|one| one.records.keys()).filter(|key| key.0 == host).map(|key| key.1).collect()
    })
}

fn read_all(host: usize, dir: &Path) {
    let spool = stored::find(dir);
    let mut ids = ids_on(host);
    if let Some(spool) = &spool {
        let image = &lock(spool).live;
        let [queued, quarantined, others] = ["meta", "quarantine", "default"].map(|name| image.family(name));
        let keys = queued
            .keys()
            .chain(quarantined.keys())
            .map(Vec::as_slice)
            .chain(others.keys().filter_map(|key| key.strip_prefix(b"c")));
        ids.extend(keys.filter_map(|key| key.first_chunk().copied().map(u64::from_be_bytes)));
    }
    SPOOLS.with_borrow_mut(|spools| match spool {
        Some(spool) => drop(spools.insert(host, spool)),
        None => drop(spools.remove(&host)),
    });
    ids.into_iter().for_each(|id| update(host, id, false));
}

/// Reads the spool of a machine again that a fault has changed.
pub(crate) fn after_fault(host: &Host) {
    compare(host, false);
}

/// The same if its disk is gone as a whole.
pub(crate) fn after_lost_disk(host: &Host) {
    compare(host, true);
}

fn compare(host: &Host, is_disk_lost: bool) {
    let before = super::messages();
    read_all(host.number, &host.dir().join("spool"));
    for before in before {
        let now = message(before.number);
        let has_lost = |part: fn(&Record) -> &BTreeSet<String>| {
            let left = |key| now.records.get(key).map(part).cloned().unwrap_or_default();
            before.records.iter().any(|(key, record)| !part(record).is_subset(&left(key)))
        };
        let has_lost_place = has_lost(|record| &record.place_for);
        if !has_lost_place && !has_lost(|record| &record.tells_of) {
            continue;
        }
        with_message(before.number, |message| {
            message.has_lost_copy = true;
            message.was_struck_alone |= !before.has_had_two();
            message.struck_ms = Some(true_ms());
        });
        if !has_lost_place {
            continue;
        }
        let (had, has) = (before.holders().len(), now.holders().len());
        with_message(before.number, |message| {
            if had > 1 + usize::from(before.wants_copy) {
                message.receipt_struck_ms = message.struck_ms;
            }
            message.halved_ms = message.struck_ms.filter(|_| is_disk_lost && had > 1 && has == 1);
        });
        match before.halved_ms {
            _ if had == 0 || has > 0 => {}
            _ if before.has_had_two() && claims::scope() == Scope::Model => {
                fail(Check::Kept, Some(before.number), &format!("loses its last place by a fault of {}", host.name));
            }
            Some(first_ms) if is_disk_lost && before.wants_copy => signals::on_loss(before.number, first_ms),
            _ => journal::count("messages that a fault left without a place otherwise", 1),
        }
    }
}

/// The check *progress* for a machine whose queue was to move.
pub(crate) fn after_move(host: &Host) {
    let is_queued = |message: &&Rc<Message>| {
        message.records.iter().any(|(key, at)| key.0 == host.number && (at.is_queued || at.is_failed))
    };
    if let Some(message) = super::messages().iter().find(is_queued) {
        fail(Check::Progress, Some(message.number), &format!("does not move away from {}", host.name));
    }
}

/// The ids that wait in the quarantine of a machine for an administrator: of the messages that have ended, or of the
/// other messages.
pub(crate) fn parked(host: usize, have_ended: bool) -> Vec<String> {
    let mut ids = Vec::new();
    for message in super::messages() {
        let parked = message.records.iter().filter(|(key, record)| key.0 == host && record.is_parked);
        ids.extend(parked.filter(|(_, record)| message.needs(record) != have_ended).map(|(_, one)| one.id.clone()));
    }
    ids
}

/// The machine with a copy of the newest message that waits on another machine.
pub(crate) fn shadow_of(host: usize) -> Option<usize> {
    MESSAGES.with_borrow(|messages| {
        let mut own =
            messages.iter().rev().filter(|one| one.records.iter().any(|(key, at)| key.0 == host && at.is_queued));
        own.find_map(|message| message.holders().into_iter().find(|other| *other != host))
    })
}

/// What a fault damages.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Part {
    Message,
    Copy,
    Record,
}

/// A part of a message or of its NDR on one machine.
pub(crate) struct StoredPart {
    pub(crate) number: usize,
    pub(crate) id: u64,
    values: Vec<Arc<Value>>,
}

impl StoredPart {
    /// Call [`after_fault`] afterwards.
    pub(crate) fn damage(&self, host: &Host, damage: Damage, random: &mut Random) {
        self.values[random.below(self.values.len())].set_damage(damage);
        journal::note(format!("<{}@sim> is {damage:?} on {}", self.number, host.name));
    }
}

/// This part of each message that has it on a machine.
pub(crate) fn stored_parts(host: &Host, part: Part) -> Vec<StoredPart> {
    let Some(spool) = stored::find(&host.dir().join("spool")) else { return Vec::new() };
    let image = lock(&spool).live.clone();
    let of_id = |(&id, &number): (&u64, &usize)| {
        let [queued, quarantined, copies] = stored_records(&image, id);
        let is_meant = part != Part::Copy && !queued.is_empty() || part != Part::Message && !copies.is_empty();
        let values = match part {
            Part::Record => [queued, quarantined, copies].concat(),
            Part::Message | Part::Copy => values(&image, "body", &id.to_be_bytes()),
        };
        (is_meant && !values.is_empty()).then_some(StoredPart { number, id, values })
    };
    NUMBERS
        .with_borrow(|numbers| ids_on(host.number).iter().filter_map(|id| of_id(numbers.get_key_value(id)?)).collect())
}
