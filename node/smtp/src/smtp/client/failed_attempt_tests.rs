//! Lets the client and the writers produce the line about a failed attempt, and reads it back.

use proptest::prelude::*;
use proptest::sample::select;

use super::tests::{EHLO, begin, ready};
use super::*;
use crate::mail::HopName;

/// Our own words and separators, as a hostile next hop would use them.
const PIECES: &[&str] = &[
    "; ",
    ";",
    ": ",
    ":",
    " ",
    "   ",
    ", ",
    " [",
    "]",
    "421 ",
    "ü",
    " said ",
    " took the letter: ",
    "hub.example:25",
    "; hub.example:25: ",
    "; hub.example:25 [::1]: ",
    "connection lost during ",
    "timed out waiting for ",
    "the reply to RCPT",
    " (possible duplicate)",
    "no route for domain ",
    "waits for the quorum",
    "it refuses such messages for now; ",
];
const NEXT_HOPS: &[&str] =
    &["mx.example:25 [2001:db8::1]", "421.example:25", "192.0.2.1:25", "[::1]:587", "hub:25", "partner.example"];

/// The last reply of the first recipient, after `fail` has ended a transaction that waits for the reply to `RCPT`.
fn after_rcpt(fail: impl FnOnce(&mut Client)) -> Reply {
    let mut client = ready(TlsUse::Off, EHLO);
    begin(&mut client, 1);
    client.handle_bytes(b"250 ok\r\n");
    fail(&mut client);
    let outcomes = std::iter::from_fn(|| client.poll_action()).find_map(|action| match action {
        Action::Finished { outcomes, .. } => Some(outcomes),
        _ => None,
    });
    outcomes.expect("the transaction has ended")[0].reply().clone()
}

fn hostile_reply() -> impl Strategy<Value = Reply> {
    (select(&[421_u16, 450, 550][..]), prop::collection::vec(select(PIECES), 0..12)).prop_map(|(code, pieces)| {
        after_rcpt(|client| {
            client.handle_bytes(format!("{code} {}\r\n554 no recipients\r\n", pieces.concat()).as_bytes())
        })
    })
}

fn own_cause() -> impl Strategy<Value = Cause<'static>> {
    (select(&Phase::ALL[..]), any::<bool>(), 0..6_usize).prop_map(|(phase, may_have_it, index)| {
        [
            Cause::Lost { phase, why: "closed by the next hop", may_have_it },
            Cause::TimedOut { phase, may_have_it },
            Cause::NotSmtp { phase, error: "not a reply" },
            Cause::NoRoute { domain: "partner.example" },
            Cause::AwaitsQuorum,
            Cause::Other("DANE: TLS handshake timed out; then in clear text: 554 no"),
        ][index]
    })
}

fn own_reply(cause: Cause<'_>) -> Reply {
    ours(4, 4, 2, cause.to_string())
}

fn code_of(cause: Cause<'_>) -> Option<ReplyCode> {
    match cause {
        Cause::Reply { code, .. } => Some(code),
        _ => None,
    }
}

