//! The numbers of a report equal the mail that was sent, and the lists behind them.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use posthouse_tests::clients::visitor::{CONSOLE, Page, Visitor};
use posthouse_tests::cluster::START;
use posthouse_tests::{TestCluster, Trust, claims, needs, until};

use super::site::{MARKUP, REFUSED, refusing_route, send, send_on, session, try_old_tls};

struct Site {
    cluster: TestCluster,
    viewer: Visitor,
}

impl Site {
    /// The page, once it has these texts and all its cards.
    fn report(&self, query: &str, parts: &[&str]) -> Page {
        let page =
            || Some(self.viewer.get(&format!("/reports{query}"))).filter(|page| !page.body.contains("being added up"));
        let mut page = until(START, "the counts by name", page);
        page.body = page.body.replace('\u{a0}', " ");
        page.has(200, parts);
        page
    }

    fn csv(&self, list: &str) -> Vec<String> {
        self.viewer.get(&format!("/reports/list?of={list}&csv=on")).body.lines().skip(1).map(str::to_owned).collect()
    }

    fn wait_for_ends(&self, delivered: u64, failed: u64) {
        until(START, "the ends of all recipients", || {
            let total = self.cluster.ctl.try_json(&["report"])?["total"].take();
            (total["delivered_recipients"] == delivered && total["failed_recipients"] == failed).then_some(())
        });
    }
}

#[test]
#[ignore = "extended: opens every list of a report"]
fn a_report_counts_the_mail_that_was_sent() {
    needs!("curl", "openssl");
    let cluster = TestCluster::start_with(CONSOLE);
    let mut site = Site { viewer: cluster.invited("vera", "viewer"), cluster };
    site.report("", &["No recipient was counted"]);
    send_the_mail(&site);
    claims! {
        site;
        the_numbers_are_those_of_the_mail,
        each_number_opens_as_many_rows,
        each_list_has_a_file_and_a_command,
        the_period_chooses_the_bars,
        hostile_names_stay_text,
        a_list_says_why_it_differs,
    }
}

/// Ten messages through three nodes: seven are delivered, two fail and one is held. Two attempts are refused.
fn send_the_mail(site: &Site) {
    let cluster = &site.cluster;
    // All of it falls on one day.
    let hour = jiff::Timestamp::now().as_second() / 3600 % 24;
    refusing_route(cluster, "closed.example", "550 5.1.1 No such user");
    for line in [
        &format!("settings set time_zone={}", if hour < 12 { "Asia/Kolkata" } else { "America/New_York" }),
        "route set default --recipients-per-day-total 100",
        "connector set printers --recipients-per-day 50",
        "queue rules add hold --domain advisor.example --for 2h --yes",
    ] {
        cluster.ctl.says(line, 0, &[]);
    }
    let (new, old) = (cluster.trust(), Trust::of_tls12(&cluster.authority()));
    let hostile = format!("\"{}\"@corp.example", MARKUP.replace('"', "\\\""));
    for (node, device, trust, from, domains) in [
        (0, ["127.0.31.7", "erp01"], Some(&new), "erp@corp.example", "corp corp partner closed advisor"),
        (1, ["127.0.31.8", "nas01"], Some(&old), "=1+1@corp.example", "corp corp closed"),
        (2, ["127.0.31.9", "-mfp"], None, &hostile, "corp partner"),
    ] {
        let mut wire = session(cluster.nodes[node].smtp, device, trust);
        domains.split(' ').for_each(|domain| send_on(&mut wire, from, &[&format!("a@{domain}.example")], "Order"));
    }
    assert!(send(cluster.smtp, [REFUSED, "cam"], ["cam@corp.example", "a@partner.example"], "").starts_with("550"));
    try_old_tls(cluster.smtp, "127.0.31.10");
    cluster.ctl.until_it_says("session refused", "127.0.31.10");
    site.wait_for_ends(7, 2);
}

