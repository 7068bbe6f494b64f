//! Health of a backend, as pure counting. Three facts are kept apart: whether it passes checks (from this front),
//! whether it is ready (from the node), and whether it is active (from the cluster). Together they give its
//! [`Standing`].

/// HAProxy's `rise` and `fall`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CheckPolicy {
    /// Successful checks in a row until a backend is up.
    pub rise: u32,
    /// Failed checks in a row until it is down.
    pub fall: u32,
}

/// A backend changed between up and down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Flip {
    /// After `rise` successes.
    Up,
    /// After `fall` failures.
    Down,
}

/// Rise and fall counter of one backend. It starts down, until checks have passed.
#[derive(Clone, Debug, Default)]
pub(crate) struct Counter {
    is_up: bool,
    /// Results in a row that contradict `is_up`.
    against: u32,
    /// Failures in a row, whatever the state.
    failures: u32,
}

impl Counter {
    /// Counts one result.
    pub(super) fn observe(&mut self, success: bool, policy: CheckPolicy) -> Option<Flip> {
        self.failures = if success { 0 } else { self.failures.saturating_add(1) };
        if success == self.is_up {
            self.against = 0;
            return None;
        }
        self.against += 1;
        if self.against < if self.is_up { policy.fall } else { policy.rise } {
            return None;
        }
        self.is_up = success;
        self.against = 0;
        Some(if success { Flip::Up } else { Flip::Down })
    }

    /// Whether it passes its checks.
    pub(crate) fn is_up(&self) -> bool {
        self.is_up
    }

    /// Whether there is a result: it is up, or has failed.
    pub(super) fn is_known(&self) -> bool {
        self.is_up || self.failures > 0
    }

    /// Whether the last results contradict the state. It is then checked more often.
    pub(super) fn is_changing(&self) -> bool {
        self.against > 0
    }

    /// Failures in a row.
    pub(crate) fn failures(&self) -> u32 {
        self.failures
    }
}

/// A node's administrative state in the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Administrative {
    /// It gets new connections.
    #[default]
    Active,
    /// It gets no new connections; open ones continue. Unknown states count as this one.
    Draining,
}

impl Administrative {
    /// `FrontBackend.state`.
    pub(super) fn from_wire(state: &str) -> Self {
        if state == "active" { Self::Active } else { Self::Draining }
    }

    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Draining => "draining",
        }
    }
}

/// A node's own report, from its stream.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Readiness {
    /// There is no stream. Checks decide, and nodes with a report are preferred.
    #[default]
    Unknown,
    /// Ready for new connections.
    Ready {
        /// False if its state may be old.
        has_leader: bool,
    },
    /// Not ready.
    NotReady {
        /// For status and logs.
        reason: String,
        /// It would close connections without a greeting, so it is never tried.
        refuses: bool,
    },
}

/// Rank of a backend for new connections, best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Standing {
    /// Up, ready, active.
    Eligible,
    /// The same without a Raft leader: its state may be old.
    Leaderless,
    /// Passes checks and has no stream: the age of its state is unknown.
    Unheard,
    /// Passes checks and reports that it is not ready.
    NotReady,
    /// Fails checks. If no backend is better, the one with the fewest failures is used.
    Down {
        /// Failures in a row.
        failures: u32,
    },
    /// Reports that it refuses connections: its disk failed, or it starts or stops. Never used.
    Refusing,
    /// Drained by an administrator. Never used.
    Draining,
}

impl Standing {
    /// Whether it is healthy as far as known.
    pub(super) fn is_well(self) -> bool {
        self <= Self::Unheard
    }

    /// Whether it is used if no backend is better.
    pub(super) fn is_usable(self) -> bool {
        self < Self::Refusing
    }
}

/// Combines the three facts.
pub(super) fn standing(counter: &Counter, state: Administrative, readiness: &Readiness) -> Standing {
    match (state, readiness) {
        (Administrative::Draining, _) => Standing::Draining,
        (_, Readiness::NotReady { refuses: true, .. }) => Standing::Refusing,
        _ if !counter.is_up() => Standing::Down { failures: counter.failures() },
        (_, Readiness::NotReady { .. }) => Standing::NotReady,
        (_, Readiness::Ready { has_leader: false }) => Standing::Leaderless,
        (_, Readiness::Unknown) => Standing::Unheard,
        (_, Readiness::Ready { has_leader: true }) => Standing::Eligible,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const POLICY: CheckPolicy = CheckPolicy { rise: 2, fall: 3 };

    fn flips(results: &str) -> Vec<Option<Flip>> {
        let mut counter = Counter::default();
        results.chars().map(|result| counter.observe(result == '+', POLICY)).collect()
    }

    #[test]
    fn a_backend_starts_down_and_rises_after_rise_successes_in_a_row() {
        assert_eq!(flips("+"), [None]);
        assert_eq!(flips("++"), [None, Some(Flip::Up)]);
        assert_eq!(flips("+-+")[2], None, "not in a row");
        assert_eq!(flips("+-++")[3], Some(Flip::Up));
    }

    #[test]
    fn a_backend_falls_after_fall_failures_in_a_row() {
        assert_eq!(flips("++--")[3], None);
        assert_eq!(flips("++---")[4], Some(Flip::Down));
        assert!(flips("++--+--").iter().skip(2).all(Option::is_none), "not in a row");
    }

    #[test]
    fn a_settled_state_is_never_reported_again() {
        let flips = flips("++++------++++");
        assert_eq!(flips.iter().flatten().copied().collect::<Vec<_>>(), [Flip::Up, Flip::Down, Flip::Up]);
    }

    #[test]
    fn standing_is_decided_by_the_worst_fact() {
        let down = Counter::default();
        let mut up = Counter::default();
        for _ in 0..2 {
            up.observe(true, POLICY);
        }
        let (active, draining) = (Administrative::Active, Administrative::Draining);
        let ready = |has_leader| Readiness::Ready { has_leader };
        let not_ready = Readiness::NotReady { reason: "disk: full".to_owned(), refuses: false };
        let refuses = Readiness::NotReady { reason: "spool: i/o error".to_owned(), refuses: true };
        let cases = [
            (&up, active, ready(true), Standing::Eligible),
            (&up, active, Readiness::Unknown, Standing::Unheard),
            (&up, active, ready(false), Standing::Leaderless),
            (&up, active, not_ready.clone(), Standing::NotReady),
            (&up, active, refuses.clone(), Standing::Refusing),
            (&down, active, refuses, Standing::Refusing),
            (&down, active, ready(true), Standing::Down { failures: 0 }),
            (&down, active, not_ready, Standing::Down { failures: 0 }),
            (&up, draining, ready(true), Standing::Draining),
            (&down, draining, Readiness::Unknown, Standing::Draining),
        ];
        for (counter, state, readiness, expected) in cases {
            assert_eq!(standing(counter, state, &readiness), expected, "{readiness:?}");
        }
    }

    #[test]
    fn an_unknown_administrative_state_takes_nothing_new() {
        for (text, expected) in [
            ("active", Administrative::Active),
            ("draining", Administrative::Draining),
            ("maintenance", Administrative::Draining),
            ("", Administrative::Draining),
        ] {
            assert_eq!(Administrative::from_wire(text), expected, "{text}");
        }
    }
}
