//! Routes (send connectors) in the Admin API: create, change, and test where a message would go without sending it.

use std::net::IpAddr;

use posthouse_policy::route::{AddressSpace, MessageFacts, SendConnector, SendTls, SmartHost};
use posthouse_policy::state::{Change, Versioned};
use posthouse_proto::v1;
use posthouse_smtp::mail::{Mailbox, ReversePath};
use tonic::Status;

use super::route_login::{Secrets, login, login_out};
use crate::admin::context::Context;
use crate::admin::convert::{bad, strings, take, words};
use crate::admin::problem::reject;
use crate::admin::write::{Actor, merged_write};

pub(super) const ROUTE: &str = "PH-ROUTE-003";
/// Ports on which servers greet before TLS.
const STARTTLS_PORTS: [u16; 3] = [25, 587, 2587];

/// Creates a route, or changes the fields that the request names.
pub(in crate::admin) async fn put(
    context: &Context,
    actor: &Actor,
    request: v1::PutRouteRequest,
) -> Result<v1::WriteReply, Status> {
    let v1::PutRouteRequest { route, create, options, auth_password, oauth_secret } = request;
    let secrets = Secrets { password: auth_password.as_deref(), oauth: oauth_secret.as_deref() };
    let from = route.unwrap_or_default();
    merged_write!(context, actor, options, |view| {
        let found = view.state.routes.get(&from.name);
        let base = match found {
            Some(found) if !create => (*found.value).clone(),
            _ => SendConnector::new(from.name.clone()),
        };
        let mut route = merge(context, base, &from, secrets)?;
        if let Some(wanted) = from.tls_certificate_name.as_deref().filter(|wanted| !wanted.is_empty()) {
            route.tls_certificate_name = Some(super::tls::certificate_name(&view.state, wanted)?);
        }
        let revision = found.filter(|_| !create).map(|found| found.revision);
        let warnings = warnings(&route, view.state.level());
        (Change::PutRoute { create, route: Box::new(route) }, revision, warnings)
    })
}

/// Applies the fields that the request has.
fn merge(
    context: &Context,
    mut route: SendConnector,
    from: &v1::Route,
    secrets: Secrets<'_>,
) -> Result<SendConnector, Status> {
    take!(from, route: cost, max_connections, enabled, comment, mx, max_messages_per_connection, rate_per_minute);
    let limit = |known: &mut Option<u32>, wanted: Option<u32>| {
        if let Some(limit) = wanted {
            *known = (limit > 0).then_some(limit);
        }
    };
    limit(&mut route.max_connections_total, from.max_connections_total);
    limit(&mut route.rate_per_minute_total, from.rate_per_minute_total);
    limit(&mut route.rate_per_hour_total, from.rate_per_hour_total);
    limit(&mut route.max_recipients_per_message, from.max_recipients_per_message);
    if let Some(list) = &from.address_spaces {
        route.address_spaces = words::<AddressSpace>(ROUTE, "address_spaces", list)?;
    }
    if let Some(list) = &from.smart_hosts {
        route.smart_hosts = words::<SmartHost>(ROUTE, "smart_hosts", list)?;
    }
    if let Some(list) = &from.senders {
        route.senders = words(ROUTE, "senders", list)?;
    }
    if let Some(list) = &from.connectors {
        route.connectors = list.values.clone();
    }
    if let Some(list) = &from.source_addresses {
        let addresses: Vec<IpAddr> = words(ROUTE, "source_addresses", list)?;
        route.source_addresses = addresses.into_iter().map(|ip| ip.to_canonical()).collect();
    }
    if let Some(tls) = &from.tls {
        route.tls = tls.parse().map_err(|error| bad(ROUTE, "tls", error))?;
    }
    if let Some(text) = &from.tls_on_connect {
        route.tls_on_connect = on_connect(text)?;
    }
    check_transport(&route, from)?;
    if let Some(list) = &from.tls_names {
        route.tls_names = list.values.iter().map(|name| name.trim().to_ascii_lowercase()).collect();
    }
    if let Some(pem) = &from.tls_ca {
        let check = if pem.is_empty() { Ok(()) } else { super::tls::check_authorities(pem) };
        check.map_err(|error| bad(ROUTE, "tls_ca_file", error))?;
        route.tls_ca_pem.clone_from(pem);
    }
    if let Some(name) = &from.tls_certificate_name {
        route.tls_certificate_name = (!name.is_empty()).then(|| name.clone());
    }
    let mailbox = |field: &str, address: &str| {
        let parsed = (!address.trim().is_empty()).then(|| address.trim().parse::<Mailbox>()).transpose();
        parsed.map_err(|error| bad(ROUTE, field, error))
    };
    if let Some(address) = &from.rewrite_from {
        route.rewrite_from = mailbox("rewrite_from", address)?;
    }
    if let Some(address) = &from.archive_to {
        route.archive_to = mailbox("archive_to", address)?;
    }
    if let Some(text) = &from.dane {
        route.dane = match text.as_str() {
            "" => None,
            "yes" => Some(true),
            "no" => Some(false),
            _ => return Err(bad(ROUTE, "dane", "it is yes or no; empty: as the setting dane")),
        };
    }
    if let Some(fqdn) = &from.fqdn {
        route.fqdn = (!fqdn.is_empty()).then(|| fqdn.clone());
    }
    let interval = |known: &mut Option<u64>, wanted: Option<u64>| {
        if let Some(secs) = wanted {
            *known = (secs > 0).then_some(secs);
        }
    };
    interval(&mut route.retry.glitch_retry_interval_secs, from.glitch_retry_interval_secs);
    interval(&mut route.retry.transient_failure_retry_interval_secs, from.transient_failure_retry_interval_secs);
    interval(&mut route.retry.message_retry_interval_secs, from.message_retry_interval_secs);
    interval(
        &mut route.retry.outbound_connection_failure_retry_interval_secs,
        from.outbound_connection_failure_retry_interval_secs,
    );
    interval(&mut route.retry.message_expiration_timeout_secs, from.message_expiration_timeout_secs);
    interval(&mut route.retry.delay_notification_timeout_secs, from.delay_notification_timeout_secs);
    route.auth = login(context, &route, from, secrets)?;
    Ok(route)
}

