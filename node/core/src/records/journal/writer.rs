//! Writes this node's journal each second. It opens the database, and opens it again after a failure: each time a new
//! journal begins. A damaged database is set aside, and the other members fill a new one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use metrics::{counter, describe_counter, describe_gauge, gauge};
use posthouse_policy::state::{AuditEvent, Feature};
use posthouse_runtime::clock::now_ms;
use posthouse_runtime::shutdown::run_blocking;
use posthouse_runtime::tick::tick;
use posthouse_storage::disk;
use posthouse_storage::journal::{Entry, GapCause, Head, JournalError, JournalStore, KEPT_MS, Kind};
use posthouse_storage::sums::Pages;
use tokio::time::Instant;

use super::{DIRECTORY, INTERVAL, Journal, MemberStart, SET_ASIDE, import, lock};

/// A regular pull finds nothing older than this unwritten. So a lost disk takes at most this and [`INTERVAL`].
const FRESH: Duration = Duration::from_millis(600);
/// Between attempts to open the database.
const PAUSE_MAX: Duration = Duration::from_secs(30);
const KEYS: &str = "posthouse_usage_keys";
const WRITES: &str = "posthouse_usage_writes_total";
const BYTES: &str = "posthouse_records_bytes";

/// The open database, and the journal of this process. Its functions block.
pub(super) struct Writer {
    pub(super) store: Arc<JournalStore>,
    pub(super) head: Head,
    pages: Pages,
    /// Entries that found no room, and the time at which they were taken.
    unwritten: Option<(i64, Vec<Entry>)>,
    written_at: Instant,
    synced_position: u64,
    /// Of the cluster state, at the last look at its members.
    revision: u64,
}

pub(super) async fn run(journal: Arc<Journal>, began_ms: i64) {
    describe_gauge!(
        KEYS,
        "Records of the use of connectors, allowlist entries, credentials and leniencies on this disk."
    );
    describe_gauge!(BYTES, "Bytes of the records of all nodes on this disk, before the database compresses them.");
    describe_counter!(WRITES, "Regular writes of this node's records, by result.");
    ["ok", "failed"].into_iter().for_each(|result| counter!(WRITES, "result" => result).absolute(0));
    [KEYS, BYTES].into_iter().for_each(|name| gauge!(name).increment(0));
    let (mut start, mut began_ms, mut pause, mut is_damaged) = (journal.deps.start, began_ms, INTERVAL, false);
    loop {
        let (opening, mut turn) = (Arc::clone(&journal), journal.writer.lock().await);
        match run_blocking(move || Writer::open(&opening, start, began_ms, is_damaged)).await {
            Ok(writer) => {
                journal.open.send_replace(Some((Arc::clone(&writer.store), writer.head.id)));
                *turn = Some(writer);
                drop(turn);
                let error = write_until_failure(&journal).await;
                (start, began_ms, is_damaged) =
                    (MemberStart::Again, now_ms(), matches!(error, JournalError::Damaged(_)));
                journal.release().await;
                *lock(&journal.failure) = None;
            }
            Err(error) => {
                drop(turn);
                report(&journal, Some(&error));
                is_damaged = matches!(error, JournalError::Damaged(_) | JournalError::OtherCluster);
            }
        }
        if !is_damaged || pause > INTERVAL {
            tokio::time::sleep(pause).await;
        }
        pause = (pause * 2).min(PAUSE_MAX);
    }
}

async fn write_until_failure(journal: &Arc<Journal>) -> JournalError {
    loop {
        let mut write = Box::pin(journal.change(|writer, journal| {
            look_at_disk(journal);
            journal.follow_zone();
            writer.note_members(journal);
            gauge!(KEYS).set((writer.store.size(Kind::USAGE).0 + writer.store.size(Kind::LENIENCY).0) as f64);
            gauge!(BYTES).set(Kind::all().map(|kind| writer.store.size(kind).1).sum::<u64>() as f64);
            writer.write_if_stale(journal).and_then(|()| writer.sync())
        }));
        let written = loop {
            match tokio::time::timeout(PAUSE_MAX, &mut write).await {
                Ok(written) => break written,
                Err(_) => report(journal, Some(&JournalError::Unavailable)),
            }
        };
        counter!(WRITES, "result" => if written.is_ok() { "ok" } else { "failed" }).increment(1);
        let failure = lock(&journal.failure).clone();
        report(journal, failure.as_ref().or_else(|| written.as_ref().err()));
        if let Some(failure) = failure {
            return failure;
        }
        tick(INTERVAL).await;
    }
}

