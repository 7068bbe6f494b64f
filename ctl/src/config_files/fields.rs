//! The keys of objects: the rows of their tables of settings, and the shortcuts of their
//! commands. A file accepts what a flag accepts, and two spellings of a value are equal.

use std::path::Path;

use clap::ValueEnum;
use posthouse_client::parse;
use posthouse_policy::setting::{Field, Reach, Record};
use posthouse_proto::v1::{Connector, Credential};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::Fields;
use crate::commands::connector::flags::ConnectorFlags;
use crate::commands::credential::flags::CredentialFlags;
use crate::commands::route::authorities_in;
use crate::error::Failure;
use crate::output::flattened;
use crate::setting_values::{self, Given, written};

/// The settings `R` of an API object that differ from their defaults.
pub(super) fn of<R: Record>(object: &impl Serialize) -> Fields {
    let object = flattened(object);
    let field = |field: &Field<R>| {
        let given = object.get(field.name).filter(|value| !value.is_null())?;
        let value = written(field, &field.canonical(given));
        (value != written(field, &field.default)).then(|| (field.key().to_owned(), value))
    };
    R::fields().iter().filter(|field| field.reach != Reach::Shown).filter_map(field).collect()
}

/// The keys of a file as [`of`] spells them, after a way through the message `M`.
///
/// # Errors
/// As [`message`].
pub(super) fn canonical<R: Record, M: Serialize + DeserializeOwned>(
    name: &str,
    fields: &Fields,
) -> Result<Fields, Failure> {
    Ok(of::<R>(&message::<R, M>(name, fields)?))
}

/// Id and fields of an accepted domain.
pub(super) fn domain(name: &str, kind: &str) -> (String, Fields) {
    let fields = vec![("name".to_owned(), name.into()), ("type".to_owned(), kind.into())];
    (name.trim_start_matches("*.").to_owned(), fields)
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

/// The message of an object that has only these keys. Its `tls_ca` may be in a file.
///
/// # Errors
/// When a value is not valid, or a file cannot be read.
pub(super) fn message<R: Record, M: DeserializeOwned>(name: &str, fields: &Fields) -> Result<M, Failure> {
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
