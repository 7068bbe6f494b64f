//! Pauses of the machine itself. On a shared machine a processor or the disk sometimes stops for a moment. A test then
//! measures longer times, and healthy processes miss their heartbeats.

use std::os::unix::fs::FileExt;
use std::sync::{Mutex, MutexGuard, Once, PoisonError};
use std::time::{Duration, Instant};

use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

/// The interval of the checks, and the shortest delay that counts as a pause. Shorter delays are normal on a busy
/// machine and have no consequences: keepalived waits a third of a second, and a disk may take half a second.
#[derive(Clone, Copy)]
struct Watch {
    every: Duration,
    least: Duration,
}

const PROCESSOR: Watch = Watch { every: Duration::from_millis(10), least: Duration::from_millis(200) };
const DISK: Watch = Watch { every: Duration::from_millis(100), least: Duration::from_millis(500) };
/// How long nodes, fronts and keepalived may take to recover after a pause.
const AFTERMATH: Duration = Duration::from_secs(3);
/// Maximum time excused as a pause, or half of the elapsed time if that is more. A disk that hangs, or that the product
/// itself keeps busy, therefore still fails a test.
const EXCUSED_MAX: Duration = Duration::from_secs(30);
/// Maximum number of attempts if each is disturbed.
const LOOKS: usize = 3;

/// Past pauses, and the time at which each watching thread is due to wake.
struct Seen {
    over: Vec<[Instant; 2]>,
    due: Vec<(Watch, Instant)>,
}

static SEEN: Mutex<Seen> = Mutex::new(Seen { over: Vec::new(), due: Vec::new() });

fn seen() -> MutexGuard<'static, Seen> {
    SEEN.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Starts the threads that watch the processors. They run until the process ends.
pub fn watch() {
    static BEGUN: Once = Once::new();
    BEGUN.call_once(|| {
        let ours = sched_getaffinity(None).unwrap();
        for processor in (0..CpuSet::MAX_CPU).filter(|processor| ours.is_set(*processor)) {
            std::thread::spawn(move || {
                // One thread per processor, because one may pause while the others run.
                let mut own = CpuSet::new();
                own.set(processor);
                sched_setaffinity(None, &own).unwrap();
                look(PROCESSOR, || {});
            });
        }
    });
}

/// Also watches the disk of `TMPDIR`, for a test that has data there.
pub fn watch_disk() {
    static BEGUN: Once = Once::new();
    watch();
    BEGUN.call_once(|| {
        let file = tempfile::tempfile().unwrap();
        std::thread::spawn(move || look(DISK, || drop(file.write_all_at(b"x", 0).and_then(|()| file.sync_data()))));
    });
}

/// Repeatedly sleeps and calls `act`. A late wake-up is a pause.
fn look(watch: Watch, act: impl Fn()) {
    let own = {
        let mut seen = seen();
        seen.due.push((watch, Instant::now()));
        seen.due.len() - 1
    };
    loop {
        let due = Instant::now() + watch.every;
        seen().due[own].1 = due;
        std::thread::sleep(watch.every);
        act();
        let now = Instant::now();
        if now.saturating_duration_since(due) >= watch.least {
            seen().over.push([due, now]);
        }
    }
}

/// The total length of the pauses between two moments.
pub fn between(from: Instant, to: Instant) -> Duration {
    let now = Instant::now();
    let mut stalls: Vec<[Instant; 2]> = Vec::new();
    {
        let seen = seen();
        stalls.extend(&seen.over);
        // Pauses that still last or are not recorded yet.
        let lasting = seen.due.iter().filter(|(watch, due)| now.saturating_duration_since(*due) >= watch.least);
        stalls.extend(lasting.map(|(_, due)| [*due, now]));
    }
    stalls.sort_unstable();
    covered(&stalls, from, to)
}

/// How much of the time between two moments is within `stalls`, which are sorted by start.
fn covered(stalls: &[[Instant; 2]], from: Instant, to: Instant) -> Duration {
    let (mut counted, mut sum) = (from, Duration::ZERO);
    for [began, ended] in stalls {
        let (began, ended) = (counted.max(*began), to.min(*ended));
        sum += ended.saturating_duration_since(began);
        counted = counted.max(ended);
    }
    sum
}

/// The elapsed time without pauses, to compare with a limit.
pub fn ran_since(began: Instant) -> Duration {
    let now = Instant::now();
    ran(now.saturating_duration_since(began), between(began, now))
}

/// The part of `elapsed` that counts if the machine was paused for `paused`.
fn ran(elapsed: Duration, paused: Duration) -> Duration {
    elapsed.saturating_sub(paused.min(EXCUSED_MAX.max(elapsed / 2)))
}

/// Whether a pause may have caused a failure between these moments. A caller that excuses a failure by this must try
/// again, as [`undisturbed`] does: a repeated failure has another cause.
pub fn disturbed(from: Instant, to: Instant) -> bool {
    !between(from.checked_sub(AFTERMATH).unwrap_or(from), to).is_zero()
}

/// Calls `look` until it succeeds, but repeats it only if a pause disturbed it. Panics with its error.
#[track_caller]
pub fn undisturbed<T>(mut look: impl FnMut() -> Result<T, String>) -> T {
    let mut left = LOOKS;
    loop {
        let began = Instant::now();
        match look() {
            Ok(found) => return found,
            Err(wrong) => {
                assert!(left > 1 && disturbed(began, Instant::now()), "{wrong}");
                eprintln!("the machine stood still, so once more: {wrong}");
            }
        }
        left -= 1;
        std::thread::sleep(AFTERMATH);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_two_processors_have_seen_counts_once() {
        let start = Instant::now();
        let at = |second| start + Duration::from_secs(second);
        let stalls = [[at(1), at(3)], [at(2), at(3)], [at(2), at(4)], [at(8), at(9)]];
        assert_eq!(covered(&stalls, at(0), at(10)), Duration::from_secs(4));
        assert_eq!(covered(&stalls, at(2), at(3)), Duration::from_secs(1));
        assert_eq!(covered(&stalls, at(5), at(7)), Duration::ZERO);
    }

    #[test]
    fn a_machine_that_stands_still_for_ever_ends_a_wait() {
        let seconds = |elapsed, paused| ran(Duration::from_secs(elapsed), Duration::from_secs(paused)).as_secs();
        assert_eq!((seconds(3, 0), seconds(3, 2), seconds(20, 20)), (3, 1, 0));
        assert_eq!((seconds(40, 40), seconds(200, 200)), (10, 100));
    }
}
