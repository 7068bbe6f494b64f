//! Backends and devices for the tests of this crate, on real loopback sockets.

#![allow(clippy::unwrap_used)]

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use posthouse_runtime::certificate_rule::provider;
use rcgen::{CertificateParams, KeyPair};
use rustls::ServerConfig;
use rustls::pki_types::PrivateKeyDer;
use time::OffsetDateTime;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::TlsAcceptor;

use super::config::FrontConfig;
use crate::backends::known::{Known, Service};
use crate::proxy_protocol::{Command, FrontKey, Header, Parsed, VerifiedFront, parse, verify};
use crate::shutdown::Scope;

pub(super) const PATIENCE: Duration = Duration::from_secs(10);

pub(super) fn key() -> FrontKey {
    FrontKey { id: "f1-1".to_owned(), front: "f1".to_owned(), key: [3; 32] }
}

pub(super) fn config(data_dir: &std::path::Path, more: &str) -> FrontConfig {
    let text = format!(
        "[front]\nname = \"f1\"\ndata_dir = {data_dir:?}\ndial_from = \"127.0.0.2\"\n{more}\n\
         [[listen]]\naddress = \"127.0.0.1:0\"\nservice_port = 25\n\
         [[listen]]\naddress = \"127.0.0.1:0\"\nservice_port = 465\n\
         [check]\ninter = \"50ms\"\nfastinter = \"20ms\"\nrise = 1\nfall = 2\ntimeout = \"300ms\"\n\
         banner_timeout = \"300ms\"\nbanner_timeout_max = \"900ms\"\n[limits]\nmax_connections = 8\n"
    );
    FrontConfig::parse(std::path::Path::new("front.toml"), &text).unwrap()
}

/// A TLS server whose certificate expires in `days`; a negative number means that it has expired.
pub(super) fn acceptor(days: i64) -> TlsAcceptor {
    let (mut params, pair) =
        (CertificateParams::new(vec!["smtp.example".to_owned()]).unwrap(), KeyPair::generate().unwrap());
    params.not_before = OffsetDateTime::now_utc() - time::Duration::days(30);
    params.not_after = OffsetDateTime::now_utc() + time::Duration::days(days);
    let certificate = params.self_signed(&pair).unwrap();
    let own = PrivateKeyDer::Pkcs8(pair.serialize_der().into());
    let config = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate.der().clone()], own);
    TlsAcceptor::from(Arc::new(config.unwrap()))
}

/// How a backend treats connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Manner {
    Good,
    /// Reads the PROXY header, then closes.
    Closes,
    Resets,
    Silent,
    Slow(Duration),
    /// Refuses devices and checks with 421.
    Refuses421,
    /// Refuses devices with 421 and passes checks.
    RefusesDevices,
    /// Greets with 554.
    Refuses554,
    /// Greets, then refuses `EHLO`.
    Refuses502,
    /// Waits for a ClientHello, then sends a greeting in clear text.
    Tls,
}

/// A connection as the backend saw it.
#[derive(Clone, Debug)]
pub(super) struct Seen {
    pub header: Header,
    pub front: VerifiedFront,
    pub from: SocketAddr,
    pub early: Vec<u8>,
}

/// A backend that accepts SMTP connections and records them.
#[derive(Clone)]
pub(super) struct Fake {
    pub name: String,
    pub address: SocketAddr,
    manner: Arc<Mutex<Manner>>,
    seen: Arc<Mutex<Vec<Seen>>>,
}

