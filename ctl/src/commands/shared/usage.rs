//! Reads when something was last used, as recorded by the nodes.

use jiff::Timestamp;
use posthouse_proto::v1::UsageScope;

use crate::console::Console;
use crate::output;

pub(in crate::commands) use crate::output::ago as seen;

/// Names the nodes that did not answer, because their records are missing from the answer.
pub(in crate::commands) fn note_missing(console: &Console, scope: Option<&UsageScope>) {
    let missing = scope.map(|scope| scope.unreachable.join(", ")).unwrap_or_default();
    if !missing.is_empty() && !console.out.format.is_json() {
        output::note(&format!("! {missing} did not answer: the last use may be later"));
    }
}

/// Whether something was last seen at or after `since`.
pub(in crate::commands) fn was_seen_since(last_seen: &str, since: Option<Timestamp>) -> bool {
    match since {
        None => !last_seen.is_empty(),
        Some(since) => last_seen.parse::<Timestamp>().is_ok_and(|last| last >= since),
    }
}

/// The time `ago` before now, by the clock of the node that answered.
pub(in crate::commands) fn before(scope: Option<&UsageScope>, ago: std::time::Duration) -> Option<Timestamp> {
    let now: Timestamp = scope?.answered_at.parse().ok()?;
    now.checked_sub(ago).ok()
}

/// A warning if `period` is too short to show a device that sends once a month.
pub(crate) fn short_period(period: jiff::SignedDuration) -> Option<String> {
    const DAYS_MIN: i64 = 35;
    let days = match period.as_hours() / 24 {
        DAYS_MIN.. => return None,
        ..=0 => "less than a day".to_owned(),
        1 => "only 1 day".to_owned(),
        days => format!("only {days} days"),
    };
    Some(format!("{days}: with less than {DAYS_MIN} days, a device that sends once a month can be missing"))
}
