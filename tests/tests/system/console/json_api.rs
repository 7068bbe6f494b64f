//! The JSON API, and the examples of `docs/api.md` as they are printed.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::process::Command;
use std::time::Duration;

use posthouse_tests::clients::visitor::{CONSOLE, Page};
use posthouse_tests::cluster::START;
use posthouse_tests::faults::strace::{Strace, newest_log};
use posthouse_tests::needs::skip;
use posthouse_tests::shells::powershell;
use posthouse_tests::{TestCluster, claims, needs, until};
use serde_json::{Value, json};

use super::api_description::{assert_described, description, the_reference_is_that_of_the_description};
use super::site::{blocks, last_change, send, token};

fn call(cluster: &TestCluster, token: &str, name: &str, body: &str) -> Page {
    let bearer = format!("Authorization: Bearer {token}");
    cluster.stranger(1).request(&format!("/api/v1/{name}"), &["-H", &bearer, "--data-binary", body])
}

#[track_caller]
fn reply(cluster: &TestCluster, token: &str, name: &str, request: &Value) -> Value {
    let page = call(cluster, token, name, &request.to_string());
    assert_eq!(page.status, 200, "{name} {request}: {}", page.body);
    serde_json::from_str(&page.body).unwrap()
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
    std::fs::write(cluster.path().join("posthouse-ca.pem"), cluster.stranger(0).get("/ca.pem").body).unwrap();
    let script = others.join("\n").replace("https://smtp.corp.example:8443", &cluster.stranger(0).origin);
    let output = shell.arg(script).current_dir(cluster.path()).env("no_proxy", "localhost").output().unwrap();
    let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success() && said.contains("127.0.44.18") && said.contains("delivered"), "{said}");
    cluster.ctl.says("allowlist list printers", 0, &["10.20.44.18", "Büro 3"]);
    cluster.ctl.says("history list", 0, &["tickets", "T-4711"]);
}

