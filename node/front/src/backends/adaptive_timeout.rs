//! Deadlines for backends to connect, greet and pass checks. One slow backend is unhealthy, and the client gets
//! another; several at once mean overload, so timeouts grow instead of retries. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

/// The deadline for a backend's greeting. Other deadlines grow in proportion.
#[derive(Debug)]
pub(crate) struct AdaptiveTimeout {
    base: Duration,
    most: Duration,
    current: Duration,
    changed_at: Option<Instant>,
    /// Backends whose last greeting was late, with its time.
    late: BTreeMap<String, Instant>,
    /// Backends whose last check was late, with its time.
    late_checks: BTreeMap<String, Instant>,
    backends: usize,
}

/// Backends count as late at the same time within this time plus the deadline.
const WINDOW: Duration = Duration::from_secs(5);

impl AdaptiveTimeout {
    pub(crate) fn new(base: Duration, most: Duration) -> Self {
        Self {
            base,
            most: most.max(base),
            current: base,
            changed_at: None,
            late: BTreeMap::new(),
            late_checks: BTreeMap::new(),
            backends: 0,
        }
    }

    /// Scales another deadline by the same factor, up to `most`.
    pub(super) fn grown(&mut self, deadline: Duration, most: Duration, now: Instant) -> Duration {
        self.relax(now);
        deadline.mul_f64(self.current.as_secs_f64() / self.base.as_secs_f64()).min(most).max(deadline)
    }

    /// The deadline for one attempt. The last backend gets the longest one, because the client would be refused after
    /// it.
    pub(crate) fn deadline(&mut self, now: Instant, is_last: bool) -> Duration {
        self.relax(now);
        if is_last { self.most } else { self.current }
    }

    /// Records a late greeting. Returns true under overload, when it must not count against the backend.
    pub(crate) fn was_late(&mut self, backend: &str, backends: usize, now: Instant) -> bool {
        self.backends = backends;
        self.relax(now);
        self.late.insert(backend.to_owned(), now);
        self.grow(now);
        self.are_most_late()
    }

    /// Records a late check. If the checks of all backends are late, deadlines grow, so that slow backends pass again.
    pub(super) fn was_late_for_check(&mut self, backend: &str, backends: usize, now: Instant) {
        self.backends = backends;
        self.relax(now);
        self.late_checks.insert(backend.to_owned(), now);
        self.grow(now);
    }

    /// Records a greeting in time.
    pub(crate) fn was_in_time(&mut self, backend: &str, now: Instant) {
        self.late.remove(backend);
        self.relax(now);
    }

    /// Records a check that ended in time, passed or not.
    pub(super) fn was_in_time_for_check(&mut self, backend: &str, now: Instant) {
        self.late_checks.remove(backend);
        self.relax(now);
    }

    fn are_most_late(&self) -> bool {
        self.late.len() > 1 && self.late.len() * 2 > self.backends
    }

    fn is_overload(&self) -> bool {
        self.are_most_late() || (self.late_checks.len() > 1 && self.late_checks.len() >= self.backends)
    }

    /// Doubles the deadline under overload, once per deadline: backends that miss it together are one event.
    fn grow(&mut self, now: Instant) {
        let may_step = self.changed_at.is_none_or(|at| now.duration_since(at) >= self.current);
        if self.is_overload() && may_step {
            self.current = (self.current * 2).min(self.most);
            self.changed_at = Some(now);
        }
    }

