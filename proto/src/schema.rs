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
