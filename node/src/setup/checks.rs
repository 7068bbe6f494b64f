//! What can be in the way on this machine. No check changes a file, a service or a firewall.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;

use posthouse_policy::advice::{CommandLine, command};
use posthouse_runtime::interfaces::{LocalAddress, local_addresses};

use super::error::{Obstacle, Result, SetupError};
use super::files::{DIRECTORY, PEER_LIST};
use super::machine::{FRONT_DATA, Machine};
use super::system::{self, FRONT_UNIT, KEEPALIVED_UNIT, NODE_UNIT, PEERS_UNIT};
use crate::start_check::try_bind;

/// The default ports of the health pages of node and front.
const HTTP_PORTS: [u16; 2] = [9180, 9190];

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
    let mut sockets =
        [machine.front_sockets(&machine.vips()), machine.node_sockets(), vec![machine.console_socket()]].concat();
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

/// Whether the address is a lease, as from DHCP.
pub(super) async fn is_dynamic(address: IpAddr) -> bool {
    system::output(&command!("ip -oneline address show dynamic to", address)).await.is_ok_and(|found| !found.is_empty())
}

pub(super) const NOT_OURS: &str = "setup replaces only what it has written itself";

/// For a machine that setup has not seen before.
pub(super) fn nothing_exists(paths: &[&str]) -> Result<()> {
    let found = paths.iter().filter(|path| Path::new(path).symlink_metadata().is_ok());
    let obstacles = found.map(|path| {
        let fix = format!("go on by hand (docs/install-by-hand.md); or, if nothing needs it:\n{}", set_aside(path));
        Obstacle::new(format!("{path} is in the way"), NOT_OURS, fix)
    });
    SetupError(obstacles.collect()).into_result()
}

pub(super) fn set_aside(path: &str) -> CommandLine {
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

pub(super) fn listed(values: &[impl Display]) -> String {
    values.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}
