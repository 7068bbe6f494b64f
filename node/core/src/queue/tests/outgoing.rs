//! Changes of a message for its next hop: its author, and signatures of what the next hop gets.

use posthouse_policy::state::{DkimDomain, DkimKey, SealedSecret};
use posthouse_smtp::mail::dkim::Signer;
use posthouse_smtp::mail::dkim_key::{DkimAlgorithm, NewDkimKey, SigningKey};

use super::*;

const WITHOUT_8BITMIME: &str = "250-sink\r\n250-PIPELINING\r\n250 SIZE 1000000";
const WITH_8BITMIME: &str = "250-sink\r\n250-PIPELINING\r\n250-8BITMIME\r\n250 SIZE 1000000";

/// Adds a key for `corp.example`.
fn add_key(test: &TestQueue) -> SigningKey {
    let algorithm = DkimAlgorithm::Ed25519;
    let made = NewDkimKey::generate(algorithm).unwrap();
    let key = DkimKey {
        selector: "s1".to_owned(),
        algorithm,
        public_key: made.public_key,
        sealed_key: SealedSecret(STANDARD.encode(&made.private_key)),
        signs: true,
        created_at_ms: 0,
    };
    let before = Arc::clone(&test.view.borrow());
    let mut state = before.state.clone();
    let value = DkimDomain { domain: "corp.example".to_owned(), keys: vec![key] };
    state.dkim = Arc::new([("corp.example".to_owned(), Versioned { revision: 2, value })].into());
    test.view.send_replace(Arc::new(StateView::build(state, 2, Some(&before))));
    SigningKey::new("corp.example", "s1", algorithm, &made.private_key).unwrap()
}

/// Queues a message of a client that has logged in.
async fn put_of_user(test: &TestQueue, message: &[u8]) {
    let to = "x@x.example".to_owned().try_into().unwrap();
    let from = "scan@corp.example".to_owned().try_into().unwrap();
    let envelope = Envelope { body: BodyType::EightBitMime, ..Envelope::new(from, [to]) };
    test.put_new(message, NewMessage { user: Some("scan".to_owned()), ..new_message(envelope) }).await;
}

