//! Sets keepalived up. A keepalived that receives no advertisement takes the virtual IP, so its file is written only when
//! the running fronts list this machine, and an advertisement of the holder has arrived.

mod vrrp;

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ipnet::IpNet;
use posthouse_client::keepalived::{Keepalived, configuration, drop_in};
use posthouse_policy::advice::command;
use posthouse_proto::v1;
use posthouse_runtime::shutdown::run_blocking;
use tokio::time::Instant;

use super::args::SetupArgs;
use super::checks::{self, firewall_rules, listed};
use super::error::{Obstacle, Result};
use super::files::{self, Author, FRONT_FILE, KEEPALIVED_DROP_IN, KEEPALIVED_FILE, PEER_LIST};
use super::local::Process;
use super::machine::{CONSOLE_PORT, Machine, VirtualIps, front_config};
use super::peers;
use super::plan::Plan;
use super::system::{self, FRONT_UNIT, KEEPALIVED_UNIT, wait_for};
use super::terminal::Report;
use crate::start_check::try_bind;
use vrrp::Group;

const WRITER: &str = "posthouse setup";
const LIST_TIMEOUT: Duration = Duration::from_secs(20);
/// A front that runs reports to a new node within this time.
const REPORT_WAIT: Duration = Duration::from_secs(8);
/// Fifty advertisements.
const ADVERTISEMENT_TIMEOUT: Duration = Duration::from_secs(5);
/// keepalived's first checks and its election, and a report of each front after them.
const ELECTION_WAIT: Duration = Duration::from_secs(3);
const HOLDER_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) async fn set_up(plan: &mut Plan, args: &SetupArgs, node: &mut Process, report: &Report) -> Result<()> {
    // The virtual IPs may have been changed on another machine, and only a flag changes them back.
    let of_cluster = node.virtual_addresses().await?;
    if args.vip.is_empty() && !of_cluster.is_empty() && plan.machine.vips().iter().any(|vip| !of_cluster.contains(vip))
    {
        plan.machine.virtual_ips = None;
    }
    if plan.machine.virtual_ips.is_none() {
        plan.choose_virtual_ips(args, None).await?;
        checks::programs(!plan.machine.vips().is_empty())?;
        plan.machine.save()?;
    }
    let machine = &plan.machine;
    let Some(vips) = machine.virtual_ips.as_ref().filter(|vips| !vips.networks.is_empty()) else { return Ok(()) };
    let before = Group::of_file(&files::read(KEEPALIVED_FILE)?.unwrap_or_default());
    let was_active = system::is_active(KEEPALIVED_UNIT).await;

    let (fronts, received) = find_holder(machine, vips, node, was_active, report).await?;
    let known_id = received.as_ref().or(before.as_ref()).map(|group| group.id);
    let id = args.virtual_router_id.or(known_id).unwrap_or_else(|| vrrp::default_id(machine.public_address()));
    let wanted = Group { id, addresses: machine.vips().into_iter().collect() };
    // A holder receives nothing, and the other fronts have what its own file has.
    let has_company = fronts.len() > 1;
    let of_others = if received.is_none() && was_active && has_company { before.as_ref() } else { received.as_ref() };
    must_agree(&wanted, of_others, machine.address, args.yes)?;
    if matches!(files::author(KEEPALIVED_FILE)?, Author::Edited | Author::Other)
        && before.as_ref().is_none_or(|before| before.id != id)
    {
        let fix = format!("set virtual_router_id {id} in it");
        return Err(Obstacle::new(
            format!("{KEEPALIVED_FILE} has another VRRP id"),
            "setup keeps a file that was edited",
            fix,
        )
        .into());
    }

    tell_cluster(machine, &dropped(machine)?, node, report).await?;
    listen_on_all_versions(machine).await?;
    let has_written = write_files(machine, vips, id, report)?;
    // Also without a change: an interrupted run may have written the files.
    system::output(&command!("systemctl daemon-reload"))
        .await
        .map_err(|cause| Obstacle::new("systemd does not reload", cause, "sudo journalctl -e"))?;
    if was_active {
        system::systemctl("reload", KEEPALIVED_UNIT).await?;
    }
    system::start(KEEPALIVED_UNIT, report).await?;
    if has_company && (has_written || !was_active) {
        tokio::time::sleep(ELECTION_WAIT).await;
    }
    for vip in machine.vips() {
        verify_holder(machine, vip, node, report).await?;
    }
    Ok(())
}

/// The virtual IPs in setup's own file that this run takes away from the machine.
pub(super) fn dropped(machine: &Machine) -> Result<Vec<IpAddr>> {
    let vips = machine.vips();
    if vips.is_empty() || !machine.is_member || files::author(KEEPALIVED_FILE)? != Author::Setup {
        return Ok(Vec::new());
    }
    let before = Group::of_file(&files::read(KEEPALIVED_FILE)?.unwrap_or_default());
    Ok(before.into_iter().flat_map(|group| group.addresses).filter(|old| !vips.contains(old)).collect())
}

