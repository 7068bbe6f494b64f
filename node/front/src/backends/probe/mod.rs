//! Health check of one service, along the path of a message: connect, signed PROXY v2 `LOCAL` header, greeting, `EHLO`,
//! `STARTTLS` with a check of the certificate's dates, and `QUIT`. A deep probe also logs in and sends `MAIL`, `RCPT`
//! to a reserved address and `RSET`; it never sends data.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rustls::ClientConfig;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::check::CheckFailure;
use super::known::Service;
use crate::config::DeepSection;
use crate::dial::{About, Outward, SessionId};
use crate::proxy_protocol::DEEP_PROBE_RECIPIENT;
use crate::{clock, tls};

/// Time limits of one probe.
#[derive(Clone, Copy)]
pub(crate) struct Limits {
    /// For the connection.
    pub connect: Duration,
    /// For each reply, and for the TLS handshake. A limit for all steps together would fail a node at another site.
    pub step: Duration,
}

/// A probe that uses TLS.
#[derive(Clone, Copy)]
pub(crate) struct Inside<'a> {
    pub tls: &'a Arc<ClientConfig>,
    /// Credentials of a deep probe.
    pub deep: Option<&'a DeepSection>,
}

/// How far a probe goes.
#[derive(Clone, Copy)]
pub(crate) enum ProbeDepth<'a> {
    /// Everything.
    Full(Option<Inside<'a>>),
    /// The greeting only. On a service with implicit TLS that needs a handshake; without TLS only the connection is
    /// checked.
    Banner(Option<&'a Arc<ClientConfig>>),
}

/// Probes a service of `node` once.
///
/// # Errors
/// The step that failed.
pub(crate) async fn probe(
    node: &str,
    service: &Service,
    outward: &Outward,
    depth: ProbeDepth<'_>,
    limits: Limits,
) -> Result<(), CheckFailure> {
    let inside = match depth {
        ProbeDepth::Full(inside) => inside,
        ProbeDepth::Banner(tls) => tls.map(|tls| Inside { tls, deep: None }),
    };
    let mut stream = outward.connect(&service.address, limits.connect).await?;
    let header = outward.header(&About {
        node,
        service_port: service.port,
        session_id: SessionId::new(),
        is_stale: false,
        device: None,
        is_deep: inside.is_some_and(|inside| inside.deep.is_some()),
    });
    let limit = limits.step;
    within(limit, stream.write_all(&header)).await?.map_err(|_| CheckFailure::Closed)?;
    match inside {
        // With implicit TLS, the server waits for the client.
        None if service.implicit_tls => Ok(()),
        Some(inside) if service.implicit_tls => {
            let mut dialogue = Dialogue::new(within(limit, look(stream, inside.tls)).await??, limit);
            dialogue.greeted().await?;
            dialogue.go_on(inside.deep).await
        }
        _ if matches!(depth, ProbeDepth::Banner(_)) => {
            let mut dialogue = Dialogue::new(stream, limit);
            dialogue.greeted().await?;
            dialogue.quit().await
        }
        _ => in_clear(stream, inside, limit).await,
    }
}

async fn within<T>(limit: Duration, step: impl Future<Output = T>) -> Result<T, CheckFailure> {
    timeout(limit, step).await.map_err(|_| CheckFailure::Silent)
}

async fn in_clear(stream: TcpStream, inside: Option<Inside<'_>>, limit: Duration) -> Result<(), CheckFailure> {
    let mut dialogue = Dialogue::new(stream, limit);
    dialogue.greeted().await?;
    dialogue.hello().await?;
    let Some(Inside { tls, deep }) = inside else { return dialogue.quit().await };
    if !dialogue.offers_starttls {
        return match deep {
            Some(_) => Err(CheckFailure::Deep("EHLO", "no STARTTLS, so no login is possible".to_owned())),
            None => dialogue.quit().await,
        };
    }
    let answer = dialogue.say("STARTTLS").await?;
    if !answer.starts_with("220") || !dialogue.buffer.is_empty() {
        return Err(CheckFailure::StartTls(answer));
    }
    Dialogue::new(within(limit, look(dialogue.stream, tls)).await??, limit).go_on(deep).await
}

/// Starts TLS and checks the validity period of the certificates. Their CA is not checked.
async fn look(stream: TcpStream, config: &Arc<ClientConfig>) -> Result<TlsStream<TcpStream>, CheckFailure> {
    let connector = TlsConnector::from(Arc::clone(config));
    let stream = connector.connect(tls::any_name(), stream).await;
    let stream = stream.map_err(|error| CheckFailure::Handshake(error.to_string()))?;
    let certificates = stream.get_ref().1.peer_certificates().unwrap_or_default();
    tls::check_validity(certificates, clock::now_ms()).map_err(CheckFailure::Certificate)?;
    Ok(stream)
}

/// Sends commands and reads replies, one at a time.
struct Dialogue<S> {
    stream: S,
    /// Time limit for each reply.
    limit: Duration,
    buffer: Vec<u8>,
    offers_starttls: bool,
}

/// Bytes of one reply, with all its lines. A line has up to 512 (RFC 5321 §4.5.3.1.5).
const REPLY_BYTES_MAX: usize = 16 * 1024;
/// Characters of a reply in errors.
const SHOWN_CHARS_MAX: usize = 120;

impl<S: AsyncRead + AsyncWrite + Unpin> Dialogue<S> {
    fn new(stream: S, limit: Duration) -> Self {
        Self { stream, limit, buffer: Vec::new(), offers_starttls: false }
    }

    async fn greeted(&mut self) -> Result<(), CheckFailure> {
        let greeting = within(self.limit, self.reply()).await??;
        if greeting.starts_with("220") { Ok(()) } else { Err(CheckFailure::Greeting(greeting)) }
    }

    async fn hello(&mut self) -> Result<(), CheckFailure> {
        let answer = self.say("EHLO front.invalid").await?;
        if answer.starts_with("250") { Ok(()) } else { Err(CheckFailure::Ehlo(answer)) }
    }

    /// Continues inside TLS: the deep steps, if wanted, then `QUIT`.
    async fn go_on(&mut self, deep: Option<&DeepSection>) -> Result<(), CheckFailure> {
        if let Some(deep) = deep {
            // RFC 3207 §4.2: the server has discarded the EHLO before TLS.
            self.hello().await?;
            let login = format!("\0{}\0{}", deep.user, deep.password.expose());
            self.step("AUTH", &format!("AUTH PLAIN {}", STANDARD.encode(login)), "235").await?;
            self.step("MAIL", "MAIL FROM:<>", "250").await?;
            self.step("RCPT", &format!("RCPT TO:<{DEEP_PROBE_RECIPIENT}>"), "250").await?;
            self.step("RSET", "RSET", "250").await?;
        }
        self.quit().await
    }

    async fn step(&mut self, step: &'static str, line: &str, code: &str) -> Result<(), CheckFailure> {
        let answer = self.say(line).await?;
        if answer.starts_with(code) { Ok(()) } else { Err(CheckFailure::Deep(step, answer)) }
    }

    /// Ends the session (RFC 5321 §4.1.1.10). Only silence is a failure.
    async fn quit(&mut self) -> Result<(), CheckFailure> {
        match self.say("QUIT").await {
            Err(CheckFailure::Silent) => Err(CheckFailure::Silent),
            _ => Ok(()),
        }
    }

    async fn say(&mut self, line: &str) -> Result<String, CheckFailure> {
        let line = format!("{line}\r\n");
        within(self.limit, self.stream.write_all(line.as_bytes())).await?.map_err(|_| CheckFailure::Closed)?;
        within(self.limit, self.reply()).await?
    }

    /// The last line of the next reply, without its line end (RFC 5321 §4.2.1).
    async fn reply(&mut self) -> Result<String, CheckFailure> {
        loop {
            while let Some(end) = self.buffer.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = self.buffer.drain(..=end).collect();
                let is_last = line.get(3) != Some(&b'-');
                let keyword = line.get(4..).unwrap_or_default().trim_ascii();
                self.offers_starttls |= keyword.eq_ignore_ascii_case(b"STARTTLS");
                if is_last {
                    let text = String::from_utf8_lossy(&line);
                    let shown = text.trim_end().chars().filter(|char| !char.is_control());
                    return Ok(shown.take(SHOWN_CHARS_MAX).collect());
                }
            }
            if self.buffer.len() >= REPLY_BYTES_MAX {
                return Err(CheckFailure::Closed);
            }
            match self.stream.read_buf(&mut self.buffer).await {
                Ok(0) | Err(_) => return Err(CheckFailure::Closed),
                Ok(_) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests;
