//! `route show`: which messages take a route and where they go, then the settings that differ from their defaults.

use posthouse_client::setting_values::written;
use posthouse_policy::route::SendConnector;
use posthouse_policy::setting::{Kind, Record, Setting};
use posthouse_proto::v1::{Route, StringList};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde_json::Value;
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::console::Console;
use crate::error::{Exit, Failure};
use crate::output::{Format, Tone, flattened, or_dash, plain};

/// Settings that the first lines have.
const IN_SUMMARY: [&str; 8] =
    ["enabled", "address_spaces", "senders", "connectors", "mx", "smart_hosts", "tls", "auth_user"];

/// Prints a route.
pub(super) fn show(console: &Console, route: &Route) -> Result<Exit, Failure> {
    let is_wide = console.out.format == Format::Wide;
    if !is_wide && console.out.format != Format::Table {
        console.out.show("route-show", route, "name")?;
        return Ok(Exit::Done);
    }
    let mut page = console.out.page();
    page.push(&format!("{}  ", route.name));
    match route.enabled {
        Some(false) => page.paint(Tone::Warning, "disabled"),
        _ => page.paint(Tone::Good, "enabled"),
    }
    page.line("");
    page.facts(&summary(route));
    let settings = settings(route, is_wide);
    if !settings.is_empty() {
        page.line(if is_wide { "\nAll settings" } else { "\nChanged settings" });
        page.facts(&settings);
    }
    page.print()?;
    Ok(Exit::Done)
}

fn summary(route: &Route) -> Vec<(&'static str, String)> {
    let words = |list: &Option<StringList>| list.as_ref().map(|list| list.values.join(", ")).unwrap_or_default();
    let mut facts = vec![("for", words(&route.address_spaces))];
    let conditions = [("only senders", words(&route.senders)), ("only connectors", words(&route.connectors))];
    facts.extend(conditions.into_iter().filter(|(_, list)| !list.is_empty()));
    facts.push(("next hop", if route.mx == Some(true) { "MX".to_owned() } else { words(&route.smart_hosts) }));
    facts.push(("TLS", or_dash(route.tls.as_deref().unwrap_or_default())));
    let login = match (route.auth_user.as_deref().unwrap_or_default(), route.oauth_grant.as_str()) {
        ("", _) => "none".to_owned(),
        (user, "") => format!("{user}, with a password"),
        (user, grant) => format!("{user}, with OAuth2 ({})", grant.replace('_', " ")),
    };
    facts.push(("login", login));
    facts
}

/// All settings, or those that differ from their defaults, under the names of their flags.
fn settings(route: &Route, is_all: bool) -> Vec<(String, String)> {
    let values = flattened(route);
    let mut settings = Vec::new();
    for setting in SendConnector::settings().filter(|setting| !IN_SUMMARY.contains(&setting.name)) {
        let value = values.get(setting.name).unwrap_or(&Value::Null);
        if is_all || !setting.is_default(value) {
            settings.extend(in_words(setting, value).into_iter().map(|text| (setting.long_flag(), text)));
        }
    }
    if is_all {
        settings.push(("revision".to_owned(), route.revision.to_string()));
    }
    settings
}

/// One line, or one for each CA.
fn in_words(setting: &Setting, value: &Value) -> Vec<String> {
    match (setting.kind, value.as_str()) {
        (Kind::Pem, Some(pem)) if !pem.is_empty() => {
            let described = CertificateDer::pem_slice_iter(pem.as_bytes()).map(|der| authority(&der.ok()?));
            described.map(|text| text.unwrap_or_else(|| "a damaged certificate".to_owned())).collect()
        }
        (Kind::Seconds, _) if setting.is_default(value) => vec!["as in the node file".to_owned()],
        _ => vec![plain(&written(setting, value))],
    }
}

/// The subject and the end of a CA.
fn authority(der: &CertificateDer<'_>) -> Option<String> {
    let (_, parsed) = X509Certificate::from_der(der).ok()?;
    let end = jiff::Timestamp::from_second(parsed.validity().not_after.timestamp()).ok()?;
    Some(format!("{}, ends {}", parsed.subject(), end.strftime("%Y-%m-%d")))
}
