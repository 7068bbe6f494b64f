//! The server side of an SMTP session (RFC 5321), sans-I/O.
//!
//! How to drive it: call [`Session::poll_action`] until it returns `None` and carry out each action. Pass input and
//! answers to the `handle_*` methods, and call [`Session::handle_timeout`] when the time of [`Session::poll_timeout`]
//! has passed; poll again after each `handle_*`. Read from the socket only while [`Session::wants_input`]. This limits
//! the memory of a session to one read, one line, one header and [`OUTPUT_MAX`].
//!
//! Commands are processed strictly in order. While the session waits for the driver's answer it processes no further
//! input, so pipelined commands are decided in sequence too (RFC 2920 §3.2).

mod action;
mod auth;
mod commands;
mod config;
mod fault;
mod transaction;
mod transcript;
mod transfer;
mod xclient;

#[cfg(test)]
mod auth_tests;
#[cfg(test)]
mod chunks_tests;
#[cfg(test)]
mod dialogs;
#[cfg(test)]
mod extensions_tests;
#[cfg(test)]
mod scripts_tests;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::time::{Duration, Instant};

pub use action::{Action, AuthOutcome, CloseReason, MessageLimit, Note, SessionState, Stalled, Verdict};
pub use config::{Limits, Offer, Probe, SessionConfig, SizeMode, TlsMode};
pub use fault::{Fault, FaultDetail};

use super::command::{self, Chunk, MailCommand, RcptCommand};
use super::leniency::Leniency;
use super::line::{LineBuffer, LineEnd, LineError};
use super::sasl::{Exchange, Mechanism};
use super::unchecked::UncheckedExchange;
use crate::mail::trace_header::TransferProtocol;
use crate::mail::{EnvelopeRecipient, Mailbox, Reply, reply};
use fault::LineStart;
use transaction::Transaction;
use transfer::Transfer;

/// Octets of queued replies and mail data at which the session stops processing input until the driver has polled them.
pub const OUTPUT_MAX: usize = 32 * 1024;
/// Commands that change nothing, such as `NOOP`, allowed between two messages; further ones count as protocol errors.
/// Postfix uses the same number (`smtpd_junk_command_limit`).
const IDLE_COMMANDS_MAX: u32 = 100;
/// Initial capacity of a reply buffer. RFC 5321 §4.5.3.1.5 allows 512 octets a line; most replies are far shorter.
const REPLY_BYTES: usize = 256;
/// During shutdown, how long a connected client that has not sent a message may stay idle. A client that is slow at TLS
/// or looks up its password needs seconds; one that only keeps its connection open must not delay a restart.
const FIRST_MESSAGE_GRACE: Duration = Duration::from_secs(5);
/// Octets of mail data that must arrive within `inactivity_timeout`. Single octets now and then do not count as
/// activity.
const DATA_PROGRESS: usize = 1024;
/// What `echo QUIT | nc` sends, a common health check. No command follows it, so every connector accepts it.
const BARE_QUIT: &[u8] = b"QUIT\n";

/// An SMTP session, from the greeting to the end of the connection.
#[derive(Debug)]
pub struct Session {
    config: SessionConfig,
    input: LineBuffer,
    /// The current command line. Its memory is reused for the next one.
    line: Vec<u8>,
    actions: VecDeque<Action>,
    /// Memory for reuse: a reply buffer that was written, and the recipient list of the last transaction.
    spare_reply: Vec<u8>,
    spare_recipients: Vec<EnvelopeRecipient>,
    /// What replaces the recipient that is being checked.
    alias_results: Vec<Mailbox>,
    /// The last command had an address without a domain.
    is_completed: bool,
    /// Octets of replies and mail data in `actions`.
    queued: usize,
    phase: Phase,
    awaiting: Option<Awaiting>,
    hello: Option<Hello>,
    tls_active: bool,
    /// Mechanisms that depend on the TLS connection and are available on this one.
    tls_mechanisms: Vec<Mechanism>,
    /// The user that the client's TLS certificate stands for.
    certificate_user: Option<String>,
    user: Option<String>,
    /// The name of an unchecked login.
    claimed_user: Option<String>,
    transaction: Option<Transaction>,
    bypass_size_limit: bool,
    shutting_down: bool,
    is_drained: bool,
    /// Whether a line contained `AUTH` or could not be read. After that, an unknown line may be a secret, and the
    /// transcript masks it.
    auth_seen: bool,
    /// Whether commands that end in LF alone were reported.
    bare_lf_noted: bool,
    /// Since the last TLS handshake, or the start, the client has sent a line other than `QUIT`.
    has_spoken: bool,
    protocol_errors: u32,
    /// Of the current command.
    line_start: LineStart,
    /// The last faults, each with the text of its reply.
    faults: VecDeque<(String, Fault)>,
    logon_failures: u32,
    idle_commands: u32,
    messages: u64,
    opened: Instant,
    now: Instant,
    last_progress: Instant,
    data_progress: usize,
}

