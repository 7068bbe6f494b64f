//! Receives mail data, by `DATA` (RFC 5321 §4.1.1.4) or by `BDAT` (RFC 3030), and handles the driver's answers about
//! it.
//!
//! A refused message is still read to its end, so that none of its octets are taken for commands: to the final dot, or
//! to the announced length of the chunk.

use std::mem;
use std::time::{Duration, Instant};

use super::{Action, Awaiting, CloseReason, DATA_PROGRESS, MessageLimit, Note, OUTPUT_MAX, Phase, Session, Stalled};
use crate::mail::trace_header::HeaderFacts;
use crate::mail::{BodyType, Reply, reply};
use crate::smtp::Leniency;
use crate::smtp::binary_parts::BinaryParts;
use crate::smtp::chunk::{ChunkDecoder, ChunkText};
use crate::smtp::command::{Chunk, Command};
use crate::smtp::data::{Collected, DataDecoder, DataFault, HeaderCollector, header_fault};

/// Octets read beyond the size limit, because many clients read the refusal only after the whole message; after that
/// the connection is closed.
const OVERSIZE_READ: u64 = 128 * 1024 * 1024;

/// Minimum data rate: a message's deadline grows by one second for each 500 octets. A 9600 baud line is twice as fast;
/// Apache (`MinRate`) and Postfix (`smtpd_min_data_rate`) use the same number.
const OCTETS_PER_SECOND: u64 = 500;

/// Silence after a dot with LF alone, after which the client is taken to wait for its reply. A slow upload gets twice its
/// longest pause more, up to the maximum.
const FALSE_END_SILENCE: Duration = Duration::from_secs(5);
const FALSE_END_SILENCE_MAX: Duration = Duration::from_secs(30);

/// A message being received.
#[derive(Debug)]
pub(super) struct Transfer {
    framing: Framing,
    began: Instant,
    /// Octets of the message so far.
    size: u64,
    stage: Stage,
    /// Whether the repair of its line ends has been reported.
    repaired: bool,
    binary_parts: BinaryParts,
    last_input: Instant,
    longest_pause: Duration,
}

/// How the end of the message is recognised.
#[derive(Debug)]
enum Framing {
    /// By `CRLF . CRLF`.
    Dot(DataDecoder),
    /// By length; `left` octets of the current chunk are still to come.
    Chunk { decoder: ChunkDecoder, chunk: Chunk, left: u64 },
}

#[derive(Debug)]
enum Stage {
    Header(HeaderCollector),
    Body,
    /// The message is read to its end and discarded; then this reply is sent.
    Refused(Reply),
}

/// The result of one decoding step.
struct Decoded {
    message: Vec<u8>,
    used: usize,
    fault: Option<DataFault>,
    repaired: bool,
    /// Whether the final dot or the end of the chunk was reached.
    ended: bool,
}

impl Transfer {
    fn new(framing: Framing, stage: Stage, began: Instant) -> Box<Self> {
        Box::new(Self {
            framing,
            began,
            size: 0,
            stage,
            repaired: false,
            binary_parts: BinaryParts::default(),
            last_input: began,
            longest_pause: Duration::ZERO,
        })
    }

    /// When the transfer times out: `time` after its start, plus the time that its size allows at
    /// [`OCTETS_PER_SECOND`].
    pub(super) fn deadline(&self, time: Duration) -> Option<Instant> {
        self.began.checked_add(time.saturating_add(Duration::from_secs(self.size / OCTETS_PER_SECOND)))
    }

    /// Whether the client's last line is a dot that does not end the message.
    fn ends_in_bare_dot(&self) -> bool {
        matches!(&self.framing, Framing::Dot(decoder) if decoder.ends_in_bare_dot())
    }

    fn note_input(&mut self, now: Instant) {
        self.longest_pause = self.longest_pause.max(now.saturating_duration_since(self.last_input));
        self.last_input = now;
    }

    /// Whether the driver may hold a part of the message.
    pub(super) fn is_kept(&self) -> bool {
        !matches!(self.stage, Stage::Refused(_))
    }

