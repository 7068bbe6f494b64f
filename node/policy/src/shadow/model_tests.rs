//! Searches all short histories of one message on three nodes, breadth first, for a loss or a double delivery.
//!
//! The replicated state is the real one: changes go through `apply`, and successors are chosen as the leader does it.
//! The nodes are a model: each step of [`Search::steps`] is something that a node may do at any time, in one moment.
//!
//! The search shows that the state alone always lists a place of the message, because a node of the model may delete
//! every record that the state does not list. A real node deletes less: it also needs a receipt (`receipt::judge`).
//! Receipts, quarantine, delays, outdated states and disks that go back in time are not modelled; the simulation has
//! them. `lease_model_tests` has the leases.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};
use std::rc::Rc;

use super::choice::choose_successor;
use super::holders::deliverer_of;
use super::test_cluster::{assignment, cluster, propose};
use crate::state::{Change, ClusterState, Outcome, ShadowAssignment, TakeoverReason};

const NODES: u64 = 3;
const EPOCHS: u64 = 8;
/// The ids that spools have before and after a disk is replaced. The first is that of `test_cluster`.
const SPOOLS: [&str; 2] = ["spool", "new spool"];

/// A rule that is broken on purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Flaw {
    /// The `250` follows the first sync.
    AnswersBeforeCopy,
    /// A node delivers messages of an epoch that has ended.
    DeliversOldEpochs,
    /// A shadow that is replaced deletes its copies before the new one has them.
    DropsFormerShadows,
    /// A shadow deletes what its primary does not list.
    DropsUnlisted,
    /// A spool has the same id after a repair that dropped messages.
    RepairKeepsSpool,
    /// A node deletes a message as soon as the successor has it.
    DeletesAfterGiving,
    /// Nodes do not remember which messages are done.
    ForgetsDone,
    /// A shadow counts as complete without the ids of delivered messages.
    CompletesWithoutDone,
    /// A takeover is finished before the successor's shadow has the messages.
    FinishesBeforeCopied,
    /// A successor that is lost is not asked when it returns.
    ForgetsLostSuccessors,
    /// Only shadows become successors.
    StopsWithoutShadow,
    /// A successor that has lost its disk collects messages again before its own copies are taken over.
    TakesOverWithNewDisk,
    /// A successor's shadow counts as complete, although it does not know what the lost node had delivered.
    TrustsOldCompleteness,
    /// A successor takes over copies that the state has not listed for some time.
    AdoptsOutdatedCopies,
}

/// A bit for the record of the message that belongs to a primary in an epoch.
fn record(primary: u64, epoch: u64) -> u32 {
    assert!(epoch <= EPOCHS, "too many epochs for the model");
    1 << ((primary - 1) * EPOCHS + epoch - 1)
}

/// What a node has on its disk, and whether it runs. Cut off or paused, it is as good as down.
#[derive(Clone, Copy, Default)]
struct Node {
    is_up: bool,
    has_new_disk: bool,
    /// It has delivered the message, or was told that it is done.
    knows_done: bool,
    /// That is in its tracking, which is kept for weeks. Shadows have no tracking.
    is_tracked: bool,
    /// It knows that its shadow has everything.
    is_complete: bool,
    /// Its own records and its copies, see [`record`].
    records: u32,
}

#[derive(Clone, Copy)]
struct World {
    /// An index of [`States::known`].
    state: u32,
    nodes: [Node; NODES as usize],
    is_delivered: bool,
    /// The message was delivered, and that was lost before the successor was told: a second delivery is allowed.
    may_repeat: bool,
    crashes_left: u8,
    disks_left: u8,
}

impl World {
    fn node(&self, id: u64) -> Node {
        self.nodes[id as usize - 1]
    }

    fn node_mut(&mut self, id: u64) -> &mut Node {
        &mut self.nodes[id as usize - 1]
    }

    fn up(&self) -> u8 {
        (1..=NODES).filter(|id| self.node(*id).is_up).fold(0, |mask, id| mask | 1 << id)
    }

    /// All fields in one number.
    fn key(&self) -> u128 {
        let mut key = u128::from(self.state);
        for node in &self.nodes {
            let flags = [node.is_up, node.has_new_disk, node.knows_done, node.is_tracked, node.is_complete];
            key = key << 24 | u128::from(node.records);
            key = flags.iter().fold(key, |key, flag| key << 1 | u128::from(*flag));
        }
        key = key << 2 | u128::from(self.is_delivered) << 1 | u128::from(self.may_repeat);
        (key << 4 | u128::from(self.crashes_left)) << 2 | u128::from(self.disks_left)
    }
}

