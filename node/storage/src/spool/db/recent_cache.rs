//! A cache of messages that were committed moments ago. Most are delivered within milliseconds, so their content is
//! sent from memory instead of being read and verified again. Other messages are read from disk.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use posthouse_runtime::system::small_in_simulation;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::memory::MemoryPlan;
use crate::spool::{MessageId, MessageRecord};

/// Full size of the cache: about thirty thousand small messages, which hundreds of devices send within seconds.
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
/// Messages evicted from the cache at a time. A commit waits for the lock meanwhile.
const EVICTED_AT_ONCE: usize = 100;
/// Full chunks of one message, 6 MiB. A larger message gets a file, and is read from disk.
const MESSAGE_CHUNKS_MAX: usize = small_in_simulation(24, 5);
/// Full chunks of all messages that are still arriving, at most 64 MiB.
const ARRIVING_CHUNKS_MAX: usize = small_in_simulation(256, 12);

/// The content of a message in memory, shared with the frames that copy it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::spool) struct CachedBody {
    chunks: VecDeque<Bytes>,
    /// Memory that the chunks take.
    capacity: usize,
}

impl CachedBody {
    /// Adds the next chunk, and returns another reference to it.
    pub(in crate::spool) fn push(&mut self, chunk: Vec<u8>) -> Bytes {
        self.capacity += chunk.capacity();
        let shared = Bytes::from(chunk);
        self.chunks.push_back(shared.clone());
        shared
    }

    /// Whether it has all `chunks` of a message with content.
    pub(in crate::spool) fn is_whole(&self, chunks: u32) -> bool {
        chunks > 0 && self.chunks.len() == chunks as usize
    }

    /// Takes the first chunk, which is copied only if it is still shared.
    pub(super) fn pop(&mut self) -> Option<Vec<u8>> {
        self.chunks.pop_front().map(Vec::from)
    }
}

/// The chunks of a message that is still arriving, as long as there is room for all of them.
#[derive(Default)]
pub(in crate::spool) struct ArrivingBody {
    body: CachedBody,
    room: Vec<OwnedSemaphorePermit>,
}

impl ArrivingBody {
    /// Keeps the chunk with this number or gives the whole message up. Returns a reference to the chunk.
    pub(in crate::spool) fn keep(&mut self, cache: &SharedRecentCache, number: u32, chunk: Vec<u8>) -> Bytes {
        let is_wanted = number as usize == self.room.len() && self.room.len() < MESSAGE_CHUNKS_MAX;
        let Some(room) = is_wanted.then(|| Arc::clone(&cache.arriving).try_acquire_owned().ok()).flatten() else {
            *self = Self::default();
            return chunk.into();
        };
        self.room.push(room);
        self.body.push(chunk)
    }

    /// Whether it has no chunk yet, or was given up.
    pub(in crate::spool) fn is_empty(&self) -> bool {
        self.room.is_empty()
    }

    /// Takes the chunks. Their room is free once this is dropped.
    pub(in crate::spool) fn take(&mut self) -> CachedBody {
        std::mem::take(&mut self.body)
    }
}

/// Recently committed messages, oldest first.
#[derive(Debug)]
pub(in crate::spool) struct RecentCache {
    messages: BTreeMap<MessageId, CachedMessage>,
    bytes: usize,
    bytes_max: usize,
}

#[derive(Debug)]
struct CachedMessage {
    record: Arc<MessageRecord>,
    body: Option<CachedBody>,
    /// [`posthouse_runtime::clock::uptime_ms`] at its commit.
    since_ms: u64,
}

impl RecentCache {
    fn new(bytes_max: usize) -> Self {
        Self { messages: BTreeMap::new(), bytes: 0, bytes_max }
    }

    /// Adds a message if there is room. `now_ms` is [`posthouse_runtime::clock::uptime_ms`].
    pub(in crate::spool) fn insert(&mut self, record: Arc<MessageRecord>, body: CachedBody, now_ms: u64) {
        let (id, kept) = (record.id, CachedMessage { record, body: Some(body), since_ms: now_ms });
        self.evict_old(now_ms, EVICTED_PER_INSERT);
        let size = kept.size();
        while self.bytes + size > self.bytes_max {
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
        self.bytes * steps / self.bytes_max
    }

    /// Takes the content of a message to send it. A later reader gets it from disk.
    pub(super) fn take_body(&mut self, id: MessageId) -> Option<(Arc<MessageRecord>, CachedBody)> {
        let kept = self.messages.get_mut(&id)?;
        let body = kept.body.take()?;
        self.bytes -= body.capacity;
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
        let body = self.body.as_ref().map_or(0, |body| body.capacity);
        body + MESSAGE_BYTES + self.record.recipients.len() * RECIPIENT_BYTES
    }
}

/// The cache that the committer fills and deliveries read.
pub(in crate::spool) struct SharedRecentCache {
    messages: Mutex<RecentCache>,
    /// Room for chunks of [`ArrivingBody`].
    arriving: Arc<Semaphore>,
}

impl SharedRecentCache {
    pub(in crate::spool) fn new(memory: MemoryPlan) -> Self {
        let messages = Mutex::new(RecentCache::new(memory.scale(BYTES_MAX)));
        Self { messages, arriving: Arc::new(Semaphore::new(memory.scale(ARRIVING_CHUNKS_MAX))) }
    }

