//! Nodes, a front and a sink, as processes of the binaries under test.

use std::fs::{File, Permissions};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::faults::netns::{in_namespace, inside};
use crate::harm::{Harm, demand_no_crash};
use crate::scratch::{Scratch, spare_ballast};
use crate::strict_log::{demand_no_panic, repeated_key};
use crate::wait::{CTL_CALLS, report, until};

/// Time limit for the start of a process on a busy machine.
pub const START: Duration = Duration::from_secs(60);

/// The directory of the checkout.
pub fn repository() -> PathBuf {
    // At run time, because cargo reuses libraries that were built in another clone from the same sources.
    let package = std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_else(|| env!("CARGO_MANIFEST_DIR").into());
    Path::new(&package).parent().unwrap().to_owned()
}

/// A program of this build. It is in the directory of the profile, somewhere above the test's own executable.
pub fn binary(name: &str) -> PathBuf {
    let own = std::env::current_exe().unwrap();
    let found = own.ancestors().map(|directory| directory.join(name)).find(|path| path.is_file());
    found.unwrap_or_else(|| panic!("{name} is missing above {}: run `cargo build --workspace` first", own.display()))
}

/// Below the kernel's ephemeral ports, so that outgoing connections cannot take these ports.
const PORTS: std::ops::Range<u16> = 15_000..32_000;
const BLOCK: u16 = 100;
/// The blocks with the ports of the quickstart, which the clusters in `tests/released` have in their state.
const FIXED_BLOCKS: [u16; 13] =
    [22_400, 22_500, 23_400, 23_500, 24_400, 24_500, 25_400, 25_500, 27_100, 28_400, 29_100, 29_500, 29_600];

/// Port blocks locked by this process, and the unused ports of the last block.
static OWN_PORTS: Mutex<(Vec<File>, std::ops::Range<u16>)> = Mutex::new((Vec::new(), 0..0));

/// The file whose lock stands for a block of ports.
fn block_file(base: u16) -> File {
    // Not in TMPDIR: other test runs on this machine may have another one.
    let dir = Path::new("/tmp/posthouse-test-ports");
    std::fs::create_dir_all(dir).unwrap();
    // Shared by all users. Only the owner may change the mode, and only the owner of a file may open it for writing.
    let _ = std::fs::set_permissions(dir, Permissions::from_mode(0o1777));
    let path = dir.join(base.to_string());
    File::create_new(&path).or_else(|_| File::open(&path)).unwrap()
}

/// Waits until no other thread or process uses the fixed ports, and locks them until the file is closed.
pub fn lock_fixed_ports() -> File {
    let file = block_file(FIXED_BLOCKS[0]);
    rustix::fs::flock(&file, rustix::fs::FlockOperation::LockExclusive).unwrap();
    file
}

/// Locks a block of ports that no other process uses.
fn port_block() -> (File, std::ops::Range<u16>) {
    for base in PORTS.step_by(BLOCK.into()).filter(|base| !FIXED_BLOCKS.contains(base)) {
        let file = block_file(base);
        if rustix::fs::flock(&file, rustix::fs::FlockOperation::NonBlockingLockExclusive).is_ok() {
            return (file, base..base + BLOCK);
        }
    }
    panic!("every block of test ports is taken")
}

pub fn free_port() -> u16 {
    let mut own = OWN_PORTS.lock().unwrap_or_else(PoisonError::into_inner);
    loop {
        if let Some(port) = own.1.find(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok()) {
            return port;
        }
        let (file, ports) = port_block();
        own.0.push(file);
        own.1 = ports;
    }
}

/// A process that is killed on drop.
pub struct Proc {
    pub name: String,
    pub child: Child,
    pub log: PathBuf,
}

impl Proc {
    pub fn start(name: &str, dir: &Path, program: &Path, args: &[String]) -> Self {
        Self::start_in(None, name, dir, program, args)
    }

    pub fn start_in(netns: Option<&str>, name: &str, dir: &Path, program: &Path, args: &[String]) -> Self {
        let log = dir.join(format!("{name}.log"));
        let out = File::options().create(true).append(true).open(&log).unwrap();
        let child = in_namespace(netns, program)
            .args(args)
            .env("RUST_BACKTRACE", "1")
            .stdin(Stdio::null())
            .stdout(out.try_clone().unwrap())
            .stderr(out)
            .spawn()
            .unwrap();
        Self { name: name.to_owned(), child, log }
    }

