//! Every kind of failure takes a node out of rotation within its time limit, and the node returns only when it is
//! healthy. Times are measured and printed. Mail continues even if all nodes are unhealthy.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use posthouse_tests::clients::dialog::Dialog;
use posthouse_tests::clients::never_retry::OnDrop;
use posthouse_tests::clients::visits::{is_met, one_on_each, session_with};
use posthouse_tests::cluster::{Place, Stage};
use posthouse_tests::faults::disk::Disk;
use posthouse_tests::faults::netns::{Lab, run};
use posthouse_tests::faults::on_disk::on_disk;
use posthouse_tests::stalls::{ran_since, undisturbed};
use posthouse_tests::{Ability, Device, Outcome, TestCluster, needs, try_http_get, until};
use rustix::process::Signal;

/// Limit for failures that the node reports or that close a connection: pushed within 100 ms, or detected by two
/// checks.
const SAID: Duration = Duration::from_secs(1);
/// Limit from the node's detection of a failure to the front's reaction.
const PUSHED: Duration = Duration::from_millis(100);
/// Limit for a silent node: four missing heartbeats of the node's stream (1 s), or two checks with a timeout of 750 ms
/// each, 500 ms and 100 ms apart; plus at most a second.
const MISSING: Duration = Duration::from_millis(2_500);
/// Limit for a sync that does not return: `health.sync_timeout` (1 s), plus a second.
const SYNC: Duration = Duration::from_secs(2);
/// Limit for a lost leader: the election timeout, plus a second.
const LEADERLESS: Duration = Duration::from_millis(3_650);
/// Limit for a leader without a quorum: two seconds until it detects that, plus a second.
const ALONE: Duration = Duration::from_secs(3);

/// The front's status line for a node.
fn line(cluster: &TestCluster, node: usize) -> String {
    let (_, text) = cluster.front_page("/readyz?verbose");
    let name = format!("backend/{} ", cluster.nodes[node].name);
    text.lines().find(|line| line.contains(&name)).unwrap_or_default().to_owned()
}

/// Waits until the front has taken a node out of rotation for this reason.
fn until_out(cluster: &TestCluster, node: usize, kind: &str, began: Instant, bound: Duration) {
    let line = until(Duration::from_secs(10), &format!("{kind}: out of rotation"), || {
        let line = line(cluster, node);
        // One of the node's services may be marked down before the others.
        (line.starts_with("[!]") && !line.contains("in rotation for")).then_some(line)
    });
    let took = ran_since(began);
    println!("SICK {kind}: out after {} ms (bound {} ms): {line}", took.as_millis(), bound.as_millis());
    assert!(took <= bound, "{kind}: out of rotation after {took:?}, more than {bound:?}");
}

/// Compares the log times of the node and the front, after a fault that `began`.
fn is_pushed(cluster: &TestCluster, node: usize, began: Instant) {
    let fault = jiff::Timestamp::now() - began.elapsed();
    let times_of = |log: String, words: [&str; 2]| -> Vec<jiff::Timestamp> {
        let lines = log.lines().filter(|line| words.iter().all(|word| line.contains(word)));
        let lines = lines.map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap());
        lines.map(|line| line["timestamp"].as_str().unwrap().parse().unwrap()).collect()
    };
    let known = times_of(cluster.procs[node].as_ref().unwrap().log_text(), ["this node is not ready", ""]);
    let known = known.into_iter().find(|time| *time >= fault).expect("the node logs that it is not ready");
    let backend = format!("\"{}\"", cluster.nodes[node].name);
    // The front logs again when the reason changes.
    let heard = times_of(cluster.front.as_ref().unwrap().log_text(), ["backend is not ready", &backend]);
    let heard = heard.into_iter().find(|time| *time >= known).expect("the front logs that the node is not ready");
    let took = heard.duration_since(known).unsigned_abs();
    println!("SICK pushed to the front within {} us (bound {} ms)", took.as_micros(), PUSHED.as_millis());
    assert!(took <= PUSHED, "known at {known}, heard at {heard}");
}

