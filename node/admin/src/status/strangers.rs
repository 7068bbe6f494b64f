//! Other nodes that run at the address of a member: a node of another cluster, or the member's name on another disk. Their
//! certificates are not verified, so they only choose the words of `status`.

use std::cmp::Ordering;

use posthouse_policy::advice::{Warning, WarningKind, command};
use posthouse_proto::v1;

use super::names::has_no_address;
use super::risks::Survey;
use crate::messages::quorum_wait::{deliver_alone, deliver_copies, recover};
use crate::peers::strangers::Stranger;
use crate::risk_words::{mail_risk, start_node};

/// Adds the cause to the warning that the member `name` does not answer. Without a quorum, the state here may be the one
/// that is out of date.
pub(crate) fn explain(warning: Warning, name: &str, stranger: Option<&Stranger>, has_quorum: bool) -> Warning {
    let cause = match stranger {
        None => {
            let warning =
                warning.remedy(format!("to see why, on {name}"), command!("sudo systemctl status posthouse-node"));
            return if has_quorum { with_replacement(warning, name) } else { warning };
        }
        Some(Stranger::OtherCluster(_)) => return warning.because("a node of another cluster answers there"),
        Some(Stranger::OtherDisk) if has_quorum => format!("a disk of {name} that was replaced runs there"),
        Some(Stranger::OtherDisk) => format!("{name} runs there with another disk than this node has on record"),
    };
    warning.because(cause).remedy(format!("on {name}"), command!("sudo posthousectl status"))
}

/// Adds the commands that replace the node `name`. They need a quorum.
fn with_replacement(warning: Warning, name: &str) -> Warning {
    warning
        .remedy("if its machine is lost for good", command!("posthousectl cluster join-token create"))
        .remedy("then, on a new machine", command!("sudo posthouse setup --join --replaces", name))
}

pub(super) fn risks(survey: &Survey<'_>) -> Vec<Warning> {
    Vec::from_iter(other_cluster(survey.status))
}

fn other_cluster(status: &v1::ClusterStatusReply) -> Option<Warning> {
    let mut found: Vec<&v1::Member> = status.members.iter().filter(|one| !one.other_cluster_id.is_empty()).collect();
    found.sort_by_key(|one| &one.name);
    let formed = |age| {
        format!(
            "that cluster is {age} than this one, and has its own messages. Nodes that all start without their data \
             directories form a new cluster"
        )
    };
    // An id begins with the time at which its cluster was created (RFC 9562 §5.7).
    let cause = match found.first()?.other_cluster_id.cmp(&status.cluster_id) {
        Ordering::Greater => formed("newer"),
        Ordering::Less => formed("older"),
        Ordering::Equal => "recover or restore has run twice, and each cluster has its own messages".to_owned(),
    };
    let addresses: Vec<String> = found.iter().map(|one| format!("{} ({})", one.address, one.name)).collect();
    let summary = format!("a node of another cluster answers at {}", addresses.join(" and "));
    let risk = mail_risk(WarningKind::OtherCluster, summary, cause)
        .remedy("to see the messages of each cluster, on one of its nodes", command!("sudo posthousectl queue list"))
        .remedy(
            "to bring them into the cluster that stays, on each node of the other cluster, before you change its data directory",
            command!("sudo posthousectl node leave --force"),
        )
        .remedy("when these nodes have joined, release what waits in", command!("posthousectl queue quarantine list"));
    Some(risk)
}

/// Removes the remedies that take a stranger, or a member whose name is not found, for a node that is off. Beside nodes
/// that run, the ways out of a lost quorum would keep two clusters going.
pub(super) fn correct_remedies(members: &[v1::Member], risks: &mut [Warning]) {
    let is_of_other_cluster = |member: &v1::Member| !member.other_cluster_id.is_empty();
    let silent: Vec<&v1::Member> = members.iter().filter(|member| !member.reachable).collect();
    let mut wrong = Vec::new();
    if !silent.is_empty() && silent.iter().all(|member| has_no_address(&member.address)) {
        wrong.extend([start_node(), deliver_alone(), deliver_copies(), recover()]);
    }
    if !silent.is_empty() && silent.iter().all(|member| is_of_other_cluster(member) || member.has_other_disk) {
        wrong.push(start_node());
    }
    if members.iter().any(is_of_other_cluster) {
        wrong.extend([deliver_alone(), deliver_copies(), recover()]);
    }
    for risk in risks {
        risk.remedies.retain(|remedy| remedy.command.as_ref().is_none_or(|command| !wrong.contains(command)));
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// A member for each letter: it answers, is silent, or has another cluster or another disk at its address.
    fn members(letters: &str) -> Vec<v1::Member> {
        let member = |letter: char| v1::Member {
            name: letter.to_string(),
            address: "10.0.0.2:7180".to_owned(),
            reachable: letter == 'a',
            other_cluster_id: if letter == 'c' { "0199" } else { "" }.to_owned(),
            has_other_disk: letter == 'd',
            ..v1::Member::default()
        };
        letters.chars().map(member).collect()
    }

    #[test]
    fn a_node_that_runs_is_not_to_be_started() {
        let left = |letters: &str| {
            let risk = mail_risk(WarningKind::NoQuorum, "no quorum", "");
            let mut risks =
                [risk.remedy("start", start_node()).remedy("alone", deliver_alone()).remedy("recover", recover())];
            correct_remedies(&members(letters), &mut risks);
            risks[0].remedies.iter().map(|remedy| remedy.condition.as_str()).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(left("aaa"), "start alone recover");
        assert_eq!(left("ass"), "start alone recover");
        assert_eq!(left("add"), "alone recover");
        assert_eq!(left("acs"), "start");
        assert_eq!(left("acc"), "");
    }

    #[test]
    fn the_other_cluster_is_named_with_its_age() {
        let risk = |letters: &str, id: &str| {
            let (members, cluster_id) = (members(letters), id.to_owned());
            other_cluster(&v1::ClusterStatusReply { members, cluster_id, ..Default::default() })
        };
        assert_eq!(risk("asd", "0198"), None);
        assert!(risk("aac", "0198").unwrap().text().contains("at 10.0.0.2:7180 (c): that cluster is newer"));
        assert!(risk("aac", "019a").unwrap().text().contains("that cluster is older"));
        assert!(risk("aac", "0199").unwrap().text().contains("recover or restore has run twice"));
        let mut members = members("cc");
        members[0].name = "z".to_owned();
        let risk = other_cluster(&v1::ClusterStatusReply { members, ..Default::default() }).unwrap();
        assert!(risk.text().contains("(c) and 10.0.0.2:7180 (z)"), "{}", risk.text());
    }
}
