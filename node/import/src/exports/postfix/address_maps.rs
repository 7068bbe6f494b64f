//! Aliases and rewrites that give the envelopes which Postfix gives. Postfix passes an address through several tables
//! (ADDRESS_REWRITING_README), and a cluster has one. So each key is passed through all of them, and the result becomes
//! its rule. Then the rules are tried with the cluster's own code, and each difference is named.

use std::collections::{BTreeMap, BTreeSet};

use posthouse_client::InputError;
use posthouse_client::address_rules::Rules;
use posthouse_client::aliases_file::is_on_the_machine;
use posthouse_policy::address::{
    ALIAS_RESULTS_MAX, AddressMap, AddressPattern, AddressRule, LOCALHOST, MapKind, RuleKey, Target,
};
use posthouse_policy::advice::command;

use super::address_tables::{Line, Tables};
use super::file::Parameters;
use crate::exports::findings::Findings;
use crate::exports::record::wrong;

/// Lookups behind one another.
const DEPTH_MAX: usize = 30;
/// Names that are tried in the domains of wider rules.
const COMBINATIONS_MAX: usize = 100_000;

/// The aliases and the rewrites of a server.
///
/// # Errors
/// When the value of a parameter cannot be read.
pub(super) fn read(server: &Parameters, findings: &mut Findings) -> Result<(Rules, Rules), InputError> {
    let mut tables = |parameter| Tables::read(server, parameter, findings);
    // A name of the machine that the file lacks stays a variable, and is no domain.
    let names = |parameter| server.text_with_machine(parameter).map(|text| super::file::words(&text.to_lowercase()));
    let mut postfix = Postfix {
        aliases: tables("alias_maps")?,
        virtual_aliases: tables("virtual_alias_maps")?,
        canonical: tables("canonical_maps")?,
        of_senders: tables("sender_canonical_maps")?,
        of_recipients: tables("recipient_canonical_maps")?,
        generic: tables("smtp_generic_maps")?,
        masquerade: names("masquerade_domains")?,
        origin: names("myorigin")?.pop().filter(|name| is_domain(name)).unwrap_or_else(|| LOCALHOST.to_owned()),
        destinations: names("mydestination")?.into_iter().filter(|name| is_domain(name)).collect(),
        host: names("myhostname")?.pop().unwrap_or_default(),
        changes_headers: !server.written("smtp_generic_maps").is_empty()
            || server.has("local_header_rewrite_clients") && !server.written("local_header_rewrite_clients").is_empty(),
    };
    // Debian names a file here. Only names without a domain need it.
    let origin = server.text_with_machine("myorigin")?;
    if origin.starts_with('/') {
        let Postfix { aliases, virtual_aliases, canonical, of_senders, of_recipients, generic, .. } = &postfix;
        let mut lines = [aliases, virtual_aliases, canonical, of_senders, of_recipients, generic]
            .into_iter()
            .flat_map(Tables::lines);
        let is_needed =
            lines.any(|line| line.values.iter().chain([&line.pattern.to_string()]).any(|text| !text.contains('@')));
        drop(lines);
        if is_needed {
            let (file, text) = server.file_of(&origin, &origin, "myorigin")?;
            let name = text.split_whitespace().next().filter(|name| is_domain(name)).map(str::to_lowercase);
            postfix.origin = name.ok_or_else(|| {
                wrong(
                    &file.display().to_string(),
                    "it has no domain",
                    "myorigin names this file",
                    "write the domain into its first line",
                )
            })?;
        }
    }
    for word in postfix.masquerade.iter().filter(|word| !is_domain(word)) {
        findings.lose(&server.file, format!("{word} in masquerade_domains"), "a rewrite has no exceptions");
    }
    let (aliases, rewrites) = (postfix.rules(MapKind::Alias, findings), postfix.rules(MapKind::Rewrite, findings));
    if !aliases.is_empty() && !server.written("recipient_delimiter").is_empty() {
        findings.lose(
            &server.file,
            "recipient_delimiter",
            "an alias for name matches name+extension only with the setting plus_addressing",
        );
    }
    Ok((aliases, rewrites))
}

fn is_domain(name: &str) -> bool {
    format!("@{name}").parse::<Target>().is_ok()
}

