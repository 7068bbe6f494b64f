//! Tests of what a node claims about the copies of its messages.

use std::time::Duration;

use posthouse_proto::v1 as pb;
use tokio::time::Instant;

use super::fixtures::cluster;

/// After this time, a message that prefers a second copy is accepted without it.
const COPY_WAIT: Duration = Duration::from_secs(1);

#[tokio::test]
async fn a_copy_that_is_not_confirmed_does_not_count() {
    let (mut log, [primary, shadow]) = cluster().await;
    log.set_shadow(&primary, &shadow);
    log.publish([&primary, &shadow]);
    primary.complete_shadow().await;

    let _hold = shadow.spool.hold_writes().await;
    let end_the_wait = async {
        loop {
            primary.spool.copies().expire(Instant::now() + COPY_WAIT, true).await;
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::select! {
        _ = primary.accept() => {}
        () = end_the_wait => {}
    }

    let evidence = primary.shadows().evidence();
    assert_eq!(evidence.complete_on, None, "the primary's disk has the only record");
    assert_eq!(evidence.single, 1);
}

#[tokio::test]
async fn damage_counts_before_a_round_has_asked_about_it() {
    let (_, [node]) = cluster().await;
    let id = node.accept().await;
    node.spool.damage(id);
    let found = node.spool.copies().examine(vec![id], true).await;
    assert!(!found[0].is_whole);

    let mut status = pb::CopyStatus::default();
    node.shadows().evidence_reader().refresh(&mut status);
    assert_eq!(status.damaged, 1, "the shadow's disk has the only whole record");
}
