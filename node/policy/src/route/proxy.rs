//! The address of an HTTP proxy, as people write it. A password is never part of it.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::SmartHost;
use crate::setting::parsed;

/// Longer than any user name in use.
const USER_BYTES_MAX: usize = 255;

/// An HTTP proxy that opens tunnels (RFC 9110 §9.3.6): `[http://][USER@]HOST:PORT`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct HttpProxy {
    /// Without a weight.
    pub address: SmartHost,
    /// The user of its login; empty: it needs none.
    pub user: String,
}

/// Why a text is not the address of a proxy. Quotes nothing of it, because it may have a password.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProxyError {
    #[error("a proxy is written with host and port, such as proxy.corp.example:3128 or http://proxy.corp.example:3128")]
    Syntax,
    #[error("only an HTTP proxy can be used: its address begins with http://, also for requests by HTTPS")]
    Scheme,
    #[error("the address of a proxy must not have a password, because everyone who may view the cluster can read it")]
    Password,
}

impl FromStr for HttpProxy {
    type Err = ProxyError;
    fn from_str(text: &str) -> Result<Self, ProxyError> {
        let rest = match text.trim().split_once("://") {
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("http") => rest.strip_suffix('/').unwrap_or(rest),
            Some(_) => return Err(ProxyError::Scheme),
            None => text.trim(),
        };
        // The user may have the form of a mail address.
        let (user, address) = rest.rsplit_once('@').unwrap_or(("", rest));
        if user.contains(':') {
            return Err(ProxyError::Password);
        }
        let has_port = address.rsplit_once(':').is_some_and(|(host, _)| !host.contains(':') || host.ends_with(']'));
        if !has_port || address.contains('=') || user.len() > USER_BYTES_MAX || user.contains(char::is_control) {
            return Err(ProxyError::Syntax);
        }
        Ok(Self { address: address.parse().map_err(|_| ProxyError::Syntax)?, user: user.to_owned() })
    }
}

impl fmt::Display for HttpProxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.user.is_empty() {
            write!(f, "{}@", self.user)?;
        }
        self.address.fmt(f)
    }
}

impl TryFrom<String> for HttpProxy {
    type Error = ProxyError;
    fn try_from(text: String) -> Result<Self, ProxyError> {
        text.parse()
    }
}

impl From<HttpProxy> for String {
    fn from(proxy: HttpProxy) -> Self {
        proxy.to_string()
    }
}

parsed!(HttpProxy);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proxies_are_read_as_people_write_them() {
        for (text, expected) in [
            ("proxy.corp.example:3128", Ok("proxy.corp.example:3128")),
            (" HTTP://Proxy:8080/ ", Ok("proxy:8080")),
            ("http://[2001:db8::1]:3128", Ok("[2001:db8::1]:3128")),
            (r"CORP\relay@proxy:3128", Ok(r"CORP\relay@proxy:3128")),
            ("http://relay@corp.example@proxy:3128", Ok("relay@corp.example@proxy:3128")),
            ("http://relay:se@cret@proxy:3128", Err(ProxyError::Password)),
            ("relay:secret@proxy:3128", Err(ProxyError::Password)),
            ("https://proxy:3128", Err(ProxyError::Scheme)),
            ("socks5://proxy:1080", Err(ProxyError::Scheme)),
            ("http://proxy", Err(ProxyError::Syntax)),
            ("2001:db8::1", Err(ProxyError::Syntax)),
            ("http://proxy:3128/proxy.pac", Err(ProxyError::Syntax)),
            ("a\r\nb@proxy:3128", Err(ProxyError::Syntax)),
        ] {
            let read = text.parse::<HttpProxy>().map(|proxy| proxy.to_string());
            assert_eq!(read, expected.map(str::to_owned), "{text:?}");
        }
    }
}
