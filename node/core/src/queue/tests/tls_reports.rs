//! TLS reports: the counts of a day leave as one message that receivers can read.

#[allow(dead_code, unreachable_pub)]
#[path = "../../../../../tests/src/servers/name_server.rs"]
mod name_server;

use std::io::Read;
use std::net::UdpSocket;

use flate2::read::GzDecoder;
use mail_parser::MessageParser;
use posthouse_outbound::{Dns, DnsSettings, PolicySettings, TlsPolicies};
use posthouse_runtime::clock::now_ms;
use serde_json::{Value, json};

use self::name_server::Fact;
use super::*;
use crate::queue::results::tls_reports::send_reports;

const DAY_MS: i64 = 24 * 3600 * 1000;

const NAMES: &[(&str, Fact)] = &[
    ("x.example", Fact::Mx(10, "mx.x.example")),
    ("mx.x.example", Fact::Address(std::net::Ipv4Addr::LOCALHOST)),
    ("_smtp._tls.x.example", Fact::Text("v=TLSRPTv1; rua=mailto:tls@x.example")),
    ("quiet.example", Fact::Mx(10, "mx.x.example")),
];

#[tokio::test(flavor = "multi_thread")]
async fn each_day_brings_a_report_to_those_who_ask() {
    let (dir, scope) = (tempfile::tempdir().unwrap(), Scope::new());
    let hop = FakeNextHop::start(&scope, FakeReplies::default()).await;
    let dns = UdpSocket::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    name_server::start(dns, NAMES);
    let mut out = outbound(None);
    out.dns = Dns::new(&DnsSettings { servers: vec![dns], ..DnsSettings::default() }).unwrap();
    out.mx = MxRules { port: hop.addr.port(), loopback_allowed: true };
    let settings = PolicySettings { dane: false, reports: true };
    out.policies = TlsPolicies::open(None, None, Arc::new(move || settings)).unwrap();
    let mut by_mx = route(&[], SendTls::Opportunistic);
    by_mx.mx = true;
    let test = TestQueue::start_with(dir.path(), vec![by_mx], out, |_, agreed| {
        agreed.tls_report_sender = Some("tls@corp.example".parse().unwrap());
    })
    .await;
    let began = now_ms();
    for to in ["a@x.example", "a@quiet.example"] {
        test.put("scan@corp.example", &[to], MESSAGE).await;
    }
    test.emptied().await;
    let shared = test.queue.shared();
    send_reports(shared, began).await;
    assert!(test.queue.is_empty(), "today has not ended");
    // The deliveries may have been after midnight.
    send_reports(shared, began + 2 * DAY_MS).await;
    send_reports(shared, began + 2 * DAY_MS).await;
    wait("the report arrives", || hop.taken().len() == 3).await;
    test.emptied().await;
    assert_eq!(hop.taken().len(), 3, "one report");

    let report = hop.taken().pop().unwrap();
    assert_eq!((report.from.as_str(), report.to), ("tls@corp.example", vec!["tls@x.example".to_owned()]));
    let message = MessageParser::default().parse(&report.data).unwrap();
    assert!(
        message.subject().unwrap().starts_with("Report Domain: x.example Submitter: corp.example Report-ID: <tls.")
    );
    let attached = message.attachments().next().unwrap();
    assert!(attached.attachment_name().unwrap().starts_with("corp.example!x.example!"));
    let mut text = String::new();
    GzDecoder::new(&*attached.decoded()).read_to_string(&mut text).unwrap();
    let content: Value = serde_json::from_str(&text).unwrap();
    assert_eq!(content["contact-info"], "tls@corp.example");
    let policy = &content["policies"][0];
    assert_eq!(policy["policy"], json!({ "policy-type": "no-policy-found", "policy-domain": "x.example" }));
    assert_eq!(policy["summary"]["total-failure-session-count"], 1, "the server offers no TLS");
    assert_eq!(policy["failure-details"][0]["result-type"], "starttls-not-supported");
    test.stop().await;
    scope.end();
}
