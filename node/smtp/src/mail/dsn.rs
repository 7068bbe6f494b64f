//! Delivery status notifications (RFC 3464, RFC 6522; RFC 6533 for non-ASCII addresses): a text for people, the status
//! for programs, and the message or its header, as `RET` requests. Never sent to the null reverse-path (RFC 5321
//! §4.5.5). Of success a relay only reports that it passed a message to a next hop that does not send reports (RFC 3461
//! §5.2.2, "relayed").

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use std::fmt::Write as _;

pub use super::dsn_recipient::FailedRecipient;
use super::trace_header::date_rfc5322;
use super::{Mailbox, OriginalRecipient};

/// Characters of the original subject in that of a report. Encoded, they still fit into a line (RFC 5322 §2.1.1).
const SUBJECT_CHARS_MAX: usize = 120;
/// Most octets of a header that a report returns.
pub const DSN_HEADER_BYTES_MAX: usize = 64 * 1024;
/// Largest message that `RET=FULL` returns whole; of larger ones only the header is returned, as RFC 3461 §4.3 permits.
/// Reports are built in memory.
pub const DSN_MESSAGE_BYTES_MAX: u64 = 256 * 1024;
/// Most recipients in one report; further ones need further reports.
pub const DSN_RECIPIENTS_MAX: usize = 200;

/// The event that a report is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReportKind {
    /// Delivery has failed for good.
    Failed,
    /// Delivery is still being attempted.
    Delayed {
        /// When delivery fails for good, in unix milliseconds.
        until_ms: i64,
    },
    /// A next hop that does not send reports accepted the message.
    Relayed,
}

impl ReportKind {
    /// The subject of the report about a message with the subject `original`, as it was written. People and rules of
    /// mailboxes find the message by it.
    #[must_use]
    pub fn subject(self, original: &str) -> String {
        let (word, otherwise) = match self {
            Self::Failed => ("Undeliverable", "your message was not delivered"),
            Self::Delayed { .. } => ("Delayed", "your message has not been delivered yet"),
            Self::Relayed => ("Relayed", "your message was passed on"),
        };
        let original = super::decoded_words(original);
        let original: Vec<char> = original.trim().chars().filter(|c| !c.is_control()).take(SUBJECT_CHARS_MAX).collect();
        if original.is_empty() {
            return format!("{word}: {otherwise}");
        }
        if original.iter().all(char::is_ascii) {
            return format!("{word}: {}", String::from_iter(original));
        }
        // RFC 2047 §2: a word has at most 75 characters, and 11 characters have at most 60 in base64.
        let encode = |part: &[char]| format!(" =?utf-8?b?{}?=", STANDARD.encode(String::from_iter(part)));
        format!("{word}:{}", original.chunks(11).map(encode).collect::<String>())
    }

    /// RFC 3464 §2.3.3.
    fn action(self) -> &'static str {
        match self {
            Self::Failed => "failed",
            Self::Delayed { .. } => "delayed",
            Self::Relayed => "relayed",
        }
    }

    fn human_readable(self) -> [&'static str; 2] {
        match self {
            Self::Failed => [
                "Your message could not be delivered to the recipients below. This is final: it will not be tried",
                "again, and these recipients have not received it.",
            ],
            Self::Delayed { .. } => [
                "Your message has not been delivered to the recipients below yet. Delivery is retried automatically, so do",
                "not send it again. You will get another report only if delivery fails.",
            ],
            Self::Relayed => [
                "Your message was passed on to the next hop of the recipients below, as you asked to be notified. The next",
                "hop does not send reports, so we cannot tell whether it reached the mailbox.",
            ],
        }
    }
}

