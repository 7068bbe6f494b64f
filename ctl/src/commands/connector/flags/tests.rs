//! Compares flags with the connector that is sent to the cluster.
#![allow(clippy::unwrap_used)]

use clap::Parser;

use super::*;
use posthouse_client::shortcuts::{ANONYMOUS_RELAY, has};

#[derive(Debug, Parser)]
struct Line {
    #[command(flatten)]
    flags: ConnectorFlags,
}

fn flags(line: &str) -> ConnectorFlags {
    Line::try_parse_from(std::iter::once("x").chain(line.split_whitespace())).unwrap().flags
}

fn create(line: &str) -> Connector {
    flags(line).connector("x", None).unwrap()
}

fn values(list: &Option<StringList>) -> Vec<&str> {
    list.as_ref().unwrap().values.iter().map(String::as_str).collect()
}

#[test]
fn relay_external_is_a_group_and_a_right() {
    let connector = create("--relay external --from 10.0.0.1,10.0.0.2 --from 10.0.1.0/24 --bind 25");
    assert_eq!(values(&connector.permission_groups), ["anonymous_users"]);
    assert_eq!(values(&connector.rights), ["anonymous:accept_any_recipient"]);
    assert_eq!(values(&connector.remote_ip_ranges), ["10.0.0.1", "10.0.0.2", "10.0.1.0/24"]);
    assert_eq!(values(&connector.bindings), ["0.0.0.0:25", "[::]:25"]);
    assert_eq!(values(&connector.auth_mechanism), ["tls"]);
}

#[test]
fn short_forms_mean_their_parameters() {
    let connector = create(
        "--bind 25 --from 10.0.0.0/26 --relay external --auth none --tls opportunistic --cert smtp --max-size 25MB \
         --max-conn-per-source 20 --rate 60/min --banner 220-x --log verbose",
    );
    assert_eq!(connector.tls_certificate_name.as_deref(), Some("smtp"));
    assert_eq!(connector.max_message_size, Some(25 << 20));
    assert_eq!(connector.max_inbound_connection_per_source, Some(20));
    assert_eq!(connector.message_rate_limit, Some(60));
    assert_eq!(connector.banner.as_deref(), Some("220-x"));
    assert_eq!(connector.protocol_logging_level.as_deref(), Some("verbose"));
    assert_eq!((connector.require_tls, values(&connector.auth_mechanism)), (Some(false), vec!["tls"]));
}

#[test]
fn relay_internal_is_the_group_alone() {
    let connector = create("--relay internal");
    assert_eq!(values(&connector.permission_groups), ["anonymous_users"]);
    assert!(values(&connector.rights).is_empty());
}

#[test]
fn relay_none_takes_every_anonymous_right_away() {
    let base = create("--relay external --rights anonymous:bypass_message_size_limit,authenticated:accept_any_sender");
    let connector = flags("--relay none").connector("x", Some(&base)).unwrap();
    assert!(values(&connector.permission_groups).is_empty());
    assert_eq!(values(&connector.rights), ["authenticated:accept_any_sender"]);
}

#[test]
fn auth_required_leaves_nothing_to_anonymous_clients() {
    let connector = create("--auth required --tls required --relay external");
    assert_eq!(values(&connector.permission_groups), ["exchange_users"]);
    assert!(values(&connector.rights).is_empty());
    assert_eq!(values(&connector.auth_mechanism), ["tls", "basic_auth", "basic_auth_require_tls"]);
    assert_eq!(connector.require_tls, Some(true));
}

#[test]
fn passwords_go_in_clear_only_where_tls_is_off() {
    assert_eq!(values(&create("--auth optional --tls off").auth_mechanism), ["basic_auth"]);
    assert_eq!(values(&create("--tls off").auth_mechanism), ["none"]);

    let without_tls = create("--auth optional --tls off");
    let with_tls = flags("--tls opportunistic").connector("x", Some(&without_tls)).unwrap();
    assert_eq!(values(&with_tls.auth_mechanism), ["basic_auth", "tls", "basic_auth_require_tls"]);
}

#[test]
fn without_auth_nobody_logs_in_by_any_mechanism() {
    let all = "tls,basic_auth,basic_auth_require_tls,scram_sha_256,client_certificate";
    let base = create(&format!("--auth-mechanism {all} --permission-groups anonymous_users,exchange_users"));
    let connector = flags("--auth none").connector("x", Some(&base)).unwrap();
    assert_eq!(values(&connector.auth_mechanism), ["tls"]);
}

