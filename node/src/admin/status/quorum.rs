//! Mail risks of a lost quorum, and the three ways out of it.

use posthouse_policy::state::OnQuorumLoss;
use posthouse_proto::v1;

use super::risks::{MailRisk, RiskKind, START_NODE, Survey, count, wait};
use crate::admin::context::Context;

pub(super) fn risks(survey: &Survey<'_>) -> Vec<MailRisk> {
    let silent = survey.absent_voters().map(|member| member.name.as_str()).collect::<Vec<_>>().join(" and ");
    let mut risks = Vec::new();
    for (member, answer) in survey.answered() {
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
    if !survey.has_quorum() {
        let (kind, mail) = match survey.state.settings.on_quorum_loss {
            OnQuorumLoss::Relay => (RiskKind::NoQuorum, "new messages get no second copy"),
            OnQuorumLoss::AuthenticatedOnly => {
                (RiskKind::QuorumRequired, "mail is accepted only after a login (on_quorum_loss)")
            }
            OnQuorumLoss::Refuse => (RiskKind::QuorumRequired, "mail is refused (on_quorum_loss)"),
        };
        let (alive, v1::ClusterStatusReply { voters, quorum, .. }) = (survey.answering_voters(), survey.status);
        let cause = format!("{alive} of {voters} voters answer, {quorum} are needed; {mail}");
        risks.push(with_recovery(MailRisk::new(kind, "no quorum", cause).remedy(format!("on {silent}"), START_NODE)));
    }
    risks
}

/// The risk of this node, if it has messages that wait for the quorum.
pub(in crate::admin) fn own_risk(context: &Context) -> Option<v1::MailRisk> {
    let (name, messages) = (&context.node_name, (context.local_facts)().copies.awaiting_quorum);
    (messages > 0).then(|| with_all_ways(waiting(name, messages), name, "the nodes that are down").into())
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
