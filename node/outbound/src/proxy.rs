//! Tunnels through an HTTP proxy (RFC 9110 §9.3.6), with a login by Basic authentication (RFC 7617).

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use posthouse_policy::advice::command;
use posthouse_policy::route::{HttpsUrl, SmartHost};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::connections::open::describe;
use crate::https::{HttpsError, PRODUCT};
use crate::{Dns, Outbound};

/// The header of a proxy's answer.
const HEADER_BYTES_MAX: usize = 8 * 1024;
/// Characters of its status line that an error has.
const STATUS_CHARS_MAX: usize = 80;

/// A proxy, ready for use.
#[derive(Clone)]
pub struct Proxy {
    pub address: SmartHost,
    /// User and password.
    pub login: Option<(String, String)>,
}

/// Finds the cluster's proxy for a host in the newest settings. The error contains no secret.
pub type FindProxy = Arc<dyn Fn(&str) -> Result<Option<Proxy>, String> + Send + Sync>;

impl Outbound {
    /// The proxy for a request: a route's `own`, otherwise the cluster's. Only the cluster's has a login.
    pub(crate) fn proxy(&self, url: &HttpsUrl, own: Option<&SmartHost>) -> Result<Option<Proxy>, String> {
        let cluster = (self.find_proxy)(&url.host)?.filter(|proxy| own.is_none_or(|own| *own == proxy.address));
        Ok(cluster.or_else(|| own.map(|address| Proxy { address: address.clone(), login: None })))
    }

    /// Repeats at once the requests that failed before the cluster's proxy was changed.
    pub fn proxy_changed(&self) {
        self.tokens.retry_all();
        self.policies.sts.forget_faults();
    }
}

impl Proxy {
    pub(crate) async fn addresses(&self, dns: &Dns) -> Result<Vec<SocketAddr>, String> {
        let SmartHost { host, port, .. } = &self.address;
        dns.configured_host(host, *port).await.map_err(|error| format!("the proxy {host}: {error}"))
    }

    /// Asks for a connection to the host of `url`, on `stream`, a connection to this proxy.
    pub(crate) async fn open_tunnel(&self, stream: &mut TcpStream, url: &HttpsUrl) -> Result<(), HttpsError> {
        let target = url.authority();
        let failed = |error: io::Error| HttpsError::Connect(format!("the proxy did not answer: {}", describe(&error)));
        let login = self.login.as_ref().map(|(user, password)| STANDARD.encode(format!("{user}:{password}")));
        let login = login.map(|login| format!("Proxy-Authorization: Basic {login}\r\n")).unwrap_or_default();
        let request = format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\nUser-Agent: {PRODUCT}\r\n{login}\r\n");
        stream.write_all(request.as_bytes()).await.map_err(failed)?;
        // A page may follow the header of a refusal. Nothing follows that of a tunnel: the host waits for our handshake.
        let mut answer = Vec::new();
        while !answer.windows(4).any(|part| part == b"\r\n\r\n") {
            if answer.len() >= HEADER_BYTES_MAX || stream.read_buf(&mut answer).await.map_err(failed)? == 0 {
                return Err(HttpsError::Connect("the proxy did not answer with HTTP".to_owned()));
            }
        }
        let answer = String::from_utf8_lossy(&answer);
        let status = answer.lines().next().unwrap_or_default().replace(char::is_control, " ");
        let shown: String = status.chars().take(STATUS_CHARS_MAX).collect();
        let refused = format!("the proxy refused a connection to {target}: {shown}");
        match status.split(' ').nth(1) {
            Some("200") => Ok(()),
            Some("407") => Err(HttpsError::ProxyLogin(format!("{refused}: {}", self.login_advice(&answer)))),
            _ => Err(HttpsError::Connect(refused)),
        }
    }

    /// What to do after the `answer` 407 (RFC 9110 §11.7.1).
    fn login_advice(&self, answer: &str) -> String {
        let answer = answer.to_ascii_lowercase();
        let offers: Vec<&str> = answer.lines().filter_map(|line| line.strip_prefix("proxy-authenticate:")).collect();
        if !offers.is_empty() && !offers.iter().any(|offer| offer.contains("basic")) {
            return "it offers no Basic login: allow that there, or let the nodes through without a login".to_owned();
        }
        let cause = if self.login.is_some() { "user or password is wrong" } else { "it needs a login" };
        let setting = format!("https_proxy=USER@{}", self.address);
        format!("{cause}: {}", command!("posthousectl settings set", setting, "--password-file FILE"))
    }
}
