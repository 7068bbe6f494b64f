//! Drives a `smtp::Session` on a socket: passes bytes in and carries out the actions that come out. Every wait has a
//! deadline. The `250` after mail data is sent only after the spool has committed the message.

mod account;
mod answers;
mod causes;
mod decisions;
mod deep_probe;
mod login;
mod message;
mod recipients;
mod records;
mod shared_address;
mod stops;
mod submissions;
mod tls;

use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use posthouse_policy::connector::ShadowPolicy;
use posthouse_policy::credential::{Binding, Proof, SecretId};
use posthouse_policy::limits::QuotaAccount;
use posthouse_runtime::clock::now_ms;
use posthouse_runtime::shutdown::Scope;
use posthouse_runtime::system::TcpStream;
use posthouse_runtime::turns::{Pass, STEP, copy_cost};
use posthouse_runtime::wake::when_woken;
use posthouse_smtp::mail::{Envelope, ReversePath, reply};
use posthouse_smtp::smtp::Mechanism;
use posthouse_smtp::smtp::session::{Action, CloseReason, OUTPUT_MAX, Probe, Session, SessionConfig, TlsMode, Verdict};
use posthouse_storage::spool::Append;
use rustls::ServerConfig;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::Instant;

use super::Shared;
use super::header::{self, PeerInfo};
use super::opening::{Opened, connector_tls, facts, server_tls, session_config, transcript};
use super::policy::SessionAuth;
use super::prefixed::Prefixed;
use super::unfinished::Stop;
use crate::counts::OpenCount;
use crate::directory::AccountLogin;
use crate::records::protocol_log::Transcript;
use crate::records::sessions::SessionEntry;
use crate::tls::Wanted;
use login::{Scram, Shown};
use records::RefusalContext;
use shared_address::LastSeen;
pub(super) use tls::OLD_HANDSHAKE_TIMEOUT;

/// Bytes of one read. With one line and one header they bound the memory of a session.
const READ_BYTES: usize = 16 * 1024;
/// The same for the rest of a message that has filled such a read.
const LARGE_READ_BYTES: usize = 96 * 1024;
/// Reads before the loop checks timeouts and shutdown, for a client that never pauses.
const READS_IN_A_ROW: u32 = 16;
/// Bytes of the reply buffer that an idle session keeps.
const REPLIES_KEPT: usize = 512;
/// How long a client may take to read our replies.
const WRITE_TIMEOUT: Duration = Duration::from_secs(300);
/// The same after an administrator has ended the session. A pending `250` is still sent.
const KILLED_WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// Many clients check the names of a certificate only when the handshake is complete.
const LEFT_AFTER_HANDSHAKE: &str = "the client left after the handshake: the certificate may lack the name that the client \
                                    uses, or the client only monitors it";
/// How often a session that sends messages records the use of its range and credential.
pub(super) const SEEN_INTERVAL_MS: i64 = 60_000;

/// Runs a device's session to its end.
pub(super) async fn session(shared: &Arc<Shared>, tcp: TcpStream, rest: Vec<u8>, opened: Opened, ended: Scope) {
    let connector = &opened.connector;
    tracing::debug!(
        session.id = %opened.session_id,
        source.addr = %opened.source,
        front = opened.front.as_deref().unwrap_or_default(),
        connector = %connector.name,
        range = %opened.range,
        expired = opened.expired,
        "session opened"
    );
    let tls = server_tls(shared, connector_tls(connector));
    let config = session_config(shared, &opened, tls.is_some());
    let implicit_tls = opened.implicit_tls;
    let transcript = transcript(shared, &opened);
    let entry = shared.options.open.add(opened.session_id.clone(), facts(&opened), now_ms());
    let mut driver = Driver {
        shared,
        transcript,
        entry: Some(entry),
        source: opened.source,
        front: opened.front.clone(),
        session_id: opened.session_id.clone(),
        by_fqdn: config.fqdn.clone(),
        certificate: tls,
        user: None,
        secret: None,
        account: None,
        certificate_user: None,
        shown: None,
        ignored_certificate: None,
        binding: Binding::default(),
        scram: None,
        tls: None,
        needs_old_tls: false,
        message: None,
        reverse_path: ReversePath::Null,
        declared_size: None,
        quota: None,
        aliased: recipients::Aliased::default(),
        heard: None,
        keeps_routing: false,
        refusals: 0,
        work: 0,
        context: RefusalContext::default(),
        // Fronts and balancers have sent their header already. One from a device would be forged.
        watch_for_header: opened.front.is_none().then_some(opened.peer),
        opened: Some(opened),
        is_check: false,
        counted: None,
        ended,
    };
    driver.run(config, tcp, rest, implicit_tls).await;
}

