//! Checks the virtual IPs of the flags or of the cluster against this machine and its network. Writes nothing.

use std::net::IpAddr;

use ipnet::IpNet;
use posthouse_client::keepalived::HeldAddress;
use posthouse_client::virtual_ips;
use posthouse_policy::advice::command;
use posthouse_policy::state::VirtualIp;

use super::neighbours::{self, Answers};
use super::placement::{Misfit, Surroundings};
use crate::setup::args::SetupArgs;
use crate::setup::checks::{NOT_OURS, listed, set_aside};
use crate::setup::cluster::NEW_LINE;
use crate::setup::error::{Obstacle, Result};
use crate::setup::files::{self, Author, KEEPALIVED_FILE, PEER_LIST};
use crate::setup::machine::VirtualIps;
use crate::setup::terminal::print;

const LOAD_BALANCER: &str = "in a cloud, add --no-vip and use its load balancer: docs/cloud.md";

/// Places the addresses of the flags, and checks that each is free unless it is among `ours`.
pub(in crate::setup) async fn of_flags(
    args: &SetupArgs,
    ours: &[IpAddr],
    surroundings: &Surroundings,
) -> Result<VirtualIps> {
    let mut placed = Vec::new();
    for vip in &args.vip {
        // A prefix length alone may be a slip.
        let vip = VirtualIp { prefix_length: vip.prefix_length.filter(|_| args.interface.is_some()), ..*vip };
        let held = surroundings.place(&vip).map_err(|misfit| obstacle(vip.address, &misfit, ours, surroundings))?;
        if !ours.contains(&vip.address) {
            let fix = format!(
                "{}\nTo join a cluster that has this address, get the command {NEW_LINE}\nTo take it over from an old server: docs/migration.md",
                choose(surroundings)
            );
            must_be_free(&held, &fix).await?;
        }
        placed.push(held);
    }
    Ok(recorded(&placed, args, surroundings))
}

/// Places the cluster's addresses. A machine may lack the network of some, but a new machine not of all.
pub(in crate::setup) fn of_cluster(
    vips: &[VirtualIp],
    args: &SetupArgs,
    surroundings: &Surroundings,
) -> Result<VirtualIps> {
    let Some(first) = vips.first() else { return Ok(VirtualIps::default()) };
    let placed: Vec<HeldAddress> = vips.iter().filter_map(|vip| surroundings.place(vip).ok()).collect();
    match surroundings.place(first) {
        Err(misfit) if placed.is_empty() => {
            Err(obstacle(first.address, &misfit, &[first.address], surroundings).into())
        }
        Ok(_) | Err(_) => Ok(recorded(&placed, args, surroundings)),
    }
}

fn recorded(placed: &[HeldAddress], args: &SetupArgs, surroundings: &Surroundings) -> VirtualIps {
    let interface = args.interface.as_ref().unwrap_or(&surroundings.own.interface).clone();
    VirtualIps { interface, networks: networks(placed) }
}

pub(in crate::setup) fn networks<'a>(placed: impl IntoIterator<Item = &'a HeldAddress>) -> Vec<IpNet> {
    let mut networks = Vec::new();
    for network in placed.into_iter().filter_map(|held| IpNet::new(held.address, held.prefix_length).ok()) {
        if !networks.contains(&network) {
            networks.push(network);
        }
    }
    networks
}

fn choose(surroundings: &Surroundings) -> String {
    format!("choose a free address in {}", surroundings.own.network.trunc())
}

fn obstacle(address: IpAddr, misfit: &Misfit, ours: &[IpAddr], surroundings: &Surroundings) -> Obstacle {
    let Misfit::OtherNetwork(_) = misfit else {
        return Obstacle::new(format!("{address} cannot be a virtual IP"), misfit, choose(surroundings));
    };
    let first = if ours.contains(&address) { "add --no-vip".to_owned() } else { choose(surroundings) };
    let fix = format!(
        "{first}\nor give each machine a card in the network of {address}\nor let your router send it here, and add {}\n\
         or, {LOAD_BALANCER}",
        command!(
            "--vip",
            format!("{address}/{}", IpNet::from(address).prefix_len()),
            "--interface",
            surroundings.own.interface
        )
    );
    Obstacle::new(format!("the virtual IP {address} is in another network"), misfit, fix)
}

/// `fix` is for an address that another machine has.
pub(super) async fn must_be_free(held: &HeldAddress, fix: &str) -> Result<()> {
    let address = held.address;
    match neighbours::ask(held.clone()).await {
        Ok(Answers { macs, .. }) if !macs.is_empty() => {
            let cause = format!("the machine with the MAC address {} answers for it", listed(&macs));
            Err(Obstacle::new(format!("the virtual IP {address} is in use"), cause, fix).into())
        }
        Ok(Answers { network_answers_all: true, .. }) => {
            let cause = "the network answers for every address, as a cloud or a router with proxy ARP does";
            let fix = format!("{LOAD_BALANCER}\nElsewhere, switch proxy ARP off for this network");
            Err(Obstacle::new("a virtual IP cannot work here", cause, fix).into())
        }
        Ok(_) => Ok(()),
        Err(error) => {
            print(format!("warning  not checked whether another machine has {address}: {error}"));
            Ok(())
        }
    }
}

/// A file that setup may not replace must have these virtual IPs, and take its peers from the cluster.
pub(in crate::setup) fn file_must_fit(networks: &[IpNet]) -> Result<()> {
    if matches!(files::author(KEEPALIVED_FILE)?, Author::None | Author::Setup) {
        return Ok(());
    }
    let text = files::read(KEEPALIVED_FILE)?.unwrap_or_default();
    let has = |vip: &IpNet| {
        files::words(&text).any(|words| virtual_ips::parse(words[0]).is_ok_and(|found| found.address == vip.addr()))
    };
    let fix = match networks.iter().find(|vip| !has(vip)) {
        None if files::includes_peer_list(&text) => return Ok(()),
        None => format!("replace its unicast_src_ip and unicast_peer by this line:\ninclude {PEER_LIST}"),
        Some(vip) => format!("add {vip} to it; or, if nothing needs the file:\n{}", set_aside(KEEPALIVED_FILE)),
    };
    Err(Obstacle::new(format!("{KEEPALIVED_FILE} is in the way"), NOT_OURS, fix).into())
}
