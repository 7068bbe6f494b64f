//! One message: what became of it in a sentence, and its timeline over all nodes.

mod verdict;

use maud::{Html, html};
use posthouse_client::devices::refusal_in_words;
use posthouse_client::messages::sender;
use posthouse_client::time_zone;
use posthouse_client::words::{Tone, size};
use posthouse_proto::rpc;
use posthouse_proto::v1::{self, QueueShowReply, Refusal, TraceEvent, TracedMessage};
use posthouse_proto::words::{MessageEvent, MessageStatus, QueueState};

pub(super) use self::verdict::state;
use self::verdict::{evidence, verdict};
use crate::failure::Failure;
use crate::params::url;
use crate::ui::command::Command;
use crate::ui::parts::{answer, begin, changes, mark, record_gaps};
use crate::ui::text::{capital, cut, distance, local, moment, sentence, subject, text, when};
use crate::visit::Visit;

/// Longer than tracking is kept.
const EVER_SECS: u64 = 10 * 365 * 24 * 3600;
/// Lines of a timeline. A message may have thousands of recipients.
const LINES_MAX: usize = 200;

/// Whether the cluster has written this message itself, to report a failure.
pub(super) fn is_report(message: &TracedMessage) -> bool {
    message.connector == "dsn"
}

pub(super) fn title(message: &TracedMessage) -> String {
    Some(subject(&message.subject))
        .filter(|subject| !subject.is_empty())
        .unwrap_or_else(|| format!("Message {}", message.id))
}

/// The page that explains a refusal.
pub(super) fn refusal_address(refusal: &Refusal) -> String {
    url("/devices", &[("address", &refusal.client_ip), ("session", &refusal.session_id)])
}

async fn trace(visit: &Visit, id: &str) -> Result<v1::MessageTraceReply, Failure> {
    let letters = Some(v1::LetterFilter { id: id.to_owned(), ..Default::default() });
    let request = v1::MessageTraceRequest { letters, since_secs: EVER_SECS, limit: 1, ..Default::default() };
    visit.ask(rpc::MessageTrace, &request).await
}

pub(crate) async fn failed_recipients(visit: &Visit, id: &str) -> Result<Vec<String>, Failure> {
    Ok(trace(visit, id).await?.messages.first().map(verdict::failed_recipients).unwrap_or_default())
}

/// The title and the card of the message `id`.
pub(super) async fn detail(visit: &Visit, id: &str) -> Result<(String, Html), Failure> {
    let (traced, queued) = tokio::try_join!(
        trace(visit, id),
        visit.ask(rpc::QueueShow, &v1::QueueShowRequest { id: id.to_owned(), ..Default::default() }),
    )?;
    let missing = record_gaps(&traced.gaps, &traced.unreachable, "The message may have been delivered.");
    let Some(message) = traced.messages.first() else {
        let cause = "The id is wrong, or the records lack the message.";
        let card = html! { article.card.detail #message { div { h2 { "Message " (text(id)) } (missing) (answer(Tone::Warning, "This id was not found.", cause)) } } };
        return Ok((format!("Message {id}"), card));
    };
    let title = title(message);
    let (tone, first, more) = verdict(message, &queued);
    let lines = timeline(message, &queued);
    let of_id = [("id", message.id.as_str())];
    let to_review = [of_id[0], ("step", "review")];
    let with_verb = |verb| [("verb", verb), ("id", message.id.as_str())];
    let [hold, release, bounce, delete] = ["hold", "release", "bounce", "delete"].map(with_verb);
    // The queue may have answered just before the message failed.
    let is_queued = queued.found && (message.status().is_waiting() || !message.kept);
    let mut possible = match (is_queued, queued.held_by.is_empty()) {
        (true, true) => {
            vec![begin("Retry now", "/change/retry-message", &of_id), begin("Hold", "/change/queue", &hold)]
        }
        (true, false) => vec![begin("Release", "/change/queue", &release)],
        (false, _) if message.kept => vec![
            begin("Send again", "/change/resend", &to_review),
            begin("Send to another address", "/change/resend", &of_id),
        ],
        (false, _) => Vec::new(),
    };
    if is_queued {
        // RFC 5321 §6.1: no report is sent to the null reverse-path.
        if !matches!(message.sender.as_str(), "" | "<>") {
            possible.push(begin("Return to the sender", "/change/queue", &bounce));
        }
        possible.push(begin("Delete", "/change/queue", &delete));
    }
    let card = html! {
        article.card.detail #message {
            div {
                div.row {
                    h2 { (text(&title)) }
                    div.row.end {
                        button type="button" data-copy=(for_ticket(visit, message, &format!("{first} {more}"), &lines)) hidden { "Copy for the ticket" }
                        (changes(visit, "", &possible))
                    }
                }
                @if message.status().is_waiting() || message.status() == MessageStatus::Unknown { (missing) }
                (answer(tone, &first, &more))
                dl.facts {
                    div { dt { "From" } dd { (text(sender(&message.sender))) } }
                    div { dt { "To" } dd { (text(&message.recipients.join(", "))) } }
                    div { dt { "Device" } dd {
                        @if is_report(message) { "None: a report of Posthouse" }
                        @else { a href=(url("/devices", &[("address", &message.client_ip)])) { (message.client_ip) } " " (text(&message.helo)) }
                    } }
                    div { dt { "Received" } dd { (when(&message.received_at)) } }
                    div { dt { "Size" } dd { (size(message.size)) } }
                    div { dt { "Id" } dd { (message.id) } }
                }
            }
            div {
                h3.unseen { "Timeline" }
                ol.timeline { @for line in lines.iter().take(LINES_MAX) { (line.render(&message.received_at)) } }
                @if lines.len() > LINES_MAX { p.muted.small { "The command shows all " (lines.len()) " events." } }
                (Command::new("message show").argument(&message.id))
            }
        }
    };
    Ok((title, card))
}

