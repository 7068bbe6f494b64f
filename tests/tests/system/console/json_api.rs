//! The JSON API, and the examples of `docs/api.md` as they are printed.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::process::Command;

use posthouse_tests::clients::visitor::{CONSOLE, Page};
use posthouse_tests::needs::skip;
use posthouse_tests::shells::powershell;
use posthouse_tests::{TestCluster, claims, needs};
use serde_json::Value;

use super::site::{blocks, last_change, send, token};

fn call(cluster: &TestCluster, token: &str, name: &str, body: &str) -> Page {
    let bearer = format!("Authorization: Bearer {token}");
    cluster.stranger(1).request(&format!("/api/v1/{name}"), &["-H", &bearer, "--data-binary", body])
}

/// Runs the examples in one language after the block that sets their variables, and checks what they did.
fn examples(cluster: &TestCluster, language: &str, shell: &mut Command) {
    send(cluster.smtp, ["127.0.31.7", "mfp"], ["scan@corp.example", "office@partner.example"], "Scan");
    send(cluster.smtp, ["127.0.44.18", "mfp"], ["scan@corp.example", "office@partner.example"], "Scan");
    cluster.ctl.until_it_says("message trace", "delivered");
    cluster.ctl.until_it_says("device list --state refused", "127.0.44.18");
    let create = blocks("docs/api.md", "sh").remove(0);
    let words: Vec<&str> = create.split(' ').skip(1).collect();
    assert!(cluster.ctl.command(&words).current_dir(cluster.path()).status().unwrap().success(), "{create}");
    let others: Vec<String> = blocks("docs/api.md", language).into_iter().filter(|block| *block != create).collect();
    assert_eq!(others.len(), 4, "{others:?}");
    std::fs::copy(cluster.authority(), cluster.path().join("posthouse-ca.pem")).unwrap();
    let script = others.join("\n").replace("https://relay.corp.example:8443", &cluster.stranger(0).origin);
    let output = shell.arg(script).current_dir(cluster.path()).env("no_proxy", "localhost").output().unwrap();
    let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success() && said.contains("127.0.44.18") && said.contains("delivered"), "{said}");
    cluster.ctl.says("allowlist list printers", 0, &["10.20.44.18", "Büro 3"]);
    cluster.ctl.says("history list --limit 1", 0, &["tickets", "T-4711"]);
}

#[test]
fn scripts_call_the_service_by_https() {
    needs!("curl");
    let mut cluster = TestCluster::start_with(CONSOLE);
    claims! {
        cluster;
        the_examples_for_curl_work,
        only_tokens_are_accepted,
        a_slip_changes_nothing,
        a_repeated_range_counts_once,
        changes_before_a_refused_change_stay,
        every_call_has_the_rights_of_the_token,
    }
}

#[test]
#[ignore = "extended: needs PowerShell"]
fn the_examples_for_powershell_work() {
    let cluster = TestCluster::start_with(CONSOLE);
    match powershell() {
        Some(mut shell) => examples(&cluster, "powershell", shell.env("SSL_CERT_FILE", cluster.authority())),
        None => skip("needs pwsh, or micromamba to install it"),
    }
}

fn the_examples_for_curl_work(cluster: &TestCluster) {
    examples(cluster, "sh", Command::new("sh").arg("-ec"));
}

fn only_tokens_are_accepted(cluster: &TestCluster) {
    let admin = cluster.invited("anna", "admin");
    admin.post("/api/v1/ListNodes", &[]).has(401, &["has no token"]);
    call(cluster, &admin.cookies["__Host-posthouse"], "ListNodes", "{}").has(401, &[]);
    let token = token(cluster, "monitoring", "viewer");
    call(cluster, &token, "ListNodes", "").has(200, &["\"name\":\"n3\""]);
    call(cluster, &format!("{token}x"), "ListNodes", "").has(401, &["PH-AUTH-001"]);
    let mut browser = cluster.stranger(0);
    browser.cookies.insert("__Host-posthouse".to_owned(), token.clone());
    browser.get("/").has(303, &[]);
    cluster.ctl.ok(&["user", "disable", "monitoring"]);
    call(cluster, &token, "ListNodes", "").has(401, &[]);
}

