//! A slow disk for any program: a preloaded library delays each `fsync` and `fdatasync`.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use super::netns::run;
use crate::cluster::repository;

/// The library, and the delay of all programs that load it. There is no delay at first.
pub struct SlowSyncs(TempDir);

impl SlowSyncs {
    /// Compiles the library.
    #[must_use]
    pub fn build() -> Self {
        let syncs = Self(tempfile::tempdir().unwrap());
        // A program may give up its privileges.
        open_to_all(syncs.0.path());
        let source = repository().join("tests/src/faults/slow_sync.c");
        run("cc", &["-shared", "-fPIC", "-o", &syncs.file("slow_sync.so"), source.to_str().unwrap()]);
        syncs
    }

    /// Each sync takes so much longer from now on.
    pub fn delay(&self, ms: u64) {
        std::fs::write(self.file("delay"), ms.to_string()).unwrap();
    }

    /// The environment with which a program loads the library.
    #[must_use]
    pub fn variables(&self) -> [(&'static str, String); 2] {
        [("LD_PRELOAD", self.file("slow_sync.so")), ("SYNC_DELAY_FILE", self.file("delay"))]
    }

    /// Returns a script that starts `program` with the library.
    #[must_use]
    pub fn wrap(&self, program: &Path) -> PathBuf {
        let script = tempfile::tempdir_in(self.0.path()).unwrap().keep().join(program.file_name().unwrap());
        let variables = self.variables().map(|(name, value)| format!("{name}='{value}'")).join(" ");
        std::fs::write(&script, format!("#!/bin/sh\n{variables} exec '{}' \"$@\"\n", program.display())).unwrap();
        open_to_all(&script);
        script
    }

    fn file(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }
}

fn open_to_all(path: &Path) {
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o755)).unwrap();
}
