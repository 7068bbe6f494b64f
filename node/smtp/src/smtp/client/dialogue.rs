//! The commands and replies of a session, for the send log. Only known commands are recorded as they are, so that no
//! login and no content can get there.

use super::{Action, Client};
use crate::mail::Reply;

/// Stands for what a login has sent or received.
const MASK: &str = "***";

/// A line without its line end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DialogueLine {
    Sent(String),
    Received(String),
}

impl Client {
    /// Records the dialogue from now on. The driver takes it with [`Client::take_dialogue`].
    pub fn record_dialogue(&mut self) {
        self.dialogue = Some(Vec::new());
    }

    /// The lines since the last call.
    pub fn take_dialogue(&mut self) -> Vec<DialogueLine> {
        self.dialogue.as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// Sends commands, never content.
    pub(super) fn send(&mut self, commands: Vec<u8>) {
        self.note_sent(&commands);
        self.actions.push_back(Action::Send(commands));
    }

    pub(super) fn note_sent(&mut self, commands: &[u8]) {
        let Some(dialogue) = &mut self.dialogue else { return };
        let shown = |line: &str| match line.split(' ').collect::<Vec<_>>()[..] {
            ["EHLO" | "HELO" | "MAIL" | "RCPT" | "BDAT", _, ..]
            | ["AUTH", _]
            | ["STARTTLS" | "DATA" | "RSET" | "QUIT" | "."] => line.to_owned(),
            ["AUTH", mechanism, ..] => format!("AUTH {mechanism} {MASK}"),
            _ => MASK.to_owned(),
        };
        dialogue.extend(String::from_utf8_lossy(commands).lines().map(shown).map(DialogueLine::Sent));
    }

    pub(super) fn note_received(&mut self, reply: &Reply) {
        let Some(dialogue) = &mut self.dialogue else { return };
        dialogue.push(DialogueLine::Received(if reply.code.0 == 334 {
            format!("334 {MASK}")
        } else {
            reply.to_string()
        }));
    }
}
