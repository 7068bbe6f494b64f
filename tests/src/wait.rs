//! Waits for conditions with a deadline, never for a fixed time.

use std::cell::Cell;
use std::time::{Duration, Instant};

use crate::stalls::ran_since;

/// Bounds of the pause between two calls of a condition.
const PAUSE_MIN: Duration = Duration::from_millis(25);
const PAUSE_MAX: Duration = Duration::from_millis(200);
/// From this age of a wait on, a condition that runs posthousectl is followed by a pause of a tenth of that age.
const LONG_WAIT: Duration = Duration::from_secs(4);
const LONG_PAUSE_MAX: Duration = Duration::from_secs(1);
/// Longer waits are printed, to explain slow tests.
const REPORTED: Duration = Duration::from_millis(700);

thread_local! {
    /// How often this thread has run posthousectl.
    pub(crate) static CTL_CALLS: Cell<u64> = const { Cell::new(0) };
}

/// Prints what a test has waited for since `began`, if the wait was long.
pub(crate) fn report(what: &str, began: Instant) {
    let waited = began.elapsed();
    if waited >= REPORTED {
        println!("WAITED {:.1} s: {what}", waited.as_secs_f64());
    }
}

/// Calls `condition` until it returns a value. Panics with `what` after `deadline`. Pauses of the machine extend the
/// deadline to at most twice its length or by half a minute, whichever is later.
#[track_caller]
pub fn until<T>(deadline: Duration, what: &str, mut condition: impl FnMut() -> Option<T>) -> T {
    let began = Instant::now();
    loop {
        let asked = Instant::now();
        let calls_before = CTL_CALLS.get();
        if let Some(value) = condition() {
            report(what, began);
            return value;
        }
        assert!(ran_since(began) < deadline, "{what}: not within {deadline:?}");

        // A condition that starts a program would otherwise keep a processor busy.
        let waited = began.elapsed();
        let mut pause = (2 * asked.elapsed()).min(waited / 4).clamp(PAUSE_MIN, PAUSE_MAX);
        if waited >= LONG_WAIT && CTL_CALLS.get() > calls_before {
            // A long pause never ends after the deadline.
            pause = pause.max((waited / 10).min(LONG_PAUSE_MAX).min(deadline.saturating_sub(waited)));
        }
        std::thread::sleep(pause);
    }
}

/// What a condition has seen last. Printed if its wait fails.
#[derive(Default)]
pub(crate) struct LastAnswer(pub(crate) String);

impl Drop for LastAnswer {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("---- the last answer\n{}", self.0);
        }
    }
}
