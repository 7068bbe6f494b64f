//! What a provider means by a refusal. The first digit of its reply often suggests the wrong action: some permanent
//! replies are quotas that end by themselves, and some temporary ones stay until an administrator acts.

use posthouse_policy::route::SendConnector;
use posthouse_smtp::mail::{EnhancedCode, Reply};

/// What to do about a refusal that is not about the message itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReplyClass {
    /// Too many connections or messages at the moment: send less at a time.
    SlowDown,
    /// The account may not send as this sender. Providers block accounts that go on trying, so such mail waits.
    Sender,
    /// Several messages in a row got the same permanent reply, which is in no table: only these messages wait.
    Repeated,
    /// A quota is used up. It may be that of the account, of a sender, or for some recipients.
    Quota,
    /// The account or a sender is blocked: as for a quota, but an administrator must act.
    Account,
}

/// The meaning of a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplyMeaning {
    pub class: ReplyClass,
    /// In a few words, for administrators.
    pub reason: &'static str,
}

/// One row of the table.
struct Row {
    /// The domains of the provider's hosts; empty if the text is unmistakable. Then it also applies behind a proxy, or
    /// where the provider's host has another name.
    hosts: &'static [&'static str],
    code: u16,
    /// Words that the reply has, in lower case.
    words: &'static str,
    meaning: ReplyMeaning,
}

const ANY: &[&str] = &[];
/// Hosts of Microsoft 365 that take messages with a login.
const MICROSOFT_SUBMISSION: &[&str] =
    &["smtp.office365.com", "office365.us", "smtp-mail.outlook.com", "partner.outlook.cn", "hve.mx.microsoft"];
const GOOGLE: &[&str] = &["gmail.com", "google.com"];
const AMAZON: &[&str] = &["amazonaws.com"];

const fn row(hosts: &'static [&'static str], code: u16, words: &'static str, meaning: ReplyMeaning) -> Row {
    Row { hosts, code, words, meaning }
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

/// Replies of providers, checked in December 2026. The first match counts. Enhanced codes alone are ambiguous, so each
/// row also has words, except where only one provider uses the code.
const ROWS: &[Row] = &[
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
    row(ANY, 550, "tenantattribution", sender("no connector of the tenant matches this relay or sender")),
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
];

/// Microsoft's permanent replies `5.7.N` that need no words, because no other server uses these numbers.
fn by_microsoft_code(reply: &Reply) -> Option<ReplyMeaning> {
    let code = reply.enhanced.filter(|code| reply.code.is_permanent() && code.subject == 7)?;
    match code.detail {
        232 => Some(quota("the trial tenant's daily quota of external recipients is used up")),
        240 => Some(account("the application may not send with this High Volume Email account")),
        501..=503 => Some(BLOCKED_ACCOUNT),
        511 | 606..=649 | 708 => Some(BLOCKED_ADDRESS),
        705 | 750 => Some(BLOCKED_TENANT),
        _ => None,
    }
}

/// The meaning of a refusal by `next_hop`, as tracking names it (`host:port [address]`). `None` if it is about the
/// message or a recipient.
#[must_use]
pub fn reply_meaning(route: &SendConnector, next_hop: &str, reply: &Reply) -> Option<ReplyMeaning> {
    let (text, host) = (reply.text().to_ascii_lowercase(), host_of(next_hop));
    let is_of = |row: &&Row| row.hosts.is_empty() || row.hosts.iter().any(|domain| is_within(host, domain));
    let found = ROWS.iter().find(|row| row.code == reply.code.0 && text.contains(row.words) && is_of(row));
    let is_bad_sender = is_microsoft(host) && reply.enhanced == Some(EnhancedCode::new(5, 1, 8));
    let by_code = || by_microsoft_code(reply).or_else(|| is_bad_sender.then_some(BLOCKED_ACCOUNT));
    match found.map(|row| row.meaning).or_else(by_code)? {
        meaning @ ReplyMeaning { class: ReplyClass::SlowDown, .. } => Some(meaning),
        // A recipient's mail server knows no account of ours. What it says about senders is about this message.
        _ if route.mx => None,
        meaning => Some(meaning),
    }
}

/// Whether Amazon SES refuses a message for its recipients alone, as it does for an account in its sandbox. Its reply is
/// the same as for a sender, and ends with the addresses that are not verified.
#[must_use]
pub fn names_only_recipients(reply: &Reply, recipients: &[String]) -> bool {
    let text = reply.text().to_ascii_lowercase();
    let Some((_, list)) = text.split_once("identities failed the check") else { return false };
    let mut named = list.split([' ', ',', '<', '>', '\n']).filter(|word| word.contains('@')).peekable();
    named.peek().is_some() && named.all(|one| recipients.iter().any(|recipient| recipient.eq_ignore_ascii_case(one)))
}

