//! `--old-tls`: devices with old TLS send through the same address and ports, and no other address reaches that code.

use std::io::Write;
use std::net::TcpStream;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use posthouse_tests::cluster::START;
use posthouse_tests::shells::powershell;
use posthouse_tests::tools::JAVA_MAIL;
use posthouse_tests::{Harm, TestCluster, Wire, needs, until};

use super::clients::Program::{Curl, GnuTls, JavaMail, Msmtp, OpenSsl, PowerShell, Swaks};
use super::clients::{Attempt, Offer, prepare};
use super::{RSA_ONLY, TLS_1_0, follow_advice, shakes_hands};

const FAILED: &str = "tls check --failed";
const OFFERS: [Offer; 3] = [
    Offer {
        version: "1.0",
        openssl: "AES128-SHA",
        gnutls: "+RSA:+AES-128-CBC:+SHA1",
        java: "TLS_RSA_WITH_AES_128_CBC_SHA",
    },
    Offer {
        version: "1.1",
        openssl: "ECDHE-RSA-AES256-SHA",
        gnutls: "+ECDHE-RSA:+GROUP-SECP256R1:+AES-256-CBC:+SHA1",
        java: "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
    },
    // What Windows Server 2012 R2 has for an RSA certificate.
    Offer {
        version: "1.2",
        openssl: "ECDHE-RSA-AES256-SHA384:AES256-GCM-SHA384",
        gnutls: "+ECDHE-RSA:+GROUP-SECP256R1:+AES-256-CBC:+SHA384",
        java: "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA384 TLS_RSA_WITH_AES_256_GCM_SHA384",
    },
];
/// Of the oldest printers. Only GnuTLS still has it.
const TRIPLE_DES: Offer =
    Offer { gnutls: "+RSA:+3DES-CBC:+SHA1:%NO_EXTENSIONS:%DISABLE_SAFE_RENEGOTIATION", ..OFFERS[0] };
const SMALL: Attempt<'_> = Attempt { program: OpenSsl, port: 25, tls: Some(OFFERS[0]), login: None, lines: 1 };

#[test]
#[ignore = "extended: starts Java and PowerShell"]
fn real_clients_with_old_tls_get_through() {
    needs!("openssl", "gnutls-cli", "javac", JAVA_MAIL[0], JAVA_MAIL[1], "swaks", "msmtp", "curl");
    let cluster = TestCluster::one_node();
    prepare(&cluster);
    cluster.ctl.says(&format!("credential set {} --sender @corp.example", cluster.user), 0, &[]);
    let on = |program, offer, port, lines| {
        let login = (port != 25).then_some(["LOGIN", cluster.user.as_str(), cluster.password.as_str()]);
        Attempt { program, port, tls: Some(offer), login, lines }
    };
    let mut attempts = vec![on(GnuTls, TRIPLE_DES, 25, 1)];
    for (shift, program) in [OpenSsl, GnuTls, JavaMail, Swaks, Msmtp, Curl].into_iter().enumerate() {
        let ports = [25, 587, 465].into_iter().cycle().skip(shift);
        // Three megabytes for each library.
        let lines = if shift < 3 { 160_000 } else { 1 };
        attempts.extend(OFFERS.into_iter().zip(ports).map(|(offer, port)| on(program, offer, port, lines)));
    }
    if powershell().is_some() {
        attempts.extend(OFFERS.into_iter().zip([25, 587, 25]).map(|(offer, port)| on(PowerShell, offer, port, 1)));
    }

    let (device, neighbour) = ("127.0.31.70", "127.0.31.71");
    for attempt in &attempts {
        assert!(attempt.send(&cluster, device, "before").is_err(), "{attempt:?}");
    }
    for port in [25, 587, 465] {
        follow_advice(&cluster, FAILED, device, port);
    }
    for (number, attempt) in attempts.iter().enumerate() {
        let subject = format!("old-{number}-x");
        attempt.send(&cluster, device, &subject).unwrap_or_else(|said| panic!("{attempt:?}: {said:.2000}"));
        let message = cluster.message_with(&subject);
        let version = format!("version=TLSv{}", attempt.tls.unwrap().version.replace('.', "_"));
        assert!(message.contains(&version), "{attempt:?}: {message:.600}");
        assert_eq!(message.matches("A line of a scan.").count(), attempt.lines, "{attempt:?}");
        Harm::Relayed.rule_out(|| assert!(attempt.send(&cluster, neighbour, "next").is_err(), "{attempt:?}"));
    }
}