fn until_back(cluster: &TestCluster, node: usize, kind: &str) {
    let began = Instant::now();
    until(Duration::from_secs(60), &format!("{kind}: back"), || line(cluster, node).starts_with("[+]").then_some(()));
    println!("SICK {kind}: back {} ms after it was well", began.elapsed().as_millis());
}

/// Checks that messages are accepted, and none by `sick`. After a second without contact to any node, the front may
/// briefly consider the others no better.
fn mail_goes_on(cluster: &TestCluster, sick: &[usize]) {
    static NUMBER: AtomicUsize = AtomicUsize::new(0);
    let source: IpAddr = if cluster.netns.is_some() { [10, 98, 31, 7] } else { [127, 0, 31, 7] }.into();
    let look = || {
        for _ in 0..8 {
            let id = format!("sick-{}", NUMBER.fetch_add(1, Ordering::Relaxed));
            let outcome = Device { source, target: cluster.smtp }.send(&id, "x@partner.example");
            assert!(matches!(outcome, Outcome::Promised(_)), "{id}: {outcome:?}");
            let mut dialog = Dialog::connect(source, cluster.smtp).unwrap();
            let banner = dialog.reply().unwrap();
            let _ = dialog.command("QUIT");
            if sick.iter().any(|node| banner.contains(&format!("{}.posthouse", cluster.nodes[*node].name))) {
                return Err(format!("a new connection met a node that is out of rotation: {banner}"));
            }
        }
        Ok(())
    };
    undisturbed(|| cluster.at_devices(look));
}

fn all_in(cluster: &TestCluster) {
    cluster.wait_healthy();
    (0..3).for_each(|node| {
        until(Duration::from_secs(30), "every node is in rotation", || {
            line(cluster, node).starts_with("[+]").then_some(())
        })
    });
}

