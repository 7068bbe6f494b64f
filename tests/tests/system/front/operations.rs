//! Upgrades, drains and other operations on fronts while devices that never retry go on sending.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixDatagram;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use posthouse_tests::clients::dialog::Dialog;
use posthouse_tests::cluster::{START, free_port};
use posthouse_tests::needs::skip;
use posthouse_tests::stalls::undisturbed;
use posthouse_tests::{
    Device, Ledger, Outcome, Proc, TestCluster, Wire, binary, claims, http_get, needs, try_http_get, until,
};
use rustix::process::{Pid, Signal, kill_process};

/// Devices that send one message per connection until they are stopped.
struct Storm {
    stop: Arc<AtomicBool>,
    sent: Arc<AtomicUsize>,
    failed: Arc<Mutex<Vec<Outcome>>>,
    ledger: Arc<Mutex<Ledger>>,
    devices: Vec<std::thread::JoinHandle<()>>,
}

impl Storm {
    fn start(cluster: &TestCluster, name: &'static str) -> Self {
        let (stop, sent) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicUsize::new(0)));
        let (failed, ledger) = (Arc::new(Mutex::new(Vec::new())), Arc::new(Mutex::new(Ledger::default())));
        let target = cluster.smtp;
        let devices = (1..=4)
            .map(|number| {
                let (stop, sent) = (Arc::clone(&stop), Arc::clone(&sent));
                let (failed, ledger) = (Arc::clone(&failed), Arc::clone(&ledger));
                std::thread::spawn(move || {
                    let device = Device::new(&format!("127.0.31.{number}"), target);
                    while !stop.load(Ordering::SeqCst) {
                        let id = format!("{name}-{number}-{}", sent.fetch_add(1, Ordering::SeqCst));
                        match device.send(&id, "x@partner.example") {
                            Outcome::Promised(_) => ledger.lock().unwrap().promise(id),
                            other => failed.lock().unwrap().push(other),
                        }
                    }
                })
            })
            .collect();
        Self { stop, sent, failed, ledger, devices }
    }

    fn wait_for_more(&self, count: usize) {
        let wanted = self.sent.load(Ordering::SeqCst) + count;
        until(Duration::from_secs(60), "messages go on", || (self.sent.load(Ordering::SeqCst) >= wanted).then_some(()));
    }

    /// Stops the devices. None was refused or disconnected, and every acknowledged message arrives.
    fn finish(self, cluster: &TestCluster) {
        self.stop.store(true, Ordering::SeqCst);
        self.devices.into_iter().for_each(|device| device.join().unwrap());
        let failed = self.failed.lock().unwrap();
        println!("messages {}, failed {}", self.sent.load(Ordering::SeqCst), failed.len());
        assert!(failed.is_empty(), "{failed:?}");
        Arc::into_inner(self.ledger).unwrap().into_inner().unwrap().settle(cluster, Duration::from_secs(60));
    }
}

/// A process that the test did not start itself.
struct Successor(Pid);

impl Drop for Successor {
    fn drop(&mut self) {
        let _ = kill_process(self.0, Signal::KILL);
    }
}

