//! One alias or rewrite: the addresses that it matches, and what replaces them.

use std::fmt;
use std::str::FromStr;

use posthouse_smtp::mail::{Domain, Mailbox};
use serde::{Deserialize, Serialize};

use super::ALIAS_RESULTS_MAX;

/// What stands between the pattern of a key and its connector.
const ON: &str = " on ";
/// Characters of a wrong text that an error repeats.
const SHOWN_CHARS_MAX: usize = 100;

/// Which addresses of a message a rule replaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MapKind {
    /// Recipients.
    Alias,
    /// The sender.
    Rewrite,
}

impl MapKind {
    /// Its command, and its table in configuration files.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Alias => "alias",
            Self::Rewrite => "rewrite",
        }
    }
}

/// What replaces the addresses of a pattern.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddressRule {
    pub to: Vec<Target>,
    /// A rewrite also changes the author in `From`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub from_line: bool,
    /// An alias forwards every name of a domain also for clients that could not send to the result themselves.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub open_relay: bool,
}

/// The name of a rule: `root@*`, or `* on staging` for the clients of one connector.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RuleKey {
    pub pattern: AddressPattern,
    /// Empty: all connectors.
    pub connector: String,
}

/// The addresses that a rule matches, the widest first. Names are in lower case.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AddressPattern {
    /// `*`
    All,
    /// `@*.corp.example`: the domain and its subdomains.
    Below(Domain),
    /// `@corp.example`
    Domain(Domain),
    /// `root`: without a domain, at `localhost`, or at a name of the cluster.
    Name(String),
    /// `root@*`
    NameAnywhere(String),
    /// `root@*.corp.example`
    NameBelow(String, Domain),
    /// `root@web17.corp.example`
    Address(String, Domain),
}

/// An address, `@DOMAIN` to keep the local part, or the word `discard` or `reject`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Target {
    Mailbox(Mailbox),
    Domain(Domain),
    /// The recipient is accepted, and gets nothing. Feature level 4.
    Discard,
    /// The recipient is refused. Feature level 4.
    Reject,
}

/// Why a rule is not valid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RuleError {
    #[error(
        "{0:?} is no pattern: write an address, NAME, NAME@*, NAME@*.DOMAIN, @DOMAIN, @*.DOMAIN or *; there are no regular expressions"
    )]
    Pattern(String),
    #[error("{0:?} is neither an address nor @DOMAIN")]
    Target(String),
    #[error("the pattern * needs a connector, because it would match all mail of the cluster")]
    AllWithoutConnector,
    #[error("an alias has 1 to {ALIAS_RESULTS_MAX} addresses")]
    AliasTargets,
    #[error("discard and reject stand alone, in place of the addresses of an alias")]
    DropsAndDelivers,
    #[error("a rewrite has exactly one address")]
    RewriteTargets,
    #[error("{0} does not apply to this rule")]
    Option(&'static str),
}

impl AddressRule {
    /// Checks the rule by itself.
    ///
    /// # Errors
    /// The first thing that is wrong.
    pub fn check(&self, kind: MapKind, key: &RuleKey) -> Result<(), RuleError> {
        match kind {
            _ if key.pattern == AddressPattern::All && key.connector.is_empty() => Err(RuleError::AllWithoutConnector),
            MapKind::Alias if !(1..=ALIAS_RESULTS_MAX).contains(&self.to.len()) => Err(RuleError::AliasTargets),
            MapKind::Rewrite if self.to.len() != 1 => Err(RuleError::RewriteTargets),
            _ if self.drops() && (kind == MapKind::Rewrite || self.to.len() > 1) => Err(RuleError::DropsAndDelivers),
            MapKind::Alias if self.from_line => Err(RuleError::Option("from_line")),
            _ if self.open_relay && (kind == MapKind::Rewrite || self.open_domains(key).next().is_none()) => {
                Err(RuleError::Option("open_relay"))
            }
            _ => Ok(()),
        }
    }

    /// The domains in which a client reaches any mailbox of its choice through this rule.
    pub fn open_domains(&self, key: &RuleKey) -> impl Iterator<Item = &Domain> {
        let is_wide = key.pattern.name().is_none();
        self.to.iter().filter_map(move |target| match target {
            Target::Domain(domain) if is_wide => Some(domain),
            _ => None,
        })
    }

    /// Whether it discards or rejects.
    #[must_use]
    pub fn drops(&self) -> bool {
        self.to.iter().any(|target| matches!(target, Target::Discard | Target::Reject))
    }

    /// The targets, separated by commas.
    #[must_use]
    pub fn targets(&self) -> String {
        self.to.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
    }
}

impl AddressPattern {
    /// The local part, unless the pattern matches all.
    #[must_use]
    pub fn name(&self) -> Option<&str> {
        match self {
            Self::All | Self::Below(_) | Self::Domain(_) => None,
            Self::Name(name) | Self::NameAnywhere(name) | Self::NameBelow(name, _) | Self::Address(name, _) => {
                Some(name)
            }
        }
    }