/// The host in `host:port [address]`.
#[must_use]
pub fn host_of(next_hop: &str) -> &str {
    next_hop.split(':').next().unwrap_or_default()
}

fn is_microsoft(host: &str) -> bool {
    MICROSOFT_SUBMISSION.iter().chain(&["outlook.com", "mx.microsoft"]).any(|domain| is_within(host, domain))
}

fn is_within(host: &str, domain: &str) -> bool {
    let start = host.len().checked_sub(domain.len());
    start.is_some_and(|start| {
        host.get(start..).is_some_and(|end| end.eq_ignore_ascii_case(domain))
            && (start == 0 || host[..start].ends_with('.'))
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn class(host: &str, code: u16, enhanced: (u8, u16, u16), text: &str) -> Option<ReplyClass> {
        let (class, subject, detail) = enhanced;
        let enhanced = (class > 0).then(|| EnhancedCode::new(class, subject, detail));
        let reply = Reply::new(code, enhanced, text.to_owned());
        reply_meaning(&SendConnector::new("out"), host, &reply).map(|meaning| meaning.class)
    }

    #[test]
    fn replies_are_classed_by_meaning_not_by_digit() {
        use ReplyClass::{Account, Quota, Sender, SlowDown};
        let (office, none) = ("smtp.office365.com:587 [52.98.0.1]", (0, 0, 0));
        for (host, code, enhanced, text, expected) in [
            (office, 432, (4, 3, 2), "STOREDRV.ClientSubmit; sender thread limit exceeded", SlowDown),
            (office, 554, (5, 2, 0), "STOREDRV.Submission.Exception:SubmissionQuotaExceededException", Quota),
            (
                office,
                550,
                (5, 7, 233),
                "Your message can't be sent because of the tenant external recipient rate limit",
                Quota,
            ),
            (office, 550, (5, 7, 60), "SMTP; Client does not have permissions to send as this sender", Sender),
            (office, 554, (5, 2, 252), "SendAsDenied; a@x.example not allowed to send as b@x.example", Sender),
            (office, 550, (5, 2, 252), "Sender throttled due to continuous send as denied errors", Account),
            (office, 554, (5, 2, 2), "mailbox full; STOREDRV.Submission.Exception:QuotaExceededException", Account),
            (office, 430, (4, 2, 0), "STOREDRV; mailbox logon failure", Account),
            (office, 550, (5, 1, 90), "Your message can't be sent because you've reached your daily limit", Quota),
            // Reports, and a single device with a wrong sender, must not stop the others.
            ("x.mail.protection.outlook.com:25", 550, (5, 7, 64), "TenantAttribution; Relay Access Denied", Sender),
            ("smtp-relay.gmail.com:587", 450, (4, 2, 1), "Peak SMTP relay limit exceeded for customer", SlowDown),
            ("smtp-relay.gmail.com:587", 550, (5, 4, 5), "Daily SMTP relay limit exceeded for user", Quota),
            (
                "smtp-relay.gmail.com:587",
                550,
                (5, 7, 1),
                "Daily SMTP relay sending limit exceeded for this customer",
                Quota,
            ),
            ("smtp.gmail.com:465", 550, (5, 4, 5), "Daily user sending limit exceeded. For more information", Quota),
            ("smtp.gmail.com:465", 550, (5, 4, 5), "Daily sending quota exceeded.", Quota),
            ("smtp-relay.gmail.com:587", 550, (5, 7, 1), "Invalid credentials for relay [192.0.2.1]. The IP", Sender),
            ("smtp-relay.gmail.com:587", 550, (5, 7, 0), "Mail relay denied [192.0.2.1].", Sender),
            ("smtp-relay.gmail.com:587", 421, (4, 7, 0), "Try again later, closing connection. (EHLO)", SlowDown),
            (
                "email-smtp.eu-west-1.amazonaws.com:465",
                454,
                none,
                "Throttling failure: Maximum sending rate exceeded.",
                SlowDown,
            ),
            (
                "email-smtp.eu-west-1.amazonaws.com:465",
                454,
                none,
                "Throttling failure: Daily message quota exceeded.",
                Quota,
            ),
            (
                "email-smtp.eu-west-1.amazonaws.com:465",
                554,
                none,
                "Message rejected: Email address is not verified.",
                Sender,
            ),
            ("smtp.sendgrid.net:587", 451, none, "Authentication failed: Maximum credits exceeded", Quota),
            ("smtp.sendgrid.net:587", 403, none, "You are not authorized to send from that email address", Sender),
            ("hub:25", 553, (5, 7, 1), "<a@x.example>: Sender address rejected: not owned by user relay", Sender),
            (
                "smtp.azurecomm.net:587",
                450,
                (4, 5, 127),
                "Message rejected. Excessive message rate from sender.",
                SlowDown,
            ),
        ] {
            assert_eq!(class(host, code, enhanced, text), Some(expected), "{code} {text}");
        }
    }

    #[test]
    fn blocks_of_an_account_a_tenant_or_an_address_make_messages_wait() {
        let (office, connector) = ("smtp.office365.com:587", "x.mail.protection.outlook.com:25");
        for (host, code, enhanced, text) in [
            (office, 554, (5, 2, 0), "STOREDRV.Submission.Exception:OutboundSpamException; Failed to process message"),
            (office, 550, (5, 1, 8), "Access denied, bad outbound sender AS(42004)"),
            (office, 550, (5, 1, 8), "Access denied"),
            (office, 550, (5, 2, 2), "Submission quota exceeded"),
            ("smtp.office365.us:587", 554, (5, 2, 2), "mailbox full"),
            ("smtp.hve.mx.microsoft:587", 550, (5, 7, 240), "The application is not allowed to send"),
            (connector, 550, (5, 7, 68), "TenantInboundAttribution; Direct Send not allowed for this organization"),
            (
                "email-smtp.eu-west-1.amazonaws.com:465",
                554,
                (0, 0, 0),
                "Message rejected: Sending paused for this account",
            ),
        ] {
            assert!(class(host, code, enhanced, text) >= Some(ReplyClass::Quota), "{code} {text}");
        }
        for detail in [501, 502, 503, 511, 606, 607, 649, 705, 708, 750] {
            assert_eq!(class(connector, 550, (5, 7, detail), "Access denied"), Some(ReplyClass::Account), "{detail}");
        }
        // About one message or recipient.
        for enhanced in [(5, 7, 509), (5, 7, 133), (5, 7, 650), (5, 4, 1)] {
            assert_eq!(class(connector, 550, enhanced, "Access denied"), None, "{enhanced:?}");
        }
        assert_eq!(class("hub.corp.example:25", 550, (5, 1, 8), "Domain of the sender not found"), None);
    }

    #[test]
    fn other_refusals_are_about_the_message() {
        for (host, code, enhanced, text) in [
            ("smtp.office365.com:587", 550, (5, 1, 1), "User unknown"),
            // The mailbox of a recipient, not the one that sends.
            ("mail.partner.example:25", 554, (5, 2, 2), "mailbox full"),
            ("mail.partner.example:25", 554, (5, 7, 1), "Access denied"),
            ("corp-example.x-v1.mx.microsoft:25", 554, (5, 2, 2), "mailbox full"),
            ("notamazonaws.com:25", 554, (5, 7, 1), "Access denied"),
            ("mail.partner.example:25", 421, (4, 7, 0), "Try again later, closing connection"),
            // RFC 4954 §4.7.12: the same code during a login.
            ("mail.partner.example:25", 432, (4, 7, 12), "A password transition is needed"),
        ] {
            assert_eq!(class(host, code, enhanced, text), None, "{code} {text}");
        }
    }

    #[test]
    fn mail_servers_of_recipients_know_no_account_of_ours() {
        let mut by_mx = SendConnector::new("mx");
        by_mx.mx = true;
        let refusal =
            |code, text: &str| reply_meaning(&by_mx, "mx.partner.example:25", &Reply::new(code, None, text.to_owned()));
        assert_eq!(refusal(550, "Client does not have permissions to send as this sender"), None);
        assert_eq!(refusal(432, "4.3.2 sender thread limit exceeded").unwrap().class, ReplyClass::SlowDown);
    }

    #[test]
    fn an_unverified_recipient_is_told_from_an_unverified_sender() {
        let names_only = |identities: &str| {
            let text = "Message rejected: Email address is not verified. The following identities failed the check";
            let reply = Reply::new(554, None, format!("{text} in region EU-WEST-1: {identities}"));
            names_only_recipients(&reply, &["a@partner.example".to_owned(), "B@partner.example".to_owned()])
        };
        assert!(names_only("a@partner.example") && names_only("b@partner.example, Jane <A@partner.example>"));
        assert!(
            !names_only("scan@corp.example") && !names_only("a@partner.example, scan@corp.example") && !names_only("")
        );
    }

    #[test]
    fn rows_are_in_lower_case_and_have_words() {
        for row in ROWS {
            assert_eq!(row.words, row.words.to_ascii_lowercase());
            assert!(row.words.len() > 4 && !row.meaning.reason.is_empty(), "{}", row.words);
        }
    }
}
