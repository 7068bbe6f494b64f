//! One address, two fronts, and keepalived with the unmodified configuration of `front render`. After every fault of
//! the front that holds the address, the address answers again. Every gap is measured and printed.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use posthouse_tests::clients::dialog::Dialog;
use posthouse_tests::clients::never_retry::{Failed, OnDrop, Tally};
use posthouse_tests::cluster::{Place, Stage, front_files};
use posthouse_tests::faults::netns::{INTERFACE, Lab, in_namespace, inside, run};
use posthouse_tests::faults::strikes::{Striker, node_address};
use posthouse_tests::ledger::demand_few_repeats;
use posthouse_tests::stalls::{between, disturbed, ran_since, undisturbed};
use posthouse_tests::{Ability, Device, Outcome, Proc, TestCluster, binary, needs, try_http_get, until};
use rustix::process::{Pid, Signal, kill_process};

const VIP: Ipv4Addr = Ipv4Addr::new(10, 98, 25, 25);
const FRONTS: [(&str, Ipv4Addr); 2] =
    [("front1", Ipv4Addr::new(10, 98, 25, 21)), ("front2", Ipv4Addr::new(10, 98, 25, 22))];
const WORLD: Ipv4Addr = Ipv4Addr::new(10, 98, 25, 1);
const DEVICE: Ipv4Addr = Ipv4Addr::new(10, 98, 31, 7);

/// Maximum gap after a fault that keepalived itself detects.
const SEEN: Duration = Duration::from_secs(1);
/// Maximum gap after a fault that only a script detects.
const SEEN_BY_SCRIPT: Duration = Duration::from_millis(2_500);
/// Time after which a front ends a silent session: five seconds, checked once a second.
const SILENT: Duration = Duration::from_secs(6);

/// Minimum rate for a valid run while fronts are killed.
const MESSAGES_PER_SECOND: f64 = 50.0;
/// More devices than the rate needs, because a device whose front is killed during a message waits half a minute for a
/// reply.
const DEVICES: usize = 40;

/// The machine of one front.
struct Machine {
    front: Option<Proc>,
    keepalived: Option<Proc>,
    http: SocketAddr,
    front_file: PathBuf,
    configuration: PathBuf,
    unit: String,
}

/// Two fronts with the nodes and the devices.
struct Pair {
    machines: Vec<Machine>,
    cluster: TestCluster,
    target: SocketAddr,
    /// The last field, so that processes end before their namespaces are removed.
    lab: Lab,
}

impl Pair {
    fn start() -> Self {
        let mut lab = Lab::new();
        for (index, name) in ["n1", "n2", "n3"].into_iter().enumerate() {
            lab.host(name, &[node_address(index)]);
        }
        for (name, address) in FRONTS {
            lab.host(name, &[address]);
            // Balancers with keepalived often need this setting. With it, processes can bind to an address that has
            // moved away.
            run("ip", &["netns", "exec", &lab.netns(name), "sysctl", "-qw", "net.ipv4.ip_nonlocal_bind=1"]);
        }
        lab.host("world", &[WORLD]);
        lab.owns("world", "10.98.31.0/24");
        let place = |name: &str, _: &Path| {
            let (host, address) = match name {
                "sink" => ("world", WORLD),
                "front" => FRONTS[0],
                node => (node, node_address(usize::from(node.as_bytes()[1] - b'1'))),
            };
            Place { address: address.into(), netns: Some(lab.netns(host)) }
        };
        // Devices use the first front's own address until keepalived runs.
        let stage = Stage {
            place: &place,
            listen: Ipv4Addr::UNSPECIFIED.into(),
            target: FRONTS[0].1.into(),
            devices: "10.98.31.0/24",
            ..Stage::loopback()
        };
        let mut cluster = TestCluster::start_on(&stage);
        let root = cluster.path().to_owned();
        let ports = [cluster.smtp.port(), cluster.submission.port(), cluster.submissions.port()];
        let second = Place { address: FRONTS[1].1.into(), netns: Some(lab.netns("front2")) };
        // Both fronts use the same ports, because each machine has its own loopback.
        front_files(&root, "second", "front2", &second, &stage, ports, cluster.front_http);
        let first = machine(cluster.front.take(), cluster.front_http, root.join("front/front.toml"));
        let mut pair = Self {
            machines: vec![first, machine(None, cluster.front_http, root.join("second/front.toml"))],
            target: SocketAddr::new(VIP.into(), cluster.smtp.port()),
            cluster,
            lab,
        };
        pair.start_front(1);
        until(Duration::from_secs(30), "the second front's socket", || {
            root.join("second/front.sock").exists().then_some(())
        });
        let token = pair.cluster.token("front");
        pair.cluster.local_ctl("second/front.sock").ok(&["front", "add", "--token", &token]);
        for index in 0..2 {
            pair.until_ready(index, true);
            pair.render(index);
        }
        for index in 0..2 {
            pair.start_keepalived(index);
        }
        // Two machines that start together may both take the address until one releases it (ADR 0007).
        until(Duration::from_secs(20), "the address stays where it is", || {
            let holder = pair.until_holder();
            std::thread::sleep(Duration::from_secs(1));
            (pair.holders() == [holder]).then_some(())
        });
        pair
    }

