//! Disks are replaced as fast as the signals allow, and nothing is lost. What is lost all the same is named.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use posthouse_tests::clients::never_retry::{OnDrop, Tally};
use posthouse_tests::cluster::START;
use posthouse_tests::{Device, Harm, Outcome, free_port, needs, try_http_get, until};
use serde_json::{Value, json};

use super::{FRONT, Farm, arrived, start_mail_server};

/// Time for copying or delivering thousands of messages.
const LONG: Duration = Duration::from_secs(240);

/// What tells an administrator or a tool to go on with the next disk.
#[derive(Clone, Copy, Debug)]
enum Signal {
    Command,
    Strict,
    Readiness,
}

impl Farm {
    /// Mail needs two copies, and waits for this next hop. From 127.0.32.0/24 it gets one copy.
    fn relay_to(&self, next_hop: SocketAddr) {
        let ctl = self.ctl(1);
        ctl.says("connector create printers --template anonymous-relay --from 127.0.31.0/24 --shadow require", 0, &[]);
        ctl.says(&format!("route add '*' --to {next_hop}"), 0, &[]);
        ctl.says("node safe-to-destroy --wait 60s", 0, &["n1 is safe to destroy"]);
    }

    /// Sends so many messages to each node. Returns their ids.
    fn fill(&self, nodes: u8, each: usize) -> BTreeSet<String> {
        let send = |(node, lane): (u8, usize)| {
            let ids = (lane..each).step_by(4).map(|number| (format!("waits-{node}-{number}"), number % 250 + 1));
            let ids = ids.inspect(|(id, host)| {
                let device = Device::new(&format!("127.0.31.{host}"), Self::at(node, self.smtp));
                until(START, id, || matches!(device.send(id, "a@partner.example"), Outcome::Promised(_)).then_some(()));
            });
            ids.map(|(id, _)| id).collect::<Vec<_>>()
        };
        std::thread::scope(|scope| {
            let lanes = (1..=nodes).flat_map(|node| (0..4).map(move |lane| (node, lane)));
            let senders: Vec<_> = lanes.map(|lane| scope.spawn(move || send(lane))).collect();
            senders.into_iter().flat_map(|sender| sender.join().unwrap()).collect()
        })
    }

    fn page(&self, node: u8, path: &str) -> (u16, String) {
        try_http_get(Self::at(node, self.http), path).unwrap_or_default()
    }

    /// Waits for the signal after `node` was replaced.
    fn await_signal(&self, signal: Signal, node: u8) {
        let next = node % 3 + 1;
        let what = format!("{signal:?} says \"go on\" after n{node}");
        match signal {
            Signal::Command => drop(self.ctl(next).says("node safe-to-destroy --wait 4m", 0, &["is safe to destroy"])),
            Signal::Strict => until(LONG, &what, || (self.ctl(next).line("status --strict").0 == 0).then_some(())),
            Signal::Readiness => until(LONG, &what, || (self.page(node, "/readyz?serving").0 == 200).then_some(())),
        }
    }

    /// Starts the next hop, and waits until it has these messages.
    #[track_caller]
    fn delivers(&self, through: u8, next_hop: SocketAddr, promised: &BTreeSet<String>) {
        let _mail_server = start_mail_server(None, self.dir.path(), next_hop);
        until(LONG, "the queues are empty", || {
            let ctl = self.ctl(through);
            ctl.run(&["queue", "retry", "--all"]);
            std::thread::sleep(Duration::from_secs(1));
            let is_moving = ctl.try_json(&["cluster", "status"])?["takeovers"] != json!([]);
            (!is_moving && ctl.try_json(&["queue", "summary"])?["messages"] == 0).then_some(())
        });
        let lost = promised.difference(&arrived(&self.path("maildir"))).count();
        Harm::Lost.rule_out(|| assert_eq!(lost, 0, "of {} messages", promised.len()));
    }

    fn risk(&self, through: u8, kind: &str) -> Option<Value> {
        let status = self.ctl(through).try_json(&["cluster", "status"])?;
        status["mail_risks"].as_array()?.iter().find(|risk| risk["kind"] == kind).cloned()
    }

    fn shadow_of(&self, node: u8) -> u8 {
        let name = self.ctl(node).json(&["node", "show", &format!("n{node}")])["shadow"].clone();
        name.as_str().unwrap()[1..].parse().unwrap()
    }
}