pub(super) fn the_advice_gives_old_tls_to_one_device(cluster: &TestCluster) {
    let (ctl, device) = (&cluster.ctl, "127.0.31.72");
    assert!(SMALL.send(cluster, device, "before").is_err());
    follow_advice(cluster, "session refused", device, 25);
    SMALL.send(cluster, device, "with-old-tls").unwrap();
    assert!(cluster.message_with("with-old-tls").contains("version=TLSv1_0 cipher=AES128-SHA"));
    assert!(SMALL.send(cluster, "127.0.31.73", "next").is_err());

    // A client that has more is served there too, and is not among those that need it.
    ctl.says("allowlist add printers-old-tls 127.0.31.74", 0, &[]);
    assert!(shakes_hands("127.0.31.74", cluster.smtp, &[]));
    assert!(shakes_hands(device, cluster.smtp, &TLS_1_0));
    let needs = ctl.until_it_says("connector leniencies printers-old-tls", "old_tls");
    assert!(needs.contains(device) && !needs.contains("127.0.31.74"), "{needs}");
    ctl.until_it_says("report --by device -o json", "\"accepted_messages_with_old_tls\": 1");
    ctl.until_it_says("connector set printers-old-tls --old-tls false --dry-run", "it would lack --old-tls");
}

pub(super) fn exceptions_are_only_for_listed_addresses(cluster: &TestCluster) {
    let ctl = &cluster.ctl;
    for flags in ["--old-tls", "--auth unchecked"] {
        ctl.says(&format!("connector set default {flags} --accept-risk --reason all"), 1, &["PH-CONN-008"]);
        let create = format!("connector create wide --relay internal {flags} --from");
        ctl.says(&format!("{create} 10.0.0.0/8"), 1, &["PH-ALLOW-007", "too open"]);
        ctl.says(&format!("{create} 10.0.0.0/24"), 0, &[]);
        ctl.says("allowlist add wide 10.1.0.0/16", 1, &["PH-ALLOW-007"]);
        ctl.says("connector delete wide --yes", 0, &[]);
    }
    let create = "connector create both --from 10.0.0.7 --auth-mechanism";
    ctl.says(&format!("{create} tls,basic_auth,unchecked"), 8, &["cannot be combined"]);
    ctl.says(&format!("{create} tls,client_certificate --old-tls"), 8, &["cannot be combined"]);
}

/// The key that a client of OpenSSL gets. The certificate must be valid for the cluster's CA.
fn key_shown_to(cluster: &TestCluster, source: &str, offer: &[&str]) -> String {
    let script = r#"openssl s_client -starttls smtp -verify_return_error "$@" | openssl x509 -noout -pubkey"#;
    let mut shell = Command::new("sh");
    shell.args(["-c", script, "sh", "-bind", &format!("{source}:0"), "-connect", &cluster.smtp.to_string()]);
    let output = shell.arg("-CAfile").arg(cluster.authority()).args(offer).stdin(Stdio::null()).output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && !said.contains("verify error"), "{said}");
    String::from_utf8(output.stdout).unwrap()
}

pub(super) fn old_tls_has_a_key_of_its_own(cluster: &TestCluster) {
    let ctl = &cluster.ctl;
    ctl.says("connector set printers --cert default", 0, &[]);
    ctl.says("connector create own-key --like printers --from 127.0.31.75 --old-tls", 0, &["--tls-certificate-name"]);
    ctl.says("connector create later --like printers --from 127.0.31.86", 0, &[]);
    ctl.says("connector set later --old-tls", 0, &["--tls-certificate-name"]);
    let usual = key_shown_to(cluster, "127.0.31.76", &RSA_ONLY);
    for source in ["127.0.31.75", "127.0.31.86"] {
        assert_ne!(key_shown_to(cluster, source, &TLS_1_0), usual);
    }

    ctl.says("connector set own-key --cert default", 0, &["other connectors can use it"]);
    assert_eq!(key_shown_to(cluster, "127.0.31.75", &TLS_1_0), usual);
    ctl.says("connector set printers --cert ''", 0, &[]);
}

