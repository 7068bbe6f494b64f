//! An open database. Its calls take time, and meet the faults of the machine's drive.

use std::marker::PhantomData;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use posthouse_simulated_machine::drive::Health;
use posthouse_simulated_machine::{Machine, lock, random, thread, true_ms};

use crate::stored::{self, Change, Family, Image, OBSERVER, Stored};
use crate::{
    ColumnFamilyDescriptor, CompactOptions, DBIterator, DBRawIteratorWithThreadMode, DEFAULT_COLUMN_FAMILY_NAME, Error,
    IngestExternalFileOptions, IteratorMode, Options, ReadOptions, WriteBatch, WriteOptions,
};

/// RocksDB looks for free space at this interval.
const FULL_PAUSE_MS: u64 = 5_000;
/// How often a call that hangs looks at the drive again.
const HANG_INTERVAL: Duration = Duration::from_millis(100);

pub struct MultiThreaded;
pub type DB = DBWithThreadMode<MultiThreaded>;
type Found = Result<Option<Vec<u8>>, Error>;

pub struct DBWithThreadMode<T> {
    path: PathBuf,
    is_raft: bool,
    is_records: bool,
    machine: Machine,
    stored: Arc<Mutex<Stored>>,
    families: Vec<String>,
    holds_lock: bool,
    writer: Mutex<Writer>,
    mode: PhantomData<T>,
}

#[derive(Default)]
struct Writer {
    is_writing: bool,
    /// After a failed write RocksDB takes no other.
    has_failed: bool,
    full_until_ms: u64,
}

pub struct BoundColumnFamily<'a> {
    pub(crate) name: &'a str,
}

pub(crate) type Handle<'a> = Arc<BoundColumnFamily<'a>>;

fn default_family() -> Handle<'static> {
    Arc::new(BoundColumnFamily { name: DEFAULT_COLUMN_FAMILY_NAME })
}

/// There are no tables.
pub struct LiveFile {
    pub column_family_name: String,
    pub size: usize,
    pub level: i32,
    pub start_key: Option<Vec<u8>>,
    pub end_key: Option<Vec<u8>>,
}

impl DB {
    pub fn open_cf_descriptors(
        _: &Options,
        path: impl AsRef<Path>,
        families: impl IntoIterator<Item = ColumnFamilyDescriptor>,
    ) -> Result<Self, Error> {
        let path = path.as_ref();
        let stored = stored::find(path).map_or_else(|| stored::create(path, Stored::default()), Ok);
        let mut db = Self::new(path, stored.map_err(Error::io)?, families);
        if lock(&db.stored).opened_by == Some(db.machine.process()) {
            return Err(Error::io(format!("lock hold by current process: {}/LOCK", path.display())));
        }
        db.wait_while(|health| matches!(health, Health::Hangs | Health::SyncsHang));
        db.check_write()?;
        {
            let mut stored = lock(&db.stored);
            stored.recover();
            (stored.opened_by, db.holds_lock) = (Some(db.machine.process()), true);
        }
        OBSERVER.get()(path, &[]);
        Ok(db)
    }

    pub fn open_cf_descriptors_read_only(
        _: &Options,
        path: impl AsRef<Path>,
        families: impl IntoIterator<Item = ColumnFamilyDescriptor>,
        _: bool,
    ) -> Result<Self, Error> {
        let stored = stored::find(path.as_ref()).ok_or_else(|| Error::io("No such file or directory"))?;
        lock(&stored).recover();
        Ok(Self::new(path.as_ref(), stored, families))
    }

    fn new(path: &Path, stored: Arc<Mutex<Stored>>, of: impl IntoIterator<Item = ColumnFamilyDescriptor>) -> Self {
        let names = of.into_iter().map(|family| family.name().to_owned());
        Self {
            path: path.to_owned(),
            is_raft: path.ends_with("db"),
            is_records: path.ends_with("records"),
            machine: Machine::running(),
            stored,
            families: names.chain([DEFAULT_COLUMN_FAMILY_NAME.to_owned()]).collect(),
            holds_lock: false,
            writer: Mutex::default(),
            mode: PhantomData,
        }
    }

    pub fn list_cf(_: &Options, path: impl AsRef<Path>) -> Result<Vec<String>, Error> {
        let stored = stored::find(path.as_ref()).ok_or_else(|| Error::io("No such file or directory"))?;
        let mut stored = lock(&stored);
        stored.recover();
        Ok(stored.live.names())
    }

