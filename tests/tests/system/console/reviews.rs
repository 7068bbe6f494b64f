//! A review names the devices that a change would stop, and only what it has counted is changed.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::io::{Read, Write};
use std::process::{Command, Stdio};

use posthouse_tests::clients::visitor::{CONSOLE, Page, Visitor};
use posthouse_tests::cluster::START;
use posthouse_tests::harm::is_expected;
use posthouse_tests::{TestCluster, Wire, claims, needs, until};
use serde_json::Value;

use super::site::{borrowed, last_change, refusing_route, send, send_on, session, untouched};

const INSIDE: &str = "127.0.50.1";
const OUTSIDE: &str = "127.0.50.2";
const ENCRYPTED: &str = "127.0.50.3";
const WITH_LOGIN: &str = "127.0.60.1";

struct Site {
    cluster: TestCluster,
    admin: Visitor,
}

#[test]
#[ignore = "extended: quick tests cover the dry runs of the service"]
fn a_review_is_about_this_very_change() {
    needs!("curl", "script");
    let cluster = TestCluster::start_with(CONSOLE);
    let mut site = Site { admin: cluster.invited("anna", "admin"), cluster };
    site.send_from_each_device();
    claims! {
        site;
        a_dry_run_names_whom_it_stops,
        files_and_history_name_whom_they_stop,
        the_console_names_the_same_devices,
        one_message_is_deleted_or_returned,
        only_reviewed_failures_are_sent_again,
        only_reviewed_messages_are_changed,
        only_counted_messages_are_deleted,
        a_silent_node_is_a_gap_with_a_remedy,
    }
}

impl Site {
    fn send_from_each_device(&self) {
        let cluster = &self.cluster;
        cluster.ctl.says("connector create hall --template anonymous-relay --from 127.0.50.0/28,127.0.59.1", 0, &[]);
        self.scan(INSIDE, "a@corp.example");
        self.scan(OUTSIDE, "a@partner.example");
        // Its last message alone would hide that it needs to relay.
        self.scan(OUTSIDE, "a@corp.example");
        let mut wire = session(cluster.smtp, [ENCRYPTED, "mfp"], Some(&cluster.trust()));
        send_on(&mut wire, "scan@corp.example", &["a@other.example"], "Scan");

        let mut wire = Wire::implicit(WITH_LOGIN, cluster.submissions, &cluster.trust()).unwrap();
        wire.expect_to("EHLO mfp", "250").unwrap();
        assert!(wire.auth_plain(&cluster.user, &cluster.password).unwrap().starts_with("235"));
        send_on(&mut wire, "erp@corp.example", &["a@partner.example"], "Invoice");
    }

    fn scan(&self, source: &str, to: &str) {
        let reply = send(self.cluster.smtp, [source, "mfp"], ["scan@corp.example", to], &format!("Scan for {to}"));
        assert!(reply.starts_with("250"), "{reply}");
    }

    fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.cluster.ctl.says(&format!("{line} -o json"), 0, &[])).unwrap()
    }

    /// The addresses that the dry run of a command names; `None` if it says nothing about devices.
    fn stopped(&self, line: &str) -> Option<String> {
        let answer = self.json(&format!("{line} --dry-run"));
        let devices = answer["stopped"]["devices"].as_array()?.iter();
        Some(devices.map(|device| device["address"].as_str().unwrap()).collect::<Vec<_>>().join(" "))
    }

    /// Waits until a command lists so many messages, and returns their ids.
    fn ids(&self, line: &str, count: usize) -> Vec<String> {
        until(START, &format!("{count} of {line}"), || {
            let listed = self.json(line);
            let ids = listed["messages"].as_array()?.iter().map(|one| one["id"].as_str().unwrap().to_owned());
            Some(ids.collect::<Vec<_>>()).filter(|ids| ids.len() == count)
        })
    }

    fn confirm(&self, path: &str, review: &Page) -> Page {
        self.admin.post(path, &[borrowed(&untouched(review)), vec![("step", "confirm")]].concat())
    }
}

