//! Standing queue rules in the Admin API: add, cancel and list.

use std::collections::BTreeMap;
use std::sync::Arc;

use posthouse_policy::route::{QueueAction, QueueRule, RuleFilter, RuleSender, SmartHost};
use posthouse_policy::state::{Change, StateView};
use posthouse_proto::problem::code;
use posthouse_proto::v1;
use posthouse_runtime::clock::{now_ms, rfc3339};
use tonic::Status;

use super::queue_filter;
use crate::context::Context;
use crate::problem::reject;
use crate::rights::Actor;
use crate::write::write;

pub(crate) async fn add(
    context: &Arc<Context>,
    actor: &Actor,
    request: v1::AddQueueRuleRequest,
) -> Result<v1::WriteReply, Status> {
    let asked = request.filter.unwrap_or_default();
    let filter = filter(&asked)?;
    if filter.is_everything() && !asked.all {
        return Err(reject(
            "PH-RULE-004",
            "the rule has no filter",
            "without one, it would apply to every message of the cluster",
        ));
    }
    let options = request.options.unwrap_or_default();
    let made_at_ms = now_ms();
    let lasts_ms = i64::try_from(request.lasts_secs).unwrap_or(i64::MAX).saturating_mul(1000);
    let rule = QueueRule {
        id: 0,
        action: action(&request.action, &request.to)?,
        filter,
        made_by: actor.who.clone(),
        reason: options.reason.clone(),
        made_at_ms,
        expires_at_ms: made_at_ms.saturating_add(lasts_ms),
    };
    write(context, actor, Some(options), Change::AddQueueRule { rule }, vec![]).await
}

fn action(word: &str, to: &str) -> Result<QueueAction, Status> {
    let wrong = |message: String, cause: &str| Err(reject("PH-RULE-005", message, cause));
    match (word, to) {
        ("hold", "") => Ok(QueueAction::Hold),
        ("bounce", "") => Ok(QueueAction::Bounce),
        ("reject", "") => Ok(QueueAction::Reject),
        ("redirect", "") => wrong("the rule has no next hop".to_owned(), "redirect needs --to HOST:PORT"),
        ("redirect", to) => to
            .parse::<SmartHost>()
            .map(QueueAction::Redirect)
            .map_err(|error| reject(code::NEXT_HOP_INVALID, format!("\"{to}\" is not a next hop"), error)),
        ("hold" | "bounce" | "reject", _) => wrong(format!("{word} takes no next hop"), "only redirect does"),
        _ => wrong(
            format!("\"{word}\" is not an action of a rule"),
            "a rule can hold, bounce, redirect or reject messages",
        ),
    }
}

fn filter(asked: &v1::QueueRequest) -> Result<RuleFilter, Status> {
    // Rules only match facts that are fixed when a message arrives. Others would change while it waits.
    let more = !asked.ids.is_empty()
        || asked.needs_new_nodes()
        || [&asked.recipient, &asked.state, &asked.node, &asked.error].iter().any(|text| !text.is_empty())
        || asked.older_than_secs.or(asked.younger_than_secs).is_some();
    if more {
        return Err(reject(
            "PH-RULE-006",
            "a rule cannot use this filter",
            "a rule also applies to future messages; their age, state, errors, ids and nodes are not known yet",
        ));
    }
    let some = |text: &String| (!text.is_empty()).then(|| text.clone());
    // The other fields are parsed as in the other queue commands.
    let known = queue_filter::filter(&v1::QueueRequest { sender: String::new(), ..asked.clone() })?;
    let sender = match some(&asked.sender) {
        None => None,
        Some(text) => {
            // `*@corp.example` means the whole domain, as in the other queue commands.
            let whom = text.trim().strip_prefix('*').filter(|rest| rest.starts_with('@')).unwrap_or(&text);
            Some(
                whom.parse::<RuleSender>()
                    .map_err(|error| reject("PH-RULE-007", format!("\"{text}\" is not a sender"), error))?,
            )
        }
    };
    let (domain, client) = (known.domain, known.client);
    Ok(RuleFilter { domain, sender, connector: known.connector, client, credential: known.credential })
}

pub(crate) async fn cancel(
    context: &Arc<Context>,
    actor: &Actor,
    request: v1::NameRequest,
) -> Result<v1::WriteReply, Status> {
    let v1::NameRequest { name, options } = request;
    let id = name.trim().parse().map_err(|_| {
        reject(
            "PH-RULE-008",
            format!("\"{name}\" is not the number of a rule"),
            "a rule's number is the revision that created it",
        )
    })?;
    write(context, actor, options, Change::CancelQueueRule { id }, vec![]).await
}

/// Lists the active rules, newest first: the first that matches applies.
pub(crate) fn list(view: &StateView) -> v1::ListQueueRulesReply {
    let now = now_ms();
    let rules = view.state.queue_rules.values().rev().map(|found| &found.value);
    let rules = rules.filter(|rule| now < rule.expires_at_ms).map(|rule| rule_out(rule));
    v1::ListQueueRulesReply { rules: rules.collect(), revision: view.revision }
}

/// The rules that hold messages, with their `counts` by id. A rule that was cancelled meanwhile is left out.
pub(super) fn holds(view: &StateView, counts: BTreeMap<u64, u64>) -> Vec<v1::RuleHold> {
    let hold =
        |(id, messages)| Some(v1::RuleHold { rule: Some(rule_out(&view.state.queue_rules.get(&id)?.value)), messages });
    counts.into_iter().filter_map(hold).collect()
}

fn rule_out(rule: &QueueRule) -> v1::QueueRule {
    fn text(value: Option<&impl ToString>) -> String {
        value.map(ToString::to_string).unwrap_or_default()
    }
    let filter = &rule.filter;
    v1::QueueRule {
        id: rule.id,
        action: rule.action.as_str().to_owned(),
        to: match &rule.action {
            QueueAction::Redirect(host) => host.address(),
            QueueAction::Hold | QueueAction::Bounce | QueueAction::Reject => String::new(),
        },
        domain: text(filter.domain.as_ref()),
        sender: text(filter.sender.as_ref()),
        connector: text(filter.connector.as_ref()),
        client_ip: text(filter.client.as_ref()),
        credential: text(filter.credential.as_ref()),
        reason: rule.reason.clone(),
        made_by: rule.made_by.clone(),
        made_at: rfc3339(rule.made_at_ms),
        expires_at: rfc3339(rule.expires_at_ms),
        what: rule.to_string(),
    }
}
