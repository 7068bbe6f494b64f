//! The cluster's CA: renews certificates that it signed, and is replaced itself without an outage.
//!
//! A rotation has three steps. First every machine trusts the old and the new CA, then the new one signs, and at last
//! the old one is dropped and all secrets are sealed with a new data key. Machines notice a change of the trusted CAs
//! and renew their certificates; the next step waits for all of them.

use std::sync::Arc;

use posthouse_core::pki::{
    Authority, CA_KEY_CONTEXT, DataKey, Identity, IdentityRole, PeerInfo, PkiError, chain_public_key,
    first_certificate, sha256_hex,
};
use posthouse_policy::advice::{Warning, WarningKind, command};
use posthouse_policy::state::{AuditEvent, Change, ClusterFacts, ClusterState, Member, NewAuthority, SealedSecret};
use posthouse_proto::problem::{Exit, code};
use posthouse_proto::{rpc, v1};
use posthouse_runtime::shutdown::run_blocking;
use time::OffsetDateTime;
use tonic::Status;

use super::join::authority;
use crate::context::Context;
use crate::peers::ask;
use crate::peers::member_status::member_status;
use crate::problem::{internal, problem, reject, status};
use crate::rights::Actor;
use crate::write::write;

/// Signs a new certificate for the key of the caller's present one.
pub(crate) fn renew(
    context: &Context,
    peer: &PeerInfo,
    certificate_pem: &str,
    role: IdentityRole,
    name: &str,
) -> Result<(String, String), Status> {
    if peer.key.is_empty() || chain_public_key(certificate_pem) != peer.key {
        let cause = "the certificate in the request is not the one of this connection";
        return Err(reject("PH-TLS-008", "the certificate cannot be renewed", cause));
    }
    let chain_pem = authority(context)?
        .renew_identity(certificate_pem, role, name, OffsetDateTime::now_utc())
        .map_err(|error| internal("the certificate cannot be made", error))?;
    let view = context.view();
    let ca_pem = view.state.facts.as_ref().map(|facts| facts.ca_pem.clone()).unwrap_or_default();
    Ok((chain_pem, ca_pem))
}

fn trusts_two(facts: &ClusterFacts) -> bool {
    first_certificate(&facts.ca_pem).trim() != facts.ca_pem.trim()
}

/// Warns of a rotation that is not finished.
pub(crate) fn warning(facts: &ClusterFacts) -> Option<Warning> {
    let (rest, next) = match facts.next_ca_key {
        Some(_) => ("the new one does not sign yet", command!("posthousectl tls ca rotate")),
        None => (
            "run status once with every context, or it loses its access at the end",
            command!("posthousectl tls ca rotate --finish"),
        ),
    };
    let text = format!("the CA is being replaced, and the old one is still trusted; {rest}");
    trusts_two(facts).then(|| Warning::new(WarningKind::CaRotation, text).remedy("", next))
}

/// Machines that do not trust the CAs with this hash yet.
async fn behind(context: &Context, trust: &str) -> Vec<String> {
    let view = context.view();
    let members: Vec<Member> = view.state.members.values().map(|found| found.value.clone()).collect();
    let answers = futures_util::future::join_all(members.iter().map(|member| member_status(context, member))).await;
    let nodes = members.iter().zip(answers).filter(|(_, answer)| answer.as_ref().is_none_or(|one| one.trust != trust));
    let mut behind: Vec<String> = nodes.map(|(member, _)| member.name.clone()).collect();
    let fronts = super::fronts::list(&view, &context.fronts).into_iter();
    let fronts = fronts.filter(|front| front.report.as_ref().is_none_or(|report| report.trust != trust));
    behind.extend(fronts.map(|front| front.name));
    behind
}

/// Takes the next step of a rotation, if every machine has followed the last one.
pub(crate) async fn rotate(
    context: &Arc<Context>,
    actor: &Actor,
    request: v1::RotateAuthorityRequest,
) -> Result<v1::RotateAuthorityReply, Status> {
    let v1::RotateAuthorityRequest { finish, options } = request;
    let view = context.view();
    let facts = view.state.facts.clone().ok_or_else(|| internal("the state is empty", "cluster init has not run"))?;
    let step = match (&facts.next_ca_key, trusts_two(&facts)) {
        (Some(_), _) => "trusted",
        (None, true) => "signing",
        (None, false) => "none",
    };
    let answer = |step: &str, waiting: Vec<String>, written: v1::WriteReply| {
        Ok(v1::RotateAuthorityReply { step: step.to_owned(), waiting, written: Some(written) })
    };
    let waiting = behind(context, &sha256_hex(facts.ca_pem.as_bytes())).await;
    let dry_run = actor.is_dry_run(options.as_ref());
    let unchanged = v1::WriteReply { revision: view.revision, dry_run, ..v1::WriteReply::default() };
    let (next, new) = match (step, finish) {
        ("none", true) => {
            return Err(status(problem(
                Exit::No,
                "PH-TLS-009",
                "there is no rotation to finish",
                "the cluster has one CA",
                "begin one: posthousectl tls ca rotate",
            )));
        }
        _ if !waiting.is_empty() => return answer(step, waiting, unchanged),
        ("none", false) => ("trusted", begin(context, &facts)?),
        ("trusted", _) => ("signing", sign_with_new(context, &facts)?),
        (_, false) => return answer(step, waiting, unchanged),
        (_, true) => {
            let keys = context.data_key.with_new_key();
            if !dry_run {
                give_to_members(context, &keys).await?;
            }
            ("finished", finish_rotation(&keys, &view.state, &facts, view.revision)?)
        }
    };
    let written = write(context, actor, options, Change::PutAuthority(Box::new(new)), vec![]).await?;
    answer(next, Vec::new(), written)
}