    /// Drops old records, and halves the deadline after each window without overload.
    fn relax(&mut self, now: Instant) {
        if self.late.is_empty() && self.late_checks.is_empty() && self.current == self.base {
            return;
        }
        // A backend is recorded as late only after its deadline, so the window includes it.
        let window = WINDOW + self.current;
        self.late.retain(|_, at| now.duration_since(*at) < window);
        self.late_checks.retain(|_, at| now.duration_since(*at) < window);
        let is_quiet = !self.is_overload() && self.changed_at.is_none_or(|at| now.duration_since(at) >= WINDOW);
        if self.current > self.base && is_quiet {
            self.current = (self.current / 2).max(self.base);
            self.changed_at = Some(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BASE: Duration = Duration::from_secs(1);
    const MOST: Duration = Duration::from_secs(30);

    #[test]
    fn one_late_backend_changes_no_deadline() {
        let (mut timeouts, now) = (AdaptiveTimeout::new(BASE, MOST), Instant::now());
        for second in 0..10 {
            let now = now + Duration::from_secs(second);
            assert!(!timeouts.was_late("n1", 3, now));
            assert_eq!(timeouts.deadline(now, false), BASE);
        }
    }

    #[test]
    fn overload_doubles_the_deadline() {
        let (mut timeouts, mut now) = (AdaptiveTimeout::new(BASE, MOST), Instant::now());
        assert!(!timeouts.was_late("n1", 3, now));
        assert!(timeouts.was_late("n2", 3, now));
        assert_eq!(timeouts.deadline(now, false), BASE * 2);
        assert!(timeouts.was_late("n3", 3, now));
        assert_eq!(timeouts.deadline(now, false), BASE * 2, "one event, one step");
        for _ in 0..10 {
            now += timeouts.deadline(now, false);
            timeouts.was_late("n1", 3, now);
            timeouts.was_late("n2", 3, now);
        }
        assert_eq!(timeouts.deadline(now, false), MOST);
    }

    #[test]
    fn deadline_shrinks_after_overload() {
        let (mut timeouts, mut now) = (AdaptiveTimeout::new(BASE, MOST), Instant::now());
        timeouts.was_late("n1", 2, now);
        timeouts.was_late("n2", 2, now);
        assert_eq!(timeouts.deadline(now, false), BASE * 2);
        timeouts.was_in_time("n1", now);
        timeouts.was_in_time("n2", now);
        now += WINDOW;
        assert_eq!(timeouts.deadline(now, false), BASE);
    }

    #[test]
    fn all_late_checks_extend_deadlines() {
        let (mut timeouts, now) = (AdaptiveTimeout::new(BASE, MOST), Instant::now());
        let check = Duration::from_millis(750);
        timeouts.was_late_for_check("n1", 3, now);
        timeouts.was_late_for_check("n2", 3, now);
        assert_eq!(timeouts.grown(check, MOST, now), check, "the third one is in time");
        timeouts.was_late_for_check("n3", 3, now);
        assert_eq!(timeouts.grown(check, MOST, now), check * 2);
        assert_eq!(timeouts.grown(check, Duration::from_secs(1), now), Duration::from_secs(1));
        assert_eq!(timeouts.grown(check, Duration::ZERO, now), check, "never less than it was");
        assert_eq!(timeouts.deadline(now, false), BASE * 2);
        timeouts.was_in_time_for_check("n3", now + BASE);
        assert_eq!(timeouts.grown(check, MOST, now + WINDOW), check, "one in time: the others are sick");
    }

    #[test]
    fn half_late_is_not_overload() {
        let (mut timeouts, now) = (AdaptiveTimeout::new(BASE, MOST), Instant::now());
        timeouts.was_late("n1", 4, now);
        timeouts.was_late("n2", 4, now);
        assert_eq!(timeouts.deadline(now, false), BASE, "half is not most");
        timeouts.was_late("n3", 4, now);
        assert_eq!(timeouts.deadline(now, false), BASE * 2);
        timeouts.was_in_time("n3", now);
        timeouts.was_late("n1", 4, now + WINDOW);
        assert_eq!(timeouts.deadline(now + WINDOW, false), BASE);
    }

    #[test]
    fn late_long_apart_is_not_overload() {
        let (mut timeouts, now) = (AdaptiveTimeout::new(BASE, MOST), Instant::now());
        assert!(!timeouts.was_late("n1", 3, now));
        assert!(!timeouts.was_late("n2", 3, now + WINDOW + BASE));
    }

    #[test]
    fn last_backend_gets_the_longest_deadline() {
        assert_eq!(AdaptiveTimeout::new(BASE, MOST).deadline(Instant::now(), true), MOST);
    }
}
