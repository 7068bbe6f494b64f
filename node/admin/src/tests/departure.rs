//! Before the feature level is raised, the service ends the context of a machine.

use posthouse_policy::state::{Administrator, AdministratorRole, Change, JoinRole, JoinToken};
use posthouse_proto::{rpc, v1};

use super::access::Member;

#[tokio::test(flavor = "multi_thread")]
async fn level_five_ends_the_context_too() {
    let dir = tempfile::tempdir().unwrap();
    let member = Member::start_at_level(dir.path(), 5).await;
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let token = JoinToken {
        id: "learner".to_owned(),
        secret_sha256: String::new(),
        role: JoinRole::Learner,
        uses_left: 1,
        expires_at_ms: i64::MAX,
        created_by: "test".to_owned(),
    };
    member.change(Change::CreateJoinToken { token }).await;
    member
        .change(Change::AddMember {
            token_id: "learner".to_owned(),
            secret_sha256: String::new(),
            name: "n3".to_owned(),
            rpc_address: silent.local_addr().unwrap().to_string(),
            services: Vec::new(),
            version: String::new(),
            http_address: String::new(),
            replaces: None,
            public_key: String::new(),
        })
        .await;
    for name in ["anna@n1", "anna@n3"] {
        let administrator = Administrator {
            name: name.to_owned(),
            role: AdministratorRole::Admin,
            public_key: name.to_owned(),
            created_by: "local:0".to_owned(),
            ..Administrator::default()
        };
        member.change(Change::PutAdministrator { create: true, administrator }).await;
    }

    // Whether the reply names the context, and whether the context is left.
    let remove = async |options: v1::WriteOptions| {
        let request =
            v1::RemoveNodeRequest { node: "n3".to_owned(), force: true, options: Some(options), when_empty: false };
        let reply = member.on_socket(0).send(rpc::RemoveNode, &request).await;
        let is_named = reply.is_ok_and(|reply| reply.warnings.iter().any(|warning| warning.contains("anna@n3")));
        (is_named, member.context.view().state.administrators.contains_key("anna@n3"))
    };
    assert_eq!(remove(v1::WriteOptions { dry_run: true, ..Default::default() }).await, (true, true));
    assert_eq!(remove(v1::WriteOptions { if_revision: Some(1), ..Default::default() }).await, (false, true));
    assert_eq!(remove(v1::WriteOptions::default()).await, (true, false));
    let state = &member.context.view().state;
    assert!(state.level() == 5 && state.member_named("n3").is_none() && state.administrators.contains_key("anna@n1"));
}
