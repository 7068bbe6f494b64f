//! May one machine fail? Votes and copies are judged with the members. This file has what else a machine takes with it:
//! its front, its ways out, and its share of the room for copies. None of this is a mail risk.

use std::net::IpAddr;

use posthouse_client::advice::warning_out;
use posthouse_policy::advice::{Remedy, Warning, WarningKind, command};
use posthouse_proto::v1;
use posthouse_proto::words::NodeState;
use posthouse_runtime::hosts::{Hosts, host_and_port};
use tonic::Status;

use super::{pods, ways_out};
use crate::cluster::safety::{self, Safety};
use crate::context::Context;
use crate::risk_words::listed;
use crate::status::members;
use crate::status::risks::Survey;

/// Whether a front can take the virtual IP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Standby {
    Able,
    /// It is not meant to.
    Apart,
    Silent,
    Drained,
    LacksKeepalived,
    LacksNodes,
}

/// The answer to `CheckNode`. What only concerns the whole machine is no obstacle for a restart of the node.
pub(crate) async fn check(context: &Context, request: v1::CheckNodeRequest) -> Result<v1::CheckNodeReply, Status> {
    let Safety { node, mut obstacles, cost } = safety::check(context, &request).await?;
    let view = context.view();
    let (status, answers, _) = members::survey(context, &view).await;
    let survey = Survey { state: &view.state, status: &status, answers: &answers };
    obstacles.extend(ways_out::only_through(&survey, &node));
    if request.whole_machine.unwrap_or(true) {
        obstacles.extend(of_machine(&survey, &node).await);
    }
    pods::adapt(&mut obstacles);
    Ok(v1::CheckNodeReply {
        node,
        is_safe: obstacles.is_empty(),
        obstacles: obstacles.iter().map(warning_out).collect(),
        warnings: cost.iter().map(warning_out).collect(),
    })
}

/// The obstacles for a stop of the machine of `node`, beyond those for the node.
async fn of_machine(survey: &Survey<'_>, node: &str) -> Vec<Warning> {
    let Some(member) = survey.status.members.iter().find(|member| member.name == node) else { return Vec::new() };
    let host = host_and_port(&member.address).map_or("", |(host, _)| host);
    let addresses = Hosts::system().addresses(host).await.unwrap_or_default();
    last_front(survey.status, member, &addresses).into_iter().chain(lack_of_room(survey, member)).collect()
}

/// Whether the virtual IP would be lost with the machine of one member.
pub(super) fn hangs_on_one_machine(status: &v1::ClusterStatusReply) -> bool {
    status.members.iter().any(|member| {
        let address = host_and_port(&member.address).and_then(|(host, _)| host.parse().ok());
        last_front(status, member, address.as_slice()).is_some()
    })
}

/// The fronts that run without their keepalived.
pub(super) fn warnings(status: &v1::ClusterStatusReply) -> Vec<Warning> {
    let lacking = standbys(status).into_iter().filter(|(_, standby)| *standby == Standby::LacksKeepalived);
    let warning = |(front, standby): (&v1::Front, Standby)| {
        let warning = Warning::new(WarningKind::NoKeepalived, format!("{} cannot take the virtual IP", front.name));
        let (cause, remedy) = explain(&front.name, standby)?;
        Some(Warning { remedies: vec![remedy], ..warning.because(cause).about("front", &front.name) })
    };
    lacking.filter_map(warning).collect()
}

/// The obstacle if no front on another machine can take the devices, although some should.
fn last_front(status: &v1::ClusterStatusReply, member: &v1::Member, addresses: &[IpAddr]) -> Option<Warning> {
    let is_here = |front: &v1::Front| {
        let mut sources = front.source_addresses.iter().filter_map(|source| source.parse::<IpAddr>().ok());
        front.name == format!("front-{}", member.name) || sources.any(|source| addresses.contains(&source))
    };
    let holds = |front: &v1::Front| front.report.as_ref().is_some_and(|report| !report.virtual_addresses.is_empty());
    let (own, others): (Vec<_>, Vec<_>) = standbys(status).into_iter().partition(|(front, _)| is_here(front));
    let (last, _) = own.into_iter().find(|(front, standby)| *standby == Standby::Able || holds(front))?;
    if others.is_empty() || others.iter().any(|(_, standby)| *standby == Standby::Able) {
        return None;
    }

    let explained = others.iter().filter_map(|(front, standby)| explain(&front.name, *standby));
    let (causes, remedies): (Vec<String>, Vec<Remedy>) = explained.unzip();
    let what = if has_keepalived(status) { "can have the virtual IP" } else { "serves devices" };
    let summary = format!("{} is the last front that {what}", last.name);
    let obstacle = Warning::new(WarningKind::NoFront, summary).because(causes.join("; ")).about("front", &last.name);
    Some(Warning { remedies, ..obstacle })
}

fn has_keepalived(status: &v1::ClusterStatusReply) -> bool {
    let mut reports = status.fronts.iter().filter_map(|front| front.report.as_ref());
    !status.virtual_addresses.is_empty() && reports.any(|report| report.has_keepalived() || report.follows_peers)
}

