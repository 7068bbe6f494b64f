//! Ends idle sessions: one task checks all of them several times per limit, because a timer for each would cost more
//! than copying its data. The same task ends the sessions of a virtual address that has moved to another front. No
//! packet of their devices arrives here, and until TCP gives up they would count against the devices' limits.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv6Addr, UdpSocket};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::task::AtomicWaker;
use posthouse_runtime::tick::tick;
use tokio::time::{Instant, sleep};
use tracing::info;

use crate::shutdown::Scope;

/// Checks per limit, at least. A session ends at most an eighth of its limit too late.
const LOOKS_MIN: u32 = 8;
/// Longest time between two checks, because some sessions have a shorter limit.
const INTERVAL_MAX: Duration = Duration::from_secs(15);
/// Checks without traffic after which a session counts as stalled: at least one whole interval.
const STALLED_LOOKS: u32 = 2;
/// How often the local addresses of sessions are checked. Their sessions end when an address is gone twice in a row.
const ADDRESS_INTERVAL: Duration = Duration::from_secs(1);
/// The discard port (RFC 863). Nothing is sent there.
const DISCARD: u16 = 9;

/// All sessions of a front.
#[derive(Debug)]
pub(crate) struct Idle {
    began: Instant,
    interval: Duration,
    /// Idle intervals allowed before a session is closed.
    looks: u32,
    /// When set, new sessions are closed immediately.
    is_closed: AtomicBool,
    /// Sessions with the local address that the device connected to.
    watched: Mutex<Vec<(IpAddr, Weak<Mark>)>>,
}

/// Activity of one session.
#[derive(Debug)]
pub(crate) struct Mark {
    /// Start of the session, in milliseconds since the front's start.
    since_ms: u64,
    has_moved: AtomicBool,
    /// Traffic since the last call of [`Idle::has_active_session`].
    is_active: AtomicBool,
    /// Calls of it in a row without traffic.
    still: AtomicU32,
    is_over: AtomicBool,
    /// Checks in a row without traffic.
    quiet: AtomicU32,
    /// Idle limit for this session, in intervals.
    quiet_max: AtomicU32,
    /// Set once each time that traffic stalls.
    is_stalled: AtomicBool,
    waker: AtomicWaker,
}

impl Idle {
    /// Sets the idle limit of all sessions.
    pub(crate) fn new(limit: Duration) -> Arc<Self> {
        let looks =
            u32::try_from(limit.as_nanos().div_ceil(INTERVAL_MAX.as_nanos())).unwrap_or(u32::MAX).max(LOOKS_MIN);
        Arc::new(Self {
            began: Instant::now(),
            interval: limit / looks,
            looks,
            is_closed: AtomicBool::new(false),
            watched: Mutex::default(),
        })
    }

    /// Adds a session, with the local address that the device connected to.
    pub(crate) fn watch(&self, address: IpAddr) -> Arc<Mark> {
        let since_ms = self.age_ms();
        let mut watched = self.watched();
        let mark = Arc::new(Mark {
            since_ms,
            is_active: AtomicBool::new(true),
            still: AtomicU32::new(0),
            has_moved: AtomicBool::new(false),
            // Read under the lock, so that `close` finds every session that is still open.
            is_over: AtomicBool::new(self.is_closed.load(Ordering::Relaxed)),
            quiet: AtomicU32::new(0),
            // The first check may come right after the session began.
            quiet_max: AtomicU32::new(self.looks + 1),
            is_stalled: AtomicBool::new(false),
            waker: AtomicWaker::new(),
        });
        if watched.len() == watched.capacity() {
            // Closed sessions are removed before the list grows.
            watched.retain(|(_, mark)| mark.strong_count() > 0);
            let live = watched.len();
            watched.reserve(live);
        }
        watched.push((address, Arc::downgrade(&mark)));
        mark
    }

    fn watched(&self) -> std::sync::MutexGuard<'_, Vec<(IpAddr, Weak<Mark>)>> {
        self.watched.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Checks all sessions repeatedly until `scope` ends.
    pub(crate) async fn sweep(self: Arc<Self>, scope: Scope) {
        let quiet = async {
            loop {
                sleep(self.interval).await;
                self.look();
            }
        };
        let left = async {
            let mut gone = BTreeSet::new();
            loop {
                tick(ADDRESS_INTERVAL).await;
                gone = self.look_for_addresses(&gone, is_here);
            }
        };
        tokio::select! {
            () = scope.ended() => {}
            () = async { tokio::join!(quiet, left); } => {}
        }
    }

