//! Runs the client against scripted replies of a next hop.

use super::*;

pub(super) const EHLO: &str = "250-mx.example\r\n250-PIPELINING\r\n250-SIZE 1000000\r\n250 8BITMIME\r\n";

fn client(tls: TlsUse) -> Client {
    Client::new(ClientConfig { helo: "relay.example".to_owned(), tls, auth: None })
}

fn transaction(recipients: usize) -> Transaction {
    let recipients = (0..recipients).map(|index| format!("r{index}@x.example")).collect();
    Transaction {
        reverse_path: "s@corp.example".to_owned(),
        recipients,
        size: 100,
        eight_bit: true,
        binary: false,
        utf8_header: false,
        dsn_mail: " RET=HDRS ENVID=e1".to_owned(),
        dsn_recipients: vec![" NOTIFY=NEVER".to_owned()],
        require_tls: false,
    }
}

/// Returns all pending actions, with commands as text.
fn drain(client: &mut Client) -> Vec<String> {
    std::iter::from_fn(|| client.poll_action())
        .map(|action| match action {
            Action::Send(bytes) => String::from_utf8_lossy(&bytes).replace("\r\n", "|"),
            Action::Finished { outcomes, unanswered } => {
                let outcome = |outcome: &Outcome| match outcome {
                    Outcome::Delivered { .. } => "delivered".to_owned(),
                    Outcome::Deferred { reply } => format!("deferred {}", reply.code.0),
                    Outcome::Failed { reply, .. } => format!("failed {}", reply.code.0),
                };
                let words: Vec<_> = outcomes.iter().map(outcome).collect();
                format!("{}{}", words.join(", "), if unanswered { " unanswered" } else { "" })
            }
            Action::Close(reply) => format!("close {}", reply.map_or(0, |reply| reply.code.0)),
            Action::StartTls => "starttls".to_owned(),
            Action::Derive { iterations, .. } => format!("derive {iterations}"),
            Action::Ready => "ready".to_owned(),
            Action::NeedBody => "body".to_owned(),
        })
        .collect()
}

/// Feeds a reply and compares the client's actions.
fn talk(client: &mut Client, said: &str, expected: &[&str]) {
    client.handle_bytes(said.as_bytes());
    assert_eq!(drain(client), expected, "after {said:?}");
}

pub(super) fn ready(tls: TlsUse, ehlo: &str) -> Client {
    let mut client = client(tls);
    talk(&mut client, "220 mx.example ESMTP\r\n", &["EHLO relay.example|"]);
    talk(&mut client, ehlo, &["ready"]);
    client
}

pub(super) fn begin(client: &mut Client, recipients: usize) -> Vec<String> {
    client.begin(transaction(recipients));
    drain(client)
}

fn begin_binary(client: &mut Client, recipients: usize) -> Vec<String> {
    client.begin(Transaction { binary: true, ..transaction(recipients) });
    drain(client)
}

#[test]
fn pipelining_saves_round_trips() {
    let mut client = ready(TlsUse::Off, EHLO);
    let sent = "MAIL FROM:<s@corp.example> SIZE=100 BODY=8BITMIME|RCPT TO:<r0@x.example>|RCPT TO:<r1@x.example>|DATA|";
    assert_eq!(begin(&mut client, 2), [sent]);
    talk(&mut client, "250 ok\r\n250 ok\r\n550 5.1.1 no\r\n354 go\r\n", &["body"]);
    client.handle_body(b"A: 1\r\n\r\n.dot");
    client.handle_body(b"\r\n");
    client.handle_body_end();
    assert_eq!(drain(&mut client).concat(), "A: 1||..dot|.|");
    assert_eq!(client.phase(), Phase::EndOfData);
    talk(&mut client, "250 2.0.0 queued\r\n", &["delivered, failed 550"]);
    assert_eq!(client.phase(), Phase::Ready);
    client.quit();
    assert_eq!(drain(&mut client), ["QUIT|"]);
    talk(&mut client, "221 bye\r\n", &["close 0"]);
}

