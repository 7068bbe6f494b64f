//! The client side of an SMTP session (RFC 5321), sans-I/O: greeting, EHLO, STARTTLS, EHLO, login, mail transactions,
//! QUIT.
//!
//! The driver passes input to the `handle_*` methods and then carries out the actions of [`Client::poll_action`]. It
//! also keeps the deadlines, which depend on [`Client::phase`].

mod auth;
mod bearer;
mod begin;
mod dialogue;
mod encoder;
mod extensions;
mod failed_attempt;
#[cfg(test)]
mod failed_attempt_tests;
mod opening;
mod outcome;
mod phase;
mod reply_parser;
#[cfg(test)]
mod starttls_tests;
mod stuffing;
#[cfg(test)]
mod tests;
mod transaction;

use std::collections::VecDeque;

pub use auth::{ClientAuth, SCRAM_ITERATIONS_MAX};
pub use bearer::ClientToken;
pub use dialogue::DialogueLine;
pub use extensions::Extensions;
pub use failed_attempt::{Cause, FailedAttempt, HopFailure, REFUSES_SEVERAL};
pub use outcome::{OUTCOME_BYTES_MAX, Outcome};
pub use phase::Phase;
pub use reply_parser::{REPLY_BYTES_MAX, REPLY_LINES_MAX, ReplyError};
pub use transaction::Transaction;

use crate::mail::{EnhancedCode, Reply, ReplyCode};
use auth::{AuthStep, Login, Mechanism, SCRAM_SHA_256};
use bearer::{TokenLogin, TokenStep};
use encoder::Encoder;
use reply_parser::ReplyParser;
use transaction::{Expect, Progress, Step};

/// When TLS begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TlsUse {
    /// Never.
    Off,
    /// With `STARTTLS` (RFC 3207), if the next hop offers it.
    Opportunistic,
    /// With `STARTTLS`, always; without TLS nothing is sent.
    Required,
    /// With the connection, before the greeting (RFC 8314 §3.3).
    OnConnect,
}

/// How to log in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientLogin {
    Password(ClientAuth),
    /// With an OAuth 2.0 access token.
    Token(ClientToken),
}

/// The settings of a client.
#[derive(Clone, Debug)]
pub struct ClientConfig {
    /// The name for `EHLO`.
    pub helo: String,
    /// When TLS begins.
    pub tls: TlsUse,
    /// The login; `None`: no login.
    pub auth: Option<ClientLogin>,
}

/// What the driver must do.
#[derive(Debug, PartialEq, Eq)]
pub enum Action {
    /// Write these bytes to the next hop.
    Send(Vec<u8>),
    /// Start the TLS handshake, then call [`Client::handle_tls_established`].
    StartTls,
    /// Derive 32 bytes from the password with PBKDF2 and HMAC-SHA-256, off the async workers, then call
    /// [`Client::handle_salted`].
    Derive {
        /// The salt.
        salt: Vec<u8>,
        /// The iterations, at most [`SCRAM_ITERATIONS_MAX`].
        iterations: u32,
    },
    /// The client is ready for a transaction or `QUIT`.
    Ready,
    /// Call [`Client::handle_body`] with the message's bytes, then [`Client::handle_body_end`].
    NeedBody,
    /// The transaction has ended, with one outcome per recipient, in order.
    Finished {
        outcomes: Vec<Outcome>,
        /// The connection ended before the next hop replied to this message. If the connection was reused, it had
        /// probably timed out.
        unanswered: bool,
    },
    /// Close the socket. The reply is the reason, unless the session ended normally.
    Close(Option<Reply>),
}

#[derive(Debug)]
enum State {
    Greeting,
    Ehlo,
    Helo,
    StartTls,
    Handshake,
    Auth(Box<Login>),
    TokenAuth(Box<TokenLogin>),
    Ready,
    Transaction(Box<Progress>),
    Body(Box<Progress>, Encoder),
    EndOfData(Box<Progress>),
    Quit,
    Closed,
}

