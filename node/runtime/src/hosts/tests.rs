//! Look-ups and connections under a paused clock. No socket is opened.
#![allow(clippy::unwrap_used)]

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use tokio::time::{sleep, timeout};

use super::*;
use crate::shutdown::Scope;

const OLD: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));
const NEW: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 2));
const SECOND: Duration = Duration::from_secs(1);

/// A resolver whose delay in seconds and answer the test sets.
struct Site {
    hosts: Hosts,
    answer: watch::Sender<(u32, Result<Vec<IpAddr>, HostError>)>,
    lookups: Scope,
}

impl Site {
    fn new(seconds: u32) -> Self {
        let (answer, current) = watch::channel((seconds, Ok(vec![OLD])));
        let lookups = Scope::new();
        let scope = lookups.clone();
        let hosts = Hosts::new(move |lookup| {
            let (seconds, answer) = current.borrow().clone();
            scope.spawn(async move {
                sleep(SECOND * seconds).await;
                lookup.finish(answer);
            });
        });
        Self { hosts, answer, lookups }
    }

    /// Has found [`OLD`], and now answers otherwise.
    async fn changed_to(seconds: u32, answer: Result<Vec<IpAddr>, HostError>) -> Self {
        let site = Self::new(0);
        assert_eq!(site.hosts.addresses("n1").await, Ok(vec![OLD]));
        site.answer.send((seconds, answer)).unwrap();
        sleep(PAUSE_MIN).await;
        site
    }

    /// Connects within the time that a front allows. Other addresses than `open` refuse, or are silent.
    async fn connect(&self, open: IpAddr, others_refuse: bool) -> IpAddr {
        let dial = |to: SocketAddr| async move {
            match (to.ip() == open, others_refuse) {
                (true, _) => Ok(open),
                (false, true) => Err(io::ErrorKind::ConnectionRefused.into()),
                (false, false) => std::future::pending().await,
            }
        };
        timeout(Duration::from_millis(300), self.hosts.connect("n1:7180", dial)).await.unwrap().unwrap()
    }
}

#[tokio::test(start_paused = true)]
async fn a_lookup_outlives_its_callers() {
    let site = Site::new(5);
    for _ in 0..2 {
        assert!(timeout(2 * SECOND, site.hosts.addresses("n1")).await.is_err());
        assert_eq!(site.lookups.tasks(), 1);
        assert!(!site.hosts.failure("n1:25").unwrap().has_address);
    }
    assert_eq!(timeout(2 * SECOND, site.hosts.addresses("n1")).await, Ok(Ok(vec![OLD])));
    assert_eq!(site.hosts.failure("n1:25"), None);
}

#[tokio::test(start_paused = true)]
async fn a_silent_name_server_delays_one_lookup() {
    for (answer, last) in [(Ok(vec![NEW]), NEW), (Err(HostError::timed_out()), OLD), (Err(HostError::NoSuchName), OLD)]
    {
        let site = Site::changed_to(5, answer).await;
        let began = Instant::now();
        for _ in 0..30 {
            site.hosts.addresses("n1").await.unwrap();
            sleep(SECOND).await;
        }
        assert_eq!(site.hosts.addresses("n1").await, Ok(vec![last]));
        assert_eq!(began.elapsed(), 30 * SECOND + SLOW_AFTER);
    }
}

#[tokio::test(start_paused = true)]
async fn the_next_connection_follows_a_new_address() {
    let moved = || Site::changed_to(0, Ok(vec![NEW]));
    assert_eq!(moved().await.hosts.addresses("n1").await, Ok(vec![NEW]));
    for old_refuses in [true, false] {
        assert_eq!(moved().await.connect(NEW, old_refuses).await, NEW);
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_member_outlasts_its_name() {
    let site = Site::changed_to(0, Err(HostError::NoSuchName)).await;
    assert_eq!(site.hosts.addresses("n1").await, Err(HostError::NoSuchName));
    assert_eq!(site.connect(OLD, true).await, OLD);
    assert!(site.hosts.failure("n1:7180").unwrap().has_address);
}

#[tokio::test(start_paused = true)]
async fn a_silent_address_leaves_time_for_the_next() {
    let site = Site::new(0);
    site.answer.send((0, Ok(vec![OLD, NEW]))).unwrap();
    assert_eq!(site.connect(NEW, false).await, NEW);
}

#[tokio::test(start_paused = true)]
async fn stored_hosts_are_read_past_damaged_lines() {
    let site = Site::new(5);
    site.hosts.restore("\nn0\nn2 192.0.\nn1 192.0.2.2 2001:db8::1\nn3 \n");
    assert_eq!(site.hosts.text(), "n1 192.0.2.2 2001:db8::1\n");
    assert_eq!(site.connect(NEW, true).await, NEW);
}

#[tokio::test(start_paused = true)]
async fn hosts_and_their_lookups_are_limited() {
    let site = Site::new(5);
    (0..2 * HOSTS_MAX).for_each(|number| site.hosts.prefetch(&format!("host{number}")));
    assert_eq!(site.lookups.tasks(), HOSTS_MAX);
    sleep(6 * SECOND).await;
    assert_eq!(site.hosts.addresses("n1").await, Ok(vec![OLD]));
    assert_eq!(site.hosts.lock().len(), HOSTS_MAX);
}
