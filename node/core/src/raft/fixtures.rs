//! Commands and complete members for tests.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use posthouse_policy::connector::DomainKind;
use posthouse_policy::state::{AcceptedDomain, Change, ClusterState, Command, JoinRole, JoinToken, StateView};
use posthouse_runtime::clock::uptime_ms;
use posthouse_runtime::shutdown::Scope;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint, Server};
use tonic::{Request, Status};

pub(super) use super::fake::{CLUSTER, command, init_cluster};
use super::handle::LogLimits;
use super::storage::store::{Owner, Store};
use super::{Dial, LocalFacts, RaftHandle, RaftOptions};
use crate::pki::{PeerIdentity, PeerInfo};

const TOKEN: &str = "token";
const TOKEN_HASH: &str = "00ff";

pub(crate) fn create_token() -> Command {
    command(Change::CreateJoinToken {
        token: JoinToken {
            id: TOKEN.to_owned(),
            secret_sha256: TOKEN_HASH.to_owned(),
            role: JoinRole::Voter,
            uses_left: 9,
            expires_at_ms: i64::MAX,
            created_by: "test".to_owned(),
        },
    })
}

pub(crate) fn add_member(name: &str, address: &str) -> Command {
    command(Change::AddMember {
        token_id: TOKEN.to_owned(),
        secret_sha256: TOKEN_HASH.to_owned(),
        name: name.to_owned(),
        rpc_address: address.to_owned(),
        services: Vec::new(),
        version: String::new(),
        http_address: String::new(),
        replaces: None,
        public_key: String::new(),
    })
}

pub(super) fn put_domain(name: &str) -> Command {
    command(Change::PutDomain {
        create: true,
        domain: AcceptedDomain { name: name.to_owned(), with_subdomains: false, kind: DomainKind::Authoritative },
    })
}

/// The store of member 1 in `dir`, new or not.
pub(super) fn open_store(dir: &Path) -> Arc<Store> {
    let owner = Owner { cluster_id: "c".to_owned(), node_id: 1, is_new: true };
    Store::open(&dir.join("db"), &dir.join("raft.confirmed"), &owner).unwrap()
}

pub(super) fn delete_domain(name: &str) -> Command {
    command(Change::DeleteDomain { name: name.to_owned() })
}

/// Dials in plaintext, and gives the member's name as the user agent instead of a certificate.
pub(super) struct PlainDialer {
    pub(super) name: String,
    pub(super) channels: Mutex<BTreeMap<String, Channel>>,
}

impl PlainDialer {
    pub(super) fn new(name: &str) -> Arc<Self> {
        Arc::new(Self { name: name.to_owned(), channels: Mutex::default() })
    }
}

impl Dial for PlainDialer {
    fn channel(&self, address: &str, _node: &str) -> Channel {
        let make = || {
            Endpoint::from_shared(format!("http://{address}"))
                .unwrap()
                .user_agent(self.name.clone())
                .unwrap()
                .connect_timeout(Duration::from_secs(1))
                .connect_lazy()
        };
        self.channels.lock().unwrap().entry(address.to_owned()).or_insert_with(make).clone()
    }
}

/// Replaces the certificate check: `n2 tonic/0.14` is node `n2`.
fn identify(mut request: Request<()>) -> Result<Request<()>, Status> {
    let agent = request.metadata().get("user-agent").and_then(|agent| agent.to_str().ok()).unwrap_or_default();
    let name = agent.split(' ').next().unwrap_or_default().to_owned();
    let identity = PeerIdentity::Node { name };
    request.extensions_mut().insert(PeerInfo { identity, from: "test".to_owned(), key: String::new(), binding: None });
    Ok(request)
}

/// A member with its own async runtime, so that it can be killed with all its tasks.
pub(super) struct TestNode {
    pub(super) id: u64,
    pub(super) name: String,
    pub(super) address: SocketAddr,
    pub(super) handle: RaftHandle,
    runtime: Runtime,
}

/// Binds a port, which a member keeps throughout a test.
pub(super) fn bind(address: Option<SocketAddr>) -> std::net::TcpListener {
    let address = address.unwrap_or_else(|| SocketAddr::from(([127, 0, 0, 1], 0)));
    let deadline = std::time::Instant::now() + Duration::from_secs(10);
    loop {
        // The standard library sets SO_REUSEADDR, which a restart on the same port needs.
        match std::net::TcpListener::bind(address) {
            Ok(listener) => return listener,
            Err(error) => {
                assert!(std::time::Instant::now() < deadline, "cannot bind {address}: {error}");
                std::thread::sleep(Duration::from_millis(20));
            }
        }
    }
}

