//! A node is killed after the next hop's `250` and before it has removed the message. After its restart it cannot
//! determine whether the message was accepted, so it must send it again exactly once. Nine kills;
//! `POSTHOUSE_TEST_FULL=1` makes 102.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use posthouse_tests::clients::load::demand_load;
use posthouse_tests::cluster::{Stage, stop};
use posthouse_tests::dice::{Dice, is_full};
use posthouse_tests::{Book, Load, NextHop, TestCluster, until};
use rustix::process::{Pid, Signal, kill_process};

const QUIET: Duration = Duration::from_secs(20);
/// Number of devices that send just before the message at which the node is killed, and messages of each. These may be
/// in flight, too.
const DEVICES: u64 = 8;
const MESSAGES_EACH: usize = 10;
/// Small messages, so that a short run has enough of them.
const MESSAGE_BYTES: usize = 2_000;

/// When the node is killed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Death {
    /// The next hop has the whole message and has not replied.
    BeforeTheReply,
    /// The reply is in the node's socket, unread.
    ReplyUnread,
    /// Microseconds after the reply was sent, while the node reads or records it.
    AfterTheReply(u64),
}

/// The process to kill and the moment, by the prefix of the message id.
type Plan = Arc<Mutex<BTreeMap<String, (Pid, Death)>>>;

fn at_the_end(plan: &Plan, id: &str, promise: &mut dyn FnMut()) {
    let due = id.rsplit_once('-').and_then(|(prefix, _)| plan.lock().unwrap().remove(prefix));
    let Some((pid, death)) = due else { return promise() };
    match death {
        Death::BeforeTheReply => {}
        Death::ReplyUnread => {
            stop(pid);
            promise();
        }
        Death::AfterTheReply(micros) => {
            promise();
            std::thread::sleep(Duration::from_micros(micros));
        }
    }
    kill_process(pid, Signal::KILL).unwrap();
}

/// With `POSTHOUSE_TEST_FULL=1`: 102 deaths instead of 9.
#[test]
#[ignore = "extended: a quick test covers its subject"]
fn a_death_after_250_sends_at_most_twice() {
    let rounds = if is_full() { 34 } else { 3 };
    let mut dice = Dice::seeded("CRASH POINTS");
    let node_lines = "[queue]\nglitch_retry_interval = \"1s\"\n";
    let mut cluster = TestCluster::start_on(&Stage { node_lines, is_on_disk: true, ..Stage::loopback() });
    // With copies, a takeover or the wait for a delivery lease changes which node sends a message, and when.
    cluster.make_no_copies();
    cluster.sink.kill();
    let plan = Plan::default();
    let at_hop = Arc::clone(&plan);
    let hop = NextHop::start_with(cluster.sink_addr, move |id, promise| at_the_end(&at_hop, id, promise));
    let (book, mut deaths) = (Book::default(), BTreeMap::<String, Death>::new());
    let mut loaded = Duration::ZERO;
    for round in 0..rounds {
        cluster.wait_healthy();
        // Every node is killed, each at another moment.
        let first = dice.roll(3) as usize;
        for index in 0..3 {
            let death = match (first + index) % 3 {
                0 => Death::BeforeTheReply,
                1 => Death::ReplyUnread,
                _ => Death::AfterTheReply(dice.roll(3_000)),
            };
            let (target, seed, pace) = (cluster.nodes[index].smtp, dice.roll(u64::MAX), Duration::ZERO);
            let prefix = format!("r{round}-n{index}");
            let pid = cluster.procs[index].as_ref().unwrap().pid();
            plan.lock().unwrap().insert(prefix.clone(), (pid, death));
            let beside = format!("{prefix}-beside");
            let load = Load { target, book: &book, prefix: &beside, pace, bytes: Some(MESSAGE_BYTES), seed };
            loaded += load.burst(DEVICES, MESSAGES_EACH);
            // The kill may break the connection; messages acknowledged before count.
            let _ = Load { prefix: &prefix, bytes: None, ..load }.send(1);
            deaths.insert(prefix, death);
        }
        until(Duration::from_secs(30), "everybody died", || {
            (0..3).all(|index| cluster.procs[index].as_mut().unwrap().child.try_wait().unwrap().is_some()).then_some(())
        });
        for index in 0..3 {
            cluster.kill_node(index);
            cluster.restart_node(index);
        }
        book.settle(&hop, QUIET).demand_at_most(2);
        // Deliveries are recorded some milliseconds later; a second kill before that would repeat them, too.
        until(Duration::from_secs(30), "the queues are empty", || {
            (cluster.ctl.try_json(&["queue", "summary"])?["messages"] == 0).then_some(())
        });
    }
    let (account, arrived) = (book.account(&hop), hop.arrived());
    let count = |prefix: &str| {
        let from = format!("{prefix}-");
        let own = |id: &&String| id.starts_with(&from) && id.len() == from.len() + 7;
        arrived.iter().filter(|(id, _)| own(id)).map(|(_, copies)| copies.len()).sum::<usize>()
    };
    let (mut once, mut twice) = (0, 0);
    for (prefix, death) in &deaths {
        let times = count(prefix);
        match death {
            Death::BeforeTheReply => assert!(times == 1, "{prefix} {death:?}: {times} times"),
            Death::ReplyUnread => assert!(times == 2, "{prefix} {death:?}: {times} times, the crash point was not hit"),
            Death::AfterTheReply(_) => assert!((1..=2).contains(&times), "{prefix} {death:?}: {times} times"),
        }
        if times == 2 { twice += 1 } else { once += 1 }
    }
    let rate = demand_load(deaths.len() * DEVICES as usize * MESSAGES_EACH, loaded);
    println!(
        "CRASH POINTS {} forced: once {once}, twice {twice}; of all {} messages ({rate:.0} a second) lost {}, altered {}, \
         most {} times",
        deaths.len(),
        account.promised,
        account.lost.len(),
        account.altered.len(),
        account.most,
    );
    account.demand_at_most(2);
}
