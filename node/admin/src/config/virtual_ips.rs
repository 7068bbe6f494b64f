//! Adds and removes virtual IPs. Before an address is taken, the machines ask their networks whether it is free. Afterwards
//! the certificates and the address of the console follow.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use posthouse_client::advice;
use posthouse_client::virtual_ips::{parse, served_in};
use posthouse_policy::advice::{Warning, command};
use posthouse_policy::state::{Change, InvalidVirtualIp, Settings, VIRTUAL_IPS_MAX, VirtualIp, VirtualIpChange};
use posthouse_proto::problem::code;
use posthouse_proto::v1;
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::{address_names, tls};
use crate::cluster::fronts;
use crate::context::Context;
use crate::context::front_reports::QUESTION_VALID;
use crate::problem::{invalid, reject};
use crate::rights::Actor;
use crate::risk_words::listed;
use crate::write::write;

/// Machines that shared a VRRP group for the address change one after the other, within seven seconds.
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(15);
const LOOK_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) async fn change(
    context: &Context,
    actor: &Actor,
    request: v1::ChangeVirtualIpsRequest,
) -> Result<v1::WriteReply, Status> {
    let options = request.options.clone().unwrap_or_default();
    let mut change = parsed(&request, &all_fronts(context))?;
    if request.running.is_none() {
        first_list_must_be_known(&context.view().state.settings, &change, &all_fronts(context))?;
    }
    let before = context.view().state.settings.served_addresses.clone().unwrap_or_else(|| change.running.clone());
    let is_new = |new: &&VirtualIp| before.iter().all(|old| old.address != new.address);
    let new: Vec<VirtualIp> = change.add.iter().filter(is_new).copied().collect();

    // First, so that a wait for a free address does not end in another refusal.
    let trial = v1::WriteOptions { dry_run: true, names_devices: false, ..options.clone() };
    write(context, actor, Some(trial), Change::ChangeVirtualIps(change.clone()), vec![]).await?;
    let mut warnings = Vec::new();
    if !request.force {
        for address in &change.remove {
            must_be_given_up(*address, &all_fronts(context))?;
        }
        for vip in change.add.iter_mut().filter(|vip| new.contains(vip)) {
            warnings.extend(must_be_takeable(context, vip).await?);
        }
    }
    if change.add.is_empty() && !before.is_empty() && before.iter().all(|old| change.remove.contains(&old.address)) {
        warnings.push(Warning::remark(
            "no virtual IP is left: devices and browsers reach the cluster only at its machines' own addresses",
        ));
    }
    warnings.extend(silent_fronts(&all_fronts(context), !change.remove.is_empty()));

    let mut reply =
        write(context, actor, Some(options.clone()), Change::ChangeVirtualIps(change.clone()), warnings).await?;
    if reply.dry_run {
        return Ok(reply);
    }
    let added: Vec<IpAddr> = change.add.iter().map(|vip| vip.address).collect();
    let options = v1::WriteOptions { reason: options.reason, ..Default::default() };
    tls::follow_virtual_ips(context, actor, &options, &added, &change.remove).await?;
    move_console(context, actor, options, &change.remove).await?;

    let new: Vec<IpAddr> = new.iter().map(|vip| vip.address).collect();
    let mut warnings = address_names::address_warnings(&context.view().state, &new);
    warnings.extend(await_machines(context, &new, &change.remove, reply.revision).await);
    let all = advice::of_change(&reply).into_iter().chain(warnings.iter().map(advice::warning_out));
    advice::set(&mut reply, all);
    Ok(reply)
}

fn all_fronts(context: &Context) -> Vec<v1::Front> {
    fronts::list(&context.view(), &context.fronts)
}

fn machine_of(front: &v1::Front) -> Option<&v1::MachineAddresses> {
    front.report.as_ref()?.machine.as_ref()
}

fn has_keepalived(front: &v1::Front) -> bool {
    front.report.as_ref().is_some_and(v1::FrontReport::has_keepalived)
}

fn follows(front: &v1::Front) -> bool {
    machine_of(front).is_some_and(|machine| machine.follows)
}

