//! The interface between a session and its driver: the actions that a session requests, and the answers.

use crate::mail::trace_header::HeaderFacts;
use crate::mail::{BodyType, Envelope, ForwardPath, Reply, ReversePath, reply};
use crate::smtp::{Leniency, Mechanism, Password, Xclient};

/// What the driver must do, in this order.
///
/// A message is `BeginData` and, once that is permitted, `Header`, any number of `Append`, and `Commit` or `Abort`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Write these bytes to the client.
    Send(Vec<u8>),
    /// Start TLS on the socket once everything before is written. Discard all input read before the handshake. Answered
    /// by `handle_tls_established` or `handle_tls_failed`.
    StartTls,
    /// Check a user name and password. Answered by `handle_auth`.
    CheckAuth {
        /// The user name, without control characters.
        user: String,
        password: Password,
        /// How the client sent it.
        mechanism: Mechanism,
    },
    /// Process a client message of a challenge-response mechanism. Answered by `handle_auth`.
    SaslMessage {
        /// SCRAM-SHA-256, SCRAM-SHA-256-PLUS or EXTERNAL.
        mechanism: Mechanism,
        /// Whether it is the first message of the exchange.
        first: bool,
        /// The message, decoded from base64.
        message: Password,
    },
    /// A login that is refused whatever the password: count it, and delay the answer like that of any failed login.
    /// Answered by `handle_auth`.
    RefuseAuth,
    /// Decide on a sender. Answered by `handle_mail`.
    CheckMail {
        /// The sender.
        reverse_path: ReversePath,
        /// `SIZE=` in octets. The session itself checks it against the limit.
        size: Option<u64>,
        /// `BODY=`.
        body: BodyType,
    },
    /// Decide on a recipient. Answered by `handle_rcpt`.
    CheckRcpt {
        /// The recipient.
        forward_path: ForwardPath,
    },
    /// Prepare to store a message. Answered by `handle_data_ready`.
    BeginData {
        /// The envelope, with at least one recipient.
        envelope: Envelope,
    },
    /// The message's header, unchanged, once, before any of the body. It always ends with an empty line, added if the
    /// message has none, so that header fields that the driver puts first stay in the header.
    Header {
        /// At most `max_header_size` octets, plus the empty line.
        block: Vec<u8>,
        /// Facts from the header that policy and trace fields need.
        facts: HeaderFacts,
    },
    /// The next octets of the body.
    Append(Vec<u8>),
    /// The message is complete: make it durable. Answered by `handle_committed` when it is on disk or has failed.
    Commit {
        /// Size of the message (RFC 1870 §3), without fields that the driver added.
        size: u64,
    },
    /// Discard the current message, if there is one. Not answered.
    Abort,
    /// A trusted proxy names the client it speaks for. Answered by `handle_xclient` with the settings for that client.
    Xclient(Box<Xclient>),
    /// An event to count. Not answered.
    Note(Note),
    /// A client line for the transcript, secrets masked, without its line end. Not answered.
    TranscriptLine(Vec<u8>),
    /// Close the connection after everything before is written. Always the last action.
    Close { reason: CloseReason },
}

/// An event for metrics and logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Note {
    /// The client made an error that its connector tolerates.
    Lenient(Leniency),
    /// `XCLIENT` from an address that may not use it.
    XclientRefused,
    /// A limit refused a message or a recipient. Reported once for each.
    Limit(MessageLimit),
    /// The client stopped in the middle of a message, and its time is over.
    Stalled(Stalled),
    /// An unchecked login is complete: see [`super::Session::claimed_user`].
    Claimed,
    /// The next reply refuses a login only so that the client goes on with another mechanism.
    OtherMechanism,
}

/// Where a client stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stalled {
    /// Between `MAIL` and the mail data.
    Transaction,
    /// In the mail data.
    Data,
    /// After a dot and LF alone, which the client takes for the end of the message.
    DotAndLineFeed,
}

/// A limit per message. A closed set, because it labels a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MessageLimit {
    /// `max_message_size`.
    MessageSize,
    /// `max_header_size`.
    HeaderSize,
    /// `max_recipients`.
    Recipients,
    /// `max_hop_count`.
    Hops,
}

impl MessageLimit {
    pub const ALL: [Self; 4] = [Self::MessageSize, Self::HeaderSize, Self::Recipients, Self::Hops];

