//! `SendConnector`, called route on the command line: which messages it sends, and how: to smart hosts or by MX, with
//! its TLS, credential, source address, limits and retry schedule. `route_table` selects the route of a message.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};
use std::str::FromStr;

use posthouse_smtp::mail::{Domain, Mailbox};
use serde::{Deserialize, Serialize};

use super::{OAuthClient, OAuthError};
use crate::connector::{SenderPattern, is_certificate_name, is_host_name, is_object_name};

/// Exchange's cost of an address space.
const COST_DEFAULT: u32 = 1;
/// Exchange's MaxPerDomainOutboundConnections: 20 connections to one next hop.
const MAX_CONNECTIONS_DEFAULT: u32 = 20;
/// The port of mail between servers (RFC 5321 §2.3.4).
const PORT_DEFAULT: u16 = 25;
const LIST_MAX: usize = 1000;
/// Exchange's SmtpMaxMessagesPerConnection.
const MAX_MESSAGES_PER_CONNECTION_DEFAULT: u32 = 20;
/// Enough for about a hundred certificate authorities. A whole browser list belongs in the machine's trust store.
const TLS_CA_BYTES_MAX: usize = 256 * 1024;
/// One year, the longest useful interval.
const RETRY_SECS_MAX: u64 = 366 * 24 * 3600;
/// TLS begins with the connection on these ports: 465 (RFC 8314 §7.3), and 2465 at Amazon SES.
const TLS_ON_CONNECT_PORTS: [u16; 2] = [465, 2465];
/// Longer than any user name in use.
const AUTH_USER_CHARS_MAX: usize = 255;

/// The recipient domains of a send connector.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum AddressSpace {
    /// `*`: every domain, address literals included.
    All,
    /// `*.corp.example`: `corp.example` with every subdomain.
    Subdomains(Domain),
    /// `corp.example`: exactly this domain.
    Exact(Domain),
}

/// A next hop by name or address, with its port and weight.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct SmartHost {
    /// A host name, or an address without brackets.
    pub host: String,
    /// The port; 25 by default.
    pub port: u16,
    /// Its share among the weighted smart hosts. 0, the default: a standby, tried after those in the given order.
    pub weight: u16,
}

/// How a route uses TLS.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SendTls {
    /// Never.
    Off,
    /// If the next hop offers it, without checking its certificate (RFC 7435).
    #[default]
    Opportunistic,
    /// Always, with any certificate; otherwise the message waits.
    Required,
    /// Always, with a certificate of a trusted authority for the next hop's name; otherwise the message waits.
    Verified,
}

crate::connector::words!(SendTls, "a TLS setting", "", {
    Off => "off" | "none",
    Opportunistic => "opportunistic",
    Required => "required",
    Verified => "verified",
});

impl SendTls {
    /// Whether messages are never sent without TLS.
    #[must_use]
    pub fn is_mandatory(self) -> bool {
        matches!(self, Self::Required | Self::Verified)
    }
}

/// The login at a smart host (RFC 4954).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouteAuth {
    /// The user name. With OAuth2, the mailbox.
    pub user: String,
    /// The password, or with OAuth2 the secret, encrypted with the cluster's data key for this route.
    pub sealed_password: String,
    /// With OAuth2: how to get access tokens. Then the secret is never sent to a next hop.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oauth: Option<OAuthClient>,
}

/// The retry schedule of a route where it differs from the node file's `[queue]`, in seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RetryOverride {
    /// Exchange's `QueueGlitchRetryInterval`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub glitch_retry_interval_secs: Option<u64>,
    /// Exchange's `TransientFailureRetryInterval`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub transient_failure_retry_interval_secs: Option<u64>,
    /// Exchange's `MessageRetryInterval`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message_retry_interval_secs: Option<u64>,
    /// Exchange's `OutboundConnectionFailureRetryInterval`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub outbound_connection_failure_retry_interval_secs: Option<u64>,
    /// Exchange's `MessageExpirationTimeout`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message_expiration_timeout_secs: Option<u64>,
    /// Exchange's `DelayNotificationTimeout`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delay_notification_timeout_secs: Option<u64>,
}

