//! What a report says about one recipient: the reply of a server or, if none replied, our own words; and what the
//! sender can do. Senders may be outside: our own words name no route, and no server or address of ours.

use std::borrow::Cow;
use std::net::IpAddr;

use super::dsn::{ReportKind, clean};
use super::{EnhancedCode, HopName, OriginalRecipient, Reply};

/// Most characters of a reply in a report. RFC 5322 §2.1.1 limits lines to 998.
pub(super) const REPLY_CHARS_MAX: usize = 500;

/// The status of one recipient.
#[derive(Clone, Debug)]
pub struct FailedRecipient {
    /// The address, without angle brackets.
    pub recipient: String,
    /// The next hop that was tried, as `host:port [address]`.
    pub next_hop: Option<String>,
    /// Whether the message came from a client that may relay, which may learn our internal addresses.
    pub is_from_inside: bool,
    /// Its reply, or our own if there was none.
    pub reply: Reply,
    /// Whether delivery failed because the message expired.
    pub expired: bool,
    /// `ORCPT=`: the recipient as the sender wrote it.
    pub orcpt: Option<OriginalRecipient>,
}

impl FailedRecipient {
    /// The name of the server that replied. To strangers, an address is named only if it is public.
    pub(super) fn server(&self) -> Option<String> {
        let hop = self.next_hop.as_deref().filter(|_| self.reply.is_received)?;
        let host = Some(HopName::parse(hop).host()).filter(|host| !host.is_empty())?;
        let is_internal = host.parse::<IpAddr>().is_ok_and(is_internal);
        (self.is_from_inside || !is_internal).then(|| clean(host))
    }

    /// Why the recipient does not have the message.
    pub(super) fn reason(&self) -> String {
        let text = if self.reply.is_received { self.reply.text().into() } else { own_words(&self.reply) };
        clean(&text).chars().take(REPLY_CHARS_MAX).collect()
    }

    /// The `Status` field. An expired message is 5.4.7 (RFC 3463 §3.5, delivery time expired), whatever the last reply
    /// was.
    pub(super) fn status(&self, kind: ReportKind) -> EnhancedCode {
        let (class, otherwise) = match kind {
            ReportKind::Failed if self.expired => return EnhancedCode::new(5, 4, 7),
            ReportKind::Failed => (5, EnhancedCode::new(5, 0, 0)),
            ReportKind::Delayed { .. } => (4, EnhancedCode::new(4, 4, 7)),
            ReportKind::Relayed => (2, EnhancedCode::new(2, 0, 0)),
        };
        self.reply.enhanced.filter(|code| code.class == class).unwrap_or(otherwise)
    }

    /// What the sender can do.
    pub(super) fn advice(&self, kind: ReportKind) -> &'static str {
        match kind {
            ReportKind::Failed => {}
            ReportKind::Delayed { .. } => return "nothing; if it is urgent, reach the recipient another way.",
            ReportKind::Relayed => return "nothing.",
        }
        let is_received = self.reply.is_received;
        if is_received && is_about_sender(&self.reply) {
            return "the server does not accept your sender address; ask your administrator which one you may use.";
        }
        if self.expired {
            return "it could not be delivered in time; send it again, or ask your administrator.";
        }
        match self.reply.enhanced.map(|code| (code.subject, code.detail)) {
            Some((1, _)) => "check the address for typing mistakes.",
            Some((2, 3) | (3, 4)) => "the message is too large; send it in smaller parts.",
            Some((2, 0..=2)) => "the mailbox cannot take it; reach the recipient another way.",
            Some((7, _)) if is_received => "the server refuses it by policy; ask your administrator.",
            _ => "show this report to your administrator.",
        }
    }
}

/// Whether a server refuses the sender's address, not the recipient's.
fn is_about_sender(reply: &Reply) -> bool {
    // RFC 3463 §3.2: X.1.7 and X.1.8. RFC 7505 §4.2: X.7.27. Exchange: X.2.252 and X.7.60.
    let code = reply.enhanced.map(|code| (code.subject, code.detail));
    if matches!(code, Some((1, 7 | 8) | (2, 252) | (7, 27 | 60))) {
        return true;
    }
    // Exchange and Postfix also use codes that say less.
    let text = reply.text().to_ascii_lowercase();
    ["sendasdenied", "send as", "sender address rejected"].iter().any(|words| text.contains(words))
}

/// Our own reply in words for the sender. Permanent ones are written for senders. Temporary ones are written for
/// administrators and may name routes, servers and files, so their code decides, except for connections.
fn own_words(reply: &Reply) -> Cow<'_, str> {
    if !reply.code.is_transient() {
        return reply.lines.join(" ").into();
    }
    match reply.enhanced.map(|code| (code.subject, code.detail)) {
        Some((4, 1 | 2)) => reply.lines.join(" ").into(),
        Some((4, 3 | 4)) => "the mail server for this address was not found".into(),
        Some((4, 6)) => "the message would come back to this relay: a mail loop".into(),
        Some((4, 7)) => "the message waited too long in the queue".into(),
        Some((7, _)) => "no encrypted connection to the next server, or no login there, was possible".into(),
        _ => "this relay could not send the message".into(),
    }
}

