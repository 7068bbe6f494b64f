//! The first step of back pressure: when room runs short, a client is deferred if it has more waiting than is left for
//! all others. Several floods therefore stop while some room is left, and small clients go on. Switches share their
//! buffers in this way (Choudhury and Hahne, "Dynamic queue length thresholds").

use std::collections::BTreeMap;

use super::Thresholds;

/// A client with a smaller part of the reserve of the disk is never deferred: another program has filled the disk.
const RESERVE_PART: u64 = 8;
/// A client with fewer messages is never deferred for their number.
const MESSAGES_MIN: u64 = 10_000;
/// Clients that a tally counts at a time.
const COUNTED_MAX: usize = 4096;
/// Clients that it reports.
const LARGEST_MAX: usize = 100;

/// What is left for messages: of the disk in bytes, or of the length of the queue in messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Room {
    /// What the messages of all clients take.
    pub used: u64,
    /// What they can still take.
    pub left: u64,
    /// Room is short while no more is left.
    short_at: u64,
    /// A client that has less is not deferred.
    share_min: u64,
}

impl Room {
    /// The disk, on which `left` bytes can be stored until copies are refused. It is short from the lowest of the
    /// `thresholds` on, of a space that counts as no larger than `size_max`. A small disk is short with one `reserve`
    /// left, because a flood takes that much in a moment.
    #[must_use]
    pub fn of_disk(thresholds: Thresholds, used: u64, left: u64, reserve: u64, size_max: u64) -> Self {
        let size = used.saturating_add(left).min(size_max);
        let short_at = (size / 100 * 100_u64.saturating_sub(thresholds.medium_to_low)).max(reserve);
        Self { used, left, short_at, share_min: reserve / RESERVE_PART }
    }

    /// The queue, which is short from the length on at which a node that refuses all messages accepts them again.
    #[must_use]
    pub fn of_queue(thresholds: Thresholds, used: u64) -> Self {
        let [left, short_at] = [used, thresholds.high_to_medium].map(|at| thresholds.medium_to_high.saturating_sub(at));
        Self { used, left, short_at, share_min: MESSAGES_MIN }
    }

    /// Whether a client with this `share` is deferred. A client that `was_deferred` needs a quarter more room, so that
    /// the decision does not flap.
    #[must_use]
    pub fn defers(self, share: u64, was_deferred: bool) -> bool {
        let left = if was_deferred { self.left / 5 * 4 } else { self.left };
        left <= self.short_at && share >= left.max(self.share_min)
    }
}

/// Finds the largest clients in bounded memory (Misra and Gries, "Finding repeated elements"). A share is never too
/// large, and at most a two-thousandth of the total too small.
#[derive(Debug, Default)]
pub struct Tally(BTreeMap<String, u64>);

impl Tally {
    /// Adds to the share of a client.
    pub fn add(&mut self, client: String, amount: u64) {
        let share = self.0.entry(client).or_default();
        *share = share.saturating_add(amount);
        if self.0.len() > COUNTED_MAX {
            let mut shares: Vec<u64> = self.0.values().copied().collect();
            let median = *shares.select_nth_unstable(COUNTED_MAX / 2).1;
            self.0.values_mut().for_each(|share| *share = share.saturating_sub(median));
            self.0.retain(|_, share| *share > 0);
        }
    }

    /// The largest clients with their shares, the largest first.
    #[must_use]
    pub fn largest(self) -> Vec<(String, u64)> {
        let mut all: Vec<(String, u64)> = self.0.into_iter().collect();
        all.sort_by_key(|(_, share)| std::cmp::Reverse(*share));
        all.truncate(LARGEST_MAX);
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const GIB: u64 = 1 << 30;

    fn disk(used: u64, left: u64) -> Room {
        Room::of_disk(Thresholds::DISK, used, left, 400 * MIB, 100 * GIB)
    }

    #[test]
    fn only_a_large_client_on_a_short_disk_is_deferred() {
        for (used, left, share, is_deferred) in [
            // Nearly all mail is from one client.
            (70 * GIB, 30 * GIB, 70 * GIB, false),
            (900 * GIB, 21 * GIB, 900 * GIB, false),
            (81 * GIB, 19 * GIB, 70 * GIB, true),
            (81 * GIB, 19 * GIB, 11 * GIB, false),
            // Another program has filled the disk.
            (40 * MIB, 0, 40 * MIB, false),
            (GIB, 0, GIB, true),
            // A small disk.
            (500 * MIB, 400 * MIB, 500 * MIB, true),
        ] {
            assert_eq!(disk(used, left).defers(share, false), is_deferred, "{used} {left} {share}");
        }
    }

    #[test]
    fn several_floods_stop_while_room_is_left() {
        for floods in [1, 3, 10, 50] {
            let room = |each: u64| disk(each * floods, (100 * GIB).saturating_sub(each * floods));
            let mut each = 0;
            while !room(each).defers(each, false) {
                each += 10 * MIB;
            }
            assert!((GIB..=20 * GIB).contains(&room(each).left), "{floods} floods leave {}", room(each).left);
        }
    }

    #[test]
    fn a_deferred_client_needs_more_room_to_go_on() {
        let defers = |left| [false, true].map(|was| disk(200 * GIB, left).defers(200 * GIB, was));
        assert_eq!([19 * GIB, 24 * GIB, 26 * GIB].map(defers), [[true, true], [false, true], [false, false]]);
    }

    #[test]
    fn a_flood_of_tiny_messages_stops_before_all_are_refused() {
        let defers = |queued, share| Room::of_queue(Thresholds::QUEUE, queued).defers(share, false);
        assert!(!defers(1_400_000, 1_400_000) && defers(1_500_000, 1_400_000) && !defers(1_500_000, 100_000));
        assert!(!defers(2_000_000, 9_999));
    }

    #[test]
    fn a_tally_finds_a_flood_among_many_small_clients() {
        let mut tally = Tally::default();
        for number in 0..20_000 {
            tally.add(format!("small {number}"), 10);
            tally.add("flood".to_owned(), 1);
            assert!(tally.0.len() <= COUNTED_MAX);
        }
        let (client, share) = &tally.largest()[0];
        assert!(client == "flood" && (19_890..=20_000).contains(share), "{client} {share}");
    }
}
