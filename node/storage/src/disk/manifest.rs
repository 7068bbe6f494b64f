//! Finds damage in the synced part of a RocksDB MANIFEST. RocksDB takes a record that seems longer than the file, or
//! that seems to belong to an older one, for the end of the MANIFEST (db/log_reader.cc, `ReadPhysicalRecord`). So one
//! flipped bit in a length or type makes it silently forget all tables that later records list.

use std::io::{self, Read};

/// Blocks start with a record header (db/log_format.h).
const BLOCK_BYTES: usize = 32 * 1024;
/// Checksum, length and type.
const HEADER_BYTES: usize = 7;
/// The types full, first, middle and last. The others are for recycled files, which a MANIFEST never is.
const TYPES: std::ops::RangeInclusive<u8> = 1..=4;

/// Checks the first `confirmed` bytes and returns where the first damaged record starts. A power cut may have damaged
/// what follows.
pub(super) fn find_damage(manifest: impl Read, confirmed: u64) -> io::Result<Option<u64>> {
    let mut manifest = manifest.take(confirmed);
    let (mut start, mut block) = (0, Vec::with_capacity(BLOCK_BYTES));
    loop {
        block.clear();
        manifest.by_ref().take(BLOCK_BYTES as u64).read_to_end(&mut block)?;
        let mut at = 0;
        // RocksDB fills the end of a block with zeros if no header fits.
        while block.len() - at >= HEADER_BYTES {
            match record_at(&block[at..]) {
                Record::Intact(length) => at += length,
                // The length was confirmed while this record was written.
                Record::CutShort if block.len() < BLOCK_BYTES => return Ok(None),
                Record::CutShort | Record::Damaged => return Ok(Some(start + at as u64)),
            }
        }
        if block.len() < BLOCK_BYTES {
            return Ok(None);
        }
        start += BLOCK_BYTES as u64;
    }
}

enum Record {
    /// With its length in bytes.
    Intact(usize),
    CutShort,
    Damaged,
}

/// The record at the start of `rest`, which has room for a header.
fn record_at(rest: &[u8]) -> Record {
    let [a, b, c, d, low, high, kind, ..] = *rest else { return Record::CutShort };
    // `Unmask` in util/crc32c.h. The checksum covers everything after the length.
    let sum = u32::from_le_bytes([a, b, c, d]).wrapping_sub(0xa282_ead8).rotate_left(15);
    let end = HEADER_BYTES + usize::from(u16::from_le_bytes([low, high]));
    match rest.get(HEADER_BYTES - 1..end) {
        Some(summed) if TYPES.contains(&kind) && crc32c::crc32c(summed) == sum => Record::Intact(end),
        Some(_) => Record::Damaged,
        // If a shorter part of it matches the checksum, only its length is damaged.
        None => {
            let mut so_far = 0;
            let is_whole = rest[HEADER_BYTES - 1..].iter().any(|byte| {
                so_far = crc32c::crc32c_append(so_far, &[*byte]);
                so_far == sum
            });
            if is_whole { Record::Damaged } else { Record::CutShort }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// An intact record of `length` bytes, as db/log_writer.cc writes it.
    fn written(length: usize) -> Vec<u8> {
        let summed = [&[1_u8][..], &vec![7; length - HEADER_BYTES]].concat();
        let sum = crc32c::crc32c(&summed).rotate_right(15).wrapping_add(0xa282_ead8);
        let length = u16::try_from(length - HEADER_BYTES).unwrap();
        [&sum.to_le_bytes()[..], &length.to_le_bytes()[..], &summed[..]].concat()
    }

    #[test]
    fn every_flipped_bit_is_found() {
        let whole = [30, 200, 7, 90].map(written).concat();
        let confirmed = whole.len() as u64;
        assert_eq!(find_damage(&whole[..], confirmed).unwrap(), None);
        for at in 0..whole.len() {
            for bit in 0..8 {
                let mut flipped = whole.clone();
                flipped[at] ^= 1 << bit;
                let found = find_damage(&flipped[..], confirmed).unwrap();
                assert!(found.is_some_and(|found| found <= at as u64), "bit {bit} of byte {at}: {found:?}");
            }
            assert_eq!(find_damage(&whole[..], at as u64).unwrap(), None, "confirmed up to {at}");
            let zeros = [&whole[..at], &[0; 100]].concat();
            assert_eq!(find_damage(&zeros[..], at as u64).unwrap(), None, "the power went at {at}");
        }
    }

    #[test]
    fn padding_at_the_end_of_a_block_is_skipped() {
        let mut two = [written(BLOCK_BYTES - 3), vec![0; 3], written(100)].concat();
        assert_eq!(find_damage(&two[..], two.len() as u64).unwrap(), None);
        two[BLOCK_BYTES + 50] ^= 1;
        assert_eq!(find_damage(&two[..], two.len() as u64).unwrap(), Some(BLOCK_BYTES as u64));
        assert_eq!(find_damage(&two[..], BLOCK_BYTES as u64).unwrap(), None, "it was never confirmed");
    }
}