    fn start_front(&mut self, index: usize) {
        let args = ["front".to_owned(), "--config".to_owned(), self.machines[index].front_file.display().to_string()];
        let netns = self.lab.netns(FRONTS[index].0);
        let proc = Proc::start_in(Some(&netns), FRONTS[index].0, self.cluster.path(), &binary("posthouse"), &args);
        self.machines[index].front = Some(proc);
    }

    /// Writes the output of `front render` unchanged, and checks it with keepalived.
    fn render(&mut self, index: usize) {
        let (name, _) = FRONTS[index];
        let (vip, posthouse) = (format!("{VIP}/16"), binary("posthouse").display().to_string());
        let front_file = self.machines[index].front_file.display().to_string();
        let common = ["front", "render", "keepalived", "--front", name, "--vip", &vip, "--interface", INTERFACE];
        let started = ["--posthouse", &posthouse, "--front-file", &front_file];
        let text = self.cluster.ctl.ok(&[&common[..], &started[..]].concat());
        let path = self.cluster.path().join(format!("keepalived-{name}.conf"));
        std::fs::write(&path, text).unwrap();
        let mut check = in_namespace(Some(&self.lab.netns(name)), Path::new("keepalived"));
        let output = check.args(["-t", "-f"]).arg(&path).output().expect("keepalived; tests/run.sh installs it");
        let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        // The exit code is not reliable: version 2.2.7 ends itself with a signal.
        assert!(said.trim().is_empty(), "keepalived -t: {said}");
        self.machines[index].configuration = path;
        self.machines[index].unit = self.cluster.ctl.ok(&[&common[..], &["--unit"]].concat());
    }

    /// With the address in its settings, the cluster shows which front holds it, and warns of connectors that contain
    /// it or a node's address.
    fn is_seen(&self) {
        let ctl = &self.cluster.ctl;
        let status_says = |words: &str| {
            until(Duration::from_secs(10), words, || ctl.status().contains(words).then_some(()));
        };
        ctl.ok(&["settings", "set", "virtual_addresses=10.98.25.25,10.98.25.99"]);
        until(Duration::from_secs(20), "the status says who has the address", || {
            let holder = FRONTS[*self.holders().first()?].0;
            ctl.status().contains(&format!("{VIP} is on {holder}\n")).then_some(())
        });
        status_says("no front has 10.98.25.99");
        ctl.ok(&["settings", "set", &format!("virtual_addresses={VIP}")]);
        let node = node_address(0).to_string();
        for address in [&VIP.to_string(), &node] {
            let create = ["connector", "create", "careless", "--template", "anonymous-relay", "--from", address];
            let (_, refused) = ctl.fails(&create);
            assert!(refused.contains("PH-ALLOW-007"), "{refused}");
            ctl.ok(&[&create[..], &["--accept-risk", "--reason", "a test"]].concat());
            status_says(&format!("{address} contains {address}, an address of the cluster itself"));
            ctl.ok(&["connector", "delete", "careless", "--yes"]);
        }
    }

