//! Words about messages: senders, recipients and errors of next hops.

use posthouse_proto::v1::{LetterFilter, ListRefusalsRequest, QueueRule, RuleHold};

use crate::parse::grouped;

pub use posthouse_smtp::mail::HopName;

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

/// A reverse-path; reports have the null one.
pub fn sender(address: &str) -> &str {
    if address.is_empty() { "<>" } else { address }
}

/// The reason in an error of a next hop: `connection refused`, or its reply.
pub fn short_error(reply: &str) -> String {
    hop_and_reason(reply).1
}

/// An error with its next hop: `mx1.partner.example:25: connection refused`.
pub fn hop_error(reply: &str) -> String {
    match hop_and_reason(reply) {
        ("", reason) => reason,
        (hop, reason) => format!("{hop}: {reason}"),
    }
}

/// Nodes write `451 4.4.1 no next hop of route R took the message: HOP said REPLY; HOP said REPLY`, and for a failed
/// connection, which has no reply, `451 4.4.1 connection failed: Connection refused (os error 111)`.
fn hop_and_reason(reply: &str) -> (&str, String) {
    // Nodes of 0.1.0 write "letter".
    let tried = [" took the message: ", " took the letter: "].iter().find_map(|words| reply.split_once(words));
    let (hop, reply) = match tried.and_then(|(_, tried)| tried.split_once(" said ")) {
        Some((hop, replies)) => {
            let others = replies.split_once("; ").filter(|(_, others)| others.contains(" said "));
            (hop, others.map_or(replies, |(first, _)| first))
        }
        None => ("", reply),
    };
    let Some((_, cause)) = reply.split_once("4.4.1 connection ") else { return (hop, reply.to_owned()) };
    let cause = cause.trim_start_matches("failed: ");
    (hop, cause.split(" (os error").next().unwrap_or(cause).to_lowercase())
}

/// `1 message`, `1,204 messages`.
pub fn messages(count: u64) -> String {
    if count == 1 { "1 message".to_owned() } else { format!("{} messages", grouped(count)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_errors_are_short() {
        for (reply, short) in [
            ("451 4.4.1 connection failed: Connection refused (os error 111)", "connection refused"),
            ("451 4.4.1 connection timed out", "timed out"),
            ("451 4.7.1 greylisted", "451 4.7.1 greylisted"),
            ("", ""),
        ] {
            assert_eq!(short_error(reply), short);
        }
        let tried = "451 4.4.1 no next hop of route default took the message: a:25 said 451 4.4.1 connection failed: \
                     Connection refused (os error 111); b:25 said 451 4.7.1 later";
        assert_eq!(
            (short_error(tried), hop_error(tried)),
            ("connection refused".into(), "a:25: connection refused".into())
        );
    }
}
