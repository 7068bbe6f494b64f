//! The upkeep of a cluster in Chromium. This file does what happens outside the console between the steps of
//! `tests/browser/upkeep.cjs`.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::fs;
use std::net::SocketAddr;

use posthouse_tests::clients::visitor::CONSOLE;
use posthouse_tests::cluster::START;
use posthouse_tests::servers::submission_server::SubmissionServer;
use posthouse_tests::servers::tls_server::TlsServer;
use posthouse_tests::servers::token_endpoint::TokenEndpoint;
use posthouse_tests::tools::tools;
use posthouse_tests::{TestCluster, claims, needs, until};

use super::browser::run;
use super::site::{refusing_route, send};

const SCRIPT: &str = "upkeep.cjs";

#[test]
#[ignore = "full: CI has these changes without a browser"]
fn the_four_tasks_of_upkeep() {
    needs!("chromium", "node", "curl", "openssl", tools().join("node_modules/playwright-core"));
    let mut cluster = TestCluster::start_with(CONSOLE);
    claims! {
        cluster;
        a_certificate_is_renewed,
        an_oauth2_secret_is_renewed,
        a_machine_is_patched,
        a_dead_machine_is_replaced,
    }
}

fn a_certificate_is_renewed(cluster: &TestCluster) {
    let made = |folder: &str, names: &[&str]| {
        let folder = cluster.path().join(folder);
        fs::create_dir(&folder).unwrap();
        let tls = TlsServer::named(&folder, names, None);
        [tls.certificate, tls.key].map(|file| file.display().to_string())
    };
    let [certificate, key] = made("old", &["localhost", "www.smtp.corp.example"]);
    cluster.ctl.ok(&["tls", "import", "default", "--cert", &certificate, "--key", &key]);
    let [certificate, key] = made("renewed", &["localhost"]);
    run(cluster, SCRIPT, &["certificate", &certificate, &key]);
}

fn an_oauth2_secret_is_renewed(cluster: &TestCluster) {
    let tls = TlsServer::new(cluster.path());
    let tokens = TokenEndpoint::start(&tls);
    let provider = SubmissionServer::start(SocketAddr::from(([127, 0, 0, 1], 0)), &tls, &tokens);
    let secret = cluster.path().join("secret");
    fs::write(&secret, "the-old-secret").unwrap();
    let route = format!(
        "route add cloud.example --name cloud --to {} --tls verified --tls-ca-file {} --auth-user scan@corp.example \
         --oauth-secret-file {} --oauth-client-id app --oauth-token-url {} --oauth-scope https://x/.default",
        provider.addr(),
        tls.certificate.display(),
        secret.display(),
        tokens.url(),
    );
    cluster.ctl.says(&route, 0, &[]);

    tokens.accept_only("the-new-secret");
    run(cluster, SCRIPT, &["secret", "the-new-secret"]);
    assert!(format!("{:?}", provider.seen().messages).contains("Waited for the secret"));
}

fn a_machine_is_patched(cluster: &mut TestCluster) {
    let next_hop = refusing_route(cluster, "slow.example", "451 4.3.0 Later");
    send(cluster.nodes[1].smtp, ["127.0.31.7", "mfp"], ["scan@corp.example", "a@slow.example"], "Waited on n2");
    run(cluster, SCRIPT, &["drain"]);

    cluster.procs[1].take().unwrap().terminate();
    run(cluster, SCRIPT, &["away"]);
    cluster.restart_node(1);
    run(cluster, SCRIPT, &["resume", &cluster.nodes[1].smtp.to_string()]);

    next_hop.refuses(None);
    cluster.ctl.says("queue retry --domain slow.example", 0, &[]);
    cluster.ctl.until_it_says("message trace --status delivered --recipient a@slow.example", "a@slow.example");
}

fn a_dead_machine_is_replaced(cluster: &mut TestCluster) {
    cluster.wait_healthy();
    let next_hop = refusing_route(cluster, "later.example", "451 4.3.0 Later");
    send(cluster.nodes[2].smtp, ["127.0.31.7", "mfp"], ["scan@corp.example", "a@later.example"], "Waited on n3");
    cluster.kill_node(2);
    let line = cluster.path().join("line");
    run(cluster, SCRIPT, &["replace", line.to_str().unwrap()]);

    // `posthouse setup` needs a machine of its own, and joins by this command.
    let dir = cluster.nodes[2].dir.clone();
    fs::remove_dir_all(dir.join("data")).unwrap();
    fs::remove_file(dir.join("node.sock")).unwrap();
    cluster.restart_node(2);
    until(START, "its socket", || dir.join("node.sock").exists().then_some(()));
    let line = fs::read_to_string(line).unwrap().replace("sudo posthouse setup --join", "node add");
    cluster.own_ctl(2).says(&line, 0, &[]);
    run(cluster, SCRIPT, &["replaced", &cluster.nodes[2].smtp.to_string()]);

    next_hop.refuses(None);
    cluster.ctl.says("queue retry --domain later.example", 0, &[]);
    cluster.ctl.until_it_says("message trace --status delivered --recipient a@later.example", "a@later.example");
}
