//! Frames on their way to the node that has the copies, and what waits until they are stored there: the `250` of a
//! client, and the delivery of its message. No network. The committer adds frames before it writes, so that both disks
//! work at the same time, and never waits for the other node.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use metrics::Histogram;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::frame::{CopiedChunk, Frame, FrameBuilder};
use crate::spool::write::change::{Answer, PendingAnswer};
use crate::spool::{Arrival, CHUNK_BYTES, COPY_SECONDS, MessageId};

/// How long a message may wait for its second copy. Then a message that need not have two copies is accepted with one,
/// and later ones do not wait until the other node has caught up.
pub(in crate::spool) const COPY_WAIT_MAX: Duration = Duration::from_secs(1);
/// A connection on which nothing was confirmed for so long is closed.
const SILENCE_MAX: Duration = Duration::from_secs(3);
/// As above for a message that must have two copies. Covers a restart of the other node.
pub(in crate::spool) const REQUIRED_COPY_WAIT_MAX: Duration = Duration::from_secs(10);
/// Bytes that are sent or waiting to be, and not confirmed.
const QUEUE_BYTES_MAX: usize = 32 << 20;
/// The other node has caught up when fewer bytes are not confirmed. More than none, so that a slow link is never idle.
const CAUGHT_UP_BYTES: usize = 256 << 10;
/// Chunks of large messages wait while more is not confirmed, so that small messages behind them are copied in time.
/// That is less than a second on a link with 20 Mbit/s.
pub(in crate::spool) const ARRIVING_BYTES_MAX: usize = 2 << 20;
/// As above for messages that are sent again: new ones come first.
pub(super) const AGAIN_BYTES_MAX: usize = 1 << 20;
/// A fast link may have as much under way as it confirms in this time, so that it is not idle during a round trip...
const WINDOW_TIME: Duration = Duration::from_millis(250);
/// ...up to this.
const WINDOW_BYTES_MAX: usize = 8 << 20;

/// What happens once a write is stored on both nodes.
#[derive(Default)]
pub(in crate::spool) struct Settled {
    pub(in crate::spool) answers: Vec<PendingAnswer>,
    pub(in crate::spool) arrivals: Vec<Arrival>,
    /// Answers that wait for the copy as long as the connection lasts: a comparison must know what the other node has.
    pub(in crate::spool) patient: Vec<PendingAnswer>,
}

impl Settled {
    pub(in crate::spool) fn is_empty(&self) -> bool {
        self.answers.is_empty() && self.arrivals.is_empty() && self.patient.is_empty()
    }
}

/// What waits for the last frame of one write.
struct Round {
    number: u64,
    since: Instant,
    settled: Settled,
}

/// A message that is accepted only with two copies.
pub(in crate::spool) struct RequiredCopy {
    pub(in crate::spool) done: Answer<()>,
    pub(in crate::spool) arrival: Arrival,
    pub(in crate::spool) since: Instant,
    /// The epoch in which it was stored. After a takeover of that epoch it gets no copy.
    pub(in crate::spool) epoch: u64,
    /// The last frame with the message; none until it was sent.
    pub(in crate::spool) ticket: Option<Ticket>,
}

/// The last frame of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::spool) struct Ticket {
    link: u64,
    number: u64,
}

#[derive(Default)]
pub(in crate::spool) struct FrameQueue {
    /// Whether there is a connection. Read for each write, without the lock.
    is_live: AtomicBool,
    /// Whether this node should have a connection, so that messages with one copy are worth counting.
    is_wanted: AtomicBool,
    /// Messages accepted with one copy although another node should have had one.
    single: AtomicU64,
    /// Messages accepted with a second copy.
    copied: AtomicU64,
    /// How long another node takes to store a frame.
    seconds: OnceLock<Histogram>,
    /// Messages had to wait too long. Until the other node has caught up, those that need not have two copies are not
    /// sent.
    is_behind: AtomicBool,
    /// Rises when the other node lacks messages or changes that it should have, although the connection goes on.
    gaps: AtomicU64,
    /// Rises before copies may be made of messages that had none. Read for each message, without the lock.
    generation: AtomicU32,
    /// Whether a message was accepted without a copy in this generation.
    has_unmarked: AtomicBool,
    state: Mutex<State>,
    filled: Notify,
    /// Something was confirmed, or the connection was closed.
    drained: Notify,
}

