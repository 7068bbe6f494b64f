//! Connectors, their allowlists, and the rights of an address.

use posthouse_proto::v1::{AllowlistEntry, ExplainCandidate, ExplainIpReply, ListAllowlistEntriesReply, UsageScope};
use serde_json::json;

use super::*;
use crate::fake::refusal;

#[test]
fn connector_list_flattens_its_lists() {
    let bench = Bench::new();
    bench.fake.says("list_connectors", Ok(connectors()));
    let value = bench.run("connector list -o json").exits(0).json();
    let connector = &value["connectors"][0];
    assert_eq!(connector["bindings"], json!(["0.0.0.0:25", "[::]:25"]));
    assert_eq!(connector["remote_ip_ranges"], json!(["10.20.31.0/26"]));
    assert_eq!(connector["enabled"], json!(true));
    let table = bench.run("connector list --no-headers").exits(0).out;
    assert_eq!(table, "scanners  :25  10.20.31.0/26  internal  -  never  enabled\n");
    let line = bench.run("connector list -o jsonl").exits(0).out;
    assert_eq!(serde_json::from_str::<Value>(line.trim_end()).unwrap()["name"], "scanners");
}

#[test]
fn an_unknown_name_is_not_found_and_the_nearest_is_named() {
    let bench = Bench::new();
    bench.fake.says("list_connectors", Ok(connectors()));
    let problem = bench.run("connector show scaners -o json").exits(3).problem();
    assert_eq!(problem["code"], "PH-CONN-001");
    assert!(problem["fix"].as_str().unwrap().contains("did you mean \"scanners\"?"), "{problem}");

    bench.fake.says("delete_connector", Err::<WriteReply, _>(refusal("PH-CONN-001", 3)));
    let ran = bench.run("connector delete scaners --yes").exits(3);
    assert!(ran.err.contains("did you mean \"scanners\"?"), "{}", ran.err);
}

#[test]
fn the_wizard_asks_for_what_is_missing_and_shows_the_command() {
    let bench = Bench::new();
    bench.writes(&[]);
    bench.fake.says("list_connectors", Ok(connectors()));
    let line = "connector create printers --wizard --max-size 50MB";
    let ran = bench.run_with(line, "anonymous-relay\n10.20.31.0/26\n\nyes\n").exits(0);
    for shown in [
        "1  anonymous-relay",
        "connector create printers --max-size 50MB --template anonymous-relay --from 10.20.31.0/26 --bind 25",
        "warning  host bits",
    ] {
        assert!(ran.err.contains(shown), "{shown}: {}", ran.err);
    }
    assert!(ran.out.contains("connector \"printers\" created"), "{}", ran.out);
    let asked = bench.fake.asked("put_connector");
    assert_eq!(asked.iter().map(|one| &one["options"]["dry_run"]).collect::<Vec<_>>(), [&json!(true), &json!(false)]);
    let made = &asked[1]["connector"];
    assert_eq!(made["remote_ip_ranges"], json!(["10.20.31.0/26"]));
    assert_eq!(made["max_message_size"], json!(50 << 20));
    assert_eq!(made["rights"], json!(["anonymous:accept_any_recipient"]));
    assert!(bench.run("connector create scanners --wizard").exits(6).err.contains("exists"), "asked for nothing");
    // "no" and the end of the input both decline.
    bench.run_with(line, "1\n10.20.31.0/26\n\nno\n").exits(2);
    bench.run_with(line, "1\n").exits(2);
    assert_eq!(bench.fake.asked("put_connector").len(), 3, "tried once more, and not made");
}

#[test]
fn a_shortcut_on_an_existing_connector_holds_for_the_revision_that_was_read() {
    let bench = Bench::new();
    bench.writes(&[]);
    bench.fake.says("list_connectors", Ok(connectors()));
    bench.run("connector set scanners --relay external").exits(0);
    let request = &bench.fake.asked("put_connector")[0];
    assert_eq!(request["options"]["if_revision"], json!(9));
    assert_eq!(request["connector"]["permission_groups"], json!(["anonymous_users"]));
    assert_eq!(request["connector"]["remote_ip_ranges"], Value::Null);
}

