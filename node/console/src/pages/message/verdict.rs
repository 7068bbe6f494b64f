//! What became of a message, in sentences that follow from the last event of each recipient.

use std::collections::BTreeMap;

use posthouse_client::messages::event_reply;
use posthouse_client::words::Tone;
use posthouse_proto::v1::{QueueShowReply, TraceEvent, TracedMessage};
use posthouse_proto::words::MessageEvent::{self, Deferred, Deleted, Delivered, Expired, Failed, Resent};
use posthouse_proto::words::MessageStatus;
use posthouse_smtp::mail::HopName;

use crate::ui::text::{count, moment, sentence};

/// The state of a failed message whose recipients have all got a new message.
const SENT_AGAIN: &str = "sent again";
const OUTCOME_UNKNOWN: &str = "outcome unknown";
/// Recipients that are named for one kind of end.
const NAMED_MAX: usize = 3;

pub(in crate::pages) fn state(message: &TracedMessage) -> (Tone, &'static str) {
    match message.status() {
        MessageStatus::Delivered => (Tone::Good, "delivered"),
        MessageStatus::Queued | MessageStatus::Deferred if !message.held_by.is_empty() => (Tone::Warning, "held"),
        MessageStatus::Queued => (Tone::Warning, "queued"),
        MessageStatus::Deferred => (Tone::Warning, "deferred"),
        MessageStatus::Unknown => (Tone::Warning, OUTCOME_UNKNOWN),
        MessageStatus::Discarded => (Tone::Warning, "discarded"),
        MessageStatus::Deleted => (Tone::Bad, "deleted"),
        _ if !message.kept && message.events.iter().any(|event| event.event() == Resent) => (Tone::Warning, SENT_AGAIN),
        MessageStatus::Partial => (Tone::Bad, "partly failed"),
        _ => (Tone::Bad, "failed"),
    }
}

/// For each recipient that is done with, the event that has ended it. A deletion of the whole message has no recipient.
struct Ends<'a>(BTreeMap<&'a str, &'a TraceEvent>);

impl<'a> Ends<'a> {
    fn of(message: &'a TracedMessage) -> Self {
        let ends =
            message.events.iter().filter(|event| matches!(event.event(), Delivered | Failed | Expired | Deleted));
        Self(ends.map(|event| (event.recipient.as_str(), event)).collect())
    }

    fn by(&self, kinds: &[MessageEvent]) -> Vec<&'a TraceEvent> {
        self.0.values().copied().filter(|event| kinds.contains(&event.event())).collect()
    }

    /// A sentence for each cause of a failure or a deletion.
    fn losses(&self) -> Vec<String> {
        let mut by_cause = BTreeMap::<(bool, String), Vec<&str>>::new();
        for event in self.by(&[Failed, Expired, Deleted]) {
            by_cause.entry((event.event() == Deleted, evidence(event))).or_default().push(&event.recipient);
        }
        let words = |((is_deleted, cause), names): (&(bool, String), &Vec<&str>)| {
            let what = if *is_deleted { "It was deleted" } else { "It failed" };
            let whom = match names.split_at_checked(NAMED_MAX) {
                _ if *names == [""] => String::new(),
                None | Some((_, [])) => format!(" for {}", names.join(", ")),
                Some((named, more)) => format!(" for {} and {} more", named.join(", "), more.len()),
            };
            sentence(&format!("{what}{whom}: {cause}"))
        };
        let mut sentences = Vec::from_iter(by_cause.iter().take(NAMED_MAX).map(words));
        if by_cause.len() > NAMED_MAX {
            sentences.push("The timeline has further causes.".to_owned());
        }
        sentences
    }
}

pub(super) fn failed_recipients(message: &TracedMessage) -> Vec<String> {
    Ends::of(message).by(&[Failed, Expired]).iter().map(|event| event.recipient.clone()).collect()
}

