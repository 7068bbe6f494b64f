//! Waits for conditions with a deadline, never for a fixed time.

use std::time::{Duration, Instant};

use crate::stalls::ran_since;

/// Bounds of the pause between two calls of a condition.
const PAUSE_MIN: Duration = Duration::from_millis(25);
const PAUSE_MAX: Duration = Duration::from_millis(200);
/// Longer waits are printed, to explain slow tests.
const REPORTED: Duration = Duration::from_millis(700);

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
        if let Some(value) = condition() {
            report(what, began);
            return value;
        }
        assert!(ran_since(began) < deadline, "{what}: not within {deadline:?}");
        // A condition that starts a program would otherwise keep a processor busy.
        std::thread::sleep((2 * asked.elapsed()).min(began.elapsed() / 4).clamp(PAUSE_MIN, PAUSE_MAX));
    }
}
