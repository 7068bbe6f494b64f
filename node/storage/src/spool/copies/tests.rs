//! Tests of copies with two spools: frames of the first go to the second, without a network.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use posthouse_policy::connector::ShadowPolicy;

use crate::spool::db::store;
use crate::spool::tests::{new_message, open, outcome, read, update};
use crate::spool::*;

/// The first spool is that of node 1.
pub(super) const OWNER: CopyOwner = CopyOwner { node_id: 1, epoch: 1 };

pub(super) async fn open_second(dir: &Path) -> Spool {
    let dir = dir.to_owned();
    let opened =
        run_blocking(move || Spool::open(&dir, ("test", 2), "n2", TrackingLimits::default(), &Scope::new())).await;
    opened.unwrap().0
}

/// Commits a message for which another node gets a copy, in the background.
pub(in crate::spool) async fn send(
    spool: &Spool,
    bytes: &[u8],
    shadow: ShadowPolicy,
) -> (MessageId, oneshot::Receiver<Result<(), SpoolError>>) {
    let mut append = spool.begin();
    append.copy_early(shadow);
    let (id, bytes) = (append.id(), bytes.to_vec());
    let (done, committed) = oneshot::channel();
    Scope::new().spawn(async move {
        for piece in bytes.chunks(100_000) {
            append.write(piece.to_vec()).await.unwrap();
        }
        let message = NewMessage { shadow, ..new_message(&["a@x.example"]) };
        drop(done.send(append.commit(message).await));
    });
    (id, committed)
}

/// Stores the next frames in the second spool until the message is accepted.
pub(super) async fn copy_until(
    committed: &mut oneshot::Receiver<Result<(), SpoolError>>,
    link: &CopyLink,
    second: &Spool,
) -> Result<(), SpoolError> {
    loop {
        tokio::select! {
            biased;
            done = &mut *committed => return done.unwrap(),
            frame = link.next() => copy(frame.unwrap(), link, second).await,
        }
    }
}

pub(in crate::spool) async fn copy(frame: Frame, link: &CopyLink, second: &Spool) {
    let number = frame.number;
    second.copies().store_frame(&mut FrameStream::new(OWNER), frame).await.unwrap().await.unwrap().unwrap();
    link.confirm(number);
}

/// Queues the copies of `owner`'s messages, as a successor does in its `epoch`. Returns how many.
pub(super) async fn adopt(spool: &Spool, owner: CopyOwner, epoch: u64) -> Result<u64, SpoolError> {
    let (page, _) = spool.copies().list(owner, MessageId(0), 100).await?;
    let disposals = page.iter().map(|entry| (entry.id, Disposal::Adopt(RecordKey::Copy(owner))));
    spool.copies().dispose((epoch, None), "n1", disposals.collect()).await
}

