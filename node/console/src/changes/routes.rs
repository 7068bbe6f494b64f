//! Changes of a route that exists.

use maud::{Html, html};
use posthouse_client::connector::values;
use posthouse_client::parse::words;
use posthouse_client::words::Tone;
use posthouse_policy::route::SendConnector;
use posthouse_policy::setting::Kind;
use posthouse_proto::rpc;
use posthouse_proto::v1::{self, StringList};
use serde_json::Value;

use super::call::Call;
use super::new_route::{UNTESTABLE, recipient_field};
use super::plan::{Form, Plan};
use crate::failure::Failure;
use crate::pages::sending::routes::test_recipient;
use crate::params::{SecretField, url};
use crate::ui::command::Command;
use crate::ui::forms::{
    Edited, Field, authorities_field, control_name, editable, edited, grouped, hidden, json, list_field, radio,
    sent_authorities, setting_field, shown_revision, text_of, tick,
};
use crate::ui::next_hop::{HOSTS_HINT, TLS, destination};
use crate::ui::parts::{answer, check};
use crate::ui::tested;
use crate::ui::text::sentence;
use crate::visit::Visit;

/// The settings that the sections of the form have: name, label and hint. The table of settings words the rest.
const WORDED: [[&str; 3]; 11] = [
    ["enabled", "Use this route", "Otherwise its messages take the next route that fits, or wait."],
    ["senders", "Only from these senders", "addresses or @domains; empty: all"],
    ["connectors", "", ""],
    ["tls", "", ""],
    ["auth_user", "User name", "empty: no login"],
    ["rewrite_from", "Send all messages as", "for providers that refuse other senders; empty: no change"],
    ["archive_to", "Send a copy of each message to", ""],
    ["hide_client", "Hide the device’s name and address", "They are left out of the Received fields."],
    ["recipients_per_day_total", "Recipients a day", ""],
    ["rate_per_minute_total", "Messages a minute", ""],
    ["max_connections_total", "Connections at once", ""],
];

/// The beginnings of the settings on which the answers of the next hop depend.
const OF_CONNECTIONS: [&str; 8] =
    ["address_spaces", "smart_hosts", "tls", "auth_", "oauth_", "source_addresses", "fqdn", "rewrite_from"];

/// The plan of a change. If it concerns the connection, its review has a test from every node, which can be overridden.
async fn tested_plan(
    visit: &Visit,
    present: &v1::Route,
    request: v1::PutRouteRequest,
    plan: impl FnOnce(Call) -> Plan,
) -> Result<Plan, Failure> {
    let changed = request.route.as_ref().map(json).unwrap_or_default();
    let unset = json(&v1::Route::default());
    let is_set = |(name, value): (&String, &Value)| {
        *value != unset[name] && OF_CONNECTIONS.iter().any(|start| name.starts_with(start))
    };
    let concerns_connection = request.auth_password.is_some()
        || request.oauth_secret.is_some()
        || !visit.params.text("try").is_empty()
        || changed.as_object().is_some_and(|fields| fields.iter().any(is_set));
    let plan = plan(Call::write(rpc::PutRoute, request.clone()));
    if !concerns_connection {
        return Ok(plan);
    }
    let untested = |why: &str| Some(answer(Tone::Warning, "The change is not tested.", why));
    if present.mx() {
        return Ok(Plan { verdict: untested("Test the route with a recipient afterwards."), ..plan });
    }
    if !visit.is_post || visit.params.text("step") != "review" {
        return Ok(Plan { verdict: untested("Go back to the form to test it."), ..plan });
    }

    let spaces = request.route.as_ref().and_then(|new| new.address_spaces.clone());
    let domain = test_recipient(visit, &spaces.or_else(|| present.address_spaces.clone()));
    let test = v1::TestChangeRequest { route: Some(request), domain, ..Default::default() };
    match visit.send(rpc::TestChange, &test).await {
        Ok(reply) => {
            let has_failed = reply.results.iter().any(|result| !result.ok);
            let checks = html! { @if has_failed { (check(Tone::Bad, tested::fate_of_mail(&reply))) } };
            Ok(Plan { checks, ..plan }.with_test(reply, "Every node passed the test."))
        }
        Err(failure) => {
            let v1::Problem { code, message, cause, .. } = &*failure.problem;
            let why = if code == UNTESTABLE { cause.clone() } else { format!("{message}: {cause}") };
            Ok(Plan { verdict: untested(&sentence(&why)), ..plan })
        }
    }
}

