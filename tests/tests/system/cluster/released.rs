//! The data and command lines of released versions still work. See `tests/released/README.md`.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::fs::File;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use posthouse_tests::cluster::{PATIENT, START, is_report};
use posthouse_tests::{Ctl, Device, Outcome, Proc, Trust, Wire, binary, free_port, repository, until};
use regex::{Captures, Regex};
use serde_json::Value;

/// Ports in the released state: the first three are those of the members, and a route leads to the sink.
const MEMBERS: std::ops::RangeInclusive<u16> = 27101..=27103;
const SINK: &str = "127.0.0.1:22526";

/// The messages are older than the default limits allow.
const OLD_MESSAGES: &str = "[queue]\nmessage_expiration_timeout = \"30000d\"\ndelay_notification_timeout = \"0s\"\n\
                            [tracking]\nmax_age = \"30000d\"\n";

/// Fields that change in a running cluster, and texts for people.
const VOLATILE: [&str; 14] = [
    "answered_at",
    "attempts",
    "count",
    "events",
    "first_seen",
    "hits",
    "last_error",
    "last_seen",
    "meaning",
    "next_attempt_at",
    "revision",
    "state",
    "status",
    "usage",
];

fn released(name: &str) -> PathBuf {
    repository().join("tests/released/0.1.0").join(name)
}

/// Locks a block of test ports, as `free_port` does.
fn reserve(block: u16) -> File {
    let dir = std::env::temp_dir().join("posthouse-test-ports");
    std::fs::create_dir_all(&dir).unwrap();
    let file = File::options().create(true).append(true).open(dir.join(block.to_string())).unwrap();
    rustix::fs::flock(&file, rustix::fs::FlockOperation::LockExclusive).unwrap();
    file
}

/// Moves a node or front file to `root`, with free ports except for those named in the state.
fn adapt(file: &Path, root: &Path, more: &str) -> toml::Table {
    let address = Regex::new(r"127\.0\.0\.1:(\d+)").unwrap();
    let text = std::fs::read_to_string(file).unwrap().replace("/srv/posthouse", root.to_str().unwrap());
    let text = address.replace_all(&text, |found: &Captures<'_>| {
        let port = found[1].parse().unwrap();
        format!("127.0.0.1:{}", if MEMBERS.contains(&port) { port } else { free_port() })
    });
    let text = text.replace("[cluster]\n", &format!("[cluster]\n{PATIENT}")) + more;
    std::fs::write(file, &text).unwrap();
    text.parse().unwrap()
}

fn address(file: &toml::Table, section: &str, index: usize, key: &str) -> SocketAddr {
    file[section][index][key].as_str().unwrap().parse().unwrap()
}

/// Checks that everything in `then` is still in `now`. Later versions may add fields.
fn assert_kept(now: &Value, then: &Value, place: &str) {
    match then {
        Value::Object(fields) => {
            for (name, then) in fields.iter().filter(|(name, _)| !VOLATILE.contains(&name.as_str())) {
                assert_kept(&now[name], then, &format!("{place}.{name}"));
            }
        }
        Value::Array(items) => {
            // Later versions have more settings.
            let is_open = place.ends_with(".settings");
            let length = now.as_array().map_or(0, Vec::len);
            assert!(length == items.len() || is_open && length > items.len(), "{place}: {now}");
            for (index, then) in items.iter().enumerate() {
                let same = |now: &&Value| now["key"] == then["key"];
                let found = if is_open { now.as_array().into_iter().flatten().find(same) } else { now.get(index) };
                assert_kept(found.unwrap_or(&Value::Null), then, &format!("{place}[{index}]"));
            }
        }
        _ => assert_eq!(now, then, "{place}"),
    }
}

