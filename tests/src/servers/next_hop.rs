//! A next hop inside the test. It accepts messages from the nodes and records each by the id in its `Message-ID` and
//! the SHA-256 of what the device sent. The test decides what happens at the end of the mail data.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader, Result, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

use crate::clients::load::{Digest, FIRST_FIELD, digest};

/// Called when a message has been received completely, with its id and a function that sends the `250` and counts the
/// arrival. Without that call the connection is closed.
pub type AtTheEnd = dyn Fn(&str, &mut dyn FnMut()) + Send + Sync;

/// Messages that a node may have delivered over one connection without recording it: eight, and the current one (ADR
/// 0009).
const UNSETTLED_MAX: usize = 9;

/// The messages of one connection.
struct Carried {
    /// The client's `EHLO` name.
    name: String,
    began: Instant,
    /// Each counted message and its time of arrival.
    messages: Vec<(String, Instant)>,
}

/// Runs until the process ends.
#[derive(Clone)]
pub struct NextHop(Arc<Shared>);

struct Shared {
    arrived: Mutex<BTreeMap<String, Vec<Digest>>>,
    carried: Mutex<Vec<Carried>>,
    /// The address and `EHLO` name of every client.
    greeted: Mutex<BTreeSet<(IpAddr, String)>>,
    is_open: Mutex<bool>,
    opened: Condvar,
    /// The beginning of the ids that are refused, and the reply.
    refusal: Mutex<(&'static str, Option<&'static str>)>,
    at_the_end: Box<AtTheEnd>,
}

impl NextHop {
    /// Starts a next hop that accepts all messages.
    pub fn start(addr: SocketAddr) -> Self {
        Self::start_with(addr, |_, promise| promise())
    }

