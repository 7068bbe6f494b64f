//! The files of keepalived for one front, which move the virtual IP (VRRP). The text names all events that take the
//! address away from a front; the others only lower its priority. Callers check each value.

use std::collections::BTreeSet;
use std::fmt::{self, Write as _};
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

/// What the configuration of one front is made of.
pub struct Keepalived<'a> {
    /// The command that writes the file.
    pub writer: &'a str,
    pub front: &'a str,
    pub own_address: IpAddr,
    /// Where the front's health pages are.
    pub http: SocketAddr,
    /// The lines of [`unicast`], or a line that includes them.
    pub peers: &'a str,
    /// The interface of `own_address`, over which the fronts advertise.
    pub interface: &'a str,
    pub groups: &'a [Group],
    /// The front's program and file, as in the process list, if keepalived is to notice the end of the process at once.
    pub process: Option<(&'a Path, &'a Path)>,
    pub script_user: &'a str,
    /// The program that asks the health pages: [`CURL`], or a script that runs it.
    pub curl: &'a str,
}

/// A VRRP group. Its addresses move together, and its members must agree on those that it advertises.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group {
    pub id: u8,
    pub addresses: Vec<HeldAddress>,
}

/// A virtual IP on a card.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeldAddress {
    pub address: IpAddr,
    pub prefix_length: u8,
    pub interface: String,
}

impl Group {
    /// An advertisement has only the addresses of its sender's IP version.
    #[must_use]
    pub fn advertised_from(&self, sender: IpAddr) -> BTreeSet<IpAddr> {
        let addresses = self.addresses.iter().map(|held| held.address);
        addresses.filter(|address| address.is_ipv4() == sender.is_ipv4()).collect()
    }
}

/// As keepalived and `ip` write it.
impl fmt::Display for HeldAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{} dev {}", self.address, self.prefix_length, self.interface)
    }
}

pub const CURL: &str = "/usr/bin/curl";

/// The same for all fronts, so that a front that comes back does not take the address from another one.
const PRIORITY: u8 = 100;
/// How much a front that is not ready loses. It can still hold the address if no front is ready.
const NOT_READY_WEIGHT: i16 = -50;

/// The text of `keepalived.conf`.
#[must_use]
pub fn configuration(args: &Keepalived<'_>) -> String {
    let Keepalived { writer, http, script_user, curl, .. } = args;
    let curl = format!("{curl} --fail --silent --output /dev/null --max-time 1 http://{http}");
    let process = if let Some((posthouse, front_file)) = args.process {
        let [posthouse, front_file] = [posthouse, front_file].map(Path::display);
        format!(
            "# If the process ends, the front gives up the address at once. The command line must start like this, also \
             after an
# upgrade (--takeover comes last).
vrrp_track_process posthouse_front {{
    process \"{posthouse}\" front --config {front_file}
    param_match partial
    quorum 1
}}"
        )
    } else {
        "# If the process ends, the next check finds that out, within a second.".to_owned()
    };
    let mut text = format!(
        "# keepalived for front {name}, written by: {writer}. One file for each front.
# Check it: keepalived -t -f THIS. Read its output; the exit code is not reliable.

global_defs {{
    router_id {name}
    # Version 2 counts in whole seconds.
    vrrp_version 3
    enable_script_security
    script_user {script_user}
    # Repeat the announcement every 10 seconds, for switches that have forgotten it.
    vrrp_garp_master_refresh 10
    # Another front takes over after 0.3 seconds without advertisements, so keepalived needs a high priority.
    vrrp_priority -20
}}

{process}

# If the process hangs, the front gives up the address. keepalived runs scripts at most once a second.
vrrp_script posthouse_livez {{
    script \"{curl}/livez\"
    interval 1
    timeout 2
    fall 1
    rise 2
}}

# If the front is drained or has no healthy node, another front takes the address. This only lowers the priority: if no
# front is ready, one of them still keeps the address.
vrrp_script posthouse_readyz {{
    script \"{curl}/readyz\"
    interval 1
    timeout 2
    fall 1
    rise 2
    weight {NOT_READY_WEIGHT}
}}
",
        name = args.front,
    );
    for group in args.groups {
        text.push_str(&instance(args, group, args.peers));
    }
    if args.groups.is_empty() {
        // Without a group keepalived ends, and could not be reloaded for the next address.
        let idle = Group { id: u8::MAX, addresses: Vec::new() };
        text.push_str(&instance(args, &idle, &unicast(args.own_address, &[])));
    }
    text
}