#[derive(Default)]
struct State {
    link: Option<u64>,
    links: u64,
    number: u64,
    confirmed: u64,
    outgoing: VecDeque<Frame>,
    unconfirmed: VecDeque<Unconfirmed>,
    bytes: usize,
    /// When the other node last confirmed something, or got the first frame after it had confirmed all.
    answered: Option<Instant>,
    /// Bytes that the link confirms in [`WINDOW_TIME`], judged by the last large frame.
    window: usize,
    /// The last frame with messages that were accepted before it was confirmed.
    overdue: Option<Ticket>,
    rounds: VecDeque<Round>,
    required: Vec<RequiredCopy>,
}

/// A frame that the other node may not have stored.
struct Unconfirmed {
    number: u64,
    bytes: usize,
    /// Bytes that were not confirmed when it was added, its own included.
    under_way: usize,
    since: Instant,
    ends: Vec<MessageId>,
}

/// What waited for a connection that was closed.
#[derive(Default)]
pub(in crate::spool) struct Released {
    pub(in crate::spool) settled: Vec<Settled>,
    /// Finished messages that the other node may still have.
    pub(in crate::spool) ends: Vec<MessageId>,
}

impl State {
    fn add(&mut self, mut frame: Frame) {
        self.number += 1;
        frame.number = self.number;
        let bytes = frame.bytes();
        self.bytes += bytes;
        let (ends, since) = (ends_of(&frame), Instant::now());
        if self.unconfirmed.is_empty() {
            self.answered = Some(since);
        }
        self.unconfirmed.push_back(Unconfirmed { number: self.number, bytes, under_way: self.bytes, since, ends });
        self.outgoing.push_back(frame);
    }

    /// The messages that have two copies by now.
    fn take_confirmed(&mut self) -> Vec<RequiredCopy> {
        let all = std::mem::take(&mut self.required);
        let (confirmed, waiting) =
            all.into_iter().partition(|one| one.ticket.is_some_and(|ticket| self.is_confirmed(ticket)));
        self.required = waiting;
        confirmed
    }

    fn has_overdue(&self) -> bool {
        self.overdue.is_some_and(|ticket| self.link == Some(ticket.link) && !self.is_confirmed(ticket))
    }

    fn is_confirmed(&self, ticket: Ticket) -> bool {
        self.link == Some(ticket.link) && ticket.number <= self.confirmed
    }
}

fn ends_of(frame: &Frame) -> Vec<MessageId> {
    frame.finished.iter().map(|one| one.id).collect()
}

impl FrameQueue {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts the frames of a write, if there is a connection.
    pub(in crate::spool) fn begin(&self) -> Option<FrameBuilder> {
        if !self.is_live() {
            return None;
        }
        self.lock().link.map(FrameBuilder::new)
    }

    /// Sends the frames of a write. `None` if the connection was closed meanwhile, or too much is not confirmed. Then
    /// also returns the finished messages of which the other node is not told.
    pub(in crate::spool) fn push(&self, builder: FrameBuilder) -> (Option<Ticket>, Vec<MessageId>) {
        let link = builder.link;
        let frames = builder.into_frames();
        if frames.is_empty() {
            return (None, Vec::new());
        }
        let mut state = self.lock();
        let is_full = state.bytes > 0 && state.bytes + frames.iter().map(Frame::bytes).sum::<usize>() > QUEUE_BYTES_MAX;
        if state.link != Some(link) || is_full {
            self.note_gap();
            if state.link == Some(link) {
                self.fall_behind();
            }
            return (None, frames.iter().flat_map(ends_of).collect());
        }
        frames.into_iter().for_each(|frame| state.add(frame));
        let ticket = Ticket { link, number: state.number };
        drop(state);
        self.filled.notify_one();
        (Some(ticket), Vec::new())
    }

