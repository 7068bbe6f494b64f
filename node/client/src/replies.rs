//! What the SMTP replies of a node mean, and what to do about each.

/// The meaning of a reply or setting, its cause and the fix.
#[derive(Debug, PartialEq, Eq)]
pub struct Explanation {
    pub what: String,
    pub why: String,
    pub fix: String,
}

impl Explanation {
    /// The lines of the answer.
    pub fn text(&self) -> String {
        let Self { what, why, fix } = self;
        format!("{what}\nWhy    {why}\nFix    {fix}\n")
    }
}

/// An SMTP reply, and what to do about it.
struct KnownReply {
    /// Code and enhanced code.
    code: &'static str,
    /// Beginning of the text after it, where one code has several meanings; the last of them may have none.
    text: &'static str,
    what: &'static str,
    why: &'static str,
    fix: &'static str,
}

const fn known(
    code: &'static str,
    text: &'static str,
    what: &'static str,
    why: &'static str,
    fix: &'static str,
) -> KnownReply {
    KnownReply { code, text, what, why, fix }
}

/// All replies that a client can get and that need an explanation.
const REPLIES: &[KnownReply] = &[
    known(
        "250 2.6.0",
        "",
        "The message is on disk. It will be delivered, or its sender gets a non-delivery report.",
        "This is the reply to a complete message.",
        "To follow the message: posthousectl message trace --message-id ID",
    ),
    known(
        "421 4.3.2",
        "Service not available",
        "No connector accepts this address, or the session ended because its connector was changed or the node stops.",
        "The client's address is in no range, or an administrator made a change.",
        "posthousectl explain ip ADDRESS",
    ),
    known(
        "421 4.3.2",
        "Service not active",
        "The node accepts no connections.",
        "It is drained, starting, or runs short of something. The fronts use other nodes meanwhile.",
        "posthousectl status",
    ),
    known(
        "421 4.3.2",
        "The maximum number of concurrent server connections has exceeded a limit",
        "The connector has too many open sessions.",
        "max_inbound_connection is reached, in the whole cluster.",
        "posthousectl connector set NAME --max-inbound-connection N",
    ),
    known(
        "421 4.3.2",
        "The maximum number of concurrent server connections has exceeded a per-source",
        "This address has too many open sessions.",
        "max_inbound_connection_per_source is reached, in the whole cluster. Clients behind one address share it.",
        "posthousectl connector set NAME --max-inbound-connection-per-source N",
    ),
    known(
        "421 4.4.1",
        "",
        "The session lasted too long.",
        "connection_timeout is reached, or the node is drained. Many programs do not send the message again.",
        "posthousectl connector set NAME --connection-timeout 1d",
    ),
    known(
        "421 4.4.2",
        "",
        "The client sends more messages per minute than its connector allows.",
        "message_rate_limit is for the whole cluster; message_rate_source selects what it counts by.",
        "posthousectl connector set NAME --message-rate-limit N",
    ),
    known(
        "421 4.5.2",
        "",
        "The client ends its message with a dot that has LF alone before or after it.",
        "That could hide another message in this one (SMTP smuggling), so only CR LF . CR LF ends a message.",
        "Make the client end its lines with CR LF, as nc -C and curl --crlf do",
    ),
    known(
        "421 4.7.0",
        "Too many errors",
        "Too many errors or failed logins on one connection.",
        "max_protocol_errors or max_logon_failures is reached.",
        "See what the client sends: posthousectl log session --client-ip ADDRESS",
    ),
    known(
        "421 4.7.0",
        "Timeout",
        "The client sent nothing for too long.",
        "connection_inactivity_timeout is reached. In the middle of a message, the network or the client is at fault.",
        "posthousectl session refused --client-ip ADDRESS",
    ),
    known(
        "451 4.3.2",
        "",
        "The cluster is not configured yet.",
        "It has no domain, relay right or login. If it is not new, its nodes may have started without their disks.",
        "posthousectl status",
    ),
    known(
        "451 4.3.5",
        "",
        "The aliases of the recipient have no end.",
        "They form a circle, more than ten follow one another, or they give more than 1,000 addresses.",
        "posthousectl explain ip ADDRESS --recipient RECIPIENT",
    ),
    known(
        "451 4.4.0",
        "",
        "The message could not be stored twice.",
        "The connector requires a second copy, and no other node could take it.",
        "posthousectl status",
    ),
    known(
        "451 5.7.3",
        "",
        "The connector requires TLS, and the client did not use it.",
        "require_tls is on.",
        "Switch on STARTTLS in the client, or: posthousectl connector set NAME --require-tls false",
    ),
    known(
        "451 4.7.1",
        "Quota of recipients",
        "The client has sent to more recipients than its quota allows.",
        "over_quota is defer, or ten times the quota is held already, or held messages take too much of the disk.",
        "posthousectl quota list",
    ),
    known(
        "452 4.3.1",
        "",
        "The node cannot accept messages now.",
        "Its disk is full or cannot be written. The fronts use other nodes meanwhile.",
        "posthousectl status",
    ),
    known(
        "452 4.5.3",
        "",
        "The message has too many recipients; those before this one are accepted.",
        "max_recipients_per_message is reached.",
        "posthousectl connector set NAME --max-recipients-per-message N",
    ),
    known(
        "454 4.7.0",
        "",
        "The login was not checked.",
        "Too many logins with wrong passwords came from this address within a minute, or too many logins wait.",
        "posthousectl session refused --client-ip ADDRESS; the client may try again after a minute",
    ),
    known(
        "500 5.3.3",
        "",
        "The command is unknown.",
        "The client speaks something else than SMTP, or a line was broken on its way.",
        "See what it sends: posthousectl log session --client-ip ADDRESS",
    ),
    known(
        "500 5.5.2",
        "Line too long",
        "A command is longer than SMTP allows.",
        "The client sends mail data where a command is expected, mostly after a refusal.",
        "See what it sends: posthousectl log session --client-ip ADDRESS",
    ),
    known(
        "500 5.5.2",
        "Lines must end with CRLF",
        "A command ends in LF or CR alone.",
        "SMTP lines end with CR LF (RFC 5321 §2.3.8). The connector is strict, or rejects bare line feeds.",
        "posthousectl connector set NAME --leniencies repair_line_endings --bare-linefeed-rejection-enabled false",
    ),
    known(
        "500 5.5.6",
        "",
        "A line of the login is too long.",
        "No login needs more than 12,288 octets.",
        "See what the client sends: posthousectl log session --client-ip ADDRESS",
    ),
    known(
        "501 5.1.3",
        "Invalid address (it has no domain",
        "The recipient has no domain.",
        "No alias has this name, and the connector has no default domain.",
        "posthousectl connector set NAME --default-domain DOMAIN",
    ),
    known(
        "501 5.1.3",
        "Invalid address (",
        "The recipient's address is not in the standard form.",
        "strict_syntax is on.",
        "posthousectl connector set NAME --strict-syntax false",
    ),
    known(
        "501 5.1.3",
        "",
        "The recipient's address is malformed.",
        "It must be user@domain. Two addresses in one command are refused, too.",
        "Correct the recipient in the client; see posthousectl session refused --client-ip ADDRESS",
    ),
    known(
        "501 5.1.4",
        "",
        "The recipient's domain is reserved for examples, such as .test or .invalid.",
        "reject_reserved_top_level_recipient_domains is on.",
        "posthousectl connector set NAME --reject-reserved-top-level-recipient-domains false",
    ),
    known(
        "501 5.1.5",
        "",
        "The recipient's domain is reserved for examples, such as example.com.",
        "reject_reserved_second_level_recipient_domains is on.",
        "posthousectl connector set NAME --reject-reserved-second-level-recipient-domains false",
    ),
    known(
        "501 5.1.6",
        "",
        "The recipient's domain has only one label.",
        "reject_single_label_recipient_domains is on.",
        "posthousectl connector set NAME --reject-single-label-recipient-domains false",
    ),
    known(
        "501 5.1.7",
        "Invalid address (",
        "The sender's address is not in the standard form.",
        "strict_syntax is on.",
        "posthousectl connector set NAME --strict-syntax false",
    ),
    known(
        "501 5.1.7",
        "",
        "The sender's address is malformed.",
        "It must be user@domain, unless the connector replaces all senders.",
        "Correct the sender in the client, or: posthousectl connector set NAME --rewrite-sender ADDRESS --strict-syntax false",
    ),
    known(
        "501 5.5.2",
        "",
        "The login is malformed.",
        "What the client sent is not base64, or does not fit the login mechanism.",
        "Choose another login mechanism in the client",
    ),
    known(
        "501 5.5.4",
        "Invalid domain name",
        "The connector requires a valid name after EHLO.",
        "require_ehlo_domain or strict_syntax is on.",
        "posthousectl connector set NAME --require-ehlo-domain false --strict-syntax false",
    ),
    known(
        "501 5.5.4",
        "Invalid arguments",
        "A command has a missing, surplus or malformed argument.",
        "The client does not follow SMTP.",
        "See what it sends: posthousectl log session --client-ip ADDRESS",
    ),
    known(
        "501 5.5.4",
        "Invalid chunk size",
        "BDAT has no valid length.",
        "The end of the message cannot be found without it, so the connection is closed.",
        "posthousectl connector set NAME --chunking-enabled false",
    ),
    known(
        "501 5.7.0",
        "",
        "The client gave up the login.",
        "It sent * instead of an answer, often because it expected another mechanism.",
        "posthousectl connector show NAME",
    ),
    known(
        "502 5.5.1",
        "STARTTLS",
        "The connector offers no TLS.",
        "Its auth_mechanism has no tls, or no certificate can be used.",
        "posthousectl tls check",
    ),
    known(
        "502 5.5.1",
        "CHUNKING",
        "The connector offers no BDAT.",
        "chunking_enabled is off, and the client used it all the same.",
        "posthousectl connector set NAME --chunking-enabled true",
    ),
    known(
        "502 5.5.1",
        "Command not implemented",
        "EXPN is never answered.",
        "It would show who is on a mailing list.",
        "Nothing: mail does not need it",
    ),
    known(
        "503 5.5.1",
        "Health probes",
        "A health check tried to send a message.",
        "The connection began with the PROXY header of a check, or of a balancer that names no client.",
        "posthousectl explain ip ADDRESS; on the balancer, send the client's address in the PROXY header",
    ),
    known(
        "503 5.5.1",
        "",
        "A command came at the wrong time.",
        "The text after the code names it: a second login, TLS inside TLS, or a command between the parts of a message.",
        "See what the client sends: posthousectl log session --client-ip ADDRESS",
    ),
    known(
        "503 5.5.2",
        "Send hello first",
        "The client did not greet with EHLO.",
        "require_ehlo_domain or strict_syntax is on, or the client tried to log in first.",
        "posthousectl connector set NAME --require-ehlo-domain false --strict-syntax false",
    ),
    known(
        "503 5.5.2",
        "",
        "A command came too early.",
        "SMTP has an order: EHLO, MAIL FROM, RCPT TO, DATA. After a refused sender or recipient, the next one fails, too.",
        "posthousectl session refused --client-ip ADDRESS shows the first refusal",
    ),
    known(
        "504 5.7.4",
        "",
        "The client's way to log in is not offered on this connection.",
        "The connector offers no logins, only other mechanisms than the client's, or logins only with TLS.",
        "For what to change in the device or in its connector: posthousectl session refused --client-ip ADDRESS",
    ),
    known(
        "530 5.7.57",
        "",
        "Clients at this address may not send without a login.",
        "The connector permits no anonymous clients, or the address range has expired.",
        "posthousectl explain ip ADDRESS",
    ),
    known(
        "535 5.7.3",
        "",
        "The login is refused: wrong user name or password, or not permitted from this address.",
        "The reply does not say which, because this would help attackers.",
        "posthousectl session refused --client-ip ADDRESS; posthousectl credential show USER",
    ),
    known(
        "550 5.6.0",
        "Binary part",
        "The message has a part with Content-Transfer-Encoding: binary, and CR or LF alone.",
        "A repair of the line ends would damage that part.",
        "Send the file as an attachment in base64",
    ),
    known(
        "550 5.6.0",
        "",
        "The message has a NUL character.",
        "Mail must not have one (RFC 2045 §2.7).",
        "Send the file as an attachment in base64",
    ),
    known(
        "550 5.6.11",
        "",
        "The message has lines that end in CR or LF alone.",
        "The connector is strict, or rejects bare line feeds.",
        "posthousectl connector set NAME --leniencies repair_line_endings --bare-linefeed-rejection-enabled false",
    ),
    known(
        "550 5.7.0",
        "",
        "The client may not use XCLIENT.",
        "Only listed SMTP proxies may name another client.",
        "Add the proxy to xclient.trusted in each node file",
    ),
    known(
        "550 5.7.1",
        "Quota of recipients",
        "The client has sent to more recipients than its quota allows.",
        "over_quota is reject.",
        "posthousectl quota list",
    ),
    known(
        "550 5.7.1",
        "Delivery not authorized, message refused",
        "A queue rule or an alias refuses this message.",
        "An administrator made it. For aliases, see posthousectl alias list.",
        "posthousectl queue rules list",
    ),
    known(
        "550 5.7.1",
        "",
        "The connector does not accept mail for this recipient's domain.",
        "allowed_recipient_domains or denied_recipient_domains is set.",
        "posthousectl connector show NAME",
    ),
    known(
        "550 5.7.54",
        "",
        "The recipient's domain is no accepted domain, and this client may not relay.",
        "The connector with the narrowest range that contains the client's address decides.",
        "To see the connector, and the command that permits it: posthousectl explain ip ADDRESS --recipient RECIPIENT",
    ),
    known(
        "550 5.7.60",
        "",
        "The client may not use this sender address, in the envelope or in From.",
        "It is not among the allowed senders of its credential, or of its connector.",
        "To see the command that permits it: posthousectl explain ip ADDRESS --sender SENDER",
    ),
    known(
        "552 5.3.4",
        "Message size exceeds fixed maximum message size of the next hop",
        "The message is larger than the smart hosts of the route allow.",
        "They name their limit when the cluster connects.",
        "Raise the limit there, then posthousectl route forget NAME",
    ),
    known(
        "552 5.3.4",
        "Header size",
        "The header of the message is larger than the connector allows.",
        "max_header_size is reached.",
        "posthousectl connector set NAME --max-header-size 1MB",
    ),
    known(
        "552 5.3.4",
        "",
        "The message is larger than the connector allows.",
        "max_message_size is reached. Attachments grow by a third in a message (base64).",
        "posthousectl connector set NAME --max-message-size 50MB",
    ),
    known(
        "553 5.6.7",
        "",
        "The address has characters such as ö.",
        "They are not in UTF-8, or the connector is strict and the client did not ask for SMTPUTF8.",
        "Use an address of ASCII characters. For a sender: posthousectl connector set NAME --rewrite-sender ADDRESS \
         --strict-syntax false",
    ),
    known(
        "554 5.4.6",
        "",
        "The message has passed too many hosts.",
        "max_hop_count or max_local_hop_count is reached, usually because two servers send it to each other.",
        "Look at the Received fields, and check the routes: posthousectl route list",
    ),
    known(
        "554 5.5.0",
        "",
        "The client sent something before it was its turn.",
        "After STARTTLS and DATA it must wait for the reply; otherwise commands could be smuggled.",
        "Switch off pipelining in the client",
    ),
    known(
        "555 5.5.4",
        "",
        "MAIL FROM or RCPT TO has a parameter that was not offered.",
        "The extension is unknown or switched off, or the connector is strict and the client said HELO.",
        "See what it sends: posthousectl log session --client-ip ADDRESS",
    ),
];

