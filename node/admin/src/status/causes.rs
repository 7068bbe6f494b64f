//! Collects the mail risks that are known by their cause.

use posthouse_policy::advice::Warning;

use super::risks::Survey;
use super::{clocks, copies, large_clients, machines, pickup, quorum, strangers};

/// The risks whose causes the answers of the members show, with the risks that were `found` otherwise.
pub(crate) fn of_known_causes(survey: &Survey<'_>, mut found: Vec<Warning>) -> Vec<Warning> {
    for find in [strangers::risks, quorum::risks, machines::risks, clocks::risks, pickup::risks, large_clients::risks] {
        found.extend(find(survey));
    }
    let of_copies = copies::risks(survey, &found);
    found.extend(of_copies);
    strangers::correct_remedies(&survey.status.members, &mut found);
    found
}
