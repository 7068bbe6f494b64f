//! An open connection to a next hop. Moves bytes between the socket and `smtp::client`, which has the protocol, and
//! applies the deadlines.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use posthouse_smtp::mail::{EnhancedCode, Reply, TlsDemand};
use posthouse_smtp::smtp::client::{Action, Client, Extensions, Outcome, Phase, Transaction};
use tokio::io::{AsyncRead as _, AsyncReadExt, AsyncWrite as _, AsyncWriteExt, ReadBuf};
use tokio::time::{Instant, Sleep, sleep_until, timeout};

use super::counts::ConnectionTicket;
use super::hangs::{Verdict, Wait, Watch};
use super::open::describe;
use super::send_log::{LoggedSession, SendEvent};
use super::stream::Stream;
use crate::Deadlines;
use crate::resolve::NextHop;

/// The size of the read buffer, which an idle connection keeps.
const READ_BYTES: usize = 4 * 1024;
/// After a failed write, how long to wait for a reply that the next hop sent before it closed the connection.
const FINAL_REPLY_TIMEOUT: Duration = Duration::from_secs(1);
/// The kernel takes further mail data when a third of its buffer is free. So the rest of a message needs about so many
/// times the longest of these pauses.
const BUFFERED_PAUSES: u32 = 4;

/// Provides the bytes of a message.
pub trait BodySource: Send {
    /// The next piece; `None` after the last. An error ends the connection without an end of mail data.
    fn next_piece(&mut self) -> impl Future<Output = Result<Option<Vec<u8>>, String>> + Send;
}

struct NoBody;

impl BodySource for NoBody {
    async fn next_piece(&mut self) -> Result<Option<Vec<u8>>, String> {
        Err("a test has no message".to_owned())
    }
}

/// Provides the message after the current one, so that it can be announced behind it (RFC 2920).
pub trait NextTransaction: Send {
    /// The next message for a connection that has carried `messages`, if there is one that needs no more than the next
    /// hop `offers`. The caller must send it next: with [`Connection::send_next`], or on another connection if this one
    /// breaks.
    fn next(&mut self, offers: &Extensions, messages: u32) -> Option<Transaction>;

    /// The current message hangs. The next message is not sent on this connection, and must not wait for it.
    fn take_back(&mut self);
}

/// No message follows.
impl NextTransaction for () {
    fn next(&mut self, _: &Extensions, _: u32) -> Option<Transaction> {
        None
    }

    fn take_back(&mut self) {}
}

/// The result of sending a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sent {
    /// One outcome per recipient, in order.
    pub outcomes: Vec<Outcome>,
    /// The connection was closed before the next hop replied to anything about this message.
    pub unanswered: bool,
}

/// A connection on which messages can be sent.
pub struct Connection {
    pub(crate) stream: Stream,
    pub(crate) client: Client,
    pub(crate) deadlines: Deadlines,
    next_hop: String,
    hop: NextHop,
    messages: u32,
    closed: bool,
    /// Recipients of the transaction that was announced behind the last message.
    announced: Option<usize>,
    buffer: Box<[u8]>,
    /// The next look at a reply that has not come.
    timer: Pin<Box<Sleep>>,
    /// The reply that is awaited, by phase and number, and its deadline. It is one deadline, in however many pieces the
    /// reply comes.
    awaited: Option<((Phase, u64), Instant)>,
    /// When the connection or its message began, or the next hop last took a recipient or mail data.
    progress_at: Instant,
    /// The longest time for which the next hop took no mail data of this message, and then went on.
    longest_pause: Duration,
    /// How long it took to open. That counts for the first message.
    pub(super) opening: Duration,
    is_patient: bool,
    pub(super) watch: Arc<Watch>,
    /// The node that has the socket, unless that is this node.
    pub(super) through: Option<String>,
    /// Counts this connection while it is open.
    ticket: Option<ConnectionTicket>,
    /// When the access token of its login ends. Providers ask that sessions end before.
    login_ends: Option<Instant>,
    /// The demand of the messages for which it was made.
    tls_demand: Option<TlsDemand>,
    pub(crate) tls_findings: TlsFindings,
    pub(super) log: Option<Arc<LoggedSession>>,
}

/// For administrators who test a route: what TLS had to prove, and what it did.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsFindings {
    /// What was needed, and who demands it.
    pub rule: String,
    /// What the server's certificate is like, or why there is no TLS; empty if there is nothing to say.
    pub shown: String,
}

