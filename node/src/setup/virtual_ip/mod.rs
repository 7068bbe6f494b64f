//! Sets keepalived up. A keepalived that receives no advertisement takes the virtual IP, so its file is written only when
//! the running fronts list this machine, and an advertisement of the holder has arrived. From then on, `follower` keeps the
//! file like the cluster's list.

pub(super) mod choice;
pub(super) mod cluster_list;
pub(super) mod follower;
pub(super) mod keepalived;
mod neighbours;
pub(super) mod placement;
mod vrrp;

use std::net::IpAddr;
use std::time::Duration;

use posthouse_client::keepalived::Group;
use posthouse_policy::advice::command;
use posthouse_policy::state::{Feature, VirtualIp};
use posthouse_proto::v1;
use posthouse_runtime::shutdown::run_blocking;
use tokio::time::Instant;

use self::cluster_list::Wish;
use self::placement::Surroundings;
use self::vrrp::Advertisement;
use super::args::SetupArgs;
use super::checks::{self, listed};
use super::error::{Obstacle, Result};
use super::files::{self, Author, KEEPALIVED_FILE, PEER_LIST};
use super::local::Process;
use super::machine::Machine;
use super::plan::Plan;
use super::system::{self, KEEPALIVED_UNIT, wait_for};
use super::terminal::Report;
use super::{firewall, peers};

const LIST_TIMEOUT: Duration = Duration::from_secs(20);
/// A front that runs reports to a new node within this time.
const REPORT_WAIT: Duration = Duration::from_secs(8);
/// Fifty advertisements.
const ADVERTISEMENT_TIMEOUT: Duration = Duration::from_secs(5);
/// keepalived's first checks and its election, and a report of each front after them.
const ELECTION_WAIT: Duration = Duration::from_secs(3);
const HOLDER_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) async fn set_up(plan: &mut Plan, args: &SetupArgs, node: &mut Process, report: &Report) -> Result<()> {
    if args.vip.is_empty() && !plan.machine.has_no_virtual_ip() {
        take_cluster_changes(&mut plan.machine, node).await?;
    }
    if plan.is_choice_deferred {
        plan.choose_virtual_ips(args, None).await?;
        checks::programs(!plan.machine.has_no_virtual_ip())?;
        plan.machine.save()?;
    }
    let machine = &plan.machine;
    if machine.has_no_virtual_ip() {
        return Ok(());
    }
    let mut surroundings = Surroundings::read(machine.address, machine.interface(), Vec::new()).await?;
    let present = keepalived::present()?;
    let was_active = system::is_active(KEEPALIVED_UNIT).await;

    let (fronts, received) = find_holder(machine, &surroundings, node, was_active, report).await?;
    if let Some(advertisement) = &received {
        surroundings.own.interface.clone_from(&advertisement.interface);
    }
    let running = match &received {
        Some(advertisement) => advertised(advertisement, machine, &surroundings, &present),
        None => surroundings.served(&present),
    };
    let is_live = was_active || received.is_some();
    let wish = Wish { machine, args, surroundings: &surroundings, running, is_live, dropped: &plan.dropped };
    let (mut groups, misfits) = surroundings.groups(&wish.bring_in(node, report).await?);
    for (address, misfit) in misfits {
        report.warn(format!("this machine cannot take {address}: {misfit}"));
    }

    let author = files::author(KEEPALIVED_FILE)?;
    if matches!(author, Author::Edited | Author::Other) {
        must_agree(&present, &groups, machine.address)?;
        groups = present;
    }
    let is_followed = author == Author::Setup && node.served().await?.is_some();
    let has_written = write_files(machine, &surroundings, &groups, is_followed, report).await?;
    if was_active {
        system::systemctl("reload", KEEPALIVED_UNIT).await?;
    }
    system::start(KEEPALIVED_UNIT, report).await?;
    record(&mut plan.machine, args, &groups)?;

    if fronts.len() > 1 && (has_written || !was_active) {
        tokio::time::sleep(ELECTION_WAIT).await;
    }
    for vip in plan.machine.vips() {
        verify_holder(&plan.machine, vip, node, report).await?;
    }
    Ok(())
}

