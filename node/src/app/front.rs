//! Runs a front: joins a cluster, proxies connections, and hands over to a successor process or drains.

use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::join_all;
use metrics_exporter_prometheus::PrometheusHandle;
use posthouse_admin::{ExchangePeers, Lifecycle, LocalService, failure, http::Pages};
use posthouse_core::pki::{Identity, IdentityRole};
use posthouse_core::rpc::{bind_local, serve_local};
use posthouse_core::tls::Dialer;
use posthouse_front::{
    Front as Proxy, FrontConfig, FrontHandle, FrontOptions, Handover, Inherited, Predecessor, known_nodes, renew,
    take_over, tell_serving, until_succeeded,
};
use posthouse_policy::state::MachineKind;
use posthouse_proto::problem::{Exit, code};
use posthouse_proto::v1::{self, front_peers_server::FrontPeersServer, local_server::LocalServer};
use posthouse_proto::words::LocalState;
use posthouse_runtime::hosts::Hosts;
use posthouse_runtime::join_section::JoinSection;
use posthouse_runtime::shutdown::{Scope, run_blocking};
use posthouse_smtp::proxy_protocol::FrontKey;
use tokio::net::TcpListener;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::Status;
use tonic::transport::Server;

use super::ask::{ASK_INTERVAL, Asker, REFUSED_PAUSE, WaitLog, in_words};
use super::identity_renewal::renew_front;
use super::node::make_data_dir;
use super::{AppError, bootstrap, older_members};

/// Time limit for closing the HTTP and administration sockets.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a silent node delays a start. A front asks at each start, and clients wait for it.
const VERSIONS_PATIENCE: Duration = Duration::from_secs(1);

/// How long a successor waits for its backends to be up before it serves.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(5);
const SETTLE_INTERVAL: Duration = Duration::from_millis(20);

/// Sockets from the previous process and for the next one.
struct Succession {
    inherited: Inherited,
    predecessor: Option<(Predecessor, Answering)>,
    handover: Handover,
    /// SIGHUP, which starts a successor.
    hangup: Signal,
}

/// Starts answering on `/readyz` and the local socket.
type Answering = Box<dyn FnOnce() + Send>;

struct Front {
    config: FrontConfig,
    lifecycle: tokio::sync::Mutex<()>,
    joined: watch::Sender<Option<Arc<Identity>>>,
    running: OnceLock<FrontHandle>,
    /// Why a front with `[join]` has not joined its cluster.
    waits_to_join: watch::Sender<Option<String>>,
    /// Whether this process owns the socket files: not before its predecessor has handed over, and not after a
    /// successor serves.
    owns_sockets: AtomicBool,
}

