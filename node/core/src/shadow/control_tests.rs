//! Tests of a node that gives its own messages away.

use std::time::Duration;

use posthouse_policy::shadow::choose_shadow;
use posthouse_policy::state::{Change, TakeoverReason};

use super::control::{self, TakeoverProposals};
use super::fixtures::{cluster, wait_until};

#[test]
fn a_refused_repetition_returns_no_lease() {
    let mut proposals = TakeoverProposals::default();
    proposals.note(7, true);
    proposals.note(7, false);
    assert!(!proposals.are_all_refused(7), "the first proposal may have taken effect");

    proposals.note(8, false);
    assert!(proposals.are_all_refused(8));
}

#[tokio::test]
async fn a_failed_disk_names_no_failed_successor() {
    let (mut log, [primary, shadow]) = cluster().await;
    log.set_shadow(&primary, &shadow);
    log.publish([&primary, &shadow]);
    primary.accept().await;
    primary.fail_disk().await;
    shadow.fail_disk().await;

    primary.spawn(control::decide);
    let has_proposed = || primary.shared.is_resigned(&primary.shared.deps.raft.current_view().state);
    wait_until("the primary has decided", async || has_proposed() || !primary.shared.is_usable(shadow.id())).await;
    assert!(!has_proposed());
}

#[tokio::test]
async fn a_hand_over_avoids_a_silent_node() {
    let (_, [primary, silent, heir]) = cluster().await;
    primary.shared.avoid(silent.id());
    primary.shadows().hand_over(true);

    let state = &primary.shared.deps.raft.current_view().state;
    let chosen = choose_shadow(state, primary.id(), &|id| primary.shared.is_usable(id));
    assert_eq!(chosen, Some(heir.id()));
}

#[tokio::test]
async fn a_queue_that_has_moved_is_not_handed_over_again() {
    let (mut log, [primary, heir]) = cluster().await;
    primary.accept().await;
    wait_until("the queue lists the message", async || primary.shared.deps.queue.has_messages()).await;
    primary.shadows().hand_over(true);
    log.change(Change::StartTakeover {
        primary: primary.id(),
        epoch: 1,
        successor: heir.id(),
        reason: TakeoverReason::HandOver,
        spool_id: String::new(),
    });
    log.publish([&primary]);

    // The primary has not given up the message yet.
    tokio::time::pause();
    primary.spawn(control::decide);
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert!(!primary.shared.is_resigned(&primary.shared.deps.raft.current_view().state));
}
