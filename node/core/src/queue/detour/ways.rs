//! The destinations that this node fails on, and the nodes through which their mail leaves meanwhile. Pure: the time is
//! an argument.
//!
//! A failure alone changes nothing. A *detour* begins when another node gets through where this node does not. The node
//! is *shut out* while mail has left by the detour and its own tests go on failing. The same test ends that, so it does
//! not change back and forth.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use posthouse_policy::route::SendConnector;
use posthouse_smtp::mail::{Domain, EnhancedCode, Reply, ReplyCode};
use tokio::time::Instant;

/// The time between two tests is a quarter of the time that the trouble has lasted, within these limits.
const TEST_PAUSE_MIN: Duration = Duration::from_secs(5);
const TEST_PAUSE_MAX: Duration = Duration::from_secs(60);
const TEST_PAUSE_BY_MX_MAX: Duration = Duration::from_secs(300);
/// Tests in a row that shut a node out, and that let it in again.
const TESTS_IN_A_ROW: u32 = 2;
/// A test sends no mail data. If the failure lies there, a message tries this node's own way after as long as the
/// trouble has lasted, within these limits.
const TRIAL_PAUSE_MIN: Duration = Duration::from_secs(90);
const TRIAL_PAUSE_MAX: Duration = Duration::from_secs(1800);
/// For so long no other node is asked about a refusal that it has got too: a permanent refusal, and a temporary refusal.
const SHARED_REFUSAL_KEPT: Duration = Duration::from_secs(60);
const SHARED_DEFERRAL_KEPT: Duration = Duration::from_secs(600);
/// Domains that must shut a node out before its route by MX does.
const DOMAINS_MIN: usize = 3;
/// A destination without mail is forgotten after this time, unless the node is shut out of its route.
const UNUSED_MAX: Duration = Duration::from_secs(3600);
const WAYS_MAX: usize = 10_000;
/// Tests of domains at a time: searches for a detour, and as many tests of a return.
const DOMAIN_TESTS_MAX: usize = 32;

/// A route's name, and the domain on a route by MX.
pub(in crate::queue) type WayKey = (String, Option<Domain>);

#[derive(Debug, Default)]
pub(in crate::queue) struct Ways {
    by_key: BTreeMap<WayKey, Way>,
    /// For routes by MX: when this node last got through to any domain by itself.
    worked_at: BTreeMap<String, Instant>,
}

#[derive(Debug)]
struct Way {
    route: Arc<SendConnector>,
    /// The first failure since this node's last own delivery.
    since: Instant,
    used_at: Instant,
    last: Failure,
    failures: u32,
    /// A failure has come since the last test.
    is_untested: bool,
    test_at: Instant,
    is_in_test: bool,
    detour: Option<Detour>,
    /// Another node has delivered what this node could not.
    is_own_fault: bool,
    shared_refusal: Option<(Codes, Instant)>,
}

#[derive(Debug)]
struct Detour {
    node: String,
    trial_at: Instant,
    has_delivered: bool,
    /// This node's test has failed, so that a test can also show the end of the trouble.
    is_testable: bool,
    failed_tests: u32,
    passed_tests: u32,
    /// Tests in a row that the other nodes have failed too.
    shared_failures: u32,
}

type Codes = (ReplyCode, Option<EnhancedCode>);

/// What went wrong on this node's own way.
#[derive(Clone, Debug)]
pub(in crate::queue) struct Failure {
    pub(in crate::queue) kind: FailureKind,
    /// With the next hop.
    pub(in crate::queue) cause: String,
    pub(in crate::queue) addresses: Option<Addresses>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::queue) enum FailureKind {
    /// No connection was opened.
    Unreached,
    Hangs,
    /// The connection ended without a reply.
    Broken,
    /// The attempt itself asks another node.
    Refused,
}

/// For `MAIL` and `RCPT` of a test.
#[derive(Clone, Debug)]
pub(in crate::queue) struct Addresses {
    pub(in crate::queue) sender: String,
    pub(in crate::queue) recipient: String,
}

