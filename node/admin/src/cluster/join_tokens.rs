//! Join tokens: a new machine shows one to become a node or a front.

use posthouse_core::pki::{JoinTokenText, sha256_hex};
use posthouse_policy::advice::command;
use posthouse_policy::state::{Change, JoinRole, JoinToken};
use posthouse_proto::problem::code;
use posthouse_proto::v1;
use posthouse_proto::words::MachineRole;
use posthouse_runtime::clock::{now_ms, rfc3339};
use tonic::Status;

use crate::context::Context;
use crate::problem::{internal, reject};
use crate::rights::Actor;
use crate::write::write;

/// Default lifetime of a join token. k3s and kubeadm allow up to a day; an hour is enough to type it.
const TOKEN_TTL_SECS: u64 = 3600;

/// Longest lifetime of a join token. A longer one would amount to a password.
const TOKEN_TTL_SECS_MAX: u64 = 7 * 24 * 3600;

/// Creates a join token and the command that uses it.
pub(crate) async fn create_join_token(
    context: &Context,
    actor: &Actor,
    request: v1::CreateJoinTokenRequest,
) -> Result<v1::CreateJoinTokenReply, Status> {
    let role = match request.role() {
        _ if request.role.is_empty() => JoinRole::Voter,
        MachineRole::Voter => JoinRole::Voter,
        MachineRole::Learner => JoinRole::Learner,
        MachineRole::Front => JoinRole::Front,
        MachineRole::Other => {
            let cause = format!("\"{}\" is not voter, learner or front", request.role);
            return Err(reject(code::JOIN_TOKEN_INVALID, "the role is not valid", cause));
        }
    };
    let ttl_secs = if request.ttl_secs == 0 { TOKEN_TTL_SECS } else { request.ttl_secs };
    if ttl_secs > TOKEN_TTL_SECS_MAX {
        return Err(reject(code::JOIN_TOKEN_INVALID, "the lifetime is too long", "a join token lives at most 7 days"));
    }
    let view = context.view();
    let facts = view.state.facts.clone().ok_or_else(|| internal("the state is empty", "cluster init has not run"))?;
    let ca_sha256 = ca_sha256(&facts.ca_pem)?;
    let (id, secret) = (hex(&posthouse_core::pki::random::<6>()), hex(&posthouse_core::pki::random::<32>()));
    let expires_at_ms = now_ms() + i64::try_from(ttl_secs).unwrap_or(i64::MAX / 2000) * 1000;
    let token = JoinToken {
        id: id.clone(),
        secret_sha256: sha256_hex(secret.as_bytes()),
        role,
        uses_left: request.uses.max(1),
        expires_at_ms,
        created_by: actor.who.clone(),
    };
    let written = write(context, actor, request.options, Change::CreateJoinToken { token }, vec![]).await?;
    let endpoints = view.state.members.values().map(|found| found.value.rpc_address.clone()).collect();
    let token = JoinTokenText { id: id.clone(), secret, ca_sha256, endpoints, role: role.as_str().to_owned() }.encode();
    let noun = if role == JoinRole::Front { "front" } else { "node" };
    // Arguments end up in logs, so the command has the token only if it uses the token up.
    let argument = if request.uses <= 1 { Some(&token) } else { None };
    Ok(v1::CreateJoinTokenReply {
        id,
        command: command!("posthousectl", noun, "add").option("--token", argument).to_string(),
        token,
        expires_at: rfc3339(expires_at_ms),
        revision: written.revision,
    })
}

/// The hash by which a joining machine recognises the cluster.
pub(crate) fn ca_sha256(ca_pem: &str) -> Result<String, Status> {
    use rustls::pki_types::CertificateDer;
    use rustls::pki_types::pem::PemObject;
    let der = CertificateDer::from_pem_slice(ca_pem.as_bytes())
        .map_err(|error| internal("the authority's certificate cannot be read", error))?;
    Ok(sha256_hex(&der))
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Lists the tokens that are still valid.
pub(crate) fn list_join_tokens(context: &Context) -> v1::ListJoinTokensReply {
    let (view, now_ms) = (context.view(), now_ms());
    let tokens = view.state.join_tokens.values();
    let tokens = tokens.filter(|found| found.value.uses_left > 0 && found.value.expires_at_ms > now_ms);
    let tokens = tokens.map(|found| v1::JoinToken {
        id: found.value.id.clone(),
        role: found.value.role.as_str().to_owned(),
        uses_left: found.value.uses_left,
        expires_at: rfc3339(found.value.expires_at_ms),
        created_by: found.value.created_by.clone(),
        revision: found.revision,
    });
    v1::ListJoinTokensReply { tokens: tokens.collect() }
}
