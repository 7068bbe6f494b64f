//! What a seed decides before the run: the cluster, its mail and its faults.

use std::fmt;

use posthouse_simulated_machine::random::Random;

use crate::faults::stories::{STORIES, Story};
use crate::faults::{Aim, FOR_GOOD, Fault, Kind, Target};
use crate::outside::Connector;

/// How long a story is told alone, at least.
pub(crate) const STORY_MS: u64 = 60_000;
/// How often the first seeds tell each story. Its outcome depends on the times and messages of the seed.
const STORY_ROUNDS: usize = 4;

/// Faults that may last through the calm.
const LASTING: [Kind; 6] =
    [Kind::Crash, Kind::PowerCut, Kind::Isolate, Kind::DiskFails, Kind::DiskDies, Kind::DiskHangs];

pub(crate) struct Plan {
    pub(crate) seed: u64,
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
    /// Whether failed messages are kept. Otherwise their reports stand for them.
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

impl Plan {
    /// The first seeds tell each story alone, several times. Of four later seeds, one tells a story alone, because some
    /// checks need that, and one begins with a story.
    pub(crate) fn new(seed: u64, has_stories: bool) -> Self {
        use Connector::{Off, Prefer, Require};
        let (mut random, index) = (Random::new(seed), usize::try_from(seed).unwrap_or(0));
        let is_early = index < STORY_ROUNDS * STORIES.len();
        let told = has_stories.then(|| &STORIES[if is_early { index } else { index / 4 } % STORIES.len()]);
        let alone = told.filter(|_| is_early || index % 4 == 0);
        let story = told.filter(|_| is_early || index % 2 == 0);
        let nodes = random.pick(story.map_or(&[1, 2, 3, 3, 3, 3, 3, 4, 5], |story| story.nodes));
        let has_secret = story.is_some_and(|story| story.has_secret) || alone.is_none() && random.one_in(2);
        let keeps_failed = story.is_some_and(|story| story.keeps_failed) || alone.is_none() && random.one_in(2);
        let mut opening = story.map(|story| steps(story, &mut random, nodes)).unwrap_or_default();
        let mut chain = Vec::new();
        if alone.is_none() {
            // A few kinds meet each other more often than all would.
            let possible: Vec<Kind> = Kind::ALL.iter().copied().filter(|kind| kind.fits(nodes, keeps_failed)).collect();
            let kinds: Vec<Kind> = (0..random.within(4..=12)).map(|_| random.pick(&possible)).collect();
            opening.iter_mut().for_each(|fault| fault.lasts_ms = fault.lasts_ms.min(STORY_MS));
            for _ in 0..story.map_or(0, |_| random.pick(&[0, 1, 1, 2, 3])) {
                let fault = random_fault(&mut random, &kinds, nodes);
                opening.push(Fault { wait_ms: random.within(3_000..=STORY_MS - 15_000), ..fault });
            }
            chain.extend((0..random.pick(&[60, 200, 300, 400])).map(|_| random_fault(&mut random, &kinds, nodes)));
            let mut bounds = 0..1;
            chain.retain(|fault| fault.kind != Kind::SmallBound || bounds.next().is_some());
            if nodes >= 3 && random.one_in(2) {
                chain.push(Fault { lasts_ms: FOR_GOOD, ..random_fault(&mut random, &LASTING, nodes) });
            }
        }
        opening.sort_by_key(|fault| fault.wait_ms);
        let mixes: [&[Connector]; 5] =
            [&[Prefer], &[Require], &[Prefer, Require], &[Prefer, Off], &[Prefer, Require, Off]];
        Self {
            seed,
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

    /// How many faults of a kind it has.
    pub(crate) fn count(&self, kind: Kind) -> usize {
        self.opening.iter().chain(&self.chain).filter(|fault| fault.kind == kind).count()
    }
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
        let Self { seed, nodes, connectors, retry_secs, .. } = self;
        let story = self.story.unwrap_or("none");
        let failed = if self.keeps_failed { "kept" } else { "reported" };
        write!(f, "seed {seed}: {nodes} nodes, connectors {connectors:?}, retries after {retry_secs} s, ")?;
        f.write_str(if self.has_secret { "[join], " } else { "" })?;
        write!(f, "failed messages are {failed}, story: {story}")
    }
}
