//! The usage file: one JSON array per line, where a later line replaces an earlier one with the same key. Changes are
//! appended, and the file is rewritten when it has grown too long. Invalid lines are skipped.

use std::fs::{File, OpenOptions};
use std::io::{BufRead, BufReader, Result, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::sync::Arc;

use posthouse_policy::connector::RemoteIpRange;
use posthouse_runtime::durable_file::{self, Access};
use posthouse_smtp::smtp::Leniency;

use super::{Usage, UsageKey};

/// The first line, before the time at which counting began.
const HEADER: &str = "posthouse-usage 1 ";
/// The file is rewritten when it has this many lines more than two per key.
const SPARE_LINES_MAX: usize = 10_000;
/// Longer lines are invalid: names have limits.
const LINE_MAX: usize = 4096;

/// One line: a key and its use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct UsageRecord {
    pub(super) key: UsageKey,
    pub(super) usage: Usage,
}

pub(super) struct UsageFile {
    path: PathBuf,
    since_ms: i64,
    lines: usize,
    open: Option<File>,
    /// The last write failed, and that was logged.
    is_failing: bool,
}

impl UsageRecord {
    fn line(&self) -> String {
        let Usage { first_secs, last_secs, count } = self.usage;
        let object = match &self.key {
            UsageKey::Connector(name) => serde_json::json!(["c", name, "", first_secs, last_secs, count]),
            UsageKey::Range(name, range) => {
                serde_json::json!(["r", name, range.to_string(), first_secs, last_secs, count])
            }
            UsageKey::Credential(user) => serde_json::json!(["u", user, "", first_secs, last_secs, count]),
            UsageKey::Leniency(name, leniency, source) => {
                serde_json::json!(["l", name, format!("{} {source}", leniency.as_str()), first_secs, last_secs, count])
            }
        };
        format!("{object}\n")
    }

    fn parse(text: &[u8]) -> Option<Self> {
        let (kind, name, range, first_secs, last_secs, count) =
            serde_json::from_slice::<(String, Arc<str>, String, u32, u32, u64)>(text).ok()?;
        let key = match kind.as_str() {
            "c" => UsageKey::Connector(name),
            "r" => UsageKey::Range(name, range.parse::<RemoteIpRange>().ok()?),
            "u" => UsageKey::Credential(name),
            "l" => {
                let (leniency, source) = range.split_once(' ')?;
                UsageKey::Leniency(name, Leniency::find(leniency)?, source.parse().ok()?)
            }
            _ => return None,
        };
        Some(Self { key, usage: Usage { first_secs, last_secs, count } })
    }
}

impl UsageFile {
    /// Passes the records of the file to `load`. A file that is invalid or cannot be read is replaced by a new one.
    pub(super) fn open(path: PathBuf, now_ms: i64, mut load: impl FnMut(UsageRecord)) -> Self {
        let mut file = Self { path, since_ms: now_ms, lines: usize::MAX, open: None, is_failing: false };
        match file.read(&mut load) {
            Ok((Some(since_ms), lines, invalid)) => {
                (file.since_ms, file.lines) = (since_ms, lines);
                if invalid > 0 {
                    let path = file.path.display();
                    tracing::warn!(%path, lost = invalid, "the usage file has invalid lines");
                }
            }
            Ok((None, ..)) => {
                tracing::warn!(path = %file.path.display(), "the usage file is invalid, starting a new one")
            }
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            Err(error) => {
                tracing::error!(%error, path = %file.path.display(), "the usage file cannot be read, starting a new one");
            }
        }
        file
    }

