//! Mail servers with an IPv4 and an IPv6 address, of which only one works for this cluster. They have a network
//! namespace of their own, beside that of the nodes.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use posthouse_tests::cluster::START;
use posthouse_tests::faults::netns::{INTERFACE, Lab, run};
use posthouse_tests::servers::name_server::{self, Fact};
use posthouse_tests::servers::scripted_host::{Script, ScriptedHost};
use posthouse_tests::{Ability, TestCluster, Wire, claims, needs, until};

/// Less than the time limit of a connection, and than the first retry.
const PROMPTLY: Duration = Duration::from_secs(20);
const HOSTS: u8 = 10;
/// The host whose IPv4 address host 0 has.
const BLOCKED: u8 = 10;
const NO_PTR: &str = "550 5.7.25 The IP address sending this message does not have a PTR record";
const ACCEPTS: Script = |_| None;
const REFUSES_DATA: Script = |command| (command == ".").then_some(NO_PTR);

#[test]
#[ignore = "extended: waits for a silent next hop"]
fn mail_finds_the_ip_version_that_works() {
    needs!(Ability::Networks);
    let mut lab = Lab::new();
    // The nodes have no network route to the IPv6 address of host 0.
    let blocked = [
        Fact::Mx(10, "host0.example"),
        Fact::Address(four(BLOCKED)),
        Fact::Address6(Ipv6Addr::new(0xfd99, 0, 0, 0, 0, 0, 0, 1)),
    ];
    let mut facts = blocked.map(|fact| ("host0.example", fact)).to_vec();
    let nodes = lab.host("nodes", &[four(100)]);
    let servers = lab.host("servers", &Vec::from_iter((1..=HOSTS).map(four)));
    let add = |netns: &str, host| {
        run("ip", &["-n", netns, "addr", "add", &format!("{}/64", six(host)), "dev", INTERFACE, "nodad"])
    };
    add(&nodes, 100);
    for host in 1..=HOSTS {
        add(&servers, host);
        let name: &str = format!("host{host}.example").leak();
        facts.extend(
            [Fact::Mx(10, name), Fact::Address(four(host)), Fact::Address6(six(host))].map(|fact| (name, fact)),
        );
    }
    lab.at("servers", || {
        run("nft", &["add table inet off; add chain inet off input { type filter hook input priority 0; }"])
    });
    lab.at("nodes", || {
        name_server::start(([127, 0, 0, 1], 53).into(), facts.leak());
        let cluster = TestCluster::start_with("[dns]\nservers = [\"127.0.0.1\"]\n");
        cluster.ctl.says("route set default --mx --max-messages-per-connection 1", 0, &[]);
        let mut site = Site { lab: &lab, cluster };
        // Its attempt takes 30 s, and runs beside the other claims.
        site.silence(four(BLOCKED).into());
        site.send(0, &["a"], "queued");
        claims! {
            site;
            ipv4_comes_first,
            a_refused_address_is_replaced_once,
            only_refused_recipients_are_sent_again,
            a_refusal_of_both_addresses_is_final,
            a_refusal_waits_for_the_other_version,
            a_silent_version_is_passed_over,
            a_blocked_port_is_named,
        }
    });
}

fn four(host: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 98, 0, host)
}

fn six(host: u8) -> Ipv6Addr {
    Ipv6Addr::new(0xfd98, 0, 0, 0, 0, 0, 0, host.into())
}

struct Site<'a> {
    lab: &'a Lab,
    cluster: TestCluster,
}

