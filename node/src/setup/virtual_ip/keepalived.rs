//! Reads the VRRP groups in keepalived's file, and writes that file, its drop-in and its script.

use std::fs::Permissions;
use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use ipnet::IpNet;
use posthouse_client::keepalived::{CURL, Group, HeldAddress, Keepalived, configuration, drop_in};
use posthouse_client::virtual_ips;
use posthouse_policy::advice::command;
use posthouse_runtime::interfaces::LocalAddress;

use crate::setup::checks;
use crate::setup::error::{Obstacle, Result};
use crate::setup::files::{self, Author, FRONT_FILE, KEEPALIVED_DROP_IN, KEEPALIVED_FILE, PEER_LIST};
use crate::setup::machine::{Machine, any_address, front_config};
use crate::setup::system::{self, FRONT_UNIT};

const WRITER: &str = "posthouse setup";
/// SELinux lets keepalived connect to no port of ours, and does not confine the scripts in this directory. Only the packages
/// of keepalived for Red Hat's family have the directory.
const UNCONFINED: &str = "/usr/libexec/keepalived";
const CHECK_SCRIPT: &str = "/usr/libexec/keepalived/posthouse-check";

/// The groups in keepalived's file that take their peers from the cluster.
pub(in crate::setup) fn present() -> Result<Vec<Group>> {
    Ok(groups_in(&files::read(KEEPALIVED_FILE)?.unwrap_or_default()))
}

pub(in crate::setup) fn addresses(groups: &[Group]) -> Vec<IpAddr> {
    groups.iter().flat_map(|group| &group.addresses).map(|held| held.address).collect()
}

fn groups_in(text: &str) -> Vec<Group> {
    let group = |instance: &str| {
        let value = |key| Some(files::words(instance).find(|words| words[0] == key)?.get(1)?.to_string());
        let held = |words: Vec<&str>| {
            let vip = virtual_ips::parse(words[0]).ok()?;
            let card = words.windows(2).find(|pair| pair[0] == "dev").map(|pair| pair[1].to_owned());
            let prefix_length = vip.prefix_length.unwrap_or_else(|| IpNet::from(vip.address).prefix_len());
            Some(HeldAddress { address: vip.address, prefix_length, interface: card.or_else(|| value("interface"))? })
        };
        let id = value("virtual_router_id")?.parse().ok()?;
        Some(Group { id, addresses: address_lines(instance).filter_map(held).collect() })
    };
    text.split("vrrp_instance").filter(|instance| files::includes_peer_list(instance)).filter_map(group).collect()
}

/// The lines in the blocks `virtual_ipaddress` and `virtual_ipaddress_excluded`. Routes and rules begin with addresses too.
fn address_lines(instance: &str) -> impl Iterator<Item = Vec<&str>> {
    let blocks = instance.split("virtual_ipaddress").skip(1);
    blocks.filter_map(|block| Some(block.split_once('{')?.1.split_once('}')?.0)).flat_map(files::words)
}

/// The card over which keepalived advertises now. All machines must keep it: 0.5.0 has used the card of `--interface`.
pub(super) fn present_card() -> Result<Option<String>> {
    let text = files::read(KEEPALIVED_FILE)?.unwrap_or_default();
    let instance = text.split("vrrp_instance").find(|instance| files::includes_peer_list(instance)).unwrap_or_default();
    let card = files::words(instance).find(|words| words[0] == "interface").and_then(|words| words.get(1).copied());
    let local = checks::addresses()?;
    Ok(card.filter(|card| local.iter().any(|local| local.interface == *card)).map(str::to_owned))
}

/// Writes the files that setup owns. Returns whether keepalived's file has changed, so that it must be reloaded.
/// `own` is the machine's address, with the card for the advertisements unless the file has a card.
pub(in crate::setup) async fn write(own: &LocalAddress, groups: &[Group]) -> Result<bool> {
    if files::write_own(KEEPALIVED_DROP_IN, &drop_in(WRITER, groups))? {
        reload_units().await?;
    }
    let front = front_config()?.front;
    let text = configuration(&Keepalived {
        writer: WRITER,
        front: &front.name,
        own_address: own.network.addr(),
        http: front.http,
        peers: &format!("    include {PEER_LIST}\n"),
        interface: present_card()?.as_ref().unwrap_or(&own.interface),
        groups,
        // One file for containers and virtual machines, so that each reload is the reload that the tests make.
        process: None,
        script_user: "nobody",
        curl: if Path::new(CHECK_SCRIPT).exists() { CHECK_SCRIPT } else { CURL },
    });
    files::write_own(KEEPALIVED_FILE, &text)
}

pub(super) async fn reload_units() -> Result<()> {
    let reloaded = system::output(&command!("systemctl daemon-reload")).await;
    Ok(reloaded.map(drop).map_err(|cause| Obstacle::new("systemd does not reload", cause, "sudo journalctl -e"))?)
}

/// The package does not have the script, because a downgrade would delete it under a running keepalived. A new file gets the
/// label of its directory. Returns whether it is new.
pub(super) fn write_check_script() -> Result<bool> {
    if !Path::new(UNCONFINED).is_dir() {
        return Ok(false);
    }
    let text = format!(
        "#!/bin/sh\n# Written by {WRITER}. SELinux lets keepalived connect only from this directory.\nexec {CURL} \"$@\"\n"
    );
    let is_new = files::write(CHECK_SCRIPT, &text)?;
    let executable = std::fs::set_permissions(CHECK_SCRIPT, Permissions::from_mode(0o755));
    executable.map_err(|error| Obstacle::of_file(Path::new(CHECK_SCRIPT), error))?;
    Ok(is_new)
}

/// Whether the front listens on this address, or would after [`listen_on`].
pub(super) fn can_listen_on(address: IpAddr) -> Result<bool> {
    Ok(files::author(FRONT_FILE)? == Author::Setup || listens_on(address)?)
}

/// A virtual IP of the other IP version needs further sockets of the front.
pub(super) async fn listen_on(machine: &Machine, addresses: &[IpAddr]) -> Result<()> {
    let mut is_missing = false;
    for address in addresses {
        is_missing |= !listens_on(*address)?;
    }
    if is_missing && files::write_own(FRONT_FILE, &machine.front_file(&front_config()?.front.name, addresses))? {
        system::systemctl("reload", FRONT_UNIT).await?;
    }
    Ok(())
}

fn listens_on(address: IpAddr) -> Result<bool> {
    Ok(front_config()?.listen.iter().any(|listen| [address, any_address(address)].contains(&listen.address.ip())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_written_groups_are_read_again() {
        let held = |address: &str, prefix_length| HeldAddress {
            address: address.parse().unwrap(),
            prefix_length,
            interface: "ens224".to_owned(),
        };
        let groups = [
            Group { id: 25, addresses: vec![held("10.20.0.25", 24), held("10.20.0.26", 24)] },
            Group { id: 37, addresses: vec![held("fd00::25", 64)] },
        ];
        for groups in [&groups[..], &[]] {
            let text = configuration(&Keepalived {
                writer: WRITER,
                front: "front-n1",
                own_address: [10, 20, 0, 11].into(),
                http: ([127, 0, 0, 1], 9190).into(),
                peers: &format!("include {PEER_LIST}\n"),
                interface: "ens192",
                groups,
                process: None,
                script_user: "nobody",
                curl: CURL,
            });
            let with_route = text
                .replace("    track_script", "    virtual_routes {\n10.9.0.1/32 via 10.20.0.1\n}\n    track_script");
            assert_eq!(groups_in(&with_route), groups);
        }
    }
}
