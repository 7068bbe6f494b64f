//! Pickup folders: takes messages that programs write as files, as IIS and Exchange do. A file has the rights of the
//! connector that the node file names for its folder.
//!
//! A file is first moved into a directory of this node, under the id that its message will have. After a crash, the
//! spool and message tracking tell by that id whether it was accepted, so that no message is lost or sent twice.

use posthouse_policy::advice::command;

mod accept;
mod envelope;
mod folder;
#[cfg(test)]
mod tests;
mod text;
mod writers;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use metrics::{counter, describe_gauge, gauge};
use posthouse_policy::state::StateView;
use posthouse_proto::v1::PickupFolder;
use posthouse_runtime::clock::now_ms;
use posthouse_runtime::shutdown::{Scope, run_blocking};
use posthouse_storage::spool::{MessageId, Spool, SpoolError, TrackingFilter};
use tokio::sync::watch;

use crate::config::PickupSection;
use crate::counts::Quotas;
pub use accept::CLIENT;
use accept::Failure;
use folder::{Folder, Found, Taken, Version};

/// Files, by `result`: accepted, and refused, which moves them aside.
pub const FILES_TOTAL: &str = "posthouse_pickup_files_total";
/// Refused files that are still in `bad`, by `folder`.
const BAD_FILES: &str = "posthouse_pickup_bad_files";
/// Files that stay in a `folder` for long.
const STAYING_FILES: &str = "posthouse_pickup_staying_files";
/// 1 while files of a `folder` cannot be accepted.
const FAILING: &str = "posthouse_pickup_failing";

/// Time between two looks into a folder.
const INTERVAL: Duration = Duration::from_millis(500);
/// The same while something keeps files from being accepted.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// Files that are accepted at the same time, so that they share synced writes.
const CONCURRENT_FILES: usize = 8;
/// Age from which an unfinished file is not sent by itself: message tracking may have forgotten its message.
const UNFINISHED_AGE_MAX_MS: i64 = 3_600_000;

/// What pickup folders need from the rest of the node.
#[derive(Clone)]
pub struct PickupOptions {
    /// The newest state.
    pub view: watch::Receiver<Arc<StateView>>,
    pub spool: Spool,
    /// Whether this node accepts messages at the moment.
    pub is_accepting: Arc<dyn Fn() -> bool + Send + Sync>,
    pub node_name: String,
    /// This node's name in `Received` lines.
    pub fqdn: String,
    pub report: PickupReport,
    pub quotas: Quotas,
}

/// The state of this node's folders, for `status`. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct PickupReport(Arc<Mutex<BTreeMap<String, PickupFolder>>>);

impl PickupReport {
    #[must_use]
    pub fn folders(&self) -> Vec<PickupFolder> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).values().cloned().collect()
    }

    fn publish(&self, folder: PickupFolder) {
        let label = [("folder", folder.directory.clone())];
        gauge!(BAD_FILES, &label).set(folder.bad as f64);
        gauge!(STAYING_FILES, &label).set(folder.staying as f64);
        gauge!(FAILING, &label).set(u8::from(!folder.trouble.is_empty()));
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(folder.directory.clone(), folder);
    }
}

/// Watches the folders until `scope` ends.
pub fn start(sections: &[PickupSection], options: &PickupOptions, scope: &Scope) {
    metrics::describe_counter!(FILES_TOTAL, "Files in pickup folders, by result.");
    describe_gauge!(BAD_FILES, "Refused files that are still in the directory bad of a pickup folder.");
    describe_gauge!(STAYING_FILES, "Files that stay in a pickup folder: with another ending, open or locked.");
    describe_gauge!(FAILING, "1 while files of a pickup folder cannot be accepted.");
    for result in ["accepted", "refused"] {
        counter!(FILES_TOTAL, "result" => result).absolute(0);
    }
    for section in sections {
        let pickup = Pickup {
            connector: section.connector.clone(),
            removes_doubled_dots: section.remove_doubled_dots,
            options: options.clone(),
        };
        let folder = Folder::new(section.directory.clone(), &section.endings, &options.node_name);
        scope.spawn_until_ended(pickup.watch(folder));
    }
}

/// One folder's messages.
struct Pickup {
    connector: String,
    removes_doubled_dots: bool,
    options: PickupOptions,
}

