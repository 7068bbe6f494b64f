//! Random numbers from a seed (SplitMix64). Its own few lines, because a library may change its sequence.

use std::cell::RefCell;
use std::ops::RangeInclusive;

thread_local! {
    static DELAYS: RefCell<Random> = const { RefCell::new(Random(0)) };
}

/// Seeds the delays of disks, links and threads.
pub fn seed_delays(seed: u64) {
    DELAYS.set(Random::new(seed));
}

/// A number for such a delay.
#[must_use]
pub fn draw(range: RangeInclusive<u64>) -> u64 {
    DELAYS.with_borrow_mut(|random| random.within(range))
}

/// A sequence of random numbers.
#[derive(Clone, Debug)]
pub struct Random(u64);

impl Random {
    #[must_use]
    pub fn new(seed: u64) -> Self {
        // Mixed, so that neighbouring seeds share no numbers.
        Self(Self(seed).number())
    }

    pub fn number(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    pub fn within(&mut self, range: RangeInclusive<u64>) -> u64 {
        range.start() + self.number() % (range.end() - range.start() + 1)
    }

    /// An index of a list of this length, which is not zero.
    pub fn below(&mut self, length: usize) -> usize {
        usize::try_from(self.number() % length as u64).unwrap_or(0)
    }

    pub fn one_in(&mut self, times: u64) -> bool {
        self.number().is_multiple_of(times)
    }

    /// One of `choices`, which are not empty.
    pub fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }
}
