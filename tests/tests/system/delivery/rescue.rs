//! A failed message can be sent again, sent elsewhere or exported, and one filter finds it in every command.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::time::Duration;

use posthouse_tests::clients::visitor::CONSOLE;
use posthouse_tests::servers::scripted_host::ScriptedHost;
use posthouse_tests::{Ctl, TestCluster, Wire, claims, needs, until};
use serde_json::json;

const SOON: Duration = Duration::from_secs(30);
const PRINTER: &str = "127.0.31.7";

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn failed_messages_are_rescued() {
    needs!("curl");
    let mut cluster = TestCluster::start_with(CONSOLE);
    let unknown = ScriptedHost::start(([127, 0, 0, 1], 0).into(), |line| {
        line.starts_with("RCPT").then_some("550 5.1.1 No such user")
    });
    cluster.ctl.says(&format!("route add typo.example --to {}", unknown.addr), 0, &[]);
    claims! {
        cluster;
        a_resend_follows_the_rules_of_today,
        a_mended_list_reaches_each_member_once,
        a_resend_gives_no_right_to_relay,
        it_is_exported_and_sent_elsewhere,
        one_filter_selects_the_same_messages,
        aliases_discard_and_reject,
        final_changes_spare_members_of_an_alias,
        an_old_domain_is_cleared_alone,
        kept_members_of_an_alias_are_spared,
    }
}

fn begin(cluster: &TestCluster, client: &str, from: &str) -> Wire {
    let mut wire = Wire::greeted(client, cluster.smtp).unwrap();
    wire.expect_to("EHLO device.example", "250").unwrap();
    wire.expect_to(&format!("MAIL FROM:<{from}>"), "250").unwrap();
    wire
}

fn send_as(cluster: &TestCluster, (client, from): (&str, &str), to: &[&str], subject: &str) {
    let mut wire = begin(cluster, client, from);
    to.iter().for_each(|to| drop(wire.expect_to(&format!("RCPT TO:<{to}>"), "250").unwrap()));
    wire.expect_to("DATA", "354").unwrap();
    wire.expect_to(&format!("From: <{from}>\r\nSubject: {subject}\r\n\r\ntext of {subject}\r\n."), "250").unwrap();
}

fn send(cluster: &TestCluster, to: &[&str], subject: &str) {
    send_as(cluster, (PRINTER, "scan@corp.example"), to, subject);
}

/// The messages that a command lists or would change.
fn ids(cluster: &TestCluster, command: &str) -> Vec<String> {
    let found = cluster.ctl.json(&command.split(' ').collect::<Vec<_>>());
    let all = found["messages"].as_array().or_else(|| found["ids"].as_array()).unwrap();
    all.iter().map(|one| one.get("id").unwrap_or(one).as_str().unwrap().to_owned()).collect()
}

fn kept(cluster: &TestCluster, subject: &str) -> String {
    until(SOON, "it is kept", || ids(cluster, &format!("message trace --status kept --subject {subject}")).pop())
}

/// Waits until these are all recipients of a subject.
#[track_caller]
fn reaches(cluster: &TestCluster, subject: &str, expected: &[&str]) {
    until(SOON, &format!("{subject} reaches {expected:?}"), || {
        let mut all: Vec<String> =
            cluster.filed_by_subject().remove(subject)?.into_iter().flat_map(|one| one.to).collect();
        all.sort();
        (all == expected).then_some(())
    });
}

fn a_resend_follows_the_rules_of_today(cluster: &TestCluster) {
    let ctl = &cluster.ctl;
    ctl.says("alias add root@*.corp.example --to ops@far.example", 0, &[]);
    send_as(cluster, (PRINTER, "root@web17.corp.example"), &["jnae@typo.example"], "cron");
    kept(cluster, "cron");
    ctl.until_it_says("status", "the last less than a minute ago");
    reaches(cluster, "Undeliverable: cron", &["ops@far.example"]);
    ctl.says("alias add jnae@typo.example --reject", 0, &[]);
    ctl.says("message resend --status kept", 8, &["no recipient for 1 message", "message purge --id"]);
    ctl.says("alias add jnae@typo.example --to jane@corp.example", 0, &[]);
    ctl.says("rewrite add root@web17.corp.example --to web@corp.example --from-line", 0, &[]);
    ctl.says("message resend --status kept", 0, &["1 message"]);
    reaches(cluster, "cron", &["jane@corp.example"]);
    let arrived = &cluster.filed_by_subject()["cron"][0];
    assert!(arrived.from == "web@corp.example" && arrived.field("From").unwrap().ends_with("<web@corp.example>"));
}

