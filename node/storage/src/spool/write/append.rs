//! A message that is arriving. Memory use is bounded whatever its size. A small message is written only with the batch
//! that commits it, and the first full chunks of a larger message as they come, without a sync. Later chunks wait in the
//! cache for delivery and go through the log at the end. If the cache has no room for the message, they go to a table
//! file of its own instead (`large_body.rs`). Disk, frames and cache share each chunk.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use posthouse_policy::connector::ShadowPolicy;
use posthouse_runtime::shutdown::run_blocking;
use posthouse_runtime::system::small_in_simulation;
use posthouse_smtp::mail::convert::FormScan;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::change::Change;
use super::committer::Committer;
use super::group_commit::OpenMessage;
use super::large_body::{BATCHED_CHUNKS_MAX, COMPACTION_WAIT_MAX, LargeBody, ingest_with_retry};
use crate::spool::copies::frame_queue::{ARRIVING_BYTES_MAX, COPY_WAIT_MAX, REQUIRED_COPY_WAIT_MAX};
use crate::spool::db::recent_cache::ArrivingBody;
use crate::spool::db::record::BodyHasher;
use crate::spool::db::store::Store;
use crate::spool::state::SpoolState;
use crate::spool::tracking::counting::{ClientTls, count_accepted};
use crate::spool::{MessageId, MessageRecord, NewMessage, Parent, SpoolError};

/// Size of a chunk, and the most content that a session needs in memory besides the cache.
pub const CHUNK_BYTES: usize = small_in_simulation(256 * 1024, 1024);
/// Chunks of a message in one batch. RocksDB copies a batch, and other messages wait for it.
const LOGGED_AT_ONCE: usize = 4;

/// A message that is arriving. Dropping it without [`Append::commit`] removes it.
pub struct Append {
    id: MessageId,
    store: Arc<Store>,
    state: Arc<SpoolState>,
    committer: Arc<Committer>,
    /// Lets the committer wait for this message, until it has the commit or the first full chunk.
    open: Option<OpenMessage>,
    buffer: Vec<u8>,
    cached: ArrivingBody,
    /// Chunks that may be on a disk. They are deleted if the message is not committed.
    chunks: u32,
    /// Chunks that are only in the cache so far, with their numbers.
    unwritten: Vec<(u32, Bytes)>,
    /// The table file for the chunks after the first few, if the cache has no room for them.
    large: Option<LargeBody>,
    /// Whether another node gets the chunks as they arrive.
    shadow: ShadowPolicy,
    /// The connection on which it has them.
    sent_on: Option<u64>,
    /// How long the client may still wait for room there, if the message need not have two copies.
    copy_wait_left: Duration,
    /// How long a large message may wait for a compaction that blocks it.
    pub(in crate::spool) compaction_wait_max: Duration,
    /// The message that is sent again.
    pub(in crate::spool) parent: Option<Parent>,
    pub(in crate::spool) earlier_recipients: Vec<String>,
    sum: Option<BodyHasher>,
    lines: FormScan,
}

impl Append {
    pub(in crate::spool) fn new(
        id: MessageId,
        store: Arc<Store>,
        state: Arc<SpoolState>,
        committer: Arc<Committer>,
    ) -> Self {
        let open = Some(committer.open_message());
        Self {
            id,
            store,
            state,
            committer,
            open,
            buffer: Vec::new(),
            cached: ArrivingBody::default(),
            chunks: 0,
            unwritten: Vec::new(),
            large: None,
            shadow: ShadowPolicy::Off,
            sent_on: None,
            copy_wait_left: COPY_WAIT_MAX,
            compaction_wait_max: COMPACTION_WAIT_MAX,
            parent: None,
            earlier_recipients: Vec::new(),
            sum: Some(BodyHasher::new()),
            lines: FormScan::default(),
        }
    }

    /// The id of the message once it is committed.
    #[must_use]
    pub fn id(&self) -> MessageId {
        self.id
    }

    /// Sends a large message to another node while it arrives, so that little is left to send at its end.
    pub fn copy_early(&mut self, shadow: ShadowPolicy) {
        self.shadow = shadow;
    }