fn a_dry_run_names_whom_it_stops(site: &Site) {
    let relaying = Some("127.0.50.2 127.0.50.3");
    for (line, expected) in [
        ("connector delete hall", relaying),
        ("connector disable hall", relaying),
        ("connector set hall --relay internal", relaying),
        ("connector set hall --bind 587", relaying),
        ("connector set hall --tls required", Some("127.0.50.1 127.0.50.2")),
        ("connector set hall --denied-recipient-domains other.example", Some(ENCRYPTED)),
        ("allowlist remove hall 127.0.50.0/28", relaying),
        ("connector create office --template internal-only --from 127.0.50.0/30", relaying),
        ("allowlist add default 127.0.50.2", Some(OUTSIDE)),
        ("credential delete scanner@corp.example", Some(WITH_LOGIN)),
        ("credential set scanner@corp.example --enabled false", Some(WITH_LOGIN)),
        ("credential set scanner@corp.example --sender scan@corp.example", Some(WITH_LOGIN)),
        ("credential set scanner@corp.example --from 127.0.61.0/24", Some(WITH_LOGIN)),
        ("credential set scanner@corp.example --from 127.0.60.0/24", Some("")),
        ("connector delete printers", Some("")),
        ("connector set hall --max-message-size 70MB", None),
        ("allowlist add hall 127.0.51.1", None),
        ("domain add branch.example", None),
        ("settings set time_zone=Europe/Berlin", None),
    ] {
        assert_eq!(site.stopped(line).as_deref(), expected, "{line}");
    }
    let words = ["This would stop 2 devices of the last 30 days", "127.0.50.2 (mfp), last sent", "may not relay"];
    site.cluster.ctl.says("connector delete hall --dry-run", 0, &words);
}

fn files_and_history_name_whom_they_stop(site: &Site) {
    let ctl = &site.cluster.ctl;
    ctl.says("domain add branch.example", 0, &[]);
    let before = last_change(ctl);
    ctl.says("connector create yard --template anonymous-relay --from 127.0.52.1", 0, &[]);
    let created = last_change(ctl);
    site.scan("127.0.52.1", "a@partner.example");
    site.scan("127.0.53.1", "a@branch.example");
    let file = site.cluster.path().join("yard.toml");
    std::fs::write(&file, "[connector.yard]\nfrom = [\"127.0.52.2\"]\n").unwrap();
    for (line, expected) in [
        (format!("history undo {created}"), "127.0.52.1"),
        (format!("history rollback {before}"), "127.0.52.1"),
        (format!("apply -f {}", file.display()), "127.0.52.1"),
        ("domain remove branch.example".to_owned(), "127.0.53.1"),
    ] {
        assert_eq!(site.stopped(&line).as_deref(), Some(expected), "{line}");
        ctl.says(&format!("{line} --dry-run"), 0, &["This would stop 1 device"]);
    }

    assert!(site.json("connector delete yard --yes").get("stopped").is_none());
    let reply = send(site.cluster.smtp, ["127.0.52.1", "mfp"], ["scan@corp.example", "a@partner.example"], "Scan");
    assert!(is_expected(&reply, "550 5.7.54"), "{reply}");
    assert_eq!(site.stopped("connector delete printers").as_deref(), Some(""), "it was stopped before");
}

fn the_console_names_the_same_devices(site: &Site) {
    for (address, expected) in [
        ("delete-connector?name=hall", &[OUTSIDE, ENCRYPTED][..]),
        ("remove-range?connector=hall&range=127.0.50.0/28", &[OUTSIDE, ENCRYPTED]),
        ("delete-login?user=scanner@corp.example", &[WITH_LOGIN]),
        ("remove-domain?name=branch.example", &["127.0.53.1"]),
    ] {
        let review = site.admin.get(&format!("/change/{address}"));
        review.has(200, &[&format!("This would stop {} device", expected.len())]);
        assert_eq!(review.all(r"([\d.]+) \(mfp\)"), expected, "{address}");
        assert!(!review.text().contains("would accept"), "{address}");
    }
    site.admin.get("/change/delete-connector?name=printers").has(200, &["would stop no device"]);
}

fn one_message_is_deleted_or_returned(site: &Site) {
    refusing_route(&site.cluster, "typo.example", "451 4.3.0 Later");
    for _ in 0..3 {
        site.scan(OUTSIDE, "a@typo.example");
    }
    let ids = site.ids("queue list --domain typo.example --state retry", 3);
    for (id, label, done) in
        [(&ids[0], "Delete", "1 message deleted"), (&ids[1], "Return to the sender", "1 message returned")]
    {
        let link = site.admin.get(&format!("/messages?id={id}")).all(&format!("href=\"([^\"]*)\">{label}<")).remove(0);
        site.confirm("/change/queue", &site.admin.get(&link)).has(200, &[done]);
    }
    assert_eq!(site.ids("queue list --domain typo.example", 1), ids[2..]);
    site.cluster.report_with("a@typo.example");
}