pub(super) fn a_refusal_on_port_465_has_old_tls_too(cluster: &TestCluster) {
    let create = "connector create one-session --like submissions --from 127.0.31.77 --old-tls --max-conn-per-source 1";
    cluster.ctl.says(create, 0, &[]);
    let _first = Wire::connect("127.0.31.77".parse().unwrap(), cluster.submissions).unwrap();
    cluster.ctl.until_it_says("session list", "127.0.31.77");
    let mut client = Command::new("openssl");
    client.args(["s_client", "-quiet", "-bind", "127.0.31.77:0", "-connect", &cluster.submissions.to_string()]);
    let output = client.args(TLS_1_0).stdin(Stdio::null()).output().unwrap();
    assert!(output.stdout.starts_with(b"421 4.3.2"), "{output:?}");
}

/// The wait hides how long the fault took to find.
pub(super) fn a_fault_in_old_tls_is_answered_late(cluster: &TestCluster) {
    cluster.ctl.says("connector create blinded --like submissions --from 127.0.31.78 --old-tls", 0, &[]);
    let trust = posthouse_tests::Trust::of_tls12(&cluster.authority());
    let mut wire = Wire::implicit("127.0.31.78", cluster.submissions, &trust).unwrap();
    wire.expect_to("EHLO device.example", "250").unwrap();
    let mut below: &TcpStream = wire.tcp();
    let began = Instant::now();
    below.write_all(&[&[23, 3, 3, 0, 40][..], &[7; 40]].concat()).unwrap();
    below.set_read_timeout(Some(Duration::from_secs(3))).unwrap();
    assert!(below.peek(&mut [0]).is_err(), "an answer after {:?}", began.elapsed());
    cluster.ctl.says("session list", 0, &["127.0.31.78"]);
}

pub(super) fn an_expired_range_gets_no_exception(cluster: &TestCluster) {
    cluster.ctl.says("allowlist add printers 127.0.35.0/24 --expires 30d", 0, &[]);
    assert!(!shakes_hands("127.0.35.1", cluster.smtp, &TLS_1_0));
    follow_advice(cluster, FAILED, "127.0.35.1", 25);
    assert!(shakes_hands("127.0.35.1", cluster.smtp, &TLS_1_0));
    let found = cluster.ctl.json(&["explain", "ip", "127.0.35.1"]);
    let connector = found["connector"].as_str().unwrap();
    let entries = cluster.ctl.json(&["allowlist", "list", connector]);
    let entry = entries["entries"].as_array().unwrap().iter().find(|entry| entry["range"] == "127.0.35.1").unwrap();
    assert!(entry["expires_at"].as_str().is_some_and(|at| !at.is_empty()), "the copy has lost the expiry: {entry}");

    cluster.ctl.says(&format!("connector set {connector} --auth unchecked"), 0, &[]);
    cluster.ctl.says(&format!("allowlist add {connector} 127.0.35.1 --expires 1s"), 0, &[]);
    until(START, "old TLS ends", || (!shakes_hands("127.0.35.1", cluster.smtp, &TLS_1_0)).then_some(()));
    let mut wire = Wire::greeted("127.0.35.1", cluster.smtp).unwrap();
    assert!(!wire.command("EHLO device.example").unwrap().contains("NTLM"));
}

pub(super) fn the_console_names_the_command(cluster: &TestCluster) {
    let (admin, device) = (cluster.invited("olga", "admin"), "127.0.31.79");
    assert!(SMALL.send(cluster, device, "before").is_err());
    let path = format!("/devices?address={device}");
    let page = until(START, "the page has advice", || {
        Some(admin.get(&path)).filter(|page| page.text().contains("If the device cannot be changed"))
    });
    let commands = page.all_commands();
    let command = commands.iter().find(|command| command.contains("old-tls")).unwrap();
    cluster.ctl.says(command, 0, &[]);
    admin.get(&path).has(200, &["This device is allowed since"]);
    SMALL.send(cluster, device, "after-the-console").unwrap();
}
