//! Searches all short histories of fences and takeovers for a moment at which two nodes may deliver one message.
//!
//! The state and the successors' timers are the real ones. Any change may be committed at any time, which covers
//! delayed proposals, deposed leaders and nodes that return. Everything else is the worst case: a successor sees a state
//! at once or never, and a node renews its lease while the state allows it, is then cut off, and uses all that is left.
//! Leases run on a slow clock, and waits on a fast clock.

use std::sync::Arc;

use super::test_cluster::{assignment, cluster, command};
use super::{DELIVERY_LEASE, TakeoverTimer};
use crate::state::{Change, ClusterState, Outcome, TakeoverReason, apply};

const STEP_MS: u64 = 250;
/// Time between two changes. The timers of later owners miss a state that lasts for one step.
const GAPS_MS: [u64; 3] = [STEP_MS, 1_000, 4_250];
const CHANGES: usize = 4;

/// A rule that is broken on purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Flaw {
    /// A fenced node renews its lease, as it can when only its answers are lost.
    RenewsBehindFence,
    /// A takeover counts from a fence that was lifted.
    CountsFromLiftedFence,
    /// The wait for the messages of a lost successor counts from its fence, also if the first owner was fenced later.
    CountsFromOlderFence,
    /// The wait for the messages of a lost successor counts from the first owner's fence.
    KeepsFirstWait,
}

#[derive(Clone)]
struct World {
    state: ClusterState,
    now_ms: u64,
    /// The node that the state gives the message, and whether its wait is over.
    owner: u64,
    has_begun: bool,
    /// The takeovers (primary, epoch) that have the message.
    takeovers: Vec<(u64, u64)>,
    timers: [TakeoverTimer; 3],
    lease_ends_ms: [u64; 3],
    /// Until when an earlier owner may deliver the message.
    earlier_owner_ms: u64,
    /// The revision of the last fence of node 1.
    last_fence: Option<u64>,
    history: Vec<(Change, u64)>,
}

struct Search {
    flaw: Option<Flaw>,
    drift_percent: u64,
    /// The shortest time from a takeover to the end of its wait.
    fastest_ms: u64,
}

impl Search {
    /// Returns a history after which two nodes may deliver.
    fn run(&mut self, world: &World) -> Result<(), Vec<(Change, u64)>> {
        if world.history.len() == CHANGES {
            return Ok(());
        }
        let state = &world.state;
        let fence = |primary| Change::SetFence {
            primary,
            epoch: state.epoch_of(primary),
            is_fenced: !state.is_fenced(primary),
        };
        let take = Change::StartTakeover {
            primary: world.owner,
            epoch: state.epoch_of(world.owner),
            successor: world.owner % 3 + 1,
            reason: TakeoverReason::Silent,
            spool_id: String::new(),
        };
        for change in [fence(1), fence(2), take] {
            let Some(changed) = self.commit(world, &change) else { continue };
            for gap_ms in GAPS_MS {
                let mut next = changed.clone();
                next.history.push((change.clone(), gap_ms));
                if !self.wait(&mut next, gap_ms) {
                    return Err(next.history);
                }
                self.run(&next)?;
            }
        }
        Ok(())
    }

    fn commit(&self, world: &World, change: &Change) -> Option<World> {
        let (mut next, revision) = (world.clone(), 200 + world.history.len() as u64);
        let outcome = apply(&mut next.state, &command(change.clone()), revision).outcome;
        if !matches!(outcome, Outcome::Applied { changed: true, .. }) {
            return None;
        }
        match *change {
            Change::SetFence { primary: 1, is_fenced: true, .. } => next.last_fence = Some(revision),
            Change::StartTakeover { primary, epoch, successor, .. } => {
                if world.has_begun {
                    next.takeovers.push((primary, epoch));
                    next.earlier_owner_ms = world.earlier_owner_ms.max(world.lease_ends_ms[primary as usize - 1]);
                }
                (next.owner, next.has_begun) = (successor, false);
                self.spoil(world, &mut next.state, primary);
            }
            _ => {}
        }
        Some(next)
    }

    /// Breaks the rules that `apply` keeps when `lost` is taken over.
    fn spoil(&self, before: &World, state: &mut ClusterState, lost: u64) {
        let since = match (self.flaw, lost) {
            (Some(Flaw::CountsFromLiftedFence), 1) => before.last_fence,
            (Some(Flaw::CountsFromOlderFence), 2) => before.state.shadows[&2].value.fenced_since,
            (Some(Flaw::KeepsFirstWait), 2) => before.state.takeovers().next().map(|(_, takeover)| takeover.since),
            _ => None,
        };
        if let (Some(since), Some(first)) = (since, Arc::make_mut(&mut state.shadows).get_mut(&1)) {
            first.value.takeovers[0].since = since;
        }
    }

    /// Lets time pass. Returns false if the owner begins while an earlier owner has its lease.
    fn wait(&mut self, world: &mut World, gap_ms: u64) -> bool {
        let lease_ms = DELIVERY_LEASE.as_millis() as u64 * 100 / (100 - self.drift_percent);
        for waited_ms in (0..gap_ms).step_by(STEP_MS as usize) {
            for (index, id) in (1..=3).enumerate() {
                let clock_ms = world.now_ms * (100 + self.drift_percent) / 100;
                let is_seen = gap_ms > STEP_MS || id == world.owner;
                let due = if is_seen { world.timers[index].due(&world.state, id, clock_ms) } else { vec![] };
                if id == world.owner && !world.has_begun && world.takeovers.iter().any(|one| due.contains(one)) {
                    world.has_begun = true;
                    if matches!(world.history.last(), Some((Change::StartTakeover { .. }, _))) {
                        self.fastest_ms = self.fastest_ms.min(waited_ms);
                    }
                    if world.now_ms < world.earlier_owner_ms {
                        return false;
                    }
                }
                // The last renewal comes just before the next change.
                if !world.state.is_fenced(id) || self.flaw == Some(Flaw::RenewsBehindFence) {
                    world.lease_ends_ms[index] = world.now_ms + STEP_MS + lease_ms;
                }
            }
            world.now_ms += STEP_MS;
        }
        true
    }
}

/// Node 1 delivers the message, and each node is the shadow of the node before. Returns the shortest wait.
fn search(flaw: Option<Flaw>, drift_percent: u64) -> Result<u64, Vec<(Change, u64)>> {
    let mut state = cluster(3);
    (1..=3).for_each(|id| assignment(&mut state, id, Some(id % 3 + 1), &[], vec![]));
    let mut world = World {
        state,
        now_ms: 0,
        owner: 1,
        has_begun: true,
        takeovers: Vec::new(),
        timers: Default::default(),
        lease_ends_ms: [0; 3],
        earlier_owner_ms: 0,
        last_fence: None,
        history: Vec::new(),
    };
    let mut search = Search { flaw, drift_percent, fastest_ms: u64::MAX };
    search.wait(&mut world, STEP_MS);
    search.run(&world).map(|()| search.fastest_ms)
}

#[test]
fn no_two_nodes_may_deliver_at_once() {
    assert_eq!(search(None, 10), Ok(0), "after an old fence, the successor begins with the takeover");
}

#[test]
fn broken_rules_of_fencing_are_found() {
    for flaw in [Flaw::RenewsBehindFence, Flaw::CountsFromLiftedFence, Flaw::CountsFromOlderFence, Flaw::KeepsFirstWait]
    {
        assert!(search(Some(flaw), 0).is_err(), "{flaw:?} is not found");
    }
    assert!(search(None, 20).is_err(), "the margin does not cover clocks that drift by 20 %");
}
