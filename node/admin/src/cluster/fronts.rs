//! Fronts in the Admin API: their status, draining, and rotation of their signing keys. Status reports of fronts are
//! only kept in memory, on every node that a front is connected to.

use std::time::Duration;

use posthouse_policy::advice::{Warning, WarningKind, command};
use posthouse_policy::state::{Change, FrontSigningKey, MachineKind, MemberState, SecretName, StateView};
use posthouse_proto::problem::{Exit, code};
use posthouse_proto::v1;
use posthouse_proto::words::NodeState;
use posthouse_runtime::clock::rfc3339;
use tokio::time::Instant;
use tonic::Status;

use super::departure;
use crate::context::Context;
use crate::context::front_reports::FrontReports;
use crate::peers::await_revision;
use crate::problem::{internal, not_found, problem, reject, status as failed};
use crate::rights::Actor;
use crate::words;
use crate::write::write;

/// Time limit for all nodes to apply a new key.
const PUBLISH_TIMEOUT_MS: u64 = 10_000;
/// Time limit for a front to sign with a new key.
const SIGN_TIMEOUT: Duration = Duration::from_secs(10);
/// How often the front's report is checked meanwhile.
const LOOK_INTERVAL: Duration = Duration::from_millis(50);
/// How long headers signed with the old key may still arrive: one connect and one write.
const IN_FLIGHT: Duration = Duration::from_secs(2);

/// All joined fronts, with their latest reports.
pub(crate) fn list(view: &StateView, reports: &FrontReports) -> Vec<v1::Front> {
    let fronts = view.state.fronts.values().map(|found| {
        let front = &found.value;
        let (report, at_ms) = reports.of(&front.name).unzip();
        v1::Front {
            name: front.name.clone(),
            source_addresses: front.source_addresses.iter().map(ToString::to_string).collect(),
            key_id: front.signing_key_id().to_owned(),
            state: words::node_state(front.state).into(),
            http_address: front.http_address.clone(),
            revision: found.revision,
            report,
            reported_at: at_ms.map(rfc3339).unwrap_or_default(),
            key_ids: front.keys.iter().map(|key| key.id.clone()).collect(),
            shut_out: reports.why_shut_out(&front.name),
        }
    });
    fronts.collect()
}

/// For each virtual address, the fronts whose machines hold it.
pub(crate) fn virtual_addresses(view: &StateView, fronts: &[v1::Front]) -> Vec<v1::VirtualAddress> {
    let holds = |front: &&v1::Front, address: &String| {
        front.report.as_ref().is_some_and(|report| report.virtual_addresses.contains(address))
    };
    let known = view.state.settings.virtual_addresses.iter().map(ToString::to_string);
    let found = known.map(|address| {
        let holding = fronts.iter().filter(|front| holds(front, &address)).map(|front| front.name.clone());
        v1::VirtualAddress { fronts: holding.collect(), address }
    });
    found.collect()
}

/// Warns of virtual addresses that several machines hold. One that no machine holds is a mail risk.
pub(crate) fn address_warnings(addresses: &[v1::VirtualAddress]) -> Vec<Warning> {
    let warning = |found: &v1::VirtualAddress| match found.fronts.as_slice() {
        [] | [_] => None,
        several => {
            let text = format!("{} have {} at once: do they hear each other?", several.join(" and "), found.address);
            Some(Warning::new(WarningKind::AddressHeldTwice, text).about("address", &found.address))
        }
    };
    addresses.iter().filter_map(warning).collect()
}

pub(crate) async fn remove(
    context: &Context,
    actor: &Actor,
    request: v1::NameRequest,
) -> Result<v1::WriteReply, Status> {
    let notices = departure::admitting_secrets(context, MachineKind::Front, &request.name).await;
    departure::remove(context, actor, request.options, Change::RemoveFront { name: request.name }, notices).await
}

/// Drains or resumes a front.
pub(crate) async fn set_state(
    context: &Context,
    actor: &Actor,
    request: v1::SetFrontStateRequest,
) -> Result<v1::WriteReply, Status> {
    let state = match request.state() {
        NodeState::Active => MemberState::Active,
        NodeState::Draining => MemberState::Draining,
        NodeState::Other => {
            let cause = format!("\"{}\" is not active or draining", request.state);
            return Err(reject("PH-FRONT-011", "the front state is not valid", cause));
        }
    };
    let change = Change::SetFrontState { name: request.front, state };
    write(context, actor, request.options, change, vec![]).await
}