impl RetryOverride {
    /// All values with the names of their settings.
    fn values(&self) -> [(&'static str, Option<u64>); 6] {
        [
            ("glitch_retry_interval", self.glitch_retry_interval_secs),
            ("transient_failure_retry_interval", self.transient_failure_retry_interval_secs),
            ("message_retry_interval", self.message_retry_interval_secs),
            ("outbound_connection_failure_retry_interval", self.outbound_connection_failure_retry_interval_secs),
            ("message_expiration_timeout", self.message_expiration_timeout_secs),
            ("delay_notification_timeout", self.delay_notification_timeout_secs),
        ]
    }
}

/// A send connector (route).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SendConnector {
    /// Unique, 1 to 64 printable characters.
    pub name: String,
    /// Text for administrators.
    pub comment: String,
    /// Whether it is used.
    pub enabled: bool,
    /// The recipient domains it is used for.
    pub address_spaces: Vec<AddressSpace>,
    /// Among equally specific address spaces the lowest cost wins.
    pub cost: u32,
    /// Only for messages of these senders; empty: all.
    pub senders: Vec<SenderPattern>,
    /// Only for messages from these receive connectors; empty: all.
    pub connectors: Vec<String>,
    /// Delivers to the recipient domain's MX hosts instead of smart hosts.
    pub mx: bool,
    /// The next hops: weighted ones at random by their share, then the others in this order.
    pub smart_hosts: Vec<SmartHost>,
    pub tls: SendTls,
    /// Whether TLS begins with the connection instead of by `STARTTLS`; `None`: depends on the port.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls_on_connect: Option<bool>,
    /// With `verified`: names accepted in the certificate; empty: the next hop's own name.
    pub tls_names: Vec<String>,
    /// With `verified`: PEM of the authorities to trust; empty: the machine's trust store and the cluster's authority.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub tls_ca_pem: String,
    /// The certificate for next hops that request one: a name, or Exchange's `<I>issuer<S>subject`; `None`: none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls_certificate_name: Option<String>,
    /// The login at the smart hosts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub auth: Option<RouteAuth>,
    /// Concurrent connections per node and destination, which is the route's smart hosts or a recipient domain.
    pub max_connections: u32,
    /// Messages per connection, after which it is closed.
    pub max_messages_per_connection: u32,
    /// Messages per minute, per node and destination; 0: unlimited.
    pub rate_per_minute: u32,
    /// Concurrent connections of all nodes to a destination; `None`: unlimited.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_connections_total: Option<u32>,
    /// Messages per minute of all nodes to a destination; `None`: unlimited.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rate_per_minute_total: Option<u32>,
    /// Messages per hour of all nodes to a destination; `None`: unlimited.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rate_per_hour_total: Option<u32>,
    /// Recipients of one transaction; the others follow in the next one. `None`: 1000.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_recipients_per_message: Option<u32>,
    /// Local addresses to connect from, at most one per address family; empty: chosen by the system. Next hops are
    /// called only by families with an address here.
    pub source_addresses: Vec<IpAddr>,
    /// The name in `EHLO`; `None`: the node's own.
    pub fqdn: Option<String>,
    /// Overrides of the node's retry schedule.
    pub retry: RetryOverride,
    /// The author and sender that the next hop gets instead of a message's own; `None`: unchanged.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rewrite_from: Option<Mailbox>,
    /// On routes by MX: whether certificates are checked by DANE; `None`: as the cluster's setting says.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dane: Option<bool>,
    /// Gets a copy of every message that is accepted for this route; `None`: no copy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub archive_to: Option<Mailbox>,
}

