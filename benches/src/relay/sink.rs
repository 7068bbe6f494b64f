//! The next hop: a server that counts messages and discards them.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::time::Instant;

use memchr::memmem;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

use super::Stage;
use super::wire::{self, end_of_data, line};

/// The header field that identifies a message.
pub const NUMBER: &str = "X-Number: ";
/// Longer than the header of any message.
const HEADER_BYTES: usize = 4096;
const READ_BYTES: usize = 256 << 10;

/// The messages that arrived.
#[derive(Debug)]
pub struct Arrivals {
    began: Instant,
    /// Number of arrivals of each message.
    times: Vec<AtomicU8>,
    distinct: AtomicU64,
    last_us: AtomicU64,
}

impl Arrivals {
    /// Creates a count for messages numbered below `messages`.
    #[must_use]
    pub fn new(messages: usize) -> Self {
        Self {
            began: Instant::now(),
            times: (0..messages).map(|_| AtomicU8::new(0)).collect(),
            distinct: AtomicU64::new(0),
            last_us: AtomicU64::new(0),
        }
    }

    /// Number of different messages that arrived.
    #[must_use]
    pub fn distinct(&self) -> u64 {
        self.distinct.load(Ordering::Acquire)
    }

    /// Number of messages that arrived more than once.
    #[must_use]
    pub fn doubled(&self) -> u64 {
        self.times.iter().filter(|times| times.load(Ordering::Relaxed) > 1).count() as u64
    }

    /// Time of the last new message.
    #[must_use]
    pub fn last(&self) -> Instant {
        self.began + std::time::Duration::from_micros(self.last_us.load(Ordering::Acquire))
    }

    /// A message that lacks a signature which it needs counts as lost. A mailing counts once for each `domain`.
    fn count(&self, message: &[u8], domain: usize, needs_signature: bool) {
        if needs_signature && memmem::find(message, b"DKIM-Signature:").is_none() {
            return;
        }
        let Some(at) = memmem::find(message, NUMBER.as_bytes()) else { return };
        let number = leading_number(&message[at + NUMBER.len()..]) + domain;
        let Some(times) = self.times.get(number) else { return };
        if times.fetch_add(1, Ordering::Relaxed) == 0 {
            let now = u64::try_from(self.began.elapsed().as_micros()).unwrap_or(u64::MAX);
            self.last_us.fetch_max(now, Ordering::AcqRel);
            self.distinct.fetch_add(1, Ordering::AcqRel);
        }
    }
}

fn leading_number(text: &[u8]) -> usize {
    let digits = text.iter().take_while(|byte| byte.is_ascii_digit());
    digits.fold(0, |number, digit| number * 10 + usize::from(digit - b'0'))
}

/// A sink that runs as long as the runtime; each run starts a new count.
#[derive(Clone)]
pub struct Sink {
    pub address: SocketAddr,
    stage: Stage,
    tls: Option<TlsAcceptor>,
    arrivals: Arc<arc_swap::ArcSwap<Arrivals>>,
}

impl Sink {
    /// Listens on a free port. At a site it demands STARTTLS.
    ///
    /// # Errors
    /// When there is none.
    pub async fn start(stage: Stage) -> std::io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let sink = Self {
            address: listener.local_addr()?,
            stage,
            tls: (stage != Stage::Direct).then(acceptor).transpose().map_err(std::io::Error::other)?,
            arrivals: Arc::new(arc_swap::ArcSwap::from_pointee(Arrivals::new(0))),
        };
        let this = sink.clone();
        tokio::spawn(async move {
            while let Ok((tcp, _)) = listener.accept().await {
                let this = this.clone();
                tokio::spawn(async move { this.serve(tcp).await });
            }
        });
        Ok(sink)
    }

    /// Starts a new count.
    #[must_use]
    pub fn expect(&self, messages: usize) -> Arc<Arrivals> {
        let fresh = Arc::new(Arrivals::new(messages));
        self.arrivals.store(Arc::clone(&fresh));
        fresh
    }

    async fn serve(self, mut tcp: TcpStream) -> Option<()> {
        tcp.set_nodelay(true).ok()?;
        tcp.write_all(b"220 sink.example ESMTP\r\n").await.ok()?;
        self.converse(&mut tcp, self.tls.is_some()).await?;
        self.converse(&mut self.tls.as_ref()?.accept(tcp).await.ok()?, false).await
    }

    /// Answers commands. Returns `Some` after `STARTTLS`.
    async fn converse(&self, wire: &mut (impl AsyncRead + AsyncWrite + Unpin), offers_tls: bool) -> Option<()> {
        let (mut held, mut answers) = (Vec::with_capacity(READ_BYTES), Vec::new());
        let (mut in_data, mut looked_at, mut verb) = (false, 0, Vec::new());
        let mut domain = 0;
        while verb != b"STAR" {
            if verb == b"QUIT" || wire.read_buf(&mut held).await.ok()? == 0 {
                return None;
            }
            let mut done = 0;
            loop {
                let rest = &held[done..];
                if in_data {
                    let Some((data, end)) = end_of_data(rest, looked_at) else {
                        // Only the header and the last octets of a large message are kept.
                        if rest.len() > 2 * HEADER_BYTES {
                            held.drain(done + HEADER_BYTES..held.len() - 5);
                        }
                        looked_at = held.len() - done;
                        break;
                    };
                    self.arrivals.load().count(&rest[..data.min(HEADER_BYTES)], domain, self.stage.signs());
                    answers.extend_from_slice(b"250 2.0.0 counted\r\n");
                    (in_data, looked_at, done) = (false, 0, done + data + end);
                    continue;
                }
                let Some(length) = line(rest) else { break };
                verb = rest[..length].get(..4).unwrap_or_default().to_ascii_uppercase();
                if verb == b"RCPT" && self.stage == Stage::Mailing {
                    domain = memmem::find(&rest[..length], b"@d").map_or(0, |at| leading_number(&rest[at + 2..]));
                }
                done += length;
                answers.extend_from_slice(match verb.as_slice() {
                    b"EHLO" if offers_tls => b"250-sink.example\r\n250 STARTTLS\r\n".as_slice(),
                    b"EHLO" => b"250-sink.example\r\n250-PIPELINING\r\n250-8BITMIME\r\n250 SIZE 0\r\n",
                    b"STAR" => b"220 2.0.0 ready\r\n",
                    b"MAIL" if offers_tls => b"530 5.7.0 STARTTLS first\r\n",
                    b"DATA" => {
                        in_data = true;
                        b"354 go on\r\n"
                    }
                    b"QUIT" => b"221 2.0.0 bye\r\n",
                    _ => b"250 2.0.0 ok\r\n",
                });
            }
            held.drain(..done);
            if !answers.is_empty() {
                wire.write_all(&answers).await.ok()?;
                answers.clear();
            }
        }
        Some(())
    }
}

fn acceptor() -> Result<TlsAcceptor, Box<dyn std::error::Error + Send + Sync>> {
    let made = rcgen::generate_simple_self_signed(vec!["localhost".to_owned()])?;
    Ok(wire::acceptor(made.cert.der().clone(), made.signing_key.serialize_der().try_into()?)?)
}
