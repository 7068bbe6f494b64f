//! Postfix's files: parameters of `postconf -n` or `main.cf` (postconf(5)), and the tables that they name, in the text
//! form from which `postmap` makes its databases.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use posthouse_client::InputError;
use posthouse_client::aliases_file::logical_lines;

use crate::exports::findings::Findings;
use crate::exports::record::wrong;
use crate::exports::source::Source;

/// Parameters in parameters.
const DEPTH_MAX: usize = 10;
/// A value with all that it names: about half a million networks.
const VALUE_BYTES_MAX: usize = 8 << 20;
/// Types of tables whose text form has a key and a value on each line.
const TEXT_TABLES: [&str; 8] = ["hash", "btree", "lmdb", "dbm", "cdb", "sdbm", "texthash", "cidr"];
/// Parameters whose default is not in any file, because Postfix asks the machine.
const OF_THE_MACHINE: [&str; 3] = ["myhostname", "mydomain", "mynetworks"];
/// Adds them to the output of `postconf -n`.
pub const ADD_MACHINE: &str = "postconf -x myhostname mydomain mynetworks >> postconf.txt";

/// The defaults of the other parameters, unless they are empty.
static DEFAULTS: LazyLock<BTreeMap<&str, &str>> =
    LazyLock::new(|| include_str!("defaults.cf").lines().filter_map(|line| line.split_once(" = ")).collect());

/// A server's parameters.
#[derive(Debug)]
pub(in crate::exports) struct Parameters {
    pub(in crate::exports) file: String,
    source: Source,
    tables: PathBuf,
    /// Values with their lines.
    values: BTreeMap<String, (String, usize)>,
}

/// A line of a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::exports) struct Entry {
    pub(in crate::exports) key: String,
    pub(in crate::exports) value: String,
    pub(in crate::exports) place: String,
}

/// A table that a parameter names.
pub(in crate::exports) enum Table {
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
    pub(in crate::exports) fn read(source: &Source, path: &Path, tables: Option<&Path>) -> Result<Self, InputError> {
        let beside = path.parent().map_or_else(PathBuf::new, Path::to_owned);
        Self::parse(source, &path.display().to_string(), &source.text_of(path)?, tables.map_or(beside, Path::to_owned))
    }

