//! Opens the logs, finds out of which kind each is, and passes its lines to the reader of that kind. Files are read in
//! the order of their first lines, because a session or a message can go on in the next file.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use flate2::read::MultiGzDecoder;
use jiff::Timestamp;
use posthouse_client::parse::grouped;
use posthouse_runtime::text_lines::{Line, TEXT_LINE_BYTES_MAX, TextLines, peek};

use super::damage::Damage;
use super::exchange_log::{self, Columns};
use super::iis::{self, IisLog};
use super::inventory::Inventory;
use super::postfix::PostfixLog;
use super::protocol::{self, ProtocolLog};
use super::{syslog, tracking};
use crate::error::{Exit, Failure};

const LOG_FILES_MAX: usize = 100_000;
/// Lines in which the first time of a file is looked for.
const FIRST_LINES: usize = 20;
/// Lines of one record. A quote that is open for longer is damage.
const RECORD_LINES_MAX: u64 = 20;
/// Parts of the names of packed files that may have mail logs.
const PACKED_LOGS: [&str; 12] =
    ["mail", "smtp", "postfix", "syslog", "messages", "msgtrk", "recv", "ex2", ".zip", ".7z", ".tar", ".tgz"];
/// Words of the logs of any mail server.
const MAIL_WORDS: [&str; 5] = ["from=<", "FROM:<", "RCPT", "SMTPSVC", " P=esmtp"];
const KINDS: &str = "give MSGTRK*.LOG and RECV*.LOG as Exchange writes them, the W3C log of IIS, or the log of Postfix";

/// Reads all logs into `inventory`, and returns notes for the report, and whether a client can be missing. `out` is
/// the file that the report will replace.
pub(super) fn read(
    paths: &[PathBuf],
    out: Option<&Path>,
    skips_damaged: bool,
    inventory: &mut Inventory,
) -> Result<(Vec<String>, bool), Failure> {
    let mut files = list(paths)?;
    if let Some(out) = out.and_then(|out| out.canonicalize().ok())
        && files.iter().any(|file| file.path.canonicalize().is_ok_and(|path| path == out) && first_time(file).is_some())
    {
        return Err(Failure::usage("--out names one of the logs", "the log would be replaced", "--out clients.csv"));
    }
    files.sort_by_cached_key(first_time);
    let mut reader = Reader { skips_damaged, ..Reader::default() };
    for file in &files {
        reader.read_file(file, inventory)?;
    }
    if inventory.is_empty() {
        let first = reader.damaged.first.or_else(|| reader.unread.pop()).or(reader.foreign.first);
        return Err(invalid(
            "no line of a mail log was found",
            first.unwrap_or_else(|| "the files have no records".to_owned()),
            KINDS,
        ));
    }
    let year = "Times without a zone are taken as UTC; without a year, in the twelve months before the last change of their file.";
    let lacks_clients = reader.postfix.lacks_clients();
    let notes = [
        lacks_clients.then(|| "The logs have messages, and no line of smtpd, which names their clients.".to_owned()),
        reader.damaged.note("Damaged lines were left out, so a client can be missing"),
        reader.unfinished.note("Files end in the middle of a line, which was left out"),
        reader.foreign.note("Files were left out"),
        reader.postfix.has_assumed_year.then(|| year.to_owned()),
    ];
    reader.postfix.finish(inventory);
    let unread = reader
        .unread
        .iter()
        .map(|file| format!("A file that may be a mail log was left out, so a client can be missing: {file}."));
    Ok((
        unread.chain(notes.into_iter().flatten()).collect(),
        lacks_clients || !reader.unread.is_empty() || reader.damaged.count > 0,
    ))
}

struct LogFile {
    path: PathBuf,
    /// It was not found in a folder, so it must be a log.
    is_named: bool,
}

#[derive(Default)]
struct Reader {
    skips_damaged: bool,
    protocol: ProtocolLog,
    postfix: PostfixLog,
    iis: IisLog,
    damaged: LeftOut,
    unfinished: LeftOut,
    foreign: LeftOut,
    /// Files that may have clients, each with its cause.
    unread: Vec<String>,
}

