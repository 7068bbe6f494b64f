//! Starts the parts of a member in order: storage, delivery, administration, cluster services, and last receiving.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use posthouse_admin::{AdminService, Context, FrontLinkService, FrontReports, JoinService, NewMachineService, console};
use posthouse_core::config::{ConsoleSection, NodeConfig, ProtocolLogFormat};
use posthouse_core::counts::{Counts, CountsService, Quotas};
use posthouse_core::directory::Directories;
use posthouse_core::inbound::{Inbound, InboundOptions, Sockets};
use posthouse_core::pickup::PickupOptions;
use posthouse_core::pki::{DataKey, Identity, SeenIdentities};
use posthouse_core::queue::{
    DetourService, NodeFacts, OtherClocks, QueueDeps, QueueHandle, QueueManager, QueueSettings,
};
use posthouse_core::raft::{CloneProbe, LogLimits, RaftHandle, RaftOptions};
use posthouse_core::records::journal::{Journal, JournalDeps, JournalService, MemberStart};
use posthouse_core::records::protocol_log::{self, ProtocolLog};
use posthouse_core::records::sessions::Sessions;
use posthouse_core::records::usage::UsageTracker;
use posthouse_core::rpc::serve_tls;
use posthouse_core::shadow::{self, Lease, ShadowDeps, Shadows};
use posthouse_core::tls::{self, DeviceTls, Dialer, FailedHandshakes};
use posthouse_outbound::Outbound;
use posthouse_policy::state::Command;
use posthouse_proto::v1::formation_server::FormationServer;
use posthouse_proto::v1::{front_link_server::FrontLinkServer, join_server::JoinServer};
use posthouse_runtime::clock::now_ms;
use posthouse_runtime::hosts::Hosts;
use posthouse_runtime::shutdown::{Scope, run_blocking};
use posthouse_runtime::system::{TcpListener, small_in_simulation};
use posthouse_smtp::mail::Domain;
use posthouse_storage::spool::{Spool, SpoolError, TrackingLimits};
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::transport::Server;

use super::local_facts::FactSources;
use super::{Node, Running, spool_repair};
use crate::app::identity_renewal::renew_node;
use crate::app::open_files::FileBudget;
use crate::app::{AppError, backup, bootstrap, delivery, renewal, restoring};

/// How long the spool may still be in use when this machine joins again, and the pause between attempts.
const LOCKED_MAX: Duration = Duration::from_secs(10);
const LOCKED_INTERVAL: Duration = Duration::from_millis(100);
/// Time between two checks of all messages and copies: six hours.
const CHECK_INTERVAL: Duration = Duration::from_secs(small_in_simulation(6 * 3600, 40) as u64);
/// Largest HTTP/2 frame on the port for other members. With the default of 16 KiB, each 16 KiB of copied messages would
/// need a second TLS record for nine bytes.
const HTTP2_FRAME_BYTES: u32 = 256 << 10;
/// Bytes that a caller may have under way. With hyper's 1 MiB, a large copy waits for a round trip after each megabyte.
const HTTP2_WINDOW_BYTES: u32 = 8 << 20;

/// What every step of the start needs.
struct Starting {
    identity: Identity,
    dir: PathBuf,
    data_key: DataKey,
    dialer: Dialer,
    facts: Arc<FactSources>,
    /// Runs the member's tasks.
    scope: Scope,
}

struct Storage {
    raft: RaftHandle,
    spool: Spool,
}

struct Delivery {
    outbound: Arc<Outbound>,
    counts: Counts,
    queue: QueueHandle,
    shadows: Shadows,
}

