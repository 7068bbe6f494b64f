//! Mail risks of single machines: disks, clones, messages in quarantine, and nodes that take no clients.

use posthouse_policy::advice::{Warning, WarningKind, command};
use posthouse_policy::state::Member;
use posthouse_proto::v1;
use posthouse_proto::words::NodeState;
use posthouse_runtime::clock::rfc3339;

use super::risks::Survey;
use crate::risk_words::{count, mail_risk, start_node};

/// How long `status` tells that the data of a node have gone back.
const GONE_BACK_SHOWN_MS: i64 = 24 * 3600 * 1000;
/// Machines that were restored together can notice it so much later than the first of them has caught up.
const RESTORED_TOGETHER_MS: i64 = 10_000;

pub(super) fn risks(survey: &Survey<'_>) -> Vec<Warning> {
    let mut risks: Vec<Warning> = no_node(survey).into_iter().collect();
    risks.extend(survey.state.is_unconfigured().then(unconfigured));
    for (member, answer) in survey.answered() {
        risks.extend(disk(&member.name, answer));
        risks.extend(cloned(&member.name, answer));
        risks.extend(quarantined(member, answer));
    }
    risks
}

/// A node that is only not ready still accepts mail if no other one is better.
fn no_node(survey: &Survey<'_>) -> Option<Warning> {
    let refuses = |answer: &v1::MemberStatusReply| answer.mail.as_ref().map_or(!answer.ready, |mail| mail.refuses_mail);
    if !survey.answered().all(|(_, answer)| refuses(answer)) {
        return None;
    }
    let reasons: Vec<String> =
        survey.status.members.iter().map(|one| format!("{}: {}", one.name, one.reason)).collect();
    let risk = mail_risk(WarningKind::NoNode, "no node accepts mail", reasons.join("; "));
    Some(match survey.answered().find(|(member, _)| member.state() == NodeState::Draining) {
        Some((drained, _)) => risk.remedy("", command!("posthousectl node resume", drained.name)),
        None => risk.remedy("", command!("posthousectl log tail --level warn")),
    })
}

fn unconfigured() -> Warning {
    let cause = "it answers 451 4.3.2 until it has its first domain, relay right or login";
    mail_risk(WarningKind::Unconfigured, "the cluster is not configured", cause)
        .remedy("if it is new", command!("posthousectl domain add DOMAIN"))
        .remedy(
            "if it had a configuration, change nothing; on all nodes, mount the data directory, and then",
            command!("sudo systemctl restart posthouse-node"),
        )
}

fn disk(name: &str, answer: &v1::MemberStatusReply) -> Option<Warning> {
    let fault = Some(answer.mail.as_ref()?.disk_fault.as_str()).filter(|fault| !fault.is_empty())?;
    let risk = mail_risk(WarningKind::Disk, format!("the disk of {name} hangs or has failed"), fault)
        .about("node", name)
        .messages(answer.queued)
        .remedy(format!("when the disk works again, on {name}"), command!("sudo systemctl restart posthouse-node"))
        .step("if it is lost, stop the node, and follow \"Replace a node\" in the manual");
    Some(risk)
}

/// A warning, not a risk: the node has said that other nodes have all its messages.
pub(crate) fn stopped(Member { name, rpc_address, .. }: &Member, at_ms: i64) -> Warning {
    Warning::new(WarningKind::NodeStopped, format!("{name} does not answer at {rpc_address}"))
        .because(format!("it was stopped at {}, and other nodes have all its messages", rfc3339(at_ms)))
        .about("node", name)
        .remedy(format!("on {name}"), start_node())
}

/// A warning for a day, and no risk: these nodes catch up by themselves.
pub(crate) fn gone_back(answers: &[Option<v1::MemberStatusReply>], voters: &[u64]) -> Option<Warning> {
    let is_recent = |answer: &&v1::MemberStatusReply| {
        answer.gone_back_ms.is_some_and(|at_ms| answer.clock_ms.saturating_sub(at_ms) < GONE_BACK_SHOWN_MS)
    };
    let found: Vec<_> = answers.iter().flatten().filter(is_recent).collect();
    let noticed = rfc3339(found.iter().filter_map(|answer| answer.gone_back_ms).max()?);
    let names = found.iter().map(|answer| answer.name.as_str()).collect::<Vec<_>>().join(" and ");
    let warning = Warning::new(WarningKind::GoneBack, format!("the data of {names} have gone back in time"));
    let cause = format!("a snapshot or backup was restored, as noticed at {noticed}");
    let gone_voters: Vec<_> = found.into_iter().filter(|answer| voters.contains(&answer.id)).collect();
    if most_behind_at_once(&gone_voters) * 2 <= voters.len() {
        // A silent node may have gone back too.
        let have_all_answered = answers.iter().all(Option::is_some);
        let others = if have_all_answered { "; the other nodes have all changes" } else { "" };
        return Some(warning.because(format!("{cause}{others}")));
    }
    let cause =
        format!("{cause}. These are most voters: a change that no other node had is undone, also a withdrawn right");
    Some(warning.because(cause).remedy("compare, and repeat what is missing", command!("posthousectl history list")))
}

