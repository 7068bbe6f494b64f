//! Takes a machine out of its cluster: its identity and its Raft data are set aside, and its queue stays.

use std::io;
use std::path::{Path, PathBuf};

use posthouse_runtime::clock::{now_ms, rfc3339};
use posthouse_runtime::durable_file::{self, Access};

/// What makes a machine a member. `identity.json` comes first: without it the others belong to no cluster, and an
/// interrupted attempt is finished by the next join.
const PARTS: [&str; 7] =
    ["identity.json", "identity.crt", "identity.key", "ca.crt", "data.key", "raft", super::RAFT_WATERMARK];
/// How the names of directories begin that have the parts of a former member.
const ASIDE: &str = "left-";
/// An empty file of a node with `[join]` that has been a member.
const JOINED: &str = "joined";

/// Whether a name in the data directory is one of a member's parts, or of a copy that was set aside or is being made.
pub(super) fn is_part(name: &str) -> bool {
    PARTS.contains(&name) || name.starts_with("raft") || name.starts_with(ASIDE)
}

/// Without its identity, the data of a member look like those of an interrupted init, which the next init deletes.
pub(super) fn note_membership(data_dir: &Path) {
    let path = data_dir.join(JOINED);
    if !path.exists()
        && let Err(error) = durable_file::replace(&path, Access::Owner, b"")
    {
        tracing::warn!(%error, file = %path.display(), "a file cannot be written");
    }
}

/// Whether the machine was a member once. In doubt it was.
pub(super) fn was_member(data_dir: &Path) -> bool {
    let is_aside = |entry: io::Result<std::fs::DirEntry>| {
        entry
            .map_or(true, |entry| entry.file_name() == JOINED || entry.file_name().to_string_lossy().starts_with(ASIDE))
    };
    std::fs::read_dir(data_dir).map_or(true, |mut entries| entries.any(is_aside))
}

/// Moves the parts of a member into a directory of their own. Returns that directory.
pub(super) fn set_aside(data_dir: &Path) -> io::Result<PathBuf> {
    posthouse_storage::spool::note_leaving(&data_dir.join("spool"))?;
    let stamp: String = rfc3339(now_ms()).chars().filter(char::is_ascii_alphanumeric).collect();
    let aside = data_dir.join(format!("{ASIDE}{stamp}"));
    std::fs::create_dir_all(&aside)?;
    for part in PARTS {
        match std::fs::rename(data_dir.join(part), aside.join(part)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            Ok(()) | Err(_) => {}
        }
    }
    std::fs::File::open(data_dir)?.sync_all()?;
    Ok(aside)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_queue_stays_and_everything_else_is_kept_aside() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["identity.json", "data.key", "usage"] {
            std::fs::write(dir.path().join(name), name).unwrap();
        }
        for name in ["raft", "spool"] {
            std::fs::create_dir(dir.path().join(name)).unwrap();
        }
        let aside = set_aside(dir.path()).unwrap();
        for name in ["identity.json", "data.key", "raft"] {
            assert!(!dir.path().join(name).exists() && aside.join(name).exists(), "{name}");
        }
        assert!(dir.path().join("spool").exists() && dir.path().join("usage").exists());
    }
}