/// The contents of a report.
#[derive(Clone, Debug)]
pub struct FailureReport<'a> {
    pub kind: ReportKind,
    /// Unique among the reports of this node; part of the MIME boundary and the `Message-ID`.
    pub unique: &'a str,
    /// The node that writes the report.
    pub reporting_mta: &'a str,
    /// Address for the `From` field, without angle brackets.
    pub from: &'a str,
    /// The sender of the message; if it had none, the administrators in `dsn_copy_to`.
    pub to: &'a Mailbox,
    /// Whether the message had a sender (not `<>`).
    pub has_sender: bool,
    /// The message's id in the queue and in message tracking.
    pub queue_id: &'a str,
    /// The message's `Message-ID`, with angle brackets; empty if it has none.
    pub message_id: &'a str,
    /// The message's `Subject` as written.
    pub subject: &'a str,
    /// When the message was accepted, in unix milliseconds.
    pub received_at_ms: i64,
    /// When the report is made, in unix milliseconds.
    pub now_ms: i64,
    /// `ENVID=` of the message, decoded.
    pub envid: Option<&'a str>,
    /// The recipients reported on, at most [`DSN_RECIPIENTS_MAX`].
    pub failed: &'a [FailedRecipient],
    pub given_back: GivenBack<'a>,
}

/// The part of the message that a report returns.
#[derive(Clone, Copy, Debug)]
pub enum GivenBack<'a> {
    /// Its header block, without the empty line that ends it.
    Header(&'a [u8]),
    /// The whole message.
    Message(&'a [u8]),
}

impl<'a> GivenBack<'a> {
    /// Reduces this to the header.
    #[must_use]
    pub fn header(self) -> Self {
        let Self::Message(message) = self else { return self };
        let end = message.windows(4).position(|window| window == b"\r\n\r\n");
        Self::Header(end.map_or(message, |at| &message[..at + 2]))
    }

    fn bytes(self) -> &'a [u8] {
        match self {
            Self::Header(header) => cut_header(header),
            Self::Message(message) => message,
        }
    }
}

impl FailureReport<'_> {
    /// Whether the report needs SMTPUTF8 because its reader's address is not ASCII. All other reports encode addresses
    /// in ASCII (RFC 6533 §3), so that the reader's server accepts them.
    #[must_use]
    pub fn needs_smtp_utf8(&self) -> bool {
        !self.to.is_ascii()
    }
}

/// Writes the complete report with its header; lines end with CRLF.
#[must_use]
pub fn failure_report(report: &FailureReport<'_>) -> Vec<u8> {
    let boundary = boundary(report);
    let mut text = String::with_capacity(4096);
    let mut line = |words: &str| {
        text.push_str(words);
        text.push_str("\r\n");
    };
    line(&format!("From: Mail Delivery System <{}>", report.from));
    line(&format!("To: <{}>", report.to));
    line(&format!("Subject: {}", report.kind.subject(report.subject)));
    line(&format!("Date: {}", date_rfc5322(report.now_ms)));
    line(&format!("Message-ID: <{}@{}>", report.unique, report.reporting_mta));
    if !report.message_id.is_empty() && report.message_id.len() < 900 {
        line(&format!("In-Reply-To: {}", clean(report.message_id)));
        line(&format!("References: {}", clean(report.message_id)));
    }
    // RFC 3834 §5: prevents automatic replies.
    line("Auto-Submitted: auto-replied");
    line("MIME-Version: 1.0");
    let utf8 = report.needs_smtp_utf8();
    let (for_people, for_programs) = (human_readable(report), machine_readable(report, utf8));
    let given_back = report.given_back.bytes();
    // RFC 2045 §6.4: a message has the encoding of its parts, or a wider one.
    let is_ascii = for_people.is_ascii() && for_programs.is_ascii() && given_back.is_ascii();
    line(encoding(is_ascii));
    line("Content-Type: multipart/report; report-type=delivery-status;");
    line(&format!("\tboundary=\"{boundary}\""));
    line("");
    line("This is a report in the format of RFC 3464.");
    line("");
    line(&format!("--{boundary}"));
    line("Content-Type: text/plain; charset=utf-8");
    line(encoding(for_people.is_ascii()));
    line("");
    text.push_str(&for_people);
    let status = if utf8 { "message/global-delivery-status" } else { "message/delivery-status" };
    let encoded = encoding(for_programs.is_ascii());
    text.push_str(&format!("\r\n--{boundary}\r\nContent-Type: {status}\r\n{encoded}\r\n\r\n"));
    text.push_str(&for_programs);
    let kind = match (report.given_back, utf8) {
        (GivenBack::Header(_), false) => "text/rfc822-headers",
        (GivenBack::Header(_), true) => "message/global-headers",
        (GivenBack::Message(_), false) => "message/rfc822",
        (GivenBack::Message(_), true) => "message/global",
    };
    let encoded = encoding(given_back.is_ascii());
    text.push_str(&format!("\r\n--{boundary}\r\nContent-Type: {kind}\r\n{encoded}\r\n\r\n"));
    let mut out = text.into_bytes();
    out.extend_from_slice(given_back);
    out.extend_from_slice(format!("\r\n--{boundary}--\r\n").as_bytes());
    out
}

