//! Deletes entries by age and size. Each node deletes by itself, and notes how far, so that answers can say so.

use std::collections::BTreeMap;
use std::sync::Arc;

use rocksdb::{CompactOptions, WriteBatch};

use super::store::{ORDER, REPLICA, STAMP, family_of, local_key};
use super::{DAY_MS, Deleted, GapCause, JournalError, JournalId, JournalStore, KEPT_MS, Kind, Replica, Row, time_key};

/// Entries and bytes that are deleted in one batch.
const DOOMED_MAX: usize = 10_000;
const DOOMED_BYTES_MAX: u64 = 32 << 20;
const MIB: u64 = 1 << 20;

/// How much of each kind is kept.
#[derive(Clone, Copy, Debug)]
pub struct Retention {
    pub disk_bytes: u64,
    /// Of tracking and refusals.
    pub tracking_ms: i64,
    pub tracking_bytes: u64,
    pub names_ms: i64,
}

impl Retention {
    /// A device is forgotten after so long without a session.
    pub const DEVICE_MS: i64 = 90 * DAY_MS;

    #[must_use]
    pub fn age_ms(&self, kind: Kind) -> i64 {
        match kind {
            Kind::TRACKING | Kind::REFUSAL => self.tracking_ms,
            Kind::DEVICE | Kind::REFUSED_DEVICE => Self::DEVICE_MS,
            Kind::NAMES => self.names_ms,
            _ => KEPT_MS,
        }
    }

    /// Each kind has its own share, so that a flood of refusals never displaces the audit trail.
    #[must_use]
    pub fn bytes(&self, kind: Kind) -> u64 {
        match kind {
            Kind::TRACKING => self.share(36).min(self.tracking_bytes),
            Kind::NAMES => self.share(27),
            Kind::REFUSAL => self.share(8).min(512 * MIB),
            Kind::AUDIT => self.share(8),
            Kind::DEVICE => self.share(5).min(256 * MIB),
            Kind::USAGE => self.share(4),
            Kind::REFUSED_DEVICE | Kind::LENIENCY => self.share(1).min(16 * MIB),
            _ => self.share(2),
        }
    }

    /// The share of the cache of reports.
    #[must_use]
    pub fn cache_bytes(&self) -> u64 {
        self.share(6)
    }

    /// All shares make a twelfth of the disk. The rest to an eighth is for logs and for what awaits its compaction.
    fn share(&self, percent: u64) -> u64 {
        self.disk_bytes / 12 / 100 * percent
    }
}

/// An entry that is to be deleted.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Doomed {
    pub at_ms: i64,
    pub journal: JournalId,
    pub bytes: u64,
    key: Vec<u8>,
}

impl JournalStore {
    /// The oldest entries of a kind before `before_ms`, until they have `bytes`; one batch at most. It needs no turn.
    /// `is_spared` also learns whether an entry is the newest of an object in all journals.
    pub fn oldest(
        &self,
        kind: Kind,
        before_ms: i64,
        bytes: u64,
        is_spared: impl Fn(&Row, bool) -> bool,
    ) -> Result<Vec<Doomed>, JournalError> {
        let (mut found, mut sum, bytes) = (Vec::new(), 0, bytes.min(DOOMED_BYTES_MAX));
        let mut rows = self.scan(kind, (&[], &[]), false)?.peekable();
        while let Some(mut row) = rows.next().transpose()? {
            let mut is_newest = kind.span_ms().is_none();
            if let Some(Ok(next)) = rows.peek_mut()
                && is_newest
                && next.key() == row.key()
            {
                // The newer entry comes last.
                if next.at_ms < row.at_ms {
                    std::mem::swap(next, &mut row);
                }
                is_newest = false;
            }

            let is_old = row.at_ms.saturating_add(kind.span_ms().unwrap_or(1)) <= before_ms;
            if kind.span_ms().is_some() && (!is_old || sum >= bytes || found.len() >= DOOMED_MAX) {
                break;
            }
            if is_old && !is_spared(&row, is_newest) {
                sum += row.bytes();
                found.push(Doomed {
                    at_ms: row.at_ms,
                    journal: row.journal,
                    bytes: row.bytes(),
                    key: row.key().to_vec(),
                });
            }
            if found.len() >= 2 * DOOMED_MAX {
                found.sort_unstable();
                found.truncate(DOOMED_MAX);
            }
        }
        found.sort_unstable();
        let mut left = bytes;
        let wanted = found.into_iter().take(DOOMED_MAX).take_while(|doomed| {
            let is_wanted = left > 0;
            left = left.saturating_sub(doomed.bytes);
            is_wanted
        });
        Ok(wanted.collect())
    }

    /// Deletes entries, unless they were renewed meanwhile. Without a `cause` no question is about them.
    pub fn delete(&self, kind: Kind, doomed: &[Doomed], cause: Option<GapCause>) -> Result<(), JournalError> {
        let (mut batch, mut changed) = (WriteBatch::default(), BTreeMap::new());
        for Doomed { at_ms, journal, key, .. } in doomed {
            let row = self.get(kind, key, *journal)?.filter(|row| row.at_ms == *at_ms);
            let (Some(row), Some(known)) = (row, self.replica(*journal)) else { continue };
            let replica = changed.entry(*journal).or_insert_with(|| Arc::unwrap_or_clone(known));
            batch.delete_cf(&self.family(family_of(kind))?, &row.stored.0);
            self.unlist(&mut batch, kind, &row, replica)?;
            if kind == Kind::NAMES {
                batch.delete(local_key(STAMP, &time_key(*at_ms)));
            }
            if let Some(cause) = cause {
                let before_ms = at_ms.saturating_add(kind.span_ms().unwrap_or(1));
                replica.note_deleted(kind, Deleted { before_ms, number: row.number, cause, count: 0 });
            }
        }
        // A reader that misses an entry must already see why.
        for (id, replica) in &changed {
            let sizes = self.replica(*id).map(|known| known.sizes.clone()).unwrap_or_default();
            self.publish(Replica { sizes, ..replica.clone() });
        }
        self.write(batch, changed.into_values())
    }

    /// Forgets the journals that are [`Replica::is_spent`].
    pub fn forget_spent(&self, now_ms: i64) -> Result<(), JournalError> {
        let mut batch = WriteBatch::default();
        for (id, _) in self.replicas().iter().filter(|(_, replica)| replica.is_spent(now_ms)) {
            batch.delete(local_key(REPLICA, &id.to_be_bytes()));
            self.lock().remove(id);
        }
        self.write(batch, [])
    }

    /// Returns the disk space of the entries that were deleted up to a time. It needs no turn.
    pub fn compact(&self, kind: Kind, until_ms: i64) -> Result<(), JournalError> {
        let mut options = CompactOptions::default();
        options.set_exclusive_manual_compaction(false);
        let end = local_key(kind.0, &kind.span_ms().map_or([u8::MAX; 8], |_| time_key(until_ms.saturating_add(1))));
        self.db.compact_range_cf_opt(&self.family(family_of(kind))?, Some(vec![kind.0]), Some(end), &options);
        self.db.compact_range_cf_opt(&self.family(ORDER)?, None::<&[u8]>, None::<&[u8]>, &options);
        Ok(())
    }
}
