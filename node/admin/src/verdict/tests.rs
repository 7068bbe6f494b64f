//! The verdict on what three members have counted. No known cause helps it here.
#![allow(clippy::unwrap_used)]

use posthouse_policy::route::{RouteAuth, SendConnector, SendTls};
use posthouse_policy::state::{ClusterState, Versioned};

use super::*;

const NOW_MS: i64 = 1_800_000_000_000;
const HUB: &str = "hub.example:25";

fn member(routes: Vec<v1::RouteTrouble>) -> v1::MailFacts {
    let flow = v1::MailFlow { counted_secs_ago: Some(0), ..Default::default() };
    v1::MailFacts { routes, flow: Some(flow), listens_secs: 900, ..Default::default() }
}

fn route(flow: v1::RouteFlow) -> v1::MailFacts {
    member(vec![v1::RouteTrouble { route: "out".to_owned(), flow: Some(flow), ..Default::default() }])
}

/// A message for each letter, which is its domain. A capital letter is deferred by a reply.
fn due(letters: &str, secs: u64) -> v1::RouteFlow {
    let due = letters.chars().map(|letter| v1::DueMail {
        domain: format!("{letter}.example"),
        secs,
        is_deferred: letter.is_uppercase(),
    });
    let error = format!("{HUB} [10.0.0.7]: connection refused");
    v1::RouteFlow { waiting: letters.len() as u64, due: due.collect(), error, ..Default::default() }
}

fn by_hub(flow: v1::RouteFlow) -> v1::MailFacts {
    route(v1::RouteFlow { smart_hosts: vec![HUB.to_owned()], ..flow })
}

fn delivering() -> v1::RouteFlow {
    v1::RouteFlow { delivered_ms: NOW_MS - 2000, ..Default::default() }
}

fn judged_with(facts: Vec<v1::MailFacts>, fronts: Vec<v1::Front>, causes: Vec<Warning>) -> Verdict {
    judged_in(&ClusterState::default(), facts, fronts, causes)
}

fn judged_in(state: &ClusterState, facts: Vec<v1::MailFacts>, fronts: Vec<v1::Front>, causes: Vec<Warning>) -> Verdict {
    let members = (1..=facts.len()).map(|number| v1::Member { name: format!("n{number}"), ..Default::default() });
    let status = v1::ClusterStatusReply { members: members.collect(), fronts, healthy: true, ..Default::default() };
    let answer = |mail| Some(v1::MemberStatusReply { mail: Some(mail), queued: 1, ..Default::default() });
    let answers: Vec<_> = facts.into_iter().map(answer).collect();
    judge(&Survey { state, status: &status, answers: &answers }, causes, NOW_MS)
}

fn judged(facts: Vec<v1::MailFacts>) -> Verdict {
    judged_with(facts, Vec::new(), Vec::new())
}

#[test]
fn mail_waits_after_a_minute_without_a_delivery() {
    assert_eq!(judged(vec![by_hub(due("a", 59))]).word.as_str(), "quiet");
    let verdict = judged(vec![by_hub(due("a", 60)), by_hub(due("bc", 5))]);
    let risk = &verdict.found[0];
    assert_eq!(risk.text(), "3 messages wait for hub.example:25: connection refused; route out, on n1 and n2, for 1m");
    assert_eq!(
        (verdict.word.as_str(), risk.key().as_str(), risk.lasted_secs),
        ("waits", "waits_for_next_hop:hub.example:25", 60)
    );
}

#[test]
fn the_node_that_cannot_deliver_is_named() {
    let verdict = judged(vec![by_hub(delivering()), by_hub(due("ab", 130)), by_hub(delivering())]);
    let words = verdict.found[0].to_string();
    assert!(words.contains("on n2, for 2m; n1 and n3 deliver") && words.contains("drain n2 --move-queue"), "{words}");
}

#[test]
fn the_offered_test_takes_the_route_that_waits() {
    let (senders, connectors) = (["@corp.example".parse().unwrap()].into(), ["scanners".to_owned()].into());
    let out = SendConnector { senders, connectors, ..SendConnector::new("out") };
    let routes = Arc::new([("out".to_owned(), Versioned { revision: 1, value: Arc::new(out) })].into());
    let state = ClusterState { routes, ..ClusterState::default() };
    let words = judged_in(&state, vec![by_hub(due("a", 60))], Vec::new(), Vec::new()).found[0].to_string();
    assert!(words.contains("route test ADDRESS --connect --sender SENDER --connector scanners"), "{words}");
}

