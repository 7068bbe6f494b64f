//! Measures two ways of doing the same work: in one process, alternating, in several rounds. The result is the ratio of
//! their medians, because absolute times on shared machines mean little.
#![forbid(unsafe_code)]

pub mod crowd;
pub mod pages;
#[expect(clippy::disallowed_methods, reason = "a measurement ends with its process; nothing here must be drained")]
pub mod proxy;
#[expect(clippy::disallowed_methods, reason = "a measurement ends with its process; nothing here must be drained")]
pub mod relay;
pub mod session;

use std::hint::black_box;
use std::time::{Duration, Instant};

/// Rounds of each side; an odd number gives a median.
const ROUNDS: usize = 9;

/// Median times of two implementations of the same work.
#[derive(Clone, Copy, Debug)]
pub struct Pair {
    /// Time of Posthouse.
    pub ours: Duration,
    /// Time of the reference.
    pub peer: Duration,
}

impl Pair {
    /// Posthouse's time divided by the reference's: below 1 is faster.
    #[must_use]
    pub fn ratio(&self) -> f64 {
        self.ours.as_secs_f64() / self.peer.as_secs_f64()
    }
}

/// Runs both sides, alternating, and returns the median time of each.
pub fn alternate<A, B>(mut ours: impl FnMut() -> A, mut peer: impl FnMut() -> B) -> Pair {
    let (mut a, mut b) = (Vec::with_capacity(ROUNDS), Vec::with_capacity(ROUNDS));
    for round in 0..=ROUNDS {
        let began = Instant::now();
        black_box(ours());
        let first = began.elapsed();
        let began = Instant::now();
        black_box(peer());
        let second = began.elapsed();
        // The first round only warms up.
        if round > 0 {
            a.push(first);
            b.push(second);
        }
    }
    a.sort_unstable();
    b.sort_unstable();
    Pair { ours: a[ROUNDS / 2], peer: b[ROUNDS / 2] }
}

/// A small generator of reproducible random numbers.
pub struct Numbers(u64);

impl Numbers {
    /// Starts with a seed other than zero.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// The next number (xorshift64*).
    pub fn next_number(&mut self) -> u64 {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        self.0.wrapping_mul(0x2545_F491_4F6C_DD1D)
    }
}
