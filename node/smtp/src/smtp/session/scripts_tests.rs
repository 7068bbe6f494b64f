//! What scripts and applications do: lines that end with LF alone, and one connection for many messages.
#![allow(clippy::unwrap_used)]

use super::tests::{Driven, in_data};
use super::*;
use crate::smtp::Leniencies;

const MINUTE: Duration = Duration::from_secs(60);
const DAY: Duration = Duration::from_secs(24 * 3600);
const ENVELOPE: &str = "MAIL FROM:<a@b.test>\r\nRCPT TO:<c@d.test>\r\n";
const REFUSED: &str = "421 4.5.2 Message must end with CRLF.CRLF [0A1B]\r\n";

fn config() -> SessionConfig {
    SessionConfig { leniencies: Leniencies::all(), ..tests::config() }
}

fn wait(driven: &mut Driven, time: Duration) {
    driven.now += time;
    driven.session.handle_timeout(driven.now);
    driven.drive();
}

/// Whether a message is accepted.
fn send(driven: &mut Driven) -> bool {
    driven.say(&format!("{ENVELOPE}DATA\r\n"));
    driven.say("A: b\r\n\r\nc\r\n.\r\n").starts_with("250")
}

/// A session of a client that may relay, after an hour with a message each minute.
fn an_hour_old() -> Driven {
    let limits = Limits { anonymous_age_max: DAY, ..Limits::default() };
    let mut driven = Driven::new(SessionConfig { limits, ..config() });
    driven.say("EHLO client.test\r\n");
    for minute in 0..60 {
        wait(&mut driven, MINUTE);
        assert!(send(&mut driven), "minute {minute}");
    }
    driven
}

#[test]
fn a_client_that_waits_after_a_bare_dot_is_refused() {
    for end in ["\n.\n", "\r\n.\n", "\n.\r\n", "\n.\nQUIT\n", "\n.\r\nquit\r\n"] {
        let mut driven = in_data(config());
        driven.say("A: b\n\nc");
        end.bytes().for_each(|byte| driven.feed(&[byte]));
        assert_eq!(driven.session.poll_timeout(), Some(driven.now + Duration::from_secs(5)), "{end:?}");
        wait(&mut driven, Duration::from_secs(5));
        assert_eq!(driven.said(), REFUSED, "{end:?}");
        assert_eq!((driven.aborted, driven.messages.len()), (1, 0));
    }
}

#[test]
fn a_client_that_leaves_after_a_bare_dot_is_noted() {
    let mut driven = in_data(config());
    driven.say("A: b\n\nc\n.\nQUIT\n");
    driven.session.handle_disconnect(driven.now);
    driven.drive();
    assert_eq!(driven.said(), REFUSED);
    assert!(driven.notes.contains(&Note::Stalled(Stalled::DotAndLineFeed)));
}

#[test]
fn a_slow_upload_may_pause_after_a_bare_dot() {
    let mut driven = in_data(config());
    for (piece, seconds) in [("A: b\n", 8), ("\nc\n.\n", 20), ("d\n", 200)] {
        driven.say(piece);
        wait(&mut driven, Duration::from_secs(seconds));
    }
    assert!(driven.say("\r\n.\r\n").starts_with("250"));
    assert_eq!(driven.messages[0].bytes, b"A: b\r\n\r\nc\r\n.\r\nd\r\n\r\n");
}

#[test]
fn a_binary_part_is_never_repaired() {
    let header = "Content-Type: application/pdf\r\nContent-Transfer-Encoding: binary\r\n\r\n";
    for (body, reply) in [("%PDF\n1\r2\r\n", "550 5.6.0 Binary part"), ("%PDF\r\n", "250")] {
        let said = in_data(config()).say(&format!("{header}{body}.\r\n"));
        assert!(said.starts_with(reply), "{said}");

        let mut chunked = Driven::new(config());
        chunked.say("EHLO client.test\r\n");
        chunked.say(ENVELOPE);
        let said = chunked.say(&format!("BDAT {} LAST\r\n{header}{body}", header.len() + body.len()));
        assert!(said.starts_with(reply), "{said}");
    }
}

#[test]
fn quit_with_a_bare_lf_needs_no_leniency() {
    let mut driven = Driven::new(config());
    assert!(driven.say("QUIT\n").starts_with("221"));
    assert_eq!((driven.closed, driven.notes), (Some(CloseReason::Quit), vec![]));
}

#[test]
fn a_long_session_ends_after_a_day() {
    let mut driven = an_hour_old();
    while send(&mut driven) {
        wait(&mut driven, MINUTE);
    }
    assert_eq!((driven.messages.len(), driven.closed), (24 * 60, Some(CloseReason::ConnectionTimeout)));
}

#[test]
fn a_long_session_gives_a_message_no_more_time() {
    for (start, drip) in [("", "NOOP\r\n".to_owned()), ("DATA\r\n", "x".repeat(1024))] {
        let mut driven = an_hour_old();
        driven.say(&format!("{ENVELOPE}{start}"));
        for _ in 0..11 {
            driven.say(&drip);
            wait(&mut driven, MINUTE);
        }
        assert_eq!(driven.closed, Some(CloseReason::ConnectionTimeout), "{start}");
    }
}

#[test]
fn a_drain_ends_a_long_session_after_its_message() {
    let mut driven = an_hour_old();
    driven.say(ENVELOPE);
    driven.session.set_drained(true);
    wait(&mut driven, MINUTE);
    assert!(driven.say("DATA\r\n").starts_with("354"));
    assert!(driven.say("A: b\r\n\r\nc\r\n.\r\n").starts_with("250"));
    assert_eq!(driven.closed, Some(CloseReason::ConnectionTimeout));
}
