//! Alerts by HTTPS, because mail about a stuck queue would stay in that queue. This file has the receivers in the Admin
//! API.

mod alone;
mod events;
pub(crate) mod failing;
mod formats;
pub(crate) mod watch;

use std::time::Duration;

use posthouse_core::raft::ProposeError;
use posthouse_policy::route::Alert;
use posthouse_policy::setting::Record;
use posthouse_policy::state::{Change, Feature, SecretName, StateView};
use posthouse_proto::{rpc, v1};
use posthouse_runtime::clock::{now_ms, rfc3339};
use tonic::Status;

use crate::context::{Context, alert_results};
use crate::convert;
use crate::peers::member_status::member_statuses;
use crate::peers::test_everywhere;
use crate::problem::{internal, not_committed, not_found, reject};
use crate::rights::Actor;
use crate::write::{merged_write, stored_secret};
use events::{Event, EventState};
use formats::Target;

const MISSING: &str = "PH-ALERT-001";
const INVALID: &str = "PH-ALERT-003";
/// Time limit of a test, below that for another node's answer.
const TEST_TIMEOUT: Duration = Duration::from_secs(4);

pub(super) async fn put(
    context: &Context,
    actor: &Actor,
    request: v1::PutAlertRequest,
) -> Result<v1::WriteReply, Status> {
    let v1::PutAlertRequest { alert, create, url, options } = request;
    let from = alert.unwrap_or_default();
    let name = from.name.trim();
    let wrong = |cause: &str| reject(INVALID, "the URL is not valid", cause);
    if create && url.is_none() {
        return Err(wrong("it is missing"));
    }
    let sealed =
        url.map(|text| context.data_key.seal(&SecretName::AlertUrl { alert: name }.context(), text.trim().as_bytes()));
    let sealed = sealed.transpose().map_err(|error| internal("the URL cannot be sealed", error))?;
    merged_write!(context, actor, options, |view| {
        let found = view.state.alerts.get(name).filter(|_| !create);
        let mut alert =
            found.map_or_else(|| Alert { name: name.to_owned(), ..Alert::default() }, |found| (*found.value).clone());
        convert::merge_settings(INVALID, &mut alert, &from)?;
        convert::check_authorities(INVALID, &alert.tls_ca)?;
        alert.sealed_url = sealed.clone().unwrap_or(alert.sealed_url);
        if let Some(found) = found.filter(|_| sealed.is_none()) {
            stored_secret::check(&*found.value, &alert)?;
        }
        if create || found.is_some() {
            let (target, level) = (target(context, &alert).map_err(|cause| wrong(&cause))?, view.state.level());
            if !Feature::AlertHeaders.is_in(level) && !target.more.is_empty() {
                return Err(not_committed(&ProposeError::Level { needed: Feature::AlertHeaders.level(), level }));
            }
            alert.host = target.url.authority();
        }
        (Change::PutAlert { create, alert }, found.map(|found| found.revision), vec![])
    })
}

pub(super) async fn list(context: &Context, with_results: bool) -> v1::ListAlertsReply {
    let view = context.view();
    let members: Vec<_> =
        view.state.members.values().filter(|_| with_results).map(|found| found.value.clone()).collect();
    let answers = member_statuses(context, &members).await;
    let last = |name| alert_results::last(&view.state, &answers, name);
    let alerts = view.state.alerts.iter().map(|(name, found)| v1::Alert {
        name: name.clone(),
        host: found.value.host.clone(),
        open: view.state.open_warnings.get(name).into_iter().flat_map(|open| open.value.keys().cloned()).collect(),
        revision: found.revision,
        last_tried: last(name).map(|last| rfc3339(last.at_ms)).unwrap_or_default(),
        last_error: last(name).map(|last| last.error.clone()).unwrap_or_default(),
        ..found.value.message()
    });
    v1::ListAlertsReply { alerts: alerts.collect(), revision: view.revision }
}

