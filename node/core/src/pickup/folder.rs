//! The files of a pickup folder, and the two directories in it: `sending-NODE` with the files that this node accepts at
//! the moment, and `bad` with those that it refused. Nodes may share a folder, because only one of them can move a
//! file.

use std::collections::{HashMap, HashSet};
use std::ffi::{OsStr, OsString};
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use posthouse_runtime::durable_file::move_file;
use posthouse_runtime::shutdown::run_blocking;
use posthouse_storage::spool::MessageId;
use rustix::fs::OFlags;
use tokio::time::Instant;

use super::writers::{Content, UNCHANGED_MIN, Writer, Writers, is_locked};

/// Time until a file is tried again that could not be moved or deleted.
const STUCK_RETRY: Duration = Duration::from_secs(10);
/// A file that stays for so long is reported.
const STAYS_MAX: Duration = Duration::from_secs(15 * 60);
/// Entries of a directory that are read at a time.
const ENTRIES_MAX: usize = 50_000;
/// Complete files that are taken at a time. The others follow.
const FILES_MAX: usize = 1000;
/// Most file systems allow 255 octets.
const NAME_BYTES_MAX: usize = 200;

/// A folder, and what was seen in it last.
pub(super) struct Folder {
    directory: PathBuf,
    sending: PathBuf,
    bad: PathBuf,
    /// The endings of messages, in lower case and with their dot; empty for any name.
    endings: Vec<String>,
    seen: HashMap<OsString, Seen>,
    writers: Writers,
    /// Files that could not be moved or deleted: when, and why. They hold up no other file.
    stuck: Mutex<HashMap<PathBuf, (Instant, String)>>,
}

/// A file as it was last seen.
#[derive(Clone, Copy, Debug)]
struct Seen {
    version: Version,
    /// Since when it has this version.
    since: Instant,
    /// `None` until it was read.
    content: Option<Content>,
}

/// The size of a file, and the time of its last change.
pub(super) type Version = (u64, Option<SystemTime>);

pub(super) fn version(facts: &fs::Metadata) -> Version {
    (facts.len(), facts.modified().ok())
}

/// Opens a file in a directory that others can write: a link could lead to the keys of this node, and a pipe could block.
pub(super) fn open(path: &Path) -> io::Result<File> {
    let flags = i32::try_from((OFlags::NOFOLLOW | OFlags::NONBLOCK).bits()).unwrap_or_default();
    File::options().read(true).custom_flags(flags).open(path)
}

/// A file that this node accepts, under the id of its message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Taken {
    pub(super) id: MessageId,
    /// Its name in the folder.
    pub(super) name: String,
    /// Where it is now.
    pub(super) path: PathBuf,
}

/// What a look into the folder has found.
#[derive(Debug, Default)]
pub(super) struct Found {
    /// Files that were taken and neither accepted nor refused.
    pub(super) unfinished: Vec<Taken>,
    /// Complete files, as they were seen.
    pub(super) complete: Vec<(OsString, Version)>,
    /// Files that have stayed for long without a change, and one of them with the cause.
    pub(super) staying: u64,
    pub(super) example: String,
}

impl Folder {
    /// `endings` are those of the node file.
    pub(super) fn new(directory: PathBuf, endings: &[String], node_name: &str) -> Self {
        let (sending, bad) = (directory.join(format!("sending-{node_name}")), directory.join("bad"));
        let with_dot = |ending: &String| format!(".{}", ending.trim_start_matches(['*', '.']).to_ascii_lowercase());
        let is_any = endings.iter().any(|ending| ending == "*");
        let endings = if is_any { Vec::new() } else { endings.iter().map(with_dot).collect() };
        let (seen, writers, stuck) = Default::default();
        Self { directory, sending, bad, endings, seen, writers, stuck }
    }

    pub(super) fn path(&self) -> &Path {
        &self.directory
    }

