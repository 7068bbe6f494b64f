//! Are the copies at the right site? Sites are the label `site` of nodes. None of this is a mail risk, because each
//! message has its two copies.

use std::collections::BTreeMap;

use posthouse_policy::advice::{Warning, WarningKind};
use posthouse_policy::shadow::mends_placement;
use posthouse_proto::v1;

use crate::risk_words::listed;
use crate::status::risks::Survey;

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
