//! What a next hop means by a refusal, according to one [`table`]. The first digit of a reply often suggests the wrong
//! action: some permanent replies are quotas that end by themselves, and some temporary ones stay until an
//! administrator acts.

mod table;
#[cfg(test)]
mod tests;

use posthouse_policy::route::SendConnector;
use posthouse_smtp::mail::Reply;
use posthouse_smtp::smtp::client::Outcome;
use table::{ROWS, Row, Says};

/// What to do about a refusal that is not about the message itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReplyClass {
    /// Too many connections or messages at the moment: send less at a time.
    SlowDown,
    /// The account may not send as this sender. Providers block accounts that go on trying, so such mail waits.
    Sender,
    /// Several messages in a row got the same permanent reply, which is not known: only these messages wait.
    Repeated,
    /// A quota is used up. It may be that of the account, of a sender, or for some recipients.
    Quota,
    /// The account or a sender is blocked: as for a quota, but an administrator must act.
    Account,
}

/// The meaning of a provider's known reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplyMeaning {
    pub class: ReplyClass,
    /// In a few words, for administrators.
    pub reason: &'static str,
}

/// What the codes and words of a permanent refusal suggest that it is about.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReplySubject {
    /// This very message or recipient: no other attempt can succeed.
    Message,
    /// The account or the sender has sent too much.
    SendingLimit,
    /// The name that the node gives in `EHLO`.
    EhloName,
    /// The address in `MAIL`.
    SenderAddress,
    /// It names the sender or a limit in other words.
    SenderOrLimit,
    /// It asks for another attempt, although its code is permanent.
    Later,
    #[default]
    Unclear,
}

/// The meaning of a refusal by `next_hop`, as tracking names it (`host:port [address]`). `None` unless it is a known
/// reply about our speed, account or sender.
#[must_use]
pub fn reply_meaning(route: &SendConnector, next_hop: &str, reply: &Reply) -> Option<ReplyMeaning> {
    let heard = Heard::new(host_of(next_hop), reply, false);
    let found = ROWS.iter().find_map(|row| match row.says {
        Says::Known(meaning) if heard.matches(row) => Some(meaning),
        _ => None,
    });
    // A recipient's mail server knows no account of ours. What it says about senders is about this message.
    found.filter(|meaning| meaning.class == ReplyClass::SlowDown || !route.mx)
}

/// `None` unless the next hop itself has refused for good.
#[must_use]
pub fn reply_subject(outcome: &Outcome) -> Option<ReplySubject> {
    let Outcome::Failed { reply, is_about_recipient } = outcome else { return None };
    if !reply.is_received {
        return None;
    }
    let heard = Heard::new("", reply, *is_about_recipient);
    let found = ROWS.iter().find_map(|row| match row.says {
        Says::About(subject) if heard.matches(row) => Some(subject),
        _ => None,
    });
    Some(found.unwrap_or_default())
}

/// Whether an outcome is a permanent refusal that could as well have met any other message.
#[must_use]
pub fn may_be_block(outcome: &Outcome) -> bool {
    reply_subject(outcome).is_some_and(|subject| subject != ReplySubject::Message)
}

/// Whether a reply says that the account or the sender has sent too much.
#[must_use]
pub fn is_sending_limit(outcome: &Outcome) -> bool {
    reply_subject(outcome) == Some(ReplySubject::SendingLimit)
}

/// A reply, prepared for the comparison with rows.
struct Heard<'a> {
    host: &'a str,
    reply: &'a Reply,
    came_to_rcpt: bool,
    /// In lower case. Addresses and links are left out, because they can have any word.
    text: String,
}

impl<'a> Heard<'a> {
    fn new(host: &'a str, reply: &'a Reply, came_to_rcpt: bool) -> Self {
        let text = reply.text().to_ascii_lowercase();
        let words: Vec<&str> = text.split_whitespace().filter(|word| !word.contains(['@', '/'])).collect();
        // Postfix begins each refusal of `RCPT` so, whatever the cause.
        let text = words.join(" ").replace("recipient address rejected", "");
        Self { host, reply, came_to_rcpt, text }
    }

    fn matches(&self, row: &Row) -> bool {
        row.code.map_or_else(|| self.reply.code.is_permanent(), |code| code == self.reply.code.0)
            && (self.came_to_rcpt || !row.to_rcpt)
            && (row.hosts.is_empty() || row.hosts.iter().any(|domain| is_within(self.host, domain)))
            && (row.enhanced.is_empty() || self.has_enhanced_code_of(row))
            && (row.words.is_empty() || self.has_any(row.words))
            && (row.also.is_empty() || self.has_any(row.also))
            && !self.has_any(row.unless)
    }

    fn has_enhanced_code_of(&self, row: &Row) -> bool {
        let Some(code) = self.reply.enhanced else { return false };
        row.enhanced.iter().any(|(subject, details)| code.subject == *subject && details.contains(&code.detail))
    }

    fn has_any(&self, phrases: &str) -> bool {
        phrases.split_terminator('|').any(|phrase| self.text.contains(phrase))
    }
}

/// Whether Amazon SES refuses a message for its recipients alone, as it does for an account in its sandbox. Its reply is
/// the same as for a sender, and ends with the addresses that are not verified.
#[must_use]
pub fn names_only_recipients(reply: &Reply, recipients: &[String]) -> bool {
    let text = reply.text().to_ascii_lowercase();
    let Some((_, list)) = text.split_once("identities failed the check") else { return false };
    let mut named = list.split([' ', ',', '<', '>', '\n']).filter(|word| word.contains('@')).peekable();
    named.peek().is_some() && named.all(|one| recipients.iter().any(|recipient| recipient.eq_ignore_ascii_case(one)))
}

/// The host in `host:port [address]`.
#[must_use]
pub fn host_of(next_hop: &str) -> &str {
    next_hop.split(':').next().unwrap_or_default()
}

fn is_within(host: &str, domain: &str) -> bool {
    let start = host.len().checked_sub(domain.len());
    start.is_some_and(|start| {
        host.get(start..).is_some_and(|end| end.eq_ignore_ascii_case(domain))
            && (start == 0 || host[..start].ends_with('.'))
    })
}
