//! Reads the form of a new route: the request that it stands for, and the command that makes the same request.

use std::collections::BTreeSet;

use http::StatusCode;
use posthouse_client::connector::values;
use posthouse_client::parse::words;
use posthouse_client::preset::{Provider, Secrets};
use posthouse_client::setting_values::read;
use posthouse_policy::route::{Preset, SendConnector};
use posthouse_proto::v1::{PutRouteRequest, Route, StringList};
use serde_json::{Map, Value};

use crate::failure::Failure;
use crate::params::SecretField;
use crate::ui::command::Command;
use crate::ui::forms::{editable, json, sent_authorities, text_of, title};
use crate::visit::Visit;

/// Settings that belong to one next hop, and do not pass to the next.
const OF_NEXT_HOP: [&str; 10] = [
    "auth_user",
    "tls_names",
    "tls_on_connect",
    "tls_certificate_name",
    "dane",
    "max_connections_total",
    "rate_per_minute_total",
    "rate_per_hour_total",
    "max_recipients_per_message",
    "recipients_per_day_total",
];

pub(super) struct Wanted {
    pub(super) request: PutRouteRequest,
    pub(super) command: Command,
    /// The route that has this mail now, and is changed.
    pub(super) replaced: Option<Route>,
}

/// The provider of the form, and the way to it. The fields of a way begin with its name.
pub(super) fn chosen(visit: &Visit) -> (&'static str, &'static str) {
    let usual = if visit.params.exact("hosts").is_some() { "other" } else { "microsoft" };
    match (visit.params.or("provider", usual), visit.params.text("way")) {
        ("microsoft", "connector") => ("microsoft", "connector"),
        ("microsoft", "hve") => ("microsoft", "hve"),
        ("microsoft", _) => ("microsoft", "mailbox"),
        ("google", "mailbox") => ("google", "mailbox"),
        ("google", _) => ("google", "connector"),
        ("direct", _) => ("direct", ""),
        _ => ("other", ""),
    }
}

/// The field for the client secret or key of a way.
pub(super) fn secret_of(way: &str) -> SecretField {
    if way == "hve" { SecretField::OfHighVolumeEmail } else { SecretField::OfMailbox }
}

/// The route that now gets the mail for exactly these domains and connectors.
pub(super) fn in_use<'a>(routes: &'a [Route], domains: &[String], connectors: &[String]) -> Option<&'a Route> {
    let same = |one: &[String], other: &[String]| BTreeSet::from_iter(one) == BTreeSet::from_iter(other);
    let fitting = routes.iter().filter(|route| {
        let spaces = values(&route.address_spaces);
        let has_domains = same(spaces, domains) || domains == ["*"] && spaces.iter().any(|space| space == "*");
        route.enabled()
            && has_domains
            && values(&route.senders).is_empty()
            && same(values(&route.connectors), connectors)
    });
    fitting.min_by_key(|route| (route.cost(), &route.name))
}

impl Wanted {
    pub(super) fn read(visit: &Visit, routes: &[Route]) -> Result<Self, Failure> {
        let (Typed { provider, secrets, hosts, mut settings }, (domains, connectors)) =
            (Typed::read(visit)?, mail(visit)?);
        let (named, mx) = (visit.params.text("name"), chosen(visit).0 == "direct");
        let replaced = in_use(routes, &domains, &connectors).filter(|_| named.is_empty() || domains == ["*"]);
        if replaced.zip(visit.params.parsed::<u64>("seen")?).is_some_and(|(route, seen)| route.revision > seen) {
            return Err(Failure::new(
                StatusCode::CONFLICT,
                "the route was changed after you opened this form",
                "review it again",
            ));
        }
        let first = connectors.iter().chain(&domains).next().map_or("*", |first| first.trim_start_matches("*."));
        let name = replaced
            .map_or_else(|| visit.params.or("name", if first == "*" { "default" } else { first }), |route| &route.name)
            .to_owned();
        let command = if replaced.is_some() {
            Command::new("route set").argument(&name)
        } else {
            settings.push(("connectors", connectors.join(",")));
            domains
                .iter()
                .fold(Command::new("route add"), |command, domain| command.argument(domain))
                .option("name", &name)
        };
        let command = command
            .option("preset", provider.preset.map_or("", |preset| preset.name))
            .option("tenant", &provider.tenant)
            .option("region", &provider.region)
            .option("to", &hosts.join(","))
            .switch("mx", mx)
            .switch("auth-password-stdin", secrets.password.is_some())
            .option("oauth-secret-file", secrets.oauth.as_ref().map_or("", |_| "FILE"));
        let (route, command) = with_settings(&settings, &json(&replaced), provider.preset.is_some(), command)?;
        let old_authorities = replaced.filter(|_| visit.params.text("tls_ca").is_empty()).map_or("", Route::tls_ca);
        let (tls_ca, command) = sent_authorities(visit, old_authorities, command);
        let address_spaces = replaced.is_none().then_some(StringList { values: domains });
        let route = Route {
            name,
            address_spaces,
            smart_hosts: Some(StringList { values: hosts }),
            mx: Some(mx),
            tls_ca,
            ..route
        };
        Ok(Self {
            request: provider.request(route, secrets, replaced.is_none())?,
            command,
            replaced: replaced.cloned(),
        })
    }
}

