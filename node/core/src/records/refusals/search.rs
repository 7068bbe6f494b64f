//! Reads refusals from the journals, the newest first.

use std::net::IpAddr;

use memchr::memmem;
use posthouse_runtime::search_words::SearchWords;
use posthouse_smtp::mail::AddressFilter;
use posthouse_storage::journal::{JournalError, JournalStore, Kind, time_key};

use super::Refusal;

/// What to look for. Empty texts match everything.
#[derive(Clone, Debug, Default)]
pub struct RefusalFilter {
    /// The node that has refused.
    pub node: Option<String>,
    /// First and last address.
    pub client: Option<(IpAddr, IpAddr)>,
    pub session_id: String,
    pub user: String,
    pub connector: String,
    pub sender: Option<AddressFilter>,
    pub recipient: Option<AddressFilter>,
    /// Parts of addresses and names.
    pub words: SearchWords,
    pub since_ms: i64,
    pub until_ms: Option<i64>,
    pub limit: usize,
}

impl RefusalFilter {
    /// The newest refusals that match, each with its node. Blocking.
    ///
    /// # Errors
    /// When the disk fails.
    pub fn search(&self, store: &JournalStore) -> Result<Vec<(String, Refusal)>, JournalError> {
        let (needle, mut found, mut second) = (self.needle(), Vec::new(), 0);
        let needle = memmem::Finder::new(&needle);
        // JSON may escape other characters.
        let word = self
            .words
            .longest()
            .split(|c: char| !c.is_ascii_alphanumeric())
            .max_by_key(|word| word.len())
            .map(memmem::Finder::new);
        let word = word.filter(|word| !word.needle().is_empty());
        let (first, last) = (time_key(self.since_ms / 1000 * 1000), time_key(self.until_ms.unwrap_or(i64::MAX)));
        for row in store.scan(Kind::REFUSAL, (&first, &last), true)? {
            let row = row?;
            // The blocks of one second are in no order.
            if std::mem::replace(&mut second, row.at_ms) != row.at_ms && found.len() >= self.limit {
                break;
            }
            let replica = store.replica(row.journal).filter(|_| needle.find(row.value()).is_some());
            let Some(replica) = replica.filter(|one| self.node.as_ref().is_none_or(|node| *node == one.head.node))
            else {
                continue;
            };
            let lines = row.value().rsplit(|byte| *byte == b'\n').filter(|line| needle.find(line).is_some());
            let lines =
                lines.filter(|line| word.as_ref().is_none_or(|word| word.find(&line.to_ascii_lowercase()).is_some()));
            let refusals = lines.filter_map(|line| serde_json::from_slice(line).ok()).filter(|one| self.matches(one));
            found.extend(refusals.map(|refusal| (replica.head.node.clone(), refusal)));
        }
        found.sort_by_key(|(_, refusal)| std::cmp::Reverse(refusal.at_ms));
        found.truncate(self.limit);
        Ok(found)
    }

    fn matches(&self, refusal: &Refusal) -> bool {
        let is = |wanted: &str, found: &str| wanted.is_empty() || wanted.eq_ignore_ascii_case(found);
        let names = |wanted: Option<&AddressFilter>, found: &str| {
            wanted.is_none_or(|wanted| !found.is_empty() && wanted.means(found))
        };
        let Refusal { sender, recipient, helo, user, connector, source, reply, .. } = refusal;
        let has_words = || self.words.are_in([sender, recipient, helo, user, connector, reply, &source.to_string()]);
        self.client.is_none_or(|(first, last)| (first..=last).contains(&refusal.source))
            && is(&self.session_id, &refusal.session_id)
            && is(&self.user, &refusal.user)
            && is(&self.connector, &refusal.connector)
            && names(self.sender.as_ref(), &refusal.sender)
            && names(self.recipient.as_ref(), &refusal.recipient)
            && (self.words.terms().is_empty() || has_words())
            && refusal.at_ms >= self.since_ms
            && self.until_ms.is_none_or(|until| refusal.at_ms < until)
    }

    /// A text that every matching line has. It saves parsing the others.
    fn needle(&self) -> Vec<u8> {
        match self.client {
            _ if !self.session_id.is_empty() => self.session_id.to_ascii_uppercase().into_bytes(),
            Some((first, last)) if first == last => format!("\"{first}\"").into_bytes(),
            _ => Vec::new(),
        }
    }
}
