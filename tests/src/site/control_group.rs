//! A control group for each machine, below that of the test. Without it, units of the same name on several machines
//! share one group, and each systemd counts the others' processes as its own.

use std::path::{Path, PathBuf};
use std::process::Command;

/// Its directory in each hierarchy in which systemd tracks processes. Removed on drop.
pub(super) struct ControlGroup(Vec<PathBuf>);

impl ControlGroup {
    pub(super) fn create(name: &str) -> Self {
        let is_hybrid = Path::new("/sys/fs/cgroup/unified").exists();
        let mut directories = Vec::new();
        for line in std::fs::read_to_string("/proc/self/cgroup").unwrap().lines() {
            let own = match line.splitn(3, ':').collect::<Vec<_>>()[..] {
                [_, "name=systemd", path] => format!("/sys/fs/cgroup/systemd{path}"),
                [_, "", path] if is_hybrid => format!("/sys/fs/cgroup/unified{path}"),
                [_, "", path] => format!("/sys/fs/cgroup{path}"),
                _ => continue,
            };
            if Path::new(&own).join("cgroup.procs").exists() {
                let directory = Path::new(&own).join(name);
                std::fs::create_dir_all(&directory).unwrap();
                directories.push(directory);
            }
        }
        Self(directories)
    }

    /// Commands with which a shell enters the group.
    pub(super) fn enter(&self) -> String {
        self.0.iter().map(|directory| format!("echo $$ >'{}/cgroup.procs'\n", directory.display())).collect()
    }
}

impl Drop for ControlGroup {
    fn drop(&mut self) {
        for directory in &self.0 {
            _ = Command::new("find").arg(directory).args(["-type", "d", "-delete"]).status();
        }
    }
}
