//! Fronts in the Admin API: their status, draining, and rotation of their signing keys. Status reports of fronts are
//! only kept in memory, on every node that a front is connected to.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use posthouse_client::virtual_ips::{served_in, served_out};
use posthouse_policy::advice::command;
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

/// The list that the machines follow.
pub(crate) fn served(view: &StateView) -> Option<v1::ServedAddresses> {
    let served = view.state.settings.served_addresses.as_ref()?;
    Some(v1::ServedAddresses {
        addresses: served.iter().map(served_out).collect(),
        revision: view.state.settings.revision,
    })
}

/// What the fronts report about each virtual IP.
pub(crate) fn virtual_addresses(view: &StateView, fronts: &[v1::Front]) -> Vec<v1::VirtualAddress> {
    view.state.settings.virtual_ips().into_iter().map(|address| reported(address, fronts)).collect()
}

pub(crate) fn reported(address: IpAddr, fronts: &[v1::Front]) -> v1::VirtualAddress {
    let mut found = v1::VirtualAddress { address: address.to_string(), ..Default::default() };
    let mut open_ports = BTreeSet::new();
    let mut closed_ports = BTreeSet::new();
    let mut other_macs = BTreeSet::new();
    for (name, report) in fronts.iter().filter_map(|front| Some((&front.name, front.report.as_ref()?))) {
        let mut served = report.machine.iter().flat_map(|machine| &machine.served);
        if served.any(|served| served_in(served).is_ok_and(|served| served.address == address)) {
            found.served_by.push(name.clone());
        }
        if report.virtual_addresses.contains(&found.address) {
            found.fronts.push(name.clone());
            let findings = report.machine.iter().flat_map(|machine| &machine.findings);
            let watched = findings.filter(|finding| finding.question == 0 && finding.address == found.address);
            other_macs.extend(watched.flat_map(|finding| finding.other_macs.clone()));
        } else if let Some(check) = report.address_checks.iter().find(|check| check.address == found.address) {
            if !check.open_ports.is_empty() {
                found.reached_from.push(name.clone());
            }
            open_ports.extend(check.open_ports.iter().copied());
            closed_ports.extend(check.closed_ports.iter().copied());
        }
    }
    found.closed_ports = closed_ports.difference(&open_ports).copied().collect();
    found.other_macs = other_macs.into_iter().collect();
    found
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
