//! Divides the address space into segments, each owned by the smallest range around it. Built once per change of the
//! state, searched for every connection and every `MAIL`.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use super::steps::{StepsU32, StepsU64};

/// The expiry of a range that never expires.
pub(in crate::connector) const NEVER: i64 = i64::MAX;

/// Marks a segment outside all ranges, and its owner.
const NO_RANGE: u32 = u32::MAX;
/// The mark of such a segment. It refers to a grant like any other, so that a lookup needs no branch, which would often
/// be mispredicted.
const MARK_NONE: u8 = 0;
/// The mark of a segment whose grant is not one of the common ones.
const MARK_RARE: u8 = u8::MAX;

/// An address as a number, with its search structure.
pub(in crate::connector) trait Bits: Copy + Ord + std::ops::Sub<Output = Self> {
    /// The search structure.
    type Index: Index<Self> + std::fmt::Debug;
    /// The first address.
    const MIN: Self;
    /// The last address.
    const MAX: Self;
    /// The next address.
    fn successor(self) -> Option<Self>;
    /// The address before.
    fn predecessor(self) -> Self;
}

/// A sorted list of the first address of each segment, with its mark.
pub(in crate::connector) trait Index<K> {
    /// Builds from sorted first addresses, beginning with the lowest address.
    fn build(starts: impl ExactSizeIterator<Item = (K, u8)> + Clone) -> Self;
    /// The segment that `key` is in, and its mark.
    fn find(&self, key: K) -> (usize, u8);
    /// The first address of a segment.
    fn start(&self, segment: usize) -> Option<K>;
    /// Size in octets.
    fn bytes(&self) -> usize;
}

macro_rules! bits {
    ($($int:ty => $index:ty),+) => {
        $(impl Bits for $int {
            type Index = $index;
            const MIN: Self = <$int>::MIN;
            const MAX: Self = <$int>::MAX;
            fn successor(self) -> Option<Self> {
                self.checked_add(1)
            }
            fn predecessor(self) -> Self {
                self.saturating_sub(1)
            }
        })+
    };
}
bits!(u32 => StepsU32, u128 => Halves);

impl Index<u32> for StepsU32 {
    fn build(starts: impl ExactSizeIterator<Item = (u32, u8)> + Clone) -> Self {
        Self::build(starts)
    }
    #[inline(always)]
    fn find(&self, key: u32) -> (usize, u8) {
        self.find(key)
    }
    fn start(&self, segment: usize) -> Option<u32> {
        self.key(segment)
    }
    fn bytes(&self) -> usize {
        self.bytes()
    }
}

/// First addresses of 128 bits, searched by their upper halves, in which networks differ. The lower halves matter only
/// if the address is in the same /64.
#[derive(Debug)]
pub(in crate::connector) struct Halves {
    upper: StepsU64,
    lower: Box<[u64]>,
}

impl Index<u128> for Halves {
    fn build(starts: impl ExactSizeIterator<Item = (u128, u8)> + Clone) -> Self {
        Self {
            lower: starts.clone().map(|(start, _)| start as u64).collect(),
            upper: StepsU64::build(starts.map(|(start, mark)| ((start >> 64) as u64, mark))),
        }
    }

    #[inline]
    fn find(&self, key: u128) -> (usize, u8) {
        let (upper, lower) = ((key >> 64) as u64, key as u64);
        let (place, mark) = self.upper.find(upper);
        if self.upper.key(place) != Some(upper) || self.lower.get(place).is_none_or(|start| *start <= lower) {
            return (place, mark);
        }
        // Several segments start in this /64: search among them, or take the one before.
        let first = upper.checked_sub(1).map_or(0, |before| self.upper.find(before).0 + 1);
        let run = self.lower.get(first..place).unwrap_or_default();
        let place = (first + run.partition_point(|start| *start <= lower)).saturating_sub(1);
        (place, self.upper.mark(place))
    }

    fn start(&self, segment: usize) -> Option<u128> {
        Some(u128::from(self.upper.key(segment)?) << 64 | u128::from(*self.lower.get(segment)?))
    }

    fn bytes(&self) -> usize {
        self.upper.bytes() + size_of_val(&*self.lower)
    }
}

/// The owner and expiry of a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::connector) struct Grant {
    /// Index of the connector.
    pub(super) owner: u32,
    /// Unix milliseconds, or [`NEVER`].
    pub(in crate::connector) expires_at_ms: i64,
}

impl Grant {
    /// No grant.
    const NONE: Self = Self { owner: NO_RANGE, expires_at_ms: NEVER };
}

/// A [`Grant`] in eight octets: 20 bits for the owner, 44 for the milliseconds. Times after the year 2527 count as
/// never.
#[derive(Clone, Copy, Debug)]
struct Packed(u64);

