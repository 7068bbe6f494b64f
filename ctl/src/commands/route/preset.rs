//! `route add --preset`, and the same for `route set`: the settings of a provider. Other flags override them. The route
//! gets the values, not the name.

use clap::Args;
use clap::builder::PossibleValuesParser;
use posthouse_policy::route::{PRESETS, Preset, PresetError, PresetLogin, SendConnector, SmartHost};
use posthouse_proto::v1::{Route, StringList};

use super::login::Secrets;
use crate::error::Failure;
#[cfg(test)]
use crate::output::Format;

/// Ports for submission with STARTTLS: a login should never leave without it (RFC 8314 §3.3).
const SUBMISSION_PORTS: [u16; 2] = [587, 2587];

/// A provider and what differs between its accounts.
#[derive(Debug, Args)]
pub(crate) struct PresetFlags {
    /// Smart host, TLS and limits of a provider; other options override them
    #[arg(long, value_name = "PROVIDER", value_parser = PossibleValuesParser::new(PRESETS.iter().map(|preset| preset.name)))]
    pub(super) preset: Option<String>,
    /// With --preset microsoft365…: a domain of the tenant, or its ID
    #[arg(long, value_name = "DOMAIN", requires = "preset", default_value = "", hide_default_value = true)]
    tenant: String,
    /// With --preset amazon-ses: the region of the account
    #[arg(long, value_name = "REGION", requires = "preset", default_value = "", hide_default_value = true)]
    region: String,
}

impl PresetFlags {
    /// Whether the provider expects OAuth2 rather than a password.
    pub(super) fn has_oauth(&self) -> bool {
        self.preset.as_deref().and_then(Preset::find).is_some_and(|preset| preset.oauth.is_some())
    }

    pub(super) fn recipients_per_day(&self) -> Option<u32> {
        self.preset.as_deref().and_then(Preset::find).map(|preset| preset.recipients_per_day)
    }

    /// The domain whose MX records show the smart host. Empty if the preset, or `route` as it was typed, has the host.
    pub(super) fn microsoft_domain(&self, route: &Route) -> String {
        let preset = self.preset.as_deref().and_then(Preset::find);
        let depends_on_it = preset.is_some_and(|preset| preset.smart_host.contains("DOMAIN"));
        if depends_on_it && !has_host(route) { self.tenant.clone() } else { String::new() }
    }

    /// Completes a new route.
    ///
    /// # Errors
    /// When the preset needs a login, tenant or region that is not there.
    pub(in crate::commands) fn complete(&self, route: &mut Route, secrets: &Secrets) -> Result<(), Failure> {
        if let Some(preset) = self.preset.as_deref().and_then(Preset::find) {
            self.apply(preset, route, secrets)?;
        }
        if secrets.oauth.is_some() {
            // RFC 6750 §5.3: a bearer token is sent only to a server whose certificate is valid.
            route.tls.get_or_insert_with(|| "verified".to_owned());
        }
        if route.tls.is_none() && needs_tls(route) {
            route.tls = Some("required".to_owned());
        }
        Ok(())
    }

    /// Completes a change of a route. What belonged to the next hop before is reset, above all its login.
    ///
    /// # Errors
    /// As [`Self::complete`].
    pub(in crate::commands) fn replace(&self, route: &mut Route, secrets: &Secrets) -> Result<(), Failure> {
        let Some(preset) = self.preset.as_deref().and_then(Preset::find) else { return Ok(()) };
        self.apply(preset, route, secrets)?;
        route.mx = Some(false);
        route.tls_names.get_or_insert_default();
        let Route { auth_user, tls_on_connect, tls_ca, tls_certificate_name, dane, .. } = route;
        for text in [auth_user, tls_on_connect, tls_ca, tls_certificate_name, dane] {
            text.get_or_insert_default();
        }
        let Route { max_connections_total, rate_per_minute_total, rate_per_hour_total, .. } = route;
        for limit in [max_connections_total, rate_per_minute_total, rate_per_hour_total] {
            limit.get_or_insert(0);
        }
        route.max_recipients_per_message.get_or_insert(0);
        Ok(())
    }

