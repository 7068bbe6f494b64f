//! Sequences of faults that chance would seldom put together. A story names faults, never a mistake in the code.

use super::FOR_GOOD;
use super::Kind::{self, *};
use super::Target::{self, Hero, Shadow, Third};

pub(crate) struct Story {
    pub(crate) name: &'static str,
    /// The sizes of cluster to choose from.
    pub(crate) nodes: &'static [usize],
    /// After how many seconds which fault meets which machine, and for how many seconds.
    pub(crate) steps: &'static [(u64, Kind, Target, u64)],
}

const THREE: &[usize] = &[3, 3, 3, 4];
const SMALL: &[usize] = &[2, 3];

pub(crate) const STORIES: &[Story] = &[
    Story {
        name: "a message rots while its shadow is away",
        nodes: THREE,
        steps: &[(0, Crash, Shadow, 25), (1, MessageRots, Hero, 0), (2, MessageRots, Hero, 0)],
    },
    Story {
        name: "bad sectors, and then the shadow changes",
        nodes: THREE,
        steps: &[(0, BadSector, Hero, 0), (1, BadSector, Hero, 0), (9, Crash, Shadow, 10)],
    },
    Story { name: "a disk hangs for good", nodes: THREE, steps: &[(10, DiskHangs, Hero, FOR_GOOD)] },
    Story {
        name: "no connector wants copies, and a disk is lost",
        nodes: THREE,
        steps: &[(3, CopiesUnwanted, Hero, 45), (42, Destroy, Hero, 5)],
    },
    Story { name: "an old spool comes back", nodes: &[2, 3, 3], steps: &[(0, OldSpool, Hero, 12)] },
    Story {
        name: "a disk fails, is taken over, and returns",
        nodes: THREE,
        steps: &[(0, Hold, Hero, 0), (2, DiskFails, Hero, 20), (12, Crash, Shadow, 8)],
    },
    Story {
        name: "copies rot, and then their messages are lost",
        nodes: &[2, 3, 3],
        steps: &[(0, CopyRots, Shadow, 0), (1, CopyRots, Shadow, 0), (3, Stop, Shadow, 1), (25, Destroy, Hero, 5)],
    },
    Story {
        name: "a queue moves to and fro",
        nodes: &[2, 3, 4],
        steps: &[
            (0, Redirect, Hero, 0),
            (1, HopIsSilent, Hero, 3),
            (2, MoveQueue, Hero, 12),
            (22, MoveQueue, Shadow, 12),
        ],
    },
    Story {
        name: "a node is cut off, removed, and joins again",
        nodes: THREE,
        steps: &[(0, Delete, Hero, 0), (2, Isolate, Hero, 25), (14, RemoveByForce, Hero, 15)],
    },
    Story { name: "the majority is lost", nodes: SMALL, steps: &[(5, Crash, Shadow, 4), (20, Recover, Hero, 10)] },
    Story {
        name: "a backup is restored on a survivor",
        nodes: SMALL,
        steps: &[(0, MoveQueue, Hero, 6), (20, Restore, Hero, 5)],
    },
    Story {
        name: "a survivor begins a new cluster",
        nodes: SMALL,
        steps: &[(0, MoveQueue, Hero, 6), (20, NewCluster, Hero, 5)],
    },
    Story {
        name: "a right is withdrawn before a power cut",
        nodes: THREE,
        steps: &[(12, Withdraw, Hero, 0), (15, PowerCutOfAll, Hero, 12)],
    },
    Story {
        name: "a shadow is away while its primary goes on, and is lost",
        nodes: &[3, 4, 5],
        steps: &[(0, HopDefers, Hero, 4), (3, Crash, Shadow, 35), (12, Delete, Hero, 0), (30, Destroy, Hero, 5)],
    },
    Story {
        name: "a shadow runs out of room while messages fail",
        nodes: SMALL,
        steps: &[(0, DiskIsLow, Shadow, 25), (3, Bounce, Hero, 0), (5, Bounce, Hero, 0), (20, Crash, Hero, 3)],
    },
    Story {
        name: "a successor dies during its takeover",
        nodes: &[4, 5],
        steps: &[(0, Crash, Hero, 30), (9, Crash, Shadow, 25), (22, Pause, Third, 6)],
    },
    Story {
        name: "a node is removed as planned, and its shadow rots",
        nodes: THREE,
        steps: &[(0, CopyRots, Shadow, 0), (2, Remove, Hero, 10), (20, Repair, Shadow, 2)],
    },
];
