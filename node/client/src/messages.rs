//! Words about messages: senders, recipients and errors of next hops.

use std::collections::BTreeSet;

use posthouse_proto::v1::{LetterFilter, ListRefusalsRequest, QueueRule, RecordGap, RuleHold};
use posthouse_proto::words::GapCause;
use posthouse_smtp::mail::decoded_words;
use posthouse_smtp::smtp::client::FailedAttempt;

use crate::parse::grouped;

pub use posthouse_smtp::mail::HopName;

/// Gaps that get a sentence each.
const GAPS_SHOWN: usize = 5;

/// A sentence for each of the newest gaps, however many pages have named it. `time` shows a time.
pub fn gaps_in_words(gaps: &[RecordGap], time: impl Fn(&str) -> String) -> Vec<String> {
    let gaps: BTreeSet<_> =
        gaps.iter().map(|RecordGap { node, from, to, cause }| (to.is_empty(), to, from, node, cause)).collect();
    let mut words = Vec::new();
    for (_, to, from, node, cause) in gaps.iter().rev().take(GAPS_SHOWN) {
        let period = match (from.as_str(), to.as_str()) {
            ("", "") => String::new(),
            ("", to) => format!(" before {}", time(to)),
            (from, "") => format!(" since {}", time(from)),
            (from, to) if time(from) == time(to) => format!(" of some seconds at {}", time(from)),
            (from, to) => format!(" from {} to {}", time(from), time(to)),
        };
        let cause = match GapCause::of(cause) {
            GapCause::Silent => "it does not answer",
            GapCause::Fetching => "the node that answers has not fetched them yet",
            GapCause::Unwritten => "it could not store them",
            GapCause::Unreadable => "it cannot read its database; ask another node",
            GapCause::Expired => "deleted because of their age",
            GapCause::SizeLimit => "deleted at their size limit",
            GapCause::DiskFull => "deleted to make room for mail",
            _ => &cause.replace('_', " "),
        };
        words.push(format!(
            "{}: records{period} may be missing ({cause})",
            if node.is_empty() { "all nodes" } else { node }
        ));
    }
    if let Some((_, to, ..)) = gaps.iter().rev().nth(GAPS_SHOWN) {
        let until = if to.is_empty() { "now".to_owned() } else { time(to) };
        words.push(format!("further gaps until {until}: {}; -o json lists all", gaps.len() - GAPS_SHOWN));
    }
    words
}

/// Whether another node has what this gap lacks, so that there is no reason to accept the gap.
pub fn is_local_gap(gap: &RecordGap) -> bool {
    matches!(gap.cause(), GapCause::Unreadable | GapCause::Fetching)
}

/// The refusals that a search for messages should find too. `None` if it names no client, session or address, or
/// something that only accepted messages have.
pub fn refusals_like(filter: &LetterFilter) -> Option<ListRefusalsRequest> {
    let LetterFilter { client_ip, session_id, sender, recipient, credential, connector, .. } = filter.clone();
    let is_named = [&client_ip, &session_id, &sender, &recipient].iter().any(|text| !text.is_empty());
    let of_accepted = [&filter.id, &filter.message_id, &filter.subject, &filter.status, &filter.error];
    (is_named && of_accepted.iter().all(|text| text.is_empty())).then(|| ListRefusalsRequest {
        // The id of a session may be of any age.
        since_ms: (!session_id.is_empty()).then_some(0),
        client_ip,
        session_id,
        sender,
        recipient,
        user: credential,
        connector,
        ..ListRefusalsRequest::default()
    })
}

/// Says that a change may be too late for messages that a next hop is getting.
#[must_use]
pub fn under_way(reply: &posthouse_proto::v1::QueueChangeReply) -> Option<String> {
    let number = reply.under_way;
    (number > 0).then(|| format!("it may be too late for {} whose delivery is under way", messages(number)))
}