impl Node {
    /// Starts all parts of a member. `cluster init` passes `first`, the first command for the log.
    pub(in crate::app) async fn start_member(
        &self,
        identity: Identity,
        first: Option<Command>,
        start: MemberStart,
    ) -> Result<(), AppError> {
        self.stop_waiting().await;
        let dir = self.config.node.data_dir.clone();
        let key_dir = dir.clone();
        let data_key = run_blocking(move || Identity::load_data_key(&key_dir)).await?;
        Hosts::system().keep_in(dir.join(Hosts::SYSTEM_FILE), &self.scope).await;
        let dialer = Dialer::new(&identity)?;
        // A cloned machine may still advertise the original's address. Once the port is bound, a call to it would hang.
        let probe = CloneProbe { dialer: &dialer, node_id: identity.node_id, node_name: &identity.name };
        if first.is_none() && probe.runs_at(&self.config.advertise()).await {
            return Err(AppError::Cloned { address: self.config.advertise() });
        }
        let (rpc, sockets) = self.bind_ports().await?;
        let console = self.bind_console().await?;
        let (readiness, mail) = (self.readiness.subscribe(), self.mail_facts.subscribe());
        let facts = Arc::new(FactSources::load(&dir, readiness, mail, dialer.clone()).await);
        let starting = Starting { identity, dir, data_key, dialer, facts, scope: Scope::new() };

        let has_joined = first.is_none() && matches!(start, MemberStart::New);
        let storage = self.start_storage(&starting, first).await?;
        let marked_dir = starting.dir.clone();
        let replaced = run_blocking(move || restoring::read(&marked_dir)).await;
        if let Some(spool_id) = &replaced {
            storage.spool.copies().note_replacing(spool_id).await?;
        }
        let delivery = self.start_delivery(&starting, &storage, sockets.addresses()).await?;
        let start = if replaced.is_some() { MemberStart::Replacing } else { start };
        let (context, protocol_log) = self.start_administration(&starting, &storage, &delivery, start).await?;
        if replaced.is_some() {
            self.await_restoration(&context);
        }
        self.watch_way_out(&context, has_joined);
        self.start_cluster_services(&starting, &context, &delivery, rpc)?;
        if let Some((listener, section)) = console {
            console::serve(
                listener,
                section,
                &context,
                posthouse_admin::new_console(&context, delivery.counts.clone(), Arc::clone(&delivery.outbound)),
            );
        }
        let inbound = self.start_receiving(&starting, &context, delivery, protocol_log, sockets);

        let Starting { identity, dir, scope, .. } = starting;
        self.announce(&scope, &context, &identity);
        let free_enough_bytes = self.config.health.disk_free_enough_mib << 20;
        self.pressure.start(dir.join("spool"), free_enough_bytes, self.disk.clone(), storage.spool, &scope);
        let (cluster, address) = (identity.cluster, self.config.advertise());
        let membership = format!("{}/{}", identity.cluster_id, identity.node_id);
        let _ = self.running.set(Running { inbound, member_scope: scope, cluster: cluster.clone(), membership });
        tracing::info!(%cluster, node.id = identity.node_id, %address, "this node is a member");
        Ok(())
    }

    /// Binds the cluster port and the SMTP sockets, so that a port in use fails the start before any store is opened.
    async fn bind_ports(&self) -> Result<(TcpListener, Sockets), AppError> {
        let rpc = TcpListener::bind(self.config.cluster.listen).await.map_err(|source| AppError::Bind {
            what: "cluster port",
            address: self.config.cluster.listen.to_string(),
            source,
        })?;
        let sockets = Inbound::bind(&self.config.smtp).map_err(|(address, source)| AppError::Bind {
            what: "smtp socket",
            address: address.to_string(),
            source,
        })?;
        Ok((rpc, sockets))
    }

    async fn bind_console(&self) -> Result<Option<(TcpListener, ConsoleSection)>, AppError> {
        let Some(section) = self.config.console.clone() else { return Ok(None) };
        let failed = |source| AppError::Bind { what: "console", address: section.listen.to_string(), source };
        Ok(Some((TcpListener::bind(section.listen).await.map_err(failed)?, section)))
    }

