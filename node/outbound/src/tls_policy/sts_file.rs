//! The MTA-STS policies on disk, so that a restart forgets none: a line of JSON for each, of which the last one of a
//! domain counts.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::fs::OpenOptions;
use std::io::{ErrorKind, Result, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::sync::Arc;

use posthouse_runtime::durable_file::{self, Access};
use serde::{Deserialize, Serialize};

use super::sts_policy::StsPolicy;

/// Lines at which the file is written anew, without those that no longer count.
const LINES_MAX: usize = 50_000;

/// A policy with its origin.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct KnownPolicy {
    pub(super) domain: String,
    /// The id in the DNS at that time.
    pub(super) id: String,
    pub(super) fetched_at_ms: i64,
    /// The last delivery to the domain.
    pub(super) used_at_ms: i64,
    pub(super) policy: Arc<StsPolicy>,
}

impl KnownPolicy {
    /// Whether it still applies.
    pub(super) fn is_valid(&self, now_ms: i64) -> bool {
        let age_max_ms = i64::try_from(self.policy.max_age_secs).unwrap_or(i64::MAX).saturating_mul(1000);
        now_ms < self.fetched_at_ms.saturating_add(age_max_ms)
    }
}

pub(super) struct StsFile {
    path: PathBuf,
    lines: usize,
}

impl StsFile {
    /// Opens the file and returns the policies that still apply. It only reads, because the disk may be full.
    pub(super) fn open(path: PathBuf, now_ms: i64) -> (Self, Vec<KnownPolicy>) {
        // The last line may be incomplete after a power cut, so the file is tidied before the next one.
        let file = Self { path, lines: LINES_MAX };
        let known = file.read(now_ms).unwrap_or_else(|error| {
            let path = file.path.display();
            tracing::error!(%path, %error, "the MTA-STS policies cannot be read: they are looked up again");
            Vec::new()
        });
        (file, known)
    }

    /// Adds a policy, durably.
    pub(super) fn add(&mut self, known: &KnownPolicy, now_ms: i64) -> Result<()> {
        if self.lines >= LINES_MAX {
            self.tidy(now_ms)?;
        }
        let mut line = serde_json::to_vec(known)?;
        line.push(b'\n');
        let mut file = OpenOptions::new().create(true).append(true).mode(0o600).open(&self.path)?;
        // If this fails, a part of the line may be in the file.
        let lines = std::mem::replace(&mut self.lines, LINES_MAX);
        file.write_all(&line)?;
        file.sync_data()?;
        self.lines = lines + 1;
        Ok(())
    }

    /// The newest policy of each domain, if it still applies.
    fn read(&self, now_ms: i64) -> Result<Vec<KnownPolicy>> {
        let text = match std::fs::read(&self.path) {
            Ok(text) => text,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            Err(error) => return Err(error),
        };
        let known =
            text.split(|byte| *byte == b'\n').filter_map(|line| serde_json::from_slice::<KnownPolicy>(line).ok());
        let newest: HashMap<String, KnownPolicy> = known.map(|known| (known.domain.clone(), known)).collect();
        Ok(newest.into_values().filter(|known| known.is_valid(now_ms)).collect())
    }

    /// Writes the file anew with the policies that still apply.
    fn tidy(&mut self, now_ms: i64) -> Result<()> {
        let mut newest = self.read(now_ms)?;
        newest.sort_by_key(|known| Reverse(known.fetched_at_ms));
        newest.truncate(LINES_MAX / 2);
        let mut text = Vec::new();
        for known in &newest {
            serde_json::to_writer(&mut text, known)?;
            text.push(b'\n');
        }
        durable_file::replace(&self.path, Access::Umask, &text)?;
        self.lines = newest.len();
        Ok(())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn known(domain: &str, id: &str, fetched_at_ms: i64) -> KnownPolicy {
        let text = "version: STSv1\nmode: enforce\nmx: mx.example\nmax_age: 60";
        let policy = Arc::new(StsPolicy::parse(text).unwrap());
        KnownPolicy { domain: domain.to_owned(), id: id.to_owned(), fetched_at_ms, used_at_ms: 0, policy }
    }

    #[test]
    fn last_valid_policy_of_each_domain_is_kept() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("policies");
        let (mut file, found) = StsFile::open(path.clone(), 0);
        assert!(found.is_empty());
        for one in [known("a.example", "1", 0), known("b.example", "1", 50_000), known("a.example", "2", 50_000)] {
            file.add(&one, 50_000).unwrap();
        }
        // A power cut.
        let mut text = std::fs::read(&path).unwrap();
        text.extend_from_slice(br#"{"domain":"c.exam"#);
        std::fs::write(&path, text).unwrap();
        let (mut file, mut found) = StsFile::open(path.clone(), 60_000);
        found.sort_by_key(|known| known.domain.clone());
        assert_eq!(found, [known("a.example", "2", 50_000), known("b.example", "1", 50_000)]);
        file.add(&known("c.example", "1", 100_000), 100_000).unwrap();
        let (_, found) = StsFile::open(path, 110_000);
        assert_eq!(found, [known("c.example", "1", 100_000)]);
    }

    #[test]
    fn policies_survive_a_disk_that_takes_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let (path, obstacle) = (dir.path().join("policies.jsonl"), dir.path().join("policies.jsonl.new"));
        let (mut file, _) = StsFile::open(path.clone(), 0);
        file.add(&known("a.example", "1", 0), 0).unwrap();
        std::fs::create_dir(&obstacle).unwrap();
        let (mut file, found) = StsFile::open(path.clone(), 0);
        assert_eq!(found, [known("a.example", "1", 0)]);
        file.add(&known("b.example", "1", 0), 0).unwrap_err();
        std::fs::remove_dir(&obstacle).unwrap();
        file.add(&known("b.example", "1", 0), 0).unwrap();
        assert_eq!(StsFile::open(path, 0).1.len(), 2);
    }
}