/// The card of a search whose newest result is a refusal.
pub(super) fn refused(refusal: &Refusal) -> Html {
    let more = format!(
        "{} It has to be sent again after that is mended.",
        sentence(&format!("{}: {}", refusal.client_ip, refusal_in_words(refusal)))
    );
    html! {
        article.card.detail #message { div {
            div.row {
                h2 { "Refused at " (when(&refusal.time)) }
                a.button.end href=(refusal_address(refusal)) { "See why" }
            }
            (answer(Tone::Bad, "Posthouse did not accept this message.", &more))
            dl.facts {
                @for (name, value) in [("From", &refusal.sender), ("To", &refusal.recipient), ("The device got", &refusal.reply)] {
                    @if !value.is_empty() { div { dt { (name) } dd { (text(value)) } } }
                }
            }
        } }
    }
}

/// A line of the timeline.
#[derive(Debug, Default)]
struct Line {
    time: String,
    node: String,
    tone: Option<Tone>,
    symbol: &'static str,
    title: String,
    detail: String,
    /// The detail is what a server said.
    is_reply: bool,
    /// The report or the new message that the event has made.
    made_id: String,
    /// Further attempts with the same result, and the time of the last.
    repeats: Option<(u64, String)>,
}

impl Line {
    fn of(event: &TraceEvent, message: &TracedMessage) -> Self {
        let whom = |word: &str| {
            if event.recipient.is_empty() { String::new() } else { format!(" {word} {}", event.recipient) }
        };
        let (tone, symbol, title) = match event.event() {
            MessageEvent::Accepted => (None, "in", "Accepted".to_owned()),
            MessageEvent::Delivered => (Some(Tone::Good), "ok", format!("Delivered{}", whom("to"))),
            MessageEvent::Deferred => (Some(Tone::Warning), "clock", format!("Deferred{}", whom("for"))),
            MessageEvent::Failed | MessageEvent::Expired | MessageEvent::Deleted | MessageEvent::Quarantined => {
                (Some(Tone::Bad), "no", format!("{}{}", capital(&event.event), whom("for")))
            }
            MessageEvent::TakenOver => (None, "swap", format!("Node {} took it over", event.node)),
            MessageEvent::Dsn => (None, "mail", "A report was sent".to_owned()),
            MessageEvent::Resent => (None, "out", "Sent again".to_owned()),
            _ => (None, "dash", capital(&event.event.replace('_', " "))),
        };
        let ways =
            [("through", &message.front), ("by connector", &message.connector), ("with the login", &message.user)];
        let ways = ways.iter().filter(|(_, name)| !name.is_empty()).map(|(word, name)| format!("{word} {name}"));
        let detail = if event.event() == MessageEvent::Accepted {
            capital(&ways.collect::<Vec<_>>().join(", "))
        } else {
            evidence(event)
        };
        Self {
            time: event.time.clone(),
            node: event.node.clone(),
            tone,
            symbol,
            title,
            detail,
            is_reply: !event.reply.is_empty(),
            made_id: event.made_id.clone(),
            repeats: None,
        }
    }

