//! Message ids that are not in any queue are "not found", not "nothing to do".

use std::collections::BTreeSet;

use posthouse_policy::advice::command;
use posthouse_proto::rpc;
use posthouse_proto::v1::QueueRequest;

use crate::client::Client;
use crate::commands::shared::messages::reads_first;
use crate::commands::shared::nodes::complete;
use crate::commands::shared::paging::ROWS_MAX;
use crate::error::{Exit, Failure, code};

/// Whether `count` messages are all that were `named`. A message is on one node, so then no other node matters.
pub(super) fn are_all(count: u64, named: &[String]) -> bool {
    let named: BTreeSet<String> = named.iter().map(|id| canonical(id)).collect();
    !named.is_empty() && count >= named.len() as u64
}

/// Checks that the `named` messages exist if a change found fewer (`count`, with the ids `found`). A message that is
/// already held or being sent is not changed, but exists.
///
/// # Errors
/// When a message is in no queue, or a node that may have it did not answer.
pub(super) async fn all_are_there(
    client: &mut Client,
    named: &[String],
    count: u64,
    found: &[String],
) -> Result<Exit, Failure> {
    let mut arriving = Vec::new();
    let mut missing: BTreeSet<String> = named.iter().map(|id| canonical(id)).collect();
    if count >= missing.len() as u64 {
        return Ok(Exit::Done);
    }
    for id in found {
        missing.remove(id);
    }
    let asked: Vec<String> = missing.iter().cloned().collect();
    for some in asked.chunks(ROWS_MAX as usize) {
        let request = QueueRequest { ids: some.to_vec(), limit: ROWS_MAX, ..QueueRequest::default() };
        let reply = client.read(rpc::QueueList, &request).await?;
        for message in &reply.messages {
            missing.remove(&message.id);
        }
        arriving = reply.arriving;
        if !missing.is_empty() {
            complete(&reply.unreachable, &reads_first("the message may be there"))?;
        }
    }
    let Some(first) = missing.first() else { return Ok(Exit::Done) };
    let fix = command!("posthousectl message trace --id", first).to_string();
    let missing: Vec<&str> = missing.iter().map(String::as_str).collect();
    Err(Failure::new(
        Exit::NotFound,
        code::NOT_QUEUED,
        format!("not in the queue: {}", missing.join(", ")),
        why_missing(&arriving),
        fix,
    ))
}

/// Why a message may be in no queue, with the nodes whose messages are being taken over.
pub(super) fn why_missing(arriving: &[String]) -> String {
    if arriving.is_empty() {
        return "delivered, returned, deleted or quarantined".to_owned();
    }
    format!("perhaps it moves from {} to another node, and is there soon", arriving.join(" or "))
}

/// Crockford's base 32, in which ids are written.
const ALPHABET: &[u8; 32] = b"0123456789ABCDEFGHJKMNPQRSTVWXYZ";
/// Places of an id.
const PLACES: u32 = 13;

/// An id as the cluster writes it. Like the cluster, it accepts lower case, hyphens, O for 0, I and L for 1, and the
/// `InternalId` of the SMTP reply.
pub(in crate::commands) fn canonical(id: &str) -> String {
    if id.len() > PLACES as usize
        && !id.starts_with('0')
        && let Ok(number) = id.parse::<u64>()
    {
        return (0..PLACES).rev().map(|place| char::from(ALPHABET[(number >> (5 * place) & 31) as usize])).collect();
    }
    let digit = |c: char| match c.to_ascii_uppercase() {
        'O' => '0',
        'I' | 'L' => '1',
        other => other,
    };
    id.chars().filter(|c| *c != '-').map(digit).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_read_in_every_spelling() {
        assert_eq!(canonical("o6ehp-6v6q4-r5l"), "06EHP6V6Q4R51");
        assert_eq!(canonical("232557939765960865"), "06EHP6V6Q4R51", "InternalId");
    }
}
