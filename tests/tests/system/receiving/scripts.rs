//! What Postfix takes from scripts and applications arrives, with no setting.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use posthouse_tests::cluster::START;
use posthouse_tests::servers::provider::Provider;
use posthouse_tests::tools::{Clocks, JAVA_MAIL, python};
use posthouse_tests::{Proc, TestCluster, Wire, claims, free_port, needs, repository, until};

const ALERTMANAGER: &str = "/usr/bin/prometheus-alertmanager";
const LIST: [&str; 3] = ["oncall@corp.example", "gone@corp.example", "boss@corp.example"];
const MINUTE: Duration = Duration::from_secs(60);

#[test]
fn lines_may_end_with_lf_alone() {
    needs!("python3");
    let mut cluster = TestCluster::one_node();
    claims! {
        cluster;
        a_message_of_smtplib_arrives,
        a_client_that_waits_after_a_bare_dot_is_told,
        rejection_can_be_set_and_spares_quit,
    }
}

fn smtplib(cluster: &TestCluster) -> Result<(), String> {
    let script = repository().join("tests/clients/as_bytes.py");
    let output = python().arg(script).args(["127.0.31.7", &cluster.smtp.port().to_string()]).output().unwrap();
    if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into_owned()) }
}

fn a_message_of_smtplib_arrives(cluster: &TestCluster) {
    smtplib(cluster).unwrap();
    let message = cluster.message_with("Subject: as bytes\r\n");
    assert!(message.contains("\r\n\r\nfirst\r\n.\r\n.hidden\r\nlast\r\n"), "{message}");
}

fn a_client_that_waits_after_a_bare_dot_is_told(cluster: &TestCluster) {
    let send = |source: &str| {
        let mut wire = Wire::greeted(source, cluster.smtp).unwrap();
        for line in ["HELO script\n", "MAIL FROM:<cron@corp.example>\n", "RCPT TO:<a@partner.example>\n", "DATA\n"] {
            wire.send(line).unwrap();
            wire.expect(if line == "DATA\n" { "354" } else { "250" }).unwrap();
        }
        wire.send("Subject: job 17\n\ndone\n.\n").unwrap();
        wire
    };
    drop(send("127.0.31.8"));
    let said = send("127.0.31.9").until_closed(MINUTE).expect("the session ends");
    assert!(said.starts_with(b"421 4.5.2"), "{}", String::from_utf8_lossy(&said));
    for client in ["127.0.31.8", "127.0.31.9"] {
        cluster.ctl.until_it_says(&format!("session refused --client-ip {client} -o wide"), "a dot and a line feed");
    }
}

fn rejection_can_be_set_and_spares_quit(cluster: &TestCluster) {
    cluster.ctl.says("connector set printers --bare-linefeed-rejection-enabled true", 0, &[]);
    let mut check = Wire::connect("127.0.31.10".parse().unwrap(), cluster.smtp).unwrap();
    check.send("QUIT\n").unwrap();
    check.expect("220").unwrap();
    check.expect("221").unwrap();
    assert_eq!(check.until_closed(START), Some(Vec::new()));

    assert!(smtplib(cluster).unwrap_err().contains("5.6.11"));
    let refused = cluster.ctl.until_it_says("session refused -o json", "5.6.11");
    assert!(!refused.contains("127.0.31.10"), "{refused}");
}

