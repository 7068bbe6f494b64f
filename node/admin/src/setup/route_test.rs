//! Tests where a message would go, and whether the next hop would take it from each node. No message is sent.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use posthouse_client::advice::warning_out;
use posthouse_core::queue::{RouteTest, TestDepth};
use posthouse_outbound::ConnectStage;
use posthouse_outbound::own_ip;
use posthouse_policy::advice::{Warning, command};
use posthouse_policy::route::{MessageFacts, OAuthGrant, SendConnector, SmartHost};
use posthouse_policy::state::{ClusterState, Member};
use posthouse_proto::words::TestStage;
use posthouse_proto::{rpc, v1};
use posthouse_runtime::hosts::host_and_port;
use posthouse_smtp::mail::{Domain, Mailbox, ReversePath};
use tokio::time::Instant;
use tonic::Status;

use super::test_message;
use crate::config::route::destination;
use crate::context::Context;
use crate::peers;
use crate::problem::{internal, reject};
use crate::risk_words::{dane_is_off, listed, with_other_ehlo_name};
use crate::words;

/// The longest test of a route. A next hop has five minutes for its greeting.
const PATIENCE_MAX: Duration = Duration::from_secs(600);
/// The part of the time that is left for another node's answer to arrive, at most.
const ANSWER_TIME: Duration = Duration::from_secs(1);
/// Another node that is silent must not take all the time of a long test.
const OTHER_NODE_MAX: Duration = Duration::from_secs(40);

pub(super) const LOGIN_NOT_REPEATED: &str =
    "the other nodes did not try the login, because that could lock the account";

/// Finds the route and next hops that a message would take, and with `connect` tries them.
pub(crate) async fn test(context: &Context, request: v1::TestRouteRequest) -> Result<v1::TestRouteReply, Status> {
    let recipient = parse_address(&request.recipient)?;
    let sender = Some(&request.sender).filter(|text| !bare(text).is_empty()).map(|text| parse_address(text));
    let sender = sender.transpose()?;
    let view = context.view();
    let domain = recipient.domain();
    let reverse_path = sender.clone().map_or(ReversePath::Null, ReversePath::Mailbox);
    let mut reply =
        v1::TestRouteReply { node: context.node_name.clone(), revision: view.revision, ..Default::default() };
    let Some(route) = view.routes.find(MessageFacts { domain, sender: &reverse_path, connector: &request.connector })
    else {
        reply.verdict = format!("no route for {domain}: it would wait (posthousectl route add)");
        return Ok(reply);
    };

    let patience = Some(Duration::from_millis(request.timeout_ms)).filter(|time| !time.is_zero());
    let patience = patience.map_or(PATIENCE_MAX, |time| time.min(PATIENCE_MAX));
    let until = Instant::now() + patience;
    let depth = if request.connect { up_to(context, route, sender, recipient.clone()) } else { TestDepth::Names };
    let here = try_route(context, Arc::clone(route), domain.clone(), depth, patience);
    let mut warnings = Vec::new();
    let (tested, others) = if !request.connect || request.this_node_only {
        (here.await?, Vec::new())
    } else if route.auth.is_none() {
        let (tested, others) = tokio::join!(here, on_all_at_once(context, &request, until));
        (tested?, others)
    } else {
        let tested = here.await?;
        let obstacle = not_on_other_nodes(route, &tested, until).filter(|_| view.state.members.len() > 1);
        let others = if obstacle.is_none() { on_each_in_turn(context, &request, until).await } else { Vec::new() };
        let is_cut_short = obstacle.is_none() && others.len() + 1 < view.state.members.len();
        let obstacle = obstacle.or_else(|| is_cut_short.then_some(LOGIN_NOT_REPEATED));
        warnings.extend(obstacle.map(Warning::remark));
        (tested, others)
    };

    let outbound = context.queue.outbound();
    let without_dnssec = outbound.without_dnssec().filter(|_| route.uses_dane(view.state.settings.dane));
    warnings.extend(without_dnssec.map(|servers| dane_is_off(&context.node_name, &servers)));
    warnings.extend(ehlo_warning(&view.state, route, &outbound.fqdn, &tested.verdict));
    reply.route.clone_from(&route.name);
    reply.results.extend(request.connect.then(|| result(context, route, domain, &tested)));
    describe(&mut reply, tested);
    for (node, answer) in others {
        match answer {
            Some(other) => add_other_node(&mut reply, other),
            None => warnings.push(Warning::remark(format!("{node} did not answer in time, and was not tested"))),
        }
    }
    reply.results.sort_by(|one, other| one.node.cmp(&other.node));
    note_detour(&mut reply);
    warnings.extend(nodes_to_allow(&view.state, route, &reply.results));
    warnings.extend(refused_names(&reply.results).map(|warning| with_other_ehlo_name(warning, &route.name)));
    reply.warnings = warnings.iter().map(ToString::to_string).collect();
    reply.warning_details = warnings.iter().map(warning_out).collect();
    Ok(reply)
}

