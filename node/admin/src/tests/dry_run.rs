//! A dry run of the service answers as the real change does. The queue's own tests cover each state of a message.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use posthouse_policy::state::AdministratorRole;
use posthouse_runtime::clock::now_ms;
use posthouse_storage::spool::RecipientState;
use serde_json::{Value, json};
use tonic::transport::Channel;

use super::access::{Member, grpc};
use crate::carried;

/// Tries a change twice, and then makes it. Returns the answer, which is the same each time.
async fn tried_and_made(admin: &Channel, name: &str, mut body: Value) -> Value {
    let mut answers = Vec::new();
    for dry_run in [true, true, false] {
        body["options"] = json!({"dry_run": dry_run});
        let mut answer = grpc(admin, name, &body).await.unwrap();
        assert_eq!(answer["dry_run"].take(), dry_run);
        answers.push(answer);
    }
    assert!(answers.iter().all(|answer| *answer == answers[0]), "{name} {body}: {answers:#?}");
    answers.remove(0)
}

pub(super) async fn until(is_so: impl Fn() -> bool) {
    let wait = async {
        while !is_so() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), wait).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_release_names_the_rule_that_holds() {
    let dir = tempfile::tempdir().unwrap();
    let member = Member::start(dir.path()).await;
    let admin = member.admit("admin", AdministratorRole::Admin, false, "").await;
    let rule = json!({"filter": {"domain": "p.example"}, "action": "hold", "lasts_secs": 3600});
    let rule = grpc(&admin, "AddQueueRule", &rule).await.unwrap()["revision"].take();
    let ids = [member.take(b"Subject: x\r\n\r\n").await, member.take(b"Subject: x\r\n\r\n").await];
    until(|| member.context.queue.held() == 2).await;
    assert_eq!(tried_and_made(&admin, "QueueHold", json!({"ids": [ids[0]]})).await["changed"], 1);
    // The first release ends the administrator's hold, and nothing ends that of the rule.
    for (name, changed) in [("QueueRetry", 0), ("QueueRelease", 1), ("QueueRelease", 0)] {
        let answer = tried_and_made(&admin, name, json!({"domain": "p.example"})).await;
        let holds = answer["held_by_rules"].as_array().unwrap();
        assert_eq!((&answer["changed"], holds.len()), (&json!(changed), 1), "{name}");
        assert_eq!((&holds[0]["rule"]["id"], &holds[0]["messages"]), (&rule, &json!(2)), "{name}");
    }
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stored_messages_are_counted_as_they_are_changed() {
    let dir = tempfile::tempdir().unwrap();
    let member = Member::start(dir.path()).await;
    let admin = member.admit("admin", AdministratorRole::Admin, false, "").await;
    let mut ids = Vec::new();
    for _ in 0..4 {
        ids.push(member.take(b"Subject: x\r\n\r\n").await);
    }
    until(|| member.context.queue.len() == 4).await;

    assert_eq!(tried_and_made(&admin, "QueueBounce", json!({"ids": ids[..2]})).await["changed"], 2);
    // A search ends before the present millisecond.
    let returned_ms = now_ms();
    until(|| now_ms() > returned_ms).await;
    for (name, id) in [("MessageResend", &ids[0]), ("MessagePurge", &ids[1])] {
        for changed in [1, 0] {
            let body = json!({"letters": {"status": "kept", "id": id}, "until_ms": i64::MAX});
            assert_eq!(tried_and_made(&admin, name, body).await["changed"], changed, "{name}");
        }
    }

    for (verb, id) in [("release", &ids[2]), ("delete", &ids[3])] {
        while !member.context.spool.record_crash(id.parse().unwrap(), now_ms()).await.unwrap() {}
        for changed in [1, 0] {
            let answer = tried_and_made(&admin, "QueueQuarantine", json!({"verb": verb, "ids": [id]})).await;
            assert_eq!(answer["messages"].as_array().unwrap().len(), changed, "{verb}");
        }
    }

    // Both messages have this recipient, who has got only the first.
    let (delivered, _) = (member.keep().await, member.keep_with(RecipientState::Failed).await);
    let body = json!({"letters": {"recipient": "b@p.example"}, "until_ms": i64::MAX, "this_node_only": true});
    assert_eq!(tried_and_made(&admin, "MessageResend", body).await["ids"], json!([delivered]));
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_that_raft_refuses_fails_its_dry_run() {
    let dir = tempfile::tempdir().unwrap();
    let member = Member::start(dir.path()).await;
    let admin = member.admit("admin", AdministratorRole::Admin, false, "").await;
    // Each entry has the note, so the change is larger than a command may be.
    let ranges: Vec<String> = (0..5000).map(|index| format!("10.1.{}.{}", index / 200, index % 200)).collect();
    let mut add = json!({"connector": "printers", "ranges": ranges, "note": "x".repeat(1000)});
    let trial = json!({"changes": [{"change": {"add_allowlist_entries": add}}], "dry_run": true});
    let tried = grpc(&admin, "ChangeConfiguration", &trial).await.unwrap();
    assert_eq!(tried["results"][0]["problem"]["code"], "PH-RAFT-003");
    for dry_run in [true, false] {
        add["options"] = json!({"dry_run": dry_run});
        let refused = grpc(&admin, "AddAllowlistEntries", &add).await.unwrap_err();
        assert_eq!(carried(&refused).unwrap().code, "PH-RAFT-003");
    }
    member.stop().await;
}
