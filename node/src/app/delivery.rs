//! Sets up outbound delivery from the cluster state, the keys and the node file.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use posthouse_core::config::NodeConfig;
use posthouse_core::pki::{DataKey, Identity};
use posthouse_core::queue::{DkimKeys, QueueHandle};
use posthouse_core::raft::RaftHandle;
use posthouse_core::shadow::Shadows;
use posthouse_core::tls::{self, DeviceTls, TlsError};
use posthouse_outbound::{
    ClusterAddresses, Deadlines, Dns, DnsSettings, FindCertificate, FindProxy, Learned, MxRules, NextHopHealth,
    Outbound, PolicySettings, Proxy, TlsConfigs, TlsPolicies, Tokens,
};
use posthouse_policy::route::{HttpProxy, SendConnector};
use posthouse_policy::state::{ClusterState, SecretName, StateView};
use posthouse_runtime::hosts::{self, Hosts};
use posthouse_runtime::shutdown::Scope;
use posthouse_runtime::tick::tick;
use posthouse_storage::spool::{RetentionLimits, Spool};
use tokio::sync::watch;
use tokio::time::Instant;

use super::AppError;
use super::refresh_tokens::ClusterRefreshTokens;

/// How recently a quorum must have confirmed the state; the same limit as for sessions.
const STATE_FRESH: Duration = Duration::from_secs(5);
const STATE_INTERVAL: Duration = Duration::from_millis(50);
/// How long delivery waits for a leader. A working cluster elects one within five seconds (the node file is checked for
/// that). Without a leader mail is delivered anyway.
const LEADER_PATIENCE: Duration = Duration::from_secs(6);
/// How long delivery waits if there is a leader: this node may have a long log or a snapshot to read. Also the longest
/// wait for the answers whether it was removed.
const NEWS_PATIENCE: Duration = Duration::from_secs(60);
/// How often the host names of nodes and fronts are looked up.
const OWN_HOSTS_INTERVAL: Duration = Duration::from_secs(60);
/// How often the name servers are checked for DNSSEC.
const NAME_SERVERS_INTERVAL: Duration = Duration::from_secs(60);
/// The port of mail between servers (RFC 5321 §2.3.4). Fronts accept mail there, whatever ports nodes use.
const SMTP_PORT: u16 = 25;

/// Addresses of nodes and fronts that are configured by name.
type OwnHosts = BTreeMap<String, Vec<IpAddr>>;

/// Creates outbound delivery for a node that accepts mail on `own`.
pub(super) fn outbound(
    config: &NodeConfig,
    identity: &Identity,
    fqdn: String,
    own: Vec<SocketAddr>,
    raft: &RaftHandle,
    data_key: DataKey,
    scope: &Scope,
) -> Result<Outbound, AppError> {
    let view = raft.view();
    let (found, hosts) = watch::channel(OwnHosts::default());
    scope.spawn_until_ended(find_own_hosts(view.clone(), found));
    let dns = dns(config)?;
    scope.spawn_until_ended(dns.clone().follow_machine());
    let find_certificate = find_certificate(view.clone(), DeviceTls::new(data_key.clone()));
    let policies = tls_policies(config, view.clone())?;
    let find_proxy = find_proxy(view.clone(), data_key.clone());
    let refresh_tokens = ClusterRefreshTokens { raft: raft.clone(), data_key: data_key.clone(), scope: scope.child() };
    let open_secret = Arc::new(move |route: &SendConnector| {
        let Some(auth) = &route.auth else { return Err(format!("route {} has no credential", route.name)) };
        let opened = data_key.open(&SecretName::RoutePassword { route: &route.name }.context(), &auth.sealed_password);
        let opened = opened.map_err(|error| format!("the login of route {}: {error}", route.name))?;
        String::from_utf8(opened).map_err(|_| format!("the login of route {} is not text", route.name))
    });
    Ok(Outbound {
        send_log: Default::default(),
        fqdn,
        own,
        cluster: Arc::new(move || cluster_addresses(&view.borrow().state, &hosts.borrow())),
        open_secret,
        tokens: Tokens::new(Arc::new(refresh_tokens)),
        find_certificate,
        find_proxy,
        tls: tls_configs(identity)?,
        policies,
        dns,
        mx: MxRules::default(),
        health: NextHopHealth::default(),
        learned: Learned::default(),
        deadlines: Deadlines::default(),
    })
}

