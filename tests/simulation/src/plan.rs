//! What a seed decides before the run: the cluster, its mail and its faults.

use std::fmt;

use posthouse_simulated_machine::random::Random;
use xxhash_rust::xxh3::xxh3_64;

use crate::Arguments;
use crate::checks::claims::Scope;
use crate::faults::kinds::{Class, Kind};
use crate::faults::stories::{self, Story};
use crate::faults::{Aim, FOR_GOOD, Fault, Target};
use crate::outside::Connector;

/// How long a story is told alone, at least.
pub(crate) const STORY_MS: u64 = 60_000;
/// Inside the model each restore stops all other faults for a while.
const RESTORES_MAX: usize = 3;

/// Faults that may last through the calm.
const LASTING: [Kind; 6] =
    [Kind::Crash, Kind::PowerCut, Kind::Isolate, Kind::DiskFails, Kind::DiskDies, Kind::DiskHangs];

pub(crate) struct Plan {
    /// What the random numbers begin with.
    pub(crate) seed: u64,
    pub(crate) scope: Scope,
    pub(crate) story: Option<&'static str>,
    pub(crate) nodes: usize,
    pub(crate) snapshot_count: u64,
    pub(crate) retry_secs: u64,
    /// The connectors that devices use.
    pub(crate) connectors: &'static [Connector],
    /// Whether devices send only in the first quarter of each minute, so that faults meet an idle cluster.
    pub(crate) goes_idle: bool,
    /// Whether chance has added no fault to the story.
    pub(crate) is_story_alone: bool,
    /// Whether failed messages are kept. Otherwise their NDRs stand for them.
    pub(crate) keeps_failed: bool,
    /// Whether the nodes have `[join]`, and form their cluster by themselves.
    pub(crate) has_secret: bool,
    /// Whether the check *narrow* applies.
    pub(crate) keeps_records: bool,
    /// The faults of the story. Each waits from the start of the run.
    pub(crate) opening: Vec<Fault>,
    /// The faults after the story. Each waits until there is room for it, and then for its pause.
    pub(crate) chain: Vec<Fault>,
}