struct Postfix {
    aliases: Tables,
    virtual_aliases: Tables,
    canonical: Tables,
    of_senders: Tables,
    of_recipients: Tables,
    generic: Tables,
    masquerade: Vec<String>,
    origin: String,
    destinations: BTreeSet<String>,
    host: String,
    changes_headers: bool,
}

/// What has become of one recipient so far.
#[derive(Default)]
struct Delivery {
    results: Vec<String>,
    /// The virtual and local aliases that were expanded.
    expanded: BTreeSet<String>,
    /// Commands, files and mailboxes of the machine.
    lost: Vec<String>,
}

fn parts(address: &str) -> (&str, String) {
    address.rsplit_once('@').map_or((address, String::new()), |(name, domain)| (name, domain.to_lowercase()))
}

/// What Postfix does.
impl Postfix {
    fn is_destination(&self, domain: &str) -> bool {
        domain == LOCALHOST || self.destinations.contains(domain)
    }

    /// Whether mail for a domain ends on this very machine, so that no other server has its mailboxes.
    fn is_machine(&self, domain: &str) -> bool {
        let is_own = domain.split('.').next() == Some(LOCALHOST) || domain == self.host || !domain.contains('.');
        is_own && self.is_destination(domain)
    }

    fn look_up(&self, tables: &Tables, address: &str) -> Option<Vec<String>> {
        let (name, domain) = parts(address);
        let line = tables.find(name, &domain, domain == self.origin || self.is_destination(&domain))?;
        let whole = |value: &String| match value.find('@') {
            _ if is_on_the_machine(value) => value.clone(),
            Some(0) => format!("{name}{value}"),
            Some(_) => value.clone(),
            None => format!("{}@{}", value.trim_start_matches('\\'), self.origin),
        };
        Some(line.values.iter().map(whole).collect())
    }

    fn one(&self, tables: &Tables, address: &str) -> Option<String> {
        self.look_up(tables, address)?.into_iter().next()
    }

    /// Each canonical table is asked until the address stays.
    fn canonical(&self, first: &Tables, address: &str) -> String {
        [first, &self.canonical].into_iter().fold(address.to_owned(), |address, tables| {
            let next = |address: &String| self.one(tables, address).filter(|next| !next.eq_ignore_ascii_case(address));
            std::iter::successors(Some(address), next).take(DEPTH_MAX).last().unwrap_or_default()
        })
    }

    fn sender(&self, address: &str) -> String {
        let address = self.canonical(&self.of_senders, address);
        let (name, domain) = parts(&address);
        let is_below = |word: &&String| {
            let parent = word.trim_start_matches('!');
            domain == parent || domain.ends_with(&format!(".{parent}"))
        };
        let parent = self.masquerade.iter().find(is_below).filter(|word| !word.starts_with('!'));
        let address = parent.map_or_else(|| address.clone(), |parent| format!("{name}@{parent}"));
        self.one(&self.generic, &address).unwrap_or(address)
    }

    fn receive(&self, address: &str, depth: usize, delivery: &mut Delivery) {
        self.expand(&self.canonical(&self.of_recipients, address), depth, delivery);
    }

    fn expand(&self, address: &str, depth: usize, delivery: &mut Delivery) {
        if depth > DEPTH_MAX || delivery.results.len() > ALIAS_RESULTS_MAX {
            return;
        }
        let Some(results) = self.look_up(&self.virtual_aliases, address) else {
            return self.deliver(address, depth, delivery);
        };
        if delivery.expanded.insert(address.to_lowercase()) {
            for result in results {
                match result.eq_ignore_ascii_case(address) {
                    true => self.deliver(&result, depth, delivery),
                    false => self.expand(&result, depth + 1, delivery),
                }
            }
        }
    }