    pub fn pid(&self) -> Pid {
        Pid::from_child(&self.child)
    }

    /// Sends a signal. After SIGSTOP, waits until every thread has stopped, because a running thread could still greet
    /// a device.
    pub fn signal(&self, signal: Signal) {
        if signal == Signal::STOP { stop(self.pid()) } else { kill_process(self.pid(), signal).unwrap() }
    }

    /// Sends SIGKILL and waits for the end.
    pub fn kill(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// Sends SIGTERM and waits for the end. Returns the exit code.
    pub fn terminate(&mut self) -> Option<i32> {
        self.signal(Signal::TERM);
        let status =
            until(Duration::from_secs(60), "the process ends after SIGTERM", || self.child.try_wait().unwrap());
        println!("{} ended: {status}", self.name);
        status.code()
    }

    /// Bytes of resident memory that no file backs (proc(5)). Pages of the program are left out: the kernel drops them
    /// and reads them again as it likes.
    pub fn resident(&self) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.child.id())).unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).expect("a resident size");
        line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() * 1024
    }

    pub fn log_text(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(&self.log).unwrap_or_default()).into_owned()
    }
}

/// Stops every thread of a process.
pub fn stop(pid: Pid) {
    kill_process(pid, Signal::STOP).unwrap();
    until(Duration::from_secs(10), "every thread is stopped", || is_stopped(pid).then_some(()));
}

/// Whether all threads are in state T (proc(5)).
fn is_stopped(pid: Pid) -> bool {
    let Ok(threads) = std::fs::read_dir(format!("/proc/{}/task", pid.as_raw_nonzero())) else { return true };
    threads
        .filter_map(|thread| std::fs::read_to_string(thread.ok()?.path().join("stat")).ok())
        .all(|stat| stat.rsplit_once(") ").is_some_and(|(_, rest)| rest.starts_with(['T', 'Z', 'X'])))
}

impl Drop for Proc {
    fn drop(&mut self) {
        let _ = self.child.kill();
        if let Ok(status) = self.child.wait() {
            demand_no_crash(&self.name, status);
        }
        let text = self.log_text();
        demand_no_panic(&self.name, &text);
        if std::thread::panicking() {
            let tail: Vec<&str> = text.lines().rev().take(25).collect();
            eprintln!("---- the end of {}'s log", self.name);
            tail.iter().rev().for_each(|line| eprintln!("{line}"));
        } else if let Some(line) = repeated_key(&text) {
            panic!("the log of {} has a line that programs misread: {line}", self.name);
        }
    }
}

/// Runs posthousectl with a context.
#[derive(Clone)]
pub struct Ctl {
    base: Vec<String>,
    netns: Option<String>,
    under: Vec<String>,
}

impl Ctl {
    pub fn new(base: &[&str]) -> Self {
        Self { base: base.iter().map(|&word| word.to_owned()).collect(), netns: None, under: Vec::new() }
    }

    /// Runs all later commands in this network namespace.
    #[must_use]
    pub fn within(self, netns: Option<String>) -> Self {
        Self { netns, ..self }
    }

    /// Runs all later commands behind these words, as [`NodeAddresses::under`].
    #[must_use]
    pub fn under(self, under: Vec<String>) -> Self {
        Self { under, ..self }
    }

    /// Runs the command, and repeats it if its answer was lost.
    pub fn run(&self, args: &[&str]) -> Output {
        self.until_told(args).0
    }

    fn once(&self, args: &[&str]) -> Output {
        let began = Instant::now();
        let output = self.command(args).output().unwrap();
        report(&format!("posthousectl {}", args.join(" ")), began);
        output
    }

    /// Runs the command until it is answered. Also returns whether an earlier answer was lost.
    fn until_told(&self, args: &[&str]) -> (Output, bool) {
        let (mut output, mut was_lost) = (self.once(args), false);
        for _ in 0..2 {
            if is_lost(&output) {
                (output, was_lost) = (self.once(args), true);
            }
        }
        (output, was_lost)
    }

