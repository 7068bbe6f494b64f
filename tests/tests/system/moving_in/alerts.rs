//! Alerts at a real Alertmanager, behind a login and beside a proxy that refuses it.

use std::path::Path;
use std::time::Duration;

use posthouse_tests::cluster::START;
use posthouse_tests::faults::netns::run;
use posthouse_tests::servers::alert_receiver::AlertReceiver;
use posthouse_tests::servers::http_proxy::HttpProxy;
use posthouse_tests::servers::tls_server::TlsServer;
use posthouse_tests::{Proc, TestCluster, free_port, needs, until};
use serde_json::Value;

use super::{file, send};

const PROGRAM: &str = "/usr/bin/prometheus-alertmanager";
/// Of `secret`.
const BCRYPT: &str = "$2b$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW";

#[test]
#[ignore = "extended: waits for a minute"]
fn alertmanager_is_told_and_a_failure_is_named() {
    needs!(PROGRAM, "curl");
    let cluster = TestCluster::one_node();
    let (ctl, tls, address) = (&cluster.ctl, TlsServer::new(cluster.path()), format!("127.0.0.1:{}", free_port()));
    let (certificate, key) = (tls.certificate.to_str().unwrap(), tls.key.display());
    let web = format!(
        "tls_server_config: {{cert_file: {certificate}, key_file: {key}}}\nbasic_auth_users: {{ops: {BCRYPT}}}"
    );
    let args = [
        format!("--config.file={}", file(&cluster, "am.yml", "route: {receiver: ops}\nreceivers: [{name: ops}]")),
        format!("--web.config.file={}", file(&cluster, "web.yml", &web)),
        format!("--storage.path={}/am", cluster.path().display()),
        format!("--web.listen-address={address}"),
        "--cluster.listen-address=".to_owned(),
    ];
    let start = || {
        let process = Proc::start("alertmanager", cluster.path(), Path::new(PROGRAM), &args);
        until(START, "it listens", || std::net::TcpStream::connect(&address).ok());
        process
    };
    let (first, url, proxy) = (start(), format!("https://ops:secret@{address}/api/v2/alerts"), HttpProxy::start());
    let shows = |key: &str| {
        let all: Vec<Value> =
            serde_json::from_str(&run("curl", &["-s", "--noproxy", "*", "--cacert", certificate, &url])).unwrap();
        all.iter().any(|alert| alert["labels"]["key"].as_str().unwrap().starts_with(key))
    };
    for name in ["ops", "wrong --format json"] {
        ctl.says(
            &format!("alert add {name} --url-file {} --tls-ca-file {certificate}", file(&cluster, "url", &url)),
            0,
            &[],
        );
    }
    proxy.refuse("403 Forbidden");
    ctl.says(&format!("settings set https_proxy={}", proxy.addr()), 0, &[]);
    ctl.says("alert test wrong", 1, &["403"]);
    ctl.says("settings set no_proxy=127.0.0.1", 0, &[]);
    ctl.says("alert test wrong", 1, &["400", "unmarshal"]);
    ctl.says("alert test ops", 0, &["look there"]);
    assert!(shows("test"));
    ctl.says("alert list -o wide", 0, &["accepted", "failed"]);

    ctl.says("connector set printers --recipients-per-hour 1 --over-quota report", 0, &[]);
    for client in ["127.0.31.7", "127.0.31.8"].repeat(2) {
        send(cluster.smtp, client, ["a@corp.example"; 2], "over");
    }
    let [ending, lasting] = ["quota:address/127.0.31.7", "quota:address/127.0.31.8"];
    until(START, "both begin", || (shows(ending) && shows(lasting)).then_some(()));
    ctl.says("quota reset --client-ip 127.0.31.7", 0, &[]);
    // These waits take a minute, and each question starts curl.
    let shows_later = |key: &str| {
        std::thread::sleep(Duration::from_secs(1));
        shows(key)
    };
    until(START, "its end", || (!shows_later(ending)).then_some(()));
    drop(first);
    let _second = start();
    until(2 * START, "the open alert is repeated", || shows_later(lasting).then_some(()));
    ctl.until_it_says("status", "alerts do not reach wrong");

    let chat = AlertReceiver::start(&tls);
    ctl.says(&format!("alert set ops --url-file {}", file(&cluster, "new", &chat.url())), 0, &[]);
    until(START, "a new URL is told what is open", || chat.alerts(lasting, "began").pop());
}
