//! What a database has on its drive, and the faults that change it. A file in the database's directory has its number,
//! so renaming and deleting the directory work.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::path::Path;
use std::sync::{Arc, Mutex};

use posthouse_simulated_machine::{lock, random, true_ms};

use crate::Error;

const NUMBER_FILE: &str = "SIMULATED";
/// How long a drive that ignores syncs keeps writes in its cache.
const CACHED_MS: u64 = 1_000;

/// Sees a database's directory and changes when they are written, and again when they are synced.
pub type Observer = fn(&Path, &[Change]);

thread_local! {
    static ALL: RefCell<Vec<Arc<Mutex<Stored>>>> = const { RefCell::new(Vec::new()) };
    pub(crate) static OBSERVER: Cell<Observer> = const { Cell::new(|_, _| {}) };
}

pub fn set_observer(observer: Observer) {
    OBSERVER.set(observer);
}

/// The database in a directory.
pub fn find(dir: &Path) -> Option<Arc<Mutex<Stored>>> {
    let number: usize = std::fs::read_to_string(dir.join(NUMBER_FILE)).ok()?.parse().ok()?;
    ALL.with_borrow(|all| all.get(number).cloned())
}

pub(crate) fn create(dir: &Path, stored: Stored) -> std::io::Result<Arc<Mutex<Stored>>> {
    let stored = Arc::new(Mutex::new(stored));
    std::fs::create_dir_all(dir)?;
    std::fs::write(dir.join(NUMBER_FILE), ALL.with_borrow(Vec::len).to_string())?;
    ALL.with_borrow_mut(|all| all.push(Arc::clone(&stored)));
    Ok(stored)
}

/// Makes a directory that was just copied a database of its own, if it has one.
pub fn detach(dir: &Path) -> std::io::Result<()> {
    let Some(original) = find(dir) else { return Ok(()) };
    let mut image = lock(&original).replayed();
    for value in image.families.values_mut().flat_map(|family| Arc::make_mut(family).values_mut()) {
        *value = Arc::new(Value { bytes: value.bytes.clone(), damage: Mutex::new(value.damage()) });
    }
    create(dir, Stored::of(image)).map(drop)
}

/// The keys and values of a column family.
pub type Family = BTreeMap<Vec<u8>, Arc<Value>>;

#[derive(Debug)]
pub struct Value {
    pub bytes: Vec<u8>,
    damage: Mutex<Option<Damage>>,
}

/// What is wrong with a value until it is overwritten.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Damage {
    /// RocksDB's checksum finds it.
    Corrupt,
    BadSector,
    /// Only the next read fails.
    FailsOnce,
    /// Other content, without an error.
    Changed,
}

impl Value {
    pub(crate) fn new(bytes: &[u8]) -> Self {
        Self { bytes: bytes.to_vec(), damage: Mutex::new(None) }
    }

    pub fn damage(&self) -> Option<Damage> {
        *lock(&self.damage)
    }

    /// A read that fails once does not repair a lasting damage.
    pub fn set_damage(&self, damage: Damage) {
        let mut present = lock(&self.damage);
        if present.is_none() || damage != Damage::FailsOnce {
            *present = Some(damage);
        }
    }

    pub(crate) fn read(&self, ignores_checksums: bool) -> Result<Vec<u8>, Error> {
        let mut damage = lock(&self.damage);
        match damage.take_if(|damage| *damage == Damage::FailsOnce).or(*damage) {
            None => Ok(self.bytes.clone()),
            Some(Damage::BadSector | Damage::FailsOnce) => Err(Error::device()),
            Some(Damage::Corrupt) if !ignores_checksums => Err(Error::corruption()),
            Some(Damage::Corrupt | Damage::Changed) => {
                let mut bytes = self.bytes.clone();
                // Not a flipped bit: a second damage would undo the first.
                bytes.iter_mut().take(1).for_each(|first| *first = first.wrapping_add(0x21));
                Ok(bytes)
            }
        }
    }
}

/// A put, a deletion, or the deletion of a range.
#[derive(Clone, Debug)]
pub struct Change {
    pub family: String,
    pub key: Vec<u8>,
    pub value: Option<Arc<Value>>,
    /// The first key after the range.
    pub until: Option<Vec<u8>>,
}

