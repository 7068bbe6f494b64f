//! Server configurations for devices, built from the cluster state for each connector's settings and rebuilt when a
//! certificate changes. Open sessions keep their configuration, so a renewal ends none. Also finds the client
//! certificates that routes present to next hops.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use posthouse_policy::state::{
    Certificate, CertificateName, ClusterState, Objects, SealedSecret, SecretName, StateView, Versioned,
};
use rustls::ServerConfig;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert};
use rustls::sign::CertifiedKey;

use super::client_certificate::AnyClient;
use super::handshake_facts::note_server_key;
use super::old::{OldTlsServer, OldTlsServers};
use super::{TlsError, provider};
use crate::pki::{DataKey, PkiError, SUBMISSION_CERTIFICATE_NAME};

/// Configurations kept. Beyond this number they are built for each connection.
const CONFIGS_MAX: usize = 1024;

/// A connector's TLS settings.
#[derive(Clone, Copy, Debug, Default)]
pub struct Wanted<'a> {
    /// Its `tls_certificate_name`: a name, or Exchange's `<I>issuer<S>subject`. `None`: any certificate.
    pub certificate: Option<&'a str>,
    /// Its own host name, used for devices that send no SNI.
    pub fqdn: Option<&'a str>,
    /// Whether client certificates are requested.
    pub client_certificates: bool,
}

/// Cache of server configurations.
#[derive(Debug)]
pub struct DeviceTls {
    data_key: DataKey,
    made: Mutex<Made>,
    old: OldTlsServers,
}

type Asked = (Option<String>, Option<String>, bool);
/// Certificates with their names.
type NamedKeys = Vec<(Vec<String>, Arc<CertifiedKey>)>;

/// Configurations built from one set of certificates and authorities.
#[derive(Debug, Default)]
struct Made {
    certificates: Objects<String, Arc<Certificate>>,
    authorities: String,
    configs: BTreeMap<Asked, Arc<ServerConfig>>,
    keys: BTreeMap<String, (u64, Arc<CertifiedKey>)>,
}

impl Made {
    /// Clears the cache if certificates or authorities have changed.
    fn follow(&mut self, certificates: &Objects<String, Arc<Certificate>>, authorities: &str) {
        if !Arc::ptr_eq(&self.certificates, certificates) || self.authorities != authorities {
            self.configs.clear();
            self.keys.retain(|name, _| certificates.contains_key(name));
            self.certificates = Arc::clone(certificates);
            authorities.clone_into(&mut self.authorities);
        }
    }
}

impl DeviceTls {
    /// `data_key` decrypts private keys.
    #[must_use]
    pub fn new(data_key: DataKey) -> Self {
        Self { old: OldTlsServers::new(data_key.clone()), data_key, made: Mutex::default() }
    }

    /// The configuration for a connector. If several certificates match, the device's SNI decides (RFC 6066 §3), then
    /// the connector's own name, then the certificate named "default", then the latest end of validity. `None` if no
    /// certificate matches.
    ///
    /// # Errors
    /// When certificates match but none of them is usable.
    pub fn server_config(&self, view: &StateView, wanted: Wanted<'_>) -> Result<Option<Arc<ServerConfig>>, TlsError> {
        let certificates = &view.state.certificates;
        let authorities = view.state.settings.client_ca_pem.as_str();
        let mut made = self.made.lock().unwrap_or_else(PoisonError::into_inner);
        made.follow(certificates, authorities);
        let asked = (wanted.certificate.map(str::to_owned), wanted.fqdn.map(str::to_owned), wanted.client_certificates);
        if let Some(config) = made.configs.get(&asked) {
            return Ok(Some(Arc::clone(config)));
        }
        let (usable, failed) = self.usable(&mut made, certificates, wanted.certificate);
        let (all, _) = self.usable(&mut made, certificates, None);
        let Some(by_name) = ByName::new(usable, all, wanted.fqdn) else { return failed.map_or(Ok(None), Err) };
        let config = Arc::new(make(by_name, wanted.client_certificates.then_some(authorities))?);
        if made.configs.len() >= CONFIGS_MAX {
            made.configs.clear();
        }
        made.configs.insert(asked, Arc::clone(&config));
        Ok(Some(config))
    }

