//! Warns of virtual addresses, and of a name of the console, that the certificates lack. Clients that are configured
//! with such an address, and check the certificate, refuse the connection.

use std::collections::BTreeSet;
use std::net::IpAddr;

use posthouse_core::pki::is_issued_by;
use posthouse_core::tls::{Wanted, certificate_without_sni};
use posthouse_policy::advice::{Warning, WarningKind, command};
use posthouse_policy::state::{Certificate, ClusterState};
use posthouse_proto::v1::SettingValue;

/// The setting that lists them.
const SETTING: &str = "virtual_addresses";

/// A certificate that clients of an address get, and that is not for this address.
struct Lacking {
    certificate: String,
    address: IpAddr,
    /// Whether the cluster can issue it again.
    own_ca: bool,
}

/// Warnings for `status`: certificates of the cluster's own CA, because one command adds the address. Other CAs rarely
/// sign addresses, and then clients use the name.
pub(crate) fn status_warnings(state: &ClusterState) -> Vec<Warning> {
    lacking(state, &state.settings.virtual_ips()).iter().filter(|lacking| lacking.own_ca).map(words).collect()
}

/// Warnings for a change of settings that adds virtual addresses, or names the console.
pub(crate) fn change_warnings(state: &ClusterState, values: &[SettingValue]) -> Vec<Warning> {
    let texts = values.iter().filter(|one| one.key == SETTING).filter_map(|one| one.value.as_deref());
    let addresses = texts.flat_map(|text| text.split(',')).filter_map(|text| text.trim().parse::<IpAddr>().ok());
    let added: Vec<IpAddr> = addresses.filter(|address| !state.settings.virtual_ips().contains(address)).collect();
    let not_served = added.iter().filter(|_| state.settings.served_addresses.is_some()).map(|address| {
        let warning = Warning::remark(format!("this setting does not make the machines take {address}"));
        warning.remedy("", command!("posthousectl vip add", address))
    });
    not_served.chain(address_warnings(state, &added)).chain(of_console(state, values)).collect()
}

/// Warnings for the certificates that lack these virtual addresses.
pub(super) fn address_warnings(state: &ClusterState, addresses: &[IpAddr]) -> Vec<Warning> {
    lacking(state, addresses).iter().map(words).collect()
}

/// Warns of a new `console_url` whose host is in no certificate.
fn of_console(state: &ClusterState, values: &[SettingValue]) -> Option<Warning> {
    let url = values.iter().rfind(|one| one.key == "console_url")?.value.as_deref();
    let url: http::Uri = url.filter(|url| *url != state.settings.console_url)?.parse().ok()?;
    let host = url.host().filter(|_| url.scheme_str() == Some("https"))?.trim_matches(['[', ']']);
    if state.certificates.values().any(|found| is_for_host(&found.value, host)) {
        return None;
    }
    let warning =
        Warning::remark(format!("no certificate is for {host}, so browsers and scripts refuse the console there"));
    let ca_pem = &state.facts.as_ref()?.ca_pem;
    let shown = certificate_without_sni(state, Wanted::default());
    let remedy = match shown.filter(|shown| is_issued_by(&shown.chain_pem, ca_pem)) {
        Some(own) => {
            let names = own.names.iter().map(String::as_str).chain([host]);
            command!("posthousectl tls issue", own.name).option("--smtp-name", names)
        }
        None => command!("posthousectl tls import NAME --cert FILE --key FILE"),
    };
    Some(warning.remedy("unless a proxy has its own certificate", remedy))
}

/// Whether a certificate has this name or address, or the wildcard for it.
pub(crate) fn is_for_host(certificate: &Certificate, host: &str) -> bool {
    let wildcard = host.split_once('.').map(|(_, parent)| format!("*.{parent}")).unwrap_or_default();
    certificate.names.iter().any(|own| own.eq_ignore_ascii_case(host) || own.eq_ignore_ascii_case(&wildcard))
}

/// Warnings for a certificate that replaces a certificate with a virtual address.
pub(crate) fn import_warnings(state: &ClusterState, new: &Certificate) -> Vec<Warning> {
    let Some(old) = state.certificates.get(&new.name) else { return Vec::new() };
    let has = |one: &Certificate, address: &IpAddr| one.names.iter().any(|name| name.parse() == Ok(*address));
    let lost =
        state.settings.virtual_ips().into_iter().filter(|address| has(&old.value, address) && !has(new, address));
    lost.map(|address| words(&Lacking { certificate: new.name.clone(), address, own_ca: false })).collect()
}

