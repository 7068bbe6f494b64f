//! The mail server behind all routes of the observer. It notes each recipient for which a message has arrived.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{ErrorKind, Result};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::table::{Failure, Step};
use crate::servers::tls_server::{Talk, TlsServer};

/// Begins the addresses that do not exist.
pub const UNKNOWN: &str = "unknown";
/// Begins the addresses that are deferred at their first attempt.
pub const GREYLISTED: &str = "grey";

/// The time for each reply of a slow server: too short for any timeout, and too long for a whole message.
const SLOW_REPLY: Duration = Duration::from_secs(18);

/// Runs until the process ends.
#[derive(Clone)]
pub(super) struct Mailbox {
    tls: TlsServer,
    failure: Option<Failure>,
    notes: Arc<Mutex<Notes>>,
}

#[derive(Default)]
struct Notes {
    arrived: BTreeMap<String, Instant>,
    /// Recipients whose mail data was asked for and not answered.
    unanswered: BTreeSet<String>,
    greylisted: BTreeSet<String>,
    /// Users whose password has changed.
    refused_users: BTreeSet<String>,
    restarts: u64,
}

impl Mailbox {
    /// Listens at port 25 of all addresses.
    pub(super) fn start(tls: &TlsServer) -> Self {
        let mailbox = Self { tls: tls.clone(), failure: None, notes: Arc::default() };
        mailbox.clone().listen(25);
        mailbox
    }

    /// Also listens at `port`, and fails there.
    pub(super) fn add_port(&self, port: u16, tls: &TlsServer, failure: Failure) {
        Self { tls: tls.clone(), failure: Some(failure), notes: Arc::clone(&self.notes) }.listen(port);
    }

