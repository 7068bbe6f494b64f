//! Reads a request in our JSON or in protobuf's JSON mapping, and returns it in ours. The mapping also has names in
//! camel case, numbers as strings, `null` for an absent field, bytes in base64, and no object around a `oneof`.

use std::collections::BTreeSet;
use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use posthouse_proto::schema::{FieldKind, FieldSchema, FieldShape, MessageSchema, messages};
use serde::de::{DeserializeSeed, Deserializer, Error, Expected, MapAccess, SeqAccess, Unexpected, Visitor};
use serde_json::{Map, Value};

/// Up to this number, a float has every integer.
const EXACT_MAX: f64 = ((1_u64 << 53) - 1) as f64;
const BYTE: FieldKind = FieldKind::Integer(0, 255);

pub(super) fn normalized(request: &'static MessageSchema, json: &[u8]) -> Result<Vec<u8>, serde_json::Error> {
    let mut reader = serde_json::Deserializer::from_slice(json);
    let wanted =
        Wanted { name: request.name, kind: FieldKind::Message(request), shape: FieldShape::Single, oneof: None };
    let value = wanted.deserialize(&mut reader)?;
    reader.end()?;
    serde_json::to_vec(&value)
}

/// The value that must come next.
#[derive(Clone, Copy)]
struct Wanted {
    /// Of its field, for errors.
    name: &'static str,
    kind: FieldKind,
    shape: FieldShape,
    /// It is the object around this `oneof` of the message.
    oneof: Option<&'static str>,
}

impl Wanted {
    fn of(field: &FieldSchema) -> Self {
        let shape = if field.shape == FieldShape::Single { FieldShape::Optional } else { field.shape };
        Self { name: field.name, kind: field.kind, shape, oneof: None }
    }

    /// An item of this list or map, which cannot be `null`.
    fn item(self, kind: FieldKind) -> Self {
        Self { kind, shape: FieldShape::Single, ..self }
    }

    /// The kind, unless a list or a map must come.
    fn single(self) -> Option<FieldKind> {
        matches!(self.shape, FieldShape::Single | FieldShape::Optional).then_some(self.kind)
    }

    fn integer(self, number: i128) -> Option<Value> {
        match self.single()? {
            FieldKind::Integer(min, max) if !(min.into()..=max.into()).contains(&number) => None,
            FieldKind::Integer(..) | FieldKind::Float => serde_json::Number::from_i128(number).map(Value::Number),
            _ => None,
        }
    }

    fn float(self, number: f64) -> Option<Value> {
        match self.single()? {
            FieldKind::Float => Some(number.into()),
            _ => self.integer(number as i128).filter(|_| number.fract() == 0.0 && number.abs() <= EXACT_MAX),
        }
    }

    fn message<'de, A: MapAccess<'de>>(self, message: &MessageSchema, mut map: A) -> Result<Value, A::Error> {
        let fields = || message.fields.iter().filter(|field| self.oneof.is_none() || field.oneof == self.oneof);
        let (mut object, mut seen) = (Map::new(), BTreeSet::new());
        while let Some(key) = map.next_key::<String>()? {
            let oneof = fields().filter_map(|field| field.oneof).find(|oneof| self.oneof.is_none() && *oneof == key);
            let (wanted, around) = match (fields().find(|field| has_name(field, &key)), oneof) {
                (Some(field), _) => (Self::of(field), field.oneof.filter(|_| self.oneof.is_none())),
                (None, Some(name)) => (Self { name, shape: FieldShape::Optional, oneof, ..self }, None),
                (None, None) => {
                    let known = fields().map(|field| format!("`{}`", field.name)).collect::<Vec<_>>().join(", ");
                    return Err(Error::custom(format_args!("unknown field `{key:.100}`, expected one of: {known}")));
                }
            };
            // Otherwise the order would decide between two values of `dry_run`.
            if !seen.insert(wanted.name) {
                return Err(Error::duplicate_field(wanted.name));
            }
            let value = match map.next_value_seed(wanted) {
                Err(_) if fields().any(|field| field.is_secret && field.name == wanted.name) => {
                    let expected: &dyn Expected = &wanted;
                    return Err(Error::custom(format_args!("invalid value, expected {expected}")));
                }
                value => value?,
            };
            let (name, value) = match (value, around) {
                (Value::Null, _) => continue,
                (value, Some(oneof)) => (oneof, Value::from_iter([(wanted.name, value)])),
                (value, None) => (wanted.name, value),
            };
            if object.insert(name.to_owned(), value).is_some() {
                return Err(Error::duplicate_field(name));
            }
        }
        match self.oneof {
            Some(oneof) if object.len() != 1 => Err(Error::custom(format_args!("`{oneof}` must have one field"))),
            _ if message.is_string_list() => Ok(object.into_values().next().unwrap_or(Value::Array(Vec::new()))),
            _ => Ok(object.into()),
        }
    }
}

