//! Controls of forms. Those of settings come from their tables, so a new setting touches no file of the console.

use std::collections::BTreeSet;

use maud::{Html, html};
use posthouse_client::setting_values::{is_list, read, written};
use posthouse_policy::setting::{Kind, Reach, Record, Setting};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use xxhash_rust::xxh3::xxh3_64;

use super::command::Command;
pub(crate) use super::setting_words::title;
use super::setting_words::{hint, label};
use super::text::{capital, text};
use crate::failure::Failure;
use crate::params::{AT_FIRST, RETYPE, SecretField};
use crate::visit::{ChangeKind, Visit};

/// The choice that stands for an empty list.
const NO_ENTRY: &str = "none";
const RETYPE_HINT: &str = "type it again: it is not kept when the page is loaded again";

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
    /// Set by [`Self::secret`].
    pub(crate) secret: Option<SecretField>,
}

impl<'a> Field<'a> {
    pub(crate) fn new(name: &'a str, label: &'a str, hint: &'a str) -> Self {
        Self { name, label, hint, ..Self::default() }
    }

    /// In a change it keeps what was typed, or a way back to the form would drop the secret unnoticed.
    pub(crate) fn secret(field: SecretField, label: &'a str, hint: &'a str) -> Self {
        Self { secret: Some(field), ..Self::new(field.name(), label, hint) }
    }

    pub(crate) fn needed(self) -> Self {
        Self { is_needed: true, ..self }
    }

    pub(crate) fn show(&self, visit: &Visit) -> Html {
        match self.secret.is_some() && visit.params.text(RETYPE) == self.name {
            true => Self { hint: RETYPE_HINT, is_needed: true, ..*self }.control(visit),
            false => self.control(visit),
        }
    }

    fn control(&self, visit: &Visit) -> Html {
        // Other pages can have several forms, and one form must not get the password of another.
        let typed_secret = visit.change.and(self.secret).and_then(|field| visit.typed_secret(field));
        let name = self.name;
        let value = typed_secret.as_deref().or_else(|| visit.params.exact(name)).unwrap_or(self.value);
        // Several forms of one page can have a field of the same name.
        let hint = (!self.hint.is_empty() && !self.hint.eq_ignore_ascii_case(self.label))
            .then(|| format!("hint-{:08x}", xxh3_64(format!("{name} {}", self.hint).as_bytes()) >> 32));

        html! {
            div.wide[self.has_lines] {
                label {
                    span.caption { (self.label) @if self.is_needed { span.plain aria-hidden="true" { " · required" } } }
                    @if !self.choices.is_empty() {
                        select name=(name) aria-describedby=[&hint] required[self.is_needed] {
                            @for (own, label) in self.choices { option value=(own) selected[*own == value] { (label) } }
                        }
                    } @else if self.has_lines {
                        textarea name=(name) aria-describedby=[&hint] required[self.is_needed] spellcheck="false" { (value) }
                    } @else if self.secret.is_some() {
                        input type="password" name=(name) value=[&typed_secret] aria-describedby=[&hint] required[self.is_needed] autocomplete="new-password";
                    } @else {
                        input name=(name) value=(value) aria-describedby=[&hint] required[self.is_needed] autocomplete="off" spellcheck="false";
                    }
                }
                @if let Some(id) = &hint { p.hint id=(id) { (capital(self.hint)) } }
                @if self.secret.is_none() { (at_first(visit, name, &[self.value])) }
            }
        }
    }
}

/// Passes a field on as it came, or `usual`.
pub(crate) fn hidden(visit: &Visit, name: &str, usual: &str) -> Html {
    html! { input type="hidden" name=(name) value=(visit.params.or(name, usual)); }
}

/// Ties an edit to the revision of the object that its form shows.
pub(crate) fn shown_revision(revision: u64) -> Html {
    html! { input type="hidden" name="if_revision" value=(revision); }
}

