//! A `250` after the mail data is a promise (RFC 5321 §6.1): a node sends it only after the message was written to the
//! spool's log and that log was synced, as a trace of system calls shows. 120 messages, or 500 with
//! `POSTHOUSE_TEST_FULL=1`: pipelined, line by line, in chunks, and large ones with their own files, on eight
//! connections that share commits.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use posthouse_tests::clients::load::{WITH_FILE_BYTES, least_load};
use posthouse_tests::cluster::Stage;
use posthouse_tests::dice::is_full;
use posthouse_tests::faults::power::eat_my_data;
use posthouse_tests::faults::strace::Strace;
use posthouse_tests::{Ability, TestCluster, Wire, needs};

/// One system call, with its start and end as positions in the trace.
#[derive(Debug)]
struct Call {
    name: String,
    /// The file or socket, as the kernel names it.
    target: String,
    text: String,
    began: usize,
    ended: usize,
}

/// Parses a trace and joins calls whose output was interrupted by another thread.
fn calls(trace: &str) -> Vec<Call> {
    let mut open: BTreeMap<&str, (usize, String)> = BTreeMap::new();
    let mut calls = Vec::new();
    for (at, line) in trace.lines().enumerate() {
        let Some((thread, rest)) = line.split_once(' ') else { continue };
        let Some((_, rest)) = rest.trim_start().split_once(' ') else { continue };
        if let Some(begin) = rest.strip_suffix(" <unfinished ...>") {
            open.insert(thread, (at, begin.to_owned()));
        } else if rest.starts_with("<... ") {
            let Some((began, text)) = open.remove(thread) else { continue };
            let end = rest.split_once("resumed>").map_or("", |(_, end)| end);
            calls.extend(call(&format!("{text}{end}"), began, at));
        } else {
            calls.extend(call(rest, at, at));
        }
    }
    calls
}

/// Parses a line such as `fdatasync(12</path/000004.log>) = 0`. Skips failed calls.
fn call(text: &str, began: usize, ended: usize) -> Option<Call> {
    let (name, arguments) = text.split_once('(')?;
    let result = text.rsplit_once(" = ")?.1;
    if result.starts_with('-') {
        return None;
    }
    let target = arguments.split_once('<').and_then(|(_, rest)| rest.split_once('>')).map_or("", |(target, _)| target);
    Some(Call { name: name.to_owned(), target: target.to_owned(), text: text.to_owned(), began, ended })
}

/// Sends messages with unique ids on several connections at the same time, so that they share commits.
fn send(target: SocketAddr, messages: usize) {
    let next = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        for device in 0..8 {
            let next = &next;
            scope.spawn(move || {
                let mut wire = Wire::greeted(&format!("127.0.31.{}", 1 + device), target).unwrap();
                wire.expect_to("EHLO device.example", "250").unwrap();
                loop {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    if number >= messages {
                        // The node reads this only after the previous call, which may be the `250`, is in the trace.
                        return wire.expect_to("NOOP", "250").map(drop).unwrap();
                    }
                    send_one(&mut wire, number);
                }
            });
        }
    });
}

/// Length of every id.
const ID_CHARS: usize = "traced-0000@device.example".len();

fn id(number: usize) -> String {
    format!("traced-{number:04}@device.example")
}

fn send_one(wire: &mut Wire, number: usize) {
    let envelope = ["MAIL FROM:<scan@corp.example>", "RCPT TO:<x@partner.example>"];
    let id = id(number);
    // A few messages are stored mostly outside the log, or reach the log only at their end.
    let size = match number % 250 {
        17 => WITH_FILE_BYTES,
        7 | 108 => 1_600_000,
        _ => [10, 3000, 40_000][number / 3 % 3],
    };
    let line = format!("{id} {}\r\n", "x".repeat(40));
    let body = line.repeat(size / line.len() + 1);
    let message = format!("Message-ID: <{id}>\r\n\r\n{body}");
    match number % 3 {
        0 => {
            wire.send(format!("{}\r\nDATA\r\n", envelope.join("\r\n"))).unwrap();
            ["250 2.1.0", "250 2.1.5", "354"].iter().for_each(|word| _ = wire.expect(word).unwrap());
            wire.send(message + ".\r\n").unwrap();
        }
        1 => {
            envelope.iter().for_each(|line| _ = wire.expect_to(line, "250").unwrap());
            wire.expect_to("DATA", "354").unwrap();
            wire.send(message + ".\r\n").unwrap();
        }
        _ => {
            envelope.iter().for_each(|line| _ = wire.expect_to(line, "250").unwrap());
            let (first, rest) = message.split_at(message.len() / 2);
            wire.send(format!("BDAT {}\r\n{first}", first.len())).unwrap();
            wire.expect("250").unwrap();
            wire.send(format!("BDAT {} LAST\r\n{rest}", rest.len())).unwrap();
        }
    }
    wire.expect(&format!("250 2.6.0 <{id}>")).unwrap();
}

