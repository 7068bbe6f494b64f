//! What can be in the way on this machine and in its network. No check changes a file, a service or a firewall.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::path::Path;
use std::time::Duration;

use ipnet::IpNet;
use posthouse_policy::advice::{CommandLine, command};
use posthouse_runtime::interfaces::{LocalAddress, local_addresses};

use super::args::{self, SetupArgs, Vip};
use super::cluster::NEW_LINE;
use super::error::{Obstacle, Result, SetupError};
use super::files::{self, Author, DIRECTORY, KEEPALIVED_FILE, PEER_LIST};
use super::machine::{CLUSTER_PORT, CONSOLE_PORT, FRONT_DATA, Machine, SMTP_PORTS, VirtualIps, any_address};
use super::system::{self, FRONT_UNIT, KEEPALIVED_UNIT, NODE_UNIT, PEERS_UNIT};
use super::terminal::print;
use crate::start_check::try_bind;

/// The default ports of the health pages of node and front.
const HTTP_PORTS: [u16; 2] = [9180, 9190];
/// The kernel sends its second ARP request after a second.
const NEIGHBOUR_WAIT: Duration = Duration::from_millis(1500);
/// RFC 863.
const DISCARD_PORT: u16 = 9;

pub(super) fn addresses() -> Result<Vec<LocalAddress>> {
    Ok(local_addresses()
        .map_err(|error| Obstacle::new("the addresses of this machine are unknown", error, "ip address"))?)
}

pub(super) fn programs(needs_keepalived: bool) -> Result<()> {
    let mut needed = vec![("posthousectl", "posthousectl"), ("ip", "iproute2")];
    if needs_keepalived {
        needed.extend([("keepalived", "keepalived"), ("curl", "curl")]);
    }
    needed.retain(|(program, _)| !system::has_program(program));
    if needed.is_empty() {
        return Ok(());
    }
    let (programs, packages): (Vec<_>, Vec<_>) = needed.into_iter().unzip();
    let install = if system::has_program("dnf") { command!("sudo dnf install") } else { command!("sudo apt install") };
    Err(Obstacle::new("a program is missing", format!("setup needs {}", listed(&programs)), install.values(packages))
        .into())
}

/// Finds the programs that listen on ports of node and front.
pub(super) async fn ports(machine: &Machine) -> Result<()> {
    let mut sockets = [machine.front_sockets(), machine.node_sockets(), vec![machine.console_socket()]].concat();
    sockets.extend(HTTP_PORTS.map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port))));
    let mut taken: BTreeMap<Option<Listener>, Vec<u16>> = BTreeMap::new();
    for socket in sockets {
        if try_bind(socket).is_err_and(|error| error.kind() == ErrorKind::AddrInUse) {
            taken.entry(listener(socket.port()).await).or_default().push(socket.port());
        }
    }

    let obstacles = taken.into_iter().filter_map(|(listener, ports)| {
        let what = format!("port {} is in use", listed(&ports));
        let Some(Listener { program, unit }) = listener else {
            return Some(Obstacle::new(
                what,
                "another program listens on it",
                "stop the program that sudo ss -ltnp shows",
            ));
        };
        let fix = match unit {
            Some(unit) if unit == NODE_UNIT || unit == FRONT_UNIT => return None,
            // "disable --now" does not stop a service with an init script, such as Debian's Exim.
            Some(unit) => {
                format!("{}\n{}", command!("sudo systemctl stop", unit), command!("sudo systemctl disable", unit))
            }
            None => "stop that program".to_owned(),
        };
        Some(Obstacle::new(what, format!("{program} listens on it"), fix))
    });
    SetupError(obstacles.collect()).into_result()
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Listener {
    program: String,
    unit: Option<String>,
}