    /// The metric label.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::MessageSize => "message_size",
            Self::HeaderSize => "header_size",
            Self::Recipients => "recipients",
            Self::Hops => "hops",
        }
    }

    /// The reply to the client.
    pub(super) fn reply(self) -> Reply {
        match self {
            Self::MessageSize => reply::message_too_large(),
            Self::HeaderSize => reply::header_too_large(),
            Self::Recipients => reply::too_many_recipients(),
            Self::Hops => reply::hop_count_exceeded(),
        }
    }
}

/// The driver's decision on a sender or a recipient.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Accept.
    Permit,
    /// Refuse with this reply. The session continues, unless the reply is a 421.
    Deny(Reply),
    /// Answer, and close.
    Close(Reply),
}

/// The result of a login step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AuthOutcome {
    /// The password is right.
    Accepted,
    /// The client is this user: for mechanisms whose messages only the driver reads.
    AcceptedAs(String),
    /// Send this challenge (the session encodes it in base64) and pass on the client's next message.
    Challenge(Vec<u8>),
    /// The client's message does not follow the mechanism.
    Malformed,
    /// Wrong user or password; the client does not learn which. Counts against `max_logon_failures`.
    Refused,
    /// The credential cannot be checked now, or too many checks are running.
    Unavailable,
    /// Answer, and close.
    Close(Reply),
}

/// Why a session ended. A closed set, because it labels a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum CloseReason {
    /// `QUIT`.
    Quit,
    /// The client disconnected.
    Disconnected,
    /// The driver refused a client, sender or recipient with [`Verdict::Close`] or a 421.
    Refused,
    /// More than `max_protocol_errors`.
    ProtocolErrors,
    /// `max_logon_failures`.
    LogonFailures,
    /// `inactivity_timeout`.
    Inactivity,
    /// `connection_timeout`.
    ConnectionTimeout,
    /// The node shuts down.
    Shutdown,
    /// Input where the client must wait for our reply, after `STARTTLS` or `DATA`; or a `BDAT` chunk of unknown length.
    Synchronization,
    /// Bare CR or LF, or NUL, in mail data.
    LineEndings,
    /// A message so far over its size limit that it is not read to its end.
    Oversize,
    /// An HTTP request, or a TLS handshake without `STARTTLS`.
    NotSmtp,
    /// The TLS handshake failed.
    TlsFailed,
    /// No valid domain in `EHLO`, where `require_ehlo_domain` is set.
    EhloDomain,
    /// An administrator ended it.
    Killed,
}

impl CloseReason {
    /// The reasons that are limits of a session.
    pub const LIMITS: [Self; 4] =
        [Self::ProtocolErrors, Self::LogonFailures, Self::Inactivity, Self::ConnectionTimeout];

    /// The name in logs and metric labels.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Quit => "quit",
            Self::Disconnected => "disconnected",
            Self::Refused => "refused",
            Self::ProtocolErrors => "protocol_errors",
            Self::LogonFailures => "logon_failures",
            Self::Inactivity => "inactivity",
            Self::ConnectionTimeout => "connection_timeout",
            Self::Shutdown => "shutdown",
            Self::Synchronization => "synchronization",
            Self::LineEndings => "line_endings",
            Self::Oversize => "oversize",
            Self::NotSmtp => "not_smtp",
            Self::TlsFailed => "tls_failed",
            Self::EhloDomain => "ehlo_domain",
            Self::Killed => "killed",
        }
    }
}

/// What a session is doing, as shown to administrators.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u8)]
pub enum SessionState {
    /// Greeted; no `EHLO` yet.
    #[default]
    Connected,
    /// TLS handshake.
    Tls,
    /// `AUTH` exchange.
    Login,
    /// Between messages.
    Ready,
    /// `MAIL` was sent.
    Transaction,
    /// Receiving mail data.
    Data,
    /// The complete message is being made durable.
    Commit,
    /// The last replies are being sent.
    Closing,
}

impl SessionState {
    /// All states; each one's index is its discriminant.
    pub const ALL: [Self; 8] = [
        Self::Connected,
        Self::Tls,
        Self::Login,
        Self::Ready,
        Self::Transaction,
        Self::Data,
        Self::Commit,
        Self::Closing,
    ];

    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Connected => "connected",
            Self::Tls => "tls",
            Self::Login => "login",
            Self::Ready => "ready",
            Self::Transaction => "transaction",
            Self::Data => "data",
            Self::Commit => "commit",
            Self::Closing => "closing",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_index_is_its_discriminant() {
        for (number, state) in SessionState::ALL.into_iter().enumerate() {
            assert_eq!(state as usize, number);
        }
    }
}