#[test]
fn data_of_0_1_0_opens_whole() {
    let _ports = [reserve(22_500), reserve(27_100)];
    let dir = tempfile::Builder::new().prefix("posthouse-test-").tempdir().unwrap();
    let root = dir.path();
    let unpacked = Command::new("tar").arg("-xf").arg(released("cluster.tar.zst")).arg("-C").arg(root).status();
    assert!(unpacked.unwrap().success());

    let start = |name: &str, args: &[&str]| {
        let args: Vec<String> = args.iter().map(|&word| word.to_owned()).collect();
        Proc::start(name, root, &binary("posthouse"), &args)
    };
    let mut nodes = Vec::new();
    let mut submission = Vec::new();
    for name in ["n1", "n2", "n3"] {
        let file = root.join(name).join("node.toml");
        submission.push(address(&adapt(&file, root, OLD_MESSAGES), "smtp", 1, "listen"));
        nodes.push(start(name, &["node", "--config", file.to_str().unwrap()]));
    }
    let file = root.join("front/front.toml");
    let front_address = address(&adapt(&file, root, ""), "listen", 0, "address");
    let _front = start("front", &["front", "--config", file.to_str().unwrap()]);

    let ctl = Ctl::new(&["--config-dir", root.join("ctl").to_str().unwrap(), "--context", "quickstart"]);
    until(START, "three members are ready and have the same state", || {
        let status = ctl.try_json(&["cluster", "status"])?;
        let members = status["members"].as_array()?;
        let agree = members.iter().all(|member| member["ready"] == true && member["digest"] == members[0]["digest"]);
        (status["leader"].is_string() && members.len() == 3 && agree).then_some(())
    });

    let expected = |name: &str| -> Value {
        serde_json::from_slice(&std::fs::read(root.join("expected").join(name)).unwrap()).unwrap()
    };
    for kind in ["connector", "allowlist", "domain", "route", "credential", "settings", "queue"] {
        assert_kept(&ctl.json(&[kind, "list"]), &expected(&format!("{kind}_list.json")), kind);
    }
    let trace = ctl.json(&["message", "trace", "--since", "30000d"]);
    assert_kept(&trace, &expected("message_trace_--since_1h.json"), "trace");
    // Nodes have announced their new addresses since the release.
    let (now, then) = (ctl.json(&["history", "list", "--limit", "1000"]), expected("history_list.json"));
    let (now, then) = (now["records"].as_array().unwrap(), then["records"].as_array().unwrap());
    assert!(now.ends_with(then), "{now:#?}");

    let trust = Trust::of(&root.join("n1/data/ca.crt"));
    for password in ["Kept.Password.1", "Kept.Password.2"] {
        let mut wire = Wire::greeted("127.0.0.1", submission[0]).unwrap();
        wire.expect_to("EHLO app.example", "250").unwrap();
        let mut wire = wire.starttls(&trust).unwrap();
        wire.expect_to("EHLO app.example", "250").unwrap();
        let login = STANDARD.encode(format!("\0app@corp.example\0{password}"));
        wire.expect_to(&format!("AUTH PLAIN {login}"), "235").unwrap();
    }

    // Start the sink last: the rule that held three of the messages has expired, so they leave at the first
    // opportunity.
    let maildir = root.join("maildir");
    let _sink = start("sink", &["sink", "--listen", SINK, "--maildir", maildir.to_str().unwrap()]);
    ctl.ok(&["route", "set", "waiting.example", "--to", SINK]);
    ctl.ok(&["queue", "retry", "--all"]);
    let outcome = until(START, "the front has a node", || {
        let outcome = Device::new("127.0.31.7", front_address).send("today", "x@partner.example");
        (!matches!(outcome, Outcome::NoBanner(_))).then_some(outcome)
    });
    assert!(matches!(outcome, Outcome::Promised(_)), "{outcome:?}");
    let queued = (0..12).map(|index| format!("<queued-{index}@kept.example>"));
    let held = (0..3).map(|index| format!("<held-{index}@kept.example>"));
    let others = ["<queued-large@kept.example>", "<today@device.example>"].map(str::to_owned);
    let mut missing: Vec<String> = queued.chain(held).chain(others).collect();
    until(START, "the messages arrive", || {
        let arrived: Vec<String> = std::fs::read_dir(maildir.join("new"))
            .ok()?
            .map(|file| String::from_utf8_lossy(&std::fs::read(file.unwrap().path()).unwrap()).into_owned())
            .filter(|message| !is_report(message))
            .collect();
        missing.retain(|id| !arrived.iter().any(|message| message.contains(id)));
        missing.is_empty().then_some(())
    });
    for node in &mut nodes {
        assert_eq!(node.terminate(), Some(0), "{}", node.name);
    }
}

#[test]
fn flags_of_posthouse_0_1_0_are_accepted() {
    for line in std::fs::read_to_string(released("posthouse.txt")).unwrap().lines() {
        let mut words = line.split(' ');
        let command = words.next().unwrap();
        for flag in words.filter(|word| word.starts_with("--")) {
            // Always refused, for the second flag or for a missing value of the first, so that no process starts.
            let output = Command::new(binary("posthouse")).args([command, flag, "--no-such-flag"]).output().unwrap();
            let text = String::from_utf8(output.stderr).unwrap();
            assert!(!output.status.success() && !text.contains(&format!("'{flag}' found")), "{command} {flag}: {text}");
        }
    }
}
