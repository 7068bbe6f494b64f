//! The files of keepalived for one front, which move the virtual IP (VRRP). The text names all events that take the
//! address away from a front; the others only lower its priority. Callers check each value.

use std::fmt::Write as _;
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
    /// Addresses with their prefix lengths.
    pub vips: &'a [String],
    pub interface: &'a str,
    pub virtual_router_id: u8,
    /// The front's program and file, as in the process list, if keepalived is to notice the end of the process at once.
    pub process: Option<(&'a Path, &'a Path)>,
    pub script_user: &'a str,
}

/// The same for all fronts, so that a front that comes back does not take the address from another one.
const PRIORITY: u8 = 100;
/// How much a front that is not ready loses. It can still hold the address if no front is ready.
const NOT_READY_WEIGHT: i16 = -50;

/// The text of `keepalived.conf`.
#[must_use]
pub fn configuration(args: &Keepalived<'_>) -> String {
    let Keepalived { writer, own_address, http, vips, interface, virtual_router_id, script_user, .. } = args;
    let curl = format!("/usr/bin/curl --fail --silent --output /dev/null --max-time 1 http://{http}");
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

vrrp_instance posthouse {{
    state BACKUP
    interface {interface}
    virtual_router_id {virtual_router_id}
    # The same on every front, so a front that comes back does not take the address from another one. nopreempt would
    # also leave the address with a front that is not ready.
    priority {PRIORITY}
    advert_int 0.1
    garp_master_delay 1
",
        name = args.front,
    );
    text.push_str(args.peers);
    // In the first list, keepalived ignores addresses of another family than unicast_src_ip.
    let is_spoken = |vip: &&String| vip.contains(':') == own_address.is_ipv6();
    let (spoken, others): (Vec<_>, Vec<_>) = vips.iter().partition(is_spoken);
    for (block, vips) in [("virtual_ipaddress", spoken), ("virtual_ipaddress_excluded", others)] {
        if vips.is_empty() {
            continue;
        }
        let _ = writeln!(text, "    {block} {{");
        for vip in vips {
            let _ = writeln!(text, "        {vip} dev {interface}");
        }
        text.push_str("    }\n");
    }
    if args.process.is_some() {
        text.push_str("    track_process {\n        posthouse_front\n    }\n");
    }
    text.push_str(
        "    track_script {
        posthouse_livez
        posthouse_readyz
    }
}
",
    );
    text
}

/// When keepalived is killed, its address stays on the machine although another front takes it over
/// (acassen/keepalived issue 2361). systemd removes the address and restarts keepalived.
#[must_use]
pub fn drop_in(writer: &str, interface: &str, vips: &[String]) -> String {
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
    for vip in vips {
        let _ = writeln!(text, "ExecStopPost=-/sbin/ip address del {vip} dev {interface}");
    }
    text
}

/// The lines that name the other fronts. Without peers keepalived uses multicast, with or without these lines.
#[must_use]
pub fn unicast(own_address: IpAddr, peers: &[String]) -> String {
    if peers.is_empty() {
        return String::new();
    }
    let peers: String = peers.iter().map(|peer| format!("        {peer}\n")).collect();
    format!("    unicast_src_ip {own_address}\n    unicast_peer {{\n{peers}    }}\n")
}
