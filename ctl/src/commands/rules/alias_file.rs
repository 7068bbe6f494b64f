//! `alias add --from-file`: the lines of `/etc/aliases`, or the rows of a spreadsheet, as aliases.
//! A name on the right side is replaced by the
//! addresses of its own line. What only a machine with mailboxes can do is named and left out.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use posthouse_client::address_rules::Rules;
use posthouse_client::aliases_file::{self, AliasLine, is_on_the_machine};
use posthouse_policy::address::{
    ALIAS_DEPTH_MAX, ALIAS_RESULTS_MAX, AddressMap, AddressRule, MapKind, RuleKey, Target,
};
use posthouse_policy::state::ADDRESS_RULES_MAX;

use crate::commands::shared::sheet::{Layout, Row, Sheet, SheetFlags};
use crate::commands::shared::unknown_column::is_placeholder;
use crate::error::{Exit, Failure, code};
use crate::output;

const FILE_BYTES_MAX: u64 = 64 << 20;

/// The aliases of a file. `domain` completes the names of users.
///
/// # Errors
/// When a line is not valid, or none can be used.
pub(super) fn read(path: &Path, domain: Option<&str>, connector: &str, flags: &SheetFlags) -> Result<Rules, Failure> {
    let file = path.display();
    let wrong = |what: String, cause: String| {
        Failure::new(Exit::Invalid, code::FILE, what, cause, "correct the file; nothing was changed")
    };
    let at = |line: usize, cause: String| wrong(format!("{file}:{line}: this is no alias"), cause);
    if let Some(Err(error)) = domain.map(|domain| format!("@{domain}").parse::<Target>()) {
        return Err(Failure::usage("--domain is not valid", error.to_string(), "write it as corp.example"));
    }
    let sheet = Sheet::open(path, FILE_BYTES_MAX)?;
    let columns = vec![vec!["pattern", "alias"], vec!["to", "target"], vec!["connector"]];
    let own_lists = vec![output::csv::columns("alias-list")];
    let rows = sheet.rows(&Layout { columns, needed: 2, own_lists, rows_max: ADDRESS_RULES_MAX }, flags)?;
    let lines = match rows {
        Some(_) => Vec::new(),
        None => aliases_file::read(&sheet.text).map_err(|(line, cause)| at(line, cause.to_owned()))?,
    };
    if let Some(line) = lines.get(ADDRESS_RULES_MAX) {
        return Err(sheet.wrong(line.line, format!("a cluster has at most {ADDRESS_RULES_MAX} aliases")));
    }
    let mut names = Names { lines: BTreeMap::new(), domain, left_out: BTreeSet::new() };
    for line in &lines {
        let first = names.lines.entry(&line.name).or_insert(line).line;
        if first != line.line {
            names.left_out.insert((line.line, format!("line {first} has {} already", line.name)));
        }
    }
    let (mut rules, mut places) = (Rules::new(), BTreeMap::new());
    for line in names.lines.clone().into_values() {
        let pattern = line.name.parse().map_err(|error| at(line.line, format!("{error}")))?;
        let (key, mut to) = (RuleKey { pattern, connector: connector.to_owned() }, Vec::new());
        let mut followed = BTreeSet::from([line.name.as_str()]);
        names.resolve(line, 0, &mut followed, &mut to).map_err(|(line, cause)| at(line, cause))?;
        if to.len() > 1 {
            to.retain(|target| *target != Target::Discard);
        }
        if !to.is_empty() {
            places.insert(key.clone(), line.line);
            rules.insert(key, AddressRule { to, ..AddressRule::default() });
        }
    }
    for row in rows.iter().flatten() {
        let (key, rule) = of_row(row, domain, connector).map_err(|cause| at(row.line, cause))?;
        if let Some(earlier) = places.insert(key.clone(), row.line) {
            return Err(at(row.line, format!("line {earlier} has the same pattern")));
        }
        if row.entries("to").any(|text| text.parse::<Target>().is_err()) {
            let targets: Vec<String> = rule.to.iter().map(ToString::to_string).collect();
            let cell = row.text("to").unwrap_or_default();
            sheet.note(&format!("line {}: \"{cell}\" is completed to {}", row.line, targets.join(", ")));
        }
        rules.insert(key, rule);
    }
    // A large file takes several changes, so a circle must be found before the first.
    let table: BTreeMap<_, _> = rules.iter().map(|(key, rule)| (key.to_string(), rule.clone())).collect();
    for (key, line) in places {
        let map = AddressMap { table: &table, connector: &key.connector, ignores_tags: false, is_own_name: &|_| false };
        if let Some(Err(error)) = key.pattern.sample().map(|sample| map.expand(&sample)) {
            return Err(at(line, error.to_string()));
        }
    }
    names.left_out.iter().for_each(|(line, why)| output::note(&format!("left out  {file}:{line}: {why}")));
    if rules.is_empty() {
        let what = format!("{file} has no alias with an address");
        let fix = "give each alias an address or a user as its target";
        return Err(Failure::new(Exit::Invalid, code::FILE, what, "nothing was changed", fix));
    }
    Ok(rules)
}

