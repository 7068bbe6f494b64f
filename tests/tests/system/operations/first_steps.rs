//! First steps and scripts: a machine without a cluster shows the next step, and JSON answers have their fields.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::time::Duration;

use posthouse_tests::cluster::{Ctl, Proc, free_port};
use posthouse_tests::{Device, Outcome, TestCluster, Wire, binary, http_get, until};
use serde_json::Value;

const PATIENCE: Duration = Duration::from_secs(20);

#[test]
fn a_new_machine_becomes_the_first_node() {
    let dir = tempfile::Builder::new().prefix("posthouse-test-").tempdir().unwrap();
    let d = dir.path().display();
    let address = |port: u16| std::net::SocketAddr::from(([127, 0, 0, 1], port));
    let (http, rpc, smtp) = (address(free_port()), address(free_port()), address(free_port()));
    let text = format!(
        "\u{feff}[node]\nname = \"n1\"\ndata_dir = \"{d}/data\"\nsocket = \"{d}/node.sock\"\nhttp = \"{http}\"\n\
         fqdn = \"n1.corp.example.\"\n[cluster]\nlisten = \"{rpc}\"\n[[smtp]]\nlisten = \"{smtp}\"\n\
         service_port = 25\n[log]\nlevel = \"warning\"\n[dns]\nservers = [\"127.0.0.1\"]\n"
    );
    let config = dir.path().join("node.toml");
    // As Notepad saves it.
    std::fs::write(&config, text.replace('\n', "\r\n")).unwrap();
    let args = ["node".to_owned(), "--config".to_owned(), config.display().to_string()];
    let node = Proc::start("n1", dir.path(), &binary("posthouse"), &args);
    let socket = dir.path().join("node.sock");
    until(PATIENCE, "the local socket", || socket.exists().then_some(()));
    let ctl_dir = dir.path().join("ctl");
    let ctl = Ctl::new(&["--config-dir", ctl_dir.to_str().unwrap(), "--socket", socket.to_str().unwrap()]);

    // The log, the status page and the command line show the same text.
    let said = until(PATIENCE, "the log says what to do", || {
        Some(node.log_text()).filter(|text| text.contains("this node belongs to no cluster yet"))
    });
    assert!(said.contains("posthousectl cluster init") && said.contains("posthousectl node add"), "{said}");
    let (code, page) = http_get(http, "/readyz?verbose");
    assert!(code == 503 && page.contains("[-]member"), "{code} {page}");
    assert_eq!(http_get(http, "/livez").0, 200);
    let output = ctl.run(&["status"]);
    let said = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(said.contains("posthousectl cluster init") && said.contains("posthousectl node add"), "{said}");
    assert_eq!(ctl.json(&["status"])["state"], "uninitialised");
    let (code, said) = ctl.fails(&["connector", "list"]);
    assert!(code != 0 && said.contains("cluster init"), "{code} {said}");
    let (code, said) = ctl.fails(&["node", "add", "--token", "nonsense"]);
    assert!(code != 0 && said.contains("token"), "{code} {said}");

    // Another program has the SMTP port, as Debian's exim4 does.
    let other_program = std::net::TcpListener::bind(smtp).unwrap();
    let (code, said) = ctl.fails(&["cluster", "init", "--name", "one", "--context", "one", "--smtp-name", "localhost"]);
    assert!(code != 0 && said.contains(&smtp.to_string()) && said.contains("ss -ltnp"), "{code} {said}");
    drop(other_program);

    ctl.ok(&["cluster", "init", "--name", "one", "--context", "one", "--smtp-name", "localhost"]);
    until(PATIENCE, "the node is ready", || (http_get(http, "/readyz").0 == 200).then_some(()));
    // Clients keep their mail until the cluster is configured.
    let mut wire = Wire::greeted("127.0.31.7", smtp).unwrap();
    wire.expect_to("EHLO device.example", "250").unwrap();
    wire.expect_to("MAIL FROM:<scan@corp.example>", "451 4.3.2").unwrap();
    let status = || String::from_utf8(ctl.run(&["status", "-o", "json"]).stdout).unwrap();
    assert!(status().contains("\"unconfigured\""), "{}", status());
    ctl.ok(&["domain", "add", "corp.example"]);
    wire.expect_to("MAIL FROM:<scan@corp.example>", "250").unwrap();
    assert!(!status().contains("unconfigured"), "{}", status());
    // A warning remains until a postmaster address is set.
    let warnings = || ctl.json(&["cluster", "status"])["warnings"].to_string();
    assert!(warnings().contains("posthousectl settings set postmaster="), "{}", warnings());
    ctl.ok(&["settings", "set", "postmaster=admin@corp.example"]);
    assert!(!warnings().contains("postmaster"), "{}", warnings());
    let (code, said) = ctl.fails(&["cluster", "init", "--name", "two", "--context", "two", "--smtp-name", "localhost"]);
    assert!(code != 0 && said.contains("one"), "a second time it names what there is: {code} {said}");
}

