//! Prepares damaged write-ahead logs for RocksDB's repair. Logs are recycled, so a wrong checksum may just mark the end
//! of a log. The repair always takes it for the end (db/log_reader.cc, `kBadRecordChecksum`) and would drop everything
//! after one flipped bit. If the rest of a block is zeros, it continues with the next block, and drops writes that have
//! lost a part.

/// Blocks start with a record header (db/log_format.h).
const BLOCK_BYTES: usize = 32 * 1024;
/// Checksum, length, type and log number.
const HEADER_BYTES: usize = 11;

/// Fills each block of log `number` with zeros from its first damaged record on, and clears what an older log left in
/// the file. Returns the number of damaged blocks; a write that a power cut interrupted counts as one.
///
/// Later records in a damaged block are not searched: the damaged length may be wrong, and message content can look
/// like a record.
pub(super) fn blank_damage(log: &mut [u8], number: u64) -> usize {
    // db/log_writer.cc writes only the low 32 bits.
    let number = (number as u32).to_le_bytes();
    // Blocks that end early are damaged if the log continues after them.
    let (mut damaged, mut early) = (0, 0);
    for block in log.chunks_mut(BLOCK_BYTES) {
        let mut at = 0;
        let mut next = record_at(block, number);
        while let Some((length, true)) = next {
            at += length;
            next = record_at(&block[at..], number);
        }
        if at > 0 || next.is_some() {
            damaged += std::mem::take(&mut early);
        }
        if next.is_some() {
            damaged += 1;
        } else if block.len() - at >= HEADER_BYTES {
            // RocksDB fills the end of a block with zeros if no header fits.
            early += 1;
        }
        block[at..].fill(0);
    }
    damaged
}

/// The record at the start of `rest` if its header has log `number`: its length, and whether it is intact.
fn record_at(rest: &[u8], number: [u8; 4]) -> Option<(usize, bool)> {
    let stored = u32::from_le_bytes(*rest.first_chunk()?);
    let length = u16::from_le_bytes(*rest.get(4..)?.first_chunk()?);
    // The types with a log number in the header, which recycled logs use (`recycle_log_file_num`).
    if !matches!(*rest.get(6)?, 5..=8 | 11 | 131) || rest.get(7..HEADER_BYTES)? != number {
        return None;
    }
    let end = HEADER_BYTES + usize::from(length);
    // `Unmask` in util/crc32c.h. The checksum covers everything after the length.
    let sum = stored.wrapping_sub(0xa282_ead8).rotate_left(15);
    Some((end, rest.get(6..end).is_some_and(|summed| crc32c::crc32c(summed) == sum)))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const HALF: usize = BLOCK_BYTES / 2;

    /// An intact record of `length` bytes, as db/log_writer.cc writes it.
    fn written(number: u32, length: usize) -> Vec<u8> {
        let payload = vec![7_u8; length - HEADER_BYTES];
        let summed = [&[5_u8][..], &number.to_le_bytes()[..], &payload[..]].concat();
        let sum = crc32c::crc32c(&summed).rotate_right(15).wrapping_add(0xa282_ead8);
        let length = u16::try_from(payload.len()).unwrap();
        [&sum.to_le_bytes()[..], &length.to_le_bytes()[..], &summed[..]].concat()
    }

    #[test]
    fn only_the_rest_of_a_damaged_block_is_cleared() {
        // Five records of log 9, two in each block, over what log 4 left.
        let whole: Vec<u8> = [9, 9, 9, 9, 9, 4, 4, 4].iter().flat_map(|number| written(*number, HALF)).collect();
        for (flipped, damaged, kept) in [
            (5 * HALF + 100, 0, vec![0, 1, 2, 3, 4]),
            (2 * HALF + 100, 1, vec![0, 1, 4]),
            (3 * HALF + 100, 1, vec![0, 1, 2, 4]),
            (4 * HALF + 100, 1, vec![0, 1, 2, 3]),
            // Damage in the log number. Only the records after it show that the log does not end there.
            (2 * HALF + 7, 1, vec![0, 1, 4]),
            (4 * HALF + 7, 0, vec![0, 1, 2, 3]),
        ] {
            let mut log = whole.clone();
            log[flipped] ^= 1;
            assert_eq!(blank_damage(&mut log, 9), damaged, "flipped at {flipped}");
            let parts = log.chunks(HALF).enumerate().filter(|(_, part)| part.iter().any(|byte| *byte != 0));
            assert_eq!(parts.map(|(place, _)| place).collect::<Vec<_>>(), kept, "flipped at {flipped}");
        }
    }

    #[test]
    fn a_log_may_be_cut_short_anywhere() {
        let whole = written(9, 40);
        for end in 0..whole.len() {
            let mut log = whole[..end].to_vec();
            assert_eq!(blank_damage(&mut log, 9), usize::from(end >= HEADER_BYTES), "cut to {end}");
            assert!(log.iter().all(|byte| *byte == 0), "cut to {end}");
        }
    }
}
