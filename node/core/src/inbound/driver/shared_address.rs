//! Warns when one address looks like many devices, because they then share rights and limits.

use posthouse_runtime::clock::now_ms;
use posthouse_smtp::mail::ReversePath;

use super::{Driver, SEEN_INTERVAL_MS};

/// What a session recorded last.
pub(super) struct LastSeen {
    helo: String,
    sender: ReversePath,
    at_ms: i64,
}

impl LastSeen {
    /// Whether a new record would be the same.
    fn is_current(&self, helo: &str, sender: &ReversePath, now_ms: i64) -> bool {
        let is_recent = (0..SEEN_INTERVAL_MS).contains(&now_ms.saturating_sub(self.at_ms));
        is_recent && self.helo == helo && self.sender == *sender
    }
}

impl Driver<'_> {
    /// Records the HELO name and sender of a permitted message. Unchanged values are skipped, because all sessions
    /// share a lock here.
    pub(super) fn record_address(&mut self, helo: Option<&str>) {
        let Some(opened) = &self.opened else { return };
        let (helo, reverse_path, now_ms) = (helo.unwrap_or_default(), &self.reverse_path, now_ms());
        if self.heard.as_ref().is_some_and(|heard| heard.is_current(helo, reverse_path, now_ms)) {
            return;
        }
        self.heard = Some(LastSeen { helo: helo.to_owned(), sender: reverse_path.clone(), at_ms: now_ms });
        let taken_by = (opened.connector.name.as_str(), opened.range);
        let addresses = self.shared.options.usages.addresses();
        let found = addresses.record(opened.source, taken_by, helo, reverse_path, now_ms);
        if let Some(found) = found {
            let fix = "a balancer sends PROXY headers and stands in proxy_protocol.trusted; behind NAT devices log in";
            tracing::warn!(
                source.addr = %found.source,
                connector = %found.connector,
                range = %found.range,
                names = found.names,
                senders = found.senders,
                fix,
                "one address looks like many devices"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_are_recorded_at_once_others_each_minute() {
        let sender = |text: &str| ReversePath::Mailbox(text.parse().expect("a mailbox"));
        let heard = LastSeen { helo: "printer".to_owned(), sender: sender("a@corp.example"), at_ms: 1000 };
        for (helo, from, now_ms, is_current) in [
            ("printer", "a@corp.example", 1000, true),
            ("printer", "a@corp.example", 60_999, true),
            ("printer", "a@corp.example", 61_000, false),
            // The clock was set back.
            ("printer", "a@corp.example", 999, false),
            ("scanner", "a@corp.example", 1000, false),
            ("printer", "b@corp.example", 1000, false),
        ] {
            assert_eq!(heard.is_current(helo, &sender(from), now_ms), is_current, "{helo} {from} {now_ms}");
        }
    }
}
