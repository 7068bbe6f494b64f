//! `SendConnector`, called route on the command line: which messages it sends, and how: to smart hosts or by MX, with
//! its TLS, credential, source address, limits and retry schedule. Its parts and its rules; `settings` has its table,
//! and `table` selects the route of a message.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};
use std::str::FromStr;

use posthouse_smtp::mail::Domain;
use posthouse_smtp::mail::header_edits::EditError;
use serde::{Deserialize, Serialize};

use super::{OAuthClient, OAuthError, SendConnector};
use crate::connector::{is_certificate_name, is_host_name, is_object_name};
use crate::secret::{HIDDEN, SealedSecret};
use crate::setting::{OutOfBounds, Record};

/// The port of mail between servers (RFC 5321 §2.3.4).
const PORT_DEFAULT: u16 = 25;
/// Enough for about a hundred certificate authorities. A whole browser list belongs in the machine's trust store.
const TLS_CA_BYTES_MAX: usize = 256 * 1024;
/// TLS begins with the connection on these ports: 465 (RFC 8314 §7.3), and 2465 at Amazon SES.
const TLS_ON_CONNECT_PORTS: [u16; 2] = [465, 2465];
/// Longer than any user name in use.
const AUTH_USER_CHARS_MAX: usize = 255;
/// In the name of a redirected route, before its next hop.
const REDIRECTED_TO: &str = "redirected to ";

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
    pub sealed_password: SealedSecret,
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

/// Why a send connector is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SendError {
    /// Empty, too long, or with characters that do not print.
    #[error("name must have 1 to 64 printable characters and no space at either end")]
    Name,
    /// With control characters.
    #[error("comment must have no control characters")]
    Comment,
    #[error(transparent)]
    OutOfBounds(#[from] OutOfBounds),
    #[error(transparent)]
    Headers(#[from] EditError),
    /// No address space.
    #[error("address_spaces must name at least one, such as *, corp.example or *.corp.example")]
    AddressSpaces,
    /// A text that is not an address space.
    #[error("{0:?} is not an address space such as *, corp.example or *.corp.example")]
    AddressSpaceSyntax(String),
    /// No smart host.
    #[error("smart_hosts must name at least one, such as smarthost.corp.example:25, unless the route delivers by MX")]
    SmartHosts,
    /// Both MX and smart hosts.
    #[error("a route delivers by MX or to smart_hosts, not both")]
    MxAndSmartHosts,
    /// Not a valid connector name.
    #[error("connectors must be names of receive connectors")]
    Connectors,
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
    /// Not usable as local addresses.
    #[error("source_addresses must be at most one IPv4 and one IPv6 address of this machine")]
    SourceAddresses,
    /// A text that is not a smart host.
    #[error(
        "{0:?} is not a smart host such as smarthost.corp.example:25, 10.1.2.3:25 or [2001:db8::1]:25, with =WEIGHT behind it for a share"
    )]
    SmartHostSyntax(String),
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

impl SendConnector {
    /// A send connector without address space or smart host.
    #[must_use]
    pub fn new(name: impl Into<String>) -> Self {
        Self { name: name.into(), ..Self::default() }
    }