/// The filter for messages was released as `letters`. `filter` is the name that other calls have for theirs.
fn has_name(field: &FieldSchema, key: &str) -> bool {
    let is_filter = matches!(field.kind, FieldKind::Message(message) if message.name == messages::LetterFilter.name);
    key == field.name || key == field.json_name || is_filter && key == "filter"
}

impl<'de> DeserializeSeed<'de> for Wanted {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, reader: D) -> Result<Value, D::Error> {
        reader.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Wanted {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.shape, self.kind) {
            (FieldShape::List, _) => f.write_str("an array"),
            (_, FieldKind::Message(message)) if message.is_string_list() => f.write_str("an array"),
            (FieldShape::Map, _) | (_, FieldKind::Message(_)) => f.write_str("an object"),
            (_, FieldKind::Bool) => f.write_str("true or false"),
            (_, FieldKind::String) => f.write_str("a string"),
            (_, FieldKind::Bytes) => f.write_str("an array of bytes, or base64"),
            (_, FieldKind::Float) => f.write_str("a number"),
            (_, FieldKind::Integer(min, max)) => write!(f, "a whole number from {min} to {max}"),
        }?;
        write!(f, " for `{}`", self.name)
    }

    fn visit_unit<E: Error>(self) -> Result<Value, E> {
        (self.shape != FieldShape::Single)
            .then_some(Value::Null)
            .ok_or_else(|| E::invalid_type(Unexpected::Unit, &self))
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<Value, E> {
        let is_wanted = matches!(self.single(), Some(FieldKind::Bool));
        is_wanted.then_some(Value::Bool(value)).ok_or_else(|| E::invalid_type(Unexpected::Bool(value), &self))
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<Value, E> {
        self.integer(number.into()).ok_or_else(|| E::invalid_value(Unexpected::Signed(number), &self))
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<Value, E> {
        self.integer(number.into()).ok_or_else(|| E::invalid_value(Unexpected::Unsigned(number), &self))
    }

    fn visit_f64<E: Error>(self, number: f64) -> Result<Value, E> {
        self.float(number).ok_or_else(|| E::invalid_value(Unexpected::Float(number), &self))
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Value, E> {
        let value = match self.single() {
            Some(FieldKind::String) => Some(text.into()),
            // Both alphabets of RFC 4648, with or without padding.
            Some(FieldKind::Bytes) => STANDARD_NO_PAD
                .decode(text.trim_end_matches('=').replace('-', "+").replace('_', "/"))
                .ok()
                .map(Value::from),
            _ => text.parse().map_or_else(|_| self.float(text.parse().ok()?), |number| self.integer(number)),
        };
        // The text may be a secret in the wrong place.
        value.ok_or_else(|| E::invalid_value(Unexpected::Other("string"), &self))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        let kind = match self.single() {
            None if self.shape == FieldShape::List => self.kind,
            Some(FieldKind::Bytes) => BYTE,
            Some(FieldKind::Message(message)) if message.is_string_list() => FieldKind::String,
            _ => return Err(Error::invalid_type(Unexpected::Other("array"), &self)),
        };
        std::iter::from_fn(|| items.next_element_seed(self.item(kind)).transpose()).collect()
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Value, A::Error> {
        match self.single() {
            Some(FieldKind::Message(message)) => self.message(message, map),
            None if self.shape == FieldShape::Map => {
                let key = std::marker::PhantomData::<String>;
                std::iter::from_fn(|| map.next_entry_seed(key, self.item(self.kind)).transpose()).collect()
            }
            _ => Err(Error::invalid_type(Unexpected::Other("object"), &self)),
        }
    }
}
