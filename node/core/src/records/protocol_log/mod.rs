//! The protocol log: SMTP sessions with devices, written in Exchange's format or as JSON lines, and shown live to
//! administrators. Sessions never wait for it: records that the writer or a viewer cannot take in time are dropped and
//! counted.

mod live;
mod record;
mod search;
mod send;
mod transcript;
mod writer;

use std::path::PathBuf;
use std::time::Duration;

use metrics::{counter, describe_counter};
use posthouse_runtime::shutdown::Scope;
use tokio::sync::mpsc;

pub use live::{LiveLine, LiveListener, LiveLog};
pub use record::{Event, Format, Record};
pub use search::{Sessions, search};
pub use send::start_send_log;
pub use transcript::{Transcript, TranscriptLevel};

use super::writer_task;
use writer::{Direction, Writer};

/// Records that may wait for the writer: some seconds of a busy node, a few megabytes.
const WAITING_MAX: usize = 8192;
/// Records, by `result`: written, dropped (the writer was too slow), failed (disk error).
const RECORDS: &str = "posthouse_protocol_log_records_total";

/// How the log files are written and rotated.
#[derive(Clone, Debug)]
pub struct ProtocolLogSettings {
    pub format: Format,
    /// Created with the first record.
    pub directory: PathBuf,
    /// A larger file is followed by a new one.
    pub max_file_bytes: u64,
    /// The oldest files are deleted if all together are larger.
    pub max_directory_bytes: u64,
    /// Older files are deleted.
    pub max_age: Duration,
}

/// Accepts records from all sessions.
#[derive(Clone)]
pub struct ProtocolLog {
    records: mpsc::Sender<Record>,
    live: LiveLog,
}

impl ProtocolLog {
    /// Starts the writer. When `scope` ends it writes the records that wait, and stops.
    #[must_use]
    pub fn start(settings: ProtocolLogSettings, scope: &Scope) -> Self {
        describe_counter!(RECORDS, "Records of the protocol log, by result.");
        for result in ["written", "dropped", "failed"] {
            counter!(RECORDS, "result" => result).absolute(0);
        }
        Self::start_writer(Direction::Receive, settings, scope)
    }

    fn start_writer(direction: Direction, settings: ProtocolLogSettings, scope: &Scope) -> Self {
        let mut writer = Writer::new(direction, settings);
        let records = writer_task::start(scope, WAITING_MAX, move |batch| writer.write(&batch));
        Self { records, live: LiveLog::default() }
    }

    /// Live access to the sessions.
    #[must_use]
    pub fn live(&self) -> LiveLog {
        self.live.clone()
    }

    fn record(&self, record: Record) {
        if self.records.try_send(record).is_err() {
            counter!(RECORDS, "result" => "dropped").increment(1);
        }
    }
}
