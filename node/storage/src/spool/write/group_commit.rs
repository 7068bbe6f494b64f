//! Decides how long the committer waits for more messages before a sync, as PostgreSQL does with `commit_delay` and
//! `commit_siblings`. A sync costs the same for one message as for fifty, and its thread takes processor time from the
//! sessions that receive the next ones. So a message waits briefly until half of the other arriving messages are
//! complete. A message that arrives alone never waits.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use posthouse_runtime::system::thread::{self, Thread};
use tokio::time::Instant;

use super::committer::CHANNEL_CHANGES_MAX;

/// The longest wait.
pub(super) const GROUP_WAIT_MAX: Duration = Duration::from_millis(2);
/// Messages that take longer to arrive may take minutes, so no commit waits for them.
const SLOW_AFTER: Duration = Duration::from_millis(100);

/// Counts the messages that are arriving and not yet with the committer.
#[derive(Default)]
pub(in crate::spool) struct OpenMessages {
    messages: AtomicUsize,
    /// How many more of them the committer waits for.
    awaited: AtomicUsize,
    committer: OnceLock<Thread>,
}

/// Counts one arriving message. Dropped when the committer has the message, when the message is abandoned, or when it
/// waits for the committer itself.
pub(in crate::spool) struct OpenMessage(Arc<OpenMessages>);

impl OpenMessage {
    pub(in crate::spool) fn new(begun: &Arc<OpenMessages>) -> Self {
        begun.messages.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(begun))
    }
}

impl Drop for OpenMessage {
    fn drop(&mut self) {
        let OpenMessages { messages, awaited, committer } = &*self.0;
        messages.fetch_sub(1, Ordering::SeqCst);
        // Only the last awaited message wakes the committer.
        let left = awaited.fetch_update(Ordering::SeqCst, Ordering::SeqCst, |left| left.checked_sub(1));
        if left == Ok(1)
            && let Some(committer) = committer.get()
        {
            committer.unpark();
        }
    }
}

/// The committer's side.
pub(in crate::spool) struct GroupCommit {
    open: Arc<OpenMessages>,
    /// Fewest messages arriving at the same time since `since`.
    fewest: usize,
    since: Instant,
    /// The value of `fewest` for the period before: that many are slow, and no commit waits for them.
    slow: usize,
}

impl GroupCommit {
    /// Call it on the committer's thread.
    pub(in crate::spool) fn new(open: Arc<OpenMessages>) -> Self {
        open.committer.get_or_init(thread::current);
        Self { open, fewest: 0, since: Instant::now(), slow: 0 }
    }

    /// Waits until half of the arriving messages are complete, at most [`GROUP_WAIT_MAX`].
    pub(in crate::spool) fn wait(&mut self) {
        let wanted = self.wanted();
        if wanted == 0 {
            return;
        }
        let until = Instant::now() + GROUP_WAIT_MAX;
        self.open.awaited.store(wanted, Ordering::SeqCst);
        if self.open.messages.load(Ordering::SeqCst) <= self.slow {
            // They completed before `awaited` was set, so nothing would wake this thread.
            self.open.awaited.store(0, Ordering::Relaxed);
            return;
        }
        while self.open.awaited.load(Ordering::Acquire) > 0 {
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() {
                // From here on no message needs to wake this thread.
                if self.open.awaited.swap(0, Ordering::Acquire) == wanted {
                    // None completed in time: they are slow. A fast device must not wait for them with every message.
                    self.slow = self.open.messages.load(Ordering::Relaxed);
                }
                return;
            }
            thread::park_timeout(left);
        }
    }

    /// How many messages to wait for. Waiting for all of them would make every device wait for the slowest.
    fn wanted(&mut self) -> usize {
        let messages = self.open.messages.load(Ordering::Relaxed);
        self.fewest = self.fewest.min(messages);
        if self.since.elapsed() >= SLOW_AFTER {
            (self.slow, self.fewest, self.since) = (self.fewest, messages, Instant::now());
        }
        // Messages that find the channel full wait for the committer, so they can never complete the count.
        (messages.saturating_sub(self.slow) / 2).min(CHANNEL_CHANGES_MAX / 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn begin(begun: &Arc<OpenMessages>, messages: usize) -> Vec<OpenMessage> {
        (0..messages).map(|_| OpenMessage::new(begun)).collect()
    }

    /// A group commit whose period does not end during the test.
    fn at_once(begun: &Arc<OpenMessages>) -> GroupCommit {
        let mut gathering = GroupCommit::new(Arc::clone(begun));
        gathering.since += Duration::from_secs(3600);
        gathering
    }

    #[test]
    fn a_commit_waits_for_half_of_the_arriving_messages() {
        let begun = Arc::new(OpenMessages::default());
        let mut gathering = at_once(&begun);
        for (messages, wanted) in [(0, 0), (1, 0), (2, 1), (3, 1), (6, 3), (0, 0)] {
            let _coming = begin(&begun, messages);
            assert_eq!(gathering.wanted(), wanted, "{messages} are arriving");
        }
    }

    #[test]
    fn no_commit_waits_for_slow_messages() {
        let begun = Arc::new(OpenMessages::default());
        let mut gathering = GroupCommit::new(Arc::clone(&begun));
        let _slow = begin(&begun, 6);
        assert_eq!(gathering.wanted(), 3);
        for _ in 0..2 {
            gathering.since -= SLOW_AFTER;
            gathering.wanted();
        }
        assert_eq!(gathering.wanted(), 0);
        let _quick = begin(&begun, 4);
        assert_eq!(gathering.wanted(), 2);
    }

    #[test]
    fn a_wait_that_timed_out_is_not_repeated() {
        let begun = Arc::new(OpenMessages::default());
        let mut gathering = at_once(&begun);
        let _slow = begin(&begun, 6);
        gathering.wait();
        assert_eq!(begun.awaited.load(Ordering::Relaxed), 0, "a message would still wake the committer");
        assert_eq!(gathering.wanted(), 0);
        let _quick = begin(&begun, 4);
        assert_eq!(gathering.wanted(), 2);
    }

    #[test]
    fn the_last_awaited_message_wakes_the_committer() {
        let begun = Arc::new(OpenMessages::default());
        let _gathering = GroupCommit::new(Arc::clone(&begun));
        let mut coming = begin(&begun, 3);
        begun.awaited.store(2, Ordering::Relaxed);
        coming.truncate(1);
        assert_eq!(begun.awaited.load(Ordering::Relaxed), 0);
        let began = Instant::now();
        thread::park_timeout(Duration::from_secs(60));
        assert!(began.elapsed() < Duration::from_secs(30), "it was not woken");
    }
}
