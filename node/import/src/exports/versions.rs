//! A connector as each server has it, the connector that results, and arithmetic on their ranges and ports.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use posthouse_policy::connector::RemoteIpRange;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::configuration::imported::Keys;

/// A receive connector as one server has it, in the words of our files.
#[derive(Clone, Debug)]
pub(super) struct Version {
    pub(super) server: String,
    /// Its name there.
    pub(super) original: String,
    /// Its name here, the same for all servers.
    pub(super) name: String,
    pub(super) keys: Keys,
    pub(super) ranges: BTreeSet<RemoteIpRange>,
    /// Why it may have a right to relay that was not found.
    pub(super) doubt: Option<&'static str>,
}

/// A connector for the cluster.
#[derive(Clone, Debug)]
pub(super) struct Connector {
    pub(super) name: String,
    pub(super) originals: BTreeSet<String>,
    pub(super) servers: BTreeSet<String>,
    pub(super) keys: Keys,
    /// Its ranges, each with the servers that have it.
    pub(super) ranges: BTreeMap<RemoteIpRange, BTreeSet<String>>,
    pub(super) doubt: Option<&'static str>,
}

/// Where anonymous clients of a connector may send.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Relay {
    External,
    Internal,
    None,
}

impl Relay {
    pub(super) fn of(keys: &Keys) -> Self {
        let has = |key: &str, word: &str| {
            let list = keys.iter().find(|(name, _)| name == key).and_then(|(_, value)| value.as_array());
            list.is_some_and(|words| words.iter().any(|found| found == word))
        };
        let may_submit = has("permission_groups", "anonymous_users") || has("rights", "anonymous:submit");
        match (may_submit, has("rights", ANONYMOUS_RELAY)) {
            (true, true) => Self::External,
            (true, false) => Self::Internal,
            (false, _) => Self::None,
        }
    }

    pub(super) fn word(self) -> &'static str {
        match self {
            Self::External => "external",
            Self::Internal => "internal",
            Self::None => "none",
        }
    }
}

/// The service ports of a connector.
pub(super) fn ports(keys: &Keys) -> BTreeSet<String> {
    let bindings = keys.iter().find(|(key, _)| key == "bindings").and_then(|(_, value)| value.as_array());
    let port = |binding: &Value| Some(binding.as_str()?.rsplit_once(':')?.1.to_owned());
    bindings.map_or_else(|| ["25".to_owned()].into(), |bindings| bindings.iter().filter_map(port).collect())
}

/// The address after this one, or before it.
pub(super) fn neighbour(ip: IpAddr, up: bool) -> Option<IpAddr> {
    match ip {
        IpAddr::V4(ip) => {
            let bits = ip.to_bits();
            let next = if up { bits.checked_add(1) } else { bits.checked_sub(1) };
            next.map(|bits| IpAddr::V4(Ipv4Addr::from_bits(bits)))
        }
        IpAddr::V6(ip) => {
            let bits = ip.to_bits();
            let next = if up { bits.checked_add(1) } else { bits.checked_sub(1) };
            next.map(|bits| IpAddr::V6(Ipv6Addr::from_bits(bits)))
        }
    }
}

/// What is left of a range without a part of it.
pub(super) fn without(range: &RemoteIpRange, part: &RemoteIpRange) -> Vec<RemoteIpRange> {
    let before = neighbour(part.first(), false).and_then(|last| RemoteIpRange::from_ends(range.first(), last));
    let after = neighbour(part.last(), true).and_then(|first| RemoteIpRange::from_ends(first, range.last()));
    before.into_iter().chain(after).collect()
}

pub(super) const ANONYMOUS_RELAY: &str = "anonymous:accept_any_recipient";
