//! What smart hosts refuse, learned from deliveries: messages over their size limit, and unknown recipients. A device
//! that sends such a message is refused at once, and can show the reason. Each node learns for itself, in memory.
//!
//! A wrong refusal would lose mail of devices that never retry. So a recipient counts as unknown only after a second
//! refusal some minutes later, and for half an hour; and not at all while the next hop refuses most of its domain.

mod list;

use std::collections::{BTreeSet, HashMap, HashSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use posthouse_policy::route::{SendConnector, SmartHost};
use posthouse_policy::state::ClusterState;
use posthouse_runtime::clock::{now_ms, rfc3339};
use posthouse_smtp::mail::{EnhancedCode, HopName, Mailbox, Reply, reply};
use tokio::time::Instant;

use super::{Extensions, Outcome};

pub use list::LearnedRefusal;

/// How long the limits in a next hop's `EHLO` reply are believed.
const LIMITS_KEPT: Duration = Duration::from_secs(24 * 3600);
/// How long after the first refusal the second one must come: a directory that fails for a moment must not count.
const CONFIRMED_AFTER: Duration = Duration::from_secs(5 * 60);
/// How long a recipient is refused after that.
const REFUSED_FOR: Duration = Duration::from_secs(30 * 60);
/// How long a refusal and the accepted recipients are remembered.
const REMEMBERED_FOR: Duration = Duration::from_secs(24 * 3600);
/// Next hops of one route, recipient domains of one route, and recipients of one domain that are remembered.
const REMEMBERED_HOPS_MAX: usize = 100;
const REMEMBERED_DOMAINS_MAX: usize = 1000;
const REMEMBERED_RECIPIENTS_MAX: usize = 1000;
/// Characters of the next hop's reply that a device gets, so that the line is short enough (RFC 5321 §4.5.3.1.5).
const REPLY_CHARS_MAX: usize = 200;

/// By the names of the routes.
#[derive(Debug, Default)]
pub struct Learned(Mutex<HashMap<String, RouteFacts>>);

#[derive(Debug, Default)]
struct RouteFacts {
    /// How many different smart hosts the route has.
    hosts: usize,
    limits: HashMap<String, Limits>,
    domains: HashMap<String, DomainFacts>,
}

#[derive(Debug)]
struct Limits {
    size: Option<u64>,
    recipients: Option<u32>,
    at: Instant,
}

#[derive(Debug)]
struct DomainFacts {
    since: Instant,
    /// Hashes of recipients that the next hop has accepted since the first refusal.
    accepted: HashSet<u64>,
    refused: HashMap<String, UnknownRecipient>,
}

#[derive(Debug)]
struct UnknownRecipient {
    first: Instant,
    /// Until when it is refused here; `None` after the first refusal.
    until: Option<Instant>,
    /// When it was refused last, and the next hop's reply.
    words: String,
}

impl Learned {
    /// Notes the limits that a smart host of `route` offers.
    pub fn note_offers(&self, route: &SendConnector, next_hop: &str, offers: &Extensions, now: Instant) {
        if route.mx {
            return;
        }
        let host = HopName::parse(next_hop).host_and_port;
        let mut all = self.lock();
        let RouteFacts { hosts, limits, .. } = all.entry(route.name.clone()).or_default();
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

    /// Notes the result for one recipient of a smart host.
    pub fn note_outcome(&self, route: &SendConnector, recipient: &Mailbox, outcome: &Outcome, now: Instant) {
        let (domain, mut all) = (recipient.domain().as_str(), self.lock());
        let address = || recipient.text().to_ascii_lowercase();
        match outcome {
            Outcome::Delivered { .. } => {
                // Usually no recipient of the domain was refused, and there is nothing to compare with.
                if let Some(known) = all.get_mut(&route.name).and_then(|facts| facts.domains.get_mut(domain)) {
                    known.note_accepted(&address(), now);
                }
            }
            Outcome::Failed { reply, is_about_recipient: true } if is_unknown_recipient(reply) => {
                let domains = &mut all.entry(route.name.clone()).or_default().domains;
                if domains.len() >= REMEMBERED_DOMAINS_MAX {
                    domains.retain(|name, known| name == domain || !known.refused.is_empty());
                }
                if domains.len() < REMEMBERED_DOMAINS_MAX || domains.contains_key(domain) {
                    let known = domains.entry(domain.to_owned()).or_insert_with(|| DomainFacts::new(now));
                    known.note_refused(address(), reply, now);
                }
            }
            Outcome::Failed { .. } | Outcome::Deferred { .. } => {}
        }
    }

    /// The reply for a recipient whose message the next hop would refuse. `size` is what the device has declared.
    #[must_use]
    pub fn refusal(
        &self,
        route: &SendConnector,
        recipient: &Mailbox,
        size: Option<u64>,
        now: Instant,
    ) -> Option<Reply> {
        let all = self.lock();
        let facts = all.get(&route.name).filter(|_| !route.mx)?;
        // Our header fields only add to the size.
        if let (Some(size), Some(limit)) = (size, facts.size_max(now))
            && size > limit
        {
            return Some(too_large(limit));
        }
        // RFC 5321 §4.5.1: mail to a postmaster is always accepted.
        if recipient.local_part().eq_ignore_ascii_case("postmaster") {
            return None;
        }
        let words = facts.domains.get(recipient.domain().as_str())?.refusal(recipient, now)?;
        Some(Reply::new(550, Some(EnhancedCode::new(5, 1, 1)), format!("User unknown, {words}")))
    }

    /// The reply to a message of a declared size that no route takes. `None` unless the limits of all are known.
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

impl DomainFacts {
    fn new(now: Instant) -> Self {
        Self { since: now, accepted: HashSet::new(), refused: HashMap::new() }
    }

    fn note_accepted(&mut self, address: &str, now: Instant) {
        if now.saturating_duration_since(self.since) >= REMEMBERED_FOR {
            (self.since, self.accepted) = (now, HashSet::new());
        }
        if self.accepted.len() < REMEMBERED_RECIPIENTS_MAX {
            self.accepted.insert(hash(address));
        }
        self.refused.remove(address);
    }

    fn note_refused(&mut self, address: String, reply: &Reply, now: Instant) {
        self.accepted.remove(&hash(&address));
        self.refused.retain(|_, known| now.saturating_duration_since(known.first) < REMEMBERED_FOR);
        if self.refused.len() >= REMEMBERED_RECIPIENTS_MAX && !self.refused.contains_key(&address) {
            return;
        }
        let said: String = reply.text().chars().take(REPLY_CHARS_MAX).collect();
        let words = format!("refused by the next hop at {}: {said}", rfc3339(now_ms()));
        let known = self.refused.entry(address).or_insert_with(|| UnknownRecipient {
            first: now,
            until: None,
            words: String::new(),
        });
        known.words = words;
        if now.saturating_duration_since(known.first) >= CONFIRMED_AFTER {
            known.until = Some(now + REFUSED_FOR);
        }
    }

    /// Whether refusals count. A next hop that refuses most recipients has lost its directory.
    fn is_believed(&self) -> bool {
        self.refused.len() <= self.accepted.len()
    }

    /// Why `recipient` is refused now.
    fn refusal(&self, recipient: &Mailbox, now: Instant) -> Option<&str> {
        let known = self.refused.get(&recipient.text().to_ascii_lowercase())?;
        let is_certain = known.until.is_some_and(|until| now < until) && self.is_believed();
        is_certain.then_some(known.words.as_str())
    }
}

/// RFC 1870 §6.
fn too_large(limit: u64) -> Reply {
    let reply = reply::too_large_for_next_hop();
    Reply::new(reply.code.0, reply.enhanced, format!("{} {limit} bytes", reply.lines.join(" ")))
}

/// Whether a reply to `RCPT` says that the address does not exist. Exchange Online uses 5.4.1 (directory based edge
/// blocking). Refusals for policy, 5.7.x, may depend on the sender or the message.
fn is_unknown_recipient(reply: &Reply) -> bool {
    let enhanced = reply.enhanced.map(|code| (code.class, code.subject, code.detail));
    matches!(reply.code.0, 550 | 551 | 553) && matches!(enhanced, Some((5, 1, 1 | 10) | (5, 4, 1)))
}

fn hash(address: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    address.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    fn mailbox(text: &str) -> Mailbox {
        Mailbox::parse(text).unwrap()
    }

    fn refused(code: u16, enhanced: (u8, u16, u16), is_about_recipient: bool) -> Outcome {
        let (class, subject, detail) = enhanced;
        let reply = Reply::new(code, Some(EnhancedCode::new(class, subject, detail)), "no such user");
        Outcome::Failed { reply, is_about_recipient }
    }

    fn delivered() -> Outcome {
        Outcome::Delivered { reply: Reply::new(250, None, "ok") }
    }

    #[test]
    fn a_recipient_is_unknown_after_two_refusals_and_for_half_an_hour() {
        let (learned, route, now) = (Learned::default(), SendConnector::new("out"), Instant::now());
        let wrong = mailbox("Old@corp.example");
        let refuse = |at: Instant| learned.note_outcome(&route, &wrong, &refused(550, (5, 1, 1), true), at);
        let refusal = |at: Instant| learned.refusal(&route, &wrong, None, at);
        refuse(now);
        for name in ["a", "b"] {
            learned.note_outcome(&route, &mailbox(&format!("{name}@corp.example")), &delivered(), now);
        }
        refuse(now + 4 * MINUTE);
        assert_eq!(refusal(now + 4 * MINUTE), None, "the directory may have failed for a moment");
        refuse(now + 5 * MINUTE);
        let reply = refusal(now + 34 * MINUTE).unwrap().to_string();
        assert!(reply.starts_with("550 5.1.1 User unknown, refused by the next hop at 20"), "{reply}");
        assert!(reply.ends_with("550 5.1.1 no such user"), "{reply}");
        assert_eq!(refusal(now + 35 * MINUTE), None);
        refuse(now + 36 * MINUTE);
        assert!(refusal(now + 37 * MINUTE).is_some());
        learned.note_outcome(&route, &wrong, &delivered(), now + 38 * MINUTE);
        assert_eq!(refusal(now + 38 * MINUTE), None, "it exists by now");
    }

    #[test]
    fn a_broken_directory_is_not_believed() {
        let (learned, route, now) = (Learned::default(), SendConnector::new("out"), Instant::now());
        let [a, b, c] = ["a", "b", "c"].map(|name| mailbox(&format!("{name}@corp.example")));
        for at in [now, now + 6 * MINUTE] {
            learned.note_outcome(&route, &b, &refused(550, (5, 4, 1), true), at);
            learned.note_outcome(&route, &a, &delivered(), at);
        }
        assert!(learned.refusal(&route, &b, None, now + 6 * MINUTE).is_some());
        learned.note_outcome(&route, &c, &refused(550, (5, 4, 1), true), now + 6 * MINUTE);
        assert_eq!(learned.refusal(&route, &b, None, now + 6 * MINUTE), None, "two of three are refused");
    }

    #[test]
    fn other_refusals_teach_nothing() {
        let (route, now) = (SendConnector::new("out"), Instant::now());
        let (known, wrong) = (mailbox("a@corp.example"), mailbox("b@corp.example"));
        for (outcome, address, is_learned) in [
            (refused(550, (5, 1, 1), true), "b@corp.example", true),
            (refused(550, (5, 1, 1), false), "b@corp.example", false),
            (refused(550, (5, 7, 1), true), "b@corp.example", false),
            (refused(554, (5, 1, 1), true), "b@corp.example", false),
            (Outcome::deferred(&Reply::new(450, Some(EnhancedCode::new(4, 1, 1)), "later")), "b@corp.example", false),
            (refused(550, (5, 1, 1), true), "postmaster@corp.example", false),
        ] {
            let (learned, wrong) =
                (Learned::default(), if address == "b@corp.example" { wrong.clone() } else { mailbox(address) });
            for at in [now, now + 6 * MINUTE] {
                learned.note_outcome(&route, &wrong, &outcome, at);
                learned.note_outcome(&route, &known, &delivered(), at);
            }
            assert_eq!(learned.refusal(&route, &wrong, None, now + 6 * MINUTE).is_some(), is_learned, "{outcome:?}");
        }
    }

    #[test]
    fn the_largest_size_of_the_smart_hosts_counts() {
        let (learned, mut route, now) = (Learned::default(), SendConnector::new("out"), Instant::now());
        route.smart_hosts = ["a.example:25", "b.example:25"].map(|host| host.parse().unwrap()).into();
        let to = mailbox("a@corp.example");
        let offer = |host: &str, size, at| {
            learned.note_offers(&route, host, &Extensions { size, ..Extensions::default() }, at);
        };
        let refusal = |size, at| learned.refusal(&route, &to, size, at).map(|reply| reply.code.0);
        assert_eq!(refusal(Some(1 << 40), now), None, "nothing is known yet");
        offer("a.example:25 [192.0.2.1]", Some(1000), now);
        assert_eq!(refusal(Some(2000), now), None, "the other one may take more");
        offer("b.example:25 [192.0.2.2]", Some(2000), now);
        assert_eq!([None, Some(2000), Some(2001)].map(|size| refusal(size, now)), [None, None, Some(552)]);
        assert_eq!(refusal(Some(2001), now + LIMITS_KEPT), None);
        offer("b.example:25 [192.0.2.3]", Some(0), now);
        assert_eq!(refusal(Some(2001), now), None, "one has no limit");
        let by_mx = SendConnector { mx: true, ..route.clone() };
        offer("b.example:25 [192.0.2.3]", Some(10), now);
        assert_eq!(learned.refusal(&by_mx, &to, Some(5000), now), None, "each domain has its own next hops");
        learned.forget_moved(&ClusterState::default(), &ClusterState::default());
        assert_eq!(refusal(Some(5000), now), None);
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
