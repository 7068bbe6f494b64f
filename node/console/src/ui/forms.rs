//! Controls of forms. Those of settings come from their tables, so a new setting touches no file of the console.

use maud::{Markup, html};
use posthouse_client::setting_values::{is_list, read, written};
use posthouse_policy::setting::{Kind, Reach, Record, Setting};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::command::Command;
use super::text::capital;
use crate::failure::Failure;
use crate::visit::Visit;

/// A control with its label. It shows what was sent, so that a form that comes back with an error loses nothing.
#[derive(Default)]
pub(crate) struct Field<'a> {
    pub(crate) name: &'a str,
    pub(crate) label: &'a str,
    pub(crate) hint: &'a str,
    /// What it has at first.
    pub(crate) value: &'a str,
    /// Values with their labels; if there are any, it is a list to choose from.
    pub(crate) choices: &'a [(&'a str, &'a str)],
    pub(crate) is_needed: bool,
    pub(crate) has_lines: bool,
    pub(crate) is_secret: bool,
}

impl<'a> Field<'a> {
    pub(crate) fn new(name: &'a str, label: &'a str, hint: &'a str) -> Self {
        Self { name, label, hint, ..Self::default() }
    }

    pub(crate) fn needed(self) -> Self {
        Self { is_needed: true, ..self }
    }

    pub(crate) fn show(&self, visit: &Visit) -> Markup {
        let (name, value) = (self.name, visit.params.exact(self.name).unwrap_or(self.value));
        let hint =
            (!self.hint.is_empty() && !self.hint.eq_ignore_ascii_case(self.label)).then(|| format!("hint-{name}"));
        let id = format!("field-{name}");
        html! {
            div.wide[self.has_lines] {
                label {
                    (self.label)
                    @if !self.choices.is_empty() {
                        select id=(id) name=(name) aria-describedby=[&hint] required[self.is_needed] {
                            @for (own, label) in self.choices { option value=(own) selected[*own == value] { (label) } }
                        }
                    } @else if self.has_lines {
                        textarea id=(id) name=(name) aria-describedby=[&hint] required[self.is_needed] spellcheck="false" { (value) }
                    } @else if self.is_secret {
                        input id=(id) type="password" name=(name) aria-describedby=[&hint] required[self.is_needed] autocomplete="new-password";
                    } @else {
                        input id=(id) name=(name) value=(value) aria-describedby=[&hint] required[self.is_needed] autocomplete="off" spellcheck="false";
                    }
                }
                @if let Some(id) = &hint { p.hint id=(id) { (capital(self.hint)) } }
            }
        }
    }
}

/// Passes a field on as it came, or `usual`.
pub(crate) fn hidden(visit: &Visit, name: &str, usual: &str) -> Markup {
    html! { input type="hidden" name=(name) value=(visit.params.or(name, usual)); }
}

/// Passes on that a change began in the setup, to which its result leads back.
pub(crate) fn from_setup(visit: &Visit) -> Markup {
    html! { @if visit.params.text("from") == "setup" { (hidden(visit, "from", "")) } }
}

/// `Max message size`.
pub(crate) fn title(setting: &Setting) -> String {
    let words = setting.key().split('_').map(|word| match word {
        "tls" | "ip" | "fqdn" | "dsn" | "smtp" | "ehlo" | "mime" | "utf8" | "dane" | "dhcp" | "url" | "https"
        | "oidc" | "id" => word.to_uppercase(),
        word => word.to_owned(),
    });
    capital(&words.collect::<Vec<_>>().join(" "))
}

/// The name of a setting's control.
pub(crate) fn control_name(setting: &Setting) -> String {
    format!("set.{}", setting.name)
}

