//! The database of the journals: entries by kind, key and journal, and their order by journal and number.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use posthouse_runtime::system::small_in_simulation;
use rocksdb::{
    BlockBasedOptions, BoundColumnFamily, Cache, ColumnFamilyDescriptor, DBCompressionType, DBRecoveryMode,
    DBWithThreadMode, Direction, IteratorMode, LogLevel, MultiThreaded, Options, ReadOptions, WriteBatch, WriteOptions,
};

use super::{Entry, Head, JournalError, JournalId, Kind, Replica, time_key};
use crate::disk;

/// Tracking has a family of its own: it only grows at its end, so compactions need not rewrite it.
const TRACKING: &str = "tracking";
const ENTRIES: &str = "entries";
pub(super) const ORDER: &str = "order";
/// What no other node gets. The first byte of a key is one of the following.
pub(super) const LOCAL: &str = rocksdb::DEFAULT_COLUMN_FAMILY_NAME;
const CLUSTER: u8 = b'c';
pub(super) const FILTER: u8 = b'f';
const LAST_OWN: u8 = b'o';
pub(super) const REPLICA: u8 = b'r';
pub(super) const STAMP: u8 = b's';
const CACHE: u8 = b't';

/// What an entry takes besides key and value: its number, time and place in the order.
const ENTRY_BYTES: usize = 48;
const MIB: u64 = 1 << 20;
/// Deleted names leave the files within a week.
const FAMILY_OPTIONS: &str = "periodic_compaction_seconds=604800;max_bytes_for_level_base=33554432";

/// The journals on this disk. The caller makes one change at a time; reads need no turn.
pub struct JournalStore {
    pub(super) db: DBWithThreadMode<MultiThreaded>,
    replicas: Mutex<BTreeMap<JournalId, Arc<Replica>>>,
    changes: AtomicU64,
    /// Bytes that the cache of reports may still take.
    pub(crate) cache_room: AtomicU64,
    /// A search has met many entries that the search index lacks.
    pub(super) is_index_wanted: AtomicBool,
}

pub(super) type KeyAndValue = (Box<[u8]>, Box<[u8]>);

/// Number, kind and key of an entry.
pub(super) type Listed = (u64, Kind, Vec<u8>);

/// A stored entry.
pub struct Row {
    pub journal: JournalId,
    pub number: u64,
    pub at_ms: i64,
    pub(super) stored: KeyAndValue,
}

/// Entries of one journal for another node.
#[derive(Debug)]
pub struct Part {
    pub source: Replica,
    pub entries: Vec<(u64, Entry)>,
    /// The number to go on after; `None` at the end.
    pub next: Option<u64>,
}

impl JournalStore {
    /// Bytes of one reply to a pull.
    pub const PULL_BYTES: usize = small_in_simulation(1 << 20, 16 << 10);

    /// Opens or creates the database.
    ///
    /// # Errors
    /// When the disk fails, or the database is damaged or of another cluster.
    pub fn open(dir: &Path, cluster_id: &str) -> Result<Self, JournalError> {
        std::fs::create_dir_all(dir).map_err(|error| JournalError::Io(error.to_string()))?;
        let memtable_bytes = (disk::size_bytes(dir) / 1024).clamp(MIB / 4, 4 * MIB);
        let mut options =
            Options::default().get_options_from_string("allow_fallocate=false;max_manifest_file_size=1048576")?;
        options.create_if_missing(true);
        options.create_missing_column_families(true);
        options.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
        options.set_max_total_wal_size(4 * memtable_bytes);
        options.set_max_open_files(64);
        options.set_log_level(LogLevel::Warn);
        options.set_keep_log_file_num(2);
        options.set_max_log_file_size(MIB as usize);
        options.set_stats_dump_period_sec(0);
        let mut blocks = BlockBasedOptions::default();
        blocks.set_block_cache(&Cache::new_lru_cache(8 * MIB as usize));
        blocks.set_block_size(16 << 10);
        let mut family = Options::default().get_options_from_string(FAMILY_OPTIONS)?;
        family.set_block_based_table_factory(&blocks);
        family.set_compression_type(DBCompressionType::Lz4);
        family.set_write_buffer_size(memtable_bytes as usize);
        family.set_target_file_size_base(2 * memtable_bytes);
        let families = [LOCAL, TRACKING, ENTRIES, ORDER].map(|name| ColumnFamilyDescriptor::new(name, family.clone()));
        let db = DBWithThreadMode::open_cf_descriptors(&options, dir, families)?;
        let store = Self {
            db,
            replicas: Mutex::default(),
            changes: AtomicU64::new(0),
            cache_room: AtomicU64::new(0),
            is_index_wanted: AtomicBool::new(false),
        };
        match store.db.get([CLUSTER])? {
            Some(known) if known != cluster_id.as_bytes() => return Err(JournalError::OtherCluster),
            Some(_) => {}
            None => store.db.put_cf(&store.family(LOCAL)?, [CLUSTER], cluster_id)?,
        }
        for item in store.range(LOCAL, vec![REPLICA]..vec![REPLICA + 1], false)? {
            store.publish(serde_json::from_slice(&item?.1).map_err(|error| JournalError::Damaged(error.to_string()))?);
        }
        Ok(store)
    }

