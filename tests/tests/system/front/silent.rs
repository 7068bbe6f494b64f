//! `status` and alerts name fronts that do not report, and raise no alarm for a restart.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::net::{IpAddr, SocketAddr, TcpListener};
use std::time::Duration;

use posthouse_tests::cluster::{Place, START, Stage, front_files};
use posthouse_tests::servers::alert_receiver::AlertReceiver;
use posthouse_tests::servers::tls_server::TlsServer;
use posthouse_tests::{Ctl, Proc, TestCluster, binary, free_port, until};

const NAMED_WITHIN: Duration = Duration::from_secs(30);

#[test]
#[ignore = "extended: waits twice for the silence of a front"]
fn fronts_that_do_not_report_are_named() {
    let mut cluster = TestCluster::start();
    let (tls, url) = (TlsServer::new(cluster.path()), cluster.path().join("url"));
    let chat = AlertReceiver::start(&tls);
    std::fs::write(&url, chat.url()).unwrap();
    let add = format!("alert add ops --url-file {} --tls-ca-file {}", url.display(), tls.certificate.display());
    cluster.ctl.says(&add, 0, &[]);

    join_a_front_whose_port_is_taken(&cluster);
    assert!(!cluster.ctl.status().contains("does not report"), "it has just joined");
    let text = until_shown(&cluster.ctl, "front front2 does not report");
    assert!(text.contains("systemctl status posthouse-front") && !text.contains("MAIL IS REFUSED"), "{text}");

    // A node that has just started has no report yet, and knows from the other nodes which front is silent.
    let leader = cluster.leader();
    cluster.kill_node(leader);
    cluster.restart_node(leader);
    let own = cluster.own_ctl(leader);
    let status = until(START, "the node has the report of front1", || {
        let status = own.try_json(&["status"]).filter(|status| status["fronts"].is_array())?;
        assert!(!status["warnings"].to_string().contains("front1"), "{status}");
        (status["healthy"] == true && status["fronts"][0]["report"].is_object()).then_some(status)
    });
    assert!(status["warnings"].to_string().contains("front front2 does not report"), "{status}");

    cluster.ctl.says("settings set virtual_addresses=192.0.2.25", 0, &[]);
    let text = until_shown(&cluster.ctl, "on front2, without a report");
    assert!(text.contains("systemctl status keepalived"), "{text}");
    assert!(chat.alerts("no_front:silent", "began").is_empty());

    cluster.front.take().unwrap().kill();
    let text = until_shown(&cluster.ctl, "no front reports: devices cannot connect through front1, front2");
    assert!(text.lines().next().unwrap().contains("MAIL IS REFUSED") && !text.contains("keepalived"), "{text}");
    cluster.ctl.says("status", 1, &[]);
    cluster.ctl.says("cluster status", 0, &[]);
    let alert = until(NAMED_WITHIN, "the alert", || chat.alerts("no_front:silent", "began").pop());
    assert_eq!(alert["fix"], "systemctl status posthouse-front");

    cluster.ctl.says("settings reset virtual_addresses", 0, &[]);
    cluster.ctl.says("front drain front2", 0, &[]);
    cluster.start_front();
    until(NAMED_WITHIN, "a drained front may be off", || {
        let (code, text) = cluster.ctl.line("status --strict");
        (code == 0 && !text.contains("does not report")).then_some(())
    });
}

#[track_caller]
fn until_shown(ctl: &Ctl, words: &str) -> String {
    until(NAMED_WITHIN, words, || Some(ctl.status()).filter(|text| text.contains(words)))
}

fn join_a_front_whose_port_is_taken(cluster: &TestCluster) {
    let (root, ports) = (cluster.path(), [free_port(), free_port(), free_port()]);
    let _taken = TcpListener::bind(("127.0.0.1", ports[0])).unwrap();
    let place = Place { address: IpAddr::from([127, 0, 0, 3]), netns: None };
    let http = SocketAddr::from(([127, 0, 0, 1], free_port()));
    front_files(root, "second", "front2", &place, &Stage::loopback(), ports, http);
    let args = ["front".to_owned(), "--config".to_owned(), root.join("second/front.toml").display().to_string()];
    let mut front = Proc::start("second", root, &binary("posthouse"), &args);
    until(START, "its socket", || root.join("second/front.sock").exists().then_some(()));
    // The process may end before it has answered.
    cluster.local_ctl("second/front.sock").run(&["front", "add", "--token", &cluster.token("front")]);
    assert!(!until(START, "the front gives up", || front.child.try_wait().unwrap()).success());
}
