//! Real replies of smart hosts: mail that cannot arrive fails, and the command that is printed for other mail works.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::net::SocketAddr;

use posthouse_tests::cluster::START;
use posthouse_tests::faults::netns::Lab;
use posthouse_tests::servers::postfix::Postfix;
use posthouse_tests::servers::scripted_host::{Script, ScriptedHost};
use posthouse_tests::{Ability, TestCluster, Wire, claims, needs, until};

const NO_SUCH_USER: &str = "550 5.4.1 Recipient address rejected: Access denied. For more information see \
                            https://aka.ms/EXOSmtpErrors [AM4PEPF00027A62.eurprd04.prod.outlook.com]";
const SEVERAL_AUTHORS: &str = "550-5.7.1 Messages with multiple addresses in From: header are not\r\n\
                               550 5.7.1 accepted. j6-20020a637a46si3563504pgn.127 - gsmtp";
const TRY_AGAIN: &str =
    "550-Requested action not taken: mailbox unavailable\r\n550 Failure sending mail. Try again later";
const WRONG_REGION: &str = "451 4.4.62 Mail sent to the wrong Office 365 region. ATTR35.";
const SCANNER: &str = "scan@corp.example";

#[test]
#[ignore = "extended: unit tests cover its subject"]
fn hopeless_mail_fails_and_other_mail_waits() {
    let mut cluster = TestCluster::one_node();
    claims! {
        cluster;
        a_refused_report_makes_no_block,
        unknown_users_of_microsoft_fail_at_once,
        malformed_messages_fail_at_once,
        a_dead_address_fails_by_the_mail_of_another_client,
        a_request_to_try_again_makes_mail_wait,
        the_wrong_region_is_a_missing_connector,
    }
}

/// Sends a message from the device with this number.
fn send(cluster: &TestCluster, device: u8, sender: &str, recipient: &str) {
    let mut wire = Wire::greeted(&format!("127.0.31.{device}"), cluster.nodes[0].smtp).unwrap();
    for line in ["EHLO device.example", &format!("MAIL FROM:<{sender}>"), &format!("RCPT TO:<{recipient}>")] {
        wire.expect_to(line, "250").unwrap();
    }
    wire.expect_to("DATA", "354").unwrap();
    wire.expect_to("Subject: hopeless\r\n\r\nhello\r\n.", "250").unwrap();
}

fn smart_host(cluster: &TestCluster, domain: &str, script: Script) -> ScriptedHost {
    let host = ScriptedHost::start(([127, 0, 0, 1], 0).into(), script);
    cluster.ctl.says(&format!("route add {domain} --to {}", host.addr), 0, &[]);
    host
}

/// The messages for a domain that still wait when each has had an attempt.
fn waiting(cluster: &TestCluster, domain: &str) -> usize {
    until(START, "each message has had an attempt", || {
        let listed = cluster.ctl.json(&["queue", "list", "--domain", domain]);
        let messages = listed["messages"].as_array().cloned().unwrap_or_default();
        messages.iter().all(|message| message["state"] == "retry").then_some(messages.len())
    })
}

fn purge_failed(cluster: &TestCluster, messages: usize) {
    cluster.ctl.until_it_says("status", &format!("{messages} messages failed and are kept"));
    cluster.ctl.says("message purge --subject hopeless --yes", 0, &[]);
}

fn a_refused_report_makes_no_block(cluster: &TestCluster) {
    let scripts: [(&str, Script); 2] = [
        ("former.example", |line| line.starts_with("RCPT").then_some(NO_SUCH_USER)),
        ("vague.example", |line| line.starts_with("RCPT").then_some("550 Administrative prohibition")),
    ];
    for (domain, script) in scripts {
        let host = smart_host(cluster, domain, script);
        for number in 1..=3 {
            send(cluster, 1, &format!("ups1@{domain}"), &format!("admin@{domain}"));
            assert_eq!(waiting(cluster, domain), 0, "message {number} for {domain}");
            until(START, "its report is refused", || (host.count("RCPT TO:<ups1@") == number).then_some(()));
        }
        purge_failed(cluster, 3);
        cluster.ctl.says("status --strict", 0, &[]);
    }
}

fn unknown_users_of_microsoft_fail_at_once(cluster: &TestCluster) {
    smart_host(cluster, "tenant.example", |line| line.starts_with("RCPT").then_some(NO_SUCH_USER));
    (0..6).for_each(|number| send(cluster, 1 + number % 3, SCANNER, &format!("r{number}@tenant.example")));
    assert_eq!(waiting(cluster, "tenant.example"), 0);
    cluster.report_with("r5@tenant.example");
    purge_failed(cluster, 6);
}

fn malformed_messages_fail_at_once(cluster: &TestCluster) {
    smart_host(cluster, "gmail.example", |line| (line == ".").then_some(SEVERAL_AUTHORS));
    (0..6).for_each(|number| send(cluster, 1, SCANNER, &format!("r{number}@gmail.example")));
    assert_eq!(waiting(cluster, "gmail.example"), 0);
    purge_failed(cluster, 6);
}

