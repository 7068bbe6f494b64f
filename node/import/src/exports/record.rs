//! One exported object with its properties, whatever the format of the file.

use std::collections::BTreeMap;

use posthouse_client::InputError;
use posthouse_proto::problem::{Exit, code};

use super::findings::Findings;
use super::unread::Asked;

/// A value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Field {
    Text(String),
    List(Vec<String>),
    /// The export has the name of its type in place of the value.
    Object,
}

impl Field {
    pub(super) fn of(text: &str) -> Self {
        let is_name = text.starts_with("System.") || text.starts_with("Microsoft.Exchange.");
        let is_type = is_name && !text.contains(' ') || text.contains("`1[");
        if is_type { Self::Object } else { Self::Text(text.trim().to_owned()) }
    }
}

/// An exported object. The names of its values count in any case.
#[derive(Clone, Debug, Default)]
pub(super) struct Record {
    /// `ex01.xml:12`
    pub(super) place: String,
    pub(super) fields: BTreeMap<String, Field>,
    pub(super) asked: Asked,
}

impl Record {
    pub(super) fn new(place: String, fields: BTreeMap<String, Field>) -> Self {
        Self { place, fields, asked: Asked::default() }
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.fields.contains_key(&name.to_ascii_lowercase())
    }

    /// A text; `None` if it is missing or empty.
    ///
    /// # Errors
    /// When the export has something else in its place.
    pub(super) fn text(&self, name: &str) -> Result<Option<String>, InputError> {
        let text = match self.fields.get(&self.asked.note(name)) {
            None => return Ok(None),
            Some(Field::Text(text)) => text.clone(),
            Some(Field::List(list)) => list.join(", "),
            Some(Field::Object) => return Err(self.without_value(name)),
        };
        // On the screen, an empty list is {}.
        Ok(Some(text).filter(|text| !text.is_empty() && text != "{}"))
    }

    /// Whether the export has the property without its value.
    fn lacks_value(&self, name: &str) -> bool {
        self.fields.get(&name.to_ascii_lowercase()) == Some(&Field::Object)
    }

    /// As [`Self::text`], for a value that decides neither who may send nor where mail goes. If the export lacks it, it
    /// is named as lost of the object `of`.
    pub(super) fn setting(&self, name: &str, of: &str, findings: &mut Findings) -> Option<String> {
        if self.lacks_value(name) {
            findings.lose(of, name, format!("the export does not have its value; this one does: {}", self.export()));
        }
        self.text(name).ok().flatten()
    }

    /// A switch; `None` if it is missing.
    ///
    /// # Errors
    /// When it is neither True nor False: spreadsheets translate these words.
    pub(super) fn flag(&self, name: &str) -> Result<Option<bool>, InputError> {
        let Some(text) = self.text(name)? else { return Ok(None) };
        match text.to_ascii_lowercase().as_str() {
            "true" => Ok(Some(true)),
            "false" => Ok(Some(false)),
            _ => Err(self.wrong(format!("{name} has {text}"), "it is True or False in Exchange")),
        }
    }

    /// A list, also one that was joined to a text; `is_between` says what separates its items.
    ///
    /// # Errors
    /// When the export has something else in its place, or only a part.
    pub(super) fn list(&self, name: &str, is_between: fn(char) -> bool) -> Result<Vec<String>, InputError> {
        let items = match self.fields.get(&self.asked.note(name)) {
            None => Vec::new(),
            Some(Field::List(list)) => list.clone(),
            Some(Field::Text(text)) => {
                let inside = text.strip_prefix('{').map(|rest| rest.strip_suffix('}').unwrap_or("…"));
                inside.unwrap_or(text).split(is_between).map(str::to_owned).collect()
            }
            Some(Field::Object) => return Err(self.without_value(name)),
        };
        let items: Vec<String> =
            items.iter().map(|item| item.trim().to_owned()).filter(|item| !item.is_empty()).collect();
        if items.iter().any(|item| item.ends_with("...") || item.ends_with('…')) {
            return Err(
                self.wrong(format!("{name} is cut off"), "PowerShell shows the first values of a long list only")
            );
        }
        Ok(items)
    }

    /// All values as texts, by their names in lower case.
    pub(super) fn texts(&self) -> impl Iterator<Item = (&String, String)> {
        self.fields.iter().map(|(name, field)| {
            (
                name,
                match field {
                    Field::Text(text) => text.clone(),
                    Field::List(list) => list.join(", "),
                    Field::Object => "(not exported)".to_owned(),
                },
            )
        })
    }

    fn without_value(&self, name: &str) -> InputError {
        self.wrong(format!("{name} has no value"), "the export has the name of its type instead")
    }

    /// The error of a value, with the command that exports it as a whole.
    pub(super) fn wrong(&self, what: impl AsRef<str>, cause: impl Into<String>) -> InputError {
        wrong(&self.place, what, cause, self.export())
    }

    /// The command that exports such objects.
    fn export(&self) -> &'static str {
        let commands = [("ExtendedRights", RIGHTS), ("DomainType", DOMAINS), ("AddressSpaces", SEND_CONNECTORS)];
        let of_iis = self.has("RelayIpList") || self.has("GrantByDefault");
        let found = commands.into_iter().find(|(name, _)| self.has(name)).map(|(_, command)| command);
        found.unwrap_or(if of_iis { METABASE } else { CONNECTORS })
    }
}

/// Stands for the IPv6 address of a binding, which JSON does not have.
pub(super) const UNKNOWN_IPV6: &str = "IPv6";

/// An error with its place.
pub(super) fn wrong(
    place: &str,
    what: impl AsRef<str>,
    cause: impl Into<String>,
    fix: impl Into<String>,
) -> InputError {
    InputError::new(Exit::Invalid, code::IMPORT, format!("{place}: {}", what.as_ref()), cause, fix)
}

/// What separates the items of a list of words or addresses.
pub(super) fn is_list_separator(c: char) -> bool {
    matches!(c, ',' | ';' | '|') || c.is_whitespace()
}

/// The commands that export everything that an import reads.
pub const CONNECTORS: &str = "Get-ReceiveConnector | Export-Clixml connectors.xml";
pub const RIGHTS: &str =
    "Get-ReceiveConnector | Get-ADPermission | Where-Object ExtendedRights | Export-Clixml rights.xml";
pub const DOMAINS: &str = "Get-AcceptedDomain | Export-Clixml domains.xml";
pub(super) const SEND_CONNECTORS: &str = "Get-SendConnector | Export-Clixml sending.xml";
pub const METABASE: &str = r"copy %windir%\System32\inetsrv\MetaBase.xml";
