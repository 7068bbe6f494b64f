//! The checks that judge what the product says: *healthy*, *paced*, *told*, *replaced*, *prompt* and *borne*.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;

use posthouse_proto::v1;
use posthouse_simulated_machine::true_ms;

use super::claims::{Check, fail};
use super::places::is_recent;
use super::reach::{self, Effect, SETTLED_MS};
use super::{Message, epochs, message, messages, single};
use crate::host::{Host, Identity};
use crate::journal;
use crate::outside::{administrator, devices};
use crate::world::{World, sleep};

/// The kind of the mail risk that tells of a loss.
pub(crate) const LOST_DISK: &str = "lost_disk";
/// A node notices within this time that it cannot accept messages.
const NOTICED_MS: u64 = 6_000;
/// The pause between two messages that test whether a healthy cluster accepts mail.
const PROBE_PAUSE_MS: u64 = 20_000;
/// A disk that was replaced and returns stops serving within this time.
const RETURNED_MS: u64 = 30_000;

/// Another node has the messages of a lost node within this time.
const TAKEN_OVER_MS: u64 = 6_000;
/// The loss of a leader may take so much longer.
const ELECTION_MS: u64 = 3_000;

/// What lets an administrator go on with the next node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Signal {
    /// `node remove` has let the node go without `--force`.
    Removal,
    /// `status --strict`.
    Strict,
    /// `/readyz?serving` of the node that was replaced before.
    Ready,
    /// `/ok-to-stop`.
    OkToStop,
    /// `/safe-to-destroy`.
    SafeToDestroy,
}

/// A message whose two places were on disks that are lost.
#[derive(Clone)]
struct Loss {
    number: usize,
    first_ms: u64,
    second_ms: u64,
}

thread_local! {
    static LOSSES: RefCell<Vec<Loss>> = const { RefCell::new(Vec::new()) };
    /// When `status` last told of a loss.
    static TOLD_MS: Cell<u64> = const { Cell::new(0) };
    static PROBED_MS: Cell<u64> = const { Cell::new(0) };
    /// The machines that the cluster was rebuilt without, and the identities that they had.
    static SHUT_OUT: RefCell<Vec<(usize, Identity)>> = const { RefCell::new(Vec::new()) };
}

/// The cluster begins again without `others`.
pub(crate) fn on_rebuild(others: &[&Host]) {
    SHUT_OUT.set(others.iter().filter_map(|host| Some((host.number, host.identity()?))).collect());
}

/// How many machines have an identity that no rebuild has ended.
pub(crate) fn count_members(world: &World) -> usize {
    let identities = world.nodes().iter().filter_map(|host| Some((host.number, host.identity()?)));
    identities.filter(|identity| !SHUT_OUT.with_borrow(|ended| ended.contains(identity))).count()
}

/// Whether `status --strict` exits with 0.
pub(crate) fn is_strictly_healthy(status: &v1::ClusterStatusReply) -> bool {
    status.healthy && status.has_checked_mail && status.mail_risks.is_empty()
}

pub(crate) fn is_member(host: &Host, status: &v1::ClusterStatusReply) -> bool {
    host.identity().is_some_and(|Identity { cluster_id, node_id }| {
        cluster_id == status.cluster_id && status.members.iter().any(|one| one.id == node_id && one.name == host.name)
    })
}

/// Judges each status of a cluster with a quorum.
pub(crate) fn on_status(world: &'static World, status: &v1::ClusterStatusReply, asked_ms: u64) {
    check_states(status);
    single::on_status(status);
    // After a restore a machine may get its old id again.
    SHUT_OUT.with_borrow_mut(|ended| ended.retain(|(host, _)| !is_member(&world.hosts[*host], status)));
    if status.mail_risks.iter().any(|risk| risk.kind == LOST_DISK) {
        loss_is_told();
    }
    if !is_strictly_healthy(status) {
        return;
    }
    journal::count("signals: status --strict says healthy", 1);
    if let Some(number) = untold_loss(asked_ms) {
        fail(Check::Told, Some(number), "is lost with two disks, and status --strict says healthy");
    }
    check_copies(world, status, asked_ms);
    if true_ms() > PROBED_MS.get() + PROBE_PAUSE_MS
        && !reach::is_disturbed_since(asked_ms.saturating_sub(NOTICED_MS), &[])
    {
        PROBED_MS.set(true_ms());
        world.spawn(check_accepting(world, status.cluster_id.clone(), asked_ms));
    }
}

