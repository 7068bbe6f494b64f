//! Refusals of clients, kept for days, so that an administrator finds out why a device was refused this morning. Each
//! is a log line and a record; those of a flood are only counted. Sessions never wait for it.

mod flood;
mod search;

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use metrics::{counter, describe_counter};
use posthouse_runtime::clock::now_ms;
use posthouse_runtime::shutdown::{Scope, run_blocking};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

pub use search::RefusalFilter;

use crate::records::devices::Devices;
use crate::records::log_files::{LogFileSettings, LogFiles};
use crate::records::writer_task;
use flood::Flood;

/// Records that may wait for the writer.
const WAITING_MAX: usize = 4096;
/// Size of a file. A search reads a whole one into memory.
const FILE_BYTES_MAX: u64 = 8 << 20;
/// Size of all files: some hundred thousand refusals.
const DIRECTORY_BYTES_MAX: u64 = 96 << 20;
/// Refusals, by `result`: kept, flood (of an address or in a second too many), dropped (the disk is too slow or fails).
const REFUSALS: &str = "posthouse_refusals_total";
const PREFIX: &str = "REFUSED";

/// What was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RefusalKind {
    Connection,
    Command,
    Login,
    Tls,
}

impl RefusalKind {
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Connection => "connection",
            Self::Command => "command",
            Self::Login => "login",
            Self::Tls => "tls",
        }
    }
}

/// A refusal, with what the client had said until then. Texts may be empty.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    pub at_ms: i64,
    pub kind: RefusalKind,
    pub source: IpAddr,
    pub session_id: String,
    /// The service that the client used, such as 25.
    pub port: u16,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub connector: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub front: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub helo: String,
    /// The name that it logged in with, or tried to.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub user: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub sender: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub recipient: String,
    /// What the client read.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reply: String,
    /// What the client was not told.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub cause: String,
    /// Refusals of the same address that were not kept, since the record before.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub left_out: u32,
    /// The session was encrypted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_tls: bool,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde calls it so")]
fn is_zero(number: &u32) -> bool {
    *number == 0
}

/// The refusals of this node. Clones share them.
#[derive(Clone)]
pub struct Refusals {
    records: mpsc::Sender<Refusal>,
    flood: Arc<Mutex<Flood>>,
    directory: Arc<PathBuf>,
    devices: Devices,
}

impl Refusals {
    /// Starts the writer. When `scope` ends it writes the records that wait, and stops.
    #[must_use]
    pub fn start(directory: PathBuf, max_age: Duration, devices: Devices, scope: &Scope) -> Self {
        describe_counter!(REFUSALS, "Refusals of clients, by whether they were recorded.");
        for result in ["kept", "flood", "dropped"] {
            counter!(REFUSALS, "result" => result).absolute(0);
        }
        let mut files = LogFiles::new(LogFileSettings {
            directory: directory.clone(),
            prefix: PREFIX,
            suffix: "jsonl",
            header: |_| String::new(),
            max_file_bytes: FILE_BYTES_MAX,
            max_directory_bytes: DIRECTORY_BYTES_MAX,
            max_age,
        });
        let mut is_failing = false;
        let records = writer_task::start(scope, WAITING_MAX, move |batch| write(&mut files, &batch, &mut is_failing));
        Self { records, flood: Arc::default(), directory: Arc::new(directory), devices }
    }

    /// Logs and keeps a refusal, unless the client or all together cause too many.
    pub fn record(&self, refusal: Refusal) {
        self.devices.count_refusal(refusal.clone());
        let flood = self.flood.lock().unwrap_or_else(PoisonError::into_inner).admit(refusal.source, refusal.at_ms);
        let Some(left_out) = flood else {
            counter!(REFUSALS, "result" => "flood").increment(1);
            return;
        };
        let refusal = Refusal { left_out, ..refusal };
        let Refusal { kind, source, session_id, port, connector, front, helo, user, sender, recipient, .. } = &refusal;
        tracing::info!(
            kind = kind.as_str(),
            source.addr = %source,
            session.id = session_id,
            port,
            connector,
            front,
            helo,
            user,
            sender,
            recipient,
            reply = refusal.reply,
            cause = refusal.cause,
            left_out,
            "refused"
        );
        let result = if self.records.try_send(refusal).is_ok() { "kept" } else { "dropped" };
        counter!(REFUSALS, "result" => result).increment(1);
    }

