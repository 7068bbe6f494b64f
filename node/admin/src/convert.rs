//! Converts between API messages and domain types. Input is parsed into validated types, and an error names the invalid
//! field. Output has every field set.

use std::collections::BTreeSet;

use posthouse_client::range_list;
use posthouse_core::config::is_name;
use posthouse_policy::advice::Warning;
use posthouse_policy::connector::{DomainKind, ParsedRange, RemoteIpRange, is_our_postmaster};
use posthouse_policy::credential::{Credential, Verifier};
use posthouse_policy::setting::{InvalidValue, Record};
use posthouse_policy::state::{AcceptedDomain, AllowlistEntry, RelayGain, Settings, StateView, Versioned};
use posthouse_proto::problem::code;
use posthouse_proto::v1::{self, StringList};
use posthouse_runtime::clock::rfc3339;
use posthouse_smtp::mail::{Domain, Mailbox};
use tonic::Status;

use super::problem::{invalid, reject};

pub(super) fn bad(code: &str, field: &str, cause: impl ToString) -> Status {
    let flag = match field {
        "smart_hosts" => "to".to_owned(),
        _ => field.replace('_', "-"),
    };
    invalid(code, format!("{field} is not valid"), cause, &format!("correct --{flag}"))
}

pub(super) fn strings(values: impl IntoIterator<Item = impl ToString>) -> Option<StringList> {
    Some(StringList { values: values.into_iter().map(|value| value.to_string()).collect() })
}

/// Refuses authorities that no node could use.
pub(super) fn check_authorities(code: &str, pem: &str) -> Result<(), Status> {
    use rustls::pki_types::CertificateDer;
    use rustls::pki_types::pem::PemObject;
    let found: Vec<_> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    let is_usable = |one: &Result<CertificateDer<'_>, _>| {
        one.as_ref().is_ok_and(|der| rustls::RootCertStore::empty().add(der.clone()).is_ok())
    };
    let is_valid = pem.is_empty() || !found.is_empty() && found.iter().all(is_usable);
    if is_valid { Ok(()) } else { Err(bad(code, "tls_ca_file", "it has no certificate in PEM, or a damaged one")) }
}

/// Takes the settings that a request has, and keeps the others.
pub(super) fn merge_settings(code: &str, record: &mut impl Record, from: &impl serde::Serialize) -> Result<(), Status> {
    let invalid = |InvalidValue { setting, cause }| bad(code, setting.flag.unwrap_or_else(|| setting.key()), cause);
    record.merge(from).map_err(invalid)
}

/// Reads ranges that are to be stored. Returns a warning for each that had host bits set.
pub(super) fn ranges(texts: &[String]) -> Result<(Vec<RemoteIpRange>, Vec<Warning>), Status> {
    let parsed = range_list::items(texts).map_err(|(_, cause)| invalid_range(cause))?;
    Ok(distinct(texts, parsed))
}

/// As [`ranges`], for ranges that are stored already. A netmask may be among them.
pub(super) fn stored_ranges(texts: &[String]) -> Result<(Vec<RemoteIpRange>, Vec<Warning>), Status> {
    let parsed = texts.iter().map(|text| range_list::range(text)).collect::<Result<_, _>>().map_err(invalid_range)?;
    Ok(distinct(texts, parsed))
}

fn invalid_range(cause: String) -> Status {
    reject(code::RANGE_INVALID, "a remote IP range is not valid", cause)
}

fn distinct(texts: &[String], parsed: Vec<ParsedRange>) -> (Vec<RemoteIpRange>, Vec<Warning>) {
    let mut ranges = Vec::with_capacity(texts.len());
    let mut seen = BTreeSet::new();
    let mut warnings = Vec::new();
    for (text, parsed) in texts.iter().zip(parsed) {
        warnings.extend(range_list::host_bits_warning(text, parsed).map(Warning::remark));
        if seen.insert(parsed.range) {
            ranges.push(parsed.range);
        }
    }
    (ranges, warnings)
}

pub(super) fn gain_out(gain: &RelayGain) -> v1::RelayGain {
    v1::RelayGain {
        range: gain.range.to_string(),
        addresses: gain.range.size().to_string(),
        before: gain.before.clone(),
        after: gain.after.clone(),
    }
}

pub(super) fn entry_out(connector: &str, found: &Versioned<AllowlistEntry>, now_ms: i64) -> v1::AllowlistEntry {
    let entry = &found.value;
    v1::AllowlistEntry {
        connector: connector.to_owned(),
        range: entry.range.to_string(),
        // A cleared text is stored as a space.
        note: entry.note.trim().to_owned(),
        owner: entry.owner.trim().to_owned(),
        ticket: entry.ticket.trim().to_owned(),
        expires_at: entry.expires_at_ms.map(rfc3339),
        expired: entry.expires_at_ms.is_some_and(|at| at <= now_ms),
        created_by: entry.created_by.clone(),
        created_at: rfc3339(entry.created_at_ms),
        addresses: entry.range.size().to_string(),
        revision: found.revision,
        first_seen: String::new(),
        last_seen: String::new(),
        count: 0,
    }
}

/// The name that a domain is stored under: without `*.`, in lower case and as A-labels.
pub(super) fn bare(name: &str) -> String {
    let name = name.trim();
    let name = name.strip_prefix("*.").unwrap_or(name);
    // An invalid name is refused by the state.
    Domain::parse_utf8(name).map_or_else(|_| name.to_lowercase(), |domain| domain.as_str().to_owned())
}

