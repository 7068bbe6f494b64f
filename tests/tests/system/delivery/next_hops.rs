//! Third-party next hops: Postfix's smtp-sink with its failure options, aiosmtpd with TLS, a login and a size limit,
//! and Exim from Debian.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use posthouse_tests::clients::dialog::Dialog;
use posthouse_tests::cluster::EVERY_SECOND;
use posthouse_tests::faults::netns::run;
use posthouse_tests::tools::{third_party, tools};
use posthouse_tests::{Ability, Device, Outcome, TestCluster, cluster::free_port, needs, repository, until};
use serde_json::Value;

const DEADLINE: Duration = Duration::from_secs(60);

/// The steps at which Postfix's sink can fail: the name, its commands, and the queue's name for the step.
const STEPS: [(&str, &str, &str); 6] = [
    ("greeting", "CONNECT", "the greeting"),
    // A server that permanently refuses only EHLO gets HELO (RFC 5321 §3.2) and accepts the message.
    ("ehlo", "EHLO,HELO", "the reply to EHLO"),
    ("mail", "MAIL", "the reply to MAIL"),
    ("rcpt", "RCPT", "the reply to RCPT"),
    ("data", "DATA", "the reply to DATA"),
    ("end", ".", "the reply to the end of mail data"),
];

/// A process that ends with the test.
struct Hop {
    child: Child,
    addr: SocketAddr,
}

impl Drop for Hop {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Hop {
    fn start(mut command: Command, addr: SocketAddr) -> Self {
        let child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("the next hop starts");
        until(DEADLINE, "the next hop listens", || std::net::TcpStream::connect(addr).ok());
        Self { child, addr }
    }

    /// Postfix's sink; its messages are files in `dir`.
    fn postfix(sink: &Path, dir: &Path, addr: Option<SocketAddr>, options: &[&str]) -> Self {
        let addr = addr.unwrap_or_else(|| SocketAddr::from(([127, 0, 0, 1], free_port())));
        std::fs::create_dir_all(dir).unwrap();
        let mut command = Command::new(sink);
        let libraries = sink.parent().unwrap().join("../lib/postfix");
        command.env("LD_LIBRARY_PATH", libraries).args(options);
        // Root must choose a user for it; other users must not.
        if Command::new("id").arg("-u").output().is_ok_and(|output| output.stdout == b"0\n") {
            command.args(["-u", "root"]);
        }
        command.args(["-d", &format!("{}/%M.", dir.display()), &addr.to_string(), "128"]);
        Self::start(command, addr)
    }

    /// Exim; its messages are files in `dir/mail/new`. Debian's Exim requires its own user, which is visible only to
    /// this process: it runs in a mount namespace, which needs root.
    fn exim(dir: &Path) -> Self {
        const USER: &str = "Debian-exim";
        let addr = SocketAddr::from(([127, 0, 0, 1], free_port()));
        for part in ["spool", "mail"] {
            std::fs::create_dir_all(dir.join(part)).unwrap();
        }
        for file in std::fs::read_dir(third_party("exim")).unwrap().map(|entry| entry.unwrap()) {
            std::fs::copy(file.path(), dir.join(file.file_name())).unwrap();
        }
        for (name, line) in [("passwd", ":x:65533:65533::/:/bin/false\n"), ("group", ":x:65533:\n")] {
            let known = std::fs::read_to_string(Path::new("/etc").join(name)).unwrap();
            let without =
                known.lines().filter(|line| !line.starts_with(USER)).fold(String::new(), |all, line| all + line + "\n");
            std::fs::write(dir.join(name), format!("{without}{USER}{line}")).unwrap();
        }
        let config = std::fs::read_to_string(repository().join("tests/clients/exim.conf")).unwrap();
        let config = config.replace("DIR", dir.to_str().unwrap()).replace("PORT", &addr.port().to_string());
        std::fs::write(dir.join("exim.conf"), config).unwrap();
        run("chown", &["-R", "65533:65533", dir.join("spool").to_str().unwrap(), dir.join("mail").to_str().unwrap()]);
        // Exim's delivery user needs access to these directories.
        for dir in dir.ancestors().take_while(|dir| dir.to_string_lossy().contains("/posthouse-test-")) {
            run("chmod", &["a+x", dir.to_str().unwrap()]);
        }
        let start = "cd \"$1\" && mount --bind passwd /etc/passwd && mount --bind group /etc/group && exec ./exim4 -C \"$1/exim.conf\" -bdf";
        let mut command = Command::new("unshare");
        command.env("LD_LIBRARY_PATH", dir).args(["--mount", "sh", "-c", start, "sh", dir.to_str().unwrap()]);
        Self::start(command, addr)
    }

