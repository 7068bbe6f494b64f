//! The tables by which Postfix replaces addresses, and how it looks an address up in them (virtual(5), canonical(5),
//! generic(5), aliases(5)).

use std::collections::BTreeMap;

use posthouse_client::InputError;
use posthouse_client::aliases_file::{self, logical_lines, values};
use posthouse_policy::address::AddressPattern;

use super::file::{Parameters, Table};
use crate::exports::findings::Findings;

/// A line of a table.
#[derive(Clone, Debug)]
pub(super) struct Line {
    pub(super) pattern: AddressPattern,
    pub(super) values: Vec<String>,
    /// `virtual:12`
    pub(super) place: String,
}

/// The tables of one parameter.
#[derive(Debug, Default)]
pub(super) struct Tables(Vec<OneTable>);

#[derive(Debug)]
enum OneTable {
    /// By key, in lower case.
    Keys(BTreeMap<String, Line>),
    /// The first line that matches decides.
    Expressions(Vec<Line>),
}

impl Tables {
    /// Reads the tables of a parameter. What cannot be read is named, and never stops the import: a cluster works
    /// without these tables.
    ///
    /// # Errors
    /// When the value of the parameter cannot be read.
    pub(super) fn read(server: &Parameters, parameter: &str, findings: &mut Findings) -> Result<Self, InputError> {
        let (mut tables, mut default) = (Vec::new(), Findings::default());
        for table in server.words(parameter)? {
            let is_set = server.has(parameter) || parameter != "alias_maps";
            let of_table = if is_set { &mut *findings } else { &mut default };
            let what = format!("{parameter} = {table}");
            match lines_of(server, parameter, &table) {
                Ok(Some((is_expressions, lines))) => tables.push(one_table(is_expressions, lines, findings)),
                Ok(None) => of_table.lose(&server.file, what, "a program decides; only text files are read"),
                Err(cause) => of_table.lose(&server.file, what, cause),
            }
        }
        Ok(Self(tables))
    }

    pub(super) fn lines(&self) -> impl Iterator<Item = &Line> {
        self.0.iter().flat_map(|table| -> Box<dyn Iterator<Item = &Line>> {
            match table {
                OneTable::Keys(lines) => Box::new(lines.values()),
                OneTable::Expressions(lines) => Box::new(lines.iter()),
            }
        })
    }

    /// The line for an address: by the whole address, by the name if the domain `is_local`, then by the domain.
    pub(super) fn find(&self, name: &str, domain: &str, is_local: bool) -> Option<&Line> {
        let name = name.to_lowercase();
        let by_key = |key: &str, is_whole: bool| {
            self.0.iter().find_map(|table| match table {
                OneTable::Keys(lines) => lines.get(key),
                OneTable::Expressions(lines) => lines.iter().find(|line| is_whole && matches(line, &name, domain)),
            })
        };
        let by_name = || by_key(&name, false).filter(|_| is_local);
        by_key(&format!("{name}@{domain}"), true).or_else(by_name).or_else(|| by_key(&format!("@{domain}"), false))
    }
}

fn matches(line: &Line, name: &str, domain: &str) -> bool {
    let is_in = match &line.pattern {
        AddressPattern::Domain(own) | AddressPattern::Address(_, own) => own.as_str() == domain,
        _ => true,
    };
    is_in && line.pattern.name().is_none_or(|own| own == name)
}

/// Place, key and values of each line.
type RawLines = Vec<(String, String, Vec<String>)>;

/// Whether a table has regular expressions, and its lines. `None`: it is no text file.
fn lines_of(server: &Parameters, parameter: &str, table: &str) -> Result<Option<(bool, RawLines)>, String> {
    let unreadable = |failure: InputError| format!("{}: copy it from the server, and import again", failure.0.cause);
    let (kind, path) = table.trim_start_matches("proxy:").split_once(':').unwrap_or(("hash", table));
    if matches!(kind, "regexp" | "pcre") {
        let (file, text) = server.file_of(path, table, parameter).map_err(unreadable)?;
        let (mut lines, mut depth) = (Vec::new(), 0_usize);
        for (line, text) in logical_lines(&text) {
            let (key, value) = text.split_once(char::is_whitespace).unwrap_or((&text, ""));
            // A line between `if` and `endif` has a second condition, so it is kept whole and equals no pattern.
            let key = if depth > 0 { format!("if … {key}") } else { key.to_owned() };
            match text.split_whitespace().next() {
                Some("if") => depth += 1,
                Some("endif") => depth = depth.saturating_sub(1),
                _ => lines.push((format!("{}:{line}", file.display()), key, vec![value.trim().to_owned()])),
            }
        }
        return Ok(Some((true, lines)));
    }
    let Table::Read(_, entries) = server.table(table, parameter).map_err(unreadable)? else { return Ok(None) };
    let line = |entry: super::file::Entry| {
        let alias = (parameter == "alias_maps").then(|| aliases_file::read(&format!("{} {}", entry.key, entry.value)));
        match alias.and_then(|lines| lines.ok()?.pop()) {
            Some(alias) => (entry.place, alias.name, alias.values),
            None => (entry.place, entry.key.to_lowercase(), values(&entry.value)),
        }
    };
    Ok(Some((false, entries.into_iter().map(line).collect())))
}