    fn listen(self, port: u16) {
        let listener = TcpListener::bind(("0.0.0.0", port)).unwrap();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let mailbox = self.clone();
                std::thread::spawn(move || mailbox.serve(stream));
            }
        });
    }

    pub(super) fn has(&self, recipient: &str) -> bool {
        self.arrival(recipient).is_some()
    }

    pub(super) fn arrival(&self, recipient: &str) -> Option<Instant> {
        self.notes.lock().unwrap().arrived.get(recipient).copied()
    }

    /// Whether a node may be waiting for the reply to this message.
    pub(super) fn owes_reply(&self, recipient: &str) -> bool {
        self.notes.lock().unwrap().unanswered.contains(recipient)
    }

    /// Closes the connections that hang or are slow, as the restart of a server does.
    pub(super) fn hang_up(&self) {
        self.notes.lock().unwrap().restarts += 1;
    }

    pub(super) fn accept_password(&self, user: &str, is_accepted: bool) {
        let users = &mut self.notes.lock().unwrap().refused_users;
        _ = if is_accepted { users.remove(user) } else { users.insert(user.to_owned()) };
    }

    fn serve(&self, mut stream: TcpStream) -> Result<()> {
        stream.set_nodelay(true)?;
        self.hesitate(None)?;
        stream.say("220 mail.corp.example ESMTP")?;
        if self.converse(&mut stream, "STARTTLS")? {
            self.hesitate(Some(Step::Handshake))?;
            self.converse(&mut self.tls.accept(stream), "AUTH PLAIN XOAUTH2")?;
        }
        Ok(())
    }

    /// Waits before a step, if that is how it fails.
    fn hesitate(&self, step: Option<Step>) -> Result<()> {
        let pause = match self.failure {
            Some(Failure::Slow) => SLOW_REPLY,
            Some(Failure::HangsAt(at)) if step == Some(at) => Duration::MAX,
            _ => return Ok(()),
        };
        let began = Instant::now();
        let restarts = self.notes.lock().unwrap().restarts;
        while began.elapsed() < pause {
            std::thread::sleep(Duration::from_millis(500));
            if self.notes.lock().unwrap().restarts != restarts {
                return Err(ErrorKind::ConnectionAborted.into());
            }
        }
        Ok(())
    }

    /// Returns whether TLS begins.
    fn converse(&self, stream: &mut impl Talk, extension: &str) -> Result<bool> {
        let mut recipients = Vec::new();
        let mut user = String::new();
        loop {
            let line = stream.line()?;
            let words: Vec<&str> = line.split([' ', '<', '>']).collect();
            self.hesitate(step_of(words[0]))?;
            match words[..] {
                ["EHLO", ..] => stream.say(&format!("250-mail.corp.example\r\n250-8BITMIME\r\n250 {extension}"))?,
                ["STARTTLS"] => return stream.say("220 2.0.0 go ahead").map(|()| true),
                ["AUTH", _, ref response @ ..] => user = self.log_in(stream, response.first().copied())?,
                ["MAIL", ..] if self.notes.lock().unwrap().refused_users.contains(&user) => {
                    return stream.say("421 4.7.0 log in again").map(|()| false);
                }
                ["MAIL", ..] => {
                    recipients.clear();
                    stream.say("250 2.1.0 ok")?;
                }
                ["RCPT", _, recipient, ..] => {
                    let refusal = self.refusal_of(recipient);
                    recipients.extend(refusal.is_none().then(|| recipient.to_owned()));
                    stream.say(refusal.unwrap_or("250 2.1.5 ok"))?;
                }
                ["DATA"] => self.take_data(stream, &recipients)?,
                ["QUIT"] => return stream.say("221 2.0.0 bye").map(|()| false),
                _ => stream.say("250 2.0.0 ok")?,
            }
        }
    }

    fn take_data(&self, stream: &mut impl Talk, recipients: &[String]) -> Result<()> {
        self.notes.lock().unwrap().unanswered.extend(recipients.iter().cloned());
        stream.say("354 go ahead")?;
        while stream.line()? != "." {}
        self.hesitate(Some(Step::EndOfData))?;

        let refusal = match self.failure {
            Some(Failure::Error) => Some("550 5.7.26 This mail is unauthenticated"),
            Some(Failure::DefersData) => Some("451 4.3.0 The virus scanner does not answer"),
            _ => None,
        };
        let mut notes = self.notes.lock().unwrap();
        for recipient in recipients {
            notes.unanswered.remove(recipient);
            if refusal.is_none() {
                notes.arrived.entry(recipient.clone()).or_insert_with(Instant::now);
            }
        }
        drop(notes);
        stream.say(refusal.unwrap_or("250 2.0.0 taken"))
    }

    /// Returns the user of a login with a password. Each token is valid.
    fn log_in(&self, stream: &mut impl Talk, initial_response: Option<&str>) -> Result<String> {
        let response = match initial_response {
            Some(response) => response.to_owned(),
            None => stream.say("334 ").and_then(|()| stream.line())?,
        };
        let response = String::from_utf8(STANDARD.decode(response).unwrap()).unwrap();
        let user = response.split('\0').nth(1).unwrap_or_default();

        let is_refused = self.notes.lock().unwrap().refused_users.contains(user);
        stream.say(if is_refused { "535 5.7.8 Authentication failed" } else { "235 2.7.0 ok" })?;
        Ok(user.to_owned())
    }

    fn refusal_of(&self, recipient: &str) -> Option<&'static str> {
        if self.failure == Some(Failure::DeniesRelay) {
            return Some("550 5.7.54 SMTP; Unable to relay recipient in non-accepted domain");
        }
        if recipient.starts_with(UNKNOWN) {
            return Some("550 5.1.1 User unknown");
        }
        if !recipient.starts_with(GREYLISTED) {
            return None;
        }
        let is_first_attempt = self.notes.lock().unwrap().greylisted.insert(recipient.to_owned());
        is_first_attempt.then_some("450 4.2.0 Greylisted, try again later")
    }
}

fn step_of(verb: &str) -> Option<Step> {
    match verb {
        "EHLO" => Some(Step::Ehlo),
        "STARTTLS" => Some(Step::StartTls),
        "AUTH" => Some(Step::Auth),
        "MAIL" => Some(Step::Mail),
        "RCPT" => Some(Step::Rcpt),
        "DATA" => Some(Step::Data),
        _ => None,
    }
}
