//! Runs a node: starts the services of its configuration file, makes it a member on request, and drains it on a signal.

mod alone;
mod announce;
mod clone;
mod formation;
mod full_disk;
mod gone_back;
mod local_facts;
mod member;
mod readiness;
mod service_manager;
mod spool_repair;

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use metrics_exporter_prometheus::PrometheusHandle;
use posthouse_admin::{
    AdminService, Context, ContextSlot, FormationService, Lifecycle, LocalService, PushedReadiness, failure,
    http::Pages, publish_certificate_expiry,
};
use posthouse_core::accept::HasManyClients;
use posthouse_core::config::NodeConfig;
use posthouse_core::health::{self, Ballast, DiskLimits, DiskProbe, Facts};
use posthouse_core::inbound::{Admission, Inbound, is_front_address};
use posthouse_core::member_calls::Marks;
use posthouse_core::pki::{Identity, IdentityRole};
use posthouse_core::records::journal::MemberStart;
use posthouse_core::rpc::{bind_local, serve_local};
use posthouse_policy::advice::command;
use posthouse_proto::problem::{Exit, code};
use posthouse_proto::v1::{self, local_server::LocalServer};
use posthouse_proto::words::LocalState;
use posthouse_runtime::shutdown::{Scope, run_blocking};
use posthouse_runtime::system::TcpListener;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;
use tonic::Status;
use tonic::transport::Server;

use super::pressure::PressureWatch;
use super::{AppError, bootstrap, leave, older_members, open_files, restoring};

/// How long fronts need to notice that a node is stopping or lacks a resource.
pub(super) const FRONTS_NOTICE: Duration = Duration::from_millis(300);
/// How often a node without a cluster checks whether it has joined one.
const MEMBER_INTERVAL: Duration = Duration::from_secs(1);
/// Time limit for closing the stores.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Why a member whose disk was replaced serves no more.
const REPLACED: &str = "the cluster has removed this node: it was replaced while this disk was away";

/// A node, whether it is a member yet or not.
pub(super) struct Node {
    pub(super) config: NodeConfig,
    pub(super) scope: Scope,
    pub(super) slot: ContextSlot,
    readiness: watch::Sender<PushedReadiness>,
    /// Whether the SMTP sockets accept connections and messages, and why not.
    admission: watch::Sender<Admission>,
    /// What keeps this node from accepting mail, for `posthousectl status`.
    mail_facts: watch::Sender<v1::MailFacts>,
    disk: DiskProbe,
    pressure: PressureWatch,
    publishing: Mutex<()>,
    /// Allows one init or join at a time.
    pub(super) lifecycle: tokio::sync::Mutex<()>,
    running: OnceLock<Running>,
    formation: FormationService,
    /// Whether the member has asked the addresses of `[join]`, if there are any, whether it was removed.
    has_asked: Arc<AtomicBool>,
    /// Serves the cluster port while a node with `[join]` is no member.
    waiting: Mutex<Option<Scope>>,
    /// Why this machine is a member and runs none: its Raft data are lost, or it is a clone.
    refused: OnceLock<Refused>,
    /// How much space the start has last lacked.
    missing_mib: Mutex<Option<u64>>,
    /// Set by [`Lifecycle::drain_here`].
    is_drained_here: AtomicBool,
    /// Set by [`Lifecycle::leave`], which also ends `scope`.
    is_leaving: AtomicBool,
    facts: Arc<Mutex<Facts>>,
    own_uid: u32,
}

/// A member that must not run.
struct Refused {
    identity: Identity,
    /// The word in the local status.
    state: LocalState,
    reason: String,
    next_step: String,
}

/// Why a node has ended.
enum Ended {
    /// The process stops.
    Stopped,
    /// The machine has left its cluster and starts again as one without.
    Left,
    /// Another process runs as this node at that address. This one starts again without a member.
    Outranked(String),
    /// Another member has these marks, which the stores lack. This node starts again, and catches up.
    GoneBack(Marks),
}

/// Parts that only a member has.
struct Running {
    inbound: Inbound,
    member_scope: Scope,
    cluster: String,
    /// The ids of cluster and node.
    membership: String,
}

