//! Records that are older or larger than a test can make them by mail.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use posthouse_policy::state::AdministratorRole;
use posthouse_runtime::clock::now_ms;
use posthouse_storage::journal::{DAY_MS, Entry, Head, Kind};
use posthouse_storage::sums::{Count, Counts};
use serde_json::json;

use crate::tests::access::{Member, grpc};

const SOON: Duration = Duration::from_secs(30);

/// Waits until so many entries of a kind are left at most.
async fn until_pruned(member: &Member, kind: Kind, entries: u64) {
    let pruned = async {
        while member.context.journal.read(move |store| Ok(store.size(kind).0)).await.unwrap() > entries {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(SOON, pruned).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn names_go_by_their_setting_and_totals_stay() {
    let dir = tempfile::tempdir().unwrap();
    let member = Member::start(dir.path()).await;
    let admin = member.admit("anna", AdministratorRole::Admin, false, "").await;
    for days in [395, 100, 1] {
        let one = Counts::of([(Count::Messages, 1)]);
        member.context.spool.sums().count(now_ms() - days * DAY_MS, |hour| hour.add(["a"; 4], &one));
    }
    let report = async |by: &str| {
        let request = json!({"by": by, "per": "month", "since_ms": now_ms() - 396 * DAY_MS});
        let reply = grpc(&admin, "Report", &request).await.unwrap();
        json!([reply["total"]["accepted_messages"], reply["gaps"][0]["cause"]])
    };
    assert_eq!(report("sender").await, json!([3, null]));
    grpc(&admin, "SetSettings", &json!({"values": [{"key": "report_names_days", "value": "90"}]})).await.unwrap();
    until_pruned(&member, Kind::NAMES, 4).await;
    assert_eq!([report("sender").await, report("").await], [json!([1, "expired"]), json!([3, null])]);
    for at_ms in [i64::MIN, -1, 0, 1, i64::MAX - 1, i64::MAX] {
        for field in ["since_ms", "until_ms"] {
            let failure = grpc(&admin, "Report", &json!({field: at_ms, "per": "day"})).await.err();
            assert!(failure.is_none_or(|status| crate::carried(&status).unwrap().code == "PH-REPORT-001"));
        }
    }
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_kind_stays_within_its_share() {
    let dir = tempfile::tempdir().unwrap();
    let member = Member::start(dir.path()).await;
    let (admin, journal) = (member.admit("anna", AdministratorRole::Admin, false, "").await, &member.context.journal);
    assert_eq!(grpc(&admin, "ListDevices", &json!({})).await.unwrap()["gaps"], json!([]));
    let tenth = vec![0; journal.retention().bytes(Kind::REFUSED_DEVICE) as usize / 10];
    let flood = Vec::from_iter((0..12).map(|_| Entry::block(Kind::REFUSED_DEVICE, now_ms(), tenth.clone())));
    journal.read(move |store| store.append(&mut Head { is_import: true, ..Head::default() }, &flood)).await.unwrap();
    until_pruned(&member, Kind::REFUSED_DEVICE, 9).await;
    assert_eq!(grpc(&admin, "ListDevices", &json!({})).await.unwrap()["gaps"][0]["cause"], "size_limit");
    assert_eq!(grpc(&admin, "ListActions", &json!({})).await.unwrap()["actions"][0]["action"], "device list");
    member.stop().await;
}
