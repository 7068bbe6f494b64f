//! Every sound device gets through, or its record says what to change; and the advice works as it is printed.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod clients;
mod logins;
mod senders;
mod tls;

use std::net::SocketAddr;
use std::process::{Command, Stdio};

use posthouse_tests::clients::visitor::CONSOLE;
use posthouse_tests::{Device, Outcome, TestCluster, Wire, claims, needs};

use self::logins::{
    a_listed_device_keeps_port_587, an_unchecked_login_gives_no_right, an_unchecked_login_leaves_no_password,
};
use self::senders::{a_connector_limits_its_senders, the_console_keeps_a_limit_of_senders};
use self::tls::{
    a_fault_in_old_tls_is_answered_late, a_refusal_on_port_465_has_old_tls_too, an_expired_range_gets_no_exception,
    exceptions_are_only_for_listed_addresses, old_tls_has_a_key_of_its_own, the_advice_gives_old_tls_to_one_device,
    the_console_names_the_command,
};

const RSA_ONLY: [&str; 3] = ["-tls1_2", "-cipher", "ECDHE-RSA-AES128-GCM-SHA256"];
const TLS_1_0: [&str; 3] = ["-tls1", "-cipher", "AES128-SHA:@SECLEVEL=0"];
/// Not even old TLS has this cipher.
const NO_COMMON_CIPHER: [&str; 3] = ["-tls1", "-cipher", "CAMELLIA256-SHA:@SECLEVEL=0"];

#[test]
fn listed_devices_get_their_exceptions() {
    needs!("openssl");
    let mut cluster = TestCluster::one_node();
    claims! {
        cluster;
        the_advice_gives_old_tls_to_one_device,
        an_unchecked_login_gives_no_right,
        a_connector_limits_its_senders,
    }
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn old_devices_are_served_or_told_why_not() {
    needs!("openssl");
    let mut cluster = TestCluster::one_node_with(CONSOLE);
    claims! {
        cluster;
        a_client_that_knows_only_rsa_is_served,
        the_key_that_a_client_needs_is_named,
        a_client_without_tls_keeps_its_rights,
        exceptions_are_only_for_listed_addresses,
        old_tls_has_a_key_of_its_own,
        a_refusal_on_port_465_has_old_tls_too,
        a_fault_in_old_tls_is_answered_late,
        an_expired_range_gets_no_exception,
        the_console_names_the_command,
        an_unchecked_login_leaves_no_password,
        a_listed_device_keeps_port_587,
        the_console_keeps_a_limit_of_senders,
        a_narrower_connector_names_lost_rights,
        refused_logins_say_what_to_change,
        a_provider_gets_one_author_and_a_sender,
        malformed_commands_have_a_cause,
    }
}

/// Whether OpenSSL completes a handshake after `STARTTLS`.
fn shakes_hands(source: &str, target: SocketAddr, offer: &[&str]) -> bool {
    let mut client = Command::new("openssl");
    client.args(["s_client", "-starttls", "smtp", "-bind", &format!("{source}:0"), "-connect", &target.to_string()]);
    let output = client.args(offer).stdin(Stdio::null()).output().unwrap();
    // It also succeeds if the server ends the handshake with close_notify.
    output.status.success() && !String::from_utf8_lossy(&output.stdout).contains("Cipher is (NONE)")
}

/// The line with `heading`, and the indented lines below it.
fn paragraph<'a>(text: &'a str, heading: &str) -> &'a str {
    let rest = &text[text.find(heading).unwrap()..];
    let end = rest.match_indices('\n').find(|(at, _)| !rest[at + 1..].starts_with(' '));
    &rest[..end.map_or(rest.len(), |(at, _)| at)]
}

/// Follows what `command` advises for a device on one port.
fn follow_advice(cluster: &TestCluster, command: &str, source: &str, port: u16) {
    let heading = format!("If {source} cannot be changed, on port {port}:");
    cluster.ctl.follow(paragraph(&cluster.ctl.until_it_says(command, &heading), &heading), "");
}

