//! Each node in turn is killed, stopped, given a full disk and cut off from its quorum; each is drained, and the front
//! is killed. A new session is served within three seconds, none reaches a node that is out of rotation, a message in
//! progress is kept if it got a `250`, and a drain interrupts nothing. One node; `POSTHOUSE_TEST_FULL=1` tests each
//! node ten times, and kills five fronts. Needs root.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::time::{Duration, Instant};

use posthouse_tests::clients::dialog::Dialog;
use posthouse_tests::clients::visits::{is_avoided, one_on_each, session_with};
use posthouse_tests::cluster::{Place, Stage};
use posthouse_tests::dice::{Dice, is_full};
use posthouse_tests::faults::disk::Disk;
use posthouse_tests::faults::netns::Lab;
use posthouse_tests::faults::strikes::{in_rotation, node_address};
use posthouse_tests::ledger::{Ledger, demand_few_repeats};
use posthouse_tests::stalls::{ran_since, undisturbed};
use posthouse_tests::{Ability, Device, Outcome, TestCluster, needs, until};
use rustix::process::Signal;

const FRONT: Ipv4Addr = Ipv4Addr::new(10, 98, 25, 21);
const WORLD: Ipv4Addr = Ipv4Addr::new(10, 98, 25, 1);
const DEVICE: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 98, 31, 7));
/// Time within which a device that connects after the fault must get its `250`.
const SERVED: Duration = Duration::from_secs(3);
/// Number of connections that check which node answers.
const VISITORS: usize = 30;

#[derive(Clone, Copy, Debug)]
enum Blow {
    Kill,
    Stop,
    FullDisk,
    NoQuorum,
}

/// A message whose first half has been sent to one node, through the front.
struct UnderWay {
    dialog: Dialog,
    id: String,
}

struct Drill<'a> {
    lab: &'a Lab,
    disks: &'a [Disk],
    ledger: Ledger,
    messages: usize,
    /// The longest time until a new device got its `250`.
    slowest: Duration,
    acked: usize,
}

impl Drill<'_> {
    fn id(&mut self) -> String {
        self.messages += 1;
        format!("drill-{}", self.messages)
    }

    /// Starts a message on a session with `node`.
    fn begin(&mut self, cluster: &TestCluster, node: usize) -> UnderWay {
        let (id, mut dialog) = (self.id(), session_with(cluster, DEVICE, node));
        for line in ["EHLO d.example", "MAIL FROM:<a@corp.example>", "RCPT TO:<b@partner.example>", "DATA"] {
            let reply = dialog.command(line).unwrap();
            assert!(reply.starts_with(['2', '3']), "{line}: {reply}");
        }
        dialog.send(format!("Message-ID: <{id}@device.example>\r\n\r\nhalf of it").as_bytes()).unwrap();
        UnderWay { dialog, id }
    }

    /// Sends the second half. Returns whether the message got a `250`.
    fn end(&mut self, UnderWay { mut dialog, id }: UnderWay) -> bool {
        let sent = dialog.send(b" and the rest\r\n.\r\n");
        let is_promised = sent.is_ok() && dialog.reply().is_ok_and(|reply| reply.starts_with("250"));
        if is_promised {
            self.ledger.promise(id);
        }
        is_promised
    }

    /// Checks that a new device is served at its only attempt.
    fn is_served(&mut self, cluster: &TestCluster, what: &str) {
        let (id, began) = (self.id(), Instant::now());
        let outcome =
            cluster.at_devices(|| Device { source: DEVICE, target: cluster.smtp }.send(&id, "b@partner.example"));
        let took = ran_since(began);
        assert!(matches!(outcome, Outcome::Promised(_)), "{what}: {id}: {outcome:?}");
        assert!(took <= SERVED, "{what}: a new device waited {took:?}");
        self.slowest = self.slowest.max(took);
        self.ledger.promise(id);
    }

    fn strike(&mut self, cluster: &mut TestCluster, node: usize, blow: Blow) {
        let what = format!("{blow:?} {}", cluster.nodes[node].name);
        let (under_way, others) = (self.begin(cluster, node), others(node));
        let beside = one_on_each(cluster, DEVICE, &others);
        let cut = |lab: &Lab, dropped: bool| {
            for other in &others {
                lab.one_way(node_address(node), node_address(*other), dropped);
                lab.one_way(node_address(*other), node_address(node), dropped);
            }
        };
        let mut filler = None;
        match blow {
            Blow::Kill => cluster.kill_node(node),
            Blow::Stop => cluster.procs[node].as_ref().unwrap().signal(Signal::STOP),
            Blow::FullDisk => filler = Some(self.disks[node].fill_slowly()),
            Blow::NoQuorum => cut(self.lab, true),
        }
        self.is_served(cluster, &what);
        out_of_rotation(cluster, node, &what);
        meets_nobody(cluster, node, &what);
        match blow {
            Blow::Kill => cluster.restart_node(node),
            Blow::Stop => cluster.procs[node].as_ref().unwrap().signal(Signal::CONT),
            Blow::FullDisk => filler.iter().for_each(|filler| std::fs::remove_file(filler).unwrap()),
            Blow::NoQuorum => cut(self.lab, false),
        }
        self.acked += usize::from(self.end(under_way));
        drop(beside);
        in_rotation(cluster, node);
    }

    /// Drains a node and checks that the message in progress is completed.
    fn drain(&mut self, cluster: &TestCluster, node: usize) {
        let (under_way, name) = (self.begin(cluster, node), cluster.nodes[node].name.as_str());
        let _beside = one_on_each(cluster, DEVICE, &others(node));
        cluster.ctl.ok(&["node", "drain", name]);
        self.is_served(cluster, "drain");
        meets_nobody(cluster, node, "drain");
        assert!(self.end(under_way), "a planned drain broke a message");
        cluster.ctl.ok(&["node", "resume", name]);
        in_rotation(cluster, node);
    }

    fn kill_front(&mut self, cluster: &mut TestCluster) {
        cluster.front.as_mut().unwrap().kill();
        let began = Instant::now();
        // As the systemd unit does (Restart=always).
        cluster.start_front();
        let outcome = until(SERVED, "the new front takes a message", || {
            let id = self.id();
            let device = Device { source: DEVICE, target: cluster.smtp };
            let outcome = cluster.at_devices(|| device.send(&id, "b@partner.example"));
            matches!(outcome, Outcome::Promised(_)).then_some(id)
        });
        self.ledger.promise(outcome);
        self.slowest = self.slowest.max(ran_since(began));
        (0..3).for_each(|node| in_rotation(cluster, node));
    }
}

