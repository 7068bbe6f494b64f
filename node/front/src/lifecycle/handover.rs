//! Restarts and upgrades a front without refusing a connection. The running process passes its listening sockets to its
//! successor as file descriptors over a Unix socket (`SCM_RIGHTS`, unix(7)). Both then share the accept queues, so no
//! queued connection is lost. The successor accepts as soon as it knows which backends are up, and reports that it
//! serves. Only then does the old process stop accepting and let its sessions finish. If the successor dies earlier,
//! the old process continues as before.

use std::io::{self, IoSlice, IoSliceMut, Read, Write};
use std::mem::MaybeUninit;
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags,
};
use serde::{Deserialize, Serialize};
use tokio::net::{TcpListener, UnixListener};
use tracing::{info, warn};

use crate::shutdown::{Scope, run_blocking};

/// In the front's data directory.
const SOCKET: &str = "handover.sock";
/// SCM_MAX_FD is 253 (unix(7)); a front has a socket for each worker and address.
const SOCKETS_MAX: usize = 250;
const NAMES_BYTES_MAX: usize = 16 * 1024;
/// Sent by the new process: first `GIVE`, then `SERVING` once it serves.
const GIVE: u8 = b'G';
const SERVING: u8 = b'S';
/// Time limit for each short read or write.
const TALK_TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit for the new process to start serving. It reads its files and checks the backends first.
const SERVING_TIMEOUT: Duration = Duration::from_secs(60);

/// Why the sockets could not be taken over.
#[derive(Debug, thiserror::Error)]
pub enum HandoverError {
    /// No front runs with this data directory, or its socket cannot be used.
    #[error("{path}: no running front hands its sockets over: {source}", path = path.display())]
    Socket {
        /// The handover socket.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// The running process sent something unexpected.
    #[error("the running front handed over {0}")]
    Nonsense(String),
}

/// Identifies a socket to both processes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Name {
    /// A socket for devices, by its address in the configuration file, where the port may be 0.
    Listen(SocketAddr),
    /// `/readyz` and `/metrics`.
    Http,
    /// The local administration socket.
    Local,
}

/// Sockets taken over from the previous process.
#[derive(Debug, Default)]
pub struct Inherited {
    sockets: Vec<(Name, OwnedFd)>,
    predecessor: Option<UnixStream>,
}

impl Inherited {
    fn find(&mut self, name: &Name) -> Option<OwnedFd> {
        let index = self.sockets.iter().position(|(known, _)| known == name)?;
        Some(self.sockets.remove(index).1)
    }

    /// The sockets of a `[[listen]]` address; empty if the previous process had none.
    pub(crate) fn take(&mut self, address: SocketAddr) -> Vec<std::net::TcpListener> {
        std::iter::from_fn(|| self.find(&Name::Listen(address)).map(Into::into)).collect()
    }

    /// The socket of `/readyz`.
    pub fn take_http(&mut self) -> Option<io::Result<TcpListener>> {
        self.find(&Name::Http).map(|fd| TcpListener::from_std(fd.into()))
    }

    /// The socket of local administration.
    pub fn take_local(&mut self) -> Option<io::Result<UnixListener>> {
        self.find(&Name::Local).map(|fd| UnixListener::from_std(fd.into()))
    }

    /// The previous process. It keeps accepting until [`Predecessor::serving`] is called.
    pub fn take_predecessor(&mut self) -> Option<Predecessor> {
        self.predecessor.take().map(Predecessor)
    }
}

/// The process that handed its sockets over.
#[derive(Debug)]
pub struct Predecessor(UnixStream);

impl Predecessor {
    /// Reports that this process serves. The previous one then stops accepting and lets its sessions finish.
    ///
    /// # Errors
    /// When that process has already ended.
    pub async fn serving(self) -> io::Result<()> {
        run_blocking(move || (&self.0).write_all(&[SERVING])).await
    }
}

/// Takes the sockets of the front that runs with `data_dir`.
///
/// # Errors
/// When none runs there.
pub async fn take_over(data_dir: &Path) -> Result<Inherited, HandoverError> {
    let path = data_dir.join(SOCKET);
    run_blocking(move || receive(&path)).await
}

