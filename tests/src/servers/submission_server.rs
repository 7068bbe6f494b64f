//! The mail server of a provider inside the test: it accepts messages after a login with a token of its token endpoint.

use std::io::Result;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use crate::servers::tls_server::{Talk, TlsServer};
use crate::servers::token_endpoint::TokenEndpoint;

/// RFC 4954 §4: the longest command line, with CRLF.
const COMMAND_BYTES_MAX: usize = 512;

/// How the server behaves.
#[derive(Clone, Debug)]
pub struct Manners {
    /// TLS before the greeting instead of STARTTLS.
    pub tls_on_connect: bool,
    /// Offered inside TLS only.
    pub mechanisms: &'static str,
    /// The reply that asks for the token; some servers send no space behind the code.
    pub challenge: &'static str,
    /// Explains a refusal with JSON first, as Google does.
    pub explains: bool,
    /// The reply to valid tokens too, if set.
    pub refusal: Option<&'static str>,
}

impl Default for Manners {
    fn default() -> Self {
        let (tls_on_connect, mechanisms, challenge) = (false, "LOGIN XOAUTH2", "334 ");
        Self { tls_on_connect, mechanisms, challenge, explains: false, refusal: None }
    }
}

/// Runs until the process ends.
#[derive(Clone)]
pub struct SubmissionServer(Arc<Shared>);

struct Shared {
    addr: SocketAddr,
    tls: TlsServer,
    endpoint: TokenEndpoint,
    manners: Mutex<Manners>,
    seen: Mutex<Seen>,
}

/// What clients did.
#[derive(Clone, Debug, Default)]
pub struct Seen {
    /// The decoded response of each login with a token.
    pub responses: Vec<String>,
    /// Each `AUTH` command.
    pub commands: Vec<String>,
    /// Each message.
    pub messages: Vec<String>,
}

enum End {
    StartTls,
    Quit,
}

impl SubmissionServer {
    pub fn start(addr: SocketAddr, tls: &TlsServer, endpoint: &TokenEndpoint) -> Self {
        let listener = TcpListener::bind(addr).unwrap();
        let shared = Arc::new(Shared {
            addr: listener.local_addr().unwrap(),
            tls: tls.clone(),
            endpoint: endpoint.clone(),
            manners: Mutex::default(),
            seen: Mutex::default(),
        });
        let server = Self(Arc::clone(&shared));
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let shared = Arc::clone(&shared);
                // A client that gives up closes its connection.
                std::thread::spawn(move || shared.serve(stream));
            }
        });
        server
    }

    pub fn addr(&self) -> String {
        self.0.addr.to_string()
    }

    /// Applies to later connections.
    pub fn behave(&self, manners: Manners) {
        *lock(&self.0.manners) = manners;
    }

    pub fn seen(&self) -> Seen {
        lock(&self.0.seen).clone()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Shared {
    fn serve(&self, mut stream: TcpStream) -> Result<()> {
        let manners = lock(&self.manners).clone();
        if manners.tls_on_connect {
            let mut stream = self.tls.accept(stream);
            stream.say("220 provider.example ESMTP")?;
            return self.converse(&mut stream, &manners, true).map(drop);
        }
        stream.say("220 provider.example ESMTP")?;
        match self.converse(&mut stream, &manners, false)? {
            End::StartTls => self.converse(&mut self.tls.accept(stream), &manners, true).map(drop),
            End::Quit => Ok(()),
        }
    }

    fn converse(&self, stream: &mut impl Talk, manners: &Manners, is_secure: bool) -> Result<End> {
        let mut is_logged_in = false;
        loop {
            let line = stream.line()?;
            let verb = line.split([' ', ':']).next().unwrap_or_default().to_ascii_uppercase();
            match verb.as_str() {
                "EHLO" if is_secure => {
                    stream.say(&format!("250-provider.example\r\n250-AUTH {}\r\n250 8BITMIME", manners.mechanisms))?;
                }
                "EHLO" => stream.say("250-provider.example\r\n250 STARTTLS")?,
                "STARTTLS" if !is_secure => {
                    stream.say("220 go ahead")?;
                    return Ok(End::StartTls);
                }
                "AUTH" => {
                    lock(&self.seen).commands.push(line.clone());
                    is_logged_in = self.log_in(stream, manners, &line, is_secure)?;
                }
                "MAIL" if !is_logged_in => stream.say("530 5.7.57 Client not authenticated to send mail")?,
                "DATA" => {
                    stream.say("354 go ahead")?;
                    let mut message = String::new();
                    loop {
                        match stream.line()?.as_str() {
                            "." => break,
                            line => message.push_str(&format!("{line}\n")),
                        }
                    }
                    lock(&self.seen).messages.push(message);
                    stream.say("250 2.0.0 taken")?;
                }
                "QUIT" => {
                    stream.say("221 2.0.0 bye")?;
                    return Ok(End::Quit);
                }
                _ => stream.say("250 2.0.0 ok")?,
            }
        }
    }

    fn log_in(&self, stream: &mut impl Talk, manners: &Manners, line: &str, is_secure: bool) -> Result<bool> {
        let is_known = ["AUTH XOAUTH2", "AUTH OAUTHBEARER"].contains(&line);
        if !is_secure || !is_known || line.len() + 2 > COMMAND_BYTES_MAX {
            stream.say("501 5.5.4 this login is not accepted")?;
            return Ok(false);
        }
        stream.say(manners.challenge)?;
        let response = String::from_utf8(STANDARD.decode(stream.line()?).unwrap()).unwrap();
        let token = response.split("auth=Bearer ").nth(1).and_then(|rest| rest.strip_suffix("\x01\x01"));
        let is_valid = token.is_some_and(|token| self.endpoint.is_valid(token));
        lock(&self.seen).responses.push(response);
        if is_valid && manners.refusal.is_none() {
            stream.say("235 2.7.0 Authentication successful")?;
            return Ok(true);
        }
        if manners.explains {
            stream.say(&format!("334 {}", STANDARD.encode(r#"{"status":"401","schemes":"Bearer"}"#)))?;
            let expected = if line.ends_with("XOAUTH2") { "" } else { "AQ==" };
            assert_eq!(stream.line()?, expected, "the end of a refused login");
        }
        stream.say(manners.refusal.unwrap_or("535 5.7.3 Authentication unsuccessful"))?;
        Ok(false)
    }
}
