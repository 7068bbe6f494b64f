//! The console in Chromium. The scripts are in `tests/browser`.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::fs;
use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;

use posthouse_tests::clients::visitor::CONSOLE;
use posthouse_tests::faults::netns::Lab;
use posthouse_tests::servers::alert_receiver::AlertReceiver;
use posthouse_tests::servers::directory::{DomainController as Dc, PASSWORD};
use posthouse_tests::servers::name_server::{self, Fact};
use posthouse_tests::servers::submission_server::SubmissionServer;
use posthouse_tests::servers::tls_server::TlsServer;
use posthouse_tests::servers::token_endpoint::TokenEndpoint;
use posthouse_tests::tools::{Clocks, tools};
use posthouse_tests::{Ability, TestCluster, free_port, needs, repository, until};
use serde_json::{Value, json};

use super::site::{REFUSED, after_two_weeks, refusing_route, restart_under, send, send_markup};

/// The gate has time for one way of each test. `POSTHOUSE_WAYS='mouse keyboard no-script'` runs all of them.
fn ways(usual: &str) -> String {
    std::env::var("POSTHOUSE_WAYS").unwrap_or_else(|_| usual.to_owned())
}

pub(super) fn run(cluster: &TestCluster, script: &str, arguments: &[&str]) {
    assert!(command(cluster, script, json!({})).args(arguments).status().unwrap().success(), "{script} {arguments:?}");
}

