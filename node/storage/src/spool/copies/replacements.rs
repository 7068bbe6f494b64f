//! The messages that have taken the place of a message that has ended: its reports, and the messages as which it was
//! sent again. Every record of an end names them, because the end is no reason to delete a copy once they are lost.

use std::collections::BTreeSet;

use super::replaced_key;
use crate::spool::db::store::{ID_BYTES, Store, id_of};
use crate::spool::{MessageId, SpoolError};

impl Store {
    /// The replacements of a message that has ended, without those that have ended here, too.
    pub(in crate::spool) fn replacements_of(&self, id: MessageId) -> Result<Vec<MessageId>, SpoolError> {
        self.open_replacements(self.named_replacements(id)?)
    }

    /// Puts its own replacements in the place of each message that has ended here.
    pub(in crate::spool) fn open_replacements(&self, mut named: Vec<MessageId>) -> Result<Vec<MessageId>, SpoolError> {
        let (mut open, mut seen) = (Vec::new(), BTreeSet::new());
        while let Some(id) = named.pop() {
            if !seen.insert(id) {
                continue;
            }
            let next = if self.fate(id)?.has_ended() { self.named_replacements(id)? } else { vec![id] };
            // A replacement that is damaged beyond repair names itself.
            if next.contains(&id) { open.push(id) } else { named.extend(next) }
        }
        Ok(open)
    }

    /// The replacements that tombstone and message tracking name.
    fn named_replacements(&self, id: MessageId) -> Result<Vec<MessageId>, SpoolError> {
        let noted = self.load(&replaced_key(id))?.unwrap_or_default();
        Ok(noted.chunks(ID_BYTES).filter_map(id_of).chain(self.tracked_end(id)?.replacements).collect())
    }
}
