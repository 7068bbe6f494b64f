//! A chat inside the test, which receives alerts by HTTPS.

use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, Mutex};

use serde_json::Value;

use super::tls_server::TlsServer;
use super::token_endpoint::{reply, request_with_body};

/// Runs until the process ends.
#[derive(Clone)]
pub struct AlertReceiver {
    addr: SocketAddr,
    /// The only path that it serves.
    path: &'static str,
    alerts: Arc<Mutex<Vec<Value>>>,
}

impl AlertReceiver {
    pub fn start(tls: &TlsServer) -> Self {
        Self::start_at("127.0.0.1:0", tls)
    }

    pub fn start_at(addr: &str, tls: &TlsServer) -> Self {
        Self::start_with_path(addr, "/hooks/s3cret-path", tls)
    }

    pub fn start_with_path(addr: &str, path: &'static str, tls: &TlsServer) -> Self {
        let listener = TcpListener::bind(addr).unwrap();
        let receiver = Self { addr: listener.local_addr().unwrap(), path, alerts: Arc::default() };
        let (alerts, tls) = (Arc::clone(&receiver.alerts), tls.clone());
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten().map(|stream| tls.accept(stream)) {
                let Ok((line, body)) = request_with_body(&mut stream) else { continue };
                let is_known = line == format!("POST {path} HTTP/1.1");
                alerts.lock().unwrap().extend(is_known.then(|| serde_json::from_str(&body).unwrap()));
                _ = reply(&mut stream, if is_known { 200 } else { 404 }, "", "ok");
            }
        });
        receiver
    }

    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    pub fn url(&self) -> String {
        format!("https://{}{}", self.addr, self.path)
    }

    /// The alerts that have begun and not ended.
    pub fn open(&self) -> Vec<Value> {
        let mut open: Vec<Value> = Vec::new();
        for alert in self.alerts.lock().unwrap().iter() {
            open.retain(|earlier| earlier["key"] != alert["key"]);
            open.extend((alert["state"] == "began").then(|| alert.clone()));
        }
        open
    }

    /// The alerts so far in this state whose key begins with `key`.
    pub fn alerts(&self, key: &str, state: &str) -> Vec<Value> {
        let is_wanted = |alert: &&Value| alert["key"].as_str().unwrap().starts_with(key) && alert["state"] == state;
        self.alerts.lock().unwrap().iter().filter(is_wanted).cloned().collect()
    }
}