fn parsed(request: &v1::ChangeVirtualIpsRequest, fronts: &[v1::Front]) -> Result<VirtualIpChange, Status> {
    let wrong = |text: &str, error: InvalidVirtualIp| {
        invalid(code::VIRTUAL_IP_INVALID, format!("\"{text}\" cannot be a virtual IP"), error, "correct the address")
    };
    let named = request.running.as_ref().map_or(&[][..], |running| &running.addresses);
    let read = |one: &v1::ServedAddress| served_in(one).map_err(|error| wrong(&one.address, error));
    if [request.add.len(), request.remove.len(), named.len()].into_iter().any(|count| count > VIRTUAL_IPS_MAX) {
        let cause = format!("a cluster has at most {VIRTUAL_IPS_MAX} virtual IPs");
        return Err(reject(code::VIRTUAL_IP_INVALID, "there are too many addresses", cause));
    }
    let add: Vec<VirtualIp> = request.add.iter().map(read).collect::<Result<_, _>>()?;
    let remove = request.remove.iter().map(|text| parse(text).map_err(|error| wrong(text, error)));
    let remove: Vec<IpAddr> = remove.map(|parsed| parsed.map(|vip| vip.address)).collect::<Result<_, _>>()?;
    if let Some(both) = add.iter().find(|vip| remove.contains(&vip.address)) {
        return Err(reject(
            code::VIRTUAL_IP_INVALID,
            format!("{both} is named twice"),
            "it is to be added and removed",
        ));
    }

    let mut running: Vec<VirtualIp> = named.iter().map(read).collect::<Result<_, _>>()?;
    // The file of a stopped keepalived may be old.
    let is_any_running = fronts.iter().any(has_keepalived);
    let current = fronts.iter().filter(|front| has_keepalived(front) || !is_any_running);
    let reported = current.filter_map(machine_of).flat_map(|machine| &machine.served);
    running.extend(reported.filter_map(|one| served_in(one).ok()));
    let mut seen = BTreeSet::new();
    running.retain(|vip| vip.router_id != 0 && seen.insert(vip.address));
    Ok(VirtualIpChange { running, add, remove })
}

/// The machines would give up each address that the first list lacks. A node that has just started has no reports yet.
fn first_list_must_be_known(settings: &Settings, change: &VirtualIpChange, fronts: &[v1::Front]) -> Result<(), Status> {
    let is_unknown = |front: &v1::Front| front.report.is_none() || has_keepalived(front) && machine_of(front).is_none();
    let has_sources = settings.served_addresses.is_some() || !change.running.is_empty();
    if has_sources || settings.virtual_addresses.is_empty() || !fronts.iter().any(is_unknown) {
        return Ok(());
    }
    let cause =
        "no front has reported the file of its keepalived: the node has just started, or posthouse-peers does not run";
    Err(reject("PH-VIP-004", "it is not known which addresses the machines serve", cause))
}

/// Refuses while a machine that does not follow the cluster would keep the address.
fn must_be_given_up(address: IpAddr, fronts: &[v1::Front]) -> Result<(), Status> {
    let found = fronts::reported(address, fronts);
    let has_it = |front: &&v1::Front| {
        let may_have_it = has_keepalived(front) && machine_of(front).is_none();
        may_have_it || found.fronts.contains(&front.name) || found.served_by.contains(&front.name)
    };
    let keeping: Vec<&str> =
        fronts.iter().filter(has_it).filter(|front| !follows(front)).map(|front| front.name.as_str()).collect();
    if keeping.is_empty() {
        return Ok(());
    }
    let cause = format!(
        "keepalived of {} does not follow the cluster: its file is edited, or the service posthouse-peers does not run",
        listed(&keeping)
    );
    Err(reject("PH-VIP-004", format!("{address} could stay up"), cause))
}

/// Drops the prefix length of an address in a network of any machine, because the others would take it on a wrong card.
async fn must_be_takeable(context: &Context, vip: &mut VirtualIp) -> Result<Vec<Warning>, Status> {
    let plain = VirtualIp { prefix_length: None, ..*vip };
    let findings = ask_machines(context, &plain).await?;
    let is_routed = !findings.is_empty() && findings.iter().all(|(_, finding)| finding.is_in_other_network);
    let Some(length) = vip.prefix_length.filter(|_| is_routed) else {
        *vip = plain;
        return must_be_free(vip.address, &findings);
    };

    let single = if vip.address.is_ipv4() { 32 } else { 128 };
    if length != single {
        let cause = "the machines have no other address in that network, so mail to it would leave from the virtual IP";
        let fix = command!("posthousectl vip add", format!("{}/{single}", vip.address)).to_string();
        return Err(invalid(code::VIRTUAL_IP_INVALID, format!("{vip} cannot be a virtual IP"), cause, &fix));
    }
    must_be_free(vip.address, &ask_machines(context, vip).await?)
}

