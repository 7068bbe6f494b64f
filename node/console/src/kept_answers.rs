//! The answers to the forms that this node has recently got, in memory only.

use std::collections::HashMap;
use std::hash::{BuildHasher, Hash, RandomState};
use std::sync::Arc;

use maud::Html;
use tokio::sync::Mutex;

/// Further submissions are answered without a memory.
const KEPT_MAX: usize = 256;

#[derive(Clone)]
pub(crate) enum KeptAnswer {
    /// The result of a change, with the fields of its page.
    Result { title: String, content: Html, source: Option<String>, address: Option<String> },
    /// After a sign-in, with its cookie.
    Redirect(String, Option<String>),
}

/// The answer to a submission. It is locked while the answer is made.
pub(crate) type Slot = Arc<Mutex<Option<KeptAnswer>>>;

/// By a keyed hash of who has sent what.
#[derive(Default)]
pub(crate) struct KeptAnswers {
    hasher: RandomState,
    slots: Mutex<HashMap<u64, Slot>>,
}

impl KeptAnswers {
    /// The slot for a submission, with its key. `None` if too many are in use.
    pub(crate) async fn slot(&self, submission: impl Hash) -> Option<(u64, Slot)> {
        let key = self.hasher.hash_one(submission);
        let mut slots = self.slots.lock().await;
        let has_room = slots.len() < KEPT_MAX || slots.contains_key(&key);
        has_room.then(|| (key, Arc::clone(slots.entry(key).or_default())))
    }

    pub(crate) async fn forget(&self, key: u64) {
        self.slots.lock().await.remove(&key);
    }
}
