//! A refusal holds only the mail that it is about.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use posthouse_tests::clients::never_retry::OnDrop;
use posthouse_tests::servers::scripted_host::ScriptedHost;
use posthouse_tests::{Device, NextHop, Outcome, TestCluster, claims, free_port, until};

/// Less than the time between two probes.
const SOON: Duration = Duration::from_secs(30);
const BAD_CLIENT: &str = "127.0.31.7";
const OTHER_CLIENT: &str = "127.0.31.8";

struct Site {
    cluster: TestCluster,
    hop: NextHop,
}

impl Site {
    fn send(&self, client: &str, id: &str, to: &str) {
        let device = Device::new(client, self.cluster.nodes[0].smtp);
        until(SOON, "it is accepted", || matches!(device.send(id, to), Outcome::Promised(_)).then_some(()));
    }

    /// The longest time that one of ten sound messages takes.
    fn delay(&self, client: &str, name: &str) -> Duration {
        let delay = |number| {
            let (id, began) = (format!("{name}-{client}-{number}"), Instant::now());
            self.send(client, &id, "a@partner.example");
            until(SOON, "the sound message arrives", || {
                self.hop.arrived().keys().any(|key| key.starts_with(&id)).then(|| began.elapsed())
            })
        };
        (0..10).map(delay).max().unwrap()
    }
}

#[test]
#[ignore = "extended: unit tests cover its subject"]
fn bad_mail_holds_up_no_other_mail() {
    let (cluster, address) = (TestCluster::start(), SocketAddr::from(([127, 0, 0, 1], free_port())));
    cluster.ctl.ok(&["route", "add", "partner.example", "--to", &address.to_string()]);
    let site = Site { hop: NextHop::start(address), cluster };
    site.hop.refuses_only("bad", Some("554 Transaction failed: Missing final '@domain'"));
    claims! {
        site;
        status_names_the_client,
        sound_mail_passes_a_flood,
        a_limit_at_rcpt_fails_nothing,
    }
}

fn status_names_the_client(site: &Site) {
    (0..10).for_each(|number| site.send(BAD_CLIENT, &format!("bad-first-{number}"), "a@partner.example"));
    site.cluster.ctl.until_it_says("status", "8 messages wait");
    site.delay(OTHER_CLIENT, "beside");
    let status = site.cluster.ctl.until_it_says("status", "has accepted other mail");
    assert!(status.contains("of client 127.0.31.7") && !status.contains("MAIL WAITS"), "{status}");
    // A sound message of the same client shows that the others are refused for their content.
    site.delay(BAD_CLIENT, "own");
    site.cluster.ctl.until_it_says("status", "10 messages failed and are kept");
}

fn sound_mail_passes_a_flood(site: &Site) {
    let (delays, stop) =
        (|name| [OTHER_CLIENT, BAD_CLIENT].map(|client| site.delay(client, name)), AtomicBool::new(false));
    let calm = delays("calm");
    let send_bad = |number: u32| site.send(BAD_CLIENT, &format!("bad-{number}"), "a@partner.example");
    (0..300).for_each(send_bad);
    std::thread::scope(|scope| {
        scope.spawn(|| (300..).take_while(|_| !stop.load(Ordering::Relaxed)).for_each(send_bad));
        let _stops = OnDrop(&stop);
        println!(
            "DELAY of another client and of the same client: {:.0?} in the flood, {calm:.0?} without",
            delays("flood")
        );
    });
}

fn a_limit_at_rcpt_fails_nothing(site: &Site) {
    const LIMIT: &str = "550 User scan@corp.example has exceeded its 24-hour sending limit";
    let host = ScriptedHost::start(([127, 0, 0, 1], 0).into(), |command| command.starts_with("RCPT").then_some(LIMIT));
    site.cluster.ctl.says(&format!("route add hoster.example --to {}", host.addr), 0, &[]);
    (0..8).for_each(|number| site.send(OTHER_CLIENT, &format!("limit-{number}"), "a@hoster.example"));
    let status = site.cluster.ctl.until_it_says("status", &format!("8 messages wait for {}", host.addr));
    assert!(status.contains("MAIL WAITS") && status.contains("sending limit"), "{status}");
}