    /// Looks for files. Blocking.
    pub(super) fn look(&mut self) -> io::Result<Found> {
        // Other users of the folder must not change a file that is being accepted, nor read what others have dropped.
        make_directory(&self.sending, 0o700)?;
        let (owner, own) = (fs::symlink_metadata(&self.sending)?.uid(), rustix::process::geteuid().as_raw());
        if owner != own {
            return Err(io::Error::other(format!(
                "{} belongs to user {owner}, not to this node; mount a Windows share with the option uid={own}",
                self.sending.display()
            )));
        }
        make_directory(&self.bad, 0o770)?;
        // Before the files are listed and after it, so that the events of each listed file are known.
        self.writers.update(&self.directory);
        let mut found = Found::default();
        self.stuck().retain(|path, _| fs::symlink_metadata(path).is_ok());
        for entry in fs::read_dir(&self.sending)?.take(ENTRIES_MAX) {
            let entry = entry?;
            let Ok(file_name) = entry.file_name().into_string() else { continue };
            if let Some((id, name)) = file_name.split_once('_')
                && let Ok(id) = id.parse()
                && !self.is_stuck(&entry.path())
            {
                found.unfinished.push(Taken { id, name: name.to_owned(), path: entry.path() });
            }
        }
        let mut files = Vec::new();
        for entry in fs::read_dir(&self.directory)?.take(ENTRIES_MAX) {
            let entry = entry?;
            // A file that is gone was taken by another node.
            files.extend(entry.metadata().ok().filter(fs::Metadata::is_file).map(|facts| (entry.file_name(), facts)));
        }
        self.writers.update(&self.directory);
        let mut all = HashMap::with_capacity(files.len());
        for (name, facts) in files {
            let first = Seen { version: version(&facts), since: Instant::now(), content: None };
            let mut seen = self.seen.get(&name).copied().filter(|seen| seen.version == first.version).unwrap_or(first);
            match self.obstacle(&name, &mut seen, found.complete.len() < FILES_MAX) {
                None => found.complete.push((name.clone(), seen.version)),
                Some(cause) if !cause.is_empty() && seen.since.elapsed() >= STAYS_MAX => {
                    found.staying += 1;
                    found.example = format!("{} {cause}", name.display());
                }
                Some(_) => {}
            }
            all.insert(name, seen);
        }
        self.seen = all;
        Ok(found)
    }

