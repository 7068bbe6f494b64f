//! journald's native protocol (systemd.io, "Native Journal Protocol"): one datagram for each line, with a field for
//! each of the line's fields.

use std::io;
use std::os::unix::net::UnixDatagram;
use std::path::PathBuf;
use std::time::Duration;

use serde_json::Value;

use super::recent::LogLine;
use super::sender::LogReceiver;
use super::syslog::{FACILITY, PROGRAM, severity};

/// Keeps our names apart from those that journald knows: its `MESSAGE_ID` is no message's.
const PREFIX: &str = "POSTHOUSE_";
/// How long journald may need to take a line.
const TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct Journald {
    path: PathBuf,
    socket: UnixDatagram,
}

impl Journald {
    /// Uses journald's socket at `path`.
    pub(super) fn new(path: PathBuf) -> io::Result<Self> {
        let socket = UnixDatagram::unbound()?;
        socket.set_write_timeout(Some(TIMEOUT))?;
        Ok(Self { path, socket })
    }
}

impl LogReceiver for Journald {
    fn send(&mut self, line: &[u8]) -> io::Result<()> {
        let line = serde_json::from_slice(line).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        self.socket.send_to(&entry(&line), &self.path).map(drop)
    }
}

/// The datagram for a line. `MESSAGE` has all fields as text, because `journalctl` shows nothing else by default.
fn entry(line: &LogLine) -> Vec<u8> {
    let text = |name: &str| line.get(name).and_then(Value::as_str).unwrap_or_default();
    let mut shown = text("message").to_owned();
    let own = line.iter().filter(|(name, _)| !matches!(name.as_str(), "timestamp" | "level" | "message" | "target"));
    for (name, value) in own {
        let is_word = |text: &&str| !text.is_empty() && !text.contains([' ', '"', '\n']);
        match value.as_str().filter(is_word) {
            Some(word) => shown.push_str(&format!(" {name}={word}")),
            None => shown.push_str(&format!(" {name}={value}")),
        }
    }
    let mut entry = Vec::new();
    add(&mut entry, "MESSAGE", &shown);
    add(&mut entry, "PRIORITY", &severity(text("level")).to_string());
    add(&mut entry, "SYSLOG_FACILITY", &FACILITY.to_string());
    add(&mut entry, "SYSLOG_IDENTIFIER", PROGRAM);
    for (name, value) in line.iter().filter(|(name, _)| !matches!(name.as_str(), "timestamp" | "level")) {
        let value = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        add(&mut entry, &field_name(name), &value);
    }
    entry
}

/// `source.addr` becomes `POSTHOUSE_SOURCE_ADDR`: journald allows capital letters, digits and underscores.
fn field_name(name: &str) -> String {
    let letter = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_uppercase() } else { '_' };
    PREFIX.chars().chain(name.chars().map(letter)).collect()
}

/// A value with a line end has its length before it.
fn add(entry: &mut Vec<u8>, name: &str, value: &str) {
    entry.extend_from_slice(name.as_bytes());
    if value.contains('\n') {
        entry.push(b'\n');
        entry.extend_from_slice(&(value.len() as u64).to_le_bytes());
    } else {
        entry.push(b'=');
    }
    entry.extend_from_slice(value.as_bytes());
    entry.push(b'\n');
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn each_field_of_a_line_is_one_of_the_entry() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("socket");
        let server = UnixDatagram::bind(&path).unwrap();
        let line = br#"{"timestamp":"T","level":"INFO","message":"refused","source.addr":"10.0.0.7","port":25,"reply":"a\nb","target":"x"}"#;
        Journald::new(path).unwrap().send(line).unwrap();
        let mut entry = [0; 4096];
        let length = server.recv(&mut entry).unwrap();
        let text = String::from_utf8(entry[..length].to_vec()).unwrap();
        for field in [
            "MESSAGE=refused port=25 reply=\"a\\nb\" source.addr=10.0.0.7\n",
            "PRIORITY=6\n",
            "SYSLOG_IDENTIFIER=posthouse\n",
            "POSTHOUSE_MESSAGE=refused\n",
            "POSTHOUSE_PORT=25\n",
            "POSTHOUSE_REPLY\n\u{3}\0\0\0\0\0\0\0a\nb\n",
            "POSTHOUSE_SOURCE_ADDR=10.0.0.7\n",
            "POSTHOUSE_TARGET=x\n",
        ] {
            assert!(text.contains(field), "{field:?} is not in {text:?}");
        }
        assert!(!text.contains("LEVEL") && !text.contains("TIMESTAMP"), "{text:?}");
    }
}