    /// The command, not yet run.
    pub fn command(&self, args: &[&str]) -> Command {
        CTL_CALLS.set(CTL_CALLS.get() + 1);
        let words: Vec<PathBuf> = self.under.iter().map(PathBuf::from).chain([binary("posthousectl")]).collect();
        let mut command = in_namespace(self.netns.as_deref(), &words[0]);
        command
            .args(&words[1..])
            .args(&self.base)
            .args(args)
            .env_remove("POSTHOUSECTL_CONFIG_DIR")
            .stdin(Stdio::null());
        command
    }

    /// Runs the command, requires exit code 0, and returns standard output. After a lost answer "exists already" or
    /// "not found" means that the change had been made.
    #[track_caller]
    pub fn ok(&self, args: &[&str]) -> String {
        let (output, was_lost) = self.until_told(args);
        let said = String::from_utf8_lossy(&output.stderr);
        let made = match output.status.code() {
            Some(6) => was_lost && !said.contains("PH-REV-001"),
            Some(3) => was_lost && args.iter().any(|word| ["delete", "remove"].contains(word)),
            _ => false,
        };
        let out = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() || made, "posthousectl {args:?}: {}\n{out}{said}", output.status);
        out.into_owned()
    }

    /// Runs with `-o json` and parses the answer, whatever the exit code.
    #[track_caller]
    pub fn json(&self, args: &[&str]) -> Value {
        let output = self.run(&[args, &["-o", "json"]].concat());
        serde_json::from_slice(&output.stdout).unwrap_or_else(|error| {
            let (out, err) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
            panic!("posthousectl {args:?}: {error}\n{out}{err}")
        })
    }

    /// The record of the newest change that no node made by itself. Nodes may reassign copies at any moment, and the
    /// history in JSON lists such changes too.
    #[track_caller]
    pub fn last_change(&self) -> Value {
        let history = self.json(&["history", "list"]);
        let mut records = history["records"].as_array().unwrap().iter();
        records.find(|record| !record["who"].as_str().unwrap().starts_with("node:")).unwrap().clone()
    }

    /// The output of `status`. Its exit code is 1 also while one node has a slow disk for a moment.
    pub fn status(&self) -> String {
        String::from_utf8_lossy(&self.run(&["status"]).stdout).into_owned()
    }

    /// Runs with `-o json` and parses the answer. `None` if there is none, for example while the cluster starts.
    pub fn try_json(&self, args: &[&str]) -> Option<Value> {
        serde_json::from_slice(&self.run(&[args, &["-o", "json"]].concat()).stdout).ok()
    }

    /// Runs and returns the exit code and standard error.
    pub fn fails(&self, args: &[&str]) -> (i32, String) {
        let output = self.run(args);
        (output.status.code().unwrap_or(-1), String::from_utf8_lossy(&output.stderr).into_owned())
    }
}

/// Runs a command, and again if its answer was lost. For commands that need a new token each time.
#[track_caller]
fn repeat_if_lost(mut command: impl FnMut() -> Output) {
    let mut output = command();
    for _ in 0..2 {
        if is_lost(&output) {
            output = command();
        }
    }
    let (out, err) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{}\n{out}{err}", output.status);
}

/// Whether the answer was lost in an election, as after a disk pause of a second. Waits for the next leader.
fn is_lost(output: &Output) -> bool {
    let said = String::from_utf8_lossy(&output.stderr);
    let lost = output.status.code() == Some(7) && said.contains("PH-RAFT-002");
    if lost {
        eprintln!("once more: {said}");
        std::thread::sleep(Duration::from_secs(2));
    }
    lost
}

#[derive(Clone)]
pub struct NodeAddresses {
    pub name: String,
    pub dir: PathBuf,
    pub rpc: SocketAddr,
    pub http: SocketAddr,
    pub smtp: SocketAddr,
    pub submission: SocketAddr,
    pub submissions: SocketAddr,
    /// Stands for `{console}` in the stage's lines.
    pub console: SocketAddr,
    /// Network namespace of the node; `None` for the test's own.
    pub netns: Option<String>,
    /// Prefix for the node's command line from its next start on, such as a tracer or `env` with a preloaded library.
    /// It must replace itself with the node's process.
    pub under: Vec<String>,
    /// The program from its next start on.
    pub program: PathBuf,
}

