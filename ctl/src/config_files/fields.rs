//! The keys of connectors, routes and credentials: the rows of their tables of settings, and the shortcuts of their
//! commands. A file accepts what a flag accepts, and two spellings of a value are equal.

use std::path::Path;

use clap::ValueEnum;
use posthouse_client::parse;
use posthouse_policy::connector::ReceiveConnector;
use posthouse_policy::credential::Credential as StoredCredential;
use posthouse_policy::credential::Directory;
use posthouse_policy::route::{Alert, SendConnector};
use posthouse_policy::setting::{Field, Reach, Record, Setting};
use posthouse_proto::v1::{self, Connector, Credential, Route};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::{Fields, Kind};
use crate::commands::connector::flags::ConnectorFlags;
use crate::commands::credential::flags::CredentialFlags;
use crate::commands::route::authorities_in;
use crate::error::Failure;
use crate::output::flattened;
use crate::setting_values::{self, Given, written};

/// The settings of a kind that files have, and its other keys.
fn table(kind: Kind) -> (Vec<&'static Setting>, &'static [&'static str]) {
    let (mut settings, others): (Vec<&Setting>, &[&str]) = match kind {
        Kind::Connector => {
            (ReceiveConnector::settings().collect(), &["remote_ip_ranges", "template", "relay", "auth", "tls"])
        }
        Kind::Route => {
            (SendConnector::settings().collect(), &["tls_ca_file", "auth_password_file", "oauth_secret_file"])
        }
        Kind::Credential => (StoredCredential::settings().collect(), &["own_domain"]),
        Kind::Alert => (Alert::settings().collect(), &["tls_ca_file", "url_file"]),
        Kind::Directory => (Directory::settings().collect(), &["tls_ca_file", "password_file"]),
        _ => (Vec::new(), &[]),
    };
    settings.retain(|setting| setting.reach != Reach::Shown);
    (settings, others)
}

/// The keys of a kind, without their aliases.
pub(super) fn keys(kind: Kind) -> impl Iterator<Item = &'static str> {
    let (settings, others) = table(kind);
    settings.into_iter().map(Setting::key).chain(others.iter().copied())
}

/// Whether a kind has this key or alias.
pub(super) fn is_key(kind: Kind, key: &str) -> bool {
    let (settings, others) = table(kind);
    others.contains(&key) || settings.iter().any(|setting| setting_values::is_key(setting, key))
}

/// The settings of an API object that differ from their defaults.
pub(super) fn of(kind: Kind, object: &impl Serialize) -> Fields {
    fn changed<R: Record>(object: &Value) -> Fields {
        let field = |field: &Field<R>| {
            let given = object.get(field.name).filter(|value| !value.is_null())?;
            let value = written(field, &field.canonical(given));
            (value != written(field, &field.default)).then(|| (field.key().to_owned(), value))
        };
        R::fields().iter().filter(|field| field.reach != Reach::Shown).filter_map(field).collect()
    }
    match kind {
        Kind::Connector => changed::<ReceiveConnector>(&flattened(object)),
        Kind::Route => changed::<SendConnector>(&flattened(object)),
        Kind::Credential => changed::<StoredCredential>(&flattened(object)),
        Kind::Alert => changed::<Alert>(&flattened(object)),
        Kind::Directory => changed::<Directory>(&flattened(object)),
        _ => Fields::new(),
    }
}

/// The default of a key, in words that its flag accepts.
pub(super) fn default(kind: Kind, key: &str) -> Value {
    let found = table(kind).0.into_iter().find(|setting| setting.key() == key);
    found.map_or(Value::Null, |setting| written(setting, &setting.default))
}

/// The connector that has only these keys.
///
/// # Errors
/// When a value is not valid, or they contradict each other.
pub(super) fn connector(name: &str, fields: &Fields) -> Result<Connector, Failure> {
    let mut flags = ConnectorFlags::default();
    for (key, value) in fields {
        match key.as_str() {
            "template" => flags.template = Some(shortcut(key, value)?),
            "relay" => flags.relay = Some(shortcut(key, value)?),
            "auth" => flags.auth = Some(shortcut(key, value)?),
            "tls" => flags.tls = Some(shortcut(key, value)?),
            _ => add(&mut flags.settings, key, value)?,
        }
    }
    if flags.tls.is_some() && flags.settings.has("require_tls") {
        return Err(Failure::usage("tls cannot be used with require_tls", "", "delete one"));
    }
    flags.connector(name, None)
}

/// The route that has only these keys.
///
/// # Errors
/// When a value is not valid, or a file cannot be read.
pub(super) fn route(name: &str, fields: &Fields) -> Result<Route, Failure> {
    with_authorities::<SendConnector, _>(name, fields)
}

/// The receiver of alerts that has only these keys.
///
/// # Errors
/// As [`route`].
pub(super) fn alert(name: &str, fields: &Fields) -> Result<v1::Alert, Failure> {
    with_authorities::<Alert, _>(name, fields)
}

/// The directory that has only these keys.
///
/// # Errors
/// As [`route`].
pub(super) fn directory(name: &str, fields: &Fields) -> Result<v1::Directory, Failure> {
    with_authorities::<Directory, _>(name, fields)
}

/// The message of an object whose `tls_ca` may be in a file.
fn with_authorities<R: Record, M: DeserializeOwned>(name: &str, fields: &Fields) -> Result<M, Failure> {
    let (mut given, mut in_file) = (Given::<R>::default(), Given::default());
    for (key, value) in fields {
        match key.as_str() {
            "tls_ca_file" => in_file.add("tls_ca", &authorities_in(Path::new(&text(value)))?)?,
            _ => add(&mut given, key, value)?,
        }
    }
    given.complete(&in_file);
    given.named(name)
}

/// The credential that has only these keys.
///
/// # Errors
/// When a value is not valid, or they contradict each other.
pub(super) fn credential(user: &str, fields: &Fields) -> Result<Credential, Failure> {
    let mut flags = CredentialFlags::default();
    for (key, value) in fields {
        match key.as_str() {
            // It belongs to the password.
            "scram" => {}
            "own_domain" => flags.own_domain = *value == true,
            _ => add(&mut flags.settings, key, value)?,
        }
    }
    if flags.own_domain && flags.settings.has("senders") {
        return Err(Failure::usage("own_domain cannot be used with senders", "", "delete one"));
    }
    flags.credential(user)
}

/// Each entry of a list counts like a repeated flag.
fn add<R: Record>(given: &mut Given<R>, key: &str, value: &Value) -> Result<(), Failure> {
    match value {
        Value::Array(entries) if !entries.is_empty() => {
            entries.iter().try_for_each(|entry| given.add(key, &text(entry)))
        }
        other => given.add(key, &text(other)),
    }
}

fn shortcut<T: ValueEnum>(key: &str, value: &Value) -> Result<T, Failure> {
    T::from_str(&text(value), false).map_err(|_| {
        let known: Vec<String> = T::value_variants().iter().map(parse::word).collect();
        setting_values::invalid(key, &text(value), format!("possible values: {}", known.join(", ")))
    })
}

/// A value as a flag has it; an empty list is an empty text.
pub(super) fn text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().map(text).collect::<Vec<_>>().join(","),
        Value::Null => String::new(),
        other => other.to_string(),
    }
}