pub(super) async fn test(context: &Context, request: v1::TestRequest) -> Result<v1::TestReply, Status> {
    let view = context.view();
    let alert = &view.state.alerts.get(&request.name).ok_or_else(|| not_found(MISSING, "alert", &request.name))?.value;
    let here = async {
        let result = test_here(context, alert).await;
        context.alert_results.note(&view.state, &alert.name, (!result.ok).then_some(&result.detail));
        v1::TestReply { results: vec![result], ..Default::default() }
    };
    Ok(test_everywhere(context, rpc::TestAlert, &request, here).await)
}

/// Sends a test from this node to a receiver, which need not be stored.
pub(super) async fn test_here(context: &Context, alert: &Alert) -> v1::TestResult {
    let text = format!("this is a test from node {}", context.node_name);
    let sent = send_promptly(context, alert, Event::plain("test", EventState::Test, &text)).await;
    v1::TestResult {
        node: context.node_name.clone(),
        server: alert.host.clone(),
        ok: sent.is_ok(),
        detail: sent.map_or_else(|cause| cause, |answer| format!("{answer}; look there whether the test is shown")),
        ..Default::default()
    }
}

/// Sends a notice of a single event, once, to the receivers that take more than mail risks.
pub(super) async fn notify(context: &Context, key: &str, text: &str) {
    let view = &context.view();
    let alerts = view.state.alerts.values().map(|found| &*found.value).filter(|alert| !alert.mail_risks_only);
    let sends: Vec<_> = alerts
        .map(|alert| async move {
            let sent = send_promptly(context, alert, Event::plain(key, EventState::Notice, text)).await;
            context.alert_results.note(&view.state, &alert.name, sent.as_ref().err());
            if let Err(error) = sent {
                tracing::warn!(alert = %alert.name, %error, "an alert could not be sent");
            }
        })
        .collect();
    futures_util::future::join_all(sends).await;
}

/// After a call of a browser, sends a last notice to each receiver that would no longer get the notices of [`notify`].
pub(super) async fn notify_silenced(context: &Context, before: &StateView, actor: &Actor) {
    let view = context.view();
    let mut changes = view.state.audit.range(before.revision + 1..);
    if actor.signed_in_at_ms.is_none() || !changes.any(|(_, change)| change.who == actor.who) {
        return;
    }
    let is_silenced = |old: &&Alert| {
        let new = view.state.alerts.get(&old.name).map(|found| &found.value);
        !old.mail_risks_only && new.is_none_or(|new| new.mail_risks_only || new.sealed_url != old.sealed_url)
    };
    let sends = before.state.alerts.values().map(|found| &*found.value).filter(is_silenced).map(|alert| async move {
        let Actor { who, from, .. } = actor;
        let text = format!("{who} removed, redirected or narrowed alert {} in the console, from {from}", alert.name);
        if let Err(error) =
            send_promptly(context, alert, Event::plain("alert_changed", EventState::Notice, &text)).await
        {
            tracing::warn!(alert = %alert.name, %error, "an alert could not be sent");
        }
    });
    futures_util::future::join_all(sends).await;
}

async fn send_promptly(context: &Context, alert: &Alert, event: Event) -> Result<String, String> {
    let sent = tokio::time::timeout(TEST_TIMEOUT, send(context, alert, &[event])).await;
    sent.unwrap_or_else(|_| Err("no answer in time".to_owned()))
}

fn target(context: &Context, alert: &Alert) -> Result<Target, String> {
    let secret = context.data_key.open(&SecretName::AlertUrl { alert: &alert.name }.context(), &alert.sealed_url);
    Ok(Target::parse(&String::from_utf8_lossy(&secret.map_err(|error| error.to_string())?), alert.format)?)
}

/// Returns the answer in words.
async fn send(context: &Context, alert: &Alert, events: &[Event]) -> Result<String, String> {
    let target = target(context, alert)?;
    let cluster = context.view().state.facts.as_ref().map(|facts| facts.name.clone()).unwrap_or_default();
    let body = target.body(events, &cluster, &rfc3339(now_ms())).to_string();
    let (status, answer) = context.queue.outbound().post_alert(alert, &target.url, target.header(), body).await?;
    let said = format!(
        "{} answered format {} with HTTP status {status} {}",
        target.url.host,
        target.format,
        target.quote(&answer)
    )
    .trim_end()
    .to_owned();
    if (200..300).contains(&status) { Ok(said) } else { Err(said) }
}