const EXPIRY_BITS: u32 = 44;
const EXPIRY_MASK: u64 = (1 << EXPIRY_BITS) - 1;
/// Number of owners that fit into a [`Packed`].
pub(super) const OWNERS_MAX: u32 = 1 << (u64::BITS - EXPIRY_BITS);

impl Packed {
    fn of(grant: Grant) -> Self {
        // Times before 1970 become 0; both have expired.
        let expiry = u64::try_from(grant.expires_at_ms.max(0)).unwrap_or(EXPIRY_MASK).min(EXPIRY_MASK);
        Self(u64::from(grant.owner) << EXPIRY_BITS | expiry)
    }

    fn grant(self) -> Grant {
        let expiry = self.0 & EXPIRY_MASK;
        let expires_at_ms = if expiry == EXPIRY_MASK { NEVER } else { i64::try_from(expiry).unwrap_or(NEVER) };
        Grant { owner: (self.0 >> EXPIRY_BITS) as u32, expires_at_ms }
    }
}

/// The first segment of a range, and the one after its last.
#[derive(Clone, Copy, Debug)]
struct Extent {
    first: u32,
    end: u32,
}

/// The segments with the smallest range around each.
#[derive(Debug)]
pub(in crate::connector) struct Segments<K: Bits> {
    index: K::Index,
    /// The range of each segment.
    innermost: Box<[u32]>,
    /// The segments of each range.
    extents: Box<[Extent]>,
    /// The mark of each range's grant.
    marks: Box<[u8]>,
    /// Grants with a mark: [`Grant::NONE`] and the first 254.
    common: Vec<Grant>,
    /// The grant of each range; empty if all grants have a mark.
    rare: Box<[Packed]>,
}

/// An input range: its ends, owner and expiry.
pub(in crate::connector) type Given<K> = ((K, K), u32, i64);

impl<K: Bits> Segments<K> {
    /// Builds from `((first, last), owner, expiry)` with first ≤ last. Ranges may overlap in any way; of equal size,
    /// the smaller owner and then the first one wins. Takes O(n log n), about O(n) if sorted.
    pub(in crate::connector) fn build(ranges: impl Iterator<Item = Given<K>>) -> Self {
        let mut ranges: Vec<Given<K>> = ranges.filter(|(_, owner, _)| *owner < OWNERS_MAX).collect();
        // Indexes have 32 bits and a range may need two segments. More ranges would not fit into memory, but must not
        // overflow.
        ranges.truncate((NO_RANGE / 2 - 1) as usize);
        ranges.sort_by_key(|((first, _), ..)| *first);

        let mut ends: Vec<(K, u32)> =
            (0_u32..).zip(&ranges).filter_map(|(range, ((_, last), ..))| Some((last.successor()?, range))).collect();
        ends.sort_unstable();
        let (starts, extents) = cut(&ranges, &ends);
        drop(ends);
        let (marks, common, rare) = grants(&ranges);
        let innermost = innermost(&ranges, &starts);
        drop(ranges);
        let mark = |range: &u32| marks.get(*range as usize).copied().unwrap_or(MARK_NONE);
        let index = K::Index::build(starts.iter().copied().zip(innermost.iter().map(mark)));
        Self { index, innermost, extents, marks, common, rare }
    }

    /// The segment of `key` and the grant of the smallest range around it. Without such a range, the owner is
    /// [`OWNERS_MAX`] or above.
    #[inline(always)]
    pub(in crate::connector) fn find(&self, key: K) -> (u32, Grant) {
        let (segment, mark) = self.index.find(key);
        let grant = match self.common.get(usize::from(mark)) {
            Some(grant) => *grant,
            None => self.rare_grant(segment),
        };
        (segment as u32, grant)
    }

    #[cold]
    fn rare_grant(&self, segment: usize) -> Grant {
        let range = self.innermost.get(segment).map_or(usize::MAX, |range| *range as usize);
        self.rare.get(range).map_or(Grant::NONE, |packed| packed.grant())
    }

    /// The ends of the smallest range around a segment.
    pub(super) fn ends_at(&self, segment: u32) -> Option<(K, K)> {
        let range = *self.innermost.get(segment as usize)?;
        self.extents.get(range as usize).map(|extent| self.ends(*extent))
    }

    fn ends(&self, extent: Extent) -> (K, K) {
        let first = self.index.start(extent.first as usize).unwrap_or(K::MIN);
        let last = self.index.start(extent.end as usize).map_or(K::MAX, |after| after.predecessor());
        (first, last)
    }

    /// All ranges with their grants.
    pub(in crate::connector) fn ranges(&self) -> impl Iterator<Item = ((K, K), Grant)> {
        self.extents.iter().enumerate().filter_map(|(range, extent)| Some((self.ends(*extent), self.grant_of(range)?)))
    }