    /// Ends the sessions of addresses that are gone now and were `gone` at the last check. Returns those that are gone
    /// now.
    fn look_for_addresses(&self, gone: &BTreeSet<IpAddr>, is_here: fn(IpAddr) -> bool) -> BTreeSet<IpAddr> {
        let addresses: BTreeSet<IpAddr> = self.watched().iter().map(|(address, _)| *address).collect();
        let (left, new): (BTreeSet<_>, BTreeSet<_>) =
            addresses.into_iter().filter(|address| !is_here(*address)).partition(|address| gone.contains(address));
        if !left.is_empty() {
            let watched = self.watched();
            let over =
                watched.iter().filter(|(address, _)| left.contains(address)).filter_map(|(_, mark)| mark.upgrade());
            let count = over.map(|mark| mark.end()).count();
            info!(addresses = ?left, sessions = count, "an address has left this machine, its sessions end");
        }
        &left | &new
    }

    fn age_ms(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Whether a session that began before `then` has moved something since this was asked `looks` times ago. Only one
    /// task asks.
    pub(super) fn has_active_session(&self, then: Instant, looks: u32) -> bool {
        let before = then.saturating_duration_since(self.began).as_millis();
        let watched = self.watched();
        let at_it = watched.iter().filter_map(|(_, mark)| mark.upgrade()).filter(|mark| {
            // Each is asked, so that the next time only what is new counts.
            let still = if mark.is_active.swap(false, Ordering::Relaxed) {
                0
            } else {
                mark.still.load(Ordering::Relaxed).saturating_add(1)
            };
            mark.still.store(still, Ordering::Relaxed);
            still < looks && u128::from(mark.since_ms) <= before
        });
        at_it.count() > 0
    }

    /// Ends every session, and those that begin from now on.
    pub(crate) fn close(&self) {
        let watched = self.watched();
        self.is_closed.store(true, Ordering::Relaxed);
        watched.iter().filter_map(|(_, mark)| mark.upgrade()).for_each(|mark| mark.end());
    }

    fn look(&self) {
        let mut watched = self.watched();
        watched.retain(|(_, mark)| {
            let Some(mark) = mark.upgrade() else { return false };
            mark.look();
            true
        });
        // Free the memory after a flood.
        if watched.capacity() > 64 && watched.capacity() / 4 > watched.len() {
            let len = watched.len();
            watched.shrink_to(len * 2);
        }
    }

    /// Limits idle time to `limit` from now on, for a session whose backend has closed.
    pub(crate) fn hurry(&self, mark: &Mark, limit: Duration) {
        let looks = limit.as_nanos().div_ceil(self.interval.as_nanos().max(1));
        let looks = u32::try_from(looks).unwrap_or(self.looks).clamp(1, self.looks) + 1;
        // Earlier traffic does not extend the limit.
        mark.has_moved.store(false, Ordering::Relaxed);
        mark.quiet.store(0, Ordering::Relaxed);
        mark.quiet_max.fetch_min(looks, Ordering::Relaxed);
    }
}

impl Mark {
    /// Records traffic.
    pub(crate) fn moved(&self) {
        self.has_moved.store(true, Ordering::Relaxed);
        self.is_active.store(true, Ordering::Relaxed);
    }

    fn look(&self) {
        if self.has_moved.swap(false, Ordering::Relaxed) {
            self.quiet.store(0, Ordering::Relaxed);
            return;
        }
        let quiet = self.quiet.fetch_add(1, Ordering::Relaxed) + 1;
        if quiet >= self.quiet_max.load(Ordering::Relaxed) {
            self.end();
        } else if quiet == STALLED_LOOKS {
            self.is_stalled.store(true, Ordering::Release);
            self.waker.wake();
        }
    }

    fn end(&self) {
        self.is_over.store(true, Ordering::Release);
        self.waker.wake();
    }

    /// Whether the session has stalled; true once per stall.
    pub(crate) fn has_stalled(&self) -> bool {
        self.is_stalled.load(Ordering::Acquire) && self.is_stalled.swap(false, Ordering::Relaxed)
    }

