//! If a way out works, mail takes it: another smart host, or another node. All times are the defaults.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::time::{Duration, Instant};

use posthouse_tests::clients::dialog::Dialog;
use posthouse_tests::servers::picky_host::{PickyHost, Treatment};
use posthouse_tests::{Device, Outcome, TestCluster, claims, until};
use serde_json::Value;

const PRINTER: &str = "127.0.31.7";
/// Shorter than the first retry of a message.
const SOON: Duration = Duration::from_secs(45);
const TWO_MINUTES: Duration = Duration::from_secs(120);

/// Adds the route `NAME.example` to these hosts.
fn add_route(cluster: &TestCluster, name: &str, hosts: &[&PickyHost]) {
    let mut args = vec!["route".to_owned(), "add".to_owned(), format!("{name}.example")];
    args.extend(hosts.iter().map(|host| format!("--to={}", host.addr)));
    cluster.ctl.ok(&args.iter().map(String::as_str).collect::<Vec<_>>());
}

fn new_route(cluster: &TestCluster, name: &str) -> PickyHost {
    let host = PickyHost::start();
    add_route(cluster, name, &[&host]);
    host
}

/// Sends past the front, to the node with this index.
fn send(cluster: &TestCluster, node: usize, recipient: &str) {
    let outcome = Device::new(PRINTER, cluster.nodes[node].smtp).send(&recipient.replace('@', "."), recipient);
    assert!(matches!(outcome, Outcome::Promised(_)), "{recipient}: {outcome:?}");
}

fn send_to_both(cluster: &TestCluster, node: usize, recipients: [&str; 2]) {
    let mut dialog = Dialog::connect(PRINTER.parse().unwrap(), cluster.nodes[node].smtp).unwrap();
    dialog.reply().unwrap();
    let [first, second] = recipients.map(|one| format!("RCPT TO:<{one}>"));
    for line in ["EHLO printer", "MAIL FROM:<scan@corp.example>", &first, &second, "DATA"] {
        dialog.command(line).unwrap();
    }
    assert!(dialog.command("Subject: both\r\n\r\nx\r\n.").unwrap().starts_with("250"));
}

/// The node from whose connection the message has arrived, once.
#[track_caller]
fn arrives(host: &PickyHost, recipient: &str, within: Duration) -> String {
    let senders = until(within, &format!("{recipient} arrives"), || {
        Some(host.senders_of(recipient)).filter(|all| !all.is_empty())
    });
    let [sender] = senders.try_into().unwrap();
    sender
}

fn status(cluster: &TestCluster) -> Value {
    cluster.ctl.json(&["status"])
}

fn unready(cluster: &TestCluster) -> Vec<String> {
    let members = status(cluster)["members"].as_array().unwrap().clone();
    members.iter().filter(|one| one["ready"] != true).map(|one| one["name"].as_str().unwrap().to_owned()).collect()
}

fn kept(cluster: &TestCluster) -> u64 {
    status(cluster)["members"].as_array().unwrap().iter().map(|one| one["kept"].as_u64().unwrap()).sum()
}

#[test]
fn a_refusal_that_one_node_gets_fails_no_message() {
    let cluster = TestCluster::start();
    for (name, treatment) in [("relay", Treatment::DeniesRelay), ("spf", Treatment::RefusesData)] {
        let host = new_route(&cluster, name);
        // The first node that is asked is refused too.
        if treatment == Treatment::DeniesRelay {
            host.treat("n1", treatment);
        }
        host.treat("n2", treatment);
        for recipient in [format!("first@{name}.example"), format!("second@{name}.example")] {
            send(&cluster, 1, &recipient);
            assert_ne!(arrives(&host, &recipient, SOON), "n2");
        }
    }
    until(SOON, "tracking names the other node", || {
        cluster
            .ctl
            .ok(&["message", "trace", "--recipient", "first@relay.example", "-o", "json"])
            .contains("through n3")
            .then_some(())
    });
    let said = cluster.ctl.status();
    assert!(said.contains("mail of n2 on route relay.example leaves through n3"), "{said}");
    let warnings = status(&cluster)["warnings"].to_string();
    assert!(warnings.contains("Unable to relay") && warnings.contains("must allow 127.0.0.1"), "{warnings}");
    assert_eq!(kept(&cluster), 0);

    let tested = cluster.ctl.run(&["route", "test", "a@relay.example", "--connect"]);
    let tested = String::from_utf8_lossy(&tested.stdout);
    assert!(tested.contains("on n1, it needs a detour through n3") && !tested.contains("returned"), "{tested}");

    // A refusal that all nodes get is about the message.
    let host = new_route(&cluster, "spam");
    for node in ["n1", "n2", "n3"] {
        host.treat(node, Treatment::RefusesData);
    }
    send(&cluster, 1, "a@spam.example");
    until(SOON, "the message fails", || (kept(&cluster) == 1).then_some(()));
}

