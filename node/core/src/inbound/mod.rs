//! Receives mail from devices: SMTP sockets, PROXY headers, and the loop that drives each `smtp::Session`. "Source"
//! means the device here, never the front. Policy is decided by `connector` on the newest state.

mod authenticate;
pub(crate) mod author;
mod driver;
mod front_clocks;
mod front_keys;
mod header;
mod intake;
mod leniencies;
mod listener;
mod mechanisms;
mod metrics_names;
mod opening;
mod policy;
mod prefixed;
mod recorder;
mod unfinished;
mod xclient;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use posthouse_policy::connector::{Principal, ReceiveConnector, Right, effective_rights};
use posthouse_policy::limits::QuotaAccount;
use posthouse_policy::route::SendConnector;
use posthouse_policy::state::{StateAge, StateView};
use posthouse_runtime::clock::uptime_ms;
use posthouse_runtime::shutdown::Scope;
use posthouse_runtime::system::TcpListener;
use posthouse_runtime::turns::{Passes, Turns};
use posthouse_smtp::mail::Reply;
use posthouse_smtp::proxy_protocol::ReplayWindow;
use posthouse_storage::spool::Spool;
use tokio::sync::{Semaphore, watch};

pub use front_keys::is_front_address;
pub use intake::Intake;
pub use metrics_names::describe;
pub use opening::configure;

use crate::config::{ProxyProtocolSection, SmtpSection, XclientSection};
use crate::counts::{Counts, Quotas};
use crate::directory::Directories;
use crate::pki::DataKey;
use crate::records::devices::Devices;
use crate::records::protocol_log::ProtocolLog;
use crate::records::refusals::Refusals;
use crate::records::sessions::Sessions;
use crate::records::usage::UsageTracker;
use crate::telemetry::LogThrottle;
use crate::tls::{DeviceTls, FailedHandshakes};
use authenticate::Authenticator;
use front_clocks::FrontClocks;
use front_keys::FrontKeys;
use header::ProxyHeaderPolicy;
use metrics_names::Counters;

/// Concurrent sessions of one node, at some tens of kilobytes each. It exceeds the sum of the limits of a fresh
/// cluster's three connectors, so that a flood on one connector does not block the others.
pub const SESSIONS_MAX: usize = 16_384;
/// Connections besides the sessions: checks by fronts, and clients that are refused.
const OTHER_CONNECTIONS_MAX: usize = 64;
/// Refused clients among these that are in a handshake of old TLS, which can take a minute.
const OLD_TLS_REFUSALS_MAX: usize = 8;

/// A state that a quorum confirmed within this time counts as the newest.
pub const STATE_FRESH: Duration = Duration::from_secs(5);

/// What the SMTP sockets need from the rest of the node.
pub struct InboundOptions {
    /// The newest state.
    pub view: watch::Receiver<Arc<StateView>>,
    /// Returns how long ago a quorum confirmed that state.
    pub state_age: Arc<dyn Fn() -> StateAge + Send + Sync>,
    pub spool: Spool,
    pub tls: Arc<DeviceTls>,
    /// Failed TLS handshakes, by device.
    pub failed_handshakes: Arc<FailedHandshakes>,
    /// Decrypts the fronts' signing keys.
    pub data_key: DataKey,
    /// This node's name. A front signs each PROXY header for one node.
    pub node_name: String,
    /// This node's name in banners and `Received` lines.
    pub fqdn: String,
    /// File that keeps the clock offsets of the fronts.
    pub front_clocks: PathBuf,
    /// Load balancers that are not our fronts.
    pub proxy: ProxyProtocolSection,
    /// SMTP proxies that may use `XCLIENT`.
    pub xclient: XclientSection,
    /// Whether this node accepts connections and messages.
    pub admission: watch::Receiver<Admission>,
    /// Number of open sessions.
    pub sessions: Arc<AtomicU64>,
    /// [`SESSIONS_MAX`], or less if the process may open too few files.
    pub sessions_max: usize,
    /// Open sessions, to list and to end them.
    pub open: Sessions,
    /// Records when ranges, connectors and credentials were last used.
    pub usages: UsageTracker,
    /// Sessions and messages of the whole cluster, for limits.
    pub counts: Counts,
    pub quotas: Quotas,
    pub directories: Directories,
    pub protocol_log: ProtocolLog,
    /// Keeps why clients were refused.
    pub refusals: Refusals,
    /// Counts the refusals for a reason of ours, and the transfers that never end.
    pub intake: Intake,
    /// The record of each client address.
    pub devices: Devices,
    pub find_next_hop_refusal: FindNextHopRefusal,
    pub find_size_refusal: FindSizeRefusal,
}