/// A client that has sent one message and pipelined the next.
fn with_next() -> Client {
    let mut client = ready(TlsUse::Off, EHLO);
    assert!(!client.begin_next(transaction(1)), "there is nothing to follow");
    begin(&mut client, 1);
    talk(&mut client, "250 ok\r\n250 ok\r\n354 go\r\n", &["body"]);
    client.handle_body(b"one\r\n");
    client.handle_body_end();
    assert!(client.begin_next(transaction(2)));
    assert!(!client.begin_next(transaction(1)), "one is enough");
    let sent = drain(&mut client).concat();
    assert!(sent.starts_with("one|.|MAIL FROM:<s@corp.example>") && sent.ends_with("DATA|"), "{sent}");
    client
}

#[test]
fn pipelined_messages_have_own_outcomes() {
    let mut client = with_next();
    assert_eq!(client.phase(), Phase::EndOfData);
    talk(&mut client, "250 2.0.0 one\r\n", &["delivered"]);
    assert_eq!(client.phase(), Phase::Mail);
    talk(&mut client, "250 ok\r\n550 no\r\n250 ok\r\n354 go\r\n", &["body"]);
    client.handle_body_end();
    drain(&mut client);
    talk(&mut client, "250 2.0.0 two\r\n", &["failed 550, delivered"]);
    assert_eq!(client.phase(), Phase::Ready);
    // The first may be refused and the second accepted, all in one read.
    let mut client = with_next();
    talk(&mut client, "554 5.7.1 spam\r\n250 ok\r\n250 ok\r\n250 ok\r\n354 go\r\n", &["failed 554", "body"]);
}

#[test]
fn unanswered_message_is_marked() {
    let mut client = with_next();
    talk(&mut client, "250 ok\r\n421 bye\r\n", &["delivered", "deferred 421, deferred 421 unanswered", "close 421"]);
    let mut client = with_next();
    client.handle_disconnected("reset");
    assert_eq!(drain(&mut client), ["deferred 451", "deferred 451, deferred 451 unanswered", "close 451"]);
    // The second message is refused before the driver has polled. It gets its own outcome, and the connection stays
    // usable.
    let mut client = with_next();
    let refused = "250 ok\r\n451 busy\r\n503 no\r\n503 no\r\n503 no\r\n";
    talk(&mut client, refused, &["delivered", "deferred 451, deferred 451"]);
    assert_eq!(client.phase(), Phase::Ready);
}

#[test]
fn surplus_replies_deliver_nothing() {
    // One reply per recipient after the final dot, as in LMTP: the second reply is taken for that to the next MAIL, and
    // so on.
    let mut client = with_next();
    let said = "250 one\r\n250 two\r\n250 ok\r\n250 ok\r\n250 ok\r\n354 go\r\n";
    talk(&mut client, said, &["delivered", "deferred 451, deferred 451", "close 451"]);
}

#[test]
fn data_is_preferred_to_bdat() {
    let mut client = ready(TlsUse::Off, EHLO_CHUNKING);
    assert!(begin(&mut client, 1).concat().ends_with("|DATA|"), "who does not know BDAT would carry out its lines");
    talk(&mut client, "250 ok\r\n250 ok\r\n354 go\r\n", &["body"]);
    client.handle_body_end();
    drain(&mut client);
    talk(&mut client, "250 2.0.0 one\r\n", &["delivered"]);
    // A surplus reply arrives late and is taken for that to MAIL, and so on. With BDAT the message would count as
    // delivered by the reply to its recipient.
    assert!(begin(&mut client, 1).concat().ends_with("|DATA|"));
    talk(&mut client, "250 two\r\n250 ok\r\n250 ok\r\n354 go\r\n", &["deferred 451", "close 451"]);
}

#[test]
fn early_reply_is_not_the_final_one() {
    for (said, expected) in [("250 ok\r\n", "deferred 451"), ("552 too big\r\n", "failed 552")] {
        let mut client = ready(TlsUse::Off, EHLO);
        begin(&mut client, 1);
        talk(&mut client, "250 ok\r\n250 ok\r\n354 go\r\n", &["body"]);
        client.handle_body_end();
        drain(&mut client);
        client.set_sending(true);
        client.handle_bytes(said.as_bytes());
        assert_eq!(drain(&mut client)[0], expected);
        assert_eq!(client.phase(), Phase::Closed);
    }
}

