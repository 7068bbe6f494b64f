//! Nodes are replaced by machines with empty disks, removed, and joined again, while devices that never retry send
//! messages. No device is refused. Sessions break only if they were open on a node when it was killed, and messages are
//! lost only with a destroyed disk. Two replacements; `POSTHOUSE_TEST_FULL=1` makes 20, at 50 messages a second.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use posthouse_tests::clients::grpc::{
    self, FAILED_PRECONDITION, INVALID_ARGUMENT, OK, PERMISSION_DENIED, bytes, number,
};
use posthouse_tests::clients::load::demand_load;
use posthouse_tests::clients::never_retry::{OnDrop, Tally};
use posthouse_tests::cluster::{START, Stage};
use posthouse_tests::dice::is_full;
use posthouse_tests::faults::strikes::{Kill, in_rotation};
use posthouse_tests::ledger::demand_few_repeats;
use posthouse_tests::stalls::ran_since;
use posthouse_tests::{Device, Outcome, TestCluster, free_port, needs, until};
use serde_json::Value;

/// Time within which a removed node has learned it.
const LEARNS_WITHIN: Duration = Duration::from_secs(60);

#[test]
#[ignore = "extended: a long run under load"]
fn replaced_and_removed_nodes_fail_no_device() {
    needs!("curl");
    // Retry after a second instead of a minute, to shorten the test.
    let node_lines = "[queue]\nglitch_retry_interval = \"1s\"\n";
    let stage = Stage { node_lines, ..Stage::loopback() };
    let mut cluster = TestCluster::start_on(&stage);
    cluster.wait_healthy();
    (0..3).for_each(|index| in_rotation(&cluster, index));
    // Each device sends two messages a second.
    let (devices, replacements) = if is_full() { (30, 20) } else { (10, 2) };
    let (tally, stop, target) = (Tally::default(), AtomicBool::new(false), cluster.smtp);
    let began = Instant::now();
    let kills: Vec<Kill> = std::thread::scope(|scope| {
        let _stop = OnDrop(&stop);
        scope.spawn(|| tally.storm(devices, target, &stop));
        let kills = (0..replacements).map(|number| replace(&stage, &mut cluster, number)).collect();
        remove_with_a_message(&mut cluster);
        remove_leader(&cluster);
        kills
    });
    let took = ran_since(began);
    let (ledger, taken) = (tally.ledger.into_inner().unwrap(), tally.taken.into_inner().unwrap());
    let (tried, failed) = (tally.tried.into_inner(), tally.failed.into_inner().unwrap());
    let was_on_lost_disk = |id: &str| kills.iter().any(|kill| kill.had(&taken[id].0, taken[id].1));
    let (twice, lost) = ledger.settle_except(&cluster, Duration::from_secs(60), was_on_lost_disk);
    demand_few_repeats(twice, kills.len());
    println!(
        "MEMBERS {replacements} nodes replaced, 2 removed; messages {tried}, promised {}, lost 0, twice {twice}; \
         sessions broken by kills {}, messages lost with {replacements} destroyed disks {lost}; the slowest banner came \
         after {} ms",
        ledger.promised(),
        failed.len(),
        tally.slowest_banner_ms.into_inner(),
    );
    let unexplained: Vec<_> = failed.iter().filter(|message| !kills.iter().any(|kill| kill.broke(message))).collect();
    for message in &unexplained {
        let at = message.from.duration_since(began);
        println!("{} on \"{}\", {at:?} after the start: {:?}", message.id, message.node, message.outcome);
    }
    // Short runs share the machine with other tests. Without processors there is no leader, and nodes refuse what they
    // cannot decide by a recent state.
    let allowed = if is_full() { 0 } else { tried / 50 };
    assert!(unexplained.len() <= allowed, "{} of {tried} messages were not accepted", unexplained.len());
    demand_load(tried, took);
}

