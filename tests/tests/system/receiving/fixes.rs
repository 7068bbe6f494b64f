//! Each device that fails can be found, and the fix that `session refused` prints lets it send.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::collections::BTreeSet;
use std::io::Result;

use posthouse_tests::cluster::START;
use posthouse_tests::{TestCluster, Wire, claims, repository, until};

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn failing_devices_are_found_and_mended() {
    let mut cluster = TestCluster::one_node();
    claims! {
        cluster;
        each_printed_fix_works,
        a_new_connector_takes_bursts,
        a_limit_shows_in_the_list_of_devices,
        a_client_that_leaves_inside_tls_is_listed,
    }
}

/// What a device does.
#[derive(Clone, Copy, Debug)]
struct Device {
    greeting: &'static str,
    mail: &'static str,
    rcpt: &'static str,
    /// With the end of the message; `BIG` stands for 70 KB.
    data: &'static str,
    connections: usize,
    recipients: usize,
}

const SOUND: Device = Device {
    greeting: "EHLO device.example\r\n",
    mail: "MAIL FROM:<scan@corp.example>\r\n",
    rcpt: "RCPT TO:<a@partner.example>\r\n",
    data: "Subject: x\r\n\r\nx\r\n.\r\n",
    connections: 1,
    recipients: 1,
};
const STRICT: &str = "--strict-syntax true";

/// The flags of a connector, the device that it refuses, and a part of the cause.
const CASES: &[(&str, Device, &str)] = &[
    (STRICT, Device { mail: "MAIL FROM:<ILO1.@corp.example>\r\n", ..SOUND }, "sent MAIL FROM:<ILO1.@corp.example>"),
    ("", Device { mail: "MAIL FROM:<idrac-7XK2@>\r\n", ..SOUND }, "sent MAIL FROM:<idrac-7XK2@>"),
    (STRICT, Device { mail: "MAIL FROM:<noreply@10.20.31.9>\r\n", ..SOUND }, "<noreply@10.20.31.9>"),
    (STRICT, Device { mail: "MAIL FROM:<büro@corp.example>\r\n", ..SOUND }, "<büro@corp.example>"),
    (STRICT, Device { rcpt: "RCPT TO:<taro.@far.example>\r\n", ..SOUND }, "sent RCPT TO:<taro.@far.example>"),
    ("", Device { rcpt: "RCPT TO:<anna>\r\n", ..SOUND }, "sent RCPT TO:<anna>"),
    (STRICT, Device { greeting: "EHLO Copier 3\r\n", ..SOUND }, "sent EHLO Copier 3"),
    ("--require-ehlo-domain true", Device { greeting: "EHLO printer\r\n", ..SOUND }, "sent EHLO printer"),
    (STRICT, Device { greeting: "", ..SOUND }, "MAIL: Send hello first"),
    (STRICT, Device { mail: "MAIL FROM:<scan@corp.example>\n", ..SOUND }, "CRLF"),
    ("--bare-linefeed-rejection-enabled true", Device { data: "Subject: x\n\nx\r\n.\r\n", ..SOUND }, "550 5.6.11"),
    ("--require-tls true", SOUND, "451 5.7.3"),
    ("--max-message-size 65536", Device { data: "Subject: x\r\n\r\nBIG\r\n.\r\n", ..SOUND }, "Message size"),
    ("--max-header-size 4096", Device { data: "Subject: BIG\r\n\r\nx\r\n.\r\n", ..SOUND }, "Header size"),
    ("--max-recipients-per-message 2", Device { recipients: 3, ..SOUND }, "452 4.5.3"),
    ("--max-inbound-connection 2", Device { connections: 3, ..SOUND }, "421 4.3.2"),
    ("--max-inbound-connection-per-source 2", Device { connections: 3, ..SOUND }, "per-source"),
    ("--message-rate-limit 2", Device { connections: 3, ..SOUND }, "421 4.4.2"),
    ("--reject-reserved-top-level-recipient-domains true", Device { rcpt: "RCPT TO:<a@b.test>\r\n", ..SOUND }, "5.1.4"),
    (
        "--reject-reserved-second-level-recipient-domains true",
        Device { rcpt: "RCPT TO:<a@example.com>\r\n", ..SOUND },
        "5.1.5",
    ),
    ("--reject-single-label-recipient-domains true", Device { rcpt: "RCPT TO:<a@nas>\r\n", ..SOUND }, "5.1.6"),
    ("--chunking-enabled false", Device { data: "BDAT 17 LAST\r\nSubject: x\r\n\r\nx\r\n", ..SOUND }, "CHUNKING"),
];

/// The fixes without a case, because it would have to wait.
const WITHOUT_CASE: [&str; 1] = ["--connection-timeout"];

