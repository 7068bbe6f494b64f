//! A month of real mail on a cluster whose clocks jump, for the picture of the reports.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::time::Duration;

use posthouse_tests::clients::visitor::CONSOLE;
use posthouse_tests::cluster::START;
use posthouse_tests::tools::{Clocks, tools};
use posthouse_tests::{TestCluster, Trust, needs, until};
use serde_json::json;

use super::browser::run;
use super::site::{REFUSED, refusing_route, restart_under, send, send_on, session, try_old_tls};

/// Name, sender, TLS version and per cent of the mail.
const DEVICES: [(&str, &str, &str, u64); 10] = [
    ("erp01", "invoices", "1.3", 30),
    ("monitor01", "alerts", "1.3", 19),
    ("tickets01", "support", "1.3", 14),
    ("shop01", "orders", "1.2", 11),
    ("mfp-accounts", "scan", "1.3", 8),
    ("mfp-warehouse", "scan", "", 6),
    ("wms01", "warehouse", "1.2", 5),
    ("nas01", "backup", "", 4),
    ("ups-hall2", "alerts", "", 2),
    ("mfp-canteen", "scan", "", 1),
];
/// With their per cent of the mail.
const DOMAINS: [(&str, u64); 6] =
    [("corp", 55), ("customer", 20), ("supplier", 11), ("partner", 7), ("bank", 4), ("advisor", 3)];
/// Messages in each hour of a working day.
const HOURS: [u64; 24] = [1, 1, 3, 1, 1, 2, 5, 9, 16, 19, 18, 15, 10, 14, 17, 14, 11, 7, 4, 2, 2, 1, 2, 1];

#[test]
#[ignore = "by hand: tests/browser/screenshots.sh"]
fn a_month_of_mail_prints_on_two_pages() {
    needs!("chromium", "node", "openssl", tools().join("node_modules/playwright-core"));
    let mut cluster = TestCluster::start_with(CONSOLE);
    let (clocks, ctl) = (Clocks::new(cluster.path()), cluster.own_ctl(0));
    restart_under(&mut cluster, &clocks.under);
    refusing_route(&cluster, "carrier.example", "550 5.1.1 No such user");
    let now = || jiff::Timestamp::now().as_second().unsigned_abs();
    let (first_day, mut sent) = (now() / 86_400 + 1, 0);
    for (day, hour) in (0..30).flat_map(|day| (0..24).map(move |hour| (day, hour))) {
        // Quotas do not follow a clock that jumps, so they begin on the last day.
        if (day, hour) == (29, 0) {
            ctl.says("connector set printers --recipients-per-day 75", 0, &[]);
        }
        // 1 January 1970 was a Thursday.
        let is_weekend = matches!((first_day + day) % 7, 2 | 3);
        let per_cent = if day == 17 {
            155
        } else if is_weekend {
            25
        } else {
            90 + day * 37 % 23
        };
        let messages = (HOURS[hour] * per_cent + 50) / 100;
        if messages == 0 {
            continue;
        }
        clocks.move_by(
            Duration::from_secs(((first_day + day) * 86_400 + hour as u64 * 3600).saturating_sub(now())),
            Duration::ZERO,
        );
        std::thread::scope(|scope| {
            for number in sent..sent + messages {
                let cluster = &cluster;
                scope.spawn(move || send_one(cluster, day, number));
            }
        });
        sent += messages;
        // A message that waits while the clock jumps would be an hour old.
        until(START, "an empty queue", || (ctl.try_json(&["queue", "list"])?["messages"] == json!([])).then_some(()));
        // A question makes the nodes write their counts, of which only three hours may wait.
        ctl.ok(&["report", "--per", "month"]);
    }
    ctl.says("route set default --recipients-per-day-total 320", 0, &[]);
    ctl.says("settings set setup_declined=certificate,directory,alerts,backup,test_message", 0, &[]);
    run(&cluster, "report.cjs", &[]);
}

fn send_one(cluster: &TestCluster, day: u64, number: u64) {
    let target = cluster.nodes[number as usize % 3].smtp;
    let place = pick(DEVICES.map(|device| device.3), number * 37 % 100);
    let (name, sender, tls, _) = DEVICES[place];
    let trust = match tls {
        "1.3" => Some(cluster.trust()),
        "1.2" => Some(Trust::of_tls12(&cluster.authority())),
        _ => None,
    };
    let fails = number.is_multiple_of(401) || day == 25 && name == "shop01";
    let domain = if fails { "carrier" } else { DOMAINS[pick(DOMAINS.map(|domain| domain.1), number * 41 % 101)].0 };
    let mut wire = session(target, [&format!("127.0.31.{}", 10 + place), name], trust.as_ref());
    send_on(
        &mut wire,
        &format!("{sender}@corp.example"),
        &[&format!("office@{domain}.example")],
        &format!("Document {number}"),
    );
    if day == 5 && number.is_multiple_of(5) {
        send(target, [REFUSED, "mfp-reception"], ["scan@corp.example", "office@partner.example"], "Scan");
    }
    if number.is_multiple_of(149) {
        try_old_tls(target, "127.0.31.60");
    }
}

/// The place of the share in which a point between 0 and 100 lies.
fn pick<const N: usize>(shares: [u64; N], point: u64) -> usize {
    (0..N).find(|place| shares[..=*place].iter().sum::<u64>() > point).unwrap_or(0)
}
