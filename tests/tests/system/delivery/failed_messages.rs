//! No refusal destroys mail: a block makes messages wait, and what fails all the same is kept.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::net::SocketAddr;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use posthouse_tests::clients::never_retry::OnDrop;
use posthouse_tests::{Book, Device, Load, NextHop, Outcome, TestCluster, claims, free_port, until};

const SOON: Duration = Duration::from_secs(60);
/// No table has it.
const UNKNOWN_BLOCK: &str = "554 5.7.999 Your contract is under review, see ticket 4711";
/// About one message, so that it pauses no route.
const TOO_LARGE: &str = "552 5.3.4 Too large for this mailbox";

struct Site {
    cluster: TestCluster,
    hop: NextHop,
}

impl Site {
    fn start() -> Self {
        let (cluster, address) = (TestCluster::start(), SocketAddr::from(([127, 0, 0, 1], free_port())));
        cluster.ctl.ok(&["route", "set", "default", "--to", &address.to_string()]);
        cluster.ctl.ok(&["connector", "set", "printers", "--shadow", "require"]);
        Self { hop: NextHop::start(address), cluster }
    }

    fn send(&self, node: usize, id: &str) {
        let device = Device::new("127.0.31.7", self.cluster.nodes[node].smtp);
        until(SOON, "it is accepted", || {
            matches!(device.send(id, "a@partner.example"), Outcome::Promised(_)).then_some(())
        });
    }