/// Where one process of a cluster runs.
#[derive(Clone)]
pub struct Place {
    /// Its address. A front also connects to nodes from it.
    pub address: IpAddr,
    /// Network namespace; `None` for the test's own.
    pub netns: Option<String>,
}

/// Where the processes of a cluster run, and additional lines for their files.
pub struct Stage<'a> {
    /// The number of nodes at the start. They are named `n1`, `n2` and so on.
    pub nodes: usize,
    /// Called with the name (`sink`, `n1`, `n2`, `n3`, `front`) and directory of each process, before the directory is
    /// used.
    pub place: &'a dyn Fn(&str, &Path) -> Place,
    /// The front's listen address, to which devices connect.
    pub listen: IpAddr,
    pub target: IpAddr,
    /// The addresses of devices that may relay.
    pub devices: &'a str,
    /// Lines for the `[cluster]` section of every node file.
    pub cluster_lines: &'a str,
    /// More lines for every node file and the front's file.
    pub node_lines: &'a str,
    pub front_lines: &'a str,
    /// Port for agent checks at each node's address.
    pub agent_port: Option<u16>,
    /// The program of nodes and front; `None` for that of this build.
    pub program: Option<&'a Path>,
    /// Whether the data are on the machine's disk instead of in memory, because writes and syncs are the subject.
    pub is_on_disk: bool,
}

/// Everything on loopback.
fn on_loopback(name: &str, _: &Path) -> Place {
    let last = if name == "front" { 2 } else { 1 };
    Place { address: IpAddr::from([127, 0, 0, last]), netns: None }
}

impl Stage<'_> {
    /// Three nodes on loopback.
    pub fn loopback() -> Self {
        let (listen, target) = (Ipv4Addr::LOCALHOST.into(), Ipv4Addr::LOCALHOST.into());
        Self {
            nodes: 3,
            place: &on_loopback,
            listen,
            target,
            devices: "127.0.31.0/24",
            cluster_lines: "",
            node_lines: "",
            front_lines: "",
            agent_port: None,
            program: None,
            is_on_disk: false,
        }
    }

    fn program(&self) -> PathBuf {
        self.program.map_or_else(|| binary("posthouse"), Path::to_owned)
    }
}

/// Retries each second, however long a test takes. The first interval alone counts for only four retries.
pub const EVERY_SECOND: &str = "[queue]\nglitch_retry_interval = \"1s\"\ntransient_failure_retry_interval = \"1s\"\n\
    message_retry_interval = \"1s\"\noutbound_connection_failure_retry_interval = \"1s\"\n";

/// Nodes, a front and a sink.
pub struct TestCluster {
    pub nodes: Vec<NodeAddresses>,
    pub procs: Vec<Option<Proc>>,
    pub front: Option<Proc>,
    pub sink: Proc,
    pub smtp: SocketAddr,
    pub submission: SocketAddr,
    pub submissions: SocketAddr,
    pub front_http: SocketAddr,
    pub sink_addr: SocketAddr,
    pub ctl: Ctl,
    pub user: String,
    pub password: String,
    /// Network namespace of the sink and the devices.
    pub netns: Option<String>,
    /// Network namespace of the front.
    pub front_netns: Option<String>,
    /// The front's program from its next start on.
    pub front_program: PathBuf,
    /// As [`NodeAddresses::under`].
    pub front_under: Vec<String>,
    devices: String,
    /// The last field, so that it is dropped last: in a failed test the processes print their logs first.
    pub dir: Scratch,
}

fn local(port: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], port))
}

impl TestCluster {
    /// Starts three nodes and creates the objects that most tests need: accepted domain `corp.example`, connector
    /// `printers` for 127.0.31.0/24, route `*` to the sink, credential `scanner@corp.example`.
    pub fn start() -> Self {
        Self::start_with("")
    }

    /// Starts a cluster with more lines in every node file.
    pub fn start_with(extra: &str) -> Self {
        Self::start_on(&Stage { node_lines: extra, ..Stage::loopback() })
    }

    /// Like [`Self::start`], for claims that need no second node and no second copy.
    pub fn one_node() -> Self {
        Self::one_node_with("")
    }

    /// Starts one node with more lines in its file.
    pub fn one_node_with(extra: &str) -> Self {
        Self::start_on(&Stage { nodes: 1, node_lines: extra, ..Stage::loopback() })
    }

