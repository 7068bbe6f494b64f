//! Finds a block that no table knows by its pattern: a smart host gives the same permanent reply, which is not about a
//! recipient, to several messages in a row. Also counts how many of the recent messages have failed. Pure.

use posthouse_outbound::{Outcome, ReplyClass, ReplyMeaning};
use posthouse_smtp::mail::{HopName, Reply};
use posthouse_smtp::smtp::client::REFUSES_ALL;

/// What the pattern means.
pub(in crate::queue) const REPEATED: ReplyMeaning = ReplyMeaning { class: ReplyClass::Repeated, reason: REFUSES_ALL };

/// Messages in a row that make a block. The messages before the last one fail, and are kept.
const IN_A_ROW: usize = 3;
/// Words of a reply that are compared. Ids and links mostly come later.
const WORDS_COMPARED: usize = 6;
/// Messages that count as recent.
const RECENT: u32 = 20;
/// How long failures are reported after the last of them.
const REPORTED_MS: i64 = 3_600_000;

/// The permanent refusal of a whole message.
pub(in crate::queue) struct Refused<'a> {
    pub(in crate::queue) host: &'a str,
    pub(in crate::queue) reply: &'a Reply,
    /// The first recipient, if the reply came to `RCPT`.
    pub(in crate::queue) recipient: Option<String>,
    /// The message has waited for a block before.
    pub(in crate::queue) has_waited: bool,
    /// Its client may relay, or it is our own report. A stranger must not be able to pause a route.
    pub(in crate::queue) is_trusted: bool,
}

/// What the replies of the smart hosts of one route show.
#[derive(Debug, Default)]
pub(in crate::queue) struct FailureWatch {
    /// At most one for each smart host.
    runs: Vec<Run>,
    /// A block has ended since the start.
    has_resumed: bool,
    /// One bit for each recent message, the newest lowest: whether it failed.
    failed: u32,
    messages: u32,
    /// The last refusal: when, by which next hop, and the reply.
    last: Option<(i64, String, String)>,
}

/// The same refusal in a row.
#[derive(Debug)]
struct Run {
    host: String,
    words: String,
    messages: usize,
    /// The recipient that every refusal so far was about.
    only_recipient: Option<String>,
}

impl Run {
    fn is_block(&self) -> bool {
        self.messages >= IN_A_ROW && self.only_recipient.is_none()
    }
}

impl FailureWatch {
    /// Returns whether the refusal belongs to a block, so that its message waits.
    pub(in crate::queue) fn is_block(&mut self, refused: Refused<'_>) -> bool {
        let Refused { host, reply, recipient, has_waited, is_trusted } = refused;
        if self.runs.iter().any(|run| run.host == host && run.is_block()) {
            return true;
        }
        // A message that is refused again after others were accepted is itself the cause.
        if !is_trusted || has_waited && self.has_resumed {
            return false;
        }
        let words = words(reply);
        self.runs.retain(|run| run.host != host || run.words == words);
        let Some(run) = self.runs.iter_mut().find(|run| run.host == host) else {
            self.runs.push(Run { host: host.to_owned(), words, messages: 1, only_recipient: recipient });
            return false;
        };
        run.messages += 1;
        run.only_recipient.take_if(|only| recipient.as_ref() != Some(only));
        run.is_block()
    }

    /// `host` has accepted a message.
    pub(in crate::queue) fn delivered(&mut self, host: &str) {
        self.has_resumed |= self.runs.iter().any(|run| run.host == host && run.is_block());
        self.runs.retain(|run| run.host != host);
        self.count(false);
    }

    /// A message has failed for all recipients.
    pub(in crate::queue) fn failed(&mut self) {
        self.count(true);
    }

    /// Remembers a refusal for `status`.
    pub(in crate::queue) fn quote(&mut self, next_hop: &str, reply: &Reply, now_ms: i64) {
        self.last = Some((now_ms, HopName::parse(next_hop).host_and_port.to_owned(), reply.reason()));
    }

    fn count(&mut self, has_failed: bool) {
        self.failed = (self.failed << 1 | u32::from(has_failed)) & ((1 << RECENT) - 1);
        self.messages = (self.messages + 1).min(RECENT);
    }

    /// How many of how many recent messages have failed; none if the last failure is long ago.
    pub(in crate::queue) fn recent(&self, now_ms: i64) -> (u32, u32) {
        let is_recent = self.last.as_ref().is_some_and(|(at_ms, ..)| now_ms.saturating_sub(*at_ms) < REPORTED_MS);
        if is_recent { (self.failed.count_ones(), self.messages) } else { (0, 0) }
    }

    /// The next hop of the last refusal, and its reply.
    pub(in crate::queue) fn last(&self) -> Option<(&str, &str)> {
        self.last.as_ref().map(|(_, next_hop, reply)| (next_hop.as_str(), reply.as_str()))
    }

    /// Whether there is anything to remember.
    pub(in crate::queue) fn is_active(&self) -> bool {
        self.failed != 0 || !self.runs.is_empty()
    }
}

