//! The time of this node's last backup.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use posthouse_runtime::clock::now_ms;
use posthouse_runtime::shutdown::run_blocking;

/// When this node made its last backup. The time is kept in a file.
#[derive(Clone, Debug)]
pub struct LastBackup {
    at_ms: Arc<AtomicI64>,
    path: PathBuf,
}

impl LastBackup {
    /// Reads the time from `path`. Blocking.
    #[must_use]
    pub fn load(path: PathBuf) -> Self {
        let text = std::fs::read_to_string(&path).unwrap_or_default();
        Self { at_ms: Arc::new(AtomicI64::new(text.trim().parse().unwrap_or(0))), path }
    }

    /// In unix milliseconds; 0: never.
    #[must_use]
    pub fn at_ms(&self) -> i64 {
        self.at_ms.load(Ordering::Relaxed)
    }

    /// Records that a backup was made now.
    pub async fn note(&self) {
        let (at_ms, path) = (now_ms(), self.path.clone());
        self.at_ms.store(at_ms, Ordering::Relaxed);
        if let Err(error) = run_blocking(move || std::fs::write(path, format!("{at_ms}\n"))).await {
            tracing::warn!(%error, "the time of the last backup could not be stored");
        }
    }
}
