//! `${NAME}` in the strings of a node or front file, so that all machines can have the same file. Only files with
//! `[join]` have variables: in the files of older versions a dollar sign is text.

use std::io::ErrorKind;
use std::path::Path;

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use crate::text_file::{self, Foreign};

/// Beside the configuration file, with lines `NAME=value`. Unlike the environment of a service, it also serves commands
/// such as `posthouse recover`.
const FILE_NAME: &str = "environment";
const FILE_BYTES_MAX: u64 = 64 << 10;

/// The offset of a string in the file, and why it cannot be expanded.
pub(crate) type Mistake = (usize, String);

/// Replaces the variables in the table that was read from `path`.
pub(crate) fn expand_file(path: &Path, table: &mut DeTable<'_>) -> Result<(), Mistake> {
    if !table.iter().any(|(key, _)| key.get_ref() == "join") {
        return Ok(());
    }
    let file = path.with_file_name(FILE_NAME);
    table.iter_mut().try_for_each(|(_, value)| expand_value(value, &file))
}

fn expand_value(value: &mut Spanned<DeValue<'_>>, file: &Path) -> Result<(), Mistake> {
    let start = value.span().start;
    match value.get_mut() {
        DeValue::String(text) => *text = expand(text, |name| find(name, file)).map_err(|cause| (start, cause))?.into(),
        DeValue::Array(values) => values.iter_mut().try_for_each(|value| expand_value(value, file))?,
        DeValue::Table(table) => table.iter_mut().try_for_each(|(_, value)| expand_value(value, file))?,
        DeValue::Integer(_) | DeValue::Float(_) | DeValue::Boolean(_) | DeValue::Datetime(_) => {}
    }
    Ok(())
}

fn expand(text: &str, find: impl Fn(&str) -> Result<String, String>) -> Result<String, String> {
    let (mut expanded, mut rest) = (String::new(), text);
    while let Some((before, after)) = rest.split_once('$') {
        expanded.push_str(before);
        if let Some(after) = after.strip_prefix('$') {
            expanded.push('$');
            rest = after;
            continue;
        }
        let is_name = |name: &str| !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        let variable = after.strip_prefix('{').and_then(|inner| inner.split_once('}'));
        let Some((name, after)) = variable.filter(|(name, _)| is_name(name)) else {
            return Err("in a file with [join], write a variable as ${NAME}, and a dollar sign as $$".to_owned());
        };
        expanded.push_str(&find(name)?);
        rest = after;
    }
    Ok(expanded + rest)
}

/// `; ${NAME} is "n 1"` for each variable in `text`, a part of the file at `path`.
pub(crate) fn values_in(path: &Path, text: &str) -> String {
    let names = text.split("${").skip(1).filter_map(|rest| Some(rest.split_once('}')?.0));
    names
        .filter_map(|name| Some(format!("; ${{{name}}} is {:?}", find(name, &path.with_file_name(FILE_NAME)).ok()?)))
        .collect()
}

