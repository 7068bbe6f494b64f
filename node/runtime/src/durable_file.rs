//! Replaces and moves files so that a reader, and a start after a crash, find the old file or the new file and never a
//! part. Every function blocks until the disk has the change: async code calls it in
//! [`run_blocking`](crate::shutdown::run_blocking).

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A writer waits for another writer of the same path with so many pauses of this length.
const WRITER_PAUSES: u32 = 1000;
const WRITER_PAUSE: Duration = Duration::from_millis(10);

/// Who may read and write a new file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Mode 0600.
    Owner,
    /// All that the umask of the process allows.
    Umask,
}

/// Creates or replaces the file at `path`.
///
/// # Errors
/// As [`replace_with`].
pub fn replace(path: &Path, access: Access, bytes: &[u8]) -> io::Result<()> {
    replace_with(path, access, |file| file.write_all(bytes))
}

/// Creates or replaces the file at `path` with what `write` writes: into `PATH.new`, which is synced and then moved.
/// Writers of the same path take turns, such as a front and its successor.
///
/// # Errors
/// When a step fails. The old file is then unchanged, unless only the sync of the directory failed.
pub fn replace_with<T>(
    path: &Path,
    access: Access,
    write: impl FnOnce(&mut BufWriter<File>) -> io::Result<T>,
) -> io::Result<T> {
    let mut temporary = PathBuf::from(path);
    temporary.as_mut_os_string().push(".new");
    let mut file = BufWriter::new(create_locked(&temporary, access)?);
    let replaced = write(&mut file).and_then(|written| {
        file.flush()?;
        file.get_ref().sync_all()?;
        move_file(&temporary, path)?;
        Ok(written)
    });
    if replaced.is_err() && is_at(file.get_ref(), &temporary) {
        // The disk may be full.
        let _ = fs::remove_file(&temporary);
    }
    replaced
}

/// Creates a file and locks it. Only the holder of the lock may move or remove the file.
fn create_locked(path: &Path, access: Access) -> io::Result<File> {
    let mode = match access {
        Access::Owner => 0o600,
        Access::Umask => 0o666,
    };
    for _ in 0..WRITER_PAUSES {
        match OpenOptions::new().write(true).create_new(true).mode(mode).open(path) {
            Ok(file) if holds(&file, path) => return Ok(file),
            // Before the lock, another writer has taken it for a leftover.
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => remove_leftover_or_wait(path)?,
            Err(error) => return Err(error),
        }
    }
    Err(io::Error::new(io::ErrorKind::TimedOut, format!("another process keeps writing {}", path.display())))
}

/// A file left by a crash would keep its mode, and a link would lead elsewhere: neither is used again.
fn remove_leftover_or_wait(path: &Path) -> io::Result<()> {
    let found = fs::symlink_metadata(path).and_then(|found| found.is_file().then(|| File::open(path)).transpose());
    let removed = match found {
        Ok(Some(file)) if !holds(&file, path) => {
            std::thread::sleep(WRITER_PAUSE);
            Ok(())
        }
        Err(error) if error.kind() != io::ErrorKind::PermissionDenied => Err(error),
        // The lock lasts until the file is removed.
        _held => fs::remove_file(path),
    };
    removed.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

/// Locks `file`, and returns whether it is the file at `path`. A file system without locks has no turns.
fn holds(file: &File, path: &Path) -> bool {
    !matches!(file.try_lock(), Err(TryLockError::WouldBlock)) && is_at(file, path)
}

fn is_at(file: &File, path: &Path) -> bool {
    let identity = |found: fs::Metadata| (found.dev(), found.ino());
    file.metadata().is_ok_and(|own| fs::symlink_metadata(path).is_ok_and(|found| identity(found) == identity(own)))
}

/// Renames a file and syncs its directories: the new directory first, so that no crash loses the file.
///
/// # Errors
/// When the file cannot be renamed, or a directory cannot be synced afterwards.
pub fn move_file(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    let (old, new) = (directory_of(from), directory_of(to));
    File::open(new)?.sync_all()?;
    if old != new {
        File::open(old)?.sync_all()?;
    }
    Ok(())
}

fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or_else(|| Path::new("."))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    #[test]
    fn a_failed_write_leaves_only_the_old_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state.json");
        replace(&path, Access::Umask, b"old").unwrap();
        let failed: io::Result<()> = replace_with(&path, Access::Umask, |file| {
            file.write_all(b"half")?;
            file.flush()?;
            Err(io::ErrorKind::StorageFull.into())
        });
        assert_eq!(failed.unwrap_err().kind(), io::ErrorKind::StorageFull);
        assert_eq!(fs::read(&path).unwrap(), b"old");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_leftover_temporary_file_is_not_reused() {
        let dir = tempfile::tempdir().unwrap();
        let (path, other) = (dir.path().join("node.key"), dir.path().join("other"));
        fs::write(&other, "other").unwrap();
        fs::set_permissions(&other, fs::Permissions::from_mode(0o644)).unwrap();
        symlink(&other, dir.path().join("node.key.new")).unwrap();
        replace(&path, Access::Owner, b"secret").unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"secret");
        assert_eq!(fs::read(&other).unwrap(), b"other");
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn writers_of_one_path_take_turns() {
        let dir = tempfile::tempdir().unwrap();
        let path = &dir.path().join("backends.json");
        fs::write(dir.path().join("backends.json.new"), "left by a crash").unwrap();
        std::thread::scope(|scope| {
            for writer in 0..4 {
                scope.spawn(move || {
                    for _ in 0..25 {
                        replace(path, Access::Umask, &[writer; 20_000]).unwrap();
                        let read = fs::read(path).unwrap();
                        assert!(read.len() == 20_000 && read.iter().all(|byte| *byte == read[0]));
                    }
                });
            }
        });
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_bare_name_is_in_the_current_directory() {
        assert_eq!(directory_of(Path::new("backends.json")), Path::new("."));
    }
}
