//! Replaces a range of a connector by single addresses in it. No address gains a right by that, unless it falls to a
//! wider range that relays, or its permission is to end later; the open-relay guard decides about both.

use std::net::IpAddr;
use std::sync::Arc;

use super::connectors::{add_ranges, check_total, guard, list, pass_gains};
use crate::advice::command;
use crate::connector::{ReceiveConnector, RemoteIpRange};
use crate::state::apply::{Done, check_revision};
use crate::state::refusals::{denied, missing_from, not_found};
use crate::state::warnings::relay_gains::gains_of;
use crate::state::{
    AllowlistEntry, ClusterState, Command, HISTORY_OBJECTS_PER_CHANGE_MAX, NEVER_MS, ObjectKey, Refusal,
};

const NOT_NARROWED: &str = "PH-ALLOW-012";

pub(in crate::state) fn narrow(
    state: &mut ClusterState,
    command: &Command,
    revision: u64,
    name: &str,
    range: &RemoteIpRange,
    addresses: &[IpAddr],
    expires_at_ms: Option<i64>,
) -> Result<Done, Refusal> {
    let Some(connector) = state.connectors.get(name) else {
        return Err(not_found("PH-CONN-001", "connector", name, "connector list"));
    };
    check_revision(Some(connector), command, "connector", name)?;
    let (connector, before) = (Arc::clone(&connector.value), state.clone());
    let mut entries = state.allowlist.get(name).cloned().unwrap_or_default();
    let Some(wide) = entries.remove(range).map(|found| found.value) else {
        let noun = format!("range of connector \"{name}\"");
        return Err(missing_from(
            "PH-ALLOW-001",
            &noun,
            &range.to_string(),
            &command!("posthousectl allowlist list", name),
        ));
    };
    let singles: Vec<RemoteIpRange> = addresses.iter().copied().map(RemoteIpRange::single).collect();
    check_addresses(state, &connector, range, &singles)?;
    let entry = |single: &RemoteIpRange| AllowlistEntry {
        range: *single,
        expires_at_ms,
        created_by: command.who.clone(),
        created_at_ms: command.at_ms,
        ..wide.clone()
    };
    add_ranges(state, &connector, &mut entries, singles.iter().map(entry), revision)?;
    let is_longer = expires_at_ms.unwrap_or(NEVER_MS) > wide.expires_at_ms.unwrap_or(NEVER_MS);
    let mut warnings = if is_longer { guard(state, command, &connector, &entries)? } else { Vec::new() };
    Arc::make_mut(&mut state.allowlist).insert(name.to_owned(), entries);
    check_total(state)?;
    let gains = pass_gains(state, command, gains_of(&before, state, name, &[*range], command.at_ms), &mut warnings)?;
    let touched = singles.iter().chain([range]).map(|range| ObjectKey::AllowlistEntry(name.to_owned(), *range));
    let what = format!("narrowed {range} of connector {name} to {}", list(singles.iter().copied()));
    Ok(Done { touched: touched.collect(), warnings, gains, what, assigned: None })
}

/// Refuses a change that could not be undone, and an address that the range does not decide about.
fn check_addresses(
    state: &ClusterState,
    connector: &ReceiveConnector,
    range: &RemoteIpRange,
    singles: &[RemoteIpRange],
) -> Result<(), Refusal> {
    let refused =
        |cause: String, fix: String| Err(denied(NOT_NARROWED, format!("{range} was not narrowed"), cause, fix));
    if singles.is_empty() {
        let remove = command!("posthousectl allowlist remove", connector.name, range);
        let fix = format!("choose an earlier --since, or remove the range: {remove}");
        return refused("no address would be left of it".to_owned(), fix);
    }
    if singles.len() >= HISTORY_OBJECTS_PER_CHANGE_MAX {
        let most = HISTORY_OBJECTS_PER_CHANGE_MAX - 1;
        let cause = format!("{} addresses have used it; the history can undo a change of {most}", singles.len());
        return refused(cause, "add parts of the range to the connector, and narrow each part first".to_owned());
    }
    let others = state
        .connectors
        .values()
        .map(|found| &found.value)
        .filter(|other| other.enabled && other.bindings.iter().any(|binding| connector.bindings.contains(binding)));
    let others: Vec<_> = others.filter_map(|other| Some((&other.name, state.allowlist.get(&other.name)?))).collect();
    for single in singles {
        let fix = || command!("posthousectl allowlist find", single).to_string();
        if single == range || !single.is_within(range) {
            return refused(format!("{single} is not a smaller part of it"), fix());
        }
        let mut around =
            others.iter().filter_map(|(other, entries)| Some((other, entries.around(single)?.value.range)));
        if let Some((other, inner)) = around.find(|(_, found)| found != range && found.is_within(range)) {
            return refused(
                format!("{single} would leave connector \"{other}\", whose range {inner} contains it"),
                fix(),
            );
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::net::Ipv4Addr;

    use super::*;
    use crate::state::tests::{apply_all, init, put, relay, run};
    use crate::state::{Change, Outcome};

    #[test]
    fn narrowing_takes_no_address_from_elsewhere() {
        let many = |count: u32| (0..count).map(|host| Ipv4Addr::from_bits(0x0a00_0100 + host).into()).collect();
        let one = |text: &str| vec![text.parse::<IpAddr>().unwrap()];
        for (addresses, cause) in [
            (one("10.0.0.70"), Some("would leave connector \"blocked\"")),
            (one("10.1.0.1"), Some("not a smaller part")),
            (Vec::new(), Some("no address")),
            (many(2000), Some("the history can undo")),
            (many(1999), None),
        ] {
            let mut state = ClusterState::default();
            apply_all(
                &mut state,
                &[init(), relay("wide", &["10.0.0.0/20"]), put("blocked", true, &["10.0.0.64/26"])],
                1,
            );
            let (connector, range) = ("wide".to_owned(), "10.0.0.0/20".parse().unwrap());
            let change = Change::NarrowAllowlistEntry { connector, range, addresses, expires_at_ms: None };
            match (run(&mut state, 9, change), cause) {
                (Outcome::Refused(refusal), Some(cause)) => assert!(refusal.cause.contains(cause), "{refusal:?}"),
                (Outcome::Applied { .. }, None) => assert!(state.undoable(9).is_some()),
                (outcome, cause) => panic!("{outcome:?} instead of {cause:?}"),
            }
        }
    }
}