impl std::fmt::Debug for Connection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Connection").field("next_hop", &self.next_hop).field("messages", &self.messages).finish()
    }
}

/// What `smtp::client` needs from its caller.
pub(crate) enum Event {
    Ready,
    StartTls,
    /// Derive the SCRAM key with this salt and number of iterations.
    Derive(Vec<u8>, u32),
    NeedBody,
    /// It still waits, and is to be driven again.
    Hangs,
    Finished(Sent),
    Closed(Option<Reply>),
}

impl Connection {
    pub(crate) fn new(stream: Stream, client: Client, hop: &NextHop, deadlines: Deadlines, watch: Arc<Watch>) -> Self {
        Self {
            stream,
            client,
            deadlines,
            next_hop: hop.label(),
            hop: hop.clone(),
            messages: 0,
            closed: false,
            announced: None,
            buffer: vec![0; READ_BYTES].into_boxed_slice(),
            timer: Box::pin(sleep_until(Instant::now() + watch.interval())),
            awaited: None,
            progress_at: Instant::now(),
            longest_pause: Duration::ZERO,
            opening: Duration::ZERO,
            is_patient: false,
            watch,
            through: None,
            ticket: None,
            login_ends: None,
            tls_demand: None,
            tls_findings: TlsFindings::default(),
            log: None,
        }
    }

    /// Adds a remark to the send log, if the route has one.
    pub fn note(&mut self, text: impl FnOnce() -> String) {
        self.log_dialogue();
        if let Some(log) = &self.log {
            log.log(SendEvent::Note(text()));
        }
    }

    fn log_dialogue(&mut self) {
        if let Some(log) = &self.log {
            self.client.take_dialogue().into_iter().for_each(|line| log.log(SendEvent::Line(line)));
        }
    }

    pub(crate) fn note_tls(&mut self, demand: Option<TlsDemand>, findings: TlsFindings) {
        (self.tls_demand, self.tls_findings) = (demand, findings);
    }

    /// The demand of the messages for which it was made.
    #[must_use]
    pub fn tls_demand(&self) -> Option<TlsDemand> {
        self.tls_demand
    }

    /// Only on connections of [`Outbound::connect_again`](crate::Outbound).
    #[must_use]
    pub fn tls_findings(&self) -> &TlsFindings {
        &self.tls_findings
    }

    /// Sends no more messages after `end`.
    pub(super) fn end_login_at(&mut self, end: Instant) {
        self.login_ends = Some(end);
    }

    /// Keeps `ticket` until the connection is dropped.
    pub(crate) fn keep(&mut self, ticket: ConnectionTicket) {
        self.ticket = Some(ticket);
    }

    /// The next hop's name in tracking and reports.
    #[must_use]
    pub fn next_hop(&self) -> &str {
        &self.next_hop
    }

    #[must_use]
    pub fn addr(&self) -> SocketAddr {
        self.hop.addr
    }

    #[must_use]
    pub fn hop(&self) -> &NextHop {
        &self.hop
    }

    /// Whether it uses TLS.
    #[must_use]
    pub fn is_secure(&self) -> bool {
        self.client.is_secure()
    }

    /// The extensions that the next hop offers.
    #[must_use]
    pub fn offers(&self) -> &Extensions {
        self.client.extensions()
    }

    /// How many messages it has carried.
    #[must_use]
    pub fn messages(&self) -> u32 {
        self.messages
    }

