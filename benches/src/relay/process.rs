//! Processor time and memory of processes and their children, from `/proc` (proc(5)).

use std::time::Duration;

/// Ticks per second in `/proc/PID/stat`: `USER_HZ`, which is 100 on all common Linux systems.
const TICKS: u32 = 100;

/// User and system time of a process, its reaped children, and its living children.
#[must_use]
pub fn cpu(pid: u32) -> Duration {
    let own = stat(pid).map_or(0, |(_, ticks)| ticks);
    let children: u64 = pids().filter_map(stat).filter(|(parent, _)| *parent == pid).map(|(_, ticks)| ticks).sum();
    Duration::from_secs(own + children) / TICKS
}

/// User and system time of a process and its reaped children, without living ones.
#[must_use]
pub fn cpu_alone(pid: u32) -> Duration {
    Duration::from_secs(stat(pid).map_or(0, |(_, ticks)| ticks)) / TICKS
}

/// Busy time of all processors, including time that the host gave to other machines (proc_stat(5)).
#[must_use]
pub fn cpu_of_all() -> Duration {
    let text = std::fs::read_to_string("/proc/stat").unwrap_or_default();
    let words = text.lines().next().unwrap_or_default().split_ascii_whitespace().skip(1);
    let ticks: Vec<u64> = words.filter_map(|word| word.parse().ok()).collect();
    // User, nice, system, irq, softirq and steal; not idle and iowait.
    let busy: u64 = [0, 1, 2, 5, 6, 7].iter().filter_map(|place| ticks.get(*place)).sum();
    Duration::from_secs(busy) / TICKS
}

/// Bytes that a process and its children have sent to the disk, without what they deleted before it was written.
#[must_use]
pub fn written(pid: u32) -> u64 {
    let of_one = |pid: u32| {
        let text = std::fs::read_to_string(format!("/proc/{pid}/io")).unwrap_or_default();
        let field = |name| text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse::<u64>().ok());
        field("write_bytes:").unwrap_or(0).saturating_sub(field("cancelled_write_bytes:").unwrap_or(0))
    };
    let children = pids().filter(|child| stat(*child).is_some_and(|(parent, _)| parent == pid));
    children.chain([pid]).map(of_one).sum()
}

/// How often the living threads of a process have gone to sleep.
#[must_use]
pub fn wake_ups(pid: u32) -> u64 {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let texts = threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("status")).ok());
    let count = |text: String| {
        text.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:")?.trim().parse::<u64>().ok())
    };
    texts.filter_map(count).sum()
}

/// Resident memory in bytes.
#[must_use]
pub fn resident(pid: u32) -> u64 {
    status(pid, "VmRSS:")
}

/// Highest resident memory since the process started, in bytes.
#[must_use]
pub fn resident_max(pid: u32) -> u64 {
    status(pid, "VmHWM:")
}

fn status(pid: u32, field: &str) -> u64 {
    let text = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let kilobytes = text
        .lines()
        .find_map(|line| line.strip_prefix(field))
        .and_then(|rest| rest.trim().strip_suffix("kB").and_then(|number| number.trim().parse::<u64>().ok()));
    kilobytes.unwrap_or(0) << 10
}

/// Proportional set size of a process and its children in bytes: shared memory is divided among its users.
#[must_use]
pub fn proportional(pid: u32) -> u64 {
    let children = pids().filter(|child| stat(*child).is_some_and(|(parent, _)| parent == pid));
    children.chain([pid]).map(pss).sum()
}

fn pss(pid: u32) -> u64 {
    let text = std::fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).unwrap_or_default();
    let kilobytes = text.lines().find_map(|line| line.strip_prefix("Pss:"));
    let number = kilobytes.and_then(|rest| rest.trim().strip_suffix("kB")?.trim().parse::<u64>().ok());
    number.unwrap_or(0) << 10
}

fn pids() -> impl Iterator<Item = u32> {
    let entries = std::fs::read_dir("/proc").into_iter().flatten();
    entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
}

/// The parent's process id, and the ticks used.
fn stat(pid: u32) -> Option<(u32, u64)> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The name may contain any character, and ends at the last parenthesis.
    let words: Vec<&str> = text.rsplit_once(')')?.1.split_ascii_whitespace().collect();
    let ticks = words.get(11..15)?.iter().filter_map(|word| word.parse::<u64>().ok()).sum();
    Some((words.get(1)?.parse().ok()?, ticks))
}
