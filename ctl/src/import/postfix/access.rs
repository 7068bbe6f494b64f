//! Who may relay through Postfix. Its restrictions are asked one after another, and the first that decides counts; here
//! the narrowest range decides. So each network that occurs is asked once, and becomes a range where its answer differs
//! from that of the network around it.

use std::collections::{BTreeMap, BTreeSet};

use posthouse_policy::connector::RemoteIpRange;

use super::file::{Parameters, Table};
use super::networks::{EVERYONE, Membership, cidr_key, indexed_key, is_cidr, my_networks};
use crate::error::Failure;
use crate::import::findings::Findings;
use crate::import::record::wrong;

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
/// More networks than any list of devices. Lists of spammers are longer, and belong elsewhere.
const NETWORKS_MAX: usize = 20_000;

/// What a client without login may do.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::import) enum Outcome {
    /// Send anywhere, because this list has it.
    Relay(String),
    /// Send to accepted domains.
    Internal,
    /// Send nothing.
    Refused,
    /// Nothing decided.
    Open,
}

/// What a restriction does with a client.
#[derive(Clone, Debug)]
enum Step {
    /// Ends the list for all recipients.
    End(Outcome),
    /// Refuses recipients outside the accepted domains. For the others the list goes on.
    RejectUnauthDestination,
    /// Permits recipients in the accepted domains. For the others the list goes on.
    PermitAuthDestination,
}

/// A restriction that depends on the client's address alone.
#[derive(Debug)]
enum Rule {
    /// `mynetworks` or an access table. The first network that matches counts; `None`: the next restriction decides.
    Clients(Vec<(RemoteIpRange, Option<Step>)>),
    /// The same for every client.
    All(Step),
}

/// The answers for `0.0.0.0/0` and `::/0`, and for the networks that occur where they differ from the network around.
///
/// # Errors
/// When a table cannot be read, or there are too many networks.
pub(in crate::import) fn networks(
    server: &Parameters,
    findings: &mut Findings,
) -> Result<BTreeMap<RemoteIpRange, Outcome>, Failure> {
    let mut lists = Vec::new();
    for name in RELAYING.into_iter().chain(PASSED) {
        lists.push(server.words(name)?.map(|words| rules(server, name, &words, findings)).transpose()?);
    }
    // The defaults: postconf(5), and COMPATIBILITY_README for a level below 1.
    let level = server.text("compatibility_level")?.unwrap_or_default();
    let is_old = level.split('.').next().and_then(|level| level.parse::<u32>().ok()).unwrap_or(0) < 1;
    if let [relay @ None, recipient, ..] = lists.as_mut_slice()
        && (recipient.is_none() || !is_old)
    {
        let usual = ["permit_mynetworks", "defer_unauth_destination"].map(str::to_owned);
        *relay = Some(rules(server, "smtpd_relay_restrictions", &usual, findings)?);
    }
    let lists: Vec<Vec<Rule>> = lists.into_iter().flatten().collect();
    let mut all: BTreeSet<RemoteIpRange> = lists.iter().flatten().flat_map(Rule::networks).collect();
    if all.len() > NETWORKS_MAX {
        let cause = format!("{} networks occur in its tables, and {NETWORKS_MAX} are read", all.len());
        return Err(wrong(&server.file, "there are too many networks", cause, "leave out lists of refused clients"));
    }
    all.extend(EVERYONE);
    let mut answers = BTreeMap::new();
    // The networks around the present one, with their answers: wider ones come first.
    let mut sorted: Vec<RemoteIpRange> = all.into_iter().collect();
    sorted.sort_by(|a, b| a.first().cmp(&b.first()).then_with(|| b.last().cmp(&a.last())));
    let mut around: Vec<(RemoteIpRange, Outcome)> = Vec::new();
    for network in sorted {
        while around.last().is_some_and(|(outer, _)| !network.is_within(outer)) {
            around.pop();
        }
        let mut outcome = ask_all(&lists, &network);
        if around.is_empty() && matches!(outcome, Outcome::Relay(_) | Outcome::Open) {
            findings.lose(&server.file, "right to relay", format!("{network}: every address has it, an open relay"));
            outcome = Outcome::Internal;
        }
        if outcome == Outcome::Open {
            outcome = Outcome::Internal;
        }
        if around.last().is_none_or(|(_, usual)| outcome != *usual) {
            answers.insert(network, outcome.clone());
        }
        around.push((network, outcome));
    }
    Ok(answers)
}