/// What is known about the file that is being read.
#[derive(Default)]
struct Progress {
    layout: Layout,
    /// The last line `#Log-type`.
    log_type: String,
    /// The day of the last line `#Date`.
    day: String,
    /// A record with a line break in a quoted field, and the number of its first line.
    begun: Option<(u64, String)>,
    has_log_line: bool,
    has_other_line: bool,
    has_syslog_line: bool,
    has_mail_word: bool,
}

#[derive(Default)]
enum Layout {
    #[default]
    Syslog,
    Tracking(Columns),
    Protocol(Columns),
    Iis(Columns),
}

#[derive(Default)]
struct LeftOut {
    count: u64,
    first: Option<String>,
}

impl LeftOut {
    fn add(&mut self, what: impl FnOnce() -> String) {
        self.count += 1;
        self.first.get_or_insert_with(what);
    }

    fn note(&self, what: &str) -> Option<String> {
        self.first.as_ref().map(|first| format!("{what}: {}, first {first}.", grouped(self.count)))
    }
}

/// Why a file is not read to its end.
enum Stop {
    Foreign(String),
    /// It may have clients.
    Unread(String),
    Failed(Failure),
}

impl Reader {
    fn read_file(&mut self, file: &LogFile, inventory: &mut Inventory) -> Result<(), Failure> {
        let name = file.path.display();
        match self.read_lines(&file.path, inventory) {
            Ok(()) => Ok(()),
            Err(Stop::Failed(failure)) => Err(failure),
            Err(Stop::Foreign(cause) | Stop::Unread(cause)) if file.is_named => {
                Err(invalid(format!("\"{name}\" cannot be imported"), cause, KINDS))
            }
            Err(Stop::Unread(cause)) => {
                self.unread.push(format!("{name}: {cause}"));
                Ok(())
            }
            Err(Stop::Foreign(cause)) => {
                self.foreign.add(|| format!("{name}: {cause}"));
                Ok(())
            }
        }
    }

    fn read_lines(&mut self, path: &Path, inventory: &mut Inventory) -> Result<(), Stop> {
        let (mut lines, written) = open(path).map_err(|error| {
            let name = path.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
            match error.kind() {
                io::ErrorKind::Unsupported if PACKED_LOGS.iter().any(|part| name.contains(part)) => {
                    Stop::Unread(error.to_string())
                }
                io::ErrorKind::Unsupported => Stop::Foreign(error.to_string()),
                _ => Stop::Failed(unreadable(path, &error)),
            }
        })?;
        let mut progress = Progress::default();
        loop {
            match lines.next_line() {
                Ok(Some(line)) => self.read_line(path, &line, written, &mut progress, inventory)?,
                Ok(None) => break,
                Err(error) => {
                    self.leave_out(path, lines.count() + 1, &format!("the file cannot be read from here on: {error}"))?;
                    break;
                }
            }
        }
        if let Some((number, _)) = progress.begun {
            self.leave_out(path, number, &Damage::Quote)?;
        }
        if progress.has_other_line && !progress.has_log_line {
            if progress.has_mail_word {
                return Err(Stop::Unread(
                    "it is about mail, but has no line #Fields and no line of Postfix".to_owned(),
                ));
            }
            if !progress.has_syslog_line {
                return Err(Stop::Foreign("it has no line #Fields of Exchange and no line of Postfix".to_owned()));
            }
            // Postfix may have had nothing to log in that week.
            self.foreign.add(|| format!("{}: it has no line of Postfix", path.display()));
        }
        Ok(())
    }

