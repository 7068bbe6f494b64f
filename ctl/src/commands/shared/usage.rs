//! Reads when something was last used, as recorded by the nodes.

use jiff::Timestamp;
use posthouse_proto::v1::{RecordGap, UsageScope};

use crate::console::Console;
use crate::output;

pub(in crate::commands) use crate::output::ago as seen;

/// Names the gaps of the records, and the nodes that did not answer.
pub(in crate::commands) fn note_missing(console: &Console, scope: Option<&UsageScope>) {
    if let Some(scope) = scope.filter(|_| console.out.format != output::Format::Json) {
        super::nodes::note_gaps(&scope.gaps);
    }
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

/// The gaps that reach into the time since `ago`.
pub(in crate::commands) fn gaps_within(scope: &UsageScope, ago: Option<std::time::Duration>) -> Vec<RecordGap> {
    let since = ago.and_then(|ago| before(Some(scope), ago));
    scope.gaps.iter().filter(|gap| gap.to.is_empty() || was_seen_since(&gap.to, since)).cloned().collect()
}
