//! Every row of the tables of settings works in the admin API. `docs/settings.md` is made from these rows, and
//! `docs/error-codes.md` from the table of error codes.
#![allow(clippy::unwrap_used)]

use std::fmt::Write as _;

use posthouse_client::parse::grouped;
use posthouse_client::setting_flags::{Given, value_name};
use posthouse_client::setting_values::written;
use posthouse_policy::connector::ReceiveConnector;
use posthouse_policy::credential::{Credential, Directory};
use posthouse_policy::route::{Alert, SendConnector};
use posthouse_policy::setting::{Kind, Reach, Record, Setting};
use posthouse_policy::state::{ObjectKind, SettingKey};
use posthouse_proto::{problem, v1};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

/// A value as it is typed.
fn typed(setting: &Setting, value: &Value) -> String {
    match written(setting, value) {
        Value::String(text) => text,
        Value::Array(entries) => entries.iter().filter_map(Value::as_str).collect::<Vec<_>>().join(","),
        other => other.to_string(),
    }
}

/// Each default passes from its text through the protobuf field to the stored record.
fn check_rows<R: Record + PartialEq + std::fmt::Debug, M: Serialize + DeserializeOwned>() {
    let answer = serde_json::to_value(R::default().message::<M>()).unwrap();
    for setting in R::settings() {
        let name = setting.name;
        let Some(value) = answer.get(name) else { panic!("admin.proto has no field {name}") };
        assert!(setting.is_default(value), "{name}: {value}");
        if setting.reach != Reach::Shown {
            let mut given = Given::<R>::default();
            given.add(setting.key(), &typed(setting, &setting.default)).unwrap();
            let mut record = R::default();
            record.merge(&given.message::<M>().unwrap()).unwrap();
            assert_eq!(record, R::default(), "{name}");
        }
    }
}

#[test]
fn every_row_has_its_protobuf_field() {
    check_rows::<ReceiveConnector, v1::Connector>();
    check_rows::<SendConnector, v1::Route>();
    check_rows::<Credential, v1::Credential>();
    check_rows::<Alert, v1::Alert>();
    check_rows::<Directory, v1::Directory>();
}

const INTRODUCTION: &str = "\
<!-- Made from the tables of settings; see CONTRIBUTING.md. Do not edit. -->
# Settings

Every setting of receive connectors, routes, logins and the cluster. Fixed limits are in [Limits](limits.md).

The name of a setting is its key in [configuration files](config-files.md). For connectors, routes and logins it is also
the flag, with `-` for `_`: `max_message_size` is `--max-message-size`. A default of `-` is empty, and an empty value
clears a text or a list. A setting with a level can be changed once the cluster has that
[feature level](upgrading.md). If the meaning of a setting ends with a flag, the command has that flag instead; its
`--help` has the form. Values that may contain commas, such as `--certificate`, need the flag once for each value.

| Value | Examples |
|---|---|
| BOOL | `true`, `false`, `yes`, `no`, `on`, `off` |
| SIZE | `65536`, `256KB`, `50MB`; 1 MB is 1024 KB |
| TIME | `500ms`, `30s`, `10m`, `2d`, `00:10:00` |
| a list | `a,b`, or the flag repeated; in a file also `[\"a\", \"b\"]` |
";

/// The values that a setting may have.
fn values(setting: &Setting) -> String {
    let is_list = matches!(setting.kind, Kind::List | Kind::Patterns | Kind::Bindings);
    let choices: Vec<String> = setting.choices.iter().map(|word| format!("`{word}`")).collect();
    let name = match setting.kind {
        _ if !choices.is_empty() => choices.join(", "),
        Kind::List if setting.value_name.is_none() => "TEXT".to_owned(),
        _ => value_name(setting).to_owned(),
    };
    let number = |number: u64| match setting.kind {
        Kind::Size | Kind::Seconds | Kind::Milliseconds => typed(setting, &number.into()),
        _ => grouped(number),
    };
    match setting.bounds {
        None if is_list => format!("list of {name}"),
        None => name,
        Some((_, max)) if is_list => format!("list of {name}, at most {}", grouped(max)),
        Some((_, max)) if setting.kind == Kind::Text => format!("{name}, at most {} characters", grouped(max)),
        Some((min, max)) => format!("{name}, {} to {}", number(min), number(max)),
    }
}