    /// Reads the text of such a file, whose tables are in a directory.
    ///
    /// # Errors
    /// When a line has no parameter.
    pub(in crate::exports) fn parse(
        source: &Source,
        file: &str,
        text: &str,
        tables: PathBuf,
    ) -> Result<Self, InputError> {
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
                    "postconf -nx > postconf.txt",
                ));
            };
            let (name, value) = (name.trim(), value.trim());
            // The output of postconf without -n has defaults that depend on compatibility_level.
            if value.starts_with("${{") && DEFAULTS.get(name) == Some(&value) {
                values.remove(name);
            } else {
                values.insert(name.to_owned(), (value.to_owned(), line));
            }
        }
        if values.is_empty() {
            let cause = "the file has no parameters";
            return Err(wrong(file, "there is nothing in it", cause, "postconf -nx > postconf.txt"));
        }
        Ok(Self { file: file.to_owned(), source: source.clone(), tables, values })
    }

    /// The parameters that differ from their defaults, with their values as they are written.
    pub(super) fn changed(&self) -> impl Iterator<Item = (&str, &str)> {
        let all = self.values.iter().map(|(name, (value, _))| (name.as_str(), value.as_str()));
        all.filter(|(name, value)| words(value) != words(DEFAULTS.get(name).unwrap_or(&"")))
    }

    /// The first number of `compatibility_level`.
    pub(super) fn level(&self) -> u32 {
        let level = self.values.get("compatibility_level").and_then(|(level, _)| level.split('.').next());
        level.and_then(|level| level.parse().ok()).unwrap_or(0)
    }

    /// A value as it is written, or its default.
    pub(super) fn written(&self, name: &str) -> &str {
        match self.values.get(name) {
            Some((value, _)) => value,
            // COMPATIBILITY_README
            None if name == "relay_domains" => {
                if self.level() < 2 {
                    "$mydestination"
                } else {
                    ""
                }
            }
            None => DEFAULTS.get(name).unwrap_or(&""),
        }
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.values.contains_key(name)
    }

    /// `postconf.txt:7`
    pub(in crate::exports) fn place(&self, name: &str) -> String {
        let line = self.values.get(name).map_or(1, |(_, line)| *line);
        format!("{}:{line}", self.file)
    }

    /// A value or its default, with the values of the parameters that it names.
    ///
    /// # Errors
    /// When the value has a condition, or needs a name of the machine.
    pub(super) fn text(&self, name: &str) -> Result<String, InputError> {
        let text = self.text_with_machine(name)?;
        self.check_known(name, &text)?;
        Ok(text)
    }

    /// As [`Self::text`], but `$myhostname`, `$mydomain` and `$mynetworks` stay if the file does not have them.
    ///
    /// # Errors
    /// When the value has a condition.
    pub(super) fn text_with_machine(&self, name: &str) -> Result<String, InputError> {
        self.expanded(self.written(name), &self.place(name), 0)
    }

    /// Refuses a part of such a text that needs a name of the machine.
    ///
    /// # Errors
    /// When it does.
    pub(super) fn check_known(&self, name: &str, text: &str) -> Result<(), InputError> {
        let Some(missing) = OF_THE_MACHINE.iter().find(|missing| text.contains(&format!("${missing}"))) else {
            return Ok(());
        };
        let cause = format!("${missing} comes from the machine, and the file does not have it");
        Err(wrong(
            &self.place(name),
            format!("{name} needs ${missing}"),
            cause,
            format!("on the server: {ADD_MACHINE}"),
        ))
    }

    /// The words of a value.
    ///
    /// # Errors
    /// As [`Self::text`].
    pub(super) fn words(&self, name: &str) -> Result<Vec<String>, InputError> {
        Ok(words(&self.text(name)?))
    }

    /// Whether a switch is on.
    ///
    /// # Errors
    /// As [`Self::text`].
    pub(super) fn is_on(&self, name: &str) -> Result<bool, InputError> {
        match self.text(name)?.to_ascii_lowercase().as_str() {
            "yes" => Ok(true),
            "no" | "" => Ok(false),
            _ => Err(self.unknown_value(name, "yes or no")),
        }
    }

    /// The error for a value that is none of the `known` words. To guess could switch TLS off.
    pub(super) fn unknown_value(&self, name: &str, known: &str) -> InputError {
        let what = format!("{name} = {} is not valid", self.written(name));
        wrong(&self.place(name), what, format!("it is {known}; in Postfix, # begins no comment there"), "correct it")
    }

    /// Whether a domain in a list or table of this feature also stands for its subdomains.
    ///
    /// # Errors
    /// As [`Self::text`].
    pub(super) fn matches_subdomains(&self, feature: &str) -> Result<bool, InputError> {
        Ok(self.words("parent_domain_matches_subdomains")?.iter().any(|name| name == feature))
    }

    fn expanded(&self, text: &str, place: &str, depth: usize) -> Result<String, InputError> {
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
                    "export the values themselves: postconf -nx > postconf.txt",
                ));
            }
            let value = match name {
                _ if self.has(name) || !OF_THE_MACHINE.contains(&name) => {
                    self.expanded(self.written(name), place, depth + 1)?
                }
                "mydomain" if self.has("myhostname") => {
                    let host = self.expanded(self.written("myhostname"), place, depth + 1)?;
                    host.split_once('.').map_or("localdomain", |(_, domain)| domain).to_owned()
                }
                _ => format!("${name}"),
            };
            if out.len() + value.len() > VALUE_BYTES_MAX {
                return Err(wrong(place, format!("${name} is too long"), "parameters repeat each other", "correct it"));
            }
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
    pub(in crate::exports) fn table(&self, table: &str, parameter: &str) -> Result<Table, InputError> {
        let table = table.strip_prefix("proxy:").unwrap_or(table);
        let (kind, path) = table.split_once(':').unwrap_or(("hash", table));
        if kind == "inline" {
            return Ok(Table::Read(kind.to_owned(), inline(path, &self.place(parameter))));
        }
        if !TEXT_TABLES.contains(&kind) {
            return Ok(Table::Opaque);
        }
        let (file, text) = self.file_of(path, table, parameter)?;
        let entries = logical_lines(&text).into_iter().map(|(line, text)| {
            let (key, value) = text.split_once(char::is_whitespace).unwrap_or((&text, ""));
            Entry { key: key.to_owned(), value: value.trim().to_owned(), place: format!("{}:{line}", file.display()) }
        });
        let name = file.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
        Ok(Table::Read(name, entries.collect()))
    }

    /// The lines of the tables that a parameter names, with their keys in lower case.
    ///
    /// # Errors
    /// When a file cannot be read.
    pub(super) fn entries(
        &self,
        parameter: &str,
        findings: &mut Findings,
    ) -> Result<Vec<(String, String)>, InputError> {
        let mut found = Vec::new();
        for table in self.words(parameter)? {
            match self.table(&table, parameter)? {
                Table::Read(_, entries) => {
                    found.extend(entries.into_iter().map(|entry| (entry.key.to_lowercase(), entry.value)));
                }
                Table::Opaque => {
                    findings.lose(parameter, table, "a program or pattern decides; only text files are read")
                }
            }
        }
        Ok(found)
    }

    /// The same by key. Postfix finds the first line of a key.
    ///
    /// # Errors
    /// When a file cannot be read.
    pub(super) fn map(&self, parameter: &str, findings: &mut Findings) -> Result<BTreeMap<String, String>, InputError> {
        Ok(self.entries(parameter, findings)?.into_iter().rev().collect())
    }

    /// The copy of the server's file `path`, and its text. `parameter` names it as `table`.
    ///
    /// # Errors
    /// When it cannot be read.
    pub(super) fn file_of(&self, path: &str, table: &str, parameter: &str) -> Result<(PathBuf, String), InputError> {
        let file = self.tables.join(Path::new(path).file_name().unwrap_or_default());
        let text = self.source.text_of(&file).map_err(|error| {
            let (place, what) = (self.place(parameter), format!("{parameter} needs {table}"));
            if let Source::Uploaded(_) = self.source {
                return wrong(
                    &place,
                    what,
                    error.0.cause,
                    format!("copy {path} from the server, and choose it with the other files"),
                );
            }
            let cause = format!("{} cannot be read", file.display());
            let fix = format!(
                "copy {path} from the server into {}, or name its directory: --tables DIR",
                std::path::absolute(self.tables.join(".")).as_deref().unwrap_or(&self.tables).display()
            );
            wrong(&place, what, cause, fix)
        })?;
        Ok((file, text))
    }
}

/// The entries of `inline:{ key=value, { key = value with spaces } }`.
fn inline(text: &str, place: &str) -> Vec<Entry> {
    fn inside(text: &str) -> &str {
        text.strip_prefix('{').and_then(|rest| rest.strip_suffix('}')).unwrap_or(text)
    }
    let entry = |word: &String| {
        let (key, value) = inside(word).split_once('=')?;
        Some(Entry { key: key.trim().to_owned(), value: value.trim().to_owned(), place: place.to_owned() })
    };
    words(inside(text)).iter().filter_map(entry).collect()
}

/// The words of a list. Braces keep words together.
pub(in crate::exports) fn words(text: &str) -> Vec<String> {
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
