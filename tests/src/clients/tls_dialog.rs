//! A client with its own TLS library: `clients/tls_dialog.py`, which sends line by line and prints the replies.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::SocketAddr;
use std::process::{Child, Stdio};

use serde_json::{Value, json};

use crate::repository;
use crate::tools::python;

/// The server and options of a dialogue.
#[derive(Clone, Debug)]
pub struct Talk {
    pub target: SocketAddr,
    /// `implicit` or `starttls`.
    pub mode: &'static str,
    pub source: Option<String>,
    /// Lines that are sent in plaintext, between `EHLO` and `STARTTLS`.
    pub before: Vec<String>,
    /// Server name for SNI.
    pub name: Option<String>,
    /// CA file for verification of the server.
    pub ca: Option<String>,
    /// The client's certificate and key.
    pub cert: Option<(String, String)>,
    /// Octets, in hexadecimal, sent together with the ClientHello.
    pub prefix: Option<String>,
    /// Size of each TLS record of the ClientHello, in octets.
    pub fragment: Option<u32>,
    /// Size of each write of the ClientHello, in octets.
    pub split: Option<u32>,
}

/// The result of a dialogue.
#[derive(Clone, Debug)]
pub struct Heard {
    pub replies: Vec<String>,
    pub version: Option<String>,
    pub sha256: Option<String>,
    pub error: Option<String>,
}

impl Talk {
    /// STARTTLS, as a device on 127.0.0.1; the first three replies are greeting, `EHLO` and `STARTTLS`.
    pub fn starttls(target: SocketAddr) -> Self {
        Self {
            target,
            mode: "starttls",
            source: None,
            before: Vec::new(),
            name: None,
            ca: None,
            cert: None,
            prefix: None,
            fragment: None,
            split: None,
        }
    }

    /// TLS from the first byte; the first reply is the greeting.
    pub fn implicit(target: SocketAddr) -> Self {
        Self { mode: "implicit", ..Self::starttls(target) }
    }

    /// Sends `steps` and returns the replies.
    pub fn say(&self, steps: &[&str]) -> Heard {
        Waiting::spawn(self, steps).finish()
    }
}

impl Heard {
    /// The last reply.
    pub fn last(&self) -> &str {
        self.replies.last().map_or("", String::as_str)
    }
}

/// A dialogue that is paused at an `@wait FILE` step.
pub struct Waiting {
    child: Child,
}

impl Waiting {
    /// Starts a dialogue and returns when it has reached its `@wait` step.
    pub fn start(talk: &Talk, steps: &[&str]) -> Self {
        let mut waiting = Self::spawn(talk, steps);
        let mut line = String::new();
        let error = waiting.child.stderr.as_mut().expect("a pipe");
        BufReader::new(error).read_line(&mut line).expect("it says that it waits");
        assert_eq!(line, "waiting\n", "the talk ended before its @wait: {:?}", waiting.finish());
        waiting
    }

    fn spawn(talk: &Talk, steps: &[&str]) -> Self {
        let (cert, key) = talk.cert.clone().unzip();
        let ask = json!({
            "host": talk.target.ip().to_string(), "port": talk.target.port(), "mode": talk.mode,
            "source": talk.source, "before": talk.before, "name": talk.name, "ca": talk.ca, "cert": cert, "key": key, "steps": steps,
            "prefix": talk.prefix, "fragment": talk.fragment, "split": talk.split,
        });
        let mut child = python()
            .arg(repository().join("tests/clients/tls_dialog.py"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("python3 runs");
        child.stdin.take().expect("a pipe").write_all(ask.to_string().as_bytes()).expect("it listens");
        Self { child }
    }

    /// Waits for the end of the dialogue.
    pub fn finish(mut self) -> Heard {
        let mut out = String::new();
        self.child.stdout.as_mut().expect("a pipe").read_to_string(&mut out).expect("it speaks");
        let mut err = String::new();
        let _ = self.child.stderr.as_mut().expect("a pipe").read_to_string(&mut err);
        let _ = self.child.wait();
        let told: Value = serde_json::from_str(&out).unwrap_or_else(|_| panic!("tls_dialog.py said {out:?}: {err}"));
        let text = |field: &str| told[field].as_str().map(str::to_owned);
        let replies = told["replies"].as_array().into_iter().flatten();
        Heard {
            replies: replies.filter_map(|reply| reply.as_str().map(str::to_owned)).collect(),
            version: text("version"),
            sha256: text("sha256"),
            error: text("error"),
        }
    }
}
