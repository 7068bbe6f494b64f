//! Why an attempt failed, as one line of text. Records and tracking store this line, and nodes send it to each other.
//! Only this module writes and reads its structure and the causes that have a variant.
//!
//! ```text
//! line    = cause | next-hop ": " cause *( "; " next-hop ": " cause )
//! cause   = code " " text | our words
//! ```
//!
//! A next hop's text cannot pose as ours: it always follows its reply code or our own words, and the writer changes
//! whatever in it reads as a further next hop. Version 0.1.0 put a code before its own words too, so those are read as
//! a reply. When words change here, the reader must still know the released ones; a test has them.

use std::fmt;

use super::Phase;
use crate::mail::{HopName, Reply, ReplyCode};

/// The stored line about a failed attempt.
#[derive(Clone, Copy, Debug)]
pub struct FailedAttempt<'a>(pub &'a str);

/// What went wrong with one next hop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HopFailure<'a> {
    /// Named if no connection could be used, or the refusal was not about the message.
    pub next_hop: Option<HopName<'a>>,
    pub cause: Cause<'a>,
}

/// Why a next hop does not have a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause<'a> {
    /// A reply of the next hop, or a permanent error of ours. `text` begins with the enhanced code, if there is one.
    Reply { code: ReplyCode, text: &'a str },
    /// The connection was lost. `may_have_it`: after the end of mail data, so the next attempt may be a duplicate.
    Lost { phase: Phase, why: &'a str, may_have_it: bool },
    /// The next hop did not answer in time.
    TimedOut { phase: Phase, may_have_it: bool },
    /// The next hop sent something that is no reply.
    NotSmtp { phase: Phase, error: &'a str },
    /// No route covers the recipient's domain.
    NoRoute { domain: &'a str },
    /// The smart host gives the same refusal to several messages, or names a sending limit. `details` has its reply.
    RefusesSeveral { details: &'a str },
    /// There was no attempt, because the node has no delivery lease.
    AwaitsQuorum,
    /// Words of ours on which nothing depends.
    Other(&'a str),
}

/// The reason for [`Cause::RefusesSeveral`], for [`FailedAttempt::write_refusal`].
pub const REFUSES_SEVERAL: &str = "it refuses such messages for now";
/// The same in version 0.3.0.
const REFUSES_ALL: &str = "it refuses every message";

const LOST: &str = "connection lost during ";
const TIMED_OUT: &str = "timed out waiting for ";
const MAY_HAVE_IT: &str = " (possible duplicate)";
const NOT_SMTP: &str = "next hop does not speak SMTP: ";
const INSTEAD_OF: &str = " instead of ";
const NO_ROUTE: &str = "no route for domain ";
/// The words for each fault of a certificate begin like this.
const CERTIFICATE_REFUSED: &str = "TLS handshake failed: its certificate ";
/// The reply of the smart host follows these words.
pub(super) const LOGIN_REFUSED: &str = "the smart host refused our login: ";
pub(super) const TOKEN_REFUSED: &str = "the smart host refused our access token: ";
const AWAITS_QUORUM: &str = "waits for the quorum";
/// Between two next hops, and between a reason and its details.
const SEPARATOR: &str = "; ";
/// Characters for each next hop of a list, so that the first leaves room for others.
const LISTED_CHARS_MAX: usize = 200;

impl<'a> FailedAttempt<'a> {
    /// The line for one next hop that could not be used.
    #[must_use]
    pub fn write_one(next_hop: &str, reply: &Reply) -> String {
        format!("{next_hop}: {}", without_further_hops(&reply.reason()))
    }

    /// The line for next hops of which none could be used.
    #[must_use]
    pub fn write_list(tried: impl IntoIterator<Item = (&'a str, &'a Reply)>) -> String {
        let listed = |(next_hop, reply)| Self::write_one(next_hop, reply).chars().take(LISTED_CHARS_MAX).collect();
        tried.into_iter().map(listed).collect::<Vec<String>>().join(SEPARATOR)
    }

    /// A `line` with advice for the administrator after it.
    #[must_use]
    pub fn write_advice(line: &str, advice: &str) -> String {
        format!("{line}{SEPARATOR}{advice}")
    }

    /// The line for a refusal that is not about the message: what it means, and then the reply or the next step.
    #[must_use]
    pub fn write_refusal(next_hop: &str, reason: &str, details: &str) -> String {
        format!("{next_hop}: {reason}{SEPARATOR}{}", without_further_hops(details))
    }

    /// The line for a next hop that has not answered yet. `step` is what the connection waits for.
    #[must_use]
    pub fn write_hang(next_hop: &str, step: &str) -> String {
        format!("{next_hop}: it hangs at {step}")
    }

    /// Each next hop that was tried, in order. At least one item.
    pub fn hops(self) -> impl Iterator<Item = HopFailure<'a>> {
        std::iter::successors(Some(split_first(self.0)), |&(_, rest)| rest.map(split_first)).map(|(hop, _)| hop)
    }

    /// The first next hop that was tried.
    #[must_use]
    pub fn first(self) -> HopFailure<'a> {
        split_first(self.0).0
    }

    /// Whether the next hop ended a transaction with `421` (RFC 5321 §3.8).
    #[must_use]
    pub fn was_cut_off(self) -> bool {
        split_code(self.0).is_some_and(|(code, _)| code.0 == 421)
    }

    /// Whether we refused the certificate of a next hop.
    #[must_use]
    pub fn refused_a_certificate(self) -> bool {
        self.hops().any(|hop| matches!(hop.cause, Cause::Other(words) if words.starts_with(CERTIFICATE_REFUSED)))
    }

    /// The code with which a next hop refused our password or access token.
    #[must_use]
    pub fn login_refusal(self) -> Option<ReplyCode> {
        self.hops().find_map(|hop| {
            let Cause::Other(words) = hop.cause else { return None };
            let reply = words.strip_prefix(LOGIN_REFUSED).or_else(|| words.strip_prefix(TOKEN_REFUSED))?;
            split_code(reply).map(|(code, _)| code)
        })
    }

    /// Whether the next hop got the end of mail data, and gave no reply that could be read.
    #[must_use]
    pub fn may_have_it(self) -> bool {
        match self.first().cause {
            Cause::Lost { may_have_it, .. } | Cause::TimedOut { may_have_it, .. } => may_have_it,
            _ => true,
        }
    }

    /// Whether a next hop did not answer in time.
    #[must_use]
    pub fn has_timed_out(self) -> bool {
        !self.0.is_empty() && self.hops().any(|hop| matches!(hop.cause, Cause::TimedOut { .. }))
    }

    /// Whether the connection broke, went silent or was garbled in `phase`.
    #[must_use]
    pub fn is_lost_in(self, phase: Phase) -> bool {
        // Nearly always there was no attempt yet.
        !self.0.is_empty()
            && matches!(
                self.first().cause,
                Cause::Lost { phase: at, .. } | Cause::TimedOut { phase: at, .. } | Cause::NotSmtp { phase: at, .. }
                    if at == phase
            )
    }
}

impl<'a> Cause<'a> {
    fn parse(text: &'a str) -> Self {
        match split_code(text) {
            Some((code, text)) => Self::Reply { code, text },
            None => Self::parse_own(text).unwrap_or(Self::Other(text)),
        }
    }

    fn parse_own(text: &'a str) -> Option<Self> {
        let phase = |words: &str| Phase::ALL.into_iter().find(|phase| phase.as_str() == words);
        let (certain, may_have_it) = text.strip_suffix(MAY_HAVE_IT).map_or((text, false), |rest| (rest, true));
        if let Some(rest) = certain.strip_prefix(LOST) {
            let (words, why) = rest.split_once(": ")?;
            Some(Self::Lost { phase: phase(words)?, why, may_have_it })
        } else if let Some(words) = certain.strip_prefix(TIMED_OUT) {
            Some(Self::TimedOut { phase: phase(words)?, may_have_it })
        } else if let Some(rest) = text.strip_prefix(NOT_SMTP) {
            let (error, words) = rest.split_once(INSTEAD_OF)?;
            Some(Self::NotSmtp { phase: phase(words)?, error })
        } else if let Some(domain) = text.strip_prefix(NO_ROUTE) {
            Some(Self::NoRoute { domain })
        } else if let Some(rest) = text.strip_prefix(REFUSES_SEVERAL).or_else(|| text.strip_prefix(REFUSES_ALL)) {
            Some(Self::RefusesSeveral { details: rest.strip_prefix(SEPARATOR)? })
        } else {
            (text == AWAITS_QUORUM).then_some(Self::AwaitsQuorum)
        }
    }

    /// A reply without its codes, or our words without their details. Words are separated by single spaces.
    #[must_use]
    pub fn summary(self) -> String {
        let text = self.to_string();
        let text = match self {
            Self::Reply { .. } => text.as_str(),
            _ => text.split(SEPARATOR).next().unwrap_or_default(),
        };
        let is_code = |word: &&str| word.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
        text.split_whitespace().skip_while(is_code).collect::<Vec<_>>().join(" ")
    }
}

impl fmt::Display for Cause<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let doubt = |may_have_it: bool| if may_have_it { MAY_HAVE_IT } else { "" };
        match *self {
            Self::Reply { code, text } => write!(f, "{} {text}", code.0),
            Self::Lost { phase, why, may_have_it } => {
                write!(f, "{LOST}{}: {why}{}", phase.as_str(), doubt(may_have_it))
            }
            Self::TimedOut { phase, may_have_it } => write!(f, "{TIMED_OUT}{}{}", phase.as_str(), doubt(may_have_it)),
            Self::NotSmtp { phase, error } => write!(f, "{NOT_SMTP}{error}{INSTEAD_OF}{}", phase.as_str()),
            Self::NoRoute { domain } => write!(f, "{NO_ROUTE}{domain}"),
            Self::RefusesSeveral { details } => write!(f, "{REFUSES_SEVERAL}{SEPARATOR}{details}"),
            Self::AwaitsQuorum => f.write_str(AWAITS_QUORUM),
            Self::Other(words) => f.write_str(words),
        }
    }
}

impl fmt::Display for HopFailure<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.next_hop.map_or(Ok(()), |next_hop| write!(f, "{next_hop}: "))?;
        self.cause.fmt(f)
    }
}

