//! Decides how long the committer waits for more messages before a sync, as PostgreSQL does with `commit_delay` and
//! `commit_siblings`. A sync costs the same for one message as for fifty, and its thread takes processor time from the
//! sessions that receive the next ones. So a message waits briefly until half of the other arriving messages are
//! complete. A message that arrives alone never waits.
//!
//! With a shadow a group also costs a round trip and a second sync, so a small group waits for all of them. It also
//! waits for the clients of the last group, whose next messages count as arriving only from `DATA` on. On a slow
//! disk it waits longer for these clients (`slow_disk.rs`).

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use posthouse_runtime::system::thread::{self, Thread};
use tokio::time::Instant;

use super::committer::CHANNEL_CHANGES_MAX;
use super::slow_disk::SlowDisk;

/// The longest wait on a fast disk.
pub(super) const GROUP_WAIT_MAX: Duration = Duration::from_millis(2);
/// The part of it in which the clients of the last group may send their next messages.
const RETURN_WAIT_MAX: Duration = Duration::from_millis(1);
/// The clients of an older group are not expected.
const RETURN_WITHIN: Duration = Duration::from_millis(4);
/// Messages that take longer to arrive may take minutes, so no commit waits for them.
const SLOW_AFTER: Duration = Duration::from_millis(100);
/// Messages that find the channel full wait for the committer, so they can never complete the count.
const AWAITED_MAX: usize = CHANNEL_CHANGES_MAX / 2;
/// Limits of a small group. For a larger group it is better that the next messages arrive while it is written.
const SMALL_GROUP_CHANGES: usize = 32;
const SMALL_GROUP_BYTES: usize = 256 << 10;

/// How many more messages of the same size a group can take and still be small.
pub(super) fn room_in_small_group(changes: usize, bytes: usize) -> usize {
    (SMALL_GROUP_BYTES * changes / bytes.max(1)).min(SMALL_GROUP_CHANGES).saturating_sub(changes)
}

/// Counts the messages that are arriving and not yet with the committer.
#[derive(Default)]
pub(in crate::spool) struct OpenMessages {
    messages: AtomicUsize,
    /// How many more of them the committer waits for.
    awaited: AtomicUsize,
    /// Messages that have stopped arriving since the last group with messages was written.
    ended: AtomicUsize,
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
        let OpenMessages { messages, awaited, ended, committer } = &*self.0;
        ended.fetch_add(1, Ordering::SeqCst);
        messages.fetch_sub(1, Ordering::SeqCst);
        // Only the last awaited message wakes the committer.
        let left = awaited.try_update(Ordering::SeqCst, Ordering::SeqCst, |left| left.checked_sub(1));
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
    /// Messages of the last group that had any, and when it was written.
    last_group: (usize, Instant),
    slow_disk: SlowDisk,
}

impl GroupCommit {
    /// Call it on the committer's thread.
    pub(in crate::spool) fn new(open: Arc<OpenMessages>) -> Self {
        open.committer.get_or_init(thread::current);
        Self {
            open,
            fewest: 0,
            since: Instant::now(),
            slow: 0,
            last_group: (0, Instant::now()),
            slow_disk: SlowDisk::default(),
        }
    }

    /// Notes a group with so many new messages, after its write.
    pub(in crate::spool) fn note_written(&mut self, messages: usize, took: Duration) {
        if messages > 0 {
            self.last_group = (messages, Instant::now());
            self.open.ended.store(0, Ordering::SeqCst);
            self.slow_disk.note_write(took);
        }
    }

    /// On a slow disk, lets a group wait until each client of the last group has sent its next message.
    pub(in crate::spool) fn wait_on_slow_disk(&mut self) {
        let (clients, written) = self.last_group;
        let Some(deadline) = self.slow_disk.deadline(written) else { return };
        let clients = clients.min(AWAITED_MAX);
        let missing = || clients.saturating_sub(self.open.ended.load(Ordering::SeqCst));
        let mut awaited = usize::MAX;
        // Again if a message has ended before `awaited` was set.
        while awaited != missing() {
            awaited = missing();
            self.open.awaited.store(awaited, Ordering::SeqCst);
        }
        self.park(deadline);
        self.slow_disk.note_wait(clients, missing());
    }

    /// Lets a group of `messages` wait until half of the arriving messages are complete, and for more while there is
    /// `room`, also for messages that begin meanwhile. Takes at most [`GROUP_WAIT_MAX`].
    pub(in crate::spool) fn wait(&mut self, messages: usize, mut room: usize) {
        let (until, mut complete) = (Instant::now() + GROUP_WAIT_MAX, 0);
        if let expected @ 1.. = self.expected(messages, room) {
            self.open.awaited.store(expected, Ordering::SeqCst);
            room -= expected - self.park(Instant::now() + RETURN_WAIT_MAX);
        }
        while let wanted @ 1.. = self.wanted(room - complete) {
            let missing = self.wait_for(wanted, until);
            complete += wanted - missing;
            if complete == 0 {
                // None completed in time: they are slow. A fast device must not wait for them with every message.
                self.slow = self.open.messages.load(Ordering::Relaxed);
            }
            if missing > 0 || complete >= room {
                return;
            }
        }
    }

