//! HAProxy and nginx instead of a front, as real programs before the nodes. The device's own address is used for policy
//! and recorded. A drained or dead node gets no device as soon as the balancer can detect it, and a device that still
//! reaches a draining node is served. Unlike a front, these balancers cannot try another node when one is silent.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use posthouse_tests::clients::dialog::Dialog;
use posthouse_tests::clients::never_retry::OnDrop;
use posthouse_tests::cluster::{Place, START, Stage, free_port};
use posthouse_tests::stalls::{disturbed, ran_since};
use posthouse_tests::{Device, Outcome, Proc, TestCluster, needs, until};

const MESSAGES: u8 = 60;
const NODES: [&str; 3] = ["n1.posthouse.example", "n2.posthouse.example", "n3.posthouse.example"];

/// Starts a cluster whose nodes have their own addresses and accept PROXY headers from 127.0.0.1 and 127.0.7.2.
fn start() -> (TestCluster, u16) {
    let place = |name: &str, _: &Path| {
        let last = match name {
            "sink" => 1,
            "front" => 2,
            node => 10 + node.as_bytes()[1] - b'0',
        };
        Place { address: IpAddr::from([127, 0, 0, last]), netns: None }
    };
    let agent_port = free_port();
    let stage = Stage {
        place: &place,
        node_lines: "[proxy_protocol]\ntrusted = [\"127.0.0.1\", \"127.0.7.2\"]\n",
        agent_port: Some(agent_port),
        ..Stage::loopback()
    };
    let cluster = TestCluster::start_on(&stage);
    cluster.wait_healthy();
    (cluster, agent_port)
}

fn program(cluster: &TestCluster, name: &str, path: &str, args: &[&str]) -> Proc {
    assert!(Path::new(path).exists(), "{path} is missing: tests/run.sh installs it");
    let args: Vec<String> = args.iter().map(|&word| word.to_owned()).collect();
    Proc::start(name, cluster.path(), Path::new(path), &args)
}

/// The banner of a new connection, if there is one.
fn banner(target: SocketAddr) -> Option<String> {
    let mut dialog = Dialog::connect("127.0.31.200".parse().unwrap(), target).ok()?;
    let banner = dialog.reply().ok()?;
    let _ = dialog.command("QUIT");
    banner.starts_with("220").then_some(banner)
}

/// Sends messages from several devices, and checks that messages and tracking name the right device.
fn every_message_knows_its_device(cluster: &TestCluster, target: SocketAddr, tag: &str) {
    for number in 1..=MESSAGES {
        let device = Device::new(&format!("127.0.31.{number}"), target);
        let outcome = device.send(&format!("{tag}-{number}"), "x@partner.example");
        assert!(matches!(outcome, Outcome::Promised(_)), "{tag} {number}: {outcome:?}");
    }
    // A device outside the range does not get the balancer's own right to relay.
    let outcome = Device::new("127.0.9.9", target).send("stranger", "x@partner.example");
    outcome.demand_refusal("550 5.7.54");
    for number in 1..=MESSAGES {
        let message = cluster.message_with(&format!("Message-ID: <{tag}-{number}@device.example>"));
        let received = message.lines().find(|line| line.starts_with("Received: from")).unwrap_or_default();
        assert!(received.contains(&format!("([127.0.31.{number}])")), "{tag} {number}: {received}");
    }
    let traced = cluster.ctl.json(&["message", "trace", "--connector", "printers", "--limit", "1000"]);
    let mut seen = 0;
    for message in traced["messages"].as_array().unwrap() {
        let id = message["message_id"].as_str().unwrap();
        let number = id.strip_prefix(&format!("<{tag}-")).and_then(|rest| rest.strip_suffix("@device.example>"));
        let Some(number) = number else { continue };
        assert_eq!(message["client_ip"], format!("127.0.31.{number}"), "{message}");
        seen += 1;
    }
    assert_eq!(seen, usize::from(MESSAGES), "every message is traced");
    println!("LB   {tag}: {MESSAGES} of {MESSAGES} messages with their device's address, in Received and in the trace");
}

/// The banner of a new connection that must be served.
#[track_caller]
fn greeted(target: SocketAddr) -> String {
    banner(target).expect("a device got no banner")
}

/// Waits until a node gives this answer to an agent check.
fn until_agent_says(cluster: &TestCluster, node: usize, port: u16, wanted: &str) {
    until(START, &format!("the agent says {wanted:?}"), || {
        let mut said = String::new();
        let mut agent = TcpStream::connect((cluster.nodes[node].smtp.ip(), port)).unwrap();
        agent.read_to_string(&mut said).unwrap();
        (said == wanted).then_some(())
    });
}