impl Device {
    /// Ends with the first refusal.
    fn send(&self, cluster: &TestCluster, client: &str) -> Result<()> {
        let wires: Result<Vec<Wire>> = (0..self.connections).map(|_| Wire::greeted(client, cluster.smtp)).collect();
        for mut wire in wires? {
            let data = self.data.replace("BIG", &["Text of a large message."; 2800].join("\r\n "));
            let before_data = if data.starts_with("BDAT") { "" } else { "DATA\r\n" };
            let recipients = std::iter::repeat_n(self.rcpt, self.recipients);
            let lines = [self.greeting, self.mail].into_iter().chain(recipients).chain([before_data, &data]);
            for line in lines.filter(|line| !line.is_empty()) {
                wire.send(line)?;
                wire.expect(if line == "DATA\r\n" { "354" } else { "250" })?;
            }
        }
        Ok(())
    }
}

fn create(cluster: &TestCluster, name: &str, client: &str, flags: &str) {
    cluster.ctl.says(&format!("connector create {name} --from {client} --template anonymous-relay {flags}"), 0, &[]);
}

fn each_printed_fix_works(cluster: &TestCluster) {
    let ctl = &cluster.ctl;
    ctl.says("settings set postmaster=", 0, &[]);
    let mut followed = String::new();
    for (number, (flags, device, cause)) in CASES.iter().enumerate() {
        let (name, client) = (format!("case{number}"), format!("127.0.76.{}", number + 1));
        create(cluster, &name, &client, &format!("--tarpit-interval 0s {flags}"));
        assert!(device.send(cluster, &client).is_err(), "{flags} {device:?}");

        let found = ctl.until_it_says(&format!("session refused --client-ip {client} -o wide"), "Fix ");
        assert!(found.contains(cause), "no {cause:?} in:\n{found}");
        let fix = found.lines().find(|line| line.starts_with("Fix ")).unwrap();
        let fill = |word| match word {
            "NAME" => name.as_str(),
            "N" => "10",
            "ADDRESS" => "scan@corp.example",
            "DOMAIN" => "corp.example",
            word => word,
        };
        ctl.follow(&fix.split(' ').map(fill).collect::<Vec<_>>().join(" "), "connector set");
        until(START, fix, || device.send(cluster, &client).ok());
        followed.push_str(fix);
    }

    let table = std::fs::read_to_string(repository().join("node/client/src/replies.rs")).unwrap();
    let offered = table.split("connector set NAME ").skip(1).filter_map(|rest| rest.split(' ').next());
    let untried: BTreeSet<&str> = offered.filter(|flag| !followed.contains(flag)).collect();
    assert_eq!(untried, WITHOUT_CASE.into());
}

fn a_new_connector_takes_bursts(cluster: &TestCluster) {
    create(cluster, "bursts", "127.0.77.1", "");
    Device { connections: 60, ..SOUND }.send(cluster, "127.0.77.1").unwrap();
    Device { recipients: 250, ..SOUND }.send(cluster, "127.0.77.1").unwrap();
}

fn a_limit_shows_in_the_list_of_devices(cluster: &TestCluster) {
    let client = "127.0.77.3";
    create(cluster, "narrow", client, "--max-inbound-connection-per-source 2");
    assert!(Device { connections: 3, ..SOUND }.send(cluster, client).is_err());
    until(START, "a single message passes", || SOUND.send(cluster, client).ok());
    let shown = cluster.ctl.until_it_says(&format!("device show {client}"), "scan@corp.example");
    assert!(shown.contains("too many open sessions") && !shown.contains('{'), "{shown}");
    assert!(shown.lines().any(|line| line.starts_with("day") && line.matches('-').count() == 2), "{shown}");
    cluster.ctl.says(&format!("device list --state refused --client-ip {client}"), 0, &["too many open sessions"]);
}

fn a_client_that_leaves_inside_tls_is_listed(cluster: &TestCluster) {
    let before = cluster.ctl.json(&["status"])["warnings"].as_array().unwrap().len();
    for (client, greets) in [("127.0.31.90", true), ("127.0.31.91", false)] {
        let mut wire = Wire::greeted(client, cluster.smtp).unwrap();
        wire.expect_to("EHLO device.example", "250").unwrap();
        wire = wire.starttls(&cluster.trust()).unwrap();
        if greets {
            wire.expect_to("EHLO device.example", "250").unwrap();
        }
        wire.expect_to("QUIT", "221").unwrap();
    }
    let listed = cluster.ctl.until_it_says("tls check --failed", "left after the handshake");
    assert!(listed.contains("127.0.31.91") && !listed.contains("127.0.31.90"), "{listed}");
    assert!(cluster.ctl.json(&["status"])["warnings"].as_array().unwrap().len() <= before);
}