    /// Starts a cluster on this stage.
    pub fn start_on(stage: &Stage<'_>) -> Self {
        let dir = if stage.is_on_disk { Scratch::on_disk() } else { Scratch::in_memory() };
        let root = dir.path().to_owned();
        let place = |name: &str| {
            let own = root.join(name);
            std::fs::create_dir_all(&own).unwrap();
            (stage.place)(name, &own)
        };
        let at_sink = place("sink");
        let sink_addr = SocketAddr::new(at_sink.address, free_port());
        let maildir = root.join("maildir");
        let sink_args = ["sink", "--listen", &sink_addr.to_string(), "--maildir", maildir.to_str().unwrap()];
        let netns = at_sink.netns.as_deref();
        let sink = Proc::start_in(netns, "sink", &root, &binary("posthouse"), &sink_args.map(str::to_owned));
        let names = (1..=stage.nodes).map(|number| format!("n{number}"));
        let nodes: Vec<_> = names.map(|name| node_files(&root, &name, place(&name), stage)).collect();
        let procs = nodes.iter().map(|node| Some(start_node(&root, node))).collect();
        let at_front = place("front");
        let ports = [free_port(), free_port(), free_port()];
        let front_http = local(free_port());
        front_files(&root, "front", "front1", &at_front, stage, ports, front_http);
        let [smtp, submission, submissions] = ports.map(|port| SocketAddr::new(stage.target, port));
        let ctl_dir = root.join("ctl");
        let ctl = Ctl::new(&["--config-dir", ctl_dir.to_str().unwrap(), "--context", "test"]);
        let mut cluster = Self {
            dir,
            nodes,
            procs,
            front: None,
            sink,
            smtp,
            submission,
            submissions,
            front_http,
            sink_addr,
            ctl: ctl.within(at_sink.netns.clone()),
            user: "scanner@corp.example".to_owned(),
            password: String::new(),
            netns: at_sink.netns,
            front_netns: at_front.netns,
            front_program: stage.program(),
            front_under: Vec::new(),
            devices: stage.devices.to_owned(),
        };
        cluster.start_front();
        cluster.init();
        cluster
    }

    /// Runs `what` in the network namespace of the devices.
    pub fn at_devices<T: Send>(&self, what: impl FnOnce() -> T + Send) -> T {
        inside(self.netns.as_deref(), what)
    }

    /// Requests an HTTP page of a node.
    pub fn node_page(&self, index: usize, path: &str) -> (u16, String) {
        let node = &self.nodes[index];
        inside(node.netns.as_deref(), || crate::http_get(node.http, path))
    }

    /// Requests an HTTP page of the front.
    pub fn front_page(&self, path: &str) -> (u16, String) {
        inside(self.front_netns.as_deref(), || crate::http_get(self.front_http, path))
    }

    pub fn path(&self) -> &Path {
        self.dir.path()
    }

    pub fn start_front(&mut self) {
        let config = self.path().join("front/front.toml");
        let (program, args) = command_line(&self.front_under, &self.front_program, "front", &config);
        self.front = Some(Proc::start_in(self.front_netns.as_deref(), "front", self.path(), &program, &args));
    }

    /// posthousectl on a local socket.
    pub fn local_ctl(&self, socket: &str) -> Ctl {
        let (config, socket) = (self.path().join("ctl"), self.path().join(socket));
        let ctl = Ctl::new(&["--config-dir", config.to_str().unwrap(), "--socket", socket.to_str().unwrap()]);
        ctl.within(self.netns.clone())
    }

    fn init(&mut self) {
        let sockets = self.nodes.iter().map(|node| node.dir.join("node.sock"));
        for socket in sockets.chain([self.path().join("front/front.sock")]) {
            until(START, &socket.display().to_string(), || socket.exists().then_some(()));
        }
        let first = self.local_ctl("n1/node.sock");
        let words = ["cluster", "init", "--name", "test", "--context", "test", "--smtp-name", "localhost"];
        first.ok(&words);
        // In parallel, because each command waits for disks and other nodes. Node ids follow the order of the nodes.
        self.password = std::thread::scope(|scope| {
            scope.spawn(|| {
                for node in &self.nodes[1..] {
                    self.join(&first, &format!("{}/node.sock", node.name), "node", "voter");
                }
            });
            scope.spawn(|| self.join(&first, "front/front.sock", "front", "front"));
            first.ok(&["domain", "add", "corp.example"]);
            let printers = ["connector", "create", "printers", "--template", "anonymous-relay", "--from"];
            first.ok(&[&printers[..], &[&self.devices]].concat());
            first.ok(&["route", "add", "*", "--to", &self.sink_addr.to_string()]);
            self.make_credential(&first, &self.user)
        });
        // The front answers as soon as one node is ready, and tests also connect to the last node itself.
        until(START, "the last node has caught up", || {
            (!first.try_json(&["cluster", "status"])?.to_string().contains("catching-up")).then_some(())
        });
        self.wait_for_front();
    }

