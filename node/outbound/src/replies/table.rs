//! The table of what refusals of next hops mean.

use std::ops::RangeInclusive;

use super::{ReplyClass, ReplyMeaning, ReplySubject};

/// A reply matches if it meets each condition that is not empty. Words are in lower case, and `|` means "or".
pub(super) struct Row {
    /// The domains of the provider's hosts; empty if the text is unmistakable. Then it also applies behind a proxy, or
    /// where the provider's host has another name.
    pub(super) hosts: &'static [&'static str],
    /// `None`: any `5xx`.
    pub(super) code: Option<u16>,
    pub(super) enhanced: EnhancedCodes,
    /// Only the reply to `RCPT`. To `MAIL` or the data, an address or a mailbox may be the sender's.
    pub(super) to_rcpt: bool,
    pub(super) words: &'static str,
    pub(super) also: &'static str,
    pub(super) unless: &'static str,
    pub(super) says: Says,
}

/// Subjects of enhanced codes (RFC 3463), each with its details.
type EnhancedCodes = &'static [(u16, RangeInclusive<u16>)];

#[derive(Clone, Copy)]
pub(super) enum Says {
    /// What a certain provider means.
    Known(ReplyMeaning),
    /// What any server may mean.
    About(ReplySubject),
}

const ANY: &[&str] = &[];
/// Hosts of Microsoft 365 that take messages with a login.
const MICROSOFT_SUBMISSION: &[&str] =
    &["smtp.office365.com", "office365.us", "smtp-mail.outlook.com", "partner.outlook.cn", "hve.mx.microsoft"];
const MICROSOFT: &[&str] = &["smtp.office365.com", "office365.us", "outlook.com", "partner.outlook.cn", "mx.microsoft"];
const GOOGLE: &[&str] = &["gmail.com", "google.com"];
const AMAZON: &[&str] = &["amazonaws.com"];

const fn any(says: Says) -> Row {
    Row { hosts: ANY, code: None, enhanced: &[], to_rcpt: false, words: "", also: "", unless: "", says }
}

const fn row(hosts: &'static [&'static str], code: u16, words: &'static str, meaning: ReplyMeaning) -> Row {
    Row { hosts, code: Some(code), words, ..any(Says::Known(meaning)) }
}

const fn by_code(enhanced: EnhancedCodes, meaning: ReplyMeaning) -> Row {
    Row { enhanced, ..any(Says::Known(meaning)) }
}

const fn about(subject: ReplySubject, words: &'static str) -> Row {
    Row { words, ..any(Says::About(subject)) }
}

const fn slow_down(reason: &'static str) -> ReplyMeaning {
    ReplyMeaning { class: ReplyClass::SlowDown, reason }
}

const fn sender(reason: &'static str) -> ReplyMeaning {
    ReplyMeaning { class: ReplyClass::Sender, reason }
}

const fn quota(reason: &'static str) -> ReplyMeaning {
    ReplyMeaning { class: ReplyClass::Quota, reason }
}

const fn account(reason: &'static str) -> ReplyMeaning {
    ReplyMeaning { class: ReplyClass::Account, reason }
}

const FEWER_CONNECTIONS: ReplyMeaning = slow_down("it allows fewer connections");
const FEWER_MESSAGES: ReplyMeaning = slow_down("it allows fewer messages at a time");
const DAILY_QUOTA: ReplyMeaning = quota("the provider's daily quota is used up");
const BLOCKED_ACCOUNT: ReplyMeaning = account("the provider has blocked the account or the sender");
const BLOCKED_TENANT: ReplyMeaning = account("the provider has blocked the tenant");
const BLOCKED_ADDRESS: ReplyMeaning = account("the provider has blocked the address from which this relay sends");
const WRONG_SENDER: ReplyMeaning = sender("the account may not send as this sender");
const NO_CONNECTOR: ReplyMeaning = sender("no connector of the tenant matches this relay or sender");

