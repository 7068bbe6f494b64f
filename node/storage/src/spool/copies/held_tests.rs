//! Tests that a successor does with a message what the first node would have done: what was held, redirected, released
//! or deleted there stays so.
#![allow(clippy::unwrap_used)]

use posthouse_policy::connector::ShadowPolicy;
use tempfile::{TempDir, tempdir};

use super::tests::{OWNER, adopt, copy, copy_until, delete_copy, open_second, send};
use crate::spool::db::store;
use crate::spool::tests::{NOW, open, outcome, read, update};
use crate::spool::*;

/// Two spools, and a message that the first has copied to the second.
struct Copied {
    first: Spool,
    second: Spool,
    link: CopyLink,
    id: MessageId,
}

impl Copied {
    async fn start(dirs: &[TempDir; 2]) -> Self {
        let (first, second) = (open(dirs[0].path()).await.0, open_second(dirs[1].path()).await);
        let link = first.copies().open_link(1).await.unwrap().unwrap();
        let (id, mut committed) = send(&first, &vec![b'x'; 300_000], ShadowPolicy::Prefer).await;
        copy_until(&mut committed, &link, &second).await.unwrap();
        Self { first, second, link, id }
    }

    /// Waits for a change, whose answer may wait for its copy.
    async fn change<T>(&self, change: impl Future<Output = T>) -> T {
        let mut change = std::pin::pin!(change);
        loop {
            tokio::select! {
                done = &mut change => return done,
                frame = self.link.next() => copy(frame.unwrap(), &self.link, &self.second).await,
            }
        }
    }

    /// Copies what was sent and not waited for.
    async fn copy_rest(&self) {
        while !self.first.copies().are_settled() {
            copy(self.link.next().await.unwrap(), &self.link, &self.second).await;
        }
    }

    async fn crash_twice(&self) {
        assert!(!self.change(self.first.record_crash(self.id, NOW)).await.unwrap());
        assert!(self.change(self.first.record_crash(self.id, NOW)).await.unwrap());
        self.copy_rest().await;
    }

    async fn decide(&self, release: bool) {
        assert!(self.change(self.first.quarantine().resolve(self.id, NOW, release, "admin")).await.unwrap());
    }

    /// The message as the second node queues it after the loss of the first; `None` if it is done.
    async fn taken_over(&self) -> Option<MessageRecord> {
        adopt(&self.second, OWNER, 1).await.unwrap();
        assert!(self.second.take_arrivals().await.unwrap().iter().all(|arrival| arrival.id == self.id));
        self.second.records(vec![self.id]).await.unwrap().pop()
    }
}

fn dirs() -> [TempDir; 2] {
    [tempdir().unwrap(), tempdir().unwrap()]
}

