//! Warns of what follows from a connector's exceptions for old devices.

use std::collections::BTreeSet;

use crate::advice::{Warning, command};
use crate::connector::{Exception, ReceiveConnector};
use crate::state::{CertificateName, ClusterState};

/// The warnings that a change of `connector` adds. `state` has the change.
pub(in crate::state) fn warn_of_exceptions(
    before: &ClusterState,
    state: &ClusterState,
    connector: &ReceiveConnector,
) -> Vec<Warning> {
    let name = &connector.name;
    let old = before.connectors.get(name).map(|found| &*found.value);
    let is_new = |exception| connector.grants(exception) && old.is_none_or(|old| !old.grants(exception));
    let mut warnings = Vec::new();
    if is_new(Exception::UncheckedLogin) {
        warnings.push(Warning::remark(format!(
            "connector \"{name}\" accepts any user name and password: its clients have the rights of their addresses"
        )));
    }
    if is_new(Exception::OldTls) && connector.tls_certificate_name.is_none() {
        warnings.push(Warning::remark(format!(
            "all clients of connector \"{name}\" get a certificate of the cluster's CA; for clients that check it, \
             name another with --tls-certificate-name"
        )));
    }
    if connector.tls_certificate_name.is_some() {
        warnings.extend(shared_keys(state).difference(&shared_keys(before)).cloned());
    }
    warnings
}

/// A warning for each connector with old TLS whose certificate other connectors may present.
fn shared_keys(state: &ClusterState) -> BTreeSet<Warning> {
    let connectors = || state.connectors.values().map(|found| &*found.value);
    let mut warnings = BTreeSet::new();
    for connector in connectors().filter(|connector| connector.old_tls) {
        let Some(wanted) = connector.tls_certificate_name.as_deref().map(CertificateName::parse) else { continue };
        let certificates = state.certificates.values().map(|found| &found.value);
        for certificate in certificates.filter(|certificate| wanted.selects(certificate)) {
            // A connector that names no certificate presents any that a client asks for.
            let may_present = |other: &ReceiveConnector| {
                let named = other.tls_certificate_name.as_deref().map(CertificateName::parse);
                !other.old_tls && other.offers_tls() && named.is_none_or(|named| named.selects(certificate))
            };
            if connectors().any(may_present) {
                let (name, certificate) = (&connector.name, &certificate.name);
                let text = format!(
                    "connector \"{name}\" uses certificate {certificate} for old TLS, and other connectors can use it \
                     too: a weakness of old TLS would endanger their sessions"
                );
                let unset = command!("posthousectl connector set", name, "--tls-certificate-name", "");
                warnings.insert(Warning::remark(text).remedy("if its devices do not check the certificate", unset));
            }
        }
    }
    warnings
}
