#![allow(clippy::unwrap_used)]

use std::collections::VecDeque;
use std::net::IpAddr;

use posthouse_outbound::{ReplyClass, ReplyMeaning};
use posthouse_smtp::mail::ReversePath;
use posthouse_storage::spool::{CopyMark, Redirect};

use super::reachability::PROBE_INTERVAL_MS;
use super::*;
use crate::queue::QueueSettings;
use crate::queue::flow::census::Census;
use crate::queue::scheduling::failure_watch::MailScope;
use crate::queue::scheduling::refusal::Refusal;

const NOW: i64 = 1_000_000;

impl QueueIndex {
    /// Lets ids without a message wait for `destination`.
    pub(in crate::queue) fn pretend_unreached(&mut self, destination: DestinationId, count: u64) {
        (0..count).for_each(|id| _ = self.destinations.add_unreached(destination, MessageId(id)));
    }
}

fn domain(name: &str) -> Domain {
    Domain::parse(name).unwrap()
}

fn pending(name: &str, due_ms: i64, unreached: bool) -> PendingDomain {
    PendingDomain {
        domain: Some(domain(name)),
        due_ms,
        unreached,
        delay_notice_pending: true,
        recipients: Default::default(),
    }
}

fn arrival(id: u64, domains: &[&str]) -> Arrival {
    Arrival {
        id: MessageId(id),
        size: 10,
        sender: ReversePath::Null,
        original_sender: None,
        connector: "default".to_owned(),
        source: IpAddr::from([192, 0, 2, 1]),
        user: None,
        held: false,
        copy: CopyMark::NEVER,
        redirect: None,
        has_other_domains: false,
        domains: domains.iter().map(|name| pending(name, 0, false)).collect(),
    }
}

/// A job for that message on the first destination.
fn job(id: u64) -> Job {
    let (id, began) = (MessageId(id), Began::default());
    Job {
        id,
        destination: 0,
        route: None,
        mx_domain: None,
        domains: vec![],
        began,
        copy: CopyMark::NEVER,
        sender_today: None,
        siblings: None,
    }
}

fn index(attempts_max: usize) -> QueueIndex {
    QueueIndex::new(attempts_max)
}

/// One route per domain, with two connections.
fn route_per_domain(message: MessageFacts<'_>) -> Option<Arc<SendConnector>> {
    let mut route = SendConnector::new(message.domain.as_str());
    route.max_connections = 2;
    Some(Arc::new(route))
}

fn one_route(_: MessageFacts<'_>) -> Option<Arc<SendConnector>> {
    Some(Arc::new(SendConnector::new("all")))
}

fn no_route(_: MessageFacts<'_>) -> Option<Arc<SendConnector>> {
    None
}

fn jobs(index: &mut QueueIndex) -> Vec<(u64, Vec<String>)> {
    let jobs = all_jobs(index, NOW).into_iter();
    jobs.map(|job| (job.id.0, job.domains.iter().map(ToString::to_string).collect())).collect()
}

/// Takes every job, moving the clock on while destinations are throttled for a connection.
fn all_jobs(index: &mut QueueIndex, mut now_ms: i64) -> Vec<Job> {
    let mut jobs = Vec::new();
    loop {
        match index.next_job(now_ms) {
            Some(job) => jobs.push(job),
            None if index.throttled_until_ms.is_some_and(|due_ms| due_ms <= now_ms + 5) => now_ms += 5,
            None => return jobs,
        }
    }
}

#[test]
fn full_destination_delays_no_other() {
    let mut index = index(100);
    for id in 0..10 {
        index.add(arrival(id, &["slow.example"]));
    }
    index.add(arrival(99, &["quick.example"]));
    index.make_ready(1, &route_per_domain);
    let taken = jobs(&mut index);
    assert_eq!(taken.iter().filter(|(_, domains)| domains[0] == "slow.example").count(), 2);
    assert!(taken.iter().any(|(id, _)| *id == 99));
    assert_eq!(index.active(), 3);
}

#[test]
fn dead_destinations_leave_room_for_another() {
    // Each destination may have two attempts at a time, and no attempt ever ends.
    let mut index = index(20);
    let names: Vec<String> = (0..15).map(|index| format!("dead{index}.example")).collect();
    for (id, name) in (0..).zip(names.iter().chain(&names).chain(&names)) {
        index.add(arrival(id, &[name]));
    }
    index.make_ready(1, &route_per_domain);
    let stuck = jobs(&mut index).len();
    assert!((15..20).contains(&stuck), "{stuck}");
    index.add(arrival(99, &["quick.example"]));
    index.make_ready(1, &route_per_domain);
    assert_eq!(jobs(&mut index), [(99, vec!["quick.example".to_owned()])]);
}