    /// Sends a chunk to the other node. Where a slow link has no room, the client waits: up to ten seconds for each
    /// chunk if the message must have two copies, else one for all.
    async fn copy_chunk(&mut self, chunk: u32, bytes: Bytes) {
        let frames = &self.state.copies.frames;
        let wait_max = match self.shadow {
            ShadowPolicy::Require => REQUIRED_COPY_WAIT_MAX,
            ShadowPolicy::Prefer if !frames.is_behind() => self.copy_wait_left,
            ShadowPolicy::Prefer | ShadowPolicy::Off => return self.sent_on = None,
        };
        if chunk > 0 && self.sent_on.is_none() {
            return;
        }
        let began = Instant::now();
        self.sent_on = frames.send_chunk(self.sent_on, (self.id, chunk, bytes), ARRIVING_BYTES_MAX, wait_max).await;
        self.copy_wait_left = self.copy_wait_left.saturating_sub(began.elapsed());
    }

    /// Adds content. Returns when at most [`CHUNK_BYTES`] are neither written nor in the cache.
    ///
    /// # Errors
    /// When the disk fails or the spool is closed.
    ///
    /// # Cancel safety
    /// Not cancel safe: after a cancelled write the message can only be dropped.
    pub async fn write(&mut self, bytes: Vec<u8>) -> Result<(), SpoolError> {
        if let Some(reason) = self.store.failing() {
            return Err(SpoolError::Failing(reason));
        }
        if self.sum.is_none() {
            return Err(SpoolError::Closed);
        }
        self.lines.add(&bytes);
        if self.buffer.capacity() == 0 && bytes.len() <= CHUNK_BYTES {
            self.buffer = bytes;
            return Ok(());
        }
        let mut rest = bytes.as_slice();
        while self.buffer.len() + rest.len() > CHUNK_BYTES {
            let (first, later) = rest.split_at(CHUNK_BYTES - self.buffer.len());
            self.buffer.reserve_exact(first.len());
            self.buffer.extend_from_slice(first);
            rest = later;
            self.put_chunk().await?;
            // A buffer that grows is copied.
            self.buffer.reserve_exact(CHUNK_BYTES);
        }
        self.buffer.extend_from_slice(rest);
        Ok(())
    }

    /// Takes the buffer as the next chunk.
    fn take_chunk(&mut self) -> Bytes {
        self.cached.keep(&self.state.recent, self.chunks, std::mem::take(&mut self.buffer))
    }

    async fn put_chunk(&mut self) -> Result<(), SpoolError> {
        // This message now waits for the committer, or for a compaction, so the committer must not wait for it.
        drop(self.open.take());
        let bytes = self.take_chunk();
        // Put back once the chunk is written: a message that may lack a chunk cannot be committed.
        let mut sum = self.sum.take().ok_or(SpoolError::Closed)?;
        sum.add(&bytes);
        let chunk = self.chunks;
        // Counted before it is sent, because from then on the chunk may be on disk.
        self.chunks = chunk.checked_add(1).ok_or(SpoolError::TooLarge)?;
        self.copy_chunk(chunk, bytes.clone()).await;
        self.unwritten.push((chunk, bytes));
        if chunk < BATCHED_CHUNKS_MAX {
            self.write_to_log().await?;
        } else if self.cached.is_empty() {
            self.write_to_file().await?;
        }
        self.sum = Some(sum);
        Ok(())
    }

    async fn write_to_log(&mut self) -> Result<(), SpoolError> {
        for together in std::mem::take(&mut self.unwritten).chunks(LOGGED_AT_ONCE) {
            let mut answers = Vec::new();
            for (chunk, bytes) in together.iter().cloned() {
                let (done, answer) = oneshot::channel();
                self.committer.send(Change::Chunk { id: self.id, chunk, bytes, done }).await?;
                answers.push(answer);
            }
            // All answers, also after an error: a chunk must not be written after the deletion of its message.
            for answer in join_all(answers).await {
                answer.map_err(|_| SpoolError::Closed)??;
            }
        }
        Ok(())
    }

    async fn write_to_file(&mut self) -> Result<(), SpoolError> {
        let (begun, store, id) = (self.large.take(), Arc::clone(&self.store), self.id);
        let chunks = std::mem::take(&mut self.unwritten);
        let large = run_blocking(move || {
            let mut large = begun.map_or_else(|| LargeBody::create(store, id), Ok)?;
            chunks.into_iter().try_for_each(|(chunk, bytes)| large.put(chunk, &bytes)).map(|()| large)
        });
        self.large = Some(large.await?);
        Ok(())
    }