#[test]
fn without_pipelining_each_command_waits() {
    let mut client = ready(TlsUse::Off, "250 mx.example\r\n");
    assert_eq!(begin(&mut client, 2), ["MAIL FROM:<s@corp.example>|"]);
    talk(&mut client, "250 ok\r\n", &["RCPT TO:<r0@x.example>|"]);
    talk(&mut client, "450 4.2.0 later\r\n", &["RCPT TO:<r1@x.example>|"]);
    talk(&mut client, "250 ok\r\n", &["DATA|"]);
    talk(&mut client, "354 go\r\n", &["body"]);
    client.handle_body_end();
    assert_eq!(drain(&mut client), [".|"]);
    talk(&mut client, "554 5.6.0 no\r\n", &["deferred 450, failed 554"]);
}

#[test]
fn many_recipients_are_sent_in_groups() {
    let mut client = ready(TlsUse::Off, EHLO);
    let first = begin(&mut client, 150).concat();
    assert_eq!(first.matches("RCPT").count(), 100);
    assert!(!first.contains("DATA"));
    client.handle_bytes("250 ok\r\n".repeat(101).as_bytes());
    let second = drain(&mut client).concat();
    assert_eq!(second.matches("RCPT").count(), 50);
    assert!(second.ends_with("DATA|"));
    client.handle_bytes("250 ok\r\n".repeat(49).as_bytes());
    talk(&mut client, "552 too many\r\n354 go\r\n", &["body"]);
    client.handle_body_end();
    drain(&mut client);
    client.handle_bytes(b"250 ok\r\n");
    let outcomes = drain(&mut client).concat();
    assert_eq!(outcomes.matches("delivered").count(), 149);
    assert!(outcomes.ends_with("deferred 552"), "RFC 5321 section 4.5.3.1.10: 552 to RCPT is not the end");
}

#[test]
fn full_mailbox_is_a_failure() {
    for (said, expected) in [
        ("552 5.2.2 mailbox full", "failed 552"),
        ("552 5.3.4 too large for it", "failed 552"),
        ("552 5.5.3 too many recipients", "deferred 552"),
        ("552 too many recipients", "deferred 552"),
    ] {
        let mut client = ready(TlsUse::Off, "250 mx.example\r\n");
        begin(&mut client, 1);
        talk(&mut client, "250 ok\r\n", &["RCPT TO:<r0@x.example>|"]);
        talk(&mut client, &format!("{said}\r\n"), &[expected]);
    }
}

#[test]
fn no_data_if_all_recipients_are_refused() {
    let mut client = ready(TlsUse::Off, EHLO);
    begin(&mut client, 1);
    talk(&mut client, "250 ok\r\n550 no\r\n503 no recipients\r\n", &["failed 550"]);
    // The abandoned transaction is reset before the next message.
    assert!(begin(&mut client, 1)[0].starts_with("RSET|MAIL FROM:"));
    // A next hop that still replies 354 gets only the final dot.
    talk(&mut client, "250 ok\r\n250 ok\r\n550 no\r\n354 go\r\n", &[".|"]);
    talk(&mut client, "554 no\r\n", &["failed 550"]);
}

#[test]
fn mail_waits_for_rset() {
    let mut client = ready(TlsUse::Off, "250 mx.example\r\n");
    assert_eq!(begin(&mut client, 1), ["MAIL FROM:<s@corp.example>|"]);
    for _ in 0..2 {
        talk(&mut client, "250 ok\r\n", &["RCPT TO:<r0@x.example>|"]);
        talk(&mut client, "550 no\r\n", &["failed 550"]);
        assert_eq!(begin(&mut client, 1), ["RSET|"], "without pipelining nothing follows a command");
        talk(&mut client, "250 ok\r\n", &["MAIL FROM:<s@corp.example>|"]);
    }
    talk(&mut client, "421 bye\r\n", &["deferred 421 unanswered", "close 421"]);
    // If RSET fails, the connection is closed and no message is refused.
    let mut client = ready(TlsUse::Off, EHLO);
    begin(&mut client, 1);
    talk(&mut client, "250 ok\r\n550 no\r\n503 no recipients\r\n", &["failed 550"]);
    begin(&mut client, 1);
    let refusals = "502 what\r\n503 nested MAIL\r\n550 no\r\n503 no\r\n";
    talk(&mut client, refusals, &["deferred 502 unanswered", "close 502"]);
}

#[test]
fn refused_sender_fails_all_recipients() {
    let mut client = ready(TlsUse::Off, EHLO);
    begin(&mut client, 2);
    talk(&mut client, "451 4.7.1 greylisted\r\n503 no\r\n503 no\r\n503 no\r\n", &["deferred 451, deferred 451"]);
    begin(&mut client, 1);
    // An accepted RCPT after a refused MAIL has no effect.
    talk(&mut client, "550 no\r\n250 ok\r\n503 no\r\n", &["failed 550"]);
}

