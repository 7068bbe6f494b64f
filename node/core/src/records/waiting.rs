//! Records that wait in memory for the journal's writer.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// At most `MAX` records by key, and whether a further record was dropped.
pub(super) struct Waiting<K, V, const MAX: usize>(Mutex<(BTreeMap<K, V>, bool)>);

impl<K, V, const MAX: usize> Default for Waiting<K, V, MAX> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Ord, V: Default, const MAX: usize> Waiting<K, V, MAX> {
    /// Returns false if there is no room for a new record.
    pub(super) fn change(&self, key: K, change: impl FnOnce(&mut V)) -> bool {
        let (records, has_dropped) = &mut *lock(&self.0);
        let has_room = records.len() < MAX || records.contains_key(&key);
        if has_room {
            change(records.entry(key).or_default());
        }
        *has_dropped |= !has_room;
        has_room
    }

    pub(super) fn take(&self) -> (BTreeMap<K, V>, bool) {
        std::mem::take(&mut lock(&self.0))
    }
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
