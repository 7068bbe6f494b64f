//! Work in the background: deleting, the refill of tracking from the spool, the search index, and the cache of reports.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use jiff::Unit;
use posthouse_policy::state::Feature;
use posthouse_runtime::clock::now_ms;
use posthouse_runtime::shutdown::run_blocking;
use posthouse_runtime::tick::tick;
use posthouse_storage::journal::{GapCause, JournalError, JournalStore, Kind, Row};
use posthouse_storage::spool::{MessageId, index_tracking};
use posthouse_storage::sums::{Dimension, Reports};
use tokio::time::{Instant, sleep, timeout};

use super::writer::Writer;
use super::{INTERVAL, Journal, MemberStart, import};
use crate::records::usage::UsageKey;

const MINUTE: Duration = Duration::from_secs(60);
/// Less than this is not worth deleting for mail.
const SHED_BYTES_MIN: u64 = 256 << 10;
/// Each search for old entries passes the tombstones of the entries before them.
const TOMBSTONES_MAX: usize = 50_000;
/// Work on the search index in ten minutes, unless a search asks for more. It covers some hundred messages a second.
const INDEX_TIME: Duration = Duration::from_secs(1);

/// Deletes by size each second, and by age each minute.
pub(super) async fn prune(journal: Arc<Journal>) {
    let mut pruner = Pruner { journal, uncompacted: BTreeMap::new() };
    let mut names_ms = pruner.journal.retention().names_ms;
    for round in 1..u64::MAX {
        tick(INTERVAL).await;
        // The writer reports errors.
        let _ = pruner.by_size().await;
        if std::mem::replace(&mut names_ms, pruner.journal.retention().names_ms) != names_ms || round % 60 == 5 {
            let _ = pruner.by_age(round % 3600 == 65).await;
        }
    }
}

struct Pruner {
    journal: Arc<Journal>,
    /// Entries and bytes that were deleted and still take disk space.
    uncompacted: BTreeMap<Kind, (usize, u64)>,
}

impl Pruner {
    async fn by_size(&mut self) -> Result<(), JournalError> {
        let (retention, mut shortage) = (self.journal.retention(), self.journal.shortage(0));
        for kind in Kind::all() {
            let (bytes, share) = (self.journal.opened()?.0.size(kind).1, retention.bytes(kind));
            if bytes > share {
                self.delete(kind, i64::MAX, bytes - share / 20 * 19, GapCause::SizeLimit).await?;
            } else if shortage > 0 && bytes >= SHED_BYTES_MIN && matches!(kind, Kind::TRACKING | Kind::REFUSAL) {
                // Without room for the compaction, deleting would free nothing.
                self.journal.check_room()?;
                let shed = self.delete(kind, i64::MAX, shortage.max(bytes / 10), GapCause::DiskFull).await?;
                tracing::warn!(bytes = shed, "the oldest records were deleted to make room for mail");
                let all = self.journal.shed_bytes.load(Ordering::Relaxed) + shed;
                self.journal.shed_bytes.store(all.min(retention.bytes(Kind::TRACKING)), Ordering::Relaxed);
                shortage = shortage.saturating_sub(shed);
                // Until the writer has seen the free space.
                sleep(INTERVAL).await;
            }
        }
        Ok(())
    }

    /// Kinds whose keys have no time must be read whole, and wait for a round that `is_thorough`.
    async fn by_age(&mut self, is_thorough: bool) -> Result<(), JournalError> {
        let retention = self.journal.retention();
        for kind in
            Kind::all().filter(|kind| is_thorough || matches!(*kind, Kind::TRACKING | Kind::REFUSAL | Kind::NAMES))
        {
            let before_ms = now_ms().saturating_sub(retention.age_ms(kind));
            if self.delete(kind, before_ms, u64::MAX, GapCause::Expired).await? > 0 && kind == Kind::NAMES {
                sweep_cache(&self.journal).await?;
            }
        }
        if self.journal.view().state.has(Feature::Journals) {
            let imported = self.journal.deps.data_dir.join(import::IMPORTED);
            let _ = run_blocking(move || std::fs::remove_dir_all(imported)).await;
        }
        self.journal.change(|writer, _| writer.store.forget_spent(now_ms())).await
    }