    fn start_keepalived(&mut self, index: usize) {
        let (name, _) = FRONTS[index];
        let configuration = self.machines[index].configuration.display().to_string();
        // Use keepalived's own namespace option: the kernel reports processes only in the first namespace
        // (connector.c), and keepalived subscribes there before it switches.
        let netns = self.lab.netns(name);
        let args = ["-n", "-l", "-D", "-s", &netns, "-f", &configuration].map(str::to_owned);
        let name = format!("keepalived-{name}");
        let proc = Proc::start(&name, self.cluster.path(), Path::new("/usr/sbin/keepalived"), &args);
        self.machines[index].keepalived = Some(proc);
    }

    /// Both processes of a keepalived: the parent, and the one that runs VRRP.
    fn keepalived_pids(&self, index: usize) -> Vec<Pid> {
        let parent = self.machines[index].keepalived.as_ref().unwrap().pid();
        let path = format!("/proc/{0}/task/{0}/children", parent.as_raw_nonzero());
        let children = std::fs::read_to_string(path).unwrap_or_default();
        let children = children.split_whitespace().filter_map(|pid| Pid::from_raw(pid.parse().ok()?));
        std::iter::once(parent).chain(children).collect()
    }

    fn until_ready(&self, index: usize, ready: bool) {
        let http = self.machines[index].http;
        until(Duration::from_secs(30), &format!("{} is ready: {ready}", FRONTS[index].0), || {
            let (status, _) = self.lab.at(FRONTS[index].0, || try_http_get(http, "/readyz")).ok()?;
            ((status == 200) == ready).then_some(())
        });
    }

    /// Waits until a front has ended every session, because open ones count against their devices.
    fn until_no_sessions(&self, index: usize) {
        let http = self.machines[index].http;
        until(Duration::from_secs(5), &format!("{} has no session", FRONTS[index].0), || {
            let (_, text) = self.lab.at(FRONTS[index].0, || try_http_get(http, "/metrics")).ok()?;
            text.lines().any(|line| line == "posthouse_front_sessions 0").then_some(())
        });
    }

    fn holders(&self) -> Vec<usize> {
        (0..2).filter(|index| self.lab.has(FRONTS[*index].0, VIP)).collect()
    }

    /// Waits until exactly one machine has the address.
    fn until_holder(&self) -> usize {
        until(Duration::from_secs(20), "one machine has the address", || match self.holders()[..] {
            [one] => Some(one),
            _ => None,
        })
    }

    /// The machine that has the address, once both have their full priority. A front may notice a cut only after it is
    /// mended, and one that is not ready rightly loses the address to a machine that has recovered.
    fn settled_holder(&self) -> usize {
        let mut well_since = Instant::now();
        until(Duration::from_secs(30), "keepalived finds both fronts ready for two seconds", || {
            if (0..2).any(|index| self.is_found_unready(index)) {
                well_since = Instant::now();
            }
            (well_since.elapsed() >= Duration::from_secs(2)).then_some(())
        });
        self.until_holder()
    }

    /// Waits until the other machine has the address, and returns the time since `since`.
    fn until_moved(&self, holder: usize, since: Instant) -> Duration {
        until(Duration::from_secs(10), "the address moves", || {
            (self.holders() == [1 - holder]).then(|| ran_since(since))
        })
    }

    /// Waits until a machine's keepalived has logged `words` more than `before` times.
    fn until_said(&self, index: usize, words: &str, before: usize) {
        let keepalived = self.machines[index].keepalived.as_ref().unwrap();
        until(Duration::from_secs(20), &format!("keepalived of {} says {words}", FRONTS[index].0), || {
            (keepalived.log_text().matches(words).count() > before).then_some(())
        });
    }

    fn said(&self, index: usize, words: &str) -> usize {
        self.machines[index].keepalived.as_ref().unwrap().log_text().matches(words).count()
    }

    /// Whether a machine's keepalived considers its front unready.
    fn is_found_unready(&self, index: usize) -> bool {
        let log = self.machines[index].keepalived.as_ref().unwrap().log_text();
        log.rsplit_once("VRRP_Script(posthouse_readyz) ").is_some_and(|(_, said)| !said.starts_with("succeeded"))
    }

    /// Whether a machine's keepalived took the address before it detected that its own front was unready, too. Both
    /// check once a second, and the other one had checked earlier.
    fn was_better_for_a_moment(&self, index: usize) -> bool {
        let log = self.machines[index].keepalived.as_ref().unwrap().log_text();
        let taken = log.rfind("Entering MASTER STATE");
        taken.is_some() && taken < log.rfind("VRRP_Script(posthouse_readyz) failed")
    }

