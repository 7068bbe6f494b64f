//! Transfers that begin and never end. Behind a link that loses large packets, a node sees only silence after its `354`.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::net::SocketAddr;
use std::time::Duration;

use posthouse_tests::{Device, Outcome, TestCluster, Wire, until};

const BAD_CABLE: &str = "127.0.31.7";
const OTHER_DEVICE: &str = "127.0.31.8";
const SLOW_DEVICE: &str = "127.0.31.9";

/// A session that has got its `354`.
fn begin(source: &str, target: SocketAddr) -> Wire {
    let mut wire = Wire::greeted(source, target).unwrap();
    wire.expect_to("EHLO device.example", "250").unwrap();
    wire.expect_to("MAIL FROM:<scan@corp.example>", "250").unwrap();
    wire.expect_to("RCPT TO:<anna@corp.example>", "250").unwrap();
    wire.expect_to("DATA", "354").unwrap();
    wire
}

#[test]
fn a_device_that_breaks_off_is_listed_with_the_cause() {
    let cluster = TestCluster::one_node();
    begin(BAD_CABLE, cluster.smtp).send("Subject: scan\r\n\r\nhalf a").unwrap();
    let text = cluster.ctl.until_it_says("device list", "Unfinished: the connection ended in the middle of a message");
    assert!(text.contains(BAD_CABLE), "{text}");
}

#[test]
#[ignore = "extended: transfers must go silent, and do so for twenty seconds"]
fn transfers_that_never_end_are_told() {
    let cluster = TestCluster::start();
    let ctl = &cluster.ctl;
    cluster.settled_and("all is well", |now| now.is_well);

    // Through the front only a bad cable, strangers and a slow device, and at n2 itself two devices.
    let mut slow = begin(SLOW_DEVICE, cluster.smtp);
    let mut silent = Vec::new();
    for _ in 0..7 {
        for source in [BAD_CABLE, "127.0.99.1", "127.0.99.2"] {
            silent.extend([(); 3].map(|()| begin(source, cluster.smtp)));
        }
        silent.extend([BAD_CABLE, OTHER_DEVICE].map(|source| begin(source, cluster.nodes[1].smtp)));
        slow.send("X-Slow: yes\r\n").unwrap();
        std::thread::sleep(Duration::from_secs(4));
    }
    slow.expect_to("\r\n.", "250").unwrap();
    ctl.until_it_says("status", "messages do not reach n2");
    std::thread::sleep(Duration::from_secs(4));
    assert!(!ctl.says("status --strict", 0, &[]).contains("through front"));
    ctl.says("device list", 0, &["Unfinished: nothing more arrived in the middle of a message"]);
    assert!(!ctl.says("session refused", 0, &[]).contains(SLOW_DEVICE));

    // Now it is not the cable. Open at the same time, so that each node gets some.
    drop([(); 12].map(|()| begin(OTHER_DEVICE, cluster.smtp)));
    let text = ctl.until_it_says("status", "messages through front front1 do not reach n1, n2 and n3");
    assert!(text.lines().next().unwrap().contains("MAIL IS REFUSED"), "{text}");
    ctl.says("status", 1, &["in the middle of a message, last from 127.0.31.8"]);
    ctl.follow(&text, "session refused");

    // The front avoids a node that has an open session.
    drop((silent, slow));
    let page = "scan scan\r\n".repeat(300);
    until(Duration::from_secs(20), "large messages end the risk", || {
        let outcome = Device::new(OTHER_DEVICE, cluster.smtp).send_text("page", "anna@corp.example", &page);
        assert!(matches!(outcome, Outcome::Promised(_)), "{outcome:?}");
        (!ctl.status().contains("through front")).then_some(())
    });
}
