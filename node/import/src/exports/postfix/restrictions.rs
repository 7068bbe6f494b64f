//! Postfix's restrictions and access tables (postconf(5), access(5)), as rules that depend on the client's address.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::rc::Rc;

use posthouse_client::InputError;
use posthouse_policy::connector::{RecipientDomainPattern, RemoteIpRange, SENDERS_MAX, SenderPattern};

use super::file::{Entry, Parameters, Table};
use super::networks::{Membership, cidr_key, indexed_key, is_cidr, my_networks};
use crate::exports::findings::Findings;
use crate::exports::record::wrong;

/// Lists that every client has to pass. What they permit is still subject to [`RELAYING`].
pub(super) const PASSED: [&str; 5] = [
    "smtpd_client_restrictions",
    "smtpd_helo_restrictions",
    "smtpd_sender_restrictions",
    "smtpd_data_restrictions",
    "smtpd_end_of_data_restrictions",
];
/// Lists that also decide where a client may send.
pub(super) const RELAYING: [&str; 2] = ["smtpd_relay_restrictions", "smtpd_recipient_restrictions"];
/// Restrictions of one list, with those of the classes that it names.
const RESTRICTIONS_MAX: usize = 1_000;
/// Lines of a table that the report shows.
const LINES_SHOWN: usize = 10;

/// What a client without login may do.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::exports) enum Outcome {
    /// Send anywhere, because this list has it.
    Relay(String),
    /// Send to accepted domains.
    Internal,
    /// Send nothing.
    Refused,
    /// Nothing decided.
    Open,
    /// The same as the other outcome, but only with these senders.
    OfSenders(Box<Self>, Vec<String>),
    /// Send more if conditions are met that a connector cannot check.
    Conditional {
        /// The list that has the client.
        list: String,
        conditions: Vec<Rc<Condition>>,
        /// With them: whether it may send anywhere, or to accepted domains only.
        may_relay: bool,
        /// Without them: whether it may send nothing, or to accepted domains.
        is_refused: bool,
    },
}

/// A restriction that permits by something else than the client's address.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::exports) struct Condition {
    /// With the lines of its table.
    pub(super) text: String,
    /// Not empty if it permits these recipients and does nothing else.
    pub(super) recipient_domains: Vec<String>,
    /// Not empty if it permits these senders and does nothing else.
    pub(super) senders: Vec<String>,
}

impl Condition {
    fn new(text: String) -> Self {
        Self { text, recipient_domains: Vec::new(), senders: Vec::new() }
    }
}

impl Outcome {
    /// What a client may do with a sender that is allowed.
    pub(super) fn with_right_sender(&self) -> &Self {
        if let Self::OfSenders(outcome, _) = self { outcome } else { self }
    }
}

/// What a restriction does with a client.
#[derive(Clone, Debug)]
pub(super) enum Step {
    /// Ends the list for all recipients.
    End(Outcome),
    /// Refuses recipients outside the accepted domains. For the others the list goes on.
    RejectUnauthDestination,
    /// Permits recipients in the accepted domains. For the others the list goes on.
    PermitAuthDestination,
}

/// A restriction.
#[derive(Debug)]
pub(super) enum Rule {
    Clients(Clients),
    /// The same for every client.
    All(Step),
    /// Permits some messages of every client.
    Maybe(Rc<Condition>),
}

/// `mynetworks` or an access table. The first network that matches counts.
#[derive(Debug)]
pub(super) struct Clients {
    pub(super) name: String,
    /// `None`: the next restriction decides.
    list: Vec<(RemoteIpRange, Option<Step>)>,
    /// The first position of each network in the list.
    positions: BTreeMap<Block, usize>,
    /// The host masks that occur.
    masks: BTreeSet<u128>,
}

/// A CIDR block, as all networks of Postfix are: whether it is of IPv4, its first address, and its host mask.
type Block = (bool, u128, u128);

