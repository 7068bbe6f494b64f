//! TLS 1.0 to 1.2 with CBC ciphers and RSA key exchange, for the clients of connectors with `old_tls`. It is the only
//! module that names s2n-tls.
//!
//! A weakness of RSA key exchange would endanger every use of the key. So unless the connector names a certificate, the
//! node makes a key for old TLS alone. The cluster's CA signs it, and it is never stored.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use posthouse_policy::state::{Certificate, StateView};
use posthouse_runtime::clock::now_ms;
use posthouse_runtime::shutdown::run_blocking;
use s2n_tls::config::Config;
use s2n_tls::connection::Connection;
use s2n_tls::enums::Version;
use s2n_tls::error::ErrorType;
use s2n_tls::security::Policy;
use time::OffsetDateTime;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Mutex;

use super::TlsError;
use super::client_hello::{Hello, OfferedVersion};
use super::device::{Wanted, certificate_without_sni, open};
use crate::pki::{Authority, DataKey, KeyType};

/// s2n-tls has ciphers only under the names of fixed policies. This policy has ECDHE and RSA key exchange with AES-GCM,
/// AES-CBC and 3DES.
const POLICY: &str = "ELBSecurityPolicy-TLS-1-0-2015-04";
/// The suites of that policy, by their numbers at IANA.
pub(super) const OLD_SUITES: [u16; 19] = [
    0xc02b, 0xc02f, 0xc023, 0xc027, 0xc009, 0xc013, 0xc02c, 0xc030, 0xc024, 0xc028, 0xc014, 0xc00a, 0x009c, 0x003c,
    0x002f, 0x009d, 0x003d, 0x0035, 0x000a,
];
/// How long a configuration is used. A certificate of our own lasts much longer.
const RENEWAL_MS: i64 = 30 * 24 * 3600 * 1000;

/// A connection inside old TLS. After a fault of the client, `shutdown` takes 10 to 30 seconds, which hides how long
/// the fault took to find. It must finish before the stream is dropped.
pub type OldTlsStream<S> = s2n_tls_tokio::TlsStream<S>;

/// The configurations for old TLS, which are made when a client first needs them.
#[derive(Debug)]
pub(super) struct OldTlsServers {
    data_key: DataKey,
    /// Locked while a key is made, so that many clients cause only one.
    made: Mutex<BTreeMap<(String, bool), Made>>,
}

/// The configuration for a certificate's name, with that certificate's key or with our own.
#[derive(Debug)]
struct Made {
    certificate: Arc<Certificate>,
    ca_pem: String,
    at_ms: i64,
    server: OldTlsServer,
}

/// Accepts clients with one certificate.
#[derive(Clone, Debug)]
pub struct OldTlsServer(Config);

impl OldTlsServers {
    pub(super) fn new(data_key: DataKey) -> Self {
        Self { data_key, made: Mutex::default() }
    }

    /// `None` if no certificate matches.
    pub(super) async fn server(&self, view: &StateView, wanted: Wanted<'_>) -> Result<Option<OldTlsServer>, TlsError> {
        let (Some(facts), Some(certificate)) = (&view.state.facts, certificate_without_sni(&view.state, wanted)) else {
            return Ok(None);
        };
        let is_named = wanted.certificate.is_some();
        let key = (certificate.name.clone(), is_named);
        let mut made = self.made.lock().await;
        made.retain(|(name, _), known| {
            let is_current = view.state.certificates.get(name).is_some_and(|found| found.value == known.certificate);
            is_current && known.ca_pem == facts.ca_pem && (0..RENEWAL_MS).contains(&(now_ms() - known.at_ms))
        });
        if let Some(known) = made.get(&key) {
            return Ok(Some(known.server.clone()));
        }

        let server = if is_named {
            let key_der = open(&self.data_key, &certificate.name, &certificate.sealed_key)?;
            OldTlsServer::try_new(&certificate.chain_pem, &key_der)?
        } else {
            let authority = Authority::of_cluster(facts, &self.data_key)?;
            let names = certificate.names.clone();
            let issued = run_blocking(move || authority.issue_server(&names, KeyType::Rsa, OffsetDateTime::now_utc()));
            let issued = issued.await?;
            OldTlsServer::try_new(&issued.chain_pem, &issued.key_der)?
        };
        made.insert(key, Made { certificate, ca_pem: facts.ca_pem.clone(), at_ms: now_ms(), server: server.clone() });
        Ok(Some(server))
    }
}

impl OldTlsServer {
    fn try_new(chain_pem: &str, key_der: &[u8]) -> Result<Self, TlsError> {
        let key_pem = format!("-----BEGIN PRIVATE KEY-----\n{}\n-----END PRIVATE KEY-----\n", STANDARD.encode(key_der));
        let build = || {
            let mut builder = Config::builder();
            builder.with_system_certs(false)?;
            builder.set_security_policy(&Policy::from_version(POLICY)?)?;
            builder.load_pem(chain_pem.as_bytes(), key_pem.as_bytes())?;
            builder.build()
        };
        build().map(Self).map_err(|error| TlsError::Old(error.message()))
    }

    /// Runs the handshake. After a fault of the client it ends like the `shutdown` of [`OldTlsStream`].
    ///
    /// # Errors
    /// Why it failed, for `describe`.
    pub async fn accept<S: AsyncRead + AsyncWrite + Unpin>(self, stream: S) -> io::Result<OldTlsStream<S>> {
        s2n_tls_tokio::TlsAcceptor::new(self.0).accept(stream).await.map_err(io::Error::other)
    }
}

/// What a handshake has agreed on.
pub struct Agreed {
    /// Named as rustls names its versions.
    pub version: &'static str,
    pub cipher: String,
}

impl Agreed {
    #[must_use]
    pub fn of<S: AsyncRead + AsyncWrite + Unpin>(stream: &OldTlsStream<S>) -> Self {
        let connection: &Connection = stream.as_ref();
        let version = match connection.actual_protocol_version() {
            Ok(Version::TLS10) => "TLSv1_0",
            Ok(Version::TLS11) => "TLSv1_1",
            _ => "TLSv1_2",
        };
        Self { version, cipher: connection.cipher_suite().unwrap_or_default().to_owned() }
    }

    /// Whether the client would fail on another connector. The policy prefers the ciphers that rustls has too.
    #[must_use]
    pub fn needs_old_tls(&self, hello: &Hello) -> bool {
        hello.is_weak() || !(self.cipher.starts_with("ECDHE-") && self.cipher.contains("-GCM-"))
    }
}

/// Why [`OldTlsServer::accept`] has failed for a client that sent `hello`.
pub(super) fn describe(error: &io::Error, hello: &Hello) -> String {
    let Some(error) = error.get_ref().and_then(|inner| inner.downcast_ref::<s2n_tls::error::Error>()) else {
        return error.to_string();
    };
    match (hello.versions.first(), hello.versions.last()) {
        (_, Some(newest)) if *newest < OfferedVersion::TLS10 => return format!("no common version: only {newest}"),
        (Some(&OfferedVersion::TLS13), _) => return "no common version: old TLS has no TLS 1.3".to_owned(),
        _ => {}
    }
    match error.kind() {
        ErrorType::Alert | ErrorType::ConnectionClosed | ErrorType::IOError => {
            "the client ended the handshake; often it does not trust the certificate".to_owned()
        }
        _ if error.name() == "S2N_ERR_CIPHER_NOT_SUPPORTED" => "no common cipher, even with old TLS".to_owned(),
        _ => error.message().to_owned(),
    }
}