/// Each rule that holds messages, with words that say so.
pub fn rule_holds(holds: &[RuleHold]) -> impl Iterator<Item = (&QueueRule, String)> {
    holds.iter().filter_map(|hold| {
        let rule = hold.rule.as_ref()?;
        Some((rule, format!("queue rule {} keeps holding {} ({})", rule.id, messages(hold.messages), rule.what)))
    })
}

/// The first recipient and how many more.
pub fn recipients(list: &[String]) -> String {
    match list {
        [] => "-".to_owned(),
        [one] => one.clone(),
        [first, rest @ ..] => format!("{first} +{}", rest.len()),
    }
}

/// A subject as its reader sees it, in one line.
pub fn subject(stored: &str) -> String {
    if !stored.contains("=?") {
        return stored.to_owned();
    }
    // Tracking has only the beginning of a long subject, which may end inside an encoded word.
    let is_cut = |(_, last): &(&str, &str)| last.starts_with('=') && !last.ends_with("?=");
    let text = match stored.rsplit_once("?= ").map(|(whole, last)| (whole, last.trim_start())).filter(is_cut) {
        Some((whole, _)) => decoded_words(&format!("{whole}?=")) + "…",
        None => decoded_words(stored),
    };
    text.replace(char::is_control, " ")
}

/// A reverse-path; reports have the null one.
pub fn sender(address: &str) -> &str {
    if address.is_empty() { "<>" } else { address }
}

/// What went wrong with the first next hop of an error: `connection refused`, or its reply.
pub fn short_error(error: &str) -> String {
    FailedAttempt(error).first().cause.to_string()
}

/// The same with that next hop, if the error names it: `mx1.partner.example:25: connection refused`.
pub fn hop_error(error: &str) -> String {
    FailedAttempt(error).first().to_string()
}

/// The whole reply of a tracking event behind its next hop, which is named only once.
pub fn event_reply(next_hop: &str, reply: &str) -> String {
    match (next_hop, reply) {
        ("", text) | (text, "") => text.to_owned(),
        _ if FailedAttempt(reply).hops().count() > 1 => reply.to_owned(),
        _ => format!("{next_hop}: {}", short_error(reply)),
    }
}

/// `1 message`, `1,204 messages`.
pub fn messages(count: u64) -> String {
    if count == 1 { "1 message".to_owned() } else { format!("{} messages", grouped(count)) }
}

#[cfg(test)]
mod tests {
    use posthouse_smtp::mail::Reply;

    use super::*;

    #[test]
    fn errors_are_shortened_to_the_first_next_hop() {
        let refused = Reply::new(451, None, "connection refused");
        let both = FailedAttempt::write_list([("127.0.0.1:14101", &refused), ("127.0.0.1:14102", &refused)]);
        assert_eq!(short_error(&both), "connection refused");
        assert_eq!(hop_error(&both), "127.0.0.1:14101: connection refused");
        assert_eq!(event_reply("127.0.0.1:14101, 127.0.0.1:14102", &both), both);
        let one = FailedAttempt::write_list([("mx.example:25 [192.0.2.1]", &refused)]);
        assert_eq!(event_reply("mx.example", &one), "mx.example: connection refused");
    }

    #[test]
    fn a_reply_is_shown_whole() {
        let reply = Reply { is_received: true, ..Reply::new(451, None, "a:25: busy; b:25: busy") }.reason();
        assert_eq!([short_error(&reply), hop_error(&reply), event_reply("", &reply)], [reply.as_str(); 3]);
        assert_eq!(event_reply("mx.example", &reply), format!("mx.example: {reply}"));
    }

    #[test]
    fn a_subject_is_decoded_into_one_line() {
        assert_eq!(subject("=?UTF-8?Q?Best=C3=A4tigung=0A=1B1?="), "Bestätigung  1");
        assert_eq!(subject("=?UTF-8?Q?B=C3=BCro?= =?UTF-8?Q?N"), "Büro…");
    }
}