    fn repeats(&self) -> String {
        self.repeats
            .as_ref()
            .map(|(more, last)| format!(": {} attempts, the last at {}", more + 1, moment(last)))
            .unwrap_or_default()
    }

    fn render(&self, received_at: &str) -> Html {
        let is_first_day = local(&self.time, "%F") == local(received_at, "%F");
        html! { li {
            time datetime=(self.time) { (local(&self.time, if is_first_day { "%T" } else { "%b %-d %H:%M" })) }
            (mark(self.tone, self.symbol))
            div {
                strong { (text(&self.title)) (self.repeats()) }
                @if self.is_reply { samp { (text(&self.detail)) } } @else { p.small { (text(&self.detail)) } }
                @if !self.made_id.is_empty() { p.small { a href=(url("/messages", &[("id", &self.made_id)])) { "Open that message" } } }
            }
            span.badge { (self.node) }
        } }
    }
}

/// The events of a message, for a narrow card.
pub(super) fn short_timeline(message: &TracedMessage) -> Html {
    html! { ol.timeline.short { @for line in timeline(message, &QueueShowReply::default()).iter().take(LINES_MAX) { li {
        (mark(line.tone, line.symbol))
        div { strong { (text(&line.title)) (line.repeats()) } p { "On " (line.node) ". " (text(&line.detail)) } }
        time datetime=(line.time) { (local(&line.time, "%T")) }
    } } } }
}

/// The events, with equal attempts of a node as one line, and the next attempt.
fn timeline(message: &TracedMessage, queued: &QueueShowReply) -> Vec<Line> {
    let mut lines: Vec<Line> = Vec::new();
    for event in message.events.iter().filter(|event| event.event() != MessageEvent::Attempt) {
        let line = Line::of(event, message);
        let before = lines
            .iter_mut()
            .rev()
            .take(LINES_MAX)
            .find(|before| event.event() == MessageEvent::Deferred && before.title == line.title);
        match before.filter(|before| (&before.node, &before.detail) == (&line.node, &line.detail)) {
            Some(same) => same.repeats = Some((same.repeats.as_ref().map_or(1, |(more, _)| more + 1), line.time)),
            None => lines.push(line),
        }
    }
    if let Some(next) = queued.message.as_ref().filter(|next| next.state() == QueueState::Retry) {
        let (time, node, title) = (
            next.next_attempt_at.clone(),
            next.node.clone(),
            format!("Next attempt, in {}", distance(&next.next_attempt_at)),
        );
        lines.push(Line { time, node, symbol: "dash", title, ..Line::default() });
    }
    lines
}

fn for_ticket(visit: &Visit, message: &TracedMessage, verdict: &str, lines: &[Line]) -> String {
    let mut all = vec![
        format!("Message {} from {} to {}", message.id, sender(&message.sender), message.recipients.join(", ")),
        verdict.to_owned(),
        format!("Times in {}:", time_zone::name()),
    ];
    all.extend(
        lines
            .iter()
            .take(LINES_MAX)
            .map(|line| format!("{}  {}{}  {}", local(&line.time, "%F %T"), line.title, line.repeats(), line.detail)),
    );
    all.push(format!("{}{}", visit.origin, url("/messages", &[("id", &message.id)])));
    all.iter().map(|line| cut(line.trim_end(), 600)).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_attempts_of_a_node_are_one_line() {
        let events = [
            ("deferred", "n1", "a", "451 x"),
            ("attempt", "n1", "", ""),
            ("deferred", "n1", "b", "451 x"),
            ("deferred", "n1", "a", "451 x"),
            ("deferred", "n1", "a", "451 x"),
            ("deferred", "n1", "a", "452 y"),
            ("taken_over", "n2", "", ""),
            ("deferred", "n2", "a", "452 y"),
        ];
        let events = events.map(|(event, node, recipient, reply)| TraceEvent {
            event: event.to_owned(),
            node: node.to_owned(),
            recipient: recipient.to_owned(),
            reply: reply.to_owned(),
            ..TraceEvent::default()
        });
        let lines =
            timeline(&TracedMessage { events: events.to_vec(), ..Default::default() }, &QueueShowReply::default());
        let attempts: Vec<u64> =
            lines.iter().map(|line| line.repeats.as_ref().map_or(1, |(more, _)| more + 1)).collect();
        assert_eq!(attempts, [3, 1, 1, 1, 1], "{lines:?}");
    }
}
