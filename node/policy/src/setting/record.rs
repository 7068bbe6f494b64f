//! A stored object with a table of settings: the macro that declares both, and what follows from the table.

use std::fmt;
use std::ops::Deref;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::{Kind, Setting};

/// An object whose settings are declared in a table.
pub trait Record: Default + 'static {
    /// The rows with access to their values, ordered by position.
    fn fields() -> &'static [Field<Self>];

    /// The rows as plain data, ordered by position.
    fn settings() -> impl Iterator<Item = &'static Setting> {
        Self::fields().iter().map(|field| &field.setting)
    }

    /// The lowest feature level of a cluster that can store this object.
    fn level(&self) -> u32 {
        let newer = Self::fields().iter().filter(|field| field.level > 1 && field.read(self) != field.default);
        newer.map(|field| field.level).max().unwrap_or(1)
    }

    /// Compares each value with its bounds.
    ///
    /// # Errors
    /// The first value that is out of bounds.
    fn check_bounds(&self) -> Result<(), OutOfBounds> {
        Self::fields().iter().try_for_each(|field| field.check_bounds(self))
    }

    /// Takes the settings that a message of the admin API has, and keeps the others.
    ///
    /// # Errors
    /// The first value that its type cannot have.
    fn merge(&mut self, message: &impl Serialize) -> Result<(), InvalidValue> {
        let message = serde_json::to_value(message).unwrap_or_default();
        for field in Self::fields() {
            if let Some(value) = message.get(field.name).filter(|value| !value.is_null()) {
                field.write(self, value).map_err(|cause| InvalidValue { setting: &field.setting, cause })?;
            }
        }
        Ok(())
    }

    /// The message of the admin API that has all settings of this object, and nothing else.
    ///
    /// # Panics
    /// If a field of the message has another type than its row.
    fn message<M: DeserializeOwned>(&self) -> M {
        let entry = |field: &Field<Self>| match field.read(self) {
            Value::Null if field.kind == Kind::Limit => (field.name.to_owned(), 0.into()),
            value => (field.name.to_owned(), value),
        };
        let values: Map<String, Value> = Self::fields().iter().map(entry).collect();
        serde_json::from_value(values.into()).expect("a test compares the type of each row with its protobuf field")
    }
}

type Store<R> = fn(&mut R, &Value) -> Result<(), String>;

/// A row, and where a record has its value.
pub struct Field<R> {
    pub(crate) setting: Setting,
    pub(crate) read: fn(&R) -> Value,
    /// `None` for a view.
    pub(crate) store: Option<Store<R>>,
}

impl<R> Deref for Field<R> {
    type Target = Setting;

    fn deref(&self) -> &Setting {
        &self.setting
    }
}

impl<R: Default> Field<R> {
    pub fn read(&self, record: &R) -> Value {
        (self.read)(record)
    }

    /// The spelling that the cluster stores. A value that is not valid stays, and the cluster refuses it with the reason.
    #[must_use]
    pub fn canonical(&self, value: &Value) -> Value {
        let mut record = R::default();
        let is_stored = self.store.is_some() && self.write(&mut record, value).is_ok();
        if is_stored { self.read(&record) } else { value.clone() }
    }

    fn write(&self, record: &mut R, value: &Value) -> Result<(), String> {
        match (self.store, value.as_str()) {
            (None, _) => Ok(()),
            (Some(store), Some(text)) if self.kind == Kind::Address => store(record, &text.trim().into()),
            (Some(store), _) => store(record, value),
        }
    }

    pub(crate) fn check_bounds(&'static self, record: &R) -> Result<(), OutOfBounds> {
        let Some((min, max)) = self.bounds else { return Ok(()) };
        let found = match self.read(record) {
            Value::Array(entries) => Some(entries.len() as u64),
            Value::String(text) => Some(text.chars().count() as u64),
            other => other.as_u64(),
        };
        match found {
            Some(found) if !(min..=max).contains(&found) => Err(OutOfBounds { setting: &self.setting, found }),
            _ => Ok(()),
        }
    }
}

/// A value that the type of its setting cannot have.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{} is not valid: {cause}", .setting.key())]
pub struct InvalidValue {
    pub setting: &'static Setting,
    pub cause: String,
}

/// A number, or the length of a list or text, that is out of the bounds of its setting.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct OutOfBounds {
    pub setting: &'static Setting,
    pub found: u64,
}