/// What each machine that follows the cluster finds, with the name of its front.
async fn ask_machines(context: &Context, vip: &VirtualIp) -> Result<Vec<(String, v1::AddressFinding)>, Status> {
    let address = vip.address;
    if !all_fronts(context).iter().any(follows) {
        let fix = format!(
            "on each machine: {}. Without posthouse setup, see docs/virtual-ips.md",
            command!("sudo posthouse setup --vip", address)
        );
        let cause = "no machine has a keepalived that follows the cluster";
        return Err(invalid("PH-VIP-004", format!("no machine would take {address}"), cause, &fix));
    }

    let question = context.fronts.ask(vip.to_string());
    let deadline = Instant::now() + QUESTION_VALID;
    loop {
        sleep(LOOK_INTERVAL).await;
        let mut asked = all_fronts(context);
        asked.retain(follows);
        let findings = asked.iter().filter_map(|front| {
            let finding = machine_of(front)?.findings.iter().find(|finding| finding.question == question)?;
            Some((front.name.clone(), finding.clone()))
        });
        let findings: Vec<_> = findings.collect();
        if findings.len() == asked.len() || Instant::now() >= deadline {
            return Ok(findings);
        }
    }
}

/// Returns the warnings about machines that cannot take the address.
fn must_be_free(address: IpAddr, findings: &[(String, v1::AddressFinding)]) -> Result<Vec<Warning>, Status> {
    let (able, unable): (Vec<_>, Vec<_>) = findings.iter().partition(|(_, finding)| finding.misfit.is_empty());
    let is_final = |finding: &v1::AddressFinding| !finding.is_in_other_network || able.is_empty();
    if let Some((front, finding)) = unable.iter().find(|(_, finding)| is_final(finding)) {
        let cause = format!("on the machine of {front}, {}", finding.misfit);
        return Err(reject(code::VIRTUAL_IP_INVALID, format!("{address} cannot be a virtual IP"), cause));
    }

    let macs: BTreeSet<&str> = able.iter().flat_map(|(_, finding)| &finding.other_macs).map(String::as_str).collect();
    if !macs.is_empty() {
        let cause = format!("the machine with the MAC address {} answers for it", listed(&Vec::from_iter(macs)));
        return Err(reject(code::VIRTUAL_IP_IN_USE, format!("{address} is in use"), cause));
    }
    let unknown = |cause| Err(reject("PH-VIP-005", format!("it is not known whether {address} is free"), cause));
    if able.is_empty() {
        return unknown("no machine has answered in time");
    }
    if able.iter().any(|(_, finding)| finding.network_answers_all) {
        return unknown("the network answers for every address, so a virtual IP may not work here");
    }

    let warning = |(front, finding): &(String, v1::AddressFinding)| {
        Warning::remark(format!("{front} cannot take {address}: {}", finding.misfit))
    };
    Ok(unable.into_iter().map(warning).collect())
}

fn silent_fronts(fronts: &[v1::Front], removes: bool) -> Option<Warning> {
    let silent: Vec<&str> =
        fronts.iter().filter(|front| front.report.is_none()).map(|front| front.name.as_str()).collect();
    let meanwhile = if removes { "; if its machine runs, it may hold a removed address until then" } else { "" };
    let text = format!("{} does not report, and follows when it is back{meanwhile}", listed(&silent));
    (!silent.is_empty()).then(|| Warning::remark(text))
}

