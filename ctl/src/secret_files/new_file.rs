//! The file of `--out` for a secret that the cluster tells only once.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use crate::error::{Exit, Failure, code};
use crate::output;

/// Made before the change, for its owner alone, and never in place of another file. It is removed if it stays empty.
pub(crate) struct NewFile {
    file: File,
    path: PathBuf,
}

impl NewFile {
    pub(crate) fn create(path: &Path) -> Result<Self, Failure> {
        if path == Path::new("-") {
            return Err(unwritable(path, &io::Error::other("--out needs the name of a file")));
        }
        let file = output::file::create_secret(path);
        Ok(Self { file: file.map_err(|error| unwritable(path, &error))?, path: path.to_owned() })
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

pub(crate) fn unwritable(path: &Path, error: &io::Error) -> Failure {
    Failure::new(
        Exit::Invalid,
        code::FILE,
        format!("{} cannot be written", path.display()),
        error.to_string(),
        "choose another file: --out FILE",
    )
}
