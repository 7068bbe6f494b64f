//! Does a device that sends to a virtual IP reach its holder? The evidence is what the fronts report: who holds the
//! address, who else answers for it, and whether the other machines can connect to it.

use posthouse_policy::advice::{Warning, WarningKind, command};
use posthouse_proto::v1;

use crate::risk_words::{listed, mail_risk};

/// A failover, a drain and a restart of a front end sooner.
const CLOSED_SECS_MIN: u64 = 15;

pub(super) fn risks(status: &v1::ClusterStatusReply) -> Vec<Warning> {
    let found = status.virtual_addresses.iter().filter_map(|address| {
        let checks = checks(status, &address.address);
        let found = conflict(address, &checks).or_else(|| closed(address, &checks))?;
        Some(found.about("address", &address.address))
    });
    found.chain(status.virtual_addresses.iter().filter_map(|address| one_machine(status, address))).collect()
}

/// One front's look at an address.
struct Check<'a> {
    front: &'a str,
    report: &'a v1::FrontReport,
    result: &'a v1::AddressCheck,
}

fn checks<'a>(status: &'a v1::ClusterStatusReply, address: &str) -> Vec<Check<'a>> {
    let all = status.fronts.iter().filter_map(|front| {
        let report = front.report.as_ref()?;
        let result = report.address_checks.iter().find(|check| check.address == address)?;
        Some(Check { front: &front.name, report, result })
    });
    all.collect()
}

