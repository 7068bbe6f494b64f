//! Second copies in `status`, and nodes whose queue moves to another one.

use posthouse_proto::v1::{ListNodesReply, Takeover};
use serde_json::json;

use super::*;

/// `n1`, and `n2` with this many messages.
fn two_nodes(queued: u64) -> ClusterStatusReply {
    let mut status = cluster(true, "h:1");
    let second = Member { name: "n2".into(), state: "draining".into(), queued, ..status.members[0].clone() };
    status.members.push(second);
    status
}

#[test]
fn status_shows_where_the_copies_are() {
    let bench = Bench::new();
    let mut status = two_nodes(3);
    status.members[0].shadow = "n2".into();
    (status.members[1].shadow, status.members[1].single_copies) = ("n1".into(), 3);
    status.members[1].single_copies_cause = "no_room".into();
    let takeover = Takeover {
        node: "n3".into(),
        successor: "n1".into(),
        holders: vec!["n3".into()],
        waits_for: vec!["n3".into()],
    };
    status.takeovers.push(takeover);
    bench.fake.says("cluster_status", Ok(status));
    let out = bench.run("status").exits(0).out;
    for part in ["COPIES ON", "n1 (3 not)", "n1 takes over the messages of n3; n3 may have more and does not answer\n"]
    {
        assert!(out.contains(part), "{part} is missing in\n{out}");
    }
    let value = bench.run("status -o json").exits(0).json();
    assert_eq!(value["members"][1]["single_copies_cause"], "no_room");
    assert_eq!(value["takeovers"][0]["waits_for"], json!(["n3"]));
}

#[test]
fn a_queue_moves_until_the_machine_can_be_switched_off() {
    let bench = Bench::new();
    bench.writes(&[]);
    bench.fake.says("set_node_state", Ok(written())).says("cluster_status", Ok(two_nodes(12)));
    bench.fake.says("check_node", Ok(posthouse_proto::v1::CheckNodeReply { is_safe: true, ..Default::default() }));
    let ran = std::thread::scope(|scope| {
        let ran = scope.spawn(|| bench.run("node drain n2 --move-queue"));
        bench.fake.until_asked("cluster_status", 2);
        // Another node still reads from it.
        let mut status = two_nodes(0);
        status.takeovers.push(Takeover { node: "n2".into(), holders: vec!["n2".into()], ..Takeover::default() });
        bench.fake.says("cluster_status", Ok(status));
        bench.fake.until_asked("cluster_status", bench.fake.asked("cluster_status").len() + 2);
        bench.fake.says("cluster_status", Ok(two_nodes(0)));
        ran.join().unwrap()
    });
    let ran = ran.exits(0);
    let lines = [
        "n2: 12 messages queued\n",
        "n2: another node is taking over the last messages\n",
        "n2 has no messages left and can be switched off\n",
    ];
    assert!(ran.err.ends_with(&lines.concat()), "{}", ran.err);
    assert_eq!(bench.fake.asked("check_node")[0]["whole_machine"], json!(true));
    let asked = &bench.fake.asked("set_node_state")[0];
    assert_eq!((&asked["state"], &asked["move_queue"]), (&json!("draining"), &json!(true)));

    bench.run("node resume n2").exits(0);
    assert_eq!(bench.fake.asked("set_node_state")[1]["move_queue"], json!(false));
}

#[test]
fn a_queue_that_no_other_node_can_take_stays() {
    let bench = Bench::new();
    bench.writes(&[]);
    let mut status = two_nodes(12);
    status.members[0].reachable = false;
    bench.fake.says("set_node_state", Ok(written())).says("cluster_status", Ok(status));
    let ran = bench.run("node drain n2 --move-queue").exits(1);
    assert!(ran.err.contains("PH-NODE-020  no other node can take the messages of n2"), "{}", ran.err);
}

#[test]
fn the_dry_run_of_a_removal_tries_the_drain() {
    let bench = Bench::new();
    let nodes = ListNodesReply { nodes: two_nodes(2).members, ..ListNodesReply::default() };
    let tried = WriteReply { dry_run: true, changed: true, ..written() };
    bench.fake.says("list_nodes", Ok(nodes)).says("set_node_state", Ok(tried.clone())).says("remove_node", Ok(tried));
    let ran = bench.run("node remove n2 --move-queue --dry-run").exits(0);
    assert!(ran.out.contains("would be removed") && ran.err.contains("emptied first"), "{}{}", ran.out, ran.err);
    for method in ["set_node_state", "remove_node"] {
        assert_eq!(bench.fake.asked(method)[0]["options"]["dry_run"], json!(true), "{method}");
    }
    let asked = &bench.fake.asked("remove_node")[0];
    assert_eq!((&asked["when_empty"], &asked["force"]), (&json!(true), &json!(false)), "the other checks still run");
}

#[test]
fn a_node_with_messages_is_removed_after_they_have_moved() {
    let bench = Bench::new();
    bench.writes(&[]);
    let nodes = ListNodesReply { nodes: two_nodes(2).members, ..ListNodesReply::default() };
    bench.fake.says("list_nodes", Ok(nodes)).says("cluster_status", Ok(two_nodes(0)));
    bench.fake.says("set_node_state", Ok(written())).says("remove_node", Ok(written()));
    let refused = bench.run("node remove n2").exits(2).err;
    assert!(refused.contains("its 2 messages") && refused.contains("--move-queue"), "{refused}");
    bench.run("node remove n2 --move-queue --yes").exits(0);
    assert_eq!(bench.fake.asked("set_node_state")[0]["move_queue"], json!(true));
    assert_eq!(bench.fake.asked("remove_node").len(), 1);
}

#[test]
fn held_messages_end_a_removal_before_the_drain() {
    let bench = Bench::new();
    let mut nodes = ListNodesReply { nodes: two_nodes(50).members, ..ListNodesReply::default() };
    (nodes.nodes[1].state, nodes.nodes[1].held) = ("active".into(), 50);
    bench.fake.says("list_nodes", Ok(nodes));
    for line in ["node remove n2 --yes", "node remove n2 --dry-run"] {
        let refused = bench.run(line).exits(1).err;
        assert!(refused.contains("50 messages") && refused.contains("node remove n2 --move-queue"), "{refused}");
    }
    assert!(bench.fake.asked("set_node_state").is_empty());
}