/// The main process announced to a service manager (sd_notify(3)).
fn told(manager: &UnixDatagram) -> Pid {
    let mut bytes = [0; 256];
    let count = manager.recv(&mut bytes).expect("whoever serves says so");
    let said = std::str::from_utf8(&bytes[..count]).unwrap();
    assert!(said.lines().any(|line| line == "READY=1"), "{said}");
    let pid = said.lines().find_map(|line| line.strip_prefix("MAINPID=")).expect(said);
    Pid::from_raw(pid.parse().unwrap()).unwrap()
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn a_front_upgrade_refuses_no_connection() {
    let mut cluster = TestCluster::start();
    cluster.wait_healthy();
    let socket = cluster.path().join("notify.sock");
    let manager = UnixDatagram::bind(&socket).unwrap();
    manager.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    let storm = Storm::start(&cluster, "upgrade");
    storm.wait_for_more(40);
    let file = cluster.path().join("front/front.toml");
    // The path that a package manager would use, and the next version beside it.
    let (installed, newer) = (cluster.path().join("posthouse"), cluster.path().join("posthouse.new"));
    for copy in [&installed, &newer] {
        std::fs::copy(binary("posthouse"), copy).unwrap();
    }
    let (config, program) = (file.display().to_string(), installed.display().to_string());

    // A takeover started by hand.
    let words = [&format!("NOTIFY_SOCKET={}", socket.display()), &program, "front", "--config", &config, "--takeover"];
    let successor = Proc::start("front-b", cluster.path(), "/usr/bin/env".as_ref(), &words.map(str::to_owned));
    let mut first = cluster.front.replace(successor).unwrap();
    let ended = until(Duration::from_secs(60), "the old front ends", || first.child.try_wait().unwrap());
    assert_eq!(ended.code(), Some(0), "by itself, and cleanly");
    let mut second = cluster.front.take().unwrap();
    assert_eq!(told(&manager), second.pid());
    storm.wait_for_more(40);

    // A reload as by `systemctl reload`; first with an invalid file.
    let text = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, "nonsense").unwrap();
    second.signal(Signal::HUP);
    until(Duration::from_secs(20), "the front goes on", || {
        second.log_text().contains("the process that was to take over has ended").then_some(())
    });
    std::fs::write(&file, text).unwrap();
    // An upgrade as by dpkg: the running process keeps the old file, and the path leads to the new one.
    let version = std::fs::metadata(&newer).unwrap().ino();
    std::fs::rename(&newer, &installed).unwrap();
    second.signal(Signal::HUP);
    let third = Successor(told(&manager));
    assert_ne!(third.0, second.pid());
    let runs = std::fs::metadata(format!("/proc/{}/exe", third.0.as_raw_nonzero())).unwrap().ino();
    assert_eq!(runs, version, "the new file is what serves");
    let ended = until(Duration::from_secs(60), "the old front ends", || second.child.try_wait().unwrap());
    assert_eq!(ended.code(), Some(0), "by itself, and cleanly");
    let running = std::fs::read(format!("/proc/{}/cmdline", third.0.as_raw_nonzero())).unwrap();
    let words = [&program, "front", "--config", &config, "--takeover", ""].join("\0");
    assert_eq!(String::from_utf8_lossy(&running), words, "keepalived knows it by how it was started");
    storm.wait_for_more(40);
    // The new process also has the administration socket.
    let said = cluster.local_ctl("front/front.sock").json(&["status"]);
    assert_eq!(said["kind"], "front", "{said}");
    storm.finish(&cluster);
}

/// A new version that fails with its first messages. The service manager sees only the end of its own children, and the
/// new process becomes one when the old process ends.
#[test]
#[ignore = "extended: a quick test covers its subject"]
fn a_front_that_fails_after_a_reload_restarts() {
    let mut cluster = TestCluster::start();
    cluster.wait_healthy();
    let socket = cluster.path().join("notify.sock");
    let manager = UnixDatagram::bind(&socket).unwrap();
    manager.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    let config = cluster.path().join("front/front.toml").display().to_string();
    let (notify, program) = (format!("NOTIFY_SOCKET={}", socket.display()), binary("posthouse").display().to_string());
    let words = [notify.as_str(), &program, "front", "--config", &config, "--takeover"].map(str::to_owned);
    let managed = Proc::start("front-b", cluster.path(), "/usr/bin/env".as_ref(), &words);
    let mut first = cluster.front.replace(managed).unwrap();
    until(Duration::from_secs(60), "the first front ends", || first.child.try_wait().unwrap());
    assert_eq!(told(&manager), cluster.front.as_ref().unwrap().pid());

    // An open session keeps the old process running. It still ends before the processes that it starts, and starts no
    // more of them.
    let _long = Wire::greeted("127.0.31.8", cluster.smtp).unwrap();
    let mut started = Vec::new();
    let old = cluster.front.take().unwrap();
    old.signal(Signal::HUP);
    started.push(Successor(told(&manager)));
    until(Duration::from_secs(20), "the old one drains", || old.log_text().contains("front drains").then_some(()));
    kill_process(started[0].0, Signal::KILL).unwrap();
    started.push(Successor(told(&manager)));
    assert_ne!(started[1].0, started[0].0);
    until(Duration::from_secs(20), "devices are served", || {
        let outcome = Device::new("127.0.31.7", cluster.smtp).send("anew", "x@partner.example");
        matches!(outcome, Outcome::Promised(_)).then_some(())
    });
}

