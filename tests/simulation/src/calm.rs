//! After the faults: the administrator does what `status` and the logs advise, and the checks *progress* and *clean*
//! must come true in time.

use std::collections::BTreeSet;
use std::slice;

use posthouse_proto::v1;
use posthouse_simulated_machine::drive::Health;
use posthouse_simulated_machine::true_ms;

use crate::checks::claims::{Check, Scope, fail};
use crate::checks::reach::{self, Effect};
use crate::checks::spool_format::Record;
use crate::checks::{self, Message, ndrs, orders, signals, verdict};
use crate::faults::model;
use crate::host::Host;
use crate::journal;
use crate::outside::administrator::{self, admin};
use crate::outside::care::Care;
use crate::outside::next_hop;
use crate::world::{World, sleep};

const PROGRESS_MS: u64 = 60_000;
const CLEAN_MS: u64 = 120_000;

/// The check that has not come true, the message, and what is wrong.
type Finding = (Check, Option<usize>, String);

struct Calm {
    world: &'static World,
    care: Care,
}

pub(crate) async fn run(world: &'static World, care: Care) {
    journal::note("CALM");
    let calm = Calm { world, care };
    calm.present().for_each(|host| calm.care.mend(host));
    // A message that waits for its next attempt is not due.
    let progress_ms = PROGRESS_MS + world.plan.retry_secs * 1000;
    calm.wait_for(progress_ms, |status| calm.progress(status, false)).await;
    calm.wait_for(CLEAN_MS, |status| calm.clean(status)).await;

    calm.care.act("the next hop takes everything");
    next_hop::take_everything();
    calm.wait_for(progress_ms, |status| calm.progress(status, false)).await;
    for host in world.nodes().iter().filter(|host| host.is_given_up.get()) {
        calm.end_absence(host).await;
    }
    calm.wait_for(CLEAN_MS, |status| calm.clean(status)).await;
    calm.wait_for(progress_ms, |_| missing_ndr()).await;
    // Time for mail that must not arrive.
    sleep(3_000).await;
    calm.care.act("all messages are released, and failed ones are sent again");
    orders::all_are_released();
    calm.wait_for(progress_ms, |status| calm.progress(status, true)).await;
    let status = calm.wait_for(CLEAN_MS, |status| calm.clean(status).or_else(|| calm.leftover(status))).await;
    if let Some(number) = signals::untold_loss(u64::MAX) {
        fail(Check::Told, Some(number), "is lost with two disks, and no status has said so");
    }
    calm.wait_for(CLEAN_MS, |status| Some((Check::Quiet, None, verdict::false_alarm(world, status)?))).await;
    // The check *healthy* may have sent a message for that status. No answer can have a message that is
    // accepted after its question.
    sleep(3_000).await;
    checks::records::after_calm(world, &status).await;
}

fn missing_ndr() -> Option<Finding> {
    let (number, recipient) = ndrs::missing()?;
    Some((Check::Ndr, Some(number), format!("has failed for {recipient}, and its sender gets no NDR")))
}

impl Calm {
    async fn wait_for(
        &self,
        time_max_ms: u64,
        check: impl Fn(&v1::ClusterStatusReply) -> Option<Finding>,
    ) -> v1::ClusterStatusReply {
        loop {
            if let Some(status) = self.care.look_after().await {
                let Some((name, message, what)) = check(&status) else { return status };
                if true_ms() > self.care.acted_ms.get() + time_max_ms {
                    journal::note(format!("status: {:?} {:?}", status.warnings, status.takeovers));
                    fail(name, message, &what);
                    return status;
                }
            }
            sleep(3_000).await;
        }
    }

