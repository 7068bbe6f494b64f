//! The data of each release opens, and what the previous release offered still works.
//! See `tests/released/README.md`.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command;

use aws_lc_rs::digest::{SHA256, digest};
use jiff::Timestamp;
use posthouse_tests::cluster::{START, is_report, lock_fixed_ports};
use posthouse_tests::released::{previous_version, released_file, time_of};
use posthouse_tests::scratch::spare_ballast;
use posthouse_tests::servers::alert_receiver::AlertReceiver;
use posthouse_tests::servers::http_proxy::HttpProxy;
use posthouse_tests::servers::tls_server::TlsServer;
use posthouse_tests::tools::at_time;
use posthouse_tests::{Ctl, Device, Harm, Outcome, Proc, Scratch, Trust, Wire, binary, needs, until};
use serde_json::{Value, json};

use super::released_breaks::is_break;

#[test]
fn data_of_0_1_0_opens_whole() {
    needs!("zstd");
    let mut cluster = Released::unpack("0.1.0");
    cluster.start_unchanged();
    cluster.both_passwords_log_in();
    cluster.messages_leave_once();
    cluster.stop();
}

#[test]
#[ignore = "full: CI has copies_of_0_2_0_are_taken_over, and the data of the other releases"]
fn data_of_0_2_0_opens_whole() {
    needs!("zstd");
    let mut cluster = Released::unpack("0.2.0");
    cluster.start_unchanged();
    cluster.both_passwords_log_in();
    cluster.user_and_token_are_viewers();
    cluster.exported_files_differ_only_in_two_defaults();
    cluster.messages_leave_once();
    cluster.stop();
    cluster.backup_restores();
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn data_of_0_3_0_opens_whole() {
    needs!("zstd");
    let mut cluster = Released::unpack("0.3.0");
    cluster.start_unchanged();
    cluster.both_passwords_log_in();
    cluster.logs_in("mfp", "Kept.Directory.Password.1");
    cluster.user_and_token_are_viewers();
    cluster.exported_files_differ_only_in_two_defaults();
    cluster.features_of_0_4_0_wait_for_their_level();
    cluster.held_and_failed_messages_leave_unchanged(26);
    cluster.stop();
    cluster.backup_restores();
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn data_of_0_4_0_opens_whole() {
    needs!("zstd");
    let mut cluster = Released::unpack("0.4.0");
    cluster.start_unchanged();
    cluster.losses_are_open(&["n2"]);
    cluster.both_passwords_log_in();
    cluster.logs_in("mfp", "Kept.Directory.Password.1");
    cluster.user_and_token_are_viewers();
    cluster.exported_files_differ_only_in_two_defaults();
    cluster.held_and_failed_messages_leave_unchanged(31);
    cluster.stop();
    cluster.backup_restores();
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn data_of_0_5_0_opens_whole() {
    needs!("zstd", "curl");
    let mut cluster = Released::unpack("0.5.0");
    let alerts = cluster.receive_alerts();
    cluster.start_unchanged();
    cluster.losses_are_open(&["n2", "n3"]);
    cluster.both_passwords_log_in();
    cluster.logs_in("mfp", "Kept.Directory.Password.1");
    cluster.user_and_token_are_viewers();
    cluster.exported_files_differ_only_in_two_defaults();
    cluster.line_feeds_are_repaired_before_level_6();
    cluster.offers_what_it_did();
    until(START, "the alert that n1 has sent without a leader ends", || alerts.alerts("no_leader:n1", "ended").pop());

    let _remembered = cluster.sink("sink-named", "127.0.65.22:29526", "maildir");
    cluster.held_and_failed_messages_leave_unchanged(35);
    cluster.stop();
    cluster.backup_restores();
}

/// `n1` has queued the copies of the other nodes, by `node deliver-alone --with-copies`.
#[test]
#[ignore = "extended: a quick test covers its subject"]
fn a_lone_node_of_0_5_0_keeps_its_queue() {
    needs!("zstd");
    let mut cluster = Released::unpack("0.5.0");
    std::fs::remove_dir_all(cluster.path("n1")).unwrap();
    cluster.extract("alone.tar.zst", &["n1/node.toml"]);
    cluster.start(&["n1"]);
    let list = ["queue", "list", "--endpoint", "127.0.0.1:27101"];
    let then = cluster.expected("queue_list");
    let count = |answer: &Value| answer["messages"].as_array().map(Vec::len);
    let now =
        until(START, "n1 lists its queue", || cluster.ctl.try_json(&list).filter(|now| count(now) == count(&then)));
    let without_lease = |mut answer: Value| {
        for message in answer["messages"].as_array_mut().unwrap() {
            message["awaits_quorum"].take();
        }
        answer["messages"].take()
    };
    // The order to deliver alone ends with the process.
    assert_kept(&without_lease(now), &without_lease(then), "queue_list.messages", time_of("0.5.0"));
    cluster.stop();
}

/// `n2` has 15 of the 16 messages, and `n1` has their copies.
#[test]
#[ignore = "extended: a quick test covers its subject"]
fn copies_of_0_2_0_are_taken_over() {
    needs!("zstd");
    let mut cluster = Released::unpack("0.2.0");
    cluster.start(&["n1", "n3"]);
    let _sink = cluster.deliver_queue();
    cluster.start(&["n2"]);
    cluster.wait_ready(3);
    cluster.assert_delivered_once(&queued_ids());
}

#[test]
fn released_flags_of_posthouse_are_accepted() {
    let list = std::fs::read_to_string(released_file(previous_version(), "posthouse.txt")).unwrap();
    for line in list.lines() {
        let mut words = line.split(' ');
        let command = words.next().unwrap();
        for flag in words.filter(|word| word.starts_with("--")) {
            // Always refused, for the second flag or for a missing value of the first, so that no process starts.
            let output = Command::new(binary("posthouse")).args([command, flag, "--no-such-flag"]).output().unwrap();
            let text = String::from_utf8(output.stderr).unwrap();
            assert!(!output.status.success() && !text.contains(&format!("'{flag}' found")), "{command} {flag}: {text}");
        }
    }
}

/// The cluster of a released version, run by the programs of this build. It keeps its ports, which are in its state.
pub(super) struct Released {
    version: &'static str,
    nodes: Vec<Proc>,
    pub(super) ctl: Ctl,
    /// The words before each program, which set its clock.
    under: Vec<String>,
    dir: Scratch,
    /// The last field, so that the processes end before the next test starts its own.
    _ports: File,
}

impl Released {
    pub(super) fn unpack(version: &'static str) -> Self {
        let ports = lock_fixed_ports();
        let dir = Scratch::in_memory();
        let under = at_time(dir.path(), time_of(version));
        let contexts = dir.path().join("ctl").display().to_string();
        let ctl = Ctl::new(&["--config-dir", &contexts, "--context", "quickstart"]).under(under.clone());
        let cluster = Self { version, nodes: Vec::new(), ctl, under, dir, _ports: ports };
        cluster.extract("cluster.tar.zst", &["n1/node.toml", "n2/node.toml", "n3/node.toml", "front/front.toml"]);
        cluster
    }

    /// Unpacks an archive, and adapts its node and front `files`.
    fn extract(&self, archive: &str, files: &[&str]) {
        let root = self.dir.path().to_str().unwrap();
        let archive = released_file(self.version, archive);
        assert!(Command::new("tar").arg("-xf").arg(archive).args(["-C", root]).status().unwrap().success());
        for name in files {
            let file = self.path(name);
            let mut text = std::fs::read_to_string(&file).unwrap().replace("/srv/posthouse", root);
            if name.ends_with("node.toml") {
                text += OLD_MESSAGES;
            }
            std::fs::write(file, text).unwrap();
        }
    }

    /// A file beside the archive.
    pub(super) fn list(&self, name: &str) -> String {
        std::fs::read_to_string(released_file(self.version, name)).unwrap()
    }

    pub(super) fn path(&self, name: &str) -> String {
        self.dir.path().join(name).display().to_string()
    }

    pub(super) fn run(&self, name: &str, args: &[&str]) -> Proc {
        let program = binary("posthouse").display().to_string();
        let mut words = [&self.under[..], &[program]].concat();
        words.extend(args.iter().map(|&word| word.to_owned()));
        Proc::start(name, self.dir.path(), words[0].as_ref(), &words[1..])
    }

    fn sink(&self, name: &str, address: &str, maildir: &str) -> Proc {
        self.run(name, &["sink", "--listen", address, "--maildir", &self.path(maildir)])
    }

    pub(super) fn start(&mut self, names: &[&str]) {
        for name in names {
            spare_ballast(&self.dir.path().join(name).join("data"));
            let node = self.run(name, &["node", "--config", &self.path(&format!("{name}/node.toml"))]);
            self.nodes.push(node);
        }
    }

    pub(super) fn stop(&mut self) {
        for mut node in self.nodes.drain(..) {
            assert_eq!(node.terminate(), Some(0), "{}", node.name);
        }
    }

    fn wait_ready(&self, count: usize) {
        until(START, "the members are ready and have the same state", || {
            let status = self.ctl.try_json(&["cluster", "status"])?;
            let members = status["members"].as_array()?;
            let is_ready = |member: &Value| member["ready"] == true || member["state"] == "draining";
            let agree = members.iter().all(|member| is_ready(member) && member["digest"] == members[0]["digest"]);
            (status["leader"].is_string() && members.len() == count && agree).then_some(())
        });
    }

    /// Starts all nodes, and compares their answers with every file in `expected/`.
    fn start_unchanged(&mut self) {
        self.start(&["n1", "n2", "n3"]);
        self.wait_ready(3);
        until(START, "every node has its lease", || {
            let listed = self.ctl.try_json(&["queue", "list"])?;
            let waits = listed["messages"].as_array()?.iter().any(|message| message["awaits_quorum"] == true);
            (!waits && !listed["mail_risks"].to_string().contains("waits_for_quorum")).then_some(())
        });
        until(START, "all nodes have sent their records", || {
            let devices = self.ctl.try_json(&["device", "list"])?;
            let is_fetching = devices["gaps"].as_array()?.iter().any(|gap| gap["cause"] == "fetching");
            (devices["unreachable"] == json!([]) && !is_fetching).then_some(())
        });
        let files: Vec<_> =
            std::fs::read_dir(self.path("expected")).unwrap().map(|file| file.unwrap().path()).collect();
        assert!(files.len() >= 18, "{files:?}");
        for file in files {
            self.assert_answer(file.file_stem().unwrap().to_str().unwrap());
        }
    }

    fn expected(&self, name: &str) -> Value {
        serde_json::from_slice(&std::fs::read(self.path(&format!("expected/{name}.json"))).unwrap()).unwrap()
    }

    /// Runs the command that a file in `expected/` is named after, and compares the answer with the file.
    fn assert_answer(&self, name: &str) {
        let then = self.expected(name);
        if name == "history_list" {
            // Nodes have announced their new version since the release.
            let now = self.ctl.json(&["history", "list", "--limit", "1000"]);
            let (now, old) = (now["records"].as_array().unwrap(), then["records"].as_array().unwrap());
            for (now, then) in now[now.len() - old.len()..].iter().zip(old) {
                for (name, value) in then.as_object().unwrap() {
                    // The state keeps this word of 0.1.0, and answers have the present one.
                    assert_eq!(now[name].to_string(), value.to_string().replace(" letters", " messages"), "{now:#}");
                }
            }
            return;
        }
        let words: Vec<&str> = name.split('_').map(|word| if word == "1h" { "30000d" } else { word }).collect();
        assert_kept(&self.ctl.json(&words), &then, name, time_of(self.version));
    }

    /// The nodes of 0.5.0 cannot store these settings, and a stored connector needs none to repair line ends.
    fn line_feeds_are_repaired_before_level_6(&self) {
        for setting in ["--bare-linefeed-rejection-enabled true", "--connection-timeout 10m"] {
            self.ctl.says(&format!("connector set printers {setting}"), 1, &["cluster upgrade finish"]);
        }
        let mut wire = Wire::greeted("127.0.0.1", SUBMISSION).unwrap();
        wire.send("EHLO script.example\n").unwrap();
        wire.expect("250").unwrap();
    }

    fn both_passwords_log_in(&self) {
        self.logs_in("app@corp.example", "Kept.Password.1");
        self.logs_in("app@corp.example", "Kept.Password.2");
    }

    fn logs_in(&self, user: &str, password: &str) {
        let trust = Trust::of(&self.dir.path().join("ca.pem")).at(time_of(self.version));
        let mut wire = until(START, "TLS begins", || {
            let mut wire = Wire::greeted("127.0.0.1", SUBMISSION).ok()?;
            wire.expect_to("EHLO app.example", "250").ok()?;
            wire.starttls(&trust).ok()
        });
        wire.expect_to("EHLO app.example", "250").unwrap();
        let reply = wire.auth_plain(user, password).unwrap();
        assert!(reply.starts_with("235"), "{user}, {password}: {reply}");
    }

    fn user_and_token_are_viewers(&self) {
        for name in ["helpdesk", "monitoring"] {
            let ctl = Ctl::new(&["--config-dir", &self.path(name)]).under(self.under.clone());
            ctl.ok(&["context", "add", name, "--from-file", &self.path(&format!("{name}.toml"))]);
            let domains = ctl.ok(&["--context", name, "domain", "list"]);
            assert!(domains.contains("partner-inside.example"), "{name}: {domains}");
            let (code, said) = ctl.fails(&["--context", name, "domain", "add", "viewer.example"]);
            assert_eq!(code, 4, "{name}: {said}");
        }
    }

    fn exported_files_differ_only_in_two_defaults(&self) {
        let files = self.path("export.d");
        let output = self.ctl.run(&["diff", "--file", &files, "--prune", "-o", "json"]);
        let diff: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert!(diff["refused"].as_array().unwrap().is_empty(), "{diff:#}");
        let mut differences = BTreeSet::new();
        for object in diff["objects"].as_array().unwrap() {
            assert_eq!(object["change"], "changed", "{object:#}");
            let line = |one: &Value| format!("{} {} {}", one["field"], one["before"], one["after"]);
            differences.extend(object["fields"].as_array().unwrap().iter().map(|one| line(one).replace('"', "")));
        }
        // Stored connectors keep the limits that their files leave out. The changelog of 0.6.0 has the step.
        let expected = ["max_inbound_connection_per_source 20 100", "max_recipients_per_message 200 1000"];
        assert_eq!(Vec::from_iter(differences), expected);
    }

    /// Also sends a new message through the front.
    fn messages_leave_once(&self) {
        let _front = self.run("front", &["front", "--config", &self.path("front/front.toml")]);
        let _sink = self.deliver_queue();
        let outcome = until(START, "the front has a node", || {
            let outcome = Device::new("127.0.31.7", FRONT).send("today", "x@partner.example");
            (!matches!(outcome, Outcome::NoBanner(_))).then_some(outcome)
        });
        assert!(matches!(outcome, Outcome::Promised(_)), "{outcome:?}");
        self.assert_delivered_once(&[queued_ids(), vec!["<today@device.example>".to_owned()]].concat());
    }

    /// Makes what nodes keep only in memory: a front's report, a counted quota, the size limit of a next hop, and a
    /// session. Returns the front and the session.
    fn make_traffic(&self) -> (Proc, Wire) {
        let front = self.run("front", &["front", "--config", &self.path("front/front.toml")]);
        let _sink = self.sink("sink", SINK, "traffic");
        let session = until(START, "the front has a node", || Wire::greeted("127.0.31.7", FRONT).ok());
        until(START, "the sink listens", || std::net::TcpStream::connect(SINK).ok());
        let outcome = Device::new("127.0.43.5", FRONT).send("traffic", "x@partner.example");
        assert!(matches!(outcome, Outcome::Promised(_)), "{outcome:?}");
        until(START, "the message is delivered", || {
            let trace = ["message", "trace", "--message-id", "<traffic@device.example>"];
            (self.ctl.try_json(&trace)?["messages"][0]["status"] == "delivered").then_some(())
        });
        until(START, "n1 has the front's report", || {
            let fronts = self.ctl.try_json(&["front", "list", "--endpoint", "127.0.0.1:27101"])?;
            fronts["fronts"][0]["report"]["backends"][0].is_object().then_some(())
        });
        (front, session)
    }

    /// Calls, addresses, metrics and columns, for the previous release.
    fn offers_what_it_did(&self) {
        assert_eq!(self.version, previous_version());
        self.calls_take_their_fields();
        self.description_has_its_parts();

        let traffic = self.make_traffic();
        self.calls_answer_with_their_fields();
        self.csv_columns_have_their_places();
        self.metrics_have_their_types_and_labels();
        drop(traffic);

        self.console_addresses_answer();
    }

    /// Starts the receiver of the alert `ops`, behind the cluster's proxy.
    fn receive_alerts(&self) -> AlertReceiver {
        let pem = self.dir.path().join("servers/server.pem");
        let tls = TlsServer::of(pem.clone(), pem);
        let receiver = AlertReceiver::start_with_path("127.0.0.1:0", "/hook/Kept.Alert.Secret.1", &tls);
        let proxy = HttpProxy::start_at(local(29_128));
        proxy.require("relay", "Kept.Proxy.Password.1");
        proxy.lead_to(receiver.addr());
        receiver
    }

    fn losses_are_open(&self, nodes: &[&str]) {
        let said = self.ctl.says("status --strict", 1, &[]);
        for node in ["n1", "n2", "n3"] {
            assert_eq!(said.contains(&format!("accept-loss {node}")), nodes.contains(&node), "{node}: {said}");
        }
    }

    fn features_of_0_4_0_wait_for_their_level(&self) {
        for unknown_to_old_nodes in [
            "message resend --status kept --deliver-to a@corp.example --all --yes",
            "message purge --domain other.example --yes",
            "queue delete --subject other --yes",
            "alias add noreply@corp.example --discard",
            "route set refusing.example --hide-client",
            "settings set plus_addressing=on",
        ] {
            self.ctl.says(unknown_to_old_nodes, 1, &["cluster upgrade finish"]);
        }
    }

    /// Sends the `count` messages that are queued, held or kept to the sink, and compares their bodies with
    /// `messages.txt`.
    fn held_and_failed_messages_leave_unchanged(&self, count: usize) {
        let list = std::fs::read_to_string(self.path("messages.txt")).unwrap();
        let mut hashes: BTreeMap<&str, &str> = list.lines().map(|line| line.split_once(' ').unwrap()).collect();
        hashes.retain(|id, _| ["<queued-", "<held-", "<failed-"].iter().any(|state| id.starts_with(state)));
        assert_eq!(hashes.len(), count);

        let rule = self.ctl.ok(&["queue", "rules", "list", "-o", "name"]);
        self.ctl.ok(&["queue", "rules", "cancel", rule.trim()]);
        self.ctl.ok(&["queue", "release", "--all", "--yes"]);
        self.ctl.ok(&["route", "set", "refusing.example", "--to", SINK]);
        let _sink = self.deliver_queue();
        self.ctl.ok(&["message", "resend", "--status", "kept", "--since", "1h", "--yes"]);
        self.assert_delivered_once(&hashes.keys().map(|&id| id.to_owned()).collect::<Vec<_>>());
        for (id, message) in self.delivered() {
            let mut body = message.split_once("\r\n\r\n").unwrap().1.to_owned();
            if id == "<queued-long-line@kept.example>" {
                assert!(message.contains("Content-Transfer-Encoding: quoted-printable"), "{message}");
                body = from_quoted_printable(&body);
            }
            let hash: String =
                digest(&SHA256, body.as_bytes()).as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
            Harm::Altered.rule_out(|| assert_eq!(hash, hashes[id.as_str()], "{id}"));
        }
    }

    /// Starts the sink and waits until it has the queued messages. The rule that held three of them has expired, so
    /// the sink must not run before the queue has been compared.
    fn deliver_queue(&self) -> Proc {
        let sink = self.sink("sink", SINK, "maildir");
        let route = ["route", "set", "waiting.example", "--to", SINK, "--no-wait"];
        until(START, "the route leads to the sink", || self.ctl.run(&route).status.success().then_some(()));
        Harm::Lost.rule_out(|| {
            until(START, "the queued messages arrive", || {
                self.ctl.run(&["queue", "retry", "--all"]);
                let arrived = self.arrived();
                queued_ids().iter().all(|id| arrived.contains_key(id)).then_some(())
            });
        });
        sink
    }

    /// Waits until no node has a message left, and checks that the sink has each of these once, and no other.
    fn assert_delivered_once(&self, ids: &[String]) {
        until(START, "all queues are empty", || {
            self.ctl.run(&["queue", "retry", "--all"]);
            let (summary, status) = (self.ctl.try_json(&["queue", "summary"])?, self.ctl.try_json(&["status"])?);
            let is_empty = summary["messages"] == 0 && summary["unreachable"] == json!([]);
            (is_empty && status["takeovers"] == json!([])).then_some(())
        });
        let arrived = self.arrived();
        Harm::Lost.rule_out(|| assert!(ids.iter().all(|id| arrived.contains_key(id)), "{arrived:?}"));
        Harm::Repeated.rule_out(|| assert_eq!(arrived, ids.iter().map(|id| (id.clone(), 1)).collect()));
    }

    /// How often the sink has each `Message-ID`.
    fn arrived(&self) -> BTreeMap<String, usize> {
        let mut counts = BTreeMap::new();
        self.delivered().for_each(|(id, _)| *counts.entry(id).or_default() += 1);
        counts
    }

    /// The messages in the sink that are not reports, each with its `Message-ID`.
    fn delivered(&self) -> impl Iterator<Item = (String, String)> {
        let files = std::fs::read_dir(self.path("maildir/new")).into_iter().flatten();
        files.filter_map(|file| {
            let message = std::fs::read_to_string(file.unwrap().path()).unwrap();
            let header: Vec<&str> = message.lines().take_while(|line| !line.is_empty()).collect();
            let id = header.iter().find_map(|line| line.strip_prefix("Message-ID: ")).unwrap().to_owned();
            (!is_report(&header.concat())).then_some((id, message))
        })
    }

    /// Restores the backup on a node that has lost its disk, while all nodes are stopped.
    fn backup_restores(&mut self) {
        let (backup, passphrase) = (self.path("kept.backup"), self.path("passphrase"));
        std::fs::write(&passphrase, "Kept.Backup.Passphrase.1\n").unwrap();
        self.ctl.ok(&["backup", "verify", &backup, "--passphrase-file", &passphrase]);
        std::fs::remove_dir_all(self.path("n1/data")).unwrap();
        let restore = ["restore", &backup, "--config", &self.path("n1/node.toml"), "--passphrase-file", &passphrase];
        let mut restoring = self.run("restore", &restore);
        assert!(restoring.child.wait().unwrap().success(), "{}", restoring.log_text());
        self.start(&["n1"]);
        self.wait_ready(1);
        for kind in ["connector", "allowlist", "domain", "route", "credential", "settings", "dkim", "user"] {
            self.assert_answer(&format!("{kind}_list"));
        }
        self.both_passwords_log_in();
        self.stop();
    }
}

pub(super) const FRONT: SocketAddr = local(22_525);
/// Port 587 of `n1`.
const SUBMISSION: SocketAddr = local(23_587);
/// Where the default route leads.
const SINK: &str = "127.0.0.1:22526";

const fn local(port: u16) -> SocketAddr {
    SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), port)
}

/// The messages are older than the default limits allow.
const OLD_MESSAGES: &str = "[queue]\nmessage_expiration_timeout = \"30000d\"\ndelay_notification_timeout = \"0s\"\n\
                            [tracking]\nmax_age = \"30000d\"\n";

/// RFC 2045 §6.7.
fn from_quoted_printable(text: &str) -> String {
    let text = text.replace("=\r\n", "");
    let mut parts = text.split('=');
    let mut bytes = parts.next().unwrap().as_bytes().to_vec();
    for part in parts {
        let (hex, rest) = part.split_at(2);
        bytes.push(u8::from_str_radix(hex, 16).unwrap());
        bytes.extend(rest.bytes());
    }
    String::from_utf8(bytes).unwrap()
}

fn queued_ids() -> Vec<String> {
    let queued = (0..12).map(|index| format!("<queued-{index}@kept.example>"));
    let held = (0..3).map(|index| format!("<held-{index}@kept.example>"));
    queued.chain(held).chain(["<queued-large@kept.example>".to_owned()]).collect()
}

/// Checks that everything in `then` is still in `now`. Later versions may add fields. `time` is the cluster's.
fn assert_kept(now: &Value, then: &Value, place: &str, time: Timestamp) {
    match then {
        Value::Object(fields) => {
            for (name, then) in fields.iter().filter(|(name, _)| !is_break(name)) {
                assert!(now.get(name).is_some(), "{place} lacks {name}: {now}");
                if !is_volatile(place, name) {
                    assert_kept(&now[name], then, &format!("{place}.{name}"), time);
                }
            }
        }
        // Each start adds a gap, and each search adds an action.
        Value::Array(items) if place.ends_with(".gaps") || place.ends_with(".actions") => {
            for then in items {
                let is_same = |now: &Value| {
                    then.as_object().unwrap().iter().all(|(name, value)| match name.as_str() {
                        // After a kill, the released programs too let an older gap begin some seconds earlier.
                        "from" if then["cause"] == "crash" => {
                            now[name].is_string() && now[name].as_str() <= value.as_str()
                        }
                        _ => now[name] == *value,
                    })
                };
                assert!(now.as_array().unwrap().iter().any(is_same), "{place} lacks {then}: {now}");
            }
        }
        Value::Array(items) => {
            // Join tokens and queue rules are listed until they expire.
            let ages = place.ends_with(".tokens") || place.ends_with(".rules");
            let mut items: Vec<&Value> = items.iter().filter(|item| !(ages && has_expired(item, time))).collect();
            if place == "status.certificates" {
                // A front's certificate is listed while the front is connected, and a user's once it has been used.
                items.retain(|item| item["kind"] != "front" && item["name"] != "stays");
            }
            // Later versions have more settings.
            let is_open = place.ends_with(".settings");
            let length = now.as_array().map_or(0, Vec::len);
            // Each hour since then has a row.
            let grows = is_open || place.starts_with("report_--per_hour") && place.ends_with(".rows");
            assert!(length == items.len() || grows && length > items.len(), "{place}: {now}");
            for (index, then) in items.into_iter().enumerate() {
                let same = |now: &&Value| now["key"] == then["key"];
                let found = if is_open { now.as_array().into_iter().flatten().find(same) } else { now.get(index) };
                assert_kept(found.unwrap_or(&Value::Null), then, &format!("{place}[{index}]"), time);
            }
        }
        _ => assert_eq!(now, then, "{place}"),
    }
}

fn has_expired(item: &Value, time: Timestamp) -> bool {
    item["expires_at"].as_str().and_then(|end| end.parse::<Timestamp>().ok()).is_some_and(|end| end <= time)
}

/// Whether a field changes in a running cluster, or is a text for people. `place` begins with the name of the answer.
fn is_volatile(place: &str, field: &str) -> bool {
    let place = place.replace("status.members", "node_list").replace("status.fronts", "front_list");
    let fields: &[&str] = match place.split(['_', '.']).next().unwrap() {
        // The leader remembers in memory what it has sent.
        "alert" => &["last_error", "last_tried", "open"],
        "allowlist" | "connector" | "credential" => &["count", "first_seen", "hits", "last_seen", "usage"],
        "front" => &["report", "reported_at"],
        "message" => &["events", "status"],
        // Nodes that start one after another have no contact with their shadow at first.
        "node" if field.contains("copies") || field == "shadow" => return true,
        "node" => &["applied", "digest", "lag", "level", "ready", "reason", "role", "sessions", "version"],
        "queue" => &["attempts", "by_state", "last_error", "next_attempt_at", "oldest_age_secs", "state"],
        // Nodes count in memory.
        "device" => &["held_by_quota"],
        "quota" => &["clients", "quotas"],
        // A period that has not ended goes up to the present hour.
        "report" => &["to"],
        // Nodes remember the last message in memory, and no front runs.
        "status" if field.starts_with("last_") || field == "verdict" => return true,
        "status" => &["answered_by", "healthy", "leader", "mail_risks", "term", "warning_details", "warnings"],
        "settings" => &["meaning"],
        // A restored cluster has no sign-ins. `user show` has them before that.
        "user" if place.starts_with("user_list") => &["sessions"],
        // The cluster renews its own certificate.
        "tls" if place.ends_with("[1]") => &["not_after"],
        _ => &[],
    };
    field == "revision" || fields.contains(&field)
}
