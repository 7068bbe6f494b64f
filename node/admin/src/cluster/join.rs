//! The Join service lets a machine with a token join as a node or front. The machine has no certificate yet. It
//! verifies this cluster by the hash in its token before it sends the token's secret.

use std::net::IpAddr;

use posthouse_core::pki::{Authority, IdentityRole, chain_public_key, sha256_hex};
use posthouse_core::rpc::{host_of, peer};
use posthouse_policy::release;
use posthouse_policy::state::{
    Change, Command, Feature, FrontSigningKey, JoinRole, MachineKind, MemberService, Outcome, SecretName, apply,
};
use posthouse_proto::v1::{self, join_server::Join};
use posthouse_runtime::clock::now_ms;
use time::OffsetDateTime;
use tonic::{Request, Response, Status};

use super::departure;
use crate::context::{Context, ContextSlot};
use crate::convert::machine_name;
use crate::problem::{internal, not_committed, refused, reject};

#[derive(Clone)]
pub struct JoinService {
    slot: ContextSlot,
}

impl JoinService {
    /// The service works once `slot` has a context.
    #[must_use]
    pub fn new(slot: ContextSlot) -> Self {
        Self { slot }
    }
}

#[tonic::async_trait]
impl Join for JoinService {
    async fn join(&self, request: Request<v1::JoinRequest>) -> Result<Response<v1::JoinReply>, Status> {
        let from = peer(&request).from;
        let context = self.slot.get().cloned().ok_or_else(|| Status::unavailable("not a member yet"))?;
        let request = request.into_inner();
        let pass = Pass::Token(sha256_hex(&request.token_secret));
        admit(&context, request, pass, &from).await.map(Response::new)
    }
}

/// Why a machine may join.
pub(super) enum Pass {
    /// The SHA-256 of a token's secret, which the replicated state checks.
    Token(String),
    /// It has proved the secret for this kind of machine.
    Secret(MachineKind),
}

impl Pass {
    fn secret_sha256(&self) -> String {
        match self {
            Self::Token(sha256) => sha256.clone(),
            Self::Secret(_) => String::new(),
        }
    }
}

pub(super) async fn admit(
    context: &Context,
    request: v1::JoinRequest,
    pass: Pass,
    from: &str,
) -> Result<v1::JoinReply, Status> {
    machine_name(&request.name)?;
    if release::is_too_old(&request.version) {
        return Err(reject(
            "PH-JOIN-009",
            "this machine runs an older version than the cluster needs",
            release::rule(),
        ));
    }
    let role = context.view().state.join_tokens.get(&request.token_id).map(|found| found.value.role);
    let joined = match (&pass, role) {
        (Pass::Secret(MachineKind::Front), _) | (Pass::Token(_), Some(JoinRole::Front)) => {
            add_front(context, request, &pass, from).await
        }
        // The replicated state refuses an unknown token.
        _ => add_member(context, request, &pass, from).await,
    };
    match &joined {
        Ok(reply) => tracing::info!(role = %reply.role, node.id = reply.node_id, %from, "joined"),
        Err(error) => tracing::warn!(%from, error = error.message(), "join refused"),
    }
    joined
}

/// The result of admitting a machine.
struct Admitted {
    revision: u64,
    assigned: Option<u64>,
    warnings: Vec<String>,
}

async fn propose(context: &Context, name: &str, from: &str, pass: &Pass, change: Change) -> Result<Admitted, Status> {
    let has_secret = matches!(pass, Pass::Secret(_));
    let change = if has_secret { Change::AdmitBySecret(Box::new(change)) } else { change };
    let command = Command {
        who: format!("join:{name}"),
        from: from.to_owned(),
        at_ms: now_ms(),
        reason: String::new(),
        if_revision: None,
        accept_risk: false,
        change,
    };
    // Such a machine asks again and again, and a refusal would be an entry of the log each time.
    let view = context.view();
    if has_secret && let Outcome::Refused(refusal) = apply(&mut view.state.clone(), &command, view.revision + 1).outcome
    {
        return Err(refused(refusal));
    }
    let notices = departure::end_contexts(context, &command, false).await?;
    let committed = context.raft.propose(command).await.map_err(|error| not_committed(&error))?;
    match committed.outcome {
        Outcome::Applied { assigned, mut warnings, .. } => {
            warnings.extend(notices.iter().map(ToString::to_string));
            for warning in &warnings {
                tracing::warn!(name, from, warning, "joined, but");
            }
            Ok(Admitted { revision: committed.revision, assigned, warnings })
        }
        Outcome::Refused(refusal) => Err(refused(refusal)),
    }
}