/// A part of the check *truth*: the same log gives the same state.
fn check_states(status: &v1::ClusterStatusReply) {
    let answering = || status.members.iter().filter(|member| member.reachable && !member.digest.is_empty());
    let differs =
        |one: &&v1::Member| answering().any(|other| other.applied == one.applied && other.digest != one.digest);
    if let Some(one) = answering().find(differs) {
        fail(Check::Truth, None, &format!("{} has another state than a member with the same revision", one.name));
    }
}

/// The check *healthy*: each message has the copies that it should have.
fn check_copies(world: &World, status: &v1::ClusterStatusReply, asked_ms: u64) {
    for message in messages().iter().filter(|one| one.wants_copy && one.is_older_than(asked_ms)) {
        let [holder] = Vec::from_iter(message.holders())[..] else { continue };
        let host = &world.hosts[holder];
        if status.members.len() < 2 || holder == world.plan.nodes || !is_member(host, status) {
            continue;
        }
        if !is_unknowable(message, asked_ms) {
            let what = format!("has its only place on {}, and status --strict says healthy", host.name);
            fail(Check::Healthy, Some(message.number), &what);
        }
    }
}

/// The check *healthy*: some node accepts mail.
async fn check_accepting(world: &'static World, cluster_id: String, asked_ms: u64) {
    // The administrator has yet to allow the devices.
    if !administrator::is_configured(&cluster_id) {
        return;
    }
    for host in world.nodes_from(usize::try_from(asked_ms % 5).unwrap_or(0)) {
        if devices::is_accepted_by(world, host).await {
            return;
        }
    }
    let since_ms = asked_ms.saturating_sub(NOTICED_MS);
    if !reach::is_disturbed_since(since_ms, &[]) && !reach::any_since(since_ms, &[Effect::Uncopies]) {
        fail(Check::Healthy, None, "no node accepts a message, and status --strict says healthy");
    }
}

/// Whether no node could know at `asked_ms` that a message has one place: the fault came after the answer, or it is
/// damage, which the next check at rest finds (durability.md).
fn is_unknowable(message: &Message, asked_ms: u64) -> bool {
    let is_found_later = message.quarantines.iter().any(|(_, at_ms)| *at_ms >= asked_ms);
    let was_damaged = message.mended_ms >= Some(asked_ms) || message.records.values().any(|record| record.is_damaged);
    message.struck_ms >= Some(asked_ms) || is_found_later || was_damaged
}

/// The messages that have two places.
pub(crate) fn copied() -> BTreeSet<usize> {
    messages().iter().filter(|message| message.holders().len() > 1).map(|message| message.number).collect()
}

/// The check *paced*: a signal that was asked for at `asked_ms` has let `host` or its disk go. `is_covered` can say that
/// the signal does not speak for a message.
pub(crate) fn before_step(host: &Host, signal: Signal, asked_ms: u64, is_covered: impl Fn(&Message) -> bool) {
    journal::count(format!("signals: {signal:?} says go on"), 1);
    for message in messages().iter().filter(|message| message.holders() == BTreeSet::from([host.number])) {
        let is_spoken_for = match signal {
            // The node is drained, so these signals speak for all its messages.
            Signal::Removal | Signal::SafeToDestroy => true,
            // maintenance.md: only `safe-to-destroy` speaks for a message that waits in quarantine.
            Signal::Ready | Signal::OkToStop if message.records.values().any(|record| record.is_parked) => false,
            _ => message.is_older_than(asked_ms) && message.wants_copy && is_covered(message),
        };
        // A queue is read when it moves.
        let moved_ms = message.owned_since_ms.values().max().copied();
        let may_be_unread = signal != Signal::Removal || is_recent(message.struck_ms) || message.struck_ms > moved_ms;
        if is_spoken_for && !(may_be_unread && is_unknowable(message, asked_ms)) {
            let what = format!("has its last place on {}, and {signal:?} says go on", host.name);
            fail(Check::Paced, Some(message.number), &what);
        }
    }
}