#[test]
fn the_message_waits_when_the_connection_ends_after_the_dot() {
    let mut client = ready(TlsUse::Off, EHLO);
    begin(&mut client, 1);
    talk(&mut client, "250 ok\r\n250 ok\r\n354 go\r\n", &["body"]);
    client.handle_body_end();
    drain(&mut client);
    client.handle_disconnected("reset by peer");
    let Some(Action::Finished { outcomes, unanswered: false }) = client.poll_action() else { panic!("not finished") };
    assert!(matches!(&outcomes[0], Outcome::Deferred { reply } if reply.to_string().contains("possible duplicate")));
    assert_eq!(drain(&mut client), ["close 451"]);
}

#[test]
fn reply_421_ends_the_session() {
    let mut greeting = client(TlsUse::Off);
    talk(&mut greeting, "421 busy\r\n", &["close 421"]);
    let mut idle = ready(TlsUse::Off, EHLO);
    talk(&mut idle, "421 idle\r\n", &["close 421"]);
    let mut before = ready(TlsUse::Off, EHLO);
    begin(&mut before, 1);
    talk(&mut before, "421 idle\r\n", &["deferred 421 unanswered", "close 421"]);
    let mut between = ready(TlsUse::Off, EHLO);
    begin(&mut between, 2);
    talk(&mut between, "250 ok\r\n550 no\r\n421 bye\r\n", &["failed 550, deferred 421", "close 421"]);
    let mut during = ready(TlsUse::Off, EHLO);
    begin(&mut during, 1);
    talk(&mut during, "250 ok\r\n250 ok\r\n354 go\r\n", &["body"]);
    talk(&mut during, "421 bye\r\n", &["deferred 421", "close 421"]);
    let mut after = ready(TlsUse::Off, EHLO);
    begin(&mut after, 1);
    talk(&mut after, "250 ok\r\n250 ok\r\n354 go\r\n", &["body"]);
    after.handle_body_end();
    drain(&mut after);
    talk(&mut after, "421 bye\r\n", &["deferred 421", "close 421"]);
}

#[test]
fn reply_within_mail_data_closes() {
    for (said, expected) in [
        ("552 5.3.4 too big\r\n", ["failed 552", "close 552"]),
        ("452 4.3.1 full\r\n", ["deferred 452", "close 452"]),
        ("250 ok\r\n", ["deferred 451", "close 451"]),
        ("354 again\r\n", ["deferred 451", "close 451"]),
    ] {
        let mut client = ready(TlsUse::Off, EHLO);
        begin(&mut client, 1);
        talk(&mut client, "250 ok\r\n250 ok\r\n354 go\r\n", &["body"]);
        client.handle_body(b"half");
        drain(&mut client);
        talk(&mut client, said, &expected);
        client.handle_body(b"more");
        client.handle_body_end();
        assert!(drain(&mut client).is_empty(), "nothing more is sent, least of all an end");
    }
}

#[test]
fn invalid_replies_defer() {
    for said in ["HTTP/1.1 400\r\n", "999 x\r\n", "220-a\r\n221 b\r\n", "250 ok\r\n", "354 go\r\n"] {
        let mut client = client(TlsUse::Off);
        client.handle_bytes(said.as_bytes());
        let done = drain(&mut client);
        assert!(done.last().is_some_and(|last| last.starts_with("close")), "{said:?}: {done:?}");
        assert!(!done.iter().any(|action| action == "ready"));
    }
    let mut client = ready(TlsUse::Off, EHLO);
    begin(&mut client, 1);
    talk(&mut client, "250 ok\r\n650 what\r\n", &["deferred 451", "close 451"]);
}

#[test]
fn helo_is_the_fallback() {
    let mut client = client(TlsUse::Opportunistic);
    talk(&mut client, "220 old\r\n", &["EHLO relay.example|"]);
    talk(&mut client, "502 what\r\n", &["HELO relay.example|"]);
    talk(&mut client, "250 hello\r\n", &["ready"]);
    assert_eq!(begin(&mut client, 1), ["MAIL FROM:<s@corp.example>|"]);
}

