//! Measures the processor time and the wake-ups of three idle nodes and a front with default settings:
//! `cargo build --release && cargo bench -p posthouse-benches --bench idle`. `-- PROGRAM` measures another build of
//! `posthouse` first, such as that of the last release.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use posthouse_benches::relay::process::{cpu_alone, wake_ups};
use posthouse_tests::cluster::Stage;
use posthouse_tests::faults::strikes::in_rotation;
use posthouse_tests::{TestCluster, binary};

/// Time for the first copies and comparisons of a new cluster.
const SETTLING: Duration = Duration::from_secs(5);
/// Ends before the nodes fill their logs, which they do once, a minute after their start.
const RUN: Duration = Duration::from_secs(30);

fn main() {
    // Cargo adds `--bench`.
    let others = std::env::args().skip(1).filter(|word| !word.starts_with("--")).map(PathBuf::from);
    others.chain([binary("posthouse")]).for_each(|program| measure(&program));
}

fn measure(program: &Path) {
    let cluster = TestCluster::start_on(&Stage { program: Some(program), ..Stage::loopback() });
    (0..3).for_each(|node| in_rotation(&cluster, node));
    let leader = cluster.leader();
    std::thread::sleep(SETTLING);
    let processes: Vec<_> = cluster.procs.iter().flatten().chain(&cluster.front).collect();
    let read = || processes.iter().map(|one| (cpu_alone(one.child.id()), wake_ups(one.child.id()))).collect::<Vec<_>>();
    let (before, began) = (read(), Instant::now());
    std::thread::sleep(RUN);
    let (after, seconds) = (read(), began.elapsed().as_secs_f64());
    println!("{}", program.display());
    for (index, process) in processes.iter().enumerate() {
        let ((cpu_before, woken_before), (cpu, woken)) = (before[index], after[index]);
        let percent = 100.0 * cpu.saturating_sub(cpu_before).as_secs_f64() / seconds;
        let rate = woken.saturating_sub(woken_before) as f64 / seconds;
        let role = if index == leader { " (leader)" } else { "" };
        println!("  {:<12} {percent:5.2} % of a core {rate:5.0} wake-ups a second", format!("{}{role}", process.name));
    }
}