/// The tone, the answer and its evidence. "Delivered" means that the next hop accepted it, so that server is named.
pub(super) fn verdict(message: &TracedMessage, queued: &QueueShowReply) -> (Tone, String, String) {
    let last = |kind| message.events.iter().rfind(|event| event.event() == kind).cloned().unwrap_or_default();
    let ends = Ends::of(message);
    let (delivered, losses) = (ends.by(&[Delivered]).len(), ends.losses().join(" "));
    let some = match delivered {
        0 => "Not delivered".to_owned(),
        _ => format!("Delivered to {delivered} of {}", count(message.recipients.len() as u64, "recipient")),
    };
    let (tone, word) = state(message);
    match word {
        OUTCOME_UNKNOWN => {
            let more = "No queue has the message, and no record has its end. Ask the recipient.";
            (tone, "The outcome is unknown.".to_owned(), more.to_owned())
        }
        "discarded" => (tone, "Not delivered. An alias discards mail to this address.".to_owned(), String::new()),
        SENT_AGAIN => {
            let more = sentence(&format!("sent {}", last(Resent).detail));
            (tone, "It failed, and was sent again as a new message.".to_owned(), format!("{more} {losses}"))
        }
        "delivered" if losses.is_empty() => {
            let whom = match message.recipients.as_slice() {
                [only] => only.clone(),
                all => format!("all {} recipients", all.len()),
            };
            let TraceEvent { next_hop, time, .. } = last(Delivered);
            let advice = "If it is not in the mailbox, look in the junk folder, or ask there.";
            let more = format!("{} accepted it at {}. {advice}", host(&next_hop), moment(&time));
            (tone, format!("Delivered to {whom}."), more)
        }
        "queued" | "deferred" | "held" => {
            let error = queued.message.as_ref().map_or_else(|| last(Deferred).reply, |own| own.last_error.clone());
            let cause = match error.as_str() {
                _ if !queued.held_by.is_empty() => format!("It is held: {}", sentence(&holder(&queued.held_by))),
                _ if word == "held" => format!("It is held: {}", sentence(&message.held_by)),
                "" => "It waits for its turn.".to_owned(),
                error => format!("Posthouse tries again by itself. The last attempt ended with: {error}"),
            };
            if !losses.is_empty() {
                let first = format!("{some}. Some recipients will not get it, and it waits for the others.");
                return (Tone::Bad, first, format!("{losses} {cause}"));
            }
            let yet = if delivered == 0 { " yet" } else { "" };
            (tone, format!("{some}{yet}. There is no need to send it again."), cause)
        }
        "delivered" | "deleted" if delivered >= message.recipients.len() => {
            (Tone::Warning, format!("{some}. An administrator deleted it too late."), losses)
        }
        "deleted" => (tone, format!("{some}. An administrator deleted it."), losses),
        _ => {
            let kept = match (message.kept, last(Resent).made_id.is_empty()) {
                (false, _) => "",
                (true, true) => " It is kept, and can be sent again from here.",
                (true, false) => " For some recipients it was sent again. It is kept for the others.",
            };
            (Tone::Bad, format!("{some}.{kept}"), losses)
        }
    }
}

/// Who holds a message. The service writes the end of a rule in RFC 3339.
fn holder(held_by: &str) -> String {
    let word = |word: &str| match word.trim_end_matches([':', ',']) {
        time if time.parse::<jiff::Timestamp>().is_ok() => word.replace(time, &moment(time)),
        _ => word.to_owned(),
    };
    held_by.split(' ').map(word).collect::<Vec<_>>().join(" ")
}

/// `mail.corp.example:25 [192.0.2.7]` without port and address.
fn host(next_hop: &str) -> &str {
    let named = HopName::parse(next_hop).host_and_port;
    if named.is_empty() { "The next hop" } else { named.strip_suffix(":25").unwrap_or(named) }
}

/// The server and its reply, or what else an event has.
pub(super) fn evidence(event: &TraceEvent) -> String {
    match (event.reply.as_str(), event.next_hop.as_str()) {
        ("", _) => event.detail.clone(),
        (reply, "") => reply.to_owned(),
        (reply, hop) => event_reply(host(hop), reply),
    }
}
