//! The protocol log: Exchange's nine fields, levels per connector, no secrets, and one line per record.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::path::Path;
use std::time::Duration;

use base64::Engine as _;
use posthouse_tests::cluster::{NodeAddresses, Stage};
use posthouse_tests::{Device, Outcome, TestCluster, Wire, until};

const CANARY: &str = "canary-Zq7-password";
/// The password of a credential that exists.
const GOOD_CANARY: &str = "canary-Yk4-right-password";
const PATIENCE: Duration = Duration::from_secs(10);

fn base64(text: &str) -> String {
    base64::engine::general_purpose::STANDARD.encode(text)
}

/// The node's whole protocol log, file after file.
fn written(node: &NodeAddresses) -> String {
    let Ok(entries) = std::fs::read_dir(node.dir.join("data/protocol-log")) else { return String::new() };
    let mut paths: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    paths.iter().map(|path| String::from_utf8_lossy(&std::fs::read(path).unwrap()).into_owned()).collect()
}

/// The events and data of the sessions of `source`.
fn of(node: &NodeAddresses, source: &str) -> Vec<(String, String)> {
    let records = written(node);
    let of_source = records.lines().filter(|line| line.contains(&format!(",{source}:")));
    of_source
        .map(|line| {
            let event = [",+,", ",-,", ",<,", ",>,", ",*,"].into_iter().find(|event| line.contains(event)).unwrap();
            let (_, data) = line.split_once(event).unwrap();
            (event[1..2].to_owned(), data.trim_end_matches(',').to_owned())
        })
        .collect()
}