    fn deliver(&self, address: &str, depth: usize, delivery: &mut Delivery) {
        let (name, domain) = parts(address);
        let alias = self.look_up(&self.aliases, address).filter(|_| self.is_destination(&domain));
        if is_on_the_machine(address) || alias.is_none() && self.is_machine(&domain) {
            delivery.lost.push(address.to_owned());
        } else if let Some(results) = alias {
            if !delivery.expanded.insert(name.to_lowercase()) || depth > DEPTH_MAX {
                return;
            }
            for result in results {
                let (own, domain) = parts(&result);
                if is_on_the_machine(&result) || self.is_machine(&domain) && own.eq_ignore_ascii_case(name) {
                    delivery.lost.push(result);
                } else if !self.is_destination(&domain) {
                    self.receive(&result, depth + 1, delivery);
                } else if own.eq_ignore_ascii_case(name) {
                    delivery.results.push(result);
                } else {
                    self.deliver(&result, depth + 1, delivery);
                }
            }
        } else {
            let by_smtp = self.one(&self.generic, address).filter(|_| !self.is_destination(&domain));
            delivery.results.push(by_smtp.unwrap_or_else(|| address.to_owned()));
        }
    }

    fn outcome(&self, kind: MapKind, address: &str) -> Delivery {
        let mut delivery = Delivery::default();
        match kind {
            MapKind::Alias => self.receive(address, 0, &mut delivery),
            MapKind::Rewrite => delivery.results.push(self.sender(address)),
        }
        let mut seen = BTreeSet::new();
        delivery.results.retain(|result| seen.insert(result.to_lowercase()));
        delivery
    }
}

/// The rules.
impl Postfix {
    /// The patterns of the lines, each with the place of its line.
    fn patterns(&self, kind: MapKind, findings: &mut Findings) -> BTreeMap<AddressPattern, String> {
        let tables: &[&Tables] = match kind {
            MapKind::Alias => {
                &[&self.of_recipients, &self.canonical, &self.virtual_aliases, &self.aliases, &self.generic]
            }
            MapKind::Rewrite => &[&self.of_senders, &self.canonical, &self.generic],
        };
        let mut patterns = BTreeMap::new();
        let mut add = |text: String, place: &str| {
            text.parse()
                .into_iter()
                .for_each(|pattern| _ = patterns.entry(pattern).or_insert_with(|| place.to_owned()));
        };
        for Line { pattern, values, place } in tables.iter().flat_map(|tables| tables.lines()) {
            let AddressPattern::Name(name) = pattern else {
                add(pattern.to_string(), place);
                continue;
            };
            // virtual(5): `example.com anything` makes a domain known.
            let is_marker = name.contains('.') && values.iter().all(|value| !value.contains('@'));
            let in_domain = |line: &Line| line.pattern.to_string().ends_with(&format!("@{name}"));
            if is_marker && self.virtual_aliases.lines().any(in_domain) {
                let what = format!("the domain {name}, so that every client reaches its aliases");
                findings.leave(what, command!("posthousectl domain add", name));
                continue;
            }
            add(name.clone(), place);
            let domains = self.destinations.iter().chain([&self.origin]).filter(|domain| *domain != LOCALHOST);
            domains.for_each(|domain| add(format!("{name}@{domain}"), place));
        }
        for parent in self.masquerade.iter().filter(|_| kind == MapKind::Rewrite) {
            add(format!("@*.{parent}"), "masquerade_domains");
        }
        patterns
    }

    /// Each name in each domain of a wider rule: Postfix may pass it through both lines, or take the wider one first.
    /// The names of the canonical tables count too, because Postfix does not look up the result of an alias there.
    fn combinations(
        &self,
        patterns: &BTreeMap<AddressPattern, String>,
        kind: MapKind,
    ) -> Vec<(AddressPattern, String)> {
        let is_named =
            |pattern: &&AddressPattern| kind == MapKind::Rewrite || matches!(pattern, AddressPattern::NameAnywhere(_));
        let tables: &[&Tables] = if kind == MapKind::Alias { &[&self.of_recipients, &self.canonical] } else { &[] };
        let canonical = tables.iter().flat_map(|tables| tables.lines()).map(|line| &line.pattern);
        let names: BTreeSet<&str> =
            patterns.keys().filter(is_named).chain(canonical).filter_map(AddressPattern::name).collect();
        let wide = patterns.iter().filter(|(pattern, _)| pattern.name().is_none() && **pattern != AddressPattern::All);
        let combined = wide.flat_map(|(wide, place)| {
            names.iter().filter_map(move |name| Some((format!("{name}{wide}").parse().ok()?, place.clone())))
        });
        combined.filter(|(pattern, _)| !patterns.contains_key(pattern)).take(COMBINATIONS_MAX).collect()
    }

