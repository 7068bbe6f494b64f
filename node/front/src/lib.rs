//! The front: a health-checked TCP proxy on the address that devices use. It accepts a connection, chooses a healthy
//! node, sends it a signed PROXY header with the device's address, and copies bytes. It does not parse mail. It uses
//! one fact about SMTP: servers speak first, so a node that sends no greeting can be replaced before the device
//! notices.
#![forbid(unsafe_code)]

mod address_checks;
mod backends;
mod config;
mod dial;
mod directives;
mod lifecycle;
pub mod metrics_names;
mod peers;
mod proxy;
mod status;
mod tasks;

use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use posthouse_proto::v1::{FrontReport, PeersReply, PeersRequest, WatchRequest};
use posthouse_runtime::tick::tick;
use tokio::runtime::Handle;
use tokio::time::Instant;
use tracing::{info, warn};

pub use backends::balance::Algorithm;
pub use backends::watch::Dial;
pub use config::{CheckSection, DeepSection, FrontConfig, FrontSection, LimitsSection, ListenSection};
pub use directives::KeepKey;
pub use lifecycle::handover::{Handover, HandoverError, Inherited, Predecessor, take_over, until_succeeded};
pub use lifecycle::renewal::{renew, tell_serving};
pub use status::{BackendStatus, FrontStatus, ListenerStatus};

use backends::adaptive_timeout::AdaptiveTimeout;
use backends::pool::Pool;
use backends::watch::Watching;
use dial::Outward;
use directives::ClusterDirectives;
use lifecycle::address_release::AddressRelease;
use posthouse_runtime::client_tls as tls;
use posthouse_runtime::{clock, config_file, shutdown};
use posthouse_smtp::proxy_protocol::{self, FrontKey};
use proxy::forward::{Forwarder, ServiceSocket};
use proxy::workers::Workers;
use shutdown::Scope;

/// What a front needs to start.
pub struct FrontOptions {
    /// The front file.
    pub config: FrontConfig,
    /// Signs its PROXY headers.
    pub key: FrontKey,
    /// Opens gRPC channels to nodes.
    pub dial: Arc<dyn Dial>,
    /// Members to ask while no backend is known: name (may be empty) and RPC address.
    pub seeds: Vec<(String, String)>,
    /// Stores a new signing key.
    pub keep_key: KeepKey,
    /// Listening sockets taken over from the previous process.
    pub inherited: Inherited,
}

/// Why a front cannot run.
#[derive(Debug, thiserror::Error)]
pub enum FrontError {
    /// The address is in use, or not an address of this machine.
    #[error(
        "cannot listen on {address}: {source}{advice}",
        advice = config_file::port_advice(source, &address.to_string())
    )]
    Listen {
        /// Which one.
        address: SocketAddr,
        /// Why.
        source: std::io::Error,
    },
    /// The system has no thread or file descriptor left.
    #[error("devices cannot be served: {0}")]
    Machine(std::io::Error),
    /// The data directory cannot be created.
    #[error("{path}: cannot be made: {source}", path = path.display())]
    DataDir {
        /// Which one.
        path: PathBuf,
        /// Why.
        source: std::io::Error,
    },
}

/// How often lasting problems are logged.
const ALARM_INTERVAL: Duration = Duration::from_millis(500);
/// How long a starting front waits for the first results of its checks. Devices wait in the kernel's queue meanwhile.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(2);
const SETTLE_INTERVAL: Duration = Duration::from_millis(10);
/// Time for cut sessions to be dropped after the drain deadline.
const CUT_TIMEOUT: Duration = Duration::from_secs(1);

/// A front with bound sockets that does not accept connections yet.
pub struct Front {
    config: FrontConfig,
    watching: Arc<Watching>,
    outward: Arc<Outward>,
    /// The sockets of each `[[listen]]` section.
    sockets: Vec<(ServiceSocket, Vec<TcpListener>)>,
    workers: Workers,
    sessions: Scope,
    handle: FrontHandle,
}

/// Gives the status of a running front.
#[derive(Clone)]
pub struct FrontHandle {
    shared: Arc<Shared>,
}

