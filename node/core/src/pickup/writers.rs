//! Finds out whether a program is still writing a file. .NET and CDO write under the final name, and may pause for long.
//!
//! Three signs count: the kernel's events about the folder (inotify), a lock on the file, and content that ends too
//! early. Events show every writer on this machine, Samba included, whichever user it is. They show no writer on another
//! machine of a network file system, and none that opened the file before this node started.

use std::collections::HashMap;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use mail_parser::{Message, MessageParser};
use memchr::memmem;
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
use rustix::fs::{FlockOperation, flock};
use rustix::process::{Flock, FlockType, fcntl_getlk};

/// A file is complete when it has not changed for this long...
pub(super) const UNCHANGED_MIN: Duration = Duration::from_secs(2);
/// ...or this long if it was not seen closed: NFS caches attributes, and writers cache data.
const UNSEEN_MIN: Duration = Duration::from_secs(10);
/// A script may open the file again for each part.
const CLOSED_UNFINISHED_MIN: Duration = Duration::from_secs(60);
/// Some programs never write the closing boundary, so such a file is sent in the end.
const UNFINISHED_MIN: Duration = Duration::from_secs(600);
/// Files whose events are remembered. Others count as not seen.
const FILES_MAX: usize = 50_000;
/// Events that are read at a time.
const EVENTS_MAX: usize = 100_000;
/// Bytes that are read at each end of a file.
const END_BYTES: u64 = 64 * 1024;

/// What the events show of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Writer {
    Open,
    Closed,
    Unseen,
}

/// Follows the events of one folder.
#[derive(Debug, Default)]
pub(super) struct Writers {
    events: Option<OwnedFd>,
    files: HashMap<OsString, Handles>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Handles {
    open: u32,
    /// Written since it was last closed by a writer.
    is_written: bool,
    /// Closed by a writer, or moved here.
    was_closed: bool,
}

impl Writers {
    /// Reads the events so far. Without them, as beyond the kernel's limit of watches, all files count as not seen.
    pub(super) fn update(&mut self, directory: &Path) {
        if self.events.is_none() {
            self.events = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK).ok();
        }
        let Some(events) = &self.events else { return };
        let kinds = WatchFlags::OPEN | WatchFlags::CLOSE | WatchFlags::MODIFY | WatchFlags::MOVE | WatchFlags::DELETE;
        // Each time, because the folder may have been made anew or mounted.
        let _ = inotify::add_watch(events, directory, kinds);
        let mut buffer = [MaybeUninit::uninit(); 16 * 1024];
        let (mut reader, mut moved) = (inotify::Reader::new(events, &mut buffer), None);
        for _ in 0..EVENTS_MAX {
            let Ok(event) = reader.next() else { break };
            let kind = event.events();
            if kind.contains(ReadFlags::QUEUE_OVERFLOW) || self.files.len() >= FILES_MAX {
                // Writers stay known. Their next close is seen, or the file is reported as staying.
                self.files.retain(|_, file| file.open > 0 && file.is_written);
            }
            let Some(name) = event.file_name().filter(|_| !kind.contains(ReadFlags::ISDIR)) else { continue };
            let name = OsStr::from_bytes(name.to_bytes());
            if kind.intersects(ReadFlags::MOVED_FROM | ReadFlags::DELETE) {
                moved = self.files.remove(name).map(|file| (event.cookie(), file));
                continue;
            }
            let file = self.files.entry(name.to_owned()).or_default();
            if kind.contains(ReadFlags::MOVED_TO) {
                let before = moved.take().filter(|(cookie, _)| *cookie == event.cookie());
                *file = Handles { was_closed: true, ..before.map(|(_, file)| file).unwrap_or_default() };
            } else if kind.contains(ReadFlags::OPEN) {
                file.open = file.open.saturating_add(1);
            } else if kind.contains(ReadFlags::MODIFY) {
                file.is_written = true;
            } else if kind.contains(ReadFlags::CLOSE_WRITE) {
                *file = Handles { open: file.open.saturating_sub(1), is_written: false, was_closed: true };
            } else {
                file.open = file.open.saturating_sub(1);
            }
        }
    }

    pub(super) fn of(&self, name: &OsStr) -> Writer {
        match self.files.get(name) {
            Some(Handles { open: 1.., is_written: true, .. }) => Writer::Open,
            Some(Handles { is_written: false, was_closed: true, .. }) => Writer::Closed,
            _ => Writer::Unseen,
        }
    }
}

/// How far the content of a file looks written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Content {
    Whole,
    /// Its last line has no end, as in many whole files too.
    InLine,
    /// It is empty, or lacks the end of the header or the closing boundary.
    Unfinished,
}

impl Content {
    /// Reads both ends of a file of `length` bytes. Blocking.
    pub(super) fn of(file: &File, length: u64) -> Self {
        let read = |from: u64| {
            let mut bytes = vec![0; usize::try_from(length.min(END_BYTES)).unwrap_or(0)];
            let count = file.read_at(&mut bytes, from).unwrap_or(0);
            bytes.truncate(count);
            // What is searched for is ASCII, also in UTF-16.
            bytes.retain(|byte| !matches!(byte, 0 | b'\r' | 0xFE | 0xFF));
            bytes
        };
        let (head, tail) = (read(0), read(length.saturating_sub(END_BYTES)));
        let has_header = length > END_BYTES || memmem::find(&head, b"\n\n").is_some();
        let parsed = MessageParser::new().parse_headers(&head);
        let kind = parsed.as_ref().and_then(Message::content_type).filter(|kind| kind.ctype() == "multipart");
        let boundary = kind.and_then(|kind| kind.attribute("boundary"));
        let is_closed =
            boundary.is_none_or(|boundary| memmem::find(&tail, format!("--{boundary}--").as_bytes()).is_some());
        match has_header && is_closed {
            false => Self::Unfinished,
            true if boundary.is_some() || tail.ends_with(b"\n") => Self::Whole,
            true => Self::InLine,
        }
    }

    /// For how long a file must not have changed. `None` while it is open for writing.
    pub(super) fn unchanged_min(self, writer: Writer) -> Option<Duration> {
        Some(match (writer, self) {
            (Writer::Open, _) => return None,
            (Writer::Closed, Self::Whole | Self::InLine) => UNCHANGED_MIN,
            (Writer::Closed, Self::Unfinished) | (Writer::Unseen, Self::InLine) => CLOSED_UNFINISHED_MIN,
            (Writer::Unseen, Self::Whole) => UNSEEN_MIN,
            (Writer::Unseen, Self::Unfinished) => UNFINISHED_MIN,
        })
    }
}

/// Whether another program holds a lock on the file, as .NET does on Linux while a file is open.
pub(super) fn is_locked(file: &File) -> bool {
    // Ours ends when the file is closed.
    flock(file, FlockOperation::NonBlockingLockExclusive) == Err(rustix::io::Errno::WOULDBLOCK)
        || fcntl_getlk(file, &Flock::from(FlockType::ReadLock)).is_ok_and(|lock| lock.is_some())
}
