//! Finds the device behind a connection. The peer's address decides whether a PROXY header is required: our fronts must
//! sign it, listed balancers must send a well-formed one, and all other peers must not send any.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use metrics::counter;
use posthouse_policy::state::StateView;
use posthouse_runtime::clock::{now_ms, uptime_ms};
use posthouse_runtime::system::TcpStream;
use posthouse_smtp::proxy_protocol::{
    Command, HEADER_BYTES_MAX, Header, Parsed, Replay, SignatureError, VerifiedFront, Version, parse, verify,
};
use tokio::io::AsyncReadExt;
use tokio::time::Instant;

use super::front_keys::is_front_address;
use super::metrics_names::PROXY_HEADERS;
use super::{ListenerInfo, Shared};

/// First bytes of a version 1 and a version 2 header.
const V1_START: &[u8] = b"PROXY ";
const V2_START: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";
/// How long a node that refuses connections waits for a front's header, to tell checks from devices.
const CHECK_HEADER_TIMEOUT: Duration = Duration::from_millis(200);

/// Whether a peer must send a PROXY header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ProxyHeaderPolicy {
    /// One of our fronts: a signed header is required.
    Signed,
    /// A load balancer listed in the node file: any well-formed header is required.
    Required,
    /// A device: a header is refused.
    Forbidden,
}

/// The device behind a connection, and how it got here.
#[derive(Debug)]
pub(super) struct PeerInfo {
    /// The device; [`unknown_client`] if the balancer does not know its address.
    pub(super) source: SocketAddr,
    /// The address that the device connected to.
    pub(super) dialled: IpAddr,
    /// The front or balancer that passed it on.
    pub(super) front: Option<String>,
    /// A health check by the front or balancer itself.
    pub(super) probe: bool,
    /// A health check that also logs in and begins a message.
    pub(super) deep: bool,
    /// Whether one of our fronts signed the header.
    pub(super) signed: bool,
    /// Identifies the session in logs, replies and message tracking.
    pub(super) session_id: String,
    /// Bytes that followed the header in the same read.
    pub(super) rest: Vec<u8>,
}

/// Looks up whether connections from `peer` need a PROXY header.
pub(super) fn policy_for(shared: &Shared, view: &StateView, peer: IpAddr) -> ProxyHeaderPolicy {
    if is_front_address(view, peer) {
        ProxyHeaderPolicy::Signed
    } else if shared.options.proxy.trusted.iter().any(|trusted| trusted.contains(peer)) {
        ProxyHeaderPolicy::Required
    } else {
        ProxyHeaderPolicy::Forbidden
    }
}

/// Reads the header that `peer` must send. `None` if the header is wrong. Then the caller closes the connection without
/// a reply. It was counted, and logged with the setting to change.
pub(super) async fn read_proxy_header(
    shared: &Shared,
    view: &StateView,
    tcp: &mut TcpStream,
    peer: SocketAddr,
    policy: ProxyHeaderPolicy,
    door: ListenerInfo,
) -> Option<PeerInfo> {
    if policy == ProxyHeaderPolicy::Forbidden {
        return Some(PeerInfo {
            source: peer,
            dialled: dialled(tcp, peer, door),
            front: None,
            probe: false,
            deep: false,
            signed: false,
            session_id: new_session_id(),
            rest: Vec::new(),
        });
    }
    let read = tokio::time::timeout(shared.options.proxy.header_timeout, read_header(tcp)).await;
    let (header, raw, rest) = match read {
        Ok(Ok(read)) => read,
        Ok(Err(Refused::Silent)) => return None,
        Ok(Err(Refused::Missing(cause))) => {
            refuse(shared, peer, "missing", &cause, must_send(policy));
            return None;
        }
        Err(_) => {
            refuse(
                shared,
                peer,
                "missing",
                "no PROXY header in time (proxy_protocol.header_timeout)",
                must_send(policy),
            );
            return None;
        }
    };
    let (version, command) = words(&header);
    let (front, deep) = if policy == ProxyHeaderPolicy::Signed {
        match verify_front(shared, view, &header, &raw, door.service_port) {
            Ok(verified) => (verified.front, verified.deep_probe),
            Err(Unverified { cause, fix }) => {
                refuse(shared, peer, "unsigned", &cause, fix);
                return None;
            }
        }
    } else {
        (peer.ip().to_string(), false)
    };
    counter!(PROXY_HEADERS, "version" => version, "command" => command, "result" => "ok").increment(1);
    let session_id = header
        .unique_id
        .as_deref()
        .filter(|_| policy == ProxyHeaderPolicy::Signed)
        .and_then(|id| std::str::from_utf8(id).ok())
        .filter(|id| id.len() == SESSION_ID_CHARS && id.bytes().all(|byte| byte.is_ascii_hexdigit()))
        .map_or_else(new_session_id, str::to_owned);
    let (probe, source, dialled) = match (header.source, header.destination) {
        (Some(source), Some(destination)) => (false, source, destination.ip().to_canonical()),
        _ if header.command == Command::Unknown => {
            let dialled = dialled(tcp, peer, door);
            (false, unknown_client(dialled), dialled)
        }
        _ => (true, peer, dialled(tcp, peer, door)),
    };
    let signed = policy == ProxyHeaderPolicy::Signed;
    Some(PeerInfo { source, dialled, front: Some(front), probe, deep, signed, session_id, rest })
}