    /// Waits until these are the subjects of the kept messages.
    #[track_caller]
    fn keeps(&self, subjects: &[&str]) {
        until(SOON, &format!("{subjects:?} are kept"), || {
            let found = self.cluster.ctl.try_json(&["message", "trace", "--status", "kept"])?;
            let found = found["messages"].as_array()?.iter().filter_map(|message| message["subject"].as_str());
            found.eq(subjects.iter().copied()).then_some(())
        });
    }
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn an_unknown_block_loses_nothing() {
    block(Duration::ZERO);
}

#[test]
#[ignore = "by hand: ten minutes"]
fn an_unknown_block_for_ten_minutes() {
    block(Duration::from_secs(600));
}

/// The smart host refuses everything under load: until `status` says so, and at least for this time.
fn block(lasts: Duration) {
    let (Site { cluster, hop }, book, stop) = (Site::start(), Book::default(), AtomicBool::new(false));
    let pace = Duration::from_millis(100);
    let load = Load { target: cluster.smtp, book: &book, prefix: "block", pace, bytes: Some(2000), seed: 1 };
    let named_after = std::thread::scope(|scope| {
        scope.spawn(|| load.run(6, &stop));
        let _stops = OnDrop(&stop);
        until(SOON, "mail flows", || (hop.arrived().len() > 30).then_some(()));
        hop.refuses(Some(UNKNOWN_BLOCK));
        let (began, before) = (Instant::now(), book.promised());
        let status = cluster.ctl.until_it_says("status", "it refuses every message");
        let named_after = began.elapsed();
        let first: Vec<&str> = status.lines().take(2).collect();
        assert!(first[0].contains("MAIL WAITS") && first[1].contains("contract is under review"), "{status}");
        until(SOON, "more is accepted", || (book.promised() > before + 200).then_some(()));
        std::thread::sleep(lasts.saturating_sub(began.elapsed()));
        named_after
    });
    let kept = cluster.ctl.json(&["message", "trace", "--status", "kept"])["messages"].as_array().unwrap().len();
    assert!((1..=6).contains(&kept), "two messages of each node are the price, not {kept}");
    hop.refuses(None);
    cluster.ctl.ok(&["message", "resend", "--status", "kept", "--yes"]);
    let account = book.settle(&hop, Duration::from_secs(90));
    println!("BLOCK named after {named_after:.1?}; {kept} failed and were sent again; {account:?}");
    account.demand_at_most(1);
    until(SOON, "status --strict finds nothing", || (cluster.ctl.line("status --strict").0 == 0).then_some(()));
}

#[test]
fn failed_messages_are_kept() {
    let mut site = Site::start();
    site.hop.refuses(Some(TOO_LARGE));
    claims! {
        site;
        status_counts_them_although_their_reports_fail,
        purge_deletes_them,
        what_was_deleted_is_not_kept,
        a_setting_switches_it_off,
        the_oldest_make_room,
        they_outlive_their_node,
    }
}

#[test]
#[ignore = "full: CI has a story of the simulation"]
fn planned_work_deletes_no_kept_message() {
    let (mut site, book) = (Site::start(), Book::default());
    let fail = |site: &Site, node: usize, messages| {
        let (target, pace) = (site.cluster.nodes[node].smtp, Duration::ZERO);
        let load = Load { target, book: &book, prefix: "kept", pace, bytes: Some(300_000), seed: 1 };
        (0..messages).for_each(|_| until(SOON, "it is accepted", || load.send(1).ok()));
    };
    let restart = |cluster: &mut TestCluster, node| {
        cluster.restart_node(node);
        cluster.settled();
    };
    site.hop.refuses(Some(TOO_LARGE));
    // Room for three messages on each node.
    site.cluster.ctl.ok(&["settings", "set", "keep_failed_mib=1"]);
    (0..3).for_each(|node| fail(&site, node, 3));
    site.cluster.ctl.until_it_says("status", "9 messages failed and are kept");
    for node in 0..3 {
        site.cluster.kill_node(node);
        site.cluster.ctl.until_it_says("status", "unreachable");
        site.cluster.ctl.until_it_says("status", "9 messages failed and are kept");
        restart(&mut site.cluster, node);
    }
    let status = site.cluster.ctl.until_it_says("status", "9 messages failed and are kept");
    assert!(!status.contains("had to make room"), "{status}");

    fail(&site, 2, 4);
    site.cluster.ctl.until_it_says("status", "1 message that had failed had to make room");
    site.cluster.kill_node(2);
    restart(&mut site.cluster, 2);
    let ctl = &site.cluster.ctl;
    ctl.says("message purge --acknowledge --all", 2, &["takes no filter"]);
    ctl.says("message purge --acknowledge --dry-run", 0, &["1 message had to make room"]);
    ctl.until_it_says("status", "posthousectl message purge --acknowledge");
    ctl.says("message purge --acknowledge", 0, &["1 message had to make room; acknowledged"]);
    let status = ctl.until_it_says("status", "12 messages failed and are kept");
    assert!(!status.contains("had to make room"), "{status}");

    ctl.ok(&["queue", "rules", "add", "hold", "--sender", "scan@corp.example"]);
    site.send(2, "held");
    ctl.until_it_says("node remove n3 --dry-run", "will not become empty");
    ctl.says("node remove n3 --yes", 1, &["it holds 1 message", "node remove n3 --move-queue"]);
    ctl.says("node remove n3 --move-queue --yes", 0, &["removed"]);
    let status = ctl.until_it_says("status", "12 messages failed and are kept");
    assert!(!status.contains("had to make room"), "{status}");
}

fn status_counts_them_although_their_reports_fail(site: &Site) {
    let subjects = ["a", "b", "c", "d", "e", "f"];
    subjects.iter().for_each(|id| site.send(0, id));
    site.keeps(&subjects);
    let status = site.cluster.ctl.until_it_says("status", "6 messages failed and are kept");
    assert!(status.contains("messages of route default failed") && status.contains("Too large"), "{status}");
    let metric = || site.cluster.node_page(0, "/metrics").1.contains("posthouse_queue_kept_messages 6").then_some(());
    until(SOON, "the metric counts them", metric);
}

fn purge_deletes_them(site: &Site) {
    let ctl = &site.cluster.ctl;
    ctl.says("message purge --sender scan@corp.example", 2, &["--yes"]);
    ctl.says("message purge --message-id a@device.example --yes", 0, &["1 message"]);
    site.keeps(&["b", "c", "d", "e", "f"]);
    ctl.says("message purge --sender scan@corp.example --yes", 0, &["5 messages"]);
    site.keeps(&[]);
}

fn what_was_deleted_is_not_kept(site: &Site) {
    let ctl = &site.cluster.ctl;
    let rule = ctl.json(&["queue", "rules", "add", "hold", "--sender", "scan@corp.example"])["revision"].to_string();
    site.send(0, "deleted");
    ctl.ok(&["queue", "delete", "--sender", "scan@corp.example", "--yes"]);
    site.send(0, "bounced");
    ctl.ok(&["queue", "bounce", "--sender", "scan@corp.example", "--yes"]);
    ctl.ok(&["queue", "rules", "cancel", &rule]);
    site.keeps(&["bounced"]);
}

fn a_setting_switches_it_off(site: &Site) {
    let ctl = &site.cluster.ctl;
    ctl.ok(&["settings", "set", "keep_failed_hours=0"]);
    site.send(0, "unkept");
    ctl.until_it_says("message trace --message-id unkept@device.example", "failed");
    site.keeps(&["bounced"]);
    ctl.ok(&["settings", "set", "keep_failed_hours=168"]);
}

fn the_oldest_make_room(site: &Site) {
    let (ctl, book) = (&site.cluster.ctl, Book::default());
    ctl.ok(&["settings", "set", "keep_failed_mib=1"]);
    let (target, pace) = (site.cluster.nodes[0].smtp, Duration::ZERO);
    Load { target, book: &book, prefix: "large", pace, bytes: Some(600_000), seed: 1 }.send(2).unwrap();
    ctl.until_it_says("status", "2 messages that had failed had to make room");
    ctl.says("message purge --client-ip 127.0.31.0/24 --yes", 0, &["1 message"]);
}

fn they_outlive_their_node(site: &mut Site) {
    let book = Book::default();
    let (target, pace) = (site.cluster.nodes[2].smtp, Duration::ZERO);
    Load { target, book: &book, prefix: "lost", pace, bytes: Some(2000), seed: 1 }.send(3).unwrap();
    site.cluster.ctl.until_it_says("status", "3 messages failed and are kept");
    site.cluster.kill_node(2);
    site.cluster.ctl.until_it_says("status", "unreachable");
    site.cluster.ctl.until_it_says("status", "3 messages failed and are kept");
    site.hop.refuses(None);
    site.cluster.ctl.until_it_says("message resend --status kept --yes", "3 messages");
    let account = book.settle(&site.hop, SOON);
    account.demand_at_most(1);
    assert_eq!(account.promised, 3);
    site.keeps(&[]);
}