/// The reply to a message of this size, if the next hops of the route would refuse it.
pub type FindNextHopRefusal = Arc<dyn Fn(&SendConnector, u64) -> Option<Reply> + Send + Sync>;

/// The reply to a message of this size, which no route would take.
pub type FindSizeRefusal = Arc<dyn Fn(&StateView, u64) -> Option<Reply> + Send + Sync>;

/// Why this node refuses connections or messages.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Admission {
    /// Reason for refusing new connections; `None` if they are accepted.
    pub refusing: Option<String>,
    /// True if draining or stopping is the only reason.
    pub draining_only: bool,
    /// An administrator has drained the node.
    pub is_drained: bool,
    /// The node has just started or joined, and its state may lack the newest fronts.
    pub is_catching_up: bool,
    /// The resource that is short. Messages are refused with `452 4.3.1`.
    pub shortage: Option<String>,
    /// The clients that get this reply before all others, named as in [`QuotaAccount::client`], each with the cause.
    pub deferred: BTreeMap<String, String>,
}

impl Admission {
    /// Why the messages of this client are refused with `452 4.3.1`, if they are.
    #[must_use]
    pub fn shortage_for(&self, source: IpAddr, user: Option<&str>) -> Option<String> {
        if self.shortage.is_some() || self.deferred.is_empty() {
            return self.shortage.clone();
        }
        self.deferred.get(&QuotaAccount::client_of(source, user)).cloned()
    }
}

/// State that all connections share.
struct Shared {
    options: InboundOptions,
    authenticator: Authenticator,
    front_keys: FrontKeys,
    front_clocks: Arc<FrontClocks>,
    replay: Mutex<ReplayWindow>,
    /// One for each connection.
    permits: Arc<Semaphore>,
    /// One for each session.
    places: Semaphore,
    /// For sessions that receive large messages or expand long lists.
    turns: Turns,
    passes: Passes,
    log_throttle: LogThrottle,
    unknown_key: header::UnknownKey,
    other_time: header::OtherTime,
    refusal_handshakes: listener::RefusalHandshakeLimit,
    old_tls_refusals: Semaphore,
    counters: Counters,
}

impl Shared {
    /// Whether a quorum has confirmed the state within [`STATE_FRESH`].
    fn is_fresh(&self) -> bool {
        (self.options.state_age)().confirmed_ago <= STATE_FRESH
    }

    fn view(&self) -> Arc<StateView> {
        Arc::clone(&self.options.view.borrow())
    }

    fn refusing(&self) -> Option<String> {
        self.options.admission.borrow().refusing.clone()
    }

    /// Whether a draining node still serves connections from this peer. Other load balancers, unlike our fronts, do not
    /// try another node once they are connected.
    fn accepts_while_draining(&self, owed: ProxyHeaderPolicy) -> bool {
        owed == ProxyHeaderPolicy::Required && self.options.admission.borrow().draining_only
    }

    fn is_drained(&self) -> bool {
        self.options.admission.borrow().is_drained
    }

    fn shortage(&self) -> Option<String> {
        self.options.admission.borrow().shortage.clone()
    }
}

/// A bound socket that does not accept connections yet.
struct Bound {
    listener: TcpListener,
    address: SocketAddr,
    service_port: u16,
    implicit_tls: bool,
}

/// The socket that accepted a connection.
#[derive(Clone, Copy)]
struct ListenerInfo {
    /// The socket's address; `None` for a wildcard.
    address: Option<IpAddr>,
    service_port: u16,
    implicit_tls: bool,
}

/// The bound sockets of a node.
pub struct Sockets(Vec<Bound>);

impl Sockets {
    /// Their addresses. Delivery must never connect to them.
    #[must_use]
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.0.iter().map(|bound| bound.address).collect()
    }
}

/// The running sockets and sessions.
pub struct Inbound {
    accepting: Scope,
    sessions: Scope,
    shared: Arc<Shared>,
}

impl Inbound {
    /// Binds all SMTP sockets of the node file.
    ///
    /// # Errors
    /// The first address that cannot be bound, with the reason.
    pub fn bind(sections: &[SmtpSection]) -> Result<Sockets, (SocketAddr, std::io::Error)> {
        let bound = sections.iter().map(|section| {
            let listener = bind(section.listen).map_err(|error| (section.listen, error))?;
            let address = listener.local_addr().unwrap_or(section.listen);
            Ok(Bound { listener, address, service_port: section.service(), implicit_tls: section.is_implicit_tls() })
        });
        bound.collect::<Result<_, _>>().map(Sockets)
    }

