//! Devices that send messages of all kinds as fast as they can, and a record of acknowledged messages: each id with the
//! SHA-256 of its message, to compare with what the next hop received.

use std::collections::BTreeMap;
use std::io::Result;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::Harm;
use crate::clients::wire::Wire;
use crate::dice::Dice;
use crate::servers::next_hop::NextHop;

/// A SHA-256 digest.
pub type Digest = [u8; 32];

/// The first field of every message; its value is the id.
pub const FIRST_FIELD: &str = "X-Ledger: ";
/// Size of a message that gets a file of its own, on its node and on the shadow.
pub const WITH_FILE_BYTES: usize = 6_700_000;
/// Minimum rate in messages per second; a slower run is not a valid test.
pub const MESSAGES_PER_SECOND: f64 = 50.0;

/// The minimum rate for this run. Short runs share the machine with other tests, and demand no rate.
pub fn least_load() -> f64 {
    if crate::dice::is_full() { MESSAGES_PER_SECOND } else { 0.0 }
}

/// Panics if the rate is below the minimum. Returns the messages per second.
#[track_caller]
pub fn demand_load(messages: usize, lasted: Duration) -> f64 {
    let rate = messages as f64 / lasted.as_secs_f64();
    assert!(rate >= least_load(), "only {rate:.0} messages a second: the run is void");
    rate
}

pub fn digest(bytes: &[u8]) -> Digest {
    aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, bytes).as_ref().try_into().unwrap()
}

/// Records acknowledged messages and refusals.
#[derive(Default)]
pub struct Book {
    promised: Mutex<BTreeMap<String, Digest>>,
    /// Replies to the mail data other than `250`, with their counts.
    refused: Mutex<BTreeMap<String, usize>>,
    broken: AtomicUsize,
}

