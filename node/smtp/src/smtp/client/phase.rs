//! The phase of a client session. The driver chooses its deadline by it, and error texts name it.

/// What the client waits for; decides the timeout (RFC 5321 §4.5.3.2).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// The greeting.
    Greeting,
    /// The reply to `EHLO` or `HELO`.
    Ehlo,
    /// The reply to `STARTTLS`.
    StartTls,
    /// The TLS handshake.
    Handshake,
    /// The reply to `AUTH`.
    Auth,
    /// The next transaction, from the driver.
    Ready,
    /// The reply to `MAIL` or `RSET`.
    Mail,
    /// The reply to `RCPT`.
    Rcpt,
    /// The reply to `DATA`.
    Data,
    /// The message's bytes, from the driver.
    Body,
    /// The reply to the end of mail data.
    EndOfData,
    /// The reply to `QUIT`.
    Quit,
    /// Nothing: the session has ended.
    Closed,
}

impl Phase {
    pub(super) const ALL: [Self; 13] = [
        Self::Greeting,
        Self::Ehlo,
        Self::StartTls,
        Self::Handshake,
        Self::Auth,
        Self::Ready,
        Self::Mail,
        Self::Rcpt,
        Self::Data,
        Self::Body,
        Self::EndOfData,
        Self::Quit,
        Self::Closed,
    ];

    /// The words for errors. They are stored: see [`FailedAttempt`](super::FailedAttempt).
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Greeting => "the greeting",
            Self::Ehlo => "the reply to EHLO",
            Self::StartTls => "the reply to STARTTLS",
            Self::Handshake => "the TLS handshake",
            Self::Auth => "the reply to AUTH",
            Self::Ready => "the next message",
            Self::Mail => "the reply to MAIL",
            Self::Rcpt => "the reply to RCPT",
            Self::Data => "the reply to DATA",
            Self::Body => "the transfer of mail data",
            Self::EndOfData => "the reply to the end of mail data",
            Self::Quit => "the reply to QUIT",
            Self::Closed => "nothing",
        }
    }
}