async fn listener(port: u16) -> Option<Listener> {
    let sockets = system::output(&command!("ss -Hltnp sport =", format!(":{port}"))).await.ok()?;
    let pid: u32 = sockets.rsplit_once("pid=")?.1.split(',').next()?.parse().ok()?;
    let program = std::fs::read_link(format!("/proc/{pid}/exe")).ok()?.display().to_string();
    let groups = std::fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
    let service = groups
        .lines()
        .filter(|line| line.contains("/system.slice/"))
        .find_map(|line| line.rsplit('/').next()?.strip_suffix(".service"));
    // Debian's Postfix runs as postfix@-, which the unit postfix starts. A program that was typed may be in ssh's unit.
    let unit = service.map(|unit| unit.trim_end_matches("@-")).filter(|unit| !["ssh", "sshd"].contains(unit));
    Some(Listener { program, unit: unit.map(str::to_owned) })
}

/// Finds interface and prefix length of each virtual IP, and checks that it is free unless it is among `ours`.
pub(super) async fn virtual_ips(
    wanted: &[Vip],
    ours: &[IpAddr],
    own: &LocalAddress,
    args: &SetupArgs,
) -> Result<VirtualIps> {
    if wanted.is_empty() {
        return Ok(VirtualIps::default());
    }
    let interface = args.interface.as_ref().unwrap_or(&own.interface);
    let interface = args::interface(interface)
        .map_err(|cause| Obstacle::new(format!("{interface:?} cannot be used"), cause, "rename the interface"))?;
    let local = addresses()?;
    let choose = format!("choose a free address in {}", own.network.trunc());

    let mut networks = Vec::new();
    for Vip { address, network } in wanted {
        let near = local.iter().find(|local| local.interface == interface && local.network.contains(address));
        let near = near.and_then(|local| IpNet::new(*address, local.network.prefix_len()).ok());
        let network = if args.interface.is_some() || near.is_some() { network.or(near) } else { None };
        let Some(network) = network else {
            let cause = format!(
                "this machine has {} on {interface}, and a virtual IP moves only within one network",
                own.network
            );
            let fix =
                if ours.contains(address) { "move this machine to that network, or add --no-vip" } else { &choose };
            return Err(Obstacle::new(format!("the virtual IP {address} is in another network"), cause, fix).into());
        };
        if network.max_prefix_len() - network.prefix_len() > 1
            && [network.network(), network.broadcast()].contains(address)
        {
            return Err(Obstacle::new(
                format!("{address} cannot be a virtual IP"),
                "it is the first or last address of its network",
                choose,
            )
            .into());
        }
        if !ours.contains(address) {
            let what = format!("the virtual IP {address} is in use");
            if local.iter().any(|local| local.network.addr() == *address) {
                return Err(Obstacle::new(what, "it is an address of this machine", choose).into());
            }
            if let Some(mac) = neighbour(*address, &interface).await {
                let fix = format!("{choose}\nTo join a cluster that has this address, get the command {NEW_LINE}");
                return Err(
                    Obstacle::new(what, format!("the machine with the MAC address {mac} answers for it"), fix).into()
                );
            }
        }
        if !networks.contains(&network) {
            networks.push(network);
        }
    }
    if networks.iter().all(|network| network.addr().is_ipv4() != own.network.addr().is_ipv4()) {
        let what = format!("no virtual IP has the IP version of {}", own.network.addr());
        return Err(Obstacle::new(
            what,
            "keepalived needs both of one version",
            "add such a --vip, or choose another --address",
        )
        .into());
    }
    Ok(VirtualIps { interface, networks })
}

/// The MAC address of the machine that has `address`. ARP and neighbour discovery also find a machine that ignores ping.
pub(super) async fn neighbour(address: IpAddr, interface: &str) -> Option<String> {
    ask_neighbour(address, interface).await.unwrap_or_else(|cause| {
        print(format!("warning  not checked whether another machine has {address}: {cause}"));
        None
    })
}

async fn ask_neighbour(address: IpAddr, interface: &str) -> std::result::Result<Option<String>, String> {
    // The kernel would trust an old entry of its cache for some seconds.
    let _ = system::output(&command!("ip neighbour flush to", address, "dev", interface)).await;
    let sent =
        UdpSocket::bind((any_address(address), 0)).and_then(|socket| socket.send_to(&[], (address, DISCARD_PORT)));
    sent.map_err(|error| format!("no packet can be sent there: {error}"))?;
    tokio::time::sleep(NEIGHBOUR_WAIT).await;
    let entries = system::output(&command!("ip -json neighbour show to", address, "dev", interface)).await?;
    let entries: serde_json::Value = serde_json::from_str(&entries).map_err(|error| error.to_string())?;
    Ok(entries[0]["lladdr"].as_str().map(str::to_owned))
}

