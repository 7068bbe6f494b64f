//! Stories outside the fault model. Each story names the checks that the manual withdraws for its faults.

use super::{ANY, SMALL, Story};
use crate::checks::claims::Check::{self, Complete, Ndr, One, Orders, Restored, Told, Twice};
use crate::checks::claims::Scope;
use crate::faults::FOR_GOOD;
use crate::faults::Target::{First, Hero, Last, Next, Second, Shadow, Third};
use crate::faults::kinds::Kind::*;
use crate::outside::Connector::{Off, Prefer, Require};

const fn without(checks: &'static [Check]) -> Story {
    Story { scope: Scope::Outside(checks), ..ANY }
}

/// The faults are outside the model, and each check holds all the same.
const UNHARMED: Story = without(&[]);
/// durability.md: an NDR is lost with both its copies.
const SECOND_LOSS: Story = without(&[Ndr]);
/// replication.md: NDRs wait in quarantine too, and a released record does not know of later deliveries and orders.
const RELEASED: Story = without(&[Ndr, One, Twice, Orders]);
/// durability.md: two nodes can have the same queue. The state that had the record of a loss is gone.
const REBUILT: Story = without(&[Ndr, One, Twice, Orders, Told]);
/// virtual-machines.md: a restored node that reaches no newer state accepts mail by its old rights, and sends its old
/// messages with one copy again.
const UNNOTICED: Story = without(&[Ndr, Twice, Restored]);
/// virtual-machines.md: no machine has seen what happened after the backup.
const ALL_RESTORED: Story = without(&[Ndr, One, Twice, Orders, Told, Restored, Complete]);

pub(crate) const OUTSIDE: &[Story] = &[
    Story {
        name: "a node is cut off, removed, and joins again",
        steps: &[(0, Delete, Hero, 0), (2, Isolate, Hero, 25), (14, RemoveByForce, Hero, 15)],
        ..UNHARMED
    },
    Story {
        name: "the majority is lost",
        nodes: SMALL,
        steps: &[(5, Crash, Shadow, 4), (20, Recover, Hero, 10)],
        ..REBUILT
    },
    Story {
        name: "a backup is restored on a survivor",
        nodes: SMALL,
        steps: &[(0, MoveQueue, Hero, 6), (20, Restore, Hero, 5)],
        ..REBUILT
    },
    Story {
        name: "a survivor begins a new cluster",
        nodes: SMALL,
        steps: &[(0, MoveQueue, Hero, 6), (20, NewCluster, Hero, 5)],
        ..REBUILT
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
        ..SECOND_LOSS
    },
    Story {
        name: "a survivor leaves while clients wait for second copies",
        nodes: &[2],
        steps: &[(0, Crash, Shadow, 30), (6, NewCluster, Hero, 5)],
        connectors: Some(&[Require]),
        ..REBUILT
    },
    Story {
        name: "messages rot together with their copies",
        nodes: SMALL,
        steps: &[(0, Burst, Hero, 0), (3, FileRots, Shadow, 0), (4, FileRots, Hero, 0), (6, Stop, Hero, 1)],
        connectors: Some(&[Prefer, Require]),
        ..SECOND_LOSS
    },
    Story {
        name: "a node is removed by force while it delivers",
        steps: &[(0, HopIsSlow, Hero, 12), (1, Burst, Hero, 0), (2, Burst, Hero, 0), (3, RemoveByForce, Hero, 15)],
        connectors: Some(&[Prefer, Require]),
        ..UNHARMED
    },
    Story {
        name: "a failed disk is read, and its machine joins again",
        steps: &[(0, Burst, Hero, 0), (3, DiskFails, Hero, 30), (25, RemoveByForce, Hero, 10)],
        connectors: Some(&[Prefer, Off]),
        ..UNHARMED
    },
    Story {
        name: "a power cut takes synced messages from a primary",
        steps: &[(0, Burst, Hero, 0), (1, Burst, Hero, 0), (1, Burst, Hero, 0), (2, IgnoredSyncs, Hero, 1)],
        connectors: Some(&[Prefer, Require]),
        ..UNHARMED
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
        ..UNHARMED
    },
    Story {
        name: "a machine joins while the syncs of the leader hang",
        nodes: &[4, 5],
        steps: &[(0, SyncsHang, First, FOR_GOOD), (5, RemoveByForce, Last, 3)],
        ..UNHARMED
    },
    Story {
        name: "one of two nodes is removed by force while it has copies",
        nodes: &[2],
        steps: &[(0, HopIsSlow, First, 12), (1, Burst, First, 0), (2, Burst, First, 0), (3, RemoveByForce, Last, 15)],
        connectors: Some(&[Prefer, Require]),
        ..UNHARMED
    },
    Story {
        name: "two of three founders lose their disks",
        nodes: &[3],
        steps: &[(0, Destroy, First, 2), (0, Destroy, Last, 4)],
        has_secret: true,
        ..REBUILT
    },
    Story {
        name: "a removed node stays out until it is allowed",
        steps: &[(0, RemoveByForce, Last, 15)],
        has_secret: true,
        ..UNHARMED
    },
    Story {
        name: "a node and its shadow start without their volumes",
        nodes: &[5],
        steps: &[(0, Burst, Hero, 0), (2, HideVolume, Shadow, 40), (3, HideVolume, Hero, 40)],
        connectors: Some(&[Require]),
        has_secret: true,
        ..RELEASED
    },
    Story {
        name: "all nodes start without their volumes, which are mounted one by one",
        nodes: &[3],
        steps: &[(0, HideVolume, Hero, 20), (0, HideVolume, Next(1), 30), (0, HideVolume, Next(2), 40)],
        has_secret: true,
        ..RELEASED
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
        ..UNHARMED
    },
    Story {
        name: "NDRs rot with their copies before a former shadow returns",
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
        drops_failed: true,
        ..RELEASED
    },
    Story {
        name: "a power cut takes writes that the spool has confirmed",
        steps: &[(0, Burst, Hero, 0), (1, Burst, Hero, 0), (1, Burst, Hero, 0), (2, LostWrites, Hero, 1)],
        connectors: Some(&[Prefer, Require]),
        has_secret: true,
        ..UNHARMED
    },
    Story {
        name: "a node whose Raft has stopped is removed, and allowed again",
        // Raft notices the fault at its next write.
        steps: &[(10, RaftFails, Last, FOR_GOOD), (12, Label, First, 0)],
        has_secret: true,
        ..UNHARMED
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
        ..UNHARMED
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
        ..SECOND_LOSS
    },
    Story {
        name: "a queue moves just when its messages are found damaged",
        nodes: &[3],
        steps: &[(0, Burst, Hero, 0), (2, NewSpool, Shadow, 2), (3, FileRots, Hero, 0), (4, MoveQueue, Hero, 20)],
        connectors: Some(&[Prefer, Require]),
        ..SECOND_LOSS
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
        ..UNNOTICED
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
        ..UNNOTICED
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
        ..ALL_RESTORED
    },
    Story {
        name: "two restores of one backup meet",
        nodes: &[2],
        steps: &[(0, Restore, Hero, 2), (30, RestoreAgain, Hero, 10)],
        ..REBUILT
    },
    Story {
        name: "the larger site is lost, and a survivor delivers its copies",
        nodes: &[3],
        steps: &[(0, Burst, Hero, 0), (2, Crash, Hero, 35), (2, Crash, Third, 35), (14, DeliverCopies, Shadow, 5)],
        ..UNHARMED
    },
];
