//! Routes (send connectors) in the Admin API: create, change, and test where a message would go without sending it.

use std::sync::Arc;
use std::time::Duration;

use posthouse_client::advice::warning_out;
use posthouse_core::queue::RouteTest;
use posthouse_policy::advice::{Warning, command};
use posthouse_policy::route::{MessageFacts, SendConnector, SendTls, SmartHost};
use posthouse_policy::setting::Record;
use posthouse_policy::state::{Change, ClusterState, Versioned};
use posthouse_proto::v1;
use posthouse_smtp::mail::{Domain, Mailbox, ReversePath};
use tonic::Status;

use super::route_login::{Secrets, login};
use crate::context::Context;
use crate::convert::{bad, merge_settings};
use crate::problem::{internal, reject};
use crate::status::sending::dane_is_off;
use crate::write::{Actor, merged_write};

pub(super) const ROUTE: &str = "PH-ROUTE-003";
/// Ports on which servers greet before TLS.
const STARTTLS_PORTS: [u16; 3] = [25, 587, 2587];
/// The longest test of a route. A next hop has five minutes for its greeting.
const TEST_PATIENCE_MAX: Duration = Duration::from_secs(600);

/// Creates a route, or changes the fields that the request names.
pub(crate) async fn put(
    context: &Context,
    actor: &Actor,
    request: v1::PutRouteRequest,
) -> Result<v1::WriteReply, Status> {
    let v1::PutRouteRequest {
        route,
        create,
        options,
        auth_password,
        oauth_secret,
        microsoft_domain,
        preset_recipients_per_day,
    } = request;
    let secrets = Secrets { password: auth_password.as_deref(), oauth: oauth_secret.as_deref() };
    let mut from = route.unwrap_or_default();
    let guessed = match microsoft_domain.as_str() {
        "" => None,
        domain => super::route_host::complete(&context.queue.outbound().dns, domain, &mut from).await?,
    };
    merged_write!(context, actor, options, |view| {
        let found = view.state.routes.get(&from.name);
        let base = match found {
            Some(found) if !create => (*found.value).clone(),
            _ => SendConnector::new(from.name.clone()),
        };
        let mut route = merge(context, base, &from, secrets)?;
        if let Some(found) = found.filter(|_| !create && secrets.password.or(secrets.oauth).is_none()) {
            actor.may_keep_secret(&servers_of_login(&found.value), &servers_of_login(&route))?;
        }
        if let Some(wanted) = from.tls_certificate_name.as_deref().filter(|wanted| !wanted.is_empty()) {
            route.tls_certificate_name = Some(super::tls::certificate_name(&view.state, wanted)?);
        }
        let mut left_out = None;
        if let Some(limit) = preset_recipients_per_day.filter(|_| from.recipients_per_day_total.is_none()) {
            route.recipients_per_day_total = Some(limit).filter(|limit| *limit > 0);
            if route.level() > view.state.level() && route.recipients_per_day_total.take().is_some() {
                let set = command!("posthousectl route set", route.name, "--recipients-per-day-total", limit);
                let warning = Warning::remark("the daily limit of the preset is not set");
                left_out = Some(warning.remedy("after cluster upgrade finish", set));
            }
        }
        let revision = found.filter(|_| !create).map(|found| found.revision);
        let warnings =
            warnings(&route, view.state.level()).into_iter().chain(guessed.clone()).chain(left_out).collect();
        (Change::PutRoute { create, route: Box::new(route) }, revision, warnings)
    })
}

/// The servers that the secret of a route, or a token for it, goes to or through.
fn servers_of_login(route: &SendConnector) -> Vec<String> {
    let proxy = route.oauth().and_then(|client| client.proxy.as_ref());
    let hosts = route.smart_hosts.iter().filter(|_| route.auth.is_some()).chain(proxy).map(SmartHost::address);
    hosts.chain(route.oauth().map(|client| client.token_url.authority())).collect()
}

/// Applies the fields that the request has.
fn merge(
    context: &Context,
    mut route: SendConnector,
    from: &v1::Route,
    secrets: Secrets<'_>,
) -> Result<SendConnector, Status> {
    merge_settings(ROUTE, &mut route, from)?;
    check_transport(&route, from)?;
    route.tls_names.iter_mut().for_each(|name| name.make_ascii_lowercase());
    if let Some(pem) = from.tls_ca.as_ref().filter(|pem| !pem.is_empty()) {
        super::tls::check_authorities(pem).map_err(|error| bad(ROUTE, "tls_ca_file", error))?;
    }
    route.auth = login(context, &route, from, secrets)?;
    Ok(route)
}

/// Refuses a change after which no message could leave.
fn check_transport(route: &SendConnector, from: &v1::Route) -> Result<(), Status> {
    let is_changed = from.tls.is_some() || from.smart_hosts.is_some() || from.tls_on_connect.is_some();
    let with_tls = SendConnector { tls: SendTls::Required, ..route.clone() };
    let host = route.smart_hosts.iter().find(|host| with_tls.is_tls_on_connect(host.port));
    match host {
        Some(host) if is_changed && route.tls == SendTls::Off => {
            let cause = format!("{} expects TLS from the first byte; if not: --tls-on-connect no", host.address());
            Err(bad(ROUTE, "tls", cause))
        }
        _ => Ok(()),
    }
}