/// Returns all fronts, and what the holder among them advertises. A busy front reports late, and the address may be moving, so
/// the machine that answers for it counts as foreign only if no front claims the address in time.
async fn find_holder(
    machine: &Machine,
    vips: &VirtualIps,
    node: &mut Process,
    was_active: bool,
    report: &Report,
) -> Result<(Vec<v1::Front>, Option<Group>)> {
    let began = Instant::now();
    loop {
        let fronts = wait_until_listed(machine, node, was_active).await?;
        let received = receive_from_holder(machine, vips, &fronts, report).await?;
        if received.is_some() || was_active || machine.is_founding {
            return Ok((fronts, received));
        }
        match must_be_free(vips).await {
            Ok(()) => return Ok((fronts, None)),
            Err(_) if fronts.len() > 1 && began.elapsed() < HOLDER_TIMEOUT => tokio::time::sleep(ELECTION_WAIT).await,
            Err(error) => return Err(error),
        }
    }
}

/// No front of this cluster holds the virtual IPs. A restored cluster has the addresses of its original, which may run.
async fn must_be_free(vips: &VirtualIps) -> Result<()> {
    for vip in vips.networks.iter().map(IpNet::addr) {
        if let Some(mac) = checks::neighbour(vip, &vips.interface).await {
            let cause = format!(
                "the machine with the MAC address {mac} answers for it, and is no running front of this cluster"
            );
            return Err(Obstacle::new(
                format!("the virtual IP {vip} is in use"),
                cause,
                "switch that machine off; or add --no-vip",
            )
            .into());
        }
    }
    Ok(())
}

/// keepalived ignores an advertisement with another id or other addresses, and then takes the shared addresses too.
fn must_agree(wanted: &Group, of_others: Option<&Group>, own: IpAddr, is_unattended: bool) -> Result<()> {
    let wanted = wanted.advertised_from(own);
    let Some(others) = of_others.map(|group| group.advertised_from(own)) else { return Ok(()) };
    // A playbook gives all machines a wholly new address within seconds, and no address is held twice meanwhile.
    if wanted == others || is_unattended && wanted.addresses.is_disjoint(&others.addresses) {
        return Ok(());
    }
    let fix = format!(
        "keep their values: {}\nTo change the values, first run sudo systemctl stop keepalived on all machines, then setup on each",
        command!("--virtual-router-id", others.id).option("--vip", &others.addresses)
    );
    Err(Obstacle::new(
        "the other fronts have another VRRP id or other addresses",
        "two machines would hold a virtual IP at once",
        fix,
    )
    .into())
}

/// Puts the virtual IPs into the cluster's settings, for `status`, the open-relay guard and the links to the console.
async fn tell_cluster(machine: &Machine, dropped: &[IpAddr], node: &mut Process, report: &Report) -> Result<()> {
    let known = node.virtual_addresses().await?;
    let mut wanted: Vec<IpAddr> = known.iter().copied().filter(|known| !dropped.contains(known)).collect();
    wanted.extend(machine.vips().into_iter().filter(|vip| !known.contains(vip)));
    if wanted == known {
        return Ok(());
    }

    let url_of = |address: IpAddr| format!("https://{}", SocketAddr::new(address, CONSOLE_PORT));
    let url = node.setting("console_url").await?;
    if !machine.is_by_hand && (url.is_empty() || dropped.iter().any(|old| url == url_of(*old))) {
        node.set("console_url", url_of(machine.public_address())).await?;
    }
    node.set("virtual_addresses", wanted.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")).await?;
    if !machine.is_founding {
        report.changed(format!("the cluster has {}: run the same command on its other machines", listed(&wanted)));
    }
    Ok(())
}

/// A virtual IP of the other IP version needs further sockets of the front.
async fn listen_on_all_versions(machine: &Machine) -> Result<()> {
    let is_free = |socket: SocketAddr| try_bind(socket).is_ok();
    if files::author(FRONT_FILE)? == Author::Setup && machine.front_sockets().into_iter().any(is_free) {
        files::write_own(FRONT_FILE, &machine.front_file(&front_config()?.front.name))?;
        system::systemctl("reload", FRONT_UNIT).await?;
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
    vips: &VirtualIps,
    fronts: &[v1::Front],
    report: &Report,
) -> Result<Option<Group>> {
    let is_other = |front: &&v1::Front| !front.source_addresses.contains(&machine.address.to_string());
    let mut advertised = machine.vips().into_iter().filter(|vip| vip.is_ipv4() == machine.address.is_ipv4());
    let held = advertised.find_map(|vip| Some((vip, holders(fronts, vip).into_iter().find(is_other)?)));
    let Some((vip, holder)) = held else { return Ok(None) };

    let interface = vips.interface.clone();
    let cause = match run_blocking(move || vrrp::receive(vip, &interface, ADVERTISEMENT_TIMEOUT)).await {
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
        format!("allow on each machine:\n{}", firewall_rules(machine.address)),
    )
    .into())
}

/// Returns whether a file has changed.
fn write_files(machine: &Machine, vips: &VirtualIps, virtual_router_id: u8, report: &Report) -> Result<bool> {
    let front = front_config()?.front;
    let networks: Vec<String> = vips.networks.iter().map(ToString::to_string).collect();
    let text = configuration(&Keepalived {
        writer: WRITER,
        front: &front.name,
        own_address: machine.address,
        http: front.http,
        peers: &format!("    include {PEER_LIST}\n"),
        vips: &networks,
        interface: &vips.interface,
        virtual_router_id,
        // One file for containers and virtual machines, so that each reload is the reload that the tests make.
        process: None,
        script_user: "nobody",
    });
    let mut has_written = files::write_own(KEEPALIVED_DROP_IN, &drop_in(WRITER, &vips.interface, &networks))?;
    has_written |= files::write_own(KEEPALIVED_FILE, &text)?;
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
                    firewall_rules(machine.address)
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
