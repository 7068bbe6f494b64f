//! A small SMTP server that stores every message in a maildir: the next hop of the quickstart and the tests. It is not
//! part of a cluster, accepts mail from every client that can reach it, and never forwards any.
//!
//! Recipients whose local part starts with `reject-` are refused permanently, and those with `defer-` temporarily, to
//! try out non-delivery reports and retries.

mod maildir;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use posthouse_runtime::shutdown::{Scope, run_blocking};
use posthouse_smtp::mail::{EnhancedCode, ForwardPath, Reply, ReversePath, reply};
use posthouse_smtp::smtp::session::{Action, AuthOutcome, Session, SessionConfig, Verdict};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use maildir::{Delivery, Maildir};

/// Connections at the same time.
const CONNECTIONS_MAX: usize = 500;
/// Time for a client to read a reply.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);
/// Time for open sessions to end when the sink stops.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
const READ_BYTES: usize = 16 * 1024;

/// Settings of a sink.
#[derive(Clone, Debug)]
pub struct SinkConfig {
    /// Addresses to listen on.
    pub listen: Vec<SocketAddr>,
    /// The maildir; created if missing.
    pub maildir: PathBuf,
    /// The host name in the greeting.
    pub hostname: String,
    /// Delay before the reply to each message.
    pub delay: Duration,
    /// Octets of the largest message that is accepted.
    pub max_message_size: u64,
}

/// Why a sink cannot start.
#[derive(Debug, thiserror::Error)]
pub enum SinkError {
    #[error("cannot listen on {address}: {source}")]
    Listen { address: SocketAddr, source: std::io::Error },
    #[error("maildir {path}: {source}", path = path.display())]
    Maildir { path: PathBuf, source: std::io::Error },
}

/// Runs a sink until `scope` ends.
///
/// # Errors
/// When it cannot listen, or cannot use the maildir.
pub async fn run(config: SinkConfig, scope: &Scope) -> Result<(), SinkError> {
    let path = config.maildir.clone();
    let maildir = run_blocking(move || Maildir::open(&path))
        .await
        .map_err(|source| SinkError::Maildir { path: config.maildir.clone(), source })?;
    let mut listeners = Vec::new();
    for &address in &config.listen {
        let listener = TcpListener::bind(address).await.map_err(|source| SinkError::Listen { address, source })?;
        tracing::info!(%address, maildir = %config.maildir.display(), "sink is listening");
        listeners.push(listener);
    }
    let (sessions, permits) = (Scope::new(), Arc::new(Semaphore::new(CONNECTIONS_MAX)));
    let shared = Arc::new((config, maildir));
    for listener in listeners {
        let (shared, sessions, permits) = (Arc::clone(&shared), sessions.clone(), Arc::clone(&permits));
        scope.spawn_until_ended(async move {
            loop {
                let Ok(permit) = Arc::clone(&permits).acquire_owned().await else { return };
                let Ok((tcp, peer)) = listener.accept().await else {
                    tokio::time::sleep(Duration::from_millis(50)).await;
                    continue;
                };
                let (shared, ended) = (Arc::clone(&shared), sessions.clone());
                sessions.spawn(async move {
                    let _permit = permit;
                    run_session(&shared.0, &shared.1, tcp, peer, &ended).await;
                });
            }
        });
    }
    scope.ended().await;
    sessions.end();
    sessions.join(DRAIN_TIMEOUT).await;
    Ok(())
}

fn now() -> std::time::Instant {
    Instant::now().into_std()
}

/// Runs one SMTP session: carries out the actions that the protocol code returns.
async fn run_session(config: &SinkConfig, maildir: &Maildir, mut tcp: TcpStream, peer: SocketAddr, ended: &Scope) {
    let _ = tcp.set_nodelay(true);
    let mut settings = SessionConfig::new(config.hostname.clone(), peer.ip());
    settings.limits.max_message_size = config.max_message_size;
    let mut session = Session::new(settings, now());
    let mut reverse_path = ReversePath::Null;
    let mut delivery: Option<Delivery> = None;
    let mut buffer = vec![0; READ_BYTES];
    let mut shutdown_sent = false;
    loop {
        while let Some(action) = session.poll_action() {
            match action {
                Action::Send(bytes) => {
                    let sent = tokio::time::timeout(WRITE_TIMEOUT, tcp.write_all(&bytes)).await;
                    if !matches!(sent, Ok(Ok(()))) {
                        session.handle_disconnect(now());
                    }
                }
                Action::CheckMail { reverse_path: from, .. } => {
                    reverse_path = from;
                    session.handle_mail(now(), Verdict::Permit);
                }
                Action::CheckRcpt { forward_path } => session.handle_rcpt(now(), check_recipient(&forward_path)),
                Action::BeginData { envelope } => {
                    let begun = maildir.begin(&reverse_path, envelope.forward_paths()).await;
                    let ready = begun.map(|begun| delivery = Some(begun)).map_err(|error| storage_failed(&error));
                    session.handle_data_ready(now(), ready);
                }
                Action::Header { block: bytes, .. } | Action::Append(bytes) => {
                    let written = match &mut delivery {
                        Some(delivery) => delivery.write(&bytes).await,
                        None => Ok(()),
                    };
                    if let Err(error) = written {
                        delivery = None;
                        session.handle_append_failed(now(), storage_failed(&error));
                    }
                }
                Action::Commit { .. } => {
                    let answer = match delivery.take() {
                        Some(delivery) => store(delivery, config).await,
                        None => reply::insufficient_system_resources(),
                    };
                    session.handle_committed(now(), answer);
                }
                Action::Abort => delivery = None,
                // The sink offers no authentication.
                Action::CheckAuth { .. } | Action::SaslMessage { .. } | Action::RefuseAuth => {
                    session.handle_auth(now(), AuthOutcome::Refused)
                }
                Action::StartTls => session.handle_tls_failed(now()),
                Action::Xclient(_) => session.handle_xclient(now(), Err(reply::service_not_available())),
                Action::Note(_) | Action::TranscriptLine(_) => {}
                Action::Close { .. } => {
                    let _ = tokio::time::timeout(WRITE_TIMEOUT, tcp.shutdown()).await;
                    return;
                }
            }
        }
        let deadline = session.poll_timeout().map(Instant::from_std);
        tokio::select! {
            read = tcp.read(&mut buffer), if session.wants_input() => match read {
                Ok(0) | Err(_) => session.handle_disconnect(now()),
                Ok(count) => session.handle_bytes(now(), &buffer[..count]),
            },
            () = sleep_until(deadline) => session.handle_timeout(now()),
            () = ended.ended(), if !shutdown_sent => {
                shutdown_sent = true;
                session.handle_shutdown(now());
            }
        }
    }
}