/// What the next octet from the client belongs to.
#[derive(Debug)]
enum Phase {
    Command,
    Sasl(Exchange),
    UncheckedSasl(UncheckedExchange),
    Data(Box<Transfer>),
    /// Discards the octets of a refused chunk, then sends `reply`.
    Discard {
        left: u64,
        reply: Reply,
    },
    Closed,
}

/// The driver's answer that the session waits for.
#[derive(Debug)]
enum Awaiting {
    Tls,
    Auth {
        user: String,
    },
    Sasl(Exchange),
    /// For a login that is refused whatever the password.
    AuthRefusal,
    Mail(MailCommand),
    Rcpt(RcptCommand),
    /// For `DATA` (`None`), or for the first chunk of a message.
    DataReady(Option<Chunk>),
    Committed,
    Xclient {
        hello: Option<Hello>,
    },
}

/// The client's `EHLO` or `HELO`.
#[derive(Debug)]
struct Hello {
    name: String,
    extended: bool,
}

/// Getters.
impl Session {
    /// The name in the client's last `EHLO` or `HELO`; empty after a TLS handshake until the client repeats the
    /// command.
    #[must_use]
    pub fn helo(&self) -> Option<&str> {
        self.hello.as_ref().map(|hello| hello.name.as_str())
    }

    /// The authenticated user, by `AUTH` or by client certificate.
    #[must_use]
    pub fn user(&self) -> Option<&str> {
        self.user.as_deref().or(self.certificate_user.as_deref())
    }

    /// The name that the client gave in an unchecked login. It proves nothing, and the session is anonymous.
    #[must_use]
    pub fn claimed_user(&self) -> Option<&str> {
        self.claimed_user.as_deref()
    }

    #[must_use]
    pub fn is_tls(&self) -> bool {
        self.tls_active
    }

    /// The protocol for the `Received` field (`with ESMTPSA`, RFC 3848).
    #[must_use]
    pub fn protocol(&self) -> TransferProtocol {
        TransferProtocol {
            extended: self.hello.as_ref().is_some_and(|hello| hello.extended),
            tls: self.tls_active,
            authenticated: self.user().is_some(),
            smtp_utf8: self.transaction.as_ref().is_some_and(Transaction::is_smtp_utf8),
        }
    }

    /// Whether the client has sent nothing but `QUIT` inside TLS.
    #[must_use]
    pub fn is_silent_in_tls(&self) -> bool {
        self.tls_active && !self.has_spoken
    }

    /// Whether a mail transaction is open, or its `MAIL` is being checked.
    #[must_use]
    pub fn in_transaction(&self) -> bool {
        self.transaction.is_some() || matches!(self.awaiting, Some(Awaiting::Mail(_)))
    }

    /// Messages accepted in this session.
    #[must_use]
    pub fn messages(&self) -> u64 {
        self.messages
    }

    #[must_use]
    pub fn state(&self) -> SessionState {
        match (&self.phase, &self.awaiting) {
            (Phase::Closed, _) => SessionState::Closing,
            (_, Some(Awaiting::Committed)) => SessionState::Commit,
            (_, Some(Awaiting::Tls)) => SessionState::Tls,
            (Phase::Sasl(_) | Phase::UncheckedSasl(_), _)
            | (_, Some(Awaiting::Auth { .. } | Awaiting::Sasl(_) | Awaiting::AuthRefusal)) => SessionState::Login,
            (Phase::Data(_) | Phase::Discard { .. }, _) | (_, Some(Awaiting::DataReady(_))) => SessionState::Data,
            _ if self.has_chunks() => SessionState::Data,
            _ if self.in_transaction() => SessionState::Transaction,
            _ if self.hello.is_some() => SessionState::Ready,
            _ => SessionState::Connected,
        }
    }

