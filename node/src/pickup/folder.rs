//! The files of a pickup folder, and the two directories in it: `sending-NODE` with the files that this node accepts at
//! the moment, and `bad` with those that it refused. Nodes may share a folder, because only one of them can move a
//! file.

use std::collections::HashMap;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use posthouse_runtime::durable_file::move_file;
use posthouse_runtime::shutdown::run_blocking;
use posthouse_storage::spool::MessageId;
use tokio::time::Instant;

/// A file is complete when it has not changed for this long.
const UNCHANGED_MIN: Duration = Duration::from_secs(2);
/// Files that are examined at a time. The others follow.
const FILES_MAX: usize = 1000;
/// Most file systems allow 255 octets.
const NAME_BYTES_MAX: usize = 200;
/// The end of the names of messages.
const ENDING: &str = ".eml";

/// A folder, and what was seen in it last.
pub(super) struct Folder {
    directory: PathBuf,
    sending: PathBuf,
    bad: PathBuf,
    /// Size and time of change of each file, and since when they are the same.
    seen: HashMap<String, (u64, Option<SystemTime>, Instant)>,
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
    /// Names of complete files.
    pub(super) complete: Vec<String>,
}

impl Folder {
    pub(super) fn new(directory: PathBuf, node_name: &str) -> Self {
        let (sending, bad) = (directory.join(format!("sending-{node_name}")), directory.join("bad"));
        Self { directory, sending, bad, seen: HashMap::new() }
    }

    pub(super) fn path(&self) -> &Path {
        &self.directory
    }

    /// Looks for files. Blocking.
    pub(super) fn look(&mut self) -> io::Result<Found> {
        // Other users of the folder must not change a file that is being accepted, nor read what others have dropped.
        make_directory(&self.sending, 0o700)?;
        if fs::symlink_metadata(&self.sending)?.uid() != rustix::process::geteuid().as_raw() {
            return Err(io::Error::other(format!("{} belongs to another user", self.sending.display())));
        }
        make_directory(&self.bad, 0o770)?;
        let mut found = Found::default();
        for entry in fs::read_dir(&self.sending)?.take(FILES_MAX) {
            let entry = entry?;
            let Ok(file_name) = entry.file_name().into_string() else { continue };
            if let Some((id, name)) = file_name.split_once('_')
                && let Ok(id) = id.parse()
            {
                found.unfinished.push(Taken { id, name: name.to_owned(), path: entry.path() });
            }
        }
        let mut seen = HashMap::new();
        for entry in fs::read_dir(&self.directory)? {
            let entry = entry?;
            let Ok(name) = entry.file_name().into_string() else { continue };
            let is_message = name.len() > ENDING.len() && name.to_ascii_lowercase().ends_with(ENDING);
            // A file that is gone was taken by another node.
            let Some(facts) = entry.metadata().ok().filter(|facts| is_message && facts.is_file()) else { continue };
            let now = (facts.len(), facts.modified().ok());
            let since = match self.seen.get(&name) {
                Some((length, modified, since)) if (*length, *modified) == now => *since,
                _ => Instant::now(),
            };
            if since.elapsed() >= UNCHANGED_MIN {
                found.complete.push(name.clone());
            }
            seen.insert(name, (now.0, now.1, since));
            if seen.len() >= FILES_MAX {
                break;
            }
        }
        self.seen = seen;
        Ok(found)
    }

    /// Takes a file for the message `id`. `None` if it is gone.
    pub(super) async fn claim(&self, name: &str, id: MessageId) -> Result<Option<Taken>, String> {
        let from = self.directory.join(name);
        let name = shortened(name);
        let path = self.sending.join(format!("{id}_{name}"));
        let to = path.clone();
        let moved = run_blocking(move || match move_file(&from, &to) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            moved => moved.map(|()| true),
        });
        let moved = moved.await.map_err(|error| format!("{name} cannot be taken: {error}"))?;
        Ok(moved.then(|| Taken { id, name: name.to_owned(), path }))
    }

    /// Deletes a file whose message was accepted.
    pub(super) async fn remove(&self, taken: Taken) -> Result<(), String> {
        let path = taken.path.clone();
        let removed = run_blocking(move || fs::remove_file(path)).await;
        removed.map_err(|error| format!("{} was sent, and cannot be deleted: {error}", taken.path.display()))
    }

    /// Puts a file back, to take it again later.
    pub(super) async fn give_back(&self, taken: Taken) -> Result<(), String> {
        let (from, directory, name) = (taken.path.clone(), self.directory.clone(), taken.name.clone());
        let moved = run_blocking(move || move_file(&from, &unused(&directory, &name))).await;
        moved.map_err(|error| format!("{} cannot be put back: {error}", taken.path.display()))
    }

    /// Moves a refused file to `bad`, with the reason beside it.
    pub(super) async fn set_aside(&self, taken: Taken, reason: &str) -> Result<(), String> {
        let (from, bad, name) = (taken.path.clone(), self.bad.clone(), taken.name.clone());
        let text = format!("{reason}\n");
        let moved = run_blocking(move || {
            let to = unused(&bad, &name);
            // The reason first, so that no refused file is without one after a crash. In a new file: others can write
            // here, and a link could lead to the files of this node.
            File::create_new(note_of(&to))?.write_all(text.as_bytes())?;
            move_file(&from, &to)
        });
        moved.await.map_err(|error| format!("{} cannot be moved to bad: {error}", taken.path.display()))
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
