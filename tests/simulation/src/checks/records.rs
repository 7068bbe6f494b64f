//! The checks *same*, *complete*, *narrow*, *once* and *harmless*: the answers of each member beside what devices, next
//! hop and administrator have seen.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use posthouse_proto::v1;
use posthouse_runtime::clock::rfc3339;
use posthouse_simulated_machine::{now_ms, true_ms};

use super::claims::{Check, fail};
use super::reach::{self, Effect, Struck};
use super::rights;
use crate::faults::kinds::Kind;
use crate::host::{Host, Identity};
use crate::journal::{self, count};
use crate::outside::administrator::{Error, admin};
use crate::outside::{Connector, DEFAULT_PORT, devices, number_in};
use crate::world::{Stage, World, sleep};

/// A device that may not relay.
pub(super) const STRANGER: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 6, 1));
/// What a lost disk may take with it.
const NARROW_MS: u64 = 2_000;
/// In this time all members have reopened their databases and fetched everything.
const SAME_MS: u64 = 90_000;
const ALL: u32 = 10_000;

thread_local! {
    static WORLD: Cell<Option<&'static World>> = const { Cell::new(None) };
    static EVENTS: RefCell<Vec<Event>> = const { RefCell::new(Vec::new()) };
    /// Members that were removed, each with the time from which its records may reach no other member.
    static REMOVED: RefCell<Vec<(Identity, u64)>> = const { RefCell::new(Vec::new()) };
    static ATTEMPTS: Cell<u64> = const { Cell::new(0) };
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fact {
    Tracked(usize),
    Counted(usize),
    /// In this session.
    Refused(String),
    Searched(usize),
}

/// Something that a node should have recorded.
#[derive(Clone, Debug)]
struct Event {
    fact: Fact,
    host: usize,
    identity: Option<Identity>,
    true_ms: u64,
    /// Its earliest and latest time by the clock of the node.
    clock_ms: (i64, i64),
}

/// What a member answers.
#[derive(Debug, Default, PartialEq)]
struct Answer {
    facts: BTreeSet<Fact>,
    statuses: BTreeMap<usize, String>,
    /// How often each message was accepted, and to how many recipients it was delivered.
    counts: BTreeMap<usize, (u64, u64)>,
    /// Messages and refusals by the list of devices.
    devices: (u64, u64),
}

/// The gaps of the answers, in the order of [`Fact`].
type Gaps = [Vec<v1::RecordGap>; 4];

fn note(fact: Fact, host: usize, took_ms: u64, now_ms: i64) {
    let Some(machine) = WORLD.get().map(|world| &world.hosts[host]) else { return };
    let identity = machine.identity();
    let clock_ms = (now_ms - took_ms.cast_signed() * 11 / 10, now_ms);
    EVENTS.with_borrow_mut(|events| events.push(Event { fact, host, identity, true_ms: true_ms(), clock_ms }));
}

/// The node runs on, and learns of its removal later.
pub(crate) fn on_removal(identity: Option<Identity>, asked_ms: u64) {
    REMOVED.with_borrow_mut(|removed| removed.extend(identity.map(|identity| (identity, asked_ms))));
}

impl Event {
    fn is_of_cluster(&self, cluster_id: &str) -> bool {
        self.identity.as_ref().is_some_and(|identity| identity.cluster_id == cluster_id)
    }

    fn follows_removal(&self) -> bool {
        let is_before =
            |(node, asked_ms): &(Identity, u64)| self.identity.as_ref() == Some(node) && *asked_ms <= self.true_ms;
        REMOVED.with_borrow(|removed| removed.iter().any(is_before))
    }
}

pub(super) fn on_acknowledged(number: usize, host: usize) {
    let took_ms = true_ms() - super::message(number).stays.get(&host).map_or_else(true_ms, |(from_ms, _)| *from_ms);
    note(Fact::Tracked(number), host, took_ms, now_ms());
    note(Fact::Counted(number), host, 0, now_ms());
}

pub(super) fn on_reply_to_stranger(host: usize, reply: &str) {
    if let Some((_, session)) =
        reply.trim_end().strip_suffix(']').filter(|_| reply.starts_with("550 ")).and_then(|text| text.rsplit_once('['))
    {
        note(Fact::Refused(session.to_owned()), host, 0, now_ms());
    }
}

/// Gives each run refusals and audited calls.
pub(crate) async fn refuse_and_search(world: &'static World) {
    WORLD.set(Some(world));
    for (number, host) in world.nodes().iter().cycle().enumerate().take_while(|_| world.stage.get() != Stage::Calm) {
        for port in [DEFAULT_PORT, Connector::ALL[number % Connector::ALL.len()].port()] {
            ATTEMPTS.set(ATTEMPTS.get() + 1);
            let ask = devices::ask_to_relay(SocketAddr::new(host.machine.ip(), port));
            world.outside_at(STRANGER, async move { ask.await.inspect(|reply| rights::on_reply_to_stranger(reply)) });
        }
        let (request, began_ms) =
            (v1::ListRefusalsRequest { session_id: format!("<{number}@search>"), ..Default::default() }, true_ms());
        let process = host.machine.process();
        if admin!(world, host, ListRefusals, request).is_ok()
            && process == host.machine.process()
            && let Some(now_ms) = host.now_ms()
        {
            note(Fact::Searched(number), host.number, true_ms() - began_ms, now_ms);
        }
        sleep(7_000).await;
    }
}

/// The check *harmless*, for the time that a `250` takes. All other checks hold, too, because these faults have no effect on mail.
pub(crate) async fn harmless(world: &World, host: &Host, lasts_ms: u64) {
    if world.plan.is_story_alone {
        sleep(lasts_ms / 2).await;
        let began_ms = true_ms();
        if !devices::is_accepted_by(world, host).await || true_ms() > began_ms + 300 {
            fail(Check::Harmless, None, &format!("{} accepts no message in time while its journals fail", host.name));
        }
    }
}

pub(crate) async fn after_calm(world: &'static World, status: &v1::ClusterStatusReply) {
    let is_member = |host: &&Host| status.members.iter().any(|one| one.name == host.name && one.reachable);
    let (members, deadline_ms): (Vec<&Host>, _) =
        (world.nodes().iter().filter(is_member).collect(), true_ms() + SAME_MS);
    loop {
        let mut answers = Vec::new();
        for host in &members {
            let Ok((answer, gaps)) = ask(world, host).await else { continue };
            complete(world, host, &answer, &gaps);
            once(&answer);
            let is_open = |gap: &v1::RecordGap| gap.to.is_empty() && members.iter().any(|one| one.name == gap.node);
            if !gaps.iter().flatten().any(|gap| is_open(gap) || gap.cause == "fetching") {
                answers.push((answer, gaps));
            }
        }
        // Each node deletes by itself.
        let has_deleted = answers.iter().any(|(_, gaps)| gaps.iter().flatten().any(is_deleted));
        let unlike = answers.windows(2).find(|two| two[0].0 != two[1].0 && !has_deleted);
        if let Some((answer, gaps)) = answers.first().filter(|_| answers.len() == members.len() && unlike.is_none()) {
            narrow(world, answer, gaps);
            count("records compared", answer.facts.len() as u64);
            let is_unknown = |number: &usize| answer.statuses.get(number).is_some_and(|status| status == "unknown");
            let counted = answer.counts.iter().filter(|(_, counts)| counts.0 > 0).map(|(number, _)| *number);
            let searched = counted.filter(is_unknown).filter(|number| !is_partly_deleted(*number, &gaps[0]));
            super::lost::after_calm(world, members[0], searched).await;
            return parts_add_up(world, &members, answer).await;
        }
        if true_ms() > deadline_ms {
            let (some, all) = (answers.len(), members.len());
            return fail(
                Check::Same,
                None,
                &format!("{some} of {all} members have fetched everything; they differ in {unlike:?}"),
            );
        }
        sleep(5_000).await;
    }
}

async fn ask(world: &World, host: &Host) -> Result<(Answer, Gaps), Error> {
    let (since_ms, mut answer) = (Some(0), Answer::default());
    let traced = admin!(
        world,
        host,
        MessageTrace,
        v1::MessageTraceRequest { since_secs: 1 << 30, limit: ALL, ..Default::default() }
    )?;
    let report =
        admin!(world, host, Report, v1::ReportRequest { by: "sender".to_owned(), limit: ALL, ..Default::default() })?;
    let request =
        v1::ListRefusalsRequest { client_ip: STRANGER.to_string(), since_ms, limit: ALL, ..Default::default() };
    let refused = admin!(world, host, ListRefusals, request)?;
    let request =
        v1::ListActionsRequest { action: "session refused".to_owned(), since_ms, limit: ALL, ..Default::default() };
    let audited = admin!(world, host, ListActions, request)?;
    let originals = traced.messages.into_iter().filter(|message| message.message_id.ends_with("@sim>"));
    answer.statuses.extend(originals.filter_map(|message| Some((number_in(&message.message_id)?, message.status))));
    let counts = |row: &v1::ReportRow| {
        Some((number_in(&format!("<{}", row.name))?, (row.accepted_messages, row.delivered_recipients)))
    };
    answer.counts.extend(report.rows.iter().filter_map(counts));
    answer.facts.extend(answer.statuses.keys().copied().map(Fact::Tracked));
    answer
        .facts
        .extend(answer.counts.iter().filter(|(_, counts)| counts.0 > 0).map(|(number, _)| Fact::Counted(*number)));
    let refusals = refused
        .refusals
        .into_iter()
        .filter(|one| one.reply.starts_with("550 "))
        .map(|one| Fact::Refused(one.session_id));
    for fact in refusals.chain(audited.actions.iter().filter_map(|one| number_in(&one.filter)).map(Fact::Searched)) {
        if let Some(fact) = answer.facts.replace(fact) {
            fail(Check::Once, None, &format!("{} lists {fact:?} twice", host.name));
        }
    }
    answer.devices = of_devices(world, host, false).await?;
    Ok((answer, [traced.gaps, report.gaps, refused.gaps, audited.gaps]))
}

/// All messages, and the refusals of the stranger.
async fn of_devices(world: &World, host: &Host, this_node_only: bool) -> Result<(u64, u64), Error> {
    let devices =
        admin!(world, host, ListDevices, v1::ListDevicesRequest { this_node_only, limit: ALL, ..Default::default() })?
            .devices;
    let refused =
        devices.iter().filter(|device| device.address == STRANGER.to_string()).flat_map(|device| &device.refused);
    Ok((devices.iter().flat_map(|device| &device.sent).sum::<u32>().into(), refused.sum::<u32>().into()))
}

fn missing(answer: &Answer) -> Vec<Event> {
    EVENTS.with_borrow(|events| events.iter().filter(|event| !answer.facts.contains(&event.fact)).cloned().collect())
}

fn is_deleted(gap: &v1::RecordGap) -> bool {
    matches!(gap.cause.as_str(), "expired" | "size_limit" | "disk_full")
}

/// Whether a deletion has reached the second of a message, and may have taken its end.
fn is_partly_deleted(number: usize, gaps: &[v1::RecordGap]) -> bool {
    let is_reached = |event: &Event| gaps.iter().any(|gap| is_deleted(gap) && gap.to >= rfc3339(event.clock_ms.0));
    EVENTS.with_borrow(|events| events.iter().any(|event| event.fact == Fact::Tracked(number) && is_reached(event)))
}

/// The check *complete*.
fn complete(world: &World, host: &Host, answer: &Answer, gaps: &Gaps) {
    let cluster_id = host.identity().map(|one| one.cluster_id).unwrap_or_default();
    for event in missing(answer).into_iter().filter(|event| event.is_of_cluster(&cluster_id)) {
        let gaps = &gaps[match event.fact {
            Fact::Tracked(_) => 0,
            Fact::Counted(_) => 1,
            Fact::Refused(_) => 2,
            Fact::Searched(_) => 3,
        }];
        let is_of_node = |gap: &&v1::RecordGap| {
            gap.node.is_empty() || gap.cause == "unreadable" || gap.node == world.hosts[event.host].name
        };
        let (from, to) = (rfc3339(event.clock_ms.0), rfc3339(event.clock_ms.1));
        let faults = reach::since(event.true_ms);
        let is_after =
            |effects: &[Effect]| faults.iter().any(|one| one.is_on(event.host) && effects.contains(&one.effect));
        if gaps.iter().filter(is_of_node).any(|gap| gap.from <= to && (gap.to.is_empty() || gap.to >= from)) {
            count("records missing in a named gap", 1);
            continue;
        }
        let removals = || gaps.iter().filter(is_of_node).filter(|gap| gap.cause == "removed");
        // records.md: a wrong clock moves records and gaps.
        let may_have_moved = has_wrong_clock(&event, removals().next().is_some());
        // journal.md: what a node records after `node remove` has fetched its journal reaches no member.
        let has_left = is_after(&[Effect::Forgets, Effect::Leaves, Effect::BeginsAgain]);
        let is_after_removal = event.follows_removal() || has_left && removals().any(|gap| gap.to < to);
        if !may_have_moved && !is_after_removal {
            let of_node: Vec<String> =
                gaps.iter().filter(is_of_node).map(|gap| format!("{} to {}", gap.from, gap.to)).collect();
            journal::note(format!("gaps of {}: {of_node:#?}", world.hosts[event.host].name));
            fail(Check::Complete, None, &format!("{} lacks {event:?} of {to}, and names no gap for it", host.name));
        }
    }
    // A spool brings the tracking of an earlier cluster, and not its counts.
    for (number, status) in answer.statuses.iter().filter(|(number, _)| answer.counts.contains_key(number)) {
        let message = super::message(*number);
        if deliveries(*number) > 0 && message.records.is_empty() && message.faults().is_empty() && !sets_clocks(world) {
            let lacks_end = gaps[0].is_empty() && matches!(status.as_str(), "queued" | "deferred" | "unknown");
            if lacks_end
                || gaps[1].is_empty()
                    && status == "delivered"
                    && answer.counts.get(number).is_none_or(|counts| counts.1 == 0)
            {
                fail(
                    Check::Complete,
                    Some(*number),
                    &format!("has arrived, and {} lacks that end: {status}", host.name),
                );
            }
        }
    }
}

/// Whether a wrong clock has given the time of an event or of its gap. Any node may have noted the time of a removal.
fn has_wrong_clock(event: &Event, has_removal: bool) -> bool {
    let is_dated_by_another_clock = match event.fact {
        Fact::Tracked(number) | Fact::Counted(number) => super::message(number).dated_ms > Some(event.clock_ms.1),
        Fact::Refused(_) | Fact::Searched(_) => false,
    };
    let is_wrong = |fault: &Struck| fault.effect == Effect::SetsClock && (fault.host == event.host || has_removal);
    is_dated_by_another_clock || reach::since(0).iter().any(is_wrong)
}

fn sets_clocks(world: &World) -> bool {
    [Kind::ClockJumps, Kind::ClockIsAhead, Kind::ClockIsBehind].into_iter().any(|kind| world.plan.count(kind) > 0)
}

fn deliveries(number: usize) -> u64 {
    super::message(number).recipients.iter().map(|one| one.deliveries.len() as u64).sum()
}

/// The check *once*.
fn once(answer: &Answer) {
    for (number, (accepted, delivered)) in &answer.counts {
        if *accepted > 1 || *delivered > deliveries(*number) {
            fail(
                Check::Once,
                Some(*number),
                &format!("counts as accepted {accepted} times, and as delivered {delivered} times"),
            );
        }
    }
    let ((sent, refused), begun) = (answer.devices, super::MESSAGES.with_borrow(Vec::len) as u64);
    if sent > begun || refused > ATTEMPTS.get() {
        fail(
            Check::Once,
            None,
            &format!("the devices have {sent} messages of {begun}, and {refused} refusals of {}", ATTEMPTS.get()),
        );
    }
}

/// The check *once*, for a caller that adds the answers of all nodes.
async fn parts_add_up(world: &World, members: &[&Host], answer: &Answer) {
    let mut sent = 0;
    for host in members {
        sent += of_devices(world, host, true).await.unwrap_or_default().0;
    }
    if sent > answer.devices.0 && !sets_clocks(world) {
        fail(Check::Once, None, &format!("the nodes alone count {sent} messages, and together {}", answer.devices.0));
    }
}

/// The check *narrow*.
fn narrow(world: &World, answer: &Answer, gaps: &Gaps) {
    if !world.plan.keeps_records {
        return;
    }
    if let Some(gap) = gaps.iter().flatten().next().filter(|_| world.plan.count(Kind::Destroy) == 0) {
        fail(Check::Narrow, None, &format!("a clean restart has left {gap:?}"));
    }
    for event in missing(answer) {
        if !reach::since(0).iter().any(|one| one.is_on(event.host) && one.from_ms.abs_diff(event.true_ms) <= NARROW_MS)
        {
            fail(Check::Narrow, None, &format!("{event:?} is lost, although no fault has followed within two seconds"));
        }
    }
}
