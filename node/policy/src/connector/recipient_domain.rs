//! The allowed and denied recipient domains of a receive connector, which apply to every client.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use posthouse_smtp::mail::Domain;
use serde::{Deserialize, Serialize};

use super::parameters::ReceiveConnector;

/// A recipient domain of an allow or deny list.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum RecipientDomainPattern {
    /// `*`: every domain, address literals included.
    All,
    /// `*.corp.example`: `corp.example` with every subdomain, as for accepted domains and routes.
    Subdomains(Domain),
    /// `corp.example`: exactly this domain.
    Exact(Domain),
}

/// A text that is not a recipient domain pattern.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a recipient domain such as corp.example, *.corp.example (with every subdomain) or *")]
pub struct RecipientDomainError(String);

impl RecipientDomainPattern {
    /// Whether the pattern matches `domain`. Only `*` matches address literals.
    #[must_use]
    pub fn matches(&self, domain: &Domain) -> bool {
        match self {
            Self::All => true,
            Self::Exact(name) => name == domain,
            Self::Subdomains(parent) => {
                parent == domain
                    || domain.as_str().strip_suffix(parent.as_str()).is_some_and(|rest| rest.ends_with('.'))
            }
        }
    }

    /// Whether it matches every domain that `other` matches.
    fn covers(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::All, _) => true,
            (_, Self::All) => false,
            (_, Self::Exact(domain)) | (Self::Subdomains(_), Self::Subdomains(domain)) => self.matches(domain),
            (Self::Exact(_), Self::Subdomains(_)) => false,
        }
    }
}

/// Whether the lists of `connector` allow a domain that those of `other` do not.
#[must_use]
pub fn reaches_beyond(connector: &ReceiveConnector, other: &ReceiveConnector) -> bool {
    let lists = |of: &ReceiveConnector| [of.allowed_recipient_domains.clone(), of.denied_recipient_domains.clone()];
    let (ours, theirs) = (lists(connector), lists(other));
    if ours == theirs || theirs.iter().all(BTreeSet::is_empty) {
        return false;
    }
    // It is enough to compare the domains named in the lists, the other subdomains of each, and all remaining domains.
    let named = ours.iter().chain(&theirs).flatten().filter_map(|pattern| match pattern {
        RecipientDomainPattern::All => None,
        RecipientDomainPattern::Subdomains(domain) | RecipientDomainPattern::Exact(domain) => Some(domain),
    });
    let kinds = named.flat_map(|domain| {
        [RecipientDomainPattern::Exact(domain.clone()), RecipientDomainPattern::Subdomains(domain.clone())]
    });
    let passes = |[allowed, denied]: &[BTreeSet<RecipientDomainPattern>; 2], kind: &RecipientDomainPattern| {
        let is_in = |list: &BTreeSet<RecipientDomainPattern>| list.iter().any(|pattern| pattern.covers(kind));
        !is_in(denied) && (allowed.is_empty() || is_in(allowed))
    };
    kinds.chain([RecipientDomainPattern::All]).any(|kind| passes(&ours, &kind) && !passes(&theirs, &kind))
}

impl fmt::Display for RecipientDomainPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::All => f.write_str("*"),
            Self::Subdomains(parent) => write!(f, "*.{parent}"),
            Self::Exact(domain) => domain.fmt(f),
        }
    }
}

impl FromStr for RecipientDomainPattern {
    type Err = RecipientDomainError;
    fn from_str(text: &str) -> Result<Self, RecipientDomainError> {
        let error = || RecipientDomainError(text.chars().take(300).collect());
        let name = text.trim();
        if name == "*" {
            return Ok(Self::All);
        }
        let domain = |name: &str| match Domain::parse_utf8(name) {
            Ok(domain) if !domain.is_literal() => Ok(domain),
            _ => Err(error()),
        };
        match name.strip_prefix("*.") {
            Some(parent) => domain(parent).map(Self::Subdomains),
            None => domain(name).map(Self::Exact),
        }
    }
}

impl TryFrom<String> for RecipientDomainPattern {
    type Error = RecipientDomainError;
    fn try_from(text: String) -> Result<Self, RecipientDomainError> {
        text.parse()
    }
}

impl From<RecipientDomainPattern> for String {
    fn from(pattern: RecipientDomainPattern) -> Self {
        pattern.to_string()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn lists_are_compared_domain_by_domain(
            lists in prop::array::uniform4(prop::collection::vec("\\*|(\\*\\.)?([ab]\\.){0,2}[xy]", 0..3)),
        ) {
            let [allowed, denied, other_allowed, other_denied] =
                lists.map(|list| list.iter().map(|text| text.parse().unwrap()).collect::<BTreeSet<_>>());
            let connector = |allowed, denied| {
                let mut connector = ReceiveConnector::new("c");
                (connector.allowed_recipient_domains, connector.denied_recipient_domains) = (allowed, denied);
                connector
            };
            let (one, other) = (connector(allowed, denied), connector(other_allowed, other_denied));
            let passes = |connector: &ReceiveConnector, domain: &Domain| {
                let ReceiveConnector { allowed_recipient_domains: allowed, denied_recipient_domains: denied, .. } = connector;
                let is_in = |list: &BTreeSet<RecipientDomainPattern>| list.iter().any(|pattern| pattern.matches(domain));
                !is_in(denied) && (allowed.is_empty() || is_in(allowed))
            };
            let labels = ["", "a.", "b.", "c."];
            let below = labels.iter().flat_map(|one| labels.iter().map(move |two| format!("{one}{two}")));
            let below: Vec<String> = below.flat_map(|names| labels.map(|label| format!("{label}{names}"))).collect();
            let mut domains = below.iter().flat_map(|names| ["x", "y", "z"].map(|top| format!("{names}{top}")));
            let found = domains.any(|name| {
                let domain = Domain::parse(&name).unwrap();
                passes(&one, &domain) && !passes(&other, &domain)
            });
            prop_assert_eq!(reaches_beyond(&one, &other), found);
        }
    }

    #[test]
    fn a_pattern_means_its_domain_and_no_neighbour() {
        let matches = |pattern: &str, domain: &str| {
            pattern.parse::<RecipientDomainPattern>().unwrap().matches(&Domain::parse(domain).unwrap())
        };
        for (pattern, domain, expected) in [
            ("corp.example", "corp.example", true),
            ("Corp.Example", "CORP.EXAMPLE", true),
            ("corp.example", "sub.corp.example", false),
            ("*.corp.example", "corp.example", true),
            ("*.corp.example", "a.b.corp.example", true),
            ("*.corp.example", "xcorp.example", false),
            ("*.corp.example", "corp.example.other.example", false),
            ("*", "anything.example", true),
            ("*", "[192.0.2.1]", true),
            ("*.example", "[192.0.2.1]", false),
        ] {
            assert_eq!(matches(pattern, domain), expected, "{pattern} {domain}");
        }
    }

    #[test]
    fn patterns_round_trip() {
        for text in ["*", "corp.example", "*.corp.example"] {
            assert_eq!(text.parse::<RecipientDomainPattern>().unwrap().to_string(), text);
        }
        for text in ["", "*.", "**", "a@b.example", "[192.0.2.1]", "corp example", "*corp.example"] {
            assert!(text.parse::<RecipientDomainPattern>().is_err(), "{text}");
        }
    }
}
