//! The transcript of one session: numbered records for the log, at level `errors` only if a command was refused.
//! Live listeners get it at any level.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use posthouse_runtime::clock::now_ms;

use super::ProtocolLog;
use super::live::Subscription;
use super::record::{Event, Record, printable};

/// Records kept at level `errors` until a command is refused. Beyond that, those in the middle of the session are
/// dropped.
const HELD_MAX: usize = 100;
/// Bytes of one line that are kept. Enough for the longest command.
const LINE_MAX: usize = 2048;

/// Which sessions are written to the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TranscriptLevel {
    /// Those in which a command was refused.
    Errors,
    Verbose,
}

/// Records one session.
pub struct Transcript {
    log: ProtocolLog,
    /// The connector's level; `None` writes nothing.
    configured: Option<TranscriptLevel>,
    /// The current level: `Verbose` after a refusal.
    level: Option<TranscriptLevel>,
    /// The live listeners, as of `generation`.
    subscriptions: Vec<Arc<Subscription>>,
    generation: Option<u64>,
    /// The device, for live listeners.
    source: IpAddr,
    connector_id: String,
    session_id: String,
    local: SocketAddr,
    remote: SocketAddr,
    sequence: u64,
    /// Records that are written only if a command is refused.
    held: Vec<Record>,
    close_reason: &'static str,
}

impl Transcript {
    /// Records the start of the connection. Its end is recorded when the transcript is dropped.
    #[must_use]
    pub fn begin(
        log: ProtocolLog,
        level: Option<TranscriptLevel>,
        connector_id: String,
        session_id: String,
        local: SocketAddr,
        remote: SocketAddr,
    ) -> Self {
        let mut this = Self {
            log,
            configured: level,
            level,
            subscriptions: Vec::new(),
            generation: None,
            source: remote.ip(),
            connector_id,
            session_id,
            local,
            remote,
            sequence: 0,
            held: Vec::new(),
            close_reason: "",
        };
        this.add(Event::Connect, String::new, String::new());
        this
    }

    /// Whether the log or a live listener needs records. Cheap enough to be called for every line.
    pub fn is_wanted(&mut self) -> bool {
        let generation = self.log.live.generation();
        if self.generation != Some(generation) {
            self.generation = Some(generation);
            self.subscriptions = self.log.live.subscriptions_for(self.source);
        }
        self.level.is_some() || !self.subscriptions.is_empty()
    }

    /// The name of the connector.
    #[must_use]
    pub fn connector(&self) -> &str {
        self.connector_id.split_once('\\').map_or("", |(_, name)| name)
    }

    /// Applies a changed level of the connector: a session may be open for days. Returns whether logging begins here.
    pub fn set_level(&mut self, configured: Option<TranscriptLevel>) -> bool {
        let begins = self.level.is_none() && configured.is_some();
        if configured == self.configured {
            return false;
        }
        self.configured = configured;
        match configured {
            Some(TranscriptLevel::Verbose) => self.write_all(),
            _ => (self.level, self.held) = (configured, Vec::new()),
        }
        begins
    }

    /// The session continues for another device (XCLIENT): its live listeners apply from now on.
    pub fn set_source(&mut self, source: IpAddr) {
        self.source = source;
        self.generation = None;
    }

    /// Records information about the session.
    pub fn note(&mut self, data: &str, context: &str) {
        self.add(Event::Information, || printable(data.as_bytes()), context.to_owned());
    }

    /// Records a line from the device. The caller has masked its secrets.
    pub fn received(&mut self, line: &[u8]) {
        self.add(Event::Receive, || printable(&line[..line.len().min(LINE_MAX)]), String::new());
    }

    /// Records replies to the device, a record for each line.
    pub fn sent(&mut self, bytes: &[u8]) {
        if !self.is_wanted() {
            return;
        }
        for line in bytes.split(|byte| *byte == b'\n') {
            let line = line.strip_suffix(b"\r").unwrap_or(line);
            if line.is_empty() {
                continue;
            }
            // Challenges depend on the secret in some mechanisms.
            let shown = if line.starts_with(b"334") { b"334 *".as_slice() } else { line };
            if matches!(line.first(), Some(b'4' | b'5')) && self.level.is_some() {
                self.write_all();
            }
            self.add(Event::Send, || printable(&shown[..shown.len().min(LINE_MAX)]), String::new());
        }
    }

    /// Sets the reason that is recorded at the end.
    pub fn close(&mut self, reason: &'static str) {
        self.close_reason = reason;
    }

    /// Writes the records that were held, and all that follow.
    fn write_all(&mut self) {
        self.level = Some(TranscriptLevel::Verbose);
        for record in std::mem::take(&mut self.held) {
            self.log.record(record);
        }
    }

    fn add(&mut self, event: Event, data: impl FnOnce() -> String, context: String) {
        if !self.is_wanted() {
            return;
        }
        let record = Record {
            at_ms: now_ms(),
            connector_id: self.connector_id.clone(),
            session_id: self.session_id.clone(),
            sequence: self.sequence,
            local: self.local,
            remote: self.remote,
            event,
            data: data(),
            context,
        };
        self.sequence += 1;
        self.subscriptions.iter().for_each(|one| one.send(record.clone()));
        match self.level {
            None => {}
            Some(TranscriptLevel::Verbose) => self.log.record(record),
            Some(TranscriptLevel::Errors) => {
                if self.held.len() >= HELD_MAX {
                    self.held.remove(HELD_MAX / 2);
                }
                self.held.push(record);
            }
        }
    }
}