/// Waits until `cluster status` reports a healthy cluster with this many members, all of them voters and nothing else in the
/// Raft group.
fn healthy(cluster: &TestCluster, members: usize) -> Value {
    until(START, &format!("{members} healthy members"), || {
        let output = cluster.ctl.run(&["cluster", "status", "-o", "json"]);
        let status: Value = serde_json::from_slice(&output.stdout).ok()?;
        let listed = status["members"].as_array()?.len();
        (output.status.success() && listed == members && status["voters"] == members).then_some(status)
    })
}

/// Kills a node for good, and lets a machine with an empty disk take its place: with its name, or with another one.
fn replace(stage: &Stage<'_>, cluster: &mut TestCluster, number: usize) -> Kill {
    let index = (cluster.leader() + number) % 3;
    let old = cluster.nodes[index].name.clone();
    let name = if number.is_multiple_of(2) { old.clone() } else { format!("n{}", 4 + number) };
    let kill = Kill::strike(cluster, index);
    let began = Instant::now();
    cluster.replace_node(stage, index, &name);
    in_rotation(cluster, index);
    healthy(cluster, 3);
    println!("{old} replaced by {name} after {} ms", began.elapsed().as_millis());
    kill
}

/// The leader is removed with a message that waits for its next hop. It loses every right, and joins again with the
/// message.
fn remove_with_a_message(cluster: &mut TestCluster) {
    let index = cluster.leader();
    let node = cluster.nodes[index].clone();
    let closed = format!("127.0.0.1:{}", free_port());
    cluster.ctl.ok(&["route", "add", "later.example", "--to", &closed]);
    // With a copy, another node would deliver the message even if this one lost it. The other devices keep theirs.
    let source = "127.0.32.7";
    cluster.ctl.ok(&["connector", "create", "one-copy", "--template", "anonymous-relay", "--from", source]);
    cluster.ctl.ok(&["connector", "set", "one-copy", "--shadow", "off"]);
    let outcome = Device::new(source, node.smtp).send("waits", "x@later.example");
    assert!(matches!(outcome, Outcome::Promised(_)), "{outcome:?}");
    let (code, said) = cluster.ctl.fails(&["node", "remove", &node.name, "--yes", "--patience", "1s"]);
    assert!(code == 7 && said.contains("stays a drained member"), "{code}: {said}");
    until(START, "the messages of the other devices have left the node", || {
        (cluster.ctl.try_json(&["queue", "summary", "--on-node", &node.name])?["messages"] == 1).then_some(())
    });
    cluster.ctl.ok(&["node", "remove", &node.name, "--yes", "--force"]);
    let status = healthy(cluster, 2);
    assert_ne!(status["leader"], node.name.as_str());

    let own = cluster.own_ctl(index);
    until(LEARNS_WITHIN, "the node learns that it was removed", || {
        let (code, page) = cluster.node_page(index, "/readyz");
        (code == 503 && page.contains("the cluster has removed this node")).then_some(())
    });
    let output = own.run(&["status"]);
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.code() == Some(1) && said.contains("posthousectl node leave"), "{said}");
    every_call_is_refused(cluster, index, &status);

    let said = own.ok(&["node", "leave"]);
    assert!(said.contains("; 1 messages stay in its queue"), "{said}");
    own.ok(&["node", "add", "--token", &cluster.token("voter")]);
    in_rotation(cluster, index);
    healthy(cluster, 3);
    cluster.ctl.ok(&["route", "set", "later.example", "--to", &cluster.sink_addr.to_string()]);
    // Repeated, because the node first asks all members about its message.
    until(START, "the message arrives", || {
        cluster.ctl.run(&["queue", "retry", "--all"]);
        cluster.deliveries().iter().any(|message| message.contains("waits@device.example")).then_some(())
    });
}

