//! Reads long queues page by page, so that each answer takes a node about a second and bounded memory. The pages of all
//! nodes are merged here.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::time::{Duration, Instant};

use posthouse_client::parse::grouped;
use posthouse_proto::rpc;
use posthouse_proto::v1::{
    MailRisk, QueueRequest, QueueShapeReply, QueueShapeRequest, QueueShapeRow, QueueSummaryReply, QueuedMessage,
};

use crate::client::Client;
use crate::commands::shared::paging::{Progress, ROWS_MAX, add_names};
use crate::commands::shared::risks;
use crate::error::Failure;

/// How long a list waits for the number of messages that it does not show.
const COUNTS_FOR: Duration = Duration::from_secs(2);
/// Rows of a shape; the others are summed up in one row.
const SHAPE_ROWS_MAX: usize = 1000;

/// Counts messages over all nodes. If `patience` ends first, `more` has the nodes that are not done.
pub(in crate::commands) async fn summary(
    client: &mut Client,
    filter: &QueueRequest,
    patience: Duration,
) -> Result<QueueSummaryReply, Failure> {
    let mut request = QueueRequest { in_pages: true, ..filter.clone() };
    let (mut sum, mut progress, began) = (QueueSummaryReply::default(), Progress::new(), Instant::now());
    loop {
        let reply = client.read(rpc::QueueSummary, &request).await?;
        sum.messages += reply.messages;
        sum.bytes += reply.bytes;
        sum.oldest_age_secs = sum.oldest_age_secs.max(reply.oldest_age_secs);
        add(&mut sum.by_state, reply.by_state);
        add(&mut sum.by_node, reply.by_node);
        add(&mut sum.by_domain, reply.by_domain);
        add_names(&mut sum.arriving, reply.arriving);
        sum.unreachable.extend(reply.unreachable);
        if reply.more.is_empty() || began.elapsed() >= patience {
            sum.more = reply.more;
            return Ok(sum);
        }
        request.after = reply.more;
        progress.say(sum.messages);
    }
}

fn add(sums: &mut HashMap<String, u64>, more: HashMap<String, u64>) {
    for (key, count) in more {
        *sums.entry(key).or_default() += count;
    }
}

/// Counts messages over all nodes by domain, sender and so on, the largest count first. The second value is the sum of
/// the rows beyond the limit.
pub(super) async fn shape(
    client: &mut Client,
    filter: QueueRequest,
    by: &str,
) -> Result<(QueueShapeReply, Option<QueueShapeRow>), Failure> {
    let mut filter = QueueRequest { in_pages: true, ..filter };
    let (mut sum, mut progress) = (QueueShapeReply::default(), Progress::new());
    let mut rows: BTreeMap<String, QueueShapeRow> = BTreeMap::new();
    loop {
        let request = QueueShapeRequest { filter: Some(filter.clone()), by: by.to_owned(), counts_once: false };
        let reply = client.read(rpc::QueueShape, &request).await?;
        sum.letters += reply.letters;
        add_names(&mut sum.arriving, reply.arriving);
        sum.unreachable.extend(reply.unreachable);
        for row in reply.rows {
            match rows.entry(row.key.clone()) {
                Entry::Occupied(known) => join(known.into_mut(), &row),
                Entry::Vacant(new) => {
                    new.insert(row);
                }
            }
        }
        if reply.more.is_empty() {
            break;
        }
        filter.after = reply.more;
        progress.say(sum.letters);
    }
    sum.rows = rows.into_values().collect();
    sum.rows.sort_by(|a, b| b.total.cmp(&a.total).then_with(|| a.key.cmp(&b.key)));
    let others = sum.rows.split_off(SHAPE_ROWS_MAX.min(sum.rows.len()));
    let key = format!("{} more", grouped(others.len() as u64));
    let others = others.into_iter().reduce(|mut all, row| {
        join(&mut all, &row);
        all
    });
    Ok((sum, others.map(|all| QueueShapeRow { key, last_error: String::new(), ..all })))
}

/// Adds the messages of another row.
fn join(sum: &mut QueueShapeRow, row: &QueueShapeRow) {
    sum.total += row.total;
    sum.by_age.iter_mut().zip(&row.by_age).for_each(|(sum, count)| *sum += count);
    if sum.last_error.is_empty() {
        sum.last_error.clone_from(&row.last_error);
    }
}

