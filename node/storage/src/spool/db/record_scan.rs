//! Reads the records of many messages for a search of the queue: in the order of their keys, and decoded only as far as
//! the search needs them.

use std::borrow::Cow;
use std::sync::Arc;

use posthouse_runtime::shutdown::run_blocking;
use rocksdb::ReadOptions;
use serde::Deserialize;

use super::store::{META, Store, key};
use crate::spool::{MessageId, MessageRecord, RECORD_FORMAT, RecipientState, Spool, SpoolError};

/// Steps towards the next record, before a seek is cheaper.
const STEPS_MAX: usize = 4;
/// Deleted and replaced records that one step passes. Those of all delivered messages may lie between two waiting ones.
const SKIPPED_MAX: u64 = 64;

/// A record as it is stored.
#[derive(Clone, Copy)]
pub struct StoredRecord<'a>(pub(in crate::spool) &'a [u8]);

impl<'a> StoredRecord<'a> {
    /// Empty for an unknown format.
    #[must_use]
    pub fn json(self) -> &'a [u8] {
        self.0.strip_prefix(&[RECORD_FORMAT]).unwrap_or_default()
    }

    /// `None` if it is damaged.
    #[must_use]
    pub fn decode(self) -> Option<MessageRecord> {
        MessageRecord::decode(self.0).ok()
    }

    /// The last replies of [`MessageRecord::open_recipients`]; `None` if it is damaged.
    #[must_use]
    pub fn open_replies(self) -> Option<Vec<Cow<'a, str>>> {
        let Replies { recipients, kept_since_ms } = serde_json::from_slice(self.json()).ok()?;
        let is_open =
            |one: &Reply<'_>| if kept_since_ms.is_some() { one.is_kept } else { one.state == RecipientState::Pending };
        Some(recipients.into_iter().filter(is_open).map(|one| one.last_reply).collect())
    }
}

/// Some fields of a [`MessageRecord`].
#[derive(Deserialize)]
struct Replies<'a> {
    #[serde(borrow)]
    recipients: Vec<Reply<'a>>,
    kept_since_ms: Option<i64>,
}

/// Some fields of a [`crate::spool::Recipient`].
#[derive(Default, Deserialize)]
#[serde(default)]
struct Reply<'a> {
    state: RecipientState,
    #[serde(borrow)]
    last_reply: Cow<'a, str>,
    is_kept: bool,
}

impl Spool {
    /// What `read` makes of the records of `ids`, which must be in ascending order. Removed and damaged messages are
    /// left out. `read` runs off the async workers.
    ///
    /// # Errors
    /// When the disk fails.
    pub async fn scan_records<T: Send + 'static>(
        &self,
        ids: Vec<MessageId>,
        read: impl FnMut(StoredRecord<'_>) -> Option<T> + Send + 'static,
    ) -> Result<Vec<(MessageId, T)>, SpoolError> {
        let store = Arc::clone(&self.store);
        run_blocking(move || store.scan_records(&ids, read)).await
    }
}

impl Store {
    fn scan_records<T>(
        &self,
        ids: &[MessageId],
        mut read: impl FnMut(StoredRecord<'_>) -> Option<T>,
    ) -> Result<Vec<(MessageId, T)>, SpoolError> {
        let family = self.family(META)?;
        let mut options = ReadOptions::default();
        options.fill_cache(false);
        options.set_max_skippable_internal_keys(SKIPPED_MAX);
        let mut rows = self.db.raw_iterator_cf_opt(&family, options);

        let mut found = Vec::with_capacity(ids.len());
        for id in ids {
            let wanted = key(*id);
            let is_before = |stored: &[u8]| stored < wanted.as_slice();
            for _ in 0..STEPS_MAX {
                if !rows.key().is_some_and(is_before) {
                    break;
                }
                rows.next();
            }
            if rows.key().is_none_or(is_before) {
                rows.seek(wanted);
            }
            let made = match rows.item() {
                Some((stored, value)) if stored == wanted => read(StoredRecord(value)),
                Some(_) => None,
                // An iterator also stops at damage nearby. A single read tells whether this record is concerned.
                None => match self.db.get_pinned_cf(&family, wanted).map_err(|error| self.read_error(*id, &error)) {
                    Ok(value) => value.and_then(|value| read(StoredRecord(&value))),
                    Err(SpoolError::Damaged { .. }) => None,
                    Err(other) => return Err(other),
                },
            };
            found.extend(made.map(|made| (*id, made)));
        }
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spool::db::record::BodyHasher;
    use crate::spool::tests::new_message;

    fn record(id: u64) -> MessageRecord {
        let new = new_message(&["a@x.example", "b@x.example", "c@x.example"]);
        MessageRecord::new(MessageId(id), (1, 1), new, BodyHasher::new().finish(1))
    }

    #[test]
    fn a_scan_reads_what_single_reads_do() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path(), 1, "n1").unwrap();
        let family = store.family(META).unwrap();
        for id in 1..400 {
            let value = if id == 7 { b"\x01{".to_vec() } else { record(id).encode().unwrap() };
            store.db.put_cf(&family, key(MessageId(id)), value).unwrap();
        }
        store.db.flush_cf(&family).unwrap();
        for id in (20..22).chain(100..100 + 2 * SKIPPED_MAX) {
            store.db.delete_cf(&family, key(MessageId(id))).unwrap();
        }

        for step in [1, 3, 50] {
            let ids: Vec<_> = (0..420).step_by(step).map(MessageId).collect();
            let single = ids.iter().filter_map(|id| Some((*id, store.record(*id).ok()??)));
            assert_eq!(store.scan_records(&ids, |stored| stored.decode()).unwrap(), Vec::from_iter(single), "{step}");
        }
    }

    #[test]
    fn open_replies_are_those_of_the_whole_record() {
        let mut record = record(1);
        record.recipients[0].last_reply = "451 \"spät\"".to_owned();
        record.recipients[1].last_reply = "550 no".to_owned();
        record.recipients[1].state = RecipientState::Failed;
        record.recipients[1].is_kept = true;
        for kept_since_ms in [None, Some(1)] {
            record.kept_since_ms = kept_since_ms;
            let expected: Vec<&str> = record.open_recipients().map(|one| one.last_reply.as_str()).collect();
            assert_eq!(StoredRecord(&record.encode().unwrap()).open_replies().unwrap(), expected);
        }
    }
}
