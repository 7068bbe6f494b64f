//! The kinds of faults, each with its class in the fault model of `docs/durability.md` and its effect.

use crate::checks::reach::Effect;

/// `model.rs` has the budget of each class.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Class {
    /// Any number, at any time.
    Interruption,
    /// Never the last intact copy of a message that has had two, and never the votes of half of the machines.
    Loss,
    /// One machine at a time, while the other machines run. It also counts as a loss.
    OldData,
    /// Jumps on a minority of the machines.
    Clock,
    /// Only in hostile runs, and in stories of their own.
    Outside,
}

macro_rules! kinds {
    ($($class:ident { $($kind:ident: $effect:ident,)* })*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Kind { $($($kind,)*)* }

        impl Kind {
            pub(crate) const ALL: &[Self] = &[$($(Self::$kind,)*)*];

            pub(crate) fn name(self) -> &'static str {
                match self { $($(Self::$kind => stringify!($kind),)*)* }
            }

            pub(crate) fn class(self) -> Class {
                match self { $($(Self::$kind)|* => Class::$class,)* }
            }

            pub(super) fn effect(self) -> Effect {
                match self { $($(Self::$kind => Effect::$effect,)*)* }
            }
        }
    };
}

kinds! {
    Interruption {
        Crash: Interrupts, Stop: Interrupts, PowerCut: Interrupts, PowerCutOfAll: InterruptsAll, Pause: Interrupts,
        Suspend: Interrupts,

        DiskFails: FailsWrites, DiskDies: Interrupts, DiskHangs: Interrupts, DiskIsFull: Interrupts,
        DiskIsLow: Interrupts, DiskIsSlow: Interrupts, SyncsHang: Interrupts, RaftFails: Interrupts,
        BothStoresFail: FailsWrites, BusyDatastore: InterruptsAll,
        // No decision about mail reads the journals, so only the crash has an effect.
        JournalsFail: Nothing, JournalsRot: Nothing, JournalsLost: Interrupts,

        Cut: InterruptsAll, Isolate: Interrupts, Reset: Interrupts, SlowLink: InterruptsAll,

        Burst: Nothing, Flood: InterruptsAll, HopDefers: Nothing, HopIsSlow: Nothing, HopIsSilent: Nothing,
        HopIsGone: Nothing, HopIsDown: Nothing, HopHangs: Nothing, HopHangsForOne: Nothing,
        HopRefusesOne: Nothing,

        Drain: Nothing, MoveQueue: Moves, Remove: Leaves, Label: Nothing, CopiesUnwanted: Uncopies,
        Withdraw: Nothing, Hold: Nothing, Delete: Nothing, Redirect: Nothing, Bounce: Nothing,
        Resend: Nothing, ResendElsewhere: Nothing, Purge: Nothing, Quota: Nothing, SmallBound: Nothing,
        // Each step notes its own effect.
        RestartWhenOk: Nothing,
    }
    Loss {
        MessageRots: Nothing, BadSector: Nothing, CopyRots: Nothing, FileRots: Nothing, RecordRots: Forgets,
        Destroy: Forgets, DestroyInPull: Forgets, NewSpool: Forgets, Repair: Forgets, HideVolume: Forgets,
        RemoveDead: Forgets, JoinAgain: Forgets,
        // Each step notes its own effect.
        ReplaceByStatus: Nothing, ReplaceByReadiness: Nothing, ReplaceWhenSafe: Nothing,
    }
    OldData {
        // They begin with the copy. Its return notes the effect.
        OldSpool: Nothing, OldDirectory: Nothing,
    }
    Clock {
        ClockJumps: SetsClock, ClockIsAhead: SetsClock, ClockIsBehind: SetsClock, ClockDrifts: SetsClock,
    }
    Outside {
        IgnoredSyncs: Forgets, LostWrites: Forgets, Clone: Forgets, RemoveByForce: Forgets,
        Recover: BeginsAgain, Restore: BeginsAgain, RestoreAgain: BeginsAgain, NewCluster: BeginsAgain,
        DeliverAlone: Interrupts, DeliverCopies: Interrupts,
    }
}

impl Kind {
    /// Whether it can have an effect in such a run.
    pub(crate) fn fits(self, nodes: usize, keeps_failed: bool) -> bool {
        use Kind::*;
        match self {
            Resend | ResendElsewhere | Purge | SmallBound => keeps_failed,
            CopyRots | Cut | Isolate | SlowLink | MoveQueue | Remove | RemoveByForce => nodes > 1,
            HopHangsForOne | HopRefusesOne => nodes > 1,
            JoinAgain | RemoveDead => nodes > 2,
            // It needs the long pull that its story prepares.
            DestroyInPull => false,
            // It needs the restore that its story begins with.
            RestoreAgain => false,
            _ => !self.is_rolling() || nodes > 2,
        }
    }

    /// Whether the budget ever has room for it in a cluster of this size.
    pub(crate) fn fits_model(self, nodes: usize) -> bool {
        use Kind::*;
        match self {
            Destroy | HideVolume | ClockJumps | ClockIsAhead | ClockIsBehind => nodes > 2,
            OldSpool | OldDirectory => nodes > 1,
            _ => self.class() != Class::Outside,
        }
    }

    pub(super) fn is_rolling(self) -> bool {
        matches!(self, Self::ReplaceByStatus | Self::ReplaceByReadiness | Self::ReplaceWhenSafe | Self::RestartWhenOk)
    }

    /// Whether the cluster mostly lacks a vote while it lasts.
    pub(super) fn stops_node(self) -> bool {
        use Kind::*;
        matches!(self, PowerCutOfAll | RemoveByForce | RemoveDead | JoinAgain | Remove)
            || self.stops_machine()
            || self.is_rolling()
            || self.effect() == Effect::BeginsAgain
    }

    /// Whether it stops one node, without a command to the cluster.
    pub(super) fn stops_machine(self) -> bool {
        use Kind::*;
        matches!(self, Crash | Stop | PowerCut | Pause | Suspend | Isolate | Destroy | NewSpool | Repair | HideVolume)
            || matches!(self, SyncsHang | RaftFails | BothStoresFail | DiskIsFull | IgnoredSyncs | LostWrites)
            || matches!(self, JournalsLost | DestroyInPull)
    }
}