/// Keys are spread well enough by a multiplication. The default hasher would take most of the time.
#[derive(Default)]
struct KeyHasher(u64);

impl Hasher for KeyHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|byte| self.write_u128(u128::from(*byte)));
    }

    fn write_u128(&mut self, key: u128) {
        let folded = (key >> 64) as u64 ^ (key as u64).rotate_left(29) ^ self.0;
        self.0 = folded.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.0 ^= self.0 >> 32;
    }
}

/// A change of the replicated state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Proposal {
    SetShadow { primary: u64, shadow: u64, spool: usize },
    Complete { primary: u64 },
    Take { primary: u64, successor: u64, reason: TakeoverReason },
    Finish { primary: u64, epoch: u64 },
    Remove { id: u64 },
}

/// What the steps need to know about a state.
struct Facts {
    state: ClusterState,
    members: u8,
    assigned: [Assigned; NODES as usize],
    takeovers: Vec<Taken>,
}

#[derive(Clone, Copy)]
struct Assigned {
    epoch: u64,
    shadow: Option<u64>,
    has_former: bool,
    /// The spool of the copies that exist.
    copied_spool: Option<usize>,
    /// The records that the node keeps.
    kept: u32,
}

struct Taken {
    primary: u64,
    epoch: u64,
    successor: u64,
    holders: u8,
}

impl Facts {
    fn new(state: ClusterState) -> Self {
        let is_member = |id: &u64| state.members.contains_key(id);
        let assigned = [1, 2, 3].map(|id| {
            let found = state.shadow_assignment(id);
            let all = (1..=NODES).flat_map(|primary| (1..=EPOCHS).map(move |epoch| (primary, epoch)));
            let kept = all.filter(|(primary, epoch)| deliverer_of(&state, id, *primary, *epoch).is_some());
            Assigned {
                epoch: state.epoch_of(id),
                shadow: found.and_then(|found| found.shadow),
                has_former: found.is_some_and(|found| !found.former_shadows.is_empty()),
                copied_spool: found
                    .filter(|found| found.holders().next().is_some())
                    .and_then(|found| SPOOLS.iter().position(|spool| *spool == found.spool_id)),
                kept: kept.fold(0, |mask, (primary, epoch)| mask | record(primary, epoch)),
            }
        });
        let takeovers = state.takeovers().map(|(primary, takeover)| Taken {
            primary,
            epoch: takeover.epoch,
            successor: takeover.successor,
            holders: takeover.other_holders.iter().fold(0, |mask, id| mask | 1 << id),
        });
        let takeovers = takeovers.collect();
        let members = (1..=NODES).filter(is_member).fold(0, |mask, id| mask | 1 << id);
        Self { state, members, assigned, takeovers }
    }

    fn of(&self, id: u64) -> Assigned {
        self.assigned[id as usize - 1]
    }

    fn is_member(&self, id: u64) -> bool {
        self.members & 1 << id != 0
    }
}

/// All states that were reached, with the result of each change, so that `apply` runs once for each.
struct States {
    flaw: Option<Flaw>,
    known: Vec<Rc<Facts>>,
    ids: HashMap<(Vec<ShadowAssignment>, u8), u32>,
    changes: HashMap<(u32, Proposal), Option<u32>>,
    successors: HashMap<(u32, u64, u8), Option<u64>>,
}

impl States {
    fn new(first: ClusterState, flaw: Option<Flaw>) -> Self {
        let mut states =
            Self { flaw, known: Vec::new(), ids: HashMap::new(), changes: HashMap::new(), successors: HashMap::new() };
        states.id(first);
        states
    }

    fn id(&mut self, state: ClusterState) -> u32 {
        let assignments = state.shadows.values().map(|found| found.value.clone()).collect();
        let facts = Facts::new(state);
        *self.ids.entry((assignments, facts.members)).or_insert_with(|| {
            self.known.push(Rc::new(facts));
            u32::try_from(self.known.len() - 1).expect("few states")
        })
    }

