//! Nodes for tests, with real spools and real calls over loopback. No Raft log and no task of this module runs: a test
//! gives each node its state, so that a node can lag behind, and starts the task that it is about.
#![allow(clippy::unwrap_used)]

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use posthouse_outbound::fake::outbound;
use posthouse_policy::connector::ShadowPolicy;
use posthouse_policy::limits::RouteShare;
use posthouse_policy::state::{Change, ClusterState, Command, Outcome, TakeoverReason, apply};
use posthouse_runtime::clock::now_ms;
use posthouse_runtime::shutdown::{Scope, run_blocking};
use posthouse_runtime::system::TcpListener;
use posthouse_smtp::mail::{Domain, Envelope};
use posthouse_storage::spool::{
    CopiedRecord, CopyOwner, CopyPart, Frame, FrameStream, MessageId, NewMessage, Spool, TrackingLimits,
};
use tempfile::TempDir;
use time::OffsetDateTime;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::transport::Server;

use super::peer::Peer;
use super::{Lease, ShadowDeps, Shadows, Shared, sender};
use crate::pki::{Authority, Identity, IdentityRole, Redacted};
use crate::queue::{DkimKeys, NodeFacts, QueueDeps, QueueHandle, QueueManager, QueueSettings};
use crate::raft::RaftHandle;
use crate::raft::fake::{CLUSTER, command, init_cluster};
use crate::raft::fixtures::{add_member, create_token};
use crate::rpc::serve_tls;
use crate::tls::{Dialer, member_server_config};

/// More than anything here takes on a busy machine.
const DEADLINE: Duration = Duration::from_secs(30);
const CONTENT: &[u8] = b"Subject: scan\r\n\r\nhello\r\n";

/// The state that a leader would have.
pub(super) struct TestLog {
    state: ClusterState,
    revision: u64,
}

pub(super) struct TestNode {
    pub(super) shared: Arc<Shared>,
    pub(super) spool: Spool,
    address: SocketAddr,
    _dir: TempDir,
}

/// Starts the members `n1`, `n2` and so on, whose ids are their numbers. No quorum has confirmed their states.
pub(super) async fn cluster<const NODES: usize>() -> (TestLog, [TestNode; NODES]) {
    let (authority, _) = Authority::create("test", CLUSTER, OffsetDateTime::now_utc()).unwrap();
    let mut log = TestLog { state: ClusterState::default(), revision: 0 };
    let mut nodes = Vec::new();
    for id in (1..).take(NODES) {
        let node = TestNode::start(id, &authority).await;
        let name = node.shared.deps.raft.node_name();
        if id == 1 {
            log.apply(&init_cluster(name, &node.address.to_string()));
            log.apply(&create_token());
        } else {
            log.apply(&add_member(name, &node.address.to_string()));
        }
        nodes.push(node);
    }

    log.publish(&nodes);
    (log, nodes.try_into().ok().unwrap())
}

impl TestLog {
    /// Gives these nodes all changes so far.
    pub(super) fn publish<'a>(&self, nodes: impl IntoIterator<Item = &'a TestNode>) {
        for node in nodes {
            node.shared.deps.raft.publish(self.state.clone(), self.revision);
        }
    }

    /// Returns the owner under which the shadow stores the copies.
    pub(super) fn set_shadow(&mut self, primary: &TestNode, shadow: &TestNode) -> CopyOwner {
        let epoch = self.state.epoch_of(primary.id());
        let spool_id = primary.shared.spool_id.clone();
        self.change(Change::SetShadow { primary: primary.id(), epoch, spool_id, shadow: Some(shadow.id()) });
        CopyOwner { node_id: primary.id(), epoch }
    }

    pub(super) fn start_takeover(&mut self, lost: CopyOwner, successor: &TestNode) {
        self.change(Change::StartTakeover {
            primary: lost.node_id,
            epoch: lost.epoch,
            successor: successor.id(),
            reason: TakeoverReason::Silent,
            spool_id: String::new(),
        });
    }

    pub(super) fn change(&mut self, change: Change) {
        self.apply(&command(change));
    }

    fn apply(&mut self, command: &Command) {
        self.revision += 1;
        let outcome = apply(&mut self.state, command, self.revision).outcome;
        assert!(matches!(outcome, Outcome::Applied { changed: true, .. }), "{outcome:?}");
    }
}