/// Deletes the copy of a message as on a receipt from its owner and the owner's shadow.
pub(super) async fn delete_copy(spool: &Spool, id: MessageId, assignments: Option<u64>) -> Result<u64, SpoolError> {
    let disposal = Disposal::Delete(vec![RecordKey::Copy(OWNER)]);
    spool.copies().dispose((spool.copies().epoch(), assignments), "n1", vec![(id, disposal)]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_250_waits_for_the_second_copy() {
    let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let (first, second) = (open(dirs[0].path()).await.0, open_second(dirs[1].path()).await);
    let link = first.copies().open_link(1).await.unwrap().unwrap();
    for shadow in [ShadowPolicy::Prefer, ShadowPolicy::Require] {
        let (id, mut committed) = send(&first, b"scan\r\n", shadow).await;
        let frame = link.next().await.unwrap();
        assert!(tokio::time::timeout(Duration::from_millis(200), &mut committed).await.is_err(), "{shadow:?}");
        assert!(first.take_arrivals().await.unwrap().is_empty(), "nor is it delivered");
        copy(frame, &link, &second).await;
        committed.await.unwrap().unwrap();
        assert_eq!(first.take_arrivals().await.unwrap()[0].id, id);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_connection_decides_by_policy() {
    let dir = tempfile::tempdir().unwrap();
    let (first, _) = open(dir.path()).await;
    let link = first.copies().open_link(1).await.unwrap().unwrap();
    let (_, preferred) = send(&first, b"scan\r\n", ShadowPolicy::Prefer).await;
    link.next().await.unwrap();
    let (id, mut required) = send(&first, b"scan\r\n", ShadowPolicy::Require).await;
    link.next().await.unwrap();
    drop(link);
    preferred.await.unwrap().unwrap();
    assert!(tokio::time::timeout(Duration::from_millis(200), &mut required).await.is_err());
    first.copies().expire(tokio::time::Instant::now(), false).await;
    assert_eq!(required.await.unwrap(), Err(SpoolError::NotCopied));
    assert!(first.open_message(id).await.unwrap().is_none(), "the client sends it again");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_takeover_ends_the_wait_for_a_required_copy() {
    let dir = tempfile::tempdir().unwrap();
    let (first, _) = open(dir.path()).await;
    let link = first.copies().open_link(1).await.unwrap().unwrap();
    let (id, older) = send(&first, b"scan\r\n", ShadowPolicy::Require).await;
    link.next().await.unwrap();
    first.probe().await.unwrap();
    first.copies().begin_epoch(2).await.unwrap();
    let link = first.copies().open_link(2).await.unwrap().unwrap();
    let (_, newer) = send(&first, b"scan\r\n", ShadowPolicy::Require).await;
    let frame = link.next().await.unwrap();
    first.probe().await.unwrap();

    first.copies().expire(tokio::time::Instant::now(), true).await;
    assert!(first.open_message(id).await.unwrap().is_none(), "the successor would fetch it");
    assert_eq!(older.await.unwrap(), Err(SpoolError::NotCopied));
    link.confirm(frame.number);
    assert_eq!(newer.await.unwrap(), Ok(()));
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_become_messages_of_the_successor() {
    let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let (first, second) = (open(dirs[0].path()).await.0, open_second(dirs[1].path()).await);
    let link = first.copies().open_link(1).await.unwrap().unwrap();
    // In one piece, in some, and in a table file of its own.
    let _full = first.state.recent.take_all_room();
    let bodies = [1_000, 3 * CHUNK_BYTES + 10, 9 * CHUNK_BYTES + 10].map(|length| vec![b'x'; length]);
    let mut ids = Vec::new();
    for body in &bodies {
        let (id, mut committed) = send(&first, body, ShadowPolicy::Require).await;
        copy_until(&mut committed, &link, &second).await.unwrap();
        ids.push(id);
    }
    assert!(second.take_arrivals().await.unwrap().is_empty(), "copies are not delivered");
    assert_eq!(adopt(&second, OWNER, 9).await, Err(SpoolError::TakenOver), "in another epoch");
    assert_eq!(adopt(&second, OWNER, 1).await.unwrap(), 3);
    assert_eq!(adopt(&second, OWNER, 1).await.unwrap(), 0);
    assert_eq!(second.take_arrivals().await.unwrap().len(), 3);
    for (id, body) in ids.iter().zip(&bodies) {
        assert!(read(&second, *id).await.unwrap() == *body, "{} bytes", body.len());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_successor_that_is_taken_over_while_it_adopts_keeps_nothing_for_its_new_epoch() {
    let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let (first, second) = (open(dirs[0].path()).await.0, open_second(dirs[1].path()).await);
    let link = first.copies().open_link(1).await.unwrap().unwrap();
    let (id, mut committed) = send(&first, b"scan\r\n", ShadowPolicy::Require).await;
    copy_until(&mut committed, &link, &second).await.unwrap();
    let copies = Arc::clone(&second.state.copies);
    let adopted = second.alone(move |batch| {
        batch.check_epoch(1)?;
        copies.set_epoch(2);
        batch.adopt(id, RecordKey::Copy(OWNER), "n1").map(u64::from)
    });
    assert_eq!(adopted.await, Ok(1));
    assert_eq!(second.store.record(id).unwrap().unwrap().epoch, 1, "it belongs to the next successor");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_ends_with_its_message() {
    let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let (first, second) = (open(dirs[0].path()).await.0, open_second(dirs[1].path()).await);
    let link = first.copies().open_link(1).await.unwrap().unwrap();
    let (id, mut committed) = send(&first, b"scan\r\n", ShadowPolicy::Prefer).await;
    copy_until(&mut committed, &link, &second).await.unwrap();
    assert_eq!(second.copies().count().await.unwrap()[&OWNER].0, 1);
    first.update(update(id, vec![outcome(0, RecipientState::Delivered)])).await.unwrap();
    copy(link.next().await.unwrap(), &link, &second).await;
    assert!(second.copies().count().await.unwrap().is_empty());
    assert_eq!(adopt(&second, OWNER, 1).await.unwrap(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_machine_that_joins_again_sets_its_messages_apart() {
    let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let (first, second) = (open(dirs[0].path()).await.0, open_second(dirs[1].path()).await);
    let link = first.copies().open_link(1).await.unwrap().unwrap();
    let (copied, mut committed) = send(&first, b"scan\r\n", ShadowPolicy::Prefer).await;
    copy_until(&mut committed, &link, &second).await.unwrap();
    let (alone, committed) = send(&first, b"scan\r\n", ShadowPolicy::Off).await;
    committed.await.unwrap().unwrap();
    drop(link);
    first.close().await;
    drop(first);
    let again = open_second(dirs[0].path()).await;
    // Another node may have got them from a failed disk, too.
    assert!(again.open_message(copied).await.unwrap().is_none() && again.open_message(alone).await.unwrap().is_none());
    let (owner, (messages, _)) = again.copies().count().await.unwrap().pop_first().unwrap();
    assert!(owner.is_brought() && owner.node_id == 1 && messages == 2);
    adopt(&again, owner, FIRST_EPOCH).await.unwrap();
    assert_eq!(read(&again, copied).await.unwrap(), b"scan\r\n");
    assert_eq!(read(&again, alone).await.unwrap(), b"scan\r\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_without_any_copies_stay_when_a_machine_joins_again() {
    let dir = tempfile::tempdir().unwrap();
    let first = open(dir.path()).await.0;
    let (alone, committed) = send(&first, b"scan\r\n", ShadowPolicy::Off).await;
    committed.await.unwrap().unwrap();
    first.close().await;
    drop(first);
    assert!(open_second(dir.path()).await.open_message(alone).await.unwrap().is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn no_frame_follows_a_refused_one() {
    let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let (first, second) = (open(dirs[0].path()).await.0, open_second(dirs[1].path()).await);
    let link = first.copies().open_link(1).await.unwrap().unwrap();
    let (_, _committed) = send(&first, &vec![b'x'; CHUNK_BYTES + 10], ShadowPolicy::Prefer).await;
    let mut stream = FrameStream::new(OWNER);
    let (done, answer) = oneshot::channel();
    let frame = link.next().await.unwrap();
    assert!(frame.has_new());
    let refused = Change::StoreFrame { stream: stream.source.clone(), frame, done };
    assert!(refused.refuse_message(&SpoolError::NoRoom).is_none(), "the disk was full for a moment");
    assert_eq!(answer.await.unwrap(), Err(SpoolError::NoRoom));
    while link.next().await.is_some_and(|frame| frame.records.is_empty()) {}
    let (_, mut committed) = send(&first, b"scan\r\n", ShadowPolicy::Prefer).await;
    let next = link.next().await.unwrap();
    let stored = second.copies().store_frame(&mut stream, next).await.unwrap().await.unwrap();
    assert_eq!(stored, Err(SpoolError::NoRoom), "a message could lack a part");
    assert!(second.copies().count().await.unwrap().is_empty() && committed.try_recv().is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_incomplete_copy_is_found_at_rest_and_mended() {
    let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let (first, second) = (open(dirs[0].path()).await.0, open_second(dirs[1].path()).await);
    let link = first.copies().open_link(1).await.unwrap().unwrap();
    let mut ids = Vec::new();
    for _ in 0..2 {
        let (id, mut committed) = send(&first, &vec![b'x'; 2 * CHUNK_BYTES], ShadowPolicy::Require).await;
        copy_until(&mut committed, &link, &second).await.unwrap();
        ids.push(id);
    }
    second.store.db.delete_cf(&second.store.family(store::BODY).unwrap(), store::chunk_key(ids[0], 1)).unwrap();
    assert_eq!(second.check(false, |_| ()).await.unwrap().damaged_copies, 1);
    assert_eq!(second.copies().flawed(), [ids[0]]);
    let found = second.copies().examine(ids.clone(), true).await;
    assert_eq!(found.iter().map(|one| one.is_whole).collect::<Vec<_>>(), [false, true]);
    let chunk = CopyPart::Chunk { id: ids[0], chunk: 1, bytes: vec![b'x'; CHUNK_BYTES] };
    second.copies().store_part(chunk, "n1", None).await.unwrap();
    assert!(second.copies().examine(vec![ids[0]], true).await[0].is_whole && second.copies().flawed().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_that_takes_no_more_writes_still_gives_its_messages() {
    let dir = tempfile::tempdir().unwrap();
    let (spool, _) = open(dir.path()).await;
    let mut ids = Vec::new();
    for bytes in [&b"first\r\n"[..], &[b'x'; 300_000], b"third\r\n", b"delivered\r\n"] {
        let (id, committed) = send(&spool, bytes, ShadowPolicy::Off).await;
        committed.await.unwrap().unwrap();
        ids.push(id);
    }
    // The third one has crashed workers.
    assert!(!spool.record_crash(ids[2], 1).await.unwrap() && spool.record_crash(ids[2], 2).await.unwrap());
    assert!(spool.copies().list(OWNER, MessageId(0), 9).await.unwrap().0.is_empty(), "they are queued");
    spool.break_writes();
    let delivered = update(ids.pop().unwrap(), vec![outcome(0, RecipientState::Delivered)]);
    assert!(spool.record_delivery(delivered).await.unwrap().written().await.is_err() && spool.is_failing());
    let (page, next) = spool.copies().list(OWNER, MessageId(0), 1).await.unwrap();
    let (rest, end) = spool.copies().list(OWNER, next.unwrap(), 1).await.unwrap();
    let listed: Vec<MessageId> = page.iter().chain(&rest).map(|entry| entry.id).collect();
    assert_eq!((listed, end), (ids.clone(), None));
    assert!(spool.copies().list(CopyOwner { epoch: 2, ..OWNER }, MessageId(0), 9).await.unwrap().0.is_empty());

    let second = tempfile::tempdir().unwrap();
    let second = open_second(second.path()).await;
    for id in &ids {
        let (parts, mut sent) = tokio::sync::mpsc::channel(8);
        let send = |part| {
            let parts = parts.clone();
            async move { parts.send(part).await.is_ok() }
        };
        assert!(spool.copies().read(*id, Some(OWNER), send).await.unwrap());
        while let Ok(part) = sent.try_recv() {
            second.copies().store_part(part, "n1", Some(1)).await.unwrap();
        }
    }
    assert_eq!(read(&second, ids[1]).await.unwrap().len(), 300_000);
    let taken = second.records(ids).await.unwrap();
    assert_eq!(taken.iter().map(|record| record.held.is_some()).collect::<Vec<_>>(), [false, false, true]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_cluster_begins_without_the_epochs_of_the_old_one() {
    let dir = tempfile::tempdir().unwrap();
    let open_in = |cluster: &'static str| {
        let dir = dir.path().to_owned();
        run_blocking(move || Spool::open(&dir, (cluster, 1), "n1", TrackingLimits::default(), &Scope::new()))
    };
    let (spool, _) = open_in("old").await.unwrap();
    // Another node has taken over its messages once.
    spool.copies().begin_epoch(2).await.unwrap();
    let (id, committed) = send(&spool, b"scan\r\n", ShadowPolicy::Prefer).await;
    committed.await.unwrap().unwrap();
    spool.close().await;
    drop(spool);
    let (spool, _) = open_in("old").await.unwrap();
    assert!(spool.copies().epoch() == 2 && spool.open_message(id).await.unwrap().is_some(), "nothing has changed");
    spool.close().await;
    drop(spool);
    // The first node of a new cluster has the same id.
    let (spool, _) = open_in("new").await.unwrap();
    let (owner, _) = spool.copies().count().await.unwrap().pop_first().unwrap();
    assert!(
        spool.copies().epoch() == FIRST_EPOCH && owner.is_brought() && spool.open_message(id).await.unwrap().is_none()
    );
    adopt(&spool, owner, FIRST_EPOCH).await.unwrap();
    assert_eq!(read(&spool, id).await.unwrap(), b"scan\r\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_cluster_inherits_no_copies() {
    let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let (first, second) = (open(dirs[0].path()).await.0, open_second(dirs[1].path()).await);
    let link = first.copies().open_link(1).await.unwrap().unwrap();
    let (_, mut committed) = send(&first, b"scan\r\n", ShadowPolicy::Require).await;
    copy_until(&mut committed, &link, &second).await.unwrap();
    second.close().await;
    drop(second);
    let dir = dirs[1].path().to_owned();
    let opened = run_blocking(move || Spool::open(&dir, ("new", 2), "n2", TrackingLimits::default(), &Scope::new()));
    let (second, _) = opened.await.unwrap();
    assert_eq!(adopt(&second, OWNER, 1).await.unwrap(), 0, "this is another node 1");
    let owners: Vec<CopyOwner> = second.copies().count().await.unwrap().into_keys().collect();
    assert_eq!(owners, [CopyOwner { node_id: 0, epoch: FIRST_EPOCH }]);
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_that_a_successor_may_lack_are_brought_along() {
    // A cluster from a backup gives the machine its old id, and only the note of its leaving shows the difference.
    for node_id in [1, 2] {
        let dir = tempfile::tempdir().unwrap();
        let first = open(dir.path()).await.0;
        let (id, committed) = send(&first, b"scan\r\n", ShadowPolicy::Off).await;
        committed.await.unwrap().unwrap();
        first.copies().begin_epoch(2).await.unwrap();
        assert_eq!(first.copies().give_up(vec![id]).await.unwrap(), 1);
        assert_eq!(first.copies().count_kept().await.unwrap(), (1, 0));
        first.close().await;
        drop(first);
        note_leaving(dir.path()).unwrap();
        let again = if node_id == 1 { open(dir.path()).await.0 } else { open_second(dir.path()).await };
        let (owner, _) = again.copies().count().await.unwrap().pop_first().unwrap();
        assert!(owner.is_brought() && again.copies().epoch() == FIRST_EPOCH, "{node_id}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repaired_spool_knows_its_earlier_membership() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("spool");
    let first = open(&path).await.0;
    first.copies().begin_epoch(2).await.unwrap();
    let (id, committed) = send(&first, b"scan\r\n", ShadowPolicy::Prefer).await;
    committed.await.unwrap().unwrap();
    first.close().await;
    drop(first);
    let to_repair = path.clone();
    run_blocking(move || repair(&to_repair, "then")).await.unwrap();
    let again = open_second(&path).await;
    assert_eq!(again.copies().epoch(), FIRST_EPOCH);
    assert!(again.open_message(id).await.unwrap().is_none(), "another node may have delivered it");
    assert!(again.copies().count().await.unwrap().keys().any(|owner| owner.is_brought()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repair_finds_the_membership_behind_a_damaged_copy() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("spool");
    let first = open(&path).await.0;
    first.copies().begin_epoch(2).await.unwrap();
    // The keys of the copies come first, and fill several blocks.
    for id in 0..2_000 {
        let value = super::copy_value(0, 0, &rand::random::<[u8; 32]>());
        first.store.db.put(super::copy_key(MessageId(id), OWNER), value).unwrap();
    }
    first.store.db.flush().unwrap();
    let mut tables = first.store.db.live_files().unwrap().into_iter();
    let table = tables.find(|table| table.column_family_name == "default").unwrap();
    first.close().await;
    drop(first);
    // Each start retires logs, which a repair would read, too.
    for _ in 0..2 {
        open(&path).await.0.close().await;
    }
    let table = path.join(table.name.trim_start_matches('/'));
    let mut bytes = std::fs::read(&table).unwrap();
    bytes[100] ^= 1;
    std::fs::write(table, bytes).unwrap();

    let to_repair = path.clone();
    let report = run_blocking(move || repair(&to_repair, "then")).await.unwrap();
    assert!(report.unread.iter().any(|line| line.starts_with("default beyond")), "{:?}", report.unread);
    assert_eq!(open(&path).await.0.copies().epoch(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_that_comes_back_keeps_its_content() {
    let dir = tempfile::tempdir().unwrap();
    let first = open(dir.path()).await.0;
    let (id, committed) = send(&first, b"scan\r\n", ShadowPolicy::Off).await;
    committed.await.unwrap().unwrap();
    first.copies().begin_epoch(2).await.unwrap();
    first.copies().give_up(vec![id]).await.unwrap();
    let record = first.store.copy(id, OWNER).unwrap().unwrap().record;
    first
        .copies()
        .store_part(CopyPart::Chunk { id, chunk: 0, bytes: b"scan\r\n".to_vec() }, "n2", Some(2))
        .await
        .unwrap();
    delete_copy(&first, id, None).await.unwrap();
    assert!(first.copies().store_part(CopyPart::Record(record), "n2", Some(2)).await.unwrap());
    assert_eq!(read(&first, id).await.unwrap(), b"scan\r\n");
}

/// Two spools, of which the second has the copy of one small message.
pub(super) async fn one_copy(dirs: [&Path; 2]) -> (Spool, Spool, MessageId) {
    let (first, second) = (open(dirs[0]).await.0, open_second(dirs[1]).await);
    let link = first.copies().open_link(1).await.unwrap().unwrap();
    let (id, mut committed) = send(&first, b"scan\r\n", ShadowPolicy::Require).await;
    copy_until(&mut committed, &link, &second).await.unwrap();
    (first, second, id)
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_for_other_nodes_are_brought_along() {
    let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let (_, second, id) = one_copy([dirs[0].path(), dirs[1].path()]).await;
    second.close().await;
    drop(second);
    let dir = dirs[1].path().to_owned();
    let opened = run_blocking(move || Spool::open(&dir, ("test", 4), "n2", TrackingLimits::default(), &Scope::new()));
    let (again, _) = opened.await.unwrap();
    let (owner, _) = again.copies().count().await.unwrap().pop_first().unwrap();
    assert!(owner.is_brought());
    adopt(&again, owner, FIRST_EPOCH).await.unwrap();
    assert_eq!(read(&again, id).await.unwrap(), b"scan\r\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_whose_content_a_repair_has_not_found_does_not_count() {
    let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let path = dirs[1].path().join("spool");
    let (_, second, id) = one_copy([dirs[0].path(), &path]).await;
    second.store.db.delete_cf(&second.store.family(store::BODY).unwrap(), store::chunk_key(id, 0)).unwrap();
    second.close().await;
    drop(second);
    let to_repair = path.clone();
    run_blocking(move || repair(&to_repair, "then")).await.unwrap();
    let second = open_second(&path).await;
    second.verify().await.unwrap();
    assert_eq!(second.copies().flawed(), [id]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_receipt_from_other_assignments_deletes_nothing() {
    let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let (_, second, id) = one_copy([dirs[0].path(), dirs[1].path()]).await;
    second.copies().fence(8).await;
    assert_eq!(delete_copy(&second, id, Some(7)).await, Err(SpoolError::Reassigned));
    assert!(second.copies().examine(vec![id], true).await[0].is_whole);
    delete_copy(&second, id, Some(8)).await.unwrap();
    assert!(second.copies().count().await.unwrap().is_empty() && second.store.copied_chunk(id, 0).is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn content_goes_with_the_last_record_that_names_it() {
    let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let (_, second, id) = one_copy([dirs[0].path(), dirs[1].path()]).await;
    let record = second.store.copy(id, OWNER).unwrap().unwrap().record;
    assert!(second.copies().store_part(CopyPart::Record(record), "n3", Some(1)).await.unwrap());
    second.quarantine().add(id, 1, "the checksum is wrong").await.unwrap();
    assert!(second.quarantine().resolve(id, 2, false, "admin").await.unwrap());
    let found = second.copies().examine(vec![id], true).await.remove(0);
    assert!(found.is_whole && found.records.len() == 1, "the copy keeps it: {found:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_that_waits_for_its_second_copy_ends_with_the_spool() {
    let dir = tempfile::tempdir().unwrap();
    let first = open(dir.path()).await.0;
    let link = first.copies().open_link(1).await.unwrap().unwrap();
    let (_, committed) = send(&first, b"scan\r\n", ShadowPolicy::Require).await;
    link.next().await.unwrap();
    drop(link);
    first.close().await;
    assert!(tokio::time::timeout(Duration::from_secs(30), committed).await.unwrap().unwrap().is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_message_is_not_sent_over_its_good_copy() {
    for (size, chunk, wrong) in
        [(100, 0, Some(b"other")), (100, 0, None), (600_000, 1, Some(b"other")), (600_000, 2, None)]
    {
        let dir = tempfile::tempdir().unwrap();
        let spool = open(dir.path()).await.0;
        let (id, committed) = send(&spool, &vec![b'x'; size], ShadowPolicy::Prefer).await;
        committed.await.unwrap().unwrap();
        let (body, key) = (spool.store.family(store::BODY).unwrap(), store::chunk_key(id, chunk));
        match wrong {
            Some(bytes) => spool.store.db.put_cf(&body, key, bytes).unwrap(),
            None => spool.store.db.delete_cf(&body, key).unwrap(),
        }
        drop(body);
        let link = spool.copies().open_link(1).await.unwrap().unwrap();
        let sent = tokio::time::timeout(Duration::from_secs(30), spool.copies().send(vec![id], Vec::new())).await;
        assert!(!sent.expect("it is sent, and waits for its confirmation").unwrap());
        assert_eq!(spool.copies().fates(vec![id]).await.unwrap(), [MessageFate::Damaged], "{size}, {wrong:?}");
        while !spool.copies().are_settled() {
            let frame = link.next().await.unwrap();
            assert!(!frame.has_new(), "{size}, {wrong:?}");
            link.confirm(frame.number);
        }
    }
}

#[tokio::test]
async fn a_restore_is_dated_after_its_messages() {
    let dir = tempfile::tempdir().unwrap();
    let (spool, _) = open(dir.path()).await;
    let (id, committed) = send(&spool, b"scan\r\n", ShadowPolicy::Off).await;
    committed.await.unwrap().unwrap();

    let clock_behind_ms = id.made_at_ms() - 60_000;
    spool.store.set_all_apart(clock_behind_ms).unwrap();
    assert!(spool.copies().gone_back_at().await.unwrap() > id);
}
