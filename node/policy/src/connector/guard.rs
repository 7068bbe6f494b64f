//! The open-relay guard. It limits the addresses from which a connector lets anonymous clients relay, or grants an
//! [`Exception`]; an administrator can override it on record.

use std::fmt;
use std::net::IpAddr;

use super::exception::Exception;
use super::parameters::ReceiveConnector;
use super::ranges::range::{NAT64, NAT64_LOCAL, RemoteIpRange};

/// Default limit of relaying addresses per connector, enough for a site's printers in several /24 networks. For IPv6 it
/// counts /64 networks, because a device chooses its address within one freely (RFC 4291 §2.5.4).
pub const RELAY_ADDRESSES_MAX: u128 = 4096;

/// A connector, and why the guard applies to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Guarded {
    pub name: String,
    /// `None`: it relays for anonymous clients.
    pub exception: Option<Exception>,
}

impl Guarded {
    /// `None` if the guard does not apply to the connector.
    #[must_use]
    pub fn of(connector: &ReceiveConnector) -> Option<Self> {
        if connector.relays_anonymously() {
            return Some(Self::relay(&connector.name));
        }
        Some(Self { name: connector.name.clone(), exception: Some(connector.exceptions().next()?) })
    }

    /// The connector with this name, which relays for anonymous clients.
    #[must_use]
    pub fn relay(name: impl Into<String>) -> Self {
        Self { name: name.into(), exception: None }
    }
}

impl fmt::Display for Guarded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let grant = match self.exception {
            None => "relays for anonymous clients",
            Some(Exception::OldTls) => "accepts old TLS",
            Some(Exception::UncheckedLogin) => "accepts unchecked logins",
        };
        write!(f, "connector {:?} {grant}", self.name)
    }
}

/// Why a connector would be an open relay.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GuardRefusal {
    /// A range covers all addresses.
    #[error("{connector} and {range} is every address there is")]
    WholeWorld {
        /// The connector.
        connector: Guarded,
        /// `0.0.0.0/0` or `::/0`.
        range: RemoteIpRange,
    },
    /// A range includes an address of the cluster, through which any client could relay.
    #[error("{connector} and {range} contains {address}, an address of the cluster itself")]
    OwnAddress {
        /// The connector.
        connector: Guarded,
        /// The range.
        range: RemoteIpRange,
        /// The address of the cluster.
        address: IpAddr,
    },
    /// A range includes a load balancer or SMTP proxy, through which any client could relay.
    #[error("{connector} and {range} includes {balancer}, which node files list as a load balancer or SMTP proxy")]
    BalancerAddress {
        /// The connector.
        connector: Guarded,
        /// The range.
        range: RemoteIpRange,
        /// The entry of `proxy_protocol.trusted` or `xclient.trusted`.
        balancer: RemoteIpRange,
    },
    /// The ranges together have too many addresses.
    #[error("{connector} and its ranges have {found} {unit} together, more than {limit}")]
    TooWide {
        /// The connector.
        connector: Guarded,
        /// Addresses or networks in the ranges.
        found: u128,
        /// The limit.
        limit: u128,
        /// `IPv4 addresses` or `IPv6 /64 networks`.
        unit: &'static str,
    },
}

/// Checks a connector with all its ranges. It passes if it is not [`Guarded`]. Disabled connectors are checked
/// too, because enabling one must not open a relay.
///
/// `own` are the addresses of fronts and nodes, `balancers` those that nodes trust to name a client; `limit` applies to
/// IPv4 and IPv6 separately.
///
/// # Errors
/// Why the connector is too open.
pub fn check(
    connector: &ReceiveConnector,
    ranges: &[RemoteIpRange],
    own: &[IpAddr],
    balancers: &[RemoteIpRange],
    limit: u128,
) -> Result<(), GuardRefusal> {
    let Some(guarded) = Guarded::of(connector) else { return Ok(()) };
    let name = || guarded.clone();
    if let Some(range) = ranges.iter().find(|range| range.is_all()) {
        return Err(GuardRefusal::WholeWorld { connector: name(), range: *range });
    }
    for range in ranges {
        if let Some(address) = own.iter().find(|address| range.contains(**address)) {
            return Err(GuardRefusal::OwnAddress { connector: name(), range: *range, address: *address });
        }
        if let Some(balancer) = balancers.iter().find(|balancer| range.overlaps(balancer)) {
            return Err(GuardRefusal::BalancerAddress { connector: name(), range: *range, balancer: *balancer });
        }
    }
    match counts(ranges).into_iter().find(|(found, _)| *found > limit) {
        Some((found, unit)) => Err(GuardRefusal::TooWide { connector: name(), found, limit, unit }),
        None => Ok(()),
    }
}