/// Links to the console must not lead to the machine that gets a removed address.
async fn move_console(
    context: &Context,
    actor: &Actor,
    options: v1::WriteOptions,
    removed: &[IpAddr],
) -> Result<(), Status> {
    let view = context.view();
    let settings = &view.state.settings;
    let Ok(url) = settings.console_url.parse::<http::Uri>() else { return Ok(()) };
    let host = url.host().unwrap_or_default();
    let Some(old) = host.trim_matches(['[', ']']).parse::<IpAddr>().ok().filter(|old| removed.contains(old)) else {
        return Ok(());
    };

    let new = settings.virtual_ips().into_iter().find(|new| new.is_ipv4() == old.is_ipv4());
    let new_host = new.map(|new| if new.is_ipv4() { new.to_string() } else { format!("[{new}]") });
    let value = new_host.map(|new_host| settings.console_url.replacen(host, &new_host, 1));
    let change = Change::SetSettings { values: vec![("console_url".to_owned(), value)] };
    write(context, actor, Some(options), change, vec![]).await.map(drop)
}

/// Waits until a machine holds each added address, and all that follow have the list of `revision`. Warns of the others.
async fn await_machines(context: &Context, added: &[IpAddr], removed: &[IpAddr], revision: u64) -> Vec<Warning> {
    let deadline = Instant::now() + FOLLOW_TIMEOUT;
    loop {
        let mut following = all_fronts(context);
        following.retain(follows);
        // A machine whose keepalived is stopped only changes its file.
        let is_running = following.iter().any(has_keepalived);
        let down =
            added.iter().filter(|address| is_running && fronts::reported(**address, &following).fronts.is_empty());
        let is_late = following.iter().filter_map(machine_of).any(|machine| machine.revision < revision);
        let up = removed.iter().filter(|_| is_late);
        let late = down.map(|address| format!("no machine holds {address} yet"));
        let late: Vec<String> = late.chain(up.map(|address| format!("a machine may still have {address}"))).collect();
        if late.is_empty() && !is_late || Instant::now() >= deadline {
            let log = || command!("sudo journalctl -e -u posthouse-peers -u keepalived");
            return late.into_iter().map(|text| Warning::remark(text).remedy("on the machines", log())).collect();
        }
        sleep(LOOK_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::problem::carried;

    /// A machine for each letter. It finds the address free, in use, in another network, its gateway's, or all answered.
    fn verdict(letters: &str) -> String {
        let finding = |letter| v1::AddressFinding {
            misfit: if matches!(letter, 'o' | 'g') { "it does not fit".to_owned() } else { String::new() },
            is_in_other_network: letter == 'o',
            other_macs: Vec::from_iter((letter == 'u').then(|| "02:00:00:00:00:01".to_owned())),
            network_answers_all: letter == 'a',
            ..Default::default()
        };
        let findings: Vec<_> = letters.chars().map(|letter| (letter.to_string(), finding(letter))).collect();
        match must_be_free([10, 20, 0, 40].into(), &findings) {
            Ok(warnings) => format!("{} warnings", warnings.len()),
            Err(status) => carried(&status).map(|problem| problem.code).unwrap_or_default(),
        }
    }

    #[test]
    fn a_machine_that_may_differ_stops_the_change() {
        let address: IpAddr = [10, 20, 0, 40].into();
        let front = |report| v1::Front { report, ..Default::default() };
        let by_hand = front(Some(v1::FrontReport { has_keepalived: Some(true), ..Default::default() }));
        let without_keepalived = front(Some(v1::FrontReport::default()));
        let settings = Settings { virtual_addresses: vec![address], ..Settings::default() };
        let results = [by_hand, front(None), without_keepalived].map(|front| {
            let fronts = [front];
            let is_known = first_list_must_be_known(&settings, &VirtualIpChange::default(), &fronts).is_ok();
            (is_known, must_be_given_up(address, &fronts).is_ok())
        });
        assert_eq!(results, [(false, false), (false, true), (true, true)]);
    }

    #[test]
    fn an_address_is_free_only_on_evidence() {
        for (letters, expected) in [
            ("fff", "0 warnings"),
            ("ffo", "1 warnings"),
            ("ffu", "PH-VIP-003"),
            ("ffg", "PH-VIP-002"),
            ("ooo", "PH-VIP-002"),
            ("ffa", "PH-VIP-005"),
            ("", "PH-VIP-005"),
        ] {
            assert_eq!(verdict(letters), expected, "{letters}");
        }
    }
}
