//! Decides on which card of this machine a virtual IP lies, and refuses the addresses that root must never take. Setup and
//! the service `posthouse-peers` both ask here.

use std::net::IpAddr;

use ipnet::IpNet;
use posthouse_client::keepalived::{Group, HeldAddress};
use posthouse_policy::advice::command;
use posthouse_policy::state::VirtualIp;
use posthouse_runtime::interfaces::LocalAddress;
use serde_json::Value;

use super::keepalived;
use crate::setup::checks::{self, listed};
use crate::setup::error::{Obstacle, Result};
use crate::setup::{args, system, values};

/// The networks of this machine, and the addresses in them that are known to be taken.
#[derive(Clone, Debug)]
pub(in crate::setup) struct Surroundings {
    /// The machine's address in the cluster.
    pub own: LocalAddress,
    /// Without the virtual IPs that it holds.
    local: Vec<LocalAddress>,
    /// The card that the administrator has named.
    interface: Option<String>,
    gateways: Vec<IpAddr>,
    members: Vec<IpAddr>,
}

/// Why this machine cannot take an address.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(in crate::setup) enum Misfit {
    #[error("it is in none of the networks {0}, and a virtual IP moves only within one network")]
    OtherNetwork(String),
    #[error("it is the first or last address of its network")]
    Edge,
    #[error("it is an address of this machine")]
    Own,
    #[error("it is the address of a gateway")]
    Gateway,
    #[error("it is the address of a machine of the cluster")]
    Member,
    #[error("keepalived cannot use the name of its card, {0:?}")]
    CardName(String),
}

impl Surroundings {
    pub(in crate::setup) async fn read(own: IpAddr, interface: Option<&str>, members: Vec<IpAddr>) -> Result<Self> {
        let held = keepalived::addresses(&keepalived::present()?);
        let mut local = checks::addresses()?;
        // The kernel lists the first address of a network first. A later address may be held by a keepalived whose file is gone.
        let is_running = system::is_active(system::KEEPALIVED_UNIT).await && held.is_empty();
        let mut networks = Vec::new();
        local.retain(|local| {
            let is_later = networks.contains(&local.network.trunc());
            networks.push(local.network.trunc());
            let address = local.network.addr();
            address == own || !(held.contains(&address) || is_running && is_later)
        });
        let own = values::local_address(own)?;
        Ok(Self { own, local, interface: interface.map(str::to_owned), gateways: gateways().await?, members })
    }

    /// The card of the address's network. An address with a prefix length needs no such card.
    pub(in crate::setup) fn place(&self, vip: &VirtualIp) -> std::result::Result<HeldAddress, Misfit> {
        let address = vip.address;
        if self.local.iter().any(|local| local.network.addr() == address) {
            return Err(Misfit::Own);
        }
        if self.gateways.contains(&address) {
            return Err(Misfit::Gateway);
        }
        if self.members.contains(&address) {
            return Err(Misfit::Member);
        }

        let preferred = self.interface.as_ref().unwrap_or(&self.own.interface);
        let (interface, prefix_length) = match (self.card_of(address, preferred), vip.prefix_length) {
            // With another length it would be the first address of a network, and so the source of mail to that network.
            (Some(near), _) => (near.interface.clone(), near.network.prefix_len()),
            (None, Some(length)) => (preferred.clone(), length),
            (None, None) => {
                let networks =
                    self.local.iter().map(|local| format!("{} on {}", local.network.trunc(), local.interface));
                return Err(Misfit::OtherNetwork(listed(&networks.collect::<Vec<_>>())));
            }
        };
        let network = IpNet::new(address, prefix_length).map_err(|_| Misfit::Edge)?;
        if network.max_prefix_len() - prefix_length > 1 && [network.network(), network.broadcast()].contains(&address) {
            return Err(Misfit::Edge);
        }
        if !args::is_interface_name(&interface) {
            return Err(Misfit::CardName(interface));
        }
        Ok(HeldAddress { address, prefix_length, interface })
    }

