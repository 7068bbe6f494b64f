//! What the words of a permanent reply suggest, if no table has the reply.

use posthouse_outbound::Outcome;
use posthouse_smtp::mail::Reply;

/// Words of a reply that are compared. Ids and links mostly come later.
const WORDS_COMPARED: usize = 6;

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
                let of_recipient =
                    ["unknown", "no such", "exist", "not found", "invalid", "mailbox", "recipient", "address"];
                reply.code.0 == 554
                    || has_any(reply, &["relay", "denied", "block", "banned", "suspend", "spam"])
                    || !has_any(reply, &of_recipient)
            }
            Some(_) => false,
        }
}

/// Whether a reply says that the account or the sender has sent too much.
pub(in crate::queue) fn is_sending_limit(outcome: &Outcome) -> bool {
    let Outcome::Failed { reply, .. } = outcome else { return false };
    reply.is_received
        && has_any(reply, &["limit", "quota", "exceed", "too many", "too much"])
        && has_any(
            reply,
            &[
                "sending",
                "send limit",
                "send quota",
                "outgoing",
                "outbound",
                "relay",
                "messaging",
                "rate limit",
                "ratelimit",
                "hour",
                "daily",
                "per day",
            ],
        )
        && !has_any(
            reply,
            &["size", "large", "bytes", "per message", "hop", "receiving", "incoming", "storage", "full"],
        )
}

/// Addresses and links are left out, because they can have any word.
fn has_any(reply: &Reply, phrases: &[&str]) -> bool {
    let text = reply.text().to_ascii_lowercase();
    let text = text.split_whitespace().filter(|word| !word.contains(['@', '/'])).collect::<Vec<_>>().join(" ");
    phrases.iter().any(|phrase| text.contains(phrase))
}

/// A reply without what differs from one message to the next: addresses, ids and times.
pub(super) fn words(reply: &Reply) -> String {
    let text = reply.text();
    let is_constant = |word: &&str| !word.contains(|c: char| c.is_ascii_digit() || "@<[=".contains(c));
    let words: Vec<&str> = text.split_whitespace().filter(is_constant).take(WORDS_COMPARED).collect();
    format!("{} {:?} {}", reply.code.0, reply.enhanced, words.join(" "))
}
