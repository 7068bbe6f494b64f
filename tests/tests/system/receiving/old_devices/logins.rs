//! `--auth unchecked`: a listed device completes any login, and has only the rights of its address.

use posthouse_tests::clients::wire::base64;
use posthouse_tests::shells::powershell;
use posthouse_tests::tools::JAVA_MAIL;
use posthouse_tests::{Harm, TestCluster, Wire, needs};

use super::clients::Program::{Curl, JavaMail, Msmtp, PowerShell, Swaks};
use super::clients::{Attempt, prepare};
use super::follow_advice;

const PASSWORD: &str = "a-password-that-is-lost";

#[test]
#[ignore = "extended: starts Java and PowerShell"]
fn real_clients_complete_unchecked_logins() {
    needs!("javac", JAVA_MAIL[0], JAVA_MAIL[1], "swaks", "msmtp", "curl");
    let cluster = TestCluster::one_node();
    prepare(&cluster);
    let by = |program, mechanism| Attempt {
        program,
        port: 25,
        tls: None,
        login: Some([mechanism, "scanner", PASSWORD]),
        lines: 1,
    };
    let mut attempts = Vec::new();
    for mechanism in ["NTLM", "CRAM-MD5", "LOGIN", "PLAIN"] {
        attempts.extend([Swaks, Msmtp, Curl].map(|program| by(program, mechanism)));
    }
    attempts.extend(["NTLM", "LOGIN", "PLAIN"].map(|mechanism| by(JavaMail, mechanism)));
    attempts.extend(powershell().map(|_| by(PowerShell, "")));

    // Where logins are checked, each client fails. Where none is offered, some go on without a login.
    cluster.ctl.says(
        "connector set printers --auth optional --auth-mechanism tls,basic_auth --auth-tarpit-interval 0s",
        0,
        &[],
    );
    let (device, neighbour) = ("127.0.31.80", "127.0.31.81");
    for attempt in attempts.iter().filter(|attempt| attempt.program != PowerShell) {
        assert!(attempt.send(&cluster, device, "before").is_err(), "{attempt:?}");
    }
    follow_advice(&cluster, "session refused", device, 25);
    let refusals = || cluster.ctl.json(&["session", "refused", "--client-ip", device])["refusals"].clone();
    let before = refusals();
    for (number, attempt) in attempts.iter().enumerate() {
        let subject = format!("unchecked-{number}-x");
        attempt.send(&cluster, device, &subject).unwrap_or_else(|said| panic!("{attempt:?}: {said}"));
        let message = cluster.message_with(&subject);
        assert!(message.contains("with ESMTP") && !message.contains("ESMTPA"), "{attempt:?}: {message}");
        // PowerShell goes on without a login that has failed.
        let is_refused = attempt.program == PowerShell || attempt.send(&cluster, neighbour, "next").is_err();
        assert!(is_refused, "{attempt:?}");
    }
    let count = format!("\"count\": {}", attempts.len());
    cluster.ctl.until_it_says("connector leniencies printers-unchecked -o json", &count);
    cluster.ctl.says(&format!("device show {device}"), 0, &["scanner"]);
    assert_eq!(refusals()[0], before[0], "a login that goes on is no refusal");
}

fn logged_in(cluster: &TestCluster, source: &str, user: &str, password: &str) -> Wire {
    let mut wire = Wire::greeted(source, cluster.smtp).unwrap();
    wire.expect_to("EHLO device.example", "250").unwrap();
    assert!(wire.auth_plain(user, password).unwrap().starts_with("235"));
    wire
}

pub(super) fn an_unchecked_login_gives_no_right(cluster: &TestCluster) {
    // With the group that lets logins relay.
    let create = "connector create inside --from 127.0.36.1 --relay internal --auth optional --tarpit-interval 0s";
    cluster.ctl.says(create, 0, &[]);
    cluster.ctl.says("connector set inside --auth unchecked", 0, &["accepts any user name and password"]);
    let mut wire = logged_in(cluster, "127.0.36.1", &cluster.user, &cluster.password);
    wire.expect_to(&format!("MAIL FROM:<{}>", cluster.user), "250").unwrap();
    Harm::Relayed.rule_out(|| drop(wire.expect_to("RCPT TO:<a@partner.example>", "550 5.7.54").unwrap()));
    wire.expect_to("RCPT TO:<boss@corp.example>", "250").unwrap();
    let explain = format!("explain ip 127.0.36.1 --credential {} --recipient a@partner.example", cluster.user);
    cluster.ctl.says(&explain, 1, &["5.7.54"]);
}

pub(super) fn an_unchecked_login_leaves_no_password(cluster: &TestCluster) {
    cluster.ctl.says(
        "connector create logged --like printers --from 127.0.31.82 --auth unchecked --log verbose",
        0,
        &[],
    );
    let mut wire = logged_in(cluster, "127.0.31.82", "fax\r\nforged", PASSWORD);
    for line in ["MAIL FROM:<fax@corp.example>", "RCPT TO:<a@partner.example>"] {
        wire.expect_to(line, "250").unwrap();
    }
    wire.expect_to("DATA", "354").unwrap();
    wire.expect_to("Subject: claimed\r\n\r\nhi\r\n.", "250").unwrap();
    wire.expect_to("QUIT", "221").unwrap();
    cluster.ctl.until_it_says("device show 127.0.31.82 -o json", "\"claimed_user\": \"fax\u{fffd}\u{fffd}forged\"");
    assert_eq!(cluster.ctl.json(&["device", "show", "127.0.31.82"])["user"], "");

    let find = |text: &str| {
        let mut grep = std::process::Command::new("grep");
        grep.args(["-rlF", "-D", "skip", text]).arg(cluster.path()).output().unwrap().stdout
    };
    posthouse_tests::until(posthouse_tests::cluster::START, "the protocol log is written", || {
        find("Login not checked").first().copied()
    });
    for secret in [PASSWORD.to_owned(), base64(format!("\0fax\r\nforged\0{PASSWORD}"))] {
        assert_eq!(String::from_utf8_lossy(&find(&secret)), "");
    }
}

pub(super) fn a_listed_device_keeps_port_587(cluster: &TestCluster) {
    let on_587 = |source: &str| {
        let mut wire = Wire::greeted(source, cluster.submission).unwrap();
        wire.expect_to("EHLO device.example", "250").unwrap();
        wire
    };
    let relays = |mut wire: Wire| {
        wire.expect_to("MAIL FROM:<scan@corp.example>", "250").unwrap();
        wire.expect_to("RCPT TO:<a@partner.example>", "250").unwrap();
    };
    on_587("127.0.31.83").expect_to("AUTH NTLM", "504").unwrap();
    follow_advice(cluster, "session refused", "127.0.31.83", 587);
    let mut wire = on_587("127.0.31.83");
    assert!(wire.auth_plain("scanner", PASSWORD).unwrap().starts_with("235"));
    relays(wire);

    cluster.ctl.says("connector create ups --from 127.0.37.1 --relay external", 0, &[]);
    cluster.ctl.follow(&cluster.ctl.says("explain ip 127.0.37.1 --port 587", 1, &[]), "--bindings");
    relays(on_587("127.0.37.1"));
}