impl Site<'_> {
    fn serve(&self, address: impl Into<IpAddr> + Send, script: Script) -> ScriptedHost {
        self.lab.at("servers", || ScriptedHost::start((address, 25).into(), script))
    }

    fn silence(&self, address: IpAddr) {
        let version = if address.is_ipv4() { "ip" } else { "ip6" };
        let rule = format!("add rule inet off input {version} daddr {address} tcp dport 25 drop");
        self.lab.at("servers", || run("nft", &[&rule]));
    }

    /// Sends one message, and waits until it has this status.
    fn send(&self, host: u8, recipients: &[&str], status: &str) {
        let mut wire = Wire::greeted("127.0.31.7", self.cluster.nodes[0].smtp).unwrap();
        wire.expect_to("EHLO mfp", "250").unwrap();
        wire.expect_to("MAIL FROM:<>", "250").unwrap();
        for name in recipients {
            wire.expect_to(&format!("RCPT TO:<{name}@host{host}.example>"), "250").unwrap();
        }
        wire.expect_to("DATA", "354").unwrap();
        wire.expect_to("Subject: scan\r\n\r\nPage one.\r\n.", "250").unwrap();
        let recipient = format!("{}@host{host}.example", recipients[0]);
        until(PROMPTLY, &format!("{recipient}: {status}"), || {
            let found = self.cluster.ctl.json(&["message", "trace", "--recipient", &recipient]);
            (found["messages"][0]["status"] == status).then_some(())
        });
    }
}

fn a_blocked_port_is_named(site: &mut Site<'_>) {
    until(START, "the queue names the timeout", || {
        let listed = site.cluster.ctl.ok(&["queue", "list", "--recipient", "a@host0.example"]);
        listed.contains("connection timed out, outgoing port 25").then_some(())
    });
}

fn ipv4_comes_first(site: &mut Site<'_>) {
    site.serve(four(1), ACCEPTS);
    let unused = site.serve(six(1), REFUSES_DATA);
    site.send(1, &["a"], "delivered");
    assert_eq!(unused.count("EHLO"), 0);
}

fn a_refused_address_is_replaced_once(site: &mut Site<'_>) {
    let hosts = [site.serve(four(2), REFUSES_DATA), site.serve(six(2), ACCEPTS)];
    ["a", "b", "c"].iter().for_each(|name| site.send(2, &[name], "delivered"));
    assert_eq!(hosts.map(|host| host.count(".")), [1, 3]);
}

fn only_refused_recipients_are_sent_again(site: &mut Site<'_>) {
    site.serve(four(3), |command| match command.split(['<', '@']).nth(1) {
        Some("outside") => Some("554 5.7.1 Relay access denied"),
        Some("gone") => Some("550 5.1.1 User unknown"),
        _ => None,
    });
    let second = site.serve(six(3), ACCEPTS);
    site.send(3, &["inside", "gone", "outside"], "deferred");
    assert_eq!(second.count("EHLO"), 0, "the first delivery must be recorded without a wait");
    until(PROMPTLY, "the retry uses the other version", || {
        site.cluster.ctl.run(&["queue", "retry", "--domain", "host3.example"]);
        (second.count(".") == 1).then_some(())
    });
    assert_eq!([second.count("RCPT"), second.count("RCPT TO:<outside")], [1, 1]);
}

fn a_refusal_of_both_addresses_is_final(site: &mut Site<'_>) {
    let hosts = [site.serve(four(4), REFUSES_DATA), site.serve(six(4), REFUSES_DATA)];
    site.send(4, &["a"], "failed");
    assert_eq!(hosts.map(|host| host.count(".")), [2, 1], "one other node has tried too");
}

fn a_refusal_waits_for_the_other_version(site: &mut Site<'_>) {
    site.serve(four(5), REFUSES_DATA);
    site.serve(six(5), |command| command.starts_with("RCPT").then_some("450 4.7.1 Greylisted"));
    site.send(5, &["a"], "deferred");
    // IPv4 is down.
    site.serve(six(6), REFUSES_DATA);
    site.send(6, &["a"], "deferred");
}

fn a_silent_version_is_passed_over(site: &mut Site<'_>) {
    site.silence(six(7).into());
    site.serve(four(7), ACCEPTS);
    site.send(7, &["a"], "delivered");

    site.silence(four(8).into());
    site.serve(six(8), ACCEPTS);
    site.send(8, &["a"], "delivered");
    let hops = site.cluster.own_ctl(0).json(&["route", "test", "a@host8.example"])["hops"].take();
    assert!(hops[0].to_string().contains(&six(8).to_string()), "{hops}");
    site.cluster.own_ctl(1).says("route test a@host8.example --connect", 0, &[]);

    site.silence(six(9).into());
    site.serve(four(9), REFUSES_DATA);
    site.send(9, &["a"], "failed");
}