    /// Starts a next hop that calls `at_the_end` at the end of each message.
    pub fn start_with(addr: SocketAddr, at_the_end: impl Fn(&str, &mut dyn FnMut()) + Send + Sync + 'static) -> Self {
        let listener = TcpListener::bind(addr).unwrap();
        let shared = Arc::new(Shared {
            arrived: Mutex::default(),
            carried: Mutex::default(),
            greeted: Mutex::default(),
            is_open: Mutex::new(true),
            opened: Condvar::new(),
            refusal: Mutex::default(),
            at_the_end: Box::new(at_the_end),
        });
        let hop = Self(Arc::clone(&shared));
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let shared = Arc::clone(&shared);
                std::thread::spawn(move || {
                    // A killed node breaks its connections.
                    let _ = converse(&shared, &stream);
                });
            }
        });
        hop
    }

    /// Sets whether it greets clients and accepts messages on open connections. If not, messages wait in the spools.
    pub fn greets(&self, greets: bool) {
        *lock(&self.0.is_open) = greets;
        self.0.opened.notify_all();
    }

    /// Sets the reply with which it refuses every message at the end of the mail data.
    pub fn refuses(&self, reply: Option<&'static str>) {
        self.refuses_only("", reply);
    }

    /// As [`Self::refuses`], for the messages whose id begins with `prefix`.
    pub fn refuses_only(&self, prefix: &'static str, reply: Option<&'static str>) {
        *lock(&self.0.refusal) = (prefix, reply);
    }

    /// The messages that the node `name`, killed between these moments, may send again: the last ones of each of its
    /// connections that arrived at most `within` before. Call this when all messages have arrived, because data in a
    /// socket at the time of the kill is counted later.
    pub fn in_flight(&self, name: &str, [struck, dead]: [Instant; 2], within: Duration) -> Vec<String> {
        let carried = lock(&self.0.carried);
        let own = carried.iter().filter(|one| one.name.starts_with(name) && one.began <= dead);
        let last = own.flat_map(|one| one.messages.iter().rev().take(UNSETTLED_MAX));
        last.filter(|(_, taken)| *taken + within >= struck).map(|(id, _)| id.clone()).collect()
    }

    /// The address and `EHLO` name of every client so far.
    pub fn greeted(&self) -> Vec<(String, String)> {
        lock(&self.0.greeted).iter().map(|(address, name)| (address.to_string(), name.clone())).collect()
    }

    /// How often a message arrived.
    pub fn arrivals(&self, id: &str) -> usize {
        lock(&self.0.arrived).get(id).map_or(0, Vec::len)
    }

    /// The digests of all arrivals of each id.
    pub fn arrived(&self) -> BTreeMap<String, Vec<Digest>> {
        lock(&self.0.arrived).clone()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn converse(shared: &Shared, stream: &TcpStream) -> Result<()> {
    stream.set_nodelay(true)?;
    let (mut reader, mut writer) = (BufReader::new(stream.try_clone()?), stream);
    let wait_until_open = || {
        let mut is_open = lock(&shared.is_open);
        while !*is_open {
            is_open = shared.opened.wait_timeout(is_open, Duration::from_secs(1)).unwrap().0;
        }
    };
    wait_until_open();
    writer.write_all(b"220 hop.example\r\n")?;
    let (mut line, mut place) = (Vec::new(), None);
    loop {
        line.clear();
        if reader.read_until(b'\n', &mut line)? == 0 {
            return Ok(());
        }
        let text = String::from_utf8_lossy(&line).trim_end().to_owned();
        let verb = text.split(' ').next().unwrap_or_default().to_ascii_uppercase();
        match verb.as_str() {
            "EHLO" | "HELO" => {
                let said = text.split(' ').nth(1).unwrap_or_default().to_owned();
                lock(&shared.greeted).insert((stream.peer_addr()?.ip(), said.clone()));
                let mut carried = lock(&shared.carried);
                place = Some(carried.len());
                carried.push(Carried { name: said, began: Instant::now(), messages: Vec::new() });
                drop(carried);
                writer.write_all(b"250-hop.example\r\n250-PIPELINING\r\n250 8BITMIME\r\n")?;
            }
            "DATA" => {
                wait_until_open();
                writer.write_all(b"354 go on\r\n")?;
                let message = mail_data(&mut reader)?;
                let (id, sum) = known_by(&message);
                if let (prefix, Some(reply)) = *lock(&shared.refusal)
                    && id.starts_with(prefix)
                {
                    writer.write_all(format!("{reply}\r\n").as_bytes())?;
                    continue;
                }
                let mut promised = false;
                (shared.at_the_end)(&id, &mut || {
                    // Counted before the reply, so that the node never has more replies than are counted here.
                    lock(&shared.arrived).entry(id.clone()).or_default().push(sum);
                    if let Some(place) = place {
                        lock(&shared.carried)[place].messages.push((id.clone(), Instant::now()));
                    }
                    promised = writer.write_all(b"250 2.0.0 taken\r\n").is_ok();
                });
                if !promised {
                    return Ok(());
                }
            }
            "QUIT" => return writer.write_all(b"221 2.0.0 bye\r\n"),
            _ => writer.write_all(b"250 2.0.0 ok\r\n")?,
        }
    }
}

/// Reads the mail data and removes dot-stuffing.
fn mail_data(reader: &mut impl BufRead) -> Result<Vec<u8>> {
    let (mut message, mut line) = (Vec::new(), Vec::new());
    loop {
        // Lines without a leading dot are taken at once, because a loop over them is slow without optimisation.
        let buffer = reader.fill_buf()?;
        if !buffer.starts_with(b".")
            && let Some(end) = memchr::memmem::find(buffer, b"\n.").or_else(|| memchr::memrchr(b'\n', buffer))
        {
            message.extend_from_slice(&buffer[..=end]);
            reader.consume(end + 1);
            continue;
        }

        line.clear();
        if reader.read_until(b'\n', &mut line)? == 0 {
            return Err(std::io::ErrorKind::UnexpectedEof.into());
        }
        match line.as_slice() {
            b".\r\n" => return Ok(message),
            stuffed if stuffed.starts_with(b".") => message.extend_from_slice(&stuffed[1..]),
            plain => message.extend_from_slice(plain),
        }
    }
}

/// The id of a message, and the digest of what the device wrote: from its first field to the end.
fn known_by(message: &[u8]) -> (String, Digest) {
    let start = message.windows(FIRST_FIELD.len()).position(|part| part == FIRST_FIELD.as_bytes()).unwrap_or(0);
    let own = &message[start..];
    let first = own.split(|byte| *byte == b'\r').next().unwrap_or_default();
    let id = String::from_utf8_lossy(&first[FIRST_FIELD.len().min(first.len())..]).trim().to_owned();
    // A report quotes the header of its message, and is no arrival of it.
    let is_report = memchr::memmem::find(&message[..start], b"report-type=delivery-status").is_some();
    (if is_report { format!("report of {id}") } else { id }, digest(own))
}

#[test]
fn mail_data_is_the_same_in_buffers_of_any_size() {
    let sent = b"..first\r\none.\r\ntwo\r\n..\r\n\r\n...last\r\n.\r\nQUIT\r\n";
    for capacity in 1..=sent.len() {
        let mut reader = BufReader::with_capacity(capacity, &sent[..]);
        assert_eq!(mail_data(&mut reader).unwrap(), b".first\r\none.\r\ntwo\r\n.\r\n\r\n..last\r\n");
        assert_eq!(reader.lines().next().unwrap().unwrap(), "QUIT");
        assert!(mail_data(&mut BufReader::with_capacity(capacity, &sent[..20])).is_err());
    }
}