    /// Creates a credential with a generated password, which is shown once. If the answer was lost, the credential may
    /// exist with an unknown password: it is deleted and created again.
    fn make_credential(&self, ctl: &Ctl, user: &str) -> String {
        let create = || ctl.once(&["credential", "create", user, "--own-domain", "--generate", "-o", "json"]);
        let mut output = create();
        while is_lost(&output) {
            while is_lost(&ctl.once(&["credential", "delete", user, "--yes"])) {}
            output = create();
        }
        let made: Value = serde_json::from_slice(&output.stdout)
            .unwrap_or_else(|error| panic!("{error}: {}", String::from_utf8_lossy(&output.stderr)));
        made["password"].as_str().expect("the generated password is shown once").to_owned()
    }

    /// Joins a node or front to the cluster, and repeats it with a new token if the answer was lost.
    fn join(&self, member: &Ctl, socket: &str, noun: &str, role: &str) {
        let mut is_repeated = false;
        repeat_if_lost(|| {
            if std::mem::replace(&mut is_repeated, true) {
                // The cluster may have the member although the answer was lost.
                let name = if noun == "front" { "front1" } else { socket.split('/').next().unwrap() };
                let force = if noun == "front" { &[][..] } else { &["--force"] };
                member.run(&[&[noun, "remove", name, "--yes"], force].concat());
            }
            self.local_ctl(socket).once(&[noun, "add", "--token", &token(member, role)])
        });
    }

    pub fn token(&self, role: &str) -> String {
        token(&self.ctl, role)
    }

    /// Starts another node on loopback and joins it to the cluster. It becomes the last of `nodes`.
    pub fn join_node(&mut self, name: &str) {
        self.join_node_on(&Stage::loopback(), name);
    }

    /// Starts another node on this stage and joins it to the cluster.
    pub fn join_node_on(&mut self, stage: &Stage<'_>, name: &str) {
        self.join_as("voter", stage, name);
    }

    /// Like [`Self::join_node`], without a vote.
    pub fn join_learner(&mut self, name: &str) {
        self.join_as("learner", &Stage::loopback(), name);
    }

    fn join_as(&mut self, role: &str, stage: &Stage<'_>, name: &str) {
        let root = self.path().to_owned();
        std::fs::create_dir_all(root.join(name)).unwrap();
        let node = node_files(&root, name, (stage.place)(name, &root.join(name)), stage);
        self.procs.push(Some(start_node(&root, &node)));
        self.nodes.push(node);
        self.add_node(self.nodes.len() - 1, role, &[]);
    }

    /// Joins a machine with an empty disk in the place of a node that was killed for good. With the same name it also
    /// has the same addresses.
    pub fn replace_node(&mut self, stage: &Stage<'_>, index: usize, name: &str) {
        assert!(self.procs[index].is_none());
        let (root, lost) = (self.path().to_owned(), self.nodes[index].clone());
        std::fs::remove_dir_all(lost.dir.join("data")).unwrap();
        std::fs::remove_file(lost.dir.join("node.sock")).unwrap();
        if name != lost.name {
            std::fs::create_dir_all(root.join(name)).unwrap();
            self.nodes[index] = node_files(&root, name, (stage.place)(name, &root.join(name)), stage);
        }
        self.restart_node(index);
        self.add_node(index, "voter", &["--replaces", &lost.name]);
    }

    /// Joins a node that has just started to the cluster.
    fn add_node(&self, index: usize, role: &str, more: &[&str]) {
        let node = &self.nodes[index];
        until(START, "its socket", || node.dir.join("node.sock").exists().then_some(()));
        repeat_if_lost(|| self.own_ctl(index).once(&[&["node", "add", "--token", &self.token(role)], more].concat()));
    }

