//! Brings the journals up to date for a question, and says what they still lack.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use posthouse_runtime::clock::now_ms;
use posthouse_storage::journal::{Deleted, Gap, GapCause, Head, JournalId, Kind, Replica, Tail, find_gaps};
use posthouse_storage::spool::ARRIVAL_MAX_MS;
use tokio::time::timeout;

use super::Journal;
use super::pull::{Link, LinkState};
use super::writer::Writer;

/// How long a question waits for a member that has already exceeded the same or a longer time limit.
const SLOW_PATIENCE: Duration = Duration::from_millis(100);

/// What this node had of all journals when a question was asked.
pub struct Coverage {
    pub members: BTreeMap<String, Tail>,
    /// When the cluster was created.
    pub created_ms: i64,
    replicas: BTreeMap<JournalId, Arc<Replica>>,
    /// Journals of which another member has more.
    ahead: BTreeMap<JournalId, Head>,
}

impl Journal {
    /// Has all members write what they have recorded, and pulls it, for at most `patience`.
    pub async fn catch_up(self: &Arc<Self>, patience: Duration) -> Coverage {
        let (question, mut links) = (self.ask_links(), self.links.subscribe());
        let is_done = move |link: &Link| link.answered >= question && link.fetching.is_empty();
        let pulled = async {
            if timeout(SLOW_PATIENCE, links.wait_for(|links| links.values().all(is_done))).await.is_ok() {
                return;
            }
            let is_awaited = |link: &Link| !is_done(link) && link.overdue < patience;
            if timeout(patience, links.wait_for(|links| !links.values().any(is_awaited))).await.is_ok() {
                return;
            }
            self.links.send_modify(|links| {
                links.values_mut().filter(|link| is_awaited(link)).for_each(|link| link.overdue = patience);
            });
        };
        let ((), written) = tokio::join!(pulled, timeout(patience, self.change(Writer::write)));
        self.coverage(question, matches!(written, Ok(Ok(()))))
    }

    /// The same for a question about this node alone.
    pub async fn catch_up_alone(self: &Arc<Self>, patience: Duration) -> Coverage {
        self.coverage(0, matches!(timeout(patience, self.change(Writer::write)).await, Ok(Ok(()))))
    }

    /// Makes all links pull. Returns the number of this question.
    pub(super) fn ask_links(&self) -> u64 {
        self.questions.send_modify(|count| *count += 1);
        *self.questions.borrow()
    }

    fn coverage(&self, question: u64, is_written: bool) -> Coverage {
        let (view, open, links) = (self.view(), self.opened(), self.links.borrow());
        let replicas = open.as_ref().map(|(store, _)| store.replicas()).unwrap_or_default();
        let mut members = BTreeMap::new();
        for member in view.state.members.values().map(|found| &found.value) {
            let heads = replicas
                .values()
                .map(|replica| &replica.head)
                .filter(|head| head.node == member.name && !head.is_import);
            let last = heads.max_by_key(|head| head.began_ms).filter(|head| head.node_id == member.id);
            let link = links.get(&member.name);
            let tail = match link.filter(|link| link.answered >= question).map_or(LinkState::Silent, |link| link.state)
            {
                LinkState::Current(id) => Tail::Current(id),
                LinkState::Behind(cause) => Tail::Open(cause),
                LinkState::Refused if last.is_some() => Tail::Open(GapCause::Stopped),
                _ if last.is_some_and(|head| head.is_ended) => Tail::Open(GapCause::Stopped),
                LinkState::Refused | LinkState::Silent => Tail::Open(GapCause::Silent),
            };
            members.insert(member.name.clone(), tail);
        }
        let own = open.ok().filter(|_| is_written).map_or(Tail::Open(GapCause::Unwritten), |(_, id)| Tail::Current(id));
        members.insert(self.deps.node_name.clone(), own);
        let mut ahead = BTreeMap::<JournalId, Head>::new();
        for (id, offer) in links.values().flat_map(|link| &link.offers) {
            let known = ahead.get(id).or_else(|| Some(&replicas.get(id)?.head));
            if known.is_none_or(|known| offer.head.position > known.position)
                && !members.values().any(|tail| *tail == Tail::Current(*id))
                && !offer.is_spent(now_ms())
            {
                ahead.insert(*id, offer.head.clone());
            }
        }
        Coverage {
            members,
            created_ms: view.state.facts.as_ref().map_or(0, |facts| facts.created_at_ms),
            replicas,
            ahead,
        }
    }
}

