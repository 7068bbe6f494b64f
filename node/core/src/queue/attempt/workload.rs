//! Divides processors, disk reads and the spool's writer between attempts (decision 0022). No turn is held while a next
//! hop is awaited, so a slow next hop delays no other. A small message that leaves unchanged from memory takes no turn.

use std::sync::Arc;

use posthouse_runtime::turns::{STEP, Turn, Turns, copy_cost, processors};
use posthouse_storage::spool::{BodyReader, MessageRecord, Spool, SpoolError, StoredMessage};
use tokio::sync::{Semaphore, SemaphorePermit};

use super::forms::Forms;
use super::shared_content::ContentRoom;
use super::siblings::Siblings;
use crate::queue::index::Job;

/// The largest message that counts as small.
const SMALL_BYTES_MAX: u64 = 128 * 1024;
/// A message with more recipients is a mailing.
const FEW_RECIPIENTS_MAX: usize = 16;
/// Reads of one lane at a time. Each has a thread of the pool that Raft's storage needs, too.
const READS_PER_PROCESSOR: usize = 8;
const READS_MAX: usize = 64;
/// Recipients of all records that are rewritten at a time for results of mailings. New messages wait for these writes.
const REWRITTEN_RECIPIENTS_MAX: u32 = 8192;

/// The limits of one node.
pub(in crate::queue) struct Workload {
    small: Arc<Lane>,
    large: Arc<Lane>,
    handshakes: Turns,
    reports: Turns,
    rewrites: Semaphore,
    content_room: ContentRoom,
}

/// Small and large messages each have a lane, so that neither waits for the other.
struct Lane {
    turns: Turns,
    reads: Semaphore,
    forms: Forms,
}

impl Workload {
    pub(in crate::queue) fn new() -> Self {
        let reads = READS_MAX.min(READS_PER_PROCESSOR * processors());
        let lane = || Arc::new(Lane { turns: Turns::default(), reads: Semaphore::new(reads), forms: Forms::default() });
        let rewrites = Semaphore::new(REWRITTEN_RECIPIENTS_MAX as usize);
        Self {
            small: lane(),
            large: lane(),
            handshakes: Turns::default(),
            reports: Turns::default(),
            rewrites,
            content_room: ContentRoom::of_process(),
        }
    }

    /// [`Spool::open_message`], which decodes all recipients.
    pub(in crate::queue) async fn open(&self, spool: &Spool, job: &Job) -> Result<Option<StoredMessage>, SpoolError> {
        if let Some(message) = spool.open_recent(job.id) {
            return Ok(Some(message));
        }
        let _turn = turn_among(job.siblings.as_deref(), STEP).await;
        let _read = self.small.reads.acquire().await;
        spool.open_message(job.id).await
    }

    /// Makes a connection. A mailing makes hundreds at once, each with a TLS handshake.
    pub(super) async fn connect<T>(&self, record: &MessageRecord, connect: impl Future<Output = T>) -> T {
        if is_mailing(record) { self.handshakes.pace(STEP / 2, connect).await } else { connect.await }
    }

    /// Waits until the result for some `recipients` of a message may be stored, which rewrites its whole record.
    pub(in crate::queue) async fn rewrite(
        &self,
        record: &MessageRecord,
        recipients: usize,
    ) -> Option<SemaphorePermit<'_>> {
        if !is_mailing(record) || recipients == record.recipients.len() {
            return None;
        }
        let all = u32::try_from(record.recipients.len()).unwrap_or(u32::MAX);
        self.rewrites.acquire_many(all.min(REWRITTEN_RECIPIENTS_MAX)).await.ok()
    }

    /// Lets all results be stored at once from now on. On a slow disk their turns could outlast a stop of the node, and
    /// the next start would repeat these deliveries.
    pub(in crate::queue) fn release_rewrites(&self) {
        self.rewrites.close();
    }

    /// Waits for the turn to read a message and build reports about it.
    pub(in crate::queue) async fn report(&self, record: &MessageRecord) -> Turn<'_> {
        self.reports.take(usize::try_from(record.length).unwrap_or(STEP)).await
    }

    pub(super) fn of(&self, job: &Job, record: &MessageRecord) -> AttemptWork {
        let is_large = record.length > SMALL_BYTES_MAX;
        let lane = Arc::clone(if is_large { &self.large } else { &self.small });
        let content_room = (is_large && is_mailing(record)).then(|| self.content_room.clone());
        AttemptWork { lane, siblings: job.siblings.clone(), is_large, content_room }
    }
}

/// The turns of one attempt.
#[derive(Clone)]
pub(super) struct AttemptWork {
    lane: Arc<Lane>,
    siblings: Option<Arc<Siblings>>,
    is_large: bool,
    /// Only for a large mailing.
    content_room: Option<ContentRoom>,
}

impl AttemptWork {
    pub(super) fn forms(&self) -> &Forms {
        &self.lane.forms
    }

    /// The attempts with which this attempt shares the content of its message, and the room for that.
    pub(super) fn sharing(&self) -> Option<(&Siblings, &ContentRoom)> {
        self.siblings.as_deref().zip(self.content_room.as_ref())
    }

    /// See [`Turns::wait`].
    pub(super) async fn wait(&self, cost: usize) {
        let _turn = turn_among(self.siblings.as_deref(), cost).await;
        self.lane.turns.wait(cost).await;
    }

    /// See [`Turns::run`].
    pub(super) async fn run<T: Send + 'static>(&self, cost: usize, step: impl FnOnce() -> T + Send + 'static) -> T {
        let _turn = turn_among(self.siblings.as_deref(), STEP).await;
        self.lane.turns.run(cost, step).await
    }

    /// Reads a chunk, and waits for the turn to dot-stuff and encrypt it.
    pub(super) async fn next_chunk(&self, reader: &mut BodyReader) -> Result<Option<Vec<u8>>, SpoolError> {
        if !self.is_large || reader.has_ended() {
            return reader.next_chunk().await;
        }
        // In a box, so that the state of a small message's attempt stays small.
        Box::pin(async {
            let _turn = turn_among(self.siblings.as_deref(), STEP).await;
            let read = self.lane.reads.acquire().await;
            let chunk = reader.next_chunk().await?;
            drop(read);
            self.lane.turns.wait(copy_cost(chunk.as_ref().map_or(0, Vec::len))).await;
            Ok(chunk)
        })
        .await
    }
}

async fn turn_among(siblings: Option<&Siblings>, cost: usize) -> Option<Turn<'_>> {
    Some(siblings?.turns.take(cost).await)
}

fn is_mailing(record: &MessageRecord) -> bool {
    record.recipients.len() > FEW_RECIPIENTS_MAX
}
