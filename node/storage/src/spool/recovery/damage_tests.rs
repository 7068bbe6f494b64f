//! Disks that change acknowledged data: files of a spool are modified, truncated, deleted, swapped or replaced by older
//! versions. The spool must either open and account for every message, as complete or as damaged, or refuse and name a
//! file. It must never lose messages silently. Refused spools are repaired and checked again.
//!
//! Normal runs damage 50 spools, and 200 with `POSTHOUSE_TEST_FULL=1`. In a tenth of them the damage is in a recycled
//! log, which is the normal case some minutes after a start.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use posthouse_smtp::mail::Domain;

use crate::spool::db::{store, wal_prealloc};
use crate::spool::tests::{copy_dir, open, outcome, read, store_message, update};
use crate::spool::write::upkeep;
use crate::spool::*;

/// Random numbers from a seed that is printed (xorshift64).
struct Dice(u64);

impl Dice {
    fn seeded() -> Self {
        let given = std::env::var("POSTHOUSE_SEED").ok().and_then(|text| text.parse().ok());
        let is_full = std::env::var_os("POSTHOUSE_TEST_FULL").is_some();
        let seed: u64 =
            given.unwrap_or_else(|| if is_full { posthouse_runtime::clock::now_ms().unsigned_abs() } else { 1 });
        println!("DAMAGE: seed {seed} (POSTHOUSE_SEED={seed} rolls the same again)");
        Self(seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1)
    }

    fn roll(&mut self, sides: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        usize::try_from(self.0 >> 16).unwrap() % sides.max(1)
    }
}

/// The ways to damage a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Harm {
    Flip,
    Truncate,
    Remove,
    Swap,
    Restore,
}

const HARMS: [Harm; 5] = [Harm::Flip, Harm::Truncate, Harm::Remove, Harm::Swap, Harm::Restore];
/// Every tenth round uses recycled logs, which are large and slow to copy.
const RECYCLED_LOG_EVERY: usize = 10;
/// Logs consist of blocks that start with a header with the log's number (db/log_format.h).
const LOG_BLOCK_BYTES: usize = 32 * 1024;

/// A spool with messages in tables, blob files, files of large messages and the log, and an older copy of it.
struct Original {
    _dir: tempfile::TempDir,
    now: PathBuf,
    before: PathBuf,
    messages: BTreeMap<MessageId, Vec<u8>>,
    /// If set, only this log is damaged, and only up to this length.
    log: Option<(String, usize)>,
}

async fn original(dice: &mut Dice) -> Original {
    let dir = tempfile::tempdir().unwrap();
    let (now, before) = (dir.path().join("now"), dir.path().join("before"));
    let mut messages = BTreeMap::new();
    for phase in 0..4 {
        // Opening moves the content of the log into tables and blob files.
        let (spool, report) = open(&now).await;
        assert!(report.quarantined.is_empty());
        add_messages(dice, &spool, &mut messages).await;
        if phase == 2 {
            copy_dir(&now, &before);
        }
        drop(spool);
    }
    // The messages of the last phase are still in the log.
    Original { _dir: dir, now, before, messages, log: None }
}

/// Stores messages of all sizes and delivers some.
async fn add_messages(dice: &mut Dice, spool: &Spool, messages: &mut BTreeMap<MessageId, Vec<u8>>) {
    for number in 0..12 {
        let size = match number {
            0 => 6 * CHUNK_BYTES + dice.roll(CHUNK_BYTES),
            1..4 => CHUNK_BYTES + dice.roll(CHUNK_BYTES),
            4..8 => 5_000 + dice.roll(60_000),
            _ => 100 + dice.roll(3_000),
        };
        let bytes: Vec<u8> = (0..size).map(|_| u8::try_from(dice.roll(256)).unwrap()).collect();
        // Without room in the cache, a message of this size gets a file.
        let _full = spool.state.recent.take_all_room();
        messages.insert(store_message(spool, &bytes, &["a@x.example"]).await, bytes);
    }
    for _ in 0..2 {
        let id = *messages.keys().nth(dice.roll(messages.len())).unwrap();
        spool.update(update(id, vec![outcome(0, RecipientState::Delivered)])).await.unwrap();
        messages.remove(&id);
    }
}

/// The log in use.
fn newest_log(dir: &Path) -> PathBuf {
    let entries = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    entries.filter(|path| path.extension().is_some_and(|end| end == "log")).max().unwrap()
}