    /// The state after a change; `None` if it is refused or changes nothing.
    fn apply(&mut self, from: u32, proposal: Proposal) -> Option<u32> {
        if let Some(known) = self.changes.get(&(from, proposal)) {
            return *known;
        }
        let mut state = self.known[from as usize].state.clone();
        let epoch_of = |primary| state.epoch_of(primary);
        let known_spool =
            |primary| state.shadow_assignment(primary).map_or("", |found| found.spool_id.as_str()).to_owned();
        let change = match proposal {
            Proposal::SetShadow { primary, shadow, spool } => Change::SetShadow {
                primary,
                epoch: epoch_of(primary),
                spool_id: SPOOLS[spool].to_owned(),
                shadow: Some(shadow),
            },
            Proposal::Complete { primary } => Change::CompleteShadow {
                primary,
                epoch: epoch_of(primary),
                spool_id: known_spool(primary),
                shadow: state.shadow_assignment(primary)?.shadow?,
            },
            Proposal::Take { primary, successor, reason } => {
                let spool_id = if reason == TakeoverReason::NewSpool { SPOOLS[1] } else { "" }.to_owned();
                Change::StartTakeover { primary, epoch: epoch_of(primary), successor, reason, spool_id }
            }
            Proposal::Finish { primary, epoch } => Change::FinishTakeover { primary, epoch },
            Proposal::Remove { id } => Change::RemoveMember { name: format!("n{id}") },
        };
        let is_changed = matches!(propose(&mut state, change), Outcome::Applied { changed: true, .. });
        let next = is_changed.then(|| {
            self.spoil(&mut state, proposal);
            self.id(state)
        });
        self.changes.insert((from, proposal), next);
        next
    }

    /// Breaks the rules that `apply` keeps.
    fn spoil(&self, state: &mut ClusterState, proposal: Proposal) {
        let mut shadows = (*state.shadows).clone();
        let all = shadows.values_mut().map(|found| &mut found.value);
        match (self.flaw, proposal) {
            (Some(Flaw::DropsFormerShadows), Proposal::SetShadow { .. }) => {
                all.for_each(|assignment| assignment.former_shadows.clear());
            }
            (Some(Flaw::ForgetsLostSuccessors), Proposal::Take { primary, .. }) => {
                let others = all.filter(|assignment| assignment.primary != primary);
                others.flat_map(|assignment| &mut assignment.takeovers).for_each(|takeover| {
                    takeover.other_holders.remove(&primary);
                });
            }
            _ => return,
        }
        state.shadows = shadows.into();
    }

    fn successor(&mut self, state: u32, primary: u64, up: u8) -> Option<u64> {
        let (known, flaw) = (&self.known, self.flaw);
        *self.successors.entry((state, primary, up)).or_insert_with(|| {
            let state = &known[state as usize].state;
            let found = choose_successor(state, primary, &|id| up & 1 << id != 0)?;
            let mut holders = state.shadow_assignment(primary).into_iter().flat_map(|own| own.holders());
            (flaw != Some(Flaw::StopsWithoutShadow) || holders.any(|holder| holder == found)).then_some(found)
        })
    }
}

