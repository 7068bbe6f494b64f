//! Reads the spools of all machines after each write, and checks *kept* and *two*. It has its own reading of the format
//! in `docs/internals/formats.md`, so that it does not share a mistake with the spool.
//!
//! A *place* is a synced record with readable, correct content, on any disk.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::rc::Rc;
use std::sync::{Arc, Mutex};

use posthouse_simulated_database::stored::{self, Change, Damage, Image, Stored, Value};
use posthouse_simulated_machine::random::Random;
use posthouse_simulated_machine::{Machine, START_MS, lock, true_ms};
use serde::Deserialize;

use super::reach::{self, Effect, OLD_DATA, Struck};
use super::{MESSAGES, Message, failed_in, message, signals, with_message};
use crate::faults::Aim;
use crate::host::{self, Host};
use crate::journal::{self, excuse, fail};
use crate::outside::number_in;

/// A receipt may be under way for so long after the disk that gave it was struck.
const RECEIPT_MS: u64 = 10_000;
/// A write waits no longer for a full or hanging disk.
const WRITE_WAITS_MS: u64 = 30_000;
/// No run lasts longer, also by a clock that drifts.
const RUN_MS_MAX: i64 = 3_600_000;
const END_OUTLIVES_REPORT: &str = "the end of a recipient outlives copies of its report";

thread_local! {
    /// Each machine whose clock was set, when, and how far the clock was ahead before.
    static JUMPS: RefCell<Vec<(Machine, u64, i64)>> = const { RefCell::new(Vec::new()) };
    /// The bytes of failed messages that one node keeps, once a fault has made that small.
    static KEPT_BYTES_MAX: Cell<Option<u64>> = const { Cell::new(None) };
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
    /// Its record or its content cannot be read, or is wrong.
    pub(super) is_damaged: bool,
    length: u64,
    /// Since when its age counts, by the clock of the machine that has written the time.
    since_ms: i64,
    /// The node id and epoch of its owner.
    pub(super) tenure: (u64, u64),
    /// The recipients for which it is a place. None if it is damaged or not synced.
    pub(crate) place_for: BTreeSet<String>,
    /// The recipients whose failure it reports, if reports are no places.
    tells_of: BTreeSet<String>,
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
    owner: u64,
    #[serde(default)]
    epoch: u64,
    message_id: String,
    recipients: Vec<StoredRecipient>,
    chunks: u32,
    length: u64,
    checksum: String,
    held: Option<serde::de::IgnoredAny>,
    #[serde(default)]
    wants_copy: bool,
    received_at_ms: i64,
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
        if queued.iter().any(|one| Arc::ptr_eq(one, value)) {
            found.tenure = (record.owner, record.epoch);
            found.since_ms = record.kept_since_ms.unwrap_or(record.received_at_ms);
        }
        found.is_held |= record.held.is_some();
        if record.kept_since_ms.is_some() && queued.iter().any(|one| Arc::ptr_eq(one, value)) {
            (found.is_queued, found.is_failed) = (false, true);
        }
        found.kept_for.extend(
            record.recipients.iter().filter(|one| one.is_kept).map(|one| super::orders::recipient_of(&one.path)),
        );
        match content(image, id, &record).filter(|_| is_readable(value)) {
            Some(report) if found.is_report && super::keeps_failed() => {
                found.tells_of.extend(failed_in(&String::from_utf8_lossy(&report)));
            }
            Some(report) if found.is_report => {
                found.place_for.extend(failed_in(&String::from_utf8_lossy(&report)));
                found.reports_to.clone_from(first);
            }
            Some(_) => {
                let pending = record.recipients.iter().filter(|one| one.state.is_none() || one.is_kept);
                found.place_for.extend(pending.map(|one| super::orders::recipient_of(&one.path)));
            }
            None => found.is_damaged = true,
        }
        (found.id, found.length) = (record.id, record.length);
    }
    about.map(|(number, wants_copy)| (number, wants_copy, found))
}

/// Whether a sync has confirmed all that there is under an id.
fn is_synced(spool: &Stored, id: u64) -> bool {
    let id = &id.to_be_bytes()[..];
    [("meta", id), ("body", id), ("quarantine", id), ("default", &[b"c", id].concat())].into_iter().all(
        |(family, prefix)| {
            let [live, synced] = [&spool.live, &spool.synced].map(|image| values(image, family, prefix));
            live.iter().map(Arc::as_ptr).eq(synced.iter().map(Arc::as_ptr))
        },
    )
}