fn instance(args: &Keepalived<'_>, group: &Group, peers: &str) -> String {
    let Group { id, addresses } = group;
    let mut text = format!(
        "
vrrp_instance posthouse_{id} {{
    state BACKUP
    interface {interface}
    virtual_router_id {id}
    # The same on every front, so a front that comes back does not take the address from another one. nopreempt would
    # also leave the address with a front that is not ready.
    priority {PRIORITY}
    advert_int 0.1
    garp_master_delay 1
{peers}",
        interface = args.interface,
    );

    let is_ipv4 = args.own_address.is_ipv4();
    let (advertised, others): (Vec<_>, Vec<_>) = addresses.iter().partition(|held| held.address.is_ipv4() == is_ipv4);
    let mut advertised: Vec<String> = advertised.into_iter().map(address_line).collect();
    if advertised.is_empty() {
        // A group must advertise an address of its own IP version. No other machine can reach this address.
        advertised.push(if is_ipv4 { format!("127.0.25.{id}/32 dev lo") } else { format!("fe80::25:{id}/128 dev lo") });
    }
    let others: Vec<String> = others.into_iter().map(address_line).collect();
    for (block, lines) in [("virtual_ipaddress", advertised), ("virtual_ipaddress_excluded", others)] {
        if !lines.is_empty() {
            let _ = writeln!(text, "    {block} {{\n        {}\n    }}", lines.join("\n        "));
        }
    }

    if args.process.is_some() {
        text.push_str("    track_process {\n        posthouse_front\n    }\n");
    }
    text + "    track_script {\n        posthouse_livez\n        posthouse_readyz\n    }\n}\n"
}

/// The kernel prefers the newest IPv6 address as a source, and never a deprecated address (RFC 6724 §5, rule 3). Of IPv4
/// it takes the first address in a network.
fn address_line(held: &HeldAddress) -> String {
    if held.address.is_ipv6() { format!("{held} preferred_lft 0") } else { held.to_string() }
}

/// When keepalived is killed, its address stays on the machine although another front takes it over
/// (acassen/keepalived issue 2361). systemd removes the address and restarts keepalived.
#[must_use]
pub fn drop_in(writer: &str, groups: &[Group]) -> String {
    let mut text = format!(
        "# A drop-in for keepalived.service, written by: {writer}.
# When keepalived is killed, its address stays on this machine although another front takes it over. This removes it.
[Unit]
StartLimitIntervalSec=0

[Service]
Restart=always
RestartSec=1
KillMode=control-group
"
    );
    for held in groups.iter().flat_map(|group| &group.addresses) {
        let _ = writeln!(text, "ExecStopPost=-/sbin/ip address del {held}");
    }
    text
}

/// The lines that name the other fronts. Without peers keepalived would use multicast, and so meet every router with the
/// same id. A front that is alone therefore advertises to an address that does not leave its machine.
#[must_use]
pub fn unicast(own_address: IpAddr, peers: &[String]) -> String {
    let nowhere = [if own_address.is_ipv4() { "127.0.0.2" } else { "ff01::25" }.to_owned()];
    let peers = if peers.is_empty() { &nowhere } else { peers };
    format!("    unicast_src_ip {own_address}\n    unicast_peer {{\n        {}\n    }}\n", peers.join("\n        "))
}
