//! Releases the virtual address of a front without cutting sessions. Open TCP sessions are lost when keepalived moves
//! the address to another front. So this front first waits for long sessions, then reports itself not ready and drops
//! the SYN of new clients. Their kernels send it again after a second (RFC 6298 §2), and another front answers. Short
//! sessions finish in that second.

use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use posthouse_runtime::tick::tick;
use socket2::{SockFilter, SockRef};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tracing::warn;

use super::idle::Idle;
use crate::shutdown::Scope;

/// How long SYNs are dropped. keepalived reads `/readyz` once a second and moves the address 0.4 s after a refusal. A
/// longer time would make clients wait for their next retransmission, seconds later.
const BLOCK_TIME: Duration = Duration::from_secs(2);
/// Sessions older than this may not end while SYNs are dropped, so they are waited for.
const LONG_SESSION: Duration = Duration::from_secs(1);
/// How often sessions are checked for traffic.
const LOOK_INTERVAL: Duration = Duration::from_millis(250);
/// How often a serving front removes a leftover SYN filter.
const UNBLOCK_INTERVAL: Duration = Duration::from_millis(500);
/// Checks without traffic (five seconds) after which a session counts as idle. A scanner pauses that long between two
/// pages of a message.
const IDLE_LOOKS: u32 = 20;

/// Drops SYN without ACK, and nothing else: in classic BPF, as `bpf_dbg` would write it, `ldb [13]; and #0x12;
/// jeq #0x02, drop, pass; drop: ret #0; pass: ret #-1`. A TCP socket's filter sees the segment from its header on.
const NO_SYN: [(u16, u8, u8, u32); 5] =
    [(0x30, 0, 0, 13), (0x54, 0, 0, 0x12), (0x15, 0, 1, 0x02), (0x06, 0, 0, 0), (0x06, 0, 0, u32::MAX)];

/// Releases the addresses of a front's listening sockets.
pub(crate) struct AddressRelease {
    listeners: Vec<TcpListener>,
    idle: Arc<Idle>,
    /// Longest wait for long sessions.
    drain_timeout: Duration,
    /// Makes `/readyz` refuse.
    is_leaving: Arc<AtomicBool>,
}

