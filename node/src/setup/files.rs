//! The files that setup writes. The first line of each has a checksum of the rest, which tells setup's own file from a
//! file that an administrator has edited or written. Only its own are replaced.

use std::fs::{DirBuilder, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, fchown};
use std::path::Path;

use posthouse_core::pki::sha256_hex;
use posthouse_runtime::durable_file::{self, Access};
use posthouse_runtime::text_file;

use super::error::{Obstacle, Result};

pub(super) const DIRECTORY: &str = "/etc/posthouse";
pub(super) const NODE_FILE: &str = "/etc/posthouse/node.toml";
pub(super) const FRONT_FILE: &str = "/etc/posthouse/front.toml";
pub(super) const NODE_SECRET: &str = "/etc/posthouse/node.secret";
/// `join.discover_file`.
pub(super) const NODE_LIST: &str = "/etc/posthouse/nodes";
pub(super) const RECORD: &str = "/etc/posthouse/setup.json";
/// The cluster's list as this machine has last got it.
pub(super) const LAST_VIRTUAL_IPS: &str = "/etc/posthouse/virtual-ips.json";
pub(super) const KEEPALIVED_FILE: &str = "/etc/keepalived/keepalived.conf";
pub(super) const PEER_LIST: &str = "/etc/keepalived/posthouse-peers.conf";
pub(super) const KEEPALIVED_DROP_IN: &str = "/etc/systemd/system/keepalived.service.d/posthouse.conf";

const MARK: &str = "#posthouse-setup:";
const FILE_BYTES_MAX: u64 = 1 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Author {
    /// The file does not exist.
    None,
    Setup,
    /// Setup wrote it, and it was edited since.
    Edited,
    Other,
}

pub(super) fn author(path: &str) -> Result<Author> {
    let Some(text) = read(path)? else { return Ok(Author::None) };
    Ok(match text.split_once('\n') {
        Some((_, body)) if text == marked(body) => Author::Setup,
        _ if text.contains(MARK) => Author::Edited,
        _ => Author::Other,
    })
}

/// Writes the file unless it has this text or another author. Returns whether it did.
pub(super) fn write_own(path: &str, body: &str) -> Result<bool> {
    match author(path)? {
        Author::None | Author::Setup => write(path, &marked(body)),
        Author::Edited | Author::Other => Ok(false),
    }
}

/// Writes the file unless it has this text. Returns whether it did.
pub(super) fn write(path: &str, text: &str) -> Result<bool> {
    if read(path)?.as_deref() == Some(text) {
        return Ok(false);
    }
    let path = Path::new(path);
    replace(path, text).map_err(|error| Obstacle::of_file(path, error))?;
    Ok(true)
}

pub(super) fn remove(path: &str) -> Result<()> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(Obstacle::of_file(Path::new(path), error).into()),
        Ok(()) | Err(_) => Ok(()),
    }
}

pub(super) fn read(path: &str) -> Result<Option<String>> {
    match text_file::read_bytes(Path::new(path), FILE_BYTES_MAX) {
        Ok(bytes) => Ok(Some(String::from_utf8_lossy(&bytes).into_owned())),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Obstacle::of_file(Path::new(path), error).into()),
    }
}

/// The lines of a file that are no comments, each as its words.
pub(super) fn words(text: &str) -> impl Iterator<Item = Vec<&str>> {
    let lines = text.lines().filter_map(|line| line.split(['#', '!']).next());
    lines.map(|line| line.split_whitespace().collect::<Vec<_>>()).filter(|words| !words.is_empty())
}

pub(super) fn includes_peer_list(keepalived_file: &str) -> bool {
    words(keepalived_file).any(|words| words == ["include", PEER_LIST])
}

/// A keepalived with another file may serve something else.
pub(super) fn is_keepalived_ours() -> Result<bool> {
    Ok(read(KEEPALIVED_FILE)?.is_some_and(|text| includes_peer_list(&text))
        || author(KEEPALIVED_FILE)? == Author::Setup)
}

fn marked(body: &str) -> String {
    format!("{MARK}{}\n{body}", sha256_hex(body.as_bytes()))
}

/// Files in `/etc/posthouse` get the group of that directory, in which node and front are. Root's umask does not count.
fn replace(path: &Path, text: &str) -> io::Result<()> {
    let directory = path.parent().ok_or(ErrorKind::InvalidInput)?;
    DirBuilder::new().recursive(true).mode(0o755).create(directory)?;
    let group = directory.metadata()?.gid();
    let mode = if path.starts_with(DIRECTORY) { 0o640 } else { 0o644 };
    durable_file::replace_with(path, Access::Owner, |file| {
        fchown(file.get_ref(), None, Some(group))?;
        file.get_ref().set_permissions(Permissions::from_mode(mode))?;
        file.write_all(text.as_bytes())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unchanged_file_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("new/file").display().to_string();
        assert_eq!(["a\n", "a\n", "b\n"].map(|text| write_own(&path, text).unwrap()), [true, false, true]);
        for (text, expected) in
            [(marked("b\n") + "c\n", Author::Edited), ("b\n".to_owned(), Author::Other), (String::new(), Author::Other)]
        {
            std::fs::write(&path, &text).unwrap();
            assert!(!write_own(&path, "d\n").unwrap());
            assert_eq!((author(&path).unwrap(), read(&path).unwrap()), (expected, Some(text)));
        }
    }
}
