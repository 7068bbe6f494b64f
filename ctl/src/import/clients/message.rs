//! What every kind of log says about a message that the old server accepted.

use std::net::IpAddr;

use jiff::Timestamp;
use posthouse_policy::connector::RecipientDomainPattern;

use super::bounds::{LOG_DOMAINS_MAX, short};
use super::damage::Damage;

pub(super) struct Message {
    pub(super) source: Source,
    pub(super) at: Timestamp,
    /// Equal in all logs that have this message.
    pub(super) key: u64,
    /// Empty for the null sender.
    pub(super) sender: String,
    pub(super) recipients: Recipients,
    /// 0 if the log does not have it.
    pub(super) size: u64,
}

/// The client of a session.
#[derive(Clone)]
pub(super) struct Source {
    pub(super) address: IpAddr,
    pub(super) access: Access,
    /// This and the next two are empty if the log does not have them.
    pub(super) helo: String,
    /// From reverse DNS.
    pub(super) host_name: String,
    pub(super) connector: String,
    /// The log is that of a later hop, so the client may have used a mailbox and not SMTP.
    pub(super) is_hearsay: bool,
}

/// How a client has connected.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Access {
    /// `login` and `mechanism` are empty without a login.
    Known { login: String, mechanism: String, port: u16 },
    /// The log shows neither login nor port. `has_login`: the connector is one for clients that log in.
    Unknown { has_login: bool },
}

impl Source {
    pub(super) fn new(address: IpAddr, access: Access) -> Self {
        let (helo, host_name, connector) = Default::default();
        Self { address, access, helo, host_name, connector, is_hearsay: false }
    }
}

impl Access {
    pub(super) fn has_login(&self) -> bool {
        match self {
            Self::Known { login, .. } => !login.is_empty(),
            Self::Unknown { has_login } => *has_login,
        }
    }
}

/// The TLS of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Tls {
    None,
    /// A version that the cluster does not have.
    Old(&'static str),
    /// TLS 1.2 with a cipher that only old TLS has. The client may have others too.
    OldCipher,
    Current(&'static str),
    /// The log does not have the version.
    Unnamed,
}

impl Tls {
    /// Of a name of OpenSSL or Windows: `TLSv1.2`, `SP_PROT_TLS1_2_SERVER`.
    pub(super) fn named(name: &str) -> Self {
        match name.chars().filter(char::is_ascii_digit).collect::<String>().as_str() {
            "13" => Self::Current("1.3"),
            "12" => Self::Current("1.2"),
            "11" => Self::Old("1.1"),
            "1" | "10" => Self::Old("1.0"),
            "3" => Self::Old("SSL 3"),
            _ => Self::Unnamed,
        }
    }

    /// With the cipher that OpenSSL names, such as `AES128-SHA256`.
    pub(super) fn with_cipher(self, cipher: &str) -> Self {
        self.unless(cipher.starts_with("ECDHE-") && (cipher.contains("-GCM-") || cipher.contains("-CHACHA20")))
    }

    /// With what Exchange logs: `… encryption algorithm CALG_AES_256 with strength 256 bits, MAC hash algorithm
    /// CALG_SHA_384 with strength 0 bits and key exchange algorithm CALG_ECDH_EPHEM …`. Only GCM has a MAC of 0 bits.
    pub(super) fn with_algorithms(self, line: &str) -> Self {
        let after = |words: &str| line.split_once(words).map(|(_, rest)| rest);
        let has_ecdhe = after("key exchange algorithm ").is_none_or(|rest| rest.starts_with("CALG_ECDH"));
        let has_gcm = after("MAC hash algorithm ").is_none_or(|rest| rest.split(' ').nth(3) == Some("0"));
        self.unless(has_ecdhe && has_gcm)
    }

    fn unless(self, has_current_cipher: bool) -> Self {
        if self == Self::Current("1.2") && !has_current_cipher { Self::OldCipher } else { self }
    }

    pub(super) fn word(self) -> &'static str {
        match self {
            Self::None => "no",
            Self::Old(version) | Self::Current(version) => version,
            Self::OldCipher => "1.2",
            Self::Unnamed => "yes",
        }
    }
}

