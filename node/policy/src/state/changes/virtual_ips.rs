//! The virtual IPs that the machines serve. Only [`VirtualIpChange`] changes that list. The setting `virtual_addresses`
//! moves no address, because files and playbooks set it without knowing of later changes.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::connectors::{machine_addresses, pass_virtual_addresses};
use crate::state::apply::{Done, one};
use crate::state::refusals::{invalid, not_found};
use crate::state::settings::check_revision;
use crate::state::{AuditEvent, ClusterState, Command, ObjectKey, Refusal, Settings};

/// Each front checks all virtual IPs twice a second.
pub const VIRTUAL_IPS_MAX: usize = 16;

/// A virtual IP with its place in VRRP.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VirtualIp {
    pub address: IpAddr,
    /// For an address that lies in no network of the machines, and that a router sends to them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefix_length: Option<u8>,
    /// The id of its VRRP group. All members of a group must advertise the same addresses, so each address gets a group of
    /// its own. Only the addresses that keepalived had before the first list share a group. In a change, 0 asks for any id.
    pub router_id: u8,
}

/// Adds and removes virtual IPs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VirtualIpChange {
    /// What keepalived runs with. A cluster without a list begins with these addresses.
    pub running: Vec<VirtualIp>,
    pub add: Vec<VirtualIp>,
    pub remove: Vec<IpAddr>,
}

/// A text that is no IP address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected an IP address of your network, such as 10.20.0.25")]
pub struct InvalidVirtualIp;

impl VirtualIp {
    /// The last byte of the address, which 0 cannot be.
    #[must_use]
    pub fn default_router_id(address: IpAddr) -> u8 {
        let last = match address {
            IpAddr::V4(address) => address.octets()[3],
            IpAddr::V6(address) => address.octets()[15],
        };
        if last == 0 { u8::MAX } else { last }
    }
}

/// Reads `IP` or `IP/LEN`. The id is left to the cluster.
impl FromStr for VirtualIp {
    type Err = InvalidVirtualIp;

    fn from_str(text: &str) -> Result<Self, InvalidVirtualIp> {
        let (address, length) = text.split_once('/').map_or((text, None), |(address, length)| (address, Some(length)));
        let address: IpAddr = address.parse().map_err(|_| InvalidVirtualIp)?;
        let prefix_length = length.map(str::parse::<u8>).transpose().map_err(|_| InvalidVirtualIp)?;
        let length_max = if address.is_ipv4() { 32 } else { 128 };
        if prefix_length.is_some_and(|length| length == 0 || length > length_max) {
            return Err(InvalidVirtualIp);
        }
        Ok(Self { address, prefix_length, router_id: 0 })
    }
}

/// `IP` or `IP/LEN`.
impl fmt::Display for VirtualIp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.prefix_length {
            Some(length) => write!(f, "{}/{length}", self.address),
            None => write!(f, "{}", self.address),
        }
    }
}

impl Settings {
    /// The addresses that the machines serve, and those that are only named in `virtual_addresses`.
    #[must_use]
    pub fn virtual_ips(&self) -> Vec<IpAddr> {
        let mut all: Vec<IpAddr> = self.served_addresses.iter().flatten().map(|served| served.address).collect();
        for address in &self.virtual_addresses {
            if !all.contains(address) {
                all.push(*address);
            }
        }
        all
    }
}

pub(in crate::state) fn change(
    state: &mut ClusterState,
    command: &Command,
    revision: u64,
    change: &VirtualIpChange,
) -> Result<Done, Refusal> {
    check_revision(state, command)?;
    let mut settings = Settings::clone(&state.settings);
    let before = settings.served_addresses.get_or_insert_with(|| change.running.clone()).clone();
    let known = settings.virtual_ips();
    if let Some(unknown) = change.remove.iter().find(|address| !known.contains(address)) {
        return Err(not_found("PH-VIP-001", "virtual IP", &unknown.to_string(), "vip list"));
    }

    let mut served = before;
    served.retain(|old| !change.remove.contains(&old.address));
    let mut added = Vec::new();
    for new in &change.add {
        if served.iter().all(|old| old.address != new.address) {
            check_address(state, new.address)?;
            served.push(VirtualIp { router_id: free_router_id(new, &served), ..*new });
            added.push(new.address);
        }
    }
    settings.served_addresses = Some(served);
    settings.virtual_addresses.retain(|address| !change.remove.contains(address));
    settings.virtual_addresses = settings.virtual_ips();
    if settings.virtual_addresses.len() > VIRTUAL_IPS_MAX {
        let cause = format!("a cluster has at most {VIRTUAL_IPS_MAX}");
        return Err(invalid("PH-VIP-002", "there are too many virtual IPs".to_owned(), cause, "posthousectl vip list"));
    }
    let is_same = added.is_empty() && change.remove.is_empty() && state.settings.served_addresses.is_some();
    if is_same {
        return Ok(Done::default());
    }

    let warnings = pass_virtual_addresses(state, command, &known, &added)?;
    settings.revision = revision;
    state.settings = Arc::new(settings);
    let what = AuditEvent::VirtualIps { added, removed: change.remove.clone() }.to_string();
    Ok(Done { warnings, ..one(ObjectKey::Settings, what) })
}

