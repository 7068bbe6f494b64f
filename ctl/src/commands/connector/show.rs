//! `connector show`: who may connect and send, then the settings that differ from their defaults.

use std::time::Duration;

use posthouse_policy::connector::ShadowPolicy;
use posthouse_proto::v1::Connector;
use serde_json::Value;

use super::words::{auth_word, bind_words, rate_words, state_word, tls_word, values};
use crate::console::Console;
use crate::error::{Exit, Failure};
use crate::output::{self, Format, ago, flattened, is_any, limit, plain, size};
use crate::parse::grouped;

/// Settings with their defaults as JSON. The others (name, bindings, ranges, state) are always shown.
pub(crate) const DEFAULTS: [(&str, &str); 48] = [
    ("comment", r#""""#),
    ("fqdn", r#""""#),
    ("default_domain", r#""""#),
    ("auth_mechanism", r#"["tls"]"#),
    ("permission_groups", "[]"),
    ("rights", "[]"),
    ("require_tls", "false"),
    ("tls_certificate_name", r#""""#),
    ("max_logon_failures", "3"),
    ("auth_tarpit_interval_ms", "5000"),
    ("max_message_size", "37748736"),
    ("max_header_size", "262144"),
    ("max_recipients_per_message", "200"),
    ("max_hop_count", "60"),
    ("max_local_hop_count", "8"),
    ("max_inbound_connection", "5000"),
    ("max_inbound_connection_per_source", "20"),
    ("max_inbound_connection_percentage_per_source", "100"),
    ("message_rate_limit", "0"),
    ("message_rate_source", r#""ip_address""#),
    ("tarpit_interval_ms", "5000"),
    ("connection_timeout_secs", "600"),
    ("connection_inactivity_timeout_secs", "300"),
    ("max_protocol_errors", "5"),
    ("protocol_logging_level", r#""none""#),
    ("protocol_logging_until", r#""""#),
    ("banner", r#""""#),
    ("size_enabled", r#""enabled""#),
    ("pipelining_enabled", "true"),
    ("chunking_enabled", "true"),
    ("eight_bit_mime_enabled", "true"),
    ("binary_mime_enabled", "false"),
    ("delivery_status_notification_enabled", "true"),
    ("enhanced_status_codes_enabled", "true"),
    ("smtp_utf8_enabled", "true"),
    ("limits_enabled", "true"),
    ("bare_linefeed_rejection_enabled", "true"),
    ("require_ehlo_domain", "false"),
    ("reject_reserved_top_level_recipient_domains", "false"),
    ("reject_reserved_second_level_recipient_domains", "false"),
    ("reject_single_label_recipient_domains", "false"),
    ("strict_syntax", "false"),
    ("leniencies", "[]"),
    ("allowed_recipient_domains", "[]"),
    ("denied_recipient_domains", "[]"),
    ("rewrite_sender", r#""""#),
    ("archive_to", r#""""#),
    ("shadow", SHADOW_DEFAULT),
];

/// As JSON.
const SHADOW_DEFAULT: &str = match ShadowPolicy::DEFAULT {
    ShadowPolicy::Prefer => r#""prefer""#,
    ShadowPolicy::Require => r#""require""#,
    ShadowPolicy::Off => r#""off""#,
};

/// Ranges that are shown; `allowlist list` has all of them.
const RANGES_SHOWN: usize = 8;

/// Prints a connector.
///
/// # Errors
/// When standard output cannot be written.
pub(in crate::commands) fn show(console: &Console, connector: &Connector) -> Result<Exit, Failure> {
    let is_wide = console.out.format == Format::Wide;
    if !is_wide && console.out.format != Format::Table {
        console.out.show("connector-show", connector, "name")?;
        return Ok(Exit::Done);
    }
    let mut page = console.out.page();
    page.push(&format!("{}  ", connector.name));
    page.cell(&state_word(connector));
    page.line(&match connector.last_seen.as_str() {
        "" => "  never used".to_owned(),
        at => format!("  last used {}", ago(at)),
    });
    page.facts(&summary(connector));
    let settings = settings(connector, is_wide);
    if !settings.is_empty() {
        page.line(if is_wide { "\nAll settings" } else { "\nChanged settings" });
        page.facts(&settings);
    }
    if !connector.warnings.is_empty() {
        page.line("");
    }
    connector.warnings.iter().for_each(|warning| page.warning(warning));
    page.print()?;
    Ok(Exit::Done)
}

/// Who may connect and what they may do.
fn summary(connector: &Connector) -> Vec<(&'static str, String)> {
    let mut facts = vec![("from", ranges(connector)), ("bind", bind_words(values(&connector.bindings)))];
    let anonymous = match connector.relay.as_str() {
        "external" => "may send anywhere",
        "internal" => "may send to accepted domains",
        _ => "may not send",
    };
    facts.push(("anonymous clients", anonymous.to_owned()));
    let authenticated = connector.effective_rights.iter().find_map(|line| line.strip_prefix("authenticated: "));
    let logins = match authenticated {
        _ if auth_word(connector) == "-" => "not offered".to_owned(),
        Some(rights) if rights.contains("submit") => {
            let whereto = if rights.contains("accept_any_recipient") { "anywhere" } else { "to accepted domains" };
            let sender = if rights.contains("accept_any_sender") { "any sender" } else { "their allowed senders" };
            format!("may send {whereto}, as {sender}")
        }
        _ => "offered, but they may not send".to_owned(),
    };
    facts.push(("logins", logins));
    facts.push(("TLS", tls_word(connector).to_owned()));
    let (allowed, denied) = (values(&connector.allowed_recipient_domains), values(&connector.denied_recipient_domains));
    if !allowed.is_empty() {
        facts.push(("recipients", format!("only in {}", allowed.join(", "))));
    }
    if !denied.is_empty() {
        facts.push(("recipients", format!("not in {}", denied.join(", "))));
    }
    facts
}

fn ranges(connector: &Connector) -> String {
    let ranges = values(&connector.remote_ip_ranges);
    if ranges.iter().any(|range| is_any(range)) {
        return "any".to_owned();
    }
    let shown = ranges.iter().take(RANGES_SHOWN).map(String::as_str).collect::<Vec<_>>().join(", ");
    match connector.range_count.max(ranges.len() as u64).saturating_sub(RANGES_SHOWN as u64) {
        0 => output::or_dash(&shown),
        more => format!("{shown} +{} (posthousectl allowlist list {})", grouped(more), connector.name),
    }
}

/// All settings, or those that differ from their defaults, under the names of their flags.
fn settings(connector: &Connector, is_all: bool) -> Vec<(String, String)> {
    let value = flattened(connector);
    let mut settings = Vec::new();
    for (name, default) in DEFAULTS {
        let Some(value) = value.get(name).filter(|value| !value.is_null()) else { continue };
        let json = value.to_string();
        if is_all || json != default {
            let flag = name.trim_end_matches("_ms").trim_end_matches("_secs").replace('_', "-");
            settings.push((flag, in_words(name, value)));
        }
    }
    if is_all {
        settings.push(("hits".to_owned(), grouped(connector.hits)));
        settings.push(("revision".to_owned(), connector.revision.to_string()));
    }
    settings
}

fn in_words(name: &str, value: &Value) -> String {
    let time = |time: Duration| humantime::format_duration(time).to_string();
    match value.as_u64() {
        Some(bytes) if name.ends_with("_size") => size(bytes),
        Some(secs) if name.ends_with("_secs") => time(Duration::from_secs(secs)),
        Some(millis) if name.ends_with("_ms") => time(Duration::from_millis(millis)),
        Some(0) if name.starts_with("max_inbound") || name == "max_protocol_errors" => limit(0),
        Some(messages) if name == "message_rate_limit" => rate_words(messages),
        Some(number) => grouped(number),
        None => plain(value),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::collections::BTreeMap;

    use posthouse_proto::v1::StringList;

    use super::*;

    fn list(values: &[&str]) -> Option<StringList> {
        Some(StringList { values: values.iter().map(|value| (*value).to_owned()).collect() })
    }

    fn submission() -> Connector {
        Connector {
            name: "submission".into(),
            bindings: list(&["0.0.0.0:587", "[::]:587"]),
            remote_ip_ranges: list(&["10.0.0.0/8"]),
            auth_mechanism: list(&["tls", "basic_auth"]),
            relay: "none".into(),
            effective_rights: vec!["anonymous: none".into(), "authenticated: submit, accept_any_recipient".into()],
            denied_recipient_domains: list(&["partner.example"]),
            max_message_size: Some(50 << 20),
            max_header_size: Some(262_144),
            message_rate_limit: Some(600),
            connection_timeout_secs: Some(3600),
            max_protocol_errors: Some(0),
            ..Connector::default()
        }
    }

    #[test]
    fn the_summary_says_who_may_send_where() {
        let facts: Vec<String> = summary(&submission()).iter().map(|(name, text)| format!("{name}: {text}")).collect();
        assert_eq!(
            facts,
            [
                "from: 10.0.0.0/8",
                "bind: :587",
                "anonymous clients: may not send",
                "logins: may send anywhere, as their allowed senders",
                "TLS: optional",
                "recipients: not in partner.example",
            ]
        );
    }

    #[test]
    fn settings_at_their_defaults_are_left_out() {
        let names = |is_all| settings(&submission(), is_all).into_iter().collect::<BTreeMap<_, _>>();
        let changed = names(false);
        for (name, text) in [
            ("max-message-size", "50 MB"),
            ("message-rate-limit", "600/min"),
            ("connection-timeout", "1h"),
            ("max-protocol-errors", "unlimited"),
            ("denied-recipient-domains", "partner.example"),
        ] {
            assert_eq!(changed.get(name).map(String::as_str), Some(text), "{name}");
        }
        assert!(!changed.contains_key("max-header-size"), "{changed:?}");
        assert_eq!(names(true)["max-header-size"], "256 KB");
    }

    /// A test of the node compares docs/exchange-parameters.md with its code.
    #[test]
    fn the_defaults_are_those_of_the_documentation() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/exchange-parameters.md");
        let page = std::fs::read_to_string(path).unwrap();
        let mut documented = BTreeMap::new();
        for row in page.lines().filter(|line| line.starts_with("| `")) {
            let cells: Vec<&str> = row.split('|').map(|cell| cell.trim().trim_matches('`')).collect();
            let (name, default) = if cells[2] == "same" || cells[2] == "departed" { (3, 4) } else { (1, 2) };
            documented.insert(cells[name], cells[default].replace("null", r#""""#));
        }
        for (name, default) in DEFAULTS {
            let stored = if name == "protocol_logging_until" { "protocol_logging_until_ms" } else { name };
            assert_eq!(documented.remove(stored).as_deref(), Some(default), "{name}");
        }
        let shown_always = ["name", "bindings", "remote_ip_ranges", "enabled"];
        documented.retain(|name, _| !shown_always.contains(name) && name.starts_with(|c: char| c.is_lowercase()));
        assert!(documented.is_empty(), "{documented:?}");
    }
}