    /// Commits the message. When this returns `Ok`, the message is durable and in the queue. Only then may the client
    /// receive its `250`. Of a message without recipients, only the tracking is stored.
    ///
    /// # Errors
    /// When the disk fails or the spool is closed. The message is then not accepted.
    ///
    /// # Cancel safety
    /// A commit that is cancelled after it was sent to the committer still happens: the message is delivered
    /// although the client received no reply.
    pub async fn commit(mut self, mut message: NewMessage) -> Result<(), SpoolError> {
        if let Some(reason) = self.store.failing() {
            return Err(SpoolError::Failing(reason));
        }
        let Some(mut sum) = self.sum.take() else { return Err(SpoolError::Closed) };
        message.received_at_ms = self.state.clock.start_of_age(message.received_at_ms);
        let tls = ClientTls::of(message.tls.as_deref());
        if message.envelope.recipients.is_empty() {
            let digest = sum.finish_with(&self.buffer, 0);
            let record = MessageRecord::new(self.id, (self.store.node_id, self.state.copies.epoch()), message, digest);
            let accepted = record.clone();
            let (done, answer) = oneshot::channel();
            drop(self.open.take());
            self.committer
                .send(Change::Alone { work: Box::new(move |batch| batch.put_tracking_head(&record).map(|()| 0)), done })
                .await?;
            return answer
                .await
                .map_err(|_| SpoolError::Closed)?
                .map(|_| count_accepted(&self.state.sums, &accepted, tls));
        }
        if let Some(mut large) = self.large.take() {
            let last = self.take_chunk();
            sum.add(&last);
            let chunk = self.chunks;
            if !last.is_empty() {
                self.chunks = chunk.checked_add(1).ok_or(SpoolError::TooLarge)?;
                self.copy_chunk(chunk, last.clone()).await;
                large = run_blocking(move || large.put(chunk, &last).map(|()| large)).await?;
            }
            ingest_with_retry(large, self.compaction_wait_max).await?;
        }
        self.write_to_log().await?;
        let tail = std::mem::take(&mut self.buffer);
        let chunks = self.chunks + u32::from(!tail.is_empty());
        let needs_copy = message.shadow == ShadowPolicy::Require;
        let owner = (self.store.node_id, self.state.copies.epoch());
        let record = MessageRecord::new(self.id, owner, message, sum.finish_with(&tail, chunks));
        let record = Arc::new(MessageRecord {
            parent: self.parent,
            earlier_recipients: std::mem::take(&mut self.earlier_recipients),
            form: Some(self.lines.form()),
            ..record
        });
        if self.chunks > 0 && !tail.is_empty() {
            // The record follows its last chunk.
            self.copy_chunk(self.chunks, Bytes::copy_from_slice(&tail)).await;
        }
        let tail = (!tail.is_empty()).then_some((self.chunks, tail));
        let (done, answer) = oneshot::channel();
        let cached = self.cached.take();
        // A message that is sent again was counted before.
        let accepted = self.parent.is_none().then(|| Arc::clone(&record));
        self.committer.send(Change::Commit { record, tail, cached, needs_copy, sent_on: self.sent_on, done }).await?;
        drop(self.open.take());
        // The committer owns the chunks from here, so that dropping this does not delete them.
        let chunks = std::mem::take(&mut self.chunks);
        let committed = answer.await.map_err(|_| SpoolError::Closed)?;
        if committed.is_err() {
            self.chunks = chunks;
        } else if let Some(record) = accepted {
            count_accepted(&self.state.sums, &record, tls);
        }
        committed
    }
}

impl Drop for Append {
    fn drop(&mut self) {
        if self.chunks > 0 {
            self.state.abandoned.add(self.id, self.chunks);
        }
    }
}

/// Chunks of messages that were never committed, as id and count. The next batch deletes them.
#[derive(Default)]
pub(in crate::spool) struct AbandonedChunks(Mutex<Vec<(MessageId, u32)>>);

impl AbandonedChunks {
    fn add(&self, id: MessageId, chunks: u32) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push((id, chunks));
    }

    pub(super) fn take(&self) -> Vec<(MessageId, u32)> {
        std::mem::take(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
