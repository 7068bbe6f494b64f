//! Receives the set of backends and each node's readiness, over one gRPC stream to every known node. The set with the
//! newest revision wins, whichever node sent it; a node's readiness is taken only from its own stream. The last set is
//! kept on disk, so that a front starts without the cluster.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use posthouse_proto::FRONT_IS_REMOVED;
use posthouse_proto::v1::front_link_client::FrontLinkClient;
use posthouse_proto::v1::{FrontReport, FrontView, WatchRequest};
use posthouse_runtime::durable_file::{self, Access};
use posthouse_runtime::tick::tick;
use rand::RngExt;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::Channel;
use tracing::{debug, info, warn};

use super::backend::Readiness;
use super::check::CheckFailure;
use super::known::{Known, KnownSet, Service};
use super::pool::Pool;
use crate::directives::ClusterDirectives;
use crate::shutdown::{Scope, run_blocking};
use crate::tasks::Tasks;

/// Makes channels to nodes. A channel connects on first use, verifies that the peer is `node` (any member if the name
/// is empty), and detects a peer that stops responding.
pub trait Dial: Send + Sync {
    /// A channel to `node` at `address` (`host:port`).
    fn channel(&self, address: &str, node: &str) -> Channel;

    /// Identifies the CAs that this machine trusts, for the nodes.
    fn trust(&self) -> String {
        String::new()
    }
}

/// Time limit for the first view on a new stream.
const FIRST_VIEW_TIMEOUT: Duration = Duration::from_secs(3);
/// The pause between attempts doubles from the minimum to the maximum.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// More backends than any cluster has; a larger set is ignored as an error.
const BACKENDS_MAX: usize = 1024;

/// What the streams need.
pub(crate) struct Watching {
    pub pool: Arc<Pool>,
    pub dial: Arc<dyn Dial>,
    /// Node names and addresses from joining the cluster. They are tried besides those of the last known set.
    pub seeds: Vec<(String, String)>,
    pub request: WatchRequest,
    /// A stream without a view for this long is closed and opened again.
    pub silence: Duration,
    /// Orders of the cluster for this front.
    pub directives: Arc<ClusterDirectives>,
    /// Makes this front's status report.
    pub report: Arc<dyn Fn() -> FrontReport + Send + Sync>,
    /// Set when a successor process sends the reports.
    pub is_succeeded: Arc<AtomicBool>,
}

/// Four heartbeats of a node.
pub(crate) const SILENCE: Duration = Duration::from_secs(1);
/// How often a front sends a changed status to each node.
const REPORT_INTERVAL: Duration = Duration::from_millis(500);
/// An unchanged status is sent again at the first interval after this time. Nodes ignore a report after five seconds.
const REPORT_AGE_MAX: Duration = Duration::from_millis(1250);
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// Keeps a stream to every node until `scope` ends.
pub(crate) async fn run(watching: Arc<Watching>, scope: Scope) {
    let mut known = watching.pool.known();
    let mut tasks = Tasks::new(&scope);
    // The first node to answer replaces the set from disk, and may have been removed from the cluster long ago. So the
    // nodes from disk are still tried.
    let mut seeds = watching.seeds.clone();
    seeds.extend(targets(&known.borrow(), &[]));
    loop {
        let set = Arc::clone(&known.borrow_and_update());
        let targets = targets(&set, &seeds);
        tasks.reconcile(targets.into_iter().map(|(node, address)| join(&node, &address)), |target| {
            let (node, address) = split(target);
            let (watched, reported) = (Arc::clone(&watching), Arc::clone(&watching));
            async move {
                let report = report_forever(reported, node.clone(), address.clone());
                tokio::join!(watch_forever(watched, node, address), report);
            }
        });
        tokio::select! {
            () = scope.ended() => return,
            changed = known.changed() => if changed.is_err() { return },
        }
    }
}

