//! The token endpoint of a provider inside the test (RFC 6749 §3.2), by HTTPS. It records every request, and knows
//! which of its tokens are valid.

use std::collections::BTreeMap;
use std::io::Result;
use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::servers::tls_server::{Talk, TlsServer};

/// How requests are answered.
#[derive(Clone, Debug)]
pub enum Answers {
    /// With a new token. `None`: the answer does not say how long it lives, which is an hour.
    Token { expires_in: Option<u64> },
    /// With this status, header line and body.
    Other { status: u16, header: &'static str, body: String },
    /// Not at all.
    Silence,
}

/// The fields of a request.
pub type Form = BTreeMap<String, String>;

/// Runs until the process ends.
#[derive(Clone)]
pub struct TokenEndpoint {
    shared: Arc<Mutex<Shared>>,
    addr: SocketAddr,
}

struct Shared {
    answers: Answers,
    requests: Vec<Form>,
    /// Each token with its end.
    tokens: BTreeMap<String, Instant>,
    /// The only valid refresh token, if each one is replaced at its use. Empty after another one was used: then the
    /// user would have to sign in again (RFC 9700 §4.14.2).
    refresh_token: Option<String>,
    /// The only valid client secret; `None`: any.
    client_secret: Option<String>,
}

impl TokenEndpoint {
    /// Starts an endpoint that grants tokens for an hour.
    pub fn start(tls: &TlsServer) -> Self {
        Self::start_at("127.0.0.1:0".parse().unwrap(), tls)
    }

    pub fn start_at(addr: SocketAddr, tls: &TlsServer) -> Self {
        let listener = TcpListener::bind(addr).unwrap();
        let answers = Answers::Token { expires_in: Some(3600) };
        let shared = Arc::new(Mutex::new(Shared {
            answers,
            requests: Vec::new(),
            tokens: BTreeMap::new(),
            refresh_token: None,
            client_secret: None,
        }));
        let endpoint = Self { shared, addr: listener.local_addr().unwrap() };
        let (running, tls) = (endpoint.clone(), tls.clone());
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let (endpoint, mut stream) = (running.clone(), tls.accept(stream));
                // A client that gives up closes its connection.
                std::thread::spawn(move || endpoint.serve(&mut stream));
            }
        });
        endpoint
    }

    pub fn url(&self) -> String {
        format!("https://{}/tenant/oauth2/v2.0/token", self.addr)
    }

    /// Sets how the next requests are answered.
    pub fn answer(&self, answers: Answers) {
        self.lock().answers = answers;
    }

    /// Accepts each refresh token once, and gives the next one. This is the first.
    pub fn replace_refresh_tokens(&self, first: &str) {
        self.lock().refresh_token = Some(first.to_owned());
    }

    /// Refuses every other client secret from now on.
    pub fn accept_only(&self, client_secret: &str) {
        self.lock().client_secret = Some(client_secret.to_owned());
    }

    /// Refuses with an error of RFC 6749 §5.2.
    pub fn refuse(&self, error: &str, description: &str) {
        let body = format!(r#"{{"error":"{error}","error_description":"{description}"}}"#);
        self.answer(Answers::Other { status: 401, header: "", body });
    }

    /// All requests so far.
    pub fn requests(&self) -> Vec<Form> {
        self.lock().requests.clone()
    }

    /// All tokens so far.
    pub fn tokens(&self) -> Vec<String> {
        self.lock().tokens.keys().cloned().collect()
    }

    /// Ends all tokens before their time.
    pub fn revoke_tokens(&self) {
        self.lock().tokens.values_mut().for_each(|end| *end = Instant::now());
    }

    /// Whether a mail server may accept this token.
    pub fn is_valid(&self, token: &str) -> bool {
        self.lock().tokens.get(token).is_some_and(|end| Instant::now() < *end)
    }

    fn lock(&self) -> MutexGuard<'_, Shared> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn serve(&self, stream: &mut impl Talk) -> Result<()> {
        let (request, form) = request(stream)?;
        assert!(request.starts_with("POST /") && request.ends_with("/token HTTP/1.1"), "{request}");
        let answers = {
            let mut shared = self.lock();
            shared.requests.push(form.clone());
            shared.answers.clone()
        };
        let (status, header, body) = match answers {
            Answers::Silence => loop {
                std::thread::park();
            },
            Answers::Other { status, header, body } => (status, header, body),
            Answers::Token { expires_in } => {
                let mut shared = self.lock();
                if shared.client_secret.as_ref().is_some_and(|valid| form.get("client_secret") != Some(valid)) {
                    return reply(stream, 401, "", r#"{"error":"invalid_client"}"#);
                }
                let next = shared.requests.len();
                let refreshed = match &mut shared.refresh_token {
                    Some(valid) if form.get("refresh_token") == Some(valid) => {
                        *valid = format!("refresh-{next}");
                        format!(r#""refresh_token":"{valid}","#)
                    }
                    Some(valid) => {
                        valid.clear();
                        return reply(stream, 400, "", r#"{"error":"invalid_grant"}"#);
                    }
                    None => String::new(),
                };
                let token = format!("token-{:04}-{}", shared.requests.len(), "x".repeat(1500));
                let end = Instant::now() + Duration::from_secs(expires_in.unwrap_or(3600));
                shared.tokens.insert(token.clone(), end);
                let lifetime = expires_in.map(|secs| format!(r#""expires_in":{secs},"#)).unwrap_or_default();
                (200, "", format!(r#"{{"token_type":"Bearer",{lifetime}{refreshed}"access_token":"{token}"}}"#))
            }
        };
        reply(stream, status, header, &body)
    }
}

/// The first line of a request, and the form in its body.
pub(super) fn request(stream: &mut impl Talk) -> Result<(String, Form)> {
    request_with_body(stream).map(|(request, body)| (request, form(&body)))
}

pub(super) fn request_with_body(stream: &mut impl Talk) -> Result<(String, String)> {
    let request = stream.line()?;
    let mut length = 0;
    loop {
        let line = stream.line()?.to_ascii_lowercase();
        if line.is_empty() {
            break;
        }
        if let Some(digits) = line.strip_prefix("content-length:") {
            length = digits.trim().parse().unwrap();
        }
    }
    let mut body = vec![0; length];
    stream.read_exact(&mut body)?;
    Ok((request, String::from_utf8(body).unwrap()))
}

pub(super) fn reply(stream: &mut impl Talk, status: u16, header: &str, body: &str) -> Result<()> {
    stream.say(&format!("HTTP/1.1 {status} Answer\r\nContent-Length: {}", body.len()))?;
    if !header.is_empty() {
        stream.say(header)?;
    }
    stream.say("Connection: close\r\n")?;
    stream.write_all(body.as_bytes())?;
    stream.flush()
}

/// Decodes `application/x-www-form-urlencoded`.
pub(super) fn form(text: &str) -> Form {
    let fields = text.split_terminator('&').map(|field| field.split_once('=').expect("name=value"));
    fields.map(|(name, value)| (decoded(name), decoded(value))).collect()
}

fn decoded(text: &str) -> String {
    let (mut bytes, mut rest) = (Vec::new(), text.as_bytes());
    while let [first, after @ ..] = rest {
        rest = after;
        match first {
            b'+' => bytes.push(b' '),
            b'%' => {
                let digits = std::str::from_utf8(&after[..2]).unwrap();
                bytes.push(u8::from_str_radix(digits, 16).unwrap());
                rest = &after[2..];
            }
            byte => bytes.push(*byte),
        }
    }
    String::from_utf8(bytes).unwrap()
}
