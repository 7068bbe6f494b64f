//! After the faults: the administrator does what `status` and the logs advise, and the checks *progress* and *clean*
//! must come true in time.

use std::cell::Cell;
use std::collections::BTreeSet;

use posthouse_proto::v1;
use posthouse_simulated_machine::drive::{Drive, Health};
use posthouse_simulated_machine::{net, true_ms};

use crate::checks::places::Record;
use crate::checks::repeats::{self, Effect};
use crate::checks::{self, Message, orders};
use crate::host::Host;
use crate::journal::{self, fail};
use crate::outside::administrator::{self, admin, local};
use crate::outside::next_hop;
use crate::world::{World, sleep, until};

const PROGRESS_MS: u64 = 60_000;
const CLEAN_MS: u64 = 120_000;
/// Without a leader for so long, the administrator counts the majority as lost.
const LEADERLESS_MS: u64 = 20_000;
/// An administrator who has had to act so often gives up.
const ACTS_MAX: u32 = 30;

/// The check that has not come true, the message, and what is wrong.
type Finding = (&'static str, Option<usize>, String);

struct Calm {
    world: &'static World,
    /// Deadlines count from the administrator's last act.
    acted_ms: Cell<u64>,
    acts: Cell<u32>,
    led_ms: Cell<u64>,
    /// How often each machine was restarted for its spool.
    restarts: Vec<Cell<u32>>,
}

pub(crate) async fn run(world: &'static World) {
    if !until(600_000, || world.open_faults.get() == 0).await {
        fail("truth", None, "a command of the administrator does not end");
    }
    journal::note("CALM");
    let (acted_ms, led_ms) = (Cell::new(true_ms()), Cell::new(true_ms()));
    let calm = Calm { world, acted_ms, acts: Cell::new(0), led_ms, restarts: vec![Cell::new(0); world.plan.nodes] };
    world.nodes().iter().filter(|host| !host.is_given_up.get()).for_each(|host| calm.mend(host));
    // A message that waits for its next attempt is not due.
    let progress_ms = PROGRESS_MS + world.plan.retry_secs * 1000;
    calm.wait_for(progress_ms, |status| calm.progress(status, false)).await;
    calm.wait_for(CLEAN_MS, |status| calm.clean(status)).await;

    calm.act("the next hop takes everything");
    next_hop::take_everything();
    calm.wait_for(progress_ms, |status| calm.progress(status, false)).await;
    for host in world.nodes().iter().filter(|host| host.is_given_up.get()) {
        calm.end_absence(host).await;
    }
    calm.wait_for(CLEAN_MS, |status| calm.clean(status)).await;
    // Time for mail that must not arrive.
    sleep(3_000).await;
    calm.act("all messages are released, and failed ones are sent again");
    orders::all_are_released();
    calm.wait_for(progress_ms, |status| calm.progress(status, true)).await;
    calm.wait_for(CLEAN_MS, |status| calm.clean(status).or_else(|| calm.leftover(status))).await;
}

impl Calm {
    fn act(&self, what: &str) {
        journal::note(format!("calm: {what}"));
        self.acted_ms.set(true_ms());
        if self.acts.replace(self.acts.get() + 1) > ACTS_MAX {
            fail("progress", None, &format!("the cluster does not recover by the advice: {what}"));
        }
    }

    async fn wait_for(&self, time_max_ms: u64, check: impl Fn(&v1::ClusterStatusReply) -> Option<Finding>) {
        loop {
            if let Some(status) = self.look_after().await {
                let Some((name, message, what)) = check(&status) else { return };
                if true_ms() > self.acted_ms.get() + time_max_ms {
                    journal::note(format!("status: {:?} {:?}", status.warnings, status.takeovers));
                    fail(name, message, &what);
                }
            }
            sleep(3_000).await;
        }
    }

    /// Ends all faults of a machine.
    fn mend(&self, host: &Host) {
        host.is_given_up.set(false);
        host.is_cut_off.set(false);
        host.machine.state().drive = Drive::default();
        for other in self.world.hosts.iter().filter(|other| !other.is_cut_off.get()) {
            net::change_link(host.machine.ip(), other.machine.ip(), |link| *link = net::Link::default());
            net::change_link(other.machine.ip(), host.machine.ip(), |link| *link = net::Link::default());
        }
    }

    /// A machine that was away returns, or is removed and returns as a new member.
    async fn end_absence(&self, host: &Host) {
        let world = self.world;
        self.act(&format!("{} returns", host.name));
        let mut needs_restart = false;
        if world.plan.seed.is_multiple_of(3)
            && let Ok(member) = administrator::member(world).await
        {
            repeats::fault_begins(host.number, Effect::Forgets);
            let _ = admin!(
                world,
                member,
                remove_node,
                v1::RemoveNodeRequest { node: host.name.clone(), force: true, ..Default::default() }
            );
            self.wait_for(CLEAN_MS, |status| self.clean(status)).await;
            // A node whose Raft has stopped does not learn that it was removed, and `status` no longer lists it.
            needs_restart =
                world.plan.has_secret && matches!(host.machine.state().drive.raft, Health::ReadOnly | Health::Dead);
        }
        self.mend(host);
        if needs_restart && host.is_running() {
            self.restart(host);
        }
    }

    fn present(&self) -> impl Iterator<Item = &'static Host> {
        self.world.nodes().iter().filter(|host| !host.is_given_up.get())
    }

    /// Returns the status if there was nothing to do.
    async fn look_after(&self) -> Option<v1::ClusterStatusReply> {
        let (world, acts) = (self.world, self.acts.get());
        for host in self.present().filter(|host| !host.is_running()) {
            self.act(&format!("{} does not run: {:?}", host.name, host.error.borrow()));
            if host.error.borrow().as_ref().is_some_and(|error| error.contains("spool")) {
                host.repair_spool();
            }
            host.start();
        }
        let Ok((member, status)) = administrator::status(world).await else {
            self.without_leader().await;
            return None;
        };
        self.led_ms.set(true_ms());
        for host in self.present().filter(|_| self.acts.get() == acts) {
            let found = status.members.iter().find(|one| one.name == host.name);
            match found {
                Some(one) if one.reachable && has_failed(&status, one) => self.restart(host),
                Some(one) if one.reachable && one.state == "draining" => {
                    self.act(&format!("{} is still drained", host.name));
                    let request = v1::SetNodeStateRequest {
                        node: host.name.clone(),
                        state: "active".to_owned(),
                        ..Default::default()
                    };
                    let _ = admin!(world, member, set_node_state, request);
                }
                Some(one) if one.reachable => {}
                _ if found.is_some() && true_ms() < self.acted_ms.get() + 8_000 => return None,
                _ => {
                    let state = local!(world, host, local_status, v1::LocalStatusRequest {}).map(|local| local.state);
                    self.act(&format!("{} is no member that answers: {state:?}", host.name));
                    let noted = repeats::fault_begins(host.number, Effect::Forgets);
                    let _ = administrator::join(world, host).await;
                    repeats::fault_ends(noted);
                    self.acted_ms.set(true_ms());
                }
            }
        }
        if orders::are_released() {
            let _ = admin!(world, member, queue_release, v1::QueueRequest { all: true, ..Default::default() });
            if checks::are_kept_sent() {
                let _ = admin!(world, member, message_resend, administrator::kept(""));
            }
            let parked = checks::messages().into_iter().flat_map(|message| message.records.into_values());
            let ids: Vec<String> = parked.filter(|record| record.is_parked).map(|record| record.id).collect();
            // Two nodes may have the same one in quarantine, and both would queue it.
            if let Some(host) = self.present().find(|host| checks::places::has_parked(host.number)) {
                self.act(&format!("the quarantine of {} is released", host.name));
                let request =
                    v1::QuarantineRequest { this_node_only: true, verb: "release".to_owned(), ids, options: None };
                let _ = admin!(world, host, queue_quarantine, request);
                sleep(20_000).await;
            }
        }
        (self.acts.get() == acts).then_some(status)
    }

    /// A spool that fails again after a restart is damaged.
    fn restart(&self, host: &Host) {
        self.act(&format!("{} has a failed store", host.name));
        let noted = repeats::fault_begins(host.number, Effect::Interrupts);
        host.crash();
        if self.restarts[host.number].replace(self.restarts[host.number].get() + 1) > 0 {
            host.repair_spool();
        }
        host.start();
        repeats::fault_ends(noted);
    }

    async fn without_leader(&self) {
        let world = self.world;
        if true_ms() < self.led_ms.get().max(self.acted_ms.get()) + LEADERLESS_MS {
            return;
        }
        if let Some(host) = world.nodes().iter().find(|host| host.is_given_up.get()) {
            self.act(&format!("there is no leader without {}", host.name));
            self.mend(host);
            return self.restart(host);
        }
        if !repeats::any_since(0, &[Effect::Forgets, Effect::Leaves, Effect::TurnsBack]) {
            fail("progress", None, "there is no leader although all members run");
        }
        self.act("the majority is lost");
        let noted = repeats::fault_begins(0, Effect::TurnsBack);
        let survivor = world.nodes().iter().find(|host| host.dir().join("identity.json").exists());
        let host = survivor.unwrap_or(&world.hosts[0]);
        for other in world.nodes().iter().filter(|other| other.number != host.number) {
            let _ = administrator::leave(world, other).await;
        }
        administrator::recover(host);
        administrator::lead_from(host);
        sleep(5_000).await;
        if administrator::status(world).await.is_err()
            && administrator::leave(world, host).await.is_ok()
            && administrator::init(world, host).await.is_err()
        {
            // As the error advises. The next turn creates the cluster.
            host.repair_spool();
            host.start();
        }
        repeats::fault_ends(noted);
        self.acted_ms.set(true_ms());
    }

    /// The records of a message on machines that work.
    fn records<'a>(&self, message: &'a Message) -> impl Iterator<Item = (usize, &'a Record)> {
        let hosts = &self.world.hosts;
        message
            .records
            .iter()
            .map(|((host, _), record)| (*host, record))
            .filter(|(host, _)| !hosts[*host].is_given_up.get())
    }

    /// Whether a member is away that others may have to wait for.
    fn has_absent(&self, status: &v1::ClusterStatusReply) -> bool {
        self.world
            .nodes()
            .iter()
            .any(|host| host.is_given_up.get() && status.members.iter().any(|one| one.name == host.name))
    }

    /// Whether `status` says that records on this machine wait for a member that is away.
    fn waits_for_absent(&self, status: &v1::ClusterStatusReply, host: usize) -> bool {
        let name = &self.world.hosts[host].name;
        let waits = |warning: &String| warning.contains(&format!("messages on {name} wait"));
        self.has_absent(status) && (status.voters < 3 || status.warnings.iter().any(waits))
    }

    fn progress(&self, status: &v1::ClusterStatusReply, with_held: bool) -> Option<Finding> {
        checks::messages().iter().find_map(|message| {
            // A failed disk gives what it can read.
            let readable =
                message.records.iter().map(|((host, _), record)| (*host, record)).filter(|(host, record)| {
                    let host = &self.world.hosts[*host];
                    let is_read_only = host.machine.state().drive.spool == Health::ReadOnly;
                    is_read_only
                        && record.is_queued
                        && repeats::faults_on(host.number) == 1
                        && status.voters >= 3
                        && !checks::may_differ()
                });
            let records: Vec<_> = self.records(message).chain(readable).collect();
            let is_held = !with_held && message.records.values().any(|record| record.is_held || record.is_parked);
            let is_due = |to: &&str| {
                let places = || records.iter().filter(|(_, record)| record.is_place_for(to));
                let goes_to = |record: &Record| next_hop::takes(if record.is_report { &record.reports_to } else { to });
                let is_reported_later = message.records.values().any(|one| one.is_place_for(to) && !goes_to(one));
                let is_kept = !with_held && message.records.values().any(|one| one.kept_for.contains(*to));
                !is_reported_later
                    && !is_kept
                    && places().any(|(host, record)| record.is_queued || !self.waits_for_absent(status, *host))
            };
            let owed = message.owed().into_iter().find(is_due).filter(|_| !is_held)?;
            Some((
                "progress",
                Some(message.number),
                format!("has a place, and is neither delivered nor reported for {owed}"),
            ))
        })
    }

    fn clean(&self, status: &v1::ClusterStatusReply) -> Option<Finding> {
        let has_absent = self.has_absent(status);
        let is_named = |name: &str| status.mail_risks.iter().any(|risk| risk.kind == "disk" && risk.node == name);
        if let Some(member) = status.members.iter().find(|one| one.raft_has_stopped && !is_named(&one.name)) {
            return Some(("truth", None, format!("status does not name the disk of {}", member.name)));
        }
        if let Some(takeover) = status.takeovers.first().filter(|_| !has_absent) {
            return Some(("clean", None, format!("the takeover of {} does not end", takeover.node)));
        }
        checks::messages().iter().find_map(|message| {
            let owed = message.owed();
            // The record of a message that has failed stays until a takeover ends, which may wait for the absent node.
            let is_reported = |to: &str| {
                has_absent
                    && self.records(message).any(|(_, one)| one.is_report && one.is_queued && one.is_place_for(to))
            };
            let is_place = |record: &Record| {
                owed.iter()
                    .any(|to| record.is_place_for(to) && (record.is_report || record.is_queued || !is_reported(to)))
            };
            let ids: BTreeSet<&str> =
                self.records(message).filter(|(_, one)| is_place(one)).map(|(_, one)| &*one.id).collect();
            let what = ids.into_iter().find_map(|id| {
                let records: Vec<_> = self.records(message).filter(|(_, record)| record.id == id).collect();
                self.flaw(status, message, &records).map(|flaw| format!("{id} {flaw}"))
            })?;
            Some(("clean", Some(message.number), what))
        })
    }

    /// What is wrong with the records of one id that waits.
    fn flaw(
        &self,
        status: &v1::ClusterStatusReply,
        message: &Message,
        records: &[(usize, &Record)],
    ) -> Option<&'static str> {
        let name = |host: usize| &self.world.hosts[host].name;
        let is_whole = |record: &Record| !record.place_for.is_empty();
        let Some((owner, _)) =
            records.iter().find(|(_, record)| (record.is_queued || record.is_failed) && is_whole(record))
        else {
            return (!records.iter().any(|(host, record)| record.is_parked || self.waits_for_absent(status, *host)))
                .then_some("is in no queue");
        };
        let shadow = status.members.iter().find(|member| member.name == *name(*owner)).map(|member| &member.shadow);
        // A node whose Raft store alone has failed stays a shadow.
        let stores_copies = |host: &Host| {
            let drive = &host.machine.state().drive;
            !host.is_given_up.get() || drive.spool == Health::Well && drive.raft != Health::Well
        };
        let has_copy = message.records.iter().any(|((host, _), record)| {
            let is_copy = record.id == records[0].1.id && record.copies > 0 && is_whole(record);
            Some(name(*host)) == shadow && is_copy && stores_copies(&self.world.hosts[*host])
        });
        if message.wants_copy && self.present().count() > 1 && !has_copy {
            Some("has no whole copy on the shadow of its node")
        } else if !self.has_absent(status) && records.iter().map(|(_, record)| record.count()).sum::<usize>() > 2 {
            Some("has more than two records")
        } else {
            None
        }
    }

    /// At the end nothing is left but what is beyond repair, which `status` names and its sender knows.
    fn leftover(&self, status: &v1::ClusterStatusReply) -> Option<Finding> {
        checks::messages().iter().find_map(|message| {
            let is_named = |host: usize| {
                status.members.iter().any(|one| one.name == self.world.hosts[host].name && one.quarantined > 0)
            };
            // Other faults can take the report, or the record that names the sender.
            let is_reported =
                !self.world.plan.is_story_alone || message.untold().iter().all(|to| !to.ends_with(next_hop::LATER));
            let is_beyond_repair = |host: usize, record: &Record| {
                record.is_quarantined && record.place_for.is_empty() && is_named(host) && is_reported
            };
            let (host, record) = self.records(message).find(|(host, record)| !is_beyond_repair(*host, record))?;
            Some(("clean", Some(message.number), format!("is left on {}: {record}", self.world.hosts[host].name)))
        })
    }
}

fn has_failed(status: &v1::ClusterStatusReply, member: &v1::Member) -> bool {
    member.reason.starts_with("spool")
        || status.mail_risks.iter().any(|risk| risk.node == member.name && risk.cause.starts_with("Raft has stopped"))
}
