//! How long to wait for a next hop, by protocol step (RFC 5321 §4.5.3.2).

use std::time::Duration;

use posthouse_smtp::smtp::client::Phase;

/// Timeouts towards next hops.
#[derive(Clone, Copy, Debug)]
pub struct Deadlines {
    /// The TCP connection. The kernel alone would wait for two minutes.
    pub connect: Duration,
    pub greeting: Duration,
    /// While another next hop could take the message: the greeting and, at a smart host, all that comes before the end
    /// of mail data.
    pub with_alternative: Duration,
    /// A connection hangs when its message has made no progress for so long.
    pub hang: Duration,
    /// `EHLO`, `HELO`, `STARTTLS`, the TLS handshake and `AUTH`.
    pub ehlo: Duration,
    /// `MAIL` and `RSET`.
    pub mail: Duration,
    /// `RCPT`.
    pub rcpt: Duration,
    /// `DATA`.
    pub data_initiation: Duration,
    /// Writing mail data, since the next hop last took any.
    pub data_block: Duration,
    /// The reply to the end of mail data. A shorter timeout causes duplicates.
    pub data_termination: Duration,
    /// `QUIT`: nothing depends on it.
    pub quit: Duration,
}

impl Default for Deadlines {
    fn default() -> Self {
        Self {
            connect: Duration::from_secs(30),
            // RFC 5321 §4.5.3.2.1: at least 5 minutes.
            greeting: Duration::from_secs(5 * 60),
            // Enough for servers that delay their greeting by some seconds, as postscreen(8) does.
            with_alternative: Duration::from_secs(30),
            hang: Duration::from_secs(20),
            // Not in the RFC; as long as `MAIL`.
            ehlo: Duration::from_secs(5 * 60),
            // RFC 5321 §4.5.3.2.2: at least 5 minutes.
            mail: Duration::from_secs(5 * 60),
            // RFC 5321 §4.5.3.2.3: at least 5 minutes.
            rcpt: Duration::from_secs(5 * 60),
            // RFC 5321 §4.5.3.2.4: at least 2 minutes.
            data_initiation: Duration::from_secs(2 * 60),
            // RFC 5321 §4.5.3.2.5: at least 3 minutes.
            data_block: Duration::from_secs(3 * 60),
            // RFC 5321 §4.5.3.2.6: at least 10 minutes.
            data_termination: Duration::from_secs(10 * 60),
            quit: Duration::from_secs(5),
        }
    }
}

impl Deadlines {
    pub(crate) fn of(&self, phase: Phase) -> Duration {
        match phase {
            Phase::Greeting => self.greeting,
            Phase::Ehlo | Phase::StartTls | Phase::Handshake | Phase::Auth => self.ehlo,
            Phase::Ready | Phase::Mail => self.mail,
            Phase::Rcpt => self.rcpt,
            Phase::Data => self.data_initiation,
            Phase::Body => self.data_block,
            Phase::EndOfData => self.data_termination,
            Phase::Quit | Phase::Closed => self.quit,
        }
    }
}