/// Reads again what a machine has under an id. A place counts from its sync, and ends with the write that removes it.
/// Without `is_written`, the record has come with the disk.
fn update(host: usize, id: u64, is_written: bool) {
    let found = SPOOLS.with_borrow(|spools| {
        let spool = lock(spools.get(&host)?);
        let (number, wants_copy, mut record) = read(&spool.live, id)?;
        if !is_synced(&spool, id) {
            let synced = read(&spool.synced, id).map(|(_, _, record)| record.place_for).unwrap_or_default();
            record.place_for.retain(|recipient| synced.contains(recipient));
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
        share_an_id([other, number]);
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
        if record.is_failed {
            message.failed_on.entry(id).or_insert(host);
        }
        if record.is_report {
            message.in_reports.extend(record.place_for.iter().cloned());
        } else {
            message.wants_copy |= wants_copy && message.ever.is_empty();
            message.ever.extend((!record.place_for.is_empty()).then_some(host));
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
        for (_, other) in message.records.iter().filter(|(key, _)| key.1 == id && record.is_report) {
            message.reports_copied.extend(other.place_for.intersection(&record.place_for).cloned());
        }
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

/// Two parts of a split cluster can have the same node id, and begin two messages in the same millisecond.
fn share_an_id(numbers: [usize; 2]) -> ! {
    let [first, second] = numbers.map(message);
    if first.began_ms.abs_diff(second.began_ms) > 1_000 || !reach::any_since(0, &OLD_DATA) {
        fail("kept", Some(first.number), &format!("has the same id as <{}@sim>", second.number));
    }
    excuse("two parts of a split cluster make the same id; the run ends");
    journal::finish(None)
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
    if changes.iter().any(|change| change.key == b"epoch") {
        super::epochs::on_write(host);
    }
    let ids: BTreeSet<u64> = changes.iter().filter_map(id_in).collect();
    let numbers: BTreeSet<usize> =
        NUMBERS.with_borrow(|all| ids.iter().filter_map(|id| all.get(id).copied()).collect());
    let before: Vec<_> = numbers.into_iter().map(message).collect();
    let is_over_bound = KEPT_BYTES_MAX.get().is_some_and(|bytes_max| own_kept_bytes(host) > bytes_max);
    ids.into_iter().for_each(|id| update(host, id, true));
    for before in before {
        let (number, after) = (before.number, message(before.number));
        if Rc::ptr_eq(&before, &after) {
            continue;
        }
        let name = host::name(host);
        let lost = before.owed().into_iter().find(|to| has_place(&before, to) && !has_place(&after, to));
        let is_halved = before.holders().len() >= 2 && after.holders().len() == 1 && after.wants_copy;
        let expired = of_expired_report(&before, &after);
        // An end counts at once, also if other machines still have places: they follow its tombstone.
        match lost {
            _ if !expired.is_empty() => {
                excuse("a report expires by a clock that is days ahead");
                with_message(number, |message| {
                    message.recipients.iter_mut().for_each(|one| one.is_reported |= expired.contains(&&*one.address))
                });
            }
            _ if has_aged(&before, &after, host) => {
                excuse("a failed message ages by a clock that is days ahead");
                with_message(number, |message| message.has_aged = true);
            }
            _ if is_over_bound && ends_failed(&before, &after) => {
                excuse("the messages that have failed on one node exceed its bound");
                with_message(number, |message| message.has_aged = true);
            }
            None if !is_halved => {}
            _ if !super::keeps_failed()
                && after.records.values().any(|record| record.is_report && record.is_beyond_repair)
                && !is_deletion_of_message(&before, &after) =>
            {
                excuse("the only copy of a report is damaged");
                with_message(number, |message| message.recipients.iter_mut().for_each(|one| one.is_reported = true));
            }
            _ if was_returned_as_damaged(&before, host) && is_deletion(&before, &after) => {
                excuse("a removed machine brings a message that was returned as damaged")
            }
            _ if is_under_way(after.receipt_struck_ms, host) && is_deletion(&before, &after) => {
                excuse("a disk is lost while its receipt is under way")
            }
            None if is_replaced_by_report(&before, &after) => excuse(END_OUTLIVES_REPORT),
            Some(_) if have_faults_taken_the_report(&before, &after) => excuse(END_OUTLIVES_REPORT),
            Some(lost) => fail("kept", Some(number), &format!("loses its last place for {lost} by a write of {name}")),
            None => fail("two", Some(number), &format!("goes from two places to one by a write of {name}")),
        }
    }
}

/// Whether a record has gone, and not only its content.
fn is_deletion(before: &Message, after: &Message) -> bool {
    let count = |message: &Message| message.records.values().map(Record::count).sum::<usize>();
    count(after) < count(before)
}

/// Whether a record of the message itself has gone, and not of a report.
fn is_deletion_of_message(before: &Message, after: &Message) -> bool {
    before.records.iter().any(|(key, record)| !record.is_report && !after.records.contains_key(key))
}

/// Whether only records of the message itself have gone, and the reports that replace them have had two places.
fn is_replaced_by_report(before: &Message, after: &Message) -> bool {
    let mut gone = before.records.iter().filter(|(key, record)| after.records.get(key) != Some(record));
    gone.all(|(_, record)| {
        let mut owed = before.owed().into_iter().filter(|to| record.is_place_for(to));
        !record.is_report && owed.all(|to| before.reports_copied.contains(to))
    })
}

/// Whether each recipient that has lost its last place had failed, and two disks have lost its report. That place was an
/// older record, which gives way to a record with the failure.
fn have_faults_taken_the_report(before: &Message, after: &Message) -> bool {
    let loses_data = |fault: &&Struck| matches!(fault.effect, Effect::Forgets | Effect::TurnsBack);
    let struck: BTreeSet<usize> = before.faults().iter().filter(loses_data).map(|fault| fault.host).collect();
    let mut lost = before.owed().into_iter().filter(|to| has_place(before, to) && !has_place(after, to));
    struck.len() >= 2
        && before.records.values().all(|record| !record.is_report)
        && lost.all(|to| before.reports_copied.contains(to))
}

fn has_place(message: &Message, to: &str) -> bool {
    message.records.values().any(|record| record.is_place_for(to))
}

/// A report that cannot be delivered ends there. Returns the recipients that it was about.
fn of_expired_report<'a>(before: &'a Message, after: &Message) -> Vec<&'a str> {
    // An older copy on the same machine stays, without the content.
    let is_gone =
        |key| after.records.get(key).is_none_or(|now: &Record| !now.is_queued && !now.is_quarantined && now.is_damaged);
    // The shadow may delete its copy before the owner has written the end.
    let has_lost_record = |id: u64| before.records.keys().any(|key| key.1 == id && is_gone(key));
    let ended = before.records.iter().filter(|((owner, id), record)| {
        record.is_report && record.is_queued && seems_older(record, 5, *owner) && has_lost_record(*id)
    });
    let ids: Vec<&str> = ended.map(|(_, record)| &*record.id).collect();
    let is_named =
        |to: &&str| before.records.values().any(|record| ids.contains(&&*record.id) && record.is_place_for(to));
    before.owed().into_iter().filter(is_named).collect()
}

/// The sender is told to send it again, because the last whole record was on a machine that was no member then. That
/// machine may still have the report about a recipient that had failed before.
fn was_returned_as_damaged(message: &Message, host: usize) -> bool {
    let has_report = message.records.values().any(|record| record.is_report && !record.is_damaged);
    let has_failed = |to: &&str| message.records.values().any(|record| record.kept_for.contains(*to));
    let will_be_told = |to: &&str| message.records.values().any(|record| record.tells_of.contains(*to));
    message.untold().iter().all(|to| will_be_told(to) || has_report && has_failed(to))
        && message.records.values().any(|record| !record.is_report && record.is_beyond_repair)
        && message.records.iter().any(|(key, record)| key.0 == host && record.copies > 0)
        && message.faults().iter().any(|fault| {
            fault.is_on(host) && matches!(fault.effect, Effect::Forgets | Effect::TurnsBack | Effect::BeginsAgain)
        })
}

fn has_aged(before: &Message, after: &Message, host: usize) -> bool {
    // While the owner's disk hangs, its shadow makes the deletion first.
    let is_deleted = |id| before.records.contains_key(&(host, id)) && !after.records.contains_key(&(host, id));
    let mut failed = before.records.iter().filter(|(_, record)| record.is_failed);
    failed.any(|(&(owner, id), record)| {
        (owner == host && ends_failed(before, after) || is_deleted(id)) && seems_older(record, 7, owner)
    })
}

/// The clock of a machine is about to be set.
pub(crate) fn before_jump(host: &Host) {
    let ahead_ms = host.machine.state().wall_clock_ahead_ms;
    JUMPS.with_borrow_mut(|jumps| jumps.push((host.machine.clone(), true_ms(), ahead_ms)));
}

/// Whether a record was so many days old by the clock of a machine, when that machine decided on a write. A clock that
/// was behind when the record was written counts too.
fn seems_older(record: &Record, days: i64, host: usize) -> bool {
    let min_ms = record.since_ms + days * 86_400_000 - (START_MS + RUN_MS_MAX);
    let was = |(machine, at_ms, ahead_ms): &(Machine, u64, i64)| {
        host::number_of(machine.ip()) == Some(host)
            && (at_ms + WRITE_WAITS_MS > true_ms() && *ahead_ms > min_ms
                || machine.state().wall_clock_ahead_ms > min_ms)
    };
    JUMPS.with_borrow(|jumps| jumps.iter().any(was))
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

/// The size of the kept messages that have failed on this machine, and were not taken over from another one.
fn own_kept_bytes(host: usize) -> u64 {
    let own = |message: &Message| -> u64 {
        let ids = message.failed_on.iter().filter(|(_, first)| **first == host);
        let records = ids.filter_map(|(id, _)| message.records.get(&(host, *id)));
        records.filter(|record| record.is_failed).map(|record| record.length).sum()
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
        let has_lost = |(key, record): (_, &Record)| {
            !record.place_for.is_empty()
                && now.records.get(key).is_none_or(|now| !now.place_for.is_superset(&record.place_for))
        };
        if !before.records.iter().any(has_lost) {
            continue;
        }
        let (had, has) = (before.holders().len(), now.holders().len());
        with_message(before.number, |message| {
            message.struck_ms = Some(true_ms());
            if had > 1 + usize::from(before.wants_copy) {
                message.receipt_struck_ms = message.struck_ms;
            }
            message.halved_ms = message.struck_ms.filter(|_| is_disk_lost && had > 1 && has == 1);
        });
        match before.halved_ms {
            _ if had == 0 || has > 0 => {}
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
        fail("progress", Some(message.number), &format!("does not move away from {}", host.name));
    }
}

pub(crate) fn has_parked(host: usize) -> bool {
    MESSAGES.with_borrow(|all| {
        all.iter().flat_map(|one| &one.records).any(|(key, record)| key.0 == host && record.is_parked)
    })
}

/// Notes that an administrator releases what waits in the quarantine of a machine. Returns the ids.
pub(crate) fn release_parked(host: usize) -> Vec<String> {
    let mut ids = Vec::new();
    for message in super::messages() {
        for (_, record) in message.records.iter().filter(|(key, record)| key.0 == host && record.is_parked) {
            with_message(message.number, |message| message.released_ms.push(true_ms()));
            ids.push(record.id.clone());
        }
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

/// Damages one message on a machine. Returns whether it had any.
pub(crate) fn damage(host: &Host, part: Part, damage: Damage, random: &mut Random) -> bool {
    let all = stored_parts(host, part);
    if !all.is_empty() {
        set_damage(host, &all[random.below(all.len())], damage, random);
        after_fault(host);
    }
    !all.is_empty()
}

/// Damages about two thirds of the messages and copies on a machine. Returns whether it had any.
pub(crate) fn damage_many(host: &Host, damages: &[Damage], random: &mut Random) -> bool {
    let mut all: Vec<_> = [Part::Message, Part::Copy].into_iter().flat_map(|part| stored_parts(host, part)).collect();
    all.retain(|_| !random.one_in(3));
    all.iter().for_each(|one| set_damage(host, one, random.pick(damages), random));
    after_fault(host);
    !all.is_empty()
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
    NUMBERS
        .with_borrow(|numbers| ids_on(host.number).iter().filter_map(|id| of_id(numbers.get_key_value(id)?)).collect())
}

fn set_damage(host: &Host, (number, values): &(usize, Vec<Arc<Value>>), damage: Damage, random: &mut Random) {
    values[random.below(values.len())].set_damage(damage);
    journal::note(format!("<{number}@sim> is {damage:?} on {}", host.name));
}
