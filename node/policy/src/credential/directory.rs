//! Directories whose accounts may log in: Active Directory, or another LDAP server. A credential that names a group of
//! a directory gives the members of that group the right to send.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use posthouse_smtp::mail::{Domain, Mailbox};
use serde::{Deserialize, Serialize};

use super::Credential;
use crate::connector::{is_object_name, words};
use crate::secret::SealedSecret;
use crate::setting::Group::General;
use crate::setting::Kind::{List, Number, Pem, Seconds, Text, Word};
use crate::setting::{Reach, Record, parsed, row, settings};

/// What stands for the user name in `user_filter`.
pub const USER_IN_FILTER: &str = "{user}";
const TEXT_CHARS_MAX: u64 = 1024;
const OFFLINE_SECS_MAX: u64 = 30 * 24 * 3600;

settings! {
    /// A directory, and the account with which nodes search it.
    pub struct Directory {
        /// Unique, in lower case.
        name: String = String::new();
        /// Server, as `ldaps://HOST`, or `ldap://HOST` for StartTLS; repeat it for several, which are asked in this
        /// order
        servers: Vec<LdapUrl> = Vec::new() => row(1, List, General).bounds(1, 8).value_name("URL").flag("server");
        /// Account that may read users and groups, such as svc-posthouse@corp.example, or its DN
        user: String = String::new() => row(2, Text, General).bounds(1, TEXT_CHARS_MAX).value_name("NAME");
        /// Its password, sealed.
        sealed_password: SealedSecret = SealedSecret::default();
        /// Authorities of the servers' certificates; empty: those of the machine; --tls-ca-file
        tls_ca: String = String::new() => row(3, Pem, General).bounds(0, 1 << 16).reach(Reach::Files);
        /// How long known accounts still log in while no server answers, such as 72h; 0 stores no password hashes
        offline_for_secs: u64 = 0 => row(4, Seconds, General).bounds(0, OFFLINE_SECS_MAX);
        /// Active Directory, or another server
        kind: DirectoryKind = DirectoryKind::Ad => row(5, Word, General);
        /// DN below which accounts are searched; empty: that of the domain
        base: String = String::new() => row(6, Text, General).bounds(0, TEXT_CHARS_MAX).value_name("DN");
        /// With --kind ldap: how an account is found, such as '(uid={user})'
        user_filter: String = String::new() => row(7, Text, General).bounds(0, TEXT_CHARS_MAX).value_name("FILTER");
        /// Wrong passwords of an account after which no more are tried; 0: the lockout threshold less the number of
        /// nodes
        failures_max: Option<u32> = None => row(8, Number, General).bounds(1, 1000);
        /// How long wrong passwords count, if the lockout policy cannot be read; 0: a day, or 30m with --kind ldap
        failures_window_secs: Option<u64> = None => row(9, Seconds, General).bounds(60, 90 * 24 * 3600).level(4);
        /// What a server has said about its domain.
        domain: DomainFacts = DomainFacts::default();
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DirectoryKind {
    Ad,
    Ldap,
}

words!(DirectoryKind, "a kind of directory", "", {
    Ad => "ad" | "active_directory",
    Ldap => "ldap",
});

/// The names of a domain, in lower case.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DomainFacts {
    /// The DN below which groups are searched.
    pub dn: String,
    /// What stands before the backslash of a user name.
    pub short_name: String,
    /// Its DNS name first, then its other UPN suffixes.
    pub suffixes: Vec<String>,
}

/// A server. There is no LDAP without TLS.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct LdapUrl {
    pub is_start_tls: bool,
    /// A host name or an IPv4 address.
    pub host: String,
    pub port: u16,
}

impl LdapUrl {
    fn usual(is_start_tls: bool) -> (&'static str, u16) {
        if is_start_tls { ("ldap", 389) } else { ("ldaps", 636) }
    }
}

impl FromStr for LdapUrl {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parse = || {
            let text = text.trim().trim_end_matches('/').to_ascii_lowercase();
            let (scheme, rest) = text.split_once("://")?;
            let is_start_tls = [false, true].into_iter().find(|is_start_tls| Self::usual(*is_start_tls).0 == scheme)?;
            let (host, port) = match rest.split_once(':') {
                Some((host, port)) => (host, port.parse().ok().filter(|port| *port > 0)?),
                None => (rest, Self::usual(is_start_tls).1),
            };
            let is_host =
                host.parse::<std::net::Ipv4Addr>().is_ok() || Domain::parse(host).is_ok_and(|name| !name.is_literal());
            is_host.then(|| Self { is_start_tls, host: host.to_owned(), port })
        };
        parse().ok_or_else(|| format!("\"{text}\" is not a server such as ldaps://dc1.corp.example"))
    }
}

impl fmt::Display for LdapUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (scheme, port) = Self::usual(self.is_start_tls);
        write!(f, "{scheme}://{}", self.host)?;
        if self.port == port { Ok(()) } else { write!(f, ":{}", self.port) }
    }
}