/// Admits a node: signs its certificate and adds it to the cluster state, which checks the token.
async fn add_member(
    context: &Context,
    request: v1::JoinRequest,
    pass: &Pass,
    from: &str,
) -> Result<v1::JoinReply, Status> {
    let (level, theirs) = (context.view().state.level(), request.level);
    if theirs < level {
        return Err(reject(
            "PH-JOIN-009",
            "this machine runs an older version than the cluster needs",
            format!("the cluster has feature level {level}, and version {} supports {theirs}", request.version),
        ));
    }
    // Signs first, so that an invalid request does not use up the token.
    let authority = authority(context)?;
    let certificate_pem = sign(&authority, &request, IdentityRole::Node)?;
    let replaces = Some(request.replaces.clone()).filter(|name| !name.is_empty());
    let view = context.view();
    let token = view.state.join_tokens.get(&request.token_id);
    let secret_sha256 = pass.secret_sha256();
    // Without a valid token nothing is asked; the replicated state refuses the request.
    let is_valid =
        matches!(pass, Pass::Secret(_)) || token.is_some_and(|found| found.value.secret_sha256 == secret_sha256);
    let mut secrets = Vec::new();
    if let Some(name) = replaces.as_ref().filter(|_| is_valid) {
        if matches!(pass, Pass::Token(_)) {
            secrets = departure::admitting_secrets(context, MachineKind::Node, name).await;
        }
        super::members::check_replaced(context, name).await?;
    }
    let services = request
        .services
        .iter()
        .map(|service| MemberService {
            port: u16::try_from(service.port).unwrap_or(0),
            address: service.address.clone(),
            implicit_tls: service.implicit_tls,
        })
        .collect();
    let replaced = replaces.as_ref().and_then(|name| view.state.shadow_assignment(view.state.member_named(name)?.id));
    let replaced_spool_id = replaced.map(|assignment| assignment.spool_id.clone()).unwrap_or_default();
    let change = Change::AddMember {
        token_id: request.token_id.clone(),
        secret_sha256,
        name: request.name.clone(),
        rpc_address: request.advertise.clone(),
        services,
        version: request.version.clone(),
        http_address: request.http_address.clone(),
        replaces,
        public_key: known_key(context, &certificate_pem),
    };
    let Admitted { revision, assigned, mut warnings } = propose(context, &request.name, from, pass, change).await?;
    warnings.extend(secrets.iter().map(ToString::to_string));
    let node_id = assigned.ok_or_else(|| internal("no node id was given out", "the state answered none"))?;
    let view = context.view();
    let role = view.state.members.get(&node_id).map_or("voter", |found| match found.value.role {
        posthouse_policy::state::MemberRole::Voter => "voter",
        posthouse_policy::state::MemberRole::Learner => "learner",
    });
    let mut reply = reply(context, role, certificate_pem, revision)?;
    (reply.node_id, reply.warnings, reply.replaced_spool_id) = (node_id, warnings, replaced_spool_id);
    Ok(reply)
}

/// Admits a front, as [`add_member`] does a node, and creates the key that signs its PROXY headers.
async fn add_front(
    context: &Context,
    request: v1::JoinRequest,
    pass: &Pass,
    from: &str,
) -> Result<v1::JoinReply, Status> {
    let is_known = context.view().state.fronts.contains_key(&request.name);
    if matches!(pass, Pass::Secret(_)) && is_known && context.fronts.signs_with(&request.name).is_some() {
        let message = format!("a front named \"{}\" has joined already", request.name);
        return Err(reject("PH-FRONT-003", message, "it has reported within the last seconds"));
    }
    let mut source_addresses = Vec::new();
    for text in &request.source_addresses {
        let address: IpAddr = text.parse().map_err(|_| {
            reject(
                "PH-FRONT-004",
                format!("\"{text}\" is not an address"),
                "nodes need the address that the front connects from",
            )
        })?;
        source_addresses.push(address.to_canonical());
    }
    if source_addresses.is_empty() {
        source_addresses.extend(host_of(from));
    }
    let authority = authority(context)?;
    let certificate_pem = sign(&authority, &request, IdentityRole::Front)?;
    let key_id: String = posthouse_core::pki::random::<8>().iter().map(|byte| format!("{byte:02x}")).collect();
    let key = posthouse_core::pki::random::<32>();
    let sealed_key = context
        .data_key
        .seal(&SecretName::FrontKey { front: &request.name, id: &key_id }.context(), &key)
        .map_err(|error| internal("the signing key cannot be sealed", error))?;
    let change = Change::AddFront {
        token_id: request.token_id.clone(),
        secret_sha256: pass.secret_sha256(),
        name: request.name.clone(),
        source_addresses,
        key: FrontSigningKey { id: key_id.clone(), sealed_key },
        http_address: request.http_address.clone(),
        public_key: known_key(context, &certificate_pem),
    };
    let Admitted { revision, warnings, .. } = propose(context, &request.name, from, pass, change).await?;
    let mut reply = reply(context, "front", certificate_pem, revision)?;
    reply.warnings = warnings;
    reply.front_key_id = key_id;
    reply.front_key = key.to_vec();
    Ok(reply)
}

/// The key to store for a machine. Members of older versions cannot store it, and all of them must store the same.
fn known_key(context: &Context, certificate_pem: &str) -> String {
    if context.view().state.has(Feature::IdentityKeys) { chain_public_key(certificate_pem) } else { String::new() }
}

/// The cluster's CA, ready to sign.
pub(crate) fn authority(context: &Context) -> Result<Authority, Status> {
    let view = context.view();
    let facts = view.state.facts.as_ref().ok_or_else(|| internal("the state is empty", "cluster init has not run"))?;
    Authority::of_cluster(facts, &context.data_key).map_err(|error| internal("the authority cannot sign", error))
}

fn sign(authority: &Authority, request: &v1::JoinRequest, role: IdentityRole) -> Result<String, Status> {
    authority
        .sign_request(&request.csr_pem, role, &request.name, OffsetDateTime::now_utc())
        .map_err(|error| reject("PH-JOIN-004", "the certificate request is not valid", error))
}

fn reply(context: &Context, role: &str, certificate_pem: String, revision: u64) -> Result<v1::JoinReply, Status> {
    let view = context.view();
    let facts = view.state.facts.as_ref().ok_or_else(|| internal("the state is empty", "cluster init has not run"))?;
    Ok(v1::JoinReply {
        cluster: facts.name.clone(),
        cluster_id: facts.id.clone(),
        node_id: 0,
        role: role.to_owned(),
        certificate_pem,
        ca_pem: facts.ca_pem.clone(),
        endpoints: view.state.members.values().map(|found| found.value.rpc_address.clone()).collect(),
        front_key_id: String::new(),
        front_key: Vec::new(),
        revision,
        warnings: Vec::new(),
        replaced_spool_id: String::new(),
    })
}
