//! Fronts that do not report, and virtual addresses that no front has. A report to any member counts, so that a node which
//! has just started, or which a front cannot reach, raises no alarm.

use posthouse_policy::advice::{CommandLine, Warning, WarningKind, command};
use posthouse_policy::state::MemberState;
use posthouse_proto::v1;
use posthouse_runtime::clock::now_ms;

use super::risks::Survey;
use crate::risk_words::mail_risk;

/// A front reports every 1.5 s. After this long without a report it is not merely restarting.
const SILENT_FROM_SECS: u64 = 15;
/// Silent fronts that are named; the others are counted.
const SILENT_NAMED_MAX: usize = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Contact {
    /// This node has its report.
    Reports,
    /// The same, and its keepalived would take a virtual address that no other machine announced.
    StandsBy,
    /// It reports to another member, or has not been silent for long.
    Unknown,
    Silent,
}

#[derive(Clone, Copy, Debug)]
struct Front<'a> {
    name: &'a str,
    is_drained: bool,
    contact: Contact,
}

/// The mail risks and the warnings.
pub(crate) fn risks(survey: &Survey<'_>) -> Vec<Warning> {
    let facts: Vec<&v1::MailFacts> = survey.answered().filter_map(|(_, answer)| answer.mail.as_ref()).collect();
    let fronts = survey.state.fronts.values().map(|found| {
        let (front, name) = (&found.value, found.value.name.as_str());
        // The clock of the node that admitted it may be wrong.
        let joined_secs_ago = now_ms().abs_diff(front.joined_at_ms) / 1000;
        let report = survey.status.fronts.iter().find(|one| one.name == name).and_then(|one| one.report.as_ref());
        let contact = if let Some(report) = report {
            if report.ready && report.has_keepalived() { Contact::StandsBy } else { Contact::Reports }
        } else if silent_secs(name, &facts).min(joined_secs_ago) < SILENT_FROM_SECS {
            Contact::Unknown
        } else {
            Contact::Silent
        };
        Front { name, is_drained: front.state == MemberState::Draining, contact }
    });
    judge(&fronts.collect::<Vec<_>>(), &survey.status.virtual_addresses)
}

/// For how long no member has had a report of this front, at least.
fn silent_secs(name: &str, facts: &[&v1::MailFacts]) -> u64 {
    let heard = facts.iter().flat_map(|one| &one.heard_fronts).filter(|heard| heard.name == name);
    let listened = facts.iter().map(|one| one.listens_secs).max();
    heard.map(|heard| heard.secs_ago).min().or(listened).unwrap_or(0)
}

