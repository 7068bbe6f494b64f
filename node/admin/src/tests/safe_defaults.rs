//! The shortest request of a script does what the command does, and takes nothing away that it does not name.
#![allow(clippy::unwrap_used)]

use posthouse_core::pki::{Authority, DataKey, KeyType};
use posthouse_core::tls::issue_certificate;
use posthouse_policy::state::AdministratorRole::Admin;
use posthouse_policy::state::Change;
use serde_json::{Value, json};
use time::OffsetDateTime;
use tonic::transport::Channel;

use super::access::{Member, grpc};
use crate::carried;

/// The code with which a request is refused.
async fn refusal(channel: &Channel, call: &str, request: &Value) -> String {
    let status = grpc(channel, call, request).await.unwrap_err();
    carried(&status).unwrap().code
}

#[tokio::test(flavor = "multi_thread")]
async fn an_imported_certificate_is_replaced_on_request() {
    let dir = tempfile::tempdir().unwrap();
    let member = Member::start(dir.path()).await;
    let admin = member.admit("anna", Admin, false, "").await;
    let now = OffsetDateTime::now_utc();
    let (other, _) = Authority::create("other", "id", now).unwrap();
    let names = ["smtp.corp.example".to_owned()];
    let certificate = issue_certificate(&other, &DataKey::generate(), "default", &names, KeyType::Ecdsa, now).unwrap();
    member.change(Change::PutCertificate { certificate }).await;

    assert_eq!(refusal(&admin, "IssueCertificate", &json!({})).await, "PH-TLS-002");
    assert_eq!(refusal(&admin, "DeleteCertificate", &json!({"name": "default"})).await, "PH-TLS-004");
    grpc(&admin, "IssueCertificate", &json!({"replaces_imported": true, "key_type": "ecdsa"})).await.unwrap();
    let listed = grpc(&admin, "ListCertificates", &json!({})).await.unwrap();
    assert_eq!(listed["certificates"][0]["own_ca"], true, "{listed}");
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_truncated_list_of_ranges_removes_none() {
    let dir = tempfile::tempdir().unwrap();
    let member = Member::start(dir.path()).await;
    let admin = member.admit("anna", Admin, false, "").await;
    let ranges: Vec<String> = (0..1001).map(|number| format!("10.1.{}.{}", number / 250, number % 250 + 1)).collect();
    let with = |ranges: &[String]| json!({"connector": {"name": "many", "remote_ip_ranges": ranges}});
    let mut create = with(&ranges);
    create["create"] = true.into();
    grpc(&admin, "PutConnector", &create).await.unwrap();

    let listed = grpc(&admin, "ListConnectors", &json!({})).await.unwrap();
    let answer = listed["connectors"].as_array().unwrap().iter().find(|connector| connector["name"] == "many").unwrap();
    let mut shown: Vec<String> = serde_json::from_value(answer["remote_ip_ranges"].clone()).unwrap();
    shown.push("10.2.0.1".to_owned());
    assert_eq!(refusal(&admin, "PutConnector", &json!({"connector": answer})).await, "PH-CONN-003");
    assert_eq!(refusal(&admin, "PutConnector", &with(&shown)).await, "PH-CONN-003");

    grpc(&admin, "PutConnector", &with(&ranges)).await.unwrap();
    grpc(&admin, "PutConnector", &with(&ranges[..2])).await.unwrap();
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_expires_unless_its_request_says_never() {
    let dir = tempfile::tempdir().unwrap();
    let member = Member::start(dir.path()).await;
    let admin = member.admit("anna", Admin, false, "").await;

    for (name, lifetime, days) in [("short", Value::Null, Some(365)), ("lasting", json!(0), None)] {
        let request = json!({"name": name, "create": true, "new_token": true, "expires_in_secs": lifetime});
        grpc(&admin, "PutAdministrator", &request).await.unwrap();
        let token = member.context.view().state.administrators.get(name).unwrap().value.clone();
        assert_eq!(token.expires_at_ms.map(|at_ms| (at_ms - token.created_at_ms) / 86_400_000), days, "{name}");
    }
    member.stop().await;
}
