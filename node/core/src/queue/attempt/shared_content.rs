//! The content of a large mailing in memory, as its next hops get it. It is read, checked and converted once for all
//! attempts that run at the same time, and freed with the last attempt.

use std::sync::Arc;

use posthouse_runtime::memory::limit_bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::forms::Cached;

/// Content of all mailings of a node. It holds a converted message of the default size limit.
const ROOM_BYTES_MAX: u64 = 64 << 20;
/// The content takes at most this part of the node's memory.
const MEMORY_PART: u64 = 16;
/// Each connection copies the piece that it sends, and the next piece.
const PIECE_BYTES_MAX: usize = 64 * 1024;

/// The memory that is left for the content of mailings.
#[derive(Clone)]
pub(super) struct ContentRoom(Arc<Semaphore>);

impl ContentRoom {
    pub(super) fn of_process() -> Self {
        Self::new(limit_bytes().map_or(ROOM_BYTES_MAX, |limit| ROOM_BYTES_MAX.min(limit / MEMORY_PART)))
    }

    fn new(bytes: u64) -> Self {
        Self(Arc::new(Semaphore::new(usize::try_from(bytes).unwrap_or(0))))
    }

    /// Begins the content of a message that is stored with `length` bytes. `None` if there is no room for it.
    pub(super) fn begin(&self, length: u64) -> Option<SharedContent> {
        let room = Arc::clone(&self.0).try_acquire_many_owned(u32::try_from(length).ok()?).ok()?;
        Some(SharedContent { pieces: Vec::new(), bytes: 0, room })
    }
}

/// A message in one form, without signatures.
pub(super) struct SharedContent {
    pieces: Vec<Box<[u8]>>,
    bytes: usize,
    room: OwnedSemaphorePermit,
}

impl SharedContent {
    /// Adds the next bytes. `None` if a conversion has made the message too large for the room that is left.
    pub(super) fn with(mut self, bytes: &[u8]) -> Option<Self> {
        self.bytes += bytes.len();
        let lacking = u32::try_from(self.bytes.saturating_sub(self.room.num_permits())).ok()?;
        let more = Arc::clone(self.room.semaphore()).try_acquire_many_owned(lacking).ok()?;
        self.room.merge(more);
        self.pieces.extend(bytes.chunks(PIECE_BYTES_MAX).map(Box::from));
        Some(self)
    }

    /// `None` after the last piece.
    pub(super) fn piece(&self, number: usize) -> Option<&[u8]> {
        self.pieces.get(number).map(AsRef::as_ref)
    }
}

impl Cached for Option<Arc<SharedContent>> {
    /// [`ContentRoom`] is its limit.
    fn heap_bytes(&self) -> usize {
        0
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn content_stays_within_the_room_and_gives_it_back() {
        let room = ContentRoom::new(300_000);
        let text: Vec<u8> = (0..200_000_u32).map(|at| (at % 251) as u8).collect();
        let first = room.begin(150_000).unwrap().with(&text[..100_000]).unwrap().with(&text[100_000..]).unwrap();
        let pieces: Vec<&[u8]> = (0..).map_while(|number| first.piece(number)).collect();
        assert!(pieces.concat() == text);

        assert!(room.begin(100_001).is_none(), "the first message has grown");
        assert!(room.begin(100_000).unwrap().with(&text[..100_001]).is_none());
        drop(first);
        assert!(room.begin(300_000).is_some());
    }
}