/// Why a send connector is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SendError {
    /// Empty, too long, or with characters that do not print.
    #[error("name must have 1 to 64 printable characters and no space at either end")]
    Name,
    /// Too long, or with control characters.
    #[error("comment must have at most 1024 characters and no control characters")]
    Comment,
    /// No address space, or too many.
    #[error("address_spaces must name 1 to {LIST_MAX}, such as *, corp.example or *.corp.example")]
    AddressSpaces,
    /// A text that is not an address space.
    #[error("{0:?} is not an address space such as *, corp.example or *.corp.example")]
    AddressSpaceSyntax(String),
    /// No smart host, or too many.
    #[error(
        "smart_hosts must name 1 to {LIST_MAX}, such as smarthost.corp.example:25, unless the route delivers by MX"
    )]
    SmartHosts,
    /// Both MX and smart hosts.
    #[error("a route delivers by MX or to smart_hosts, not both")]
    MxAndSmartHosts,
    /// Too many, or not a valid connector name.
    #[error("connectors must name at most {LIST_MAX} receive connectors")]
    Connectors,
    /// Too many.
    #[error("senders must name at most {LIST_MAX}, such as scan@corp.example or @corp.example")]
    Senders,
    /// Not a host name.
    #[error("tls_names must be host names such as mx.partner.example, not {0:?}")]
    TlsNames(String),
    /// Not PEM certificates.
    #[error("tls_ca must be PEM certificates of at most {} KiB", TLS_CA_BYTES_MAX / 1024)]
    TlsCa,
    /// A setting that requires `tls = verified`.
    #[error("tls_names and tls_ca need tls verified")]
    TlsNotVerified,
    /// TLS that begins with the connection cannot be left out.
    #[error("tls_on_connect cannot be used with tls off")]
    TlsOnConnectWithoutTls,
    /// Mail servers of a domain greet before TLS.
    #[error("tls_on_connect belongs to smart_hosts, not to a route that delivers by MX")]
    TlsOnConnectWithMx,
    /// Smart hosts are named by an administrator, not by a domain.
    #[error("dane belongs to a route that delivers by MX; for smart_hosts use tls verified")]
    DaneWithoutMx,
    /// Empty, too long, or with control characters.
    #[error("tls_certificate_name must have 1 to 1024 characters and no control characters")]
    TlsCertificateName,
    /// A client certificate requires TLS.
    #[error("tls_certificate_name cannot be used with tls off")]
    TlsCertificateWithoutTls,
    /// Not a valid user name.
    #[error("auth_user must have 1 to {AUTH_USER_CHARS_MAX} characters and no control characters")]
    AuthUser,
    /// Not valid settings for access tokens.
    #[error(transparent)]
    OAuth(#[from] OAuthError),
    /// A token is a password for an hour.
    #[error("OAuth2 cannot be used with tls off")]
    OAuthWithoutTls,
    /// A login requires smart hosts.
    #[error("auth belongs to smart_hosts, not to a route that delivers by MX")]
    AuthWithMx,
    /// Messages per connection out of range.
    #[error("max_messages_per_connection must be from 1 to 10000, not {0}")]
    MaxMessagesPerConnection(u32),
    /// Rate out of range.
    #[error("rate_per_minute must be at most 1000000 (0: unlimited), not {0}")]
    Rate(u32),
    /// Connections of the whole cluster out of range.
    #[error("max_connections_total must be from 1 to 1000, or unlimited, not {0}")]
    MaxConnectionsTotal(u32),
    /// Rate of the whole cluster out of range.
    #[error("rate_per_minute_total must be from 1 to 1000000, or unlimited, not {0}")]
    RateTotal(u32),
    /// The same.
    #[error("rate_per_hour_total must be from 1 to 1000000, or unlimited, not {0}")]
    HourTotal(u32),
    /// Recipients out of range.
    #[error("max_recipients_per_message must be from 1 to 1000, or unlimited, not {0}")]
    MaxRecipients(u32),
    /// Not usable as local addresses.
    #[error("source_addresses must be at most one IPv4 and one IPv6 address of this machine")]
    SourceAddresses,
    /// An interval out of range.
    #[error("{0} must be from 1 second to 366 days")]
    Retry(&'static str),
    /// A text that is not a smart host.
    #[error(
        "{0:?} is not a smart host such as smarthost.corp.example:25, 10.1.2.3:25 or [2001:db8::1]:25, with =WEIGHT behind it for a share"
    )]
    SmartHostSyntax(String),
    /// Cost out of range.
    #[error("cost must be from 1 to 100, not {0}")]
    Cost(u32),
    /// Connections out of range.
    #[error("max_connections must be from 1 to 1000, not {0}")]
    MaxConnections(u32),
    /// Next hops without SMTPUTF8 would refuse every message.
    #[error("rewrite_from must be an address without 8-bit characters")]
    RewriteFrom,
    /// The same.
    #[error("archive_to must be an address without 8-bit characters")]
    ArchiveTo,
    /// Not a valid host name.
    #[error("fqdn must be a domain name of at most 255 octets")]
    Fqdn,
}