/// Starts another process of the front, which takes over from the running one.
fn take_over(cluster: &TestCluster, name: &str, file: &str) -> Proc {
    let config = cluster.path().join(file).display().to_string();
    let args = ["front", "--config", &config, "--takeover"].map(str::to_owned);
    Proc::start(name, cluster.path(), &binary("posthouse"), &args)
}

/// Polls `/readyz`, as a script that assigns the address does. Every answer must be 200, unless a pause of the disk
/// under all nodes disturbed it; then the monitored steps are repeated.
struct Monitor {
    stop: Arc<AtomicBool>,
    asked: Arc<AtomicUsize>,
    asking: std::thread::JoinHandle<Vec<String>>,
}

impl Monitor {
    fn start(cluster: &TestCluster) -> Self {
        let (stop, asked, http) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicUsize::new(0)), cluster.front_http);
        let (until, count) = (Arc::clone(&stop), Arc::clone(&asked));
        let asking = std::thread::spawn(move || {
            let mut wrong = Vec::new();
            while !until.load(Ordering::SeqCst) {
                match try_http_get(http, "/readyz") {
                    Ok((200, _)) => {}
                    other => wrong.push(format!("{other:?}")),
                }
                count.fetch_add(1, Ordering::SeqCst);
                std::thread::sleep(Duration::from_millis(5));
            }
            wrong
        });
        Self { stop, asked, asking }
    }

    fn wait_for_more(&self, count: usize) {
        let wanted = self.asked.load(Ordering::SeqCst) + count;
        until(Duration::from_secs(60), "answers", || (self.asked.load(Ordering::SeqCst) >= wanted).then_some(()));
    }

    fn finish(self) -> Result<(), String> {
        self.stop.store(true, Ordering::SeqCst);
        let wrong = self.asking.join().unwrap();
        let asked = self.asked.load(Ordering::SeqCst);
        if wrong.is_empty() { Ok(()) } else { Err(format!("{} of {asked}: {wrong:?}", wrong.len())) }
    }
}