/// The recipient domains and the receive connectors that the route is for.
fn mail(visit: &Visit) -> Result<(Vec<String>, Vec<String>), Failure> {
    let (params, all) = (&visit.params, || vec!["*".to_owned()]);
    let is_hve = chosen(visit).1 == "hve";
    if params.text("use") == "all" && !is_hve {
        return Ok((all(), Vec::new()));
    }
    let domains = words(&[params.text(if is_hve { "hve.domains" } else { "domains" }).to_lowercase()]);
    let ticked = params.ticked("connectors").filter(|_| !is_hve).unwrap_or_default();
    if domains.is_empty() && ticked.is_empty() {
        return Err(Failure::invalid("the route is for no mail", "name the domains of its recipients"));
    }
    Ok((if domains.is_empty() { all() } else { domains }, ticked.into_iter().map(str::to_owned).collect()))
}

/// The settings that are not empty, and the defaults for those that the route `before` has for its old next hop.
fn with_settings(
    typed: &[(&str, String)],
    before: &Value,
    has_preset: bool,
    mut command: Command,
) -> Result<(Route, Command), Failure> {
    let mut fields = Map::new();
    for setting in editable::<SendConnector>() {
        let usual = text_of(setting, &Value::Null);
        // A preset resets the others itself.
        let is_reset = setting.name == "rewrite_from" || !has_preset && OF_NEXT_HOP.contains(&setting.name);
        let text = match typed.iter().find(|(name, text)| *name == setting.name && !text.is_empty()) {
            Some((_, text)) => text,
            None if is_reset && text_of(setting, before) != usual => &usual,
            None => continue,
        };
        let invalid = |cause| Failure::invalid(format!("\"{text}\" is not valid for {}", title(setting)), cause);
        fields.insert(setting.name.to_owned(), read(setting, text).map_err(invalid)?);
        command = command.setting(&setting.long_flag(), text);
    }
    let route = serde_json::from_value(fields.into())
        .map_err(|error| Failure::invalid("a value is not valid", error.to_string()))?;
    Ok((route, command))
}

/// What the fields of the chosen way say about the next hop.
#[derive(Default)]
struct Typed {
    provider: Provider,
    secrets: Secrets,
    hosts: Vec<String>,
    /// Names of settings with their texts.
    settings: Vec<(&'static str, String)>,
}

impl Typed {
    fn read(visit: &Visit) -> Result<Self, Failure> {
        let ((provider, way), params) = (chosen(visit), &visit.params);
        let field = |name: &str| if way.is_empty() { name.to_owned() } else { format!("{way}.{name}") };
        let text = |name: &str| params.owned(&field(name));
        let missing = |what: &str| Failure::invalid(format!("{what} is missing"), "fill in that field");
        let needed =
            |name: &str, what: &str| Some(text(name)).filter(|text| !text.is_empty()).ok_or_else(|| missing(what));
        let mut typed = Self { hosts: words(&[params.owned("hosts")]), ..Self::default() };
        typed.provider.preset = Preset::find(match (provider, way) {
            ("microsoft", "mailbox") => "microsoft365",
            ("microsoft", "hve") => "microsoft365-hve",
            ("microsoft", _) => "microsoft365-connector",
            ("google", "mailbox") => "gmail",
            ("google", _) => "google-relay",
            _ => params.text("preset"),
        });
        if provider == "microsoft" {
            typed.provider.tenant = needed("tenant", "your domain at Microsoft")?;
        }
        typed.settings = match (way, typed.provider.preset) {
            ("connector", _) => vec![("tls_certificate_name", text("certificate")), ("fqdn", text("fqdn"))],
            ("", None) if provider == "other" && typed.hosts.is_empty() => return Err(missing("the smart host")),
            ("", preset) => {
                typed.secrets.password = visit.typed_secret(SecretField::Password);
                if let Some(preset) = preset {
                    typed.secrets.password.as_ref().ok_or_else(|| missing("the password"))?;
                    if preset.auth_user.is_empty() {
                        needed("user", "the user name")?;
                    }
                    if preset.smart_host.contains("REGION") {
                        typed.provider.region = needed("region", "the region")?;
                    }
                }
                vec![("tls", needed("tls", "the encryption")?), ("auth_user", text("user")), ("fqdn", text("fqdn"))]
            }
            _ => {
                let user = needed("user", "the mailbox")?;
                let client_id =
                    if provider == "microsoft" { needed("client_id", "the application's ID")? } else { String::new() };
                typed.secrets.oauth =
                    Some(visit.typed_secret(secret_of(way)).ok_or_else(|| missing("the secret or key"))?);
                vec![
                    ("rewrite_from", if text("rewrites") == "true" { user.clone() } else { String::new() }),
                    ("auth_user", user),
                    ("oauth_client_id", client_id),
                    ("oauth_secret_expires_at", text("ends")),
                    ("oauth_token_url", params.owned("token_url")),
                    ("oauth_scope", params.owned("scope")),
                ]
            }
        };
        Ok(typed)
    }
}