    /// Sends a chunk of a large message once fewer than `bytes_max` are not confirmed, or on a fast link up to four
    /// times as many. `link` is the connection that has the chunks before. Returns the connection that has this one,
    /// too; `None` if there is no room in `wait_max`, and the copy must be made later.
    ///
    /// # Cancel safety
    /// Cancel safe: the chunk is sent completely or not at all.
    pub(in crate::spool) async fn send_chunk(
        &self,
        link: Option<u64>,
        (id, chunk, bytes): (MessageId, u32, Bytes),
        bytes_max: usize,
        wait_max: Duration,
    ) -> Option<u64> {
        let deadline = Instant::now() + wait_max;
        loop {
            let mut drained = std::pin::pin!(self.drained.notified());
            // Before the look at the queue, or a confirmation in between would be missed.
            drained.as_mut().enable();
            {
                let mut state = self.lock();
                let live = state.link.filter(|live| chunk == 0 || link == Some(*live))?;
                let window = state.window.clamp(ARRIVING_BYTES_MAX, WINDOW_BYTES_MAX);
                let bytes_max = bytes_max * window / ARRIVING_BYTES_MAX;
                if state.bytes == 0 || state.bytes + bytes.len() <= bytes_max {
                    let chunks = vec![CopiedChunk { id, chunk, bytes }];
                    state.add(Frame { chunks, ..Frame::default() });
                    drop(state);
                    self.filled.notify_one();
                    return Some(live);
                }
            }
            tokio::time::timeout_at(deadline, drained).await.ok()?;
        }
    }

    /// Keeps `settled` until the frames of `ticket` are confirmed. Returns it if there is nothing to wait for.
    pub(in crate::spool) fn settle(&self, ticket: Option<Ticket>, settled: Settled) -> Option<Settled> {
        let mut state = self.lock();
        match ticket {
            Some(ticket) if state.link == Some(ticket.link) && ticket.number > state.confirmed => {
                state.rounds.push_back(Round { number: ticket.number, since: Instant::now(), settled });
                None
            }
            Some(ticket) if state.is_confirmed(ticket) => {
                self.count_copied(settled.arrivals.len());
                Some(settled)
            }
            _ => {
                self.count_single(settled.arrivals.len());
                Some(settled)
            }
        }
    }

    /// Keeps messages that must have two copies. Returns those that have them already.
    pub(in crate::spool) fn require(&self, required: Vec<RequiredCopy>) -> Vec<RequiredCopy> {
        let mut state = self.lock();
        let (confirmed, waiting): (Vec<_>, Vec<_>) =
            required.into_iter().partition(|one| one.ticket.is_some_and(|ticket| state.is_confirmed(ticket)));
        state.required.extend(waiting);
        confirmed
    }

    /// Messages that may wait for their second copy were sent with the frames of `ticket`. Returns those that have it
    /// already.
    pub(in crate::spool) fn sent_again(&self, ids: &[MessageId], ticket: Ticket) -> Vec<RequiredCopy> {
        let mut state = self.lock();
        let is_sent = |one: &&mut RequiredCopy| ids.contains(&one.arrival.id);
        state.required.iter_mut().filter(is_sent).for_each(|one| one.ticket = Some(ticket));
        if state.is_confirmed(ticket) { state.take_confirmed() } else { Vec::new() }
    }

    /// Messages that must have two copies and were not sent over this connection.
    pub(super) fn unsent(&self) -> Vec<MessageId> {
        let state = self.lock();
        let is_unsent = |one: &&RequiredCopy| one.ticket.is_none_or(|ticket| state.link != Some(ticket.link));
        state.required.iter().filter(is_unsent).map(|one| one.arrival.id).collect()
    }

    /// Begins with a new connection, to a node that stores frames from 1 on. Returns its number.
    pub(in crate::spool) fn open(&self) -> (u64, Released) {
        let mut state = self.lock();
        let released = self.close(&mut state);
        state.links += 1;
        self.begin_generation();
        (state.number, state.confirmed) = (0, 0);
        state.link = Some(state.links);
        self.is_live.store(true, Ordering::Relaxed);
        (state.links, released)
    }

    /// The next frame for this connection; `None` once it is closed.
    pub(in crate::spool) async fn next(&self, link: u64) -> Option<Frame> {
        loop {
            {
                let mut state = self.lock();
                if state.link != Some(link) {
                    return None;
                }
                if let Some(frame) = state.outgoing.pop_front() {
                    return Some(frame);
                }
            }
            self.filled.notified().await;
        }
    }