/// The client side of one SMTP connection.
#[derive(Debug)]
pub struct Client {
    config: ClientConfig,
    state: State,
    parser: ReplyParser,
    actions: VecDeque<Action>,
    extensions: Extensions,
    secure: bool,
    /// The next hop has an open transaction that we abandoned, so `RSET` comes first.
    reset: bool,
    /// The transaction pipelined after the end of the current message.
    next: Option<Box<Progress>>,
    /// The end of the message has not been written to the socket yet.
    sending: bool,
    /// Replies received.
    heard: u64,
    greeting: Option<Reply>,
    /// The code with which the next hop refused our login.
    login_refusal: Option<ReplyCode>,
    /// `None`: it is not recorded.
    dialogue: Option<Vec<DialogueLine>>,
}

impl Client {
    /// Creates a client that waits for the greeting, or first for TLS.
    #[must_use]
    pub fn new(config: ClientConfig) -> Self {
        let (state, actions) = match config.tls {
            TlsUse::OnConnect => (State::Handshake, VecDeque::from([Action::StartTls])),
            TlsUse::Off | TlsUse::Opportunistic | TlsUse::Required => (State::Greeting, VecDeque::new()),
        };
        Self {
            config,
            state,
            parser: ReplyParser::default(),
            actions,
            extensions: Extensions::default(),
            secure: false,
            reset: false,
            next: None,
            sending: false,
            heard: 0,
            greeting: None,
            login_refusal: None,
            dialogue: None,
        }
    }

    /// Creates a client for a session that another client has opened, up to its first transaction.
    #[must_use]
    pub fn ready(extensions: Extensions, secure: bool) -> Self {
        let config = ClientConfig { helo: String::new(), tls: TlsUse::Off, auth: None };
        Self { state: State::Ready, extensions, secure, ..Self::new(config) }
    }

    /// What the client waits for.
    #[must_use]
    pub fn phase(&self) -> Phase {
        match &self.state {
            State::Greeting => Phase::Greeting,
            State::Ehlo | State::Helo => Phase::Ehlo,
            State::StartTls => Phase::StartTls,
            State::Handshake => Phase::Handshake,
            State::Auth(_) | State::TokenAuth(_) => Phase::Auth,
            State::Ready => Phase::Ready,
            State::Transaction(progress) => match progress.awaiting() {
                Some(Expect::Rcpt(_)) => Phase::Rcpt,
                Some(Expect::Data) => Phase::Data,
                Some(Expect::Chunk | Expect::EndOfData) => Phase::EndOfData,
                Some(Expect::Rset | Expect::Mail) | None => Phase::Mail,
            },
            State::Body(..) => Phase::Body,
            State::EndOfData(_) => Phase::EndOfData,
            State::Quit => Phase::Quit,
            State::Closed => Phase::Closed,
        }
    }

    /// The number of replies received, to see whether the next hop has answered.
    #[must_use]
    pub fn heard(&self) -> u64 {
        self.heard
    }

    #[must_use]
    pub fn is_secure(&self) -> bool {
        self.secure
    }

    /// The code with which the next hop refused our login, if it did.
    #[must_use]
    pub fn login_refusal(&self) -> Option<ReplyCode> {
        self.login_refusal
    }

    /// The extensions that the next hop offers.
    #[must_use]
    pub fn extensions(&self) -> &Extensions {
        &self.extensions
    }