/// Tells `status`, and logs the first of several errors.
fn report(journal: &Journal, error: Option<&JournalError>) {
    let before =
        std::mem::replace(&mut lock(&journal.deps.trouble).error, error.map(ToString::to_string).unwrap_or_default());
    if let Some(error) = error.filter(|_| before.is_empty()) {
        tracing::warn!(%error, "records cannot be written, mail is not affected");
    }
}

fn look_at_disk(journal: &Journal) {
    let dir = &journal.deps.data_dir;
    journal.disk_bytes.store(disk::size_bytes(&dir.join(DIRECTORY)), Ordering::Relaxed);
    journal.free_bytes.store(disk::free_bytes(&dir.join(DIRECTORY)), Ordering::Relaxed);
    let mut aside = Some(dir.join(SET_ASIDE)).filter(|aside| aside.exists());
    if aside.take_if(|aside| journal.shortage(0) > 0 && std::fs::remove_dir_all(aside).is_ok()).is_some() {
        tracing::warn!("records that were set aside were deleted to make room for mail");
    }
    lock(&journal.deps.trouble).set_aside = aside.map(|aside| aside.display().to_string()).unwrap_or_default();
}

impl Writer {
    fn open(journal: &Journal, start: MemberStart, began_ms: i64, is_damaged: bool) -> Result<Self, JournalError> {
        let (deps, dir) = (&journal.deps, journal.deps.data_dir.join(DIRECTORY));
        if is_damaged && dir.exists() {
            let aside = deps.data_dir.join(SET_ASIDE);
            // The first database has the longest history.
            let moved = if aside.exists() { std::fs::remove_dir_all(&dir) } else { std::fs::rename(&dir, aside) };
            moved.map_err(|error| JournalError::Io(error.to_string()))?;
        }
        let store = Arc::new(JournalStore::open(&dir, &deps.cluster_id)?);
        look_at_disk(journal);
        let previous = store.last_own()?.filter(|head| head.node == deps.node_name);
        let runs = deps.spool.runs();
        // A process that could not open this database has left no journal. Only the spool knows that it ran.
        let follows_directly = |previous: &Head| previous.run_id.is_none_or(|run_id| runs.follows(run_id));
        let mut head = Head {
            id: rand::random(),
            node: deps.node_name.clone(),
            node_id: deps.node_id,
            began_ms,
            complete_to_ms: began_ms,
            run_id: Some(runs.id()),
            previous: previous.as_ref().map(|head| (head.id, head.position)),
            // Only the first journal of such a process begins so.
            has_gone_back: start == MemberStart::Replacing && deps.calls.marks().follows_return(),
            ..Head::default()
        };
        let all_from = |at_ms| Kind::all().map(|kind| (kind, at_ms)).collect();
        (head.cause_before, head.covers_from_ms) =
            match (import::import(&deps.data_dir, &store, &head)?, previous, start) {
                (Some(imported), ..) => (GapCause::OlderVersion, imported),
                // Under another id the machine has left the cluster, and another machine may have had its name meanwhile.
                (None, Some(previous), _) if previous.is_ended && previous.node_id == deps.node_id => {
                    if follows_directly(&previous) {
                        head.is_refilled = previous.is_refilled;
                        (GapCause::DiskReplaced, all_from(previous.complete_to_ms))
                    } else if start == MemberStart::Replacing {
                        (GapCause::DiskReplaced, BTreeMap::new())
                    } else {
                        (GapCause::Unwritten, BTreeMap::new())
                    }
                }
                (None, Some(previous), _) if previous.node_id == deps.node_id => (GapCause::Crash, BTreeMap::new()),
                (None, None, MemberStart::New) => (GapCause::DiskReplaced, all_from(0)),
                (None, None, MemberStart::Again) => (GapCause::RecordsLost, BTreeMap::new()),
                (None, ..) => {
                    head.previous = None;
                    (GapCause::DiskReplaced, BTreeMap::new())
                }
            };
        store.append(&mut head, &[])?;
        // After a power cut, the end of the previous journal must not look like the last that has happened.
        store.sync()?;
        import::retire(&deps.data_dir);
        if !head.is_refilled {
            journal.needs_refill.notify_one();
        }
        let (pages, written_at) = (Pages::default(), Instant::now());
        Ok(Self { store, head, pages, unwritten: None, written_at, synced_position: 0, revision: 0 })
    }