#[test]
#[ignore = "extended: measures times, so it runs alone"]
fn stopped_nodes_and_bad_disks_leave_rotation() {
    needs!(Ability::Disks);
    let disk = Disk::new(512);
    let place = on_disk(disk.path());
    let mut cluster = TestCluster::start_on(&Stage { place: &place, ..Stage::loopback() });
    all_in(&cluster);

    let began = Instant::now();
    cluster.procs[1].as_ref().unwrap().signal(Signal::STOP);
    until_out(&cluster, 1, "stopped process", began, MISSING);
    mail_goes_on(&cluster, &[1]);
    cluster.procs[1].as_ref().unwrap().signal(Signal::CONT);
    until_back(&cluster, 1, "stopped process");

    let began = Instant::now();
    cluster.kill_node(1);
    until_out(&cluster, 1, "killed process", began, SAID);
    mail_goes_on(&cluster, &[1]);
    cluster.restart_node(1);
    until_back(&cluster, 1, "killed process");

    let began = Instant::now();
    let filler = disk.fill();
    until_out(&cluster, 2, "full disk", began, SAID);
    is_pushed(&cluster, 2, began);
    mail_goes_on(&cluster, &[2]);
    // A starting front has no state of the nodes, and must check them before it serves.
    cluster.front.take().unwrap().kill();
    cluster.start_front();
    cluster.wait_for_front();
    mail_goes_on(&cluster, &[2]);
    std::fs::remove_file(filler).unwrap();
    until_back(&cluster, 2, "full disk");

    let began = Instant::now();
    disk.freeze();
    until_out(&cluster, 2, "sync that hangs", began, SYNC);
    is_pushed(&cluster, 2, began);
    mail_goes_on(&cluster, &[2]);
    std::thread::sleep(Duration::from_secs(5).saturating_sub(began.elapsed()));
    assert!(line(&cluster, 2).starts_with("[!]"), "it still hangs");
    disk.thaw();
    until_back(&cluster, 2, "sync that hangs");

    let began = Instant::now();
    disk.fail();
    until_out(&cluster, 2, "read-only disk", began, SAID);
    is_pushed(&cluster, 2, began);
    mail_goes_on(&cluster, &[2]);
    // A direct connection makes the node detect that it cannot write; from then on it refuses.
    let lost = Device::new("127.0.31.7", cluster.nodes[2].smtp).send("to-the-broken-disk", "x@partner.example");
    assert!(!matches!(lost, Outcome::Promised(_)), "{lost:?}");
    // The node refuses the front's checks, which must not count as connections.
    let counted = |name: &str| {
        let (_, metrics) = cluster.node_page(2, "/metrics");
        let lines = metrics.lines().filter(|line| line.starts_with(name) && line.contains("not_ready"));
        lines.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).sum::<u64>()
    };
    let checks = || {
        let (_, metrics) = cluster.front_page("/metrics");
        let lines = metrics
            .lines()
            .filter(|line| line.starts_with("posthouse_front_check_failures_total") && line.contains("backend=\"n3\""));
        lines.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).sum::<u64>()
    };
    let (before, asked) = (counted("posthouse_inbound_connections_total"), checks());
    until(Duration::from_secs(10), "ten checks", || (checks() >= asked + 10).then_some(()));
    assert_eq!(counted("posthouse_inbound_connections_total"), before, "checks are counted as connections");
    // The next log entry stops the node's Raft. The front has the reason only while the node's stream stays open.
    cluster.ctl.run(&["connector", "create", "late", "--template", "anonymous-relay", "--from", "127.0.41.7"]);
    until(Duration::from_secs(10), "Raft has stopped", || {
        cluster.node_page(2, "/readyz?verbose").1.contains("[-]raft failed").then_some(())
    });
    mail_goes_on(&cluster, &[2]);
    let log = cluster.front.as_ref().unwrap().log_text();
    let closed = log.lines().filter(|line| line.contains("stream of a node ended") && line.contains("\"closed\""));
    assert_eq!(closed.count(), 0, "the node closed its stream");
    cluster.kill_node(2);
    until(Duration::from_secs(5), "the front knows", || line(&cluster, 2).contains(" down").then_some(()));
    disk.repair();
    cluster.restart_node(2);
    until_back(&cluster, 2, "read-only disk");
    all_in(&cluster);
}

