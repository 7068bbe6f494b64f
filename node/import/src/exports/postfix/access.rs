//! Who may relay through Postfix. Its restrictions are asked one after another, and the first that decides counts; here
//! the narrowest range decides. So each network that occurs is asked once, and becomes a range where its answer differs
//! from that of the network around it.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use posthouse_client::InputError;
use posthouse_policy::connector::RemoteIpRange;

use super::file::Parameters;
use super::networks::EVERYONE;
use super::restrictions::{Clients, Condition, Outcome, PASSED, RELAYING, Rule, Step, rules};
use crate::exports::findings::Findings;
use crate::exports::record::wrong;

/// More networks than any list of devices. Lists of spammers are longer, and belong elsewhere.
const NETWORKS_MAX: usize = 20_000;

/// The answers for `0.0.0.0/0` and `::/0`, and for the networks that occur where they differ from the network around.
///
/// # Errors
/// When a table cannot be read, or there are too many networks.
pub(in crate::exports) fn networks(
    server: &Parameters,
    findings: &mut Findings,
) -> Result<BTreeMap<RemoteIpRange, Outcome>, InputError> {
    let mut lists = Vec::new();
    for name in RELAYING.into_iter().chain(PASSED) {
        lists.push(server.has(name).then(|| rules(server, name, server.words(name)?, findings)).transpose()?);
    }
    // The defaults: postconf(5), and COMPATIBILITY_README for a level below 1.
    if let [relay @ None, recipient, ..] = lists.as_mut_slice()
        && (recipient.is_none() || server.level() >= 1)
    {
        let usual = ["permit_mynetworks", "defer_unauth_destination"].map(str::to_owned);
        *relay = Some(rules(server, "smtpd_relay_restrictions", usual.into(), findings)?);
    }
    let lists: Vec<Vec<Rule>> = lists.into_iter().flatten().collect();
    let mut all: BTreeSet<RemoteIpRange> = of_clients(&lists).flat_map(Clients::networks).collect();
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
    let mut best_of_everyone = 0;
    let mut carried = BTreeSet::new();
    for network in sorted {
        while around.last().is_some_and(|(outer, _)| !network.is_within(outer)) {
            around.pop();
        }
        let (mut outcome, _) = ask_all(&lists, &network, false);
        let (at_best, conditions) = ask_all(&lists, &network, true);
        if around.is_empty() {
            best_of_everyone = reach(&at_best);
        }
        if let [only] = conditions.as_slice()
            && !only.senders.is_empty()
            && outcome == Outcome::Refused
            && at_best != Outcome::Refused
        {
            // A sender is no proof, so only an address gives the right to relay.
            let may_relay = reach(&at_best) == 2 && best_of_everyone < 2;
            let list = of_clients(&lists).find(|clients| clients.step(&network).is_some());
            let inner = match at_best {
                Outcome::Relay(_) if may_relay => at_best,
                _ if may_relay => Outcome::Relay(list.map_or("clients", |clients| &clients.name).to_owned()),
                _ => Outcome::Internal,
            };
            if best_of_everyone == 2 {
                findings.lose(&server.file, "right to relay", format!("every address has it by {}", only.text));
            }
            carried.insert(Rc::clone(only));
            outcome = Outcome::OfSenders(Box::new(inner), only.senders.clone());
        } else if around.is_empty() {
            if outcome == Outcome::Refused && at_best != Outcome::Refused {
                let what =
                    "connector default refuses all messages; open it if other addresses may send to accepted domains";
                findings.leave_for("default", what, "posthousectl connector set default --relay internal");
            }
        } else if reach(&at_best) > reach(&outcome).max(best_of_everyone) {
            let list = of_clients(&lists).find(|clients| clients.step(&network).is_some());
            let list = list.map_or("clients", |clients| &clients.name).to_owned();
            let (may_relay, is_refused) = (at_best != Outcome::Internal, outcome == Outcome::Refused);
            outcome = Outcome::Conditional { list, conditions, may_relay, is_refused };
        }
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
    name_sender_lists(server, &lists, &carried, findings);
    Ok(answers)
}

/// Names the lists of senders that no connector has, and how the `carried` lists differ here.
fn name_sender_lists(
    server: &Parameters,
    lists: &[Vec<Rule>],
    carried: &BTreeSet<Rc<Condition>>,
    findings: &mut Findings,
) {
    for rule in lists.iter().flatten() {
        match rule {
            Rule::Maybe(condition) if carried.contains(condition) => {
                let what = format!("two details of {}", condition.text);
                findings.lose(
                    &server.file,
                    what,
                    "the senders of a connector also apply to From, and allow the empty sender",
                );
            }
            Rule::Maybe(condition) if !condition.senders.is_empty() => {
                let why = "a connector has these senders only where Postfix refuses all others, whatever the recipient";
                findings.lose(&server.file, &condition.text, why);
            }
            _ => {}
        }
    }
}

fn of_clients(lists: &[Vec<Rule>]) -> impl Iterator<Item = &Clients> {
    lists.iter().flatten().filter_map(|rule| if let Rule::Clients(clients) = rule { Some(clients) } else { None })
}

/// How far a client may send: nowhere, to accepted domains, or anywhere.
fn reach(outcome: &Outcome) -> u8 {
    match outcome {
        Outcome::Refused => 0,
        Outcome::Internal | Outcome::Conditional { .. } => 1,
        Outcome::Relay(_) | Outcome::Open => 2,
        Outcome::OfSenders(outcome, _) => reach(outcome),
    }
}

/// A client must pass every list. `meets_all`: its message meets every condition; those that matter are returned too.
fn ask_all(lists: &[Vec<Rule>], network: &RemoteIpRange, meets_all: bool) -> (Outcome, Vec<Rc<Condition>>) {
    let (mut result, mut conditions) = (Outcome::Open, Vec::new());
    for rules in lists {
        let outcome = ask(rules, network, meets_all.then_some(&mut conditions));
        if reach(&outcome) < reach(&result) || result == Outcome::Open {
            result = outcome;
        }
    }
    (result, conditions)
}

/// Postfix goes through a list for each recipient, so recipients in the accepted domains may get another answer. With
/// `met`, a condition permits, and is added there if it changes the answer.
fn ask(rules: &[Rule], network: &RemoteIpRange, met: Option<&mut Vec<Rc<Condition>>>) -> Outcome {
    let (mut is_inside_permitted, mut is_outside_refused) = (false, false);
    let (mut end, mut ended_by) = (Outcome::Open, None);
    for rule in rules {
        let step = match rule {
            Rule::Clients(clients) => clients.step(network),
            Rule::All(step) => Some(step),
            Rule::Maybe(condition) if met.is_some() => {
                ended_by = Some(condition);
                break;
            }
            Rule::Maybe(_) => None,
        };
        match step {
            None => {}
            Some(Step::RejectUnauthDestination) => is_outside_refused = true,
            Some(Step::PermitAuthDestination) => is_inside_permitted = true,
            Some(Step::End(outcome)) => {
                end = outcome.clone();
                break;
            }
        }
    }
    let outcome = match end {
        Outcome::Refused if is_inside_permitted => Outcome::Internal,
        Outcome::Relay(_) | Outcome::Open if is_outside_refused => Outcome::Internal,
        other => other,
    };
    if let (Some(met), Some(condition)) = (met, ended_by)
        && reach(&outcome) > reach(&ask(rules, network, None))
    {
        met.push(Rc::clone(condition));
    }
    outcome
}
