//! Sequences of faults that chance would seldom put together. A story names faults, never a mistake in the code.

use super::FOR_GOOD;
use super::Kind::{self, *};
use super::Target::{self, First, Hero, Last, Next, Second, Shadow, Third};
use crate::outside::Connector::{self, Off, Prefer, Require};

pub(crate) struct Story {
    pub(crate) name: &'static str,
    /// The sizes of cluster to choose from.
    pub(crate) nodes: &'static [usize],
    /// After how many seconds which fault meets which machine, and for how many seconds.
    pub(crate) steps: &'static [(u64, Kind, Target, u64)],
    /// The connectors that devices use, if the story depends on them.
    pub(crate) connectors: Option<&'static [Connector]>,
    pub(crate) goes_idle: bool,
    /// Whether the story is about failed messages that are kept.
    pub(crate) keeps_failed: bool,
    /// Whether the nodes have `[join]`.
    pub(crate) has_secret: bool,
    /// Whether its faults leave the links whole and come one at a time, so that each costs two seconds of records at most.
    pub(crate) keeps_records: bool,
}

const THREE: &[usize] = &[3, 3, 3, 4];
const SMALL: &[usize] = &[2, 3];
const ANY: Story = Story {
    name: "",
    nodes: THREE,
    steps: &[],
    connectors: None,
    goes_idle: false,
    keeps_failed: false,
    has_secret: false,
    keeps_records: false,
};

