//! Runs many seeds, each in a process of its own, and sums up what they did.

use std::collections::BTreeMap;
use std::io::{self, Read, Seek};
use std::process::{Command, ExitCode};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use posthouse_simulated_machine::lock;

use crate::faults::{STRUCK, stories};
use crate::outside::administrator::{SAMPLES, SAMPLES_WITH_QUORUM};
use crate::plan::Plan;
use crate::run::Summary;
use crate::{Arguments, SEED_VARIABLE};

/// One seed in so many runs twice, to show that it repeats.
const TWICE_EVERY: u64 = 31;
/// Runs that are spent on leaving out faults of a seed that fails.
const SHRINK_RUNS_MAX: usize = 150;
/// Real time after which a seed counts as hanging. Waiting for a processor does not count.
const SEED_TIME_MAX: Duration = Duration::from_secs(300);

const MALLOC: &str =
    "glibc.malloc.tcache_count=1000:glibc.malloc.top_pad=16777216:glibc.malloc.mmap_threshold=16777216";

/// What the process of one seed printed, and its last line.
struct Outcome {
    text: String,
    summary: Summary,
}

pub(crate) fn run(arguments: &Arguments) -> ExitCode {
    let (began, next, stops) = (Instant::now(), AtomicU64::new(0), AtomicBool::new(false));
    // A script that runs this program with `exec` leaves it the time of the build.
    let before_ms = processor_ms().unwrap_or(0);
    let totals = Mutex::new(BTreeMap::<String, u64>::new());
    let work = || {
        loop {
            let number = next.fetch_add(1, Ordering::Relaxed);
            let is_late = arguments.minutes.is_some_and(|minutes| began.elapsed().as_secs() >= minutes * 60);
            let Some(arguments) = nth_run(arguments, number) else { return };
            if is_late || stops.load(Ordering::Relaxed) {
                return;
            }
            let Outcome { text, summary } = run_and_repeat(&arguments, number % TWICE_EVERY == 1);
            for (name, count) in summary.counts.into_iter().chain([("seeds".to_owned(), 1)]) {
                *lock(&totals).entry(name).or_default() += count;
            }
            let Some(failure) = summary.failure else {
                print!("{text}");
                continue;
            };
            *lock(&totals).entry("seeds that failed".to_owned()).or_default() += 1;
            println!("FAILED {failure}\n       {}", command(&arguments));
            if !arguments.keep_going && !stops.swap(true, Ordering::Relaxed) {
                report(arguments, text, &failure);
            }
        }
    };
    let jobs = arguments.jobs.unwrap_or_else(|| std::thread::available_parallelism().map_or(1, usize::from));
    std::thread::scope(|scope| (0..jobs).for_each(|_| drop(scope.spawn(work))));
    let totals = lock(&totals);
    totals.iter().for_each(|(name, count)| println!("{count:>9}  {name}"));
    println!("{:>9}  real seconds, {jobs} seeds at a time", began.elapsed().as_secs());
    let used_ms = processor_ms().unwrap_or(0).saturating_sub(before_ms);
    let total = |name| totals.get(name).copied().unwrap_or(0);
    println!("{:>9}  processor seconds", used_ms / 1000);
    println!(
        "{:>9}  % of the time of the faults with a quorum",
        total(SAMPLES_WITH_QUORUM) * 100 / total(SAMPLES).max(1)
    );
    println!("{:>9}  faults per core-minute", total(STRUCK) * 60_000 / used_ms.max(1));
    ExitCode::from(u8::from(totals.contains_key("seeds that failed")))
}

/// The arguments of the run with this number, counted from 0. `None` after the last run.
fn nth_run(arguments: &Arguments, number: u64) -> Option<Arguments> {
    let runs_of_a_seed = if arguments.stories { stories::all().count() as u64 } else { 1 };
    let further_seeds = Some(number / runs_of_a_seed).filter(|seeds| *seeds < arguments.count)?;
    let mut run = Arguments { seed: arguments.seed.checked_add(further_seeds)?, ..arguments.clone() };
    if arguments.stories {
        let story = stories::all().nth(usize::try_from(number % runs_of_a_seed).ok()?)?;
        run.story = Some(story.name.to_owned());
    }
    Some(run)
}

/// The processor time of the children of this process that have ended.
fn processor_ms() -> Option<u64> {
    let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
    let times = stat.rsplit_once(") ")?.1.split(' ').skip(13).take(2);
    // Linux counts them in hundredths.
    Some(times.filter_map(|ticks| ticks.parse::<u64>().ok()).sum::<u64>() * 10)
}

/// How long other processes have kept this process from running. The gate runs seeds at the lowest priority.
fn waited_for_processor(pid: u32) -> Option<Duration> {
    let times = std::fs::read_to_string(format!("/proc/{pid}/schedstat")).ok()?;
    times.split(' ').nth(1)?.parse().ok().map(Duration::from_nanos)
}

