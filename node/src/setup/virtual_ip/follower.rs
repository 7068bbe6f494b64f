//! The part of the service `posthouse-peers` that keeps keepalived's virtual IPs like the cluster's list, and that asks the
//! network about addresses for the cluster. It changes only a file that setup has written.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use futures_util::future::join_all;
use posthouse_client::keepalived::{Group, HeldAddress};
use posthouse_client::virtual_ips::{self, served_in, served_out};
use posthouse_policy::state::{VIRTUAL_IPS_MAX, VirtualIp};
use posthouse_proto::v1::{AddressFinding, AddressQuestion, MachineAddresses, PeersReply};
use posthouse_runtime::interfaces::LocalAddress;
use tokio::time::{Instant, sleep};

use super::keepalived;
use super::neighbours::{self, Answers};
use super::placement::{Misfit, Surroundings};
use crate::setup::checks::{self, listed};
use crate::setup::error::{Obstacle, Result};
use crate::setup::files::{self, Author, KEEPALIVED_FILE, LAST_VIRTUAL_IPS};
use crate::setup::machine::Machine;
use crate::setup::reload;
use crate::setup::system::{self, KEEPALIVED_UNIT};

/// How often a holder asks whether another machine answers for its addresses.
const WATCH_INTERVAL: Duration = Duration::from_secs(5);
/// For all machines to take one step of [`regroup`]. They learn of a change within two seconds of each other.
const STEP_WAIT: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(in crate::setup) struct AddressFollower {
    /// Whether a node with a quorum has sent a list since this process began.
    is_confirmed: bool,
    /// Reading the surroundings starts programs, so they are kept while these values stay.
    known: Option<(Inputs, Surroundings)>,
    /// The revision of the list in keepalived's file.
    revision: u64,
    /// The addresses that have left that file, and that the machine may still have.
    leaving: Vec<IpAddr>,
    answers: Vec<AddressFinding>,
    watched: Vec<AddressFinding>,
    /// The addresses for which another machine has answered at the last look.
    suspected: Vec<IpAddr>,
    watched_at: Option<Instant>,
}

#[derive(PartialEq, Eq)]
struct Inputs {
    local: Vec<LocalAddress>,
    members: Vec<IpAddr>,
    served: Option<Vec<VirtualIp>>,
    present: Vec<Group>,
}

impl AddressFollower {
    /// What the front is to tell the cluster. `None` before the first round.
    pub(in crate::setup) fn report(&self) -> Result<Option<MachineAddresses>> {
        let Some((_, surroundings)) = &self.known else { return Ok(None) };
        let takes_part = Machine::load()?.is_some_and(|machine| !machine.has_no_virtual_ip());
        let present = if takes_part { keepalived::present()? } else { Vec::new() };
        let has_followed = !reload::is_noted()
            && !checks::addresses()?.iter().any(|local| self.leaving.contains(&local.network.addr()));
        Ok(Some(MachineAddresses {
            revision: if has_followed { self.revision } else { 0 },
            follows: takes_part && files::author(KEEPALIVED_FILE)? == Author::Setup,
            served: surroundings.served(&present).iter().map(served_out).collect(),
            findings: [&self.answers[..], &self.watched].concat(),
        }))
    }