/// Why a valid route may not work.
fn warnings(route: &SendConnector, level: u32) -> Vec<Warning> {
    let mut warnings = Vec::new();
    let on_connect = |host: &&SmartHost| route.is_tls_on_connect(host.port);
    if let Some(host) = route.smart_hosts.iter().filter(on_connect).find(|host| STARTTLS_PORTS.contains(&host.port)) {
        let port = host.port;
        warnings.push(Warning::remark(format!(
            "port {port} usually expects STARTTLS, not TLS from the first byte: --tls-on-connect no"
        )));
    }
    if level < 2
        && let Some(host) = route.smart_hosts.iter().find(on_connect)
    {
        warnings.push(Warning::remark(format!("nodes of the older version cannot send to {}", host.address())));
    }
    let has_password = route.auth.as_ref().is_some_and(|auth| auth.oauth.is_none());
    if has_password && route.tls == SendTls::Off {
        warnings
            .push(Warning::remark("a password is never sent without TLS: only logins by SCRAM-SHA-256 are possible"));
    }
    if route.auth.is_some() && !has_password && route.tls != SendTls::Verified {
        warnings.push(Warning::remark(
            "access tokens are sent to a server whose certificate is not checked: --tls verified",
        ));
    }
    let is_microsoft = |host: &SmartHost| host.host.ends_with(".office365.com");
    if has_password && route.smart_hosts.iter().any(is_microsoft) {
        warnings.push(Warning::remark(
            "Microsoft 365 takes passwords only if the tenant allows them: use OAuth2 (--preset microsoft365)",
        ));
    }
    warnings
}

/// A route without its password.
pub(crate) fn route_out(found: &Versioned<Arc<SendConnector>>) -> v1::Route {
    let route = &found.value;
    let oauth_grant = route.oauth().map(|client| client.grant.to_string()).unwrap_or_default();
    v1::Route { name: route.name.clone(), revision: found.revision, oauth_grant, ..route.message() }
}

/// Describes the next hops of a route.
pub(crate) fn destination(route: &SendConnector) -> String {
    if route.mx {
        return "MX".to_owned();
    }
    route.smart_hosts.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// Finds the route and next hops that a message would take.
pub(crate) async fn test(context: &Context, request: v1::TestRouteRequest) -> Result<v1::TestRouteReply, Status> {
    let wrong = |text: &str, error: String| reject("PH-ROUTE-005", format!("\"{text}\" is not a mail address"), error);
    let bare = |text: &str| text.trim().trim_start_matches('<').trim_end_matches('>').to_owned();
    let recipient =
        Mailbox::parse(&bare(&request.recipient)).map_err(|error| wrong(&request.recipient, error.to_string()))?;
    let sender = match bare(&request.sender).as_str() {
        "" => ReversePath::Null,
        text => ReversePath::Mailbox(Mailbox::parse(text).map_err(|error| wrong(&request.sender, error.to_string()))?),
    };
    let view = context.view();
    let domain = recipient.domain();
    let message = MessageFacts { domain, sender: &sender, connector: &request.connector };
    let mut reply =
        v1::TestRouteReply { node: context.node_name.clone(), revision: view.revision, ..Default::default() };
    let Some(route) = view.routes.find(message) else {
        reply.verdict = format!("no route for {domain}: it would wait (posthousectl route add)");
        return Ok(reply);
    };
    reply.route.clone_from(&route.name);
    let patience = Some(Duration::from_millis(request.timeout_ms)).filter(|time| !time.is_zero());
    let patience = patience.map_or(TEST_PATIENCE_MAX, |time| time.min(TEST_PATIENCE_MAX));
    let tested = try_route(context, Arc::clone(route), domain.clone(), request.connect, patience).await?;
    reply.deliverable = tested.deliverable;
    reply.is_returned = tested.is_returned;
    reply.tls_rule = tested.tls_rule;
    let outbound = context.queue.outbound();
    let without_dnssec = outbound.without_dnssec().filter(|_| route.uses_dane(view.state.settings.dane));
    let dane = without_dnssec.map(|servers| dane_is_off(&context.node_name, &servers));
    for warning in dane.into_iter().chain(ehlo_warning(&view.state, route, &outbound.fqdn, &tested.verdict)) {
        reply.warnings.push(warning.to_string());
        reply.warning_details.push(warning_out(&warning));
    }
    reply.verdict = tested.verdict;
    reply.connected = tested.connected;
    let mut tls = tested.probe.tls.into_iter();
    reply.hops = tested
        .probe
        .hops
        .into_iter()
        .map(|(hop, preference, passed_over)| v1::TestedHop {
            tls: tls.next().unwrap_or_default(),
            host: hop.host,
            address: hop.addr.to_string(),
            preference: preference.map(u32::from),
            passed_over,
            is_connected: tested.connected_to == Some(hop.addr),
            reply: String::new(),
        })
        .collect();
    reply.unusable = tested
        .probe
        .unusable
        .into_iter()
        .map(|one| v1::TestedHop { host: one.label, reply: one.reply.to_string(), ..Default::default() })
        .collect();
    Ok(reply)
}

/// Tests a route in its own task, which ends with the caller. The console calls the service on the stack of a page, and
/// a build without optimisation has no room there for a connection with TLS and a token.
pub(crate) async fn try_route(
    context: &Context,
    route: Arc<SendConnector>,
    domain: Domain,
    connect: bool,
    patience: Duration,
) -> Result<RouteTest, Status> {
    let (queue, (mut done, result)) = (context.queue.clone(), tokio::sync::oneshot::channel());
    context.scope.spawn_until_ended(async move {
        tokio::select! {
            tested = Box::pin(queue.test_route(&route, &domain, connect, patience)) => drop(done.send(tested)),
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
