//! What was learned, for administrators: to see it, and to forget it after a correction at the next hop.

use std::time::Duration;

use tokio::time::Instant;

use super::{LIMITS_KEPT, Learned, RouteFacts};

/// The size above which the smart hosts of a route refuse a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LearnedRefusal {
    pub route: String,
    /// Bytes.
    pub size_max: u64,
    /// How long it will apply.
    pub applies_for: Duration,
}

impl Learned {
    /// The refusals of all routes, sorted, or that of one route.
    #[must_use]
    pub fn refusals(&self, route: Option<&str>, now: Instant) -> Vec<LearnedRefusal> {
        let all = self.lock();
        let wanted = all.iter().filter(|(name, _)| route.is_none_or(|route| route == *name));
        let mut found: Vec<LearnedRefusal> = wanted.filter_map(|(name, facts)| facts.refusal(name, now)).collect();
        found.sort_by(|a, b| a.route.cmp(&b.route));
        found
    }

    /// Forgets the limits of a route. Returns whether they refused messages.
    pub fn forget_route(&self, route: &str) -> bool {
        let forgotten = self.lock().remove(route);
        forgotten.is_some_and(|facts| facts.size_max(Instant::now()).is_some())
    }
}

impl RouteFacts {
    fn refusal(&self, route: &str, now: Instant) -> Option<LearnedRefusal> {
        let oldest = self.fresh(now).map(|limits| limits.at).min()?;
        let applies_for = LIMITS_KEPT.saturating_sub(now.saturating_duration_since(oldest));
        Some(LearnedRefusal { route: route.to_owned(), size_max: self.size_max(now)?, applies_for })
    }
}

#[cfg(test)]
mod tests {
    use posthouse_policy::route::SendConnector;

    use super::*;
    use crate::Extensions;

    #[test]
    fn refusals_are_listed_and_forgotten() {
        let (learned, route, now) = (Learned::default(), SendConnector::new("out"), Instant::now());
        learned.note_offers(&route, "hub:25", &Extensions { size: Some(1000), ..Extensions::default() }, now);
        let listed = LearnedRefusal { route: "out".to_owned(), size_max: 1000, applies_for: LIMITS_KEPT };
        assert_eq!(learned.refusals(Some("out"), now), [listed]);
        assert_eq!(learned.refusals(Some("in"), now), []);

        assert!(!learned.forget_route("in"));
        assert!(learned.forget_route("out"));
        assert_eq!(learned.refusals(None, now), []);
    }
}