fn a_slip_changes_nothing(cluster: &TestCluster) {
    let token = token(cluster, "careless", "admin");
    let add = |name: &str, rest: &str| {
        call(cluster, &token, name, &format!(r#"{{"connector":"printers","ranges":["127.0.80.1"]{rest}}}"#))
    };
    add("AddAllowlistEntries", r#","options":{"dryrun":true}"#).has(400, &["unknown field `dryrun`"]);
    add("AddAllowlistEntries", r#","dry_run":true"#).has(400, &["unknown field `dry_run`"]);
    add("AddAllowlistEntries?dry_run=true", "").has(405, &[]);
    add("AddAllowlistEntries", ",").has(400, &["line 1"]);
    add("AddAllowlistEntry", "").has(404, &["AddAllowlistEntries"]);
    add("AddAllowlistEntries", r#","options":{"dry_run":true}"#).has(200, &["\"dry_run\":true"]);
    assert!(!cluster.ctl.ok(&["allowlist", "list"]).contains("127.0.80.1"));
    let refused = call(cluster, &token, "AddAllowlistEntries", r#"{"connector":"printer","ranges":["127.0.80.1"]}"#);
    let problem: Value = serde_json::from_str(&refused.has(404, &[]).body).unwrap();
    assert_eq!((&problem["code"], &problem["exit_code"]), (&"PH-CONN-001".into(), &3.into()));
}

fn a_repeated_range_counts_once(cluster: &TestCluster) {
    let token = token(cluster, "repeater", "admin");
    cluster.ctl.ok(&["connector", "create", "twice", "--from", "10.8.0.1"]);
    let entries = ["earlier", "later"].map(|note| serde_json::json!({"range": "10.8.0.1", "note": note}));
    let body = serde_json::json!({"connector": "twice", "entries": entries}).to_string();
    call(cluster, &token, "AddAllowlistEntries", &body).has(200, &["10.8.0.1 was listed already"]);
    cluster.ctl.says("allowlist list twice", 0, &["later"]);
}

fn changes_before_a_refused_change_stay(cluster: &TestCluster) {
    let token = token(cluster, "importer", "admin");
    let create = |n: u32| {
        let connector =
            serde_json::json!({"name": format!("c{n}"), "remote_ip_ranges": [format!("10.9.0.{}", n % 50)]});
        serde_json::json!({"change": {"put_connector": {"create": true, "connector": connector}}})
    };
    // The last connector has the range of the first.
    let changes: Vec<Value> = (0..=50).map(create).collect();
    for shares in [true, false] {
        let body = serde_json::json!({"changes": changes, "share_revisions": shares}).to_string();
        call(cluster, &token, "ChangeConfiguration", &body).has(400, &["PH-CONN-005", "c50"]);
        assert_eq!(cluster.ctl.ok(&["connector", "list"]).contains("c49"), !shares);
    }
}

/// With an empty request each call of the table reads, is incomplete, or is above the role. None may change anything.
fn every_call_has_the_rights_of_the_token(cluster: &TestCluster) {
    let token = token(cluster, "reader", "viewer");
    let listed = call(cluster, &token, "", "").all("one of: ([^\"]*)").concat();
    let names: Vec<&str> = listed.split(", ").collect();
    assert!(names.len() > 60 && !names.contains(&"SignIn") && !names.contains(&"Join"), "{listed}");
    let before = last_change(&cluster.ctl);
    for name in names {
        let page = call(cluster, &token, name, "{}");
        let changes =
            ["Put", "Set", "Add", "Remove", "Delete", "Undo", "Rollback"].iter().any(|verb| name.starts_with(verb));
        assert!(page.status < 500 && (page.status == 403 || !changes), "{name}: {}", page.body);
        assert!(serde_json::from_str::<Value>(&page.body).unwrap().is_object(), "{name}");
    }
    assert_eq!(last_change(&cluster.ctl), before);
}
