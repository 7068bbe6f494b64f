//! SMTP replies (RFC 5321 §4.2, RFC 3463), and the table of all replies that we send. Their codes and first words are
//! those of Exchange, because administrators search for them.

use std::borrow::Cow;
use std::fmt::{self, Write as _};

use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

/// A three-digit reply code, 200 to 559.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ReplyCode(pub u16);

impl ReplyCode {
    /// 2yz: success.
    #[must_use]
    pub fn is_positive(self) -> bool {
        (200..300).contains(&self.0)
    }
    /// 3yz: the client must send more.
    #[must_use]
    pub fn is_intermediate(self) -> bool {
        (300..400).contains(&self.0)
    }
    /// 4yz: temporary failure.
    #[must_use]
    pub fn is_transient(self) -> bool {
        (400..500).contains(&self.0)
    }
    /// 5yz: permanent failure.
    #[must_use]
    pub fn is_permanent(self) -> bool {
        (500..600).contains(&self.0)
    }
}

/// An enhanced status code (RFC 3463 §2): class.subject.detail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct EnhancedCode {
    /// 2, 4 or 5.
    pub class: u8,
    /// RFC 3463 defines 0 to 7.
    pub subject: u16,
    /// Up to 999.
    pub detail: u16,
}

impl EnhancedCode {
    /// `EnhancedCode::new(5, 7, 54)` is `5.7.54`.
    #[must_use]
    pub const fn new(class: u8, subject: u16, detail: u16) -> Self {
        Self { class, subject, detail }
    }
}

impl fmt::Display for EnhancedCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (before, number) in [("", self.class.into()), (".", self.subject), (".", self.detail)] {
            f.write_str(before)?;
            f.write_str(Digits::of(number).as_str())?;
        }
        Ok(())
    }
}

/// An SMTP reply: code, enhanced code where the standard allows one, and one or more lines of text.
///
/// The text contains no control characters: [`Reply::new`] replaces them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reply {
    /// The three-digit code.
    pub code: ReplyCode,
    /// `None` for the greeting, `EHLO` and 3yz replies (RFC 2034 §4).
    pub enhanced: Option<EnhancedCode>,
    /// At least one line of text, without code and CRLF.
    pub lines: SmallVec<Cow<'static, str>, 1>,
    /// Whether a server sent it to us. Otherwise it is our own, sent to a client or noted in place of a server's reply.
    #[serde(skip)]
    pub is_received: bool,
    /// What our own reply stands for, where a later step depends on it. A received reply never has one.
    #[serde(skip)]
    pub fault: Option<ConnectFault>,
}

/// Why a connection to a next hop cannot be used. Codes cannot say this, because a next hop may send any code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectFault {
    /// TLS is required, and the next hop does not offer or refuses `STARTTLS`.
    NoTls,
    /// The next hop's certificate is not from a trusted authority.
    UntrustedCertificate,
    /// The next hop's certificate is refused for another reason, such as its names or dates.
    InvalidCertificate,
    /// The login has failed.
    Login,
}

impl Reply {
    /// A reply of one line. Control characters in `text` become spaces, so that a name chosen by a peer cannot start a
    /// new line.
    #[must_use]
    pub fn new(code: u16, enhanced: Option<EnhancedCode>, text: impl Into<Cow<'static, str>>) -> Self {
        Self { code: ReplyCode(code), enhanced, lines: [clean(text.into())].into(), is_received: false, fault: None }
    }

    /// For the table below, whose texts need no cleaning.
    fn fixed(code: u16, enhanced: EnhancedCode, text: &'static str) -> Self {
        let lines = [Cow::Borrowed(text)].into();
        Self { code: ReplyCode(code), enhanced: Some(enhanced), lines, is_received: false, fault: None }
    }

    #[must_use]
    pub fn line(mut self, text: impl Into<Cow<'static, str>>) -> Self {
        self.lines.push(clean(text.into()));
        self
    }

    /// Adds several lines with one allocation.
    #[must_use]
    pub fn with_lines(mut self, texts: Vec<Cow<'static, str>>) -> Self {
        self.lines.extend(texts.into_iter().map(clean));
        self
    }

