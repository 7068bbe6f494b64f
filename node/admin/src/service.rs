//! The Admin service checks who may call and passes each request to the module that handles it. Requests become
//! commands for the cluster (`write`); answers are read from the replicated state. What only one node knows (its queue
//! and sessions) is collected from all nodes, and records are read from the journals.

use std::sync::Arc;

use posthouse_core::pki::{IdentityRole, PeerIdentity};
use posthouse_core::rpc::peer;
use posthouse_policy::state::{Change, MachineKind, Task};
use posthouse_proto::problem::{Exit, code};
use posthouse_proto::v1::admin_server::{Admin, AdminServer};
use posthouse_proto::{AdminCall as Call, v1};
use posthouse_runtime::clock::now_ms;
use tonic::transport::server::Router;
use tonic::{Request, Response, Status};

use super::context::{Context, ContextSlot};
use super::convert;
use super::messages::queue::Verb;
use super::problem::{problem, reject, status};
use super::records::audit::Audit;
use super::rights::{Right, authorize, bearer, needs_fresh_sign_in, signed_in_at_ms};
use super::setup::evidence;
use super::write::{Actor, write};

/// The console ends a request after a minute. A script should get the names of the late nodes before that.
const CONSOLE_AWAIT_MS_MAX: u64 = 55_000;

#[derive(Clone)]
pub struct AdminService {
    slot: ContextSlot,
    /// What a node with `[join]` waits for.
    waits_to_join: Arc<dyn Fn() -> Option<String> + Send + Sync>,
}

impl AdminService {
    /// The service works once `slot` has a context. Until then every call fails and names the command to run first.
    #[must_use]
    pub fn new(slot: ContextSlot) -> Self {
        Self { slot, waits_to_join: Arc::new(|| None) }
    }

    /// Until the node has joined by itself, calls fail with the reason that `waits_to_join` gives.
    #[must_use]
    pub fn joining(self, waits_to_join: impl Fn() -> Option<String> + Send + Sync + 'static) -> Self {
        Self { waits_to_join: Arc::new(waits_to_join), ..self }
    }

    /// Mounts the service. As a function of this crate, it has the code of all calls compiled here and only once.
    #[must_use]
    pub fn add_to(self, router: Router) -> Router {
        router.add_service(AdminServer::new(self))
    }

    async fn change_queue(
        &self,
        request: Request<v1::QueueRequest>,
        right: impl Into<Right>,
        verb: Verb,
        name: &str,
    ) -> Result<Response<v1::QueueChangeReply>, Status> {
        let (context, actor) = self.open(&request, right)?;
        let audit = Audit::action(&context, &actor, name, request.get_ref());
        audit
            .end(super::messages::queue::change(&context, &actor, request.into_inner(), verb).await, |reply| {
                reply.changed as usize
            })
            .await
    }

    /// Admits callers with this `right`.
    fn open<T>(&self, request: &Request<T>, right: impl Into<Right>) -> Result<(Arc<Context>, Actor), Status> {
        let context = self.slot.get().cloned().ok_or_else(|| {
            let what = "this node is not in a cluster yet";
            match (self.waits_to_join)() {
                Some(reason) => status(problem(
                    Exit::Other,
                    code::NO_CLUSTER,
                    what,
                    format!("it joins by itself, and waits: {reason}"),
                    "repeat the command when posthousectl status shows the cluster",
                )),
                None => reject(code::NO_CLUSTER, what, "it has neither created nor joined one"),
            }
        })?;
        let actor = authorize(&context, request, right.into())?;
        // Clients ask another member then.
        if context.is_removed() && !matches!(peer(request).identity, PeerIdentity::Local { .. }) {
            return Err(status(problem(
                Exit::Other,
                code::NO_CLUSTER,
                format!("{} was removed from the cluster", context.node_name),
                "it does not have the present configuration",
                "connect to another node: --endpoint HOST:PORT",
            )));
        }
        Ok((context, actor))
    }
}

#[tonic::async_trait]
impl Admin for AdminService {
    async fn cluster_status(
        &self,
        request: Request<v1::ClusterStatusRequest>,
    ) -> Result<Response<v1::ClusterStatusReply>, Status> {
        let (context, _) = self.open(&request, Call::ClusterStatus)?;
        Ok(Response::new(super::verdict::status_and_warnings(&context).await.0))
    }

    async fn setup_status(
        &self,
        request: Request<v1::SetupStatusRequest>,
    ) -> Result<Response<v1::SetupStatusReply>, Status> {
        let (context, actor) = self.open(&request, Call::SetupStatus)?;
        let failing = super::verdict::failing_routes(&context).await;
        super::setup::steps::read(&context, &actor, &failing).await.map(Response::new)
    }

    async fn test_change(&self, request: Request<v1::TestChangeRequest>) -> Result<Response<v1::TestReply>, Status> {
        let (context, actor) = self.open(&request, Call::TestChange)?;
        super::setup::unsaved::test(&context, &actor, request.into_inner()).await
    }

    async fn send_test_message(
        &self,
        request: Request<v1::SendTestMessageRequest>,
    ) -> Result<Response<v1::SendTestMessageReply>, Status> {
        let (context, actor) = self.open(&request, Call::SendTestMessage)?;
        let mut audit = Audit::action(&context, &actor, evidence::MESSAGE_TEST, request.get_ref());
        let sent = super::setup::test_message::send(&context, &request.get_ref().recipient).await;
        if let Ok(reply) = &sent {
            audit.note(evidence::ID, &reply.id);
        }
        audit.end(sent, |_| 1).await
    }

    async fn create_join_token(
        &self,
        request: Request<v1::CreateJoinTokenRequest>,
    ) -> Result<Response<v1::CreateJoinTokenReply>, Status> {
        let (context, actor) = self.open(&request, Call::CreateJoinToken)?;
        let signed_in_at_ms = signed_in_at_ms(&context, &request);
        needs_fresh_sign_in(signed_in_at_ms, "a join token")?;
        let is_dry_run = actor.is_dry_run(request.get_ref().options.as_ref());
        let made = super::cluster::create_join_token(&context, &actor, request.into_inner()).await?;
        if signed_in_at_ms.is_some() && !is_dry_run {
            let text = format!("{} made join token {} in the console, from {}", actor.who, made.id, actor.from);
            Box::pin(super::alerts::notify(&context, "join_token_created", &text)).await;
        }
        Ok(Response::new(made))
    }