    /// Why a file is not taken now; empty if that needs no administrator. Blocking.
    fn obstacle(&self, name: &OsStr, seen: &mut Seen, has_room: bool) -> Option<&'static str> {
        let (lower, path) = (name.to_string_lossy().to_ascii_lowercase(), self.directory.join(name));
        let has_ending = |ending: &String| lower.len() > ending.len() && lower.ends_with(ending);
        // Windows and macOS leave such files on a share.
        let is_hidden = lower.starts_with('.') || ["thumbs.db", "desktop.ini"].contains(&lower.as_str());
        let is_message =
            self.endings.iter().any(has_ending) || self.endings.is_empty() && !is_hidden && !lower.ends_with(".tmp");
        if !is_message {
            return Some(if is_hidden { "" } else { "has an ending that is not in endings of [[pickup]]" });
        }
        let writer = self.writers.of(name);
        if writer == Writer::Open {
            return Some("is open for writing");
        }
        let waited = seen.since.elapsed();
        let is_due = |content: Content| content.unchanged_min(writer).is_some_and(|min| waited >= min);
        if waited < UNCHANGED_MIN || !has_room || self.is_stuck(&path) || seen.content.is_some_and(|one| !is_due(one)) {
            return Some("");
        }
        // Accepting a file that cannot be opened moves it aside with the reason.
        let file = open(&path).ok()?;
        // NFS fetches the attributes when a file is opened.
        if file.metadata().is_ok_and(|facts| version(&facts) != seen.version) {
            return Some("");
        }
        if !is_due(*seen.content.get_or_insert_with(|| Content::of(&file, seen.version.0))) {
            return Some("");
        }
        is_locked(&file).then_some("is locked by another program")
    }

    /// How many refused files are in `bad`. Blocking.
    pub(super) fn count_bad(&self) -> u64 {
        let entries = fs::read_dir(&self.bad).into_iter().flatten().flatten().take(ENTRIES_MAX);
        let paths: HashSet<PathBuf> = entries.map(|entry| entry.path()).collect();
        paths.iter().filter(|path| paths.contains(&note_of(path))).count() as u64
    }

    fn stuck(&self) -> MutexGuard<'_, HashMap<PathBuf, (Instant, String)>> {
        self.stuck.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_stuck(&self, path: &Path) -> bool {
        self.stuck().get(path).is_some_and(|(at, _)| at.elapsed() < STUCK_RETRY)
    }

    /// Why some file cannot be moved or deleted.
    pub(super) fn stuck_file(&self) -> Option<String> {
        self.stuck().values().map(|(_, cause)| cause).min().cloned()
    }

    /// Moves or deletes a file. If that fails, the file is passed over for a while. Returns whether it succeeded.
    async fn change(
        &self,
        path: &Path,
        what: &str,
        work: impl FnOnce(&Path) -> io::Result<()> + Send + 'static,
    ) -> bool {
        let file = path.to_owned();
        let Err(error) = run_blocking(move || work(&file)).await else { return true };
        // A file that is gone was taken by another node, and is forgotten at the next look.
        let cause = format!("{} {what}: {error}", path.display());
        self.stuck().insert(path.to_owned(), (Instant::now(), cause));
        false
    }

    /// Takes a file for the message `id`. `None` if it is gone, or cannot be moved.
    pub(super) async fn claim(&self, name: &OsStr, id: MessageId) -> Option<Taken> {
        let short = shortened(&name.to_string_lossy()).to_owned();
        let path = self.sending.join(format!("{id}_{short}"));
        let to = path.clone();
        let is_moved =
            self.change(&self.directory.join(name), "cannot be taken", move |from| move_file(from, &to)).await;
        is_moved.then_some(Taken { id, name: short, path })
    }

    /// Deletes a file whose message was accepted.
    pub(super) async fn remove(&self, taken: Taken) {
        self.change(&taken.path, "was sent, and cannot be deleted", |path| fs::remove_file(path)).await;
    }

    /// Puts a file back, to take it again later.
    pub(super) async fn give_back(&self, taken: Taken) {
        let (directory, name) = (self.directory.clone(), taken.name);
        self.change(&taken.path, "cannot be put back", move |from| move_file(from, &unused(&directory, &name))).await;
    }

    /// Moves a refused file to `bad`, with the reason beside it.
    pub(super) async fn set_aside(&self, taken: Taken, reason: &str) {
        let (bad, name, text) = (self.bad.clone(), taken.name, format!("{reason}\n"));
        // Made in the folder itself, whose set-group-ID bit gives it the group of the programs. The service may not set
        // that bit on `bad`.
        let note = self.directory.join(format!(".reason-{}", taken.id));
        let work = move |from: &Path| {
            let to = unused(&bad, &name);
            // The reason first, so that no refused file is without one after a crash. In a new file: others can write
            // here, and a link could lead to the files of this node.
            let _ = fs::remove_file(&note);
            File::create_new(&note)?.write_all(text.as_bytes())?;
            move_file(&note, &note_of(&to))?;
            move_file(from, &to)
        };
        self.change(&taken.path, "cannot be moved to bad", work).await;
    }
}

/// A name that has room for an id before it: the end of a long one.
fn shortened(name: &str) -> &str {
    let mut start = name.len().saturating_sub(NAME_BYTES_MAX);
    while !name.is_char_boundary(start) {
        start += 1;
    }
    &name[start..]
}

/// Makes a directory where there is none. A link could lead to the files of this node.
fn make_directory(path: &Path, mode: u32) -> io::Result<()> {
    let failed = |kind, why: &str| Err(io::Error::new(kind, format!("{} cannot be used: {why}", path.display())));
    match DirBuilder::new().mode(mode).create(path) {
        // Whatever the umask is.
        Ok(()) => fs::set_permissions(path, Permissions::from_mode(mode)),
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => failed(error.kind(), &error.to_string()),
        Err(_) if fs::symlink_metadata(path)?.is_dir() => Ok(()),
        Err(error) => failed(error.kind(), "it is not a directory"),
    }
}

/// Where the reason for a refusal is.
fn note_of(file: &Path) -> PathBuf {
    let mut note = file.to_owned().into_os_string();
    note.push(".txt");
    note.into()
}

/// A path in `directory` that no file has, nor a reason: `name`, or with a number before its ending.
fn unused(directory: &Path, name: &str) -> PathBuf {
    let first = directory.join(name);
    let is_unused = |path: &PathBuf| [path, &note_of(path)].iter().all(|path| fs::symlink_metadata(path).is_err());
    if is_unused(&first) {
        return first;
    }
    let (stem, ending) = name.rsplit_once('.').unwrap_or((name, "eml"));
    let mut others = (2..).map(|number: u64| directory.join(format!("{stem}-{number}.{ending}")));
    others.find(is_unused).unwrap_or(first)
}