    /// Whether a machine's keepalived has detected a failure of its front since it took the address.
    fn has_failed_with_address(&self, index: usize) -> bool {
        let log = self.machines[index].keepalived.as_ref().unwrap().log_text();
        let since = log.rfind("Entering MASTER STATE").unwrap_or(0);
        log[since..].lines().any(|line| line.contains("VRRP_Script(") && !line.contains(") succeeded"))
    }

    /// Checks that a recovered machine remains a backup and does not take the address back.
    fn holds(&self, mut holder: usize) {
        // Excuse a move after both machines had the address with equal priority: one had received no advertisement for
        // 0.3 s, because this machine paused. After a pause of the disk, all nodes are unready, and the fronts detect
        // that one after the other. A holder that loses the address without any failure has lost it to the recovered
        // machine.
        let met = || (0..2).map(|index| self.said(index, "with same priority")).sum::<usize>();
        let (mut before, mut stood_still) = (met(), 0);
        // Twenty advertisements, and longer than the script needs to report success.
        let mut watched = Instant::now();
        while watched.elapsed() < Duration::from_secs(2) {
            std::thread::sleep(Duration::from_millis(50));
            if self.holders() == [holder] {
                continue;
            }
            let loser = std::mem::replace(&mut holder, self.until_holder());
            std::thread::sleep(Duration::from_millis(200));
            stood_still += 1;
            let is_excused =
                met() > before || (self.has_failed_with_address(loser) && disturbed(watched, Instant::now()));
            if !is_excused || stood_still > 3 {
                let logs = [0, 1].map(|index| self.machines[index].keepalived.as_ref().unwrap().log_text());
                panic!("the address went back to the one that had been ill:\n{}\n{}", logs[0], logs[1]);
            }
            (before, watched) = (met(), Instant::now());
        }
    }

    /// Causes a fault on the machine that has the address, and measures the time until a new connection gets a banner.
    fn gap(&self, what: &str, bound: Duration, act: impl FnOnce()) -> Duration {
        let (target, stop) = (self.target, AtomicBool::new(false));
        let (sender, receiver) = mpsc::sync_channel(4096);
        let [struck, answered] = std::thread::scope(|scope| {
            // Stop the devices even after a panic, because the scope waits for them.
            let _stop = OnDrop(&stop);
            scope.spawn(|| self.lab.at("world", || devices(target, &stop, &sender)));
            let mut last = String::new();
            let mut answer = |since: Option<Instant>, begun_after: Instant| {
                until(Duration::from_secs(10), &format!("{what}: the address answers"), || {
                    let (began, ended, said) = receiver.try_recv().ok()?;
                    if said != last {
                        println!(
                            "     {} ms: {said}",
                            since.map_or(0, |at| ended.saturating_duration_since(at).as_millis())
                        );
                        last.clone_from(&said);
                    }
                    (said == "220" && began >= begun_after).then_some(ended)
                })
            };
            answer(None, Instant::now());
            let at = Instant::now();
            act();
            // Connections that began before the fault do not count.
            [at, answer(Some(at), Instant::now())]
        });
        let gap = answered.duration_since(struck).saturating_sub(between(struck, answered));
        println!("VIP  {what}: answered again after {} ms (bound {} ms)", gap.as_millis(), bound.as_millis());
        assert!(gap <= bound, "{what}: {gap:?}, more than {bound:?}");
        gap
    }

    /// Without any node no front is ready, and still exactly one machine has the address.
    fn stays_without_nodes(&mut self) -> Result<(), String> {
        let holder = self.until_holder();
        (0..3).for_each(|index| self.cluster.kill_node(index));
        (0..2).for_each(|index| self.until_ready(index, false));
        until(Duration::from_secs(20), "keepalived finds no front ready", || {
            (0..2).all(|index| self.is_found_unready(index)).then_some(())
        });
        let (watched, mut without) = (Instant::now(), 0);
        while watched.elapsed() < Duration::from_secs(3) {
            without += usize::from(self.holders().is_empty());
            std::thread::sleep(Duration::from_millis(20));
        }
        println!("VIP  no front is ready: {without} looks of 3 s found the address nowhere");
        let has_moved = self.until_holder() != holder && !self.was_better_for_a_moment(1 - holder);
        (0..3).for_each(|index| self.cluster.restart_node(index));
        (0..2).for_each(|index| self.until_ready(index, true));
        match (without, has_moved) {
            (0, false) => Ok(()),
            (0, true) => Err("the address has moved, and there was no reason to".to_owned()),
            _ => Err("the address vanished from both".to_owned()),
        }
    }
}

