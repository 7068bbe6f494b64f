//! The terms under which the search index has a message, and the terms that a search looks up. A message that matches
//! a search must have the terms of that search.

use posthouse_smtp::mail::{AddressFilter, decoded_words};

use super::blocks::{items, unpack};
use super::filter::bare;
use super::{AnyPart, TrackingFilter, TrackingHead};
use crate::journal::{BloomFilter, JournalError, JournalId, JournalStore, Term};

/// Adds the next messages of a journal to the search index. Returns whether more are left. Blocking.
///
/// # Errors
/// When the disk fails.
pub fn index_tracking(store: &JournalStore, journal: JournalId) -> Result<bool, JournalError> {
    store.extend_index(journal, |value, filter| {
        let block = unpack(value);
        let heads = items(&block).filter(|item| item.step == 0);
        let mut has_heads = false;
        for head in heads.filter_map(|item| serde_json::from_slice(item.json).ok()) {
            add_head(&head, filter);
            has_heads = true;
        }
        has_heads
    })
}

fn add_head(head: &TrackingHead<'_>, filter: &mut BloomFilter) {
    let client = head.client_ip.to_canonical().to_string();
    for whole in head.addresses().chain([bare(&head.message_id), &head.session_id, &client]) {
        filter.add(&name(whole));
    }
    for part in head.names().chain([&*head.helo, &head.subject, &client]) {
        filter.add(&text(part));
    }
    if head.subject.contains("=?") {
        filter.add(&text(&decoded_words(&head.subject)));
    }
}

/// A matching message has at least one term of each list.
pub(super) struct WantedTerms(Vec<Vec<Term>>);

impl WantedTerms {
    /// `None` if the index cannot help this search.
    pub(super) fn of(filter: &TrackingFilter) -> Option<Self> {
        let mut terms: Vec<Term> = filter.sender.iter().chain(&filter.recipient).flat_map(address_terms).collect();
        terms.extend(filter.message_id.as_deref().map(bare).map(name));
        terms.extend(filter.session_id.as_deref().map(name));
        terms.extend(filter.client.filter(|(first, last)| first == last).map(|(client, _)| name(&client.to_string())));
        terms.extend(filter.domain.as_ref().map(|domain| text(&format!("@{domain}"))));
        terms.extend(filter.subject.as_deref().map(text));

        let mut lists: Vec<Vec<Term>> = terms.into_iter().map(|term| vec![term]).collect();
        lists.extend(filter.words.iter().map(word_terms));
        lists.retain(|list| list.iter().all(Term::is_selective));
        if lists.is_empty() { None } else { Some(Self(lists)) }
    }

    pub(super) fn may_be_in(&self, filter: &[u8]) -> bool {
        self.0.iter().all(|list| list.iter().any(|term| term.may_be_in(filter)))
    }
}

/// A matching message has all of them.
fn address_terms(address: &AddressFilter) -> Vec<Term> {
    if address.domain().is_some() && !address.is_domain() {
        vec![name(address.as_str())]
    } else {
        address.as_str().split('*').map(text).collect()
    }
}

/// A matching message has one of them.
fn word_terms(word: &AnyPart) -> Vec<Term> {
    let longest = word.text.part.longest();
    let mut terms = vec![text(longest)];
    if longest.contains('@') {
        terms.push(name(bare(longest)));
    }
    terms.extend(word.text.by_last_name.iter().map(|device| name(&device.to_string())));
    terms
}

fn name(name: &str) -> Term {
    Term::Name(name.to_ascii_lowercase())
}

fn text(text: &str) -> Term {
    Term::Text(text.to_lowercase())
}