/// A node restored from an old copy of its data has outdated state: it must not serve, and above all not lead, before
/// it has caught up.
#[test]
#[ignore = "extended: measures times, so it runs alone"]
fn a_restored_node_catches_up_before_it_serves() {
    let mut cluster = TestCluster::start();
    all_in(&cluster);
    for (round, leads) in [true, false].into_iter().enumerate() {
        let node = if leads { cluster.leader() } else { (cluster.leader() + 1) % 3 };
        let kind = if leads { "old copy of the leader" } else { "old copy of a follower" };
        let (data, copy) = (cluster.nodes[node].dir.join("data"), cluster.nodes[node].dir.join("copy"));
        // Copy the data like a snapshot of a virtual machine: at one instant, while the node runs and remains the
        // leader.
        let running = cluster.procs[node].as_ref().unwrap();
        running.signal(Signal::STOP);
        run("cp", &["-a", data.to_str().unwrap(), copy.to_str().unwrap()]);
        running.signal(Signal::CONT);
        all_in(&cluster);
        let device = format!("127.0.41.{}", 7 + round);
        let name = format!("late-{round}");
        cluster.ctl.ok(&["connector", "create", &name, "--template", "anonymous-relay", "--from", &device]);
        // Immediately, before the other nodes detect the failure: they still consider it the leader.
        cluster.kill_node(node);
        std::fs::remove_dir_all(&data).unwrap();
        std::fs::rename(&copy, &data).unwrap();
        let (stop, target) = (AtomicBool::new(false), cluster.smtp);
        std::thread::scope(|scope| {
            let _stop = OnDrop(&stop);
            // A node with only the copied state would refuse this device, so the front must not use the node.
            scope.spawn(|| {
                for number in 0.. {
                    if stop.load(Ordering::SeqCst) {
                        return;
                    }
                    let id = format!("{name}-through-the-front-{number}");
                    let outcome = Device::new(&device, target).send(&id, "x@partner.example");
                    assert!(matches!(outcome, Outcome::Promised(_)), "{kind}: {id}: {outcome:?}");
                }
            });
            let began = Instant::now();
            cluster.restart_node(node);
            let http = cluster.nodes[node].http;
            until(Duration::from_secs(60), "it calls itself ready", || {
                try_http_get(http, "/readyz").is_ok_and(|(status, _)| status == 200).then_some(())
            });
            println!("SICK {kind}: ready {} ms after its start", began.elapsed().as_millis());
            // The first request tests a change made after the copy.
            let late = until(Duration::from_secs(5), "its sockets know that it is ready", || {
                let late = Device::new(&device, cluster.nodes[node].smtp).send(&name, "x@partner.example");
                let is_early =
                    matches!(&late, Outcome::Refused(reply) if reply.starts_with("421 4.3.2 Service not active"));
                (!is_early).then_some(late)
            });
            assert!(matches!(late, Outcome::Promised(_)), "ready with old rights: {late:?}");
            all_in(&cluster);
        });
        assert!(cluster.ctl.json(&["connector", "show", &name])["name"].is_string(), "the cluster forgot a change");
        mail_goes_on(&cluster, &[]);
    }
}

