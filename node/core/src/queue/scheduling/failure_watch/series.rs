//! Counts the messages in a row that get the same refusal. One or two are taken for bad messages, more for a block.

use posthouse_smtp::mail::Reply;

use super::{Answered, MailScope};

/// Words of a reply that are compared. Ids and links mostly come later.
const WORDS_COMPARED: usize = 6;
/// Messages in a row that make a block. The messages before the last one fail, and are kept.
const IN_A_ROW: usize = 3;
/// Different refusals that are told apart on one route.
const SERIES_MAX: usize = 16;
/// How long a refusal is remembered while other mail is accepted.
const REMEMBERED_MS: i64 = 3_600_000;

#[derive(Debug, Default)]
pub(super) struct AllSeries(Vec<Series>);

/// Refusals in the same words, during which no message of their scope was accepted.
#[derive(Debug)]
struct Series {
    /// `host:port`.
    next_hop: String,
    words: String,
    scope: MailScope,
    messages: usize,
    since_ms: i64,
    refused_ms: i64,
    /// Each refusal came to `RCPT`.
    is_about_recipient: bool,
    /// The last accepted message outside the scope. It shows that the route is not blocked.
    other_accepted: Option<MailScope>,
    /// Another smart host takes its mail, so that no message waits although the block lasts.
    is_bypassed: bool,
}

impl AllSeries {
    /// Counts a refusal. Returns whether it makes a block of its series.
    pub(super) fn count(&mut self, message: &Answered<'_>, words: &str, is_about_recipient: bool, now_ms: i64) -> bool {
        let is_old = |series: &Series| now_ms.saturating_sub(series.refused_ms) >= REMEMBERED_MS;
        self.0.retain(|series| series.other_accepted.is_none() || !is_old(series));

        let place = self.0.iter().position(|series| series.may_cover(message) && series.words == words);
        let known = place.map(|place| self.0.remove(place));
        let mut series = known.unwrap_or_else(|| Series::new(message, words, now_ms));
        let was_block = series.is_block();
        series.scope = series.scope.with(&message.scope);
        series.messages += 1;
        series.refused_ms = now_ms;
        series.is_about_recipient &= is_about_recipient;
        let begins_block = series.is_block() && !was_block;

        if self.0.len() == SERIES_MAX {
            let least = self.0.iter().position(|series| !series.is_block());
            self.0.remove(least.unwrap_or(0));
        }
        self.0.push(series);
        begins_block
    }

    /// Whether a block may concern this message. While a block lasts, other words belong to it too.
    pub(super) fn is_blocked(&self, message: &Answered<'_>) -> bool {
        self.0.iter().any(|series| series.is_block() && series.may_cover(message))
    }

    /// The next hop has accepted a message. Returns whether that ends a block.
    pub(super) fn accepted(&mut self, message: &Answered<'_>) -> bool {
        let mut ends_block = false;
        self.0.retain_mut(|series| {
            if series.next_hop != message.next_hop {
                series.is_bypassed |= series.is_block() && series.scope.contains_kind(&message.scope);
                return true;
            }
            // A message that was under way when the block began says nothing about its end.
            if series.is_block() && message.began_ms < series.since_ms {
                return true;
            }
            let is_over = series.scope.contains_kind(&message.scope);
            ends_block |= is_over && series.is_block();
            series.other_accepted = Some(message.scope.clone());
            !is_over
        });
        ends_block
    }

    /// Forgets the blocks, when no message waits for them any more.
    pub(super) fn forget_blocks(&mut self) {
        self.0.retain(|series| !series.is_block() || series.is_bypassed);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Series {
    fn new(message: &Answered<'_>, words: &str, now_ms: i64) -> Self {
        Self {
            next_hop: message.next_hop.to_owned(),
            words: words.to_owned(),
            scope: message.scope.clone(),
            messages: 0,
            since_ms: now_ms,
            refused_ms: now_ms,
            is_about_recipient: true,
            other_accepted: None,
            is_bypassed: false,
        }
    }

    /// Messages to one and the same recipient make no block.
    fn is_block(&self) -> bool {
        self.messages >= IN_A_ROW && !(self.is_about_recipient && self.scope.has_same_recipients())
    }

    fn may_cover(&self, message: &Answered<'_>) -> bool {
        let is_refuted = |other: &MailScope| self.scope.with(&message.scope).contains_kind(other);
        self.next_hop == message.next_hop && !self.other_accepted.as_ref().is_some_and(is_refuted)
    }
}

/// A reply without what differs from one message to the next: addresses, ids and times.
pub(super) fn words(reply: &Reply) -> String {
    let text = reply.text();
    let is_constant = |word: &&str| !word.contains(|c: char| c.is_ascii_digit() || "@<[=".contains(c));
    let words: Vec<&str> = text.split_whitespace().filter(is_constant).take(WORDS_COMPARED).collect();
    format!("{} {:?} {}", reply.code.0, reply.enhanced, words.join(" "))
}