#[test]
fn a_connector_for_logins_of_any_kind_is_not_opened_to_strangers_by_the_way() {
    for login in ["basic_auth", "SCRAM-SHA-256", "client_certificate"] {
        let base = create(&format!("--auth-mechanism tls,{login} --permission-groups exchange_users"));
        for relay in ["--relay external", "--relay internal"] {
            let failure = flags(relay).connector("x", Some(&base)).unwrap_err();
            assert_eq!(failure.exit_code(), 2, "{login} {relay}");
        }
        // The advice in the refusal keeps the login settings.
        let connector = flags("--relay external --auth optional").connector("x", Some(&base)).unwrap();
        assert!(has(&connector.auth_mechanism.unwrap().values, login), "{login}");
        assert_eq!(values(&connector.permission_groups), ["exchange_users", "anonymous_users"]);
    }
    let base = create("--auth-mechanism tls,client_certificate --permission-groups exchange_users");
    let connector = flags("--auth required").connector("x", Some(&base)).unwrap();
    assert_eq!(values(&connector.auth_mechanism), ["tls", "client_certificate"], "no passwords by the way");
}

#[test]
fn a_contradiction_is_refused() {
    assert!(flags("--auth required --relay internal").connector("x", None).is_err());
    let submission = create("--template authenticated");
    assert!(flags("--relay external").connector("x", Some(&submission)).is_err());
    assert!(flags("--relay external --auth optional").connector("x", Some(&submission)).is_ok());
    assert!(Line::try_parse_from(["x", "--tls", "off", "--require-tls", "true"]).is_err());
}

/// The two flags that the refusal of `line` names.
#[track_caller]
fn refused(line: &str, base: Option<&Connector>, both: [&str; 2]) {
    let failure = flags(line).connector("x", base).expect_err(line);
    let text = failure.render(crate::output::Format::Table);
    assert_eq!(failure.exit_code(), 2, "{line}");
    assert!(both.iter().all(|flag| text.contains(flag)) && text.contains("leave "), "{line}: {text}");
}

#[test]
fn a_shortcut_overrules_no_list_typed_beside_it() {
    let login = "--auth-mechanism tls,basic_auth,basic_auth_require_tls --permission-groups exchange_users";
    let relay = create("--template anonymous-relay");
    let submission = create("--template authenticated");
    let lets_relay = "--rights anonymous:accept_any_recipient";
    refused(&format!("{login} --relay external"), None, ["--relay external", "--permission-groups exchange_users"]);
    refused("--permission-groups exchange_users --relay internal", Some(&submission), ["--relay", "-groups"]);
    refused(&format!("--relay internal {lets_relay}"), Some(&relay), ["--relay internal", lets_relay]);
    refused("--relay internal --rights Anonymous:ms-Exch-SMTP-Accept-Any-Recipient", None, ["--relay", "--rights"]);
    refused("--relay none --permission-groups AnonymousUsers", Some(&relay), ["--relay none", "AnonymousUsers"]);
    refused("--relay external --rights ,", None, ["--relay external", "--rights ''"]);
    refused(&format!("--template internal-only {lets_relay}"), None, ["--template internal-only", lets_relay]);
    refused("--template anonymous-relay --auth-mechanism tls,basic_auth", None, ["--template", "--auth-mechanism"]);
    refused("--template app --auth-mechanism none", None, ["--template app", "--auth-mechanism none"]);
    refused("--auth none --auth-mechanism tls,scram_sha_256", None, ["--auth none", "--auth-mechanism"]);
    refused("--auth required --permission-groups anonymous_users", None, ["--auth required", "anonymous_users"]);
    refused("--auth required --relay external --permission-groups partners", None, ["--relay external", "partners"]);
    refused("--tls off --auth-mechanism tls", None, ["--tls off", "--auth-mechanism tls"]);
}