fn bare(text: &str) -> &str {
    text.trim().trim_start_matches('<').trim_end_matches('>')
}

pub(super) fn parse_address(text: &str) -> Result<Mailbox, Status> {
    Mailbox::parse(bare(text))
        .map_err(|error| reject("PH-ROUTE-005", format!("\"{text}\" is not a mail address"), error))
}

/// A test with the sender that the next hop would get. Without a `sender` it is that of a test message.
pub(super) fn up_to(
    context: &Context,
    route: &SendConnector,
    sender: Option<Mailbox>,
    recipient: Mailbox,
) -> TestDepth {
    let usual = || test_message::sender(&context.view().state, route, &context.queue.outbound().fqdn);
    TestDepth::Recipient { sender: route.rewrite_from.clone().or(sender).or_else(usual), recipient }
}

/// Why a route with a login is tested on one node only.
fn not_on_other_nodes(route: &SendConnector, tested: &RouteTest, until: Instant) -> Option<&'static str> {
    if tested.failed_at == Some(ConnectStage::Login) {
        Some(LOGIN_NOT_REPEATED)
    } else if route.oauth().is_some_and(|client| client.grant == OAuthGrant::RefreshToken) {
        Some("the other nodes were not tested, because each would spend a refresh token")
    } else if Instant::now() + 2 * ANSWER_TIME > until {
        Some("no time was left to test the other nodes")
    } else {
        None
    }
}

/// The name of another member, and its answer.
type Answer = (String, Option<v1::TestRouteReply>);

async fn on_all_at_once(context: &Context, request: &v1::TestRouteRequest, until: Instant) -> Vec<Answer> {
    join_all(peers::others(context).into_iter().map(|member| on_other_node(context, member, request, until))).await
}

/// Ends with the first refused login.
async fn on_each_in_turn(context: &Context, request: &v1::TestRouteRequest, until: Instant) -> Vec<Answer> {
    let mut answers = Vec::new();
    for member in peers::others(context) {
        let (name, answer) = on_other_node(context, member, request, until).await;
        let mut results = answer.iter().flat_map(|reply| &reply.results);
        let is_refused = results.any(|result| result.failed_at() == TestStage::Login);
        answers.push((name, answer));
        if is_refused {
            break;
        }
    }
    answers
}

async fn on_other_node(context: &Context, member: Member, request: &v1::TestRouteRequest, until: Instant) -> Answer {
    let left = until.saturating_duration_since(Instant::now()).min(OTHER_NODE_MAX);
    if left < ANSWER_TIME {
        return (member.name, None);
    }
    let patience = left.saturating_sub(ANSWER_TIME.min(left / 4));
    let timeout_ms = u64::try_from(patience.as_millis()).unwrap_or(u64::MAX);
    let request = v1::TestRouteRequest { this_node_only: true, timeout_ms, ..request.clone() };
    let answer = tokio::time::timeout(left, peers::client(context, &member).send(rpc::TestRoute, &request)).await;
    (member.name, answer.ok().and_then(Result::ok))
}

fn add_other_node(reply: &mut v1::TestRouteReply, mut other: v1::TestRouteReply) {
    if reply.deliverable && !other.deliverable {
        reply.deliverable = false;
        reply.is_returned = other.is_returned;
        reply.verdict = format!("on {}, it {}", other.node, other.verdict);
    }
    reply.results.extend(other.results.pop());
}

/// Mail that fails on some nodes only leaves through another node. The test still fails, because that should be mended.
fn note_detour(reply: &mut v1::TestRouteReply) {
    let working = reply.results.iter().find(|result| result.ok);
    let failing = reply.results.iter().find(|result| !result.ok && result.failed_at() != TestStage::Login);
    let Some((working, failing)) = working.zip(failing) else { return };
    reply.is_returned = false;
    reply.verdict = format!("on {}, it needs a detour through {}: {}", failing.node, working.node, failing.detail);
}

/// The result of this node.
pub(super) fn result(context: &Context, route: &SendConnector, domain: &Domain, tested: &RouteTest) -> v1::TestResult {
    let stage = tested.failed_at.map_or(TestStage::Other, words::test_stage);
    v1::TestResult {
        node: context.node_name.clone(),
        server: if route.mx { format!("the mail servers of {domain}") } else { destination(route) },
        ok: tested.deliverable,
        is_returned: tested.is_returned,
        detail: if tested.deliverable { &tested.connected } else { &tested.cause }.clone(),
        failed_at: if tested.refuses_ehlo { TestStage::Ehlo } else { stage }.into(),
        source_address: tested.connected_to.and_then(own_ip).map(|own| own.to_string()).unwrap_or_default(),
    }
}

