//! Routes as administrators create them: every flag takes effect, and each message takes the most specific route.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::{Duration, Instant};

use posthouse_tests::clients::dialog::Dialog;
use posthouse_tests::clients::load::FIRST_FIELD;
use posthouse_tests::cluster::{Place, Stage, free_port};
use posthouse_tests::faults::netns::{Lab, run};
use posthouse_tests::faults::strikes::node_address;
use posthouse_tests::servers::name_server::{self, Fact};
use posthouse_tests::{Ability, NextHop, TestCluster, needs, until};
use serde_json::json;

const SOON: Duration = Duration::from_secs(30);

fn local() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], free_port()))
}

/// Sends a node a message that next hops identify by `id`.
fn send(node: SocketAddr, device: &str, from: &str, to: &str, id: &str) {
    let mut dialog = Dialog::connect(device.parse().unwrap(), node).unwrap();
    assert!(dialog.reply().unwrap().starts_with("220"));
    for line in ["EHLO device.example", &format!("MAIL FROM:<{from}>"), &format!("RCPT TO:<{to}>"), "DATA"] {
        let reply = dialog.command(line).unwrap();
        assert!(reply.starts_with("250") || reply.starts_with("354"), "{line}: {reply}");
    }
    dialog.send(format!("{FIRST_FIELD}{id}\r\nSubject: {id}\r\n\r\nhello\r\n.\r\n").as_bytes()).unwrap();
    assert!(dialog.reply().unwrap().starts_with("250 2.6.0"));
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn messages_take_the_most_specific_route() {
    let cluster = TestCluster::one_node();
    cluster.ctl.ok(&["connector", "create", "scanners", "--template", "anonymous-relay", "--from", "127.0.57.7"]);
    let addresses = [(); 5].map(|()| local());
    let hops = addresses.map(NextHop::start);
    let [cheap, dear, boss, scanners, full] = addresses.map(|address| address.to_string());
    let arrives = |at: usize, id: &str| {
        until(SOON, id, || hops.iter().any(|hop| hop.arrivals(id) > 0).then_some(()));
        assert_eq!(hops[at].arrivals(id), 1, "{id} went another way");
    };

    // Routes are chosen by cost, sender and connector. Routes with a matching sender or connector precede those
    // without.
    for (name, cost, to, more) in [
        ("cheap", "2", &cheap, &[][..]),
        ("dear", "3", &dear, &[]),
        ("boss", "9", &boss, &["--senders", "boss@corp.example"]),
        ("scanners", "9", &scanners, &["--connectors", "scanners"]),
    ] {
        let add = ["route", "add", "choice.example", "--name", name, "--cost", cost, "--to", to];
        cluster.ctl.ok(&[&add[..], more].concat());
    }
    let n1 = cluster.nodes[0].smtp;
    let (printer, scanner, to) = ("127.0.31.7", "127.0.57.7", "x@choice.example");
    for (device, from, id, at) in [
        (printer, "scan@corp.example", "by-cost", 0),
        (printer, "boss@corp.example", "by-sender", 2),
        (scanner, "scan@corp.example", "by-connector", 3),
    ] {
        send(n1, device, from, to, id);
        arrives(at, id);
    }
    cluster.ctl.ok(&["route", "set", "cheap", "--enabled", "false"]);
    send(n1, printer, "scan@corp.example", to, "next-cheapest");
    arrives(1, "next-cheapest");

    weights_are_shares(&cluster, &format!("{cheap}=6,{dear}=1"), [&hops[0], &hops[1]]);
    everything_that_can_be_said(&cluster, &full, &dear);
    let began = Instant::now();
    let ids: Vec<String> = (0..12).map(|index| format!("full-{index}")).collect();
    ids.iter().for_each(|id| send(n1, printer, "scan@corp.example", "x@full.example", id));
    ids.iter().for_each(|id| arrives(4, id));
    // Sixty messages a minute: ten may leave at once, the others one a second.
    assert!(began.elapsed() >= Duration::from_millis(1900), "{:?}", began.elapsed());
    assert_eq!(hops[4].greeted(), [("127.0.57.9".to_owned(), "out.corp.example".to_owned())]);

    // By the node's own schedule, the message would wait for a minute.
    let nobody = local().to_string();
    cluster.ctl.ok(&["route", "add", "later.example", "--to", &nobody, "--glitch-retry-interval", "1s"]);
    send(n1, printer, "scan@corp.example", "x@later.example", "later");
    until(SOON, "it is tried again after a second", || {
        let listed = cluster.ctl.json(&["queue", "list", "--domain", "later.example"]);
        (listed["messages"][0]["attempts"].as_u64()? >= 3).then_some(())
    });
    for tls in ["off", "opportunistic", "required", "verified"] {
        cluster.ctl.ok(&["route", "set", "later.example", "--tls", tls]);
        assert_eq!(cluster.ctl.json(&["route", "show", "later.example"])["tls"], tls);
    }
}

/// Each message has its own connection, and six in seven of these go to the heavier host. With these weights, the
/// lighter one gets none or at least 32 of a hundred once in 170,000 runs; without weights, it gets fewer than 32 once
/// in 10,000 runs.
fn weights_are_shares(cluster: &TestCluster, hosts: &str, hops: [&NextHop; 2]) {
    cluster.ctl.ok(&["route", "add", "shares.example", "--to", hosts, "--max-messages-per-connection", "1"]);
    let ids: Vec<String> = (0..100).map(|index| format!("share-{index}")).collect();
    ids.iter().for_each(|id| send(cluster.nodes[0].smtp, "127.0.31.7", "scan@corp.example", "x@shares.example", id));
    let shares = until(SOON, "every message arrives", || {
        let shares = hops.map(|hop| ids.iter().filter(|id| hop.arrivals(id) > 0).count());
        (shares.iter().sum::<usize>() == ids.len()).then_some(shares)
    });
    assert!((1..32).contains(&shares[1]), "{shares:?} by weights of 6 and 1");
}

/// Creates a route with every flag, and finds each in its output. `standby` is used when `to` fails.
fn everything_that_can_be_said(cluster: &TestCluster, to: &str, standby: &str) {
    let hosts = format!("{standby},{to}=3");
    let flags = [
        ("--to", hosts.as_str()),
        ("--cost", "7"),
        ("--senders", "@corp.example"),
        ("--connectors", "printers"),
        ("--max-connections", "2"),
        ("--max-messages-per-connection", "5"),
        ("--rate-per-minute", "60"),
        ("--max-connections-total", "20"),
        ("--rate-per-minute-total", "600"),
        ("--rate-per-hour-total", "6000"),
        ("--max-recipients-per-message", "50"),
        ("--rewrite-from", "relay@corp.example"),
        ("--archive-to", "archive@corp.example"),
        ("--source-addresses", "127.0.57.9"),
        ("--fqdn", "out.corp.example"),
        ("--tls-certificate-name", "default"),
        ("--glitch-retry-interval", "7s"),
        ("--transient-failure-retry-interval", "8m"),
        ("--message-retry-interval", "9m"),
        ("--outbound-connection-failure-retry-interval", "10m"),
        ("--message-expiration-timeout", "2d"),
        ("--delay-notification-timeout", "90m"),
        ("--comment", "all of it"),
    ];
    let add =
        ["route", "add", "full.example"].into_iter().chain(flags.iter().flat_map(|(flag, value)| [*flag, *value]));
    cluster.ctl.ok(&add.collect::<Vec<_>>());
    let shown = cluster.ctl.json(&["route", "show", "full.example"]);
    for (field, value) in [
        ("smart_hosts", json!([standby, format!("{to}=3")])),
        ("cost", json!(7)),
        ("senders", json!(["@corp.example"])),
        ("connectors", json!(["printers"])),
        ("max_connections", json!(2)),
        ("max_messages_per_connection", json!(5)),
        ("rate_per_minute", json!(60)),
        ("max_connections_total", json!(20)),
        ("rate_per_minute_total", json!(600)),
        ("rate_per_hour_total", json!(6000)),
        ("max_recipients_per_message", json!(50)),
        ("rewrite_from", json!("relay@corp.example")),
        ("archive_to", json!("archive@corp.example")),
        ("source_addresses", json!(["127.0.57.9"])),
        ("fqdn", json!("out.corp.example")),
        ("tls_certificate_name", json!("default")),
        ("glitch_retry_interval_secs", json!(7)),
        ("transient_failure_retry_interval_secs", json!(480)),
        ("message_retry_interval_secs", json!(540)),
        ("outbound_connection_failure_retry_interval_secs", json!(600)),
        ("message_expiration_timeout_secs", json!(172_800)),
        ("delay_notification_timeout_secs", json!(5_400)),
        ("comment", json!("all of it")),
    ] {
        assert_eq!(shown[field], value, "{field}: {shown}");
    }
    assert_eq!(cluster.ctl.json(&["tls", "show", "default"])["routes"], json!(["full.example"]));
    let (_, said) = cluster.ctl.fails(&["route", "set", "full.example", "--tls-certificate-name", "nobody"]);
    assert!(said.contains("PH-TLS-001"), "{said}");
}

/// Addresses of the name server, the front, a partner's mail server, and the fronts' virtual address.
const WORLD: Ipv4Addr = Ipv4Addr::new(10, 98, 25, 1);
const FRONT: Ipv4Addr = Ipv4Addr::new(10, 98, 25, 21);
const PARTNER: Ipv4Addr = Ipv4Addr::new(10, 98, 25, 9);
const VIP: Ipv4Addr = Ipv4Addr::new(10, 98, 25, 25);

const NAMES: &[(&str, Fact)] = &[
    ("partner.example", Fact::Mx(10, "mail.partner.example")),
    ("mail.partner.example", Fact::Address(PARTNER)),
    ("round.example", Fact::Mx(10, "another-name.example")),
    ("round.example", Fact::Mx(20, "mail.partner.example")),
    ("another-name.example", Fact::Address(VIP)),
];

/// Uses separate machines, because mail servers listen on port 25 and not on loopback. Needs root.
#[test]
#[ignore = "extended: a quick test covers its subject"]
fn mx_routes_avoid_the_cluster_itself() {
    needs!(Ability::Networks, "sysctl");
    let mut lab = Lab::new();
    for (index, name) in ["n1", "n2", "n3"].into_iter().enumerate() {
        lab.host(name, &[node_address(index)]);
        // As with keepalived: a node that listens on all addresses must not treat the partner's address as its own.
        run("ip", &["netns", "exec", &lab.netns(name), "sysctl", "-qw", "net.ipv4.ip_nonlocal_bind=1"]);
    }
    lab.host("world", &[WORLD, FRONT, PARTNER, VIP]);
    lab.owns("world", "10.98.31.0/24");
    let place = |name: &str, _: &Path| {
        let (host, address) = match name {
            "sink" => ("world", WORLD),
            "front" => ("world", FRONT),
            node => (node, node_address(usize::from(node.as_bytes()[1] - b'1'))),
        };
        Place { address: address.into(), netns: Some(lab.netns(host)) }
    };
    let asked = SocketAddr::from((WORLD, 53));
    let cluster = TestCluster::start_on(&Stage {
        place: &place,
        listen: FRONT.into(),
        target: FRONT.into(),
        devices: "10.98.31.0/24",
        node_lines: &format!(
            "[dns]\nservers = [\"{asked}\"]\n[[smtp]]\nlisten = \"0.0.0.0:25\"\nservice_port = 2525\n"
        ),
        ..Stage::loopback()
    });
    cluster.ctl.ok(&["settings", "set", &format!("virtual_addresses={VIP}")]);
    cluster.ctl.ok(&["route", "add", "partner.example", "round.example", "--mx"]);
    let (partner, front) = cluster.at_devices(|| {
        name_server::start(asked, NAMES);
        (NextHop::start((PARTNER, 25).into()), NextHop::start((VIP, 25).into()))
    });
    let n1 = cluster.nodes[0].smtp;
    let leave = |to: &str, id: &str| {
        cluster.at_devices(|| send(n1, "10.98.31.7", "scan@corp.example", to, id));
    };
    leave("x@partner.example", "by-mx");
    until(SOON, "it arrives", || (partner.arrivals("by-mx") == 1).then_some(()));
    // Neither the cluster's own address nor the less preferred server is contacted (RFC 5321 §5.1).
    leave("x@round.example", "round");
    let report = cluster.report_with("Final-Recipient: rfc822; x@round.example");
    assert!(report.contains("Status: 5.4.6") && report.contains("loop"), "{report}");
    assert_eq!((front.greeted().len(), partner.arrivals("round")), (0, 0));
}