    fn apply(&self, preset: &Preset, route: &mut Route, secrets: &Secrets) -> Result<(), Failure> {
        let name = preset.name;
        let wrong = |cause: String, fix: &str| Failure::usage(format!("--preset {name} is not complete"), cause, fix);
        let missing = self.missing(preset, route, secrets);
        if !missing.is_empty() {
            let cause = "this provider also needs the options below".to_owned();
            return Err(wrong(cause, &format!("add {}", missing.join(" "))));
        }
        let fill = |text: &str| {
            Preset::fill(text, &self.tenant, &self.region)
                .map_err(|error: PresetError| wrong(error.to_string(), "correct the option that the error names"))
        };
        let texts = [preset.smart_host, preset.oauth.map_or("", |oauth| oauth.token_url)];
        let uses = |word: &str| texts.iter().any(|text| text.contains(word));
        let unused = [
            ("--tenant", !self.tenant.is_empty() && !uses("TENANT") && !uses("DOMAIN")),
            ("--region", !self.region.is_empty() && !uses("REGION")),
        ];
        if let Some((option, _)) = unused.into_iter().find(|(_, is_unused)| *is_unused) {
            let cause = "the settings of this provider do not depend on it";
            return Err(Failure::usage(format!("--preset {name} has no {option}"), cause, "leave out the option"));
        }
        if !has_host(route) {
            let values = match Preset::fill(preset.smart_host, &self.tenant, &self.region) {
                // The node finds the host.
                Err(PresetError::Hyphen) => Vec::new(),
                _ => vec![fill(preset.smart_host)?],
            };
            route.smart_hosts = Some(StringList { values });
        }
        if secrets.is_some() && route.auth_user.is_none() && !preset.auth_user.is_empty() {
            route.auth_user = Some(preset.auth_user.to_owned());
        }
        if let Some(oauth) = preset.oauth.filter(|_| secrets.oauth.is_some()) {
            if route.oauth_token_url.is_none() {
                route.oauth_token_url = Some(fill(oauth.token_url)?);
            }
            route.oauth_scope.get_or_insert_with(|| oauth.scope.to_owned());
        }
        route.tls.get_or_insert_with(|| "verified".to_owned());
        let limit = |field: &mut Option<u32>, value: u32| {
            if field.is_none() && value > 0 {
                *field = Some(value);
            }
        };
        limit(&mut route.max_connections_total, preset.max_connections);
        limit(&mut route.rate_per_minute_total, preset.rate_per_minute);
        limit(&mut route.rate_per_hour_total, preset.rate_per_hour);
        limit(&mut route.max_recipients_per_message, preset.max_recipients);
        Ok(())
    }

    /// The options without which the settings of the provider have gaps, all at once.
    fn missing(&self, preset: &Preset, route: &Route, secrets: &Secrets) -> Vec<&'static str> {
        let needs_login = preset.login == PresetLogin::Required;
        let mut login = Vec::new();
        if needs_login && route.auth_user.is_none() && preset.auth_user.is_empty() {
            login.push(if preset.oauth.is_some() { "--auth-user MAILBOX" } else { "--auth-user USER" });
        }
        if needs_login && !secrets.is_some() {
            login.push(match preset.oauth {
                Some(_) => "--oauth-client-id ID --oauth-secret-file FILE",
                None => "--auth-password-file FILE",
            });
        }
        let asks_for_token = route.oauth_token_url.is_none() && secrets.password.is_none();
        let oauth = preset.oauth.filter(|_| asks_for_token && (needs_login || secrets.oauth.is_some()));
        let texts = [if has_host(route) { "" } else { preset.smart_host }, oauth.map_or("", |oauth| oauth.token_url)];
        let uses = |word: &str| texts.iter().any(|text| text.contains(word));
        let mut missing = Vec::new();
        if self.tenant.is_empty() && (uses("TENANT") || uses("DOMAIN")) {
            missing.push("--tenant DOMAIN");
        }
        if self.region.is_empty() && uses("REGION") {
            missing.push("--region REGION");
        }
        missing.extend(login);
        missing
    }
}

fn has_host(route: &Route) -> bool {
    route.smart_hosts.as_ref().is_some_and(|hosts| !hosts.values.is_empty())
}

