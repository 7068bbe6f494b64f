//! The output of commands in a terminal, which `script` (bsdutils) provides.

use posthouse_client::advice::{remedy_out, warning_out};
use posthouse_policy::advice::{Remedy, Warning, WarningKind, command};
use posthouse_proto::v1::{
    AddressRule, AllowlistEntry, ExplainCandidate, ExplainIpReply, Front, FrontReport, ListAddressRulesReply,
    ListAllowlistEntriesReply, PutCredentialReply, QueueChangeReply, QueueSummaryReply, StoppedDevice, StoppedDevices,
    VirtualAddress,
};

use super::*;

impl Bench {
    /// The output of a command in a terminal with this number of columns.
    fn in_terminal(&self, columns: u16, environment: &str, line: &str) -> String {
        self.answers(columns, environment, line, "")
    }

    /// The same, with an answer typed to its question.
    fn answers(&self, columns: u16, environment: &str, line: &str, answer: &str) -> String {
        let program = env!("CARGO_BIN_EXE_posthousectl");
        let socket = self.socket().display().to_string();
        let command =
            format!("stty rows 24 cols {columns}; env TERM=xterm {environment} {program} --socket {socket} {line}");
        let mut script = Command::new("script")
            .args(["--quiet", "--command", &command, "/dev/null"])
            .env("POSTHOUSECTL_CONFIG_DIR", self.dir.path().join("ctl"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        // At the end of its input, script would type Ctrl-D, which the terminal shows.
        let mut input = script.stdin.take().unwrap();
        input.write_all(answer.as_bytes()).unwrap();
        let done = script.wait_with_output().unwrap();
        drop(input);
        String::from_utf8(done.stdout).unwrap().replace("\r\n", "\n")
    }

    #[track_caller]
    fn shows(&self, columns: u16, line: &str, expected: &str) {
        let shown = self.in_terminal(columns, "NO_COLOR=1", line);
        assert_eq!(shown, expected, "in {columns} columns:\n{shown}");
    }
}

fn ago(seconds: u64) -> String {
    (jiff::Timestamp::now() - std::time::Duration::from_secs(seconds)).to_string()
}

fn two_nodes() -> ClusterStatusReply {
    let mut reply = cluster(true, "10.20.0.11:7100");
    reply.cluster = "mail-prod".into();
    (reply.voters, reply.may_lose) = (2, 1);
    (reply.members[0].sessions, reply.members[0].queued, reply.members[0].weight) = (1041, 12, 1);
    let mut second = reply.members[0].clone();
    second.name = "n2".into();
    second.role = "follower".into();
    second.state = "draining".into();
    reply.members.push(second);
    reply.virtual_addresses =
        vec![VirtualAddress { address: "10.20.0.25".into(), fronts: vec!["front1".into()], ..Default::default() }];
    reply.fronts = vec![Front {
        name: "front1".into(),
        state: "active".into(),
        report: Some(FrontReport { ready: true, sessions: 81, version: "0.2.0".into(), ..FrontReport::default() }),
        source_addresses: vec!["10.20.0.21".into()],
        ..Front::default()
    }];
    let warning = Warning::new(WarningKind::NoPostmaster, "no postmaster address is set")
        .remedy("", command!("posthousectl settings set postmaster=ADDRESS"));
    (reply.warnings, reply.warning_details) = (vec![warning.to_string()], vec![warning_out(&warning)]);
    reply
}

#[test]
fn only_a_terminal_asks_before_tokens_end() {
    let bench = Bench::new();
    bench.writes(&[]);
    let ends = Warning::new(WarningKind::DerivedAccess, "token nightly would end").about("token", "nightly");
    let mut reply = written();
    posthouse_client::advice::set(&mut reply, [warning_out(&ends)]);
    bench.fake.says("delete_administrator", Ok(reply));
    let is_removed = || bench.fake.asked("delete_administrator").pop().unwrap()["options"]["dry_run"] == false;

    let shown = bench.answers(80, "", "user remove anna", "no\n");
    assert!(shown.contains("token nightly would end") && shown.contains("--keep-access") && !is_removed(), "{shown}");
    bench.answers(80, "", "user remove anna", "yes\n");
    assert!(is_removed());
    bench.run("user remove anna").exits(0);
}

#[test]
fn status_is_one_screen() {
    let bench = Bench::new();
    bench.fake.says("cluster_status", Ok(two_nodes()));
    bench.shows(
        80,
        "status",
        "\
mail-prod  healthy  leader n1  2/2 nodes vote  tolerates 1 more node failure
10.20.0.25 is on front1

NODE  STATE     SESSIONS  QUEUE  VERSION
n1    serving      1,041     12  0.1.0
n2    draining     1,041     12  0.1.0

FRONT   STATE  SESSIONS  VERSION
front1  ready        81  0.2.0

! no postmaster address is set
    posthousectl settings set postmaster=ADDRESS
",
    );
    let coloured = bench.in_terminal(80, "", "status");
    assert!(coloured.starts_with("mail-prod  \u{1b}[32mhealthy\u{1b}[0m  leader n1"), "{coloured:?}");
    assert!(coloured.contains("\u{1b}[33mdraining\u{1b}[0m"), "{coloured:?}");
}

#[test]
fn the_question_before_a_deletion_has_the_number() {
    let bench = Bench::new();
    bench.fake.says("queue_summary", Ok(QueueSummaryReply { messages: 9, ..QueueSummaryReply::default() }));
    bench.fake.says("queue_delete", Ok(QueueChangeReply { changed: 9, dry_run: true, ..QueueChangeReply::default() }));
    let shown = bench.answers(80, "NO_COLOR=1", "queue delete --recipient a@x.example", "no\n");
    assert!(shown.contains("deleting 9 messages: they are lost"), "{shown}");
    assert!(shown.contains("was not confirmed"), "{shown}");
    assert!(bench.fake.asked("queue_delete").iter().all(|request| request["options"]["dry_run"] == true));
}

#[test]
fn a_terminal_is_asked_before_devices_stop() {
    let bench = Bench::new();
    bench.writes(&[]);
    let device = StoppedDevice { address: "10.20.31.7".into(), helo: "mfp-3".into(), ..StoppedDevice::default() };
    let stopped = StoppedDevices { count: 1, days: 30, devices: vec![device], ..StoppedDevices::default() };
    let tried = WriteReply { stopped: Some(stopped), ..written() };
    bench.fake.says("put_credential", Ok(PutCredentialReply { write: Some(tried.clone()), ..Default::default() }));
    for (line, call) in [
        ("allowlist remove printers 10.20.31.0/26", "remove_allowlist_entries"),
        ("connector disable printers", "put_connector"),
        ("connector delete printers", "delete_connector"),
        ("domain remove corp.example", "delete_domain"),
        ("credential delete mfp", "delete_credential"),
        ("credential disable mfp", "put_credential"),
        ("history undo 41", "undo"),
        ("history rollback 36", "rollback"),
    ] {
        if call != "put_credential" {
            bench.fake.says(call, Ok(tried.clone()));
        }
        let shown = bench.answers(200, "NO_COLOR=1", line, "no\n");
        for part in ["This would stop 1 device", "10.20.31.7 (mfp-3)", "was not confirmed"] {
            assert!(shown.contains(part), "{line}: {shown}");
        }
        let [asked] = &bench.fake.asked(call)[..] else { panic!("{line} has made its change") };
        assert!(asked["options"]["dry_run"] == true && asked["options"]["names_devices"] == true, "{line}: {asked}");
    }
}

#[test]
fn a_terminal_is_asked_before_an_alias_loses_a_target() {
    let bench = Bench::new();
    bench.writes(&[]);
    let root = AddressRule { pattern: "root".into(), to: vec!["ops@corp.example".into()], ..AddressRule::default() };
    bench.fake.says("list_address_rules", Ok(ListAddressRulesReply { rules: vec![root], ..Default::default() }));
    bench.fake.says("put_address_rules", Ok(written()));

    let shown = bench.answers(200, "NO_COLOR=1", "alias add root --to oncall@corp.example", "no\n");
    assert!(shown.contains("removes ops@corp.example") && shown.contains("was not confirmed"), "{shown}");
    assert!(bench.fake.asked("put_address_rules").is_empty());

    bench.answers(200, "NO_COLOR=1", "alias add root --to oncall@corp.example --to ops@corp.example", "no\n");
    assert_eq!(bench.fake.asked("put_address_rules").len(), 1);
}

#[test]
fn connectors_use_the_width_of_the_terminal() {
    let bench = Bench::new();
    let mut reply = connectors();
    reply.connectors[0].last_seen = ago(150);
    reply.connectors[0].max_message_size = Some(36 << 20);
    let mut erp = reply.connectors[0].clone();
    erp.name = "erp-and-warehouse".into();
    erp.remote_ip_ranges = list(&["10.30.4.11", "10.30.4.12", "10.30.4.13"]);
    erp.relay = "external".into();
    erp.message_rate_limit = Some(600);
    erp.enabled = Some(false);
    reply.connectors.push(erp);
    bench.fake.says("list_connectors", Ok(reply));
    bench.shows(
        80,
        "connector list",
        "\
NAME               BIND  FROM           RELAY     AUTH  LAST SEEN  STATE
scanners           :25   10.20.31.0/26  internal  -     2m ago     enabled
erp-and-warehouse  :25   10.30.4.11 +2  external  -     2m ago     disabled
",
    );
    bench.shows(
        160,
        "connector list",
        "\
NAME               BIND  FROM                       RELAY     AUTH  LAST SEEN  STATE     TLS            MAX SIZE       RATE  HITS  REVISION  COMMENT
scanners           :25   10.20.31.0/26              internal  -     2m ago     enabled   opportunistic     36 MB  unlimited     0         9  -
erp-and-warehouse  :25   10.30.4.11, 10.30.4.12 +1  external  -     2m ago     disabled  opportunistic     36 MB    600/min     0         9  -
",
    );
}

#[test]
fn ranges_keep_their_notes_at_the_end() {
    let bench = Bench::new();
    let entry = |range: &str, addresses: &str, note: &str| AllowlistEntry {
        connector: "scanners".into(),
        range: range.into(),
        addresses: addresses.into(),
        note: note.into(),
        created_at: ago(90_000),
        created_by: "admin".into(),
        ..AllowlistEntry::default()
    };
    let mut printer = entry("10.20.31.70", "1", "multifunction printer on the 3rd floor, next to the coffee machine");
    printer.last_seen = ago(700);
    printer.expires_at = Some(ago(60));
    printer.expired = true;
    let entries = vec![entry("::/0", "340282366920938463463374607431768211455", ""), printer];
    bench.fake.says("list_allowlist_entries", Ok(ListAllowlistEntriesReply { entries, ..Default::default() }));
    bench.shows(
        80,
        "allowlist list",
        "\
CONNECTOR  RANGE        LAST SEEN  EXPIRES  NOTE
scanners   ::/0         never      never    -
scanners   10.20.31.70  11m ago    expired  multifunction printer on the 3rd fl…
",
    );
    bench.shows(
        160,
        "allowlist list",
        "\
CONNECTOR  RANGE        LAST SEEN  EXPIRES  NOTE                                                                OWNER  TICKET  ADDRESSES  HITS  FIRST SEEN
scanners   ::/0         never      never    -                                                                   -      -             any     0  never
scanners   10.20.31.70  11m ago    expired  multifunction printer on the 3rd floor, next to the coffee machine  -      -               1     0  never
",
    );
}

#[test]
fn explain_starts_with_the_verdict() {
    let bench = Bench::new();
    let candidate = |connector: &str, range: &str, addresses: &str, result: &str| ExplainCandidate {
        connector: connector.into(),
        range: range.into(),
        addresses: addresses.into(),
        result: result.into(),
    };
    let fixes = [
        Remedy::run("if 10.9.9.9 should relay", command!("posthousectl allowlist add scanners 10.9.9.9")),
        Remedy::run("if partner.example is ours", command!("posthousectl domain add partner.example")),
    ];
    let refused = ExplainIpReply {
        connector: "default".into(),
        range: "0.0.0.0/0".into(),
        verdict: "reject".into(),
        reply: "550 5.7.54 SMTP; Unable to relay recipient in non-accepted domain".into(),
        why: "partner.example is no accepted domain".into(),
        fixes: fixes.iter().map(ToString::to_string).collect(),
        remedies: fixes.iter().map(remedy_out).collect(),
        candidates: vec![candidate("default", "0.0.0.0/0", "4294967296", "WINS most specific")],
        ..ExplainIpReply::default()
    };
    let accepted = ExplainIpReply {
        connector: "scanners".into(),
        range: "10.20.31.0/26".into(),
        verdict: "accept".into(),
        reply: "250 2.1.5 Recipient OK".into(),
        destination: "smarthost.corp.example:25".into(),
        route: "default".into(),
        candidates: vec![
            candidate("scanners", "10.20.31.0/26", "64", "WINS most specific"),
            candidate("default", "0.0.0.0/0", "4294967296", "lost wider"),
        ],
        ..ExplainIpReply::default()
    };
    bench.fake.says("explain_ip", Ok(refused));
    bench.shows(
        80,
        "explain ip 10.9.9.9 --to a@partner.example",
        "\
REFUSED  550 5.7.54 SMTP; Unable to relay recipient in non-accepted domain

10.9.9.9 on port 25 gets connector default (range: any).
Why  partner.example is no accepted domain
Fix  if 10.9.9.9 should relay:
       posthousectl allowlist add scanners 10.9.9.9
     if partner.example is ours:
       posthousectl domain add partner.example
",
    );
    bench.fake.says("explain_ip", Ok(accepted));
    bench.shows(
        80,
        "explain ip 10.20.31.7 --to a@partner.example",
        "\
ACCEPTED  250 2.1.5 Recipient OK

10.20.31.7 on port 25 gets connector scanners (range: 10.20.31.0/26).
Next hop: smarthost.corp.example:25 (route default)

CONNECTOR  RANGE          ADDRESSES  RESULT
scanners   10.20.31.0/26         64  used: the narrowest range
default    any                    -  wider
",
    );
}
