//! What the four tables of settings have in common: those of receive connectors, routes, credentials and the cluster.
//!
//! A table declares a stored [`Record`] and a [`Setting`] for each of its rows. Validation, feature levels, the admin
//! API, flags, configuration files and `docs/settings.md` read the rows. Values pass between them as JSON, in the form
//! that the admin API has.

mod record;
mod value;

use serde_json::Value;

pub(crate) use record::settings;
pub use record::{Field, InvalidValue, OutOfBounds, Record};
pub(crate) use value::{SettingValue, Word, parsed, time_text};

/// A row of a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setting {
    /// The field in the admin API; for the cluster, the key of `settings set`.
    pub name: &'static str,
    pub kind: Kind,
    /// `Null` for a number or time that is not set.
    pub default: Value,
    /// Smallest and largest number, number of entries of a list, or number of characters of a text.
    pub bounds: Option<(u64, u64)>,
    /// What to do about a value that is out of bounds; may be empty.
    pub advice: &'static str,
    /// All words that are valid; empty if there is no such list.
    pub choices: &'static [&'static str],
    pub help: &'static str,
    pub group: Group,
    /// The feature level that a cluster needs for another value than the default.
    pub level: u32,
    /// Where `show`, `settings list` and exported files have it.
    pub position: u32,
    pub reach: Reach,
    /// What help pages call the value, if not as usual for its kind.
    pub value_name: Option<&'static str>,
    /// The flag, if it is not named after the key.
    pub flag: Option<&'static str>,
    /// A short name that help pages show.
    pub short_name: Option<&'static str>,
    /// Other names that flags and files accept.
    pub aliases: &'static [&'static str],
    /// The flag of this switch means true without a value.
    pub is_alone: bool,
}

/// The type of a value, which decides how people write it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// True or false.
    Switch,
    /// `yes`, `no`, or empty to let something else decide.
    OptionalSwitch,
    Number,
    /// A number; 0 is written `unlimited`.
    Limit,
    /// A limit per minute.
    Rate,
    /// Bytes.
    Size,
    Seconds,
    Milliseconds,
    /// A time in RFC 3339, which may be typed as a duration from now, or as `never`.
    Expiry,
    /// A time in RFC 3339, or empty.
    Date,
    Text,
    /// A mail address, or empty.
    Address,
    /// Certificates in PEM.
    Pem,
    /// One of the choices, in any spelling.
    Word,
    /// Exactly one of the choices; these are their meanings, in the same order.
    Choice(&'static [&'static str]),
    /// Texts, which may be separated by commas.
    List,
    /// Texts that may contain commas.
    Patterns,
    /// Addresses with ports; a port alone means all addresses.
    Bindings,
}

/// The heading that a setting is listed under. In the order of help pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Group {
    General,
    Addresses,
    Security,
    Limits,
    Retries,
    Protocol,
    Availability,
    BackPressure,
    Administrators,
}

/// Where a setting can be changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// By its flag and in files.
    Everywhere,
    /// In files; commands have arguments of their own for it.
    Files,
    /// Nowhere: it follows from another request, and is only shown.
    Shown,
}

/// Begins a row. The table adds its name, help, default and choices.
pub(crate) fn row(position: u32, kind: Kind, group: Group) -> Setting {
    Setting {
        name: "",
        kind,
        default: Value::Null,
        bounds: None,
        advice: "",
        choices: &[],
        help: "",
        group,
        level: 1,
        position,
        reach: Reach::Everywhere,
        value_name: None,
        flag: None,
        short_name: None,
        aliases: &[],
        is_alone: false,
    }
}

impl Setting {
    /// The key in the table of a connector, route or credential in a file. Values there have units, so it has none.
    #[must_use]
    pub fn key(&self) -> &'static str {
        let unit = match self.kind {
            Kind::Seconds => "_secs",
            Kind::Milliseconds => "_ms",
            Kind::Expiry | Kind::Date => "_at",
            _ => "",
        };
        self.name.strip_suffix(unit).unwrap_or(self.name)
    }

    /// The flag, without its leading hyphens.
    #[must_use]
    pub fn long_flag(&self) -> String {
        self.flag.unwrap_or_else(|| self.key()).replace('_', "-")
    }

    /// Whether a value of the admin API is absent or the default. The API also writes "not set" as 0 or an empty text.
    #[must_use]
    pub fn is_default(&self, value: &Value) -> bool {
        value.is_null() || *value == self.default || self.default.is_null() && (*value == 0 || *value == "")
    }

    pub(crate) fn bounds(self, min: u64, max: u64) -> Self {
        Self { bounds: Some((min, max)), ..self }
    }

    pub(crate) fn advice(self, advice: &'static str) -> Self {
        Self { advice, ..self }
    }

    pub(crate) fn alone(self) -> Self {
        Self { is_alone: true, ..self }
    }

    pub(crate) fn level(self, level: u32) -> Self {
        Self { level, ..self }
    }

    pub(crate) fn reach(self, reach: Reach) -> Self {
        Self { reach, ..self }
    }

    pub(crate) fn value_name(self, name: &'static str) -> Self {
        Self { value_name: Some(name), ..self }
    }

    pub(crate) fn flag(self, flag: &'static str) -> Self {
        Self { flag: Some(flag), ..self }
    }

    pub(crate) fn short_name(self, name: &'static str) -> Self {
        Self { short_name: Some(name), ..self }
    }

    pub(crate) fn aliases(self, aliases: &'static [&'static str]) -> Self {
        Self { aliases, ..self }
    }
}

impl Group {
    #[must_use]
    pub fn title(self) -> &'static str {
        match self {
            Self::General => "General",
            Self::Addresses => "Senders and recipients",
            Self::Security => "Logins, TLS and permissions",
            Self::Limits => "Limits",
            Self::Retries => "Retries",
            Self::Protocol => "Protocol and logging",
            Self::Availability => "Quorum and second copies",
            Self::BackPressure => "Back pressure",
            Self::Administrators => "Administrators and the console",
        }
    }
}