fn one_table(is_expressions: bool, lines: RawLines, findings: &mut Findings) -> OneTable {
    let (mut keys, mut expressions) = (BTreeMap::new(), Vec::new());
    for (place, key, written) in lines {
        let value = written.join(", ");
        let read = match is_expressions {
            true => expression(&key, &value),
            false => key.parse().ok().filter(|_| !key.contains('*')).map(|pattern| (pattern, written)),
        };
        match read.filter(|(_, values)| !values.is_empty()) {
            Some((pattern, values)) if is_expressions => expressions.push(Line { pattern, values, place }),
            Some((pattern, values)) => _ = keys.entry(key).or_insert(Line { pattern, values, place }),
            None => findings.lose(&place, format!("{key} {value}"), "it equals no pattern of alias and rewrite"),
        }
    }
    if is_expressions { OneTable::Expressions(expressions) } else { OneTable::Keys(keys) }
}

/// The pattern that a regular expression equals, and its values.
fn expression(key: &str, value: &str) -> Option<(AddressPattern, Vec<String>)> {
    const ANY: [&str; 4] = [".*", ".+", "(.*)", "(.+)"];
    let inside = key.strip_prefix('/')?.strip_suffix('/')?;
    let (has_start, inside) = inside.strip_prefix('^').map_or((false, inside), |rest| (true, rest));
    let (has_end, inside) = inside.strip_suffix('$').map_or((false, inside), |rest| (true, rest));
    // People seldom escape the dots of a domain, and never mean another character by them.
    let literal = |text: &str| {
        let text = text.replace("\\.", ".");
        let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
        (!text.is_empty() && text.chars().all(is_plain)).then_some(text)
    };
    let is_any = |text: &str, is_anchored: bool| ANY.contains(&text) || text.is_empty() && !is_anchored;
    let (pattern, keeps_name) = match inside.replace("\\@", "@").split_once('@') {
        None if ANY.contains(&inside) || inside == "." && !(has_start && has_end) => ("*".to_owned(), false),
        None => return None,
        Some((name, domain)) => {
            let own = if is_any(name, has_start) { String::new() } else { literal(name).filter(|_| has_start)? };
            let domain = if is_any(domain, has_end) { "*".to_owned() } else { literal(domain).filter(|_| has_end)? };
            let pattern = if own.is_empty() && domain == "*" { domain } else { format!("{own}@{domain}") };
            (pattern, name.starts_with('('))
        }
    };
    let value = ["${1}@", "$(1)@", "$1@"].iter().filter(|_| keeps_name).fold(value.to_owned(), |value, name| {
        value.strip_prefix(name).map_or_else(|| value.clone(), |domain| format!("@{domain}"))
    });
    (!value.contains('$')).then_some((pattern.parse().ok()?, values(&value)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_expressions_that_equal_a_pattern_are_read() {
        let read = |key, value| expression(key, value).map(|(pattern, to)| format!("{pattern} {}", to.join(" ")));
        for (key, value, expected) in [
            ("/.+/", "a@b.example", "* a@b.example"),
            ("/^root@.*/", "a@b.example", "root@* a@b.example"),
            ("/^root@/", "a@b.example", "root@* a@b.example"),
            ("/@old\\.example$/", "a@b.example", "@old.example a@b.example"),
            ("/^(.*)@old.example$/", "${1}@b.example", "@old.example @b.example"),
        ] {
            assert_eq!(read(key, value).as_deref(), Some(expected), "{key}");
        }
        for key in
            ["/root@.*/", "/@old\\.example/", "/^root/", "/^(a|b)@.*/", "!/^a@.*/", "/^a@.*/i", "/@.*\\.b\\.example$/"]
        {
            assert_eq!(read(key, "a@b.example"), None, "{key}");
        }
        assert_eq!(read("/^root@(.*)$/", "${1}@b.example"), None);
    }
}