/// Length of the log's own content, and of its file. The rest belongs to an older log.
fn own_part(log: &Path) -> (usize, usize) {
    let bytes = std::fs::read(log).unwrap();
    let name = log.file_stem().unwrap().to_string_lossy();
    let number = name.parse::<u32>().unwrap().to_le_bytes();
    let own = bytes.chunks(LOG_BLOCK_BYTES).take_while(|block| block.get(7..11) == Some(&number[..]));
    (own.count() * LOG_BLOCK_BYTES, bytes.len())
}

/// The same spool some minutes after a start, when its newest messages are in a recycled log. What an older log left
/// behind them is no damage.
async fn recycled(dice: &mut Dice, original: &Original) -> Original {
    let dir = tempfile::tempdir().unwrap();
    let (works, now, before) = (dir.path().join("works"), dir.path().join("now"), dir.path().join("before"));
    copy_dir(&original.now, &works);
    let (spool, _) = open(&works).await;
    let first = newest_log(&works);
    wal_prealloc::fill(&Arc::downgrade(&spool.store), Duration::ZERO).await;
    let mut messages = original.messages.clone();
    while first.exists() {
        messages.insert(store_message(&spool, b"first", &["a@x.example"]).await, b"first".to_vec());
    }
    let log = loop {
        // RocksDB may end this log early while the one before is being flushed.
        spool.store.db.wait_for_compact(&rocksdb::WaitForCompactOptions::default()).unwrap();
        let log = newest_log(&works);
        let (end, length) = own_part(&log);
        if end < length / 2 {
            break log;
        }
        // The log before may also have ended late, and left too little padding for this one.
        wal_prealloc::fill(&Arc::downgrade(&spool.store), Duration::ZERO).await;
    };
    let name = log.file_name().unwrap().to_string_lossy().into_owned();
    std::fs::create_dir(&before).unwrap();
    std::fs::copy(&log, before.join(&name)).unwrap();
    add_messages(dice, &spool, &mut messages).await;
    // Copied while the spool is open, because closing truncates the log; and while nothing is flushed, because the
    // files are copied one after the other.
    spool.store.db.wait_for_compact(&rocksdb::WaitForCompactOptions::default()).unwrap();
    copy_dir(&works, &now);

    let (end, length) = own_part(&now.join(&name));
    assert!(end < length, "the run is void: {name} ends at {end} of {length}");
    Original { _dir: dir, now, before, messages, log: Some((name, end)) }
}

/// The files that hold messages, or list such files.
fn files(dir: &Path) -> Vec<PathBuf> {
    let holds = |name: &str| {
        ["MANIFEST", "CURRENT"].iter().any(|start| name.starts_with(start))
            || [".log", ".sst", ".blob"].iter().any(|end| name.ends_with(end))
    };
    let entries = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let mut found: Vec<_> = entries
        .filter(|path| holds(&path.file_name().unwrap().to_string_lossy()))
        .filter(|path| path.metadata().unwrap().len() > 0)
        .collect();
    found.sort();
    found
}

/// Damages a file in `dir`, a copy of `original`. Returns what was done, or `None` if it changed nothing.
fn harm(dice: &mut Dice, dir: &Path, original: &Original, kind: Harm) -> Option<String> {
    let files = files(dir);
    let path = match &original.log {
        Some((log, _)) => files.iter().find(|file| file.ends_with(log)).unwrap(),
        None => &files[dice.roll(files.len())],
    };
    let name = |path: &Path| path.file_name().unwrap().to_string_lossy().into_owned();
    let bytes = std::fs::read(path).unwrap();
    let length = original.log.as_ref().map_or(bytes.len(), |(_, end)| *end);
    let what = match kind {
        Harm::Flip => {
            let mut bytes = bytes.clone();
            let at = dice.roll(length);
            bytes[at] ^= 1 << dice.roll(8);
            std::fs::write(path, &bytes).unwrap();
            format!("{} flipped at {at} of {length}", name(path))
        }
        Harm::Truncate => {
            let keep = dice.roll(length);
            std::fs::write(path, &bytes[..keep]).unwrap();
            format!("{} cut to {keep} of {length}", name(path))
        }
        Harm::Remove => {
            std::fs::remove_file(path).unwrap();
            format!("{} removed", name(path))
        }
        Harm::Swap => {
            let other = &files[dice.roll(files.len())];
            let others = std::fs::read(other).unwrap();
            if others == bytes {
                return None;
            }
            std::fs::write(path, others).unwrap();
            std::fs::write(other, bytes).unwrap();
            format!("{} and {} exchanged", name(path), name(other))
        }
        Harm::Restore => {
            let olds: Vec<_> = self::files(&original.before)
                .into_iter()
                .filter(|old| std::fs::read(old).unwrap() != std::fs::read(dir.join(name(old))).unwrap_or_default())
                .collect();
            let old = &olds[dice.roll(olds.len())];
            std::fs::copy(old, dir.join(name(old))).unwrap();
            format!("{} put back as it was", name(old))
        }
    };
    Some(what)
}

