//! `import clients --check` names the clients of the old server that the cluster would refuse, and its commands work as
//! they are printed. Postfix writes its own log here; those of Exchange are written by hand.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::process::Command;

use base64::Engine as _;
use posthouse_tests::cluster::START;
use posthouse_tests::faults::netns::Lab;
use posthouse_tests::servers::postfix::Postfix;
use posthouse_tests::{Ability, NextHop, TestCluster, Trust, Wire, needs, repository, until};
use serde_json::{Value, json};

const PASSWORD: &str = "the password of the old server";

/// Runs the printed commands in a shell, and checks again until there are none. Returns all that were run.
fn follow_advice(cluster: &TestCluster, arguments: &str) -> String {
    let mut followed = String::new();
    for _ in 0..5 {
        let (_, text) = cluster.ctl.line(&format!("import clients {arguments} --check"));
        assert!(text.contains("Nothing was changed"), "{text}");
        let lines = text.lines().filter(|line| line.contains("posthousectl "));
        let commands: String = lines.map(|line| format!("{}\n", line.trim())).collect();
        if commands.is_empty() {
            return followed;
        }
        for file in commands.split_whitespace().filter(|word| word.ends_with(".password")) {
            std::fs::write(cluster.path().join(file), PASSWORD).unwrap();
        }
        let (code, said) = in_shell(cluster, &commands);
        assert_eq!(code, 0, "{commands}{said}");
        followed += &commands;
    }
    panic!("these commands do not help:\n{followed}");
}

/// Runs commands in the cluster's folder until one fails. Returns its exit code, and all output.
fn in_shell(cluster: &TestCluster, commands: &str) -> (i32, String) {
    let ctl = cluster.ctl.command(&[]);
    let program = std::iter::once(ctl.get_program()).chain(ctl.get_args());
    let program: Vec<_> = program.map(|word| format!("'{}'", word.display())).collect();
    let script = format!("exec 2>&1; posthousectl() {{ {} \"$@\"; }}\n{commands}", program.join(" "));
    let ran = Command::new("sh").args(["-ec", &script]).current_dir(cluster.path()).output().unwrap();
    (ran.status.code().unwrap(), String::from_utf8_lossy(&ran.stdout).into_owned())
}

/// The clients with this verdict.
fn with_verdict(cluster: &TestCluster, arguments: &str, verdict: &str) -> String {
    let (_, text) = cluster.ctl.line(&format!("import clients {arguments} --check -o json"));
    let report: Value = serde_json::from_str(&text).expect(&text);
    let clients = report["clients"].as_array().unwrap().iter().filter(|client| client["verdict"] == verdict);
    clients.map(|client| client["address"].as_str().unwrap()).collect::<Vec<_>>().join(" ")
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn advice_for_clients_of_exchange_works() {
    let cluster = TestCluster::one_node();
    // With two relay connectors, `explain` has no command without a placeholder.
    cluster.ctl.says("connector create apps --template anonymous-relay --from 10.99.0.1", 0, &[]);
    let logs = repository().join("ctl/tests/import/logs");
    let logs = format!("{0}/ex01 {0}/ex02", logs.display());
    let check = format!("import clients {logs} --check");
    let ways_out = ["CORP\\reports logs in with NTLM", "basic authentication", "send without a login", "directory add"];
    cluster.ctl.says(&check, 1, &ways_out);
    cluster.ctl.says(&format!("{check} --connector apps"), 1, &["allowlist add apps 10.20.31.7\n"]);
    cluster.ctl.says(&format!("{check} --connector default"), 2, &["does not relay"]);
    assert_eq!(with_verdict(&cluster, &logs, "accepted"), "203.0.113.9");

    let followed = follow_advice(&cluster, &logs);
    for once in [
        "create 'CORP\\erp' --password-file corp_erp.password --sender erp@corp.example --sender invoices@corp.example\n",
        "--max-message-size",
        "connector create old-clients --template",
    ] {
        assert_eq!(followed.matches(once).count(), 1, "{once} in {followed}");
    }
    assert!(
        followed.contains("--from 10.20.31.9 --old-tls\n") && followed.contains("--auth unchecked\n"),
        "{followed}"
    );
    // The balancer and a server on the Internet get no command. Clients that log in need no range.
    assert_eq!(with_verdict(&cluster, &logs, "refused"), "10.40.0.1 203.0.113.10");
    assert_eq!(with_verdict(&cluster, &logs, "unknown"), "10.30.4.30");
    assert_eq!(cluster.ctl.ok(&["allowlist", "list", "old-clients", "-o", "name"]), "10.20.31.7\n");
    assert_eq!(cluster.ctl.ok(&["allowlist", "list", "old-clients-unchecked", "-o", "name"]), "10.30.4.20\n");
    let followed = follow_advice(&cluster, &format!("{logs} --domain branch.example"));
    assert_eq!(followed, "posthousectl domain add branch.example\n");
    cluster.ctl.says("connector set default-old-tls --tls off", 0, &[]);
    assert!(!follow_advice(&cluster, &logs).contains("--tls"));
    cluster.ctl.says(&format!("{check} --settled 10.40.0.1,203.0.113.10,10.30.4.30"), 0, &["offers no TLS", "SETTLED"]);
}

/// Address, whether it uses TLS, its login, and its recipients.
type Sending = (&'static str, bool, &'static str, &'static [&'static str]);

