//! Finds the names and the address of a new machine, and asks for what cannot be found.

use std::net::{IpAddr, SocketAddr, UdpSocket};

use posthouse_core::pki::JoinTokenText;
use posthouse_policy::advice::command;
use posthouse_proto::v1::SurveyReply;
use posthouse_runtime::interfaces::LocalAddress;

use super::args::{self, SetupArgs};
use super::checks::{self, listed};
use super::error::{Obstacle, Result};
use super::machine::{self, Machine, any_address};
use super::system;
use super::terminal::ask;

const DEFAULT_CLUSTER: &str = "mail";

/// Returns the join token, if the answer to the first question is one.
pub(super) fn ask_questions(args: &mut SetupArgs) -> Result<Option<String>> {
    let is_first = !args.vip.is_empty() || args.smtp_name.is_some() || args.cluster.is_some();
    if !is_first {
        let question = "To join a cluster, paste its join token. On the first machine, press Enter:";
        let token = ask(question, |text| JoinTokenText::decode(text).map(|_| text.to_owned()))?;
        if token.is_some() {
            args.join = Some(None);
            return Ok(token);
        }
    }
    if args.vip.is_empty() && !args.no_vip {
        args.vip.extend(ask(
            "Virtual IP, a free address of this network to which devices will send (Enter: none):",
            posthouse_client::virtual_ips::parse,
        )?);
        args.no_vip = args.vip.is_empty();
    }
    if args.smtp_name.is_none() {
        args.smtp_name =
            ask("DNS name that devices will use, such as smtp.corp.example (Enter: none):", args::host_name)?;
    }
    Ok(None)
}

pub(super) async fn new_machine(args: &SetupArgs, survey: Option<&SurveyReply>) -> Result<Machine> {
    let name = node_name(args)?;
    let Some(survey) = survey else {
        if args.vip.is_empty() && !args.no_vip {
            let fix = "on the first machine add --vip IP, or --no-vip; on a further machine add --join";
            return Err(Obstacle::new(
                "a flag is missing",
                "setup asks nothing without a terminal, or with --yes",
                fix,
            )
            .into());
        }
        let address = own_address(args, &[])?;
        let fqdn = fqdn(args, &name, args.smtp_name.as_deref()).await;
        let cluster = args.cluster.clone().unwrap_or_else(|| DEFAULT_CLUSTER.to_owned());
        return Ok(Machine {
            cluster,
            smtp_name: args.smtp_name.clone(),
            is_founding: true,
            has_secrets: true,
            ..Machine::new(name, fqdn, address)
        });
    };

    let nodes: Vec<IpAddr> =
        survey.nodes.iter().filter_map(|node| Some(node.address.parse::<SocketAddr>().ok()?.ip())).collect();
    let address = own_address(args, &nodes)?;
    let fqdn = fqdn(args, &name, Some(&survey.fqdn)).await;
    let cluster = args::name(&survey.cluster)
        .map_err(|cause| Obstacle::new("the cluster's name is not valid", cause, "see docs/install-by-hand.md"))?;
    Ok(Machine { cluster, cluster_id: survey.cluster_id.clone(), ..Machine::new(name, fqdn, address) })
}

pub(super) fn node_name(args: &SetupArgs) -> Result<String> {
    let host = rustix::system::uname().nodename().to_string_lossy().to_ascii_lowercase();
    let name = match (&args.name, host.split('.').next().unwrap_or_default()) {
        (Some(name), _) => Ok(name.clone()),
        (None, "localhost") => Err("each machine has this name"),
        (None, label) => args::name(label),
    };
    Ok(name.map_err(|cause| {
        Obstacle::new(format!("the host name {host:?} cannot name a node"), cause, "add --name NAME")
    })?)
}

/// The machine's own full name, or else `name` in the domain of `relative`.
pub(super) async fn fqdn(args: &SetupArgs, name: &str, relative: Option<&str>) -> String {
    if let Some(fqdn) = &args.fqdn {
        return fqdn.clone();
    }
    let host = system::output(&command!("hostname --fqdn")).await.unwrap_or_default();
    let domains = [host.as_str()].into_iter().chain(relative).filter_map(|full| Some(full.split_once('.')?.1));
    let mut names = domains
        .filter(|domain| *domain != "localdomain")
        .filter_map(|domain| args::host_name(&format!("{name}.{domain}")).ok());
    names.next().unwrap_or_else(|| name.to_owned())
}

/// The address from which this machine reaches the other nodes or the virtual IP, or else its only address.
pub(super) fn own_address(args: &SetupArgs, nodes: &[IpAddr]) -> Result<IpAddr> {
    let mut local: Vec<IpAddr> = checks::addresses()?.iter().map(|local| local.network.addr()).collect();
    let targets = nodes.iter().copied().chain(args.vip.iter().map(|vip| vip.address));
    let mut sources = targets.filter_map(|target| {
        // Connecting a UDP socket only asks the routing table.
        let socket = UdpSocket::bind((any_address(target), 0)).ok()?;
        socket.connect((target, machine::CLUSTER_PORT)).ok()?;
        Some(socket.local_addr().ok()?.ip())
    });
    if let Some(address) = args.address.or_else(|| sources.find(|source| local.contains(source))) {
        return Ok(address);
    }
    if local.iter().any(IpAddr::is_ipv4) {
        local.retain(IpAddr::is_ipv4);
    }
    let chosen = match local[..] {
        [only] => Some(only),
        [_, _, ..] if args.may_ask() => {
            ask(&format!("This machine's address in the cluster ({}):", listed(&local)), str::parse::<IpAddr>)?
        }
        _ => None,
    };
    let cause = format!("it has {} addresses: {}", local.len(), listed(&local));
    Ok(chosen.ok_or_else(|| Obstacle::new("this machine's address is unknown", cause, "add --address IP"))?)
}

pub(super) fn local_address(address: IpAddr) -> Result<LocalAddress> {
    let local = checks::addresses()?;
    let all: Vec<_> = local.iter().map(|local| local.network.addr()).collect();
    let own = local.into_iter().find(|local| local.network.addr() == address);
    Ok(own.ok_or_else(|| {
        Obstacle::new(
            format!("{address} is no address of this machine"),
            format!("it has {}", listed(&all)),
            "correct --address",
        )
    })?)
}
