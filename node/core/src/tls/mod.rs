//! TLS configurations: between members (mutual, verified against the cluster's authority), for joining (the authority
//! is recognised by its hash), and for devices (certificates from the cluster state). TLS 1.2 and 1.3 only,
//! except in `old`, with aws-lc as the only provider.

mod client_certificate;
mod client_hello;
mod device;
mod end_point;
mod expiry;
mod failure;
mod handshake_facts;
mod handshakes;
mod issue;
mod old;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock};
use std::time::Duration;

use hyper_util::rt::TokioIo;
use posthouse_runtime::certificate_rule::{CertificateRule, ServerChain, client_config, provider};
use posthouse_runtime::client_tls::certificate_probe_config;
use posthouse_runtime::hosts;
use posthouse_runtime::system::TcpStream;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::WebPkiClientVerifier;
use rustls::{CipherSuite, ClientConfig, RootCertStore, ServerConfig};
use tokio_rustls::TlsConnector;
use tonic::transport::{Channel, Endpoint};

pub use client_certificate::{
    distrust as distrust_client_certificate, judge as judge_client_certificate, roots as client_authorities,
};
pub use client_hello::{HELLO_BYTES_MAX, Hello, OfferedVersion};
pub use device::{DeviceTls, Wanted, certificate_without_sni, certified_key};
pub use end_point::server_end_point;
pub use expiry::{Expiry, describe_metrics, publish_expiry};
pub use failure::{FailureCause, HandshakeFailure, describe_failure};
pub use handshake_facts::{HandshakeFacts, with_handshake_facts};
pub use handshakes::{FailedHandshake, FailedHandshakes};
pub use issue::issue_certificate;
pub use old::{Agreed, OldTlsServer, OldTlsStream};

pub use posthouse_runtime::client_tls::{any_name, check_validity, opportunistic_client_config};

use crate::pki::{Identity, MEMBER_DNS_NAME, PkiError, member_dns_name, public_key_sha256, sha256_hex};

/// Why a TLS configuration cannot be created. Retrying does not help.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("tls: {0}")]
    Rustls(#[from] rustls::Error),
    /// A certificate or key cannot be read.
    #[error(transparent)]
    Pki(#[from] PkiError),
    /// The verifier could not be built.
    #[error("tls verifier: {0}")]
    Verifier(String),
    /// The library for old TLS refuses a certificate or key.
    #[error("old TLS: {0}")]
    Old(&'static str),
    /// They are of different pairs.
    #[error("the private key does not belong to the certificate")]
    KeyMismatch,
    /// An encrypted private key cannot be decrypted.
    #[error("certificate \"{0}\": its private key cannot be opened")]
    Sealed(String),
}

/// Makes aws-lc-rs the process's crypto provider. Call it first in `main`; further calls have no effect.
pub fn install_provider() {
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
}

fn roots(authorities: Vec<CertificateDer<'static>>) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    for authority in authorities {
        roots.add(authority)?;
    }
    Ok(roots)
}

/// Server configuration of a member's RPC port. Client certificates are verified against our authority, but optional,
/// because a joining machine has none yet. Each service decides who may call it.
///
/// # Errors
/// When the identity cannot be used.
pub fn member_server_config(identity: &Identity) -> Result<Arc<ServerConfig>, TlsError> {
    let (chain, key, ca) = identity.tls_parts()?;
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots(ca)?), provider())
        .allow_unauthenticated()
        .build()
        .map_err(|error| TlsError::Verifier(error.to_string()))?;
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(verifier)
        .with_single_cert(chain, key)?;
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(Arc::new(config))
}

/// Server configuration of the cluster port while a node is in no cluster. Its certificate proves nothing.
///
/// # Errors
/// When no key can be made.
pub fn waiting_server_config() -> Result<Arc<ServerConfig>, TlsError> {
    let made = rcgen::generate_simple_self_signed([MEMBER_DNS_NAME.to_owned()]);
    let made = made.map_err(|error| rustls::Error::General(error.to_string()))?;
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(vec![made.cert.der().clone()], made.signing_key.into())?;
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(Arc::new(config))
}

/// Client configuration between members: presents our certificate and trusts only our authority.
fn member_client_config(identity: &Identity) -> Result<Arc<ClientConfig>, TlsError> {
    let (chain, key, ca) = identity.tls_parts()?;
    // Every second copy is encrypted, and AES-128 has ten rounds instead of fourteen.
    let mut ciphers = Arc::unwrap_or_clone(provider());
    ciphers.cipher_suites.sort_by_key(|one| one.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
    let mut config = ClientConfig::builder_with_provider(Arc::new(ciphers))
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots(ca)?)
        .with_client_auth_cert(chain, key)?;
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(Arc::new(config))
}

