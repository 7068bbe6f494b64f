//! Quotas over the cluster, and the alerts that tell of them and of other warnings.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use posthouse_tests::clients::load::FIRST_FIELD;
use posthouse_tests::clients::visitor::CONSOLE;
use posthouse_tests::cluster::START;
use posthouse_tests::servers::alert_receiver::AlertReceiver;
use posthouse_tests::servers::http_proxy::HttpProxy;
use posthouse_tests::servers::tls_server::TlsServer;
use posthouse_tests::{Harm, NextHop, TestCluster, Wire, claims, free_port, needs, until};

use super::{arrival, begins, exported, file, send, submit};

const LOOPING: &str = "127.0.31.7";
const ENVELOPE: [&str; 2] = ["erp@corp.example", "a@partner.example"];

/// Adds the receiver `ops`.
fn chat(cluster: &TestCluster) -> AlertReceiver {
    let tls = TlsServer::new(cluster.path());
    let chat = AlertReceiver::start(&tls);
    let (url, authority) = (file(cluster, "url", &chat.url()), tls.certificate.display());
    cluster.ctl.says(&format!("alert add ops --url-file {url} --tls-ca-file {authority}"), 0, &[]);
    chat
}

fn held(cluster: &TestCluster, source: &str) -> usize {
    let list = cluster.ctl.json(&["queue", "list", "--state", "held", "--client-ip", source, "--limit", "2000"]);
    list["messages"].as_array().map_or(0, Vec::len)
}

#[test]
#[ignore = "full: CI has a story of the simulation"]
fn a_flood_is_held_although_a_node_is_killed() {
    let mut cluster = TestCluster::start();
    let (chat, address) = (chat(&cluster), SocketAddr::from(([127, 0, 0, 1], free_port())));
    cluster.ctl.says(&format!("route add partner.example --to {address}"), 0, &[]);
    cluster.ctl.says("connector set printers --recipients-per-hour 100 --message-rate-limit unlimited", 0, &[]);
    let victim = (cluster.leader() + 1) % 3;
    for number in 0..1000 {
        if number == 500 {
            cluster.kill_node(victim);
            // The next hop is still down.
            until(START, "the alert", || chat.alerts("quota:address/127.0.31.7", "began").pop());
            begins(&send(cluster.smtp, "127.0.31.8", ["ups@corp.example", "ops@corp.example"], "alarm"), "250");
            arrival(&cluster, "alarm");
        }
        let mut wire = Wire::greeted(LOOPING, cluster.smtp).unwrap();
        wire.command("EHLO erp").unwrap();
        begins(&submit(&mut wire, ENVELOPE, &format!("{FIRST_FIELD}m{number}")), "250");
    }

    let next_hop = NextHop::start(address);
    let arrived = until(2 * START, "each message has arrived or is held", || {
        cluster.ctl.run(&["queue", "retry", "--all", "--yes"]);
        let arrived = next_hop.arrived().len();
        let held = held(&cluster, LOOPING);
        println!("{arrived} have arrived, {held} are held");
        (arrived + held == 1000).then_some(arrived)
    });
    assert!((100..=115).contains(&arrived), "{arrived}");
    let alerts = chat.alerts("quota:", "began");
    assert!(alerts.len() == 1 && alerts[0]["text"].as_str().unwrap().contains(LOOPING), "{alerts:?}");

    // A node that starts again has the counts of the others, and what it had reported of its own 170 or so messages.
    cluster.restart_node(victim);
    cluster.wait_healthy();
    let counted = until(START, "the counts are back", || {
        let counted = cluster.own_ctl(victim).json(&["quota", "list"])["quotas"][0]["hour"].as_u64()?;
        (counted >= 950).then_some(counted)
    });
    println!("{counted} are counted");
    assert!(counted <= 1000, "{counted}");
    cluster.ctl.says(&format!("queue release --client-ip {LOOPING} --yes"), 0, &[]);
    Harm::Lost.rule_out(|| {
        until(2 * START, "all have arrived", || (next_hop.arrived().len() == 1000).then_some(()));
    });
    let all: BTreeSet<String> = (0..1000).map(|number| format!("m{number}")).collect();
    assert_eq!(next_hop.arrived().into_keys().collect::<BTreeSet<_>>(), all);
    cluster.ctl.says(&format!("quota reset --client-ip {LOOPING}"), 0, &[]);
    until(START, "the end of the alert", || chat.alerts("quota:", "ended").pop());
    assert_eq!(chat.alerts("quota:", "ended")[0]["key"], alerts[0]["key"]);
}

