//! Keeps the last answers in a file, for a start without name servers. Each line has a name and its addresses. The file
//! is only a cache: what cannot be read is left out.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use tokio::time::timeout;

use super::{HOSTS_MAX, Hosts};
use crate::durable_file::{self, Access};
use crate::shutdown::{Scope, run_blocking};

/// The pause between two writes. Large providers have other addresses in each answer.
const WRITE_PAUSE: Duration = Duration::from_secs(2);

impl Hosts {
    /// The name of the file for [`Hosts::system`], in the data directory.
    pub const SYSTEM_FILE: &str = "hosts";

    /// Reads the answers in `path`, and writes new answers there until `scope` ends.
    pub async fn keep_in(&self, path: PathBuf, scope: &Scope) {
        let stored = path.clone();
        self.restore(&run_blocking(move || std::fs::read_to_string(stored)).await.unwrap_or_default());
        scope.spawn(self.clone().write_changes(path, scope.clone()));
    }

    async fn write_changes(self, path: PathBuf, scope: Scope) {
        let mut has_failed = false;
        loop {
            // A change during the last pause is still written at the end.
            tokio::select! {
                biased;
                () = self.changed.notified() => {}
                () = scope.ended() => return,
                () = std::future::ready(()), if has_failed => {}
            }
            let (file, text) = (path.clone(), self.text());
            let written = run_blocking(move || durable_file::replace(&file, Access::Owner, text.as_bytes())).await;
            if !has_failed && let Err(error) = &written {
                tracing::warn!(%error, file = %path.display(), "a file cannot be written");
            }
            has_failed = written.is_err();
            let _ = timeout(WRITE_PAUSE, scope.ended()).await;
        }
    }

    pub(super) fn restore(&self, text: &str) {
        for (host, addresses) in text.lines().filter_map(|line| line.split_once(' ')).take(HOSTS_MAX) {
            let Ok(addresses) = addresses.split(' ').map(str::parse).collect() else { continue };
            let Some(entry) = self.entry(host) else { return };
            entry.send_if_modified(|known| {
                if known.addresses.is_empty() {
                    known.addresses = addresses;
                }
                false
            });
        }
    }

    pub(super) fn text(&self) -> String {
        let mut lines = Vec::new();
        for (host, entry) in self.lock().iter() {
            let addresses: Vec<String> = entry.borrow().addresses.iter().map(IpAddr::to_string).collect();
            if !addresses.is_empty() {
                lines.push(format!("{host} {}\n", addresses.join(" ")));
            }
        }
        lines.concat()
    }
}