    async fn list_join_tokens(
        &self,
        request: Request<v1::ListRequest>,
    ) -> Result<Response<v1::ListJoinTokensReply>, Status> {
        let (context, _) = self.open(&request, Call::ListJoinTokens)?;
        Ok(Response::new(super::cluster::list_join_tokens(&context)))
    }

    async fn revoke_join_token(&self, request: Request<v1::NameRequest>) -> Result<Response<v1::WriteReply>, Status> {
        let (context, actor) = self.open(&request, Call::RevokeJoinToken)?;
        let v1::NameRequest { name, options } = request.into_inner();
        let change = Change::RevokeJoinToken { id: name };
        Ok(Response::new(write(&context, &actor, options, change, vec![]).await?))
    }

    async fn set_node_state(
        &self,
        request: Request<v1::SetNodeStateRequest>,
    ) -> Result<Response<v1::WriteReply>, Status> {
        let (context, actor) = self.open(&request, Call::SetNodeState)?;
        super::cluster::set_node_state(&context, &actor, request.into_inner()).await.map(Response::new)
    }

    async fn list_nodes(&self, request: Request<v1::ListRequest>) -> Result<Response<v1::ListNodesReply>, Status> {
        let (context, _) = self.open(&request, Call::ListNodes)?;
        let reply = super::cluster::status(&context).await;
        let unreachable = reply.members.iter().filter(|member| !member.reachable).map(|member| member.name.clone());
        let unreachable = unreachable.collect();
        Ok(Response::new(v1::ListNodesReply { nodes: reply.members, unreachable }))
    }

    async fn check_node(&self, request: Request<v1::CheckNodeRequest>) -> Result<Response<v1::CheckNodeReply>, Status> {
        let (context, _) = self.open(&request, Call::CheckNode)?;
        super::verdict::failover::check(&context, request.into_inner()).await.map(Response::new)
    }

    async fn remove_node(&self, request: Request<v1::RemoveNodeRequest>) -> Result<Response<v1::WriteReply>, Status> {
        let (context, actor) = self.open(&request, Call::RemoveNode)?;
        super::cluster::members::remove(&context, &actor, request.into_inner()).await.map(Response::new)
    }

    async fn accept_loss(&self, request: Request<v1::AcceptLossRequest>) -> Result<Response<v1::WriteReply>, Status> {
        let (context, actor) = self.open(&request, Call::AcceptLoss)?;
        super::status::losses::accept(&context, &actor, request.into_inner()).await.map(Response::new)
    }

    async fn set_node(&self, request: Request<v1::SetNodeRequest>) -> Result<Response<v1::WriteReply>, Status> {
        let (context, actor) = self.open(&request, Call::SetNode)?;
        super::cluster::members::set(&context, &actor, request.into_inner()).await.map(Response::new)
    }

    async fn finish_upgrade(
        &self,
        request: Request<v1::FinishUpgradeRequest>,
    ) -> Result<Response<v1::FinishUpgradeReply>, Status> {
        let (context, actor) = self.open(&request, Call::FinishUpgrade)?;
        super::cluster::upgrade::finish(&context, &actor, request.into_inner()).await.map(Response::new)
    }

    async fn rotate_authority(
        &self,
        request: Request<v1::RotateAuthorityRequest>,
    ) -> Result<Response<v1::RotateAuthorityReply>, Status> {
        let (context, actor) = self.open(&request, Call::RotateAuthority)?;
        super::cluster::authority::rotate(&context, &actor, request.into_inner()).await.map(Response::new)
    }

    async fn renew_certificate(
        &self,
        request: Request<v1::RenewCertificateRequest>,
    ) -> Result<Response<v1::RenewCertificateReply>, Status> {
        let (context, actor) = self.open(&request, Call::RenewCertificate)?;
        let (peer, certificate_pem) = (peer(&request), &request.get_ref().certificate_pem);
        let (chain_pem, ca_pem) =
            super::cluster::authority::renew(&context, &peer, certificate_pem, IdentityRole::Admin, &actor.who)?;
        Ok(Response::new(v1::RenewCertificateReply { chain_pem, ca_pem }))
    }

    async fn add_data_key(
        &self,
        request: Request<v1::AddDataKeyRequest>,
    ) -> Result<Response<v1::AddDataKeyReply>, Status> {
        let (context, actor) = self.open(&request, Call::AddDataKey)?;
        if !actor.is_member {
            return Err(reject("PH-AUTH-001", "not permitted", "only members give each other data keys"));
        }
        super::cluster::authority::add_data_key(&context, request.get_ref()).await?;
        Ok(Response::new(v1::AddDataKeyReply {}))
    }

    async fn create_backup(
        &self,
        request: Request<v1::CreateBackupRequest>,
    ) -> Result<Response<v1::CreateBackupReply>, Status> {
        let (context, actor) = self.open(&request, Call::CreateBackup)?;
        let audit = Audit::action(&context, &actor, evidence::BACKUP, &());
        let made =
            super::cluster::backup::create(&context, signed_in_at_ms(&context, &request), request.into_inner()).await;
        if made.is_ok() {
            let text = format!("{} took a backup with all keys of the cluster, from {}", actor.who, actor.from);
            Box::pin(super::alerts::notify(&context, "backup_taken", &text)).await;
        }
        audit.end(made, |_| 1).await
    }

    async fn put_administrator(
        &self,
        request: Request<v1::PutAdministratorRequest>,
    ) -> Result<Response<v1::PutAdministratorReply>, Status> {
        let (context, actor) = self.open(&request, Call::PutAdministrator)?;
        super::cluster::administrators::put(&context, &actor, request.into_inner()).await.map(Response::new)
    }

    async fn create_console_link(
        &self,
        request: Request<v1::CreateConsoleLinkRequest>,
    ) -> Result<Response<v1::CreateConsoleLinkReply>, Status> {
        let (context, actor) = self.open(&request, Call::CreateConsoleLink)?;
        let is_local = matches!(peer(&request).identity, PeerIdentity::Local { .. }) && bearer(&request).is_none();
        super::console::links::create(&context, &actor, is_local, request.into_inner()).await.map(Response::new)
    }

