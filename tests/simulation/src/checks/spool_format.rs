//! Reads what a spool has under one id. It is a second reading of `docs/internals/formats.md`, so that the checks share no
//! mistake with the spool.

use std::collections::BTreeSet;
use std::sync::Arc;

use posthouse_simulated_database::stored::{Change, Damage, Image, Stored, Value};
use serde::Deserialize;

use super::ndrs;
use crate::outside::number_in;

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
    /// The node id and epoch under which each copy is stored.
    pub(super) copied_for: BTreeSet<(u64, u64)>,
    pub(crate) is_held: bool,
    /// In quarantine until an administrator decides.
    pub(crate) is_parked: bool,
    /// Its record or its content cannot be read, or is wrong.
    pub(super) is_damaged: bool,
    pub(super) length: u64,
    pub(super) received_ms: i64,
    /// The node id and epoch of its owner.
    pub(super) tenure: (u64, u64),
    /// The recipients for which it is a place. None if it is damaged or not synced.
    pub(crate) place_for: BTreeSet<String>,
    /// The recipients whose failure it reports. None if it is damaged or not synced.
    pub(super) tells_of: BTreeSet<String>,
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

    /// Whether it is the message itself, and the recipient has neither got it nor failed.
    pub(super) fn is_pending_for(&self, recipient: &str) -> bool {
        !self.is_report && self.is_place_for(recipient) && !self.kept_for.contains(recipient)
    }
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
        let named = if self.is_report { &self.tells_of } else { &self.place_for };
        write!(f, "{}{words}, {} copies, whole for {named:?}", self.id, self.copies)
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
pub(super) fn values(image: &Image, family: &str, prefix: &[u8]) -> Vec<Arc<Value>> {
    let family = image.family(family);
    let found = family.range(prefix.to_vec()..).take_while(|(key, _)| key.starts_with(prefix));
    found.map(|(_, value)| Arc::clone(value)).collect()
}

/// The records of an id: in the queue, in quarantine, and copies.
pub(super) fn stored_records(image: &Image, id: u64) -> [Vec<Arc<Value>>; 3] {
    let id = &id.to_be_bytes()[..];
    let (quarantined, copies) = ([id, b"m"].concat(), [b"c", id].concat());
    [values(image, "meta", id), values(image, "quarantine", &quarantined), values(image, "default", &copies)]
}

fn owners_of_copies(image: &Image, id: u64) -> BTreeSet<(u64, u64)> {
    let prefix = [&b"c"[..], &id.to_be_bytes()].concat();
    let family = image.family("default");
    let owners = family.range(prefix.clone()..).map_while(|(key, _)| key.strip_prefix(prefix.as_slice()));
    let numbers = |owner: &[u8]| match owner.as_chunks().0 {
        [node_id, epoch] => Some((u64::from_be_bytes(*node_id), u64::from_be_bytes(*epoch))),
        _ => None,
    };
    owners.filter_map(numbers).collect()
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

pub(super) fn read(image: &Image, id: u64) -> Option<(usize, bool, Record)> {
    let [queued, quarantined, copies] = stored_records(image, id);
    let (is_queued, is_quarantined) = (!queued.is_empty(), !quarantined.is_empty());
    let (mut found, mut about) =
        (Record { is_queued, is_quarantined, copies: copies.len(), ..Record::default() }, None);
    found.copied_for = owners_of_copies(image, id);
    let reasons = values(image, "quarantine", &[&id.to_be_bytes()[..], b"r"].concat());
    found.is_parked = reasons.iter().any(|reason| reason.bytes.starts_with(b"no member knows it"));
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
        }
        found.received_ms = record.received_at_ms;
        found.is_held |= record.held.is_some();
        if record.kept_since_ms.is_some() && queued.iter().any(|one| Arc::ptr_eq(one, value)) {
            (found.is_queued, found.is_failed) = (false, true);
        }
        found.kept_for.extend(
            record.recipients.iter().filter(|one| one.is_kept).map(|one| super::orders::recipient_of(&one.path)),
        );
        match content(image, id, &record).filter(|_| is_readable(value)) {
            Some(report) if found.is_report => {
                found.tells_of.extend(ndrs::failed_in(&String::from_utf8_lossy(&report)));
                found.reports_to.clone_from(first);
                if !super::keeps_failed() {
                    found.place_for.clone_from(&found.tells_of);
                }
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
pub(super) fn is_synced(spool: &Stored, id: u64) -> bool {
    let id = &id.to_be_bytes()[..];
    [("meta", id), ("body", id), ("quarantine", id), ("default", &[b"c", id].concat())].into_iter().all(
        |(family, prefix)| {
            let [live, synced] = [&spool.live, &spool.synced].map(|image| values(image, family, prefix));
            live.iter().map(Arc::as_ptr).eq(synced.iter().map(Arc::as_ptr))
        },
    )
}

pub(super) fn id_in(change: &Change) -> Option<u64> {
    let key = match change.family.as_str() {
        "meta" | "body" | "quarantine" => &change.key[..],
        "default" => change.key.strip_prefix(b"c")?,
        _ => return None,
    };
    key.first_chunk().copied().map(u64::from_be_bytes)
}