fn session(node: &NodeAddresses, source: &str, lines: &[&str]) {
    let mut wire = Wire::greeted(source, node.smtp).unwrap();
    for line in lines {
        wire.command(line).unwrap();
    }
    wire.command("QUIT").unwrap();
    wire.until_closed(PATIENCE);
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn protocol_logging_follows_the_connector() {
    let cluster = TestCluster::start();
    let node = &cluster.nodes[0];
    let create = |name: &str, source: &str, level: &str| {
        let flags = ["--template", "anonymous-relay", "--from", source, "--log", level];
        cluster.ctl.ok(&[&["connector", "create", name], flags.as_slice()].concat());
    };
    create("silent", "127.0.72.1", "none");
    create("errors", "127.0.72.2/31", "errors");
    create("talkative", "127.0.72.4/31", "verbose");
    session(node, "127.0.72.1", &["EHLO device.example", "NOSUCH"]);
    session(node, "127.0.72.2", &["EHLO device.example"]);
    session(node, "127.0.72.3", &["EHLO device.example", "NOSUCH"]);
    let outcome = Device::new("127.0.72.4", node.smtp).send("written", "x@partner.example");
    assert!(matches!(outcome, Outcome::Promised(_)), "{outcome:?}");

    let talkative = until(PATIENCE, "the verbose session is written to its end", || {
        let records = of(node, "127.0.72.4");
        records.iter().any(|(event, _)| event == "-").then_some(records)
    });
    let events: String = talkative.iter().map(|(event, _)| event.as_str()).collect();
    assert!(events.starts_with("+**>"), "connect, match, rights, greeting: {talkative:?}");
    assert!(talkative[1].1.contains("connector talkative") && talkative[1].1.contains("127.0.72.4"), "{talkative:?}");
    assert!(talkative[2].1.contains("accept_any_recipient"), "{talkative:?}");
    let has = |event: &str, data: &str| talkative.iter().any(|(e, d)| e == event && d.contains(data));
    assert!(has("<", "MAIL FROM:<") && has(">", "250 2.1.0") && has(">", "354 ") && has(">", "250 2.6.0 <written@"));
    assert!(!written(node).contains("Subject:"), "mail data is not written");
    // Behind a front, the first lines name the front, and the device is still recorded.
    Wire::greeted("127.0.72.5", cluster.smtp).unwrap().command("QUIT").unwrap();
    let behind = until(PATIENCE, "the session through the front is written", || {
        cluster.nodes.iter().map(|node| of(node, "127.0.72.5")).find(|records| records.len() >= 3)
    });
    assert!(behind[1].1.contains("device 127.0.72.5, front front1"), "{behind:?}");
    let text = written(node);
    assert!(text.starts_with("#Software: Posthouse\r\n"), "{text}");
    assert!(text.contains(
        "#Fields: date-time,connector-id,session-id,sequence-number,local-endpoint,remote-endpoint,event,data,context"
    ));

    assert_eq!(of(node, "127.0.72.1"), [], "none is none");
    assert_eq!(of(node, "127.0.72.2"), [], "nothing was refused");
    let refused = of(node, "127.0.72.3");
    assert!(refused.iter().any(|(event, data)| event == "<" && data == "NOSUCH"), "{refused:?}");
    assert!(refused.iter().any(|(event, data)| event == ">" && data.contains("500 5.3.3")), "{refused:?}");
    assert_eq!(refused.first().unwrap().0, "+", "what came before the refusal is there, too: {refused:?}");

    // Verbose for a limited time, then the previous level.
    cluster.ctl.ok(&["log", "protocol", "silent", "verbose", "--for", "2s"]);
    session(node, "127.0.72.1", &["EHLO for.a.while"]);
    until(PATIENCE, "the session is written", || {
        of(node, "127.0.72.1").iter().any(|(_, data)| data == "EHLO for.a.while").then_some(())
    });
    std::thread::sleep(Duration::from_secs(2));
    session(node, "127.0.72.1", &["EHLO too.late"]);
    session(node, "127.0.72.4", &["NOOP"]);
    until(PATIENCE, "what came later is written", || {
        of(node, "127.0.72.4").iter().any(|(_, data)| data == "NOOP").then_some(())
    });
    assert!(!written(node).contains("too.late"));
    // Other levels cannot be limited in time.
    assert_eq!(cluster.ctl.fails(&["log", "protocol", "silent", "errors", "--for", "1m"]).0, 2);
    for (word, level) in [("errors", "errors"), ("on", "verbose"), ("off", "none")] {
        cluster.ctl.ok(&["log", "protocol", "silent", word]);
        assert_eq!(cluster.ctl.json(&["connector", "show", "silent"])["protocol_logging_level"], level);
    }
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn hostile_names_forge_no_log_records() {
    let cluster = TestCluster::start_on(&Stage { cluster_lines: "snapshot_count = 3\n", ..Stage::loopback() });
    let node = &cluster.nodes[0];
    let create = "connector create logins --from 127.0.73.0/24 --auth-mechanism tls,basic_auth \
                  --permission-groups anonymous_users,exchange_users --auth-tarpit-interval 0s --max-logon-failures 0 \
                  --max-protocol-errors 0 --protocol-logging-level verbose";
    cluster.ctl.ok(&create.split_ascii_whitespace().collect::<Vec<_>>());
    // A login with a credential whose password must not appear in any file.
    let password = cluster.path().join("canary");
    std::fs::write(&password, format!("{GOOD_CANARY}\n")).unwrap();
    let password = password.to_str().unwrap();
    cluster.ctl.ok(&["credential", "create", "canary@corp.example", "--own-domain", "--password-file", password]);
    std::fs::remove_file(password).unwrap();
    let mut wire = Wire::greeted("127.0.73.2", node.smtp).unwrap();
    wire.expect_to("EHLO device.example", "250").unwrap();
    let told = wire.auth_plain("canary@corp.example", GOOD_CANARY).unwrap();
    assert!(told.starts_with("235"), "{told}");
    wire.command("QUIT").unwrap();
    wire.until_closed(PATIENCE);
    // Strings that an attacker uses to split a record, end a field, or hide text.
    let pieces = ["\r", "\x0b", "\u{2028}", "\u{85}", ",", "\"", "\\", "%0d%0a", "\x1b[2K", "#Fields: "];
    let mut wire = Wire::greeted("127.0.73.1", node.smtp).unwrap();
    for number in 0..200_usize {
        let piece = pieces[number % pieces.len()];
        // A bare CR is refused before it becomes part of a command, so only the reply records it.
        let name = if piece == "\r" { ";" } else { piece };
        wire.command(&format!("EHLO host{number}{name}2016-12-14T01:17:34.808Z,forged")).unwrap();
    }
    // A password in the right place, and in wrong ones.
    let (user, secret) = (base64("scanner@corp.example"), base64(CANARY));
    let plain = base64(&format!("\0scanner@corp.example\0{CANARY}"));
    wire.command("EHLO device.example").unwrap();
    for line in [
        format!("AUTH PLAIN {plain}"),
        format!("AUTH PLAIN {plain} {secret}"),
        format!("AUTH NOSUCH {secret}"),
        format!("AUTH:PLAIN {secret}"),
        format!("  AUTH   LOGIN {user} {secret}"),
        secret.clone(),
        CANARY.to_owned(),
        "AUTH LOGIN".to_owned(),
        user.clone(),
        secret.clone(),
    ] {
        wire.command(&line).unwrap();
    }
    wire.command("NOOP").unwrap();
    wire.command("QUIT").unwrap();
    wire.until_closed(PATIENCE);
    let records = until(PATIENCE, "all of it is written", || {
        let records = of(node, "127.0.73.1");
        records.iter().any(|(event, _)| event == "-").then_some(records)
    });
    let hosts = records.iter().filter(|(event, data)| event == "<" && data.contains("forged")).count();
    assert_eq!(hosts, 200, "one record for each name");
    assert!(!written(node).lines().any(|line| line.starts_with("2016-12-14")), "nobody forges a record");
    assert!(records.iter().any(|(event, data)| event == "<" && data == "NOOP"), "the session went on to its end");
    user_names(node, &pieces);

    // The searched directories must include snapshots with that credential.
    let with_snapshot = |node: &NodeAddresses| {
        holds(&node.dir.join("data/raft/snapshots/current.snapshot"), &["canary@corp.example".to_owned()])
    };
    let mut changes = 0;
    until(Duration::from_secs(30), "every node has a snapshot of the credential", || {
        changes += 1;
        cluster.ctl.ok(&["connector", "set", "logins", "--comment", &changes.to_string()]);
        cluster.nodes.iter().all(with_snapshot).then_some(())
    });

    let good = [GOOD_CANARY.to_owned(), base64(GOOD_CANARY), base64(&format!("\0canary@corp.example\0{GOOD_CANARY}"))];
    let told =
        [&["credential", "show", "canary@corp.example"][..], &["history", "list"], &["connector", "show", "logins"]];
    let told = told.map(|args| cluster.ctl.json(args).to_string()).concat();
    let secrets: Vec<String> = [CANARY.to_owned(), secret, plain].into_iter().chain(good).collect();
    for text in &secrets {
        assert!(!told.contains(text), "{text} is told to administrators");
    }
    // On every node, because replicated data is on all of them.
    for (node, process) in cluster.nodes.iter().zip(&cluster.procs) {
        let process = process.as_ref().unwrap();
        let cmdline = format!("/proc/{}/cmdline", process.child.id());
        for (place, path) in
            [("directory", node.dir.as_path()), ("log", process.log.as_path()), ("command line", Path::new(&cmdline))]
        {
            assert!(!holds(path, &secrets), "a secret is in the {place} of {}", node.name);
        }
    }
}

/// The same strings in user names: two hundred logins give two hundred records with their replies, and no record is
/// split.
fn user_names(node: &NodeAddresses, pieces: &[&str]) {
    let mut wire = Wire::greeted("127.0.73.3", node.smtp).unwrap();
    wire.command("EHLO device.example").unwrap();
    for number in 0..200_usize {
        let piece = pieces[number % pieces.len()];
        let name = format!("user{number}{piece}2016-12-14T01:17:34.808Z,forged");
        wire.command(&format!("AUTH PLAIN {}", base64(&format!("\0{name}\0wrong")))).unwrap();
    }
    wire.command("QUIT").unwrap();
    wire.until_closed(PATIENCE);
    let records = until(PATIENCE, "all logins are written", || {
        let records = of(node, "127.0.73.3");
        records.iter().any(|(event, _)| event == "-").then_some(records)
    });
    let count = |wanted: &str, begins: &[&str]| {
        let it =
            |(event, data): &&(String, String)| event == wanted && begins.iter().any(|word| data.starts_with(word));
        records.iter().filter(it).count()
    };
    // Names with control characters are invalid, and a client with a hundred failures is blocked for a while.
    assert_eq!((count("<", &["AUTH PLAIN *"]), count(">", &["535 5.7.3", "501 5.5.2", "454 4.7.0"])), (200, 200));
    let is_whole = |line: &str| line.starts_with('#') || line.split(',').count() >= 9 && line.starts_with("20");
    let text = written(node);
    let torn: Vec<_> = text.lines().filter(|line| !is_whole(line) || line.starts_with("2016-12-14")).collect();
    assert!(torn.is_empty(), "{torn:?}");
}

/// Whether a file, or one below a directory, has one of these texts.
fn holds(path: &Path, texts: &[String]) -> bool {
    if path.is_dir() {
        return std::fs::read_dir(path).unwrap().any(|entry| holds(&entry.unwrap().path(), texts));
    }
    // Half a gigabyte of reserved space without data, which would take minutes to search.
    if path.ends_with("data/ballast") {
        return false;
    }
    // The file may have been removed by a compaction.
    let Ok(bytes) = std::fs::read(path) else { return false };
    texts.iter().any(|text| memchr::memmem::find(&bytes, text.as_bytes()).is_some())
}