#[test]
fn destinations_take_turns() {
    let mut index = index(2);
    for id in 0..6 {
        index.add(arrival(id, &[["a.example", "b.example", "c.example"][id as usize % 3]]));
    }
    index.make_ready(1, &route_per_domain);
    let mut order = Vec::new();
    let mut running = VecDeque::new();
    while let Some(job) = index.next_job(NOW).or_else(|| {
        let done: Job = running.pop_front()?;
        index.finish_job(&done, done.domains.iter().map(|domain| (domain.clone(), None)));
        index.end_attempt(done.destination);
        index.next_job(NOW)
    }) {
        order.push(job.domains[0].to_string().remove(0));
        running.push_back(job);
    }
    assert_eq!(order.iter().collect::<String>(), "abcabc");
}

#[test]
fn domains_of_one_route_share_a_job() {
    let mut index = index(10);
    index.add(arrival(1, &["a.example", "b.example"]));
    index.make_ready(1, &one_route);
    assert_eq!(jobs(&mut index), [(1, vec!["a.example".to_owned(), "b.example".to_owned()])]);
    let mut index = self::index(10);
    index.add(arrival(1, &["a.example", "b.example"]));
    index.make_ready(1, &route_per_domain);
    assert_eq!(jobs(&mut index).len(), 2);
    assert_eq!(index.count(MessageState::Active), 1);
    index.finish_job(&job(1), [(domain("a.example"), None)]);
    assert_eq!(index.len(), 1);
    index.finish_job(&job(1), [(domain("b.example"), Some(NextAttempt::at(500)))]);
    assert_eq!((index.count(MessageState::Retry), index.next_due_ms()), (1, Some(500)));
    index.make_ready(499, &route_per_domain);
    assert!(jobs(&mut index).is_empty());
    index.make_ready(500, &route_per_domain);
    assert_eq!(jobs(&mut index), [(1, vec!["b.example".to_owned()])]);
    index.finish_job(&job(1), [(domain("b.example"), None)]);
    assert_eq!((index.len(), index.bytes(), index.domains.len()), (0, 0, 0));
    assert_eq!(
        [MessageState::Active, MessageState::Ready, MessageState::Retry].map(|state| index.count(state)),
        [0; 3]
    );
}

#[test]
fn message_to_thousands_of_domains_is_split() {
    let mut index = index(10);
    let names: Vec<String> = (0..2500).map(|index| format!("d{index}.example")).collect();
    index.add(arrival(1, &names.iter().map(String::as_str).collect::<Vec<_>>()));
    index.add(arrival(2, &["x.example"]));
    index.make_ready(1, &one_route);
    assert_eq!(index.count(MessageState::Ready), 2);
    let jobs = all_jobs(&mut index, NOW);
    let sizes: Vec<_> = jobs.iter().map(|job| (job.id.0, job.domains.len())).collect();
    assert_eq!(sizes, [(1, 1000), (2, 1), (1, 1000), (1, 500)]);
    for job in &jobs {
        index.finish_job(job, job.domains.iter().map(|domain| (domain.clone(), None)));
        index.end_attempt(job.destination);
    }
    assert_eq!((index.len(), index.domains.len()), (0, 0), "each domain was taken once");
    assert_eq!(
        [MessageState::Active, MessageState::Ready, MessageState::Retry].map(|state| index.count(state)),
        [0; 3]
    );
}

#[test]
fn new_route_makes_only_its_messages_due() {
    let only_a = |message: MessageFacts<'_>| {
        if message.domain.as_str() == "a.example" { route_per_domain(message) } else { None }
    };
    for is_active in [false, true] {
        let mut index = index(10);
        index.add(arrival(1, &["a.example"]));
        index.add(arrival(2, &["b.example"]));
        index.make_ready(1, &no_route);
        assert_eq!(jobs(&mut index).len(), 2);
        if is_active {
            index.change_routes(100, &no_route, &only_a);
        }
        for (id, name) in [(1, "a.example"), (2, "b.example")] {
            index.finish_job(&job(id), [(domain(name), Some(NextAttempt::at(9_000)))]);
        }
        if !is_active {
            index.change_routes(100, &no_route, &only_a);
        }
        index.make_ready(100, &only_a);
        assert_eq!(jobs(&mut index), [(1, vec!["a.example".to_owned()])], "{is_active}");
    }
}

