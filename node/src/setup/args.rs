//! The flags of `posthouse setup`. Each value is checked here, because it ends up in a file that root writes.

use std::io::IsTerminal;
use std::net::IpAddr;

use clap::Args;
use posthouse_client::virtual_ips;
use posthouse_policy::state::{FRONT_PREFIX, VirtualIp};
use posthouse_runtime::config_file::is_name;
use posthouse_runtime::interfaces::has_interface;

#[derive(Args, Default)]
#[command(after_help = "Examples:
  sudo posthouse setup
  sudo posthouse setup --vip 10.20.0.25 --smtp-name smtp.corp.example
  sudo posthouse setup --join
  sudo posthouse setup --join --replaces n3
  sudo posthouse setup --address 10.20.0.23

In a terminal it asks for what is missing. It can be repeated, and goes on after an interruption.
Exit codes: 0 done, 1 a check or step has failed, 2 wrong usage.")]
pub(crate) struct SetupArgs {
    /// Virtual IP: a free address in a network of this machine, to which devices send; repeat it for more [default: the cluster's]
    #[arg(long, value_name = "IP", value_parser = virtual_ips::parse)]
    pub vip: Vec<VirtualIp>,
    /// Run no keepalived here; devices send to this machine's own address, or to a load balancer
    #[arg(long, conflicts_with_all = ["vip", "interface", "virtual_router_id"])]
    pub no_vip: bool,
    /// DNS name that devices use, for the first certificate of a new cluster
    #[arg(long, value_name = "NAME", value_parser = host_name, conflicts_with = "join")]
    pub smtp_name: Option<String>,
    /// Join a cluster: asks for the join token, or reads it from standard input. A token in the arguments is logged by sudo,
    /// and so is revoked after its first use
    #[arg(long, value_name = "TOKEN")]
    #[allow(clippy::option_option, reason = "clap's type for a flag whose value is optional")]
    pub join: Option<Option<String>>,
    /// Take the place of this node, whose machine is lost
    #[arg(long, value_name = "NODE", requires = "join")]
    pub replaces: Option<String>,
    /// Name of the node [default: the host name]
    #[arg(long, value_parser = name)]
    pub name: Option<String>,
    /// Name of the node in SMTP greetings [default: the host name with its domain]
    #[arg(long, value_name = "NAME", value_parser = host_name)]
    pub fqdn: Option<String>,
    /// This machine's address in the cluster; on a member, its new address [default: its address in the network of the virtual IP]
    #[arg(long, value_name = "IP")]
    pub address: Option<IpAddr>,
    /// With a new --address: the new address of another machine, if all machines move
    #[arg(long, value_name = "IP", requires = "address", conflicts_with = "join")]
    pub peer: Vec<IpAddr>,
    /// Name of a new cluster [default: mail]
    #[arg(long, value_name = "NAME", value_parser = name, conflicts_with = "join")]
    pub cluster: Option<String>,
    /// Interface for a --vip IP/LEN that lies in no network of this machine, and that your router sends here
    #[arg(long, value_name = "IF", value_parser = interface)]
    pub interface: Option<String>,
    /// VRRP id of the first new --vip, from 1 to 255 [default: the last number of the address]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..))]
    pub virtual_router_id: Option<u8>,
    /// Check, and show what would be done
    #[arg(long)]
    pub dry_run: bool,
    /// Ask nothing, and replace the virtual IP also while keepalived runs
    #[arg(long, short)]
    pub yes: bool,
    /// Exit with this code if something was changed, for Ansible and scripts
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    pub changed_exit_code: u8,
}

impl SetupArgs {
    pub(super) fn may_ask(&self) -> bool {
        !self.yes && std::io::stdin().is_terminal() && std::io::stderr().is_terminal()
    }
}

pub(crate) fn name(text: &str) -> Result<String, &'static str> {
    if is_name(text) && is_name(&format!("{FRONT_PREFIX}{text}")) {
        return Ok(text.to_owned());
    }
    Err("expected 1 to 57 letters, digits or hyphens")
}

pub(super) fn host_name(text: &str) -> Result<String, &'static str> {
    let name = text.strip_suffix('.').unwrap_or(text);
    if name.len() <= 253 && name.split('.').all(is_name) && name.parse::<IpAddr>().is_err() {
        return Ok(name.to_ascii_lowercase());
    }
    Err("expected a DNS name, such as smtp.corp.example")
}

pub(super) fn is_interface_name(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

fn interface(text: &str) -> Result<String, &'static str> {
    if !is_interface_name(text) {
        return Err("keepalived needs a name of letters, digits and - _ .");
    }
    if has_interface(text) {
        Ok(text.to_owned())
    } else {
        Err("this machine has no such interface; leave the flag out")
    }
}