/// The difference between acknowledged and received messages.
#[derive(Debug, Default)]
pub struct Account {
    pub promised: usize,
    /// Acknowledged and not received.
    pub lost: Vec<String>,
    /// Received with changed content.
    pub altered: Vec<String>,
    /// Number of repeated deliveries.
    pub duplicates: usize,
    /// The highest number of deliveries of one message.
    pub most: usize,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Book {
    pub fn promised(&self) -> usize {
        lock(&self.promised).len()
    }

    pub fn promise(&self, id: &str, sum: Digest) {
        assert!(lock(&self.promised).insert(id.to_owned(), sum).is_none(), "{id} was sent twice");
    }

    /// Every reply other than `250`, with its count.
    pub fn refusals(&self) -> BTreeMap<String, usize> {
        lock(&self.refused).clone()
    }

    pub fn broken(&self) -> usize {
        self.broken.load(Ordering::SeqCst)
    }

    /// Compares the record with what has arrived so far.
    pub fn account(&self, hop: &NextHop) -> Account {
        let (promised, arrived) = (lock(&self.promised).clone(), hop.arrived());
        let mut account = Account { promised: promised.len(), ..Account::default() };
        for (id, sum) in promised {
            let copies = arrived.get(&id).map(Vec::as_slice).unwrap_or_default();
            if copies.is_empty() {
                account.lost.push(id);
            } else if copies.iter().any(|copy| *copy != sum) {
                account.altered.push(id);
            }
        }
        account.duplicates = arrived.values().map(|copies| copies.len().saturating_sub(1)).sum();
        account.most = arrived.values().map(Vec::len).max().unwrap_or(0);
        account
    }

    /// Waits until all acknowledged messages have arrived, or none has arrived for `quiet`: missing messages are then
    /// lost.
    pub fn settle(&self, hop: &NextHop, quiet: Duration) -> Account {
        let (mut missing, mut since) = (usize::MAX, Instant::now());
        loop {
            let account = self.account(hop);
            if account.lost.len() < missing {
                (missing, since) = (account.lost.len(), Instant::now());
            }
            if missing == 0 || since.elapsed() > quiet {
                return account;
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}

impl Account {
    /// Panics if a message was lost or changed.
    #[track_caller]
    pub fn demand_whole(&self) {
        let some = |ids: &[String]| ids.iter().take(5).cloned().collect::<Vec<_>>();
        Harm::Lost.rule_out(|| {
            assert!(self.lost.is_empty(), "LOST {} of {}: {:?} …", self.lost.len(), self.promised, some(&self.lost));
        });
        Harm::Altered.rule_out(|| {
            assert!(self.altered.is_empty(), "ALTERED {}: {:?} …", self.altered.len(), some(&self.altered));
        });
    }

    /// Panics unless each message has arrived unchanged, and none more often than this.
    #[track_caller]
    pub fn demand_at_most(&self, times: usize) {
        self.demand_whole();
        Harm::Repeated.rule_out(|| assert!(self.most <= times, "REPEATED: a message has arrived {} times", self.most));
    }
}

/// How a message is sent.
#[derive(Clone, Copy, Debug)]
enum Manner {
    OneByOne,
    Pipelined,
    Chunked,
}

pub struct Load<'a> {
    pub target: SocketAddr,
    pub book: &'a Book,
    /// Prefix of every id.
    pub prefix: &'a str,
    /// The pause of each connection after each message.
    pub pace: Duration,
    /// Size of every message; `None` for random sizes.
    pub bytes: Option<usize>,
    pub seed: u64,
}

static NUMBER: AtomicU64 = AtomicU64::new(0);

impl Load<'_> {
    /// Sends from this many devices at the same time until `stop`. Reopens connections that end.
    pub fn run(&self, devices: u64, stop: &AtomicBool) {
        std::thread::scope(|scope| {
            for device in 0..devices {
                scope.spawn(move || {
                    let mut dice = Dice::new(self.seed.wrapping_add(device));
                    while !stop.load(Ordering::SeqCst) {
                        if self.session(device, &mut dice, stop).is_err() {
                            self.book.broken.fetch_add(1, Ordering::SeqCst);
                            std::thread::sleep(Duration::from_millis(20));
                        }
                    }
                });
            }
        });
    }

    /// Sends this many messages over one connection.
    ///
    /// # Errors
    /// When the connection ends early.
    pub fn send(&self, messages: usize) -> Result<()> {
        let mut dice = Dice::new(self.seed);
        let mut wire = self.greeted(0)?;
        (0..messages).try_for_each(|_| self.message(&mut wire, &mut dice))
    }

    /// Sends this many messages from each of the devices at the same time, and requires a `250` for each. Returns the
    /// time taken.
    pub fn burst(&self, devices: u64, messages: usize) -> Duration {
        let began = Instant::now();
        std::thread::scope(|scope| {
            for device in 0..devices {
                scope.spawn(move || {
                    let mut dice = Dice::new(self.seed.wrapping_add(device));
                    let mut wire = self.greeted(device).unwrap();
                    (0..messages).for_each(|_| self.message(&mut wire, &mut dice).unwrap());
                });
            }
        });
        began.elapsed()
    }

    fn greeted(&self, device: u64) -> Result<Wire> {
        let mut wire = Wire::connect(format!("127.0.31.{}", 1 + device % 250).parse().unwrap(), self.target)?;
        self.expect(&mut wire, "220")?;
        wire.send("EHLO device.example\r\n")?;
        self.expect(&mut wire, "250")?;
        Ok(wire)
    }

    /// Reads a reply, and records it if it is not the expected one.
    fn expect(&self, wire: &mut Wire, wanted: &str) -> Result<()> {
        let reply = wire.reply()?;
        if reply.starts_with(wanted) {
            return Ok(());
        }
        // Without the session id at the end of some replies.
        let known = reply.split(" [").next().unwrap_or_default().to_owned();
        *lock(&self.book.refused).entry(known).or_default() += 1;
        Err(std::io::Error::other(reply))
    }

    fn session(&self, device: u64, dice: &mut Dice, stop: &AtomicBool) -> Result<()> {
        let mut wire = self.greeted(device)?;
        for _ in 0..1 + dice.roll(8) {
            if stop.load(Ordering::SeqCst) {
                break;
            }
            self.message(&mut wire, dice)?;
            std::thread::sleep(self.pace);
        }
        wire.send("QUIT\r\n")
    }

    fn message(&self, wire: &mut Wire, dice: &mut Dice) -> Result<()> {
        let id = format!("{}-{:07}", self.prefix, NUMBER.fetch_add(1, Ordering::SeqCst));
        let message = message(&id, self.bytes.unwrap_or_else(|| size(dice)));
        let sum = digest(&message);
        let lines = ["MAIL FROM:<scan@corp.example>\r\n", "RCPT TO:<x@partner.example>\r\n", "DATA\r\n"];
        let steps = [(lines[0], "250"), (lines[1], "250"), (lines[2], "354")];
        let manner = *dice.one_of(&[Manner::OneByOne, Manner::Pipelined, Manner::Chunked]);
        match manner {
            Manner::OneByOne => {
                for (line, wanted) in steps {
                    wire.send(line)?;
                    self.expect(wire, wanted)?;
                }
            }
            Manner::Pipelined => {
                wire.send(lines.concat())?;
                steps.iter().try_for_each(|(_, wanted)| self.expect(wire, wanted))?;
            }
            Manner::Chunked => {
                for (line, wanted) in &steps[..2] {
                    wire.send(line)?;
                    self.expect(wire, wanted)?;
                }
            }
        }
        match manner {
            // No line of these messages begins with a dot, so none needs dot-stuffing.
            Manner::OneByOne | Manner::Pipelined => wire.send(&message).and_then(|()| wire.send(".\r\n"))?,
            Manner::Chunked => {
                let (first, rest) = message.split_at(message.len() / 3);
                wire.send(format!("BDAT {}\r\n", first.len()))?;
                wire.send(first)?;
                self.expect(wire, "250")?;
                wire.send(format!("BDAT {} LAST\r\n", rest.len())).and_then(|()| wire.send(rest))?;
            }
        }
        self.expect(wire, "250")?;
        self.book.promise(&id, sum);
        Ok(())
    }
}

/// A realistic size: most messages are small, some are as large as scans, and a few exceed every size limit at which
/// the spool changes its storage method.
fn size(dice: &mut Dice) -> usize {
    match dice.roll(100) {
        0..70 => 200 + dice.roll(3_000) as usize,
        70..92 => 4_000 + dice.roll(60_000) as usize,
        92..99 => 200_000 + dice.roll(400_000) as usize,
        _ if dice.roll(5) == 0 => WITH_FILE_BYTES,
        _ => 1_200_000 + dice.roll(1_000_000) as usize,
    }
}

/// Creates a unique message of about this many bytes.
pub fn message(id: &str, bytes: usize) -> Vec<u8> {
    let mut message = format!(
        "{FIRST_FIELD}{id}\r\nFrom: <scan@corp.example>\r\nTo: <x@partner.example>\r\n\
         Date: Wed, 25 Nov 2026 12:00:00 +0000\r\nMessage-ID: <{id}@device.example>\r\nSubject: {id}\r\n\r\n"
    )
    .into_bytes();
    // Without optimisation, formatting each line would take longer than sending it.
    let mut line = format!("{id} 00000000 {}\r\n", "x".repeat(50)).into_bytes();
    while message.len() < bytes {
        message.extend_from_slice(&line);
        let mut digit = id.len() + 8;
        while line[digit] == b'9' {
            line[digit] = b'0';
            digit -= 1;
        }
        line[digit] += 1;
    }
    message
}
