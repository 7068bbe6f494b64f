//! Queue rules: temporary instructions of an administrator to hold, redirect, return or refuse certain messages, queued
//! and new ones.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use posthouse_smtp::mail::{AddressError, Domain, Mailbox, ReversePath};
use serde::{Deserialize, Serialize};

use super::SmartHost;
use crate::connector::RemoteIpRange;

/// A queue rule. If several match a message, the newest decides.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueRule {
    /// The revision that created it; assigned when it is applied.
    pub id: u64,
    pub action: QueueAction,
    /// The messages it applies to.
    pub filter: RuleFilter,
    /// Who made it.
    pub made_by: String,
    /// Why.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
    /// When, in unix milliseconds.
    pub made_at_ms: i64,
    /// When it expires, in unix milliseconds.
    pub expires_at_ms: i64,
}

/// What happens to a message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum QueueAction {
    /// It stays queued until the rule ends.
    Hold,
    /// It is sent to this next hop instead of that of its route.
    Redirect(SmartHost),
    /// It fails, and its sender gets a non-delivery report.
    Bounce,
    /// New messages are refused at `RCPT`. Queued ones are delivered normally.
    Reject,
}

/// Selects messages. All given fields must match; an empty filter matches every message.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RuleFilter {
    /// Recipients of this domain; other recipients of a message are not affected.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub domain: Option<Domain>,
    /// The sender, either as given by the device or after `rewrite_sender`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sender: Option<RuleSender>,
    /// Accepted by this receive connector.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub connector: Option<String>,
    /// From a device in this range.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client: Option<RemoteIpRange>,
    /// Submitted with this credential.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub credential: Option<String>,
}

/// A sender, or every sender of a domain (`@corp.example`).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum RuleSender {
    /// An address, or `<>`, the null reverse-path of reports.
    Path(ReversePath),
    /// All addresses of a domain.
    Domain(Domain),
}

/// The facts of a message that a rule checks.
#[derive(Clone, Copy, Debug)]
pub struct RuledMessage<'a> {
    /// The recipient's domain.
    pub domain: &'a Domain,
    /// The sender.
    pub sender: &'a ReversePath,
    /// The device's own sender, if the connector rewrote it.
    pub original_sender: Option<&'a ReversePath>,
    /// The receive connector that accepted it.
    pub connector: &'a str,
    /// The device.
    pub source: IpAddr,
    /// The credential.
    pub user: Option<&'a str>,
}

impl QueueRule {
    /// Whether the rule applies to this message. `Bounce` spares messages without a sender, because no report could be
    /// sent: these are mostly reports themselves, some caused by the same rule. A rule that names `<>` applies to them
    /// too.
    #[must_use]
    pub fn means(&self, message: &RuledMessage<'_>) -> bool {
        let named = || matches!(self.filter.sender, Some(RuleSender::Path(ReversePath::Null)));
        let spared = self.action == QueueAction::Bounce && message.sender.is_null() && !named();
        !spared && self.filter.means(message)
    }
}

impl RuleFilter {
    /// Whether it matches every message.
    #[must_use]
    pub fn is_everything(&self) -> bool {
        *self == Self::default()
    }

    /// Whether it matches this message.
    #[must_use]
    pub fn means(&self, message: &RuledMessage<'_>) -> bool {
        let Self { domain, sender, connector, client, credential } = self;
        let mut senders = std::iter::once(message.sender).chain(message.original_sender);
        domain.as_ref().is_none_or(|wanted| wanted == message.domain)
            && sender.as_ref().is_none_or(|wanted| senders.any(|sender| wanted.means(sender)))
            && connector.as_ref().is_none_or(|wanted| wanted.eq_ignore_ascii_case(message.connector))
            && client.is_none_or(|range| range.contains(message.source))
            && credential
                .as_ref()
                .is_none_or(|wanted| message.user.is_some_and(|user| user.eq_ignore_ascii_case(wanted)))
    }
}

impl RuleSender {
    fn means(&self, sender: &ReversePath) -> bool {
        match (self, sender) {
            (Self::Domain(domain), ReversePath::Mailbox(mailbox)) => mailbox.domain() == domain,
            // Case is ignored, as in `queue list --sender`.
            (Self::Path(ReversePath::Mailbox(wanted)), ReversePath::Mailbox(found)) => {
                wanted.domain() == found.domain() && wanted.local_part().eq_ignore_ascii_case(found.local_part())
            }
            (Self::Path(ReversePath::Null), ReversePath::Null) => true,
            _ => false,
        }
    }
}

impl fmt::Display for RuleSender {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Path(path) => path.fmt(f),
            Self::Domain(domain) => write!(f, "@{domain}"),
        }
    }
}

impl FromStr for RuleSender {
    type Err = AddressError;
    fn from_str(text: &str) -> Result<Self, AddressError> {
        match text.trim() {
            "<>" => Ok(Self::Path(ReversePath::Null)),
            text => match text.strip_prefix('@') {
                Some(domain) => Domain::parse_utf8(domain).map(Self::Domain),
                None => Mailbox::parse(text).map(|mailbox| Self::Path(ReversePath::Mailbox(mailbox))),
            },
        }
    }
}