/// Reads a domain's name and kind; `*.corp.example` includes all subdomains.
pub(super) fn domain_in(from: &v1::Domain, kept: Option<&AcceptedDomain>) -> Result<AcceptedDomain, Status> {
    let (name, with_subdomains) = (bare(&from.name), from.name.trim().starts_with("*."));
    let kind = match &from.r#type {
        None => kept.map_or(DomainKind::Authoritative, |kept| kept.kind),
        Some(kind) => kind.parse().map_err(|error| bad("PH-DOM-003", "type", error))?,
    };
    Ok(AcceptedDomain { name, with_subdomains, kind })
}

pub(super) fn domain_out(found: &Versioned<AcceptedDomain>) -> v1::Domain {
    let domain = &found.value;
    let prefix = if domain.with_subdomains { "*." } else { "" };
    v1::Domain {
        name: format!("{prefix}{}", domain.name),
        r#type: Some(domain.kind.to_string()),
        revision: found.revision,
    }
}

const CREDENTIAL: &str = "PH-CRED-003";

/// Applies the fields that the request has. Secrets are set elsewhere.
pub(super) fn merge_credential(mut credential: Credential, from: &v1::Credential) -> Result<Credential, Status> {
    // Ranges have an error code of their own, and may have host bits or be repeated.
    let mut from = from.clone();
    if let Some(list) = from.source_ranges.take() {
        credential.source_ranges = ranges(&list.values)?.0;
    }
    merge_settings(CREDENTIAL, &mut credential, &from)?;
    Ok(credential)
}

/// A credential without its secrets.
pub(super) fn credential_out(found: &Versioned<std::sync::Arc<Credential>>, now_ms: i64) -> v1::Credential {
    let credential = &found.value;
    v1::Credential {
        user: credential.user.clone(),
        revision: found.revision,
        expired: credential.expires_at_ms.is_some_and(|at| at <= now_ms),
        secrets: credential.live_verifiers(now_ms).map(secret_out).collect(),
        ..credential.message()
    }
}

/// When a secret was set and until when it is accepted, without the secret.
fn secret_out(verifier: &Verifier) -> v1::CredentialSecret {
    v1::CredentialSecret {
        id: verifier.id,
        created_at: rfc3339(verifier.created_at_ms),
        expires_at: verifier.expires_at_ms.map(rfc3339).unwrap_or_default(),
        scram: verifier.scram.is_some(),
    }
}

pub(super) fn settings_out(settings: &Settings) -> v1::ListSettingsReply {
    let all = Settings::fields().iter().map(|key| v1::Setting {
        key: key.name.to_owned(),
        value: key.value(settings),
        default_value: key.default_value(),
        meaning: key.help.to_owned(),
    });
    v1::ListSettingsReply { settings: all.collect(), revision: settings.revision }
}

/// Whether a text is an origin as browsers write it, with TLS or on loopback.
fn is_console_url(url: &str) -> bool {
    let Some((scheme, rest)) = url.strip_suffix('/').unwrap_or(url).split_once("://") else { return false };
    let Ok(authority) = rest.parse::<http::uri::Authority>() else { return false };
    let is_loopback = matches!(authority.host(), "localhost" | "127.0.0.1" | "[::1]");
    let has_port = rest.len() == authority.host().len() || authority.port_u16().is_some_and(|port| port != 443);
    (scheme == "https" || scheme == "http" && is_loopback) && has_port && !rest.contains('@')
}

/// Refuses an unknown time zone, an address that the console cannot have, and a postmaster address that is one of the cluster's own.
pub(super) fn check_settings(view: &StateView, values: &[v1::SettingValue]) -> Result<(), Status> {
    let named = |key| values.iter().filter(move |one| one.key == key).filter_map(|one| one.value.as_ref());
    if let Some(zone) = named("time_zone").find(|zone| jiff::tz::TimeZone::get(zone.trim()).is_err()) {
        let (cause, fix) =
            (format!("there is no zone \"{zone}\""), "write a name such as Europe/Berlin, as timedatectl does");
        return Err(invalid(code::SETTING_INVALID, "setting \"time_zone\" is not valid", cause, fix));
    }
    if let Some(url) = named("console_url").find(|url| !url.is_empty() && !is_console_url(url)) {
        let cause = format!("\"{url}\" is not https://HOST or https://HOST:PORT, without a path and without :443");
        let fix = "posthousectl settings set console_url=https://smtp.corp.example:8443";
        return Err(invalid(code::SETTING_INVALID, "setting \"console_url\" is not valid", cause, fix));
    }
    let is_host = |entry: &str| {
        entry.is_empty() || RemoteIpRange::parse(entry).is_ok() || Domain::parse(entry.trim_matches(['*', '.'])).is_ok()
    };
    if let Some(entry) = named("no_proxy").flat_map(|list| list.split(',')).find(|entry| !is_host(entry.trim())) {
        return Err(invalid(
            code::SETTING_INVALID,
            "setting \"no_proxy\" is not valid",
            format!("\"{entry}\" is no host, domain or range"),
            "leave out https:// and the port",
        ));
    }
    for text in named("postmaster") {
        if text.parse::<Mailbox>().is_ok_and(|reader| is_our_postmaster(&reader, view)) {
            let cause = format!(
                "{text} is a postmaster address of the cluster itself; mail to it would come back to the cluster"
            );
            let fix = "use another mailbox: posthousectl settings set postmaster=admin@corp.example";
            return Err(invalid(code::SETTING_INVALID, "setting \"postmaster\" is not valid", cause, fix));
        }
    }
    Ok(())
}

/// Checks a name that becomes part of a certificate.
pub(super) fn machine_name(name: &str) -> Result<(), Status> {
    if is_name(name) {
        return Ok(());
    }
    let cause = format!("\"{name}\" is not 1 to 63 letters, digits or hyphens");
    Err(reject("PH-NODE-004", "the name is not valid", cause))
}
