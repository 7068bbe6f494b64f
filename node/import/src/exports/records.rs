//! Reads what PowerShell exports: objects with named values, as CLIXML, JSON, CSV, or as the list
//! on the screen. A value that is cut off or has lost its parts is refused when it is needed.

use std::path::Path;

use posthouse_client::InputError;

use super::record::{CONNECTORS, Field, Record, wrong};
use super::source::Source;
use super::xml::{self, Element};
use super::{clixml, json, listing};

/// What a file has: objects, or another XML document.
pub(super) enum Content {
    Records(Vec<Record>),
    Xml(Element),
}

/// Reads a file.
///
/// # Errors
/// When it is none of the formats.
pub(super) fn read(source: &Source, path: &Path) -> Result<Content, InputError> {
    parse(&path.display().to_string(), &source.text_of(path)?)
}

/// Reads the text of a file.
///
/// # Errors
/// As [`read`].
pub(super) fn parse(file: &str, text: &str) -> Result<Content, InputError> {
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
        json::records(file, text)?
    } else if listing::is_listing(start) {
        listing::records(file, text)?
    } else {
        csv(file, text)?
    };
    Ok(Content::Records(records))
}

pub(super) fn is_empty(file: &str) -> InputError {
    wrong(file, "there is nothing in it", "the export has no objects", CONNECTORS)
}

fn csv(file: &str, text: &str) -> Result<Vec<Record>, InputError> {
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