/// A client must pass every list.
fn ask_all(lists: &[Vec<Rule>], network: &RemoteIpRange) -> Outcome {
    let mut result = Outcome::Open;
    for outcome in lists.iter().map(|rules| ask(rules, network)) {
        result = match (result, outcome) {
            (Outcome::Refused, _) | (_, Outcome::Refused) => Outcome::Refused,
            (Outcome::Internal, _) | (_, Outcome::Internal) => Outcome::Internal,
            (Outcome::Relay(name), _) | (Outcome::Open, Outcome::Relay(name)) => Outcome::Relay(name),
            (Outcome::Open, Outcome::Open) => Outcome::Open,
        };
    }
    result
}

/// Postfix goes through a list for each recipient, so recipients in the accepted domains may get another answer.
fn ask(rules: &[Rule], network: &RemoteIpRange) -> Outcome {
    let (mut is_inside_permitted, mut is_outside_refused) = (false, false);
    let mut end = Outcome::Open;
    for step in rules.iter().filter_map(|rule| rule.step(network)) {
        match step {
            Step::RejectUnauthDestination => is_outside_refused = true,
            Step::PermitAuthDestination => is_inside_permitted = true,
            Step::End(outcome) => {
                end = outcome.clone();
                break;
            }
        }
    }
    match end {
        Outcome::Refused if is_inside_permitted => Outcome::Internal,
        Outcome::Relay(_) | Outcome::Open if is_outside_refused => Outcome::Internal,
        other => other,
    }
}

impl Rule {
    fn step(&self, network: &RemoteIpRange) -> Option<&Step> {
        match self {
            Self::Clients(list) => list.iter().find(|(range, _)| network.is_within(range))?.1.as_ref(),
            Self::All(step) => Some(step),
        }
    }

    fn networks(&self) -> Vec<RemoteIpRange> {
        match self {
            Self::Clients(list) => list.iter().map(|(range, _)| *range).collect(),
            Self::All(_) => Vec::new(),
        }
    }
}

/// The rules of one parameter, up to the one that decides for everyone.
fn rules(server: &Parameters, name: &str, words: &[String], findings: &mut Findings) -> Result<Vec<Rule>, Failure> {
    let mut rules = Vec::new();
    let mut words = words.iter();
    while let Some(word) = words.next() {
        match word.as_str() {
            "permit_mynetworks" => {
                let step = |membership| match membership {
                    Membership::In => Some(Step::End(permitted(name, "mynetworks"))),
                    Membership::Out => None,
                    Membership::Failed => Some(Step::RejectUnauthDestination),
                };
                let list = my_networks(server, findings)?.into_iter();
                rules.push(Rule::Clients(list.map(|(range, membership)| (range, step(membership))).collect()));
            }
            "check_client_access" => {
                let table = words.next().cloned().unwrap_or_default();
                rules.extend(clients(server, name, &table, findings)?);
            }
            // In this list, a table alone is short for check_client_access.
            table if name == "smtpd_client_restrictions" && table.contains(':') => {
                rules.extend(clients(server, name, table, findings)?);
            }
            "reject_unauth_destination" | "defer_unauth_destination" => {
                rules.push(Rule::All(Step::RejectUnauthDestination));
            }
            "permit_auth_destination" => rules.push(Rule::All(Step::PermitAuthDestination)),
            "reject" | "defer" => rules.push(Rule::All(Step::End(Outcome::Refused))),
            "permit" => rules.push(Rule::All(Step::End(Outcome::Open))),
            "warn_if_reject" => {
                let next = words.next().map_or("", String::as_str);
                let what = format!("warn_if_reject {}", with_argument(next, &mut words));
                findings.lose(name, what, "it only writes to the log");
            }
            // Logins are looked at elsewhere, and the addresses of the old server do not matter here.
            "permit_sasl_authenticated" | "permit_inet_interfaces" => {}
            // A login has its senders here.
            "reject_sender_login_mismatch" | "reject_authenticated_sender_login_mismatch" => {}
            other => {
                let why = match other.starts_with("permit") {
                    true => "it may let clients relay by something else than their address",
                    false if other.starts_with("check_") => "only the client's address counts here",
                    false => "a spam filter in front of the cluster can do this",
                };
                findings.lose(name, with_argument(other, &mut words), why);
            }
        }
        if matches!(rules.last(), Some(Rule::All(Step::End(_)))) {
            break;
        }
    }
    Ok(rules)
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
fn clients(
    server: &Parameters,
    parameter: &str,
    table: &str,
    findings: &mut Findings,
) -> Result<Option<Rule>, Failure> {
    let Table::Read(name, entries) = server.table(table, parameter)? else {
        let why = "a program or pattern decides; look whether it refuses clients that relay here";
        findings.lose(parameter, format!("check_client_access {table}"), why);
        return Ok(None);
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
    Ok(Some(Rule::Clients(list)))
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