#[test]
fn a_shortcut_that_contradicts_a_list_changes_nothing() {
    let bench = Bench::new();
    bench.writes(&[]);
    bench.fake.says("list_connectors", Ok(connectors()));
    let right = "--rights anonymous:accept_any_recipient";
    for line in [
        "connector create x --from 10.0.0.1 --permission-groups exchange_users --relay external".to_owned(),
        format!("connector create x --from 10.0.0.1 --template internal-only {right}"),
        format!("connector set scanners --relay internal {right}"),
        "connector set scanners --relay none --permission-groups anonymous_users".to_owned(),
    ] {
        let ran = bench.run(&line).exits(2);
        assert!(ran.err.contains("contradict each other") && ran.err.contains("Fix    leave --"), "{}", ran.err);
    }
    assert!(bench.fake.asked("put_connector").is_empty());
}

#[test]
fn explain_ip_exits_by_verdict() {
    let bench = Bench::new();
    let mut reply = ExplainIpReply {
        connector: "scanners".into(),
        verdict: "accept".into(),
        reply: "250 2.1.5 Recipient OK".into(),
        candidates: vec![ExplainCandidate {
            connector: "scanners".into(),
            range: "10.20.31.0/26".into(),
            result: "wins".into(),
            ..ExplainCandidate::default()
        }],
        ..ExplainIpReply::default()
    };
    bench.fake.says("explain_ip", Ok(reply.clone()));
    let line = "explain ip 10.20.31.7 --port 25 --from s@c.example --to a@p.example -o json";
    let value = bench.run(line).exits(0).json();
    assert_eq!((&value["connector"], &value["verdict"]), (&json!("scanners"), &json!("accept")));
    assert_eq!(value["candidates"][0]["result"], "wins");
    let request = &bench.fake.asked("explain_ip")[0];
    assert_eq!((&request["sender"], &request["recipients"]), (&json!("s@c.example"), &json!(["a@p.example"])));
    reply.verdict = "reject".into();
    bench.fake.says("explain_ip", Ok(reply));
    bench.run(line).exits(1);
    // A script may pass an empty credential.
    bench.run("explain ip 10.20.31.7 --helo= --auth=").exits(1);
    bench.run("explain ip 10.20.31.777").exits(2);
}

#[test]
fn an_entry_of_the_allowlist_says_until_when_it_grants() {
    let bench = Bench::new();
    bench.writes(&[]);
    bench.fake.says("add_allowlist_entries", Ok(written()));
    let add = |expires: &str| bench.run(&format!("allowlist add scanners 10.20.31.70 {expires}"));
    let ran = add("--expires 90").exits(2);
    assert!(ran.err.contains("90s") && ran.err.contains("90d"), "{}", ran.err);
    add("--expires 2020-01-01").exits(2);
    assert!(bench.fake.asked("add_allowlist_entries").is_empty());

    assert!(add("--expires 90d").exits(0).out.contains("\ngrants until 20"));
    assert!(add("--expires 2999-01-01").exits(0).out.ends_with("\ngrants until 2999-01-01 00:00:00Z\n"));
    assert!(add("--expires never").exits(0).out.ends_with("\ngrants until it is removed\n"));
    assert!(!add("").exits(0).out.contains("grants"), "what was not given is not known");
    assert_eq!(add("--expires 2999-01-01 -o json").exits(0).json()["expires_at"], "2999-01-01T00:00:00Z");
    let asked = bench.fake.asked("add_allowlist_entries");
    let secs: Vec<&Value> = asked.iter().map(|request| &request["expires_in_secs"]).collect();
    assert_eq!((secs[0], secs[2], secs[3]), (&json!(7_776_000), &json!(0), &Value::Null));
    assert!(secs[1].as_u64().unwrap() > 7_776_000, "{secs:?}");
}

