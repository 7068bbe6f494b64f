//! Aliases and sender rewriting on a cluster.

use std::fs;

use posthouse_tests::clients::visitor::CONSOLE;
use posthouse_tests::dice::is_full;
use posthouse_tests::{TestCluster, claims, needs};

use super::{arrival, begins, exported, file, send};

/// May relay.
const HOST: &str = "127.0.31.7";
const STRANGER: &str = "127.0.66.1";
const SENDER: &str = "cron@corp.example";

#[test]
fn aliases_and_rewrites_on_one_cluster() {
    needs!("curl");
    let folder = tempfile::tempdir().unwrap();
    let pickup = format!("[[pickup]]\ndirectory = \"{}\"\nconnector = \"printers\"\n", folder.path().display());
    let mut cluster = TestCluster::one_node_with(&format!("{CONSOLE}\n{pickup}"));
    cluster.ctl.ok(&["connector", "set", "default", "--tarpit-interval", "0s"]);
    claims! {
        cluster;
        the_narrowest_pattern_decides,
        an_alias_gives_no_right_to_relay,
        a_test_system_reaches_one_mailbox,
        senders_are_rewritten_once,
        each_step_is_explained_and_tracked,
        bad_input_changes_nothing,
        files_and_history_have_them,
    }
    fs::write(
        folder.path().join("a.eml"),
        "From: <cron@corp.example>\nTo: <root@db.corp.example>\nSubject: file\n\n.\n",
    )
    .unwrap();
    assert_eq!(arrival(&cluster, "file").to, ["hosts@corp.example"]);
}

/// The recipients at the next hop.
#[track_caller]
fn reached(cluster: &TestCluster, source: &str, to: &str) -> Vec<String> {
    let subject = format!("{source} {to} {}", cluster.filed().len());
    begins(&send(cluster.smtp, source, [SENDER, to], &subject), "250");
    let mut to = arrival(cluster, &subject).to;
    to.sort();
    to
}

fn the_narrowest_pattern_decides(cluster: &TestCluster) {
    begins(&send(cluster.smtp, HOST, [SENDER, "root"], "bare"), "501");
    for line in [
        "root --to ops@corp.example",
        "ops@corp.example --to ops@corp.example --to oncall@corp.example",
        "'root@*.corp.example' --to hosts@corp.example",
        "root@web17.corp.example --to web@corp.example",
        "@old.example --to @corp.example",
        "sales@corp.example --to bob@old.example",
    ] {
        cluster.ctl.says(&format!("alias add {line}"), 0, &[]);
    }
    let cases: [(&str, &[&str]); 8] = [
        ("root", &["oncall@corp.example", "ops@corp.example"]),
        ("root@localhost", &["oncall@corp.example", "ops@corp.example"]),
        ("ROOT@Db.Corp.Example", &["hosts@corp.example"]),
        ("root@web17.corp.example", &["web@corp.example"]),
        ("root@partner.example", &["root@partner.example"]),
        ("sales@old.example", &["bob@corp.example"]),
        ("Anna@old.example", &["Anna@corp.example"]),
        ("ops@old.example root oncall@corp.example", &["oncall@corp.example", "ops@corp.example"]),
    ];
    for (to, results) in cases {
        assert_eq!(reached(cluster, HOST, to), results, "{to}");
    }
}

fn an_alias_gives_no_right_to_relay(cluster: &TestCluster) {
    let ctl = &cluster.ctl;
    assert_eq!(reached(cluster, STRANGER, "root@web17.corp.example"), ["web@corp.example"]);
    ctl.says("alias add @gone.example --to @partner.example", 0, &[]);
    ctl.says("alias add pager@gone.example --to sms@partner.example", 0, &[]);
    for to in ["a@gone.example", "pager@gone.example"] {
        begins(&send(cluster.smtp, STRANGER, [SENDER, to], "relay"), "550 5.7.54");
    }
    // The domain is accepted later, so the guard of `alias add` has not seen it.
    ctl.says("domain add gone.example", 0, &[]);
    begins(&send(cluster.smtp, STRANGER, [SENDER, "a@gone.example"], "relay"), "550 5.7.54");
    assert_eq!(reached(cluster, STRANGER, "pager@gone.example"), ["sms@partner.example"]);
    assert_eq!(reached(cluster, HOST, "a@gone.example"), ["a@partner.example"]);

    let (code, said) = ctl.line("alias add @corp.example --to @partner.example");
    assert!(code != 0 && said.contains("--accept-risk"), "{said}");
    ctl.says("alias add @gone.example --to @partner.example --accept-risk --reason sold", 0, &[]);
    assert_eq!(reached(cluster, STRANGER, "a@gone.example"), ["a@partner.example"]);
    ctl.says("alias remove @gone.example", 0, &[]);

    ctl.says("connector set printers --denied-recipient-domains partner.example", 0, &[]);
    begins(&send(cluster.smtp, HOST, [SENDER, "pager@gone.example"], "denied"), "550");
    ctl.says("connector set printers --denied-recipient-domains ''", 0, &[]);
}

fn a_test_system_reaches_one_mailbox(cluster: &TestCluster) {
    cluster.ctl.says("connector create staging --template anonymous-relay --from 127.0.40.1", 0, &[]);
    cluster.ctl.says("alias add '*' --to qa@corp.example --connector staging", 0, &[]);
    begins(&send(cluster.smtp, "127.0.40.1", [SENDER, "a@customer.example root@web17.corp.example"], "test"), "250");
    let filed = arrival(cluster, "test");
    assert_eq!(filed.to, ["qa@corp.example"]);
    assert!(filed.field("X-Original-To").unwrap().contains("a@customer.example"), "{}", filed.header());
    assert_eq!(reached(cluster, HOST, "a@customer.example"), ["a@customer.example"]);
    for named in ["'* on staging'", "'*' --connector staging"] {
        cluster.ctl.says("rewrite add '*' --to qa@corp.example --connector staging", 0, &[]);
        cluster.ctl.says(&format!("rewrite remove {named}"), 0, &[]);
    }
}

