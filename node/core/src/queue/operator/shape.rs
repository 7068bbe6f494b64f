//! The shape of the queue: message counts by domain, sender or another property, and by age (as Postfix's `qshape`).

use std::collections::BTreeMap;
use std::sync::Arc;

use posthouse_runtime::clock::now_ms;
use posthouse_smtp::smtp::client::Cause;
use posthouse_storage::spool::MessageId;

use super::listing::last_error;
use super::record_reader::RecordNeed;
use super::search::{PAGE_MESSAGES_MAX, QueueSpan, Search};
use crate::queue::handle::QueueHandle;
use crate::queue::manager::route;
use crate::queue::{QueueError, QueueFilter};

/// Upper bounds of the age columns, in minutes. One more column has the older messages.
pub const SHAPE_MINUTES: [i64; 6] = [5, 10, 20, 40, 80, 160];
/// Rows in one node's answer at most.
pub const SHAPE_ROWS_MAX: usize = 1000;
/// Domains in a key of [`ShapeBy::AllDomains`] at most.
const KEY_DOMAINS_MAX: usize = 8;

/// What messages are grouped by.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ShapeBy {
    #[default]
    Domain,
    /// The domains of a message together, separated by commas, so that it counts once.
    AllDomains,
    Connector,
    Sender,
    Node,
    Route,
    /// The result of the last attempt.
    Error,
}

impl ShapeBy {
    /// Parses the word; an empty one means the domain.
    #[must_use]
    pub fn parse(word: &str) -> Option<Self> {
        match word.to_ascii_lowercase().as_str() {
            "" | "domain" => Some(Self::Domain),
            "connector" => Some(Self::Connector),
            "sender" => Some(Self::Sender),
            "node" => Some(Self::Node),
            "route" => Some(Self::Route),
            "error" => Some(Self::Error),
            _ => None,
        }
    }
}

/// Messages with the same key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShapeRow {
    /// The domain, connector, sender, node, route or error.
    pub key: String,
    /// Number of messages.
    pub total: u64,
    /// Number of messages by age, see [`SHAPE_MINUTES`].
    pub by_age: [u64; SHAPE_MINUTES.len() + 1],
    /// The last error of the oldest one, or why it was not tried.
    pub last_error: String,
}

impl QueueHandle {
    /// Groups the matching messages of a part of the queue, the largest groups first, at most `rows_max`. Returns also
    /// their total, and after which message to continue, if there may be more.
    ///
    /// # Errors
    /// As with [`QueueHandle::summary`].
    pub async fn shape(
        &self,
        filter: &QueueFilter,
        by: ShapeBy,
        span: QueueSpan,
        rows_max: usize,
    ) -> Result<(Vec<ShapeRow>, u64, Option<MessageId>), QueueError> {
        self.wait_until_loaded(filter).await?;
        let (mut messages, mut rows) = (0, BTreeMap::<String, (ShapeRow, MessageId)>::new());
        let mut search = Search::new(filter, span);
        search.need = if by == ShapeBy::Error { RecordNeed::LastError } else { RecordNeed::Nothing };
        while let Some(page) = self.next_page(&mut search).await? {
            let view = Arc::clone(&self.shared().deps.view.borrow());
            let (now, index) = (now_ms(), self.index());
            for message in &page {
                messages += 1;
                let origin = || {
                    message
                        .record
                        .whole
                        .as_ref()
                        .map(|record| (&record.reverse_path, record.connector.as_str()))
                        .or_else(|| index.origin(message.id))
                };
                let keys: Vec<String> = match by {
                    ShapeBy::Domain => message.domains.iter().map(ToString::to_string).collect(),
                    ShapeBy::AllDomains => {
                        let domains = message.domains.iter().take(KEY_DOMAINS_MAX).map(|domain| domain.as_str());
                        vec![domains.collect::<Vec<_>>().join(",")]
                    }
                    ShapeBy::Route => Vec::from_iter(index.routes_of(message.id, &|facts| route(&view, facts))),
                    ShapeBy::Node => vec![self.node_name().to_owned()],
                    ShapeBy::Connector => origin().map(|(_, name)| name.to_owned()).into_iter().collect(),
                    ShapeBy::Sender => origin().map(|(from, _)| from.to_string()).into_iter().collect(),
                    ShapeBy::Error => {
                        let lacks_lease = |copy| !(self.shared().deps.has_lease)(copy);
                        let error = if index.copy_mark(message.id).is_some_and(lacks_lease) {
                            Cause::AwaitsQuorum.to_string()
                        } else {
                            let obstacle = index.obstacle(message.id, now);
                            obstacle.map_or_else(|| message.record.last_error.clone(), |found| found.reason)
                        };
                        vec![error]
                    }
                };
                for key in keys {
                    let (row, oldest) = rows.entry(key).or_insert_with(|| (ShapeRow::default(), message.id));
                    row.total += 1;
                    row.by_age[age_column(message.id.made_at_ms(), now)] += 1;
                    *oldest = message.id.min(*oldest);
                }
            }
            if search.is_enough(rows.len()) {
                break;
            }
        }
        let mut rows: Vec<_> = rows.into_iter().map(|(key, (row, id))| (ShapeRow { key, ..row }, id)).collect();
        rows.sort_by(|(a, _), (b, _)| b.total.cmp(&a.total).then_with(|| a.key.cmp(&b.key)));
        rows.truncate(rows_max);
        for some in rows.chunks_mut(PAGE_MESSAGES_MAX) {
            let records = self.spool().records(some.iter().map(|(_, id)| *id).collect()).await?;
            for (row, id) in some {
                let record = records.iter().find(|record| record.id == *id);
                let obstacle = self.obstacle(*id, self.awaits_lease(*id)).map(|obstacle| obstacle.reason);
                row.last_error = obstacle.or_else(|| record.map(last_error)).unwrap_or_default();
            }
        }
        Ok((rows.into_iter().map(|(row, _)| row).collect(), messages, search.after))
    }
}

fn age_column(made_at_ms: i64, now_ms: i64) -> usize {
    let minutes = now_ms.saturating_sub(made_at_ms) / 60_000;
    SHAPE_MINUTES.iter().position(|up_to| minutes < *up_to).unwrap_or(SHAPE_MINUTES.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_counted_by_age() {
        let columns =
            [0, 299, 300, 420, 1800, 9599, 9600, 1_000_000].map(|seconds| age_column(5000, 5000 + seconds * 1000));
        assert_eq!(columns, [0, 0, 1, 1, 3, 5, 6, 6]);
        assert_eq!(age_column(5000, 0), 0, "a clock that was set back");
    }
}