    /// Appends `words` to the last line, after a space.
    #[must_use]
    pub fn with_suffix(mut self, words: &str) -> Self {
        if let Some(last) = self.lines.last_mut() {
            *last = clean(Cow::Owned(format!("{last} {words}")));
        }
        self
    }

    /// Cuts the text to `bytes_max` bytes: next hops may send long replies, and they are stored with each recipient.
    #[must_use]
    pub fn shortened(&self, bytes_max: usize) -> Self {
        let (mut lines, mut room) = (SmallVec::new(), bytes_max);
        for line in &self.lines {
            let end = line.floor_char_boundary(room);
            lines.push(if end == line.len() { line.clone() } else { Cow::Owned(line[..end].to_owned()) });
            // Count the space between two lines as well, because lines may be empty.
            room = room.saturating_sub(end + 1);
            if room == 0 {
                break;
            }
        }
        Self { lines, ..*self }
    }

    /// The reply on one line, as [`fmt::Display`] writes it, with one allocation.
    #[must_use]
    pub fn text(&self) -> String {
        let mut text = String::with_capacity(16 + self.lines.iter().map(|line| line.len() + 1).sum::<usize>());
        let _ = write!(text, "{self}");
        text
    }

    /// The reply for the people who read queues and tracking: a temporary error of our own has no codes, because no
    /// server sent any.
    #[must_use]
    pub fn reason(&self) -> String {
        if self.is_received || !self.code.is_transient() { self.text() } else { self.lines.join(" ") }
    }

    /// Writes the wire form with CRLF; `enhanced` includes the enhanced code.
    pub fn write_to(&self, out: &mut Vec<u8>, enhanced: bool) {
        let last = self.lines.len().saturating_sub(1);
        let digits = Digits::of(self.code.0);
        for (index, text) in self.lines.iter().enumerate() {
            let separator = if index == last { b' ' } else { b'-' };
            out.extend_from_slice(digits.as_bytes());
            out.push(separator);
            if let (true, Some(code)) = (enhanced, self.enhanced) {
                put_number(out, u16::from(code.class));
                out.push(b'.');
                put_number(out, code.subject);
                out.push(b'.');
                put_number(out, code.detail);
                out.push(b' ');
            }
            out.extend_from_slice(text.as_bytes());
            out.extend_from_slice(b"\r\n");
        }
    }
}

/// The reply on one line, without CRLF, as logs and `explain` show it.
impl fmt::Display for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(Digits::of(self.code.0).as_str())?;
        if let Some(code) = self.enhanced {
            f.write_str(" ")?;
            code.fmt(f)?;
        }
        for text in &self.lines {
            f.write_str(" ")?;
            f.write_str(text)?;
        }
        Ok(())
    }
}

/// A number in decimal. `write!` takes five times as long, and every reply needs this.
struct Digits {
    text: [u8; 5],
    first: usize,
}

impl Digits {
    fn of(number: u16) -> Self {
        let mut digits = Self { text: [b'0'; 5], first: 5 };
        let mut rest = number;
        loop {
            digits.first -= 1;
            digits.text[digits.first] = b'0' + (rest % 10) as u8;
            rest /= 10;
            if rest == 0 {
                return digits;
            }
        }
    }

    fn as_bytes(&self) -> &[u8] {
        &self.text[self.first..]
    }

    fn as_str(&self) -> &str {
        std::str::from_utf8(self.as_bytes()).unwrap_or_default()
    }
}

fn put_number(out: &mut Vec<u8>, number: u16) {
    match number {
        // Most parts of an enhanced code.
        0..10 => out.push(b'0' + number as u8),
        _ => out.extend_from_slice(Digits::of(number).as_bytes()),
    }
}

