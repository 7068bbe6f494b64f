//! Settings given to `connector create` are stored in the connector and apply to its devices.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use posthouse_tests::{TestCluster, Wire};
use serde_json::Value;

/// A flag, a value other than the default, and the field of `connector show` with that value as JSON.
type Setting = (&'static str, &'static str, &'static str, &'static str);

const SETTINGS: &[Setting] = &[
    ("--remote-ip-ranges", "127.0.74.16/28", "remote_ip_ranges", r#"["127.0.74.16/28"]"#),
    ("--bindings", "127.0.0.9:2525", "bindings", r#"["127.0.0.9:2525"]"#),
    ("--auth-mechanism", "tls,basic_auth", "auth_mechanism", r#"["tls","basic_auth"]"#),
    ("--permission-groups", "exchange_users,partners", "permission_groups", r#"["exchange_users","partners"]"#),
    ("--rights", "authenticated:accept_any_sender", "rights", r#"["authenticated:accept_any_sender"]"#),
    ("--comment", "third floor", "comment", r#""third floor""#),
    ("--enabled", "false", "enabled", "false"),
    ("--require-tls", "true", "require_tls", "true"),
    ("--tls-certificate-name", "default", "tls_certificate_name", r#""default""#),
    ("--banner", "220 as typed", "banner", r#""220 as typed""#),
    ("--fqdn", "mx.corp.example", "fqdn", r#""mx.corp.example""#),
    ("--max-message-size", "50MB", "max_message_size", "52428800"),
    ("--max-header-size", "1MB", "max_header_size", "1048576"),
    ("--max-recipients-per-message", "7", "max_recipients_per_message", "7"),
    ("--max-hop-count", "9", "max_hop_count", "9"),
    ("--max-local-hop-count", "3", "max_local_hop_count", "3"),
    ("--max-protocol-errors", "unlimited", "max_protocol_errors", "0"),
    ("--max-logon-failures", "4", "max_logon_failures", "4"),
    ("--max-inbound-connection", "123", "max_inbound_connection", "123"),
    ("--max-inbound-connection-per-source", "12", "max_inbound_connection_per_source", "12"),
    ("--max-inbound-connection-percentage-per-source", "50", "max_inbound_connection_percentage_per_source", "50"),
    ("--message-rate-limit", "60", "message_rate_limit", "60"),
    ("--recipients-per-hour", "200", "recipients_per_hour", "200"),
    ("--recipients-per-day", "1000", "recipients_per_day", "1000"),
    ("--over-quota", "defer", "over_quota", r#""defer""#),
    ("--message-rate-source", "user", "message_rate_source", r#""user""#),
    ("--connection-timeout", "20m", "connection_timeout_secs", "1200"),
    ("--connection-inactivity-timeout", "00:02:00", "connection_inactivity_timeout_secs", "120"),
    ("--tarpit-interval", "500ms", "tarpit_interval_ms", "500"),
    ("--auth-tarpit-interval", "2s", "auth_tarpit_interval_ms", "2000"),
    ("--size-enabled", "disabled", "size_enabled", r#""disabled""#),
    ("--pipelining-enabled", "false", "pipelining_enabled", "false"),
    ("--eight-bit-mime-enabled", "false", "eight_bit_mime_enabled", "false"),
    ("--enhanced-status-codes-enabled", "false", "enhanced_status_codes_enabled", "false"),
    ("--binary-mime-enabled", "true", "binary_mime_enabled", "true"),
    ("--delivery-status-notification-enabled", "false", "delivery_status_notification_enabled", "false"),
    ("--smtp-utf8-enabled", "false", "smtp_utf8_enabled", "false"),
    ("--limits-enabled", "false", "limits_enabled", "false"),
    ("--bare-linefeed-rejection-enabled", "true", "bare_linefeed_rejection_enabled", "true"),
    ("--strict-syntax", "true", "strict_syntax", "true"),
    ("--leniencies", "helo_without_domain", "leniencies", r#"["helo_without_domain"]"#),
    ("--allowed-recipient-domains", "partner.example", "allowed_recipient_domains", r#"["partner.example"]"#),
    ("--denied-recipient-domains", "free.example", "denied_recipient_domains", r#"["free.example"]"#),
    ("--default-domain", "corp.example", "default_domain", r#""corp.example""#),
    ("--rewrite-sender", "scanner@corp.example", "rewrite_sender", r#""scanner@corp.example""#),
    ("--archive-to", "archive@corp.example", "archive_to", r#""archive@corp.example""#),
    ("--shadow", "require", "shadow", r#""require""#),
    ("--protocol-logging-level", "errors", "protocol_logging_level", r#""errors""#),
    ("--reject-reserved-top-level-recipient-domains", "true", "reject_reserved_top_level_recipient_domains", "true"),
    (
        "--reject-reserved-second-level-recipient-domains",
        "true",
        "reject_reserved_second_level_recipient_domains",
        "true",
    ),
    ("--reject-single-label-recipient-domains", "true", "reject_single_label_recipient_domains", "true"),
    ("--require-ehlo-domain", "true", "require_ehlo_domain", "true"),
    ("--old-tls", "true", "old_tls", "true"),
    ("--sender", "@corp.example", "senders", r#"["@corp.example"]"#),
];

/// Fields of `connector show` that are not settings.
const NO_SETTINGS: &[&str] = &[
    "effective_rights",
    "first_seen",
    "hits",
    "last_seen",
    "name",
    "protocol_logging_for_secs",
    "range_count",
    "relay",
    "revision",
    "schema",
    "warnings",
];

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn connector_settings_are_kept_as_typed() {
    let cluster = TestCluster::one_node();
    let ctl = &cluster.ctl;
    ctl.ok(&["connector", "create", "plain", "--from", "127.0.74.1"]);
    let typed = SETTINGS.iter().flat_map(|(flag, value, _, _)| [*flag, *value]);
    let create = ["connector", "create", "full", "--protocol-logging-for", "1h"];
    ctl.ok(&create.into_iter().chain(typed).collect::<Vec<_>>());
    let (plain, full) = (ctl.json(&["connector", "show", "plain"]), ctl.json(&["connector", "show", "full"]));
    for (flag, value, field, kept) in SETTINGS {
        assert_eq!(full[*field], serde_json::from_str::<Value>(kept).unwrap(), "{flag} {value}");
    }
    // Fields that are equal in both were not set. BINARYMIME requires CHUNKING, which is set here.
    let fields = full.as_object().unwrap().iter().filter(|(field, value)| plain[field.as_str()] == **value);
    let untyped: Vec<&str> =
        fields.map(|(field, _)| field.as_str()).filter(|field| !NO_SETTINGS.contains(field)).collect();
    assert_eq!(untyped, ["chunking_enabled"]);
    ctl.ok(&["connector", "set", "full", "--chunking-enabled", "false", "--binary-mime-enabled", "false"]);
    let full = ctl.json(&["connector", "show", "full"]);
    assert_eq!((&full["chunking_enabled"], &full["comment"]), (&false.into(), &"third floor".into()));
    template_for_logins(&cluster);
}

/// The template for logins: port 587, nothing without TLS and a password, and relaying with them.
fn template_for_logins(cluster: &TestCluster) {
    let create = ["connector", "create", "office", "--template", "authenticated", "--from", "127.0.74.64/28"];
    cluster.ctl.ok(&[&create[..], &["--rewrite-sender", &cluster.user]].concat());
    let shown = cluster.ctl.ok(&["connector", "show", "office"]);
    assert!(shown.contains("may not send") && shown.contains("may send anywhere, as their allowed senders"), "{shown}");
    let mail = format!("MAIL FROM:<{}>", cluster.user);
    let mut wire = Wire::greeted("127.0.74.65", cluster.submission).unwrap();
    wire.expect_to("EHLO device.example", "250").unwrap();
    wire.expect_to(&mail, "451 5.7.3 STARTTLS is required").unwrap();
    let mut wire = wire.starttls(&cluster.trust()).unwrap();
    wire.expect_to("EHLO device.example", "250").unwrap();
    wire.expect_to(&mail, "530 5.7.57").unwrap();
    let told = wire.auth_plain(&cluster.user, &cluster.password).unwrap();
    assert!(told.starts_with("235 2.7.0"), "{told}");
    // Rewriting the sender to a permitted address does not permit other senders.
    wire.expect_to("MAIL FROM:<boss@other.example>", "550 5.7.60").unwrap();
    wire.expect_to(&mail, "250 2.1.0").unwrap();
    wire.expect_to("RCPT TO:<somebody@partner.example>", "250 2.1.5").unwrap();
    wire.expect_to("DATA", "354").unwrap();
    wire.expect_to("Subject: from the office\r\n\r\nx\r\n.", "250 2.6.0").unwrap();
    cluster.message_with("Subject: from the office\r\n");
}
