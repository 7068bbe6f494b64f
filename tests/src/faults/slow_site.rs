//! A cluster with default files on a site that can become slow: the datastore of all nodes, or the link to n3.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::Child;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tempfile::TempDir;

use super::netns::Lab;
use super::slow_sync::SlowSyncs;
use crate::clients::never_retry::OnDrop;
use crate::cluster::{Place, Stage};
use crate::stalls::ran_since;
use crate::{Device, Outcome, TestCluster};

/// Three nodes and a front, each in a namespace of its own. Mail needs two copies.
pub struct SlowSite {
    pub cluster: TestCluster,
    wire: Vec<Child>,
    pub lab: Lab,
    syncs: SlowSyncs,
    dir: TempDir,
}

/// What devices and an administrator have met.
#[derive(Debug, Default)]
pub struct Experience {
    pub messages: usize,
    pub refusals: Vec<Outcome>,
    pub changes: usize,
    pub failed_changes: Vec<String>,
    pub elections: u64,
}

impl SlowSite {
    /// Starts `program` on a site that is still fast.
    #[must_use]
    pub fn start(program: &Path) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let syncs = SlowSyncs::build();
        let script = syncs.wrap(program);

        let mut lab = Lab::new();
        for name in HOSTS {
            lab.host(name, &[address(name)]);
        }
        lab.owns("sink", DEVICES);
        let cluster = TestCluster::start_on(&Stage {
            place: &|name, _| Place { address: address(name).into(), netns: Some(lab.netns(name)) },
            listen: address("front").into(),
            target: address("front").into(),
            devices: DEVICES,
            program: Some(&script),
            ..Stage::loopback()
        });
        cluster.wait_healthy();
        cluster.ctl.ok(&["connector", "set", "printers", "--shadow", "require"]);
        let site = Self { cluster, wire: Vec::new(), lab, syncs, dir };
        site.cluster.settled();
        site
    }

    /// Each sync of each node takes so much longer from now on.
    pub fn delay_syncs(&self, ms: u64) {
        self.syncs.delay(ms);
    }

    /// Moves n3 so far away from all other machines. Only once.
    pub fn delay_link(&mut self, round_trip_ms: u64) {
        self.wire.extend(self.lab.delay("n3", round_trip_ms, self.dir.path()));
    }

    /// For at least `time`, devices send to each running node and to the front, while changes are made on each node.
    #[must_use]
    pub fn work(&self, time: Duration) -> Experience {
        let began = Instant::now();
        let term = self.term();
        let stop = &AtomicBool::new(false);
        let targets = self.running().map(|index| self.cluster.nodes[index].smtp).chain([self.cluster.smtp]);
        let mut seen = Experience::default();
        std::thread::scope(|scope| {
            let stopper = OnDrop(stop);
            let devices = Vec::from_iter(targets.map(|target| scope.spawn(move || self.send_until(target, stop))));
            for index in self.running() {
                // Not repeated after a lost answer, as other commands of the tests are.
                let domain = format!("term{term}-node{index}.example");
                let mut command = self.cluster.own_ctl(index).command(&["domain", "add", &domain]);
                if self.running().count() < 3 {
                    command.arg("--no-wait");
                }
                let output = command.output().unwrap();
                seen.changes += 1;
                if !output.status.success() {
                    seen.failed_changes.push(String::from_utf8_lossy(&output.stderr).into_owned());
                }
            }
            std::thread::sleep(time.saturating_sub(began.elapsed()));
            drop(stopper);

            seen.refusals = devices.into_iter().flat_map(|device| device.join().unwrap()).collect();
            seen.messages = seen.refusals.len();
            seen.refusals.retain(|outcome| !matches!(outcome, Outcome::Promised(_)));
        });
        seen.elections = self.term() - term;
        seen
    }

    fn send_until(&self, target: SocketAddr, stop: &AtomicBool) -> Vec<Outcome> {
        let mut outcomes = Vec::new();
        while !stop.load(Ordering::SeqCst) {
            outcomes.push(self.cluster.at_devices(|| Device::new(DEVICE, target).send("scan", "x@partner.example")));
            std::thread::sleep(Duration::from_millis(300));
        }
        outcomes
    }

    /// Kills the leader. Returns the time until another node leads with its quorum; `None` after 20 s without that.
    pub fn fail_over(&mut self) -> Option<Duration> {
        let began = Instant::now();
        self.cluster.kill_node(self.leader().unwrap_or(0));
        while self.leader().is_none() {
            if ran_since(began) > Duration::from_secs(20) {
                return None;
            }
            std::thread::sleep(Duration::from_millis(100));
        }
        Some(ran_since(began))
    }

    /// How often a node has found, while it ran, that its messages were taken over.
    #[must_use]
    pub fn false_takeovers(&self) -> usize {
        let log = |name: &str| std::fs::read_to_string(self.cluster.path().join(format!("{name}.log"))).unwrap();
        self.cluster.nodes.iter().map(|node| log(&node.name).matches("has taken over this node's").count()).sum()
    }

    /// The highest term of the running nodes.
    #[must_use]
    pub fn term(&self) -> u64 {
        self.running().map(|index| self.metric(index, "posthouse_raft_term")).max().unwrap()
    }

    fn leader(&self) -> Option<usize> {
        let facts = ["posthouse_raft_is_leader", "posthouse_raft_has_leader"];
        self.running().find(|index| facts.iter().all(|fact| self.metric(*index, fact) == 1))
    }

    fn running(&self) -> impl Iterator<Item = usize> {
        (0..3).filter(|index| self.cluster.procs[*index].is_some())
    }

    fn metric(&self, index: usize, name: &str) -> u64 {
        let (_, page) = self.cluster.node_page(index, "/metrics");
        page.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok()).expect(name)
    }
}

/// A device that may relay.
pub const DEVICE: &str = "10.98.31.7";
const DEVICES: &str = "10.98.31.0/24";
const HOSTS: [&str; 5] = ["n1", "n2", "n3", "front", "sink"];

fn address(name: &str) -> Ipv4Addr {
    let (number, _) = (1..).zip(HOSTS).find(|(_, host)| *host == name).unwrap();
    Ipv4Addr::new(10, 98, 0, number)
}
