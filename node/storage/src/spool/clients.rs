//! Which clients the waiting messages and copies on this disk are from. The records are read on request, so a
//! message costs nothing, and the answer is right after a start and a takeover.

use std::borrow::Cow;
use std::net::IpAddr;
use std::sync::Arc;

use posthouse_policy::health::Tally;
use posthouse_policy::limits::QuotaAccount;
use posthouse_runtime::shutdown::run_blocking;
use rocksdb::IteratorMode;
use serde::Deserialize;

use super::db::store::{META, Store, id_of, key};
use super::recovery::recover::scan_options;
use super::{MessageId, RECORD_FORMAT, Spool, SpoolError};

/// Records that are read at a time. A node that stops waits for them.
const PAGE_RECORDS: usize = if cfg!(test) { 2 } else { 10_000 };

/// The largest clients, named as in [`QuotaAccount::client`], the largest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LargestClients {
    /// With the bytes of their messages and of the copies of their messages.
    pub by_bytes: Vec<(String, u64)>,
    /// With the number of their messages in this node's queue.
    pub by_messages: Vec<(String, u64)>,
}

/// The fields of a [`super::MessageRecord`] that are needed. Reading only these takes a fraction of the time.
#[derive(Deserialize)]
struct Origin<'a> {
    source_addr: IpAddr,
    user: Option<String>,
    #[serde(borrow)]
    session_id: Cow<'a, str>,
    length: u64,
    kept_since_ms: Option<i64>,
}

#[derive(Default)]
struct Tallies {
    bytes: Tally,
    messages: Tally,
}

impl Tallies {
    /// Leaves out reports, which no session has brought, and kept messages, which have a bound of their own.
    fn add(&mut self, record: &[u8], is_copy: bool) {
        let origin =
            record.strip_prefix(&[RECORD_FORMAT]).and_then(|json| serde_json::from_slice::<Origin<'_>>(json).ok());
        let Some(origin) = origin.filter(|one| !one.session_id.is_empty() && one.kept_since_ms.is_none()) else {
            return;
        };
        let client = QuotaAccount::client_of(origin.source_addr, origin.user.as_deref());
        if !is_copy {
            self.messages.add(client.clone(), 1);
        }
        self.bytes.add(client, origin.length);
    }

    /// Adds a page of queued messages. Returns where the next page starts; `None` after the last.
    fn add_queued(&mut self, store: &Store, from: MessageId) -> Result<Option<MessageId>, SpoolError> {
        let mut options = scan_options();
        options.set_iterate_lower_bound(key(from));
        for (read, item) in store.db.iterator_cf_opt(&store.family(META)?, options, IteratorMode::Start).enumerate() {
            let (stored, record) = item.map_err(|error| SpoolError::Io(error.to_string()))?;
            if read == PAGE_RECORDS {
                return Ok(id_of(&stored).filter(|next| *next > from));
            }
            self.add(&record, false);
        }
        Ok(None)
    }
}

impl Spool {
    /// Reads all records. A million take seconds.
    ///
    /// # Errors
    /// When the disk fails.
    pub async fn largest_clients(&self) -> Result<LargestClients, SpoolError> {
        let mut tallies = Tallies::default();
        for is_copy in [false, true] {
            let mut next = Some(MessageId(0));
            while let Some(from) = next {
                let store = Arc::clone(&self.store);
                let page = run_blocking(move || {
                    let next = match is_copy {
                        false => tallies.add_queued(&store, from),
                        true => store.visit_copies(from, PAGE_RECORDS, |record| tallies.add(record, true)),
                    };
                    next.map(|next| (tallies, next))
                });
                (tallies, next) = page.await?;
            }
        }
        Ok(LargestClients { by_bytes: tallies.bytes.largest(), by_messages: tallies.messages.largest() })
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use crate::spool::tests::{new_message, open, outcome, store_message, update};
    use crate::spool::{MessageUpdate, NewMessage, RecipientState};

    #[tokio::test(flavor = "multi_thread")]
    async fn waiting_messages_and_copies_count_for_their_clients() {
        let dir = tempfile::tempdir().unwrap();
        let (spool, _) = open(dir.path()).await;
        let mut ids = Vec::new();
        for _ in 0..7 {
            ids.push(store_message(&spool, &[b'x'; 100], &["a@x.example"]).await);
        }
        let failure = MessageUpdate { keeps_failed: true, ..update(ids[0], vec![outcome(0, RecipientState::Failed)]) };
        spool.update(failure).await.unwrap();
        let of_login = NewMessage { user: Some("erp".to_owned()), ..new_message(&["a@x.example"]) };
        let report = NewMessage { session_id: String::new(), ..new_message(&["a@x.example"]) };
        for message in [of_login, report] {
            let mut append = spool.begin();
            append.write(vec![b'x'; 1_000]).await.unwrap();
            append.commit(message).await.unwrap();
        }
        // Five messages become copies for their successor.
        spool.copies().begin_epoch(2).await.unwrap();
        assert_eq!(spool.copies().give_up(ids[2..].to_vec()).await.unwrap(), 5);
        drop(spool);

        let found = open(dir.path()).await.0.largest_clients().await.unwrap();
        let (address, login) = ("address/10.1.2.3".to_owned(), "login/erp".to_owned());
        assert_eq!(found.by_bytes, [(login.clone(), 1_000), (address.clone(), 600)]);
        assert_eq!(found.by_messages, [(address, 1), (login, 1)]);
    }
}