/// Rotates a front's signing key: add the new key, wait until all nodes have it, let the front sign with it, remove the
/// old one. An interrupted rotation continues where it stopped.
pub(crate) async fn rotate_key(
    context: &Context,
    actor: &Actor,
    request: v1::RotateFrontKeyRequest,
) -> Result<v1::RotateFrontKeyReply, Status> {
    let v1::RotateFrontKeyRequest { name, options, skip_unreachable } = request;
    let view = context.view();
    let front = view.state.fronts.get(&name).map(|found| found.value.clone());
    let front = front.ok_or_else(|| not_found(code::FRONT_NOT_FOUND, "front", &name))?;
    let signs_with = front.signing_key_id().to_owned();
    let pending = front.keys.iter().find(|key| key.id != signs_with);
    // The front already signs with the newest key, and older ones are still accepted: only the last step is missing.
    let is_signing = pending.is_some() && front.keys.last().is_some_and(|key| key.id == signs_with);
    let (old_key_id, new_key_id) = match pending {
        Some(old) if is_signing => (old.id.clone(), signs_with),
        Some(new) => (signs_with, new.id.clone()),
        None => {
            let id: String = posthouse_core::pki::random::<8>().iter().map(|byte| format!("{byte:02x}")).collect();
            let sealed_key = context
                .data_key
                .seal(&SecretName::FrontKey { front: &name, id: &id }.context(), &posthouse_core::pki::random::<32>())
                .map_err(|error| internal("the signing key cannot be sealed", error))?;
            let key = FrontSigningKey { id: id.clone(), sealed_key };
            let change = Change::AddFrontKey { name: name.clone(), key };
            let written = write(context, actor, options.clone(), change, vec![]).await?;
            if written.dry_run {
                return Ok(v1::RotateFrontKeyReply {
                    old_key_id: signs_with,
                    new_key_id: id,
                    revision: written.revision,
                    skipped: vec![],
                });
            }
            (signs_with, id)
        }
    };
    let mut options = options.unwrap_or_default();
    // The revision in the request only applied to the first step.
    options.if_revision = None;
    let mut skipped = Vec::new();
    if !is_signing {
        skipped = unaware(context, context.view().revision).await;
        if !skipped.is_empty() && !skip_unreachable {
            return Err(not_everywhere(&name, &skipped));
        }
        let change = Change::SignWithFrontKey { name: name.clone(), id: new_key_id.clone() };
        let written = write(context, actor, Some(options.clone()), change, vec![]).await?;
        if written.dry_run {
            return Ok(v1::RotateFrontKeyReply { old_key_id, new_key_id, revision: written.revision, skipped });
        }
    }
    signs(context, &name, &new_key_id).await?;
    tokio::time::sleep(IN_FLIGHT).await;
    let change = Change::RetireFrontKeys { name: name.clone(), keep: new_key_id.clone() };
    let written = write(context, actor, Some(options), change, vec![]).await?;
    Ok(v1::RotateFrontKeyReply { old_key_id, new_key_id, revision: written.revision, skipped })
}

/// Waits until every node has applied `revision`. Returns those that have not in time; they would refuse headers signed
/// with the new key, also after a start without the others.
async fn unaware(context: &Context, revision: u64) -> Vec<String> {
    let request = v1::AwaitRevisionRequest { revision, timeout_ms: PUBLISH_TIMEOUT_MS };
    let v1::AwaitRevisionReply { missing, absent, .. } = await_revision(context, &request).await;
    [missing, absent].concat()
}

fn not_everywhere(front: &str, missing: &[String]) -> Status {
    failed(problem(
        Exit::TimedOut,
        "PH-FRONT-012",
        format!("some nodes do not have the new key of front {front} yet"),
        format!("{} did not confirm it, so the front still signs with the old key", missing.join(", ")),
        &format!(
            "when they answer, repeat {}; if the old key has leaked, add --skip-unreachable now",
            command!("posthousectl front rotate-key", front)
        ),
    ))
}

/// Waits until the front reports that it signs with `id`.
async fn signs(context: &Context, front: &str, id: &str) -> Result<(), Status> {
    let until = Instant::now() + SIGN_TIMEOUT;
    loop {
        let said = context.fronts.of(front);
        if said.as_ref().is_some_and(|(report, _)| report.signing_key_id == id) {
            return Ok(());
        }
        if Instant::now() >= until {
            let cause = match said {
                Some((report, _)) => format!("it says that it signs with {}", report.signing_key_id),
                None => "it does not watch the node that was asked".to_owned(),
            };
            return Err(failed(problem(
                Exit::TimedOut,
                "PH-FRONT-013",
                format!("front {front} does not sign with its new key yet"),
                format!("{cause}; nodes accept both keys until it does"),
                &format!("when it is connected, repeat {}", command!("posthousectl front rotate-key", front)),
            )));
        }
        tokio::time::sleep(LOOK_INTERVAL).await;
    }
}
