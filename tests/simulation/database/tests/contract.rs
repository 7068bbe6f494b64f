//! Holds the simulated database to RocksDB: the same calls give the same answers, and what RocksDB does after a cut log
//! or a flipped bit is an outcome that the simulation produces, too.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use posthouse_simulated_database::stored::{self, Damage};
use posthouse_simulated_machine::lock;
use posthouse_simulated_machine::random::Random;

const FAMILIES: [&str; 2] = ["default", "body"];

/// The same code for both databases.
macro_rules! client {
    ($name:ident, $library:ident) => {
        mod $name {
            use $library::{
                ColumnFamilyDescriptor, DB, DBCompressionType, Direction, IngestExternalFileOptions, IteratorMode,
                Options, ReadOptions, SstFileWriter, WriteBatch, WriteOptions,
            };

            use super::*;

            pub(crate) fn open(dir: &Path) -> DB {
                try_open(dir).unwrap()
            }

            fn try_open(dir: &Path) -> Result<DB, $library::Error> {
                let mut options = Options::default();
                options.create_if_missing(true);
                options.create_missing_column_families(true);
                options.set_compression_type(DBCompressionType::None);
                let families = FAMILIES.map(|name| ColumnFamilyDescriptor::new(name, options.clone()));
                DB::open_cf_descriptors(&options, dir, families)
            }

            /// Writes one batch with two values of 16 KiB, each of which gets a block of its own in a table.
            pub(crate) fn write_pair(db: &DB, number: u8, sync: bool) {
                let (mut batch, mut options) = (WriteBatch::default(), WriteOptions::default());
                (0..2).for_each(|half| batch.put([number, half], vec![number * 2 + half + b'a'; 16 << 10]));
                options.set_sync(sync);
                db.write_opt(batch, &options).unwrap();
            }

            /// The keys up to the first error, and its kind.
            pub(crate) fn keys(db: &DB) -> Vec<Result<Vec<u8>, String>> {
                let items = db.iterator_opt(IteratorMode::Start, ReadOptions::default());
                items
                    .map(|item| item.map(|(key, _)| key.to_vec()).map_err(|error| format!("{:?}", error.kind())))
                    .collect()
            }

            pub(crate) fn get(db: &DB, key: &[u8]) -> Result<bool, String> {
                db.get(key).map(|found| found.is_some()).map_err(|error| format!("{:?}", error.kind()))
            }

            /// Makes random calls, and returns all answers.
            pub(crate) fn answers(dir: &Path, seed: u64) -> Vec<String> {
                let (mut random, mut answers) = (Random::new(seed), Vec::new());
                for opening in 0..3 {
                    let db = open(dir);
                    answers
                        .push(format!("locked: {}", try_open(dir).is_err_and(|error| error.as_ref().contains("LOCK"))));
                    ingest(&db, opening);
                    let (family, mut snapshot) = (db.cf_handle(FAMILIES[1]).unwrap(), db.snapshot());
                    for _ in 0..150 {
                        answers.push(match random.below(8) {
                            0..3 => write(&db, &mut random),
                            3 => format!("{:?}", db.get_cf(&family, key(&mut random)).unwrap()),
                            4 => format!(
                                "{:?}",
                                snapshot.get_pinned_cf(&family, key(&mut random)).unwrap().map(|found| found.to_vec())
                            ),
                            5 => scan(&db, &mut random),
                            _ => {
                                let mut raw = snapshot.raw_iterator_cf_opt(&family, bounds(&mut random));
                                raw.seek(key(&mut random));
                                let first = format!("{:?}", raw.item());
                                raw.next();
                                let answer = format!("{first} {:?} {:?}", raw.item(), raw.status().is_ok());
                                drop(raw);
                                snapshot = db.snapshot();
                                answer
                            }
                        });
                    }
                }
                answers
            }

            fn ingest(db: &DB, opening: u8) {
                let (options, path) = (Options::default(), db.path().join("arriving"));
                let mut writer = SstFileWriter::create(&options);
                writer.open(&path).unwrap();
                writer.put([100 + opening], "ingested").and_then(|()| writer.finish()).unwrap();
                let mut options = IngestExternalFileOptions::default();
                options.set_move_files(true);
                options.set_snapshot_consistency(false);
                options.set_allow_global_seqno(false);
                db.ingest_external_file_cf_opts(&db.cf_handle(FAMILIES[1]).unwrap(), &options, vec![&path]).unwrap();
                assert!(!path.exists());
            }

            fn write(db: &DB, random: &mut Random) -> String {
                let mut batch = WriteBatch::default();
                for _ in 0..random.below(5) {
                    let (family, [low, high]) = (db.cf_handle(random.pick(&FAMILIES)).unwrap(), two_keys(random));
                    match random.below(8) {
                        0 => batch.delete_range_cf(&family, low, high),
                        1 | 2 => batch.delete_cf(&family, key(random)),
                        _ => batch.put_cf(&family, key(random), random.number().to_string()),
                    }
                }
                let (length, is_empty) = (batch.len(), batch.is_empty());
                db.write_opt(WriteBatch::from_data(batch.data()), &WriteOptions::default()).unwrap();
                format!("{length} {is_empty} {}", db.latest_sequence_number())
            }

            fn bounds(random: &mut Random) -> ReadOptions {
                let (mut options, [low, high]) = (ReadOptions::default(), two_keys(random));
                if random.one_in(2) {
                    options.set_iterate_lower_bound(low);
                }
                if random.one_in(2) {
                    options.set_iterate_upper_bound(high);
                }
                options
            }

            fn scan(db: &DB, random: &mut Random) -> String {
                let (from, family) = (key(random), db.cf_handle(random.pick(&FAMILIES)).unwrap());
                let [forward, reverse] =
                    [Direction::Forward, Direction::Reverse].map(|way| IteratorMode::From(&from, way));
                let mode = random.pick(&[IteratorMode::Start, IteratorMode::End, forward, reverse]);
                format!(
                    "{:?}",
                    db.iterator_cf_opt(&family, bounds(random), mode).map(Result::unwrap).collect::<Vec<_>>()
                )
            }
        }
    };
}