#[test]
#[ignore = "extended: waits for the tests of routes"]
fn nodes_that_cannot_deliver() {
    let mut cluster = TestCluster::start();
    claims! {
        cluster;
        a_node_that_alone_cannot_deliver_steps_back_and_returns,
        a_node_that_joins_tries_the_routes_first,
        no_node_steps_back_if_each_fails_on_a_route,
    }
}

#[test]
#[ignore = "extended: waits for the stop and the return of a node"]
fn mail_waits_for_the_last_node_that_can_deliver() {
    let mut cluster = TestCluster::start();
    let host = new_route(&cluster, "one");
    for node in ["n2", "n3"] {
        host.treat(node, Treatment::DeniesRelay);
    }
    // Only n3 knows that it is refused, so it asks n2 next.
    send(&cluster, 2, "first@one.example");
    assert_eq!(arrives(&host, "first@one.example", SOON), "n1");
    until(SOON, "n3 has the reply, and with it the detour", || {
        cluster.ctl.status().contains("mail of n3 on route one.example leaves through n1").then_some(())
    });
    cluster.kill_node(0);
    until(SOON, "n3 takes mail again", || {
        let outcome = Device::new(PRINTER, cluster.nodes[2].smtp).send("second", "second@one.example");
        matches!(outcome, Outcome::Promised(_)).then_some(())
    });
    let n3 = cluster.own_ctl(2);
    let listed =
        |state: &str| String::from_utf8(n3.run(&["queue", "list", "--state", state, "-o", "json"]).stdout).unwrap();
    until(SOON, "the refused message waits", || listed("retry").contains("5.7.54").then_some(()));

    cluster.restart_node(0);
    until(SOON, "it leaves through n1", || {
        n3.run(&["queue", "retry", "--all"]);
        (host.senders_of("second@one.example") == ["n1"]).then_some(())
    });
    send(&cluster, 1, "third@one.example");
    until(SOON, "n1 may not stop", || {
        let said = cluster.ctl.run(&["node", "ok-to-stop", "n1", "--node-only"]);
        let words = String::from_utf8_lossy(&[said.stdout, said.stderr].concat()).into_owned();
        words.contains("n1 is the last node that can deliver on route one.example").then_some(())
    });
}

fn a_node_that_alone_cannot_deliver_steps_back_and_returns(cluster: &mut TestCluster) {
    let host = new_route(cluster, "firewall");
    host.treat("n2", Treatment::Closes);
    send(cluster, 1, "waiting@firewall.example");
    assert_ne!(arrives(&host, "waiting@firewall.example", SOON), "n2");

    until(SOON, "n2 steps back", || (unready(cluster) == ["n2"]).then_some(()));
    let banner = || Device::new(PRINTER, cluster.smtp).visit("b", "b@firewall.example").greeted.unwrap().0;
    until(SOON, "the front prefers the others", || (0..9).all(|_| !banner().contains("n2.")).then_some(()));
    assert_eq!(status(cluster)["mail_risks"], serde_json::json!([]));

    host.treat("n2", Treatment::Serves);
    until(SOON, "n2 returns", || unready(cluster).is_empty().then_some(()));
    send(cluster, 1, "again@firewall.example");
    assert_eq!(arrives(&host, "again@firewall.example", SOON), "n2");

    // A next hop takes the first recipient from each node.
    cluster.ctl.ok(&["route", "set", "default", "--to", &host.addr.to_string()]);
    host.treat("n3", Treatment::DeniesRelay);
    send_to_both(cluster, 2, ["one@corp.example", "one@far.example"]);
    assert_eq!(arrives(&host, "one@corp.example", SOON), "n3");
    assert_ne!(arrives(&host, "one@far.example", SOON), "n3");

    until(SOON, "n3 steps back", || (unready(cluster) == ["n3"]).then_some(()));
    ["n1", "n2"].iter().for_each(|node| host.treat(node, Treatment::DeniesRelay));
    until(SOON, "n3 returns, because all nodes fail", || unready(cluster).is_empty().then_some(()));
}

