//! Creates the files and directories that commands write. Under sudo they belong to the caller, if they are new and in a
//! directory of the caller or of all users. So what existed before, and what is made in `/root` or `/etc`, stays root's.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, fchown};
use std::path::Path;

use posthouse_runtime::durable_file::{self, Access};
use tempfile::NamedTempFile;

/// Creates a file with mode 0600 that must not exist.
pub(crate) fn create_secret(path: &Path) -> io::Result<File> {
    File::options().write(true).mode(0o600).create_new(true).open(path).inspect(give_to_caller)
}

/// Creates a file, or empties the file that exists.
pub(crate) fn create(path: &Path) -> io::Result<File> {
    open(path, File::options().write(true).truncate(true))
}

/// Opens a file, and creates it if it is missing.
pub(crate) fn open(path: &Path, options: &OpenOptions) -> io::Result<File> {
    match options.clone().create_new(true).open(path) {
        // With fs.protected_regular, even root cannot open another user's file in /tmp with O_CREAT.
        Err(error) if error.kind() == ErrorKind::AlreadyExists => options.clone().create(!is_callers(path)).open(path),
        created => created.inspect(give_to_caller),
    }
}

/// A file with mode 0600 that is removed on drop unless it is persisted.
pub(crate) fn temporary_in(dir: &Path) -> io::Result<NamedTempFile> {
    NamedTempFile::new_in(dir).inspect(|made| give_to_caller(made.as_file()))
}

/// As [`durable_file::replace`].
pub(crate) fn replace(path: &Path, access: Access, bytes: &[u8]) -> io::Result<()> {
    durable_file::replace_with(path, access, |file| {
        if is_callers(path) || path.symlink_metadata().is_err() {
            give_to_caller(file.get_ref());
        }
        file.write_all(bytes)
    })
}

/// Creates a directory and its missing parents.
pub(crate) fn create_dir_all(path: &Path, access: Access) -> io::Result<()> {
    let mode = if access == Access::Owner { 0o700 } else { 0o777 };
    let path = path.components().as_path();
    let missing: Vec<&Path> = path.ancestors().take_while(|dir| *dir != Path::new("") && !dir.is_dir()).collect();
    for dir in missing.into_iter().rev() {
        match DirBuilder::new().mode(mode).create(dir) {
            Err(_) if dir.is_dir() => continue,
            created => created?,
        }
        // A link may have taken its place meanwhile.
        let opened = File::open(dir)?;
        let found = opened.metadata()?;
        let named = dir.symlink_metadata()?;
        if named.is_dir() && (found.dev(), found.ino()) == (named.dev(), named.ino()) {
            give_to_caller(&opened);
        }
    }
    Ok(())
}

fn give_to_caller(new: &File) {
    const WRITABLE_FOR_ALL: u32 = 0o002;
    const SET_GROUP: u32 = 0o2000;

    let Some(uid) = id_in("SUDO_UID") else { return };
    // The kernel's path has no links, which could lead elsewhere by now.
    let Ok(path) = fs::read_link(format!("/proc/self/fd/{}", new.as_raw_fd())) else { return };
    let Some(Ok(dir)) = path.parent().map(fs::metadata) else { return };
    if dir.uid() == uid || dir.mode() & WRITABLE_FOR_ALL != 0 {
        let gid = if dir.mode() & SET_GROUP == 0 { id_in("SUDO_GID") } else { None };
        // It fails under `sudo -u`, and on file systems without owners. The file is still wanted.
        _ = fchown(new, Some(uid), gid);
    }
}

fn is_callers(path: &Path) -> bool {
    path.symlink_metadata().is_ok_and(|found| found.is_file() && Some(found.uid()) == id_in("SUDO_UID"))
}

fn id_in(variable: &str) -> Option<u32> {
    std::env::var(variable).ok()?.parse().ok()
}
