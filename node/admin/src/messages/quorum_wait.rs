//! The risk of messages that wait for the quorum, and its remedies.

use posthouse_client::advice::risk_out;
use posthouse_policy::advice::{CommandLine, Warning, WarningKind, command};
use posthouse_proto::v1;

use crate::context::Context;
use crate::risk_words::{count, mail_risk, start_node, wait};

/// The risk of this node, if it has messages that wait for the quorum.
pub(crate) async fn own_risk(context: &Context) -> Option<v1::MailRisk> {
    let (name, messages) = (&context.node_name, (context.local_facts)().copies.awaiting_quorum);
    if messages == 0 {
        return None;
    }
    let (raft, risk) = (context.raft.status(), waiting(name, messages));
    let risk = if raft.hangs || raft.failed.is_some() {
        with_check(risk)
    } else if raft.is_removed || crate::peers::strangers::exist(context).await {
        risk.remedy("for the cause", command!("posthousectl status"))
    } else {
        with_all_ways(risk, name, "the nodes that are down")
    };
    Some(risk_out(&risk))
}

/// The [`own_risk`] of another node, which cannot see that this node has a quorum.
pub(crate) fn relayed_risk(context: &Context, risk: v1::MailRisk) -> v1::MailRisk {
    match context.raft.status().has_quorum_recently {
        true => risk_out(&with_check(waiting(&risk.node, risk.messages))),
        false => risk,
    }
}

pub(crate) fn with_check(risk: Warning) -> Warning {
    risk.remedy("check its disk and its contact with the leader", command!("posthousectl status"))
}

pub(crate) fn waiting(name: &str, messages: u64) -> Warning {
    let summary = format!("{} of {name} {} for the quorum", count(messages), wait(messages));
    let cause = "a node that has the copies may be delivering them";
    mail_risk(WarningKind::WaitsForQuorum, summary, cause).about("node", name).messages(messages)
}

pub(crate) fn with_all_ways(risk: Warning, name: &str, silent: &str) -> Warning {
    let alone = format!("if the other nodes are off for a while, on {name}");
    with_recovery(risk.remedy(format!("on {silent}"), start_node()).remedy(alone, deliver_alone()))
}

pub(crate) fn with_recovery(risk: Warning) -> Warning {
    risk.remedy("if they are lost for good, stop a survivor and run there", recover())
}

pub(crate) fn deliver_alone() -> CommandLine {
    command!("sudo posthousectl node deliver-alone")
}

pub(crate) fn deliver_copies() -> CommandLine {
    command!("sudo posthousectl node deliver-alone --with-copies")
}

pub(crate) fn recover() -> CommandLine {
    command!("sudo posthouse recover")
}