impl Clients {
    fn new(name: &str, list: Vec<(RemoteIpRange, Option<Step>)>) -> Self {
        let positions: BTreeMap<Block, usize> =
            list.iter().enumerate().rev().map(|(position, (range, _))| (block(range), position)).collect();
        let masks = positions.keys().map(|(.., mask)| *mask).collect();
        Self { name: name.to_owned(), list, positions, masks }
    }

    /// A list that permits its members, and decides nothing about other clients.
    pub(super) fn of_members(name: &str, members: Vec<(RemoteIpRange, Membership)>) -> Self {
        let step = |membership| (membership == Membership::In).then_some(Step::End(Outcome::Open));
        Self::new(name, members.into_iter().map(|(range, membership)| (range, step(membership))).collect())
    }

    /// What the list does with all clients of a network.
    pub(super) fn step(&self, network: &RemoteIpRange) -> Option<&Step> {
        let (is_v4, first, own) = block(network);
        let around = self.masks.range(own..).filter_map(|mask| self.positions.get(&(is_v4, first & !mask, *mask)));
        self.list.get(*around.min()?)?.1.as_ref()
    }

    pub(super) fn networks(&self) -> impl Iterator<Item = RemoteIpRange> {
        self.list.iter().map(|(range, _)| *range)
    }
}

fn block(range: &RemoteIpRange) -> Block {
    let bits = |address: IpAddr| match address {
        IpAddr::V4(address) => address.to_bits().into(),
        IpAddr::V6(address) => address.to_bits(),
    };
    (range.is_v4(), bits(range.first()), bits(range.first()) ^ bits(range.last()))
}

/// The rules of one parameter, up to the one that decides for everyone.
///
/// # Errors
/// When a table cannot be read.
pub(super) fn rules(
    server: &Parameters,
    name: &str,
    words: Vec<String>,
    findings: &mut Findings,
) -> Result<Vec<Rule>, InputError> {
    let mut rules = Vec::new();
    let words = without_classes(server, name, words)?;
    let mut words = words.iter();
    while let Some(word) = words.next() {
        match word.to_ascii_lowercase().as_str() {
            "permit_mynetworks" => {
                let step = |membership| match membership {
                    Membership::In => Some(Step::End(permitted(name, "mynetworks"))),
                    Membership::Out => None,
                    Membership::Failed => Some(Step::RejectUnauthDestination),
                };
                let list = my_networks(server, findings)?.into_iter();
                let list = list.map(|(range, membership)| (range, step(membership))).collect();
                rules.push(Rule::Clients(Clients::new("mynetworks", list)));
            }
            "check_client_access" => {
                let table = words.next().cloned().unwrap_or_default();
                rules.push(clients(server, name, &table, findings)?);
            }
            // A table alone is short for check_client_access in the list of clients, and so on.
            table if table.contains(':') => match name.trim_start_matches("smtpd_").trim_end_matches("_restrictions") {
                "client" => rules.push(clients(server, name, word, findings)?),
                subject => rules.extend(other(server, name, &format!("check_{subject}_access {word}"), findings)?),
            },
            "reject_unauth_destination" | "defer_unauth_destination" => {
                rules.push(Rule::All(Step::RejectUnauthDestination));
            }
            "permit_auth_destination" => rules.push(Rule::All(Step::PermitAuthDestination)),
            "reject" | "defer" | "defer_if_permit" => rules.push(Rule::All(Step::End(Outcome::Refused))),
            "permit" => rules.push(Rule::All(Step::End(Outcome::Open))),
            "warn_if_reject" => {
                let next = words.next().map_or("", String::as_str);
                let what = format!("warn_if_reject {}", with_argument(next, &mut words));
                findings.lose(name, what, "it only writes to the log");
            }
            // Logins are looked at elsewhere, and the addresses of the old server do not matter here.
            "permit_sasl_authenticated" | "permit_inet_interfaces" => {}
            // A login has its senders here.
            "reject_authenticated_sender_login_mismatch" => {}
            "reject_sender_login_mismatch" | "reject_unauthenticated_sender_login_mismatch" => {
                findings.lose(name, word, "here a client without a login may also use the senders of a login");
            }
            lower => rules.extend(other(server, name, &with_argument(lower, &mut words), findings)?),
        }
        if matches!(rules.last(), Some(Rule::All(Step::End(_)))) {
            break;
        }
    }
    Ok(rules)
}