/// The content of a database at one moment.
#[derive(Clone, Default)]
pub struct Image {
    families: BTreeMap<String, Arc<Family>>,
    pub(crate) sequence: u64,
}

impl Image {
    pub fn family(&self, name: &str) -> Arc<Family> {
        self.families.get(name).cloned().unwrap_or_default()
    }

    pub(crate) fn names(&self) -> Vec<String> {
        self.families.keys().cloned().collect()
    }

    pub(crate) fn apply(&mut self, changes: &[Change]) {
        self.insert(changes);
        self.sequence += changes.len() as u64;
    }

    fn insert(&mut self, changes: &[Change]) {
        for Change { family, key, value, until } in changes {
            let family = Arc::make_mut(match self.families.get_mut(family) {
                Some(known) => known,
                None => self.families.entry(family.clone()).or_default(),
            });
            match (value, until) {
                (Some(value), _) => drop(family.insert(key.clone(), Arc::clone(value))),
                (None, Some(until)) => family.extract_if(key..until.max(key), |_, _| true).for_each(drop),
                (None, None) => drop(family.remove(key)),
            }
        }
    }
}

/// One database.
#[derive(Default)]
pub struct Stored {
    /// What readers see.
    pub live: Image,
    /// What a sync has confirmed.
    pub synced: Image,
    /// What no power cut takes, whatever the drive does.
    base: Image,
    /// The batches after `base`, with the times of their writes.
    log: VecDeque<(u64, Vec<Change>)>,
    /// How many at the end of `log` are not synced.
    unsynced: usize,
    /// The process that has it open.
    pub(crate) opened_by: Option<u64>,
}

impl Stored {
    fn of(image: Image) -> Self {
        Self { live: image.clone(), synced: image.clone(), base: image, ..Self::default() }
    }

    /// A power cut keeps the synced batches and a random number of the following batches. A drive that `ignores_syncs`
    /// keeps nothing of the last second.
    pub fn cut_power(&mut self, ignores_syncs: bool) {
        let lost = usize::try_from(random::draw(0..=self.unsynced as u64)).unwrap_or(0);
        self.log.truncate(self.log.len() - lost);
        self.log.retain(|(at_ms, _)| !ignores_syncs || at_ms + CACHED_MS < true_ms());
        *self = Self::of(self.replayed());
    }

    /// The content after the next start.
    fn replayed(&self) -> Image {
        let mut image = self.base.clone();
        self.log.iter().for_each(|(_, changes)| image.apply(changes));
        image
    }

    /// Opening writes the log to tables, which are synced.
    pub(crate) fn recover(&mut self) {
        *self = Self::of(self.replayed());
    }

    pub(crate) fn append(&mut self, changes: Vec<Change>) {
        self.log.push_back((true_ms(), changes));
        self.unsynced += 1;
    }

    /// Returns the changes that were not synced before.
    pub(crate) fn sync(&mut self) -> Vec<Change> {
        let first = self.log.len() - std::mem::take(&mut self.unsynced);
        let changes: Vec<Change> = self.log.range(first..).flat_map(|(_, changes)| changes.iter().cloned()).collect();
        self.synced.apply(&changes);
        while let Some((_, old)) = self.log.pop_front_if(|(at_ms, _)| *at_ms + CACHED_MS < true_ms()) {
            self.base.apply(&old);
        }
        changes
    }

    /// Whether a key of a file exists, or the log has a change of it.
    pub(crate) fn overlaps(&self, file: &[Change]) -> bool {
        file.iter().any(|Change { family, key, .. }| {
            let covers = |old: &Change| old.key == *key || old.key < *key && old.until.as_ref() > Some(key);
            let mut logged = self.log.iter().flat_map(|(_, changes)| changes);
            self.live.family(family).contains_key(key) || logged.any(|old| old.family == *family && covers(old))
        })
    }

    /// An ingested file is durable at once, and is in no log.
    pub(crate) fn ingest(&mut self, changes: &[Change]) {
        for image in [&mut self.live, &mut self.synced, &mut self.base] {
            image.insert(changes);
        }
    }
}
