//! The HTTPS client, for token endpoints, OpenID providers and MTA-STS policies: one connection per request, no redirects, and answers of
//! limited size. It resolves no name, so it connects only to addresses that its caller has checked.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{Either, select};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http1;
use hyper::header::{ACCEPT, CONTENT_TYPE, HOST, RETRY_AFTER, USER_AGENT};
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use posthouse_policy::route::HttpsUrl;
use posthouse_runtime::hosts::first_connection;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::connections::open::describe;
use crate::proxy::Proxy;

/// Tokens are at most some kilobytes long. RFC 8461 §3.3 suggests this limit for a policy.
const BODY_BYTES_MAX: usize = 64 * 1024;
/// For each address of the endpoint or proxy.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Web application firewalls refuse requests without `User-Agent`.
pub(crate) const PRODUCT: &str = concat!("Posthouse/", env!("CARGO_PKG_VERSION"));

/// What a request asks for.
pub(crate) enum Method {
    /// `GET` of plain text.
    GetText,
    /// `GET` of JSON.
    GetJson,
    /// `POST` of this URL-encoded form, for an answer in JSON.
    PostForm(String),
    /// `POST` of this JSON.
    PostJson(String),
}

/// The answer of an endpoint, with any status.
pub(crate) struct Answer {
    pub(crate) status: u16,
    pub(crate) retry_after: Option<Duration>,
    /// `Content-Type`, in lower case.
    pub(crate) media_type: Option<String>,
    pub(crate) body: Vec<u8>,
}

/// The step at which a request failed.
#[derive(Debug)]
pub(crate) enum HttpsError {
    /// No connection to the endpoint, directly or through the proxy.
    Connect(String),
    /// The proxy needs a login, or another one.
    ProxyLogin(String),
    /// Contains a [`rustls::Error`] if TLS failed, and not the connection below it.
    Handshake(io::Error),
    /// The answer is not HTTP, incomplete or too long.
    Answer(String),
}

/// Sends a request to `url`, on a connection to the first usable of `addresses`. These belong to the proxy if there is
/// one. The caller limits the time.
///
/// # Cancel safety
/// Cancel safe: the connection is dropped.
pub(crate) async fn request(
    url: &HttpsUrl,
    addresses: &[SocketAddr],
    proxy: Option<&Proxy>,
    tls: Arc<ClientConfig>,
    method: Method,
    header: Option<(&str, &str)>,
) -> Result<Answer, HttpsError> {
    let host = &url.host;
    let name = ServerName::try_from(host.clone()).map_err(|error| HttpsError::Connect(format!("{host}: {error}")))?;
    let whose = if proxy.is_some() { "the proxy " } else { "" };
    let mut stream = connect(addresses).await.map_err(|why| HttpsError::Connect(format!("{whose}{why}")))?;
    if let Some(proxy) = proxy {
        proxy.open_tunnel(&mut stream, url).await?;
    }
    let stream = TlsConnector::from(tls).connect(name, stream).await.map_err(HttpsError::Handshake)?;
    exchange(url, stream, method, header).await.map_err(HttpsError::Answer)
}

/// Connects to the first usable of `addresses`.
async fn connect(addresses: &[SocketAddr]) -> io::Result<TcpStream> {
    let dial = |address: SocketAddr| async move {
        let why = match timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(error)) => describe(&error),
            Err(_) => "connection timed out".to_owned(),
        };
        Err(io::Error::other(format!("{address}: {why}")))
    };
    first_connection(addresses, dial).await
}

async fn exchange(
    url: &HttpsUrl,
    stream: TlsStream<TcpStream>,
    method: Method,
    header: Option<(&str, &str)>,
) -> Result<Answer, String> {
    let head = Request::builder().uri(url.path.as_str()).header(HOST, url.authority().trim_end_matches(":443"));
    let head =
        header.into_iter().fold(head.header(USER_AGENT, PRODUCT), |head, (name, value)| head.header(name, value));
    let (head, body) = match method {
        Method::GetText => (head.method("GET").header(ACCEPT, "text/plain"), Bytes::new()),
        Method::GetJson => (head.method("GET").header(ACCEPT, "application/json"), Bytes::new()),
        Method::PostJson(json) => (head.method("POST").header(CONTENT_TYPE, "application/json"), Bytes::from(json)),
        Method::PostForm(form) => {
            let head = head.method("POST").header(CONTENT_TYPE, "application/x-www-form-urlencoded");
            (head.header(ACCEPT, "application/json"), Bytes::from(form))
        }
    };
    let request = head.body(Full::new(body)).map_err(|error| error.to_string())?;
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(|error| error.to_string())?;
    let answer = async move { read(sender.send_request(request).await.map_err(|error| error.to_string())?).await };
    match select(pin!(answer), pin!(connection)).await {
        Either::Left((answer, _)) => answer,
        // What the connection had read before its end is still delivered.
        Either::Right((_, answer)) => answer.await,
    }
}

async fn read(response: Response<Incoming>) -> Result<Answer, String> {
    let status = response.status().as_u16();
    // The other form, a date, would depend on the clock.
    let seconds = response.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.trim().parse().ok());
    let media_type = response.headers().get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let media_type = media_type.map(|value| value.trim().to_ascii_lowercase());
    let body = Limited::new(response.into_body(), BODY_BYTES_MAX).collect().await.map_err(|error| error.to_string())?;
    Ok(Answer { status, retry_after: seconds.map(Duration::from_secs), media_type, body: body.to_bytes().to_vec() })
}