#[tokio::test(flavor = "multi_thread")]
async fn decisions_survive_a_takeover() {
    let dirs = dirs();
    let copied = Copied::start(&dirs).await;
    let (first, id) = (&copied.first, copied.id);
    let pending = outcome(0, RecipientState::Pending);
    let later = RecipientOutcome { next_attempt_ms: 77, delay_reported: true, unreached: true, ..pending };
    let redirect = Redirect { to: "192.0.2.9:25".to_owned(), ..Redirect::default() };
    assert!(copied.change(first.redirect(id, 1, redirect, "admin")).await.unwrap());
    copied.change(first.update(update(id, vec![later]))).await.unwrap();
    assert!(copied.change(first.hold(id, 2, true, "admin")).await.unwrap());
    copied.copy_rest().await;
    let before = first.records(vec![id]).await.unwrap().remove(0);
    let after = copied.taken_over().await.unwrap();
    assert_eq!((after.recipients[0].next_attempt_ms, after.recipients[0].delay_reported), (77, true));
    assert_eq!((&after.recipients, &after.held, &after.redirect), (&before.recipients, &before.held, &before.redirect));
    assert!(after.held.is_some() && after.redirect.is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_redirected_message_is_due_on_the_successor() {
    let dirs = dirs();
    let copied = Copied::start(&dirs).await;
    let deferral = update(copied.id, vec![outcome(0, RecipientState::Pending)]);
    copied.change(copied.first.update(deferral)).await.unwrap();

    let redirect = Redirect { to: "192.0.2.9:25".to_owned(), ..Redirect::default() };
    copied.change(copied.first.redirect(copied.id, NOW, redirect, "admin")).await.unwrap();
    copied.copy_rest().await;

    let record = copied.taken_over().await.unwrap();
    assert_eq!(record.recipients[0].next_attempt_ms, NOW);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_that_crashes_workers_is_held_by_the_successor() {
    let dirs = dirs();
    let copied = Copied::start(&dirs).await;
    copied.crash_twice().await;
    // The comparison finds nothing to do.
    let own = copied.first.copies().list_own(MessageId(0), MessageId(u64::MAX), 10).await.unwrap();
    assert_eq!(own, copied.second.copies().list(OWNER, MessageId(0), 10).await.unwrap().0);
    let held = copied.taken_over().await.unwrap().held.unwrap();
    assert!(held.by.contains("quarantine: it crashed a delivery worker"), "{held:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn released_and_deleted_messages_are_so_on_the_successor() {
    let dirs = [dirs(), dirs()];
    let released = Copied::start(&dirs[0]).await;
    released.crash_twice().await;
    released.decide(true).await;
    assert_eq!(released.taken_over().await.unwrap().held, None);
    let deleted = Copied::start(&dirs[1]).await;
    deleted.crash_twice().await;
    deleted.decide(false).await;
    assert!(deleted.second.copies().count().await.unwrap().is_empty());
    assert!(deleted.taken_over().await.is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_shadow_gets_what_is_in_quarantine() {
    let (dirs, new) = (dirs(), tempdir().unwrap());
    let Copied { first, second, link, id } = {
        let copied = Copied::start(&dirs).await;
        copied.crash_twice().await;
        copied
    };
    drop((link, second));
    let link = first.copies().open_link(1).await.unwrap().unwrap();
    let copied = Copied { first, second: open_second(new.path()).await, link, id };
    assert!(copied.change(copied.first.copies().send(vec![id], Vec::new())).await.unwrap());
    assert!(copied.taken_over().await.unwrap().held.is_some());
    assert_eq!(read(&copied.second, id).await.unwrap().len(), 300_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_returns_gives_up_its_quarantine() {
    let dirs = dirs();
    let copied = Copied::start(&dirs).await;
    copied.crash_twice().await;
    let (first, id) = (&copied.first, copied.id);
    first.copies().begin_epoch(2).await.unwrap();
    assert!(!first.quarantine().resolve(id, NOW, true, "admin").await.unwrap(), "another node decides");
    assert_eq!(first.copies().list_before(2, MessageId(0)).await.unwrap(), [id]);
    assert_eq!(first.copies().give_up(vec![id]).await.unwrap(), 1);
    assert_eq!((first.quarantine().list().await.unwrap().len(), first.stats().quarantined), (0, 0));
    assert_eq!(first.copies().list_before(2, MessageId(0)).await.unwrap(), []);
    // A successor that lost its copy gets the message.
    let mut parts = Vec::new();
    first
        .copies()
        .read(id, Some(OWNER), |part| {
            parts.push(part);
            std::future::ready(true)
        })
        .await
        .unwrap();
    delete_copy(&copied.second, id, None).await.unwrap();
    for part in parts {
        copied.second.copies().store_part(part, "n1", Some(1)).await.unwrap();
    }
    assert!(copied.second.take_arrivals().await.unwrap()[0].held);
    assert_eq!(read(&copied.second, id).await.unwrap().len(), 300_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_message_is_replaced_by_its_copy() {
    let dirs = dirs();
    let copied = Copied::start(&dirs).await;
    let (first, id) = (&copied.first, copied.id);
    first.take_arrivals().await.unwrap();
    // The copy does not learn of this attempt.
    let later = RecipientOutcome { next_attempt_ms: 77, ..outcome(0, RecipientState::Pending) };
    first.update(update(id, vec![later])).await.unwrap();
    first.quarantine().add(id, NOW, "the checksum is wrong").await.unwrap();
    assert_eq!(first.copies().fates(vec![id]).await.unwrap(), [MessageFate::Damaged]);
    let mut parts = Vec::new();
    copied
        .second
        .copies()
        .read(id, Some(OWNER), |part| {
            parts.push(part);
            std::future::ready(true)
        })
        .await
        .unwrap();
    for part in parts {
        first.copies().store_part(part, "n2", Some(1)).await.unwrap();
    }
    assert_eq!(first.copies().fates(vec![id]).await.unwrap(), [MessageFate::Here]);
    assert_eq!((first.stats().messages, first.stats().quarantined), (1, 0));
    assert_eq!(first.take_arrivals().await.unwrap()[0].id, id);
    assert_eq!(read(first, id).await.unwrap().len(), 300_000);
    assert_eq!(first.records(vec![id]).await.unwrap()[0].recipients[0].next_attempt_ms, 77);
}

#[tokio::test(flavor = "multi_thread")]
async fn no_part_of_a_copy_with_wrong_content_is_given_away() {
    let dirs = dirs();
    let Copied { second, id, .. } = &Copied::start(&dirs).await;
    second.store.db.put_cf(&second.store.family(store::BODY).unwrap(), store::chunk_key(*id, 1), b"other").unwrap();
    let mut parts = 0;
    let send = |_| {
        parts += 1;
        std::future::ready(true)
    };
    let read = second.copies().read(*id, Some(OWNER), send).await;
    assert!(matches!(read, Err(SpoolError::Damaged { .. })) && parts == 0, "{read:?}, {parts} parts");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repair_keeps_the_content_of_a_parked_copy() {
    let dirs = dirs();
    let Copied { second, id, .. } = Copied::start(&dirs).await;
    let parked = Disposal::Park(RecordKey::Copy(OWNER), UnknownCopy::OlderThanTracking);
    second.copies().dispose((1, None), "n1", vec![(id, parked)]).await.unwrap();
    second.close().await;
    drop(second);

    let path = dirs[1].path().to_owned();
    let report = run_blocking(move || repair(&path, "then")).await.unwrap();
    std::fs::remove_dir_all(report.kept).unwrap();
    let second = open_second(dirs[1].path()).await;
    assert!(second.quarantine().resolve(id, NOW, true, "admin").await.unwrap());
    assert_eq!(read(&second, id).await.unwrap().len(), 300_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_parked_copy_waits_for_an_administrator() {
    let dirs = dirs();
    let Copied { second, id, .. } = &Copied::start(&dirs).await;
    let parked = Disposal::Park(RecordKey::Copy(OWNER), UnknownCopy::FromAnotherCluster);
    second.copies().dispose((1, None), "n1", vec![(*id, parked)]).await.unwrap();
    assert!(second.copies().count().await.unwrap().is_empty() && second.take_arrivals().await.unwrap().is_empty());
    let reason = QuarantineReason::Unknown(UnknownCopy::FromAnotherCluster);
    assert_eq!(second.quarantine().list().await.unwrap()[0].reason, reason);
    assert!(second.quarantine().resolve(*id, NOW, true, "admin").await.unwrap());
    assert_eq!(read(second, *id).await.unwrap().len(), 300_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_entry_does_not_keep_a_message_from_an_administrator() {
    for (parked, copies_left) in [(RecordKey::Copy(OWNER), 0), (RecordKey::Quarantined, 1)] {
        let dirs = dirs();
        let copied = Copied::start(&dirs).await;
        let Copied { first, second, id, .. } = &copied;
        copied.taken_over().await.unwrap();
        second.quarantine().add(*id, NOW, "the checksum is wrong").await.unwrap();
        copied.change(first.copies().send(vec![*id], Vec::new())).await.unwrap();
        copied.copy_rest().await;
        assert_eq!((second.stats().quarantined, second.stats().copies), (1, 1));

        let disposal = Disposal::Park(parked, UnknownCopy::OlderThanTracking);
        second.copies().dispose((1, None), "n1", vec![(*id, disposal)]).await.unwrap();
        let reason = QuarantineReason::Unknown(UnknownCopy::OlderThanTracking);
        assert_eq!(second.quarantine().entries().await.unwrap(), [QuarantineEntry { id: *id, reason }]);
        assert_eq!((second.stats().quarantined, second.stats().copies), (1, copies_left));
        assert!(second.quarantine().resolve(*id, NOW, true, "admin").await.unwrap());
        assert_eq!(read(second, *id).await.unwrap().len(), 300_000);
    }
}
