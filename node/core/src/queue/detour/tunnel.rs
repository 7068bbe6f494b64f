//! Carries a connection to a next hop between two members. The node with the message keeps it, and sends the
//! transactions. The other node opens the connection, and passes bytes on.

use std::sync::Arc;
use std::time::Duration;

use posthouse_outbound::{Connection, NextHop, OpenedElsewhere};
use posthouse_policy::route::SendConnector;
use posthouse_policy::state::Member;
use posthouse_proto::v1 as pb;
use posthouse_proto::v1::detours_client::DetoursClient;
use posthouse_proto::v1::detours_server::{Detours as DetoursRpc, DetoursServer};
use posthouse_smtp::mail::{Domain, TlsDemand};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, timeout};
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Response, Status, Streaming};

use super::{Members, OPEN_MAX};
use crate::member_calls::{Admitting, MemberCalls, calling_member};
use crate::queue::handle::{QueueHandle, WeakQueueHandle};
use crate::queue::shared::QueueShared;

/// One frame of this size is under way in each direction. So a slow next hop fills no window that Raft shares.
const FRAME_BYTES: usize = 64 << 10;
/// Longer than any timeout of SMTP.
const SILENCE_MAX: Duration = Duration::from_secs(15 * 60);
/// For the other node to say that its next hop is silent.
const ANSWER_TIME: Duration = Duration::from_secs(1);
/// A request, a frame of data, and the confirmation of a frame.
const FRAMES_MAX: usize = 3;

/// The connection that another node is asked for.
pub(in crate::queue) struct Wanted<'a> {
    pub(in crate::queue) route: &'a SendConnector,
    pub(in crate::queue) mx_domain: Option<&'a Domain>,
    /// Only this smart host of the route.
    pub(in crate::queue) host: Option<&'a str>,
    pub(in crate::queue) demand: Option<TlsDemand>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::queue) enum NoTunnel {
    /// The next hop serves that node, and takes no further connection now.
    Busy,
    /// That node does not get through either, or its version opens no such connections.
    Failed,
    /// That node has not answered, or has not tried.
    Unasked,
}

pub(super) async fn open(
    shared: &QueueShared,
    members: &Members,
    member: &Member,
    wanted: &Wanted<'_>,
) -> Result<Connection, NoTunnel> {
    let revision = shared.deps.view.borrow().state.routes.get(&wanted.route.name).map(|found| found.revision);
    let request = pb::DetourRequest {
        route: wanted.route.name.clone(),
        revision: revision.ok_or(NoTunnel::Failed)?,
        mx_domain: wanted.mx_domain.map(ToString::to_string).unwrap_or_default(),
        host: wanted.host.unwrap_or_default().to_owned(),
        requires_tls: wanted.demand.map(|demand| demand == TlsDemand::Required),
    };
    let (frames, outgoing) = mpsc::channel(FRAMES_MAX);
    _ = frames.try_send(pb::DetourFrame { request: Some(request), ..Default::default() });
    let channel = members.calls.channel(members.dialer.channel(&member.rpc_address, &member.name), Some(member.id));
    let call = async {
        let mut incoming = DetoursClient::new(channel).carry(ReceiverStream::new(outgoing)).await?.into_inner();
        let first = incoming.message().await?;
        Ok::<_, Status>((first.and_then(|frame| frame.opened), incoming))
    };
    let (opened, incoming) = match timeout(OPEN_MAX + ANSWER_TIME, call).await {
        Ok(Ok((Some(opened), incoming))) => (opened, incoming),
        Ok(Err(status)) if status.code() == Code::ResourceExhausted => return Err(NoTunnel::Busy),
        Ok(Err(status)) if matches!(status.code(), Code::Aborted | Code::Unimplemented) => {
            return Err(NoTunnel::Failed);
        }
        _ => return Err(NoTunnel::Unasked),
    };

    let opened = OpenedElsewhere {
        node: member.name.clone(),
        hop: NextHop { addr: opened.address.parse().map_err(|_| NoTunnel::Failed)?, host: opened.host },
        is_secure: opened.is_secure,
        offers: serde_json::from_slice(&opened.offers).map_err(|_| NoTunnel::Failed)?,
        demand: wanted.demand,
    };
    let (own_end, other_end) = tokio::io::duplex(FRAME_BYTES);
    shared.workers.spawn(carry(other_end, incoming, frames));
    Ok(shared.deps.outbound.connection_through(wanted.route, wanted.mx_domain, opened, own_end))
}

