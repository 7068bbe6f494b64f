//! Mail risks of a lost quorum, and the three ways out of it.

use posthouse_policy::advice::{Warning, WarningKind, command};
use posthouse_policy::state::OnQuorumLoss;
use posthouse_proto::v1;

use super::risks::Survey;
use crate::messages::quorum_wait::{waiting, with_all_ways, with_recovery};
use crate::risk_words::{mail_risk, start_node};

/// Voters that answer have a leader again within this time.
const ELECTION_MS_MAX: u64 = 10_000;
/// A node that starts beside a quorum is in contact with the leader within this time.
const FINDS_LEADER_SECS: u64 = 15;

pub(super) fn risks(survey: &Survey<'_>) -> Vec<Warning> {
    let answers: Vec<_> = survey.answered().map(|(_, answer)| answer).collect();
    if survey.has_quorum() && is_electing(&answers) {
        // Beside an absent node `status --strict` says no anyway. Otherwise it must not say that all copies are proved.
        let risk = mail_risk(WarningKind::Unproved, "the voters are not settled", "they are electing a leader");
        return Vec::from_iter(survey.status.healthy.then_some(risk));
    }

    let silent = survey.absent_voters().map(|member| member.name.as_str()).collect::<Vec<_>>().join(" and ");
    let mut risks = Vec::new();
    for (member, answer) in survey.answered().filter(|(member, _)| !survey.has_disk_fault(member)) {
        let messages = answer.copies.as_ref().map_or(0, |copies| copies.awaiting_quorum);
        if messages == 0 {
            continue;
        }
        let has_started = |mail: &v1::MailFacts| mail.listens_secs < FINDS_LEADER_SECS;
        if survey.has_quorum() && answer.mail.as_ref().is_some_and(has_started) {
            let summary = format!("{} has just started", member.name);
            let cause = "it does not know yet whether another node has taken its messages over";
            risks.push(mail_risk(WarningKind::Unproved, summary, cause).about("node", &member.name));
            continue;
        }
        let risk = waiting(&member.name, messages);
        // Beside a quorum that works, the other ways would deliver messages twice or split the cluster.
        risks.push(match survey.has_quorum() || survey.absent_voters().all(|member| member.reachable) {
            true => risk.remedy("check its contact with the leader", command!("posthousectl cluster status")),
            false => with_all_ways(risk, &member.name, &silent),
        });
    }
    let (kind, mail) = match survey.state.settings.on_quorum_loss {
        OnQuorumLoss::Relay => (WarningKind::NoQuorum, "new messages get no second copy"),
        OnQuorumLoss::AuthenticatedOnly => {
            (WarningKind::QuorumRequired, "mail is accepted only after a login (on_quorum_loss)")
        }
        OnQuorumLoss::Refuse => (WarningKind::QuorumRequired, "mail is refused (on_quorum_loss)"),
    };
    let (alive, v1::ClusterStatusReply { voters, quorum, .. }) = (survey.answering_voters(), survey.status);
    if !survey.has_quorum() {
        let cause = format!("{alive} of {voters} voters answer, {quorum} are needed; {mail}");
        let risk = mail_risk(kind, "no quorum", cause);
        risks.push(match survey.absent_voters().all(|member| member.reachable) {
            // Their disks have risks of their own, with the remedies.
            true => risk,
            false => with_recovery(risk.remedy(format!("on {silent}"), start_node())),
        });
    } else if let Some(behind) = answers.iter().find(|answer| answer.must_catch_up)
        && !has_leader(&answers)
        && !silent.is_empty()
    {
        let name = &behind.name;
        let cause = format!("{name} has lost changes, and votes only when a leader has brought it up to date; {mail}");
        risks.push(with_recovery(mail_risk(kind, "no quorum", cause).remedy(format!("on {silent}"), start_node())));
    } else if !has_leader(&answers) {
        let cause = format!("{alive} of {voters} voters answer, but no leader reaches {quorum} of them; {mail}");
        let risk = mail_risk(kind, "no quorum", cause);
        risks.push(risk.remedy("look for a disk that hangs or a link that is cut", command!("posthousectl node list")));
    }
    risks
}

fn is_electing(answers: &[&v1::MemberStatusReply]) -> bool {
    !has_leader(answers) && answers.iter().any(|answer| answer.confirmed_ms_ago.is_some_and(|ms| ms < ELECTION_MS_MAX))
}

/// Whether some member has a leader that does not itself say that it has lost its quorum. A voter whose disk hangs still
/// answers.
fn has_leader(answers: &[&v1::MemberStatusReply]) -> bool {
    let is_led = |answer: &v1::MemberStatusReply| !answer.leader_address.is_empty();
    let has_lost_quorum = |id| answers.iter().any(|answer| Some(answer.id) == id && !is_led(answer));
    answers.iter().any(|answer| is_led(answer) && !has_lost_quorum(answer.leader))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_election_is_not_a_lost_quorum() {
        let kinds = |confirmed_ms_ago| {
            let members = vec![v1::Member { voter: true, reachable: true, ..Default::default() }; 2];
            let status = v1::ClusterStatusReply { members, voters: 3, quorum: 2, ..Default::default() };
            let answers = vec![Some(v1::MemberStatusReply { confirmed_ms_ago, ..Default::default() }); 2];
            let found = risks(&Survey { state: &Default::default(), status: &status, answers: &answers });
            found.iter().map(|risk| risk.kind).collect::<Vec<_>>()
        };
        assert_eq!(kinds(Some(3000)), []);
        assert_eq!([kinds(Some(ELECTION_MS_MAX)), kinds(None)], [[WarningKind::NoQuorum]; 2]);
    }

    #[test]
    fn a_leader_counts_unless_it_says_that_it_has_no_quorum() {
        let answer = |id, leader_address: &str| v1::MemberStatusReply {
            id,
            leader: Some(1),
            leader_address: leader_address.to_owned(),
            ..Default::default()
        };
        let (leader, follower, cut_off) = (answer(1, "n1:7000"), answer(2, "n1:7000"), answer(3, ""));
        assert!(has_leader(&[&leader, &follower, &cut_off]));
        assert!(has_leader(&[&follower, &cut_off]));
        assert!(!has_leader(&[&answer(1, ""), &follower]));
        assert!(!has_leader(&[&cut_off]));
    }
}