    /// `reply` is empty without a quorum. While the service is starting, systemd would not reload keepalived.
    pub(in crate::setup) async fn round(&mut self, own: IpAddr, reply: &PeersReply, is_starting: bool) -> Result<()> {
        let Some(machine) = Machine::load()? else { return Ok(()) };
        let served = self.newest_list(reply)?;
        let members = reply.front_addresses.iter().filter_map(|text| text.parse().ok()).collect();
        let present = keepalived::present()?;
        let inputs = Inputs { local: checks::addresses()?, members, served: served.clone(), present: present.clone() };
        let local: Vec<IpAddr> = inputs.local.iter().map(|local| local.network.addr()).collect();
        let has_question = reply.questions.iter().any(|question| !self.has_answered(question));
        let (surroundings, is_news) = match &self.known {
            Some((known, surroundings)) if *known == inputs && !has_question => (surroundings.clone(), false),
            _ => (Surroundings::read(own, machine.interface(), inputs.members.clone()).await?, true),
        };
        self.known = Some((inputs, surroundings.clone()));

        let follows = !machine.has_no_virtual_ip() && files::author(KEEPALIVED_FILE)? == Author::Setup;
        if let Some(served) = served.filter(|_| follows) {
            let (mut wanted, misfits) = surroundings.groups(&served);
            for (address, misfit) in misfits.iter().filter(|_| is_news) {
                tracing::warn!(%address, cause = %misfit, "this machine cannot take a virtual IP");
            }
            if !self.is_confirmed {
                wanted = without_taken(wanted, &local).await;
            }
            if !(is_starting && system::is_active(KEEPALIVED_UNIT).await) {
                keepalived::listen_on(&machine, &keepalived::addresses(&wanted)).await?;
                change(&surroundings.own, &present, &wanted, &local).await?;
                self.leaving.retain(|address| local.contains(address));
                self.leaving.extend(keepalived::addresses(&present));
                self.leaving.retain(|address| !keepalived::addresses(&wanted).contains(address));
                self.revision = reply.served.as_ref().map_or(self.revision, |served| served.revision);
            }
        }
        self.answer(&reply.questions, &surroundings).await?;
        self.watch(&present, &local).await;
        Ok(())
    }

    /// The cluster's list, or else the last list that this machine has had.
    fn newest_list(&mut self, reply: &PeersReply) -> Result<Option<Vec<VirtualIp>>> {
        let path = Path::new(LAST_VIRTUAL_IPS);
        if reply.front_addresses.is_empty() {
            let stored = files::read(LAST_VIRTUAL_IPS)?.map(|text| serde_json::from_str(&text)).transpose();
            return Ok(stored.map_err(|error| Obstacle::of_file(path, error))?.flatten());
        }
        let served = reply.served.as_ref().map(|served| {
            let checked = served.addresses.iter().filter_map(|one| served_in(one).ok());
            checked.filter(|vip| vip.router_id != 0).take(VIRTUAL_IPS_MAX).collect::<Vec<_>>()
        });
        let text = serde_json::to_string(&served).map_err(|error| Obstacle::of_file(path, error))?;
        files::write(LAST_VIRTUAL_IPS, &text)?;
        self.is_confirmed = true;
        Ok(served)
    }

    fn has_answered(&self, question: &AddressQuestion) -> bool {
        self.answers.iter().any(|answer| answer.question == question.id)
    }

    async fn answer(&mut self, questions: &[AddressQuestion], surroundings: &Surroundings) -> Result<()> {
        self.answers.retain(|answer| questions.iter().any(|question| question.id == answer.question));
        let open = questions.iter().filter(|question| !self.has_answered(question)).take(VIRTUAL_IPS_MAX);
        let open = open.filter_map(|question| Some((question.id, virtual_ips::parse(&question.address).ok()?)));
        let findings = open.map(async |(question, vip)| {
            let finding = AddressFinding { question, address: vip.address.to_string(), ..AddressFinding::default() };
            let unable = |misfit: String| AddressFinding { misfit, ..finding.clone() };
            Ok(match surroundings.place(&vip) {
                Err(misfit @ Misfit::OtherNetwork(_)) => {
                    AddressFinding { is_in_other_network: true, ..unable(misfit.to_string()) }
                }
                Err(misfit) => unable(misfit.to_string()),
                Ok(_) if !keepalived::can_listen_on(vip.address)? => {
                    unable("the front would not listen on it: add a [[listen]] to its file".to_owned())
                }
                Ok(held) => match neighbours::ask(held).await {
                    Ok(Answers { macs, network_answers_all }) => {
                        AddressFinding { other_macs: macs, network_answers_all, ..finding }
                    }
                    Err(error) => unable(format!("the network cannot be asked: {error}")),
                },
            })
        });
        let findings: Vec<AddressFinding> = join_all(findings).await.into_iter().collect::<Result<_>>()?;
        self.answers.extend(findings);
        Ok(())
    }

