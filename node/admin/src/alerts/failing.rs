//! Warns of receivers of alerts that have failed for a while.

use posthouse_policy::advice::{Warning, WarningKind, command};
use posthouse_policy::state::ClusterState;
use posthouse_proto::v1::MemberStatusReply;
use posthouse_runtime::clock::{now_ms, rfc3339};

use crate::context::alert_results::last;

/// How long a receiver must have failed before that is a warning.
const FAILING_MS: i64 = 60_000;

pub(crate) fn warnings(state: &ClusterState, answers: &[Option<MemberStatusReply>]) -> Vec<Warning> {
    let warning = |name: &String| {
        let last = last(state, answers, name)?;
        last.failing_since_ms.filter(|since_ms| now_ms() - since_ms >= FAILING_MS)?;
        let warning = Warning::new(
            WarningKind::AlertFails,
            format!("alerts do not reach {name}, last tried at {}", rfc3339(last.at_ms)),
        );
        Some(warning.because(&last.error).about("alert", name).remedy("", command!("posthousectl alert test", name)))
    };
    state.alerts.keys().filter_map(warning).collect()
}