/// The recipients of a message: how many are inside and outside, and one of each domain.
#[derive(Clone, Default)]
pub(super) struct Recipients {
    pub(super) inside: u32,
    pub(super) outside: u32,
    /// Each with whether it is inside.
    pub(super) examples: Vec<(bool, String)>,
    pub(super) has_more_domains: bool,
}

impl Recipients {
    pub(super) fn add(&mut self, address: &str, domains: &OwnDomains) {
        let is_inside = domain_of(address).is_none_or(|domain| domains.contains(domain));
        let count = if is_inside { &mut self.inside } else { &mut self.outside };
        *count = count.saturating_add(1);
        if self.wants(is_inside, address) {
            self.examples.push((is_inside, short(address)));
        }
    }

    /// Whether `address` is the first of its domain, and there is room for it.
    pub(super) fn wants(&mut self, is_inside: bool, address: &str) -> bool {
        let domain = domain_of(address).unwrap_or_default();
        if self.of(is_inside).any(|known| domain_of(known).unwrap_or_default().eq_ignore_ascii_case(domain)) {
            return false;
        }
        let has_room = self.of(is_inside).count() < LOG_DOMAINS_MAX;
        self.has_more_domains |= !has_room;
        has_room
    }

    pub(super) fn of(&self, is_inside: bool) -> impl Iterator<Item = &String> {
        self.examples.iter().filter(move |(inside, _)| *inside == is_inside).map(|(_, address)| address)
    }
}

fn domain_of(address: &str) -> Option<&str> {
    address.rsplit_once('@').map(|(_, domain)| domain)
}

/// The organization's domains, written like accepted domains: `*.corp.example` is that domain with its subdomains.
pub(super) struct OwnDomains(pub(super) Vec<String>);

impl OwnDomains {
    pub(super) fn contains(&self, domain: &str) -> bool {
        self.0.iter().any(|own| match own.strip_prefix("*.") {
            None => own.eq_ignore_ascii_case(domain),
            Some(parent) => std::iter::successors(Some(domain), |rest| Some(rest.split_once('.')?.1))
                .any(|rest| rest.eq_ignore_ascii_case(parent)),
        })
    }
}

/// Parses a value of `--domain`.
pub(super) fn domain(text: &str) -> Result<String, String> {
    match text.parse::<RecipientDomainPattern>() {
        Ok(RecipientDomainPattern::All) | Err(_) => Err("write corp.example or *.corp.example".to_owned()),
        Ok(pattern) => Ok(pattern.to_string()),
    }
}

/// Parses an address of a log, which may have the zone of a link-local address.
pub(super) fn address(text: &str) -> Result<IpAddr, Damage> {
    let bare = text.split('%').next().unwrap_or_default().trim();
    bare.parse::<IpAddr>().map(|address| address.to_canonical()).map_err(|_| Damage::Address(short(text)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exchange_names_gcm_by_a_mac_of_no_bits() {
        for (mac_bits, exchange, expected) in [
            (0, "CALG_ECDH_EPHEM", Tls::Current("1.2")),
            (384, "CALG_ECDH_EPHEM", Tls::OldCipher),
            (0, "CALG_RSA_KEYX", Tls::OldCipher),
        ] {
            let line = format!(
                "TLS protocol SP_PROT_TLS1_2_SERVER negotiation succeeded using bulk encryption algorithm CALG_AES_256 with \
                 strength 256 bits, MAC hash algorithm CALG_SHA_384 with strength {mac_bits} bits and key exchange \
                 algorithm {exchange} with strength 384 bits"
            );
            assert_eq!(Tls::Current("1.2").with_algorithms(&line), expected, "{line}");
        }
    }
}