    /// The same for a connector with old TLS. Making its key takes up to a second, once.
    ///
    /// # Errors
    /// When the certificate cannot be used for old TLS.
    pub async fn old_server(&self, view: &StateView, wanted: Wanted<'_>) -> Result<Option<OldTlsServer>, TlsError> {
        self.old.server(view, wanted).await
    }

    /// The certificate and key that a route names for next hops. If several match, the first in the order above is
    /// used. `None` if none matches.
    ///
    /// # Errors
    /// When certificates match but none of them is usable.
    pub fn client_key(&self, view: &StateView, name: &str) -> Result<Option<Arc<CertifiedKey>>, TlsError> {
        let certificates = &view.state.certificates;
        let mut made = self.made.lock().unwrap_or_else(PoisonError::into_inner);
        made.follow(certificates, &view.state.settings.client_ca_pem);
        let (usable, failed) = self.usable(&mut made, certificates, Some(name));
        match usable.into_iter().next() {
            Some((_, key)) => Ok(Some(key)),
            None => failed.map_or(Ok(None), Err),
        }
    }

    /// Usable certificates that match `name`, preferred first, and the error of the last unusable one.
    fn usable(
        &self,
        made: &mut Made,
        certificates: &Objects<String, Arc<Certificate>>,
        name: Option<&str>,
    ) -> (NamedKeys, Option<TlsError>) {
        let fitting = fitting(certificates, name);
        let mut usable = Vec::with_capacity(fitting.len());
        let mut failed = None;
        for found in fitting {
            match self.key(made, found.revision, &found.value) {
                Ok(key) => usable.push((found.value.names.clone(), key)),
                Err(error) => {
                    tracing::error!(%error, certificate = %found.value.name, "a certificate cannot be used");
                    failed = Some(error);
                }
            }
        }
        (usable, failed)
    }

    fn key(&self, made: &mut Made, revision: u64, certificate: &Certificate) -> Result<Arc<CertifiedKey>, TlsError> {
        if let Some((of, key)) = made.keys.get(&certificate.name)
            && *of == revision
        {
            return Ok(Arc::clone(key));
        }
        let key = Arc::new(certified_key(
            &certificate.chain_pem,
            open(&self.data_key, &certificate.name, &certificate.sealed_key)?,
        )?);
        made.keys.insert(certificate.name.clone(), (revision, Arc::clone(&key)));
        Ok(key)
    }
}

/// Certificates that match `name`, preferred first.
fn fitting<'a>(
    certificates: &'a Objects<String, Arc<Certificate>>,
    name: Option<&str>,
) -> Vec<&'a Versioned<Arc<Certificate>>> {
    let name = name.map(CertificateName::parse);
    let mut fitting: Vec<_> =
        certificates.values().filter(|found| name.as_ref().is_none_or(|name| name.selects(&found.value))).collect();
    // A renewed certificate ends later than the one it replaces.
    fitting.sort_by_key(|found| {
        (found.value.name != SUBMISSION_CERTIFICATE_NAME, std::cmp::Reverse(found.value.not_after_ms))
    });
    fitting
}

/// The certificate for clients that send no server name, such as those that are configured with an address.
#[must_use]
pub fn certificate_without_sni(state: &ClusterState, wanted: Wanted<'_>) -> Option<Arc<Certificate>> {
    let named = |found: &Versioned<Arc<Certificate>>| (found.value.names.clone(), Arc::clone(&found.value));
    let keys: Vec<_> = fitting(&state.certificates, wanted.certificate).into_iter().map(named).collect();
    without_sni(&keys, wanted.fqdn)
}

pub(super) fn open(data_key: &DataKey, name: &str, sealed: &SealedSecret) -> Result<Vec<u8>, TlsError> {
    data_key.open(&SecretName::Certificate { name }.context(), sealed).map_err(|_| TlsError::Sealed(name.to_owned()))
}

