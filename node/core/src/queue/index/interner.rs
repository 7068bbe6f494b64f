//! Stores values that many messages share once: a message holds a number. Values are reference-counted.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;

/// Shared values by number.
#[derive(Debug)]
pub(in crate::queue) struct Interner<T> {
    /// Each with its number of users.
    values: Vec<Option<(Arc<T>, u64)>>,
    ids: HashMap<Arc<T>, u32>,
    /// Numbers of removed values.
    unused: Vec<u32>,
}

impl<T> Default for Interner<T> {
    fn default() -> Self {
        Self { values: Vec::new(), ids: HashMap::new(), unused: Vec::new() }
    }
}

impl<T: Eq + Hash> Interner<T> {
    /// Returns the number of `value`. [`Interner::release`] it when it is no longer used.
    pub(super) fn intern(&mut self, value: T) -> u32 {
        let known = self.ids.get(&value).copied();
        let id = known.unwrap_or_else(|| {
            let value = Arc::new(value);
            let id = self.unused.pop().unwrap_or_else(|| {
                self.values.push(None);
                u32::try_from(self.values.len() - 1).unwrap_or(u32::MAX)
            });
            self.values[id as usize] = Some((Arc::clone(&value), 0));
            self.ids.insert(value, id);
            id
        });
        if let Some((_, users)) = &mut self.values[id as usize] {
            *users += 1;
        }
        id
    }

    /// Ends one use of a number. After the last one the value is removed.
    pub(in crate::queue) fn release(&mut self, id: u32) {
        let Some(slot) = self.values.get_mut(id as usize) else { return };
        let Some((value, users)) = slot else { return };
        *users -= 1;
        if *users == 0 {
            self.ids.remove(&**value);
            *slot = None;
            self.unused.push(id);
        }
    }

    pub(in crate::queue) fn get(&self, id: u32) -> Option<&Arc<T>> {
        self.values.get(id as usize)?.as_ref().map(|(value, _)| value)
    }

    pub(super) fn id_of(&self, value: &T) -> Option<u32> {
        self.ids.get(value).copied()
    }

    #[cfg(test)]
    pub(in crate::queue) fn len(&self) -> usize {
        self.ids.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_stored_once_until_its_last_release() {
        let mut interner = Interner::default();
        let (a, b, again) = (interner.intern("a"), interner.intern("b"), interner.intern("a"));
        assert_eq!((a, interner.len(), interner.id_of(&"b")), (again, 2, Some(b)));
        interner.release(a);
        assert_eq!(interner.get(a).map(|value| **value), Some("a"));
        interner.release(again);
        assert_eq!((interner.get(a), interner.len()), (None, 1));
        assert_eq!(interner.intern("c"), a, "the number is used again");
    }
}
