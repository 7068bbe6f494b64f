//! Tests of the spool on a real RocksDB. A crash is simulated by copying the directory while the spool works.
#![allow(clippy::unwrap_used)]

use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use posthouse_policy::connector::ShadowPolicy;
use posthouse_smtp::mail::{Domain, Envelope, ForwardPath, ReversePath};

use super::db::{record, store};
use super::write::large_body::{LargeBody, ingest_with_retry};
use super::write::upkeep;
use super::*;

pub(super) const NOW: i64 = 1_795_000_000_000;
/// Size of a message that the cache does not take, so that it gets a file of its own.
pub(super) const WITH_FILE_BYTES: usize = 26 * CHUNK_BYTES;

pub(super) fn new_message(recipients: &[&str]) -> NewMessage {
    NewMessage {
        envelope: Envelope::new(
            ReversePath::try_from("printer@corp.example".to_owned()).unwrap(),
            recipients.iter().map(|text| ForwardPath::try_from((*text).to_owned()).unwrap()),
        ),
        original_sender: None,
        original_recipients: Vec::new(),
        held_by: None,
        message_id: "<one@corp.example>".to_owned(),
        source_addr: "10.1.2.3".parse().unwrap(),
        front: Some("f1".to_owned()),
        connector: "printers".to_owned(),
        session_id: "0A1B".to_owned(),
        helo: "printer".to_owned(),
        user: None,
        tls: None,
        subject: "scan".to_owned(),
        header_sender: String::new(),
        shadow: ShadowPolicy::Off,
        size: 0,
        received_at_ms: posthouse_runtime::clock::now_ms(),
    }
}

