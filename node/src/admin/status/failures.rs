//! Messages that have failed: how many are kept, and how many had to make room.

use posthouse_policy::state::ClusterState;
use posthouse_proto::v1;
use posthouse_runtime::clock::now_ms;

use super::risks::count;

/// Warnings, not risks: every site has a mistyped recipient now and then.
pub(in crate::admin) fn warnings(state: &ClusterState, answers: &[Option<v1::MemberStatusReply>]) -> Vec<String> {
    let all = || answers.iter().flatten().filter_map(|answer| answer.mail.as_ref());
    let mut warnings = Vec::new();
    let kept: u64 = all().map(|mail| mail.kept).sum();
    if let Some(newest_ms) = all().map(|mail| mail.kept_newest_ms).max().filter(|_| kept > 0) {
        let (verb, minutes) =
            (if kept == 1 { "is" } else { "are" }, now_ms().saturating_sub(newest_ms).max(0) / 60_000);
        let ago = match minutes {
            ..120 => format!("{minutes}m"),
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
