//! A virtual SMTP server of IIS, from either kind of export.

use std::collections::BTreeMap;

use super::relay_list::RelayList;
use crate::exports::unread::Asked;

/// A virtual server: its values by name, those of the whole service included.
#[derive(Clone, Debug)]
pub(super) struct VirtualServer {
    pub(super) place: String,
    /// `1` in `/LM/SmtpSvc/1`.
    pub(super) number: String,
    /// The names are in lower case.
    pub(super) values: BTreeMap<String, String>,
    pub(super) asked: Asked,
    /// `IPSecurity`: the computers that may connect, or why they are not known.
    pub(super) may_connect: Result<RelayList, &'static str>,
}

impl VirtualServer {
    /// Its name in IIS.
    pub(super) fn title(&self) -> String {
        let comment = self.get("ServerComment");
        if comment.is_empty() { format!("SmtpSvc {}", self.number) } else { comment.to_owned() }
    }

    pub(super) fn get(&self, name: &str) -> &str {
        self.values.get(&self.asked.note(name)).map_or("", String::as_str)
    }

    pub(super) fn number(&self, name: &str) -> Option<u64> {
        self.get(name).parse().ok()
    }

    /// Whether clients without a login may send. `AuthFlags` is a number, whose lowest bit says so, or has words.
    pub(super) fn is_open(&self) -> bool {
        let flags = self.get("AuthFlags");
        let by_flags = match flags.parse::<u32>() {
            Ok(number) => number & 1 == 1,
            Err(_) => flags.is_empty() || flags.contains("AuthAnonymous"),
        };
        by_flags && (self.get("AuthAnonymous").is_empty() || self.is_set("AuthAnonymous"))
    }

    /// "Require TLS encryption". `AccessSSLFlags` is a number or has words.
    pub(super) fn requires_tls(&self) -> bool {
        const ACCESS_SSL: u64 = 8;
        let by_words = self.get("AccessSSLFlags").split('|').any(|word| word.trim().eq_ignore_ascii_case("AccessSSL"));
        let by_number = self.number("AccessSSLFlags").is_some_and(|flags| flags & ACCESS_SSL != 0);
        by_words || by_number || self.is_set("AccessSSL")
    }

    pub(super) fn is_set(&self, name: &str) -> bool {
        matches!(self.get(name).to_ascii_lowercase().as_str(), "true" | "-1" | "1")
    }
}