/// Passes bytes both ways until `stream` or `incoming` ends.
async fn carry(
    stream: impl AsyncRead + AsyncWrite,
    mut incoming: Streaming<pb::DetourFrame>,
    outgoing: mpsc::Sender<pb::DetourFrame>,
) {
    let (mut reader, mut writer) = tokio::io::split(stream);
    let turn = Semaphore::new(1);
    let send = async {
        let mut buffer = vec![0; FRAME_BYTES];
        while let Ok(count @ 1..) = reader.read(&mut buffer).await
            && let Ok(permit) = turn.acquire().await
        {
            permit.forget();
            // If the other node has ended the call, its last frames may still have a reply.
            _ = outgoing.send(pb::DetourFrame { data: buffer[..count].to_vec(), ..Default::default() }).await;
        }
    };
    let receive = async {
        while let Ok(Ok(Some(frame))) = timeout(SILENCE_MAX, incoming.message()).await {
            if frame.is_written {
                turn.add_permits(1);
                continue;
            }
            let write = async {
                writer.write_all(&frame.data).await?;
                writer.flush().await
            };
            // After an error, `send` still reads why the next hop has closed the connection.
            if timeout(SILENCE_MAX, write).await.is_err() {
                return;
            }
            _ = outgoing.send(pb::DetourFrame { is_written: true, ..Default::default() }).await;
        }
    };
    tokio::select! {
        biased;
        () = receive => {}
        () = send => {}
    }
}

/// Opens connections for other members.
pub struct DetourService(WeakQueueHandle);

impl DetourService {
    /// The gRPC service for the cluster port.
    #[must_use]
    pub fn server(queue: &QueueHandle, calls: &MemberCalls) -> Admitting<DetoursServer<Self>> {
        calls.admitting(DetoursServer::new(Self(queue.downgrade())))
    }
}

#[tonic::async_trait]
impl DetoursRpc for DetourService {
    type CarryStream = tonic::codegen::BoxStream<pb::DetourFrame>;

    async fn carry(&self, request: Request<Streaming<pb::DetourFrame>>) -> Result<Response<Self::CarryStream>, Status> {
        let queue = self.0.upgrade().ok_or_else(|| Status::unavailable("this node is stopping"))?;
        let shared = queue.shared();
        let caller = calling_member(&request, &shared.deps.view.borrow().state)?.name.clone();
        let mut incoming = request.into_inner();
        let connect = async {
            let first = incoming.message().await?.and_then(|frame| frame.request);
            Box::pin(connect_for(shared, first.ok_or_else(|| Status::invalid_argument("no request"))?)).await
        };
        let connected = timeout(OPEN_MAX, connect).await;
        let mut connection = connected.map_err(|_| Status::aborted("the next hop does not answer"))??;
        connection.note(|| format!("carries mail of {caller}"));
        let (next_hop, port) = (connection.next_hop(), connection.local_port());
        tracing::info!(for_node = caller, next_hop, port, "connection opened for another node");

        let opened = pb::DetourOpened {
            host: connection.hop().host.clone(),
            address: connection.addr().to_string(),
            is_secure: connection.is_secure(),
            offers: serde_json::to_vec(connection.offers()).unwrap_or_default(),
        };
        let (frames, outgoing) = mpsc::channel(FRAMES_MAX);
        _ = frames.try_send(pb::DetourFrame { opened: Some(opened), ..Default::default() });
        // Among the attempts, so that a stop of this node waits for the reply to a message.
        shared.workers.spawn(async move { carry(connection.clear_text(), incoming, frames).await });
        Ok(Response::new(Box::pin(ReceiverStream::new(outgoing).map(Ok))))
    }
}

/// Connects as for a message of this node, but to no next hop that this node has trouble with.
async fn connect_for(shared: &QueueShared, request: pb::DetourRequest) -> Result<Connection, Status> {
    let found = shared.deps.view.borrow().state.routes.get(&request.route).cloned();
    let Some(found) = found.filter(|found| found.revision == request.revision && shared.may_deliver()) else {
        return Err(Status::failed_precondition("this node does not deliver by that route now"));
    };
    let mut route = Arc::unwrap_or_clone(found.value);
    if !request.host.is_empty() {
        route.smart_hosts.retain(|host| host.host.eq_ignore_ascii_case(&request.host));
    }
    let mx_domain = Domain::parse(&request.mx_domain).ok().filter(|_| route.mx);
    let key = (request.route, mx_domain.clone());
    if shared.detours.with(|ways| ways.detour_of(&key).is_some() || ways.is_own_fault(&key)) {
        return Err(Status::aborted("this node needs a detour too"));
    }

    let demand = request.requires_tls.map(|requires| if requires { TlsDemand::Required } else { TlsDemand::Waived });
    let outbound = &shared.deps.outbound;
    let is_well = |open: &Connection| {
        open.is_open() && !outbound.health.hangs.is_avoided(&route.name, open.addr(), Instant::now())
    };
    match outbound.connect_except(&route, mx_domain.as_ref(), &[], demand).await {
        Ok(connection) if is_well(&connection) && !shared.is_stopping() => Ok(connection),
        Ok(_) => Err(Status::aborted("the next hop takes no mail from this node")),
        Err(none) if none.busy => Err(Status::resource_exhausted(none.reply.reason())),
        Err(none) => Err(Status::aborted(none.reply.reason())),
    }
}
