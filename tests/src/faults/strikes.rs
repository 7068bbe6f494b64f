//! Faults of nodes, one at a time, while devices send messages. The nodes are machines of a [`Lab`], at
//! [`node_address`].

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::clients::device::Outcome;
use crate::clients::never_retry::Failed;
use crate::cluster::TestCluster;
use crate::dice::Dice;
use crate::faults::netns::Lab;
use crate::stalls::between;
use crate::wait::until;

/// Time within which a session on a killed node detects the failure.
const BREAKS_WITHIN: Duration = Duration::from_secs(3);
/// How long the next hop stands still at least before a node is lost, so that messages wait.
const MESSAGES_GATHER: Duration = Duration::from_secs(2);
/// Time until another node has copies, or takes messages over, with an election before it.
const TAKEN_OVER_WITHIN: Duration = Duration::from_secs(60);
/// Time within which a message is accepted and delivered if its next hop is up.
const LEAVES_WITHIN: Duration = Duration::from_secs(10);

pub fn node_address(index: usize) -> Ipv4Addr {
    Ipv4Addr::new(10, 98, 25, 11 + index as u8)
}

/// A fault of one node.
#[derive(Clone, Copy, Debug)]
enum Fault {
    Kill,
    Stop,
    CutFromFronts,
    CutToFronts,
    CableOut,
    Drain,
    Upgrade,
}

const FAULTS: [Fault; 7] =
    [Fault::Kill, Fault::Stop, Fault::CutFromFronts, Fault::CutToFronts, Fault::CableOut, Fault::Drain, Fault::Upgrade];

/// How a node is lost for so long that another one takes over its messages.
#[derive(Clone, Copy, Debug)]
pub enum Loss {
    /// It dies, and its messages are deleted.
    Disk,
    Pause,
    CableOut,
}

/// A node that was away between these two moments.
pub struct Absence {
    node: String,
    began: Instant,
    ended: Instant,
}

impl Absence {
    /// Whether it explains the failed message: its session was open on that node, or another node could not have it
    /// copied there in ten seconds. TCP may repeat lost data only half a minute after the end, when the client has
    /// given up.
    pub fn broke(&self, failed: &Failed) -> bool {
        let was_open = failed.from <= self.ended && failed.to >= self.began;
        was_open
            && match &failed.outcome {
                Outcome::Broken(_) => failed.node == self.node,
                Outcome::Refused(reply) => reply.starts_with("451 4.4.0"),
                Outcome::Promised(_) | Outcome::NoBanner(_) => false,
            }
    }
}

/// A node that was killed between these two moments.
pub struct Kill {
    node: String,
    began: Instant,
    ended: Instant,
}

impl Kill {
    /// Kills a node.
    pub fn strike(cluster: &mut TestCluster, index: usize) -> Self {
        let (node, began) = (cluster.nodes[index].name.clone(), Instant::now());
        cluster.kill_node(index);
        Self { node, began, ended: Instant::now() }
    }

    /// Whether a message may have been on this node's disk: it had acknowledged the message of a device that connected
    /// `from` then on.
    pub fn had(&self, node: &str, from: Instant) -> bool {
        node == self.node && from <= self.ended && from + LEAVES_WITHIN >= self.began
    }

    /// Whether this kill explains the failed message: its session was open on that node.
    pub fn broke(&self, failed: &Failed) -> bool {
        let later = failed.to.saturating_duration_since(self.ended).saturating_sub(between(self.ended, failed.to));
        let was_open = failed.from <= self.ended && failed.to >= self.began && later <= BREAKS_WITHIN;
        matches!(failed.outcome, Outcome::Broken(_)) && failed.node == self.node && was_open
    }
}

fn counter(cluster: &TestCluster, index: usize, name: &str) -> Option<f64> {
    let (_, page) = cluster.node_page(index, "/metrics");
    page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
}

/// Runs a command until it succeeds: on a busy machine, the cluster may have no leader for a while.
fn insist(cluster: &TestCluster, args: &[&str]) {
    until(Duration::from_secs(60), &args.join(" "), || cluster.ctl.run(args).status.success().then_some(()));
}

/// Causes random faults and records those that break open sessions.
pub struct Striker {
    /// Addresses of the fronts.
    fronts: Vec<Ipv4Addr>,
    dice: Dice,
    began: Instant,
    pub strikes: usize,
    pub kills: Vec<Kill>,
}

/// Waits until the front has a node in rotation.
pub fn in_rotation(cluster: &TestCluster, index: usize) {
    let line = format!("[+]backend/{} ", cluster.nodes[index].name);
    until(Duration::from_secs(60), &format!("{} is in rotation", cluster.nodes[index].name), || {
        cluster.front_page("/readyz?verbose").1.contains(&line).then_some(())
    });
}

impl Striker {
    /// Repeats an earlier sequence with `POSTHOUSE_SEED`.
    pub fn new(fronts: &[Ipv4Addr]) -> Self {
        let (fronts, dice) = (fronts.to_vec(), Dice::seeded("storm"));
        Self { fronts, dice, began: Instant::now(), strikes: 0, kills: Vec::new() }
    }

