//! Errors for administrators: each names the cause and the command that fixes it, and has its exit code.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use posthouse_tests::TestCluster;

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn errors_name_cause_and_fix() {
    let mut cluster = TestCluster::start();
    let ctl = cluster.ctl.clone();
    let refused = |args: &[&str], exit: i32, words: &[&str]| {
        let (code, said) = ctl.fails(args);
        assert_eq!(code, exit, "{args:?}: {said}");
        for word in words {
            assert!(said.contains(word), "{args:?} should say {word:?}: {said}");
        }
    };
    refused(&["connector", "show", "printer"], 3, &["printer", "did you mean", "printers"]);
    refused(&["connector", "create", "printers", "--from", "127.0.50.1"], 6, &["PH-CONN-002", "exists"]);
    refused(
        &["connector", "create", "again", "--from", "127.0.31.0/24"],
        8,
        &["PH-CONN-005", "printers", "127.0.31.0/24", "again"],
    );
    refused(
        &["connector", "create", "half", "--from", "127.0.31.128-127.0.32.5"],
        8,
        &["PH-CONN-005", "printers", "127.0.31.128-127.0.32.5"],
    );
    refused(
        &["connector", "create", "world", "--from", "10.0.0.0/8", "--relay", "external"],
        1,
        &["PH-ALLOW-007", "--accept-risk"],
    );
    refused(&["allowlist", "add", "printers", "127.0.31.300"], 8, &["127.0.31.300"]);
    refused(&["allowlist", "add", "nobody", "127.0.31.3"], 3, &["nobody"]);
    refused(&["domain", "remove", "other.example", "--yes"], 3, &["PH-DOM-001", "other.example"]);
    refused(&["domain", "add", "*.co.uk"], 1, &["PH-DOM-004", "*.co.uk", "--accept-risk"]);
    refused(&["route", "add", "*", "--to", "127.0.0.1:2525", "--name", "default"], 6, &["PH-ROUTE-002"]);
    refused(&["queue", "delete", "--yes"], 2, &["no filter was given", "--all"]);
    refused(&["node", "drain", "n9"], 3, &["PH-NODE-001", "n9"]);
    refused(&["connector", "delete", "printers"], 2, &["--yes"]);

    // A rollback that would restore an accepted risk asks for acceptance again.
    ctl.ok(&["domain", "add", "*.co.uk", "--accept-risk", "--reason", "a lab"]);
    let revision = ctl.json(&["domain", "show", "co.uk"])["revision"].to_string();
    ctl.ok(&["domain", "remove", "co.uk", "--yes"]);
    let again = ["history", "rollback", revision.as_str(), "--object", "domain/co.uk", "--yes", "--reason", "x"];
    let (code, said) = ctl.fails(&again);
    assert!(code == 1 && said.contains("PH-DOM-004"), "{code}: {said}");

    // Compare and swap: a change with an old revision is refused.
    let listed = ctl.json(&["connector", "list"]);
    let connectors = listed["connectors"].as_array().unwrap();
    let printers = connectors.iter().find(|connector| connector["name"] == "printers").unwrap();
    let revision = printers["revision"].as_u64().unwrap().to_string();
    assert_eq!(printers["remote_ip_ranges"][0], "127.0.31.0/24");
    ctl.ok(&["connector", "set", "printers", "--comment", "floor 3", "--if-revision", &revision]);
    let stale = ["connector", "set", "printers", "--comment", "floor 4", "--if-revision", &revision];
    refused(&stale, 6, &["PH-REV-001"]);
    // A dry run changes nothing.
    ctl.ok(&["connector", "set", "printers", "--comment", "floor 5", "--dry-run"]);
    assert_eq!(ctl.json(&["connector", "show", "printers"])["comment"], "floor 3");

    // The history records who made a change, and why.
    ctl.ok(&["allowlist", "add", "printers", "127.0.31.44", "--note", "new scanner", "--reason", "ticket 4711"]);
    let history = ctl.json(&["history", "list"]).to_string();
    assert!(history.contains("ticket 4711") && history.contains("127.0.31.44"), "{history}");
    assert!(!history.contains(&cluster.password));

    // `explain` refuses an unlisted address as a session does, with exit code 1 and the command that fixes it.
    let (code, _) = ctl.fails(&["explain", "ip", "127.0.9.9", "--from", "a@x.example", "--to", "b@y.example"]);
    assert_eq!(code, 1);
    let explained = ctl.json(&["explain", "ip", "127.0.9.9", "--from", "a@x.example", "--to", "b@y.example"]);
    assert_eq!(explained["verdict"], "reject");
    assert!(explained["reply"].as_str().unwrap().starts_with("550 5.7.54"), "{explained}");

    // With one node down, a write succeeds and names the node that has not confirmed it.
    cluster.kill_node(2);
    let (code, said) = ctl.fails(&["domain", "add", "late.example", "--wait=2s"]);
    assert!(code == 0 && said.contains("not on n3 yet"), "{code}: {said}");
    assert!(ctl.ok(&["domain", "list"]).contains("late.example"), "the change is made all the same");
    // Without a majority, changes fail with their own exit code, and mail continues.
    cluster.kill_node(1);
    // (A leader that has just lost its majority may still accept the change and never get a confirmation: exit code 7.)
    posthouse_tests::until(std::time::Duration::from_secs(40), "exit code 5: no leader", || {
        let (code, said) = ctl.fails(&["domain", "add", "never.example"]);
        assert!(code == 5 || code == 7, "{code}: {said}");
        (code == 5).then_some(())
    });
    let device = posthouse_tests::Device::new("127.0.31.7", cluster.smtp);
    posthouse_tests::until(std::time::Duration::from_secs(10), "mail goes on without a quorum", || {
        matches!(device.send("no-quorum", "x@partner.example"), posthouse_tests::Outcome::Promised(_)).then_some(())
    });
    cluster.message_with("no-quorum@device.example");
}
