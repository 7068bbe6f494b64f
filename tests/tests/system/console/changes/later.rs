//! What the pages say when time has passed: over midnight and the end of a month, and when access ends.

use std::time::Duration;

use jiff::Timestamp;
use jiff::civil::Date;
use jiff::tz::TimeZone;
use posthouse_tests::clients::visitor::{CONSOLE, Visitor, password};
use posthouse_tests::cluster::START;
use posthouse_tests::tools::Clocks;
use posthouse_tests::{TestCluster, claims, needs, until};

use crate::console::site::{restart_under, send};

const HOUR_SECS: i64 = 3600;

struct Site {
    cluster: TestCluster,
    clocks: Clocks,
    /// The first day of a month that is at least a week ahead.
    first: Date,
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn pages_follow_the_clock() {
    needs!("curl");
    let mut cluster = TestCluster::one_node_with(CONSOLE);
    let clocks = Clocks::new(cluster.path());
    restart_under(&mut cluster, &clocks.under);
    let in_a_week = Timestamp::from_second(Timestamp::now().as_second() + 7 * 24 * HOUR_SECS).unwrap();
    let first = TimeZone::UTC.to_datetime(in_a_week).date().last_of_month().tomorrow().unwrap();
    let mut site = Site { cluster, clocks, first };
    claims! {
        site;
        a_day_and_a_month_end_at_midnight,
        another_time_zone_has_one_number,
        sessions_invitations_and_tokens_end,
    }
}

impl Site {
    /// Sets the clock to so many hours after the month has begun in UTC.
    fn set_clock(&self, hours: i64) {
        let midnight: Timestamp = format!("{}T00:00:00Z", self.first).parse().unwrap();
        let ahead = midnight.as_second() + hours * HOUR_SECS - Timestamp::now().as_second();
        self.clocks.move_by(Duration::from_secs(ahead.try_into().unwrap()), Duration::ZERO);
    }

    fn deliver(&self, subject: &str) {
        let reply = send(self.cluster.smtp, ["127.0.31.7", "mfp"], ["scan@corp.example", "a@corp.example"], subject);
        assert!(reply.starts_with("250"), "{reply}");
        let trace = format!("message trace --subject {subject} --status delivered -o json");
        self.cluster.ctl.until_it_says(&trace, subject);
    }

    fn signed_in(&self, name: &str) -> Visitor {
        let mut visitor = self.cluster.stranger(0);
        visitor.submit("/sign-in", &[("user", name), ("password", &password(name))]).has(303, &[]);
        visitor
    }
}

#[track_caller]
fn until_it_shows(visitor: &Visitor, path: &str, words: &str) {
    until(START, words, || visitor.get(path).text().contains(words).then_some(()));
}

fn a_day_and_a_month_end_at_midnight(site: &Site) {
    site.set_clock(-1);
    let anna = site.cluster.invited("anna", "admin");
    ["Before-1", "Before-2"].into_iter().for_each(|subject| site.deliver(subject));
    site.set_clock(1);
    site.deliver("After");

    until_it_shows(&anna, "/", "Accepted today1");
    anna.get("/").has(200, &["2 yesterday"]);
    for (period, found, hidden) in
        [("since=today", "After", "Before"), ("since=yesterday&until=today", "Before-2", "After")]
    {
        assert!(!anna.get(&format!("/messages?{period}")).has(200, &[found]).text().contains(hidden), "{period}");
    }
    anna.get("/search?q=Before").has(200, &["is in 2 messages"]);
    anna.get(&format!("/reports?since={}", site.first)).has(200, &["of 1 recipient"]);
    anna.get(&format!("/reports?until={}", site.first.yesterday().unwrap())).has(200, &["of 2 recipients"]);
    let months = anna.get("/reports/list?of=periods&since=2000-01-01&csv=on").body;
    let messages = Vec::from_iter(months.lines().rev().take(2).map(|line| line.rsplit(',').nth(3).unwrap()));
    assert_eq!(messages, ["1", "2"], "{months}");
}

fn another_time_zone_has_one_number(site: &Site) {
    let anna = site.signed_in("anna");
    site.set_clock(10);
    // In Kiritimati the next day has begun, and in New York the day of the messages has ended.
    for (zone, today, devices) in [("Pacific/Kiritimati", 0, 0), ("Asia/Tokyo", 3, 1), ("America/New_York", 0, 0)] {
        site.cluster.ctl.says(&format!("settings set time_zone={zone}"), 0, &[]);
        until_it_shows(&anna, "/", &format!("Accepted today{today}"));
        until_it_shows(&anna, "/", &format!("Devices today{devices}"));
        anna.get("/reports?since=today").has(200, &[&format!("{today} messages")]);
    }
}

fn sessions_invitations_and_tokens_end(site: &Site) {
    let anna = site.signed_in("anna");
    let secret = |change: &str, name: &str| {
        let fields = [("name", name), ("role", "viewer"), ("expires", "90d"), ("step", "confirm")];
        anna.post(&format!("/change/{change}"), &fields).has(200, &[]).all("<samp id=[^>]*>([^<]*)").remove(0)
    };
    let (invitation, token) = (secret("invite", "ben"), secret("new-token", "graphs"));
    let call = || {
        let options = ["-H", &format!("Authorization: Bearer {token}"), "--data-binary", "{}"];
        site.cluster.stranger(0).request("/api/v1/ListRoutes", &options).status
    };

    site.set_clock(21);
    let review = anna.get("/change/add-domain?name=late.example&step=review");
    review.has(200, &["Review"]);
    site.set_clock(23);
    assert_ne!(anna.press(&review, "confirm", &[]).status, 200);
    assert!(!site.cluster.ctl.ok(&["domain", "list"]).contains("late.example"));
    assert!(anna.get("/").has(303, &[]).header("location").starts_with("/sign-in"));
    site.signed_in("anna").get("/people").has(200, &["an invitation is open"]);

    site.set_clock(35);
    let chosen = password("ben");
    let accepted = [("link", invitation.as_str()), ("password", &chosen), ("again", &chosen)];
    site.cluster.stranger(0).post("/invitation", &accepted).has(403, &[]);
    assert!(!site.signed_in("anna").get("/people").text().contains("an invitation is open"));
    assert_eq!(call(), 200);

    site.set_clock(11 + 90 * 24);
    assert_eq!(call(), 401);
    site.signed_in("anna").get("/tokens").has(200, &["Expired", "0 tokens can call"]);
}