/// Whether `ip` belongs to a private network or to the machine itself.
#[must_use]
pub fn is_internal(ip: IpAddr) -> bool {
    match ip.to_canonical() {
        // RFC 6598: 100.64.0.0/10.
        IpAddr::V4(v4) => {
            let is_shared = v4.octets()[0] == 100 && v4.octets()[1] & 0xC0 == 64;
            v4.is_private() || v4.is_loopback() || v4.is_link_local() || is_shared
        }
        IpAddr::V6(v6) => v6.is_loopback() || v6.is_unique_local() || v6.is_unicast_link_local(),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn failed(hop: &str, reply: Reply) -> FailedRecipient {
        let recipient = "a@x.example".to_owned();
        FailedRecipient {
            recipient,
            next_hop: Some(hop.to_owned()),
            is_from_inside: false,
            reply,
            expired: false,
            orcpt: None,
        }
    }

    fn reply(code: u16, (class, subject, detail): (u8, u16, u16), text: &'static str) -> Reply {
        Reply::new(code, Some(EnhancedCode::new(class, subject, detail)), text)
    }

    fn received(code: u16, enhanced: (u8, u16, u16), text: &'static str) -> Reply {
        Reply { is_received: true, ..reply(code, enhanced, text) }
    }

    #[test]
    fn only_public_servers_that_replied_are_named() {
        let refused = received(550, (5, 1, 1), "no");
        for (hop, name) in [
            ("mx.example:25 [2001:db8::1]", Some("mx.example")),
            ("192.0.2.1:25", Some("192.0.2.1")),
            ("[2001:db8::1]:25", Some("2001:db8::1")),
            ("10.20.0.9:25", None),
            ("127.0.65.9:2599", None),
            ("100.65.0.1:25", None),
            ("[fd00::1]:25", None),
            ("[::1]:25", None),
            ("", None),
        ] {
            assert_eq!(failed(hop, refused.clone()).server().as_deref(), name, "{hop}");
            let inside = FailedRecipient { is_from_inside: true, ..failed(hop, refused.clone()) };
            assert_eq!(inside.server().is_some_and(|name| hop.contains(&name)), !hop.is_empty(), "{hop}");
            assert_eq!(failed(hop, reply(451, (4, 4, 1), "connection refused")).server(), None, "{hop}");
        }
    }

    #[test]
    fn own_words_name_nothing_internal() {
        for (reply, words) in [
            (reply(451, (4, 4, 1), "connection refused"), "connection refused"),
            (reply(451, (4, 4, 3), "no address for smarthost.corp.example: no such name"), "was not found"),
            (reply(451, (4, 7, 5), "tls_ca of route r holds no certificate"), "no encrypted connection"),
            (reply(451, (4, 3, 5), "no postmaster address is set: posthousectl settings set"), "this relay could not"),
            (reply(550, (5, 1, 2), "the domain x.example does not exist"), "the domain x.example does not exist"),
            (received(451, (4, 7, 1), "greylisted"), "451 4.7.1 greylisted"),
        ] {
            let reason = failed("10.0.0.1:25", reply).reason();
            assert!(reason.contains(words), "{reason}");
            assert!(["smarthost", "route r", "posthousectl"].iter().all(|name| !reason.contains(name)), "{reason}");
        }
    }

    #[test]
    fn advice_fits_the_cause() {
        use ReportKind::{Delayed, Failed, Relayed};
        let delayed = Delayed { until_ms: 1_795_432_000_000 };
        let sender = "the server does not accept your sender address";
        for (kind, reply, words) in [
            (Failed, received(550, (5, 1, 1), "x"), "check the address"),
            (Failed, received(552, (5, 2, 2), "x"), "the mailbox cannot take it"),
            (Failed, received(552, (5, 2, 3), "x"), "the message is too large"),
            (Failed, received(552, (5, 3, 4), "x"), "the message is too large"),
            (Failed, received(550, (5, 7, 1), "x"), "the server refuses it by policy"),
            (Failed, received(550, (5, 3, 0), "x"), "show this report to your administrator"),
            (Failed, Reply::new(550, None, "x"), "show this report to your administrator"),
            (Failed, reply(550, (5, 7, 1), "returned by an administrator"), "show this report to your administrator"),
            (Failed, received(554, (5, 2, 252), "SendAsDenied"), sender),
            (
                Failed,
                received(550, (5, 7, 60), "SMTP; Client does not have permissions to send as this sender"),
                sender,
            ),
            (Failed, received(553, (5, 7, 1), "<a@b>: Sender address rejected: not owned by user c"), sender),
            (Failed, received(553, (5, 1, 8), "Domain of sender address does not exist"), sender),
            (delayed, received(452, (4, 2, 2), "x"), "nothing; if it is urgent"),
            (Relayed, received(250, (2, 1, 5), "x"), "nothing."),
        ] {
            let advice = failed("mx.example:25", reply.clone()).advice(kind);
            assert!(advice.starts_with(words), "{kind:?} {reply}: {advice}");
        }
        let expired = FailedRecipient { expired: true, ..failed("", reply(451, (4, 4, 1), "connection refused")) };
        assert!(expired.advice(Failed).starts_with("it could not be delivered in time"));
    }
}
