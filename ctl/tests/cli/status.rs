//! The status of the cluster, joining nodes, and commands that need no cluster.

use posthouse_proto::v1::{
    JoinClusterReply, LeaveClusterReply, ListFrontsReply, ListQueueRulesReply, LocalStatusReply, SessionListReply,
};
use serde_json::json;

use super::*;

#[test]
fn cluster_status_exits_by_health_and_has_the_agreed_fields() {
    let bench = Bench::new();
    bench.fake.says("cluster_status", Ok(cluster(true, "h:1")));
    let value = bench.run("cluster status -o json").exits(0).json();
    assert_eq!(value["schema"], "posthousectl/cluster-status/v1");
    assert_eq!((&value["leader"], &value["revision"]), (&json!("n1"), &json!(40)));
    let member = &value["members"][0];
    for (field, expected) in [
        ("name", json!("n1")),
        ("role", json!("leader")),
        ("state", json!("active")),
        ("reachable", json!(true)),
        ("applied", json!(40)),
        ("digest", json!("abc")),
        ("version", json!("0.1.0")),
    ] {
        assert_eq!(member[field], expected, "{field}");
    }
    assert!(bench.run("cluster status").exits(0).out.contains("leader n1"));
    assert_eq!(bench.run("cluster status -o name").exits(0).out, "n1\n");

    bench.fake.says("cluster_status", Ok(cluster(false, "h:1")));
    assert_eq!(bench.run("cluster status -o json").exits(1).json()["leader"], Value::Null);
    assert!(bench.run("status").exits(1).out.contains("NOT HEALTHY"));
}

#[test]
fn messages_that_were_set_aside_are_shown_and_leave_the_cluster_healthy() {
    let bench = Bench::new();
    let mut status = cluster(true, "h:1");
    status.members[0].quarantined = 2;
    status
        .warning_details
        .push(posthouse_proto::v1::Warning { text: "n1 has set messages aside: 2".into(), ..Default::default() });
    bench.fake.says("cluster_status", Ok(status));
    for command in ["status", "cluster status"] {
        let out = bench.run(command).exits(0).out;
        assert!(out.contains("\n! n1 has set messages aside: 2\n"), "{out}");
        let value = bench.run(&format!("{command} -o json")).exits(0).json();
        assert_eq!(value["members"][0]["quarantined"], 2, "{value}");
    }
}

#[test]
fn the_exit_code_agrees_with_the_verdict() {
    let bench = Bench::new();
    for (verdict, plain, strict) in [("refused", 1, 1), ("waits", 1, 1), ("at_risk", 0, 1), ("flowing", 0, 0)] {
        let status = ClusterStatusReply { verdict: verdict.into(), ..cluster(true, "h:1") };
        bench.fake.says("cluster_status", Ok(status));
        bench.run("status").exits(plain);
        bench.run("status -o json").exits(plain);
        bench.run("status --strict").exits(strict);
        bench.run("cluster status").exits(0);
    }
}

#[test]
fn a_machine_of_no_cluster_says_what_to_do_first() {
    let bench = Bench::new();
    let local = LocalStatusReply {
        kind: "node".into(),
        name: "n9".into(),
        state: "uninitialised".into(),
        next_step: "posthousectl cluster init".into(),
        ..LocalStatusReply::default()
    };
    bench.fake.says("local_status", Ok(local));
    let ran = bench.run("status").exits(1);
    assert!(ran.out.contains("n9") && ran.out.contains("Next   posthousectl cluster init"), "{}", ran.out);
}

#[test]
fn leaving_ends_when_the_node_has_joined_again_unseen() {
    let bench = Bench::new();
    let member = |id: &str| LocalStatusReply { state: "member".into(), membership: id.into(), ..Default::default() };
    bench.fake.says("local_status", Ok(member("c/2")));
    bench.fake.says("leave_cluster", Ok(LeaveClusterReply::default()));
    let (fake, again) = (bench.fake.clone(), member("c/4"));
    let then = std::thread::spawn(move || {
        fake.until_asked("leave_cluster", 1);
        // The command goes on waiting while the old member answers.
        fake.until_asked("local_status", fake.asked("local_status").len() + 2);
        fake.says("local_status", Ok(again));
    });
    let ran = bench.run("node leave").exits(0);
    then.join().unwrap();
    assert!(ran.out.contains("it has joined again by itself"), "{}", ran.out);
}

#[test]
fn joining_says_the_role() {
    let bench = Bench::new();
    let joined = JoinClusterReply {
        cluster: "test".into(),
        name: "n2".into(),
        role: "voter".into(),
        revision: 7,
        warnings: vec![],
    };
    bench.fake.says("join_cluster", Ok(joined));
    assert_eq!(bench.run("node add --token PHJ1-x").exits(0).out, "n2 joined test as voter   revision 7\n");
    assert_eq!(bench.fake.asked("join_cluster")[0]["token"], "PHJ1-x");
    assert_eq!(bench.run("node join --token PHJ1-x -o json").exits(0).json()["role"], "voter");
}

#[test]
fn an_empty_list_finds_nothing() {
    let bench = Bench::new();
    bench.fake.says("list_fronts", Ok(ListFrontsReply::default()));
    assert_eq!(bench.run("front list").exits(0).out, "nothing found\n");
    assert_eq!(bench.run("front list --no-headers").exits(0).out, "");
    bench.fake.says("session_list", Ok(SessionListReply::default()));
    bench.fake.says("list_queue_rules", Ok(ListQueueRulesReply::default()));
    for line in ["session list", "queue rules list"] {
        assert_eq!(bench.run(line).exits(0).out, "nothing found\n", "{line}");
    }
}

#[test]
fn error_codes_are_explained_without_a_cluster() {
    let dir = tempfile::tempdir().unwrap();
    assert!(run(dir.path(), &["explain", "ph-allow-007"], "").exits(0).out.starts_with("PH-ALLOW-007"));
    run(dir.path(), &["explain", "PH-ALLOW-999"], "").exits(3);
}

#[test]
fn what_needs_no_cluster_asks_none() {
    let dir = tempfile::tempdir().unwrap();
    assert_eq!(run(dir.path(), &["version", "-o", "json"], "").exits(0).json()["version"], env!("CARGO_PKG_VERSION"));
    assert!(run(dir.path(), &["completion", "bash"], "").exits(0).out.contains("posthousectl"));
    let refused = run(dir.path(), &["conector", "list"], "").exits(2).err;
    assert!(refused.starts_with("error  PH-CTL-001  ") && refused.contains("did you mean connector?"), "{refused}");
    assert_eq!(run(dir.path(), &["conector", "-o", "json"], "").exits(2).problem()["code"], "PH-CTL-001");
    let help = run(dir.path(), &["connector", "create", "--help"], "").exits(0).out;
    assert!(help.contains("\nExamples:\n"), "{help}");
    for flag in ["--from", "--bind", "--max-message-size", "--tarpit-interval"] {
        assert!(help.contains(flag), "{flag} is missing in\n{help}");
    }
}
