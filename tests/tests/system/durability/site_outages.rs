//! A site is cut off, lost and returns, with 2+1 nodes and with 1+1 and a witness. Each outage prints a line of its ledger.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::net::Ipv4Addr;
use std::process::Command;
use std::time::{Duration, Instant};

use posthouse_tests::cluster::{EVERY_SECOND, Place, START, Stage, stop};
use posthouse_tests::faults::netns::Lab;
use posthouse_tests::needs::Ability;
use posthouse_tests::stalls::ran_since;
use posthouse_tests::{Book, Ctl, Harm, NextHop, Settled, TestCluster, binary, claims, needs, until};
use serde_json::{Value, json};

use super::shadow::load;
use super::sites::{LEASE_OVER, label};

const HOSTS: [&str; 5] = ["n1", "n2", "n3", "front", "sink"];
/// Messages that wait on each serving node when an outage begins, and that it accepts during the outage.
const WAITING: usize = 20;
const NEW: usize = 5;
/// Stop, `recover` and start, and for each new machine a token and `node add`.
const REBUILD_COMMANDS: usize = 7;
/// A session that begins sooner after the loss of the quorum gets `421` when the state is no longer fresh.
const STATE_STALE: Duration = Duration::from_secs(6);
const MINUTE: Duration = Duration::from_secs(60);
const PROTECTED: &str = "no message waits, and new mail gets its copy on a serving node at another site";

#[test]
#[ignore = "full: CI has a lost site on loopback"]
fn two_nodes_and_one_survive_each_outage() {
    needs!(Ability::Networks);
    let mut sites = Sites::start(["north", "north", "south"]);
    sites.cluster.settled_and(PROTECTED, is_protected);
    claims! {
        sites;
        the_smaller_site_is_lost,
        the_larger_site_is_lost,
        the_link_is_cut,
        copies_are_freed_behind_a_cut_link,
        the_larger_site_is_destroyed,
        the_larger_site_is_destroyed_behind_a_cut,
    }
}

#[test]
#[ignore = "full: CI has a lost site on loopback"]
fn two_nodes_and_a_witness_survive_each_outage() {
    needs!(Ability::Networks);
    let mut sites = Sites::start(["north", "south", "office"]);
    let slips = ["only witness=yes makes n3 a witness", "North is another site than north"];
    sites.ctl(0).says("node set n3 --label witness=true --label site=North --dry-run", 0, &slips);
    sites.ctl(0).says("node set n3 --label witness=yes", 0, &[]);
    sites.ctl(0).follow(&sites.ctl(0).status(), "node drain");
    sites.serving = vec![0, 1];
    let status = sites.cluster.settled_and(PROTECTED, is_protected).status;
    assert_eq!(status["warnings"], json!([]));
    assert!(status["sites"].as_array().unwrap().iter().all(|site| site["verdict"] == "may_fail"), "{status}");
    claims! {
        sites;
        one_site_is_cut_off,
        only_the_witness_reaches_both,
        one_site_is_lost,
        the_witness_is_destroyed,
        one_site_is_destroyed,
    }
}

fn the_smaller_site_is_lost(sites: &mut Sites) {
    sites.fill();
    sites.power_off(&[2]);
    sites.go_on(&[0, 1]);
    sites.until_arrived();
    assert!(sites.ctl(0).status().contains("the copies of n1 are on n2, at the wrong site"));
    sites.power_on(&[2]);
    sites.close("2+1, south lost and returned", 0, (0, 0, 0));
}

fn the_larger_site_is_lost(sites: &mut Sites) {
    sites.fill();
    sites.power_off(&[0, 1]);
    sites.go_on(&[2]);
    sites.ctl(2).says("node deliver-alone --with-copies --yes", 0, &["and 40 messages of other nodes"]);
    sites.until_arrived();
    sites.power_on(&[0, 1]);
    sites.close("2+1, north lost and returned", 1, (0, 0, 0));
}

/// n3 was told to deliver alone before, and has failed as a shadow before.
fn the_link_is_cut(sites: &mut Sites) {
    sites.fill();
    sites.cut(2, &[0, 1], true);
    sites.go_on(&[0, 1, 2]);
    sites.until_arrived();
    sites.cut(2, &[0, 1], false);
    sites.close("2+1, link cut and mended", 0, (0, 0, 0));
}

/// What the command warns of.
fn copies_are_freed_behind_a_cut_link(sites: &mut Sites) {
    sites.fill();
    sites.cut(2, &[0, 1], true);
    sites.go_on(&[0, 1, 2]);
    sites.ctl(2).says("node deliver-alone --with-copies --yes", 0, &["they arrive twice"]);
    until(START, "all waiting messages arrive twice", || (sites.twice() == 3 * WAITING).then_some(()));
    sites.cut(2, &[0, 1], false);
    sites.close("2+1, link cut, and the command used against its warning", 1, (0, 0, 3 * WAITING));
}