    /// The route for messages that an administrator redirects to `host`: like `base`, but without the credential and
    /// certificates that belong to its own next hops.
    #[must_use]
    pub fn redirected(base: Option<&Self>, host: SmartHost) -> Self {
        let base = base.cloned().unwrap_or_default();
        Self {
            name: format!("{} {REDIRECTED_TO}{}", base.name, host.address()).trim_start().to_owned(),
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

    /// The name that an administrator gave the route. For a [redirected](Self::redirected) route that of its base.
    #[must_use]
    pub fn configured_name(&self) -> &str {
        match (self.name.rsplit_once(REDIRECTED_TO), self.smart_hosts.as_slice()) {
            (Some((base, to)), [host]) if to == host.address() => base.trim_end(),
            _ => &self.name,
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
        if self.comment.chars().any(char::is_control) {
            return Err(SendError::Comment);
        }
        if self.address_spaces.is_empty() {
            return Err(SendError::AddressSpaces);
        }
        self.check_next_hops()?;
        self.check_tls_and_auth()?;
        self.check_bounds()?;
        self.header_edits().check()?;
        if !self.connectors.iter().all(|name| is_object_name(name)) {
            return Err(SendError::Connectors);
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
            (true, 0) | (false, 1..) => {}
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

    /// Whether the route looks for TLSA records. `by_default` is the cluster's setting.
    #[must_use]
    pub fn uses_dane(&self, by_default: bool) -> bool {
        self.mx && self.tls != SendTls::Off && self.dane.unwrap_or(by_default)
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
        // A URL may have a password before its `@`.
        let shown = text.rsplit_once('@').map_or_else(|| text.to_owned(), |(_, host)| format!("{HIDDEN}@{host}"));
        let error = || SendError::SmartHostSyntax(shown.chars().take(300).collect());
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
    }

    #[test]
    fn numbers_keep_to_their_bounds() {
        type Change = fn(&mut SendConnector);
        let cases: [(Change, &str); 7] = [
            (|route| route.cost = 0, "cost must be from 1 to 100, not 0"),
            (|route| route.max_connections = 0, "max_connections must be from 1 to 1000, not 0"),
            (|route| route.max_messages_per_connection = 0, "max_messages_per_connection must be from 1 to 10000"),
            (|route| route.rate_per_minute = 1_000_001, "rate_per_minute must be from 0 to 1000000, not 1000001 (0: "),
            (|route| route.max_connections_total = Some(1001), "max_connections_total must be from 1 to 1000"),
            (|route| route.retry.glitch_retry_interval_secs = Some(0), "glitch_retry_interval must be from 1 to"),
            (|route| route.retry.message_expiration_timeout_secs = Some(367 * 86_400), "message_expiration_timeout"),
        ];
        for (change, expected) in cases {
            let mut route =
                SendConnector { address_spaces: vec![AddressSpace::All], mx: true, ..SendConnector::new("x") };
            change(&mut route);
            let error = route.check().unwrap_err().to_string();
            assert!(error.starts_with(expected), "{error}");
        }
    }

    #[test]
    fn contradictory_settings_are_refused() {
        type Change = fn(&mut SendConnector);
        let cases: [(Change, SendError); 15] = [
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
                    route.auth =
                        Some(RouteAuth { user: "u".into(), sealed_password: SealedSecret("x".into()), oauth: None });
                },
                SendError::AuthWithMx,
            ),
            (
                |route| {
                    route.auth =
                        Some(RouteAuth { user: String::new(), sealed_password: SealedSecret("x".into()), oauth: None });
                },
                SendError::AuthUser,
            ),
            (|route| (route.tls, route.tls_on_connect) = (SendTls::Off, Some(true)), SendError::TlsOnConnectWithoutTls),
            (
                |route| (route.mx, route.smart_hosts, route.tls_on_connect) = (true, vec![], Some(true)),
                SendError::TlsOnConnectWithMx,
            ),
            (|route| route.source_addresses = vec!["0.0.0.0".parse().unwrap()], SendError::SourceAddresses),
            (
                |route| route.source_addresses = ["192.0.2.1", "192.0.2.2"].map(|ip| ip.parse().unwrap()).to_vec(),
                SendError::SourceAddresses,
            ),
            (|route| route.connectors = vec![String::new()], SendError::Connectors),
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
        base.auth = Some(RouteAuth { user: "u".into(), sealed_password: SealedSecret("x".into()), oauth: None });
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
    fn a_redirected_route_keeps_its_configured_name() {
        let host: SmartHost = "10.1.2.3:26".parse().unwrap();
        for name in ["", "default", "mail redirected to partners"] {
            let base = SendConnector { smart_hosts: vec![host.clone()], ..SendConnector::new(name) };
            let redirected = SendConnector::redirected(Some(&base), host.clone());
            assert_eq!([base.configured_name(), redirected.configured_name()], [name; 2]);
        }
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
        assert_eq!(route.level(), 1);
        for on_connect in [true, false] {
            route.tls_on_connect = Some(on_connect);
            assert_eq!(by_port(&route), [on_connect; 4]);
            assert_eq!(route.level(), 2);
        }
        (route.tls_on_connect, route.tls) = (None, SendTls::Off);
        assert_eq!(by_port(&route), [false; 4], "such a route of an older version works as before");
    }
}
