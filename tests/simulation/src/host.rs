//! A machine with a node: its data directory, and the ways in which its process starts and ends.

use std::cell::{Cell, RefCell};
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::{fs, io};

use metrics_exporter_prometheus::PrometheusBuilder;
use posthouse_core::config::NodeConfig;
use posthouse_node::app::{self, AppError};
use posthouse_runtime::shutdown::Scope;
use posthouse_simulated_database::stored;
use posthouse_simulated_machine::{Machine, Process, lock, true_ms};
use serde::Deserialize;
use tokio::sync::oneshot;

use crate::checks::{places, rights};
use crate::faults::kinds::Kind;
use crate::journal;
use crate::outside::{Connector, DEFAULT_PORT};
use crate::plan::Plan;
use crate::world::until;

pub(crate) fn name(number: usize) -> String {
    format!("n{}", number + 1)
}

pub(crate) fn number_of(ip: IpAddr) -> Option<usize> {
    match ip {
        IpAddr::V4(ip) if ip.octets()[2] == 0 => usize::from(ip.octets()[3]).checked_sub(1),
        _ => None,
    }
}

pub(crate) struct Host {
    pub(crate) number: usize,
    pub(crate) name: String,
    pub(crate) machine: Machine,
    pub(crate) config: NodeConfig,
    running: RefCell<Option<Running>>,
    /// Why the last process ended by itself.
    pub(crate) error: RefCell<Option<String>>,
    /// It has a fault that does not end.
    pub(crate) is_given_up: Cell<bool>,
    /// That fault cuts its links.
    pub(crate) is_cut_off: Cell<bool>,
    /// How many faults cut it off for a while.
    pub(crate) isolations: Cell<u32>,
    /// How many faults have it now, and how many of them stop its node.
    pub(crate) faults: Cell<usize>,
    pub(crate) stops: Cell<usize>,
    /// No status has shown yet that it has got over its last fault.
    pub(crate) is_ailing: Cell<bool>,
    /// When an older data directory last came back.
    pub(crate) returned_ms: Cell<Option<u64>>,
}

/// The member that a data directory belongs to.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub(crate) struct Identity {
    pub(crate) cluster_id: String,
    pub(crate) node_id: u64,
}

struct Running {
    process: Process,
    scope: Scope,
    ended: oneshot::Receiver<Result<(), AppError>>,
    is_paused: bool,
}

impl Host {
    pub(crate) fn new(number: usize, plan: &Plan) -> Self {
        let (name, ip) = (name(number), Ipv4Addr::new(10, 0, 0, u8::try_from(number + 1).expect("there are few")));
        let Plan { retry_secs, snapshot_count, .. } = plan;
        let mut text = format!(
            "[node]\nname = '{name}'\nfqdn = '{name}.relay.example'\ndata_dir = '{name}'\nsocket = '{name}.socket'\n\
             http = '{ip}:9100'\ndrain_timeout = '5s'\n\
             [cluster]\nlisten = '{ip}:7100'\nsnapshot_count = {snapshot_count}\n\
             [health]\ndisk_probe_interval = '1s'\n[dns]\nservers = ['10.0.9.53']\n[queue]\n"
        );
        // Shorter than the later intervals, or a long backlog would have no retries to spread.
        let glitch_secs = if plan.count(Kind::HopIsDown) > 0 { 3 } else { *retry_secs };
        text += &format!("glitch_retry_interval = '{glitch_secs}s'\n");
        for kind in ["transient_failure", "message", "outbound_connection_failure"] {
            text += &format!("{kind}_retry_interval = '{retry_secs}s'\n");
        }
        for port in Connector::ALL.map(Connector::port).into_iter().chain([DEFAULT_PORT]) {
            text += &format!("[[smtp]]\nlisten = '{ip}:{port}'\n");
        }
        if plan.has_secret {
            let all: Vec<String> = (1..=plan.nodes).map(|number| format!("10.0.0.{number}:7100")).collect();
            let (founders, further) = all.split_at(all.len().min(3));
            text += &format!(
                "[join]\ncluster = 'posthouse'\nsecret_file = 'secret'\nfounders = {founders:?}\ndiscover = {further:?}\n"
            );
            fs::write("secret", "the-secret-of-all-nodes-in-a-run-of-the-simulation").expect("the run has a directory");
        }
        let file = PathBuf::from(format!("{name}.toml"));
        fs::write(&file, text).expect("the run has a directory");
        let config = NodeConfig::load(&file).expect("the file is valid");
        let (running, error, is_given_up, is_cut_off, isolations) = Default::default();
        let (faults, stops, is_ailing, returned_ms) = Default::default();
        Self {
            number,
            name,
            machine: Machine::new(ip.into()),
            config,
            running,
            error,
            is_given_up,
            is_cut_off,
            isolations,
            faults,
            stops,
            is_ailing,
            returned_ms,
        }
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.config.node.data_dir
    }

    pub(crate) fn identity(&self) -> Option<Identity> {
        let text = fs::read_to_string(self.dir().join("identity.json")).ok()?;
        Some(serde_json::from_str(&text).expect("an identity is written whole"))
    }

    /// When its process must run next.
    pub(crate) fn due_ms(&self) -> Option<u64> {
        self.running.borrow().as_ref().filter(|running| !running.is_paused).map(|running| running.process.due_ms())
    }