    /// Whether the session has ended. Its last actions may still have to be polled.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        matches!(self.phase, Phase::Closed)
    }

    /// Octets of replies and mail data not yet polled.
    #[must_use]
    pub fn queued(&self) -> usize {
        self.queued
    }

    /// Input that the session has not processed yet.
    #[must_use]
    pub fn unread(&self) -> &[u8] {
        self.input.rest()
    }

    /// Whether the driver should read from the client now.
    #[must_use]
    pub fn wants_input(&self) -> bool {
        self.can_proceed() && self.actions.is_empty()
    }
}

/// Inputs.
impl Session {
    /// Starts a session; the greeting is its first action.
    #[must_use]
    pub fn new(config: SessionConfig, now: Instant) -> Self {
        let mut session = Self {
            tls_active: config.tls == TlsMode::Implicit,
            config,
            input: LineBuffer::default(),
            line: Vec::new(),
            actions: VecDeque::new(),
            spare_reply: Vec::new(),
            spare_recipients: Vec::new(),
            alias_results: Vec::new(),
            is_completed: false,
            queued: 0,
            phase: Phase::Command,
            awaiting: None,
            hello: None,
            tls_mechanisms: Vec::new(),
            certificate_user: None,
            user: None,
            claimed_user: None,
            transaction: None,
            bypass_size_limit: false,
            shutting_down: false,
            is_drained: false,
            auth_seen: false,
            bare_lf_noted: false,
            has_spoken: false,
            protocol_errors: 0,
            line_start: LineStart::default(),
            faults: VecDeque::new(),
            logon_failures: 0,
            idle_commands: 0,
            messages: 0,
            opened: now,
            now,
            last_progress: now,
            data_progress: 0,
        };
        session.greet();
        session
    }

    /// Takes input from the client. Call it while [`Session::wants_input`].
    pub fn handle_bytes(&mut self, now: Instant, bytes: &[u8]) {
        self.now = now;
        if self.is_closed() || bytes.is_empty() {
            return;
        }
        self.input.push(bytes);
    }

    /// The input buffer with room for about `octets` more, to read into directly; this saves copying every message. Use
    /// it while [`Session::wants_input`], and call [`Session::handle_input`] after each read.
    pub fn room(&mut self, octets: usize) -> &mut Vec<u8> {
        self.input.room(octets)
    }

    /// Like [`Session::handle_bytes`], for input that was read into [`Session::room`].
    pub fn handle_input(&mut self, now: Instant) {
        self.now = now;
    }

    /// TLS is established. RFC 3207 §4.2: everything the client sent before it is discarded.
    pub fn handle_tls_established(&mut self, now: Instant) {
        self.now = now;
        if matches!(self.awaiting, Some(Awaiting::Tls)) {
            self.awaiting = None;
            self.tls_active = true;
            self.has_spoken = false;
            // §4.2 also says that the client should send `EHLO` again, and some do not.
            let needs_hello = self.config.strict_order || self.config.require_ehlo_domain;
            let greeted = self.hello.take().filter(|_| !needs_hello);
            self.hello = greeted.map(|hello| Hello { name: String::new(), ..hello });
            self.user = None;
            self.claimed_user = None;
            self.transaction = None;
            self.input.clear();
            self.progress();
        }
    }

    /// Sets the SASL mechanisms that this TLS connection makes available and the user that the client's certificate
    /// stands for. Call it right after the handshake.
    pub fn handle_tls_facts(&mut self, tls_mechanisms: Vec<Mechanism>, certificate_user: Option<String>) {
        self.tls_mechanisms = tls_mechanisms;
        self.certificate_user = certificate_user;
    }

    /// The TLS handshake failed: closes the session, because what follows on this connection is neither SMTP nor TLS.
    pub fn handle_tls_failed(&mut self, now: Instant) {
        self.now = now;
        self.close(CloseReason::TlsFailed);
    }

