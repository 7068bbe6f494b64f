//! What one node has seen of one route. Pure: the time is an argument.
//!
//! A delivery shows that the route works. Messages that were deferred before it wait for reasons of their own, such as
//! a dead domain or a full mailbox. Only *fresh* messages, which came after it, tell that the route has stopped.

use std::sync::Arc;
use std::time::Duration;

use posthouse_policy::route::{SendConnector, SmartHost};
use posthouse_proto::v1;
use posthouse_smtp::mail::{HopName, Reply};
use tokio::time::Instant;

use super::census::Waiting;
use crate::queue::attempt::idle_connections::is_same_route;

/// Messages that count as recent.
const RECENT: u32 = 20;
/// How long failures are told after the last of them.
const FAILURES_TOLD_MS: i64 = 3_600_000;
/// New messages in a row that a smart host may defer for their mailboxes, while it still counts as working.
const BUSY_MAILBOXES_MAX: u32 = 4;
/// The same for failures on a route by MX. Servers refuse an address that does not exist with many codes, or with none.
const UNKNOWN_ADDRESSES_MAX: u32 = 10;
/// By MX, an older message is not fresh at its first attempt here: another node may have tried it before a takeover.
const FRESH_BY_MX_MS: i64 = 600_000;
/// RFC 3463 §3.3 and §3.8: the subjects of enhanced status codes.
const MAILBOX_STATUS: u16 = 2;
const POLICY_STATUS: u16 = 7;

#[derive(Debug)]
pub(super) struct RouteFlow {
    route: Option<Arc<SendConnector>>,
    /// 0: never.
    delivered_ms: i64,
    /// Messages that were accepted from this time on are fresh.
    fresh_from_ms: i64,
    /// Answers about a recipient since the last delivery.
    excused: u32,
    failures: Failures,
    /// The last deferral.
    error: String,
    error_ms: i64,
    waiting: Waiting,
    /// For each of `waiting.due`, since when it is due.
    due_since: Vec<Instant>,
}

#[derive(Debug, Default)]
struct Failures {
    /// One bit for each recent message, the newest lowest: whether it failed.
    recent: u32,
    messages: u32,
    /// Since the last delivery.
    in_a_row: u32,
    first_at: Option<Instant>,
    last_ms: i64,
    next_hop: String,
    reply: String,
}

/// An attempt that has delivered nothing.
pub(super) struct Attempt<'a> {
    pub(super) next_hop: &'a str,
    pub(super) reply: &'a Reply,
    /// When the message was accepted.
    pub(super) accepted_ms: i64,
    pub(super) began_ms: i64,
    pub(super) is_first: bool,
}

impl RouteFlow {
    pub(super) fn new(route: Option<&Arc<SendConnector>>, started_ms: i64) -> Self {
        Self {
            route: route.cloned(),
            delivered_ms: 0,
            // By MX, a queue has mail for dead domains on most days.
            fresh_from_ms: if route.is_some_and(|route| route.mx) { started_ms } else { 0 },
            excused: 0,
            failures: Failures::default(),
            error: String::new(),
            error_ms: 0,
            waiting: Waiting::default(),
            due_since: Vec::new(),
        }
    }

    pub(super) fn fresh_from_ms(&self) -> i64 {
        self.fresh_from_ms
    }

    pub(super) fn delivered(&mut self, now_ms: i64) {
        self.delivered_ms = now_ms;
        self.excused = 0;
        self.failures.count(false);
        self.works(now_ms);
    }

    fn works(&mut self, now_ms: i64) {
        self.fresh_from_ms = now_ms;
        self.waiting.due.clear();
        self.due_since.clear();
    }

    pub(super) fn deferred(&mut self, attempt: &Attempt<'_>, now_ms: i64) {
        self.error = attempt.reply.reason();
        self.error_ms = now_ms;
        // In a mailing, the attempts to dead domains end last.
        if attempt.began_ms <= self.delivered_ms {
            return;
        }

        let is_about_mailbox = attempt.reply.is_received && attempt.has_subject(MAILBOX_STATUS);
        if is_about_mailbox && !self.is_by_mx() {
            self.excused += u32::from(attempt.is_first);
            if self.excused <= BUSY_MAILBOXES_MAX {
                self.works(now_ms.saturating_add(1));
            }
            return;
        }

        // A long queue has messages that came before the last delivery, and are tried after it.
        let is_fresh = match self.is_by_mx() {
            true => attempt.is_first && now_ms.saturating_sub(attempt.accepted_ms) < FRESH_BY_MX_MS,
            false => attempt.is_first,
        };
        if is_fresh {
            self.fresh_from_ms = self.fresh_from_ms.min(attempt.accepted_ms);
        }
    }

