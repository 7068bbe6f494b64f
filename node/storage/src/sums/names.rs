//! Gives names consecutive numbers. A report looks up millions of short names, for which a `HashMap` spends most of its
//! time on SipHash and on an allocation for each name.

use std::hash::{BuildHasher, RandomState};

use xxhash_rust::xxh3::xxh3_64_with_seed;

const SLOTS_MIN: usize = 8;

#[derive(Debug, Default)]
pub(super) struct Names {
    /// All names, one after the other.
    bytes: Vec<u8>,
    /// Where each of them ends.
    ends: Vec<usize>,
    /// A hash table with linear probing, at most a quarter full. A slot has a number plus one, or zero.
    slots: Vec<u32>,
    /// Random, because clients choose the names.
    seed: u64,
}

impl Names {
    pub(super) fn get(&self, number: usize) -> Option<&[u8]> {
        let start = if number == 0 { 0 } else { *self.ends.get(number - 1)? };
        self.bytes.get(start..*self.ends.get(number)?)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &[u8]> {
        (0..).map_while(|number| self.get(number))
    }

    /// The number of a name; `None` if it is new and there are `names_max` names.
    pub(super) fn find_or_add(&mut self, name: &[u8], names_max: usize) -> Option<usize> {
        if self.ends.len() >= self.slots.len() / 4 {
            self.grow();
        }
        let slot = self.slot_of(name);
        if self.slots[slot] == 0 {
            if self.ends.len() >= names_max {
                return None;
            }
            self.bytes.extend_from_slice(name);
            self.ends.push(self.bytes.len());
            self.slots[slot] = self.ends.len() as u32;
        }
        Some(self.slots[slot] as usize - 1)
    }

    /// The slot that has a name, or the free slot where it belongs.
    fn slot_of(&self, name: &[u8]) -> usize {
        let mask = self.slots.len() - 1;
        let mut slot = xxh3_64_with_seed(name, self.seed) as usize & mask;
        while self.slots[slot] != 0 && self.get(self.slots[slot] as usize - 1) != Some(name) {
            slot = (slot + 1) & mask;
        }
        slot
    }

    fn grow(&mut self) {
        self.seed = RandomState::new().hash_one(());
        self.slots = vec![0; (self.slots.len() * 4).max(SLOTS_MIN)];
        for number in 0..self.ends.len() {
            let slot = self.slot_of(self.get(number).unwrap_or_default());
            self.slots[slot] = number as u32 + 1;
        }
    }
}