#[test]
fn a_long_list_leaves_attempts_to_others() {
    let names: Vec<String> = (0..450).map(|number| format!("d{number}.example")).collect();
    let mut index = index(300);
    index.add(arrival(1, &names.iter().map(String::as_str).collect::<Vec<_>>()));
    index.add(arrival(2, &["printer.example"]));
    let mut now_ms = NOW;
    for expected in [201, 200, 50] {
        index.make_ready(now_ms, &route_per_domain);
        let running = all_jobs(&mut index, now_ms);
        assert_eq!(running.len(), expected);
        now_ms += LIST_INTERVAL_MS;
        index.make_ready(now_ms, &route_per_domain);
        assert!(index.next_job(now_ms).is_none());
        for job in running {
            index.finish_job(&job, [(job.domains[0].clone(), None)]);
            index.end_attempt(job.destination);
        }
        now_ms += LIST_INTERVAL_MS;
    }
    assert_eq!(index.len(), 0);
}

#[test]
fn clock_set_back_delays_no_message() {
    let mut index = index(10);
    index.add(arrival(1, &["a.example", "b.example"]));
    index.make_ready(NOW, &one_route);
    let job = index.next_job(NOW).unwrap();
    for (name, wait_ms) in [("a.example", 60_000), ("b.example", 90_000)] {
        index.finish_job(&job, [(domain(name), Some(NextAttempt::at(NOW + wait_ms)))]);
    }
    index.end_attempt(job.destination);
    // The clock was an hour ahead while the message was deferred.
    let now = NOW - 3_600_000;
    index.clock_set_back(3_600_000);
    assert_eq!(index.next_due_ms(), Some(now + 60_000));
    index.make_ready(now + 59_999, &one_route);
    assert!(index.next_job(now + 59_999).is_none());
    for (wait_ms, name) in [(60_000, "a.example"), (90_000, "b.example")] {
        index.make_ready(now + wait_ms, &one_route);
        assert_eq!(index.next_job(now + wait_ms).unwrap().domains, [domain(name)]);
    }
}

#[test]
fn ready_message_follows_a_changed_route() {
    let mut index = index(10);
    index.add(arrival(1, &["a.example"]));
    index.make_ready(1, &no_route);
    assert_eq!(index.count(MessageState::Ready), 1);
    index.change_routes(2, &no_route, &one_route);
    index.make_ready(2, &one_route);
    let job = index.next_job(NOW).unwrap();
    assert_eq!(job.route.unwrap().name, "all");
    assert!(index.next_job(NOW).is_none());
}

#[test]
fn a_refusal_of_the_old_route_holds_nothing_on_the_new_one() {
    let corrected = |message: MessageFacts<'_>| {
        let mut route = (*one_route(message)?).clone();
        "corrected".clone_into(&mut route.comment);
        Some(Arc::new(route))
    };
    for is_corrected in [false, true] {
        let mut index = index(10);
        (1..=2).for_each(|id| index.add(arrival(id, &["a.example"])));
        index.make_ready(NOW, &one_route);
        let job = index.next_job(NOW).unwrap();
        if is_corrected {
            index.change_routes(NOW, &one_route, &corrected);
            index.make_ready(NOW, &corrected);
        }
        let meaning = ReplyMeaning { class: ReplyClass::Sender, reason: "the account may not send as this sender" };
        let refusal = Refusal::new("hub.example:25", meaning);
        let is_news =
            index.watch(&job, |watch| watch.sparing.refused((job.id, &MailScope::default()), refusal, true, NOW));
        assert_eq!((is_news.is_some(), index.next_job(NOW).is_some()), (!is_corrected, is_corrected));
    }
}

#[test]
fn lower_connection_limit_applies_at_once() {
    let narrow = |message: MessageFacts<'_>| {
        let mut route = (*route_per_domain(message)?).clone();
        route.max_connections = 1;
        Some(Arc::new(route))
    };
    let mut index = index(10);
    (0..10).for_each(|id| index.add(arrival(id, &["x.example"])));
    index.make_ready(NOW, &route_per_domain);
    let destination = all_jobs(&mut index, NOW)[0].destination;
    assert_eq!(index.active(), 2);
    index.change_routes(NOW, &route_per_domain, &narrow);
    index.make_ready(NOW, &narrow);
    assert!(index.next_job_for(destination, NOW).is_none(), "one of the two ends");
    index.end_attempt(destination);
    assert!(index.next_job_for(destination, NOW).is_some(), "the other goes on");
    assert!(all_jobs(&mut index, NOW).is_empty());
}