/// Time limit for connecting to a member.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// HTTP/2 keepalive between members. A connection to a partitioned peer never fails by itself and must be detected
/// before it delays an election.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_millis(500);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_millis(1000);
/// The same on a channel for large streams. Its ping can wait behind 1 MiB, which takes eight round trips in TCP's slow
/// start: 1.2 s to a node at 150 ms.
const STREAM_KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(2);
/// Bytes that the kernel takes beyond what the link carries. Pings and other calls wait behind these bytes, and without
/// the limit behind several megabytes of a snapshot or of copies.
#[cfg(not(feature = "simulation"))]
const UNSENT_BYTES_MAX: u32 = 512 << 10;
/// Bytes of one write to a member: a chunk of a message with its framing.
const WRITE_BYTES_MAX: usize = 272 << 10;

/// Creates gRPC channels to members.
#[derive(Clone)]
pub struct Dialer {
    current: Arc<RwLock<Current>>,
    /// One channel per address and name. Channels reconnect by themselves.
    channels: Arc<Mutex<BTreeMap<(String, String), Channel>>>,
    check_key: Arc<OnceLock<CheckKey>>,
}

/// What new connections use. It is replaced when the identity is renewed; open connections continue.
struct Current {
    config: Arc<ClientConfig>,
    /// See [`Identity::trust`].
    trust: String,
}

/// Whether a public key (SHA-256 in hexadecimal) belongs to the member with this name.
type CheckKey = Box<dyn Fn(&str, &str) -> bool + Send + Sync>;

impl posthouse_front::Dial for Dialer {
    fn channel(&self, address: &str, node: &str) -> Channel {
        Self::channel(self, address, node)
    }

    fn trust(&self) -> String {
        Self::trust(self)
    }
}

impl std::fmt::Debug for Dialer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Dialer")
    }
}

/// More channels than members can use. The map is emptied when it reaches this size.
const CHANNELS_MAX: usize = 256;

impl Dialer {
    /// Creates a dialer that presents `identity`.
    ///
    /// # Errors
    /// When the identity cannot be used.
    pub fn new(identity: &Identity) -> Result<Self, TlsError> {
        let current = Current { config: member_client_config(identity)?, trust: identity.trust() };
        Ok(Self { current: Arc::new(RwLock::new(current)), channels: Arc::default(), check_key: Arc::default() })
    }

    /// Presents a renewed identity in new connections.
    ///
    /// # Errors
    /// When the identity cannot be used; the one before stays.
    pub fn renew(&self, identity: &Identity) -> Result<(), TlsError> {
        let next = Current { config: member_client_config(identity)?, trust: identity.trust() };
        *self.current.write().unwrap_or_else(PoisonError::into_inner) = next;
        // New channels present it at once, others when they reconnect.
        self.channels.lock().unwrap_or_else(PoisonError::into_inner).clear();
        Ok(())
    }

    /// Identifies the CAs that this machine trusts.
    #[must_use]
    pub fn trust(&self) -> String {
        self.current.read().unwrap_or_else(PoisonError::into_inner).trust.clone()
    }

    /// From now on, a member must also have a key that `check` accepts. Names can be used again: without this, a
    /// removed machine could answer for its replacement.
    pub fn check_keys(&self, check: impl Fn(&str, &str) -> bool + Send + Sync + 'static) {
        let _ = self.check_key.set(Box::new(check));
    }

    /// A channel to the member `node` at `address` (`host:port`), or to any member if the name is empty. It connects on
    /// first use and reconnects when needed. The certificate must have the member's name.
    #[must_use]
    pub fn channel(&self, address: &str, node: &str) -> Channel {
        let mut channels = self.channels.lock().unwrap_or_else(PoisonError::into_inner);
        if channels.len() >= CHANNELS_MAX {
            channels.clear();
        }
        let key = (address.to_owned(), node.to_owned());
        channels.entry(key).or_insert_with(|| self.new_channel(address, node, KEEP_ALIVE_TIMEOUT)).clone()
    }

    /// A channel that nothing else uses, for large streams that may be read slowly: streams of one connection share its
    /// window (RFC 9113 §5.2), and traffic between members must not wait for a reader.
    #[must_use]
    pub fn own_channel(&self, address: &str, node: &str) -> Channel {
        self.new_channel(address, node, STREAM_KEEP_ALIVE_TIMEOUT)
    }

    fn new_channel(&self, address: &str, node: &str, ping_timeout: Duration) -> Channel {
        let current = Arc::clone(&self.current);
        let config = move || Arc::clone(&current.read().unwrap_or_else(PoisonError::into_inner).config);
        if node.is_empty() {
            return channel(config, address.to_owned(), MEMBER_DNS_NAME.to_owned(), ping_timeout, |_| Ok(()));
        }
        let (check_key, node) = (Arc::clone(&self.check_key), node.to_owned());
        let name = member_dns_name(&node);
        channel(config, address.to_owned(), name, ping_timeout, move |certificate| match check_key.get() {
            Some(check) if !check(&node, &public_key_sha256(certificate)) => Err(std::io::Error::other(format!(
                "another machine answers as {node}, with a key that {node} does not have"
            ))),
            Some(_) | None => Ok(()),
        })
    }
}

