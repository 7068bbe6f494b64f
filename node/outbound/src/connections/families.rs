//! Which of IPv4 and IPv6 a next hop gets first: IPv4, unless only IPv6 has worked lately, or this machine has no
//! network route for IPv4.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use crate::forbidden::own_ip;
use crate::resolve::NextHop;

/// How long IPv6 stays first. After that, one connection finds out whether IPv4 works again.
const PREFERRED_FOR: Duration = Duration::from_secs(600);
/// Hosts remembered at most.
const REMEMBERED_MAX: usize = 10_000;

/// Until when IPv6 comes first, by route and host.
#[derive(Debug, Default)]
pub(crate) struct Families(Mutex<HashMap<(String, String), Instant>>);

impl Families {
    /// Records that `hop` has worked where the other family of its host had failed.
    pub(crate) fn prefer(&self, route: &str, hop: &NextHop, now: Instant) {
        let mut hosts = self.lock();
        let key = (route.to_owned(), hop.host.clone());
        hosts.remove(&key);
        if hosts.len() >= REMEMBERED_MAX {
            hosts.retain(|_, until| *until > now);
        }
        if hop.addr.is_ipv6() && hosts.len() < REMEMBERED_MAX {
            hosts.insert(key, now + PREFERRED_FOR);
        }
    }

    /// Orders the addresses of one host, which come with IPv4 and IPv6 in turn.
    pub(crate) fn order(&self, route: &str, hops: &mut [NextHop], now: Instant) {
        let [first, second, ..] = hops else { return };
        if !second.is_other_family_of(first) || first.addr.is_ipv6() {
            return;
        }
        let until = self.lock().get(&(route.to_owned(), first.host.clone())).copied();
        if until.is_some_and(|until| until > now) || own_ip(first.addr).is_none() {
            std::mem::swap(first, second);
        }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<(String, String), Instant>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ipv6_is_preferred_for_one_route_and_a_while() {
        let hops =
            ["127.0.0.1:25", "[::1]:25"].map(|addr| NextHop { host: "mx".to_owned(), addr: addr.parse().unwrap() });
        let (families, now) = (Families::default(), Instant::now());
        let begins_with_ipv6 = |route, at| {
            let mut ordered = hops.clone();
            families.order(route, &mut ordered, at);
            ordered[0].addr.is_ipv6()
        };
        families.prefer("out", &hops[1], now);
        assert!(begins_with_ipv6("out", now));
        assert!(!begins_with_ipv6("other", now) && !begins_with_ipv6("out", now + PREFERRED_FOR));
        families.prefer("out", &hops[0], now);
        assert!(!begins_with_ipv6("out", now));
    }
}
