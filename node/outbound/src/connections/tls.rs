//! TLS configurations for send connectors: which authorities and names are verified, and which client certificate is
//! used.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use posthouse_policy::route::{PINNED_FILE, SendConnector, SendTls};
use posthouse_runtime::certificate_rule::{CertificateRule, ServerChain, client_config};
use posthouse_smtp::mail::ConnectFault;
use rustls::client::{Resumption, WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore};

const NO_AUTHORITIES: &str =
    "the trust store of the node's machine is empty: install the package ca-certificates, and restart the node";
const OWN_AUTHORITY: &str =
    "if your own CA or a firewall that inspects TLS has signed it, name that CA with --tls-ca-file";
/// Configurations kept at most. Then all are dropped and built again when needed.
const KEPT_MAX: usize = 64;

/// The properties of a configuration.
#[derive(Debug, PartialEq, Eq, Hash)]
struct ConfigKey {
    is_verified: bool,
    names: Vec<String>,
    authorities: String,
    /// The client certificate chain. A renewed certificate needs a new configuration.
    client_chain: Option<Vec<CertificateDer<'static>>>,
}

/// The TLS configurations of all routes.
#[derive(Debug)]
pub struct TlsConfigs {
    /// Accepts any certificate.
    unverified: Arc<ClientConfig>,
    /// The authorities for routes that set none.
    roots: Arc<RootCertStore>,
    built: Mutex<HashMap<ConfigKey, Arc<ClientConfig>>>,
    /// The machine's trust store is empty: `roots` has only the cluster's own CA.
    pub lacks_authorities: bool,
}

impl TlsConfigs {
    /// `unverified` accepts any certificate; `roots` are the authorities for routes that set none.
    #[must_use]
    pub fn new(unverified: Arc<ClientConfig>, roots: RootCertStore) -> Self {
        Self { unverified, roots: Arc::new(roots), built: Mutex::new(HashMap::new()), lacks_authorities: false }
    }

    /// What to do if `route` has no connection, and a refused certificate is among the `faults` of its next hops.
    pub(crate) fn advice(&self, route: &SendConnector, faults: &[ConnectFault]) -> Option<String> {
        let is_untrusted = faults.contains(&ConnectFault::UntrustedCertificate);
        if !is_untrusted && !faults.contains(&ConnectFault::InvalidCertificate) {
            return None;
        }
        let authority = is_untrusted.then(|| self.trust_advice(route, OWN_AUTHORITY).to_owned());
        let pin = route.save_command().map(|save| match route.pin_command() {
            Some(pin) => format!("if it is self-signed, pin it: {save} && {pin}"),
            None => format!("if it is self-signed, add --tls-ca-file {PINNED_FILE} after: {save}"),
        });
        authority.into_iter().chain(pin).reduce(|first, second| format!("{first}; {second}"))
    }

