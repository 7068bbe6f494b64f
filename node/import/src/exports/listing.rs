//! The list that PowerShell's `Format-List` shows on the screen.

use std::collections::BTreeMap;

use posthouse_client::InputError;
use unicode_width::UnicodeWidthStr;

use super::record::{CONNECTORS, Field, Record, wrong};

/// Whether a text is such a list.
pub(super) fn is_listing(text: &str) -> bool {
    text.lines().take(HEADING_LINES_MAX).any(|line| property(line).is_some())
}

/// The objects of a list. An object begins where a name occurs again.
///
/// # Errors
/// When a line is no part of a list.
pub(super) fn records(file: &str, text: &str) -> Result<Vec<Record>, InputError> {
    let mut records: Vec<Record> = Vec::new();
    // The last name, and where its value begins.
    let (mut last, mut column): (Option<String>, usize) = (None, 0);
    let (width, mut above) = (full_width(text), "");
    for (index, line) in text.lines().enumerate() {
        let place = format!("{file}:{}", index + 1);
        let above = std::mem::replace(&mut above, line);
        if let Some((name, value)) = property(line) {
            let name = name.to_ascii_lowercase();
            if records.last().is_none_or(|record| record.has(&name)) {
                records.push(Record::new(place, BTreeMap::new()));
            }
            if let Some(record) = records.last_mut() {
                record.fields.insert(name.clone(), Field::Text(value.to_owned()));
            }
            last = Some(name);
            column = line.find(':').unwrap_or_default() + ": ".len();
            continue;
        }
        // Before and after the list there may be a prompt.
        let is_skipped =
            line.trim().is_empty() || last.is_none() || line.starts_with(['[', 'C']) && line.contains(['>', ']']);
        let before = last.as_ref().and_then(|name| records.last_mut()?.fields.get_mut(name));
        match before {
            _ if is_skipped => {}
            Some(Field::Text(value)) if line.starts_with(char::is_whitespace) => {
                // No item of a list has a space.
                let is_list = value.starts_with('{') || last.as_deref().is_some_and(|name| FLAGS.contains(&name));
                let is_in_word = match width {
                    _ if above.ends_with(' ') => false,
                    _ if is_list => !value.ends_with(','),
                    // A shorter line has lost the space at its end.
                    Some(width) if above.width() == width => line.len() - line.trim_start().len() <= column,
                    _ => value.ends_with('-'),
                };
                value.push_str(if is_in_word { "" } else { " " });
                value.push_str(line.trim());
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

/// The width of the screen, if each line that goes on in the next one fills it. PowerShell 7 breaks a value there,
/// also within a word; Windows PowerShell breaks it at a space or hyphen.
fn full_width(text: &str) -> Option<usize> {
    let goes_on = |(_, next): &(&str, &str)| next.starts_with(' ') && !next.trim().is_empty();
    let broken = text.lines().zip(text.lines().skip(1)).filter(goes_on);
    let widths: Vec<usize> = broken.map(|(line, _)| line.width()).collect();
    let width = widths.iter().copied().max()?;
    let is_certain = widths.len() > 1 || width >= USUAL_WIDTH_MIN;
    (is_certain && widths.iter().all(|found| found + 1 >= width)).then_some(width)
}

/// A console of 80 columns, whose last one stays empty.
const USUAL_WIDTH_MIN: usize = 79;
/// Lists that are shown without braces.
const FLAGS: [&str; 2] = ["authmechanism", "permissiongroups"];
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