/// Serves a health check: a session that cannot send mail.
pub(super) async fn probe(shared: &Arc<Shared>, tcp: TcpStream, by: PeerInfo, implicit_tls: bool, ended: Scope) {
    let tls = server_tls(shared, Wanted::default());
    let mut config = SessionConfig::new(shared.options.fqdn.clone(), by.source.ip());
    config.probe = Probe::Shallow;
    if by.deep {
        config.probe = Probe::Deep;
        config.auth_tls = vec![Mechanism::Plain];
    }
    config.tls = match (implicit_tls, tls.is_some()) {
        (true, _) => TlsMode::Implicit,
        (false, true) => TlsMode::Available,
        (false, false) => TlsMode::Off,
    };
    let mut driver = Driver {
        shared,
        transcript: None,
        entry: None,
        source: by.source.ip(),
        front: by.front,
        session_id: by.session_id,
        by_fqdn: config.fqdn.clone(),
        certificate: tls,
        opened: None,
        counted: None,
        user: None,
        secret: None,
        account: None,
        certificate_user: None,
        shown: None,
        ignored_certificate: None,
        binding: Binding::default(),
        scram: None,
        tls: None,
        needs_old_tls: false,
        message: None,
        reverse_path: ReversePath::Null,
        declared_size: None,
        quota: None,
        aliased: recipients::Aliased::default(),
        heard: None,
        keeps_routing: false,
        refusals: 0,
        work: 0,
        context: RefusalContext::default(),
        watch_for_header: None,
        is_check: by.signed,
        ended,
    };
    driver.run(config, tcp, by.rest, implicit_tls).await;
}

/// One session on its socket.
pub(super) struct Driver<'a> {
    shared: &'a Arc<Shared>,
    /// Transcript for the protocol log and live viewers.
    transcript: Option<Transcript>,
    /// Entry in the list of open sessions; `None` for health checks.
    entry: Option<SessionEntry>,
    source: IpAddr,
    front: Option<String>,
    session_id: String,
    by_fqdn: String,
    /// TLS configuration with the server certificate.
    certificate: Option<Arc<ServerConfig>>,
    /// `None` for health checks, which match no connector.
    opened: Option<Opened>,
    /// Counts the client that `XCLIENT` named against its connection limits.
    counted: Option<OpenCount>,
    /// The credential that the client logged in with.
    user: Option<String>,
    secret: Option<SecretId>,
    /// The account of a directory that it logged in with; `user` is then its name.
    account: Option<AccountLogin>,
    /// The credential that the client's certificate maps to.
    certificate_user: Option<String>,
    /// The client's certificate.
    shown: Option<Shown>,
    /// Why a certificate that the client has shown stands for no login.
    ignored_certificate: Option<Box<str>>,
    /// Channel binding of the TLS connection, for SCRAM-SHA-256-PLUS.
    binding: Binding,
    scram: Option<Scram>,
    /// TLS version and cipher suite.
    tls: Option<String>,
    /// The handshake would have failed without old TLS.
    needs_old_tls: bool,
    message: Option<Message>,
    /// Reverse-path of the current transaction, for decisions about its recipients.
    reverse_path: ReversePath,
    /// `SIZE=` of the current transaction (RFC 1870 §4).
    declared_size: Option<u64>,
    /// The quota that the current transaction counts for.
    quota: Option<Box<QuotaAccount>>,
    aliased: recipients::Aliased,
    /// What was last recorded to detect several devices behind one address.
    heard: Option<LastSeen>,
    /// Whether the sender's rights keep `Received` and `Resent-*` fields of other hosts.
    keeps_routing: bool,
    refusals: u32,
    /// The cost of what the session has done since its last turn or message.
    work: usize,
    /// What explains the next refusal.
    context: RefusalContext,
    watch_for_header: Option<SocketAddr>,
    /// A health check of our own front: it is not counted and logs at trace level only.
    is_check: bool,
    ended: Scope,
}

/// The message that is being received.
struct Message {
    append: Append,
    envelope: Envelope,
    message_id: String,
    subject: String,
    header_sender: String,
    /// Whether a second node gets a copy.
    shadow: ShadowPolicy,
    /// The recipients that count for a quota: all but the archives.
    counted: usize,
    /// Lets the rest of a large message arrive without turns.
    pass: Option<Pass>,
    /// It went silent once, and has been counted.
    has_stopped: bool,
}

/// Why the loop on one stream ended.
enum LoopExit {
    /// TLS starts on the stream.
    StartTls,
    /// The session has ended. These bytes are still to be sent.
    Closed(Vec<u8>),
}

/// The session's clock: tokio's, which tests can pause.
fn now() -> std::time::Instant {
    Instant::now().into_std()
}

