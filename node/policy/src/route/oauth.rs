//! How a route gets access tokens for its login (OAuth 2.0, RFC 6749). The secret belongs to [`super::RouteAuth`];
//! tokens are never part of the state.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::SmartHost;

/// Longer than any address, client ID or scope in use.
const TEXT_BYTES_MAX: usize = 1024;
const HTTPS_PORT: u16 = 443;
/// The port of a [`SmartHost`] that names none. No proxy has it.
const SMTP_PORT: u16 = 25;

/// How tokens are requested. The kind of the secret decides it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OAuthGrant {
    /// Client credentials with a client secret (RFC 6749 §4.4).
    ClientSecret,
    /// Client credentials with a certificate, whose key signs each request (RFC 7523 §2.2).
    Certificate,
    /// The key of a Google service account signs each request for the mailbox (RFC 7523 §2.1).
    ServiceAccount,
    /// A refresh token (RFC 6749 §6).
    RefreshToken,
}

crate::connector::words!(OAuthGrant, "an OAuth2 grant", "", {
    ClientSecret => "client_secret",
    Certificate => "certificate",
    ServiceAccount => "service_account",
    RefreshToken => "refresh_token",
});

/// An address that begins with `https://`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct HttpsUrl {
    /// A host name, or an address without brackets.
    pub host: String,
    pub port: u16,
    /// With its first `/` and the query.
    pub path: String,
}

/// What a route's token requests have beside the secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OAuthClient {
    pub grant: OAuthGrant,
    /// The token endpoint of the provider.
    pub token_url: HttpsUrl,
    /// The application, or the service account.
    pub client_id: String,
    /// What the token is for; empty: the provider's default.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub scope: String,
    /// The HTTP proxy to the token endpoint; `None`: no proxy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proxy: Option<SmartHost>,
    /// When the secret expires at the provider, in unix milliseconds; `None`: unknown, or never.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret_expires_at_ms: Option<i64>,
}

/// Why the settings for tokens are invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OAuthError {
    #[error("oauth_token_url must begin with https:// and name a host, not {0:?}")]
    TokenUrl(String),
    #[error("oauth_client_id must have 1 to {TEXT_BYTES_MAX} printable ASCII characters")]
    ClientId,
    #[error("oauth_scope must have at most {TEXT_BYTES_MAX} printable ASCII characters")]
    Scope,
    #[error("oauth_proxy must name host and port, such as proxy.corp.example:3128")]
    Proxy,
}

impl OAuthClient {
    /// Checks the settings by themselves.
    ///
    /// # Errors
    /// The first rule that is broken.
    pub fn check(&self) -> Result<(), OAuthError> {
        let is_plain = |text: &str| text.len() <= TEXT_BYTES_MAX && text.bytes().all(|b| (0x20..0x7f).contains(&b));
        if self.client_id.trim().is_empty() || !is_plain(&self.client_id) {
            return Err(OAuthError::ClientId);
        }
        if !is_plain(&self.scope) {
            return Err(OAuthError::Scope);
        }
        if self.proxy.as_ref().is_some_and(|proxy| proxy.port == SMTP_PORT || proxy.weight > 0) {
            return Err(OAuthError::Proxy);
        }
        Ok(())
    }
}

impl FromStr for HttpsUrl {
    type Err = OAuthError;
    fn from_str(text: &str) -> Result<Self, OAuthError> {
        let error = || OAuthError::TokenUrl(text.chars().take(300).collect());
        let trimmed = text.trim();
        let is_https = trimmed.get(..8).is_some_and(|scheme| scheme.eq_ignore_ascii_case("https://"));
        let rest = trimmed.get(8..).filter(|_| is_https).ok_or_else(error)?;
        let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let path = if path.is_empty() { "/" } else { path };
        // RFC 3986 §3: no spaces; a fragment is never sent.
        if trimmed.len() > TEXT_BYTES_MAX || !path.bytes().all(|b| b.is_ascii_graphic() && b != b'#') {
            return Err(error());
        }
        let after_address = authority.rsplit(']').next().unwrap_or_default();
        let address = match after_address.contains(':') {
            true => authority.to_owned(),
            false => format!("{authority}:{HTTPS_PORT}"),
        };
        let SmartHost { host, port, .. } = address.parse::<SmartHost>().map_err(|_| error())?;
        let is_bare_ipv6 = host.contains(':') && !authority.starts_with('[');
        if is_bare_ipv6 || authority.contains('=') {
            return Err(error());
        }
        Ok(Self { host, port, path: path.to_owned() })
    }
}