/// The fronts that should be able to take the devices: with the virtual IP, or else from a load balancer.
fn standbys(status: &v1::ClusterStatusReply) -> Vec<(&v1::Front, Standby)> {
    let judge = if has_keepalived(status) { standby } else { behind_balancer };
    let all = status.fronts.iter().map(|front| (front, judge(front)));
    all.filter(|(_, standby)| *standby != Standby::Apart).collect()
}

fn behind_balancer(front: &v1::Front) -> Standby {
    match &front.report {
        None => Standby::Silent,
        Some(report) if report.draining => Standby::Drained,
        Some(report) if lacks_nodes(report) => Standby::LacksNodes,
        Some(_) => Standby::Able,
    }
}

fn lacks_nodes(report: &v1::FrontReport) -> bool {
    !report.ready && report.backends.iter().all(|backend| !backend.up)
}

fn standby(front: &v1::Front) -> Standby {
    let Some(report) = &front.report else { return Standby::Silent };
    match report.has_keepalived {
        // A front before 0.5.0 cannot tell. It serves on while all nodes are upgraded together.
        None => Standby::Able,
        Some(false) if report.has_no_virtual_ip || !report.is_for_virtual_ip && !report.follows_peers => Standby::Apart,
        _ if report.draining => Standby::Drained,
        Some(false) => Standby::LacksKeepalived,
        Some(true) if lacks_nodes(report) => Standby::LacksNodes,
        Some(true) => Standby::Able,
    }
}

/// Why a front cannot take the virtual IP, and what helps.
fn explain(name: &str, standby: Standby) -> Option<(String, Remedy)> {
    let there = format!("on the machine of {name}");
    Some(match standby {
        Standby::Able | Standby::Apart => return None,
        Standby::Silent => {
            (format!("{name} does not report"), Remedy::run(there, command!("systemctl status posthouse-front")))
        }
        Standby::Drained => {
            (format!("{name} is drained"), Remedy::run("", command!("posthousectl front resume", name)))
        }
        Standby::LacksKeepalived => {
            (format!("keepalived does not check {name}"), Remedy::run(there, command!("systemctl status keepalived")))
        }
        Standby::LacksNodes => {
            (format!("{name} reaches no node"), Remedy::run("", command!("posthousectl front backends -o wide")))
        }
    })
}

/// The obstacle if the other nodes could not take the copies that this machine has.
fn lack_of_room(survey: &Survey<'_>, member: &v1::Member) -> Option<Warning> {
    let is_short = |answer: &v1::MemberStatusReply| {
        answer.mail.iter().flat_map(|mail| &mail.large_clients).any(|client| !client.counts_messages)
    };
    let others: Vec<_> =
        survey.answered().filter(|(other, _)| other.id != member.id && other.state() == NodeState::Active).collect();
    if others.len() < 2 || !others.iter().all(|(_, answer)| is_short(answer)) {
        return None;
    }
    let names: Vec<&str> = others.iter().map(|(other, _)| other.name.as_str()).collect();
    let obstacle = Warning::new(WarningKind::OneCopy, format!("{} lack room for further copies", listed(&names)))
        .because(format!("they defer clients already, and messages would have one copy while {} is off", member.name));
    Some(obstacle.remedy("", command!("posthousectl status")))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A machine for each letter. Its front has keepalived, lacks it, is drained, silent, older, in another network,
    /// or was set up with no virtual IP. The first front has the virtual IP.
    fn status(letters: &str) -> v1::ClusterStatusReply {
        let front = |(number, letter): (usize, char)| {
            let report = v1::FrontReport {
                ready: true,
                draining: letter == 'd',
                has_keepalived: (letter != 'o').then_some(matches!(letter, 'k' | 'd')),
                is_for_virtual_ip: letter != 'a',
                has_no_virtual_ip: letter == 'n',
                virtual_addresses: Vec::from_iter((number == 1).then(|| "10.0.0.25".to_owned())),
                ..Default::default()
            };
            let (name, source_addresses) = (format!("f{number}"), vec![format!("10.0.0.{number}")]);
            v1::Front { name, source_addresses, report: (letter != 's').then_some(report), ..Default::default() }
        };
        let member = |number| v1::Member { address: format!("10.0.0.{number}:7180"), ..Default::default() };
        v1::ClusterStatusReply {
            fronts: (1..).zip(letters.chars()).map(front).collect(),
            members: (1..=letters.len()).map(member).collect(),
            virtual_addresses: vec![v1::VirtualAddress::default()],
            ..Default::default()
        }
    }

    #[test]
    fn only_the_last_front_of_several_is_an_obstacle() {
        for letters in ["k", "kk", "klk", "klo", "ka", "lll", "ol", "nns"] {
            assert!(!hangs_on_one_machine(&status(letters)), "{letters}");
        }
        for letters in ["kll", "ks", "kd", "kal", "nss"] {
            let status = status(letters);
            let obstacle = |address: [u8; 4]| last_front(&status, &status.members[0], &[address.into()]).is_some();
            assert!(hangs_on_one_machine(&status) && obstacle([10, 0, 0, 1]) && !obstacle([10, 0, 0, 2]), "{letters}");
        }
    }

    #[test]
    fn a_front_without_its_keepalived_is_named() {
        let named = |letters| warnings(&status(letters)).iter().map(Warning::path).collect::<Vec<_>>();
        assert_eq!(named("klalon"), ["front/f2", "front/f4"]);
        assert_eq!(named("lll"), [""; 0], "something else moves the address");
    }
}