    fn is_chunked(&self) -> bool {
        matches!(self.framing, Framing::Chunk { .. })
    }

    /// Decodes mail data from `rest`, at most [`OUTPUT_MAX`] octets. `None` if there is none.
    fn decode(&mut self, rest: &[u8]) -> Option<Decoded> {
        let mut message = Vec::new();
        match &mut self.framing {
            Framing::Dot(decoder) => {
                let piece = &rest[..rest.len().min(OUTPUT_MAX)];
                if piece.is_empty() {
                    return None;
                }
                message.reserve(piece.len());
                let used = decoder.decode(piece, &mut message);
                let (fault, repaired) = (decoder.fault(), decoder.has_repaired());
                Some(Decoded { message, used, fault, repaired, ended: decoder.is_ended() })
            }
            Framing::Chunk { decoder, chunk, left } => {
                let used = rest.len().min(OUTPUT_MAX).min(usize::try_from(*left).unwrap_or(usize::MAX));
                if used == 0 && *left > 0 {
                    return None;
                }
                message.reserve(used);
                decoder.decode(&rest[..used], &mut message);
                *left -= u64::try_from(used).unwrap_or(u64::MAX);
                let ended = *left == 0;
                if ended && chunk.last {
                    decoder.finish(&mut message);
                }
                let (fault, repaired) = (decoder.fault(), decoder.has_repaired());
                Some(Decoded { message, used, fault, repaired, ended })
            }
        }
    }
}

/// The commands.
impl Session {
    pub(super) fn handle_data_command(&mut self) {
        self.begin_message(None);
    }

    pub(super) fn handle_bdat_command(&mut self, chunk: Chunk) {
        if let Some(refusal) = self.out_of_order(&Command::Bdat(chunk)) {
            return self.discard_chunk(chunk.size, refusal);
        }
        if chunk.size == 0 && !chunk.last {
            self.idle_commands = self.idle_commands.saturating_add(1);
        }
        let begun = self.transaction.as_mut().and_then(|transaction| transaction.chunks.take());
        let Some(mut transfer) = begun else {
            return self.begin_message(Some(chunk));
        };
        if let Framing::Chunk { chunk: current, left, .. } = &mut transfer.framing {
            *current = chunk;
            *left = chunk.size;
        }
        self.phase = Phase::Data(transfer);
        self.refuse_oversize_chunk(chunk);
    }

    fn begin_message(&mut self, chunk: Option<Chunk>) {
        if let Some(transaction) = &self.transaction {
            let action = Action::BeginData { envelope: transaction.envelope() };
            self.ask(action, Awaiting::DataReady(chunk));
        }
    }

    /// Checks the announced size of a chunk before it arrives (RFC 1870 §6.3).
    fn refuse_oversize_chunk(&mut self, chunk: Chunk) {
        let Phase::Data(transfer) = &self.phase else { return };
        let size = transfer.size.saturating_add(chunk.size);
        if self.is_oversize(size) {
            self.refuse_message_over(MessageLimit::MessageSize);
            self.refuse_endless(size);
        }
    }

    /// Skips the octets of a refused chunk, then sends the refusal.
    fn discard_chunk(&mut self, size: u64, reply: Reply) {
        if size > self.config.limits.max_message_size.saturating_add(OVERSIZE_READ) {
            self.send(&reply);
            return self.close(CloseReason::Oversize);
        }
        self.phase = Phase::Discard { left: size, reply };
    }

    pub(super) fn step_discard(&mut self) -> bool {
        let Phase::Discard { left, reply } = &mut self.phase else {
            return false;
        };
        let used = self.input.len().min(usize::try_from(*left).unwrap_or(usize::MAX));
        if used == 0 && *left > 0 {
            return false;
        }
        *left -= u64::try_from(used).unwrap_or(u64::MAX);
        let ended = (*left == 0).then(|| reply.clone());
        self.input.consume(used);
        self.count_progress(used);
        if let Some(reply) = ended {
            self.phase = Phase::Command;
            self.protocol_error(&reply);
        }
        true
    }