#[test]
fn quotas_and_alerts_on_one_cluster() {
    needs!("curl");
    let mut cluster = TestCluster::start_with(CONSOLE);
    cluster.ctl.ok(&["connector", "set", "printers", "--tarpit-interval", "0s", "--recipients-per-day", "2"]);
    claims! {
        cluster;
        each_action_has_its_reply,
        a_held_flood_is_bounded_and_deleted,
        a_login_counts_wherever_it_is,
        receivers_are_tested_and_exported,
        without_a_quorum_a_node_holds,
    }
}

/// Sends to one node, whose own count is never late.
fn send_from(cluster: &TestCluster, source: &str, subject: &str) -> String {
    send(cluster.nodes[0].smtp, source, ENVELOPE, subject)
}

fn each_action_has_its_reply(cluster: &TestCluster) {
    for (number, (action, reply)) in
        [("defer", "451 4.7.1"), ("reject", "550 5.7.1"), ("report", "250")].iter().enumerate()
    {
        let source = format!("127.0.31.1{number}");
        cluster.ctl.ok(&["connector", "set", "printers", "--over-quota", action]);
        // The last message may exceed the quota.
        begins(&send_from(cluster, &source, "within"), "250");
        begins(&send(cluster.nodes[0].smtp, &source, [ENVELOPE[0], "a@corp.example b@corp.example"], "last"), "250");
        begins(&send_from(cluster, &source, action), reply);
        cluster.ctl.until_it_says("quota list", &format!("over: {action}"));
        cluster.own_ctl(0).says(
            &format!("explain ip {source} --to a@corp.example"),
            i32::from(*reply != "250"),
            &[reply],
        );
        assert!(cluster.ctl.status().contains(&format!("{source} has used the quota")));
    }
    arrival(cluster, "report");
    cluster.ctl.until_it_says("session refused --client-ip 127.0.31.11", "quota");
    assert!(cluster.node_page(0, "/metrics").1.contains("posthouse_inbound_over_quota_total{"));
}

fn a_held_flood_is_bounded_and_deleted(cluster: &TestCluster) {
    cluster.ctl.ok(&["connector", "set", "printers", "--over-quota", "hold"]);
    let mut replies: Vec<String> = (0..3).map(|_| send_from(cluster, LOOPING, "flood")).collect();
    for list in ["queue list", "message trace", "device list"] {
        cluster.own_ctl(0).says(&format!("{list} -o wide --client-ip {LOOPING}"), 0, &["held", "quota"]);
    }
    replies.extend((3..25).map(|_| send_from(cluster, LOOPING, "flood")));
    assert_eq!(replies.iter().filter(|reply| reply.starts_with("250")).count(), 22, "{replies:?}");
    begins(&replies[24], "451 4.7.1");
    assert_eq!(held(cluster, LOOPING), 20);
    cluster.own_ctl(0).says("explain ip 127.0.31.10 --to a@corp.example", 0, &["would be held"]);
    cluster.invited("anna", "viewer").get("/").has(200, &["has used the quota"]);
    let advice = format!("queue delete --state held --client-ip {LOOPING}");
    cluster.ctl.until_it_says("status", &advice);
    cluster.ctl.says(&format!("{advice} --yes"), 0, &[]);
    assert_eq!(held(cluster, LOOPING), 0);
    cluster.ctl.says(&format!("quota reset --client-ip {LOOPING}"), 0, &["22"]);
    begins(&send_from(cluster, LOOPING, "again"), "250");
    arrival(cluster, "again");
    assert_eq!(cluster.filed_by_subject()["flood"].len(), 2);
}

fn a_login_counts_wherever_it_is(cluster: &TestCluster) {
    cluster.ctl.ok(&["credential", "set", &cluster.user, "--recipients-per-hour", "1", "--over-quota", "defer"]);
    let send = |node: usize| {
        let source = format!("127.0.50.{}", node + 1);
        let mut wire = Wire::implicit(&source, cluster.nodes[node].submissions, &cluster.trust()).unwrap();
        wire.command("EHLO erp").unwrap();
        begins(&wire.auth_plain(&cluster.user, &cluster.password).unwrap(), "235");
        submit(&mut wire, [&cluster.user, ENVELOPE[1]], "Subject: login")
    };
    begins(&send(0), "250");
    cluster.own_ctl(1).until_it_says("quota list", &cluster.user);
    begins(&send(1), "451 4.7.1");
}