    /// Ready when the session has exceeded its idle limit.
    pub(crate) fn poll_over(&self, cx: &Context<'_>) -> Poll<()> {
        self.waker.register(cx.waker());
        if self.is_over.load(Ordering::Acquire) { Poll::Ready(()) } else { Poll::Pending }
    }
}

/// Whether this machine has an address, tested by binding a socket to it. With `ip_nonlocal_bind`, which is common
/// where addresses move, any address can be bound, but only a local one can be connected from. No packet is sent. Other
/// errors count as yes.
pub(crate) fn is_here(address: IpAddr) -> bool {
    let bound = match UdpSocket::bind((address, 0)) {
        Ok(bound) => bound,
        Err(error) => return error.kind() != ErrorKind::AddrNotAvailable,
    };
    if address.is_ipv4() {
        // There is no route from an address of another machine.
        let connected = bound.connect((address, DISCARD));
        return !connected
            .is_err_and(|error| matches!(error.kind(), ErrorKind::NetworkUnreachable | ErrorKind::InvalidInput));
    }
    // RFC 6724 §5, rule 1: for a destination of its own, the machine uses the same address as the source.
    let from = UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).and_then(|free| {
        free.connect((address, DISCARD))?;
        free.local_addr()
    });
    from.map_or(true, |from| from.ip() == address)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::net::Ipv4Addr;

    use super::*;

    const HERE: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
    /// RFC 5737: a documentation address.
    const ELSEWHERE: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));

    #[test]
    fn sessions_of_an_address_that_left_end_and_others_do_not() {
        let idle = Idle::new(Duration::from_secs(8));
        let (stays, leaves) = (idle.watch(HERE), idle.watch(ELSEWHERE));
        let gone = idle.look_for_addresses(&BTreeSet::new(), is_here);
        assert!(gone.contains(&ELSEWHERE) && !leaves.is_over.load(Ordering::Relaxed), "not at the first look");
        assert!(idle.look_for_addresses(&gone, |_| true).is_empty(), "it came back");
        assert!(!leaves.is_over.load(Ordering::Relaxed));
        idle.look_for_addresses(&gone, is_here);
        assert!(leaves.is_over.load(Ordering::Relaxed) && !stays.is_over.load(Ordering::Relaxed));
    }

    #[test]
    fn a_session_is_over_after_its_limit_of_quiet_and_never_while_something_moves() {
        let idle = Idle::new(Duration::from_secs(8));
        let mark = idle.watch(HERE);
        for _ in 0..100 {
            mark.moved();
            idle.look();
        }
        for _ in 0..LOOKS_MIN {
            idle.look();
            assert!(!mark.is_over.load(Ordering::Relaxed));
        }
        idle.look();
        assert!(mark.is_over.load(Ordering::Relaxed));
    }

    #[test]
    fn a_session_that_only_has_to_finish_gets_less() {
        let idle = Idle::new(Duration::from_secs(900));
        let mark = idle.watch(HERE);
        // The backend's last reply.
        mark.moved();
        idle.hurry(&mark, Duration::from_secs(30));
        let looks = (1..100).find(|_| {
            idle.look();
            mark.is_over.load(Ordering::Relaxed)
        });
        let took = idle.interval * looks.unwrap();
        assert!((30..=45).contains(&took.as_secs()), "{took:?}");
    }

    #[test]
    fn sessions_are_at_it_until_they_have_been_still_for_a_number_of_looks() {
        let idle = Idle::new(Duration::from_secs(8));
        let long = idle.watch(HERE);
        let then = Instant::now();
        std::thread::sleep(Duration::from_millis(5));
        let late = idle.watch(HERE);
        let is_anybody = || idle.has_active_session(then, 3);
        assert!(is_anybody() && is_anybody() && is_anybody(), "it has only begun");
        late.moved();
        assert!(!is_anybody(), "only one that began later has moved");
        long.moved();
        assert!(is_anybody() && is_anybody());
        long.moved();
        assert!(is_anybody() && is_anybody() && is_anybody() && !is_anybody(), "a pause is no end");
        long.moved();
        drop(long);
        assert!(!is_anybody(), "it has ended");
    }

    #[test]
    fn whoever_begins_after_the_end_is_over_too() {
        let idle = Idle::new(Duration::from_secs(8));
        let before = idle.watch(HERE);
        idle.close();
        assert!(before.is_over.load(Ordering::Relaxed) && idle.watch(HERE).is_over.load(Ordering::Relaxed));
    }

    #[test]
    fn sessions_that_ended_are_forgotten() {
        let idle = Idle::new(Duration::from_secs(8));
        let long = idle.watch(HERE);
        (0..10_000).for_each(|_| drop(idle.watch(HERE)));
        assert!(idle.watched().capacity() < 16, "{}", idle.watched().capacity());
        drop(long);
        drop(idle.watch(HERE));
        idle.look();
        assert!(idle.watched().is_empty());
    }
}
