//! Counts messages and the ends of their recipients for reports. A takeover counts nothing, and neither does a message
//! that the node has written itself.

use std::sync::Arc;

use crate::spool::{MessageRecord, Recipient, RecipientState};
use crate::sums::{Count, Counts, Dimension, Hour, Sums};

/// How a delivery attempt went out.
#[derive(Clone, Debug, Default)]
pub struct Via {
    /// Empty: no route was used.
    pub route: String,
    pub is_tls: bool,
}

/// How a message came in.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::spool) enum ClientTls {
    Off,
    Old,
    Tls12,
    Tls13,
}

impl ClientTls {
    /// From version and cipher suite, as the `Received` field has them.
    pub(in crate::spool) fn of(tls: Option<&str>) -> Self {
        match tls {
            None => Self::Off,
            Some(tls) if tls.starts_with("version=TLSv1_3") => Self::Tls13,
            Some(tls) if tls.starts_with("version=TLSv1_0") || tls.starts_with("version=TLSv1_1") => Self::Old,
            Some(_) => Self::Tls12,
        }
    }
}

/// Recipients that an update has changed. They are counted when it is written.
#[derive(Debug)]
pub(in crate::spool) struct Changed {
    pub(in crate::spool) record: Arc<MessageRecord>,
    pub(in crate::spool) recipients: Vec<usize>,
    pub(in crate::spool) at_ms: i64,
    pub(in crate::spool) via: Via,
}

impl Changed {
    pub(in crate::spool) fn count(&self, sums: &Sums) {
        let Self { record, recipients, at_ms, via } = self;
        let changed = recipients.iter().filter_map(|index| record.recipients.get(*index));
        let mut ended = changed.filter(|one| one.state != RecipientState::Pending).peekable();
        if ended.peek().is_none() {
            return;
        }
        let took_ms = u64::try_from(at_ms.saturating_sub(record.received_at_ms)).unwrap_or(0);
        count(sums, record, *at_ms, |hour| {
            let mut all = Counts::default();
            for recipient in ended {
                let counts = match recipient.state {
                    RecipientState::Delivered => Counts::delivery(took_ms, via.is_tls),
                    _ => Counts::of([(Count::Failed, 1)]),
                };
                hour.of(Dimension::Domain, domain(recipient)).add(&counts);
                all.add(&counts);
            }
            hour.of(Dimension::Route, &via.route).add(&all);
            all
        });
    }
}

/// Counts a message that gets its `250`.
pub(in crate::spool) fn count_accepted(sums: &Sums, record: &MessageRecord, tls: ClientTls) {
    let with = |recipients: usize| {
        Counts::of([
            (Count::Messages, 1),
            (Count::MessagesWithTls, (tls != ClientTls::Off).into()),
            (Count::MessagesWithTls13, (tls == ClientTls::Tls13).into()),
            (Count::MessagesWithOldTls, (tls == ClientTls::Old).into()),
            (Count::Bytes, record.length),
            (Count::Recipients, recipients as u64),
        ])
    };
    let mut domains: smallvec::SmallVec<&str, 4> = record.recipients.iter().map(domain).collect();
    domains.sort_unstable();
    count(sums, record, record.received_at_ms, |hour| {
        domains.chunk_by(PartialEq::eq).for_each(|same| hour.of(Dimension::Domain, same[0]).add(&with(same.len())));
        with(domains.len())
    });
}

/// `of_recipients` returns what counts for the client.
fn count(sums: &Sums, record: &MessageRecord, at_ms: i64, of_recipients: impl FnOnce(&mut Hour) -> Counts) {
    if record.session_id.is_empty() {
        return;
    }
    let sender = record.original_sender.as_ref().unwrap_or(&record.reverse_path);
    let names = (record.user.as_deref().unwrap_or_default(), record.connector.as_str(), sender);
    sums.count(at_ms, |hour| {
        let counts = of_recipients(hour);
        hour.add_message(record.source_addr.to_canonical(), names, counts);
    });
}

fn domain(recipient: &Recipient) -> &str {
    recipient.path.domain().map_or("", |domain| domain.as_str())
}