fn machine(front: Option<Proc>, http: SocketAddr, front_file: PathBuf) -> Machine {
    Machine { front, keepalived: None, http, front_file, configuration: PathBuf::new(), unit: String::new() }
}

/// The start and end of a connection, and the code of its banner or the reason why it had none.
type Attempt = (Instant, Instant, String);

/// Starts a device every 20 ms, whatever the result of the earlier ones.
fn devices(target: SocketAddr, stop: &AtomicBool, attempts: &mpsc::SyncSender<Attempt>) {
    std::thread::scope(|scope| {
        for number in (1..=250).cycle() {
            if stop.load(Ordering::SeqCst) {
                return;
            }
            // Each device has its own address, because sessions left on the stopped front count against their device.
            let source = Ipv4Addr::new(10, 98, 31, number);
            scope.spawn(move || {
                let began = Instant::now();
                let said = banner(source, target).unwrap_or_else(|error| error.to_string());
                let _ = attempts.try_send((began, Instant::now(), said));
            });
            std::thread::sleep(Duration::from_millis(20));
        }
    });
}

/// The banner of a new connection. A lost connection is not waited for, because the next one follows soon.
fn banner(source: Ipv4Addr, target: SocketAddr) -> std::io::Result<String> {
    use std::io::Read;
    let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None)?;
    socket.bind(&SocketAddr::new(source.into(), 0).into())?;
    socket.connect_timeout(&target.into(), Duration::from_millis(200))?;
    let mut stream = std::net::TcpStream::from(socket);
    stream.set_read_timeout(Some(Duration::from_millis(1_500)))?;
    let mut line = [0; 512];
    let count = stream.read(&mut line)?;
    let line = String::from_utf8_lossy(&line[..count]).into_owned();
    // Without the node's name, so that all nodes have the same banner.
    Ok(if line.starts_with("220 ") { "220".to_owned() } else { line.trim_end().to_owned() })
}

#[test]
#[ignore = "extended: measures times, so it runs alone"]
fn the_shared_address_moves_after_every_fault() {
    needs!(Ability::Networks, "curl", "/usr/sbin/keepalived", "sysctl");
    let mut pair = Pair::start();
    let source: IpAddr = DEVICE.into();
    let outcome = pair.cluster.at_devices(|| Device { source, target: pair.target }.send("vip", "x@partner.example"));
    assert!(matches!(outcome, Outcome::Promised(_)), "{outcome:?}");
    pair.is_seen();

    let holder = pair.settled_holder();
    let name = FRONTS[holder].0;
    let before = pair.said(holder, "Entering BACKUP STATE");
    pair.gap("cable of the master pulled", SEEN, || pair.lab.cable(name, false));
    pair.lab.cable(name, true);
    pair.until_said(holder, "Entering BACKUP STATE", before);
    pair.holds(1 - holder);

    let holder = pair.settled_holder();
    let name = FRONTS[holder].0;
    pair.gap("the switch drops every frame of the master", SEEN, || pair.lab.port(name, false));
    // Both machines consider themselves alone. When they are connected again, the one with the higher address keeps it
    // (RFC 5798 §6.4.3).
    pair.lab.port(name, true);
    pair.until_holder();

    let holder = pair.settled_holder();
    let before = pair.said(holder, "Entering BACKUP STATE");
    let pid = pair.machines[holder].front.as_ref().unwrap().pid();
    pair.gap("front process of the master killed", SEEN, || kill_process(pid, Signal::KILL).unwrap());
    assert_eq!(pair.until_holder(), 1 - holder);
    assert!(pair.said(holder, "Quorum lost for tracked process posthouse_front") > 0, "tracked as a process");
    pair.machines[holder].front = None;
    pair.start_front(holder);
    pair.until_said(holder, "Entering BACKUP STATE", before);
    pair.until_ready(holder, true);
    pair.holds(1 - holder);

    let holder = pair.settled_holder();
    let before = pair.said(holder, "Entering BACKUP STATE");
    let pid = pair.machines[holder].front.as_ref().unwrap().pid();
    pair.gap("front of the master stopped: only the script sees it", SEEN_BY_SCRIPT, || {
        kill_process(pid, Signal::STOP).unwrap();
    });
    assert_eq!(pair.until_holder(), 1 - holder);
    kill_process(pid, Signal::CONT).unwrap();
    pair.until_said(holder, "Entering BACKUP STATE", before);
    pair.holds(1 - holder);
    // Connections of waiting devices moved away with the address, so the front cannot detect that they closed.
    pair.until_no_sessions(holder);

    for everything in [false, true] {
        let holder = pair.settled_holder();
        let pids = pair.keepalived_pids(holder);
        assert_eq!(pids.len(), 2, "a parent and a child that speaks VRRP");
        let what =
            if everything { "keepalived of the master killed, all of it" } else { "keepalived of the master killed" };
        let killed = if everything { &pids[..] } else { &pids[..1] };
        pair.gap(what, SEEN, || killed.iter().for_each(|pid| _ = kill_process(*pid, Signal::KILL)));
        systemd(&mut pair, holder, &pids);
        assert_eq!(pair.until_holder(), 1 - holder);
        pair.until_said(holder, "Entering BACKUP STATE", 0);
        pair.holds(1 - holder);
    }
}

