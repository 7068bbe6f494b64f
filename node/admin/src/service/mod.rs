//! The Admin service admits the caller of each request, and passes the request to its row in [`calls`]. Requests become
//! commands for the cluster (`write`); answers are read from the replicated state. What only one node knows (its queue
//! and sessions) is collected from all nodes, and records are read from the journals.

mod audited;
mod calls;
pub(crate) mod console;

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use posthouse_core::pki::PeerIdentity;
use posthouse_core::rpc::peer;
use posthouse_proto::problem::{Exit, code};
use posthouse_proto::rpc::{AdminCall, AdminHandler, AdminServer, EncodedReplies};
use tonic::transport::server::Router;
use tonic::{Request, Status};

use crate::alerts;
use crate::context::{Context, ContextSlot};
use crate::problem::{problem, reject, status};
use crate::records::audit;
use crate::rights::{Actor, Right, authorize};

pub(crate) use calls::lowest_right;

const MAY_CHANGE_ALERTS: [AdminCall; 5] =
    [AdminCall::PutAlert, AdminCall::DeleteAlert, AdminCall::ChangeConfiguration, AdminCall::Undo, AdminCall::Rollback];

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

    /// Mounts the service.
    #[must_use]
    pub fn add_to(self, router: Router) -> Router {
        router.add_service(AdminServer::new(self))
    }

    /// Admits administrators with any right.
    fn admit(&self, request: &Request<()>) -> Result<(Arc<Context>, Actor), Status> {
        let context = self.slot.get().cloned().ok_or_else(|| {
            let what = "this node is not in a cluster yet";
            match (self.waits_to_join)() {
                Some(reason) => status(problem(
                    Exit::Other,
                    code::NO_CLUSTER,
                    what,
                    format!("it waits to join: {reason}"),
                    "repeat the command when posthousectl status shows the cluster",
                )),
                None => reject(code::NO_CLUSTER, what, "it has neither created nor joined one"),
            }
        })?;
        let actor = authorize(&context, request, Right::Await)?;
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

impl AdminHandler for AdminService {
    fn answer(&self, call: AdminCall, request: Request<Bytes>) -> BoxFuture<'_, Result<EncodedReplies, Status>> {
        Box::pin(async move {
            let (metadata, extensions, encoded) = request.into_parts();
            let head = Request::from_parts(metadata, extensions, ());
            let (context, actor) = self.admit(&head)?;
            let before = context.view();
            let answer = match actor.needs(calls::right_for(call, &encoded)) {
                Ok(()) => calls::handler(call)(&context, &actor, &head, encoded).await,
                Err(refusal) => Err(refusal),
            };
            if MAY_CHANGE_ALERTS.contains(&call) {
                Box::pin(alerts::notify_silenced(&context, &before, &actor)).await;
            }
            if answer.as_ref().is_err_and(audit::is_refusal) && !actor.is_for_page {
                audit::refusal(&context, &actor, &serde_json::json!({"call": format!("{call:?}")}));
            }
            answer
        })
    }
}