/// Runs a node until a signal ends it.
///
/// # Errors
/// When it cannot start.
pub async fn run_node(config: NodeConfig, metrics: PrometheusHandle, scope: Scope) -> Result<(), AppError> {
    open_files::raise_limit();
    make_data_dir(&config.node.data_dir)?;
    older_members::check_for_node(&config.node.data_dir).await?;
    let mut original = None;
    loop {
        match run_once(config.clone(), metrics.clone(), original.take(), scope.child()).await? {
            Ended::Stopped => return Ok(()),
            Ended::Outranked(address) => original = Some(address),
            Ended::GoneBack(known) => gone_back::mark_stores(&config.node.data_dir, known).await,
            Ended::Left => {
                let dir = config.node.data_dir.clone();
                let aside = run_blocking(move || leave::set_aside(&dir)).await;
                let aside = aside.map_err(|source| AppError::DataDir { path: config.node.data_dir.clone(), source })?;
                tracing::info!(directory = %aside.display(), "this machine has left its cluster; its queue is kept");
            }
        }
    }
}

/// `original` is the address of a process to which this one has given way.
async fn run_once(
    config: NodeConfig,
    metrics: PrometheusHandle,
    original: Option<String>,
    scope: Scope,
) -> Result<Ended, AppError> {
    Ballast::start(&config.node.data_dir, &scope).await;
    let bind = |what, address: String| move |source| AppError::Bind { what, address, source };
    let http_address = config.node.http.to_string();
    let http = TcpListener::bind(config.node.http).await.map_err(bind("http", http_address))?;
    let socket = config.socket();
    let local = bind_local(&socket).map_err(bind("local socket", socket.display().to_string()))?;
    let agent = match config.node.agent {
        Some(address) => Some(TcpListener::bind(address).await.map_err(bind("agent", address.to_string()))?),
        None => None,
    };
    let drain_timeout = config.node.drain_timeout;
    let data_dir = config.node.data_dir.clone();
    let disk_limits = DiskLimits {
        interval: config.health.disk_probe_interval,
        sync_timeout: config.health.sync_timeout,
        used_max_percent: config.health.disk_used_max_percent,
        free_enough_bytes: config.health.disk_free_enough_mib << 20,
    };
    // Stays open during a drain, because load balancers and administrators still need answers.
    let edges = Scope::new();
    let slot = ContextSlot::default();
    let node = Arc::new(Node {
        formation: FormationService::new(Arc::clone(&slot), config.join.clone()),
        has_asked: Arc::new(AtomicBool::new(config.join.is_none())),
        waiting: Mutex::default(),
        config,
        scope: scope.clone(),
        slot,
        readiness: watch::Sender::new(PushedReadiness {
            reason: "starting".to_owned(),
            refuses: true,
            ..Default::default()
        }),
        admission: watch::Sender::new(Admission {
            refusing: Some("starting".to_owned()),
            is_catching_up: true,
            ..Admission::default()
        }),
        mail_facts: watch::Sender::new(v1::MailFacts::default()),
        disk: DiskProbe::start(data_dir, disk_limits, &edges),
        pressure: PressureWatch::default(),
        publishing: Mutex::new(()),
        lifecycle: tokio::sync::Mutex::new(()),
        running: OnceLock::new(),
        refused: OnceLock::new(),
        missing_mib: Mutex::default(),
        is_drained_here: AtomicBool::new(false),
        is_leaving: AtomicBool::new(false),
        facts: Arc::default(),
        own_uid: rustix::process::geteuid().as_raw(),
    });
    let service = LocalService::new(Arc::clone(&node), node.own_uid, edges.clone());
    let router = Server::builder().add_service(LocalServer::new(service));
    let joining = Arc::downgrade(&node);
    let waits = move || joining.upgrade()?.facts.lock().unwrap_or_else(PoisonError::into_inner).waits_to_join.clone();
    serve_local(local, AdminService::new(Arc::clone(&node.slot)).joining(waits).add_to(router), &edges);
    posthouse_admin::http::serve(http, pages(&node, metrics), &edges, &edges);
    if let Some(listener) = agent {
        let asked = Arc::clone(&node);
        health::agent::serve(listener, Arc::new(move || asked.agent_state()), node.has_many_clients(), &edges);
    }
    node.watch_readiness();
    let (started, has_started) = oneshot::channel();
    scope.spawn_until_ended(service_manager::report_start(has_started, node.readiness.subscribe()));

    let dir = node.config.node.data_dir.clone();
    match run_blocking(move || Identity::load(&dir)).await? {
        Some(identity) => match original {
            Some(address) => node.stand_aside(identity, address)?,
            None => node.start_or_refuse(identity).await?,
        },
        None if node.config.join.is_some() => {}
        None => tracing::warn!(
            node = %node.config.node.name,
            first_node = "posthousectl cluster init",
            any_other = "posthousectl node add",
            socket = %socket.display(),
            "this node belongs to no cluster yet"
        ),
    }
    let _ = started.send(node.running.get().is_some());
    let by_itself = tokio::select! {
        biased;
        () = scope.ended() => Ok(None),
        address = node.until_outranked() => Ok(Some(Ended::Outranked(address))),
        known = node.until_gone_back() => Ok(Some(Ended::GoneBack(known))),
        error = node.keep_joined() => Err(error),
    };
    scope.end();
    node.stop_waiting().await;
    let only_here = node.drain(drain_timeout, matches!(by_itself, Ok(None))).await;
    edges.end();
    edges.join(CLOSE_TIMEOUT).await;
    let _ = std::fs::remove_file(socket);
    if node.is_leaving.load(Ordering::Relaxed) {
        return Ok(Ended::Left);
    }
    if let Some(ended) = by_itself? {
        return Ok(ended);
    }
    match only_here {
        0 => tracing::info!("stopped"),
        messages => tracing::warn!(messages, "stopped with messages that no other disk is known to have"),
    }
    Ok(Ended::Stopped)
}

