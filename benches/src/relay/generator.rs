//! Devices that send a number of messages through parallel connections, as fast as they are accepted or at a steady
//! rate.

use std::io::{Error, ErrorKind, Result, Write as _};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use memchr::memchr;
use posthouse_runtime::client_tls::{any_name, opportunistic_client_config};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::sink::NUMBER;

/// The messages to send.
#[derive(Clone, Debug)]
pub struct Load {
    /// Number of parallel connections.
    pub connections: usize,
    /// Total number of messages.
    pub messages: usize,
    /// Messages per connection, after which it is closed and the next one is opened.
    pub per_connection: usize,
    /// Size of a message's body in octets.
    pub size: usize,
    /// Whether to use `STARTTLS`.
    pub starttls: bool,
    /// Messages per second over all connections; `None` for as many as are accepted.
    pub rate: Option<f64>,
    /// Recipients of each message, each in another domain.
    pub domains: usize,
    /// Whether the message is 8-bit HTML whose lines are too long for SMTP, as applications send it.
    pub has_long_lines: bool,
}

impl Load {
    /// Messages for one recipient, without TLS and as fast as they are accepted.
    #[must_use]
    pub fn plain(size: usize, connections: usize, messages: usize) -> Self {
        Self {
            connections,
            messages,
            per_connection: 100,
            size,
            starttls: false,
            rate: None,
            domains: 1,
            has_long_lines: false,
        }
    }

    /// The commands from `MAIL` to `DATA`.
    fn envelope(&self) -> String {
        if self.domains == 1 {
            return "MAIL FROM:<a@corp.example>\r\nRCPT TO:<b@partner.example>\r\nDATA\r\n".to_owned();
        }
        let recipients: String = (0..self.domains).map(|number| format!("RCPT TO:<b@d{number}.example>\r\n")).collect();
        format!("MAIL FROM:<a@corp.example> BODY=8BITMIME\r\n{recipients}DATA\r\n")
    }

    /// What follows the number in the header.
    fn content(&self) -> String {
        let (fields, line) = match self.has_long_lines {
            false => ("", "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcd".to_owned()),
            true => (
                "MIME-Version: 1.0\r\nContent-Type: text/html; charset=utf-8\r\nContent-Transfer-Encoding: 8bit\r\n",
                "<tr><td>Schl\u{fc}ssel 4711</td><td>1,234.89</td></tr>".repeat(40),
            ),
        };
        let line = line + "\r\n";
        format!("{fields}\r\n{}", line.repeat(self.size.div_ceil(line.len())))
    }
}

/// The results of sending.
#[derive(Debug)]
pub struct Heard {
    /// Number of messages with a `250`, each counted once for each of its domains.
    pub accepted: u64,
    /// Time at which the first connection was opened.
    pub began: Instant,
    /// Time of the last message's reply.
    pub ended: Instant,
    /// Times from `MAIL` to the last `250`, sorted.
    pub latencies: Vec<Duration>,
}

impl Heard {
    /// The latency at this percentile, as a share from 0 to 1.
    #[must_use]
    pub fn percentile(&self, share: f64) -> Duration {
        let at = (self.latencies.len() as f64 * share) as usize;
        self.latencies.get(at.min(self.latencies.len().saturating_sub(1))).copied().unwrap_or_default()
    }
}

/// Sends all messages.
///
/// # Errors
/// When a connection fails. This ends the run, because refusals would distort the measurement.
pub async fn send(load: &Load, to: SocketAddr) -> Result<Heard> {
    // Each connection stands for another device, so none resumes a session. Verification would only load the generator.
    let mut config = rustls::ClientConfig::clone(&*opportunistic_client_config().map_err(Error::other)?);
    config.resumption = rustls::client::Resumption::disabled();
    let tls = TlsConnector::from(Arc::new(config));
    let next = Arc::new(AtomicUsize::new(0));
    let began = Instant::now();
    let mut devices = Vec::new();
    for place in 0..load.connections {
        let (load, next, tls) = (load.clone(), Arc::clone(&next), tls.clone());
        devices.push(tokio::spawn(async move {
            let turns = Turns { began, place, done: 0 };
            device(&load, to, &tls, &next, turns).await
        }));
    }
    let mut latencies = Vec::with_capacity(load.messages);
    for one in devices {
        latencies.extend(one.await.map_err(Error::other)??);
    }
    let ended = Instant::now();
    latencies.sort_unstable();
    Ok(Heard { accepted: (latencies.len() * load.domains) as u64, began, ended, latencies })
}

trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

/// The times at which one device sends at a steady rate; devices take turns.
struct Turns {
    began: Instant,
    place: usize,
    done: usize,
}

impl Turns {
    async fn wait(&mut self, load: &Load) {
        let Some(rate) = load.rate else { return };
        let turn = self.done * load.connections + self.place;
        self.done += 1;
        tokio::time::sleep_until((self.began + Duration::from_secs_f64(turn as f64 / rate)).into()).await;
    }
}

async fn device(
    load: &Load,
    to: SocketAddr,
    tls: &TlsConnector,
    next: &AtomicUsize,
    mut turns: Turns,
) -> Result<Vec<Duration>> {
    let mut latencies = Vec::new();
    let envelope = load.envelope();
    let head = format!("From: <a@corp.example>\r\nSubject: x\r\n{NUMBER}");
    let mut message = format!("{head}{:010}\r\n{}.\r\n", 0, load.content()).into_bytes();
    loop {
        let first = next.fetch_add(load.per_connection, Ordering::Relaxed);
        if first >= load.messages {
            return Ok(latencies);
        }
        // A device with one message connects when it is due; one with many keeps its connection open while it waits.
        turns.wait(load).await;
        let tcp = TcpStream::connect(to).await?;
        tcp.set_nodelay(true)?;
        let mut heard = Vec::new();
        let mut wire: Box<dyn Stream> = Box::new(tcp);
        replies(&mut wire, &mut heard, 1, b"220").await?;
        wire.write_all(b"EHLO device.example\r\n").await?;
        replies(&mut wire, &mut heard, 1, b"250").await?;
        if load.starttls {
            wire.write_all(b"STARTTLS\r\n").await?;
            replies(&mut wire, &mut heard, 1, b"220").await?;
            wire = Box::new(tls.connect(any_name(), wire).await?);
            wire.write_all(b"EHLO device.example\r\n").await?;
            replies(&mut wire, &mut heard, 1, b"250").await?;
        }
        for number in first..(first + load.per_connection).min(load.messages) {
            if number > first {
                turns.wait(load).await;
            }
            let at = Instant::now();
            wire.write_all(envelope.as_bytes()).await?;
            replies(&mut wire, &mut heard, load.domains + 2, b"250").await?;
            write!(&mut message[head.len()..], "{:010}", number * load.domains)?;
            wire.write_all(&message).await?;
            wire.flush().await?;
            replies(&mut wire, &mut heard, 1, b"250").await?;
            latencies.push(at.elapsed());
        }
        wire.write_all(b"QUIT\r\n").await?;
        // Real devices do not wait for the reply to `QUIT` either.
    }
}

/// Reads `wanted` replies; each must begin with `code` or be `354`.
async fn replies(wire: &mut Box<dyn Stream>, heard: &mut Vec<u8>, mut wanted: usize, code: &[u8]) -> Result<()> {
    while wanted > 0 {
        while let Some(end) = memchr(b'\n', heard) {
            let line = &heard[..end];
            let is_last = line.get(3) != Some(&b'-');
            if !(line.starts_with(code) || line.starts_with(b"354")) {
                return Err(Error::other(format!("was told {:?}", String::from_utf8_lossy(line))));
            }
            heard.drain(..=end);
            if is_last {
                wanted -= 1;
                if wanted == 0 {
                    return Ok(());
                }
            }
        }
        if wire.read_buf(heard).await? == 0 {
            return Err(Error::new(ErrorKind::UnexpectedEof, "the relay closed"));
        }
    }
    Ok(())
}