/// The new process's side: sends `GIVE` and receives the length of the names together with the sockets, then the names
/// as JSON.
fn receive(path: &Path) -> Result<Inherited, HandoverError> {
    let failed = |source| HandoverError::Socket { path: path.to_owned(), source };
    let mut stream = UnixStream::connect(path).map_err(failed)?;
    stream.set_read_timeout(Some(TALK_TIMEOUT)).map_err(failed)?;
    stream.set_write_timeout(Some(TALK_TIMEOUT)).map_err(failed)?;
    stream.write_all(&[GIVE]).map_err(failed)?;
    let mut length = [0; 4];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(SOCKETS_MAX))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let received = rustix::net::recvmsg(
        &stream,
        &mut [IoSliceMut::new(&mut length)],
        &mut control,
        RecvFlags::CMSG_CLOEXEC | RecvFlags::WAITALL,
    );
    let received = received.map_err(|error| failed(error.into()))?;
    let mut fds = Vec::new();
    for message in control.drain() {
        if let RecvAncillaryMessage::ScmRights(rights) = message {
            fds.extend(rights);
        }
    }
    let length = u32::from_be_bytes(length) as usize;
    if received.bytes != 4 || length > NAMES_BYTES_MAX {
        return Err(HandoverError::Nonsense(format!("{} bytes, then {length}", received.bytes)));
    }
    let mut names = vec![0; length];
    stream.read_exact(&mut names).map_err(failed)?;
    let names: Vec<Name> =
        serde_json::from_slice(&names).map_err(|error| HandoverError::Nonsense(error.to_string()))?;
    if names.len() != fds.len() {
        return Err(HandoverError::Nonsense(format!("{} sockets and {} names", fds.len(), names.len())));
    }
    Ok(Inherited { sockets: names.into_iter().zip(fds).collect(), predecessor: Some(stream) })
}

/// Hands this process's sockets to its successor.
#[derive(Debug)]
pub struct Handover {
    path: PathBuf,
    sockets: Vec<(Name, OwnedFd)>,
}

impl Handover {
    #[must_use]
    pub fn new(data_dir: &Path) -> Self {
        Self { path: data_dir.join(SOCKET), sockets: Vec::new() }
    }

    /// The socket of `/readyz`.
    ///
    /// # Errors
    /// When there are too many open files.
    pub fn add_http(&mut self, listener: &TcpListener) -> io::Result<()> {
        self.add(Name::Http, listener.as_fd())
    }

    /// The socket of local administration.
    ///
    /// # Errors
    /// When there are too many open files.
    pub fn add_local(&mut self, listener: &UnixListener) -> io::Result<()> {
        self.add(Name::Local, listener.as_fd())
    }

    /// Adds a socket for devices, by its address in the configuration file.
    pub(crate) fn add_listen(&mut self, address: SocketAddr, listener: &std::net::TcpListener) -> io::Result<()> {
        self.add(Name::Listen(address), listener.as_fd())
    }

    fn add(&mut self, name: Name, fd: BorrowedFd<'_>) -> io::Result<()> {
        if self.sockets.len() < SOCKETS_MAX {
            self.sockets.push((name, fd.try_clone_to_owned()?));
        }
        Ok(())
    }

    /// Returns when a successor serves; the caller then drains. Without one it never returns.
    ///
    /// # Cancel safety
    /// Cancel safe: a successor in the middle of a handover finds the connection closed.
    pub async fn serve(&self) {
        let listener = match self.bind() {
            Ok(listener) => listener,
            Err(error) => {
                warn!(path = %self.path.display(), %error, "this front cannot hand its sockets over");
                return std::future::pending().await;
            }
        };
        loop {
            let Ok((stream, _)) = listener.accept().await else {
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            };
            match self.hand_over(stream).await {
                Ok(()) => return info!("another process of this front serves: this one accepts no more"),
                Err(error) => warn!(%error, "a successor did not come to serve: this process goes on"),
            }
        }
    }

    fn bind(&self) -> io::Result<UnixListener> {
        // The process that bound it before has ended, or knows that this one serves.
        let _ = std::fs::remove_file(&self.path);
        let listener = UnixListener::bind(&self.path)?;
        std::fs::set_permissions(&self.path, std::fs::Permissions::from_mode(0o600))?;
        Ok(listener)
    }

    async fn hand_over(&self, stream: tokio::net::UnixStream) -> io::Result<()> {
        // Whoever has the sockets receives the devices' mail, so only this user and root may take them.
        let peer = stream.peer_cred()?.uid();
        if peer != 0 && peer != rustix::process::geteuid().as_raw() {
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, format!("user {peer} asked")));
        }
        let stream = stream.into_std()?;
        let mut sockets = Vec::new();
        for (name, fd) in &self.sockets {
            sockets.push((name.clone(), fd.try_clone()?));
        }
        run_blocking(move || give(stream, &sockets)).await
    }
}

impl Drop for Inherited {
    fn drop(&mut self) {
        for (name, _) in &self.sockets {
            info!(?name, "a socket of the process before is in no file any more and is closed");
        }
    }
}