/// Creates the data directory for this user only, because it holds keys and messages.
pub(super) fn make_data_dir(path: &Path) -> Result<(), AppError> {
    use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
    let failed = |source| AppError::DataDir { path: path.to_owned(), source };
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(failed)?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o700)).map_err(|error| {
        let own = rustix::process::geteuid().as_raw();
        let Some(owner) = path.metadata().ok().map(|found| found.uid()).filter(|owner| *owner != own) else {
            return failed(error);
        };
        let below = path.join("data");
        failed(std::io::Error::other(format!(
            "it belongs to user {owner}, so this process of user {own} cannot close it to others. At the root of a new \
             volume, set data_dir = \"{}\"; otherwise: {}",
            below.display(),
            command!("sudo chown -R", own, path.display())
        )))
    })
}

fn pages(node: &Arc<Node>, metrics: PrometheusHandle) -> Pages {
    let (ready, gauges) = (Arc::clone(node), Arc::clone(node));
    Pages {
        metrics,
        member: Some(Arc::clone(&node.slot)),
        on_liveness_check: Arc::new(|| {}),
        readiness: Arc::new(move |is_for_serving| {
            // Publishes as well, so that the page matches what devices get from now on.
            let readiness = ready.publish_readiness();
            let readiness = if is_for_serving { readiness.of_serving() } else { readiness };
            (readiness.is_ready(), readiness.verbose())
        }),
        before_metrics: Arc::new(move || {
            gauges.publish_checks();
            if let Some(context) = gauges.slot.get() {
                gauges.pressure.publish_gauges();
                context.queue.publish_gauges();
                publish_certificate_expiry(context);
            }
        }),
        has_many_clients: node.has_many_clients(),
    }
}

impl Node {
    /// Waits until all parts of a member run.
    async fn until_member(&self) -> &Context {
        loop {
            match self.slot.get() {
                Some(context) if self.running.get().is_some() => return context,
                _ => tokio::time::sleep(MEMBER_INTERVAL).await,
            }
        }
    }

    /// Recognises the addresses of fronts and trusted proxies.
    fn has_many_clients(&self) -> HasManyClients {
        let (slot, config) = (Arc::clone(&self.slot), &self.config);
        let trusted: Vec<_> = config.proxy_protocol.trusted.iter().chain(&config.xclient.trusted).copied().collect();
        Arc::new(move |address| {
            slot.get().is_some_and(|context| is_front_address(&context.view(), address.to_canonical()))
                || trusted.iter().any(|peer| peer.contains(address))
        })
    }

    /// Stops in order, each step with its share of the time: fronts are informed, listeners close, sessions end at
    /// their next command boundary, running deliveries finish, second copies are completed, Raft stops, stores close.
    /// Returns how many messages only this disk may have. `is_signalled`: the node does not stop by itself.
    async fn drain(&self, timeout: Duration, is_signalled: bool) -> u64 {
        self.publish_readiness();
        let Some(running) = self.running.get() else { return 0 };
        let (deadline, mut only_here) = (Instant::now() + timeout, 0);
        tracing::info!(cluster = %running.cluster, "draining");
        tokio::time::sleep(FRONTS_NOTICE).await;
        let has_no_sessions = running.inbound.drain(timeout).await;
        if !has_no_sessions {
            tracing::warn!("sessions were still open at the end of node.drain_timeout");
        }
        if let Some(context) = self.slot.get() {
            context.queue.stop_new_attempts(timeout).await;
            if is_signalled && !self.is_leaving.load(Ordering::Relaxed) {
                only_here = context.complete_copies(deadline).await;
                if has_no_sessions && only_here + context.queue.quarantined() == 0 {
                    context.has_stopped_whole.store(true, Ordering::Relaxed);
                    self.publish_readiness();
                    context.announce_stop().await;
                }
            }
            context.journal.end().await;
            context.raft.shutdown().await;
        }
        running.member_scope.end();
        if !running.member_scope.join(CLOSE_TIMEOUT).await {
            tracing::warn!(tasks = running.member_scope.tasks(), "some work did not end in time");
        }
        if let Some(context) = self.slot.get()
            && tokio::time::timeout(CLOSE_TIMEOUT, context.spool.close()).await.is_err()
        {
            tracing::warn!("the spool did not close in time; what was acknowledged is on disk");
        }
        if let Some(context) = self.slot.get() {
            context.journal.close().await;
        }
        only_here
    }
}

