//! The stored types of settings, and their values in the admin API.
//!
//! `apply` reads the settings of the cluster with these parsers, so all versions must accept the same texts.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::net::IpAddr;

use jiff::Timestamp;
use posthouse_smtp::mail::{Mailbox, ReversePath};
use serde_json::Value;

/// The type of a stored setting.
pub(crate) trait SettingValue: Sized {
    fn to_value(&self) -> Value;

    /// The error is the reason why the type cannot have this value.
    fn from_value(value: &Value) -> Result<Self, String>;

    /// All words that are valid, if there is such a list.
    fn choices(&self) -> &'static [&'static str] {
        &[]
    }
}

/// A type that the API carries as a text. A setting may be such a type, or an `Option`, `Vec` or `BTreeSet` of it.
pub(crate) trait Word: Display + Sized {
    const CHOICES: &'static [&'static str] = &[];

    fn from_word(text: &str) -> Result<Self, String>;
}

/// Makes words of types with `FromStr`.
macro_rules! parsed {
    ($($type:ty),+) => {$(
        impl $crate::setting::Word for $type {
            fn from_word(text: &str) -> Result<Self, String> {
                text.parse::<Self>().map_err(|error| error.to_string())
            }
        }
    )+};
}

pub(crate) use parsed;

parsed!(ReversePath);

impl Word for String {
    fn from_word(text: &str) -> Result<Self, String> {
        Ok(text.to_owned())
    }
}

impl Word for Mailbox {
    fn from_word(text: &str) -> Result<Self, String> {
        text.parse().map_err(|error| format!("\"{text}\" is not a mailbox such as admin@corp.example: {error}"))
    }
}

impl Word for IpAddr {
    fn from_word(text: &str) -> Result<Self, String> {
        let address = text.parse::<Self>().ok().map(|address| address.to_canonical());
        let usable = address.filter(|address| !address.is_unspecified());
        usable.ok_or_else(|| format!("\"{text}\" is not an address such as 10.20.0.25"))
    }
}

fn text(value: &Value) -> Result<&str, String> {
    value.as_str().ok_or_else(|| format!("{value} is not a text"))
}

impl<T: Word> SettingValue for T {
    fn to_value(&self) -> Value {
        self.to_string().into()
    }

    fn from_value(value: &Value) -> Result<Self, String> {
        T::from_word(text(value)?)
    }

    fn choices(&self) -> &'static [&'static str] {
        T::CHOICES
    }
}

/// `None` is an empty text.
impl<T: Word> SettingValue for Option<T> {
    fn to_value(&self) -> Value {
        self.as_ref().map(T::to_string).unwrap_or_default().into()
    }

    fn from_value(value: &Value) -> Result<Self, String> {
        Some(text(value)?).filter(|text| !text.is_empty()).map(T::from_word).transpose()
    }
}

macro_rules! lists {
    ($($list:ident $(: $bound:ident)?),+) => {$(
        impl<T: Word $(+ $bound)?> SettingValue for $list<T> {
            fn to_value(&self) -> Value {
                self.iter().map(T::to_string).collect()
            }

            fn from_value(value: &Value) -> Result<Self, String> {
                let entries = value.as_array().ok_or_else(|| format!("{value} is not a list"))?;
                entries.iter().map(|entry| T::from_word(text(entry)?.trim())).collect()
            }

            fn choices(&self) -> &'static [&'static str] {
                T::CHOICES
            }
        }
    )+};
}

lists!(Vec, BTreeSet: Ord);

/// Types that JSON has.
macro_rules! plain {
    ($($type:ty),+) => {$(
        impl SettingValue for $type {
            fn to_value(&self) -> Value {
                (*self).into()
            }

            fn from_value(value: &Value) -> Result<Self, String> {
                serde_json::from_value(value.clone()).map_err(|error| error.to_string())
            }
        }
    )+};
}

plain!(bool, u32, u64);

/// Numbers that 0 unsets.
macro_rules! optional {
    ($($type:ty),+) => {$(
        impl SettingValue for Option<$type> {
            fn to_value(&self) -> Value {
                (*self).into()
            }

            fn from_value(value: &Value) -> Result<Self, String> {
                <$type>::from_value(value).map(|number| (number > 0).then_some(number))
            }
        }
    )+};
}

optional!(u32, u64);

impl SettingValue for Option<bool> {
    fn to_value(&self) -> Value {
        self.map_or("", |is_on| if is_on { "yes" } else { "no" }).into()
    }

    fn from_value(value: &Value) -> Result<Self, String> {
        match text(value)? {
            "" => Ok(None),
            "yes" => Ok(Some(true)),
            "no" => Ok(Some(false)),
            _ => Err("it is yes, no or empty".to_owned()),
        }
    }
}

/// A time in Unix milliseconds, which an empty text unsets.
impl SettingValue for Option<i64> {
    fn to_value(&self) -> Value {
        self.map(time_text).into()
    }

    fn from_value(value: &Value) -> Result<Self, String> {
        let time = Some(text(value)?).filter(|text| !text.is_empty()).map(str::parse::<Timestamp>).transpose();
        time.map(|time| time.map(Timestamp::as_millisecond)).map_err(|error| error.to_string())
    }
}

/// Unix milliseconds in RFC 3339.
pub(crate) fn time_text(ms: i64) -> String {
    Timestamp::from_millisecond(ms).map(|time| format!("{time:.3}")).unwrap_or_default()
}
