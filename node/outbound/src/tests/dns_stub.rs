//! A scripted name server on loopback. It builds packets byte by byte, so that tests can send invalid ones.
#![allow(clippy::unwrap_used)]

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Mutex};

use posthouse_runtime::shutdown::Scope;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, UdpSocket};

pub(super) const A: u16 = 1;
pub(super) const NS: u16 = 2;
pub(super) const CNAME: u16 = 5;
pub(super) const SOA: u16 = 6;
pub(super) const MX: u16 = 15;
pub(super) const AAAA: u16 = 28;

pub(super) const NOERROR: u8 = 0;
pub(super) const FORMERR: u8 = 1;
pub(super) const SERVFAIL: u8 = 2;
pub(super) const NXDOMAIN: u8 = 3;
pub(super) const NOTIMP: u8 = 4;
pub(super) const REFUSED: u8 = 5;

#[derive(Clone, Debug)]
pub(super) struct Query {
    pub(super) id: u16,
    pub(super) name: String,
    pub(super) kind: u16,
    /// The question section as received, because an answer must repeat its upper and lower case.
    question: Vec<u8>,
    pub(super) tcp: bool,
    /// The client's address, for forged answers from elsewhere.
    pub(super) from: SocketAddr,
    pub(super) server: SocketAddr,
}

/// Returns the packets to answer with, in order.
pub(super) type Script = Arc<dyn Fn(&Query) -> Vec<Vec<u8>> + Send + Sync>;

/// A running name server.
#[derive(Clone)]
pub(super) struct Stub {
    pub(super) addr: SocketAddr,
    pub(super) queries: Arc<Mutex<Vec<Query>>>,
}

impl Stub {
    pub(super) async fn start(scope: &Scope, script: Script) -> Self {
        // A port that is free for both UDP and TCP.
        let (udp, tcp) = loop {
            let tcp = TcpListener::bind("127.0.0.1:0").await.unwrap();
            if let Ok(udp) = UdpSocket::bind(tcp.local_addr().unwrap()).await {
                break (udp, tcp);
            }
        };
        let stub = Self { addr: udp.local_addr().unwrap(), queries: Arc::default() };
        let (log, say, server) = (Arc::clone(&stub.queries), Arc::clone(&script), stub.addr);
        scope.spawn_until_ended(async move {
            let mut buffer = [0; 1500];
            loop {
                let Ok((count, from)) = udp.recv_from(&mut buffer).await else { continue };
                let Some(query) = parse(&buffer[..count], false, from, server) else { continue };
                log.lock().unwrap().push(query.clone());
                for packet in say(&query) {
                    udp.send_to(&packet, from).await.ok();
                }
            }
        });
        let log = Arc::clone(&stub.queries);
        let within = scope.clone();
        scope.spawn_until_ended(async move {
            loop {
                let Ok((mut stream, from)) = tcp.accept().await else { continue };
                let (log, say) = (Arc::clone(&log), Arc::clone(&script));
                within.spawn_until_ended(async move {
                    while let Ok(length) = stream.read_u16().await {
                        let mut packet = vec![0; usize::from(length)];
                        if stream.read_exact(&mut packet).await.is_err() {
                            return;
                        }
                        let Some(query) = parse(&packet, true, from, server) else { return };
                        log.lock().unwrap().push(query.clone());
                        let answers = say(&query);
                        if answers.is_empty() {
                            return;
                        }
                        for answer in answers {
                            let length = u16::try_from(answer.len()).unwrap_or(u16::MAX);
                            let framed = [&length.to_be_bytes()[..], &answer].concat();
                            stream.write_all(&framed).await.ok();
                        }
                    }
                });
            }
        });
        stub
    }
}