impl Driver<'_> {
    /// Runs the session until the connection is closed.
    async fn run(&mut self, config: SessionConfig, tcp: TcpStream, rest: Vec<u8>, implicit_tls: bool) {
        let mut stream = Prefixed::new(rest, tcp);
        // Boxed, because a task is as large as its largest state and most devices do not use TLS.
        if implicit_tls {
            return Box::pin(self.run_implicit_tls(stream, config)).await;
        }
        let mut session = Session::new(config, now());
        match self.converse(&mut session, &mut stream).await {
            LoopExit::Closed(last) => {
                self.with_write_timeout(stream.end(&last)).await;
            }
            LoopExit::StartTls => Box::pin(self.run_start_tls(stream, session)).await,
        }
    }

    /// Waits until the client has read a reply; `None` after [`WRITE_TIMEOUT`].
    async fn with_write_timeout<T>(&self, told: impl Future<Output = T>) -> Option<T> {
        let entry = self.entry.as_ref();
        let ended = async {
            killed(entry).await;
            tokio::time::sleep(KILLED_WRITE_TIMEOUT).await;
        };
        let mut told = pin!(told);
        // The socket buffer nearly always has room.
        if let Some(told) = told.as_mut().now_or_never() {
            return Some(told);
        }
        tokio::select! {
            biased;
            told = told => Some(told),
            () = tokio::time::sleep(WRITE_TIMEOUT) => None,
            () = ended => None,
        }
    }

    /// Runs the session on one stream until that is upgraded to TLS or closed.
    async fn converse<S: AsyncRead + AsyncWrite + Unpin>(&mut self, session: &mut Session, stream: &mut S) -> LoopExit {
        let mut replies = Vec::with_capacity(REPLIES_KEPT);
        let mut shutdown_handled = false;
        let mut reads = 0;
        let mut has_left_in_data = false;
        // Created once, because registering these waits anew in each turn is expensive.
        let ended = self.ended.clone();
        let (ended, killed) = (pin!(ended.ended().fuse()), pin!(killed(self.entry.as_ref()).fuse()));
        let (mut ended, mut killed) = (when_woken(ended), when_woken(killed));
        let mut timer = pin!(tokio::time::sleep(Duration::ZERO));
        loop {
            session.set_transcript(self.transcript.as_mut().is_some_and(Transcript::is_wanted));
            session.set_drained(self.shared.is_drained());
            while let Some(action) = session.poll_action() {
                if !self.is_quick(&action) || replies.len() >= OUTPUT_MAX {
                    let is_there = self.write(session, stream, &mut replies).await;
                    self.list_state(session);
                    // The client has left. A message that arrived whole is still committed.
                    if !is_there && !matches!(action, Action::Commit { .. } | Action::Close { .. }) {
                        continue;
                    }
                }
                if let (Action::Send(bytes), Some(transcript)) = (&action, &mut self.transcript) {
                    transcript.sent(bytes);
                }
                match action {
                    Action::Send(bytes) => {
                        self.record_refusals(session, &bytes);
                        replies.extend_from_slice(&bytes);
                        session.give_back(bytes);
                    }
                    Action::StartTls => return LoopExit::StartTls,
                    Action::Close { reason } => {
                        self.list_state(session);
                        self.closed(reason, session.messages());
                        if has_left_in_data && reason == CloseReason::Disconnected {
                            self.note_stop(session, Stop::BrokenInData);
                        }
                        if session.is_silent_in_tls() && matches!(reason, CloseReason::Quit | CloseReason::Disconnected)
                        {
                            self.handshake_failed(&[], &LEFT_AFTER_HANDSHAKE.into(), false);
                        }
                        return LoopExit::Closed(replies);
                    }
                    other => {
                        let is_message = matches!(other, Action::Commit { .. });
                        self.act(session, other).await;
                        if !is_message {
                            self.wait_for_turn().await;
                            continue;
                        }
                        self.work = 0;
                    }
                }
                // Commands sent ahead must not delay a shutdown.
                if !shutdown_handled && self.ended.is_ended() {
                    shutdown_handled = true;
                    session.handle_shutdown(now());
                }
            }
            // If the client left during a reply, the session's next action closes the connection.
            if !self.write(session, stream, &mut replies).await {
                continue;
            }
            self.list_state(session);
            self.wait_for_turn().await;
            // `None` while the session waits for the driver, whose waits have their own deadlines.
            let deadline = session.poll_timeout();
            // Reads have priority below. A client that never pauses must not suppress timeouts and shutdown.
            if reads >= READS_IN_A_ROW {
                reads = 0;
                let now = now();
                if deadline.is_some_and(|deadline| deadline <= now) {
                    session.handle_timeout(now);
                } else if session.wants_input() && self.entry.as_ref().is_some_and(SessionEntry::is_killed) {
                    session.handle_killed(now);
                } else if !shutdown_handled && self.ended.is_ended() {
                    shutdown_handled = true;
                    session.handle_shutdown(now);
                }
                continue;
            }
            let silent_at = self.silent_at(deadline);
            if let Some(deadline) = silent_at.or(deadline) {
                timer.as_mut().reset(Instant::from_std(deadline));
            }
            let read_bytes = if session.data_received() < READ_BYTES as u64 { READ_BYTES } else { LARGE_READ_BYTES };
            tokio::select! {
                biased;
                read = stream.read_buf(session.room(read_bytes)), if session.wants_input() => match read {
                    Ok(0) | Err(_) => {
                        has_left_in_data = self.is_receiving();
                        session.handle_disconnect(now());
                    }
                    Ok(count) => {
                        self.work += copy_cost(count);
                        if let Some(peer) = self.watch_for_header.take()
                            && header::is_header(session.unread())
                        {
                            header::refuse_unlisted(self.shared, peer);
                            return LoopExit::Closed(Vec::new());
                        }
                        if let Some(entry) = &self.entry {
                            entry.note_input(now_ms());
                        }
                        session.handle_input(now());
                        reads += 1;
                    }
                },
                () = &mut timer, if deadline.is_some() => match silent_at {
                    Some(_) => self.note_stop(session, Stop::SilentInData),
                    None => session.handle_timeout(now()),
                },
                () = &mut ended, if !shutdown_handled => {
                    shutdown_handled = true;
                    session.handle_shutdown(now());
                }
                // No reply is outstanding here, so a message that arrived whole has its `250`.
                () = &mut killed, if session.wants_input() => session.handle_killed(now()),
            }
        }
    }

    /// Lets other tasks go first after much work. A small message never waits, nor do a few large messages: if all large
    /// messages arrived evenly, they would not fit into the spool's cache together.
    async fn wait_for_turn(&mut self) {
        if self.work < STEP / 2 {
            return;
        }
        let work = std::mem::take(&mut self.work);
        if let Some(message) = &mut self.message {
            if message.pass.is_none() {
                message.pass = self.shared.passes.try_take();
            }
            if message.pass.is_some() {
                return;
            }
        }
        // Boxed, because few sessions need it.
        Box::pin(self.shared.turns.wait(work)).await;
    }

    /// Sends and clears the replies. Returns false if the client did not read them in time or has left.
    async fn write<S: AsyncWrite + Unpin>(&self, session: &mut Session, stream: &mut S, replies: &mut Vec<u8>) -> bool {
        if replies.is_empty() {
            return true;
        }
        let sent = async {
            stream.write_all(replies).await?;
            stream.flush().await
        };
        let is_there = matches!(self.with_write_timeout(sent).await, Some(Ok(())));
        if !is_there {
            session.handle_disconnect(now());
        }
        replies.clear();
        replies.shrink_to(REPLIES_KEPT);
        is_there
    }

    /// Whether replies can wait for `action`, so that replies to pipelined commands are sent together (RFC 2920 §3.2).
    /// They never wait for a disk or a tarpit.
    fn is_quick(&self, action: &Action) -> bool {
        match action {
            Action::Send(_) | Action::Note(_) | Action::TranscriptLine(_) => true,
            // Sent together with the end of the connection.
            Action::Close { .. } => true,
            Action::CheckMail { .. } | Action::CheckRcpt { .. } => self.refusals == 0,
            // No disk access. It may yield to deliveries, which is short.
            Action::BeginData { .. } => true,
            _ => false,
        }
    }

    pub(super) fn session_auth(&self, tls: bool) -> Option<SessionAuth<'_>> {
        self.opened.as_ref().map(|opened| SessionAuth {
            connector: &opened.connector,
            local: opened.local,
            source: opened.source,
            tls,
            user: self.user.as_deref(),
            account: self.account.as_ref().map(|login| &*login.account),
            proof: match (self.secret, &self.shown) {
                (Some(secret), _) => Proof::Password(secret),
                (None, Some(shown)) => Proof::Certificate(shown.judged()),
                (None, None) => Proof::Assumed,
            },
        })
    }
}

fn closing() -> Verdict {
    Verdict::Close(reply::service_not_available_closing())
}

/// Returns when an administrator ends the session.
fn killed(entry: Option<&SessionEntry>) -> impl Future<Output = ()> + use<> {
    let killed = entry.map(SessionEntry::killed);
    async move {
        match killed {
            Some(killed) => killed.await,
            None => std::future::pending().await,
        }
    }
}