fn check_address(state: &ClusterState, address: IpAddr) -> Result<(), Refusal> {
    if !machine_addresses(state).contains(&address) {
        return Ok(());
    }
    let cause = "it is the address of a machine of the cluster".to_owned();
    Err(invalid("PH-VIP-002", format!("{address} cannot be a virtual IP"), cause, "choose a free address"))
}

/// The wanted id, or the next id that no group has.
fn free_router_id(new: &VirtualIp, served: &[VirtualIp]) -> u8 {
    let wanted = if new.router_id == 0 { VirtualIp::default_router_id(new.address) } else { new.router_id };
    let mut ids = (wanted..=u8::MAX).chain(1..wanted);
    ids.find(|id| served.iter().all(|old| old.router_id != *id)).unwrap_or(wanted)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::state::tests::{init, refusal, run, through_a_snapshot};
    use crate::state::{Change, Outcome};

    fn changed(running: &[VirtualIp], add: &[&str], remove: &[&str]) -> Change {
        Change::ChangeVirtualIps(VirtualIpChange {
            running: running.to_vec(),
            add: add.iter().map(|text| text.parse().unwrap()).collect(),
            remove: remove.iter().map(|text| text.parse().unwrap()).collect(),
        })
    }

    fn served(state: &ClusterState) -> Vec<String> {
        let all = state.settings.served_addresses.iter().flatten();
        all.map(|served| format!("{served} {}", served.router_id)).collect()
    }

    fn cluster() -> ClusterState {
        let mut state = ClusterState::default();
        run(&mut state, 1, init());
        state
    }

    #[test]
    fn the_first_list_keeps_what_keepalived_runs_with() {
        let mut state = cluster();
        let running = ["10.20.0.25", "10.20.0.26"].map(|text| VirtualIp { router_id: 40, ..text.parse().unwrap() });
        run(&mut state, 2, changed(&running, &["10.20.0.40", "10.20.0.25", "10.99.0.0/16"], &[]));
        let expected = ["10.20.0.25 40", "10.20.0.26 40", "10.20.0.40 41", "10.99.0.0/16 255"];
        assert_eq!(served(&through_a_snapshot(&state)), expected);

        run(&mut state, 3, changed(&[], &[], &["10.20.0.26"]));
        let again = run(&mut state, 4, changed(&running, &["10.20.0.25"], &[]));
        assert!(matches!(again, Outcome::Applied { changed: false, .. }), "{again:?}");
        assert_eq!(served(&state).len(), 3);
        assert_eq!(refusal(run(&mut state, 5, changed(&[], &[], &["10.20.0.26"]))).code, "PH-VIP-001");
    }

    #[test]
    fn settings_undo_and_rollback_move_no_address() {
        let mut state = cluster();
        let set =
            |key: &str, value: &str| Change::SetSettings { values: vec![(key.to_owned(), Some(value.to_owned()))] };
        run(&mut state, 2, changed(&[], &["10.20.0.25", "10.20.0.26"], &[]));
        run(&mut state, 3, changed(&[], &["10.20.0.40"], &["10.20.0.26"]));
        let expected = served(&state);
        assert_eq!(refusal(run(&mut state, 4, Change::Undo { revision: 3 })).code, "PH-HIST-003");

        run(&mut state, 5, set("virtual_addresses", "10.20.0.25"));
        run(&mut state, 6, set("keep_sent_hours", "5"));
        run(&mut state, 7, Change::Rollback { to: 2, object: None });
        assert_eq!((served(&state), state.settings.keep_sent_hours), (expected, 0));
        assert_eq!(
            state.settings.virtual_ips(),
            ["10.20.0.25", "10.20.0.40"].map(|text| text.parse::<IpAddr>().unwrap())
        );
    }

    #[test]
    fn the_list_is_bounded() {
        let addresses: Vec<String> = (100..=116).map(|last| format!("10.20.0.{last}")).collect();
        let addresses: Vec<&str> = addresses.iter().map(String::as_str).collect();
        assert_eq!(refusal(run(&mut cluster(), 2, changed(&[], &addresses, &[]))).code, "PH-VIP-002");
    }

    #[test]
    fn only_addresses_are_read() {
        for text in ["", "smtp", "10.20.0.25/33", "10.20.0.25/0", "10.20.0.25/", "10.20.0.25/24 dev lo"] {
            assert_eq!(text.parse::<VirtualIp>(), Err(InvalidVirtualIp), "{text}");
        }
    }
}
