//! Mail risks of a lost quorum, and the three ways out of it.

use posthouse_policy::state::OnQuorumLoss;
use posthouse_proto::v1;

use super::risks::{MailRisk, RiskKind, START_NODE, Survey, count, wait};
use crate::context::Context;

pub(super) fn risks(survey: &Survey<'_>) -> Vec<MailRisk> {
    let silent = survey.absent_voters().map(|member| member.name.as_str()).collect::<Vec<_>>().join(" and ");
    let mut risks = Vec::new();
    for (member, answer) in survey.answered().filter(|(member, _)| !survey.has_disk_fault(member)) {
        let messages = answer.copies.as_ref().map_or(0, |copies| copies.awaiting_quorum);
        if messages == 0 {
            continue;
        }
        let risk = waiting(&member.name, messages);
        // Beside a quorum that works, the other ways would deliver messages twice or split the cluster.
        risks.push(match survey.has_quorum() {
            true => risk.remedy("check its contact with the leader", "posthousectl cluster status"),
            false => with_all_ways(risk, &member.name, &silent),
        });
    }
    let (kind, mail) = match survey.state.settings.on_quorum_loss {
        OnQuorumLoss::Relay => (RiskKind::NoQuorum, "new messages get no second copy"),
        OnQuorumLoss::AuthenticatedOnly => {
            (RiskKind::QuorumRequired, "mail is accepted only after a login (on_quorum_loss)")
        }
        OnQuorumLoss::Refuse => (RiskKind::QuorumRequired, "mail is refused (on_quorum_loss)"),
    };
    let (alive, v1::ClusterStatusReply { voters, quorum, .. }) = (survey.answering_voters(), survey.status);
    if !survey.has_quorum() {
        let cause = format!("{alive} of {voters} voters answer, {quorum} are needed; {mail}");
        risks.push(with_recovery(MailRisk::new(kind, "no quorum", cause).remedy(format!("on {silent}"), START_NODE)));
    } else if !has_leader(&survey.answered().map(|(_, answer)| answer).collect::<Vec<_>>()) {
        let cause = format!("{alive} of {voters} voters answer, but no leader reaches {quorum} of them; {mail}");
        let risk = MailRisk::new(kind, "no quorum", cause);
        risks.push(risk.remedy("look for a disk that hangs or a link that is cut", "posthousectl node list"));
    }
    risks
}

/// Whether some member has a leader that does not itself say that it has lost its quorum. A voter whose disk hangs still
/// answers.
fn has_leader(answers: &[&v1::MemberStatusReply]) -> bool {
    let is_led = |answer: &v1::MemberStatusReply| !answer.leader_address.is_empty();
    let has_lost_quorum = |id| answers.iter().any(|answer| Some(answer.id) == id && !is_led(answer));
    answers.iter().any(|answer| is_led(answer) && !has_lost_quorum(answer.leader))
}

/// The risk of this node, if it has messages that wait for the quorum.
pub(crate) fn own_risk(context: &Context) -> Option<v1::MailRisk> {
    let (name, messages) = (&context.node_name, (context.local_facts)().copies.awaiting_quorum);
    let raft = context.raft.status();
    (messages > 0).then(|| match raft.hangs || raft.failed.is_some() {
        true => with_check(waiting(name, messages)).into(),
        false => with_all_ways(waiting(name, messages), name, "the nodes that are down").into(),
    })
}

/// The [`own_risk`] of another node, which cannot see that this node has a quorum.
pub(crate) fn relayed_risk(context: &Context, risk: v1::MailRisk) -> v1::MailRisk {
    match context.raft.status().has_quorum_recently {
        true => with_check(waiting(&risk.node, risk.messages)).into(),
        false => risk,
    }
}

fn with_check(risk: MailRisk) -> MailRisk {
    risk.remedy("check its disk and its contact with the leader", "posthousectl status")
}

fn waiting(name: &str, messages: u64) -> MailRisk {
    let summary = format!("{} of {name} {} for the quorum", count(messages), wait(messages));
    let cause = "a node that has the copies may be delivering them";
    MailRisk::new(RiskKind::WaitsForQuorum, summary, cause).on_node(name).messages(messages)
}

fn with_all_ways(risk: MailRisk, name: &str, silent: &str) -> MailRisk {
    let alone = format!("if the other nodes are off for a while, on {name}");
    with_recovery(risk.remedy(format!("on {silent}"), START_NODE).remedy(alone, "sudo posthousectl node deliver-alone"))
}

fn with_recovery(risk: MailRisk) -> MailRisk {
    risk.remedy("if they are lost for good, stop a survivor and run there", "sudo posthouse recover")
}

#[cfg(test)]
mod tests {
    use super::*;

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
