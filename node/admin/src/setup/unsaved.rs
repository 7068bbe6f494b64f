//! Tests a route, a directory or a receiver of alerts before it is saved. Each node makes the change on a copy of the
//! state, and tries the result. Deliveries and logins that use the stored object are not affected.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use posthouse_core::queue::TestDepth;
use posthouse_policy::route::{AddressSpace, OAuthGrant, SendConnector};
use posthouse_policy::state::{ClusterState, Objects, SecretName};
use posthouse_proto::words::TestStage;
use posthouse_proto::{rpc, v1};
use posthouse_smtp::mail::Domain;
use serde_json::json;
use tonic::Status;

use super::evidence::{self, ALERT_TEST, DIRECTORY_TEST, ROUTE_TEST, SETTINGS};
use super::route_test::{self, LOGIN_NOT_REPEATED};
use crate::config::{directory, route};
use crate::context::Context;
use crate::problem::{carried, internal, reject};
use crate::records::audit::Audit;
use crate::rights::Actor;
use crate::trial::Trial;
use crate::{alerts, peers};

/// Time limit for the test of a route on one node.
const ROUTE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit for another node's answer.
const NODE_TIMEOUT: Duration = Duration::from_secs(15);

/// Runs the test, and records it in the audit trail.
pub(crate) async fn test(
    context: &Context,
    actor: &Actor,
    request: v1::TestChangeRequest,
) -> Result<v1::TestReply, Status> {
    let actor = &Actor { trial: Some(Arc::new(Trial::new(context.view()))), ..actor.clone() };
    // The servers are noted once they are valid, because a mistyped server may have a password in it.
    let begin = |action, name: &str| Audit::action(context, actor, action, &json!({"name": name, "unsaved": true}));
    let mut audit;
    let mut tested = match (&request.route, &request.directory, &request.alert) {
        (Some(put @ v1::PutRouteRequest { route: Some(new), .. }), None, None) => {
            audit = begin(ROUTE_TEST, &new.name);
            Box::pin(test_route(context, actor, (&new.name, put), &request.domain, &mut audit)).await
        }
        (None, Some(put @ v1::PutDirectoryRequest { directory: Some(new), .. }), None) => {
            audit = begin(DIRECTORY_TEST, &new.name);
            Box::pin(test_directory(context, actor, (&new.name, put), &mut audit)).await
        }
        (None, None, Some(put @ v1::PutAlertRequest { alert: Some(new), .. })) => {
            audit = begin(ALERT_TEST, &new.name);
            Box::pin(test_alert(context, actor, (&new.name, put), &mut audit)).await
        }
        _ => return Err(untestable("the request must have one route, directory or alert")),
    };
    if let Some(reply) = tested.as_mut().ok().filter(|_| !request.this_node_only) {
        add_other_nodes(context, with_tls_mode(request, &actor.view(context).state), reply).await;
    }
    audit.end_test(tested, evidence::passed).await
}

/// Names the TLS mode that a route was `tested` with here, so that no node of another version logs in with a weaker mode.
fn with_tls_mode(mut request: v1::TestChangeRequest, tested: &ClusterState) -> v1::TestChangeRequest {
    if let Some(route) = request.route.as_mut().and_then(|put| put.route.as_mut()) {
        route.tls = tested.routes.get(route.name.trim()).map(|found| found.value.tls.to_string());
    }
    request
}

async fn add_other_nodes(context: &Context, request: v1::TestChangeRequest, reply: &mut v1::TestReply) {
    let (members, request) = (peers::others(context), &v1::TestChangeRequest { this_node_only: true, ..request });
    if !members.is_empty() && reply.results.iter().any(|one| one.failed_at() == TestStage::Login) {
        return reply.warnings.push(LOGIN_NOT_REPEATED.to_owned());
    }
    let test =
        |member| tokio::time::timeout(NODE_TIMEOUT, peers::client(context, member).send(rpc::TestChange, request));
    let answers = join_all(members.iter().map(test)).await;
    for (member, answer) in members.into_iter().zip(answers) {
        match answer.map(|answer| answer.map_err(|status| carried(&status))) {
            Ok(Ok(other)) => reply.results.extend(other.results),
            Ok(Err(Some(v1::Problem { message, cause, .. }))) => {
                let detail = format!("{message}: {cause}");
                reply.results.push(v1::TestResult { node: member.name, detail, ..Default::default() });
            }
            Ok(Err(None)) | Err(_) => reply.unreachable.push(member.name),
        }
    }
    reply.results.sort_by(|one, other| one.node.cmp(&other.node));
}