/// `yes`, `no`, or empty for the port's default.
fn on_connect(text: &str) -> Result<Option<bool>, Status> {
    match text {
        "" => Ok(None),
        "yes" => Ok(Some(true)),
        "no" => Ok(Some(false)),
        _ => Err(bad(ROUTE, "tls_on_connect", "it is yes or no; empty: depends on the port")),
    }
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
fn warnings(route: &SendConnector, level: u32) -> Vec<String> {
    let mut warnings = Vec::new();
    let on_connect = |host: &&SmartHost| route.is_tls_on_connect(host.port);
    if let Some(host) = route.smart_hosts.iter().filter(on_connect).find(|host| STARTTLS_PORTS.contains(&host.port)) {
        let port = host.port;
        warnings
            .push(format!("port {port} usually expects STARTTLS, not TLS from the first byte: --tls-on-connect no"));
    }
    if level < 2
        && let Some(host) = route.smart_hosts.iter().find(on_connect)
    {
        warnings.push(format!("nodes of the older version cannot send to {}", host.address()));
    }
    let has_password = route.auth.as_ref().is_some_and(|auth| auth.oauth.is_none());
    if has_password && route.tls == SendTls::Off {
        warnings.push("a password is never sent without TLS: only logins by SCRAM-SHA-256 are possible".to_owned());
    }
    if route.auth.is_some() && !has_password && route.tls != SendTls::Verified {
        warnings.push("access tokens are sent to a server whose certificate is not checked: --tls verified".to_owned());
    }
    let is_microsoft = |host: &SmartHost| host.host.ends_with(".office365.com");
    if has_password && route.smart_hosts.iter().any(is_microsoft) {
        warnings.push(
            "Microsoft 365 takes passwords only if the tenant allows them: use OAuth2 (--preset microsoft365)"
                .to_owned(),
        );
    }
    warnings
}

/// A route without its password.
pub(in crate::admin) fn route_out(found: &Versioned<std::sync::Arc<SendConnector>>) -> v1::Route {
    let route = &found.value;
    let mut out = v1::Route {
        name: route.name.clone(),
        address_spaces: strings(&route.address_spaces),
        cost: Some(route.cost),
        smart_hosts: strings(&route.smart_hosts),
        tls: Some(route.tls.to_string()),
        max_connections: Some(route.max_connections),
        enabled: Some(route.enabled),
        comment: Some(route.comment.clone()),
        fqdn: Some(route.fqdn.clone().unwrap_or_default()),
        revision: found.revision,
        senders: strings(&route.senders),
        connectors: strings(&route.connectors),
        mx: Some(route.mx),
        tls_names: strings(&route.tls_names),
        tls_ca: Some(route.tls_ca_pem.clone()),
        tls_certificate_name: Some(route.tls_certificate_name.clone().unwrap_or_default()),
        tls_on_connect: Some(match route.tls_on_connect {
            None => String::new(),
            Some(on_connect) => if on_connect { "yes" } else { "no" }.to_owned(),
        }),
        max_messages_per_connection: Some(route.max_messages_per_connection),
        rate_per_minute: Some(route.rate_per_minute),
        max_connections_total: Some(route.max_connections_total.unwrap_or_default()),
        rate_per_minute_total: Some(route.rate_per_minute_total.unwrap_or_default()),
        rate_per_hour_total: Some(route.rate_per_hour_total.unwrap_or_default()),
        max_recipients_per_message: Some(route.max_recipients_per_message.unwrap_or_default()),
        source_addresses: strings(&route.source_addresses),
        glitch_retry_interval_secs: route.retry.glitch_retry_interval_secs,
        transient_failure_retry_interval_secs: route.retry.transient_failure_retry_interval_secs,
        message_retry_interval_secs: route.retry.message_retry_interval_secs,
        message_expiration_timeout_secs: route.retry.message_expiration_timeout_secs,
        delay_notification_timeout_secs: route.retry.delay_notification_timeout_secs,
        outbound_connection_failure_retry_interval_secs: route.retry.outbound_connection_failure_retry_interval_secs,
        rewrite_from: Some(route.rewrite_from.as_ref().map(ToString::to_string).unwrap_or_default()),
        dane: Some(route.dane.map_or("", |dane| if dane { "yes" } else { "no" }).to_owned()),
        archive_to: Some(route.archive_to.as_ref().map(ToString::to_string).unwrap_or_default()),
        ..v1::Route::default()
    };
    login_out(route, &mut out);
    out
}

/// Describes the next hops of a route.
pub(super) fn destination(route: &SendConnector) -> String {
    if route.mx {
        return "MX".to_owned();
    }
    route.smart_hosts.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// Finds the route and next hops that a message would take.
pub(in crate::admin) async fn test(
    context: &Context,
    request: v1::TestRouteRequest,
) -> Result<v1::TestRouteReply, Status> {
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
    let tested = context.queue.test_route(route, domain, request.connect).await;
    reply.deliverable = tested.deliverable;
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
