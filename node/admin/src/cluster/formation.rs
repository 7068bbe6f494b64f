//! The Formation service, for callers that prove a secret: tells a node whether this one is a member, admits nodes and
//! fronts without a token, and gives the holder of an administrator's token the cluster's CA.

use std::sync::{Arc, Mutex, PoisonError};

use posthouse_core::rpc::{host_of, peer};
use posthouse_core::telemetry::LogThrottle;
use posthouse_policy::state::MachineKind;
use posthouse_proto::v1;
use posthouse_proto::v1::formation_server::Formation;
use posthouse_runtime::clock::now_ms;
use posthouse_runtime::join_section::JoinSection;
use posthouse_runtime::shared_secret::{SECRETS_MAX, Secret, Side};
use posthouse_runtime::shutdown::run_blocking;
use tonic::{Request, Response, Status};

use super::join::{Pass, admit};
use super::join_tokens;
use super::setup_secrets::is_secret_of_setup;
use crate::context::{Context, ContextSlot};
use crate::problem::reject;

/// How far a node is, as it tells others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// It has never been a member.
    Empty,
    /// It is starting, or its identity is not on disk yet. A crash would leave whom it admits in a cluster without it.
    Busy,
    Former,
    Member,
}

/// Clones share the phase.
#[derive(Clone)]
pub struct FormationService {
    slot: ContextSlot,
    join: Option<JoinSection>,
    process: String,
    phase: Arc<Mutex<Phase>>,
    refusals: Arc<LogThrottle>,
}

impl FormationService {
    #[must_use]
    pub fn new(slot: ContextSlot, join: Option<JoinSection>) -> Self {
        let process = join_tokens::hex(&posthouse_core::pki::random::<16>());
        Self { slot, join, process, phase: Arc::new(Mutex::new(Phase::Busy)), refusals: Arc::default() }
    }

    #[must_use]
    pub fn process(&self) -> &str {
        &self.process
    }

    #[must_use]
    pub fn phase(&self) -> Phase {
        let phase = *self.phase.lock().unwrap_or_else(PoisonError::into_inner);
        let is_removed = self.slot.get().is_some_and(|context| context.is_removed());
        if phase == Phase::Member && is_removed { Phase::Former } else { phase }
    }

    pub fn set_phase(&self, phase: Phase) {
        *self.phase.lock().unwrap_or_else(PoisonError::into_inner) = phase;
    }

    /// The secrets that a caller of this kind may prove.
    async fn secrets(&self, kind: &str) -> Result<Vec<Secret>, String> {
        let (key, file) = match (kind, &self.join) {
            ("token", _) => {
                let view = self.slot.get().ok_or("the node belongs to no cluster yet")?.view();
                let all = view.state.administrators.values().map(|found| &found.value);
                let tokens = all.filter(|one| !one.token_sha256.is_empty() && one.is_active(now_ms()));
                return Ok(tokens.map(|one| Secret::of_hash(&one.token_sha256)).collect());
            }
            (_, None) => return Err("the node runs without [join]".to_owned()),
            ("node", Some(join)) => ("secret_file", Some(join.secret_file.clone())),
            (_, Some(join)) => ("front_secret_file", join.front_secret_file.clone()),
        };
        let file = file.ok_or_else(|| format!("the node runs without join.{key}"))?;
        // The caller has proved nothing yet, so it is not told about files.
        let read = run_blocking(move || Secret::read(&file)).await;
        read.map_err(|_| format!("the node cannot use its join.{key}; see posthouse check-config there"))
    }

    /// Refuses to admit a machine that has proved a secret of setup.
    async fn must_admit(&self, kind: MachineKind) -> Result<(), Status> {
        let file = self.join.as_ref().and_then(|join| match kind {
            MachineKind::Node => Some(join.secret_file.clone()),
            MachineKind::Front => join.front_secret_file.clone(),
        });
        if run_blocking(move || file.is_some_and(|file| is_secret_of_setup(&file))).await {
            let fix = match kind {
                MachineKind::Node => "on a member: posthousectl cluster join-token create",
                MachineKind::Front => "on a machine whose node is a member: sudo posthouse setup",
            };
            let cause = format!("a secret of posthouse setup admits no machine; {fix}");
            return Err(reject("PH-JOIN-010", "the secret is not accepted", cause));
        }
        Ok(())
    }

