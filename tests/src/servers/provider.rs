//! A next hop inside the test that answers as mail providers do: with limits, quotas and refused senders. The test
//! decides about each message.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Result, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// A message whose data has arrived.
#[derive(Clone, Debug)]
pub struct Offered {
    pub sender: String,
    pub recipients: Vec<String>,
    /// Messages that the provider works on, this one included.
    pub at_once: usize,
    /// The reply that it got.
    pub reply: &'static str,
    pub at: Instant,
}

type Judge = dyn Fn(&Offered) -> &'static str + Send + Sync;

/// Runs until the process ends.
#[derive(Clone)]
pub struct Provider(Arc<Shared>);

struct Shared {
    judge: Box<Judge>,
    message_time: Duration,
    /// Lines of the reply to `EHLO`.
    ehlo: &'static str,
    /// Addresses that it refuses at `RCPT`.
    unknown: Mutex<BTreeSet<String>>,
    offered: Mutex<Vec<Offered>>,
    in_progress: AtomicUsize,
    open: AtomicUsize,
    most_open: AtomicUsize,
}

impl Provider {
    /// Starts a provider that needs `message_time` for each message and replies what `judge` returns.
    pub fn start(
        addr: SocketAddr,
        ehlo: &'static str,
        message_time: Duration,
        judge: impl Fn(&Offered) -> &'static str + Send + Sync + 'static,
    ) -> Self {
        let listener = TcpListener::bind(addr).unwrap();
        let provider = Self(Arc::new(Shared {
            judge: Box::new(judge),
            message_time,
            ehlo,
            unknown: Mutex::default(),
            offered: Mutex::default(),
            in_progress: AtomicUsize::new(0),
            open: AtomicUsize::new(0),
            most_open: AtomicUsize::new(0),
        }));
        let shared = Arc::clone(&provider.0);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let shared = Arc::clone(&shared);
                std::thread::spawn(move || {
                    // A node may close the connection at any time.
                    let _ = converse(&shared, &stream, OpenConnection::count(&shared));
                });
            }
        });
        provider
    }

    /// Sets whether it has a mailbox. It has all others.
    pub fn has_mailbox(&self, address: &str, exists: bool) {
        let mut unknown = self.0.unknown.lock().unwrap_or_else(PoisonError::into_inner);
        if exists {
            unknown.remove(address)
        } else {
            unknown.insert(address.to_owned())
        };
    }

    /// Every message so far, accepted or not.
    pub fn offered(&self) -> Vec<Offered> {
        self.0.offered.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The accepted messages.
    pub fn accepted(&self) -> Vec<Offered> {
        self.offered().into_iter().filter(|offered| offered.reply.starts_with('2')).collect()
    }

    /// The highest number of concurrent connections.
    pub fn most_open(&self) -> usize {
        self.0.most_open.load(Ordering::SeqCst)
    }
}

/// Counts a connection until this is dropped.
struct OpenConnection<'a>(&'a Shared);

impl<'a> OpenConnection<'a> {
    fn count(shared: &'a Shared) -> Self {
        let open = shared.open.fetch_add(1, Ordering::SeqCst) + 1;
        shared.most_open.fetch_max(open, Ordering::SeqCst);
        Self(shared)
    }
}

impl Drop for OpenConnection<'_> {
    fn drop(&mut self) {
        self.0.open.fetch_sub(1, Ordering::SeqCst);
    }
}

fn converse(shared: &Shared, stream: &TcpStream, counted: OpenConnection<'_>) -> Result<()> {
    stream.set_nodelay(true)?;
    let (mut reader, mut writer) = (BufReader::new(stream.try_clone()?), stream);
    writer.write_all(b"220 provider.example ESMTP\r\n")?;
    let (mut line, mut sender, mut recipients) = (String::new(), String::new(), Vec::new());
    loop {
        line.clear();
        if reader.read_line(&mut line)? == 0 {
            return Ok(());
        }
        let path = line.split(['<', '>']).nth(1).unwrap_or_default().to_owned();
        let verb = line.split([' ', ':', '\r']).next().unwrap_or_default().to_ascii_uppercase();
        let reply = match verb.as_str() {
            "EHLO" => shared.ehlo,
            "MAIL" => {
                (sender, recipients) = (path, Vec::new());
                "250 2.1.0 Sender OK"
            }
            "RCPT" if shared.unknown.lock().unwrap_or_else(PoisonError::into_inner).contains(&path) => {
                "550 5.1.1 User unknown"
            }
            "RCPT" => {
                recipients.push(path);
                "250 2.1.5 Recipient OK"
            }
            "DATA" => {
                writer.write_all(b"354 Start mail input\r\n")?;
                while line != ".\r\n" {
                    line.clear();
                    if reader.read_line(&mut line)? == 0 {
                        return Ok(());
                    }
                }
                take(shared, std::mem::take(&mut sender), std::mem::take(&mut recipients))
            }
            "QUIT" => {
                // The node may replace this connection as soon as it has the reply.
                drop(counted);
                return writer.write_all(b"221 2.0.0 Bye\r\n");
            }
            _ => "250 2.0.0 OK",
        };
        writer.write_all(format!("{reply}\r\n").as_bytes())?;
    }
}

/// Works on one message and returns the reply to it.
fn take(shared: &Shared, sender: String, recipients: Vec<String>) -> &'static str {
    let at_once = shared.in_progress.fetch_add(1, Ordering::SeqCst) + 1;
    std::thread::sleep(shared.message_time);
    let mut offered = Offered { sender, recipients, at_once, reply: "", at: Instant::now() };
    offered.reply = (shared.judge)(&offered);
    let reply = offered.reply;
    shared.offered.lock().unwrap_or_else(PoisonError::into_inner).push(offered);
    shared.in_progress.fetch_sub(1, Ordering::SeqCst);
    reply
}