/// Replaces all three disks under load, `rounds` times at the pace of each signal.
fn replace_in_turn(waiting: usize, rounds: usize) {
    needs!("openssl");
    let (mut farm, next_hop) = (Farm::formed(3), Farm::at(60, free_port()));
    farm.relay_to(next_hop);
    // Mail that waits for its next hop is a risk after a minute, and held mail is not.
    farm.ctl(1).says("queue rules add hold --domain partner.example --for 2h --reason waits --yes", 0, &[]);
    farm.start(FRONT);
    farm.is_ready(FRONT);
    let mut promised = farm.fill(3, waiting / 3);
    let (tally, stop, front) = (Tally::default(), AtomicBool::new(false), Farm::at(FRONT, farm.smtp));
    std::thread::scope(|scope| {
        let _stop = OnDrop(&stop);
        scope.spawn(|| tally.storm(4, front, &stop));
        farm.ctl(1).says("node safe-to-destroy --wait 60s", 0, &[]);
        for signal in [Signal::Command, Signal::Strict, Signal::Readiness] {
            let began = Instant::now();
            for node in (1..=3).cycle().take(3 * rounds) {
                farm.destroy(node);
                farm.start(node);
                farm.await_signal(signal, node);
            }
            println!("{signal:?}: {} disks replaced in {:.0?}", 3 * rounds, began.elapsed());
        }
    });
    assert_eq!(farm.risk(1, "lost_disk"), None);
    let rule = farm.ctl(1).says("queue rules list -o name", 0, &[]);
    farm.ctl(1).says(&format!("queue rules cancel {} --yes", rule.trim()), 0, &[]);
    promised.extend(tally.taken.into_inner().unwrap().into_keys());
    farm.delivers(1, next_hop, &promised);
    println!("DISKS REPLACED: {waiting} messages waited, {} were accepted in all, lost 0", promised.len());
}

#[test]
#[ignore = "full: CI has a story of the simulation for each signal"]
fn disks_replaced_at_each_signal_lose_nothing() {
    replace_in_turn(600, 1);
}

#[test]
#[ignore = "by hand: a quarter of an hour"]
fn disks_are_replaced_with_a_long_queue() {
    replace_in_turn(3_000, 5);
}