/// Whether the machine answered that nothing listens there.
#[must_use]
pub fn was_refused(status: &tonic::Status) -> bool {
    let mut cause = std::error::Error::source(status);
    while let Some(error) = cause {
        if let Some(error) = error.downcast_ref::<std::io::Error>() {
            return error.kind() == std::io::ErrorKind::ConnectionRefused;
        }
        cause = error.source();
    }
    false
}

/// `config` is called for each connection. `check` gets the server's verified certificate.
fn channel(
    config: impl Fn() -> Arc<ClientConfig> + Send + Sync + 'static,
    address: String,
    name: String,
    ping_timeout: Duration,
    check: impl Fn(&[u8]) -> std::io::Result<()> + Clone + Send + Sync + 'static,
) -> Channel {
    // The URI only sets the `:authority` of requests; the connector below has the real address.
    Endpoint::from_static("http://node.posthouse.internal")
        .connect_timeout(CONNECT_TIMEOUT)
        .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(ping_timeout)
        .keep_alive_while_idle(true)
        .connect_with_connector_lazy(tower::service_fn(move |_| {
            let (config, address, name, check) = (config(), address.clone(), name.clone(), check.clone());
            async move {
                let tcp = connect_to_member(&address).await?;
                let name = ServerName::try_from(name).map_err(std::io::Error::other)?;
                let mut tls = TlsConnector::from(config).connect(name, tcp).await?;
                tls.get_mut().1.set_buffer_limit(Some(WRITE_BYTES_MAX));
                let certificate = tls.get_ref().1.peer_certificates().and_then(|chain| chain.first());
                check(certificate.map(|der| der.as_ref()).unwrap_or_default())?;
                Ok::<_, std::io::Error>(TokioIo::new(tls))
            }
        }))
}

async fn connect_to_member(address: &str) -> std::io::Result<TcpStream> {
    let tcp = hosts::connect(address).await?;
    tcp.set_nodelay(true)?;
    // The connection also works without the option, which some sandboxes lack.
    #[cfg(not(feature = "simulation"))]
    let _ = socket2::SockRef::from(&tcp).set_tcp_notsent_lowat(UNSENT_BYTES_MAX);
    Ok(tcp)
}

/// The certificate that the server at `address` shows. It is not verified, so it only explains why a call has failed. The
/// caller sets the time limit.
pub async fn shown_certificate(address: &str) -> Option<CertificateDer<'static>> {
    let connector = TlsConnector::from(certificate_probe_config().ok()?);
    let tls = connector.connect(any_name(), hosts::connect(address).await.ok()?).await.ok()?;
    tls.get_ref().1.peer_certificates()?.first().map(|der| der.clone().into_owned())
}

/// A channel for joining, to any member at `address` whose chain leads to the authority with this hash. Nothing is sent
/// before that is verified.
///
/// # Errors
/// When the configuration cannot be made.
pub fn join_channel(address: &str, ca_sha256: &str) -> Result<Channel, TlsError> {
    let rule = AuthorityByHash { ca_sha256: ca_sha256.to_ascii_lowercase() };
    let mut config = client_config(Arc::new(rule), rustls::DEFAULT_VERSIONS)?;
    config.alpn_protocols = vec![b"h2".to_vec()];
    let config = Arc::new(config);
    Ok(channel(
        move || Arc::clone(&config),
        address.to_owned(),
        MEMBER_DNS_NAME.to_owned(),
        KEEP_ALIVE_TIMEOUT,
        |_| Ok(()),
    ))
}

/// Accepts a server if its chain contains the authority with the known hash and is valid under it.
#[derive(Debug)]
struct AuthorityByHash {
    ca_sha256: String,
}

impl CertificateRule for AuthorityByHash {
    fn check(&self, shown: &ServerChain<'_>) -> Result<(), rustls::Error> {
        let unknown = || rustls::Error::General("this is not the cluster that the join token names".to_owned());
        let authority = shown.intermediates.iter().find(|der| sha256_hex(der) == self.ca_sha256).ok_or_else(unknown)?;
        shown.verify_under(authority, shown.server_name)
    }
}

/// Trusted authorities for next hops with `tls = verified` whose route names none: the machine's trust store and the
/// cluster's own authority.
///
/// # Errors
/// When the identity cannot be used.
pub fn next_hop_roots(identity: &Identity) -> Result<RootCertStore, TlsError> {
    let (_, _, ca) = identity.tls_parts()?;
    let mut roots = roots(ca)?;
    let native = rustls_native_certs::load_native_certs();
    for error in native.errors {
        tracing::warn!(%error, "a certificate of the machine's trust store cannot be read");
    }
    roots.add_parsable_certificates(native.certs);
    Ok(roots)
}