fn the_numbers_are_those_of_the_mail(site: &Site) {
    site.report(
        "",
        &[
            "Mail was delivered to 70.0 % of 10 recipients",
            "10 messages",
            "3 devices",
            "All 3 nodes answered",
            "Delivered recipients 7 ",
            "Failed recipients 2 100 % at closed.example",
            "Refused attempts 2 of 2 devices",
            "42.8 % from erp01",
            "1 device sent without TLS, and 1 tried old TLS",
            "TLS 1.3: 1",
            "TLS 1.2: 1",
            "7.0 % of the daily limit",
            "of 50 a day",
            "4 of 4 domains",
        ],
    );
    assert_eq!(site.csv("devices")[..2], ["erp01,127.0.31.7,5,3,1,0", "nas01,127.0.31.8,3,2,1,0"]);
    assert_eq!(site.csv("encryption"), ["'-mfp,127.0.31.9,No TLS,2", "127.0.31.10,127.0.31.10,\"Old TLS, refused\",1"]);
    assert_eq!(site.csv("encryption&level=TLS+1.2"), ["nas01,127.0.31.8,TLS 1.2,3"]);
    assert!(site.csv("periods")[29].ends_with(",10,7,2,2"));
    site.report("?domains=failed", &["1 of 1 domain with failures"]);
}

/// The two non-delivery reports are in no number and in no list.
fn each_number_opens_as_many_rows(site: &Site) {
    let links = site.report("", &[]).all(r#"href="(/messages\?[^"]*">\d+)[ <]"#);
    assert!(links.len() > 25, "{links:?}");
    for link in links {
        let (address, number) = link.split_once("\">").unwrap();
        let file = site.viewer.get(&address.replace("/messages", "/messages.csv")).body;
        assert_eq!((file.lines().count() - 1).to_string(), number, "{address}\n{file}");
    }
    for (query, rows) in
        [("counted=failed", 2), ("counted=delivered&within=600", 7), ("counted=delivered&slower-than=600", 0)]
    {
        let page = site.viewer.get(&format!("/messages?{query}"));
        let command = page.has(200, &[&format!("\n{rows} messages")]).commands().pop().unwrap();
        assert_eq!(site.cluster.ctl.says(&format!("{command} -o name 2>/dev/null"), 0, &[]).lines().count(), rows);
    }
}

fn each_list_has_a_file_and_a_command(site: &Site) {
    for list in "periods hours times devices senders domains logins connectors encryption routes quotas".split(' ') {
        let (page, rows) = (site.viewer.get(&format!("/reports/list?of={list}")), site.csv(list).len());
        assert!(rows > 0 && !page.body.contains("<img"), "{list}");
        site.cluster.ctl.says(&page.has(200, &[&format!("\n{rows} row")]).commands()[0], 0, &[]);
    }
    site.viewer.get("/reports/list?of=nothing").has(404, &[]);
}

fn the_period_chooses_the_bars(site: &Site) {
    for (query, unit) in
        [("?since=yesterday", "hour"), ("?since=80d", "day"), ("?since=0001-01-01&until=9999-01-01", "month")]
    {
        site.report(query, &[&format!("Mail per {unit}"), "7 delivered"]);
    }
    site.report("?until=today", &["No recipient was counted"]);
    for query in ["since=soon", "since=9999-01-01", "until=0001-01-01", "since=1d&until=2d"] {
        site.viewer.get(&format!("/reports?{query}")).has(400, &["period"]);
    }
}

fn hostile_names_stay_text(site: &Site) {
    let page = site.report("?other=%22%3E%3C/svg%3E%3Cimg%3E", &[MARKUP]);
    assert!(!page.body.contains("<img") && !page.body.contains(" style="));
    assert!(site.csv("senders").contains(&"'=1+1@corp.example,3,2,1,0".to_owned()));
}

/// A recipient counts when it ends, not when its message is accepted.
fn a_list_says_why_it_differs(site: &Site) {
    let (ctl, began) = (&site.cluster.ctl, jiff::Timestamp::now());
    let mut wire = session(site.cluster.smtp, ["127.0.31.9", "mfp"], None);
    send_on(&mut wire, "scan@corp.example", &["a@corp.example", "b@corp.example", "c@closed.example"], "Three");
    ctl.says("queue bounce --domain advisor.example --yes", 0, &[]);
    site.wait_for_ends(9, 4);
    site.report("", &["69.2 % of 13 recipients", "11 messages"]);
    for (query, rows) in
        [("delivered", "1 message"), ("failed", "2 messages"), ("failed&domain=corp.example", "0 messages")]
    {
        site.viewer
            .get(&format!("/messages?since={began}&counted={query}"))
            .has(200, &[rows, "A report counts recipients"]);
    }
}
