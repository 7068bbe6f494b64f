//! The faults of a run: when each begins, and which machine it meets.

pub(crate) mod kinds;
mod machines;
pub(crate) mod model;
mod old_data;
mod procedures;
mod rolling;
pub(crate) mod stories;

use std::cell::{Cell, RefCell};

use posthouse_simulated_machine::random::Random;
use posthouse_simulated_machine::true_ms;

use self::kinds::Kind;
use crate::checks::claims::{Check, Scope, fail};
use crate::checks::reach::{self, Effect};
use crate::checks::{places, spare};
use crate::host::Host;
use crate::journal;
use crate::plan::STORY_MS;
use crate::world::{Stage, World, sleep, until};

pub(crate) const DAY_MS: i64 = 86_400_000;
/// The duration of a fault that lasts through the calm.
pub(crate) const FOR_GOOD: u64 = u64::MAX;
/// The name of the count of faults that had an effect.
pub(crate) const STRUCK: &str = "faults that struck";
/// Faults of the chain that are open at a time.
const OPEN_MAX: usize = 8;
/// A fault waits no longer for room, in case the cluster never recovers.
const ROOM_WAIT_MS: u64 = 90_000;
/// The chain ends here at the latest, so that a seed with slow faults can still be repeated and shrunk.
const CHAIN_MS: u64 = 600_000;
/// Every record is read within this time.
const CHECKED_MS: u64 = 45_000;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Fault {
    pub(crate) wait_ms: u64,
    pub(crate) kind: Kind,
    pub(crate) hero: usize,
    pub(crate) target: Target,
    pub(crate) lasts_ms: u64,
    /// It waits for this event, and follows it closely.
    pub(crate) aim: Option<Aim>,
    /// For its own choices, so that it stays the same when other faults are left out.
    pub(crate) salt: u64,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Target {
    Hero,
    /// The hero, or the next machine whose node runs.
    Running,
    /// The machine that has the copies of the hero's newest message.
    Shadow,
    /// The next machine that is neither.
    Third,
    /// The machine so many places after the hero.
    Next(usize),
    /// The founder, which mostly leads, and which a machine that joins asks first.
    First,
    Second,
    Last,
}

/// An event after which a fault is most likely to do harm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Aim {
    Proposal,
    Takeover,
    Deletion,
    EndOfMailData,
}

thread_local! {
    /// When each event last happened, and on which machine.
    static EVENTS: RefCell<[(u64, usize); 4]> = const { RefCell::new([(0, 0); 4]) };
}

impl Aim {
    pub(crate) const ALL: [Self; 4] = [Self::Proposal, Self::Takeover, Self::Deletion, Self::EndOfMailData];

    pub(crate) fn happens_on(self, host: usize) {
        EVENTS.with_borrow_mut(|events| events[self as usize] = (true_ms(), host));
    }

    fn last(self) -> (u64, usize) {
        EVENTS.with_borrow(|events| events[self as usize])
    }
}

/// The faults that have not ended.
#[derive(Default)]
pub(crate) struct Open {
    /// With those that wait for their time or their aim.
    pub(crate) all: Cell<usize>,
    /// Those that stop a node, or are about to.
    pub(crate) stopping: Cell<usize>,
    /// Those that disturb a machine or a link, and when the last of them ended.
    disturbing: Cell<(usize, u64)>,
    /// Whether a restore inside the model needs a quiet cluster, so that no other fault begins.
    is_restoring: Cell<bool>,
}

impl Open {
    /// For how long no fault has disturbed a machine or a link.
    pub(crate) fn quiet_ms(&self) -> u64 {
        let (open, ended_ms) = self.disturbing.get();
        if open > 0 { 0 } else { true_ms() - ended_ms }
    }
}

/// A fault that has begun.
pub(crate) struct Strike {
    world: &'static World,
    host: &'static Host,
    kind: Kind,
    lasts_ms: u64,
    random: Random,
    /// Its number in [`reach`].
    noted: usize,
}

/// Why a fault had no effect, or not all of it.
type Miss = String;