    /// The next action of the driver.
    pub fn poll_action(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    /// Handles input from the next hop.
    pub fn handle_bytes(&mut self, bytes: &[u8]) {
        if matches!(self.state, State::Greeting) && !self.secure && self.parser.is_empty() && is_tls_record(bytes) {
            let text = "the next hop sent TLS instead of a greeting: its port needs --tls-on-connect yes".to_owned();
            return self.give_up(&ours(4, 7, 5, text));
        }
        self.parser.feed(bytes);
        loop {
            if matches!(self.state, State::Closed | State::Handshake) {
                return;
            }
            match self.parser.next() {
                Ok(Some(reply)) => self.handle_reply(reply),
                Ok(None) => return,
                Err(error) => {
                    let text = Cause::NotSmtp { phase: self.phase(), error: &error.to_string() }.to_string();
                    return self.give_up(&ours(4, 5, 0, text));
                }
            }
        }
    }

    /// Sends a part of the message, after [`Action::NeedBody`].
    pub fn handle_body(&mut self, bytes: impl Into<Vec<u8>>) {
        if let State::Body(progress, encoder) = &mut self.state {
            let (out, chunks) = encoder.add(bytes.into());
            progress.note_chunks(chunks);
            if !out.is_empty() {
                self.actions.push_back(Action::Send(out));
            }
        }
    }

    /// Whether the reply to a chunk must arrive before more of the message is sent (RFC 3030 §2).
    #[must_use]
    pub fn awaits_chunk_reply(&self) -> bool {
        !self.extensions.pipelining
            && matches!(&self.state, State::Body(progress, _) if progress.awaiting() == Some(Expect::Chunk))
    }

    /// Ends the message.
    pub fn handle_body_end(&mut self) {
        match std::mem::replace(&mut self.state, State::Closed) {
            State::Body(mut progress, encoder) => {
                self.note_sent(if matches!(encoder, Encoder::Dots(_)) { b"." } else { b"BDAT *** LAST" });
                self.actions.push_back(Action::Send(encoder.finish()));
                progress.note_end();
                self.state = State::EndOfData(progress);
            }
            other => self.state = other,
        }
    }

    /// Tells the client whether the end of the message is still being written. A reply that arrives before it is not
    /// the reply to the message.
    pub fn set_sending(&mut self, sending: bool) {
        self.sending = sending;
    }

    /// The message cannot be read completely: closes the connection, so that the next hop never receives an end of mail
    /// data.
    pub fn handle_body_failed(&mut self, why: &str) {
        self.give_up(&ours(4, 3, 0, format!("message could not be read: {why}")));
    }

    /// The connection was lost.
    pub fn handle_disconnected(&mut self, why: &str) {
        let text = Cause::Lost { phase: self.phase(), why, may_have_it: self.may_have_message() }.to_string();
        self.give_up(&ours(4, 4, 2, text));
    }

    /// The driver's deadline has passed.
    pub fn handle_timeout(&mut self) {
        let text = Cause::TimedOut { phase: self.phase(), may_have_it: self.may_have_message() }.to_string();
        self.give_up(&ours(4, 4, 2, text));
    }

    /// Sends `QUIT`, if no transaction is open.
    pub fn quit(&mut self) {
        if matches!(self.state, State::Ready) {
            self.state = State::Quit;
            self.send(b"QUIT\r\n".to_vec());
        }
    }

    /// Whether the end of mail data was sent, and has no reply yet.
    fn may_have_message(&self) -> bool {
        match &self.state {
            State::EndOfData(progress) | State::Transaction(progress) => progress.is_doubtful(true) && !self.sending,
            _ => false,
        }
    }

    fn handle_reply(&mut self, reply: Reply) {
        self.heard += 1;
        self.note_received(&reply);
        // RFC 5321 §3.8: 421 may come at any time, and the server then closes the connection.
        if reply.code.0 == 421 && !matches!(self.state, State::Quit) {
            return self.give_up(&reply);
        }
        match std::mem::replace(&mut self.state, State::Closed) {
            State::Greeting => self.handle_greeting(reply),
            State::Ehlo => self.handle_ehlo(&reply),
            State::Helo => match reply.code.is_positive() {
                true => self.go_on_after_ehlo(),
                false => self.refuse(&reply),
            },
            State::StartTls => self.handle_start_tls(&reply),
            State::Auth(mut login) => {
                let step = login.handle_reply(&reply);
                // A server may offer SCRAM but have no SCRAM keys for this user: try another mechanism.
                if matches!(step, AuthStep::Failed(_)) && reply.code.is_permanent() && login.is_scram() {
                    let others = self.extensions.auth.iter().filter(|name| *name != SCRAM_SHA_256).cloned();
                    let others: Vec<String> = others.collect();
                    if let Some(ClientLogin::Password(auth)) = self.config.auth.clone()
                        && let Some(mechanism) = Mechanism::choose(&others, self.secure)
                    {
                        return self.log_in_by(&auth, mechanism);
                    }
                }
                self.note_refusal(matches!(step, AuthStep::Failed(_)), &reply);
                self.take_auth_step(login, step);
            }
            State::TokenAuth(mut login) => {
                let step = login.handle_reply(&reply);
                self.note_refusal(matches!(step, TokenStep::Failed(_)), &reply);
                self.take_token_step(login, step);
            }
            State::Transaction(progress) => self.handle_transaction(progress, &reply),
            State::EndOfData(progress) if self.sending => {
                if let Some(progress) = self.handle_early(progress, reply) {
                    self.state = State::EndOfData(progress);
                }
            }
            State::EndOfData(mut progress) => {
                let step = progress.handle_reply(&reply);
                match step {
                    Step::Wait => self.state = State::EndOfData(progress),
                    step => self.take_step(progress, step, &reply),
                }
            }
            State::Body(progress, encoder) => {
                if let Some(progress) = self.handle_early(progress, reply) {
                    self.state = State::Body(progress, encoder);
                }
            }
            state @ (State::Ready | State::Handshake) => {
                self.state = state;
                self.give_up(&unasked(&reply));
            }
            State::Quit | State::Closed => self.actions.push_back(Action::Close(None)),
        }
    }

    /// Handles a reply while the message is still being sent: either to an earlier chunk, which changes nothing, or
    /// from a next hop that stopped reading.
    fn handle_early(&mut self, mut progress: Box<Progress>, reply: Reply) -> Option<Box<Progress>> {
        if reply.code.is_positive() && progress.awaiting() == Some(Expect::Chunk) {
            progress.handle_reply(&reply);
            return Some(progress);
        }
        let reply = if reply.code.is_transient() || reply.code.is_permanent() { reply } else { unasked(&reply) };
        progress.settle_rest(&reply);
        self.finish(*progress, &reply);
        self.close(reply);
        None
    }

    fn handle_transaction(&mut self, mut progress: Box<Progress>, reply: &Reply) {
        // The reply to RSET belongs to the previous message.
        let resets = progress.awaiting() == Some(Expect::Rset);
        if resets && !reply.code.is_positive() {
            // The previous transaction is still open, so MAIL would be refused as nested.
            self.finish(*progress, reply);
            return self.close(reply.clone());
        }
        progress.answered |= !resets;
        let step = progress.handle_reply(reply);
        self.take_step(progress, step, reply);
    }

    fn take_step(&mut self, progress: Box<Progress>, step: Step, reply: &Reply) {
        match step {
            Step::Wait => self.state = State::Transaction(progress),
            Step::Send(out) => {
                self.send(out);
                self.state = State::Transaction(progress);
            }
            Step::Body => {
                self.actions.push_back(Action::NeedBody);
                let encoder = progress.encoder();
                self.state = State::Body(progress, encoder);
            }
            Step::Lost => {
                let reply = unasked(reply);
                self.finish(*progress, &reply);
                self.close(reply);
            }
            Step::Finished { reset } => {
                self.reset = reset;
                self.state = self.next.take().map_or(State::Ready, State::Transaction);
                self.finish(*progress, reply);
            }
        }
    }

    fn finish(&mut self, progress: Progress, otherwise: &Reply) {
        let unanswered = !progress.answered;
        let outcomes = progress.into_outcomes(otherwise);
        self.actions.push_back(Action::Finished { outcomes, unanswered });
    }

    /// Ends the session with a next hop that refused it before the first message.
    fn refuse(&mut self, reply: &Reply) {
        self.state = State::Closed;
        self.send(b"QUIT\r\n".to_vec());
        self.actions.push_back(Action::Close(Some(reply.clone())));
    }

    /// Ends the connection; recipients without an outcome are deferred with `reply`.
    fn give_up(&mut self, reply: &Reply) {
        match std::mem::replace(&mut self.state, State::Closed) {
            State::Closed => return,
            State::Transaction(progress) | State::Body(progress, _) | State::EndOfData(progress) => {
                self.finish(*progress, reply);
            }
            _ => {}
        }
        self.close(reply.clone());
    }

    /// Closes the connection. A pipelined transaction ends too, unanswered.
    fn close(&mut self, why: Reply) {
        if let Some(next) = self.next.take() {
            self.finish(*next, &why);
        }
        self.actions.push_back(Action::Close(Some(why)));
    }
}

/// Whether input begins with a TLS record: an alert or a handshake message (RFC 8446 §5.1). A server that expects TLS
/// may send one when it has waited too long.
fn is_tls_record(bytes: &[u8]) -> bool {
    matches!(bytes, [0x15 | 0x16, 0x03, ..])
}

/// The error for an unexpected reply.
fn unasked(reply: &Reply) -> Reply {
    ours(4, 5, 0, format!("next hop sent an unexpected {} reply", reply.code.0))
}

/// A reply created by us where the next hop sent none.
fn ours(class: u8, subject: u16, detail: u16, text: String) -> Reply {
    Reply::new(451, Some(EnhancedCode::new(class, subject, detail)), text)
}