fn parse(packet: &[u8], tcp: bool, from: SocketAddr, server: SocketAddr) -> Option<Query> {
    let id = u16::from_be_bytes([*packet.first()?, *packet.get(1)?]);
    let (mut at, mut labels) = (12, Vec::new());
    loop {
        let length = usize::from(*packet.get(at)?);
        at += 1;
        if length == 0 {
            break;
        }
        labels.push(String::from_utf8_lossy(packet.get(at..at + length)?).to_ascii_lowercase());
        at += length;
    }
    let kind = u16::from_be_bytes([*packet.get(at)?, *packet.get(at + 1)?]);
    let question = packet.get(12..at + 4)?.to_vec();
    Some(Query { id, name: labels.join("."), kind, question, tcp, from, server })
}

/// An answer packet.
#[derive(Clone)]
pub(super) struct Packet {
    pub(super) id: u16,
    /// QR, opcode, AA, TC, RD and RA, Z, RCODE.
    pub(super) flags: u16,
    pub(super) question: Vec<u8>,
    pub(super) answers: Vec<Vec<u8>>,
    pub(super) authority: Vec<Vec<u8>>,
    /// A false number of answers for the header.
    pub(super) answer_count: Option<u16>,
}

impl Packet {
    /// A valid answer to `query`.
    pub(super) fn to(query: &Query, code: u8, answers: Vec<Vec<u8>>) -> Self {
        let authority = if answers.is_empty() && matches!(code, NOERROR | NXDOMAIN) { vec![soa()] } else { vec![] };
        Self {
            id: query.id,
            flags: 0x8180 | u16::from(code),
            question: query.question.clone(),
            answers,
            authority,
            answer_count: None,
        }
    }

    pub(super) fn bytes(&self) -> Vec<u8> {
        let count = |list: &Vec<Vec<u8>>| u16::try_from(list.len()).unwrap_or(u16::MAX);
        let answer_count = self.answer_count.unwrap_or_else(|| count(&self.answers));
        let mut out = Vec::new();
        for field in [self.id, self.flags, 1, answer_count, count(&self.authority), 0] {
            out.extend_from_slice(&field.to_be_bytes());
        }
        out.extend_from_slice(&self.question);
        self.answers.iter().chain(&self.authority).for_each(|record| out.extend_from_slice(record));
        out
    }
}

/// A name in wire format, uncompressed. An empty one is the root.
pub(super) fn wire(name: &str) -> Vec<u8> {
    let mut out = Vec::new();
    for label in name.split('.').filter(|label| !label.is_empty()) {
        out.push(u8::try_from(label.len()).unwrap_or(63));
        out.extend_from_slice(label.as_bytes());
    }
    out.push(0);
    out
}

pub(super) fn question(name: &str, kind: u16) -> Vec<u8> {
    [wire(name), kind.to_be_bytes().to_vec(), vec![0, 1]].concat()
}

/// A record of class IN.
pub(super) fn record(name: &str, kind: u16, data: &[u8]) -> Vec<u8> {
    record_of(name, kind, 1, 60, data)
}

pub(super) fn record_of(name: &str, kind: u16, class: u16, ttl: u32, data: &[u8]) -> Vec<u8> {
    let length = u16::try_from(data.len()).unwrap_or(u16::MAX);
    let fields = [kind.to_be_bytes(), class.to_be_bytes()].concat();
    [wire(name), fields, ttl.to_be_bytes().to_vec(), length.to_be_bytes().to_vec(), data.to_vec()].concat()
}

pub(super) fn mx(name: &str, preference: u16, host: &str) -> Vec<u8> {
    record(name, MX, &[preference.to_be_bytes().to_vec(), wire(host)].concat())
}

pub(super) fn a(name: &str, ip: [u8; 4]) -> Vec<u8> {
    record(name, A, &Ipv4Addr::from(ip).octets())
}

pub(super) fn aaaa(name: &str, ip: &str) -> Vec<u8> {
    record(name, AAAA, &ip.parse::<Ipv6Addr>().unwrap().octets())
}

pub(super) fn cname(name: &str, target: &str) -> Vec<u8> {
    record(name, CNAME, &wire(target))
}

fn soa() -> Vec<u8> {
    let numbers = [1_u32, 60, 60, 60, 1].map(u32::to_be_bytes).concat();
    record("example", SOA, &[wire("ns.example"), wire("root.example"), numbers].concat())
}
