//! A POST request to a token endpoint: one connection, no redirects, everything limited.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{Either, select};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http1;
use hyper::header::{ACCEPT, CONTENT_TYPE, HOST, RETRY_AFTER};
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use posthouse_policy::route::HttpsUrl;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::connections::open::describe;

/// Tokens are at most some kilobytes long.
const BODY_BYTES_MAX: usize = 64 * 1024;
/// The header of a proxy's answer.
const PROXY_BYTES_MAX: usize = 8 * 1024;
/// For each address of the endpoint or proxy, so that one dead address leaves time for the others.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The answer of an endpoint.
pub(crate) struct Answer {
    pub(crate) status: u16,
    pub(super) retry_after: Option<Duration>,
    pub(crate) body: Vec<u8>,
}

/// Sends `form` to `url`, on a connection to the first usable of `addresses`. These belong to the proxy if there is
/// one. The caller limits the time.
///
/// # Cancel safety
/// Cancel safe: the connection is dropped.
pub(super) async fn post(
    url: &HttpsUrl,
    addresses: &[SocketAddr],
    is_proxy: bool,
    tls: Arc<ClientConfig>,
    form: String,
) -> Result<Answer, String> {
    let host = &url.host;
    let mut stream = connect(addresses).await?;
    if is_proxy {
        open_tunnel(&mut stream, url).await?;
    }
    let name = ServerName::try_from(host.clone()).map_err(|error| format!("{host}: {error}"))?;
    let stream = TlsConnector::from(tls).connect(name, stream).await.map_err(|error| {
        format!(
            "the TLS handshake with {host} failed: {error}; if a firewall inspects TLS, add its CA to those of each node's \
             machine, or name it and the smart host's CA with --tls-ca-file"
        )
    })?;
    exchange(url, stream, form).await.map_err(|error| format!("{host} gave no valid answer: {error}"))
}

/// Connects to the first usable of `addresses`.
pub(crate) async fn connect(addresses: &[SocketAddr]) -> Result<TcpStream, String> {
    let mut last = "it has no address".to_owned();
    for address in addresses {
        last = match timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(error)) => format!("{address}: {}", describe(&error)),
            Err(_) => format!("{address}: connection timed out"),
        };
    }
    Err(last)
}

/// Asks an HTTP proxy for a connection to the endpoint (RFC 9110 §9.3.6).
async fn open_tunnel(stream: &mut TcpStream, url: &HttpsUrl) -> Result<(), String> {
    let target = url.authority();
    let failed = |error: io::Error| format!("the proxy did not answer: {}", describe(&error));
    let request = format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n\r\n");
    stream.write_all(request.as_bytes()).await.map_err(failed)?;
    // Nothing follows the header, because the endpoint waits for our handshake.
    let mut header = Vec::new();
    while !header.ends_with(b"\r\n\r\n") {
        if header.len() >= PROXY_BYTES_MAX || stream.read_buf(&mut header).await.map_err(failed)? == 0 {
            return Err("the proxy did not answer with HTTP".to_owned());
        }
    }
    let header = String::from_utf8_lossy(&header);
    let status = header.lines().next().unwrap_or_default();
    match status.split(' ').nth(1) {
        Some("200") => Ok(()),
        _ => Err(format!("the proxy refused a connection to {target}: {}", status.replace(char::is_control, " "))),
    }
}

async fn exchange(url: &HttpsUrl, stream: TlsStream<TcpStream>, form: String) -> Result<Answer, String> {
    let request = Request::post(url.path.as_str())
        .header(HOST, url.authority().trim_end_matches(":443"))
        .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
        .header(ACCEPT, "application/json")
        .body(Full::new(Bytes::from(form)))
        .map_err(|error| error.to_string())?;
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(|error| error.to_string())?;
    let answer = async move { read(sender.send_request(request).await.map_err(|error| error.to_string())?).await };
    drive(answer, connection).await
}

/// Runs the connection until the answer is complete.
pub(crate) async fn drive<T>(answer: impl Future<Output = T>, connection: impl Future) -> T {
    match select(pin!(answer), pin!(connection)).await {
        Either::Left((answer, _)) => answer,
        // What the connection had read before its end is still delivered.
        Either::Right((_, answer)) => answer.await,
    }
}

pub(crate) async fn read(response: Response<Incoming>) -> Result<Answer, String> {
    let status = response.status().as_u16();
    // The other form, a date, would depend on the clock.
    let seconds = response.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.trim().parse().ok());
    let body = Limited::new(response.into_body(), BODY_BYTES_MAX).collect().await.map_err(|error| error.to_string())?;
    Ok(Answer { status, retry_after: seconds.map(Duration::from_secs), body: body.to_bytes().to_vec() })
}
