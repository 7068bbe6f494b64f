//! Connections to directories (RFC 4511), only over TLS with a checked certificate. The only module that names `ldap3`.
//! That library panics on malformed replies, which here means that the server has failed. Referrals are never followed.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Fuse};
pub use ldap3::ldap_escape;
use ldap3::{
    Ldap, LdapConnAsync, LdapConnSettings, LdapResult, Scope, SearchEntry, SearchOptions, SearchResult, StdStream,
};
use posthouse_policy::credential::LdapUrl;
use posthouse_runtime::hosts::{HostError, first_connection};
use tokio::time::timeout;

use crate::Outbound;
use crate::connections::handshake::{HandshakeFault, handshake_fault};

/// Time limit of the connection with its TLS, and of each request.
const LDAP_TIMEOUT: Duration = Duration::from_secs(3);
/// Time limit for the name of a server without a known address. A resolver leaves a silent name server after 5 s.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(6);
/// RFC 4511 §4.1.9.
const SIZE_LIMIT_EXCEEDED: u32 = 4;
const NO_SUCH_OBJECT: u32 = 32;
const INVALID_DN: u32 = 34;
const INVALID_CREDENTIALS: u32 = 49;
const TEXT_CHARS_MAX: usize = 200;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LdapError {
    /// A bind was refused. The text of Active Directory says why.
    #[error("the name or the password is refused ({0})")]
    Refused(String),
    #[error("{0}")]
    Failed(String),
}

/// What a search looks at.
#[derive(Clone, Copy, Debug)]
pub enum Depth {
    Entry,
    /// The entry and all below it, for at most so many results.
    Below(i32),
}

/// An entry with its attributes.
#[derive(Clone, Debug, Default)]
pub struct LdapEntry {
    pub dn: String,
    /// By name in lower case.
    attributes: HashMap<String, Vec<Vec<u8>>>,
}

impl LdapEntry {
    #[must_use]
    pub fn values(&self, attribute: &str) -> &[Vec<u8>] {
        self.attributes.get(&attribute.to_ascii_lowercase()).map_or(&[], Vec::as_slice)
    }

    pub fn texts<'a>(&'a self, attribute: &str) -> impl Iterator<Item = &'a str> + use<'a> {
        self.values(attribute).iter().filter_map(|value| std::str::from_utf8(value).ok())
    }

    #[must_use]
    pub fn text(&self, attribute: &str) -> Option<&str> {
        self.texts(attribute).next()
    }

    #[must_use]
    pub fn number(&self, attribute: &str) -> Option<i64> {
        self.text(attribute)?.parse().ok()
    }
}

impl From<SearchEntry> for LdapEntry {
    /// The library takes a binary value for a text if it happens to be UTF-8.
    fn from(entry: SearchEntry) -> Self {
        let texts =
            entry.attrs.into_iter().map(|(name, all)| (name, all.into_iter().map(String::into_bytes).collect()));
        let mut attributes = HashMap::<String, Vec<Vec<u8>>>::new();
        for (name, values) in texts.chain(entry.bin_attrs) {
            attributes.entry(name.to_ascii_lowercase()).or_default().extend::<Vec<Vec<u8>>>(values);
        }
        Self { dn: entry.dn, attributes }
    }
}

/// A connection. It has no task of its own, and ends when it is dropped.
pub struct LdapConnection {
    ldap: Ldap,
    driver: Fuse<BoxFuture<'static, ()>>,
}

impl Outbound {
    /// Connects to a server. `tls_ca` has its authorities, unless those of the machine apply.
    ///
    /// # Errors
    /// Why there is no connection.
    pub async fn connect_ldap(&self, server: &LdapUrl, tls_ca: &str) -> Result<LdapConnection, LdapError> {
        let tls = self.tls.directory(tls_ca).map_err(LdapError::Failed)?;
        let found = timeout(LOOKUP_TIMEOUT, self.dns.configured_host(&server.host, server.port)).await;
        let found = found.unwrap_or_else(|_| Err(HostError::timed_out()));
        let addresses = found.map_err(|error| LdapError::Failed(format!("its name is not found: {error}")))?;
        guarded(async {
            let stream = dial(&addresses).await;
            let stream = stream.map_err(|error| LdapError::Failed(format!("no connection: {}", error.kind())))?;
            let settings = LdapConnSettings::new().set_config(tls).set_starttls(server.is_start_tls);
            let settings = settings.set_std_stream(StdStream::Tcp(stream));
            let (driver, ldap) =
                LdapConnAsync::with_settings(settings, &server.to_string()).await.map_err(tls_fault)?;
            Ok(LdapConnection { ldap, driver: driver.drive().map(drop).boxed().fuse() })
        })
        .await
    }
}