    /// Deletes the oldest entries before a time, up to `bytes`. Returns their size.
    async fn delete(&mut self, kind: Kind, before_ms: i64, bytes: u64, cause: GapCause) -> Result<u64, JournalError> {
        // The use of an object stays while the object exists, so no answer lacks what expires.
        let spares_objects = (kind, cause) == (Kind::USAGE, GapCause::Expired);
        let (uncompacted, mut deleted, mut until_ms) = (self.uncompacted.entry(kind).or_default(), 0, 0);
        while deleted < bytes {
            let view = self.journal.view();
            let is_needed =
                move |key: &[u8]| spares_objects && UsageKey::decode(key).is_some_and(|key| key.exists_in(&view.state));
            let doomed = self
                .journal
                .read(move |store| {
                    // The last record of a quiet device goes after the earlier records of busy devices.
                    let is_spared =
                        |row: &Row, is_newest| is_needed(row.key()) || is_newest && cause == GapCause::SizeLimit;
                    match store.oldest(kind, before_ms, bytes - deleted, is_spared)? {
                        none if none.is_empty() && cause == GapCause::SizeLimit => {
                            store.oldest(kind, before_ms, bytes - deleted, |_, _| false)
                        }
                        doomed => Ok(doomed),
                    }
                })
                .await?;
            let Some(last) = doomed.last() else { break };
            (deleted, until_ms) = (deleted + doomed.iter().map(|one| one.bytes).sum::<u64>(), last.at_ms);
            uncompacted.0 += doomed.len();
            let delete = move |writer: &mut Writer, _: &Journal| {
                // A counter that begins again replaces its earlier value on all nodes.
                let is_counter = matches!(kind, Kind::DEVICE | Kind::REFUSED_DEVICE | Kind::USAGE | Kind::LENIENCY);
                if is_counter && cause != GapCause::Expired && doomed.iter().any(|one| one.journal == writer.head.id) {
                    writer.head.add_hole(kind, writer.head.began_ms, until_ms + 1);
                }
                writer.store.delete(kind, &doomed, (!spares_objects).then_some(cause))
            };
            self.journal.change(delete).await?;
        }
        uncompacted.1 += deleted;
        let is_much = uncompacted.0 > TOMBSTONES_MAX || uncompacted.1 > self.journal.retention().bytes(kind) / 10;
        if deleted > 0 && (is_much || cause == GapCause::DiskFull) {
            self.journal.check_room()?;
            self.journal.read(move |store| store.compact(kind, until_ms)).await?;
            *uncompacted = (0, 0);
        }
        Ok(deleted)
    }
}

/// Copies the tracking that the spool has and the journals lack: after a crash, an upgrade, or the loss of the
/// database. It counts nothing, because the counts of those messages may be in a journal already.
pub(super) async fn refill(journal: Arc<Journal>) {
    loop {
        journal.needs_refill.notified().await;
        while refill_once(&journal).await.is_none() {
            sleep(INTERVAL * 5).await;
        }
    }
}

