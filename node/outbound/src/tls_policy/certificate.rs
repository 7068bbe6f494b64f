//! Checks the certificate that a mail server shows on one connection, by TLSA records or by its name. Where it does not
//! matter, the check only notes what is wrong, for reports.

use std::sync::{Arc, OnceLock};

use posthouse_runtime::certificate_rule::{CertificateRule, ServerChain, client_config};
use rustls::client::WebPkiServerVerifier;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CertificateError, ClientConfig};
use x509_parser::extensions::GeneralName;
use x509_parser::parse_x509_certificate;
use x509_parser::x509::X509Version;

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
                    Err(error) if is_sound_but_for_names(shown, authority, &error) && has_common_name(shown, name) => {
                        return Ok(());
                    }
                    Err(error) => last = error,
                }
            }
        }
        Err(last)
    }
}

/// Whether `error`, the result of webpki, only means that it found no name. It checks the names last, and cannot read
/// a certificate without extensions.
fn is_sound_but_for_names(shown: &ServerChain<'_>, authority: &CertificateDer<'_>, error: &rustls::Error) -> bool {
    use CertificateError::{NotValidForName, NotValidForNameContext};
    let is_version_1 =
        || parse_x509_certificate(shown.end_entity).is_ok_and(|(_, own)| own.version() == X509Version::V1);
    matches!(error, rustls::Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. }))
        || (is_version_1() && shown.is_issued_by(authority))
}

/// RFC 7672 §3.2.3: the common name counts if the certificate has no DNS name.
fn has_common_name(shown: &ServerChain<'_>, name: &ServerName<'_>) -> bool {
    let Ok((_, own)) = parse_x509_certificate(shown.end_entity) else { return false };
    let Ok(alternatives) = own.subject_alternative_name() else { return false };
    let mut alternatives = alternatives.iter().flat_map(|found| &found.value.general_names);
    // webpki has not applied an authority's limits on names to a common name.
    let is_unlimited = |der: &CertificateDer<'_>| {
        parse_x509_certificate(der).is_ok_and(|(_, authority)| matches!(authority.name_constraints(), Ok(None)))
    };
    if alternatives.any(|one| matches!(one, GeneralName::DNSName(_))) || !shown.intermediates.iter().all(is_unlimited) {
        return false;
    }
    let name = name.to_str();
    let wildcard = name.split_once('.').map(|(_, parent)| format!("*.{parent}"));
    let mut common = own.subject().iter_common_name().filter_map(|one| one.as_str().ok());
    common.any(|one| {
        one.eq_ignore_ascii_case(&name) || wildcard.as_ref().is_some_and(|any| one.eq_ignore_ascii_case(any))
    })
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
    (failure, certificate_fault(error).to_string())
}

fn is_self_signed(certificate: &CertificateDer<'_>) -> bool {
    parse_x509_certificate(certificate).is_ok_and(|(_, parsed)| parsed.issuer().as_raw() == parsed.subject().as_raw())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::path::Path;
    use std::process::Command;

    use rustls::pki_types::PrivateKeyDer;
    use rustls::pki_types::pem::PemObject;
    use rustls::version::{TLS12, TLS13};
    use rustls::{ServerConfig, SupportedProtocolVersion};
    use tokio_rustls::{TlsAcceptor, TlsConnector};

    use super::super::tlsa::TlsaRecord;
    use super::*;

    /// Authorities, keys, and certificates for the key `mx`. Without extensions, OpenSSL before 3.2 writes version 1.
    const FILES: &str = r#"
        key() { openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out $1.key; }
        authority() { key $1; openssl req -x509 -key $1.key -subj /CN=CA -days 2 $2 -out $1.crt; }
        issue() {
            openssl req -new -key mx.key -subj "/CN=$3" |
                openssl x509 -req -CA $2.crt -CAkey $2.key -days ${5:-2} ${4:+-extfile $4} -out $1.crt
        }
        key mx; key thief; authority ca; authority other
        authority limited "-addext nameConstraints=critical,permitted;DNS:other.example"
        echo basicConstraints=CA:FALSE >plain; echo subjectAltName=DNS:other.example >named
        issue old ca mx.example; issue old-other ca other.example; issue old-forged other mx.example
        issue old-expired ca mx.example "" -1; issue expired ca mx.example plain -1
        issue common ca mx.example plain; issue wild ca "*.example" plain; issue wrong ca other.example plain
        issue named ca mx.example named; issue forged other mx.example plain; issue outside limited mx.example plain
    "#;

    fn make_files() -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        let made = Command::new("sh").args(["-ec", FILES]).current_dir(dir.path()).output().unwrap();
        assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
        dir
    }

    /// Whether the handshake succeeds with a server that has `chain` and `key`. The TLSA record names the key of the
    /// last certificate.
    async fn connects(
        dir: &Path,
        usage: u8,
        chain: &[&str],
        key: &str,
        version: &'static SupportedProtocolVersion,
    ) -> bool {
        let read = |name: &&str| CertificateDer::from_pem_file(dir.join(format!("{name}.crt"))).unwrap();
        let chain: Vec<_> = chain.iter().map(read).collect();
        let (_, named) = parse_x509_certificate(chain.last().unwrap()).unwrap();
        let records = vec![TlsaRecord::new([usage, 1, 0], named.public_key().raw).unwrap()];
        let (set, name) =
            (TlsaSet { base: "mx.example".to_owned(), records }, ServerName::try_from("mx.example").unwrap());
        let check = Arc::new(CertificateCheck::new(Evidence::Tlsa(Arc::new(set), vec![name.clone()]), true));

        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let key = PrivateKeyDer::from_pem_file(dir.join(format!("{key}.key"))).unwrap();
        let shown = CertifiedKey::new(chain, provider.key_provider.load_private_key(key).unwrap());
        let server = ServerConfig::builder_with_provider(provider).with_protocol_versions(&[version]).unwrap();
        let server = server.with_no_client_auth().with_cert_resolver(Arc::new(SingleCertAndKey::from(shown)));
        let (near, far) = tokio::io::duplex(1 << 16);
        let connect = TlsConnector::from(check.config(None).unwrap()).connect(name, near);
        tokio::join!(connect, TlsAcceptor::from(Arc::new(server)).accept(far)).0.is_ok()
    }

    #[tokio::test]
    async fn named_key_is_enough_in_a_version_1_certificate() {
        crate::needs!("openssl");
        let dir = make_files();
        for version in [&TLS12, &TLS13] {
            assert!(connects(dir.path(), 3, &["old"], "mx", version).await, "{version:?}");
            assert!(!connects(dir.path(), 3, &["old"], "thief", version).await, "{version:?}: without the key");
        }
    }

    #[tokio::test]
    async fn common_name_counts_below_a_named_authority() {
        crate::needs!("openssl");
        let dir = make_files();
        for name in ["common", "wild", "old"] {
            assert!(connects(dir.path(), 2, &[name, "ca"], "mx", &TLS13).await, "{name}");
        }
        for name in ["wrong", "named", "forged", "expired", "old-other", "old-forged", "old-expired"] {
            assert!(!connects(dir.path(), 2, &[name, "ca"], "mx", &TLS13).await, "{name}");
        }
        assert!(!connects(dir.path(), 2, &["outside", "limited"], "mx", &TLS13).await);
    }
}
