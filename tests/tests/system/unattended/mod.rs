//! Clusters that no administrator puts together: `[join]`, the chart, the playbook, and certificates by ACME.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod acme;
pub(crate) mod ansible;
mod forming;
mod growing;
mod helm;
mod leaving;
mod repairs;
mod replacing;
mod volumes;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use posthouse_tests::cluster::START;
use posthouse_tests::faults::netns::run;
use posthouse_tests::scratch::spare_ballast;
use posthouse_tests::{Ctl, Proc, Scratch, binary, free_port, try_http_get, until};
use serde_json::Value;

/// The number of the front among the machines of a [`Farm`].
const FRONT: u8 = 100;

/// Machines on loopback that all have the same node file. Nodes 1 to 3 are the founders.
struct Farm {
    running: BTreeMap<u8, Proc>,
    rpc: u16,
    http: u16,
    smtp: u16,
    dir: Scratch,
}

impl Farm {
    /// For so many nodes. None runs yet.
    fn new(nodes: u8) -> Self {
        let (rpc, http, smtp) = (free_port(), free_port(), free_port());
        let farm = Self { running: BTreeMap::new(), rpc, http, smtp, dir: Scratch::in_memory() };
        for name in ["node.secret", "front.secret", "admin.token"] {
            farm.write(name, &new_secret());
        }
        let (root, all) = (farm.dir.path().display(), (1..=nodes).map(|node| farm.rpc(node)).collect::<Vec<_>>());
        let (founders, further) = all.split_at(3);
        let common = format!("name = '${{NAME}}'\ndata_dir = '{root}/${{NAME}}'\nhttp = '${{ADDRESS}}:{http}'");
        let join = format!("[join]\ncluster = 'mail'\nfounders = {founders:?}");
        let node = format!(
            "[node]\n{common}\n[cluster]\nlisten = '${{ADDRESS}}:{rpc}'\n\
             [[smtp]]\nlisten = '${{ADDRESS}}:{smtp}'\nservice_port = 25\n\
             {join}\ndiscover = {further:?}\nsecret_file = '{root}/node.secret'\n\
             front_secret_file = '{root}/front.secret'\nadmin_token_file = '{root}/admin.token'\n"
        );
        let front = format!(
            "[front]\n{common}\ndial_from = '${{ADDRESS}}'\n[[listen]]\naddress = '${{ADDRESS}}:{smtp}'\nservice_port = 25\n\
             {join}\nsecret_file = '{root}/front.secret'\n"
        );
        farm.write("node.toml", &node);
        farm.write("front.toml", &front);
        farm
    }