/// A new CA that all machines trust beside the old one.
fn begin(context: &Context, facts: &ClusterFacts) -> Result<NewAuthority, Status> {
    let (next, key) = Authority::create(&facts.name, &facts.id, OffsetDateTime::now_utc())
        .map_err(|error| internal("the authority cannot be made", error))?;
    let sealed = context.data_key.seal(CA_KEY_CONTEXT, &key);
    Ok(NewAuthority {
        ca_pem: format!("{}{}", facts.ca_pem, next.ca_pem()),
        sealed_ca_key: facts.sealed_ca_key.clone(),
        next_ca_key: Some(sealed.map_err(|error| internal("a secret cannot be sealed", error))?),
        ca_bridge: facts.ca_bridge.clone(),
        what: "created a new CA; all machines trust it beside the old one".to_owned(),
        resealed: Vec::new(),
        base: 0,
    })
}

/// The new CA comes first.
fn sign_with_new(context: &Context, facts: &ClusterFacts) -> Result<NewAuthority, Status> {
    let unusable = |error: PkiError| internal("the new CA cannot sign", error);
    let old_pem = first_certificate(&facts.ca_pem);
    let new_pem = facts.ca_pem.strip_prefix(old_pem).unwrap_or_default();
    let next_ca_key = facts.next_ca_key.clone().unwrap_or_else(|| facts.sealed_ca_key.clone());
    let old = Authority::of_cluster(facts, &context.data_key).map_err(unusable)?;
    let key = context.data_key.open(CA_KEY_CONTEXT, &next_ca_key).map_err(|error| unusable(error.into()))?;
    let new = Authority::load(new_pem, &key, &facts.id).map_err(unusable)?;
    Ok(NewAuthority {
        ca_pem: format!("{new_pem}{old_pem}"),
        sealed_ca_key: next_ca_key,
        next_ca_key: None,
        ca_bridge: old.bridge_to(&new, &facts.name, OffsetDateTime::now_utc()).map_err(unusable)?,
        what: "the new CA signs".to_owned(),
        resealed: Vec::new(),
        base: 0,
    })
}

/// Has every member store these data keys.
async fn give_to_members(context: &Arc<Context>, keys: &DataKey) -> Result<(), Status> {
    let request = v1::AddDataKeyRequest { data_keys: keys.to_bytes() };
    let (_, unreachable) = ask(context, "", rpc::AddDataKey, &request).await;
    if !unreachable.is_empty() {
        let cause = format!("{} did not store the new data key", unreachable.join(", "));
        return Err(reject(code::PARTIAL, "the rotation is not finished; nothing was changed", cause));
    }
    store_data_keys(context, keys).await
}

/// Drops the old CA, and seals all secrets with the newest of `keys`.
fn finish_rotation(
    keys: &DataKey,
    state: &ClusterState,
    facts: &ClusterFacts,
    base: u64,
) -> Result<NewAuthority, Status> {
    let again = |context: &str, sealed: &SealedSecret| keys.seal(context, &keys.open(context, sealed)?);
    let resealed = state.resealed(again).map_err(|error| internal("a secret cannot be sealed again", error))?;
    let ca_key = again(CA_KEY_CONTEXT, &facts.sealed_ca_key)
        .map_err(|error| internal("the key of the CA cannot be sealed again", error))?;
    Ok(NewAuthority {
        ca_pem: first_certificate(&facts.ca_pem).to_owned(),
        sealed_ca_key: ca_key,
        next_ca_key: None,
        ca_bridge: facts.ca_bridge.clone(),
        what: AuditEvent::DroppedCa.to_string(),
        resealed,
        base,
    })
}

/// Stores the data keys that another member sends, which include all that this one has.
pub(crate) async fn add_data_key(
    context: &Context,
    actor: &Actor,
    request: &v1::AddDataKeyRequest,
) -> Result<v1::AddDataKeyReply, Status> {
    if !actor.is_member {
        return Err(reject("PH-AUTH-001", "not permitted", "only members give each other data keys"));
    }
    let keys = DataKey::from_bytes(&request.data_keys).map_err(|error| internal("these are no data keys", error))?;
    store_data_keys(context, &keys).await?;
    Ok(v1::AddDataKeyReply {})
}

async fn store_data_keys(context: &Context, keys: &DataKey) -> Result<(), Status> {
    let (dir, stored) = (context.data_dir.clone(), keys.clone());
    run_blocking(move || Identity::save_data_key(&dir, &stored))
        .await
        .map_err(|error| internal("the data key cannot be stored", error))?;
    context.data_key.replace(keys);
    Ok(())
}

/// A new certificate for the administrator who calls.
pub(crate) fn renew_administrator(
    context: &Context,
    actor: &Actor,
    peer: &PeerInfo,
    request: &v1::RenewCertificateRequest,
) -> Result<v1::RenewCertificateReply, Status> {
    let (chain_pem, ca_pem) = renew(context, peer, &request.certificate_pem, IdentityRole::Admin, &actor.who)?;
    Ok(v1::RenewCertificateReply { chain_pem, ca_pem })
}
