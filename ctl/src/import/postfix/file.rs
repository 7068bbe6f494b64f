//! Postfix's files: parameters of `postconf -n` or `main.cf` (postconf(5)), and the tables that they name, in the text
//! form from which `postmap` makes its databases.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::error::Failure;
use crate::import::record::wrong;
use crate::import::records::text_of;

/// Parameters in parameters.
const DEPTH_MAX: usize = 10;
/// Types of tables whose text form has a key and a value on each line.
const TEXT_TABLES: [&str; 8] = ["hash", "btree", "lmdb", "dbm", "cdb", "sdbm", "texthash", "cidr"];

/// A server's parameters.
#[derive(Debug)]
pub(in crate::import) struct Parameters {
    pub(in crate::import) file: String,
    tables: PathBuf,
    /// Values with their lines.
    values: BTreeMap<String, (String, usize)>,
}

/// A line of a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::import) struct Entry {
    pub(in crate::import) key: String,
    pub(in crate::import) value: String,
    pub(in crate::import) place: String,
}

/// A table that a parameter names.
pub(in crate::import) enum Table {
    /// Its name and lines.
    Read(String, Vec<Entry>),
    /// A program or a pattern decides, such as `mysql:` or `regexp:`.
    Opaque,
}

impl Parameters {
    /// Reads `postconf -n` or `main.cf`.
    ///
    /// # Errors
    /// When the file cannot be read, or a line has no parameter.
    pub(in crate::import) fn read(path: &Path, tables: Option<&Path>) -> Result<Self, Failure> {
        let beside = path.parent().map_or_else(PathBuf::new, Path::to_owned);
        Self::parse(&path.display().to_string(), &text_of(path)?, tables.map_or(beside, Path::to_owned))
    }

    /// Reads the text of such a file, whose tables are in a directory.
    ///
    /// # Errors
    /// When a line has no parameter.
    pub(in crate::import) fn parse(file: &str, text: &str, tables: PathBuf) -> Result<Self, Failure> {
        let mut values = BTreeMap::new();
        for (line, text) in logical_lines(text) {
            if text.starts_with("postconf: warning") || text.contains("/postconf: warning") {
                continue;
            }
            let Some((name, value)) =
                text.split_once('=').filter(|(name, _)| !name.trim().contains(char::is_whitespace))
            else {
                let cause = "a line is `name = value`, and its continuation begins with a space";
                return Err(wrong(
                    &format!("{file}:{line}"),
                    "this is no parameter",
                    cause,
                    "postconf -n > postconf.txt",
                ));
            };
            values.insert(name.trim().to_owned(), (value.trim().to_owned(), line));
        }
        if values.is_empty() {
            let cause = "the file has no parameters";
            return Err(wrong(file, "there is nothing in it", cause, "postconf -n > postconf.txt"));
        }
        Ok(Self { file: file.to_owned(), tables, values })
    }

    pub(in crate::import) fn names(&self) -> impl Iterator<Item = &str> {
        self.values.keys().map(String::as_str)
    }

    /// `postconf.txt:7`
    pub(in crate::import) fn place(&self, name: &str) -> String {
        let line = self.values.get(name).map_or(1, |(_, line)| *line);
        format!("{}:{line}", self.file)
    }

    /// A value with the parameters that it names; `None` if Postfix uses its default.
    ///
    /// # Errors
    /// When the value has a condition.
    pub(in crate::import) fn text(&self, name: &str) -> Result<Option<String>, Failure> {
        let Some((value, _)) = self.values.get(name) else { return Ok(None) };
        self.expanded(value, &self.place(name), 0).map(Some)
    }

    /// The words of a value.
    ///
    /// # Errors
    /// As [`Self::text`].
    pub(in crate::import) fn words(&self, name: &str) -> Result<Option<Vec<String>>, Failure> {
        Ok(self.text(name)?.map(|text| words(&text)))
    }

    /// Whether a value names another parameter that the file does not set.
    pub(super) fn refers_to_default(&self, name: &str, other: &str) -> bool {
        !self.values.contains_key(other) && self.values.get(name).is_some_and(|(value, _)| value.contains(other))
    }

