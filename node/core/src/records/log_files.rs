//! Log files that are rotated: a new one each day, and when one is full. Old files are deleted by age and total size.

use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{BufWriter, Result, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use posthouse_runtime::clock::{now_ms, rfc3339};

/// Where files are written, and how many are kept.
pub struct LogFileSettings {
    /// Created with the first line.
    pub directory: PathBuf,
    /// Beginning of the files' names.
    pub prefix: &'static str,
    /// End of the files' names, without its dot.
    pub suffix: &'static str,
    /// First lines of each file.
    pub header: fn(i64) -> String,
    /// A larger file is followed by a new one.
    pub max_file_bytes: u64,
    /// The oldest files are deleted if all together are larger.
    pub max_directory_bytes: u64,
    /// Older files are deleted.
    pub max_age: Duration,
}

/// Writes lines to the newest file.
pub struct LogFiles {
    pub settings: LogFileSettings,
    open: Option<OpenFile>,
    /// The day of the last check for old files, in days since the epoch.
    cleaned_day: i64,
}

struct OpenFile {
    file: BufWriter<File>,
    bytes: u64,
    day: String,
}

/// A file that was written.
#[derive(Debug)]
pub struct LogFile {
    /// Day and number.
    position: (String, u64),
    pub modified: SystemTime,
    pub path: PathBuf,
    pub bytes: u64,
}

impl LogFiles {
    #[must_use]
    pub fn new(settings: LogFileSettings) -> Self {
        Self { settings, open: None, cleaned_day: 0 }
    }

    /// Writes a line, which ends with its line end. After an error the next one goes to a new file.
    ///
    /// # Errors
    /// When the disk fails.
    pub fn write(&mut self, at_ms: i64, line: &[u8]) -> Result<()> {
        let result = self.try_write(at_ms, line);
        if result.is_err() {
            self.open = None;
        }
        result
    }

    fn try_write(&mut self, at_ms: i64, line: &[u8]) -> Result<()> {
        let day = day(at_ms);
        let is_full = self.open.as_ref().is_some_and(|open| open.bytes >= self.settings.max_file_bytes);
        if is_full || self.open.as_ref().is_none_or(|open| open.day != day) {
            self.flush()?;
            self.open = None;
            self.open = Some(self.create_file(day)?);
            self.clean_up();
        }
        let Some(open) = &mut self.open else { return Ok(()) };
        open.bytes += line.len() as u64;
        open.file.write_all(line)
    }

    /// Hands all lines to the operating system.
    ///
    /// # Errors
    /// When the disk fails.
    pub fn flush(&mut self) -> Result<()> {
        let result = self.open.as_mut().map_or(Ok(()), |open| open.file.flush());
        if result.is_err() {
            self.open = None;
        }
        result
    }

    /// Creates the next file of a day.
    fn create_file(&self, day: String) -> Result<OpenFile> {
        let LogFileSettings { directory, prefix, suffix, header, .. } = &self.settings;
        DirBuilder::new().recursive(true).mode(0o750).create(directory)?;
        // Numbers are not reused, so that names sort by age.
        let mut number =
            self.files().iter().filter(|file| file.position.0 == day).map(|file| file.position.1).max().unwrap_or(0)
                + 1;
        let file = loop {
            let path = directory.join(format!("{prefix}{day}-{number:04}.{suffix}"));
            // The log shows who writes to whom: not readable for all users.
            match OpenOptions::new().write(true).create_new(true).mode(0o640).open(&path) {
                Ok(file) => break file,
                Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => number += 1,
                Err(error) => return Err(error),
            }
        };
        let header = header(now_ms());
        let mut open = OpenFile { file: BufWriter::new(file), bytes: header.len() as u64, day };
        open.file.write_all(header.as_bytes())?;
        Ok(open)
    }

    /// Deletes old files once a day, also if no line is written.
    pub fn clean_up_daily(&mut self, now_ms: i64) {
        let day = now_ms.div_euclid(24 * 60 * 60 * 1000);
        if day != self.cleaned_day {
            self.cleaned_day = day;
            let _ = self.flush();
            self.open = None;
            self.clean_up();
        }
    }

    /// Deletes files that are too old, and the oldest ones if all together are too large. Keeps the open file.
    fn clean_up(&self) {
        let files = self.files();
        let mut all: u64 = files.iter().map(|file| file.bytes).sum();
        let closed = files.len().saturating_sub(usize::from(self.open.is_some()));
        for file in files.into_iter().take(closed) {
            let is_old = file.modified.elapsed().is_ok_and(|age| age > self.settings.max_age);
            if is_old || all > self.settings.max_directory_bytes {
                match std::fs::remove_file(&file.path) {
                    Ok(()) => all = all.saturating_sub(file.bytes),
                    Err(error) => {
                        tracing::warn!(%error, path = %file.path.display(), "an old log file cannot be deleted")
                    }
                }
            }
        }
    }

    /// All files, oldest first.
    #[must_use]
    pub fn files(&self) -> Vec<LogFile> {
        files(&self.settings.directory, self.settings.prefix)
    }
}

/// The files in a directory whose names begin with `prefix`, oldest first.
#[must_use]
pub fn files(directory: &std::path::Path, prefix: &str) -> Vec<LogFile> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let ours = entries.filter_map(|entry| {
        let position = parse_name(entry.file_name().to_str()?, prefix)?;
        let metadata = entry.metadata().ok()?;
        Some(LogFile { position, modified: metadata.modified().ok()?, path: entry.path(), bytes: metadata.len() })
    });
    let mut files: Vec<_> = ours.collect();
    files.sort_by(|a, b| a.position.cmp(&b.position));
    files
}

