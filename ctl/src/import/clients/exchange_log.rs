//! What the logs of Exchange and IIS have in common: a line `#Fields` that names the columns of the records. The
//! columns differ between versions, and a log may have several such lines.

use std::borrow::Cow;

use jiff::Timestamp;

use super::bounds::short;
use super::damage::Damage;

/// The columns of a log.
pub(super) struct Columns(Vec<String>);

/// A line of a log.
pub(super) struct Record<'a> {
    columns: &'a Columns,
    fields: Vec<Cow<'a, str>>,
}

impl Columns {
    /// Of a line `#Fields: a,b`, or of the same without `#Fields:`, as scripts write it for `Import-Csv`.
    pub(super) fn parse(line: &str) -> Option<Self> {
        let names = line.strip_prefix("#Fields:").or_else(|| line.starts_with("date-time,").then_some(line))?;
        Some(Self(
            names
                .trim()
                .split(if names.contains(',') { ',' } else { ' ' })
                .map(|name| name.trim().to_ascii_lowercase())
                .collect(),
        ))
    }

    /// The first of `needed` that is no column.
    pub(super) fn lacks(&self, needed: &[&'static str]) -> Option<&'static str> {
        needed.iter().copied().find(|needed| !self.0.iter().any(|name| name == needed))
    }

    pub(super) fn record<'a>(&'a self, line: &'a str) -> Result<Record<'a>, Damage> {
        self.of(split(line)?)
    }

    /// A record whose fields are separated by spaces.
    pub(super) fn words<'a>(&'a self, line: &'a str) -> Result<Record<'a>, Damage> {
        self.of(line.trim_end().split(' ').map(Cow::Borrowed).collect())
    }

    fn of<'a>(&'a self, fields: Vec<Cow<'a, str>>) -> Result<Record<'a>, Damage> {
        if fields.len() != self.0.len() {
            return Err(Damage::Fields { found: fields.len(), named: self.0.len() });
        }
        Ok(Record { columns: self, fields })
    }
}

impl Record<'_> {
    /// Empty if the log has no such column.
    pub(super) fn field(&self, name: &str) -> &str {
        let at = self.columns.0.iter().position(|column| column == name);
        at.and_then(|at| self.fields.get(at)).map_or("", |field| field.trim())
    }

    pub(super) fn time(&self) -> Result<Timestamp, Damage> {
        let text = self.field("date-time");
        text.parse().map_err(|_| Damage::Time(short(text)))
    }
}

/// The time at the beginning of a record.
pub(super) fn leading_time(line: &str) -> Option<Timestamp> {
    line.split(',').next()?.trim_matches('"').parse().ok()
}

/// `Relay` of `EX01\Relay`: the same connector exists on each server.
pub(super) fn connector_name(id: &str) -> String {
    short(id.split_once('\\').map_or(id, |(_, name)| name))
}

/// RFC 4180.
fn split(line: &str) -> Result<Vec<Cow<'_, str>>, Damage> {
    let (mut fields, mut rest) = (Vec::with_capacity(32), Some(line));
    while let Some(text) = rest {
        let Some(quoted) = text.strip_prefix('"') else {
            let (field, after) = text.split_once(',').map_or((text, None), |(field, after)| (field, Some(after)));
            fields.push(Cow::Borrowed(field));
            rest = after;
            continue;
        };
        let mut tail = quoted;
        let after = loop {
            let (_, after) = tail.split_once('"').ok_or(Damage::Quote)?;
            match after.strip_prefix('"') {
                Some(more) => tail = more,
                None => break after,
            }
        };
        let field = &quoted[..quoted.len() - after.len() - 1];
        fields.push(if field.contains('"') { Cow::Owned(field.replace("\"\"", "\"")) } else { Cow::Borrowed(field) });
        rest = if after.is_empty() { None } else { Some(after.strip_prefix(',').ok_or(Damage::Quote)?) };
    }
    Ok(fields)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn fields_are_those_that_were_written(fields in prop::collection::vec("[a\",ü ]{0,6}", 2..6)) {
            let mut writer = csv::Writer::from_writer(Vec::new());
            writer.write_record(&fields)?;
            let line = String::from_utf8(writer.into_inner()?)?;
            prop_assert_eq!(split(line.trim_end_matches('\n'))?, fields);
        }
    }
}