    /// Waits until so many messages are complete. Returns how many are missing at the deadline.
    fn wait_for(&self, wanted: usize, until: Instant) -> usize {
        self.open.awaited.store(wanted, Ordering::SeqCst);
        if self.open.messages.load(Ordering::SeqCst) < self.slow + wanted {
            // Some completed before `awaited` was set, so nothing would wake this thread.
            self.open.awaited.store(0, Ordering::Relaxed);
        }
        self.park(until)
    }

    /// Sleeps while messages are awaited. Returns how many are missing at the deadline.
    fn park(&self, until: Instant) -> usize {
        while self.open.awaited.load(Ordering::Acquire) > 0 && Instant::now() < until {
            thread::park_timeout(until.saturating_duration_since(Instant::now()));
        }
        // From here on no message needs to wake this thread.
        self.open.awaited.swap(0, Ordering::Acquire)
    }

    /// How many messages a group lacks to be as large as the last group, as far as there is `room`.
    fn expected(&self, messages: usize, room: usize) -> usize {
        let (last, written) = self.last_group;
        if written.elapsed() < RETURN_WITHIN { last.saturating_sub(messages).min(room) } else { 0 }
    }

    /// How many messages to wait for: half of them, or as many as there is `room` for.
    fn wanted(&mut self, room: usize) -> usize {
        let messages = self.open.messages.load(Ordering::Relaxed);
        self.fewest = self.fewest.min(messages);
        if self.since.elapsed() >= SLOW_AFTER {
            (self.slow, self.fewest, self.since) = (self.fewest, messages, Instant::now());
        }
        match messages.saturating_sub(self.slow) {
            // It may be the message that has woken the committer.
            1 => 0,
            quick => (quick / 2).max(quick.min(room)).min(AWAITED_MAX),
        }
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
            assert_eq!(gathering.wanted(0), wanted, "{messages} are arriving");
        }
    }

    #[test]
    fn only_a_small_group_waits_for_more_than_half() {
        let begun = Arc::new(OpenMessages::default());
        let mut gathering = at_once(&begun);
        for (bytes, messages, wanted) in
            [(0, 1, 0), (1_000, 20, 20), (1_000, 40, 31), (1_000, 80, 40), (100_000, 20, 10)]
        {
            let _coming = begin(&begun, messages);
            assert_eq!(gathering.wanted(room_in_small_group(1, bytes)), wanted, "{messages} of {bytes} bytes");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_clients_of_the_last_group_are_expected() {
        let mut gathering = GroupCommit::new(Arc::default());
        for (last, messages, room, expected) in
            [(20, 1, 31, 19), (20, 1, 5, 5), (20, 1, 0, 0), (20, 25, 7, 0), (1, 1, 31, 0)]
        {
            gathering.note_written(last, Duration::ZERO);
            gathering.note_written(0, Duration::ZERO);
            assert_eq!(gathering.expected(messages, room), expected, "{messages} after {last}, room for {room}");
        }
        gathering.note_written(20, Duration::ZERO);
        tokio::time::advance(RETURN_WITHIN).await;
        assert_eq!(gathering.expected(1, 31), 0, "a device that comes later does not wait");
    }

    #[test]
    fn a_slow_disk_waits_until_the_clients_have_returned() {
        let begun = Arc::new(OpenMessages::default());
        let mut gathering = at_once(&begun);
        let far_deadline = Instant::now() + Duration::from_secs(60);
        for arrived_during_the_sync in [0, 5] {
            gathering.note_written(3, Duration::from_millis(5));
            drop(begin(&begun, arrived_during_the_sync));
            gathering.note_written(3, Duration::from_millis(5));
            gathering.last_group.1 = far_deadline;
            drop(begin(&begun, 1));
            thread::scope(|scope| {
                scope.spawn(|| {
                    while begun.awaited.load(Ordering::SeqCst) != 2 && Instant::now() < far_deadline {
                        thread::yield_now();
                    }
                    drop(begin(&begun, 2));
                });
                gathering.wait_on_slow_disk();
                assert_eq!(begun.ended.load(Ordering::SeqCst), 3);
            });
        }
        assert!(Instant::now() < far_deadline, "the last client did not end the wait");
    }

    #[test]
    fn no_commit_waits_for_slow_messages() {
        let begun = Arc::new(OpenMessages::default());
        let mut gathering = GroupCommit::new(Arc::clone(&begun));
        let _slow = begin(&begun, 6);
        assert_eq!(gathering.wanted(0), 3);
        for _ in 0..2 {
            gathering.since -= SLOW_AFTER;
            gathering.wanted(0);
        }
        assert_eq!(gathering.wanted(0), 0);
        let _quick = begin(&begun, 4);
        assert_eq!(gathering.wanted(0), 2);
    }

    #[test]
    fn a_wait_that_timed_out_is_not_repeated() {
        let begun = Arc::new(OpenMessages::default());
        let mut gathering = at_once(&begun);
        let _slow = begin(&begun, 6);
        gathering.wait(1, 0);
        assert_eq!(begun.awaited.load(Ordering::Relaxed), 0, "a message would still wake the committer");
        assert_eq!(gathering.wanted(0), 0);
        let _quick = begin(&begun, 4);
        assert_eq!(gathering.wanted(0), 2);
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