fn only_reviewed_failures_are_sent_again(site: &Site) {
    let next_hop = refusing_route(&site.cluster, "closed.example", "550 5.1.1 No such user");
    let kept = "message trace --status kept --recipient @closed.example";
    site.scan(OUTSIDE, "a@closed.example");
    site.scan(OUTSIDE, "b@closed.example");
    let reviewed = site.ids(kept, 2);
    let review = site.admin.get("/change/resend?recipient=closed.example&step=review");
    review.has(200, &["This concerns 2 messages"]);
    site.scan(OUTSIDE, "c@closed.example");
    site.ids(kept, 3);
    next_hop.refuses(None);
    site.confirm("/change/resend", &review).has(200, &["2 messages sent again"]);
    assert!(!reviewed.contains(&site.ids(kept, 1)[0]));
}

fn only_reviewed_messages_are_changed(site: &Site) {
    let ctl = &site.cluster.ctl;
    refusing_route(&site.cluster, "slow.example", "451 4.3.0 Later");
    let (deferred, held) =
        ("queue list --domain slow.example --state retry", "queue list --domain slow.example --state held");
    site.scan(OUTSIDE, "a@slow.example");
    site.ids(deferred, 1);
    let of_none = site.admin.get("/change/queue?verb=delete&domain=slow.example&state=held");
    let review = site.admin.get("/change/queue?verb=hold&domain=slow.example");
    site.scan(OUTSIDE, "b@slow.example");
    site.ids(deferred, 2);
    site.confirm("/change/queue", &review).has(200, &["1 message held"]);
    site.confirm("/change/queue", &of_none).has(200, &["0 messages deleted"]);

    // The second message is older than this review, and gets its state afterwards.
    let review = site.admin.get("/change/queue?verb=delete&domain=slow.example&state=held");
    ctl.says("queue hold --domain slow.example", 0, &[]);
    site.ids(held, 2);
    site.confirm("/change/queue", &review).has(200, &["1 message deleted"]);
    ctl.says(held, 0, &["b@slow.example"]);
}

fn only_counted_messages_are_deleted(site: &Site) {
    refusing_route(&site.cluster, "asked.example", "451 4.3.0 Later");
    site.scan(OUTSIDE, "a@asked.example");
    site.ids("queue list --domain asked.example --state retry", 1);
    let ctl = site.cluster.ctl.command(&["queue", "delete", "--domain", "asked.example"]);
    let words: Vec<_> =
        [ctl.get_program()].into_iter().chain(ctl.get_args()).map(|word| word.to_string_lossy()).collect();
    let mut terminal = Command::new("script");
    terminal.args(["--quiet", "--command", &words.join(" "), "/dev/null"]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut terminal = terminal.spawn().unwrap();
    let mut shown = Vec::new();
    while !shown.ends_with(b"Type yes") {
        let mut byte = [0];
        terminal.stdout.as_mut().unwrap().read_exact(&mut byte).unwrap();
        shown.extend(byte);
    }
    assert!(String::from_utf8_lossy(&shown).contains("deleting 1 message"));

    site.scan(OUTSIDE, "b@asked.example");
    site.ids("queue list --domain asked.example --state retry", 2);
    let mut keyboard = terminal.stdin.take().unwrap();
    keyboard.write_all(b"yes\n").unwrap();
    terminal.wait_with_output().unwrap();
    let left = site.cluster.ctl.says("queue list --domain asked.example", 0, &["b@asked.example"]);
    assert!(!left.contains("a@asked.example"), "{left}");
}

fn a_silent_node_is_a_gap_with_a_remedy(site: &mut Site) {
    site.cluster.kill_node(2);
    let ctl = site.cluster.own_ctl(0);
    ctl.until_it_says("status", "--replaces n3");
    let said = ctl.until_it_says("connector delete printers --dry-run", "More devices may have sent");
    assert!(!said.contains("no device"), "{said}");
    assert!(!ctl.says("allowlist add hall 127.0.51.1 --dry-run", 0, &[]).contains("evices"));
    site.admin.get("/change/delete-connector?name=printers").has(200, &["n3", "More devices may have sent"]);
    until(START, "the button", || (site.admin.get("/").all("add-machine.replaces=(\\w+)") == ["n3"]).then_some(()));
}
