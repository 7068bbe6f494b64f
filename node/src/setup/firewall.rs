//! Finds ufw and firewalld, and words the rules for them. Setup changes no firewall. Rules in a table of nftables do not help
//! beside these programs, because each table must let a packet pass.

use std::net::IpAddr;

use ipnet::IpNet;
use posthouse_policy::advice::command;

use super::checks::listed;
use super::error::{Obstacle, Result};
use super::machine::{CLUSTER_PORT, CONSOLE_PORT, SMTP_PORTS};
use super::{system, values};

const SMTP_PORT: u16 = SMTP_PORTS[0].0;

enum Firewall {
    /// With its status.
    Ufw(String),
    /// With the zone of the machine's card.
    Firewalld(String),
    /// None, or rules of the administrator.
    Other,
}

/// Commands, or else rules of nftables. They name the whole network, so that a further machine needs no new rule.
pub(super) async fn rules(address: IpAddr) -> String {
    let network = values::local_address(address).map_or_else(|_| address.into(), |own| own.network.trunc());
    let (mut public, mut inner): (Vec<u16>, Vec<u16>) = SMTP_PORTS.into_iter().unzip();
    public.push(CONSOLE_PORT);
    inner.push(CLUSTER_PORT);
    match find(address).await {
        Firewall::Ufw(_) => for_ufw(&public, &inner, network),
        Firewall::Firewalld(zone) => for_firewalld(&public, &inner, network, &zone),
        Firewall::Other => {
            let from = format!("{} saddr {network}", if address.is_ipv4() { "ip" } else { "ip6" });
            format!(
                "tcp dport {{ {} }} accept  # devices, console\n\
                 {from} tcp dport {{ {} }} accept  # cluster\n\
                 {from} meta l4proto 112 accept  # VRRP",
                listed(&public),
                listed(&inner)
            )
        }
    }
}

/// Refuses only if no rule can let a device in. Which devices a rule admits, only a connection shows.
pub(super) async fn must_let_devices_in(address: IpAddr) -> Result<()> {
    let name = match find(address).await {
        Firewall::Ufw(status) if !ufw_may_admit(&status) => "ufw",
        Firewall::Firewalld(_) if !firewalld_may_admit().await => "firewalld",
        Firewall::Ufw(_) | Firewall::Firewalld(_) | Firewall::Other => return Ok(()),
    };
    let cause = format!("{name} is active, and none of its rules opens port {SMTP_PORT}");
    Err(Obstacle::new("devices could not connect", cause, rules(address).await).into())
}

async fn find(address: IpAddr) -> Firewall {
    // Programs run without a locale here, so ufw answers in English.
    let status = system::output(&command!("ufw status verbose")).await.unwrap_or_default();
    if status.lines().any(|line| line == "Status: active") {
        return Firewall::Ufw(status);
    }
    if !system::is_active("firewalld").await {
        return Firewall::Other;
    }
    let interface = values::local_address(address).map(|own| own.interface).unwrap_or_default();
    let zone = match system::output(&command!("firewall-cmd --get-zone-of-interface", interface)).await {
        Ok(zone) => Ok(zone),
        Err(_) => system::output(&command!("firewall-cmd --get-default-zone")).await,
    };
    zone.map_or(Firewall::Other, Firewall::Firewalld)
}

fn for_ufw(public: &[u16], inner: &[u16], network: IpNet) -> String {
    let [public, inner] = [public, inner].map(|ports| ports.iter().map(u16::to_string).collect::<Vec<_>>().join(","));
    format!(
        "{}\n{}\n{}",
        command!("sudo ufw allow", format!("{public}/tcp")),
        command!("sudo ufw allow from", network, "to any port", inner, "proto tcp"),
        command!("sudo ufw allow from", network, "proto vrrp")
    )
}