impl TestNode {
    async fn start(id: u64, authority: &Authority) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let scope = Scope::new();
        let identity = identity(id, authority);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();

        let raft = RaftHandle::open_scripted(id, &identity.name, address, dir.path(), &scope).await;
        let spool = open_spool(&dir, &raft, &scope).await;
        let queue = idle_queue(&spool, &raft, &scope);
        let dialer = Dialer::new(&identity).unwrap();
        let deps = ShadowDeps { raft, spool: spool.clone(), queue, dialer, node_id: id, lease: Lease::default() };
        let shared = Arc::new(Shared::open(deps, &scope).await.unwrap());
        let node = Self { shared, spool, address, _dir: dir };

        let (_, tls) = watch::channel(member_server_config(&identity).unwrap());
        let router = Server::builder().add_service(node.shadows().server());
        serve_tls(listener, tls, CLUSTER.to_owned(), Arc::default(), router, Arc::new(|_| false), &scope);
        node
    }

    /// Forgets what it has in memory about its copies, as after a start. Its server keeps the earlier state.
    pub(super) async fn start_again(&mut self) {
        self.spool.copies().count().await.unwrap();
        let ShadowDeps { raft, spool, queue, dialer, node_id, .. } = &self.shared.deps;
        let deps = ShadowDeps {
            raft: raft.clone(),
            spool: spool.clone(),
            queue: queue.clone(),
            dialer: dialer.clone(),
            node_id: *node_id,
            lease: Lease::default(),
        };
        self.shared = Arc::new(Shared::open(deps, &self.shared.scope).await.unwrap());
    }

    pub(super) fn id(&self) -> u64 {
        self.shared.node_id()
    }

    pub(super) fn shadows(&self) -> Shadows {
        Shadows { shared: Arc::clone(&self.shared) }
    }

    /// A connection from this node to `other`.
    pub(super) fn peer(&self, other: &Self) -> Peer {
        self.shared.peer(other.id()).unwrap()
    }

    /// Runs a task of this module until the node is dropped.
    pub(super) fn spawn<F: Future<Output = ()> + Send + 'static>(&self, task: impl FnOnce(Arc<Shared>) -> F) {
        self.shared.scope.spawn_until_ended(task(Arc::clone(&self.shared)));
    }

    /// Connects to this node's shadow, and waits until the shadow has every message.
    pub(super) async fn complete_shadow(&self) {
        self.shared.deps.lease.set(u64::MAX);
        self.spawn(sender::run);
        wait_until("the shadow is complete", async || self.shared.status().is_complete).await;
    }

    /// Queues a message that should have a second copy, and has none yet.
    pub(super) async fn accept(&self) -> MessageId {
        let mut append = self.spool.begin();
        let id = append.id();
        append.write(CONTENT.to_vec()).await.unwrap();
        append.commit(new_message()).await.unwrap();
        id
    }

    /// A frame with the copy of a message of this node.
    pub(super) async fn frame_with(&self, id: MessageId) -> Frame {
        let mut stored = Vec::new();
        let keep_record = |part| {
            if let CopyPart::Record(record) = part {
                stored = record;
            }
            std::future::ready(true)
        };
        self.spool.copies().read(id, None, keep_record).await.unwrap();

        let length = CONTENT.len() as u64;
        let copy = CopiedRecord { id, length, chunks: 1, is_new: true, record: stored.into(), body: CONTENT.into() };
        Frame { number: 1, records: vec![copy], ..Frame::default() }
    }

    /// Stores a frame as if `owner` had sent it, whatever the state says.
    pub(super) async fn store(&self, owner: CopyOwner, frame: Frame) {
        let stored = self.spool.copies().store_frame(&mut FrameStream::new(owner), frame).await.unwrap();
        stored.await.unwrap().unwrap();
    }

    /// Lets `primary` accept a message, and stores its copy here under `owner`.
    pub(super) async fn copy_new_message(&self, primary: &Self, owner: CopyOwner) -> MessageId {
        let id = primary.accept().await;
        self.store(owner, primary.frame_with(id).await).await;
        id
    }

    pub(super) async fn copies_of(&self, owner: CopyOwner) -> Vec<MessageId> {
        let (entries, _) = self.spool.copies().list(owner, MessageId(0), 100).await.unwrap();
        entries.iter().map(|entry| entry.id).collect()
    }

    pub(super) async fn has_queued(&self, id: MessageId) -> bool {
        self.spool.open_message(id).await.unwrap().is_some()
    }

    pub(super) async fn fail_disk(&self) {
        self.spool.break_writes();
        self.spool.probe().await.unwrap_err();
    }
}