    /// The other node has stored all frames up to `number`. Returns what waited for that.
    pub(in crate::spool) fn confirm(&self, link: u64, number: u64) -> (Vec<Settled>, Vec<RequiredCopy>) {
        let mut state = self.lock();
        if state.link != Some(link) || number > state.number {
            return (Vec::new(), Vec::new());
        }
        state.confirmed = number.max(state.confirmed);
        while let Some(stored) = state.unconfirmed.pop_front_if(|sent| sent.number <= number) {
            state.bytes = state.bytes.saturating_sub(stored.bytes);
            if stored.bytes >= CHUNK_BYTES {
                let took = stored.since.elapsed().max(Duration::from_millis(1));
                state.window = (stored.under_way as f64 * WINDOW_TIME.div_duration_f64(took)) as usize;
            }
            self.seconds.get_or_init(|| metrics::histogram!(COPY_SECONDS)).record(stored.since.elapsed());
        }
        debug_assert_eq!(state.unconfirmed.len() as u64, state.number - state.confirmed, "frames are stored in order");
        state.answered = Some(Instant::now());
        let mut settled = Vec::new();
        while let Some(round) = state.rounds.pop_front_if(|round| round.number <= number) {
            self.count_copied(round.settled.arrivals.len());
            settled.push(round.settled);
        }
        if state.bytes <= CAUGHT_UP_BYTES {
            self.is_behind.store(false, Ordering::Relaxed);
        }
        self.drained.notify_waiters();
        (settled, state.take_confirmed())
    }

    pub(super) fn is_open(&self, link: u64) -> bool {
        self.lock().link == Some(link)
    }

    /// Ends a connection. Returns what waited for it.
    pub(in crate::spool) fn end(&self, link: u64) -> Released {
        let mut state = self.lock();
        if state.link == Some(link) { self.close(&mut state) } else { Released::default() }
    }

    /// Ends the connection, whichever it is.
    pub(super) fn end_all(&self) -> Released {
        self.close(&mut self.lock())
    }

    /// Whether the other node has stored everything that was sent.
    pub(super) fn is_settled(&self) -> bool {
        self.lock().unconfirmed.is_empty()
    }

    /// Returns a test of whether the other node has stored everything that was sent until now.
    pub(super) fn mark(&self) -> impl Fn() -> bool {
        let (link, number) = {
            let state = self.lock();
            (state.link, state.number)
        };
        move || {
            let state = self.lock();
            state.link == link && (state.unconfirmed.is_empty() || state.confirmed >= number)
        }
    }

    /// The number of the present generation, for [`crate::spool::CopyMark`].
    pub(in crate::spool) fn generation(&self) -> u32 {
        self.generation.load(Ordering::SeqCst)
    }

    fn begin_generation(&self) {
        self.has_unmarked.store(false, Ordering::SeqCst);
        let _ = self.generation.try_update(Ordering::SeqCst, Ordering::SeqCst, |last| last.checked_add(1));
    }

    /// A message is accepted without a copy.
    pub(in crate::spool) fn note_unmarked(&self) {
        self.has_unmarked.store(true, Ordering::SeqCst);
    }

    /// Messages that were accepted without a copy may get one now.
    pub(in crate::spool) fn note_sent_again(&self) {
        if self.has_unmarked.load(Ordering::SeqCst) {
            self.begin_generation();
        }
    }

    /// Releases messages that have waited too long for their second copy, and ends a connection on which nothing was
    /// confirmed for longer. Returns what waited, and the messages that must have two copies and did not get them in
    /// `required_wait_max`, or are older than `epoch`.
    pub(in crate::spool) fn expire(
        &self,
        now: Instant,
        required_wait_max: Duration,
        epoch: u64,
    ) -> (Released, Vec<RequiredCopy>) {
        let mut state = self.lock();
        let waited = |since: Instant| now.saturating_duration_since(since);
        let is_silent = state.answered.is_some_and(|at| waited(at) >= SILENCE_MAX) && !state.unconfirmed.is_empty();
        let released = if is_silent { self.close(&mut state) } else { self.release_late(&mut state, now) };
        let all = std::mem::take(&mut state.required);
        let (late, waiting) =
            all.into_iter().partition(|one| waited(one.since) >= required_wait_max || one.epoch < epoch);
        state.required = waiting;
        (released, late)
    }

    /// Accepts messages with one copy that have waited too long. Their frames are still sent.
    fn release_late(&self, state: &mut State, now: Instant) -> Released {
        let mut released = Released::default();
        let is_late = |round: &&mut Round| now.saturating_duration_since(round.since) >= COPY_WAIT_MAX;
        for round in state.rounds.iter_mut().take_while(is_late) {
            let late = Settled { patient: std::mem::take(&mut round.settled.patient), ..Settled::default() };
            let late = std::mem::replace(&mut round.settled, late);
            if !late.arrivals.is_empty() {
                state.overdue = state.link.map(|link| Ticket { link, number: round.number });
            }
            if !late.is_empty() {
                self.count_single(late.arrivals.len());
                self.fall_behind();
                released.settled.push(late);
            }
        }
        state.rounds.retain(|round| !round.settled.is_empty());
        released
    }

