//! Smart hosts that refuse messages, and the messages that have failed: how many are kept, and how many had to make room.

use std::collections::BTreeMap;

use posthouse_policy::state::ClusterState;
use posthouse_proto::v1;
use posthouse_runtime::clock::now_ms;

use super::risks::{MailRisk, RiskKind, count};

/// Failures from which a route is reported, if they are most of its recent messages.
const FAILURES_MIN: u32 = 5;
/// Characters of a reply.
const REPLY_CHARS_MAX: usize = 200;

/// What all members have seen, by route.
fn routes(answers: &[Option<v1::MemberStatusReply>]) -> BTreeMap<&str, v1::RouteTrouble> {
    let mut all: BTreeMap<&str, v1::RouteTrouble> = BTreeMap::new();
    for one in answers.iter().flatten().flat_map(|answer| &answer.mail).flat_map(|mail| &mail.routes) {
        let sum = all.entry(&one.route).or_default();
        if sum.block.is_empty() {
            // Three spaces would begin the command of a warning.
            let reply = one.reply.split_whitespace().collect::<Vec<_>>().join(" ");
            sum.reply = reply.chars().take(REPLY_CHARS_MAX).collect();
            (sum.next_hop, sum.block) = (one.next_hop.clone(), one.block.clone());
        }
        (sum.ready, sum.failed, sum.recent) = (sum.ready + one.ready, sum.failed + one.failed, sum.recent + one.recent);
    }
    all
}

/// Adds a risk for each route that is blocked, or fails most messages. `found` may have a vaguer one for its smart host.
pub(super) fn add_risks(answers: &[Option<v1::MemberStatusReply>], found: &mut Vec<MailRisk>) {
    for (route, v1::RouteTrouble { next_hop, reply, block, ready, failed, recent, .. }) in routes(answers) {
        if !block.is_empty() {
            let summary = format!("messages wait for {next_hop}");
            let counted = found.extract_if(.., |risk| risk.is_about_next_hop(&next_hop)).map(|risk| risk.count());
            let messages = counted.sum::<u64>().max(ready);
            let risk = MailRisk::new(RiskKind::WaitsForNextHop, summary, format!("{block}: {reply}"))
                .messages(messages)
                .remedy("when that is mended, to try at once", "posthousectl queue retry --all");
            found.push(risk);
        } else if failed >= FAILURES_MIN && failed > recent / 2 {
            let summary = format!("{failed} of the last {recent} messages of route {route} failed");
            let risk = MailRisk::new(RiskKind::RouteFails, summary, format!("{next_hop} said {reply}"))
                .messages(failed.into())
                .remedy("to see which", "posthousectl message trace --status failed --since 1h");
            found.push(risk);
        }
    }
}

/// Warnings, not risks: every site has a mistyped recipient now and then.
pub(crate) fn warnings(state: &ClusterState, answers: &[Option<v1::MemberStatusReply>]) -> Vec<String> {
    let all = || answers.iter().flatten().filter_map(|answer| answer.mail.as_ref());
    let mut warnings = Vec::new();
    let kept: u64 = all().map(|mail| mail.kept).sum();
    if let Some(newest_ms) = all().map(|mail| mail.kept_newest_ms).max().filter(|_| kept > 0) {
        let (verb, minutes) =
            (if kept == 1 { "is" } else { "are" }, now_ms().saturating_sub(newest_ms).max(0) / 60_000);
        let ago = match minutes {
            ..120 => format!("{}m", minutes.max(1)),
            120..2880 => format!("{}h", minutes / 60),
            _ => format!("{}d", minutes / 1440),
        };
        warnings.push(format!(
            "{} failed and {verb} kept, the last {ago} ago   to see which: posthousectl message trace --status kept; \
             to send them again: posthousectl message resend --status kept",
            count(kept),
        ));
    }
    let evicted: u64 = all().map(|mail| mail.evicted).sum();
    if evicted > 0 {
        warnings.push(format!(
            "{} that had failed had to make room for newer failures, and cannot be sent again   if the disks have ten \
             times that size: posthousectl settings set keep_failed_mib={}",
            count(evicted),
            state.settings.keep_failed_mib.saturating_mul(4).min(1 << 20),
        ));
    }
    warnings
}