/// The old process's side of [`receive`]. Returns once the new process has sent `SERVING`.
fn give(mut stream: UnixStream, sockets: &[(Name, OwnedFd)]) -> io::Result<()> {
    stream.set_nonblocking(false)?;
    stream.set_read_timeout(Some(TALK_TIMEOUT))?;
    stream.set_write_timeout(Some(TALK_TIMEOUT))?;
    let mut word = [0; 1];
    stream.read_exact(&mut word)?;
    if word != [GIVE] {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let names: Vec<&Name> = sockets.iter().map(|(name, _)| name).collect();
    let names = serde_json::to_vec(&names)?;
    let fds: Vec<BorrowedFd<'_>> = sockets.iter().map(|(_, fd)| fd.as_fd()).collect();
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(SOCKETS_MAX))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&fds));
    let length = u32::try_from(names.len()).unwrap_or(u32::MAX).to_be_bytes();
    rustix::net::sendmsg(&stream, &[IoSlice::new(&length)], &mut control, SendFlags::empty())?;
    stream.write_all(&names)?;
    stream.set_read_timeout(Some(SERVING_TIMEOUT))?;
    stream.read_exact(&mut word)?;
    if word == [SERVING] { Ok(()) } else { Err(io::ErrorKind::InvalidData.into()) }
}

/// Waits for a successor that serves, calls `succeeded`, and then ends `scope`. Returns false if `scope` ended first.
/// Call it only once this process serves, because it takes the handover socket from the previous process.
pub async fn until_succeeded(handover: Handover, scope: &Scope, succeeded: impl FnOnce()) -> bool {
    tokio::select! {
        () = scope.ended() => {
            let _ = std::fs::remove_file(&handover.path);
            false
        }
        () = handover.serve() => {
            succeeded();
            scope.end();
            true
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::proxy::listen::listen;

    #[tokio::test]
    async fn sockets_are_handed_over_with_the_connections_in_their_queue() {
        let dir = tempfile::tempdir().unwrap();
        let listeners = listen("127.0.0.1:0".parse().unwrap(), 3).unwrap();
        let address = listeners[0].local_addr().unwrap();
        let mut handover = Handover::new(dir.path());
        listeners.iter().for_each(|listener| handover.add_listen(address, listener).unwrap());
        handover.add_http(&TcpListener::bind("127.0.0.1:0").await.unwrap()).unwrap();
        let scope = Scope::new();
        let (inner, (sender, receiver)) = (scope.clone(), tokio::sync::oneshot::channel());
        scope.spawn(async move {
            let _ = sender.send(until_succeeded(handover, &inner, || ()).await);
        });
        let mut inherited = loop {
            match take_over(dir.path()).await {
                Ok(inherited) => break inherited,
                Err(_) => tokio::task::yield_now().await,
            }
        };
        // Connected, spread over three queues, not accepted yet. Then the old process closes its own descriptors.
        let mut devices: Vec<_> = (0..30).map(|_| std::net::TcpStream::connect(address).unwrap()).collect();
        drop(listeners);
        let successors = inherited.take(address);
        assert!(successors.len() == 3 && inherited.take(address).is_empty() && inherited.take_http().is_some());
        // A device may be connected a moment before its connection is in the queue.
        let (mut from, until) = (Vec::new(), std::time::Instant::now() + Duration::from_secs(10));
        while from.len() < devices.len() && std::time::Instant::now() < until {
            from.extend(successors.iter().filter_map(|listener| Some(listener.accept().ok()?.1)));
        }
        from.sort_unstable();
        devices.sort_unstable_by_key(|device| device.local_addr().unwrap());
        assert!(from.iter().eq(devices.iter().map(|device| device.local_addr().unwrap()).collect::<Vec<_>>().iter()));
        assert!(!scope.is_ended(), "not before the new one serves");
        inherited.take_predecessor().unwrap().serving().await.unwrap();
        assert!(receiver.await.unwrap() && scope.is_ended());
    }

    #[tokio::test]
    async fn a_successor_that_dies_changes_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let scope = Scope::new();
        let (inner, handover) = (scope.clone(), Handover::new(dir.path()));
        scope.spawn(async move {
            let _ = until_succeeded(handover, &inner, || ()).await;
        });
        for _ in 0..2 {
            let inherited = loop {
                match take_over(dir.path()).await {
                    Ok(inherited) => break inherited,
                    Err(_) => tokio::task::yield_now().await,
                }
            };
            drop(inherited);
        }
        assert!(!scope.is_ended());
        scope.end();
    }

    #[tokio::test]
    async fn there_is_nothing_to_take_where_nobody_runs() {
        let dir = tempfile::tempdir().unwrap();
        let error = take_over(dir.path()).await.unwrap_err().to_string();
        assert!(error.contains("no running front"), "{error}");
    }
}