    /// Returns the time at which counting began (`None` if the header is invalid), all lines, and the invalid ones.
    pub(super) fn read(&self, load: &mut impl FnMut(UsageRecord)) -> Result<(Option<i64>, usize, usize)> {
        let mut reader = BufReader::new(File::open(&self.path)?);
        let (mut text, mut lines, mut invalid) = (Vec::new(), 0, 0);
        let mut since_ms = None;
        while read_line(&mut reader, &mut text)? {
            match since_ms {
                None => {
                    let since =
                        std::str::from_utf8(&text).ok().and_then(|text| text.strip_prefix(HEADER)?.parse().ok());
                    let Some(since) = since else { return Ok((None, 0, 0)) };
                    since_ms = Some(since);
                }
                // `append` begins a new line after each start.
                Some(_) if text.is_empty() => {}
                Some(_) => match UsageRecord::parse(&text) {
                    Some(record) => load(record),
                    None => invalid += 1,
                },
            }
            lines += 1;
        }
        Ok((since_ms, lines, invalid))
    }

    /// When counting began, in unix milliseconds.
    pub(super) fn since_ms(&self) -> i64 {
        self.since_ms
    }

    pub(super) fn append(&mut self, records: &[UsageRecord]) -> Result<()> {
        if records.is_empty() {
            return Ok(());
        }
        let was_open = self.open.is_some();
        let file = match &mut self.open {
            Some(file) => file,
            None => self.open.insert(OpenOptions::new().create(true).append(true).mode(0o600).open(&self.path)?),
        };
        let mut text = String::new();
        if file.metadata()?.len() == 0 {
            text = format!("{HEADER}{}\n", self.since_ms);
            self.lines = 1;
        } else if !was_open {
            // The last line may be incomplete: begin a new one.
            text.push('\n');
        }
        records.iter().for_each(|record| text.push_str(&record.line()));
        let written = file.write_all(text.as_bytes());
        if written.is_err() {
            // Open it again for the next write, which then begins a new line.
            self.open = None;
        }
        self.lines = self.lines.saturating_add(records.len());
        written
    }

    /// Whether too many lines have been replaced by later ones.
    pub(super) fn needs_rewrite(&self, keys: usize) -> bool {
        self.lines > keys.saturating_mul(2).saturating_add(SPARE_LINES_MAX)
    }

    /// Replaces the file. `chunk` returns the next records after a key, in order.
    pub(super) fn rewrite(&mut self, chunk: impl Fn(Option<&UsageKey>) -> Vec<UsageRecord>) -> Result<()> {
        // Also after an error, the open file may be the replaced file.
        self.open = None;
        self.lines = durable_file::replace_with(&self.path, Access::Owner, |file| {
            writeln!(file, "{HEADER}{}", self.since_ms)?;
            let (mut lines, mut after) = (1, None);
            loop {
                let next = chunk(after.as_ref());
                let Some(last) = next.last() else { break };
                after = Some(last.key.clone());
                lines += next.len();
                for record in &next {
                    file.write_all(record.line().as_bytes())?;
                }
            }
            Ok(lines)
        })?;
        Ok(())
    }

    /// Logs the first of several failed writes.
    pub(super) fn log_result(&mut self, result: Result<()>) {
        if let Err(error) = &result
            && !self.is_failing
        {
            let path = self.path.display();
            tracing::error!(%error, %path, "the usage file cannot be written, counting continues in memory");
        }
        self.is_failing = result.is_err();
    }
}

/// Reads a line without its end. A line that is too long is cut, and thereby invalid. Returns false at the end of the
/// file.
fn read_line(reader: &mut impl BufRead, text: &mut Vec<u8>) -> Result<bool> {
    text.clear();
    let mut read = 0;
    loop {
        let buffer = reader.fill_buf()?;
        if buffer.is_empty() {
            return Ok(read > 0);
        }
        let end = buffer.iter().position(|byte| *byte == b'\n');
        let taken = end.map_or(buffer.len(), |end| end + 1);
        if text.len() + taken <= LINE_MAX {
            text.extend_from_slice(&buffer[..end.unwrap_or(taken)]);
        }
        reader.consume(taken);
        read += taken;
        if end.is_some() {
            return Ok(true);
        }
    }
}
