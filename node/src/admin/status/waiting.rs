//! The warnings of `status` about messages that wait for a next hop, with the reason in a few words.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join;
use posthouse_proto::v1;

use crate::admin::context::Context;
use crate::admin::messages::queue_view::shape;

/// Age from which a message that waits is reported. Most delays end sooner.
const REPORTED_AFTER_SECS: u64 = 60;
/// Time limit for all nodes. `status` does without these warnings if a long queue takes longer.
const TIMEOUT: Duration = Duration::from_millis(1500);
/// Warnings at most; `queue shape` has the others.
const WARNINGS_MAX: usize = 3;
/// Characters of a reason.
const REASON_CHARS_MAX: usize = 100;

/// Counts the messages of all nodes that wait longer than they should.
pub(in crate::admin) async fn warnings(context: &Arc<Context>) -> Vec<String> {
    let waiting = |state: &str| {
        let filter = v1::QueueRequest {
            state: state.to_owned(),
            older_than_secs: Some(REPORTED_AFTER_SECS),
            in_pages: true,
            ..Default::default()
        };
        shape(context, v1::QueueShapeRequest { filter: Some(filter), by: "domain".to_owned(), counts_once: true })
    };
    match tokio::time::timeout(TIMEOUT, try_join(waiting("retry"), waiting("ready"))).await {
        Ok(Ok((mut retry, ready))) => {
            // Ready messages without a reason only wait for their turn.
            retry.rows.extend(ready.rows.into_iter().filter(|row| !row.last_error.is_empty()));
            describe(&retry.rows, !(retry.more.is_empty() && ready.more.is_empty()))
        }
        // The queue is still loading, or the nodes that do not answer have a warning of their own.
        Ok(Err(_)) | Err(_) => Vec::new(),
    }
}

/// `is_part`: there are more messages than were counted.
fn describe(rows: &[v1::QueueShapeRow], is_part: bool) -> Vec<String> {
    let mut waiting = BTreeMap::<(String, String), u64>::new();
    for row in rows {
        let (next_hop, reason) = in_a_few_words(&row.last_error);
        let next_hop = next_hop.unwrap_or(&row.key).to_owned();
        *waiting.entry((next_hop, reason)).or_default() += row.total;
    }
    let mut waiting: Vec<_> = waiting.into_iter().collect();
    waiting.sort_by_key(|(_, messages)| std::cmp::Reverse(*messages));
    let number = |messages: u64| match (messages, is_part) {
        (1, false) => "1 message waits".to_owned(),
        (_, false) => format!("{messages} messages wait"),
        (_, true) => format!("more than {messages} messages wait"),
    };
    let words = |((next_hop, reason), messages): &((String, String), u64)| {
        let reason = if reason.is_empty() { "its last attempt gave no reason" } else { reason };
        format!("{} for {next_hop}: {reason}   posthousectl queue shape", number(*messages))
    };
    let mut warnings: Vec<String> = waiting.iter().take(WARNINGS_MAX).map(words).collect();
    if let Some(others) = waiting.get(WARNINGS_MAX..).filter(|others| !others.is_empty()) {
        let messages = others.iter().map(|(_, messages)| messages).sum();
        warnings.push(format!("{} for other next hops   posthousectl queue shape", number(messages)));
    }
    warnings
}

/// The next hop, if the error names one, and the reason without codes: `no next hop of route hub took the message:
/// hub.example said 451 4.4.1 connection failed: Connection refused (os error 111)` is `hub.example` and `connection
/// refused`.
fn in_a_few_words(error: &str) -> (Option<&str>, String) {
    let error = error.split_once(" took the message: ").map_or(error, |(_, rest)| rest);
    let first = error.split("; ").next().unwrap_or_default();
    let named = first.split_once(" said ").or_else(|| first.split_once(": "));
    // `hub.example:25 [192.0.2.7]` is a name with its address.
    let named = named.map(|(host, rest)| (host.split(" [").next().unwrap_or(host), rest));
    let (next_hop, reason) = match named {
        Some((host, rest)) if !host.contains(' ') && host.contains(['.', ':']) => (Some(host), rest),
        _ => (None, first),
    };
    let is_code = |word: &str| word.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    let words: Vec<&str> = reason.split(' ').skip_while(|word| is_code(word)).collect();
    let reason = words.join(" ");
    let reason = reason.strip_prefix("connection failed: ").unwrap_or(&reason);
    let reason = reason.split(" (os error ").next().unwrap_or_default();
    // The system's error texts begin with a capital letter.
    let reason = reason.replacen("Connection ", "connection ", 1);
    (next_hop, reason.chars().take(REASON_CHARS_MAX).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_shortened_to_next_hop_and_reason() {
        let refused = "hub.example said 451 4.4.1 connection failed: Connection refused (os error 111)";
        for (error, next_hop, reason) in [
            (refused, Some("hub.example"), "connection refused"),
            (
                &*format!("no next hop of route hub took the message: {refused}; b said 451 x"),
                Some("hub.example"),
                "connection refused",
            ),
            ("10.0.0.7:25: connection refused", Some("10.0.0.7:25"), "connection refused"),
            ("hub.example:25 [10.0.0.7]: 421 4.3.2 busy; b:25 [::1]: x", Some("hub.example:25"), "busy"),
            ("451 4.7.1 Greylisted: try again", None, "Greylisted: try again"),
            (
                "smtp.office365.com:587: the provider's daily quota is used up; next attempt at 14:15",
                Some("smtp.office365.com:587"),
                "the provider's daily quota is used up",
            ),
            ("", None, ""),
        ] {
            assert_eq!(in_a_few_words(error), (next_hop, reason.to_owned()), "{error}");
        }
    }

    #[test]
    fn domains_behind_one_next_hop_are_counted_together() {
        let row = |key: &str, total, last_error: &str| v1::QueueShapeRow {
            key: key.to_owned(),
            total,
            last_error: last_error.to_owned(),
            ..Default::default()
        };
        let hub = "hub.example: connection refused";
        let rows = [row("a.example", 40, hub), row("b.example", 2, hub), row("c.example", 1, "451 4.7.1 Greylisted")];
        let expected = [
            "42 messages wait for hub.example: connection refused   posthousectl queue shape",
            "1 message waits for c.example: Greylisted   posthousectl queue shape",
        ];
        assert_eq!(describe(&rows, false), expected);
        let many: Vec<_> = (0..9).map(|number| row(&format!("{number}.example"), 2, "")).collect();
        assert_eq!(describe(&many, false)[3], "12 messages wait for other next hops   posthousectl queue shape");
        assert_eq!(describe(&[], false), Vec::<String>::new());
    }
}
