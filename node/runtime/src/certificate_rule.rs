//! Rules for the certificates of servers, and the TLS configuration that applies one. Only the judgement of the
//! certificate differs; signatures are verified the same way everywhere.

use std::fmt::Debug;
use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{
    CryptoProvider, verify_tls12_signature, verify_tls13_signature, verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::{CertificateDer, ServerName, SignatureVerificationAlgorithm, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme, SupportedProtocolVersion,
};
use x509_parser::certificate::X509Certificate;
use x509_parser::parse_x509_certificate;

/// What a server shows in a handshake.
pub struct ServerChain<'a> {
    pub end_entity: &'a CertificateDer<'a>,
    pub intermediates: &'a [CertificateDer<'a>],
    /// The name to which the client connected.
    pub server_name: &'a ServerName<'a>,
    ocsp_response: &'a [u8],
    now: UnixTime,
}

/// Decides whether a client accepts a server's certificate.
pub trait CertificateRule: Debug + Send + Sync {
    /// # Errors
    /// Why the certificate is not accepted; the handshake then fails.
    fn check(&self, shown: &ServerChain<'_>) -> Result<(), rustls::Error>;

    /// Whether the server must prove that it has the certificate's key.
    fn needs_proof(&self) -> bool {
        true
    }
}

impl ServerChain<'_> {
    /// Checks the chain, the dates and `name` by the standard rules.
    ///
    /// # Errors
    /// When one of them is wrong.
    pub fn verify(&self, verifier: &WebPkiServerVerifier, name: &ServerName<'_>) -> Result<(), rustls::Error> {
        let Self { end_entity, intermediates, ocsp_response, now, .. } = self;
        verifier.verify_server_cert(end_entity, intermediates, name, ocsp_response, *now).map(drop)
    }

    /// As [`Self::verify`], with one certificate of the chain as the only authority.
    ///
    /// # Errors
    /// Also when that certificate cannot be an authority.
    pub fn verify_under(&self, authority: &CertificateDer<'_>, name: &ServerName<'_>) -> Result<(), rustls::Error> {
        let mut roots = RootCertStore::empty();
        roots.add(authority.clone().into_owned())?;
        let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider())
            .build()
            .map_err(|error| rustls::Error::General(error.to_string()))?;
        self.verify(&verifier, name)
    }

    /// Whether `authority` itself has signed the server's certificate, and that is valid now. For certificates of
    /// X.509 version 1, which have no extensions to check.
    #[must_use]
    pub fn is_issued_by(&self, authority: &CertificateDer<'_>) -> bool {
        let (Ok((_, own)), Ok((_, signer))) =
            (parse_x509_certificate(self.end_entity), parse_x509_certificate(authority))
        else {
            return false;
        };
        let (validity, now) = (own.validity(), i64::try_from(self.now.as_secs()).unwrap_or(i64::MAX));
        let algorithms = provider().signature_verification_algorithms.all.iter();
        (validity.not_before.timestamp()..=validity.not_after.timestamp()).contains(&now)
            && has_signed(&signer, algorithms, own.tbs_certificate.as_ref(), &own.signature_value.data)
    }
}

/// TLS for a client that accepts the certificates that `rule` accepts, without a certificate of its own.
///
/// # Errors
/// When rustls refuses.
pub fn client_config(
    rule: Arc<dyn CertificateRule>,
    versions: &[&'static SupportedProtocolVersion],
) -> Result<ClientConfig, rustls::Error> {
    Ok(ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(versions)?
        .dangerous()
        .with_custom_certificate_verifier(verifier(rule))
        .with_no_client_auth())
}

/// The rule as rustls takes it.
#[must_use]
pub fn verifier(rule: Arc<dyn CertificateRule>) -> Arc<dyn ServerCertVerifier> {
    Arc::new(RuleVerifier { rule, provider: provider() })
}

/// A certificate that webpki cannot read, such as one of X.509 version 1. Only a rule that knows its key accepts it.
fn unreadable_for_webpki<'a>(certificate: &'a CertificateDer<'a>) -> Option<X509Certificate<'a>> {
    ParsedCertificate::try_from(certificate).err()?;
    parse_x509_certificate(certificate).ok().map(|(_, parsed)| parsed)
}

/// Whether the key of `signer` has made `signature`, by one of `algorithms`.
fn has_signed<'a>(
    signer: &X509Certificate<'_>,
    mut algorithms: impl Iterator<Item = &'a &'static dyn SignatureVerificationAlgorithm>,
    message: &[u8],
    signature: &[u8],
) -> bool {
    let key = &signer.public_key().subject_public_key.data;
    algorithms.any(|algorithm| algorithm.verify_signature(key, message, signature).is_ok())
}

/// The crypto provider that the process has installed, or else aws-lc-rs.
#[must_use]
pub fn provider() -> Arc<CryptoProvider> {
    CryptoProvider::get_default().cloned().unwrap_or_else(|| Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
}

#[derive(Debug)]
struct RuleVerifier {
    rule: Arc<dyn CertificateRule>,
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for RuleVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let shown = ServerChain { end_entity, intermediates, server_name, ocsp_response, now };
        self.rule.check(&shown).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        if !self.rule.needs_proof() {
            return Ok(HandshakeSignatureValid::assertion());
        }
        let algorithms = &self.provider.signature_verification_algorithms;
        let Some(parsed) = unreadable_for_webpki(cert) else {
            return verify_tls12_signature(message, cert, dss, algorithms);
        };
        // rustls has this check with a key alone only for TLS 1.3.
        let of_scheme = algorithms.mapping.iter().filter(|(scheme, _)| *scheme == dss.scheme).flat_map(|(_, all)| *all);
        match has_signed(&parsed, of_scheme, message, dss.signature()) {
            true => Ok(HandshakeSignatureValid::assertion()),
            false => Err(CertificateError::BadSignature.into()),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        if !self.rule.needs_proof() {
            return Ok(HandshakeSignatureValid::assertion());
        }
        let algorithms = &self.provider.signature_verification_algorithms;
        match unreadable_for_webpki(cert) {
            Some(parsed) => {
                verify_tls13_signature_with_raw_key(message, &parsed.public_key().raw.into(), dss, algorithms)
            }
            None => verify_tls13_signature(message, cert, dss, algorithms),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