    /// The newest refusals that match, newest first.
    ///
    /// # Errors
    /// When a file cannot be read.
    pub async fn search(&self, filter: RefusalFilter) -> std::io::Result<Vec<Refusal>> {
        let directory = Arc::clone(&self.directory);
        run_blocking(move || search::search(&directory, &filter)).await
    }
}

/// Writes refusals so that a search finds them at once; false if that fails. `is_failing`: the last write failed, and
/// that was logged.
fn write(files: &mut LogFiles, refusals: &[Refusal], is_failing: &mut bool) -> bool {
    files.clean_up_daily(now_ms());
    if refusals.is_empty() {
        return true;
    }
    let mut stored = Ok(());
    for refusal in refusals {
        let line = serde_json::to_string(refusal).unwrap_or_default() + "\n";
        let written = files.write(refusal.at_ms, line.as_bytes());
        stored = stored.and(written);
    }
    let stored = stored.and_then(|()| files.flush());
    if let Err(error) = &stored {
        counter!(REFUSALS, "result" => "dropped").increment(refusals.len() as u64);
        if !*is_failing {
            let directory = files.settings.directory.display();
            tracing::error!(%error, %directory, "refusals cannot be kept, mail is not affected");
        }
    }
    *is_failing = stored.is_err();
    stored.is_ok()
}

#[cfg(test)]
pub(super) mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    pub(in crate::records) fn refusal(source: &str, session_id: &str, at_ms: i64) -> Refusal {
        Refusal {
            at_ms,
            kind: RefusalKind::Command,
            source: source.parse().unwrap(),
            session_id: session_id.to_owned(),
            port: 25,
            connector: "printers".to_owned(),
            front: String::new(),
            helo: "printer".to_owned(),
            user: String::new(),
            sender: "scan@corp.example".to_owned(),
            recipient: "a@partner.example".to_owned(),
            reply: "550 5.7.54 SMTP; Unable to relay recipient in non-accepted domain".to_owned(),
            cause: String::new(),
            left_out: 0,
            is_tls: false,
        }
    }

    #[tokio::test]
    async fn a_refusal_is_found_by_address_and_session() {
        let (dir, scope) = (tempfile::tempdir().unwrap(), Scope::new());
        let refusals =
            Refusals::start(dir.path().join("refused"), Duration::from_secs(3600), Devices::default(), &scope);
        let now_ms = now_ms();
        for number in 0..300_i64 {
            refusals.record(refusal(&format!("10.0.0.{}", number % 100), &format!("S{number}"), now_ms + number * 10));
        }
        scope.end();
        scope.join(Duration::from_secs(10)).await;
        let filter = |since_ms| RefusalFilter { since_ms, limit: 10, ..RefusalFilter::default() };
        let address: IpAddr = "10.0.0.7".parse().unwrap();
        let found = refusals.search(RefusalFilter { client: Some((address, address)), ..filter(0) }).await.unwrap();
        let sessions: Vec<_> = found.iter().map(|refusal| refusal.session_id.as_str()).collect();
        assert_eq!(sessions, ["S207", "S107", "S7"]);
        let found = refusals.search(RefusalFilter { session_id: "S42".to_owned(), ..filter(0) }).await.unwrap();
        assert_eq!(found, [refusal("10.0.0.42", "S42", now_ms + 420)]);
        assert_eq!(refusals.search(filter(0)).await.unwrap().len(), 10);
        assert_eq!(refusals.search(filter(now_ms + 2980)).await.unwrap().len(), 2);
    }
}
