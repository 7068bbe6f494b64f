//! A device, such as a printer, that sends one message per connection and never retries.

use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use crate::clients::dialog::Dialog;
use crate::harm::is_expected;

/// The result of sending one message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// `250` after the mail data: the relay has taken responsibility for the message.
    Promised(String),
    /// A negative reply.
    Refused(String),
    /// The connection was refused, or ended without a banner.
    NoBanner(String),
    /// The connection ended during the dialogue.
    Broken(String),
}

impl Outcome {
    /// Panics unless the message was refused with a reply of this beginning.
    #[track_caller]
    pub fn demand_refusal(&self, expected: &str) {
        let is_right = matches!(self, Self::Promised(reply) | Self::Refused(reply) if is_expected(reply, expected));
        assert!(is_right, "{self:?} instead of {expected:?}");
    }
}

/// The result of one message and its connection.
pub struct Visit {
    pub outcome: Outcome,
    /// The banner, and the time from the start of the connection until it arrived.
    pub greeted: Option<(String, Duration)>,
}

#[derive(Clone, Copy)]
pub struct Device {
    pub source: IpAddr,
    pub target: SocketAddr,
}

impl Device {
    pub fn new(source: &str, target: SocketAddr) -> Self {
        Self { source: source.parse().unwrap(), target }
    }

    /// Sends one message whose Message-ID is `<id@device.example>`.
    pub fn send(&self, id: &str, recipient: &str) -> Outcome {
        self.visit(id, recipient).outcome
    }

    /// Sends a message like [`Self::send`], with these further lines.
    pub fn send_text(&self, id: &str, recipient: &str, text: &str) -> Outcome {
        self.visit_with(id, recipient, text).outcome
    }

    /// Sends a message like [`Self::send`], and also returns the banner.
    pub fn visit(&self, id: &str, recipient: &str) -> Visit {
        self.visit_with(id, recipient, "")
    }

    fn visit_with(&self, id: &str, recipient: &str, text: &str) -> Visit {
        let began = Instant::now();
        let not_greeted = |outcome| Visit { outcome, greeted: None };
        let mut dialog = match Dialog::connect(self.source, self.target) {
            Ok(dialog) => dialog,
            Err(error) => return not_greeted(Outcome::NoBanner(error.to_string())),
        };
        let banner = match dialog.reply() {
            Ok(reply) if reply.starts_with("220") => reply,
            Ok(reply) => return not_greeted(Outcome::Refused(reply)),
            Err(error) => return not_greeted(Outcome::NoBanner(error.to_string())),
        };
        let greeted = Some((banner, began.elapsed()));
        Visit { outcome: converse(&mut dialog, id, recipient, text), greeted }
    }
}

/// The dialogue after the banner.
fn converse(dialog: &mut Dialog, id: &str, recipient: &str, text: &str) -> Outcome {
    let body = format!(
        "From: <scan@corp.example>\r\nTo: <{recipient}>\r\nMessage-ID: <{id}@device.example>\r\n\
         Subject: {id}\r\n\r\nmessage {id}\r\n{text}.\r\n"
    );
    let steps: [(&str, &str); 4] = [
        ("EHLO device.example", "250"),
        ("MAIL FROM:<scan@corp.example>", "250"),
        (&format!("RCPT TO:<{recipient}>"), "250"),
        ("DATA", "354"),
    ];
    for (line, expected) in steps {
        match dialog.command(line) {
            Ok(reply) if reply.starts_with(expected) => {}
            Ok(reply) => return Outcome::Refused(reply),
            Err(error) => return Outcome::Broken(format!("after {line}: {error}")),
        }
    }
    if let Err(error) = dialog.send(body.as_bytes()) {
        return Outcome::Broken(format!("in the mail data: {error}"));
    }
    let outcome = match dialog.reply() {
        Ok(reply) if reply.starts_with("250") => Outcome::Promised(reply),
        Ok(reply) => Outcome::Refused(reply),
        Err(error) => Outcome::Broken(format!("after the mail data: {error}")),
    };
    let _ = dialog.command("QUIT");
    outcome
}