/// A test that is due.
#[derive(Clone, Debug)]
pub(in crate::queue) struct Test {
    pub(in crate::queue) key: WayKey,
    pub(in crate::queue) route: Arc<SendConnector>,
    pub(in crate::queue) failure: Failure,
    /// The test is about this node's return. Otherwise it looks for a detour.
    pub(in crate::queue) has_detour: bool,
}

/// The detours of one route.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::queue) struct RouteDetour {
    pub(in crate::queue) node: String,
    pub(in crate::queue) cause: String,
    pub(in crate::queue) since: Instant,
    pub(in crate::queue) is_shut_out: bool,
}

impl Ways {
    pub(in crate::queue) fn is_empty(&self) -> bool {
        self.by_key.is_empty()
    }

    pub(in crate::queue) fn failed(
        &mut self,
        key: &WayKey,
        route: &Arc<SendConnector>,
        failure: Failure,
        now: Instant,
    ) {
        if self.by_key.len() >= WAYS_MAX && !self.by_key.contains_key(key) && key.1.is_some() {
            return;
        }
        let way = self.by_key.entry(key.clone()).or_insert_with(|| Way {
            route: Arc::clone(route),
            since: now,
            used_at: now,
            last: failure.clone(),
            failures: 0,
            is_untested: false,
            test_at: now + TEST_PAUSE_MIN,
            is_in_test: false,
            detour: None,
            is_own_fault: false,
            shared_refusal: None,
        });
        way.route = Arc::clone(route);
        way.used_at = now;
        way.failures = way.failures.saturating_add(1);
        // One connection breaks whenever a smart host restarts.
        way.is_untested |= match failure.kind {
            FailureKind::Unreached | FailureKind::Hangs => true,
            FailureKind::Broken => way.failures > 1,
            FailureKind::Refused => false,
        };
        let addresses = failure.addresses.or_else(|| way.last.addresses.take());
        way.last = Failure { addresses, ..failure };
    }

    /// This node has delivered by itself. During a detour that proves nothing: a next hop that does not relay for this
    /// node still takes mail for its own domains.
    pub(in crate::queue) fn delivered(&mut self, key: &WayKey, now: Instant) {
        if self.by_key.get(key).is_none_or(|way| way.detour.is_none()) {
            self.works(key, now);
        }
    }

    pub(in crate::queue) fn works(&mut self, key: &WayKey, now: Instant) {
        self.by_key.remove(key);
        if key.1.is_some() {
            self.worked_at.insert(key.0.clone(), now);
        }
    }

    /// `node` gets through. Returns whether the detour is new.
    pub(in crate::queue) fn begin_detour(&mut self, key: &WayKey, node: &str, now: Instant) -> bool {
        self.change_node(key, node);
        let Some(way) = self.by_key.get_mut(key).filter(|way| way.detour.is_none()) else { return false };
        let lasted = now.saturating_duration_since(way.since);
        way.test_at = now + TEST_PAUSE_MIN;
        way.detour = Some(Detour {
            node: node.to_owned(),
            trial_at: now + lasted.clamp(TRIAL_PAUSE_MIN, TRIAL_PAUSE_MAX),
            has_delivered: false,
            is_testable: way.last.kind == FailureKind::Unreached,
            failed_tests: 0,
            passed_tests: 0,
            shared_failures: 0,
        });
        true
    }

    pub(in crate::queue) fn change_node(&mut self, key: &WayKey, node: &str) {
        if let Some(detour) = self.by_key.get_mut(key).and_then(|way| way.detour.as_mut()) {
            node.clone_into(&mut detour.node);
        }
    }

    /// A node that joins has no mail to prove a detour with, so its test counts at once.
    pub(in crate::queue) fn shut_out(&mut self, key: &WayKey) {
        let Some(way) = self.by_key.get_mut(key) else { return };
        way.is_own_fault = true;
        if let Some(detour) = &mut way.detour {
            (detour.has_delivered, detour.is_testable, detour.failed_tests) = (true, true, TESTS_IN_A_ROW);
        }
    }