/// Replaces each name of `smtpd_restriction_classes` by its restrictions.
fn without_classes(server: &Parameters, name: &str, mut words: Vec<String>) -> Result<Vec<String>, InputError> {
    let classes = server.words("smtpd_restriction_classes")?;
    for _ in 0..RESTRICTIONS_MAX {
        let Some((at, class)) = words.iter().enumerate().find(|(_, word)| classes.contains(word)) else {
            return Ok(words);
        };
        let restrictions = server.words(class)?;
        words.splice(at..=at, restrictions);
    }
    Err(wrong(&server.place(name), format!("{name} has no end"), "a restriction class names itself", "correct it"))
}

/// Names a restriction that does not depend on the client's address. It is a rule if it may permit.
fn other(server: &Parameters, name: &str, text: &str, findings: &mut Findings) -> Result<Option<Rule>, InputError> {
    let (restriction, argument) = text.split_once(' ').unwrap_or((text, ""));
    let why = match restriction.split('_').next() {
        Some("permit") => "it may let clients relay by something else than their address",
        Some("check") => "only the client's address counts here",
        _ => {
            findings.lose(name, text, "a spam filter in front of the cluster can do this");
            return Ok(None);
        }
    };
    let mut condition = Condition::new(text.to_owned());
    let mut may_permit = true;
    // The table need not be copied, because it is not carried over.
    if let (true, Ok(Table::Read(_, entries))) = (restriction.ends_with("_access"), server.table(argument, name)) {
        let lines = entries.iter().take(LINES_SHOWN).map(|entry| format!("{} {}", entry.key, entry.value));
        let more = entries.len().checked_sub(LINES_SHOWN + 1).map(|more| format!("{} more", more + 1));
        condition.text = format!("{text} ({})", lines.chain(more).collect::<Vec<_>>().join("; "));
        let step = |entry: &Entry| action(name, argument, &entry.value, &mut Findings::default());
        may_permit = entries.iter().filter_map(step).any(|step| !matches!(step, Step::End(Outcome::Refused)));
        let with_subdomains = server.matches_subdomains("smtpd_access_maps")?;
        if restriction == "check_sender_access" {
            condition.senders = permitted_senders(&entries, with_subdomains).unwrap_or_default();
        }
        if restriction == "check_recipient_access" {
            let domains: Option<_> = entries.iter().map(|entry| permitted_domain(entry, with_subdomains)).collect();
            condition.recipient_domains = domains.unwrap_or_default();
        }
    }
    // A list of senders is named when it is known whether a connector has it.
    if condition.senders.is_empty() {
        findings.lose(name, &condition.text, why);
    }
    Ok(may_permit.then(|| Rule::Maybe(Rc::new(condition))))
}

/// The senders of a table whose lines are like `corp.example OK`; `None` if a connector cannot have exactly these.
fn permitted_senders(entries: &[Entry], with_subdomains: bool) -> Option<Vec<String>> {
    let mut senders = Vec::new();
    for Entry { key, value, .. } in entries {
        if !value.eq_ignore_ascii_case("OK") || key.contains('*') {
            return None;
        }
        let pattern = match key.strip_prefix('.') {
            // Postfix never looks these up. The empty sender is allowed here anyway.
            _ if key == "<>" || key.starts_with('@') => continue,
            Some(_) if with_subdomains => continue,
            // Our pattern includes the domain itself.
            Some(parent) if entries.iter().any(|entry| entry.key == parent) => format!("@*.{parent}"),
            Some(_) => return None,
            None if key.contains('@') => key.clone(),
            None if with_subdomains => format!("@*.{key}"),
            None => format!("@{key}"),
        };
        senders.push(pattern.parse::<SenderPattern>().ok()?.to_string());
    }
    (senders.len() <= SENDERS_MAX).then_some(senders)
}