impl Drop for Transcript {
    fn drop(&mut self) {
        let reason = self.close_reason.to_owned();
        self.add(Event::Disconnect, String::new, reason);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use tokio::sync::mpsc::{Receiver, channel};

    use super::*;
    use crate::records::protocol_log::{LiveLine, LiveLog};

    #[tokio::test]
    async fn live_listener_gets_a_session_that_is_not_logged() {
        let (records, mut waiting) = channel(1000);
        let live = LiveLog::default();
        let log = ProtocolLog { records, live: live.clone() };
        let (local, remote) = ("127.0.0.1:25".parse().unwrap(), "127.0.31.7:5000".parse().unwrap());
        let mut transcript = Transcript::begin(log, None, "n1\\printers".into(), "0A1B".into(), local, remote);
        transcript.sent(b"220 hello\r\n");
        assert!(!transcript.is_wanted());
        let other = live.listen(|ip| ip == IpAddr::from([127, 0, 31, 8])).unwrap();
        assert!(!transcript.is_wanted());
        let mut listener = live.listen(|ip| ip == IpAddr::from([127, 0, 31, 7])).unwrap();
        assert!(transcript.is_wanted());
        transcript.received(b"EHLO device");
        transcript.set_source([127, 0, 31, 8].into());
        drop(other);
        assert!(!transcript.is_wanted());
        transcript.set_source([127, 0, 31, 7].into());
        drop(transcript);
        let mut received = Vec::new();
        for _ in 0..2 {
            if let LiveLine::Record(record) = listener.next().await {
                received.push((record.event, record.data));
            }
        }
        assert_eq!(received, [(Event::Receive, "EHLO device".to_owned()), (Event::Disconnect, String::new())]);
        assert_eq!(written(&mut waiting), []);
    }

    fn begin(level: TranscriptLevel) -> (Transcript, Receiver<Record>) {
        let (records, waiting) = channel(1000);
        let (local, remote) = ("127.0.0.1:25".parse().unwrap(), "127.0.31.7:5000".parse().unwrap());
        let log = ProtocolLog { records, live: LiveLog::default() };
        (Transcript::begin(log, Some(level), "n1\\printers".into(), "0A1B".into(), local, remote), waiting)
    }

    fn written(waiting: &mut Receiver<Record>) -> Vec<(u64, Event, String)> {
        std::iter::from_fn(|| waiting.try_recv().ok())
            .map(|record| (record.sequence, record.event, record.data))
            .collect()
    }

    #[test]
    fn level_errors_logs_only_sessions_with_a_refusal() {
        let (mut good, mut waiting) = begin(TranscriptLevel::Errors);
        good.sent(b"220 hello\r\n");
        good.received(b"QUIT");
        drop(good);
        assert_eq!(written(&mut waiting), []);

        let (mut refused, mut waiting) = begin(TranscriptLevel::Errors);
        refused.sent(b"220 hello\r\n");
        refused.received(b"NOSUCH");
        refused.sent(b"500 5.3.3 Unrecognized command\r\n");
        drop(refused);
        let events: Vec<_> = written(&mut waiting).into_iter().map(|(sequence, event, _)| (sequence, event)).collect();
        let expected = [Event::Connect, Event::Send, Event::Receive, Event::Send, Event::Disconnect];
        assert_eq!(events, (0..).zip(expected).collect::<Vec<_>>());
    }

    #[test]
    fn changed_level_applies_to_open_sessions() {
        let (mut transcript, mut waiting) = begin(TranscriptLevel::Errors);
        transcript.received(b"EHLO a");
        transcript.set_level(Some(TranscriptLevel::Verbose));
        transcript.received(b"EHLO b");
        transcript.set_level(None);
        transcript.received(b"EHLO c");
        transcript.sent(b"550 no\r\n");
        drop(transcript);
        let data: Vec<String> = written(&mut waiting).into_iter().map(|(_, _, data)| data).collect();
        assert_eq!(data, ["", "EHLO a", "EHLO b"]);
    }

    #[test]
    fn held_records_are_limited() {
        let (mut transcript, mut waiting) = begin(TranscriptLevel::Errors);
        for _ in 0..5000 {
            transcript.received(b"NOOP");
        }
        transcript.sent(b"421 4.7.0 enough\r\n");
        assert!(written(&mut waiting).len() <= HELD_MAX + 1);
    }

    #[test]
    fn reply_lines_are_records_and_challenges_masked() {
        let (mut transcript, mut waiting) = begin(TranscriptLevel::Verbose);
        transcript.sent(b"250-one\r\n250 two\r\n334 cj1zZWNyZXQ=\r\n");
        let data: Vec<String> = written(&mut waiting).into_iter().map(|(_, _, data)| data).collect();
        assert_eq!(data, ["", "250-one", "250 two", "334 *"]);
    }
}