/// The section of one table.
fn section(kind: ObjectKind, title: &str) -> String {
    let command = match kind {
        ObjectKind::Settings => "settings set KEY=VALUE".to_owned(),
        ObjectKind::Credential => "credential set USER --FLAG VALUE".to_owned(),
        _ => format!("{} set NAME --FLAG VALUE", kind.word()),
    };
    let mut settings = kind.settings();
    settings.retain(|setting| setting.reach != Reach::Shown);
    settings.sort_by_key(|setting| setting.group);
    let mut text = format!("\n## {title}\n\nThe command is `{command}`.\n");
    for group in settings.chunk_by(|one, next| one.group == next.group) {
        let head = "| Setting | Values | Default | Level | Meaning |\n|---|---|---|---|---|";
        let _ = writeln!(text, "\n**{}**\n\n{head}", group[0].group.title());
        for setting in group {
            let (key, default) = match kind {
                ObjectKind::Settings => (setting.name, SettingKey::find(setting.name).unwrap().default_value()),
                _ => (setting.key(), typed(setting, &setting.default)),
            };
            let short = setting.flag.or(setting.short_name).map(|name| format!(", `--{name}`")).unwrap_or_default();
            let default = if default.is_empty() { "-".to_owned() } else { format!("`{default}`") };
            let level = if setting.level > 1 { setting.level.to_string() } else { String::new() };
            let _ = writeln!(text, "| `{key}`{short} | {} | {default} | {level} | {} |", values(setting), setting.help);
        }
    }
    text
}

#[test]
fn the_page_of_settings_is_current() {
    let mut kinds = ObjectKind::ALL.to_vec();
    kinds.sort_by_key(|kind| *kind == ObjectKind::Settings);
    let sections: String = kinds.into_iter().filter_map(|kind| Some(section(kind, kind.title()?))).collect();
    assert_is_current("settings.md", &format!("{INTRODUCTION}{sections}"));
}

const ERRORS_INTRODUCTION: &str = "\
<!-- Made from the table of error codes; see CONTRIBUTING.md. Do not edit. -->
# Error codes

Each error of `posthousectl`, the console and the JSON API has a code, which keeps its meaning in later versions. The
error message has the details of your case. This page gives the general cause and fix for each code;
`posthousectl explain PH-ALLOW-007` prints the same. *Exit* is the usual
[exit code](troubleshooting.md#errors-of-posthousectl).
For SMTP replies such as `550 5.7.54`, see [Troubleshooting](troubleshooting.md#replies-to-clients).

| Code | Exit | What failed | Why | What to do |
|---|---|---|---|---|
";

#[test]
fn the_page_of_errors_is_current() {
    let escaped = |text: &str| text.replace('*', "\\*").replace('<', "\\<").replace('|', "\\|");
    let mut page = ERRORS_INTRODUCTION.to_owned();
    for known in problem::ALL {
        let [what, why, fix] = [known.what, known.why, known.fix].map(escaped);
        let _ = writeln!(page, "| `{}` | {} | {what} | {why} | {fix} |", known.code, known.exit as u8);
    }
    assert_is_current("error-codes.md", &page);
}

/// Compares a page in `docs` with the text that it should have. With `POSTHOUSE_WRITE_DOCS`, writes the page first.
fn assert_is_current(name: &str, page: &str) {
    let path = format!("{}/../docs/{name}", env!("CARGO_MANIFEST_DIR"));
    if std::env::var_os("POSTHOUSE_WRITE_DOCS").is_some() {
        std::fs::write(&path, page).unwrap();
    }
    assert!(
        std::fs::read_to_string(&path).unwrap() == page,
        "docs/{name} is stale; write it again: POSTHOUSE_WRITE_DOCS=1 cargo test --workspace --bins the_page_of_"
    );
}