fn the_larger_site_is_destroyed(sites: &mut Sites) {
    sites.fill();
    sites.power_off(&[0, 1]);
    sites.go_on(&[2]);
    sites.rebuild_from_n3();
    sites.close("2+1, north destroyed and rebuilt", REBUILD_COMMANDS, (0, 0, 0));
}

/// Both copies of what the north has accepted behind the cut are gone, and so are the records.
fn the_larger_site_is_destroyed_behind_a_cut(sites: &mut Sites) {
    sites.fill();
    sites.cut(2, &[0, 1], true);
    std::thread::sleep(LEASE_OVER);
    sites.send(&[0], NEW);
    sites.power_off(&[0, 1]);
    sites.cut(2, &[0, 1], false);
    sites.go_on(&[2]);
    sites.rebuild_from_n3();
    sites.close("2+1, link cut, then north destroyed and rebuilt", REBUILD_COMMANDS, (NEW, 0, 0));
    assert!(sites.ctl(2).status().contains("nothing is known of n1 from"));
}

fn one_site_is_cut_off(sites: &mut Sites) {
    sites.fill();
    sites.cut(0, &[1, 2], true);
    sites.go_on(&[0, 1]);
    sites.until_arrived();
    sites.cut(0, &[1, 2], false);
    sites.close("1+1+witness, north cut off and mended", 0, (0, 0, 0));
}

fn only_the_witness_reaches_both(sites: &mut Sites) {
    sites.fill();
    sites.cut(0, &[1], true);
    sites.go_on(&[0, 1]);
    sites.until_arrived();
    sites.cut(0, &[1], false);
    sites.close("1+1+witness, link between north and south cut and mended", 0, (0, 0, 0));
}

fn one_site_is_lost(sites: &mut Sites) {
    sites.fill();
    sites.power_off(&[1]);
    sites.go_on(&[0]);
    sites.until_arrived();
    sites.power_on(&[1]);
    sites.close("1+1+witness, south lost and returned", 0, (0, 0, 0));
}

fn the_witness_is_destroyed(sites: &mut Sites) {
    sites.fill();
    sites.power_off(&[2]);
    sites.go_on(&[0, 1]);
    sites.until_arrived();
    sites.join_empty(2, 0, "--replaces n3");
    sites.close("1+1+witness, witness destroyed and replaced", 2, (0, 0, 0));
    assert_eq!(sites.ctl(0).json(&["status"])["warnings"], json!([]));
}

fn one_site_is_destroyed(sites: &mut Sites) {
    sites.fill();
    sites.power_off(&[0]);
    sites.go_on(&[1]);
    sites.until_arrived();
    sites.join_empty(0, 1, "--replaces n1");
    sites.close("1+1+witness, north destroyed and replaced", 2, (0, 0, 0));
}

/// Three nodes, each in a namespace of its own. Each has its own devices, and all reach the next hop.
struct Sites {
    cluster: TestCluster,
    hop: NextHop,
    lab: Lab,
    /// The indexes of the nodes that get mail.
    serving: Vec<usize>,
    /// The messages of this outage that have got a `250`.
    book: Book,
    /// The duplicates of earlier outages.
    twice_before: usize,
}

impl Sites {
    fn start(sites: [&str; 3]) -> Self {
        let mut lab = Lab::new();
        for name in HOSTS {
            lab.host(name, &[address(name)]);
        }
        let mut cluster = TestCluster::start_on(&Stage {
            place: &|name, _| Place { address: address(name).into(), netns: Some(lab.netns(name)) },
            listen: address("front").into(),
            target: address("front").into(),
            node_lines: EVERY_SECOND,
            ..Stage::loopback()
        });
        cluster.sink.kill();
        let hop = cluster.at_devices(|| NextHop::start(cluster.sink_addr));
        cluster.wait_healthy();
        cluster.ctl.ok(&["settings", "set", "postmaster=admin@corp.example"]);
        label(&cluster, sites);
        Self { cluster, hop, lab, serving: vec![0, 1, 2], book: Book::default(), twice_before: 0 }
    }

    fn ctl(&self, index: usize) -> Ctl {
        self.cluster.own_ctl(index)
    }

    fn send(&self, nodes: &[usize], each: usize) {
        for index in nodes {
            self.lab.at(HOSTS[*index], || load(&self.cluster, *index, &self.book, "outage").send(each)).unwrap();
        }
    }

    /// Lets messages with two copies wait on each serving node.
    fn fill(&self) {
        self.hop.refuses(Some("451 4.3.0 later"));
        self.send(&self.serving, WAITING);
        self.cluster.settled();
    }

    /// The next hop accepts again, and these nodes get new mail. No delivery is in flight when a lease ends.
    fn go_on(&self, nodes: &[usize]) {
        std::thread::sleep(STATE_STALE);
        self.hop.refuses(None);
        self.send(nodes, NEW);
    }

