//! Reads the spools of all machines after each write, and checks *kept* and *two*. It has its own reading of the format
//! in `docs/internals/formats.md`, so that it does not share a mistake with the spool.
//!
//! A *place* is a synced record with readable, correct content, on any disk.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, Mutex};

use posthouse_simulated_database::stored::{self, Change, Damage, Image, Stored, Value};
use posthouse_simulated_machine::random::Random;
use posthouse_simulated_machine::{Machine, lock, true_ms};
use serde::Deserialize;

use super::{MESSAGES, failed_in, repeats, with_message};
use crate::faults::Aim;
use crate::host::{self, Host};
use crate::journal::{self, fail};
use crate::outside::number_in;

/// A receipt may be under way for so long after the disk that gave it was struck.
const RECEIPT_MS: u64 = 10_000;

thread_local! {
    /// When each machine was last told to join.
    static JOINED_MS: RefCell<BTreeMap<usize, u64>> = const { RefCell::new(BTreeMap::new()) };
    static SPOOLS: RefCell<BTreeMap<usize, Arc<Mutex<Stored>>>> = const { RefCell::new(BTreeMap::new()) };
    /// The message that an id belongs to, itself or as its report.
    static NUMBERS: RefCell<BTreeMap<u64, usize>> = const { RefCell::new(BTreeMap::new()) };
}

/// What one machine has under one id.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Record {
    pub(crate) id: String,
    pub(crate) is_report: bool,
    pub(crate) is_queued: bool,
    /// It lies among the queued records, and is kept after it has failed.
    pub(crate) is_failed: bool,
    pub(crate) is_quarantined: bool,
    pub(crate) copies: usize,
    pub(crate) is_held: bool,
    /// In quarantine until an administrator decides.
    pub(crate) is_parked: bool,
    is_beyond_repair: bool,
    /// The recipients for which it is a place. None if it is damaged or not synced.
    pub(crate) place_for: BTreeSet<String>,
    /// The recipients that have failed, and for which it is kept.
    pub(crate) kept_for: BTreeSet<String>,
    /// Where a report goes.
    pub(crate) reports_to: String,
}

impl Record {
    /// How many records share the content.
    pub(crate) fn count(&self) -> usize {
        usize::from(self.is_queued || self.is_failed) + usize::from(self.is_quarantined) + self.copies
    }

    pub(crate) fn is_place_for(&self, recipient: &str) -> bool {
        self.place_for.contains(recipient)
    }
}

#[derive(Deserialize)]
struct StoredRecord {
    id: String,
    message_id: String,
    recipients: Vec<StoredRecipient>,
    chunks: u32,
    checksum: String,
    held: Option<serde::de::IgnoredAny>,
    #[serde(default)]
    wants_copy: bool,
    kept_since_ms: Option<i64>,
}

#[derive(Deserialize)]
struct StoredRecipient {
    path: String,
    state: Option<String>,
    #[serde(default)]
    is_kept: bool,
}

fn is_readable(value: &Value) -> bool {
    matches!(value.damage(), None | Some(Damage::FailsOnce))
}

/// The values of a family whose keys begin with `prefix`.
fn values(image: &Image, family: &str, prefix: &[u8]) -> Vec<Arc<Value>> {
    let family = image.family(family);
    let found = family.range(prefix.to_vec()..).take_while(|(key, _)| key.starts_with(prefix));
    found.map(|(_, value)| Arc::clone(value)).collect()
}

/// The records of an id: in the queue, in quarantine, and copies.
fn stored_records(image: &Image, id: u64) -> [Vec<Arc<Value>>; 3] {
    let id = &id.to_be_bytes()[..];
    let (quarantined, copies) = ([id, b"m"].concat(), [b"c", id].concat());
    [values(image, "meta", id), values(image, "quarantine", &quarantined), values(image, "default", &copies)]
}

