//! Replaces a front's process with a new one. On SIGHUP (`systemctl reload`) the running process starts its successor
//! with its own command line: the program that is installed now is started, and keepalived, which finds the process by
//! its command line, finds the new one too. The process that serves reports that to the service manager (sd_notify(3))
//! and becomes the main process of the service. [`super::handover`] passes the sockets.

use std::ffi::OsStr;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::process::ExitStatus;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::process::{Child, Command};
use tokio::signal::unix::Signal;
use tokio::time::sleep;
use tracing::{info, warn};

use crate::FrontHandle;

/// Environment variable with the service manager's socket, if there is one.
const NOTIFY_SOCKET: &str = "NOTIFY_SOCKET";
/// The service manager reads at once; a start must not hang if it does not.
const TELL_TIMEOUT: Duration = Duration::from_secs(1);
/// The flag with which a front takes the sockets of the running process.
const TAKEOVER: &str = "--takeover";
/// Pause before a failed front is started again; as `RestartSec=` of its unit.
const RESTART_PAUSE: Duration = Duration::from_secs(1);

/// Reports to the service manager that this process serves and is the main one of its service. Does nothing without a
/// service manager.
pub fn tell_serving() {
    let Some(path) = std::env::var_os(NOTIFY_SOCKET) else { return };
    let message = format!("MAINPID={}\nREADY=1", std::process::id());
    if let Err(error) = tell(&path, message.as_bytes()) {
        warn!(path = %path.display(), %error, "the service manager cannot be told that this process serves");
    }
}

fn tell(path: &OsStr, message: &[u8]) -> io::Result<()> {
    // sd_notify(3): a leading @ marks an abstract socket name.
    let address = match path.as_bytes() {
        [b'@', name @ ..] => SocketAddr::from_abstract_name(name)?,
        _ => SocketAddr::from_pathname(path)?,
    };
    let socket = UnixDatagram::unbound()?;
    socket.set_write_timeout(Some(TELL_TIMEOUT))?;
    socket.send_to_addr(message, &address).map(drop)
}

/// Starts a successor on each SIGHUP. Until a successor serves, this process continues, even if the successor fails. If
/// a successor fails later, while this process still waits for its sessions, it is started again here: the service
/// manager cannot see the end of a process that is not yet its child, and would take the front for stopped
/// (systemd.service(5), `Restart=on-failure`).
///
/// # Cancel safety
/// Cancel safe: a started process continues.
pub async fn renew(mut hangup: Signal, front: FrontHandle) {
    let is_succeeded = || front.shared.is_succeeded.load(Ordering::Acquire);
    while hangup.recv().await.is_some() && !is_succeeded() {
        info!("another process of this front is started, to take over");
        let mut ended = run(Some(TAKEOVER)).await;
        while is_succeeded() {
            if ended.as_ref().is_ok_and(ExitStatus::success) {
                return;
            }
            let how = in_words(ended);
            warn!(how, "the process that took over has failed: the front is started anew");
            ended = run(None).await;
            sleep(RESTART_PAUSE).await;
        }
        let how = in_words(ended);
        warn!(how, "the process that was to take over has ended: this one goes on");
    }
}

fn in_words(ended: io::Result<ExitStatus>) -> String {
    ended.map_or_else(|error| error.to_string(), |status| status.to_string())
}

/// Starts this program again and waits until it ends.
async fn run(takeover: Option<&str>) -> io::Result<ExitStatus> {
    let mut successor = start(takeover)?;
    successor.wait().await
}

fn start(takeover: Option<&str>) -> io::Result<Child> {
    let mut words = std::env::args_os();
    let program = words.next().ok_or(io::ErrorKind::NotFound)?;
    // The flag comes last, because keepalived identifies the process by the arguments before it.
    Command::new(program).args(words.filter(|word| word != TAKEOVER)).args(takeover).spawn()
}