impl TryFrom<String> for RuleSender {
    type Error = AddressError;
    fn try_from(text: String) -> Result<Self, AddressError> {
        text.parse()
    }
}

impl From<RuleSender> for String {
    fn from(sender: RuleSender) -> Self {
        sender.to_string()
    }
}

impl QueueAction {
    /// The word that people type.
    #[must_use]
    pub fn as_str(&self) -> &'static str {
        match self {
            Self::Hold => "hold",
            Self::Redirect(_) => "redirect",
            Self::Bounce => "bounce",
            Self::Reject => "reject",
        }
    }
}

/// `hold messages to partner.example from @corp.example`.
impl fmt::Display for QueueRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let RuleFilter { domain, sender, connector, client, credential } = &self.filter;
        f.write_str(self.action.as_str())?;
        f.write_str(if self.filter.is_everything() { " every message" } else { " messages" })?;
        domain.iter().try_for_each(|domain| write!(f, " to {domain}"))?;
        sender.iter().try_for_each(|sender| write!(f, " from {sender}"))?;
        connector.iter().try_for_each(|name| write!(f, " taken by {name}"))?;
        client.iter().try_for_each(|range| write!(f, " of {range}"))?;
        credential.iter().try_for_each(|user| write!(f, " with the credential {user}"))?;
        match &self.action {
            QueueAction::Redirect(host) => write!(f, ", on to {}", host.address()),
            QueueAction::Hold | QueueAction::Bounce | QueueAction::Reject => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn every_field_that_is_given_must_match() {
        let (domain, sender) = (Domain::parse("partner.example").unwrap(), "erp@corp.example".to_owned());
        let sender = ReversePath::try_from(sender).unwrap();
        let source = IpAddr::from([10, 1, 2, 3]);
        let original = ReversePath::try_from("root@printer17".to_owned()).unwrap();
        let message = RuledMessage {
            domain: &domain,
            sender: &sender,
            original_sender: Some(&original),
            connector: "erp",
            source,
            user: Some("erp"),
        };
        let report = RuledMessage { sender: &ReversePath::Null, original_sender: None, user: None, ..message };
        let filter = |json: &str| serde_json::from_str::<RuleFilter>(json).unwrap();
        for (json, means, means_report) in [
            ("{}", true, true),
            (r#"{"domain":"partner.example"}"#, true, true),
            (r#"{"domain":"sub.partner.example"}"#, false, false),
            (r#"{"sender":"ERP@corp.example"}"#, true, false),
            (r#"{"sender":"@corp.example"}"#, true, false),
            (r#"{"sender":"@partner.example"}"#, false, false),
            (r#"{"sender":"root@printer17"}"#, true, false),
            (r#"{"sender":"<>"}"#, false, true),
            (r#"{"connector":"ERP"}"#, true, true),
            (r#"{"client":"10.1.2.0/24"}"#, true, true),
            (r#"{"client":"10.1.3.0/24"}"#, false, false),
            (r#"{"credential":"Erp"}"#, true, false),
            (r#"{"credential":"erp","client":"10.9.9.9"}"#, false, false),
        ] {
            let filter = filter(json);
            assert_eq!((filter.means(&message), filter.means(&report)), (means, means_report), "{json}");
            assert_eq!(serde_json::from_str::<RuleFilter>(&serde_json::to_string(&filter).unwrap()).unwrap(), filter);
        }
        assert!(filter("{}").is_everything() && !filter(r#"{"connector":"a"}"#).is_everything());
    }

    #[test]
    fn bounce_spares_messages_without_sender() {
        let domain = Domain::parse("corp.example").unwrap();
        let report = RuledMessage {
            domain: &domain,
            sender: &ReversePath::Null,
            original_sender: None,
            connector: "dsn",
            source: IpAddr::from([127, 0, 0, 1]),
            user: None,
        };
        for (action, json, means) in [
            (QueueAction::Bounce, "{}", false),
            (QueueAction::Bounce, r#"{"domain":"corp.example"}"#, false),
            (QueueAction::Bounce, r#"{"sender":"<>"}"#, true),
            (QueueAction::Hold, "{}", true),
        ] {
            assert_eq!(rule(action, json).means(&report), means, "{json}");
        }
    }

    fn rule(action: QueueAction, json: &str) -> QueueRule {
        QueueRule {
            id: 7,
            action,
            filter: serde_json::from_str(json).unwrap(),
            made_by: String::new(),
            reason: String::new(),
            made_at_ms: 0,
            expires_at_ms: 0,
        }
    }

    #[test]
    fn a_rule_says_what_it_does() {
        let all =
            r#"{"domain":"a.example","sender":"@b.example","connector":"c","client":"10.0.0.1","credential":"u"}"#;
        assert_eq!(
            rule(QueueAction::Redirect("hub.example".parse().unwrap()), all).to_string(),
            "redirect messages to a.example from @b.example taken by c of 10.0.0.1 with the credential u, on to \
             hub.example:25"
        );
        assert_eq!(rule(QueueAction::Hold, "{}").to_string(), "hold every message");
    }
}