const EHLO_TLS: &str = "250-mx.example\r\n250-SIZE 1\r\n250 STARTTLS\r\n";

#[test]
fn extensions_are_discarded_after_starttls() {
    for tls in [TlsUse::Opportunistic, TlsUse::Required] {
        let mut client = client(tls);
        talk(&mut client, "220 mx\r\n", &["EHLO relay.example|"]);
        talk(&mut client, EHLO_TLS, &["STARTTLS|"]);
        talk(&mut client, "220 go\r\n", &["starttls"]);
        client.handle_tls_established();
        assert_eq!(drain(&mut client), ["EHLO relay.example|"]);
        talk(&mut client, "250-mx\r\n250 STARTTLS\r\n", &["ready"]);
        assert!(client.is_secure());
        assert_eq!(client.extensions().size, None);
    }
}

#[test]
fn plaintext_after_starttls_closes() {
    for injected in ["250-mx\r\n250 AUTH PLAIN\r\n", "250 x", "\r\n"] {
        let mut client = client(TlsUse::Opportunistic);
        talk(&mut client, "220 mx\r\n", &["EHLO relay.example|"]);
        talk(&mut client, EHLO_TLS, &["STARTTLS|"]);
        talk(&mut client, &format!("220 go\r\n{injected}"), &["close 451"]);
    }
}

#[test]
fn required_tls_never_falls_back() {
    let mut hidden = client(TlsUse::Required);
    talk(&mut hidden, "220 mx\r\n", &["EHLO relay.example|"]);
    talk(&mut hidden, EHLO, &["QUIT|", "close 451"]);
    let mut no_ehlo = client(TlsUse::Required);
    talk(&mut no_ehlo, "220 mx\r\n", &["EHLO relay.example|"]);
    talk(&mut no_ehlo, "500 what\r\n", &["HELO relay.example|"]);
    talk(&mut no_ehlo, "250 mx\r\n", &["QUIT|", "close 451"]);
    for refusal in ["454 later\r\n", "502 no\r\n", "354 what\r\n", "250 fine\r\n"] {
        let mut refused = client(TlsUse::Required);
        talk(&mut refused, "220 mx\r\n", &["EHLO relay.example|"]);
        talk(&mut refused, EHLO_TLS, &["STARTTLS|"]);
        talk(&mut refused, refusal, &["QUIT|", "close 451"]);
        let mut opportunistic = client(TlsUse::Opportunistic);
        talk(&mut opportunistic, "220 mx\r\n", &["EHLO relay.example|"]);
        talk(&mut opportunistic, EHLO_TLS, &["STARTTLS|"]);
        talk(&mut opportunistic, refusal, &["ready"]);
    }
}

#[test]
fn reply_530_defers() {
    // Without TLS after a failed handshake, or on a route without a credential.
    for (offer, wish) in [("STARTTLS", "Must issue a STARTTLS command first"), ("AUTH PLAIN", "Log in first")] {
        let mut client = ready(TlsUse::Off, &format!("250-mx\r\n250-PIPELINING\r\n250 {offer}\r\n"));
        begin(&mut client, 1);
        talk(&mut client, &format!("530 5.7.0 {wish}\r\n").repeat(3), &["deferred 530"]);
        // Some next hops refuse only at RCPT.
        begin(&mut client, 1);
        talk(&mut client, &format!("250 ok\r\n530 5.7.0 {wish}\r\n503 no\r\n"), &["deferred 530"]);
    }
}

#[test]
fn oversize_message_is_not_sent() {
    let mut client = ready(TlsUse::Off, "250-mx\r\n250 SIZE 99\r\n");
    assert_eq!(begin(&mut client, 2), ["failed 552, failed 552"]);
    let mut unlimited = ready(TlsUse::Off, "250-mx\r\n250 SIZE 0\r\n");
    assert_eq!(begin(&mut unlimited, 1), ["MAIL FROM:<s@corp.example> SIZE=100|"]);
}

#[test]
fn timeout_defers() {
    let mut client = ready(TlsUse::Off, EHLO);
    begin(&mut client, 1);
    client.handle_timeout();
    assert_eq!(drain(&mut client), ["deferred 451 unanswered", "close 451"]);
    client.handle_disconnected("late");
    assert!(drain(&mut client).is_empty());
}

