//! A link between nodes that opens connections, and loses large packets.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::net::Ipv4Addr;
use std::time::Duration;

use posthouse_tests::cluster::{Place, Stage};
use posthouse_tests::faults::netns::{INTERFACE, Lab, run};
use posthouse_tests::{Ability, Device, Outcome, Settled, TestCluster, needs, until};

const HOSTS: [&str; 5] = ["n1", "n2", "n3", "front", "sink"];

fn address(name: &str) -> Ipv4Addr {
    let index = HOSTS.iter().position(|host| *host == name).unwrap();
    Ipv4Addr::new(10, 98, 0, 11 + u8::try_from(index).unwrap())
}

#[test]
#[ignore = "extended: needs network namespaces"]
fn copies_leave_a_node_that_large_packets_do_not_reach() {
    needs!(Ability::Networks);
    let mut lab = Lab::new();
    for name in HOSTS {
        // With jumbo frames, the link below passes a TLS handshake. Otherwise the shadow would simply be silent.
        let netns = lab.host(name, &[address(name)]);
        run("ip", &["-n", &netns, "link", "set", INTERFACE, "mtu", "9000"]);
        run("ip", &["-n", &lab.netns("switch"), "link", "set", &format!("port-{name}"), "mtu", "9000"]);
    }
    let device = address("sink").to_string();
    let cluster = TestCluster::start_on(&Stage {
        place: &|name, _| Place { address: address(name).into(), netns: Some(lab.netns(name)) },
        listen: address("front").into(),
        target: address("front").into(),
        devices: &device,
        ..Stage::loopback()
    });
    cluster.ctl.ok(&["connector", "set", "printers", "--shadow", "require"]);
    // Raft itself is not the subject, so the link has the leader at neither end.
    let find = |now: &Settled| (0..3).find(|index| *index != now.leader && now.shadows[*index] != Some(now.leader));
    let settled = cluster.settled_and("a follower copies to the other", |now| find(now).is_some());
    let primary = find(&settled).unwrap();
    let shadow = settled.shadow_of(primary);

    let page = "scan scan\r\n".repeat(3000);
    let device = Device::new(&device, cluster.nodes[primary].smtp);
    let send = |id| cluster.at_devices(|| device.send_text(id, "anna@partner.example", &page));
    let outcome = send("before");
    assert!(matches!(outcome, Outcome::Promised(_)), "{outcome:?}");

    let rules = format!(
        "add table ip faults; add chain ip faults input {{ type filter hook input priority 0; }}
         add rule ip faults input ip saddr {} meta length > 8500 drop",
        address(HOSTS[primary])
    );
    run("ip", &["netns", "exec", &lab.netns(HOSTS[shadow]), "nft", &rules]);

    // The first message may wait in vain for its copy.
    send("first");
    let outcome = send("second");
    assert!(matches!(outcome, Outcome::Promised(_)), "{outcome:?}");
    until(Duration::from_secs(10), "the copies are on the third node", || {
        let status = cluster.own_ctl(settled.leader).try_json(&["status"])?;
        (status["members"][primary]["shadow"] == HOSTS[settled.leader]).then_some(())
    });
}
