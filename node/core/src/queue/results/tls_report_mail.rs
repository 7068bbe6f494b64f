//! Writes the message that carries a TLS report (RFC 8460 §5.3).

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use posthouse_smtp::mail::Mailbox;
use posthouse_smtp::mail::trace_header::date_rfc5322;

/// RFC 2045 §6.8.
const BASE64_LINE: usize = 76;

/// The content of the message.
pub(in crate::queue) struct ReportMail<'a> {
    pub(in crate::queue) from: &'a Mailbox,
    pub(in crate::queue) to: &'a [Mailbox],
    /// The domain that asked for the report.
    pub(in crate::queue) domain: &'a str,
    /// The report's id, without angle brackets. Also that of the message.
    pub(in crate::queue) id: &'a str,
    /// The name of the attached file.
    pub(in crate::queue) file: &'a str,
    pub(in crate::queue) now_ms: i64,
    pub(super) compressed: &'a [u8],
}

impl ReportMail<'_> {
    pub(in crate::queue) fn subject(&self) -> String {
        format!("Report Domain: {} Submitter: {} Report-ID: <{}>", self.domain, self.from.domain(), self.id)
    }

    /// The whole message; lines end with CRLF.
    pub(in crate::queue) fn bytes(&self) -> Vec<u8> {
        let to: Vec<String> = self.to.iter().map(|to| format!("<{to}>")).collect();
        let (submitter, boundary) = (self.from.domain(), format!("=_tls-report-{}", self.now_ms));
        let mut text = String::with_capacity(2048 + 2 * self.compressed.len());
        for line in [
            format!("From: <{}>", self.from),
            format!("To: {}", to.join(",\r\n ")),
            // Folded, because a domain may have 253 characters.
            format!(
                "Subject: {}",
                self.subject().replace(" Submitter: ", "\r\n Submitter: ").replace(" Report-ID: ", "\r\n Report-ID: ")
            ),
            format!("Date: {}", date_rfc5322(self.now_ms)),
            format!("Message-ID: <{}>", self.id),
            format!("TLS-Report-Domain: {}", self.domain),
            format!("TLS-Report-Submitter: {submitter}"),
            // RFC 8460 §3: reports arrive also where TLS is broken.
            "TLS-Required: No".to_owned(),
            "Auto-Submitted: auto-generated".to_owned(),
            "MIME-Version: 1.0".to_owned(),
            format!("Content-Type: multipart/report; report-type=\"tlsrpt\";\r\n boundary=\"{boundary}\""),
            String::new(),
            format!("--{boundary}"),
            "Content-Type: text/plain; charset=us-ascii".to_owned(),
            String::new(),
            format!("This is a report about TLS connections from {submitter} to the mail servers of {}.", self.domain),
            format!("--{boundary}"),
            "Content-Type: application/tlsrpt+gzip".to_owned(),
            "Content-Transfer-Encoding: base64".to_owned(),
            format!("Content-Disposition: attachment;\r\n filename=\"{}\"", self.file),
            String::new(),
        ] {
            text.push_str(&line);
            text.push_str("\r\n");
        }
        for line in STANDARD.encode(self.compressed).as_bytes().chunks(BASE64_LINE) {
            text.push_str(&String::from_utf8_lossy(line));
            text.push_str("\r\n");
        }
        text.push_str(&format!("--{boundary}--\r\n"));
        text.into_bytes()
    }
}
