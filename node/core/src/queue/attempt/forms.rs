//! Caches what is found by reading a whole message, so that a message is surveyed and hashed once for each form in which
//! it leaves, and not once for each destination.

use std::collections::VecDeque;
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use posthouse_smtp::mail::convert::{ConvertError, Plan, Transport};
use posthouse_smtp::mail::dkim_key::SigningKey;
use posthouse_storage::spool::MessageId;
use tokio::sync::OnceCell;
use tokio::time::Instant;

/// Limits of one cache.
const ENTRIES_MAX: usize = 128;
const BYTES_MAX: usize = 8 << 20;
/// A later retry gets a signature with a new time.
const AGE_MAX: Duration = Duration::from_secs(3600);

#[derive(Default)]
pub(super) struct Forms {
    pub(super) plans: OnceCache<Form, Surveyed>,
    pub(super) measured: OnceCache<(Form, SigningKeys), Measured>,
}

/// Everything that decides which octets a next hop gets, apart from signatures.
#[derive(PartialEq)]
pub(super) struct Form {
    pub(super) id: MessageId,
    /// SHA-256 of the header that the route requires; empty for the stored header.
    pub(super) header_digest: Vec<u8>,
    /// `None` without a conversion.
    pub(super) transport: Option<Transport>,
}

/// Compared by identity: each key is opened once.
pub(super) struct SigningKeys(pub(super) Vec<Arc<SigningKey>>);

impl PartialEq for SigningKeys {
    fn eq(&self, other: &Self) -> bool {
        self.0.iter().map(Arc::as_ptr).eq(other.0.iter().map(Arc::as_ptr))
    }
}

pub(super) type Surveyed = Result<Option<Arc<Plan>>, ConvertError>;

#[derive(Clone)]
pub(super) struct Measured {
    /// With the signatures.
    pub(super) size: u64,
    pub(super) signatures: String,
}

pub(super) trait Cached: Clone {
    fn heap_bytes(&self) -> usize;
}

impl Cached for Surveyed {
    fn heap_bytes(&self) -> usize {
        if let Ok(Some(plan)) = self { plan.heap_bytes() } else { 0 }
    }
}

impl Cached for Measured {
    fn heap_bytes(&self) -> usize {
        self.signatures.len()
    }
}

/// The entry that was used last comes first.
pub(super) struct OnceCache<K, V>(Mutex<VecDeque<Entry<K, V>>>);

struct Entry<K, V> {
    key: K,
    until: Instant,
    value: Arc<OnceCell<V>>,
}

impl<K, V> Default for OnceCache<K, V> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K, V> fmt::Debug for OnceCache<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OnceCache").finish_non_exhaustive()
    }
}

impl<K: PartialEq, V: Cached> OnceCache<K, V> {
    /// One caller makes the value while the others wait. If it fails or panics, the next caller tries.
    pub(super) async fn find_or_make<E>(&self, key: K, make: impl Future<Output = Result<V, E>>) -> Result<V, E> {
        self.cell(key).get_or_try_init(|| make).await.cloned()
    }

    fn cell(&self, key: K) -> Arc<OnceCell<V>> {
        let now = Instant::now();
        let mut entries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let found = entries.iter().position(|entry| entry.key == key && now < entry.until);
        let found = found.and_then(|position| entries.remove(position));
        let entry = found.unwrap_or_else(|| Entry { key, until: now + AGE_MAX, value: Arc::default() });

        entries.truncate(ENTRIES_MAX - 1);
        let mut bytes = 0;
        entries.retain(|other| {
            bytes += other.value.get().map_or(0, V::heap_bytes);
            bytes <= BYTES_MAX
        });

        let cell = Arc::clone(&entry.value);
        entries.push_front(entry);
        cell
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::*;

    impl Cached for usize {
        fn heap_bytes(&self) -> usize {
            *self
        }
    }

    async fn find(cache: &OnceCache<usize, usize>, key: usize, made: Result<usize, ()>) -> Result<usize, ()> {
        let make = async {
            tokio::task::yield_now().await;
            made
        };
        cache.find_or_make(key, make).await
    }

    #[tokio::test]
    async fn callers_share_a_value_and_no_failure() {
        let cache = OnceCache::default();
        let found = join_all([Err(()), Ok(1), Ok(2)].map(|made| find(&cache, 0, made))).await;
        assert_eq!(found, [Err(()), Ok(1), Ok(1)]);
    }

    #[tokio::test]
    async fn unused_forms_leave_a_full_cache() {
        for (count, bytes) in [(ENTRIES_MAX, 0), (3, BYTES_MAX / 2)] {
            let cache = OnceCache::default();
            for key in 1..=count {
                assert_eq!(find(&cache, key, Ok(bytes)).await, Ok(bytes));
                assert_eq!(find(&cache, 0, Ok(key)).await, Ok(1));
            }
            assert_eq!(find(&cache, 1, Ok(7)).await, Ok(7));
        }
    }
}