fn with_password(tls: TlsUse) -> Client {
    let auth = ClientAuth { user: "relay".to_owned(), password: "s3cret".to_owned(), nonce: "n0nce".to_owned() };
    let auth = Some(ClientLogin::Password(auth));
    Client::new(ClientConfig { helo: "relay.example".to_owned(), tls, auth })
}

const OFFER: &str = "250-mx\r\n250-STARTTLS\r\n250 AUTH PLAIN LOGIN\r\n";

/// A client with a credential, after EHLO inside TLS.
fn inside_tls() -> Client {
    let mut client = with_password(TlsUse::Opportunistic);
    talk(&mut client, "220 mx\r\n", &["EHLO relay.example|"]);
    talk(&mut client, OFFER, &["STARTTLS|"]);
    talk(&mut client, "220 go\r\n", &["starttls"]);
    client.handle_tls_established();
    drain(&mut client);
    client
}

#[test]
fn login_needs_tls_and_failure_defers() {
    let mut client = inside_tls();
    talk(&mut client, "250-mx\r\n250 AUTH PLAIN\r\n", &["AUTH PLAIN AHJlbGF5AHMzY3JldA==|"]);
    assert_eq!(client.phase(), Phase::Auth);
    talk(&mut client, "235 2.7.0 welcome\r\n", &["ready"]);
    // A server may offer SCRAM but not support it for this user; inside TLS, PLAIN is tried next.
    let mut client = inside_tls();
    let scram = "AUTH SCRAM-SHA-256 biwsbj1yZWxheSxyPW4wbmNl|";
    talk(&mut client, "250-mx\r\n250 AUTH SCRAM-SHA-256 PLAIN\r\n", &[scram]);
    talk(&mut client, "535 5.7.8 no\r\n", &["AUTH PLAIN AHJlbGF5AHMzY3JldA==|"]);
    talk(&mut client, "535 5.7.8 no\r\n", &["QUIT|", "close 451"]);
    // Wrong password, no TLS, or no mechanism offered. The messages wait.
    for (tls, ehlo, said, expected) in [
        (TlsUse::Off, "250-mx\r\n250 AUTH PLAIN LOGIN\r\n", "", "QUIT|"),
        (TlsUse::Off, "250 mx\r\n", "", "QUIT|"),
        (
            TlsUse::Off,
            "250-mx\r\n250 AUTH SCRAM-SHA-256\r\n",
            "535 5.7.8 no\r\n",
            "AUTH SCRAM-SHA-256 biwsbj1yZWxheSxyPW4wbmNl|",
        ),
    ] {
        let mut client = with_password(tls);
        talk(&mut client, "220 mx\r\n", &["EHLO relay.example|"]);
        client.handle_bytes(ehlo.as_bytes());
        let first = drain(&mut client);
        assert_eq!(first[0], expected);
        client.handle_bytes(said.as_bytes());
        let last = [first, drain(&mut client)].concat();
        assert_eq!(last.last().map(String::as_str), Some("close 451"), "{ehlo:?}");
        assert!(!last.contains(&"ready".to_owned()));
    }
    let mut refused = with_password(TlsUse::Opportunistic);
    talk(&mut refused, "220 mx\r\n", &["EHLO relay.example|"]);
    talk(&mut refused, OFFER, &["STARTTLS|"]);
    talk(&mut refused, "454 not now\r\n", &["QUIT|", "close 451"]);
}

fn with_token(tls: TlsUse) -> Client {
    let (user, token) = ("scan@corp.example".to_owned(), "t0ken".to_owned());
    let auth = ClientToken { user, token, host: "mx.example".to_owned(), port: 465 };
    let auth = Some(ClientLogin::Token(auth));
    Client::new(ClientConfig { helo: "relay.example".to_owned(), tls, auth })
}

/// A client that begins with TLS, after the handshake and the greeting.
fn greeted_inside_tls() -> Client {
    let mut client = with_token(TlsUse::OnConnect);
    assert_eq!(client.phase(), Phase::Handshake);
    assert_eq!(drain(&mut client), ["starttls"]);
    client.handle_tls_established();
    assert!(drain(&mut client).is_empty(), "the next hop speaks first");
    assert_eq!(client.phase(), Phase::Greeting);
    talk(&mut client, "220 mx\r\n", &["EHLO relay.example|"]);
    client
}

