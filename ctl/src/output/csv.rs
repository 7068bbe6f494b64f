//! `-o csv`: lists for spreadsheets and for PowerShell's `ConvertFrom-Csv`. No text becomes a formula.

use std::collections::BTreeSet;
use std::io;

use posthouse_runtime::csv_cell::without_formula;
use serde_json::Value;

use super::terminal::printable;

/// A row for each item, with the fields and exact values that JSON has; the field `name` comes first.
pub(crate) fn of_items(items: &[Value], name: &str, headers: bool) -> io::Result<String> {
    let keys: BTreeSet<&str> =
        items.iter().filter_map(Value::as_object).flatten().map(|(key, _)| key.as_str()).collect();
    let keys: Vec<&str> = std::iter::once(name).chain(keys.into_iter().filter(|key| *key != name)).collect();
    let heading = headers.then(|| keys.iter().map(|key| (*key).to_owned()).collect());
    let rows = items.iter().map(|item| keys.iter().map(|key| cell(item.get(key).unwrap_or(&Value::Null))).collect());
    of_rows(heading.into_iter().chain(rows))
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