    /// There are no files to repair, so a repair has only what the database itself can read.
    pub fn repair(_: &Options, _: impl AsRef<Path>) -> Result<(), Error> {
        Err(Error::io("no tables"))
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn cf_handle(&self, name: &str) -> Option<Arc<BoundColumnFamily<'_>>> {
        self.families.iter().find(|known| *known == name).map(|name| Arc::new(BoundColumnFamily { name }))
    }

    pub fn latest_sequence_number(&self) -> u64 {
        lock(&self.stored).live.sequence
    }

    fn health(&self) -> Health {
        let drive = self.machine.state().drive;
        match drive.records {
            _ if self.is_raft => drive.raft,
            ill if self.is_records && ill != Health::Well => ill,
            _ => drive.spool,
        }
    }

    fn wait_while(&self, hangs: impl Fn(Health) -> bool) {
        while thread::is_thread() && hangs(self.health()) {
            thread::sleep(HANG_INTERVAL);
        }
    }

    /// The content that a read finds: of `image`, or the present content.
    fn read(&self, family: &Handle<'_>, image: Option<&Image>) -> Result<Arc<Family>, Error> {
        thread::dawdle();
        self.wait_while(|health| health == Health::Hangs);
        if self.health() == Health::Dead {
            return Err(Error::device());
        }
        Ok(image.map_or_else(|| lock(&self.stored).live.family(family.name), |image| image.family(family.name)))
    }

    pub fn get(&self, key: impl AsRef<[u8]>) -> Found {
        self.get_cf(&default_family(), key)
    }

    pub fn get_pinned(&self, key: impl AsRef<[u8]>) -> Found {
        self.get(key)
    }

    pub fn get_cf(&self, family: &Handle<'_>, key: impl AsRef<[u8]>) -> Found {
        self.get_cf_opt(family, key, &ReadOptions::default())
    }

    pub fn get_pinned_cf(&self, family: &Handle<'_>, key: impl AsRef<[u8]>) -> Found {
        self.get_cf(family, key)
    }

    pub fn get_cf_opt(&self, family: &Handle<'_>, key: impl AsRef<[u8]>, options: &ReadOptions) -> Found {
        self.read(family, None)?.get(key.as_ref()).map(|value| value.read(options.ignores_checksums)).transpose()
    }

    pub fn iterator_opt(&self, mode: IteratorMode<'_>, options: ReadOptions) -> DBIterator<'_, Self> {
        self.iterator_cf_opt(&default_family(), options, mode)
    }

    pub fn iterator_cf(&self, family: &Handle<'_>, mode: IteratorMode<'_>) -> DBIterator<'_, Self> {
        self.iterator_cf_opt(family, ReadOptions::default(), mode)
    }

