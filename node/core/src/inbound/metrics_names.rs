//! Metrics of connections from devices.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use memchr::memchr_iter;
use metrics::{Counter, Gauge, counter, describe_counter, describe_gauge, gauge};
use posthouse_policy::limits::LimitRefusal;
use posthouse_smtp::smtp::session::{CloseReason, MessageLimit};

/// Open sessions with devices.
const SESSIONS: &str = "posthouse_inbound_sessions";
/// Connections from devices, by connector and result.
pub(super) const CONNECTIONS: &str = "posthouse_inbound_connections_total";
/// Messages acknowledged, by connector.
const ACCEPTED: &str = "posthouse_inbound_messages_accepted_total";
/// Refusals, by connector, reply code and enhanced status code.
pub(super) const REJECTIONS: &str = "posthouse_inbound_rejections_total";
/// Connections, messages and sessions that a limit refused or ended, by connector and limit.
pub(super) const LIMITS: &str = "posthouse_inbound_limit_refusals_total";
/// Label for `max_local_hop_count`. The driver checks this limit, because a session has no list of the cluster's names.
pub(super) const LOCAL_HOPS: &str = "local_hops";
/// Delayed replies to refusals and failed logins, by connector and kind.
pub(super) const TARPITS: &str = "posthouse_inbound_tarpits_total";
/// Logins, by result.
pub(super) const AUTH: &str = "posthouse_inbound_auth_total";
/// TLS handshakes with devices, by result.
pub(super) const HANDSHAKES: &str = "posthouse_inbound_tls_handshakes_total";
/// Protocol errors accepted from old devices, by leniency and connector.
pub(super) const LENIENCIES: &str = "posthouse_inbound_leniencies_total";
/// `XCLIENT` commands, by result.
pub(super) const XCLIENTS: &str = "posthouse_inbound_xclient_total";
/// Header fields removed from messages, by kind.
pub(super) const STRIPPED: &str = "posthouse_inbound_header_fields_stripped_total";
/// PROXY headers, by version, command and result.
pub(super) const PROXY_HEADERS: &str = "posthouse_proxy_headers_total";

/// Describes the metrics, and registers series at zero if their labels are known in advance.
pub fn describe() {
    describe_gauge!(SESSIONS, "Sessions open with devices.");
    gauge!(SESSIONS).set(0.0);
    describe_counter!(CONNECTIONS, "Connections from devices, by connector and result.");
    describe_counter!(ACCEPTED, "Messages acknowledged, by connector.");
    describe_counter!(REJECTIONS, "Refusals, by connector, reply code and enhanced status code.");
    describe_counter!(LIMITS, "What a limit refused or ended, by connector and limit.");
    for reason in limits() {
        counter!(LIMITS, "connector" => "", "reason" => reason).absolute(0);
    }
    describe_counter!(TARPITS, "Answers to refusals and failed logins that were held back, by connector and kind.");
    for kind in ["refusal", "login"] {
        counter!(TARPITS, "connector" => "", "kind" => kind).absolute(0);
    }
    describe_counter!(AUTH, "Logins, by result.");
    for result in ["verified", "refused", "busy", "put_off", "directory_unavailable"] {
        counter!(AUTH, "result" => result).absolute(0);
    }
    describe_counter!(HANDSHAKES, "TLS handshakes with devices, by result.");
    for result in ["ok", "failed"] {
        counter!(HANDSHAKES, "result" => result).absolute(0);
    }
    describe_counter!(LENIENCIES, "What old devices were forgiven, by leniency and connector.");
    for leniency in posthouse_smtp::smtp::Leniency::ALL {
        counter!(LENIENCIES, "leniency" => leniency.as_str(), "connector" => "").absolute(0);
    }
    describe_counter!(XCLIENTS, "XCLIENT commands, by result.");
    for result in ["ok", "refused", "no_connector", "limit"] {
        counter!(XCLIENTS, "result" => result).absolute(0);
    }
    describe_counter!(STRIPPED, "Header fields taken away from messages, by kind.");
    for kind in ["organization", "routing"] {
        counter!(STRIPPED, "kind" => kind).absolute(0);
    }
    describe_counter!(PROXY_HEADERS, "PROXY headers received, by version, command and result.");
    for result in ["missing", "invalid", "unsigned", "unlisted"] {
        counter!(PROXY_HEADERS, "version" => "none", "command" => "none", "result" => result).absolute(0);
    }
}