/// Whether an outcome is a permanent refusal that could as well have met any other message.
pub(in crate::queue) fn may_be_block(outcome: &Outcome) -> bool {
    let Outcome::Failed { reply, is_about_recipient: came_to_rcpt } = outcome else { return false };
    reply.is_received
        && match reply.enhanced.map(|code| (code.subject, code.detail)) {
            // RFC 3463: a recipient's address or mailbox, or the size or the content of this message.
            Some((1, 1..=6) | (2, 1..=4) | (3, 4) | (6, _)) => false,
            None if reply.code.0 == 552 => false,
            _ if !came_to_rcpt => true,
            // Many servers wait for RCPT before they refuse a client or a sender: Postfix's smtpd_delay_reject.
            Some((1, 7 | 8) | (3 | 7, _)) => true,
            Some((0 | 5, _)) | None => {
                let text = reply.text().to_ascii_lowercase();
                let words = ["relay", "denied", "block", "banned", "suspend", "spam"];
                reply.code.0 == 554 || words.iter().any(|word| text.contains(word))
            }
            Some(_) => false,
        }
}

/// A reply without what differs from one message to the next: addresses, ids and times.
fn words(reply: &Reply) -> String {
    let text = reply.text();
    let is_constant = |word: &&str| !word.contains(|c: char| c.is_ascii_digit() || "@<[=".contains(c));
    let words: Vec<&str> = text.split_whitespace().filter(is_constant).take(WORDS_COMPARED).collect();
    format!("{} {:?} {}", reply.code.0, reply.enhanced, words.join(" "))
}

#[cfg(test)]
mod tests {
    use posthouse_smtp::mail::EnhancedCode;

    use super::*;

    fn reply(code: u16, enhanced: Option<(u16, u16)>, text: &str) -> Reply {
        let enhanced = enhanced.map(|(subject, detail)| EnhancedCode::new(5, subject, detail));
        let mut reply = Reply::new(code, enhanced, text.to_owned());
        reply.is_received = true;
        reply
    }

    fn by<'a>(host: &'a str, reply: &'a Reply) -> Refused<'a> {
        Refused { host, reply, recipient: None, has_waited: false, is_trusted: true }
    }

    #[test]
    fn the_third_same_reply_in_a_row_is_a_block() {
        let texts = ["<a@x.example>: Closed [id=17a]", "<b@y.example>: Closed [id=9f]", "Closed 12:01"];
        let (replies, other) = (texts.map(|text| reply(554, Some((7, 1)), text)), reply(554, Some((7, 1)), "Virus"));
        let mut watch = FailureWatch::default();
        let refuse = |watch: &mut FailureWatch| replies.each_ref().map(|reply| watch.is_block(by("hub", reply)));
        for interrupt in [
            |watch: &mut FailureWatch, _: &Reply| watch.delivered("hub"),
            |watch: &mut _, other: &_| {
                assert!(!FailureWatch::is_block(watch, by("hub", other)));
            },
        ] {
            assert!(!watch.is_block(by("hub", &replies[0])) && !watch.is_block(by("hub", &replies[1])));
            interrupt(&mut watch, &other);
        }
        assert_eq!(refuse(&mut watch), [false, false, true]);
        watch.delivered("standby");
        assert!(watch.is_block(by("hub", &other)), "while it lasts, other words belong to it too");
        assert!(!watch.is_block(by("standby", &other)));

        watch.delivered("hub");
        assert!((0..5).all(|_| !watch.is_block(Refused { has_waited: true, ..by("hub", &other) })));
        assert_eq!(refuse(&mut watch), [false, false, true]);
    }

    #[test]
    fn neither_strangers_nor_one_recipient_make_a_block() {
        let (mut watch, denied) = (FailureWatch::default(), reply(550, Some((7, 133)), "Not allowed for this group"));
        assert!((0..9).all(|_| !watch.is_block(Refused { is_trusted: false, ..by("hub", &denied) })));
        let to = |recipient: &str| Refused { recipient: Some(recipient.to_owned()), ..by("hub", &denied) };
        assert!((0..9).all(|_| !watch.is_block(to("all@corp.example"))));
        assert!(watch.is_block(to("jane@corp.example")));
    }

    #[test]
    fn refusals_of_a_recipient_or_of_a_size_are_no_block() {
        for (code, enhanced, text, is_about_recipient, expected) in [
            (554, Some((7, 1)), "Relay access denied", true, true),
            (550, None, "relaying denied", true, true),
            (550, Some((1, 8)), "Bad sender", true, true),
            (550, None, "Go away", false, true),
            (554, Some((2, 0)), "Exception", false, true),
            (550, Some((1, 1)), "User unknown, access denied", true, false),
            (550, Some((4, 1)), "Recipient address rejected: Access denied", true, false),
            (550, None, "No such user", true, false),
            (552, Some((3, 4)), "Too large", false, false),
            (552, Some((2, 2)), "Mailbox full", false, false),
            (550, Some((1, 1)), "User unknown", false, false),
            (552, None, "Too large", false, false),
            (554, Some((6, 0)), "Corrupt content", false, false),
        ] {
            let outcome = Outcome::Failed { reply: reply(code, enhanced, text), is_about_recipient };
            assert_eq!(may_be_block(&outcome), expected, "{code} {text}");
        }
    }
}
