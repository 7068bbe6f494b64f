//! TLS towards servers whose certificate is not verified against an authority: opportunistic delivery and health
//! checks. TLS 1.2 and 1.3 only.

use std::sync::Arc;

use rustls::ClientConfig;
use rustls::pki_types::{CertificateDer, ServerName};

use crate::certificate_rule::{CertificateRule, ServerChain, client_config};

/// Accepts any certificate: opportunistic TLS (RFC 3207 §4.1, RFC 7435) encrypts without proving who the server is. The
/// handshake signature is not verified either: it would only prove that the server holds the key of an unverified
/// certificate, and webpki cannot read version 1 certificates, which `openssl x509 -req` writes.
#[derive(Debug)]
struct AnyCertificate;

impl CertificateRule for AnyCertificate {
    fn check(&self, _shown: &ServerChain<'_>) -> Result<(), rustls::Error> {
        Ok(())
    }

    fn needs_proof(&self) -> bool {
        false
    }
}

/// TLS without verification, for next hops with `tls = opportunistic` or `required`.
///
/// # Errors
/// When rustls refuses.
pub fn opportunistic_client_config() -> Result<Arc<ClientConfig>, rustls::Error> {
    Ok(Arc::new(client_config(Arc::new(AnyCertificate), rustls::DEFAULT_VERSIONS)?))
}

/// TLS that only fetches the server's certificates, for [`check_validity`].
///
/// # Errors
/// When rustls refuses.
pub fn certificate_probe_config() -> Result<Arc<ClientConfig>, rustls::Error> {
    let mut config = ClientConfig::clone(&*opportunistic_client_config()?);
    // A resumed session carries no certificate.
    config.resumption = rustls::client::Resumption::disabled();
    Ok(Arc::new(config))
}

/// A server name for connections that do not verify it; no SNI is sent for an address (RFC 6066 §3).
#[must_use]
pub fn any_name() -> ServerName<'static> {
    ServerName::IpAddress(std::net::IpAddr::V4(std::net::Ipv4Addr::UNSPECIFIED).into())
}

/// How long before its end a certificate is warned of: 30 days, or a quarter of its lifetime if that is less. ACME clients
/// renew when a third is left.
#[must_use]
pub fn warning_time_ms(from_ms: i64, until_ms: i64) -> i64 {
    (until_ms.saturating_sub(from_ms) / 4).clamp(0, 30 * 24 * 3600 * 1000)
}

/// Checks that every certificate of a chain is within its validity period.
///
/// # Errors
/// The reason, as text for a log or status line.
pub fn check_validity(chain: &[CertificateDer<'_>], now_ms: i64) -> Result<(), String> {
    if chain.is_empty() {
        return Err("the server sent no certificate".to_owned());
    }
    for der in chain {
        let (_, certificate) = x509_parser::parse_x509_certificate(der).map_err(|error| error.to_string())?;
        let validity = certificate.validity();
        let (from, until) = (validity.not_before.timestamp(), validity.not_after.timestamp());
        if now_ms < from.saturating_mul(1000) {
            return Err(format!("not before {}", crate::clock::rfc3339(from.saturating_mul(1000))));
        }
        if now_ms > until.saturating_mul(1000) {
            return Err(format!("expired at {}", crate::clock::rfc3339(until.saturating_mul(1000))));
        }
    }
    Ok(())
}