/// A disk with the last place of a message is lost. The disk with its other place was lost at `first_ms`.
pub(super) fn on_loss(number: usize, first_ms: u64) {
    journal::count("messages lost with two disks", 1);
    LOSSES.with_borrow_mut(|losses| losses.push(Loss { number, first_ms, second_ms: true_ms() }));
}

/// `status` names a loss, or the administrator has accepted all.
pub(crate) fn loss_is_told() {
    TOLD_MS.set(true_ms());
}

pub(super) fn was_loss_told_since(since_ms: u64) -> bool {
    TOLD_MS.get() >= since_ms
}

/// The check *told*: a message that was lost before `asked_ms`, of which no status has told.
pub(crate) fn untold_loss(asked_ms: u64) -> Option<usize> {
    let losses: Vec<Loss> =
        LOSSES.with_borrow_mut(|losses| losses.extract_if(.., |loss| loss.second_ms < asked_ms).collect());
    let mut untold = losses.into_iter().filter(|loss| {
        let message = message(loss.number);
        TOLD_MS.get() < loss.first_ms && !message.owed().is_empty() && message.holders().is_empty()
    });
    untold.next().map(|loss| loss.number)
}

/// The check *replaced*: the volume of `former` is back, and the cluster has another member with its name. `own` are the
/// numbers of that fault.
pub(crate) async fn after_return(world: &'static World, host: &Host, former: Identity, own: [usize; 2]) {
    let since_ms = true_ms();
    sleep(RETURNED_MS).await;
    let is_unchanged = || host.identity().as_ref() == Some(&former) && !reach::is_disturbed_since(since_ms, &own);
    if is_unchanged() && devices::is_accepted_by(world, host).await && is_unchanged() {
        fail(
            Check::Replaced,
            None,
            &format!("{} was replaced, and still accepts mail 30 s after its return", host.name),
        );
    }
}

/// The check *borne*: the datastore is busy for `lasts_ms` from now on, and the story restarts only the first node.
pub(crate) async fn while_busy(world: &'static World, lasts_ms: u64) {
    let since_ms = true_ms();
    sleep(lasts_ms.saturating_sub(NOTICED_MS)).await;
    if let Err(error) = administrator::status(world).await {
        fail(Check::Borne, None, &format!("on a busy datastore {error}"));
    }
    for host in &world.nodes()[1..] {
        if epochs::has_begun_since(host.number, since_ms) {
            fail(Check::Borne, None, &format!("{} runs on a busy datastore, and was taken over", host.name));
        }
        if !devices::is_accepted_by(world, host).await {
            fail(Check::Borne, None, &format!("{} refuses mail on a busy datastore", host.name));
        }
    }
}

/// The check *prompt*: `host` has just fallen silent in a cluster that was well. `own` is the number of that fault.
pub(crate) async fn after_silence(world: &'static World, host: &Host, own: usize) {
    let since_ms = true_ms();
    let is_queued = |message: &Message| {
        let mut records = message.records.iter();
        records.any(|(key, record)| key.0 == host.number && record.is_queued && !record.is_report)
    };
    let mut waiting = messages();
    waiting.retain(|message| is_queued(message) && message.holders().len() > 1);
    let has_led = administrator::is_named_leader(world, host).await;
    let time_max_ms = if has_led { TAKEN_OVER_MS + ELECTION_MS } else { TAKEN_OVER_MS };
    sleep((since_ms + time_max_ms).saturating_sub(true_ms())).await;
    let has_moved = |number| message(number).owned_since_ms.values().any(|at_ms| *at_ms > since_ms);
    if let Some(first) = waiting.iter().find(|one| !message(one.number).owed().is_empty())
        && !waiting.iter().any(|message| has_moved(message.number))
        && !reach::is_disturbed_since(since_ms.saturating_sub(SETTLED_MS), &[own])
    {
        fail(
            Check::Prompt,
            Some(first.number),
            &format!("is not taken over {time_max_ms} ms after {} was lost", host.name),
        );
    }
}