/// Runs a front until a signal ends it.
///
/// # Errors
/// When it cannot start.
pub async fn run_front(
    config: FrontConfig,
    takeover: bool,
    metrics: PrometheusHandle,
    scope: Scope,
) -> Result<(), AppError> {
    // First of all, because an unhandled SIGHUP would end the process.
    let hangup = signal(SignalKind::hangup()).map_err(AppError::Signal)?;
    make_data_dir(&config.front.data_dir)?;
    let data_dir = config.front.data_dir.clone();
    // Before the takeover, so that a running front goes on.
    check_versions(&config).await?;
    let mut inherited = if takeover { take_over(&data_dir).await? } else { Inherited::default() };
    let predecessor = inherited.take_predecessor();
    let http_address = config.front.http.to_string();
    let http = match inherited.take_http() {
        Some(http) => http,
        None => TcpListener::bind(config.front.http).await,
    };
    let http = http.map_err(|source| AppError::Bind { what: "http", address: http_address, source })?;
    let wanted = config.front.http;
    if let Some(address) = http.local_addr().ok().filter(|address| wanted.port() != 0 && *address != wanted) {
        tracing::warn!(%address, %wanted, "a reload keeps the address of the health pages: restart the front to change it");
    }
    let socket = config.front.socket();
    let local = inherited.take_local().unwrap_or_else(|| bind_local(&socket)).map_err(|source| AppError::Bind {
        what: "local socket",
        address: socket.display().to_string(),
        source,
    })?;
    let mut handover = Handover::new(&data_dir);
    handover.add_http(&http).and_then(|()| handover.add_local(&local)).map_err(|source| AppError::Bind {
        what: "handover socket",
        address: data_dir.display().to_string(),
        source,
    })?;
    let front = Arc::new(Front {
        config,
        lifecycle: tokio::sync::Mutex::new(()),
        joined: watch::Sender::new(None),
        running: OnceLock::new(),
        waits_to_join: watch::Sender::new(None),
        owns_sockets: AtomicBool::new(predecessor.is_none()),
    });
    let edges = Scope::new();
    // Ends when a successor serves, because then that one answers for the front.
    let answering = edges.child();
    let own_uid = rustix::process::geteuid().as_raw();
    let service = Arc::new(LocalService::new(Arc::clone(&front), own_uid, edges.clone()));
    let router = Server::builder().add_service(LocalServer::from_arc(Arc::clone(&service)));
    let router = router.add_service(FrontPeersServer::from_arc(service));
    let pages = pages(&front, metrics);
    let (accepting, connections) = (answering.clone(), edges.clone());
    let answer: Answering = Box::new(move || {
        serve_local(local, router, &accepting);
        posthouse_admin::http::serve(http, pages, &accepting, &connections);
    });

    let dir = front.config.front.data_dir.clone();
    let found = run_blocking(move || Identity::load(&dir)).await?;
    // During a takeover both processes accept from the same queue. This one does not know the state of its backends
    // yet, so the previous one keeps answering.
    let predecessor = match predecessor {
        Some(predecessor) if found.is_some() => Some((predecessor, answer)),
        _ => {
            answer();
            None
        }
    };
    match found {
        Some(identity) => drop(front.joined.send_replace(Some(Arc::new(identity)))),
        None if front.config.join.is_some() => tell_serving(),
        None => {
            tracing::warn!(
                front = %front.config.front.name,
                next_step = "on a member: posthousectl cluster join-token create --role front",
                then = "here: posthousectl front add",
                socket = %socket.display(),
                "this front belongs to no cluster yet"
            );
            // A front without a cluster has nothing else to start.
            tell_serving();
        }
    }
    let mut joined = front.joined.subscribe();
    let identity = tokio::select! {
        found = joined.wait_for(Option::is_some) => found.ok().and_then(|found| found.clone()),
        () = scope.ended() => None,
        never = front.join_by_secret() => match never {},
    };
    let succession = Succession { inherited, predecessor, handover, hangup };
    let result = match identity {
        Some(identity) => Arc::clone(&front).proxy(identity, succession, &scope, &edges, &answering).await,
        None => Ok(()),
    };
    edges.end();
    edges.join(CLOSE_TIMEOUT).await;
    answering.join(CLOSE_TIMEOUT).await;
    // Not if another process of this front uses the file.
    if front.owns_sockets.load(Ordering::Acquire) {
        let _ = std::fs::remove_file(socket);
    }
    tracing::info!("stopped");
    result
}

/// Fails if the nodes that this front knows are too old.
async fn check_versions(config: &FrontConfig) -> Result<(), AppError> {
    let dir = config.front.data_dir.clone();
    let Some(identity) = run_blocking(move || Identity::load(&dir)).await? else { return Ok(()) };
    let mut nodes = known_nodes(&config.front.data_dir).await;
    if nodes.is_empty() {
        nodes = identity.endpoints.iter().map(|address| (address.clone(), address.clone())).collect();
    }
    let dialer = Dialer::new(&identity)?;
    let channels = nodes.into_iter().map(|(name, address)| (name, dialer.channel(&address, "")));
    Ok(older_members::check(channels, VERSIONS_PATIENCE).await?)
}

fn pages(front: &Arc<Front>, metrics: PrometheusHandle) -> Pages {
    let checked = Arc::clone(front);
    let front = Arc::clone(front);
    Pages {
        metrics,
        member: None,
        on_liveness_check: Arc::new(move || {
            checked.running.get().into_iter().for_each(FrontHandle::note_liveness_check)
        }),
        readiness: Arc::new(move |_| match front.running.get() {
            Some(handle) => {
                let status = handle.status();
                (status.ready, status.verbose())
            }
            None => {
                let waits = front.waits_to_join.borrow().as_ref().map(|reason| format!(", and waits: {reason}"));
                let waits = waits.unwrap_or_default();
                (false, format!("[-]front has not joined a cluster yet{waits}\nreadyz check failed\n"))
            }
        }),
        before_metrics: Arc::new(|| {}),
        has_many_clients: Arc::new(|_| false),
    }
}

