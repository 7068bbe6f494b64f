//! A cache of messages that were committed moments ago. Most are delivered within milliseconds, so their content is
//! sent from memory instead of being read and verified again. Other messages are read from disk.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::spool::{MessageId, MessageRecord};

/// Size of the cache: about thirty thousand small messages, which hundreds of devices send within seconds.
const BYTES_MAX: usize = 96 * 1024 * 1024;
/// What a message counts besides its content, for the record...
const MESSAGE_BYTES: usize = 1024;
/// ...and for each recipient.
const RECIPIENT_BYTES: usize = 256;
/// Age at which a message leaves the cache: it is held, or its next hop is slow. If such messages stayed, the cache
/// would look full, and sessions would take that for a rush.
const AGE_MAX_MS: u64 = 10_000;
/// Old messages evicted for each new one.
const EVICTED_PER_INSERT: usize = 4;

/// Recently committed messages, oldest first.
#[derive(Debug, Default)]
pub(in crate::spool) struct RecentCache {
    messages: BTreeMap<MessageId, CachedMessage>,
    bytes: usize,
}

#[derive(Debug)]
struct CachedMessage {
    record: Arc<MessageRecord>,
    body: Option<Vec<u8>>,
    /// [`posthouse_runtime::clock::uptime_ms`] at its commit.
    since_ms: u64,
}

impl RecentCache {
    /// Adds a message of one chunk if there is room. `now_ms` is [`posthouse_runtime::clock::uptime_ms`].
    pub(in crate::spool) fn insert(&mut self, record: Arc<MessageRecord>, body: Vec<u8>, now_ms: u64) {
        let (id, kept) = (record.id, CachedMessage { record, body: Some(body), since_ms: now_ms });
        self.evict_old(now_ms, EVICTED_PER_INSERT);
        let size = kept.size();
        while self.bytes + size > BYTES_MAX {
            if !self.evict_old(now_ms, 1) {
                return;
            }
        }
        self.bytes += size;
        self.messages.insert(id, kept);
    }

    /// Evicts at most `most` messages that are too old. Returns whether there may be more.
    pub(in crate::spool) fn evict_old(&mut self, now_ms: u64, most: usize) -> bool {
        for _ in 0..most {
            match self.messages.first_key_value() {
                Some((&oldest, kept)) if now_ms.saturating_sub(kept.since_ms) > AGE_MAX_MS => drop(self.remove(oldest)),
                _ => return false,
            }
        }
        true
    }

    /// How full the cache is, in steps of 1/`steps`.
    pub(in crate::spool) fn fill_level(&self, steps: usize) -> usize {
        self.bytes * steps / BYTES_MAX
    }

    /// Takes the content of a message to send it. A later reader gets it from disk.
    pub(super) fn take_body(&mut self, id: MessageId) -> Option<(Arc<MessageRecord>, Vec<u8>)> {
        let kept = self.messages.get_mut(&id)?;
        let body = kept.body.take()?;
        self.bytes -= body.capacity();
        Some((Arc::clone(&kept.record), body))
    }

    /// Removes a message whose record is about to change, and returns the record. Every change of a record must call
    /// this first.
    pub(in crate::spool) fn remove(&mut self, id: MessageId) -> Option<Arc<MessageRecord>> {
        let kept = self.messages.remove(&id)?;
        self.bytes -= kept.size();
        Some(kept.record)
    }
}

impl CachedMessage {
    fn size(&self) -> usize {
        let body = self.body.as_ref().map_or(0, Vec::capacity);
        body + MESSAGE_BYTES + self.record.recipients.len() * RECIPIENT_BYTES
    }
}

/// The cache that the committer fills and deliveries read.
#[derive(Default)]
pub(in crate::spool) struct SharedRecentCache(Mutex<RecentCache>);

impl SharedRecentCache {
    pub(in crate::spool) fn lock(&self) -> MutexGuard<'_, RecentCache> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::super::record::BodyHasher;
    use super::*;
    use crate::spool::tests::new_message;

    #[test]
    fn content_is_taken_once_and_the_record_stays() {
        let (mut recent, id) = (RecentCache::default(), MessageId(7));
        let record =
            Arc::new(MessageRecord::new(id, (1, 1), new_message(&["a@x.example"]), BodyHasher::new().finish(1)));
        recent.insert(Arc::clone(&record), b"message".to_vec(), 0);
        assert_eq!(recent.take_body(id), Some((Arc::clone(&record), b"message".to_vec())));
        assert_eq!(recent.take_body(id), None);
        assert_eq!(recent.remove(id), Some(record));
        assert_eq!((recent.remove(id), recent.bytes), (None, 0));
    }

    #[test]
    fn held_messages_do_not_fill_the_cache() {
        let mut recent = RecentCache::default();
        let insert = |recent: &mut RecentCache, number, now_ms| {
            let record = MessageRecord::new(
                MessageId(number),
                (1, 1),
                new_message(&["a@x.example"]),
                BodyHasher::new().finish(1),
            );
            recent.insert(Arc::new(record), vec![0; 64 * 1024], now_ms);
            recent.fill_level(24)
        };
        let full = (0..2000).map(|number| insert(&mut recent, number, 0)).last();
        let later = (2000..2500).map(|number| insert(&mut recent, number, AGE_MAX_MS + 1)).last();
        assert_eq!((full, later), (Some(23), Some(7)), "only the new ones are there");
        assert!(!recent.evict_old(AGE_MAX_MS + 1, 9) && recent.messages.len() == 500);
        // Old messages are evicted even if no new one arrives.
        assert!(recent.evict_old(2 * AGE_MAX_MS + 2, 400) && !recent.evict_old(2 * AGE_MAX_MS + 2, 400));
        assert_eq!((recent.messages.len(), recent.bytes), (0, 0));
    }

    #[test]
    fn each_recipient_counts_towards_the_size() {
        let mut recent = RecentCache::default();
        let recipients = vec!["user@partner.example"; 1000];
        for number in 0..1000 {
            let record =
                MessageRecord::new(MessageId(number), (1, 1), new_message(&recipients), BodyHasher::new().finish(1));
            recent.insert(Arc::new(record), vec![0; 100], 0);
        }
        assert_eq!((RecentCache::default().fill_level(24), recent.fill_level(24)), (0, 23));
        let most = BYTES_MAX / (recipients.len() * RECIPIENT_BYTES);
        assert!((most * 9 / 10..=most).contains(&recent.messages.len()), "{}", recent.messages.len());
        for number in 0..1000 {
            recent.remove(MessageId(number));
        }
        assert_eq!(recent.bytes, 0);
    }
}
