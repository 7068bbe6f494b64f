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
    failed: BTreeMap<u64, Failure>,
}

/// Until when a node is not preferred.
struct Failure {
    until: Instant,
    /// The same if the copies are at the wrong site without it. One fire can destroy both copies there, which is worse
    /// than copying the queue in vain.
    until_for_site: Instant,
    had_no_room: bool,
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
        let has_failed_lately = self.failed.get(&id).is_some_and(|known| now < known.until + TRUSTED_AGAIN_AFTER);
        let pause = match (had_no_room, has_failed_lately) {
            (true, _) => ROOMY_AFTER,
            (false, true) => TRUSTED_AGAIN_AFTER,
            (false, false) => TRUSTED_AFTER,
        };
        self.pause(id, pause, now).had_no_room = had_no_room;
    }

    /// A node that does not answer has cost no copying, so it is asked again soon.
    pub(super) fn note_silence(&mut self, id: u64, now: Instant) {
        self.pause(id, TRUSTED_AFTER, now);
    }

    fn pause(&mut self, id: u64, pause: Duration, now: Instant) -> &mut Failure {
        let known = self.failed.entry(id).or_insert(Failure { until: now, until_for_site: now, had_no_room: false });
        known.until = known.until.max(now + pause);
        known.until_for_site = now + TRUSTED_AFTER;
        known
    }

    /// Whether this node may replace a shadow that works. `mends_site`: it brings the copies to the right site.
    pub(super) fn allows(&self, id: u64, mends_site: bool, now: Instant) -> bool {
        let until = self.failed.get(&id).map(|known| if mends_site { known.until_for_site } else { known.until });
        until.is_none_or(|until| now >= until) && now - self.since >= SETTLED_AFTER
    }

    /// Whether this node has lately refused copies, so that it gets them again only if it says that it has room.
    pub(super) fn must_show_room(&self, id: u64, now: Instant) -> bool {
        self.failed.get(&id).is_some_and(|known| known.had_no_room && now < known.until)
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
        assert!(!placement.allows(3, false, after(19)) && placement.allows(3, false, after(20)));
        placement.note_failure(3, false, after(20));
        placement.note_failure(4, true, after(20));
        assert!(
            !placement.allows(3, false, after(49)) && placement.allows(2, false, after(49)),
            "it has failed as a shadow"
        );
        assert!(placement.allows(3, false, after(50)), "that was a restart");
        placement.note_failure(3, false, after(55));
        placement.see(8, after(60));
        assert!(!placement.allows(2, false, after(70)), "the assignment is new");
        assert!(!placement.allows(3, false, after(650)), "it has failed twice");
        assert!(placement.allows(3, false, after(655)) && !placement.allows(4, false, after(80_000)));
        assert!(placement.allows(4, false, after(90_000)));
    }

    #[test]
    fn copies_return_to_their_site_after_each_failure() {
        let mut placement = Placement::new();
        let began = Instant::now();
        let after = |secs| began + Duration::from_secs(secs);
        for (at, had_no_room) in [(20, false), (60, false), (100, true)] {
            placement.note_failure(3, had_no_room, after(at));
            assert!(!placement.allows(3, true, after(at + 29)) && placement.allows(3, true, after(at + 30)), "{at}");
            assert_eq!(placement.must_show_room(3, after(at + 30)), had_no_room);
        }
        placement.note_silence(3, after(130));
        assert!(placement.allows(3, true, after(160)) && placement.must_show_room(3, after(160)));
        assert!(!placement.must_show_room(3, after(90_000)));
    }
}