async fn sleep_until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}

/// Accepts every recipient except those for refusals.
fn check_recipient(forward_path: &ForwardPath) -> Verdict {
    let local_part = forward_path.mailbox().map_or("postmaster", |mailbox| mailbox.local_part());
    if local_part.starts_with("reject-") {
        return Verdict::Deny(Reply::new(550, Some(EnhancedCode::new(5, 1, 1)), "User unknown"));
    }
    if local_part.starts_with("defer-") {
        return Verdict::Deny(Reply::new(451, Some(EnhancedCode::new(4, 2, 1)), "Mailbox busy, try again later"));
    }
    Verdict::Permit
}

async fn store(delivery: Delivery, config: &SinkConfig) -> Reply {
    tokio::time::sleep(config.delay).await;
    match delivery.finish().await {
        Ok(name) => {
            tracing::debug!(name, "message stored");
            Reply::new(250, Some(EnhancedCode::new(2, 0, 0)), format!("filed as {name}"))
        }
        Err(error) => storage_failed(&error),
    }
}

fn storage_failed(error: &std::io::Error) -> Reply {
    tracing::error!(%error, "cannot store message");
    reply::insufficient_system_resources()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    async fn talk(address: SocketAddr, text: &str) -> String {
        let mut tcp = TcpStream::connect(address).await.unwrap();
        let mut said = vec![0; 1024];
        let count = tcp.read(&mut said).await.unwrap();
        let mut all = String::from_utf8_lossy(&said[..count]).into_owned();
        for part in text.split_inclusive("DATA\r\n") {
            tcp.write_all(part.as_bytes()).await.unwrap();
            let count = tcp.read(&mut said).await.unwrap();
            all.push_str(&String::from_utf8_lossy(&said[..count]));
        }
        let mut rest = String::new();
        let _ = tcp.read_to_string(&mut rest).await;
        all + &rest
    }

    #[tokio::test]
    async fn messages_are_stored_and_refusals_work() {
        let dir = tempfile::tempdir().unwrap();
        // Of no other test.
        let address: SocketAddr = "127.0.44.1:2525".parse().unwrap();
        let config = SinkConfig {
            listen: vec![address],
            maildir: dir.path().join("m"),
            hostname: "sink.example".to_owned(),
            delay: Duration::ZERO,
            max_message_size: 1 << 20,
        };
        let scope = Scope::new();
        let inner = scope.clone();
        let new = dir.path().join("m/new");
        scope.spawn(async move { run(config, &inner).await.unwrap() });
        while TcpStream::connect(address).await.is_err() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        let said = talk(
            address,
            "HELO x\r\nMAIL FROM:<a@b.example>\r\nRCPT TO:<reject-me@c.example>\r\nRCPT TO:<defer-me@c.example>\r\n\
             RCPT TO:<ok@c.example>\r\nDATA\r\nSubject: s\r\n\r\n..dot\r\n.\r\nQUIT\r\n",
        )
        .await;
        assert!(said.contains("550 5.1.1") && said.contains("451 4.2.1") && said.contains("250 2.0.0 filed"), "{said}");
        let messages: Vec<_> = std::fs::read_dir(new).unwrap().collect();
        assert_eq!(messages.len(), 1);
        let text = std::fs::read_to_string(messages[0].as_ref().unwrap().path()).unwrap();
        assert_eq!(
            text,
            "X-Envelope-From: <a@b.example>\r\nX-Envelope-To: <ok@c.example>\r\nSubject: s\r\n\r\n.dot\r\n"
        );
        scope.end();
        assert!(scope.join(Duration::from_secs(5)).await);
    }
}
