//! Finds certificates for clients that are missing or have expired.

use posthouse_core::pki::SUBMISSION_CERTIFICATE_NAME;
use posthouse_policy::state::{CertificateName, StateView};

/// Names a connector whose certificate has gone, for example because a renewed one has another issuer. A cluster
/// without any certificate has no TLS on purpose.
pub(super) fn missing(view: &StateView) -> Option<String> {
    let connectors = view.state.connectors.values().map(|found| &found.value);
    let mut named = connectors.filter(|connector| connector.enabled && connector.offers_tls());
    named.find_map(|connector| {
        let wanted = connector.tls_certificate_name.as_deref()?;
        let text =
            || format!("connector \"{}\" offers no TLS: the cluster has no certificate {wanted}", connector.name);
        (!view.state.has_certificate(connector)).then(text)
    })
}

/// Names the first certificate in use that has expired.
pub(super) fn expired(view: &StateView, now_ms: i64) -> Option<String> {
    let certificates = &view.state.certificates;
    let default = certificates.get(SUBMISSION_CERTIFICATE_NAME).or_else(|| certificates.values().next());
    let default = default.map(|found| found.value.name.as_str());
    let ended = certificates.values().map(|found| &found.value);
    let ended = ended.filter(|certificate| certificate.not_after_ms > 0 && certificate.not_after_ms <= now_ms);
    let is_named = |certificate| {
        let connectors = view.state.connectors.values().filter(|found| found.value.enabled);
        let mut names = connectors.filter_map(|found| found.value.tls_certificate_name.as_deref());
        names.any(|name| CertificateName::parse(name).selects(certificate))
    };
    let in_use = ended.filter(|found| Some(found.name.as_str()) == default || is_named(found));
    let gone = in_use.min_by_key(|certificate| certificate.not_after_ms)?;
    Some(format!("\"{}\" expired at {}", gone.name, posthouse_runtime::clock::rfc3339(gone.not_after_ms)))
}
