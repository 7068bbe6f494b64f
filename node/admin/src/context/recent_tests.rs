//! The rate limit of test messages.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

pub(crate) const PER_MINUTE_MAX: usize = 5;

/// The times of this node's test messages of the last minute.
#[derive(Debug, Default)]
pub struct RecentTests(Mutex<Vec<Instant>>);

impl RecentTests {
    pub(crate) fn admit(&self) -> bool {
        let mut times = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        times.retain(|at| at.elapsed() < Duration::from_secs(60));
        let has_room = times.len() < PER_MINUTE_MAX;
        times.extend(has_room.then(Instant::now));
        has_room
    }
}