/// Combines a chain with its private key.
///
/// # Errors
/// When one cannot be read, or the key belongs to another certificate.
pub fn certified_key(chain_pem: &str, key_der: Vec<u8>) -> Result<CertifiedKey, TlsError> {
    let chain = CertificateDer::pem_slice_iter(chain_pem.as_bytes())
        .collect::<Result<Vec<_>, _>>()
        .map_err(|_| PkiError::Unreadable("the server certificate"))?;
    let key = PrivateKeyDer::try_from(key_der).map_err(|_| PkiError::Unreadable("the server's private key"))?;
    CertifiedKey::from_der(chain, key, &provider()).map_err(|error| match error {
        rustls::Error::InconsistentKeys(_) => TlsError::KeyMismatch,
        error => error.into(),
    })
}

fn make(by_name: ByName, client_ca_pem: Option<&str>) -> Result<ServerConfig, TlsError> {
    let builder = ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions()?;
    let builder = match client_ca_pem {
        Some(pem) => builder.with_client_cert_verifier(Arc::new(AnyClient::new(pem, provider()))),
        None => builder.with_no_client_auth(),
    };
    let mut config = builder.with_cert_resolver(Arc::new(by_name));
    if client_ca_pem.is_some() {
        // A resumed session has the client's certificate, but not whether the client proved it.
        config.session_storage = Arc::new(NoServerSessionStorage {});
    }
    Ok(config)
}

/// Selects a certificate by server name, and by the types of key that the client knows.
#[derive(Debug)]
struct ByName {
    keys: Vec<(Vec<String>, Arc<CertifiedKey>)>,
    otherwise: Arc<CertifiedKey>,
    /// All certificates of the cluster, also those that the connector does not name.
    all: NamedKeys,
}

impl ByName {
    /// `keys` are in order of preference.
    fn new(keys: Vec<(Vec<String>, Arc<CertifiedKey>)>, all: NamedKeys, fqdn: Option<&str>) -> Option<Self> {
        let otherwise = without_sni(&keys, fqdn)?;
        Some(Self { keys, otherwise, all })
    }

    /// A certificate with a name of `chosen` and a key that the client knows, if it does not know that of `chosen`.
    fn with_other_key(&self, chosen: &Arc<CertifiedKey>, hello: &ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        // rustls has left out the schemes for which there is no common cipher suite.
        let is_known = |key: &CertifiedKey| key.key.choose_scheme(hello.signature_schemes()).is_some();
        if is_known(chosen) {
            return None;
        }
        let known: NamedKeys = self.all.iter().filter(|(_, key)| is_known(key)).cloned().collect();
        let (names, _) = self.keys.iter().find(|(_, key)| Arc::ptr_eq(key, chosen))?;
        let asked = hello.server_name().filter(|name| find(&self.keys, name).is_some());
        asked.into_iter().chain(names.iter().map(String::as_str)).find_map(|name| find(&known, name))
    }
}

impl ResolvesServerCert for ByName {
    fn resolve(&self, client_hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let asked = client_hello.server_name().and_then(|name| find(&self.keys, name));
        let key = asked.unwrap_or_else(|| Arc::clone(&self.otherwise));
        let key = self.with_other_key(&key, &client_hello).unwrap_or(key);
        note_server_key(&key);
        Some(key)
    }
}

/// The one for the connector's own name, or else the preferred one.
fn without_sni<T>(keys: &[(Vec<String>, Arc<T>)], fqdn: Option<&str>) -> Option<Arc<T>> {
    fqdn.and_then(|fqdn| find(keys, fqdn)).or_else(|| keys.first().map(|(_, key)| Arc::clone(key)))
}

/// The exact name first, then a wildcard for its first label (RFC 6125 §6.4.3).
fn find<T>(keys: &[(Vec<String>, Arc<T>)], name: &str) -> Option<Arc<T>> {
    let name = name.trim_end_matches('.').to_ascii_lowercase();
    let wildcard = name.split_once('.').map(|(_, parent)| format!("*.{parent}"));
    let has = |wanted: &str| keys.iter().find(|(names, _)| names.iter().any(|own| own.eq_ignore_ascii_case(wanted)));
    has(&name).or_else(|| wildcard.as_deref().and_then(has)).map(|(_, key)| Arc::clone(key))
}

/// Keeps the provider's type out of other modules.
pub(super) type Provider = Arc<CryptoProvider>;