impl HttpsUrl {
    /// `host:port`, as in a `CONNECT` request.
    #[must_use]
    pub fn authority(&self) -> String {
        SmartHost { host: self.host.clone(), port: self.port, weight: 0 }.address()
    }
}

impl fmt::Display for HttpsUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let authority = self.authority();
        let shown = match self.port {
            HTTPS_PORT => authority.strip_suffix(":443").unwrap_or(&authority),
            _ => authority.as_str(),
        };
        write!(f, "https://{shown}{}", self.path)
    }
}

impl TryFrom<String> for HttpsUrl {
    type Error = OAuthError;
    fn try_from(text: String) -> Result<Self, OAuthError> {
        text.parse()
    }
}

impl From<HttpsUrl> for String {
    fn from(url: HttpsUrl) -> Self {
        url.to_string()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    const ENTRA: &str = "https://login.microsoftonline.com/corp.example/oauth2/v2.0/token";

    #[test]
    fn token_urls_parse_and_show_the_same() {
        for (text, shown) in [
            (ENTRA, ENTRA),
            ("HTTPS://Oauth2.Googleapis.com/token?a=b", "https://oauth2.googleapis.com/token?a=b"),
            ("https://10.1.2.3:8443", "https://10.1.2.3:8443/"),
            ("https://[2001:db8::1]/token", "https://[2001:db8::1]/token"),
            ("https://[2001:db8::1]:8443/token", "https://[2001:db8::1]:8443/token"),
        ] {
            let url: HttpsUrl = text.parse().unwrap();
            assert_eq!(url.to_string(), shown);
            assert_eq!(shown.parse::<HttpsUrl>().unwrap(), url);
        }
        for text in [
            "",
            "login.microsoftonline.com/token",
            "http://login.microsoftonline.com/token",
            "https://",
            "https:///token",
            "https://user:secret@host/token",
            "https://host:0/token",
            "https://host=3/token",
            "https://2001:db8::1/token",
            "https://host/to ken",
            "https://host/token#part",
            "https://host/\r\nHost: other",
        ] {
            assert!(text.parse::<HttpsUrl>().is_err(), "{text:?}");
        }
    }

    #[test]
    fn incomplete_settings_are_refused() {
        type Change = fn(&mut OAuthClient);
        let good = OAuthClient {
            grant: OAuthGrant::ClientSecret,
            token_url: ENTRA.parse().unwrap(),
            client_id: "6731de76-14a6-49ae-97bc-6eba6914391e".to_owned(),
            scope: "https://outlook.office365.com/.default".to_owned(),
            proxy: Some("proxy.corp.example:3128".parse().unwrap()),
            secret_expires_at_ms: None,
        };
        assert_eq!(good.check(), Ok(()));
        let stored = serde_json::to_string(&good).unwrap();
        assert_eq!(serde_json::from_str::<OAuthClient>(&stored).unwrap(), good);
        let cases: [(Change, OAuthError); 4] = [
            (|client| client.client_id = " ".to_owned(), OAuthError::ClientId),
            (|client| client.client_id = "a\u{1}b".to_owned(), OAuthError::ClientId),
            (|client| client.scope = "a\nb".to_owned(), OAuthError::Scope),
            (|client| client.proxy = Some("proxy.corp.example".parse().unwrap()), OAuthError::Proxy),
        ];
        for (change, expected) in cases {
            let mut client = good.clone();
            change(&mut client);
            assert_eq!(client.check(), Err(expected));
        }
    }
}