fn a_mended_list_reaches_each_member_once(cluster: &TestCluster) {
    let (ctl, resend) = (&cluster.ctl, "message resend --status kept --recipient invoices@corp.example");
    ctl.says("alias add invoices@corp.example --to a@corp.example,b@typo.example", 0, &[]);
    send(cluster, &["invoices@corp.example"], "invoice");
    kept(cluster, "invoice");
    ctl.says("message trace --status kept -o wide", 0, &["partial, kept", "No such user"]);
    ctl.says(resend, 0, &["1 message"]);
    kept(cluster, "invoice");
    ctl.says("alias add invoices@corp.example --to a@corp.example,b@corp.example", 0, &[]);
    ctl.says(resend, 0, &["1 message"]);
    reaches(cluster, "invoice", &["a@corp.example", "b@corp.example"]);
}

fn a_resend_gives_no_right_to_relay(cluster: &TestCluster) {
    let ctl = &cluster.ctl;
    ctl.says("domain add typo.example", 0, &[]);
    ctl.says("connector create inside --from 127.0.45.1 --relay internal", 0, &[]);
    send_as(cluster, ("127.0.45.1", "x@corp.example"), &["victim@typo.example"], "stranger");
    let first = kept(cluster, "stranger");
    ctl.says("alias add @typo.example --to @far.example --connector inside", 0, &[]);
    ctl.says("message resend --status kept", 0, &["1 message"]);
    assert_ne!(kept(cluster, "stranger"), first);
    ctl.says("message purge --subject stranger --yes", 0, &["1 message"]);
}

fn it_is_exported_and_sent_elsewhere(cluster: &TestCluster) {
    send(cluster, &["c@typo.example"], "scan");
    let (ctl, id) = (&cluster.ctl, kept(cluster, "scan"));
    ctl.says(
        &format!("queue export --id {id} --to - --reason audit"),
        0,
        &["X-Receiver: <c@typo.example>", "text of scan"],
    );
    ctl.says("message resend --deliver-to c@corp.example", 2, &["no filter"]);
    assert!(ctl.line(&format!("message resend --id {id} --deliver-to c")).1.contains("is not an address"));
    let (_, advice) = ctl.line(&format!("message resend --status kept --id {id} --to c@corp.example"));
    ctl.follow(&advice, "--deliver-to");
    reaches(cluster, "scan", &["c@corp.example"]);
    ctl.says(&format!("message show {id}"), 0, &["exported", "admin audit", "admin, to c@corp.example"]);
}

fn one_filter_selects_the_same_messages(cluster: &TestCluster) {
    let ctl = &cluster.ctl;
    ctl.says("alias add team@corp.example --to d@typo.example", 0, &[]);
    send(cluster, &["team@corp.example", "served@corp.example"], "=?UTF-8?Q?Best=C3=A4tigung?=");
    let failed = kept(cluster, "Bestät");
    for command in ["message trace -o csv", "message export --all --since 1h", &format!("message show {failed}")] {
        ctl.says(command, 0, &["Bestätigung"]);
    }
    let rule = ctl.json(&["queue", "rules", "add", "hold", "--domain", "typo.example"])["revision"].to_string();
    send(cluster, &["team@corp.example", "served@corp.example"], "Bestätigung");
    let held = until(SOON, "it is held", || ids(cluster, "message trace --state held").pop());
    for command in ["queue list -o wide", "message trace --state held -o wide"] {
        ctl.says(command, 0, &["held", "queue rule"]);
    }
    for (filter, is_meant) in [
        ("--recipient team --subject stät --younger-than 1h", true),
        ("--recipient d@typo.* --sender scan* --domain typo.example --since 1h", true),
        ("--recipient served@corp.example", false),
        ("--older-than 1h", false),
        ("--message-id other@corp.example", false),
    ] {
        for (command, id) in [
            ("message trace --state kept", &failed),
            ("queue list --status kept", &failed),
            ("message resend --status kept --dry-run", &failed),
            ("message trace --status held", &held),
            ("queue delete --state held --dry-run --with-aliases", &held),
        ] {
            assert_eq!(
                ids(cluster, &format!("{command} {filter}")),
                Vec::from_iter(is_meant.then(|| id.clone())),
                "{command} {filter}"
            );
        }
    }
    ctl.says("queue retry --state kept", 8, &["message resend"]);
    ctl.ok(&["queue", "rules", "cancel", &rule]);
}

fn aliases_discard_and_reject(cluster: &TestCluster) {
    let ctl = &cluster.ctl;
    ctl.says("alias add noreply@corp.example --discard", 0, &[]);
    ctl.says("alias add angry@far.example --reject", 0, &[]);
    ctl.says("settings set plus_addressing=on", 0, &[]);
    begin(cluster, PRINTER, "scan@corp.example").expect_to("RCPT TO:<angry+1@far.example>", "550 5.7.1").unwrap();
    ctl.until_it_says("session refused -o wide", "rejects this recipient");
    send(cluster, &["noreply@corp.example"], "dropped");
    send(cluster, &["noreply@corp.example", "e@corp.example"], "dropped");
    reaches(cluster, "dropped", &["e@corp.example"]);
    let tracked = ids(cluster, "message trace --recipient noreply@corp.example");
    assert_eq!(ids(cluster, "message trace --status discarded"), tracked[..1]);
    ctl.says(&format!("message show {}", tracked[1]), 0, &["discarded", "by an alias"]);
}