fn tls_configs(identity: &Identity) -> Result<TlsConfigs, AppError> {
    let (roots, (_, _, own)) = (tls::next_hop_roots(identity)?, identity.tls_parts().map_err(TlsError::from)?);
    let lacks_authorities = roots.len() <= own.len();
    let mut configs = TlsConfigs::new(tls::opportunistic_client_config().map_err(TlsError::from)?, roots);
    configs.lacks_authorities = lacks_authorities;
    Ok(configs)
}

/// Finds the client certificate of a route in the newest state, so that a renewed one is used from the next connection
/// on.
fn find_certificate(views: watch::Receiver<Arc<StateView>>, certificates: DeviceTls) -> FindCertificate {
    Arc::new(move |route: &SendConnector| {
        let Some(name) = route.tls_certificate_name.as_deref() else { return Ok(None) };
        let view = Arc::clone(&views.borrow());
        match certificates.client_key(&view, name) {
            Ok(Some(key)) => Ok(Some(key)),
            Ok(None) => Err(format!("the cluster has no certificate {name}")),
            Err(error) => Err(error.to_string()),
        }
    })
}

fn find_proxy(views: watch::Receiver<Arc<StateView>>, data_key: DataKey) -> FindProxy {
    Arc::new(move |host| {
        let settings = Arc::clone(&views.borrow().state.settings);
        let Some(HttpProxy { address, user }) = settings.https_proxy.clone().filter(|_| !settings.bypasses_proxy(host))
        else {
            return Ok(None);
        };
        if settings.sealed_proxy_password.is_empty() {
            return Ok(Some(Proxy { address, login: None }));
        }
        let opened = data_key.open(&SecretName::ProxyPassword {}.context(), &settings.sealed_proxy_password);
        let password = opened.map_err(|error| format!("the password of https_proxy: {error}"))?;
        Ok(Some(Proxy { address, login: Some((user, String::from_utf8_lossy(&password).into_owned())) }))
    })
}

/// Lets mail go on at once when an administrator has corrected the proxy.
pub(super) async fn follow_proxy(outbound: Arc<Outbound>, mut views: watch::Receiver<Arc<StateView>>) {
    let proxy_of = |view: &StateView| {
        (
            view.state.settings.https_proxy.clone(),
            view.state.settings.no_proxy.clone(),
            view.state.settings.sealed_proxy_password.clone(),
        )
    };
    let mut known = proxy_of(&views.borrow_and_update());
    while views.changed().await.is_ok() {
        let newest = proxy_of(&views.borrow_and_update());
        if newest != known {
            outbound.proxy_changed();
            known = newest;
        }
    }
}

/// While a route uses DANE, finds out whether the name servers allow that, for `posthousectl status`.
pub(super) async fn check_name_servers(outbound: Arc<Outbound>, mut views: watch::Receiver<Arc<StateView>>) {
    while views
        .wait_for(|view| view.state.routes.values().any(|found| found.value.uses_dane(view.state.settings.dane)))
        .await
        .is_ok()
    {
        outbound.check_name_servers().await;
        tokio::time::sleep(NAME_SERVERS_INTERVAL).await;
    }
}

/// The keys that sign messages.
pub(super) fn dkim_keys(data_key: DataKey) -> DkimKeys {
    DkimKeys::new(Arc::new(move |domain, key| {
        let opened = data_key.open(&SecretName::DkimKey { domain, selector: &key.selector }.context(), &key.sealed_key);
        opened.map_err(|error| error.to_string())
    }))
}

/// How often a removed node is noticed.
const REMOVAL_INTERVAL: Duration = Duration::from_millis(500);
/// How long running deliveries may go on after that.
const REMOVAL_PATIENCE: Duration = Duration::from_secs(30);