fn for_firewalld(public: &[u16], inner: &[u16], network: IpNet, zone: &str) -> String {
    let change = || command!("sudo firewall-cmd --permanent --zone", zone);
    let family = if network.addr().is_ipv4() { "ipv4" } else { "ipv6" };
    let matches =
        inner.iter().map(|port| format!("port port={port} protocol=tcp")).chain(["protocol value=112".to_owned()]);
    let from_network = matches.map(|what| {
        change().option("--add-rich-rule", [format!("rule family={family} source address={network} {what} accept")])
    });
    let for_all = change().option("--add-port", public.iter().map(|port| format!("{port}/tcp")));
    let lines = [for_all].into_iter().chain(from_network).chain([command!("sudo firewall-cmd --reload")]);
    lines.map(|line| line.to_string()).collect::<Vec<_>>().join("\n")
}

/// `status` is that of `ufw status verbose`. A rule names its ports before its action, or has all ports.
fn ufw_may_admit(status: &str) -> bool {
    let admits = |line: &str| {
        let Some((to, _)) = line.split_once(" ALLOW IN ").or_else(|| line.split_once(" LIMIT IN ")) else {
            return false;
        };
        let words = to.split_whitespace().filter_map(|word| word.split('/').next());
        let is_ports = |word: &&str| word.bytes().all(|byte| byte.is_ascii_digit() || b",:".contains(&byte));
        let ports = words.filter(is_ports).find(|word| word.parse::<IpAddr>().is_err());
        let is_other_protocol = ["/vrrp", "/udp"].iter().any(|protocol| line.contains(protocol));
        !is_other_protocol && ports.is_none_or(|ports| ports.split(',').any(has_smtp))
    };
    status.contains("allow (incoming)") || status.lines().any(admits)
}

async fn firewalld_may_admit() -> bool {
    let Ok(zones) = system::output(&command!("firewall-cmd --list-all-zones")).await else { return true };
    let default = system::output(&command!("firewall-cmd --get-default-zone")).await.unwrap_or_default();
    let is_in_use = |zone: &&str| {
        let title = zone.lines().next().unwrap_or_default();
        title.contains("active") || title.split(' ').next() == Some(&default)
    };
    zones.split("\n\n").map(str::trim).filter(is_in_use).flat_map(str::lines).any(zone_line_admits)
}

/// A service of the administrator and a rich rule may have any port.
fn zone_line_admits(line: &str) -> bool {
    const WITHOUT_SMTP: [&str; 5] = ["ssh", "dhcpv6-client", "cockpit", "mdns", "samba-client"];
    match line.split_whitespace().collect::<Vec<_>>().as_slice() {
        ["target:", target] => *target == "ACCEPT",
        ["services:", services @ ..] => services.iter().any(|service| !WITHOUT_SMTP.contains(service)),
        ["ports:", ports @ ..] => ports.iter().filter_map(|port| port.strip_suffix("/tcp")).any(has_smtp),
        ["protocols:", protocols @ ..] => protocols.contains(&"tcp"),
        ["rule", ..] => true,
        _ => false,
    }
}

/// For a port, or a range of ports.
fn has_smtp(ports: &str) -> bool {
    let (first, last) = ports.split_once([':', '-']).unwrap_or((ports, ports));
    first.parse::<u16>().is_ok_and(|first| first <= SMTP_PORT)
        && last.parse::<u16>().is_ok_and(|last| last >= SMTP_PORT)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_of_ufw_that_could_admit_a_device_counts() {
        for (line, expected) in [
            ("22/tcp                     ALLOW IN    Anywhere", false),
            ("22/tcp (OpenSSH (v6))      LIMIT IN    Anywhere (v6)", false),
            ("2525,2587,7180/tcp         ALLOW IN    10.20.0.0/24", false),
            ("Anywhere                   ALLOW IN    10.20.0.0/24/vrrp", false),
            ("25/tcp                     DENY IN     Anywhere", false),
            ("25,465,587,8443/tcp        ALLOW IN    Anywhere", true),
            ("10.20.0.25 20:30/tcp       ALLOW IN    10.20.31.0/24", true),
            ("Anywhere on ens192         ALLOW IN    10.0.0.0/8", true),
            ("Default: allow (incoming), allow (outgoing), disabled (routed)", true),
        ] {
            assert_eq!(ufw_may_admit(line), expected, "{line}");
        }
    }
}
