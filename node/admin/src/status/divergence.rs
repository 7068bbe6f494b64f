//! Members whose states differ although they have applied the same log: an alarm with advice. openraft takes everything
//! up to the commit index as equal, so nothing repairs this by itself.

use std::collections::BTreeMap;
use std::time::Duration;

use metrics::{describe_gauge, gauge};
use posthouse_policy::advice::{Warning, WarningKind, command};
use posthouse_proto::v1;

use crate::context::Context;

/// 1 while members have different states at the same revision.
pub const STATE_DIFFERS: &str = "posthouse_raft_state_differs";
/// How often the leader compares.
const INTERVAL: Duration = Duration::from_secs(60);

/// Compares the states of all members while this node leads, and counts the warnings for the metrics. Runs until the
/// scope ends.
pub(crate) async fn watch<F: Future<Output = Vec<Warning>>>(context: &Context, all_warnings: impl Fn() -> F) {
    describe_gauge!(STATE_DIFFERS, "1 while members have different states at the same revision, seen by the leader.");
    let (mut found, mut did_differ) = (Vec::<Warning>::new(), false);
    loop {
        let differs = found.iter().find(|warning| warning.kind == WarningKind::StatesDiffer);
        gauge!(STATE_DIFFERS).set(f64::from(u8::from(differs.is_some())));
        if let Some(warning) = differs.filter(|_| !did_differ) {
            tracing::error!("{warning}");
        }
        did_differ = differs.is_some();
        super::warnings::publish(&found);
        tokio::time::sleep(INTERVAL).await;
        let raft = context.raft.status();
        let counts = raft.is_leader() || !(raft.has_leader || context.is_removed());
        found = if counts { all_warnings().await } else { Vec::new() };
    }
}

/// The members by digest, at the newest revision where they differ; the smallest group first.
fn groups(members: &[v1::Member]) -> Option<(u64, Vec<Vec<&str>>)> {
    let mut by_revision: BTreeMap<u64, BTreeMap<&str, Vec<&str>>> = BTreeMap::new();
    for member in members.iter().filter(|member| member.reachable) {
        by_revision.entry(member.applied).or_default().entry(&member.digest).or_default().push(&member.name);
    }
    let (revision, groups) = by_revision.into_iter().rev().find(|(_, groups)| groups.len() > 1)?;
    let mut groups: Vec<Vec<&str>> = groups.into_values().collect();
    groups.sort_by_key(|group| (group.len(), group.first().copied()));
    Some((revision, groups))
}

/// What differs, and the way back, if two members have applied the same entries and have different states.
pub(crate) fn warning(members: &[v1::Member]) -> Option<Warning> {
    let (revision, groups) = groups(members)?;
    let names: Vec<String> = groups.iter().map(|group| group.join(" and ")).collect();
    let (first, other) =
        (groups.first().and_then(|group| group.first()), groups.last().and_then(|group| group.first()));
    let (first, other) = (first.copied().unwrap_or_default(), other.copied().unwrap_or_default());
    let text = format!("the states of {} differ at revision {revision}", names.join(" and of "));
    let warning = Warning::new(WarningKind::StatesDiffer, text)
        .remedy("compare", command!("posthousectl --node", first, "history list"))
        .remedy("with", command!("posthousectl --node", other, "history list"))
        .remedy(
            format!("repeat changes that are missing, then run on {first}"),
            command!("sudo posthousectl node leave"),
        )
        .remedy("and", command!("sudo posthousectl node add --replaces", first));
    Some(warning)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(name: &str, applied: u64, digest: &str) -> v1::Member {
        let (name, digest) = (name.to_owned(), digest.to_owned());
        v1::Member { name, applied, digest, reachable: true, ..v1::Member::default() }
    }

    #[test]
    fn members_are_compared_at_the_same_revision_only() {
        assert!(warning(&[member("n1", 40, "a"), member("n2", 41, "b")]).is_none());
        assert!(warning(&[member("n1", 40, "a"), member("n2", 40, "a")]).is_none());
        let divided = [member("n1", 40, "b"), member("n2", 40, "a"), member("n3", 40, "a")];
        let advice = warning(&divided).map(|warning| warning.to_string()).unwrap_or_default();
        assert!(advice.contains("of n1 and of n2 and n3 differ at revision 40"), "{advice}");
        assert!(advice.contains("run on n1"), "{advice}");
    }
}