    /// Evicts the messages that are too old. Blocking.
    pub(in crate::spool) fn evict_all_old(&self) {
        while self.lock().evict_old(posthouse_runtime::clock::uptime_ms(), EVICTED_AT_ONCE) {}
    }

    /// Leaves no room for arriving messages until the result is dropped.
    #[cfg(test)]
    pub(in crate::spool) fn take_all_room(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.arriving).try_acquire_many_owned(self.arriving.available_permits() as u32).ok()
    }

    pub(in crate::spool) fn lock(&self) -> MutexGuard<'_, RecentCache> {
        self.messages.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::super::record::BodyHasher;
    use super::*;
    use crate::spool::tests::new_message;

    fn body(chunk: Vec<u8>) -> CachedBody {
        let mut body = CachedBody::default();
        body.push(chunk);
        body
    }

    #[test]
    fn arriving_messages_are_kept_whole_or_not_at_all() {
        let cache = SharedRecentCache::new(MemoryPlan::default());
        let arrive = |chunks: usize| {
            let mut arriving = ArrivingBody::default();
            (0..chunks as u32).for_each(|number| assert_eq!(arriving.keep(&cache, number, vec![7]), [7][..]));
            (arriving.take().chunks.len(), arriving)
        };
        assert_eq!(arrive(MESSAGE_CHUNKS_MAX + 2).0, 0, "too large");
        let mut all: Vec<_> =
            (0..ARRIVING_CHUNKS_MAX / MESSAGE_CHUNKS_MAX).map(|_| arrive(MESSAGE_CHUNKS_MAX)).collect();
        assert!(all.iter().all(|(kept, _)| *kept == MESSAGE_CHUNKS_MAX));
        assert_eq!(arrive(MESSAGE_CHUNKS_MAX).0, 0, "no room");
        all.pop();
        assert_eq!(arrive(MESSAGE_CHUNKS_MAX).0, MESSAGE_CHUNKS_MAX);
    }

    #[test]
    fn content_is_taken_once_and_the_record_stays() {
        let (mut recent, id) = (RecentCache::new(BYTES_MAX), MessageId(7));
        let record =
            Arc::new(MessageRecord::new(id, (1, 1), new_message(&["a@x.example"]), BodyHasher::new().finish(1)));
        recent.insert(Arc::clone(&record), body(b"message".to_vec()), 0);
        assert_eq!(recent.take_body(id), Some((Arc::clone(&record), body(b"message".to_vec()))));
        assert_eq!(recent.take_body(id), None);
        assert_eq!(recent.remove(id), Some(record));
        assert_eq!((recent.remove(id), recent.bytes), (None, 0));
    }

    #[test]
    fn held_messages_do_not_fill_the_cache() {
        let mut recent = RecentCache::new(BYTES_MAX);
        let insert = |recent: &mut RecentCache, number, now_ms| {
            let record = MessageRecord::new(
                MessageId(number),
                (1, 1),
                new_message(&["a@x.example"]),
                BodyHasher::new().finish(1),
            );
            recent.insert(Arc::new(record), body(vec![0; 64 * 1024]), now_ms);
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
        let mut recent = RecentCache::new(BYTES_MAX);
        let recipients = vec!["user@partner.example"; 1000];
        for number in 0..1000 {
            let record =
                MessageRecord::new(MessageId(number), (1, 1), new_message(&recipients), BodyHasher::new().finish(1));
            recent.insert(Arc::new(record), body(vec![0; 100]), 0);
        }
        assert_eq!((RecentCache::new(BYTES_MAX).fill_level(24), recent.fill_level(24)), (0, 23));
        let most = BYTES_MAX / (recipients.len() * RECIPIENT_BYTES);
        assert!((most * 9 / 10..=most).contains(&recent.messages.len()), "{}", recent.messages.len());
        for number in 0..1000 {
            recent.remove(MessageId(number));
        }
        assert_eq!(recent.bytes, 0);
    }
}