impl Default for SendConnector {
    fn default() -> Self {
        Self::new("")
    }
}

impl SendConnector {
    /// A send connector without address space or smart host.
    #[must_use]
    pub fn new(name: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            comment: String::new(),
            enabled: true,
            address_spaces: Vec::new(),
            cost: COST_DEFAULT,
            senders: Vec::new(),
            connectors: Vec::new(),
            mx: false,
            smart_hosts: Vec::new(),
            tls: SendTls::default(),
            tls_on_connect: None,
            tls_names: Vec::new(),
            tls_ca_pem: String::new(),
            tls_certificate_name: None,
            auth: None,
            max_connections: MAX_CONNECTIONS_DEFAULT,
            max_messages_per_connection: MAX_MESSAGES_PER_CONNECTION_DEFAULT,
            rate_per_minute: 0,
            max_connections_total: None,
            rate_per_minute_total: None,
            rate_per_hour_total: None,
            max_recipients_per_message: None,
            source_addresses: Vec::new(),
            fqdn: None,
            retry: RetryOverride::default(),
            rewrite_from: None,
            dane: None,
            archive_to: None,
        }
    }

    /// The route for messages that an administrator redirects to `host`: like `base`, but without the credential and
    /// certificates that belong to its own next hops.
    #[must_use]
    pub fn redirected(base: Option<&Self>, host: SmartHost) -> Self {
        let base = base.cloned().unwrap_or_default();
        Self {
            name: format!("{} redirected to {}", base.name, host.address()).trim_start().to_owned(),
            mx: false,
            smart_hosts: vec![host],
            tls_on_connect: None,
            tls_names: Vec::new(),
            tls_ca_pem: String::new(),
            tls_certificate_name: None,
            auth: None,
            rewrite_from: None,
            dane: None,
            ..base
        }
    }

    /// Checks the send connector by itself, without the rest of the state.
    ///
    /// # Errors
    /// The first rule that is broken.
    pub fn check(&self) -> Result<(), SendError> {
        if !is_object_name(&self.name) {
            return Err(SendError::Name);
        }
        if self.comment.chars().count() > 1024 || self.comment.chars().any(char::is_control) {
            return Err(SendError::Comment);
        }
        if self.address_spaces.is_empty() || self.address_spaces.len() > LIST_MAX {
            return Err(SendError::AddressSpaces);
        }
        self.check_next_hops()?;
        self.check_tls_and_auth()?;
        if !(1..=100).contains(&self.cost) {
            return Err(SendError::Cost(self.cost));
        }
        if !(1..=1000).contains(&self.max_connections) {
            return Err(SendError::MaxConnections(self.max_connections));
        }
        if !(1..=10_000).contains(&self.max_messages_per_connection) {
            return Err(SendError::MaxMessagesPerConnection(self.max_messages_per_connection));
        }
        if self.rate_per_minute > 1_000_000 {
            return Err(SendError::Rate(self.rate_per_minute));
        }
        let outside = |limit: Option<u32>, max: u32| limit.filter(|limit| !(1..=max).contains(limit));
        if let Some(limit) = outside(self.max_connections_total, 1000) {
            return Err(SendError::MaxConnectionsTotal(limit));
        }
        if let Some(limit) = outside(self.rate_per_minute_total, 1_000_000) {
            return Err(SendError::RateTotal(limit));
        }
        if let Some(limit) = outside(self.rate_per_hour_total, 1_000_000) {
            return Err(SendError::HourTotal(limit));
        }
        if let Some(limit) = outside(self.max_recipients_per_message, 1000) {
            return Err(SendError::MaxRecipients(limit));
        }
        if self.senders.len() > LIST_MAX {
            return Err(SendError::Senders);
        }
        if self.connectors.len() > LIST_MAX || !self.connectors.iter().all(|name| is_object_name(name)) {
            return Err(SendError::Connectors);
        }
        for (setting, secs) in self.retry.values() {
            if secs.is_some_and(|secs| !(1..=RETRY_SECS_MAX).contains(&secs)) {
                return Err(SendError::Retry(setting));
            }
        }
        if self.rewrite_from.as_ref().is_some_and(|address| !address.is_ascii()) {
            return Err(SendError::RewriteFrom);
        }
        if self.archive_to.as_ref().is_some_and(|address| !address.is_ascii()) {
            return Err(SendError::ArchiveTo);
        }
        if self.fqdn.as_ref().is_some_and(|fqdn| !is_host_name(fqdn)) {
            return Err(SendError::Fqdn);
        }
        Ok(())
    }

    fn check_next_hops(&self) -> Result<(), SendError> {
        match (self.mx, self.smart_hosts.len()) {
            (true, 0) | (false, 1..=LIST_MAX) => {}
            (true, _) => return Err(SendError::MxAndSmartHosts),
            (false, _) => return Err(SendError::SmartHosts),
        }
        let usable = |ip: &IpAddr| !ip.is_unspecified() && !ip.is_multicast();
        let fours = self.source_addresses.iter().filter(|ip| ip.is_ipv4()).count();
        let sixes = self.source_addresses.len() - fours;
        if fours > 1 || sixes > 1 || !self.source_addresses.iter().all(usable) {
            return Err(SendError::SourceAddresses);
        }
        Ok(())
    }

    fn check_tls_and_auth(&self) -> Result<(), SendError> {
        if self.tls != SendTls::Verified && !(self.tls_names.is_empty() && self.tls_ca_pem.is_empty()) {
            return Err(SendError::TlsNotVerified);
        }
        let wrong = |name: &&String| !is_host_name(name) && name.parse::<IpAddr>().is_err();
        if let Some(name) = self.tls_names.iter().find(wrong) {
            return Err(SendError::TlsNames(name.chars().take(300).collect()));
        }
        if self.tls_ca_pem.len() > TLS_CA_BYTES_MAX
            || !(self.tls_ca_pem.is_empty() || self.tls_ca_pem.contains("-----BEGIN CERTIFICATE-----"))
            || self.tls_names.len() > LIST_MAX
        {
            return Err(SendError::TlsCa);
        }
        if self.tls_on_connect == Some(true) {
            if self.mx {
                return Err(SendError::TlsOnConnectWithMx);
            }
            if self.tls == SendTls::Off {
                return Err(SendError::TlsOnConnectWithoutTls);
            }
        }
        if self.dane.is_some() && !self.mx {
            return Err(SendError::DaneWithoutMx);
        }
        if let Some(name) = &self.tls_certificate_name {
            if !is_certificate_name(name) {
                return Err(SendError::TlsCertificateName);
            }
            if self.tls == SendTls::Off {
                return Err(SendError::TlsCertificateWithoutTls);
            }
        }
        if let Some(auth) = &self.auth {
            let count = auth.user.chars().count();
            if !(1..=AUTH_USER_CHARS_MAX).contains(&count) || auth.user.chars().any(char::is_control) {
                return Err(SendError::AuthUser);
            }
            if self.mx {
                return Err(SendError::AuthWithMx);
            }
            if let Some(client) = &auth.oauth {
                client.check()?;
                if self.tls == SendTls::Off {
                    return Err(SendError::OAuthWithoutTls);
                }
            }
        }
        Ok(())
    }

    /// Whether TLS begins with a connection to `port`. A route without TLS has none there either.
    #[must_use]
    pub fn is_tls_on_connect(&self, port: u16) -> bool {
        let by_port = !self.mx && self.tls != SendTls::Off && TLS_ON_CONNECT_PORTS.contains(&port);
        self.tls_on_connect.unwrap_or(by_port)
    }

    /// Whether it has settings that nodes of feature level 1 would ignore.
    #[must_use]
    pub fn has_new_settings(&self) -> bool {
        self.tls_on_connect.is_some()
            || self.auth.as_ref().is_some_and(|auth| auth.oauth.is_some())
            || self.rewrite_from.is_some()
            || self.dane.is_some()
            || self.archive_to.is_some()
            || self.max_connections_total.is_some()
            || self.rate_per_minute_total.is_some()
            || self.rate_per_hour_total.is_some()
            || self.max_recipients_per_message.is_some()
    }

    /// The local address for connections to `ip`.
    #[must_use]
    pub fn source_for(&self, ip: IpAddr) -> Option<IpAddr> {
        self.source_addresses.iter().find(|source| source.is_ipv4() == ip.is_ipv4()).copied()
    }
}