    /// Whether another message can be sent.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.is_idle() && self.login_ends.is_none_or(|end| Instant::now() < end)
    }

    fn is_idle(&self) -> bool {
        !self.closed && self.client.phase() == Phase::Ready
    }

    /// Whether the next message gets the full timeouts, although another smart host could take it.
    pub fn set_patient(&mut self, is_patient: bool) {
        self.is_patient = is_patient;
    }

    /// Whether it has left its last message because of [`Hangs::call_off`](crate::Hangs::call_off).
    #[must_use]
    pub fn was_called_off(&self) -> bool {
        self.closed && self.watch.has_given_up() && self.watch.is_called_off()
    }

    /// Whether the next message was announced already: [`Connection::send_next`] sends it.
    #[must_use]
    pub fn has_announced(&self) -> bool {
        self.announced.is_some()
    }

    /// Sends one message. When its last bytes are ready `following` may provide the next one, which is announced behind
    /// them if the next hop offers PIPELINING.
    ///
    /// # Cancel safety
    /// Not cancel safe: the connection must be dropped afterwards, and the next hop may have taken the message.
    pub async fn send(
        &mut self,
        transaction: Transaction,
        body: &mut impl BodySource,
        following: &mut (impl NextTransaction + ?Sized),
    ) -> Sent {
        let recipients = transaction.recipients.len();
        self.client.begin(transaction);
        let sent = self.finish_transaction(recipients, body, following).await;
        self.note_end(sent)
    }

    /// Asks whether the next hop would take a message from `sender` for `recipient`, and sends none.
    ///
    /// # Cancel safety
    /// Not cancel safe: the connection must be dropped afterwards.
    pub async fn test_recipient(&mut self, sender: String, recipient: String) -> Option<Outcome> {
        self.client.begin_test(Transaction {
            reverse_path: sender,
            recipients: vec![recipient],
            size: 0,
            eight_bit: false,
            binary: false,
            utf8_header: false,
            require_tls: false,
            dsn_mail: String::new(),
            dsn_recipients: Vec::new(),
        });
        self.finish_transaction(1, &mut NoBody, &mut ()).await.outcomes.pop()
    }

    /// Sends the message that was announced; only if [`Connection::has_announced`].
    ///
    /// # Cancel safety
    /// As [`Connection::send`].
    pub async fn send_next(
        &mut self,
        body: &mut impl BodySource,
        following: &mut (impl NextTransaction + ?Sized),
    ) -> Sent {
        let recipients = self.announced.take().unwrap_or_default();
        let sent = self.finish_transaction(recipients, body, following).await;
        self.note_end(sent)
    }

    async fn finish_transaction(
        &mut self,
        recipients: usize,
        body: &mut impl BodySource,
        following: &mut (impl NextTransaction + ?Sized),
    ) -> Sent {
        self.progress_at = Instant::now() - std::mem::take(&mut self.opening);
        self.messages += 1;
        self.longest_pause = Duration::ZERO;
        self.awaited = None;
        loop {
            match self.drive().await {
                Event::Finished(sent) => {
                    // The next hop may have sent a 421 together with the last reply.
                    self.note_close();
                    if let Some(own) = sent.outcomes.first().map(Outcome::reply).filter(|reply| !reply.is_received) {
                        self.note(|| own.reason());
                    }
                    return sent;
                }
                Event::Hangs => {
                    // An announced transaction stays open, so the connection takes no further message.
                    self.announced = None;
                    following.take_back();
                }
                Event::NeedBody => self.send_body(body, following).await,
                Event::Ready | Event::StartTls | Event::Derive(..) => {}
                Event::Closed(reply) => {
                    let closed = || Reply::new(451, Some(EnhancedCode::new(4, 4, 2)), "connection closed");
                    let outcome = Outcome::deferred(&reply.unwrap_or_else(closed));
                    return Sent { outcomes: vec![outcome; recipients], unanswered: true };
                }
            }
        }
    }

    /// Only for messages: a next hop that passes a test may still take no mail.
    fn note_end(&self, sent: Sent) -> Sent {
        let is_delivered = sent.outcomes.iter().any(|outcome| matches!(outcome, Outcome::Delivered { .. }));
        // A next hop may close a connection that has been idle.
        let was_stale = sent.unanswered && self.messages > 1;
        let is_broken = !was_stale && sent.outcomes.iter().any(Outcome::is_broken);
        self.watch.ended(is_delivered, is_broken, self.progress_at, Instant::now());
        sent
    }

    pub(super) fn wait_in(&self, phase: Phase) -> Wait {
        Wait { phase: Some(phase), since: self.progress_at, is_patient: self.is_patient }
    }

    /// Waits until the next hop closes the idle connection. Anything that it sends ends the connection too.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn wait_for_close(&mut self) {
        let read = self.stream.read(&mut self.buffer).await;
        handle_read(&mut self.client, &self.buffer, read);
        self.note_close();
    }

    /// Sends `QUIT` and closes the connection.
    pub async fn quit(mut self) {
        let deadline = self.deadlines.quit;
        let quit = async {
            if self.is_idle() {
                self.client.quit();
                while matches!(self.drive().await, Event::Hangs) {}
            }
            if !self.closed {
                let _ = self.stream.shutdown().await;
            }
        };
        let _ = timeout(deadline, quit).await;
    }

    /// Sends and reads for the client until it needs something from the caller.
    pub(crate) async fn drive(&mut self) -> Event {
        loop {
            self.log_dialogue();
            while let Some(action) = self.client.poll_action() {
                match action {
                    Action::Send(bytes) => self.write(&bytes).await,
                    Action::StartTls => return Event::StartTls,
                    Action::Derive { salt, iterations } => return Event::Derive(salt, iterations),
                    Action::Ready => return Event::Ready,
                    Action::NeedBody => return Event::NeedBody,
                    Action::Finished { outcomes, unanswered } => return Event::Finished(Sent { outcomes, unanswered }),
                    Action::Close(reply) => {
                        self.closed = true;
                        return Event::Closed(reply);
                    }
                }
            }
            if self.closed || self.client.phase() == Phase::Closed {
                self.closed = true;
                return Event::Closed(None);
            }
            let until = self.deadline_of_reply();
            if self.read(until).await == Verdict::Hangs {
                return Event::Hangs;
            }
        }
    }

    fn deadline_of_reply(&mut self) -> Instant {
        let reply = (self.client.phase(), self.client.heard());
        let before = match self.awaited {
            Some((same, until)) if same == reply => return until,
            Some(((phase, _), _)) => Some(phase),
            None => None,
        };
        let now = Instant::now();
        // A long list of recipients takes its time.
        if before == Some(Phase::Rcpt) && reply.0 == Phase::Rcpt {
            self.progress_at = now;
        }
        let until = now + self.deadlines.of(reply.0);
        self.awaited = Some((reply, until));
        until
    }

    /// Reads once, or returns when the watch has looked at the wait.
    async fn read(&mut self, until: Instant) -> Verdict {
        let Self { stream, buffer, timer, .. } = self;
        // Replies come within milliseconds and deadlines are minutes away. One timer that is moved when it fires saves
        // half of the cost of reading a reply.
        if timer.deadline() > until {
            timer.as_mut().reset(until);
        }
        let read = poll_fn(|context| {
            let mut read = ReadBuf::new(buffer);
            if let Poll::Ready(result) = Pin::new(&mut *stream).poll_read(context, &mut read) {
                return Poll::Ready(Some(result.map(|()| read.filled().len())));
            }
            timer.as_mut().poll(context).map(|()| None)
        })
        .await;
        if let Some(read) = read {
            handle_read(&mut self.client, &self.buffer, read);
            return Verdict::GoesOn;
        }

        let now = Instant::now();
        self.timer.as_mut().reset(now + self.watch.interval());
        let verdict = match self.client.phase() {
            _ if now >= until => Verdict::GivesUp,
            Phase::Quit => Verdict::GoesOn,
            phase => self.watch.judge(self.wait_in(phase), now),
        };
        if verdict == Verdict::GivesUp {
            self.client.handle_timeout();
        }
        verdict
    }

    async fn write(&mut self, bytes: &[u8]) {
        self.write_while_reading(bytes, 0, self.deadlines.of(self.client.phase())).await;
    }

    /// Writes `bytes`, and reads while the next hop does not take them: it may reply to an earlier command, or refuse
    /// the message before its end. The first `body_end` bytes belong to a message.
    async fn write_while_reading(&mut self, bytes: &[u8], body_end: usize, deadline: Duration) {
        let mut moved_at = Instant::now();
        if body_end > 0 {
            // The time for reading and converting is not the next hop's.
            self.progress_at = self.progress_at.max(moved_at);
        }
        let mut written = 0;
        while written < bytes.len() {
            let is_in_body = written < body_end;
            self.client.set_sending(is_in_body);
            let wait = self.wait_in(if is_in_body { Phase::Body } else { self.client.phase() });
            let step = write_or_read(&mut self.stream, &bytes[written..], &mut self.buffer);
            match self.watch.during(wait, deadline.saturating_sub(moved_at.elapsed()), step).await {
                Some(Moved::Wrote(Ok(0))) => return self.read_final_reply(&io::ErrorKind::WriteZero.into()).await,
                Some(Moved::Wrote(Ok(count))) => written += count,
                Some(Moved::Wrote(Err(error))) => return self.read_final_reply(&error).await,
                Some(Moved::Read(read)) => {
                    handle_read(&mut self.client, &self.buffer, read);
                    if self.client.phase() == Phase::Closed {
                        // The rest must not be sent.
                        return;
                    }
                    continue;
                }
                None => return self.client.handle_timeout(),
            }
            if is_in_body {
                moved_at = self.note_data_taken(moved_at);
            }
        }
        self.client.set_sending(false);
        let wait = self.wait_in(self.client.phase());
        match self.watch.during(wait, deadline, self.stream.flush()).await {
            Some(Ok(())) => {}
            Some(Err(error)) => self.read_final_reply(&error).await,
            None => self.client.handle_timeout(),
        }
    }

    /// The kernel has taken mail data for the first time since `before`. Returns the time.
    fn note_data_taken(&mut self, before: Instant) -> Instant {
        let now = Instant::now();
        let pause = now.saturating_duration_since(before);
        self.longest_pause = self.longest_pause.max(pause);
        self.progress_at = now + BUFFERED_PAUSES * self.longest_pause;
        // Data that the kernel takes at once do not show that the next hop works.
        if pause >= self.watch.interval() / 10 {
            self.watch.moves(self.progress_at);
        }
        now
    }

    /// After a failed write: reads the reply that may explain why the next hop closed the connection.
    async fn read_final_reply(&mut self, error: &io::Error) {
        if let Ok(Ok(count @ 1..)) = timeout(FINAL_REPLY_TIMEOUT, self.stream.read(&mut self.buffer)).await {
            self.client.handle_bytes(&self.buffer[..count]);
        }
        self.client.handle_disconnected(&describe(error));
    }

    /// Sends a message's data. The end of mail data and an announced transaction go out together with the last piece.
    async fn send_body(&mut self, body: &mut impl BodySource, following: &mut (impl NextTransaction + ?Sized)) {
        let mut piece = body.next_piece().await;
        while self.client.phase() == Phase::Body {
            match piece {
                Ok(Some(bytes)) => {
                    self.client.handle_body(bytes);
                    if self.client.awaits_chunk_reply() && !Box::pin(self.send_chunk_alone()).await {
                        return;
                    }
                    piece = body.next_piece().await;
                }
                Ok(None) => {}
                Err(why) => return self.client.handle_body_failed(&why),
            }
            let is_last = matches!(piece, Ok(None));
            if is_last {
                self.client.handle_body_end();
            }
            let mut out = self.take_output();
            let body_end = out.len();
            if is_last && let Some(next) = following.next(self.client.extensions(), self.messages) {
                let recipients = next.recipients.len();
                self.announced = self.client.begin_next(next).then_some(recipients);
                out.append(&mut self.take_output());
            }
            self.write_while_reading(&out, body_end, self.deadlines.data_block).await;
            if is_last {
                return;
            }
        }
    }

    /// Sends a chunk and waits for its reply. Returns whether the message goes on.
    async fn send_chunk_alone(&mut self) -> bool {
        let out = self.take_output();
        self.write_while_reading(&out, out.len(), self.deadlines.data_block).await;
        let until = Instant::now() + self.deadlines.data_block;
        while self.client.awaits_chunk_reply() {
            self.read(until).await;
        }
        self.client.phase() == Phase::Body
    }

    /// Takes the bytes that the client wants to send. While a message is being sent it has no other actions.
    fn take_output(&mut self) -> Vec<u8> {
        let mut out = Vec::new();
        while let Some(Action::Send(mut bytes)) = self.client.poll_action() {
            if out.is_empty() {
                out = bytes;
            } else {
                out.append(&mut bytes);
            }
        }
        out
    }

    fn note_close(&mut self) {
        self.log_dialogue();
        if self.client.phase() == Phase::Closed {
            self.closed = true;
        }
    }
}

enum Moved {
    Wrote(io::Result<usize>),
    Read(io::Result<usize>),
}

/// Writes if possible, otherwise reads.
async fn write_or_read(stream: &mut Stream, bytes: &[u8], buffer: &mut [u8]) -> Moved {
    poll_fn(|context| {
        if let Poll::Ready(wrote) = Pin::new(&mut *stream).poll_write(context, bytes) {
            return Poll::Ready(Moved::Wrote(wrote));
        }
        let mut read = ReadBuf::new(buffer);
        let result = Pin::new(&mut *stream).poll_read(context, &mut read);
        result.map(|result| Moved::Read(result.map(|()| read.filled().len())))
    })
    .await
}

/// Gives the client what was read from the socket into `buffer`.
fn handle_read(client: &mut Client, buffer: &[u8], read: io::Result<usize>) {
    match read {
        Ok(0) => client.handle_disconnected("closed by the next hop"),
        Ok(count) => client.handle_bytes(&buffer[..count]),
        Err(error) if error.kind() == io::ErrorKind::TimedOut => client.handle_timeout(),
        Err(error) => client.handle_disconnected(&describe(&error)),
    }
}