/// Whether `value` has the field and it is not null.
#[track_caller]
fn has(value: &Value, fields: &[&str]) {
    for field in fields {
        assert!(!value[field].is_null(), "{field} is missing: {value}");
    }
}

/// The output of `-o jsonl`: one JSON object per line, and nothing else.
#[track_caller]
fn lines(ctl: &Ctl, args: &[&str]) -> Vec<Value> {
    let out = ctl.ok(&[args, &["-o", "jsonl"]].concat());
    let read = |line: &str| serde_json::from_str::<Value>(line).unwrap_or_else(|error| panic!("{error} in {line:?}"));
    let objects: Vec<Value> = out.lines().map(read).collect();
    assert!(objects.iter().all(Value::is_object), "{args:?}: {out}");
    objects
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn output_for_scripts_is_complete() {
    let cluster = TestCluster::start();
    cluster.wait_healthy();
    let outcome = Device::new("127.0.31.7", cluster.smtp).send("scripted", "somebody@partner.example");
    assert!(matches!(outcome, Outcome::Promised(_)), "{outcome:?}");

    let status = cluster.ctl.json(&["cluster", "status"]);
    has(&status, &["leader", "revision", "members"]);
    for member in status["members"].as_array().unwrap() {
        has(member, &["name", "role", "state", "reachable", "applied", "lag", "digest", "version"]);
    }
    let connectors = cluster.ctl.json(&["connector", "list"]);
    for connector in connectors["connectors"].as_array().unwrap() {
        has(connector, &["name", "enabled", "bindings", "remote_ip_ranges"]);
    }
    let explained =
        cluster.ctl.json(&["explain", "ip", "127.0.31.7", "--from", "a@corp.example", "--to", "b@x.example"]);
    has(&explained, &["connector", "verdict", "reply", "candidates"]);
    assert_eq!(explained["verdict"], "accept");
    has(&explained["candidates"][0], &["connector", "range", "result"]);
    let stranger = cluster.ctl.json(&["explain", "ip", "127.0.9.9", "--from", "a@corp.example", "--to", "b@x.example"]);
    assert_eq!(stranger["verdict"], "reject");
    has(&cluster.ctl.json(&["queue", "summary"]), &["messages", "by_state"]);
    let traced = until(PATIENCE, "the message is delivered", || {
        let traced = cluster.ctl.json(&["message", "trace", "--client-ip", "127.0.31.7"]);
        (traced["messages"][0]["status"] == "delivered").then(|| traced["messages"][0].clone())
    });
    let fields = ["id", "message_id", "client_ip", "connector", "sender", "recipients", "status", "node", "events"];
    has(&traced, &fields);
    for event in traced["events"].as_array().unwrap() {
        has(event, &["time", "event"]);
    }

    // The same messages, one per line.
    cluster.ctl.ok(&["queue", "rules", "add", "hold", "--domain", "held.example"]);
    for id in ["held-1", "held-2"] {
        let outcome = Device::new("127.0.31.7", cluster.smtp).send(id, "x@held.example");
        assert!(matches!(outcome, Outcome::Promised(_)), "{outcome:?}");
    }
    let held = ["queue", "list", "--state", "held"];
    let listed = until(PATIENCE, "two messages are held", || {
        let listed = cluster.ctl.json(&held);
        (listed["matched"] == 2).then(|| listed["messages"].clone())
    });
    let queued = lines(&cluster.ctl, &held);
    assert_eq!((queued.len(), Value::from(queued.clone())), (2, listed));
    for message in &queued {
        has(message, &["id", "node", "state", "sender", "recipients", "connector", "client_ip", "size", "received_at"]);
        has(message, &["next_attempt_at", "attempts", "last_error", "message_id"]);
    }
    let shown = lines(&cluster.ctl, &["queue", "show", queued[0]["id"].as_str().unwrap()]);
    assert_eq!((shown.len(), &shown[0]["message"]), (1, &queued[0]));
    has(&shown[0], &["schema", "recipients", "subject", "session_id"]);
    let told = lines(&cluster.ctl, &["message", "trace"]);
    assert_eq!((told.len(), &told[0]), (3, &traced), "each message once, with all of its events");
    told.iter().for_each(|message| has(message, &fields));
}
