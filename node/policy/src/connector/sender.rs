//! The senders that a credential, or the clients of a connector, may use.

use std::fmt;
use std::str::FromStr;

use posthouse_smtp::mail::{AddressError, Domain, Mailbox, ReversePath};
use serde::{Deserialize, Serialize};

use super::parameters::ReceiveConnector;

/// One allowed sender: an address, every address of a domain (`@corp.example`), or any (`*`).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum SenderPattern {
    /// Any reverse-path, the null one included.
    Any,
    /// Every address of exactly this domain.
    Domain(Domain),
    /// `@*.corp.example`: every address of this domain and below it. Feature level 4.
    Subdomains(Domain),
    /// This address; case is ignored.
    Address(Mailbox),
}

/// The allowed senders of a credential; an empty list allows none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SenderRule(pub Vec<SenderPattern>);

impl SenderPattern {
    /// Whether `sender`, which a device or a log has given, allows only itself as an entry of a list of senders.
    /// `*@corp.example` is a valid address, too, and lists are split at commas.
    #[must_use]
    pub fn is_one_address(sender: &str) -> bool {
        !sender.contains([',', '"']) && matches!(sender.parse(), Ok(Self::Address(_)))
    }

    /// Whether it matches every sender that `other` matches.
    fn covers(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Any, _) => true,
            (Self::Subdomains(parent), Self::Domain(domain) | Self::Subdomains(domain)) => is_within(domain, parent),
            (_, Self::Address(address)) => {
                SenderRule::matches(std::slice::from_ref(self), &ReversePath::Mailbox(address.clone()))
            }
            _ => self == other,
        }
    }
}

fn is_within(domain: &Domain, parent: &Domain) -> bool {
    domain.as_str().strip_suffix(parent.as_str()).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
}

/// Whether the list of `connector` allows a sender that the list of `other` does not. An empty list is no limit.
#[must_use]
pub fn has_more_senders(connector: &ReceiveConnector, other: &ReceiveConnector) -> bool {
    let is_allowed = |pattern: &SenderPattern| other.senders.0.iter().any(|known| known.covers(pattern));
    match (&connector.senders.0[..], other.senders.0.is_empty()) {
        (_, true) => false,
        ([], false) => !is_allowed(&SenderPattern::Any),
        (patterns, false) => !patterns.iter().all(is_allowed),
    }
}

impl SenderRule {
    /// The rule that allows nothing.
    pub const NONE: &'static Self = &Self(Vec::new());

    /// Whether `path` is allowed. Only `*` allows the null reverse-path (`<>`): a credential limited to certain
    /// addresses must not send messages for which no report can be returned.
    #[must_use]
    pub fn allows(&self, path: &ReversePath) -> bool {
        Self::matches(&self.0, path)
    }

    /// Whether one of `patterns` matches `path`. Only `*` matches the null reverse-path.
    #[must_use]
    pub fn matches(patterns: &[SenderPattern], path: &ReversePath) -> bool {
        patterns.iter().any(|pattern| match (pattern, path.mailbox()) {
            (SenderPattern::Any, _) => true,
            (_, None) => false,
            (SenderPattern::Domain(domain), Some(sender)) => sender.domain() == domain,
            (SenderPattern::Subdomains(domain), Some(sender)) => is_within(sender.domain(), domain),
            // RFC 5321 §2.4 allows case-sensitive local parts; Exchange ignores case.
            (SenderPattern::Address(address), Some(sender)) => {
                sender.domain() == address.domain() && sender.local_part().eq_ignore_ascii_case(address.local_part())
            }
        })
    }
}

impl fmt::Display for SenderPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Any => f.write_str("*"),
            Self::Domain(domain) => write!(f, "@{domain}"),
            Self::Subdomains(domain) => write!(f, "@*.{domain}"),
            Self::Address(address) => address.fmt(f),
        }
    }
}

impl FromStr for SenderPattern {
    type Err = AddressError;
    fn from_str(text: &str) -> Result<Self, AddressError> {
        let text = text.trim();
        if text == "*" {
            return Ok(Self::Any);
        }
        match text.strip_prefix('@').or_else(|| text.strip_prefix("*@")) {
            Some(domain) if let Some(parent) = domain.strip_prefix("*.") => {
                Domain::parse_utf8(parent).map(Self::Subdomains)
            }
            Some(domain) => Domain::parse_utf8(domain).map(Self::Domain),
            None => Mailbox::parse(text).map(Self::Address),
        }
    }
}

impl TryFrom<String> for SenderPattern {
    type Error = AddressError;
    fn try_from(text: String) -> Result<Self, AddressError> {
        text.parse()
    }
}

impl From<SenderPattern> for String {
    fn from(pattern: SenderPattern) -> Self {
        pattern.to_string()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn rule(patterns: &[&str]) -> SenderRule {
        SenderRule(patterns.iter().map(|text| text.parse().unwrap()).collect())
    }

    fn path(text: &str) -> ReversePath {
        ReversePath::parse_path(text).unwrap()
    }

    #[test]
    fn only_listed_senders_are_allowed() {
        let own = rule(&["scan@corp.example", "@lab.example"]);
        for sender in ["<scan@corp.example>", "<SCAN@CORP.EXAMPLE>", "<anyone@lab.example>"] {
            assert!(own.allows(&path(sender)), "{sender}");
        }
        for sender in ["<boss@corp.example>", "<a@sub.lab.example>", "<a@xlab.example>", "<>"] {
            assert!(!own.allows(&path(sender)), "{sender}");
        }
        assert!(!rule(&[]).allows(&path("<scan@corp.example>")));
    }

    #[test]
    fn only_the_star_allows_the_null_reverse_path() {
        assert!(rule(&["*"]).allows(&path("<>")));
        assert!(rule(&["*"]).allows(&path("<a@b.example>")));
        assert!(!rule(&["@corp.example"]).allows(&path("<>")));
    }

    #[test]
    fn patterns_round_trip() {
        for text in ["*", "@corp.example", "scan@corp.example"] {
            assert_eq!(text.parse::<SenderPattern>().unwrap().to_string(), text);
        }
        assert_eq!("*@corp.example".parse::<SenderPattern>().unwrap().to_string(), "@corp.example");
        for text in ["", "@", "corp.example", "**", "a b@c.example"] {
            assert!(text.parse::<SenderPattern>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_pattern_can_include_subdomains() {
        let rule = SenderRule(vec!["@*.Corp.example".parse().unwrap()]);
        let allows = |sender| rule.allows(&ReversePath::Mailbox(Mailbox::parse(sender).unwrap()));
        assert_eq!(["a@corp.example", "a@web.CORP.example", "a@othercorp.example"].map(allows), [true, true, false]);
    }
}
