//! Writes the configuration as TOML. The same configuration always gives the same bytes: objects and ranges are sorted,
//! and defaults, revisions and times of use are left out.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::PathBuf;

use posthouse_client::setting_values::date;
use posthouse_import::configuration::kinds::{Kind, Objects, SECRETS};
use posthouse_import::configuration::plan::RANGES;
use posthouse_import::configuration::{Object, RangeFacts, address_maps, field, fields};
use serde_json::Value;

use crate::output;

/// The first line of each file that `export` wrote, by which it recognises its own.
pub(super) const MARK: &str = "# Written by posthousectl export.";
/// Lists up to this width stay on one line.
const WIDTH: usize = 100;

/// Everything in one document.
pub(super) fn document(objects: &Objects) -> String {
    let mut text = format!("{MARK}\n{SECRETS}");
    Kind::all().for_each(|kind| text.push_str(&tables(kind, objects)));
    text
}

/// A file for each kind, and one for each connector: paths below the directory, with their text.
pub(super) fn files(objects: &Objects) -> BTreeMap<PathBuf, String> {
    let mut files = BTreeMap::<PathBuf, String>::new();
    for (kind, file) in Kind::all().filter_map(|kind| Some((kind, kind.row().file?))) {
        let about = if kind == Kind::Certificate || kind.row().secret.is_some() { SECRETS } else { "" };
        files.entry(file.into()).or_insert_with(|| format!("{MARK}\n{about}")).push_str(&tables(kind, objects));
    }
    let mut taken = BTreeSet::new();
    for ((_, name), object) in objects.iter().filter(|((kind, _), _)| *kind == Kind::Connector) {
        let path = PathBuf::from("connectors").join(format!("{}.toml", file_name(name, &mut taken)));
        files.insert(path, format!("{MARK}\n{}", table(Kind::Connector, name, object)));
    }
    files
}

/// A name that every file system accepts and distinguishes.
pub(super) fn file_name(name: &str, taken: &mut BTreeSet<String>) -> String {
    let safe = |c: char| if c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.') { c } else { '_' };
    let base: String = name.chars().map(safe).collect();
    let base = if base.starts_with('.') { format!("_{base}") } else { base };
    let mut found = base.clone();
    let mut number = 2;
    while !taken.insert(found.to_lowercase()) {
        found = format!("{base}-{number}");
        number += 1;
    }
    found
}

/// All objects of a kind. Without any, an empty table says that there are none.
pub(super) fn tables(kind: Kind, objects: &Objects) -> String {
    let found: Vec<_> = objects.iter().filter(|((found, _), _)| *found == kind).collect();
    if matches!(kind, Kind::Settings | Kind::ClientCa) {
        let fields = found.first().map(|(_, object)| &object.fields);
        let lines = fields.into_iter().flatten().map(|(key, value)| format!("{key} = {}\n", setting(value)));
        return format!("\n[{}]\n{}", kind.word(), lines.collect::<String>());
    }
    if kind.map().is_some() {
        let lines: String = found.iter().map(|(_, object)| address_maps::lines(&object.rules, quoted)).collect();
        return format!("\n[{}]\n{lines}", kind.word());
    }
    if kind == Kind::Domain {
        let line = |object: &Object| {
            let value = |key| field(&object.fields, key).map(fields::text).unwrap_or_default();
            format!("{} = {}\n", quoted(&value("name")), quoted(&value("type")))
        };
        return format!("\n[domain]\n{}", found.iter().map(|(_, object)| line(object)).collect::<String>());
    }
    if found.is_empty() {
        return format!("\n[{}]\n", kind.word());
    }
    found.into_iter().map(|((_, name), object)| table(kind, name, object)).collect()
}

pub(super) fn table(kind: Kind, name: &str, object: &Object) -> String {
    let mut text = format!("\n[{}.{}]\n", kind.word(), key(name));
    for (key, value) in &object.fields {
        let _ = writeln!(text, "{key} = {}", listed(key, value));
    }
    if object.has_password {
        text.push_str("password = true\n");
    }
    if !object.ranges.is_empty() {
        let _ = writeln!(text, "{RANGES} = [");
        for (range, facts) in &object.ranges {
            let _ = writeln!(text, "    {},", entry(&range.to_string(), facts));
        }
        text.push_str("]\n");
    }
    text
}

/// `"10.20.31.7"`, or `{ range = "10.20.31.7", note = "printer" }`.
fn entry(range: &str, facts: &RangeFacts) -> String {
    let expires = facts.expires.map(date).unwrap_or_default();
    let facts = [("note", &facts.note), ("owner", &facts.owner), ("ticket", &facts.ticket), ("expires", &expires)];
    let facts = facts.into_iter().filter(|(_, text)| !text.is_empty());
    let facts: String = facts.map(|(key, text)| format!(", {key} = {}", quoted(text))).collect();
    if facts.is_empty() { quoted(range) } else { format!("{{ range = {}{facts} }}", quoted(range)) }
}

/// A value after its key. A long list has a line for each item, so that a difference shows what was added.
fn listed(key: &str, value: &Value) -> String {
    let line = plain(value);
    match value {
        Value::Array(items) if key.len() + 3 + line.chars().count() > WIDTH => {
            let items: String = items.iter().map(|item| format!("    {},\n", plain(item))).collect();
            format!("[\n{items}]")
        }
        _ => line,
    }
}

fn plain(value: &Value) -> String {
    match value {
        Value::String(text) => quoted(text),
        Value::Array(items) => format!("[{}]", items.iter().map(plain).collect::<Vec<_>>().join(", ")),
        other => other.to_string(),
    }
}

/// The cluster has settings as texts; a number reads better without quotes.
fn setting(value: &Value) -> String {
    let text = fields::text(value);
    let is_number = text.parse::<u64>().is_ok_and(|number| number.to_string() == text);
    if is_number { text } else { quoted(&text) }
}

/// A text in TOML's quotes; one with several lines keeps them.
fn quoted(text: &str) -> String {
    if output::escaped(text) != text {
        // Each escape of JSON is one of TOML.
        return output::escaped(&Value::from(text).to_string());
    }
    let is_pem = text.contains('\n') && !text.contains("'''");
    if is_pem { format!("'''\n{text}\n'''") } else { toml::Value::from(text).to_string() }
}

fn key(name: &str) -> String {
    let is_bare = !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_'));
    match quoted(name) {
        _ if is_bare => name.to_owned(),
        // A key is never a multi-line string.
        long if long.starts_with("'''") || long.starts_with("\"\"\"") => Value::from(name).to_string(),
        short => short,
    }
}
