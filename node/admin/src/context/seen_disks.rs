//! What each disk of the cluster had when its member last answered. When the disk is gone, that is all that is known of
//! its messages. Counts never enter the Raft log, so each node keeps a file, and members tell each other of gone disks.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use posthouse_policy::state::{ClusterState, Disk, MemberState};
use posthouse_proto::v1;
use posthouse_runtime::clock::now_ms;
use posthouse_runtime::durable_file::{self, Access};
use posthouse_runtime::shutdown::run_blocking;
use serde::{Deserialize, Serialize};

/// Most disks that are remembered; the oldest gone disk is forgotten.
const DISKS_MAX: usize = 96;
/// How long a gone disk without a loss is remembered: a member that was away may have an older answer of it.
const REMEMBERED_MS: i64 = 7 * 24 * 3600 * 1000;
/// For so long the word of an active node counts that it has stopped with all copies made. After that it may have started
/// again without contact to the others, and accepted mail.
pub(crate) const STOP_MAX: Duration = Duration::from_secs(30 * 60);
/// Members ask each other every five seconds, so a shorter time without an answer is no silence.
const SILENCE_MIN_MS: i64 = 15_000;

/// The disks that this node knows of.
#[derive(Debug, Default)]
pub struct SeenDisks(Mutex<Registry>);

#[derive(Debug, Default)]
struct Registry {
    disks: Vec<Seen>,
    is_unsaved: bool,
}

/// One answer about a disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Seen {
    pub(crate) disk: Disk,
    /// By the clock of its member.
    pub(crate) at_ms: i64,
    pub(crate) messages: u64,
    /// At most so many had never reached another disk.
    pub(crate) single: u64,
    /// Its member has answered with another spool since.
    is_replaced: bool,
    /// Its member was stopping, and other disks had all its messages.
    #[serde(default)]
    has_stopped_whole: bool,
    /// Its member was drained, and so accepted no mail.
    #[serde(default)]
    is_drained: bool,
    /// When a node first saw that the cluster had dropped it. `None` also if no node has seen that happen.
    #[serde(default)]
    gone_ms: Option<i64>,
    /// It was the disk of a member at this node's last look, which may have been before `recover`.
    #[serde(default)]
    was_present: bool,
}

#[derive(Serialize, Deserialize)]
struct Saved {
    cluster_id: String,
    disks: Vec<Seen>,
}

/// What a member tells about its own disk.
pub(crate) fn told(node: u64, name: &str, evidence: &v1::CopyEvidence, at_ms: i64) -> v1::SeenDisk {
    let v1::CopyEvidence { spool_id, messages, single, .. } = evidence;
    v1::SeenDisk {
        node,
        name: name.to_owned(),
        spool_id: spool_id.clone(),
        at_ms,
        messages: *messages,
        single: *single,
        ..v1::SeenDisk::default()
    }
}

impl SeenDisks {
    /// Notes the answer of a member: its own disk, and the gone disks that it knows of.
    pub(crate) fn note(&self, answer: &v1::MemberStatusReply) {
        let Some(v1::CopyStatus { evidence: Some(evidence), gone_disks, .. }) = &answer.copies else { return };
        let mut registry = self.lock();
        for gone in gone_disks.iter().take(DISKS_MAX) {
            registry.merge(Seen::of(gone.clone(), true));
        }
        let has_stopped_whole = answer.mail.as_ref().is_some_and(|mail| mail.has_stopped_whole);
        let own = v1::SeenDisk { has_stopped_whole, ..told(answer.id, &answer.name, evidence, answer.clock_ms) };
        let own = Seen::of(own, false);
        for known in registry.disks.iter_mut().filter(|known| known.disk.node_id == answer.id) {
            known.is_replaced = !known.disk.is(&own.disk);
            // Its clock may have been set back.
            known.at_ms = if known.is_replaced { known.at_ms } else { i64::MIN };
        }
        registry.merge(own);
    }

    /// Notes what members have told without being asked.
    pub(crate) fn note_told(&self, told: Vec<v1::SeenDisk>) {
        let mut registry = self.lock();
        told.into_iter().for_each(|disk| registry.merge(Seen::of(disk, false)));
    }

    /// The disks that the cluster no longer has.
    pub(crate) fn gone(&self, state: &ClusterState) -> Vec<Seen> {
        let mut registry = self.lock();
        registry.follow(state, now_ms());
        registry.disks.iter().filter(|seen| seen.is_gone(state)).cloned().collect()
    }