    /// Starts to accept connections.
    #[must_use]
    pub fn start(sockets: Sockets, options: InboundOptions) -> Self {
        describe();
        let (accepting, sessions) = (Scope::new(), Scope::new());
        let front_clocks = Arc::new(FrontClocks::load(options.front_clocks.clone(), uptime_ms()));
        accepting.spawn_until_ended(Arc::clone(&front_clocks).keep());
        let shared = Arc::new(Shared {
            authenticator: Authenticator::new(),
            front_keys: FrontKeys::new(options.data_key.clone()),
            replay: Mutex::default(),
            front_clocks: Arc::clone(&front_clocks),
            permits: Arc::new(Semaphore::new(options.sessions_max + OTHER_CONNECTIONS_MAX)),
            places: Semaphore::new(options.sessions_max),
            turns: Turns::default(),
            passes: Passes::default(),
            log_throttle: LogThrottle::default(),
            unknown_key: header::UnknownKey::default(),
            other_time: header::OtherTime::default(),
            refusal_handshakes: listener::RefusalHandshakeLimit::default(),
            old_tls_refusals: Semaphore::new(OLD_TLS_REFUSALS_MAX),
            counters: Counters::new(),
            options,
        });
        for bound in sockets.0 {
            tracing::info!(
                address = %bound.address,
                service = bound.service_port,
                implicit_tls = bound.implicit_tls,
                "smtp socket is open"
            );
            accepting.spawn_until_ended(listener::run(Arc::clone(&shared), bound, sessions.clone()));
        }
        Self { accepting, sessions, shared }
    }

    /// Describes a front that signs with a key unknown to this node, if there is one.
    #[must_use]
    pub fn unknown_front_key(&self) -> Option<String> {
        self.shared.unknown_key.trouble()
    }

    /// The fronts that this node refuses, because their clocks and its own differ.
    #[must_use]
    pub fn fronts_with_other_time(&self) -> Vec<String> {
        self.shared.other_time.fronts()
    }

    /// Closes the sockets, ends sessions at their next command boundary, and waits for messages in transfer. Returns
    /// whether all ended before the deadline; the others are cut, and their messages were never acknowledged.
    pub async fn drain(&self, deadline: Duration) -> bool {
        self.accepting.end();
        self.accepting.join(deadline).await;
        self.sessions.end();
        self.sessions.join(deadline).await
    }
}

#[cfg(feature = "simulation")]
fn bind(address: SocketAddr) -> std::io::Result<TcpListener> {
    TcpListener::bind_now(address)
}

#[cfg(not(feature = "simulation"))]
fn bind(address: SocketAddr) -> std::io::Result<TcpListener> {
    use socket2::{Domain, Protocol, Socket, Type};
    /// Connections that the kernel queues before they are accepted.
    const BACKLOG: i32 = 1024;

    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    // A restarted node can bind its port while old connections are in TIME_WAIT.
    socket.set_reuse_address(true)?;
    if address.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    // Accepted connections inherit the option, which saves a system call for each. Mail works without it.
    let _ = socket.set_tcp_nodelay(true);
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    TcpListener::from_std(socket.into())
}

/// Delay of the reply to the `refusals`th refusal of a session. Unlike in Exchange, there is none for the first refusal
/// and for clients that may relay or have logged in.
fn tarpit(connector: &ReceiveConnector, refusals: u32, authenticated: bool) -> Duration {
    let relays = effective_rights(connector, Principal::Anonymous).contains(Right::AcceptAnyRecipient);
    if refusals <= 1 || authenticated || relays {
        return Duration::ZERO;
    }
    Duration::from_millis(connector.tarpit_interval_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tarpit_spares_first_refusal_and_relays() {
        let mut connector = ReceiveConnector::new("in");
        connector.tarpit_interval_ms = 5000;
        assert_eq!(tarpit(&connector, 1, false), Duration::ZERO);
        assert_eq!(tarpit(&connector, 2, false), Duration::from_secs(5));
        assert_eq!(tarpit(&connector, 2, true), Duration::ZERO);
        connector.permission_groups.insert(posthouse_policy::connector::PermissionGroup::AnonymousUsers);
        connector.rights.extend("anonymous:accept_any_recipient".parse::<posthouse_policy::connector::GrantedRight>());
        assert_eq!(tarpit(&connector, 9, false), Duration::ZERO);
    }
}