    pub(in crate::queue) fn delivered_by_detour(&mut self, key: &WayKey, now: Instant) {
        let Some(way) = self.by_key.get_mut(key) else { return };
        way.used_at = now;
        way.is_own_fault = true;
        way.shared_refusal = None;
        if let Some(detour) = &mut way.detour {
            detour.has_delivered = true;
        }
    }

    /// No other node gets through either.
    pub(in crate::queue) fn end_detour(&mut self, key: &WayKey, now: Instant) {
        let Some(way) = self.by_key.get_mut(key).filter(|way| way.detour.is_some()) else { return };
        way.detour = None;
        way.test_at = now + way.test_pause(now);
    }

    /// The node through which a destination's mail leaves. Further domains follow those that have shut this node out.
    pub(in crate::queue) fn detour_of(&self, key: &WayKey) -> Option<String> {
        match self.by_key.get(key) {
            Some(way) => way.detour.as_ref().map(|detour| detour.node.clone()),
            None if key.1.is_some() => self.of_route(&key.0).filter(|one| one.is_shut_out).map(|one| one.node),
            None => None,
        }
    }

    pub(in crate::queue) fn is_own_fault(&self, key: &WayKey) -> bool {
        self.by_key.get(key).is_some_and(|way| way.is_own_fault)
    }

    /// Other nodes get this refusal too.
    pub(in crate::queue) fn share_refusal(&mut self, key: &WayKey, reply: &Reply, now: Instant) {
        let kept = if reply.code.is_permanent() { SHARED_REFUSAL_KEPT } else { SHARED_DEFERRAL_KEPT };
        if let Some(way) = self.by_key.get_mut(key).filter(|way| !way.is_own_fault) {
            way.shared_refusal = Some(((reply.code, reply.enhanced), now + kept));
        }
    }

    pub(in crate::queue) fn is_shared(&self, key: &WayKey, reply: &Reply, now: Instant) -> bool {
        let known = self.by_key.get(key).and_then(|way| way.shared_refusal);
        known.is_some_and(|(codes, until)| codes == (reply.code, reply.enhanced) && now < until)
    }

    /// Each of these tests must be ended with [`Ways::test_ended`].
    pub(in crate::queue) fn take_tests(&mut self, now: Instant) -> Vec<Test> {
        let shut_out: Vec<String> = self.shut_out_routes();
        self.by_key.retain(|(route, domain), way| {
            let lasts = way.detour.is_some() && (domain.is_none() || shut_out.contains(route));
            lasts || now.saturating_duration_since(way.used_at) < UNUSED_MAX
        });

        // Counted apart, so that no search for a detour waits for the tests of returns.
        let mut running = [0; 2];
        self.by_key.values().for_each(|way| running[usize::from(way.detour.is_some())] += usize::from(way.is_in_test));
        let mut tests = Vec::new();
        for (key, way) in &mut self.by_key {
            let is_due = now >= way.test_at && !way.is_in_test && (way.is_untested || way.detour.is_some());
            let running = &mut running[usize::from(way.detour.is_some())];
            if is_due && (key.1.is_none() || *running < DOMAIN_TESTS_MAX) {
                *running += 1;
                (way.is_in_test, way.is_untested) = (true, false);
                let (route, failure) = (Arc::clone(&way.route), way.last.clone());
                tests.push(Test { key: key.clone(), route, failure, has_detour: way.detour.is_some() });
            }
        }
        tests
    }

    pub(in crate::queue) fn test_ended(&mut self, key: &WayKey, now: Instant) {
        let Some(way) = self.by_key.get_mut(key) else { return };
        way.is_in_test = false;
        way.test_at = now + way.test_pause(now);
    }