fn a_node_that_joins_tries_the_routes_first(cluster: &mut TestCluster) {
    let (host, down) = (PickyHost::start(), new_route(cluster, "down"));
    cluster.ctl.ok(&["route", "set", "default", "--to", &host.addr.to_string()]);
    host.treat("n4", Treatment::DeniesRelay);
    for node in ["n1", "n2", "n3", "n4"] {
        down.treat(node, Treatment::Closes);
    }
    cluster.join_node("n4");
    let n4 = until(SOON, "n4 has tried the routes", || {
        let n4 = status(cluster)["members"][3].clone();
        assert_ne!(n4["ready"], true);
        (n4["steps_back"] == true).then_some(n4)
    });
    assert_eq!(n4["reason"], "way-out: other nodes can use route default, and this node cannot");

    send(cluster, 3, "out@far.example");
    assert_ne!(arrives(&host, "out@far.example", SOON), "n4");

    host.treat("n4", Treatment::Serves);
    until(SOON, "n4 gets clients", || unready(cluster).is_empty().then_some(()));
}

fn no_node_steps_back_if_each_fails_on_a_route(cluster: &mut TestCluster) {
    let names: Vec<String> = cluster.nodes.iter().map(|node| node.name.clone()).collect();
    let hosts: Vec<PickyHost> = names.iter().map(|name| new_route(cluster, name)).collect();
    for (index, (name, host)) in names.iter().zip(&hosts).enumerate() {
        host.treat(name, Treatment::DeniesRelay);
        send(cluster, index, &format!("a@{name}.example"));
    }
    for (name, host) in names.iter().zip(&hosts) {
        assert_ne!(arrives(host, &format!("a@{name}.example"), SOON), *name);
    }
    // Twice the time in which a node steps back.
    let began = Instant::now();
    while began.elapsed() < Duration::from_secs(25) {
        assert_eq!(unready(cluster), [""; 0]);
        std::thread::sleep(Duration::from_secs(1));
    }
}

#[test]
#[ignore = "extended: waits until connections count as hung"]
fn smart_hosts_that_hang() {
    let cluster = TestCluster::one_node();
    let (sick, well) = (PickyHost::start(), PickyHost::start());
    sick.treat("n1", Treatment::HangsAt("."));
    add_route(&cluster, "standby", &[&sick, &well]);
    add_route(&cluster, "changed", &[&sick]);
    add_route(&cluster, "alone", &[&sick]);
    let mute = PickyHost::start();
    mute.treat("n1", Treatment::HangsAt("EHLO"));
    add_route(&cluster, "mute", &[&mute, &well]);
    send(&cluster, 0, "a@mute.example");
    let recipients = |name: &'static str| (0..30).map(move |number| format!("m{number}@{name}.example"));
    for recipient in recipients("standby").chain(recipients("changed")).chain(recipients("alone")) {
        send(&cluster, 0, &recipient);
    }
    // A message either awaits the reply to its data, or has left, and never both.
    let has_left = |name| {
        let unanswered = sick.unanswered();
        let places = |one: String| well.senders_of(&one).len() + usize::from(unanswered.contains(&one));
        recipients(name).all(|one| places(one) == 1).then_some(())
    };

    cluster.ctl.ok(&["route", "set", "changed.example", "--to", &well.addr.to_string()]);
    until(Duration::from_secs(15), "the changed route applies", || has_left("changed"));
    until(SOON, "the standby gets the waiting mail", || has_left("standby"));
    send(&cluster, 0, "new@standby.example");
    arrives(&well, "new@standby.example", Duration::from_secs(15));

    let cause = format!("{} hangs at the reply to the end of mail data (for 1", sick.addr);
    let names_it =
        |risk: &Value| risk["cause"].as_str().is_some_and(|said| said.contains(&cause) && said.contains("alone"));
    until(TWO_MINUTES, "status names host, step and time", || {
        status(&cluster)["mail_risks"].as_array().unwrap().iter().any(names_it).then_some(())
    });
    arrives(&well, "a@mute.example", SOON);
    let warnings = status(&cluster)["warnings"].to_string();
    assert!(warnings.contains(&format!("{} hangs at the reply to EHLO", mute.addr)), "{warnings}");
    let shape = cluster.ctl.ok(&["queue", "shape", "--domain", "alone.example", "-o", "json"]);
    assert!(shape.contains("it hangs at the reply to the end of mail data"), "{shape}");
    assert!(
        has_left("standby").and_then(|()| has_left("changed")).is_some(),
        "a message that awaits its reply is not sent again"
    );
}