#[test]
fn redirect_applies_to_its_domains_until_removed() {
    let mut index = index(10);
    index.add(arrival(1, &["a.example", "b.example"]));
    index.add(arrival(2, &["a.example"]));
    index.make_ready(1, &one_route);
    let to = |domains: &[&str]| Redirect {
        to: "10.1.2.3:26".to_owned(),
        domains: domains.iter().map(|name| domain(name)).collect(),
        at_ms: 0,
        by: "admin".to_owned(),
        before: Vec::new(),
    };
    index.redirect(&[MessageId(1)], &to(&["a.example"]), 2);
    assert_eq!(index.count(MessageState::Retry), 1);
    index.make_ready(2, &one_route);
    let hosts =
        |job: &Job| job.route.as_ref().map(|route| route.smart_hosts.iter().map(|host| host.address()).collect());
    let mut jobs: Vec<(u64, String, Vec<String>)> = all_jobs(&mut index, NOW)
        .into_iter()
        .map(|job| (job.id.0, job.domains[0].to_string(), hosts(&job).unwrap()))
        .collect();
    jobs.sort();
    let there = vec!["10.1.2.3:26".to_owned()];
    let part = |id, name: &str, hosts: &[String]| (id, name.to_owned(), hosts.to_vec());
    assert_eq!(jobs, [part(1, "a.example", &there), part(1, "b.example", &[]), part(2, "a.example", &[])]);
    // Running attempts finish, then the messages take their routes again.
    index.redirect(&[MessageId(1)], &Redirect::default(), 3);
    for name in ["a.example", "b.example"] {
        index.finish_job(&job(1), [(domain(name), Some(NextAttempt::at(4)))]);
    }
    index.make_ready(4, &one_route);
    let again = all_jobs(&mut index, NOW).remove(0);
    assert_eq!((again.id.0, hosts(&again), again.domains.len()), (1, Some(vec![]), 2));
    index.remove(MessageId(1));
    index.remove(MessageId(2));
    assert_eq!(index.origins.len(), 0);
}

#[test]
fn active_message_is_redirected_once_deferred() {
    let mut index = index(10);
    index.add(arrival(1, &["a.example"]));
    index.make_ready(NOW, &one_route);
    let before = index.next_job(NOW).unwrap();
    let there = Redirect { to: "10.1.2.3:26".to_owned(), ..Redirect::default() };
    index.redirect(&[before.id], &there, NOW);
    let put_off = |index: &mut QueueIndex, job: &Job| {
        index.finish_job(job, [(domain("a.example"), Some(NextAttempt::at(NOW + 900_000)))]);
        index.end_attempt(job.destination);
        index.make_ready(NOW, &one_route);
        index.next_job(NOW)
    };
    let next = put_off(&mut index, &before).unwrap();
    assert_eq!(next.route.as_ref().unwrap().smart_hosts[0].address(), there.to);
    assert!(put_off(&mut index, &next).is_none(), "after that the normal schedule applies");
}

#[test]
fn message_removed_during_an_attempt_stays_removed() {
    let mut index = index(10);
    index.add(arrival(1, &["a.example"]));
    index.make_ready(1, &one_route);
    let job = index.next_job(NOW).unwrap();
    assert!(index.remove(job.id));
    index.finish_job(&job, [(domain("a.example"), Some(NextAttempt::at(5)))]);
    index.end_attempt(job.destination);
    assert_eq!((index.len(), index.active()), (0, 0));
    index.make_ready(10, &one_route);
    assert!(index.next_job(NOW).is_none());
}

#[test]
fn index_needs_about_a_hundred_bytes_per_message() {
    // Tree nodes are two thirds full on average; a heap entry and the header of an allocation are added.
    let node = (size_of::<MessageId>() + size_of::<IndexEntry>()) * 3 / 2;
    let each = node + size_of::<DomainPart>() + 16 + size_of::<(i64, MessageId)>();
    assert!(each <= 130, "{each}");
}

/// One route by MX for everything, at most two connections per domain.
fn by_mx(_: MessageFacts<'_>) -> Option<Arc<SendConnector>> {
    let mut route = SendConnector::new("mx");
    (route.mx, route.max_connections) = (true, 2);
    Some(Arc::new(route))
}

#[test]
fn each_mx_domain_is_a_destination() {
    let mut index = index(100);
    for id in 0..10 {
        index.add(arrival(id, &["dead.example", "also-dead.example"]));
    }
    index.add(arrival(99, &["quick.example"]));
    index.make_ready(1, &by_mx);
    let jobs = all_jobs(&mut index, NOW);
    let to = |name: &str| jobs.iter().filter(|job| job.mx_domain == Some(domain(name))).count();
    assert_eq!((to("dead.example"), to("also-dead.example"), to("quick.example")), (2, 2, 1));
}

#[test]
fn dead_name_servers_leave_room_for_smart_hosts() {
    let mut index = index(20);
    for id in 0..100 {
        index.add(arrival(id, &[&format!("dead{id}.example")]));
    }
    index.make_ready(1, &by_mx);
    assert_eq!(jobs(&mut index).len(), 15);
    index.add(arrival(100, &["corp.example"]));
    index.make_ready(1, &one_route);
    assert_eq!(jobs(&mut index), [(100, vec!["corp.example".to_owned()])]);
}

