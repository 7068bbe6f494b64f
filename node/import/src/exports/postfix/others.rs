//! The parameters that are not carried over. Each is named with its value, unless it has Postfix's default or is about
//! the machine.

use super::file::Parameters;
use super::limits::EXCEPTIONS;
use super::restrictions::{PASSED, RELAYING};
use crate::exports::findings::Findings;
use crate::exports::unread::NOT_READ;

/// Names every parameter that is not read.
pub(super) fn others(server: &Parameters, findings: &mut Findings) {
    let is_read = |name: &str| {
        [READ, &PASSED, &RELAYING, &EXCEPTIONS].iter().any(|names| names.contains(&name)) || super::pace::is_read(name)
    };
    for (name, value) in server.changed().filter(|(name, _)| !is_read(name)) {
        let is_secret = ["passw", "_pw", "secret"].iter().any(|part| name.contains(part))
            || server.written("smtp_sasl_password_maps").contains(name);
        let line = if is_secret { name.to_owned() } else { format!("{name} = {value}").trim_end().to_owned() };
        // Its default depends on compatibility_level, and most files say no.
        let is_idle = name == "append_dot_mydomain" && value == "no";
        if let Some((_, counterpart)) = ELSEWHERE.iter().find(|(known, _)| *known == name) {
            findings.leave(format!("what {line} does"), *counterpart);
        } else if let Some((_, why)) = DECIDING.iter().find(|(names, _)| names.iter().any(|known| matches(known, name)))
        {
            findings.lose(&server.file, line, *why);
        } else if !is_idle && !OF_THE_MACHINE.iter().any(|pattern| matches(pattern, name)) {
            findings.lose(&server.file, line, NOT_READ);
        }
    }
    findings.lose(&server.file, "master.cf", "postconf -P shows what it changes for one port, such as 587");
}

/// Whether a name is that of a pattern with `*` at one end.
fn matches(pattern: &str, name: &str) -> bool {
    match (pattern.strip_prefix('*'), pattern.strip_suffix('*')) {
        (Some(end), _) => name.ends_with(end),
        (None, Some(start)) => name.starts_with(start),
        (None, None) => name == pattern,
    }
}

/// Parameters without a counterpart that decide who may send or where mail goes, and what happens without them.
const DECIDING: &[(&[&str], &str)] = &[
    (&["luser_relay"], "every recipient without an alias goes on as it is; an alias for @DOMAIN takes all others"),
    (
        &["masquerade_exceptions", "masquerade_classes", "*canonical_classes"],
        "the imported aliases and rewrites apply to all envelopes, without these exceptions",
    ),
    (
        &["content_filter", "smtpd_proxy_filter", "smtpd_milters"],
        "messages go past this filter here; a filter that takes SMTP can be the smart host of a route",
    ),
    (&["*header_checks", "body_checks"], "they may refuse or redirect a message; its content is not looked at here"),
    (&["*_bcc_maps"], "no copies are sent; --archive-to of a connector or route copies all its messages"),
    (
        &["relay_recipient_maps", "local_recipient_maps", "virtual_mailbox_maps", "relocated_maps"],
        "every recipient of an accepted domain is accepted here, and its mail server decides",
    ),
    (
        &["mailbox_command*", "mailbox_transport*", "fallback_transport*", "best_mx_transport"],
        "there are no mailboxes here; these domains need a route to their mail server",
    ),
    (&["defer_transports"], "Postfix keeps these messages, and here they leave; queue rules add hold keeps them"),
    (&["*_transport_rate_delay"], "the routes keep this pace for each next hop, not for all next hops together"),
    (&["smtp_tcp_port"], "a smart host without a port, and every mail server of a domain, has port 25 here"),
    (&["disable_dns_lookups", "smtp_dns_support_level"], "a route by MX asks for MX records here"),
];

/// Parameters that are read, beside the restrictions.
const READ: &[&str] = &[
    "alias_maps",
    "virtual_alias_maps",
    "virtual_maps",
    "canonical_maps",
    "sender_canonical_maps",
    "recipient_canonical_maps",
    "smtp_generic_maps",
    "masquerade_domains",
    "local_header_rewrite_clients",
    "inet_interfaces",
    "inet_protocols",
    "relay_domains",
    "parent_domain_matches_subdomains",
    "mydestination",
    "virtual_mailbox_domains",
    "relayhost",
    "default_transport",
    "relay_transport",
    "local_transport",
    "virtual_transport",
    "sender_dependent_default_transport_maps",
    "smtp_sender_dependent_authentication",
    "smtp_fallback_relay",
    "fallback_relay",
    "smtp_enforce_tls",
    "smtp_tls_enforce_peername",
    "smtp_tls_wrappermode",
    "smtpd_enforce_tls",
    "delay_warning_time",
    "maximal_queue_lifetime",
    "minimal_backoff_time",
    "maximal_backoff_time",
    "transport_maps",
    "sender_dependent_relayhost_maps",
    "smtp_sasl_password_maps",
    "smtp_sasl_auth_enable",
    "smtp_tls_security_level",
    "smtpd_tls_security_level",
    "smtpd_sasl_auth_enable",
    "smtpd_sender_login_maps",
    "message_size_limit",
    "smtpd_recipient_limit",
    "smtpd_client_connection_count_limit",
    "smtpd_client_message_rate_limit",
    "smtpd_hard_error_limit",
    "anvil_rate_time_unit",
    "smtpd_forbid_bare_newline",
    "myhostname",
    "mydomain",
    "myorigin",
    "compatibility_level",
];

/// Parameters that have a counterpart, but are not carried over: where it is.
const ELSEWHERE: &[(&str, &str)] = &[
    ("smtpd_tls_cert_file", "posthousectl tls import smtp --cert FILE --key FILE"),
    ("virtual_alias_domains", "posthousectl domain add DOMAIN"),
    ("always_bcc", "posthousectl connector set NAME --archive-to ADDRESS"),
    ("smtp_tls_policy_maps", "posthousectl route set NAME --tls required"),
    ("bounce_notice_recipient", "posthousectl settings set dsn_copy_to=ADDRESS"),
    // These are an address and a name of the old server.
    ("smtp_bind_address", "posthousectl route set NAME --source-addresses ADDRESS"),
    ("smtp_bind_address6", "posthousectl route set NAME --source-addresses ADDRESS"),
    ("smtp_helo_name", "posthousectl route set NAME --fqdn HOST"),
    ("smtp_tls_cert_file", "posthousectl route set NAME --tls-certificate-name CERTIFICATE"),
    ("smtpd_upstream_proxy_protocol", "[proxy_protocol] trusted in the node file"),
    ("smtpd_authorized_xclient_hosts", "[xclient] trusted in the node file"),
    ("relay_clientcerts", "posthousectl credential set NAME --certificate sha256:HEX"),
];

/// Parameters about the machine that Postfix runs on, or about its own processes. `*` stands for any text.
const OF_THE_MACHINE: &[&str] = &[
    "*_directory",
    "*_path",
    "*_program",
    "*_owner",
    "*_session_cache_database",
    "*_session_cache_timeout",
    "*_loglevel",
    "*_use_tls",
    "*_tls_CApath",
    "alias_database",
    "biff",
    "debug*",
    "default_database_type",
    "home_mailbox",
    "html_*",
    "local_destination_*",
    "mail_release_date",
    "mail_version",
    "mailbox_size_limit",
    "maillog_*",
    "process_*",
    "recipient_delimiter",
    "setgid_group",
    "smtpd_tls_key_file",
    "syslog_*",
    "unknown_local_recipient_reject_code",
];