/// The messages of all nodes, the oldest first, read as they are taken.
pub(in crate::commands) struct Messages {
    request: QueueRequest,
    /// Messages of each node that were read and not taken yet.
    read: BTreeMap<String, VecDeque<QueuedMessage>>,
    /// Nodes that may have more, and the position to continue from.
    more: HashMap<String, String>,
    has_begun: bool,
    matched: u64,
    taken: u64,
    progress: Progress,
    /// Nodes that did not answer.
    pub(in crate::commands) unreachable: Vec<String>,
    /// Nodes whose messages another one takes over, and may not have yet.
    pub(in crate::commands) arriving: Vec<String>,
    /// Of nodes whose messages wait for the quorum.
    pub(super) mail_risks: Vec<MailRisk>,
}

impl Messages {
    /// The messages that match `filter`, in pages for a caller that takes `limit` of them.
    pub(in crate::commands) fn new(filter: &QueueRequest, limit: u64) -> Self {
        let limit = u32::try_from(limit).unwrap_or(ROWS_MAX).min(ROWS_MAX);
        Self {
            request: QueueRequest { in_pages: true, limit, ..filter.clone() },
            read: BTreeMap::new(),
            more: HashMap::new(),
            has_begun: false,
            matched: 0,
            taken: 0,
            progress: Progress::new(),
            unreachable: Vec::new(),
            arriving: Vec::new(),
            mail_risks: Vec::new(),
        }
    }

    /// The next message; `None` after the last.
    pub(in crate::commands) async fn next(&mut self, client: &mut Client) -> Result<Option<QueuedMessage>, Failure> {
        loop {
            self.progress.say(self.taken);
            // The oldest message may be on a node whose page is used up.
            let is_out = |node: &String, _: &mut String| self.read.get(node).is_none_or(VecDeque::is_empty);
            let after: HashMap<String, String> = self.more.extract_if(is_out).collect();
            if self.has_begun && after.is_empty() {
                break;
            }
            self.ask(client, after).await?;
        }
        let filled = self.read.values_mut().filter(|messages| !messages.is_empty());
        let next = filled.min_by(|a, b| oldest(a).cmp(&oldest(b))).and_then(VecDeque::pop_front);
        self.taken += u64::from(next.is_some());
        Ok(next)
    }

    async fn ask(&mut self, client: &mut Client, after: HashMap<String, String>) -> Result<(), Failure> {
        let request = QueueRequest { after, ..self.request.clone() };
        let reply = client.read(rpc::QueueList, &request).await?;
        self.has_begun = true;
        self.matched += reply.matched;
        self.more.extend(reply.more);
        self.unreachable.extend(reply.unreachable);
        add_names(&mut self.arriving, reply.arriving);
        risks::merge(&mut self.mail_risks, reply.mail_risks);
        for message in reply.messages {
            self.read.entry(message.node.clone()).or_default().push_back(message);
        }
        Ok(())
    }

    /// Whether there may be messages that were not taken.
    pub(super) fn may_have_more(&self) -> bool {
        // A 0.1 node has no pages; it counts the messages beyond its limit.
        !self.more.is_empty() || self.matched > self.taken
    }

    /// How many messages match, taken or not; and the nodes that may have more, if counting all takes too long.
    pub(in crate::commands) async fn count(
        &self,
        client: &mut Client,
    ) -> Result<(u64, HashMap<String, String>), Failure> {
        if self.more.is_empty() {
            return Ok((self.matched, HashMap::new()));
        }
        let sum = summary(client, &self.request, COUNTS_FOR).await?;
        Ok((sum.messages.max(self.taken), sum.more))
    }
}

/// When the first of them was accepted.
fn oldest(messages: &VecDeque<QueuedMessage>) -> Option<&str> {
    messages.front().map(|message| message.received_at.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_with_the_same_key_are_added() {
        let row = |total, by_age: &[u64], error: &str| QueueShapeRow {
            key: "partner.example".to_owned(),
            total,
            by_age: by_age.to_vec(),
            last_error: error.to_owned(),
        };
        let mut sum = row(3, &[1, 2], "");
        join(&mut sum, &row(4, &[0, 4], "greylisted"));
        join(&mut sum, &row(1, &[1, 0], "busy"));
        assert_eq!(sum, row(8, &[2, 6], "greylisted"));
    }
}
