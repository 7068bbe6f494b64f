//! The mark of a node that has replaced a disk. The node is not ready while the mark exists, so that no tool replaces
//! the next disk before the messages have their copies again. It is a file, because it must outlive a restart.

use std::io;
use std::path::Path;

use posthouse_runtime::durable_file::{self, Access};

/// An empty file in the data directory.
const RESTORING: &str = "restoring";

/// Blocking. A failure is only logged: a node that cannot write this file has no room for its stores either.
pub(super) fn mark(data_dir: &Path) {
    let path = data_dir.join(RESTORING);
    if let Err(error) = durable_file::replace(&path, Access::Owner, b"") {
        tracing::warn!(%error, file = %path.display(), "a file cannot be written");
    }
}

/// For a member that starts: marks it if its spool is gone. Blocking.
pub(super) fn mark_without_spool(data_dir: &Path) {
    if !std::fs::read_dir(data_dir.join("spool")).is_ok_and(|mut entries| entries.next().is_some()) {
        mark(data_dir);
    }
}

pub(super) fn is_marked(data_dir: &Path) -> bool {
    data_dir.join(RESTORING).exists()
}

pub(super) fn unmark(data_dir: &Path) -> io::Result<()> {
    std::fs::remove_file(data_dir.join(RESTORING))
}
