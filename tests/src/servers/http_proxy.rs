//! An HTTP proxy inside the test that opens tunnels (RFC 9110 §9.3.6), and records their targets.

use std::io::Result;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, PoisonError};

use crate::servers::scripted_host::join;
use crate::servers::tls_server::Talk as _;

/// Runs until the process ends.
#[derive(Clone)]
pub struct HttpProxy {
    addr: SocketAddr,
    /// The status line for tunnels, and all targets.
    shared: Arc<Mutex<(&'static str, Vec<String>)>>,
}

impl HttpProxy {
    pub fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let shared = Arc::new(Mutex::new(("HTTP/1.1 200 Connection established", Vec::new())));
        let proxy = Self { addr: listener.local_addr().unwrap(), shared };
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

    /// Refuses all tunnels with this status line.
    pub fn refuse(&self, status: &'static str) {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner).0 = status;
    }

    /// The target of each tunnel.
    pub fn targets(&self) -> Vec<String> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner).1.clone()
    }

    fn serve(&self, mut client: TcpStream) -> Result<()> {
        let request = client.line()?;
        while !client.line()?.is_empty() {}
        let target = request.split(' ').nth(1).unwrap_or_default().to_owned();
        let status = {
            let mut shared = self.shared.lock().unwrap_or_else(PoisonError::into_inner);
            shared.1.push(target.clone());
            shared.0
        };
        client.say(&format!("{status}\r\n"))?;
        if !status.contains(" 200 ") {
            return Ok(());
        }
        join(client, TcpStream::connect(target)?)
    }
}
