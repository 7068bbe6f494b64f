//! Routes (send connectors) in the Admin API: create and change them.

use std::sync::Arc;

use posthouse_policy::advice::{Warning, command};
use posthouse_policy::route::{LoginKind, Preset, SendConnector, SendTls, SmartHost};
use posthouse_policy::setting::Record;
use posthouse_policy::state::{Change, Feature, StateView, Versioned};
use posthouse_proto::v1;
use tonic::Status;

use crate::config::route_host::ROUTE;
use crate::config::route_login::{Secrets, login};
use crate::context::Context;
use crate::convert::{bad, merge_settings};
use crate::rights::Actor;
use crate::write::{merged_write, stored_secret};

/// Ports on which servers greet before TLS.
const STARTTLS_PORTS: [u16; 3] = [25, 587, 2587];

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
        let found = view.state.routes.get(&from.name).filter(|_| !create);
        let stored = found.map(|found| &*found.value);
        let mut route = merge(context, stored, &from, secrets)?;
        if let Some(stored) = stored.filter(|_| secrets.password.or(secrets.oauth).is_none()) {
            stored_secret::check(stored, &route)?;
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
        let revision = found.map(|found| found.revision);
        let more = [guessed.clone(), left_out, unknown_certificate(&route, &view)].into_iter().flatten();
        let warnings = warnings(&route, view.state.level()).into_iter().chain(more).collect();
        (Change::PutRoute { create, route: Box::new(route) }, revision, warnings)
    })
}

/// Applies the fields that the request has.
fn merge(
    context: &Context,
    stored: Option<&SendConnector>,
    from: &v1::Route,
    secrets: Secrets<'_>,
) -> Result<SendConnector, Status> {
    let mut route = stored.cloned().unwrap_or_else(|| SendConnector::new(from.name.clone()));
    merge_settings(ROUTE, &mut route, from)?;
    route.tls_names.iter_mut().for_each(|name| name.make_ascii_lowercase());
    if let Some(pem) = from.tls_ca.as_ref().filter(|pem| !pem.is_empty()) {
        super::tls::check_authorities(pem).map_err(|error| bad(ROUTE, "tls_ca_file", error))?;
    }
    route.auth = login(context, &route, from, secrets)?;

    if from.tls.is_none() {
        let before = stored.map(|stored| (stored.tls, stored.login_kind()));
        route.tls = SendTls::unless_named(&route.smart_hosts, route.login_kind(), before);
    }
    check_transport(&route, from)?;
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
    if !Feature::TlsOnConnect.is_in(level)
        && let Some(host) = route.smart_hosts.iter().find(on_connect)
    {
        warnings.push(Warning::remark(format!("nodes of the older version cannot send to {}", host.address())));
    }
    let has_password = route.login_kind() == LoginKind::Password;
    if has_password && route.tls == SendTls::Off {
        warnings
            .push(Warning::remark("a password is never sent without TLS: only logins by SCRAM-SHA-256 are possible"));
    }
    if route.max_recipients_per_message.is_none()
        && let Some(preset) = route.smart_hosts.iter().find_map(|host| Preset::of_host(&host.host))
    {
        let Preset { name, max_recipients, .. } = preset;
        let warning = Warning::remark(format!("the route lacks the limits of --preset {name}"))
            .because(format!("messages with more than {max_recipients} recipients can fail at this provider"));
        let set = command!("posthousectl route set", route.name, "--max-recipients-per-message", max_recipients);
        warnings.push(warning.remedy("to set this limit alone", set));
    }
    let is_microsoft = |host: &SmartHost| host.host.ends_with(".office365.com");
    if has_password && route.smart_hosts.iter().any(is_microsoft) {
        warnings.push(Warning::remark(
            "Microsoft 365 takes passwords only if the tenant allows them: use OAuth2 (--preset microsoft365)",
        ));
    }
    warnings
}

/// A connector of Microsoft 365 identifies its client by a certificate of a public CA.
fn unknown_certificate(route: &SendConnector, view: &StateView) -> Option<Warning> {
    let is_microsoft = route.smart_hosts.iter().any(SmartHost::is_microsoft_connector);
    let name = route.tls_certificate_name.as_ref().filter(|_| is_microsoft)?;
    let certificate = super::tls::list(view).certificates.into_iter().find(|one| one.name == *name)?;
    if !certificate.own_ca {
        return without_accepted_name(&certificate, view);
    }
    let warning = Warning::remark(format!("Microsoft 365 does not recognise the certificate {name}"))
        .because("the cluster's own CA has signed it");
    Some(warning.remedy("with one of a public CA", command!("posthousectl tls import", name, "--cert FILE --key FILE")))
}

/// Microsoft 365 finds the tenant by the name in the certificate. A host in a domain counts for that domain.
fn without_accepted_name(certificate: &v1::Certificate, view: &StateView) -> Option<Warning> {
    let is_in = |host: &str, domain: &str| host == domain || host.ends_with(&format!(".{domain}"));
    let is_accepted = |host: &String| view.state.domains.keys().any(|domain| is_in(&host.to_lowercase(), domain));
    let warning =
        Warning::remark(format!("Microsoft 365 may not find your tenant by the certificate {}", certificate.name))
            .because("none of its names is in an accepted domain");
    let request = command!("posthousectl tls request", certificate.name, "--smtp-name NAME");
    (!certificate.names.iter().any(is_accepted))
        .then(|| warning.remedy("with a name in a domain of the tenant", request))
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

pub(crate) fn list(view: &StateView) -> v1::ListRoutesReply {
    v1::ListRoutesReply { routes: view.state.routes.values().map(route_out).collect(), revision: view.revision }
}