#[test]
fn unused_destinations_are_removed() {
    let mut index = index(1000);
    for id in 0..100 {
        index.add(arrival(id, &[&format!("d{id}.example")]));
    }
    index.make_ready(1, &by_mx);
    let jobs = all_jobs(&mut index, NOW);
    assert_eq!((jobs.len(), index.destinations.len()), (100, 100));
    for job in &jobs {
        index.finish_job(job, job.domains.iter().map(|domain| (domain.clone(), None)));
        index.end_attempt(job.destination);
    }
    assert!(index.next_job(NOW).is_none());
    assert_eq!((index.destinations.len(), index.domains.len(), index.origins.len()), (0, 0, 0));
}

#[test]
fn flooding_device_does_not_starve_others() {
    let mut index = index(1);
    for id in 0..1000 {
        index.add(arrival(id, &["x.example"]));
    }
    let other = Arrival { source: IpAddr::from([192, 0, 2, 2]), ..arrival(5000, &["x.example"]) };
    index.add(other);
    index.make_ready(1, &one_route);
    let first = index.next_job(NOW).unwrap();
    let second = index.next_job_for(first.destination, NOW).unwrap();
    assert_eq!((first.id.0, second.id.0), (0, 5000), "the other device is next");
}

#[test]
fn rate_limit_throttles_one_destination() {
    let rated = |_: MessageFacts<'_>| {
        let mut route = SendConnector::new("slow");
        route.rate_per_minute = 60;
        Some(Arc::new(route))
    };
    let mut index = index(1000);
    for id in 0..100 {
        index.add(arrival(id, &["x.example"]));
    }
    index.make_ready(1, &rated);
    assert_eq!(jobs(&mut index).len(), 10, "ten seconds' worth are sent at once");
    let due = index.next_due_ms().unwrap();
    assert!((NOW + 900..=NOW + 1100).contains(&due), "{due}");
    assert!(index.next_job(due - 100).is_none());
    assert!(index.next_job(due).is_some());
    assert!(index.next_job(due).is_none());
}

#[test]
fn throttled_destination_gets_no_turn() {
    let rated = |_: MessageFacts<'_>| {
        let mut route = SendConnector::new("slow");
        route.rate_per_minute = 1;
        Some(Arc::new(route))
    };
    let mut index = index(1000);
    for id in 0..3 {
        index.add(arrival(id, &["x.example"]));
    }
    index.make_ready(1, &rated);
    assert!(index.next_job(NOW).is_some());
    assert_eq!(index.destinations.next_turn(1000, NOW), None);
    assert_eq!(index.destinations.take_throttled_until(), Some(NOW + 60_001));
}

#[test]
fn unlimited_messages_do_not_count_against_a_new_rate() {
    let with = |rate_per_minute| {
        let mut route = SendConnector::new("slow");
        route.rate_per_minute = rate_per_minute;
        let route = Arc::new(route);
        move |_: MessageFacts<'_>| Some(Arc::clone(&route))
    };
    let mut index = index(1000);
    let mut id = 0;
    let mut put = |index: &mut QueueIndex, messages: u64, rate_per_minute: u32| {
        for _ in 0..messages {
            index.add(arrival(id, &["x.example"]));
            id += 1;
        }
        index.make_ready(1, &with(rate_per_minute));
    };
    put(&mut index, 10, 60);
    let destination = index.next_job(NOW).unwrap().destination;
    while index.next_job_for(destination, NOW).is_some() {}
    // An administrator removes the rate limit, and sets it again while connections are open.
    put(&mut index, 1000, 0);
    while index.next_job_for(destination, NOW).is_some() {}
    put(&mut index, 10, 60);
    assert!(index.next_job_for(destination, NOW).is_none(), "ten seconds' worth were sent at once");
    assert!(index.next_job_for(destination, NOW + 1100).is_some());
}

#[test]
fn successful_connection_makes_waiting_messages_due() {
    let mut index = index(10);
    for (id, name) in [(1, "a.example"), (2, "a.example"), (3, "b.example")] {
        index.add(arrival(id, &[name]));
    }
    index.make_ready(1, &by_mx);
    let jobs = all_jobs(&mut index, NOW);
    for job in &jobs {
        // Message 2 was deferred by the next hop: it keeps its own time.
        let again = NextAttempt { due_ms: NOW + 900_000, unreached: job.id.0 != 2 };
        index.finish_job(job, [(job.domains[0].clone(), Some(again))]);
        index.end_attempt(job.destination);
    }
    index.add(arrival(4, &["a.example"]));
    index.make_ready(NOW + 1, &by_mx);
    let probe = index.next_job(NOW + 1).unwrap();
    assert_eq!(probe.id.0, 4);
    index.destination_reached(probe.destination, NOW + 1);
    index.make_ready(NOW + 1, &by_mx);
    let woken: Vec<u64> = all_jobs(&mut index, NOW + 1).iter().map(|job| job.id.0).collect();
    assert_eq!(woken, [1]);
}

