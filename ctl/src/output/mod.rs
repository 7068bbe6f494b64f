//! Prints answers: tables that fit the terminal for people, versioned JSON for scripts. Text from outside, such as a
//! remote server's reply or a header field, is made printable before it reaches a terminal.

pub(crate) mod csv;
pub(crate) mod file;
pub(crate) mod progress;
mod table;
mod terminal;
pub(crate) mod wrap;

use std::io;

use clap::ValueEnum;
use posthouse_client::advice::remedy_words;
use posthouse_proto::v1::Warning;
use serde::Serialize;
use serde_json::{Map, Value};

use self::terminal::Look;

pub(crate) use self::table::{Cell, Rows};
pub(crate) use self::terminal::{Tone, complain, escaped, note, printable, raw, reader_is_gone, text};
pub(crate) use posthouse_client::words::{
    addresses, ago, clock, due, is_any, limit, or_dash, plain, short_time, size, span,
};

/// `-o`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// Columns that fit the terminal
    #[default]
    Table,
    /// All columns
    Wide,
    /// One JSON object
    Json,
    /// One JSON object per line, for each item of a list
    Jsonl,
    /// Names only, one per line
    Name,
    /// Lists for spreadsheets, with the fields of JSON
    Csv,
}

impl Format {
    /// Whether a program reads it.
    pub(crate) fn is_json(self) -> bool {
        matches!(self, Self::Json | Self::Jsonl)
    }
}

/// The output format and the look of answers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Out {
    pub(crate) format: Format,
    pub(crate) headers: bool,
}

impl Out {
    /// Prints a list: `reply[list]` holds the items, `name` is the field that names one.
    ///
    /// # Errors
    /// When standard output cannot be written.
    pub(crate) fn list(
        &self,
        schema: &str,
        reply: &impl Serialize,
        list: &str,
        name: &str,
        table: impl FnOnce() -> Rows,
    ) -> io::Result<()> {
        match self.format {
            Format::Json => self.json(schema, reply),
            Format::Jsonl => {
                let value = flattened(reply);
                let items = value.get(list).and_then(Value::as_array).cloned().unwrap_or_default();
                raw(&escaped(&items.iter().map(|item| format!("{item}\n")).collect::<String>()))
            }
            Format::Name => {
                let value = flattened(reply);
                let items = value.get(list).and_then(Value::as_array).cloned().unwrap_or_default();
                let names = items.iter().filter_map(|item| match item.get(name)? {
                    Value::String(name) => Some(name.clone()),
                    Value::Number(id) => Some(id.to_string()),
                    _ => None,
                });
                text(&names.map(|name| format!("{name}\n")).collect::<String>())
            }
            Format::Csv => {
                let value = flattened(reply);
                let items = value.get(list).and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default();
                raw(&csv::of_items(schema, items, name, self.headers)?)
            }
            Format::Table | Format::Wide => {
                let rows = table();
                let mut page = self.page();
                if rows.is_empty() && self.headers {
                    page.line("nothing found");
                } else {
                    page.table(&rows, "");
                }
                page.print()
            }
        }
    }

    /// An answer for people, to be filled and printed.
    pub(crate) fn page(&self) -> Page {
        Page {
            look: Look::of_stdout(self.format == Format::Wide),
            headers: self.headers,
            text: String::new(),
            cells: (self.format == Format::Csv).then(Vec::new),
        }
    }

    /// Prints one object: its fields at the top level of the JSON, or one per line with the name first.
    ///
    /// # Errors
    /// When standard output cannot be written.
    pub(crate) fn show(&self, schema: &str, object: &impl Serialize, name: &str) -> io::Result<()> {
        self.show_with(schema, object, name, &[])
    }

    /// As `show`. People get `words` in place of the fields of these names.
    ///
    /// # Errors
    /// When standard output cannot be written.
    pub(crate) fn show_with(
        &self,
        schema: &str,
        object: &impl Serialize,
        name: &str,
        words: &[(&str, String)],
    ) -> io::Result<()> {
        if self.format.is_json() {
            return self.json(schema, object);
        }
        let value = flattened(object);
        if self.format == Format::Csv {
            return raw(&csv::of_items(schema, &[value], name, self.headers)?);
        }
        let title = value.get(name).and_then(Value::as_str).unwrap_or_default();
        if self.format == Format::Name {
            return text(&format!("{title}\n"));
        }
        let mut facts = vec![(name.to_owned(), title.to_owned())];
        for (key, field) in value.as_object().into_iter().flatten().filter(|(key, _)| *key != name) {
            let in_words = words.iter().find(|(name, text)| name == key && !text.is_empty());
            let text = in_words.map_or_else(|| plain(field), |(_, text)| text.clone());
            // Many settings are rarely used.
            if self.format == Format::Wide || text != "-" {
                facts.push((key.replace('_', "-"), text));
            }
        }
        let mut page = self.page();
        page.facts(&facts);
        page.print()
    }

