//! Parses the reply to `EHLO` (RFC 5321 §4.1.1.1).

use serde::{Deserialize, Serialize};

use crate::mail::Reply;

/// The extensions that the next hop offers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Extensions {
    /// RFC 2920.
    pub pipelining: bool,
    /// RFC 6152.
    pub eight_bit_mime: bool,
    /// RFC 3207.
    pub start_tls: bool,
    /// RFC 1870: the largest message accepted; 0: no limit. `None` if not offered.
    pub size: Option<u64>,
    /// RFC 3030.
    pub chunking: bool,
    /// RFC 3030 §3.
    pub binary_mime: bool,
    /// RFC 6531.
    pub smtp_utf8: bool,
    /// RFC 3461.
    pub dsn: bool,
    /// RFC 8689.
    pub require_tls: bool,
    /// RFC 4954: the mechanisms, in upper case.
    pub auth: Vec<String>,
    /// RFC 9422: `RCPTMAX`, the recipients of one transaction.
    pub recipients_max: Option<u32>,
    /// RFC 9422: `MAILMAX`, the transactions of one connection.
    pub transactions_max: Option<u32>,
}

impl Extensions {
    /// Whether the next hop accepts `BINARYMIME` messages.
    #[must_use]
    pub fn takes_binary(&self) -> bool {
        self.binary_mime && self.chunking
    }

    pub(super) fn read(reply: &Reply) -> Self {
        let mut found = Self::default();
        // RFC 5321 §4.1.1.1: the first line is the next hop's name.
        for line in reply.lines.iter().skip(1) {
            // Servers older than RFC 2554 send `AUTH=LOGIN`, and some send both forms.
            let line = line.to_ascii_uppercase().replacen("AUTH=", "AUTH ", 1);
            let mut words = line.split_ascii_whitespace();
            match words.next() {
                Some("PIPELINING") => found.pipelining = true,
                Some("8BITMIME") => found.eight_bit_mime = true,
                Some("STARTTLS") => found.start_tls = true,
                Some("SIZE") => found.size = Some(words.next().and_then(|size| size.parse().ok()).unwrap_or(0)),
                Some("CHUNKING") => found.chunking = true,
                Some("BINARYMIME") => found.binary_mime = true,
                Some("SMTPUTF8") => found.smtp_utf8 = true,
                Some("DSN") => found.dsn = true,
                Some("REQUIRETLS") => found.require_tls = true,
                Some("AUTH") => found.auth.extend(words.map(str::to_owned)),
                Some("LIMITS") => words.for_each(|word| found.read_limit(word)),
                _ => {}
            }
        }
        found
    }

    /// Reads one limit, such as `RCPTMAX=100`. Unknown and malformed ones are ignored (RFC 9422 §3).
    fn read_limit(&mut self, word: &str) {
        let Some((name, value)) = word.split_once('=') else { return };
        let value = value.parse().ok().filter(|value| *value > 0);
        match name {
            "RCPTMAX" => self.recipients_max = value,
            "MAILMAX" => self.transactions_max = value,
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_read() {
        let reply =
            Reply::new(250, None, "hop.example").line("limits RCPTMAX=50 MAILMAX=x OTHER=1 MAILMAX").line("SIZE 100");
        let found = Extensions::read(&reply);
        assert_eq!((found.recipients_max, found.transactions_max, found.size), (Some(50), None, Some(100)));
        let found = Extensions::read(&Reply::new(250, None, "hop.example").line("LIMITS MAILMAX=10 RCPTMAX=0"));
        assert_eq!((found.recipients_max, found.transactions_max), (None, Some(10)));
    }
}
