//! The messages of the protobuf files as data, with their comments. `build.rs` writes them. The JSON API reads requests
//! by them, and describes itself from them.

/// A message.
pub struct MessageSchema {
    pub name: &'static str,
    pub comment: &'static str,
    /// In the order of the file.
    pub fields: &'static [FieldSchema],
}

/// A field of a message.
pub struct FieldSchema {
    pub name: &'static str,
    /// In protobuf's JSON mapping: `dryRun` for `dry_run`.
    pub json_name: &'static str,
    pub comment: &'static str,
    pub kind: FieldKind,
    pub shape: FieldShape,
    /// The `oneof` that it belongs to. In our JSON that is an object around the field.
    pub oneof: Option<&'static str>,
    /// It has a password, a key or a token, and is never quoted.
    pub is_secret: bool,
}

/// The type of a field, or of the items of a list or map.
#[derive(Clone, Copy)]
pub enum FieldKind {
    Bool,
    String,
    Bytes,
    Float,
    /// With its smallest and its largest value.
    Integer(i64, u64),
    Message(&'static MessageSchema),
}

/// How many values a field has.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum FieldShape {
    Single,
    /// An absent value differs from the empty value.
    Optional,
    List,
    Map,
}

impl MessageSchema {
    /// Whether this is the message that makes a list optional. In our JSON it is the list itself.
    #[must_use]
    pub fn is_string_list(&self) -> bool {
        self.name == messages::StringList.name
    }
}

/// Each message, under its name.
pub mod messages {
    #![allow(missing_docs, non_upper_case_globals)]
    use super::{FieldKind, FieldSchema, FieldShape, MessageSchema};

    include!(concat!(env!("OUT_DIR"), "/messages.rs"));
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::json::JsonCall;
    use crate::v1;

    #[test]
    fn a_secret_field_is_neither_logged_nor_recorded() {
        let route = v1::PutRouteRequest { auth_password: Some("marked".to_owned()), ..Default::default() };
        let request = v1::TestChangeRequest { route: Some(route), domain: "shown".to_owned(), ..Default::default() };
        for text in [format!("{request:?}"), serde_json::to_string(&request).unwrap()] {
            assert!(text.contains("shown") && !text.contains("marked"), "{text}");
        }
    }

    /// The name decides nothing. It only reminds the author of a new field.
    #[test]
    fn a_field_named_like_a_secret_is_declared() {
        for message in JsonCall::ALL.iter().flat_map(|call| [call.request_schema, call.reply_schema]) {
            for field in message.fields.iter().filter(|field| matches!(field.kind, FieldKind::String)) {
                let endings = ["password", "passwords", "passphrase", "secret", "token", "key_pem", "private_key"];
                let is_named_so = endings.iter().any(|ending| field.name.ends_with(ending));
                assert!(field.is_secret || !is_named_so, "add {}.{} to SECRET_FIELDS", message.name, field.name);
            }
        }
    }
}
