//! `--sender` of a connector: its clients send only as these addresses.

use posthouse_tests::{Harm, TestCluster, Wire};

/// The reply to the sender, or else to a message with this author.
fn send_as(cluster: &TestCluster, source: &str, sender: &str, author: &str) -> String {
    let mut wire = Wire::greeted(source, cluster.smtp).unwrap();
    wire.expect_to("EHLO device.example", "250").unwrap();
    let reply = wire.command(&format!("MAIL FROM:<{sender}>")).unwrap();
    if !reply.starts_with("250") {
        return reply;
    }
    wire.expect_to("RCPT TO:<boss@corp.example>", "250").unwrap();
    wire.expect_to("DATA", "354").unwrap();
    wire.command(&format!("From: {author}\r\nSubject: a scan\r\n\r\nhi\r\n.")).unwrap()
}

pub(super) fn a_connector_limits_its_senders(cluster: &TestCluster) {
    let (ctl, device) = (&cluster.ctl, "127.0.38.1");
    ctl.says("connector create own --from 127.0.38.1 --relay external --sender @corp.example", 0, &[]);
    let (own, foreign) = ("scan@corp.example", "ceo@bank.example");
    for (sender, author) in [(foreign, own), (own, foreign), ("", foreign)] {
        let reply = send_as(cluster, device, sender, author);
        Harm::Relayed.rule_out(|| assert!(reply.starts_with("550 5.7.60"), "{sender} {author}: {reply}"));
    }
    for sender in [own, ""] {
        assert!(send_as(cluster, device, sender, own).starts_with("250"), "{sender}");
    }

    let erp = "erp@billing.example";
    ctl.follow(&ctl.says(&format!("explain ip {device} --sender {erp}"), 1, &["allowed senders"]), "--sender");
    assert!(send_as(cluster, device, erp, own).starts_with("250"));
    ctl.says("connector show own", 0, &["only as @corp.example, erp@billing.example"]);
    ctl.until_it_says("connector set own --sender @corp.example --dry-run", device);
}

pub(super) fn the_console_keeps_a_limit_of_senders(cluster: &TestCluster) {
    let (admin, device) = (cluster.invited("sven", "admin"), "127.0.38.2");
    let rights = "anonymous:submit,anonymous:accept_authoritative_domain_sender,anonymous:accept_any_recipient";
    cluster.ctl.says(&format!("connector create by-rights --from {device} --rights {rights}"), 0, &[]);
    let card = || admin.get(&format!("/devices/card?address={device}"));
    card().has(200, &["addresses in the authoritative domains"]);

    let form = [("name", "by-rights"), ("relay", "internal"), ("step", "review")];
    for command in admin.post("/change/edit-connector", &form).commands() {
        cluster.ctl.says(&format!("{command} --yes"), 0, &[]);
    }
    card().has(200, &["addresses in the authoritative domains", "Only in the accepted domains"]);
    cluster.ctl.says("connector set by-rights --relay external", 0, &[]);
    assert!(send_as(cluster, device, "ceo@bank.example", "ceo@bank.example").starts_with("550 5.7.60"));
}