/// Metrics that every connection changes, kept here to save a look-up by name and labels each time.
pub(super) struct Counters {
    /// Open sessions.
    pub(super) sessions: Gauge,
    taken: Mutex<BTreeMap<String, Taken>>,
}

/// Counters of one connector.
#[derive(Clone)]
pub(super) struct Taken {
    /// Accepted connections.
    pub(super) connections: Counter,
    /// Acknowledged messages.
    pub(super) messages: Counter,
}

impl Counters {
    pub(super) fn new() -> Self {
        Self { sessions: gauge!(SESSIONS), taken: Mutex::default() }
    }

    /// The counters of `connector`.
    pub(super) fn taken_by(&self, connector: &str) -> Taken {
        let mut taken = self.taken.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) = taken.get(connector) {
            return known.clone();
        }
        let new = Taken {
            connections: counter!(CONNECTIONS, "connector" => connector.to_owned(), "result" => "accepted"),
            messages: counter!(ACCEPTED, "connector" => connector.to_owned()),
        };
        taken.insert(connector.to_owned(), new.clone());
        new
    }
}

/// Counts the refusals among replies that are about to be sent, by code and enhanced status code (RFC 3463). Our
/// replies use a fixed set of these, so the number of series is bounded.
pub(super) fn count_refusals(connector: &str, replies: &[u8]) {
    for (code, reason) in refusals(replies) {
        let labels = [("connector", connector.to_owned()), ("code", code.to_owned()), ("reason", reason.to_owned())];
        counter!(REJECTIONS, &labels).increment(1);
    }
}

/// Reply code and enhanced status code of each refusal.
fn refusals(replies: &[u8]) -> impl Iterator<Item = (&str, &str)> {
    refused_lines(replies).filter_map(|line| {
        let (code, text) = (line.get(..3)?, line.get(4..)?);
        let word = text.split_ascii_whitespace().next().unwrap_or_default();
        let is_enhanced = matches!(word.as_bytes(), [b'4' | b'5', b'.', _, b'.', _, ..]);
        Some((code, if is_enhanced { word } else { "" }))
    })
}

/// The last line of each refusal among replies, without its line end.
pub(super) fn refused_lines(replies: &[u8]) -> impl Iterator<Item = &str> {
    let starts = std::iter::once(0).chain(memchr_iter(b'\n', replies).map(|end| end + 1));
    // The last line of a reply has a space after its code (RFC 5321 §4.2.1).
    let refused = starts.map(|at| &replies[at..]).filter(|rest| matches!(rest, [b'4' | b'5', _, _, b' ', ..]));
    refused.filter_map(|rest| {
        let line = rest.split(|byte| *byte == b'\n').next()?;
        std::str::from_utf8(line).ok().map(str::trim_end)
    })
}

/// The labels of all limits: of connections and rates, of a message, of a session.
fn limits() -> impl Iterator<Item = &'static str> {
    let message = MessageLimit::ALL.into_iter().map(MessageLimit::as_str);
    let session = CloseReason::LIMITS.into_iter().map(CloseReason::as_str);
    LimitRefusal::REASONS.into_iter().chain(message).chain([LOCAL_HOPS]).chain(session)
}

/// Counts a refusal by a limit; `limit` is one of [`limits`].
pub(super) fn count_limit(connector: &str, limit: &'static str) {
    counter!(LIMITS, "connector" => connector.to_owned(), "reason" => limit).increment(1);
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_page_of_metrics_names_every_limit() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/metrics.md");
        let page = std::fs::read_to_string(path).unwrap();
        let row = page.lines().find(|line| line.starts_with(&format!("| `{LIMITS}`"))).unwrap();
        let (_, words) = row.trim_end_matches(" |").rsplit_once(": ").unwrap();
        assert_eq!(words.split(", ").collect::<Vec<_>>(), limits().collect::<Vec<_>>());
    }

    #[test]
    fn refusals_are_found_among_replies() {
        let said = b"250-mx Hello\r\n250 SIZE\r\n550 5.7.54 SMTP; Unable to relay [0A]\r\n354 go\r\n\
                     451-4.0.0 first\r\n451 4.7.0 second\r\n502 no enhanced code\r\n4\r\n";
        let found: Vec<_> = refusals(said).collect();
        assert_eq!(found, [("550", "5.7.54"), ("451", "4.7.0"), ("502", "")]);
        assert_eq!(refusals(b"").count(), 0);
    }
}
