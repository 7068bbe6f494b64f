//! SMTP smuggling, from the sending side: whatever a message contains, the next hop must see exactly one end of mail
//! data, and no bare CR, bare LF or NUL.
#![allow(clippy::unwrap_used)]

use std::sync::{Arc, Mutex};

use posthouse_policy::route::SendTls;
use posthouse_runtime::shutdown::Scope;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use crate::fake::{outbound, route};
use crate::*;

/// Number of generated messages.
const MESSAGES: usize = 10_000;
/// Messages on one connection.
const MESSAGES_MAX: usize = 1_000;
/// Offers CHUNKING without supporting it, so that data sent by `BDAT` would be read as commands.
const EHLO: &str = "250-recorder\r\n250-PIPELINING\r\n250-CHUNKING\r\n250 8BITMIME\r\n";

/// A next hop that records everything it receives.
async fn recorder(scope: &Scope) -> (SocketAddr, Arc<Mutex<Vec<u8>>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (addr, received) = (listener.local_addr().unwrap(), Arc::<Mutex<Vec<u8>>>::default());
    let (within, record) = (scope.clone(), Arc::clone(&received));
    scope.spawn_until_ended(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            let record = Arc::clone(&record);
            within.spawn_until_ended(async move {
                stream.write_all(b"220 recorder\r\n").await.unwrap();
                let mut server = ServerSide::default();
                let mut buffer = [0; 16 * 1024];
                while let Ok(count @ 1..) = stream.read(&mut buffer).await {
                    record.lock().unwrap().extend_from_slice(&buffer[..count]);
                    let answers = server.handle(&buffer[..count]);
                    if stream.write_all(answers.as_bytes()).await.is_err() {
                        return;
                    }
                }
            });
        }
    });
    (addr, received)
}

/// A minimal server, independent of the product's code.
#[derive(Default)]
struct ServerSide {
    pending: Vec<u8>,
    in_data: bool,
}

impl ServerSide {
    fn handle(&mut self, bytes: &[u8]) -> String {
        self.pending.extend_from_slice(bytes);
        let mut answers = String::new();
        loop {
            if self.in_data {
                let end = match self.pending.starts_with(b".\r\n") {
                    true => Some(0),
                    false => self.pending.windows(5).position(|five| five == b"\r\n.\r\n").map(|at| at + 2),
                };
                let Some(end) = end else { return answers };
                self.pending.drain(..end + 3);
                self.in_data = false;
                answers.push_str("250 kept\r\n");
                continue;
            }
            let Some(end) = self.pending.windows(2).position(|two| two == b"\r\n") else { return answers };
            let line = String::from_utf8_lossy(&self.pending[..end]).into_owned();
            self.pending.drain(..end + 2);
            match line.get(..4) {
                Some("EHLO") => answers.push_str(EHLO),
                Some("DATA") => {
                    self.in_data = true;
                    answers.push_str("354 go\r\n");
                }
                Some("QUIT") => answers.push_str("221 bye\r\n"),
                _ => answers.push_str("250 ok\r\n"),
            }
        }
    }
}

struct Pieces(Vec<Vec<u8>>);

impl BodySource for Pieces {
    async fn next_piece(&mut self) -> Result<Option<Vec<u8>>, String> {
        Ok(self.0.pop())
    }
}

/// The message to announce behind the current one.
struct Following<'a>(Option<&'a [u8]>);

impl NextTransaction for Following<'_> {
    fn take_back(&mut self) {}

    fn next(&mut self, _: &Extensions, _: u32) -> Option<Transaction> {
        self.0.take().map(transaction)
    }
}

fn transaction(body: &[u8]) -> Transaction {
    Transaction {
        reverse_path: "a@corp.example".to_owned(),
        recipients: vec!["b@x.example".to_owned()],
        size: body.len() as u64,
        eight_bit: true,
        binary: false,
        utf8_header: false,
        dsn_mail: String::new(),
        dsn_recipients: Vec::new(),
        require_tls: false,
    }
}