    /// The client disconnected: an unfinished message is discarded. A commit that has been polled continues; its reply
    /// is not sent.
    pub fn handle_disconnect(&mut self, now: Instant) {
        self.now = now;
        if !self.is_closed() {
            // Queued replies can no longer be sent. A message whose commit was not polled is not kept, so the client
            // will resend it.
            if self.actions.iter().any(|action| matches!(action, Action::Commit { .. })) {
                self.awaiting = None;
            }
            self.actions.retain(|action| matches!(action, Action::Abort));
            self.queued = 0;
            if self.stalled() == Some(Stalled::DotAndLineFeed) {
                // The client believes that its message was sent. The refusal leaves a record.
                return self.refuse_false_end();
            }
            self.close(CloseReason::Disconnected);
        }
    }

    /// Shuts the session down: it ends with `421` as soon as no mail transaction is open. A message whose `MAIL` was
    /// accepted is finished first. A client that has not sent a message yet may still send one, because some devices do
    /// not try again.
    pub fn handle_shutdown(&mut self, now: Instant) {
        self.now = now;
        self.shutting_down = true;
    }

    /// On a drained node a session grows no older than `connection_timeout`, so that the drain comes to an end.
    pub fn set_drained(&mut self, is_drained: bool) {
        self.is_drained = is_drained;
    }

    /// An administrator ends the session: it replies `421` now, and an unfinished message is discarded. While the
    /// session waits for the driver this does nothing, so that a message being committed gets its reply; call it again
    /// afterwards.
    pub fn handle_killed(&mut self, now: Instant) {
        self.now = now;
        if self.can_proceed() {
            self.send(&reply::service_not_available_closing());
            self.close(CloseReason::Killed);
        }
    }

    /// Call it when the time of [`Session::poll_timeout`] has passed.
    pub fn handle_timeout(&mut self, now: Instant) {
        self.now = now;
        if self.false_end_deadline().is_some_and(|deadline| now >= deadline) {
            self.refuse_false_end();
        } else if self.inactivity_deadline().is_some_and(|deadline| now >= deadline) {
            if let Some(stalled) = self.stalled() {
                self.act(Action::Note(Note::Stalled(stalled)));
            }
            self.send(&reply::input_timeout());
            self.close(CloseReason::Inactivity);
        } else if self.connection_deadline().is_some_and(|deadline| now >= deadline) {
            self.send(&reply::connection_timed_out());
            self.close(CloseReason::ConnectionTimeout);
        } else if self.first_message_deadline().is_some_and(|deadline| now >= deadline) {
            self.send(&reply::service_not_available_closing());
            self.close(CloseReason::Shutdown);
        }
    }
}

/// Outputs.
impl Session {
    /// The next action, or `None` until there is new input, an answer or a timeout.
    pub fn poll_action(&mut self) -> Option<Action> {
        while self.can_proceed() && self.queued < OUTPUT_MAX && self.step() {}
        let action = self.actions.pop_front()?;
        self.queued -= weight(&action);
        Some(action)
    }

    /// Returns the buffer of an [`Action::Send`] after it was written, for the next reply.
    pub fn give_back(&mut self, mut sent: Vec<u8>) {
        // A buffer that a long EHLO reply or a burst has grown is not kept.
        if sent.capacity() <= 4 * REPLY_BYTES {
            sent.clear();
            self.spare_reply = sent;
        }
    }

    /// When to call [`Session::handle_timeout`] if the client sends nothing. `None` while the session waits for the
    /// driver, which has its own deadlines.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        let deadlines = [
            self.false_end_deadline(),
            self.inactivity_deadline(),
            self.connection_deadline(),
            self.first_message_deadline(),
        ];
        deadlines.into_iter().flatten().min()
    }
}

/// Processing of input, and the deadlines.
impl Session {
    fn can_proceed(&self) -> bool {
        self.awaiting.is_none() && !self.is_closed()
    }

    /// Processes one line or one piece of mail data. Returns whether there was one.
    fn step(&mut self) -> bool {
        match self.phase {
            Phase::Command => self.step_command(),
            Phase::Sasl(_) | Phase::UncheckedSasl(_) => {
                let (bare_lf, mut line) = (self.accepts_bare_lf(), Vec::new());
                let Some(read) = self.input.next_line(|_| command::AUTH_LINE_MAX, bare_lf, &mut line) else {
                    return false;
                };
                self.progress();
                self.record_secret();
                self.note_line_end(read);
                self.handle_sasl_line(read.map(|_| line));
                true
            }
            Phase::Data(_) => self.step_data(),
            Phase::Discard { .. } => self.step_discard(),
            Phase::Closed => false,
        }
    }