fn old_entry(range: &str, last_seen: &str) -> AllowlistEntry {
    AllowlistEntry {
        connector: "scanners".into(),
        range: range.into(),
        created_at: "2026-01-01T00:00:00.000Z".into(),
        last_seen: last_seen.into(),
        ..AllowlistEntry::default()
    }
}

/// Two stale entries and one in use, as from a node whose records begin at `since`.
fn entries(since: &str, unreachable: &[&str]) -> ListAllowlistEntriesReply {
    ListAllowlistEntriesReply {
        entries: vec![
            old_entry("10.0.0.1", ""),
            old_entry("10.0.0.2", "2026-06-29T00:00:00.000Z"),
            old_entry("10.0.0.3", "2026-02-01T00:00:00.000Z"),
        ],
        usage: Some(UsageScope {
            since: since.into(),
            since_node: "n2".into(),
            gaps: vec![],
            answered_at: "2026-06-30T00:00:00.000Z".into(),
            unreachable: unreachable.iter().map(|&name| name.to_owned()).collect(),
        }),
        ..ListAllowlistEntriesReply::default()
    }
}

#[test]
fn stale_entries_are_listed_and_removed_only_when_every_node_knows() {
    let bench = Bench::new();
    bench.fake.says("list_allowlist_entries", Ok(entries("2025-01-01T00:00:00Z", &[])));
    bench.fake.says("remove_allowlist_entries", Ok(written()));
    bench.fake.says("await_revision", Ok(AwaitRevisionReply::default()));
    let ran = bench.run("allowlist stale -o json");
    let ranges: Vec<_> = ran.json()["entries"].as_array().unwrap().iter().map(|one| one["range"].clone()).collect();
    assert_eq!((ranges, ran.exits(1).err.as_str()), (vec![json!("10.0.0.1"), json!("10.0.0.3")], ""));
    bench.run("allowlist stale --days 365").exits(0);
    bench.run("allowlist stale --days 0").exits(2);

    assert!(bench.run("allowlist stale --remove").exits(2).err.contains("--yes"), "it asks");
    let asked = bench.fake.asked("remove_allowlist_entries");
    assert!(asked.iter().all(|request| request["options"]["dry_run"] == true), "only tried: {asked:?}");
    let ran = bench.run("allowlist stale --remove --yes --reason review -o json").exits(0);
    assert_eq!(ran.json()["removed"].as_array().unwrap().len(), 2);
    let removal = bench.fake.asked("remove_allowlist_entries").pop().unwrap();
    assert_eq!((&removal["ranges"], &removal["options"]["dry_run"]), (&json!(["10.0.0.1", "10.0.0.3"]), &json!(false)));
    assert_eq!(removal["options"]["reason"], "review");

    // An unreachable node, and a node whose records are too short.
    let before = bench.fake.asked("remove_allowlist_entries").len();
    bench.fake.says("list_allowlist_entries", Ok(entries("2025-01-01T00:00:00Z", &["n3"])));
    for line in ["allowlist stale", "allowlist stale --remove --yes"] {
        assert!(bench.run(line).exits(5).err.contains("n3"), "{line}");
    }
    bench.fake.says("list_allowlist_entries", Ok(entries("2026-06-01T00:00:00Z", &[])));
    assert!(bench.run("allowlist stale").exits(1).err.contains("n2 has recorded"));
    let refused = bench.run("allowlist stale --remove --yes").exits(1);
    assert!(refused.err.contains("PH-ALLOW-010") && refused.err.contains("--accept-gap"), "{}", refused.err);
    assert_eq!(bench.fake.asked("remove_allowlist_entries").len(), before, "nothing was removed");
    bench.run("allowlist stale --remove --yes --accept-gap").exits(0);
    assert!(bench.fake.asked("remove_allowlist_entries").len() > before);
}