fn judge(fronts: &[Front<'_>], addresses: &[v1::VirtualAddress]) -> Vec<Warning> {
    let with = |contact| fronts.iter().filter(move |front| front.contact == contact);
    // A drained front may be switched off.
    let missed: Vec<&str> = with(Contact::Silent).filter(|front| !front.is_drained).map(|front| front.name).collect();
    let mut found: Vec<Warning> = missed.iter().copied().take(SILENT_NAMED_MAX).map(silent).collect();
    if missed.len() > SILENT_NAMED_MAX {
        let summary = format!("{} fronts in all do not report", missed.len());
        found.push(Warning::new(WarningKind::FrontSilent, summary).remedy("", command!("posthousectl front list")));
    }
    if !fronts.is_empty() && with(Contact::Silent).count() == fronts.len() {
        found.push(none_reports(&fronts.iter().map(|front| front.name).collect::<Vec<_>>()));
    } else if with(Contact::Unknown).next().is_none() {
        let reporting = fronts.iter().filter(|front| front.contact != Contact::Silent);
        let reporting: Vec<&str> = reporting.map(|front| front.name).collect();
        let is_out_of_sight = !missed.is_empty() && with(Contact::StandsBy).next().is_some();
        let has_followers = addresses.iter().any(|other| !other.served_by.is_empty());
        for v1::VirtualAddress { address, served_by, .. } in addresses.iter().filter(|held| held.fronts.is_empty()) {
            found.push(if is_out_of_sight {
                out_of_sight(address, &missed)
            } else if has_followers && served_by.is_empty() {
                not_served(address)
            } else {
                not_held(address, &reporting, &missed)
            });
        }
    }
    found
}

fn silent(name: &str) -> Warning {
    Warning::new(WarningKind::FrontSilent, format!("front {name} does not report"))
        .about("front", name)
        .remedy("on its machine", front_status())
        .remedy("if it is gone for good", command!("posthousectl front remove", name))
}

fn none_reports(names: &[&str]) -> Warning {
    let cause = format!("devices cannot connect through {}", list(names));
    mail_risk(WarningKind::NoFrontReports, "no front reports", cause).remedy("on the fronts", front_status())
}

/// A machine that is cut off from the nodes' port still announces the address, and may serve it with its own node.
fn out_of_sight(address: &str, silent: &[&str]) -> Warning {
    let cause = format!("the fronts that report leave it to another machine, and {} does not report", list(silent));
    mail_risk(WarningKind::Uncounted, format!("it is not known whether a front serves {address}"), cause)
        .about("address", address)
        .remedy(format!("on {}", list(silent)), front_status())
}

/// The setting `virtual_addresses` names it, or no machine has a card in its network.
fn not_served(address: &str) -> Warning {
    mail_risk(WarningKind::NoFront, format!("no front has {address}"), "no machine's keepalived is set up for it")
        .about("address", address)
        .remedy("to take it", command!("posthousectl vip add", address))
        .remedy("if devices do not need it", command!("posthousectl vip remove", address))
}

/// Only on a front that runs can keepalived be the cause.
fn not_held(address: &str, reporting: &[&str], silent: &[&str]) -> Warning {
    let mut risk = mail_risk(WarningKind::NoFront, format!("no front has {address}"), "devices cannot connect to it")
        .about("address", address);
    if !silent.is_empty() {
        risk = risk.remedy(format!("on {}, without a report", list(silent)), front_status());
    }
    match reporting {
        [] => risk.remedy("no front has joined", command!("posthousectl front list")),
        _ => risk.remedy(format!("on {}", list(reporting)), command!("systemctl status keepalived")),
    }
}

fn list(names: &[&str]) -> String {
    let named = names.iter().copied().take(SILENT_NAMED_MAX).collect::<Vec<_>>().join(", ");
    if names.len() > SILENT_NAMED_MAX { format!("{named}, …") } else { named }
}

fn front_status() -> CommandLine {
    command!("systemctl status posthouse-front")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What is found, with a front for each letter: it reports, has keepalived too, is unknown, is silent, or is drained
    /// and silent. No front has the virtual address, if there is one.
    fn found(letters: &str, has_address: bool) -> Vec<Warning> {
        let front = |(letter, name): (char, &'static str)| {
            let contact = match letter {
                'r' => Contact::Reports,
                'k' => Contact::StandsBy,
                'u' => Contact::Unknown,
                _ => Contact::Silent,
            };
            Front { name, is_drained: letter == 'd', contact }
        };
        let fronts: Vec<Front<'_>> =
            letters.chars().zip(["f1", "f2", "f3", "f4", "f5", "f6", "f7"]).map(front).collect();
        let address = v1::VirtualAddress { address: "10.0.0.25".to_owned(), ..Default::default() };
        judge(&fronts, &Vec::from_iter(has_address.then_some(address)))
    }

    fn keys(letters: &str, has_address: bool) -> String {
        found(letters, has_address).iter().map(Warning::key).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn mail_is_refused_only_if_all_fronts_are_silent() {
        for letters in ["", "r", "u", "uu", "rd", "ud"] {
            assert_eq!(keys(letters, false), "", "{letters}");
        }
        assert_eq!(keys("rs", false), "front:silent:front/f2");
        assert_eq!(keys("us", false), "front:silent:front/f2");
        assert_eq!(keys("ds", false), "front:silent:front/f2 no_front:silent");
        assert_eq!(keys("d", false), "no_front:silent");
        assert_eq!(found("rssssss", false).len(), SILENT_NAMED_MAX + 1);
    }

    #[test]
    fn keepalived_is_named_only_for_fronts_that_report() {
        let text = |letters| found(letters, true).iter().map(ToString::to_string).collect::<String>();
        assert!(!text("sss").contains("keepalived") && text("sss").contains("through f1, f2, f3"));
        assert!(text("rs").contains("on f2, without a report: systemctl status posthouse-front"));
        assert!(text("rs").contains("on f1: systemctl status keepalived"));
        assert_eq!(keys("rr", true), "no_front:10.0.0.25");
        assert_eq!(keys("ru", true), "", "f2 may have it");
    }

    #[test]
    fn a_silent_front_may_have_the_address_that_keepalived_leaves_alone() {
        assert_eq!(keys("ks", true), "front:silent:front/f2 unproved:10.0.0.25");
        assert_eq!(keys("kk", true), "no_front:10.0.0.25");
    }

    #[test]
    fn a_report_to_any_member_counts() {
        let node = |listens_secs, secs_ago: Option<u64>| v1::MailFacts {
            heard_fronts: Vec::from_iter(secs_ago.map(|secs_ago| v1::HeardFront { name: "f1".to_owned(), secs_ago })),
            listens_secs,
            ..v1::MailFacts::default()
        };
        let (started, old) = (node(1, None), node(0, None));
        assert_eq!(silent_secs("f1", &[&started, &old]), 1);
        assert_eq!(silent_secs("f1", &[&started, &node(900, Some(40))]), 40, "a restart hides nothing");
        assert_eq!(silent_secs("f1", &[&node(900, None), &node(900, Some(40)), &node(900, Some(1))]), 1);
        assert_eq!(silent_secs("f2", &[&started, &node(900, Some(1))]), 900);
    }
}
