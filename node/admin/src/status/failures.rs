//! Smart hosts that refuse messages, and the messages that have failed: how many are kept, and how many had to make room.

use std::collections::BTreeMap;

use posthouse_policy::advice::{Warning, WarningKind, command};
use posthouse_policy::state::ClusterState;
use posthouse_proto::v1;
use posthouse_runtime::clock::now_ms;

use super::refused;
use super::risks::{count, mail_risk};
use super::waiting::NEXT_HOP;

/// Failures from which a route is reported, if they are most of its recent messages.
const FAILURES_MIN: u32 = 5;
/// Characters of a reply.
pub(super) const REPLY_CHARS_MAX: usize = 200;

/// What all members have seen, by route.
fn routes(answers: &[Option<v1::MemberStatusReply>]) -> BTreeMap<&str, v1::RouteTrouble> {
    let mut all: BTreeMap<&str, v1::RouteTrouble> = BTreeMap::new();
    for one in answers.iter().flatten().flat_map(|answer| &answer.mail).flat_map(|mail| &mail.routes) {
        let sum = all.entry(&one.route).or_default();
        if sum.block.is_empty() {
            sum.reply = one.reply.chars().take(REPLY_CHARS_MAX).collect();
            (sum.next_hop, sum.block) = (one.next_hop.clone(), one.block.clone());
        }
        (sum.ready, sum.failed, sum.recent) = (sum.ready + one.ready, sum.failed + one.failed, sum.recent + one.recent);
    }
    all
}

/// Adds a risk for each route that is blocked, or fails most messages. `found` may have a vaguer one for its smart host.
pub(super) fn add_risks(answers: &[Option<v1::MemberStatusReply>], found: &mut Vec<Warning>) {
    found.extend(refused::found(answers, true));
    for (route, v1::RouteTrouble { next_hop, reply, block, ready, failed, recent, .. }) in routes(answers) {
        if !block.is_empty() {
            let summary = format!("messages wait for {next_hop}");
            let counted =
                found.extract_if(.., |risk| risk.name_of(NEXT_HOP) == Some(&next_hop)).map(|risk| risk.messages);
            let messages = counted.sum::<u64>().max(ready);
            let risk = mail_risk(WarningKind::WaitsForNextHop, summary, format!("{block}: {reply}"))
                .about(NEXT_HOP, &next_hop)
                .messages(messages)
                .remedy("when that is mended, to try at once", command!("posthousectl queue retry --all"));
            found.push(risk);
        } else if failed >= FAILURES_MIN && failed > recent / 2 {
            let summary = format!("{failed} of the last {recent} messages of route {route} failed");
            let risk = mail_risk(WarningKind::RouteFails, summary, format!("{next_hop} said {reply}"))
                .about("route", route)
                .messages(failed.into())
                .remedy("to see which", command!("posthousectl message trace --status failed --since 1h"));
            found.push(risk);
        }
    }
}

/// Warnings, not risks: every site has a mistyped recipient now and then.
pub(crate) fn warnings(state: &ClusterState, answers: &[Option<v1::MemberStatusReply>]) -> Vec<Warning> {
    let all = || answers.iter().flatten().filter_map(|answer| answer.mail.as_ref());
    let mut warnings = refused::found(answers, false);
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