/// Finds a reply by its code and enhanced code, or by the enhanced code alone. Its text chooses among several meanings;
/// without it, all of them are given.
pub fn reply(wanted: &str) -> Option<Explanation> {
    let is_enhanced =
        |word: &str| word.split('.').count() == 3 && word.bytes().all(|b| b.is_ascii_digit() || b == b'.');
    let (first, rest) = wanted.trim().split_once(' ').unwrap_or_else(|| (wanted.trim(), ""));
    let (second, text) = rest.split_once(' ').unwrap_or((rest, ""));
    let (code, text) = match is_enhanced(first) {
        true => (format!(" {first}"), rest),
        false if is_enhanced(second) => (format!("{first} {second}"), text),
        false => return None,
    };
    let meanings: Vec<_> = REPLIES.iter().filter(|known| known.code.ends_with(&code)).collect();
    let begins = |known: &&&KnownReply| text.get(..known.text.len()).is_some_and(|start| start == known.text);
    let chosen = match text.is_empty() {
        true => meanings,
        false => meanings.iter().find(begins).or_else(|| meanings.first()).copied().into_iter().collect(),
    };
    let (first, others) = chosen.split_first()?;
    let mut explanation =
        Explanation { what: first.what.to_owned(), why: first.why.to_owned(), fix: first.fix.to_owned() };
    for other in others {
        explanation.what.push_str(&format!("\nOr     {}", other.what));
        explanation.why.push_str(&format!("\n       {}", other.why));
        explanation.fix.push_str(&format!("\n       {}", other.fix));
    }
    Some(explanation)
}
