//! The Local service, on the Unix socket of a node or front: shows its state, creates a cluster, joins and leaves one.

use std::sync::Arc;

use posthouse_core::pki::{PeerIdentity, PeerInfo};
use posthouse_core::rpc::peer;
use posthouse_proto::v1::{self, front_peers_server::FrontPeers, local_server::Local};
use posthouse_runtime::shutdown::Scope;
use tokio::sync::oneshot;
use tonic::{Request, Response, Status};

use crate::problem::reject;

/// Operations that the application implements for this service.
#[tonic::async_trait]
pub trait Lifecycle: Send + Sync + 'static {
    /// The state of this process, and what to do next.
    fn local_status(&self) -> v1::LocalStatusReply;
    async fn init(&self, request: v1::InitClusterRequest) -> Result<v1::InitClusterReply, Status>;
    async fn join(&self, request: v1::JoinClusterRequest) -> Result<v1::JoinClusterReply, Status>;
    async fn leave(&self, request: v1::LeaveClusterRequest) -> Result<v1::LeaveClusterReply, Status>;
    /// Drains this node, or resumes it, until the process ends.
    fn drain_here(&self, drained: bool) -> Result<(), Status>;
    /// Delivers messages of which other nodes have copies without a quorum, until the next quorum or restart.
    fn deliver_alone(&self) -> Result<(), Status>;
    /// The same, with its copies of the messages of silent nodes.
    async fn deliver_copies(&self, request: v1::DeliverCopiesRequest) -> Result<v1::DeliverCopiesReply, Status>;
}

/// What a front answers the service that keeps keepalived's peers current.
pub trait ExchangePeers {
    fn exchange_peers(&self, request: v1::PeersRequest) -> v1::PeersReply;
}

pub struct LocalService<L> {
    lifecycle: Arc<L>,
    own_uid: u32,
    scope: Scope,
}

impl<L: Lifecycle> LocalService<L> {
    /// Only root and `own_uid` may use the service.
    #[must_use]
    pub fn new(lifecycle: Arc<L>, own_uid: u32, scope: Scope) -> Self {
        Self { lifecycle, own_uid, scope }
    }

    /// Finishes `work` also if the caller is killed. Half of a join leaves a voter that never answers.
    async fn finish<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, Status>> + Send + 'static,
    ) -> Result<Response<T>, Status> {
        let (sender, receiver) = oneshot::channel();
        self.scope.spawn_until_ended(async move {
            let _ = sender.send(work.await);
        });
        receiver.await.map_err(|_| Status::unavailable("the process is stopping"))?.map(Response::new)
    }

    fn open<T>(&self, request: &Request<T>) -> Result<(), Status> {
        let PeerInfo { identity, .. } = peer(request);
        match identity {
            PeerIdentity::Local { uid } if uid == 0 || uid == self.own_uid => Ok(()),
            other => Err(reject(
                "PH-AUTH-003",
                "not permitted",
                format!("{other} is neither root nor the user of this process"),
            )),
        }
    }
}

#[tonic::async_trait]
impl<L: Lifecycle> Local for LocalService<L> {
    async fn local_status(
        &self,
        request: Request<v1::LocalStatusRequest>,
    ) -> Result<Response<v1::LocalStatusReply>, Status> {
        self.open(&request)?;
        Ok(Response::new(self.lifecycle.local_status()))
    }

    async fn init_cluster(
        &self,
        request: Request<v1::InitClusterRequest>,
    ) -> Result<Response<v1::InitClusterReply>, Status> {
        self.open(&request)?;
        let lifecycle = Arc::clone(&self.lifecycle);
        self.finish(async move { lifecycle.init(request.into_inner()).await }).await
    }

    async fn join_cluster(
        &self,
        request: Request<v1::JoinClusterRequest>,
    ) -> Result<Response<v1::JoinClusterReply>, Status> {
        self.open(&request)?;
        let lifecycle = Arc::clone(&self.lifecycle);
        self.finish(async move { lifecycle.join(request.into_inner()).await }).await
    }

    async fn leave_cluster(
        &self,
        request: Request<v1::LeaveClusterRequest>,
    ) -> Result<Response<v1::LeaveClusterReply>, Status> {
        self.open(&request)?;
        self.lifecycle.leave(request.into_inner()).await.map(Response::new)
    }

    async fn drain_here(
        &self,
        request: Request<v1::DrainHereRequest>,
    ) -> Result<Response<v1::LocalStatusReply>, Status> {
        self.open(&request)?;
        self.lifecycle.drain_here(!request.get_ref().resume)?;
        Ok(Response::new(self.lifecycle.local_status()))
    }

    async fn deliver_alone(
        &self,
        request: Request<v1::DeliverAloneRequest>,
    ) -> Result<Response<v1::LocalStatusReply>, Status> {
        self.open(&request)?;
        self.lifecycle.deliver_alone()?;
        Ok(Response::new(self.lifecycle.local_status()))
    }

    async fn deliver_copies(
        &self,
        request: Request<v1::DeliverCopiesRequest>,
    ) -> Result<Response<v1::DeliverCopiesReply>, Status> {
        self.open(&request)?;
        let lifecycle = Arc::clone(&self.lifecycle);
        self.finish(async move { lifecycle.deliver_copies(request.into_inner()).await }).await
    }
}

#[tonic::async_trait]
impl<L: Lifecycle + ExchangePeers> FrontPeers for LocalService<L> {
    async fn exchange(&self, request: Request<v1::PeersRequest>) -> Result<Response<v1::PeersReply>, Status> {
        self.open(&request)?;
        Ok(Response::new(self.lifecycle.exchange_peers(request.into_inner())))
    }
}
