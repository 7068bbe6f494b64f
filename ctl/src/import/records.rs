//! Reads what PowerShell exports: objects with named values, as CLIXML, JSON, CSV, or as the list
//! on the screen. A value that is cut off or has lost its parts is refused when it is needed.

use std::collections::BTreeMap;
use std::path::Path;

use posthouse_runtime::text_file::{self, Foreign};
use serde_json::Value;

use super::clixml;
use super::record::{CONNECTORS, Field, Record, wrong};
use super::xml::{self, Element};
use crate::error::{Exit, Failure, code};

/// Largest file: all rights of some thousand connectors.
pub(super) const FILE_BYTES_MAX: u64 = 256 << 20;

/// Reads a text file that an administrator exported.
///
/// # Errors
/// When it cannot be read, or is not text.
pub(super) fn text_of(path: &Path) -> Result<String, Failure> {
    text_file::read(path, FILE_BYTES_MAX, Foreign::Refused).map_err(|error| {
        let what = format!("{} cannot be read", path.display());
        Failure::new(Exit::Invalid, code::FILE, what, error.to_string(), "name a file that you exported")
    })
}

/// What a file has: objects, or another XML document.
pub(super) enum Content {
    Records(Vec<Record>),
    Xml(Element),
}

/// Reads a file.
///
/// # Errors
/// When it is none of the formats.
pub(super) fn read(path: &Path) -> Result<Content, Failure> {
    parse(&path.display().to_string(), &text_of(path)?)
}

/// Reads the text of a file.
///
/// # Errors
/// As [`read`].
pub(super) fn parse(file: &str, text: &str) -> Result<Content, Failure> {
    let start = text.trim_start();
    let records = if start.is_empty() {
        Vec::new()
    } else if start.starts_with('<') {
        let document = xml::parse(text).map_err(|(line, cause)| {
            wrong(&format!("{file}:{line}"), "this is not XML of an export", cause, CONNECTORS)
        })?;
        match clixml::records(file, &document) {
            Some(records) => records,
            None => return Ok(Content::Xml(document)),
        }
    } else if start.starts_with(['{', '[']) && !start.starts_with("[PS]") {
        json(file, text)?
    } else if start.lines().take(HEADING_LINES_MAX).any(|line| property(line).is_some()) {
        listing(file, text)?
    } else {
        csv(file, text)?
    };
    if records.is_empty() {
        return Err(wrong(file, "there is nothing in it", "the export has no objects", CONNECTORS));
    }
    Ok(Content::Records(records))
}

/// Lines that a console may show before a list: the prompt and a copyright.
const HEADING_LINES_MAX: usize = 8;

/// `Name   : value` of a list on the screen.
fn property(line: &str) -> Option<(&str, &str)> {
    let (name, value) = line.split_once(':')?;
    let word = name.trim_end();
    let is_name = !word.is_empty() && word.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    // Format-List always has a space before the colon.
    (is_name && word.len() < name.len()).then_some((word, value.trim()))
}

/// The list on the screen (`Format-List`). An object begins where a name occurs again.
fn listing(file: &str, text: &str) -> Result<Vec<Record>, Failure> {
    let mut records: Vec<Record> = Vec::new();
    let mut last: Option<String> = None;
    for (index, line) in text.lines().enumerate() {
        let place = format!("{file}:{}", index + 1);
        if let Some((name, value)) = property(line) {
            let name = name.to_ascii_lowercase();
            if records.last().is_none_or(|record| record.has(&name)) {
                records.push(Record::new(place, BTreeMap::new()));
            }
            if let Some(record) = records.last_mut() {
                record.fields.insert(name.clone(), Field::Text(value.to_owned()));
            }
            last = Some(name);
            continue;
        }
        // Before and after the list there may be a prompt.
        let is_skipped =
            line.trim().is_empty() || last.is_none() || line.starts_with(['[', 'C']) && line.contains(['>', ']']);
        let before = last.as_ref().and_then(|name| records.last_mut()?.fields.get_mut(name));
        match before {
            _ if is_skipped => {}
            Some(Field::Text(value)) if line.starts_with(char::is_whitespace) => {
                // The screen breaks lines at spaces and hyphens, and a longer word anywhere. No item of a list has a
                // space.
                let is_inside = value.starts_with('{') && !value.ends_with(',');
                let space = if value.ends_with('-') || is_inside { "" } else { " " };
                *value = format!("{value}{space}{}", line.trim());
            }
            _ => return Err(wrong(&place, "this is no part of a list", "a line is `Name : value`", CONNECTORS)),
        }
    }
    // A type may stand where a value should be.
    for field in records.iter_mut().flat_map(|record| record.fields.values_mut()) {
        if let Field::Text(text) = field {
            *field = Field::of(text);
        }
    }
    Ok(records)
}