/// The first next hop of a line, and the line from the second one on.
fn split_first(line: &str) -> (HopFailure<'_>, Option<&str>) {
    let Some((next_hop, rest)) = split_hop(line) else {
        return (HopFailure { next_hop: None, cause: Cause::parse(line) }, None);
    };
    let (cause, others) = split_at_further_hop(rest).map_or((rest, None), |(cause, others)| (cause, Some(others)));
    (HopFailure { next_hop: Some(next_hop), cause: Cause::parse(cause) }, others)
}

/// The next hop with which `text` begins, and what follows it.
fn split_hop(text: &str) -> Option<(HopName<'_>, &str)> {
    let (name, rest) = text.split_once(": ")?;
    let name = HopName::parse(name);
    let is_word = |word: &str| !word.contains([' ', ';', ',']);
    // A dot or a port tells a name from a word such as `DANE`. A reply code has neither.
    let is_name = name.host_and_port.contains(['.', ':']) && is_word(name.host_and_port);
    (is_name && name.address.is_none_or(is_word)).then_some((name, rest))
}

fn split_at_further_hop(text: &str) -> Option<(&str, &str)> {
    let mut splits = text.match_indices(SEPARATOR).map(|(at, _)| (&text[..at], &text[at + SEPARATOR.len()..]));
    splits.find(|(_, rest)| split_hop(rest).is_some())
}

/// Puts a comma in place of each separator that a reader would take for the start of a further next hop.
fn without_further_hops(mut text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    while let Some((before, rest)) = split_at_further_hop(text) {
        out.extend([before, ", "]);
        text = rest;
    }
    out + text
}

/// The reply code with which `text` begins, and what follows it.
fn split_code(text: &str) -> Option<(ReplyCode, &str)> {
    let [b'2'..=b'5', b'0'..=b'9', b'0'..=b'9', b' ', ..] = text.as_bytes() else { return None };
    Some((ReplyCode(text[..3].parse().ok()?), &text[4..]))
}