    async fn delete_administrator(
        &self,
        request: Request<v1::NameRequest>,
    ) -> Result<Response<v1::WriteReply>, Status> {
        let (context, actor) = self.open(&request, Call::DeleteAdministrator)?;
        let v1::NameRequest { name, options } = request.into_inner();
        let change = Change::DeleteAdministrator { name };
        Ok(Response::new(write(&context, &actor, options, change, vec![]).await?))
    }

    async fn list_administrators(
        &self,
        request: Request<v1::ListRequest>,
    ) -> Result<Response<v1::ListAdministratorsReply>, Status> {
        let (context, _) = self.open(&request, Call::ListAdministrators)?;
        Ok(Response::new(super::cluster::administrators::list(&context)))
    }

    async fn put_connector(
        &self,
        request: Request<v1::PutConnectorRequest>,
    ) -> Result<Response<v1::WriteReply>, Status> {
        let (context, actor) = self.open(&request, Call::PutConnector)?;
        super::config::connector::put(&context, &actor, request.into_inner()).await.map(Response::new)
    }

    async fn delete_connector(&self, request: Request<v1::NameRequest>) -> Result<Response<v1::WriteReply>, Status> {
        let (context, actor) = self.open(&request, Call::DeleteConnector)?;
        let v1::NameRequest { name, options } = request.into_inner();
        let change = Change::DeleteConnector { name };
        Ok(Response::new(write(&context, &actor, options, change, vec![]).await?))
    }

    async fn list_connectors(
        &self,
        request: Request<v1::ListRequest>,
    ) -> Result<Response<v1::ListConnectorsReply>, Status> {
        let (context, _) = self.open(&request, Call::ListConnectors)?;
        Ok(Response::new(super::config::connector::list(&context, request.get_ref()).await))
    }

    async fn add_allowlist_entries(
        &self,
        request: Request<v1::AddAllowlistEntriesRequest>,
    ) -> Result<Response<v1::WriteReply>, Status> {
        let (context, actor) = self.open(&request, Call::AddAllowlistEntries)?;
        actor.may_add(&context.view(), request.get_ref())?;
        let unseen = super::config::allowlist::unseen_address(&context, request.get_ref()).await;
        super::config::allowlist::add(&context, &actor, request.into_inner(), unseen).await.map(Response::new)
    }

    async fn remove_allowlist_entries(
        &self,
        request: Request<v1::RemoveAllowlistEntriesRequest>,
    ) -> Result<Response<v1::WriteReply>, Status> {
        let (context, actor) = self.open(&request, Call::RemoveAllowlistEntries)?;
        super::config::allowlist::remove(&context, &actor, request.into_inner()).await.map(Response::new)
    }

    async fn list_allowlist_entries(
        &self,
        request: Request<v1::ListAllowlistEntriesRequest>,
    ) -> Result<Response<v1::ListAllowlistEntriesReply>, Status> {
        let (context, _) = self.open(&request, Call::ListAllowlistEntries)?;
        let request = request.into_inner();
        let mut reply = super::config::allowlist::list(&context.view(), &request)?;
        if request.with_usage {
            reply.usage =
                Some(super::records::usage::of_entries(&context, &mut reply.entries, &request.without).await?);
        }
        Ok(Response::new(reply))
    }

    async fn narrow_allowlist_entry(
        &self,
        request: Request<v1::NarrowAllowlistEntryRequest>,
    ) -> Result<Response<v1::NarrowAllowlistEntryReply>, Status> {
        let (context, actor) = self.open(&request, Call::NarrowAllowlistEntry)?;
        super::records::narrow::narrow(&context, &actor, request.into_inner()).await.map(Response::new)
    }

    async fn lint_allowlist(
        &self,
        request: Request<v1::LintAllowlistRequest>,
    ) -> Result<Response<v1::LintAllowlistReply>, Status> {
        let (context, _) = self.open(&request, Call::LintAllowlist)?;
        super::config::allowlist::lint(&context, request.get_ref()).await.map(Response::new)
    }

    async fn connector_overlaps(
        &self,
        request: Request<v1::ConnectorOverlapsRequest>,
    ) -> Result<Response<v1::ConnectorOverlapsReply>, Status> {
        let (context, _) = self.open(&request, Call::ConnectorOverlaps)?;
        Ok(Response::new(super::config::allowlist::overlaps(&context.view(), request.get_ref().skip)))
    }

    async fn put_domain(&self, request: Request<v1::PutDomainRequest>) -> Result<Response<v1::WriteReply>, Status> {
        let (context, actor) = self.open(&request, Call::PutDomain)?;
        super::config::domain::put(&context, &actor, request.into_inner()).await.map(Response::new)
    }

    async fn delete_domain(&self, request: Request<v1::NameRequest>) -> Result<Response<v1::WriteReply>, Status> {
        let (context, actor) = self.open(&request, Call::DeleteDomain)?;
        super::config::domain::delete(&context, &actor, request.into_inner()).await.map(Response::new)
    }

    async fn list_domains(&self, request: Request<v1::ListRequest>) -> Result<Response<v1::ListDomainsReply>, Status> {
        let (context, _) = self.open(&request, Call::ListDomains)?;
        let view = context.view();
        let domains = view.state.domains.values().map(convert::domain_out).collect();
        Ok(Response::new(v1::ListDomainsReply { domains, revision: view.revision }))
    }

    async fn put_route(&self, request: Request<v1::PutRouteRequest>) -> Result<Response<v1::WriteReply>, Status> {
        let (context, actor) = self.open(&request, Call::PutRoute)?;
        super::config::route::put(&context, &actor, request.into_inner()).await.map(Response::new)
    }

    async fn delete_route(&self, request: Request<v1::NameRequest>) -> Result<Response<v1::WriteReply>, Status> {
        let (context, actor) = self.open(&request, Call::DeleteRoute)?;
        let v1::NameRequest { name, options } = request.into_inner();
        let change = Change::DeleteRoute { name };
        Ok(Response::new(write(&context, &actor, options, change, vec![]).await?))
    }