#[test]
fn scripts_call_the_service_by_https() {
    needs!("curl", "jq");
    let mut cluster = TestCluster::start_with(CONSOLE);
    claims! {
        cluster;
        the_examples_for_curl_work,
        only_tokens_are_accepted,
        a_slip_changes_nothing,
        a_repeated_range_counts_once,
        the_mapping_of_protobuf_is_accepted,
        the_same_request_again_changes_nothing,
        a_request_follows_the_change_before_it,
        cut_lists_go_on,
        changes_before_a_refused_change_stay,
        every_call_has_the_rights_of_the_token,
        the_reference_is_that_of_the_description,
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
    cluster.ctl.says("allowlist list billing", 0, &["10.20.50.7"]);
    cluster.ctl.says("credential list", 0, &["crm@corp.example"]);
    cluster.ctl.says("alias list", 0, &["ops@corp.example"]);
    cluster.ctl.says("history list", 0, &["kernel update"]);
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
    add("AddAllowlistEntries", r#","options":{"dry_run":true,"dryRun":false}"#).has(400, &["duplicate field"]);
    add("AddAllowlistEntries", r#","expires_in_secs":"1.5""#).has(400, &["whole number", "`expires_in_secs`"]);
    add("AddAllowlistEntries", r#","options":[]"#).has(400, &["an object for `options`"]);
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
    let entries = ["earlier", "later"].map(|note| json!({"range": "10.8.0.1", "note": note}));
    let body = json!({"connector": "twice", "entries": entries}).to_string();
    call(cluster, &token, "AddAllowlistEntries", &body).has(200, &["10.8.0.1 was listed already"]);
    cluster.ctl.until_it_says("allowlist list twice", "later");
}

fn the_mapping_of_protobuf_is_accepted(cluster: &TestCluster) {
    let token = token(cluster, "generated", "admin");
    let connector = json!({"name": "mapped", "remoteIpRanges": {"values": ["10.7.0.1"]}, "comment": null,
        "maxMessageSize": "7340032", "maxHopCount": 4e1});
    let changes = json!([{"putConnector": {"create": true, "connector": connector}, "putRoute": null}]);
    // The second call would fail if the first had created the connector.
    for dry_run in [true, false] {
        reply(cluster, &token, "ChangeConfiguration", &json!({"changes": changes, "dryRun": dry_run}));
    }
    cluster.ctl.until_it_says("allowlist list mapped", "10.7.0.1");
    cluster.ctl.says("connector show mapped -o json", 0, &["7340032"]);
    let two = json!({"changes": [{"deleteConnector": {"name": "mapped"}, "deleteRoute": {}}]});
    call(cluster, &token, "ChangeConfiguration", &two.to_string()).has(400, &["duplicate field `change`"]);
    for (key, is_base64) in [("-_8", true), ("+/8=", true), ("!", false)] {
        let restore = json!({"changes": [{"restoreObject": {"key": key}}], "dryRun": true}).to_string();
        call(cluster, &token, "ChangeConfiguration", &restore).has(if is_base64 { 200 } else { 400 }, &[]);
    }
}

fn the_same_request_again_changes_nothing(cluster: &TestCluster) {
    let token = token(cluster, "nightly", "admin");
    // Each request is sent twice with 2 in place of #, and then twice with 3.
    let range = json!({"connector": "printers", "ranges": ["10.6.0.1"], "note": "floor #"});
    let batch = json!([{"add_allowlist_entries": range}, {"put_connector": {"connector": {"name": "default"}}}]);
    let route = json!({"name": "again", "address_spaces": ["again.example"], "smart_hosts": ["127.0.0.1:1"],
        "tls": "verified", "auth_user": "relay"});
    let login = json!({"user": "again", "senders": ["@corp.example"]});
    let proxy = json!([{"key": "https_proxy", "value": "relay@127.0.0.1:1"}]);
    for (name, request) in [
        ("AddAllowlistEntries", range),
        ("ChangeConfiguration", json!({"changes": batch, "share_revisions": true})),
        ("ChangeConfiguration", json!({"changes": batch, "atomic": true})),
        ("SetNodeWeight", json!({"node": "n1", "weight": "#"})),
        ("PutAddressRules", json!({"kind": "alias", "put": [{"pattern": "again", "to": ["a#@corp.example"]}]})),
        ("PutRoute", json!({"route": route, "create": true, "auth_password": "secret #"})),
        ("PutCredential", json!({"credential": login, "create": true, "password": "long secret #", "scram": true})),
        ("PutAlert", json!({"alert": {"name": "again"}, "create": true, "url": "https://127.0.0.1:1/#"})),
        ("SetSettings", json!({"values": proxy, "proxy_password": "secret #"})),
    ] {
        let mut request = request.to_string();
        for (value, is_new) in [("2", true), ("2", false), ("3", true), ("3", false)] {
            let before = (!is_new).then(|| last_change(&cluster.own_ctl(1)));
            let page = call(cluster, &token, name, &request.replace('#', value));
            assert!(page.body.contains(&format!("\"changed\":{is_new}")), "{request} with {value}: {}", page.body);
            assert!(before.is_none_or(|before| before == last_change(&cluster.own_ctl(1))), "{request}");
            request = request.replace("\"create\":true", "\"create\":false");
        }
    }
}

/// One curl keeps its connections, so each request arrives before a follower would have applied the last change.
fn a_request_follows_the_change_before_it(cluster: &TestCluster) {
    let bearer = format!("Authorization: Bearer {}", token(cluster, "hasty", "admin"));
    let replies = |requests: &[(usize, &str, &Value)]| -> Vec<Value> {
        let mut curl = Command::new("curl");
        for (index, (node, name, request)) in requests.repeat(6).into_iter().enumerate() {
            curl.args((index > 0).then_some("--next"));
            curl.args(["-s4", "--noproxy", "*", "--max-time", "70", "--cacert"]).arg(cluster.authority());
            curl.args(["-H", &bearer, "--data-binary", &request.to_string()]);
            curl.arg(format!("{}/api/v1/{name}", cluster.stranger(node).origin));
        }
        let output = curl.output().unwrap().stdout;
        let replies: Vec<Value> =
            serde_json::Deserializer::from_slice(&output).into_iter().map(Result::unwrap).collect();
        assert_eq!(replies.len(), requests.len() * 6);
        replies
    };
    let (range, list) = (json!({"connector": "printers", "ranges": ["10.6.0.77"]}), json!({"connector": "printers"}));
    let batch = json!({"changes": [{"add_allowlist_entries": range}], "atomic": true});
    let (add, remove) = ("AddAllowlistEntries", "RemoveAllowlistEntries");
    let own = replies(&[(1, add, &range), (1, "ListAllowlistEntries", &list), (1, remove, &range)]);
    let missed = own.chunks(3).filter(|round| !round[1].to_string().contains("10.6.0.77")).count();
    let others = replies(&[(1, "ChangeConfiguration", &batch), (0, remove, &range)]);
    let dropped = others.chunks(2).filter(|round| round[0]["write"]["changed"] != true).count();
    assert_eq!((missed, dropped), (0, 0), "{own:?} {others:?}");
}

/// The follower still lists a range that was removed, so adding the range again would seem to change nothing.
#[test]
#[ignore = "extended: a quick test covers its subject"]
fn a_lagging_node_refuses_an_atomic_batch() {
    needs!("curl", "strace");
    let cluster = TestCluster::start_with(CONSOLE);
    let bearer = format!("Authorization: Bearer {}", token(&cluster, "hasty", "admin"));
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    let range = json!({"connector": "printers", "ranges": ["10.6.0.77"]});
    let batch = json!({"changes": [{"add_allowlist_entries": range}], "atomic": true}).to_string();
    let script = cluster.stranger(follower);
    let add = || script.request("/api/v1/ChangeConfiguration", &["-H", &bearer, "--data-binary", &batch]);
    cluster.ctl.says("allowlist add printers 10.6.0.77", 0, &[]);
    cluster.own_ctl(follower).until_it_says("allowlist list printers", "10.6.0.77");

    let log = newest_log(&cluster.nodes[follower].dir.join("data/raft/db"));
    let stall = Strace::delay(cluster.procs[follower].as_ref().unwrap().pid(), &log, "write", Duration::from_secs(60));
    cluster.own_ctl(leader).says("allowlist remove printers 10.6.0.77 --yes --no-wait", 0, &[]);
    let refused = add();
    assert!(refused.status >= 500 && refused.body.contains("PH-RAFT-003"), "{} {}", refused.status, refused.body);

    drop(stall);
    until(START, "the follower accepts the batch", || (add().status == 200).then_some(()));
    cluster.own_ctl(leader).until_it_says("allowlist list printers", "10.6.0.77");
}

fn cut_lists_go_on(cluster: &TestCluster) {
    let token = token(cluster, "pager", "admin");
    cluster.ctl.says("queue rules add hold --domain pages.example --for 1h", 0, &[]);
    for source in (1..=5).flat_map(|host| [format!("127.0.31.10{host}"), format!("127.0.45.{host}")]) {
        send(cluster.smtp, [&source, "mfp"], ["scan@corp.example", "a@pages.example"], "Page");
        reply(cluster, &token, "QueueRetry", &json!({"client_ip": source}));
    }
    let to = json!({"recipient": "a@pages.example"});
    for (name, list, count, mut request) in [
        ("ListRefusals", "refusals", 5, to.clone()),
        ("ListDevices", "devices", 5, json!({"client_ip": "127.0.45.0/24"})),
        ("ListActions", "actions", 10, json!({"who": "pager", "action": "retry"})),
        ("ListAudit", "records", 5, json!({"without_nodes": true})),
        ("MessageTrace", "messages", 5, json!({"filter": to})),
    ] {
        let items = |reply: &Value| reply[list].as_array().unwrap().clone();
        let all = until(START, name, || {
            Some(items(&reply(cluster, &token, name, &request))).filter(|all| all.len() >= count)
        });
        let mut paged = Vec::new();
        request["limit"] = (all.len() / 2).into();
        loop {
            let page = reply(cluster, &token, name, &request);
            paged.extend(items(&page));
            if page["is_cut"] == false || page["more"] == json!({}) || paged.len() > all.len() {
                break;
            }
            match name {
                "ListDevices" => request["skip"] = paged.len().into(),
                "ListAudit" => request["before"] = paged.last().unwrap()["revision"].clone(),
                _ => request["after"] = page.get("next").unwrap_or_else(|| &page["more"]).clone(),
            }
        }
        assert!(paged.len() == all.len() && all.iter().all(|one| paged.contains(one)), "{name}: {paged:?} of {all:?}");
    }
    for (limit, is_cut) in [(4, true), (5, false)] {
        assert_eq!(
            reply(cluster, &token, "QueueList", &json!({"domain": "pages.example", "limit": limit}))["is_cut"],
            is_cut
        );
    }
    call(cluster, &token, "ListRefusals", r#"{"after": "yesterday"}"#).has(400, &["position"]);
    let message = &reply(cluster, &token, "MessageTrace", &json!({}))["messages"][0];
    assert_eq!(message["internal_id_text"], message["internal_id"].to_string());
}

fn changes_before_a_refused_change_stay(cluster: &TestCluster) {
    let token = token(cluster, "importer", "admin");
    let create = |n: u32| {
        let connector = json!({"name": format!("c{n}"), "remote_ip_ranges": [format!("10.9.0.{}", n % 50)]});
        json!({"change": {"put_connector": {"create": true, "connector": connector}}})
    };
    // The last connector has the range of the first.
    let changes: Vec<Value> = (0..=50).map(create).collect();
    for shares in [true, false] {
        let body = json!({"changes": changes, "share_revisions": shares}).to_string();
        call(cluster, &token, "ChangeConfiguration", &body).has(400, &["PH-CONN-005", "c50"]);
        assert_eq!(cluster.ctl.ok(&["connector", "list"]).contains("c49"), !shares);
    }
}

/// With an empty request each call of the table reads, is incomplete, or is above the role. None may change anything.
/// Roles and replies are those of the description.
fn every_call_has_the_rights_of_the_token(cluster: &TestCluster) {
    let token = token(cluster, "reader", "viewer");
    let listed = call(cluster, &token, "", "").all("one of: ([^\"]*)").concat();
    let names: Vec<&str> = listed.split(", ").collect();
    assert!(names.len() > 60 && !names.contains(&"SignIn") && !names.contains(&"Join"), "{listed}");
    let (before, description) = (last_change(&cluster.ctl), description(cluster));
    for name in names {
        let page = call(cluster, &token, name, "{}");
        let changes = ["Put", "Set", "Add", "Remove", "Delete", "Undo", "Rollback"]
            .iter()
            .any(|verb| name.strip_prefix(verb).is_some_and(|rest| !rest.starts_with(char::is_lowercase)));
        assert!(page.status < 500 && (page.status == 403 || !changes), "{name}: {}", page.body);
        let described = &description["paths"][format!("/api/v1/{name}")]["post"];
        let is_for_viewers = described["x-role"] == "viewer" || name == "AwaitRevision";
        assert_eq!(page.status != 403, is_for_viewers, "{name}: {}", page.body);
        let schema = &described["responses"][page.status.to_string()];
        assert_described(&description, schema, &serde_json::from_str(&page.body).unwrap());
    }
    assert_eq!(last_change(&cluster.ctl), before);
}
