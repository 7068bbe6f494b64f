//! A refusal holds only the mail that it is about.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use posthouse_tests::clients::load::FIRST_FIELD;
use posthouse_tests::clients::never_retry::OnDrop;
use posthouse_tests::servers::scripted_host::ScriptedHost;
use posthouse_tests::{Device, NextHop, TestCluster, Wire, claims, free_port, until};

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
        let mut wire = Wire::greeted(client, self.cluster.nodes[0].smtp).unwrap();
        for line in ["EHLO device.example", "MAIL FROM:<scan@corp.example>", &format!("RCPT TO:<{to}>")] {
            wire.expect_to(line, "250").unwrap();
        }
        wire.expect_to("DATA", "354").unwrap();
        wire.expect_to(&format!("{FIRST_FIELD} {id}\r\n\r\nhello\r\n."), "250").unwrap();
    }

    /// The longest time that one of ten sound messages takes.
    fn delay(&self, client: &str, name: &str) -> Duration {
        let delay = |number| {
            let (id, began) = (format!("{name}-{client}-{number}"), Instant::now());
            self.send(client, &id, "a@partner.example");
            until(SOON, "the sound message arrives", || (self.hop.arrivals(&id) > 0).then(|| began.elapsed()))
        };
        (0..10).map(delay).max().unwrap()
    }
}

#[test]
#[ignore = "extended: unit tests cover its subject"]
fn bad_mail_holds_up_no_other_mail() {
    let (cluster, address) = (TestCluster::start(), SocketAddr::from(([127, 0, 0, 1], free_port())));
    cluster.ctl.ok(&["route", "add", "partner.example", "--to", &address.to_string()]);
    let mut site = Site { hop: NextHop::start(address), cluster };
    site.hop.refuses_only("bad", Some("554 Transaction failed: Missing final '@domain'"));
    claims! {
        site;
        status_names_the_client,
        sound_mail_passes_a_flood,
        a_limit_at_rcpt_fails_nothing,
        a_daily_limit_makes_messages_wait,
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
    site.cluster.ctl.says("status", 1, &["MAIL WAITS"]);
    crate::unattended::ansible::the_playbook_goes_on(&site.cluster.ctl);
}

fn a_daily_limit_makes_messages_wait(site: &Site) {
    let (ctl, host) = (&site.cluster.ctl, ScriptedHost::start(([127, 0, 0, 1], 0).into(), |_| None));
    ctl.says(&format!("route add daily.example --to {} --recipients-per-day-total 6", host.addr), 0, &[]);
    ctl.says("alias add two@daily.example --to a@daily.example --to b@daily.example", 0, &[]);
    for (number, node) in site.cluster.nodes.iter().enumerate() {
        Device::new(OTHER_CLIENT, node.smtp).send("daily", "two@daily.example");
        until(SOON, "it leaves", || (host.count("QUIT") > number).then_some(()));
    }
    site.send(OTHER_CLIENT, "over", "c@daily.example");
    ctl.until_it_says("queue list --domain daily.example -o wide", "has reached its 6 recipients a day");
    assert_eq!(host.count("RCPT"), 6);
    ctl.says("route set daily.example --recipients-per-day-total 7", 0, &[]);
    until(SOON, "a higher limit lets it leave", || (host.count("RCPT") == 7).then_some(()));

    let password = site.cluster.path().join("password");
    std::fs::write(&password, "secret").unwrap();
    let login = format!("--enabled false --auth-user a@corp.example --auth-password-file {}", password.display());
    ctl.says(&format!("route add unused.example --preset microsoft365 {login}"), 0, &[]);
    assert_eq!(ctl.json(&["route", "show", "unused.example"])["recipients_per_day_total"], 10_000);
}
