//! Postfix's classes of recipient domains (ADDRESS_CLASS_README), which decide who may send to a domain, and by which
//! transport its mail leaves.

use std::collections::{BTreeMap, BTreeSet};

use posthouse_client::InputError;
use posthouse_policy::connector::RecipientDomainPattern;

use super::file::{Parameters, Table};
use super::lists::patterns;
use crate::exports::findings::Findings;

/// The class of a recipient domain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Class {
    Local,
    Virtual,
    Relay,
    /// All other domains. Only clients that may relay send there.
    Default,
}

/// The lists, in the order in which Postfix asks them.
const LISTS: [(&str, Class); 3] =
    [("mydestination", Class::Local), ("virtual_mailbox_domains", Class::Virtual), ("relay_domains", Class::Relay)];

/// Recipient domains that Postfix treats alike.
#[derive(Clone, Copy, Debug)]
pub(super) enum Region<'a> {
    Domain(&'a str),
    /// The subdomains, unless a list or table names them.
    Below(&'a str),
}

impl<'a> Region<'a> {
    /// The domains that it is below, the nearest first.
    pub(super) fn parents(self) -> impl Iterator<Item = &'a str> {
        let parent = |name: &&'a str| name.split_once('.').map(|(_, parent)| parent);
        let nearest = match self {
            Self::Domain(name) => parent(&name),
            Self::Below(name) => Some(name),
        };
        std::iter::successors(nearest, parent)
    }
}

/// The lists of a server.
#[derive(Debug, Default)]
pub(super) struct Classes {
    lists: Vec<(Class, List)>,
    /// The domains in them, without the names of the server itself.
    pub(super) names: BTreeSet<String>,
}

/// The position of each domain in a list, and whether the list includes or excludes it.
#[derive(Debug, Default)]
struct List {
    domains: BTreeMap<String, (usize, bool)>,
    below: BTreeMap<String, (usize, bool)>,
}

impl Classes {
    /// # Errors
    /// When a table cannot be read, or a domain depends on the machine.
    pub(super) fn read(server: &Parameters, findings: &mut Findings) -> Result<Self, InputError> {
        let host = if server.has("myhostname") { server.text("myhostname")? } else { "$myhostname".to_owned() };
        let mut classes = Self::default();
        for (parameter, class) in LISTS {
            // The default is the table of mailboxes, which the report names.
            if class == Class::Virtual && !server.has(parameter) {
                continue;
            }
            let with_subdomains = class == Class::Relay && server.matches_subdomains(parameter)?;
            let has_own_names = class == Class::Local || server.written(parameter).contains("mydestination");
            let (mut list, mut own) = (List::default(), Vec::new());
            for (position, (word, is_in)) in words(server, parameter, findings)?.into_iter().enumerate() {
                let is_localhost = word.split('.').next() == Some("localhost");
                let is_host = |name: &str| word.eq_ignore_ascii_case(name);
                let is_own = is_localhost || has_own_names && (is_host(&host) || host.split('.').take(1).any(is_host));
                if is_own {
                    own.push(word.clone());
                } else {
                    server.check_known(parameter, &word)?;
                }
                let (is_below, name) = word.strip_prefix('.').map_or((false, word.as_str()), |parent| (true, parent));
                let is_found = !is_below || class == Class::Relay && !with_subdomains;
                let Some(name) = domain(name).filter(|_| is_found) else {
                    if !is_own {
                        findings.lose(
                            parameter,
                            format!("domain {word}"),
                            "Postfix finds no domain by it in this list",
                        );
                    }
                    continue;
                };
                if !is_below {
                    list.domains.entry(name.clone()).or_insert((position, is_in));
                }
                if is_below || with_subdomains {
                    list.below.entry(name.clone()).or_insert((position, is_in));
                }
                classes.names.extend((!is_own).then_some(name));
            }
            if !own.is_empty() && (class == Class::Local || !has_own_names) {
                let why = "it is the old server itself; if others send to it: posthousectl domain add NAME";
                findings.lose(parameter, format!("domain {}", own.join(", ")), why);
            }
            classes.lists.push((class, list));
        }
        Ok(classes)
    }

    pub(super) fn of(&self, region: Region<'_>) -> Class {
        let has = |list: &List| {
            let itself = if let Region::Domain(name) = region { list.domains.get(name) } else { None };
            let first = region.parents().filter_map(|parent| list.below.get(parent)).chain(itself).min();
            first.is_some_and(|(_, is_in)| *is_in)
        };
        self.lists.iter().find(|(_, list)| has(list)).map_or(Class::Default, |(class, _)| *class)
    }
}

/// The words of a list and the keys of its tables, each with whether the list includes it.
fn words(server: &Parameters, parameter: &str, findings: &mut Findings) -> Result<Vec<(String, bool)>, InputError> {
    let mut words = Vec::new();
    for pattern in patterns(server, parameter, findings)? {
        if !pattern.is_table() {
            words.push((pattern.text, pattern.is_in));
            continue;
        }
        match server.table(&pattern.text, parameter)? {
            Table::Read(_, entries) => words.extend(entries.into_iter().map(|entry| (entry.key, pattern.is_in))),
            Table::Opaque => findings.lose(parameter, pattern.written(), "only text files have domains"),
        }
    }
    Ok(words)
}

/// A domain as the cluster spells it; `None` if the text is none.
pub(super) fn domain(text: &str) -> Option<String> {
    match text.parse() {
        Ok(RecipientDomainPattern::Exact(domain)) => Some(domain.to_string()),
        _ => None,
    }
}
