//! The file of `--out` for a secret that the cluster tells only once.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use crate::error::{Exit, Failure, code};
use crate::output;

/// Made before the change, for its owner alone, and never in place of a file with content. It is removed if it stays
/// empty.
pub(crate) struct NewFile {
    file: File,
    path: PathBuf,
}

impl NewFile {
    pub(crate) fn create(path: &Path) -> Result<Self, Failure> {
        if path == Path::new("-") {
            return Err(unwritable(path, &io::Error::other("--out needs the name of a file")));
        }
        // If this fails, so does the creation, with the cause.
        _ = remove_abandoned(path);
        let file = output::file::create_secret(path).map_err(|error| unwritable(path, &error))?;
        // Where files cannot be locked, none counts as abandoned.
        _ = file.try_lock();
        Ok(Self { file, path: path.to_owned() })
    }

    pub(crate) fn write(mut self, text: &str) -> io::Result<()> {
        self.file.write_all(text.as_bytes()).and_then(|()| self.file.sync_all())
    }
}

impl Drop for NewFile {
    fn drop(&mut self) {
        if self.file.metadata().is_ok_and(|written| written.len() == 0) {
            _ = fs::remove_file(&self.path);
        }
    }
}

/// Removes the empty file that an interrupted command has left. A command that still runs has locked its file.
fn remove_abandoned(path: &Path) -> io::Result<()> {
    if !path.symlink_metadata()?.is_file() {
        return Ok(());
    }
    let file = File::options().write(true).open(path)?;
    file.try_lock()?;
    if file.metadata()?.len() == 0 { fs::remove_file(path) } else { Ok(()) }
}

pub(crate) fn unwritable(path: &Path, error: &io::Error) -> Failure {
    Failure::new(
        Exit::Invalid,
        code::FILE,
        format!("{} cannot be written", path.display()),
        error.to_string(),
        "choose another file: --out FILE",
    )
}