    fn grant_of(&self, range: usize) -> Option<Grant> {
        match self.common.get(usize::from(*self.marks.get(range)?)) {
            Some(grant) => Some(*grant),
            None => Some(self.rare.get(range)?.grant()),
        }
    }

    /// The grant of the smallest range around a segment that has not expired at `now_ms`. Takes up to O(n), so use it
    /// only where the range of [`Self::find`] has expired.
    pub(super) fn unexpired(&self, segment: u32, now_ms: i64) -> Option<Grant> {
        // Extents are sorted by their first segment, so the last ones that begin before `segment` are the smallest. Of
        // those that begin together, each may be the smallest.
        let begun = self.extents.partition_point(|extent| extent.first <= segment);
        let mut found: Option<(Extent, Grant)> = None;
        for (range, extent) in self.extents.iter().enumerate().take(begun).rev() {
            if found.is_some_and(|(smaller, _)| smaller.first > extent.first) {
                break;
            }
            if extent.end <= segment || found.is_some_and(|(smaller, _)| smaller.end <= extent.end) {
                continue;
            }
            if let Some(grant) = self.grant_of(range).filter(|grant| grant.expires_at_ms > now_ms) {
                found = Some((*extent, grant));
            }
        }
        found.map(|(_, grant)| grant)
    }

    /// Size in octets.
    pub(in crate::connector) fn bytes(&self) -> usize {
        self.index.bytes()
            + size_of_val(&*self.innermost)
            + size_of_val(&*self.extents)
            + size_of_val(&*self.marks)
            + size_of_val(&*self.rare)
            + self.common.capacity() * size_of::<Grant>()
    }

    pub(in crate::connector) fn len(&self) -> usize {
        self.extents.len()
    }

    #[cfg(test)]
    pub(in crate::connector) fn segments(&self) -> usize {
        self.innermost.len()
    }
}

/// The first address of each segment, and the segments of each range. Expects ranges sorted by first address, and
/// sorted ends.
fn cut<K: Bits>(ranges: &[Given<K>], ends: &[(K, u32)]) -> (Vec<K>, Box<[Extent]>) {
    let mut starts: Vec<K> = Vec::with_capacity(ranges.len() + ends.len() + 1);
    let mut extents = vec![Extent { first: 0, end: 0 }; ranges.len()];
    starts.push(K::MIN);
    let (mut next_first, mut next_end) = (0, 0);
    loop {
        let first = ranges.get(next_first).map(|((first, _), ..)| *first);
        let end = ends.get(next_end).map(|(end, _)| *end);
        let Some(key) = first.into_iter().chain(end).min() else { break };
        if starts.last() != Some(&key) {
            starts.push(key);
        }
        let segment = (starts.len() - 1) as u32;
        while ranges.get(next_first).is_some_and(|((first, _), ..)| *first == key) {
            extents[next_first].first = segment;
            next_first += 1;
        }
        while let Some((_, range)) = ends.get(next_end).filter(|(end, _)| *end == key) {
            extents[*range as usize].end = segment;
            next_end += 1;
        }
    }
    // Ranges up to the highest address end after the last segment.
    for (extent, ((_, last), ..)) in extents.iter_mut().zip(ranges) {
        if last.successor().is_none() {
            extent.end = starts.len() as u32;
        }
    }
    (starts, extents.into_boxed_slice())
}

/// Assigns marks to the first distinct grants; if there are more, stores all grants.
fn grants<K: Bits>(ranges: &[Given<K>]) -> (Box<[u8]>, Vec<Grant>, Box<[Packed]>) {
    let mut known: BTreeMap<Grant, u8> = BTreeMap::new();
    let mut common: Vec<Grant> = vec![Grant::NONE];
    let mut last: Option<(Grant, u8)> = None;
    let mut overflow = false;
    let marks = ranges
        .iter()
        .map(|(_, owner, expires_at_ms)| {
            let grant = Grant { owner: *owner, expires_at_ms: *expires_at_ms };
            if let Some((same, mark)) = last
                && same == grant
            {
                return mark;
            }
            let mark = match known.get(&grant) {
                Some(mark) => *mark,
                None if common.len() < usize::from(MARK_RARE) => {
                    let mark = common.len() as u8;
                    common.push(grant);
                    known.insert(grant, mark);
                    mark
                }
                None => {
                    overflow = true;
                    MARK_RARE
                }
            };
            last = Some((grant, mark));
            mark
        })
        .collect();
    let packed =
        |(_, owner, expires_at_ms): &Given<K>| Packed::of(Grant { owner: *owner, expires_at_ms: *expires_at_ms });
    let rare = if overflow { ranges.iter().map(packed).collect() } else { Box::default() };
    common.shrink_to_fit();
    (marks, common, rare)
}

