//! Brings the flags of setup into the cluster's list of virtual IPs.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use posthouse_client::virtual_ips::served_out;
use posthouse_policy::advice::command;
use posthouse_policy::state::{Feature, VirtualIp};
use posthouse_proto::{rpc, v1};

use super::placement::Surroundings;
use super::{choice, keepalived};
use crate::setup::args::SetupArgs;
use crate::setup::checks::{self, listed};
use crate::setup::error::{Obstacle, Result};
use crate::setup::local::{Process, options};
use crate::setup::machine::{CONSOLE_PORT, Machine};
use crate::setup::system::{self, KEEPALIVED_UNIT};
use crate::setup::terminal::Report;

/// What this run does to the list.
pub(super) struct Wish<'a> {
    pub machine: &'a Machine,
    pub args: &'a SetupArgs,
    pub surroundings: &'a Surroundings,
    /// What keepalived has here or at the holder.
    pub running: Vec<VirtualIp>,
    /// Whether a keepalived runs with it.
    pub is_live: bool,
    pub dropped: &'a [IpAddr],
}

/// The addresses of the last `--vip` on this machine that the flags give up. A playbook names one address again and again, so
/// the addresses of `vip add` always stay. While keepalived runs, the others go only on a clear sign.
pub(in crate::setup) async fn dropped(machine: &Machine, args: &SetupArgs, report: &Report) -> Result<Vec<IpAddr>> {
    let named = machine.named_virtual_ips.as_deref().unwrap_or_default();
    let present = keepalived::addresses(&keepalived::present()?);
    let is_left_out = |old: &&IpAddr| args.vip.iter().all(|vip| vip.address != **old);
    let left_out: Vec<IpAddr> = named.iter().filter(is_left_out).filter(|old| present.contains(old)).copied().collect();
    if args.vip.is_empty() || left_out.is_empty() {
        return Ok(Vec::new());
    }

    let replaces_all = args.yes && args.vip.iter().all(|vip| !present.contains(&vip.address));
    if replaces_all || args.may_ask() || !system::is_active(KEEPALIVED_UNIT).await {
        report.warn(format!(
            "devices will no longer reach {}; to keep an address, name it with a further --vip",
            listed(&left_out)
        ));
        return Ok(left_out);
    }
    for address in left_out {
        report.warn(format!(
            "{address} stays a virtual IP. To give it up: {}",
            command!("posthousectl vip remove", address)
        ));
    }
    Ok(Vec::new())
}

impl Wish<'_> {
    /// Returns the list that this machine is to serve.
    pub(super) async fn bring_in(&self, node: &mut Process, report: &Report) -> Result<Vec<VirtualIp>> {
        let known = node.virtual_ips().await?;
        let served = if Feature::ServedAddresses.is_in(node.status().await?.level) {
            self.change_list(node, report).await?
        } else {
            self.before_the_upgrade_has_ended(node).await?
        };

        let has_news = served.iter().any(|vip| known.iter().all(|old| old.address != vip.address));
        if has_news && !self.machine.is_by_hand && node.setting("console_url").await?.is_empty() {
            let url = format!("https://{}", SocketAddr::new(self.machine.public_address(), CONSOLE_PORT));
            node.set("console_url", url).await?;
        }
        Ok(served)
    }

    async fn change_list(&self, node: &mut Process, report: &Report) -> Result<Vec<VirtualIp>> {
        let list = node.served().await?;
        let before = list.as_ref().unwrap_or(&self.running);
        let is_listed = |address: IpAddr| before.iter().any(|old| old.address == address);
        let is_first_list = list.is_none() && self.running.is_empty();
        let mut add = if self.args.vip.is_empty() && !is_first_list { Vec::new() } else { self.of_machine(0) };
        add.retain(|vip| !is_listed(vip.address));
        let remove: Vec<IpAddr> = self.dropped.iter().copied().filter(|old| is_listed(*old)).collect();
        if let Some(id) = self.args.virtual_router_id {
            match add.first_mut() {
                Some(first) => first.router_id = id,
                None if before.iter().any(|old| old.router_id == id) => {}
                None => report.warn("--virtual-router-id is not used: the cluster has the addresses, with other ids"),
            }
        }
        if let Some(list) = list.as_ref().filter(|_| add.is_empty() && remove.is_empty()) {
            return Ok(list.clone());
        }

        self.must_be_free(&add, node).await?;
        let request = v1::ChangeVirtualIpsRequest {
            add: add.iter().map(served_out).collect(),
            remove: remove.iter().map(ToString::to_string).collect(),
            // No machine may follow yet, so setup has asked the network itself. Only the cluster can judge a removal.
            force: remove.is_empty(),
            running: Some(v1::ServedAddresses {
                addresses: self.running.iter().map(served_out).collect(),
                revision: 0,
            }),
            options: options(),
        };
        let reply = node.admin.send(rpc::ChangeVirtualIps, &request).await?;
        reply.warnings.iter().for_each(|warning| report.warn(warning));
        let served = node.served().await?.unwrap_or_default();
        if !self.machine.is_founding {
            report.changed(format!("the cluster serves {}", listed(&served)));
        }
        Ok(served)
    }

    /// The plan has not asked about an address that the setting `virtual_addresses` names.
    async fn must_be_free(&self, add: &[VirtualIp], node: &mut Process) -> Result<()> {
        let fronts = node.fronts().await?;
        let local = checks::addresses()?;
        let is_held = |address: IpAddr| {
            !super::holders(&fronts, address).is_empty() || local.iter().any(|local| local.network.addr() == address)
        };
        let unheld = add.iter().filter(|vip| !self.machine.is_founding && !is_held(vip.address));
        for held in unheld.filter_map(|vip| self.surroundings.place(vip).ok()) {
            choice::must_be_free(&held, "take the address from that machine, or choose another --vip").await?;
        }
        Ok(())
    }

    /// Machines of 0.5.0 have all addresses in one group, and each has its own list. So the list cannot change while keepalived
    /// runs on any machine.
    async fn before_the_upgrade_has_ended(&self, node: &mut Process) -> Result<Vec<VirtualIp>> {
        let present_id = self.running.first().map(|vip| vip.router_id);
        let default_id = VirtualIp::default_router_id(self.machine.public_address());
        let wanted = self.of_machine(self.args.virtual_router_id.or(present_id).unwrap_or(default_id));
        let as_set = |vips: &[VirtualIp]| vips.iter().map(|vip| (vip.address, vip.router_id)).collect::<BTreeSet<_>>();
        if self.is_live && !self.running.is_empty() {
            if self.running.iter().all(|vip| !self.dropped.contains(&vip.address))
                && (self.args.vip.is_empty() || as_set(&wanted).is_subset(&as_set(&self.running)))
            {
                return Ok(self.running.clone());
            }
            let cause = "the cluster's upgrade is not finished, and two machines would hold a virtual IP at once";
            let fix = "when all machines are upgraded: sudo posthousectl cluster upgrade finish";
            return Err(Obstacle::new("the virtual IPs cannot change yet", cause, fix).into());
        }

        let mut all: BTreeSet<IpAddr> = node.virtual_ips().await?.iter().map(|vip| vip.address).collect();
        let known = all.clone();
        all.retain(|address| !self.dropped.contains(address));
        all.extend(wanted.iter().map(|vip| vip.address));
        if all != known {
            node.set("virtual_addresses", listed(&Vec::from_iter(all))).await?;
        }
        Ok(wanted)
    }

    fn of_machine(&self, router_id: u8) -> Vec<VirtualIp> {
        super::of_record(self.machine, self.surroundings, router_id)
    }
}