/// The recipients of the line `partner.example OK`; `None` for any other kind of line.
fn permitted_domain(entry: &Entry, with_subdomains: bool) -> Option<String> {
    let pattern = if with_subdomains { format!("*.{}", entry.key) } else { entry.key.clone() };
    let pattern =
        pattern.parse::<RecipientDomainPattern>().ok().filter(|found| *found != RecipientDomainPattern::All)?;
    entry.value.eq_ignore_ascii_case("OK").then(|| pattern.to_string())
}

/// A restriction with the word after it, if it takes one.
fn with_argument<'a>(restriction: &str, words: &mut impl Iterator<Item = &'a String>) -> String {
    let has_argument = restriction.starts_with("check_")
        || restriction == "sleep"
        || ["_rbl_", "rhsbl", "dnswl", "rhswl"].iter().any(|part| restriction.contains(part));
    let argument = if has_argument { words.next() } else { None };
    argument.map_or_else(|| restriction.to_owned(), |argument| format!("{restriction} {argument}"))
}

/// What a client gets that `list` permits in this parameter. Only those of [`RELAYING`] give a right to relay.
fn permitted(parameter: &str, list: &str) -> Outcome {
    if RELAYING.contains(&parameter) { Outcome::Relay(list.to_owned()) } else { Outcome::Open }
}

/// An access table of clients.
fn clients(server: &Parameters, parameter: &str, table: &str, findings: &mut Findings) -> Result<Rule, InputError> {
    let Table::Read(name, entries) = server.table(table, parameter)? else {
        let why = "a program or pattern decides; look whether it refuses clients that relay here";
        let text = format!("check_client_access {table}");
        findings.lose(parameter, &text, why);
        return Ok(Rule::Maybe(Rc::new(Condition::new(text))));
    };
    let is_cidr = is_cidr(table);
    let mut list = Vec::new();
    for entry in entries {
        let range = if is_cidr { cidr_key(&name, &entry, findings)? } else { indexed_key(&name, &entry.key, findings) };
        list.extend(range.map(|range| (range, action(parameter, &name, &entry.value, findings))));
    }
    if !is_cidr {
        // Postfix asks an indexed table for the address first, and then for ever wider networks.
        list.sort_by_key(|(range, _)| range.size());
    }
    Ok(Rule::Clients(Clients::new(&name, list)))
}

/// The right-hand side of an access table (access(5)).
fn action(parameter: &str, table: &str, value: &str, findings: &mut Findings) -> Option<Step> {
    let word = value.split_whitespace().next().unwrap_or_default().to_ascii_uppercase();
    let is_number = !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_digit());
    let is_alone = word.len() == value.len();
    match word.as_str() {
        "OK" | "PERMIT" => Some(Step::End(permitted(parameter, table))),
        "DUNNO" => None,
        "REJECT" | "DEFER" | "DEFER_IF_PERMIT" | "DISCARD" => Some(Step::End(Outcome::Refused)),
        "REJECT_UNAUTH_DESTINATION" | "DEFER_UNAUTH_DESTINATION" if is_alone => Some(Step::RejectUnauthDestination),
        "PERMIT_AUTH_DESTINATION" if is_alone => Some(Step::PermitAuthDestination),
        _ if is_number && word.len() == 3 && word.starts_with(['4', '5']) => Some(Step::End(Outcome::Refused)),
        _ if is_number => Some(Step::End(permitted(parameter, table))),
        // The next restriction decides.
        "BCC" | "DEFER_IF_REJECT" | "FILTER" | "HOLD" | "INFO" | "PREPEND" | "REDIRECT" | "WARN" => {
            findings.lose(table, format!("action {value}"), "it is neither OK nor REJECT");
            None
        }
        _ => {
            let why = "other restrictions follow, which are not read: these clients may send to accepted domains only";
            findings.lose(table, format!("action {value}"), why);
            Some(Step::End(Outcome::Internal))
        }
    }
}