impl Fake {
    pub(super) async fn start(name: &str, manner: Manner, scope: &Scope) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        Self::on(listener, name, manner, std::future::ready(()), scope)
    }

    /// A node whose accept queue stays full, so that the kernel drops new connections, until `relief` is released.
    pub(super) async fn overrun(name: &str, relief: Arc<Semaphore>, scope: &Scope) -> Self {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let listener = socket.listen(0).unwrap();
        let address = listener.local_addr().unwrap();
        let mut waiting = Vec::new();
        while let Ok(stream) = timeout(Duration::from_millis(100), TcpStream::connect(address)).await {
            waiting.push(stream.unwrap());
        }
        let relieved = async move {
            drop(relief.acquire().await);
            drop(waiting);
        };
        Self::on(listener, name, Manner::Good, relieved, scope)
    }

    /// A node that refuses connections until the returned function is called.
    pub(super) fn restarting(name: &str, scope: &Scope) -> (Self, impl FnOnce() + use<>) {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let (name, address, scope) = (name.to_owned(), socket.local_addr().unwrap(), scope.clone());
        let manner = Arc::new(Mutex::new(Manner::Good));
        let fake = Self { name: name.clone(), address, manner, seen: Arc::default() };
        let start =
            move || _ = Self::on(socket.listen(16).unwrap(), &name, Manner::Good, std::future::ready(()), &scope);
        (fake, start)
    }

    fn on(
        listener: TcpListener,
        name: &str,
        manner: Manner,
        begin: impl Future<Output = ()> + Send + 'static,
        scope: &Scope,
    ) -> Self {
        let fake = Self {
            name: name.to_owned(),
            address: listener.local_addr().unwrap(),
            manner: Arc::new(Mutex::new(manner)),
            seen: Arc::default(),
        };
        let (this, inner) = (fake.clone(), scope.clone());
        scope.spawn_until_ended(async move {
            begin.await;
            loop {
                let (stream, from) = listener.accept().await.unwrap();
                let this = this.clone();
                inner.spawn_until_ended(async move { this.serve(stream, from).await });
            }
        });
        fake
    }

    /// A backend that refuses connections. Its socket stays bound, so that no other process gets the port.
    pub(super) fn absent(name: &str) -> Self {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = socket.local_addr().unwrap();
        std::mem::forget(socket);
        Self { name: name.to_owned(), address, manner: Arc::new(Mutex::new(Manner::Good)), seen: Arc::default() }
    }

    pub(super) fn behave(&self, manner: Manner) {
        *self.manner.lock().unwrap() = manner;
    }

    /// Connections of devices; checks are left out.
    pub(super) fn devices(&self) -> Vec<Seen> {
        let seen = self.seen.lock().unwrap();
        seen.iter().filter(|seen| seen.header.command == Command::Proxy).cloned().collect()
    }

    pub(super) fn checks(&self) -> usize {
        self.seen.lock().unwrap().iter().filter(|seen| seen.header.command == Command::Local).count()
    }

    pub(super) fn known(&self, state: &str) -> Known {
        let service = |port, implicit_tls| Service { port, address: self.address.to_string(), implicit_tls };
        Known {
            node: self.name.clone(),
            state: state.to_owned(),
            services: vec![service(25, false), service(465, true)],
            rpc_address: String::new(),
            weight: 1,
        }
    }

    async fn serve(&self, mut stream: TcpStream, from: SocketAddr) {
        let mut bytes = Vec::new();
        let (header, consumed) = loop {
            if stream.read_buf(&mut bytes).await.unwrap_or(0) == 0 {
                return;
            }
            match parse(&bytes) {
                Parsed::Header { header, consumed } => break (header, consumed),
                Parsed::Incomplete => {}
                Parsed::Invalid(error) => panic!("{error}"),
            }
        };
        let now_ms = crate::clock::now_ms();
        let front = verify(&header, &bytes[..consumed], |_| Some(key()), &self.name, now_ms).unwrap();
        let early = bytes.split_off(consumed);
        let manner = *self.manner.lock().unwrap();
        let is_device = header.command == Command::Proxy;
        let is_tls_check = !is_device && front.service_port == 465;
        self.seen.lock().unwrap().push(Seen { header, front, from, early: early.clone() });
        let greeting = format!("220 {} ESMTP\r\n", self.name);
        match manner {
            Manner::Good | Manner::Tls | Manner::RefusesDevices if is_tls_check => {
                // Checks use real TLS; the devices of these tests only send the first bytes of it.
                let (read, write) = stream.into_split();
                let stream = tokio::io::join(std::io::Cursor::new(early).chain(read), write);
                if let Ok(mut stream) = acceptor(1).accept(stream).await {
                    let _ = stream.write_all(greeting.as_bytes()).await;
                    converse(stream, manner).await;
                }
                return;
            }
            Manner::Closes => return,
            Manner::Resets => {
                socket2::SockRef::from(&stream).set_linger(Some(Duration::ZERO)).unwrap();
                return;
            }
            Manner::Silent => return std::future::pending().await,
            Manner::Tls => {
                let mut said = early;
                while said.len() < HELLO.len() {
                    if stream.read_buf(&mut said).await.unwrap_or(0) == 0 {
                        return;
                    }
                }
                assert_eq!(said, HELLO);
                let _ = stream.write_all(greeting.as_bytes()).await;
            }
            Manner::Refuses421 => {
                let _ = stream.write_all(format!("421 4.3.2 {} says no\r\n", self.name).as_bytes()).await;
                return;
            }
            Manner::RefusesDevices if is_device => {
                let _ = stream.write_all(format!("421 4.3.2 {} says no\r\n", self.name).as_bytes()).await;
                return;
            }
            Manner::Refuses554 => {
                let _ = stream.write_all(b"554 no\r\n").await;
                return;
            }
            Manner::Slow(pause) => {
                sleep(pause).await;
                let _ = stream.write_all(greeting.as_bytes()).await;
            }
            Manner::Good | Manner::RefusesDevices | Manner::Refuses502 => {
                let _ = stream.write_all(greeting.as_bytes()).await;
            }
        }
        converse(stream, manner).await;
    }
}