#[test]
#[ignore = "extended: waits for takeovers"]
fn a_node_that_stops_completes_its_copies() {
    needs!("openssl");
    let (mut farm, next_hop) = (Farm::formed(3), Farm::at(60, free_port()));
    farm.relay_to(next_hop);
    let promised = farm.fill(3, 20);
    // The copies of a new cluster can still move.
    until(START, "n2 may stop", || (farm.page(2, "/ok-to-stop") == (200, "ok\n".to_owned())).then_some(()));
    let (shadow, ctl) = (farm.shadow_of(1), farm.ctl(2));
    farm.destroy(1);
    ctl.says("node ok-to-stop", 1, &["n2 is NOT ok to stop", "n1 does not answer"]);
    ctl.says("node safe-to-destroy n9", 3, &["n9"]);
    assert_eq!(farm.page(3, "/safe-to-destroy").0, 503);

    farm.start(1);
    until(START, "n1 has replaced itself", || {
        let status = ctl.try_json(&["cluster", "status"])?;
        (status["members"][2]["voter"] == true && status["members"][2]["name"] == "n1" && status["voters"] == 3)
            .then_some(())
    });
    // No signal has said "go on".
    assert_eq!(farm.running.get_mut(&shadow).unwrap().terminate(), Some(0));
    let log = farm.running[&shadow].log_text();
    assert!(log.lines().last().unwrap().contains(r#""message":"stopped""#), "{log}");
    farm.destroy(shadow);
    farm.start(shadow);
    farm.is_ready(shadow);
    assert_eq!(farm.risk(1, "takeover"), None, "n{shadow} was ready too early");
    farm.delivers(1, next_hop, &promised);
}

#[test]
#[ignore = "extended: five nodes lose disks"]
fn a_loss_is_named_until_it_is_settled() {
    needs!("openssl");
    let (mut farm, next_hop) = (Farm::formed(5), Farm::at(60, free_port()));
    [4, 5].into_iter().for_each(|node| farm.start(node));
    farm.healthy(5);
    // A founder that is quicker than the next founder gives its copies to n1 at first. Two disks are then two losses.
    until(START, "the copies of the first two members are on the next member", || {
        let members = farm.ctl(1).try_json(&["cluster", "status"])?["members"].take();
        (0..2).all(|index| members[index]["shadow"] == members[index + 1]["name"]).then_some(())
    });
    farm.relay_to(next_hop);
    let promised = farm.fill(5, 20);
    let shadow = farm.shadow_of(1);
    let other = (2..=5).find(|node| *node != shadow).unwrap();
    until(START, "the counts are saved", || {
        (farm.read(&format!("n{other}/disks.json")).matches(r#""messages":20"#).count() >= 4).then_some(())
    });
    farm.running.clear();
    [1, shadow].into_iter().for_each(|node| farm.unmount(node));
    (1..=5).for_each(|node| farm.start(node));
    farm.healthy(5);
    let ctl = farm.ctl(other);
    // The search of the records ends a moment after the nodes are healthy.
    ctl.until_it_says("status", "the records have 20 messages");
    let text = ctl.says("status --strict", 1, &["messages of n1 may be lost", "accept-loss n1"]);
    assert!(text.lines().next().unwrap().contains("MAIL IS AT RISK"), "{text}");

    farm.mount(1);
    until(2 * START, "the old disk is back", || {
        ctl.line("history list --all").1.contains("messages of n1 is back").then_some(())
    });
    farm.healthy(5);
    farm.delivers(other, next_hop, &promised);
    until(START, "no message is at risk", || (ctl.line("status --strict").0 == 0).then_some(()));

    one_copy_is_a_loss_too(&mut farm, other);
}

fn one_copy_is_a_loss_too(farm: &mut Farm, node: u8) {
    let ctl = farm.ctl(1);
    ctl.says("connector create logs --template anonymous-relay --from 127.0.32.0/24 --shadow off", 0, &[]);
    ctl.says(&format!("node safe-to-destroy n{node}"), 1, &["accepts messages with one copy", "--move-queue"]);
    let outcome = Device::new("127.0.32.7", Farm::at(node, farm.smtp)).send("single", "a@partner.example");
    assert!(matches!(outcome, Outcome::Promised(_)), "{outcome:?}");
    ctl.says(&format!("node safe-to-destroy n{node}"), 1, &["has the only copy of 1 message"]);
    ctl.says(&format!("node ok-to-stop n{node} --wait 60s"), 0, &["is ok to stop"]);
    assert_eq!(farm.running.get_mut(&node).unwrap().terminate(), Some(0));
    let log = farm.running[&node].log_text();
    let last = log.lines().last().unwrap();
    assert!(last.contains("no other disk is known to have") && last.contains(r#""messages":1"#), "{last}");

    farm.destroy(node);
    farm.start(node);
    farm.healthy(5);
    assert_eq!(farm.risk(1, "lost_disk").unwrap()["messages"], 1);
    ctl.says("node accept-loss n9", 3, &["n9"]);
    ctl.says("node accept-loss n1", 0, &["status names no lost messages"]);
    ctl.says(&format!("node accept-loss n{node}"), 0, &["accepted"]);
    assert_eq!(farm.risk(node, "lost_disk"), None);
}

#[test]
#[ignore = "extended: five nodes lose disks"]
fn one_disk_of_a_pair_brings_back_the_messages_of_both() {
    needs!("openssl");
    let (mut farm, next_hop) = (Farm::formed(5), Farm::at(60, free_port()));
    [4, 5].into_iter().for_each(|node| farm.start(node));
    farm.healthy(5);
    farm.relay_to(next_hop);
    let ctl = farm.ctl(3);
    // Drained nodes get no copies.
    (3..=5).for_each(|node| drop(ctl.says(&format!("node drain n{node}"), 0, &[])));
    until(START, "n1 and n2 have each other's copies", || {
        (farm.shadow_of(1) == 2 && farm.shadow_of(2) == 1).then_some(())
    });
    let promised = farm.fill(2, 4);
    (1..=2).for_each(|node| drop(ctl.says(&format!("node safe-to-destroy n{node} --wait 60s"), 0, &[])));
    farm.running.clear();
    (1..=2).for_each(|node| farm.unmount(node));
    (1..=5).for_each(|node| farm.start(node));
    (1..=2).for_each(|node| farm.is_ready(node));
    farm.healthy(5);
    ctl.says("status --strict", 1, &["messages of n1 may be lost", "messages of n2 may be lost"]);

    farm.mount(1);
    // Only the disk of n2 could tell which of its messages were delivered.
    until(2 * START, "the messages of n2 wait for an administrator", || {
        ctl.line("status").1.contains("n1 has 4 messages in quarantine").then_some(())
    });
    farm.healthy(5);
    for message in ctl.json(&["queue", "quarantine", "list"])["messages"].as_array().unwrap() {
        ctl.says(&format!("queue quarantine release {}", message["id"].as_str().unwrap()), 0, &[]);
    }
    farm.delivers(3, next_hop, &promised);
    assert_eq!(farm.risk(3, "lost_disk"), None);
}
