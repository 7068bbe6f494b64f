//! `vip`: the addresses that devices send to, and that the fronts hold in turn.

use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use posthouse_client::parse;
use posthouse_client::virtual_ips::outside_test;
use posthouse_proto::rpc;
use posthouse_proto::v1::{ChangeVirtualIpsRequest, ServedAddress, WriteOptions};
use serde_json::json;

use crate::console::Console;
use crate::error::{Exit, Failure, code};
use crate::mutation::{Deed, WriteFlags, finish};
use crate::output::{self, Rows, or_dash};

/// The cluster asks its machines, issues certificates, and waits until the machines have followed.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);

/// `vip …`.
#[derive(Debug, Subcommand)]
pub(crate) enum VipCommand {
    /// List the virtual IPs with their holders
    List,
    /// Take over an address; the other virtual IPs keep answering
    Add(AddArgs),
    /// Give an address up; the other virtual IPs keep answering
    Remove(RemoveArgs),
}

/// Flags of `vip add`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl vip add 10.20.0.40
  posthousectl vip add 10.20.0.40 --wait-until-free

The address must lie in a network of the machines. It is refused while another machine answers for it.")]
pub(crate) struct AddArgs {
    /// The address; as IP/32 if it lies in another network, and your router sends it to the machines
    address: String,
    /// Wait until no other machine answers for the address, and take it then [default: 10m]
    #[arg(long, value_name = "TIME", num_args = 0..=1, require_equals = true, default_missing_value = "10m",
          value_parser = parse::patience, conflicts_with = "force")]
    wait_until_free: Option<Duration>,
    /// Do not ask the machines whether the address is free
    #[arg(long)]
    force: bool,
    /// Override the open-relay guard, if a connector lets the address relay; needs --reason
    #[arg(long)]
    accept_risk: bool,
    #[command(flatten)]
    write: WriteFlags,
}

/// Flags of `vip remove`.
#[derive(Debug, Args)]
#[command(before_help = "Examples:
  posthousectl vip remove 10.20.0.40

When the command has ended, another machine may take the address.")]
pub(crate) struct RemoveArgs {
    /// The address
    address: String,
    /// Also if a machine with an edited file of keepalived would keep the address
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    write: WriteFlags,
}

pub(crate) async fn run(command: VipCommand, console: &Console) -> Result<Exit, Failure> {
    match command {
        VipCommand::List => list(console).await,
        VipCommand::Add(args) => add(args, console).await,
        VipCommand::Remove(args) => remove(args, console).await,
    }
}

async fn list(console: &Console) -> Result<Exit, Failure> {
    let addresses = console.client().await?.cluster_status().await?.virtual_addresses;
    console.out.list("vip-list", &json!({ "virtual_addresses": addresses }), "virtual_addresses", "address", || {
        let mut rows = Rows::new(&["ADDRESS", "HOLDER", "FROM OUTSIDE", "SERVED BY"]);
        for one in &addresses {
            rows.push([
                one.address.clone(),
                or_dash(&one.fronts.join(", ")),
                outside_test(one),
                or_dash(&one.served_by.join(", ")),
            ]);
        }
        rows
    })?;
    Ok(Exit::Done)
}

async fn add(args: AddArgs, console: &Console) -> Result<Exit, Failure> {
    let AddArgs { address, wait_until_free, force, accept_risk, write } = args;
    let request = ChangeVirtualIpsRequest {
        add: vec![ServedAddress { address: address.clone(), router_id: 0 }],
        force,
        options: Some(write.options_at_risk(accept_risk)?),
        ..Default::default()
    };
    let mut client = console.client().await?;
    client.set_timeout(CHANGE_TIMEOUT);

    let began = Instant::now();
    let mut is_announced = false;
    // Each call takes seconds, in which the machines ask the network.
    let reply = loop {
        let failure = match client.write(rpc::ChangeVirtualIps, &request).await {
            Ok(reply) => break reply,
            Err(failure) => failure,
        };
        let Some(limit) = wait_until_free.filter(|_| failure.code() == code::VIRTUAL_IP_IN_USE) else {
            return Err(failure);
        };
        if write.dry_run {
            return Err(failure.with_fix("nothing else is in the way; without --dry-run, the command waits"));
        }
        if began.elapsed() >= limit {
            return Err(failure.with_fix("the time of --wait-until-free has run out; repeat the command"));
        }
        if !is_announced {
            output::note(&format!("waiting until {address} is free: {}", failure.cause()));
            is_announced = true;
        }
    };
    finish(console, &mut client, &write, reply, Deed::new("vip-add", "virtual IP", &address, "added")).await
}

async fn remove(args: RemoveArgs, console: &Console) -> Result<Exit, Failure> {
    let RemoveArgs { address, force, write } = args;
    let request = |dry_run| ChangeVirtualIpsRequest {
        remove: vec![address.clone()],
        force,
        options: Some(WriteOptions { dry_run, names_devices: false, ..write.options(false) }),
        ..Default::default()
    };
    let mut client = console.client().await?;
    client.set_timeout(CHANGE_TIMEOUT);

    let mut reply = client.write(rpc::ChangeVirtualIps, &request(true)).await?;
    if !write.dry_run {
        let consequences = ["devices that send to this address no longer reach the cluster".to_owned()];
        console.confirm(&format!("removing {address}"), &[&consequences[..], &reply.warnings].concat().join("\n"))?;
        reply = client.write(rpc::ChangeVirtualIps, &request(false)).await?;
    }
    finish(console, &mut client, &write, reply, Deed::new("vip-remove", "virtual IP", &address, "removed")).await
}