/// Answers SMTP commands until QUIT or the end of the connection.
async fn converse(mut stream: impl AsyncRead + AsyncWrite + Unpin, manner: Manner) {
    let mut lines = Vec::new();
    loop {
        while let Some(end) = lines.iter().position(|byte| *byte == b'\n') {
            let line: Vec<u8> = lines.drain(..=end).collect();
            let reply: &[u8] = match &line[..4] {
                b"EHLO" if manner == Manner::Refuses502 => b"502 5.5.1 no\r\n",
                b"EHLO" => b"250-fake\r\n250-SIZE 1000\r\n250 PIPELINING\r\n",
                b"QUIT" => b"221 bye\r\n",
                _ => b"250 fine\r\n",
            };
            if stream.write_all(reply).await.is_err() || line.starts_with(b"QUIT") {
                return;
            }
        }
        if stream.read_buf(&mut lines).await.unwrap_or(0) == 0 {
            return;
        }
    }
}

/// Looks like a ClientHello to a front, which only reads the lengths.
pub(super) const HELLO: [u8; 25] = [22, 3, 1, 0, 20, 1, 0, 0, 16, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7];

/// A device at `from` that connects to `to`.
pub(super) async fn device(from: &str, to: SocketAddr) -> TcpStream {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(format!("{from}:0").parse().unwrap()).unwrap();
    socket.connect(to).await.unwrap()
}

/// Reads to the end of a line, or to the end of the connection.
pub(super) async fn line(stream: &mut TcpStream) -> String {
    let mut bytes = Vec::new();
    let read = async { while !bytes.ends_with(b"\n") && stream.read_buf(&mut bytes).await.unwrap_or(0) > 0 {} };
    timeout(PATIENCE, read).await.expect("the device hears nothing");
    String::from_utf8(bytes).unwrap()
}

/// Sends QUIT and reads to the end of the connection.
pub(super) async fn quit(mut stream: TcpStream) -> String {
    let _ = stream.write_all(b"QUIT\r\n").await;
    let mut bytes = Vec::new();
    let _ = timeout(PATIENCE, stream.read_to_end(&mut bytes)).await.expect("the session does not end");
    String::from_utf8(bytes).unwrap()
}

/// Waits for a condition.
pub(super) async fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    let until = Instant::now() + PATIENCE;
    while !condition() {
        assert!(Instant::now() < until, "never: {what}");
        sleep(Duration::from_millis(5)).await;
    }
}