/// The story of a run, and whether chance adds faults.
#[derive(Clone, Copy)]
enum Run {
    Alone(&'static Story),
    /// Inside the model, and with this story at its beginning.
    Long(Option<&'static Story>),
    Hostile(Option<&'static Story>),
}

impl Run {
    /// Three of four seeds stay inside the model.
    fn of(arguments: &Arguments) -> Self {
        if let Some(story) = stories::all().find(|story| arguments.story.as_deref() == Some(story.name)) {
            return Self::Alone(story);
        }
        let turn = usize::try_from(arguments.seed / 4).unwrap_or(0);
        let inside = &stories::INSIDE[turn % stories::INSIDE.len()];
        let outside = &stories::OUTSIDE[turn / 3 % stories::OUTSIDE.len()];
        match (arguments.seed % 4, turn % 3) {
            _ if arguments.no_stories => Self::Long(None),
            (0, _) => Self::Alone(inside),
            (1, _) => Self::Long(Some(inside)),
            (2, _) => Self::Long(None),
            (_, 0) => Self::Alone(outside),
            (_, 1) => Self::Hostile(Some(outside)),
            _ => Self::Hostile(None),
        }
    }
}

impl Plan {
    pub(crate) fn new(arguments: &Arguments) -> Self {
        use Connector::{Off, Prefer, Require};
        let run = Run::of(arguments);
        let (story, scope) = match run {
            Run::Alone(story) => (Some(story), story.scope),
            Run::Long(story) => (story, Scope::Model),
            Run::Hostile(story) => (story, Scope::Hostile),
        };
        let alone = story.filter(|_| matches!(run, Run::Alone(_)));
        // By its name, so that a new story changes no other story.
        let seed = arguments.seed ^ story.map_or(0, |story| xxh3_64(story.name.as_bytes()));
        let mut random = Random::new(seed);
        let nodes = random.pick(story.map_or(&[1, 2, 3, 3, 3, 3, 3, 4, 5], |story| story.nodes));
        let has_secret = story.is_some_and(|story| story.has_secret) || alone.is_none() && random.one_in(2);
        let drops_failed = story.map_or_else(|| random.one_in(5), |story| story.drops_failed);
        let keeps_failed = !drops_failed;
        let mut opening = story.map(|story| steps(story, &mut random, nodes)).unwrap_or_default();
        let mut chain = Vec::new();
        if alone.is_none() {
            let fits =
                |kind: &Kind| kind.fits(nodes, keeps_failed) && (scope == Scope::Hostile || kind.fits_model(nodes));
            let mut possible: Vec<Kind> = arguments.faults.iter().copied().filter(fits).collect();
            if possible.is_empty() {
                possible.extend(Kind::ALL.iter().copied().filter(fits));
            }
            // A few kinds meet each other more often than all would.
            let kinds: Vec<Kind> = (0..random.within(4..=12)).map(|_| random.pick(&possible)).collect();
            opening.iter_mut().for_each(|fault| fault.lasts_ms = fault.lasts_ms.min(STORY_MS));
            for _ in 0..story.map_or(0, |_| random.pick(&[0, 1, 1, 2, 3])) {
                let fault = random_fault(&mut random, &kinds, nodes);
                opening.push(Fault { wait_ms: random.within(3_000..=STORY_MS - 15_000), ..fault });
            }
            chain.extend((0..random.pick(&[60, 200, 300, 400])).map(|_| random_fault(&mut random, &kinds, nodes)));
            limit(&mut chain, 1, |kind| kind == Kind::SmallBound);
            if scope == Scope::Model {
                limit(&mut chain, RESTORES_MAX, |kind| kind.class() == Class::OldData);
            }
            if nodes >= 3 && random.one_in(2) {
                chain.push(Fault { lasts_ms: FOR_GOOD, ..random_fault(&mut random, &LASTING, nodes) });
            }
        }
        opening.sort_by_key(|fault| fault.wait_ms);
        let mixes: [&[Connector]; 5] =
            [&[Prefer], &[Require], &[Prefer, Require], &[Prefer, Off], &[Prefer, Require, Off]];
        Self {
            seed,
            scope,
            story: story.map(|story| story.name),
            nodes,
            snapshot_count: random.pick(&[10, 5_000]),
            retry_secs: random.pick(&[10, 20, 30]),
            connectors: story.and_then(|story| story.connectors).unwrap_or_else(|| random.pick(&mixes)),
            goes_idle: random.one_in(5) || story.is_some_and(|story| story.goes_idle),
            is_story_alone: alone.is_some(),
            keeps_records: alone.is_some_and(|story| story.keeps_records),
            has_secret,
            keeps_failed,
            opening,
            chain,
        }
    }

    /// Whether each fault must fit into the budget of the model. A story that is told alone knows its faults.
    pub(crate) fn has_budget(&self) -> bool {
        self.scope == Scope::Model && !self.is_story_alone
    }

    /// How many faults of a kind it has.
    pub(crate) fn count(&self, kind: Kind) -> usize {
        self.opening.iter().chain(&self.chain).filter(|fault| fault.kind == kind).count()
    }
}

/// Leaves at most so many faults of some kinds, spread over the chain.
fn limit(chain: &mut Vec<Fault>, faults_max: usize, is_meant: impl Fn(Kind) -> bool) {
    let every = chain.iter().filter(|fault| is_meant(fault.kind)).count().div_ceil(faults_max).max(1);
    let mut keeps = (0..every).cycle().map(|place| place == 0);
    chain.retain(|fault| !is_meant(fault.kind) || keeps.next() == Some(true));
}

fn steps(story: &Story, random: &mut Random, nodes: usize) -> Vec<Fault> {
    let (hero, began_ms) = (random.below(nodes), random.within(8_000..=16_000));
    let fault = |&(at_secs, kind, target, lasts_secs): &(u64, Kind, Target, u64)| {
        let (wait_ms, lasts_ms) = (began_ms + at_secs * 1000 + random.within(0..=900), lasts_secs.saturating_mul(1000));
        Fault { wait_ms, kind, hero, target, lasts_ms, aim: None, salt: random.number() }
    };
    story.steps.iter().map(fault).collect()
}

fn random_fault(random: &mut Random, kinds: &[Kind], nodes: usize) -> Fault {
    let longest_ms = random.pick(&[500, 2_000, 8_000, 8_000, 12_000, 25_000]);
    let longest_pause_ms = random.pick(&[50, 200, 200, 500, 500, 2_000]);
    Fault {
        wait_ms: random.within(0..=longest_pause_ms),
        kind: random.pick(kinds),
        hero: random.below(nodes),
        target: Target::Running,
        lasts_ms: random.within(50..=longest_ms),
        aim: random.one_in(2).then(|| random.pick(&Aim::ALL)),
        salt: random.number(),
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { scope, nodes, connectors, retry_secs, .. } = self;
        let story = self.story.unwrap_or("none");
        let failed = if self.keeps_failed { "kept" } else { "not kept" };
        write!(f, "{scope:?}: {nodes} nodes, connectors {connectors:?}, retries after {retry_secs} s, ")?;
        f.write_str(if self.has_secret { "[join], " } else { "" })?;
        write!(f, "failed messages are {failed}, story: {story}")
    }
}
