//! Sets keepalived up. A keepalived that receives no advertisement takes the virtual IP, so its file is written only when
//! the running fronts list this machine, and an advertisement of the holder has arrived.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use posthouse_client::keepalived::{Keepalived, configuration, drop_in, is_container};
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
use super::plan::Plan;
use super::system::{self, FRONT_UNIT, KEEPALIVED_UNIT, wait_for};
use super::terminal::Report;
use super::{peers, vrrp};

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
    if plan.machine.virtual_ips.is_none() {
        plan.choose_virtual_ips(args, None).await?;
        checks::programs(!plan.machine.vips().is_empty())?;
        plan.machine.save()?;
    }
    let machine = &plan.machine;
    let Some(vips) = machine.virtual_ips.as_ref().filter(|vips| !vips.networks.is_empty()) else { return Ok(()) };
    let before = files::read(KEEPALIVED_FILE)?.unwrap_or_default();
    tell_cluster(machine, node, report).await?;
    // A virtual IP of the other IP version needs further sockets.
    if !machine.is_by_hand {
        let has_changed = files::write_own(FRONT_FILE, &machine.front_file())?;
        if has_changed {
            system::systemctl("reload", FRONT_UNIT).await?;
        }
    }

    let was_active = system::is_active(KEEPALIVED_UNIT).await;
    let fronts = wait_until_listed(machine, node).await?;
    let received = receive_from_holder(machine, &fronts, report).await?;
    let written = files::words(&before)
        .find(|words| words[0] == "virtual_router_id")
        .and_then(|words| words.get(1)?.parse().ok());
    let id =
        args.virtual_router_id.or(received).or(written).unwrap_or_else(|| vrrp::default_id(machine.public_address()));
    let may_write = matches!(files::author(KEEPALIVED_FILE)?, Author::None | Author::Setup);
    if let Some(received) = received.filter(|received| *received != id) {
        let cause = format!("the running fronts use {received}, so this machine would take the virtual IP too");
        return Err(
            Obstacle::new(format!("the VRRP id {id} does not fit"), cause, "leave --virtual-router-id out").into()
        );
    }
    let has_id = files::words(&before).any(|words| words == ["virtual_router_id", &id.to_string()]);
    if !may_write && !has_id {
        let fix = format!("set virtual_router_id {id} in it");
        return Err(Obstacle::new(
            format!("{KEEPALIVED_FILE} has another VRRP id"),
            "setup keeps a file that was edited",
            fix,
        )
        .into());
    }

    write_files(machine, vips, id, report)?;
    // Also without a change: an interrupted run may have written the files.
    system::output(&command!("systemctl daemon-reload"))
        .await
        .map_err(|cause| Obstacle::new("systemd does not reload", cause, "sudo journalctl -e"))?;
    if was_active {
        system::systemctl("reload", KEEPALIVED_UNIT).await?;
    }
    system::start(KEEPALIVED_UNIT, report).await?;
    if !was_active && fronts.len() > 1 {
        tokio::time::sleep(ELECTION_WAIT).await;
    }
    verify_holder(machine, node, report).await
}

/// Adds the virtual IPs to the cluster's settings, for `status`, the open-relay guard and the links to the console.
async fn tell_cluster(machine: &Machine, node: &mut Process, report: &Report) -> Result<()> {
    let known = node.virtual_addresses().await?;
    let vips = machine.vips();
    if vips.iter().all(|vip| known.contains(vip)) {
        return Ok(());
    }
    if !machine.is_by_hand && node.setting("console_url").await?.is_empty() {
        node.set("console_url", format!("https://{}", SocketAddr::new(machine.public_address(), CONSOLE_PORT))).await?;
    }
    let others: Vec<IpAddr> = known.into_iter().filter(|known| !vips.contains(known)).collect();
    let setting = |addresses: &[IpAddr]| addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    node.set("virtual_addresses", setting(&[others.as_slice(), &vips].concat())).await?;
    if !machine.is_founding {
        report.changed("added the virtual IP to the cluster's settings; run the same command on the other machines");
    }
    if !others.is_empty() {
        let drop = command!("posthousectl settings set", format!("virtual_addresses={}", setting(&vips)));
        report.warn(format!(
            "the settings also have {}. When no machine has it, check console_url, and run: {drop}",
            listed(&others)
        ));
    }
    Ok(())
}

/// Waits until this machine and the running fronts list each other. Returns all fronts.
async fn wait_until_listed(machine: &Machine, node: &mut Process) -> Result<Vec<v1::Front>> {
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
        for front in fronts.iter().filter(|front| !front.source_addresses.contains(&own)) {
            let fix = match &front.report {
                // It gets the list when it starts again, before its keepalived does.
                None if began.elapsed() > REPORT_WAIT => continue,
                Some(said) if said.vrrp_peers.contains(&own) => continue,
                // The files that were written by hand for this front's cluster list it already.
                Some(said) if !said.follows_peers && machine.is_by_hand => continue,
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

/// The VRRP id of the other front that holds the virtual IP, if there is such a front.
async fn receive_from_holder(machine: &Machine, fronts: &[v1::Front], report: &Report) -> Result<Option<u8>> {
    let vip = machine.public_address();
    let others =
        holders(fronts, vip).into_iter().find(|front| !front.source_addresses.contains(&machine.address.to_string()));
    let Some(holder) = others else { return Ok(None) };
    let cause = match run_blocking(move || vrrp::receive_id(vip, ADVERTISEMENT_TIMEOUT)).await {
        Ok(Some(id)) => {
            report.verified(format!("VRRP from {} arrives here", holder.name));
            return Ok(Some(id));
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

fn write_files(machine: &Machine, vips: &VirtualIps, virtual_router_id: u8, report: &Report) -> Result<()> {
    let front = front_config()?.front;
    let networks: Vec<String> = vips.networks.iter().map(ToString::to_string).collect();
    let is_packaged = std::env::current_exe().is_ok_and(|program| program.starts_with("/usr/bin"));
    let text = configuration(&Keepalived {
        writer: WRITER,
        front: &front.name,
        own_address: machine.address,
        http: front.http,
        peers: &format!("    include {PEER_LIST}\n"),
        vips: &networks,
        interface: &vips.interface,
        virtual_router_id,
        posthouse: Path::new(if is_packaged { "/usr/bin/posthouse" } else { "/usr/local/bin/posthouse" }),
        front_file: Path::new(FRONT_FILE),
        script_user: "nobody",
        container: is_container(),
    });
    let mut has_written = files::write_own(KEEPALIVED_DROP_IN, &drop_in(WRITER, &vips.interface, &networks))?;
    has_written |= files::write_own(KEEPALIVED_FILE, &text)?;
    if has_written {
        report.changed("wrote the files of keepalived");
    }
    Ok(())
}

async fn verify_holder(machine: &Machine, node: &mut Process, report: &Report) -> Result<()> {
    let vip = machine.public_address();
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
                let fix = format!("allow on each machine:\n{}", firewall_rules(machine.address));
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
