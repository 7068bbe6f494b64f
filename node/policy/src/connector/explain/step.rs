//! The steps of an explained session.

use std::fmt;

/// One step of a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// What is decided.
    pub kind: StepKind,
    /// Whether it is accepted.
    pub accepted: bool,
    /// The reason, or the reply if it is refused.
    pub detail: String,
}

/// What a step decides. The API carries it as the name that [`fmt::Display`] writes and [`StepKind::parse`] reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StepKind {
    /// Which connector takes the connection.
    Connect,
    /// The client's name.
    Ehlo,
    /// Encryption.
    StartTls,
    /// The login.
    Auth,
    /// The sender.
    MailFrom,
    /// The alias with this key replaces a recipient.
    Alias(String),
    /// This recipient.
    Rcpt(String),
    /// The size of the message.
    Size,
    /// The queue rule with this id.
    QueueRule(String),
    /// The client's quota.
    Quota,
    /// What the next hops have refused before.
    NextHop,
}

impl StepKind {
    /// The step with this name; `None` for one of a later version.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        let plain = [
            Self::Connect,
            Self::Ehlo,
            Self::StartTls,
            Self::Auth,
            Self::MailFrom,
            Self::Size,
            Self::Quota,
            Self::NextHop,
        ];
        let named: [fn(String) -> Self; 3] = [Self::Alias, Self::Rcpt, Self::QueueRule];
        let with_value =
            |kind: fn(String) -> Self| Some(kind(name.strip_prefix(&kind(String::new()).to_string())?.to_owned()));
        plain.into_iter().find(|kind| kind.to_string() == name).or_else(|| named.into_iter().find_map(with_value))
    }
}

impl fmt::Display for StepKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Connect => f.write_str("connect"),
            Self::Ehlo => f.write_str("EHLO"),
            Self::StartTls => f.write_str("STARTTLS"),
            Self::Auth => f.write_str("AUTH"),
            Self::MailFrom => f.write_str("MAIL FROM"),
            Self::Alias(key) => write!(f, "alias {key}"),
            Self::Rcpt(recipient) => write!(f, "RCPT {recipient}"),
            Self::Size => f.write_str("size"),
            Self::QueueRule(id) => write!(f, "queue rule {id}"),
            Self::Quota => f.write_str("quota"),
            Self::NextHop => f.write_str("next hop"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::StepKind::{self, *};

    #[test]
    fn released_names_are_read_back() {
        for (kind, name) in [
            (Connect, "connect"),
            (Ehlo, "EHLO"),
            (StartTls, "STARTTLS"),
            (Auth, "AUTH"),
            (MailFrom, "MAIL FROM"),
            (Alias("RCPT a".to_owned()), "alias RCPT a"),
            (Rcpt("queue rule 1".to_owned()), "RCPT queue rule 1"),
            (Size, "size"),
            (QueueRule("7".to_owned()), "queue rule 7"),
            (Quota, "quota"),
            (NextHop, "next hop"),
        ] {
            assert_eq!((kind.to_string().as_str(), StepKind::parse(name)), (name, Some(kind)));
        }
        assert_eq!(StepKind::parse("a later step"), None);
    }
}
