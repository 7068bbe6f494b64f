//! The administrator's commands. They reach the admin service on the local socket of a node, as `sudo posthousectl`
//! does.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use posthouse_node::app;
use posthouse_proto::v1;
use posthouse_simulated_machine::net::{TcpStream, UnixListener};
use posthouse_simulated_machine::true_ms;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tonic::transport::{Channel, Endpoint};
use tonic::{Response, Status};

use super::{Connector, FLOODER, OUTSIDE, next_hop, withdrawn_device};
use crate::faults::kinds::Kind;
use crate::host::Host;
use crate::world::{Stage, World, sleep};
use crate::{checks, journal};

/// Without `[join]` it is made before the last node joins.
pub(crate) const BACKUP: &str = "cluster.backup";
pub(crate) const PASSPHRASE: &str = "a passphrase of the simulation";

/// The names of two counts.
pub(crate) const SAMPLES: &str = "samples of the quorum";
pub(crate) const SAMPLES_WITH_QUORUM: &str = "samples of the quorum that found one";
const SAMPLE_INTERVAL_MS: u64 = 10_000;
/// Answers a device whose range is withdrawn, and does not relay.
const WIDER_CONNECTOR: &str = "others";

pub(crate) type Error = String;

thread_local! {
    /// The machine that is asked first, so that the administrator stays with one cluster.
    static FIRST: Cell<usize> = const { Cell::new(0) };
    /// The machine that gave the last status, and when.
    static LAST: Cell<Option<(usize, u64)>> = const { Cell::new(None) };
    /// The ids of the clusters that have their connectors and route.
    static CONFIGURED: RefCell<BTreeSet<String>> = const { RefCell::new(BTreeSet::new()) };
}

macro_rules! admin {
    ($world:expr, $host:expr, $method:ident, $request:expr) => {{
        let request = $request;
        $crate::outside::administrator::call($world, $host, stringify!($method), move |channel| async move {
            let admin = posthouse_proto::rpc::AdminClient::new(channel);
            admin.send(posthouse_proto::rpc::$method, &request).await.map(tonic::Response::new)
        })
        .await
    }};
}

macro_rules! local {
    ($world:expr, $host:expr, $method:ident, $request:expr) => {{
        let request = $request;
        $crate::outside::administrator::call($world, $host, stringify!($method), move |channel| async move {
            posthouse_proto::v1::local_client::LocalClient::new(channel).$method(request).await
        })
        .await
    }};
}

pub(crate) use {admin, local};

pub(crate) async fn call<T: Send + 'static, F: Future<Output = Result<Response<T>, Status>> + Send>(
    world: &World,
    host: &Host,
    method: &str,
    call: impl FnOnce(Channel) -> F + Send + 'static,
) -> Result<T, Error> {
    let address = SocketAddr::new(host.machine.ip(), UnixListener::PORT);
    let is_question = ["status", "list"].iter().any(|word| method.to_lowercase().contains(word));
    let time_max = Duration::from_secs(if is_question { 8 } else { 30 });
    let result = world.outside(async move {
        let connect = tower::service_fn(move |_| async move { TcpStream::connect(address).await.map(TokioIo::new) });
        let channel = Endpoint::from_static("http://local").connect_with_connector_lazy(connect);
        let reply = tokio::time::timeout(time_max, call(channel)).await.map_err(|_| "no answer".to_owned())?;
        reply.map(Response::into_inner).map_err(|status| status.message().to_owned())
    });
    let result = result.await.expect("the machine outside never fails");
    if !is_question {
        journal::note(format!("{}: {method}: {}", host.name, result.as_ref().err().map_or("done", String::as_str)));
    }
    result
}

pub(crate) fn options() -> Option<v1::WriteOptions> {
    Some(v1::WriteOptions { accept_risk: true, reason: "simulation".to_owned(), ..Default::default() })
}

/// Selects the failed message with this id, or all if it is empty.
pub(crate) fn kept(id: &str) -> v1::MessageResendRequest {
    let filter = v1::LetterFilter { id: id.to_owned(), status: "kept".to_owned(), ..Default::default() };
    v1::MessageResendRequest { letters: Some(filter), until_ms: i64::MAX, ..Default::default() }
}

/// From now on this machine's cluster is the one that counts. Its state may be old.
pub(crate) fn lead_from(world: &World, host: &Host) {
    FIRST.set(host.number);
    LAST.set(None);
    if world.plan.count(Kind::CopiesUnwanted) + world.plan.count(Kind::Quota) > 0 {
        world.needs_reset.set(true);
    }
}