    /// Prints JSON with its schema; pretty with `json`, on one line with `jsonl`.
    ///
    /// # Errors
    /// When standard output cannot be written.
    pub(crate) fn json(&self, schema: &str, object: &impl Serialize) -> io::Result<()> {
        let value = with_schema(schema, flattened(object));
        let rendered =
            if self.format == Format::Jsonl { Ok(value.to_string()) } else { serde_json::to_string_pretty(&value) };
        raw(&escaped(&format!("{}\n", rendered.map_err(io::Error::other)?)))
    }
}

/// An answer for people: text and tables, made for the terminal that it goes to.
#[derive(Debug)]
pub(crate) struct Page {
    look: Look,
    headers: bool,
    text: String,
    /// With `-o csv`, the first table. It is printed instead of the text.
    cells: Option<Vec<Vec<String>>>,
}

impl Page {
    /// Adds text, line ends included.
    pub(crate) fn push(&mut self, text: &str) {
        self.text.push_str(&printable(text));
    }

    /// Adds text in a colour.
    pub(crate) fn paint(&mut self, tone: Tone, text: &str) {
        self.text.push_str(&self.look.paint(Some(tone), &printable(text)));
    }

    /// Adds the text of a table cell.
    pub(crate) fn cell(&mut self, cell: &Cell) {
        self.text.push_str(&cell.draw(self.look));
    }

    /// Adds names with their texts, one per line.
    pub(crate) fn facts(&mut self, facts: &[(impl AsRef<str>, String)]) {
        let mut rows = Rows::new(&["", ""]);
        facts.iter().for_each(|(name, text)| rows.push([name.as_ref(), text]));
        self.text.push_str(&rows.draw(Look { is_wide: true, ..self.look }, false, ""));
    }

    /// Ends a line, and breaks it if the terminal is too narrow.
    pub(crate) fn line(&mut self, text: &str) {
        let begun = self.text.split_off(self.text.rfind('\n').map_or(0, |at| at + 1));
        let width = self.look.width.filter(|_| !self.look.is_wide);
        self.text.push_str(&wrap::fitted(&format!("{begun}{}\n", printable(text)), width));
    }

    /// Adds a table, indented by `indent`.
    pub(crate) fn table(&mut self, rows: &Rows, indent: &str) {
        if let Some(cells) = self.cells.as_mut().filter(|cells| cells.is_empty()) {
            *cells = rows.cells(self.headers);
        }
        self.text.push_str(&rows.draw(self.look, self.headers, indent));
    }

    /// Adds a warning.
    pub(crate) fn warning(&mut self, text: &str) {
        self.paint(Tone::Warning, "!");
        self.line(&format!(" {text}"));
    }

    /// Adds a warning of the cluster.
    pub(crate) fn warning_with_remedies(&mut self, warning: &Warning) {
        self.warning(&warning.text);
        warning.remedies.iter().for_each(|remedy| self.remedy(&remedy_words(remedy)));
    }

    /// Adds a remedy below its warning.
    pub(crate) fn remedy(&mut self, words: &str) {
        self.line(&format!("    {words}"));
    }

    /// # Errors
    /// When standard output cannot be written.
    pub(crate) fn print(self) -> io::Result<()> {
        match self.cells.filter(|cells| !cells.is_empty()) {
            Some(cells) => raw(&csv::of_rows(cells.into_iter())?),
            None => raw(&self.text),
        }
    }
}

/// `"schema"` beside the object's own fields.
fn with_schema(schema: &str, value: Value) -> Value {
    let mut object = match value {
        Value::Object(object) => object,
        other => Map::from_iter([("value".to_owned(), other)]),
    };
    object.insert("schema".to_owned(), Value::String(format!("posthousectl/{schema}/v1")));
    Value::Object(object)
}

/// A proto message as JSON under its proto names, with each `StringList` as the array that it means.
pub(crate) fn flattened(object: &impl Serialize) -> Value {
    // A generated message has only string keys and finite numbers, so it always serialises.
    serde_json::to_value(object).unwrap_or(Value::Null)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use posthouse_proto::v1::{Connector, ListConnectorsReply, StringList};
    use serde_json::json;

    #[test]
    fn string_lists_become_arrays_and_absent_ones_null() {
        let reply = ListConnectorsReply {
            connectors: vec![Connector {
                name: "x".into(),
                enabled: Some(true),
                bindings: Some(StringList { values: vec!["0.0.0.0:25".into()] }),
                rights: Some(StringList { values: vec![] }),
                ..Connector::default()
            }],
            revision: 4,
            ..ListConnectorsReply::default()
        };
        let value = flattened(&reply);
        let connector = &value["connectors"][0];
        assert_eq!(connector["bindings"], json!(["0.0.0.0:25"]));
        assert_eq!(connector["rights"], json!([]));
        assert_eq!(connector["remote_ip_ranges"], Value::Null);
        assert_eq!(connector["enabled"], json!(true));
        assert_eq!(value["revision"], json!(4));
    }

    #[test]
    fn every_object_names_its_schema() {
        let value = with_schema("connector-list", json!({"a": 1}));
        assert_eq!(value, json!({"a": 1, "schema": "posthousectl/connector-list/v1"}));
    }
}