    /// Closes the session after a `BDAT` without a valid length: what follows could be chunk octets or commands.
    pub(super) fn unknown_chunk_length(&mut self) {
        self.send(&reply::invalid_chunk_size());
        self.close(CloseReason::Synchronization);
    }

    /// The driver's answer to [`Action::BeginData`].
    pub fn handle_data_ready(&mut self, now: Instant, ready: Result<(), Reply>) {
        self.now = now;
        let chunk = match self.awaiting.take() {
            Some(Awaiting::DataReady(chunk)) => chunk,
            other => {
                self.awaiting = other;
                return;
            }
        };
        self.progress();
        match (chunk, ready) {
            (None, Ok(())) if !self.input.is_empty() => {
                self.act(Action::Abort);
                self.desynchronized();
            }
            (None, Ok(())) => {
                let repair = self.config.leniencies.contains(Leniency::RepairLineEndings);
                let decoder = if repair { DataDecoder::repairing() } else { DataDecoder::new() };
                self.phase = Phase::Data(Transfer::new(Framing::Dot(decoder), self.first_stage(), now));
                self.send(&reply::start_mail_input());
            }
            (None, Err(reply)) => {
                self.transaction = None;
                self.send_verdict(&reply);
            }
            (Some(chunk), ready) => {
                // The octets of the chunk follow whatever the answer is.
                let stage = ready.map_or_else(Stage::Refused, |()| self.first_stage());
                let framing = Framing::Chunk { decoder: ChunkDecoder::new(self.text()), chunk, left: chunk.size };
                self.phase = Phase::Data(Transfer::new(framing, stage, now));
                self.refuse_oversize_chunk(chunk);
            }
        }
    }

    fn first_stage(&self) -> Stage {
        Stage::Header(HeaderCollector::new(self.config.limits.max_header_size))
    }

    fn text(&self) -> ChunkText {
        match self.body() {
            BodyType::BinaryMime => ChunkText::Binary,
            _ if self.config.leniencies.contains(Leniency::RepairLineEndings) => ChunkText::Repair,
            _ => ChunkText::Lines,
        }
    }
}

/// The octets.
impl Session {
    /// Octets of the message that is arriving; 0 outside mail data.
    #[must_use]
    pub fn data_received(&self) -> u64 {
        if let Phase::Data(transfer) = &self.phase { transfer.size } else { 0 }
    }

    /// Where a silent client has stopped, if it is sending a message.
    pub(super) fn stalled(&self) -> Option<Stalled> {
        match &self.phase {
            Phase::Data(transfer) if transfer.ends_in_bare_dot() => Some(Stalled::DotAndLineFeed),
            Phase::Data(_) | Phase::Discard { .. } => Some(Stalled::Data),
            _ => self.transaction.is_some().then_some(Stalled::Transaction),
        }
    }

    /// When a client that is silent after a dot with LF alone is refused.
    pub(super) fn false_end_deadline(&self) -> Option<Instant> {
        match &self.phase {
            Phase::Data(transfer) if transfer.ends_in_bare_dot() => {
                let silence = FALSE_END_SILENCE.saturating_add(transfer.longest_pause.saturating_mul(2));
                transfer.last_input.checked_add(silence.min(FALSE_END_SILENCE_MAX))
            }
            _ => None,
        }
    }

    /// The refusal is temporary, so that an upload which only paused there is sent again.
    pub(super) fn refuse_false_end(&mut self) {
        self.act(Action::Note(Note::Stalled(Stalled::DotAndLineFeed)));
        self.send(&reply::false_end_of_data());
        self.close(CloseReason::LineEndings);
    }