/// The signature at the beginning of a message, and the one that the rest gets at the same time. Ed25519 signatures of
/// equal texts are equal.
fn signatures(message: &[u8], key: &SigningKey) -> (String, String) {
    let is_end = |at: &usize| message[*at..].starts_with(b"\r\n") && message[at + 2] != b' ';
    let end = (0..message.len() - 2).find(is_end).unwrap() + 2;
    let first = String::from_utf8(message[..end].to_vec()).unwrap();
    let time = first.split_once("t=").unwrap().1.split(';').next().unwrap().parse().unwrap();
    let mut signer = Signer::default();
    signer.add(&message[end..]);
    (first, signer.sign([key], time).unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn what_the_next_hop_gets_is_signed() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let header = "From: Scanner <scan@corp.example>\r\nMIME-Version: 1.0\r\nContent-Type: text/plain\r\n";
    let eight_bit = format!("{header}Content-Transfer-Encoding: 8bit\r\n\r\nGr\u{fc}\u{df}e  \r\n");
    let long = format!("{header}\r\n.{}\r\n{}\r\n..\r\n", "word ".repeat(400), "x".repeat(3_000));
    // Several chunks of the spool.
    let large = format!("{header}\r\n{}", "A line of text that is neither long nor short.\r\n".repeat(12_000));
    for (ehlo, rewrites) in [(WITH_8BITMIME, false), (WITHOUT_8BITMIME, false), (WITHOUT_8BITMIME, true)] {
        let hop = FakeNextHop::start(&scope, FakeReplies { ehlo, ..FakeReplies::default() }).await;
        let mut way = route(&[hop.addr], SendTls::Off);
        way.rewrite_from = rewrites.then(|| "relay@corp.example".parse().unwrap());
        let test = TestQueue::start(&dir.path().join(hop.addr.port().to_string()), vec![way], outbound(None)).await;
        let key = add_key(&test);
        for (index, message) in [&eight_bit, &long, &large].into_iter().enumerate() {
            put_of_user(&test, message.as_bytes()).await;
            test.emptied().await;
            let taken = hop.taken()[index].data.clone();
            let (found, expected) = signatures(&taken, &key);
            assert_eq!(found, expected, "message {index}, {ehlo}, rewritten: {rewrites}");
            assert!(found.starts_with("DKIM-Signature: v=1; a=ed25519-sha256;"), "{found}");
            // Line breaks of overlong lines are not counted.
            let mail = hop.commands.lock().unwrap().iter().rev().find(|line| line.starts_with("MAIL")).cloned();
            let size = format!(" SIZE={}", taken.len());
            assert!(index == 1 || mail.as_ref().unwrap().contains(&size), "{mail:?} has not{size}");
        }
        assert_eq!(String::from_utf8_lossy(&hop.taken()[0].data).contains("Gr\u{fc}"), ehlo == WITH_8BITMIME);
        test.stop().await;
    }
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn each_form_of_a_message_is_signed_once() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    // The last next hop needs the form of the first, when a new signature would have another time.
    let ways = [
        (WITHOUT_8BITMIME, None, 0),
        (WITH_8BITMIME, None, 0),
        (WITHOUT_8BITMIME, Some("one@corp.example"), 0),
        (WITHOUT_8BITMIME, Some("two@corp.example"), 0),
        (WITHOUT_8BITMIME, None, 2),
    ];
    let (mut hops, mut routes, mut to) = (Vec::new(), Vec::new(), Vec::new());
    for (number, (ehlo, author, secs)) in ways.into_iter().enumerate() {
        let replies = FakeReplies { ehlo, greeting_delay: Duration::from_secs(secs), ..FakeReplies::default() };
        let hop = FakeNextHop::start(&scope, replies).await;
        let rewrite_from = author.map(|author| author.parse().unwrap());
        routes.push(SendConnector { rewrite_from, ..only_for(&format!("d{number}.example"), &hop) });
        to.push(ForwardPath::try_from(format!("x@d{number}.example")).unwrap());
        hops.push(hop);
    }
    let test = TestQueue::start(dir.path(), routes, outbound(None)).await;
    let key = add_key(&test);
    let message = format!("From: scan@corp.example\r\n\r\n{}", "Gr\u{fc}\u{df}e from the office\r\n".repeat(12_000));
    let envelope = Envelope::new("scan@corp.example".to_owned().try_into().unwrap(), to);
    test.put_new(message.as_bytes(), NewMessage { user: Some("scan".to_owned()), ..new_message(envelope) }).await;
    test.emptied().await;

    let (found, expected): (Vec<_>, Vec<_>) = hops.iter().map(|hop| signatures(&hop.taken()[0].data, &key)).unzip();
    assert_eq!(found, expected);
    assert_eq!(found[0], found[4]);
    test.stop().await;
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mailing_arrives_as_a_message_for_one_recipient_does() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let forms = [(WITH_8BITMIME, None), (WITHOUT_8BITMIME, None), (WITHOUT_8BITMIME, Some("one@corp.example"))];
    let mut hops = Vec::new();
    let mut routes = Vec::new();
    let mut to = Vec::new();
    for (number, (ehlo, author)) in forms.repeat(2).into_iter().enumerate() {
        let hop = FakeNextHop::start(&scope, FakeReplies { ehlo, ..FakeReplies::default() }).await;
        let rewrite_from = author.map(|author| author.parse().unwrap());
        routes.push(SendConnector { rewrite_from, ..only_for(&format!("d{number}.example"), &hop) });
        to.extend(["x", "y", "z"].map(|name| format!("{name}@d{number}.example")));
        hops.push(hop);
    }
    let to: Vec<&str> = to.iter().map(String::as_str).collect();
    let test = TestQueue::start(dir.path(), routes, outbound(None)).await;
    for (round, line) in [".Greetings\r\n", ".Gr\u{fc}\u{df}e\r\n"].into_iter().enumerate() {
        let lines: String = (0..20_000).map(|number| format!("{line}{number}\r\n")).collect();
        let message = format!("From: scan@printers.local\r\n\r\n{lines}");
        test.put("scan@corp.example", &to, message.as_bytes()).await;
        test.emptied().await;
        for (hop, recipients) in hops.iter().zip(to.chunks(3)) {
            test.put("scan@corp.example", &recipients[..1], message.as_bytes()).await;
            test.emptied().await;
            let [mailing, single] = &hop.taken()[2 * round..] else { panic!("{recipients:?}") };
            assert!(mailing.data == single.data, "{line:?} for {recipients:?}");
        }
    }
    test.stop().await;
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_of_strangers_are_not_signed() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let hop = FakeNextHop::start(&scope, FakeReplies::default()).await;
    let test = TestQueue::start(dir.path(), vec![route(&[hop.addr], SendTls::Off)], outbound(None)).await;
    add_key(&test);
    // No login, and a connector that does not relay.
    let message = b"From: boss@corp.example\r\n\r\nPay this.\r\n";
    test.put("stranger@evil.example", &["x@corp.example"], message).await;
    test.emptied().await;
    assert_eq!(hop.taken()[0].data, message);
    // No key for the author's domain.
    put_of_user(&test, b"From: a@partner.example\r\n\r\nHello\r\n").await;
    test.emptied().await;
    assert!(hop.taken()[1].data.starts_with(b"From: "));
    test.stop().await;
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn author_and_sender_are_rewritten() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let hop = FakeNextHop::start(&scope, FakeReplies::default()).await;
    let mut way = route(&[hop.addr], SendTls::Off);
    way.rewrite_from = Some("relay@corp.example".parse().unwrap());
    let test = TestQueue::start(dir.path(), vec![way], outbound(None)).await;
    test.put("scan3@printers.local", &["x@x.example"], b"From: scan3@printers.local\r\nTo: x\r\n\r\nbody\r\n").await;
    test.emptied().await;
    let taken = hop.taken().remove(0);
    assert_eq!(taken.from, "relay@corp.example");
    // No one can reply to a `.local` address.
    let expected =
        "From: \"scan3\" <relay@corp.example>\r\nX-Original-From: scan3@printers.local\r\nTo: x\r\n\r\nbody\r\n";
    assert_eq!(String::from_utf8(taken.data).unwrap(), expected);
    // Reports keep their null sender.
    test.put_report("x@x.example", "dsn", "<dsn.1@relay.example>").await;
    test.emptied().await;
    assert_eq!(hop.taken()[1].from, "");
    test.stop().await;
    scope.end();
}