    /// Its wall clock, for a script.
    pub(crate) fn now_ms(&self) -> Option<i64> {
        self.running.borrow().as_ref().map(|running| running.process.enter(posthouse_simulated_machine::now_ms))
    }

    pub(crate) fn is_running(&self) -> bool {
        self.running.borrow().is_some()
    }

    pub(crate) fn start(&self) {
        if self.is_running() {
            return;
        }
        journal::note(format!("{} starts", self.name));
        let (process, scope, (done, ended)) = (Process::start(&self.machine), Scope::new(), oneshot::channel());
        let metrics = process.enter(|| PrometheusBuilder::new().build_recorder().handle());
        let node = app::run_node(self.config.clone(), metrics, scope.clone());
        process.spawn(async move { drop(done.send(node.await)) });
        self.error.take();
        self.running.replace(Some(Running { process, scope, ended, is_paused: false }));
    }

    pub(crate) fn run(&self) {
        let ended = self.running.borrow_mut().as_mut().filter(|running| !running.is_paused).and_then(|running| {
            running.process.run();
            running.ended.try_recv().ok()
        });
        if let Some(ended) = ended {
            journal::note(format!("{} has ended: {ended:?}", self.name));
            self.error.replace(ended.err().map(|error| error.to_string()));
            self.crash();
        }
    }

    pub(crate) fn crash(&self) {
        if let Some(running) = self.running.take() {
            running.process.kill(false);
        }
    }

    /// Sends the signal to stop, and kills the process if it does not, as systemd does.
    pub(crate) async fn stop(&self) {
        let process = self.machine.process();
        self.running.borrow().iter().for_each(|running| running.scope.end());
        if !until(40_000, || self.machine.process() != process || !self.is_running()).await {
            self.crash();
        }
    }

    pub(crate) fn cut_power(&self, spool_ignores_syncs: bool) {
        if let Some(running) = self.running.take() {
            running.process.kill(true);
        }
        for (part, ignores_syncs) in [("spool", spool_ignores_syncs), ("raft/db", false), ("records", false)] {
            stored::find(&self.dir().join(part)).inspect(|db| lock(db).cut_power(ignores_syncs));
        }
        places::after_fault(self);
    }

    /// Deletes the mark of how far the spool was synced, so that the node does not notice lost writes.
    pub(crate) fn forget_syncs(&self) {
        let _ = fs::remove_file(self.dir().join("spool/CONFIRMED"));
    }

    pub(crate) fn pause(&self) {
        self.running.borrow_mut().iter_mut().for_each(|running| running.is_paused = true);
    }

    /// Ends a pause of the process, or a sleep of the machine.
    pub(crate) fn resume(&self, has_slept: bool) {
        for running in self.running.borrow_mut().iter_mut().filter(|running| running.is_paused) {
            running.is_paused = false;
            if has_slept { running.process.wake_up() } else { running.process.resume() }
        }
    }

    /// Runs a command of `posthouse` that needs the node stopped.
    pub(crate) fn offline(&self, what: &str, command: impl FnOnce(&NodeConfig) -> Result<String, AppError>) -> String {
        self.crash();
        let process = Process::start(&self.machine);
        let printed = process.enter(|| command(&self.config)).unwrap_or_else(|error| error.to_string());
        process.kill(false);
        journal::note(format!("{}: posthouse {what}: {}", self.name, printed.lines().next().unwrap_or_default()));
        places::after_fault(self);
        printed
    }

    pub(crate) fn repair_spool(&self) {
        self.offline("repair-spool", |config| app::repair_spool(&config.node.data_dir));
    }

    /// Deletes a part of the data directory, or all of it, and puts `copy` in its place.
    pub(crate) fn replace(&self, part: &str, copy: Option<&Path>) {
        self.crash();
        let path = self.dir().join(part);
        let before = self.identity();
        let _ = fs::remove_dir_all(&path);
        let _ = copy.map(|copy| fs::rename(copy, path.components().as_path()));
        if before.is_none() || self.identity() != before {
            rights::forget(self.number);
        }
        if copy.is_none() {
            return places::after_lost_disk(self);
        }
        self.returned_ms.set(Some(true_ms()));
        places::after_fault(self);
    }

    /// Moves the data directory away, as if its volume were not mounted.
    pub(crate) fn hide(&self, to: &Path) {
        self.crash();
        let _ = fs::rename(self.dir(), to);
        self.replace("", None);
    }

    /// Copies a part of the data directory as it is at this moment.
    pub(crate) fn copy(&self, part: &str, to: &Path) {
        // There is nothing to copy on a machine without a disk.
        let _ = copy_directory(&self.dir().join(part), to);
    }
}

fn copy_directory(from: &Path, to: &Path) -> io::Result<()> {
    let mut entries = fs::read_dir(from)?.collect::<io::Result<Vec<_>>>()?;
    entries.sort_by_key(fs::DirEntry::file_name);
    fs::create_dir_all(to)?;
    for entry in entries.iter().filter(|entry| entry.file_name() != "ballast") {
        let target = to.join(entry.file_name());
        match entry.file_type()?.is_dir() {
            true => copy_directory(&entry.path(), &target)?,
            false => drop(fs::copy(entry.path(), target)?),
        }
    }
    stored::detach(to)
}