fn senders_are_rewritten_once(cluster: &TestCluster) {
    cluster.ctl.says("rewrite add '@*.lab.corp.example' --to @corp.example", 0, &[]);
    cluster.ctl.says("rewrite add mfp@corp.example --to scan@corp.example --from-line", 0, &[]);
    for (from, envelope, author) in [
        ("mfp@pc1.lab.corp.example", "mfp@corp.example", "mfp@pc1.lab.corp.example"),
        ("mfp@corp.example", "scan@corp.example", "scan@corp.example"),
        ("erp@corp.example", "erp@corp.example", "erp@corp.example"),
    ] {
        begins(&send(cluster.smtp, HOST, [from, "a@partner.example"], from), "250");
        let filed = arrival(cluster, from);
        assert_eq!((filed.from.as_str(), filed.field("From").unwrap()), (envelope, format!("Device <{author}>")));
    }
}

fn each_step_is_explained_and_tracked(cluster: &TestCluster) {
    let steps = ["@old.example", "ops@corp.example", "oncall@corp.example", "@*.lab.corp.example", "a@corp.example"];
    cluster.ctl.says(&format!("explain ip {HOST} --from a@pc1.lab.corp.example --to ops@old.example"), 0, &steps);
    for filter in ["--recipient Anna@old.example", "--recipient Anna@corp.example"] {
        cluster.ctl.until_it_says(&format!("message trace {filter} -o json"), "Anna@old.example");
    }
    cluster.ctl.until_it_says("message trace --recipient root -o json", "root@localhost");
    for filter in ["--sender mfp@pc1.lab.corp.example", "--sender mfp@corp.example"] {
        cluster.ctl.until_it_says(&format!("message trace {filter} -o json"), "mfp@pc1.lab.corp.example");
    }
}

fn bad_input_changes_nothing(cluster: &TestCluster) {
    let (ctl, before) = (&cluster.ctl, cluster.ctl.json(&["alias", "list"])["rules"].clone());
    let damaged = file(cluster, "damaged", "abuse: ops@corp.example\nwebmaster ops\n");
    for (line, cause) in [
        ("alias add oncall@corp.example --to root@localhost".to_owned(), "circle"),
        ("alias add '*' --to qa@corp.example".to_owned(), "--connector"),
        ("alias add a@corp.example --to b@corp.example --connector lost".to_owned(), "lost"),
        ("alias add 'ro*t' --to b@corp.example".to_owned(), "ro*t"),
        (format!("alias add --from-file {damaged}"), "damaged:2"),
        (format!("alias add --from-file {}", file(cluster, "users", "abuse: anna, ops@corp.example\n")), "--domain"),
        (format!("alias add --from-file {}", file(cluster, "quoted", "\"J Doe\": a@corp.example\n")), "is no pattern"),
    ] {
        let (code, said) = ctl.line(&line);
        assert!(code != 0 && said.contains(cause), "{line}: {said}");
    }
    assert_eq!(ctl.json(&["alias", "list"])["rules"], before);

    let text = "# of web17\r\npostmaster: admins\nadmins: anna,\n\tbob@partner.example\nbugs: \"|/usr/bin/rt\"\nvoid: /dev/null\n";
    let add = format!("alias add --from-file {} --domain corp.example", file(cluster, "aliases", text));
    ctl.says(&add, 0, &["aliases:5", "/usr/bin/rt"]);
    ctl.says("alias list", 0, &["void", "discard"]);
    assert_eq!(reached(cluster, HOST, "admins"), ["anna@corp.example", "bob@partner.example"]);
}

fn files_and_history_have_them(cluster: &TestCluster) {
    let (ctl, folder) = (&cluster.ctl, exported(cluster));
    ctl.says("alias remove root", 0, &[]);
    let removed = ctl.last_change()["revision"].clone();
    ctl.says("rewrite remove mfp@corp.example", 0, &[]);
    ctl.says("alias add extra --to a@corp.example", 0, &[]);
    ctl.says(&format!("diff -f {folder} --prune"), 1, &["root", "mfp@corp.example", "extra"]);
    ctl.says(&format!("history undo {removed} --yes"), 0, &[]);
    assert_eq!(reached(cluster, HOST, "root"), ["oncall@corp.example", "ops@corp.example"]);
    ctl.says(&format!("apply -f {folder} --prune --yes"), 0, &[]);
    ctl.says(&format!("diff -f {folder} --prune"), 0, &[]);
    ctl.says("rewrite list", 0, &["mfp@corp.example"]);
    cluster.invited("anna", "viewer").get("/connector?name=staging").has(200, &["qa@corp.example"]);
}

/// With `POSTHOUSE_TEST_FULL=1`: 100,000 aliases instead of 5,000.
#[test]
#[ignore = "extended: a quick test covers its subject"]
fn thousands_of_aliases_are_added() {
    // One change takes 2,000.
    let thousands = if is_full() { 100 } else { 5 };
    let last = thousands * 1000 - 1;
    let cluster = &TestCluster::start();
    let lines: String = (0..=last).map(|number| format!("u{number}@big.example: v{number}@corp.example\n")).collect();
    let added = cluster.ctl.ok(&["alias", "add", "--from-file", &file(cluster, "big", &lines)]);
    assert!(added.contains(&format!("{thousands},000")), "{added}");
    let recipients = reached(cluster, HOST, &format!("u0@big.example u{last}@big.example"));
    assert_eq!(recipients, ["v0@corp.example", &format!("v{last}@corp.example")]);
}