fn relays(cluster: &TestCluster, source: &str) -> bool {
    matches!(Device::new(source, cluster.smtp).send("old", "a@partner.example"), Outcome::Promised(_))
}

fn a_client_that_knows_only_rsa_is_served(cluster: &TestCluster) {
    assert!(shakes_hands("127.0.31.40", cluster.submission, &RSA_ONLY));
}

fn the_key_that_a_client_needs_is_named(cluster: &TestCluster) {
    let ecdsa_only = ["-tls1_2", "-cipher", "ECDHE-RSA-AES256-SHA384:ECDHE-ECDSA-AES256-GCM-SHA384"];
    assert!(!shakes_hands("127.0.31.41", cluster.submission, &ecdsa_only));
    let advice = cluster.ctl.until_it_says("tls check --failed", "the client needs an ECDSA certificate");
    assert!(!advice.contains("--tls off"), "{advice}");
    cluster.ctl.follow(&advice, "--key-type ecdsa");
    for named in ["default", "default-ecdsa", ""] {
        cluster.ctl.ok(&["connector", "set", "printers", "--cert", named]);
        assert!([ecdsa_only, RSA_ONLY].iter().all(|offer| shakes_hands("127.0.31.41", cluster.smtp, offer)), "{named}");
    }
    let sha1_only = ["-tls1_2", "-cipher", "ECDHE-RSA-AES128-GCM-SHA256:@SECLEVEL=0", "-sigalgs", "RSA+SHA1"];
    assert!(!shakes_hands("127.0.31.42", cluster.submission, &sha1_only));
    cluster.ctl.until_it_says("tls check --failed", "accepts only SHA-1 signatures");
}

fn a_client_without_tls_keeps_its_rights(cluster: &TestCluster) {
    let ctl = &cluster.ctl;
    ctl.ok(&["allowlist", "add", "printers", "127.0.32.1"]);
    ctl.ok(&["connector", "create", "Anon Relay", "--from", "127.0.33.1", "--relay", "external"]);
    let offers_tls = |source: &str, target| {
        Wire::greeted(source, target).unwrap().command("EHLO device.example").unwrap().contains("STARTTLS")
    };
    // Inside a range, listed by itself beside others, and alone in its connector.
    for source in ["127.0.31.43", "127.0.32.1", "127.0.33.1"] {
        assert!(!shakes_hands(source, cluster.smtp, &NO_COMMON_CIPHER));
        let advice = format!("{source} is too old");
        let text = ctl.until_it_says("tls check --failed", &advice);
        assert!(!text.contains(&format!("If {source} cannot be changed")), "old TLS has no such cipher: {text}");
        ctl.follow(paragraph(&text, &advice), "");
        assert!(!offers_tls(source, cluster.smtp) && relays(cluster, source), "{source}");
    }
    assert!(offers_tls("127.0.31.44", cluster.smtp));
    ctl.says("connector create submission-no-tls --like submission --from 127.0.34.1 --tls off", 0, &[]);
    let mut wire = Wire::greeted("127.0.34.1", cluster.submission).unwrap();
    wire.expect_to("EHLO device.example", "250").unwrap();
    assert!(wire.auth_plain(&cluster.user, &cluster.password).unwrap().starts_with("235"));
    assert!(ctl.status().contains("accepts passwords without encryption"));
    ctl.says("connector show submission-no-tls", 0, &["passwords can be read on the network"]);
    ctl.says("explain ip 127.0.31.43 --tls --to a@partner.example", 1, &["REFUSED", "TLS is not offered"]);
}

fn a_narrower_connector_names_lost_rights(cluster: &TestCluster) {
    let lost = "127.0.31.45 leaves connector \"printers\", with the loss of these rights: to send without a login, \
        to relay without";
    cluster.ctl.says("connector create old --from 127.0.31.45 --tls off --dry-run", 0, &[lost, "--like printers"]);
}