impl FromStr for AddressSpace {
    type Err = SendError;
    fn from_str(text: &str) -> Result<Self, SendError> {
        let error = || SendError::AddressSpaceSyntax(text.chars().take(300).collect());
        let name = text.trim();
        if name == "*" {
            return Ok(Self::All);
        }
        let domain = |name: &str| match Domain::parse(name) {
            Ok(domain) if !domain.is_literal() => Ok(domain),
            _ => Err(error()),
        };
        match name.strip_prefix("*.") {
            Some(parent) => domain(parent).map(Self::Subdomains),
            None => domain(name).map(Self::Exact),
        }
    }
}

impl fmt::Display for AddressSpace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::All => f.write_str("*"),
            Self::Subdomains(parent) => write!(f, "*.{parent}"),
            Self::Exact(domain) => domain.fmt(f),
        }
    }
}

impl FromStr for SmartHost {
    type Err = SendError;
    fn from_str(text: &str) -> Result<Self, SendError> {
        let error = || SendError::SmartHostSyntax(text.chars().take(300).collect());
        let text = text.trim();
        let (text, weight) = match text.rsplit_once('=') {
            None => (text, 0),
            Some((text, digits)) if !digits.is_empty() && digits.bytes().all(|b| b.is_ascii_digit()) => {
                (text, digits.parse().map_err(|_| error())?)
            }
            Some(_) => return Err(error()),
        };
        // An IPv6 address without brackets has no port: `2001:db8::1:25` would be ambiguous.
        if let Ok(ip) = text.parse::<Ipv6Addr>() {
            return Ok(Self { host: IpAddr::V6(ip).to_canonical().to_string(), port: PORT_DEFAULT, weight });
        }
        let (host, port) = match text.strip_prefix('[') {
            Some(rest) => {
                let (address, port) = rest.split_once(']').ok_or_else(error)?;
                let address: IpAddr = address.parse().map_err(|_| error())?;
                (address.to_canonical().to_string(), port)
            }
            None => {
                let end = text.find(':').unwrap_or(text.len());
                let (host, port) = text.split_at(end);
                (host.strip_suffix('.').unwrap_or(host).to_ascii_lowercase(), port)
            }
        };
        let port = match port.strip_prefix(':') {
            None if port.is_empty() => PORT_DEFAULT,
            Some(digits) if digits.bytes().all(|b| b.is_ascii_digit()) => digits.parse().map_err(|_| error())?,
            _ => return Err(error()),
        };
        // A name whose last label is a number is a mistyped address (RFC 3696 §2).
        let numeric = host.rsplit('.').next().is_some_and(|label| label.bytes().all(|b| b.is_ascii_digit()));
        let named = is_host_name(&host) && !numeric;
        if port == 0 || !(named || host.parse::<IpAddr>().is_ok()) {
            return Err(error());
        }
        Ok(Self { host, port, weight })
    }
}