    /// Whether LF alone ends a command.
    fn accepts_bare_lf(&self) -> bool {
        self.config.leniencies.contains(Leniency::RepairLineEndings)
    }

    /// Reports once that the client's commands end in LF alone.
    fn note_line_end(&mut self, read: Result<LineEnd, LineError>) {
        if read == Ok(LineEnd::Lf) && !std::mem::replace(&mut self.bare_lf_noted, true) {
            self.act(Action::Note(Note::Lenient(Leniency::RepairLineEndings)));
        }
    }

    fn step_command(&mut self) -> bool {
        if self.shutting_down && self.transaction.is_none() && self.messages > 0 {
            self.send(&reply::service_not_available_closing());
            self.close(CloseReason::Shutdown);
            return true;
        }
        // A client that pipelines everything leaves no pause in which `handle_timeout` would run.
        if self.connection_deadline().is_some_and(|deadline| self.now >= deadline) {
            self.send(&reply::connection_timed_out());
            self.close(CloseReason::ConnectionTimeout);
            return true;
        }
        let (mut auth, mut bdat, mut line_start) = (false, false, LineStart::default());
        let mut is_bare_quit = false;
        let limit = |start: &[u8]| {
            // Checked here because only now the rest of a previous line that was too long has been skipped.
            bdat = command::is_bdat(start);
            is_bare_quit = start.get(..BARE_QUIT.len()).is_some_and(|start| start.eq_ignore_ascii_case(BARE_QUIT));
            line_start = LineStart::of(start);
            let limit = command::line_limit(start);
            auth = limit == command::AUTH_LINE_MAX;
            limit
        };
        // Lines share one buffer, so most commands allocate nothing.
        let (mut line, bare_lf) = (std::mem::take(&mut self.line), self.accepts_bare_lf());
        let Some(mut read) = self.input.next_line(limit, bare_lf, &mut line) else {
            self.line = line;
            return false;
        };
        if is_bare_quit {
            line.clear();
            line.extend_from_slice(b"QUIT");
            read = Ok(LineEnd::CrLf);
        }
        self.line_start = line_start;
        // Between two chunks only message octets count as progress: empty chunks would otherwise hold a session open
        // for ever.
        if !self.has_chunks() {
            self.progress();
        }
        // An unreadable line may have been `AUTH`; the next line is then a secret.
        self.auth_seen |= read.is_err();
        self.note_line_end(read);
        self.has_spoken |= !line.eq_ignore_ascii_case(b"QUIT");
        match read {
            Ok(_) => {
                self.record_line(&line);
                self.handle_line(&line);
            }
            Err(_) if bdat => self.unknown_chunk_length(),
            Err(LineError::TooLong) if auth => self.protocol_error(&reply::authentication_line_too_long()),
            Err(LineError::TooLong) => self.protocol_error(&reply::line_too_long()),
            Err(LineError::BareLineEnd) => self.protocol_error(&reply::bare_line_end_in_command()),
        }
        self.line = line;
        true
    }

    /// Queues a reply. A refusal ends with the session id, by which an administrator finds the session in the logs.
    fn send(&mut self, reply: &Reply) {
        let refusal = reply.code.is_transient() || reply.code.is_permanent();
        // RFC 2920 §3.2: replies to pipelined commands are sent together.
        if !matches!(self.actions.back(), Some(Action::Send(_))) {
            let mut wire = std::mem::take(&mut self.spare_reply);
            wire.reserve(REPLY_BYTES);
            self.actions.push_back(Action::Send(wire));
        }
        let Some(Action::Send(wire)) = self.actions.back_mut() else { return };
        let before = wire.len();
        if refusal && !self.config.session_id.is_empty() {
            let suffix = format!("[{}]", self.config.session_id);
            reply.clone().with_suffix(&suffix).write_to(wire, self.config.offer.enhanced_status_codes);
        } else {
            reply.write_to(wire, self.config.offer.enhanced_status_codes);
        }
        self.queued += wire.len() - before;
    }