impl Coverage {
    /// The gaps that touch a period, in the order of their ends.
    #[must_use]
    pub fn gaps(&self, kind: Kind, period: &Range<i64>) -> Vec<Gap> {
        let here = self.replicas.iter().filter(|(id, _)| !self.ahead.contains_key(id));
        let heads: Vec<&Head> = here.map(|(_, replica)| &replica.head).chain(self.ahead.values()).collect();
        let mut gaps = find_gaps(&heads, &self.members, kind, self.created_ms);
        let mut fetching = BTreeMap::<&String, (i64, i64)>::new();
        for (id, head) in self.ahead.iter().filter(|(_, head)| head.position > 0) {
            let known = self.replicas.get(id).map(|replica| &replica.head);
            let known = known.filter(|known| known.position > 0 && known.covers_from(kind) == head.covers_from(kind));
            let from_ms = known.map_or(self.created_ms, |known| known.complete_to_ms.min(head.complete_to_ms - 1));
            let all = fetching.entry(&head.node).or_insert((from_ms, head.complete_to_ms));
            *all = (all.0.min(from_ms), all.1.max(head.complete_to_ms));
        }
        let fetching = fetching.into_iter();
        gaps.extend(fetching.map(|(node, (from_ms, to_ms))| Gap {
            node: node.clone(),
            from_ms,
            to_ms,
            cause: GapCause::Fetching,
        }));
        let deleted = self.replicas.values().filter_map(|replica| replica.deleted.get(&kind)).max();
        gaps.extend(deleted.map(|deleted| Gap {
            node: String::new(),
            from_ms: 0,
            to_ms: end_of_deleted(kind, deleted),
            cause: deleted.cause,
        }));
        gaps.retain(|gap| gap.from_ms < period.end && gap.to_ms > period.start);
        gaps.sort();
        gaps
    }

    /// Up to when this node has everything of a member that has just answered.
    #[must_use]
    pub fn complete_to_ms(&self, node: &str) -> Option<i64> {
        let Some(Tail::Current(id)) = self.members.get(node) else { return None };
        Some(self.replicas.get(id)?.head.complete_to_ms)
    }
}

/// Tracking is deleted by the time at which a transfer began, and searched by the time at which it ended. That
/// difference is no gap at the end of the retention.
fn end_of_deleted(kind: Kind, deleted: &Deleted) -> i64 {
    if kind != Kind::TRACKING || deleted.cause == GapCause::Expired {
        return deleted.before_ms;
    }
    let accepted_by_ms = deleted.before_ms.saturating_add(ARRIVAL_MAX_MS).min(now_ms());
    accepted_by_ms.max(deleted.before_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deleted_tracking_is_a_gap_for_a_slow_transfer() {
        let (began_ms, accepted_ms) = (1_000, 600_000);
        let deleted = Deleted { before_ms: began_ms + 1, number: 1, cause: GapCause::DiskFull, count: 1 };
        let replica = Replica { deleted: [(Kind::TRACKING, deleted)].into(), ..Replica::default() };
        let coverage = Coverage {
            replicas: [(1, Arc::new(replica))].into(),
            ahead: BTreeMap::new(),
            members: BTreeMap::new(),
            created_ms: 0,
        };

        let gaps = coverage.gaps(Kind::TRACKING, &(accepted_ms..accepted_ms + 1));
        assert!(gaps.iter().any(|gap| gap.cause == GapCause::DiskFull), "{gaps:?}");
    }
}