fn a_dead_address_fails_by_the_mail_of_another_client(cluster: &TestCluster) {
    let host = smart_host(cluster, "dead.example", |line| line.starts_with("RCPT TO:<gone").then_some("550 No"));
    (0..4).for_each(|number| send(cluster, 1, SCANNER, &format!("gone{number}@dead.example")));
    assert_eq!(waiting(cluster, "dead.example"), 2);

    send(cluster, 2, "erp@corp.example", "anna@dead.example");
    until(START, "other mail arrives", || (host.count(".") == 1).then_some(()));
    assert_eq!(waiting(cluster, "dead.example"), 2);
    // In place of the probe after a minute.
    cluster.ctl.says("queue retry --domain dead.example", 0, &[]);
    assert_eq!(waiting(cluster, "dead.example"), 0);
    purge_failed(cluster, 4);
}

fn a_request_to_try_again_makes_mail_wait(cluster: &TestCluster) {
    smart_host(cluster, "gmx.example", |line| line.starts_with("RCPT").then_some(TRY_AGAIN));
    (0..7).for_each(|_| send(cluster, 1, SCANNER, "anna@gmx.example"));
    assert_eq!(waiting(cluster, "gmx.example"), 5);
    purge_failed(cluster, 2);
}

fn the_wrong_region_is_a_missing_connector(cluster: &TestCluster) {
    let host = smart_host(cluster, "outside.example", |line| line.starts_with("RCPT").then_some(WRONG_REGION));
    (0..3).for_each(|number| send(cluster, 1, SCANNER, &format!("r{number}@outside.example")));
    until(START, "a mail risk names the connector", || {
        let status = cluster.ctl.json(&["status"]);
        let mut risks = status["mail_risks"].as_array()?.iter().map(ToString::to_string);
        risks.find(|risk| risk.contains(&host.addr.to_string()) && risk.contains("no connector of the tenant matches"))
    });
}

#[test]
#[ignore = "extended: starts Postfix"]
fn the_cures_for_a_strict_postfix_work() {
    needs!(Ability::Networks, "unshare", Postfix::program());
    let mut lab = Lab::new();
    let netns = lab.host("world", &[]);
    lab.at("world", || {
        const MAIN_CF: &str = "mynetworks = 127.0.0.0/8\ndefault_transport = discard\n\
                               smtpd_helo_restrictions = reject_non_fqdn_helo_hostname\n\
                               smtpd_sender_restrictions = reject_non_fqdn_sender\n";
        let (address, tables) = (SocketAddr::from(([127, 0, 0, 1], 2500)), tempfile::tempdir().unwrap());
        let mut site = (TestCluster::one_node(), Postfix::start(&netns, address, MAIN_CF, tables.path()));
        site.0.ctl.says(&format!("route add far.example --to {address}"), 0, &[]);
        claims! {
            site;
            a_refused_name_is_replaced,
            a_refused_sender_is_rewritten,
        }
    });
}

fn wait_for_arrivals(postfix: &Postfix, recipient: &str, messages: usize) {
    let is_arrival = |line: &&str| line.contains(&format!("to=<{recipient}>")) && line.contains("status=sent");
    until(START, "Postfix has the mail", || {
        (postfix.log().lines().filter(is_arrival).count() == messages).then_some(())
    });
}

fn a_refused_name_is_replaced((cluster, postfix): &(TestCluster, Postfix)) {
    let (ctl, test) = (&cluster.ctl, "route test a@far.example --connect");
    let follow = |said: &str| ctl.follow(&said.replace("--fqdn NAME", "--fqdn relay.corp.example"), "--fqdn");
    // As a node without `fqdn` on a machine without a domain.
    let shorten = || ctl.says("route set far.example --fqdn n1", 0, &[]);
    shorten();
    let said = ctl.says(test, 1, &["Helo command rejected", "route set far.example --fqdn NAME"]);
    assert!(!said.contains("relay for"), "{said}");
    follow(&said);
    ctl.says(test, 0, &[]);

    let add = "route add new.example --to 127.0.0.1:2500 --test=a@new.example";
    let said = ctl.says(&format!("{add} --fqdn n1"), 1, &["--fqdn NAME"]);
    assert!(!said.contains("relay for") && !said.contains("route set"), "{said}");
    ctl.says(&format!("{add} --fqdn relay.corp.example"), 0, &[]);

    shorten();
    (0..5).for_each(|_| send(cluster, 1, SCANNER, "a@far.example"));
    assert_eq!(waiting(cluster, "far.example"), 3);
    follow(&ctl.until_it_says("status", "--fqdn NAME"));
    wait_for_arrivals(postfix, "a@far.example", 3);
    purge_failed(cluster, 2);
}

fn a_refused_sender_is_rewritten((cluster, postfix): &(TestCluster, Postfix)) {
    let ctl = &cluster.ctl;
    let follow = |said: &str| ctl.follow(&said.replace("--to ADDRESS", "--to nas@corp.example"), "rewrite add");
    ctl.says("route set far.example --fqdn relay.corp.example", 0, &[]);
    let said = ctl.says("route test b@far.example --sender root@nas1 --connect", 1, &["--sender tries another"]);
    assert!(!said.contains("relay for"), "{said}");

    (0..5).for_each(|_| send(cluster, 1, "root@nas1", "b@far.example"));
    assert_eq!(waiting(cluster, "far.example"), 3);
    follow(&ctl.until_it_says("status", "rewrite add root@nas1 --to ADDRESS"));
    wait_for_arrivals(postfix, "b@far.example", 3);
    send(cluster, 1, "root@nas1", "b@far.example");
    wait_for_arrivals(postfix, "b@far.example", 4);
}
