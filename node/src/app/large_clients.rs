//! Finds the clients that back pressure defers first. The spool is read only while room is short and the queue changes.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use posthouse_policy::health::Room;
use posthouse_proto::v1::LargeClient;
use posthouse_storage::spool::{LargestClients, Spool};
use tokio::sync::Notify;
use tokio::time::Instant;

/// The pause after a count is so many times as long as the count, within these limits.
const PAUSE_TIMES: u32 = 20;
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(120);

/// The clients that have more waiting on this node than is left for all others.
#[derive(Debug, Default)]
pub(super) struct LargeClients {
    state: Mutex<State>,
    count_wanted: Notify,
}

#[derive(Debug, Default)]
struct State {
    largest: LargestClients,
    /// What was used of disk and queue when the last count was asked for.
    counted_at: Option<[u64; 2]>,
    deferred: Vec<LargeClient>,
}

impl LargeClients {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts whenever [`Self::assess`] asks for it.
    pub(super) async fn keep_counted(&self, spool: &Spool) {
        loop {
            self.count_wanted.notified().await;
            let began = Instant::now();
            match spool.largest_clients().await {
                Ok(largest) => self.state().largest = largest,
                Err(error) => {
                    tracing::debug!(%error, "the clients of the queue could not be counted");
                    self.state().counted_at = None;
                }
            }
            tokio::time::sleep((began.elapsed() * PAUSE_TIMES).clamp(PAUSE_MIN, PAUSE_MAX)).await;
        }
    }

    /// Decides with the last count, and asks for the next.
    pub(super) fn assess(&self, disk: Room, queue: Room) {
        let mut state = self.state();
        let before = std::mem::take(&mut state.deferred);
        // No client has more than all together.
        if ![disk, queue].into_iter().any(|room| room.defers(room.used, !before.is_empty())) {
            *state = State::default();
        } else if state.counted_at.replace([disk.used, queue.used]) != state.counted_at {
            self.count_wanted.notify_one();
        }
        let State { largest, deferred, .. } = &mut *state;
        let has = |all: &[LargeClient], client: &str| all.iter().any(|one| one.client == client);
        for (room, shares, counts_messages) in [(disk, &largest.by_bytes, false), (queue, &largest.by_messages, true)] {
            for (client, share) in shares {
                // Messages may have left since the count.
                let (share, was_deferred) = (room.used.min(*share), has(&before, client));
                if !room.defers(share, was_deferred) || has(deferred, client) {
                    continue;
                }
                if !was_deferred {
                    tracing::warn!(
                        client,
                        share,
                        left = room.left,
                        "a client is deferred: its messages fill this node"
                    );
                }
                deferred.push(LargeClient { client: client.clone(), counts_messages, share, left: room.left });
            }
        }
        for LargeClient { client, .. } in before.iter().filter(|one| !has(deferred, &one.client)) {
            tracing::info!(client, "a client is no longer deferred");
        }
    }

    /// The result of the last [`Self::assess`].
    pub(super) fn deferred(&self) -> Vec<LargeClient> {
        self.state().deferred.clone()
    }
}

#[cfg(test)]
mod tests {
    use posthouse_policy::health::Thresholds;

    use super::*;

    #[test]
    fn the_spool_is_counted_only_while_room_is_short() {
        let (clients, queue) = (LargeClients::default(), Room::of_queue(Thresholds::QUEUE, 0));
        let assess = |used, left| {
            clients.assess(Room::of_disk(Thresholds::DISK, used, left, 80, u64::MAX), queue);
            let names: Vec<String> = clients.deferred().into_iter().map(|one| one.client).collect();
            let is_counted = clients.state().counted_at.is_some();
            (is_counted, names.join(" "))
        };
        assert_eq!(assess(7_000, 3_000), (false, String::new()));
        assert_eq!(assess(8_100, 1_900), (true, String::new()));
        clients.state().largest.by_bytes = vec![("flood".to_owned(), 7_000), ("printer".to_owned(), 1_100)];
        assert_eq!(assess(8_100, 1_900), (true, "flood".to_owned()));
        assert_eq!(assess(7_800, 2_200), (true, "flood".to_owned()));
        assert_eq!(assess(1_100, 2_200), (false, String::new()), "deleted, though the space is not free yet");
    }
}
