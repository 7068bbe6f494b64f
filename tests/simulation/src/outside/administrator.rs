//! The administrator's commands. They reach the admin service on the local socket of a node, as `sudo posthousectl`
//! does.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use posthouse_node::app;
use posthouse_proto::v1;
use posthouse_simulated_machine::net::{TcpStream, UnixListener};
use posthouse_simulated_machine::true_ms;
use tonic::transport::{Channel, Endpoint};
use tonic::{Response, Status};

use super::{Connector, OUTSIDE, next_hop};
use crate::faults::Kind;
use crate::host::Host;
use crate::world::{World, sleep};
use crate::{checks, journal};

/// Made before the last node joins.
pub(crate) const BACKUP: &str = "cluster.backup";
pub(crate) const PASSPHRASE: &str = "a passphrase of the simulation";

pub(crate) type Error = String;

thread_local! {
    /// The machine that is asked first, so that the administrator stays with one cluster.
    static FIRST: Cell<usize> = const { Cell::new(0) };
}

macro_rules! admin {
    ($world:expr, $host:expr, $method:ident, $request:expr) => {{
        let request = $request;
        $crate::outside::administrator::call($world, $host, stringify!($method), move |channel| async move {
            posthouse_proto::v1::admin_client::AdminClient::new(channel).$method(request).await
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
    let is_question = method.contains("status") || method.contains("list");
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

/// From now on this machine's cluster is the one that counts.
pub(crate) fn lead_from(host: &Host) {
    FIRST.set(host.number);
}

/// A node that knows a leader, and the status that it gives.
pub(crate) async fn status(world: &'static World) -> Result<(&'static Host, v1::ClusterStatusReply), Error> {
    let nodes = world.nodes().iter().cycle().skip(FIRST.get()).take(world.plan.nodes);
    for host in nodes.filter(|host| host.is_running() && !host.is_given_up.get()) {
        if let Ok(status) = admin!(world, host, cluster_status, v1::ClusterStatusRequest::default())
            && status.leader.is_some()
            && status.mail_risks.iter().all(|risk| risk.kind != "no_quorum")
        {
            checks::on_status(&status);
            return Ok((host, status));
        }
    }
    Err("no node has a leader".to_owned())
}

pub(crate) async fn member(world: &'static World) -> Result<&'static Host, Error> {
    Ok(status(world).await?.0)
}

pub(crate) async fn form_cluster(world: &'static World) -> Result<(), Error> {
    if world.plan.has_secret {
        return super::forming::form(world).await;
    }
    let first = &world.hosts[0];
    first.start();
    sleep(100).await;
    init(world, first).await?;
    let needs_backup = world.plan.faults.iter().any(|fault| fault.kind == Kind::Restore);
    for host in world.nodes() {
        if needs_backup && host.number + 1 == world.plan.nodes {
            let backup =
                admin!(world, first, create_backup, v1::CreateBackupRequest { passphrase: PASSPHRASE.to_owned() })?;
            std::fs::write(BACKUP, backup.file).map_err(|error| error.to_string())?;
        }
        if host.number > 0 {
            join(world, host).await?;
        }
    }
    sleep(1_000).await;
    // In the other runs, faults meet copies that have not followed the new nodes yet.
    if world.plan.seed % 4 < 2 { until_ring(world).await } else { Ok(()) }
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

pub(super) async fn configure(world: &'static World, host: &Host) -> Result<(), Error> {
    if !world.plan.keeps_failed {
        let values = vec![v1::SettingValue { key: "keep_failed_hours".to_owned(), value: Some("0".to_owned()) }];
        admin!(world, host, set_settings, v1::SetSettingsRequest { values, options: options(), ..Default::default() })?;
    }
    let route = v1::Route {
        name: "all".to_owned(),
        address_spaces: list(&["*"]),
        smart_hosts: list(&[&format!("{OUTSIDE}:{}", next_hop::PORT)]),
        ..Default::default()
    };
    let request = v1::PutRouteRequest { route: Some(route), create: true, options: options(), ..Default::default() };
    admin!(world, host, put_route, request)?;
    let connector = |name: &str, port: u16, ranges: &[&str]| v1::Connector {
        name: name.to_owned(),
        bindings: list(&[&format!("0.0.0.0:{port}")]),
        remote_ip_ranges: list(ranges),
        permission_groups: list(&["anonymous_users"]),
        ..Default::default()
    };
    let relays = Connector::ALL.map(|one| v1::Connector {
        rights: list(&["anonymous:accept_any_recipient"]),
        shadow: Some(shadow_policy(one.name())),
        ..connector(one.name(), one.port(), &[&OUTSIDE.to_string(), "10.0.8.1"])
    });
    for connector in relays.into_iter().chain([connector("others", Connector::Withdrawn.port(), &["10.0.0.0/8"])]) {
        let request = v1::PutConnectorRequest { connector: Some(connector), create: true, options: options() };
        admin!(world, host, put_connector, request)?;
    }
    Ok(())
}

fn shadow_policy(connector: &str) -> String {
    if ["require", "off"].contains(&connector) { connector } else { "prefer" }.to_owned()
}

pub(crate) async fn change_connectors(world: &'static World, change: impl Fn(&mut v1::Connector)) -> Result<(), Error> {
    let host = member(world).await?;
    checks::connectors_may_differ();
    let mut changes = Vec::new();
    for known in admin!(world, host, list_connectors, v1::ListRequest::default())?.connectors {
        let mut connector = v1::Connector { name: known.name, ..Default::default() };
        change(&mut connector);
        let request = v1::PutConnectorRequest { connector: Some(connector), create: false, options: options() };
        changes.push(v1::ConfigurationChange { change: Some(v1::configuration_change::Change::PutConnector(request)) });
    }
    let request = v1::ChangeConfigurationRequest { changes, dry_run: false, share_revisions: world.plan.seed % 8 < 4 };
    let results = admin!(world, host, change_configuration, request)?.results;
    let changed: Vec<_> = results.into_iter().filter_map(|one| one.write).filter(|write| write.changed).collect();
    let is_shared = changed.windows(2).any(|pair| pair[0].revision == pair[1].revision);
    journal::count("changes of several connectors in one revision", u64::from(is_shared));
    Ok(())
}

pub(crate) async fn reset_connectors(world: &'static World) -> Result<(), Error> {
    change_connectors(world, |one| (one.enabled, one.shadow) = (Some(true), Some(shadow_policy(&one.name)))).await
}

/// Takes a machine out of whatever cluster it is in.
pub(crate) async fn leave(world: &'static World, host: &Host) -> Result<(), Error> {
    for round in 0..60 {
        if !host.is_given_up.get() {
            host.start();
        }
        sleep(if round == 0 { 300 } else { 1_000 }).await;
        match local!(world, host, local_status, v1::LocalStatusRequest {}) {
            Ok(status) if status.state == "uninitialised" && !host.dir().join("identity.json").exists() => {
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
    if world.plan.has_secret {
        return super::forming::allow(world, host).await;
    }
    leave(world, host).await?;
    let (member, status) = status(world).await?;
    let request = v1::CreateJoinTokenRequest { role: "voter".to_owned(), ttl_secs: 86_400, uses: 1, options: None };
    let token = admin!(world, member, create_join_token, request)?.token;
    let replaces = status.members.into_iter().map(|one| one.name).find(|name| *name == host.name).unwrap_or_default();
    checks::rights::forget(host.number);
    checks::places::on_join(host.number);
    local!(world, host, join_cluster, v1::JoinClusterRequest { token, replaces, ..Default::default() }).map(drop)
}

pub(crate) fn recover(host: &Host) {
    host.offline("recover", |config| app::recover(config, Some(&host.name)));
    host.start();
}