impl Node {
    /// Starts the member. If its Raft data are lost or it is a clone, the process stays up without one, so that an
    /// administrator is told and can let it join again.
    async fn start_or_refuse(&self, identity: Identity) -> Result<(), AppError> {
        let name = &self.config.node.name;
        if identity.name != *name {
            tracing::warn!(
                "this node is \"{}\" since it joined; node.name = \"{name}\" is not used. To rename it: posthousectl node \
                 leave, then {}",
                identity.name,
                command!("posthousectl node add --replaces", identity.name)
            );
        }
        let dir = self.config.node.data_dir.clone();
        run_blocking(move || restoring::mark_without_spool(&dir)).await;
        match self.start_member(identity.clone(), None, MemberStart::Again).await {
            Err(AppError::Raft(error)) if error.has_lost_data() => {
                let reason = error.to_string();
                tracing::error!(
                    reason,
                    run = join_again(&identity.name),
                    "this member has lost its votes and must join again; its queue is kept"
                );
                self.facts.lock().unwrap_or_else(PoisonError::into_inner).refused =
                    Some(format!("this member has lost its votes and must join again: {reason}"));
                let next_step = join_again(&identity.name);
                let _ = self.refused.set(Refused { identity, state: LocalState::Refused, reason, next_step });
                Ok(())
            }
            Err(AppError::Cloned { address }) => self.stand_aside(identity, address),
            started => started,
        }
    }
}

/// The command with which a machine joins again as a new member.
fn join_again(name: &str) -> String {
    command!("sudo posthousectl node add --replaces", name).to_string()
}