/// Does what systemd does when the main process of the unit is killed: it ends the rest of the control group, runs the
/// lines of the drop-in, and starts the unit again (systemd.service(5), systemd.kill(5)).
fn systemd(pair: &mut Pair, index: usize, pids: &[Pid]) {
    let unit = pair.machines[index].unit.clone();
    assert!(unit.contains("\nRestart=always\n") && unit.contains("\nKillMode=control-group\n"), "{unit}");
    pids.iter().for_each(|pid| _ = kill_process(*pid, Signal::TERM));
    pair.machines[index].keepalived = None;
    let gone = |pid: &Pid| !Path::new(&format!("/proc/{}", pid.as_raw_nonzero())).exists();
    until(Duration::from_secs(10), "every process of the unit is gone", || pids.iter().all(gone).then_some(()));
    let netns = pair.lab.netns(FRONTS[index].0);
    for line in unit.lines().filter_map(|line| line.strip_prefix("ExecStopPost=-")) {
        let mut words = line.split_whitespace();
        let mut command = in_namespace(Some(&netns), Path::new(words.next().unwrap()));
        let _ = command.args(words).stderr(std::process::Stdio::null()).status();
    }
    assert!(!pair.lab.has(FRONTS[index].0, VIP), "the address is still on the machine whose keepalived is dead");
    std::fs::remove_file(pair.cluster.path().join(format!("keepalived-{}.log", FRONTS[index].0))).unwrap();
    pair.start_keepalived(index);
}

#[test]
#[ignore = "extended: measures times, so it runs alone"]
fn only_a_drained_front_gives_its_address_away() {
    needs!(Ability::Networks, "curl", "/usr/sbin/keepalived", "sysctl");
    let mut pair = Pair::start();
    // An administrator drains the front that holds the address, so the other one has a higher priority.
    let holder = pair.until_holder();
    let name = FRONTS[holder].0;
    let mut open = pair.cluster.at_devices(|| Dialog::connect(DEVICE.into(), pair.target)).unwrap();
    assert!(open.reply().unwrap().starts_with("220"));
    let asked = Instant::now();
    pair.cluster.ctl.ok(&["front", "drain", name]);
    let (moved, bound) = (pair.until_moved(holder, asked), SILENT + SEEN_BY_SCRIPT);
    println!(
        "VIP  drained beside a silent session: moved after {} ms (bound {} ms)",
        moved.as_millis(),
        bound.as_millis()
    );
    assert!(moved <= bound);
    pair.until_ready(holder, false);
    // TCP connections do not move with the address: a silent session is lost, and its remains on this machine end soon.
    pair.until_no_sessions(holder);
    assert!(open.command("NOOP").is_err(), "the other front knows nothing of this session");
    pair.cluster.ctl.ok(&["front", "resume", name]);
    pair.until_ready(holder, true);
    pair.holds(1 - holder);

    // After a third of a second without advertisements, keepalived correctly takes the address, so a pause of the
    // machine excuses a move.
    undisturbed(|| pair.stays_without_nodes());
    let source: IpAddr = DEVICE.into();
    let outcome = pair.cluster.at_devices(|| Device { source, target: pair.target }.send("back", "x@partner.example"));
    assert!(matches!(outcome, Outcome::Promised(_)), "{outcome:?}");
}

