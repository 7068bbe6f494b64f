//! How much memory this process has, and may have. The functions read files of the kernel.

use std::path::{Component, Path};

/// The memory that this process has: `VmRSS` of proc(5).
#[must_use]
pub fn resident_bytes() -> Option<u64> {
    kilobytes(&std::fs::read_to_string("/proc/self/status").ok()?, "VmRSS:")
}

fn kilobytes(text: &str, name: &str) -> Option<u64> {
    let rest = text.lines().find_map(|line| line.strip_prefix(name))?;
    let number: u64 = rest.trim().strip_suffix("kB")?.trim_end().parse().ok()?;
    Some(number.saturating_mul(1024))
}

/// The memory that this process may use: the machine's, or less if a control group limits it. Simulated machines have
/// no limit, because they share one process.
#[must_use]
pub fn limit_bytes() -> Option<u64> {
    if cfg!(feature = "simulation") {
        return None;
    }
    let total = kilobytes(&std::fs::read_to_string("/proc/meminfo").ok()?, "MemTotal:")?;
    let own = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    Some(group_memory_bytes(Path::new("/sys/fs/cgroup"), &own).map_or(total, |limit| limit.min(total)))
}

/// The smallest memory limit (cgroups(7)) from the process's group up to `root`. `own` is the text of
/// `/proc/self/cgroup`. systemd sets `MemoryMax=`, above which the kernel kills, and `MemoryHigh=`, above which it
/// throttles.
fn group_memory_bytes(root: &Path, own: &str) -> Option<u64> {
    let name = own.lines().find_map(|line| line.strip_prefix("0::/")).unwrap_or_default();
    // In a container `root` may already be our own group, and the name may point outside it.
    let is_below = Path::new(name).components().all(|part| matches!(part, Component::Normal(_)));
    let group = if is_below { root.join(name) } else { root.to_owned() };
    let groups = group.ancestors().take_while(|group| group.starts_with(root));
    let files = groups.flat_map(|group| ["memory.max", "memory.high"].map(|file| group.join(file)));
    // The word `max` means no limit and does not parse.
    files.filter_map(|file| std::fs::read_to_string(file).ok()?.trim().parse().ok()).min()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_smallest_limit_of_the_groups_around_this_process_counts() {
        let dir = tempfile::tempdir().unwrap();
        let (root, unit) = (dir.path().join("cgroup"), "system.slice/posthouse-node.service");
        for group in [root.join(unit), root.join("other.slice"), dir.path().join("x")] {
            std::fs::create_dir_all(group).unwrap();
        }
        let own = format!("1:name=systemd:/other.slice\n0::/{unit}\n");
        for (file, text, expected) in [
            ("x/memory.max", "1", None),
            ("cgroup/other.slice/memory.max", "2", None),
            ("cgroup/system.slice/posthouse-node.service/memory.max", "max", None),
            ("cgroup/system.slice/posthouse-node.service/memory.max", "800", Some(800)),
            ("cgroup/system.slice/memory.max", "900", Some(800)),
            ("cgroup/system.slice/memory.max", "700", Some(700)),
            ("cgroup/system.slice/posthouse-node.service/memory.high", "600", Some(600)),
            ("cgroup/memory.max", "650", Some(600)),
        ] {
            std::fs::write(dir.path().join(file), format!("{text}\n")).unwrap();
            assert_eq!(group_memory_bytes(&root, &own), expected, "{file}: {text}");
        }
        for own in ["", "0::", "0::/", "0::/../x", "0:://x", "0::/not/seen/from/here", "4:memory:/other.slice"] {
            assert_eq!(group_memory_bytes(&root, own), Some(650), "{own:?}");
        }
        assert_eq!(group_memory_bytes(&dir.path().join("nowhere"), &own), None);
    }
}
