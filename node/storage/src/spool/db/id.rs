//! Message ids: unique in the cluster, ordered by time, and short enough to read over the telephone.

use std::fmt;
use std::str::FromStr;
use std::sync::{Mutex, PoisonError};

use serde::{Deserialize, Serialize};

/// 2024-01-01T00:00:00Z in Unix milliseconds. 41 bits from here last until 2093.
const EPOCH_MS: i64 = 1_704_067_200_000;
const NODE_BITS: u32 = 10;
const NODE_PART: u64 = (1 << NODE_BITS) - 1;
const SEQUENCE_BITS: u32 = 12;
const SEQUENCE_MAX: u64 = (1 << SEQUENCE_BITS) - 1;
const TICK_MAX: u64 = (1 << 41) - 1;
/// How far the ids of a start may jump while the clock is behind the ids on disk.
const SKIPPED_MS_MAX: u64 = 4_000;
/// Crockford's Base32: without I, L, O and U.
const ALPHABET: &[u8; 32] = b"0123456789ABCDEFGHJKMNPQRSTVWXYZ";
const TEXT_LEN: usize = 13;

/// A message id: 41 bits of milliseconds since 2024, 10 bits of node id, 12 bits of sequence.
///
/// Shown as 13 characters of Crockford's Base32. The reply to the end of mail data gives the same number in decimal as
/// `InternalId`. On one node, ids are in the order in which messages began to arrive.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct MessageId(pub u64);

/// The text is no message id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not a message id: 13 characters of 0-9 and A-Z without I, L, O, U are expected")]
pub struct MessageIdError;

impl MessageId {
    /// When the id was made, in Unix milliseconds.
    #[must_use]
    pub fn made_at_ms(self) -> i64 {
        let tick = self.0 >> (NODE_BITS + SEQUENCE_BITS);
        EPOCH_MS.saturating_add(i64::try_from(tick).unwrap_or(i64::MAX))
    }

    /// Whether the node with this id made it. Members of one cluster never share that part of an id.
    pub(super) fn is_from(self, node_id: u64) -> bool {
        (self.0 >> SEQUENCE_BITS) & NODE_PART == node_id & NODE_PART
    }

    /// The smallest id that a message begun at `at_ms` can have.
    #[must_use]
    pub fn first_at(at_ms: i64) -> Self {
        Self(tick_of(at_ms) << (NODE_BITS + SEQUENCE_BITS))
    }
}

impl fmt::Display for MessageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = [0u8; TEXT_LEN];
        let mut rest = self.0;
        for place in text.iter_mut().rev() {
            *place = ALPHABET[(rest & 31) as usize];
            rest >>= 5;
        }
        f.pad(std::str::from_utf8(&text).map_err(|_| fmt::Error)?)
    }
}

impl fmt::Debug for MessageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Accepts what people type: lower case, hyphens, and I, L and O for the digits they resemble. Also accepts the decimal
/// `InternalId`.
impl FromStr for MessageId {
    type Err = MessageIdError;

    fn from_str(text: &str) -> Result<Self, MessageIdError> {
        if text.len() > TEXT_LEN
            && !text.starts_with('0')
            && let Ok(number) = text.parse()
        {
            return Ok(Self(number));
        }
        let mut value: u64 = 0;
        let mut places = 0;
        for byte in text.bytes().filter(|byte| *byte != b'-') {
            let byte = match byte.to_ascii_uppercase() {
                b'O' => b'0',
                b'I' | b'L' => b'1',
                other => other,
            };
            let digit = ALPHABET.iter().position(|character| *character == byte).ok_or(MessageIdError)?;
            // 13 characters hold 65 bits, so the first may only be 0 to F.
            if value >> 59 != 0 {
                return Err(MessageIdError);
            }
            value = (value << 5) | digit as u64;
            places += 1;
        }
        if places == TEXT_LEN { Ok(Self(value)) } else { Err(MessageIdError) }
    }
}

impl From<MessageId> for String {
    fn from(id: MessageId) -> Self {
        id.to_string()
    }
}

impl TryFrom<String> for MessageId {
    type Error = MessageIdError;

    fn try_from(text: String) -> Result<Self, MessageIdError> {
        text.parse()
    }
}

/// Makes ids that always grow, also after the clock is set back.
#[derive(Debug)]
pub(in crate::spool) struct IdSource {
    node: u64,
    last: Mutex<(u64, u64)>,
}