    async fn list_routes(&self, request: Request<v1::ListRequest>) -> Result<Response<v1::ListRoutesReply>, Status> {
        let (context, _) = self.open(&request, Call::ListRoutes)?;
        let view = context.view();
        let routes = view.state.routes.values().map(super::config::route::route_out).collect();
        Ok(Response::new(v1::ListRoutesReply { routes, revision: view.revision }))
    }

    async fn test_route(&self, request: Request<v1::TestRouteRequest>) -> Result<Response<v1::TestRouteReply>, Status> {
        let (context, actor) = self.open(&request, Call::TestRoute)?;
        if request.get_ref().connect {
            actor.needs(Task::Test)?;
        }
        let (request, view) = (request.into_inner(), context.view());
        let audit = request.connect.then(|| Audit::action(&context, &actor, evidence::ROUTE_TEST, &request));
        let tested = Box::pin(super::setup::route_test::test(&context, request)).await;
        let Some(mut audit) = audit else { return tested.map(Response::new) };
        if let Some(found) = tested.as_ref().ok().and_then(|reply| view.state.routes.get(&reply.route)) {
            audit.note("name", &found.value.name);
            audit.note(evidence::SETTINGS, &evidence::of_route(&context, &found.value));
        }
        audit.end_test(tested, |reply| reply.deliverable.then_some(reply.results.len())).await
    }

    async fn list_learned_refusals(
        &self,
        request: Request<v1::ListLearnedRefusalsRequest>,
    ) -> Result<Response<v1::ListLearnedRefusalsReply>, Status> {
        let (context, _) = self.open(&request, Call::ListLearnedRefusals)?;
        super::messages::learned::list(&context, request.into_inner()).await.map(Response::new)
    }

    async fn forget_learned_refusals(
        &self,
        request: Request<v1::ForgetLearnedRefusalsRequest>,
    ) -> Result<Response<v1::ForgetLearnedRefusalsReply>, Status> {
        let (context, _) = self.open(&request, Call::ForgetLearnedRefusals)?;
        super::messages::learned::forget(&context, request.into_inner()).await.map(Response::new)
    }

    async fn add_dkim_key(
        &self,
        request: Request<v1::AddDkimKeyRequest>,
    ) -> Result<Response<v1::AddDkimKeyReply>, Status> {
        let (context, actor) = self.open(&request, Call::AddDkimKey)?;
        super::config::dkim::add(&context, &actor, request.into_inner()).await.map(Response::new)
    }

    async fn finish_dkim_rotation(
        &self,
        request: Request<v1::FinishDkimRotationRequest>,
    ) -> Result<Response<v1::WriteReply>, Status> {
        let (context, actor) = self.open(&request, Call::FinishDkimRotation)?;
        super::config::dkim::finish_rotation(&context, &actor, request.into_inner()).await.map(Response::new)
    }

    async fn delete_dkim_key(
        &self,
        request: Request<v1::DeleteDkimKeyRequest>,
    ) -> Result<Response<v1::WriteReply>, Status> {
        let (context, actor) = self.open(&request, Call::DeleteDkimKey)?;
        super::config::dkim::delete(&context, &actor, request.into_inner()).await.map(Response::new)
    }

    async fn list_dkim_keys(
        &self,
        request: Request<v1::ListRequest>,
    ) -> Result<Response<v1::ListDkimKeysReply>, Status> {
        let (context, _) = self.open(&request, Call::ListDkimKeys)?;
        let view = context.view();
        Ok(Response::new(super::config::dkim::list(&view.state, view.revision)))
    }

    async fn check_dkim_keys(
        &self,
        request: Request<v1::CheckDkimKeysRequest>,
    ) -> Result<Response<v1::CheckDkimKeysReply>, Status> {
        let (context, _) = self.open(&request, Call::CheckDkimKeys)?;
        super::config::dkim::check(&context, request.into_inner()).await.map(Response::new)
    }

    async fn put_credential(
        &self,
        request: Request<v1::PutCredentialRequest>,
    ) -> Result<Response<v1::PutCredentialReply>, Status> {
        let (context, actor) = self.open(&request, Call::PutCredential)?;
        super::config::credential::put(&context, &actor, request.into_inner()).await.map(Response::new)
    }

    async fn create_credentials(
        &self,
        request: Request<v1::CreateCredentialsRequest>,
    ) -> Result<Response<v1::CreateCredentialsReply>, Status> {
        let (context, actor) = self.open(&request, Call::CreateCredentials)?;
        super::config::credential::create_all(&context, &actor, request.into_inner()).await.map(Response::new)
    }

    async fn test_credential(
        &self,
        request: Request<v1::TestCredentialRequest>,
    ) -> Result<Response<v1::TestCredentialReply>, Status> {
        let (context, actor) = self.open(&request, Call::TestCredential)?;
        let audit =
            Audit::action(&context, &actor, "credential test", &serde_json::json!({"user": request.get_ref().user}));
        audit
            .end_test(super::config::credential::test(&context, request.into_inner()).await, |reply| {
                reply.ok.then_some(1)
            })
            .await
    }

    async fn delete_credential(&self, request: Request<v1::NameRequest>) -> Result<Response<v1::WriteReply>, Status> {
        let (context, actor) = self.open(&request, Call::DeleteCredential)?;
        let v1::NameRequest { name, options } = request.into_inner();
        let change = Change::DeleteCredential { user: name.trim().to_lowercase() };
        Ok(Response::new(write(&context, &actor, options, change, vec![]).await?))
    }

    async fn list_credentials(
        &self,
        request: Request<v1::ListRequest>,
    ) -> Result<Response<v1::ListCredentialsReply>, Status> {
        let (context, _) = self.open(&request, Call::ListCredentials)?;
        let (view, now_ms) = (context.view(), now_ms());
        let credentials = view.state.credentials.values().map(|found| convert::credential_out(found, now_ms));
        let mut credentials: Vec<v1::Credential> = credentials.collect();
        let usage = match request.get_ref().with_usage {
            true => Some(super::records::usage::of_credentials(&context, &mut credentials).await),
            false => None,
        };
        Ok(Response::new(v1::ListCredentialsReply { credentials, revision: view.revision, usage }))
    }

    async fn put_address_rules(
        &self,
        request: Request<v1::PutAddressRulesRequest>,
    ) -> Result<Response<v1::WriteReply>, Status> {
        let (context, actor) = self.open(&request, Call::PutAddressRules)?;
        super::config::address_maps::put(&context, &actor, request.into_inner()).await.map(Response::new)
    }