#[tonic::async_trait]
impl Lifecycle for Node {
    fn local_status(&self) -> v1::LocalStatusReply {
        let (running, refused) = (self.running.get(), self.refused.get());
        let is_removed = self.slot.get().is_some_and(|context| context.raft.status().is_removed);
        let name = match (self.slot.get(), refused) {
            (Some(context), _) => context.node_name.clone(),
            (None, Some(refused)) => refused.identity.name.clone(),
            (None, None) => self.config.node.name.clone(),
        };
        let (state, next_step, reason) = match (running, refused) {
            (Some(_), _) if self.slot.get().is_some_and(|context| context.raft.is_replaced()) => (
                LocalState::Removed,
                format!(
                    "to join with the queue of this disk, in place of the newer {name}, which must be stopped: {}",
                    join_again(&name)
                ),
                REPLACED,
            ),
            (Some(_), _) if is_removed => (
                LocalState::Removed,
                "sudo posthousectl node leave, then sudo posthousectl node add".to_owned(),
                "the cluster has removed this node; it accepts and delivers nothing, and keeps its queue",
            ),
            (Some(_), _) => (LocalState::Member, "posthousectl cluster status".to_owned(), ""),
            (None, Some(refused)) => (refused.state, refused.next_step.clone(), refused.reason.as_str()),
            (None, None) if let Some(step) = self.step_for_room() => (LocalState::Starting, step, "the disk is full"),
            (None, None) if self.lifecycle.try_lock().is_ok() && Identity::exists(&self.config.node.data_dir) => (
                LocalState::Uninitialised,
                "sudo systemctl restart posthouse-node".to_owned(),
                "its data directory belongs to a cluster, and the member has not started",
            ),
            (None, None) => (
                LocalState::Uninitialised,
                "first node: posthousectl cluster init; any other: posthousectl node add (a token comes from \
                 posthousectl cluster join-token create on a member)"
                    .to_owned(),
                "",
            ),
        };
        let waits = self.facts.lock().unwrap_or_else(PoisonError::into_inner).waits_to_join.clone();
        let next_step = match waits.filter(|_| state != LocalState::Member) {
            Some(reason) => format!("it waits to join: {reason}"),
            None => next_step,
        };
        let cluster =
            running.map(|running| &running.cluster).or_else(|| refused.map(|refused| &refused.identity.cluster));
        v1::LocalStatusReply {
            name,
            state: state.into(),
            cluster: cluster.cloned().unwrap_or_default(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            next_step,
            kind: IdentityRole::Node.as_str().to_owned(),
            role: String::new(),
            reason: reason.to_owned(),
            membership: running.map(|running| running.membership.clone()).unwrap_or_default(),
        }
    }

    async fn init(&self, request: v1::InitClusterRequest) -> Result<v1::InitClusterReply, Status> {
        let _one_at_a_time = self.lifecycle.lock().await;
        self.must_be_new().await?;
        self.must_be_first(&request.cluster).await?;
        bootstrap::init(self, request).await
    }

    async fn join(&self, request: v1::JoinClusterRequest) -> Result<v1::JoinClusterReply, Status> {
        let _one_at_a_time = self.lifecycle.lock().await;
        self.must_be_new().await?;
        bootstrap::join_node(self, request).await
    }

    fn drain_here(&self, drained: bool) -> Result<(), Status> {
        self.is_drained_here.store(drained, Ordering::Relaxed);
        self.publish_readiness();
        Ok(())
    }

    fn deliver_alone(&self) -> Result<(), Status> {
        self.slot.get().ok_or_else(alone::no_cluster)?.shadows.deliver_alone();
        Ok(())
    }

    async fn deliver_copies(&self, request: v1::DeliverCopiesRequest) -> Result<v1::DeliverCopiesReply, Status> {
        let _one_at_a_time = self.lifecycle.lock().await;
        let context = self.slot.get().ok_or_else(alone::no_cluster)?;
        alone::deliver_copies(context, request.dry_run).await
    }

    async fn leave(&self, request: v1::LeaveClusterRequest) -> Result<v1::LeaveClusterReply, Status> {
        let _one_at_a_time = self.lifecycle.lock().await;
        let reply = match (self.slot.get(), self.refused.get()) {
            (Some(context), _) => {
                if !request.force {
                    context.may_leave().await?;
                }
                let cluster = self.running.get().map(|running| running.cluster.clone()).unwrap_or_default();
                // A machine with a failed disk may leave, too.
                let (set_apart, copies) = context.spool.copies().count_kept().await.unwrap_or_default();
                let queued = context.queue.len() as u64 + context.queue.kept().messages + set_apart;
                v1::LeaveClusterReply { name: context.node_name.clone(), cluster, queued, copies }
            }
            (None, Some(Refused { identity, .. })) => {
                let Identity { name, cluster, .. } = identity.clone();
                v1::LeaveClusterReply { name, cluster, queued: 0, copies: 0 }
            }
            (None, None) => {
                return Err(failure(
                    Exit::Conflict,
                    code::NO_CLUSTER,
                    "this node belongs to no cluster",
                    "there is nothing to leave",
                    "posthousectl status",
                ));
            }
        };
        self.is_leaving.store(true, Ordering::Relaxed);
        // The local socket answers until the member has stopped.
        self.scope.end();
        Ok(reply)
    }
}

impl Node {
    async fn must_be_new(&self) -> Result<(), Status> {
        let running = self.running.get().map(|running| &running.cluster);
        let Some(cluster) = running.or_else(|| self.refused.get().map(|refused| &refused.identity.cluster)) else {
            return self.must_have_no_identity().await;
        };
        Err(failure(
            Exit::Conflict,
            "PH-NODE-007",
            format!("this node is already in cluster \"{cluster}\""),
            "a node belongs to one cluster",
            "to administer it: sudo posthousectl user add NAME --role admin. To join again or to join another one, first: sudo \
             posthousectl node leave. The queue is kept",
        ))
    }

    /// Refuses if the disk has a member that does not run: creating or joining a cluster would delete its data.
    async fn must_have_no_identity(&self) -> Result<(), Status> {
        let dir = self.config.node.data_dir.clone();
        let found = match run_blocking(move || Identity::load(&dir)).await {
            Ok(None) => return Ok(()),
            Ok(Some(identity)) => format!("it has node \"{}\" of cluster \"{}\"", identity.name, identity.cluster),
            Err(error) => error.to_string(),
        };
        Err(failure(
            Exit::Conflict,
            "PH-NODE-007",
            "the data directory belongs to a cluster already",
            format!("{found}; the node is still starting, or the files came after its start"),
            "sudo systemctl restart posthouse-node",
        ))
    }
}
