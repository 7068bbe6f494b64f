//! Checks that this program accepts its command lines in the manual, and that the pages about the node file and the
//! front file have the keys and defaults of the code.
#![allow(clippy::unwrap_used)]

#[path = "../../tests/src/manual.rs"]
mod manual;

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::path::Path;

use clap::Parser;
use clap::error::ErrorKind;
use posthouse_core::config::NodeConfig;
use posthouse_front::FrontConfig;
use posthouse_runtime::config_file::{ConfigError, parse_toml};
use serde::de::DeserializeOwned;

use crate::Cli;

#[test]
fn commands_in_the_manual_parse() {
    let mut count = 0;
    for shown in manual::commands("posthouse") {
        count += 1;
        let Err(error) = Cli::try_parse_from(&shown.words) else { continue };
        let is_partial = error.kind() == ErrorKind::MissingRequiredArgument && shown.may_be_partial;
        let is_fine = is_partial || matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion);
        assert!(is_fine, "{}: {}\n{error}", shown.place, shown.words.join(" "));
    }
    assert!(count > 3, "only {count} commands were found");
}

#[test]
fn node_file_page_has_the_keys_of_the_code() {
    assert_has_keys("docs/node-file.md", &keys_in_code::<NodeConfig>(""));
}

#[test]
fn front_file_page_has_the_keys_of_the_code() {
    let mut keys = keys_in_code::<FrontConfig>("");
    // Both files share the type of `[join]`, and a front refuses these keys after parsing.
    for key in ["front_secret_file", "admin_token_file", "cluster_exists"] {
        assert!(keys.remove(&format!("[join] {key}")));
    }
    assert_has_keys("docs/front-file.md", &keys);
}

#[test]
fn node_file_page_has_the_defaults_of_the_code() {
    assert_has_defaults::<NodeConfig>("docs/node-file.md");
}

#[test]
fn front_file_page_has_the_defaults_of_the_code() {
    assert_has_defaults::<FrontConfig>("docs/front-file.md");
}

/// A row of a page about a file.
struct Row {
    /// The heading above the row, as in the file: `[node]`, `[[smtp]]`.
    section: String,
    key: String,
    /// `required`, a TOML value as code, or words for a key that has no value unless it is set.
    default: String,
}

fn rows(page: &str) -> Vec<Row> {
    let text = std::fs::read_to_string(manual::root().join(page)).unwrap();
    let (mut section, mut found) = ("", Vec::new());
    for line in text.lines() {
        if let Some(heading) = line.strip_prefix("## ") {
            section = heading.trim_matches('`');
        } else if let Some((key, rest)) = line.strip_prefix("| `").and_then(|row| row.split_once("` | ")) {
            let default = rest.split_once(" | ").unwrap().0;
            found.push(Row { section: section.to_owned(), key: key.to_owned(), default: default.to_owned() });
        }
    }
    found
}

/// The keys that the error about an unknown key names below `header`; `None` if the file has no such section.
fn expected_keys<T: DeserializeOwned>(header: &str) -> Option<Vec<String>> {
    let text = format!("{header}\nno_such_key = 1\n");
    let Err(ConfigError::Parse { message, .. }) = parse_toml::<T>(Path::new("file.toml"), &text) else { return None };
    let names = message.strip_prefix("unknown field `no_such_key`")?;
    Some(names.split('`').skip(1).step_by(2).map(str::to_owned).collect())
}

/// The keys in the section `header` and in its subsections, each as `[section] key`. An empty header is the whole file.
fn keys_in_code<T: DeserializeOwned>(header: &str) -> BTreeSet<String> {
    let mut keys = BTreeSet::new();
    for key in expected_keys::<T>(header).unwrap() {
        let dotted = format!("{}.{key}", header.trim_matches(['[', ']']));
        let path = dotted.trim_start_matches('.');
        let headers = [format!("[{path}]"), format!("[[{path}]]")];
        if let Some(inner) = headers.iter().find(|inner| expected_keys::<T>(inner).is_some()) {
            keys.extend(keys_in_code::<T>(inner));
        } else {
            keys.insert(format!("{header} {key}"));
        }
    }
    keys
}

fn assert_has_keys(page: &str, in_code: &BTreeSet<String>) {
    let on_page: BTreeSet<String> = rows(page).iter().map(|row| format!("{} {}", row.section, row.key)).collect();
    let missing: Vec<&String> = in_code.difference(&on_page).collect();
    assert!(missing.is_empty(), "{page} lacks {missing:?}");
    let unknown: Vec<&String> = on_page.difference(in_code).collect();
    assert!(unknown.is_empty(), "{page} has keys that the code lacks: {unknown:?}");
}

/// Parses a file with every section of `rows` and the keys for which `value` gives one. Returns all parsed values.
fn parsed<T: DeserializeOwned + Debug>(rows: &[Row], value: impl Fn(&Row) -> Option<&str>) -> Result<String, String> {
    let mut lines = Vec::new();
    for section in rows.chunk_by(|one, next| one.section == next.section) {
        lines.push(section[0].section.clone());
        lines.extend(section.iter().filter_map(|row| Some(format!("{} = {}", row.key, value(row)?))));
    }
    let config = parse_toml::<T>(Path::new("file.toml"), &lines.join("\n"));
    config.map(|config| format!("{config:?}")).map_err(|error| error.to_string())
}

/// A value for a required key. It can be read as a name, a path and an address.
fn required_value(row: &Row) -> Option<&str> {
    let value = if row.key == "founders" { "[]" } else { "\"127.0.0.1:25\"" };
    (row.default == "required").then_some(value)
}

/// The default of a row, if it is a TOML value.
fn default_value(row: &Row) -> Option<&str> {
    row.default.strip_prefix('`')?.strip_suffix('`')
}

fn assert_has_defaults<T: DeserializeOwned + Debug>(page: &str) {
    let rows = rows(page);
    let shortest = parsed::<T>(&rows, required_value).unwrap();
    for tested in &rows {
        let place = format!("{page}: {} {}", tested.section, tested.key);
        // The tested key gets its default from the page, or is left out if it has none.
        let with_default =
            parsed::<T>(&rows, |row| if std::ptr::eq(row, tested) { default_value(row) } else { required_value(row) });
        if required_value(tested).is_some() {
            assert!(with_default.is_err(), "{place} is not required");
        } else if default_value(tested).is_some() {
            assert_eq!(with_default.as_ref(), Ok(&shortest), "{place} has another default");
        } else {
            assert!(shortest.contains(&format!(" {}: None", tested.key)), "{place} has a default: write its value");
        }
    }
}