/// How many of these nodes have lacked changes at the same time. Ages are compared, because their clocks may differ.
fn most_behind_at_once(answers: &[&v1::MemberStatusReply]) -> usize {
    let ages_behind = answers.iter().filter_map(|answer| {
        let age = |at_ms: i64| answer.clock_ms.saturating_sub(at_ms);
        let ended = answer.caught_up_ms.map_or(i64::MIN, |at_ms| age(at_ms).saturating_sub(RESTORED_TOGETHER_MS));
        let began = age(answer.gone_back_ms?);
        Some(ended.min(began)..=began)
    });
    let periods: Vec<_> = ages_behind.collect();
    let behind_at = |age: &i64| periods.iter().filter(|period| period.contains(age)).count();
    periods.iter().map(|period| behind_at(period.end())).max().unwrap_or(0)
}

/// A warning, not a risk: the node works again.
pub(crate) fn repaired_spool(name: &str, mail: &v1::MailFacts) -> Option<Warning> {
    (!mail.damaged_spool.is_empty()).then(|| {
        Warning::new(WarningKind::SpoolRepaired, format!("the spool of {name} was damaged, and is repaired"))
            .because("messages that had one copy may be missing, and its disk may lose writes")
            .about("node", name)
            .remedy(
                format!("when the damaged spool is no longer needed, on {name}"),
                command!("sudo rm -r", mail.damaged_spool),
            )
    })
}

/// Warnings, not risks: mail does not depend on the records.
pub(crate) fn records(name: &str, mail: &v1::MailFacts) -> impl Iterator<Item = Warning> {
    let unwritten = (!mail.records_error.is_empty() && mail.disk_fault.is_empty()).then(|| {
        Warning::new(
            WarningKind::RecordsUnwritten,
            format!("{name} cannot write its records, so reports and searches have a gap"),
        )
        .because(&mail.records_error)
    });
    let set_aside = (!mail.records_set_aside.is_empty()).then(|| {
        Warning::new(
            WarningKind::RecordsSetAside,
            format!("{name} has set its records aside, and fetches them from the other nodes"),
        )
        .because("they were damaged, or of another cluster")
        .remedy(format!("when they are no longer needed, on {name}"), command!("sudo rm -r", mail.records_set_aside))
    });
    unwritten.into_iter().chain(set_aside).map(move |warning| warning.about("node", name))
}

fn cloned(name: &str, answer: &v1::MemberStatusReply) -> Option<Warning> {
    let v1::MemberStatusReply { address, clone, .. } = answer;
    (!clone.is_empty()).then(|| {
        let cause = format!("{address} serves, and {clone} refuses mail and keeps its messages");
        mail_risk(WarningKind::Cloned, format!("two machines run as {name}"), cause)
            .about("node", name)
            .remedy("on the one that refuses", command!("sudo systemctl disable --now posthouse-node"))
    })
}

/// Messages that are damaged or beyond repair have risks of their own.
fn quarantined(member: &v1::Member, answer: &v1::MemberStatusReply) -> Option<Warning> {
    let damaged = answer.copies.as_ref().map_or(0, |copies| copies.beyond_repair_count + copies.damaged);
    let (name, quarantined) = (&member.name, &member.quarantined.saturating_sub(damaged));
    (*quarantined > 0).then(|| {
        let summary = format!("{name} has {} in quarantine", count(*quarantined));
        mail_risk(WarningKind::Quarantined, summary, "they are not delivered until an administrator releases them")
            .about("node", name)
            .messages(*quarantined)
            .remedy("", command!("posthousectl queue quarantine list"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_voters_that_were_behind_at_once_undo_changes() {
        // In seconds. The clock of n2 is an hour ahead.
        let may_be_undone = |n1_caught_up: Option<i64>, n2_gone_back: i64| {
            let answer = |id, ahead: i64, gone_back: Option<i64>, caught_up: Option<i64>| {
                let ms = |secs: i64| (secs + ahead) * 1000;
                let (clock_ms, gone_back_ms, caught_up_ms) = (ms(900), gone_back.map(ms), caught_up.map(ms));
                Some(v1::MemberStatusReply { id, clock_ms, gone_back_ms, caught_up_ms, ..Default::default() })
            };
            let n2 = answer(2, 3600, Some(n2_gone_back), Some(n2_gone_back + 2));
            let answers = [answer(1, 0, Some(100), n1_caught_up), n2, answer(3, 0, None, None)];
            gone_back(&answers, &[1, 2, 3]).is_some_and(|warning| warning.to_string().contains("most voters"))
        };
        assert!(!may_be_undone(Some(102), 300) && !may_be_undone(Some(102), 50));
        assert!(may_be_undone(Some(102), 99) && may_be_undone(Some(102), 105));
        assert!(may_be_undone(Some(400), 300) && may_be_undone(None, 300));
    }

    #[test]
    fn quarantine_counts_messages_without_another_risk() {
        let warning = |damaged, beyond_repair_count| {
            let member = v1::Member { name: "n1".to_owned(), quarantined: 5, ..v1::Member::default() };
            let copies = Some(v1::CopyStatus { damaged, beyond_repair_count, ..v1::CopyStatus::default() });
            let answer = v1::MemberStatusReply { copies, ..v1::MemberStatusReply::default() };
            quarantined(&member, &answer).map(|risk| risk.to_string()).unwrap_or_default()
        };
        assert!(warning(0, 0).starts_with("n1 has 5 messages in quarantine"));
        assert!(warning(0, 0).ends_with("posthousectl queue quarantine list"));
        assert!(warning(1, 2).starts_with("n1 has 2 messages in quarantine"));
        assert_eq!(warning(3, 2), "");
    }
}