fn encoding(is_ascii: bool) -> &'static str {
    if is_ascii { "Content-Transfer-Encoding: 7bit" } else { "Content-Transfer-Encoding: 8bit" }
}

fn human_readable(report: &FailureReport<'_>) -> String {
    let mut text = String::new();
    let mut line = |words: &str| {
        text.push_str(words);
        text.push_str("\r\n");
    };
    line(&format!("This is the mail relay {}.", report.reporting_mta));
    line("");
    report.kind.human_readable().into_iter().for_each(&mut line);
    if !report.has_sender {
        line("The message has no sender (MAIL FROM:<>), so this report goes only to the administrators of the relay.");
    }
    if let ReportKind::Delayed { until_ms } = report.kind {
        line(&format!("Delivery will be attempted until {}.", date_rfc5322(until_ms)));
    }
    for failed in report.failed {
        line("");
        line(&format!("<{}>", clean(&failed.recipient)));
        if let Some(server) = failed.server() {
            line(&format!("    Server:     {server}"));
        }
        let kind = if failed.reply.is_received { "Reply: " } else { "Reason:" };
        line(&format!("    {kind}     {}", failed.reason()));
        line(&format!("    What to do: {}", failed.advice(report.kind)));
    }
    line("");
    line(&format!("If you ask your administrator for help, quote {}.", clean(report.queue_id)));
    text
}

fn machine_readable(report: &FailureReport<'_>, utf8: bool) -> String {
    let mut text = String::new();
    // Writing into a String cannot fail.
    if let Some(envid) = report.envid {
        // RFC 3464 §2.2.1: decoded.
        let _ = write!(text, "Original-Envelope-Id: {}\r\n", clean(envid));
    }
    let _ = write!(text, "Reporting-MTA: dns; {}\r\n", report.reporting_mta);
    let _ = write!(text, "X-Posthouse-Letter: {}\r\n", clean(report.queue_id));
    let _ = write!(text, "Arrival-Date: {}\r\n", date_rfc5322(report.received_at_ms));
    for failed in report.failed {
        text.push_str("\r\n");
        if let Some(orcpt) = &failed.orcpt {
            let _ = write!(text, "Original-Recipient: {}\r\n", typed(orcpt, utf8));
        }
        // RFC 6533 §3: non-ASCII addresses have their own type.
        let kind = if failed.recipient.is_ascii() { "rfc822" } else { "utf-8" };
        let recipient = OriginalRecipient { address_type: kind.to_owned(), address: failed.recipient.clone() };
        let _ = write!(text, "Final-Recipient: {}\r\n", typed(&recipient, utf8));
        let _ = write!(text, "Action: {}\r\nStatus: {}\r\n", report.kind.action(), failed.status(report.kind));
        // RFC 3464 §2.3.5, §2.3.6: only a server that took part is named, and only an SMTP reply has the type `smtp`.
        if let Some(server) = failed.server() {
            let _ = write!(text, "Remote-MTA: dns; {server}\r\n");
        }
        let mut diagnostic = failed.reason();
        if !utf8 {
            // RFC 3464 §2.1: this part must be ASCII.
            diagnostic = diagnostic.chars().map(|c| if c.is_ascii() { c } else { '?' }).collect();
        }
        let kind = if failed.reply.is_received { "smtp" } else { "X-Posthouse" };
        let _ = write!(text, "Diagnostic-Code: {kind}; {diagnostic}\r\n");
        if failed.reply.is_received {
            let _ = write!(text, "Last-Attempt-Date: {}\r\n", date_rfc5322(report.now_ms));
        }
        if let ReportKind::Delayed { until_ms } = report.kind {
            let _ = write!(text, "Will-Retry-Until: {}\r\n", date_rfc5322(until_ms));
        }
    }
    text
}

