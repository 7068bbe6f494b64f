//! What a test needs from outside: programs, files and rights. Unit tests of other crates compile this file in.
//!
//! A test that lacks something is skipped and says so. Under `tests/run.sh`, which installs all programs, only a
//! missing right skips a test, and a missing program fails it.
#![allow(dead_code, unreachable_pub, clippy::unwrap_used, reason = "each crate that includes this file uses a part")]

use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Set by `tests/run.sh`: the file in which it collects the skipped tests and the notes.
const GATE: &str = "POSTHOUSE_GATE";

/// Ends the test unless all of these are there: names of programs, absolute paths, and [`Ability`]s.
#[macro_export]
macro_rules! needs {
    ($($need:expr),+ $(,)?) => {
        if !$crate::needs::are_met(&[$(&$need),+]) {
            return;
        }
    };
}

/// A right together with the programs that use it.
pub enum Ability {
    /// Running as root.
    Root,
    /// Making network namespaces, and cutting the links between them.
    Networks,
    /// Mounting file systems on loop devices.
    Disks,
    /// Attaching strace to a running process.
    Tracing,
}

/// What is not there.
#[derive(Debug, PartialEq, Eq)]
pub enum Missing {
    Root,
    File(PathBuf),
}

pub trait Need {
    fn missing(&self) -> Option<Missing>;
}

impl Need for PathBuf {
    fn missing(&self) -> Option<Missing> {
        let path = std::env::var_os("PATH").unwrap_or_default();
        // An absolute path replaces the directory.
        let is_found = std::env::split_paths(&path).any(|dir| dir.join(self).exists());
        (!is_found).then(|| Missing::File(self.clone()))
    }
}

impl Need for &str {
    fn missing(&self) -> Option<Missing> {
        PathBuf::from(self).missing()
    }
}

impl Need for Ability {
    fn missing(&self) -> Option<Missing> {
        let (needs_root, programs): (bool, &[&str]) = match self {
            Self::Root => (true, &[]),
            Self::Networks => (true, &["ip", "nft", "nsenter"]),
            Self::Disks => (true, &["mkfs.ext4", "e2fsck", "fsfreeze", "losetup", "fallocate"]),
            Self::Tracing => (is_tracing_restricted(), &["strace"]),
        };
        if needs_root && Path::new("/proc/self").metadata().unwrap().uid() != 0 {
            return Some(Missing::Root);
        }
        programs.iter().find_map(Need::missing)
    }
}

/// Whether only root may trace a process that is not its child (ptrace(2), Yama).
fn is_tracing_restricted() -> bool {
    std::fs::read_to_string("/proc/sys/kernel/yama/ptrace_scope").is_ok_and(|scope| scope.trim() != "0")
}

/// Whether the test can run. If not, says why; use [`needs!`].
#[track_caller]
pub fn are_met(needs: &[&dyn Need]) -> bool {
    match needs.iter().find_map(|need| need.missing()) {
        None => return true,
        Some(Missing::Root) => skip("needs root"),
        Some(Missing::File(file)) => {
            let file = file.display();
            assert!(std::env::var_os(GATE).is_none(), "{file} is missing, although tests/run.sh should install it");
            skip(&format!("{file} is missing; tests/run.sh installs it"));
        }
    }
    false
}

/// The user's directory for caches.
pub fn cache() -> PathBuf {
    std::env::var_os("XDG_CACHE_HOME")
        .map_or_else(|| PathBuf::from(std::env::var_os("HOME").unwrap()).join(".cache"), PathBuf::from)
}

/// Where `tests/run.sh` installs packages from PyPI, npm and conda-forge.
pub fn tools() -> PathBuf {
    cache().join("posthouse-test-tools")
}

/// Says that the rest of the current test does not run.
pub fn skip(reason: &str) {
    report(&format!("SKIPPED {}: {reason}\n", std::thread::current().name().unwrap_or("a test")));
}

/// Says that tests run in another way than usual.
pub fn note(text: &str) {
    report(&format!("NOTE {text}\n"));
}

fn report(line: &str) {
    // Not eprintln!, whose output is hidden if the test passes.
    std::io::stderr().write_all(line.as_bytes()).unwrap();
    if let Some(list) = std::env::var_os(GATE) {
        std::fs::File::options().append(true).open(list).unwrap().write_all(line.as_bytes()).unwrap();
    }
}