#[test]
fn only_a_refused_certificate_is_offered_for_a_pin() {
    let smart_hosts = vec![HUB.parse().unwrap()];
    let out = SendConnector { smart_hosts, tls: SendTls::Verified, ..SendConnector::new("out") };
    let routes = Arc::new([("out".to_owned(), Versioned { revision: 1, value: Arc::new(out) })].into());
    let state = ClusterState { routes, ..ClusterState::default() };
    let refused = "TLS handshake failed: its certificate is not from a trusted authority";
    for (cause, is_offered) in [(refused, true), ("connection refused", false), (&format!("421 {refused}"), false)] {
        let flow = v1::RouteFlow { error: format!("{HUB} [10.0.0.7]: {cause}"), ..due("a", 60) };
        let words = judged_in(&state, vec![by_hub(flow)], Vec::new(), Vec::new()).found[0].to_string();
        for command in ["-connect hub.example:25", "route set out --tls-ca-file smart-host.pem"] {
            assert_eq!(words.contains(command), is_offered, "{words}");
        }
    }
}

#[test]
fn only_a_password_that_is_refused_for_good_may_be_wrong() {
    let auth = Some(RouteAuth {
        user: "scan".to_owned(),
        sealed_password: posthouse_policy::secret::SealedSecret(String::new()),
        oauth: None,
    });
    let out = SendConnector { smart_hosts: vec![HUB.parse().unwrap()], auth, ..SendConnector::new("out") };
    let routes = Arc::new([("out".to_owned(), Versioned { revision: 1, value: Arc::new(out) })].into());
    let state = ClusterState { routes, ..ClusterState::default() };
    for (cause, is_offered) in [
        ("the smart host refused our login: 535 5.7.8 Username and Password not accepted", true),
        ("the smart host refused our login: 454 4.7.0 Too many login attempts", false),
        ("connection refused", false),
    ] {
        let flow = v1::RouteFlow { error: format!("{HUB} [10.0.0.7]: {cause}"), ..due("a", 60) };
        let words = judged_in(&state, vec![by_hub(flow)], Vec::new(), Vec::new()).found[0].to_string();
        assert_eq!(words.contains("route set out --auth-password-file FILE"), is_offered, "{words}");
    }
}

#[test]
fn a_route_by_mx_needs_several_domains() {
    for (first, second, waits) in [
        ("ab", "", false),
        ("ABCD", "", false),
        ("ab", "ab", false),
        ("abc", "", true),
        ("ab", "c", true),
        ("ABC", "DE", true),
    ] {
        let verdict = judged(vec![route(due(first, 90)), route(due(second, 90))]);
        assert_eq!(verdict.word.as_str() == "waits", waits, "{first} {second}");
    }
    let with_success = judged(vec![route(due("ab", 90)), route(due("c", 90)), route(delivering())]);
    assert!(with_success.found.is_empty(), "{with_success:?}");
}

#[test]
fn a_route_by_mx_for_one_domain_needs_only_that_domain() {
    for (space, letters, waits) in [("a.example", "a", true), ("a.example", "A", false), ("*.a.example", "a", false)] {
        let out = SendConnector { address_spaces: [space.parse().unwrap()].into(), ..SendConnector::new("out") };
        let routes = Arc::new([("out".to_owned(), Versioned { revision: 1, value: Arc::new(out) })].into());
        let state = ClusterState { routes, ..ClusterState::default() };
        let verdict = judged_in(&state, vec![route(due(letters, 90))], Vec::new(), Vec::new());
        assert_eq!(verdict.word.as_str() == "waits", waits, "{space} {letters}");
    }
}

#[test]
fn failures_count_on_one_node_and_on_all() {
    let failing = |failed, recent, failed_in_a_row| {
        let flow = Some(v1::RouteFlow { failed_in_a_row, ..Default::default() });
        member(vec![v1::RouteTrouble { route: "out".to_owned(), failed, recent, flow, ..Default::default() }])
    };
    let fails = |facts| judged(facts).found.iter().any(|risk| risk.kind == WarningKind::RouteFails);
    assert!(!fails(vec![failing(4, 4, 4)]));
    assert!(!fails(vec![failing(6, 20, 1), failing(6, 20, 1)]));
    assert!(fails(vec![failing(3, 3, 3), failing(2, 3, 2)]));
    assert!(fails(vec![failing(5, 20, 5), failing(0, 20, 0)]));
}

#[test]
fn what_is_not_counted_is_not_healthy() {
    let counted = |counted_secs_ago| v1::MailFacts {
        flow: Some(v1::MailFlow { counted_secs_ago, ..Default::default() }),
        ..member(Vec::new())
    };
    assert_eq!(
        [None, Some(60), Some(10)].map(|ago| judged(vec![counted(ago)]).word.as_str()),
        ["at_risk", "at_risk", "quiet"]
    );
}

#[test]
fn only_a_recent_delivery_is_called_flowing() {
    let delivered = |ago_ms| v1::MailFacts {
        flow: Some(v1::MailFlow { delivered_ms: NOW_MS - ago_ms, counted_secs_ago: Some(0), ..Default::default() }),
        ..member(Vec::new())
    };
    assert_eq!([1000, FLOWING_MS].map(|ago_ms| judged(vec![delivered(ago_ms)]).word.as_str()), ["flowing", "quiet"]);
}

