//! The whole cluster stops and restarts with its state, and queued messages are delivered afterwards.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use posthouse_tests::clients::dialog::Dialog;
use posthouse_tests::clients::visitor::CONSOLE;
use posthouse_tests::cluster::NodeAddresses;
use posthouse_tests::{Ability, Device, Outcome, TestCluster, binary, free_port, http_get, needs, try_http_get, until};

const SOON: Duration = Duration::from_secs(30);

fn posthouse(args: &[&str]) -> (i32, String) {
    run(Command::new(binary("posthouse")).args(args))
}

/// Returns the exit code and the output.
fn run(command: &mut Command) -> (i32, String) {
    let output = command.output().unwrap();
    let said = [output.stdout, output.stderr].concat();
    (output.status.code().unwrap(), String::from_utf8_lossy(&said).into_owned())
}

/// Damages the spool of a stopped node, runs the repair command that the node then prints, and returns the number of
/// messages kept.
fn repaired(node: &NodeAddresses) -> u64 {
    let (file, spool) = (node.dir.join("node.toml").display().to_string(), node.dir.join("data/spool"));
    let current = std::fs::read_to_string(spool.join("CURRENT")).unwrap();
    let manifest = spool.join(current.trim_end());
    let bytes = std::fs::read(&manifest).unwrap();
    std::fs::write(&manifest, &bytes[..bytes.len() / 2]).unwrap();
    let (code, said) = posthouse(&["node", "--config", &file]);
    assert!(code == 70 && said.contains("MANIFEST") && said.contains("posthouse repair-spool"), "{code}: {said}");
    // Simulates a file system that cannot exchange two directories atomically.
    let mut tracer = Command::new("strace");
    tracer.args(["-f", "-o", "/dev/null", "-e", "trace=renameat2", "-e", "inject=renameat2:error=EINVAL"]);
    let (code, said) = run(tracer.arg(binary("posthouse")).args(["repair-spool", "--config", &file]));
    assert_eq!(code, 0, "{said}");
    assert!(!said.contains("lost") && said.contains("The damaged spool is kept in"), "{said}");
    said.split(' ').next().unwrap().parse().unwrap()
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn a_stopped_cluster_starts_as_it_was() {
    needs!(Ability::Tracing);
    let mut cluster = TestCluster::start_with("[queue]\nglitch_retry_interval = \"1s\"\n");
    // The next hop is down, so that messages wait.
    cluster.sink.kill();
    let device = Device::new("127.0.31.7", cluster.smtp);
    for index in 0..5 {
        let outcome = device.send(&format!("waits-{index}"), "x@partner.example");
        assert!(matches!(outcome, Outcome::Promised(_)), "{outcome:?}");
    }
    until(Duration::from_secs(20), "five messages wait for a retry", || {
        let summary = cluster.ctl.json(&["queue", "summary"]);
        (summary["messages"] == 5 && summary["by_state"]["retry"] == 5).then_some(())
    });
    let before = cluster.ctl.json(&["connector", "list"]);

    for node in &mut cluster.procs {
        let code = node.take().unwrap().terminate();
        assert_eq!(code, Some(0), "SIGTERM ends a node cleanly");
    }
    let saved: u64 = cluster.nodes.iter().map(repaired).sum();
    assert_eq!(saved, 5, "messages in all spools");
    for index in 0..3 {
        cluster.restart_node(index);
    }
    cluster.wait_healthy();
    let file = cluster.nodes[0].dir.join("node.toml").display().to_string();
    let (code, said) = posthouse(&["repair-spool", "--config", &file]);
    assert!(code == 70 && said.contains("in use by another process"), "a running node's spool: {said}");
    let after = cluster.ctl.json(&["connector", "list"]);
    assert_eq!(before["connectors"], after["connectors"]);

    let args = ["sink", "--listen", &cluster.sink_addr.to_string(), "--maildir"].map(str::to_owned);
    let maildir = cluster.path().join("maildir").display().to_string();
    let args: Vec<String> = args.into_iter().chain([maildir]).collect();
    cluster.sink = posthouse_tests::Proc::start("sink", cluster.path(), &binary("posthouse"), &args);
    until(SOON, "the sink listens", || TcpStream::connect(cluster.sink_addr).ok());
    cluster.ctl.ok(&["queue", "retry", "--all"]);
    for index in 0..5 {
        cluster.message_with(&format!("waits-{index}@device.example"));
    }
    until(Duration::from_secs(20), "the queue is empty", || {
        (cluster.ctl.json(&["queue", "summary"])["messages"] == 0).then_some(())
    });
    comes_back_out_of_reach(&mut cluster);
}

/// A node with a mistyped new address gets no confirmation that the address was recorded. It must still record it only
/// once.
fn comes_back_out_of_reach(cluster: &mut TestCluster) {
    cluster.kill_node(2);
    let node = cluster.nodes[2].clone();
    let file = node.dir.join("node.toml");
    let text = std::fs::read_to_string(&file).unwrap();
    let mistyped = format!("listen = \"127.0.0.1:{}\"\nadvertise = \"127.0.0.1:{}\"\n", free_port(), free_port());
    std::fs::write(&file, text.replacen(&format!("listen = \"{}\"\n", node.rpc), &mistyped, 1)).unwrap();
    cluster.restart_node(2);
    let recorded = || {
        let (_, page) = try_http_get(node.http, "/metrics").ok()?;
        let mut lines = page.lines().filter(|line| line.starts_with("posthouse_raft_proposals_total"));
        let times = lines.find(|line| line.contains("\"applied\""))?.rsplit(' ').next()?.parse::<u64>().ok()?;
        (times > 0).then_some(times)
    };
    until(SOON, "its address is recorded", recorded);
    // Another proposal may name the node that gets its copies.
    std::thread::sleep(Duration::from_secs(5));
    let before = recorded();
    std::thread::sleep(Duration::from_secs(3));
    assert_eq!(recorded(), before);
    // When the file is correct again, the node's state shows no trace of the error.
    cluster.kill_node(2);
    std::fs::write(&file, &text).unwrap();
    cluster.restart_node(2);
    cluster.wait_healthy();
}

/// Sends the first node a message that repeats this word until it is large enough for a blob file.
fn leave(cluster: &TestCluster, word: &str) {
    let mut dialog = Dialog::connect("127.0.31.7".parse().unwrap(), cluster.nodes[0].smtp).unwrap();
    assert!(dialog.reply().unwrap().starts_with("220"));
    for line in ["EHLO device.example", "MAIL FROM:<scan@corp.example>", "RCPT TO:<x@partner.example>", "DATA"] {
        let reply = dialog.command(line).unwrap();
        assert!(reply.starts_with("250") || reply.starts_with("354"), "{line}: {reply}");
    }
    let body = format!("{word}\r\n").repeat(2000);
    dialog.send(format!("Subject: {word}\r\n\r\n{body}.\r\n").as_bytes()).unwrap();
    assert!(dialog.reply().unwrap().starts_with("250 2.6.0"));
}

/// Changes one bit of the message with this word in the blob files of a stopped node.
fn damage(node: &NodeAddresses, word: &str) {
    let mut harmed = 0;
    for path in std::fs::read_dir(node.dir.join("data/spool")).unwrap().map(|entry| entry.unwrap().path()) {
        if path.extension().is_some_and(|end| end == "blob") {
            let mut bytes = std::fs::read(&path).unwrap();
            if let Some(at) = bytes.windows(word.len()).rposition(|part| part == word.as_bytes()) {
                bytes[at] ^= 1;
                std::fs::write(&path, bytes).unwrap();
                harmed += 1;
            }
        }
    }
    assert!(harmed > 0, "the message is in no file of blobs");
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn a_damaged_message_is_replaced_by_its_copy() {
    let mut cluster = TestCluster::start();
    // A takeover would deliver the copy without mending the message.
    cluster.ctl.ok(&["settings", "set", "shadow_takeover_secs=600", "--reason", "test"]);
    cluster.ctl.ok(&["route", "remove", "default", "--yes"]);
    cluster.settled();
    leave(&cluster, "damaged");
    // A restart moves data from the log into files that later starts read.
    cluster.kill_node(0);
    cluster.restart_node(0);
    cluster.wait_healthy();
    cluster.kill_node(0);
    damage(&cluster.nodes[0], "damaged");
    cluster.restart_node(0);
    until(SOON, "the damage is found", || {
        cluster.procs[0].as_ref()?.log_text().contains("damaged message quarantined").then_some(())
    });
    cluster.wait_healthy();
    until(SOON, "it is queued again", || {
        let status = cluster.ctl.try_json(&["status"])?;
        let is_whole = status["members"].as_array()?.iter().all(|member| member["quarantined"] == 0);
        (is_whole && cluster.ctl.json(&["queue", "summary"])["messages"] == 1).then_some(())
    });
    cluster.ctl.ok(&["route", "add", "*", "--to", &cluster.sink_addr.to_string()]);
    assert_eq!(cluster.message_with("Subject: damaged").matches("damaged\r\n").count(), 2001);
    assert_eq!(cluster.messages().len(), 1);
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn damaged_messages_go_to_quarantine() {
    let mut cluster = TestCluster::start_with(CONSOLE);
    // Otherwise their copies replace them.
    cluster.make_no_copies();
    cluster.ctl.ok(&["route", "remove", "default", "--yes"]);
    leave(&cluster, "unharmed");
    leave(&cluster, "damaged");
    // A restart moves data from the log into files that later starts read.
    cluster.kill_node(0);
    cluster.restart_node(0);
    cluster.wait_healthy();
    cluster.kill_node(0);
    damage(&cluster.nodes[0], "damaged");
    cluster.restart_node(0);
    cluster.wait_healthy();

    let aside = |cluster: &TestCluster| {
        let listed = cluster.ctl.json(&["queue", "quarantine", "list"]);
        listed["messages"].as_array().cloned().unwrap_or_default()
    };
    let found = until(SOON, "it is set aside", || Some(aside(&cluster)).filter(|found| !found.is_empty()));
    assert_eq!(found.len(), 1, "{found:?}");
    let message = &found[0];
    assert_eq!((&message["node"], &message["recipients"][0]), (&"n1".into(), &"x@partner.example".into()), "{message}");
    assert!(message["reason"].as_str().is_some_and(|reason| !reason.is_empty()), "{message}");
    let status = until(SOON, "status counts it", || {
        let status = cluster.ctl.json(&["status"]);
        let members = status["members"].as_array()?;
        let is_counted = members.iter().any(|member| member["name"] == "n1" && member["quarantined"] == 1);
        is_counted.then_some(status)
    });
    // It counts as damaged once the node has asked the other members for it.
    let names_it = |risk: &serde_json::Value| {
        (risk["kind"] == "quarantined" || risk["kind"] == "damaged") && risk["node"] == "n1" && risk["messages"] == 1
    };
    assert!(status["mail_risks"].as_array().unwrap().iter().any(names_it), "{status}");
    until(SOON, "only the other one waits", || {
        (cluster.ctl.json(&["queue", "summary"])["messages"] == 1).then_some(())
    });
    let id = message["id"].as_str().unwrap();
    let (code, said) = cluster.ctl.fails(&["queue", "quarantine", "release", "00000000000ZZ"]);
    assert_eq!(code, 3, "{said}");

    // A retry detects the damage again, and no part of the message is delivered.
    cluster.ctl.ok(&["route", "add", "*", "--to", &cluster.sink_addr.to_string()]);
    cluster.message_with("Subject: unharmed");
    let released = cluster.ctl.json(&["queue", "quarantine", "release", id, "--reason", "the disk was mended"]);
    assert_eq!(released["ids"][0], id, "{released}");
    until(SOON, "it is set aside again", || {
        let (_, metrics) = http_get(cluster.nodes[0].http, "/metrics");
        metrics.contains("posthouse_spool_quarantined_total 2").then_some(())
    });
    until(SOON, "it is listed again", || (aside(&cluster).len() == 1).then_some(()));
    let story = cluster.ctl.ok(&["message", "show", id]);
    assert!(story.contains("released") && story.contains("the disk was mended"), "{story}");

    let fields = [("verb", "delete"), ("id", id), ("step", "confirm")];
    let result = cluster.invited("anna", "admin").post("/change/quarantine", &fields);
    assert_eq!(result.has(200, &["1 message deleted"]).commands(), [format!("queue quarantine delete {id}")]);
    assert!(aside(&cluster).is_empty());
    let status = cluster.ctl.json(&["cluster", "status"]);
    assert!(!status["warnings"].to_string().contains("quarantine"), "{status}");
    assert_eq!(cluster.ctl.json(&["queue", "summary"])["messages"], 0);
    assert_eq!(cluster.messages().len(), 1, "only the other one arrived");
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn a_permanent_failure_sends_one_report() {
    let cluster = TestCluster::start();
    // The sink refuses this recipient with 550; the report is sent to the sender through the same route.
    let outcome = Device::new("127.0.31.7", cluster.smtp).send("bounces", "reject-me@partner.example");
    assert!(matches!(outcome, Outcome::Promised(_)), "{outcome:?}");
    let report = cluster.report_with("multipart/report");
    assert!(
        report.contains("Final-Recipient: rfc822;reject-me@partner.example")
            || report.contains("Final-Recipient: rfc822; reject-me@partner.example"),
        "{report}"
    );
    assert!(report.contains("Action: failed") && report.contains("scan@corp.example"), "{report}");
    until(Duration::from_secs(20), "nothing is left in the queue", || {
        (cluster.ctl.json(&["queue", "summary"])["messages"] == 0).then_some(())
    });
    let reports = cluster.messages().into_iter().filter(|message| message.contains("multipart/report")).count();
    assert_eq!(reports, 1, "one report for one failure");
}