fn clean(text: Cow<'static, str>) -> Cow<'static, str> {
    // Branch-free check first: nearly every reply is printable ASCII.
    let is_printable = text.bytes().fold(true, |all, byte| all & matches!(byte, b' '..=b'~'));
    if !is_printable && text.chars().any(char::is_control) {
        Cow::Owned(text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect())
    } else {
        text
    }
}

/// [`message_too_large`] for the size limit of the next hop. The limit is added to its text.
#[must_use]
pub fn too_large_for_next_hop() -> Reply {
    Reply::fixed(552, EnhancedCode::new(5, 3, 4), "Message size exceeds fixed maximum message size of the next hop,")
}

/// Defines one function per reply. The session adds its id to refusals when it sends them.
macro_rules! replies {
    ($($(#[$doc:meta])+ $name:ident = $code:literal $class:literal $subject:literal $detail:literal $text:literal;)+) => {$(
        $(#[$doc])+
        #[must_use]
        pub fn $name() -> Reply {
            Reply::fixed($code, EnhancedCode::new($class, $subject, $detail), $text)
        }
    )+

    /// Every reply of the table.
    #[must_use]
    pub fn all() -> Vec<Reply> {
        vec![$($name()),+]
    }
    };
}

replies! {
    /// `MAIL` accepted.
    sender_ok = 250 2 1 0 "Sender OK";
    /// `RCPT` accepted.
    recipient_ok = 250 2 1 5 "Recipient OK";
    /// `RSET` done.
    resetting = 250 2 0 0 "Resetting";
    /// `NOOP` done.
    ok = 250 2 0 0 "OK";
    /// `VRFY`. RFC 5321 §3.5.3: 252 neither confirms nor denies the address.
    cannot_vrfy = 252 2 1 5 "Cannot VRFY user";
    /// `QUIT` (RFC 5321 §4.1.1.10).
    closing = 221 2 0 0 "Service closing transmission channel";
    /// `STARTTLS` accepted: the next byte is the client's ClientHello (RFC 3207 §4).
    tls_ready = 220 2 0 0 "SMTP server ready";
    /// `AUTH` done (RFC 4954 §6).
    authentication_successful = 235 2 7 0 "Authentication successful";

    /// A recipient outside the accepted domains, from a client that may not relay.
    unable_to_relay = 550 5 7 54 "SMTP; Unable to relay recipient in non-accepted domain";
    /// A recipient domain that the connector's lists exclude for every client.
    recipient_domain_not_allowed = 550 5 7 1 "Delivery not authorized, recipient domain is not allowed here";
    /// A recipient whose aliases form a circle, or give too many addresses.
    alias_error = 451 4 3 5 "The aliases of this recipient cannot be resolved";
    /// `MAIL` in a cluster that formed by itself and was never configured.
    not_configured = 451 4 3 2 "Service not configured yet, try again later";
    /// `MAIL` of a client that has used its quota.
    quota_defers = 451 4 7 1 "Quota of recipients is used up, try again later";
    /// The same with `over_quota = reject`.
    quota_rejects = 550 5 7 1 "Quota of recipients is used up";
    /// A message that an administrator's queue rule refuses.
    refused_by_rule = 550 5 7 1 "Delivery not authorized, message refused";
    /// `MAIL` without login on a connector that does not accept anonymous mail.
    not_authenticated_to_send_anonymous =
        530 5 7 57 "SMTP; Client was not authenticated to send anonymous mail during MAIL FROM";
    /// `MAIL FROM` with an address that the client may not send as.
    cannot_send_as = 550 5 7 60 "SMTP; Client does not have permissions to send as this sender";
    /// Wrong user name or password; the client does not learn which.
    authentication_unsuccessful = 535 5 7 3 "Authentication unsuccessful";
    /// A mechanism that is not offered.
    unrecognized_authentication_type = 504 5 7 4 "Unrecognized authentication type";
    /// A mechanism that is offered only after `STARTTLS`. The code is Exchange's.
    authentication_needs_tls = 504 5 7 4 "Unrecognized authentication type, encryption is required: use STARTTLS";
    /// Credentials cannot be checked now (RFC 4954 §4.7).
    temporary_authentication_failure = 454 4 7 0 "Temporary authentication failure";
    /// The client ended the exchange with `*` (RFC 4954 §4).
    authentication_cancelled = 501 5 7 0 "Authentication cancelled";
    /// Not base64, or not valid for the mechanism (RFC 4954 §4).
    invalid_authentication_response = 501 5 5 2 "Invalid authentication response";
    /// More than 12288 octets (RFC 4954 §4, §6).
    authentication_line_too_long = 500 5 5 6 "Authentication exchange line is too long";
    /// A second `AUTH` after one that succeeded (RFC 4954 §4).
    already_authenticated = 503 5 5 1 "Already authenticated";
    /// `AUTH` between `MAIL` and the end of the message (RFC 4954 §4).
    auth_during_transaction = 503 5 5 1 "AUTH is not permitted during a mail transaction";
    /// `MAIL` without TLS on a connector that requires it.
    starttls_required = 451 5 7 3 "STARTTLS is required to send mail";
    /// `STARTTLS` where it is not offered.
    starttls_not_offered = 502 5 5 1 "STARTTLS is not offered";
    /// `STARTTLS` inside TLS.
    tls_already_active = 503 5 5 1 "TLS is already active";

    /// `EXPN` (RFC 5321 §4.2.4).
    not_implemented = 502 5 5 1 "Command not implemented";
    /// `XCLIENT` from an address that the node file does not list.
    xclient_not_permitted = 550 5 7 0 "XCLIENT is not permitted from this address";
    /// `XCLIENT` between `MAIL` and the end of the message.
    xclient_during_transaction = 503 5 5 1 "XCLIENT is not permitted during a mail transaction";
    /// A command before `EHLO` or `HELO`.
    send_hello_first = 503 5 5 2 "Send hello first";
    /// `RCPT` or `DATA` without `MAIL`.
    need_mail_command = 503 5 5 2 "Need mail command";
    /// `DATA` without an accepted recipient.
    need_rcpt_command = 503 5 5 2 "Need rcpt command";
    /// `BDAT` where `CHUNKING` is not offered (RFC 3030 §2).
    chunking_not_offered = 502 5 5 1 "CHUNKING is not offered";
    /// `BDAT` without a valid size. The end of the chunk is unknown, so the connection is closed.
    invalid_chunk_size = 501 5 5 4 "Invalid chunk size";
    /// Another command between the chunks of a message (RFC 3030 §2).
    chunks_under_way = 503 5 5 1 "The message is being sent with BDAT";
    /// `DATA` for a `BINARYMIME` message (RFC 3030 §3).
    binary_needs_bdat = 503 5 5 1 "BODY=BINARYMIME must be sent with BDAT";
    /// A second `MAIL` in one transaction.
    sender_already_specified = 503 5 5 2 "Sender already specified";
    /// An unknown command.
    unrecognized_command = 500 5 3 3 "Unrecognized command";
    /// A command line over the limit (RFC 5321 §4.5.3.1.4).
    line_too_long = 500 5 5 2 "Line too long";
    /// CR or LF alone in a command (RFC 5321 §2.3.8).
    bare_line_end_in_command = 500 5 5 2 "Lines must end with CRLF";
    /// Missing, surplus or malformed arguments.
    invalid_arguments = 501 5 5 4 "Invalid arguments";
    /// A `MAIL` or `RCPT` parameter that was not offered (RFC 5321 §4.1.1.11).
    unsupported_parameter = 555 5 5 4 "Unsupported parameter";
    /// A malformed argument of `EHLO` or `HELO`.
    invalid_domain_name = 501 5 5 4 "Invalid domain name";
    /// A malformed reverse-path.
    invalid_sender = 501 5 1 7 "Invalid address";
    /// A malformed forward-path.
    invalid_recipient = 501 5 1 3 "Invalid address";
    /// A non-ASCII address in a transaction without `SMTPUTF8` (RFC 6531 §3.5).
    non_ascii_address = 553 5 6 7 "Address is not ASCII and SMTPUTF8 was not requested";
    /// The client sent input where it had to wait for our reply (RFC 2920 §3.1).
    synchronization = 554 5 5 0 "SMTP protocol synchronization error";
    /// A health check that tries to send mail.
    probe_may_not_send = 503 5 5 1 "Health probes may not send mail";

    /// A recipient in `.test`, `.example`, `.invalid` or `.localhost`.
    reserved_top_level_domain = 501 5 1 4 "Recipient address reserved by RFC 2606";
    /// A recipient in `example.com`, `example.net` or `example.org`.
    reserved_second_level_domain = 501 5 1 5 "Recipient address reserved by RFC 2606";
    /// A recipient such as `user@host`.
    single_label_domain = 501 5 1 6 "Recipient addresses in single label domains not accepted";

    /// Declared or actual size over the limit (RFC 1870 §6).
    message_too_large = 552 5 3 4 "Message size exceeds fixed maximum message size";
    /// The header exceeds its own limit.
    header_too_large = 552 5 3 4 "Header size exceeds fixed maximum size";
    /// Too many recipients; those accepted stay (RFC 5321 §4.5.3.1.10).
    too_many_recipients = 452 4 5 3 "Too many recipients";
    /// Too many `Received` fields: probably a mail loop (RFC 5321 §6.3).
    hop_count_exceeded = 554 5 4 6 "Hop count exceeded - possible mail loop";
    /// CR or LF alone in mail data (RFC 5321 §2.3.8).
    bare_line_end = 550 5 6 11 "SMTPSEND.BareLinefeedsAreIllegal; bare CR or LF in message";
    /// A binary MIME part in a message whose line ends need a repair.
    bare_line_end_in_binary = 550 5 6 0 "Binary part with bare CR or LF; use base64";
    /// The client waits after a dot with LF alone.
    false_end_of_data = 421 4 5 2 "Message must end with CRLF.CRLF";
    /// NUL in mail data (RFC 2045 §2.7, §2.8).
    nul_in_message = 550 5 6 0 "NUL in message";

    /// Back pressure, or the spool cannot write.
    insufficient_system_resources = 452 4 3 1 "Insufficient system resources";
    /// A required second copy could not be stored.
    not_made_redundant = 451 4 4 0 "Message failed to be made redundant";
    /// No connector matches, or the node is draining or stopping.
    service_not_available = 421 4 3 2 "Service not available";
    /// The node accepts no connections: it is drained or has no room.
    service_not_active = 421 4 3 2 "Service not active";
    /// The connector is gone, or the node stops: the connection is closed.
    service_not_available_closing = 421 4 3 2 "Service not available, closing transmission channel";
    /// The connector's connection limit is reached.
    too_many_connections =
        421 4 3 2 "The maximum number of concurrent server connections has exceeded a limit, closing transmission channel";
    /// The connector's limit for this source address is reached.
    too_many_connections_per_source =
        421 4 3 2 "The maximum number of concurrent server connections has exceeded a per-source limit, closing transmission channel";
    /// More messages per minute than the connector allows.
    submission_rate_exceeded =
        421 4 4 2 "Message submission rate for this client has exceeded the configured limit";
    /// The connection exceeds `connection_timeout`.
    connection_timed_out = 421 4 4 1 "Connection timed out";
    /// The client was idle for `connection_inactivity_timeout`.
    /// Exchange has 451, which connection pools take for the reply to their next command (RFC 5321 §3.8).
    input_timeout = 421 4 7 0 "Timeout waiting for client input";
    /// `max_protocol_errors` or `max_logon_failures` reached.
    too_many_errors = 421 4 7 0 "Too many errors on this connection, closing transmission channel";
}

/// The `354` to `DATA`. 3yz replies have no enhanced code (RFC 2034 §4).
#[must_use]
pub fn start_mail_input() -> Reply {
    Reply::new(354, None, "Start mail input; end with <CRLF>.<CRLF>")
}

/// A SASL challenge, already in base64; empty if the client sends first.
#[must_use]
pub fn challenge(base64: impl Into<Cow<'static, str>>) -> Reply {
    Reply::new(334, None, base64)
}

/// The reply to `HELP`.
#[must_use]
pub fn help() -> Reply {
    Reply::new(214, Some(EnhancedCode::new(2, 0, 0)), "This server supports the following commands:")
        .line("HELO EHLO STARTTLS RCPT DATA RSET MAIL QUIT HELP AUTH BDAT NOOP VRFY")
}

/// A `BDAT` chunk was received, in Exchange's words. The message is not accepted before its last chunk (RFC 3030 §2).
#[must_use]
pub fn chunk_received(octets: u64) -> Reply {
    Reply::new(250, Some(EnhancedCode::new(2, 6, 0)), format!("CHUNK received OK, {octets} octets"))
}

/// The `250` that accepts responsibility for the message (RFC 5321 §6.1). Send it only when the message is durable.
///
/// Missing angle brackets around `message_id` are added. A long one is cut, because the line has at most 512 octets
/// (RFC 5321 §4.5.3.1.5).
#[must_use]
pub fn queued(message_id: &str, internal_id: u64, hostname: &str) -> Reply {
    let bare = message_id.trim_start_matches('<').trim_end_matches('>');
    let bare = &bare[..bare.floor_char_boundary(MESSAGE_ID_SHOWN)];
    let mut text = String::with_capacity(bare.len() + hostname.len() + 96);
    text.extend(["<", bare, "> [InternalId="]);
    let _ = write!(text, "{internal_id}");
    text.extend([", Hostname=", hostname, "] Queued mail for delivery"]);
    Reply::new(250, Some(EnhancedCode::new(2, 6, 0)), text)
}

/// Most octets of a `Message-ID` in a reply.
const MESSAGE_ID_SHOWN: usize = 250;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_reply_is_cut_between_characters() {
        let reply = Reply::new(550, None, "grüße").line("").line("second");
        assert_eq!(reply.shortened(100), reply);
        assert_eq!(reply.shortened(12).to_string(), "550 grüße  sec");
        assert_eq!(reply.shortened(3).to_string(), "550 gr");
        assert_eq!(reply.shortened(0).to_string(), "550 ");
    }

    #[test]
    fn replies_match_exchange() {
        for (reply, text) in [
            (unable_to_relay(), "550 5.7.54 SMTP; Unable to relay recipient in non-accepted domain"),
            (authentication_unsuccessful(), "535 5.7.3 Authentication unsuccessful"),
            (starttls_required(), "451 5.7.3 STARTTLS is required to send mail"),
            (message_too_large(), "552 5.3.4 Message size exceeds fixed maximum message size"),
            (start_mail_input(), "354 Start mail input; end with <CRLF>.<CRLF>"),
            (
                queued("<a@b.example>", 7, "n1"),
                "250 2.6.0 <a@b.example> [InternalId=7, Hostname=n1] Queued mail for delivery",
            ),
        ] {
            assert_eq!(reply.to_string(), text);
        }
    }

    #[test]
    fn reply_table_is_consistent() {
        for reply in all() {
            assert_eq!(Reply::new(reply.code.0, reply.enhanced, reply.lines[0].clone()), reply);
            let classes = (reply.code.0 / 100, u16::from(reply.enhanced.unwrap().class));
            // Exchange's own code, kept because administrators search for it.
            assert!(classes.0 == classes.1 || reply == starttls_required(), "{reply}");
        }
    }

    #[test]
    fn digits_match_to_string() {
        for number in [0, 7, 10, 250, 999, 1000, u16::MAX] {
            let mut out = Vec::new();
            put_number(&mut out, number);
            assert_eq!(out, number.to_string().into_bytes());
        }
    }

    #[test]
    fn control_characters_cannot_add_a_line() {
        let mut wire = Vec::new();
        queued("<a\r\n250 x@b>", 7, "n1\n").write_to(&mut wire, true);
        assert_eq!(wire.iter().filter(|byte| **byte == b'\n').count(), 1);
    }

    #[test]
    fn each_line_repeats_the_code() {
        let mut wire = Vec::new();
        Reply::new(250, None, "a Hello").line("SIZE").write_to(&mut wire, true);
        assert_eq!(wire, b"250-a Hello\r\n250 SIZE\r\n");
        let mut wire = Vec::new();
        ok().write_to(&mut wire, false);
        assert_eq!(wire, b"250 OK\r\n");
    }
}
