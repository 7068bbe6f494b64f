//! Runs real members on simulated disks, links and clocks, and checks the promises of `docs/durability.md`.
//! `docs/internals/simulation.md` explains it; `run.sh` builds and starts it.
#![forbid(unsafe_code)]

mod calm;
mod checks;
mod crypto;
mod faults;
mod host;
mod hostile;
mod journal;
mod outside;
mod plan;
mod run;
mod seeds;
mod world;

use std::ops::RangeInclusive;
use std::process::ExitCode;

use clap::Parser;
use clap::builder::{PossibleValuesParser, TypedValueParser};

use crate::faults::kinds::Kind;
use crate::faults::stories;

/// Set in the process of one seed. `determinism.c` reads it.
const SEED_VARIABLE: &str = "POSTHOUSE_SIMULATION_SEED";

/// Simulates clusters of Posthouse under faults. The same seed gives the same run.
#[derive(Clone, Parser)]
#[command(name = "tests/simulation/run.sh")]
struct Arguments {
    /// The first seed
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// How many seeds to run
    #[arg(long, default_value_t = 1)]
    count: u64,
    /// Begin no seed after so many minutes
    #[arg(long)]
    minutes: Option<u64>,
    /// Seeds at a time [default: the number of processors]
    #[arg(long)]
    jobs: Option<usize>,
    /// Go on after a failure, and report each in one line
    #[arg(long)]
    keep_going: bool,
    /// Leave out these faults of the seed's plan, by their numbers, such as 3,7-20
    #[arg(long, value_delimiter = ',', value_name = "NUMBERS", value_parser = numbers)]
    without: Vec<RangeInclusive<usize>>,
    /// Tell each story alone, once for each seed
    #[arg(long, group = "kind")]
    stories: bool,
    /// Tell this story alone
    #[arg(long, group = "kind", value_name = "NAME", value_parser = story_names(), hide_possible_values = true)]
    story: Option<String>,
    /// Run only long runs inside the fault model, without a story
    #[arg(long, group = "kind")]
    no_stories: bool,
    /// Draw the faults of long runs from these kinds, such as Crash,Destroy, if one of them fits the run
    #[arg(long, value_delimiter = ',', value_name = "KINDS", value_parser = kinds(), hide_possible_values = true)]
    faults: Vec<Kind>,
    /// Print the faults and the logs of all nodes; twice: also each write to a disk or socket; three times: debug logs
    #[arg(long, short, action = clap::ArgAction::Count)]
    verbose: u8,
}

fn story_names() -> PossibleValuesParser {
    PossibleValuesParser::new(stories::all().map(|story| story.name))
}

fn kinds() -> impl TypedValueParser<Value = Kind> {
    let names = PossibleValuesParser::new(Kind::ALL.iter().map(|kind| kind.name()));
    names.try_map(|name| Kind::ALL.iter().copied().find(|kind| kind.name() == name).ok_or("no such kind"))
}

fn numbers(text: &str) -> Result<RangeInclusive<usize>, std::num::ParseIntError> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    Ok(first.parse()?..=last.parse()?)
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    match std::env::var_os(SEED_VARIABLE) {
        Some(_) => run::one_seed(&arguments),
        None => seeds::run(&arguments),
    }
}