#[test]
#[ignore = "extended: measures times, so it runs alone"]
fn one_way_network_cuts_are_noticed() {
    needs!(Ability::Networks);
    let front = Ipv4Addr::new(10, 98, 25, 21);
    let world = Ipv4Addr::new(10, 98, 25, 1);
    let node = |index: u8| Ipv4Addr::new(10, 98, 25, 11 + index);
    let mut lab = Lab::new();
    (0..3).for_each(|index| _ = lab.host(&format!("n{}", index + 1), &[node(index)]));
    lab.host("front", &[front]);
    lab.host("world", &[world]);
    lab.owns("world", "10.98.31.0/24");
    lab.owns("world", "10.98.32.0/24");
    let place = |name: &str, _: &Path| {
        let (host, address) = match name {
            "sink" => ("world", world),
            "front" => ("front", front),
            name => (name, node(name.as_bytes()[1] - b'1')),
        };
        Place { address: address.into(), netns: Some(lab.netns(host)) }
    };
    let (listen, target) = (Ipv4Addr::UNSPECIFIED.into(), front.into());
    // Without slow start, every third device reaches each node in rotation.
    let (devices, front_lines) = ("10.98.31.0/24", "[check]\nslowstart = \"0s\"\n");
    let stage = Stage { place: &place, listen, target, devices, front_lines, ..Stage::loopback() };
    let cluster = TestCluster::start_on(&stage);
    all_in(&cluster);
    let sick = (cluster.leader() + 1) % 3;

    for (kind, from, to) in [
        ("nothing from the node to the front", node(sick as u8), front),
        ("nothing from the front to the node", front, node(sick as u8)),
    ] {
        let began = Instant::now();
        lab.one_way(from, to, true);
        until_out(&cluster, sick, kind, began, MISSING);
        mail_goes_on(&cluster, &[sick]);
        lab.one_way(from, to, false);
        until_back(&cluster, sick, kind);
    }

    // The nodes reach the front and no other node. A follower then has no leader while the others have one. An old
    // leader without followers must not continue with rights that its successor has revoked.
    for (round, leads) in [false, true].into_iter().enumerate() {
        all_in(&cluster);
        let leader = cluster.leader();
        let sick = if leads { leader } else { (leader + 1) % 3 };
        let kind = if leads { "a leader that is cut off" } else { "no leader while others have one" };
        let bound = if leads { ALONE } else { LEADERLESS };
        let others: Vec<usize> = (0..3).filter(|index| *index != sick).collect();
        let cut = |dropped: bool| {
            for other in &others {
                lab.one_way(node(sick as u8), node(*other as u8), dropped);
                lab.one_way(node(*other as u8), node(sick as u8), dropped);
            }
        };
        let meets = || is_met(&cluster, Ipv4Addr::new(10, 98, 31, 9).into(), sick, 30);
        until(Duration::from_secs(10), &format!("{kind}: it is used before"), || meets().then_some(()));
        // A device that may relay, with a session on that node.
        let (visitor, visiting) = (Ipv4Addr::new(10, 98, 32, 107 + round as u8), format!("visitor-{round}"));
        let create =
            ["connector", "create", &visiting, "--template", "anonymous-relay", "--from", &visitor.to_string()];
        cluster.ctl.ok(&create);
        let mut held = session_with(&cluster, visitor.into(), sick);
        let beside = one_on_each(&cluster, Ipv4Addr::new(10, 98, 31, 8).into(), &others);
        for line in ["EHLO d.example", "MAIL FROM:<a@x.example>", "RCPT TO:<b@partner.example>", "RSET"] {
            assert!(held.command(line).unwrap().starts_with("250"), "{line}");
        }
        until(Duration::from_secs(10), &format!("{kind}: nobody else is idler"), || meets().then_some(()));
        let began = Instant::now();
        cut(true);
        let mut took = Duration::ZERO;
        until(Duration::from_secs(10), &format!("{kind}: no new connection meets it"), || {
            // Visitors also miss a node that has one session more than the others, so the front must name the reason.
            let is_out = line(&cluster, sick).contains("no leader");
            let is_met = meets();
            if is_met {
                took = ran_since(began);
            }
            (is_out && !is_met).then_some(())
        });
        println!("SICK {kind}: met last after {} ms (bound {} ms)", took.as_millis(), bound.as_millis());
        assert!(took <= bound, "{kind}: {took:?}");
        mail_goes_on(&cluster, &[sick]);
        // The isolated node cannot have this change, and would refuse the device.
        let (guest, connector) = (Ipv4Addr::new(10, 98, 32, 7 + round as u8), format!("guest-{round}"));
        let create = ["connector", "create", &connector, "--template", "anonymous-relay", "--from", &guest.to_string()];
        until(Duration::from_secs(20), "the others decide", || {
            let (code, said) = cluster.ctl.fails(&create);
            (code == 0 || said.contains("exists")).then_some(())
        });
        until(Duration::from_secs(5), &format!("{kind}: nobody meets old rights"), || {
            let may_relay = |number| {
                let device = Device { source: guest.into(), target: cluster.smtp };
                matches!(device.send(&format!("{connector}-{number}"), "x@partner.example"), Outcome::Promised(_))
            };
            cluster.at_devices(|| (0..20).all(may_relay)).then_some(())
        });
        // The isolated node cannot have this change either: the session must end before the node's state is too old to
        // be trusted.
        let began = Instant::now();
        cluster.ctl.ok(&["connector", "delete", &visiting, "--yes", "--no-wait"]);
        held.stream.set_read_timeout(Some(Duration::from_secs(2))).unwrap();
        let took = until(Duration::from_secs(10), &format!("{kind}: an open session has to wait"), || {
            // More than a hundred commands without a message end the session, too.
            std::thread::sleep(Duration::from_millis(100));
            let asked_after = ran_since(began);
            let replies = held.command("MAIL FROM:<a@x.example>").and_then(|_| held.command("RSET"));
            replies.is_err().then_some(asked_after)
        });
        // Once only, because the session waits ten seconds for a confirmation.
        if round == 0 {
            held.stream.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
            let reply = held.reply().unwrap();
            assert!(reply.starts_with("421 4.3.2"), "{reply}");
        }
        println!("SICK {kind}: a withdrawn right ends after {} ms (bound 6000 ms)", took.as_millis());
        assert!(took <= Duration::from_secs(6), "{took:?}");
        drop((held, beside));
        cut(false);
        until(Duration::from_secs(30), &format!("{kind}: it is used again"), || meets().then_some(()));
    }
}