proptest! {
    #[test]
    fn our_causes_are_read_back(cause in own_cause()) {
        let line = own_reply(cause).reason();
        prop_assert_eq!(FailedAttempt(&line).hops().collect::<Vec<_>>(), [HopFailure { next_hop: None, cause }]);
    }

    #[test]
    fn a_reply_is_read_as_a_reply(reply in hostile_reply()) {
        let line = reply.reason();
        let (attempt, first) = (FailedAttempt(&line), FailedAttempt(&line).first());
        prop_assert_eq!((attempt.hops().count(), first.next_hop, code_of(first.cause)), (1, None, Some(reply.code)));
        prop_assert_eq!(&first.to_string(), &line);
        prop_assert_eq!(attempt.was_cut_off(), reply.code.0 == 421);
        prop_assert!(!attempt.is_lost_in(Phase::Rcpt) && !first.cause.summary().contains("  "));
    }

    #[test]
    fn a_list_has_the_next_hops_that_were_tried(
        tried in prop::collection::vec(
            (select(NEXT_HOPS), prop_oneof![hostile_reply(), own_cause().prop_map(own_reply)]),
            1..5,
        ),
    ) {
        let line = FailedAttempt::write_list(tried.iter().map(|(next_hop, reply)| (*next_hop, reply)));
        let read: Vec<_> = FailedAttempt(&line).hops().collect();
        prop_assert_eq!(read.len(), tried.len(), "{}", line);
        prop_assert!(!FailedAttempt(&line).was_cut_off());
        for (read, (next_hop, reply)) in read.iter().zip(&tried) {
            prop_assert_eq!(read.next_hop, Some(HopName::parse(next_hop)));
            prop_assert_eq!(code_of(read.cause), reply.is_received.then_some(reply.code));
            if !reply.is_received {
                let alone = reply.reason();
                prop_assert_eq!(read.cause, FailedAttempt(&alone).first().cause);
            }
        }
    }

    #[test]
    fn a_refusal_keeps_its_reason(
        next_hop in select(NEXT_HOPS),
        reason in select(&[REFUSES_SEVERAL, "the provider's daily quota is used up"][..]),
        reply in hostile_reply(),
    ) {
        let line = FailedAttempt::write_refusal(next_hop, reason, &reply.reason());
        let (attempt, first) = (FailedAttempt(&line), FailedAttempt(&line).first());
        prop_assert_eq!((attempt.hops().count(), first.next_hop), (1, Some(HopName::parse(next_hop))));
        prop_assert_eq!(first.cause.summary(), reason);
        let refuses_all = matches!(first.cause, Cause::RefusesSeveral { .. });
        prop_assert_eq!(refuses_all, reason == REFUSES_SEVERAL);
    }
}

#[test]
fn each_way_to_lose_a_connection_names_the_phase() {
    for reply in [
        after_rcpt(|client| client.handle_disconnected("connection reset by peer")),
        after_rcpt(Client::handle_timeout),
        after_rcpt(|client| client.handle_bytes(b"XXXXXXXX\r\n")),
    ] {
        let line = reply.reason();
        assert!(
            FailedAttempt(&line).is_lost_in(Phase::Rcpt) && !FailedAttempt(&line).is_lost_in(Phase::Data),
            "{line}"
        );
    }
}

#[test]
fn lines_of_released_versions_are_read() {
    let reply = |code, text| Cause::Reply { code: ReplyCode(code), text };
    let of_0_1_0 = "451 4.4.1 no next hop of route default took the letter: a:25 said 421 busy; b:25 said 421 busy";
    for (line, next_hop, cause) in [
        // Versions 0.2.0 and 0.3.0.
        ("421 4.7.0 too many errors", None, reply(421, "4.7.0 too many errors")),
        ("a:25 [::1]: connection refused; b:25: 421 busy", Some("a:25 [::1]"), Cause::Other("connection refused")),
        (
            "connection lost during the reply to RCPT: closed by the next hop",
            None,
            Cause::Lost { phase: Phase::Rcpt, why: "closed by the next hop", may_have_it: false },
        ),
        (
            "timed out waiting for the reply to the end of mail data (possible duplicate)",
            None,
            Cause::TimedOut { phase: Phase::EndOfData, may_have_it: true },
        ),
        (
            "next hop does not speak SMTP: not a reply instead of the reply to RCPT",
            None,
            Cause::NotSmtp { phase: Phase::Rcpt, error: "not a reply" },
        ),
        ("no route for domain a.example", None, Cause::NoRoute { domain: "a.example" }),
        ("hub:25: it refuses every message; 554 no", Some("hub:25"), Cause::RefusesSeveral { details: "554 no" }),
        ("waits for the quorum", None, Cause::AwaitsQuorum),
        ("", None, Cause::Other("")),
        // Version 0.1.0. A next hop could have sent these.
        (of_0_1_0, None, reply(451, &of_0_1_0[4..])),
        ("451 4.4.4 no route for domain a.example", None, reply(451, "4.4.4 no route for domain a.example")),
    ] {
        assert_eq!(FailedAttempt(line).first(), HopFailure { next_hop: next_hop.map(HopName::parse), cause }, "{line}");
    }
}