/// The value in the environment, or else in the file.
fn find(name: &str, file: &Path) -> Result<String, String> {
    if let Some(value) = std::env::var(name).ok().filter(|value| !value.is_empty()) {
        return Ok(value);
    }
    let text = match text_file::read(file, FILE_BYTES_MAX, Foreign::Refused) {
        Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
        read => read.map_err(|error| format!("{} cannot be read: {error}", file.display()))?,
    };
    let mut lines = text.lines().rev().filter_map(|line| line.split_once('='));
    let value = lines
        .find(|(key, _)| key.split_whitespace().skip_while(|word| *word == "export").eq([name]))
        .map(|(_, value)| value.trim());
    // Released versions took it for a part of the value. Left out, it would move such a node to another directory.
    if value.is_some_and(|value| {
        value.trim_matches(['"', '\'']).len() + 2 > value.len()
            && value.split_whitespace().any(|word| word.starts_with('#'))
    }) {
        return Err(format!(
            "in {}, a comment follows the value of {name}. Version 0.3.0 took it for a part of the value: a node or \
             front that has run with this line keeps its value only if you quote the whole value, comment included. \
             On a new machine, give the comment a line of its own",
            file.display()
        ));
    }
    let value = value.map(|value| value.trim_matches(['"', '\'']));
    value.filter(|value| !value.is_empty()).map(str::to_owned).ok_or_else(|| {
        format!("the variable {name} is empty or not set; set it in the environment, or in {}", file.display())
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use crate::config_file::parse_toml;

    fn parse(text: &str) -> Result<toml::Table, String> {
        let dir = tempfile::tempdir().unwrap();
        let variables =
            "\u{feff}# of n1\r\nPH_NAME=n0\r\nPH_NAME = \"n1\"\r\n\r\nPH_EMPTY=\r\nPH_ODD=a\"${PH_NAME}\r\n";
        std::fs::write(dir.path().join("environment"), variables).unwrap();
        parse_toml(&dir.path().join("node.toml"), text).map_err(|error| error.to_string())
    }

    #[test]
    fn variables_are_replaced_in_all_strings() {
        let table = parse("[join]\na = '${PH_NAME}.$${X}'\n[[smtp]]\nb = ['${PH_ODD}', '${CARGO_PKG_NAME}']").unwrap();
        assert_eq!(table["join"]["a"].as_str(), Some("n1.${X}"));
        assert_eq!(table["smtp"][0]["b"], vec!["a\"${PH_NAME}", "posthouse-runtime"].into());
    }

    #[test]
    fn a_file_without_join_keeps_its_dollar_signs() {
        assert_eq!(parse("a = '${PH_NAME}$$'").unwrap()["a"].as_str(), Some("${PH_NAME}$$"));
    }

    #[test]
    fn a_mistake_is_named_with_its_line() {
        for (text, cause) in [
            ("${PH_UNSET}", "the variable PH_UNSET is empty or not set"),
            ("${PH_EMPTY}", "the variable PH_EMPTY is empty or not set"),
            ("$PH_NAME", "write a variable as ${NAME}"),
            ("${PH_NAME", "write a variable as ${NAME}"),
            ("${PH_NAME:-n1}", "write a variable as ${NAME}"),
            ("n$", "a dollar sign as $$"),
        ] {
            let error = parse(&format!("[join]\n\na = '{text}'")).unwrap_err();
            assert!(error.contains("node.toml:3:5: ") && error.contains(cause), "{error}");
        }
    }

    #[test]
    fn a_variable_without_join_is_explained() {
        type File = std::collections::BTreeMap<String, std::net::SocketAddr>;
        let error = parse_toml::<File>("node.toml".as_ref(), "listen = '${ADDRESS}:25'").unwrap_err().to_string();
        assert!(error.contains("variables work only in a file with a section [join]"), "{error}");
    }

    #[test]
    fn the_first_advice_keeps_the_released_value() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join(super::FILE_NAME);
        for (written, in_0_3_0) in [("/srv/mail # disk 2", "/srv/mail # disk 2"), ("'/srv' # disk", "/srv' # disk")] {
            std::fs::write(&file, format!("PH_DIR={written}\n")).unwrap();
            let error = super::find("PH_DIR", &file).unwrap_err();
            let (first, _) = error.split_once("a line of its own").unwrap();
            assert!(first.contains("keeps its value only if you quote the whole value"), "{error}");

            std::fs::write(&file, format!("PH_DIR=\"{written}\"\n")).unwrap();
            assert_eq!(super::find("PH_DIR", &file).unwrap(), in_0_3_0);
        }
    }

    #[test]
    fn the_file_has_exports_and_no_trailing_comments() -> std::io::Result<()> {
        let dir = tempfile::tempdir()?;
        let (file, path) = (dir.path().join(super::FILE_NAME), dir.path().join("node.toml"));
        std::fs::write(&file, "export PH_A=n 1\nPH_B=/srv # disk\nPH_C='x' # y\nPH_D=\"a # b\"\n")?;
        assert_eq!(
            ["PH_A", "PH_B", "PH_C", "PH_D"].map(|name| super::find(name, &file).unwrap_or_default()),
            ["n 1", "", "", "a # b"]
        );
        std::fs::write(&path, "[join]\n[node]\nname = '${PH_A}'\n")?;
        let error = crate::config_file::ConfigError::value(&path, "node.name", "wrong").to_string();
        assert!(error.ends_with("wrong; ${PH_A} is \"n 1\""), "{error}");
        Ok(())
    }
}