impl SmartHost {
    /// `host:port`, without the weight.
    #[must_use]
    pub fn address(&self) -> String {
        if self.host.contains(':') {
            format!("[{}]:{}", self.host, self.port)
        } else {
            format!("{}:{}", self.host, self.port)
        }
    }
}

impl fmt::Display for SmartHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.address())?;
        if self.weight > 0 { write!(f, "={}", self.weight) } else { Ok(()) }
    }
}

macro_rules! string_serde {
    ($($type:ident),+) => {
        $(impl TryFrom<String> for $type {
            type Error = SendError;
            fn try_from(text: String) -> Result<Self, SendError> {
                text.parse()
            }
        }
        impl From<$type> for String {
            fn from(value: $type) -> Self {
                value.to_string()
            }
        })+
    };
}
string_serde!(AddressSpace, SmartHost);

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn smart_hosts_parse_and_show_the_same() {
        for (text, shown) in [
            ("Hub.Corp.Example", "hub.corp.example:25"),
            ("hub.corp.example.:587", "hub.corp.example:587"),
            ("localhost:2525", "localhost:2525"),
            ("10.1.2.3", "10.1.2.3:25"),
            ("[10.1.2.3]:26", "10.1.2.3:26"),
            ("[2001:db8::1]:26", "[2001:db8::1]:26"),
            ("2001:db8::1", "[2001:db8::1]:25"),
            ("[::ffff:10.1.2.3]", "10.1.2.3:25"),
            ("hub.corp.example=3", "hub.corp.example:25=3"),
            ("[2001:db8::1]:26=65535", "[2001:db8::1]:26=65535"),
            ("2001:db8::1=2", "[2001:db8::1]:25=2"),
            ("hub:25=0", "hub:25"),
        ] {
            let host: SmartHost = text.parse().unwrap();
            assert_eq!(host.to_string(), shown);
            assert_eq!(shown.parse::<SmartHost>().unwrap(), host);
        }
        for text in [
            "",
            ":25",
            "hub:",
            "hub:0",
            "hub:65536",
            "hub:+25",
            "hub:x",
            "a b",
            "[::1",
            "[x]:25",
            "10.1.2",
            "10.1.2.300",
            "hub..x",
            "-hub",
            "h\r\nx",
            "hub:25=",
            "hub:25=x",
            "hub:25=65536",
            "=3",
        ] {
            assert!(text.parse::<SmartHost>().is_err(), "{text:?}");
        }
    }

    #[test]
    fn address_spaces_parse_and_show_the_same() {
        for text in ["*", "corp.example", "*.corp.example"] {
            assert_eq!(text.parse::<AddressSpace>().unwrap().to_string(), text);
        }
        for text in ["", "**", "*corp.example", "*.", "[192.0.2.1]", "a@b.example"] {
            assert!(text.parse::<AddressSpace>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_route_needs_a_space_and_a_smart_host() {
        let mut bad = SendConnector::new("x");
        assert_eq!(bad.check(), Err(SendError::AddressSpaces));
        bad.address_spaces = vec![AddressSpace::All];
        assert_eq!(bad.check(), Err(SendError::SmartHosts));
        bad.smart_hosts = vec!["hub.corp.example".parse().unwrap()];
        bad.cost = 0;
        assert_eq!(bad.check(), Err(SendError::Cost(0)));
        bad.cost = 1;
        bad.max_connections = 0;
        assert_eq!(bad.check(), Err(SendError::MaxConnections(0)));
    }

    #[test]
    fn contradictory_settings_are_refused() {
        type Change = fn(&mut SendConnector);
        let cases: [(Change, SendError); 19] = [
            (|route| route.dane = Some(true), SendError::DaneWithoutMx),
            (|route| route.mx = true, SendError::MxAndSmartHosts),
            (|route| route.tls_names = vec!["mx.example".into()], SendError::TlsNotVerified),
            (|route| route.tls_ca_pem = "x".into(), SendError::TlsNotVerified),
            (
                |route| (route.tls, route.tls_names) = (SendTls::Verified, vec!["a b".into()]),
                SendError::TlsNames("a b".into()),
            ),
            (|route| (route.tls, route.tls_ca_pem) = (SendTls::Verified, "x".into()), SendError::TlsCa),
            (|route| route.tls_certificate_name = Some(String::new()), SendError::TlsCertificateName),
            (
                |route| (route.tls, route.tls_certificate_name) = (SendTls::Off, Some("relay".into())),
                SendError::TlsCertificateWithoutTls,
            ),
            (
                |route| {
                    (route.mx, route.smart_hosts) = (true, vec![]);
                    route.auth = Some(RouteAuth { user: "u".into(), sealed_password: "x".into(), oauth: None });
                },
                SendError::AuthWithMx,
            ),
            (
                |route| {
                    route.auth = Some(RouteAuth { user: String::new(), sealed_password: "x".into(), oauth: None });
                },
                SendError::AuthUser,
            ),
            (|route| (route.tls, route.tls_on_connect) = (SendTls::Off, Some(true)), SendError::TlsOnConnectWithoutTls),
            (
                |route| (route.mx, route.smart_hosts, route.tls_on_connect) = (true, vec![], Some(true)),
                SendError::TlsOnConnectWithMx,
            ),
            (|route| route.max_messages_per_connection = 0, SendError::MaxMessagesPerConnection(0)),
            (|route| route.rate_per_minute = 1_000_001, SendError::Rate(1_000_001)),
            (|route| route.source_addresses = vec!["0.0.0.0".parse().unwrap()], SendError::SourceAddresses),
            (
                |route| route.source_addresses = ["192.0.2.1", "192.0.2.2"].map(|ip| ip.parse().unwrap()).to_vec(),
                SendError::SourceAddresses,
            ),
            (|route| route.connectors = vec![String::new()], SendError::Connectors),
            (|route| route.retry.glitch_retry_interval_secs = Some(0), SendError::Retry("glitch_retry_interval")),
            (
                |route| route.retry.message_expiration_timeout_secs = Some(RETRY_SECS_MAX + 1),
                SendError::Retry("message_expiration_timeout"),
            ),
        ];
        for (change, expected) in cases {
            let mut route = SendConnector::new("x");
            route.address_spaces = vec![AddressSpace::All];
            route.smart_hosts = vec!["hub.corp.example".parse().unwrap()];
            assert_eq!(route.check(), Ok(()));
            change(&mut route);
            assert_eq!(route.check(), Err(expected));
        }
    }

    #[test]
    fn redirect_drops_the_routes_credentials() {
        let mut base = SendConnector::new("partner");
        (base.mx, base.tls, base.fqdn) = (true, SendTls::Verified, Some("relay.example".into()));
        base.auth = Some(RouteAuth { user: "u".into(), sealed_password: "x".into(), oauth: None });
        base.tls_on_connect = Some(false);
        base.tls_names = vec!["mx.example".into()];
        base.rewrite_from = Some("relay@corp.example".parse().unwrap());
        base.tls_certificate_name = Some("relay".into());
        let host: SmartHost = "10.1.2.3:26".parse().unwrap();
        let way = SendConnector::redirected(Some(&base), host.clone());
        assert_eq!((way.mx, way.tls, way.fqdn.as_deref()), (false, SendTls::Verified, Some("relay.example")));
        assert_eq!((way.auth, way.tls_names.len(), way.smart_hosts), (None, 0, vec![host.clone()]));
        assert_eq!((way.tls_certificate_name, way.tls_on_connect, way.rewrite_from), (None, None, None));
        assert_eq!(SendConnector::redirected(None, host).name, "redirected to 10.1.2.3:26");
    }

    #[test]
    fn a_route_of_an_older_version_is_read() {
        let old = r#"{"name":"default","comment":"","enabled":true,"address_spaces":["*"],"cost":1,
            "smart_hosts":["hub.corp.example:25"],"tls":"opportunistic","max_connections":20,"fqdn":null}"#;
        let route: SendConnector = serde_json::from_str(old).unwrap();
        assert_eq!(route.check(), Ok(()));
        assert_eq!((route.max_messages_per_connection, route.mx, route.smart_hosts[0].weight), (20, false, 0));
        assert_eq!(route.tls_certificate_name, None);
        // Without the new fields, the stored form is unchanged for nodes that do not know them.
        let stored = serde_json::to_string(&route).unwrap();
        let new =
            ["tls_certificate_name", "tls_on_connect", "rewrite_from", "archive_to", "_total", "_per_message", "dane"];
        assert!(new.iter().all(|field| !stored.contains(field)), "{stored}");
        let old = r#"{"user":"relay","sealed_password":"x"}"#;
        let auth: RouteAuth = serde_json::from_str(old).unwrap();
        assert_eq!((auth.oauth.is_none(), serde_json::to_string(&auth).unwrap().as_str()), (true, old));
    }

    #[test]
    fn tls_begins_with_the_connection_by_port_or_setting() {
        let mut route = SendConnector::new("x");
        let by_port = |route: &SendConnector| [465, 2465, 587, 25].map(|port| route.is_tls_on_connect(port));
        assert_eq!(by_port(&route), [true, true, false, false]);
        assert!(!route.has_new_settings());
        for on_connect in [true, false] {
            route.tls_on_connect = Some(on_connect);
            assert_eq!(by_port(&route), [on_connect; 4]);
            assert!(route.has_new_settings());
        }
        (route.tls_on_connect, route.tls) = (None, SendTls::Off);
        assert_eq!(by_port(&route), [false; 4], "such a route of an older version works as before");
    }
}