/// The content of a message, if it is whole.
fn content(image: &Image, id: u64, record: &StoredRecord) -> Option<Vec<u8>> {
    let (body, quarantine, id) = (image.family("body"), image.family("quarantine"), &id.to_be_bytes()[..]);
    let mut content = Vec::new();
    for chunk in (0..record.chunks).map(u32::to_be_bytes) {
        let found = body.get(&[id, &chunk].concat()).or_else(|| quarantine.get(&[id, b"b", &chunk].concat()));
        content.extend(&found.filter(|value| is_readable(value))?.bytes);
    }
    (format!("{:032x}", xxhash_rust::xxh3::xxh3_128(&content)) == record.checksum).then_some(content)
}

fn read(image: &Image, id: u64) -> Option<(usize, bool, Record)> {
    let [queued, quarantined, copies] = stored_records(image, id);
    let (is_queued, is_quarantined) = (!queued.is_empty(), !quarantined.is_empty());
    let (mut found, mut about) =
        (Record { is_queued, is_quarantined, copies: copies.len(), ..Record::default() }, None);
    let reasons = values(image, "quarantine", &[&id.to_be_bytes()[..], b"r"].concat());
    found.is_parked = reasons.iter().any(|reason| reason.bytes.starts_with(b"no member knows it"));
    found.is_beyond_repair = reasons.iter().any(|reason| reason.bytes.starts_with(b"damaged beyond repair"));
    // After the format's byte; a copy has its size and its number of chunks before that.
    let own = queued.iter().chain(&quarantined).map(|value| (value, 1));
    for (value, head) in own.chain(copies.iter().map(|value| (value, 13))) {
        let Ok(record) = serde_json::from_slice::<StoredRecord>(&value.bytes[head..]) else { continue };
        let first = &record.recipients.first()?.path;
        found.is_report = first.starts_with('s');
        let number = number_in(&if found.is_report { format!("<{first}>") } else { record.message_id.clone() })?;
        about = Some((number, record.wants_copy));
        found.is_held |= record.held.is_some();
        if record.kept_since_ms.is_some() && queued.iter().any(|one| Arc::ptr_eq(one, value)) {
            (found.is_queued, found.is_failed) = (false, true);
        }
        found.kept_for.extend(record.recipients.iter().filter(|one| one.is_kept).map(|one| one.path.clone()));
        match content(image, id, &record).filter(|_| is_readable(value)) {
            Some(_) if found.is_report && super::keeps_failed() => {}
            Some(report) if found.is_report => {
                found.place_for.extend(failed_in(&String::from_utf8_lossy(&report)));
                found.reports_to.clone_from(first);
            }
            Some(_) => {
                let pending = record.recipients.iter().filter(|one| one.state.is_none() || one.is_kept);
                found.place_for.extend(pending.map(|one| one.path.clone()));
            }
            None => {}
        }
        found.id = record.id;
    }
    about.map(|(number, wants_copy)| (number, wants_copy, found))
}