    fn cut(&self, one: usize, others: &[usize], is_cut: bool) {
        for (one, other) in others.iter().map(|other| (address(HOSTS[one]), address(HOSTS[*other]))) {
            self.lab.one_way(one, other, is_cut);
            self.lab.one_way(other, one, is_cut);
        }
    }

    fn power_off(&mut self, nodes: &[usize]) {
        // The kernel outlives the process, and would send the rest of a message when the port carries again.
        nodes.iter().for_each(|index| stop(self.cluster.procs[*index].as_ref().unwrap().pid()));
        std::thread::sleep(Duration::from_millis(300));
        nodes.iter().for_each(|index| self.lab.port(HOSTS[*index], false));
        nodes.iter().for_each(|index| self.cluster.kill_node(*index));
    }

    fn power_on(&mut self, nodes: &[usize]) {
        nodes.iter().for_each(|index| self.lab.port(HOSTS[*index], true));
        nodes.iter().for_each(|index| self.cluster.restart_node(*index));
    }

    /// Starts a machine that is off with an empty disk, and joins it with a token of `member`.
    fn join_empty(&mut self, index: usize, member: usize, flags: &str) {
        std::fs::remove_dir_all(self.cluster.nodes[index].dir.join("data")).unwrap();
        self.power_on(&[index]);
        until(START, "it has no cluster", || self.ctl(index).status().contains("node add").then_some(()));
        let made = until(START, "a token", || self.ctl(member).try_json(&["cluster", "join-token", "create"]));
        self.ctl(index).says(format!("node add --token {} {flags}", made["token"].as_str().unwrap()).trim(), 0, &[]);
    }

    /// Makes n3 a cluster of one, and joins two empty machines. These get the sites of the lost machines.
    fn rebuild_from_n3(&mut self) {
        self.cluster.procs[2].take().unwrap().terminate();
        let mut recover = Command::new(binary("posthouse"));
        recover.args(["recover", "--yes-i-am-alone", "n3", "-c"]).arg(self.cluster.nodes[2].dir.join("node.toml"));
        assert!(recover.output().unwrap().status.success());
        self.cluster.restart_node(2);
        [0, 1].into_iter().for_each(|index| self.join_empty(index, 2, ""));
        let north = &self.ctl(2).json(&["status"])["sites"][0];
        assert!(north["name"] == "north" && north["nodes"] == json!(["n1", "n2"]), "{north}");
    }

    fn lost(&self) -> usize {
        self.book.account(&self.hop).lost.len()
    }

    fn twice(&self) -> usize {
        self.book.account(&self.hop).duplicates - self.twice_before
    }

    /// All mail arrives while the outage lasts.
    fn until_arrived(&self) {
        Harm::Lost.rule_out(|| until(START, "all messages arrive", || (self.lost() == 0).then_some(())));
    }

    /// Ends an outage that has needed so many commands. `expected`: the messages that are lost, named as lost, and twice.
    fn close(&mut self, outage: &str, commands: usize, expected: (usize, u64, usize)) {
        let began = Instant::now();
        let status = self.cluster.settled_and(PROTECTED, is_protected).status;
        let took = ran_since(began);
        let named = status["mail_risks"].as_array().unwrap().iter().filter_map(|risk| risk["messages"].as_u64()).sum();
        let (accepted, lost, twice) = (self.book.promised(), self.lost(), self.twice());
        println!(
            "LEDGER {outage}: accepted {accepted}, lost {lost}, named as lost {named}, twice {twice}, commands {commands}, \
             protected after {} s; warnings {}",
            took.as_secs(),
            status["warnings"]
        );
        Harm::Lost.rule_out(|| assert_eq!((lost, named), (expected.0, expected.1)));
        Harm::Repeated.rule_out(|| assert_eq!(twice, expected.2));
        assert!(took < MINUTE, "the copies have returned after {took:?}");
        self.book = Book::default();
        self.twice_before += twice;
    }
}

fn is_protected(Settled { status, .. }: &Settled) -> bool {
    let members = status["members"].as_array().unwrap();
    let site_of = |name: &Value| Some(&members.iter().find(|one| one["name"] == *name)?["labels"]["site"]);
    let is_placed = |one: &Value| {
        let is_elsewhere = |site: &Value| *site != one["labels"]["site"] && site != "office";
        one["queued"] == 0 && site_of(&one["shadow"]).is_some_and(is_elsewhere)
    };
    let is_lost = |risk: &Value| risk["kind"] == "lost_disk";
    let is_well = status["healthy"] == true && status["mail_risks"].as_array().unwrap().iter().all(is_lost);
    is_well && members.len() == 3 && members.iter().all(is_placed)
}

fn address(name: &str) -> Ipv4Addr {
    let (number, _) = (1..).zip(HOSTS).find(|(_, host)| *host == name).unwrap();
    Ipv4Addr::new(10, 98, 0, number)
}