impl Front {
    /// Proxies until `scope` ends or a successor serves; in that case `answering` ends first.
    async fn proxy(
        self: Arc<Self>,
        identity: Arc<Identity>,
        succession: Succession,
        scope: &Scope,
        edges: &Scope,
        answering: &Scope,
    ) -> Result<(), AppError> {
        let Succession { inherited, predecessor, mut handover, hangup } = succession;
        let (dir, key_id) = (self.config.front.data_dir.clone(), identity.front_key_id.clone());
        let key = run_blocking(move || Identity::load_front_key(&dir, &key_id)).await?;
        Hosts::system().keep_in(self.config.front.data_dir.join(Hosts::SYSTEM_FILE), answering).await;
        let dialer = Dialer::new(&identity)?;
        let (dir, owner) = (self.config.front.data_dir.clone(), Arc::clone(&identity));
        let of_join = self.config.join.iter().flat_map(|join| join.seeds());
        let seeds = identity.endpoints.iter().chain(&self.config.front.seed_addresses).chain(of_join);
        let options = FrontOptions {
            config: self.config.clone(),
            key: FrontKey { id: identity.front_key_id.clone(), front: identity.name.clone(), key },
            dial: Arc::new(dialer.clone()),
            seeds: seeds.map(|address| (String::new(), address.clone())).collect(),
            keep_key: Arc::new(move |key| {
                owner.rotate_front_key(&dir, &key.id, &key.key).map_err(std::io::Error::other)
            }),
            inherited,
        };
        tracing::info!(cluster = %identity.cluster, "this front has joined");
        let proxy = Proxy::bind(options).await?;
        let handle = proxy.handle();
        let _ = self.running.set(handle.clone());
        let dir = self.config.front.data_dir.clone();
        answering.spawn_until_ended(renew_front(handle.clone(), dialer, Identity::clone(&identity), dir));
        proxy.add_to(&mut handover).map_err(|source| AppError::Bind {
            what: "handover socket",
            address: self.config.front.data_dir.display().to_string(),
            source,
        })?;
        // In `edges`, because `scope` ends while a successor must still be answered.
        let (this, ended, answering, tasks) = (Arc::clone(&self), scope.clone(), answering.clone(), edges.clone());
        edges.spawn_until_ended(async move {
            // Until this process serves, successors ask the previous one.
            let is_serving = tokio::select! {
                () = ended.ended() => false,
                () = succeed(predecessor, &handle) => true,
            };
            if !is_serving {
                return;
            }
            this.owns_sockets.store(true, Ordering::Release);
            handle.serves();
            tasks.spawn_until_ended(renew(hangup, handle.clone()));
            let succeeded = || {
                this.owns_sockets.store(false, Ordering::Release);
                handle.was_succeeded();
                answering.end();
            };
            until_succeeded(handover, &ended, succeeded).await;
        });
        proxy.run(scope).await?;
        Ok(())
    }
}

/// Waits until the backends are up, then answers for the front and informs the service manager and the previous
/// process.
async fn succeed(predecessor: Option<(Predecessor, Answering)>, handle: &FrontHandle) {
    let Some((predecessor, answer)) = predecessor else { return tell_serving() };
    let until = Instant::now() + SETTLE_TIMEOUT;
    handle.settled().await;
    while !handle.status().ready && Instant::now() < until {
        tokio::time::sleep(SETTLE_INTERVAL).await;
    }
    answer();
    // The service manager first, so that the service always has a main process: the previous one may end at once.
    tell_serving();
    if let Err(error) = predecessor.serving().await {
        tracing::info!(%error, "the front before this one is gone already");
    }
}

#[tonic::async_trait]
impl Lifecycle for Front {
    fn local_status(&self) -> v1::LocalStatusReply {
        let joined = self.joined.borrow().clone();
        v1::LocalStatusReply {
            name: self.config.front.name.clone(),
            state: if joined.is_some() { LocalState::Member } else { LocalState::Uninitialised }.into(),
            cluster: joined.as_ref().map(|identity| identity.cluster.clone()).unwrap_or_default(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            next_step: if joined.is_some() {
                "posthousectl front list".to_owned()
            } else if let Some(reason) = &*self.waits_to_join.borrow() {
                format!("it waits to join: {reason}")
            } else {
                "posthousectl front add (made by: posthousectl cluster join-token create --role front)".to_owned()
            },
            kind: IdentityRole::Front.as_str().to_owned(),
            role: IdentityRole::Front.as_str().to_owned(),
            reason: String::new(),
            membership: String::new(),
        }
    }

    async fn init(&self, _request: v1::InitClusterRequest) -> Result<v1::InitClusterReply, Status> {
        Err(failure(
            Exit::Invalid,
            "PH-FRONT-005",
            "a cluster cannot be created on a front",
            "this is the local socket of a front",
            "on a node: posthousectl cluster init",
        ))
    }

    async fn leave(&self, _request: v1::LeaveClusterRequest) -> Result<v1::LeaveClusterReply, Status> {
        Err(failure(
            Exit::Invalid,
            "PH-FRONT-014",
            "a front does not leave by itself",
            "this is the local socket of a front",
            "stop it, then on a node: posthousectl front remove NAME",
        ))
    }

    fn drain_here(&self, _drained: bool) -> Result<(), Status> {
        Err(failure(
            Exit::Invalid,
            "PH-FRONT-015",
            "a front is drained through the cluster",
            "this is the local socket of a front",
            "posthousectl front drain NAME, or stop the front",
        ))
    }

    fn deliver_alone(&self) -> Result<(), Status> {
        Err(delivers_nothing())
    }

    async fn deliver_copies(&self, _request: v1::DeliverCopiesRequest) -> Result<v1::DeliverCopiesReply, Status> {
        Err(delivers_nothing())
    }

    async fn join(&self, request: v1::JoinClusterRequest) -> Result<v1::JoinClusterReply, Status> {
        let _one_at_a_time = self.lifecycle.lock().await;
        if self.joined.borrow().is_some() {
            return Err(failure(
                Exit::Conflict,
                "PH-FRONT-006",
                "this front has already joined a cluster",
                "a front belongs to one cluster",
                "to join another one, stop it, remove it (posthousectl front remove) and empty its data directory",
            ));
        }
        self.keep_identity(bootstrap::ask_to_join(&request.token, &["front"], self.join_request()).await?).await
    }
}

fn delivers_nothing() -> Status {
    let cause = "this is the local socket of a front";
    failure(Exit::Invalid, "PH-FRONT-015", "a front delivers nothing", cause, "run it on a node")
}

impl ExchangePeers for Front {
    fn exchange_peers(&self, request: v1::PeersRequest) -> v1::PeersReply {
        self.running.get().map(|handle| handle.exchange_peers(request)).unwrap_or_default()
    }
}

impl Front {
    /// Asks the nodes of `[join]` until one admits this front. The caller watches `joined`.
    async fn join_by_secret(&self) -> Infallible {
        let mut log = WaitLog::default();
        while let Some(join) = &self.config.join
            && let Err((reason, pause)) = self.try_to_join(join).await
        {
            log.note(&reason);
            self.waits_to_join.send_replace(Some(reason));
            tokio::time::sleep(pause).await;
        }
        std::future::pending().await
    }