    /// With the three founders as a healthy cluster.
    fn formed(nodes: u8) -> Self {
        let mut farm = Self::new(nodes);
        // The further nodes come into the file after the founders have started.
        (1..=3).for_each(|node| farm.start_with(node, ("discover", "# discover")));
        farm.healthy(3);
        farm
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.path(name)).unwrap()
    }

    fn write(&self, name: &str, text: &str) -> String {
        std::fs::write(self.path(name), text).unwrap();
        self.path(name).display().to_string()
    }

    fn at(machine: u8, port: u16) -> SocketAddr {
        SocketAddr::from(([127, 0, 40, machine], port))
    }

    fn rpc(&self, node: u8) -> String {
        Self::at(node, self.rpc).to_string()
    }

    fn start(&mut self, machine: u8) {
        self.start_with(machine, ("", ""));
    }

    /// Starts a machine whose file has the second text in place of the first.
    fn start_with(&mut self, machine: u8, (usual, own): (&str, &str)) {
        let (kind, name) = (if machine == FRONT { "front" } else { "node" }, format!("n{machine}"));
        let text = self.read(&format!("{kind}.toml")).replace(usual, own);
        let file = if usual.is_empty() { format!("{kind}.toml") } else { self.write(&format!("{name}.toml"), &text) };
        let args = [
            format!("NAME={name}"),
            format!("ADDRESS={}", Self::at(machine, 0).ip()),
            binary("posthouse").display().to_string(),
            kind.to_owned(),
            format!("--config={}", self.path(&file).display()),
        ];
        self.running.remove(&machine);
        if machine != FRONT {
            spare_ballast(&self.path(&name));
        }
        self.running.insert(machine, Proc::start(&name, self.dir.path(), Path::new("env"), &args));
    }

    /// Kills a machine, and empties its disk.
    fn destroy(&mut self, machine: u8) {
        self.running.remove(&machine);
        std::fs::remove_dir_all(self.path(&format!("n{machine}"))).unwrap();
    }

    fn ctl(&self, node: u8) -> Ctl {
        let (config, socket) = (self.path("ctl"), self.path(&format!("n{node}/node.sock")));
        Ctl::new(&["--config-dir", config.to_str().unwrap(), "--socket", socket.to_str().unwrap()])
    }

    /// `posthousectl` on another machine, with contexts of its own.
    fn remote(&self, name: &str) -> Ctl {
        Ctl::new(&["--config-dir", self.path(name).to_str().unwrap()])
    }

    /// Waits until `/readyz` and the log of a machine have this reason.
    #[track_caller]
    fn waits(&self, machine: u8, reason: &str) {
        until(START, &format!("n{machine} waits: {reason}"), || {
            let (code, page) = try_http_get(Self::at(machine, self.http), "/readyz").ok()?;
            (code == 503 && page.contains(reason)).then_some(())
        });
        let logged = serde_json::to_string(reason).unwrap();
        assert!(self.running[&machine].log_text().contains(&logged[1..logged.len() - 1]), "{reason}");
    }

    /// Waits until the cluster is healthy with so many voters, and checks that no disk has another cluster.
    #[track_caller]
    fn healthy(&self, voters: usize) -> Value {
        let status = until(2 * START, &format!("{voters} nodes are healthy"), || {
            let mut nodes = self.running.keys().filter(|machine| **machine != FRONT);
            let is_healthy = |status: &Value| status["healthy"] == true && status["voters"] == voters;
            nodes.find_map(|node| self.ctl(*node).try_json(&["cluster", "status"]).filter(is_healthy))
        });
        assert_eq!(self.clusters(), BTreeSet::from([status["cluster_id"].to_string()]));
        status
    }

    /// The ids of the clusters on all disks.
    fn clusters(&self) -> BTreeSet<String> {
        let identity = |node| std::fs::read(self.path(&format!("n{node}/identity.json"))).ok();
        let id = |bytes: Vec<u8>| serde_json::from_slice::<Value>(&bytes).unwrap()["cluster_id"].to_string();
        (1..10).filter_map(identity).map(id).collect()
    }

    #[track_caller]
    fn is_ready(&self, machine: u8) {
        until(START, &format!("n{machine} is ready"), || {
            try_http_get(Self::at(machine, self.http), "/readyz").ok().filter(|(code, _)| *code == 200)
        });
    }
}

fn new_secret() -> String {
    run("openssl", &["rand", "-base64", "32"])
}

/// Runs a command. Returns whether it succeeded, and all of its output.
fn output(command: &mut Command) -> (bool, String) {
    let output = command.stdin(std::process::Stdio::null()).output().unwrap();
    (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

#[track_caller]
fn succeeds(command: &mut Command) -> String {
    let (succeeded, said) = output(command);
    assert!(succeeded, "{command:?}\n{said}");
    said
}

/// `PATH` with the programs of this build first.
fn path_with_programs() -> String {
    format!("{}:{}", binary("posthouse").parent().unwrap().display(), std::env::var("PATH").unwrap())
}

/// The ids of the messages in a maildir.
fn arrived(maildir: &Path) -> BTreeSet<String> {
    let files = std::fs::read_dir(maildir.join("new")).into_iter().flatten().flatten();
    let id = |message: String| Some(message.split_once("Message-ID: <")?.1.split_once('@')?.0.to_owned());
    files.filter_map(|file| id(std::fs::read_to_string(file.path()).ok()?)).collect()
}

fn start_mail_server(netns: Option<&str>, dir: &Path, address: SocketAddr) -> Proc {
    let args = ["sink".to_owned(), format!("--listen={address}"), format!("--maildir={}/maildir", dir.display())];
    Proc::start_in(netns, "mail-server", dir, &binary("posthouse"), &args)
}