    /// Takes the result of this node's own test during a detour: why it has failed, if it has. `hangs`: an earlier
    /// message still waits for its reply. Returns whether the detour has ended.
    pub(in crate::queue) fn tested(&mut self, key: &WayKey, cause: Option<String>, hangs: bool, now: Instant) -> bool {
        let Some(way) = self.by_key.get_mut(key) else { return false };
        let Some(detour) = &mut way.detour else { return false };
        if let Some(cause) = cause {
            way.last.cause = cause;
            detour.is_testable = true;
            detour.passed_tests = 0;
            detour.failed_tests = detour.failed_tests.saturating_add(u32::from(detour.has_delivered));
            return false;
        }

        detour.passed_tests = detour.passed_tests.saturating_add(1);
        if detour.failed_tests < TESTS_IN_A_ROW {
            detour.failed_tests = 0;
        }
        if detour.is_testable && detour.passed_tests >= TESTS_IN_A_ROW {
            self.works(key, now);
            return true;
        }
        let is_on_trial = !detour.is_testable && !hangs && now >= detour.trial_at;
        if is_on_trial {
            way.detour = None;
        }
        is_on_trial
    }

    /// Whether this node's tests of a destination fail, while its mail has left by a detour.
    pub(in crate::queue) fn is_shut_out(&self, key: &WayKey) -> bool {
        let detour = self.by_key.get(key).and_then(|way| way.detour.as_ref());
        detour.is_some_and(|detour| detour.failed_tests >= TESTS_IN_A_ROW)
    }

    /// Takes the result of the same test on the other nodes: the node that has passed it. A node without clients has no
    /// mail that would show that all nodes fail by now.
    pub(in crate::queue) fn others_tested(&mut self, key: &WayKey, node: Option<&str>, now: Instant) {
        let Some(detour) = self.by_key.get_mut(key).and_then(|way| way.detour.as_mut()) else { return };
        detour.shared_failures = if node.is_some() { 0 } else { detour.shared_failures + 1 };
        match node {
            Some(node) => node.clone_into(&mut detour.node),
            None if detour.shared_failures >= TESTS_IN_A_ROW => self.end_detour(key, now),
            None => {}
        }
    }

    /// The route was changed or deleted, which may be the cure.
    pub(in crate::queue) fn forget_route(&mut self, route: &str) {
        self.by_key.retain(|(of, _), _| of != route);
        self.worked_at.remove(route);
    }

    /// The oldest detour of a route by which mail has left.
    pub(in crate::queue) fn of_route(&self, route: &str) -> Option<RouteDetour> {
        let ways = self.by_key.range((route.to_owned(), None)..).take_while(|((of, _), _)| of == route);
        let used = ways.filter_map(|(_, way)| Some((way, way.detour.as_ref().filter(|detour| detour.has_delivered)?)));
        let worked_at = self.worked_at.get(route);
        let shuts_out = |(way, detour): &(&Way, &Detour)| {
            detour.failed_tests >= TESTS_IN_A_ROW && worked_at.is_none_or(|at| *at < way.since)
        };

        let (way, detour) = used.clone().min_by_key(|(way, _)| way.since)?;
        let needed = if way.route.mx { DOMAINS_MIN } else { 1 };
        let is_shut_out = used.filter(shuts_out).count() >= needed;
        Some(RouteDetour { node: detour.node.clone(), cause: way.last.cause.clone(), since: way.since, is_shut_out })
    }

    pub(in crate::queue) fn shut_out_routes(&self) -> Vec<String> {
        let with_detour = self.by_key.iter().filter(|(_, way)| way.detour.is_some());
        let mut routes: Vec<String> = with_detour.map(|((route, _), _)| route.clone()).collect();
        routes.dedup();
        routes.retain(|route| self.of_route(route).is_some_and(|one| one.is_shut_out));
        routes
    }
}

impl Way {
    fn test_pause(&self, now: Instant) -> Duration {
        // The second of two tests follows soon.
        let is_undecided = |detour: &Detour| match detour.passed_tests {
            0 => detour.has_delivered && detour.failed_tests < TESTS_IN_A_ROW || detour.shared_failures > 0,
            _ => detour.is_testable,
        };
        if self.detour.as_ref().is_some_and(is_undecided) {
            return TEST_PAUSE_MIN;
        }
        let longest = if self.route.mx { TEST_PAUSE_BY_MX_MAX } else { TEST_PAUSE_MAX };
        (now.saturating_duration_since(self.since) / 4).clamp(TEST_PAUSE_MIN, longest)
    }
}