struct Shared {
    name: String,
    pool: Arc<Pool>,
    forwarder: Arc<Forwarder>,
    listeners: Vec<(SocketAddr, u16)>,
    directives: Arc<ClusterDirectives>,
    /// False while the previous process still serves the same sockets.
    is_serving: AtomicBool,
    is_stopping: AtomicBool,
    /// Whether the virtual address should move to another front.
    is_leaving: Arc<AtomicBool>,
    is_succeeded: Arc<AtomicBool>,
}

impl FrontHandle {
    /// Called when the previous process has stopped to accept connections.
    pub fn serves(&self) {
        self.shared.is_serving.store(true, Ordering::Release);
    }

    /// Called when a new process of this front has taken over. This one stops to report to the cluster, and its status
    /// is that of the front, not of this process.
    pub fn was_succeeded(&self) {
        self.shared.is_succeeded.store(true, Ordering::Release);
    }

    /// Returns when every backend has a check result, or after two seconds.
    pub async fn settled(&self) {
        let until = Instant::now() + SETTLE_TIMEOUT;
        while !self.shared.pool.is_settled() && Instant::now() < until {
            tokio::time::sleep(SETTLE_INTERVAL).await;
        }
    }

    /// The present status.
    #[must_use]
    pub fn status(&self) -> FrontStatus {
        let shared = &self.shared;
        let listeners: Vec<_> = shared
            .listeners
            .iter()
            .map(|(address, port)| ListenerStatus { address: address.to_string(), service_port: *port })
            .collect();
        let backends = shared.pool.status();
        let succeeded = shared.is_succeeded.load(Ordering::Acquire);
        let stopping = shared.is_stopping.load(Ordering::Relaxed) && !succeeded;
        let drained = shared.directives.is_draining();
        let (mut reasons, mut warnings) =
            (status::unserved(&listeners, &backends), status::stale(&listeners, &backends));
        if shared.is_leaving.load(Ordering::Acquire) && !succeeded {
            let who = if stopping { "the front is stopping" } else { "an administrator drains this front" };
            reasons.insert(0, format!("draining: {who}"));
        } else if stopping || drained {
            warnings.push("draining: long sessions are waited for".to_owned());
        }
        FrontStatus {
            name: shared.name.clone(),
            ready: reasons.is_empty(),
            reasons,
            draining: stopping || drained,
            sessions: shared.forwarder.sessions(),
            signing_key_id: shared.directives.key_id(),
            virtual_addresses: shared.directives.held_addresses().iter().map(ToString::to_string).collect(),
            revision: shared.pool.known().borrow().revision,
            warnings,
            listeners,
            backends,
        }
    }

    /// The nodes with their addresses for members and fronts.
    #[must_use]
    pub fn node_addresses(&self) -> Vec<(String, String)> {
        backends::watch::node_addresses(&self.shared.pool.known().borrow())
    }

    /// Notes which peers keepalived has, and returns which it should have.
    #[must_use]
    pub fn exchange_peers(&self, request: PeersRequest) -> PeersReply {
        self.shared.directives.peers.exchange(request)
    }

    /// Notes a request for `/livez`, which shows that keepalived runs.
    pub fn note_liveness_check(&self) {
        self.shared.directives.peers.handle_liveness_check();
    }

    /// Bound addresses with their service ports.
    #[must_use]
    pub fn listeners(&self) -> Vec<(SocketAddr, u16)> {
        self.shared.listeners.clone()
    }
}

/// The names and cluster addresses of the nodes that the front with this directory has last known.
pub async fn known_nodes(data_dir: &std::path::Path) -> Vec<(String, String)> {
    let known = backends::watch::load(backends::watch::known_path(data_dir)).await;
    known.as_ref().map(backends::watch::node_addresses).unwrap_or_default()
}

