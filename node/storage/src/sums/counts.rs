//! Counts by name, and their stored form. A row is the length of the name, the name, a mask of the counts that are not
//! zero, and these counts; all numbers are protobuf's varints.

use std::ops::{Index, IndexMut};

use prost::encoding::{decode_varint, encode_varint};

use super::names::Names;

/// Deliveries are counted by the first of these times that they have not exceeded.
pub const DELIVERY_BOUNDS_MS: [u64; 10] =
    [100, 500, 1_000, 2_000, 5_000, 10_000, 60_000, 600_000, 3_600_000, 86_400_000];
/// Stands for the names beyond a limit. No real name is this, because it is not UTF-8.
pub const OTHER: &[u8] = &[0xff];
const NAME_BYTES_MAX: usize = 320;
const FIRST_BOUND: usize = Count::DeliveryMs as usize + 1;

/// The order is stored.
#[derive(Clone, Copy, Debug)]
pub enum Count {
    Messages,
    MessagesWithTls,
    Recipients,
    Bytes,
    Delivered,
    DeliveredWithTls,
    Failed,
    Refused,
    RefusedWithTls,
    /// Of all delivered recipients together.
    DeliveryMs,
    /// Follows the counts of [`DELIVERY_BOUNDS_MS`].
    MessagesWithTls13 = 10 + DELIVERY_BOUNDS_MS.len() as isize,
    /// TLS 1.0 and 1.1.
    MessagesWithOldTls,
}

/// A number for each [`Count`] and each of [`DELIVERY_BOUNDS_MS`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counts([u64; Count::MessagesWithOldTls as usize + 1]);

impl Counts {
    #[must_use]
    pub fn of<const N: usize>(values: [(Count, u64); N]) -> Self {
        let mut counts = Self::default();
        values.into_iter().for_each(|(count, value)| counts[count] = value);
        counts
    }

    /// One recipient that got its message after `took_ms`.
    #[must_use]
    pub fn delivery(took_ms: u64, is_tls: bool) -> Self {
        let mut counts =
            Self::of([(Count::Delivered, 1), (Count::DeliveredWithTls, is_tls.into()), (Count::DeliveryMs, took_ms)]);
        if let Some(bound) = DELIVERY_BOUNDS_MS.iter().position(|bound_ms| took_ms <= *bound_ms) {
            counts.0[FIRST_BOUND + bound] = 1;
        }
        counts
    }

    /// The recipients that were delivered within each of [`DELIVERY_BOUNDS_MS`].
    pub fn delivered_within(&self) -> impl Iterator<Item = u64> {
        self.0[FIRST_BOUND..].iter().take(DELIVERY_BOUNDS_MS.len()).scan(0_u64, |sum, count| {
            *sum = sum.saturating_add(*count);
            Some(*sum)
        })
    }

    pub fn add(&mut self, other: &Self) {
        self.0.iter_mut().zip(&other.0).for_each(|(sum, count)| *sum = sum.wrapping_add(*count));
    }

    /// Adds the counts with which `page` begins, and takes them from it. Counts of later versions are skipped.
    fn add_stored(&mut self, page: &mut &[u8]) -> Option<()> {
        let mut mask = decode_varint(page).ok()?;
        while mask != 0 {
            let value = decode_varint(page).ok()?;
            if let Some(count) = self.0.get_mut(mask.trailing_zeros() as usize) {
                *count = count.wrapping_add(value);
            }
            mask &= mask - 1;
        }
        Some(())
    }

    fn encode(&self, name: &[u8], out: &mut Vec<u8>) {
        encode_varint(name.len() as u64, out);
        out.extend_from_slice(name);
        let mut mask = self.0.iter().rev().fold(0, |mask, count| mask << 1 | u64::from(*count > 0));
        encode_varint(mask, out);
        while mask != 0 {
            encode_varint(self.0[mask.trailing_zeros() as usize], out);
            mask &= mask - 1;
        }
    }
}

impl Index<Count> for Counts {
    type Output = u64;

    fn index(&self, count: Count) -> &u64 {
        &self.0[count as usize]
    }
}

impl IndexMut<Count> for Counts {
    fn index_mut(&mut self, count: Count) -> &mut u64 {
        &mut self.0[count as usize]
    }
}

/// Counts by name, in the order in which the names came.
#[derive(Debug, Default)]
pub struct Table {
    names: Names,
    /// In the order of `names`.
    counts: Vec<Counts>,
    /// The place of the last name, which mostly comes again.
    last: usize,
}

impl Table {
    pub fn rows(&self) -> impl Iterator<Item = (&[u8], &Counts)> {
        self.names.iter().zip(&self.counts)
    }

    /// The counts of a name, or of [`OTHER`] if the table has `names_max` other names.
    pub(super) fn row(&mut self, name: &[u8], names_max: usize) -> &mut Counts {
        if self.names.get(self.last) != Some(name) {
            self.last = self.place(name, names_max);
        }
        &mut self.counts[self.last]
    }

    /// Adds the rows of a page, with the limit of [`Table::row`].
    pub(super) fn add_page(&mut self, mut page: &[u8], names_max: usize) {
        while let Some(name) = take_name(&mut page) {
            let place = self.place(name, names_max);
            if self.counts[place].add_stored(&mut page).is_none() {
                return;
            }
        }
    }

    fn place(&mut self, name: &[u8], names_max: usize) -> usize {
        let name = &name[..name.len().min(NAME_BYTES_MAX)];
        let Some(place) = self.names.find_or_add(name, names_max) else { return self.place(OTHER, usize::MAX) };
        if place == self.counts.len() {
            self.counts.push(Counts::default());
        }
        place
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        self.rows().for_each(|(name, counts)| counts.encode(name, out));
    }
}

/// The rows of a page.
pub(super) fn decode(mut page: &[u8]) -> impl Iterator<Item = (&[u8], Counts)> {
    std::iter::from_fn(move || {
        let name = take_name(&mut page)?;
        let mut counts = Counts::default();
        counts.add_stored(&mut page)?;
        Some((name, counts))
    })
}

fn take_name<'a>(page: &mut &'a [u8]) -> Option<&'a [u8]> {
    page.first()?;
    let length = usize::try_from(decode_varint(page).ok()?).ok()?;
    page.split_off(..length)
}

/// A page with `more` added to it.
pub(super) fn added(page: &[u8], more: Vec<(&[u8], &Counts)>) -> Vec<u8> {
    let mut rows: Vec<_> = decode(page).collect();
    for (name, counts) in more {
        match rows.iter_mut().find(|(known, _)| *known == name) {
            Some((_, known)) => known.add(counts),
            None => rows.push((name, counts.clone())),
        }
    }
    let mut out = Vec::with_capacity(page.len() + 64);
    rows.iter().for_each(|(name, counts)| counts.encode(name, &mut out));
    out
}