    #[must_use]
    pub fn replicas(&self) -> BTreeMap<JournalId, Arc<Replica>> {
        self.lock().clone()
    }

    #[must_use]
    pub fn replica(&self, id: JournalId) -> Option<Arc<Replica>> {
        self.lock().get(&id).cloned()
    }

    /// Number and bytes of the entries of a kind.
    #[must_use]
    pub fn size(&self, kind: Kind) -> (u64, u64) {
        let replicas = self.lock();
        let sizes = replicas.values().filter_map(|replica| replica.sizes.get(&kind));
        sizes.fold((0, 0), |sum, size| (sum.0 + size.0, sum.1 + size.1))
    }

    /// The journal that was last written on this disk.
    ///
    /// # Errors
    /// When the disk fails, as all following functions.
    pub fn last_own(&self) -> Result<Option<Head>, JournalError> {
        let id = self.db.get([LAST_OWN])?.and_then(|id| Some(u64::from_be_bytes(*id.first_chunk()?)));
        Ok(id.and_then(|id| self.replica(id)).map(|replica| replica.head.clone()))
    }

    /// Adds entries with different keys to a journal that this process writes, and advances `head`.
    pub fn append(&self, head: &mut Head, entries: &[Entry]) -> Result<(), JournalError> {
        let (mut batch, mut replica) = (WriteBatch::default(), self.replica_of(head));
        replica.head = Head { revision: head.revision + 1, ..head.clone() };
        for entry in entries {
            replica.head.position += 1;
            self.put(&mut batch, replica.head.position, entry, &mut replica)?;
        }
        if !head.is_import && head.revision == 0 {
            batch.put([LAST_OWN], head.id.to_be_bytes());
        }
        let advanced = replica.head.clone();
        self.write(batch, [replica]).map(|()| *head = advanced)
    }

    /// Stores entries that another node has sent of the journal with this `head`, and a `change` of its replica.
    pub fn store(
        &self,
        head: &Head,
        entries: &[(u64, Entry)],
        change: impl FnOnce(&mut Replica),
    ) -> Result<(), JournalError> {
        let (mut batch, mut replica) = (WriteBatch::default(), self.replica_of(head));
        for (number, entry) in entries {
            self.put(&mut batch, *number, entry, &mut replica)?;
        }
        change(&mut replica);
        self.write(batch, [replica])
    }

    /// Notes that these journals exist. If their last source is lost before they are fetched, their time is a gap, also
    /// where the refill of a later journal has relied on them.
    pub fn note_journals(&self, heads: &[Head]) -> Result<(), JournalError> {
        let unknown = heads.iter().filter(|head| self.replica(head.id).is_none());
        self.write(WriteBatch::default(), unknown.map(|head| self.replica_of(head)))
    }

    /// Makes all changes so far survive a power cut.
    pub fn sync(&self) -> Result<(), JournalError> {
        Ok(self.db.flush_wal(true)?)
    }

    /// Ends compactions, for which an exiting process would wait.
    pub fn stop(&self) {
        self.db.cancel_all_background_work(false);
    }

    /// The entries of a journal after a number, as far as `room` lasts.
    pub fn part(&self, id: JournalId, after: u64, room: &mut usize) -> Result<Option<Part>, JournalError> {
        // The head is read before the entries and the deletions after them, so that neither claims too much.
        let Some(before) = self.replica(id) else { return Ok(None) };
        let (mut entries, mut last, mut next) = (Vec::new(), after, None);
        for item in self.ordered(id, after.saturating_add(1)..u64::MAX)? {
            let (number, kind, key) = item?;
            if *room == 0 {
                next = Some(last);
                break;
            }
            last = number;
            if let Some(row) = self.get(kind, &key, id)? {
                *room = room.saturating_sub(row.bytes() as usize);
                entries.push((row.number, Entry { kind, key, at_ms: row.at_ms, value: row.value().to_vec() }));
            }
        }
        let source = Replica { head: before.head.clone(), ..self.replica_of(&before.head) };
        Ok(Some(Part { source, entries, next }))
    }