/// What was done, by which node, and to or for which other one.
type Step = (&'static str, u64, u64);

struct Next {
    step: Step,
    world: World,
    /// Something broke, or an administrator acted: it need not happen.
    is_failure: bool,
    is_double: bool,
}

struct Search {
    states: States,
    found: Vec<Next>,
}

impl Search {
    fn add(&mut self, step: Step, world: World) {
        self.found.push(Next { step, world, is_failure: false, is_double: false });
    }

    fn fail(&mut self, step: Step, world: World) {
        self.found.push(Next { step, world, is_failure: true, is_double: false });
    }

    fn has(&self, flaw: Flaw) -> bool {
        self.states.flaw == Some(flaw)
    }

    /// Collects everything that can happen next.
    fn steps(&mut self, world: &World) {
        let facts = Rc::clone(&self.states.known[world.state as usize]);
        let running = (world.up() & facts.members).count_ones();
        let has_quorum = running > facts.members.count_ones() / 2;
        for id in 1..=NODES {
            if world.node(id).is_up {
                self.messages(world, &facts, id, has_quorum);
                self.takeovers(world, &facts, id, has_quorum);
                if has_quorum {
                    self.proposals(world, &facts, id);
                }
            } else {
                self.absence(world, &facts, id, has_quorum);
            }
        }
    }

    /// A node is down, cut off, or has left.
    fn absence(&mut self, world: &World, facts: &Facts, id: u64, has_quorum: bool) {
        let is_member = facts.is_member(id);
        if is_member {
            let mut next = *world;
            next.node_mut(id).is_up = true;
            self.add(("starts", id, 0), next);
        }
        if has_quorum && let Some(successor) = self.states.successor(world.state, id, world.up()) {
            let reason = if is_member { TakeoverReason::Silent } else { TakeoverReason::Removed };
            self.take(world, facts, (id, successor, reason));
        }
        if world.disks_left == 0 || !is_member {
            return;
        }
        let mut next = *world;
        next.disks_left -= 1;
        let lost = world.node(id);
        let was_told = facts.of(id).shadow.is_some_and(|shadow| world.node(shadow).knows_done);
        next.may_repeat |= lost.knows_done && !was_told;
        // Primaries notice that the copies are gone.
        for primary in (1..=NODES).filter(|primary| facts.of(*primary).shadow == Some(id)) {
            next.node_mut(primary).is_complete = false;
        }
        let has_new_disk = !self.has(Flaw::RepairKeepsSpool);
        *next.node_mut(id) = Node { has_new_disk, records: 0, is_complete: false, ..lost };
        self.fail(("loses the message by a repair of its spool", id, 0), next);
        *next.node_mut(id) = Node { has_new_disk: true, ..Node::default() };
        if has_quorum && let Some(state) = self.states.apply(world.state, Proposal::Remove { id }) {
            self.fail(("is destroyed and removed", id, 0), World { state, ..next });
        }
        self.fail(("loses its disk", id, 0), next);
    }

    /// A primary delivers, and sends its shadow what that lacks.
    fn messages(&mut self, world: &World, facts: &Facts, id: u64, has_quorum: bool) {
        let (node, own) = (world.node(id), facts.of(id));
        let current = record(id, own.epoch);
        let old: u32 = (1..own.epoch).fold(0, |mask, epoch| mask | record(id, epoch));
        let may_deliver =
            has_quorum && node.records & current != 0 || self.has(Flaw::DeliversOldEpochs) && node.records & old != 0;
        if may_deliver && !node.knows_done {
            let mut next = World { is_delivered: true, ..*world };
            *next.node_mut(id) = Node { knows_done: true, is_tracked: true, is_complete: false, records: 0, ..node };
            let is_double = world.is_delivered && !world.may_repeat;
            self.found.push(Next { step: ("delivers", id, 0), world: next, is_failure: false, is_double });
        }
        if node.records & !own.kept != 0 {
            let mut next = *world;
            next.node_mut(id).records &= own.kept;
            self.add(("deletes what the state does not list", id, 0), next);
        }
        self.forget(world, facts, id);
        // A primary with a new disk first has its messages taken over.
        let has_lost_copies = own.copied_spool.is_some_and(|spool| spool != usize::from(node.has_new_disk))
            && !self.has(Flaw::DropsUnlisted);
        let Some(shadow) = own.shadow.filter(|shadow| world.node(*shadow).is_up && !has_lost_copies) else { return };
        let copy = world.node(shadow);
        let (has, has_copy) = (node.records & current != 0, copy.records & current != 0);
        let mut next = *world;
        match (has, has_copy) {
            (true, false) if copy.knows_done => {
                *next.node_mut(id) = Node { knows_done: true, is_tracked: true, records: 0, ..node };
                self.add(("learns that it is done, from", id, shadow), next);
            }
            (true, false) => {
                next.node_mut(shadow).records |= current;
                self.add(("sends a copy to", id, shadow), next);
            }
            (false, true) if node.knows_done => {
                *next.node_mut(shadow) = Node { knows_done: !self.has(Flaw::ForgetsDone), records: 0, ..copy };
                self.add(("reports it as done to", id, shadow), next);
            }
            (false, true) if self.has(Flaw::DropsUnlisted) => {
                next.node_mut(shadow).records &= !current;
                self.add(("does not list it to", id, shadow), next);
            }
            (false, true) => {
                next.node_mut(id).records |= current;
                self.add(("gets it back from", id, shadow), next);
            }
            _ if !node.is_complete => {
                next.node_mut(id).is_complete = true;
                let is_told = !self.has(Flaw::CompletesWithoutDone) && !self.has(Flaw::ForgetsDone);
                if node.knows_done && is_told {
                    *next.node_mut(shadow) = Node { knows_done: true, records: 0, ..copy };
                }
                self.add(("has a complete shadow", id, shadow), next);
            }
            _ => {}
        }
    }

    /// A shadow forgets which messages are done when the state lists no node that may have older copies: neither of its
    /// primaries' messages, nor of its own.
    fn forget(&mut self, world: &World, facts: &Facts, id: u64) {
        let is_clear = |primary: u64| {
            !facts.of(primary).has_former && !facts.takeovers.iter().any(|takeover| takeover.successor == primary)
        };
        let node = world.node(id);
        let mut primaries = (1..=NODES).filter(|primary| *primary == id || facts.of(*primary).shadow == Some(id));
        if node.knows_done && !node.is_tracked && primaries.all(is_clear) {
            let mut next = *world;
            next.node_mut(id).knows_done = false;
            self.add(("forgets that it is done", id, 0), next);
        }
    }

    /// A successor takes its own copy, and asks the other holders.
    fn takeovers(&mut self, world: &World, facts: &Facts, id: u64, has_quorum: bool) {
        let (node, own) = (world.node(id), facts.of(id));
        let has_lost_disk = own.copied_spool.is_some_and(|spool| spool != usize::from(node.has_new_disk));
        if has_lost_disk && !self.has(Flaw::TakesOverWithNewDisk) {
            return;
        }
        let kept = if self.has(Flaw::AdoptsOutdatedCopies) { u32::MAX } else { own.kept };
        let current = record(id, own.epoch);
        let has = node.records & current != 0;
        let has_second_copy = own.shadow.is_some_and(|shadow| world.node(shadow).records & current != 0);
        for takeover in facts.takeovers.iter().filter(|takeover| takeover.successor == id) {
            let (primary, taken) = (takeover.primary, record(takeover.primary, takeover.epoch));
            if node.records & taken & kept != 0 {
                let records = node.records & !taken | if node.knows_done { 0 } else { current };
                let mut next = *world;
                *next.node_mut(id) = Node { records, is_complete: false, ..node };
                self.add(("takes its copy over from", id, primary), next);
                continue;
            }
            let is_secured = node.knows_done || has && has_second_copy;
            let may_release = is_secured || has && self.has(Flaw::DeletesAfterGiving);
            let mut is_finished = is_secured || !has || self.has(Flaw::FinishesBeforeCopied);
            for holder in (1..=NODES).filter(|holder| takeover.holders & 1 << holder != 0) {
                let other = world.node(holder);
                if other.records & taken == 0 {
                    continue;
                }
                is_finished &= has || node.knows_done;
                let mut next = *world;
                if other.is_up && !has && !node.knows_done {
                    *next.node_mut(id) = Node { records: node.records | current, is_complete: false, ..node };
                    self.add(("gets it from", id, holder), next);
                } else if other.is_up && may_release {
                    next.node_mut(holder).records &= !taken;
                    self.add(("releases the copy of", id, holder), next);
                }
            }
            let finish = Proposal::Finish { primary, epoch: takeover.epoch };
            if has_quorum
                && is_finished
                && let Some(state) = self.states.apply(world.state, finish)
            {
                self.add(("has finished the takeover from", id, primary), World { state, ..*world });
            }
        }
    }

    /// What a primary proposes about its own copies, and what an administrator or a failing disk makes it propose.
    fn proposals(&mut self, world: &World, facts: &Facts, id: u64) {
        let (node, own) = (world.node(id), facts.of(id));
        let spool = usize::from(node.has_new_disk);
        if own.copied_spool.is_some_and(|copied| copied != spool) {
            if let Some(successor) = self.states.successor(world.state, id, world.up()) {
                self.take(world, facts, (id, successor, TakeoverReason::NewSpool));
            }
            return;
        }
        let is_lost = own.shadow.is_none_or(|shadow| !world.node(shadow).is_up);
        // A shadow that works is replaced by a node that suits better.
        let may_move = is_lost || node.is_complete && !own.has_former;
        let is_next = |other: &u64| *other != id && Some(*other) != own.shadow && world.node(*other).is_up;
        for shadow in (1..=NODES).filter(|other| may_move && is_next(other)) {
            let set = Proposal::SetShadow { primary: id, shadow, spool };
            if let Some(state) = self.states.apply(world.state, set) {
                let mut next = World { state, ..*world };
                next.node_mut(id).is_complete = false;
                self.add(("has the new shadow", id, shadow), next);
            }
        }
        if node.is_complete
            && own.has_former
            && let Some(state) = self.states.apply(world.state, Proposal::Complete { primary: id })
        {
            self.add(("needs no former shadow", id, 0), World { state, ..*world });
        }
        if world.crashes_left == 0 {
            return;
        }
        let mut next = World { crashes_left: world.crashes_left - 1, ..*world };
        if let Some(shadow) =
            own.shadow.filter(|shadow| world.node(*shadow).is_up && node.is_complete && !own.has_former)
        {
            self.take(&next, facts, (id, shadow, TakeoverReason::HandOver));
        } else if let Some(successor) = self.states.successor(world.state, id, world.up()) {
            self.take(&next, facts, (id, successor, TakeoverReason::DiskFailed));
        }
        next.node_mut(id).is_up = false;
        self.fail(("stops", id, 0), next);
    }

    fn take(&mut self, world: &World, facts: &Facts, (primary, successor, reason): (u64, u64, TakeoverReason)) {
        let Some(state) = self.states.apply(world.state, Proposal::Take { primary, successor, reason }) else { return };
        let lost = world.node(primary);
        let shadow = facts.of(primary).shadow;
        let was_told = shadow == Some(successor) && lost.is_complete;
        // The shadow may have the only record of the end. While it is down, a former shadow takes over without it.
        let is_end_away = shadow.map(|shadow| world.node(shadow)).is_some_and(|node| node.knows_done && !node.is_up);
        let is_unknown = (lost.knows_done || is_end_away) && !world.node(successor).knows_done;
        let mut next = World { state, may_repeat: world.may_repeat || is_unknown && !was_told, ..*world };
        next.node_mut(primary).is_complete = false;
        // What it knows as done, its own shadow must know, too.
        next.node_mut(successor).is_complete &= self.has(Flaw::TrustsOldCompleteness);
        let is_failure = matches!(reason, TakeoverReason::HandOver | TakeoverReason::DiskFailed);
        let step = ("takes over from", successor, primary);
        self.found.push(Next { step, world: next, is_failure, is_double: false });
    }
}

/// What is wrong, and the shortest history that leads there.
#[derive(Debug)]
struct Finding {
    what: &'static str,
    #[expect(dead_code, reason = "printed with the finding")]
    history: Vec<Step>,
}

/// Node 1 has accepted the message and its shadow, node 2, has a copy.
fn begin(crashes_left: u8, disks_left: u8, flaw: Option<Flaw>) -> (Search, World) {
    let mut state = cluster(NODES);
    assignment(&mut state, 1, Some(2), &[], vec![]);
    let search = Search { states: States::new(state, flaw), found: Vec::new() };
    let up = Node { is_up: true, ..Node::default() };
    let accepted = Node { records: record(1, 1), ..up };
    let copied = if flaw == Some(Flaw::AnswersBeforeCopy) { up } else { accepted };
    let first = World {
        state: 0,
        nodes: [accepted, copied, up],
        is_delivered: false,
        may_repeat: false,
        crashes_left,
        disks_left,
    };
    (search, first)
}

/// Returns the number of situations.
fn search(crashes_left: u8, disks_left: u8, flaw: Option<Flaw>) -> Result<usize, Finding> {
    let (mut search, first) = begin(crashes_left, disks_left, flaw);
    let mut ids: HashMap<u128, u32, BuildHasherDefault<KeyHasher>> = HashMap::default();
    ids.insert(first.key(), 0);
    let mut worlds = vec![first];
    let mut reached_by: Vec<(u32, Step)> = vec![(0, ("begins", 0, 0))];
    // Steps that will happen if nothing else fails.
    let mut steps: Vec<(u32, u32)> = Vec::new();
    let history = |reached_by: &[(u32, Step)], mut at: u32| {
        let mut history = Vec::new();
        while at != 0 {
            let (from, step) = reached_by[at as usize];
            history.insert(0, step);
            at = from;
        }
        history
    };
    let mut at = 0;
    while let Some(world) = worlds.get(at).copied() {
        let from = u32::try_from(at).expect("few situations");
        at += 1;
        if world.is_delivered && world.may_repeat {
            continue;
        }
        search.steps(&world);
        for next in search.found.drain(..) {
            if next.is_double {
                let mut history = history(&reached_by, from);
                history.push(next.step);
                return Err(Finding { what: "delivered twice", history });
            }
            // Found early, so that a broken rule takes little time.
            if !next.world.is_delivered && next.world.nodes.iter().all(|node| node.records == 0) {
                let mut history = history(&reached_by, from);
                history.push(next.step);
                return Err(Finding { what: "lost", history });
            }
            let id = *ids.entry(next.world.key()).or_insert_with(|| {
                worlds.push(next.world);
                reached_by.push((from, next.step));
                u32::try_from(worlds.len() - 1).expect("few situations")
            });
            if !next.is_failure {
                steps.push((from, id));
            }
        }
    }

    // From each situation, the message must still be deliverable without further failures.
    let mut is_safe: Vec<bool> = worlds.iter().map(|world| world.is_delivered).collect();
    loop {
        let mut has_changed = false;
        for (from, to) in steps.iter().rev() {
            if is_safe[*to as usize] && !is_safe[*from as usize] {
                is_safe[*from as usize] = true;
                has_changed = true;
            }
        }
        if !has_changed {
            break;
        }
    }
    match is_safe.iter().position(|is_safe| !is_safe) {
        Some(lost) => Err(Finding { what: "lost", history: history(&reached_by, lost as u32) }),
        None => Ok(worlds.len()),
    }
}

/// Searches with a broken rule, and checks what is found.
fn find(flaw: Flaw, expected: &str, (crashes, disks): (u8, u8)) {
    match search(crashes, disks, Some(flaw)) {
        Err(finding) => assert_eq!(finding.what, expected, "{flaw:?}: {finding:#?}"),
        Ok(situations) => panic!("{flaw:?} is not found in {situations} situations"),
    }
}

#[test]
#[ignore = "extended: searches for half a minute"]
fn no_short_history_loses_or_doubles_a_message() {
    let situations = search(1, 1, None).unwrap_or_else(|finding| panic!("{finding:#?}"));
    assert!(situations > 10_000, "{situations} are too few: the model does not do what it should");
}

#[test]
fn broken_rules_are_found() {
    find(Flaw::DeliversOldEpochs, "delivered twice", (1, 0));
    find(Flaw::AnswersBeforeCopy, "lost", (1, 1));
    find(Flaw::DropsUnlisted, "lost", (1, 1));
    find(Flaw::DeletesAfterGiving, "lost", (2, 1));
}

#[test]
fn a_former_shadow_repeats_what_only_the_shadow_knew() {
    let (mut search, mut world) = begin(2, 1, None);
    for step in [
        ("has a complete shadow", 1, 2),
        ("has the new shadow", 1, 3),
        ("delivers", 1, 0),
        ("has a complete shadow", 1, 3),
        ("stops", 1, 0),
        ("loses its disk", 1, 0),
        ("starts", 1, 0),
        ("stops", 3, 0),
        ("takes over from", 2, 1),
        ("takes its copy over from", 2, 1),
        ("delivers", 2, 0),
    ] {
        search.steps(&world);
        let next = search.found.drain(..).find(|next| next.step == step).unwrap_or_else(|| panic!("no {step:?}"));
        assert!(!next.is_double, "this duplicate is documented");
        assert_eq!(next.world.may_repeat, step.1 == 2, "only the takeover allows it: {step:?}");
        world = next.world;
    }
}

#[test]
#[ignore = "by hand: takes minutes; run it after each change of these rules"]
fn no_longer_history_loses_or_doubles_a_message() {
    // With one failure more, the situations do not fit into memory.
    let situations = search(2, 1, None).unwrap_or_else(|finding| panic!("{finding:#?}"));
    println!("{situations} situations");
}

#[test]
#[ignore = "by hand: takes minutes; run it after each change of these rules"]
fn rules_that_are_broken_late_are_found() {
    find(Flaw::ForgetsDone, "delivered twice", (2, 0));
    find(Flaw::CompletesWithoutDone, "delivered twice", (2, 0));
    find(Flaw::FinishesBeforeCopied, "lost", (2, 1));
    find(Flaw::ForgetsLostSuccessors, "lost", (2, 1));
    find(Flaw::DropsFormerShadows, "lost", (2, 1));
    find(Flaw::RepairKeepsSpool, "lost", (2, 1));
    find(Flaw::StopsWithoutShadow, "lost", (2, 1));
    find(Flaw::TakesOverWithNewDisk, "delivered twice", (2, 1));
    find(Flaw::TrustsOldCompleteness, "delivered twice", (3, 0));
    find(Flaw::AdoptsOutdatedCopies, "delivered twice", (3, 0));
}