#[test]
fn one_message_probes_a_destination_after_restart() {
    let mut index = index(10);
    for (id, name, unreached) in
        [(1, "a.example", true), (2, "a.example", true), (3, "b.example", true), (4, "a.example", false)]
    {
        let domains = vec![pending(name, NOW + 900_000, unreached)];
        index.add(Arrival { domains, ..arrival(id, &[]) });
    }
    // Message 5 waits for one next hop only; the other one deferred it.
    let domains = vec![pending("a.example", NOW + 900_000, true), pending("c.example", NOW + 900_000, false)];
    index.add(Arrival { domains, ..arrival(5, &[]) });
    let tried = |index: &mut QueueIndex, now_ms| {
        index.resume_unreached(now_ms, &by_mx);
        index.make_ready(now_ms, &by_mx);
        all_jobs(index, now_ms)
    };
    let probes = tried(&mut index, NOW);
    assert_eq!(probes.iter().map(|job| job.id.0).collect::<Vec<_>>(), [1]);
    // Destinations are probed one after another, because all may be dead.
    let other = tried(&mut index, NOW + PROBE_INTERVAL_MS);
    assert_eq!(other.iter().map(|job| job.id.0).collect::<Vec<_>>(), [3]);
    index.destination_reached(probes[0].destination, NOW + PROBE_INTERVAL_MS);
    index.end_attempt(probes[0].destination);
    // Message 4 was deferred by the next hop: it keeps its own time.
    let woken = tried(&mut index, NOW + PROBE_INTERVAL_MS);
    let woken: Vec<_> = woken.iter().map(|job| (job.id.0, job.domains.clone())).collect();
    assert_eq!(woken, [(2, vec![domain("a.example")]), (5, vec![domain("a.example")])]);
}

#[test]
fn domains_of_one_destination_are_probed_together() {
    let mut index = index(10);
    let domains = ["a.example", "b.example"].map(|name| pending(name, NOW + 900_000, true)).to_vec();
    index.add(Arrival { domains, ..arrival(1, &[]) });
    index.resume_unreached(NOW, &one_route);
    index.make_ready(NOW, &one_route);
    assert_eq!(jobs(&mut index), [(1, vec!["a.example".to_owned(), "b.example".to_owned()])]);
}

#[test]
fn domains_keep_their_own_retry_times() {
    let mut index = index(10);
    let domains = vec![pending("a.example", NOW, false), pending("b.example", NOW + 10, false)];
    index.add(Arrival { domains, ..arrival(1, &[]) });
    index.make_ready(NOW, &route_per_domain);
    let first = index.next_job(NOW).unwrap();
    index.finish_job(&first, [(domain("a.example"), None)]);
    index.end_attempt(first.destination);
    assert_eq!(index.next_due_ms(), Some(NOW + 10));
    index.make_ready(NOW + 10, &route_per_domain);
    assert_eq!(index.next_job(NOW + 10).unwrap().domains, [domain("b.example")]);
}

#[test]
fn connections_are_added_when_the_next_hop_is_slow() {
    let mut index = index(100);
    for id in 0..30 {
        index.add(arrival(id, &["a.example"]));
    }
    index.make_ready(NOW, &one_route);
    // Thirty messages are too many for three connections.
    let first = std::iter::from_fn(|| index.next_job(NOW)).count();
    assert_eq!((first, index.next_due_ms()), (4, Some(NOW + 5)));
    assert!(index.next_job_for(0, NOW + 4).is_some(), "a connection is free");
    assert_eq!(index.next_job(NOW + 5).map(|job| job.id), None, "the others wait for a connection");
    assert!(index.next_job(NOW + 10).is_some(), "none became free");
    index.keep_idle(0);
    assert_eq!(index.next_job(NOW + 10).map(|job| job.id), None, "one that rests goes on idle");
}