impl Front {
    /// Reads the last known backends and binds all sockets. [`Front::run`] accepts connections.
    ///
    /// # Errors
    /// The data directory cannot be created, or a socket cannot be bound.
    pub async fn bind(options: FrontOptions) -> Result<Self, FrontError> {
        let FrontOptions { config, key, dial, seeds, keep_key, mut inherited } = options;
        metrics_names::register();
        lifecycle::open_files::raise(&config.limits);
        let data_dir = config.front.data_dir.clone();
        tokio::fs::create_dir_all(&data_dir)
            .await
            .map_err(|source| FrontError::DataDir { path: data_dir.clone(), source })?;
        let patience = AdaptiveTimeout::new(config.check.banner_timeout, config.check.banner_timeout_max);
        let pool = Arc::new(Pool::new(config.check.policy(), config.front.balance, config.check.slowstart, patience));
        if let Some(set) = backends::watch::load(backends::watch::known_path(&data_dir)).await {
            info!(revision = set.revision, backends = set.backends.len(), "last known backends read");
            pool.restore(set);
        }
        let workers = Workers::start().map_err(FrontError::Machine)?;
        let outward = Arc::new(Outward::new(key, &config));
        let (mut sockets, mut is_heir) = (Vec::new(), false);
        let mut listeners = Vec::new();
        for section in &config.listen {
            let failed = |source| FrontError::Listen { address: section.address, source };
            let mut bound = inherited.take(section.address);
            is_heir |= !bound.is_empty();
            if bound.is_empty() {
                bound = proxy::listen::listen(section.address, workers.count()).map_err(failed)?;
            }
            proxy::listen::prepare(&bound, outward.sockets);
            metrics_names::register_service(section.service());
            listeners.push((bound[0].local_addr().map_err(failed)?, section.service()));
            let socket = ServiceSocket { port: section.service(), implicit_tls: section.is_implicit_tls() };
            sockets.push((socket, bound));
        }
        let sessions = Scope::new();
        let forwarder = Arc::new(Forwarder::new(Arc::clone(&pool), Arc::clone(&outward), &config, sessions.clone()));
        let request = WatchRequest {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            source_addresses: config.front.dial_from.iter().map(ToString::to_string).collect(),
            http_address: config.front.http.to_string(),
            signing_key_id: String::new(),
        };
        let name = config.front.name.clone();
        let is_succeeded = Arc::new(AtomicBool::new(false));
        let directives = Arc::new(ClusterDirectives::new(name.clone(), Arc::clone(&outward), keep_key));
        let shared = Shared {
            name,
            pool: Arc::clone(&pool),
            forwarder,
            listeners,
            directives: Arc::clone(&directives),
            is_serving: AtomicBool::new(!is_heir),
            is_stopping: AtomicBool::new(false),
            is_leaving: Arc::default(),
            is_succeeded: Arc::clone(&is_succeeded),
        };
        let handle = FrontHandle { shared: Arc::new(shared) };
        let reporting = handle.clone();
        let trusting = Arc::clone(&dial);
        let report = Arc::new(move || {
            let Shared { directives, listeners, forwarder, .. } = &*reporting.shared;
            let listed = directives.peers.listed();
            FrontReport {
                trust: trusting.trust(),
                follows_peers: listed.is_some(),
                vrrp_peers: listed.unwrap_or_default(),
                has_keepalived: Some(directives.peers.has_keepalived()),
                has_no_virtual_ip: directives.peers.has_no_virtual_ip(),
                is_for_virtual_ip: directives.is_for_virtual_address(listeners),
                machine: directives.peers.machine(),
                address_checks: forwarder.address_checks.report(),
                outside_client_secs_ago: forwarder.address_checks.outside_client_secs_ago(),
                ..reporting.status().report()
            }
        });
        let silence = backends::watch::SILENCE;
        let watching = Arc::new(Watching { pool, dial, seeds, request, silence, directives, report, is_succeeded });
        Ok(Self { config, watching, outward, sockets, workers, sessions, handle })
    }

    /// Adds the listening sockets to those for the next process.
    ///
    /// # Errors
    /// When there are too many open files.
    pub fn add_to(&self, handover: &mut Handover) -> std::io::Result<()> {
        for (section, (_, listeners)) in self.config.listen.iter().zip(&self.sockets) {
            for listener in listeners {
                handover.add_listen(section.address, listener)?;
            }
        }
        Ok(())
    }

    /// A handle that stays valid while the front runs.
    #[must_use]
    pub fn handle(&self) -> FrontHandle {
        self.handle.clone()
    }