async fn dial(addresses: &[SocketAddr]) -> std::io::Result<std::net::TcpStream> {
    let stream = first_connection(addresses, tokio::net::TcpStream::connect).await?;
    stream.set_nodelay(true)?;
    stream.into_std()
}

impl LdapConnection {
    /// A simple bind.
    ///
    /// # Errors
    /// When it is refused, or the server fails.
    pub async fn bind(&mut self, name: &str, password: &str) -> Result<(), LdapError> {
        // RFC 4513 §5.1.2: without one of them, a server may report success for an anonymous session.
        if name.is_empty() || password.is_empty() {
            return Err(LdapError::Refused("it is empty".to_owned()));
        }
        let Self { ldap, driver } = self;
        let result = drive(driver, async { ldap.simple_bind(name, password).await.map_err(failed) }).await?;
        match result.rc {
            0 => Ok(()),
            INVALID_CREDENTIALS => Err(LdapError::Refused(words(&result))),
            INVALID_DN => Err(LdapError::Failed(
                "this server needs a DN as the user, such as uid=svc,dc=corp,dc=example".to_owned(),
            )),
            _ => Err(LdapError::Failed(format!("the bind failed: {}", words(&result)))),
        }
    }

    /// The entries that match; none if `base` does not exist.
    ///
    /// # Errors
    /// When the server fails.
    pub async fn search(
        &mut self,
        base: &str,
        depth: Depth,
        filter: &str,
        attributes: &[&str],
    ) -> Result<Vec<LdapEntry>, LdapError> {
        let (scope, most) = match depth {
            Depth::Entry => (Scope::Base, 1),
            Depth::Below(most) => (Scope::Subtree, most),
        };
        let Self { ldap, driver } = self;
        let search = async {
            let ldap = ldap.with_search_options(SearchOptions::new().sizelimit(most));
            let SearchResult(entries, result) =
                ldap.search(base, scope, filter, attributes.to_vec()).await.map_err(failed)?;
            match result.rc {
                0 | SIZE_LIMIT_EXCEEDED | NO_SUCH_OBJECT => {
                    Ok(entries.into_iter().map(|entry| SearchEntry::construct(entry).into()).collect())
                }
                _ => Err(LdapError::Failed(format!("a search failed: {}", words(&result)))),
            }
        };
        drive(driver, search).await
    }
}

/// Runs a request, and the connection meanwhile. When the connection ends, the request fails by itself.
async fn drive<T>(
    driver: &mut Fuse<BoxFuture<'static, ()>>,
    request: impl Future<Output = Result<T, LdapError>>,
) -> Result<T, LdapError> {
    guarded(async {
        let driving = driver.then(|()| std::future::pending());
        tokio::select! {
            biased;
            result = request => result,
            never = driving => never,
        }
    })
    .await
}

async fn guarded<T>(work: impl Future<Output = Result<T, LdapError>>) -> Result<T, LdapError> {
    match timeout(LDAP_TIMEOUT, AssertUnwindSafe(work).catch_unwind()).await {
        Ok(Ok(result)) => result,
        Ok(Err(_)) => Err(LdapError::Failed("its answer is not LDAP".to_owned())),
        Err(_) => Err(LdapError::Failed("no answer in time".to_owned())),
    }
}

fn words(result: &LdapResult) -> String {
    let text: String = result.text.chars().filter(|c| !c.is_control()).take(TEXT_CHARS_MAX).collect();
    format!("result {} {text}", result.rc).trim_end().to_owned()
}

fn failed(error: ldap3::LdapError) -> LdapError {
    LdapError::Failed(match error {
        ldap3::LdapError::FilterParsing => "user_filter is no LDAP filter".to_owned(),
        ldap3::LdapError::Io { source } => format!("the connection failed: {}", source.kind()),
        _ => "the server closed the connection".to_owned(),
    })
}

/// Names the usual causes: a domain controller has no certificate, or one that rustls does not accept.
fn tls_fault(error: ldap3::LdapError) -> LdapError {
    const NEEDS_ONE: &str = "a domain controller has TLS only after it got a certificate";
    let ldap3::LdapError::Io { source } = error else {
        return LdapError::Failed(format!("the server does not start TLS; {NEEDS_ONE}"));
    };
    let fault = handshake_fault(&source);
    let advice = match fault {
        HandshakeFault::Untrusted => "--tls-ca-file must have the CA that has signed it, or the certificate itself",
        HandshakeFault::OtherNames => "the name in --server must be one of its subject alternative names",
        HandshakeFault::Certificate(_) => "replace it, or give the certificate itself as --tls-ca-file",
        HandshakeFault::Closed => NEEDS_ONE,
        HandshakeFault::Other(_) => "ldaps:// is for port 636, and ldap:// for port 389",
    };
    LdapError::Failed(format!("TLS failed: {fault}; {advice}"))
}