/// Holds the messages of a sender, and returns the rule's id.
fn hold(cluster: &TestCluster, sender: &str) -> String {
    cluster.ctl.json(&["queue", "rules", "add", "hold", "--sender", sender])["revision"].to_string()
}

fn final_changes_spare_members_of_an_alias(cluster: &TestCluster) {
    let ctl = &cluster.ctl;
    ctl.says("alias add anna@corp.example --to anna@corp.example,deputy@far.example", 0, &[]);
    let rule = hold(cluster, "hr@corp.example");
    for subject in ["delete", "bounce", "redirect", "script"] {
        send_as(cluster, (PRINTER, "hr@corp.example"), &["anna@corp.example"], subject);
    }
    until(SOON, "all wait", || (ids(cluster, "queue list --sender hr@corp.example").len() == 4).then_some(()));

    // A node adds the counts of the other nodes.
    for node in 0..3 {
        let reply = cluster.own_ctl(node).json(&["queue", "delete", "--recipient", "anna", "--dry-run"]);
        assert_eq!([&reply["recipients"], &reply["spared"]], [4, 4], "{reply}");
        assert_eq!(reply["spared_addresses"], json!(["deputy@far.example"]));
    }
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let elsewhere = format!("--to {}", silent.local_addr().unwrap());
    for (verb, more) in [("delete", "--yes"), ("bounce", "--yes"), ("redirect", &elsewhere)] {
        let line = format!("queue {verb} --recipient anna@corp.example --subject {verb} {more}");
        ctl.says(&line, 0, &["1 recipient from aliases left alone: deputy@far.example"]);
    }

    let file = cluster.path().join("script.toml");
    ctl.says(&format!("api-token create script --role operator --out {}", file.display()), 0, &[]);
    let context = std::fs::read_to_string(file).unwrap();
    let token = context.lines().find_map(|line| line.strip_prefix("token = ")).unwrap().trim_matches('"');
    let request = json!({"recipient": "anna@corp.example", "subject": "script"}).to_string();
    let options = ["-H", &format!("Authorization: Bearer {token}"), "--data-binary", &request];
    cluster.stranger(0).request("/api/v1/QueueDelete", &options).has(200, &["deputy@far.example"]);

    assert_eq!(ids(cluster, "queue hold --recipient anna@corp.example --dry-run").len(), 4);
    ctl.ok(&["queue", "rules", "cancel", &rule]);
    for subject in ["delete", "bounce", "redirect", "script"] {
        reaches(cluster, subject, &["deputy@far.example"]);
    }
}

fn an_old_domain_is_cleared_alone(cluster: &TestCluster) {
    let ctl = &cluster.ctl;
    let send = |to| send_as(cluster, (PRINTER, "erp@corp.example"), &[to], "moved");
    hold(cluster, "erp@corp.example");
    send("before@old.example");
    ctl.says("alias add @old.example --to @corp.example", 0, &[]);
    send("after@old.example");
    send("after@corp.example");
    let waiting = || ids(cluster, "queue list --subject moved");
    let all = until(SOON, "all wait", || Some(waiting()).filter(|ids| ids.len() == 3));

    let advice = ctl.says("queue delete --recipient @old.example --yes", 0, &["1 message deleted", "after@corp"]);
    let fields = [("verb", "delete"), ("domain", "old.example"), ("step", "confirm"), ("reason", "moved")];
    cluster.invited("olga", "operator").post("/change/queue", &fields).has(200, &["0 messages deleted"]);
    assert_eq!(waiting(), all[1..]);

    // The printed command has the options of the context.
    Ctl::new(&[]).follow(&advice, "--with-aliases");
    assert_eq!(waiting(), all[2..]);
}

fn kept_members_of_an_alias_are_spared(cluster: &TestCluster) {
    let ctl = &cluster.ctl;
    ctl.says("alias add bea@typo.example --to bea@typo.example,second@typo.example", 0, &[]);
    for (subject, change) in [("purged", "purge"), ("forwarded", "resend --deliver-to bea@corp.example")] {
        send(cluster, &["bea@typo.example"], subject);
        let id = kept(cluster, subject);
        let line = format!("message {change} --recipient bea@typo.example --yes");
        ctl.says(&line, 0, &["1 message"]);
        let of_second = "queue list --state kept --recipient second@typo.example";
        assert_eq!(ids(cluster, of_second), [id]);

        let advice = ctl.says(&line, 0, &["0 messages", "left alone: second@typo.example"]);
        Ctl::new(&[]).follow(&advice, "--with-aliases");
        assert!(ids(cluster, of_second).is_empty());
    }
}