/// Trace results for acknowledged messages.
struct Shown {
    /// Messages whose bytes were all synced before their `250`.
    covered: usize,
    /// Messages with a file of their own.
    large: usize,
    syncs: usize,
    /// How long the devices sent.
    loaded: Duration,
}

/// Sends messages to the first node and checks its system calls.
fn trace(cluster: &TestCluster, messages: usize) -> Shown {
    let output = cluster.path().join("strace");
    let args = ["-yy", "-ttt", "-s", "4000000", "-e", "trace=write,pwrite64,writev,sendto,sendmsg,fsync,fdatasync"];
    let strace = Strace::attach(cluster.procs[0].as_ref().unwrap().pid(), &output, &args);
    let began = Instant::now();
    send(cluster.nodes[0].smtp, messages);
    let loaded = began.elapsed();
    drop(strace);
    let trace = std::fs::read(&output).unwrap();
    let trace = String::from_utf8_lossy(&trace);
    let calls = calls(&trace);
    let is_log = |call: &Call| call.target.contains("/spool/") && call.target.ends_with(".log");
    let is_own = |call: &Call| call.target.contains("/spool/arriving-");
    let syncs: Vec<&Call> = calls
        .iter()
        .filter(|call| matches!(call.name.as_str(), "fsync" | "fdatasync") && (is_log(call) || is_own(call)))
        .collect();
    // Index of calls by message; searching every call for each message would take minutes.
    let mut speaking = BTreeMap::<&str, Vec<&Call>>::new();
    for call in &calls {
        let found: BTreeSet<&str> =
            call.text.match_indices("traced-").filter_map(|(at, _)| call.text.get(at..at + ID_CHARS)).collect();
        found.into_iter().for_each(|id| speaking.entry(id).or_default().push(call));
    }
    let mut shown = Shown { covered: 0, large: 0, syncs: syncs.len(), loaded };
    for number in 0..messages {
        let id = id(number);
        let about = speaking.get(id.as_str()).map(Vec::as_slice).unwrap_or_default();
        let promise = about
            .iter()
            .find(|call| call.text.contains("250 2.6.0 <") && call.target.contains("TCP"))
            .unwrap_or_else(|| panic!("the promise of {id} is in the trace"));
        // The last write of a message to the log, which includes its record, and to its own file if it has one.
        let last = |is_there: &dyn Fn(&Call) -> bool| {
            let writes = about.iter().filter(|call| is_there(call) && call.name.contains("write"));
            writes.filter(|call| call.began < promise.began).max_by_key(|call| call.ended)
        };
        let record = last(&is_log).unwrap_or_else(|| panic!("{id} was promised and not written"));
        let own = last(&is_own);
        shown.large += usize::from(own.is_some());
        let covered = [Some(record), own].into_iter().flatten().all(|write| {
            syncs
                .iter()
                .any(|sync| sync.target == write.target && sync.began >= write.ended && sync.ended <= promise.began)
        });
        shown.covered += usize::from(covered);
    }
    shown
}

/// With `POSTHOUSE_TEST_FULL=1`: 500 messages instead of 120.
#[test]
fn no_250_is_sent_before_its_sync() {
    needs!(Ability::Tracing, "eatmydata");
    let messages = if is_full() { 500 } else { 120 };
    let mut cluster = TestCluster::start_on(&Stage { is_on_disk: true, ..Stage::loopback() });
    // The node stands still while strace prints a large write, on a busy machine for longer than a takeover waits.
    cluster.ctl.ok(&["settings", "set", "shadow_takeover_secs=120"]);
    let shown = trace(&cluster, messages);
    let rate = messages as f64 / shown.loaded.as_secs_f64();
    println!(
        "ORDER {} of {messages} promises came after the sync that covers them; {} messages had files of their own; {} syncs; \
         {rate:.0} messages a second",
        shown.covered, shown.large, shown.syncs
    );
    assert_eq!(shown.covered, messages, "a promise came before its sync");
    assert!(shown.large > 0, "no message was large: the run is void");
    assert!(shown.syncs < messages * 2, "commits are not shared: the run is void");
    // The quick size also runs on busy machines, where shared commits are the evidence of load.
    assert!(!is_full() || rate >= least_load(), "only {rate:.0} messages a second: the run is void");

    // Control: the test must detect a node whose syncs have no effect.
    cluster.kill_node(0);
    cluster.nodes[0].under = eat_my_data();
    cluster.restart_node(0);
    cluster.wait_healthy();
    assert_eq!(trace(&cluster, 12).covered, 0, "the trace does not notice missing syncs");
}