client!(real, rocksdb);
client!(simulated, posthouse_simulated_database);

/// Few keys, so that calls meet, and some that begin with another key.
fn key(random: &mut Random) -> Vec<u8> {
    (0..random.within(1..=2)).map(|_| random.pick(&[0, 1, 2, 3, 4])).collect()
}

fn two_keys(random: &mut Random) -> [Vec<u8>; 2] {
    let mut keys = [key(random), key(random)];
    keys.sort();
    keys[1].push(0);
    keys
}

fn file_in(dir: &Path, ending: &str) -> PathBuf {
    let files = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    files.filter(|path| path.extension().is_some_and(|end| end == ending)).max().unwrap()
}

#[test]
fn random_calls_give_the_same_answers() {
    for seed in 0..12 {
        let [first, second] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let (real, simulated) = (real::answers(first.path(), seed), simulated::answers(second.path(), seed));
        let different = real.iter().zip(&simulated).enumerate().find(|(_, (real, simulated))| real != simulated);
        assert_eq!(different, None, "seed {seed}");
    }
}

#[test]
fn a_cut_log_gives_what_a_power_cut_gives() {
    let mut possible = BTreeSet::new();
    for _ in 0..40 {
        let dir = tempfile::tempdir().unwrap();
        let db = simulated::open(dir.path());
        (0..5).for_each(|number| simulated::write_pair(&db, number, number == 1));
        lock(&stored::find(dir.path()).unwrap()).cut_power(false);
        possible.insert(simulated::keys(&simulated::open(dir.path())));
    }
    let mut seen = BTreeSet::new();
    for tenths in 0..=10 {
        let dir = tempfile::tempdir().unwrap();
        let db = real::open(dir.path());
        let (log, mut lengths) = (file_in(dir.path(), "log"), Vec::new());
        for number in 0..5 {
            real::write_pair(&db, number, number == 1);
            lengths.push(log.metadata().unwrap().len());
        }
        drop(db);
        let kept = lengths[1] + (lengths[4] - lengths[1]) * tenths / 10;
        std::fs::File::options().write(true).open(log).unwrap().set_len(kept).unwrap();
        seen.insert(real::keys(&real::open(dir.path())));
    }
    assert_eq!((seen.len(), seen), (4, possible));
}

#[test]
fn a_flipped_bit_fails_its_key_and_ends_a_range() {
    let [first, second] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let db = real::open(first.path());
    (0..3).for_each(|number| real::write_pair(&db, number, false));
    db.flush().unwrap();
    drop(db);
    let table = file_in(first.path(), "sst");
    let mut bytes = std::fs::read(&table).unwrap();
    let at = bytes.windows(8).position(|window| window == b"cccccccc").unwrap();
    bytes[at + 100] ^= 1;
    std::fs::write(table, bytes).unwrap();
    let real = real::open(first.path());

    let simulated = simulated::open(second.path());
    (0..3).for_each(|number| simulated::write_pair(&simulated, number, false));
    lock(&stored::find(second.path()).unwrap()).live.family("default")[&[1, 0][..]].set_damage(Damage::Corrupt);

    assert_eq!(real::keys(&real), [Ok(vec![0, 0]), Ok(vec![0, 1]), Err("Corruption".to_owned())]);
    assert_eq!(real::keys(&real), simulated::keys(&simulated));
    for key in [[0, 1], [1, 0], [1, 1]] {
        assert_eq!(real::get(&real, &key), simulated::get(&simulated, &key), "{key:?}");
    }
}