async fn refill_once(journal: &Arc<Journal>) -> Option<()> {
    // What other members have need not be copied.
    journal.catch_up(INTERVAL).await;
    let mut links = journal.links.subscribe();
    let _ = timeout(MINUTE * 10, links.wait_for(|links| links.values().all(|link| link.fetching.is_empty()))).await;
    let (spool, end) = (&journal.deps.spool, journal.deps.spool.now());
    let before = journal.change(|writer, journal| writer.write(journal).map(|()| writer.head.clone())).await.ok()?;
    let replicas = journal.opened().ok()?.0.replicas();
    let own = replicas.values().filter(|replica| replica.head.node == before.node);
    let deleted_ms = own.filter_map(|replica| Some(replica.deleted.get(&Kind::TRACKING)?.before_ms)).max();
    let first = MessageId::first_at(deleted_ms.unwrap_or(0));
    let mut ids = first..end;
    while !ids.is_empty() {
        let (spool, began, missing);
        (spool, began) = (journal.deps.spool.clone(), Instant::now());
        (missing, ids) =
            journal.read(move |store| Ok((spool.tracking().missing_in(store, &mut ids)?, ids))).await.ok()?;
        let entries = missing?.into_entries();
        journal.check_room().ok()?;
        journal.change(|writer, _| writer.append(&entries.collect::<Vec<_>>())).await.ok()?;
        sleep(began.elapsed().min(INTERVAL)).await;
    }
    let from_ms = spool.copies().tracked_from().await.ok()?.max(first).made_at_ms();
    let finish = journal.change(move |writer, journal| {
        let head = &mut writer.head;
        // Otherwise another refill follows.
        if head.id == before.id && head.holes.get(&Kind::TRACKING) == before.holes.get(&Kind::TRACKING) {
            head.holes.entry(Kind::TRACKING).and_modify(|holes| holes.retain(|(began_ms, _)| *began_ms < from_ms));
            if journal.deps.start != MemberStart::Replacing {
                head.covers_from_ms.insert(Kind::TRACKING, head.covers_from(Kind::TRACKING).min(from_ms));
            }
            head.is_refilled = true;
        }
        writer.append(&[])
    });
    finish.await.ok()
}

/// Extends the search index every ten minutes, for so short a time that a rush of mail hardly pays for it. After a search
/// that has met many entries without a filter, the index catches up completely.
pub(super) async fn keep_search_index(journal: Arc<Journal>) {
    for round in 1..u64::MAX {
        tick(INTERVAL).await;
        // Without the index, searches are only slower.
        if journal.opened().is_ok_and(|(store, _)| store.take_wish_for_index()) {
            let _ = extend_search_index(&journal, Duration::MAX).await;
        }
        if round % 600 == 70 {
            let _ = journal.read(JournalStore::sweep_index).await;
            let _ = extend_search_index(&journal, INDEX_TIME).await;
        }
    }
}

async fn extend_search_index(journal: &Journal, mut time_left: Duration) -> Result<(), JournalError> {
    let replicas = journal.opened()?.0.replicas();
    for id in replicas.into_keys() {
        let mut has_more = true;
        while has_more && !time_left.is_zero() && journal.shortage(0) == 0 {
            let began = Instant::now();
            has_more = journal.read(move |store| index_tracking(store, id)).await?;
            time_left = time_left.saturating_sub(began.elapsed());
            sleep(began.elapsed().min(INTERVAL)).await;
        }
    }
    Ok(())
}

/// Builds the tables of past days and months before a report needs them, and deletes the invalid tables.
pub(super) async fn prepare_reports(journal: Arc<Journal>) {
    sleep(INTERVAL * 5).await;
    loop {
        let is_done = prepare_once(&journal).await.is_ok();
        let is_fetching = journal.links.borrow().values().any(|link| !link.fetching.is_empty());
        sleep(if is_done && !is_fetching { MINUTE * 60 } else { MINUTE }).await;
    }
}

async fn prepare_once(journal: &Journal) -> Result<(), JournalError> {
    let (retention, zone, now_ms) = (journal.retention(), journal.zone(), now_ms());
    let room = sweep_cache(journal).await?;
    let created_ms = journal.view().state.facts.as_ref().map_or(0, |facts| facts.created_at_ms);
    let past = now_ms - retention.names_ms..Reports::around(&zone, Unit::Day, now_ms).start;
    let months: Vec<_> =
        Reports::split(&zone, Unit::Month, past).filter(|month| room > 0 && month.end > created_ms).collect();
    for month in months.into_iter().rev() {
        for dimension in Dimension::ALL {
            let (zone, month, began) = (zone.clone(), month.clone(), Instant::now());
            journal.read(move |store| Reports { store, zone, now_ms }.by(dimension, &month).map(drop)).await?;
            sleep(began.elapsed()).await;
        }
    }
    Ok(())
}

/// Returns how large the cache may be.
async fn sweep_cache(journal: &Journal) -> Result<u64, JournalError> {
    let (room, zone) = (if journal.shortage(0) > 0 { 0 } else { journal.retention().cache_bytes() }, journal.zone());
    journal.read(move |store| Reports { store, zone, now_ms: now_ms() }.sweep_cache(room)).await.map(|()| room)
}