/// Waits until devices have sent `count` more messages.
fn until_more(tally: &Tally, count: usize) {
    let wanted = tally.tried.load(Ordering::SeqCst) + count;
    until(Duration::from_secs(30), "messages go on", || (tally.tried.load(Ordering::SeqCst) >= wanted).then_some(()));
}

/// A scanner that pauses between the pages of one message. Returns the last reply.
fn slow_message(target: SocketAddr, has_begun: &mpsc::SyncSender<()>) -> String {
    let mut dialog = Dialog::connect(DEVICE.into(), target).unwrap();
    assert!(dialog.reply().unwrap().starts_with("220"));
    for (line, code) in [
        ("EHLO scanner.example", "250"),
        ("MAIL FROM:<scan@corp.example>", "250"),
        ("RCPT TO:<x@partner.example>", "250"),
        ("DATA", "354"),
    ] {
        let told = dialog.command(line).unwrap();
        assert!(told.starts_with(code), "{line}: {told}");
    }
    dialog.send(b"Subject: pages\r\n\r\n").unwrap();
    has_begun.send(()).unwrap();
    for pause in [700, 700, 2_000] {
        std::thread::sleep(Duration::from_millis(pause));
        // A lost connection is detected at the end.
        let _ = dialog.send(b"one more page\r\n");
    }
    dialog.command(".").unwrap_or_else(|error| error.to_string())
}

#[test]
#[ignore = "extended: measures times, so it runs alone"]
fn draining_a_front_breaks_no_session() {
    needs!(Ability::Networks, "curl", "/usr/sbin/keepalived", "sysctl");
    let mut pair = Pair::start();
    let (tally, stop, target) = (Tally::default(), AtomicBool::new(false), pair.target);
    let netns = pair.lab.netns("world");
    std::thread::scope(|scope| {
        let _stop = OnDrop(&stop);
        scope.spawn(|| inside(Some(&netns), || tally.storm(30, target, &stop)));
        let mut is_kept = [false; 2];
        for round in 0..4 {
            let holder = pair.until_holder();
            let name = FRONTS[holder].0;
            until_more(&tally, 100);
            // Each case once, and again if the message was lost during a pause of the machine.
            let slow = (!is_kept[round % 2]).then(|| {
                let ((sender, has_begun), netns) = (mpsc::sync_channel(1), &netns);
                let sending = scope.spawn(move || inside(Some(netns), || slow_message(target, &sender)));
                has_begun.recv().expect("a message has begun");
                sending
            });
            let asked = Instant::now();
            let what = if round % 2 == 0 {
                // On a busy machine the leader may change meanwhile, so the command is repeated.
                until(Duration::from_secs(60), "the drain is agreed on", || {
                    let (code, said) = pair.cluster.ctl.fails(&["front", "drain", name]);
                    assert!([0, 5, 7].contains(&code), "{code}: {said}");
                    (code == 0).then_some(())
                });
                "drained"
            } else {
                pair.machines[holder].front.as_ref().unwrap().signal(Signal::TERM);
                "stopped"
            };
            let moved = pair.until_moved(holder, asked);
            println!("VIP  {what} under load: the address moved after {} ms", moved.as_millis());
            if let Some(slow) = slow {
                let told = slow.join().unwrap();
                is_kept[round % 2] = told.starts_with("250 2.6.0");
                let is_excused = round < 2 && disturbed(asked, Instant::now());
                assert!(is_kept[round % 2] || is_excused, "{what} in the middle of a slow message: {told}");
            }
            if what == "drained" {
                pair.cluster.ctl.ok(&["front", "resume", name]);
            } else {
                let mut front = pair.machines[holder].front.take().unwrap();
                let ended = until(Duration::from_secs(60), "the front ends", || front.child.try_wait().unwrap());
                assert_eq!(ended.code(), Some(0));
                pair.start_front(holder);
            }
            pair.until_ready(holder, true);
        }
        until_more(&tally, 100);
    });
    let (tried, failed) = (tally.tried.into_inner(), tally.failed.into_inner().unwrap());
    let slowest = tally.slowest_ms.into_inner();
    println!("VIP  {tried} messages meanwhile, {} failed, the slowest took {slowest} ms", failed.len());
    for Failed { id, outcome, from, to, .. } in &failed {
        println!("VIP  {id}: {outcome:?} after {:?}", to.duration_since(*from));
    }
    // During a pause of the machine the address may move by itself, without a drain of the sessions.
    assert!(failed.iter().all(Failed::was_disturbed), "messages were cut short");
    tally.ledger.into_inner().unwrap().settle(&pair.cluster, Duration::from_secs(60));
}