/// Whether all smart hosts have ports on which every provider offers TLS.
fn needs_tls(route: &Route) -> bool {
    let has_login = route.auth_user.as_ref().is_some_and(|user| !user.is_empty());
    let hosts = route.smart_hosts.as_ref().map(|hosts| hosts.values.as_slice()).unwrap_or_default();
    let by_port = SendConnector::new("");
    let is_tls_port = |text: &String| {
        let port = text.parse::<SmartHost>().map_or(0, |host| host.port);
        by_port.is_tls_on_connect(port) || (has_login && SUBMISSION_PORTS.contains(&port))
    };
    !hosts.is_empty() && hosts.iter().all(is_tls_port)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn flags(preset: &str) -> PresetFlags {
        let tenant = if preset.starts_with("microsoft365") { "corp.example" } else { "" }.to_owned();
        let preset = Some(preset.to_owned()).filter(|preset| !preset.is_empty());
        PresetFlags { preset, tenant, region: String::new() }
    }

    fn with_user(user: &str) -> Route {
        Route { auth_user: Some(user.to_owned()), ..Route::default() }
    }

    #[test]
    fn preset_gives_way_to_other_options() {
        let secrets = Secrets { oauth: Some("s".to_owned()), password: None };
        let mut route = Route { rate_per_minute_total: Some(10), ..with_user("scan@corp.example") };
        flags("microsoft365").complete(&mut route, &secrets).unwrap();
        assert_eq!(route.smart_hosts.unwrap().values, ["smtp.office365.com:587"]);
        assert_eq!((route.tls.as_deref(), route.max_connections_total), (Some("verified"), Some(3)));
        assert_eq!((route.rate_per_minute_total, route.max_recipients_per_message), (Some(10), Some(500)));
        let url = "https://login.microsoftonline.com/corp.example/oauth2/v2.0/token";
        assert_eq!(route.oauth_token_url.as_deref(), Some(url));
    }

    #[test]
    fn tokens_go_to_verified_servers_by_default() {
        let secrets = Secrets { oauth: Some("s".to_owned()), password: None };
        for (wanted, expected) in [(None, "verified"), (Some("required"), "required")] {
            let mut route = Route { tls: wanted.map(str::to_owned), ..with_user("scan@corp.example") };
            flags("").complete(&mut route, &secrets).unwrap();
            assert_eq!(route.tls.as_deref(), Some(expected));
        }
    }

    #[test]
    fn password_needs_no_token_endpoint() {
        let secrets = Secrets { password: Some("p".to_owned()), oauth: None };
        let mut route = Route::default();
        flags("sendgrid").complete(&mut route, &secrets).unwrap();
        assert_eq!((route.auth_user.as_deref(), route.oauth_token_url), (Some("apikey"), None));
        let mut route = with_user("scan@corp.example");
        flags("microsoft365").complete(&mut route, &secrets).unwrap();
        assert_eq!((route.oauth_token_url, route.oauth_scope), (None, None));
    }

    #[test]
    fn preset_replaces_what_belonged_to_another_next_hop() {
        let mut route = Route::default();
        flags("google-relay").replace(&mut route, &Secrets::default()).unwrap();
        assert_eq!((route.mx, route.auth_user.as_deref(), route.tls_ca.as_deref()), (Some(false), Some(""), Some("")));
        assert_eq!((route.max_connections_total, route.rate_per_minute_total), (Some(5), Some(0)));
        let mut unchanged = Route::default();
        flags("").replace(&mut unchanged, &Secrets::default()).unwrap();
        assert_eq!(unchanged, Route::default());
    }

    #[test]
    fn everything_that_is_missing_is_named_at_once() {
        let said = |preset: &str, route: Route, secrets| {
            let flags = PresetFlags { tenant: String::new(), ..flags(preset) };
            flags.complete(&mut { route }, &secrets).unwrap_err().render(Format::Table)
        };
        let (password, nothing) = (|| Secrets { password: Some("p".to_owned()), oauth: None }, Secrets::default);
        for (error, fix) in [
            (
                said("microsoft365", Route::default(), nothing()),
                "add --tenant DOMAIN --auth-user MAILBOX --oauth-client-id ID --oauth-secret-file FILE",
            ),
            (said("microsoft365", Route::default(), password()), "add --auth-user MAILBOX"),
            (
                said("amazon-ses", Route::default(), nothing()),
                "add --region REGION --auth-user USER --auth-password-file FILE",
            ),
            (said("amazon-ses", with_user("u"), password()), "add --region REGION"),
            (said("sendgrid", Route::default(), nothing()), "add --auth-password-file FILE"),
        ] {
            assert!(error.lines().any(|line| line.trim_end().ends_with(fix)), "{fix}: {error}");
        }
    }

    #[test]
    fn incomplete_presets_are_refused() {
        let complete = |preset, secrets| flags(preset).complete(&mut Route::default(), &secrets);
        assert!(complete("gmail", Secrets::default()).is_err());
        assert!(complete("google-relay", Secrets::default()).is_ok());
        let password = Secrets { password: Some("p".to_owned()), oauth: None };
        assert!(flags("amazon-ses").complete(&mut with_user("u"), &password).is_err(), "the region is missing");
        let google = PresetFlags { tenant: "corp.example".to_owned(), ..flags("google-relay") };
        assert!(google.complete(&mut Route::default(), &Secrets::default()).is_err(), "it has no tenant");
    }

    #[test]
    fn tls_is_required_where_every_provider_has_it() {
        for (hosts, user, tls) in [
            (&["hub.corp.example:465"][..], "", Some("required")),
            (&["hub.corp.example:587"], "u", Some("required")),
            (&["hub.corp.example:587"], "", None),
            (&["hub.corp.example"], "u", None),
            (&["hub.corp.example:465", "hub.corp.example:25"], "", None),
            (&[], "", None),
        ] {
            let values = hosts.iter().map(|&host| host.to_owned()).collect();
            let mut route = Route { smart_hosts: Some(StringList { values }), ..with_user(user) };
            flags("").complete(&mut route, &Secrets::default()).unwrap();
            assert_eq!(route.tls.as_deref(), tls, "{hosts:?}");
        }
    }
}