fn csv(file: &str, text: &str) -> Result<Vec<Record>, Failure> {
    const SEPARATORS: [char; 3] = [';', ',', '\t'];
    // `Export-Csv` writes the type first, and Excel the separator.
    let is_heading = |line: &&str| line.starts_with("#TYPE") || line.starts_with("sep=") || line.trim().is_empty();
    let skipped = text.lines().take_while(is_heading).count();
    let table: String = text.split_inclusive('\n').skip(skipped).collect();
    let header = table.lines().next().unwrap_or_default();
    let count = |separator: &char| header.matches(*separator).count();
    let separator = SEPARATORS.into_iter().max_by_key(count).unwrap_or(',');
    let is_screen = table
        .lines()
        .nth(1)
        .is_some_and(|line| line.contains("--") && line.trim().chars().all(|c| matches!(c, '-' | ' ')));
    if is_screen || count(&separator) == 0 {
        let cause = "it is neither XML, JSON, CSV nor a list; a table on the screen has only a part of each value";
        return Err(wrong(&format!("{file}:{}", skipped + 1), "this is no export", cause, CONNECTORS));
    }
    let mut reader = csv::ReaderBuilder::new().delimiter(separator as u8).flexible(true).from_reader(table.as_bytes());
    let place = |at: Option<&csv::Position>| {
        let line = at.map_or(1, csv::Position::line) + skipped as u64;
        format!("{file}:{line}")
    };
    let broken =
        |error: csv::Error| wrong(&place(error.position()), "this row is broken", error.to_string(), CONNECTORS);
    let names = reader.headers().map_err(broken)?.clone();
    let mut records = Vec::new();
    for row in reader.records() {
        let row = row.map_err(broken)?;
        // Spreadsheets keep empty rows.
        if row.iter().all(|value| value.trim().is_empty()) {
            continue;
        }
        if row.len() != names.len() {
            let cause = format!("it has {} values, and the first row has {}", row.len(), names.len());
            return Err(wrong(&place(row.position()), "this row is broken", cause, CONNECTORS));
        }
        let fields = names.iter().zip(&row).map(|(name, value)| (name.trim().to_ascii_lowercase(), Field::of(value)));
        records.push(Record::new(place(row.position()), fields.collect()));
    }
    Ok(records)
}

fn json(file: &str, text: &str) -> Result<Vec<Record>, Failure> {
    let value: Value = serde_json::from_str(text).map_err(|error| {
        wrong(&format!("{file}:{}", error.line()), "this is not JSON", error.to_string(), CONNECTORS)
    })?;
    // Windows PowerShell writes some arrays as {"value": […], "Count": 2}.
    let value = match value {
        Value::Object(mut object)
            if object.contains_key("Count") && object.get("value").is_some_and(Value::is_array) =>
        {
            object.remove("value").unwrap_or_default()
        }
        other => other,
    };
    let objects = if let Value::Array(items) = value { items } else { vec![value] };
    let record = |(index, object): (usize, Value)| {
        let place = format!("{file} object {}", index + 1);
        let Value::Object(object) = object else {
            return Err(wrong(&place, "this is no object", "an export has objects with named values", CONNECTORS));
        };
        let fields = object.iter().filter_map(|(name, value)| Some((name.to_ascii_lowercase(), json_field(value)?)));
        Ok(Record::new(place, fields.collect()))
    };
    objects.into_iter().enumerate().map(record).collect()
}

fn json_field(value: &Value) -> Option<Field> {
    match value {
        Value::Null => None,
        Value::String(text) => Some(Field::of(text)),
        Value::Bool(_) | Value::Number(_) => Some(Field::Text(value.to_string())),
        Value::Array(items) => {
            let texts = items.iter().filter_map(json_field).map(|item| match item {
                Field::Text(text) => Some(text),
                Field::List(_) | Field::Object => None,
            });
            Some(texts.collect::<Option<_>>().map_or(Field::Object, Field::List))
        }
        Value::Object(object) => {
            let text = |name: &str| object.get(name).and_then(Value::as_str);
            // A switch of a command.
            if let Some(Value::Bool(is_present)) = object.get("IsPresent") {
                return Some(Field::Text(is_present.to_string()));
            }
            Some(match (object.get("value"), object.get("TotalSeconds")) {
                (Some(list @ Value::Array(_)), _) => return json_field(list),
                (_, Some(seconds)) => Field::Text(format!("{}s", seconds.as_f64().unwrap_or_default().round())),
                // An object of the directory, a range of addresses, and a local address with its port.
                _ => match (text("DistinguishedName"), text("LowerBound"), text("UpperBound"), text("Address")) {
                    (Some(name), ..) => Field::Text(name.to_owned()),
                    (_, Some(first), Some(last), _) => Field::Text(format!("{first}-{last}")),
                    (.., Some(address)) => {
                        let port = object.get("Port").and_then(Value::as_u64);
                        let address = if address.contains(':') { format!("[{address}]") } else { address.to_owned() };
                        port.map_or(Field::Object, |port| Field::Text(format!("{address}:{port}")))
                    }
                    // A binding of IIS.
                    _ => match text("Port").filter(|_| object.contains_key("IP")) {
                        Some(port) => Field::Text(format!("{}:{port}:", text("IP").unwrap_or_default())),
                        None => Field::Object,
                    },
                },
            })
        }
    }
}