/// Without a message that waits, one command is enough.
fn remove_leader(cluster: &TestCluster) {
    until(START, "the takeover of the removed node has ended", || cluster.has_no_takeover().then_some(()));
    let leader = cluster.nodes[cluster.leader()].name.clone();
    cluster.ctl.ok(&["node", "remove", &leader, "--yes"]);
    assert_ne!(healthy(cluster, 2)["leader"], leader.as_str());
}

/// The methods of `Peer`, with requests of the member `id` that only lack what a member is asked for afterwards, and
/// the answer to a member.
fn peer_calls(id: u64, cluster_id: &str) -> [(&'static str, Vec<u8>, &'static str); 10] {
    let (from, cluster) = (number(1, id), |field| bytes(field, cluster_id.as_bytes()));
    let no_port = number(1, 70_000);
    [
        ("Peer/AppendEntries", [from.clone(), cluster(6)].concat(), INVALID_ARGUMENT),
        ("Peer/PreVote", [from.clone(), cluster(4)].concat(), OK),
        ("Peer/Vote", [from.clone(), cluster(4)].concat(), INVALID_ARGUMENT),
        ("Peer/InstallSnapshot", bytes(1, &[from.clone(), cluster(7)].concat()), INVALID_ARGUMENT),
        ("Peer/Propose", cluster(2), INVALID_ARGUMENT),
        ("Peer/TakeLead", [from.clone(), cluster(2)].concat(), FAILED_PRECONDITION),
        ("Peer/MemberStatus", from, OK),
        ("Peer/AwaitPublished", Vec::new(), OK),
        ("Peer/DataKey", Vec::new(), OK),
        ("Peer/Announce", bytes(2, &no_port), INVALID_ARGUMENT),
    ]
}

/// The certificate of a removed node opens nothing that it opens for a member.
fn every_call_is_refused(cluster: &TestCluster, removed: usize, status: &Value) {
    let members: Vec<usize> = (0..3).filter(|index| *index != removed).collect();
    let address = cluster.nodes[members[0]].rpc;
    let [gone, member] = [removed, members[1]].map(|index| cluster.nodes[index].dir.join("data"));
    let identity: Value = serde_json::from_slice(&std::fs::read(gone.join("identity.json")).unwrap()).unwrap();
    let listed = status["members"].as_array().unwrap();
    let own = listed.iter().find(|one| one["name"] == cluster.nodes[members[1]].name.as_str()).unwrap();
    let [gone_id, member_id] = [&identity["node_id"], &own["id"]].map(|id| id.as_u64().unwrap());
    let cluster_id = status["cluster_id"].as_str().unwrap();
    let call = |identity: &Path, method: &str, request: &[u8]| {
        let from = if identity == gone { gone_id } else { member_id };
        let header = [bytes(1, cluster_id.as_bytes()), number(3, from)].concat();
        grpc::call_with_header(address, identity, &[method.to_owned()], request, &header).remove(0)
    };

    let calls = peer_calls(member_id, cluster_id);
    let known: BTreeSet<_> = calls.iter().map(|(method, ..)| (*method).to_owned()).collect();
    assert_eq!(known, grpc::methods("Peer").into_iter().collect(), "every method must be in this list");
    for (method, request, answer) in calls {
        assert_eq!(call(&member, method, &request), answer, "{method} for a member");
    }
    for (method, request, _) in peer_calls(gone_id, cluster_id) {
        assert_eq!(call(&gone, method, &request), PERMISSION_DENIED, "{method} for a removed node");
    }
    assert_eq!(call(&member, "Counts/Tell", &[]), OK);
    assert_eq!(call(&gone, "Counts/Tell", &[]), PERMISSION_DENIED);
    assert_eq!(call(&member, "Admin/ListNodes", &[]), OK);
    let methods = grpc::methods("Admin");
    let answers = grpc::call(address, &gone, &methods, &[]);
    let open: Vec<_> = methods.iter().zip(answers).filter(|(_, answer)| answer != PERMISSION_DENIED).collect();
    assert!(methods.len() > 60 && open.is_empty(), "open to a removed node: {open:?}");
}