    /// Opens Raft's store and the spool.
    async fn start_storage(&self, starting: &Starting, first: Option<Command>) -> Result<Storage, AppError> {
        let Starting { identity, dir, data_key, dialer, facts, scope } = starting;
        let advertise = self.config.advertise();
        let of_join = self.config.join.iter().flat_map(|join| join.seeds());
        let options = RaftOptions {
            data_dir: dir.join("raft"),
            watermark_copy: dir.join(crate::app::RAFT_WATERMARK),
            is_new: first.is_some(),
            address: advertise.clone(),
            seed_addresses: self.config.cluster.seed_addresses.iter().chain(of_join).cloned().collect(),
            node_id: identity.node_id,
            node_name: identity.name.clone(),
            cluster_id: identity.cluster_id.clone(),
            times: self.config.cluster.times,
            limits: LogLimits::every(self.config.cluster.snapshot_count),
            dialer: Arc::new(dialer.clone()),
            local_facts: facts.reader(),
            data_key: Arc::new({
                let key = data_key.clone();
                move || key.to_bytes()
            }),
        };
        let raft = self.open_raft(options, scope).await?;
        let views = raft.view();
        dialer.check_keys(move |name, key| {
            let view = views.borrow();
            view.state.member_named(name).is_none_or(|member| member.has_key(key))
        });
        if let Some(address) = raft.find_running_clone().await {
            raft.shutdown().await;
            scope.end();
            return Err(AppError::Cloned { address });
        }
        if let Some(command) = first {
            raft.bootstrap(&identity.name, &advertise).await?;
            bootstrap::first_command(&raft, command).await.map_err(AppError::Init)?;
        }

        let spool = match self.open_spool(dir, identity, scope).await {
            Err(AppError::Spool(error)) if self.repairs_spool(&error, identity, &raft.current_view().state).await => {
                self.open_spool(dir, identity, scope).await?
            }
            opened => opened?,
        };
        raft.calls().marks().add_spool(spool.runs());
        scope.spawn_until_ended(spool_repair::watch_kept(dir.join("spool"), facts.damaged_spool.clone()));
        Ok(Storage { raft, spool })
    }

    /// Starts the queue and the second copies. `own` are this node's SMTP sockets, to which it must not deliver.
    async fn start_delivery(
        &self,
        starting: &Starting,
        storage: &Storage,
        own: Vec<SocketAddr>,
    ) -> Result<Delivery, AppError> {
        let (Starting { identity, data_key, dialer, facts, scope, .. }, Storage { raft, spool }) = (starting, storage);
        let fqdn = self.config.fqdn();
        let node = Arc::new(NodeFacts {
            node_id: identity.node_id,
            name: identity.name.clone(),
            fqdn: Domain::parse(&fqdn).map_err(|error| AppError::Fqdn { fqdn: fqdn.clone(), source: error })?,
        });
        let outbound = delivery::outbound(&self.config, identity, fqdn, own, raft, data_key.clone(), scope)?;
        outbound.dns.keep_hosts_in(&self.config.node.data_dir, scope).await;
        posthouse_storage::spool::describe_metrics();
        posthouse_core::queue::describe_metrics();
        posthouse_outbound::describe_metrics();
        tls::describe_metrics();
        let (outbound, counts) = (Arc::new(outbound), Counts::new());
        scope.spawn_until_ended(Arc::clone(&outbound).refresh_policies());
        scope.spawn_until_ended(delivery::check_name_servers(Arc::clone(&outbound), raft.view()));
        scope.spawn_until_ended(delivery::follow_proxy(Arc::clone(&outbound), raft.view()));
        let lease = Lease::default();
        let deps = QueueDeps {
            view: raft.view(),
            node,
            outbound: Arc::clone(&outbound),
            settings: queue_settings(&self.config),
            share_totals: {
                let (counts, views, name) = (counts.clone(), raft.view(), identity.name.clone());
                Arc::new(move |demand| counts.share_route(&views.borrow().state, &name, demand))
            },
            has_lease: {
                let (lease, spool) = (lease.clone(), spool.clone());
                Arc::new(move |copy| !spool.copies().may_be_copied(copy) || lease.is_valid())
            },
            dkim_keys: Arc::new(delivery::dkim_keys(data_key.clone())),
        };
        let queue = QueueManager::start(spool.clone(), deps, scope);
        queue.set_other_clocks(OtherClocks::unknown());
        queue.allow_detours(dialer.clone(), raft.calls().clone());
        shadow::describe_metrics();
        let shadows = ShadowDeps {
            raft: raft.clone(),
            spool: spool.clone(),
            queue: queue.clone(),
            dialer: dialer.clone(),
            node_id: identity.node_id,
            lease,
        };
        let shadows = Shadows::start(shadows, scope).await?;
        let has_asked = Arc::clone(&self.has_asked);
        scope.spawn_until_ended(delivery::deliver_while_member(
            raft.clone(),
            shadows.clone(),
            queue.clone(),
            has_asked,
        ));
        scope.spawn_until_ended(delivery::keep_sent(raft.view(), spool.clone()));
        scope.spawn_until_ended(check_at_rest(spool.clone(), queue.clone()));
        let _ = facts.queue.set(queue.downgrade());
        let _ = facts.evidence.set(shadows.evidence_reader());
        Ok(Delivery { outbound, counts, queue, shadows })
    }