/// Requires the cause of the refusal that follows `talk`.
#[track_caller]
fn demand_cause(cluster: &TestCluster, source: &str, port: u16, talk: impl Fn(&mut Wire), cause: &str) {
    let mut wire = Wire::greeted(source, if port == 25 { cluster.smtp } else { cluster.submission }).unwrap();
    wire.expect_to("EHLO device.example", "250").unwrap();
    if port != 25 {
        wire = wire.starttls(&cluster.trust()).unwrap();
        wire.expect_to("EHLO device.example", "250").unwrap();
    }
    talk(&mut wire);
    let found = cluster.ctl.until_it_says(&format!("session refused --client-ip {source}"), source);
    assert!(found.contains(cause), "no {cause:?} in:\n{found}");
}

fn refused_logins_say_what_to_change(cluster: &TestCluster) {
    let say = |line: &'static str| move |wire: &mut Wire| drop(wire.command(line));
    demand_cause(cluster, "127.0.31.50", 587, say("AUTH CRAM-MD5"), "by CRAM-MD5; offered are LOGIN, PLAIN: choose");
    demand_cause(cluster, "127.0.31.51", 587, say("auth ntlm"), "by NTLM; offered are");
    demand_cause(cluster, "127.0.31.52", 587, say("AUTH c2VjcmV0"), "by an unknown mechanism;");
    demand_cause(cluster, "127.0.31.53", 25, say("AUTH LOGIN"), "may send without a login: clear it in the device");
    cluster.ctl.ok(&["connector", "set", "submission", "--auth-tarpit-interval", "0s", "--tarpit-interval", "0s"]);
    let erp = cluster.ctl.json(&["credential", "create", "erp", "--sender", "erp@corp.example", "--generate"]);
    let password = erp["password"].as_str().unwrap();
    let login = |user: &'static str, password| move |wire: &mut Wire| drop(wire.auth_plain(user, password));
    demand_cause(cluster, "127.0.31.54", 587, login("CORP\\erp", password), "user \"CORP\\erp\"; there is \"erp\"");
    demand_cause(cluster, "127.0.31.55", 587, login("erp", "old"), "wrong password for \"erp\"");
    let as_another = |wire: &mut Wire| {
        login("erp", password)(wire);
        wire.expect_to("MAIL FROM:<boss@corp.example>", "550 5.7.60").unwrap();
    };
    demand_cause(cluster, "127.0.31.56", 587, as_another, "login \"erp\" may send only as erp@corp.example");
    cluster.ctl.ok(&["credential", "disable", "erp"]);
    demand_cause(cluster, "127.0.31.57", 587, login("erp", password), "is right, but the credential is disabled");
}

fn a_provider_gets_one_author_and_a_sender(cluster: &TestCluster) {
    cluster.ctl.ok(&["route", "set", "default", "--rewrite-from", "relay@corp.example"]);
    let mut wire = Wire::greeted("127.0.31.58", cluster.smtp).unwrap();
    for line in ["EHLO device.example", "MAIL FROM:<>", "RCPT TO:<a@partner.example>"] {
        wire.expect_to(line, "250").unwrap();
    }
    wire.expect_to("DATA", "354").unwrap();
    wire.expect_to("From: Doe, Jane <scan@corp.example>\r\nSubject: no sender\r\n\r\nhi\r\n.", "250").unwrap();
    let message = cluster.message_with("Subject: no sender");
    for line in ["X-Envelope-From: <relay@corp.example>", "From: \"Doe, Jane\" <relay@corp.example>"] {
        assert!(message.lines().any(|found| found == line), "no {line} in:\n{message}");
    }
}

fn malformed_commands_have_a_cause(cluster: &TestCluster) {
    cluster.ctl.ok(&["connector", "set", "printers", "--strict-syntax", "true"]);
    for (source, bytes, cause) in [
        ("127.0.31.60", "MAIL FROM:<a@corp.example>\n", "MAIL: Lines must end with CRLF"),
        ("127.0.31.61", "MAIL FROM:<a@corp.example> SIZE=x\r\n", "MAIL: malformed arguments"),
        ("127.0.31.62", "c2VjcmV0\r\n", "a line that is no SMTP command"),
    ] {
        demand_cause(cluster, source, 25, |wire| drop(wire.send(bytes).and_then(|()| wire.reply())), cause);
    }
}
