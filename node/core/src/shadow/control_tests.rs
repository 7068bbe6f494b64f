//! Tests of a node that gives its own messages away.

use posthouse_policy::shadow::choose_shadow;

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