fn run_and_repeat(arguments: &Arguments, repeats: bool) -> Outcome {
    let mut outcome = run_process(arguments);
    let is_checked = repeats && outcome.summary.failure.is_none();
    if is_checked && run_process(arguments).summary.digest != outcome.summary.digest {
        let traced = Arguments { verbose: 2, ..arguments.clone() };
        let [first, second] = [(); 2].map(|()| run_process(&traced).text);
        let different = first.lines().zip(second.lines()).find(|(first, second)| first != second);
        outcome.summary.failure = Some(format!("repeats: two runs differ, first in {different:?}"));
    }
    outcome.summary.counts.insert("seeds run twice".to_owned(), u64::from(is_checked));
    outcome
}

/// Prints a failure with as few faults as still fail the same check. Leaves out halves first, and single faults last.
fn report(mut arguments: Arguments, mut text: String, failure: &str) {
    let check = |failure: &str| failure.split(':').next().map(str::to_owned);
    let plan = Plan::new(&arguments);
    let all = plan.opening.len() + plan.chain.len();
    let mut runs = if arguments.without.is_empty() && arguments.verbose == 0 { 0..SHRINK_RUNS_MAX } else { 0..0 };
    let (mut kept, mut size): (Vec<usize>, _) = ((0..all).collect(), all.next_power_of_two());
    while size > 0 {
        for part in kept.clone().chunks(size).rev().take_while(|_| runs.next().is_some()) {
            let fewer: Vec<usize> = kept.iter().copied().filter(|number| !part.contains(number)).collect();
            let left_out: Vec<usize> = (0..all).filter(|number| !fewer.contains(number)).collect();
            let ranges = left_out.chunk_by(|one, next| one + 1 == *next);
            let without = ranges.map(|range| range[0]..=range[range.len() - 1]).collect();
            let tried = Arguments { without, ..arguments.clone() };
            let outcome = run_process(&tried);
            if outcome.summary.failure.is_some_and(|other| check(&other) == check(failure)) {
                (arguments, kept, text) = (tried, fewer, outcome.text);
            }
        }
        size /= 2;
    }
    println!("{text}\nTo repeat it with all logs: {} -v\n", command(&arguments));
}

/// The command for one run. No name of a story has a double quote.
fn command(arguments: &Arguments) -> String {
    let quoted = |word: String| if word.contains(' ') { format!("\"{word}\"") } else { word };
    let words: Vec<String> = words(arguments).into_iter().map(quoted).collect();
    format!("tests/simulation/run.sh {}", words.join(" "))
}

fn words(arguments: &Arguments) -> Vec<String> {
    let ranges: Vec<String> =
        arguments.without.iter().map(|range| format!("{}-{}", range.start(), range.end())).collect();
    let without = (!ranges.is_empty()).then(|| format!("--without={}", ranges.join(",")));
    let no_stories = arguments.no_stories.then(|| "--no-stories".to_owned());
    let story = arguments.story.as_ref().map(|name| format!("--story={name}"));
    let kinds: Vec<&str> = arguments.faults.iter().map(|kind| kind.name()).collect();
    let faults = (!kinds.is_empty()).then(|| format!("--faults={}", kinds.join(",")));
    let seed = Some(format!("--seed={}", arguments.seed));
    [seed, story, no_stories, faults, without].into_iter().flatten().collect()
}

fn run_process(arguments: &Arguments) -> Outcome {
    let text = output(arguments).unwrap_or_else(|error| error.to_string());
    let (before, last) = text.split_at(text.trim_end().rfind('\n').map_or(0, |at| at + 1));
    match serde_json::from_str(last) {
        Ok(summary) => Outcome { text: before.to_owned(), summary },
        Err(_) => {
            let failure = Some(format!("panic: the process ended without a result: {}", last.trim()));
            Outcome { text, summary: Summary { failure, ..Summary::default() } }
        }
    }
}

fn output(arguments: &Arguments) -> io::Result<String> {
    // In memory if possible, because the nodes sync their small files.
    let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir())?;
    let mut printed = tempfile::tempfile_in(&dir)?;
    let mut child = Command::new(std::env::current_exe()?)
        .args(words(arguments))
        .args((0..arguments.verbose).map(|_| "-v"))
        .current_dir(&dir)
        .env(SEED_VARIABLE, arguments.seed.to_string())
        // Without RDRAND, aws-lc draws keys and signatures from the seed alone. Their lengths reach HTTP/2's flow control.
        .env("OPENSSL_ia32cap", "~0x4000000000000000")
        // Reading the machine's trust store would take longer than a start.
        .envs([("SSL_CERT_FILE", "/dev/null")])
        .env_remove("SSL_CERT_DIR")
        // The allocator keeps more freed blocks at hand, and asks the kernel less often.
        .env("GLIBC_TUNABLES", MALLOC)
        .stdout(printed.try_clone()?)
        .stderr(printed.try_clone()?)
        .spawn()?;
    let began = Instant::now();
    while child.try_wait()?.is_none() {
        if began.elapsed() > SEED_TIME_MAX + waited_for_processor(child.id()).unwrap_or_default() {
            child.kill()?;
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    let mut text = String::new();
    printed.rewind()?;
    printed.read_to_string(&mut text)?;
    Ok(text)
}
