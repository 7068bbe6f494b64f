//! Traffic of 50 devices, with a ledger that the devices keep, and the comparison of each answer with that ledger.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::Range;

use posthouse_tests::clients::load::digest;
use posthouse_tests::clients::wire::base64;
use posthouse_tests::cluster::START;
use posthouse_tests::servers::scripted_host::ScriptedHost;
use posthouse_tests::{Ctl, TestCluster, Wire, free_port, until};
use serde_json::Value;

const FIELDS: [&str; 6] = [
    "accepted_messages",
    "accepted_messages_with_tls",
    "accepted_recipients",
    "delivered_recipients",
    "failed_recipients",
    "refusals",
];

#[derive(Default)]
pub(super) struct Ledger {
    /// [`FIELDS`] by dimension and name.
    counts: BTreeMap<&'static str, BTreeMap<String, [u64; 6]>>,
    /// By subject.
    statuses: BTreeMap<String, String>,
    connections: BTreeMap<String, u64>,
    /// Whether each subject has 220 more characters, which do not compress.
    pub(super) has_long_subjects: bool,
}

pub(super) fn json(ctl: &Ctl, line: &str) -> Value {
    serde_json::from_str(&ctl.ok(&Vec::from_iter(line.split(' ').chain(["-o", "json"])))).unwrap()
}

fn by_name<T>(list: &Value, name: &str, value: impl Fn(&Value) -> T) -> BTreeMap<String, T> {
    let items = list.as_array().unwrap();
    let found = BTreeMap::from_iter(items.iter().map(|item| (item[name].as_str().unwrap().to_owned(), value(item))));
    assert_eq!(found.len(), items.len(), "a {name} is listed twice");
    found
}

fn lengthened(subject: &str) -> String {
    let noise: String = (0..5).map(|part| base64(digest(format!("{subject} {part}").as_bytes()))).collect();
    format!("{subject}-{noise}")
}

impl Ledger {
    /// Adds a route on which the recipients `gone…` fail.
    pub(super) fn new(cluster: &TestCluster) -> Self {
        let script = |line: &str| line.starts_with("RCPT TO:<gone").then_some("550 5.1.1 no such user");
        let hop = ScriptedHost::start(SocketAddr::from(([127, 0, 0, 1], free_port())), script);
        cluster.ctl.says(&format!("route add partner.example --to {}", hop.addr), 0, &[]);
        cluster.wait_healthy();
        Self::default()
    }

    /// Each device connects to each node, and makes one attempt for each of its `rounds` there. Devices from 45 on may
    /// not relay, except the last, which logs in. Every tenth device uses TLS.
    pub(super) fn send(&mut self, cluster: &TestCluster, rounds: Range<usize>) {
        let trust = cluster.trust();
        for (device, node) in (0..50).flat_map(|device| (0..3).map(move |node| (device, node))) {
            let rounds: Vec<usize> = rounds.clone().filter(|round| (round + device) % 3 == node).collect();
            let (node, is_tls) = (&cluster.nodes[node], device % 10 == 9);
            let (network, connector, login, target) = match device {
                _ if rounds.is_empty() => continue,
                ..45 => (31, "printers", "", node.smtp),
                49 => (32, "submission", cluster.user.as_str(), node.submission),
                _ => (32, "default", "", node.smtp),
            };
            let (source, sender) =
                (format!("127.0.{network}.{}", device + 1), format!("scan{}@corp.example", device % 7));
            let mut wire = Wire::greeted(&source, target).unwrap();
            *self.connections.entry(connector.to_owned()).or_default() += 1;
            wire.expect_to("EHLO device.example", "250").unwrap();
            if is_tls {
                wire = wire.starttls(&trust).unwrap();
                wire.expect_to("EHLO device.example", "250").unwrap();
            }
            assert!(login.is_empty() || wire.auth_plain(login, &cluster.password).unwrap().starts_with("235"));
            for round in rounds {
                let (subject, fails) = (format!("m{device}-{round}"), (device + round) % 25 == 0);
                wire.expect_to(&format!("MAIL FROM:<{sender}>"), "250").unwrap();
                let counts = if connector == "default" {
                    wire.expect_to("RCPT TO:<a@partner.example>", "550").unwrap();
                    // Further refusals of one session would be delayed.
                    wire = Wire::greeted(&source, target).unwrap();
                    wire.expect_to("EHLO device.example", "250").unwrap();
                    *self.connections.entry(connector.to_owned()).or_default() += 1;
                    [0, 0, 0, 0, 0, 1]
                } else {
                    wire.expect_to("RCPT TO:<a@partner.example>", "250").unwrap();
                    let second = if fails { "gone" } else { "b" };
                    wire.expect_to(&format!("RCPT TO:<{second}-{subject}@partner.example>"), "250").unwrap();
                    wire.expect_to("DATA", "354").unwrap();
                    let subject = if self.has_long_subjects { lengthened(&subject) } else { subject };
                    wire.expect_to(&format!("Subject: {subject}\r\n\r\n."), "250").unwrap();
                    self.statuses.insert(subject, if fails { "partial" } else { "delivered" }.to_owned());
                    [1, is_tls.into(), 2, 2 - u64::from(fails), fails.into(), 0]
                };
                for (by, name) in [
                    ("device", &*source),
                    ("login", login),
                    ("connector", connector),
                    ("sender", &sender),
                    ("domain", "partner.example"),
                ] {
                    self.add(by, name, counts);
                }
                self.add("route", "partner.example", [0, 0, 0, counts[3], counts[4], 0]);
            }
        }
        until(START, "all queues are empty", || {
            (cluster.ctl.try_json(&["queue", "summary"])?["messages"] == 0).then_some(())
        });
    }

