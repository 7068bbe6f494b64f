//! Messages on their way from the spool to the queue.
//!
//! The clients of a group get their `250` together, and send their next messages together. Deliveries at that time would
//! delay them, while the processors are idle during the syncs and the round trip that follow. So a group with second
//! copies is postponed until the next group is written.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use posthouse_runtime::system::small_in_simulation;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::Arrival;
use super::recovery::recover::Backlog;

/// Fewer messages take too little processor time to be worth postponing.
const POSTPONED_FROM: usize = small_in_simulation(4, 2);
/// How long a group waits if no other group follows.
const POSTPONED_MAX: Duration = Duration::from_millis(4);

/// The messages that the queue has not fetched.
#[derive(Default)]
pub(super) struct Arrivals {
    /// Messages found at start.
    backlog: Mutex<Option<Backlog>>,
    /// Messages committed since then.
    committed: Mutex<Committed>,
    pub(super) arrived: Notify,
}

#[derive(Default)]
struct Committed {
    /// Oldest first.
    messages: Vec<Arrival>,
    /// From which position on they are postponed, and until when.
    postponed: Option<(usize, Instant)>,
}

impl Arrivals {
    pub(super) fn backlog(&self) -> Option<Backlog> {
        *self.backlog.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn set_backlog(&self, backlog: Option<Backlog>) {
        *self.backlog.lock().unwrap_or_else(PoisonError::into_inner) = backlog;
    }

    fn committed(&self) -> MutexGuard<'_, Committed> {
        self.committed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds messages for the queue. They do not overtake postponed messages. The caller notifies `arrived`.
    pub(super) fn add(&self, arrivals: Vec<Arrival>) {
        self.committed().messages.extend(arrivals);
    }

    /// [`Arrivals::add`] for the messages of one write that have waited for their second copies.
    pub(super) fn add_copied(&self, arrivals: Vec<Arrival>) {
        let Committed { messages, postponed } = &mut *self.committed();
        if arrivals.len() >= POSTPONED_FROM {
            postponed.get_or_insert_with(|| (messages.len(), Instant::now() + POSTPONED_MAX));
        }
        messages.extend(arrivals);
    }

    /// Gives the postponed messages to the queue, because the next group is being written.
    pub(super) fn resume(&self) {
        if self.committed().postponed.take().is_some() {
            self.arrived.notify_one();
        }
    }

    /// Takes the messages that were committed since the last call, and are not postponed.
    pub(super) fn take(&self) -> Vec<Arrival> {
        let Committed { messages, postponed } = &mut *self.committed();
        postponed.take_if(|(_, until)| *until <= Instant::now());
        let later = postponed.as_mut().map_or_else(Vec::new, |(from, _)| messages.split_off(std::mem::take(from)));
        std::mem::replace(messages, later)
    }

    /// Returns when there may be messages to take. Cancel safe.
    pub(super) async fn wait(&self) {
        let postponed = self.committed().postponed;
        match postponed {
            Some((_, until)) => drop(tokio::time::timeout_at(until, self.arrived.notified()).await),
            None => self.arrived.notified().await,
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::ops::Range;

    use super::*;
    use crate::spool::db::record::BodyHasher;
    use crate::spool::tests::new_message;
    use crate::spool::{MessageId, MessageRecord};

    fn group(ids: Range<u64>) -> Vec<Arrival> {
        let message = || new_message(&["a@x.example"]);
        let record = |id| MessageRecord::new(MessageId(id), (1, 1), message(), BodyHasher::new().finish_with(b"x", 1));
        ids.map(|id| Arrival::of(&record(id))).collect()
    }

    fn taken(arrivals: &Arrivals) -> Vec<u64> {
        arrivals.take().iter().map(|arrival| arrival.id.0).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn a_copied_group_waits_for_the_next_write() {
        let (arrivals, began) = (Arrivals::default(), Instant::now());
        arrivals.add(group(0..4));
        arrivals.add_copied(group(4..5));
        arrivals.add_copied(group(5..9));
        arrivals.add(group(9..10));
        assert_eq!(taken(&arrivals), [0, 1, 2, 3, 4]);
        assert!(taken(&arrivals).is_empty());
        arrivals.resume();
        arrivals.add_copied(group(10..14));
        arrivals.wait().await;
        assert_eq!((taken(&arrivals), began.elapsed()), (vec![5, 6, 7, 8, 9], Duration::ZERO));
    }

    #[tokio::test(start_paused = true)]
    async fn the_last_group_is_not_left_waiting() {
        let (arrivals, began) = (Arrivals::default(), Instant::now());
        arrivals.add_copied(group(0..4));
        tokio::time::advance(POSTPONED_MAX / 2).await;
        arrivals.add_copied(group(4..8));
        tokio::time::timeout_at(began + POSTPONED_MAX * 5 / 4, arrivals.wait()).await.unwrap();
        assert_eq!(taken(&arrivals), [0, 1, 2, 3, 4, 5, 6, 7]);
    }
}
