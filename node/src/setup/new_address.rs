//! Gives a member another address, by writing its node and front files again.

use std::time::Duration;

use posthouse_client::keepalived::unicast;
use posthouse_policy::advice::command;
use posthouse_runtime::hosts;

use super::args::SetupArgs;
use super::checks::{self, listed};
use super::error::{Obstacle, Result};
use super::files::{self, Author, FRONT_FILE, NODE_FILE, PEER_LIST, is_keepalived_ours};
use super::machine::{Machine, front_config};
use super::peers;
use super::system::{self, FRONT_UNIT, KEEPALIVED_UNIT, NODE_UNIT, PEERS_UNIT};
use super::terminal::Report;

const CONNECT_TIMEOUT: Duration = Duration::from_millis(2500);

/// Whether the flags name other addresses than the files of this member have.
pub(super) fn is_wanted(machine: &Machine, args: &SetupArgs) -> bool {
    let has_new_peers = !args.peer.is_empty() && args.peer != machine.peers;
    machine.is_member && (has_new_peers || args.address.is_some_and(|new| new != machine.address))
}

/// Refuses edited files, and a copy of a machine that still runs.
pub(super) async fn must_be_possible(machine: &Machine) -> Result<()> {
    let what = format!("{} cannot get a new address", machine.name);
    let mut edited = Vec::new();
    for path in [NODE_FILE, FRONT_FILE] {
        edited.extend(matches!(files::author(path)?, Author::Edited | Author::Other).then_some(path));
    }
    if !edited.is_empty() {
        let fix = format!(
            "stop keepalived, posthouse-front and posthouse-node, replace {} in {NODE_FILE} and {FRONT_FILE},\nand repeat the command without --peer. If all machines move, see \"Move or rename a node\" in docs/operations.md",
            machine.address
        );
        return Err(
            Obstacle::new(what, format!("setup keeps {}, which it has not written so", listed(&edited)), fix).into()
        );
    }

    let is_here = checks::addresses()?.iter().any(|local| local.network.addr() == machine.address);
    let old = machine.cluster_socket().to_string();
    if !is_here && matches!(tokio::time::timeout(CONNECT_TIMEOUT, hosts::connect(&old)).await, Ok(Ok(_))) {
        let cause = format!("a node still answers at {old}, so this machine may be a copy of it");
        let fix = "switch that machine off; or leave --address out, for the commands that empty a copy";
        return Err(Obstacle::new(what, cause, fix).into());
    }
    Ok(())
}

/// `machine` has the new address. The later steps start the services again.
pub(super) async fn rewrite_files(machine: &Machine, report: &Report) -> Result<()> {
    // keepalived first: the other machines do not advertise to the new address yet.
    if is_keepalived_ours()? {
        system::systemctl("stop", KEEPALIVED_UNIT).await?;
    }
    for unit in [PEERS_UNIT, FRONT_UNIT, NODE_UNIT] {
        system::systemctl("stop", unit).await?;
    }
    let peers = peers::listed_fronts(&files::read(PEER_LIST)?.unwrap_or_default());
    let peers: Vec<String> =
        peers.iter().filter(|peer| peer.is_ipv4() == machine.address.is_ipv4()).map(ToString::to_string).collect();
    files::write(PEER_LIST, &unicast(machine.address, &peers))?;
    files::write_own(NODE_FILE, &machine.node_file())?;
    // Last, because the next run takes the machine's address from this file.
    files::write_own(FRONT_FILE, &machine.front_file(&front_config()?.front.name, &machine.vips()))?;
    report.changed(format!("wrote {} into the files of node and front", machine.address));
    Ok(())
}

/// The advice if a node has no leader after `--address`.
pub(super) fn go_on(machine: &Machine) -> String {
    format!(
        "if the other machines move too, go on with the next machine:\n{} --peer {}\nOtherwise see sudo posthousectl status",
        command!("sudo posthouse setup --address ITS_NEW_ADDRESS"),
        machine.address
    )
}
