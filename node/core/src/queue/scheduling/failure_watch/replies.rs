//! What the words of a permanent reply suggest, if no table has the reply.

use posthouse_outbound::Outcome;
use posthouse_smtp::mail::Reply;

/// Words of a reply that are compared. Ids and links mostly come later.
const WORDS_COMPARED: usize = 6;

/// Whether an outcome is a permanent refusal that could as well have met any other message.
pub(in crate::queue) fn may_be_block(outcome: &Outcome) -> bool {
    let Outcome::Failed { reply, is_about_recipient: came_to_rcpt } = outcome else { return false };
    // To `MAIL` or the data, a disabled user is more likely our own account.
    let is_about_mailbox = reply.enhanced.is_some_and(|code| matches!((code.subject, code.detail), (1, 1) | (2, 2)));
    let is_missing_user = (*came_to_rcpt || is_about_mailbox) && names_missing_user(reply);
    let is_about_message = is_missing_user || names_size(reply) || has_own_code(reply, *came_to_rcpt);
    reply.is_received && (is_sending_limit(outcome) || !is_about_message)
}

/// Whether the code of a reply is about this very recipient or message (RFC 3463), and no word contradicts it.
fn has_own_code(reply: &Reply, came_to_rcpt: bool) -> bool {
    let is_own = match reply.enhanced.map(|code| (code.subject, code.detail)) {
        // To `MAIL` or the data, the address or the mailbox may be the sender's.
        Some((1, 1..=6 | 10) | (2, 1..=4)) => came_to_rcpt,
        Some((3, 4) | (6, _)) => true,
        _ => false,
    };
    is_own && !has_any(reply, &["limit", "too many", "too much", "sender", "suspend", "block"])
}

fn names_size(reply: &Reply) -> bool {
    has_any(reply, &["size", "too large", "too big", "too long"])
}

/// Whether the words say that the recipient does not exist, is disabled, or has no room.
fn names_missing_user(reply: &Reply) -> bool {
    // Postfix begins each refusal of `RCPT` so, whatever the cause.
    let text = plain_text(reply).replace("recipient address rejected", "");
    let has = |phrases: &[&str]| phrases.iter().any(|phrase| text.contains(phrase));
    has(&["user", "recipient", "mailbox", "address"])
        && has(&[
            "unknown",
            "not known",
            "no such",
            "no mailbox",
            "not exist",
            "n't exist",
            "not found",
            "not our",
            "not in ",
            "no longer",
            "invalid",
            "not a valid",
            "unrouteable",
            "unavailable",
            "disabled",
            "deactivated",
            "inactive",
            "mailbox full",
            "is full",
        ])
        && !has(&[
            "sender",
            "from address",
            "client",
            "your ",
            "account",
            "auth",
            "login",
            "password",
            "ip address",
            "helo",
        ])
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

fn has_any(reply: &Reply, phrases: &[&str]) -> bool {
    let text = plain_text(reply);
    phrases.iter().any(|phrase| text.contains(phrase))
}

/// The text in lower case. Addresses and links are left out, because they can have any word.
fn plain_text(reply: &Reply) -> String {
    let text = reply.text().to_ascii_lowercase();
    text.split_whitespace().filter(|word| !word.contains(['@', '/'])).collect::<Vec<_>>().join(" ")
}

/// A reply without what differs from one message to the next: addresses, ids and times.
pub(super) fn words(reply: &Reply) -> String {
    let text = reply.text();
    let is_constant = |word: &&str| !word.contains(|c: char| c.is_ascii_digit() || "@<[=".contains(c));
    let words: Vec<&str> = text.split_whitespace().filter(is_constant).take(WORDS_COMPARED).collect();
    format!("{} {:?} {}", reply.code.0, reply.enhanced, words.join(" "))
}
