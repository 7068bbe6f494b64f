//! Measures the links to other members by calls that store nothing. Only the shortest of several round trips counts,
//! because a single call may have waited for a disk or a processor. Pure: time is an argument.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use posthouse_proto::v1 as pb;
use tokio::time::Instant;

/// Round trips that make a measurement.
const SAMPLES: usize = 8;
/// A link without an answer for so long has no measurement.
const VALID_FOR: Duration = Duration::from_secs(5);

/// The last round trips, by node id.
#[derive(Debug, Default)]
pub(in crate::raft) struct RoundTrips(BTreeMap<u64, Link>);

#[derive(Debug)]
struct Link {
    answered_at: Instant,
    samples: VecDeque<Duration>,
}

impl RoundTrips {
    /// The member `id` has answered a call.
    pub(super) fn note(&mut self, id: u64, sent_at: Instant, now: Instant) {
        self.forget_old(now);
        let link = self.0.entry(id).or_insert_with(|| Link { answered_at: now, samples: VecDeque::new() });
        link.answered_at = now;
        link.samples.push_front(now - sent_at);
        link.samples.truncate(SAMPLES);
    }

    /// The measurement of each link that has one.
    pub(in crate::raft) fn shortest(&mut self, now: Instant) -> Vec<pb::RoundTrip> {
        self.forget_old(now);
        let measured = self.0.iter().filter(|(_, link)| link.samples.len() == SAMPLES);
        let shortest_ms = |link: &Link| u64::try_from(link.samples.iter().min()?.as_millis()).ok();
        measured.filter_map(|(id, link)| Some(pb::RoundTrip { node: *id, ms: shortest_ms(link)? })).collect()
    }

    fn forget_old(&mut self, now: Instant) {
        self.0.retain(|_, link| now - link.answered_at < VALID_FOR);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lasting_delay_is_measured() {
        let mut trips = RoundTrips::default();
        let began = Instant::now();
        let mut measure = |ms| {
            let now = began + Duration::from_millis(ms);
            trips.note(2, began, now);
            trips.shortest(now).first().map(|trip| trip.ms)
        };
        assert_eq!([300, 2, 300, 300, 300, 300, 300].map(&mut measure), [None; 7]);
        assert_eq!([300, 300, 300, 5].map(&mut measure), [2, 2, 300, 5].map(Some));
        assert_eq!(trips.shortest(began + VALID_FOR * 2), []);
    }
}
