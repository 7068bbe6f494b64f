//! The DKIM keys that sign messages, opened once, and whether verifiers find their DNS records.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use posthouse_outbound::DnsFailure;
use posthouse_policy::state::{ClusterState, DkimKey, SealedSecret};
use posthouse_smtp::mail::Domain;
use posthouse_smtp::mail::dkim::signing_domain;
use posthouse_smtp::mail::dkim_key::{FoundRecord, SigningKey, compare_record, record_name};

use crate::queue::handle::QueueHandle;

/// Opened keys at most. More are only in use where keys are replaced all the time.
const OPENED_MAX: usize = 1000;

/// Opens the private key of a domain (PKCS#8, DER). The error contains no secret.
pub type OpenDkimKey = Arc<dyn Fn(&str, &DkimKey) -> Result<Vec<u8>, String> + Send + Sync>;

/// Opened keys by domain and selector, with the secret that each was opened from.
type OpenedKeys = HashMap<(String, String), (SealedSecret, Arc<SigningKey>)>;

/// Opens the keys of the cluster state and keeps them in memory.
pub struct DkimKeys {
    open: OpenDkimKey,
    opened: Mutex<OpenedKeys>,
}

impl DkimKeys {
    #[must_use]
    pub fn new(open: OpenDkimKey) -> Self {
        Self { open, opened: Mutex::default() }
    }

    /// The keys that sign messages whose author is in `domain`.
    pub(in crate::queue) fn of(&self, state: &ClusterState, domain: &Domain) -> Vec<Arc<SigningKey>> {
        let Some(found) = signing_domain(domain, |name| state.dkim.contains_key(name)) else { return Vec::new() };
        let Some(found) = state.dkim.get(found) else { return Vec::new() };
        let signing = found.value.keys.iter().filter(|key| key.signs);
        signing.filter_map(|key| self.open(&found.value.domain, key)).collect()
    }

    /// Opens a key. If that fails, messages are sent without its signature and not held, because most recipients accept
    /// them.
    fn open(&self, domain: &str, key: &DkimKey) -> Option<Arc<SigningKey>> {
        let name = (domain.to_owned(), key.selector.clone());
        let mut opened = self.opened.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, known)) = opened.get(&name).filter(|(sealed, _)| *sealed == key.sealed_key) {
            return Some(Arc::clone(known));
        }
        let private_key = (self.open)(domain, key);
        let read = private_key.and_then(|private_key| {
            SigningKey::new(domain, &key.selector, key.algorithm, &private_key).map_err(|error| error.to_string())
        });
        match read {
            Ok(read) => {
                if opened.len() >= OPENED_MAX {
                    opened.clear();
                }
                let read = Arc::new(read);
                opened.insert(name, (key.sealed_key.clone(), Arc::clone(&read)));
                Some(read)
            }
            Err(error) => {
                tracing::error!(domain, selector = %key.selector, error, "a DKIM key cannot be used: messages leave unsigned");
                None
            }
        }
    }
}

impl QueueHandle {
    /// Looks up the DNS record of a DKIM key on this node.
    ///
    /// # Errors
    /// When there is no record, or no name server answered.
    pub async fn find_dkim_record(&self, domain: &str, key: &DkimKey) -> Result<FoundRecord, DnsFailure> {
        let texts = self.outbound().dns.texts(&record_name(domain, &key.selector)).await?;
        let found = texts.iter().map(|text| compare_record(text, key.algorithm, &key.public_key));
        // Foreign records at the name do not matter beside the right one.
        Ok(found.min().unwrap_or(FoundRecord::Foreign))
    }
}
