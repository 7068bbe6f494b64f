//! Runs many seeds, each in a process of its own, and sums up what they did.

use std::collections::BTreeMap;
use std::io::{self, Read, Seek};
use std::process::{Command, ExitCode};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use posthouse_simulated_machine::lock;

use crate::plan::Plan;
use crate::run::Summary;
use crate::{Arguments, SEED_VARIABLE};

/// One seed in so many runs twice, to show that it repeats.
const TWICE_EVERY: u64 = 15;
/// Real time after which a seed counts as hanging.
const SEED_TIME_MAX: Duration = Duration::from_secs(300);

/// What the process of one seed printed, and its last line.
struct Outcome {
    text: String,
    summary: Summary,
}

pub(crate) fn run(arguments: &Arguments) -> ExitCode {
    let (began, next, stops) = (Instant::now(), AtomicU64::new(0), AtomicBool::new(false));
    // A script that runs this program with `exec` leaves it the time of the build.
    let before_secs = processor_secs().unwrap_or(0);
    let totals = Mutex::new(BTreeMap::<String, u64>::new());
    let work = || {
        loop {
            let number = next.fetch_add(1, Ordering::Relaxed);
            let is_late = arguments.minutes.is_some_and(|minutes| began.elapsed().as_secs() >= minutes * 60);
            if number >= arguments.count || is_late || stops.load(Ordering::Relaxed) {
                return;
            }
            let arguments = Arguments { seed: arguments.seed + number, ..arguments.clone() };
            let Outcome { text, summary } = run_and_repeat(&arguments);
            for (name, count) in summary.counts.into_iter().chain([("seeds".to_owned(), 1)]) {
                *lock(&totals).entry(name).or_default() += count;
            }
            let Some(failure) = summary.failure else {
                print!("{text}");
                continue;
            };
            *lock(&totals).entry("seeds that failed".to_owned()).or_default() += 1;
            println!("FAILED seed {}: {failure}", arguments.seed);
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
    println!("{:>9}  processor seconds", processor_secs().unwrap_or(0).saturating_sub(before_secs));
    ExitCode::from(u8::from(totals.contains_key("seeds that failed")))
}

/// The processor time of the children of this process that have ended.
fn processor_secs() -> Option<u64> {
    let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
    let times = stat.rsplit_once(") ")?.1.split(' ').skip(13).take(2);
    // Linux counts them in hundredths.
    Some(times.filter_map(|ticks| ticks.parse::<u64>().ok()).sum::<u64>() / 100)
}

fn run_and_repeat(arguments: &Arguments) -> Outcome {
    let mut outcome = run_process(arguments);
    let is_checked = arguments.seed % TWICE_EVERY == 1 && outcome.summary.failure.is_none();
    if is_checked && run_process(arguments).summary.digest != outcome.summary.digest {
        let traced = Arguments { verbose: 2, ..arguments.clone() };
        let [first, second] = [(); 2].map(|()| run_process(&traced).text);
        let different = first.lines().zip(second.lines()).find(|(first, second)| first != second);
        outcome.summary.failure = Some(format!("same: two runs differ, first in {different:?}"));
    }
    outcome.summary.counts.insert("seeds run twice".to_owned(), u64::from(is_checked));
    outcome
}

/// Prints a failure with as few faults as still fail the same check.
fn report(mut arguments: Arguments, mut text: String, failure: &str) {
    let check = |failure: &str| failure.split(':').next().map(str::to_owned);
    let may_shrink = arguments.without.is_empty() && arguments.verbose == 0;
    for number in (0..Plan::new(arguments.seed).faults.len()).rev().filter(|_| may_shrink) {
        arguments.without.push(number);
        let outcome = run_process(&arguments);
        match outcome.summary.failure {
            Some(other) if check(&other) == check(failure) => text = outcome.text,
            _ => drop(arguments.without.pop()),
        }
    }
    println!("{text}\nTo repeat it with all logs: tests/simulation/run.sh {} -v\n", words(&arguments).join(" "));
}

fn words(arguments: &Arguments) -> Vec<String> {
    let numbers: Vec<String> = arguments.without.iter().map(usize::to_string).collect();
    let without = (!numbers.is_empty()).then(|| format!("--without={}", numbers.join(",")));
    [format!("--seed={}", arguments.seed)].into_iter().chain(without).collect()
}

fn run_process(arguments: &Arguments) -> Outcome {
    let text = output(arguments).unwrap_or_else(|error| error.to_string());
    let (before, last) = text.split_at(text.trim_end().rfind('\n').map_or(0, |at| at + 1));
    match serde_json::from_str(last) {
        Ok(summary) => Outcome { text: before.to_owned(), summary },
        Err(_) => {
            let failure = Some(format!("truth: the process ended without a result: {}", last.trim()));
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
        .stdout(printed.try_clone()?)
        .stderr(printed.try_clone()?)
        .spawn()?;
    let began = Instant::now();
    while child.try_wait()?.is_none() {
        if began.elapsed() > SEED_TIME_MAX {
            child.kill()?;
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    let mut text = String::new();
    printed.rewind()?;
    printed.read_to_string(&mut text)?;
    Ok(text)
}