impl TryFrom<String> for LdapUrl {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<LdapUrl> for String {
    fn from(url: LdapUrl) -> Self {
        url.to_string()
    }
}

parsed!(LdapUrl);

/// What to search for, from the user name that a device has sent. In lower case.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct LoginName {
    /// `sAMAccountName`, or the name for `user_filter`.
    pub short: Option<String>,
    /// `userPrincipalName`.
    pub principal: Option<String>,
}

impl Directory {
    /// Checks the directory by itself.
    ///
    /// # Errors
    /// The first rule that is broken.
    pub fn check(&self) -> Result<(), String> {
        self.check_bounds().map_err(|error| error.to_string())?;
        let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || matches!(c, '-' | '_' | '.');
        let has_filter = self.user_filter.contains(USER_IN_FILTER) && self.user_filter.starts_with('(');
        let fault = match self.kind {
            _ if !is_object_name(&self.name) || !self.name.chars().all(is_plain) => {
                "the name must have 1 to 64 small letters, digits, dots and hyphens"
            }
            DirectoryKind::Ldap if self.base.is_empty() || !has_filter => {
                "--kind ldap needs --base DN and a --user-filter such as '(uid={user})'"
            }
            DirectoryKind::Ad if !self.user_filter.is_empty() => "--user-filter needs --kind ldap",
            _ => return Ok(()),
        };
        Err(fault.to_owned())
    }

    /// What a user name in lower case means here, and whether it names this very directory. `None`: it is of another
    /// one.
    #[must_use]
    pub fn login_name(&self, typed: &str) -> Option<(LoginName, bool)> {
        let short = |name: &str| LoginName { short: Some(name.to_owned()), principal: None };
        if let Some((domain, name)) = typed.split_once('\\') {
            return (domain == self.domain.short_name && !name.is_empty()).then(|| (short(name), true));
        }
        Some(match typed.rsplit_once('@').filter(|_| self.kind == DirectoryKind::Ad) {
            None => (short(typed), false),
            Some((name, suffix)) => {
                let place = self.domain.suffixes.iter().position(|known| known == suffix);
                let short = (place == Some(0) && !name.is_empty()).then(|| name.to_owned());
                (LoginName { short, principal: Some(typed.to_owned()) }, place.is_some())
            }
        })
    }
}

/// An account, as its directory has described it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Account {
    pub directory: String,
    /// `objectGUID` or `entryUUID`.
    pub id: String,
    /// `corp\scanner`: its name in logs, tracking and quotas.
    pub user: String,
    /// The name by which it is found.
    pub short: String,
    pub principal: String,
    /// The ids of its groups.
    pub groups: BTreeSet<String>,
    pub addresses: Vec<Mailbox>,
    /// Changes with the password.
    pub password_set: String,
    /// When it expires, in unix milliseconds.
    pub expires_at_ms: Option<i64>,
    /// It may log in only at certain times or from certain machines, so only a bind tells. Never cached.
    #[serde(skip)]
    pub is_restricted: bool,
}

impl Account {
    /// Its key among the cached accounts.
    #[must_use]
    pub fn key(&self) -> String {
        format!("{} {}", self.directory, self.id)
    }

    #[must_use]
    pub fn has_name(&self, name: &LoginName) -> bool {
        name.short.as_ref() == Some(&self.short) || name.principal.as_ref() == Some(&self.principal)
    }

    /// Whether a credential is for one of its groups.
    #[must_use]
    pub fn is_in(&self, credential: &Credential) -> bool {
        credential.directory == self.directory && self.groups.contains(&credential.group_id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_names_are_read_as_by_windows() {
        let suffixes = vec!["corp.example".to_owned(), "mail.example".to_owned()];
        let domain = DomainFacts { short_name: "corp".to_owned(), suffixes, ..DomainFacts::default() };
        let directory = Directory { domain, ..Directory::default() };
        for (typed, expected) in [
            ("corp\\scan", Some(("scan", "", true))),
            ("scan", Some(("scan", "", false))),
            ("scan@corp.example", Some(("scan", "scan@corp.example", true))),
            ("scan@mail.example", Some(("", "scan@mail.example", true))),
            ("scan@other.example", Some(("", "scan@other.example", false))),
            ("corp.example\\scan", None),
            ("corp\\", None),
        ] {
            let found = directory.login_name(typed);
            let found = found.as_ref().map(|(name, is_named)| {
                (name.short.as_deref().unwrap_or(""), name.principal.as_deref().unwrap_or(""), *is_named)
            });
            assert_eq!(found, expected, "{typed}");
        }
    }

    #[test]
    fn a_server_is_a_host_with_tls() {
        let read = |text: &str| text.parse::<LdapUrl>().map(|url| url.to_string()).unwrap_or_default();
        assert_eq!(
            ["LDAPS://DC1.corp.example:636/", "ldap://10.0.0.1:3268"].map(read),
            ["ldaps://dc1.corp.example", "ldap://10.0.0.1:3268"]
        );
        assert_eq!(
            ["dc1", "ldapi:///run", "ldaps://", "ldaps://a:0", "ldaps://u@dc1", "ldaps://dc1/dc=x"].map(read),
            [""; 6]
        );
    }
}
