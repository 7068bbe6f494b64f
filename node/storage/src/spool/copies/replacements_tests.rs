//! Tests that the end of a failed message names its report, and deletes no copy without it.
#![allow(clippy::unwrap_used)]

use posthouse_policy::connector::ShadowPolicy;

use super::tests::{OWNER, adopt, copy, copy_until, open_second, send};
use crate::spool::RecipientState::{Delivered, Failed, Pending};
use crate::spool::tests::{NOW, new_message, open, outcome, read, update};
use crate::spool::*;

/// Two spools, and a message of the first that the second has a copy of.
struct Pair {
    first: Spool,
    second: Spool,
    link: CopyLink,
    id: MessageId,
    dirs: [tempfile::TempDir; 2],
}

impl Pair {
    async fn new() -> Self {
        let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
        let (first, second) = (open(dirs[0].path()).await.0, open_second(dirs[1].path()).await);
        let link = first.copies().open_link(1).await.unwrap().unwrap();
        let (id, mut committed) = send(&first, b"scan\r\n", ShadowPolicy::Require).await;
        copy_until(&mut committed, &link, &second).await.unwrap();
        Self { first, second, link, id, dirs }
    }

    /// Waits for a change of the first spool that sends one frame to the second.
    async fn copied<T>(&self, change: impl Future<Output = Result<T, SpoolError>>) -> T {
        let store = async { copy(self.link.next().await.unwrap(), &self.link, &self.second).await };
        tokio::join!(change, store).0.unwrap()
    }
}

fn failure(id: MessageId) -> MessageUpdate {
    let message = NewMessage { shadow: ShadowPolicy::Prefer, ..new_message(&["printer@corp.example"]) };
    let reports = vec![DsnMessage { message, bytes: b"report".to_vec(), about: vec![0] }];
    MessageUpdate { reports, ..update(id, vec![outcome(0, Failed)]) }
}

async fn replacements(spool: &Spool, id: MessageId) -> Vec<MessageId> {
    spool.copies().examine(vec![id], false).await.remove(0).replacements
}

#[tokio::test(flavor = "multi_thread")]
async fn both_nodes_name_a_report_until_it_has_ended() {
    let pair = Pair::new().await;
    let (first, second, id) = (&pair.first, &pair.second, pair.id);
    let report = pair.copied(first.update(failure(id))).await.reports[0];
    assert_eq!((second.stats().copies, second.stats().quarantined), (1, 0), "the report has replaced the copy");
    first.copies().forget_ends(vec![id]).await.unwrap();
    assert_eq!([replacements(first, id).await, replacements(second, id).await], [[report], [report]]);
    pair.copied(first.update(update(report, vec![outcome(0, Delivered)]))).await;
    assert!(replacements(first, id).await.is_empty() && replacements(second, id).await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_receipt_passes_the_replacements_on() {
    let (pair, report) = (Pair::new().await, MessageId(7));
    pair.second.copies().dispose((1, None), "n1", vec![(pair.id, Disposal::End(vec![report]))]).await.unwrap();
    assert_eq!((pair.second.stats().copies, replacements(&pair.second, pair.id).await), (0, vec![report]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shadow_keeps_a_message_whose_report_is_lost() {
    let Pair { first, second, link, id, dirs } = Pair::new().await;
    drop(link);
    let report = first.update(failure(id)).await.unwrap().reports[0];
    first.quarantine().add(report, NOW, "a bad sector").await.unwrap();
    assert!(first.quarantine().fail(update(report, vec![outcome(0, Failed)])).await.unwrap());
    assert_eq!(first.copies().fates(vec![id]).await.unwrap(), [MessageFate::Finished]);
    assert_eq!(replacements(&first, id).await, [report], "damage is no end of a report");

    let link = first.copies().open_link(1).await.unwrap().unwrap();
    let pair = Pair { first, second, link, id, dirs };
    let entry = pair.second.copies().list(OWNER, MessageId(0), 10).await.unwrap().0[0];
    let end = FinishedMessage::new(id, entry.chunks, entry.length);
    pair.copied(pair.first.copies().send(Vec::new(), vec![end.clone(), end])).await;
    let reason = QuarantineReason::Unknown(UnknownCopy::ReplacementLost);
    assert_eq!(pair.second.quarantine().entries().await.unwrap(), [QuarantineEntry { id, reason }]);
    assert_eq!(pair.second.stats().quarantined, 1);
    assert!(pair.second.quarantine().resolve(id, NOW, true, "admin").await.unwrap());
    assert_eq!(read(&pair.second, id).await.unwrap(), b"scan\r\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failure_that_was_not_stored_is_not_copied() {
    let Pair { first, second, link, id, dirs } = Pair::new().await;
    drop(link);
    first.break_writes();
    first.update(MessageUpdate { keeps_failed: true, ..failure(id) }).await.unwrap_err();

    let link = first.copies().open_link(1).await.unwrap().unwrap();
    let pair = Pair { first, second, link, id, dirs };
    pair.copied(pair.first.copies().send(vec![id], Vec::new())).await;
    adopt(&pair.second, OWNER, 1).await.unwrap();

    let records = pair.second.records(vec![id]).await.unwrap();
    assert_eq!(records[0].recipients[0].state, Pending, "no node has the report of the failure");
}
