//! The keys of objects: the rows of their tables of settings. Two spellings of a value are equal.

use posthouse_client::InputError;
use posthouse_client::setting_flags::Given;
use posthouse_client::setting_values::written;
use posthouse_policy::connector::ReceiveConnector;
use posthouse_policy::credential::Credential;
use posthouse_policy::setting::{Field, Reach, Record};
use posthouse_proto::v1;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::{Fields, field};

/// The settings `R` of an API object that differ from their defaults.
pub fn of<R: Record>(object: &impl Serialize) -> Fields {
    let object = serde_json::to_value(object).unwrap_or_default();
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
/// When a key is not known, or its value is not valid.
pub fn canonical<R: Record, M: Serialize + DeserializeOwned>(
    name: &str,
    fields: &Fields,
) -> Result<Fields, InputError> {
    Ok(of::<R>(&message::<R, M>(name, fields)?))
}

/// Id and fields of an accepted domain.
pub fn domain(name: &str, kind: &str) -> (String, Fields) {
    let fields = vec![("name".to_owned(), name.into()), ("type".to_owned(), kind.into())];
    (name.trim_start_matches("*.").to_owned(), fields)
}

/// The message of an object that has only these keys.
///
/// # Errors
/// When a value is not valid.
pub(crate) fn message<R: Record, M: DeserializeOwned>(name: &str, fields: &Fields) -> Result<M, InputError> {
    let mut given = Given::<R>::default();
    fields.iter().try_for_each(|(key, value)| add(&mut given, key, value))?;
    given.named(name)
}

pub(crate) fn connector(name: &str, fields: &Fields) -> Result<v1::Connector, InputError> {
    message::<ReceiveConnector, _>(name, fields)
}

/// Without `scram`, which belongs to the password.
pub(crate) fn credential(user: &str, fields: &Fields) -> Result<v1::Credential, InputError> {
    let mut given = Given::<Credential>::default();
    fields.iter().filter(|(key, _)| key != "scram").try_for_each(|(key, value)| add(&mut given, key, value))?;
    Ok(v1::Credential { user: user.to_owned(), ..given.message()? })
}

/// Each entry of a list counts like a repeated flag.
pub fn add<R: Record>(given: &mut Given<R>, key: &str, value: &Value) -> Result<(), InputError> {
    match value {
        Value::Array(entries) if !entries.is_empty() => {
            entries.iter().try_for_each(|entry| given.add(key, &text(entry)))
        }
        other => given.add(key, &text(other)),
    }
}

/// A value as a flag has it; an empty list is an empty text.
pub fn text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().map(text).collect::<Vec<_>>().join(","),
        Value::Null => String::new(),
        other => other.to_string(),
    }
}

/// The values of a field that is a list.
pub(super) fn list(fields: &Fields, key: &str) -> Vec<String> {
    field(fields, key).and_then(|value| value.as_array()).into_iter().flatten().map(text).collect()
}