/// Waits until the front has taken the node out of rotation.
fn out_of_rotation(cluster: &TestCluster, node: usize, what: &str) {
    let line = format!("[!]backend/{} ", cluster.nodes[node].name);
    until(Duration::from_secs(5), &format!("{what}: out of rotation"), || {
        let (_, page) = cluster.front_page("/readyz?verbose");
        page.lines().any(|found| found.starts_with(&line) && !found.contains("in rotation for")).then_some(())
    });
}

fn others(node: usize) -> Vec<usize> {
    (0..3).filter(|other| *other != node).collect()
}

/// Checks that the front gives no new device to this node, not even as a failed attempt.
fn meets_nobody(cluster: &TestCluster, node: usize, what: &str) {
    undisturbed(|| is_avoided(cluster, DEVICE, node, VISITORS).map_err(|wrong| format!("{what}: {wrong}")));
}

#[test]
#[ignore = "extended: measures times, so it runs alone"]
fn the_next_device_is_served_after_every_fault() {
    needs!(Ability::Networks, Ability::Disks);
    let disks: Vec<Disk> = (0..3).map(|_| Disk::new(512)).collect();
    let mut lab = Lab::new();
    (0..3).for_each(|index| _ = lab.host(&format!("n{}", index + 1), &[node_address(index)]));
    lab.host("front", &[FRONT]);
    lab.host("world", &[WORLD]);
    lab.owns("world", "10.98.31.0/24");
    let place = |name: &str, dir: &Path| {
        let (host, address) = match name {
            "sink" => ("world", WORLD),
            "front" => ("front", FRONT),
            name => {
                let index = usize::from(name.as_bytes()[1] - b'1');
                std::os::unix::fs::symlink(disks[index].path(), dir.join("data")).unwrap();
                (name, node_address(index))
            }
        };
        Place { address: address.into(), netns: Some(lab.netns(host)) }
    };
    let (listen, target) = (Ipv4Addr::UNSPECIFIED.into(), FRONT.into());
    let (node_lines, front_lines) = ("[queue]\nglitch_retry_interval = \"1s\"\n", "[check]\nslowstart = \"0s\"\n");
    let stage =
        Stage { place: &place, listen, target, devices: "10.98.31.0/24", node_lines, front_lines, ..Stage::loopback() };
    let mut cluster = TestCluster::start_on(&stage);
    cluster.wait_healthy();
    (0..3).for_each(|index| in_rotation(&cluster, index));

    let one = Dice::seeded("drills").roll(3) as usize;
    let (rounds, nodes, fronts) = if is_full() { (10, vec![0, 1, 2], 5) } else { (1, vec![one], 1) };
    let mut drill =
        Drill { lab: &lab, disks: &disks, ledger: Ledger::default(), messages: 0, slowest: Duration::ZERO, acked: 0 };
    for _ in 0..rounds {
        for &node in &nodes {
            for blow in [Blow::Kill, Blow::Stop, Blow::FullDisk, Blow::NoQuorum] {
                drill.strike(&mut cluster, node, blow);
            }
            drill.drain(&cluster, node);
        }
    }
    (0..fronts).for_each(|_| drill.kill_front(&mut cluster));
    let (blows, promised) = (rounds * nodes.len() * 4, drill.ledger.promised());
    let twice = drill.ledger.settle(&cluster, Duration::from_secs(120));
    demand_few_repeats(twice, blows);
    println!(
        "DRILLS {blows} blows, {} drains, {fronts} fronts killed: slowest new device {} ms; messages under way at a blow kept \
         {} of {blows}; promised {promised}, lost 0, twice {twice}",
        blows / 4,
        drill.slowest.as_millis(),
        drill.acked,
    );
}