#[test]
fn refused_connection_lowers_the_limit() {
    let mut index = index(100);
    for id in 0..100 {
        index.add(arrival(id, &["a.example"]));
    }
    index.make_ready(NOW, &one_route);
    let (first, second) = (index.next_job(NOW).unwrap(), index.next_job(NOW).unwrap());
    assert!(index.connection_refused(&second, NOW));
    index.end_attempt(second.destination);
    assert!(index.next_job(NOW).is_none() && index.count(MessageState::Active) == 1);
    assert!(index.next_job_for(first.destination, NOW).is_some(), "the open connection is still used");
    index.keep_idle(first.destination);
    assert!(index.next_job(NOW).is_some(), "also after it was idle");
    index.release_idle(first.destination);
    // One more is tried after half a second; a connection that ended is replaced at once.
    let again = index.next_job(NOW + 500).unwrap();
    assert!(index.next_job(NOW + 500).is_none());
    assert!(index.connection_refused(&again, NOW + 501));
    index.end_attempt(again.destination);
    assert!(index.next_job(NOW + 501).is_none());
    index.end_attempt(first.destination);
    let again = index.next_job(NOW + 501).unwrap();
    assert!(index.connection_refused(&again, NOW + 30_499));
    assert!(!index.connection_refused(&again, NOW + 30_501), "no message was taken for thirty seconds");
    index.next_job_for(first.destination, NOW);
    assert!(index.connection_refused(&again, NOW + 30_501));
}

#[test]
fn refused_connection_is_retried_at_intervals() {
    let mut index = index(100);
    index.add(arrival(1, &["b.example"]));
    index.make_ready(NOW, &by_mx);
    for tries in 0..60 {
        let job = index.next_job(NOW + tries * 500).unwrap();
        assert!(index.connection_refused(&job, NOW + tries * 500));
        index.end_attempt(job.destination);
        index.make_ready(NOW + tries * 500, &by_mx);
        assert!(index.next_job(NOW + tries * 500 + 499).is_none());
        assert_eq!(index.next_due_ms(), Some(NOW + (tries + 1) * 500));
    }
    let job = index.next_job(NOW + 30_000).unwrap();
    assert!(!index.connection_refused(&job, NOW + 30_000));
}

#[test]
fn removed_message_leaves_no_destination_behind() {
    let mut index = index(10);
    for id in [1, 2] {
        index.add(arrival(id, &["a.example"]));
    }
    index.make_ready(1, &by_mx);
    while let Some(job) = index.next_job(NOW) {
        let again = NextAttempt { due_ms: NOW + 900_000, unreached: true };
        index.finish_job(&job, [(domain("a.example"), Some(again))]);
        index.end_attempt(job.destination);
    }
    assert_eq!(index.destinations.len(), 1);
    let returned = index.take_message(MessageId(1)).unwrap();
    index.finish_job(&returned, [(domain("a.example"), None)]);
    index.finish_job(&job(2), [(domain("a.example"), None)]);
    assert_eq!((index.len(), index.destinations.len()), (0, 0));
}

#[test]
fn active_message_is_held_after_its_attempt() {
    let mut index = index(10);
    index.add(arrival(1, &["a.example"]));
    index.add(Arrival { held: true, ..arrival(2, &["a.example"]) });
    index.make_ready(1, &one_route);
    let job = index.next_job(NOW).unwrap();
    assert_eq!((job.id.0, index.count(MessageState::Held)), (1, 1));
    index.hold(&[MessageId(1)], true, NOW);
    assert_eq!(index.count(MessageState::Active), 1);
    index.finish_job(&job, [(domain("a.example"), Some(NextAttempt::at(NOW)))]);
    assert_eq!(index.count(MessageState::Held), 2);
    index.end_attempt(job.destination);
    index.make_ready(NOW + 1, &one_route);
    assert!(index.next_job(NOW).is_none());
    index.hold(&[MessageId(1), MessageId(2)], false, NOW);
    index.make_ready(NOW + 1, &one_route);
    assert_eq!(jobs(&mut index).len(), 2);
}

/// One check for overdue messages.
fn overdue(index: &mut QueueIndex, now_ms: i64) -> Vec<Job> {
    index.take_overdue(MessageId(0), now_ms, &QueueSettings::default()).0
}

#[test]
fn delayed_message_is_reported_once_and_keeps_its_turn() {
    let accepted_ms = MessageId(1).made_at_ms();
    let (late_ms, over_ms) = (accepted_ms + 4 * 3_600_000, accepted_ms + 5 * 24 * 3_600_000);
    let young = MessageId::first_at(late_ms).0;
    let mut index = index(10);
    for id in [1, 2, 3, young] {
        index.add(arrival(id, &["a.example", "b.example"]));
    }
    index.make_ready(accepted_ms, &one_route);
    assert_eq!(index.next_job(accepted_ms).unwrap().id, MessageId(1));
    let ids = |jobs: &[Job]| jobs.iter().map(|job| job.id.0).collect::<Vec<_>>();
    assert!(overdue(&mut index, late_ms).is_empty(), "they may be sent before the next check");
    let late = overdue(&mut index, late_ms);
    assert_eq!(ids(&late), [2, 3]);
    for job in &late {
        index.delay_notice_sent(job);
        index.finish_job(job, job.domains.iter().map(|domain| (domain.clone(), Some(NextAttempt::at(late_ms)))));
    }
    index.make_ready(late_ms, &one_route);
    assert!((0..3).all(|_| overdue(&mut index, late_ms + 60_000).is_empty()), "their senders were notified");
    assert_eq!(index.next_job(late_ms).unwrap().id, MessageId(2), "before newer messages");
    assert_eq!(ids(&overdue(&mut index, over_ms)), [3, young], "an active message is not returned");
    assert!(all_jobs(&mut index, over_ms).is_empty(), "a message that is returned is not sent");
}

