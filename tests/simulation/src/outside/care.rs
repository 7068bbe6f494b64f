//! The administrator looks at `status` every few seconds, and does what it and the logs advise: starts, restarts, repairs,
//! joins and recovers nodes. A machine is left alone while a fault has it.

use std::cell::Cell;
use std::slice;

use posthouse_proto::v1;
use posthouse_simulated_machine::drive::Drive;
use posthouse_simulated_machine::{net, true_ms};

use super::administrator::{self, admin, local};
use super::forming;
use crate::checks::claims::{Check, Scope, fail};
use crate::checks::reach::{self, Effect};
use crate::checks::{self, orders, places, signals, spare};
use crate::faults::kinds::Kind;
use crate::host::Host;
use crate::journal;
use crate::world::{Stage, World, sleep, until};

/// The pause between two looks while all nodes are well, and while one is not.
const PAUSE_MS: u64 = 6_000;
const AILING_PAUSE_MS: u64 = 1_000;
/// Without a leader for so long, the administrator counts the majority as lost; sooner if its disks are gone.
const LEADERLESS_MS: u64 = 20_000;
const DISKLESS_MS: u64 = 3_000;
/// A member that does not answer for so long without a fault must join again.
const SILENT_MS: u64 = 8_000;
/// Two nodes may have the same message in quarantine, and both would queue it.
const RELEASE_PAUSE_MS: u64 = 20_000;
/// An administrator who has had to act so often in the calm gives up.
const ACTS_MAX: u32 = 40;

pub(crate) struct Care {
    world: &'static World,
    /// The deadlines of the calm count from the administrator's last act.
    pub(crate) acted_ms: Cell<u64>,
    acts: Cell<u32>,
    acts_max: Cell<u32>,
    /// When the cluster last had a leader, and when all its nodes were well.
    led_ms: Cell<u64>,
    whole_ms: Cell<u64>,
    released_ms: Cell<u64>,
    patients: Vec<Patient>,
}

#[derive(Clone, Default)]
struct Patient {
    /// When it was last restarted for its spool.
    restarted_ms: Cell<Option<u64>>,
    /// Since when it has been no member that answers, without a fault.
    absent_ms: Cell<Option<u64>>,
}

impl Care {
    pub(crate) fn new(world: &'static World) -> Self {
        let (acted_ms, acts, led_ms, whole_ms, released_ms) = Default::default();
        Self {
            world,
            acted_ms,
            acts,
            acts_max: Cell::new(u32::MAX),
            led_ms,
            whole_ms,
            released_ms,
            patients: vec![Patient::default(); world.plan.nodes],
        }
    }

    pub(crate) async fn until_calm(&self) {
        let world = self.world;
        let is_ailing = |host: &Host| host.is_ailing.get() && host.stops.get() == 0;
        let is_due = || world.stage.get() == Stage::Calm || world.nodes().iter().any(is_ailing);
        while world.stage.get() != Stage::Calm {
            self.look_after().await;
            sleep(AILING_PAUSE_MS).await;
            until(PAUSE_MS - AILING_PAUSE_MS, is_due).await;
        }
        self.acts_max.set(self.acts.get() + ACTS_MAX);
        self.acted_ms.set(true_ms());
    }

    pub(crate) fn act(&self, what: &str) {
        journal::note(format!("administrator: {what}"));
        self.acted_ms.set(true_ms());
        if self.acts.replace(self.acts.get() + 1) > self.acts_max.get() {
            fail(Check::Progress, None, &format!("the cluster does not recover by the advice: {what}"));
        }
    }