/// Starts delivery once the routes and rules are current. Otherwise a node that was away could send its queue by
/// outdated routes. Ends it when the cluster removes this node. Without a quorum it first waits for the answers whether
/// it was removed; `has_asked` tells that for the addresses of `[join]`.
pub(super) async fn deliver_while_member(
    raft: RaftHandle,
    shadows: Shadows,
    queue: QueueHandle,
    has_asked: Arc<AtomicBool>,
) {
    let began = Instant::now();
    while raft.state_age().confirmed_ago > STATE_FRESH {
        // In this order, because the flags are set after a removal is noted.
        let has_answers = raft.has_searched() && has_asked.load(Ordering::SeqCst);
        let status = raft.status();
        if status.is_removed {
            break;
        }
        let patience = if status.has_quorum_recently || !has_answers { NEWS_PATIENCE } else { LEADER_PATIENCE };
        if began.elapsed() >= patience {
            tracing::warn!(waited = ?patience, "no quorum confirms this node's routes and rules: it delivers by those it has");
            break;
        }
        tokio::time::sleep(STATE_INTERVAL).await;
    }
    // Another node may have taken messages over while this one was down.
    while !shadows.has_given_up() {
        tokio::time::sleep(STATE_INTERVAL).await;
    }
    if !raft.status().is_removed {
        queue.begin_attempts();
    }
    while !raft.status().is_removed {
        tick(REMOVAL_INTERVAL).await;
    }
    queue.stop_new_attempts(REMOVAL_PATIENCE).await;
}

/// Applies the cluster's settings for how long delivered messages are stored.
pub(super) async fn keep_sent(mut views: watch::Receiver<Arc<StateView>>, spool: Spool) {
    let mut known = RetentionLimits::default();
    loop {
        let settings = Arc::clone(&views.borrow_and_update().state.settings);
        let age = Duration::from_secs(settings.keep_sent_hours.saturating_mul(3600));
        let wanted = RetentionLimits { age, bytes: settings.keep_sent_mib.saturating_mul(1 << 20) };
        if wanted != known {
            spool.tracking().set_retention(wanted);
            known = wanted;
        }
        if views.changed().await.is_err() {
            return;
        }
    }
}

/// What recipients' domains publish about TLS, as far as the cluster's settings follow it.
fn tls_policies(config: &NodeConfig, views: watch::Receiver<Arc<StateView>>) -> Result<TlsPolicies, AppError> {
    let find_settings = Arc::new(move || {
        let settings = Arc::clone(&views.borrow().state.settings);
        PolicySettings { dane: settings.dane, reports: settings.tls_report_sender.is_some() }
    });
    let (directory, anchors) = (config.node.data_dir.as_path(), config.dns.trust_anchor_file.as_deref());
    TlsPolicies::open(Some(directory), anchors, find_settings).map_err(|why| AppError::Dns { why })
}

fn dns(config: &NodeConfig) -> Result<Dns, AppError> {
    let section = &config.dns;
    let settings =
        DnsSettings { servers: section.servers.clone(), timeout: section.timeout, attempts: section.attempts };
    Dns::new(&settings).map_err(|why| AppError::Dns { why })
}

/// Looks up nodes and fronts that are configured by name, so that a next hop with another name and the same address is
/// recognised as this cluster.
async fn find_own_hosts(mut views: watch::Receiver<Arc<StateView>>, found: watch::Sender<OwnHosts>) {
    loop {
        let hosts: BTreeSet<String> =
            own_hosts(&views.borrow_and_update().state).into_iter().map(|own| own.0).collect();
        for host in hosts.into_iter().filter(|host| host.parse::<IpAddr>().is_err()) {
            // By the machine's resolver, as connections between members. After a failure the previous addresses stay.
            if let Ok(addresses) = Hosts::system().addresses(&host).await {
                found.send_modify(|found| drop(found.insert(host, addresses)));
            }
        }
        if let Ok(Err(_)) = tokio::time::timeout(OWN_HOSTS_INTERVAL, views.changed()).await {
            return;
        }
    }
}

/// Hosts of nodes with their ports. Hosts of fronts and virtual addresses have no port, because they accept mail on the
/// ports of all services.
fn own_hosts(state: &ClusterState) -> BTreeSet<(String, Option<u16>)> {
    let mut hosts = BTreeSet::new();
    for member in state.members.values().map(|member| &member.value) {
        let dialled = member.services.iter().map(|service| &service.address).chain([&member.rpc_address]);
        hosts.extend(dialled.filter_map(|address| host_and_port(address)).map(|(host, port)| (host, Some(port))));
    }
    for front in state.fronts.values().map(|front| &front.value) {
        hosts.extend(front.source_addresses.iter().map(|address| (address.to_string(), None)));
        hosts.extend(host_and_port(&front.http_address).map(|(host, _)| (host, None)));
    }
    hosts.extend(state.settings.virtual_ips().iter().map(|address| (address.to_string(), None)));
    hosts
}