/// What the limit applies to, each with its unit: IPv4 first, then IPv6.
#[must_use]
pub fn counts(ranges: &[RemoteIpRange]) -> [(u128, &'static str); 2] {
    let v6_bits = || ranges.iter().filter_map(RemoteIpRange::v6_bits);
    let v6 = v6_bits().map(|(first, last)| (first >> 64, last >> 64));
    // NAT64 maps all of IPv4 into one /64, so count single addresses there. Those behind a site's own translators are
    // counted in addition to IPv4, because they may be other devices.
    let behind = |prefix: u128, bits: u32, offset: u128| {
        let part = v6_bits().map(move |(first, last)| (first.max(prefix), last.min(prefix | ((1 << bits) - 1))));
        part.filter(|(first, last)| first <= last)
            .map(move |(first, last)| (first - prefix + offset, last - prefix + offset))
    };
    let v4 = ranges.iter().filter_map(RemoteIpRange::v4_bits).map(|(first, last)| (first.into(), last.into()));
    let v4 = v4.chain(behind(NAT64, 32, 0)).chain(behind(NAT64_LOCAL, 80, 1 << 32));
    [(covered(v4.collect()), "IPv4 addresses"), (covered(v6.collect()), "IPv6 /64 networks")]
}

/// Counts the numbers in inclusive ranges, overlaps once.
fn covered(mut ranges: Vec<(u128, u128)>) -> u128 {
    ranges.sort_unstable();
    let mut sum = 0_u128;
    let mut next = Some(0_u128);
    for (first, last) in ranges {
        let Some(free) = next else { break };
        let from = first.max(free);
        if last >= from {
            sum = sum.saturating_add((last - from).saturating_add(1));
            next = last.checked_add(1);
        }
    }
    sum
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use proptest::prelude::*;

    use super::*;
    use crate::connector::PermissionGroup;

    fn relay() -> ReceiveConnector {
        let mut connector = ReceiveConnector::new("relay");
        connector.permission_groups = [PermissionGroup::AnonymousUsers].into();
        connector.rights.insert("anonymous:accept_any_recipient".parse().unwrap());
        connector
    }

    fn run(connector: &ReceiveConnector, ranges: &[&str], own: &[&str], limit: u128) -> Result<(), GuardRefusal> {
        let ranges: Vec<_> = ranges.iter().map(|text| text.parse().unwrap()).collect();
        let own: Vec<_> = own.iter().map(|text| text.parse().unwrap()).collect();
        check(connector, &ranges, &own, &[], limit)
    }

    #[test]
    fn the_world_is_refused_whole_and_in_halves() {
        for (ranges, limit) in [
            (&["0.0.0.0/0"][..], u128::MAX),
            (&["::/0"][..], u128::MAX),
            (&["64:ff9b::/96"][..], 1 << 31),
            (&["64:ff9b::/32"][..], 1 << 31),
            (&["64:ff9b:1::/96"][..], RELAY_ADDRESSES_MAX),
            (&["64:ff9b:1:7::/96"][..], 1 << 31),
            (&["64:ff9b:1::/116", "10.0.0.7"][..], RELAY_ADDRESSES_MAX),
            (&["0.0.0.0/1", "128.0.0.0/1"][..], RELAY_ADDRESSES_MAX),
            (&["10.0.0.0/20", "10.9.9.9"][..], RELAY_ADDRESSES_MAX),
            (&["2001:db8::/51"][..], RELAY_ADDRESSES_MAX),
        ] {
            assert!(run(&relay(), ranges, &[], limit).is_err(), "{ranges:?}");
        }
        assert!(run(&relay(), &["10.0.0.0/20", "10.0.1.0/24", "10.0.1.7", "2001:db8::/52"], &[], 4096).is_ok());
        assert!(run(&relay(), &["64:ff9b:1::a00:0/120", "64:ff9b::a00:0/120", "10.0.0.0/24"], &[], 512).is_ok());
    }

    #[test]
    fn own_address_is_refused() {
        for range in ["10.0.0.0/24", "10.0.0.7", "10.0.0.1-10.0.0.9"] {
            let refused = run(&relay(), &[range], &["10.9.9.9", "::ffff:10.0.0.7"], u128::MAX);
            assert!(matches!(refused, Err(GuardRefusal::OwnAddress { .. })), "{range}");
        }
        assert!(run(&relay(), &["10.0.1.0/24"], &["10.0.0.7"], u128::MAX).is_ok());
    }

    #[test]
    fn balancer_is_refused() {
        let parse = |text: &str| text.parse::<RemoteIpRange>().unwrap();
        let run = |connector: &ReceiveConnector, range: &str, balancer: &str| {
            check(connector, &[parse("192.0.2.1"), parse(range)], &[], &[parse("fd00::1"), parse(balancer)], u128::MAX)
        };
        for (range, balancer) in [("10.0.0.7", "10.0.0.7"), ("10.0.0.0/24", "10.0.0.7"), ("10.0.0.7", "10.0.0.0/24")] {
            let refused = run(&relay(), range, balancer);
            assert!(matches!(refused, Err(GuardRefusal::BalancerAddress { .. })), "{range} {balancer}: {refused:?}");
        }
        assert!(run(&relay(), "10.0.0.8", "10.0.0.7").is_ok());
        assert!(run(&ReceiveConnector::default_receive(), "10.0.0.7", "10.0.0.7").is_ok(), "it does not relay");
    }

    #[test]
    fn non_relaying_connector_may_be_wide() {
        let world = ["0.0.0.0/0", "::/0"];
        assert!(run(&ReceiveConnector::default_receive(), &world, &["10.0.0.7"], 1).is_ok());
        assert!(run(&ReceiveConnector::default_submission(), &world, &["10.0.0.7"], 1).is_ok());
        let mut disabled = relay();
        disabled.enabled = false;
        assert!(run(&disabled, &world, &[], 1).is_err());
    }

    proptest! {
        #[test]
        fn the_sum_counts_each_address_once(ranges in prop::collection::vec((0_u128..60, 0_u128..60), 0..12)) {
            let ranges: Vec<_> = ranges.into_iter().map(|(a, b)| (a.min(b), a.max(b))).collect();
            let naive = (0..60).filter(|n| ranges.iter().any(|(first, last)| first <= n && n <= last)).count();
            prop_assert_eq!(covered(ranges), naive as u128);
        }
    }

    #[test]
    fn the_sum_does_not_overflow() {
        assert_eq!(covered(vec![(0, u128::MAX), (5, u128::MAX), (0, 3)]), u128::MAX);
    }
}