#[test]
fn expired_message_is_tried_before_it_is_returned() {
    let accepted_ms = MessageId(1).made_at_ms();
    let over_ms = accepted_ms + 6 * 24 * 3_600_000;
    let mut index = index(10);
    for id in 1..=3 {
        index.add(arrival(id, &["a.example", "b.example"]));
    }
    index.hold(&[MessageId(1)], true, accepted_ms);
    index.make_ready(accepted_ms, &by_mx);
    assert!(overdue(&mut index, accepted_ms).is_empty());
    index.hold(&[MessageId(2)], true, accepted_ms);
    // Found in the spool after the node was off for days.
    index.add(arrival(4, &["c.example"]));
    index.hold(&[MessageId(1), MessageId(2)], false, over_ms);
    index.make_ready(over_ms, &by_mx);
    let late: Vec<Job> = (0..3).flat_map(|_| overdue(&mut index, over_ms)).collect();
    let late: Vec<(MessageId, usize)> = late.iter().map(|job| (job.id, job.domains.len())).collect();
    assert_eq!(late, [(MessageId(3), 2)], "it was ready all the time, for both domains");
    assert_eq!(all_jobs(&mut index, over_ms).len(), 5, "the others are tried");
}

#[test]
fn waiting_messages_are_counted_by_route() {
    let mut index = index(100);
    for id in 1..=3 {
        index.add(arrival(id, &["a.example"]));
    }
    index.add(arrival(4, &["a.example", "b.example", "c.example"]));
    index.make_ready(1, &route_per_domain);
    // Not due yet: its route is the one that it would take now. Held messages wait for a person, not for a route.
    index.add(Arrival { domains: vec![pending("b.example", NOW, false)], ..arrival(5, &[]) });
    index.add(Arrival { held: true, ..arrival(6, &["b.example"]) });
    let (mut census, mut next) = (Census::default(), Some(MessageId(0)));
    while let Some(from) = next {
        next = index.count_waiting(from, 2, &route_per_domain, &mut census);
    }
    let found = census.waiting.iter().map(|(name, found)| (name.as_str(), found.messages, found.oldest.unwrap().0));
    assert_eq!(found.collect::<Vec<_>>(), [("a.example", 4, 1), ("b.example", 2, 4), ("c.example", 1, 4)]);

    let redirect = |_: MessageFacts<'_>| {
        let host = "10.0.0.9:25".parse().unwrap();
        Some(Arc::new(SendConnector::redirected(Some(&SendConnector::new("partner")), host)))
    };
    assert_eq!(Vec::from_iter(index.routes_of(MessageId(5), &redirect)), ["partner"], "an address is never a label");
}

#[test]
fn mail_that_waits_on_purpose_is_not_due() {
    let due_domains = |route: SendConnector, is_tried: bool, started_ms| {
        let (mut index, route) = (index(100), Arc::new(route));
        let find = |_: MessageFacts<'_>| Some(Arc::clone(&route));
        index.add(arrival(1, &["a.example"]));
        index.add(arrival(2, &["b.example"]));
        index.add(Arrival { held: true, ..arrival(3, &["c.example"]) });
        index.make_ready(1, &find);
        if is_tried {
            let job = index.next_job(1).unwrap();
            index.finish_job(&job, job.domains.iter().map(|domain| (domain.clone(), Some(NextAttempt::at(NOW)))));
        }
        let mut census = Census { started_ms, ..Census::default() };
        index.count_waiting(MessageId(0), 10, &find, &mut census);
        census.waiting["out"].due.iter().map(|due| due.domain.to_string()).collect::<Vec<_>>()
    };
    let route = || SendConnector::new("out");
    assert_eq!(due_domains(route(), true, 0), ["a.example", "b.example"]);
    assert_eq!(due_domains(route(), true, i64::MAX), ["b.example"], "the route has worked since a.example came");
    assert_eq!(due_domains(SendConnector { rate_per_minute: 1, ..route() }, true, 0), ["a.example"]);
    assert_eq!(due_domains(SendConnector { mx: true, ..route() }, false, i64::MAX), [""; 0]);
}