/// Tells the story, and then lets one fault follow the other.
pub(crate) async fn strike_all(world: &'static World, is_left_out: impl Fn(usize) -> bool) {
    let (plan, open) = (&world.plan, &world.open);
    for (number, &fault) in plan.opening.iter().enumerate().filter(|(number, _)| !is_left_out(*number)) {
        spawn(world, async move {
            sleep(fault.wait_ms).await;
            strike(world, number, fault).await;
        });
    }
    sleep(if plan.is_story_alone { STORY_MS } else { 5_000 }).await;
    until_all_have_ended(world).await;
    world.stage.set(Stage::Faults);
    for (number, &fault) in (plan.opening.len()..).zip(&plan.chain).filter(|(number, _)| !is_left_out(*number)) {
        if true_ms() > CHAIN_MS && fault.lasts_ms != FOR_GOOD {
            continue;
        }
        until(u64::MAX, || !open.is_restoring.get()).await;
        until(ROOM_WAIT_MS, || open.all.get() < OPEN_MAX && placed(world, fault).is_some()).await;
        let fault = placed(world, fault).unwrap_or(fault);
        // A small cluster has no quorum during such a fault, and needs time between two.
        sleep(fault.wait_ms * if plan.nodes < 3 && fault.kind.stops_node() { 8 } else { 1 }).await;
        spawn(world, strike(world, number, fault));
        // It takes its room.
        sleep(1).await;
    }
    until_all_have_ended(world).await;
}

fn spawn(world: &'static World, fault: impl Future<Output = ()> + 'static) {
    world.open.all.update(|count| count + 1);
    world.spawn(async move {
        fault.await;
        world.open.all.update(|count| count - 1);
    });
}

async fn until_all_have_ended(world: &World) {
    if !until(900_000, || world.open.all.get() == 0).await {
        fail(Check::Truth, None, "a command of the administrator does not end");
    }
}

/// The fault as it can begin now. Without room, half of the faults of a machine meet a node that the majority does
/// without already: in the middle of another fault, or of its recovery.
fn placed(world: &World, fault: Fault) -> Option<Fault> {
    if has_room(world, fault) {
        return Some(fault);
    }
    let mut missing = world.nodes().iter().filter(|host| host.is_ailing.get() || host.stops.get() > 0);
    let host = missing.next().filter(|host| host.due_ms().is_some() && host.stops.get() < 2)?;
    let may_follow = fault.kind.stops_machine() && fault.lasts_ms != FOR_GOOD && fault.aim.is_none();
    (may_follow && world.plan.nodes > 2 && missing.count() < (world.plan.nodes - 1) / 2)
        .then_some(Fault { hero: host.number, ..fault })
}

/// A fault that stops a node mostly waits until a majority would be left, or the cluster would be down all the time.
fn has_room(world: &World, fault: Fault) -> bool {
    let is_reckless = fault.salt.is_multiple_of(6) && fault.lasts_ms != FOR_GOOD;
    let ailing = world.nodes().iter().filter(|host| host.is_ailing.get() && host.stops.get() == 0).count();
    let room = ((world.plan.nodes - 1) / 2).max(1) + usize::from(is_reckless);
    // A cluster that has lost its majority is not worth another fault of any kind.
    ailing < world.plan.nodes.max(2) && (!fault.kind.stops_node() || world.open.stopping.get() + ailing < room)
}

