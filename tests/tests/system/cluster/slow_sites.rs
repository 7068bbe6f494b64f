//! The default files bear the slowest disk and link of docs/sizing.md, and `status` names slower ones.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::time::Duration;

use posthouse_tests::clients::dialog::Dialog;
use posthouse_tests::cluster::START;
use posthouse_tests::faults::slow_site::{DEVICE, SlowSite};
use posthouse_tests::needs::Ability;
use posthouse_tests::{Device, binary, needs, until};

#[test]
#[ignore = "extended: a long run under load"]
fn the_defaults_bear_a_busy_datastore() {
    needs!(Ability::Networks);
    let site = SlowSite::start(&binary("posthouse"));
    // A peak begins back pressure, which must end although the datastore stays busy.
    site.delay_syncs(550);
    until(START, "n1 is under back pressure", || {
        let device = Device::new(DEVICE, site.cluster.nodes[0].smtp);
        let _ = site.cluster.at_devices(|| device.send("peak", "x@partner.example"));
        site.cluster.node_page(0, "/readyz").1.contains("commit_latency").then_some(())
    });
    site.delay_syncs(300);
    assert_works(site);
}

#[test]
#[ignore = "extended: a long run under load"]
fn the_defaults_bear_a_far_node() {
    needs!(Ability::Networks, "vde_switch", "wirefilter");
    let mut site = SlowSite::start(&binary("posthouse"));
    site.delay_link(150);
    assert_works(site);
}

/// Mail and changes work, before and after the loss of the leader.
fn assert_works(mut site: SlowSite) {
    // Longer than a takeover waits.
    let seen = site.work(Duration::from_secs(7));
    assert!(seen.messages >= 4 && seen.refusals.is_empty() && seen.failed_changes.is_empty(), "{seen:?}");
    assert_eq!(seen.elections, 0);
    until(START, "n1 is ready", || (site.cluster.node_page(0, "/readyz").0 == 200).then_some(()));
    send_large_scan(&site);

    site.fail_over().expect("another node leads");
    let seen = site.work(Duration::from_secs(2));
    assert!(seen.messages >= 3 && seen.refusals.is_empty() && seen.failed_changes.is_empty(), "{seen:?}");
    assert_eq!(site.false_takeovers(), 0);
}

/// It gets files of its own on both nodes, which cost several syncs.
fn send_large_scan(site: &SlowSite) {
    let target = site.cluster.nodes[2].smtp;
    let mut dialog = site.cluster.at_devices(|| Dialog::connect(DEVICE.parse().unwrap(), target)).unwrap();
    dialog.reply().unwrap();
    for line in ["EHLO scanner.example", "MAIL FROM:<scan@corp.example>", "RCPT TO:<x@partner.example>", "DATA"] {
        dialog.command(line).unwrap();
    }
    let body = format!("{:078}\r\n", 0).repeat(100_000);
    let reply = dialog.command(&format!("Subject: Scan\r\n\r\n{body}.")).unwrap();
    assert!(reply.starts_with("250"), "{reply}");
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn status_names_a_slow_disk_or_link() {
    needs!(Ability::Networks, "vde_switch", "wirefilter");
    let mut site = SlowSite::start(&binary("posthouse"));
    let ctl = site.cluster.own_ctl(0);
    site.delay_link(300);
    let status = ctl.until_it_says("status", "the link from n1 to n3 is slow");
    assert!(!status.contains("n2 is slow"), "{status}");

    // Longer than `sync_timeout`.
    site.delay_syncs(1_500);
    for name in ["n1", "n2", "n3"] {
        ctl.until_it_says("status", &format!("the disk of {name} is slow"));
    }
    for _ in 0..4 {
        let status = ctl.status();
        assert!(status.contains("syncs take"), "{status}");
        assert!(!status.contains("--replaces") && !status.contains("recover"), "{status}");
    }
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn a_healthy_cluster_has_finished_its_promotion() {
    needs!(Ability::Networks);
    let mut site = SlowSite::start(&binary("posthouse"));
    let ctl = site.cluster.own_ctl(0);
    let is_healthy_with = |voters: u64| {
        let status = ctl.try_json(&["cluster", "status"])?;
        (status["healthy"] == true && status["voters"] == voters).then_some(())
    };
    ctl.ok(&["node", "set", "n3", "--role", "learner"]);
    until(START, "n3 has no vote", || is_healthy_with(2));

    // The change of the voters then takes seconds, in which n2 is still needed.
    site.delay_syncs(240);
    ctl.ok(&["node", "set", "n3", "--role", "voter", "--no-wait"]);
    until(START, "n3 votes", || is_healthy_with(3));
    site.cluster.kill_node(1);
    site.delay_syncs(0);
    ctl.ok(&["domain", "add", "later.example", "--no-wait"]);
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn a_short_outage_costs_no_session_or_election() {
    needs!(Ability::Networks);
    let site = SlowSite::start(&binary("posthouse"));
    let cluster = &site.cluster;
    let follower = &cluster.nodes[(cluster.leader() + 1) % 3];
    // Leaves the follower's state unconfirmed for more than five seconds. Devices still reach it.
    let outage = Duration::from_secs(7);
    let cut = |is_cut| {
        let ip = |address: std::net::SocketAddr| address.ip().to_string().parse().unwrap();
        cluster.nodes.iter().for_each(|node| site.lab.one_way(ip(node.rpc), ip(follower.rpc), is_cut));
    };
    // The state is confirmed by the end of this work.
    assert!(site.work(Duration::from_secs(1)).refusals.is_empty());
    let mut dialog = cluster.at_devices(|| Dialog::connect(DEVICE.parse().unwrap(), follower.smtp)).unwrap();
    dialog.reply().unwrap();
    dialog.command("EHLO scanner.example").unwrap();
    let term = site.term();

    cut(true);
    std::thread::sleep(outage);
    dialog.send(b"MAIL FROM:<scan@corp.example>\r\n").unwrap();
    cut(false);
    let reply = dialog.reply().unwrap();
    assert!(reply.starts_with("250"), "{reply}");
    assert_eq!(site.term(), term, "the follower has called an election");
}