/// `type; address`, in ASCII unless `utf8` is allowed.
fn typed(recipient: &OriginalRecipient, utf8: bool) -> String {
    match utf8 || recipient.address.is_ascii() {
        true => clean(&recipient.to_string()),
        false => recipient.to_parameter().replacen(';', "; ", 1),
    }
}

/// Replaces control characters, so that a peer's text stays on one line.
pub(super) fn clean(text: &str) -> String {
    text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect()
}

/// Cuts a header to its limit at the end of a line.
fn cut_header(header: &[u8]) -> &[u8] {
    if header.len() <= DSN_HEADER_BYTES_MAX {
        return header;
    }
    let cut = &header[..DSN_HEADER_BYTES_MAX];
    let end = cut.windows(2).rposition(|window| window == b"\r\n").map_or(0, |at| at + 2);
    &cut[..end]
}

/// A MIME boundary that the returned part does not contain.
fn boundary(report: &FailureReport<'_>) -> String {
    let mut boundary = format!("report-{}", report.unique);
    let given_back = report.given_back.bytes();
    while given_back.windows(boundary.len()).any(|window| window == boundary.as_bytes()) {
        boundary.push('x');
    }
    boundary
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::mail::dsn_recipient::REPLY_CHARS_MAX;
    use crate::mail::{EnhancedCode, Reply};

    /// A recipient that a server refused with `reply`.
    fn failed(recipient: &str, reply: Reply) -> FailedRecipient {
        let next_hop = Some("mx.example:25 [192.0.2.1]".to_owned());
        let reply = Reply { is_received: true, ..reply };
        FailedRecipient {
            is_from_inside: false,
            recipient: recipient.to_owned(),
            next_hop,
            reply,
            expired: false,
            orcpt: None,
        }
    }

    const TO: &str = "printer@corp.example";

    fn report(failed: &[FailedRecipient], header: &[u8]) -> Vec<u8> {
        report_to(TO, failed, GivenBack::Header(header))
    }

    fn report_to(to: &str, failed: &[FailedRecipient], given_back: GivenBack<'_>) -> Vec<u8> {
        report_of(ReportKind::Failed, to, failed, given_back)
    }

    fn report_of(kind: ReportKind, to: &str, failed: &[FailedRecipient], given_back: GivenBack<'_>) -> Vec<u8> {
        failure_report(&FailureReport {
            kind,
            unique: "0ABC",
            subject: "",
            reporting_mta: "relay.example",
            from: "postmaster@relay.example",
            to: &to.parse().unwrap(),
            has_sender: true,
            queue_id: "01HQXW5P7R8S9",
            message_id: "<one@corp.example>",
            received_at_ms: 1_795_000_000_000,
            now_ms: 1_795_000_060_000,
            envid: Some("QQ 314"),
            failed,
            given_back,
        })
    }

    #[test]
    fn report_repeats_envid_and_orcpt() {
        let mut bounced = failed("b@y.example", Reply::new(550, None, "no"));
        bounced.orcpt = OriginalRecipient::parse("rfc822;list@x.example", false).ok();
        let message = GivenBack::Message(b"Subject: scan\r\n\r\nwhole message\r\n");
        let text = String::from_utf8(report_to("printer@corp.example", &[bounced], message)).unwrap();
        for expected in [
            "Content-Transfer-Encoding: 7bit\r\n\r\nOriginal-Envelope-Id: QQ 314\r\nReporting-MTA: dns; ",
            "\r\n\r\nOriginal-Recipient: rfc822; list@x.example\r\nFinal-Recipient: rfc822; b@y.example\r\n",
            "Content-Type: message/rfc822\r\nContent-Transfer-Encoding: 7bit\r\n\r\nSubject: scan\r\n\r\nwhole message\r\n",
        ] {
            assert!(text.contains(expected), "{expected:?} is missing in\n{text}");
        }
    }

    #[test]
    fn addresses_beyond_ascii_are_reported_as_rfc_6533_says() {
        let mut bounced = failed("ü@y.example", Reply::new(550, None, "no"));
        bounced.orcpt = OriginalRecipient::parse("utf-8;\\x{FC}@y.example", false).ok();
        let header = GivenBack::Header("Subject: grüße\r\n".as_bytes());
        let text = String::from_utf8(report_to("drucker-ö@corp.example", &[bounced], header)).unwrap();
        for expected in [
            "To: <drucker-ö@corp.example>\r\n",
            "Content-Type: message/global-delivery-status\r\nContent-Transfer-Encoding: 8bit\r\n\r\n",
            "Original-Recipient: utf-8; ü@y.example\r\nFinal-Recipient: utf-8; ü@y.example\r\n",
            "Content-Type: message/global-headers\r\nContent-Transfer-Encoding: 8bit\r\n\r\nSubject: grüße\r\n",
        ] {
            assert!(text.contains(expected), "{expected:?} is missing in\n{text}");
        }
    }

    #[test]
    fn report_to_ascii_sender_is_ascii() {
        let mut bounced = failed("ü@y.example", Reply::new(550, None, "für niemanden"));
        bounced.orcpt = OriginalRecipient::parse("utf-8;\\x{FC}@x.example", false).ok();
        let text = String::from_utf8(report(&[bounced], b"Subject: x\r\n")).unwrap();
        assert!(text.contains("\r\n<ü@y.example>\r\n"), "people read it as it is: {text}");
        let (_, rest) = text.split_once("Content-Type: message/delivery-status\r\n").unwrap();
        let (machine_readable, _) = rest.split_once("\r\n--").unwrap();
        assert!(machine_readable.is_ascii(), "{machine_readable}");
        for expected in [
            "Original-Recipient: utf-8; \\x{FC}@x.example\r\nFinal-Recipient: utf-8; \\x{FC}@y.example\r\n",
            "Diagnostic-Code: smtp; 550 f?r niemanden\r\n",
        ] {
            assert!(machine_readable.contains(expected), "{expected:?} is missing in\n{machine_readable}");
        }
    }

    #[test]
    fn report_has_three_parts_and_all_recipients() {
        let no = Reply::new(550, Some(EnhancedCode::new(5, 1, 1)), "User unknown");
        let reply = Reply::new(451, Some(EnhancedCode::new(4, 4, 1)), "connection refused");
        let expired = FailedRecipient { expired: true, reply: reply.clone(), ..failed("b@y.example", reply) };
        let bytes = report(&[failed("a@x.example", no), expired], b"Subject: scan\r\nFrom: printer@corp.example\r\n");
        let text = String::from_utf8(bytes.clone()).unwrap();
        let (header, body) = text.split_once("\r\n\r\n").unwrap();
        let header = header.replace("\r\n\t", " ");
        assert!(header.contains("To: <printer@corp.example>\r\n"));
        assert!(header.contains("Auto-Submitted: auto-replied\r\n"));
        let kind = "Content-Type: multipart/report; report-type=delivery-status; boundary=\"report-0ABC\"";
        assert!(header.contains(kind), "{header}");
        let parts: Vec<_> = body.split("\r\n--report-0ABC").skip(1).collect();
        let kinds: Vec<_> = parts.iter().filter_map(|part| part.trim_start().split(['\r', ';']).next()).collect();
        assert_eq!(
            kinds,
            [
                "Content-Type: text/plain",
                "Content-Type: message/delivery-status",
                "Content-Type: text/rfc822-headers",
                "--"
            ]
        );
        let text = String::from_utf8(bytes).unwrap();
        for expected in [
            "    Server:     mx.example\r\n    Reply:      550 5.1.1 User unknown\r\n    What to do: check the address",
            "<b@y.example>\r\n    Reason:     connection refused\r\n    What to do: it could not be delivered in time",
            "Final-Recipient: rfc822; a@x.example\r\nAction: failed\r\nStatus: 5.1.1\r\nRemote-MTA: dns; mx.example\r\n",
            "Final-Recipient: rfc822; b@y.example\r\nAction: failed\r\nStatus: 5.4.7\r\nDiagnostic-Code: \
             X-Posthouse; connection refused\r\n\r\n--",
            "Content-Type: text/rfc822-headers\r\nContent-Transfer-Encoding: 7bit\r\n\r\nSubject: scan\r\n",
            "quote 01HQXW5P7R8S9",
        ] {
            assert!(text.contains(expected), "{expected:?} is missing in\n{text}");
        }
    }

    #[test]
    fn report_declares_the_encoding_of_its_parts() {
        for (header, encoding) in [("Subject: Büro\r\n", "8bit"), ("Subject: office\r\n", "7bit")] {
            let no = failed("a@x.example", Reply::new(550, None, "no"));
            let text = String::from_utf8(report(&[no], header.as_bytes())).unwrap();
            let (top, _) = text.split_once("\r\n\r\n").unwrap();
            assert!(top.contains(&format!("\r\nContent-Transfer-Encoding: {encoding}\r\n")), "{text}");
        }
    }

    #[test]
    fn peer_text_cannot_add_a_line() {
        let mut evil = Reply::new(550, None, "x");
        evil.lines = ["no\r\nBcc: victim@x.example\r\n\r\n--report-0ABC--".into()].into();
        let bytes = report(&[failed("a@x.example\r\nBcc: v", evil)], b"Subject: --report-0ABC\r\n");
        let text = String::from_utf8(bytes).unwrap();
        assert!(!text.contains("\r\nBcc"));
        assert!(!text.replace("\r\n", "").contains(['\r', '\n']));
        assert_eq!(text.matches("\r\n--report-0ABCx--").count(), 1);
    }

    #[test]
    fn report_size_is_limited() {
        let no = Reply::new(550, None, "x".repeat(10_000));
        let many: Vec<_> =
            (0..DSN_RECIPIENTS_MAX).map(|index| failed(&format!("r{index}@x.example"), no.clone())).collect();
        let header = b"X-Line: 0123456789\r\n".repeat(20_000);
        let bytes = report(&many, &header);
        assert!(bytes.len() < DSN_HEADER_BYTES_MAX + DSN_RECIPIENTS_MAX * 3 * REPLY_CHARS_MAX);
        let text = String::from_utf8(bytes).unwrap();
        assert_eq!(text.matches("Final-Recipient: ").count(), many.len());
        assert!(text.split("\r\n").all(|line| line.len() <= 998));
        assert!(text.contains("0123456789\r\n\r\n--report-0ABC--\r\n"));
    }

    #[test]
    fn delay_report_names_the_deadline() {
        let later = Reply::new(451, Some(EnhancedCode::new(4, 7, 1)), "greylisted");
        let kind = ReportKind::Delayed { until_ms: 1_795_432_000_000 };
        let text = String::from_utf8(report_of(
            kind,
            TO,
            &[failed("a@x.example", later)],
            GivenBack::Header(b"Subject: x\r\n"),
        ))
        .unwrap();
        for expected in [
            "Subject: Delayed: ",
            "so do\r\nnot send it again",
            "Action: delayed\r\nStatus: 4.7.1\r\n",
            "Will-Retry-Until: ",
            "greylisted",
        ] {
            assert!(text.contains(expected), "{expected:?} is missing in\n{text}");
        }
        assert!(!text.contains("final"));
    }

    #[test]
    fn relayed_report_has_class_2_status() {
        let taken = Reply::new(250, Some(EnhancedCode::new(2, 6, 0)), "queued");
        let text =
            report_of(ReportKind::Relayed, TO, &[failed("a@x.example", taken)], GivenBack::Header(b"Subject: x\r\n"));
        let text = String::from_utf8(text).unwrap();
        assert!(text.contains("Action: relayed\r\nStatus: 2.6.0\r\n"), "{text}");
    }

    #[test]
    fn the_subject_names_the_message() {
        assert_eq!(ReportKind::Failed.subject("Invoice 4711"), "Undeliverable: Invoice 4711");
        assert_eq!(ReportKind::Failed.subject(" "), "Undeliverable: your message was not delivered");
        let long = "\u{1F4E0}".repeat(500);
        for original in ["Grüße aus dem Büro nebenan", "=?iso-8859-1?q?Gr=FC=DFe?=", "=?utf-8?q?a=0D=0ABcc:_b?=", &long]
        {
            let subject = ReportKind::Failed.subject(original);
            assert!(subject.len() < 980 && subject.bytes().all(|byte| matches!(byte, b' '..=b'~')), "{subject}");
        }
        let decoded = crate::mail::decoded_words(&ReportKind::Failed.subject("Grüße aus dem Büro nebenan"));
        assert_eq!(decoded, "Undeliverable: Grüße aus dem Büro nebenan");
    }
}