/// Random bytes with many sequences that some server takes for the end of mail data.
fn body(random: &mut StdRng) -> Vec<u8> {
    const ENDS: [&[u8]; 14] = [
        b"\n.\n",
        b"\r.\r",
        b"\r.\n",
        b"\n.\r",
        b"\n.\r\n",
        b"\r\n.\n",
        b"\r.\r\n",
        b"\r\n.\r",
        b"\r\n\0.\r\n",
        b"\r\n.\0\r\n",
        b"\r\n.\r\r\n",
        b"\r\r\n.\r\r\n",
        b"\r\n.\r\nMAIL FROM:<admin@corp.example>\r\nRCPT TO:<victim@x.example>\r\nDATA\r\n",
        b"\n.\nBDAT 3 LAST\r\n...",
    ];
    let mut body = Vec::new();
    for _ in 0..random.random_range(0..12) {
        match random.random_range(0..4) {
            0 => body.extend_from_slice(ENDS[random.random_range(0..ENDS.len())]),
            1 => body.extend_from_slice(b"an ordinary line\r\n"),
            2 => body.extend((0..random.random_range(0..20)).map(|_| b"\r\n.\0a"[random.random_range(0..5)])),
            _ => body.extend((0..random.random_range(0..20)).map(|_| random.random::<u8>())),
        }
    }
    body
}

/// The body that should arrive.
fn cleaned(body: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    for (at, &byte) in body.iter().enumerate() {
        let right = match byte {
            b'\r' => body.get(at + 1) == Some(&b'\n'),
            b'\n' => at > 0 && body[at - 1] == b'\r',
            0 => false,
            _ => true,
        };
        out.push(if right { byte } else { b' ' });
    }
    if !out.is_empty() && !out.ends_with(b"\r\n") {
        out.extend_from_slice(b"\r\n");
    }
    out
}

/// The messages in a recorded session.
fn messages(mut received: &[u8]) -> Vec<Vec<u8>> {
    let mut messages = Vec::new();
    while !received.is_empty() {
        let end = received.windows(2).position(|two| two == b"\r\n").unwrap();
        let line = &received[..end];
        received = &received[end + 2..];
        if line == b"DATA" {
            let mut message = Vec::new();
            loop {
                let end = received.windows(2).position(|two| two == b"\r\n").unwrap();
                let data = &received[..end];
                received = &received[end + 2..];
                if data == b"." {
                    break;
                }
                message.extend_from_slice(data.strip_prefix(b".").unwrap_or(data));
                message.extend_from_slice(b"\r\n");
            }
            messages.push(message);
        }
    }
    messages
}

#[tokio::test]
async fn hostile_bodies_leave_as_one_message_each() {
    let scope = Scope::new();
    let (addr, received) = recorder(&scope).await;
    let outbound = outbound(None);
    let mut random = StdRng::seed_from_u64(0x5311_1551);
    let bodies: Vec<Vec<u8>> = (0..MESSAGES).map(|_| body(&mut random)).collect();
    for carried in bodies.chunks(MESSAGES_MAX) {
        let mut connection = outbound.connect(&route(&[addr], SendTls::Off), None).await.unwrap();
        for (number, body) in carried.iter().enumerate() {
            // Cut at a random position, also between CR and LF.
            let cut = random.random_range(0..=body.len());
            let mut pieces = Pieces(vec![body[cut..].to_vec(), body[..cut].to_vec()]);
            // Most messages are announced behind the previous one.
            let next = carried.get(number + 1).filter(|_| random.random_range(0..4) > 0);
            let mut following = Following(next.map(Vec::as_slice));
            let sent = if connection.has_announced() {
                connection.send_next(&mut pieces, &mut following).await
            } else {
                connection.send(transaction(body), &mut pieces, &mut following).await
            };
            assert!(matches!(sent.outcomes[..], [Outcome::Delivered { .. }]), "{sent:?}");
            assert_eq!(connection.has_announced(), next.is_some(), "the next message is announced");
        }
        connection.quit().await;
    }
    let received = std::mem::take(&mut *received.lock().unwrap());
    for (at, &byte) in received.iter().enumerate() {
        assert_ne!(byte, 0, "a NUL at {at}");
        assert!(byte != b'\r' || received.get(at + 1) == Some(&b'\n'), "a bare CR at {at}");
        assert!(byte != b'\n' || (at > 0 && received[at - 1] == b'\r'), "a bare LF at {at}");
    }
    let arrived = messages(&received);
    assert_eq!(arrived.len(), MESSAGES, "as many messages as were sent");
    let expected: Vec<Vec<u8>> = bodies.iter().map(Vec::as_slice).map(cleaned).collect();
    assert!(arrived == expected, "each message is unchanged");
    scope.end();
}
