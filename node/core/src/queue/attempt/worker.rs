//! Runs one attempt after another on a destination over the same connection, while there are messages for it.

use std::sync::Arc;
use std::time::Instant;

use posthouse_outbound::{Connection, Outcome};
use posthouse_runtime::clock::now_ms;
use posthouse_storage::spool::SpoolError;

use super::delivery::deliver;
use super::idle_connections::IdleSlot;
use super::next_message::{ConnectionTarget, NextInQueue, OpenedMessage};
use super::other_nodes::{has_missed_detour, note_way};
use super::other_ways::try_other_ways;
use crate::queue::flow::note_attempt;
use crate::queue::index::Job;
use crate::queue::results::failures::{catch_crash, handle_unreadable};
use crate::queue::results::outcomes::{PendingWrites, finish_job, record_outcomes, retry_at};
use crate::queue::results::reply_actions::note_replies;
use crate::queue::shared::QueueShared;

/// Time until a message is tried again that waits for the delivery lease.
const LEASE_RETRY_MS: i64 = 1_000;

/// Delivers `first` and what follows it on the same destination, then keeps the connection idle for a moment in case
/// more arrives.
pub(in crate::queue) async fn run(shared: Arc<QueueShared>, first: Job) {
    let mut connection: Option<Connection> = None;
    let mut destination = first.destination;
    let mut pending_writes = PendingWrites::default();
    let mut target = ConnectionTarget::of(&shared, &first);
    let mut next = Some((first, None));
    while let Some((job, opened)) = next {
        destination = job.destination;
        let wanted = ConnectionTarget::of(&shared, &job);
        if !target.serves(&wanted)
            && let Some(old) = connection.take()
        {
            old.quit().await;
        }
        target = wanted;
        let messages_max = target.messages_max();
        let mut following = NextInQueue { shared: &shared, target: &target, destination, messages_max, taken: None };
        let has_crashed = {
            // Pinned here, so that the large future is not copied into each wrapper.
            let attempted =
                std::pin::pin!(attempt(&shared, &job, opened, &mut connection, &mut following, &mut pending_writes));
            catch_crash(&shared, &job, attempted).await.is_none()
        };
        next = following.taken;
        if has_crashed {
            connection = None;
        }
        if next.is_some() {
            continue;
        }
        let has_room = |open: &&mut Connection| {
            let offered_max = open.offers().transactions_max.unwrap_or(u32::MAX);
            open.is_open() && open.messages() < messages_max.min(offered_max)
        };
        let Some(open) = connection.as_mut().filter(has_room) else { break };
        if shared.is_stopping() {
            break;
        }
        next = shared.index().next_job_for(destination, now_ms()).map(|job| (job, None));
        if next.is_none() {
            let Some(slot) = keep_idle(&shared, &job) else { break };
            next = slot.wait(open).await.map(|job| (job, None));
            if next.is_none() {
                // The destination was released when the connection became idle. It counts until it is closed.
                finish(connection, pending_writes).await;
                return shared.index().release_idle(destination);
            }
        }
    }
    finish(connection, pending_writes).await;
    if shared.index().end_attempt(destination) {
        shared.wake.notify_one();
    }
}

async fn finish(connection: Option<Connection>, mut pending_writes: PendingWrites) {
    pending_writes.wait().await;
    if let Some(connection) = connection {
        connection.quit().await;
    }
}

/// Makes the connection available to other messages, and its destination to other workers. `None` if too many
/// connections are idle.
fn keep_idle<'a>(shared: &'a QueueShared, last: &Job) -> Option<IdleSlot<'a>> {
    // Under one lock: the dispatcher must find the idle connection as soon as the destination has room.
    let mut index = shared.index();
    if index.is_over_limit(last.destination) {
        // The next hop, or another node, needs the connection.
        return None;
    }
    let slot = shared.idle.add(last, shared.deps.settings.attempts_max)?;
    if index.keep_idle(last.destination) {
        shared.wake.notify_one();
    }
    Some(slot)
}

/// Makes one attempt and records its result.
async fn attempt(
    shared: &QueueShared,
    job: &Job,
    opened: Option<OpenedMessage>,
    connection: &mut Option<Connection>,
    following: &mut NextInQueue<'_>,
    pending_writes: &mut PendingWrites,
) {
    // A message that was announced already fails at its end.
    let is_announced = connection.as_ref().is_some_and(Connection::has_announced);
    if !is_announced && !(shared.deps.has_lease)(job.copy) {
        return retry_at(shared, job, now_ms().saturating_add(LEASE_RETRY_MS));
    }
    let opened = match opened {
        Some(opened) => opened,
        None => match shared.workload.open(&shared.spool, job).await {
            Ok(Some(message)) => match OpenedMessage::new(shared, job, message) {
                Some(opened) => opened,
                None => return finish_job(shared, job, job.domains.iter().map(|domain| (domain.clone(), None))),
            },
            Ok(None) => {
                shared.index().remove(job.id);
                return;
            }
            Err(error) => return handle_unreadable(shared, job, error).await,
        },
    };
    let OpenedMessage { record, indexes, mut body } = opened;
    if record.tls_demand.is_some() {
        // The next message may need another connection.
        following.messages_max = 0;
    }
    let began = Instant::now();
    let Some(mut result) = deliver(shared, job, &record, &indexes, &mut body, connection, following).await else {
        return;
    };
    if result.is_called_off || has_missed_detour(shared, job, &result) {
        note_way(shared, job, &record, &indexes, &result);
        tracing::info!(message.id = %record.id, next_hop = result.next_hop, "attempt ended, the message has a better way");
        return retry_at(shared, job, now_ms());
    }
    let _further_bodies = match result.outcomes.iter().all(|outcome| matches!(outcome, Outcome::Delivered { .. })) {
        true => Vec::new(),
        false => Box::pin(try_other_ways(shared, job, &record, &indexes, &mut body, connection, &mut result)).await,
    };
    if body.was_fenced {
        // Neither the message nor the next hop is at fault, so this counts as no attempt.
        return retry_at(shared, job, now_ms().saturating_add(LEASE_RETRY_MS));
    }
    if job.route.is_some() {
        shared.times.record_attempt(&result, began.elapsed());
    }
    if let Some(error @ SpoolError::Damaged { .. }) = body.error {
        return handle_unreadable(shared, job, error).await;
    }
    note_attempt(shared, job, &record, &indexes, &result);
    note_way(shared, job, &record, &indexes, &result);
    if note_replies(shared, job, &record, &indexes, &result) {
        return;
    }
    // An error is logged there, and the message is tried again.
    let _ = record_outcomes(shared, job, &record, &indexes, result, pending_writes).await;
}
