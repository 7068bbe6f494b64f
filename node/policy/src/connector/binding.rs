//! `Binding`: the local address and service port of a receive connector.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::ranges::range::canonical_ip;
use super::receive_check::ConnectorError;

/// A local address (or the wildcard of its family) and a service port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Binding {
    /// The address that devices connect to, or `0.0.0.0` or `::` for all of that family.
    pub addr: IpAddr,
    /// The service port: 25, 587, 465.
    pub port: u16,
}

impl Binding {
    /// Parses `0.0.0.0:25` or `[::]:25`.
    ///
    /// [`ConnectorError::BindingSyntax`] if the port is missing or 0, the address is invalid, or it has a zone id.
    pub fn parse(text: &str) -> Result<Self, ConnectorError> {
        let error = || ConnectorError::BindingSyntax(text.chars().take(64).collect());
        let socket: SocketAddr = text.trim().parse().map_err(|_| error())?;
        if socket.port() == 0 || text.contains('%') {
            return Err(error());
        }
        Ok(Self { addr: canonical_ip(socket.ip()), port: socket.port() })
    }

    /// The wildcards of both families on `port`.
    #[must_use]
    pub fn everywhere(port: u16) -> Vec<Self> {
        vec![
            Self { addr: IpAddr::V4(Ipv4Addr::UNSPECIFIED), port },
            Self { addr: IpAddr::V6(Ipv6Addr::UNSPECIFIED), port },
        ]
    }

    /// Whether it covers all addresses of its family.
    #[must_use]
    pub fn is_wildcard(&self) -> bool {
        self.addr.is_unspecified()
    }

    /// Whether the binding covers `local` and `port`. A more specific binding may still take precedence.
    #[must_use]
    pub fn matches(&self, local: IpAddr, port: u16) -> bool {
        let local = canonical_ip(local);
        self.port == port && (self.addr == local || self.is_wildcard() && self.addr.is_ipv4() == local.is_ipv4())
    }
}

impl fmt::Display for Binding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        SocketAddr::new(self.addr, self.port).fmt(f)
    }
}

impl FromStr for Binding {
    type Err = ConnectorError;
    fn from_str(text: &str) -> Result<Self, ConnectorError> {
        Self::parse(text)
    }
}

impl TryFrom<String> for Binding {
    type Error = ConnectorError;
    fn try_from(text: String) -> Result<Self, ConnectorError> {
        Self::parse(&text)
    }
}

impl From<Binding> for String {
    fn from(binding: Binding) -> Self {
        binding.to_string()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn bindings_parse_show_and_match_as_devices_dial() {
        for (text, shown) in
            [("0.0.0.0:25", "0.0.0.0:25"), ("[::]:587", "[::]:587"), ("[::ffff:10.0.0.1]:25", "10.0.0.1:25")]
        {
            assert_eq!(Binding::parse(text).unwrap().to_string(), shown);
        }
        for text in ["", "25", ":25", "0.0.0.0", "0.0.0.0:0", "::25", "[fe80::1%1]:25", "host:25", "0.0.0.0:65536"] {
            assert!(Binding::parse(text).is_err(), "{text}");
        }
        let any = Binding::parse("0.0.0.0:25").unwrap();
        assert!(any.matches("10.0.0.1".parse().unwrap(), 25) && any.matches("::ffff:10.0.0.1".parse().unwrap(), 25));
        assert!(!any.matches("10.0.0.1".parse().unwrap(), 587) && !any.matches("2001:db8::1".parse().unwrap(), 25));
        let one = Binding::parse("10.0.0.1:25").unwrap();
        assert!(one.matches("10.0.0.1".parse().unwrap(), 25) && !one.matches("10.0.0.2".parse().unwrap(), 25));
    }
}
