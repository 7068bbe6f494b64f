//! Gives names consecutive numbers. A report looks up millions of short names, for which a `HashMap` spends most of its
//! time on SipHash and on an allocation for each name.

use std::hash::{BuildHasher, RandomState};

use hashbrown::HashTable;
use xxhash_rust::xxh3::xxh3_64_with_seed;

#[derive(Debug)]
pub(super) struct Names {
    list: NameList,
    numbers: HashTable<usize>,
    /// Random, because clients choose the names.
    seed: u64,
}

#[derive(Debug, Default)]
struct NameList {
    /// All names, one after the other.
    bytes: Vec<u8>,
    /// Where each of them ends.
    ends: Vec<usize>,
}

impl Default for Names {
    fn default() -> Self {
        Self { list: NameList::default(), numbers: HashTable::new(), seed: RandomState::new().hash_one(()) }
    }
}

impl Names {
    pub(super) fn get(&self, number: usize) -> Option<&[u8]> {
        self.list.get(number)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &[u8]> {
        (0..).map_while(|number| self.get(number))
    }

    /// The number of a name; `None` if it is new and there are `names_max` names.
    pub(super) fn find_or_add(&mut self, name: &[u8], names_max: usize) -> Option<usize> {
        let Self { list, numbers, seed } = self;
        let hash = |name: &[u8]| xxh3_64_with_seed(name, *seed);
        if let Some(number) = numbers.find(hash(name), |number| list.get(*number) == Some(name)) {
            return Some(*number);
        }

        let number = list.ends.len();
        if number >= names_max {
            return None;
        }
        list.bytes.extend_from_slice(name);
        list.ends.push(list.bytes.len());
        numbers.insert_unique(hash(name), number, |number| hash(list.get(*number).unwrap_or_default()));
        Some(number)
    }
}

impl NameList {
    fn get(&self, number: usize) -> Option<&[u8]> {
        let start = if number == 0 { 0 } else { *self.ends.get(number - 1)? };
        self.bytes.get(start..*self.ends.get(number)?)
    }
}