/// Whether the address is a lease, as from DHCP.
pub(super) async fn is_dynamic(address: IpAddr) -> bool {
    system::output(&command!("ip -oneline address show dynamic to", address)).await.is_ok_and(|found| !found.is_empty())
}

/// A file that setup may not replace must have the virtual IPs, and take its peers from the cluster.
pub(super) fn keepalived_file(vips: &VirtualIps) -> Result<()> {
    if vips.networks.is_empty() || matches!(files::author(KEEPALIVED_FILE)?, Author::None | Author::Setup) {
        return Ok(());
    }
    let text = files::read(KEEPALIVED_FILE)?.unwrap_or_default();
    let has = |vip: &IpNet| {
        files::words(&text).any(|words| args::vip(words[0]).is_ok_and(|found| found.address == vip.addr()))
    };
    let fix = match vips.networks.iter().find(|vip| !has(vip)) {
        None if files::includes_peer_list(&text) => return Ok(()),
        None => format!("replace its unicast_src_ip and unicast_peer by this line:\ninclude {PEER_LIST}"),
        Some(vip) => format!("add {vip} to it; or, if nothing needs the file:\n{}", set_aside(KEEPALIVED_FILE)),
    };
    Err(Obstacle::new(format!("{KEEPALIVED_FILE} is in the way"), NOT_OURS, fix).into())
}

const NOT_OURS: &str = "setup replaces only what it has written itself";

/// For a machine that setup has not seen before.
pub(super) fn nothing_exists(paths: &[&str]) -> Result<()> {
    let found = paths.iter().filter(|path| Path::new(path).symlink_metadata().is_ok());
    let obstacles = found.map(|path| {
        let fix = format!("go on by hand (docs/install-by-hand.md); or, if nothing needs it:\n{}", set_aside(path));
        Obstacle::new(format!("{path} is in the way"), NOT_OURS, fix)
    });
    SetupError(obstacles.collect()).into_result()
}

fn set_aside(path: &str) -> CommandLine {
    command!("sudo mv --backup=numbered -T", path, format!("{path}.old"))
}

/// The commands that make this an empty machine again.
pub(super) fn reset(data_dir: &Path) -> String {
    let mut stop = command!("sudo systemctl disable --now", PEERS_UNIT, FRONT_UNIT, NODE_UNIT);
    if Path::new(PEER_LIST).exists() && system::has_program(KEEPALIVED_UNIT) {
        stop = stop.value(KEEPALIVED_UNIT);
    }
    let directories =
        [Path::new(DIRECTORY), data_dir, Path::new(FRONT_DATA)].into_iter().filter(|directory| directory.exists());
    format!("{stop}\n{}", command!("sudo find").values(directories.map(Path::display)).words("-mindepth 1 -delete"))
}

/// In the syntax of nftables. They name the whole network, so that a further machine needs no new rule.
pub(super) fn firewall_rules(address: IpAddr) -> String {
    let own = local_addresses().unwrap_or_default().into_iter().find(|local| local.network.addr() == address);
    let network = own.map_or_else(|| address.into(), |own| own.network.trunc());
    let from = format!("{} saddr {network}", if address.is_ipv4() { "ip" } else { "ip6" });
    let (front, node): (Vec<u16>, Vec<u16>) = SMTP_PORTS.into_iter().unzip();
    format!(
        "tcp dport {{ {}, {CONSOLE_PORT} }} accept  # devices, console\n\
         {from} tcp dport {{ {}, {CLUSTER_PORT} }} accept  # cluster\n\
         {from} meta l4proto 112 accept  # VRRP",
        listed(&front),
        listed(&node)
    )
}

pub(super) fn listed(values: &[impl Display]) -> String {
    values.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}