    fn expanded(&self, text: &str, place: &str, depth: usize) -> Result<String, Failure> {
        let (mut out, mut rest) = (String::new(), text);
        while let Some((before, after)) = rest.split_once('$') {
            out.push_str(before);
            let end = |open: char, close: char| after.strip_prefix(open).and_then(|inside| inside.split_once(close));
            let (name, tail) = match end('{', '}').or_else(|| end('(', ')')) {
                Some(found) => found,
                None if after.starts_with('$') => {
                    out.push('$');
                    rest = after.get(1..).unwrap_or_default();
                    continue;
                }
                None => after
                    .split_at(after.find(|c: char| !(c.is_ascii_alphanumeric() || c == '_')).unwrap_or(after.len())),
            };
            if name.contains(['?', ':', '{']) || depth > DEPTH_MAX {
                let cause = "it has a condition, or parameters that name each other";
                return Err(wrong(
                    place,
                    format!("${name} is not read"),
                    cause,
                    "write the value that postconf -x shows",
                ));
            }
            let value = match self.values.get(name) {
                Some((value, _)) => self.expanded(value, place, depth + 1)?,
                None if name == "mydomain" => {
                    let host = self.values.get("myhostname").map_or("", |(host, _)| host);
                    host.split_once('.').map_or("", |(_, domain)| domain).to_owned()
                }
                // As in Postfix. The default of the others is a name of the machine.
                None => String::new(),
            };
            out.push_str(&value);
            rest = tail;
        }
        out.push_str(rest);
        Ok(out)
    }

    /// Reads a table such as `hash:/etc/postfix/transport`, whose file is beside the parameters.
    ///
    /// # Errors
    /// When the file cannot be read.
    pub(in crate::import) fn table(&self, table: &str, parameter: &str) -> Result<Table, Failure> {
        let table = table.strip_prefix("proxy:").unwrap_or(table);
        let (kind, path) = table.split_once(':').unwrap_or(("hash", table));
        if !TEXT_TABLES.contains(&kind) {
            return Ok(Table::Opaque);
        }
        let name = Path::new(path).file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
        let file = self.tables.join(&name);
        let text = text_of(&file).map_err(|_| {
            let cause = format!("{} cannot be read", file.display());
            let fix = format!(
                "copy {path} from the server into {}, or name its directory: --tables DIR",
                self.tables.display()
            );
            wrong(&self.place(parameter), format!("{parameter} needs {table}"), cause, fix)
        })?;
        let entries = logical_lines(&text).into_iter().map(|(line, text)| {
            let (key, value) = text.split_once(char::is_whitespace).unwrap_or((&text, ""));
            Entry { key: key.to_owned(), value: value.trim().to_owned(), place: format!("{}:{line}", file.display()) }
        });
        Ok(Table::Read(name, entries.collect()))
    }
}

/// Lines with their numbers. A line that begins with a space continues the one before; `#` begins a comment.
fn logical_lines(text: &str) -> Vec<(usize, String)> {
    let mut lines: Vec<(usize, String)> = Vec::new();
    for (index, line) in text.lines().enumerate() {
        let content = line.trim();
        if content.is_empty() || content.starts_with('#') {
            continue;
        }
        match lines.last_mut() {
            Some((_, before)) if line.starts_with(char::is_whitespace) => {
                before.push(' ');
                before.push_str(content);
            }
            _ => lines.push((index + 1, content.to_owned())),
        }
    }
    lines
}

/// The words of a list. Braces keep words together.
pub(in crate::import) fn words(text: &str) -> Vec<String> {
    let (mut words, mut word, mut depth) = (Vec::new(), String::new(), 0_u32);
    for c in text.chars() {
        match c {
            '{' => depth += 1,
            '}' => depth = depth.saturating_sub(1),
            _ => {}
        }
        if depth == 0 && (c.is_whitespace() || c == ',') {
            words.push(std::mem::take(&mut word));
        } else {
            word.push(c);
        }
    }
    words.push(word);
    words.retain(|word| !word.is_empty());
    words
}