impl AddressRelease {
    /// Duplicates the sockets, which stay open until the value is dropped.
    ///
    /// # Errors
    /// When there are too many open files.
    pub(crate) fn new<'a>(
        listeners: impl Iterator<Item = &'a TcpListener>,
        idle: Arc<Idle>,
        drain_timeout: Duration,
        is_leaving: Arc<AtomicBool>,
    ) -> std::io::Result<Self> {
        let listeners = listeners.map(TcpListener::try_clone).collect::<Result<_, _>>()?;
        Ok(Self { listeners, idle, drain_timeout, is_leaving })
    }

    /// Releases the address. When this returns, another front has it, if there is one.
    pub(crate) async fn run(&self) {
        let asked = Instant::now();
        let calm = async {
            // Sessions that are open now, and those that become long meanwhile.
            while self.idle.has_active_session(asked.max(Instant::now() - LONG_SESSION), IDLE_LOOKS) {
                sleep(LOOK_INTERVAL).await;
            }
        };
        let _ = timeout(self.drain_timeout, calm).await;
        self.is_leaving.store(true, Ordering::Release);
        self.block_syn();
        sleep(BLOCK_TIME).await;
    }

    /// Drops SYNs from now on. Connections in the accept queue and open handshakes go on.
    fn block_syn(&self) {
        let filter = NO_SYN.map(|(code, jt, jf, k)| SockFilter::new(code, jt, jf, k));
        let attach = |listener: &TcpListener| SockRef::from(listener).attach_filter(&filter);
        // Since commit 5d39580f68e6 (2026), Linux requires a capability for this on TCP sockets.
        if let Err(error) = self.listeners.iter().try_for_each(attach) {
            warn!(
                %error,
                fix = "AmbientCapabilities=CAP_NET_ADMIN in the unit",
                "new clients cannot be kept away: sessions that begin now are cut if the virtual address moves"
            );
        }
    }

    /// Accepts SYNs again. The filter belongs to the socket, so it also affects other processes that share the socket.
    pub(crate) fn unblock_syn(&self) {
        // An error means that no filter was attached.
        self.listeners.iter().for_each(|listener| drop(SockRef::from(listener).detach_filter()));
    }

    /// Removes the filter repeatedly while this process serves. Its predecessor shares the sockets and may be killed
    /// while it drops SYNs.
    async fn keep_unblocked(&self, is_serving: &AtomicBool) {
        loop {
            tick(UNBLOCK_INTERVAL).await;
            if is_serving.load(Ordering::Acquire) && !self.is_leaving.load(Ordering::Acquire) {
                self.unblock_syn();
            }
        }
    }

    /// Releases the address each time that an administrator drains this front, until `scope` ends. Clients that still
    /// arrive are served, because there may be no other front.
    pub(crate) async fn run_on_drain(
        &self,
        mut draining: watch::Receiver<bool>,
        is_serving: &AtomicBool,
        scope: &Scope,
    ) {
        let mut resumed = draining.clone();
        let watching = async {
            while draining.wait_for(|draining| *draining).await.is_ok() {
                tokio::select! {
                    () = self.run() => {}
                    _ = resumed.wait_for(|draining| !*draining) => {}
                }
                self.unblock_syn();
                let _ = draining.wait_for(|draining| !*draining).await;
                self.is_leaving.store(false, Ordering::Release);
            }
            std::future::pending::<()>().await;
        };
        tokio::select! {
            () = scope.ended() => self.unblock_syn(),
            () = watching => {}
            () = self.keep_unblocked(is_serving) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::io::{Read, Write};
    use std::net::{IpAddr, Ipv4Addr, TcpStream};

    use super::*;
    use crate::proxy::listen::listen;

    #[tokio::test]
    async fn open_sessions_keep_the_address() {
        let (idle, is_leaving) = (Idle::new(Duration::from_secs(8)), Arc::new(AtomicBool::new(false)));
        let release =
            AddressRelease::new([].into_iter(), Arc::clone(&idle), Duration::from_secs(60), Arc::clone(&is_leaving))
                .unwrap();
        let session = idle.watch(IpAddr::V4(Ipv4Addr::LOCALHOST));
        let slow = async {
            for _ in 0..3 {
                sleep(Duration::from_millis(700)).await;
                session.moved();
            }
            sleep(Duration::from_secs(2)).await;
            assert!(!is_leaving.load(Ordering::Acquire), "it was cut in a pause");
            drop(session);
            // Only a few checks, because after many more the address is released in any case.
            for _ in 0..4 {
                sleep(LOOK_INTERVAL).await;
            }
            assert!(is_leaving.load(Ordering::Acquire), "no session is left, and it waits");
        };
        tokio::join!(slow, release.run());
    }

    #[tokio::test]
    async fn successor_removes_a_leftover_filter() {
        let listeners = listen("127.0.0.1:0".parse().unwrap(), 1).unwrap();
        let address = listeners[0].local_addr().unwrap();
        let over =
            |idle: &Arc<Idle>| AddressRelease::new(listeners.iter(), Arc::clone(idle), Duration::ZERO, Arc::default());
        let idle = Idle::new(Duration::from_secs(8));
        let (before, after) = (over(&idle).unwrap(), over(&idle).unwrap());
        before.block_syn();
        drop(before);
        let (scope, is_serving, draining) = (Scope::new(), AtomicBool::new(true), watch::Sender::new(false));
        let call = async {
            let called = timeout(Duration::from_secs(30), tokio::net::TcpStream::connect(address)).await;
            scope.end();
            assert!(called.is_ok_and(|called| called.is_ok()), "no connection");
        };
        tokio::join!(after.run_on_drain(draining.subscribe(), &is_serving, &scope), call);
    }

    #[test]
    fn blocked_clients_connect_a_second_later() {
        let listeners = listen("127.0.0.1:0".parse().unwrap(), 2).unwrap();
        let address = listeners[0].local_addr().unwrap();
        let mut open = TcpStream::connect(address).unwrap();
        let accept = || loop {
            if let Some((stream, _)) = listeners.iter().find_map(|listener| listener.accept().ok()) {
                stream.set_nonblocking(false).unwrap();
                return stream;
            }
        };
        let mut served = accept();
        let (idle, is_leaving) = (Idle::new(Duration::from_secs(8)), Arc::default());
        let release = AddressRelease::new(listeners.iter(), idle, Duration::ZERO, is_leaving).unwrap();
        release.block_syn();
        for _ in 0..2 {
            open.write_all(b"x").unwrap();
            served.read_exact(&mut [0]).unwrap();
        }
        let began = Instant::now();
        let caller = std::thread::spawn(move || TcpStream::connect(address).map(|_| began.elapsed()));
        std::thread::sleep(Duration::from_millis(300));
        assert!(listeners.iter().all(|listener| listener.accept().is_err()), "a client connected");
        release.unblock_syn();
        // The first SYN was dropped; the next one follows after a second, or later on a machine that was paused.
        let took = caller.join().unwrap().unwrap();
        assert!((900..10_000).contains(&took.as_millis()), "{took:?}");
        accept();
    }
}