/// `more` has further fields for the script's `site`.
fn command(cluster: &TestCluster, script: &str, mut more: Value) -> Command {
    let ctl = cluster.own_ctl(0).command(&[]);
    let words = [ctl.get_program()].into_iter().chain(ctl.get_args()).map(|word| word.to_str().unwrap());
    let mut site = json!({
        "ctl": words.collect::<Vec<_>>(),
        "origin": cluster.stranger(0).origin,
        "smtp": cluster.smtp,
        "authority": cluster.authority(),
        "maildir": cluster.path().join("maildir/new"),
    });
    site.as_object_mut().unwrap().append(more.as_object_mut().unwrap());
    let mut node = Command::new("node");
    node.arg(repository().join("tests/browser").join(script));
    node.env("NODE_PATH", tools().join("node_modules")).env("POSTHOUSE_SITE", site.to_string());
    node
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
#[ignore = "full: CI has the tasks of the first month in Chromium, and the daily pages without a browser"]
fn the_daily_tasks_are_within_their_clicks() {
    needs!("chromium", "node", "curl", tools().join("node_modules/playwright-core"));
    run(&busy_site(), "tasks.cjs", &ways("keyboard").split(' ').collect::<Vec<_>>());
}

#[test]
#[ignore = "extended: needs a browser and a domain controller"]
fn the_sixteen_tasks_of_the_first_month() {
    needs!(Ability::Networks, "/usr/sbin/samba", "ldbmodify", "faketime", "nft");
    needs!("chromium", "node", "curl", tools().join("node_modules/playwright-core"));
    let (mut lab, dir) = (Lab::new(), tempfile::tempdir().unwrap());
    lab.host("world", &[]);
    lab.at("world", || {
        let controller = Dc::start(dir.path());
        let entries = [
            Dc::account("svc", ""),
            Dc::account("scan", "mail: scan@corp.example"),
            Dc::group("SMTP-Relay", &["scan"]),
        ];
        controller.change(2, &entries.concat());
        ways("no-script").split(' ').for_each(|way| first_month(&controller, way));
    });
}

/// A cluster without objects, on the day after a search.
fn bare_cluster(dns: SocketAddr) -> TestCluster {
    let mut cluster = TestCluster::start_with(&format!("{CONSOLE}[dns]\nservers = [\"{dns}\"]\n"));
    for object in [
        "credential delete scanner@corp.example",
        "connector delete printers",
        "route remove default",
        "domain remove corp.example",
    ] {
        cluster.ctl.says(&format!("{object} --yes"), 0, &[]);
    }
    let clocks = Clocks::new(cluster.path());
    restart_under(&mut cluster, &clocks.under);
    cluster.ctl.run(&["message", "trace", "--recipient", "ceo@corp.example"]);
    clocks.move_by(Duration::from_secs(86_400), Duration::ZERO);
    cluster
}

fn first_month(controller: &Dc, way: &str) {
    let dns = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let cluster = bare_cluster(dns);
    let (folder, tls) = (cluster.path(), TlsServer::new(cluster.path()));
    let (tokens, chat) = (TokenEndpoint::start(&tls), AlertReceiver::start(&tls));
    let provider = SubmissionServer::start(SocketAddr::from(([127, 0, 0, 1], 0)), &tls, &tokens);
    let export = "pkcs12 -export -in server.crt -inkey server.key -out server.pfx -passout".split(' ');
    assert!(
        Command::new("openssl").args(export).arg("pass:of the file").current_dir(folder).status().unwrap().success()
    );
    for name in ["connectors.xml", "rights.xml"] {
        let text = fs::read_to_string(repository().join("ctl/tests/import/powershell/clixml").join(name)).unwrap();
        fs::write(folder.join(name), text.replace("10.20.31.0/26", "127.0.77.0/26")).unwrap();
    }
    let more = json!({
        "folder": folder,
        "provider": provider.addr(),
        "tokens": tokens.url(),
        "chat": chat.url(),
        "password": PASSWORD,
        "directoryCa": fs::read_to_string(&controller.authority).unwrap(),
        "submissions": cluster.submissions.port(),
    });
    let mut script = command(&cluster, "first-month.cjs", more).arg(way).spawn().unwrap();
    // The script sees the provider's mail and publishes its DNS record by files.
    until(Duration::from_secs(900), "the end of the script", || {
        fs::write(folder.join("maildir/new/provider"), format!("{:?}", provider.seen().messages)).unwrap();
        if let Some((name, text)) = fs::read_to_string(folder.join("record")).unwrap_or_default().leak().split_once(' ')
        {
            name_server::start(dns, vec![(name, Fact::Text(text))].leak());
            fs::remove_file(folder.join("record")).unwrap();
        }
        script.try_wait().unwrap()
    });
    assert!(script.wait().unwrap().success(), "{way}");
}

#[test]
#[ignore = "full: CI has access_ends_and_is_on_record, without a browser"]
fn people_leave_and_an_auditor_asks() {
    needs!("chromium", "node", "curl", tools().join("node_modules/playwright-core"));
    for way in ways("mouse").split(' ') {
        let cluster = TestCluster::start_with(CONSOLE);
        let mut script = command(&cluster, "second-year.cjs", json!({"submissions": cluster.submissions.port()}));
        assert!(script.arg(way).status().unwrap().success(), "{way}");
    }
}

/// With `POSTHOUSE_SCREENSHOTS=DIR` it saves a picture of each page.
#[test]
#[ignore = "full: CI has the same checks on nine pages; the console's tasks"]
fn every_page_is_for_everyone() {
    needs!("chromium", "node", tools().join("node_modules/playwright-core"), tools().join("node_modules/axe-core"));
    run(&TestCluster::start_with(CONSOLE), "pages.cjs", &["empty"]);
    run(&busy_site(), "pages.cjs", &["full"]);
}

/// These pages also get the checks of the test above.
#[test]
#[ignore = "extended: needs a browser"]
fn markup_of_devices_is_shown_as_text() {
    needs!("chromium", "node", tools().join("node_modules/playwright-core"), tools().join("node_modules/axe-core"));
    let cluster = busy_site();
    send_markup(&cluster);
    run(&cluster, "pages.cjs", &["markup"]);
}

#[test]
#[ignore = "extended: needs a browser"]
fn a_verdict_follows_the_cluster_under_the_focus() {
    needs!("chromium", "node", "curl", tools().join("node_modules/playwright-core"));
    let mut cluster = TestCluster::start_with(CONSOLE);
    let signal = cluster.path().join("focused");
    let mut script = command(&cluster, "upkeep.cjs", json!({})).arg("watch").arg(&signal).spawn().unwrap();
    let is_ready = || (signal.exists() || script.try_wait().unwrap().is_some()).then_some(());
    until(Duration::from_secs(180), "the reader has clicked the table", is_ready);
    cluster.kill_node(2);
    assert!(script.wait().unwrap().success());
}