    pub(super) fn failed(&mut self, attempt: &Attempt<'_>, now_ms: i64, now: Instant) {
        if self.is_by_mx() && !attempt.has_subject(POLICY_STATUS) {
            self.excused += 1;
            if self.excused <= UNKNOWN_ADDRESSES_MAX {
                return;
            }
        }

        self.error_ms = now_ms;
        let failures = &mut self.failures;
        failures.count(true);
        failures.first_at.get_or_insert(now);
        failures.last_ms = now_ms;
        HopName::parse(attempt.next_hop).host_and_port.clone_into(&mut failures.next_hop);
        failures.reply = attempt.reply.reason();
    }

    /// `route` is the present configuration, if the route has one.
    pub(super) fn take_census(
        &mut self,
        route: Option<Arc<SendConnector>>,
        waiting: Waiting,
        now_ms: i64,
        now: Instant,
    ) {
        // An administrator may have corrected what the next hop refused.
        if route.is_some() && !is_same_route(route.as_ref(), self.route.as_ref()) {
            self.route = route;
            self.failures = Failures::default();
            self.error.clear();
        }
        // The clock may have been set back.
        self.fresh_from_ms = self.fresh_from_ms.min(now_ms.saturating_add(1));
        self.delivered_ms = self.delivered_ms.min(now_ms);

        let due_since = waiting.due.iter().map(|due| {
            let place = self.waiting.due.iter().position(|known| known.domain == due.domain);
            let seen_at = place.and_then(|place| self.due_since.get(place)).copied().unwrap_or(now);
            // A restart must not hide for a minute that a smart host takes nothing.
            let failing_ms = due.failing_since_ms.filter(|_| !self.is_by_mx() && self.delivered_ms == 0);
            let waited_ms = failing_ms.map_or(0, |since_ms| now_ms.saturating_sub(since_ms));
            let waited = Duration::from_millis(u64::try_from(waited_ms).unwrap_or(0));
            (seen_at, waited)
        });
        let (due_since, waited): (Vec<Instant>, Vec<Duration>) = due_since.unzip();
        self.due_since = due_since;
        self.waiting = waiting;
        for (due, waited) in self.waiting.due.iter_mut().zip(waited) {
            due.waited = waited;
        }
    }

    pub(super) fn tell(&self, name: &str, now_ms: i64, now: Instant) -> v1::RouteTrouble {
        let no_failures = Failures::default();
        let is_recent = now_ms.saturating_sub(self.failures.last_ms) < FAILURES_TOLD_MS;
        let failures = if is_recent { &self.failures } else { &no_failures };

        let due = self.waiting.due.iter().zip(&self.due_since).map(|(due, since)| v1::DueMail {
            domain: due.domain.to_string(),
            secs: now.saturating_duration_since(*since).max(due.waited).as_secs(),
            is_deferred: due.is_deferred,
        });
        let smart_hosts = self.route.iter().filter(|route| !route.mx).flat_map(|route| &route.smart_hosts);
        // A deferral from before the last delivery does not explain why mail has stopped since.
        let is_outdated = !self.waiting.due.is_empty() && self.error_ms <= self.delivered_ms;
        let error = if is_outdated { "" } else { &self.error };
        let flow = v1::RouteFlow {
            smart_hosts: smart_hosts.map(SmartHost::address).collect(),
            waiting: self.waiting.messages,
            late: self.waiting.late,
            refused_sender: self.waiting.refused_sender,
            due: due.collect(),
            delivered_ms: self.delivered_ms,
            failed_in_a_row: failures.in_a_row,
            failing_secs: failures.first_at.map_or(0, |at| now.saturating_duration_since(at).as_secs()),
            error: self.waiting.obstacle.clone().unwrap_or_else(|| error.to_owned()),
            error_ms: self.error_ms,
            ..v1::RouteFlow::default()
        };
        v1::RouteTrouble {
            route: name.to_owned(),
            next_hop: failures.next_hop.clone(),
            reply: failures.reply.clone(),
            failed: failures.recent.count_ones(),
            recent: failures.messages,
            flow: Some(flow),
            ..v1::RouteTrouble::default()
        }
    }

    fn is_by_mx(&self) -> bool {
        self.route.as_ref().is_some_and(|route| route.mx)
    }
}

impl Failures {
    fn count(&mut self, has_failed: bool) {
        self.recent = (self.recent << 1 | u32::from(has_failed)) & ((1 << RECENT) - 1);
        self.messages = (self.messages + 1).min(RECENT);
        if has_failed {
            self.in_a_row = self.in_a_row.saturating_add(1);
        } else {
            self.in_a_row = 0;
            self.first_at = None;
        }
    }
}