    fn read_line(
        &mut self,
        path: &Path,
        line: &Line<'_>,
        written: Timestamp,
        progress: &mut Progress,
        inventory: &mut Inventory,
    ) -> Result<(), Stop> {
        let (mut number, mut text, joined) = (line.number, &*line.text, &mut String::new());
        if let Some((first, begun)) = progress.begun.take() {
            let is_next_record = exchange_log::leading_time(text).is_some() || text.starts_with("#Software:");
            if is_next_record || number - first > RECORD_LINES_MAX || begun.len() > TEXT_LINE_BYTES_MAX {
                self.leave_out(path, first, &Damage::Quote)?;
            } else {
                *joined = begun + " " + text;
                (number, text) = (first, joined);
            }
        }
        if text.trim().is_empty() || progress.read_header(text)? {
            return Ok(());
        }
        let is_syslog = matches!(progress.layout, Layout::Syslog);
        let read = match &progress.layout {
            _ if line.is_too_long && progress.has_log_line => Err(Damage::TooLong),
            _ if text.contains('\0') && progress.has_log_line => Err(Damage::Binary),
            Layout::Tracking(columns) => columns.record(text).and_then(|record| tracking::read(&record, inventory)),
            Layout::Protocol(columns) => columns.record(text).and_then(|record| self.protocol.read(&record, inventory)),
            Layout::Iis(columns) => self.iis.read(columns, &progress.day, text, inventory),
            // Half of a login is another login.
            Layout::Syslog if line.is_unfinished && text.contains(" sasl_") => Err(Damage::Unfinished),
            Layout::Syslog => self.postfix.read(text, written, inventory).map(|is_of_postfix| {
                progress.has_log_line |= is_of_postfix;
                progress.has_other_line |= !is_of_postfix;
                progress.has_mail_word |= !progress.has_log_line && MAIL_WORDS.iter().any(|word| text.contains(word));
                progress.has_syslog_line = progress.has_syslog_line || syslog::leading_time(text, written).is_some();
            }),
        };
        match read {
            Ok(()) => {}
            // The server was writing this line when the file was copied.
            Err(_) if line.is_unfinished => self.unfinished.add(|| format!("{}, line {number}", path.display())),
            Err(Damage::Quote) if !is_syslog => progress.begun = Some((number, text.to_owned())),
            Err(damage @ (Damage::SyslogTime(_) | Damage::Form)) => {
                self.leave_out(path, number, &damage).map_err(|stop| match stop {
                    Stop::Failed(failure) => Stop::Failed(
                        failure.with_fix("bring the log into that form, or leave single lines out: --skip-damaged"),
                    ),
                    other => other,
                })?
            }
            Err(damage) => self.leave_out(path, number, &damage)?,
        }
        Ok(())
    }

    fn leave_out(&mut self, path: &Path, number: u64, cause: &dyn std::fmt::Display) -> Result<(), Stop> {
        if !self.skips_damaged {
            let message = format!("\"{}\", line {number} cannot be read", path.display());
            let fix = "copy the file from the server again, or leave such lines out: --skip-damaged";
            return Err(Stop::Failed(invalid(message, cause.to_string(), fix)));
        }
        self.damaged.add(|| format!("{}, line {number}: {cause}", path.display()));
        Ok(())
    }
}

impl Progress {
    /// Returns whether the line is one of a header.
    fn read_header(&mut self, line: &str) -> Result<bool, Stop> {
        if let Some(log_type) = line.strip_prefix("#Log-type:") {
            self.log_type = log_type.trim_matches([' ', ',']).chars().take(80).collect();
        } else if let Some(time) = line.strip_prefix("#Date:") {
            self.day = time.trim().chars().take("2026-12-09".len()).collect();
        } else if let Some(columns) = Columns::parse(line).filter(|_| !line.contains(',')) {
            if let Some(column) = columns.lacks(&iis::COLUMNS) {
                return Err(Stop::Unread(format!(
                    "it is a log of IIS without the column {column}; switch on {}",
                    iis::COLUMNS.join(", ")
                )));
            }
            (self.layout, self.has_log_line) = (Layout::Iis(columns), true);
        } else if let Some(columns) = Columns::parse(line) {
            let (log_type, is_tracking) = (std::mem::take(&mut self.log_type), columns.lacks(&["event-id"]).is_none());
            let lacks = columns.lacks(if is_tracking { &tracking::COLUMNS } else { &protocol::COLUMNS });
            // The logs of POP3 and of sending have similar columns.
            if !is_tracking && !log_type.is_empty() && !log_type.contains("SMTP Receive") {
                return Err(Stop::Foreign(format!("its type is \"{log_type}\"")));
            }
            if let Some(column) = lacks {
                return Err(Stop::Unread(format!("its line #Fields has no column {column}")));
            }
            self.layout = if is_tracking { Layout::Tracking(columns) } else { Layout::Protocol(columns) };
            self.has_log_line = true;
        } else if !self.has_log_line && line.contains("EventId") && line.contains("Source") {
            return Err(Stop::Unread(
                "it is an export of Get-MessageTrackingLog, whose times depend on the language of Windows; copy the \
                 files in (Get-TransportService).MessageTrackingLogPath"
                    .to_owned(),
            ));
        } else {
            return Ok(line.starts_with('#'));
        }
        Ok(true)
    }
}