/// The cluster may have changed its addresses while keepalived was not running here. Before feature level 6 only the setting
/// tells that.
async fn take_cluster_changes(machine: &mut Machine, node: &mut Process) -> Result<()> {
    let has_list = node.served().await?.is_some();
    let of_cluster = node.virtual_ips().await?;
    let may_have_list = Feature::ServedAddresses.is_in(node.status().await?.level);
    if system::is_active(KEEPALIVED_UNIT).await || !has_list && (may_have_list || of_cluster.is_empty()) {
        return Ok(());
    }

    let surroundings = Surroundings::read(machine.address, machine.interface(), Vec::new()).await?;
    let placed: Vec<_> = of_cluster.iter().filter_map(|vip| surroundings.place(vip).ok()).collect();
    let is_outdated = has_list || machine.vips().iter().any(|own| of_cluster.iter().all(|vip| vip.address != *own));
    if let Some(vips) = machine.virtual_ips.as_mut().filter(|_| is_outdated) {
        vips.networks = choice::networks(&placed);
    }
    Ok(())
}

fn record(machine: &mut Machine, args: &SetupArgs, groups: &[Group]) -> Result<()> {
    if let Some(vips) = &mut machine.virtual_ips {
        vips.networks = choice::networks(groups.iter().flat_map(|group| &group.addresses));
    }
    if !args.vip.is_empty() {
        machine.named_virtual_ips = Some(args.vip.iter().map(|vip| vip.address).collect());
    }
    machine.save()
}

/// The addresses that the plan has chosen. Only an address outside the machine's networks keeps its prefix length.
fn of_record(machine: &Machine, surroundings: &Surroundings, router_id: u8) -> Vec<VirtualIp> {
    let networks = machine.virtual_ips.iter().flat_map(|vips| &vips.networks);
    let vips = networks.map(|network| {
        let plain = VirtualIp { address: network.addr(), prefix_length: None, router_id };
        VirtualIp { prefix_length: surroundings.place(&plain).is_err().then(|| network.prefix_len()), ..plain }
    });
    vips.collect()
}

/// The holder's group. Its advertisement lacks the prefix lengths, and the addresses of the other IP version.
fn advertised(
    advertisement: &Advertisement,
    machine: &Machine,
    surroundings: &Surroundings,
    present: &[Group],
) -> Vec<VirtualIp> {
    let router_id = advertisement.id;
    let mut known = surroundings.served(present);
    if known.is_empty() {
        known = of_record(machine, surroundings, router_id);
    }
    let same_version = advertisement.addresses.iter().map(|address| {
        let prefix_length = known.iter().find(|vip| vip.address == *address).and_then(|vip| vip.prefix_length);
        VirtualIp { address: *address, prefix_length, router_id }
    });
    let other_version = known.iter().filter(|vip| vip.address.is_ipv4() != machine.address.is_ipv4());
    same_version.chain(other_version.map(|vip| VirtualIp { router_id, ..*vip })).collect()
}

/// Returns all fronts, and what the holder among them advertises. A busy front reports late, and the address may be moving, so
/// the machine that answers for it counts as foreign only if no front claims the address in time.
async fn find_holder(
    machine: &Machine,
    surroundings: &Surroundings,
    node: &mut Process,
    was_active: bool,
    report: &Report,
) -> Result<(Vec<v1::Front>, Option<Advertisement>)> {
    let began = Instant::now();
    loop {
        let fronts = wait_until_listed(machine, node, was_active).await?;
        let received = receive_from_holder(machine, &surroundings.own.interface, &fronts, report).await?;
        if received.is_some() || was_active || machine.is_founding {
            return Ok((fronts, received));
        }
        match must_be_free(machine, surroundings, &fronts).await {
            Ok(()) => return Ok((fronts, None)),
            Err(_) if fronts.len() > 1 && began.elapsed() < HOLDER_TIMEOUT => tokio::time::sleep(ELECTION_WAIT).await,
            Err(error) => return Err(error),
        }
    }
}

