//! The verdict on mail: can a device hand it in, does it leave, has it its copies, and may one machine fail? Counted
//! outcomes decide, and known causes only give the words, or tell it sooner. `status`, the console, alerts, metrics,
//! `ok-to-stop` and the setup show the result, and compute none of their own.
//!
//! This file collects the evidence, and [`judge`] is pure. The verdict lies above all subjects of the crate.

mod delivery;
pub(crate) mod failover;
mod intake;
mod pods;
mod readiness;
mod sites;
#[cfg(test)]
mod tests;
mod virtual_ips;
mod ways_out;

use std::collections::BTreeMap;
use std::sync::Arc;

use posthouse_policy::advice::{Severity, Warning, WarningKind};
use posthouse_proto::v1;
use posthouse_proto::words::MailVerdict;
use posthouse_runtime::clock::{now_ms, rfc3339};

use crate::cluster::obstacles::Findings;
use crate::context::Context;
use crate::status::risks::Survey;
use crate::status::warnings::add_to;
use crate::status::{causes, divergence, failures, fronts, losses, members, missing};
use crate::{alerts, quotas};

/// Without a delivery in this time, mail is not called flowing.
const FLOWING_MS: i64 = 15 * 60_000;

/// Another node has the messages of a stopped node within this time.
const TAKEOVER_MS: i64 = 20_000;

/// What [`judge`] has found.
#[derive(Debug)]
struct Verdict {
    /// The mail risks, the gravest first, and then the warnings.
    found: Vec<Warning>,
    word: MailVerdict,
    accepted_ms: i64,
    delivered_ms: i64,
}

/// Tells the receivers of alerts of each risk and warning. Runs until the node stops.
pub async fn watch_alerts(context: Arc<Context>) {
    alerts::watch::watch(&context, || status_and_warnings(&context)).await;
}

/// Publishes the risks and warnings as metrics. Runs until the scope ends.
pub async fn watch_warnings(context: Arc<Context>) {
    divergence::watch(&context, || async { status_and_warnings(&context).await.1 }).await;
}

/// Asks all members, and judges their answers. Also returns the risks and warnings that the status has.
pub(crate) async fn status_and_warnings(context: &Context) -> (v1::ClusterStatusReply, Vec<Warning>) {
    let view = context.view();
    let (mut status, answers, of_members) = members::survey(context, &view).await;
    let survey = Survey { state: &view.state, status: &status, answers: &answers };
    // The newest state, so that an answer under older assignments does not count.
    let newest = context.view();
    let stopped = context.stopped_members(&newest.state, &answers);
    let mut of_copies = Findings::new(context, &newest.state, &answers).risks(status.healthy, &stopped);
    let of_losses = losses::warnings(context, &newest.state, &answers).into_iter();
    let (risks, unknown_periods): (Vec<_>, Vec<_>) = of_losses.partition(|one| one.kind.severity().is_mail_risk());
    of_copies.extend(risks);
    if status.healthy {
        of_copies.extend(missing::pending(&newest.state));
    }

    let mut causes = causes::of_known_causes(&survey, of_copies);
    causes.retain(|cause| !is_planned_takeover(&survey, &stopped, cause));
    let verdict = judge(&survey, causes, now_ms());
    let mut warnings = readiness::warnings(&survey);
    warnings.extend(ways_out::detours(&survey));
    warnings.extend(of_members);
    warnings.extend(sites::misplaced_copies(&survey, &stopped));
    warnings.extend(failover::warnings(&status));
    warnings.extend(verdict.found);
    warnings.extend(unknown_periods);
    warnings.extend(failures::warnings(&view.state, &answers));
    warnings.extend(quotas::warnings(context));
    warnings.extend(quotas::held_warning(&view.state, &answers));
    if survey.is_joining() {
        warnings.retain(|warning| warning.kind.severity().is_mail_risk());
    }
    pods::adapt(&mut warnings);

    let time = |at_ms| if at_ms > 0 { rfc3339(at_ms) } else { String::new() };
    status.verdict = verdict.word.into();
    status.last_accepted_at = time(verdict.accepted_ms);
    status.last_delivered_at = time(verdict.delivered_ms);
    status.has_checked_mail = true;
    status.sites = sites::judge(&status);
    if failover::hangs_on_one_machine(&status) {
        status.may_lose = 0;
    }
    add_to(&mut status, &warnings);
    (status, warnings)
}

/// Whether this is about the messages of a node that has just stopped cleanly. `stopped` has the times of such stops.
fn is_planned_takeover(survey: &Survey<'_>, stopped: &BTreeMap<u64, i64>, cause: &Warning) -> bool {
    let member = cause.name_of("node").and_then(|name| survey.state.member_named(name));
    let stopped_ms = member.and_then(|member| stopped.get(&member.id));
    cause.kind == WarningKind::WaitsForNode
        && stopped_ms.is_some_and(|at_ms| now_ms().saturating_sub(*at_ms) < TAKEOVER_MS)
}

/// The routes whose mail does not leave, each with the time of that finding. A mail risk is as new as the question.
pub(crate) async fn failing_routes(context: &Context) -> BTreeMap<String, i64> {
    let view = context.view();
    let (status, answers, _) = members::survey(context, &view).await;
    let survey = Survey { state: &view.state, status: &status, answers: &answers };
    let mut failing = delivery::last_errors(&survey);
    failing.extend(delivery::stopped_routes(&survey, now_ms()).into_iter().map(|name| (name, now_ms())));
    failing
}

/// `causes` are the risks that are known by their cause. An outcome that they explain is not told twice.
fn judge(survey: &Survey<'_>, causes: Vec<Warning>, now_ms: i64) -> Verdict {
    let mut found = fronts::risks(survey);
    found.extend(virtual_ips::risks(survey.status));
    found.extend(intake::risks(survey, &causes));
    found.extend(delivery::risks(survey, &causes, now_ms));
    found.splice(..0, causes);
    if survey.is_joining() {
        let cause = "it does not have the cluster's state yet; ask another node";
        found = vec![Warning::new(WarningKind::Unproved, "this node is joining").because(cause)];
    }
    found.sort_by_key(|risk| risk.kind.severity());

    let flows = || survey.answered().filter_map(|(_, answer)| answer.mail.as_ref()?.flow.as_ref());
    let accepted_ms = flows().map(|flow| flow.accepted_ms).max().unwrap_or(0);
    let delivered_ms = flows().map(|flow| flow.delivered_ms).max().unwrap_or(0);
    let gravest = found.first().map_or(Severity::Warning, |risk| risk.kind.severity());
    let word = match gravest {
        Severity::Refused => MailVerdict::Refused,
        Severity::Waits => MailVerdict::Waits,
        Severity::AtRisk => MailVerdict::AtRisk,
        _ if !survey.status.healthy => MailVerdict::Degraded,
        _ if now_ms.saturating_sub(delivered_ms) < FLOWING_MS => MailVerdict::Flowing,
        _ => MailVerdict::Quiet,
    };
    Verdict { found, word, accepted_ms, delivered_ms }
}