#[test]
#[ignore = "extended: measures times, so it runs alone"]
fn the_last_node_drains_only_with_force() {
    let mut cluster = TestCluster::start_on(&Stage::loopback());
    all_in(&cluster);
    let stale = |cluster: &TestCluster, reason: &str| {
        let (_, metrics) = cluster.front_page("/metrics");
        metrics.contains(&format!("posthouse_front_stale{{service=\"25\",reason=\"{reason}\"}} 1"))
    };
    until(Duration::from_secs(10), "a leader is heard, and so is every node", || {
        (!stale(&cluster, "leaderless") && !stale(&cluster, "unheard")).then_some(())
    });
    // Draining a second node while another is down would leave no node, so it requires `--force`. The cluster can still
    // agree on it.
    cluster.ctl.ok(&["node", "drain", "n1"]);
    cluster.kill_node(1);
    until(Duration::from_secs(10), "n2 is missed", || line(&cluster, 1).starts_with("[!]").then_some(()));
    let (code, said) = cluster.ctl.fails(&["node", "drain", "n3"]);
    assert!(code == 1 && said.contains("--force") && said.contains("n2 does not answer"), "{code}: {said}");
    mail_goes_on(&cluster, &[0]);
    for (verb, node, force) in [("drain", "n3", &["--force"][..]), ("resume", "n3", &[]), ("resume", "n1", &[])] {
        cluster.ctl.ok(&[&["node", verb, node], force].concat());
    }
    until(Duration::from_secs(10), "n1 is back", || line(&cluster, 0).starts_with("[+]").then_some(()));

    let began = Instant::now();
    cluster.kill_node(0);
    until(Duration::from_secs(10), "the metric says that no leader is heard", || {
        stale(&cluster, "leaderless").then_some(())
    });
    println!("SICK quorum gone: said {} ms after the second node was killed", began.elapsed().as_millis());
    until(Duration::from_secs(10), "the log says so", || {
        let log = cluster.front.as_ref().unwrap().log_text();
        log.contains("no node hears a leader: the cluster has no quorum").then_some(())
    });
    let (status, text) = cluster.front_page("/readyz?verbose");
    assert_eq!(status, 200, "no other front would be better: {text}");
    assert!(text.contains("[!]service 25: no backend hears a leader"), "{text}");
    assert!(line(&cluster, 2).starts_with("[+]"), "the best that there is stays in: {text}");
    mail_goes_on(&cluster, &[0, 1]);
    let (code, said) = cluster.ctl.fails(&["node", "drain", "n3"]);
    assert!(code == 1 && said.contains("--force") && said.contains("n1 does not answer"), "{code}: {said}");
    cluster.restart_node(0);
    cluster.restart_node(1);
    all_in(&cluster);
    until(Duration::from_secs(5), "the alarm ends", || (!stale(&cluster, "leaderless")).then_some(()));
}