/// What a damaged spool still has.
#[derive(Debug, Default)]
struct Found {
    whole: usize,
    reported: usize,
    silent: Vec<MessageId>,
}

async fn count_messages(spool: &Spool, messages: &BTreeMap<MessageId, Vec<u8>>) -> Found {
    let mut found = Found::default();
    for (id, bytes) in messages {
        let quarantined: Vec<_> =
            spool.quarantine().entries().await.unwrap().into_iter().map(|message| message.id).collect();
        match spool.open_message(*id).await {
            Ok(None) if quarantined.contains(id) => found.reported += 1,
            Ok(None) => found.silent.push(*id),
            Err(_) => found.reported += 1,
            Ok(Some(_)) => match read(spool, *id).await {
                Ok(same) if same == *bytes => found.whole += 1,
                Ok(_) => panic!("{id} was read as whole and is not what was accepted"),
                Err(_) => found.reported += 1,
            },
        }
    }
    found
}

/// Repairs a refused spool. Messages count as reported if the repair lists them, or reports that unnamed ones may be
/// missing.
async fn repair_and_check(dir: &Path, messages: &BTreeMap<MessageId, Vec<u8>>) -> Found {
    let holder = tempfile::tempdir().unwrap();
    let spool_dir = holder.path().join("spool");
    std::fs::rename(dir, &spool_dir).unwrap();
    std::fs::create_dir(dir).unwrap();
    let to_repair = spool_dir.clone();
    let repaired = run_blocking(move || repair(&to_repair, "then")).await.unwrap();
    assert!(repaired.kept.join("CURRENT").exists() || repaired.kept.read_dir().unwrap().count() > 0);
    let (spool, report) = open(&spool_dir).await;
    assert_eq!(report.kept as usize, repaired.messages as usize + repaired.damaged.len(), "{report:?} {repaired:?}");
    let mut found = count_messages(&spool, messages).await;
    // The messages in a damaged part of a log cannot be named.
    let nameless = repaired.short.is_some() || repaired.unread.iter().any(|what| what.contains("may be missing"));
    let named = |id: &MessageId| repaired.lost.contains(id) || repaired.damaged.contains(id) || nameless;
    let before = found.silent.len();
    found.silent.retain(|id| !named(id));
    found.reported += before - found.silent.len();
    found
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_spool_loses_no_message_silently() {
    let spools = if std::env::var_os("POSTHOUSE_TEST_FULL").is_some() { 200 } else { 50 };
    let mut dice = Dice::seeded();
    let original = original(&mut dice).await;
    let recycled = recycled(&mut dice, &original).await;
    let (mut refused, mut whole, mut reported, mut silent) = (0, 0, 0, Vec::new());
    let (mut repairs, mut stored, mut again) = (0, 0, 0);
    let mut done = 0;
    while done < spools {
        let round = done / HARMS.len();
        let original = if round.is_multiple_of(RECYCLED_LOG_EVERY) { &recycled } else { &original };
        let dir = tempfile::tempdir().unwrap();
        copy_dir(&original.now, dir.path());
        let Some(what) = harm(&mut dice, dir.path(), original, HARMS[done % HARMS.len()]) else { continue };
        done += 1;
        let at = dir.path().to_owned();
        let opened =
            run_blocking(move || Spool::open(&at, ("test", 1), "n1", TrackingLimits::default(), &Scope::new())).await;
        match opened {
            Err(error) => {
                let text = error.to_string();
                let files = [".log", ".sst", "MANIFEST", "CURRENT", ".blob"];
                let named = files.iter().any(|file| text.contains(file));
                refused += 1;
                if !named {
                    silent.push(format!("{what}: refused without naming a file: {text}"));
                }
                // A normal run repairs a third of them.
                if spools > 50 || refused % 3 == 0 {
                    let checked = repair_and_check(dir.path(), &original.messages).await;
                    println!("{what}: {checked:?}");
                    repairs += 1;
                    stored += original.messages.len();
                    again += checked.whole;
                    if !checked.silent.is_empty() {
                        silent.push(format!("{what}: repaired without {} messages: {text}", checked.silent.len()));
                    }
                }
            }
            Ok((spool, report)) => {
                let found = count_messages(&spool, &original.messages).await;
                whole += found.whole;
                reported += found.reported;
                if !found.silent.is_empty() {
                    silent.push(format!(
                        "{what}: {} of {} messages; {report:?}",
                        found.silent.len(),
                        original.messages.len()
                    ));
                }
            }
        }
    }
    println!(
        "DAMAGE {spools} spools of {} messages, or {} where a log is written over an older one: {refused} refused \
         naming a file; in the others {whole} messages whole, {reported} reported as damaged; {repairs} of the refused \
         repaired: {again} of {stored} messages whole; fewer messages without a word in {}",
        original.messages.len(),
        recycled.messages.len(),
        silent.len()
    );
    assert!(silent.is_empty(), "{}", silent.join("\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flipped_bit_in_the_log_costs_few_messages() {
    let dir = tempfile::tempdir().unwrap();
    let (now, copy) = (dir.path().join("now"), dir.path().join("spool"));
    let (spool, _) = open(&now).await;
    let mut messages = BTreeMap::new();
    for number in 0..40_u8 {
        let bytes = vec![number; 12_000];
        messages.insert(store_message(&spool, &bytes, &["a@x.example"]).await, bytes);
    }
    // The delivery of the first message is recorded after the damage.
    let (done, _) = messages.pop_first().unwrap();
    spool.update(update(done, vec![outcome(0, RecipientState::Delivered)])).await.unwrap();
    copy_dir(&now, &copy);
    let mut logs = files(&copy).into_iter().filter(|file| file.extension().is_some_and(|end| end == "log"));
    let found = logs.find_map(|log| {
        let bytes = std::fs::read(&log).unwrap();
        let at = bytes.windows(100).position(|part| part == [20_u8; 100])?;
        Some((log, bytes, at))
    });
    let (log, mut bytes, at) = found.unwrap();
    bytes[at] ^= 1;
    std::fs::write(log, bytes).unwrap();

    let to_repair = copy.clone();
    let repaired = run_blocking(move || repair(&to_repair, "then")).await.unwrap();
    assert!(repaired.unread.iter().any(|what| what.starts_with("1 damaged blocks of")), "{repaired:?}");
    let (spool, _) = open(&copy).await;
    let found = count_messages(&spool, &messages).await;
    let missing: Vec<u8> = found.silent.iter().map(|id| messages[id][0]).collect();
    // A block holds two of these messages and parts of two others.
    assert!(missing.contains(&20) && missing.iter().all(|number| (20..24).contains(number)), "{missing:?}");
    assert_eq!(found.whole + missing.len(), messages.len(), "{found:?}");
    assert!(spool.open_message(done).await.unwrap().is_none(), "it would be sent again");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_blob_does_not_fail_compactions() {
    let dir = tempfile::tempdir().unwrap();
    let (spool, _) = open(dir.path()).await;
    for number in 0..6 {
        store_message(&spool, &[number; 10_000], &["a@x.example"]).await;
        // Each message gets a file of its own. A compaction moves the content of the oldest quarter of them.
        spool.store.db.flush_cf(&spool.store.family(store::BODY).unwrap()).unwrap();
    }
    // RocksDB rewrites the lowest files once when no snapshot is open. This makes it do so now.
    store_message(&spool, b"newer", &["a@x.example"]).await;
    drop(spool.store.db.snapshot());
    spool.store.db.wait_for_compact(&rocksdb::WaitForCompactOptions::default()).unwrap();
    drop(spool);
    // After a start, unused files are gone and no content has been read.
    let (spool, _) = open(dir.path()).await;
    let oldest = files(dir.path()).into_iter().find(|file| file.extension().is_some_and(|end| end == "blob")).unwrap();
    let mut bytes = std::fs::read(&oldest).unwrap();
    bytes[1000] ^= 1;
    std::fs::write(&oldest, bytes).unwrap();
    let report = spool.verify().await.unwrap();
    assert_eq!((report.whole, report.quarantined.len()), (6, 1), "{report:?}");

    let store = Arc::clone(&spool.store);
    let compacted = run_blocking(move || {
        upkeep::update_blob_gc(&store, u64::MAX).unwrap();
        let mut thorough = rocksdb::CompactOptions::default();
        thorough.set_bottommost_level_compaction(rocksdb::BottommostLevelCompaction::Force);
        let body = store.family(store::BODY).unwrap();
        store.db.compact_range_cf_opt(&body, None::<&[u8]>, None::<&[u8]>, &thorough);
    });
    compacted.await;
    store_message(&spool, b"another", &["a@x.example"]).await;
    // Nothing was discarded, so after its release the message has the same damaged content.
    let damaged = report.quarantined[0].id;
    assert!(spool.quarantine().resolve(damaged, posthouse_runtime::clock::now_ms(), true, "admin").await.unwrap());
    let read = read(&spool, damaged).await;
    assert!(
        matches!(&read, Err(SpoolError::Damaged { reason, .. }) if reason.contains("checksum is wrong")),
        "{read:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_linked_spool_is_repaired_on_its_own_disk() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (link, disk) = (dir.path().join("spool"), disk.path().canonicalize().unwrap());
    std::fs::create_dir(disk.join("mail")).unwrap();
    std::os::unix::fs::symlink(disk.join("mail"), &link).unwrap();
    let (spool, _) = open(&link).await;
    let id = store_message(&spool, b"message", &["a@x.example"]).await;
    spool.close().await;
    drop(spool);
    let at = link.clone();
    let repaired = run_blocking(move || repair(&at, "then")).await.unwrap();
    assert_eq!((repaired.messages, repaired.kept), (1, disk.join("mail.damaged-then")));
    assert!(link.is_symlink());
    // Where two directories cannot be swapped at once, the place of the spool is empty for a moment.
    std::fs::rename(disk.join("mail"), disk.join("mail.repaired")).unwrap();
    let (spool, _) = open(&link).await;
    assert_eq!(read(&spool, id).await.unwrap(), b"message");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repair_repeats_no_delivery() {
    let dir = tempfile::tempdir().unwrap();
    let (now, before) = (dir.path().join("spool"), dir.path().join("before"));
    let (spool, _) = open(&now).await;
    let done = store_message(&spool, b"done", &["a@x.example"]).await;
    let half = store_message(&spool, b"half", &["a@x.example", "b@y.example"]).await;
    let waits = store_message(&spool, b"waits", &["a@x.example"]).await;
    drop(spool);
    // Each start moves the content of the log into tables.
    let (spool, _) = open(&now).await;
    copy_dir(&now, &before);
    for id in [half, done] {
        spool.update(update(id, vec![outcome(0, RecipientState::Delivered)])).await.unwrap();
    }
    drop(spool);
    drop(open(&now).await);

    // All tables are intact, but the MANIFEST is the one from before the deliveries, and the logs are gone. So the
    // database as a whole does not contain the deliveries.
    for log in files(&now).into_iter().filter(|file| file.extension().is_some_and(|end| end == "log")) {
        std::fs::remove_file(log).unwrap();
    }
    for file in files(&before) {
        let name = file.file_name().unwrap().to_string_lossy().into_owned();
        if name == "CURRENT" || name.starts_with("MANIFEST") {
            std::fs::copy(&file, now.join(name)).unwrap();
        }
    }
    let options = rocksdb::Options::default();
    let believed = store::Db::open_cf_descriptors_read_only(&options, &now, store::families(), false).unwrap();
    let known = believed.get_cf(&believed.cf_handle(store::META).unwrap(), store::key(done)).unwrap();
    assert!(known.is_some(), "the run is void: by the old list nobody has the message");
    drop(believed);
    let at = now.clone();
    let repaired = run_blocking(move || repair(&at, "then")).await.unwrap();
    assert_eq!((repaired.messages, repaired.damaged.len(), repaired.lost.len()), (2, 0, 0), "{repaired:?}");

    let (spool, _) = open(&now).await;
    let told = spool.take_arrivals().await.unwrap().into_iter().map(|arrival| {
        let domains = arrival.domains.into_iter();
        (
            arrival.id,
            Vec::from_iter(domains.map(|one| (one.domain, one.due_ms, one.unreached, one.delay_notice_pending))),
        )
    });
    let due = |name: &str| vec![(Domain::parse(name).ok(), 0, false, true)];
    assert_eq!(told.collect::<Vec<_>>(), [(half, due("y.example")), (waits, due("x.example"))]);
}