/// The nodes with their addresses for members and fronts.
pub(crate) fn node_addresses(set: &KnownSet) -> Vec<(String, String)> {
    targets(set, &[])
}

/// Every known node, and every seed that is not one of them, because all nodes may have moved to new addresses.
fn targets(set: &KnownSet, seeds: &[(String, String)]) -> Vec<(String, String)> {
    let mut targets: Vec<_> = set
        .backends
        .iter()
        .filter(|backend| !backend.rpc_address.is_empty())
        .map(|backend| (backend.node.clone(), backend.rpc_address.clone()))
        .collect();
    for (node, address) in seeds {
        if !targets.iter().any(|(name, at)| at == address || (!node.is_empty() && name == node)) {
            targets.push((node.clone(), address.clone()));
        }
    }
    targets
}

/// The task's name contains the address, so a node that moved gets a new stream.
fn join(node: &str, address: &str) -> String {
    format!("{node} {address}")
}

fn split(target: &str) -> (String, String) {
    let (node, address) = target.split_once(' ').unwrap_or(("", target));
    (node.to_owned(), address.to_owned())
}

/// Keeps one stream to a node open, with growing pauses between attempts.
async fn watch_forever(watching: Arc<Watching>, node: String, address: String) {
    let _silence = SilenceOnEnd { pool: Arc::clone(&watching.pool), node: node.clone() };
    let mut backoff = BACKOFF_MIN;
    loop {
        let (had_view, error) = watch_once(&watching, &node, &address).await;
        if had_view {
            backoff = BACKOFF_MIN;
            info!(backend = %node, address, error, "stream of a node ended");
            watching.pool.node_said(&node, Readiness::Unknown);
            // The checks must confirm it before the backend is down, but a lost stream is usually the first sign of a
            // dead node.
            watching.pool.was_lost(&node, &CheckFailure::Stream(error));
        } else {
            debug!(backend = %node, address, error, "node's stream cannot be had");
            watching.pool.node_said(&node, Readiness::Unknown);
        }
        sleep(jittered(backoff)).await;
        backoff = (backoff * 2).min(BACKOFF_MAX);
    }
}

/// Sends this front's status until a successor does. It is only shown to administrators.
async fn report_forever(watching: Arc<Watching>, node: String, address: String) {
    let mut client = FrontLinkClient::new(watching.dial.channel(&address, &node));
    let mut received: Option<(FrontReport, Instant)> = None;
    loop {
        tick(REPORT_INTERVAL).await;
        if watching.is_succeeded.load(Ordering::Acquire) {
            return;
        }
        let report = (watching.report)();
        if received.as_ref().is_some_and(|(last, at)| *last == report && at.elapsed() < REPORT_AGE_MAX) {
            continue;
        }
        let sent_at = Instant::now();
        received = match timeout(REPORT_TIMEOUT, client.report(report.clone())).await {
            Ok(Ok(_)) => Some((report, sent_at)),
            Ok(Err(status)) => {
                debug!(backend = %node, error = status.message(), "this front's report was not heard");
                None
            }
            Err(_) => None,
        };
    }
}

/// Keeps several fronts from reconnecting at the same moment.
fn jittered(pause: Duration) -> Duration {
    pause.mul_f64(rand::rng().random_range(0.8..1.2))
}

/// Resets a node's readiness when its stream is no longer kept.
struct SilenceOnEnd {
    pool: Arc<Pool>,
    node: String,
}

impl Drop for SilenceOnEnd {
    fn drop(&mut self) {
        self.pool.node_said(&self.node, Readiness::Unknown);
    }
}

