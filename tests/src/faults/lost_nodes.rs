//! Loses a node in each usual way, and measures how long its messages wait.

use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::cluster::{START, stop};
use crate::stalls::ran_since;
use crate::{Book, Load, NextHop, TestCluster, until};

/// The time from the loss of a node that has so many `messages` to the first of them at the next hop, for each way.
/// Demands that all of them arrive.
#[must_use]
pub fn times_to_first_delivery(messages: usize) -> [(&'static str, Duration); 4] {
    let mut cluster = TestCluster::start();
    cluster.sink.kill();
    let hop = NextHop::start(cluster.sink_addr);
    cluster.wait_healthy();
    cluster.ctl.ok(&["connector", "set", "printers", "--shadow", "require"]);
    let ways = [
        ("killed follower", false, false),
        ("paused follower", false, true),
        ("killed leader", true, false),
        ("paused leader", true, true),
    ];
    ways.map(|(way, leads, is_paused)| {
        let index = (cluster.leader() + usize::from(!leads)) % 3;
        let (book, prefix) = (Book::default(), way.replace(' ', "-"));
        let (target, pace) = (cluster.nodes[index].smtp, Duration::from_millis(1));
        let load = Load { target, book: &book, prefix: &prefix, pace, bytes: None, seed: 7 };
        hop.greets(false);
        until(START, "messages wait", || load.send(messages).ok());
        cluster.settled();
        let struck = Instant::now();
        match is_paused {
            true => stop(cluster.procs[index].as_ref().unwrap().pid()),
            false => cluster.kill_node(index),
        }
        hop.greets(true);
        until(START, "the first message", || (book.account(&hop).lost.len() < book.promised()).then_some(()));
        let took = ran_since(struck);
        book.settle(&hop, START).demand_whole();
        match is_paused {
            true => cluster.procs[index].as_ref().unwrap().signal(Signal::CONT),
            false => cluster.restart_node(index),
        }
        cluster.settled();
        (way, took)
    })
}
