//! Writes the records of the protocol log to its files.

use std::io::Result;

use metrics::counter;
use posthouse_runtime::clock::now_ms;

use super::record::{Format, Record, header};
use super::{ProtocolLogSettings, RECORDS};
use crate::records::log_files::{LogFileSettings, LogFiles};

/// Whose sessions a log has.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Direction {
    Receive,
    Send,
}

impl Direction {
    /// Beginning of the files' names, as in Exchange.
    pub(super) fn prefix(self) -> &'static str {
        if self == Self::Send { "SEND" } else { "RECV" }
    }
}

pub(super) struct Writer {
    format: Format,
    files: LogFiles,
    /// The last write failed, and that was logged.
    is_failing: bool,
}

impl Writer {
    pub(super) fn new(direction: Direction, settings: ProtocolLogSettings) -> Self {
        let ProtocolLogSettings { format, directory, max_file_bytes, max_directory_bytes, max_age } = settings;
        let files = LogFiles::new(LogFileSettings {
            directory,
            prefix: direction.prefix(),
            suffix: match format {
                Format::Exchange => "log",
                Format::Json => "jsonl",
            },
            header: match format {
                Format::Exchange if direction == Direction::Send => |at_ms| header("Send", at_ms),
                Format::Exchange => |at_ms| header("Receive", at_ms),
                Format::Json => |_| String::new(),
            },
            max_file_bytes,
            max_directory_bytes,
            max_age,
        });
        Self { format, files, is_failing: false }
    }

    /// Writes records so that a search finds them at once; false if that fails. Blocking.
    pub(super) fn write(&mut self, records: &[Record]) -> bool {
        self.files.clean_up_daily(now_ms());
        records.iter().for_each(|record| self.take(record));
        // After an error no file is open, and a flush would succeed.
        if !self.is_failing {
            self.flush();
        }
        records.is_empty() || !self.is_failing
    }

    fn take(&mut self, record: &Record) {
        let result = self.files.write(record.at_ms, record.line(self.format).as_bytes());
        let word = if result.is_ok() { "written" } else { "failed" };
        counter!(RECORDS, "result" => word).increment(1);
        self.handle_result(result);
    }

    fn flush(&mut self) {
        let result = self.files.flush();
        self.handle_result(result);
    }

    /// Logs the first of several errors.
    fn handle_result(&mut self, result: Result<()>) {
        if let Err(error) = &result
            && !self.is_failing
        {
            let directory = self.files.settings.directory.display();
            tracing::error!(%error, %directory, "the protocol log cannot be written, mail is not affected");
        }
        self.is_failing = result.is_err();
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::time::Duration;

    use super::*;
    use crate::records::protocol_log::Event;

    #[test]
    fn records_follow_the_header() {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = Writer::new(
            Direction::Receive,
            ProtocolLogSettings {
                format: Format::Exchange,
                directory: dir.path().join("protocol-log"),
                max_file_bytes: 2000,
                max_directory_bytes: 6000,
                max_age: Duration::from_secs(3600),
            },
        );
        writer.take(&Record {
            at_ms: 1_481_678_254_808,
            connector_id: "n1\\printers".to_owned(),
            session_id: "0A1B".to_owned(),
            sequence: 17,
            local: "10.0.0.1:25".parse().unwrap(),
            remote: "10.1.2.3:55171".parse().unwrap(),
            event: Event::Receive,
            data: "NOOP".to_owned(),
            context: String::new(),
        });
        writer.flush();
        let text = std::fs::read_to_string(&writer.files.files()[0].path).unwrap();
        assert!(text.starts_with("#Software: Posthouse\r\n#Version: ") && text.contains(",17,"), "{text}");
    }
}