/// HAProxy's weight of a node: the one in use and the configured one.
fn weight(socket: &Path, node: &str) -> String {
    let mut haproxy = UnixStream::connect(socket).unwrap();
    haproxy.write_all(format!("get weight smtp_25/{node}\n").as_bytes()).unwrap();
    let mut said = String::new();
    haproxy.read_to_string(&mut said).unwrap();
    said.trim().to_owned()
}

fn until_weight(socket: &Path, wanted: &str) {
    for node in ["n1", "n2", "n3"] {
        until(START, &format!("HAProxy has {node} at {wanted}"), || {
            (weight(socket, node) == format!("{wanted} (initial 100)")).then_some(())
        });
    }
}

/// Nodes that HAProxy has marked down and not up since.
fn dead(haproxy: &Proc) -> BTreeSet<String> {
    let mut dead = BTreeSet::new();
    for line in haproxy.log_text().lines() {
        let Some((_, said)) = line.split_once("Server ") else { continue };
        if let Some((server, _)) = said.split_once(" is DOWN") {
            dead.insert(server.to_owned());
        } else if let Some((server, _)) = said.split_once(" is UP") {
            dead.remove(server);
        }
    }
    dead
}

fn until_used(target: SocketAddr, node: &str) {
    until(Duration::from_secs(30), &format!("{node} gets devices"), || {
        banner(target).filter(|banner| banner.contains(node)).map(drop)
    });
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn haproxy_follows_drains_and_deaths() {
    needs!("/usr/sbin/haproxy");
    let (mut cluster, agent_port) = start();
    let target = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let (submission, submissions) = (free_port(), free_port());
    let text = cluster.ctl.ok(&[
        "front",
        "render",
        "haproxy",
        "--bind",
        &format!("25={target}"),
        "--bind",
        &format!("587=127.0.0.1:{submission}"),
        "--bind",
        &format!("465=127.0.0.1:{submissions}"),
        "--agent-port",
        &agent_port.to_string(),
        "--maxconn",
        "200",
    ]);
    // The rendered file, plus a statistics socket for queries.
    let (path, socket) = (cluster.path().join("haproxy.cfg"), cluster.path().join("haproxy.sock"));
    let text = text.replacen("global\n", &format!("global\n    stats socket {}\n", socket.display()), 1);
    std::fs::write(&path, &text).unwrap();
    let began = Instant::now();
    let haproxy = program(&cluster, "haproxy", "/usr/sbin/haproxy", &["-db", "-f", path.to_str().unwrap()]);
    for node in NODES {
        until_used(target, node);
    }
    every_message_knows_its_device(&cluster, target, "haproxy");

    // HAProxy treats nodes as healthy until two checks of three seconds have failed.
    std::thread::sleep(Duration::from_secs(8));
    // A node whose disk paused for a second was marked down and is up again.
    let is_up = !haproxy.log_text().contains(" is DOWN") || disturbed(began, Instant::now());
    assert!(is_up, "{}", haproxy.log_text());
    until(Duration::from_secs(30), "HAProxy takes everybody for well", || dead(&haproxy).is_empty().then_some(()));
    NODES.iter().for_each(|node| until_used(target, node));
    until_agent_says(&cluster, 1, agent_port, "ready up 100%\n");
    until_weight(&socket, "100");
    drain_behind_haproxy(&cluster, target, &haproxy);
    until_agent_says(&cluster, 1, agent_port, "drain up\n");
    cluster.ctl.ok(&["node", "resume", "n2"]);
    until_used(target, NODES[1]);

    // One undeliverable message on each node exceeds the limit: no node is healthy, and all still accept messages.
    // HAProxy has no minimum of backends that it keeps in use.
    cluster.ctl.ok(&["route", "remove", "default", "--yes"]);
    cluster.ctl.ok(&["settings", "set", "back_pressure_queue_length=1/1000/2/0"]);
    for node in &cluster.nodes {
        let outcome = Device::new("127.0.31.7", node.smtp).send(&format!("waits-{}", node.name), "x@partner.example");
        assert!(matches!(outcome, Outcome::Promised(_)), "{}: {outcome:?}", node.name);
    }
    until_weight(&socket, "1");
    until_agent_says(&cluster, 0, agent_port, "ready up 1%\n");
    for number in 0..10 {
        let outcome = Device::new("127.0.31.7", target).send(&format!("all-sick-{number}"), "x@partner.example");
        assert!(matches!(outcome, Outcome::Promised(_)), "nobody is well, and message {number}: {outcome:?}");
    }
    cluster.ctl.ok(&["settings", "reset", "back_pressure_queue_length"]);
    cluster.ctl.ok(&["route", "add", "*", "--to", &cluster.sink_addr.to_string()]);
    until_weight(&socket, "100");

    // A dead node: no device is affected, and the check marks it down.
    let began = Instant::now();
    cluster.kill_node(2);
    for _ in 0..20 {
        let banner = greeted(target);
        assert!(!banner.contains(NODES[2]), "{banner}");
    }
    let down = |log: String| log.contains("/n3 is DOWN");
    until(START, "HAProxy says that n3 is down", || down(haproxy.log_text()).then_some(()));
    println!("LB   haproxy: a killed node is down after {} ms at most", began.elapsed().as_millis());
    cluster.restart_node(2);
    until_used(target, NODES[2]);
}

/// Drains nodes. Every device still gets a banner, whichever node HAProxy selects.
fn drain_behind_haproxy(cluster: &TestCluster, target: SocketAddr, haproxy: &Proc) {
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _stop = OnDrop(&stop);
        scope.spawn(|| {
            while !stop.load(Ordering::SeqCst) {
                greeted(target);
            }
        });
        let began = Instant::now();
        cluster.ctl.ok(&["node", "drain", "n2"]);
        until(Duration::from_secs(20), "n2 gets no device", || {
            (0..20).all(|_| !greeted(target).contains(NODES[1])).then_some(())
        });
        let took = ran_since(began);
        println!("LB   haproxy: a drained node gets no device after {} ms", took.as_millis());
        until(START, "the agent has said so", || {
            haproxy.log_text().contains("Server smtp_25/n2 enters drain state").then_some(())
        });
        // Health checks are refused, so a balancer without agent checks also detects the drain.
        until(START, "the checks say so too", || {
            haproxy.log_text().contains("Server smtp_25/n2 is DOWN").then_some(())
        });
    });
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn nginx_works_with_version_1_headers() {
    needs!("/usr/sbin/nginx", "/usr/lib/nginx/modules/ngx_stream_module.so");
    let (cluster, _) = start();
    let target = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let servers: String = cluster.nodes.iter().map(|node| format!("        server {};\n", node.smtp)).collect();
    let module = ["/usr/lib/nginx/modules/ngx_stream_module.so", "/usr/share/nginx/modules/ngx_stream_module.so"];
    let module = module.into_iter().find(|path| Path::new(path).exists());
    let load = module.map(|path| format!("load_module {path};\n")).unwrap_or_default();
    let dir = cluster.path().join("nginx");
    std::fs::create_dir_all(&dir).unwrap();
    let text = format!(
        "{load}daemon off;\nmaster_process off;\npid {d}/nginx.pid;\nerror_log {d}/error.log;\n\
         events {{ worker_connections 256; }}\n\
         stream {{\n    upstream nodes {{\n{servers}    }}\n    server {{\n        listen {target};\n\
         proxy_pass nodes;\n        proxy_protocol on;\n        proxy_bind 127.0.7.2;\n    }}\n}}\n",
        d = dir.display()
    );
    let path = dir.join("nginx.conf");
    std::fs::write(&path, text).unwrap();
    let (path, prefix) = (path.display().to_string(), dir.display().to_string());
    let _nginx = program(&cluster, "nginx", "/usr/sbin/nginx", &["-p", &prefix, "-c", &path, "-e", "stderr"]);
    for node in NODES {
        until_used(target, node);
    }
    every_message_knows_its_device(&cluster, target, "nginx");

    // nginx has no health checks and keeps sending devices: a draining node serves connections that cannot be moved.
    let told = |target| match Device::new("127.0.31.7", target).send("told", "x@partner.example") {
        Outcome::Refused(reply) => reply,
        other => format!("{other:?}"),
    };
    cluster.ctl.ok(&["node", "drain", "n2"]);
    until(START, "it refuses who dials it itself, and could dial another", || {
        told(cluster.nodes[1].smtp).starts_with("421 4.3.2 Service not active").then_some(())
    });
    let met = (0..30).filter(|_| greeted(target).contains(NODES[1])).count();
    assert!(met > 0, "nginx has stopped giving devices to the drained node: this shows nothing");
    for number in 0..6 {
        let outcome = Device::new("127.0.31.7", target).send(&format!("drained-{number}"), "x@partner.example");
        assert!(matches!(outcome, Outcome::Promised(_)), "beside a drained node, message {number}: {outcome:?}");
    }
    println!("LB   nginx: {met} of 30 devices met a drained node, and were served");
    cluster.ctl.ok(&["node", "resume", "n2"]);

    // Nodes that cannot serve reply so to the device after its PROXY header.
    for connector in ["printers", "default", "submission", "submissions"] {
        cluster.ctl.ok(&["connector", "disable", connector, "--yes"]);
    }
    until(START, "every node refuses", || {
        (0..6).all(|_| told(target).starts_with("421 4.3.2 Service not active")).then_some(())
    });
}