/// The files, with those in folders.
fn list(paths: &[PathBuf]) -> Result<Vec<LogFile>, Failure> {
    let (mut files, mut folders) = (Vec::new(), BTreeSet::new());
    let mut waiting: Vec<LogFile> =
        paths.iter().rev().map(|path| LogFile { path: path.clone(), is_named: true }).collect();
    while let Some(file) = waiting.pop() {
        let failed = |error: io::Error| unreadable(&file.path, &error);
        if !file.path.is_dir() {
            // Reading a socket or a pipe in a folder would never end.
            files.extend((file.is_named || file.path.is_file()).then_some(file));
        } else if folders.insert(file.path.canonicalize().map_err(failed)?) {
            let entries = fs::read_dir(&file.path).map_err(failed)?.take(LOG_FILES_MAX + 1);
            let paths = entries.map(|entry| Ok(entry?.path())).collect::<io::Result<BTreeSet<_>>>().map_err(failed)?;
            waiting.extend(paths.into_iter().rev().map(|path| LogFile { path, is_named: false }));
        }
        if files.len() + folders.len() + waiting.len() > LOG_FILES_MAX {
            let cause = format!("the limit is {}", grouped(LOG_FILES_MAX as u64));
            return Err(invalid(
                "there are too many files",
                cause,
                "name only the folders MessageTracking and SmtpReceive",
            ));
        }
    }
    Ok(files)
}

/// `None` for a file without one, and for a pipe, which can be read only once.
fn first_time(file: &LogFile) -> Option<Timestamp> {
    let (mut lines, written) = file.path.is_file().then(|| open(&file.path).ok())??;
    (0..FIRST_LINES).find_map(|_| {
        let text = lines.next_line().ok()??.text;
        let text = syslog::of_docker(&text).map_or(text, Into::into);
        exchange_log::leading_time(&text).or_else(|| Some(syslog::leading_time(&text, written)?.0))
    })
}

/// The lines of a file, and when it was last changed.
fn open(path: &Path) -> io::Result<(TextLines, Timestamp)> {
    let (source, written): (Box<dyn Read>, _) = if path == Path::new("-") {
        (Box::new(io::stdin()), None)
    } else {
        let file = File::open(path)?;
        let written = file.metadata()?.modified().ok().and_then(|time| Timestamp::try_from(time).ok());
        (Box::new(file), written)
    };
    let (first, source) = peek(source, 4)?;
    let packed = |how: &str| {
        Err(io::Error::new(io::ErrorKind::Unsupported, format!("only gzip is unpacked here; use {how} first")))
    };
    let source = match first.as_slice() {
        [0x1f, 0x8b, ..] => Box::new(MultiGzDecoder::new(source)),
        b"PK\x03\x04" => return packed("unzip"),
        b"\xfd7zX" => return packed("unxz"),
        b"\x28\xb5\x2f\xfd" => return packed("unzstd"),
        b"7z\xbc\xaf" => return packed("7z"),
        [b'B', b'Z', b'h', _] => return packed("bunzip2"),
        _ => source,
    };
    // The header of a member of a tar file would hide its first line.
    let (first, source) = peek(source, 262)?;
    if first.get(257..) == Some(b"ustar") {
        return packed("tar -xf");
    }
    Ok((TextLines::new(source), written.unwrap_or_else(Timestamp::now)))
}

fn unreadable(path: &Path, error: &io::Error) -> Failure {
    invalid(format!("\"{}\" cannot be read", path.display()), error.to_string(), KINDS)
}

fn invalid(message: impl Into<String>, cause: impl Into<String>, fix: &str) -> Failure {
    Failure::new(Exit::Invalid, "PH-IMPORT-002", message, cause, fix)
}
