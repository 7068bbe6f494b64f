//! Measures what the default files bear: slow syncs on all nodes, and a long round trip to one node. As root, with VDE:
//! `cargo build --release && cargo bench -p posthouse-benches --bench sites`. `-- PROGRAM` also measures another build
//! of `posthouse`, such as that of the last release.

use std::path::{Path, PathBuf};
use std::time::Duration;

use posthouse_tests::binary;
use posthouse_tests::faults::slow_site::SlowSite;

/// The delay of each sync and the round trip, in milliseconds.
const SITES: [(u64, u64); 7] = [(0, 0), (75, 0), (300, 0), (450, 0), (0, 80), (0, 150), (0, 400)];
const WORK: Duration = Duration::from_secs(12);

fn main() {
    // Cargo adds `--bench`.
    let others = std::env::args().skip(1).filter(|word| !word.starts_with("--")).map(PathBuf::from);
    for program in others.chain([binary("posthouse")]) {
        println!("{}", program.display());
        println!("| Sync, ms | Round trip, ms | New leader | Refused | Failed changes | Elections | False takeovers |");
        for (sync_ms, round_trip_ms) in SITES {
            measure(&program, sync_ms, round_trip_ms);
        }
    }
}

fn measure(program: &Path, sync_ms: u64, round_trip_ms: u64) {
    let mut site = SlowSite::start(program);
    site.delay_syncs(sync_ms);
    if round_trip_ms > 0 {
        site.delay_link(round_trip_ms);
    }

    let seen = site.work(WORK);
    let leader = site.fail_over().map_or_else(|| "none".to_owned(), |took| format!("{:.1} s", took.as_secs_f64()));
    println!(
        "| {sync_ms} | {round_trip_ms} | {leader} | {} of {} | {} of {} | {} | {} |",
        seen.refusals.len(),
        seen.messages,
        seen.failed_changes.len(),
        seen.changes,
        seen.elections,
        site.false_takeovers()
    );
}