/// The machines that may answer, those without a fault first.
fn askable(world: &World) -> Vec<&Host> {
    let nodes = world.nodes_from(FIRST.get());
    let mut hosts: Vec<&Host> = nodes.filter(|host| host.due_ms().is_some() && !host.is_given_up.get()).collect();
    hosts.sort_by_key(|host| (host.is_ailing.get(), host.stops.get() > 0));
    hosts
}

/// A node that knows a leader, and the status that it gives.
pub(crate) async fn status(world: &'static World) -> Result<(&'static Host, v1::ClusterStatusReply), Error> {
    for host in askable(world) {
        let asked_ms = true_ms();
        if let Ok(status) = admin!(world, host, ClusterStatus, v1::ClusterStatusRequest::default())
            && status.leader.is_some()
            && status.mail_risks.iter().all(|risk| risk.kind != "no_quorum")
        {
            checks::signals::on_status(world, &status, asked_ms);
            LAST.set(Some((host.number, true_ms())));
            return Ok((host, status));
        }
    }
    LAST.set(None);
    Err("no node has a leader".to_owned())
}

/// Whether the next node names `host` as its leader.
pub(crate) async fn is_named_leader(world: &'static World, host: &Host) -> bool {
    let next = &world.nodes()[(host.number + 1) % world.plan.nodes];
    let status = admin!(world, next, ClusterStatus, v1::ClusterStatusRequest::default());
    status.is_ok_and(|status| status.leader.as_ref() == Some(&host.name))
}