fn options(id: u64, name: &str, address: SocketAddr, dir: &Path) -> RaftOptions {
    RaftOptions {
        limits: LogLimits::default(),
        data_dir: dir.to_owned(),
        watermark_copy: dir.join("raft.confirmed"),
        is_new: true,
        address: address.to_string(),
        seed_addresses: Vec::new(),
        node_id: id,
        node_name: name.to_owned(),
        cluster_id: CLUSTER.to_owned(),
        times: crate::raft_times::RaftTimes::DEFAULT,
        dialer: PlainDialer::new(name),
        local_facts: Arc::new(|| LocalFacts { ready: true, version: "9.9".to_owned(), ..LocalFacts::default() }),
        data_key: Arc::new(|| vec![7; 32]),
    }
}

impl TestNode {
    pub(super) fn start(id: u64, name: &str, listener: std::net::TcpListener, dir: &Path, limits: LogLimits) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let address = listener.local_addr().unwrap();
        listener.set_nonblocking(true).unwrap();
        let options = RaftOptions { limits, ..options(id, name, address, dir) };
        let scope = Scope::new();
        let started = runtime.spawn(async move {
            // A killed member's last write may still hold the database's lock.
            let deadline = tokio::time::Instant::now() + Duration::from_secs(20);
            let handle = loop {
                match RaftHandle::open(options.clone(), &scope).await {
                    Ok(handle) => break handle,
                    Err(error) => {
                        assert!(tokio::time::Instant::now() < deadline, "cannot open: {error}");
                        tokio::time::sleep(Duration::from_millis(50)).await;
                    }
                }
            };
            let incoming = TcpListenerStream::new(TcpListener::from_std(listener).unwrap());
            let service = InterceptedService::new(handle.peer_server(), identify);
            scope.spawn(async move {
                let _ = Server::builder().add_service(service).serve_with_incoming(incoming).await;
            });
            handle
        });
        let handle = block_on(started).unwrap();
        Self { id, name: name.to_owned(), address, handle, runtime }
    }

    /// Runs a call on the member's own runtime, so that its connections live as long as the member.
    pub(super) fn run<F>(&self, call: impl FnOnce(RaftHandle) -> F) -> F::Output
    where
        F: Future<Output: Send> + Send + 'static,
    {
        block_on(self.runtime.spawn(call(self.handle.clone()))).unwrap()
    }

    /// Kills the member in the middle of its work. The kernel closes its sockets.
    pub(super) fn kill(self) -> SocketAddr {
        self.runtime.shutdown_background();
        self.address
    }

    /// Shuts the member down.
    pub(super) fn stop(self) -> SocketAddr {
        self.run(|handle| async move { handle.shutdown().await });
        self.kill()
    }

    pub(super) fn digest(&self) -> String {
        self.handle.view().borrow().state.digest.to_string()
    }

    pub(super) fn revision(&self) -> u64 {
        self.handle.view().borrow().revision
    }
}

impl RaftHandle {
    /// A member of no Raft group. The test gives it its states and confirmations, and its proposals find no leader.
    pub(crate) async fn open_scripted(id: u64, name: &str, address: SocketAddr, dir: &Path, scope: &Scope) -> Self {
        Self::open(options(id, name, address, dir), scope).await.unwrap()
    }

    pub(crate) fn publish(&self, state: ClusterState, revision: u64) {
        let view = Arc::new(StateView::build(state, revision, None));
        self.inner.publisher.lock().unwrap().as_ref().unwrap().send_replace(view);
    }

    /// Lets the state count as just confirmed by a quorum for the next hour, however slowly the test runs.
    pub(crate) fn confirm_state(&self) {
        let later_ms = uptime_ms() + 3_600_000;
        // The first message after a silence confirms nothing.
        self.on_leader_contact(Some(0), 0, later_ms);
        self.on_leader_contact(Some(0), 0, later_ms + 500);
    }
}

/// Lets every new snapshot of the member in `data_dir` meet a full disk.
pub(super) fn fill_disk(data_dir: &Path) {
    // Writes to it fail with ENOSPC (full(4)).
    link_snapshots(data_dir, "/dev/full");
}

/// Turns the temporary files of every new snapshot into links to `target`. The next start removes them.
pub(super) fn link_snapshots(data_dir: &Path, target: &str) {
    // The file numbers count for the whole process, where other tests may have used some.
    for number in 0..5000 {
        let place = data_dir.join("snapshots").join(format!("{}-{number}.tmp", std::process::id()));
        std::os::unix::fs::symlink(target, place).unwrap();
    }
}

/// Runs a future of the test itself.
pub(super) fn block_on<F: Future>(future: F) -> F::Output {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(future)
}

/// Waits for a condition with a deadline.
pub(super) fn wait_until(what: &str, condition: impl Fn() -> bool) {
    let deadline = std::time::Instant::now() + Duration::from_secs(30);
    while !condition() {
        assert!(std::time::Instant::now() < deadline, "waited in vain: {what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}
