//! `-o csv`: lists for spreadsheets and for PowerShell's `ConvertFrom-Csv`. No text becomes a formula.

use std::collections::BTreeSet;
use std::io;

use posthouse_runtime::csv_cell::without_formula;
use serde_json::Value;

use super::terminal::printable;

/// The order of each list's columns. Spreadsheets and scripts read them by position.
const COLUMNS: &str = include_str!("columns.txt");

/// A row for each item, with the fields and exact values that JSON has; the field `name` comes first.
pub(crate) fn of_items(schema: &str, items: &[Value], name: &str, headers: bool) -> io::Result<String> {
    let keys: BTreeSet<&str> =
        items.iter().filter_map(Value::as_object).flatten().map(|(key, _)| key.as_str()).collect();
    let mut keys: Vec<&str> = std::iter::once(name).chain(keys.into_iter().filter(|key| *key != name)).collect();
    let order = columns(schema);
    keys[1..].sort_by_key(|key| order.iter().position(|column| column == key).unwrap_or(usize::MAX));

    let heading = headers.then(|| keys.iter().map(|key| (*key).to_owned()).collect());
    let rows = items.iter().map(|item| keys.iter().map(|key| cell(item.get(key).unwrap_or(&Value::Null))).collect());
    of_rows(heading.into_iter().chain(rows))
}

/// The columns of a list.
pub(crate) fn columns(schema: &str) -> Vec<&'static str> {
    let found = lists().find(|[schemas, ..]| schemas.split(' ').any(|known| known == schema));
    found.map(|[.., columns]| columns.split(',').collect()).unwrap_or_default()
}

/// The three parts of each line of [`COLUMNS`].
fn lists() -> impl Iterator<Item = [&'static str; 3]> {
    COLUMNS.lines().filter_map(|line| line.split(" | ").collect::<Vec<_>>().try_into().ok())
}

/// RFC 4180.
pub(crate) fn of_rows(rows: impl Iterator<Item = Vec<String>>) -> io::Result<String> {
    let mut writer = csv::WriterBuilder::new().terminator(csv::Terminator::CRLF).flexible(true).from_writer(Vec::new());
    for row in rows {
        writer
            .write_record(row.iter().map(|text| without_formula(&printable(text).replace('\n', " ")).into_owned()))?;
    }
    let text = String::from_utf8(writer.into_inner().map_err(io::Error::other)?).map_err(io::Error::other)?;
    // Excel reads UTF-8 only behind a byte order mark, which programs in a pipe do not expect.
    let is_new_file = std::fs::metadata("/dev/stdout").is_ok_and(|out| out.is_file() && out.len() == 0);
    Ok(if is_new_file && !text.is_ascii() { format!("\u{feff}{text}") } else { text })
}

/// The text for a file of `--out`, which Excel may open.
pub(crate) fn for_file(text: String) -> String {
    if text.is_ascii() || text.starts_with('\u{feff}') { text } else { format!("\u{feff}{text}") }
}

pub(crate) fn cell(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        Value::Array(entries) if !entries.iter().any(Value::is_object) => {
            entries.iter().map(cell).collect::<Vec<_>>().join(", ")
        }
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::collections::BTreeMap;
    use std::path::PathBuf;

    use posthouse_proto::json::JsonCall;
    use posthouse_proto::schema::FieldKind;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_new_field_is_the_last_column() {
        let items = [json!({"name": "corp.example", "added": true, "revision": 7, "type": "relay"})];
        let text = of_items("domain-list", &items, "name", true).unwrap();
        assert_eq!(text, "name,revision,type,added\r\ncorp.example,7,relay,true\r\n");
    }

    #[test]
    fn released_columns_keep_their_places() {
        let lines = include_str!("../../../tests/released/0.5.0/columns.txt").lines();
        for line in lines.filter(|line| !line.starts_with('#')) {
            let [schemas, _, released]: [&str; 3] = line.split(" | ").collect::<Vec<_>>().try_into().unwrap();
            let released: Vec<&str> = released.split(',').collect();
            for schema in schemas.split(' ') {
                assert!(columns(schema).starts_with(&released), "{schema}: {:?}", columns(schema));
            }
        }
    }

    /// Otherwise the next new field could move it.
    #[test]
    fn each_field_has_its_column() {
        let mut unread: Vec<_> = JsonCall::ALL.iter().map(|call| call.reply_schema).collect();
        let mut messages = BTreeMap::new();
        while let Some(message) = unread.pop() {
            messages.insert(message.name, message.fields);
            unread.extend(message.fields.iter().filter_map(|field| match field.kind {
                FieldKind::Message(inner) if !messages.contains_key(inner.name) => Some(inner),
                _ => None,
            }));
        }
        for [_, message, columns] in lists().filter(|[_, message, _]| *message != "-") {
            for name in messages[message].iter().map(|field| field.name) {
                assert!(columns.split(',').any(|column| column == name), "append {name} to {message} in columns.txt");
            }
        }
    }

    #[test]
    fn each_list_has_its_columns() {
        let mut unread = vec![PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("src")];
        let mut schemas = BTreeSet::new();
        while let Some(path) = unread.pop() {
            if path.is_dir() {
                unread.extend(path.read_dir().unwrap().map(|entry| entry.unwrap().path()));
                continue;
            }
            let text: String = std::fs::read_to_string(path).unwrap().split_whitespace().collect();
            let calls = [".list(\"", ".show(\""].into_iter().flat_map(|call| text.split(call).skip(1));
            schemas.extend(calls.map(|rest| rest.split('"').next().unwrap().to_owned()));
        }
        schemas.retain(|schema| columns(schema).is_empty());
        // A report writes its own CSV.
        assert_eq!(Vec::from_iter(schemas), ["report"], "add a line to columns.txt");
    }
}