fn receivers_are_tested_and_exported(cluster: &TestCluster) {
    let (ctl, chat) = (&cluster.ctl, chat(cluster));
    let proxy = HttpProxy::start();
    let url = file(cluster, "url", &chat.url());
    ctl.says(&format!("alert set ops --proxy {} --url-file {url}", proxy.addr()), 0, &[]);
    ctl.says("alert test ops", 0, &["n1", "n2", "n3"]);
    assert!(chat.alerts("", "test").len() == 3 && proxy.targets().len() >= 3);

    let url = file(cluster, "other", &chat.url());
    ctl.says(&format!("alert add untrusted --url-file {url}"), 0, &[]);
    ctl.says("alert test untrusted", 1, &["certificate"]);
    ctl.says("alert remove untrusted", 0, &[]);
    let (code, said) =
        ctl.line(&format!("alert add plain --url-file {}", file(cluster, "plain", "http://localhost/s3cret")));
    assert!(code != 0 && said.contains("https") && !said.contains("s3cret"), "{said}");

    let folder = exported(cluster);
    let shown = ["export", "alert list -o json", "history list -o json"].map(|line| ctl.says(line, 0, &["ops"]));
    assert!(shown[0].contains("recipients_per_day = 2") && !shown.concat().contains("s3cret"), "{shown:?}");
    ctl.says("alert remove ops", 0, &[]);
    let (code, said) = ctl.line(&format!("apply -f {folder} --yes"));
    assert!(code != 0 && said.contains("POSTHOUSECTL_ALERT_URL_OPS"), "{said}");
    let mut apply = ctl.command(&["apply", "-f", &folder, "--yes"]);
    assert!(apply.env("POSTHOUSECTL_ALERT_URL_OPS", chat.url()).status().unwrap().success());
    ctl.says("alert test ops", 0, &[]);
}

fn without_a_quorum_a_node_holds(cluster: &mut TestCluster) {
    [1, 2].into_iter().for_each(|node| cluster.kill_node(node));
    (0..5).for_each(|_| begins(&send_from(cluster, "127.0.31.20", "alone"), "250"));
    [1, 2].into_iter().for_each(|node| cluster.restart_node(node));
    cluster.wait_healthy();
    until(START, "two have arrived", || (cluster.filed_by_subject().get("alone")?.len() == 2).then_some(()));
    assert_eq!(held(cluster, "127.0.31.20"), 3);
}

#[test]
#[ignore = "full: CI has other alerts, and unit tests of their timing"]
fn a_stuck_queue_and_a_lost_quorum_are_told() {
    const WAIT: Duration = Duration::from_secs(200);
    let mut cluster = TestCluster::start();
    let (chat, address) = (chat(&cluster), SocketAddr::from(([127, 0, 0, 1], free_port())));
    cluster.ctl.says(&format!("route add partner.example --to {address}"), 0, &[]);
    begins(&send(cluster.smtp, LOOPING, ENVELOPE, "stuck"), "250");
    let began = until(WAIT, "the alert", || chat.alerts("waits_for_next_hop", "began").pop());
    assert!(began["text"].as_str().unwrap().contains(&address.to_string()) && began["cluster"] == "test", "{began}");

    // The next leader knows what the receiver was told.
    let leader = cluster.leader();
    cluster.kill_node(leader);
    cluster.restart_node(leader);
    cluster.wait_healthy();
    let _next_hop = NextHop::start(address);
    cluster.ctl.run(&["queue", "retry", "--all", "--yes"]);
    let ended = until(WAIT, "its end", || chat.alerts("waits_for_next_hop", "ended").pop());
    assert_eq!((&ended["key"], chat.alerts("waits_for_next_hop", "began").len()), (&began["key"], 1));

    [1, 2].into_iter().for_each(|node| cluster.kill_node(node));
    until(WAIT, "the lost quorum is told", || chat.alerts("no_leader:n1", "began").pop());
    until(WAIT, "the alert is saved", || cluster.nodes[0].dir.join("data/alerts.json").exists().then_some(()));
    cluster.kill_node(0);
    (0..3).for_each(|node| cluster.restart_node(node));
    until(WAIT, "its end is told after a restart", || chat.alerts("no_leader:n1", "ended").pop());
}
