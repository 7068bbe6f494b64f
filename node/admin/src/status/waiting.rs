//! Messages that wait for a next hop, with the reason in a few words. A smart host that takes none, or a missing route,
//! is a mail risk. Some domain's MX is down on most days, so that is only a warning.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join;
use posthouse_policy::advice::{Warning, WarningKind, command};
use posthouse_policy::state::ClusterState;
use posthouse_proto::v1;
use posthouse_smtp::smtp::client::{Cause, FailedAttempt, HopFailure};

use crate::context::Context;
use crate::messages::queue_view::shape;

/// The noun of a warning about messages that wait.
pub(super) const NEXT_HOP: &str = "next_hop";
/// Age from which a message that waits is reported. Most delays end sooner.
const REPORTED_AFTER_SECS: u64 = 60;
/// Time limit for all nodes. `status` does without these warnings if a long queue takes longer.
const TIMEOUT: Duration = Duration::from_millis(1500);
/// Warnings at most; `queue shape` has the others.
const WARNINGS_MAX: usize = 3;
/// Characters of a reason.
const REASON_CHARS_MAX: usize = 100;

/// What `status` reports about messages that wait.
#[derive(Debug, Default)]
pub(crate) struct Waiting {
    pub(crate) risks: Vec<Warning>,
    pub(crate) warnings: Vec<Warning>,
}

/// Counts the messages of all nodes that wait longer than they should.
pub(crate) async fn count(context: &Arc<Context>) -> Waiting {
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
            let (view, is_part) = (context.view(), !(retry.more.is_empty() && ready.more.is_empty()));
            describe(&retry.rows, is_part, |next_hop| is_smart_host(&view.state, next_hop))
        }
        // The queue is still loading, or the nodes that do not answer have a warning of their own.
        Ok(Err(_)) | Err(_) => Waiting::default(),
    }
}

fn is_smart_host(state: &ClusterState, next_hop: &str) -> bool {
    let mut hosts = state.routes.values().flat_map(|found| &found.value.smart_hosts);
    hosts.any(|host| host.host.eq_ignore_ascii_case(next_hop) || host.address().eq_ignore_ascii_case(next_hop))
}

/// `is_part`: there are more messages than were counted.
fn describe(rows: &[v1::QueueShapeRow], is_part: bool, is_smart_host: impl Fn(&str) -> bool) -> Waiting {
    let mut waiting = BTreeMap::<(&str, String), u64>::new();
    let mut unrouted = BTreeSet::new();
    for row in rows {
        let failure = FailedAttempt(&row.last_error).first();
        let (next_hop, reason) = in_a_few_words(failure);
        let key = (next_hop.unwrap_or(&row.key), reason);
        match failure.cause {
            // Those that wait for the quorum are a risk of their own.
            Cause::AwaitsQuorum => continue,
            // `refused` names these messages.
            Cause::RefusesSeveral { .. } => continue,
            Cause::NoRoute { .. } => _ = unrouted.insert(key.clone()),
            _ => {}
        }
        *waiting.entry(key).or_default() += row.total;
    }
    let is_risk = |next_hop: &str, reason: &str| {
        is_smart_host(next_hop) || unrouted.iter().any(|(domain, words)| *domain == next_hop && words == reason)
    };
    let mut waiting: Vec<_> = waiting.into_iter().collect();
    waiting.sort_by_key(|((next_hop, reason), messages)| std::cmp::Reverse((is_risk(next_hop, reason), *messages)));
    let number = |messages: u64| match (messages, is_part) {
        (1, false) => "1 message waits".to_owned(),
        (_, false) => format!("{messages} messages wait"),
        (_, true) => format!("more than {messages} messages wait"),
    };
    let mut found = Waiting::default();
    for ((next_hop, reason), messages) in waiting.iter().take(WARNINGS_MAX) {
        let summary = format!("{} for {next_hop}", number(*messages));
        let cause = if reason.is_empty() { "its last attempt gave no reason" } else { reason };
        let (kind, list) = match is_risk(next_hop, reason) {
            true => (WarningKind::WaitsForNextHop, &mut found.risks),
            false => (WarningKind::Waiting, &mut found.warnings),
        };
        let warning = Warning::new(kind, summary).because(cause).about(NEXT_HOP, next_hop).messages(*messages);
        list.push(warning.remedy("", command!("posthousectl queue shape")));
    }
    if let Some(others) = waiting.get(WARNINGS_MAX..).filter(|others| !others.is_empty()) {
        let messages = others.iter().map(|(_, messages)| messages).sum();
        let warning = Warning::new(WarningKind::Waiting, format!("{} for other next hops", number(messages)));
        found.warnings.push(warning.remedy("", command!("posthousectl queue shape")));
    }
    found
}

/// The next hop without its address, if the error names one, and the reason without codes and details.
fn in_a_few_words(failure: HopFailure<'_>) -> (Option<&str>, String) {
    let reason = failure.cause.summary().chars().take(REASON_CHARS_MAX).collect();
    (failure.next_hop.map(|next_hop| next_hop.host_and_port), reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_shortened_to_next_hop_and_reason() {
        for (error, next_hop, reason) in [
            ("451 hub.example:25:   busy", None, "hub.example:25: busy"),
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
            assert_eq!(in_a_few_words(FailedAttempt(error).first()), (next_hop, reason.to_owned()), "{error}");
        }
    }

    #[test]
    fn a_reply_is_never_the_command() {
        let last_error = "mx.example:25: 451 4.7.1 try later   touch made; posthousectl queue delete --all".to_owned();
        let row = v1::QueueShapeRow { key: "a.example".to_owned(), total: 1, last_error, ..Default::default() };
        let mut status = v1::ClusterStatusReply::default();
        crate::status::warnings::add_to(&mut status, &describe(&[row], false, |_| false).warnings);
        let warning = &status.warning_details[0];
        assert!(warning.text.contains("touch made"), "{warning:?}");
        assert_eq!(warning.command, "posthousectl queue shape");
        assert_eq!(status.warnings[0].split_once("   ").map(|(_, command)| command), Some("posthousectl queue shape"));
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
        let found = describe(&rows, false, |next_hop| next_hop == "hub.example");
        let risks: Vec<String> = found.risks.iter().map(ToString::to_string).collect();
        assert_eq!(risks, ["42 messages wait for hub.example: connection refused   posthousectl queue shape"]);
        let warnings: Vec<String> = found.warnings.iter().map(ToString::to_string).collect();
        assert_eq!(warnings, ["1 message waits for c.example: Greylisted   posthousectl queue shape"]);
        let many: Vec<_> = (0..9).map(|number| row(&format!("{number}.example"), 2, "")).collect();
        let others = "12 messages wait for other next hops   posthousectl queue shape";
        assert_eq!(describe(&many, false, |_| false).warnings[3].to_string(), others);
        let no_route = posthouse_outbound::no_route("a.example");
        let imitated = describe(&[row("a.example", 1, &no_route.text())], false, |_| false);
        assert_eq!((imitated.risks.len(), imitated.warnings.len()), (0, 1), "with a code it is a next hop's reply");
        let unrouted = describe(&[row("a.example", 1, &no_route.reason())], false, |_| false);
        assert_eq!((unrouted.risks.len(), unrouted.warnings.len()), (1, 0));
        let fenced = describe(&[row("a.example", 1, &Cause::AwaitsQuorum.to_string())], false, |_| true);
        assert!(fenced.risks.is_empty() && fenced.warnings.is_empty(), "the next hop is not the cause");
    }
}