    /// Whether no node is taking over messages of another one, which may have the only copy of some.
    pub fn has_no_takeover(&self) -> bool {
        let status = self.ctl.try_json(&["status"]);
        status.is_some_and(|status| status["takeovers"].as_array().is_some_and(Vec::is_empty))
    }

    /// posthousectl on the machine of a node.
    pub fn own_ctl(&self, index: usize) -> Ctl {
        self.local_ctl(self.nodes[index].dir.join("node.sock").to_str().unwrap())
    }

    /// Waits until the front answers connections with a banner.
    pub fn wait_for_front(&self) {
        until(START, "the front gives a banner", || {
            use std::io::Read;
            self.at_devices(|| {
                let mut stream = TcpStream::connect_timeout(&self.smtp, Duration::from_secs(5)).ok()?;
                stream.set_read_timeout(Some(Duration::from_secs(5))).ok()?;
                let mut code = [0; 3];
                stream.read_exact(&mut code).ok()?;
                (&code == b"220").then_some(())
            })
        });
    }

    /// Waits until every member answers, is a voter and is ready.
    pub fn wait_healthy(&self) -> Value {
        until(START, "every member answers and a leader is known", || {
            let status = self.ctl.try_json(&["cluster", "status"])?;
            let members = status["members"].as_array()?;
            let well = status["leader"].is_string()
                && members.len() == self.nodes.len()
                && members.iter().all(|member| member["reachable"] == true && member["ready"] == true);
            well.then_some(status)
        })
    }

    /// Lets every connector accept messages with one copy, for tests of what happens on a single node.
    pub fn make_no_copies(&self) {
        for connector in self.ctl.json(&["connector", "list"])["connectors"].as_array().unwrap() {
            self.ctl.ok(&["connector", "set", connector["name"].as_str().unwrap(), "--shadow", "off"]);
        }
        // Until then, the one copy of a message moves to another node if its own disk fails.
        until(START, "no node has copies of another's messages", || {
            let status = self.ctl.try_json(&["cluster", "status"])?;
            status["members"].as_array()?.iter().all(|member| member["shadow"] == "").then_some(())
        });
    }

    /// Whether every node has the same state.
    pub fn agrees(&self) -> bool {
        let Some(status) = self.ctl.try_json(&["cluster", "status"]) else { return false };
        let members = status["members"].as_array().cloned().unwrap_or_default();
        let digests: Vec<_> = members.iter().map(|member| &member["digest"]).collect();
        let is_whole = digests.len() == self.nodes.len() && digests.iter().all(|digest| digest.is_string());
        is_whole && digests.windows(2).all(|two| two[0] == two[1])
    }

    /// The index of the leader.
    pub fn leader(&self) -> usize {
        until(START, "a leader", || {
            let status = self.ctl.try_json(&["cluster", "status"])?;
            let leader = status["leader"].as_str()?;
            self.nodes.iter().position(|node| node.name == leader)
        })
    }

    pub fn kill_node(&mut self, index: usize) {
        self.procs[index].as_mut().expect("it runs").kill();
        self.procs[index] = None;
    }

    pub fn restart_node(&mut self, index: usize) {
        assert!(self.procs[index].is_none());
        self.procs[index] = Some(start_node(self.dir.path(), &self.nodes[index]));
    }

    /// The full messages in the sink.
    pub fn messages(&self) -> Vec<String> {
        let Ok(entries) = std::fs::read_dir(self.path().join("maildir/new")) else { return Vec::new() };
        entries
            .filter_map(|entry| std::fs::read(entry.ok()?.path()).ok())
            .map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
            .collect()
    }

    /// The messages in the sink that are not delivery reports.
    pub fn deliveries(&self) -> Vec<String> {
        self.messages().into_iter().filter(|message| !is_report(message)).collect()
    }

    /// Waits for a message that contains `needle` and is not a delivery report.
    pub fn message_with(&self, needle: &str) -> String {
        let find = || self.deliveries().into_iter().find(|message| message.contains(needle));
        Harm::Lost.rule_out(|| until(START, &format!("the message with {needle} arrives"), find))
    }

