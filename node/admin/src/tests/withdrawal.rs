//! Access ends with its owner both at the feature level of 0.5.0 and at the newest level.
#![allow(clippy::unwrap_used)]

use posthouse_policy::state::AdministratorRole::Admin;
use posthouse_policy::state::{Change, LEVEL};
use posthouse_proto::rpc::{self, AdminClient};
use posthouse_proto::v1;
use serde_json::json;
use tonic::Request;

use super::access::{Member, grpc};
use crate::carried;
use crate::rights::{Actor, Right};

fn with_token(member: &Member, token: &str) -> AdminClient {
    let mut head = Request::new(());
    head.metadata_mut().insert("authorization", format!("Bearer {token}").parse().unwrap());
    AdminClient::new(member.channel_of_nobody()).with_head(head)
}

fn new_token(name: &str) -> v1::PutAdministratorRequest {
    let (name, role) = (name.to_owned(), "admin".to_owned());
    v1::PutAdministratorRequest { name, role, create: true, new_token: true, ..Default::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removal_ends_what_a_token_has_issued() {
    for level in [5, LEVEL] {
        let dir = tempfile::tempdir().unwrap();
        let member = Member::start_at_level(dir.path(), level).await;
        let karl = member.admit("karl", Admin, false, "").await;
        let olga = member.admit("olga", Admin, false, "").await;
        member.admit("colleague", Admin, false, "").await;
        let made = AdminClient::new(karl.clone()).send(rpc::PutAdministrator, &new_token("karls")).await.unwrap();
        let token = with_token(&member, &made.token);
        let name = "colleague".to_owned();
        let reissue = v1::PutAdministratorRequest { name, new_certificate: true, ..Default::default() };
        token.send(rpc::PutAdministrator, &reissue).await.unwrap();
        grpc(&karl, "CreateJoinToken", &json!({})).await.unwrap();

        let before = member.context.view().state.clone();
        let reply = grpc(&olga, "DeleteAdministrator", &json!({"name": "karl"})).await.unwrap().to_string();
        for named in ["token karls (admin), made by karl, has ended", "colleague (admin), issued by karls, has ended"] {
            assert!(reply.contains(named), "level {level}: {reply}");
        }
        let after = member.context.view().state.clone();
        assert!(token.send(rpc::ListDomains, &v1::ListRequest::default()).await.is_err());
        assert!(!after.administrators["colleague"].value.has_keys());
        assert_eq!(after.join_tokens.len(), before.join_tokens.len() - 1);
        assert_eq!(after.audit.len() - before.audit.len(), if level == 5 { 4 } else { 1 });
        member.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn two_admins_cannot_disable_each_other() {
    for level in [5, LEVEL] {
        let dir = tempfile::tempdir().unwrap();
        let member = Member::start_at_level(dir.path(), level).await;
        let karl = member.admit("karl", Admin, false, "").await;
        let olga = member.admit("olga", Admin, false, "").await;
        let [of_karl, of_olga] = ["karl", "olga"].map(|name| json!({"name": name, "disabled": true}));
        for _ in 0..10 {
            let answers =
                tokio::join!(grpc(&karl, "PutAdministrator", &of_olga), grpc(&olga, "PutAdministrator", &of_karl));
            let people = member.context.view().state.administrators.clone();
            let disabled = [&people["olga"].value, &people["karl"].value].map(|person| person.disabled);
            assert_eq!(disabled, [answers.0.is_ok(), answers.1.is_ok()], "level {level}: {answers:?}");
            assert_ne!(disabled, [true, true], "level {level}");
            for mut administrator in people.values().map(|found| found.value.clone()).filter(|person| person.disabled) {
                administrator.disabled = false;
                member.change(Change::PutAdministrator { create: false, administrator }).await;
            }
        }
        member.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_that_outlives_its_author_gets_no_token() {
    for level in [5, LEVEL] {
        let dir = tempfile::tempdir().unwrap();
        let member = Member::start_at_level(dir.path(), level).await;
        member.admit("karl", Admin, true, "").await;
        // As a node has admitted him a moment before.
        let karl = Actor { right: Right::Administer, ..crate::console::visitors::actor("karl", "10.0.0.1") };
        let refused = crate::cluster::administrators::put(&member.context, &karl, new_token("late")).await.unwrap_err();
        assert_eq!(carried(&refused).unwrap().code, "PH-USER-007", "level {level}");
        member.stop().await;
    }
}