    /// Writes all that waits in memory.
    pub(super) fn write(&mut self, journal: &Journal) -> Result<(), JournalError> {
        journal.check_room()?;
        self.append_unwritten()?;
        self.unwritten = Some((now_ms(), self.take(journal)?));
        self.append_unwritten()?;
        self.written_at = Instant::now();
        Ok(())
    }

    pub(super) fn write_if_stale(&mut self, journal: &Journal) -> Result<(), JournalError> {
        if self.written_at.elapsed() < FRESH { Ok(()) } else { self.write(journal) }
    }

    pub(super) fn write_and_sync(&mut self, journal: &Journal) -> Result<(), JournalError> {
        self.write(journal).and_then(|()| self.sync())
    }

    pub(super) fn end(&mut self, journal: &Journal) -> Result<(), JournalError> {
        self.write(journal)?;
        self.head.is_ended = true;
        self.append(&[]).and_then(|()| self.store.sync())
    }

    pub(super) fn append(&mut self, entries: &[Entry]) -> Result<(), JournalError> {
        self.store.append(&mut self.head, entries)
    }

    fn append_unwritten(&mut self) -> Result<(), JournalError> {
        if let Some((taken_ms, entries)) = &self.unwritten {
            let mut head = Head { complete_to_ms: *taken_ms, ..self.head.clone() };
            self.store.append(&mut head, entries)?;
            (self.head, self.unwritten) = (head, None);
        }
        Ok(())
    }

    fn sync(&mut self) -> Result<(), JournalError> {
        if self.synced_position != self.head.position {
            self.store.sync()?;
            self.synced_position = self.head.position;
        }
        Ok(())
    }

    fn take(&mut self, journal: &Journal) -> Result<Vec<Entry>, JournalError> {
        let (store, id, spool, mut entries) = (&*self.store, self.head.id, &journal.deps.spool, Vec::new());
        let mut dropped = journal.devices.take(store, id, &mut entries)?;
        dropped.extend(journal.deps.usages.take(store, id, &mut entries)?);
        dropped.extend(journal.refusals.take(&mut entries).then_some(Kind::REFUSAL));
        let of_searches = if journal.view().state.has(Feature::SearchRecords) { Kind::SEARCH } else { Kind::AUDIT };
        dropped.extend(journal.audit.take(of_searches, &mut entries));
        if spool.sums().take(store, id, &mut self.pages, &mut entries)? {
            dropped.extend([Kind::TOTALS, Kind::NAMES]);
        }
        let tracking = spool.tracking().take_blocks();
        if tracking.has_dropped {
            dropped.push(Kind::TRACKING);
            self.head.is_refilled = false;
            journal.needs_refill.notify_one();
        }
        entries.extend(tracking.into_entries());
        dropped.into_iter().for_each(|kind| self.head.add_hole(kind, self.head.complete_to_ms, now_ms()));
        Ok(entries)
    }

    /// Notes when nodes have joined and were removed, because that begins and ends their gaps, and the history forgets it.
    fn note_members(&mut self, journal: &Journal) {
        let view = journal.view();
        let seen = std::mem::replace(&mut self.revision, view.revision);
        if seen == view.revision {
            return;
        }
        let (state, replicas) = (&view.state, self.store.replicas());
        let heads = || replicas.values().map(|replica| &replica.head);
        for member in state.members.values().map(|found| &found.value) {
            if !heads().any(|head| head.node_id == member.id || head.admissions.contains_key(&member.id)) {
                self.head.admissions.insert(member.id, (member.name.clone(), member.joined_at_ms));
            }
        }
        let mut noted: BTreeSet<(String, i64)> = heads().flat_map(|head| head.removals.clone()).collect();
        for record in state.audit.values().rev().take_while(|record| record.revision > seen) {
            if let Some(AuditEvent::RemovedNode { name, .. }) = record.event()
                && record.at_ms > now_ms() - KEPT_MS
                && !noted.iter().any(|(known, at_ms)| *known == name && at_ms.abs_diff(record.at_ms) < 10_000)
            {
                noted.insert((name.clone(), record.at_ms));
                self.head.removals.insert(name, record.at_ms);
            }
        }
        // Replaced under another name, or left behind by `recover`.
        for head in heads().filter(|head| state.was_removed(head.node_id) && state.member_named(&head.node).is_none()) {
            if !noted.iter().any(|(name, at_ms)| *name == head.node && *at_ms >= head.began_ms) {
                self.head.removals.insert(head.node.clone(), now_ms().max(head.began_ms));
            }
        }
    }
}