    async fn list_address_rules(
        &self,
        request: Request<v1::ListAddressRulesRequest>,
    ) -> Result<Response<v1::ListAddressRulesReply>, Status> {
        let (context, _) = self.open(&request, Call::ListAddressRules)?;
        super::config::address_maps::list(&context.view(), request.get_ref()).map(Response::new)
    }

    async fn list_quotas(&self, request: Request<v1::ListRequest>) -> Result<Response<v1::ListQuotasReply>, Status> {
        let (context, _) = self.open(&request, Call::ListQuotas)?;
        Ok(Response::new(super::status::quotas::list(&context)))
    }

    async fn reset_quota(
        &self,
        request: Request<v1::ResetQuotaRequest>,
    ) -> Result<Response<v1::ResetQuotaReply>, Status> {
        let (context, actor) = self.open(&request, Call::ResetQuota)?;
        super::status::quotas::reset(&context, &actor, request.into_inner()).await.map(Response::new)
    }

    async fn put_alert(&self, request: Request<v1::PutAlertRequest>) -> Result<Response<v1::WriteReply>, Status> {
        let (context, actor) = self.open(&request, Call::PutAlert)?;
        super::alerts::put(&context, &actor, request.into_inner()).await.map(Response::new)
    }

    async fn delete_alert(&self, request: Request<v1::NameRequest>) -> Result<Response<v1::WriteReply>, Status> {
        let (context, actor) = self.open(&request, Call::DeleteAlert)?;
        let v1::NameRequest { name, options } = request.into_inner();
        Ok(Response::new(write(&context, &actor, options, Change::DeleteAlert { name }, vec![]).await?))
    }

    async fn list_alerts(&self, request: Request<v1::ListRequest>) -> Result<Response<v1::ListAlertsReply>, Status> {
        let (context, _) = self.open(&request, Call::ListAlerts)?;
        Ok(Response::new(super::alerts::list(&context, request.get_ref().with_usage).await))
    }

    async fn test_alert(&self, request: Request<v1::TestRequest>) -> Result<Response<v1::TestReply>, Status> {
        let (context, actor) = self.open(&request, Call::TestAlert)?;
        let mut audit = Audit::action(&context, &actor, evidence::ALERT_TEST, request.get_ref());
        if let Some(found) = context.view().state.alerts.get(&request.get_ref().name) {
            audit.note(evidence::SETTINGS, &evidence::of_alert(&context, &found.value));
        }
        audit.end_test(super::alerts::test(&context, request.into_inner()).await, evidence::passed).await
    }

    async fn put_directory(
        &self,
        request: Request<v1::PutDirectoryRequest>,
    ) -> Result<Response<v1::WriteReply>, Status> {
        let (context, actor) = self.open(&request, Call::PutDirectory)?;
        super::config::directory::put(&context, &actor, request.into_inner()).await.map(Response::new)
    }

    async fn delete_directory(&self, request: Request<v1::NameRequest>) -> Result<Response<v1::WriteReply>, Status> {
        let (context, actor) = self.open(&request, Call::DeleteDirectory)?;
        let v1::NameRequest { name, options } = request.into_inner();
        Ok(Response::new(write(&context, &actor, options, Change::DeleteDirectory { name }, vec![]).await?))
    }

    async fn list_directories(
        &self,
        request: Request<v1::ListRequest>,
    ) -> Result<Response<v1::ListDirectoriesReply>, Status> {
        let (context, _) = self.open(&request, Call::ListDirectories)?;
        Ok(Response::new(super::config::directory::list(&context.view())))
    }

    async fn test_directory(&self, request: Request<v1::TestRequest>) -> Result<Response<v1::TestReply>, Status> {
        let (context, actor) = self.open(&request, Call::TestDirectory)?;
        let audit = Audit::action(&context, &actor, evidence::DIRECTORY_TEST, request.get_ref());
        audit.end_test(super::config::directory::test(&context, request.into_inner()).await, evidence::passed).await
    }

    async fn list_directory_accounts(
        &self,
        request: Request<v1::DirectoryAccountsRequest>,
    ) -> Result<Response<v1::ListDirectoryAccountsReply>, Status> {
        let (context, _) = self.open(&request, Call::ListDirectoryAccounts)?;
        super::config::directory::accounts(&context.view(), &request.get_ref().directory).map(Response::new)
    }

    async fn forget_directory_accounts(
        &self,
        request: Request<v1::DirectoryAccountsRequest>,
    ) -> Result<Response<v1::WriteReply>, Status> {
        let (context, actor) = self.open(&request, Call::ForgetDirectoryAccounts)?;
        super::config::directory::forget(&context, &actor, request.into_inner()).await.map(Response::new)
    }

    async fn allow_again(&self, request: Request<v1::AllowAgainRequest>) -> Result<Response<v1::WriteReply>, Status> {
        let (context, actor) = self.open(&request, Call::AllowAgain)?;
        let v1::AllowAgainRequest { name, is_front, options } = request.into_inner();
        let change = Change::AllowAgain { kind: if is_front { MachineKind::Front } else { MachineKind::Node }, name };
        Ok(Response::new(write(&context, &actor, options, change, vec![]).await?))
    }

    async fn list_certificates(
        &self,
        request: Request<v1::ListRequest>,
    ) -> Result<Response<v1::ListCertificatesReply>, Status> {
        let (context, _) = self.open(&request, Call::ListCertificates)?;
        Ok(Response::new(super::config::tls::list(&context.view())))
    }

    async fn import_certificate(
        &self,
        request: Request<v1::ImportCertificateRequest>,
    ) -> Result<Response<v1::WriteReply>, Status> {
        let (context, actor) = self.open(&request, Call::ImportCertificate)?;
        actor.may_import(&context.view().state, &request.get_ref().name)?;
        super::config::tls::import(&context, &actor, request.into_inner()).await.map(Response::new)
    }

    async fn issue_certificate(
        &self,
        request: Request<v1::IssueCertificateRequest>,
    ) -> Result<Response<v1::IssueCertificateReply>, Status> {
        let (context, actor) = self.open(&request, Call::IssueCertificate)?;
        super::config::tls::issue(&context, &actor, request.into_inner()).await.map(Response::new)
    }