    /// aiosmtpd; its messages are files in `dir` that begin with the envelope and the login.
    fn aiosmtpd(python: &str, dir: &Path, options: &[&str]) -> Self {
        let addr = SocketAddr::from(([127, 0, 0, 1], free_port()));
        std::fs::create_dir_all(dir).unwrap();
        let mut command = Command::new(python);
        command.env("PYTHONPATH", tools().join("scram")).arg(repository().join("tests/clients/aiosmtpd_hop.py"));
        command.args(["--port", &addr.port().to_string(), "--dir", dir.to_str().unwrap()]).args(options);
        Self::start(command, addr)
    }
}

/// The message in `dir` that contains `needle`.
fn message_in(dir: &Path, needle: &str) -> Option<String> {
    let files = std::fs::read_dir(dir).ok()?;
    files
        .filter_map(|file| std::fs::read(file.ok()?.path()).ok())
        .map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
        .find(|message| message.contains(needle))
}

fn send(cluster: &TestCluster, id: &str, to: &str) {
    let outcome = Device::new("127.0.31.7", cluster.smtp).send(id, to);
    assert!(matches!(outcome, Outcome::Promised(_)), "{id}: {outcome:?}");
}

fn waiting(cluster: &TestCluster, domain: &str) -> Vec<Value> {
    let listed = cluster.ctl.json(&["queue", "list", "--domain", domain]);
    listed["messages"].as_array().cloned().unwrap_or_default()
}

/// A next hop that fails, and the expected result for its message.
struct Failing {
    hop: Hop,
    domain: String,
    /// The text reported for it.
    words: String,
    /// Whether the failure is permanent, so that the message is returned to its sender.
    for_good: bool,
}

/// Starts one Postfix sink for each step and kind of failure, and sends a message to each.
fn fail_at_each_step(cluster: &TestCluster, sink: &Path) -> Vec<Failing> {
    // They share a port and have one address each, because a test has few ports.
    let port = free_port();
    let mut all = Vec::new();
    for (step, commands, awaited) in STEPS {
        let lost = format!("connection lost during {awaited}");
        for (way, option, words) in [
            ("refuses", "-f", "500 5.3.0 Error: command failed"),
            ("defers", "-r", "450 4.3.0 Error: command failed"),
            ("drops", "-q", lost.as_str()),
            ("leaves", "-Q", "421 4.0.0 Server closing connection"),
        ] {
            let domain = format!("{way}-{step}.example");
            let last = u8::try_from(all.len() + 1).unwrap();
            let addr = SocketAddr::from(([127, 0, 32, last], port));
            let hop = Hop::postfix(sink, &cluster.path().join("hops").join(&domain), Some(addr), &[option, commands]);
            cluster.ctl.ok(&["route", "add", &domain, "--to", &addr.to_string()]);
            send(cluster, &format!("{way}-{step}"), &format!("somebody@{domain}"));
            // A refusal before MAIL concerns the client and not the message, so the message is retried.
            let for_good = way == "refuses" && !["greeting", "ehlo"].contains(&step);
            all.push(Failing { hop, domain, words: words.to_owned(), for_good });
        }
    }
    all
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn postfix_smtp_sink_takes_messages() {
    needs!(third_party("usr/sbin/smtp-sink"));
    let sink = third_party("usr/sbin/smtp-sink");
    let cluster = TestCluster::one_node_with(EVERY_SECOND);
    let dir = |name: &str| cluster.path().join("hops").join(name);
    // Options with which it accepts the message: no ESMTP, EHLO refused, no pipelining, no 8BITMIME, slow.
    for (name, options) in [
        ("plain", &[][..]),
        ("old", &["-e"]),
        ("helo", &["-f", "EHLO"]),
        ("turns", &["-p"]),
        ("narrow", &["-8"]),
        ("slow", &["-w", "2"]),
    ] {
        let hop = Hop::postfix(&sink, &dir(name), None, options);
        let domain = format!("{name}.example");
        cluster.ctl.ok(&["route", "add", &domain, "--to", &hop.addr.to_string()]);
        let id = format!("to-{name}");
        send(&cluster, &id, &format!("somebody@{domain}"));
        until(DEADLINE, &id, || message_in(&dir(name), &format!("message {id}")));
    }
    // Permanently refused messages are returned with a report that quotes the next hop, but not its private address.
    // The rest waits.
    let failing = fail_at_each_step(&cluster, &sink);
    for Failing { hop, domain, words, for_good } in &failing {
        if *for_good {
            let about = format!("Final-Recipient: rfc822; somebody@{domain}");
            let report =
                until(DEADLINE, &about, || cluster.messages().into_iter().find(|message| message.contains(&about)));
            assert!(report.contains("Action: failed") && report.contains(words), "{report}");
            assert!(!report.contains(&hop.addr.to_string()), "{report}");
        } else {
            let held = until(DEADLINE, domain, || {
                waiting(&cluster, domain).into_iter().find(|message| message["attempts"].as_u64() > Some(0))
            });
            assert!(held["last_error"].as_str().unwrap().contains(words), "{held}");
        }
    }
    // When the next hop accepts messages again, each waiting message arrives once.
    let mut calm = Vec::new();
    for Failing { hop, .. } in failing.into_iter().filter(|one| !one.for_good) {
        let addr = hop.addr;
        drop(hop);
        calm.push(Hop::postfix(&sink, &dir("calm"), Some(addr), &[]));
    }
    cluster.ctl.ok(&["queue", "retry", "--all"]);
    until(DEADLINE, "the queue empties", || (cluster.ctl.json(&["queue", "summary"])["messages"] == 0).then_some(()));
    assert_eq!(std::fs::read_dir(dir("calm")).unwrap().count(), calm.len(), "each message once");
    let reports = cluster.messages().iter().filter(|message| message.contains("Action: failed")).count();
    assert_eq!(reports, 4, "one refusal, one report");
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn aiosmtpd_takes_messages_with_tls_and_login() {
    needs!("openssl", "/usr/lib/python3/dist-packages/aiosmtpd", tools().join("scram/scramp"));
    // Debian's package is for Debian's Python, which need not be the first in `PATH`.
    let python = "/usr/bin/python3";
    let cluster = TestCluster::one_node_with(EVERY_SECOND);
    let dir = |name: &str| cluster.path().join("hops").join(name);
    let (cert, key) = (cluster.path().join("hop.crt"), cluster.path().join("hop.key"));
    // A self-signed certificate of a server. By default, openssl makes one of an authority, which is not valid for a
    // server.
    let config = cluster.path().join("hop.cnf");
    std::fs::write(
        &config,
        "[req]\ndistinguished_name=dn\nx509_extensions=ext\nprompt=no\n[dn]\nCN=hop.example\n\
         [ext]\nsubjectAltName=DNS:hop.example\nbasicConstraints=CA:FALSE\n",
    )
    .unwrap();
    let made = Command::new("openssl")
        .args(["req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "2", "-config", config.to_str().unwrap()])
        .args(["-keyout", key.to_str().unwrap(), "-out", cert.to_str().unwrap()])
        .output()
        .expect("openssl runs");
    assert!(made.status.success());
    let tls = ["--cert", cert.to_str().unwrap(), "--key", key.to_str().unwrap()];
    let login = ["--user", "relay", "--password", "horse battery"];
    let hop = Hop::aiosmtpd(python, &dir("login"), &[&tls[..], &login].concat());
    let (right, wrong) = (cluster.path().join("right"), cluster.path().join("wrong"));
    std::fs::write(&right, "horse battery\n").unwrap();
    std::fs::write(&wrong, "a guess\n").unwrap();
    // A wrong password is a configuration error: the message waits until it is corrected.
    let to = hop.addr.to_string();
    let add = ["route", "add", "login.example", "--to", &to, "--tls", "verified", "--tls-names", "hop.example"];
    let with =
        |file: &Path| ["--auth-user", "relay", "--auth-password-file", file.to_str().unwrap()].map(str::to_owned);
    let ca = ["--protocol-log", "--tls-ca-file", cert.to_str().unwrap()];
    let first = with(&wrong);
    let first: Vec<&str> = add.iter().chain(&ca).copied().chain(first.iter().map(String::as_str)).collect();
    cluster.ctl.ok(&first);
    send(&cluster, "logged-in", "somebody@login.example");
    let held = until(DEADLINE, "the refused login", || {
        waiting(&cluster, "login.example").into_iter().find(|message| message["attempts"].as_u64() > Some(0))
    });
    assert!(held["last_error"].as_str().unwrap().contains("refused our login"), "{held}");
    let second = with(&right);
    let second: Vec<&str> =
        ["route", "set", "login.example"].into_iter().chain(second.iter().map(String::as_str)).collect();
    cluster.ctl.ok(&second);
    let message = until(DEADLINE, "the message", || message_in(&dir("login"), "message logged-in"));
    assert!(message.contains("X-Login: relay by PLAIN\n") && message.contains("X-Tls: True"), "{message}");
    let shown = cluster.ctl.ok(&["route", "show", "login.example", "-o", "json"]);
    assert!(shown.contains("relay") && !shown.contains("horse"), "the password is never shown: {shown}");
    // A smart host without PLAIN gets the name and the password one after the other.
    let asks = Hop::aiosmtpd(python, &dir("asks"), &[&tls[..], &login, &["--exclude-mechanism", "PLAIN"]].concat());
    cluster.ctl.ok(&[&second[..], &["--to", &asks.addr.to_string()]].concat());
    send(&cluster, "asked", "somebody@login.example");
    let message = until(DEADLINE, "the message", || message_in(&dir("asks"), "message asked"));
    assert!(message.contains("X-Login: relay by LOGIN\n"), "{message}");
    // With SCRAM, the smart host never receives the password and proves that it has it, too.
    let proves = Hop::aiosmtpd(python, &dir("proves"), &[&tls[..], &login, &["--scram"]].concat());
    cluster.ctl.ok(&[&second[..], &["--to", &proves.addr.to_string()]].concat());
    send(&cluster, "proven", "somebody@login.example");
    let message = until(DEADLINE, "the message", || message_in(&dir("proves"), "message proven"));
    assert!(message.contains("X-Login: relay by SCRAM-SHA-256\n"), "{message}");
    cluster.ctl.until_it_says("log session --route login.example", "AUTH SCRAM-SHA-256 ***");
    let log = cluster.ctl.says(
        "log session --route login.example",
        0,
        &["AUTH PLAIN ***", "535", "RCPT TO:<somebody@login.example>"],
    );
    cluster.ctl.says("log session --route nope", 3, &["nope"]);
    // The password as PLAIN and as LOGIN encode it.
    for hidden in ["horse", "AHJlbGF5AGhvcnNl", "aG9yc2Ug", "message logged-in"] {
        assert!(!log.contains(hidden), "{log}");
    }
    // A certificate that does not match the route: no message is sent, and the test command gives the reason.
    cluster.ctl.ok(&["route", "set", "login.example", "--tls-names", "other.example"]);
    let (code, said) = cluster.ctl.fails(&["route", "test", "a@login.example", "--connect"]);
    assert_eq!(code, 1, "{said}");
    // A message larger than the next hop's SIZE is not sent, and is returned at once.
    let small = Hop::aiosmtpd(python, &dir("small"), &["--size", "100"]);
    cluster.ctl.ok(&["route", "add", "small.example", "--to", &small.addr.to_string()]);
    send(&cluster, "too-large", "somebody@small.example");
    until(DEADLINE, "the report", || {
        let about = "Final-Recipient: rfc822; somebody@small.example";
        cluster.messages().into_iter().find(|message| message.contains(about) && message.contains("Status: 5.3.4"))
    });
}

#[test]
fn exim_takes_messages_over_tls() {
    needs!(Ability::Root, third_party("exim/exim4"));
    let cluster = TestCluster::one_node_with(EVERY_SECOND);
    let dir = cluster.path().join("hops/exim");
    let hop = Hop::exim(&dir);
    cluster.ctl.ok(&["route", "add", "exim.example", "--to", &hop.addr.to_string()]);
    for index in 0..10 {
        send(&cluster, &format!("to-exim-{index}"), "somebody@exim.example");
    }
    for index in 0..10 {
        let text = format!("message to-exim-{index}\n");
        let message = until(DEADLINE, &text, || message_in(&dir.join("mail/new"), &text));
        assert!(message.contains("with esmtps") && message.contains("(TLS1.3)"), "{message}");
    }
    // Debian's configuration refuses lines of more than 998 octets, and devices send such lines.
    let mut device = Dialog::connect("127.0.31.7".parse().unwrap(), cluster.smtp).unwrap();
    assert!(device.reply().unwrap().starts_with("220"));
    for line in ["EHLO device.example", "MAIL FROM:<scan@corp.example>", "RCPT TO:<somebody@exim.example>", "DATA"] {
        device.command(line).unwrap();
    }
    let taken = device.command(&format!("Subject: long\r\n\r\n{} to its end\r\n.", "x".repeat(3_000))).unwrap();
    assert!(taken.starts_with("250"), "{taken}");
    let long = until(DEADLINE, "the message with a long line", || message_in(&dir.join("mail/new"), "Subject: long\n"));
    assert!(long.replace("=\n", "").contains(&format!("\n{} to its end\n", "x".repeat(3_000))), "{long}");
    send(&cluster, "unknown", "nobody-here@exim.example");
    let about = "Final-Recipient: rfc822; nobody-here@exim.example";
    let report =
        until(DEADLINE, "the report", || cluster.messages().into_iter().find(|message| message.contains(about)));
    assert!(report.contains("550") && report.contains("no such user"), "{report}");
    until(DEADLINE, "the queue empties", || waiting(&cluster, "exim.example").is_empty().then_some(()));
    let filed = std::fs::read_dir(dir.join("mail/new")).unwrap().count();
    assert_eq!(filed, 11, "each message once");
}