impl IdSource {
    /// Makes ids for `node_id`, all later than `newest`, the last one found on disk. That may be an id of another node,
    /// whose sequence says nothing about this node's.
    pub(in crate::spool) fn new(node_id: u64, newest: Option<MessageId>, now_ms: i64) -> Self {
        let (tick, now) = (newest.map_or(0, |id| tick_of(id.made_at_ms())), tick_of(now_ms));
        // A clock was far ahead. A former disk of this node may have gone on from the same id.
        let skipped = if tick > now + SKIPPED_MS_MAX { now % SKIPPED_MS_MAX } else { 0 };
        Self { node: node_id & NODE_PART, last: Mutex::new((tick + skipped, SEQUENCE_MAX)) }
    }

    /// Makes all later ids greater than `id`.
    pub(in crate::spool) fn pass(&self, id: MessageId) {
        let (mut last, tick) = (self.last.lock().unwrap_or_else(PoisonError::into_inner), tick_of(id.made_at_ms()));
        if tick > last.0 || tick == last.0 && !id.is_from(self.node) {
            *last = (tick, SEQUENCE_MAX);
        }
    }

    pub(in crate::spool) fn next(&self, now_ms: i64) -> MessageId {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        let tick = tick_of(now_ms);
        *last = match *last {
            (before, _) if tick > before => (tick, 0),
            (before, SEQUENCE_MAX) => (before + 1, 0),
            (before, sequence) => (before, sequence + 1),
        };
        let (tick, sequence) = *last;
        MessageId((tick << (NODE_BITS + SEQUENCE_BITS)) | (self.node << SEQUENCE_BITS) | sequence)
    }
}

fn tick_of(at_ms: i64) -> u64 {
    u64::try_from(at_ms.saturating_sub(EPOCH_MS)).unwrap_or(0).min(TICK_MAX)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const NOW: i64 = 1_795_000_000_000;

    #[test]
    fn an_id_parses_from_its_text() {
        for value in [0, 1, 31, 32, 0x7FFF_FFFF_FFFF_FFFF, u64::MAX] {
            let id = MessageId(value);
            assert_eq!(id.to_string().len(), TEXT_LEN);
            assert_eq!(id.to_string().parse::<MessageId>().unwrap(), id);
            assert_eq!(id.to_string().to_lowercase().parse::<MessageId>().unwrap(), id);
            assert!(id.0 < 1 << 44 || id.0.to_string().parse::<MessageId>().unwrap() == id, "as the reply gave it");
        }
        assert!("".parse::<MessageId>().is_err());
        assert!("ZZZZZZZZZZZZZ".parse::<MessageId>().is_err());
        assert!("00000000000000".parse::<MessageId>().is_err());
        assert!("000000000000U".parse::<MessageId>().is_err());
    }

    #[test]
    fn ids_grow_when_the_clock_goes_back() {
        let source = IdSource::new(3, None, NOW);
        let mut before = source.next(NOW);
        for step in 0..10_000 {
            let next = source.next(NOW - step);
            assert!(next > before);
            before = next;
        }
        let after_restart = IdSource::new(3, Some(before), NOW);
        assert!(after_restart.next(NOW - 60_000) > before);
    }

    #[test]
    fn no_id_is_made_again_after_a_clock_was_ahead() {
        let (own, other) = (IdSource::new(1, None, NOW), IdSource::new(2, None, NOW));
        let made: Vec<MessageId> = (0..3).map(|_| own.next(NOW)).collect();
        let copy = other.next(NOW);
        let after_start = |now_ms| IdSource::new(1, Some(copy), now_ms).next(now_ms);
        for now_ms in [NOW, NOW - 1, NOW - 86_400_000] {
            assert!(after_start(now_ms) > copy && !made.contains(&after_start(now_ms)), "{now_ms}");
        }
        assert_ne!(after_start(NOW - 86_400_000), after_start(NOW - 86_390_000), "two disks of one node");
    }

    #[test]
    fn ids_pass_the_id_of_a_node_whose_clock_is_ahead() {
        let own = IdSource::new(1, None, NOW);
        for ahead_ms in [0, 1, 86_400_000] {
            let (_, taken_over) = (own.next(NOW), IdSource::new(2, None, NOW).next(NOW + ahead_ms));
            own.pass(taken_over);
            assert!(own.next(NOW) > taken_over, "{ahead_ms}");
        }
    }

    #[test]
    fn two_nodes_never_make_the_same_id() {
        let first = IdSource::new(1, None, NOW);
        let second = IdSource::new(2, None, NOW);
        for _ in 0..5_000 {
            assert_ne!(first.next(NOW), second.next(NOW));
        }
    }

    #[test]
    fn an_id_contains_its_time() {
        let id = IdSource::new(7, None, NOW).next(NOW);
        assert_eq!(id.made_at_ms(), NOW);
        assert!(MessageId::first_at(NOW) <= id);
        assert!(MessageId::first_at(NOW + 1) > id);
    }
}
