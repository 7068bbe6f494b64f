//! A device that sends through the virtual IP every few seconds, and never retries. Each message has a recipient of its
//! own.

use std::io::Result;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use super::mailbox::Mailbox;
use crate::faults::netns::inside;
use crate::site::VIRTUAL_IP;
use crate::{Device, Dice, Outcome, Trust, Wire};

/// The pause between two messages is random, so that fronts do not give all of them to one node.
const PAUSE_MS: std::ops::Range<u64> = 1500..3500;
/// A message that has not arrived in this time does not flow.
const LATE_AFTER: Duration = Duration::from_secs(25);

/// What a device sends, and how.
#[derive(Clone)]
pub struct Sender {
    pub source: String,
    /// The recipient. `#` stands for the number of the message.
    pub recipient: String,
    /// On port 587 with TLS, instead of port 25.
    pub login: Option<Login>,
}

#[derive(Clone)]
pub struct Login {
    pub user: String,
    pub password: String,
    pub trust: Trust,
}

/// Sends until it is dropped.
pub struct Flow {
    messages: Arc<Mutex<Vec<Message>>>,
    mailbox: Mailbox,
    stop: Arc<AtomicBool>,
}

#[derive(Clone, Debug)]
pub struct Message {
    pub recipient: String,
    pub sent: Instant,
    is_accepted: bool,
    /// Why it was not accepted.
    pub refusal: Option<String>,
}

impl Flow {
    pub(super) fn start(netns: String, mailbox: Mailbox, sender: Sender, seed: u64) -> Self {
        let flow = Self { messages: Arc::default(), mailbox, stop: Arc::default() };
        let messages = Arc::clone(&flow.messages);
        let stop = Arc::clone(&flow.stop);
        let send_all = move || {
            let mut dice = Dice::new(seed);
            for number in (seed * 100_000..).take_while(|_| !stop.load(Ordering::SeqCst)) {
                let recipient = sender.recipient.replace('#', &number.to_string());
                let (sender, messages) = (sender.clone(), Arc::clone(&messages));
                // A session that hangs must not delay the next message.
                std::thread::spawn(move || sender.send_and_note(recipient, &messages));
                std::thread::sleep(Duration::from_millis(PAUSE_MS.start + dice.roll(PAUSE_MS.end - PAUSE_MS.start)));
            }
        };
        std::thread::spawn(move || inside(Some(&netns), send_all));
        flow
    }

    /// The messages since this moment that were refused, or are late.
    pub fn failed_since(&self, since: Instant) -> Vec<Message> {
        let mut messages = self.missing_since(since);
        messages.retain(|message| message.refusal.is_some() || message.sent.elapsed() > LATE_AFTER);
        messages
    }

    /// The messages since this moment that have not arrived.
    pub fn missing_since(&self, since: Instant) -> Vec<Message> {
        let mut messages = self.messages.lock().unwrap().clone();
        messages.retain(|message| message.sent >= since && !self.mailbox.has(&message.recipient));
        messages
    }

    /// The longest time that an accepted message has taken, or has been under way. A message does not count while a node
    /// must wait for the reply to its data, nor do so many messages that `may_fail`.
    pub fn longest_wait_since(&self, since: Instant, may_fail: usize) -> Duration {
        let messages = self.messages.lock().unwrap();
        let accepted = messages.iter().filter(|message| message.sent >= since && message.is_accepted);
        let waits = accepted.filter(|message| !self.mailbox.owes_reply(&message.recipient)).map(|message| {
            self.mailbox
                .arrival(&message.recipient)
                .unwrap_or_else(Instant::now)
                .saturating_duration_since(message.sent)
        });
        let mut waits: Vec<Duration> = waits.collect();
        waits.sort_unstable();
        waits.into_iter().nth_back(may_fail).unwrap_or_default()
    }

    /// How many of the newest messages have arrived without a gap. The very last message may be under way.
    pub fn arrived_in_a_row(&self, since: Instant) -> usize {
        let messages = self.messages.lock().unwrap();
        let newest = messages.iter().rev().skip(1);
        newest.take_while(|message| message.sent >= since && self.mailbox.has(&message.recipient)).count()
    }

    pub fn sent(&self) -> usize {
        self.messages.lock().unwrap().len()
    }
}

impl Drop for Flow {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::SeqCst);
    }
}

impl Sender {
    fn send_and_note(&self, recipient: String, messages: &Mutex<Vec<Message>>) {
        let place = {
            let mut messages = messages.lock().unwrap();
            messages.push(Message {
                recipient: recipient.clone(),
                sent: Instant::now(),
                is_accepted: false,
                refusal: None,
            });
            messages.len() - 1
        };
        let refusal = self.send(&recipient);
        let message = &mut messages.lock().unwrap()[place];
        message.is_accepted = refusal.is_none();
        message.refusal = refusal;
    }

    /// Returns why the message was not accepted.
    pub fn send(&self, recipient: &str) -> Option<String> {
        if let Some(login) = &self.login {
            return self.submit(login, recipient).err().map(|error| error.to_string());
        }
        let id = recipient.replace('@', ".");
        match Device::new(&self.source, (VIRTUAL_IP, 25).into()).send_text(&id, recipient, &page()) {
            Outcome::Promised(_) => None,
            Outcome::Refused(why) | Outcome::NoBanner(why) | Outcome::Broken(why) => Some(why),
        }
    }

    fn submit(&self, login: &Login, recipient: &str) -> Result<()> {
        let mut wire = Wire::greeted(&self.source, (VIRTUAL_IP, 587).into())?;
        wire.expect_to("EHLO device.example", "250")?;
        let mut wire = wire.starttls(&login.trust)?;
        wire.expect_to("EHLO device.example", "250")?;
        let reply = wire.auth_plain(&login.user, &login.password)?;
        if !reply.starts_with("235") {
            return Err(std::io::Error::other(reply));
        }

        wire.expect_to("MAIL FROM:<scan@corp.example>", "250")?;
        wire.expect_to(&format!("RCPT TO:<{recipient}>"), "250")?;
        wire.expect_to("DATA", "354")?;
        wire.expect_to(&format!("From: <scan@corp.example>\r\nSubject: scan\r\n\r\n{}.", page()), "250")?;
        _ = wire.command("QUIT");
        Ok(())
    }
}

/// More than fits into a packet.
fn page() -> String {
    format!("{}\r\n", "scan ".repeat(14)).repeat(42)
}