    /// An address that this pattern matches, and no narrower one.
    #[must_use]
    pub fn sample(&self) -> Option<Mailbox> {
        const ANY: &str = "any-name-at-all";
        let domain = match self {
            Self::All | Self::NameAnywhere(_) => format!("{ANY}.invalid"),
            Self::Below(domain) | Self::NameBelow(_, domain) => format!("{ANY}.{domain}"),
            Self::Domain(domain) | Self::Address(_, domain) => domain.to_string(),
            Self::Name(_) => super::LOCALHOST.to_owned(),
        };
        Mailbox::parse_utf8(&format!("{}@{domain}", self.name().unwrap_or(ANY))).ok()
    }
}

impl Target {
    /// What becomes of `address`.
    #[must_use]
    pub fn apply(&self, address: &Mailbox) -> Option<Mailbox> {
        match self {
            Self::Mailbox(mailbox) => Some(mailbox.clone()),
            Self::Domain(domain) => Some(address.at(domain.clone())),
            Self::Discard | Self::Reject => None,
        }
    }
}

impl RuleKey {
    /// The connector in the text of a key.
    #[must_use]
    pub fn connector_of(key: &str) -> Option<&str> {
        key.split_once(ON).map(|(_, connector)| connector)
    }
}

/// Whether a pattern can have this local part.
pub(super) fn is_name(name: &str) -> bool {
    !name.contains(['*', '"', '@', ' '])
}

pub(super) fn key_text(pattern: &str, connector: &str) -> String {
    if connector.is_empty() { pattern.to_owned() } else { [pattern, ON, connector].concat() }
}

fn shown(text: &str) -> String {
    text.chars().take(SHOWN_CHARS_MAX).collect()
}

impl FromStr for AddressPattern {
    type Err = RuleError;

    fn from_str(text: &str) -> Result<Self, RuleError> {
        let (text, wrong) = (text.trim(), || RuleError::Pattern(shown(text)));
        let domain = |domain: &str| Domain::parse_utf8(domain).map_err(|_| wrong());
        let name = |name: &str| {
            // A slash begins the regular expressions of Postfix.
            let is_valid = is_name(name) && !name.starts_with('/') && Mailbox::parse_utf8(&format!("{name}@a")).is_ok();
            if is_valid { Ok(name.to_lowercase()) } else { Err(wrong()) }
        };
        Ok(match text.split_once('@') {
            None if text == "*" => Self::All,
            None => Self::Name(name(text)?),
            Some(("" | "*", rest)) => match rest.strip_prefix("*.") {
                Some(parent) => Self::Below(domain(parent)?),
                None => Self::Domain(domain(rest)?),
            },
            Some((local, "*")) => Self::NameAnywhere(name(local)?),
            Some((local, rest)) => match rest.strip_prefix("*.") {
                Some(parent) => Self::NameBelow(name(local)?, domain(parent)?),
                None => Self::Address(name(local)?, domain(rest)?),
            },
        })
    }
}

impl fmt::Display for AddressPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::All => f.write_str("*"),
            Self::Below(domain) => write!(f, "@*.{domain}"),
            Self::Domain(domain) => write!(f, "@{domain}"),
            Self::Name(name) => f.write_str(name),
            Self::NameAnywhere(name) => write!(f, "{name}@*"),
            Self::NameBelow(name, domain) => write!(f, "{name}@*.{domain}"),
            Self::Address(name, domain) => write!(f, "{name}@{domain}"),
        }
    }
}

impl FromStr for RuleKey {
    type Err = RuleError;

    fn from_str(text: &str) -> Result<Self, RuleError> {
        let (pattern, connector) = text.split_once(ON).unwrap_or((text, ""));
        Ok(Self { pattern: pattern.parse()?, connector: connector.trim().to_owned() })
    }
}

impl fmt::Display for RuleKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&key_text(&self.pattern.to_string(), &self.connector))
    }
}

impl FromStr for Target {
    type Err = RuleError;

    fn from_str(text: &str) -> Result<Self, RuleError> {
        let target = match text.trim().strip_prefix('@') {
            Some(domain) => Domain::parse_utf8(domain).map(Self::Domain),
            None if matches!(text.trim(), "discard" | "/dev/null") => Ok(Self::Discard),
            None if text.trim() == "reject" => Ok(Self::Reject),
            None => Mailbox::parse(text.trim()).map(Self::Mailbox),
        };
        // `*@corp.example` is a valid address, but is never meant as one.
        target.ok().filter(|_| !text.contains('*')).ok_or_else(|| RuleError::Target(shown(text)))
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Mailbox(mailbox) => mailbox.fmt(f),
            Self::Discard => f.write_str("discard"),
            Self::Reject => f.write_str("reject"),
            Self::Domain(domain) => write!(f, "@{domain}"),
        }
    }
}

impl TryFrom<String> for Target {
    type Error = RuleError;

    fn try_from(text: String) -> Result<Self, RuleError> {
        text.parse()
    }
}

impl From<Target> for String {
    fn from(target: Target) -> Self {
        target.to_string()
    }
}