const DEVICES: [Sending; 4] = [
    ("127.80.0.1", false, "", &["boss@corp.example", "a@partner.example"]),
    ("127.80.0.1", false, "", &["b@partner.example"]),
    ("127.80.0.2", true, "", &["boss@corp.example"]),
    ("127.80.0.3", true, "CORP\\erp", &["a@partner.example"]),
];

fn send((source, has_tls, login, recipients): Sending, target: SocketAddr, trust: &Trust) -> std::io::Result<()> {
    let mut wire = Wire::greeted(source, target)?;
    wire.expect_to("EHLO device.example", "250")?;
    if has_tls {
        wire = wire.starttls(trust)?;
        wire.expect_to("EHLO device.example", "250")?;
    }
    if !login.is_empty() && !wire.auth_plain(login, PASSWORD)?.starts_with("235") {
        return Err(std::io::Error::other("the login failed"));
    }
    wire.expect_to("MAIL FROM:<scan@corp.example>", "250")?;
    for recipient in recipients {
        wire.expect_to(&format!("RCPT TO:<{recipient}>"), "250")?;
    }
    wire.expect_to("DATA", "354")?;
    wire.expect_to("Subject: scan\r\n\r\n.", "250")?;
    wire.command("QUIT").map(drop)
}

/// Whether each recipient was tried, and any of them twice. Postfix puts a message off for a minute if its last attempt
/// still holds the file ("skipped, still being delivered").
fn has_a_retry(log: &str) -> bool {
    let attempts: Vec<_> =
        log.lines().filter_map(|line| Some(line.split_once("]: ")?.1.split_once(", relay=")?.0)).collect();
    let recipients: usize = DEVICES.iter().map(|(.., recipients)| recipients.len()).sum();
    attempts.iter().collect::<BTreeSet<_>>().len() == recipients && attempts.len() > recipients
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn clients_in_the_log_of_postfix_can_move() {
    needs!(Ability::Networks, "unshare", "openssl", Postfix::program());
    let (mut lab, tables) = (Lab::new(), tempfile::tempdir().unwrap());
    let netns = lab.host("old", &[Ipv4Addr::new(10, 0, 0, 5)]);
    let (cluster, trust) = (TestCluster::one_node(), certificate(tables.path()));
    let logins = lab.at("old", || TcpListener::bind("127.0.0.1:12345").unwrap());
    std::thread::spawn(move || accept_logins(&logins));
    let old: SocketAddr = (Ipv4Addr::LOCALHOST, 25).into();
    // The lines about TLS differ with the level.
    for (level, version) in [(0, "yes"), (1, "1.3")] {
        let postfix = Postfix::start(&netns, old, &format!("{MAIN_CF}smtpd_tls_loglevel = {level}\n"), tables.path());
        lab.at("old", || {
            DEVICES.into_iter().for_each(|device| send(device, old, &trust).unwrap());
            assert!(send(("127.81.0.1", false, "", &["a@partner.example"]), old, &trust).is_err());
        });
        let log = until(START, "Postfix has tried a message again", || {
            Some(postfix.log()).filter(|log| has_a_retry(log) && log.matches(" quit=1").count() == DEVICES.len())
        });
        let path = cluster.path().join("mail.log");
        std::fs::write(&path, &log).unwrap();
        let report = cluster.ctl.json(&["import", "clients", path.to_str().unwrap(), "--domain", "corp.example"]);
        let fields = ["address", "messages", "recipients_inside", "recipients_outside", "logins", "mechanisms", "tls"];
        let rows: Vec<_> =
            report["clients"].as_array().unwrap().iter().map(|row| fields.map(|field| &row[field])).collect();
        let expected = json!([
            ["127.80.0.1", 2, 1, 2, ["none"], [], ["no"]],
            ["127.80.0.2", 1, 1, 0, ["none"], [], [version]],
            ["127.80.0.3", 1, 0, 1, ["CORP\\erp"], ["PLAIN"], [version]],
        ]);
        assert_eq!(json!(rows), expected, "{log}");
    }

    let _filter = lab.at("old", || NextHop::start((Ipv4Addr::LOCALHOST, 2527).into()));
    let postfix =
        Postfix::start(&netns, old, &format!("{MAIN_CF}smtpd_proxy_filter = 127.0.0.1:2527\n"), tables.path());
    lab.at("old", || send(DEVICES[1], old, &trust).unwrap());
    let log = until(START, "its log", || Some(postfix.log()).filter(|log| log.contains(" quit=1")));
    assert_eq!(with_verdict(&cluster, &super::file(&cluster, "filtered.log", &log), "refused"), "127.80.0.1", "{log}");

    let log = cluster.path().join("mail.log").display().to_string();
    let moves = || DEVICES.map(|device| send(device, cluster.smtp, &cluster.trust()).is_ok());
    assert_eq!(with_verdict(&cluster, &log, "refused"), "127.80.0.1 127.80.0.3");
    assert_eq!(moves(), [false, false, true, false]);
    follow_advice(&cluster, &log);
    cluster.ctl.says(&format!("import clients {log} --check"), 0, &["3 accepted, 0 refused"]);
    assert_eq!(moves(), [true; 4]);
}

#[test]
#[ignore = "extended: starts Postfix"]
fn the_forecast_reads_the_ciphers_of_postfix() {
    needs!(Ability::Networks, "unshare", "openssl", "swaks", Postfix::program());
    let (mut lab, tables) = (Lab::new(), tempfile::tempdir().unwrap());
    let netns = lab.host("old", &[Ipv4Addr::new(10, 0, 0, 5)]);
    certificate(tables.path());
    let old: SocketAddr = (Ipv4Addr::LOCALHOST, 25).into();
    let main_cf = MAIN_CF.replace("sasl_auth_enable = yes", "tls_loglevel = 1");
    let postfix = Postfix::start(&netns, old, &main_cf, tables.path());
    let sources = ["127.80.0.4", "127.80.0.5", "127.80.0.6"];
    let ciphers = ["AES128-SHA256", "ECDHE-RSA-AES256-SHA384", "ECDHE-RSA-AES128-GCM-SHA256"];
    let sends = |server: SocketAddr| -> [bool; 3] {
        std::array::from_fn(|at| {
            let mut swaks = Command::new("swaks");
            swaks.args(["--server", &server.to_string(), "--local-interface", sources[at], "--helo", "device.example"]);
            swaks.args(["--from", "scan@corp.example", "--to", "a@partner.example", "--tls"]);
            swaks.args(["--tls-protocol", "tlsv1_2", "--tls-cipher", ciphers[at]]).output().unwrap().status.success()
        })
    };
    assert_eq!(lab.at("old", || sends(old)), [true; 3]);
    let log = until(START, "its log", || Some(postfix.log()).filter(|log| log.matches("(queue active)").count() >= 3));

    let cluster = TestCluster::one_node();
    let log = super::file(&cluster, "mail.log", &log);
    // Each is listed by itself, so the first must leave its connector, and the last must not.
    cluster.ctl.says("connector create scanners --relay external --from 127.80.0.4,127.80.0.5", 0, &[]);
    cluster.ctl.says("allowlist add printers 127.80.0.6", 0, &[]);
    assert_eq!(sends(cluster.smtp), [false, false, true]);
    assert_eq!(with_verdict(&cluster, &log, "unknown"), "127.80.0.4 127.80.0.5");
    follow_advice(&cluster, &log);
    cluster.ctl.says(&format!("import clients {log} --check"), 0, &["3 accepted"]);
    assert_eq!(sends(cluster.smtp), [true; 3]);
}

/// The smart host does not exist, so mail for other domains stays in the queue and is tried every two seconds.
const MAIN_CF: &str = "\
mynetworks = 127.80.0.0/24
mydestination = corp.example
relayhost = [127.0.0.1]:2526
queue_run_delay = 1s
minimal_backoff_time = 2s
maximal_backoff_time = 2s
smtpd_tls_security_level = may
smtpd_tls_chain_files = /etc/postfix/key.pem, /etc/postfix/certificate.pem
smtpd_sasl_auth_enable = yes
smtpd_sasl_type = dovecot
smtpd_sasl_path = inet:127.0.0.1:12345
";

fn certificate(dir: &Path) -> Trust {
    let arguments = "req -x509 -newkey rsa:2048 -nodes -subj /CN=localhost -addext subjectAltName=DNS:localhost \
                     -addext basicConstraints=critical,CA:FALSE -keyout key.pem -out certificate.pem";
    assert!(
        Command::new("openssl").args(arguments.split_whitespace()).current_dir(dir).output().unwrap().status.success()
    );
    Trust::of(&dir.join("certificate.pem"))
}

/// Stands in for Dovecot, which Postfix asks about passwords. Every password is right.
fn accept_logins(listener: &TcpListener) {
    for stream in listener.incoming().map_while(Result::ok) {
        std::thread::spawn(move || -> std::io::Result<()> {
            (&stream).write_all(b"VERSION\t1\t2\nMECH\tPLAIN\tplaintext\nSPID\t1\nCUID\t1\nDONE\n")?;
            for line in BufReader::new(&stream).lines() {
                let line = line?;
                let Some((request, response)) = line.split_once("\tresp=") else { continue };
                let response =
                    String::from_utf8(base64::engine::general_purpose::STANDARD.decode(response).unwrap()).unwrap();
                let (id, user) = (request.split('\t').nth(1).unwrap(), response.split('\0').nth(1).unwrap());
                (&stream).write_all(format!("OK\t{id}\tuser={user}\n").as_bytes())?;
            }
            Ok(())
        });
    }
}