    /// Whether copies of accepted messages are still under way. The end of a connection is a gap instead.
    pub(super) fn has_overdue(&self) -> bool {
        self.lock().has_overdue()
    }

    fn fall_behind(&self) {
        self.is_behind.store(true, Ordering::Relaxed);
    }

    /// Whether messages that need not have two copies do not wait for the second one now.
    pub(in crate::spool) fn is_behind(&self) -> bool {
        self.is_behind.load(Ordering::Relaxed)
    }

    /// The other node lacks something that it should have. A comparison finds it.
    pub(in crate::spool) fn note_gap(&self) {
        self.gaps.fetch_add(1, Ordering::SeqCst);
    }

    pub(super) fn gaps(&self) -> u64 {
        self.gaps.load(Ordering::SeqCst)
    }

    /// When the oldest write that waits may be accepted with one copy. The other node counts as having answered before.
    #[cfg(test)]
    pub(super) fn late_at(&self) -> Option<Instant> {
        let mut state = self.lock();
        let since = state.rounds.front()?.since;
        state.answered = Some(since);
        Some(since + COPY_WAIT_MAX)
    }

    fn close(&self, state: &mut State) -> Released {
        self.is_live.store(false, Ordering::Relaxed);
        self.is_behind.store(false, Ordering::Relaxed);
        if state.has_overdue() || state.rounds.iter().any(|round| !round.settled.arrivals.is_empty()) {
            self.note_gap();
        }
        state.link = None;
        state.outgoing.clear();
        let ends = state.unconfirmed.drain(..).flat_map(|frame| frame.ends).collect();
        (state.bytes, state.window) = (0, 0);
        self.filled.notify_one();
        self.drained.notify_waiters();
        let settled: Vec<Settled> = state.rounds.drain(..).map(|round| round.settled).collect();
        self.count_single(settled.iter().map(|round| round.arrivals.len()).sum());
        Released { settled, ends }
    }

    /// Counts messages that were accepted with one copy.
    pub(in crate::spool) fn count_single(&self, messages: usize) {
        if messages > 0 && self.is_wanted() {
            self.single.fetch_add(messages as u64, Ordering::Relaxed);
        }
    }

    /// Counts messages that were accepted with a second copy.
    pub(super) fn count_copied(&self, messages: usize) {
        self.copied.fetch_add(messages as u64, Ordering::Relaxed);
    }

    pub(in crate::spool) fn is_live(&self) -> bool {
        self.is_live.load(Ordering::Relaxed)
    }

    pub(in crate::spool) fn is_wanted(&self) -> bool {
        self.is_wanted.load(Ordering::Relaxed)
    }

    pub(super) fn set_wanted(&self, is_wanted: bool) {
        self.is_wanted.store(is_wanted, Ordering::Relaxed);
    }

    pub(in crate::spool) fn single(&self) -> u64 {
        self.single.load(Ordering::Relaxed)
    }

    pub(in crate::spool) fn copied(&self) -> u64 {
        self.copied.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Chunks under way after some round trips on a link that carries `mbit` per second.
    async fn chunks_under_way(round_trip_ms: u64, mbit: u64) -> u64 {
        let frames = FrameQueue::default();
        let (link, _) = frames.open();
        let chunk = || (MessageId(1), 0, Bytes::from_static(&[0; CHUNK_BYTES]));
        let mut sent = 0;
        let mut under_way = 0;
        for _ in 0..10 {
            under_way = 0;
            while frames.send_chunk(None, chunk(), ARRIVING_BYTES_MAX, Duration::ZERO).await.is_some() {
                under_way += 1;
            }
            let on_the_wire = Duration::from_micros(under_way * CHUNK_BYTES as u64 * 8 / mbit);
            tokio::time::advance(Duration::from_millis(round_trip_ms) + on_the_wire).await;
            sent += under_way;
            frames.confirm(link, sent);
        }
        under_way
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_fast_link_has_more_under_way() {
        for (round_trip_ms, mbit, chunks) in
            [(1, 20, 7), (10, 100, 11), (10, 1000, 31), (150, 1000, 31), (400, 1000, 7)]
        {
            assert_eq!(chunks_under_way(round_trip_ms, mbit).await, chunks, "{round_trip_ms} ms, {mbit} Mbit/s");
        }
    }
}
