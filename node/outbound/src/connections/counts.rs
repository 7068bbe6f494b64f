//! Counts our connections to each next hop. They tell whether a next hop that refuses one is down, or only has enough
//! of ours.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// How long a next hop counts as serving us after our last connection ended: it may not have noticed the end yet.
const SERVED_LATELY: Duration = Duration::from_secs(5);
/// If several connections are being made and one is refused, how long the others may still be accepted.
const UNDECIDED_FOR: Duration = Duration::from_secs(1);

/// A route, and one of its next hops.
pub(crate) type HopKey = (String, SocketAddr);

/// The connections to all next hops. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct ConnectionCounts(Arc<Mutex<HashMap<HopKey, Counts>>>);

#[derive(Debug, Default)]
struct Counts {
    open: usize,
    /// Connections that are being made.
    connecting: usize,
    /// When the last open connection ended.
    last_ended: Option<Instant>,
    /// Since when every new connection was refused.
    refused_since: Option<Instant>,
}

/// One connection, counted from its first packet until this is dropped.
#[derive(Debug)]
pub(crate) struct ConnectionTicket {
    counts: ConnectionCounts,
    key: HopKey,
    is_open: bool,
}

impl ConnectionCounts {
    /// Counts a connection that is being made.
    pub(crate) fn begin(&self, key: HopKey, now: Instant) -> ConnectionTicket {
        let mut counts = self.lock();
        if !counts.contains_key(&key) {
            counts.retain(|_, counts| counts.is_in_use(now));
        }
        counts.entry(key.clone()).or_default().connecting += 1;
        drop(counts);
        ConnectionTicket { counts: self.clone(), key, is_open: false }
    }

    /// Whether a connection is being made.
    pub(super) fn is_connecting(&self, key: &HopKey) -> bool {
        self.lock().get(key).is_some_and(|counts| counts.connecting > 0)
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<HopKey, Counts>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ConnectionTicket {
    pub(crate) fn key(&self) -> &HopKey {
        &self.key
    }

    /// The next hop has accepted the connection.
    pub(crate) fn opened(&mut self) {
        self.is_open = true;
        if let Some(counts) = self.counts.lock().get_mut(&self.key) {
            (counts.open, counts.connecting) = (counts.open + 1, counts.connecting.saturating_sub(1));
            counts.refused_since = None;
        }
    }

    /// The next hop has refused the connection. Returns whether it serves others of ours, did a moment ago or may do so
    /// in a moment. Then it works, and only limits our connections.
    pub(super) fn is_over_limit(&self, now: Instant) -> bool {
        let mut counts = self.counts.lock();
        let Some(counts) = counts.get_mut(&self.key) else { return false };
        let refused_since = *counts.refused_since.get_or_insert(now);
        let is_undecided = counts.connecting > 1 && now.saturating_duration_since(refused_since) < UNDECIDED_FOR;
        counts.open > 0 || counts.ended_lately(now) || is_undecided
    }
}

impl Drop for ConnectionTicket {
    fn drop(&mut self) {
        let mut all = self.counts.lock();
        let Some(counts) = all.get_mut(&self.key) else { return };
        if self.is_open {
            counts.open = counts.open.saturating_sub(1);
            counts.last_ended = Some(Instant::now());
            return;
        }
        counts.connecting = counts.connecting.saturating_sub(1);
        if counts.open + counts.connecting == 0 && counts.last_ended.is_none() {
            all.remove(&self.key);
        }
    }
}

impl Counts {
    fn ended_lately(&self, now: Instant) -> bool {
        self.last_ended.is_some_and(|ended| now.saturating_duration_since(ended) < SERVED_LATELY)
    }

    fn is_in_use(&self, now: Instant) -> bool {
        self.open + self.connecting > 0 || self.ended_lately(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusal_beside_open_connections_means_busy() {
        let (counts, now) = (ConnectionCounts::default(), Instant::now());
        let begin = |route: &str, last: u8, now| {
            counts.begin((route.to_owned(), SocketAddr::from(([192, 0, 2, last], 25))), now)
        };
        let mut first = begin("out", 1, now);
        assert!(!first.is_over_limit(now), "it is the only one");
        let (second, elsewhere) = (begin("out", 1, now), [begin("out", 2, now), begin("other", 1, now)]);
        assert!(second.is_over_limit(now), "the first may still be accepted");
        assert!(!second.is_over_limit(now + UNDECIDED_FOR), "none was accepted");
        assert!(elsewhere.iter().all(|ticket| !ticket.is_over_limit(now)));
        first.opened();
        assert!(second.is_over_limit(now + UNDECIDED_FOR));
        drop(first);
        let ended = Instant::now();
        assert!(second.is_over_limit(ended), "the next hop may not have noticed the end");
        assert!(!second.is_over_limit(ended + SERVED_LATELY));
        drop((second, elsewhere));
        drop(begin("out", 3, ended + SERVED_LATELY));
        assert_eq!(counts.lock().len(), 0, "nothing is remembered forever");
    }
}
