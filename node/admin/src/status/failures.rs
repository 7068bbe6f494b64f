//! Smart hosts that refuse messages, and the messages that have failed: how many are kept, and how many had to make room.

use posthouse_policy::advice::{Warning, WarningKind, command};
use posthouse_policy::state::ClusterState;
use posthouse_proto::v1;
use posthouse_runtime::clock::now_ms;

use super::refused::{self, NEXT_HOP, REPLY_CHARS_MAX};
use crate::risk_words::{count, mail_risk, wait};

/// The risks if a smart host of this route has blocked the account, or refuses messages in a row.
pub(crate) fn blocks(answers: &[Option<v1::MemberStatusReply>], route: &str) -> Vec<Warning> {
    let routes = answers.iter().flatten().flat_map(|answer| &answer.mail).flat_map(|mail| &mail.routes);
    let mut blocked = routes.filter(|one| one.route == route && !one.block.is_empty());
    let messages = blocked.clone().map(|one| one.flow.as_ref().map_or(one.ready, |flow| flow.waiting)).sum();

    let mut risks = refused::risks(answers, route);
    if let Some(v1::RouteTrouble { next_hop, reply, block, .. }) = blocked.next() {
        let cause = format!("{block}: {reply:.REPLY_CHARS_MAX$}; route {route}");
        let summary = format!("{} {} for {next_hop}", count(messages), wait(messages));
        let risk = mail_risk(WarningKind::WaitsForNextHop, summary, cause)
            .about(NEXT_HOP, next_hop)
            .messages(messages)
            .remedy("when that is mended, to try one of them at once", command!("posthousectl queue retry --all"));
        risks = vec![risk];
    }
    risks
}

/// Warnings, not risks: every site has a mistyped recipient now and then.
pub(crate) fn warnings(state: &ClusterState, answers: &[Option<v1::MemberStatusReply>]) -> Vec<Warning> {
    let all = || answers.iter().flatten().filter_map(|answer| answer.mail.as_ref());
    let mut warnings = refused::warnings(answers);
    let kept: u64 = all().map(|mail| mail.kept).sum();
    if let Some(newest_ms) = all().map(|mail| mail.kept_newest_ms).max().filter(|_| kept > 0) {
        let (verb, minutes) =
            (if kept == 1 { "is" } else { "are" }, now_ms().saturating_sub(newest_ms).max(0) / 60_000);
        let ago = match minutes {
            ..1 => "less than a minute".to_owned(),
            1..120 => format!("{minutes}m"),
            120..2880 => format!("{}h", minutes / 60),
            _ => format!("{}d", minutes / 1440),
        };
        let text = format!("{} failed and {verb} kept, the last {ago} ago", count(kept));
        let warning = Warning::new(WarningKind::FailedKept, text)
            .remedy("to see which", command!("posthousectl message trace --status kept"))
            .remedy("to send them again", command!("posthousectl message resend --status kept"));
        warnings.push(warning);
    }
    let evicted: u64 = all().map(|mail| mail.evicted).sum();
    if evicted > 0 {
        let text =
            format!("{} that had failed had to make room for newer failures, and cannot be sent again", count(evicted));
        let more = format!("keep_failed_mib={}", state.settings.keep_failed_mib.saturating_mul(4).min(1 << 20));
        let warning = Warning::new(WarningKind::FailedDropped, text)
            .remedy("if the disks have ten times that size", command!("posthousectl settings set", more))
            .remedy("to end this warning", command!("posthousectl message purge --acknowledge"));
        warnings.push(warning);
    }
    warnings
}
