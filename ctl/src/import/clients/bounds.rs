//! The limits of the tables in memory, and what the report says when one is reached.

use std::collections::{BTreeSet, HashMap};
use std::hash::{DefaultHasher, Hash, Hasher};

use posthouse_client::parse::grouped;

pub(super) const LOG_CLIENTS_MAX: usize = 50_000;
/// Messages that are remembered, so that each counts once. A little less than a hash table of 2^22 places holds.
pub(super) const LOG_MESSAGES_MAX: usize = 3_500_000;
/// Pairs of a client and an hour in which it has sent.
pub(super) const LOG_HOURLY_COUNTS_MAX: usize = 1_750_000;
/// Sessions, and messages in a queue, whose end has not been read yet.
pub(super) const LOG_OPEN_MAX: usize = 50_000;
/// Recipients of one such message that are told apart.
pub(super) const LOG_RECIPIENTS_MAX: usize = 1_000;
/// Different logins and ports of one client.
pub(super) const LOG_LOGINS_MAX: usize = 20;
/// Senders of one login; EHLO names and connectors of one client.
pub(super) const LOG_NAMES_MAX: usize = 20;
/// Recipient domains of one login that are checked: so many inside, and so many outside.
pub(super) const LOG_DOMAINS_MAX: usize = 10;
/// All names and addresses of all clients together.
const LOG_TEXT_BYTES_MAX: usize = 64 << 20;
/// What a text needs in a table, beside its bytes.
const TEXT_OVERHEAD_BYTES: usize = 64;
/// More than any name or address has (RFC 5321 §4.5.3.1).
const TEXT_BYTES_MAX: usize = 320;

/// A limit that was reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Bound {
    Clients,
    Logins,
    Text,
    Open,
    Messages,
    Hours,
    Recipients,
    Senders,
    Domains,
}

impl Bound {
    /// Whether a client or a login can be missing because of it.
    pub(super) fn hides_clients(self) -> bool {
        matches!(self, Self::Clients | Self::Logins | Self::Text)
    }

    pub(super) fn words(self) -> String {
        let (limit, what) = match self {
            Self::Clients => {
                (LOG_CLIENTS_MAX, "client addresses: the others are missing. Name your networks with --client-ip")
            }
            Self::Logins => (LOG_LOGINS_MAX, "logins at one address: its other logins are missing"),
            Self::Text => (LOG_TEXT_BYTES_MAX, "bytes of names: some are missing. Name your networks with --client-ip"),
            Self::Open => (LOG_OPEN_MAX, "sessions or messages without an end: the oldest can lack their last lines"),
            Self::Messages => (LOG_MESSAGES_MAX, "messages: a later one counts once for each log that has it"),
            Self::Hours => (LOG_HOURLY_COUNTS_MAX, "hours with messages: busiest hours and days can be too low"),
            Self::Recipients => (LOG_RECIPIENTS_MAX, "recipients of one message: their number can be wrong"),
            Self::Senders => (LOG_NAMES_MAX, "senders of one client: only the first are shown and checked"),
            Self::Domains => {
                (LOG_DOMAINS_MAX, "recipient domains of one client: only the first inside and outside are checked")
            }
        };
        format!("The logs have more than {} {what}.", grouped(limit as u64))
    }
}

/// The limits that were reached, and the memory that texts have taken.
#[derive(Default)]
pub(super) struct Bounds {
    pub(super) reached: BTreeSet<Bound>,
    text_bytes: usize,
}

impl Bounds {
    /// Whether a table with `count` entries has room for another. If not, `bound` is noted.
    pub(super) fn allow(&mut self, count: usize, max: usize, bound: Bound) -> bool {
        if count >= max {
            self.reached.insert(bound);
        }
        count < max
    }

    /// Takes room for `text`, if there is any.
    pub(super) fn allow_text(&mut self, text: &str) -> bool {
        self.text_bytes = self.text_bytes.saturating_add(text.len() + TEXT_OVERHEAD_BYTES);
        self.allow(self.text_bytes, LOG_TEXT_BYTES_MAX, Bound::Text)
    }

    /// Adds a name to a set. Returns false if the set is full.
    pub(super) fn keep(&mut self, set: &mut BTreeSet<String>, name: &str) -> bool {
        let is_new = !set.contains(name);
        if is_new && set.len() >= LOG_NAMES_MAX {
            return false;
        }
        if is_new && self.allow_text(name) {
            set.insert(name.to_owned());
        }
        true
    }
}

/// A copy of a text from a log, of bounded size.
pub(super) fn short(text: &str) -> String {
    text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned()
}

/// A key of fixed size. Among millions of keys, two are equal by chance less than once in a million runs.
pub(super) fn key(parts: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    parts.hash(&mut hasher);
    hasher.finish()
}

/// Sessions or messages whose end has not been read yet.
pub(super) struct Open<T> {
    /// Each with its number in the order of beginning.
    entries: HashMap<u64, (u64, T)>,
    begun: u64,
}

impl<T> Default for Open<T> {
    fn default() -> Self {
        Self { entries: HashMap::new(), begun: 0 }
    }
}

impl<T> Open<T> {
    /// Adds an entry. Returns the older half if the table is full.
    pub(super) fn begin(&mut self, key: u64, entry: T) -> Vec<T> {
        let mut old = Vec::new();
        if self.entries.len() >= LOG_OPEN_MAX {
            let first_kept = self.begun.saturating_sub(LOG_OPEN_MAX as u64 / 2);
            old.extend(self.entries.extract_if(|_, (number, _)| *number < first_kept).map(|(_, entry)| entry));
        }
        self.entries.insert(key, (self.begun, entry));
        self.begun += 1;
        in_order(old)
    }

    pub(super) fn get(&mut self, key: u64) -> Option<&mut T> {
        self.entries.get_mut(&key).map(|(_, entry)| entry)
    }

    pub(super) fn end(&mut self, key: u64) -> Option<T> {
        self.entries.remove(&key).map(|(_, entry)| entry)
    }

    pub(super) fn into_entries(self) -> Vec<T> {
        in_order(self.entries.into_values().collect())
    }
}

fn in_order<T>(mut entries: Vec<(u64, T)>) -> Vec<T> {
    entries.sort_unstable_by_key(|(number, _)| *number);
    entries.into_iter().map(|(_, entry)| entry).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_table_gives_up_its_older_half() {
        let (mut open, max) = (Open::default(), LOG_OPEN_MAX as u64);
        let given_up: Vec<u64> = (0..=max).flat_map(|number| open.begin(number, number)).collect();
        assert!(given_up.into_iter().eq(0..max / 2));
        assert!(open.into_entries().into_iter().eq(max / 2..=max));
    }
}
