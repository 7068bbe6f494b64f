#![allow(clippy::unwrap_used)]

use posthouse_smtp::mail::EnhancedCode;

use super::*;

fn reply(code: u16, enhanced: Option<(u16, u16)>, text: &str) -> Reply {
    let enhanced = enhanced.map(|(subject, detail)| EnhancedCode::new(5, subject, detail));
    let mut reply = Reply::new(code, enhanced, text.to_owned());
    reply.is_received = true;
    reply
}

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
        ("x.mail.protection.outlook.com:25", 451, (4, 4, 62), "Mail sent to the wrong Office 365 region", Sender),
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
        ("smtp.azurecomm.net:587", 450, (4, 5, 127), "Message rejected. Excessive message rate from sender.", SlowDown),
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
        ("email-smtp.eu-west-1.amazonaws.com:465", 554, (0, 0, 0), "Message rejected: Sending paused for this account"),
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
    assert!(!names_only("scan@corp.example") && !names_only("a@partner.example, scan@corp.example") && !names_only(""));
}

#[test]
fn sending_limits_are_told_from_other_limits() {
    for (text, expected) in [
        ("User scan@corp.example has exceeded its 24-hour sending limit", true),
        ("User has exceeded outgoing email quota", true),
        ("Domain corp.example has exceeded the max emails per hour (200/200) allowed", true),
        ("<relay@corp.example>: quota exceeded", false),
        ("Outgoing message size exceeds the limit", false),
        ("Too many recipients", false),
    ] {
        assert_eq!(is_sending_limit(&Outcome::refused(&reply(550, None, text))), expected, "{text}");
    }
}

#[test]
fn refusals_of_a_recipient_or_of_a_size_are_no_block() {
    for (code, enhanced, text, is_about_recipient, expected) in [
        (554, Some((7, 1)), "Relay access denied", true, true),
        (550, None, "relaying denied", true, true),
        (550, Some((1, 8)), "Bad sender", true, true),
        (550, None, "Go away", false, true),
        (554, Some((2, 0)), "Exception", false, true),
        (550, Some((1, 1)), "User unknown, access denied", true, false),
        (550, Some((4, 1)), "Recipient address rejected: Access denied. See https://aka.ms/EXOSmtpErrors", true, false),
        (550, Some((4, 1)), "Relay Access Denied", true, true),
        (554, Some((7, 1)), "<a@far.example>: Recipient address rejected: Access denied", true, true),
        (550, Some((7, 1)), "Messages with multiple addresses in From: header are not accepted.", false, false),
        (550, Some((7, 1)), "This message is not RFC 5322 compliant: duplicate headers.", false, false),
        (550, None, "Requested action not taken: mailbox unavailable", true, false),
        (550, None, "mailbox unavailable Failure sending mail. Try again later", true, true),
        (552, Some((2, 2)), "Mailbox full, try again later", true, false),
        (550, Some((7, 1)), "<a@far.example>: Recipient address rejected: User unknown", true, false),
        (554, Some((7, 1)), "<a@far.example>: Recipient address rejected: Invalid-Recipient.", true, false),
        (554, Some((7, 1)), "<a@far.example>: Recipient address rejected: Not in recipient list", true, false),
        (525, Some((7, 13)), "Disabled recipient address", true, false),
        (551, None, "not our user", true, false),
        (550, Some((1, 0)), "<erp@corp.example> sender rejected", true, true),
        (550, Some((1, 1)), "<erp@corp.example>: Sender address rejected: User unknown", true, true),
        (552, Some((2, 2)), "Quota exceeded", false, true),
        (550, Some((2, 1)), "Recipient limit reached", true, true),
        (550, Some((4, 6)), "Try tomorrow", true, true),
        (552, None, "Kontingent aufgebraucht", false, true),
        (554, Some((7, 1)), "Mailbox disabled", false, true),
        (550, Some((7, 1)), "User account is disabled", true, true),
        (550, None, "No such user", true, false),
        (550, None, "<user@corp.example> unknown", true, true),
        (550, None, "Kontingent aufgebraucht", true, true),
        (552, Some((3, 4)), "Too large", false, false),
        (552, Some((2, 2)), "Mailbox full", false, false),
        (550, Some((1, 1)), "User unknown", false, false),
        (552, None, "Too large", false, false),
        (554, Some((6, 0)), "Corrupt content", false, false),
    ] {
        let outcome = Outcome::Failed { reply: reply(code, enhanced, text), is_about_recipient };
        assert_eq!(may_be_block(&outcome), expected, "{code} {text}");
    }
}

#[test]
fn a_refusal_of_rcpt_may_name_another_cause() {
    use ReplySubject::{EhloName, Later, SenderAddress, SenderOrLimit, Unclear};
    for (enhanced, text, expected) in [
        (Some((5, 2)), "<n1>: Helo command rejected: need fully-qualified hostname", EhloName),
        (Some((5, 1)), "Send HELO first", Unclear),
        (Some((5, 2)), "<root@nas1>: Sender address rejected: need fully-qualified address", SenderAddress),
        (Some((1, 8)), "Domain not found", SenderAddress),
        (Some((7, 1)), "The sender may not write to this group", SenderOrLimit),
        (Some((2, 1)), "Recipient limit reached, try again later", SenderOrLimit),
        (None, "Try again later", Later),
        (Some((7, 1)), "<sender@far.example>: Relay access denied", Unclear),
    ] {
        let outcome = Outcome::Failed { reply: reply(550, enhanced, text), is_about_recipient: true };
        assert_eq!(reply_subject(&outcome), Some(expected), "{text}");
    }
}

#[test]
fn no_row_matches_every_reply_or_none() {
    for row in ROWS {
        assert!(!row.words.is_empty() || !row.enhanced.is_empty());
        for phrase in [row.words, row.also, row.unless].into_iter().flat_map(|words| words.split_terminator('|')) {
            assert!(
                phrase.len() > 2 && phrase == phrase.to_ascii_lowercase() && !phrase.contains(['@', '/']),
                "{phrase}"
            );
        }
    }
}