/// Repeatedly kills the front that has the address, with an interval `between` kills in which nodes fail, too.
fn kill_fronts(count: usize, between: Duration) {
    let mut pair = Pair::start();
    let (tally, stop, target) = (Tally::default(), AtomicBool::new(false), pair.target);
    let netns = pair.lab.netns("world");
    let mut striker = Striker::new(&FRONTS.map(|(_, address)| address));
    let mut kills = Vec::new();
    let began = Instant::now();
    let took = std::thread::scope(|scope| {
        let _stop = OnDrop(&stop);
        scope.spawn(|| inside(Some(&netns), || tally.storm(DEVICES, target, &stop)));
        for _ in 0..count {
            let since = Instant::now();
            until_more(&tally, 150);
            while since.elapsed() < between {
                striker.strike(&pair.lab, &mut pair.cluster);
            }
            let holder = pair.until_holder();
            kills.push(Instant::now());
            pair.machines[holder].front.as_mut().unwrap().kill();
            pair.until_moved(holder, Instant::now());
            pair.start_front(holder);
            pair.until_ready(holder, true);
        }
        until_more(&tally, 150);
        // Without the end of the last message, which may wait half a minute for a dead front.
        ran_since(began)
    });
    let (tried, failed) = (tally.tried.into_inner(), tally.failed.into_inner().unwrap());
    let rate = tried as f64 / took.as_secs_f64();
    let ledger = tally.ledger.into_inner().unwrap();
    let twice = ledger.settle(&pair.cluster, Duration::from_secs(120));
    demand_few_repeats(twice, striker.kills.len());
    let broken = failed.iter().filter(|failed| matches!(failed.outcome, Outcome::Broken(_))).count();
    println!(
        "VIP  {} s: {} fronts and {} nodes killed, {} strikes in all, under {tried} messages ({rate:.0} a second): \
         promised {}, lost 0, twice {twice}; sessions broken {broken}, without a banner in the gap {}; slowest banner {} ms",
        took.as_secs(),
        kills.len(),
        striker.kills.len(),
        striker.strikes,
        ledger.promised(),
        failed.len() - broken,
        tally.slowest_banner_ms.into_inner()
    );
    for message in &failed {
        let Failed { id, outcome, from, to, .. } = message;
        // Allowed failures: sessions open at the kill of their front or begun in the gap, sessions open on a killed
        // node, and those during a move of the address as above.
        let by_front =
            kills.iter().any(|kill| *from <= *kill + SEEN && to >= kill && !matches!(outcome, Outcome::Refused(_)));
        let by_node = striker.kills.iter().any(|kill| kill.broke(message));
        let is_due = by_front || by_node || message.was_disturbed();
        assert!(is_due, "{id}, {:?} after the start: {outcome:?}", from.duration_since(began));
    }
    // Without an interval between kills, gaps take nearly half of the time.
    let wanted = if between.is_zero() { MESSAGES_PER_SECOND / 2.0 } else { MESSAGES_PER_SECOND };
    assert!(rate >= wanted, "only {rate:.0} messages a second: the run is void");
}

#[test]
#[ignore = "full: CI has the_shared_address_moves_after_every_fault"]
fn front_kills_show_only_gaps() {
    needs!(Ability::Networks, "curl", "/usr/sbin/keepalived", "sysctl");
    kill_fronts(3, Duration::ZERO);
}

#[test]
#[ignore = "by hand: five minutes"]
fn front_kills_show_only_gaps_for_five_minutes() {
    needs!(Ability::Networks, "curl", "/usr/sbin/keepalived", "sysctl");
    kill_fronts(15, Duration::from_secs(20));
}