/// Reads again what a machine has under an id. A place counts from its sync, and ends with the write that removes it.
fn update(host: usize, id: u64) {
    let found = SPOOLS.with_borrow(|spools| {
        let spool = lock(spools.get(&host)?);
        let (number, wants_copy, mut record) = read(&spool.live, id)?;
        let synced = read(&spool.synced, id).map(|(_, _, record)| record.place_for).unwrap_or_default();
        record.place_for.retain(|recipient| synced.contains(recipient));
        Some((number, wants_copy, record))
    });
    let Some(number) = found.as_ref().map(|found| found.0).or_else(|| NUMBERS.with_borrow(|all| all.get(&id).copied()))
    else {
        return;
    };
    NUMBERS.with_borrow_mut(|numbers| numbers.insert(id, number));
    let told = with_message(number, |message| {
        let before = message.records.remove(&(host, id));
        let Some((_, wants_copy, record)) = found else {
            before.as_ref().inspect(|_| Aim::Deletion.happens_on(host));
            return before.map(|before| format!("has no record of {}", before.id));
        };
        if !record.is_report {
            message.wants_copy |= wants_copy && message.ever.is_empty();
            message.ever.extend((!record.place_for.is_empty()).then_some(host));
            if record.is_queued && before.as_ref().is_some_and(|before| before.is_parked) {
                message.released_ms.insert(host, true_ms());
            }
            if record.is_queued && !before.as_ref().is_some_and(|before| before.is_queued || before.is_quarantined) {
                message.owned_since_ms.insert(host, true_ms());
                message.acknowledged_ms.inspect(|_| Aim::Takeover.happens_on(host));
            }
        }
        for (_, other) in message.records.iter().filter(|(key, _)| key.1 == id && record.is_report) {
            message.reports_copied.extend(other.place_for.intersection(&record.place_for).cloned());
        }
        if message.ids.is_empty() && record.is_held {
            super::orders::held_by_quota(message);
        }
        message.ids.insert(record.id.clone());
        let told = (before.as_ref() != Some(&record)).then(|| format!("has {record}"));
        message.records.insert((host, id), record);
        told
    });
    told.inspect(|told| journal::note_message(number, &format!("{} {told}", host::name(host))));
}

impl std::fmt::Display for Record {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let flags = [
            (self.is_report, " (report)"),
            (self.is_queued, " queued"),
            (self.is_failed, " failed"),
            (self.is_quarantined, " in quarantine"),
            (self.is_held, " held"),
        ];
        let words: String = flags.iter().filter(|(is_set, _)| *is_set).map(|(_, word)| *word).collect();
        write!(f, "{}{words}, {} copies, a place for {:?}", self.id, self.copies, self.place_for)
    }
}

fn id_in(change: &Change) -> Option<u64> {
    let key = match change.family.as_str() {
        "meta" | "body" | "quarantine" => &change.key[..],
        "default" => change.key.strip_prefix(b"c")?,
        _ => return None,
    };
    key.first_chunk().copied().map(u64::from_be_bytes)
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
    let ids: BTreeSet<u64> = changes.iter().filter_map(id_in).collect();
    let numbers: BTreeSet<usize> =
        NUMBERS.with_borrow(|all| ids.iter().filter_map(|id| all.get(id).copied()).collect());
    let before: Vec<_> = numbers.into_iter().map(|number| with_message(number, |message| message.clone())).collect();
    ids.into_iter().for_each(|id| update(host, id));
    for before in before {
        let (number, name) = (before.number, host::name(host));
        let after = with_message(number, |message| message.clone());
        let has_place = |message: &super::Message, to: &str| message.records.values().any(|one| one.is_place_for(to));
        let lost = before.owed().into_iter().find(|to| has_place(&before, to) && !has_place(&after, to));
        let is_halved = before.holders().len() >= 2 && after.holders().len() == 1 && after.wants_copy;
        match lost {
            None if !is_halved => {}
            _ if is_expired_report(&before, &after) => {
                journal::count("excuse: a report expires by a clock that is days ahead", 1);
                with_message(number, |message| message.recipients.iter_mut().for_each(|one| one.is_reported = true));
            }
            _ if has_aged(&before, &after) => {
                journal::count("excuse: a failed message ages by a clock that is days ahead", 1);
                with_message(number, |message| message.has_aged = true);
            }
            _ if !super::keeps_failed()
                && after.records.values().any(|record| record.is_report && record.is_beyond_repair) =>
            {
                journal::count("excuse: the only copy of a report is damaged", 1);
                with_message(number, |message| message.recipients.iter_mut().for_each(|one| one.is_reported = true));
            }
            _ if was_returned_as_damaged(&before, host) && is_deletion(&before, &after) => {
                journal::count("excuse: a removed machine brings a message that was returned as damaged", 1)
            }
            _ if is_recent(after.receipt_struck_ms) && is_deletion(&before, &after) => {
                journal::count("excuse: a disk is lost while its receipt is under way", 1)
            }
            None if is_replaced_by_report(&before, &after) => {
                journal::count("excuse: a tombstone outlives one copy of its report", 1)
            }
            Some(lost) => fail("kept", Some(number), &format!("loses its last place for {lost} by a write of {name}")),
            None => fail("two", Some(number), &format!("goes from two places to one by a write of {name}")),
        }
    }
}