    /// Serves devices until `scope` ends; then accepts nothing more and lets open sessions finish, at most
    /// `front.drain_timeout`.
    ///
    /// # Errors
    /// No file descriptors are left. No connection was accepted.
    pub async fn run(self, scope: &Scope) -> Result<(), FrontError> {
        let Self { config, watching, outward, sockets, workers, sessions, handle } = self;
        let shared = &handle.shared;
        let (idle, patience) = (Arc::clone(&shared.forwarder.idle), config.front.drain_timeout);
        let listeners = sockets.iter().flat_map(|(_, listeners)| listeners);
        let release = AddressRelease::new(listeners, idle, patience, Arc::clone(&shared.is_leaving));
        let release = release.map_err(FrontError::Machine)?;
        let mut queues = Vec::new();
        for (service, listeners) in sockets {
            queues.extend(share_out(service, &listeners, &workers).map_err(FrontError::Machine)?);
        }
        // Ends after `accepting`, because connections that are being set up still need it.
        let background = Scope::new();
        let known_path = backends::watch::known_path(&config.front.data_dir);
        // Subscribed before the watch starts, so that no change is missed.
        background.spawn(backends::watch::persist(shared.pool.known(), known_path, background.clone()));
        background.spawn(backends::check::run(
            Arc::clone(&shared.pool),
            outward,
            config.check.clone(),
            background.clone(),
        ));
        background.spawn(backends::watch::run(watching, background.clone()));
        background.spawn(Arc::clone(&shared.forwarder.idle).sweep(background.clone()));
        let checked = Arc::clone(shared);
        background.spawn_until_ended(async move {
            let Shared { forwarder, directives, listeners, .. } = &*checked;
            forwarder.address_checks.run(|| directives.virtual_addresses(), listeners).await;
        });
        let alarmed = Arc::clone(&shared.pool);
        background.spawn_until_ended(async move {
            loop {
                tick(ALARM_INTERVAL).await;
                alarmed.say_alarms();
            }
        });
        for (address, service) in &shared.listeners {
            info!(%address, service, "listening for devices");
        }
        // Until then an unready backend looks like the others. A previous process with the same sockets still accepts.
        tokio::select! {
            () = handle.settled() => {}
            () = scope.ended() => {}
        }
        // Not `scope`: connections that arrive while the address is released are still served.
        let accepting = Scope::new();
        for Queue { runtime, listener, service } in queues {
            accepting.spawn_on(&runtime, Arc::clone(&shared.forwarder).accept(listener, service, accepting.clone()));
        }
        release.run_on_drain(shared.directives.draining(), &shared.is_serving, scope).await;
        shared.is_stopping.store(true, Ordering::Relaxed);
        let until = Instant::now() + config.front.drain_timeout;
        // The filter would also affect another process that serves the same sockets.
        if shared.is_serving.load(Ordering::Acquire) && !shared.is_succeeded.load(Ordering::Acquire) {
            release.run().await;
        }
        accepting.end();
        accepting.join(CUT_TIMEOUT).await;
        // Only after accepting has ended. A new process may use the same sockets.
        release.unblock_syn();
        drop(release);
        info!(sessions = shared.forwarder.sessions(), "front drains");
        if !sessions.join(until.saturating_duration_since(Instant::now())).await {
            warn!(sessions = shared.forwarder.sessions(), "drain deadline passed, sessions are cut");
            shared.forwarder.idle.close();
            sessions.join(CUT_TIMEOUT).await;
        }
        background.end();
        background.join(CUT_TIMEOUT).await;
        workers.stop().await;
        Ok(())
    }
}

/// A socket that one worker accepts from.
struct Queue {
    runtime: Handle,
    listener: tokio::net::TcpListener,
    service: ServiceSocket,
}

/// Gives each worker its own socket.
fn share_out(service: ServiceSocket, listeners: &[TcpListener], workers: &Workers) -> std::io::Result<Vec<Queue>> {
    let sockets = proxy::listen::share_out(listeners, workers.count())?.into_iter().enumerate();
    let queues = sockets.map(|(number, listener)| {
        let runtime = workers.runtime(number).clone();
        // A tokio socket belongs to the runtime in which it is created.
        let there = runtime.enter();
        let listener = tokio::net::TcpListener::from_std(listener)?;
        drop(there);
        Ok(Queue { runtime, listener, service })
    });
    queues.collect()
}

#[cfg(test)]
mod fake;
#[cfg(test)]
mod tests;