/// Day and number from the name of a log file.
fn parse_name(name: &str, prefix: &str) -> Option<(String, u64)> {
    let (stem, _) = name.strip_prefix(prefix)?.split_once('.')?;
    let (day, number) = stem.split_once('-')?;
    Some((day.to_owned(), number.parse().ok()?))
}

/// `yyyymmdd` in UTC.
fn day(at_ms: i64) -> String {
    rfc3339(at_ms).chars().take(10).filter(|character| *character != '-').collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const AT_MS: i64 = 1_481_678_254_808;

    fn log(dir: &std::path::Path) -> LogFiles {
        LogFiles::new(LogFileSettings {
            directory: dir.join("log"),
            prefix: "RECV",
            suffix: "log",
            header: |_| "#Version: 1\r\n".to_owned(),
            max_file_bytes: 2000,
            max_directory_bytes: 6000,
            max_age: Duration::from_secs(3600),
        })
    }

    #[test]
    fn files_are_rotated_and_the_oldest_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let mut log = log(dir.path());
        (0..200).for_each(|number| log.write(AT_MS, format!("{number:0100}\r\n").as_bytes()).unwrap());
        log.flush().unwrap();
        let files = log.files();
        let bytes: u64 = files.iter().map(|file| file.bytes).sum();
        assert!(bytes <= 6000 + 2200, "{bytes}");
        assert!(files[0].position.1 > 1, "numbers are not reused: {:?}", files[0].path);
        for LogFile { path, bytes, .. } in &files {
            let text = std::fs::read_to_string(path).unwrap();
            assert!(path.file_name().unwrap().to_str().unwrap().starts_with("RECV20161214-"), "{path:?}");
            assert!(text.starts_with("#Version: 1\r\n") && *bytes < 2200, "{bytes}: {text}");
        }
        let last = std::fs::read_to_string(&files.last().unwrap().path).unwrap();
        assert!(last.ends_with("199\r\n"), "the newest line is there: {last}");
    }

    #[test]
    fn old_files_are_deleted_daily() {
        const DAY_MS: i64 = 24 * 60 * 60 * 1000;
        let dir = tempfile::tempdir().unwrap();
        let mut log = log(dir.path());
        (0..3).for_each(|day| log.write(AT_MS + day * DAY_MS, b"\r\n").unwrap());
        let names = |log: &LogFiles| -> Vec<String> {
            log.files().iter().map(|file| file.path.file_name().unwrap().to_string_lossy().into_owned()).collect()
        };
        assert_eq!(names(&log), ["RECV20161214-0001.log", "RECV20161215-0001.log", "RECV20161216-0001.log"]);
        log.clean_up_daily(DAY_MS);
        assert_eq!(names(&log).len(), 3, "no file is old");
        for file in &log.files()[..2] {
            let two_hours_ago = file.modified - Duration::from_secs(7200);
            OpenOptions::new().append(true).open(&file.path).unwrap().set_modified(two_hours_ago).unwrap();
        }
        log.clean_up_daily(2 * DAY_MS - 1);
        assert_eq!(names(&log).len(), 3, "checked today already");
        log.clean_up_daily(2 * DAY_MS);
        assert_eq!(names(&log), ["RECV20161216-0001.log"]);
    }

    #[test]
    fn a_failed_disk_is_tried_again() {
        let dir = tempfile::tempdir().unwrap();
        let mut log = log(dir.path());
        std::fs::write(dir.path().join("log"), "in the way").unwrap();
        assert!(log.write(AT_MS, b"lost\r\n").is_err());
        std::fs::remove_file(dir.path().join("log")).unwrap();
        log.write(AT_MS, b"kept\r\n").unwrap();
        log.flush().unwrap();
        assert_eq!(log.files().len(), 1);
    }
}
