//! Saves a database's write-ahead logs before it is opened. Opening moves what RocksDB can read into tables and deletes
//! the logs, including the parts that it could not read.

use std::path::{Path, PathBuf};

use super::watermark::FILE;

/// Where the logs are saved until the database has proved complete.
pub(super) const BACKUP_DIR: &str = "logs-before-start";
/// Saved logs of a database that an administrator continued to use without them. They are not read again, because their
/// sequence numbers have been reused.
const ABANDONED_DIR: &str = "logs-given-up";

/// Hard links to the logs of a database.
pub struct WalBackup(Option<PathBuf>);

impl WalBackup {
    /// Links every log in `dir`. Links from an earlier start that was refused stay as they are. A file system without
    /// hard links saves nothing.
    pub fn link(dir: &Path) -> Self {
        let backup = dir.join(BACKUP_DIR);
        if !dir.join(FILE).exists() {
            // An administrator removed the watermark to continue without these logs. The next damage needs the
            // directory.
            if backup.exists() {
                abandon(&backup, &dir.join(ABANDONED_DIR));
            }
            return Self(None);
        }
        if std::fs::create_dir(&backup).is_ok() {
            for path in logs(dir) {
                if let Err(error) = std::fs::hard_link(&path, backup.join(path.file_name().unwrap_or_default())) {
                    tracing::warn!(file = %path.display(), %error, "cannot save a log before the start");
                }
            }
        }
        Self(Some(backup))
    }

    /// Removes the links once the database has proved complete.
    pub fn remove(self) {
        if let Some(backup) = self.0
            && let Err(error) = std::fs::remove_dir_all(&backup)
        {
            tracing::warn!(dir = %backup.display(), %error, "cannot remove saved logs");
        }
    }
}

/// The logs that were saved before a start that was refused.
pub(crate) fn saved_logs(dir: &Path) -> Vec<PathBuf> {
    logs(&dir.join(BACKUP_DIR))
}

/// The name of the newest saved log.
pub(super) fn newest_log(dir: &Path) -> Option<String> {
    Some(saved_logs(dir).pop()?.file_name()?.to_string_lossy().into_owned())
}

/// Keeps the logs under another name, in place of earlier ones: they may be the only copy of accepted messages.
fn abandon(backup: &Path, abandoned: &Path) {
    let _ = std::fs::remove_dir_all(abandoned);
    match std::fs::rename(backup, abandoned) {
        Ok(()) => {
            tracing::warn!(dir = %abandoned.display(), "continuing without these logs; delete them when they are not needed")
        }
        Err(error) => tracing::warn!(dir = %backup.display(), %error, "cannot move saved logs"),
    }
}

fn logs(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut logs: Vec<_> = entries.filter(|path| path.extension().is_some_and(|end| end == "log")).collect();
    logs.sort();
    logs
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::disk::watermark::Watermark;

    #[test]
    fn logs_are_saved_until_the_database_is_complete() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("000004.log"), "as it was").unwrap();
        WalBackup::link(dir.path()).remove();
        let saved = dir.path().join(BACKUP_DIR).join("000004.log");
        assert!(!saved.exists(), "nothing is saved before there is a watermark");
        Watermark::open(dir.path(), 3).unwrap();
        let links = WalBackup::link(dir.path());
        std::fs::remove_file(dir.path().join("000004.log")).unwrap();
        assert!(Watermark::open(dir.path(), 2).err().unwrap().to_string().contains("000004.log"));
        drop(links);
        WalBackup::link(dir.path());
        assert_eq!(std::fs::read(&saved).unwrap(), b"as it was");
        WalBackup::link(dir.path()).remove();
        assert!(!saved.exists());
    }

    #[test]
    fn logs_are_kept_when_the_watermark_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        for logs in ["the first", "the second"] {
            std::fs::write(dir.path().join("000004.log"), logs).unwrap();
            Watermark::open(dir.path(), 3).unwrap();
            drop(WalBackup::link(dir.path()));
            std::fs::remove_file(dir.path().join(FILE)).unwrap();
            WalBackup::link(dir.path()).remove();
            assert!(!dir.path().join(BACKUP_DIR).exists(), "the next damage needs the directory");
            let abandoned = dir.path().join(ABANDONED_DIR).join("000004.log");
            assert_eq!(std::fs::read_to_string(abandoned).unwrap(), logs, "the newest are still there");
            std::fs::remove_file(dir.path().join("000004.log")).unwrap();
        }
    }
}
