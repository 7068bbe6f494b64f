//! Keeps busy clients in one group on a slow disk. A message that arrives during a sync waits for that sync and then for
//! its own. Clients that send one message after another would stay in two groups that take turns, each at half the rate.
//! So the next group waits for the clients of the last group, which pays if they return in less time than a sync takes.
//!
//! Devices that send a single message do not return. After each wait in vain, more groups pass before the next attempt.

use std::time::Duration;

use tokio::time::Instant;

/// A disk is slow if two writes in a row take so long.
const SLOW_FROM: Duration = Duration::from_millis(2);
/// The longest wait. Results of deliveries wait, too.
const WAIT_MAX: Duration = Duration::from_millis(10);
/// Groups that do not wait after a wait in vain. The number doubles each time.
const BACKOFF_MIN: u32 = 2;
const BACKOFF_MAX: u32 = 64;

/// Decides whether a group waits for the clients of the last group.
#[derive(Debug, Default)]
pub(super) struct SlowDisk {
    /// Durations of the last two writes with messages.
    writes: [Duration; 2],
    backoff: u32,
    /// What is left of the backoff.
    groups_to_skip: u32,
}

impl SlowDisk {
    pub(super) fn note_write(&mut self, took: Duration) {
        self.writes = [self.writes[1], took];
        self.groups_to_skip = self.groups_to_skip.saturating_sub(1);
    }

    /// Until when the clients of a group are expected whose write ended at `written`. `None` if no group waits now.
    pub(super) fn deadline(&self, written: Instant) -> Option<Instant> {
        let sync = self.writes[0].min(self.writes[1]);
        let deadline = written + sync.min(WAIT_MAX);
        (sync >= SLOW_FROM && self.groups_to_skip == 0 && Instant::now() < deadline).then_some(deadline)
    }

    /// Notes the result of a wait for so many `clients`. A few may be missing, because their connections have ended.
    pub(super) fn note_wait(&mut self, clients: usize, missing: usize) {
        let was_in_vain = missing * 4 > clients;
        self.backoff = if was_in_vain { (self.backoff * 2).clamp(BACKOFF_MIN, BACKOFF_MAX) } else { 0 };
        self.groups_to_skip = self.backoff;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[tokio::test(start_paused = true)]
    async fn a_group_waits_at_most_as_long_as_a_sync() {
        for (writes, wait) in
            [([1, 1], None), ([1, 90], None), ([90, 1], None), ([5, 7], Some(5)), ([90, 90], Some(10))]
        {
            let mut disk = SlowDisk::default();
            writes.into_iter().for_each(|took| disk.note_write(ms(took)));
            let written = Instant::now();
            assert_eq!(disk.deadline(written), wait.map(|wait| written + ms(wait)), "{writes:?}");
            tokio::time::advance(WAIT_MAX).await;
            assert_eq!(disk.deadline(written), None, "a later message does not wait");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn groups_seldom_wait_for_devices_that_do_not_return() {
        let mut disk = SlowDisk::default();
        let mut waits_in_1000_groups = |missing| {
            let mut waits = 0;
            for _ in 0..1000 {
                disk.note_write(ms(5));
                if disk.deadline(Instant::now()).is_some() {
                    disk.note_wait(8, missing);
                    waits += 1;
                }
            }
            waits
        };
        assert_eq!(waits_in_1000_groups(2), 999);
        assert_eq!(waits_in_1000_groups(3), 20);
        assert!(waits_in_1000_groups(0) > 1000 - BACKOFF_MAX, "clients that return are expected again");
    }
}