pub(super) async fn edit_form(visit: &Visit) -> Result<Form, Failure> {
    let (route, connectors) = (visit.route(&visit.params.needed("name")?).await?, visit.connectors().await?);
    let connectors: Vec<&str> = connectors.iter().map(|connector| connector.name.as_str()).collect();
    let (object, [domains, hosts]) =
        (json(&route), [&route.address_spaces, &route.smart_hosts].map(|list| values(list).join(", ")));
    let own = |name| worded(visit, name, &object, &connectors);
    let part = |title: &str, hint: &str, controls: Html| html! { section { div { h2 { (title) } p.hint { (hint) } } div { (controls) } } };
    let others = editable::<SendConnector>().filter(|setting| WORDED.iter().all(|[name, ..]| *name != setting.name));
    let secret = if route.oauth_grant.is_empty() { "Password" } else { "Client secret" };
    let page = html! {
        form.card.parts method="post" action=(visit.path) {
            (part("Which mail", "If no connector is ticked, mail of all connectors.", html! {
                (own("enabled"))
                div.form {
                    (Field { value: &domains, ..Field::new("domains", "For recipients in", "domains, separated by commas; * for all others") }.needed().show(visit))
                    (own("senders"))
                }
                (own("connectors"))
            }))
            @if !route.mx() { (part("Next hop", "The stored secret is not sent to a new server: enter it again.", html! {
                div.form {
                    (Field { value: &hosts, ..Field::new("hosts", "Smart host", HOSTS_HINT) }.needed().show(visit))
                    (own("auth_user"))
                    (Field::secret(SecretField::OfRoute, secret, "empty: it stays as it is").show(visit))
                    (recipient_field(visit))
                }
                @if !route.oauth_grant.is_empty() {
                    p.small { a href=(url("/change/route-secret", &[("name", &route.name)])) { "New secret, certificate or key, with its end date" } }
                }
            })) }
            (part("TLS", "Encryption between Posthouse and the next hop. A first login requires a valid certificate, unless you change this choice too.", own("tls")))
            (part("Messages", "What the next hop gets.", html! { div.form { (own("rewrite_from")) (own("archive_to")) } (own("hide_client")) }))
            (part("Limits", "Of all nodes together. Further messages wait.", html! {
                div.fields { (own("recipients_per_day_total")) (own("rate_per_minute_total")) (own("max_connections_total")) }
            }))
            details {
                summary { "All other settings" }
                div.stack {
                    (grouped(others, |setting| setting_field(visit, setting, &text_of(setting, &object))))
                    (authorities_field(visit, route.tls_ca()))
                }
            }
            div.row {
                (hidden(visit, "name", "")) (shown_revision(route.revision))
                button.primary name="step" value="review" { "Review…" }
                a.button href="/routes" { "Cancel" }
                span.end.muted.small { "A review follows, and you can undo it." }
            }
        }
        (Command::new("route show").argument(&route.name))
    };
    let lead = format!("It leads to {}. Waiting messages use a change at once.", destination(&route));
    Ok(Form { is_whole: true, lead, ..Form::new(format!("Edit route {}", route.name), page) })
}

/// The control of a setting in [`WORDED`].
fn worded(visit: &Visit, name: &str, object: &Value, connectors: &[&str]) -> Html {
    let found = editable::<SendConnector>()
        .find(|setting| setting.name == name)
        .zip(WORDED.into_iter().find(|[own, ..]| *own == name));
    let Some((setting, [_, label, hint])) = found else { return Html::default() };
    let (control, present) = (control_name(setting), text_of(setting, object));
    match name {
        "connectors" => list_field(visit, setting, &present, connectors),
        "tls" => {
            html! { fieldset { legend.unseen { "TLS" } @for (value, label) in TLS { (radio(visit, [&control, value, &present], label, "")) } } }
        }
        _ if setting.kind == Kind::Switch => tick(visit, &control, label, hint, present == "true"),
        _ => Field { value: &present, ..Field::new(&control, label, hint) }.show(visit),
    }
}

