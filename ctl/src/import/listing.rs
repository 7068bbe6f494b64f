//! The list that PowerShell's `Format-List` shows on the screen.

use std::collections::BTreeMap;

use super::record::{CONNECTORS, Field, Record, wrong};
use crate::error::Failure;

/// Whether a text is such a list.
pub(super) fn is_listing(text: &str) -> bool {
    text.lines().take(HEADING_LINES_MAX).any(|line| property(line).is_some())
}

/// The objects of a list. An object begins where a name occurs again.
///
/// # Errors
/// When a line is no part of a list.
pub(super) fn records(file: &str, text: &str) -> Result<Vec<Record>, Failure> {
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
