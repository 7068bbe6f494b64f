//! The mail server of a recipient's domain inside the test, with or without `STARTTLS`. It accepts every message.

use std::io::Result;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, PoisonError};

use crate::servers::tls_server::{Talk, TlsServer};

/// Runs until the process ends.
#[derive(Clone)]
pub struct MailServer(Arc<Shared>);

struct Shared {
    tls: Option<TlsServer>,
    messages: Mutex<Vec<Arrived>>,
}

/// A message with the way that it took.
#[derive(Clone, Debug)]
pub struct Arrived {
    pub text: String,
    pub over_tls: bool,
}

impl MailServer {
    /// `tls`: the certificate that it shows; `None`: it offers no TLS.
    pub fn start(addr: SocketAddr, tls: Option<&TlsServer>) -> Self {
        let listener = TcpListener::bind(addr).unwrap();
        let server = Self(Arc::new(Shared { tls: tls.cloned(), messages: Mutex::default() }));
        let shared = Arc::clone(&server.0);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let shared = Arc::clone(&shared);
                // A client may refuse the certificate.
                std::thread::spawn(move || shared.serve(stream));
            }
        });
        server
    }

    pub fn messages(&self) -> Vec<Arrived> {
        self.0.messages.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl Shared {
    fn serve(&self, mut stream: TcpStream) -> Result<()> {
        stream.say("220 mx.example ESMTP")?;
        if self.converse(&mut stream, false)?
            && let Some(tls) = &self.tls
        {
            self.converse(&mut tls.accept(stream), true)?;
        }
        Ok(())
    }

    /// Returns whether TLS follows.
    fn converse(&self, stream: &mut impl Talk, over_tls: bool) -> Result<bool> {
        loop {
            let line = stream.line()?.to_ascii_uppercase();
            match line.get(..4).unwrap_or_default() {
                "EHLO" if !over_tls && self.tls.is_some() => stream.say("250-mx.example\r\n250 STARTTLS")?,
                "EHLO" => stream.say("250-mx.example\r\n250 8BITMIME")?,
                "STAR" => {
                    stream.say("220 2.0.0 go ahead")?;
                    return Ok(true);
                }
                "DATA" => {
                    stream.say("354 go ahead")?;
                    let mut text = String::new();
                    loop {
                        match stream.line()?.as_str() {
                            "." => break,
                            line => text.push_str(&format!("{line}\n")),
                        }
                    }
                    let mut messages = self.messages.lock().unwrap_or_else(PoisonError::into_inner);
                    messages.push(Arrived { text, over_tls });
                    drop(messages);
                    stream.say("250 2.0.0 taken")?;
                }
                "QUIT" => {
                    stream.say("221 2.0.0 bye")?;
                    return Ok(false);
                }
                _ => stream.say("250 2.0.0 ok")?,
            }
        }
    }
}