/// Reads one stream to its end. Returns whether it delivered a view, and why it ended.
async fn watch_once(watching: &Watching, node: &str, address: &str) -> (bool, String) {
    let mut client = FrontLinkClient::new(watching.dial.channel(address, node));
    let request = WatchRequest { signing_key_id: watching.directives.key_id(), ..watching.request.clone() };
    let open = client.watch(request);
    let mut stream = match timeout(FIRST_VIEW_TIMEOUT, open).await {
        Ok(Ok(response)) => response.into_inner(),
        Ok(Err(status)) => {
            if status.metadata().contains_key(FRONT_IS_REMOVED) {
                watching.directives.peers.handle_refusal();
            }
            return (false, status.to_string());
        }
        Err(_) => return (false, "no answer".to_owned()),
    };
    let mut had_view = false;
    loop {
        let patience = if had_view { watching.silence } else { FIRST_VIEW_TIMEOUT };
        let Ok(next) = timeout(patience, stream.message()).await else {
            return (had_view, format!("nothing in {} ms", patience.as_millis()));
        };
        match next {
            Ok(Some(view)) => {
                had_view = true;
                watching.directives.take(&view).await;
                take(&watching.pool, node, view);
            }
            Ok(None) => return (had_view, "closed".to_owned()),
            Err(status) => return (had_view, status.message().to_owned()),
        }
    }
}

/// Applies one view from `node`. From a seed without a name only the set of backends is used.
fn take(pool: &Pool, node: &str, view: FrontView) {
    let readiness = if !view.ready {
        Readiness::NotReady { reason: view.reason.clone(), refuses: view.refuses }
    } else {
        Readiness::Ready { has_leader: view.has_leader }
    };
    let said_by = view.node.clone();
    if let Some(set) = known_set(view) {
        pool.learn(set);
    }
    // The certificate was checked against `node`, so a view for another node is not trusted.
    if !node.is_empty() && said_by == node {
        pool.node_said(node, readiness);
    }
}

/// `None` for a node that belongs to no cluster yet.
fn known_set(view: FrontView) -> Option<KnownSet> {
    if view.cluster_id.is_empty() || view.backends.len() > BACKENDS_MAX {
        return None;
    }
    let backends = view.backends.into_iter().filter(|backend| !backend.node.is_empty());
    let backends = backends.map(|backend| Known {
        node: backend.node,
        state: backend.state,
        rpc_address: backend.rpc_address,
        weight: backend.weight.max(1),
        services: backend
            .services
            .into_iter()
            .filter_map(|service| {
                let port = u16::try_from(service.port).ok()?;
                Some(Service { port, address: service.address, implicit_tls: service.implicit_tls })
            })
            .collect(),
    });
    Some(KnownSet { cluster_id: view.cluster_id, revision: view.revision, backends: backends.collect() })
}

pub(crate) fn known_path(data_dir: &Path) -> PathBuf {
    data_dir.join("backends.json")
}

/// Reads the last set. `None` if the file is missing or unreadable; a node will send the set again.
pub(crate) async fn load(path: PathBuf) -> Option<KnownSet> {
    run_blocking(move || {
        let text = match std::fs::read(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return None,
            Err(error) => {
                warn!(path = %path.display(), %error, "last known backends cannot be read");
                return None;
            }
        };
        match serde_json::from_slice(&text) {
            Ok(set) => Some(set),
            Err(error) => {
                warn!(path = %path.display(), %error, "last known backends cannot be read");
                None
            }
        }
    })
    .await
}

/// Writes every new set to disk until `scope` ends.
pub(crate) async fn persist(mut known: watch::Receiver<Arc<KnownSet>>, path: PathBuf, scope: Scope) {
    loop {
        tokio::select! {
            () = scope.ended() => return,
            changed = known.changed() => if changed.is_err() { return },
        }
        let set = Arc::clone(&known.borrow_and_update());
        let path = path.clone();
        let written = run_blocking(move || store(&path, &set)).await;
        if let Err(error) = written {
            warn!(%error, "last known backends cannot be written");
        }
    }
}

fn store(path: &Path, set: &KnownSet) -> std::io::Result<()> {
    durable_file::replace(path, Access::Umask, &serde_json::to_vec_pretty(set)?)
}

#[cfg(test)]
mod tests;