    async fn delete_certificate(&self, request: Request<v1::NameRequest>) -> Result<Response<v1::WriteReply>, Status> {
        let (context, actor) = self.open(&request, Call::DeleteCertificate)?;
        let v1::NameRequest { name, options } = request.into_inner();
        let change = Change::DeleteCertificate { name };
        Ok(Response::new(write(&context, &actor, options, change, vec![]).await?))
    }

    async fn put_client_authorities(
        &self,
        request: Request<v1::PutClientAuthoritiesRequest>,
    ) -> Result<Response<v1::WriteReply>, Status> {
        let (context, actor) = self.open(&request, Call::PutClientAuthorities)?;
        super::config::tls::put_client_authorities(&context, &actor, request.into_inner()).await.map(Response::new)
    }

    async fn list_failed_handshakes(
        &self,
        request: Request<v1::ListFailedHandshakesRequest>,
    ) -> Result<Response<v1::ListFailedHandshakesReply>, Status> {
        let (context, _) = self.open(&request, Call::ListFailedHandshakes)?;
        Ok(Response::new(super::config::tls::failed_handshakes(&context, request.into_inner()).await))
    }

    async fn list_fronts(&self, request: Request<v1::ListRequest>) -> Result<Response<v1::ListFrontsReply>, Status> {
        let (context, _) = self.open(&request, Call::ListFronts)?;
        Ok(Response::new(v1::ListFrontsReply {
            fronts: super::cluster::fronts::list(&context.view(), &context.fronts),
        }))
    }

    async fn set_front_state(
        &self,
        request: Request<v1::SetFrontStateRequest>,
    ) -> Result<Response<v1::WriteReply>, Status> {
        let (context, actor) = self.open(&request, Call::SetFrontState)?;
        super::cluster::fronts::set_state(&context, &actor, request.into_inner()).await.map(Response::new)
    }

    async fn rotate_front_key(
        &self,
        request: Request<v1::RotateFrontKeyRequest>,
    ) -> Result<Response<v1::RotateFrontKeyReply>, Status> {
        let (context, actor) = self.open(&request, Call::RotateFrontKey)?;
        super::cluster::fronts::rotate_key(&context, &actor, request.into_inner()).await.map(Response::new)
    }

    async fn set_node_weight(
        &self,
        request: Request<v1::SetNodeWeightRequest>,
    ) -> Result<Response<v1::WriteReply>, Status> {
        let (context, actor) = self.open(&request, Call::SetNodeWeight)?;
        let v1::SetNodeWeightRequest { node, weight, options } = request.into_inner();
        let change = Change::SetMemberWeight { name: node, weight };
        Ok(Response::new(write(&context, &actor, options, change, vec![]).await?))
    }

    async fn remove_front(&self, request: Request<v1::NameRequest>) -> Result<Response<v1::WriteReply>, Status> {
        let (context, actor) = self.open(&request, Call::RemoveFront)?;
        let v1::NameRequest { name, options } = request.into_inner();
        let change = Change::RemoveFront { name };
        Ok(Response::new(write(&context, &actor, options, change, vec![]).await?))
    }

    async fn list_settings(
        &self,
        request: Request<v1::ListRequest>,
    ) -> Result<Response<v1::ListSettingsReply>, Status> {
        let (context, _) = self.open(&request, Call::ListSettings)?;
        Ok(Response::new(convert::settings_out(&context.view().state.settings)))
    }

    async fn set_settings(&self, request: Request<v1::SetSettingsRequest>) -> Result<Response<v1::WriteReply>, Status> {
        let (context, actor) = self.open(&request, Call::SetSettings)?;
        let warnings = super::status::address_names::change_warnings(&context.view().state, &request.get_ref().values);
        super::config::settings::set(&context, &actor, request.into_inner(), warnings).await.map(Response::new)
    }

    async fn await_revision(
        &self,
        request: Request<v1::AwaitRevisionRequest>,
    ) -> Result<Response<v1::AwaitRevisionReply>, Status> {
        let (context, _) = self.open(&request, Call::AwaitRevision)?;
        let mut asked = *request.get_ref();
        if request.extensions().get::<posthouse_console::Caller>().is_some() {
            asked.timeout_ms = asked.timeout_ms.min(CONSOLE_AWAIT_MS_MAX);
        }
        Ok(Response::new(super::peers::await_revision(&context, &asked).await))
    }

    async fn explain_ip(&self, request: Request<v1::ExplainIpRequest>) -> Result<Response<v1::ExplainIpReply>, Status> {
        let (context, _) = self.open(&request, Call::ExplainIp)?;
        super::messages::learned::explain(&context, request.into_inner()).await.map(Response::new)
    }

    async fn queue_summary(
        &self,
        request: Request<v1::QueueRequest>,
    ) -> Result<Response<v1::QueueSummaryReply>, Status> {
        let (context, actor) = self.open(&request, Call::QueueSummary)?;
        super::messages::queue::admit(&context, &actor, request.get_ref())?;
        super::messages::queue::summary(&context, request.into_inner()).await.map(Response::new)
    }

    async fn queue_list(&self, request: Request<v1::QueueRequest>) -> Result<Response<v1::QueueListReply>, Status> {
        let (context, actor) = self.open(&request, Call::QueueList)?;
        super::messages::queue::admit(&context, &actor, request.get_ref())?;
        let audit = Audit::search(&context, &actor, "queue list", request.get_ref());
        audit
            .end(super::messages::queue::list(&context, request.into_inner()).await, |reply| reply.messages.len())
            .await
    }

    async fn queue_retry(&self, request: Request<v1::QueueRequest>) -> Result<Response<v1::QueueChangeReply>, Status> {
        let right: Right =
            if request.get_ref().ids.len() == 1 { Call::QueueRetry.into() } else { Task::ChangeMessages.into() };
        self.change_queue(request, right, Verb::Retry, "queue retry").await
    }