fn conflict(found: &v1::VirtualAddress, checks: &[Check<'_>]) -> Option<Warning> {
    let address = &found.address;
    // A front of 0.5.0 has no checks.
    let is_moving = |front: &&str| checks.iter().any(|check| check.front == *front && !check.result.has_settled_here);
    let holders: Vec<&str> = found.fronts.iter().map(String::as_str).filter(|front| !is_moving(front)).collect();
    if holders.len() > 1 {
        return Some(held_twice(address, &holders, checks));
    }

    let macs: Vec<&str> = found.other_macs.iter().map(String::as_str).collect();
    if macs.is_empty() || found.fronts.len() != 1 || holders.is_empty() {
        return None;
    }
    let cause = format!("its MAC address is {}, and devices reach it or {} by chance", listed(&macs), listed(&holders));
    let risk = mail_risk(WarningKind::AddressTaken, format!("another machine answers for {address}"), cause);
    let risk = risk.remedy("to leave the address to it", command!("posthousectl vip remove", address));
    Some(risk.step("or take the address from that machine"))
}

fn held_twice(address: &str, holders: &[&str], checks: &[Check<'_>]) -> Warning {
    let summary = format!("{} have {address} at once", listed(holders));
    let lacks_keepalived =
        |front: &&str| checks.iter().any(|check| check.front == *front && check.report.has_keepalived == Some(false));
    let without: Vec<&str> = holders.iter().copied().filter(lacks_keepalived).collect();
    // If no holder is checked, their files of keepalived may just have no check.
    if without.is_empty() || without.len() == holders.len() {
        let cause = "VRRP does not pass between them, or their files of keepalived differ; sessions break";
        let risk = mail_risk(WarningKind::AddressHeldTwice, summary, cause);
        let risk = risk.remedy("for the rules of the firewall, on each", command!("sudo posthouse setup --dry-run"));
        return risk.remedy("to give them the same list", command!("posthousectl vip add", address));
    }
    let without = listed(&without);
    let cause = format!("keepalived hangs or was killed beside {without}, and has left the address; sessions break");
    let risk = mail_risk(WarningKind::AddressHeldTwice, summary, cause);
    risk.remedy(format!("on the machine of {without}"), command!("sudo systemctl restart keepalived"))
}

/// A firewall may let devices in and keep the cluster's own machines out. So a client that has got through outweighs the test.
fn closed(found: &v1::VirtualAddress, checks: &[Check<'_>]) -> Option<Warning> {
    let address = &found.address;
    let holder = checks.iter().find(|check| check.result.has_settled_here)?;
    let has_tried = |check: &&Check<'_>| !(check.result.open_ports.is_empty() && check.result.closed_ports.is_empty());
    let testers: Vec<&Check<'_>> = checks.iter().filter(has_tried).collect();
    let shortest_secs = testers.iter().map(|check| check.result.closed_secs).min()?;
    let longest_secs = testers.iter().map(|check| check.result.closed_secs).max()?;
    if shortest_secs < CLOSED_SECS_MIN {
        return None;
    }

    let names: Vec<&str> = testers.iter().map(|check| check.front).collect();
    let ports: Vec<String> = found.closed_ports.iter().map(u32::to_string).collect();
    let cause =
        format!("{} holds it, and {} cannot connect to port {}", holder.front, listed(&names), ports.join(", "));
    let has_clients = holder.report.outside_client_secs_ago.is_some_and(|secs_ago| secs_ago < longest_secs);
    let found = if has_clients {
        let warning = Warning::new(WarningKind::AddressUntested, format!("{address} cannot be tested"));
        warning.because(format!("{cause}, although other clients can"))
    } else {
        mail_risk(WarningKind::AddressClosed, format!("{address} cannot be reached from other machines"), cause)
    };
    let there = format!("for the rules of the firewall, on the machine of {}", holder.front);
    let found = found.lasted(shortest_secs).remedy(there, command!("sudo posthouse setup --dry-run"));
    Some(found.step("in a cloud an address cannot move: see docs/cloud.md"))
}

/// Warns if other machines serve virtual IPs, and only one machine has this address in its file.
fn one_machine(status: &v1::ClusterStatusReply, found: &v1::VirtualAddress) -> Option<Warning> {
    let [only] = found.served_by.as_slice() else { return None };
    let knows_all =
        status.fronts.iter().all(|front| front.report.as_ref().is_some_and(|report| report.machine.is_some()));
    let has_more = status.virtual_addresses.iter().any(|other| other.served_by.len() > 1);
    let has_settled = checks(status, &found.address).iter().any(|check| check.result.has_settled_here);
    if !(knows_all && has_more && has_settled) {
        return None;
    }
    let warning = Warning::new(WarningKind::AddressNotServed, format!("only {only} can have {}", found.address))
        .because("the other machines have no card in its network, or an edited file of keepalived");
    Some(warning.about("address", &found.address).remedy("on them", command!("sudo journalctl -e -u posthouse-peers")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::fronts::reported;

    /// A front for each letter. It holds the address (`H`; with clients `D`; beside a foreign machine `F`; without its
    /// keepalived `K`), has just taken it (`T`), reaches it (`o`), or has not reached it for a minute (`c`) or for a moment (`m`).
    fn risks_of(letters: &str) -> Vec<Warning> {
        let address = "10.20.0.25".to_owned();
        let front = |(number, letter): (usize, char)| {
            let check = v1::AddressCheck {
                address: address.clone(),
                has_settled_here: matches!(letter, 'H' | 'D' | 'F' | 'K'),
                open_ports: Vec::from_iter((letter == 'o').then_some(25)),
                closed_ports: Vec::from_iter(matches!(letter, 'c' | 'm').then_some(25)),
                closed_secs: if letter == 'c' { 60 } else { 0 },
            };
            let other_macs = Vec::from_iter((letter == 'F').then(|| "02:00:00:00:00:01".to_owned()));
            let findings = vec![v1::AddressFinding { address: address.clone(), other_macs, ..Default::default() }];
            let report = v1::FrontReport {
                virtual_addresses: Vec::from_iter(letter.is_uppercase().then(|| address.clone())),
                address_checks: vec![check],
                has_keepalived: Some(letter != 'K'),
                outside_client_secs_ago: Some(if letter == 'D' { 10 } else { 70 }),
                machine: Some(v1::MachineAddresses { findings, ..Default::default() }),
                ..Default::default()
            };
            v1::Front { name: format!("f{number}"), report: Some(report), ..Default::default() }
        };
        let fronts: Vec<_> = letters.chars().enumerate().map(front).collect();
        let virtual_addresses = vec![reported([10, 20, 0, 25].into(), &fronts)];
        let status = v1::ClusterStatusReply { fronts, virtual_addresses, ..Default::default() };
        risks(&status)
    }

    fn kinds(letters: &str) -> Vec<WarningKind> {
        risks_of(letters).iter().map(|found| found.kind).collect()
    }

    #[test]
    fn a_keepalived_that_has_left_the_address_is_named() {
        let remedy = |letters| format!("{:?}", risks_of(letters)[0].remedies[0]);
        let restart = remedy("HKo");
        assert!(restart.contains("restart") && restart.contains("machine of f1"), "{restart}");
        for letters in ["HHo", "KKo"] {
            assert!(remedy(letters).contains("firewall"), "{letters}");
        }
    }

    #[test]
    fn a_move_of_the_address_raises_nothing() {
        for letters in ["H", "Hoo", "HTo", "FTo", "Hcm", "Hco", "Tcc", "ccc"] {
            assert_eq!(kinds(letters), [], "{letters}");
        }
    }

    #[test]
    fn conflicts_and_closed_ports_are_mail_risks() {
        assert_eq!(kinds("HFo"), [WarningKind::AddressHeldTwice]);
        assert_eq!(kinds("Foo"), [WarningKind::AddressTaken]);
        assert_eq!(kinds("Hcc"), [WarningKind::AddressClosed]);
        assert_eq!(kinds("Dcc"), [WarningKind::AddressUntested]);
    }
}