/// For the virtual IPs that no front of this cluster holds. A restored cluster has the addresses of its original, which may run.
async fn must_be_free(machine: &Machine, surroundings: &Surroundings, fronts: &[v1::Front]) -> Result<()> {
    let mut vips = of_record(machine, surroundings, 0);
    vips.retain(|vip| holders(fronts, vip.address).is_empty());
    for held in vips.iter().filter_map(|vip| surroundings.place(vip).ok()) {
        let fix = format!(
            "it is no running front of this cluster. Switch it off, or add --no-vip; or leave the address to it:\n{}",
            command!("sudo posthousectl vip remove", held.address, "--force")
        );
        choice::must_be_free(&held, &fix).await?;
    }
    Ok(())
}

/// For a file that was edited. keepalived ignores an advertisement with another id, and up to version 2.2 also with other
/// addresses. It then takes the shared addresses too.
fn must_agree(present: &[Group], of_cluster: &[Group], own: IpAddr) -> Result<()> {
    for wanted in of_cluster {
        let addresses = wanted.advertised_from(own);
        let meets = |group: &&Group| group.id == wanted.id || !group.advertised_from(own).is_disjoint(&addresses);
        if present.iter().filter(meets).any(|group| group.id != wanted.id || group.advertised_from(own) != addresses) {
            let what = format!("{KEEPALIVED_FILE} has another VRRP id or other addresses than the cluster");
            let fix = format!(
                "give it an instance with virtual_router_id {} for {}; or, if nothing needs the file:\n{}",
                wanted.id,
                listed(&Vec::from_iter(addresses)),
                checks::set_aside(KEEPALIVED_FILE)
            );
            return Err(Obstacle::new(
                what,
                "setup keeps a file that was edited, and two machines would hold an address",
                fix,
            )
            .into());
        }
    }
    Ok(())
}

/// Waits until this machine and the running fronts list each other. Returns all fronts.
async fn wait_until_listed(machine: &Machine, node: &mut Process, was_active: bool) -> Result<Vec<v1::Front>> {
    let own = machine.address.to_string();
    let began = Instant::now();
    wait_for(LIST_TIMEOUT, async || {
        let fronts = node.fronts().await?;
        let listed_here = files::read(PEER_LIST)?.map(|text| peers::listed_fronts(&text));
        let addresses: Vec<String> =
            fronts.iter().filter_map(|front| front.source_addresses.first().cloned()).collect();
        if !listed_here.is_some_and(|listed| listed.is_superset(&peers::checked_fronts(&addresses, machine.address))) {
            let what = format!("{PEER_LIST} does not list all fronts");
            return Err(Obstacle::new(
                what,
                "posthouse-peers has not written it",
                "sudo journalctl -e -u posthouse-peers",
            )
            .into());
        }
        // Members that were installed by hand begin to follow one after the other. Either their keepalived runs with the
        // whole list, or they have no keepalived yet, and then only a follower can hold the address.
        let follows = |front: &&v1::Front| front.report.as_ref().is_some_and(|said| said.follows_peers);
        let may_go_first =
            machine.is_by_hand && (was_active || holders(&fronts, machine.public_address()).iter().all(follows));
        for front in fronts.iter().filter(|front| !front.source_addresses.contains(&own)) {
            let fix = match &front.report {
                // It gets the list when it starts again, before its keepalived does.
                None if began.elapsed() > REPORT_WAIT => continue,
                Some(said) if said.vrrp_peers.contains(&own) => continue,
                Some(said) if !said.follows_peers && may_go_first => continue,
                Some(said) if !said.follows_peers => {
                    "make its peers follow the cluster. On its machine: sudo posthouse setup"
                }
                Some(_) | None => "on its machine: sudo journalctl -e -u posthouse-peers",
            };
            let cause =
                format!("{} does not list {own} as a peer, so both could hold the virtual IP at once", front.name);
            return Err(Obstacle::new("keepalived is not set up", cause, fix).into());
        }
        Ok(fronts)
    })
    .await
}