    /// The advice for a server with an unknown authority: `usual`, unless the machine knows no authority at all.
    pub(crate) fn trust_advice(&self, route: &SendConnector, usual: &'static str) -> &'static str {
        if self.lacks_authorities && route.tls_ca_pem.is_empty() { NO_AUTHORITIES } else { usual }
    }

    /// The authorities for routes that set none.
    pub(crate) fn roots(&self) -> Arc<RootCertStore> {
        Arc::clone(&self.roots)
    }

    /// The configuration for `route`, with `certificate` for next hops that ask for one.
    ///
    /// # Errors
    /// When the route's authorities cannot be read. The message waits until an administrator corrects them.
    pub(crate) fn config(
        &self,
        route: &SendConnector,
        certificate: Option<Arc<CertifiedKey>>,
    ) -> Result<Arc<ClientConfig>, String> {
        let is_verified = route.tls == SendTls::Verified;
        if !is_verified && certificate.is_none() {
            return Ok(Arc::clone(&self.unverified));
        }
        let key = ConfigKey {
            is_verified,
            names: route.tls_names.clone(),
            authorities: route.tls_ca_pem.clone(),
            client_chain: certificate.as_ref().map(|certificate| certificate.cert.clone()),
        };
        let mut built = self.built.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) = built.get(&key) {
            return Ok(Arc::clone(known));
        }
        let mut config = if is_verified { self.verified(route)? } else { ClientConfig::clone(&self.unverified) };
        if let Some(certificate) = certificate {
            config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(certificate));
            // A clone shares its session cache, and a resumed session keeps the client certificate with which it began.
            config.resumption = Resumption::default();
        }
        let config = Arc::new(config);
        if built.len() >= KEPT_MAX {
            built.clear();
        }
        built.insert(key, Arc::clone(&config));
        Ok(config)
    }

    /// The configuration for a token endpoint. The authorities of the route count too, because a firewall that inspects
    /// TLS is between this node and all of them.
    ///
    /// # Errors
    /// As [`TlsConfigs::config`].
    pub(crate) fn https(&self, route: &SendConnector) -> Result<Arc<ClientConfig>, String> {
        let mut roots = RootCertStore::clone(&self.roots);
        if !route.tls_ca_pem.is_empty() {
            roots.roots.extend(authorities(route)?.roots);
        }
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|error| error.to_string())?
            .with_root_certificates(roots)
            .with_no_client_auth();
        Ok(Arc::new(config))
    }

    /// The configuration for a directory.
    pub(crate) fn directory(&self, tls_ca: &str) -> Result<Arc<ClientConfig>, String> {
        let trust = SendConnector { tls_ca_pem: tls_ca.to_owned(), ..SendConnector::default() };
        self.verified(&trust).map(Arc::new)
    }

    /// A server may also show a certificate of the route's `tls_ca` itself, whatever it has: servers of a site often have
    /// certificates that the standard rules refuse.
    fn verified(&self, route: &SendConnector) -> Result<ClientConfig, String> {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let roots = if route.tls_ca_pem.is_empty() { Arc::clone(&self.roots) } else { Arc::new(authorities(route)?) };
        let verifier = WebPkiServerVerifier::builder_with_provider(roots, provider)
            .build()
            .map_err(|error| format!("the route's authorities cannot be used: {error}"))?;
        let names = route
            .tls_names
            .iter()
            .map(|name| ServerName::try_from(name.clone()).map_err(|error| format!("{name}: {error}")))
            .collect::<Result<Vec<_>, _>>()?;
        let pinned = CertificateDer::pem_slice_iter(route.tls_ca_pem.as_bytes()).flatten().collect();
        let rule = Arc::new(NamesOfRoute { verifier, names, pinned });
        client_config(rule, rustls::DEFAULT_VERSIONS).map_err(|error| error.to_string())
    }
}

/// The authorities that the route sets.
fn authorities(route: &SendConnector) -> Result<RootCertStore, String> {
    let mut roots = RootCertStore::empty();
    for found in CertificateDer::pem_slice_iter(route.tls_ca_pem.as_bytes()) {
        let found = found.map_err(|error| format!("tls_ca of route {} cannot be read: {error}", route.name))?;
        roots.add(found).map_err(|error| format!("tls_ca of route {} cannot be used: {error}", route.name))?;
    }
    if roots.is_empty() {
        return Err(format!("tls_ca of route {} holds no certificate", route.name));
    }
    Ok(roots)
}

/// The standard rules, for the names that a route sets in place of the next hop's.
#[derive(Debug)]
struct NamesOfRoute {
    verifier: Arc<WebPkiServerVerifier>,
    /// One of these must match; if empty, the next hop's name.
    names: Vec<ServerName<'static>>,
    /// These certificates are accepted as they are, if they have one of `names` or there are none.
    pinned: Vec<CertificateDer<'static>>,
}

impl CertificateRule for NamesOfRoute {
    fn check(&self, shown: &ServerChain<'_>) -> Result<(), rustls::Error> {
        if self.pinned.iter().any(|one| one == shown.end_entity) {
            let has_name = |name| verify_server_name(&ParsedCertificate::try_from(shown.end_entity)?, name);
            return self.names.iter().map(has_name).reduce(Result::or).unwrap_or(Ok(()));
        }
        let mut last = None;
        for name in &self.names {
            match shown.verify(&self.verifier, name) {
                Ok(()) => return Ok(()),
                Err(error) => last = Some(error),
            }
        }
        last.map_or_else(|| shown.verify(&self.verifier, shown.server_name), Err)
    }
}
