//! The console in Chromium. The scripts are in `tests/browser`.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::process::Command;

use posthouse_tests::clients::visitor::CONSOLE;
use posthouse_tests::tools::tools;
use posthouse_tests::{TestCluster, needs, repository};
use serde_json::json;

use super::site::{REFUSED, after_two_weeks, refusing_route, send, send_markup};

fn run(cluster: &TestCluster, script: &str, arguments: &[&str]) {
    let ctl = cluster.own_ctl(0).command(&[]);
    let words = [ctl.get_program()].into_iter().chain(ctl.get_args()).map(|word| word.to_str().unwrap());
    let site = json!({
        "ctl": words.collect::<Vec<_>>(),
        "origin": cluster.stranger(0).origin,
        "smtp": cluster.smtp,
        "authority": cluster.authority(),
        "maildir": cluster.path().join("maildir/new"),
    });
    let mut node = Command::new("node");
    node.arg(repository().join("tests/browser").join(script)).args(arguments);
    node.env("NODE_PATH", tools().join("node_modules")).env("POSTHOUSE_SITE", site.to_string());
    assert!(node.status().unwrap().success(), "{script} {arguments:?}");
}

fn busy_site() -> TestCluster {
    let cluster = after_two_weeks();
    refusing_route(&cluster, "supplier.example", "451 4.7.500 Server busy. Please try again later");
    refusing_route(&cluster, "closed.example", "554 5.6.0 Attachment type not allowed");
    for line in [
        &format!("route add corp.example --name microsoft-365 --to {}", cluster.sink_addr),
        "settings set helpdesk_connectors=printers postmaster=admin@corp.example",
        "connector set printers --max-message-size 50MB --reason 'Scans of plans'",
        "allowlist add printers 127.0.32.5 --note 'Plotter, room 2.14' --reason 'Ticket 4711'",
    ] {
        cluster.ctl.says(line, 0, &[]);
    }
    let erp = |to, subject| send(cluster.smtp, ["127.0.31.8", "erp.corp.example"], ["erp@corp.example", to], subject);
    erp("orders@supplier.example", "Order 2231");
    erp("orders@supplier.example", "Order 2232");
    erp("billing@closed.example", "Invoice 88");
    send(cluster.smtp, ["127.0.45.3", "nas01"], ["nas@corp.example", "it@provider.example"], "Backup");
    send(cluster.smtp, [REFUSED, "mfp-reception"], ["scan@corp.example", "office@partner.example"], "Scan");
    cluster.ctl.until_it_says("message trace --status kept", "closed.example");
    cluster
}

#[test]
#[ignore = "extended: needs a browser"]
fn the_ten_tasks_by_mouse_by_keyboard_and_without_script() {
    needs!("chromium", "node", "curl", tools().join("node_modules/playwright-core"));
    run(&busy_site(), "tasks.cjs", &[]);
}

/// With `POSTHOUSE_SCREENSHOTS=DIR` it saves a picture of each page.
#[test]
#[ignore = "extended: needs a browser"]
fn every_page_is_for_everyone() {
    needs!("chromium", "node", tools().join("node_modules/playwright-core"), tools().join("node_modules/axe-core"));
    run(&TestCluster::start_with(CONSOLE), "pages.cjs", &["empty"]);
    let cluster = busy_site();
    run(&cluster, "pages.cjs", &["full"]);
    send_markup(&cluster);
    run(&cluster, "pages.cjs", &["markup"]);
}
