//! The settings of a session: what it offers, requires and forgives, and its limits. Fixed when the session starts;
//! only `XCLIENT` replaces them.

use std::net::IpAddr;
use std::time::Duration;

use crate::mail::ReversePath;
use crate::smtp::{Leniencies, Mechanism};

/// How `EHLO` announces the size limit (RFC 1870).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SizeMode {
    /// `SIZE` with the limit.
    #[default]
    Enabled,
    /// No `SIZE` keyword; the parameter `SIZE=` is refused.
    Disabled,
    /// `SIZE` without a number.
    EnabledWithoutValue,
}

/// How a session uses TLS.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TlsMode {
    /// No TLS.
    #[default]
    Off,
    /// `STARTTLS` is offered.
    Available,
    /// `STARTTLS` is offered and required before `MAIL`.
    Required,
    /// TLS from the first byte (RFC 8314 §3.3). The driver has completed the handshake.
    Implicit,
}

/// Whether the connection is a health check by a front or load balancer, and what it may do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Probe {
    /// A normal client.
    #[default]
    No,
    /// Only `EHLO`, `HELO`, `STARTTLS`, `NOOP`, `RSET`, `HELP` and `QUIT`.
    Shallow,
    /// Also `AUTH`, `MAIL` and `RCPT`, but never mail data.
    Deep,
}

/// The `EHLO` keywords that a connector can switch off or on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Offer {
    /// `PIPELINING` (RFC 2920). Pipelined commands work even when it is not offered.
    pub pipelining: bool,
    /// `SIZE` (RFC 1870).
    pub size: SizeMode,
    /// `DSN` (RFC 3461).
    pub dsn: bool,
    /// `8BITMIME` (RFC 6152).
    pub eight_bit_mime: bool,
    /// `CHUNKING` (RFC 3030).
    pub chunking: bool,
    /// `BINARYMIME` (RFC 3030), only with `CHUNKING`. Off by default, because few next hops accept such a message.
    pub binary_mime: bool,
    /// `SMTPUTF8` (RFC 6531), only with `8BITMIME`.
    pub smtp_utf8: bool,
    /// `REQUIRETLS` (RFC 8689), only inside TLS.
    pub require_tls: bool,
    /// `LIMITS` (RFC 9422), with `RCPTMAX`.
    pub limits: bool,
    /// `ENHANCEDSTATUSCODES` (RFC 2034). Without it, replies carry no enhanced codes.
    pub enhanced_status_codes: bool,
}

impl Offer {
    /// RFC 3030 §3: `BINARYMIME` requires `CHUNKING`.
    pub(super) fn offers_binary_mime(&self) -> bool {
        self.binary_mime && self.chunking
    }

    /// RFC 6531 §3.1: `SMTPUTF8` requires `8BITMIME`.
    pub(in crate::smtp) fn offers_smtp_utf8(&self) -> bool {
        self.smtp_utf8 && self.eight_bit_mime
    }
}

impl Default for Offer {
    fn default() -> Self {
        Self {
            pipelining: true,
            size: SizeMode::Enabled,
            dsn: true,
            eight_bit_mime: true,
            chunking: true,
            binary_mime: false,
            smtp_utf8: true,
            require_tls: true,
            limits: true,
            enhanced_status_codes: true,
        }
    }
}

/// The limits of a session. The defaults are those of Exchange receive connectors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Octets of a message, without dot-stuffing (RFC 1870 §3).
    pub max_message_size: u64,
    /// Octets of a message's header, including the empty line. The header is held in memory until it is complete.
    pub max_header_size: u64,
    /// Recipients per message.
    pub max_recipients: u32,
    /// `Received` fields in a message; more mean a mail loop.
    pub max_hop_count: u32,
    /// Protocol errors allowed; the next one closes the session. 0: no limit.
    pub max_protocol_errors: u32,
    /// Failed logins at which the session is closed. 0: no limit.
    pub max_logon_failures: u32,
    /// Idle time after which the session is closed. RFC 5321 §4.5.3.2.7: at least 5 minutes.
    pub inactivity_timeout: Duration,
    /// Time for the transfer of a message, which gets more the larger it is. On a drained node also the greatest age of
    /// a session.
    pub connection_timeout: Duration,
    /// Age at which a session without a login is closed between two messages.
    pub anonymous_age_max: Duration,
    /// The same after a login.
    pub logged_in_age_max: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            max_message_size: 37_748_736,
            max_header_size: 262_144,
            max_recipients: 200,
            max_hop_count: 60,
            max_protocol_errors: 5,
            max_logon_failures: 3,
            inactivity_timeout: Duration::from_secs(300),
            connection_timeout: Duration::from_secs(600),
            anonymous_age_max: Duration::from_secs(600),
            logged_in_age_max: Duration::from_secs(600),
        }
    }
}

/// The settings of a session.
#[derive(Clone, Debug)]
pub struct SessionConfig {
    /// Appended to every refusal in brackets; nothing if empty.
    pub session_id: String,
    /// Our host name in the greeting and the `EHLO` reply.
    pub fqdn: String,
    /// The greeting, with or without its `220 `; `None`: the default.
    pub banner: Option<String>,
    /// The device's address, from the PROXY header if there is one.
    pub source_addr: IpAddr,
    pub offer: Offer,
    pub tls: TlsMode,
    /// SASL mechanisms offered without TLS; empty unless an administrator allows passwords in the clear.
    pub auth_plaintext: Vec<Mechanism>,
    /// SASL mechanisms offered inside TLS.
    pub auth_tls: Vec<Mechanism>,
    /// If set, logins are completed without a check, and their challenges have these random octets.
    pub unchecked_nonce: Option<[u8; 8]>,
    pub limits: Limits,
    /// Whether `EHLO` and `HELO` need a domain of at least two labels; a client without one is disconnected.
    pub require_ehlo_domain: bool,
    /// Client errors that the connector tolerates.
    pub leniencies: Leniencies,
    /// Whether `MAIL` needs a greeting, also after `STARTTLS`, and `AUTH` and parameters need `EHLO`, as the standards say.
    pub strict_order: bool,
    /// Completes senders without a domain, such as `<root>`.
    pub default_domain: String,
    /// Whether it completes recipients too: only a domain that an administrator has named has their mailboxes.
    pub completes_recipients: bool,
    /// The sender that the connector gives to each message. It also stands for a sender that cannot be read.
    pub rewrite_sender: Option<ReversePath>,
    /// Whether the peer may use `XCLIENT`.
    pub xclient: bool,
    /// Whether each client line is reported as [`super::Action::TranscriptLine`], with secrets masked.
    pub transcript: bool,
    /// Whether the connection is a health check.
    pub probe: Probe,
}

impl SessionConfig {
    /// A session that offers no TLS and no authentication, with default limits.
    #[must_use]
    pub fn new(fqdn: impl Into<String>, source_addr: IpAddr) -> Self {
        let fqdn = fqdn.into();
        Self {
            session_id: String::new(),
            default_domain: fqdn.clone(),
            completes_recipients: false,
            rewrite_sender: None,
            fqdn,
            banner: None,
            source_addr,
            offer: Offer::default(),
            tls: TlsMode::Off,
            auth_plaintext: Vec::new(),
            auth_tls: Vec::new(),
            unchecked_nonce: None,
            limits: Limits::default(),
            require_ehlo_domain: false,
            leniencies: Leniencies::all(),
            strict_order: false,
            xclient: false,
            transcript: false,
            probe: Probe::No,
        }
    }
}
