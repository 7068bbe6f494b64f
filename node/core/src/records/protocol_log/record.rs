//! A record of the protocol log: nine fields on one line, whatever bytes a device sent.

use std::fmt::Write as _;
use std::net::SocketAddr;

use posthouse_runtime::clock::rfc3339;
use serde::{Deserialize, Serialize};

/// The format of log files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// Exchange's CSV files with their header lines.
    Exchange,
    /// One JSON object per line.
    Json,
}

/// What happened (Exchange, "Protocol logging").
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Event {
    #[serde(rename = "+")]
    Connect,
    #[serde(rename = "-")]
    Disconnect,
    /// Sent by us.
    #[serde(rename = ">")]
    Send,
    /// Sent by the device.
    #[serde(rename = "<")]
    Receive,
    /// Context, such as the matching connector.
    #[serde(rename = "*")]
    Information,
}

impl Event {
    /// Exchange's symbol.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Connect => "+",
            Self::Disconnect => "-",
            Self::Send => ">",
            Self::Receive => "<",
            Self::Information => "*",
        }
    }
}

/// One record of a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    pub at_ms: i64,
    /// `node\connector`, or in the send log `node\route`.
    pub connector_id: String,
    /// The `session.id` of the other logs.
    pub session_id: String,
    /// The position in the session, from 0.
    pub sequence: u64,
    /// The address to which the device connected.
    pub local: SocketAddr,
    /// The device's own address, also behind a front.
    pub remote: SocketAddr,
    pub event: Event,
    /// The line, or other information.
    pub data: String,
    /// What the information is about, or why the connection ended.
    pub context: String,
}

/// The first lines of a CSV file.
pub(super) fn header(direction: &str, at_ms: i64) -> String {
    format!(
        "#Software: Posthouse\r\n#Version: {}\r\n#Log-Type: SMTP {direction} Protocol Log\r\n#Date: {}\r\n#Fields: \
         date-time,connector-id,session-id,sequence-number,local-endpoint,remote-endpoint,event,data,context\r\n",
        env!("CARGO_PKG_VERSION"),
        rfc3339(at_ms)
    )
}

/// Escapes bytes so that they stay on one line: unprintable ones as `\xNN`, and also a backslash before an `x`.
pub(super) fn printable(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    let decoded = String::from_utf8_lossy(bytes);
    let mut characters = decoded.chars().peekable();
    while let Some(character) = characters.next() {
        let looks_escaped = character == '\\' && characters.peek() == Some(&'x');
        // U+2028 and U+2029 end lines in some programs.
        if looks_escaped || character.is_control() || matches!(character, '\u{2028}' | '\u{2029}') {
            let mut held = [0; 4];
            for byte in character.encode_utf8(&mut held).bytes() {
                let _ = write!(text, "\\x{byte:02X}");
            }
        } else {
            text.push(character);
        }
    }
    text
}

/// RFC 4180: a field with a comma or a quote is quoted, and its quotes are doubled.
fn field(out: &mut String, text: &str) {
    let text = posthouse_runtime::csv_cell::without_formula(text);
    if text.contains([',', '"']) {
        let _ = write!(out, "\"{}\"", text.replace('"', "\"\""));
    } else {
        out.push_str(&text);
    }
}

impl Record {
    /// The record with its line end.
    pub(super) fn line(&self, format: Format) -> String {
        match format {
            Format::Exchange => self.csv(),
            Format::Json => self.json(),
        }
    }

    fn csv(&self) -> String {
        let mut out = rfc3339(self.at_ms);
        out.push(',');
        field(&mut out, &self.connector_id);
        let _ = write!(out, ",{},{},{},{}", self.session_id, self.sequence, self.local, self.remote);
        let _ = write!(out, ",{},", self.event.as_str());
        field(&mut out, &self.data);
        out.push(',');
        field(&mut out, &self.context);
        out.push_str("\r\n");
        out
    }

    fn json(&self) -> String {
        let object = serde_json::json!({
            "date-time": rfc3339(self.at_ms),
            "connector-id": self.connector_id,
            "session-id": self.session_id,
            "sequence-number": self.sequence,
            "local-endpoint": self.local,
            "remote-endpoint": self.remote,
            "event": self.event,
            "data": self.data,
            "context": self.context,
        });
        format!("{object}\n")
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn record(data: &str) -> Record {
        Record {
            at_ms: 1_481_678_254_808,
            connector_id: "n1\\printers".to_owned(),
            session_id: "0A1B".to_owned(),
            sequence: 2,
            local: "10.0.0.1:25".parse().unwrap(),
            remote: "10.1.2.3:55171".parse().unwrap(),
            event: Event::Send,
            data: data.to_owned(),
            context: String::new(),
        }
    }

    #[test]
    fn csv_format_is_that_of_exchange() {
        assert_eq!(
            record("220 n1, at your service").line(Format::Exchange),
            "2016-12-14T01:17:34.808Z,n1\\printers,0A1B,2,10.0.0.1:25,10.1.2.3:55171,>,\"220 n1, at your service\",\r\n"
        );
        assert!(record("say \"x\"").line(Format::Exchange).contains(",>,\"say \"\"x\"\"\",\r\n"));
        let json: serde_json::Value = serde_json::from_str(&record("x").line(Format::Json)).unwrap();
        assert_eq!((json["event"].as_str(), json["sequence-number"].as_u64()), (Some(">"), Some(2)));
    }

    #[test]
    fn escapes_cannot_be_forged() {
        assert_eq!(printable(b"a\rb"), r"a\x0Db");
        assert_eq!(printable(br"a\x0Db"), r"a\x5Cx0Db");
        assert_eq!(printable(br"corp\user \\x"), r"corp\user \\x5Cx");
    }

    proptest::proptest! {
        #[test]
        fn any_bytes_make_one_line(bytes in proptest::collection::vec(proptest::prelude::any::<u8>(), 0..80)) {
            for format in [Format::Exchange, Format::Json] {
                let line = record(&printable(&bytes)).line(format);
                proptest::prop_assert_eq!(line.trim_end().chars().filter(|c| c.is_control()).count(), 0);
                proptest::prop_assert!(line.ends_with('\n'));
            }
        }
    }
}
