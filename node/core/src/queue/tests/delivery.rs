//! Messages whose senders demand TLS (RFC 8689), among others for the same next hop.

use posthouse_outbound::fake::server_tls;
use posthouse_smtp::mail::{Ret, TlsDemand};

use super::*;

async fn put(test: &TestQueue, from: &str, demand: Option<TlsDemand>) {
    let to = ForwardPath::try_from("a@x.example".to_owned()).unwrap();
    let from = ReversePath::try_from(from.to_owned()).unwrap();
    let envelope = Envelope { tls_demand: demand, ret: Some(Ret::Full), ..Envelope::new(from, [to]) };
    test.put_new(MESSAGE, new_message(envelope)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_message_keeps_its_own_demand() {
    let (dir, scope) = (tempfile::tempdir().unwrap(), Scope::new());
    let (tls, certificate) = server_tls(&["127.0.0.1"]);
    let ehlo = "250-sink\r\n250-PIPELINING\r\n250-STARTTLS\r\n250 REQUIRETLS";
    let hop = FakeNextHop::start(&scope, FakeReplies { ehlo, tls: Some(tls), ..FakeReplies::default() }).await;
    let any = route(&[hop.addr], SendTls::Opportunistic);
    let test = TestQueue::start(dir.path(), vec![any], outbound(Some(certificate))).await;
    for _ in 0..10 {
        put(&test, "plain@corp.example", None).await;
        put(&test, "secret@corp.example", Some(TlsDemand::Required)).await;
        put(&test, "open@corp.example", Some(TlsDemand::Waived)).await;
    }
    test.emptied().await;
    assert_eq!(hop.taken().len(), 30);
    let commands = hop.commands.lock().unwrap().clone();
    for command in commands.iter().filter(|command| command.starts_with("MAIL")) {
        assert_eq!(command.contains(" REQUIRETLS"), command.contains("secret@"), "{command}");
    }
    test.stop().await;
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn next_hop_without_requiretls_never_gets_the_message() {
    let (dir, scope) = (tempfile::tempdir().unwrap(), Scope::new());
    let (tls, certificate) = server_tls(&["127.0.0.1"]);
    let ehlo = "250-sink\r\n250 STARTTLS";
    let hop = FakeNextHop::start(&scope, FakeReplies { ehlo, tls: Some(tls), ..FakeReplies::default() }).await;
    let any = route(&[hop.addr], SendTls::Opportunistic);
    let test = TestQueue::start(dir.path(), vec![any], outbound(Some(certificate))).await;
    // Its connection stays open.
    put(&test, "plain@corp.example", None).await;
    wait("the first message arrives", || hop.taken().len() == 1).await;
    put(&test, "secret@corp.example", Some(TlsDemand::Required)).await;
    wait("the report arrives", || hop.taken().len() == 2).await;
    test.emptied().await;
    let report = hop.taken().pop().unwrap();
    let text = String::from_utf8(report.data).unwrap();
    assert_eq!((report.from.as_str(), report.to), ("", vec!["secret@corp.example".to_owned()]));
    assert!(text.contains("5.7.30") && !text.contains("hello"), "{text}");
    test.stop().await;
    scope.end();
}
