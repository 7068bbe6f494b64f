//! Common times for periodic checks. Waking a process costs more than most checks do, so all checks of a process that
//! are due run after one wake-up. Periods should be multiples of [`TICK`].
//!
//! A tick comes after its period at the latest, and may come at once. A pause that must last uses `sleep`.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at, sleep_until};

/// The shortest period of a check in an idle process.
pub const TICK: Duration = Duration::from_millis(250);

/// Returns at the next multiple of `period`.
pub async fn tick(period: Duration) {
    sleep_until(next(period)).await;
}

/// Returns at the next multiple of `period`, or when `value` has changed.
pub async fn tick_or_change<T>(period: Duration, value: &mut watch::Receiver<T>) {
    tokio::select! {
        () = tick(period) => {}
        Ok(()) = value.changed() => {}
    }
}

/// All multiples of `period`, for a `select!` in which other branches must not postpone them. Ticks that are missed
/// count as one.
///
/// # Panics
/// When `period` is zero.
#[must_use]
pub fn ticks(period: Duration) -> Interval {
    let mut ticks = interval_at(next(period), period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    ticks
}

fn next(period: Duration) -> Instant {
    let now = Instant::now();
    let past = since_origin(now).as_nanos().checked_rem(period.as_nanos()).unwrap_or(0);
    now + period.saturating_sub(Duration::from_nanos_u128(past))
}

/// Each process has its own origin, so that processes do not check each other at the same moment.
#[cfg(not(feature = "simulation"))]
fn since_origin(now: Instant) -> Duration {
    static ORIGIN: std::sync::OnceLock<Instant> = std::sync::OnceLock::new();
    now.saturating_duration_since(*ORIGIN.get_or_init(|| now))
}

/// A static origin would differ between two runs of a seed.
#[cfg(feature = "simulation")]
fn since_origin(_: Instant) -> Duration {
    Duration::from_millis(crate::clock::uptime_ms())
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    #[test]
    fn checks_that_begin_apart_are_due_together() {
        let first = next(HOUR);
        std::thread::sleep(Duration::from_millis(3));
        assert_eq!(next(HOUR), first);
        assert_eq!(next(2 * HOUR), first + HOUR);
        assert!(next(TICK) <= Instant::now() + TICK);
    }

    #[tokio::test]
    async fn a_change_ends_the_wait_and_a_closed_channel_does_not() {
        let (sender, mut value) = watch::channel(1);
        sender.send_replace(2);
        assert!(tokio::time::timeout(TICK, tick_or_change(HOUR, &mut value)).await.is_ok());
        drop(sender);
        assert!(tokio::time::timeout(TICK / 10, tick_or_change(HOUR, &mut value)).await.is_err());
    }
}
