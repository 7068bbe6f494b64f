//! Checks the certificate that a mail server shows on one connection, by TLSA records or by its name. Where it does not
//! matter, the check only notes what is wrong, for reports.

use std::sync::{Arc, OnceLock};

use posthouse_runtime::certificate_rule::{CertificateRule, ServerChain, client_config};
use rustls::client::WebPkiServerVerifier;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CertificateError, ClientConfig};
use x509_parser::parse_x509_certificate;

use super::dane::TlsaSet;
use super::tally::Failure;
use super::tlsa::TlsaUsage;
use crate::connections::handshake::certificate_fault;

/// What proves that a server is the right one.
#[derive(Debug)]
pub(super) enum Evidence {
    /// A certificate of a trusted authority for the name of the connection.
    Name(Arc<WebPkiServerVerifier>),
    /// A certificate that one of the records names. With the record of an authority, it must be for one of the names.
    Tlsa(Arc<TlsaSet>, Vec<ServerName<'static>>),
}

/// The check for one connection.
#[derive(Debug)]
pub(crate) struct CertificateCheck {
    evidence: Evidence,
    /// Whether the handshake fails with a wrong certificate.
    is_needed: bool,
    /// What was wrong, with the reason in words.
    fault: OnceLock<(Failure, String)>,
}

impl CertificateCheck {
    pub(super) fn new(evidence: Evidence, is_needed: bool) -> Self {
        Self { evidence, is_needed, fault: OnceLock::new() }
    }

    /// What was wrong with the certificate, if anything was.
    pub(crate) fn fault(&self) -> Option<&(Failure, String)> {
        self.fault.get()
    }

    /// The TLS configuration for the connection, with `certificate` for servers that ask for one.
    ///
    /// # Errors
    /// When rustls refuses.
    pub(crate) fn config(
        self: &Arc<Self>,
        certificate: Option<Arc<CertifiedKey>>,
    ) -> Result<Arc<ClientConfig>, String> {
        let rule: Arc<Self> = Arc::clone(self);
        let mut config = client_config(rule, rustls::DEFAULT_VERSIONS).map_err(|error| error.to_string())?;
        if let Some(certificate) = certificate {
            config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(certificate));
        }
        Ok(Arc::new(config))
    }
}

impl Evidence {
    fn check(&self, shown: &ServerChain<'_>) -> Result<(), rustls::Error> {
        let (set, names) = match self {
            Self::Name(verifier) => return shown.verify(verifier, shown.server_name),
            Self::Tlsa(set, names) => (set, names),
        };
        let is_named = |usage, certificate: &CertificateDer<'_>| {
            set.records.iter().any(|record| record.usage == usage && record.names(certificate))
        };
        // RFC 7672 §3.1.1: neither its names nor its dates matter.
        if is_named(TlsaUsage::Server, shown.end_entity) {
            return Ok(());
        }
        // RFC 7672 §3.1.2: the authority must be in the chain.
        let mut last = rustls::Error::General("it matches no TLSA record".to_owned());
        for authority in shown.intermediates.iter().filter(|der| is_named(TlsaUsage::Authority, der)) {
            for name in names {
                match shown.verify_under(authority, name) {
                    Ok(()) => return Ok(()),
                    Err(error) => last = error,
                }
            }
        }
        Err(last)
    }
}

impl CertificateRule for CertificateCheck {
    fn check(&self, shown: &ServerChain<'_>) -> Result<(), rustls::Error> {
        let Err(error) = self.evidence.check(shown) else { return Ok(()) };
        let _ = self.fault.set(in_words(&error, shown.end_entity));
        if self.is_needed { Err(error) } else { Ok(()) }
    }

    fn needs_proof(&self) -> bool {
        self.is_needed
    }
}

/// The result type of RFC 8460 §4.3 for a wrong certificate, and what is wrong in short.
fn in_words(error: &rustls::Error, certificate: &CertificateDer<'_>) -> (Failure, String) {
    let error = match error {
        rustls::Error::InvalidCertificate(error) => error,
        rustls::Error::General(why) => return (Failure::Validation, format!("its certificate is not accepted: {why}")),
        other => return (Failure::Validation, format!("its certificate is not accepted: {other}")),
    };
    let failure = match error {
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => Failure::CertificateExpired,
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            Failure::CertificateHostMismatch
        }
        _ if is_self_signed(certificate) => {
            return (Failure::CertificateNotTrusted, "its certificate is self-signed".to_owned());
        }
        CertificateError::UnknownIssuer | CertificateError::BadSignature => Failure::CertificateNotTrusted,
        _ => Failure::Validation,
    };
    (failure, certificate_fault(error))
}

fn is_self_signed(certificate: &CertificateDer<'_>) -> bool {
    parse_x509_certificate(certificate).is_ok_and(|(_, parsed)| parsed.issuer().as_raw() == parsed.subject().as_raw())
}