    /// The groups that this machine takes part in, and why it leaves an address out. It leaves out the whole group of an
    /// address that the others advertise, because with other advertisements it would become a second holder.
    pub(in crate::setup) fn groups(&self, served: &[VirtualIp]) -> (Vec<Group>, Vec<(IpAddr, Misfit)>) {
        let mut groups = Vec::<Group>::new();
        let mut misfits = Vec::new();
        let mut incomplete = Vec::new();
        for vip in served {
            let id = vip.router_id;
            match (self.place(vip), groups.iter_mut().find(|group| group.id == id)) {
                (Ok(held), Some(group)) => group.addresses.push(held),
                (Ok(held), None) => groups.push(Group { id, addresses: vec![held] }),
                (Err(misfit), _) => {
                    misfits.push((vip.address, misfit));
                    incomplete.extend((vip.address.is_ipv4() == self.own.network.addr().is_ipv4()).then_some(id));
                }
            }
        }
        groups.retain(|group| !incomplete.contains(&group.id));
        (groups, misfits)
    }

    /// The reverse of [`Self::groups`].
    pub(in crate::setup) fn served(&self, groups: &[Group]) -> Vec<VirtualIp> {
        let served = |group: &Group, held: &HeldAddress| {
            let is_routed = self.card_of(held.address, &held.interface).is_none();
            VirtualIp {
                address: held.address,
                prefix_length: is_routed.then_some(held.prefix_length),
                router_id: group.id,
            }
        };
        groups.iter().flat_map(|group| group.addresses.iter().map(move |held| served(group, held))).collect()
    }

    fn card_of(&self, address: IpAddr, preferred: &str) -> Option<&LocalAddress> {
        let near = self.local.iter().filter(|local| local.network.contains(&address));
        near.max_by_key(|local| (local.interface == preferred, local.network.prefix_len()))
    }
}

/// The next hops of all routes.
async fn gateways() -> Result<Vec<IpAddr>> {
    let unknown = |cause: String| Obstacle::new("the gateways of this machine are unknown", cause, "ip route");
    let routes = system::output(&command!("ip -json route show table all")).await.map_err(unknown)?;
    let routes: Vec<Value> = serde_json::from_str(&routes).map_err(|error| unknown(error.to_string()))?;
    let hops = routes.iter().flat_map(|route| route["nexthops"].as_array().into_iter().flatten().chain([route]));
    Ok(hops.filter_map(|hop| hop["gateway"].as_str()?.parse().ok()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn machine() -> Surroundings {
        let on = |interface: &str, network: &str| LocalAddress {
            interface: interface.into(),
            network: network.parse().unwrap(),
        };
        let local = vec![on("ens192", "10.20.0.11/24"), on("ens224", "192.168.50.21/23"), on("a b", "172.16.0.1/24")];
        let [gateways, members] = ["10.20.0.1", "10.20.0.12"].map(|text| vec![text.parse().unwrap()]);
        Surroundings { own: local[0].clone(), local, interface: None, gateways, members }
    }

    #[test]
    fn each_address_lies_on_the_card_of_its_network() {
        for (typed, expected) in [
            ("10.20.0.25", Ok("10.20.0.25/24 dev ens192")),
            ("10.20.0.25/25", Ok("10.20.0.25/24 dev ens192")),
            ("192.168.51.40", Ok("192.168.51.40/23 dev ens224")),
            ("10.99.0.5/32", Ok("10.99.0.5/32 dev ens192")),
            ("10.20.0.255", Err(Misfit::Edge)),
            ("192.168.50.21", Err(Misfit::Own)),
            ("10.20.0.1/24", Err(Misfit::Gateway)),
            ("10.20.0.12", Err(Misfit::Member)),
            ("172.16.0.25", Err(Misfit::CardName("a b".to_owned()))),
        ] {
            let placed = machine().place(&typed.parse().unwrap()).map(|held| held.to_string());
            assert_eq!(placed, expected.map(str::to_owned), "{typed}");
        }
        assert!(matches!(machine().place(&"10.0.0.5".parse().unwrap()), Err(Misfit::OtherNetwork(_))));
    }

    #[test]
    fn a_group_is_advertised_whole_or_not_at_all() {
        let served = [("10.20.0.25", 25), ("fd00::25", 25), ("10.20.0.40", 40), ("10.0.0.5", 40), ("10.99.0.5/32", 5)];
        let served = served.map(|(text, router_id)| VirtualIp { router_id, ..text.parse().unwrap() });
        let (groups, misfits) = machine().groups(&served);
        assert_eq!(machine().served(&groups), [served[0], served[4]]);
        assert_eq!(misfits.len(), 2);
    }
}
