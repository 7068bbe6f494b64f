//! Finds addresses that a new, narrower range takes from another connector. They get only the rights of the new
//! connector, which its author often takes for an addition.

use std::collections::BTreeMap;

use super::relay_gains::{Listening, NEIGHBOURS};
use crate::advice::{Warning, command};
use crate::connector::{Principal, ReceiveConnector, RemoteIpRange, Right, Rights, effective_rights};
use crate::state::ClusterState;

/// A warning for each connector that loses some of `added` to `connector`. `before` is the state without them. If they
/// keep their rights, only the author of a new connector is told, and not about a connector for all addresses.
pub(in crate::state) fn warn_of_lost_rights(
    before: &ClusterState,
    connector: &ReceiveConnector,
    added: &[RemoteIpRange],
    now_ms: i64,
) -> Vec<Warning> {
    let mut left: BTreeMap<&str, (&ReceiveConnector, Vec<RemoteIpRange>)> = BTreeMap::new();
    for binding in connector.bindings.iter().filter(|_| connector.enabled) {
        let listening = Listening::on(before, *binding);
        for range in added.iter().filter(|range| range.is_v4() == binding.addr.is_ipv4()).take(NEIGHBOURS) {
            let Some((other, _)) = listening.winner(range, now_ms).filter(|(other, _)| other.name != connector.name)
            else {
                continue;
            };
            let (_, ranges) = left.entry(&other.name).or_insert((other, Vec::new()));
            if !ranges.contains(range) {
                ranges.push(*range);
            }
        }
    }
    let is_new = !before.connectors.contains_key(&connector.name);
    let everything = [RemoteIpRange::all_v4(), RemoteIpRange::all_v6()];
    let warning = |(other, ranges): (&ReceiveConnector, Vec<RemoteIpRange>)| {
        let first = ranges.first()?;
        let who = if ranges.len() == 1 { format!("{first} leaves") } else { format!("{first} and more ranges leave") };
        let leaves = format!("{who} connector \"{}\"", other.name);
        let (lost, limited) = (lost(other, connector), limited_to(before, &other.name, &connector.name));
        let is_for_all = before.ranges_of(&other.name).take(2).any(|entry| everything.contains(&entry.range));
        if lost.is_empty() {
            return (!limited.is_empty() || is_new && !is_for_all)
                .then(|| format!("{leaves}, with no loss of rights{limited}"));
        }
        let keep = if is_new {
            format!("; if that is not meant, begin with a copy of that connector ({})", command!("--like", other.name))
        } else {
            String::new()
        };
        Some(format!("{leaves}, with the loss of these rights: {}{keep}{limited}", lost.join(", ")))
    };
    left.into_values().filter_map(warning).map(Warning::remark).collect()
}

/// What clients may do on `old` and not on `new`.
fn lost(old: &ReceiveConnector, new: &ReceiveConnector) -> Vec<String> {
    let mut lost = Vec::new();
    for (principal, how) in [(Principal::Anonymous, "without a login"), (Principal::Authenticated, "with a login")] {
        let rights = |connector: &ReceiveConnector| {
            let rights = effective_rights(connector, principal);
            let can_be = principal == Principal::Anonymous || connector.offers_auth(true);
            if can_be && rights.contains(Right::Submit) { rights } else { Rights::NONE }
        };
        let (had, has) = (rights(old), rights(new));
        lost.extend(had.iter().filter(|right| !has.contains(*right)).filter_map(|right| match right {
            Right::Submit => Some(format!("to send {how}")),
            Right::AcceptAnyRecipient => Some(format!("to relay {how}")),
            _ if has.is_empty() => None,
            right => Some(format!("{right} {how}")),
        }));
    }
    lost
}

/// The end of a warning that names a credential or route which is for `old` and not for `new`.
fn limited_to(state: &ClusterState, old: &str, new: &str) -> String {
    let is_limited = |names: &[String]| names.iter().any(|name| name == old) && !names.iter().any(|name| name == new);
    let credential = state.credentials.values().find(|found| is_limited(&found.value.connectors));
    let route = state.routes.values().find(|found| is_limited(&found.value.connectors));
    let credential =
        credential.map(|found| format!("; credential \"{}\" is limited to that connector", found.value.user));
    let route = route.map(|found| format!("; route \"{}\" is limited to that connector", found.value.name));
    credential.into_iter().chain(route).collect()
}

#[cfg(test)]
mod tests {
    use crate::connector::PermissionGroup;
    use crate::state::tests::{apply_all, init, put, run};
    use crate::state::{Change, ClusterState, Outcome};

    #[test]
    fn a_narrower_range_names_the_connector_that_it_leaves_and_the_rights() {
        let connector = |name: &str, range: &str, groups: &[PermissionGroup]| {
            let Change::PutConnector { mut connector, ranges, .. } = put(name, true, &[range]) else { unreachable!() };
            (connector.permission_groups, connector.rights) = (groups.iter().copied().collect(), [].into());
            Change::PutConnector { create: true, connector, ranges }
        };
        let mut state = ClusterState::default();
        apply_all(&mut state, &[init(), connector("printers", "10.20.31.0/24", &[PermissionGroup::AnonymousUsers])], 1);
        let mut warnings = |change| match run(&mut state, 3, change) {
            Outcome::Applied { warnings, .. } => warnings,
            Outcome::Refused(refused) => panic!("{refused:?}"),
        };
        assert_eq!(
            warnings(connector("old", "10.20.31.43", &[])),
            [
                "10.20.31.43 leaves connector \"printers\", with the loss of these rights: to send without a login; if that is not meant, begin with a copy of that connector (--like printers)"
            ]
        );
        assert_eq!(
            warnings(connector("same", "10.20.31.44", &[PermissionGroup::AnonymousUsers])),
            ["10.20.31.44 leaves connector \"printers\", with no loss of rights"]
        );
        assert!(warnings(connector("other", "10.20.32.44", &[PermissionGroup::AnonymousUsers])).is_empty());
    }
}
