//! Syslog: RFC 5424 to a server, over UDP or TCP, and the format of syslog(3) to the machine's own daemon, because
//! rsyslog and journald expect no other on that socket. The text of each is the line as JSON.

use std::io::{self, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, UdpSocket};
use std::os::unix::net::UnixDatagram;
use std::path::PathBuf;
use std::time::Duration;

use posthouse_runtime::hosts::{Hosts, host_and_port};
use rustix::net::{RecvFlags, recv};
use serde::Deserialize;

use super::sender::LogReceiver;

/// The name of the program in the log.
pub(super) const PROGRAM: &str = "posthouse";
/// `mail` (RFC 5424 §6.2.1).
pub(super) const FACILITY: u8 = 2;
/// Time limit for a connection, and for the receiver to take a line.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The severity of a level (RFC 5424 §6.2.1).
pub(super) fn severity(level: &str) -> u8 {
    match level {
        "ERROR" => 3,
        "WARN" => 4,
        "INFO" => 6,
        _ => 7,
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum SyslogTarget {
    /// The socket of the machine's own daemon.
    Local(PathBuf),
    /// Host and port.
    Udp(String),
    Tcp(String),
}

#[derive(Debug)]
enum Connection {
    Local(UnixDatagram),
    Udp(UdpSocket),
    Tcp(TcpStream),
}

#[derive(Debug)]
pub(super) struct Syslog {
    target: SyslogTarget,
    connection: Option<Connection>,
    host: String,
    process: u32,
}

/// The parts of a log line that the header repeats.
#[derive(Deserialize)]
struct LineHead<'a> {
    timestamp: &'a str,
    level: &'a str,
}

impl Syslog {
    pub(super) fn new(target: SyslogTarget) -> Self {
        let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
        Self { target, connection: None, host: host_name(&host).to_owned(), process: std::process::id() }
    }

    /// The line as the receiver expects it.
    fn format(&self, line: &[u8]) -> serde_json::Result<Vec<u8>> {
        let LineHead { timestamp, level } = serde_json::from_slice(line)?;
        let (priority, process, host) = (FACILITY * 8 + severity(level), self.process, &self.host);
        let header = match self.target {
            SyslogTarget::Local(_) => format!("<{priority}>{PROGRAM}[{process}]: "),
            SyslogTarget::Udp(_) | SyslogTarget::Tcp(_) => {
                format!("<{priority}>1 {timestamp} {host} {PROGRAM} {process} - - ")
            }
        };
        // Over TCP a message ends with LF (RFC 6587 §3.4.2): rsyslog, syslog-ng, Logstash and Splunk all read that.
        let end: &[u8] = if matches!(self.target, SyslogTarget::Tcp(_)) { b"\n" } else { b"" };
        Ok([header.as_bytes(), line, end].concat())
    }
}

impl LogReceiver for Syslog {
    fn send(&mut self, line: &[u8]) -> io::Result<()> {
        let text = self.format(line).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        if self.connection.as_ref().is_some_and(Connection::is_closed) {
            self.connection = None;
        }
        let connection = match &mut self.connection {
            Some(open) => open,
            none => none.insert(Connection::open(&self.target)?),
        };
        let sent = connection.send(&text);
        if sent.is_err() {
            // Over TCP a part of the line may have been sent.
            self.connection = None;
        }
        sent
    }
}

impl Connection {
    fn open(target: &SyslogTarget) -> io::Result<Self> {
        match target {
            SyslogTarget::Local(path) => {
                let socket = UnixDatagram::unbound()?;
                socket.connect(path)?;
                socket.set_write_timeout(Some(TIMEOUT))?;
                Ok(Self::Local(socket))
            }
            SyslogTarget::Udp(server) => first_of(server, |address| {
                let any: IpAddr =
                    if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
                let socket = UdpSocket::bind((any, 0))?;
                socket.connect(address)?;
                Ok(Self::Udp(socket))
            }),
            SyslogTarget::Tcp(server) => first_of(server, |address| {
                let stream = TcpStream::connect_timeout(&address, TIMEOUT)?;
                stream.set_write_timeout(Some(TIMEOUT))?;
                Ok(Self::Tcp(stream))
            }),
        }
    }

    /// Whether the server has closed the connection. A line written then would be lost without an error.
    fn is_closed(&self) -> bool {
        let Self::Tcp(stream) = self else { return false };
        let mut octet = [0; 1];
        match recv(stream, &mut octet[..], RecvFlags::PEEK | RecvFlags::DONTWAIT) {
            Ok((_, received)) => received == 0,
            Err(error) => error != rustix::io::Errno::AGAIN,
        }
    }

    fn send(&mut self, text: &[u8]) -> io::Result<()> {
        match self {
            Self::Local(socket) => socket.send(text).map(drop),
            Self::Udp(socket) => socket.send(text).map(drop),
            Self::Tcp(stream) => stream.write_all(text),
        }
    }
}

/// Tries the addresses of a server in order.
fn first_of(server: &str, open: impl Fn(SocketAddr) -> io::Result<Connection>) -> io::Result<Connection> {
    let (host, port) = host_and_port(server).ok_or(io::ErrorKind::AddrNotAvailable)?;
    // The thread that sends log lines has no runtime.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
    let addresses = runtime.block_on(Hosts::system().addresses(host)).map_err(io::Error::other)?;

    let mut last = io::Error::new(io::ErrorKind::NotFound, "the name has no address");
    for ip in addresses {
        match open(SocketAddr::new(ip, port)) {
            Ok(connection) => return Ok(connection),
            Err(error) => last = error,
        }
    }
    Err(last)
}

/// The machine's name, or `-` if the header could not hold it (RFC 5424 §6.2.4).
fn host_name(name: &str) -> &str {
    let is_valid = (1..=255).contains(&name.len()) && name.bytes().all(|byte| byte.is_ascii_graphic());
    if is_valid { name } else { "-" }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::io::{BufRead, BufReader};
    use std::net::TcpListener;

    use super::*;

    const LINE: &[u8] = br#"{"timestamp":"2026-12-23T01:07:04.123456Z","level":"WARN","message":"b"}"#;

    fn syslog(target: SyslogTarget) -> Syslog {
        Syslog { target, connection: None, host: "n1".to_owned(), process: 7 }
    }

    #[test]
    fn each_receiver_gets_its_format() {
        let text = |target| String::from_utf8(syslog(target).format(LINE).unwrap()).unwrap();
        let json = std::str::from_utf8(LINE).unwrap();
        let rfc_5424 = format!("<20>1 2026-12-23T01:07:04.123456Z n1 posthouse 7 - - {json}");
        assert_eq!(text(SyslogTarget::Udp(String::new())), rfc_5424);
        assert_eq!(text(SyslogTarget::Tcp(String::new())), rfc_5424 + "\n");
        assert_eq!(text(SyslogTarget::Local(PathBuf::new())), format!("<20>posthouse[7]: {json}"));
        assert_eq!((host_name("n1.corp.example"), host_name("büro"), host_name("")), ("n1.corp.example", "-", "-"));
        let error = syslog(SyslogTarget::Udp("127.0.0.1:9".to_owned())).send(b"no JSON").unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidData);
    }

    #[test]
    fn a_server_that_was_restarted_gets_the_next_line() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut syslog = syslog(SyslogTarget::Tcp(listener.local_addr().unwrap().to_string()));
        for _ in 0..3 {
            syslog.send(LINE).unwrap();
            let (stream, _) = listener.accept().unwrap();
            let mut line = String::new();
            BufReader::new(&stream).read_line(&mut line).unwrap();
            assert!(line.starts_with("<20>1 ") && line.ends_with("\"b\"}\n"), "{line}");
            // Closes the connection.
        }
    }
}