    /// Queues a reply chosen by the driver.
    fn send_verdict(&mut self, reply: &Reply) {
        self.send(reply);
        // RFC 5321 §3.8: after 421 the server closes the connection.
        if reply.code.0 == 421 {
            self.close(CloseReason::Refused);
        }
    }

    fn act(&mut self, action: Action) {
        self.queued += weight(&action);
        self.actions.push_back(action);
    }

    fn ask(&mut self, action: Action, awaiting: Awaiting) {
        self.act(action);
        self.awaiting = Some(awaiting);
    }

    /// Replies to a client error, or ends the session after too many.
    fn protocol_error(&mut self, reply: &Reply) {
        self.refuse_command(reply, None);
    }

    /// Like [`Self::protocol_error`], with what the reply does not say.
    fn refuse_command(&mut self, reply: &Reply, detail: Option<FaultDetail>) {
        self.note_fault(reply, detail);
        self.protocol_errors = self.protocol_errors.saturating_add(1);
        let max = self.config.limits.max_protocol_errors;
        if max > 0 && self.protocol_errors > max {
            self.send(&reply::too_many_errors());
            self.close(CloseReason::ProtocolErrors);
        } else {
            self.send(reply);
        }
    }

    /// Replies to a command that changes nothing; too many of them count as protocol errors.
    fn send_idle(&mut self, reply: &Reply) {
        self.idle_commands = self.idle_commands.saturating_add(1);
        if self.idle_commands > IDLE_COMMANDS_MAX {
            self.protocol_error(reply);
        } else {
            self.send(reply);
        }
    }

    fn close(&mut self, reason: CloseReason) {
        if self.is_closed() {
            return;
        }
        let under_way = match &self.phase {
            Phase::Data(transfer) => transfer.is_kept(),
            _ => self.keeps_chunks() || matches!(self.awaiting, Some(Awaiting::DataReady(_))),
        };
        // A commit that the driver has received is not aborted: the message is complete.
        if under_way && !matches!(self.awaiting, Some(Awaiting::Committed)) {
            self.act(Action::Abort);
        }
        self.phase = Phase::Closed;
        self.awaiting = None;
        self.transaction = None;
        self.input.clear();
        self.act(Action::Close { reason });
    }

    fn progress(&mut self) {
        self.last_progress = self.now;
        self.data_progress = 0;
    }

    fn inactivity_deadline(&self) -> Option<Instant> {
        self.can_proceed().then(|| self.last_progress.checked_add(self.config.limits.inactivity_timeout)).flatten()
    }

    /// During shutdown, the deadline of a client that has not begun its first message.
    fn first_message_deadline(&self) -> Option<Instant> {
        let is_before = self.shutting_down && self.messages == 0 && self.transaction.is_none() && self.can_proceed();
        let is_listening = matches!(self.phase, Phase::Command | Phase::Sasl(_) | Phase::UncheckedSasl(_));
        (is_before && is_listening).then(|| self.last_progress.checked_add(FIRST_MESSAGE_GRACE)).flatten()
    }

    /// When the connection is too old. A message in transfer has a deadline of its own that grows with its size; a
    /// transaction without mail data may take `connection_timeout`, and twice that in a new session.
    fn connection_deadline(&self) -> Option<Instant> {
        let time: Duration = self.config.limits.connection_timeout;
        match (&self.phase, &self.transaction) {
            _ if !self.can_proceed() => None,
            (Phase::Data(transfer), _) | (_, Some(Transaction { chunks: Some(transfer), .. })) => {
                transfer.deadline(time)
            }
            (_, None) => self.opened.checked_add(self.age_max()),
            (_, Some(transaction)) => self.opened.checked_add(time)?.max(transaction.began).checked_add(time),
        }
    }

    fn age_max(&self) -> Duration {
        let Limits { connection_timeout, anonymous_age_max, logged_in_age_max, .. } = self.config.limits;
        match self.user() {
            _ if self.is_drained => connection_timeout,
            Some(_) => logged_in_age_max.max(anonymous_age_max),
            None => anonymous_age_max,
        }
    }
}

fn weight(action: &Action) -> usize {
    match action {
        Action::Send(bytes)
        | Action::Append(bytes)
        | Action::Header { block: bytes, .. }
        | Action::TranscriptLine(bytes) => bytes.len(),
        _ => 0,
    }
}