    fn rules(&self, kind: MapKind, findings: &mut Findings) -> Rules {
        let own = self.patterns(kind, findings);
        let mut patterns = own.clone();
        patterns.extend(self.combinations(&own, kind));
        let (mut table, mut rules, mut expected) = (BTreeMap::new(), Rules::new(), Vec::new());
        // The widest first, so that a narrower pattern becomes a rule only where it gives something else.
        for (pattern, place) in patterns {
            let Some(sample) = pattern.sample() else { continue };
            let Delivery { results, lost, .. } = self.outcome(kind, &sample.text());
            for value in lost.iter().filter(|value| !value.eq_ignore_ascii_case(&sample.text())) {
                let (what, why) = match is_on_the_machine(value) {
                    true => (value.clone(), "a relay has no commands and files"),
                    false => {
                        (format!("the user {}", parts(value).0), "a relay has no mailboxes: give the user an alias")
                    }
                };
                findings.lose(&place, what, why);
            }
            let is_known = given(&table, kind, &pattern).is_some_and(|given| is_same(&given, &results));
            if results.is_empty() {
                continue;
            }
            let key = RuleKey { pattern: pattern.clone(), connector: String::new() };
            let target = |result: &String| match result.strip_prefix(sample.local_part()) {
                Some(domain) if pattern.name().is_none() => domain.parse(),
                _ => result.parse(),
            };
            match results.iter().map(target).collect::<Result<Vec<Target>, _>>() {
                _ if is_known
                    && (kind == MapKind::Rewrite
                        || !own.contains_key(&pattern)
                        || is_same(&[sample.text()], &results)) => {}
                Ok(to) if to.len() <= ALIAS_RESULTS_MAX => {
                    let from_line = kind == MapKind::Rewrite && self.changes_headers;
                    let rule = AddressRule { to, from_line, open_relay: false };
                    table.insert(RuleKey { connector: SOME.to_owned(), ..key.clone() }.to_string(), rule.clone());
                    rules.insert(key, rule);
                }
                Ok(_) => {
                    findings.lose(&place, key.to_string(), format!("it has more than {ALIAS_RESULTS_MAX} addresses"))
                }
                Err(error) => findings.lose(&place, key.to_string(), error.to_string()),
            }
            expected.push((pattern, place, results, is_known));
        }
        // A later rule can change what an earlier rule gives.
        for (pattern, place, results, was_known) in expected {
            let key = RuleKey { pattern, connector: String::new() };
            let given = given(&table, kind, &key.pattern);
            if (was_known || rules.contains_key(&key)) && !given.as_ref().is_some_and(|given| is_same(given, &results))
            {
                let why = match given {
                    Some(given) => format!("results are looked up again here, which gives {}", given.join(", ")),
                    None => {
                        format!("it would form a circle here{}", rules.remove(&key).map_or("", |_| ", and is left out"))
                    }
                };
                findings.lose(&place, format!("{key} {}", results.join(", ")), why);
            }
        }
        rules
    }
}

/// The connector on which rules are tried, because `*` needs one.
const SOME: &str = "imported";

/// What a cluster with these rules makes of an address of the pattern; `None` if it refuses the address.
fn given(table: &BTreeMap<String, AddressRule>, kind: MapKind, pattern: &AddressPattern) -> Option<Vec<String>> {
    let (map, sample) =
        (AddressMap { table, connector: SOME, ignores_tags: false, is_own_name: &|_| false }, pattern.sample()?);
    let results = match kind {
        MapKind::Alias => {
            map.expand(&sample).ok()?.map(|all| all.results.iter().map(|one| one.mailbox.text()).collect())
        }
        MapKind::Rewrite => map.rewrite(&sample).map(|new| vec![new.mailbox.text()]),
    };
    results.or_else(|| Some(vec![sample.text()]))
}

fn is_same(one: &[String], other: &[String]) -> bool {
    let set = |all: &[String]| all.iter().map(|address| address.to_lowercase()).collect::<BTreeSet<_>>();
    set(one) == set(other)
}
