//! Gives the console its way to the services of this node: gRPC in the process, as a caller without an identity.

use std::sync::Arc;

use posthouse_console::{Caller, Console, Transport};
use posthouse_core::counts::Counts;
use posthouse_core::pki::{PeerIdentity, PeerInfo};
use posthouse_outbound::Outbound;
use posthouse_proto::rpc::AdminServer;
use posthouse_proto::v1::visitors_server::VisitorsServer;
use tonic::service::Routes;
use tower::ServiceExt;

use super::{AdminService, lowest_right};
use crate::console::visitors::VisitorsService;
use crate::context::silent_nodes::hurried;
use crate::context::{Context, ContextSlot};

/// The console of this member.
#[must_use]
pub fn new_console(context: &Arc<Context>, counts: Counts, outbound: Arc<Outbound>) -> Console {
    let admin = AdminServer::new(AdminService::new(ContextSlot::new(Arc::clone(context).into())));
    let routes = Routes::new(admin).add_service(VisitorsServer::new(VisitorsService::new(
        Arc::clone(context),
        counts,
        outbound,
    )));
    let routes = routes.prepare();
    let transport = Transport::new(tower::service_fn(move |mut request: http::Request<tonic::body::Body>| {
        let caller = request.extensions().get::<Caller>().copied();
        let from = caller.map(|caller| caller.address.to_string()).unwrap_or_default();
        // A node's identity and the local socket have all rights. Only the bearer counts here.
        request.extensions_mut().insert(PeerInfo {
            identity: PeerIdentity::Anonymous,
            from,
            key: String::new(),
            binding: None,
        });
        let answer = routes.clone().oneshot(request);
        async move { if caller.is_some_and(|caller| caller.is_hurried) { hurried(answer).await } else { answer.await } }
    }));
    Console::new(transport, |call| lowest_right(call).role(), context.scope.clone())
}