impl Attempt<'_> {
    fn has_subject(&self, subject: u16) -> bool {
        self.reply.enhanced.is_some_and(|code| code.subject == subject)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use posthouse_smtp::mail::{Domain, EnhancedCode};

    use super::super::census::Due;
    use super::*;

    const STARTED_MS: i64 = 1_000_000;

    fn flow(mx: bool) -> RouteFlow {
        RouteFlow::new(Some(&Arc::new(SendConnector { mx, ..SendConnector::new("out") })), STARTED_MS)
    }

    fn reply(code: u16, subject: u16) -> Reply {
        let enhanced = EnhancedCode::new(u8::try_from(code / 100).unwrap(), subject, 1);
        Reply { is_received: true, ..Reply::new(code, Some(enhanced), "no") }
    }

    fn attempt(reply: &Reply, accepted_ms: i64, began_ms: i64, is_first: bool) -> Attempt<'_> {
        Attempt { next_hop: "hub.example:25 [10.0.0.7]", reply, accepted_ms, began_ms, is_first }
    }

    fn due(failing_since_ms: Option<i64>) -> Waiting {
        let domain = Arc::new(Domain::parse("a.example").unwrap());
        let due = Due { domain, is_deferred: false, failing_since_ms, waited: Duration::ZERO };
        Waiting { messages: 1, due: vec![due], ..Waiting::default() }
    }

    fn due_secs(flow: &RouteFlow, now: Instant) -> Vec<u64> {
        flow.tell("out", STARTED_MS, now).flow.unwrap().due.iter().map(|due| due.secs).collect()
    }

    #[test]
    fn a_delivery_ends_the_wait_at_once() {
        let (mut flow, start) = (flow(false), Instant::now());
        let later = start + Duration::from_secs(70);
        flow.take_census(None, due(None), STARTED_MS, start);
        flow.take_census(None, due(None), STARTED_MS, later);
        assert_eq!(due_secs(&flow, later), [70]);

        flow.delivered(STARTED_MS);
        assert_eq!(due_secs(&flow, later), [0; 0]);
        flow.take_census(None, due(None), STARTED_MS, later);
        assert_eq!(due_secs(&flow, later), [0]);
    }

    #[test]
    fn a_restart_hides_no_unreachable_smart_host() {
        for (mx, expected) in [(false, 300), (true, 0)] {
            let (mut flow, now) = (flow(mx), Instant::now());
            flow.take_census(None, due(Some(STARTED_MS - 300_000)), STARTED_MS, now);
            assert_eq!(due_secs(&flow, now), [expected]);

            flow.delivered(STARTED_MS - 200_000);
            flow.take_census(None, due(Some(STARTED_MS - 300_000)), STARTED_MS, now);
            assert_eq!(due_secs(&flow, now), [0], "it may have waited for its mailbox until now");
        }
    }

    #[test]
    fn a_restart_hides_no_mail_that_a_smart_host_defers() {
        assert_eq!([flow(false).fresh_from_ms(), flow(true).fresh_from_ms()], [0, STARTED_MS]);
    }

    #[test]
    fn only_a_new_attempt_after_a_delivery_is_fresh() {
        let (busy, delivered_ms) = (reply(451, 3), STARTED_MS + 5_000);
        for (mx, accepted_ms, began_ms, is_first, is_fresh) in [
            (false, STARTED_MS, delivered_ms + 1, true, true),
            (true, STARTED_MS, delivered_ms + 1, true, true),
            (false, STARTED_MS, delivered_ms + 1, false, false),
            (true, STARTED_MS, delivered_ms - 1, true, false),
            (true, 0, delivered_ms + 1, true, false),
        ] {
            let mut flow = flow(mx);
            flow.delivered(delivered_ms);
            flow.deferred(&attempt(&busy, accepted_ms, began_ms, is_first), delivered_ms + 30_000);
            assert_eq!(flow.fresh_from_ms() <= accepted_ms, is_fresh, "{mx} {accepted_ms} {began_ms} {is_first}");
        }
    }

    #[test]
    fn a_few_full_mailboxes_show_a_working_smart_host() {
        let (mut flow, full) = (flow(false), reply(452, 2));
        let is_fresh = (1..=5).map(|number| {
            let at_ms = STARTED_MS + number * 1000;
            flow.deferred(&attempt(&full, at_ms, at_ms, true), at_ms);
            flow.fresh_from_ms() <= at_ms
        });
        assert_eq!(is_fresh.collect::<Vec<_>>(), [false, false, false, false, true]);
    }

    #[test]
    fn unknown_addresses_by_mx_count_only_in_a_long_row() {
        for (mx, subject, expected) in [(true, 1, 2), (true, 4, 2), (true, 7, 12), (false, 1, 12)] {
            let (mut flow, refusal, now) = (flow(mx), reply(550, subject), Instant::now());
            (0..12).for_each(|_| flow.failed(&attempt(&refusal, STARTED_MS, STARTED_MS, true), STARTED_MS, now));
            let told = flow.tell("out", STARTED_MS, now);
            assert_eq!((told.failed, told.next_hop.as_str()), (expected, "hub.example:25"));
            assert_eq!(flow.tell("out", STARTED_MS + FAILURES_TOLD_MS, now).failed, 0);

            flow.take_census(Some(Arc::new(SendConnector::new("out, changed"))), Waiting::default(), STARTED_MS, now);
            assert_eq!(flow.tell("out", STARTED_MS, now).failed, 0);
        }
    }
}