/// Stands for a client whose address the balancer does not know. Such a client is a stranger: the balancer's own
/// address would give it the rights of that machine.
fn unknown_client(dialled: IpAddr) -> SocketAddr {
    let any: IpAddr = if dialled.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    SocketAddr::new(any, 0)
}

/// The local address of the connection. Only a wildcard socket needs a system call for it.
pub(super) fn dialled(tcp: &TcpStream, peer: SocketAddr, door: ListenerInfo) -> IpAddr {
    let asked = || tcp.local_addr().map_or_else(|_| peer.ip(), |local| local.ip());
    door.address.unwrap_or_else(asked).to_canonical()
}

/// Whether a connection from a front's address is a health check. Only for a node that refuses connections anyway,
/// because the header is not checked for replay.
pub(super) async fn is_check(shared: &Shared, view: &StateView, tcp: &mut TcpStream) -> bool {
    let read = tokio::time::timeout(CHECK_HEADER_TIMEOUT, read_header(tcp)).await;
    let Ok(Ok((header, raw, _))) = read else { return false };
    let keys = shared.front_keys.of(view);
    header.command == Command::Local
        && verify(&header, &raw, |id| keys.get(id).cloned(), &shared.options.node_name, now_ms()).is_ok()
}

/// Why the header of a front is refused, and what helps.
struct Unverified {
    cause: String,
    fix: &'static str,
}

impl From<String> for Unverified {
    fn from(cause: String) -> Self {
        Self { cause, fix: "a front joins with its own key: posthousectl cluster join-token create --role front" }
    }
}

/// Verifies a front's signature, time and service port, and refuses a replayed header.
fn verify_front(
    shared: &Shared,
    view: &StateView,
    header: &Header,
    raw: &[u8],
    service_port: u16,
) -> Result<VerifiedFront, Unverified> {
    let (keys, now_ms) = (shared.front_keys.of(view), now_ms());
    let verified = verify(header, raw, |id| keys.get(id).cloned(), &shared.options.node_name, now_ms);
    let verified = verified.map_err(|error| {
        match &error {
            SignatureError::UnknownKey(id) => shared.unknown_key.saw(header, id, view),
            SignatureError::Time { front, .. } => {
                shared.other_time.saw(front);
                let fix = "set the clocks of this node and of the front, and run NTP: timedatectl status";
                return Unverified { cause: error.to_string(), fix };
            }
            _ => {}
        }
        error.to_string().into()
    })?;
    if verified.service_port != service_port {
        return Err(
            format!("the header is for service {}, the socket for {service_port}", verified.service_port).into()
        );
    }
    shared.front_clocks.saw(&verified.key_id, verified.time_ms, now_ms);
    let is_from_before = shared.front_clocks.is_from_before(&verified.key_id, verified.time_ms, now_ms, uptime_ms());
    let mut replay = shared.replay.lock().unwrap_or_else(PoisonError::into_inner);
    match replay.check_and_insert(&verified.key_id, verified.nonce, verified.time_ms, now_ms) {
        Replay::Fresh if !is_from_before => Ok(verified),
        _ => Err("the header was seen before or is too old".to_owned().into()),
    }
}

/// The last header that a front signed with a key unknown to this node. The node's state is behind, so it reports
/// itself unready. The header is refused in any case.
#[derive(Default)]
pub(super) struct UnknownKey(Mutex<Option<(Instant, String)>>);

/// How long such a header makes the node unready. Fronts check twice a second.
const UNKNOWN_KEY_COUNTS: Duration = Duration::from_secs(2);

