//! Converts counts to and from the messages between members.

use posthouse_policy::limits::{CountKey, CountValue, WINDOW_SLOTS, Window};
use posthouse_proto::v1 as pb;

/// Entries per report. At about a hundred bytes each, this is far below gRPC's message size.
pub(super) const ENTRIES_MAX: usize = 4096;
/// Longest name in an entry. A connector's name has up to 64 characters of four bytes; a credential's is an address.
const NAME_OCTETS_MAX: usize = 1024;

#[derive(Debug, thiserror::Error)]
#[error("not a count: {0}")]
pub(super) struct BadEntry(&'static str);

pub(super) fn to_wire(key: &CountKey, value: CountValue, now_ms: u64) -> pb::CountEntry {
    let (kind, connector, subject): (_, &str, _) = match key {
        CountKey::Connections { connector } => ("connections", connector, String::new()),
        CountKey::Source { connector, source } => ("source", connector, source.to_string()),
        CountKey::MessagesOfAddress { connector, source } => ("letters_of_address", connector, source.to_string()),
        CountKey::MessagesOfUser { connector, user } => ("letters_of_user", connector, user.to_string()),
        CountKey::FailedLogins { source } => ("failed_logins", "", source.to_string()),
        CountKey::FailedUser { source, user } => ("failed_user", user, source.to_string()),
        CountKey::WrongPasswords { account, server } => ("wrong_passwords", account, server.to_string()),
        CountKey::QuotaOfHour { owner, client } => ("quota_of_hour", owner, client.to_string()),
        CountKey::QuotaOfDay { owner, client } => ("quota_of_day", owner, client.to_string()),
        CountKey::RouteConnections { destination } => ("route_connections", destination, String::new()),
        CountKey::RouteRecipientsOfDay { destination } => ("route_recipients_of_day", destination, String::new()),
        CountKey::RouteWaiting { destination } => ("route_waiting", destination, String::new()),
        CountKey::RouteMessages { destination } => ("route_messages", destination, String::new()),
        CountKey::RouteMessagesOfHour { destination } => ("route_messages_of_hour", destination, String::new()),
    };
    let (open, messages) = match value {
        CountValue::Open(open) => (open, Vec::new()),
        CountValue::Messages(window) => {
            let ages = window.ages(key.window_ms(now_ms));
            let used = ages.iter().rposition(|count| *count > 0).map_or(0, |last| last + 1);
            (0, ages[..used].to_vec())
        }
    };
    pb::CountEntry { kind: kind.to_owned(), connector: connector.to_owned(), subject, open, letters: messages }
}

pub(super) fn from_wire(entry: pb::CountEntry, now_ms: u64) -> Result<(CountKey, CountValue), BadEntry> {
    let pb::CountEntry { kind, connector, subject, open, letters: messages } = entry;
    if connector.len() > NAME_OCTETS_MAX || subject.len() > NAME_OCTETS_MAX || messages.len() > WINDOW_SLOTS {
        return Err(BadEntry("too long"));
    }
    let connector = connector.into();
    let ages = messages;
    let messages = CountValue::Messages(Window::of_ages(now_ms, &ages));
    let address = |subject: &str| subject.parse().map_err(|_| BadEntry("the subject is not an address"));
    let slow = |key: CountKey| {
        let window = Window::of_ages(key.window_ms(now_ms), &ages);
        Ok((key, CountValue::Messages(window)))
    };
    match kind.as_str() {
        "connections" => Ok((CountKey::Connections { connector }, CountValue::Open(open))),
        "source" => {
            let source = address(&subject)?;
            Ok((CountKey::Source { connector, source }, CountValue::Open(open)))
        }
        // The kinds keep the names that released versions use.
        "letters_of_address" => {
            let source = address(&subject)?;
            Ok((CountKey::MessagesOfAddress { connector, source }, messages))
        }
        "failed_logins" => {
            let source = address(&subject)?;
            Ok((CountKey::FailedLogins { source }, messages))
        }
        "failed_user" => {
            let source = address(&subject)?;
            Ok((CountKey::FailedUser { source, user: connector }, messages))
        }
        "letters_of_user" => Ok((CountKey::MessagesOfUser { connector, user: subject.into() }, messages)),
        "route_connections" => Ok((CountKey::RouteConnections { destination: connector }, CountValue::Open(open))),
        "route_waiting" => Ok((CountKey::RouteWaiting { destination: connector }, CountValue::Open(open))),
        "route_messages" => Ok((CountKey::RouteMessages { destination: connector }, messages)),
        "route_messages_of_hour" => slow(CountKey::RouteMessagesOfHour { destination: connector }),
        "route_recipients_of_day" => slow(CountKey::RouteRecipientsOfDay { destination: connector }),
        "wrong_passwords" => {
            Ok((CountKey::WrongPasswords { account: connector, server: subject.into() }, CountValue::Open(open)))
        }
        "quota_of_hour" => slow(CountKey::QuotaOfHour { owner: connector, client: subject.into() }),
        "quota_of_day" => slow(CountKey::QuotaOfDay { owner: connector, client: subject.into() }),
        _ => Err(BadEntry("the kind is unknown")),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn what_is_told_is_what_is_heard() {
        let mut window = Window::default();
        window.add(1000);
        window.add(12_000);
        let source = "2001:db8::1".parse().unwrap();
        for (key, value) in [
            (CountKey::Connections { connector: "in".into() }, CountValue::Open(7)),
            (CountKey::Source { connector: "in".into(), source }, CountValue::Open(0)),
            (CountKey::MessagesOfAddress { connector: "in".into(), source }, CountValue::Messages(window)),
            (CountKey::MessagesOfUser { connector: "in".into(), user: "a@b".into() }, CountValue::Messages(window)),
            (CountKey::FailedLogins { source }, CountValue::Messages(window)),
            (CountKey::FailedUser { source, user: "a@b".into() }, CountValue::Messages(window)),
            (CountKey::RouteConnections { destination: "out".into() }, CountValue::Open(3)),
            (CountKey::RouteWaiting { destination: "out".into() }, CountValue::Open(500)),
            (CountKey::RouteMessages { destination: "out".into() }, CountValue::Messages(window)),
        ] {
            let (heard, told) = from_wire(to_wire(&key, value, 13_000), 13_000).unwrap();
            assert_eq!(heard, key);
            match (told, value) {
                (CountValue::Messages(a), CountValue::Messages(b)) => assert_eq!(a.ages(13_000), b.ages(13_000)),
                (a, b) => assert_eq!(a, b),
            }
        }
    }

    #[test]
    fn hours_have_their_own_time() {
        let key = CountKey::RouteMessagesOfHour { destination: "out".into() };
        let (minute_ms, mut window) = (60_000, Window::default());
        window.add(key.window_ms(10 * minute_ms));
        let told = to_wire(&key, CountValue::Messages(window), 40 * minute_ms);
        // The other node has just started.
        let (heard, CountValue::Messages(window)) = from_wire(told, 0).unwrap() else { panic!() };
        let total = |minutes| window.total(heard.window_ms(minutes * minute_ms));
        assert_eq!((heard == key, total(0), total(29), total(40)), (true, 1, 1, 0));
    }

    #[test]
    fn nonsense_is_refused() {
        let good = pb::CountEntry { kind: "source".into(), subject: "10.0.0.1".into(), ..Default::default() };
        assert!(from_wire(good.clone(), 0).is_ok());
        assert!(from_wire(pb::CountEntry { subject: "ten".into(), ..good.clone() }, 0).is_err());
        assert!(from_wire(pb::CountEntry { kind: "sauce".into(), ..good.clone() }, 0).is_err());
        assert!(from_wire(pb::CountEntry { letters: vec![1; 99], ..good.clone() }, 0).is_err());
        assert!(from_wire(pb::CountEntry { connector: "x".repeat(5000), ..good }, 0).is_err());
    }
}
