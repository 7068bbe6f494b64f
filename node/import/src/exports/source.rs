//! Where the importers get their files. No other code of theirs opens a file.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use posthouse_client::InputError;
use posthouse_proto::problem::{Exit, code};
use posthouse_runtime::text_file::{self, Foreign};

/// Largest file: all rights of some thousand connectors.
const FILE_BYTES_MAX: u64 = 256 << 20;

#[derive(Clone, Debug)]
pub enum Source {
    Disk,
    /// Only these files exist.
    Uploaded(Arc<BTreeMap<PathBuf, Vec<u8>>>),
}

impl Source {
    /// Reads a text file that an administrator exported.
    ///
    /// # Errors
    /// When it cannot be read, or is not text.
    pub(crate) fn text_of(&self, path: &Path) -> Result<String, InputError> {
        let text = match self {
            Self::Disk => text_file::read(path, FILE_BYTES_MAX, Foreign::Refused).map_err(|error| error.to_string()),
            Self::Uploaded(files) => match files.get(path) {
                Some(bytes) => text_file::decode(bytes, Foreign::Refused),
                None => Err("it is not among the uploaded files".to_owned()),
            },
        };
        text.map_err(|cause| {
            let what = format!("{} cannot be read", path.display());
            InputError::new(Exit::Invalid, code::FILE, what, cause, "name a file that you exported")
        })
    }
}