    /// Starts the records of sessions, and makes all parts available to the admin API.
    async fn start_administration(
        &self,
        starting: &Starting,
        storage: &Storage,
        delivery: &Delivery,
        start: MemberStart,
    ) -> Result<(Arc<Context>, ProtocolLog), AppError> {
        let (Starting { identity, dir, data_key, dialer, facts, scope }, Storage { raft, spool }) = (starting, storage);
        let protocol_log = ProtocolLog::start(protocol_log_settings(&self.config, dir), scope);
        let send_log =
            || protocol_log::start_send_log(identity.name.clone(), protocol_log_settings(&self.config, dir), scope);
        delivery.queue.outbound().send_log.get_or_init(send_log);
        let usages = UsageTracker::start(dir.join("shared-addresses.json"), scope).await;
        let journal = JournalDeps {
            data_dir: dir.clone(),
            cluster_id: identity.cluster_id.clone(),
            node_name: identity.name.clone(),
            node_id: identity.node_id,
            start,
            tracking: tracking_limits(&self.config),
            full_below: (self.config.health.disk_free_enough_mib << 20, self.config.health.disk_used_max_percent),
            spool: spool.clone(),
            usages: usages.clone(),
            views: raft.view(),
            dialer: dialer.clone(),
            calls: raft.calls().clone(),
            trouble: Arc::clone(&facts.records),
        };
        let _ = facts.usages.set(usages.clone());
        let identities = Arc::new(SeenIdentities::default());
        identities.note(identity.role, &identity.name, &identity.public_key(), identity.expires_at_ms()?);
        let context = Arc::new(Context {
            raft: raft.clone(),
            spool: spool.clone(),
            queue: delivery.queue.clone(),
            shadows: delivery.shadows.clone(),
            directories: Directories::start(
                raft.clone(),
                Arc::clone(&delivery.outbound),
                data_key.clone(),
                facts.directories.clone(),
                delivery.counts.clone(),
                scope,
            ),
            quotas: Quotas {
                counts: delivery.counts.clone(),
                may_hold: {
                    let queue = delivery.queue.clone();
                    Arc::new(move || queue.may_hold())
                },
            },
            dialer: dialer.clone(),
            data_key: data_key.clone(),
            identities,
            failed_handshakes: Arc::new(FailedHandshakes::default()),
            live: protocol_log.live(),
            protocol_log: protocol_log_settings(&self.config, dir).directory,
            journal: Journal::start(journal, scope),
            scope: scope.clone(),
            usages,
            sessions: Sessions::default(),
            node_name: identity.name.clone(),
            node_id: identity.node_id,
            process: now_ms(),
            local_facts: facts.reader(),
            last_backup: facts.last_backup.clone(),
            backup_directory: self.config.backup_directory(),
            data_dir: dir.clone(),
            fronts: facts.fronts.get_or_init(FrontReports::default).clone(),
            console_url: self.config.console_url(),
            silent: Default::default(),
            seen_disks: Default::default(),
            has_stopped_whole: Default::default(),
            alert_results: facts.alerts.clone(),
            test_messages: Default::default(),
            own_uid: self.own_uid,
        });
        let _ = self.slot.set(Arc::clone(&context));
        scope.spawn_until_ended(posthouse_admin::watch_warnings(Arc::clone(&context)));
        scope.spawn_until_ended(posthouse_admin::watch_alerts(Arc::clone(&context)));
        scope.spawn_until_ended(posthouse_admin::watch_clocks(Arc::clone(&context)));
        scope.spawn_until_ended(posthouse_admin::watch_copies(Arc::clone(&context), facts.copies.clone()));
        scope.spawn_until_ended(posthouse_admin::watch_losses(Arc::clone(&context), identity.cluster_id.clone()));
        scope.spawn_until_ended(posthouse_admin::watch_missing(Arc::clone(&context)));
        scope.spawn_until_ended(posthouse_admin::clear_quarantine(Arc::clone(&context)));
        scope.spawn_until_ended(posthouse_admin::note_handed_over(Arc::clone(&context)));
        let daily = posthouse_admin::DailyBackup::new(Arc::clone(&context), self.config.backup.passphrase_file.clone());
        scope.spawn_until_ended(backup::daily(daily, facts.jobs.clone()));
        Ok((context, protocol_log))
    }