/// Addresses at which a message would return to this cluster. `found` has the addresses of hosts that are configured by
/// name.
fn cluster_addresses(state: &ClusterState, found: &OwnHosts) -> ClusterAddresses {
    let mut places = ClusterAddresses::default();
    places.names.extend(state.own_names().map(str::to_ascii_lowercase));
    let services = state.members.values().flat_map(|member| &member.value.services);
    let ports: BTreeSet<u16> = services.map(|service| service.port).chain([SMTP_PORT]).collect();
    for (host, port) in own_hosts(state) {
        let addresses = match host.parse::<IpAddr>() {
            Ok(address) => vec![address],
            Err(_) => found.get(&host).cloned().unwrap_or_default(),
        };
        // A front's loopback address is on another machine, or is shared with other mail servers on this one.
        let says_something = |address: &IpAddr| port.is_some() || !(address.is_loopback() || address.is_unspecified());
        for address in addresses.iter().map(IpAddr::to_canonical).filter(says_something) {
            let ports = port.map_or_else(|| ports.clone(), |port| BTreeSet::from([port]));
            places.sockets.extend(ports.into_iter().map(|port| SocketAddr::new(address, port)));
        }
        if host.parse::<IpAddr>().is_err() {
            places.names.insert(host);
        }
    }
    places
}

fn host_and_port(address: &str) -> Option<(String, u16)> {
    hosts::host_and_port(address).map(|(host, port)| (host.to_ascii_lowercase(), port))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use posthouse_policy::connector::ReceiveConnector;
    use posthouse_policy::state::{FrontMember, Member, MemberRole, MemberService, MemberState, Settings, Versioned};

    use super::*;

    fn member(id: u64, host: &str) -> Member {
        let service = |port, dialled| MemberService { port, address: format!("{host}:{dialled}"), implicit_tls: false };
        Member {
            id,
            name: format!("n{id}"),
            rpc_address: format!("{host}:7100"),
            services: vec![service(25, 2525), service(587, 2587)],
            role: MemberRole::Voter,
            state: MemberState::Active,
            version: String::new(),
            http_address: String::new(),
            joined_at_ms: 0,
            weight: 1,
            fqdn: format!("N{id}.relay.example"),
            balancers: vec![],
            public_keys: vec![],
            labels: BTreeMap::new(),
        }
    }

    fn one<K, V>(key: K, value: V) -> (K, Versioned<V>) {
        (key, Versioned { revision: 1, value })
    }

    #[test]
    fn every_place_where_the_cluster_takes_mail_is_its_own() {
        let front = FrontMember {
            name: "front1".to_owned(),
            source_addresses: vec!["10.20.0.21".parse().unwrap()],
            keys: vec![],
            signs_with: String::new(),
            state: MemberState::Active,
            http_address: "127.0.0.1:9190".to_owned(),
            joined_at_ms: 0,
            public_keys: vec![],
        };
        let mut connector = ReceiveConnector::default_receive();
        connector.fqdn = Some("Mail.corp.example".to_owned());
        let virtual_addresses = vec!["10.20.0.25".parse().unwrap(), "fd00::25".parse().unwrap()];
        let state = ClusterState {
            members: Arc::new([one(1, member(1, "10.20.0.1")), one(2, member(2, "n2.lan"))].into()),
            fronts: Arc::new([one("front1".to_owned(), front)].into()),
            connectors: Arc::new([one("default".to_owned(), Arc::new(connector))].into()),
            settings: Arc::new(Settings { virtual_addresses, ..Settings::default() }),
            ..ClusterState::default()
        };
        let found = OwnHosts::from([("n2.lan".to_owned(), vec!["10.20.0.2".parse().unwrap()])]);
        let places = cluster_addresses(&state, &found);
        let names: Vec<&str> = places.names.iter().map(String::as_str).collect();
        assert_eq!(names, ["mail.corp.example", "n1.relay.example", "n2.lan", "n2.relay.example"]);
        let sockets: Vec<String> = places.sockets.iter().map(ToString::to_string).collect();
        assert_eq!(
            sockets,
            [
                // Nodes only on their own ports, because other ports of the machine may belong to other mail servers.
                "10.20.0.1:2525",
                "10.20.0.1:2587",
                "10.20.0.1:7100",
                "10.20.0.2:2525",
                "10.20.0.2:2587",
                "10.20.0.2:7100",
                "10.20.0.21:25",
                "10.20.0.21:587",
                "10.20.0.25:25",
                "10.20.0.25:587",
                "[fd00::25]:25",
                "[fd00::25]:587",
            ]
        );
    }
}
