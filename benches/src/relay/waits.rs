//! What relays wait for at a real site, and the rate that this allows at best.

use std::io::Result;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use posthouse_tests::faults::slow_sync::SlowSyncs;

use super::distance::at_distance;

/// Connections that each relay may open to the next hop.
pub const NEXT_HOP_CONNECTIONS: usize = 50;

/// The part of a site that is slow, and by how many milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Delay {
    /// Loopback and the machine's own disk.
    #[default]
    None,
    /// Each sync of each process.
    Sync(u64),
    /// The round trip to the next hop.
    NextHop(u64),
    /// The round trip between nodes. With zero, only the cost of the proxy remains.
    Nodes(u64),
}

impl Delay {
    /// The most messages per second with two copies, if the delay were the only cost. A client sends its next message
    /// after the `250`, which needs a sync and a round trip between the nodes. A connection to the next hop carries one
    /// message per round trip, because it must wait for the `354`.
    #[must_use]
    pub fn limit(self, clients: usize) -> Option<f64> {
        let (at_once, ms) = match self {
            Self::None | Self::Nodes(0) => return None,
            Self::Sync(ms) | Self::Nodes(ms) => (clients, ms),
            Self::NextHop(ms) => (NEXT_HOP_CONNECTIONS, ms),
        };
        Some(at_once as f64 * 1e3 / ms as f64)
    }
}

/// Puts a [`Delay`] into the way of relays.
#[derive(Default)]
pub struct Waits {
    delay: Delay,
    syncs: Option<SlowSyncs>,
}

impl Waits {
    /// Prepares the delay.
    #[must_use]
    pub fn new(delay: Delay) -> Self {
        let Delay::Sync(ms) = delay else { return Self { delay, syncs: None } };
        let syncs = SlowSyncs::build();
        syncs.delay(ms);
        Self { delay, syncs: Some(syncs) }
    }

    /// The address at which relays reach the next hop.
    ///
    /// # Errors
    /// When no port is free.
    pub fn next_hop(&self, sink: SocketAddr) -> Result<SocketAddr> {
        if let Delay::NextHop(ms) = self.delay { at_distance(sink, Duration::from_millis(ms)) } else { Ok(sink) }
    }

    /// The address at which other nodes reach a node.
    pub(super) fn node(&self, listen: SocketAddr) -> Result<SocketAddr> {
        if let Delay::Nodes(ms) = self.delay { at_distance(listen, Duration::from_millis(ms)) } else { Ok(listen) }
    }

    /// The file that starts `program` on this disk.
    pub(super) fn program(&self, program: &Path) -> PathBuf {
        self.syncs.as_ref().map_or_else(|| program.to_owned(), |syncs| syncs.wrap(program))
    }

    /// The same for programs that start others with a new environment, as `NAME=value`.
    pub(super) fn variables(&self) -> Vec<String> {
        self.syncs.iter().flat_map(SlowSyncs::variables).map(|(name, value)| format!("{name}={value}")).collect()
    }
}