    /// Serves members, fronts and administrators on the cluster port, and starts the renewal of certificates.
    fn start_cluster_services(
        &self,
        starting: &Starting,
        context: &Arc<Context>,
        delivery: &Delivery,
        rpc: TcpListener,
    ) -> Result<(), AppError> {
        let (Starting { identity, dir, data_key, facts, scope, .. }, raft) = (starting, &context.raft);
        posthouse_core::counts::start(
            &delivery.counts,
            raft.view(),
            context.dialer.clone(),
            raft.calls().clone(),
            scope,
        );
        let router = Server::builder()
            .max_frame_size(HTTP2_FRAME_BYTES)
            .initial_stream_window_size(HTTP2_WINDOW_BYTES)
            .initial_connection_window_size(HTTP2_WINDOW_BYTES)
            .add_service(raft.peer_server())
            .add_service(CountsService::server(&delivery.counts, raft.view(), raft.calls()))
            .add_service(DetourService::server(&delivery.queue, raft.calls()))
            .add_service(JournalService::server(&context.journal))
            .add_service(delivery.shadows.server())
            .add_service(JoinServer::new(JoinService::new(Arc::clone(&self.slot))))
            .add_service(NewMachineService::server(Arc::clone(&self.slot), self.config.join.clone()))
            .add_service(FormationServer::new(self.formation.clone()))
            .add_service(FrontLinkServer::new(FrontLinkService::new(
                Arc::clone(&self.slot),
                self.readiness.subscribe(),
                scope.clone(),
            )));
        let router = AdminService::new(Arc::clone(&self.slot)).add_to(router);
        let (renewed, server) = watch::channel(tls::member_server_config(identity)?);
        scope.spawn_until_ended(renew_node(
            Arc::clone(context),
            identity.clone(),
            renewed,
            dir.clone(),
            facts.jobs.clone(),
        ));
        let (cluster_id, identities) = (identity.cluster_id.clone(), Arc::clone(&context.identities));
        serve_tls(rpc, server, cluster_id, identities, router, self.has_many_clients(), scope);
        scope.spawn_until_ended(renewal::renew_certificates(raft.clone(), data_key.clone(), facts.jobs.clone()));
        Ok(())
    }

    /// Starts SMTP and the pickup folders.
    fn start_receiving(
        &self,
        starting: &Starting,
        context: &Context,
        delivery: Delivery,
        protocol_log: ProtocolLog,
        sockets: Sockets,
    ) -> Inbound {
        let Starting { identity, dir, data_key, facts, scope, .. } = starting;
        let (Context { raft, spool, .. }, Delivery { outbound, counts, .. }) = (context, delivery);
        let fqdn = self.config.fqdn();
        let admission = self.admission.subscribe();
        let pickup = PickupOptions {
            view: raft.view(),
            spool: spool.clone(),
            is_accepting: Arc::new(move || {
                let admission = admission.borrow();
                admission.refusing.is_none() && admission.shortage_for(posthouse_core::pickup::CLIENT, None).is_none()
            }),
            node_name: identity.name.clone(),
            fqdn: fqdn.clone(),
            report: facts.pickup.clone(),
            quotas: context.quotas.clone(),
        };
        let inbound = Inbound::start(
            sockets,
            InboundOptions {
                view: raft.view(),
                state_age: {
                    let raft = raft.clone();
                    Arc::new(move || raft.state_age())
                },
                spool: spool.clone(),
                tls: Arc::new(DeviceTls::new(data_key.clone())),
                failed_handshakes: Arc::clone(&context.failed_handshakes),
                data_key: data_key.clone(),
                node_name: identity.name.clone(),
                fqdn,
                front_clocks: dir.join("front-clocks.json"),
                proxy: self.config.proxy_protocol.clone(),
                xclient: self.config.xclient.clone(),
                admission: self.admission.subscribe(),
                sessions: Arc::clone(&facts.sessions),
                sessions_max: FileBudget::of_process().sessions_max,
                open: context.sessions.clone(),
                usages: context.usages.clone(),
                counts,
                directories: context.directories.clone(),
                quotas: context.quotas.clone(),
                protocol_log,
                refusals: context.journal.refusals.clone(),
                intake: facts.intake.clone(),
                devices: context.journal.devices.clone(),
                find_size_refusal: {
                    let outbound = Arc::clone(&outbound);
                    Arc::new(move |view, size| {
                        let routes = view.state.routes.values().map(|found| &*found.value);
                        outbound.learned.size_refusal(routes, size, Instant::now())
                    })
                },
                find_next_hop_refusal: Arc::new(move |route, size| {
                    outbound.learned.size_refusal([route], size, Instant::now())
                }),
            },
        );
        posthouse_core::pickup::start(&self.config.pickup, &pickup, scope);
        inbound
    }