pub(super) async fn open(dir: &Path) -> (Spool, RecoveryReport) {
    let dir = dir.to_owned();
    // The committer of a dropped spool may release the lock a little later.
    for _ in 0..3000 {
        let at = dir.clone();
        match run_blocking(move || Spool::open(&at, ("test", 1), "n1", TrackingLimits::default(), &Scope::new())).await
        {
            Err(SpoolError::Locked { .. }) => tokio::time::sleep(Duration::from_millis(10)).await,
            opened => return opened.unwrap(),
        }
    }
    panic!("the lock was never let go");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_record_names_its_owner() {
    let dir = tempfile::tempdir().unwrap();
    let at = dir.path().to_owned();
    let opened =
        run_blocking(move || Spool::open(&at, ("test", 7), "n7", TrackingLimits::default(), &Scope::new())).await;
    let (spool, _) = opened.unwrap();
    let id = store_message(&spool, b"x\r\n", &["a@x.example"]).await;
    assert_eq!(spool.store.record(id).unwrap().unwrap().owner, 7);
    spool.close().await;
    drop(spool);
    let (spool, _) = open(dir.path()).await;
    let record = spool.store.record(id).unwrap().unwrap();
    assert_eq!((record.id, record.owner, record.epoch), (id, 1, 1), "no other node has it: the new member owns it");
}

#[test]
fn an_arrival_lists_each_domain_once() {
    let message = new_message(&["a@y.example", "postmaster", "b@x.example", "c@y.example"]);
    let record = MessageRecord::new(MessageId(1), (1, 1), message, record::BodyHasher::new().finish(1));
    let told = Arrival::of(&record).domains.into_iter().map(|told| told.domain);
    assert_eq!(told.collect::<Vec<_>>(), [None, Domain::parse("x.example").ok(), Domain::parse("y.example").ok()]);
}

#[tokio::test(flavor = "multi_thread")]
async fn upkeep_runs_by_itself() {
    let dir = tempfile::tempdir().unwrap();
    let (at, scope) = (dir.path().to_owned(), Scope::new());
    let (limits, within) = (TrackingLimits { bytes: 0, ..TrackingLimits::default() }, scope.clone());
    let (spool, _) = run_blocking(move || Spool::open(&at, ("test", 1), "n1", limits, &within)).await.unwrap();
    let known = || spool.tracking().search(TrackingFilter { limit: 10, ..TrackingFilter::default() });
    store_message(&spool, b"x\r\n", &["a@x.example"]).await;
    assert_eq!(known().await.unwrap().len(), 1);
    // As after the delivery of a long queue.
    let freed_bytes = || spool.store.counters.freed_bytes.load(Ordering::Relaxed);
    spool.store.counters.freed_bytes.store(1 << 30, Ordering::Relaxed);
    // This starts upkeep at once.
    spool.tracking().set_retention(RetentionLimits::default());
    for _ in 0..1000 {
        if known().await.unwrap().is_empty() && freed_bytes() == 0 {
            break;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert!(known().await.unwrap().is_empty(), "nobody looks after the spool");
    assert_eq!(freed_bytes(), 0, "the space of what has left is not given back");
    scope.end();
}

async fn verified(spool: &Spool) -> VerifyReport {
    spool.verify().await.unwrap()
}

pub(super) async fn store_message(spool: &Spool, bytes: &[u8], recipients: &[&str]) -> MessageId {
    let mut append = spool.begin();
    let id = append.id();
    for piece in bytes.chunks(10_000) {
        append.write(piece.to_vec()).await.unwrap();
    }
    append.commit(new_message(recipients)).await.unwrap();
    id
}

pub(super) async fn read(spool: &Spool, id: MessageId) -> Result<Vec<u8>, SpoolError> {
    let mut message = spool.open_message(id).await?.unwrap();
    let mut bytes = Vec::new();
    while let Some(piece) = message.body.next_chunk().await? {
        bytes.extend(piece);
    }
    Ok(bytes)
}

pub(super) fn copy_dir(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    // Copy the watermark first, because after a power cut it may be older than the data, but never newer.
    let _ = std::fs::copy(from.join(watermark::FILE), to.join(watermark::FILE));
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        if entry.file_name() != "LOCK" && entry.file_name() != watermark::FILE {
            // If RocksDB has deleted a file in the meantime, it no longer needs it.
            let _ = std::fs::copy(entry.path(), to.join(entry.file_name()));
        }
    }
}

pub(super) fn outcome(index: usize, state: RecipientState) -> RecipientOutcome {
    RecipientOutcome {
        index,
        state,
        reply: "250 2.0.0 ok".to_owned(),
        next_attempt_ms: NOW + 60_000,
        unreached: false,
        delay_reported: false,
        attempted: true,
    }
}

pub(super) fn update(id: MessageId, outcomes: Vec<RecipientOutcome>) -> MessageUpdate {
    let event = TrackingEvent { at_ms: NOW, event: TrackingEventKind::Attempt, ..TrackingEvent::default() };
    MessageUpdate { outcomes, events: vec![event], ..MessageUpdate::new(id, NOW) }
}

#[tokio::test(flavor = "multi_thread")]
async fn small_and_large_messages_read_back_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let (spool, report) = open(dir.path()).await;
    assert_eq!(report, RecoveryReport::default());
    let mut messages = Vec::new();
    for size in [0, 1, 5_000, CHUNK_BYTES - 1, CHUNK_BYTES, CHUNK_BYTES + 1, 3 * CHUNK_BYTES + 17] {
        let bytes: Vec<u8> = (0..size).map(|at| (at % 251) as u8).collect();
        messages.push((store_message(&spool, &bytes, &["a@x.example"]).await, bytes));
    }
    drop(spool);
    let (spool, report) = open(dir.path()).await;
    assert_eq!((report.kept, report.quarantined.len()), (messages.len() as u64, 0));
    assert_eq!(verified(&spool).await, VerifyReport { whole: messages.len() as u64, ..VerifyReport::default() });
    let arrivals = spool.take_arrivals().await.unwrap();
    for (id, bytes) in &messages {
        assert_eq!(&read(&spool, *id).await.unwrap(), bytes);
        assert!(arrivals.iter().any(|arrival| arrival.id == *id && arrival.size == bytes.len() as u64));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_messages_survive_a_crash() {
    let dir = tempfile::tempdir().unwrap();
    let copies = tempfile::tempdir().unwrap();
    let (spool, _) = open(dir.path()).await;
    let acked = Arc::new(Mutex::new(Vec::new()));
    for cut in 0..4 {
        let (scope, before) = (Scope::new(), acked.lock().unwrap().len());
        for writer in 0..8u8 {
            let (spool, acked) = (spool.clone(), Arc::clone(&acked));
            scope.spawn_until_ended(async move {
                for round in 0..usize::MAX {
                    let bytes = vec![writer; 1000 + (round % 4) * 1000];
                    let id = store_message(&spool, &bytes, &["a@x.example"]).await;
                    acked.lock().unwrap().push((id, bytes));
                }
            });
        }
        let some = async {
            while acked.lock().unwrap().len() < before + 100 {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), some).await.expect("messages are committed");
        let promised = acked.lock().unwrap().clone();
        let to = copies.path().join(cut.to_string());
        let from = dir.path().to_owned();
        let target = to.clone();
        run_blocking(move || copy_dir(&from, &target)).await;
        // There is too little data for a flush, so the files, copied one after the other, match a state of the disk.
        scope.end();
        assert!(scope.join(Duration::from_secs(30)).await);
        let (copy, report) = open(&to).await;
        assert!(report.quarantined.is_empty(), "{report:?}");
        let report = verified(&copy).await;
        assert!(report.quarantined.is_empty(), "{report:?}");
        for (id, bytes) in promised {
            assert_eq!(read(&copy, id).await.unwrap(), bytes);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_uncommitted_message_leaves_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let (spool, _) = open(dir.path()).await;
    let mut left = spool.begin();
    let id = left.id();
    left.write(vec![7; 3 * CHUNK_BYTES]).await.unwrap();
    assert!(spool.store.chunk(id, 0).unwrap().is_some());
    // As after a crash, the chunks stay on disk.
    std::mem::forget(left);
    let dropped = {
        let mut dropped = spool.begin();
        dropped.write(vec![8; 3 * CHUNK_BYTES]).await.unwrap();
        dropped.id()
    };
    store_message(&spool, b"kept", &["a@x.example"]).await;
    assert!(spool.store.chunk(dropped, 0).unwrap().is_none(), "dropping a message removes its chunks");
    let copy = tempfile::tempdir().unwrap();
    copy_dir(dir.path(), copy.path());
    let (spool, report) = open(copy.path()).await;
    assert_eq!((report.kept, verified(&spool).await.abandoned), (1, 1));
    assert!(spool.store.chunk(id, 0).unwrap().is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn ingestion_uses_no_sequence_number() {
    let dir = tempfile::tempdir().unwrap();
    let (spool, _) = open(dir.path()).await;
    let take = |id: u64| {
        let store = Arc::clone(&spool.store);
        run_blocking(move || {
            let before = store.db.latest_sequence_number();
            let mut large = LargeBody::create(Arc::clone(&store), MessageId(id)).unwrap();
            large.put(4, b"x").unwrap();
            large.put(9, b"y").unwrap();
            let taken = large.ingest();
            assert_eq!(store.chunk(MessageId(id), 9).unwrap(), taken.is_ok().then(|| b"y".to_vec()));
            assert_eq!(store.db.latest_sequence_number(), before);
            taken
        })
    };
    // This must also work while a snapshot is open.
    let reading = spool.store.db.snapshot();
    assert_eq!(take(7).await, Ok(()));
    drop(reading);
    // A key within its range has the effect of a compaction that covers the range.
    let among = store::chunk_key(MessageId(8), 6);
    spool.store.db.put_cf(&spool.store.family(store::BODY).unwrap(), among, b"z").unwrap();
    assert_eq!(take(8).await, Err(SpoolError::Busy));
    assert!(!spool.store.is_failing() && arriving(dir.path()) == 0);
    spool.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_message_waits_for_a_compaction() {
    let dir = tempfile::tempdir().unwrap();
    let (spool, _) = open(dir.path()).await;
    let (store, among) = (Arc::clone(&spool.store), store::chunk_key(MessageId(8), 6));
    let begun = run_blocking(move || {
        store.db.put_cf(&store.family(store::BODY).unwrap(), among, b"z").unwrap();
        let mut large = LargeBody::create(Arc::clone(&store), MessageId(8)).unwrap();
        large.put(4, b"x").and_then(|()| large.put(9, b"y")).map(|()| large)
    });
    let (large, store, began) = (begun.await.unwrap(), Arc::clone(&spool.store), Instant::now());
    let clearing = async {
        tokio::time::sleep(Duration::from_millis(200)).await;
        run_blocking(move || {
            let body = store.family(store::BODY).unwrap();
            store.db.delete_cf(&body, among).unwrap();
            // Compact the last level too, so that nothing is left of the key.
            let mut thorough = rocksdb::CompactOptions::default();
            thorough.set_bottommost_level_compaction(rocksdb::BottommostLevelCompaction::Force);
            store.db.compact_range_cf_opt(&body, None::<&[u8]>, None::<&[u8]>, &thorough);
        })
        .await;
    };
    let (taken, ()) = tokio::join!(ingest_with_retry(large, Duration::from_secs(60)), clearing);
    assert_eq!(taken, Ok(()));
    assert!(began.elapsed() >= Duration::from_millis(200), "a key among its own was in its way");
    assert_eq!(spool.store.chunk(MessageId(8), 9).unwrap(), Some(b"y".to_vec()));
    spool.close().await;
}

/// Number of files of large messages that are still arriving.
fn arriving(dir: &Path) -> usize {
    let names = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name());
    names.filter(|name| name.to_string_lossy().starts_with("arriving-")).count()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_committed_large_message_survives_a_crash() {
    let dir = tempfile::tempdir().unwrap();
    let (spool, _) = open(dir.path()).await;
    let bytes: Vec<u8> = (0..WITH_FILE_BYTES + 17).map(|at| u8::try_from(at % 251).unwrap()).collect();
    let id = store_message(&spool, &bytes, &["a@x.example"]).await;
    let exact = store_message(&spool, &bytes[..WITH_FILE_BYTES], &["a@x.example"]).await;
    let logged = store_message(&spool, &bytes[..10 * CHUNK_BYTES], &["a@x.example"]).await;
    assert_eq!(arriving(dir.path()), 0, "the database took the files over");
    let copy = tempfile::tempdir().unwrap();
    copy_dir(dir.path(), copy.path());
    assert_eq!(read(&spool, id).await.unwrap(), bytes);
    let (crashed, report) = open(copy.path()).await;
    assert_eq!((report.kept, verified(&crashed).await.abandoned), (3, 0));
    for (id, length) in [(id, bytes.len()), (exact, WITH_FILE_BYTES), (logged, 10 * CHUNK_BYTES)] {
        assert!(read(&crashed, id).await.unwrap() == bytes[..length], "{length} bytes");
    }
    crashed.update(update(id, vec![outcome(0, RecipientState::Delivered)])).await.unwrap();
    assert!(crashed.open_message(id).await.unwrap().is_none());
    assert!(crashed.store.chunk(id, 7).unwrap().is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_uncommitted_large_message_leaves_no_file() {
    let dir = tempfile::tempdir().unwrap();
    let (spool, _) = open(dir.path()).await;
    let mut dropped = spool.begin();
    dropped.write(vec![8; WITH_FILE_BYTES]).await.unwrap();
    assert_eq!(arriving(dir.path()), 1);
    drop(dropped);
    assert_eq!(arriving(dir.path()), 0);
    let mut left = spool.begin();
    left.write(vec![7; WITH_FILE_BYTES]).await.unwrap();
    store_message(&spool, b"kept", &["a@x.example"]).await;
    let copy = tempfile::tempdir().unwrap();
    copy_dir(dir.path(), copy.path());
    assert_eq!(arriving(copy.path()), 1, "as a crash leaves it");
    let (spool, report) = open(copy.path()).await;
    assert_eq!((report.kept, verified(&spool).await.abandoned), (1, 1));
    assert_eq!(arriving(copy.path()), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_disk_refuses_large_messages() {
    let dir = tempfile::tempdir().unwrap();
    let (spool, _) = open(dir.path()).await;
    let mut message = spool.begin();
    message.write(vec![8; WITH_FILE_BYTES]).await.unwrap();
    spool.store.break_writes.store(true, Ordering::SeqCst);
    assert!(message.commit(new_message(&["a@x.example"])).await.is_err());
    assert!(spool.failing().is_some());
    assert_eq!(arriving(dir.path()), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_fails_only_the_large_message() {
    let dir = tempfile::tempdir().unwrap();
    let (spool, _) = open(dir.path()).await;
    let mut message = spool.begin();
    std::os::unix::fs::symlink("/dev/full", dir.path().join(format!("arriving-{}", message.id()))).unwrap();
    // RocksDB collects a megabyte before it writes.
    assert_eq!(message.write(vec![8; 30 * CHUNK_BYTES]).await, Err(SpoolError::NoRoom));
    drop(message);
    assert_eq!((spool.failing(), arriving(dir.path())), (None, 0));
    let bytes = vec![9; WITH_FILE_BYTES];
    let next = store_message(&spool, &bytes, &["a@x.example"]).await;
    assert!(read(&spool, next).await.unwrap() == bytes);
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_messages_are_quarantined_with_a_reason() {
    let dir = tempfile::tempdir().unwrap();
    let (spool, _) = open(dir.path()).await;
    let whole = store_message(&spool, b"whole", &["a@x.example"]).await;
    let missing = store_message(&spool, &vec![1; 2 * CHUNK_BYTES], &["a@x.example"]).await;
    let changed = store_message(&spool, b"changed", &["a@x.example"]).await;
    let shorter = store_message(&spool, b"shorter", &["a@x.example"]).await;
    let garbled = store_message(&spool, b"garbled", &["a@x.example"]).await;
    let db = &spool.store.db;
    let (meta, body) = (spool.store.family(store::META).unwrap(), spool.store.family(store::BODY).unwrap());
    db.delete_cf(&body, store::chunk_key(missing, 1)).unwrap();
    db.put_cf(&body, store::chunk_key(changed, 0), b"CHANGED").unwrap();
    db.put_cf(&body, store::chunk_key(shorter, 0), b"short").unwrap();
    db.put_cf(&meta, store::key(garbled), b"\x01{no").unwrap();
    db.flush_wal(true).unwrap();
    drop((meta, body));
    drop(spool);
    let (spool, report) = open(dir.path()).await;
    assert_eq!((report.kept, report.quarantined.len()), (4, 1), "records are read at once, bytes after that");
    let rest = verified(&spool).await;
    assert_eq!((rest.whole, rest.abandoned), (1, 0));
    assert_eq!((spool.stats().messages, spool.stats().bytes), (1, 5));
    assert_eq!(read(&spool, whole).await.unwrap(), b"whole");
    let all = [report.quarantined, rest.quarantined].concat();
    let reason = |id| all.iter().find(|message| message.id == id).unwrap().reason.to_string();
    assert!(reason(missing).contains("chunk 1 of 2 is missing"));
    assert!(reason(changed).contains("checksum"));
    assert!(reason(shorter).contains("5 bytes are stored, 7 were accepted"));
    assert!(reason(garbled).contains("decoded"));
    assert_eq!((spool.quarantine().entries().await.unwrap().len(), spool.stats().quarantined), (4, 4));
    assert!(spool.open_message(changed).await.unwrap().is_none());
    drop(spool);
    let (spool, report) = open(dir.path()).await;
    assert_eq!((report.kept, report.quarantined.len()), (1, 0));
    assert_eq!(spool.verify().await.unwrap(), VerifyReport { whole: 1, ..VerifyReport::default() });
    assert_eq!(spool.quarantine().entries().await.unwrap().len(), 4, "what was set aside stays");
    assert_eq!(spool.stats().quarantined, 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn changed_content_is_reported_as_damaged() {
    let dir = tempfile::tempdir().unwrap();
    let (spool, _) = open(dir.path()).await;
    let id = store_message(&spool, &vec![1; 2 * CHUNK_BYTES], &["a@x.example"]).await;
    drop(spool.state.recent.lock().remove(id));
    let body = spool.store.family(store::BODY).unwrap();
    spool.store.db.put_cf(&body, store::chunk_key(id, 1), vec![2; CHUNK_BYTES]).unwrap();
    assert!(matches!(read(&spool, id).await, Err(SpoolError::Damaged { .. })));
    spool.quarantine().add(id, NOW, "the checksum is wrong").await.unwrap();
    assert!(spool.open_message(id).await.unwrap().is_none());
    let trace = spool.tracking().search(TrackingFilter { id: Some(id), ..TrackingFilter::default() }).await.unwrap();
    assert_eq!(trace[0].events.last().unwrap().event, TrackingEventKind::Quarantined);
}

#[tokio::test(flavor = "multi_thread")]
async fn one_unreadable_message_does_not_fail_the_spool() {
    for unreadable in [1, 3] {
        let dir = tempfile::tempdir().unwrap();
        let (spool, _) = open(dir.path()).await;
        let mut messages = Vec::new();
        for number in 0..3 {
            messages.push(store_message(&spool, &[number; 10_000], &["a@x.example"]).await);
            // Puts each message into a file of its own.
            spool.store.db.flush_cf(&spool.store.family(store::BODY).unwrap()).unwrap();
            drop(spool.state.recent.lock().remove(messages[usize::from(number)]));
        }
        let files = std::fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().path());
        let mut blobs: Vec<_> = files.filter(|path| path.extension().is_some_and(|end| end == "blob")).collect();
        blobs.sort();
        assert_eq!(blobs.len(), 3);
        // The files are not open yet, and a missing file gives the same error as an unreadable sector.
        blobs.iter().take(unreadable).for_each(|path| std::fs::remove_file(path).unwrap());
        let opened = spool.open_message(messages[0]).await;
        assert_eq!((opened.is_ok(), spool.is_failing()), (unreadable == 1, unreadable == 3));
        assert!(matches!(read(&spool, messages[0]).await, Err(SpoolError::Io(_))));
        if unreadable == 1 {
            assert_eq!(read(&spool, messages[1]).await.unwrap(), [1; 10_000]);
            store_message(&spool, b"another", &["a@x.example"]).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_commits_share_syncs() {
    let dir = tempfile::tempdir().unwrap();
    let (spool, _) = open(dir.path()).await;
    let scope = Scope::new();
    let (writers, each) = (64, 20);
    for _ in 0..writers {
        let spool = spool.clone();
        scope.spawn(async move {
            for _ in 0..each {
                store_message(&spool, b"message", &["a@x.example"]).await;
            }
        });
    }
    assert!(scope.join(Duration::from_secs(60)).await);
    let stats = spool.stats();
    assert_eq!(stats.commits, writers * each);
    assert!(stats.syncs * 2 < stats.commits, "{stats:?}");
    assert!(stats.syncs >= each, "a writer waits for its own sync each time: {stats:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_delivery_is_synced_with_the_next_message() {
    let dir = tempfile::tempdir().unwrap();
    let (spool, _) = open(dir.path()).await;
    let (messages, began) = (200, Instant::now());
    for _ in 0..messages {
        let id = store_message(&spool, b"message", &["a@x.example"]).await;
        // Like a delivery worker, do not wait for the write.
        drop(spool.record_delivery(update(id, vec![outcome(0, RecipientState::Delivered)])).await.unwrap());
    }
    spool.close().await;
    let stats = spool.stats();
    assert_eq!((stats.commits, stats.messages), (messages, 0), "{stats:?}");
    // Deliveries are synced alone if no message follows within SYNC_DELAY_MAX, and once at the end.
    let alone = began.elapsed().as_millis() / SYNC_DELAY_MAX.as_millis() + 2;
    assert!(u128::from(stats.syncs) <= u128::from(messages) + alone, "deliveries have syncs of their own: {stats:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_acknowledged_after_a_failed_write() {
    let dir = tempfile::tempdir().unwrap();
    let (spool, _) = open(dir.path()).await;
    let before = store_message(&spool, b"before", &["a@x.example"]).await;
    let _ = spool.take_arrivals().await.unwrap();
    spool.store.break_writes.store(true, Ordering::SeqCst);
    let mut append = spool.begin();
    append.write(b"during".to_vec()).await.unwrap();
    assert!(append.commit(new_message(&["a@x.example"])).await.is_err());
    assert!(spool.failing().unwrap().contains("Input/output error"));
    // Nothing changes when the disk works again.
    spool.store.break_writes.store(false, Ordering::SeqCst);
    let append = spool.begin();
    assert!(matches!(append.commit(new_message(&["a@x.example"])).await, Err(SpoolError::Failing(_))));
    assert!(matches!(spool.update(update(before, vec![])).await, Err(SpoolError::Failing(_))));
    assert!(spool.take_arrivals().await.unwrap().is_empty(), "what is not durable is not delivered");
    drop(spool);
    let (spool, report) = open(dir.path()).await;
    assert_eq!((report.kept, spool.failing()), (1, None));
}

#[tokio::test(flavor = "multi_thread")]
async fn rocksdb_accepts_the_insert_hint() {
    let dir = tempfile::tempdir().unwrap();
    let (_spool, _) = open(dir.path()).await;
    let files = std::fs::read_dir(dir.path()).unwrap().map(|file| file.unwrap().path());
    let is_options = |path: &PathBuf| path.file_name().unwrap().to_string_lossy().starts_with("OPTIONS-");
    let text = std::fs::read_to_string(files.filter(is_options).max().unwrap()).unwrap();
    // RocksDB silently ignores a prefix extractor that it does not know. Five column families use it.
    assert_eq!(text.lines().filter(|line| line.trim() == store::INSERT_HINT).count(), 5);
}

#[test]
fn errors_name_the_damaged_blob_file() {
    let said = |reason: &str| store::open_error(Path::new("/spool"), reason).to_string();
    assert!(said("Corruption: VersionBuilder: Blob file #17 not found").contains("not found (000017.blob). With"));
    assert!(!said("Corruption: checksum mismatch in 000017.sst").contains(".blob"));
}

#[test]
fn repair_is_suggested_only_for_damage() {
    for (reason, is_damage) in [
        ("Corruption: checksum mismatch in 000017.sst", true),
        ("IO error: No space left on device: While open a file for appending: /spool/LOG", false),
        ("IO error: While open a file for appending: /spool/LOG: Read-only file system", false),
    ] {
        let said = store::open_error(Path::new("/spool"), reason).to_string();
        assert_eq!(said.contains("repair-spool"), is_damage, "{said}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_spool_opens_in_one_process_only() {
    let dir = tempfile::tempdir().unwrap();
    let (_spool, _) = open(dir.path()).await;
    let at = dir.path().to_owned();
    let second =
        run_blocking(move || Spool::open(&at, ("test", 1), "n1", TrackingLimits::default(), &Scope::new()).map(|_| ()))
            .await
            .unwrap_err();
    assert_eq!(second, SpoolError::Locked { dir: dir.path().to_owned() });
    assert!(second.to_string().contains("in use by another process"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_is_deleted_with_its_last_recipient() {
    let dir = tempfile::tempdir().unwrap();
    let (spool, _) = open(dir.path()).await;
    let id = store_message(&spool, &vec![1; WITH_FILE_BYTES], &["a@x.example", "b@y.example"]).await;
    let first = spool.update(update(id, vec![outcome(0, RecipientState::Delivered)])).await.unwrap();
    assert_eq!(first.status, Some(TrackingStatus::Deferred));
    let late = RecipientOutcome { delay_reported: true, ..outcome(1, RecipientState::Pending) };
    let deferred = spool.update(update(id, vec![late])).await.unwrap();
    assert_eq!(deferred.status, Some(TrackingStatus::Deferred));
    drop(spool);
    let (spool, report) = open(dir.path()).await;
    assert_eq!(report.kept, 1);
    let arrival = spool.take_arrivals().await.unwrap().remove(0);
    let domain = Domain::parse("y.example").ok();
    // The delay notice was sent, and a restart must not repeat it.
    assert_eq!(
        arrival.domains,
        [PendingDomain {
            domain,
            due_ms: NOW + 60_000,
            unreached: false,
            delay_notice_pending: false,
            ..arrival.domains[0]
        }]
    );
    let last = spool.update(update(id, vec![outcome(1, RecipientState::Failed)])).await.unwrap();
    assert_eq!(last.status, Some(TrackingStatus::Partial));
    assert!(spool.open_message(id).await.unwrap().is_none());
    assert!(spool.store.chunk(id, 0).unwrap().is_none() && spool.store.chunk(id, 19).unwrap().is_none());
    assert_eq!((spool.stats().messages, spool.stats().bytes), (0, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failure_is_reported_exactly_once() {
    let dir = tempfile::tempdir().unwrap();
    let (spool, _) = open(dir.path()).await;
    let id = store_message(&spool, b"message", &["a@x.example", "b@x.example"]).await;
    let _ = spool.take_arrivals().await.unwrap();
    let report = |about| {
        vec![DsnMessage {
            message: new_message(&["printer@corp.example"]),
            bytes: b"report".to_vec(),
            about: vec![about],
        }]
    };
    let failed = || MessageUpdate { reports: report(0), ..update(id, vec![outcome(0, RecipientState::Failed)]) };
    let deferred = MessageUpdate { reports: report(0), ..update(id, vec![outcome(1, RecipientState::Pending)]) };
    assert!(spool.update(deferred).await.unwrap().reports.is_empty(), "nothing happened to whom it is about");
    let queued = spool.update(failed()).await.unwrap().reports[0];
    assert!(spool.update(failed()).await.unwrap().reports.is_empty(), "the same failure is not reported twice");
    assert_eq!(spool.take_arrivals().await.unwrap().iter().map(|arrival| arrival.id).collect::<Vec<_>>(), vec![queued]);
    assert_eq!(read(&spool, queued).await.unwrap(), b"report");
    let copy = tempfile::tempdir().unwrap();
    copy_dir(dir.path(), copy.path());
    let (after, found) = open(copy.path()).await;
    assert_eq!(found.kept, 2);
    assert!(after.update(failed()).await.unwrap().reports.is_empty(), "nor after a crash");
}

/// Disk space of message content, including that of deleted messages.
pub(super) fn used(dir: &Path) -> u64 {
    let files = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap());
    let stored = |name: &str| name.ends_with(".sst") || name.ends_with(".blob");
    // RocksDB may delete files in the meantime.
    files
        .filter(|file| stored(&file.file_name().to_string_lossy()))
        .filter_map(|file| Some(file.metadata().ok()?.len()))
        .sum::<u64>()
}

/// Waits until at most `bytes` are used.
pub(super) async fn shrinks_to(dir: &Path, bytes: u64) {
    let deadline = tokio::time::Instant::now() + Duration::from_secs(60);
    while used(dir) > bytes {
        assert!(tokio::time::Instant::now() < deadline, "{} bytes are still used, not {bytes}", used(dir));
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn delivered_messages_free_their_space() {
    let dir = tempfile::tempdir().unwrap();
    let (spool, _) = open(dir.path()).await;
    let mut ids = Vec::new();
    for _ in 0..20 {
        ids.push(store_message(&spool, &vec![1; CHUNK_BYTES], &["a@x.example"]).await);
    }
    spool.store.db.flush_cf(&spool.store.family(store::BODY).unwrap()).unwrap();
    assert!(used(dir.path()) > 20 * CHUNK_BYTES as u64);
    for id in ids {
        spool.update(update(id, vec![outcome(0, RecipientState::Delivered)])).await.unwrap();
    }
    upkeep::compact(&spool.store, 1024 * 1024).unwrap();
    shrinks_to(dir.path(), CHUNK_BYTES as u64).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_closed_spool_refuses_messages() {
    let dir = tempfile::tempdir().unwrap();
    let (spool, _) = open(dir.path()).await;
    store_message(&spool, b"message", &["a@x.example"]).await;
    spool.close().await;
    spool.close().await;
    assert_eq!(spool.begin().commit(new_message(&["a@x.example"])).await, Err(SpoolError::Closed));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restart_remembers_space_to_free() {
    let dir = tempfile::tempdir().unwrap();
    let (spool, _) = open(dir.path()).await;
    let id = store_message(&spool, &vec![1; CHUNK_BYTES], &["a@x.example"]).await;
    spool.store.db.flush_cf(&spool.store.family(store::BODY).unwrap()).unwrap();
    spool.update(update(id, vec![outcome(0, RecipientState::Delivered)])).await.unwrap();
    spool.close().await;
    drop(spool);
    let (spool, _) = open(dir.path()).await;
    assert!(spool.store.counters.freed_bytes.load(Ordering::Relaxed) >= CHUNK_BYTES as u64);
}

#[tokio::test(flavor = "multi_thread")]
async fn closing_ends_background_work() {
    let dir = tempfile::tempdir().unwrap();
    let (spool, _) = open(dir.path()).await;
    let id = store_message(&spool, b"message", &["a@x.example"]).await;
    spool.close().await;
    let refused = spool.store.db.flush_cf(&spool.store.family(store::BODY).unwrap()).unwrap_err();
    assert_eq!(refused.kind(), rocksdb::ErrorKind::ShutdownInProgress, "{refused}");
    drop(spool);
    let (spool, _) = open(dir.path()).await;
    assert_eq!(read(&spool, id).await.unwrap(), b"message");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_backlog_arrives_in_pages() {
    let dir = tempfile::tempdir().unwrap();
    let (spool, _) = open(dir.path()).await;
    let mut ids = Vec::new();
    for _ in 0..25 {
        ids.push(store_message(&spool, b"message", &["a@x.example"]).await);
    }
    drop(spool);
    let (spool, _) = open(dir.path()).await;
    // A message deleted before its page does not appear.
    assert!(spool.delete(ids.remove(1), NOW, "test").await.unwrap());
    ids.push(store_message(&spool, b"new", &["a@x.example"]).await);
    let (mut told, mut pages) = (Vec::new(), 0);
    while told.len() < ids.len() {
        spool.arrived().await;
        told.extend(spool.take_arrivals().await.unwrap().into_iter().map(|arrival| arrival.id));
        pages += 1;
    }
    // New messages do not wait for the last page.
    told.sort();
    assert_eq!((told, pages), (ids, 3));
    assert!(spool.take_arrivals().await.unwrap().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn deliveries_during_verification_are_no_damage() {
    let dir = tempfile::tempdir().unwrap();
    let (spool, _) = open(dir.path()).await;
    let mut ids = Vec::new();
    for _ in 0..300 {
        ids.push(store_message(&spool, &[7; 3000], &["a@x.example"]).await);
    }
    drop(spool);
    let (spool, _) = open(dir.path()).await;
    let (report, ()) = tokio::join!(verified(&spool), async {
        for id in ids.iter().rev() {
            spool.update(update(*id, vec![outcome(0, RecipientState::Delivered)])).await.unwrap();
        }
    });
    assert!(report.quarantined.is_empty(), "{report:?}");
    assert_eq!((spool.stats().messages, spool.stats().bytes), (0, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn quarantined_messages_are_released_or_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let (spool, _) = open(dir.path()).await;
    let mut ids = Vec::new();
    for index in 0..3_u8 {
        let id = store_message(&spool, &vec![index; 300_000], &["a@x.example"]).await;
        assert!(
            !spool.record_crash(id, posthouse_runtime::clock::now_ms()).await.unwrap()
                && spool.record_crash(id, posthouse_runtime::clock::now_ms()).await.unwrap()
        );
        ids.push(id);
    }
    spool.take_arrivals().await.unwrap();
    assert_eq!((spool.stats().messages, spool.stats().quarantined), (0, 3));
    let aside = spool.quarantine().list().await.unwrap();
    assert_eq!(aside.iter().map(|message| message.id).collect::<Vec<_>>(), ids);
    assert!(aside[0].reason.is_crashed() && aside[0].record.as_ref().unwrap().length == 300_000, "{aside:?}");

    assert!(
        spool.quarantine().resolve(ids[0], posthouse_runtime::clock::now_ms(), true, "admin: mended").await.unwrap()
    );
    assert!(
        spool.quarantine().resolve(ids[1], posthouse_runtime::clock::now_ms(), false, "admin: junk").await.unwrap()
    );
    for (id, goes_on) in [(ids[0], true), (ids[1], false), (MessageId(1), true)] {
        assert!(
            !spool.quarantine().resolve(id, posthouse_runtime::clock::now_ms(), goes_on, "again").await.unwrap(),
            "it is decided"
        );
    }
    assert_eq!(spool.take_arrivals().await.unwrap()[0].id, ids[0]);
    assert_eq!((spool.stats().messages, spool.stats().bytes, spool.stats().quarantined), (1, 300_000, 1));
    assert!(
        !spool.record_crash(ids[0], posthouse_runtime::clock::now_ms()).await.unwrap(),
        "it has as many tries as any other message"
    );
    drop(spool);
    let (spool, report) = open(dir.path()).await;
    assert_eq!((report.kept, spool.quarantine().list().await.unwrap().len()), (1, 1));
    assert_eq!(read(&spool, ids[0]).await.unwrap(), vec![0; 300_000]);
    let trace =
        spool.tracking().search(TrackingFilter { id: Some(ids[1]), ..TrackingFilter::default() }).await.unwrap();
    assert_eq!(trace[0].events.last().map(|event| event.event), Some(TrackingEventKind::Deleted));
    assert_eq!(trace[0].status, TrackingStatus::Deleted);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_message_of_some_megabytes_is_read_from_memory() {
    let dir = tempfile::tempdir().unwrap();
    let (spool, _) = open(dir.path()).await;
    // Through the log, at once or at the end, and too large for the cache.
    for (chunks, is_cached) in [(3, true), (24, true), (25, false)] {
        let bytes: Vec<u8> = (0..chunks).flat_map(|chunk| vec![chunk; CHUNK_BYTES]).chain(*b"end").collect();
        let id = store_message(&spool, &bytes, &["a@x.example"]).await;
        let cached = spool.open_recent(id);
        assert_eq!(cached.is_some(), is_cached, "{chunks} chunks");
        assert_eq!(used(dir.path()) < CHUNK_BYTES as u64, is_cached, "only the largest has a file: {chunks} chunks");
        for mut reader in cached.into_iter().flat_map(|message| [message.body.share(), message.body]) {
            let mut found = Vec::new();
            while let Some(chunk) = reader.next_chunk().await.unwrap() {
                found.extend(chunk);
            }
            assert!(found == bytes, "{chunks} chunks");
        }
        assert!(read(&spool, id).await.unwrap() == bytes, "{chunks} chunks on disk");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_without_room_in_the_cache_gets_a_file() {
    let dir = tempfile::tempdir().unwrap();
    let (spool, _) = open(dir.path()).await;
    let bytes: Vec<u8> = (0..24).flat_map(|chunk| vec![chunk; CHUNK_BYTES]).chain(*b"end").collect();
    // The cache is full in the middle of the eleventh message.
    let mut open = Vec::new();
    for number in 1..=11 {
        let mut message = spool.begin();
        message.write(bytes.clone()).await.unwrap();
        assert_eq!(arriving(dir.path()), number / 11, "message {number}");
        open.push(message);
    }
    let last = open.pop().unwrap();
    let id = last.id();
    last.commit(new_message(&["a@x.example"])).await.unwrap();
    assert!(read(&spool, id).await.unwrap() == bytes);
}
