//! The queues of three nodes as one: every filter, every change, and nodes that do not reply.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use posthouse_tests::cluster::{EVERY_SECOND, free_port};
use posthouse_tests::{Book, Device, Load, Outcome, Proc, TestCluster, Wire, binary, until};
use rustix::process::Signal;
use serde_json::{Value, json};

const SOON: Duration = Duration::from_secs(30);
/// A message that was refused once waits longer than any test.
const HOURLY: &str = "[queue]\nglitch_retry_interval = \"1h\"\n";

/// Queues one message on each node, all waiting for a next hop that is down. Returns their ids.
fn one_on_each(cluster: &mut TestCluster) -> Vec<String> {
    cluster.wait_healthy();
    cluster.sink.kill();
    for (index, node) in cluster.nodes.iter().enumerate() {
        let device = Device::new(&format!("127.0.31.{}", index + 1), node.smtp);
        let outcome = device.send(&format!("on-{}", node.name), &format!("x@p{index}.example"));
        assert!(matches!(outcome, Outcome::Promised(_)), "{outcome:?}");
    }
    until(SOON, "three messages wait for a retry", || {
        let listed = cluster.ctl.json(&["queue", "list", "--state", "retry"]);
        let messages = listed["messages"].as_array()?;
        let id = |node: &str| messages.iter().find(|one| one["node"] == node)?["id"].as_str().map(str::to_owned);
        cluster.nodes.iter().map(|node| id(&node.name)).collect()
    })
}

/// Starts another sink, or restarts the cluster's own, and waits until it listens.
fn start_sink(cluster: &TestCluster, addr: SocketAddr, maildir: &str) -> Proc {
    let maildir = cluster.path().join(maildir);
    let args = ["sink", "--listen", &addr.to_string(), "--maildir", maildir.to_str().unwrap()].map(str::to_owned);
    let sink = Proc::start("another-sink", cluster.path(), &binary("posthouse"), &args);
    until(SOON, "the sink listens", || std::net::TcpStream::connect(addr).ok());
    sink
}

fn ids(listed: &Value) -> Vec<&str> {
    let mut ids: Vec<_> =
        listed["messages"].as_array().unwrap().iter().map(|one| one["id"].as_str().unwrap()).collect();
    ids.sort_unstable();
    ids
}