    /// Opens the Raft log and state. Waits while the disk is full.
    async fn open_raft(&self, options: RaftOptions, scope: &Scope) -> Result<RaftHandle, AppError> {
        loop {
            match RaftHandle::open(options.clone(), scope).await {
                Err(error) if error.is_disk_full() && self.waits_for_room(&error).await => {}
                opened => return Ok(opened?),
            }
        }
    }

    /// Opens the spool. Waits while the disk is full, and for the end of reads that began before this machine left its
    /// cluster.
    async fn open_spool(&self, dir: &Path, identity: &Identity, scope: &Scope) -> Result<Spool, AppError> {
        let limits = tracking_limits(&self.config);
        let locked_until = Instant::now() + LOCKED_MAX;
        let (spool, report) = loop {
            let (spool_dir, node_id) = (dir.join("spool"), identity.node_id);
            let (cluster_id, name, spool_scope) = (identity.cluster_id.clone(), identity.name.clone(), scope.clone());
            let open = move || Spool::open(&spool_dir, (&cluster_id, node_id), &name, limits, &spool_scope);
            match run_blocking(open).await {
                Err(error) if error.is_disk_full() && self.waits_for_room(&error).await => {}
                Err(SpoolError::Locked { .. }) if Instant::now() < locked_until => {
                    tokio::time::sleep(LOCKED_INTERVAL).await
                }
                opened => break opened?,
            }
        };
        tracing::info!(kept = report.kept, quarantined = report.quarantined.len(), "spool opened");
        Ok(spool)
    }
}

fn queue_settings(config: &NodeConfig) -> QueueSettings {
    let section = &config.queue;
    QueueSettings {
        glitch_retry_interval: section.glitch_retry_interval,
        transient_failure_retry_interval: section.transient_failure_retry_interval,
        message_retry_interval: section.message_retry_interval,
        outbound_connection_failure_retry_interval: section.outbound_connection_failure_retry_interval,
        message_expiration_timeout: section.message_expiration_timeout,
        delay_notification_timeout: section.delay_notification_timeout,
        attempts_max: FileBudget::of_process().attempts_max,
        ..QueueSettings::default()
    }
}

/// Checks the spool after the start and then regularly, and removes from the queue what that quarantines.
async fn check_at_rest(spool: Spool, queue: QueueHandle) {
    let mut is_first = true;
    loop {
        // At once, because the message may be mended and queued again before the check ends.
        spool.check(std::mem::take(&mut is_first), |id| queue.forget([id])).await;
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

fn protocol_log_settings(config: &NodeConfig, data_dir: &Path) -> protocol_log::ProtocolLogSettings {
    let section = &config.protocol_log;
    protocol_log::ProtocolLogSettings {
        format: match section.format {
            ProtocolLogFormat::Exchange => protocol_log::Format::Exchange,
            ProtocolLogFormat::Json => protocol_log::Format::Json,
        },
        directory: section.directory.clone().unwrap_or_else(|| data_dir.join("protocol-log")),
        max_file_bytes: section.max_file_size_mib << 20,
        max_directory_bytes: section.max_directory_size_mib << 20,
        max_age: section.max_age,
    }
}

fn tracking_limits(config: &NodeConfig) -> TrackingLimits {
    TrackingLimits { age: config.tracking.max_age, bytes: config.tracking.max_size_mib.saturating_mul(1024 * 1024) }
}