fn describe(reply: &mut v1::TestRouteReply, tested: RouteTest) {
    let RouteTest { deliverable, is_returned, verdict, connected, connected_to, tls_rule, probe, .. } = tested;
    let mut tls = probe.tls.into_iter();
    let hops = probe.hops.into_iter().map(|(hop, preference, passed_over)| v1::TestedHop {
        tls: tls.next().unwrap_or_default(),
        host: hop.host,
        address: hop.addr.to_string(),
        preference: preference.map(u32::from),
        passed_over,
        is_connected: connected_to == Some(hop.addr),
        reply: String::new(),
    });
    let unusable = probe.unusable.into_iter();
    let unusable =
        unusable.map(|one| v1::TestedHop { host: one.label, reply: one.reply.to_string(), ..Default::default() });
    *reply = v1::TestRouteReply {
        hops: hops.collect(),
        unusable: unusable.collect(),
        deliverable,
        is_returned,
        verdict,
        connected,
        tls_rule,
        ..std::mem::take(reply)
    };
}

/// A smart host without a login decides by the address from which a node connects.
pub(super) fn nodes_to_allow(
    state: &ClusterState,
    route: &SendConnector,
    results: &[v1::TestResult],
) -> Option<Warning> {
    let refused = results.iter().filter(|result| result.failed_at() == TestStage::Recipient);
    // A node of 0.5.0 does not name its address.
    let source = |result: &v1::TestResult| match result.source_address.as_str() {
        "" => Some(host_and_port(&state.member_named(&result.node)?.rpc_address)?.0.to_owned()),
        used => Some(used.to_owned()),
    };
    let mut addresses: Vec<String> = refused.filter_map(source).collect();
    if addresses.is_empty() || route.mx || route.auth.is_some() {
        return None;
    }
    if !route.source_addresses.is_empty() {
        addresses = route.source_addresses.iter().map(IpAddr::to_string).collect();
    }
    addresses.dedup();
    let advice = format!("if the recipient exists, let the smart host relay for {}", addresses.join(", "));
    Some(Warning::remark(format!("{advice}, or for the public address behind which the nodes are")))
}

/// Names the nodes whose name in `EHLO` the next hop refuses.
pub(super) fn refused_names(results: &[v1::TestResult]) -> Option<Warning> {
    let refused = results.iter().filter(|result| result.failed_at() == TestStage::Ehlo);
    let nodes: Vec<&str> = refused.map(|result| result.node.as_str()).collect();
    (!nodes.is_empty()).then(|| Warning::remark(format!("the next hop refuses the name in EHLO of {}", listed(&nodes))))
}

/// Tests a route in its own task, which ends with the caller. The console calls the service on the stack of a page, and
/// a build without optimisation has no room there for a connection with TLS and a token.
pub(super) async fn try_route(
    context: &Context,
    route: Arc<SendConnector>,
    domain: Domain,
    depth: TestDepth,
    patience: Duration,
) -> Result<RouteTest, Status> {
    let (queue, (mut done, result)) = (context.queue.clone(), tokio::sync::oneshot::channel());
    context.scope.spawn_until_ended(async move {
        tokio::select! {
            tested = Box::pin(queue.test_route(&route, &domain, &depth, patience)) => drop(done.send(tested)),
            () = done.closed() => {}
        }
    });
    result.await.map_err(|_| internal("the test did not end", "the node is stopping"))
}

/// Google's relay service recognises the customer of a message without a sender, such as a report, by the name in
/// `EHLO`. To some names, such as `localhost`, it answers 421.
fn ehlo_warning(state: &ClusterState, route: &SendConnector, own_name: &str, verdict: &str) -> Option<Warning> {
    if !route.smart_hosts.iter().any(SmartHost::is_google_relay) {
        return None;
    }
    let name = route.fqdn.as_deref().unwrap_or(own_name).to_ascii_lowercase();
    let mut domains = state.domains.keys().filter(|domain| !domain.ends_with(".local")).peekable();
    let example = domains.peek().map_or("DOMAIN", |domain| domain.as_str());
    let is_ours = domains.any(|domain| name == *domain || name.ends_with(&format!(".{domain}")));
    // A login names the customer, too.
    let is_doubtful = verdict.contains("(EHLO)") || !(is_ours || route.auth.is_some());
    is_doubtful.then(|| {
        Warning::remark(format!("the name in EHLO is {name}"))
            .because("Google needs one in a domain of your Workspace, or it refuses reports or the connection")
            .remedy("", command!("posthousectl route set", route.name, "--fqdn", format!("relay.{example}")))
    })
}
