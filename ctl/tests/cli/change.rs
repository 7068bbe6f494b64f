//! The output of changes, what they wait for, and how they are refused.

use posthouse_proto::v1::{ListDomainsReply, ListRoutesReply};
use serde_json::json;
use tonic::Status;

use posthouse_client::advice;
use posthouse_policy::advice::{Warning, WarningKind};

use super::*;
use crate::fake::refusal;

#[test]
fn a_change_says_its_revision_and_waits_for_every_node() {
    let bench = Bench::new();
    bench.writes(&[]);
    let ran = bench.run("connector create x --from 10.0.0.1 --relay external --bind 25 --reason because").exits(0);
    assert_eq!(ran.out, "connector \"x\" created   revision 41   on 2/2 nodes in 12 ms\n");
    assert_eq!(ran.err, "warning  host bits\n");
    let request = &bench.fake.asked("put_connector")[0];
    assert_eq!(request["create"], json!(true));
    assert_eq!(request["connector"]["rights"], json!(["anonymous:accept_any_recipient"]));
    assert_eq!(request["connector"]["bindings"], json!(["0.0.0.0:25", "[::]:25"]));
    assert_eq!(request["options"]["reason"], json!("because"));
    let waited = &bench.fake.asked("await_revision")[0];
    assert_eq!((&waited["revision"], &waited["timeout_ms"]), (&json!(41), &json!(30_000)));

    let value = bench.run("connector create x --from 10.0.0.1 -o json --wait=5s").exits(0).json();
    assert_eq!((&value["revision"], &value["changed"]), (&json!(41), &json!(true)));
    assert_eq!((&value["confirmed"], &value["missing"]), (&json!(["n1", "n2"]), &json!([])));
    assert_eq!(value["warnings"], json!(["host bits"]));
    assert_eq!(bench.fake.asked("await_revision")[1]["timeout_ms"], json!(5000));

    bench.run("connector create x --from 10.0.0.1 --no-wait").exits(0);
    assert_eq!(bench.fake.asked("await_revision").len(), 2);
}

#[test]
fn nodes_that_have_not_confirmed_are_named_and_the_change_is_committed() {
    let bench = Bench::new();
    bench.writes(&["n3"]);
    let ran = bench.run("connector create x --from 10.0.0.1").exits(7);
    assert!(ran.out.contains("revision 41   on 2/3 nodes"), "{}", ran.out);
    assert!(ran.err.contains("committed") && ran.err.contains("n3"), "{}", ran.err);
    let ran = bench.run("connector create x --from 10.0.0.1 -o json").exits(7);
    assert_eq!(ran.json()["missing"], json!(["n3"]));
    assert_eq!(ran.problem()["code"], "PH-CTL-006");
}

#[test]
fn a_dry_run_waits_for_nobody() {
    let bench = Bench::new();
    bench.fake.says("put_connector", Ok(WriteReply { dry_run: true, ..written() }));
    let ran = bench.run("connector create x --from 10.0.0.1 --dry-run").exits(0);
    assert!(ran.out.contains("would be created"), "{}", ran.out);
    assert!(bench.fake.asked("await_revision").is_empty());
    assert_eq!(bench.fake.asked("put_connector")[0]["options"]["dry_run"], json!(true));
}

#[test]
fn refusals_keep_their_exit_codes() {
    let bench = Bench::new();
    for exit in [1, 3, 4, 6, 8, 9] {
        bench.fake.says("put_connector", Err::<WriteReply, _>(refusal("PH-CONN-003", exit)));
        let ran = bench.run("connector set x --max-size 5MB").exits(exit.try_into().unwrap());
        assert_eq!(ran.err, "error  PH-CONN-003  what\nWhy    why\nFix    fix\n");
    }
    bench.fake.says("put_connector", Err::<WriteReply, _>(Status::invalid_argument("no details")));
    bench.run("connector set x --max-size 5MB").exits(8);
}

#[test]
fn the_last_administrator_is_removed_only_after_a_question() {
    let bench = Bench::new();
    bench.writes(&[]);
    let warning = "no user with the role admin is left: only root on a node can add one";
    let mut alone = written();
    advice::set(&mut alone, [advice::warning_out(&Warning::new(WarningKind::NoAdmin, warning))]);
    bench.fake.says("delete_administrator", Ok(alone));
    let ran = bench.run("user remove anna").exits(2);
    assert!(ran.err.contains(warning), "{}", ran.err);
    let asked = bench.fake.asked("delete_administrator");
    assert!(asked.iter().all(|request| request["options"]["dry_run"] == true), "{asked:?}");
    bench.run("user remove anna --yes").exits(0);
    bench.fake.says("delete_administrator", Ok(written()));
    bench.run("user remove anna").exits(0);
}

#[test]
fn a_node_of_0_5_0_ends_the_access_too() {
    let bench = Bench::new();
    bench.writes(&[]);
    let stays = Warning::new(WarningKind::AccessStays, "anna can still use what keeps working");
    let mut reply = written();
    advice::set(&mut reply, [advice::warning_out(&stays)]);
    bench.fake.says("delete_administrator", Ok(reply));
    for (line, is_cascade) in [("user remove anna", true), ("user remove anna --keep-access", false)] {
        bench.run(line).exits(0);
        let options = bench.fake.asked("delete_administrator").pop().unwrap()["options"].take();
        assert_eq!([&options["dry_run"], &options["cascade"]], [false, is_cascade], "{line}");
    }
}

#[test]
fn a_rollback_suggests_the_object_that_was_meant() {
    let bench = Bench::new();
    bench.fake.says("rollback", Err::<WriteReply, _>(refusal("PH-HIST-002", 3)));
    bench.fake.says("list_connectors", Ok(connectors())).says("list_routes", Ok(ListRoutesReply::default()));
    for object in ["scanners", "connector/scaners"] {
        let ran = bench.run(&format!("history rollback 4 --object {object}")).exits(3);
        assert!(ran.err.contains("did you mean \"connector/scanners\""), "{}", ran.err);
    }
}

#[test]
fn both_spellings_of_a_verb_ask_the_same() {
    let bench = Bench::new();
    bench.writes(&[]);
    bench.fake.says("put_domain", Ok(written())).says("put_route", Ok(written()));
    bench.fake.says("list_domains", Ok(ListDomainsReply::default()));
    bench.run("domain add corp.example --type internal-relay").exits(0);
    bench.run("domain create corp.example --type internal-relay").exits(0);
    let asked = bench.fake.asked("put_domain");
    assert_eq!(asked[0], asked[1]);
    assert_eq!(asked[0]["domain"], json!({"name": "corp.example", "type": "internal_relay", "revision": 0}));
    bench.run("domain add *.com --accept-risk").exits(2);
    bench.run("domain add *.com --accept-risk --reason lab").exits(0);
    assert_eq!(bench.fake.asked("put_domain")[2]["options"]["accept_risk"], json!(true));
    bench.run("route add * --to 127.0.0.1:2526 --to [::1]:25").exits(0);
    let route = &bench.fake.asked("put_route")[0]["route"];
    assert_eq!((&route["name"], &route["address_spaces"]), (&json!("default"), &json!(["*"])));
    assert_eq!(route["smart_hosts"], json!(["127.0.0.1:2526", "[::1]:25"]));
    assert_eq!(bench.run("domain list -o json").exits(0).json()["domains"], json!([]));
}