    /// Asks who else answers for the addresses that this machine holds.
    async fn watch(&mut self, present: &[Group], local: &[IpAddr]) {
        let held: Vec<&HeldAddress> =
            present.iter().flat_map(|group| &group.addresses).filter(|held| local.contains(&held.address)).collect();
        self.watched.retain(|finding| held.iter().any(|held| held.address.to_string() == finding.address));
        if self.watched_at.is_some_and(|at| at.elapsed() < WATCH_INTERVAL) {
            return;
        }

        let answers = join_all(held.into_iter().map(async |held| (held.address, other_machines(held).await))).await;
        // After a move of the address, the former holder answers for a moment. So only a second answer counts.
        let again = answers.iter().filter(|(address, _)| self.suspected.contains(address));
        let finding = |(address, macs): &(IpAddr, Vec<String>)| AddressFinding {
            address: address.to_string(),
            other_macs: macs.clone(),
            ..AddressFinding::default()
        };
        self.watched = again.map(finding).collect();
        self.suspected = answers.into_iter().filter(|(_, macs)| !macs.is_empty()).map(|(address, _)| address).collect();
        self.watched_at = Some(Instant::now());
    }
}

async fn other_machines(held: &HeldAddress) -> Vec<String> {
    neighbours::ask(held.clone()).await.unwrap_or_default().macs
}

/// The last list may have an address that the cluster has given to another machine since. So this machine stays out of a
/// group for as long as another machine answers for any of its addresses.
async fn without_taken(groups: Vec<Group>, local: &[IpAddr]) -> Vec<Group> {
    let kept = groups.into_iter().map(async |group| {
        let is_taken =
            async |held: &HeldAddress| !local.contains(&held.address) && !other_machines(held).await.is_empty();
        let taken = join_all(group.addresses.iter().map(is_taken)).await;
        (!taken.contains(&true)).then_some(group)
    });
    join_all(kept).await.into_iter().flatten().collect()
}

async fn change(own: &LocalAddress, present: &[Group], wanted: &[Group], local: &[IpAddr]) -> Result<()> {
    let steps = regroup(own.network.addr(), present, wanted, local);
    if !steps.is_empty() && system::is_active(KEEPALIVED_UNIT).await {
        for groups in steps {
            apply(own, &groups).await?;
            reload::if_noted().await?;
            sleep(STEP_WAIT).await;
        }
    }
    apply(own, wanted).await
}

/// The steps before `wanted`, if a group is to advertise other addresses. While two members differ in that, keepalived 2.2
/// ignores the other's advertisements, and both hold the addresses. So the members that do not hold the group leave it, then
/// its holder changes, and then they come back.
fn regroup(own: IpAddr, present: &[Group], wanted: &[Group], local: &[IpAddr]) -> Vec<Vec<Group>> {
    let differs = |old: &&Group| {
        wanted.iter().any(|new| new.id == old.id && new.advertised_from(own) != old.advertised_from(own))
    };
    let changing: Vec<&Group> = present.iter().filter(differs).collect();
    if changing.is_empty() {
        return Vec::new();
    }
    let is_held = |group: &Group| group.addresses.iter().any(|held| local.contains(&held.address));
    let left: Vec<u8> = changing.into_iter().filter(|group| !is_held(group)).map(|group| group.id).collect();
    let staying = |groups: &[Group]| groups.iter().filter(|group| !left.contains(&group.id)).cloned().collect();
    vec![staying(present), staying(wanted)]
}

async fn apply(own: &LocalAddress, groups: &[Group]) -> Result<()> {
    if keepalived::present()? != groups {
        reload::note()?;
        tracing::info!(addresses = listed(&keepalived::addresses(groups)), "the virtual IPs of keepalived change");
    }
    if keepalived::write(own, groups).await? {
        reload::note()?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group(id: u8, addresses: &[&str]) -> Group {
        let held =
            |text: &&str| HeldAddress { address: text.parse().unwrap(), prefix_length: 24, interface: "e".into() };
        Group { id, addresses: addresses.iter().map(held).collect() }
    }

    #[test]
    fn only_the_holder_stays_in_a_group_that_changes() {
        let own: IpAddr = [10, 20, 0, 11].into();
        let other = group(40, &["10.20.0.40"]);
        let present = [group(25, &["10.20.0.25", "10.20.0.26", "fd00::25"]), other.clone()];
        let wanted = [group(25, &["10.20.0.25"]), other.clone()];
        assert_eq!(regroup(own, &present, &wanted, &[own]), [[other.clone()], [other]]);
        assert_eq!(regroup(own, &present, &wanted, &[own, [10, 20, 0, 25].into()]), [present.clone(), wanted]);
        assert!(regroup(own, &present, &[group(25, &["10.20.0.26", "10.20.0.25"])], &[own]).is_empty());
    }
}
