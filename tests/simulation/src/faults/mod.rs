//! The faults of a run: when each begins, which machine it meets, and what it excuses.

mod machines;
mod procedures;
pub(crate) mod stories;

use std::cell::RefCell;

use posthouse_simulated_machine::random::Random;
use posthouse_simulated_machine::true_ms;

use crate::checks::places;
use crate::checks::repeats::{self, Effect};
use crate::host::Host;
use crate::journal;
use crate::world::{World, sleep, until};

/// The duration of a fault that lasts through the calm.
pub(crate) const FOR_GOOD: u64 = u64::MAX;

macro_rules! kinds {
    ($($kind:ident: $effect:ident),* $(,)?) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Kind { $($kind),* }

        impl Kind {
            pub(crate) const ALL: &[Self] = &[$(Self::$kind),*];

            fn effect(self) -> Effect {
                match self { $(Self::$kind => Effect::$effect),* }
            }
        }
    };
}

kinds! {
    Crash: Interrupts, Stop: Interrupts, PowerCut: Interrupts, PowerCutOfAll: InterruptsAll, Pause: Interrupts,
    Suspend: Interrupts,

    DiskFails: FailsWrites, DiskDies: Interrupts, DiskHangs: Interrupts, DiskIsFull: Interrupts, DiskIsLow: Interrupts,
    DiskIsSlow: Interrupts, SyncsHang: Interrupts, RaftFails: Interrupts, BothStoresFail: FailsWrites,
    MessageRots: Nothing, BadSector: Nothing, CopyRots: Nothing, FileRots: Nothing, RecordRots: Forgets,
    Destroy: Forgets, NewSpool: Forgets, Repair: Forgets,
    IgnoredSyncs: TurnsBack, OldSpool: TurnsBack, OldDirectory: TurnsBack, Clone: TurnsBack,

    Cut: InterruptsAll, Isolate: Interrupts, Reset: Interrupts, SlowLink: InterruptsAll, ClockJumps: Nothing,
    ClockDrifts: Nothing,

    Burst: Nothing, HopDefers: Nothing, HopIsSlow: Nothing, HopIsSilent: Nothing, HopIsGone: Nothing,
    HopIsDown: Nothing,

    Drain: Nothing, MoveQueue: Moves, Remove: Leaves, RemoveByForce: Forgets, JoinAgain: Forgets, Recover: TurnsBack,
    Restore: TurnsBack, NewCluster: TurnsBack, DeliverAlone: Unfences, Label: Nothing, CopiesUnwanted: Nothing,
    Withdraw: Nothing, Hold: Nothing, Delete: Nothing, Redirect: Nothing, Bounce: Nothing,
    Resend: Nothing, Purge: Nothing, Quota: Nothing,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Fault {
    pub(crate) at_ms: u64,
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
    /// The machine that has the copies of the hero's newest message.
    Shadow,
    /// The next machine that is neither.
    Third,
    /// The founder, which mostly leads, and which a machine that joins asks first.
    First,
    Last,
}

/// An event after which a fault is most likely to do harm.
#[derive(Clone, Copy, Debug)]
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

/// A fault that has begun.
pub(crate) struct Strike {
    world: &'static World,
    host: &'static Host,
    kind: Kind,
    lasts_ms: u64,
    random: Random,
}

pub(crate) async fn strike(world: &'static World, number: usize, fault: Fault) {
    let Fault { at_ms, kind, mut hero, target, lasts_ms, aim, salt } = fault;
    let (mut random, nodes) = (Random::new(salt), world.plan.nodes);
    world.open_faults.set(world.open_faults.get() + 1);
    sleep(at_ms).await;
    if let Some(aim) = aim {
        let before = aim.last();
        if until(8_000, || aim.last() != before).await && random.one_in(2) {
            hero = aim.last().1 % nodes;
        }
        let longest_ms = random.pick(&[5, 50]);
        sleep(random.within(0..=longest_ms)).await;
    }
    let shadow = places::shadow_of(hero).unwrap_or(hero + 1) % nodes;
    let host = &world.hosts[match target {
        Target::Hero => hero,
        Target::Shadow => shadow,
        Target::Third => (0..nodes).find(|other| ![hero, shadow].contains(other)).unwrap_or(hero),
        Target::First => 0,
        Target::Last => nodes - 1,
    }];
    if !host.is_given_up.get() {
        let time = if lasts_ms == FOR_GOOD { "good".to_owned() } else { format!("{lasts_ms} ms") };
        journal::note(format!("FAULT {number}: {kind:?} on {} for {time}", host.name));
        journal::count(format!("fault: {kind:?}"), 1);
        let noted = repeats::fault_begins(host.number, kind.effect());
        // A record that rots strikes when it is read.
        let mut lasts = lasts_ms == FOR_GOOD || kind == Kind::RecordRots;
        let mut strike = Strike { world, host, kind, lasts_ms, random };
        if !machines::strike(&mut strike).await
            && let Err(error) = procedures::strike(&mut strike).await
        {
            journal::note(format!("fault {number} is given up: {error}"));
            // The other machines may go on as a second cluster.
            lasts |= kind.effect() == Effect::TurnsBack;
            if world.plan.is_story_alone && kind.effect() == Effect::TurnsBack {
                journal::fail("progress", None, &format!("a survivor cannot begin again: {error}"));
            }
        }
        if !lasts {
            repeats::fault_ends(noted);
        }
    }
    world.open_faults.set(world.open_faults.get() - 1);
}
