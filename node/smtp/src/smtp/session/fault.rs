//! What was wrong with a refused command, for the record of refusals. Of the client's text, a fault has only names and
//! addresses, because any other line could be a password.

use super::Session;
use crate::mail::Reply;
use crate::smtp::Mechanism;
use crate::smtp::command::CommandError;

/// Faults that wait for the driver; a client can pipeline many bad commands.
const FAULTS_MAX: usize = 8;
const SENT_CHARS_MAX: usize = 150;
const VERBS: [&str; 14] = [
    "EHLO", "HELO", "MAIL", "RCPT", "DATA", "BDAT", "AUTH", "STARTTLS", "RSET", "NOOP", "VRFY", "EXPN", "QUIT",
    "XCLIENT",
];
/// SASL mechanisms that devices know and that are never offered.
const OTHER_MECHANISMS: [&str; 6] = ["DIGEST-MD5", "GSSAPI", "XOAUTH2", "OAUTHBEARER", "SCRAM-SHA-1", "ANONYMOUS"];

/// An error of the client.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Fault {
    /// The command; `None` if it is unknown.
    pub verb: Option<&'static str>,
    /// What the reply does not say.
    pub detail: Option<FaultDetail>,
}

/// See [`Fault`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FaultDetail {
    Syntax {
        error: CommandError,
        /// The line in printable form, if it is a greeting or has a path; else empty.
        sent: String,
    },
    /// `AUTH` with a mechanism that is not offered.
    Mechanism {
        /// `None`: it has no name that we know.
        tried: Option<&'static str>,
        offered: Vec<Mechanism>,
        /// Those that `STARTTLS` would add.
        after_starttls: Vec<Mechanism>,
    },
}

impl FaultDetail {
    pub(super) fn syntax(error: CommandError, line: &[u8]) -> Self {
        let is_quoted = matches!(LineStart::of(line).verb(), Some("EHLO" | "HELO" | "MAIL" | "RCPT"));
        let text = String::from_utf8_lossy(if is_quoted { line } else { b"" });
        let printable = |c: char| if c.is_control() { char::REPLACEMENT_CHARACTER } else { c };
        Self::Syntax { error, sent: text.chars().take(SENT_CHARS_MAX).map(printable).collect() }
    }
}

/// The first octets of a line, enough for its verb.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LineStart([u8; 8]);

impl LineStart {
    pub(super) fn of(line: &[u8]) -> Self {
        Self(std::array::from_fn(|at| line.get(at).copied().unwrap_or_default()))
    }

    fn verb(self) -> Option<&'static str> {
        let word = self.0.split(|byte| !byte.is_ascii_alphabetic()).next().unwrap_or_default();
        VERBS.into_iter().find(|verb| verb.as_bytes().eq_ignore_ascii_case(word))
    }
}

/// The name of a mechanism in upper case, if it is one.
pub(super) fn mechanism_name(name: &str) -> Option<&'static str> {
    Mechanism::find(name).map(Mechanism::as_str).or_else(|| OTHER_MECHANISMS.into_iter().find(|known| *known == name))
}

impl Session {
    /// The fault that `reply`, a line that was sent, answers.
    pub fn take_fault(&mut self, reply: &str) -> Option<Fault> {
        let at = self.faults.iter().position(|(text, _)| reply.ends_with(text))?;
        self.faults.remove(at).map(|(_, fault)| fault)
    }

    pub(super) fn note_fault(&mut self, reply: &Reply, detail: Option<FaultDetail>) {
        // Too many `NOOP` or `RSET` count as errors, and still get their `250`.
        if !(reply.code.is_transient() || reply.code.is_permanent()) {
            return;
        }
        if self.faults.len() == FAULTS_MAX {
            self.faults.pop_front();
        }
        let text = reply.lines.last().map(ToString::to_string).unwrap_or_default();
        self.faults.push_back((text, Fault { verb: self.line_start.verb(), detail }));
    }
}