fn lacking(state: &ClusterState, addresses: &[IpAddr]) -> Vec<Lacking> {
    let connectors = state.connectors.values().map(|found| &found.value);
    let used = connectors.filter(|connector| connector.enabled && connector.offers_tls()).filter_map(|connector| {
        let (certificate, fqdn) = (connector.tls_certificate_name.as_deref(), connector.fqdn.as_deref());
        certificate_without_sni(state, Wanted { certificate, fqdn, client_certificates: false })
    });
    let used: BTreeSet<String> = used.map(|certificate| certificate.name.clone()).collect();
    let ca_pem = state.facts.as_ref().map(|facts| facts.ca_pem.as_str()).unwrap_or_default();
    let mut lacking = Vec::new();
    for certificate in used.iter().filter_map(|name| state.certificates.get(name)).map(|found| &found.value) {
        let names: BTreeSet<IpAddr> = certificate.names.iter().filter_map(|name| name.parse().ok()).collect();
        lacking.extend(addresses.iter().filter(|address| !names.contains(address)).map(|address| Lacking {
            certificate: certificate.name.clone(),
            address: *address,
            own_ca: is_issued_by(&certificate.chain_pem, ca_pem),
        }));
    }
    lacking
}

fn words(lacking: &Lacking) -> Warning {
    let Lacking { certificate, address, own_ca } = lacking;
    let problem =
        format!("certificate \"{certificate}\" is not for {address}, so clients that use this address refuse it");
    let warning = Warning::new(WarningKind::CertificateLacksAddress, problem).about("certificate", certificate);
    if *own_ca {
        return warning.remedy("", command!("posthousectl tls issue", certificate));
    }
    warning.remedy(
        "give them one of its names, import a certificate with the address, or turn TLS off for them",
        command!("posthousectl connector create NAME --like CONNECTOR --from ADDRESS --tls off"),
    )
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::sync::Arc;

    use posthouse_core::pki::{Authority, DataKey};
    use posthouse_core::tls::issue_certificate;
    use posthouse_policy::connector::ReceiveConnector;
    use posthouse_policy::state::{ClusterFacts, SealedSecret, Versioned};
    use time::OffsetDateTime;

    use super::*;

    /// A cluster whose certificate is for 10.20.0.25, and which is signed by its own CA or by another.
    fn state(own_ca: bool) -> ClusterState {
        let now = OffsetDateTime::now_utc();
        let ((ours, _), (other, _)) =
            (Authority::create("ours", "id", now).unwrap(), Authority::create("other", "id", now).unwrap());
        let names = ["smtp.corp.example".to_owned(), "10.20.0.25".to_owned()];
        let signer = if own_ca { &ours } else { &other };
        let certificate = issue_certificate(
            signer,
            &DataKey::generate(),
            "default",
            &names,
            posthouse_core::pki::KeyType::Ecdsa,
            now,
        )
        .unwrap();
        let facts = ClusterFacts {
            name: "test".to_owned(),
            id: "id".to_owned(),
            ca_pem: ours.ca_pem().to_owned(),
            sealed_ca_key: SealedSecret(String::new()),
            next_node_id: 1,
            created_at_ms: 0,
            is_unconfigured: false,
            level: 2,
            generation: 0,
            lineage: 0,
            next_ca_key: None,
            ca_bridge: String::new(),
            removed: Vec::new(),
            losses: Default::default(),
            former_labels: Default::default(),
        };
        let mut state = ClusterState { facts: Some(Arc::new(facts)), ..ClusterState::default() };
        let certificate = Versioned { revision: 1, value: Arc::new(certificate) };
        Arc::make_mut(&mut state.certificates).insert("default".to_owned(), certificate);
        let connector = Versioned { revision: 1, value: Arc::new(ReceiveConnector::default_submission()) };
        Arc::make_mut(&mut state.connectors).insert("submission".to_owned(), connector);
        state
    }

    #[test]
    fn an_address_that_the_certificate_lacks_is_reported() {
        let set = |value: &str| [SettingValue { key: SETTING.to_owned(), value: Some(value.to_owned()) }];
        for own_ca in [true, false] {
            let mut state = state(own_ca);
            assert!(change_warnings(&state, &set("10.20.0.25")).is_empty());
            let warnings = change_warnings(&state, &set("10.20.0.25, fd00::25"));
            assert!(warnings.len() == 1 && warnings[0].to_string().contains("not for fd00::25"), "{warnings:?}");
            let fix = if own_ca { "posthousectl tls issue default" } else { "--tls off" };
            assert!(warnings[0].to_string().contains(fix), "{warnings:?}");
            Arc::make_mut(&mut state.settings).virtual_addresses = vec!["10.20.0.26".parse().unwrap()];
            assert_eq!(status_warnings(&state).len(), usize::from(own_ca));
            assert!(change_warnings(&state, &set("10.20.0.26")).is_empty(), "it was there before");
        }
    }
}
