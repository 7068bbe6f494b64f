//! Measures the pages of the console on three nodes: as the cluster starts, with 100,000 ranges, with 5,000 devices
//! and with a silent node. `cargo build --release && cargo bench -p posthouse-benches --bench console`. It fails if a
//! page needs more than 300 ms, or 2 s in the last two cases. The bench `million` has the pages with a long queue.
//!
//! With the argument `crowd` it measures the delay of mail beside 16 people instead. `POSTHOUSE_PROGRAM` names another
//! build of `posthouse` for the nodes.

use std::io::{Error, Result};
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::Duration;

use posthouse_benches::crowd;
use posthouse_benches::pages::slower_than;
use posthouse_tests::clients::visitor::{CONSOLE, Visitor};
use posthouse_tests::cluster::Stage;
use posthouse_tests::{Device, TestCluster};
use rustix::process::Signal;

const RANGES: u32 = 100_000;
const DEVICES: u32 = 5_000;
const SENDERS: u32 = 16;
const PAGES: [&str; 19] = [
    "/",
    "/messages?address=a@partner.example",
    "/devices?address=127.0.44.18",
    "/devices/card?address=127.0.31.7",
    "/search?q=partner",
    "/reports",
    "/setup",
    "/audit",
    "/domains",
    "/queue",
    "/connectors",
    "/connector?name=printers",
    "/connector?name=printers&find=plotter",
    "/change/allow?step=review&address=127.0.44.18&connector=printers&note=Printer",
    "/logins",
    "/routes",
    "/nodes",
    "/history",
    "/settings",
];

fn main() -> Result<()> {
    let program = std::env::var_os("POSTHOUSE_PROGRAM").map(PathBuf::from);
    let cluster =
        TestCluster::start_on(&Stage { node_lines: CONSOLE, program: program.as_deref(), ..Stage::loopback() });
    let visitor = cluster.invited("anna", "admin");
    let slow = match std::env::args().any(|word| word == "crowd") {
        true => crowd::measure(&cluster, &visitor, Duration::from_millis(300))?,
        false => slow_pages(&cluster, &visitor)?,
    };
    if slow.is_empty() { Ok(()) } else { Err(Error::other(format!("too slow: {}", slow.join(", ")))) }
}

fn slow_pages(cluster: &TestCluster, visitor: &Visitor) -> Result<Vec<String>> {
    for source in ["127.0.31.7", "127.0.44.18"] {
        Device::new(source, cluster.smtp).send(source, "a@partner.example");
    }
    println!("With one range");
    let mut slow = slower_than(Duration::from_millis(300), visitor, &PAGES, false);

    // Every other address, so that no two are one range.
    let rows = (0..RANGES).map(|number| format!("{}\n", Ipv4Addr::from((10 << 24) + number * 2)));
    let file = cluster.path().join("ranges.txt");
    std::fs::write(&file, rows.collect::<String>())?;
    cluster.ctl.says("settings set relay_addresses_max=200000", 0, &[]);
    cluster.ctl.says(&format!("allowlist add printers --note Printer --yes --from-file {}", file.display()), 0, &[]);
    println!("With {RANGES} ranges");
    slow.extend(slower_than(Duration::from_millis(300), visitor, &PAGES, false));

    std::thread::scope(|scope| {
        for first in 0..SENDERS {
            let nodes = &cluster.nodes;
            scope.spawn(move || {
                for number in (first..DEVICES).step_by(SENDERS as usize) {
                    let source = Ipv4Addr::from((127 << 24) + (1 << 16) + number).to_string();
                    // Through a front, each device would get to every node in time.
                    nodes.iter().for_each(|node| _ = Device::new(&source, node.smtp).send(&source, "a@corp.example"));
                }
            });
        }
    });
    println!("With {DEVICES} devices too");
    slow.extend(slower_than(Duration::from_secs(2), visitor, &PAGES, false));

    let silent =
        cluster.procs[if cluster.leader() == 1 { 2 } else { 1 }].as_ref().ok_or_else(|| Error::other("no node"))?;
    silent.signal(Signal::STOP);
    println!("With a silent node too");
    slow.extend(slower_than(Duration::from_secs(2), visitor, &PAGES, true));
    Ok(slow)
}