    /// The error says why the front waits, and how long.
    async fn try_to_join(&self, join: &JoinSection) -> Result<(), (String, Duration)> {
        let asker = Asker::new(join, MachineKind::Front, &self.config.front.name).await;
        let asker = asker.map_err(|reason| (reason, ASK_INTERVAL))?;
        let addresses = || join.founders.iter().chain(&asker.further);
        let answers = join_all(addresses().map(|address| asker.ask(address))).await;
        let mut reasons = Vec::new();
        for (address, answer) in addresses().zip(answers) {
            let cause = match answer {
                Ok(reply) if reply.has_quorum => {
                    let _one_at_a_time = self.lifecycle.lock().await;
                    if self.joined.borrow().is_some() {
                        return Ok(());
                    }
                    let refused = |reason| (reason, REFUSED_PAUSE);
                    let joined = asker.join(address, self.join_request()).await.map_err(refused)?;
                    let kept = self.keep_identity(joined).await;
                    return kept.map(drop).map_err(|status| refused(in_words(&status)));
                }
                Ok(reply) if reply.standing == "member" => "its cluster has no quorum".to_owned(),
                Ok(_) => "it belongs to no cluster".to_owned(),
                Err(cause) => cause,
            };
            reasons.push(format!("{address}: {cause}"));
        }
        Err((reasons.join("; "), ASK_INTERVAL))
    }

    fn join_request(&self) -> v1::JoinRequest {
        v1::JoinRequest {
            name: self.config.front.name.clone(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            source_addresses: self.config.front.dial_from.iter().map(ToString::to_string).collect(),
            http_address: self.config.front.http.to_string(),
            ..Default::default()
        }
    }

    async fn keep_identity(&self, joined: bootstrap::Joined) -> Result<v1::JoinClusterReply, Status> {
        let (name, bootstrap::Joined { reply, key_pem }) = (self.config.front.name.clone(), joined);
        let identity = Identity {
            cluster: reply.cluster.clone(),
            cluster_id: reply.cluster_id,
            name: name.clone(),
            role: IdentityRole::Front,
            node_id: 0,
            endpoints: reply.endpoints,
            front_key_id: reply.front_key_id,
            chain_pem: reply.certificate_pem,
            key_pem,
            ca_pem: reply.ca_pem,
        };
        let (dir, saved, front_key) = (self.config.front.data_dir.clone(), identity.clone(), reply.front_key);
        run_blocking(move || {
            Identity::save_front_key(&dir, &front_key)?;
            saved.save(&dir)
        })
        .await
        .map_err(|error| {
            failure(Exit::Other, code::INTERNAL, "the identity cannot be kept", error, "see the front's log")
        })?;
        self.joined.send_replace(Some(Arc::new(identity)));
        let v1::JoinReply { cluster, role, revision, warnings, .. } = reply;
        Ok(v1::JoinClusterReply { cluster, name, role, revision, warnings })
    }
}