/// A row has the values of the command's options. `connector` fills an empty cell.
fn of_row(row: &Row, domain: Option<&str>, connector: &str) -> Result<(RuleKey, AddressRule), String> {
    let pattern = row.text("pattern").unwrap_or_default();
    if is_placeholder(&pattern) {
        return Err(format!("the pattern is \"{pattern}\", which stands for a missing value"));
    }
    let pattern = pattern.parse().map_err(|error| format!("{error}"))?;
    let key = RuleKey { pattern, connector: row.text("connector").unwrap_or_else(|| connector.to_owned()) };
    let target = |text: &str| {
        text.parse::<Target>().or_else(|error| match domain {
            Some(domain) if is_user_name(text) => format!("{text}@{domain}").parse().map_err(|_| error),
            _ => Err(error),
        })
    };
    let to = row.entries("to").take(ALIAS_RESULTS_MAX + 1).map(target).collect::<Result<_, _>>();
    let rule = AddressRule { to: to.map_err(|error| error.to_string())?, ..AddressRule::default() };
    rule.check(MapKind::Alias, &key).map_err(|error| error.to_string())?;
    Ok((key, rule))
}

/// Whether `--domain` may complete a text. An address allows more, such as `#N/A`, and the 0 of an empty look-up.
fn is_user_name(text: &str) -> bool {
    let is_plain = text.chars().all(|c| c.is_alphanumeric() || matches!(c, '.' | '-' | '_' | '+' | '\''));
    is_plain && text.contains(char::is_alphanumeric) && text != "0" && !is_placeholder(text)
}

struct Names<'a> {
    lines: BTreeMap<&'a str, &'a AliasLine>,
    domain: Option<&'a str>,
    /// Lines, each with what is left out of it.
    left_out: BTreeSet<(usize, String)>,
}

impl<'a> Names<'a> {
    /// Adds the addresses of a line to `to`. The error is a line and its fault.
    fn resolve(
        &mut self,
        line: &'a AliasLine,
        depth: usize,
        followed: &mut BTreeSet<&'a str>,
        to: &mut Vec<Target>,
    ) -> Result<(), (usize, String)> {
        if depth > ALIAS_DEPTH_MAX {
            return Err((line.line, format!("more than {ALIAS_DEPTH_MAX} names follow one another")));
        }
        for value in &line.values {
            // A name in its own line, or after a backslash, is the user's mailbox.
            let other = self.lines.get(value.to_lowercase().as_str()).copied();
            let address = match (other.filter(|other| other.name != line.name), self.domain) {
                _ if value == "/dev/null" => Ok(value.clone()),
                _ if is_on_the_machine(value) => Err(format!("{value}: a relay has no commands and files")),
                _ if value.contains('@') => Ok(value.clone()),
                (Some(other), _) => {
                    if followed.insert(&other.name) {
                        self.resolve(other, depth + 1, followed, to)?;
                    }
                    continue;
                }
                (None, Some(domain)) => Ok(format!("{}@{domain}", value.trim_start_matches('\\'))),
                (None, None) => {
                    let cause = format!("{value} is a user of the old machine; --domain DOMAIN makes it an address");
                    return Err((line.line, cause));
                }
            };
            match address {
                Err(why) => _ = self.left_out.insert((line.line, why)),
                Ok(address) => {
                    let target = address.parse().map_err(|error| (line.line, format!("{error}")))?;
                    if !to.contains(&target) {
                        to.push(target);
                    }
                    if to.len() > ALIAS_RESULTS_MAX {
                        return Err((line.line, format!("an alias has at most {ALIAS_RESULTS_MAX} addresses")));
                    }
                }
            }
        }
        if to.is_empty() && depth == 0 {
            self.left_out.insert((line.line, format!("{} leads to no address", line.name)));
        }
        Ok(())
    }
}
