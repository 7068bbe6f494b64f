//! Addresses that many devices seem to share, by the answers of all members.

use std::collections::{BTreeMap, BTreeSet};

use posthouse_core::records::usage::is_shared;
use posthouse_policy::advice::{Warning, WarningKind, command};
use posthouse_policy::state::Member;
use posthouse_proto::v1;

use super::member_status::member_statuses;
use crate::context::Context;

/// Shared addresses that `status` shows; `allowlist lint` has all.
const SHARED_SHOWN: usize = 3;

/// Addresses that many devices seem to share, combined from all members, and the members that did not answer.
pub(crate) async fn shared_addresses(context: &Context) -> (Vec<v1::SharedAddress>, Vec<String>) {
    let members: Vec<Member> = context.view().state.members.values().map(|found| found.value.clone()).collect();
    let answers = member_statuses(context, &members).await;
    let silent = members.into_iter().zip(&answers).filter(|(_, answer)| answer.is_none());
    (merged(&answers), silent.map(|(member, _)| member.name).collect())
}

pub(crate) fn merged(answers: &[Option<v1::MemberStatusReply>]) -> Vec<v1::SharedAddress> {
    let mut found: BTreeMap<&str, v1::SharedAddress> = BTreeMap::new();
    // The devices behind one address are spread over all nodes.
    let mut seen = BTreeMap::<&str, (&v1::SeenAddress, BTreeSet<u64>, BTreeSet<u64>)>::new();
    for one in answers.iter().flatten().flat_map(|answer| &answer.seen_addresses) {
        let (_, names, senders) = seen.entry(&one.address).or_insert_with(|| (one, BTreeSet::new(), BTreeSet::new()));
        names.extend(&one.names);
        senders.extend(&one.senders);
    }
    for (address, (one, names, senders)) in seen {
        if is_shared(names.len(), senders.len()) {
            let count = |all: BTreeSet<u64>| u32::try_from(all.len()).unwrap_or(u32::MAX);
            let shared = v1::SharedAddress {
                address: address.to_owned(),
                connector: one.connector.clone(),
                range: one.range.clone(),
                names: count(names),
                senders: count(senders),
            };
            found.insert(address, shared);
        }
    }
    for told in answers.iter().flatten().flat_map(|answer| &answer.shared_addresses) {
        let known = found.entry(&told.address).or_insert_with(|| told.clone());
        (known.names, known.senders) = (known.names.max(told.names), known.senders.max(told.senders));
    }
    found.into_values().collect()
}

pub(crate) fn shared_warnings(shared: &[v1::SharedAddress]) -> Vec<Warning> {
    let warning =
        |text| Warning::new(WarningKind::SharedAddress, text).remedy("", command!("posthousectl allowlist lint"));
    let of_address = |v1::SharedAddress { address, names, senders, .. }: &v1::SharedAddress| {
        warning(format!("{address} looks like many devices: {names} names in HELO, {senders} senders within a day"))
            .about("address", address)
    };
    let more = shared.len().saturating_sub(SHARED_SHOWN);
    let others = (more > 0).then(|| warning(format!("so do {more} more addresses")));
    shared.iter().take(SHARED_SHOWN).map(of_address).chain(others).collect()
}