fn until_ready(cluster: &TestCluster) {
    cluster.wait_healthy();
    until(Duration::from_secs(20), "the front is ready", || {
        // A front that has just been started may not listen yet.
        std::net::TcpStream::connect(cluster.front_http).ok()?;
        (http_get(cluster.front_http, "/readyz").0 == 200).then_some(())
    });
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn successors_on_one_cluster() {
    let mut cluster = TestCluster::start();
    claims! {
        cluster;
        a_succeeded_front_keeps_its_sessions,
        a_successor_that_dies_early_changes_nothing,
        stopping_a_front_early_loses_no_connection,
    }
}

fn a_succeeded_front_keeps_its_sessions(cluster: &mut TestCluster) {
    let mut successors = 0;
    undisturbed(|| {
        successors += 1;
        until_ready(cluster);
        let monitor = Monitor::start(cluster);
        let mut session = Dialog::connect("127.0.31.9".parse().unwrap(), cluster.smtp).unwrap();
        session.reply().unwrap();
        session.command("EHLO device.example").unwrap();
        let successor = take_over(cluster, &format!("successor-{successors}"), "front/front.toml");
        let mut old = cluster.front.replace(successor).unwrap();
        until(Duration::from_secs(30), "the successor serves", || {
            old.log_text().contains("another process of this front serves").then_some(())
        });
        // The old process only serves its session; the new one answers all other requests.
        monitor.wait_for_more(100);
        assert!(old.child.try_wait().unwrap().is_none(), "its session is open");
        let local = cluster.local_ctl("front/front.sock");
        for _ in 0..3 {
            assert_eq!(local.json(&["status"])["kind"], "front");
            let listed = cluster.ctl.ok(&["front", "list"]);
            assert!(listed.contains("ready") && !listed.contains("draining"), "{listed}");
        }
        assert!(session.command("MAIL FROM:<scan@corp.example>").unwrap().starts_with("250"));
        assert!(session.command("RCPT TO:<x@partner.example>").unwrap().starts_with("250"));
        assert!(session.command("DATA").unwrap().starts_with("354"));
        let message = format!("Message-ID: <before-{successors}@device.example>\r\n\r\nhello\r\n.\r\n");
        session.send(message.as_bytes()).unwrap();
        assert!(session.reply().unwrap().starts_with("250 2.6.0"));
        session.command("QUIT").unwrap();
        drop(session);
        let ended = until(Duration::from_secs(20), "the old front ends", || old.child.try_wait().unwrap());
        assert_eq!(ended.code(), Some(0));
        monitor.wait_for_more(20);
        assert_eq!(local.json(&["status"])["kind"], "front", "the socket is the successor's now");
        cluster.message_with(&format!("before-{successors}@device.example"));
        monitor.finish()
    });
}

fn a_successor_that_dies_early_changes_nothing(cluster: &mut TestCluster) {
    // No node has this service, so the new process searches for a healthy node until its timeout.
    let front = cluster.path().join("front");
    let text = std::fs::read_to_string(front.join("front.toml")).unwrap();
    let more = format!("[[listen]]\naddress = \"127.0.0.1:{}\"\nservice_port = 2626\n", free_port());
    std::fs::write(front.join("late.toml"), text + &more).unwrap();
    let mut looks = 0;
    undisturbed(|| {
        looks += 1;
        until_ready(cluster);
        let monitor = Monitor::start(cluster);
        for (name, signal) in [("killed", Signal::KILL), ("ended", Signal::TERM)] {
            let name = format!("{name}-{looks}");
            let mut late = take_over(cluster, &name, "front/late.toml");
            until(Duration::from_secs(20), "it has the sockets", || {
                late.log_text().contains("listening for devices").then_some(())
            });
            monitor.wait_for_more(20);
            late.signal(signal);
            until(Duration::from_secs(20), "it is gone", || late.child.try_wait().unwrap());
            let log = cluster.front.as_ref().unwrap();
            until(START, "the front goes on", || {
                log.log_text().contains("a successor did not come to serve").then_some(())
            });
            assert_eq!(cluster.local_ctl("front/front.sock").json(&["status"])["kind"], "front", "{name}");
            let outcome = Device::new("127.0.31.7", cluster.smtp).send(&format!("late-{name}"), "x@partner.example");
            assert!(matches!(outcome, Outcome::Promised(_)), "{name}: {outcome:?}");
        }
        // The front can still be upgraded.
        let successor = take_over(cluster, &format!("successor-{looks}"), "front/front.toml");
        let mut old = cluster.front.replace(successor).unwrap();
        let ended = until(Duration::from_secs(40), "the old front ends", || old.child.try_wait().unwrap());
        assert_eq!(ended.code(), Some(0));
        monitor.wait_for_more(20);
        monitor.finish()
    });
}

/// `systemctl stop` during a reload, or a process that hangs and is killed: changes that the old process makes to the
/// sockets before its end must not persist.
fn stopping_a_front_early_loses_no_connection(cluster: &mut TestCluster) {
    until_ready(cluster);
    // No node has this service, so the new process searches for a healthy node until its timeout.
    let front = cluster.path().join("front");
    let text = std::fs::read_to_string(front.join("front.toml")).unwrap();
    let more = format!("[[listen]]\naddress = \"127.0.0.1:{}\"\nservice_port = 2626\n", free_port());
    std::fs::write(front.join("late.toml"), text + &more).unwrap();
    for name in ["stopped", "killed"] {
        let late = take_over(cluster, name, "front/late.toml");
        until(Duration::from_secs(20), "it has the sockets", || {
            late.log_text().contains("listening for devices").then_some(())
        });
        let mut old = cluster.front.replace(late).unwrap();
        old.signal(Signal::TERM);
        if name == "killed" {
            // Kill the old process while it accepts no new connections.
            std::thread::sleep(Duration::from_secs(1));
            old.kill();
        }
        until(Duration::from_secs(20), "the old one is gone", || old.child.try_wait().unwrap());
        let outcome = Device::new("127.0.31.7", cluster.smtp).send(&format!("after-{name}"), "x@partner.example");
        assert!(matches!(outcome, Outcome::Promised(_)), "{name}: {outcome:?}");
        let socket = front.join("data/handover.sock");
        until(Duration::from_secs(20), "the new one can be succeeded", || socket.exists().then_some(()));
    }
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn a_signing_key_rotates_under_load() {
    let cluster = TestCluster::start();
    cluster.wait_healthy();
    let storm = Storm::start(&cluster, "rotate");
    storm.wait_for_more(20);
    let said = cluster.ctl.json(&["front", "rotate-key", "front1"]);
    assert_ne!(said["old_key_id"], said["new_key_id"], "{said}");
    storm.wait_for_more(40);
    let front = cluster.ctl.json(&["front", "show", "front1"]);
    assert_eq!(front["key_ids"], serde_json::json!([said["new_key_id"]]), "the old one is retired: {front}");
    storm.finish(&cluster);
    // The key survives a restart of the process.
    let mut cluster = cluster;
    cluster.front.take().unwrap().terminate();
    cluster.start_front();
    cluster.wait_for_front();
    let message = |cluster: &TestCluster, id: &str| {
        let outcome = Device::new("127.0.31.7", cluster.smtp).send(id, "x@partner.example");
        assert!(matches!(outcome, Outcome::Promised(_)), "{id}: {outcome:?}");
    };
    message(&cluster, "rotated");

    // While a node cannot receive the new key, the old one stays in use. A repeated command continues from there.
    let keys = |cluster: &TestCluster| {
        let front = cluster.ctl.json(&["front", "show", "front1"]);
        (front["key_id"].clone(), front["key_ids"].as_array().unwrap().clone())
    };
    let (old, _) = keys(&cluster);
    let away = (cluster.leader() + 1) % 3;
    let name = cluster.nodes[away].name.clone();
    cluster.kill_node(away);
    let (_, said) = cluster.ctl.fails(&["front", "rotate-key", "front1"]);
    assert!(said.contains("PH-FRONT-012") && said.contains(&name), "{said}");
    let (signs_with, known) = keys(&cluster);
    assert_eq!((&signs_with, known.len()), (&old, 2), "{known:?}");
    message(&cluster, "half-rotated");
    // After a leak of the old key, the rotation can skip unreachable nodes.
    let said = cluster.ctl.json(&["front", "rotate-key", "front1", "--skip-unreachable"]);
    assert_eq!(
        (&said["old_key_id"], &said["new_key_id"], &said["skipped"][0]),
        (&old, &known[1], &name.into()),
        "{said}"
    );
    assert_eq!(keys(&cluster), (known[1].clone(), vec![known[1].clone()]));
    message(&cluster, "rotated-without");
    // The returning node accepts the front as soon as it has caught up.
    cluster.restart_node(away);
    until(Duration::from_secs(60), "it is in rotation", || {
        cluster
            .front_page("/readyz?verbose")
            .1
            .contains(&format!("[+]backend/{} ", cluster.nodes[away].name))
            .then_some(())
    });

    // The front moves to an address from which unlisted clients may relay: nodes refuse it there, and the list and the
    // logs give the reason.
    cluster.front.take().unwrap().terminate();
    let file = cluster.path().join("front/front.toml");
    let text = std::fs::read_to_string(&file).unwrap();
    let moved = text.replace("dial_from = \"127.0.0.2\"", "dial_from = \"127.0.31.200\"");
    assert_ne!(moved, text);
    std::fs::write(&file, moved).unwrap();
    cluster.start_front();
    until(Duration::from_secs(20), "the list says why", || {
        let listed = cluster.ctl.ok(&["front", "list"]);
        (listed.contains("nodes refuse") && listed.contains("\"printers\"") && listed.contains("front.dial_from"))
            .then_some(())
    });
    let logs: String = cluster.procs.iter().flatten().map(Proc::log_text).collect();
    assert!(logs.contains("nodes close every connection of this front"), "and so do the logs");
    // When the address may no longer relay, nodes accept the front without a restart.
    cluster.ctl.ok(&["connector", "set", "printers", "--remote-ip-ranges", "127.0.31.0/25"]);
    until(Duration::from_secs(20), "messages go through it again", || {
        let outcome = Device::new("127.0.31.7", cluster.smtp).send("moved", "x@partner.example");
        matches!(outcome, Outcome::Promised(_)).then_some(())
    });
    until(Duration::from_secs(20), "the list has the address and no complaint", || {
        let listed = cluster.ctl.ok(&["front", "list", "-o", "wide"]);
        (listed.contains("127.0.31.200") && !listed.contains("nodes refuse")).then_some(())
    });

    // Without `dial_from`, the kernel chooses another source address.
    cluster.front.take().unwrap().terminate();
    let text = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, text.replace("dial_from = \"127.0.31.200\"\n", "")).unwrap();
    cluster.start_front();
    until(Duration::from_secs(20), "nodes believe it there", || {
        let outcome = Device::new("127.0.31.7", cluster.smtp).send("left-to-the-kernel", "x@partner.example");
        matches!(outcome, Outcome::Promised(_)).then_some(())
    });
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn operations_on_one_cluster() {
    needs!("/usr/sbin/haproxy", "/usr/sbin/keepalived");
    let mut cluster = TestCluster::start();
    claims! {
        cluster;
        rendered_configurations_are_valid,
        a_drained_front_still_serves,
        a_new_node_gets_devices_slowly_at_first,
        the_open_file_limit_is_raised_or_reported,
    }
}

fn a_drained_front_still_serves(cluster: &TestCluster) {
    cluster.wait_healthy();
    until(Duration::from_secs(20), "the front is ready", || {
        (http_get(cluster.front_http, "/readyz").0 == 200).then_some(())
    });
    cluster.ctl.ok(&["front", "drain", "front1"]);
    until(START, "/readyz says no", || (http_get(cluster.front_http, "/readyz").0 == 503).then_some(()));
    assert_eq!(http_get(cluster.front_http, "/livez").0, 200);
    let outcome = Device::new("127.0.31.7", cluster.smtp).send("drained", "x@partner.example");
    assert!(matches!(outcome, Outcome::Promised(_)), "{outcome:?}");
    cluster.ctl.ok(&["front", "resume", "front1"]);
    until(START, "/readyz says yes", || (http_get(cluster.front_http, "/readyz").0 == 200).then_some(()));
    cluster.ctl.ok(&["node", "set", "n2", "--weight", "3"]);
    let found = until(START, "the front reports the weight", || {
        let found = cluster.ctl.json(&["front", "backends"]);
        let n2 = found["backends"].as_array()?.iter().find(|backend| backend["node"] == "n2")?.clone();
        (n2["weight"] == 3).then_some(n2)
    });
    assert_eq!((found["front"].as_str(), found["eligible"].as_bool()), (Some("front1"), Some(true)), "{found}");
}

fn rendered_configurations_are_valid(cluster: &TestCluster) {
    cluster.wait_healthy();
    let check = |program: &str, name: &str, text: &str, args: &[&str]| {
        let path = cluster.path().join(name);
        std::fs::write(&path, text).unwrap();
        let output = Command::new(program).args(args).arg(&path).output().unwrap();
        (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
    };
    let text = cluster.ctl.ok(&[
        "front",
        "render",
        "haproxy",
        "--bind",
        "25=127.0.0.1:2525",
        "--agent-port",
        "7181",
        "--agent",
        "n2=localhost:7182",
    ]);
    let (code, said) = check("/usr/sbin/haproxy", "haproxy.cfg", &text, &["-c", "-f"]);
    assert_eq!(code, Some(0), "{said}");
    // keepalived's exit code is not reliable, so its output is checked. Loopback cannot carry VRRP, so another
    // interface is needed.
    let Some(interface) = std::fs::read_dir("/sys/class/net").unwrap().find_map(|entry| {
        let name = entry.unwrap().file_name().into_string().unwrap();
        (name != "lo").then_some(name)
    }) else {
        return skip("keepalived needs an interface besides loopback");
    };
    let vip = ["--front", "front1", "--vip", "10.98.0.25/24", "--interface", &interface];
    let text = cluster.ctl.ok(&[&["front", "render", "keepalived"], &vip[..]].concat());
    let (_, said) = check("/usr/sbin/keepalived", "keepalived.conf", &text, &["-t", "-f"]);
    assert_eq!(said.trim(), "", "keepalived has something to say");
}

fn a_new_node_gets_devices_slowly_at_first(cluster: &mut TestCluster) {
    until_ready(cluster);
    cluster.join_node("n4");
    // The effective weight in percent of the configured one, which is 1.
    let share = |cluster: &TestCluster| {
        let found = cluster.ctl.try_json(&["front", "backends"])?;
        let n4 = found["backends"].as_array()?.iter().find(|backend| backend["node"] == "n4")?;
        (n4["eligible"] == true).then(|| n4["effective_weight_percent"].as_u64())?
    };
    let first = until(Duration::from_secs(30), "the front has it in rotation", || share(cluster));
    assert!((10..100).contains(&first), "it begins with {first} % of its share");
    until(Duration::from_secs(20), "it has its whole share", || (share(cluster)? == 100).then_some(()));
    until(Duration::from_secs(20), "it greets devices", || {
        let mut dialog = Dialog::connect("127.0.31.9".parse().unwrap(), cluster.smtp).ok()?;
        dialog.reply().ok()?.contains("n4.posthouse.example").then_some(())
    });
}

fn the_open_file_limit_is_raised_or_reported(cluster: &mut TestCluster) {
    cluster.front.take().unwrap().terminate();
    let path = cluster.path().join("front/front.toml");
    let file = path.display().to_string();
    // Without the right to raise the limit (capabilities(7): CAP_SYS_RESOURCE), also for root.
    let words = "--nofile=600:600 setpriv --bounding-set=-sys_resource --inh-caps=-sys_resource";
    let mut args: Vec<String> = words.split(' ').map(str::to_owned).collect();
    if !rustix::process::geteuid().is_root() {
        args.truncate(1);
    }
    let words = [binary("posthouse").display().to_string(), "front".to_owned(), "--config".to_owned(), file];
    args.extend(words.clone());
    let front = Proc::start("front-small", cluster.path(), "prlimit".as_ref(), &args);
    let line = until(Duration::from_secs(20), "the shortfall is said", || {
        let log = front.log_text();
        log.lines().find(|line| line.contains("limit of open files is too low")).map(str::to_owned)
    });
    // (600 - 512) / 2
    assert!(line.contains("44") && line.contains("LimitNOFILE="), "{line}");
    drop(front);

    // A low soft limit and a higher hard limit, as in a shell.
    let text = std::fs::read_to_string(&path).unwrap();
    std::fs::write(&path, format!("{text}\n[limits]\nmax_connections = 5000\n")).unwrap();
    let args: Vec<String> = ["--nofile=1024:".to_owned()].into_iter().chain(words).collect();
    let front = Proc::start("front-raised", cluster.path(), "prlimit".as_ref(), &args);
    until(Duration::from_secs(20), "the limit is raised", || {
        let limits = std::fs::read_to_string(format!("/proc/{}/limits", front.child.id())).ok()?;
        let files = limits.lines().find_map(|line| line.strip_prefix("Max open files"))?;
        // Two descriptors for each connection, and 512 more.
        (files.split_ascii_whitespace().next() == Some("10512")).then_some(())
    });
    assert!(!front.log_text().contains("limit of open files is too low"), "{}", front.log_text());
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn the_deep_probe_finds_failing_logins() {
    let mut cluster = TestCluster::start();
    cluster.wait_healthy();
    let made = cluster.ctl.json(&["credential", "create", "probe@corp.example", "--own-domain", "--generate"]);
    let password = cluster.path().join("probe.password");
    std::fs::write(&password, made["password"].as_str().unwrap()).unwrap();
    let file = cluster.path().join("front/front.toml");
    let text = std::fs::read_to_string(&file).unwrap();
    let deep = format!(
        "{text}\n[check]\ninter = \"100ms\"\n[check.deep]\nuser = \"probe@corp.example\"\npassword_file = {password:?}\n"
    );
    std::fs::write(&file, deep).unwrap();
    cluster.front.take().unwrap().terminate();
    cluster.start_front();
    until_ready(&cluster);
    let inbound = || {
        let pages = (0..3).map(|index| cluster.node_page(index, "/metrics").1);
        let lines = pages.flat_map(|page| page.lines().map(str::to_owned).collect::<Vec<_>>());
        let mut lines: Vec<_> = lines.filter(|line| line.starts_with("posthouse_inbound_")).collect();
        lines.sort_unstable();
        lines
    };
    let verdicts = || {
        let (_, page) = cluster.front_page("/metrics");
        let series = page.lines().filter(|line| line.contains("check_failures_total") && line.contains("\"deep\""));
        series.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).sum::<u64>()
    };
    // Every fourth check of a ready node is a deep probe. At ten checks a second, each node gets five in two seconds.
    undisturbed(|| {
        let before = (inbound(), verdicts());
        std::thread::sleep(Duration::from_secs(2));
        let is_same = (inbound(), verdicts()) == before;
        let why = "deep probes fail, or are counted as sessions or logins";
        is_same.then_some(()).ok_or_else(|| format!("{why}: {}", cluster.front_page("/readyz?verbose").1))
    });
    cluster.ctl.ok(&["credential", "disable", "probe@corp.example"]);
    until(Duration::from_secs(20), "every node fails its deep probe", || {
        let (_, page) = cluster.front_page("/readyz?verbose");
        (page.matches("deep probe: AUTH was answered").count() == 3).then_some(())
    });
    // Failed deep probes on all nodes do not cause refusals: the front uses the least unhealthy nodes.
    let outcome = Device::new("127.0.31.7", cluster.smtp).send("deep", "x@partner.example");
    assert!(matches!(outcome, Outcome::Promised(_)), "{outcome:?}");
    // After a hundred failed logins within a minute, an address is blocked on all nodes. Probes do not count, so
    // clients at the front's address are not blocked.
    until(Duration::from_secs(40), "more than a hundred probes failed", || (verdicts() > 110).then_some(()));
    let mut neighbour = Wire::implicit("127.0.0.2", cluster.submissions, &cluster.trust()).unwrap();
    neighbour.expect_to("EHLO device.example", "250").unwrap();
    let said = neighbour.auth_plain(&cluster.user, &cluster.password).unwrap();
    assert!(said.starts_with("235"), "{said}");
    cluster.ctl.ok(&["credential", "enable", "probe@corp.example"]);
    until_ready(&cluster);
}