#[test]
fn lists_that_agree_with_a_shortcut_are_taken_as_typed() {
    for (line, mechanisms, groups, rights) in [
        ("--relay external --permission-groups anonymous_users", "tls", "anonymous_users", ANONYMOUS_RELAY),
        ("--relay internal --rights authenticated:submit", "tls", "anonymous_users", "authenticated:submit"),
        (
            "--template anonymous-relay --rights anonymous:bypass_message_size_limit",
            "tls",
            "anonymous_users",
            "anonymous:bypass_message_size_limit,anonymous:accept_any_recipient",
        ),
        (
            "--template anonymous-relay --auth optional --auth-mechanism tls,scram_sha_256",
            "tls,scram_sha_256",
            "exchange_users,anonymous_users",
            ANONYMOUS_RELAY,
        ),
        (
            "--template authenticated --auth-mechanism tls,client_certificate --permission-groups partners",
            "tls,client_certificate",
            "partners",
            "",
        ),
        (
            "--auth required --permission-groups AuthenticatedUsers",
            "tls,basic_auth,basic_auth_require_tls",
            "AuthenticatedUsers",
            "",
        ),
        ("--relay none --permission-groups none --tls off --auth-mechanism none", "none", "none", ""),
    ] {
        let connector = create(line);
        assert_eq!(values(&connector.auth_mechanism).join(","), mechanisms, "{line}");
        assert_eq!(values(&connector.permission_groups).join(","), groups, "{line}");
        assert_eq!(values(&connector.rights).join(","), rights, "{line}");
    }
}

#[test]
fn asking_partners_for_a_login_lets_them_relay_no_further() {
    let base = create("--auth-mechanism tls,basic_auth --permission-groups partners,anonymous_users");
    let connector = flags("--auth required").connector("x", Some(&base)).unwrap();
    assert_eq!(values(&connector.permission_groups), ["partners"]);
}

#[test]
fn a_set_changes_only_what_was_typed() {
    let base = create("--template anonymous-relay --banner 220-x");
    let connector = flags("--max-size 50MB --tarpit-interval 500ms --connection-timeout 00:10:00")
        .connector("x", Some(&base))
        .unwrap();
    assert_eq!(
        connector,
        Connector {
            name: "x".into(),
            max_message_size: Some(50 << 20),
            tarpit_interval_ms: Some(500),
            connection_timeout_secs: Some(600),
            ..Connector::default()
        }
    );
}

#[test]
fn a_set_keeps_the_groups_it_does_not_speak_of() {
    let base = create("--permission-groups Partners,AnonymousUsers --auth-mechanism Tls,BasicAuth,BasicAuthRequireTLS");
    let connector = flags("--relay external").connector("x", Some(&base)).unwrap();
    assert_eq!(values(&connector.permission_groups), ["Partners", "AnonymousUsers"]);
    assert_eq!(values(&connector.auth_mechanism), ["Tls", "BasicAuth", "BasicAuthRequireTLS"]);
}

#[test]
fn templates_are_overridden_by_what_was_typed() {
    let app = create("--template app");
    assert_eq!((app.require_tls, values(&app.rights)), (Some(true), vec![ANONYMOUS_RELAY]));
    let app = create("--template app --tls opportunistic --relay internal");
    assert_eq!((app.require_tls, values(&app.rights).len()), (Some(false), 0));
    let app = create("--template app --require-tls false");
    assert_eq!(app.require_tls, Some(false));
    assert_eq!(values(&create("--template authenticated").bindings), ["0.0.0.0:587", "[::]:587"]);
    assert_eq!(values(&create("--template authenticated --bind 10.0.0.1:587").bindings), ["10.0.0.1:587"]);
    assert_eq!(create("--template anonymous-relay").bindings, None);
}

#[test]
fn require_tls_alone_is_passed_on_as_it_is() {
    let connector = create("--require-tls $true");
    assert_eq!((connector.require_tls, connector.auth_mechanism), (Some(true), None));
}

#[test]
fn an_empty_list_is_a_list() {
    let line = Line::try_parse_from(["x", "--rights", ""]).unwrap().flags;
    assert_eq!(line.connector("x", None).unwrap().rights, Some(StringList::default()));
}

#[test]
fn exchange_limits_may_be_unlimited() {
    let connector = create("--max-conn-per-source unlimited --max-inbound-connection 100");
    assert_eq!(connector.max_inbound_connection_per_source, Some(0));
    assert_eq!(connector.max_inbound_connection, Some(100));
}

#[test]
fn a_bad_binding_is_a_usage_error() {
    let error = Line::try_parse_from(["x", "--bind", "smtp"]).unwrap_err();
    assert_eq!(error.kind(), clap::error::ErrorKind::ValueValidation);
}