    /// Causes a fault on a random node, ends it after a while, and waits until the node is in rotation again.
    pub fn strike(&mut self, lab: &Lab, cluster: &mut TestCluster) {
        std::thread::sleep(Duration::from_millis(self.dice.roll(500)));
        // Almost in order, so that a short run also has most kinds.
        let fault = FAULTS[(self.strikes + self.dice.roll(2) as usize) % FAULTS.len()];
        let (index, hold) =
            (self.dice.roll(cluster.nodes.len() as u64) as usize, Duration::from_millis(500 + self.dice.roll(2_500)));
        let at = self.began.elapsed().as_millis();
        println!("STORM {at:>6} ms  {fault:?} {} for {hold:?}", cluster.nodes[index].name);
        self.act(lab, cluster, fault, index, hold);
        in_rotation(cluster, index);
        self.strikes += 1;
    }

    /// Loses a random node while messages wait in all spools, until another one has taken over its messages. Then it
    /// returns.
    pub fn lose(&mut self, lab: &Lab, cluster: &mut TestCluster, loss: Loss) -> Absence {
        let index = self.dice.roll(cluster.nodes.len() as u64) as usize;
        let name = cluster.nodes[index].name.clone();
        cluster.settled();
        let taken_over = |cluster: &TestCluster| -> Option<f64> {
            let others = (0..cluster.nodes.len()).filter(|other| *other != index);
            others.map(|other| counter(cluster, other, "posthouse_shadow_taken_over_total")).sum()
        };
        let before = until(TAKEN_OVER_WITHIN, "the other nodes answer", || taken_over(cluster));
        cluster.sink.signal(Signal::STOP);
        std::thread::sleep(MESSAGES_GATHER);
        until(TAKEN_OVER_WITHIN, "messages wait on the node", || {
            let (_, page) = cluster.node_page(index, "/metrics");
            let waiting =
                page.lines().filter_map(|line| line.strip_prefix("posthouse_queue_messages{")?.split(' ').next_back());
            waiting.filter_map(|number| number.parse::<f64>().ok()).any(|number| number > 0.0).then_some(())
        });
        println!("STORM {:>6} ms  {loss:?} lost: {name}", self.began.elapsed().as_millis());
        let began = Instant::now();
        match loss {
            Loss::Disk => {
                cluster.kill_node(index);
                std::fs::remove_dir_all(cluster.nodes[index].dir.join("data/spool")).unwrap();
            }
            Loss::Pause => cluster.procs[index].as_ref().unwrap().signal(Signal::STOP),
            Loss::CableOut => lab.cable(&name, false),
        }
        cluster.sink.signal(Signal::CONT);
        until(TAKEN_OVER_WITHIN, "its messages are taken over", || (taken_over(cluster)? > before).then_some(()));
        match loss {
            Loss::Disk => cluster.restart_node(index),
            Loss::Pause => cluster.procs[index].as_ref().unwrap().signal(Signal::CONT),
            Loss::CableOut => lab.cable(&name, true),
        }
        let ended = Instant::now();
        in_rotation(cluster, index);
        Absence { node: name, began, ended }
    }

    fn act(&mut self, lab: &Lab, cluster: &mut TestCluster, fault: Fault, index: usize, hold: Duration) {
        let (name, address) = (cluster.nodes[index].name.clone(), node_address(index));
        match fault {
            Fault::Kill => {
                self.kills.push(Kill::strike(cluster, index));
                std::thread::sleep(hold);
                cluster.restart_node(index);
            }
            Fault::Stop => {
                cluster.procs[index].as_ref().unwrap().signal(Signal::STOP);
                std::thread::sleep(hold);
                cluster.procs[index].as_ref().unwrap().signal(Signal::CONT);
            }
            Fault::CutFromFronts | Fault::CutToFronts => {
                let cut = |dropped: bool| {
                    for front in &self.fronts {
                        let (from, to) =
                            if matches!(fault, Fault::CutFromFronts) { (*front, address) } else { (address, *front) };
                        lab.one_way(from, to, dropped);
                    }
                };
                cut(true);
                std::thread::sleep(hold);
                cut(false);
            }
            Fault::CableOut => {
                lab.cable(&name, false);
                std::thread::sleep(hold);
                lab.cable(&name, true);
            }
            Fault::Drain => {
                insist(cluster, &["node", "drain", &name]);
                std::thread::sleep(hold);
                insist(cluster, &["node", "resume", &name]);
            }
            Fault::Upgrade => {
                insist(cluster, &["node", "drain", &name, "--deadline", "30s"]);
                assert_eq!(cluster.procs[index].take().unwrap().terminate(), Some(0), "{name} ends cleanly");
                cluster.restart_node(index);
                // posthousectl may have only the address of this node, which has just started.
                insist(cluster, &["node", "resume", &name]);
            }
        }
    }
}