/// The recipient does not exist, is disabled, or has no room.
const MISSING_USER: Row = Row {
    also: "unknown|not known|no such|no mailbox|not exist|n't exist|not found|not our|not in |no longer|invalid|\
           not a valid|unrouteable|unavailable|disabled|deactivated|inactive|mailbox full|is full",
    unless: "sender|from address|client|your |account|auth|login|password|ip address|helo|again later",
    ..about(ReplySubject::Message, "user|recipient|mailbox|address")
};
/// The enhanced code is about this very recipient or message, and no word contradicts it.
const OWN_CODE: Row =
    Row { unless: "limit|too many|too much|sender|suspend|block", ..about(ReplySubject::Message, "") };

/// The first match of each kind of [`Says`] counts. The replies of providers were checked in December 2026. Enhanced
/// codes alone are ambiguous, so their rows also have words, except where only one provider uses the code.
pub(super) const ROWS: &[Row] = &[
    // Microsoft 365, submission with a login.
    row(ANY, 432, "4.3.2", FEWER_CONNECTIONS),
    row(ANY, 554, "submissionquotaexceeded", DAILY_QUOTA),
    row(ANY, 550, "reached your daily limit", DAILY_QUOTA),
    row(ANY, 550, "5.7.233", quota("the tenant's daily quota of external recipients is used up")),
    row(ANY, 550, "sender throttled due to continuous", account("the mailbox is blocked after repeated errors")),
    row(ANY, 550, "permissions to send as this sender", WRONG_SENDER),
    row(ANY, 554, "sendasdenied", WRONG_SENDER),
    row(MICROSOFT_SUBMISSION, 554, "mailbox full", account("the mailbox that sends is full")),
    row(ANY, 430, "mailbox logon failure", account("the login has no right to the mailbox")),
    row(ANY, 550, "submission quota exceeded", DAILY_QUOTA),
    row(ANY, 554, "outboundspamexception", BLOCKED_ACCOUNT),
    row(ANY, 554, "wascl useraction verdict", BLOCKED_ACCOUNT),
    row(ANY, 550, "bad outbound sender", BLOCKED_ACCOUNT),
    row(ANY, 550, "tenantinboundattribution", account("no connector of the tenant matches this relay")),
    // Microsoft 365, connector for this relay. It may know the tenant only by the sender's domain, so other senders are
    // not concerned.
    row(ANY, 550, "tenantattribution", NO_CONNECTOR),
    row(ANY, 451, "4.4.62|wrong office 365 region", NO_CONNECTOR),
    // Google.
    row(ANY, 450, "peak smtp relay limit exceeded", FEWER_MESSAGES),
    row(ANY, 550, "daily smtp relay limit exceeded", DAILY_QUOTA),
    row(ANY, 550, "daily smtp relay sending limit exceeded", DAILY_QUOTA),
    row(ANY, 550, "daily user sending", DAILY_QUOTA),
    row(GOOGLE, 550, "daily sending quota exceeded", DAILY_QUOTA),
    row(GOOGLE, 550, "this account has been disabled", BLOCKED_ACCOUNT),
    row(GOOGLE, 550, "unusual rate of unsolicited mail", BLOCKED_ADDRESS),
    row(GOOGLE, 550, "mail sending denied", BLOCKED_ACCOUNT),
    // Also for a sender outside the customer's domains.
    row(
        GOOGLE,
        550,
        "invalid credentials for relay",
        sender("the relay service does not allow this address or sender"),
    ),
    row(GOOGLE, 550, "mail relay denied", sender("the relay service does not allow this address or sender")),
    row(
        GOOGLE,
        421,
        "closing connection. (ehlo)",
        slow_down("it replies 421 4.7.0 Try again later to EHLO: set a name in your domain with route set --fqdn"),
    ),
    row(GOOGLE, 421, "try again later, closing connection", slow_down("it refuses connections for now")),
    // Amazon SES.
    row(ANY, 454, "maximum sending rate exceeded", FEWER_MESSAGES),
    row(ANY, 421, "too many concurrent smtp connections", FEWER_CONNECTIONS),
    row(ANY, 454, "daily message quota exceeded", DAILY_QUOTA),
    row(ANY, 554, "sending paused for this account", BLOCKED_ACCOUNT),
    row(ANY, 554, "sending suspended for this account", BLOCKED_ACCOUNT),
    row(AMAZON, 554, "email address is not verified", sender("the sender is not verified at the provider")),
    row(AMAZON, 554, "access denied", WRONG_SENDER),
    // SendGrid.
    row(ANY, 451, "maximum credits exceeded", quota("the provider's credits are used up")),
    row(ANY, 403, "not authorized to send from that email", sender("the sender is not verified at the provider")),
    row(ANY, 550, "does not match a verified sender identity", sender("the sender is not verified at the provider")),
    // Azure Communication Services.
    row(ANY, 450, "excessive message rate from sender", FEWER_MESSAGES),
    // Postfix, with reject_sender_login_mismatch.
    row(ANY, 553, "sender address rejected", WRONG_SENDER),
    // Exchange's receive connectors, and Postfix's anvil(8).
    row(ANY, 421, "message submission rate for this client", FEWER_MESSAGES),
    row(ANY, 450, "error: too much mail from", FEWER_MESSAGES),
    // Microsoft's own numbers.
    by_code(&[(7, 232..=232)], quota("the trial tenant's daily quota of external recipients is used up")),
    by_code(&[(7, 240..=240)], account("the application may not send with this High Volume Email account")),
    by_code(&[(7, 501..=503)], BLOCKED_ACCOUNT),
    by_code(&[(7, 511..=511), (7, 606..=649), (7, 708..=708)], BLOCKED_ADDRESS),
    by_code(&[(7, 705..=705), (7, 750..=750)], BLOCKED_TENANT),
    Row { hosts: MICROSOFT, ..by_code(&[(1, 8..=8)], BLOCKED_ACCOUNT) },
    // Any server: the account or the sender has sent too much.
    Row {
        also: "sending|send limit|send quota|outgoing|outbound|relay|messaging|rate limit|ratelimit|hour|daily|per day",
        unless: "size|large|bytes|per message|hop|receiving|incoming|storage|full",
        ..about(ReplySubject::SendingLimit, "limit|quota|exceed|too many|too much")
    },
    // Any server: the recipient or the message.
    Row { to_rcpt: true, ..MISSING_USER },
    Row { enhanced: &[(1, 1..=1), (2, 2..=2)], ..MISSING_USER },
    // The usual reply of Microsoft 365 for an address that its directory lacks.
    Row {
        to_rcpt: true,
        enhanced: &[(4, 1..=1)],
        unless: "relay|sender",
        ..about(ReplySubject::Message, "access denied")
    },
    Row { to_rcpt: true, enhanced: &[(1, 1..=6), (1, 10..=10), (2, 1..=4)], ..OWN_CODE },
    Row { enhanced: &[(3, 4..=4), (6, 0..=999)], ..OWN_CODE },
    about(ReplySubject::Message, "size|too large|too big|too long"),
    // Gmail has 5.7.1 for a malformed header.
    about(ReplySubject::Message, "rfc 5322|5322 compliant|multiple addresses in from"),
    // Any server: what else it names.
    Row { also: "reject|invalid|bad |fully|fqdn|name", ..about(ReplySubject::EhloName, "helo|ehlo") },
    about(ReplySubject::SenderAddress, "sender address|sender rejected|sender domain|domain of sender|from address"),
    Row { enhanced: &[(1, 7..=8)], ..about(ReplySubject::SenderAddress, "") },
    about(ReplySubject::SenderOrLimit, "sender|limit|quota|exceed|too many|too much"),
    about(ReplySubject::Later, "again later"),
];