/// Whether a record has gone, and not only its content.
fn is_deletion(before: &super::Message, after: &super::Message) -> bool {
    let count = |message: &super::Message| message.records.values().map(Record::count).sum::<usize>();
    count(after) < count(before)
}

/// Whether only records of the message itself have gone, and the reports that replace them have had two places.
fn is_replaced_by_report(before: &super::Message, after: &super::Message) -> bool {
    let mut gone = before.records.iter().filter(|(key, record)| after.records.get(key) != Some(record));
    gone.all(|(_, record)| {
        let mut owed = before.owed().into_iter().filter(|to| record.is_place_for(to));
        !record.is_report && owed.all(|to| before.reports_copied.contains(to))
    })
}

/// A report that cannot be delivered ends there.
fn is_expired_report(before: &super::Message, after: &super::Message) -> bool {
    let has_ended =
        |(key, record): (_, &Record)| record.is_report && record.is_queued && !after.records.contains_key(key);
    Machine::running().state().wall_clock_ahead_ms > 5 * 86_400_000 && before.records.iter().any(has_ended)
}

pub(crate) fn on_join(host: usize) {
    JOINED_MS.with_borrow_mut(|joined| joined.insert(host, true_ms()));
}

/// The sender was told to send it again, because the last whole record was on a machine that was no member then.
fn was_returned_as_damaged(message: &super::Message, host: usize) -> bool {
    message.untold().is_empty()
        && message.records.values().any(|record| !record.is_report && record.is_beyond_repair)
        && message.records.iter().any(|(key, record)| key.0 == host && record.copies > 0)
        && JOINED_MS.with_borrow(|joined| joined.get(&host).copied()) > message.acknowledged_ms
}

fn has_aged(before: &super::Message, after: &super::Message) -> bool {
    let has_ended = |(key, record): (_, &Record)| record.is_failed && !after.records.contains_key(key);
    Machine::running().state().wall_clock_ahead_ms > 7 * 86_400_000 && before.records.iter().any(has_ended)
}

fn is_recent(struck_ms: Option<u64>) -> bool {
    struck_ms.is_some_and(|at_ms| at_ms + RECEIPT_MS >= true_ms())
}

fn read_all(host: usize, dir: &Path) {
    let spool = stored::find(dir);
    let mut ids: BTreeSet<u64> = NUMBERS.with_borrow(|numbers| numbers.keys().copied().collect());
    if let Some(spool) = &spool {
        let image = &lock(spool).live;
        let (queued, others) = (image.family("meta"), image.family("default"));
        let keys = queued.keys().map(Vec::as_slice).chain(others.keys().filter_map(|key| key.strip_prefix(b"c")));
        ids.extend(keys.filter_map(|key| key.first_chunk().copied().map(u64::from_be_bytes)));
    }
    SPOOLS.with_borrow_mut(|spools| match spool {
        Some(spool) => drop(spools.insert(host, spool)),
        None => drop(spools.remove(&host)),
    });
    ids.into_iter().for_each(|id| update(host, id));
}

