//! Changes of routes.

use maud::html;
use posthouse_client::connector::values;
use posthouse_client::parse::words;
use posthouse_client::words::Tone;
use posthouse_policy::route::SendConnector;
use posthouse_proto::v1::{self, StringList};

use super::call::Call;
use super::plan::{Form, Plan};
use crate::failure::Failure;
use crate::ui::command::Command;
use crate::ui::forms::{Edited, Field, editable, edited, grouped, hidden, json, setting_field, text_of};
use crate::ui::parts::check;
use crate::visit::Visit;

const HOSTS_HINT: &str = "HOST:PORT; several are separated by commas, and tried in their order";
const TLS: [(&str, &str); 5] = [
    ("", "Choose…"),
    ("verified", "Required, with a checked certificate"),
    ("required", "Required, with any certificate"),
    ("opportunistic", "If the smart host offers it"),
    ("off", "Off"),
];

fn put(request: v1::PutRouteRequest) -> Call {
    Call::PutRoute(Box::new(request))
}

fn with_hosts(command: Command, hosts: &[String]) -> Command {
    hosts.iter().fold(command, |command, host| command.option("to", host))
}

pub(super) async fn new_form(visit: &Visit) -> Result<Form, Failure> {
    let fields = html! {
        div.form {
            (Field::new("name", "Name", "").needed().show(visit))
            (Field { value: "*", ..Field::new("domains", "For recipients in", "domains, separated by commas; * for all others") }.needed().show(visit))
            (Field::new("hosts", "Smart host", HOSTS_HINT).needed().show(visit))
            (Field { choices: &TLS, ..Field::new("tls", "Encryption (TLS)", "") }.needed().show(visit))
            (Field::new("user", "User name", "if the smart host asks for a login").show(visit))
            (Field { is_secret: true, ..Field::new("password", "Password", "") }.show(visit))
        }
        p.muted.small { "For Microsoft 365, Google and other providers, " code { "posthousectl route add --preset" } " also sets their limits and OAuth2." }
    };
    Ok(Form::new("Add a smart host", fields))
}

pub(super) async fn create(visit: &Visit) -> Result<Plan, Failure> {
    let params = &visit.params;
    let (name, tls, user) = (params.needed("name")?, params.needed("tls")?, params.owned("user"));
    let (domains, hosts) = (words(&[params.needed("domains")?]), words(&[params.needed("hosts")?]));
    let auth_password = visit.typed_secret("password");
    let command = domains.iter().fold(Command::new("route add"), |command, domain| command.argument(domain));
    let command = with_hosts(command.option("name", &name), &hosts).option("tls", &tls).option("auth-user", &user);
    let command = command.switch("auth-password-stdin", auth_password.is_some());
    let checks =
        check(Tone::Good, &format!("The route is for {}, and leads to {}.", domains.join(", "), hosts.join(", ")));
    let route = v1::Route {
        name: name.clone(),
        address_spaces: Some(StringList { values: domains }),
        smart_hosts: Some(StringList { values: hosts }),
        tls: Some(tls),
        auth_user: Some(user).filter(|user| !user.is_empty()),
        ..Default::default()
    };
    let call = put(v1::PutRouteRequest { route: Some(route), create: true, auth_password, ..Default::default() });
    Ok(Plan {
        checks,
        ..Plan::new(format!("Add route {name}"), format!("Route {name} is added"), command, call, "/routes")
    })
}

pub(super) async fn edit_form(visit: &Visit) -> Result<Form, Failure> {
    let route = visit.route(&visit.params.needed("name")?).await?;
    let (object, hosts) = (json(&route), values(&route.smart_hosts).join(", "));
    let fields = html! {
        (hidden(visit, "name", "")) (hidden(visit, "if_revision", &route.revision.to_string()))
        @if !hosts.is_empty() { (Field { value: &hosts, ..Field::new("hosts", "Smart host", HOSTS_HINT) }.needed().show(visit)) }
        (grouped(editable::<SendConnector>(), |setting| setting_field(visit, setting, &text_of(setting, &object))))
    };
    Ok(Form::new(format!("Edit route {}", route.name), fields))
}

pub(super) async fn edit(visit: &Visit) -> Result<Plan, Failure> {
    let present = visit.route(&visit.params.needed("name")?).await?;
    let name = &present.name;
    let hosts = Some(words(&[visit.params.owned("hosts")]))
        .filter(|hosts| !hosts.is_empty() && hosts != values(&present.smart_hosts));
    let command = with_hosts(Command::new("route set").argument(name), hosts.as_deref().unwrap_or_default());
    let Edited { message, command, .. } = edited::<SendConnector, v1::Route>(visit, &json(&present), command)?;
    let route =
        Some(v1::Route { name: name.clone(), smart_hosts: hosts.map(|values| StringList { values }), ..message });
    let call = put(v1::PutRouteRequest { route, ..Default::default() });
    Ok(Plan::new(format!("Change route {name}"), format!("Route {name} is changed"), command, call, "/routes"))
}

pub(super) async fn secret_form(visit: &Visit) -> Result<Form, Failure> {
    let route = visit.route(&visit.params.needed("name")?).await?;
    let is_oauth = !route.oauth_grant.is_empty();
    let fields = html! {
        (hidden(visit, "name", ""))
        div.form {
            @if is_oauth {
                (Field { has_lines: true, ..Field::new("secret", "New secret", "the client secret, or a certificate with its key as PEM") }.needed().show(visit))
                (Field::new("set.oauth_secret_expires_at", "It ends on", "such as 2028-12-31; the overview warns 30 days before").show(visit))
            } @else {
                (Field { is_secret: true, ..Field::new("secret", "New password", "") }.needed().show(visit))
            }
        }
    };
    Ok(Form::new(format!("New secret for route {}", route.name), fields))
}

pub(super) async fn secret(visit: &Visit) -> Result<Plan, Failure> {
    let present = visit.route(&visit.params.needed("name")?).await?;
    let name = &present.name;
    let secret = visit
        .typed_secret("secret")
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
    let checks = check(Tone::Warning, "The review does not log in. Test the route afterwards.");
    let (title, done) = (format!("Replace the secret of {name}"), format!("Route {name} has a new secret"));
    Ok(Plan { checks, ..Plan::new(title, done, command, put(request), "/routes") })
}