#[test]
fn tls_on_connect_needs_no_starttls() {
    let mut client = greeted_inside_tls();
    talk(&mut client, "250-mx\r\n250-STARTTLS\r\n250 AUTH XOAUTH2\r\n", &["AUTH XOAUTH2|"]);
    assert!(client.is_secure());
    let response = "dXNlcj1zY2FuQGNvcnAuZXhhbXBsZQFhdXRoPUJlYXJlciB0MGtlbgEB|";
    // Some servers send no space behind the code.
    talk(&mut client, "334\r\n", &[response]);
    assert_eq!(client.phase(), Phase::Auth);
    talk(&mut client, "235 2.7.0 welcome\r\n", &["ready"]);
    assert_eq!(client.login_refusal(), None);
}

#[test]
fn token_is_never_used_as_a_password() {
    let mut client = greeted_inside_tls();
    talk(&mut client, "250-mx\r\n250 AUTH PLAIN LOGIN SCRAM-SHA-256\r\n", &["QUIT|", "close 451"]);
    let mut refused = greeted_inside_tls();
    talk(&mut refused, "250-mx\r\n250 AUTH XOAUTH2 PLAIN LOGIN\r\n", &["AUTH XOAUTH2|"]);
    talk(&mut refused, "535 5.7.3 Authentication unsuccessful\r\n", &["QUIT|", "close 451"]);
    assert_eq!(refused.login_refusal(), Some(ReplyCode(535)));
    let mut clear = with_token(TlsUse::Opportunistic);
    talk(&mut clear, "220 mx\r\n", &["EHLO relay.example|"]);
    talk(&mut clear, "250-mx\r\n250 AUTH XOAUTH2\r\n", &["QUIT|", "close 451"]);
}

#[test]
fn tls_in_place_of_a_greeting_names_the_setting() {
    let mut client = client(TlsUse::Opportunistic);
    client.handle_bytes(&[0x15, 0x03, 0x01, 0x00, 0x02, 0x02, 0x46]);
    let Some(Action::Close(Some(reply))) = client.poll_action() else { panic!() };
    assert!(reply.text().contains("--tls-on-connect yes"), "{reply}");
}

const EHLO_CHUNKING: &str = "250-mx.example\r\n250-PIPELINING\r\n250-CHUNKING\r\n250-BINARYMIME\r\n250 DSN\r\n";

#[test]
fn binary_message_is_sent_with_bdat() {
    let mut client = ready(TlsUse::Off, EHLO_CHUNKING);
    let asked = begin_binary(&mut client, 2).concat();
    let mail = "MAIL FROM:<s@corp.example> BODY=BINARYMIME RET=HDRS ENVID=e1|";
    assert_eq!(asked, format!("{mail}RCPT TO:<r0@x.example> NOTIFY=NEVER|RCPT TO:<r1@x.example>|"));
    talk(&mut client, "250 ok\r\n550 no\r\n250 ok\r\n", &["body"]);
    client.handle_body(b".a\r\n");
    client.handle_body(b".\r\n");
    client.handle_body_end();
    assert_eq!(drain(&mut client), ["BDAT 7 LAST|.a|.|"]);
    assert_eq!(client.phase(), Phase::EndOfData);
    talk(&mut client, "250 2.0.0 queued\r\n", &["failed 550, delivered"]);
    // A long message: each chunk gets a reply at some point.
    let mut client = ready(TlsUse::Off, EHLO_CHUNKING);
    begin_binary(&mut client, 1);
    talk(&mut client, "250 ok\r\n250 ok\r\n", &["body"]);
    for _ in 0..3 {
        client.handle_body("\r\n12345678".repeat(7_000).as_bytes());
    }
    assert_eq!(drain(&mut client).concat().matches("BDAT 70000|").count(), 3);
    talk(&mut client, "250 got it\r\n", &[]);
    client.handle_body_end();
    assert_eq!(drain(&mut client), ["BDAT 0 LAST|"], "nobody's line is ended");
    talk(&mut client, "250 ok\r\n250 ok\r\n", &[]);
    talk(&mut client, "250 queued\r\n", &["delivered"]);
    assert_eq!(client.phase(), Phase::Ready);
}