    /// Checks the caller's proof, and returns ours.
    async fn prove(&self, request: &Request<v1::AskRequest>) -> Result<Vec<u8>, String> {
        let binding = peer(request).binding.ok_or("a proof needs TLS 1.3")?;
        let v1::AskRequest { kind, proofs, cluster, .. } = request.get_ref();
        let proofs = || proofs.iter().take(SECRETS_MAX);
        let secrets = self.secrets(kind).await?;
        let found =
            secrets.iter().find(|secret| proofs().any(|proof| secret.is_proved_by(proof, &binding, Side::Client)));
        let wrong = match kind.as_str() {
            "token" => "the cluster has no such token; that of join.admin_token_file counts only when it is created",
            "node" => "the node has another secret in join.secret_file",
            _ => "the node has another secret in join.front_secret_file",
        };
        let proof = found.ok_or(wrong)?.prove(&binding, Side::Server);
        let of_state = self.slot.get().and_then(|context| Some(context.view().state.facts.as_ref()?.name.clone()));
        match of_state.or_else(|| self.join.as_ref().map(|join| join.cluster.clone())) {
            Some(own) if kind != "token" && own != *cluster => {
                Err(format!("the node belongs to cluster \"{own}\", not \"{cluster}\""))
            }
            _ => Ok(proof),
        }
    }
}

#[tonic::async_trait]
impl Formation for FormationService {
    async fn ask(&self, request: Request<v1::AskRequest>) -> Result<Response<v1::AskReply>, Status> {
        let from = peer(&request).from;
        let proof = self.prove(&request).await.map_err(|cause| {
            if host_of(&from).is_some_and(|address| self.refusals.is_due(address)) {
                tracing::warn!(%from, cause, "a secret was not accepted");
            }
            reject("PH-JOIN-010", "the secret is not accepted", cause)
        })?;
        let v1::AskRequest { kind, name, join, node_id, .. } = request.into_inner();
        let founders =
            self.join.as_ref().filter(|_| kind == "node").map(|join| join.founders.clone()).unwrap_or_default();
        let mut reply = v1::AskReply { proof, process: self.process.clone(), founders, ..Default::default() };
        // Without [join] there are no phases, and only tokens get here.
        let phase = if self.join.is_some() { self.phase() } else { Phase::Member };
        let standing = match (phase, self.slot.get()) {
            (Phase::Empty, _) => "empty",
            (Phase::Former, _) => "former",
            (Phase::Member, Some(context)) if describe(context, (&name, node_id), &mut reply) => {
                let kind = match kind.as_str() {
                    "node" => Some(MachineKind::Node),
                    "front" => Some(MachineKind::Front),
                    _ => None,
                };
                if let (Some(kind), Some(join)) = (kind, join) {
                    self.must_admit(kind).await?;
                    reply.joined = Some(admit(context, join, Pass::Secret(kind), &from).await?);
                }
                "member"
            }
            (Phase::Busy | Phase::Member, _) => "busy",
        };
        Ok(Response::new(v1::AskReply { standing: standing.to_owned(), ..reply }))
    }
}

/// Adds what a member has about the cluster and the node that asks. Returns false while it has no state.
fn describe(context: &Context, (name, node_id): (&str, u64), reply: &mut v1::AskReply) -> bool {
    let (view, raft) = (context.view(), context.raft.status());
    let Some(facts) = &view.state.facts else { return false };
    (reply.cluster, reply.cluster_id, reply.ca_pem) = (facts.name.clone(), facts.id.clone(), facts.ca_pem.clone());
    reply.has_quorum = raft.has_leader && raft.has_quorum_recently;
    reply.known_at = view.state.member_named(name).map(|member| member.rpc_address.clone()).unwrap_or_default();
    reply.is_removed = view.state.keeps_out(MachineKind::Node, name);
    reply.is_id_removed = node_id != 0 && view.state.was_removed(node_id);
    reply.generation = facts.generation;
    reply.lineage = facts.lineage;
    true
}