pub(crate) const STORIES: &[Story] = &[
    Story {
        name: "a message rots while its shadow is away",
        steps: &[(0, Crash, Shadow, 25), (1, MessageRots, Hero, 0), (2, MessageRots, Hero, 0)],
        ..ANY
    },
    Story {
        name: "bad sectors, and then the shadow changes",
        steps: &[(0, BadSector, Hero, 0), (1, BadSector, Hero, 0), (9, Crash, Shadow, 10)],
        ..ANY
    },
    Story { name: "a disk hangs for good", steps: &[(10, DiskHangs, Hero, FOR_GOOD)], ..ANY },
    Story {
        name: "no connector wants copies, and a disk is lost",
        steps: &[(3, CopiesUnwanted, Hero, 45), (42, Destroy, Hero, 5)],
        ..ANY
    },
    Story { name: "an old spool comes back", nodes: &[2, 3, 3], steps: &[(0, OldSpool, Hero, 12)], ..ANY },
    Story {
        name: "a disk fails, is taken over, and returns",
        steps: &[(0, Hold, Hero, 0), (2, DiskFails, Hero, 20), (12, Crash, Shadow, 8)],
        ..ANY
    },
    Story {
        name: "a quota holds a flood, and its node is lost",
        steps: &[(0, Quota, Hero, 30), (2, Burst, Hero, 0), (6, Burst, Hero, 0), (12, Destroy, Hero, 20)],
        connectors: Some(&[Require]),
        ..ANY
    },
    Story {
        name: "copies rot, and then their messages are lost",
        nodes: &[2, 3, 3],
        steps: &[(0, CopyRots, Shadow, 0), (1, CopyRots, Shadow, 0), (3, Stop, Shadow, 1), (25, Destroy, Hero, 5)],
        ..ANY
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
        ..ANY
    },
    Story {
        name: "a node is cut off, removed, and joins again",
        steps: &[(0, Delete, Hero, 0), (2, Isolate, Hero, 25), (14, RemoveByForce, Hero, 15)],
        ..ANY
    },
    Story {
        name: "the majority is lost",
        nodes: SMALL,
        steps: &[(5, Crash, Shadow, 4), (20, Recover, Hero, 10)],
        ..ANY
    },
    Story {
        name: "a backup is restored on a survivor",
        nodes: SMALL,
        steps: &[(0, MoveQueue, Hero, 6), (20, Restore, Hero, 5)],
        ..ANY
    },
    Story {
        name: "a survivor begins a new cluster",
        nodes: SMALL,
        steps: &[(0, MoveQueue, Hero, 6), (20, NewCluster, Hero, 5)],
        ..ANY
    },
    Story {
        name: "a right is withdrawn before a power cut",
        steps: &[(12, Withdraw, Hero, 30), (13, PowerCutOfAll, Hero, 12)],
        ..ANY
    },
    Story {
        name: "a shadow is away while its primary goes on, and is lost",
        nodes: &[3, 4, 5],
        steps: &[(0, HopDefers, Hero, 4), (3, Crash, Shadow, 35), (12, Delete, Hero, 0), (30, Destroy, Hero, 5)],
        ..ANY
    },
    Story {
        name: "a shadow runs out of room while messages fail",
        nodes: SMALL,
        steps: &[(9, DiskIsLow, Shadow, 25), (12, Bounce, Hero, 0), (14, Bounce, Hero, 0), (29, Crash, Hero, 3)],
        goes_idle: true,
        ..ANY
    },
    Story {
        name: "a successor dies during its takeover",
        nodes: &[4, 5],
        steps: &[(0, Crash, Hero, 30), (5, Crash, Shadow, 25), (14, Pause, Third, 6)],
        ..ANY
    },
    Story {
        name: "a node is removed as planned, and its shadow rots",
        steps: &[(0, CopyRots, Shadow, 0), (2, Remove, Hero, 10), (20, Repair, Shadow, 2)],
        ..ANY
    },
    Story {
        name: "a queue moves while a next hop is silent",
        steps: &[(0, HopIsSilent, Hero, 58), (1, Burst, Hero, 0), (9, MoveQueue, Hero, 45)],
        ..ANY
    },
    Story {
        name: "a queue without copies moves while a node is down",
        steps: &[(0, CopiesUnwanted, Hero, 60), (8, Crash, Shadow, 50), (9, MoveQueue, Hero, 45)],
        connectors: Some(&[Off]),
        ..ANY
    },
    Story {
        name: "a disk with the only copies fails for good",
        steps: &[(20, DiskFails, Hero, FOR_GOOD)],
        connectors: Some(&[Prefer, Off]),
        ..ANY
    },
    Story {
        name: "messages and their new copies rot before a former shadow returns",
        steps: &[
            (0, Burst, Hero, 0),
            (10, Crash, Shadow, 24),
            (21, FileRots, Shadow, 0),
            (22, MessageRots, Hero, 0),
            (22, MessageRots, Hero, 0),
            (22, MessageRots, Hero, 0),
        ],
        connectors: Some(&[Prefer, Require]),
        ..ANY
    },
    Story {
        name: "a shadow is removed just after its primary was lost",
        nodes: &[4, 5],
        steps: &[(10, Destroy, Hero, 30), (12, Remove, Shadow, 5)],
        ..ANY
    },
    Story {
        name: "a survivor leaves while clients wait for second copies",
        nodes: &[2],
        steps: &[(0, Crash, Shadow, 30), (6, NewCluster, Hero, 5)],
        connectors: Some(&[Require]),
        ..ANY
    },
    Story {
        name: "messages are held and rot while the only shadow is away",
        nodes: &[2],
        steps: &[
            (0, Burst, Hero, 0),
            (3, Crash, Shadow, 7),
            (5, Hold, Hero, 0),
            (6, Hold, Hero, 0),
            (8, FileRots, Hero, 0),
        ],
        connectors: Some(&[Prefer]),
        ..ANY
    },
    Story {
        name: "messages rot together with their copies",
        nodes: SMALL,
        steps: &[(0, Burst, Hero, 0), (3, FileRots, Shadow, 0), (4, FileRots, Hero, 0), (6, Stop, Hero, 1)],
        connectors: Some(&[Prefer, Require]),
        ..ANY
    },
    Story {
        name: "a former shadow returns while a primary and its shadow are down",
        nodes: &[5],
        steps: &[(0, Burst, Hero, 0), (2, Crash, Shadow, 22), (20, Crash, Shadow, 25), (21, Crash, Hero, 25)],
        connectors: Some(&[Prefer, Require]),
        ..ANY
    },
    Story {
        name: "a disk fails while a slow next hop replies",
        steps: &[(0, HopIsSlow, Hero, 12), (1, Burst, Hero, 0), (5, DiskFails, Hero, FOR_GOOD)],
        connectors: Some(&[Prefer, Off]),
        ..ANY
    },
    Story {
        name: "a node is removed by force while it delivers",
        steps: &[(0, HopIsSlow, Hero, 12), (1, Burst, Hero, 0), (2, Burst, Hero, 0), (3, RemoveByForce, Hero, 15)],
        connectors: Some(&[Prefer, Require]),
        ..ANY
    },
    Story {
        name: "a failed disk is read, and its machine joins again",
        steps: &[(0, Burst, Hero, 0), (3, DiskFails, Hero, 30), (25, RemoveByForce, Hero, 10)],
        connectors: Some(&[Prefer, Off]),
        ..ANY
    },
    Story {
        name: "a power cut takes synced messages from a primary",
        steps: &[(0, Burst, Hero, 0), (1, Burst, Hero, 0), (1, Burst, Hero, 0), (2, IgnoredSyncs, Hero, 1)],
        connectors: Some(&[Prefer, Require]),
        ..ANY
    },
    Story {
        name: "all syncs of a node hang while its messages become due",
        steps: &[
            (0, HopDefers, Hero, 12),
            (1, Burst, Last, 0),
            (8, Burst, Last, 0),
            (9, Burst, Last, 0),
            (10, Burst, Last, 0),
            (12, SyncsHang, Last, 30),
        ],
        connectors: Some(&[Prefer, Require]),
        ..ANY
    },
    Story {
        name: "a machine brings the last records while no connector wants copies",
        nodes: &[5],
        steps: &[
            (0, Burst, Hero, 0),
            (2, CopiesUnwanted, Third, FOR_GOOD),
            (4, Destroy, Shadow, 15),
            (4, JoinAgain, Hero, 2),
        ],
        connectors: Some(&[Prefer, Require]),
        ..ANY
    },
    Story {
        name: "a machine joins while the syncs of the leader hang",
        nodes: &[4, 5],
        steps: &[(0, SyncsHang, First, FOR_GOOD), (5, RemoveByForce, Last, 3)],
        ..ANY
    },
    Story {
        name: "the Raft store of a drained node fails",
        steps: &[(0, MoveQueue, Last, 20), (5, RaftFails, Last, FOR_GOOD)],
        ..ANY
    },
    Story {
        name: "one of two nodes is removed by force while it has copies",
        nodes: &[2],
        steps: &[(0, HopIsSlow, First, 12), (1, Burst, First, 0), (2, Burst, First, 0), (3, RemoveByForce, Last, 15)],
        connectors: Some(&[Prefer, Require]),
        ..ANY
    },
    Story {
        name: "failed messages are taken over, and their first node returns",
        steps: &[(8, Purge, Hero, 0), (10, Crash, Hero, 20), (35, MoveQueue, Shadow, 12)],
        keeps_failed: true,
        ..ANY
    },
    Story {
        name: "failed messages are sent again while the shadow is away, and the disk is lost",
        steps: &[(8, Crash, Shadow, 8), (9, Resend, Hero, 0), (25, Resend, Hero, 0), (35, Destroy, Hero, 5)],
        keeps_failed: true,
        ..ANY
    },
    Story {
        name: "a node with failed messages is removed",
        nodes: &[2, 3],
        steps: &[(10, Bounce, Hero, 0), (11, FileRots, Hero, 0), (30, Remove, Hero, 5)],
        connectors: Some(&[Prefer, Off]),
        keeps_failed: true,
        ..ANY
    },
    Story {
        name: "the first founder loses its disk while it is cut off",
        steps: &[(0, Isolate, First, 25), (2, Destroy, First, 1)],
        has_secret: true,
        ..ANY
    },
    Story {
        name: "two of three founders lose their disks",
        nodes: &[3],
        steps: &[(0, Destroy, First, 2), (0, Destroy, Last, 4)],
        has_secret: true,
        ..ANY
    },
    Story {
        name: "a removed node stays out until it is allowed",
        steps: &[(0, RemoveByForce, Last, 15)],
        has_secret: true,
        ..ANY
    },
    Story {
        name: "a long backlog is taken over while its next hop is down",
        steps: &[(0, HopIsDown, Hero, 40), (1, Burst, Hero, 0), (2, Burst, Hero, 0), (15, Destroy, Hero, 20)],
        connectors: Some(&[Prefer, Require]),
        ..ANY
    },
    Story {
        name: "copies rot, and the disk with their messages and its Raft log fails for good",
        steps: &[(0, Burst, Hero, 0), (4, BothStoresFail, Hero, FOR_GOOD), (5, FileRots, Shadow, 0)],
        connectors: Some(&[Prefer, Require]),
        ..ANY
    },
    Story {
        name: "all disks are replaced as fast as status --strict allows",
        nodes: &[3],
        steps: &[(0, Burst, Hero, 0), (0, Burst, Next(1), 0), (0, Burst, Next(2), 0), (3, ReplaceByStatus, Hero, 0)],
        connectors: Some(&[Require]),
        has_secret: true,
        ..ANY
    },
    Story {
        name: "all disks are replaced as fast as readiness allows",
        nodes: &[3],
        steps: &[(0, Burst, Hero, 0), (0, Burst, Next(1), 0), (0, Burst, Next(2), 0), (3, ReplaceByReadiness, Hero, 0)],
        connectors: Some(&[Require]),
        has_secret: true,
        ..ANY
    },
    Story {
        name: "a node and its shadow start without their volumes",
        nodes: &[5],
        steps: &[(0, Burst, Hero, 0), (2, HideVolume, Shadow, 40), (3, HideVolume, Hero, 40)],
        connectors: Some(&[Require]),
        has_secret: true,
        ..ANY
    },
    Story {
        name: "all nodes start without their volumes, which are mounted one by one",
        nodes: &[3],
        steps: &[(0, HideVolume, Hero, 20), (0, HideVolume, Next(1), 30), (0, HideVolume, Next(2), 40)],
        has_secret: true,
        ..ANY
    },
    Story {
        name: "a replaced disk returns after its messages were deleted and the other disks replaced",
        nodes: &[3],
        steps: &[
            (0, Burst, Hero, 0),
            (1, Burst, Hero, 0),
            (3, HideVolume, Hero, 70),
            (18, Delete, Hero, 0),
            (18, Delete, Next(1), 0),
            (18, Delete, Next(2), 0),
            (25, Destroy, Next(1), 1),
            (45, Destroy, Next(2), 1),
        ],
        connectors: Some(&[Require]),
        has_secret: true,
        ..ANY
    },
    Story {
        name: "nodes that keep failed messages up to half their bound are taken over in turn",
        nodes: &[3],
        steps: &[(0, SmallBound, Hero, 0), (8, Stop, Hero, 12), (24, Stop, Next(1), 12), (40, Stop, Next(2), 12)],
        connectors: Some(&[Require]),
        keeps_failed: true,
        ..ANY
    },
    Story {
        name: "reports rot with their copies before a former shadow returns",
        steps: &[
            (0, Burst, Hero, 0),
            (1, Burst, Hero, 0),
            (3, Crash, Shadow, 40),
            (14, Bounce, Hero, 0),
            (15, Bounce, Hero, 0),
            (18, FileRots, Shadow, 0),
            (18, FileRots, Shadow, 0),
            (19, FileRots, Hero, 0),
            (19, FileRots, Hero, 0),
        ],
        connectors: Some(&[Prefer, Require]),
        ..ANY
    },
    Story {
        name: "one device floods low disks, and a disk is lost",
        nodes: &[3],
        steps: &[(0, Flood, Hero, 30), (28, Destroy, Hero, 5)],
        connectors: Some(&[Prefer]),
        ..ANY
    },
    Story {
        name: "all disks are replaced as fast as safe-to-destroy allows",
        steps: &[(0, Burst, Hero, 0), (0, Burst, Next(1), 0), (0, Burst, Next(2), 0), (3, ReplaceWhenSafe, Hero, 0)],
        connectors: Some(&[Prefer, Require, Off]),
        has_secret: true,
        ..ANY
    },
    Story {
        name: "all nodes are restarted as fast as ok-to-stop allows",
        steps: &[(0, Burst, Hero, 0), (1, Destroy, Next(1), 1), (2, RestartWhenOk, Hero, 0)],
        connectors: Some(&[Prefer, Require]),
        has_secret: true,
        ..ANY
    },
    Story {
        name: "one node dies and another one pauses while all is well",
        steps: &[(10, Burst, Last, 0), (12, Crash, Last, 10), (44, Burst, First, 0), (46, Pause, First, 10)],
        connectors: Some(&[Prefer, Require]),
        ..ANY
    },
    Story {
        name: "a power cut takes writes that the spool has confirmed",
        steps: &[(0, Burst, Hero, 0), (1, Burst, Hero, 0), (1, Burst, Hero, 0), (2, LostWrites, Hero, 1)],
        connectors: Some(&[Prefer, Require]),
        has_secret: true,
        ..ANY
    },
    Story {
        name: "a node whose Raft has stopped is removed, and allowed again",
        // Raft notices the fault at its next write.
        steps: &[(10, RaftFails, Last, FOR_GOOD), (12, Label, First, 0)],
        has_secret: true,
        ..ANY
    },
    Story {
        name: "a node deletes messages and is removed while its former shadow is away",
        nodes: &[5],
        steps: &[
            (0, Burst, Hero, 0),
            (2, Crash, Shadow, 35),
            (12, Delete, Hero, 0),
            (13, Delete, Hero, 0),
            (20, Remove, Hero, 40),
        ],
        connectors: Some(&[Prefer, Require]),
        ..ANY
    },
    Story {
        name: "a disk fails just when its shadow is removed",
        nodes: &[4],
        steps: &[
            (0, Burst, Hero, 0),
            (3, Crash, Shadow, 20),
            (4, DiskFails, Hero, FOR_GOOD),
            (4, RemoveByForce, Shadow, 20),
        ],
        connectors: Some(&[Prefer, Off]),
        ..ANY
    },
    Story {
        name: "messages rot on both new disks after they were taken from a failed disk",
        nodes: &[3],
        steps: &[
            (0, Burst, Hero, 0),
            (1, Burst, Hero, 0),
            (4, BothStoresFail, Hero, FOR_GOOD),
            (15, FileRots, Next(1), 0),
            (15, FileRots, Next(2), 0),
        ],
        connectors: Some(&[Prefer, Require]),
        ..ANY
    },
    Story {
        name: "a failed disk is read, and is slow when it returns",
        steps: &[
            (0, HopDefers, Hero, 6),
            (1, Burst, Hero, 0),
            (2, Burst, Hero, 0),
            (4, DiskFails, Hero, 32),
            (30, DiskIsSlow, Hero, 30),
        ],
        connectors: Some(&[Off]),
        ..ANY
    },
    Story {
        name: "a node with the only copies is removed while the other disks are slow",
        nodes: &[3],
        steps: &[
            (0, Burst, Hero, 0),
            (1, Burst, Hero, 0),
            (2, Burst, Hero, 0),
            (3, DiskIsSlow, Next(1), 20),
            (3, DiskIsSlow, Next(2), 20),
            (4, Remove, Hero, 5),
            (5, DiskHangs, Shadow, 3),
        ],
        connectors: Some(&[Off]),
        ..ANY
    },
    Story {
        name: "the disk of an idle node fails",
        steps: &[(10, Hold, Hero, 0), (11, Hold, Hero, 0), (12, Hold, Hero, 0), (22, DiskFails, Hero, FOR_GOOD)],
        connectors: Some(&[Prefer, Require]),
        goes_idle: true,
        ..ANY
    },
    Story {
        name: "a queue moves just when its messages are found damaged",
        nodes: &[3],
        steps: &[(0, Burst, Hero, 0), (2, NewSpool, Shadow, 2), (3, FileRots, Hero, 0), (4, MoveQueue, Hero, 20)],
        connectors: Some(&[Prefer, Require]),
        ..ANY
    },
    Story {
        name: "failed messages go to another address, and their node is lost",
        steps: &[
            (0, SmallBound, Hero, 0),
            (8, Crash, Shadow, 8),
            (9, ResendElsewhere, Hero, 0),
            (25, ResendElsewhere, Hero, 0),
            (35, Destroy, Hero, 5),
        ],
        keeps_failed: true,
        ..ANY
    },
    Story {
        name: "each node is restarted in order",
        steps: &[(0, Stop, Hero, 3), (15, Stop, Next(1), 3), (30, Stop, Next(2), 3)],
        keeps_records: true,
        ..ANY
    },
    Story {
        name: "the records outlive every disk",
        nodes: &[3],
        steps: &[
            (0, Burst, Hero, 0),
            (5, Burst, Hero, 0),
            (10, Destroy, Hero, 2),
            (35, Destroy, Next(1), 2),
            (60, Destroy, Next(2), 2),
        ],
        has_secret: true,
        keeps_records: true,
        ..ANY
    },
    Story {
        name: "journals fail and rot",
        steps: &[
            (0, JournalsFail, Hero, 8),
            (10, JournalsFail, Next(1), 8),
            (20, JournalsFail, Next(2), 8),
            (35, JournalsRot, Hero, 0),
        ],
        ..ANY
    },
    Story {
        name: "a node loses its journals while it is cut off",
        steps: &[
            (0, Burst, Hero, 0),
            (5, Isolate, Hero, 20),
            (7, JournalsLost, Hero, 1),
            (30, OldDirectory, Next(1), 12),
        ],
        ..ANY
    },
    Story {
        name: "a disk is lost while its journal is fetched",
        nodes: &[3],
        steps: &[
            (0, Isolate, Hero, 24),
            (2, Burst, Hero, 0),
            (5, Burst, Hero, 0),
            (8, Burst, Hero, 0),
            (11, Burst, Hero, 0),
            (14, Burst, Hero, 0),
            (20, Isolate, Next(1), 15),
            (22, DestroyInPull, Hero, 2),
        ],
        connectors: Some(&[Off]),
        ..ANY
    },
    Story {
        name: "the datastore of all nodes is busy, and the leader restarts",
        steps: &[(10, BusyDatastore, Hero, 45), (12, Burst, Hero, 0), (14, Label, Hero, 0), (32, Crash, First, 8)],
        connectors: Some(&[Require]),
        ..ANY
    },
    Story {
        name: "mail flows, and then the next hop is down",
        steps: &[(70, HopIsDown, Hero, 95), (71, Burst, Hero, 0)],
        ..ANY
    },
    Story {
        name: "the next hop defers everything",
        steps: &[(5, HopDefers, Hero, 95), (6, Burst, Hero, 0), (8, Burst, Hero, 0)],
        ..ANY
    },
    Story {
        name: "a snapshot returns after deliveries, deletions and a withdrawn right",
        nodes: &[2, 3, 3],
        steps: &[(8, Burst, Hero, 0), (10, OldDirectory, Hero, 35), (12, Delete, Hero, 0), (14, Withdraw, Hero, 45)],
        ..ANY
    },
    Story {
        name: "a snapshot returns while the leader is down",
        nodes: &[3],
        steps: &[
            (0, OldDirectory, Last, 17),
            (5, Isolate, Second, 9),
            (8, Label, Hero, 0),
            (9, Withdraw, Hero, 40),
            (12, Crash, First, 20),
            (12, Crash, Last, 9),
        ],
        ..ANY
    },
    Story {
        name: "the snapshots of a node and its shadow return",
        nodes: &[3],
        steps: &[
            (0, OldDirectory, First, 15),
            (0, OldDirectory, Second, 15),
            (5, Burst, First, 0),
            (6, Withdraw, Hero, 30),
            (13, Crash, First, 9),
            (13, Crash, Second, 9),
        ],
        ..ANY
    },
    Story {
        name: "all machines return from snapshots that are seconds apart",
        nodes: &[2, 3, 3],
        steps: &[
            (0, OldDirectory, First, 20),
            (5, OldDirectory, Second, 15),
            (10, OldDirectory, Last, 10),
            (12, Label, Hero, 0),
        ],
        ..ANY
    },
    Story {
        name: "two restores of one backup meet",
        nodes: &[2],
        steps: &[(0, Restore, Hero, 2), (30, RestoreAgain, Hero, 10)],
        ..ANY
    },
    Story {
        name: "the leader dies while a replacement catches up",
        nodes: &[3],
        steps: &[(0, Destroy, Last, 1), (2, Crash, First, 8)],
        has_secret: true,
        ..ANY
    },
    Story {
        name: "the larger site is lost, and a survivor delivers its copies",
        nodes: &[3],
        steps: &[(0, Burst, Hero, 0), (2, Crash, Hero, 35), (2, Crash, Third, 35), (14, DeliverCopies, Shadow, 5)],
        ..ANY
    },
];