impl fmt::Display for OutOfBounds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { setting, found } = self;
        let (key, (min, max)) = (setting.key(), setting.bounds.unwrap_or_default());
        let length = if min == 0 { format!("at most {max}") } else { format!("{min} to {max}") };
        match setting.kind {
            Kind::List | Kind::Patterns | Kind::Bindings => write!(f, "{key} must have {length} entries, not {found}")?,
            Kind::Text => write!(f, "{key} must have {length} characters, not {found}")?,
            Kind::Size => write!(f, "{key} must be from {} to {}, not {}", size(min), size(max), size(*found))?,
            _ => write!(f, "{key} must be from {min} to {max}, not {found}")?,
        }
        match setting.kind {
            Kind::Seconds => f.write_str(" seconds"),
            Kind::Milliseconds => f.write_str(" milliseconds"),
            Kind::Limit | Kind::Rate => f.write_str(" (0: unlimited)"),
            _ if setting.advice.is_empty() => Ok(()),
            _ => write!(f, ": {}", setting.advice),
        }
    }
}

/// `64 KB`, or the bytes where no unit fits.
fn size(bytes: u64) -> String {
    // The largest sizes are one byte less than a round number.
    let fits =
        |(shift, _): &(u32, &str)| bytes >> shift > 0 && bytes.trailing_zeros().max(bytes.trailing_ones()) >= *shift;
    match [(30, "GB"), (20, "MB"), (10, "KB")].into_iter().find(fits) {
        Some((shift, unit)) if bytes.is_multiple_of(2) => format!("{} {unit}", bytes >> shift),
        Some((shift, unit)) => format!("less than {} {unit}", (bytes >> shift) + 1),
        None => format!("{bytes} bytes"),
    }
}

/// Declares a stored struct, its defaults and its table. The doc comment of a row is its help.
///
/// - `field: Type = default => row;` is a stored field and its setting. Without `=> row` it is only stored.
/// - `parts { name: path => row; }` are settings that are stored under another name, or inside another field.
/// - `views { name: |record| value => row; }` are settings that only code of their own can change.
///
/// Members compare digests of the serialised state, so the order of fields is part of the format: a new field goes
/// last. A field is left out while it has its default if its level is above 1, or if `, sparse` follows the default.
macro_rules! settings {
    (
        $(#[$attribute:meta])*
        pub struct $record:ident {
            $($(#[doc = $help:literal])* $field:ident: $type:ty = $default:expr $(, $sparse:ident)? $(=> $row:expr)?;)+
        }
        $(parts { $($(#[doc = $part_help:literal])+ $part:ident: $($step:ident).+ => $part_row:expr;)+ })?
        $(views { $($(#[doc = $view_help:literal])+ $view:ident: |$of:ident| $read:expr => $view_row:expr;)+ })?
    ) => {
        $(#[$attribute])*
        #[derive(Clone, Debug, PartialEq, Eq, serde::Deserialize)]
        #[serde(default)]
        pub struct $record {
            $($(#[doc = $help])* pub $field: $type,)+
        }

        impl Default for $record {
            fn default() -> Self {
                Self { $($field: $default,)+ }
            }
        }

        impl serde::Serialize for $record {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                use serde::ser::SerializeMap;
                let (mut map, defaults) = (serializer.serialize_map(None)?, Self::default());
                $(
                    let sparse = [false $(, stringify!($sparse) == "sparse")? $(, $row.level > 1)?];
                    if !sparse.contains(&true) || self.$field != defaults.$field {
                        map.serialize_entry(stringify!($field), &self.$field)?;
                    }
                )+
                map.end()
            }
        }

        impl $crate::setting::Record for $record {
            fn fields() -> &'static [$crate::setting::Field<Self>] {
                use $crate::setting::{Field, Setting, SettingValue, settings};
                static FIELDS: std::sync::LazyLock<Vec<Field<$record>>> = std::sync::LazyLock::new(|| {
                    let (mut fields, defaults) = (Vec::<Field<$record>>::new(), $record::default());
                    $(
                        let _help = concat!($($help),*);
                        $(fields.push(settings!(@stored defaults, $field, _help, $row, $field));)?
                    )+
                    $($(fields.push(settings!(@stored defaults, $part, concat!($($part_help),+), $part_row, $($step).+));)+)?
                    $($(
                        let read: fn(&$record) -> serde_json::Value = |$of| $read.to_value();
                        let (name, help) = (stringify!($view), concat!($($view_help),+).trim());
                        let setting = Setting { name, help, default: read(&defaults), ..$view_row };
                        fields.push(Field { setting, read, store: None });
                    )+)?
                    fields.sort_by_key(|field| field.position);
                    fields
                });
                &FIELDS
            }
        }
    };
    (@stored $defaults:ident, $name:ident, $help:expr, $row:expr, $($step:ident).+) => {
        Field {
            setting: Setting {
                name: stringify!($name),
                help: $help.trim(),
                default: $defaults$(.$step)+.to_value(),
                choices: $defaults$(.$step)+.choices(),
                ..$row
            },
            read: |record| record$(.$step)+.to_value(),
            store: Some(|record, value| {
                record$(.$step)+ = SettingValue::from_value(value)?;
                Ok(())
            }),
        }
    };
}

pub(crate) use settings;
