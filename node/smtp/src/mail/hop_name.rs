//! The name of a next hop, as tracking stores it and errors show it.

use std::fmt;

/// `mx.example:25 [192.0.2.1]`, or without the address if the host is an address or has none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HopName<'a> {
    /// `mx.example:25`, `192.0.2.1:25` or `[2001:db8::1]:25`. A domain alone, if its mail servers are not known.
    pub host_and_port: &'a str,
    pub address: Option<&'a str>,
}

impl<'a> HopName<'a> {
    #[must_use]
    pub fn parse(name: &'a str) -> Self {
        match name.split_once(" [") {
            Some((host_and_port, address)) => Self { host_and_port, address: Some(address.trim_end_matches(']')) },
            None => Self { host_and_port: name, address: None },
        }
    }

    /// The host, without the port and without the brackets of an IPv6 address.
    #[must_use]
    pub fn host(self) -> &'a str {
        let host = match self.host_and_port.strip_prefix('[') {
            Some(address) => address.split(']').next(),
            None => self.host_and_port.split([' ', ':']).next(),
        };
        host.unwrap_or_default()
    }
}

impl fmt::Display for HopName<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.host_and_port)?;
        self.address.map_or(Ok(()), |address| write!(f, " [{address}]"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_read_as_it_was_written() {
        for (host_and_port, address, host) in [
            ("mx.example:25", Some("2001:db8::1"), "mx.example"),
            ("192.0.2.1:25", None, "192.0.2.1"),
            ("[2001:db8::1]:25", None, "2001:db8::1"),
            ("partner.example", None, "partner.example"),
        ] {
            let name = HopName { host_and_port, address };
            assert_eq!((HopName::parse(&name.to_string()), name.host()), (name, host));
        }
    }
}