#[test]
fn refusals_must_go_on() {
    for (refusals, first_secs_ago, last_secs_ago, is_refused) in
        [(3, 30, 1, true), (2, 30, 1, false), (50, 10, 1, false), (50, 200, 70, false), (3, 900, 300, true)]
    {
        let (noun, name, cause) = ("directory".to_owned(), "corp".to_owned(), "no answer".to_owned());
        let mut facts = member(Vec::new());
        facts.flow.as_mut().unwrap().refusing =
            vec![v1::Refusing { noun, name, refusals, first_secs_ago, last_secs_ago, cause }];
        let texts: Vec<String> = judged(vec![facts]).found.iter().map(Warning::text).collect();
        let expected = is_refused.then_some("logins of directory corp are refused on n1: no answer");
        assert_eq!(texts.first().map(String::as_str), expected, "{refusals} {first_secs_ago} {last_secs_ago}");
    }
}

#[test]
fn transfers_that_never_end_are_a_risk_unless_one_of_several_nodes_has_them() {
    // For each node, when its first transfer stopped; 0: none did.
    let judged = |since: &[u64]| {
        let member_with = |&first_secs_ago| {
            let (name, cause) = ("f1".to_owned(), "nothing more arrived".to_owned());
            let one = v1::Refusing { name, cause, refusals: 4, first_secs_ago, ..Default::default() };
            let mut facts = member(Vec::new());
            facts.flow.as_mut().unwrap().unfinished.extend((first_secs_ago > 0).then_some(one));
            Some(v1::MemberStatusReply { mail: Some(facts), ..Default::default() })
        };
        let answers: Vec<_> = since.iter().map(member_with).collect();
        let ready = |number| v1::Member { name: format!("n{number}"), ready: true, ..Default::default() };
        let members = (1..=since.len()).map(ready).collect();
        let status = v1::ClusterStatusReply { members, healthy: true, ..Default::default() };
        judge(&Survey { state: &ClusterState::default(), status: &status, answers: &answers }, Vec::new(), NOW_MS)
    };
    let keys = |since: &[u64]| judged(since).found.iter().map(Warning::key).collect::<String>();
    assert_eq!(keys(&[5, 5, 5]), "", "a front has died with its open transfers");
    assert_eq!(keys(&[0, 30, 0]), "node:unfinished:node/n2");
    assert_eq!(keys(&[30]), "refusing:f1");
    assert_eq!(
        judged(&[30, 0, 70]).found[0].text(),
        "messages through front f1 do not reach n1 and n3: 8 transfers of several devices have stopped in the last \
         1m 10s: nothing more arrived"
    );
}

/// A front with one node: that is up, not ready, or down. A capital letter has the virtual IP.
fn front(letter: char) -> v1::Front {
    let is_down = letter.eq_ignore_ascii_case(&'d');
    let backend = v1::FrontBackendStatus {
        node: "n1".to_owned(),
        up: !is_down,
        failures: u32::from(is_down),
        last_failure: "connection refused".to_owned(),
        services: vec![25],
        services_in_rotation: if letter.eq_ignore_ascii_case(&'u') { vec![25] } else { Vec::new() },
        ..Default::default()
    };
    let report = v1::FrontReport {
        listeners: vec![v1::FrontListener { service_port: 25, ..Default::default() }],
        backends: vec![backend],
        virtual_addresses: if letter.is_uppercase() { vec!["10.0.0.25".to_owned()] } else { Vec::new() },
        ..Default::default()
    };
    v1::Front { name: letter.to_string(), report: Some(report), ..Default::default() }
}

#[test]
fn mail_is_refused_if_devices_reach_no_front_with_a_node() {
    let judged =
        |letters: &str, causes| judged_with(vec![member(Vec::new())], letters.chars().map(front).collect(), causes);
    for (letters, is_refused) in [("u", false), ("n", false), ("du", false), ("dU", false), ("d", true), ("Du", true)] {
        assert_eq!(judged(letters, Vec::new()).word.as_str() == "refused", is_refused, "{letters}");
    }
    assert_eq!(judged("d", Vec::new()).found[0].text(), "d has no node for port 25: n1: connection refused");
    assert_eq!(judged("d", vec![Warning::new(WarningKind::NoNode, "all are drained")]).found.len(), 1);
}

#[test]
fn a_node_without_a_state_is_joining() {
    let status = v1::ClusterStatusReply { quorum: 1, ..Default::default() };
    let survey = Survey { state: &ClusterState::default(), status: &status, answers: &[] };
    let found = judge(&survey, causes::of_known_causes(&survey, Vec::new()), NOW_MS).found;
    let told: Vec<_> = found.iter().map(|risk| (risk.summary.as_str(), risk.remedies.len())).collect();
    assert_eq!(told, [("this node is joining", 0)]);
}