    /// The machines that no fault has.
    fn present(&self) -> impl Iterator<Item = &'static Host> {
        self.world.nodes().iter().filter(|host| !host.is_given_up.get() && host.faults.get() == 0)
    }

    /// Returns the status if there was nothing to do.
    pub(crate) async fn look_after(&self) -> Option<v1::ClusterStatusReply> {
        let (world, acts, asked_ms) = (self.world, self.acts.get(), true_ms());
        let answer = administrator::status(world).await;
        match &answer {
            Ok((_, status)) => self.note(status, asked_ms),
            Err(_) if world.open.stopping.get() == 0 => world.nodes().iter().for_each(|host| host.is_ailing.set(true)),
            Err(_) => {}
        }
        let _alone = world.administrator.try_lock().ok().filter(|_| world.stage.get() != Stage::Story)?;
        self.present().filter(|host| !host.is_running()).for_each(|host| self.start(host));
        let Ok((member, status)) = answer else {
            self.without_leader().await;
            return None;
        };
        if !administrator::is_configured(&status.cluster_id) {
            self.act("the cluster has no configuration");
            reach::ends_when_healed(reach::begins(member.number, Effect::BeginsAgain), world.nodes());
            let _ = administrator::configure(world, member).await;
        } else if world.needs_reset.get() {
            self.act("the connectors are still changed");
            let _ = administrator::reset_connectors(world).await;
        } else if status.mail_risks.iter().any(|risk| risk.kind == signals::LOST_DISK) {
            self.act("the loss is accepted");
            let request = v1::AcceptLossRequest { node: String::new(), options: administrator::options() };
            let _ = admin!(world, member, AcceptLoss, request);
            // It may have included a loss that no status has shown.
            signals::loss_is_told();
        }
        let mut are_all_there = true;
        for host in self.present().filter(|_| self.acts.get() == acts) {
            are_all_there &= self.look_at(host, member, &status).await;
        }
        self.release(member).await;
        (self.acts.get() == acts && are_all_there).then_some(status)
    }

    /// Notes which machines are well.
    fn note(&self, status: &v1::ClusterStatusReply, asked_ms: u64) {
        let world = self.world;
        self.led_ms.set(true_ms());
        // Until Raft has dropped a replaced voter, a majority still needs that voter or all the others.
        let has_former_voter = status.members.iter().filter(|one| one.voter).count() < status.voters as usize;
        for host in world.nodes() {
            let is_well = |one: &v1::Member| one.reachable && !one.raft_has_stopped && !has_failed(status, one);
            let found = status.members.iter().find(|one| one.name == host.name).filter(|one| is_well(one));
            // Of an even number of nodes, one node has no vote.
            let has_its_vote = |one: &v1::Member| one.voter || status.voters as usize >= (world.plan.nodes - 1) | 1;
            let is_current = found.is_some_and(|one| one.lag == 0 && has_its_vote(one))
                && !has_former_voter
                && !host.is_given_up.get()
                && !world.needs_reset.get();
            let is_healed = is_current && reach::heals(host.number, asked_ms);
            host.is_ailing.set(found.is_none() || host.is_ailing.get() && !is_healed);
        }
        if world.plan.has_budget() {
            spare::note_recoveries();
        }
        if world.nodes().iter().all(|host| !host.is_ailing.get()) {
            self.whole_ms.set(asked_ms);
        }
    }

    /// The check *heals*: in a story, nodes with `[join]` get over their faults by themselves.
    fn check_healing(&self, host: &Host, what: &str) {
        if self.world.plan.has_secret && self.world.plan.is_story_alone {
            fail(Check::Heals, None, &format!("{} {what}: {:?}", host.name, host.error.borrow()));
        }
    }

    fn start(&self, host: &Host) {
        self.check_healing(host, "does not run");
        self.act(&format!("{} does not run: {:?}", host.name, host.error.borrow()));
        if host.error.borrow().as_ref().is_some_and(|error| error.contains("spool")) {
            self.repair(host);
        }
        host.start();
    }

    fn repair(&self, host: &Host) {
        let noted = reach::begins(host.number, Effect::Forgets);
        host.repair_spool();
        reach::ends_when_healed(noted, slice::from_ref(host));
    }

    /// Returns whether the machine is a member that answers.
    async fn look_at(&self, host: &'static Host, member: &Host, status: &v1::ClusterStatusReply) -> bool {
        let (world, absent_ms) = (self.world, &self.patients[host.number].absent_ms);
        let found = status.members.iter().find(|one| one.name == host.name);
        match found {
            Some(one) if one.reachable && has_failed(status, one) => self.restart(host),
            Some(one) if one.reachable && one.state == "draining" => {
                self.act(&format!("{} is still drained", host.name));
                let (node, state) = (host.name.clone(), "active".to_owned());
                let request = v1::SetNodeStateRequest { node, state, ..Default::default() };
                let _ = admin!(world, member, SetNodeState, request);
            }
            Some(one) if one.reachable => {}
            _ => {
                let since_ms = absent_ms.get().unwrap_or_else(true_ms).max(self.acted_ms.get());
                absent_ms.set(Some(since_ms));
                let quiet_ms = world.open.quiet_ms().min(true_ms() - since_ms);
                self.bring_back(host, (member, status), found.is_some(), quiet_ms).await;
                return false;
            }
        }
        absent_ms.set(None);
        true
    }

    async fn bring_back(
        &self,
        host: &'static Host,
        (member, status): (&Host, &v1::ClusterStatusReply),
        is_listed: bool,
        quiet_ms: u64,
    ) {
        let world = self.world;
        let state = local!(world, host, local_status, v1::LocalStatusRequest {}).map(|local| local.state);
        let is_foreign = host.identity().is_some_and(|identity| identity.cluster_id != status.cluster_id);
        if world.plan.has_secret && !is_listed {
            let _ = forming::allow(world, member, host).await;
        }
        let patience_ms = match state.as_deref() {
            _ if is_foreign => 0,
            Ok("clone") => 0,
            _ if world.plan.has_secret => forming::JOINED_MS,
            Ok("uninitialised") if host.identity().is_none() => 0,
            Ok("refused" | "removed") => 0,
            Ok("member") if !signals::is_member(host, status) => 0,
            _ => SILENT_MS,
        };
        if quiet_ms < patience_ms || host.faults.get() > 0 {
            return;
        }
        self.act(&format!("{} is no member that answers: {state:?}", host.name));
        let noted = reach::begins(host.number, Effect::Forgets);
        let is_elsewhere = |one: &v1::Member| one.name == host.name && one.address != host.config.advertise();
        if host.identity().is_none() && status.members.iter().any(is_elsewhere) {
            // A clone has taken its place. As its log advises.
            let _ = administrator::add(world, host).await;
        } else if world.plan.has_secret {
            if !is_foreign {
                self.check_healing(host, "does not join again");
            }
            journal::count("nodes with [join] that the administrator told to leave", 1);
            let _ = administrator::leave(world, host).await;
        } else {
            let _ = administrator::join(world, host).await;
        }
        reach::ends_when_healed(noted, slice::from_ref(host));
        self.acted_ms.set(true_ms());
    }

    /// Releases messages from holds and from quarantine, and in the end sends failed messages again.
    async fn release(&self, member: &Host) {
        let (world, is_calm) = (self.world, self.world.stage.get() == Stage::Calm);
        let ids = if is_calm { Vec::new() } else { orders::lift_old_holds() };
        if orders::are_released() || !ids.is_empty() {
            let request = v1::QueueRequest { all: ids.is_empty(), ids, ..Default::default() };
            let _ = admin!(world, member, QueueRelease, request);
        }
        if checks::are_kept_sent() {
            let _ = admin!(world, member, MessageResend, administrator::kept(""));
        }
        if (orders::are_released() || !is_calm) && true_ms() > self.released_ms.get() + RELEASE_PAUSE_MS {
            self.empty_quarantine().await;
        }
    }

    /// Deletes the records of messages that have ended from one quarantine. A release is outside the model.
    async fn empty_quarantine(&self) {
        let verbs: &[&str] = match self.world.plan.scope {
            Scope::Model => &["delete"],
            Scope::Outside(_) => &["delete", "release"],
            Scope::Hostile => &["release", "delete"],
        };
        for host in self.present().filter(|host| !host.is_ailing.get()) {
            for verb in verbs {
                let ids = places::parked(host.number, *verb == "delete");
                if ids.is_empty() {
                    continue;
                }
                self.act(&format!("the quarantine of {}: {verb} {ids:?}", host.name));
                journal::count(format!("quarantine: {verb}"), ids.len() as u64);
                let request =
                    v1::QuarantineRequest { this_node_only: true, verb: (*verb).to_owned(), ids, options: None };
                let _ = admin!(self.world, host, QueueQuarantine, request);
                return self.released_ms.set(true_ms());
            }
        }
    }

    /// Ends all faults of a machine.
    pub(crate) fn mend(&self, host: &Host) {
        host.is_given_up.set(false);
        host.is_cut_off.set(false);
        host.machine.state().drive = Drive::default();
        for other in self.world.hosts.iter().filter(|other| !other.is_cut_off.get()) {
            net::change_link(host.machine.ip(), other.machine.ip(), |link| *link = net::Link::default());
            net::change_link(other.machine.ip(), host.machine.ip(), |link| *link = net::Link::default());
        }
    }

    /// A spool that fails again soon after a restart is damaged.
    pub(crate) fn restart(&self, host: &Host) {
        self.act(&format!("{} has a failed store", host.name));
        let noted = reach::begins(host.number, Effect::Interrupts);
        host.crash();
        let before_ms = self.patients[host.number].restarted_ms.replace(Some(true_ms()));
        if before_ms.is_some_and(|at_ms| true_ms() < at_ms + 60_000) {
            self.repair(host);
        }
        host.start();
        reach::ends(noted);
    }

    async fn without_leader(&self) {
        let world = self.world;
        let survivors: Vec<&Host> = world.nodes().iter().filter(|host| host.identity().is_some()).collect();
        // Empty nodes with `[join]` form a new cluster.
        let is_diskless = survivors.len() * 2 <= world.plan.nodes && !(world.plan.has_secret && survivors.is_empty());
        let waited_ms = world.open.quiet_ms().min(true_ms() - self.led_ms.get().max(self.acted_ms.get()));
        if waited_ms < if is_diskless && world.plan.scope != Scope::Model { DISKLESS_MS } else { LEADERLESS_MS } {
            return;
        }
        if let Some(host) = world.nodes().iter().find(|host| host.is_given_up.get()) {
            self.act(&format!("there is no leader without {}", host.name));
            self.mend(host);
            return self.restart(host);
        }
        use Effect::{BeginsAgain, Forgets, Leaves};
        let has_only_older_data = world.plan.is_story_alone && world.plan.count(Kind::OldDirectory) > 0;
        let has_lost_data =
            !has_only_older_data && reach::any_since(self.whole_ms.get(), &[Forgets, Leaves, BeginsAgain]);
        if world.plan.scope == Scope::Model || !has_lost_data {
            fail(Check::Progress, None, "there is no leader although all members run");
        }
        self.act("the majority is lost");
        journal::count("majorities that were lost", 1);
        let noted = reach::begins(0, BeginsAgain);
        let host = survivors.first().copied().unwrap_or(&world.hosts[0]);
        for other in world.nodes().iter().filter(|other| other.number != host.number) {
            let _ = administrator::leave(world, other).await;
        }
        administrator::recover(host);
        administrator::lead_from(world, host);
        if administrator::until_status(world, 5_000, |_| true).await.is_err()
            && administrator::leave(world, host).await.is_ok()
            && administrator::init(world, host).await.is_err()
        {
            // As the error advises. The next turn creates the cluster.
            host.repair_spool();
            host.start();
        }
        reach::ends_when_healed(noted, world.nodes());
        self.acted_ms.set(true_ms());
    }
}

fn has_failed(status: &v1::ClusterStatusReply, member: &v1::Member) -> bool {
    member.reason.starts_with("spool")
        || status.mail_risks.iter().any(|risk| risk.node == member.name && risk.cause.starts_with("Raft has stopped"))
}
