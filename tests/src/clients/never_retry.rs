//! Many devices that never retry: one connection per message, at a steady rate, until they are stopped.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use crate::clients::device::{Device, Outcome, Visit};
use crate::ledger::Ledger;
use crate::stalls::{between, disturbed};

/// The interval between the messages of one device.
const PACE: Duration = Duration::from_millis(500);
/// Maximum time for a message, unless its device was cut off. Such a device waits for half a minute, so a later pause
/// of the machine is not the cause.
const MESSAGE_MAX: Duration = Duration::from_secs(5);

/// A message that was not accepted.
pub struct Failed {
    pub id: String,
    pub outcome: Outcome,
    /// The node that sent the banner; empty without a banner.
    pub node: String,
    pub from: Instant,
    pub to: Instant,
}

impl Failed {
    /// Whether the machine paused while the message was sent or shortly before.
    pub fn was_disturbed(&self) -> bool {
        disturbed(self.from, self.to.min(self.from + MESSAGE_MAX))
    }

    /// Whether a pause of the machine may have cut the connection, before or after the banner: keepalived then moves
    /// the virtual IP by itself, without a drain of the sessions.
    pub fn is_cut_by_pause(&self) -> bool {
        matches!(self.outcome, Outcome::Broken(_) | Outcome::NoBanner(_)) && self.was_disturbed()
    }
}

/// The results of all messages.
#[derive(Default)]
pub struct Tally {
    /// Addresses of the devices, in place of those that [`Self::storm`] names.
    pub sources: Vec<IpAddr>,
    /// Keeps the messages of several tallies apart.
    pub id_prefix: String,
    pub tried: AtomicUsize,
    pub ledger: Mutex<Ledger>,
    pub failed: Mutex<Vec<Failed>>,
    /// The longest time for a message, including the connection, in milliseconds.
    pub slowest_ms: AtomicU64,
    /// The longest wait for a banner, without pauses of the machine.
    pub slowest_banner_ms: AtomicU64,
    /// The number of banners from each node.
    pub greeted: Mutex<BTreeMap<String, usize>>,
    /// The node that acknowledged each message, and when its device connected.
    pub taken: Mutex<BTreeMap<String, (String, Instant)>>,
}

impl Tally {
    /// Sends until `stop`, from addresses in 10.98.31.0/24, or in 127.0.31.0/24 to a target on loopback.
    pub fn storm(&self, devices: usize, target: SocketAddr, stop: &AtomicBool) {
        std::thread::scope(|scope| {
            for first in 0..devices {
                scope.spawn(move || {
                    // Starts are spread over the interval. A delayed device does not catch up; it sends fewer messages.
                    std::thread::sleep(PACE * first as u32 / devices as u32);
                    while !stop.load(Ordering::SeqCst) {
                        let from = Instant::now();
                        self.send(target, from);
                        std::thread::sleep(PACE.saturating_sub(from.elapsed()));
                    }
                });
            }
        });
    }

    fn send(&self, target: SocketAddr, from: Instant) {
        let number = self.tried.fetch_add(1, Ordering::SeqCst);
        let id = format!("{}storm-{number}", self.id_prefix);
        let (first, second) = if target.ip().is_loopback() { (127, 0) } else { (10, 98) };
        let source = match self.sources.len() {
            0 => [first, second, 31, 1 + (number % 250) as u8].into(),
            count => self.sources[number % count],
        };
        let Visit { outcome, greeted } = Device { source, target }.visit(&id, "x@partner.example");
        let mut node = String::new();
        if let Some((banner, waited)) = greeted {
            let waited = waited.saturating_sub(between(from, from + waited));
            self.slowest_banner_ms.fetch_max(waited.as_millis() as u64, Ordering::SeqCst);
            node = name_in(&banner);
            *self.greeted.lock().unwrap().entry(node.clone()).or_default() += 1;
        }
        match outcome {
            Outcome::Promised(_) => {
                self.slowest_ms.fetch_max(from.elapsed().as_millis() as u64, Ordering::SeqCst);
                self.taken.lock().unwrap().insert(id.clone(), (node, from));
                self.ledger.lock().unwrap().promise(id);
            }
            outcome => self.failed.lock().unwrap().push(Failed { id, outcome, node, from, to: Instant::now() }),
        }
    }
}

/// `220 n1.posthouse.example ESMTP …` is n1.
fn name_in(banner: &str) -> String {
    banner.split([' ', '.']).nth(1).unwrap_or_default().to_owned()
}

/// Sets the flag on drop, also in a panic, because a scope waits for its threads.
pub struct OnDrop<'a>(pub &'a AtomicBool);

impl Drop for OnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}