async fn test_route(
    context: &Context,
    actor: &Actor,
    (name, put): (&str, &v1::PutRouteRequest),
    domain: &str,
    audit: &mut Audit<'_>,
) -> Result<v1::TestReply, Status> {
    let mut warnings = route::put(context, actor, v1::PutRouteRequest { options: None, ..put.clone() }).await?.warnings;
    let new = changed(&actor.view(context).state.routes, name)?;
    if new.oauth().is_some_and(|client| client.grant == OAuthGrant::RefreshToken) {
        return Err(untestable("the provider may accept a refresh token only once"));
    }
    let recipient = domain.contains('@').then(|| route_test::parse_address(domain)).transpose()?;
    let (domain, depth) = match recipient {
        Some(recipient) => (recipient.domain().clone(), route_test::up_to(context, &new, None, recipient)),
        None => (domain_to_try(&new, domain)?, TestDepth::Connection),
    };
    if depth == TestDepth::Connection && !new.mx {
        warnings.push("relaying was not tried, because the test had no recipient's address".to_owned());
    }
    audit.note("servers", &route::destination(&new));
    audit.note(SETTINGS, &evidence::of_route(context, &new));
    let unsaved = apart(context, &new)?;
    let test = async |route: SendConnector| {
        let route = Arc::new(route);
        let tested = route_test::try_route(context, Arc::clone(&route), domain.clone(), depth.clone(), ROUTE_TIMEOUT);
        Ok::<_, Status>(route_test::result(context, &route, &domain, &tested.await?))
    };
    let results = try_join_all(for_each_host(unsaved).into_iter().map(&test)).await?;
    let to_allow = route_test::nodes_to_allow(&context.view().state, &new, &results);
    warnings.extend(to_allow.as_ref().map(ToString::to_string));
    let refused_name = route_test::refused_names(&results);
    warnings.extend(refused_name.map(|one| format!("{one}: add --fqdn NAME, with a full host name in your domain")));
    Ok(v1::TestReply { results, warnings, ..Default::default() })
}

/// A route for each smart host. Deliveries pass over a host that fails, and a test must not.
fn for_each_host(route: SendConnector) -> Vec<SendConnector> {
    if route.smart_hosts.len() <= 1 {
        return vec![route];
    }
    route.smart_hosts.iter().map(|host| SendConnector { smart_hosts: vec![host.clone()], ..route.clone() }).collect()
}

fn domain_to_try(route: &SendConnector, named: &str) -> Result<Domain, Status> {
    let own = route.address_spaces.iter().find_map(|space| match space {
        AddressSpace::All => None,
        AddressSpace::Subdomains(domain) | AddressSpace::Exact(domain) => Some(domain.as_str()),
    });
    // Smart hosts are the same for every domain.
    let name = if route.mx { Some(named).filter(|name| !name.is_empty()).or(own) } else { Some("any.invalid") };
    Domain::parse(name.ok_or_else(|| untestable("a route by MX needs a recipient's domain for its test"))?)
        .map_err(untestable)
}

/// The route under a name that no stored route can have, because tokens and failed next hops are kept by name.
fn apart(context: &Context, route: &SendConnector) -> Result<SendConnector, Status> {
    let mut copy = SendConnector { name: format!("{} ", route.name), ..route.clone() };
    if let Some(auth) = &mut copy.auth {
        let secret = (context.queue.outbound().open_secret)(route).map_err(untestable)?;
        let sealed =
            context.data_key.seal(&SecretName::RoutePassword { route: &copy.name }.context(), secret.as_bytes());
        auth.sealed_password = sealed.map_err(|error| internal("the login cannot be sealed", error))?;
    }
    Ok(copy)
}

async fn test_directory(
    context: &Context,
    actor: &Actor,
    (name, put): (&str, &v1::PutDirectoryRequest),
    audit: &mut Audit<'_>,
) -> Result<v1::TestReply, Status> {
    // This fails for a wrong password, so that only one node sends it.
    directory::put(context, actor, v1::PutDirectoryRequest { options: None, ..put.clone() }).await?;
    let new = changed(&actor.view(context).state.directories, name)?;
    audit.note("servers", &new.servers.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "));
    let results = directory::results_out(context, &new, context.directories.test_unsaved(&new).await);
    Ok(v1::TestReply { results, ..Default::default() })
}

async fn test_alert(
    context: &Context,
    actor: &Actor,
    (name, put): (&str, &v1::PutAlertRequest),
    audit: &mut Audit<'_>,
) -> Result<v1::TestReply, Status> {
    alerts::put(context, actor, v1::PutAlertRequest { options: None, ..put.clone() }).await?;
    let new = changed(&actor.view(context).state.alerts, name)?;
    audit.note("host", &new.host);
    audit.note(SETTINGS, &evidence::of_alert(context, &new));
    Ok(v1::TestReply { results: vec![alerts::test_here(context, &new).await], ..Default::default() })
}

fn changed<T>(all: &Objects<String, Arc<T>>, name: &str) -> Result<Arc<T>, Status> {
    all.get(name.trim()).map(|found| Arc::clone(&found.value)).ok_or_else(|| untestable("it has no valid name"))
}

fn untestable(cause: impl ToString) -> Status {
    reject("PH-TEST-001", "the change cannot be tested before it is saved", cause)
}
