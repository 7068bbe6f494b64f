//! A measured relay: its address, and the processes that work for it. Each starts in a new directory on the same disk.

use std::any::Any;
use std::io::{Error, Result};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use posthouse_tests::free_port;

use super::waits::Waits;
use super::{Stage, process};
use crate::proxy::proxies::haproxy;

/// Time limit for a relay's first answer.
const START: Duration = Duration::from_secs(60);

/// A running relay, stopped on drop.
pub struct Relay {
    /// Name in the result table.
    pub name: &'static str,
    /// What differs from other relays of this name, of which only the best is compared.
    pub variant: String,
    /// Address for SMTP clients.
    pub smtp: SocketAddr,
    pids: Vec<u32>,
    running: Vec<Box<dyn Any>>,
}

impl Relay {
    pub(super) fn new(name: &'static str, smtp: SocketAddr) -> Self {
        Self { name, variant: String::new(), smtp, pids: Vec::new(), running: Vec::new() }
    }

    /// Adds a process that ends when `guard` is dropped.
    pub(super) fn add(&mut self, pid: u32, guard: impl Any) {
        self.pids.push(pid);
        self.running.push(Box::new(guard));
    }

    pub(super) fn spawn(&mut self, command: &mut Command) -> Result<()> {
        let program = command.get_program().display().to_string();
        let child = command.spawn().map_err(|error| Error::other(format!("{program}: {error}")))?;
        self.add(child.id(), Killed(child));
        Ok(())
    }

    /// Processor time of all its processes and their children.
    #[must_use]
    pub fn cpu(&self) -> Duration {
        self.pids.iter().map(|pid| process::cpu(*pid)).sum()
    }

    /// Bytes that all its processes and their children have written to the disk.
    #[must_use]
    pub fn written(&self) -> u64 {
        self.pids.iter().map(|pid| process::written(*pid)).sum()
    }
}

struct Killed(Child);

impl Drop for Killed {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

pub(super) fn local() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], free_port()))
}

pub(super) fn wait_until(what: &str, mut is_done: impl FnMut() -> bool) -> Result<()> {
    let began = Instant::now();
    while !is_done() {
        if began.elapsed() > START {
            return Err(Error::other(format!("{what}: not within {START:?}")));
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    Ok(())
}

pub(super) fn wait_until_it_answers(name: &str, address: SocketAddr) -> Result<()> {
    wait_until(&format!("{name} answers on {address}"), || TcpStream::connect(address).is_ok())
}

/// Writes `cert.pem` and `key.pem`, with a key of the same type as the cluster's certificate has.
pub(super) fn make_certificate(dir: &Path, stage: Stage) -> Result<()> {
    let key = if stage == Stage::EcdsaSite { "ec -pkeyopt ec_paramgen_curve:P-256" } else { "rsa:2048" };
    let request = format!("req -x509 -newkey {key} -nodes -subj /CN=localhost -keyout key.pem -out cert.pem");
    let made = Command::new("openssl").args(request.split(' ')).current_dir(dir).output()?;
    if made.status.success() { Ok(()) } else { Err(Error::other("openssl makes no certificate")) }
}

/// The bare loop, as a separate process of this program. With `has_copy` a second process syncs a copy. At a site, three
/// loops stand behind HAProxy, as three nodes stand behind a front.
///
/// # Errors
/// When it does not start.
pub fn reference(dir: &Path, sink: SocketAddr, has_copy: bool, stage: Stage, waits: &Waits) -> Result<Relay> {
    let mut relay = Relay::new(if has_copy { "loop-copied" } else { "loop" }, local());
    let program = waits.program(&std::env::current_exe()?);
    let is_site = stage != Stage::Direct;
    let (role, loops) =
        if is_site { ("--site-loop", vec![local(), local(), local()]) } else { ("--loop", vec![relay.smtp]) };
    if is_site {
        make_certificate(dir, stage)?;
    }
    for (number, listen) in loops.iter().enumerate() {
        let mut command = Command::new(&program);
        command.args([role, &listen.to_string()]).arg(dir.join(format!("log{number}"))).arg(sink.to_string());
        if has_copy {
            let (copy, log) = (local(), dir.join(format!("copy{number}")));
            relay.spawn(Command::new(&program).args(["--copy", &copy.to_string()]).arg(log))?;
            wait_until_it_answers("the copy", copy)?;
            command.arg(waits.node(copy)?.to_string());
        }
        relay.spawn(&mut command)?;
        wait_until_it_answers(relay.name, *listen)?;
    }
    if is_site {
        let proxy = haproxy(dir, &loops)?;
        relay.smtp = proxy.address;
        relay.add(proxy.pid, proxy);
    }
    Ok(relay)
}
