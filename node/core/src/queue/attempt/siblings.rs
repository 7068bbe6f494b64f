//! What the attempts share that deliver one message to several destinations at the same time.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use posthouse_runtime::turns::Turns;
use posthouse_storage::spool::MessageId;

use super::forms::{Form, OnceCache};
use super::shared_content::SharedContent;

/// Lives as long as any of these attempts.
#[derive(Debug, Default)]
pub(in crate::queue) struct Siblings {
    /// Taken before the node's turns, so that another message waits for a few steps of a mailing and not for hundreds.
    pub(super) turns: Turns,
    /// `None` for a form that found no room.
    pub(super) contents: OnceCache<Form, Option<Arc<SharedContent>>>,
    is_given_up: AtomicBool,
}

impl Siblings {
    pub(super) fn is_given_up(&self) -> bool {
        self.is_given_up.load(Ordering::SeqCst)
    }
}

/// The siblings of each message that has any.
#[derive(Debug, Default)]
pub(in crate::queue) struct RunningSiblings {
    by_message: BTreeMap<MessageId, Weak<Siblings>>,
    /// Entries that were left when those without an attempt were last removed.
    kept: usize,
}

impl RunningSiblings {
    pub(in crate::queue) fn join(&mut self, id: MessageId) -> Arc<Siblings> {
        if self.by_message.len() > 2 * self.kept {
            self.by_message.retain(|_, siblings| siblings.strong_count() > 0);
            self.kept = self.by_message.len();
        }
        let known = self.by_message.entry(id).or_default();
        let siblings = known.upgrade().unwrap_or_default();
        *known = Arc::downgrade(&siblings);
        siblings
    }

    /// Another node has taken the message over: none of its running attempts may end, however late it is. If the message
    /// comes back, its new attempts may.
    pub(in crate::queue) fn give_up(&mut self, id: MessageId) {
        if let Some(siblings) = self.by_message.remove(&id).and_then(|siblings| siblings.upgrade()) {
            siblings.is_given_up.store(true, Ordering::SeqCst);
        }
    }
}
