//! Rules for future messages, and resending of delivered ones, with posthousectl on three nodes.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::time::Duration;

use posthouse_tests::{Device, Outcome, TestCluster, until};

const SOON: Duration = Duration::from_secs(30);

fn send(cluster: &TestCluster, node: usize, id: &str, to: &str) {
    let outcome = Device::new("127.0.31.7", cluster.nodes[node].smtp).send(id, to);
    assert!(matches!(outcome, Outcome::Promised(_)), "{id}: {outcome:?}");
}

fn in_queue(cluster: &TestCluster, state: &str, messages: u64) {
    until(SOON, &format!("{messages} messages are {state}"), || {
        (cluster.ctl.json(&["queue", "summary"])["by_state"][state] == messages).then_some(())
    });
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn queue_rules_apply_on_every_node() {
    let cluster = TestCluster::start();
    cluster.wait_healthy();
    let ctl = &cluster.ctl;
    let add = |more: &[&str]| ctl.json(&[&["queue", "rules", "add"][..], more].concat());
    let tried = add(&["hold", "--domain", "partner.example", "--dry-run"]);
    assert!(tried["dry_run"] == true && ctl.json(&["queue", "rules", "list"])["rules"].as_array().unwrap().is_empty());
    let made = add(&["hold", "--domain", "partner.example", "--for", "2h", "--reason", "they move their servers"]);
    let rule = made["revision"].to_string();
    for node in 0..3 {
        send(&cluster, node, &format!("held-{node}"), "x@partner.example");
        send(&cluster, node, &format!("free-{node}"), "x@else.example");
    }
    (0..3).for_each(|node| drop(cluster.message_with(&format!("free-{node}@device.example"))));
    in_queue(&cluster, "held", 3);
    let listed = ctl.json(&["queue", "list", "--state", "held"]);
    let shown = ctl.json(&["queue", "show", listed["messages"][0]["id"].as_str().unwrap()]);
    let by = shown["held_by"].as_str().unwrap();
    assert!(by.contains(&format!("queue rule {rule}")) && by.contains("they move their servers"), "{by}");
    let rules = ctl.ok(&["queue", "rules", "list"]);
    assert!(rules.contains("hold messages to partner.example") && rules.contains(&rule), "{rules}");
    let history = ctl.ok(&["history", "list"]);
    assert!(history.contains(&format!("made queue rule {rule}")) && history.contains("they move their"), "{history}");

    // The newest matching rule applies; messages held by the older one leave immediately.
    let sender = add(&["redirect", "--sender", "*@corp.example", "--to", &cluster.sink_addr.to_string()]);
    (0..3).for_each(|node| drop(cluster.message_with(&format!("held-{node}@device.example"))));
    ctl.ok(&["queue", "rules", "cancel", &sender["revision"].to_string()]);
    send(&cluster, 1, "again", "x@partner.example");
    in_queue(&cluster, "held", 1);
    ctl.ok(&["queue", "rules", "cancel", &rule, "--reason", "they are back"]);
    cluster.message_with("again@device.example");

    // A reject rule applies immediately in sessions and in `explain`, and only to matching clients.
    let refusing = add(&["reject", "--client-ip", "127.0.31.7", "--domain", "else.example"])["revision"].to_string();
    let try_as =
        |source: &str| Device::new(source, cluster.nodes[2].smtp).send(&format!("as-{source}"), "x@else.example");
    let Outcome::Refused(reply) = try_as("127.0.31.7") else { panic!("it is not refused") };
    assert!(reply.starts_with("550 5.7.1 Delivery not authorized, message refused"), "{reply}");
    assert!(matches!(try_as("127.0.31.8"), Outcome::Promised(_)));
    let explained = ["explain", "ip", "127.0.31.7", "--from", "scan@corp.example", "--to", "x@else.example"];
    let (code, text) = ctl.fails(&explained);
    assert!(code == 1, "{text}");
    assert!(ctl.json(&explained)["fixes"][0].as_str().unwrap().ends_with(&format!("rules cancel {refusing}")));
    ctl.ok(&["queue", "rules", "cancel", &refusing]);
    assert!(matches!(try_as("127.0.31.7"), Outcome::Promised(_)));

    let (code, text) = ctl.fails(&["queue", "rules", "cancel", &rule]);
    assert!(code == 3 && text.contains("PH-RULE-001"), "{code} {text}");
    for (args, code, words) in [
        (&["hold"][..], 2, "the rule has no filter"),
        (&["hold", "--all", "--for", "91d"], 8, "PH-RULE-002"),
        (&["redirect", "--domain", "x.example"], 8, "PH-RULE-005"),
        (&["redirect", "--domain", "x.example", "--to", "a b"], 8, "PH-QUEUE-008"),
        (&["hold", "--sender", "a b"], 2, "PH-QUEUE-014"),
    ] {
        let (found, text) = ctl.fails(&[&["queue", "rules", "add"][..], args].concat());
        assert!(found == code && text.contains(words), "{args:?}: {found} {text}");
    }
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn sent_messages_can_be_resent() {
    let cluster = TestCluster::start();
    cluster.wait_healthy();
    let ctl = &cluster.ctl;
    let (code, text) = ctl.fails(&["message", "resend", "--all", "--yes"]);
    assert!(code == 8 && text.contains("PH-SENT-002") && text.contains("keep_sent_hours=24"), "{code} {text}");
    ctl.ok(&["settings", "set", "keep_sent_hours=24"]);
    for node in 0..3 {
        send(&cluster, node, &format!("lost-{node}"), &format!("x@p{node}.example"));
    }
    let copies = |id: &str| {
        let wanted = format!("Message-ID: <{id}@device.example>");
        cluster.messages().iter().filter(|message| message.contains(&wanted)).count()
    };
    until(SOON, "all arrive", || (0..3).all(|node| copies(&format!("lost-{node}")) == 1).then_some(()));
    in_queue(&cluster, "active", 0);
    until(SOON, "all three are kept", || {
        (ctl.json(&["message", "resend", "--all", "--dry-run"])["changed"] == 3).then_some(())
    });
    assert_eq!(ctl.json(&["message", "resend", "--on-node", &cluster.nodes[1].name, "--dry-run"])["changed"], 1);
    let one = ctl.json(&["message", "resend", "--to", "x@p1.example", "--yes", "--reason", "their server lost it"]);
    assert_eq!(one["changed"], 1, "{one}");
    until(SOON, "it arrives again", || (copies("lost-1") == 2).then_some(()));
    let story = ctl.json(&["message", "trace", "--to", "x@p1.example"]).to_string();
    assert!(story.contains("resent") && story.contains("their server lost it"), "{story}");
    // Resent messages are kept, too. A message is not selected again while it is being resent.
    until(SOON, "four are kept", || {
        (ctl.json(&["message", "resend", "--all", "--dry-run"])["changed"] == 4).then_some(())
    });
    assert_eq!(ctl.json(&["message", "resend", "--all", "--yes"])["changed"], 4);
    until(SOON, "all arrive again", || {
        (copies("lost-0") == 2 && copies("lost-1") == 4 && copies("lost-2") == 2).then_some(())
    });
    assert_eq!(ctl.json(&["message", "resend", "--all", "--until", "1d", "--since", "2d", "--yes"])["changed"], 0);
    let (code, text) = ctl.fails(&["message", "resend", "--id", "0000000000001", "--yes"]);
    assert!(code == 3 && text.contains("PH-SENT-004"), "{code} {text}");
}