#[test]
#[ignore = "extended: measures times, so it runs alone"]
fn the_least_sick_node_serves_if_all_are_sick() {
    needs!("openssl");
    let cluster = TestCluster::start_on(&Stage::loopback());
    all_in(&cluster);
    // A cluster certificate that expires soon: every node presents it, so all nodes become unhealthy at the same
    // moment. The time until then is enough to distribute it and send messages on a slow machine.
    let ends = Duration::from_secs(10);
    let made = Command::new("bash")
        .current_dir(cluster.path())
        .args(["-ec", CERTIFICATE, "bash", &ends.as_secs().to_string()])
        .output()
        .unwrap();
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    let (cert, key) = (cluster.path().join("short.crt"), cluster.path().join("short.key"));
    let import = ["--cert", cert.to_str().unwrap(), "--key", key.to_str().unwrap()];
    cluster.ctl.ok(&[&["tls", "import", "short"], &import[..]].concat());
    cluster.ctl.ok(&["connector", "set", "submission", "--tls-certificate-name", "short"]);
    let end: f64 = std::fs::read_to_string(cluster.path().join("short.end")).unwrap().trim().parse().unwrap();
    let left = end - std::time::SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs_f64();
    assert!(left > 0.0, "the certificate ended before anybody used it");
    let began = Instant::now() + Duration::from_secs_f64(left);
    mail_goes_on(&cluster, &[]);
    assert!(Instant::now() < began, "the certificate ended before anybody looked");
    std::thread::sleep(began.saturating_duration_since(Instant::now()));
    (0..3).for_each(|node| until_out(&cluster, node, "expired certificate", began, SAID));

    // No node is healthy, and every device is still served. An alarm reports it.
    mail_goes_on(&cluster, &[]);
    let (status, text) = cluster.front_page("/readyz?verbose");
    assert!(status == 503 && text.contains("service 25: no backend is up and ready"), "{status}: {text}");
    let (_, metrics) = cluster.front_page("/metrics");
    assert!(metrics.contains("posthouse_front_panic{service=\"25\"} 1"), "the alarm");
    // A draining node is not used, however unhealthy the others are.
    cluster.ctl.ok(&["node", "drain", "n1"]);
    until(Duration::from_secs(5), "the front knows", || line(&cluster, 0).contains("draining").then_some(()));
    mail_goes_on(&cluster, &[0]);
    cluster.ctl.ok(&["node", "drain", "n2"]);
    until(Duration::from_secs(5), "the front knows", || line(&cluster, 1).contains("draining").then_some(()));
    mail_goes_on(&cluster, &[0, 1]);
    let (code, said) = cluster.ctl.fails(&["node", "drain", "n3"]);
    assert!(code != 0 && said.contains("--force"), "the last active node: {code} {said}");
    mail_goes_on(&cluster, &[0, 1]);
    cluster.ctl.ok(&["node", "resume", "n1"]);
    cluster.ctl.ok(&["node", "resume", "n2"]);

    // With a new certificate, the nodes are healthy again.
    cluster.ctl.ok(&["connector", "set", "submission", "--tls-certificate-name", ""]);
    (0..3).for_each(|node| until_back(&cluster, node, "expired certificate"));
    mail_goes_on(&cluster, &[]);
}

/// Creates a certificate that expires in $1 seconds, and writes the time of expiry to `short.end`. Only `openssl ca`
/// accepts a time of day.
const CERTIFICATE: &str = "mkdir short.ca; cd short.ca; touch index.txt; echo 01 > serial
    printf '[ca]\\ndefault_ca=d\\n[d]\\ndatabase=index.txt\\nserial=serial\\nnew_certs_dir=.\\ndefault_md=sha256\\npolicy=p\\ncopy_extensions=copy\\n[p]\\ncommonName=supplied\\n' > ca.cnf
    openssl req -new -newkey rsa:2048 -nodes -subj /CN=smtp.corp.example -addext subjectAltName=DNS:smtp.corp.example -keyout ../short.key -out short.csr
    end=$(($(date +%s) + $1)); echo $end > ../short.end
    openssl ca -batch -config ca.cnf -selfsign -keyfile ../short.key -in short.csr -notext -out ../short.crt \
        -startdate $(date -u -d '-1 day' +%y%m%d%H%M%SZ) -enddate $(date -u -d @$end +%y%m%d%H%M%SZ)";
