//! Stores messages in a maildir: each is written to `tmp`, synced, then renamed to `new`, so that readers see only
//! complete messages.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use posthouse_runtime::clock::now_ms;
use posthouse_smtp::mail::{ForwardPath, ReversePath};
use tokio::fs::File;
use tokio::io::AsyncWriteExt;

pub(super) struct Maildir {
    root: PathBuf,
    next: AtomicU64,
}

/// A message that is being written. Dropping it unfinished removes its temporary file.
pub(super) struct Delivery {
    file: File,
    temporary: PathBuf,
    target: PathBuf,
    name: String,
    finished: bool,
}

impl Maildir {
    /// Opens the maildir and creates missing directories. Blocking.
    pub(super) fn open(root: &Path) -> io::Result<Self> {
        for part in ["tmp", "new", "cur"] {
            std::fs::create_dir_all(root.join(part))?;
        }
        Ok(Self { root: root.to_owned(), next: AtomicU64::new(0) })
    }

    /// Starts a message. Its first lines show the envelope.
    pub(super) async fn begin(
        &self,
        from: &ReversePath,
        to: impl Iterator<Item = &ForwardPath>,
    ) -> io::Result<Delivery> {
        // Unique on this machine: time, process id and counter.
        let count = self.next.fetch_add(1, Ordering::Relaxed);
        let name = format!("{}.P{}Q{count}.sink", now_ms(), std::process::id());
        let temporary = self.root.join("tmp").join(&name);
        let file = File::create_new(&temporary).await?;
        let target = self.root.join("new").join(&name);
        let mut delivery = Delivery { file, temporary, target, name, finished: false };
        let sender = from.mailbox().map(ToString::to_string).unwrap_or_default();
        let mut lines = format!("X-Envelope-From: <{sender}>\r\n");
        for path in to {
            lines.push_str(&format!("X-Envelope-To: <{path}>\r\n"));
        }
        delivery.write(lines.as_bytes()).await?;
        Ok(delivery)
    }
}

impl Delivery {
    pub(super) async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all(bytes).await
    }

    /// Makes the message durable and visible. Returns its file name.
    pub(super) async fn finish(mut self) -> io::Result<String> {
        self.file.flush().await?;
        self.file.sync_all().await?;
        tokio::fs::rename(&self.temporary, &self.target).await?;
        self.finished = true;
        Ok(std::mem::take(&mut self.name))
    }
}

impl Drop for Delivery {
    fn drop(&mut self) {
        if !self.finished {
            let _ = std::fs::remove_file(&self.temporary);
        }
    }
}
