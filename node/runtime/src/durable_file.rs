//! Replaces and moves files so that a reader, and a start after a crash, find the old file or the new file and never a
//! part. Every function blocks until the disk has the change: async code calls it in
//! [`run_blocking`](crate::shutdown::run_blocking).

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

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
/// A path must have one writer at a time.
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
    // A file left by a crash would keep its mode, and a link would lead elsewhere.
    match fs::remove_file(&temporary) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mode = match access {
        Access::Owner => 0o600,
        Access::Umask => 0o666,
    };
    let mut file = BufWriter::new(OpenOptions::new().write(true).create_new(true).mode(mode).open(&temporary)?);
    let replaced = write(&mut file).and_then(|written| {
        file.flush()?;
        file.get_ref().sync_all()?;
        move_file(&temporary, path)?;
        Ok(written)
    });
    if replaced.is_err() {
        // The disk may be full.
        let _ = fs::remove_file(&temporary);
    }
    replaced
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
    fn a_bare_name_is_in_the_current_directory() {
        assert_eq!(directory_of(Path::new("backends.json")), Path::new("."));
    }
}