    /// The members whose last word was that they have stopped with all copies made, and when. A drained node accepts no
    /// mail, so its word does not age.
    pub(crate) fn stopped(&self, state: &ClusterState, now_ms: i64) -> BTreeMap<u64, i64> {
        let is_valid = |seen: &&Seen| {
            let member = state.members.get(&seen.disk.node_id);
            let is_drained = member.is_some_and(|found| found.value.state == MemberState::Draining);
            is_drained || Duration::from_millis(now_ms.abs_diff(seen.at_ms)) < STOP_MAX
        };
        let registry = self.lock();
        let stopped = registry.disks.iter().filter(|seen| seen.has_stopped_whole && !seen.is_gone(state));
        stopped.filter(is_valid).map(|seen| (seen.disk.node_id, seen.at_ms)).collect()
    }

    /// Reads the file, unless it is of another cluster. Without the file, counts are not known.
    pub(crate) async fn load(&self, path: PathBuf, cluster_id: &str) {
        let saved = run_blocking(move || serde_json::from_slice::<Saved>(&std::fs::read(path).ok()?).ok()).await;
        let mut registry = self.lock();
        let disks = saved.filter(|saved| saved.cluster_id == cluster_id).into_iter().flat_map(|saved| saved.disks);
        disks.for_each(|seen| registry.merge(seen));
    }

    /// Forgets what is settled or old, and writes the file if a count has changed.
    pub(crate) async fn save(&self, path: PathBuf, state: &ClusterState, cluster_id: &str, now_ms: i64) {
        let disks = {
            let mut registry = self.lock();
            let is_needed = |seen: &Seen| {
                let has_loss = seen.single > 0 || state.losses().any(|loss| loss.primary.is(&seen.disk));
                !state.is_settled(&seen.disk)
                    && (has_loss || now_ms.saturating_sub(seen.gone_ms.unwrap_or(seen.at_ms)) < REMEMBERED_MS)
            };
            registry.disks.retain(|seen| !seen.is_gone(state) || is_needed(seen));
            if !std::mem::take(&mut registry.is_unsaved) {
                return;
            }
            registry.disks.clone()
        };
        let bytes = serde_json::to_vec(&Saved { cluster_id: cluster_id.to_owned(), disks }).unwrap_or_default();
        if let Err(error) = run_blocking(move || durable_file::replace(&path, Access::Owner, &bytes)).await {
            tracing::debug!(%error, "the counts of the other nodes could not be saved");
        }
    }

    fn lock(&self) -> MutexGuard<'_, Registry> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Registry {
    /// Notes which members are drained, and when their disks go.
    fn follow(&mut self, state: &ClusterState, now_ms: i64) {
        for seen in &mut self.disks {
            let member = if seen.is_replaced { None } else { state.members.get(&seen.disk.node_id) };
            let before = (seen.is_drained, seen.gone_ms, seen.was_present);
            match member {
                Some(found) => (seen.is_drained, seen.gone_ms) = (found.value.state == MemberState::Draining, None),
                None if seen.was_present => _ = seen.gone_ms.get_or_insert(now_ms),
                None => {}
            }
            seen.was_present = member.is_some();
            self.is_unsaved |= before != (seen.is_drained, seen.gone_ms, seen.was_present);
        }
    }

    /// Keeps the newer of two answers about a disk.
    fn merge(&mut self, seen: Seen) {
        match self.disks.iter_mut().find(|known| known.disk.is(&seen.disk)) {
            Some(known) if known.at_ms > seen.at_ms => {}
            Some(known) => {
                self.is_unsaved |= (known.messages, known.single, known.has_stopped_whole)
                    != (seen.messages, seen.single, seen.has_stopped_whole);
                let Seen { is_replaced, was_present, .. } = *known;
                let is_drained = known.is_drained || seen.is_drained;
                let gone_ms = known.gone_ms.into_iter().chain(seen.gone_ms).min();
                *known = Seen { is_replaced, is_drained, gone_ms, was_present, ..seen };
            }
            None => {
                self.disks.sort_by_key(|known| std::cmp::Reverse(known.at_ms));
                self.disks.truncate(DISKS_MAX - 1);
                self.disks.push(seen);
                self.is_unsaved = true;
            }
        }
    }
}

impl Seen {
    fn of(told: v1::SeenDisk, is_replaced: bool) -> Self {
        let v1::SeenDisk { node, name, spool_id, at_ms, messages, single, has_stopped_whole, is_drained, gone_ms } =
            told;
        let disk = Disk { node_id: node, name, spool_id };
        Self { disk, at_ms, messages, single, is_replaced, has_stopped_whole, is_drained, gone_ms, was_present: false }
    }

    pub(crate) fn out(self) -> v1::SeenDisk {
        let Self { at_ms, messages, single, has_stopped_whole, is_drained, gone_ms, .. } = self;
        let Disk { node_id, name, spool_id } = self.disk;
        v1::SeenDisk { node: node_id, name, spool_id, at_ms, messages, single, has_stopped_whole, is_drained, gone_ms }
    }