/// A node that has lately known a leader.
pub(crate) async fn member(world: &'static World) -> Result<&'static Host, Error> {
    let last = LAST.get().filter(|(_, at_ms)| true_ms() < at_ms + 8_000).map(|(number, _)| &world.hosts[number]);
    match last.filter(|host| host.is_running() && host.faults.get() == 0 && !host.is_ailing.get()) {
        Some(host) => Ok(host),
        None => Ok(status(world).await?.0),
    }
}

pub(crate) async fn until_status(
    world: &'static World,
    time_max_ms: u64,
    holds: impl Fn(&v1::ClusterStatusReply) -> bool,
) -> Result<(), Error> {
    let began_ms = true_ms();
    while !status(world).await.is_ok_and(|(_, status)| holds(&status)) {
        if true_ms() > began_ms + time_max_ms {
            return Err("a node does not join by itself".to_owned());
        }
        sleep(700 + (true_ms() - began_ms) / 8).await;
    }
    Ok(())
}

/// The answer to `GET path` on the HTTP port of a node; empty if there is none.
async fn page(world: &World, host: &Host, path: &str) -> String {
    let (address, request) = (host.config.node.http, format!("GET {path} HTTP/1.0\r\n\r\n"));
    let get = async move {
        let (mut stream, mut answer) = (TcpStream::connect(address).await?, String::new());
        stream.write_all(request.as_bytes()).await?;
        stream.read_to_string(&mut answer).await.map(|_| answer)
    };
    let answer = world.outside(async move { tokio::time::timeout(Duration::from_secs(8), get).await });
    answer.await.ok().and_then(|answer| answer.ok()?.ok()).unwrap_or_default()
}

/// Whether a health page answers with 200.
pub(crate) async fn says_yes(world: &World, host: &Host, path: &str) -> bool {
    page(world, host, path).await.split(' ').nth(1) == Some("200")
}

/// Counts at fixed times whether a node knows a leader, to show that the faults meet a cluster that works.
pub(crate) async fn sample_quorum(world: &'static World) {
    while world.stage.get() != Stage::Calm {
        world.spawn(async move {
            journal::count(SAMPLES, 1);
            if let Some(host) = askable(world).first() {
                let has_leader = page(world, host, "/readyz?verbose").await.contains("[+]leader ok");
                journal::count(SAMPLES_WITH_QUORUM, u64::from(has_leader));
            }
        });
        sleep(SAMPLE_INTERVAL_MS).await;
    }
}

pub(crate) async fn form_cluster(world: &'static World) -> Result<(), Error> {
    if world.plan.has_secret {
        return super::forming::form(world).await;
    }
    let first = &world.hosts[0];
    first.start();
    sleep(100).await;
    init(world, first).await?;
    for host in world.nodes() {
        if host.number + 1 == world.plan.nodes {
            back_up(world).await?;
        }
        if host.number > 0 {
            join(world, host).await?;
        }
    }
    sleep(1_000).await;
    // In the other runs, faults meet copies that have not followed the new nodes yet.
    if world.plan.seed % 4 < 2 { until_ring(world).await } else { Ok(()) }
}

pub(super) async fn back_up(world: &'static World) -> Result<(), Error> {
    if world.plan.count(Kind::Restore) == 0 {
        return Ok(());
    }
    let request = v1::CreateBackupRequest { passphrase: PASSPHRASE.to_owned(), daily: false };
    std::fs::write(BACKUP, admin!(world, &world.hosts[0], CreateBackup, request)?.file)
        .map_err(|error| error.to_string())
}

/// Waits until each node has the copies of one other node.
async fn until_ring(world: &'static World) -> Result<(), Error> {
    let deadline_ms = true_ms() + 45_000;
    loop {
        let shadows: BTreeSet<String> = status(world).await?.1.members.into_iter().map(|one| one.shadow).collect();
        if shadows.len() == world.plan.nodes {
            return Ok(());
        }
        if true_ms() > deadline_ms {
            return Err(format!("only {shadows:?} get copies"));
        }
        sleep(3_500).await;
    }
}

fn list(values: &[&str]) -> Option<v1::StringList> {
    Some(v1::StringList { values: values.iter().map(|value| (*value).to_owned()).collect() })
}

/// Creates a cluster with its connectors and route.
pub(crate) async fn init(world: &'static World, host: &Host) -> Result<(), Error> {
    local!(world, host, init_cluster, v1::InitClusterRequest::default())?;
    configure(world, host).await
}

pub(crate) fn is_configured(cluster_id: &str) -> bool {
    CONFIGURED.with_borrow(|configured| configured.contains(cluster_id))
}

/// It may be repeated after a failure.
pub(super) async fn configure(world: &'static World, host: &Host) -> Result<(), Error> {
    let identity = host.identity().ok_or("the node is in no cluster")?;
    if !world.plan.keeps_failed {
        let values = vec![v1::SettingValue { key: "keep_failed_hours".to_owned(), value: Some("0".to_owned()) }];
        admin!(world, host, SetSettings, v1::SetSettingsRequest { values, options: options(), ..Default::default() })?;
    }
    let route = v1::Route {
        name: "all".to_owned(),
        address_spaces: list(&["*"]),
        smart_hosts: list(&[&format!("{OUTSIDE}:{}", next_hop::PORT)]),
        ..Default::default()
    };
    let request = v1::PutRouteRequest { route: Some(route), create: true, options: options(), ..Default::default() };
    if admin!(world, host, PutRoute, request.clone()).is_err() {
        admin!(world, host, PutRoute, v1::PutRouteRequest { create: false, ..request })?;
    }
    let connector = |name: &str, port: u16, ranges: &[&str]| v1::Connector {
        name: name.to_owned(),
        bindings: list(&[&format!("0.0.0.0:{port}")]),
        remote_ip_ranges: list(ranges),
        permission_groups: list(&["anonymous_users"]),
        ..Default::default()
    };
    let relays = Connector::ALL.map(|one| {
        let withdrawn = if one == Connector::Withdrawn { world.plan.count(Kind::Withdraw).min(250) } else { 0 };
        let devices = [OUTSIDE, FLOODER].into_iter().chain((0..withdrawn).map(withdrawn_device));
        let values = devices.map(|ip| ip.to_string()).collect();
        v1::Connector {
            rights: list(&["anonymous:accept_any_recipient"]),
            shadow: Some(shadow_policy(one.name())),
            remote_ip_ranges: Some(v1::StringList { values }),
            ..connector(one.name(), one.port(), &[])
        }
    });
    let wider = connector(WIDER_CONNECTOR, Connector::Withdrawn.port(), &["10.0.0.0/8"]);
    for connector in relays.into_iter().chain([wider]) {
        let request = v1::PutConnectorRequest { connector: Some(connector), create: true, options: options() };
        if admin!(world, host, PutConnector, request.clone()).is_err() {
            admin!(world, host, PutConnector, v1::PutConnectorRequest { create: false, ..request })?;
        }
    }
    CONFIGURED.with_borrow_mut(|configured| configured.insert(identity.cluster_id));
    Ok(())
}

fn shadow_policy(connector: &str) -> String {
    if ["require", "off"].contains(&connector) { connector } else { "prefer" }.to_owned()
}

pub(crate) async fn change_connectors(world: &'static World, change: impl Fn(&mut v1::Connector)) -> Result<(), Error> {
    let host = member(world).await?;
    let mut connectors = Vec::new();
    for known in admin!(world, host, ListConnectors, v1::ListRequest::default())?.connectors {
        let mut connector = v1::Connector { name: known.name, ..Default::default() };
        change(&mut connector);
        connectors.push(connector);
    }
    // The wider range is enabled last and disabled first. Alone it refuses all devices as if their range were withdrawn.
    connectors.sort_by_key(|one| (one.name == WIDER_CONNECTOR) == (one.enabled == Some(true)));
    let put = |connector| {
        let request = v1::PutConnectorRequest { connector: Some(connector), create: false, options: options() };
        v1::ConfigurationChange { change: Some(v1::configuration_change::Change::PutConnector(request)) }
    };
    let changes = connectors.into_iter().map(put).collect();
    let request =
        v1::ChangeConfigurationRequest { changes, share_revisions: world.plan.seed % 8 < 4, ..Default::default() };
    let results = admin!(world, host, ChangeConfiguration, request)?.results;
    let changed: Vec<_> = results.into_iter().filter_map(|one| one.write).filter(|write| write.changed).collect();
    let is_shared = changed.windows(2).any(|pair| pair[0].revision == pair[1].revision);
    journal::count("changes of several connectors in one revision", u64::from(is_shared));
    Ok(())
}

pub(crate) async fn reset_connectors(world: &'static World) -> Result<(), Error> {
    let reset = |one: &mut v1::Connector| {
        (one.enabled, one.shadow, one.recipients_per_day) = (Some(true), Some(shadow_policy(&one.name)), Some(0));
    };
    let result = change_connectors(world, reset).await;
    world.needs_reset.set(result.is_err());
    result
}

/// Takes a machine out of whatever cluster it is in.
pub(crate) async fn leave(world: &'static World, host: &Host) -> Result<(), Error> {
    // On a disk that hangs, each round waits for the timeout of its call.
    let (before, until_ms) = (host.identity(), true_ms() + 180_000);
    for round in (0..60).take_while(|_| true_ms() < until_ms) {
        if !host.is_given_up.get() {
            host.start();
        }
        sleep(if round == 0 { 300 } else { 1_000 }).await;
        match local!(world, host, local_status, v1::LocalStatusRequest {}) {
            // With `[join]` it may have joined again already.
            Ok(_) if world.plan.has_secret && host.identity().is_some_and(|now| Some(now) != before) => return Ok(()),
            Ok(status) if status.state == "uninitialised" && host.identity().is_none() => {
                return Ok(());
            }
            // It has joined and could not start, so `node add` would advise a restart.
            Ok(status) if status.state == "uninitialised" && round == 30 => host.crash(),
            Ok(_) => drop(local!(world, host, leave_cluster, v1::LeaveClusterRequest { force: true })),
            Err(error) if host.error.borrow().is_some() || host.is_given_up.get() => return Err(error),
            Err(_) => {}
        }
    }
    Err(format!("{} does not leave", host.name))
}

/// Makes a machine a new member, in place of the member with its name if there is one.
pub(crate) async fn join(world: &'static World, host: &Host) -> Result<(), Error> {
    checks::rights::forget(host.number);
    if world.plan.has_secret {
        return super::forming::join(world, host).await;
    }
    leave(world, host).await?;
    add(world, host).await
}

/// Adds an empty node with a token.
pub(super) async fn add(world: &'static World, host: &Host) -> Result<(), Error> {
    let (member, status) = status(world).await?;
    let request = v1::CreateJoinTokenRequest { role: "voter".to_owned(), ttl_secs: 86_400, uses: 1, options: None };
    let token = admin!(world, member, CreateJoinToken, request)?.token;
    let replaces = status.members.into_iter().map(|one| one.name).find(|name| *name == host.name).unwrap_or_default();
    local!(world, host, join_cluster, v1::JoinClusterRequest { token, replaces, ..Default::default() }).map(drop)
}

pub(crate) fn recover(host: &Host) {
    host.offline("recover", |config| app::recover(config, Some(&host.name)));
    host.start();
}