    /// The driver could not store the message: it is read to its end and refused with `reply`.
    pub fn handle_append_failed(&mut self, now: Instant, reply: Reply) {
        self.now = now;
        let between = self.transaction.as_mut().and_then(|transaction| transaction.chunks.as_mut());
        match (&mut self.phase, between) {
            (Phase::Data(transfer), _) | (_, Some(transfer)) => transfer.stage = Stage::Refused(reply.clone()),
            _ => return,
        }
        // Drop all queued actions of this message, including its commit.
        let queued: Vec<Action> = self.actions.drain(..).collect();
        self.queued = 0;
        for action in queued {
            if !matches!(action, Action::Header { .. } | Action::Append(_) | Action::Commit { .. } | Action::Abort) {
                self.act(action);
            }
        }
        if matches!(self.awaiting, Some(Awaiting::Committed)) {
            self.awaiting = None;
            self.end_refused(&reply);
        }
    }

    /// Processes mail data. Returns whether there was any.
    pub(super) fn step_data(&mut self) -> bool {
        let Phase::Data(transfer) = &mut self.phase else {
            return false;
        };
        let Some(Decoded { message, used, fault, repaired, ended }) = transfer.decode(self.input.rest()) else {
            return false;
        };
        transfer.size = transfer.size.saturating_add(u64::try_from(message.len()).unwrap_or(u64::MAX));
        let size = transfer.size;
        let tell = repaired && !mem::replace(&mut transfer.repaired, repaired);
        transfer.note_input(self.now);
        transfer.binary_parts.push(&message);
        self.input.consume(used);
        self.count_progress(used);
        if tell {
            self.act(Action::Note(Note::Lenient(Leniency::RepairLineEndings)));
        }
        if let Some(fault) = fault {
            self.refuse_message(fault_reply(fault));
        } else if self.is_oversize(size) {
            self.refuse_message_over(MessageLimit::MessageSize);
        }
        self.keep(message);
        if ended {
            self.end_of_data();
        } else {
            self.refuse_endless(size);
        }
        true
    }

    fn count_progress(&mut self, octets: usize) {
        self.data_progress += octets;
        if self.data_progress >= DATA_PROGRESS {
            self.progress();
        }
    }

    pub(super) fn is_oversize(&self, size: u64) -> bool {
        !self.bypass_size_limit && size > self.config.limits.max_message_size
    }

    fn refuse_endless(&mut self, size: u64) {
        if size > self.config.limits.max_message_size.saturating_add(OVERSIZE_READ) && self.is_oversize(size) {
            self.send(&reply::message_too_large());
            self.close(CloseReason::Oversize);
        }
    }

    /// Passes a piece of the message to the driver, the header first.
    fn keep(&mut self, message: Vec<u8>) {
        let Phase::Data(transfer) = &mut self.phase else {
            return;
        };
        match &mut transfer.stage {
            Stage::Refused(_) => {}
            Stage::Body => self.append(message),
            Stage::Header(collector) => {
                let collected = collector.push(message);
                self.keep_header(collected);
            }
        }
    }

    fn keep_header(&mut self, collected: Collected) {
        match collected {
            Collected::More => {}
            Collected::TooLarge => self.refuse_message_over(MessageLimit::HeaderSize),
            Collected::Header { facts, .. } if self.is_looping(&facts) => self.refuse_message_over(MessageLimit::Hops),
            Collected::Header { header, body, facts } => {
                if self.body() == BodyType::BinaryMime
                    && let Some(fault) = header_fault(&header)
                {
                    return self.refuse_message(fault_reply(fault));
                }
                if let Phase::Data(transfer) = &mut self.phase {
                    transfer.stage = Stage::Body;
                }
                self.act(Action::Header { block: header, facts });
                self.append(body);
            }
        }
    }

    fn append(&mut self, body: Vec<u8>) {
        if !body.is_empty() {
            self.act(Action::Append(body));
        }
    }

    /// RFC 5321 §6.3: too many `Received` fields mean a mail loop.
    fn is_looping(&self, facts: &HeaderFacts) -> bool {
        facts.received > self.config.limits.max_hop_count
    }

    /// Refuses a message that exceeds a limit. Only the first reason is counted.
    fn refuse_message_over(&mut self, limit: MessageLimit) {
        if matches!(&self.phase, Phase::Data(transfer) if transfer.is_kept()) {
            self.act(Action::Note(Note::Limit(limit)));
        }
        self.refuse_message(limit.reply());
    }