impl UnknownKey {
    fn saw(&self, header: &Header, id: &str, view: &StateView) {
        let claimed = header.signature.as_ref().map(|signature| signature.claimed_front()).unwrap_or_default();
        if view.state.fronts.contains_key(claimed) {
            let said = format!("front \"{claimed}\" signs with key {id}, which this node does not know yet");
            *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some((Instant::now(), said));
        }
    }

    /// Describes the problem for [`UNKNOWN_KEY_COUNTS`].
    pub(super) fn trouble(&self) -> Option<String> {
        let seen = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        seen.as_ref().filter(|(at, _)| at.elapsed() < UNKNOWN_KEY_COUNTS).map(|(_, said)| said.clone())
    }
}

/// The fronts whose headers were signed rightly, at a time too far from this node's.
#[derive(Default)]
pub(super) struct OtherTime(Mutex<BTreeMap<String, Instant>>);

/// How long such a header is reported.
const OTHER_TIME_COUNTS: Duration = Duration::from_secs(3);

impl OtherTime {
    fn saw(&self, front: &str) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(front.to_owned(), Instant::now());
    }

    pub(super) fn fronts(&self) -> Vec<String> {
        let mut seen = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        seen.retain(|_, at| at.elapsed() < OTHER_TIME_COUNTS);
        seen.keys().cloned().collect()
    }
}

enum Refused {
    /// The peer connected and left, as port checks do.
    Silent,
    /// Not a header.
    Missing(String),
}

async fn read_header(tcp: &mut TcpStream) -> Result<(Header, Vec<u8>, Vec<u8>), Refused> {
    let mut bytes = Vec::with_capacity(256);
    loop {
        match parse(&bytes) {
            Parsed::Header { header, consumed } => {
                let rest = bytes.split_off(consumed);
                return Ok((header, bytes, rest));
            }
            Parsed::Invalid(error) => return Err(Refused::Missing(error.to_string())),
            Parsed::Incomplete if bytes.len() >= 2 * HEADER_BYTES_MAX => {
                return Err(Refused::Missing("too long".to_owned()));
            }
            Parsed::Incomplete => {}
        }
        match tcp.read_buf(&mut bytes).await {
            Ok(0) if bytes.is_empty() => return Err(Refused::Silent),
            Ok(0) => return Err(Refused::Missing("the connection ended inside the header".to_owned())),
            Ok(_) => {}
            Err(_) => return Err(Refused::Silent),
        }
    }
}

/// The fix for a peer that does not send the header that it must send.
fn must_send(policy: ProxyHeaderPolicy) -> &'static str {
    match policy {
        ProxyHeaderPolicy::Signed => {
            "a front dials from this address; if devices or another program share it, give the front one of its own \
             (front.dial_from in the front file)"
        }
        ProxyHeaderPolicy::Required | ProxyHeaderPolicy::Forbidden => {
            "have the balancer send PROXY headers; mail of that machine itself (cron, alerts) must go to the address that \
             clients use, or to a node without the machine in proxy_protocol.trusted"
        }
    }
}

fn words(header: &Header) -> (&'static str, &'static str) {
    let version = match header.version {
        Version::V1 => "v1",
        Version::V2 => "v2",
    };
    let command = match header.command {
        Command::Proxy => "proxy",
        Command::Local => "local",
        Command::Unknown => "unknown",
    };
    (version, command)
}

/// Whether `bytes` begin with a PROXY header.
pub(super) fn is_header(bytes: &[u8]) -> bool {
    bytes.starts_with(V1_START) || bytes.starts_with(V2_START)
}

/// Counts and logs a PROXY header from a peer that must not send one.
pub(super) fn refuse_unlisted(shared: &Shared, peer: SocketAddr) {
    let fix = "if it is a load balancer, add it to proxy_protocol.trusted in the node file; if it is a front of this \
               cluster: posthousectl front list";
    refuse(shared, peer, "unlisted", "a PROXY header from an address that is not listed", fix);
}

fn refuse(shared: &Shared, peer: SocketAddr, result: &'static str, cause: &str, fix: &'static str) {
    counter!(PROXY_HEADERS, "version" => "none", "command" => "none", "result" => result).increment(1);
    if shared.log_throttle.is_due(peer.ip()) {
        tracing::warn!(peer = %peer, cause, fix, "connection closed: PROXY header");
    }
}

/// 64 random bits in hexadecimal. Fronts use the same form.
const SESSION_ID_CHARS: usize = 16;

pub(super) fn new_session_id() -> String {
    // The id is not secret, because each refusal contains it.
    format!("{:016X}", rand::random::<u64>())
}
