//! Probes against a server that offers `STARTTLS`, records commands and refuses one of them.
#![allow(clippy::unwrap_used)]

use std::sync::Mutex;

use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::TcpListener;

use super::*;
use crate::backends::known::Service;
use crate::config::{FrontConfig, Secret};
use crate::fake::{acceptor, config, key};
use crate::proxy_protocol::{Command, Parsed, parse, verify};
use crate::shutdown::Scope;

const LIMITS: Limits = Limits { connect: Duration::from_secs(5), step: Duration::from_secs(10) };

/// The commands that the server received.
#[derive(Default)]
struct Heard {
    lines: Mutex<Vec<String>>,
    is_deep: Mutex<Option<bool>>,
}

impl Heard {
    /// Answers `250` to every command, but `refusal` to those that begin with `refused`. Returns whether TLS comes
    /// next.
    async fn serve(&self, stream: impl AsyncRead + AsyncWrite + Unpin, refused: &str) -> bool {
        let mut stream = BufReader::new(stream);
        let mut line = String::new();
        while stream.read_line(&mut line).await.unwrap_or(0) > 0 {
            let said = std::mem::take(&mut line).trim_end().to_owned();
            self.lines.lock().unwrap().push(said.clone());
            let reply = match said.split(' ').next().unwrap_or_default() {
                _ if !refused.is_empty() && said.starts_with(refused) => "454 4.7.0 not now\r\n",
                "EHLO" => "250-fake\r\n250-STARTTLS\r\n250 AUTH PLAIN\r\n",
                "STARTTLS" => "220 go\r\n",
                "AUTH" => "235 you are\r\n",
                "QUIT" => "221 bye\r\n",
                _ => "250 fine\r\n",
            };
            stream.write_all(reply.as_bytes()).await.unwrap();
            if reply.starts_with("220") {
                return true;
            }
        }
        false
    }
}

fn deep() -> DeepSection {
    DeepSection { user: "probe".to_owned(), password_file: "unused".into(), password: Secret::new("tiger") }
}

/// Probes a server once whose certificate expires in `days` and which refuses the command `refused`.
async fn walked(
    days: i64,
    refused: &'static str,
    deep: Option<&DeepSection>,
) -> (Result<(), CheckFailure>, Vec<String>) {
    let scope = Scope::new();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let service = Service { port: 25, address: listener.local_addr().unwrap().to_string(), implicit_tls: false };
    let heard = Arc::new(Heard::default());
    let (seen, acceptor) = (Arc::clone(&heard), acceptor(days));
    scope.spawn_until_ended(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut bytes = Vec::new();
        let header = loop {
            stream.read_buf(&mut bytes).await.unwrap();
            if let Parsed::Header { header, consumed } = parse(&bytes) {
                assert_eq!((header.command, consumed), (Command::Local, bytes.len()));
                break header;
            }
        };
        let front = verify(&header, &bytes, |_| Some(key()), "n1", clock::now_ms()).unwrap();
        *seen.is_deep.lock().unwrap() = Some(front.deep_probe);
        stream.write_all(b"220 fake\r\n").await.unwrap();
        if seen.serve(&mut stream, refused).await
            && let Ok(stream) = acceptor.accept(stream).await
        {
            seen.serve(stream, refused).await;
        }
    });
    let dir = tempfile::tempdir().unwrap();
    let config: FrontConfig = config(dir.path(), "");
    let outward = Outward::new(key(), &config);
    let tls = tls::certificate_probe_config().unwrap();
    let result = probe("n1", &service, &outward, ProbeDepth::Full(Some(Inside { tls: &tls, deep })), LIMITS).await;
    assert_eq!(*heard.is_deep.lock().unwrap(), Some(deep.is_some()), "signed as what it is");
    scope.end();
    let lines = heard.lines.lock().unwrap().clone();
    (result, lines)
}

#[tokio::test]
async fn a_certificate_is_looked_at() {
    assert_eq!(walked(1, "", None).await.0, Ok(()));
    let (result, _) = walked(-1, "", None).await;
    assert!(matches!(&result, Err(CheckFailure::Certificate(cause)) if cause.contains("expired")), "{result:?}");
}

#[tokio::test]
async fn the_deep_probe_goes_all_the_way_and_sends_no_data() {
    let (result, lines) = walked(1, "", Some(&deep())).await;
    assert_eq!(result, Ok(()));
    let login = format!("AUTH PLAIN {}", STANDARD.encode("\0probe\0tiger"));
    let recipient = format!("RCPT TO:<{DEEP_PROBE_RECIPIENT}>");
    let hello = "EHLO front.invalid";
    assert_eq!(lines, [hello, "STARTTLS", hello, &login, "MAIL FROM:<>", &recipient, "RSET", "QUIT"]);
}

#[tokio::test]
async fn each_step_that_is_refused_is_named() {
    for step in ["AUTH", "MAIL", "RCPT", "RSET"] {
        let (result, _) = walked(1, step, Some(&deep())).await;
        assert_eq!(result, Err(CheckFailure::Deep(step, "454 4.7.0 not now".to_owned())));
    }
}
