//! Stories inside the fault model. Each check holds in them.

use super::{ANY, SMALL, Story};
use crate::faults::FOR_GOOD;
use crate::faults::Target::{First, Hero, Last, Next, Second, Shadow, Third};
use crate::faults::kinds::Kind::*;
use crate::outside::Connector::{Off, Prefer, Require};

pub(crate) const INSIDE: &[Story] = &[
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
        name: "a full disk hangs for good",
        steps: &[
            (9, Burst, Hero, 0),
            (10, DiskIsFull, Hero, 1),
            (10, Bounce, Hero, 0),
            (12, DiskHangs, Hero, FOR_GOOD),
        ],
        connectors: Some(&[Prefer]),
        ..ANY
    },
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
        drops_failed: true,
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
        name: "each of two nodes is removed, and switched off at once",
        nodes: &[2],
        steps: &[(0, Remove, First, 1), (20, Remove, Second, 1), (40, Remove, First, 1)],
        connectors: Some(&[Off]),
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
        name: "a shadow is removed just after its primary was lost",
        nodes: &[4, 5],
        steps: &[(10, Destroy, Hero, 30), (12, Remove, Shadow, 5)],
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
        name: "the Raft store of a drained node fails",
        steps: &[(0, MoveQueue, Last, 20), (5, RaftFails, Last, FOR_GOOD)],
        ..ANY
    },
    Story {
        name: "failed messages are taken over, and their first node returns",
        steps: &[(8, Purge, Hero, 0), (10, Crash, Hero, 20), (35, MoveQueue, Shadow, 12)],
        ..ANY
    },
    Story {
        name: "failed messages are sent again while the shadow is away, and the disk is lost",
        steps: &[(8, Crash, Shadow, 8), (9, Resend, Hero, 0), (25, Resend, Hero, 0), (35, Destroy, Hero, 5)],
        ..ANY
    },
    Story {
        name: "a node with failed messages is removed",
        nodes: &[2, 3],
        steps: &[(10, Bounce, Hero, 0), (11, FileRots, Hero, 0), (30, Remove, Hero, 5)],
        connectors: Some(&[Prefer, Off]),
        ..ANY
    },
    Story {
        name: "the first founder loses its disk while it is cut off",
        steps: &[(0, Isolate, First, 25), (2, Destroy, First, 1)],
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
        name: "nodes that keep failed messages up to half their bound are taken over in turn",
        nodes: &[3],
        steps: &[(0, SmallBound, Hero, 0), (8, Stop, Hero, 12), (24, Stop, Next(1), 12), (40, Stop, Next(2), 12)],
        connectors: Some(&[Require]),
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
        name: "failed messages go to another address, and their node is lost",
        steps: &[
            (0, SmallBound, Hero, 0),
            (8, Crash, Shadow, 8),
            (9, ResendElsewhere, Hero, 0),
            (25, ResendElsewhere, Hero, 0),
            (35, Destroy, Hero, 5),
        ],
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
        name: "a node runs without its journals after a clean stop",
        steps: &[(0, Stop, Hero, 3), (1, JournalsFail, Hero, 16), (6, Burst, Hero, 0), (11, Crash, Hero, 8)],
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
        name: "the next hop refuses one node",
        steps: &[(2, HopRefusesOne, Hero, 130), (3, Burst, Hero, 0)],
        ..ANY
    },
    Story {
        name: "the next hop hangs for one node",
        steps: &[(2, HopHangsForOne, Hero, 130), (3, Burst, Hero, 0)],
        ..ANY
    },
    Story {
        name: "mail flows, and then the next hop hangs",
        steps: &[(70, HopHangs, Hero, 95), (71, Burst, Hero, 0)],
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
        name: "the leader dies while a replacement catches up",
        nodes: &[3],
        steps: &[(0, Destroy, Last, 1), (2, Crash, First, 8)],
        has_secret: true,
        ..ANY
    },
    Story {
        name: "a dead machine is removed, and returns with its disk",
        steps: &[(0, Burst, Hero, 0), (1, HopIsSlow, Hero, 6), (3, RemoveDead, Hero, 20)],
        ..ANY
    },
    Story {
        name: "messages fail while the shadow is away, and the disk is lost after its return",
        nodes: &[3],
        steps: &[
            (0, Burst, Hero, 0),
            (1, Burst, Hero, 0),
            (3, Crash, Third, 12),
            (3, Crash, Shadow, 12),
            (4, Bounce, Hero, 0),
            (25, Bounce, Hero, 0),
            (27, Destroy, Hero, 5),
        ],
        connectors: Some(&[Prefer, Require]),
        ..ANY
    },
    Story {
        name: "failed messages are not kept, and the disk with their NDRs is lost",
        steps: &[(0, Burst, Hero, 0), (1, Burst, Hero, 0), (3, Bounce, Hero, 0), (5, Destroy, Hero, 5)],
        drops_failed: true,
        ..ANY
    },
    Story {
        name: "a successor has a clock that is days ahead",
        steps: &[(0, Burst, Hero, 0), (1, Burst, Hero, 0), (3, ClockIsAhead, Shadow, 50), (4, Crash, Hero, 20)],
        ..ANY
    },
    Story {
        name: "a clock is days ahead, its machine goes down, and another clock jumps as far",
        nodes: &[3],
        steps: &[
            (0, Burst, Next(1), 0),
            (1, Burst, Next(1), 0),
            (2, ClockIsAhead, Hero, 12),
            (12, Crash, Hero, 40),
            (16, ClockIsAhead, Next(1), 35),
        ],
        ..ANY
    },
    Story {
        name: "a clock is set back while a slow disk stores deferrals",
        steps: &[
            (0, ClockIsAhead, Hero, 14),
            (1, Burst, Hero, 0),
            (2, Burst, Hero, 0),
            (8, BusyDatastore, Hero, 12),
            (10, Burst, Hero, 0),
            (11, Burst, Hero, 0),
            (12, Burst, Hero, 0),
            (13, Burst, Hero, 0),
        ],
        ..ANY
    },
    Story {
        name: "messages arrive and fail while a clock is days behind",
        steps: &[(10, ClockIsBehind, Hero, 12), (11, Burst, Hero, 0), (12, Burst, Hero, 0), (15, Bounce, Hero, 0)],
        ..ANY
    },
];
