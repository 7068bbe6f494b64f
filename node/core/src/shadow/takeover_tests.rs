//! Tests of both sides of a takeover.
#![allow(clippy::unwrap_used)]

use std::sync::atomic::Ordering;
use std::time::Duration;

use posthouse_policy::state::Change;
use posthouse_runtime::clock::now_ms;
use posthouse_storage::spool::{CopyOwner, MessageUpdate, RecipientOutcome, RecipientState};

use super::fixtures::{cluster, wait_until};
use super::takeover;

/// Long enough to notice a step that comes too early.
const MOMENT: Duration = Duration::from_millis(200);

#[tokio::test]
async fn a_failed_disk_gives_up_after_its_last_write() {
    let (_, [node]) = cluster().await;
    let id = node.accept().await;
    node.fail_disk().await;
    let hold = node.spool.hold_writes().await;
    let delivered = RecipientOutcome {
        index: 0,
        state: RecipientState::Delivered,
        reply: "250 2.0.0 ok".to_owned(),
        next_attempt_ms: 0,
        unreached: false,
        delay_reported: false,
        attempted: true,
    };
    let update = MessageUpdate { outcomes: vec![delivered], ..MessageUpdate::new(id, now_ms()) };
    let _written = node.spool.record_delivery(update).await.unwrap();

    node.shared.asked_before.store(2, Ordering::SeqCst);
    node.spawn(takeover::give_up);
    tokio::time::sleep(MOMENT).await;
    assert!(!node.shared.has_given_up(2), "the successor would get a message that is delivered");

    drop(hold);
    wait_until("epoch 1 is given up", async || node.shared.has_given_up(2)).await;
    assert_eq!(node.copies_of(CopyOwner { node_id: node.id(), epoch: 1 }).await, []);
}

#[tokio::test]
async fn a_holder_is_asked_about_each_takeover() {
    let (mut log, [lost, successor, holder]) = cluster().await;
    let mut lose_epoch = || {
        log.set_shadow(&lost, &successor);
        let owner = log.set_shadow(&lost, &holder);
        log.start_takeover(owner, &successor);
        owner
    };
    let refused = lose_epoch();
    let answered = lose_epoch();
    log.publish([&successor]);
    // The holder lists nothing for a takeover that its own state lacks.
    log.change(Change::FinishTakeover { primary: refused.node_id, epoch: refused.epoch });
    log.publish([&holder]);
    let id = holder.copy_new_message(&lost, answered).await;

    successor.shared.adopted().extend([refused, answered].map(|owner| (owner.node_id, owner.epoch)));
    successor.spawn(takeover::collect);
    wait_until("the successor has the message", async || successor.has_queued(id).await).await;
}
