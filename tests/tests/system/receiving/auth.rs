//! Logins over the network: mechanisms, rotation, disabling and client certificates. The client's TLS and HMAC are
//! independent of the product's.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::process::Command;
use std::time::Duration;

use base64::Engine as _;
use posthouse_tests::clients::tls_dialog::{Talk, Waiting};
use posthouse_tests::cluster::START;
use posthouse_tests::harm::is_expected;
use posthouse_tests::tools::python;
use posthouse_tests::{TestCluster, Wire, needs, repository, until};
use rustix::process::Signal;
use serde_json::json;

const OK: &str = "235 2.7.0 Authentication successful";
const WRONG: &str = "535 5.7.3 Authentication unsuccessful";

fn plain(user: &str, password: &str) -> String {
    let message = format!("\0{user}\0{password}");
    format!("AUTH PLAIN {}", base64::engine::general_purpose::STANDARD.encode(message))
}

/// Writes a password file for posthousectl.
fn secret(cluster: &TestCluster, password: &str) -> String {
    let path = cluster.path().join(format!("secret-{}", password.len()));
    std::fs::write(&path, password).unwrap();
    path.display().to_string()
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn revoked_passwords_end_open_sessions() {
    needs!("python3");
    let cluster = TestCluster::start();
    let ctl = &cluster.ctl;
    ctl.ok(&["connector", "set", "submission", "--auth-tarpit-interval", "0s"]);
    let old = cluster.password.clone();
    let made =
        ctl.json(&["credential", "rotate", &cluster.user, "--generate", "--alphabet", "digits", "--length", "24"]);
    let new = made["password"].as_str().expect("shown once").to_owned();
    assert!(new.len() == 24 && new.bytes().all(|byte| byte.is_ascii_digit()), "{new}");
    // Both passwords work on every node, and the cluster distinguishes them.
    for node in &cluster.nodes {
        for password in [&old, &new] {
            let heard = Talk::starttls(node.submission).say(&["EHLO d.example", &plain(&cluster.user, password)]);
            assert!(heard.last().starts_with(OK), "{}: {heard:?}", node.name);
        }
    }
    let shown = ctl.json(&["credential", "show", &cluster.user]);
    assert_eq!(shown["secrets"].as_array().unwrap().len(), 2, "{shown}");
    assert_ne!(shown["secrets"][0]["expires_at"], "", "the old one ends by itself: {shown}");
    let again = ctl.fails(&["credential", "rotate", &cluster.user, "--generate"]);
    assert!(again.0 == 8 && again.1.contains("PH-CRED-007"), "{again:?}");
    let old_file = secret(&cluster, &old);
    assert!(
        ctl.ok(&["credential", "test", &cluster.user, "--password-file", &old_file]).contains("before the rotation")
    );

    // A session that logged in with the old password and stays open while the rotation is finished.
    let hold = cluster.path().join("go-on");
    let mail = format!("MAIL FROM:<{}>", cluster.user);
    let wait = format!("@wait {}", hold.display());
    let held = Waiting::start(
        &Talk::starttls(cluster.submission),
        &["EHLO d.example", &plain(&cluster.user, &old), &mail, "RSET", &wait, &mail],
    );
    ctl.ok(&["credential", "rotate", &cluster.user, "--finish"]);
    std::fs::write(&hold, "").unwrap();
    let heard = held.finish();
    assert!(heard.replies[5].starts_with("250 2.1.0"), "before: {heard:?}");
    assert!(is_expected(heard.last(), "530 5.7.57"), "its password has ended: {heard:?}");
    let heard = Talk::starttls(cluster.submission).say(&["EHLO d.example", &plain(&cluster.user, &old)]);
    assert!(heard.last().starts_with(WRONG), "{heard:?}");
    assert_eq!(ctl.run(&["credential", "test", &cluster.user, "--password-file", &old_file]).status.code(), Some(1));

    // Disabling a credential also affects an open session with the right password. After enabling, it works again.
    let hold = cluster.path().join("go-on-2");
    let wait = format!("@wait {}", hold.display());
    let held = Waiting::start(
        &Talk::starttls(cluster.submission),
        &["EHLO d.example", &plain(&cluster.user, &new), &wait, &mail],
    );
    ctl.ok(&["credential", "disable", &cluster.user]);
    std::fs::write(&hold, "").unwrap();
    assert!(is_expected(held.finish().last(), "530 5.7.57"));
    let heard = Talk::starttls(cluster.submission).say(&["EHLO d.example", &plain(&cluster.user, &new)]);
    assert!(heard.last().starts_with(WRONG), "a disabled credential looks like a wrong password: {heard:?}");
    ctl.ok(&["credential", "enable", &cluster.user]);
    let heard = Talk::implicit(cluster.submissions).say(&["EHLO d.example", &plain(&cluster.user, &new), &mail]);
    assert!(heard.last().starts_with("250 2.1.0"), "{heard:?}");

    // A sender that the credential may not use; and a credential cannot be created without allowed senders.
    let heard = Talk::starttls(cluster.submission).say(&[
        "EHLO d.example",
        &plain(&cluster.user, &new),
        "MAIL FROM:<boss@other.example>",
    ]);
    assert!(is_expected(heard.last(), "550 5.7.60 SMTP; Client does not have permissions"), "{heard:?}");
    assert_eq!(ctl.fails(&["credential", "create", "nobody", "--generate"]).0, 2);

    // Source addresses, connectors and expiry of a credential are enforced.
    let (trust, file) = (cluster.trust(), secret(&cluster, "limited"));
    let log_in = |user: &str, source: &str, service: u16| {
        let mut wire = if service == 465 {
            Wire::implicit(source, cluster.nodes[0].submissions, &trust).unwrap()
        } else {
            let mut wire = Wire::greeted(source, cluster.nodes[0].submission).unwrap();
            wire.expect_to("EHLO d.example", "250").unwrap();
            wire.starttls(&trust).unwrap()
        };
        wire.expect_to("EHLO d.example", "250").unwrap();
        wire.auth_plain(user, "limited").unwrap()
    };
    let limits = [("from", "--source-ranges", "127.0.99.0/24"), ("on", "--connector", "submissions")];
    for (user, flag, limit) in limits.into_iter().chain([("until", "--expires", "1h")]) {
        ctl.ok(&["credential", "create", user, "--sender", "*", "--password-file", &file, flag, limit]);
    }
    assert!(log_in("from", "127.0.99.7", 587).starts_with(OK));
    assert!(log_in("from", "127.0.98.7", 587).starts_with(WRONG));
    assert!(log_in("on", "127.0.98.7", 465).starts_with(OK));
    assert!(log_in("on", "127.0.98.7", 587).starts_with(WRONG));
    assert!(log_in("until", "127.0.98.7", 587).starts_with(OK));
    ctl.ok(&["credential", "set", "until", "--expires", "1s"]);
    until(START, "the credential expires", || log_in("until", "127.0.98.7", 587).starts_with(WRONG).then_some(()));

    // No log contains either password.
    let logs: String = cluster.procs.iter().flatten().map(posthouse_tests::Proc::log_text).collect();
    for password in [&old, &new] {
        let encoded = plain(&cluster.user, password);
        assert!(!logs.contains(password.as_str()) && !logs.contains(encoded.split(' ').next_back().unwrap()));
    }
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn scram_and_client_certificates_work_if_offered() {
    needs!("openssl", "python3");
    let cluster = TestCluster::start_with("[xclient]\ntrusted = [\"127.0.7.1\"]\n");
    let ctl = &cluster.ctl;
    ctl.ok(&["connector", "set", "submission", "--auth-tarpit-interval", "0s"]);
    let heard = Talk::starttls(cluster.submission).say(&["EHLO d.example"]);
    assert!(heard.last().contains("AUTH LOGIN PLAIN") && !heard.last().contains("SCRAM"), "{heard:?}");
    let mechanisms = "tls,basic_auth,basic_auth_require_tls,scram_sha_256,client_certificate";
    ctl.ok(&["connector", "set", "submission", "--auth-mechanism", mechanisms]);
    let heard = Talk::starttls(cluster.submission).say(&["EHLO d.example"]);
    assert!(heard.last().contains("AUTH SCRAM-SHA-256-PLUS SCRAM-SHA-256 LOGIN PLAIN"), "{heard:?}");

    let password = "pencil and paper";
    let file = secret(&cluster, password);
    ctl.ok(&["credential", "create", "erp", "--sender", "erp@corp.example", "--password-file", &file, "--scram"]);
    let say = |line: &str| Talk::starttls(cluster.submission).say(&["EHLO d.example", line]).last().to_owned();
    // The script splits words at spaces, so this password has none.
    ctl.ok(&["credential", "set", "erp", "--password-file", &secret(&cluster, "pencil")]);
    assert!(say("@scram erp pencil").starts_with(OK), "keys are kept for a new password, too");
    assert!(say("@scram erp paper").starts_with(WRONG));
    assert!(say("@scram ghost pencil").starts_with(WRONG), "nobody by that name gets as far");
    assert!(say(&format!("@scram {} {}", cluster.user, cluster.password)).starts_with(WRONG), "no keys were asked for");
    assert!(say("@scram erp pencil y").starts_with(WRONG), "an offer of -PLUS that was taken out on its way");

    // -PLUS, bound to the TLS connection by OpenSSL's own exporter, and with the octets of another connection.
    let plus = |more: &[&str]| {
        let target = cluster.nodes[0].submissions.to_string();
        ctl.ok(&["connector", "set", "submissions", "--auth-mechanism", mechanisms, "--auth-tarpit-interval", "0s"]);
        let output = python()
            .arg(repository().join("tests/clients/scram_plus.py"))
            .args([target.as_str(), "erp", "pencil"])
            .args(more)
            .output()
            .unwrap();
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
    };
    let heard = plus(&[]);
    assert!(heard.starts_with(OK), "{heard}");
    let heard = plus(&["spoil"]);
    assert!(heard.starts_with(WRONG), "the proof of another connection: {heard}");
    // The programs of .NET bind the server's certificate instead.
    let heard = plus(&["end-point"]);
    assert!(heard.starts_with(OK), "{heard}");
    let heard = plus(&["end-point", "spoil"]);
    assert!(heard.starts_with(WRONG), "the certificate of another server: {heard}");

    // Client certificates from the devices' own authority, made by OpenSSL.
    let pki = cluster.path().join("pki");
    std::fs::create_dir(&pki).unwrap();
    let script = "set -e
        openssl req -x509 -newkey rsa:2048 -nodes -days 30 -subj '/O=Devices/CN=Device CA' -keyout ca.key -out ca.crt
        for name in printer7 stranger; do
          openssl req -newkey rsa:2048 -nodes -subj \"/O=Corp/CN=$name\" -keyout $name.key -out $name.csr
          printf 'subjectAltName=DNS:%s.corp.example\\nextendedKeyUsage=clientAuth\\n' $name > $name.ext
          openssl x509 -req -in $name.csr -CA ca.crt -CAkey ca.key -CAcreateserial -days 30 -extfile $name.ext -out $name.crt
        done
        openssl req -x509 -newkey rsa:2048 -nodes -days 30 -subj '/O=Corp/CN=printer7' \\
          -addext 'subjectAltName=DNS:printer7.corp.example' -keyout forged.key -out forged.crt
        cp printer7.key server.key
        sed s/clientAuth/serverAuth/ printer7.ext > server.ext
        openssl x509 -req -in printer7.csr -CA ca.crt -CAkey ca.key -days 30 -extfile server.ext -out server.crt
        openssl req -newkey rsa:2048 -nodes -subj /CN=printer17 -keyout factory.key -out factory.csr
        openssl x509 -req -in factory.csr -signkey factory.key -days 30 -out factory.crt
        openssl x509 -in factory.crt -outform DER | sha256sum | cut -d' ' -f1 > factory.sha256";
    let made = Command::new("bash").args(["-c", script]).current_dir(&pki).output().unwrap();
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    let file = |name: &str| pki.join(name).display().to_string();
    ctl.ok(&["tls", "client-ca", "set", "--cert", &file("ca.crt"), "--reason", "printers"]);
    ctl.ok(&[
        "credential",
        "create",
        "printer7",
        "--sender",
        "@corp.example",
        "--certificate",
        "dns:printer7.corp.example",
    ]);
    let with = |name: &str, steps: &[&str]| {
        let cert = Some((file(&format!("{name}.crt")), file(&format!("{name}.key"))));
        Talk { cert, ..Talk::starttls(cluster.submission) }.say(steps)
    };
    let mail = ["EHLO d.example", "MAIL FROM:<scan@corp.example>", "RCPT TO:<a@partner.example>"];
    let heard = with("printer7", &mail);
    assert!(heard.replies[3].contains("EXTERNAL"), "{heard:?}");
    assert!(heard.last().starts_with("250 2.1.5"), "its certificate alone lets it relay: {heard:?}");
    let heard = with("printer7", &["EHLO d.example", "AUTH EXTERNAL =", "MAIL FROM:<boss@other.example>"]);
    assert!(heard.replies[4].starts_with(OK) && is_expected(heard.last(), "550 5.7.60"), "{heard:?}");
    for stranger in ["stranger", "forged", "server"] {
        let heard = with(stranger, &mail[..2]);
        assert!(!heard.replies[3].contains("EXTERNAL"), "{stranger}: {heard:?}");
        assert!(is_expected(heard.last(), "530 5.7.57"), "{stranger}: {heard:?}");
    }
    let listed =
        ctl.until_it_says("session refused -o wide", "printer7.corp.example did not count: it is not for clients");
    let fix =
        listed.split_once("it is not for clients").and_then(|(_, rest)| rest.split_once(" accepts it")).unwrap().0;
    let fix = fix[fix.find("credential").unwrap()..].replace("USER", "app").replace("SENDER", "scan@corp.example");
    ctl.ok(&Vec::from_iter(fix.split(' ')));
    until(Duration::from_secs(20), "the fix works", || {
        with("server", &mail).last().starts_with("250 2.1.5").then_some(())
    });
    // A proxy's certificate does not authenticate the client that it forwards, whichever is announced first.
    let proxy = |mode: &Talk, steps: &[&str]| {
        let cert = Some((file("printer7.crt"), file("printer7.key")));
        Talk { cert, source: Some("127.0.7.1".into()), ..mode.clone() }.say(steps)
    };
    let (starttls, implicit) =
        (Talk::starttls(cluster.nodes[0].submission), Talk::implicit(cluster.nodes[0].submissions));
    let named = "XCLIENT ADDR=127.0.9.9";
    assert!(proxy(&starttls, &mail).last().starts_with("250 2.1.5"), "for itself it may relay");
    let inside = [named, mail[0], mail[1]];
    for heard in [
        proxy(&starttls, &inside),
        proxy(&implicit, &inside),
        proxy(&Talk { before: vec![named.to_owned()], ..starttls }, &mail[..2]),
    ] {
        assert!(!heard.replies[heard.replies.len() - 2].contains("EXTERNAL"), "{heard:?}");
        assert!(is_expected(heard.last(), "530 5.7.57"), "{heard:?}");
    }
    // A session authenticated by a certificate ends when the certificate or its authority is removed.
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    let hold = cluster.path().join("go-on");
    let held = |change: &dyn Fn()| {
        let _ = std::fs::remove_file(&hold);
        let wait = format!("@wait {}", hold.display());
        let cert = Some((file("printer7.crt"), file("printer7.key")));
        let talk = Talk { cert, ..Talk::starttls(cluster.nodes[follower].submission) };
        let waiting = Waiting::start(&talk, &[mail[0], mail[1], "RSET", &wait, mail[1]]);
        change();
        std::fs::write(&hold, "").unwrap();
        waiting.finish()
    };
    let certificate = |pattern: &str| {
        ctl.ok(&["credential", "set", "printer7", "--certificate", pattern]);
    };
    let heard = held(&|| certificate("dns:another.corp.example"));
    assert!(heard.replies[4].starts_with("250") && is_expected(heard.last(), "530 5.7.57"), "{heard:?}");
    certificate("dns:printer7.corp.example");
    // The node gets this change only while `MAIL` waits for a confirmation of its state, which is over 5 s old.
    let heard = held(&|| {
        let process = cluster.procs[follower].as_ref().unwrap();
        process.signal(Signal::STOP);
        std::thread::sleep(Duration::from_secs(5));
        cluster.own_ctl(leader).ok(&["tls", "client-ca", "clear", "--no-wait"]);
        std::fs::write(&hold, "").unwrap();
        std::thread::sleep(Duration::from_millis(500));
        process.signal(Signal::CONT);
    });
    cluster.wait_healthy();
    assert!(heard.replies[4].starts_with("250") && is_expected(heard.last(), "530 5.7.57"), "{heard:?}");
    ctl.ok(&["tls", "client-ca", "set", "--cert", &file("ca.crt")]);
    // It also ends when the connector stops accepting certificates for login.
    let offer = |mechanisms: &str| _ = ctl.ok(&["connector", "set", "submission", "--auth-mechanism", mechanisms]);
    let heard = held(&|| offer("tls,basic_auth,basic_auth_require_tls"));
    assert!(heard.replies[4].starts_with("250") && is_expected(heard.last(), "530 5.7.57"), "{heard:?}");
    offer(mechanisms);
    // To revoke a certificate, disable the credential.
    ctl.ok(&["credential", "disable", "printer7"]);
    let heard = with("printer7", &mail[..2]);
    assert!(is_expected(heard.last(), "530 5.7.57"), "{heard:?}");
    // A device with an unknown certificate can still log in with its password.
    let login = plain(&cluster.user, &cluster.password);
    assert!(with("forged", &["EHLO d.example", &login]).last().starts_with(OK));
    // So can one whose certificate cannot be verified, such as a factory's of X.509 version 1. That certificate counts
    // for nothing, even if its fingerprint is listed.
    let fingerprint = format!("sha256:{}", std::fs::read_to_string(file("factory.sha256")).unwrap().trim());
    ctl.ok(&["credential", "create", "printer17", "--sender", "@corp.example", "--certificate", &fingerprint]);
    let heard = with("factory", &["EHLO d.example", mail[1], &login]);
    assert!(!heard.replies[3].contains("EXTERNAL") && is_expected(&heard.replies[4], "530 5.7.57"), "{heard:?}");
    assert!(heard.last().starts_with(OK), "{heard:?}");
    assert_eq!(ctl.json(&["credential", "show", "printer7"])["certificates"], json!(["dns:printer7.corp.example"]));
}

#[test]
fn every_auth_exchange_gets_its_answer() {
    needs!("python3");
    let cluster = TestCluster::one_node();
    cluster.ctl.ok(&["connector", "set", "submission", "--auth-tarpit-interval", "0s", "--max-protocol-errors", "0"]);
    let good = plain(&cluster.user, &cluster.password);
    // Before TLS, no mechanism is offered and no login is read.
    let mut bare =
        posthouse_tests::clients::dialog::Dialog::connect("127.0.0.1".parse().unwrap(), cluster.submission).unwrap();
    bare.reply().unwrap();
    assert!(!bare.command("EHLO d.example").unwrap().contains("AUTH"));
    let refused = "504 5.7.4 Unrecognized authentication type, encryption is required: use STARTTLS";
    assert!(bare.command(&good).unwrap().starts_with(refused));
    assert!(is_expected(&bare.command("MAIL FROM:<a@corp.example>").unwrap(), "530 5.7.57"), "it was not logged in");

    let rows: [(&str, &str); 14] = [
        ("AUTH PLAIN =", "501 5.5.2"),
        ("AUTH PLAIN not-base64!", "501 5.5.2"),
        ("AUTH PLAIN dXNlcnBhc3M=", "501 5.5.2"),
        ("AUTH PLAIN AHVzZXIAcGFzcwA=", "501 5.5.2"),
        (&format!("AUTH PLAIN {}", "A".repeat(10_000)), "501 5.5.2"),
        ("AUTH PLAIN", "334 "),
        ("*", "501 5.7.0"),
        ("AUTH LOGIN", "334 VXNlcm5hbWU6"),
        ("*", "501 5.7.0"),
        ("AUTH LOGIN Z2hvc3Q=", "334 UGFzc3dvcmQ6"),
        ("d3Jvbmc=", WRONG),
        ("AUTH CRAM-MD5", "504 5.7.4"),
        ("AUTH SCRAM-SHA-256 biwsbj11LHI9eA==", "504 5.7.4"),
        ("NOOP", "250 2.0.0"),
    ];
    let steps: Vec<&str> = std::iter::once("EHLO d.example").chain(rows.iter().map(|(said, _)| *said)).collect();
    let heard = Talk::starttls(cluster.submission).say(&steps);
    for ((said, expected), reply) in rows.iter().zip(&heard.replies[4..]) {
        assert!(reply.starts_with(expected), "{}: {reply}", &said[..said.len().min(40)]);
    }
    // A login made before TLS is discarded (RFC 3207 §4.2).
    let create = "connector create clear --from 127.0.96.0/24 --auth-mechanism tls,basic_auth --permission-groups exchange_users";
    cluster.ctl.ok(&create.split_ascii_whitespace().collect::<Vec<_>>());
    let mail = format!("MAIL FROM:<{}>", cluster.user);
    let in_clear = Talk { source: Some("127.0.96.1".into()), ..Talk::starttls(cluster.nodes[0].smtp) };
    let heard =
        Talk { before: vec![good.clone(), mail.clone(), "RSET".into()], ..in_clear }.say(&["EHLO d.example", &mail]);
    assert!(heard.replies[2].starts_with(OK) && heard.replies[3].starts_with("250"), "{heard:?}");
    assert!(is_expected(heard.last(), "530 5.7.57"), "{heard:?}");
    let heard = Talk::starttls(cluster.submission).say(&["EHLO d.example", &good, &good, "RSET", &good]);
    assert!(heard.replies[4].starts_with(OK) && heard.replies[5].starts_with("503 5.5.1"), "{heard:?}");
    assert!(heard.last().starts_with("503 5.5.1"));
    let wrong = plain(&cluster.user, "wrong");
    let ghost = plain("ghost", "wrong");
    let text = |line: &str| {
        let heard = Talk::starttls(cluster.submission).say(&["EHLO d.example", line]);
        heard.last().split(" [").next().unwrap().to_owned()
    };
    assert_eq!(text(&wrong), text(&ghost), "the words tell nothing about the user");
    // Three failures of any kind end the session.
    let heard = Talk::starttls(cluster.submission).say(&["EHLO d.example", &wrong, &ghost, &wrong]);
    assert!(heard.last().starts_with(WRONG), "{heard:?}");
    let heard = Talk::starttls(cluster.submission).say(&["EHLO d.example", &wrong, &ghost, &wrong, "NOOP"]);
    assert!(heard.last().starts_with("421 4.7.0 Too many errors"), "{heard:?}");
}
