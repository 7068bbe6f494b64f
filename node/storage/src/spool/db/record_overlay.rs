//! Records as the committer last changed them. A RocksDB batch cannot be read before it is written, so later changes of
//! the same batch read this first. Entries of earlier batches save a read from disk when a message is delivered moments
//! after it arrived.

use std::collections::HashMap;
use std::sync::Arc;

use crate::spool::{MessageId, MessageRecord};

/// Records per generation; there are two.
const RECORDS_MAX: usize = 4096;
/// Records with more recipients are kept for one batch only: one of them can be as large as a thousand others.
const RECIPIENTS_MAX: usize = 16;

/// Recently changed records; `None` marks a message that was removed.
#[derive(Default)]
pub(in crate::spool) struct RecordOverlay {
    young: HashMap<MessageId, Option<Arc<MessageRecord>>>,
    old: HashMap<MessageId, Option<Arc<MessageRecord>>>,
    /// Entries that end with the current batch: removed messages, because an administrator may restore one from
    /// quarantine, and records with many recipients.
    current_batch_only: Vec<MessageId>,
}

impl RecordOverlay {
    pub(in crate::spool) fn get(&self, id: MessageId) -> Option<&Option<Arc<MessageRecord>>> {
        self.young.get(&id).or_else(|| self.old.get(&id))
    }

    /// Takes an entry out to change it. The caller puts the result back with [`RecordOverlay::insert`].
    pub(in crate::spool) fn take(&mut self, id: MessageId) -> Option<Option<Arc<MessageRecord>>> {
        let (young, old) = (self.young.remove(&id), self.old.remove(&id));
        young.or(old)
    }

    pub(in crate::spool) fn insert(&mut self, id: MessageId, record: Option<Arc<MessageRecord>>) {
        if record.as_ref().is_none_or(|record| record.recipients.len() > RECIPIENTS_MAX) {
            self.current_batch_only.push(id);
        }
        self.young.insert(id, record);
    }

    /// Drops what only the written batch needed, and the older generation once the younger one is full.
    pub(in crate::spool) fn end_batch(&mut self) {
        for id in self.current_batch_only.drain(..) {
            self.young.remove(&id);
            self.old.remove(&id);
        }
        if self.young.len() >= RECORDS_MAX {
            self.old = std::mem::take(&mut self.young);
        }
    }
}
