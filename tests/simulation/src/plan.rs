//! What a seed decides before the run: the cluster, its mail and its faults.

use std::fmt;

use posthouse_simulated_machine::random::Random;

use crate::faults::stories::STORIES;
use crate::faults::{Aim, FOR_GOOD, Fault, Kind, Target};
use crate::outside::Connector;

/// How long mail comes and faults begin.
pub(crate) const FAULTS_MS: u64 = 60_000;

/// Faults that may last through the calm.
const LASTING: [Kind; 6] =
    [Kind::Crash, Kind::PowerCut, Kind::Isolate, Kind::DiskFails, Kind::DiskDies, Kind::DiskHangs];

/// The faults of runs with `[join]`. Most procedures count on nodes that wait for the administrator.
const WITH_SECRET: [Kind; 10] = [
    Kind::Crash,
    Kind::Stop,
    Kind::PowerCut,
    Kind::PowerCutOfAll,
    Kind::Pause,
    Kind::Destroy,
    Kind::Cut,
    Kind::Isolate,
    Kind::SlowLink,
    Kind::RemoveByForce,
];

pub(crate) struct Plan {
    pub(crate) seed: u64,
    pub(crate) story: Option<&'static str>,
    pub(crate) nodes: usize,
    pub(crate) heartbeat_ms: u64,
    pub(crate) snapshot_count: u64,
    pub(crate) retry_secs: u64,
    /// The connectors that devices use.
    pub(crate) connectors: &'static [Connector],
    /// Whether devices stop after the first quarter, so that faults meet an idle cluster.
    pub(crate) goes_idle: bool,
    /// Whether chance has added no fault to the story.
    pub(crate) is_story_alone: bool,
    /// Whether failed messages are kept. Otherwise their reports stand for them.
    pub(crate) keeps_failed: bool,
    /// Whether the nodes have `[join]`, and form their cluster by themselves.
    pub(crate) has_secret: bool,
    pub(crate) faults: Vec<Fault>,
}

impl Plan {
    /// Even seeds begin with a story, each in turn.
    pub(crate) fn new(seed: u64) -> Self {
        use Connector::{Off, Prefer, Require};
        let mut random = Random::new(seed);
        let story = seed.is_multiple_of(2).then(|| &STORIES[usize::try_from(seed / 2).unwrap_or(0) % STORIES.len()]);
        let nodes = random.pick(story.map_or(&[1, 2, 3, 3, 3, 3, 3, 4, 5], |story| story.nodes));
        let mut faults = Vec::new();
        let (hero, began_ms) = (random.below(nodes), random.within(8_000..=16_000));
        for &(at_secs, kind, target, lasts_secs) in story.iter().flat_map(|story| story.steps) {
            let at_ms = began_ms + at_secs * 1000 + random.within(0..=900);
            let lasts_ms = lasts_secs.saturating_mul(1000);
            faults.push(Fault { at_ms, kind, hero, target, lasts_ms, aim: None, salt: random.number() });
        }
        // A few kinds, because all at once would keep the cluster down.
        let has_secret = story.map_or(seed % 16 == 7, |story| story.has_secret);
        let possible = if has_secret { &WITH_SECRET } else { Kind::ALL };
        let kinds: Vec<Kind> = (0..random.within(2..=4)).map(|_| random.pick(possible)).collect();
        // Each story is first told alone.
        let is_first = seed / 2 < STORIES.len() as u64;
        let further = match story {
            Some(_) => random.pick(&[0, 1, 1, 2, 3]) * u64::from(!is_first),
            None => random.within(3..=9),
        };
        for _ in 0..further {
            let kind = random.pick(&kinds);
            faults.push(random_fault(&mut random, kind, nodes));
        }
        let is_alone = story.is_some() && further == 0;
        if nodes >= 3 && !is_alone && faults.iter().all(|fault| fault.lasts_ms != FOR_GOOD) && random.one_in(2) {
            let kind = random.pick(&LASTING);
            let fault = random_fault(&mut random, kind, nodes);
            faults.push(Fault { at_ms: random.within(40_000..=FAULTS_MS), lasts_ms: FOR_GOOD, ..fault });
        }
        faults.sort_by_key(|fault| fault.at_ms);
        let mixes: [&[Connector]; 5] =
            [&[Prefer], &[Require], &[Prefer, Require], &[Prefer, Off], &[Prefer, Require, Off]];
        Self {
            seed,
            story: story.map(|story| story.name),
            nodes,
            heartbeat_ms: random.pick(&[50, 150, 150, 150, 150, 150]),
            snapshot_count: random.pick(&[10, 5_000]),
            retry_secs: random.pick(&[10, 20, 30]),
            connectors: story.and_then(|story| story.connectors).unwrap_or_else(|| random.pick(&mixes)),
            goes_idle: random.one_in(5) || story.is_some_and(|story| story.goes_idle),
            is_story_alone: is_alone,
            has_secret,
            keeps_failed: story.is_some_and(|story| story.keeps_failed) || !(is_first && is_alone) && random.one_in(2),
            faults,
        }
    }
}

fn random_fault(random: &mut Random, kind: Kind, nodes: usize) -> Fault {
    let longest_ms = random.pick(&[1_000, 6_000, 15_000, 30_000]);
    Fault {
        at_ms: random.within(3_000..=FAULTS_MS - 5_000),
        kind,
        hero: random.below(nodes),
        target: Target::Hero,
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