impl Pickup {
    async fn watch(self, mut folder: Folder) {
        let mut last_trouble = String::new();
        loop {
            let mut pause = INTERVAL;
            if (self.options.is_accepting)() {
                let (looked, bad);
                (folder, looked, bad) = look(folder).await;
                let directory = folder.path().display().to_string();
                let mut state = PickupFolder { directory, bad, ..PickupFolder::default() };
                let stuck = folder.stuck_file();
                let handled = match looked {
                    Ok(found) => {
                        (state.staying, state.example) = (found.staying, found.example.clone());
                        self.handle(&folder, found).await
                    }
                    Err(error) => Err(error.to_string()),
                };
                pause = if handled.is_ok() { INTERVAL } else { RETRY_INTERVAL };
                let trouble = handled.err().or(stuck).unwrap_or_default();
                self.options.report.publish(PickupFolder { trouble: trouble.clone(), ..state });
                if trouble != last_trouble && !trouble.is_empty() {
                    tracing::warn!(folder = %folder.path().display(), trouble, "files in a pickup folder wait");
                }
                last_trouble = trouble;
            }
            tokio::time::sleep(pause).await;
        }
    }

    /// Handles what a look has found, until something keeps files from being accepted.
    ///
    /// # Errors
    /// What that is.
    async fn handle(&self, folder: &Folder, found: Found) -> Result<(), String> {
        for taken in found.unfinished {
            self.settle(folder, taken).await?;
        }
        for names in found.complete.chunks(CONCURRENT_FILES) {
            if !(self.options.is_accepting)() {
                break;
            }
            let taken = join_all(names.iter().map(|(name, version)| self.take(folder, name, *version))).await;
            taken.into_iter().collect::<Result<(), String>>()?;
        }
        Ok(())
    }

    /// Accepts a file, or moves it aside with the reason.
    ///
    /// # Errors
    /// Why it has to wait.
    async fn take(&self, folder: &Folder, name: &OsStr, version: Version) -> Result<(), String> {
        let append = self.options.spool.begin();
        let Some(taken) = folder.claim(name, append.id()).await else { return Ok(()) };
        match self.accept(append, &taken, version).await {
            Ok(()) => {
                counter!(FILES_TOTAL, "result" => "accepted").increment(1);
                folder.remove(taken).await;
            }
            Err(Failure::Refused(reason)) => self.refuse(folder, taken, &reason).await,
            Err(Failure::Changed) => folder.give_back(taken).await,
            Err(Failure::Waits(reason)) => {
                folder.give_back(taken).await;
                return Err(reason);
            }
            // Only the spool knows whether it was accepted: the next look asks for it.
            Err(Failure::Unclear(reason)) => return Err(reason),
        }
        Ok(())
    }

    /// Moves a file aside.
    async fn refuse(&self, folder: &Folder, taken: Taken, reason: &str) {
        counter!(FILES_TOTAL, "result" => "refused").increment(1);
        tracing::warn!(file = %taken.name, folder = %folder.path().display(), reason, "file moved aside");
        folder.set_aside(taken, reason).await;
    }

    /// Ends what a crash, or an error of the disk, has interrupted.
    async fn settle(&self, folder: &Folder, taken: Taken) -> Result<(), String> {
        if self.was_accepted(taken.id).await.map_err(|error| error.to_string())? {
            folder.remove(taken).await;
        } else if now_ms().saturating_sub(taken.id.made_at_ms()) > UNFINISHED_AGE_MAX_MS {
            let reason = format!(
                "the node stopped while it accepted this file, and it is not certain whether the message was sent. Look for \
                 it with: {}",
                command!("posthousectl message trace --id", taken.id)
            );
            self.refuse(folder, taken, &reason).await;
        } else {
            folder.give_back(taken).await;
        }
        Ok(())
    }

    /// Whether the spool has, or had, a message. One that it has taken back for lack of a second copy does not count.
    async fn was_accepted(&self, id: MessageId) -> Result<bool, SpoolError> {
        if !self.options.spool.records(vec![id]).await?.is_empty() {
            return Ok(true);
        }
        let filter = TrackingFilter { id: Some(id), limit: 1, ..TrackingFilter::default() };
        Ok(self.options.spool.tracking().search(filter).await?.iter().any(|tracked| !tracked.was_withdrawn()))
    }
}

/// Looks into a folder, which is a task for a thread that may block. Also counts the files in `bad`.
async fn look(mut folder: Folder) -> (Folder, std::io::Result<Found>, u64) {
    run_blocking(move || {
        let (found, bad) = (folder.look(), folder.count_bad());
        (folder, found, bad)
    })
    .await
}
