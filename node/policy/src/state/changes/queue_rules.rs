//! Adds and deletes queue rules. A rollback does not restore them: an old rule could return messages that should be
//! delivered.

use std::sync::Arc;

use crate::route::QueueRule;
use crate::state::apply::{Done, check_revision, one, put};
use crate::state::refusals::{denied, invalid, not_found};
use crate::state::{AuditEvent, ClusterState, Command, ObjectKey, Refusal};

/// Limited because each due message is compared with every rule.
pub const QUEUE_RULES_MAX: usize = 100;
/// Longest duration of a rule. For longer, use a route or a connector setting.
pub const QUEUE_RULE_LASTS_MAX_MS: i64 = 90 * 24 * 3600 * 1000;

pub(in crate::state) fn add(
    state: &mut ClusterState,
    command: &Command,
    revision: u64,
    rule: &QueueRule,
) -> Result<Done, Refusal> {
    let lasts_ms = rule.expires_at_ms.saturating_sub(command.at_ms);
    if !(1..=QUEUE_RULE_LASTS_MAX_MS).contains(&lasts_ms) {
        return Err(invalid(
            "PH-RULE-002",
            "the duration of the rule is not valid",
            "a rule lasts at most 90 days, so that none is forgotten",
            "use for example --for 2h; for a permanent change: posthousectl route add",
        ));
    }
    // Delete expired rules here, so that the list stays short.
    let rules = Arc::make_mut(&mut state.queue_rules);
    let is_over = |rule: &QueueRule| rule.expires_at_ms <= command.at_ms;
    let over: Vec<u64> = rules.iter().filter(|(_, kept)| is_over(&kept.value)).map(|(id, _)| *id).collect();
    over.iter().for_each(|id| drop(rules.remove(id)));
    if rules.len() >= QUEUE_RULES_MAX {
        return Err(denied(
            "PH-RULE-003",
            format!("there are {QUEUE_RULES_MAX} rules already"),
            "each due message is compared with every rule",
            "cancel unneeded ones: posthousectl queue rules list",
        ));
    }
    let rule = Arc::new(QueueRule { id: revision, ..rule.clone() });
    let what = AuditEvent::queue_rule(true, &rule).to_string();
    put(&mut state.queue_rules, revision, revision, rule);
    let mut done = one(ObjectKey::QueueRule(revision), what);
    done.touched.extend(over.into_iter().map(ObjectKey::QueueRule));
    Ok(done)
}

pub(in crate::state) fn cancel(state: &mut ClusterState, command: &Command, id: u64) -> Result<Done, Refusal> {
    let name = id.to_string();
    let Some(found) = state.queue_rules.get(&id) else {
        return Err(not_found("PH-RULE-001", "queue rule", &name, "queue rules list"));
    };
    check_revision(Some(found), command, "queue rule", &name)?;
    let what = AuditEvent::queue_rule(false, &found.value).to_string();
    Arc::make_mut(&mut state.queue_rules).remove(&id);
    Ok(one(ObjectKey::QueueRule(id), what))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::route::{QueueAction, RuleFilter};
    use crate::state::tests::{command, init, refusal, run, through_a_snapshot};
    use crate::state::{Change, Outcome, apply};

    fn rule(expires_at_ms: i64) -> Change {
        Change::AddQueueRule {
            rule: QueueRule {
                id: 0,
                action: QueueAction::Hold,
                filter: RuleFilter { connector: Some("erp".to_owned()), ..RuleFilter::default() },
                made_by: "admin".to_owned(),
                reason: String::new(),
                made_at_ms: 1_000,
                expires_at_ms,
            },
        }
    }

    #[test]
    fn rule_id_is_its_revision() {
        let mut state = ClusterState::default();
        run(&mut state, 1, init());
        for revision in [5, 6] {
            assert!(matches!(run(&mut state, revision, rule(9_000)), Outcome::Applied { changed: true, .. }));
        }
        assert_eq!(through_a_snapshot(&state), state);
        assert_eq!(state.queue_rules.values().map(|rule| rule.value.id).collect::<Vec<_>>(), [5, 6]);
        assert!(state.audit[&5].what.contains("hold letters taken by erp"), "{:?}", state.audit[&5]);
        assert!(state.audit[&5].shown().contains("hold messages taken by erp"), "{:?}", state.audit[&5]);
        run(&mut state, 7, Change::CancelQueueRule { id: 5 });
        assert_eq!(refusal(run(&mut state, 8, Change::CancelQueueRule { id: 5 })).code, "PH-RULE-001");
        // Adding a rule deletes expired ones.
        let mut late = command(rule(99_000));
        late.at_ms = 9_000;
        apply(&mut state, &late, 9);
        assert_eq!(state.queue_rules.keys().copied().collect::<Vec<_>>(), [9]);
        assert_eq!(through_a_snapshot(&state), state);
    }

    #[test]
    fn rules_are_bounded_in_time_and_number() {
        let mut state = ClusterState::default();
        run(&mut state, 1, init());
        for expires_at_ms in [0, 1_000, 1_001 + QUEUE_RULE_LASTS_MAX_MS, i64::MAX, i64::MIN] {
            assert_eq!(refusal(run(&mut state, 2, rule(expires_at_ms))).code, "PH-RULE-002", "{expires_at_ms}");
        }
        for revision in 0..QUEUE_RULES_MAX as u64 {
            run(&mut state, 10 + revision, rule(9_000));
        }
        assert_eq!(refusal(run(&mut state, 500, rule(9_000))).code, "PH-RULE-003");
        assert_eq!(state.queue_rules.len(), QUEUE_RULES_MAX);
    }
}