#[test]
fn refused_chunk_fails_only_its_message() {
    let mut client = ready(TlsUse::Off, EHLO_CHUNKING);
    begin_binary(&mut client, 1);
    talk(&mut client, "250 ok\r\n250 ok\r\n", &["body"]);
    client.handle_body("x".repeat(70_000).as_bytes());
    client.handle_body_end();
    drain(&mut client);
    talk(&mut client, "552 5.3.4 too large\r\n", &[]);
    talk(&mut client, "503 5.5.1 no transaction\r\n", &["failed 552"]);
    assert_eq!(client.phase(), Phase::Ready);
    assert!(begin(&mut client, 1)[0].starts_with("RSET|MAIL FROM:"), "RFC 3030 section 2");
    // A refusal in the middle of the message closes the connection.
    let mut client = ready(TlsUse::Off, EHLO_CHUNKING);
    begin_binary(&mut client, 1);
    talk(&mut client, "250 ok\r\n250 ok\r\n", &["body"]);
    client.handle_body("x".repeat(70_000).as_bytes());
    drain(&mut client);
    talk(&mut client, "452 4.3.1 full\r\n", &["deferred 452", "close 452"]);
    // The connection is lost after the last chunk, so the next hop may have the message.
    let mut client = ready(TlsUse::Off, EHLO_CHUNKING);
    begin_binary(&mut client, 1);
    talk(&mut client, "250 ok\r\n250 ok\r\n", &["body"]);
    client.handle_body_end();
    drain(&mut client);
    client.handle_disconnected("reset by peer");
    let Some(Action::Finished { outcomes, .. }) = client.poll_action() else { panic!("not finished") };
    assert!(outcomes[0].reply().to_string().contains("possible duplicate"));
}

#[test]
fn unknown_bdat_closes() {
    let mut client = ready(TlsUse::Off, EHLO_CHUNKING);
    begin_binary(&mut client, 1);
    talk(&mut client, "250 ok\r\n250 ok\r\n", &["body"]);
    client.handle_body(b"Subject: x\r\n");
    client.handle_body_end();
    assert!(client.begin_next(transaction(1)));
    drain(&mut client);
    let said = "502 5.5.1 BDAT?\r\n500 5.5.1 Subject?\r\n";
    talk(&mut client, said, &["failed 502", "deferred 451 unanswered", "close 451"]);
}

#[test]
fn no_bdat_if_all_recipients_are_refused() {
    let mut client = ready(TlsUse::Off, EHLO_CHUNKING);
    begin_binary(&mut client, 2);
    talk(&mut client, "250 ok\r\n550 no\r\n450 later\r\n", &["failed 550, deferred 450"]);
    assert!(begin(&mut client, 1)[0].starts_with("RSET|MAIL FROM:"));
}

#[test]
fn smtputf8_is_required_when_needed() {
    let utf8 = |reverse_path: &str, recipients: &[&str], utf8_header| Transaction {
        reverse_path: reverse_path.to_owned(),
        recipients: recipients.iter().map(|&path| path.to_owned()).collect(),
        utf8_header,
        dsn_recipients: vec![],
        require_tls: false,
        ..transaction(1)
    };
    let offers = "250-mx\r\n250-PIPELINING\r\n250 SMTPUTF8\r\n";
    let mut client = ready(TlsUse::Off, offers);
    client.begin(utf8("ö@x.example", &["ü@x.example"], true));
    assert_eq!(drain(&mut client), ["MAIL FROM:<ö@x.example> SMTPUTF8|RCPT TO:<ü@x.example>|DATA|"]);
    let mut client = ready(TlsUse::Off, offers);
    client.begin(utf8("a@x.example", &["b@x.example"], false));
    assert!(!drain(&mut client).concat().contains("SMTPUTF8"), "asked for and not needed: lossless without");
    let mut client = ready(TlsUse::Off, EHLO);
    client.begin(utf8("a@x.example", &["ü@x.example", "b@x.example"], false));
    assert!(drain(&mut client).concat().ends_with("|RCPT TO:<b@x.example>|DATA|"));
    talk(&mut client, "250 ok\r\n250 ok\r\n354 go\r\n", &["body"]);
    client.handle_body_end();
    drain(&mut client);
    talk(&mut client, "250 ok\r\n", &["failed 553, delivered"]);
    client.begin(utf8("ö@x.example", &["b@x.example"], false));
    assert_eq!(drain(&mut client), ["failed 553"]);
    client.begin(utf8("a@x.example", &["ü@x.example"], false));
    assert_eq!(drain(&mut client), ["failed 553"], "nothing is said to the next hop");
}