/// In the form of an edit, what the control `name` sends if nobody touches it.
fn at_first(visit: &Visit, name: &str, values: &[&str]) -> Html {
    html! { @if visit.change == Some(ChangeKind::Edit) { input type="hidden" name={ (AT_FIRST) (name) } value=(values.join("\n")); } }
}

/// Passes on that a change began in the setup, to which its result leads back.
pub(crate) fn from_setup(visit: &Visit) -> Html {
    html! { @if visit.params.text("from") == "setup" { (hidden(visit, "from", "")) } }
}

/// The field for the authorities that a server's certificate is checked with.
pub(crate) fn authorities_field(visit: &Visit, present: &str) -> Html {
    let hint = "as text that begins with -----BEGIN CERTIFICATE-----; not needed if the nodes' machines trust it";
    Field { value: present, has_lines: true, ..Field::new("tls_ca", "Certificate of your own CA", hint) }.show(visit)
}

/// What that field has, if it was changed, and the command with its option.
pub(crate) fn sent_authorities(visit: &Visit, present: &str, command: Command) -> (Option<String>, Command) {
    match visit.params.exact("tls_ca").map(str::trim).filter(|sent| *sent != present.trim()) {
        None => (None, command),
        Some("") => (Some(String::new()), command.setting("tls-ca-file", "")),
        Some(pem) => (Some(format!("{pem}\n")), command.option("tls-ca-file", "FILE")),
    }
}

/// A tick box that sends `true` or `false`.
pub(crate) fn tick(visit: &Visit, name: &str, label: impl maud::ToHtml, hint: &str, is_on: bool) -> Html {
    tick_with(visit, name, &choice(label, hint), ["true", "false"], is_on)
}

/// An unticked box sends nothing, so a hidden field follows it. The first value of a name counts.
fn tick_with(visit: &Visit, name: &str, label: &Html, [on, off]: [&str; 2], is_on: bool) -> Html {
    html! {
        label.choice { input type="checkbox" name=(name) value=(on) checked[visit.params.exact(name).map_or(is_on, |sent| sent == on)]; (label) }
        input type="hidden" name=(name) value=(off);
        (at_first(visit, name, &[on, off][usize::from(!is_on)..]))
    }
}

/// A box for each of these values and labels.
pub(crate) fn ticks(visit: &Visit, name: &str, choices: &[(&str, String)], present: &[&str]) -> Html {
    let is_ticked = |value: &str| visit.params.chosen(name, value).unwrap_or_else(|| present.contains(&value));
    let ticked_at_first = choices.iter().map(|(value, _)| *value).filter(|value| present.contains(value));
    html! {
        @for (value, label) in choices {
            label.choice { input type="checkbox" name=(name) value=(value) checked[is_ticked(value)]; span { (text(label)) } }
        }
        input type="hidden" name=(name) value="";
        (at_first(visit, name, &Vec::from_iter(ticked_at_first.chain([""]))))
    }
}

/// One of several choices, of which `present` is chosen at first.
pub(crate) fn radio(visit: &Visit, [name, value, present]: [&str; 3], label: impl maud::ToHtml, hint: &str) -> Html {
    html! { label.choice { input type="radio" name=(name) value=(value) checked[visit.params.or(name, present) == value]; (choice(label, hint)) @if value == present { (at_first(visit, name, &[present])) } } }
}

fn choice(label: impl maud::ToHtml, hint: &str) -> Html {
    html! { span { (label) @if !hint.is_empty() { span.hint { (text(hint)) } } } }
}

/// The name of a setting's control.
pub(crate) fn control_name(setting: &Setting) -> String {
    format!("set.{}", setting.name)
}