/// One node, whose clock the test can move.
fn with_clocks() -> (TestCluster, Clocks) {
    let mut cluster = TestCluster::one_node();
    let clocks = Clocks::new(cluster.path());
    cluster.kill_node(0);
    cluster.nodes[0].under.clone_from(&clocks.under);
    cluster.restart_node(0);
    cluster.wait_healthy();
    (cluster, clocks)
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn a_session_outlasts_ten_minutes_until_a_drain() {
    let (cluster, clocks) = with_clocks();
    let mut wire = Wire::greeted("127.0.31.7", cluster.nodes[0].smtp).unwrap();
    wire.expect_to("EHLO app.example", "250").unwrap();
    for minutes in [4, 8, 12, 16] {
        clocks.move_by(Duration::ZERO, minutes * MINUTE);
        cluster.wait_healthy();
        wire.expect_to("MAIL FROM:<app@corp.example>", "250").unwrap();
        wire.expect_to("RCPT TO:<a@partner.example>", "250").unwrap();
        wire.expect_to("DATA", "354").unwrap();
        wire.expect_to("Subject: one of many\r\n\r\nx\r\n.", "250").unwrap();
    }

    cluster.ctl.says("node drain n1 --force", 0, &[]);
    let end = until(START, "the session ends", || wire.command("NOOP").ok().filter(|reply| !reply.starts_with("250")));
    assert!(end.starts_with("421 4.4.1"), "{end}");
    cluster.ctl.until_it_says("session refused --client-ip 127.0.31.7", "Many programs do not send the message again");
}

#[test]
#[ignore = "extended: starts Alertmanager and Java"]
fn a_dead_address_costs_a_list_no_message() {
    needs!(ALERTMANAGER, "java", JAVA_MAIL[0], JAVA_MAIL[1], "curl", "msmtp");
    let (cluster, clocks) = with_clocks();
    let smart_host = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let provider = Provider::start(smart_host, "250 provider.example", Duration::ZERO, |_| "250 2.0.0 OK");
    provider.has_mailbox(LIST[1], false);
    cluster.ctl.says(&format!("route add corp.example --to {smart_host}"), 0, &[]);
    let (dir, node) = (cluster.path(), cluster.nodes[0].smtp);
    let (_alertmanager, api) = alertmanager(dir, node);
    std::fs::write(dir.join("alert.txt"), "Subject: alert\n\ndisk full\n").unwrap();

    let (port, class_path) = (node.port(), JAVA_MAIL.join(":"));
    let java = repository().join("tests/clients/SendToList.java");
    let mut sent = 0;
    for minutes in [0, 6, 12] {
        clocks.move_by(Duration::ZERO, minutes * MINUTE);
        cluster.wait_healthy();
        for line in [
            format!(
                r#"curl -fsS --noproxy '*' http://{api}/api/v2/alerts --json '[{{"labels":{{"n":"{minutes}"}}}}]'"#
            ),
            format!("java -cp {class_path} '{}' {port} alert {}", java.display(), LIST.join(",")),
            format!(
                "curl -sS --noproxy '*' smtp://{node} --mail-from mon@corp.example --mail-rcpt {} --crlf -T alert.txt",
                LIST.join(" --mail-rcpt ")
            ),
            format!("msmtp --host={} --port={port} --from=mon@corp.example {} <alert.txt", node.ip(), LIST.join(" ")),
        ] {
            let output = Command::new("sh").args(["-c", &line]).current_dir(dir).output().unwrap();
            assert!(output.status.success(), "after {minutes} minutes, {line}: {output:?}");
            sent += 1;
            until(START, &format!("after {minutes} minutes, the others get the message of {line}"), || {
                let accepted = provider.accepted();
                let received =
                    |address: &str| accepted.iter().filter(|one| one.recipients.contains(&address.into())).count();
                (received(LIST[0]) == sent && received(LIST[2]) == sent).then_some(())
            });
        }
    }
    assert!(provider.accepted().iter().all(|message| !message.recipients.contains(&LIST[1].into())));
}

/// An Alertmanager that mails each alert to the list, and the address of its API.
fn alertmanager(dir: &Path, relay: SocketAddr) -> (Proc, String) {
    let config = format!(
        "route: {{receiver: list, group_by: ['...'], group_wait: 0s, group_interval: 1h}}\n\
         receivers: [{{name: list, email_configs: [{{to: '{}', from: mon@corp.example, smarthost: '{relay}', \
         require_tls: false}}]}}]\n",
        LIST.join(", ")
    );
    std::fs::write(dir.join("alertmanager.yml"), config).unwrap();
    let api = format!("127.0.0.1:{}", free_port());
    let args = [
        format!("--config.file={}/alertmanager.yml", dir.display()),
        format!("--storage.path={}/alertmanager", dir.display()),
        format!("--web.listen-address={api}"),
        "--cluster.listen-address=".to_owned(),
    ];
    let process = Proc::start("alertmanager", dir, Path::new(ALERTMANAGER), &args);
    until(START, "Alertmanager listens", || TcpStream::connect(&api).ok());
    (process, api)
}
