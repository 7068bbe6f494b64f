//! The mail server behind all routes of the observer. It notes each recipient for which a message has arrived.

use std::collections::BTreeSet;
use std::io::Result;
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use crate::servers::tls_server::{Talk, TlsServer};

/// Begins the addresses that do not exist.
pub const UNKNOWN: &str = "unknown";
/// Begins the addresses that are deferred at their first attempt.
pub const GREYLISTED: &str = "grey";

/// Runs until the process ends.
#[derive(Clone)]
pub(super) struct Mailbox {
    tls: TlsServer,
    /// The reply to the end of all mail data.
    refusal: Option<&'static str>,
    notes: Arc<Mutex<Notes>>,
}

#[derive(Default)]
struct Notes {
    arrived: BTreeSet<String>,
    greylisted: BTreeSet<String>,
    /// Users whose password has changed.
    refused_users: BTreeSet<String>,
}

impl Mailbox {
    /// Listens at this port of all addresses.
    pub(super) fn start(port: u16, tls: &TlsServer, refusal: Option<&'static str>) -> Self {
        let listener = TcpListener::bind(("0.0.0.0", port)).unwrap();
        let mailbox = Self { tls: tls.clone(), refusal, notes: Arc::default() };
        let running = mailbox.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let mailbox = running.clone();
                std::thread::spawn(move || mailbox.serve(stream));
            }
        });
        mailbox
    }

    pub(super) fn has(&self, recipient: &str) -> bool {
        self.notes.lock().unwrap().arrived.contains(recipient)
    }

    pub(super) fn accept_password(&self, user: &str, is_accepted: bool) {
        let users = &mut self.notes.lock().unwrap().refused_users;
        _ = if is_accepted { users.remove(user) } else { users.insert(user.to_owned()) };
    }

    fn serve(&self, mut stream: TcpStream) -> Result<()> {
        stream.set_nodelay(true)?;
        stream.say("220 mail.corp.example ESMTP")?;
        if self.converse(&mut stream, "STARTTLS")? {
            self.converse(&mut self.tls.accept(stream), "AUTH PLAIN XOAUTH2")?;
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
                ["DATA"] => {
                    stream.say("354 go ahead")?;
                    while stream.line()? != "." {}
                    self.notes.lock().unwrap().arrived.extend(recipients.drain(..));
                    stream.say(self.refusal.unwrap_or("250 2.0.0 taken"))?;
                }
                ["QUIT"] => return stream.say("221 2.0.0 bye").map(|()| false),
                _ => stream.say("250 2.0.0 ok")?,
            }
        }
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