async fn strike(world: &'static World, number: usize, fault: Fault) {
    let Fault { kind, mut hero, target, lasts_ms, aim, salt, .. } = fault;
    let (mut random, nodes, stops) = (Random::new(salt), world.plan.nodes, usize::from(kind.stops_node()));
    // A takeover follows another fault, so a fault that aims at a takeover leaves room for that one.
    let reserved = if aim == Some(Aim::Takeover) { 0 } else { stops };
    world.open.stopping.update(|count| count + reserved);
    if let Some(aim) = aim {
        let before = aim.last();
        match until(if reserved > 0 { 1_000 } else { 8_000 }, || aim.last() != before).await {
            true if random.one_in(2) => hero = aim.last().1 % nodes,
            false if reserved < stops => _ = until(ROOM_WAIT_MS, || has_room(world, fault)).await,
            _ => {}
        }
    }
    world.open.stopping.update(|count| count + stops - reserved);
    if aim.is_some() {
        let longest_ms = random.pick(&[5, 50]);
        sleep(random.within(0..=longest_ms)).await;
    }
    let shadow = || places::shadow_of(hero).unwrap_or(hero + 1) % nodes;
    let host = &world.hosts[match target {
        Target::Hero => hero,
        Target::Running => world.nodes_from(hero).find(|host| host.is_running()).map_or(hero, |host| host.number),
        Target::Shadow => shadow(),
        Target::Third => (0..nodes).find(|other| ![hero, shadow()].contains(other)).unwrap_or(hero),
        Target::Next(places) => (hero + places) % nodes,
        Target::First => 0,
        Target::Second => 1,
        Target::Last => nodes - 1,
    }];
    let admitted = model::admit(world, host, fault).await;
    if admitted.is_none() {
        journal::note(format!("fault {number}, {kind:?}: {}", model::hold_back(kind.class())));
    }
    if let Some(host) = admitted.filter(|host| !host.is_given_up.get()) {
        let time = if lasts_ms == FOR_GOOD { "good".to_owned() } else { format!("{lasts_ms} ms") };
        journal::note(format!("FAULT {number}: {kind:?} on {} for {time}", host.name));
        let noted = reach::begins(host.number, kind.effect());
        Strike { world, host, kind, lasts_ms, random, noted }.run(number).await;
    }
    world.open.stopping.update(|count| count - stops);
}

impl Strike {
    async fn run(mut self, number: usize) {
        let Self { world, host, kind, lasts_ms, noted, .. } = self;
        let (effect, disturbing) = (kind.effect(), &world.open.disturbing);
        let disturbs = usize::from(effect.disturbs() || kind.stops_node());
        let (holds, stops) = (usize::from(disturbs > 0 || kind == Kind::Drain), usize::from(kind.stops_node()));
        let met = if kind == Kind::PowerCutOfAll { world.nodes() } else { std::slice::from_ref(host) };
        for host in met {
            host.faults.update(|count| count + holds);
            host.stops.update(|count| count + stops);
        }
        disturbing.update(|(open, ended_ms)| (open + disturbs, ended_ms));
        match machines::strike(&mut self).await {
            Ok(()) => {
                journal::count(STRUCK, 1);
                journal::count(format!("fault: {kind:?}"), 1);
                if world.plan.scope == Scope::Model {
                    journal::count(format!("faults of the class {:?}: struck inside the model", kind.class()), 1);
                }
            }
            Err(miss) => {
                journal::note(format!("fault {number} is given up: {miss}"));
                journal::count("faults without effect, or given up", 1);
                if world.plan.is_story_alone && (effect == Effect::BeginsAgain || kind.is_rolling()) {
                    fail(Check::Progress, None, &format!("the administrator cannot finish {kind:?}: {miss}"));
                }
            }
        }
        disturbing.update(|(open, ended_ms)| (open - disturbs, if disturbs > 0 { true_ms() } else { ended_ms }));
        for host in met {
            host.faults.update(|count| count - holds);
            host.stops.update(|count| count - stops);
        }
        match effect {
            Effect::Uncopies if lasts_ms == FOR_GOOD => {}
            _ if lasts_ms == FOR_GOOD => reach::ends_when_healed(noted, met),
            // It strikes when the record is read.
            _ if kind == Kind::RecordRots => world.spawn(async move {
                sleep(CHECKED_MS).await;
                reach::ends_when_healed(noted, met);
            }),
            // The other machines may go on as a second cluster, or with the connectors as they were.
            Effect::BeginsAgain | Effect::Uncopies => reach::ends_when_healed(noted, world.nodes()),
            Effect::Forgets | Effect::Leaves => {
                spare::note_leaving(host.number);
                reach::ends_when_healed(noted, met);
            }
            _ => reach::ends(noted),
        }
    }
}