    /// A machine that was away returns, or is removed and returns as a new member.
    async fn end_absence(&self, host: &Host) {
        let world = self.world;
        self.care.act(&format!("{} returns", host.name));
        let mut must_join = false;
        if (world.plan.seed.is_multiple_of(3) || world.plan.has_secret && world.plan.is_story_alone)
            && let Ok(member) = administrator::member(world).await
            && model::may_lose_machine(world, host)
        {
            // The forced removal of a running node is outside the model.
            if world.plan.scope == Scope::Model {
                host.cut_power(false);
            }
            reach::ends_when_healed(reach::begins(host.number, Effect::Forgets), slice::from_ref(host));
            let request = v1::RemoveNodeRequest { node: host.name.clone(), force: true, ..Default::default() };
            let is_removed = admin!(world, member, RemoveNode, request).is_ok();
            self.wait_for(CLEAN_MS, |status| self.clean(status)).await;
            must_join = is_removed && world.plan.has_secret && host.machine.state().drive.raft.fails_writes();
        }
        self.care.mend(host);
        // The check *heals*.
        if must_join && administrator::join(world, host).await.is_err() && host.is_running() {
            fail(Check::Heals, None, &format!("{} was removed while its Raft had stopped, and stays out", host.name));
        }
    }

    fn present(&self) -> impl Iterator<Item = &'static Host> {
        self.world.nodes().iter().filter(|host| !host.is_given_up.get())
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

    /// virtual-machines.md: a message whose only copy returns with an old or replaced disk waits for a release, which is
    /// outside the model.
    fn stays_in_quarantine(&self, message: &Message) -> bool {
        self.world.plan.scope == Scope::Model
            && !message.has_had_two()
            && message.records.values().any(|record| record.is_parked)
    }

    fn progress(&self, status: &v1::ClusterStatusReply, with_held: bool) -> Option<Finding> {
        checks::messages().iter().find_map(|message| {
            // A failed disk gives what it can read.
            let readable =
                message.records.iter().map(|((host, _), record)| (*host, record)).filter(|(host, record)| {
                    let host = &self.world.hosts[*host];
                    let is_read_only = host.machine.state().drive.spool == Health::ReadOnly;
                    // Without Raft it cannot propose a successor, and the leader proposes only a node with copies.
                    let may_lack_successor = host.machine.state().drive.raft.fails_writes()
                        && reach::any_since(message.began_ms, &[Effect::Forgets]);
                    is_read_only
                        && !may_lack_successor
                        && record.is_queued
                        && message.faults_on(host.number) == 1
                        && status.voters >= 3
                        && !reach::any_since(message.began_ms, &[Effect::Uncopies])
                });
            let records: Vec<_> = self.records(message).chain(readable).collect();
            let is_held = !with_held && message.records.values().any(|record| record.is_held || record.is_parked);
            let is_held = is_held || self.stays_in_quarantine(message);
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
                Check::Progress,
                Some(message.number),
                format!("has a place, and is neither delivered nor reported for {owed}"),
            ))
        })
    }

    fn clean(&self, status: &v1::ClusterStatusReply) -> Option<Finding> {
        let has_absent = self.has_absent(status);
        let is_named = |name: &str| status.mail_risks.iter().any(|risk| risk.kind == "disk" && risk.node == name);
        if let Some(member) = status.members.iter().find(|one| one.raft_has_stopped && !is_named(&one.name)) {
            return Some((Check::Truth, None, format!("status does not name the disk of {}", member.name)));
        }
        if let Some(takeover) = status.takeovers.first().filter(|_| !has_absent) {
            return Some((Check::Clean, None, format!("the takeover of {} does not end", takeover.node)));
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
            Some((Check::Clean, Some(message.number), what))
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
            // durability.md: a message is lost with its only copy, which also names the sender.
            let is_reported = !self.world.plan.is_story_alone && message.was_struck_alone
                || message.records.values().any(|record| record.is_report && record.is_quarantined)
                || message.untold().iter().all(|to| !to.ends_with(next_hop::LATER));
            let may_stay = |host: usize, record: &Record| {
                let is_beyond_repair = record.place_for.is_empty() && is_reported;
                record.is_quarantined && is_named(host) && (is_beyond_repair || self.stays_in_quarantine(message))
            };
            let (host, record) = self.records(message).find(|(host, record)| !may_stay(*host, record))?;
            Some((Check::Clean, Some(message.number), format!("is left on {}: {record}", self.world.hosts[host].name)))
        })
    }
}
