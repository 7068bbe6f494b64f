//! May a whole site fail, and are the copies at the right site? Sites are the label `site` of nodes. None of this is a
//! mail risk, because each message has its two copies.

use std::collections::BTreeMap;

use posthouse_policy::advice::{Warning, WarningKind};
use posthouse_policy::shadow::mends_placement;
use posthouse_policy::state::Member;
use posthouse_proto::v1;
use posthouse_proto::words::{NodeState, SiteVerdict};

use crate::risk_words::listed;
use crate::status::risks::Survey;

/// The verdict on each site, if there are several.
pub(super) fn judge(status: &v1::ClusterStatusReply) -> Vec<v1::Site> {
    let mut sites = BTreeMap::<&str, Vec<String>>::new();
    for member in &status.members {
        sites.entry(site_of(member)).or_default().push(member.name.clone());
    }
    if sites.len() < 2 {
        return Vec::new();
    }
    let site =
        |(name, nodes): (&str, _)| v1::Site { name: name.to_owned(), nodes, verdict: verdict(status, name).into() };
    sites.into_iter().map(site).collect()
}

fn site_of(member: &v1::Member) -> &str {
    member.labels.get(Member::SITE).map_or("", String::as_str)
}

fn verdict(status: &v1::ClusterStatusReply, site: &str) -> SiteVerdict {
    let answering = status.members.iter().filter(|member| member.reachable);
    let (here, others): (Vec<_>, Vec<_>) = answering.partition(|member| site_of(member) == site);
    let votes = others.iter().filter(|member| member.voter && !member.raft_has_stopped).count();
    let is_copied = |member: &&v1::Member| {
        let stays_empty = member.state() == NodeState::Draining && member.queued + member.kept + member.sessions == 0;
        stays_empty || member.single_copies_cause.is_empty() && others.iter().any(|other| other.name == member.shadow)
    };
    if here.is_empty() {
        SiteVerdict::Silent
    } else if votes < status.quorum as usize {
        SiteVerdict::HoldsQuorum
    } else if !others.iter().any(|member| member.ready) {
        SiteVerdict::HoldsService
    } else if !here.iter().all(is_copied) {
        SiteVerdict::HoldsCopies
    } else {
        SiteVerdict::MayFail
    }
}

/// The nodes whose copies are at the wrong site, although the right site has a node for them. A node that has `stopped`
/// cleanly is being restarted, and has a warning of its own.
pub(super) fn misplaced_copies(survey: &Survey<'_>, stopped: &BTreeMap<u64, i64>) -> Vec<Warning> {
    let warning = |(primary, _): (&v1::Member, _)| {
        let mends = |other: &&v1::Member| mends_placement(survey.state, primary.id, other.id);
        let better = survey.status.members.iter().filter(mends).filter(|other| !stopped.contains_key(&other.id));
        let (answering, silent): (Vec<_>, Vec<_>) = better.partition(|other| other.reachable);
        let cause = match (answering.first(), silent.as_slice()) {
            (Some(other), _) => format!("they move to {} within a minute, if it has room for them", other.name),
            (None, []) => return None,
            (None, silent) => {
                let names: Vec<&str> = silent.iter().map(|other| other.name.as_str()).collect();
                format!("there is no answer from {}", listed(&names))
            }
        };
        let summary = format!("the copies of {} are on {}, at the wrong site", primary.name, primary.shadow);
        Some(Warning::new(WarningKind::CopiesMisplaced, summary).because(cause).about("node", &primary.name))
    };
    survey.answered().filter_map(warning).collect()
}

#[cfg(test)]
mod tests {
    use super::SiteVerdict::{HoldsCopies, HoldsQuorum, HoldsService, MayFail, Silent};
    use super::*;

    /// Voters, each as its site, its state and the number of its shadow. A node is active, drained, off, or lacks copies.
    fn verdicts(nodes: &str) -> Vec<SiteVerdict> {
        let member = |(number, words): (u32, &str)| v1::Member {
            name: number.to_string(),
            labels: [(Member::SITE.to_owned(), words[..1].to_owned())].into(),
            state: if &words[1..2] == "d" { NodeState::Draining } else { NodeState::Active }.into(),
            reachable: &words[1..2] != "o",
            ready: "al".contains(&words[1..2]),
            single_copies_cause: if &words[1..2] == "l" { "catching_up" } else { "" }.to_owned(),
            shadow: words[2..].to_owned(),
            voter: true,
            ..Default::default()
        };
        let members: Vec<v1::Member> = (1..).zip(nodes.split(' ')).map(member).collect();
        let quorum = u32::try_from(members.len() / 2 + 1).unwrap_or(0);
        judge(&v1::ClusterStatusReply { members, quorum, ..Default::default() }).iter().map(v1::Site::verdict).collect()
    }

    #[test]
    fn a_site_may_fail_if_the_others_have_everything() {
        for (nodes, expected) in [
            ("Na2 Na3 Na1", &[][..]),
            ("Na3 Na3 Sa1", &[HoldsQuorum, MayFail]),
            ("Na2 Na1 So1", &[HoldsQuorum, Silent]),
            ("Na3 No3 Sa1", &[HoldsQuorum, HoldsQuorum]),
            ("Na3 Na3 Sa1 Sa1", &[HoldsQuorum, HoldsQuorum]),
            ("Na2 Sa1 Wd", &[MayFail, MayFail, MayFail]),
            ("Na2 Sa1 Wo", &[HoldsQuorum, HoldsQuorum, Silent]),
            ("Na2 Sd1 Wd", &[HoldsService, MayFail, MayFail]),
            ("Nl2 Sa Wd", &[HoldsCopies, HoldsCopies, MayFail]),
            ("Na2 Na3 Sa1 Sa1 Wd", &[HoldsCopies, MayFail, MayFail]),
        ] {
            assert_eq!(verdicts(nodes), expected, "{nodes}");
        }
    }
}
