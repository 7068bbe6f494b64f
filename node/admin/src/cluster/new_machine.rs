//! The NewMachine service, for `posthouse setup`: describes the cluster before a machine joins, and gives the machine the
//! secret of setup when it is a member. It changes nothing, and never sends a secret that admits machines.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures_util::future::join_all;
use posthouse_core::pki::{PeerIdentity, sha256_hex};
use posthouse_core::rpc::peer;
use posthouse_policy::state::{ClusterState, JoinRole, Member};
use posthouse_proto::v1;
use posthouse_proto::v1::new_machine_server::{NewMachine, NewMachineServer};
use posthouse_runtime::clock::now_ms;
use posthouse_runtime::hosts;
use posthouse_runtime::join_section::JoinSection;
use posthouse_runtime::shared_secret::Secret;
use posthouse_runtime::shutdown::run_blocking;
use tonic::{Request, Response, Status};

use super::setup_secrets::is_secret_of_setup;
use crate::context::ContextSlot;
use crate::peers::member_status;
use crate::problem::{internal, reject};

/// Allows for one lost SYN.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(2500);
const PORTS_MAX: usize = 8;

pub struct NewMachineService {
    slot: ContextSlot,
    join: Option<JoinSection>,
}

impl NewMachineService {
    /// The service works once `slot` has a context.
    #[must_use]
    pub fn server(slot: ContextSlot, join: Option<JoinSection>) -> NewMachineServer<Self> {
        NewMachineServer::new(Self { slot, join })
    }
}

#[tonic::async_trait]
impl NewMachine for NewMachineService {
    async fn survey(&self, request: Request<v1::SurveyRequest>) -> Result<Response<v1::SurveyReply>, Status> {
        let context = self.slot.get().ok_or_else(|| Status::unavailable("not a member yet"))?;
        let view = context.view();
        let facts = view.state.facts.as_ref().ok_or_else(|| Status::unavailable("not a member yet"))?;
        let request = request.into_inner();
        check_token(&view.state, &request)
            .map_err(|cause| reject("PH-JOIN-001", "the join token was refused", cause))?;

        let members: Vec<Member> = view.state.members.values().map(|found| found.value.clone()).collect();
        let (statuses, closed_ports) =
            tokio::join!(member_status::member_statuses(context, &members), closed_ports(&request));
        let nodes = members.into_iter().zip(statuses).map(|(member, status)| v1::SurveyedNode {
            name: member.name,
            address: member.rpc_address,
            smtp_addresses: member.services.into_iter().map(|service| service.address).collect(),
            answers: status.is_some(),
        });
        Ok(Response::new(v1::SurveyReply {
            cluster: facts.name.clone(),
            cluster_id: facts.id.clone(),
            has_quorum: context.raft.status().has_quorum_recently,
            now_ms: now_ms(),
            fqdn: view.state.member_named(&context.node_name).map(|own| own.fqdn.clone()).unwrap_or_default(),
            nodes: nodes.collect(),
            virtual_addresses: match &view.state.settings.served_addresses {
                Some(served) => served.iter().map(ToString::to_string).collect(),
                None => view.state.settings.virtual_addresses.iter().map(ToString::to_string).collect(),
            },
            closed_ports,
        }))
    }

    async fn join_secrets(
        &self,
        request: Request<v1::JoinSecretsRequest>,
    ) -> Result<Response<v1::JoinSecretsReply>, Status> {
        let context = self.slot.get().ok_or_else(|| Status::unavailable("not a member yet"))?;
        let caller = peer(&request);
        let is_member = |name: &str| context.view().state.is_member(name, &caller.key);
        if !matches!(&caller.identity, PeerIdentity::Node { name } if is_member(name)) {
            return Err(reject("PH-AUTH-002", "not permitted", format!("{} is not a member", caller.identity)));
        }
        // An old state may still list a node that was removed, and must not give it the changed secrets.
        if !context.raft.status().has_quorum_recently {
            return Err(Status::unavailable("the node has no quorum"));
        }
        let Some(join) = self.join.clone() else { return Ok(Response::new(v1::JoinSecretsReply::default())) };
        let reply = run_blocking(move || secrets(&join)).await;
        reply.map(Response::new).map_err(|cause| internal("a secret of [join] cannot be used", cause))
    }
}

fn check_token(state: &ClusterState, request: &v1::SurveyRequest) -> Result<(), &'static str> {
    let token = state.join_tokens.get(&request.token_id).map(|found| &found.value);
    match token.filter(|token| token.secret_sha256 == sha256_hex(request.token_secret.as_bytes())) {
        None => Err("the cluster has no such token: it was revoked, has expired, or is used up"),
        Some(token) if token.expires_at_ms <= now_ms() => Err("it has expired"),
        Some(token) if token.uses_left == 0 => Err("it has been used up"),
        Some(token) if token.role == JoinRole::Front => Err("it is for a front alone"),
        Some(_) => Ok(()),
    }
}

async fn closed_ports(request: &v1::SurveyRequest) -> Vec<u32> {
    let Ok(address) = request.address.parse::<IpAddr>() else { return Vec::new() };
    let ports = request.ports.iter().take(PORTS_MAX).filter_map(|port| u16::try_from(*port).ok());
    let tries = ports.map(|port| async move {
        let socket = SocketAddr::new(address, port).to_string();
        match tokio::time::timeout(CONNECT_TIMEOUT, hosts::connect(&socket)).await {
            Ok(Ok(_)) => None,
            Ok(Err(_)) | Err(_) => Some(u32::from(port)),
        }
    });
    join_all(tries).await.into_iter().flatten().collect()
}

fn secrets(join: &JoinSection) -> Result<v1::JoinSecretsReply, String> {
    let is_of_setup = is_secret_of_setup(&join.secret_file);
    let secrets = if is_of_setup { Secret::read(&join.secret_file)? } else { Vec::new() };
    Ok(v1::JoinSecretsReply {
        node_secrets: secrets.iter().map(|secret| secret.expose().to_owned()).collect(),
        front_secrets: Vec::new(),
        admits_nodes: Some(!is_of_setup),
        admits_fronts: Some(join.front_secret_file.as_deref().is_some_and(|file| !is_secret_of_setup(file))),
    })
}
