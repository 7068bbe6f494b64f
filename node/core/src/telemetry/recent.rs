//! The latest log lines of this process in memory, for `posthousectl log`, which shows several nodes at once. The
//! complete log is where `[log] output` says.

use std::collections::VecDeque;
use std::io::{Result, Write};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use serde_json::{Map, Value};
use tracing_subscriber::fmt::MakeWriter;

use super::sender::LogSender;

/// Bytes kept at most: some thousands of lines.
const BYTES_MAX: usize = 2 * 1024 * 1024;
/// Longer lines are not kept.
const LINE_MAX: usize = 16 * 1024;

static RECENT: RecentLog = RecentLog::new();

/// Log lines, numbered from the start of the process.
#[derive(Debug)]
pub struct RecentLog(Mutex<Lines>);

#[derive(Debug)]
struct Lines {
    kept: VecDeque<Arc<[u8]>>,
    bytes: usize,
    /// The number of the next line.
    next: u64,
}

/// One line: an object with `timestamp`, `level`, `message`, `target` and the line's own fields.
pub type LogLine = Map<String, Value>;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct RecentLines {
    /// The matching lines, in order.
    pub lines: Vec<LogLine>,
    /// The number from which to continue.
    pub next: u64,
    /// Lines that were dropped before they could be read.
    pub lost: u64,
}

/// The latest log lines of this process.
#[must_use]
pub fn recent_log() -> &'static RecentLog {
    &RECENT
}

impl RecentLog {
    const fn new() -> Self {
        Self(Mutex::new(Lines { kept: VecDeque::new(), bytes: 0, next: 0 }))
    }

    fn push(&self, line: &[u8]) {
        let mut lines = self.lock();
        lines.next += 1;
        // An empty line takes the place of one that is too long: numbers have no gaps.
        let line: Arc<[u8]> = if line.len() > LINE_MAX { Arc::default() } else { line.into() };
        lines.bytes += line.len();
        lines.kept.push_back(line);
        while lines.bytes > BYTES_MAX
            && let Some(oldest) = lines.kept.pop_front()
        {
            lines.bytes -= oldest.len();
        }
    }

    /// The latest `limit` lines that match. Takes milliseconds: every line is parsed.
    #[must_use]
    pub fn newest(&self, limit: usize, matches: impl Fn(&LogLine) -> bool) -> RecentLines {
        let (kept, next) = self.kept_from(0);
        let found = kept.iter().rev().filter_map(|line| parse(line)).filter(matches);
        let mut lines: Vec<LogLine> = found.take(limit).collect();
        lines.reverse();
        RecentLines { lines, next, lost: 0 }
    }

    /// The next `limit` matching lines from number `from` on.
    #[must_use]
    pub fn after(&self, from: u64, limit: usize, matches: impl Fn(&LogLine) -> bool) -> RecentLines {
        let (kept, end) = self.kept_from(from);
        let first = end.saturating_sub(kept.len() as u64);
        let mut read = RecentLines { lines: Vec::new(), next: first, lost: first.saturating_sub(from) };
        for line in &kept {
            if read.lines.len() >= limit {
                return read;
            }
            read.next += 1;
            read.lines.extend(parse(line).filter(&matches));
        }
        read
    }

    /// The kept lines from a number on, and the number of the next line.
    fn kept_from(&self, number: u64) -> (Vec<Arc<[u8]>>, u64) {
        let lines = self.lock();
        let first = lines.next - lines.kept.len() as u64;
        let skipped = usize::try_from(number.saturating_sub(first)).unwrap_or(usize::MAX);
        (lines.kept.iter().skip(skipped).cloned().collect(), lines.next)
    }

    fn lock(&self) -> MutexGuard<'_, Lines> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn parse(line: &[u8]) -> Option<LogLine> {
    serde_json::from_slice(line).ok()
}

/// Keeps each line, and passes it on.
#[derive(Clone, Copy, Debug)]
pub(super) struct RecentWriter {
    pub(super) to_stdout: bool,
    pub(super) sender: Option<&'static LogSender>,
}

impl Write for RecentWriter {
    /// Gets one complete line: the subscriber formats it before it writes.
    fn write(&mut self, line: &[u8]) -> Result<usize> {
        RECENT.push(line);
        if let Some(sender) = self.sender {
            sender.push(line);
        }
        if self.to_stdout {
            std::io::stdout().lock().write_all(line)?;
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> Result<()> {
        if self.to_stdout { std::io::stdout().flush() } else { Ok(()) }
    }
}

impl MakeWriter<'_> for RecentWriter {
    type Writer = Self;

    fn make_writer(&self) -> Self {
        *self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log(count: u64) -> RecentLog {
        let log = RecentLog::new();
        (0..count).for_each(|number| log.push(format!("{{\"n\":{number},\"odd\":{}}}\n", number % 2 == 1).as_bytes()));
        log
    }

    fn numbers(read: &RecentLines) -> Vec<u64> {
        read.lines.iter().filter_map(|line| line.get("n")?.as_u64()).collect()
    }

    #[test]
    fn latest_lines_are_read_and_then_new_ones() {
        let log = log(10);
        let odd = |line: &LogLine| line.get("odd") == Some(&Value::Bool(true));
        let read = log.newest(3, odd);
        assert_eq!((numbers(&read), read.next, read.lost), (vec![5, 7, 9], 10, 0));
        assert_eq!(log.after(read.next, 9, odd), RecentLines { next: 10, ..RecentLines::default() });
        log.push(b"{\"n\":10}\n");
        log.push(b"not an object\n");
        log.push(b"{\"n\":12}\n");
        let first = log.after(10, 1, |_| true);
        assert_eq!((numbers(&first), first.next), (vec![10], 11), "no more than asked for");
        assert_eq!(numbers(&log.after(first.next, 9, |_| true)), [12]);
    }

    #[test]
    fn kept_lines_are_limited_and_lost_ones_counted() {
        let log = log(200_000);
        log.push(&[b' '; LINE_MAX + 1]);
        assert!(log.lock().bytes <= BYTES_MAX);
        let kept = log.lock().kept.len() as u64;
        let read = log.after(5, usize::MAX, |_| true);
        assert_eq!((read.next, read.lost), (200_001, 200_001 - kept - 5));
        assert_eq!(read.lines.len() as u64, kept - 1, "the long line is not kept");
        // A number from before a restart.
        assert_eq!(log.after(u64::MAX, 1, |_| true).lines, []);
    }
}