    /// The time between the last answer of a gone disk and its end, if its member may have accepted mail meanwhile.
    pub(crate) fn unknown_period(&self) -> Option<Range<i64>> {
        let period = self.at_ms..self.gone_ms?;
        let length_ms = period.end.saturating_sub(period.start);
        let was_off = self.has_stopped_whole && Duration::from_millis(length_ms.unsigned_abs()) < STOP_MAX;
        (length_ms >= SILENCE_MIN_MS && !was_off && !self.is_drained).then_some(period)
    }

    fn is_gone(&self, state: &ClusterState) -> bool {
        self.is_replaced || state.was_removed(self.disk.node_id)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn answer(id: u64, spool_id: &str, single: u64, clock_ms: i64, gone: Vec<Seen>) -> v1::MemberStatusReply {
        let evidence = v1::CopyEvidence { spool_id: spool_id.to_owned(), messages: 9, single, ..Default::default() };
        let gone_disks = gone.into_iter().map(Seen::out).collect();
        let copies = v1::CopyStatus { evidence: Some(evidence), gone_disks, ..Default::default() };
        v1::MemberStatusReply { id, clock_ms, copies: Some(copies), ..Default::default() }
    }

    fn gone(disks: &SeenDisks) -> Vec<(String, u64)> {
        disks.gone(&ClusterState::default()).into_iter().map(|seen| (seen.disk.spool_id, seen.single)).collect()
    }

    #[test]
    fn the_newest_answer_about_a_gone_disk_counts() {
        let (first, second, state) = (SeenDisks::default(), SeenDisks::default(), ClusterState::default());
        first.note(&answer(1, "old", 4, 100, vec![]));
        second.note(&answer(1, "old", 0, 200, vec![]));
        assert_eq!(gone(&first), []);
        for node in [&first, &second] {
            node.note(&answer(1, "new", 0, 300, vec![]));
        }
        assert_eq!(gone(&first), [("old".to_owned(), 4)]);
        second.note(&answer(2, "first", 0, 300, first.gone(&state)));
        first.note(&answer(3, "second", 0, 300, second.gone(&state)));
        assert_eq!((gone(&first), gone(&second)), (vec![("old".to_owned(), 0)], vec![("old".to_owned(), 0)]));
        // The old spool is back, and its clock is behind.
        first.note(&answer(1, "old", 2, 50, vec![]));
        assert_eq!(gone(&first), [("new".to_owned(), 0)]);
    }

    #[test]
    fn a_clean_stop_counts_until_the_next_word_or_half_an_hour() {
        let (disks, state) = (SeenDisks::default(), ClusterState::default());
        let mail = Some(v1::MailFacts { has_stopped_whole: true, ..Default::default() });
        disks.note(&v1::MemberStatusReply { mail, ..answer(1, "a", 0, 100, vec![]) });
        assert_eq!(disks.stopped(&state, 90_000), BTreeMap::from([(1, 100)]));
        assert!(disks.stopped(&state, 31 * 60_000).is_empty());
        disks.note(&answer(1, "a", 0, 200, vec![]));
        assert!(disks.stopped(&state, 90_000).is_empty());
    }

    #[test]
    fn a_silent_disk_that_goes_leaves_an_unknown_period() {
        let period = |silent_ms: i64, has_stopped_whole, is_drained| {
            let told = v1::SeenDisk {
                at_ms: 0,
                has_stopped_whole,
                is_drained,
                gone_ms: Some(silent_ms),
                ..Default::default()
            };
            Seen::of(told, true).unknown_period()
        };
        assert_eq!(period(60_000, false, false), Some(0..60_000));
        assert_eq!(
            [period(6_000, false, false), period(60_000, true, false), period(60_000, false, true)],
            [None, None, None]
        );
        assert_eq!(period(3_600_000, true, false), Some(0..3_600_000), "it may have started again");
        assert_eq!(Seen::of(v1::SeenDisk::default(), true).unknown_period(), None, "it went before the upgrade");
    }

    #[tokio::test]
    async fn counts_outlive_a_restart_in_their_cluster() {
        let (dir, disks) = (tempfile::tempdir().unwrap(), SeenDisks::default());
        let path = dir.path().join("disks");
        disks.note(&answer(1, "old", 4, 100, vec![]));
        disks.save(path.clone(), &ClusterState::default(), "a", 100).await;
        for (cluster_id, expected) in [("a", vec![("old".to_owned(), 4)]), ("b", vec![])] {
            let restarted = SeenDisks::default();
            restarted.load(path.clone(), cluster_id).await;
            restarted.note(&answer(1, "new", 0, 300, vec![]));
            assert_eq!(gone(&restarted), expected);
        }
    }
}
