//! `connector show`: who may connect and send, then the settings that differ from their defaults.

use std::time::Duration;

use posthouse_client::connector::{anonymous_senders, has_logins, has_unchecked_logins, login_has};
use posthouse_client::parse::grouped;
use posthouse_policy::advice::command;
use posthouse_policy::connector::{ReceiveConnector, Right};
use posthouse_policy::setting::{Kind, Record};
use posthouse_proto::v1::Connector;
use posthouse_proto::words::RelayScope;
use serde_json::Value;

use super::words::{bind_words, rate_words, state_word, tls_word, values};
use crate::console::Console;
use crate::error::{Exit, Failure};
use crate::output::{self, Format, ago, flattened, is_any, limit, plain, size};

/// Settings that the first lines always have.
const IN_SUMMARY: [&str; 2] = ["enabled", "bindings"];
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
    let anonymous = match connector.relay() {
        RelayScope::External => "may send anywhere",
        RelayScope::Internal => "may send to accepted domains",
        _ => "may not send",
    };
    let senders = match anonymous_senders(connector) {
        Some(senders) if connector.relay() != RelayScope::None => format!(", only as {senders}"),
        _ => String::new(),
    };
    facts.push(("anonymous clients", format!("{anonymous}{senders}")));
    let has = |right| login_has(connector, right);
    let logins = match has(Right::Submit) {
        _ if has_unchecked_logins(connector) => "any login succeeds, and gives no right".to_owned(),
        _ if !has_logins(connector) => "not offered".to_owned(),
        true => {
            let whereto = if has(Right::AcceptAnyRecipient) { "anywhere" } else { "to accepted domains" };
            let sender = if has(Right::AcceptAnySender) { "any sender" } else { "their allowed senders" };
            format!("may send {whereto}, as {sender}")
        }
        false => "offered, but they may not send".to_owned(),
    };
    facts.push(("logins", logins));
    let old_tls = if connector.old_tls() { ", also old TLS" } else { "" };
    facts.push(("TLS", format!("{}{old_tls}", tls_word(connector))));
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
        more => format!("{shown} +{} ({})", grouped(more), command!("posthousectl allowlist list", connector.name)),
    }
}

/// All settings, or those that differ from their defaults, under the names of their flags.
fn settings(connector: &Connector, is_all: bool) -> Vec<(String, String)> {
    let value = flattened(connector);
    let mut settings = Vec::new();
    for setting in ReceiveConnector::settings().filter(|setting| !IN_SUMMARY.contains(&setting.name)) {
        let Some(value) = value.get(setting.name).filter(|value| !value.is_null()) else { continue };
        if is_all || !setting.is_default(value) {
            settings.push((setting.long_flag(), in_words(setting.kind, value)));
        }
    }
    if is_all {
        settings.push(("hits".to_owned(), grouped(connector.hits)));
        settings.push(("revision".to_owned(), connector.revision.to_string()));
    }
    settings
}

fn in_words(kind: Kind, value: &Value) -> String {
    let time = |time: Duration| humantime::format_duration(time).to_string();
    match value.as_u64() {
        Some(bytes) if kind == Kind::Size => size(bytes),
        Some(secs) if kind == Kind::Seconds => time(Duration::from_secs(secs)),
        Some(millis) if kind == Kind::Milliseconds => time(Duration::from_millis(millis)),
        Some(0) if kind == Kind::Limit => limit(0),
        Some(messages) if kind == Kind::Rate => rate_words(messages),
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
                "TLS: opportunistic",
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
}