pub(super) async fn edit(visit: &Visit) -> Result<Plan, Failure> {
    let present = visit.route(&visit.params.needed("name")?).await?;
    let name = &present.name;
    let changed = |field, before| {
        let sent = words(&[visit.params.owned(field)]);
        (!sent.is_empty() && sent != values(before)).then_some(StringList { values: sent })
    };
    let (smart_hosts, address_spaces) =
        (changed("hosts", &present.smart_hosts), changed("domains", &present.address_spaces));
    let secret = visit.typed_secret(SecretField::OfRoute);
    let (auth_password, oauth_secret) = if present.oauth_grant.is_empty() { (secret, None) } else { (None, secret) };
    let command = Command::new("route set")
        .argument(name)
        .option("to", &values(&smart_hosts).join(","))
        .option("address-spaces", &values(&address_spaces).join(","))
        .switch("auth-password-stdin", auth_password.is_some())
        .option("oauth-secret-file", oauth_secret.as_ref().map_or("", |_| "FILE"));
    let (tls_ca, command) = sent_authorities(visit, present.tls_ca(), command);
    let Edited { message, command, .. } = edited::<SendConnector, v1::Route>(visit, &json(&present), command)?;
    let route = Some(v1::Route { name: name.clone(), smart_hosts, address_spaces, tls_ca, ..message });
    let request = v1::PutRouteRequest { route, auth_password, oauth_secret, ..Default::default() };
    let (title, done) = (format!("Change route {name}"), format!("Route {name} is changed"));
    tested_plan(visit, &present, request, |call| Plan::new(title, done, command, call, "/routes")).await
}

pub(super) async fn delete(visit: &Visit) -> Result<Plan, Failure> {
    let name = visit.params.needed("name")?;
    let (title, done) = (format!("Delete route {name}"), format!("Route {name} is deleted"));
    let checks =
        check(Tone::Warning, "Its messages take the next route that fits. Without one, they wait until they expire.");
    let command = Command::new("route remove").argument(&name);
    Ok(Plan { checks, ..Plan::new(title, done, command, Call::by_name(rpc::DeleteRoute, name), "/routes") })
}

pub(super) async fn secret_form(visit: &Visit) -> Result<Form, Failure> {
    let route = visit.route(&visit.params.needed("name")?).await?;
    let is_oauth = !route.oauth_grant.is_empty();
    let fields = html! {
        (hidden(visit, "name", ""))
        div.form {
            @if is_oauth {
                (Field { has_lines: true, ..Field::secret(SecretField::OfRoute, "New secret", "the client secret, or a certificate with its key as PEM") }.needed().show(visit))
                (Field::new("set.oauth_secret_expires_at", "It ends on", "such as 2028-12-31; the overview warns 30 days before").show(visit))
            } @else {
                (Field::secret(SecretField::OfRoute, "New password", "").needed().show(visit))
            }
        }
    };
    Ok(Form::new(format!("New secret for route {}", route.name), fields))
}

pub(super) async fn secret(visit: &Visit) -> Result<Plan, Failure> {
    let present = visit.route(&visit.params.needed("name")?).await?;
    let name = &present.name;
    let secret = visit
        .typed_secret(SecretField::OfRoute)
        .ok_or_else(|| Failure::invalid("the secret is missing", "type it into the form"))?;
    let command = Command::new("route set").argument(name);
    let Edited { message, command, .. } = edited::<SendConnector, v1::Route>(visit, &json(&present), command)?;
    let request =
        v1::PutRouteRequest { route: Some(v1::Route { name: name.clone(), ..message }), ..Default::default() };
    let (request, command) = match present.oauth_grant.as_str() {
        "" => (
            v1::PutRouteRequest { auth_password: Some(secret), ..request },
            command.switch("auth-password-stdin", true),
        ),
        _ => (
            v1::PutRouteRequest { oauth_secret: Some(secret.trim().to_owned()), ..request },
            command.option("oauth-secret-file", "FILE"),
        ),
    };
    let (title, done) = (format!("Replace the secret of {name}"), format!("Route {name} has a new secret"));
    tested_plan(visit, &present, request, |call| Plan::new(title, done, command, call, "/routes")).await
}