/// One message waits on each node, each for a different domain.
fn messages_are_counted_over_all_nodes(cluster: &TestCluster) {
    let summary = cluster.ctl.json(&["queue", "summary"]);
    assert_eq!(summary["by_node"], json!({"n1": 1, "n2": 1, "n3": 1}));
    assert_eq!(summary["by_domain"], json!({"p0.example": 1, "p1.example": 1, "p2.example": 1}));
    for (by, wanted) in [
        ("connector", &[("printers", 3)][..]),
        ("domain", &[("p0.example", 1), ("p1.example", 1), ("p2.example", 1)]),
        ("node", &[("n1", 1), ("n2", 1), ("n3", 1)]),
        ("sender", &[("scan@corp.example", 3)]),
    ] {
        let shape = cluster.ctl.json(&["queue", "shape", "--by", by]);
        let rows = shape["rows"].as_array().unwrap().iter();
        let rows: Vec<_> = rows.map(|row| (row["key"].as_str().unwrap(), row["total"].as_u64().unwrap())).collect();
        assert_eq!(rows, wanted, "{by}");
    }
    let errors = cluster.ctl.json(&["queue", "shape", "--by", "error"]);
    assert_eq!(errors["rows"].as_array().unwrap().iter().filter_map(|row| row["total"].as_u64()).sum::<u64>(), 3);
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn queued_messages_are_changed_on_every_node() {
    let mut cluster = TestCluster::start_with(HOURLY);
    let messages = one_on_each(&mut cluster);
    let all: Vec<&str> = {
        let mut all: Vec<_> = messages.iter().map(String::as_str).collect();
        all.sort_unstable();
        all
    };
    let second = vec![messages[1].as_str()];
    for (filter, wanted) in [
        (&["--client-ip", "127.0.31.2"][..], &second),
        (&["--client-ip", "127.0.31.0/24"], &all),
        (&["--client-ip", "127.0.31.1-127.0.31.3", "--domain", "p1.example"], &second),
        (&["--rcpt", "x@p1.example"], &second),
        (&["--rcpt", "@P1.example"], &second),
        (&["--sender", "@corp.example"], &all),
        (&["--sender", "@p1.example"], &vec![]),
        (&["--error", "CONNECT", "--rcpt", "x@p1.example"], &second),
        (&["--error", "no such words"], &vec![]),
        (&["--older-than", "1h"], &vec![]),
        (&["--younger-than", "1h", "--connector", "printers"], &all),
        (&["--credential", "scanner@corp.example"], &vec![]),
        (&["--on-node", "n2"], &second),
        (&["--id", &messages[1]], &second),
    ] {
        assert_eq!(ids(&cluster.ctl.json(&[&["queue", "list"][..], filter].concat())), *wanted, "{filter:?}");
        let summary = cluster.ctl.json(&[&["queue", "summary"][..], filter].concat());
        assert_eq!(summary["messages"], wanted.len(), "{filter:?}");
        let tried = cluster.ctl.json(&[&["queue", "hold", "--dry-run"][..], filter].concat());
        assert_eq!((tried["changed"].as_u64(), &tried["dry_run"]), (Some(wanted.len() as u64), &true.into()));
    }
    assert_eq!(cluster.ctl.json(&["queue", "summary"])["by_state"]["held"], 0, "a dry run changes nothing");
    let (code, text) = cluster.ctl.fails(&["queue", "list", "--client-ip", "nonsense"]);
    assert!(code == 8 && text.contains("PH-QUEUE-007"), "{code} {text}");
    let (code, text) = cluster.ctl.fails(&["queue", "list", "--sender", "corp.example"]);
    assert!(code == 2 && text.contains("PH-QUEUE-014") && text.contains("@corp.example"), "{code} {text}");

    messages_are_counted_over_all_nodes(&cluster);
    let held = cluster.ctl.json(&["queue", "hold", "--client-ip", "127.0.31.2-127.0.31.3", "--reason", "ticket 7"]);
    assert_eq!(held["changed"], 2);
    let shown = cluster.ctl.json(&["queue", "show", &messages[2]]);
    assert!(shown["held_by"].as_str().unwrap().contains("ticket 7"), "{shown}");
    assert_eq!(cluster.ctl.json(&["queue", "release", "--state", "held"])["changed"], 2);

    // Redirect to a second sink, to which no route leads.
    let (addr, maildir) = (SocketAddr::from(([127, 0, 0, 1], free_port())), cluster.path().join("elsewhere"));
    let args = ["sink", "--listen", &addr.to_string(), "--maildir", maildir.to_str().unwrap()].map(str::to_owned);
    let _sink = Proc::start("elsewhere", cluster.path(), &binary("posthouse"), &args);
    let redirect = ["queue", "redirect", "--domain", "p1.example", "--reason", "mx is down", "--to"];
    let to = |host: &str, more: &[&str]| cluster.ctl.run(&[&redirect[..], &[host], more].concat());
    assert!(
        String::from_utf8_lossy(&to(&addr.to_string(), &["--dry-run"]).stdout)
            .contains("1 message would be redirected")
    );
    let (code, text) = cluster.ctl.fails(&["queue", "redirect", "--all", "--to", "a b", "--yes"]);
    assert!(code == 8 && text.contains("PH-QUEUE-008"), "{code} {text}");
    let (code, text) = cluster.ctl.fails(&["queue", "redirect", "--rcpt", "postmaster", "--to", "127.0.0.1:9"]);
    assert!(code == 8 && text.contains("PH-QUEUE-015"), "{code} {text}");
    // The sink may not listen yet; the message remains redirected until it does.
    assert!(to(&addr.to_string(), &[]).status.success());
    until(SOON, "it arrives elsewhere", || {
        // Fails when the message has been delivered.
        cluster.ctl.run(&["queue", "retry", "--id", &messages[1]]);
        let new = std::fs::read_dir(maildir.join("new")).ok()?.next()?.ok()?;
        std::fs::read_to_string(new.path()).ok()?.contains("message on-n2").then_some(())
    });
    let story = cluster.ctl.ok(&["message", "show", &messages[1]]);
    assert!(story.contains("redirected") && story.contains("mx is down"), "{story}");
    until(SOON, "two are left", || (cluster.ctl.json(&["queue", "summary"])["messages"] == 2).then_some(()));
    assert_eq!(cluster.ctl.json(&["queue", "delete", "--error", "connect", "--yes"])["changed"], 2);
    assert_eq!(cluster.ctl.json(&["queue", "summary"])["messages"], 0);
}

fn export<'a>(to: &'a str, more: &[&'a str]) -> Vec<&'a str> {
    [&["queue", "export", "--to", to][..], more].concat()
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn queued_messages_are_exported_and_stay() {
    let mut cluster = TestCluster::start_with(HOURLY);
    let messages = one_on_each(&mut cluster);
    cluster.ctl.ok(&["queue", "hold", "--id", &messages[1]]);
    let dir = cluster.path().join("taken/out");
    let to = dir.to_str().unwrap();
    assert_eq!(cluster.ctl.json(&export(to, &["--all", "--dry-run"]))["ids"].as_array().unwrap().len(), 3);
    assert!(!dir.exists(), "a dry run writes nothing");
    assert_eq!(cluster.ctl.json(&export(to, &["--all", "--reason", "ticket 7"]))["ids"].as_array().unwrap().len(), 3);
    for (index, id) in messages.iter().enumerate() {
        let file = dir.join(format!("{id}.eml"));
        let text = std::fs::read_to_string(&file).unwrap();
        let envelope = format!("X-Sender: <scan@corp.example>\r\nX-Receiver: <x@p{index}.example>\r\nReceived:");
        assert!(text.starts_with(&envelope) && text.contains(&format!("message on-n{}", index + 1)), "{text}");
        assert_eq!(std::fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(cluster.ctl.ok(&["queue", "export", "--id", id, "--to", "-"]), text);
        let log = cluster.procs[index].as_ref().unwrap().log_text();
        assert!(log.contains("message exported by an administrator") && log.contains("ticket 7"), "{log}");
    }
    assert_eq!(std::fs::read_dir(&dir).unwrap().count(), 3, "nothing else is left there");
    assert_eq!(cluster.ctl.json(&["queue", "summary"])["messages"], 3);
    // An interrupted export continues where it stopped.
    std::fs::remove_file(dir.join(format!("{}.eml", messages[2]))).unwrap();
    let again = cluster.ctl.json(&export(to, &["--all", "--limit", "1"]));
    assert_eq!((&again["ids"], &again["already"]), (&Value::from(&messages[2..]), &Value::from(&messages[..2])));
    std::fs::write(dir.join(format!("{}.eml", messages[0])), "mine").unwrap();
    let nobody = "0000000000001";
    for (args, code, words) in [
        (export(to, &["--all"]), 9, "1 files exist already"),
        (export(to, &[]), 2, "no filter was given"),
        (export(to, &["--id", nobody]), 3, nobody),
        (vec!["queue", "export", "--all", "--to", "-"], 2, "3 messages"),
        (vec!["queue", "retry", "--id", nobody], 3, nobody),
        (vec!["queue", "hold", "--id", nobody, "--id", messages[0].as_str()], 3, nobody),
        (vec!["queue", "release", "--id", nobody], 3, nobody),
        (vec!["queue", "delete", "--id", nobody, "--yes"], 3, nobody),
        (vec!["queue", "bounce", "--id", nobody, "--yes"], 3, nobody),
        (vec!["queue", "redirect", "--id", nobody, "--back"], 3, nobody),
        (vec!["queue", "show", nobody], 3, nobody),
    ] {
        let (found, text) = cluster.ctl.fails(&args);
        assert!(found == code && text.contains(words), "{args:?}: {found} {text}");
    }
    assert_eq!(std::fs::read_to_string(dir.join(format!("{}.eml", messages[0]))).unwrap(), "mine");
    // A message that is already held is found, so the command succeeds.
    cluster.ctl.ok(&["queue", "hold", "--id", &messages[1].to_lowercase()]);

    let leader = cluster.leader();
    let away = (0..3).rev().find(|index| *index != leader).unwrap();
    cluster.kill_node(away);
    let elsewhere = cluster.path().join("elsewhere");
    for args in [
        &["queue", "export", "--all", "--to", elsewhere.to_str().unwrap()][..],
        &["queue", "retry", "--id", &messages[away]],
    ] {
        let (code, text) = cluster.ctl.fails(args);
        assert!(code == 5 && text.contains(&cluster.nodes[away].name), "{args:?}: {code} {text}");
    }
    assert_eq!(std::fs::read_dir(&elsewhere).unwrap().count(), 2);
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn a_returning_node_uses_current_routes() {
    let mut cluster = TestCluster::start_with(EVERY_SECOND);
    cluster.wait_healthy();
    let away = (cluster.leader() + 1) % 3;
    cluster.sink.kill();
    let outcome = Device::new("127.0.31.7", cluster.nodes[away].smtp).send("late", "x@partner.example");
    assert!(matches!(outcome, Outcome::Promised(_)), "{outcome:?}");
    until(SOON, "it was tried", || {
        let listed = cluster.ctl.json(&["queue", "list"]);
        (listed["messages"][0]["attempts"].as_u64()? > 0).then_some(())
    });
    cluster.kill_node(away);
    // The old next hop works again, and the route has a new one.
    let new_way = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let _old = start_sink(&cluster, cluster.sink_addr, "maildir");
    let _new = start_sink(&cluster, new_way, "new-way");
    cluster.ctl.ok(&["route", "set", "default", "--to", &new_way.to_string(), "--no-wait"]);
    // Wait until the message is due.
    std::thread::sleep(Duration::from_secs(1));
    cluster.restart_node(away);
    until(SOON, "it arrives", || {
        let news = std::fs::read_dir(cluster.path().join("new-way/new")).ok()?.count();
        (news + cluster.messages().len() > 0).then_some(())
    });
    assert!(cluster.messages().is_empty(), "it went the old way");
}

#[test]
#[ignore = "extended: a long run under load"]
fn bulk_changes_work_page_by_page() {
    const MESSAGES: usize = 1100;
    let mut cluster = TestCluster::start_with(HOURLY);
    cluster.wait_healthy();
    cluster.sink.kill();
    let book = Book::default();
    let load = Load {
        target: cluster.nodes[0].smtp,
        book: &book,
        prefix: "many",
        pace: Duration::ZERO,
        bytes: Some(500),
        seed: 1,
    };
    // A busy machine may end a session between two messages.
    let one = || (0..MESSAGES / 4).for_each(|_| until(SOON, "it is accepted", || load.send(1).ok()));
    std::thread::scope(|scope| (0..4).for_each(|_| drop(scope.spawn(one))));
    let all_wait = || {
        until(2 * SOON, "all wait for a retry", || {
            (cluster.ctl.json(&["queue", "summary"])["by_state"]["retry"] == MESSAGES).then_some(())
        });
    };
    all_wait();
    // A node that hangs delays the reply page after page, and is named.
    let leader = cluster.leader();
    let hangs = cluster.procs[(1..3).find(|index| *index != leader).unwrap()].as_ref().unwrap();
    hangs.signal(Signal::STOP);
    let held = cluster.ctl.run(&["queue", "hold", "--all"]);
    hangs.signal(Signal::CONT);
    let (out, err) = (String::from_utf8_lossy(&held.stdout), String::from_utf8_lossy(&held.stderr));
    assert_eq!((held.status.code(), &*out), (Some(5), "1,100 messages held\n"), "{err}");
    assert!(err.contains("may have been changed"), "{err}");
    cluster.wait_healthy();
    assert_eq!(cluster.ctl.json(&["queue", "release", "--all"])["changed"], MESSAGES);
    all_wait();

    let bounce = |filter: &[&str]| cluster.ctl.json(&[&["queue", "bounce", "--yes"], filter].concat());
    // Their reports fail in the same way while the next page is read.
    let bounced = bounce(&["--error", "connect"]);
    assert_eq!((bounced["changed"].as_u64(), bounced["left"].as_u64()), (Some(MESSAGES as u64), Some(0)));
    all_wait();
    let bounced = bounce(&["--all"]);
    assert_eq!((bounced["changed"].as_u64(), bounced["left"].as_u64()), (Some(0), Some(MESSAGES as u64)));
    assert_eq!(bounce(&["--sender", "<>"])["changed"], MESSAGES);
    assert_eq!(cluster.ctl.json(&["queue", "summary"])["messages"], 0);
}

/// The fields of Exchange's message tracking log, as in its header.
const TRACKING_FIELDS: &str = "\
    #Fields: date-time,client-ip,client-hostname,server-ip,server-hostname,source-context,connector-id,source,\
    event-id,internal-message-id,message-id,network-message-id,recipient-address,recipient-status,total-bytes,\
    recipient-count,related-recipient-address,reference,message-subject,sender-address,return-path,message-info,\
    directionality,tenant-id,original-client-ip,original-server-ip,custom-data,transport-traffic-type,log-id,\
    schema-version";

/// The values of a line of comma-separated values.
fn values(line: &str) -> Vec<String> {
    let (mut values, mut quoted) = (vec![String::new()], false);
    for c in line.chars() {
        match c {
            '"' => quoted = !quoted,
            ',' if !quoted => values.push(String::new()),
            c => values.last_mut().unwrap().push(c),
        }
    }
    values
}

#[test]
fn message_tracking_has_the_fields_of_exchange() {
    let mut cluster = TestCluster::start_with(HOURLY);
    let messages = one_on_each(&mut cluster);
    let log = cluster.ctl.ok(&["message", "export", "--all"]);
    let (head, lines): (Vec<&str>, Vec<&str>) = log.lines().partition(|line| line.starts_with('#'));
    let names = ["#Software: ", "#Version: ", "#Log-Type: Message Tracking Log", "#Date: "];
    assert!(head.len() == 5 && head.iter().zip(names).all(|(line, name)| line.starts_with(name)), "{head:?}");
    assert_eq!(head[4], TRACKING_FIELDS);
    let rows: Vec<_> = lines.iter().map(|line| values(line)).collect();
    assert!(rows.iter().all(|row| row.len() == 30), "{log}");
    let fields = values(head[4].strip_prefix("#Fields: ").unwrap());
    let at = |row: &[String], field: &str| row[fields.iter().position(|name| name == field).unwrap()].clone();
    // Received and deferred, on each of three nodes, in the order in which they were accepted.
    let events: Vec<_> = rows.iter().map(|row| (at(row, "network-message-id"), at(row, "event-id"))).collect();
    let expected = messages.iter().flat_map(|id| ["RECEIVE", "DEFER"].map(|event| (id.clone(), event.to_owned())));
    assert_eq!(events, expected.collect::<Vec<_>>());
    assert_eq!(at(&rows[2], "client-ip"), "127.0.31.2");
    assert_eq!(at(&rows[2], "connector-id"), "n2\\printers");
    assert_eq!(
        (at(&rows[2], "server-hostname"), at(&rows[3], "recipient-address")),
        ("n2".into(), "x@p1.example".into())
    );

    let one = cluster.ctl.ok(&["message", "export", "--client-ip", "127.0.31.3", "--format", "jsonl"]);
    let lines: Vec<Value> = one.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!((lines.len(), &lines[0]["event-id"], &lines[1]["event-id"]), (2, &"RECEIVE".into(), &"DEFER".into()));
    assert_eq!(lines[0].as_object().unwrap().len(), 30);
    let wanted = ["--from", "@Corp.example", "--to", "@p1.example", "--subject", "ON-N", "--status", "deferred"];
    let found = cluster.ctl.json(&[&["message", "trace"][..], &wanted].concat());
    assert_eq!((ids(&found), &found["messages"][0]["subject"]), (vec![messages[1].as_str()], &"on-n2".into()));
    for (filter, value) in [("--connector", "other"), ("--credential", "nobody"), ("--session-id", "0")] {
        let found = cluster.ctl.json(&["message", "trace", filter, value]);
        assert!(ids(&found).is_empty(), "{filter} {value}: {found}");
    }
    let file = cluster.path().join("tracking.csv");
    let to_file = ["message", "export", "--rcpt", "x@p0.example", "--file", file.to_str().unwrap()];
    assert_eq!(cluster.ctl.ok(&to_file), "");
    assert_eq!(std::fs::read_to_string(&file).unwrap().lines().count(), 5 + 2);
    let long_ago = cluster.ctl.ok(&["message", "export", "--all", "--since", "2d", "--until", "1d"]);
    assert_eq!(long_ago.lines().count(), 5, "no event was then");
    for (args, code, words) in [
        (&["message", "export"][..], 2, "--all"),
        (&["message", "export", "--all", "--since", "1d", "--until", "2d"], 2, "--until"),
        (&["message", "export", "--client-ip", "x"], 8, "PH-TRACE-001"),
        (&["message", "export", "--to", "p1.example"], 2, "PH-QUEUE-014"),
    ] {
        let (found, text) = cluster.ctl.fails(args);
        assert!(found == code && text.contains(words), "{args:?}: {found} {text}");
    }
    messages_of_other_nodes_are_returned_and_tried_at_once(&mut cluster, &messages[2]);
}

/// One message waits on each node for an hour; `third` is the one on the third node. Commands go to the first node.
fn messages_of_other_nodes_are_returned_and_tried_at_once(cluster: &mut TestCluster, third: &str) {
    let bounce = ["queue", "bounce", "--id", third, "--reason", "wrong printer", "--yes"];
    assert_eq!(cluster.ctl.json(&bounce)["changed"], 1);
    until(SOON, "the report waits, too", || {
        (cluster.ctl.json(&["queue", "summary"])["by_state"]["retry"] == 3).then_some(())
    });
    cluster.sink = start_sink(cluster, cluster.sink_addr, "maildir");
    assert_eq!(cluster.ctl.json(&["queue", "retry", "--all"])["changed"], 3);
    for words in ["message on-n1", "message on-n2"] {
        cluster.message_with(words);
    }
    // The report contains the reason and not the administrator's name. The queried node forwards both to the other
    // node.
    cluster.report_with("returned by an administrator: wrong printer\r\n");
}

/// The subjects of tracked messages, the oldest first; `None` if a node does not reply.
fn remembered(cluster: &TestCluster) -> Option<Vec<String>> {
    let traced = cluster.ctl.try_json(&["message", "trace", "--status", "deferred"])?;
    let subjects = traced["messages"].as_array()?.iter().map(|one| one["subject"].as_str().unwrap().to_owned());
    traced["unreachable"].as_array()?.is_empty().then(|| subjects.collect())
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn tracking_deletes_the_oldest_first() {
    let mut cluster = TestCluster::start_with(&format!("{HOURLY}[tracking]\nmax_size_mib = 1\n"));
    cluster.wait_healthy();
    one_on_each(&mut cluster);
    until(SOON, "all are known", || (remembered(&cluster)? == ["on-n1", "on-n2", "on-n3"]).then_some(()));

    // One message whose tracking record exceeds a megabyte: five thousand recipients of 251 characters.
    cluster.ctl.ok(&["connector", "set", "printers", "--max-recipients-per-message", "5000"]);
    let mut wire = Wire::greeted("127.0.31.1", cluster.nodes[0].smtp).unwrap();
    wire.expect_to("EHLO device.example", "250").unwrap();
    wire.expect_to("MAIL FROM:<scan@corp.example>", "250").unwrap();
    let domain = format!("{0}.{0}.{0}.example", "d".repeat(60));
    for number in 0..5000 {
        wire.expect_to(&format!("RCPT TO:<{number:060}@{domain}>"), "250").unwrap();
    }
    wire.expect_to("DATA", "354").unwrap();
    wire.expect_to("Subject: many\r\n\r\nx\r\n.", "250").unwrap();
    let newest = Device::new("127.0.31.1", cluster.nodes[0].smtp).send("newest", "x@p0.example");
    assert!(matches!(newest, Outcome::Promised(_)), "{newest:?}");
    // Nodes clean their spools once a minute, and immediately when this setting changes.
    cluster.ctl.ok(&["settings", "set", "keep_sent_hours=1"]);
    until(SOON, "the first node forgets what is too much, and no other does", || {
        (remembered(&cluster)? == ["on-n2", "on-n3", "newest"]).then_some(())
    });

    // The age limit, which the message on the second node has passed. A node also cleans its spool when it starts.
    let file = cluster.nodes[1].dir.join("node.toml");
    let text = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, text.replace("max_size_mib = 1", "max_age = \"1s\"")).unwrap();
    cluster.kill_node(1);
    cluster.restart_node(1);
    until(2 * SOON, "the second node forgets what is too old, and no other does", || {
        (remembered(&cluster)? == ["on-n3", "newest"]).then_some(())
    });
    // That status is answered by the spools. The journals of each node have its limits, too.
    let expired = cluster.own_ctl(1).until_it_says("message trace", "deleted because of their age");
    assert!(expired.contains("nothing found"), "{expired}");
    cluster.own_ctl(2).says("message trace -o wide", 0, &["on-n1", "on-n2"]);
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn an_unreachable_node_is_named() {
    let mut cluster = TestCluster::start_with(HOURLY);
    cluster.wait_healthy();
    // Otherwise another node takes over what waits on the stopped one.
    cluster.make_no_copies();
    let messages = one_on_each(&mut cluster);
    // Without this setting nodes keep no messages to resend, and are not queried.
    cluster.ctl.ok(&["settings", "set", "keep_sent_hours=1"]);
    let leader = cluster.leader();
    let away = (0..3).rev().find(|index| *index != leader).unwrap();
    let name = cluster.nodes[away].name.clone();
    (0..3).for_each(|index| drop(cluster.own_ctl(index).ok(&["message", "show", &messages[away]])));
    // The stopped node accepts connections, because the kernel does, and does not reply.
    cluster.procs[away].as_ref().unwrap().signal(Signal::STOP);
    let partly = |args: &[&str]| {
        let (code, text) = cluster.ctl.fails(args);
        assert!(code == 5 && text.contains(&name), "{args:?}: {code} {text}");
    };
    let questions = [
        &["queue", "summary"][..],
        &["queue", "list"],
        &["queue", "shape"],
        &["queue", "hold", "--all"],
        &["queue", "release", "--all"],
        &["queue", "retry", "--client-ip", "127.0.31.0/24"],
        &["queue", "redirect", "--rcpt", "nobody@p9.example", "--to", "127.0.0.1:9"],
        &["queue", "delete", "--rcpt", "nobody@p9.example", "--yes"],
        &["queue", "bounce", "--rcpt", "nobody@p9.example", "--yes"],
        &["queue", "show", &messages[away]],
        &["message", "trace", "--to", "x@p0.example"],
        &["message", "resend", "--all", "--dry-run"],
        &["message", "export", "--all"],
        &["queue", "quarantine", "list"],
    ];
    // In parallel, because each command waits for the node until its timeout.
    std::thread::scope(|scope| questions.iter().for_each(|args| drop(scope.spawn(|| partly(args)))));
    cluster.ctl.says(&format!("message show {}", messages[away]), 0, &[&format!("{name}: records since")]);
    let summary = cluster.ctl.json(&["queue", "summary"]);
    assert_eq!((summary["messages"].as_u64(), &summary["unreachable"][0]), (Some(2), &name.as_str().into()));
    // Replicated data is answered by the queried node alone.
    cluster.ctl.ok(&["settings", "list"]);
    cluster.ctl.ok(&["route", "list"]);
    let tested = cluster.ctl.json(&["route", "test", "x@partner.example"]);
    assert_eq!(tested["route"], "default", "{tested}");
    // A change needs two of three nodes, and names those that have not confirmed it.
    let (code, text) = cluster.ctl.fails(&["settings", "set", "relay_addresses_max=77", "--wait=2s"]);
    assert!(code == 0 && text.contains(&format!("not on {name} yet")), "{code} {text}");
    assert_eq!(cluster.ctl.json(&["settings", "show", "relay_addresses_max"])["value"], "77");
    cluster.ctl.ok(&["settings", "reset", "relay_addresses_max", "--no-wait"]);

    cluster.procs[away].as_ref().unwrap().signal(Signal::CONT);
    cluster.wait_healthy();
    assert_eq!(cluster.ctl.json(&["queue", "summary"])["messages"], 3);
    cluster.kill_node(away);
    let (code, text) = cluster.ctl.fails(&["queue", "summary"]);
    assert!(code == 5 && text.contains(&name), "{code} {text}");
}
