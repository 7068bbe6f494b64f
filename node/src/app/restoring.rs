//! The mark of a node that has replaced a disk. The node is not ready while the mark exists, so that no tool replaces
//! the next disk before the messages have their copies again. It is a file, because it must outlive a restart.

use std::io;
use std::path::Path;

use posthouse_runtime::durable_file::{self, Access};

/// In the data directory. It has the id of the spool that was replaced, if that is known.
const RESTORING: &str = "restoring";

/// Blocking. A failure is only logged: a node that cannot write this file has no room for its stores either.
pub(super) fn mark(data_dir: &Path, replaced_spool_id: &str) {
    let path = data_dir.join(RESTORING);
    if let Err(error) = durable_file::replace(&path, Access::Owner, replaced_spool_id.as_bytes()) {
        tracing::warn!(%error, file = %path.display(), "a file cannot be written");
    }
}

/// For a member that starts: marks it if its spool is gone. Blocking.
pub(super) fn mark_without_spool(data_dir: &Path) {
    if !std::fs::read_dir(data_dir.join("spool")).is_ok_and(|mut entries| entries.next().is_some())
        && read(data_dir).is_none()
    {
        mark(data_dir, "");
    }
}

/// The content of the mark, if there is one.
pub(super) fn read(data_dir: &Path) -> Option<String> {
    let path = data_dir.join(RESTORING);
    path.exists().then(|| std::fs::read_to_string(path).unwrap_or_default())
}

pub(super) fn unmark(data_dir: &Path) -> io::Result<()> {
    std::fs::remove_file(data_dir.join(RESTORING))
}