    /// The entries of a journal, without their values.
    pub(super) fn ordered(
        &self,
        id: JournalId,
        numbers: Range<u64>,
    ) -> Result<impl Iterator<Item = Result<Listed, JournalError>> + use<'_>, JournalError> {
        let parse = |(place, key): KeyAndValue| {
            let (kind, key) = key.split_first()?;
            Some((u64::from_be_bytes(*place.last_chunk()?), Kind(*kind), key.to_vec()))
        };
        let items = self.range(ORDER, order_key(id, numbers.start)..order_key(id, numbers.end), false)?;
        Ok(items.filter_map(move |item| item.map(parse).transpose()))
    }

    pub fn get(&self, kind: Kind, key: &[u8], journal: JournalId) -> Result<Option<Row>, JournalError> {
        let stored = entry_key(kind, key, journal);
        let value = self.db.get_cf(&self.family(family_of(kind))?, &stored)?;
        value.map(|value| Row::parse((stored.into(), value.into()))).transpose()
    }

    /// The entries of all journals whose keys begin with `first`, `last` or anything between.
    pub fn scan(
        &self,
        kind: Kind,
        (first, last): (&[u8], &[u8]),
        backwards: bool,
    ) -> Result<impl Iterator<Item = Result<Row, JournalError>> + use<'_>, JournalError> {
        let keys = [&[kind.0], first].concat()..[&[kind.0], last, &[u8::MAX; 32]].concat();
        Ok(self.range(family_of(kind), keys, backwards)?.map(|item| Row::parse(item?)))
    }

    /// The hours in a period that have [`Kind::NAMES`], each with a value that changes with its entries.
    pub(crate) fn stamps(&self, period: &Range<i64>) -> Result<Vec<(i64, u64)>, JournalError> {
        let stamp = |(key, value): KeyAndValue| {
            let [hour, stamp] = [key, value].map(|bytes| bytes.last_chunk().copied().unwrap_or_default());
            (i64::from_be_bytes(hour), u64::from_be_bytes(stamp))
        };
        let keys = local_key(STAMP, &time_key(period.start))..local_key(STAMP, &time_key(period.end));
        self.range(LOCAL, keys, false)?.map(|item| item.map(stamp)).collect()
    }

    pub(crate) fn cached(&self, key: &[u8]) -> Result<Option<Vec<u8>>, JournalError> {
        Ok(self.db.get(local_key(CACHE, key))?)
    }

    /// Caches a value if there is room. It needs no turn.
    pub(crate) fn cache(&self, key: &[u8], value: &[u8]) -> Result<(), JournalError> {
        let take = |room: u64| room.checked_sub(value.len() as u64);
        if self.cache_room.try_update(Ordering::Relaxed, Ordering::Relaxed, take).is_ok() {
            self.db.put_cf(&self.family(LOCAL)?, local_key(CACHE, key), value)?;
        }
        Ok(())
    }

    /// Keeps the cached values that are valid, up to `room` bytes. It needs no turn.
    pub(crate) fn sweep_cache(
        &self,
        mut room: u64,
        is_valid: impl Fn(&[u8], &[u8]) -> bool,
    ) -> Result<(), JournalError> {
        let mut batch = WriteBatch::default();
        for item in self.range(LOCAL, vec![CACHE]..vec![CACHE + 1], true)? {
            let (key, value) = item?;
            match room.checked_sub(value.len() as u64).filter(|_| is_valid(&key[1..], &value)) {
                Some(left) => room = left,
                None => batch.delete(key),
            }
        }
        self.cache_room.store(room, Ordering::Relaxed);
        self.write(batch, [])
    }

    fn put(
        &self,
        batch: &mut WriteBatch,
        number: u64,
        entry: &Entry,
        replica: &mut Replica,
    ) -> Result<(), JournalError> {
        let (Entry { kind, key, at_ms, value }, id) = (entry, replica.head.id);
        match self.get(*kind, key, id)? {
            Some(known) if known.number >= number => return Ok(()),
            Some(known) => self.unlist(batch, *kind, &known, replica)?,
            None => {}
        }
        let stored = [&number.to_be_bytes(), &at_ms.to_be_bytes(), value.as_slice()].concat();
        batch.put_cf(&self.family(family_of(*kind))?, entry_key(*kind, key, id), stored);
        batch.put_cf(&self.family(ORDER)?, order_key(id, number), local_key(kind.0, key));
        if *kind == Kind::NAMES {
            batch.put(local_key(STAMP, &time_key(*at_ms)), rand::random::<[u8; 8]>());
        }
        let size = replica.sizes.entry(*kind).or_default();
        *size = (size.0 + 1, size.1 + entry_bytes(key, value));
        replica.highest = replica.highest.max(number);
        Ok(())
    }

    /// Takes an entry out of the order and the sizes.
    pub(super) fn unlist(
        &self,
        batch: &mut WriteBatch,
        kind: Kind,
        row: &Row,
        replica: &mut Replica,
    ) -> Result<(), JournalError> {
        batch.delete_cf(&self.family(ORDER)?, order_key(row.journal, row.number));
        let size = replica.sizes.entry(kind).or_default();
        *size = (size.0.saturating_sub(1), size.1.saturating_sub(row.bytes()));
        Ok(())
    }

    pub(super) fn write(
        &self,
        mut batch: WriteBatch,
        replicas: impl IntoIterator<Item = Replica>,
    ) -> Result<(), JournalError> {
        let (replicas, has_entries): (Vec<Replica>, _) = (replicas.into_iter().collect(), !batch.is_empty());
        for replica in replicas.iter().filter(|replica| has_entries || !self.is_heartbeat(replica)) {
            let stored = serde_json::to_vec(replica).map_err(|error| JournalError::Io(error.to_string()))?;
            batch.put(local_key(REPLICA, &replica.head.id.to_be_bytes()), stored);
        }
        if !batch.is_empty() {
            self.db.write_opt(batch, &WriteOptions::default())?;
        }
        replicas.into_iter().for_each(|replica| self.publish(replica));
        Ok(())
    }

    /// Whether only a little time has passed. An idle node writes that every ten seconds.
    fn is_heartbeat(&self, replica: &Replica) -> bool {
        let Head { revision, complete_to_ms, .. } = replica.head;
        self.replica(replica.head.id).is_some_and(|known| {
            known.head.complete_to_ms / 10_000 == complete_to_ms / 10_000
                && known.deleted == replica.deleted
                && Head { revision, complete_to_ms, ..known.head.clone() } == replica.head
        })
    }

    pub(super) fn publish(&self, replica: Replica) {
        let mut replicas = self.lock();
        let changed = self.changes.fetch_add(1, Ordering::Relaxed) + 1;
        replicas.insert(replica.head.id, Arc::new(Replica { changed, ..replica }));
    }

    fn replica_of(&self, head: &Head) -> Replica {
        self.replica(head.id)
            .map_or_else(|| Replica { head: head.unfetched(), ..Replica::default() }, Arc::unwrap_or_clone)
    }

    pub(super) fn range(
        &self,
        family: &str,
        keys: Range<Vec<u8>>,
        backwards: bool,
    ) -> Result<impl Iterator<Item = Result<KeyAndValue, JournalError>> + use<'_>, JournalError> {
        let mut options = ReadOptions::default();
        options.set_iterate_lower_bound(keys.start.clone());
        options.set_iterate_upper_bound(keys.end.max(keys.start.clone()));
        let mode = if backwards { IteratorMode::End } else { IteratorMode::From(&keys.start, Direction::Forward) };
        Ok(self.db.iterator_cf_opt(&self.family(family)?, options, mode).map(|item| Ok(item?)))
    }

    pub(super) fn family(&self, name: &str) -> Result<Arc<BoundColumnFamily<'_>>, JournalError> {
        self.db.cf_handle(name).ok_or_else(|| JournalError::Damaged(format!("column family {name} is missing")))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, BTreeMap<JournalId, Arc<Replica>>> {
        self.replicas.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Row {
    fn parse(stored: KeyAndValue) -> Result<Self, JournalError> {
        let (Some(([_, ..], journal)), [number, at_ms, ..]) = (stored.0.split_last_chunk(), stored.1.as_chunks().0)
        else {
            return Err(JournalError::Damaged("an entry is too short".to_owned()));
        };
        let (journal, number) = (u64::from_be_bytes(*journal), u64::from_be_bytes(*number));
        Ok(Self { journal, number, at_ms: i64::from_be_bytes(*at_ms), stored })
    }

    #[must_use]
    pub fn key(&self) -> &[u8] {
        &self.stored.0[1..self.stored.0.len() - 8]
    }

    #[must_use]
    pub fn value(&self) -> &[u8] {
        &self.stored.1[16..]
    }

    pub(super) fn bytes(&self) -> u64 {
        entry_bytes(self.key(), self.value())
    }
}

fn entry_bytes(key: &[u8], value: &[u8]) -> u64 {
    (2 * key.len() + value.len() + ENTRY_BYTES) as u64
}

pub(super) fn family_of(kind: Kind) -> &'static str {
    if kind == Kind::TRACKING { TRACKING } else { ENTRIES }
}

fn entry_key(kind: Kind, key: &[u8], journal: JournalId) -> Vec<u8> {
    [&[kind.0], key, &journal.to_be_bytes()].concat()
}

fn order_key(journal: JournalId, number: u64) -> Vec<u8> {
    [journal.to_be_bytes(), number.to_be_bytes()].concat()
}

pub(super) fn local_key(first: u8, rest: &[u8]) -> Vec<u8> {
    [&[first], rest].concat()
}
