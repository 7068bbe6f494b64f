//! An HTTP proxy inside the test that opens tunnels (RFC 9110 §9.3.6), and records their targets.

use std::io::Result;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use crate::servers::scripted_host::join;
use crate::servers::tls_server::Talk as _;

/// Runs until the process ends.
#[derive(Clone)]
pub struct HttpProxy {
    addr: SocketAddr,
    shared: Arc<Mutex<Shared>>,
}

#[derive(Default)]
struct Shared {
    /// The header with which all tunnels are refused.
    refusal: Option<&'static str>,
    /// The header field that a request needs.
    login: Option<String>,
    /// Where all tunnels lead, whatever their target.
    server: Option<SocketAddr>,
    targets: Vec<String>,
}

impl HttpProxy {
    pub fn start() -> Self {
        Self::start_at("127.0.0.1:0".parse().unwrap())
    }

    pub fn start_at(addr: SocketAddr) -> Self {
        let listener = TcpListener::bind(addr).unwrap();
        let proxy = Self { addr: listener.local_addr().unwrap(), shared: Arc::default() };
        let running = proxy.clone();
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let proxy = running.clone();
                std::thread::spawn(move || proxy.serve(client));
            }
        });
        proxy
    }

    pub fn addr(&self) -> String {
        self.addr.to_string()
    }

    /// Refuses all tunnels with this status line, and the header fields behind it.
    pub fn refuse(&self, status: &'static str) {
        self.lock().refusal = Some(status);
    }

    /// Requires a login by Basic authentication.
    pub fn require(&self, user: &str, password: &str) {
        self.lock().login =
            Some(format!("Proxy-Authorization: Basic {}", STANDARD.encode(format!("{user}:{password}"))));
    }

    /// Leads all tunnels to `server`.
    pub fn lead_to(&self, server: SocketAddr) {
        self.lock().server = Some(server);
    }

    /// The target of each tunnel.
    pub fn targets(&self) -> Vec<String> {
        self.lock().targets.clone()
    }

    fn lock(&self) -> MutexGuard<'_, Shared> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn serve(&self, mut client: TcpStream) -> Result<()> {
        let mut header = vec![client.line()?];
        while header.last().is_some_and(|line| !line.is_empty()) {
            header.push(client.line()?);
        }
        let target = header[0].split(' ').nth(1).unwrap_or_default().to_owned();
        let mut shared = self.lock();
        shared.targets.push(target.clone());
        let lacks_login = shared.login.as_ref().is_some_and(|login| !header.contains(login));
        let challenge = "HTTP/1.1 407 Proxy Authentication Required\r\nProxy-Authenticate: Basic realm=\"proxy\"";
        let (refusal, server) = (shared.refusal.or_else(|| lacks_login.then_some(challenge)), shared.server);
        drop(shared);
        if let Some(refusal) = refusal {
            // With a page, as Squid has.
            return client.say(&format!("{refusal}\r\n\r\n<html>Access denied</html>"));
        }
        client.say("HTTP/1.1 200 Connection established\r\n")?;
        join(client, TcpStream::connect(server.map_or(target, |server| server.to_string()))?)
    }
}