    pub fn iterator_cf_opt(
        &self,
        family: &Handle<'_>,
        options: ReadOptions,
        mode: IteratorMode<'_>,
    ) -> DBIterator<'_, Self> {
        DBIterator::new(self.raw_iterator_cf_opt(family, options), mode)
    }

    pub fn raw_iterator_cf(&self, family: &Handle<'_>) -> DBRawIteratorWithThreadMode<'_, Self> {
        self.raw_iterator_cf_opt(family, ReadOptions::default())
    }

    pub fn raw_iterator_cf_opt(
        &self,
        family: &Handle<'_>,
        options: ReadOptions,
    ) -> DBRawIteratorWithThreadMode<'_, Self> {
        DBRawIteratorWithThreadMode::new(self.read(family, None), options)
    }

    pub fn snapshot(&self) -> Snapshot<'_> {
        Snapshot { db: self, image: lock(&self.stored).live.clone() }
    }

    fn check_write(&self) -> Result<(), Error> {
        let mut writer = lock(&self.writer);
        writer.has_failed |= self.health().fails_writes();
        let drive = self.machine.state().drive;
        if drive.free_bytes == Some(0) || self.is_records && drive.are_records_full {
            writer.full_until_ms = true_ms() + random::draw(1..=FULL_PAUSE_MS);
        }
        match *writer {
            Writer { has_failed: true, .. } => Err(Error::device()),
            Writer { full_until_ms, .. } if true_ms() < full_until_ms => Err(Error::io("No space left on device")),
            _ => Ok(()),
        }
    }

    pub fn write_opt(&self, batch: WriteBatch, options: &WriteOptions) -> Result<(), Error> {
        thread::dawdle();
        while thread::is_thread() && lock(&self.writer).is_writing {
            thread::sleep(if self.health() == Health::Well { Duration::from_millis(1) } else { HANG_INTERVAL });
        }
        lock(&self.writer).is_writing = true;
        let written = self.write(batch.changes(), options.sync);
        lock(&self.writer).is_writing = false;
        written
    }

    /// Readers see a batch only after its sync. The next start also finds a batch whose sync failed or never returned.
    fn write(&self, changes: Vec<Change>, sync: bool) -> Result<(), Error> {
        self.wait_while(|health| health == Health::Hangs);
        let is_first_failure = self.health().fails_writes() && !lock(&self.writer).has_failed;
        if !(sync && is_first_failure && random::draw(0..=1) == 0) {
            self.check_write()?;
        }
        lock(&self.stored).append(changes.clone());
        let mut seen = changes.clone();
        if sync {
            let drive = self.machine.state().drive;
            thread::sleep(Duration::from_millis(drive.busy_ms + random::draw(1..=4 + drive.slow_ms)));
            self.wait_while(|health| matches!(health, Health::Hangs | Health::SyncsHang));
            if self.health().fails_writes() {
                return self.check_write();
            }
            seen = lock(&self.stored).sync();
        }
        lock(&self.stored).live.apply(&changes);
        OBSERVER.get()(&self.path, &seen);
        Ok(())
    }

    pub fn put_cf(&self, family: &Handle<'_>, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<(), Error> {
        let mut batch = WriteBatch::default();
        batch.put_cf(family, key, value);
        self.write_opt(batch, &WriteOptions::default())
    }

    pub fn flush_wal(&self, sync: bool) -> Result<(), Error> {
        self.write_opt(WriteBatch::default(), &WriteOptions { sync })
    }

    pub fn flush_cf(&self, _: &Handle<'_>) -> Result<(), Error> {
        self.flush_wal(true)
    }

    pub fn ingest_external_file_cf_opts(
        &self,
        family: &Handle<'_>,
        _: &IngestExternalFileOptions,
        paths: Vec<impl AsRef<Path>>,
    ) -> Result<(), Error> {
        self.wait_while(|health| matches!(health, Health::Hangs | Health::SyncsHang));
        self.check_write()?;
        for path in paths {
            let mut changes = WriteBatch::from_data(&std::fs::read(&path).map_err(Error::io)?).changes();
            changes.iter_mut().for_each(|change| family.name.clone_into(&mut change.family));
            if lock(&self.stored).overlaps(&changes) {
                return Err(Error::overlap());
            }
            lock(&self.stored).ingest(&changes);
            std::fs::remove_file(path).map_err(Error::io)?;
        }
        Ok(())
    }

    /// Only unit tests of the spool call it, and they use RocksDB.
    pub fn drop_cf(&self, _: &str) -> Result<(), Error> {
        Err(Error::io("not simulated"))
    }

    pub fn live_files(&self) -> Result<Vec<LiveFile>, Error> {
        Ok(Vec::new())
    }

    pub fn delete_file_in_range_cf<K>(&self, _: &Handle<'_>, _: K, _: K) -> Result<(), Error> {
        Ok(())
    }

    pub fn compact_range_cf_opt<K>(&self, _: &Handle<'_>, _: Option<K>, _: Option<K>, _: &CompactOptions) {}

    pub fn cancel_all_background_work(&self, _: bool) {}

    pub fn set_options_cf(&self, _: &Handle<'_>, _: &[(&str, &str)]) -> Result<(), Error> {
        Ok(())
    }

    pub fn property_int_value(&self, _: &str) -> Result<Option<u64>, Error> {
        Ok(None)
    }

    pub fn property_int_value_cf(&self, _: &Handle<'_>, _: &str) -> Result<Option<u64>, Error> {
        Ok(None)
    }

    pub fn property_value_cf(&self, _: &Handle<'_>, _: &str) -> Result<Option<String>, Error> {
        Ok(None)
    }
}

impl<T> Drop for DBWithThreadMode<T> {
    fn drop(&mut self) {
        if self.holds_lock {
            lock(&self.stored).opened_by = None;
        }
    }
}

pub struct Snapshot<'a> {
    db: &'a DB,
    image: Image,
}

impl Snapshot<'_> {
    pub fn get_pinned_cf(&self, family: &Handle<'_>, key: impl AsRef<[u8]>) -> Found {
        self.db.read(family, Some(&self.image))?.get(key.as_ref()).map(|value| value.read(false)).transpose()
    }

    pub fn raw_iterator_cf_opt(
        &self,
        family: &Handle<'_>,
        options: ReadOptions,
    ) -> DBRawIteratorWithThreadMode<'_, DB> {
        DBRawIteratorWithThreadMode::new(self.db.read(family, Some(&self.image)), options)
    }
}