impl Drop for TestNode {
    fn drop(&mut self) {
        self.shared.scope.end();
    }
}

pub(super) async fn wait_until(what: &str, condition: impl AsyncFn() -> bool) {
    let deadline = Instant::now() + DEADLINE;
    while !condition().await {
        assert!(Instant::now() < deadline, "waited in vain: {what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

fn identity(node_id: u64, authority: &Authority) -> Identity {
    let name = format!("n{node_id}");
    let issued = authority.issue_identity(IdentityRole::Node, &name, OffsetDateTime::now_utc()).unwrap();
    Identity {
        cluster: "test".to_owned(),
        cluster_id: CLUSTER.to_owned(),
        name,
        role: IdentityRole::Node,
        node_id,
        endpoints: Vec::new(),
        front_key_id: String::new(),
        chain_pem: issued.chain_pem,
        key_pem: Redacted(issued.key_pem),
        ca_pem: authority.ca_pem().to_owned(),
    }
}

async fn open_spool(dir: &TempDir, raft: &RaftHandle, scope: &Scope) -> Spool {
    let path = dir.path().join("spool");
    let raft = raft.clone();
    let scope = scope.clone();
    let open =
        move || Spool::open(&path, (CLUSTER, raft.node_id()), raft.node_name(), TrackingLimits::default(), &scope);
    let (spool, _) = run_blocking(open).await.unwrap();
    spool
}

/// A queue that begins no attempt.
fn idle_queue(spool: &Spool, raft: &RaftHandle, scope: &Scope) -> QueueHandle {
    let fqdn = Domain::parse("relay.example").unwrap();
    let deps = QueueDeps {
        view: raft.view(),
        node: Arc::new(NodeFacts { node_id: raft.node_id(), name: raft.node_name().to_owned(), fqdn }),
        outbound: Arc::new(outbound(None)),
        settings: QueueSettings::default(),
        has_lease: Arc::new(|_| false),
        share_totals: Arc::new(|_| RouteShare::UNLIMITED),
        dkim_keys: Arc::new(DkimKeys::new(Arc::new(|_, _| Err("no keys".to_owned())))),
    };
    QueueManager::start(spool.clone(), deps, scope)
}

fn new_message() -> NewMessage {
    NewMessage {
        envelope: Envelope::new("printer@corp.example".parse().unwrap(), ["a@x.example".parse().unwrap()]),
        original_sender: None,
        original_recipients: Vec::new(),
        held_by: None,
        message_id: "<one@corp.example>".to_owned(),
        source_addr: "10.1.2.3".parse().unwrap(),
        front: None,
        connector: "printers".to_owned(),
        session_id: "0A1B".to_owned(),
        helo: "printer".to_owned(),
        user: None,
        tls: None,
        subject: "scan".to_owned(),
        header_sender: String::new(),
        shadow: ShadowPolicy::Prefer,
        size: 0,
        received_at_ms: now_ms(),
    }
}
