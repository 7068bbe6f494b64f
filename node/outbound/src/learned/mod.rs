//! The limits that smart hosts name in their reply to `EHLO`. A device that declares a larger message is refused at once,
//! and can show the reason. Each node learns for itself, in memory.
//!
//! What a next hop says about a recipient is never kept: many clients give up the whole message at one refused `RCPT`.

mod list;

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use posthouse_policy::route::{SendConnector, SmartHost};
use posthouse_policy::state::ClusterState;
use posthouse_smtp::mail::{HopName, Reply, reply};
use tokio::time::Instant;

use super::Extensions;

pub use list::LearnedRefusal;

/// How long the limits in a next hop's `EHLO` reply are believed.
const LIMITS_KEPT: Duration = Duration::from_secs(24 * 3600);
/// Next hops of one route that are remembered.
const REMEMBERED_HOPS_MAX: usize = 100;

/// By the names of the routes.
#[derive(Debug, Default)]
pub struct Learned(Mutex<HashMap<String, RouteFacts>>);

#[derive(Debug, Default)]
struct RouteFacts {
    /// How many different smart hosts the route has.
    hosts: usize,
    limits: HashMap<String, Limits>,
}

#[derive(Debug)]
struct Limits {
    size: Option<u64>,
    recipients: Option<u32>,
    at: Instant,
}

impl Learned {
    /// Notes the limits that a smart host of `route` offers.
    pub fn note_offers(&self, route: &SendConnector, next_hop: &str, offers: &Extensions, now: Instant) {
        if route.mx {
            return;
        }
        let host = HopName::parse(next_hop).host_and_port;
        let mut all = self.lock();
        let RouteFacts { hosts, limits } = all.entry(route.name.clone()).or_default();
        *hosts = route.smart_hosts.iter().map(|one| (&one.host, one.port)).collect::<HashSet<_>>().len();
        if limits.len() >= REMEMBERED_HOPS_MAX && !limits.contains_key(host) {
            limits.clear();
        }
        let size = offers.size.filter(|size| *size > 0);
        limits.insert(host.to_owned(), Limits { size, recipients: offers.recipients_max, at: now });
    }

    /// Recipients that each next hop of the route accepts in one transaction, if they have named a limit.
    #[must_use]
    pub fn recipients_max(&self, route: &SendConnector, now: Instant) -> Option<u32> {
        let all = self.lock();
        all.get(&route.name)?.fresh(now).filter_map(|limits| limits.recipients).min()
    }

    /// The reply to a message of a declared size that no route takes. `None` unless the limits of all are known.
    /// Our header fields only add to the size.
    #[must_use]
    pub fn size_refusal<'a>(
        &self,
        routes: impl IntoIterator<Item = &'a SendConnector>,
        size: u64,
        now: Instant,
    ) -> Option<Reply> {
        let all = self.lock();
        let mut largest = 0;
        for route in routes.into_iter().filter(|route| route.enabled) {
            let limit = all.get(&route.name).filter(|_| !route.mx)?.size_max(now)?;
            if size <= limit {
                return None;
            }
            largest = limit.max(largest);
        }
        (largest > 0).then(|| too_large(largest))
    }

    /// After a change of routes, forgets those that are gone, or have other smart hosts or another user: a size limit
    /// may depend on the account.
    pub fn forget_moved(&self, before: &ClusterState, after: &ClusterState) {
        let target = |state: &ClusterState, name: &str| {
            let route = &state.routes.get(name)?.value;
            let hosts: BTreeSet<String> = route.smart_hosts.iter().map(SmartHost::address).collect();
            Some((hosts, route.auth.as_ref().map(|auth| auth.user.clone())))
        };
        self.lock().retain(|name, _| target(after, name).is_some_and(|now| target(before, name) == Some(now)));
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<String, RouteFacts>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl RouteFacts {
    fn fresh(&self, now: Instant) -> impl Iterator<Item = &Limits> {
        self.limits.values().filter(move |limits| now.saturating_duration_since(limits.at) < LIMITS_KEPT)
    }

    /// The largest message that any next hop accepts; `None` if one has no limit, or its limit is not known.
    fn size_max(&self, now: Instant) -> Option<u64> {
        let sizes: Vec<u64> = self.fresh(now).map(|limits| limits.size).collect::<Option<_>>()?;
        sizes.iter().copied().max().filter(|_| sizes.len() >= self.hosts)
    }
}

/// RFC 1870 §6.
fn too_large(limit: u64) -> Reply {
    let reply = reply::too_large_for_next_hop();
    Reply::new(reply.code.0, reply.enhanced, format!("{} {limit} bytes", reply.lines.join(" ")))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_size_of_the_smart_hosts_counts() {
        let (learned, mut route, now) = (Learned::default(), SendConnector::new("out"), Instant::now());
        route.smart_hosts = ["a.example:25", "b.example:25"].map(|host| host.parse().unwrap()).into();
        let offer = |host: &str, size, at| {
            learned.note_offers(&route, host, &Extensions { size, ..Extensions::default() }, at);
        };
        let refusal = |size, at| learned.size_refusal([&route], size, at).map(|reply| reply.code.0);
        assert_eq!(refusal(1 << 40, now), None, "nothing is known yet");
        offer("a.example:25 [192.0.2.1]", Some(1000), now);
        assert_eq!(refusal(2000, now), None, "the other one may take more");
        offer("b.example:25 [192.0.2.2]", Some(2000), now);
        assert_eq!([2000, 2001].map(|size| refusal(size, now)), [None, Some(552)]);
        assert_eq!(refusal(2001, now + LIMITS_KEPT), None);
        offer("b.example:25 [192.0.2.3]", Some(0), now);
        assert_eq!(refusal(2001, now), None, "one has no limit");
        let by_mx = SendConnector { mx: true, ..route.clone() };
        offer("b.example:25 [192.0.2.3]", Some(10), now);
        assert_eq!(learned.size_refusal([&by_mx], 5000, now), None, "each domain has its own next hops");
        learned.forget_moved(&ClusterState::default(), &ClusterState::default());
        assert_eq!(refusal(5000, now), None);
    }

    #[test]
    fn a_size_is_refused_for_all_if_no_route_takes_it() {
        let (learned, now) = (Learned::default(), Instant::now());
        let [small, large, mut third] = ["small", "large", "third"].map(SendConnector::new);
        let offer = |route: &SendConnector, size| {
            learned.note_offers(route, "hub:25", &Extensions { size: Some(size), ..Extensions::default() }, now);
        };
        offer(&small, 1000);
        let code = |routes: &[&SendConnector], size| {
            learned.size_refusal(routes.iter().copied(), size, now).map(|reply| reply.code.0)
        };
        assert_eq!((code(&[&small], 1000), code(&[&small], 1001), code(&[], 1001)), (None, Some(552), None));
        assert_eq!(code(&[&small, &large], 1001), None, "the other one may take more");
        offer(&large, 2000);
        assert_eq!((code(&[&small, &large], 2000), code(&[&small, &large], 2001)), (None, Some(552)));
        assert_eq!(code(&[&small, &large, &third], 2001), None);
        third.enabled = false;
        assert_eq!(code(&[&small, &large, &third], 2001), Some(552));
    }
}