    async fn queue_shape(
        &self,
        request: Request<v1::QueueShapeRequest>,
    ) -> Result<Response<v1::QueueShapeReply>, Status> {
        let (context, actor) = self.open(&request, Call::QueueShape)?;
        request
            .get_ref()
            .filter
            .iter()
            .try_for_each(|filter| super::messages::queue::admit(&context, &actor, filter))?;
        super::messages::queue_view::shape(&context, request.into_inner()).await.map(Response::new)
    }

    async fn queue_show(&self, request: Request<v1::QueueShowRequest>) -> Result<Response<v1::QueueShowReply>, Status> {
        let (context, actor) = self.open(&request, Call::QueueShow)?;
        let audit = Audit::search(&context, &actor, "queue show", request.get_ref());
        let mut shown = super::messages::queue_view::show(&context, request.into_inner()).await;
        if let Ok(reply) = &mut shown
            && actor.right < Right::for_subjects(&context.view().state)
        {
            (reply.subject, reply.header) = Default::default();
        }
        audit.end(shown, |reply| reply.found.into()).await
    }

    type QueueReadStream = super::messages::queue_export::Parts;

    async fn queue_read(
        &self,
        request: Request<v1::QueueReadRequest>,
    ) -> Result<Response<Self::QueueReadStream>, Status> {
        let (context, actor) = self.open(&request, Call::QueueRead)?;
        let audit = Audit::action(&context, &actor, "queue export", request.get_ref());
        audit.end(super::messages::queue_export::read(&context, &actor, request.into_inner()).await, |_| 1).await
    }

    async fn queue_bounce(&self, request: Request<v1::QueueRequest>) -> Result<Response<v1::QueueChangeReply>, Status> {
        self.change_queue(request, Call::QueueBounce, Verb::Bounce, "queue bounce").await
    }

    async fn queue_redirect(
        &self,
        request: Request<v1::QueueRequest>,
    ) -> Result<Response<v1::QueueChangeReply>, Status> {
        self.change_queue(request, Call::QueueRedirect, Verb::Redirect, "queue redirect").await
    }

    async fn queue_quarantine(
        &self,
        request: Request<v1::QuarantineRequest>,
    ) -> Result<Response<v1::QuarantineReply>, Status> {
        let (context, actor) = self.open(&request, Call::QueueQuarantine)?;
        if !request.get_ref().verb.is_empty() {
            actor.needs(Task::ChangeMessages)?;
        }
        let audit = match request.get_ref().verb.as_str() {
            "delete" => Audit::action(&context, &actor, "queue quarantine delete", request.get_ref()),
            "release" => Audit::action(&context, &actor, "queue quarantine release", request.get_ref()),
            _ => Audit::search(&context, &actor, "queue quarantine list", request.get_ref()),
        };
        audit
            .end(super::messages::quarantine::decide(&context, &actor, request.into_inner()).await, |reply| {
                reply.messages.len()
            })
            .await
    }

    async fn add_queue_rule(
        &self,
        request: Request<v1::AddQueueRuleRequest>,
    ) -> Result<Response<v1::WriteReply>, Status> {
        let (context, actor) = self.open(&request, Call::AddQueueRule)?;
        let audit = Audit::action(&context, &actor, "queue rule add", request.get_ref());
        audit.end(super::messages::queue_rules::add(&context, &actor, request.into_inner()).await, |_| 1).await
    }

    async fn cancel_queue_rule(&self, request: Request<v1::NameRequest>) -> Result<Response<v1::WriteReply>, Status> {
        let (context, actor) = self.open(&request, Call::CancelQueueRule)?;
        let audit = Audit::action(&context, &actor, "queue rule cancel", request.get_ref());
        audit.end(super::messages::queue_rules::cancel(&context, &actor, request.into_inner()).await, |_| 1).await
    }

    async fn list_queue_rules(
        &self,
        request: Request<v1::ListRequest>,
    ) -> Result<Response<v1::ListQueueRulesReply>, Status> {
        let (context, _) = self.open(&request, Call::ListQueueRules)?;
        Ok(Response::new(super::messages::queue_rules::list(&context.view())))
    }

    async fn queue_hold(&self, request: Request<v1::QueueRequest>) -> Result<Response<v1::QueueChangeReply>, Status> {
        self.change_queue(request, Call::QueueHold, Verb::Hold, "queue hold").await
    }

    async fn queue_release(
        &self,
        request: Request<v1::QueueRequest>,
    ) -> Result<Response<v1::QueueChangeReply>, Status> {
        self.change_queue(request, Call::QueueRelease, Verb::Release, "queue release").await
    }

    async fn queue_delete(&self, request: Request<v1::QueueRequest>) -> Result<Response<v1::QueueChangeReply>, Status> {
        self.change_queue(request, Call::QueueDelete, Verb::Delete, "queue delete").await
    }

    async fn list_leniencies(
        &self,
        request: Request<v1::ListLenienciesRequest>,
    ) -> Result<Response<v1::ListLenienciesReply>, Status> {
        let (context, _) = self.open(&request, Call::ListLeniencies)?;
        super::records::usage::leniencies(&context, request.into_inner()).await.map(Response::new)
    }

    async fn read_log(&self, request: Request<v1::ReadLogRequest>) -> Result<Response<v1::ReadLogReply>, Status> {
        let (context, _) = self.open(&request, Call::ReadLog)?;
        super::records::log::read(&context, request.into_inner()).await.map(Response::new)
    }

    async fn read_usage(&self, request: Request<v1::ReadUsageRequest>) -> Result<Response<v1::ReadUsageReply>, Status> {
        let (context, _) = self.open(&request, Call::ReadUsage)?;
        super::records::usage::read(&context, request.into_inner()).await.map(Response::new)
    }

    type LogSessionStream = super::records::dialogue::Lines;

    async fn log_session(
        &self,
        request: Request<v1::LogSessionRequest>,
    ) -> Result<Response<Self::LogSessionStream>, Status> {
        let (context, actor) = self.open(&request, Call::LogSession)?;
        let audit = Audit::action(&context, &actor, "log session", request.get_ref());
        audit.end(super::records::dialogue::listen(&context, request.into_inner()), |_| 0).await
    }

    async fn read_sessions(
        &self,
        request: Request<v1::ReadSessionsRequest>,
    ) -> Result<Response<v1::ReadSessionsReply>, Status> {
        let (context, actor) = self.open(&request, Call::ReadSessions)?;
        let audit = Audit::action(&context, &actor, "log session", request.get_ref());
        audit.end(super::records::dialogue::read(&context, request.into_inner()).await, |reply| reply.lines.len()).await
    }

