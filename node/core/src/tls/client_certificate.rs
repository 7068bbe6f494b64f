//! Client certificates of devices. A handshake never fails because of one, so that a printer with the certificate of
//! its factory can still log in with its password. The certificate is verified after the handshake.

use std::sync::Arc;

use posthouse_policy::credential::{ClientCertificate, X500Name};
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, RootCertStore, SignatureScheme};
use x509_parser::asn1_rs::{BmpString, Tag};
use x509_parser::objects::{oid_registry, oid2abbrev};
use x509_parser::prelude::{AttributeTypeAndValue, FromDer, GeneralName, X509Certificate, X509Name};

use super::device::Provider;
use super::handshake_facts::note_client_is_proven;
use super::{TlsError, provider};

/// Requests a certificate, requires none, and accepts any. A certificate counts only if
/// [`super::HandshakeFacts::client_is_proven`].
#[derive(Debug)]
pub(super) struct AnyClient {
    /// Subjects of our authorities, so that a device with several certificates can pick the right one.
    hints: Vec<DistinguishedName>,
    provider: Provider,
}

impl AnyClient {
    pub(super) fn new(ca_pem: &str, provider: Provider) -> Self {
        Self { hints: roots(ca_pem).map(|roots| roots.subjects()).unwrap_or_default(), provider }
    }
}

impl ClientCertVerifier for AnyClient {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.hints
    }

    fn verify_client_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(proven(verify_tls12_signature(message, cert, dss, &self.provider.signature_verification_algorithms)))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(proven(verify_tls13_signature(message, cert, dss, &self.provider.signature_verification_algorithms)))
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

/// Factory certificates often cannot be verified: X.509 version 1, RSA keys of 1024 bits, MD5. The handshake goes on
/// without the client's proof.
fn proven(verified: Result<HandshakeSignatureValid, rustls::Error>) -> HandshakeSignatureValid {
    match verified {
        Ok(valid) => {
            note_client_is_proven();
            valid
        }
        Err(error) => {
            tracing::debug!(%error, "a client certificate cannot be verified and counts for nothing");
            HandshakeSignatureValid::assertion()
        }
    }
}

/// The authorities of a PEM bundle.
///
/// # Errors
/// When one of them cannot be read, or there is none.
pub fn roots(ca_pem: &str) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    for der in CertificateDer::pem_slice_iter(ca_pem.as_bytes()) {
        let der = der.map_err(|_| TlsError::Verifier("an authority's certificate cannot be read".to_owned()))?;
        roots.add(der)?;
    }
    if roots.is_empty() {
        return Err(TlsError::Verifier("there is no certificate in it".to_owned()));
    }
    Ok(roots)
}

/// Reads and verifies the chain that a device presented, at `now_ms`. `None` if the certificate cannot be read.
#[must_use]
pub fn judge(chain: &[CertificateDer<'_>], ca_pem: &str, now_ms: i64) -> Option<ClientCertificate> {
    let leaf = chain.first()?;
    let (_, parsed) = X509Certificate::from_der(leaf).ok()?;
    let mut certificate = ClientCertificate {
        fingerprint: sha256(leaf),
        subject: name(parsed.subject()).filter(|name| !name.is_empty()),
        is_trusted: distrust(chain, ca_pem, now_ms).is_none(),
        ..ClientCertificate::default()
    };
    if let Ok(Some(extension)) = parsed.subject_alternative_name() {
        for name in &extension.value.general_names {
            match name {
                GeneralName::DNSName(name) => certificate.dns_names.push(name.to_lowercase()),
                GeneralName::RFC822Name(name) => certificate.emails.push(name.to_lowercase()),
                _ => {}
            }
        }
    }
    Some(certificate)
}

/// Reads a certificate's name attribute by attribute, because `x509_parser` prints names without escapes, which is
/// ambiguous. `None` if an attribute is not text, because leaving it out would give another name.
fn name(name: &X509Name<'_>) -> Option<X500Name> {
    let kind = |attribute: &AttributeTypeAndValue<'_>| {
        let oid = attribute.attr_type();
        oid2abbrev(oid, oid_registry()).map_or_else(|_| oid.to_id_string(), str::to_owned)
    };
    let attributes = name.iter_attributes().map(|attribute| Some((kind(attribute), text(attribute)?)));
    Some(X500Name::of_attributes(attributes.collect::<Option<Vec<_>>>()?))
}

fn text(attribute: &AttributeTypeAndValue<'_>) -> Option<String> {
    match attribute.attr_value().tag() {
        Tag::BmpString => BmpString::try_from(attribute.attr_value().clone()).ok().map(|text| text.string()),
        Tag::Utf8String | Tag::PrintableString | Tag::Ia5String | Tag::T61String | Tag::NumericString => {
            String::from_utf8(attribute.as_slice().to_vec()).ok()
        }
        _ => None,
    }
}

/// Why the chain that a device presented proves none of its names; `None` if it does.
#[must_use]
pub fn distrust(chain: &[CertificateDer<'_>], ca_pem: &str, now_ms: i64) -> Option<&'static str> {
    let verifier =
        roots(ca_pem).ok().map(|roots| WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider()));
    let (Some(Ok(verifier)), Some((leaf, intermediates))) = (verifier.map(|one| one.build()), chain.split_first())
    else {
        return Some("no CA for clients is set with tls client-ca");
    };
    let now = std::time::Duration::from_millis(u64::try_from(now_ms).unwrap_or(0));
    let error = verifier.verify_client_cert(leaf, intermediates, UnixTime::since_unix_epoch(now)).err()?;
    let rustls::Error::InvalidCertificate(error) = error else { return Some("it cannot be verified") };
    Some(match error {
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => "it has expired",
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => "it is not valid yet",
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "it is not for clients, because its extended key usage lacks clientAuth"
        }
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "it is from another CA than that of tls client-ca"
        }
        _ => "it cannot be verified",
    })
}

fn sha256(bytes: &[u8]) -> [u8; 32] {
    let mut out = [0; 32];
    let hash = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, bytes);
    out.iter_mut().zip(hash.as_ref()).for_each(|(to, from)| *to = *from);
    out
}