/// The control of a setting that has the value `present`. A switch is a list, because an unticked box sends nothing.
pub(crate) fn setting_field(visit: &Visit, setting: &Setting, present: &str) -> Markup {
    let words: Vec<(&str, &str)> = match setting.kind {
        Kind::Switch if matches!(present, "on" | "off") => vec![("on", "Yes"), ("off", "No")],
        Kind::Switch => vec![("true", "Yes"), ("false", "No")],
        Kind::OptionalSwitch => vec![("", "Automatic"), ("yes", "Yes"), ("no", "No")],
        Kind::Word | Kind::Choice(_) => setting.choices.iter().map(|word| (*word, *word)).collect(),
        _ => Vec::new(),
    };
    let hint = match setting.choices {
        choices if words.is_empty() && !choices.is_empty() => format!("{}: {}", setting.help, choices.join(", ")),
        _ => setting.help.replace("repeat it for several", "several are separated by commas"),
    };
    let (name, label, has_lines) = (control_name(setting), title(setting), setting.kind == Kind::Patterns);
    Field { value: present, choices: &words, has_lines, ..Field::new(&name, &label, &hint) }.show(visit)
}

/// Controls under the headings of their groups. Only the first group is open at first.
pub(crate) fn grouped<'a>(settings: impl Iterator<Item = &'a Setting>, field: impl Fn(&Setting) -> Markup) -> Markup {
    let mut settings: Vec<&Setting> = settings.collect();
    settings.sort_by_key(|setting| setting.group);
    html! {
        @for (index, group) in settings.chunk_by(|a, b| a.group == b.group).enumerate() {
            details open[index == 0] {
                summary { (group[0].group.title()) }
                div.form { @for setting in group { (field(setting)) } }
            }
        }
    }
}

/// The settings of an `R` that have flags.
pub(crate) fn editable<R: Record>() -> impl Iterator<Item = &'static Setting> {
    R::settings().filter(|setting| setting.reach == Reach::Everywhere)
}

/// A setting as people write it. `object` is the JSON of its message; `Null` has the defaults.
pub(crate) fn text_of(setting: &Setting, object: &Value) -> String {
    let plain = |value: &Value| match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    match written(setting, object.get(setting.name).unwrap_or(&setting.default)) {
        Value::Array(entries) => {
            entries.iter().map(plain).collect::<Vec<_>>().join(if setting.kind == Kind::Patterns { "\n" } else { ", " })
        }
        value => plain(&value),
    }
}

/// The settings whose controls were changed.
pub(crate) struct Edited<M> {
    /// Has only these settings.
    pub(crate) message: M,
    /// Has their options.
    pub(crate) command: Command,
    /// Each with its text before and after.
    pub(crate) settings: Vec<(&'static Setting, String, String)>,
}

/// Reads the controls of the settings of an `R` that differ from `object`.
pub(crate) fn edited<R: Record, M: DeserializeOwned>(
    visit: &Visit,
    object: &Value,
    mut command: Command,
) -> Result<Edited<M>, Failure> {
    let (mut values, mut settings) = (Map::new(), Vec::new());
    for setting in editable::<R>() {
        let (before, sent) = (text_of(setting, object), visit.params.exact(&control_name(setting)));
        let Some(text) = sent.map(str::trim).filter(|text| *text != before.trim()) else { continue };
        let entries: Vec<&str> =
            if setting.kind == Kind::Patterns && !text.is_empty() { text.lines().collect() } else { vec![text] };
        let mut read_values = Vec::new();
        for entry in entries {
            let invalid = |cause| Failure::invalid(format!("\"{entry}\" is not valid for {}", title(setting)), cause);
            read_values.push(read(setting, entry).map_err(invalid)?);
            command = command.setting(&setting.long_flag(), entry);
        }
        let value = match is_list(setting) {
            true => read_values.iter().filter_map(Value::as_array).flatten().cloned().collect(),
            false => read_values.pop().unwrap_or_default(),
        };
        values.insert(setting.name.to_owned(), value);
        settings.push((setting, before, text.to_owned()));
    }
    let message = serde_json::from_value(values.into())
        .map_err(|error| Failure::invalid("a value is not valid", error.to_string()))?;
    Ok(Edited { message, command, settings })
}

/// The JSON of a message of the service.
pub(crate) fn json(message: &impl serde::Serialize) -> Value {
    serde_json::to_value(message).unwrap_or_default()
}