    /// Waits for a delivery report that contains `needle`.
    pub fn report_with(&self, needle: &str) -> String {
        let find = || self.messages().into_iter().find(|message| is_report(message) && message.contains(needle));
        Harm::Lost.rule_out(|| until(START, &format!("the report with {needle} arrives"), find))
    }
}

/// Whether this is a report of a failure, delay or success (RFC 3464). A report quotes the header of the original
/// message, so a search for that message also finds the report.
pub fn is_report(message: &str) -> bool {
    message.contains("report-type=delivery-status")
}

/// Creates a join token for one machine.
fn token(ctl: &Ctl, role: &str) -> String {
    let made = ctl.ok(&["cluster", "join-token", "create", "--role", role, "-o", "json"]);
    let made: Value = serde_json::from_str(&made).unwrap();
    made["token"].as_str().expect("a token").to_owned()
}

fn node_files(root: &Path, name: &str, place: Place, stage: &Stage<'_>) -> NodeAddresses {
    let dir = root.join(name);
    let at = |port: u16| SocketAddr::new(place.address, port);
    let node = NodeAddresses {
        name: name.to_owned(),
        dir: dir.clone(),
        rpc: at(free_port()),
        http: at(free_port()),
        smtp: at(free_port()),
        submission: at(free_port()),
        submissions: at(free_port()),
        console: at(free_port()),
        netns: place.netns,
        under: Vec::new(),
        program: stage.program(),
    };
    let (cluster, extra) = (stage.cluster_lines, stage.node_lines.replace("{console}", &node.console.to_string()));
    let agent = stage.agent_port.map_or_else(String::new, |port| format!("agent = \"{}\"\n", at(port)));
    let text = format!(
        "[node]\nname = \"{name}\"\ndata_dir = \"{d}/data\"\nfqdn = \"{name}.posthouse.example\"\n\
         socket = \"{d}/node.sock\"\nhttp = \"{}\"\n{agent}[cluster]\nlisten = \"{}\"\n{cluster}\
         [[smtp]]\nlisten = \"{}\"\nservice_port = 25\n[[smtp]]\nlisten = \"{}\"\nservice_port = 587\n\
         [[smtp]]\nlisten = \"{}\"\nservice_port = 465\n{extra}\n",
        node.http,
        node.rpc,
        node.smtp,
        node.submission,
        node.submissions,
        d = dir.display(),
    );
    std::fs::write(dir.join("node.toml"), text).unwrap();
    node
}

/// Writes `DIR/front.toml` for another front, with services 25, 587 and 465 on these ports.
pub fn front_files(
    root: &Path,
    dir: &str,
    name: &str,
    place: &Place,
    stage: &Stage<'_>,
    ports: [u16; 3],
    http: SocketAddr,
) {
    let dir = root.join(dir);
    std::fs::create_dir_all(&dir).unwrap();
    let [smtp, submission, submissions] = ports.map(|port| SocketAddr::new(stage.listen, port));
    let text = format!(
        "[front]\nname = \"{name}\"\ndata_dir = \"{d}/data\"\nsocket = \"{d}/front.sock\"\n\
         dial_from = \"{from}\"\nhttp = \"{http}\"\n\
         [[listen]]\naddress = \"{smtp}\"\nservice_port = 25\n\
         [[listen]]\naddress = \"{submission}\"\nservice_port = 587\n\
         [[listen]]\naddress = \"{submissions}\"\nservice_port = 465\nimplicit_tls = true\n{lines}\n",
        d = dir.display(),
        from = place.address,
        lines = stage.front_lines,
    );
    std::fs::write(dir.join("front.toml"), text).unwrap();
}

fn start_node(root: &Path, node: &NodeAddresses) -> Proc {
    spare_ballast(&node.dir.join("data"));
    let (program, args) = command_line(&node.under, &node.program, "node", &node.dir.join("node.toml"));
    Proc::start_in(node.netns.as_deref(), &node.name, root, &program, &args)
}

/// The program and the arguments that start a node or a front behind the words `under`.
fn command_line(under: &[String], program: &Path, kind: &str, config: &Path) -> (PathBuf, Vec<String>) {
    let own = [program.display().to_string(), kind.to_owned(), "--config".to_owned(), config.display().to_string()];
    let mut words = [under, &own].concat();
    (words.remove(0).into(), words)
}
