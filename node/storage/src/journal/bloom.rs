//! A Bloom filter of names and texts. It never denies what was added, and seldom confirms anything else. Its hashes and
//! bits are stored.

use xxhash_rust::xxh3::xxh3_64;

const BYTES_MAX: usize = 128 << 10;
const BYTES_MIN: usize = 64;
/// Bits for a name. Less than one of a hundred full filters confirms a name that it lacks.
const NAME_BITS: u64 = 6;
/// A text is added as all its pieces of this length, with one bit each, so that any part of it can be looked up.
const PIECE_BYTES: usize = 4;

/// What a filter can have.
#[derive(Debug)]
pub(crate) enum Term {
    /// It is found only as a whole.
    Name(String),
    /// Its parts are found too.
    Text(String),
}

/// A filter that is being filled.
pub(crate) struct BloomFilter {
    bytes: Vec<u8>,
    ones: usize,
}

impl Default for BloomFilter {
    fn default() -> Self {
        Self { bytes: vec![0; BYTES_MAX], ones: 0 }
    }
}

impl BloomFilter {
    pub(crate) fn add(&mut self, term: &Term) {
        term.all_bits(|bit| {
            let (place, mask) = locate(bit, BYTES_MAX);
            self.ones += usize::from(self.bytes[place] & mask == 0);
            self.bytes[place] |= mask;
            true
        });
    }

    pub(super) fn is_full(&self) -> bool {
        self.ones >= BYTES_MAX * 8 * 2 / 5
    }

    /// The stored form. The second half is folded onto the first while at most a quarter of the bits are set.
    pub(super) fn into_bytes(mut self) -> Vec<u8> {
        while self.bytes.len() > BYTES_MIN && self.ones <= self.bytes.len() * 8 / 4 {
            let second = self.bytes.split_off(self.bytes.len() / 2);
            self.bytes.iter_mut().zip(second).for_each(|(byte, other)| *byte |= other);
        }
        self.bytes
    }
}

impl Term {
    /// Whether any filter can deny it.
    pub(crate) fn is_selective(&self) -> bool {
        !matches!(self, Self::Text(text) if text.len() < PIECE_BYTES)
    }

    /// Whether it may have been added to a stored filter.
    pub(crate) fn may_be_in(&self, stored: &[u8]) -> bool {
        !stored.len().is_power_of_two()
            || self.all_bits(|bit| {
                let (place, mask) = locate(bit, stored.len());
                stored[place] & mask != 0
            })
    }

    fn all_bits(&self, mut holds: impl FnMut(u64) -> bool) -> bool {
        match self {
            Self::Name(name) => {
                let hash = xxh3_64(name.as_bytes());
                (0..NAME_BITS).all(|number| holds(hash.wrapping_add(number * (hash >> 32 | 1))))
            }
            Self::Text(text) => text.as_bytes().windows(PIECE_BYTES).all(|piece| holds(xxh3_64(piece))),
        }
    }
}

/// The byte and the mask of a bit, in a filter whose length is a power of two.
fn locate(bit: u64, bytes: usize) -> (usize, u8) {
    ((bit >> 3) as usize & (bytes - 1), 1 << (bit & 7))
}
