//! Shows sessions live to administrators. A session never waits for a listener: one that is too slow loses lines, and
//! learns how many.

use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TryRecvError;

use super::record::Record;

/// Listeners at a time. Each costs time in the sessions that it follows.
const LISTENERS_MAX: usize = 16;
/// Lines that may wait for a listener.
const WAITING_MAX: usize = 1024;

/// The listeners at this node. Clones share them.
#[derive(Clone, Default)]
pub struct LiveLog(Arc<LiveState>);

#[derive(Default)]
struct LiveState {
    subscriptions: Mutex<Vec<Arc<Subscription>>>,
    /// Changes with every new or closed subscription.
    generation: AtomicU64,
}

/// Selects devices by address.
type Wants = dyn Fn(IpAddr) -> bool + Send + Sync;

/// The sessions' side of a listener.
pub(super) struct Subscription {
    wants: Box<Wants>,
    lines: mpsc::Sender<LiveLine>,
    lost: AtomicU64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LiveLine {
    Record(Record),
    /// The number of records that were lost at this point.
    Lost(u64),
}

/// Receives the records of selected sessions.
pub struct LiveListener {
    live: LiveLog,
    subscription: Arc<Subscription>,
    lines: mpsc::Receiver<LiveLine>,
}

impl LiveLog {
    /// Follows the sessions of devices for which `wants` is true. `None` if there are too many listeners.
    #[must_use]
    pub fn listen(&self, wants: impl Fn(IpAddr) -> bool + Send + Sync + 'static) -> Option<LiveListener> {
        let (sender, lines) = mpsc::channel(WAITING_MAX);
        let subscription = Arc::new(Subscription { wants: Box::new(wants), lines: sender, lost: AtomicU64::new(0) });
        let mut subscriptions = self.subscriptions();
        if subscriptions.len() >= LISTENERS_MAX {
            return None;
        }
        subscriptions.push(Arc::clone(&subscription));
        drop(subscriptions);
        self.0.generation.fetch_add(1, Ordering::Release);
        Some(LiveListener { live: self.clone(), subscription, lines })
    }

    /// A number that changes with the set of subscriptions. Cheap enough to be read for every line of a session.
    pub(super) fn generation(&self) -> u64 {
        self.0.generation.load(Ordering::Acquire)
    }

    /// The subscriptions that include a device.
    pub(super) fn subscriptions_for(&self, source: IpAddr) -> Vec<Arc<Subscription>> {
        self.subscriptions().iter().filter(|subscription| (subscription.wants)(source)).cloned().collect()
    }

    fn subscriptions(&self) -> MutexGuard<'_, Vec<Arc<Subscription>>> {
        self.0.subscriptions.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Subscription {
    /// Sends a record, or counts it as lost.
    pub(super) fn send(&self, record: Record) {
        let lost = self.lost.swap(0, Ordering::Relaxed);
        if lost > 0 && self.lines.try_send(LiveLine::Lost(lost)).is_err() {
            self.lost.fetch_add(lost + 1, Ordering::Relaxed);
        } else if self.lines.try_send(LiveLine::Record(record)).is_err() {
            self.lost.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl LiveListener {
    /// Waits for the next record.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn next(&mut self) -> LiveLine {
        match self.lines.try_recv() {
            Ok(line) => return line,
            // No record waits, and none may follow: report the lost ones now.
            Err(TryRecvError::Empty | TryRecvError::Disconnected) => {
                match self.subscription.lost.swap(0, Ordering::Relaxed) {
                    0 => {}
                    lost => return LiveLine::Lost(lost),
                }
            }
        }
        match self.lines.recv().await {
            Some(line) => line,
            // Impossible: `subscription` holds a sender.
            None => std::future::pending().await,
        }
    }
}

impl Drop for LiveListener {
    fn drop(&mut self) {
        self.live.subscriptions().retain(|subscription| !Arc::ptr_eq(subscription, &self.subscription));
        self.live.0.generation.fetch_add(1, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::records::protocol_log::Event;

    fn record(sequence: u64) -> Record {
        Record {
            at_ms: 0,
            connector_id: "n1\\printers".to_owned(),
            session_id: "0A1B".to_owned(),
            sequence,
            local: "10.0.0.1:25".parse().unwrap(),
            remote: "10.1.2.3:55171".parse().unwrap(),
            event: Event::Receive,
            data: "NOOP".to_owned(),
            context: String::new(),
        }
    }

    #[tokio::test]
    async fn slow_listener_learns_how_many_records_it_lost() {
        let live = LiveLog::default();
        let mut listener = live.listen(|_| true).unwrap();
        let subscription = live.subscriptions_for("10.1.2.3".parse().unwrap()).remove(0);
        let sent = WAITING_MAX as u64 + 10;
        (0..sent).for_each(|sequence| subscription.send(record(sequence)));
        for sequence in 0..WAITING_MAX as u64 {
            assert_eq!(listener.next().await, LiveLine::Record(record(sequence)));
        }
        assert_eq!(listener.next().await, LiveLine::Lost(10), "also if no record follows");
        (0..sent).for_each(|sequence| subscription.send(record(sequence)));
        listener.next().await;
        listener.next().await;
        subscription.send(record(9_999));
        for _ in 2..WAITING_MAX {
            listener.next().await;
        }
        assert_eq!(listener.next().await, LiveLine::Lost(10), "at the position of the gap");
        assert_eq!(listener.next().await, LiveLine::Record(record(9_999)));
    }

    #[test]
    fn listeners_are_limited_and_select_devices() {
        let live = LiveLog::default();
        let wanted: IpAddr = "10.0.0.1".parse().unwrap();
        let before = live.generation();
        let mut listeners: Vec<_> = (0..LISTENERS_MAX).map(|_| live.listen(move |ip| ip == wanted).unwrap()).collect();
        assert!(live.listen(|_| true).is_none());
        assert_ne!(live.generation(), before);
        assert_eq!(
            (live.subscriptions_for(wanted).len(), live.subscriptions_for("10.0.0.2".parse().unwrap()).len()),
            (LISTENERS_MAX, 0)
        );
        listeners.clear();
        assert!(live.subscriptions_for(wanted).is_empty());
        assert!(live.listen(|_| true).is_some());
    }
}
