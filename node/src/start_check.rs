//! What the configuration file does not show, and still keeps a node or front from working as it says: ports that other
//! programs have, and the name that the machine joined its cluster with.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use posthouse_core::config::NodeConfig;
use posthouse_core::pki::Identity;
use posthouse_front::FrontConfig;
use posthouse_node::app::AppError;
use posthouse_outbound::check_trust_anchors;
use posthouse_policy::advice::command;
use posthouse_runtime::join_section::JoinSection;
use socket2::{Domain, Socket, Type};

/// What `check-config` warns of for a node.
pub(crate) fn node(config: &NodeConfig) -> Vec<String> {
    let name = other_name(&config.node.data_dir, &config.node.name);
    name.into_iter().chain(short_times(config)).chain(taken_port(&config.socket(), &sockets(config))).collect()
}

/// The warning for a file that shortens the times of Raft, as the example file did before version 0.5.0.
pub(crate) fn short_times(config: &NodeConfig) -> Option<String> {
    let times = config.cluster.times;
    times.are_short().then(|| {
        format!(
            "this file results in {times}, and a time below its default may fail on a busy disk or link: remove \
             heartbeat, election_timeout_min and election_timeout_max from [cluster]"
        )
    })
}

/// As [`node`], for a front.
pub(crate) fn front(config: &FrontConfig) -> Vec<String> {
    let mut sockets = vec![("http", config.front.http)];
    sockets.extend(config.listen.iter().map(|socket| ("smtp socket", socket.address)));
    let name = other_name(&config.front.data_dir, &config.front.name);
    name.into_iter().chain(taken_port(&config.front.socket(), &sockets)).collect()
}

/// Checks the keys for DNSSEC.
///
/// # Errors
/// When the file cannot be used.
pub(crate) fn trust_anchors(config: &NodeConfig) -> Result<(), String> {
    config.dns.trust_anchor_file.as_deref().map_or(Ok(()), check_trust_anchors)
}

/// Checks the secrets of `[join]`.
///
/// # Errors
/// When one cannot be used.
pub(crate) fn secrets(join: Option<&JoinSection>) -> Result<(), String> {
    join.map_or(Ok(()), JoinSection::check_files).map_err(|(key, cause)| format!("{key}: {cause}"))
}

/// As [`secrets`], but a member starts all the same: it needs no secret for mail.
///
/// # Errors
/// When one cannot be used, and the machine belongs to no cluster.
pub(crate) fn secrets_at_start(join: Option<&JoinSection>, data_dir: &Path) -> Result<(), String> {
    match secrets(join) {
        Err(reason) if Identity::exists(data_dir) => {
            tracing::warn!(reason, "a secret of [join] cannot be used");
            Ok(())
        }
        checked => checked,
    }
}

/// Checks the ports of a machine without a cluster. It does not need them yet, but `cluster init` would fail.
///
/// # Errors
/// When one cannot be bound.
pub(crate) fn ports(config: &NodeConfig) -> Result<(), AppError> {
    if matches!(Identity::load(&config.node.data_dir), Ok(None)) { bind(&sockets(config)) } else { Ok(()) }
}

fn sockets(config: &NodeConfig) -> Vec<(&'static str, SocketAddr)> {
    let mut sockets = vec![("cluster port", config.cluster.listen), ("http", config.node.http)];
    sockets.extend(config.node.agent.map(|address| ("agent", address)));
    sockets.extend(config.smtp.iter().map(|socket| ("smtp socket", socket.listen)));
    sockets
}

/// Binds a socket and closes it again. It never listens, so that no client is connected.
pub(crate) fn try_bind(address: SocketAddr) -> io::Result<()> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    // Old connections in TIME_WAIT do not matter, and a listening program does.
    socket.set_reuse_address(true)?;
    if address.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    socket.bind(&address.into())
}

fn bind(sockets: &[(&'static str, SocketAddr)]) -> Result<(), AppError> {
    sockets.iter().try_for_each(|&(what, address)| {
        try_bind(address).map_err(|source| AppError::Bind { what, address: address.to_string(), source })
    })
}

/// The first socket that cannot be bound; nothing if the program itself runs and has them, or if this user cannot know.
fn taken_port(local_socket: &Path, sockets: &[(&'static str, SocketAddr)]) -> Option<String> {
    match UnixStream::connect(local_socket) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::ConnectionRefused) => {}
        _ => return None,
    }
    match bind(sockets) {
        Err(AppError::Bind { source, .. }) if source.kind() == ErrorKind::PermissionDenied => None,
        result => result.err().map(|error| error.to_string()),
    }
}

/// Adds to the error of a program of user `uid` why it may not use a file: usually root has run the program once.
pub(crate) fn with_owner(error: String, data_dir: &Path, uid: u32) -> String {
    let is_denied = error.contains("Permission denied") && error.contains(&format!("{}/", data_dir.display()));
    match foreign_file(data_dir, uid).filter(|_| is_denied) {
        Some(file) => {
            let dir = data_dir.display();
            let chown = command!("sudo chown -R").typed([format!("--reference={dir}")]).value(&dir);
            format!("{error}. {} belongs to another user: {chown}", file.display())
        }
        None => error,
    }
}

/// The first file below a directory that another user than `uid` owns.
fn foreign_file(dir: &Path, uid: u32) -> Option<PathBuf> {
    let paths = std::fs::read_dir(dir).ok()?.filter_map(|entry| Some(entry.ok()?.path()));
    let mut found = paths.filter_map(|path| {
        let facts = path.symlink_metadata().ok()?;
        if facts.uid() == uid { facts.is_dir().then(|| foreign_file(&path, uid))? } else { Some(path) }
    });
    found.next()
}

/// The warning for a machine that is in its cluster under another name than the file says.
pub(crate) fn other_name(data_dir: &Path, name: &str) -> Option<String> {
    let identity = Identity::load(data_dir).ok()??;
    (identity.name != name).then(|| {
        format!(
            "the file names this machine \"{name}\", but it is \"{}\" in cluster {} since it joined, and stays so; see \
             \"Move or rename a node\" in docs/operations.md",
            identity.name, identity.cluster
        )
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_denied_file_of_another_user_is_named() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("raft")).unwrap();
        let file = dir.path().join("raft/LOCK");
        std::fs::write(&file, "").unwrap();
        let own = file.metadata().unwrap().uid();
        let said = |error: &str, uid| with_owner(error.to_owned(), dir.path(), uid);
        let denied = format!("{}: Permission denied", file.display());
        assert_eq!(said(&denied, own), denied);
        assert_eq!(said("/run/node.sock: Permission denied", own + 1), "/run/node.sock: Permission denied");
        let helps = said(&denied, own + 1);
        assert!(helps.contains("raft belongs to another user: sudo chown -R --reference="), "{helps}");
    }
}