/// Reads the spool of a machine again that a fault has changed.
pub(crate) fn after_fault(host: &Host) {
    let before = super::messages();
    read_all(host.number, &host.dir().join("spool"));
    for before in before {
        with_message(before.number, |message| {
            let has_lost = |(key, record): (_, &Record)| {
                !record.place_for.is_empty()
                    && message.records.get(key).is_none_or(|now| !now.place_for.is_superset(&record.place_for))
            };
            if before.records.iter().any(has_lost) {
                message.struck_ms = Some(true_ms());
                if before.holders().len() > 1 + usize::from(before.wants_copy) {
                    message.receipt_struck_ms = message.struck_ms;
                }
                journal::count(
                    "messages that a fault left without a place",
                    u64::from(!before.holders().is_empty() && message.holders().is_empty()),
                );
            }
        });
    }
}

/// The check *kept* for a machine that `node remove` has let go without `--force`, in a call that began at `asked_ms`.
pub(crate) fn before_planned_loss(host: &Host, asked_ms: u64) {
    let is_last = |message: &&super::Message| message.holders() == BTreeSet::from([host.number]);
    let is_unharmed = |message: &&super::Message| {
        // Damage is not noticed at once, unlike the loss of a disk.
        let is_damaged = message.records.values().any(|record| record.place_for.is_empty());
        message.struck_ms.is_none_or(|at_ms| at_ms < asked_ms) && !(is_damaged && is_recent(message.struck_ms))
    };
    if let Some(message) = super::messages().iter().filter(is_last).find(is_unharmed)
        && !repeats::was_turned_back_since(0)
    {
        fail(
            "kept",
            Some(message.number),
            &format!("has its last place on {}, which was removed as planned", host.name),
        );
    }
}

/// The check *progress* for a machine whose queue was to move.
pub(crate) fn after_move(host: &Host) {
    let is_queued = |message: &&super::Message| {
        message.records.iter().any(|(key, at)| key.0 == host.number && (at.is_queued || at.is_failed))
    };
    if let Some(message) = super::messages().iter().find(is_queued) {
        fail("progress", Some(message.number), &format!("does not move away from {}", host.name));
    }
}

pub(crate) fn has_parked(host: usize) -> bool {
    MESSAGES.with_borrow(|all| {
        all.iter().flat_map(|one| &one.records).any(|(key, record)| key.0 == host && record.is_parked)
    })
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

/// Damages one message on a machine.
pub(crate) fn damage(host: &Host, part: Part, damage: Damage, random: &mut Random) {
    let all = stored_parts(host, part);
    if !all.is_empty() {
        set_damage(host, &all[random.below(all.len())], damage, random);
        after_fault(host);
    }
}

/// Damages about two thirds of the messages and copies on a machine.
pub(crate) fn damage_many(host: &Host, damages: &[Damage], random: &mut Random) {
    for one in [Part::Message, Part::Copy].into_iter().flat_map(|part| stored_parts(host, part)) {
        if !random.one_in(3) {
            set_damage(host, &one, random.pick(damages), random);
        }
    }
    after_fault(host);
}

/// The messages that have this part on a machine, each with the part's values.
fn stored_parts(host: &Host, part: Part) -> Vec<(usize, Vec<Arc<Value>>)> {
    let Some(spool) = stored::find(&host.dir().join("spool")) else { return Vec::new() };
    let image = lock(&spool).live.clone();
    let of_id = |(id, number): (&u64, &usize)| {
        let [queued, quarantined, copies] = stored_records(&image, *id);
        let is_meant = part != Part::Copy && !queued.is_empty() || part != Part::Message && !copies.is_empty();
        let values = match part {
            Part::Record => [queued, quarantined, copies].concat(),
            Part::Message | Part::Copy => values(&image, "body", &id.to_be_bytes()),
        };
        (is_meant && !values.is_empty()).then_some((*number, values))
    };
    NUMBERS.with_borrow(|numbers| numbers.iter().filter_map(of_id).collect())
}

fn set_damage(host: &Host, (number, values): &(usize, Vec<Arc<Value>>), damage: Damage, random: &mut Random) {
    values[random.below(values.len())].set_damage(damage);
    journal::note(format!("<{number}@sim> is {damage:?} on {}", host.name));
}