    /// Discards the message and stores the reply for its end. The first reason counts, except that bad line endings
    /// replace any other because they close the connection.
    fn refuse_message(&mut self, reply: Reply) {
        let outranks = is_fault(&reply);
        let Phase::Data(transfer) = &mut self.phase else {
            return;
        };
        let kept = transfer.is_kept();
        if kept || outranks {
            transfer.stage = Stage::Refused(reply);
        }
        if kept {
            self.act(Action::Abort);
        }
    }

    fn end_of_data(&mut self) {
        if let Phase::Data(transfer) = &self.phase
            && let Framing::Chunk { chunk, .. } = transfer.framing
            && !chunk.last
        {
            return self.end_of_chunk(chunk);
        }
        self.progress();
        if matches!(&self.phase, Phase::Data(transfer) if transfer.repaired && transfer.binary_parts.is_found()) {
            self.refuse_message(reply::bare_line_end_in_binary());
        }
        if let Phase::Data(transfer) = &mut self.phase
            && let Stage::Header(collector) = &mut transfer.stage
        {
            let collected = collector.finish();
            self.keep_header(collected);
        }
        let Phase::Data(transfer) = &mut self.phase else {
            return;
        };
        let size = transfer.size;
        match &transfer.stage {
            Stage::Refused(reply) => {
                let reply = reply.clone();
                self.end_refused(&reply);
            }
            Stage::Header(_) | Stage::Body => self.ask(Action::Commit { size }, Awaiting::Committed),
        }
    }

    /// RFC 3030 §2: each chunk gets a reply. A refused message stays refused until `RSET` or its last chunk.
    fn end_of_chunk(&mut self, chunk: Chunk) {
        let Phase::Data(transfer) = mem::replace(&mut self.phase, Phase::Command) else {
            return;
        };
        let refused = match &transfer.stage {
            Stage::Refused(reply) => Some(reply.clone()),
            Stage::Header(_) | Stage::Body => None,
        };
        if let Some(transaction) = &mut self.transaction {
            transaction.chunks = Some(transfer);
        }
        match refused {
            Some(reply) => self.send_verdict(&reply),
            // Too many empty chunks: they keep the session open without sending a message.
            None if self.idle_commands > super::IDLE_COMMANDS_MAX => {
                self.protocol_error(&reply::chunk_received(chunk.size));
            }
            None => self.send(&reply::chunk_received(chunk.size)),
        }
    }

    fn end_refused(&mut self, reply: &Reply) {
        let dots = matches!(&self.phase, Phase::Data(transfer) if !transfer.is_chunked());
        self.transaction = None;
        self.send_verdict(reply);
        if dots && is_fault(reply) {
            // The client and we disagree about line endings, so its next command cannot be delimited safely. With
            // `BDAT` the length delimits it.
            self.close(CloseReason::LineEndings);
        } else if !self.is_closed() {
            self.phase = Phase::Command;
        }
    }

    /// The driver's answer to [`Action::Commit`]: the `250`, or the refusal. The session never creates that `250`
    /// itself (RFC 5321 §6.1).
    pub fn handle_committed(&mut self, now: Instant, reply: Reply) {
        self.now = now;
        if !matches!(self.awaiting, Some(Awaiting::Committed)) {
            return;
        }
        self.awaiting = None;
        self.phase = Phase::Command;
        self.transaction = None;
        self.idle_commands = 0;
        self.messages += u64::from(reply.code.is_positive());
        self.progress();
        self.send_verdict(&reply);
    }
}

fn fault_reply(fault: DataFault) -> Reply {
    match fault {
        DataFault::BareLineEnd => reply::bare_line_end(),
        DataFault::Nul => reply::nul_in_message(),
    }
}

fn is_fault(reply: &Reply) -> bool {
    *reply == reply::bare_line_end() || *reply == reply::nul_in_message()
}