/// What the other front that holds a virtual IP advertises, if there is such a front.
async fn receive_from_holder(
    machine: &Machine,
    interface: &str,
    fronts: &[v1::Front],
    report: &Report,
) -> Result<Option<Advertisement>> {
    let is_other = |front: &&v1::Front| !front.source_addresses.contains(&machine.address.to_string());
    let mut advertised = machine.vips().into_iter().filter(|vip| vip.is_ipv4() == machine.address.is_ipv4());
    let held = advertised.find_map(|vip| Some((vip, holders(fronts, vip).into_iter().find(is_other)?)));
    let Some((vip, holder)) = held else { return Ok(None) };

    let cards = match keepalived::present_card()? {
        Some(card) => vec![card],
        // Machines of 0.5.0 advertise over the card of `--interface`.
        None => [interface]
            .into_iter()
            .chain(machine.interface().filter(|named| *named != interface))
            .map(str::to_owned)
            .collect(),
    };
    let receive =
        move || cards.iter().find_map(|card| vrrp::receive(vip, card, ADVERTISEMENT_TIMEOUT).transpose()).transpose();
    let cause = match run_blocking(receive).await {
        Ok(Some(group)) => {
            report.verified(format!("VRRP from {} arrives here", holder.name));
            return Ok(Some(group));
        }
        Ok(None) => {
            format!("VRRP (IP protocol 112) from {} does not arrive, so this machine would take {vip} too", holder.name)
        }
        Err(error) => format!("this machine cannot receive VRRP: {error}"),
    };
    Err(Obstacle::new(
        "keepalived is not set up",
        cause,
        format!("allow on each machine:\n{}", firewall::rules(machine.address).await),
    )
    .into())
}

/// Returns whether a file has changed. `is_followed`: the service `posthouse-peers` changes the groups, in step with the other
/// machines.
async fn write_files(
    machine: &Machine,
    surroundings: &Surroundings,
    groups: &[Group],
    is_followed: bool,
    report: &Report,
) -> Result<bool> {
    let mut has_written = keepalived::write_check_script()?;
    if is_followed {
        wait_for(LIST_TIMEOUT, async || {
            if keepalived::present()? == groups {
                return Ok(());
            }
            let what = format!("{KEEPALIVED_FILE} does not have the cluster's virtual IPs");
            Err(Obstacle::new(what, "posthouse-peers has not written it", "sudo journalctl -e -u posthouse-peers")
                .into())
        })
        .await?;
    } else {
        keepalived::listen_on(machine, &keepalived::addresses(groups)).await?;
        has_written |= keepalived::write(&surroundings.own, groups).await?;
    }
    // Also without a change: an interrupted run may have written the files.
    keepalived::reload_units().await?;
    if has_written {
        report.changed("wrote the files of keepalived");
    }
    Ok(has_written)
}

async fn verify_holder(machine: &Machine, vip: IpAddr, node: &mut Process, report: &Report) -> Result<()> {
    let holder = wait_for(HOLDER_TIMEOUT, async || {
        let log = "sudo journalctl -e -u keepalived";
        if !system::is_active(KEEPALIVED_UNIT).await {
            return Err(Obstacle::new("keepalived does not run", "it has ended after its start", log).into());
        }
        let fronts = node.fronts().await?;
        let names: Vec<_> = holders(&fronts, vip).iter().map(|front| front.name.clone()).collect();
        match &names[..] {
            [name] => Ok(name.clone()),
            [] => Err(Obstacle::new(format!("no machine holds {vip}"), "keepalived has not taken it", log).into()),
            _ => {
                let fix = format!(
                    "sudo systemctl stop keepalived\nThen allow on each machine:\n{}",
                    firewall::rules(machine.address).await
                );
                Err(Obstacle::new(
                    format!("{} hold {vip} at once", listed(&names)),
                    "VRRP does not pass between them",
                    fix,
                )
                .into())
            }
        }
    })
    .await?;
    report.verified(format!("{holder} holds {vip}"));
    Ok(())
}

fn holders(fronts: &[v1::Front], vip: IpAddr) -> Vec<&v1::Front> {
    let holds = |said: &v1::FrontReport| said.virtual_addresses.contains(&vip.to_string());
    fronts.iter().filter(|front| front.report.as_ref().is_some_and(holds)).collect()
}
