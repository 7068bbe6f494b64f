//! The last check of the merged connectors: an address may relay only if it could on one of the servers. When the range
//! that kept it from relaying is not used, a wider one that relays would get it.

use std::collections::BTreeSet;
use std::net::IpAddr;

use posthouse_policy::connector::RemoteIpRange;
use serde_json::Value;

use super::findings::Findings;
use super::versions::{Connector, Relay, Version, neighbour, ports, without};
use crate::configuration::imported::Keys;

/// Takes such addresses out of the connectors that relay, and names them. Returns whether there were any: then a wider
/// range may have them now.
pub(super) fn withdraw(versions: &[Version], connectors: &mut [Connector], findings: &mut Findings) -> bool {
    let relaying = connectors.iter().filter(|connector| Relay::of(&connector.keys) == Relay::External);
    let all_ports: BTreeSet<String> = relaying.flat_map(|connector| ports(&connector.keys)).collect();
    let mut is_changed = false;
    for port in all_ports {
        for (index, range, part) in new_rights(versions, connectors, &port) {
            let Some(connector) = connectors.get_mut(index) else { continue };
            // An earlier part may have been cut out of the same range.
            let around =
                connector.ranges.keys().find(|piece| piece.is_within(&range) && part.is_within(piece)).copied();
            let Some((around, having)) = around.and_then(|around| connector.ranges.remove_entry(&around)) else {
                continue;
            };
            findings.lose(&connector.name, format!("range {part}"), "it may relay on none of the servers");
            is_changed = true;
            // A piece that equals a narrower range stays with that connector: the cluster refuses equal ranges.
            let own_ports = ports(&connector.keys);
            let mut pieces = without(&around, &part);
            pieces.retain(|piece| {
                let has =
                    |other: &Connector| other.ranges.contains_key(piece) && !ports(&other.keys).is_disjoint(&own_ports);
                !connectors.iter().any(has)
            });
            if let Some(connector) = connectors.get_mut(index) {
                connector.ranges.extend(pieces.into_iter().map(|piece| (piece, having.clone())));
            }
        }
    }
    is_changed
}

/// The parts of ranges that relay here and on no server, each with the connector and the range around it.
fn new_rights(
    versions: &[Version],
    connectors: &[Connector],
    port: &str,
) -> Vec<(usize, RemoteIpRange, RemoteIpRange)> {
    let is_used = |keys: &Keys| {
        let is_off = keys.iter().any(|(key, value)| key == "enabled" && *value == Value::Bool(false));
        !is_off && ports(keys).contains(port)
    };
    let here = connectors.iter().enumerate().filter(|(_, connector)| is_used(&connector.keys));
    let here: Vec<_> =
        here.flat_map(|(index, connector)| connector.ranges.keys().map(move |range| (*range, index))).collect();
    let servers: BTreeSet<&str> = versions.iter().map(|version| version.server.as_str()).collect();
    let of_server = |server: &str| -> Vec<(RemoteIpRange, bool)> {
        let own = versions.iter().filter(|version| version.server == server && is_used(&version.keys));
        own.flat_map(|version| {
            let relays = Relay::of(&version.keys) == Relay::External;
            version.ranges.iter().map(move |range| (*range, relays))
        })
        .collect()
    };
    let there: Vec<Vec<(RemoteIpRange, bool)>> = servers.into_iter().map(of_server).collect();
    // Between two of these addresses nothing changes.
    let ranges = here.iter().map(|(range, _)| range).chain(there.iter().flatten().map(|(range, _)| range));
    let borders: BTreeSet<IpAddr> =
        ranges.flat_map(|range| [Some(range.first()), neighbour(range.last(), true)]).flatten().collect();
    let mut here = Ascent::new(here);
    let mut there: Vec<Ascent<bool>> = there.into_iter().map(Ascent::new).collect();
    let mut found = Vec::new();
    let mut borders = borders.into_iter().peekable();
    while let Some(first) = borders.next() {
        // Every server is asked, because each goes on from the last address.
        let could = there.iter_mut().filter_map(|server| server.narrowest(first)).filter(|(_, relays)| *relays).count();
        let Some((range, index)) = here.narrowest(first) else { continue };
        let relays = connectors.get(index).is_some_and(|connector| Relay::of(&connector.keys) == Relay::External);
        if relays && could == 0 {
            let next = borders.peek().filter(|next| range.contains(**next));
            let last = next.and_then(|next| neighbour(*next, false)).unwrap_or_else(|| range.last());
            found.extend(RemoteIpRange::from_ends(first, last).map(|part| (index, range, part)));
        }
    }
    found
}

/// Finds the narrowest range of ever higher addresses.
struct Ascent<T> {
    /// The ranges that begin later, the next one at the end.
    later: Vec<(RemoteIpRange, T)>,
    around: Vec<(RemoteIpRange, T)>,
}

impl<T: Copy> Ascent<T> {
    fn new(mut ranges: Vec<(RemoteIpRange, T)>) -> Self {
        ranges.sort_by_key(|(range, _)| std::cmp::Reverse(range.first()));
        Self { later: ranges, around: Vec::new() }
    }

    fn narrowest(&mut self, address: IpAddr) -> Option<(RemoteIpRange, T)> {
        while let Some(next) = self.later.pop_if(|(range, _)| range.first() <= address) {
            self.around.push(next);
        }
        self.around.retain(|(range, _)| range.contains(address));
        self.around.iter().min_by_key(|(range, _)| range.size()).copied()
    }
}
