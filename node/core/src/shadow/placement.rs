//! Whether a shadow that works may be replaced by a node that suits better: one that joined later, or one at the right
//! site. Every change copies the whole queue, so it waits until things have settled.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

/// How long an assignment stays at least. Nodes often join, or get their labels, one after another.
const SETTLED_AFTER: Duration = Duration::from_secs(20);
/// How long a node is not preferred after it failed as a shadow: long enough for a restart...
const TRUSTED_AFTER: Duration = Duration::from_secs(30);
/// ...and if it had failed within this time before.
const TRUSTED_AGAIN_AFTER: Duration = Duration::from_secs(600);
/// The same after it had no room for all copies.
const ROOMY_AFTER: Duration = Duration::from_secs(86_400);

/// When the assignment changed, and which nodes failed.
pub(super) struct Placement {
    revision: u64,
    since: Instant,
    /// Until when nodes are not preferred.
    failed: BTreeMap<u64, Instant>,
}

impl Placement {
    pub(super) fn new() -> Self {
        Self { revision: 0, since: Instant::now(), failed: BTreeMap::new() }
    }

    /// Notes the present revision of the assignment.
    pub(super) fn see(&mut self, revision: u64, now: Instant) {
        if self.revision != revision {
            (self.revision, self.since) = (revision, now);
        }
    }

    pub(super) fn note_failure(&mut self, id: u64, had_no_room: bool, now: Instant) {
        let has_failed_lately = self.failed.get(&id).is_some_and(|until| now < *until + TRUSTED_AGAIN_AFTER);
        let until = now
            + match (had_no_room, has_failed_lately) {
                (true, _) => ROOMY_AFTER,
                (false, true) => TRUSTED_AGAIN_AFTER,
                (false, false) => TRUSTED_AFTER,
            };
        let known = self.failed.entry(id).or_insert(until);
        *known = until.max(*known);
    }

    /// A node that does not answer has cost no copying, so it is asked again soon.
    pub(super) fn note_silence(&mut self, id: u64, now: Instant) {
        let known = self.failed.entry(id).or_insert(now);
        *known = (now + TRUSTED_AFTER).max(*known);
    }

    /// Whether this node may replace a shadow that works.
    pub(super) fn allows(&self, id: u64, now: Instant) -> bool {
        let is_trusted = self.failed.get(&id).is_none_or(|until| now >= *until);
        is_trusted && now - self.since >= SETTLED_AFTER
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_working_shadow_is_replaced_when_things_have_settled() {
        let mut placement = Placement::new();
        let began = Instant::now();
        let after = |secs| began + Duration::from_secs(secs);
        placement.see(7, began);
        placement.see(7, after(19));
        assert!(!placement.allows(3, after(19)) && placement.allows(3, after(20)));
        placement.note_failure(3, false, after(20));
        placement.note_failure(4, true, after(20));
        assert!(!placement.allows(3, after(49)) && placement.allows(2, after(49)), "it has failed as a shadow");
        assert!(placement.allows(3, after(50)), "that was a restart");
        placement.note_failure(3, false, after(55));
        placement.see(8, after(60));
        assert!(!placement.allows(2, after(70)), "the assignment is new");
        assert!(!placement.allows(3, after(650)), "it has failed twice");
        assert!(placement.allows(3, after(655)) && !placement.allows(4, after(80_000)));
        assert!(placement.allows(4, after(90_000)));
    }
}
