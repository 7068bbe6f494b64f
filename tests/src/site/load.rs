//! Printers that send to the virtual IP while a test changes the site, and a record of the machines that have it.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rustix::process::Pid;

use super::{OFFICE, Site, VIRTUAL_IP};
use crate::clients::never_retry::{Failed, Tally};
use crate::faults::netns::inside;

/// Sends until [`SteadyLoad::finish`], or until it is dropped.
pub struct SteadyLoad {
    /// The results so far.
    pub tally: Arc<Tally>,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<Holders>>,
}

/// What a load has met.
pub struct Sent {
    pub accepted: usize,
    pub failed: Vec<Failed>,
    pub holders: Holders,
}

/// Each change of the machines that have the virtual IP, from a sample every 20 ms.
type Holders = Vec<(Instant, Vec<String>)>;

impl Site {
    /// Starts devices in 10.20.31.0/26. Each sends two messages a second, and never retries.
    pub fn start_load(&self, devices: usize) -> SteadyLoad {
        self.start_load_to(VIRTUAL_IP, devices)
    }

    /// The same, for another address than the virtual IP of the manual.
    pub fn start_load_to(&self, address: Ipv4Addr, devices: usize) -> SteadyLoad {
        crate::stalls::watch();
        let tally = Arc::new(Tally {
            sources: (1..63).map(|last| [10, 20, 31, last].into()).collect(),
            id_prefix: format!("{}-", self.began.elapsed().as_micros()),
            ..Tally::default()
        });
        let stop = Arc::new(AtomicBool::new(false));
        let mut load = SteadyLoad { tally: Arc::clone(&tally), stop: Arc::clone(&stop), thread: None };

        let office = self.lab.netns(OFFICE);
        let running = self.running.clone();
        load.thread = Some(std::thread::spawn(move || {
            std::thread::scope(|scope| {
                scope.spawn(|| inside(Some(&office), || tally.storm(devices, (address, 25).into(), &stop)));
                running.watch(&stop)
            })
        }));
        load
    }
}

impl SteadyLoad {
    /// Stops the devices, and demands that each accepted message arrives.
    #[track_caller]
    pub fn finish(mut self, site: &Site) -> Sent {
        self.stop.store(true, Ordering::SeqCst);
        let holders = self.thread.take().unwrap().join().unwrap();
        let failed = std::mem::take(&mut *self.tally.failed.lock().unwrap());
        for message in &failed {
            let at = message.from.duration_since(site.began).as_secs_f64();
            println!("{at:>5.1} s: not accepted by \"{}\": {:?}", message.node, message.outcome);
        }

        let accepted = self.tally.taken.lock().unwrap().keys().cloned().collect();
        site.all_arrive(&accepted);
        assert!(!accepted.is_empty(), "no message was accepted");
        Sent { accepted: accepted.len(), failed, holders }
    }
}

impl Drop for SteadyLoad {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::SeqCst);
    }
}

/// The first process of each machine that is on.
#[derive(Clone, Default)]
pub(super) struct Running(Arc<Mutex<BTreeMap<String, Pid>>>);

impl Running {
    pub(super) fn insert(&self, name: &str, init: Pid) {
        self.0.lock().unwrap().insert(name.to_owned(), init);
    }

    pub(super) fn remove(&self, name: &str) {
        self.0.lock().unwrap().remove(name);
    }

    /// Reads the routing tables, because starting `ip` for each sample would be a load of its own.
    pub(super) fn holders(&self) -> Vec<String> {
        let entry = format!("-- {VIRTUAL_IP}\n");
        let holds = |init: Pid| {
            let routes = std::fs::read_to_string(format!("/proc/{}/net/fib_trie", init.as_raw_nonzero()));
            routes.is_ok_and(|routes| routes.contains(&entry))
        };
        self.0.lock().unwrap().iter().filter(|(_, init)| holds(**init)).map(|(name, _)| name.clone()).collect()
    }

    fn watch(&self, stop: &AtomicBool) -> Holders {
        let mut changes = Holders::new();
        while !stop.load(Ordering::SeqCst) {
            let holders = self.holders();
            if changes.last().is_none_or(|(_, last)| *last != holders) {
                changes.push((Instant::now(), holders));
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        changes
    }
}