    fn add(&mut self, by: &'static str, name: &str, counts: [u64; 6]) {
        let sums = self.counts.entry(by).or_default().entry(name.to_owned()).or_default();
        sums.iter_mut().zip(counts).for_each(|(sum, count)| *sum += count);
    }

    /// The answers of tracking, devices, usage and refusals.
    fn assert_records(&self, ctl: &Ctl) {
        let traced = json(ctl, "message trace --recipient a@partner.example --limit 10000");
        assert_eq!(
            by_name(&traced["messages"], "subject", |one| one["status"].as_str().unwrap().to_owned()),
            self.statuses
        );
        assert!(traced["messages"].as_array().unwrap().iter().all(|one| {
            one["events"].as_array().unwrap().iter().filter(|event| event["recipient"] == "a@partner.example").count()
                == 1
        }));
        let sum = |days: &Value| days.as_array().unwrap().iter().map(|count| count.as_u64().unwrap()).sum::<u64>();
        let devices = by_name(&json(ctl, "device list")["devices"], "address", |one| {
            (sum(&one["sent"]), sum(&one["refused"]), one["is_refused"] == true)
        });
        let expected =
            self.counts["device"].iter().map(|(name, counts)| (name.clone(), (counts[0], counts[5], counts[5] > 0)));
        assert_eq!(devices, expected.collect());
        let refusals = by_name(
            &json(ctl, "session refused --client-ip 127.0.32.0/24 --limit 10000")["refusals"],
            "session_id",
            |_| (),
        );
        assert_eq!(refusals.len() as u64, self.counts["connector"]["default"][5]);
        let hits = by_name(&json(ctl, "connector hits")["connectors"], "name", |one| one["hits"].as_u64().unwrap());
        assert_eq!(hits["printers"], self.connections["printers"]);
        assert_eq!(json(ctl, "allowlist list printers")["entries"][0]["count"], self.connections["printers"]);
        assert_eq!(json(ctl, "credential list")["credentials"][0]["count"], self.connections["submission"]);
    }

    /// Also reports and the export. Returns the gaps of the reports, as `n1 crash`.
    pub(super) fn assert_all(&self, ctl: &Ctl) -> Vec<String> {
        self.assert_records(ctl);
        let exported = ctl.says("message export --recipient a@partner.example --since 1d", 0, &[]);
        assert_eq!(exported.matches("RECEIVE").count(), 2 * self.statuses.len(), "a row for each recipient");
        let fields = |row: &Value| FIELDS.map(|field| row[field].as_u64().unwrap());
        for (by, expected) in &self.counts {
            assert_eq!(by_name(&json(ctl, &format!("report --by {by}"))["rows"], "name", fields), *expected, "{by}");
        }
        let reports =
            ["hour", "day", "month --by device --limit 3"].map(|per| json(ctl, &format!("report --per {per}")));
        for report in &reports {
            let sums = FIELDS
                .map(|field| report["rows"].as_array().unwrap().iter().map(|row| row[field].as_u64().unwrap()).sum());
            assert_eq!([sums, fields(&report["total"])], [self.counts["domain"]["partner.example"]; 2]);
        }
        let gaps = reports[0]["gaps"].as_array().unwrap().iter();
        gaps.map(|gap| format!("{} {}", gap["node"], gap["cause"]).replace('"', "")).collect()
    }
}