/// The control of a setting that has the value `present`.
pub(crate) fn setting_field(visit: &Visit, setting: &Setting, present: &str) -> Html {
    let (name, title, hint) = (control_name(setting), title(setting), hint(setting.help));
    let labels: Vec<String> = setting.choices.iter().map(|word| label(word)).collect();
    let words: Vec<(&str, &str)> = match setting.kind {
        Kind::Switch => {
            let values = if matches!(present, "on" | "off") { ["on", "off"] } else { ["true", "false"] };
            return tick_with(visit, &name, &choice(title, &hint), values, present == values[0]);
        }
        Kind::List if !setting.choices.is_empty() => return list_field(visit, setting, present, setting.choices),
        Kind::OptionalSwitch => vec![("", "Automatic"), ("yes", "Yes"), ("no", "No")],
        Kind::Word | Kind::Choice(_) => {
            setting.choices.iter().copied().zip(labels.iter().map(String::as_str)).collect()
        }
        _ => Vec::new(),
    };
    let has_lines = setting.kind == Kind::Patterns;
    Field { value: present, choices: &words, has_lines, ..Field::new(&name, &title, &hint) }.show(visit)
}

/// The tick boxes of a list. An entry that is none of the `choices` gets a box too, so that it stays.
pub(crate) fn list_field(visit: &Visit, setting: &Setting, present: &str, choices: &[&str]) -> Html {
    let present = entries(present);
    let all =
        choices.iter().filter(|word| **word != NO_ENTRY).chain(present.iter().filter(|word| !choices.contains(word)));
    let words = |word: &str| match word.split_once(':') {
        Some((who, right)) => format!("{}: {}", label(who), right.replace('_', " ")),
        None if setting.choices.is_empty() => word.to_owned(),
        None => label(word),
    };
    let all: Vec<(&str, String)> = all.map(|word| (*word, words(word))).collect();
    html! { fieldset { legend { (title(setting)) } div.ticks { (ticks(visit, &control_name(setting), &all, &present)) } } }
}

/// The entries of a list in its text.
fn entries(text: &str) -> Vec<&str> {
    text.split(',').map(str::trim).filter(|entry| !entry.is_empty()).collect()
}

/// What the control `name` of a setting sent. Tick boxes send their own order, which is no change.
pub(crate) fn sent(visit: &Visit, name: &str, setting: &Setting, before: &str) -> Option<String> {
    let text = visit.params.exact(name)?.trim();
    let has_boxes = visit.params.iter().any(|field| field == (name, ""));
    if setting.kind != Kind::List || !has_boxes {
        return Some(text.to_owned());
    }
    let ticked = visit.params.ticked(name)?.join(", ");
    Some(if has_same_entries(setting, &ticked, before) { before.to_owned() } else { ticked })
}

fn has_same_entries(setting: &Setting, first: &str, second: &str) -> bool {
    let is_entry = |entry: &&str| *entry != NO_ENTRY || setting.choices.is_empty();
    let set = |text| entries(text).into_iter().filter(is_entry).collect::<BTreeSet<_>>();
    set(first) == set(second)
}

/// Controls under the headings of their groups. Only the first group is open at first.
pub(crate) fn grouped<'a>(settings: impl Iterator<Item = &'a Setting>, field: impl Fn(&Setting) -> Html) -> Html {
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
    command: Command,
) -> Result<Edited<M>, Failure> {
    edited_with::<R, M>(visit, object, command, &[])
}

/// The same for a form with controls of its own, which give `own`: names of settings with their texts.
pub(crate) fn edited_with<R: Record, M: DeserializeOwned>(
    visit: &Visit,
    object: &Value,
    mut command: Command,
    own: &[(&str, String)],
) -> Result<Edited<M>, Failure> {
    let (mut values, mut settings) = (Map::new(), Vec::new());
    for setting in editable::<R>() {
        let before = text_of(setting, object);
        let of_table = sent(visit, &control_name(setting), setting, &before);
        let of_form = own.iter().find(|(name, _)| *name == setting.name).map(|(_, text)| text);
        let mut texts = of_form.into_iter().chain(&of_table).map(String::as_str).filter(|text| *text != before.trim());
        let Some(text) = texts.next() else { continue };
        if let Some(other) = texts.find(|other| !has_same_entries(setting, text, other)) {
            let cause = format!("it is \"{text}\" above, and \"{other}\" under All settings; take one change back");
            return Err(Failure::invalid(format!("{} was changed twice", title(setting)), cause));
        }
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