    async fn session_list(
        &self,
        request: Request<v1::SessionRequest>,
    ) -> Result<Response<v1::SessionListReply>, Status> {
        let (context, _) = self.open(&request, Call::SessionList)?;
        super::records::sessions::list(&context, request.into_inner()).await.map(Response::new)
    }

    async fn session_kill(
        &self,
        request: Request<v1::SessionRequest>,
    ) -> Result<Response<v1::SessionKillReply>, Status> {
        let (context, actor) = self.open(&request, Call::SessionKill)?;
        let audit = Audit::action(&context, &actor, "session kill", request.get_ref());
        audit
            .end(super::records::sessions::kill(&context, &actor, request.into_inner()).await, |reply| {
                reply.killed as usize
            })
            .await
    }

    async fn list_refusals(
        &self,
        request: Request<v1::ListRefusalsRequest>,
    ) -> Result<Response<v1::ListRefusalsReply>, Status> {
        let (context, actor) = self.open(&request, Call::ListRefusals)?;
        let audit = Audit::search(&context, &actor, "session refused", request.get_ref());
        audit
            .end(super::records::refusals::list(&context, request.into_inner()).await, |reply| reply.refusals.len())
            .await
    }

    async fn list_devices(
        &self,
        request: Request<v1::ListDevicesRequest>,
    ) -> Result<Response<v1::ListDevicesReply>, Status> {
        let (context, actor) = self.open(&request, Call::ListDevices)?;
        let audit = Audit::search(&context, &actor, "device list", request.get_ref());
        audit
            .end(super::records::devices::list(&context, request.into_inner()).await, |reply| reply.devices.len())
            .await
    }

    async fn report(&self, request: Request<v1::ReportRequest>) -> Result<Response<v1::ReportReply>, Status> {
        let (context, actor) = self.open(&request, Call::Report)?;
        let audit = Audit::search(&context, &actor, "report", request.get_ref());
        audit.end(super::records::report::report(&context, request.into_inner()).await, |reply| reply.rows.len()).await
    }

    async fn list_actions(
        &self,
        request: Request<v1::ListActionsRequest>,
    ) -> Result<Response<v1::ListActionsReply>, Status> {
        let (context, actor) = self.open(&request, Call::ListActions)?;
        let audit = Audit::search(&context, &actor, "audit", request.get_ref());
        audit.end(super::records::audit::list(&context, request.into_inner()).await, |reply| reply.actions.len()).await
    }

    async fn message_trace(
        &self,
        request: Request<v1::MessageTraceRequest>,
    ) -> Result<Response<v1::MessageTraceReply>, Status> {
        let (context, actor) = self.open(&request, Call::MessageTrace)?;
        let audit = Audit::search(&context, &actor, "message trace", request.get_ref());
        audit
            .end(super::messages::trace::trace(&context, &actor, request.into_inner()).await, |reply| {
                reply.messages.len()
            })
            .await
    }

    async fn message_export(
        &self,
        request: Request<v1::MessageExportRequest>,
    ) -> Result<Response<v1::MessageExportReply>, Status> {
        let (context, actor) = self.open(&request, Call::MessageExport)?;
        let audit = Audit::action(&context, &actor, "message export", request.get_ref());
        audit
            .end(super::messages::trace::export(&context, &actor, request.into_inner()).await, |reply| {
                reply.messages.len()
            })
            .await
    }

    async fn message_resend(
        &self,
        request: Request<v1::MessageResendRequest>,
    ) -> Result<Response<v1::QueueChangeReply>, Status> {
        let (context, actor) = self.open(&request, Call::MessageResend)?;
        let audit = Audit::action(&context, &actor, "message resend", request.get_ref());
        audit
            .end(super::messages::resend::resend(&context, &actor, request.into_inner(), false).await, |reply| {
                reply.changed as usize
            })
            .await
    }

    async fn message_purge(
        &self,
        request: Request<v1::MessageResendRequest>,
    ) -> Result<Response<v1::QueueChangeReply>, Status> {
        let (context, actor) = self.open(&request, Call::MessagePurge)?;
        let audit = Audit::action(&context, &actor, "message purge", request.get_ref());
        audit
            .end(super::messages::resend::resend(&context, &actor, request.into_inner(), true).await, |reply| {
                reply.changed as usize
            })
            .await
    }

    async fn list_audit(&self, request: Request<v1::ListAuditRequest>) -> Result<Response<v1::ListAuditReply>, Status> {
        let (context, _) = self.open(&request, Call::ListAudit)?;
        Ok(Response::new(super::config::history::list(&context.view().state, request.get_ref())))
    }

    async fn history_diff(
        &self,
        request: Request<v1::HistoryDiffRequest>,
    ) -> Result<Response<v1::HistoryDiffReply>, Status> {
        let (context, _) = self.open(&request, Call::HistoryDiff)?;
        super::config::history::diff(&context.view(), request.get_ref()).map(Response::new)
    }

    async fn rollback(&self, request: Request<v1::RollbackRequest>) -> Result<Response<v1::WriteReply>, Status> {
        let (context, actor) = self.open(&request, Call::Rollback)?;
        let v1::RollbackRequest { to, object, options } = request.into_inner();
        let object = (!object.is_empty()).then_some(object);
        let change = Change::Rollback { to, object };
        Ok(Response::new(write(&context, &actor, options, change, vec![]).await?))
    }

    async fn undo(&self, request: Request<v1::UndoRequest>) -> Result<Response<v1::WriteReply>, Status> {
        let (context, actor) = self.open(&request, Call::Undo)?;
        super::config::history::undo(&context, &actor, request.into_inner()).await.map(Response::new)
    }

    async fn change_configuration(
        &self,
        request: Request<v1::ChangeConfigurationRequest>,
    ) -> Result<Response<v1::ChangeConfigurationReply>, Status> {
        let (context, actor) = self.open(&request, Call::ChangeConfiguration)?;
        super::config::changes::authorize(&context.view(), &actor, request.get_ref())?;
        super::config::changes::change(&context, actor, request.into_inner()).await.map(Response::new)
    }
}