/// Finds the smallest range of each segment in one sweep, with the open ranges in a heap.
fn innermost<K: Bits>(ranges: &[Given<K>], starts: &[K]) -> Box<[u32]> {
    let mut open = BinaryHeap::new();
    let mut upcoming = (0_u32..).zip(ranges).peekable();
    starts
        .iter()
        .map(|start| {
            while let Some((range, ((first, last), owner, _))) =
                upcoming.next_if(|(_, ((first, _), ..))| first <= start)
            {
                open.push(Reverse((*last - *first, *owner, range)));
            }
            while let Some(Reverse((.., range))) = open.peek() {
                if ranges[*range as usize].0.1 >= *start {
                    return *range;
                }
                open.pop();
            }
            NO_RANGE
        })
        .collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_smallest_of_any_ranges_is_found(list in prop::collection::vec((0_u8..64, 0_u8..64), 0..20)) {
            // Includes ranges that the state would refuse, because the result must not depend on the order of
            // insertion.
            let list: Vec<(u32, u32)> = list.into_iter().map(|(a, b)| (a.min(b).into(), a.max(b).into())).collect();
            let segments = Segments::build(list.iter().map(|ends| (*ends, 0, NEVER)));
            prop_assert!(segments.segments() <= 2 * list.len() + 1);
            for key in 0..70_u32 {
                let expected = list.iter().filter(|(a, b)| (*a..=*b).contains(&key)).map(|(a, b)| b - a).min();
                let (segment, grant) = segments.find(key);
                let found = segments.ends_at(segment);
                prop_assert_eq!(found.is_none(), grant == Grant::NONE);
                prop_assert_eq!(found.map(|(a, b)| b - a), expected);
                prop_assert!(found.is_none_or(|ends| list.contains(&ends)));
            }
        }

        #[test]
        fn six_is_searched_by_halves_and_finds_the_same(
            list in prop::collection::vec((0_u128..4, 0_u128..5, 0_u128..4, 0_u128..5), 0..25),
        ) {
            // Few networks, few hosts, and the extreme values of each half, so that many ranges share a network.
            let lower = |n: u128| [0, 1, 2, u128::from(u64::MAX) - 1, u128::from(u64::MAX)][n as usize];
            let list: Vec<(u128, u128)> = list
                .into_iter()
                .map(|(a, b, c, d)| (a << 64 | lower(b), c << 64 | lower(d)))
                .map(|(a, b)| (a.min(b), a.max(b)))
                .collect();
            let segments = Segments::build(list.iter().map(|ends| (*ends, 0, NEVER)));
            for network in 0..5_u128 {
                for host in [0, 1, 2, 3, u128::from(u64::MAX) - 2, u128::from(u64::MAX) - 1, u128::from(u64::MAX)] {
                    let key = network << 64 | host;
                    let expected = list.iter().filter(|(a, b)| (*a..=*b).contains(&key)).map(|(a, b)| b - a).min();
                    let found = segments.ends_at(segments.find(key).0);
                    prop_assert_eq!(found.map(|(a, b)| b - a), expected, "{:x}", key);
                }
            }
        }

        #[test]
        fn a_packed_grant_is_the_grant(owner in 0..OWNERS_MAX, at in prop_oneof![Just(NEVER), 0_i64..(1 << 43)]) {
            let grant = Grant { owner, expires_at_ms: at };
            prop_assert_eq!(Packed::of(grant).grant(), grant);
        }
    }

    #[test]
    fn more_grants_than_marks_still_work() {
        let given: Vec<Given<u32>> = (0..1000_u32).map(|n| ((n * 10, n * 10 + 3), n % 300, i64::from(n) + 1)).collect();
        let segments = Segments::build(given.iter().copied());
        assert_eq!(segments.len(), given.len());
        for (ends, owner, expires_at_ms) in &given {
            let (segment, grant) = segments.find(ends.0 + 1);
            assert_eq!(
                (segments.ends_at(segment), grant),
                (Some(*ends), Grant { owner: *owner, expires_at_ms: *expires_at_ms })
            );
            assert_eq!(segments.find(ends.1 + 1).1, Grant::NONE);
        }
        let listed: Vec<Given<u32>> =
            segments.ranges().map(|(ends, grant)| (ends, grant.owner, grant.expires_at_ms)).collect();
        assert_eq!(listed, given);
    }

    #[test]
    fn what_expired_before_time_began_has_expired() {
        assert_eq!(Packed::of(Grant { owner: 1, expires_at_ms: -5 }).grant().expires_at_ms, 0);
    }
}
