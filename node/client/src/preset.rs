//! Fills a route with the settings of a provider. What the person has typed overrides them. The route gets the values,
//! not the name of the preset.

use posthouse_policy::route::{Preset, PresetError, PresetLogin};
use posthouse_proto::v1::{PutRouteRequest, Route, StringList};

use crate::InputError;

/// A provider and what differs between its accounts.
#[derive(Clone, Debug, Default)]
pub struct Provider {
    /// `None`: a next hop without a preset.
    pub preset: Option<&'static Preset>,
    pub tenant: String,
    pub region: String,
}

/// The secret of a route's login: at most one of the two.
#[derive(Default)]
pub struct Secrets {
    pub password: Option<String>,
    pub oauth: Option<String>,
}

impl Secrets {
    #[must_use]
    pub fn is_some(&self) -> bool {
        self.password.is_some() || self.oauth.is_some()
    }
}

impl Provider {
    /// Whether the provider expects OAuth2 rather than a password.
    #[must_use]
    pub fn has_oauth(&self) -> bool {
        self.preset.is_some_and(|preset| preset.oauth.is_some())
    }

    /// The request that creates or changes `route`.
    ///
    /// # Errors
    /// When the preset needs a login, tenant or region that is not there.
    pub fn request(&self, mut route: Route, secrets: Secrets, create: bool) -> Result<PutRouteRequest, InputError> {
        let microsoft_domain = self.microsoft_domain(&route);
        if create {
            self.complete(&mut route, &secrets)?
        } else {
            self.replace(&mut route, &secrets)?
        }
        Ok(PutRouteRequest {
            route: Some(route),
            create,
            microsoft_domain,
            auth_password: secrets.password,
            oauth_secret: secrets.oauth,
            preset_recipients_per_day: self.preset.map(|preset| preset.recipients_per_day),
            ..Default::default()
        })
    }

    /// The domain whose MX records show the smart host. Empty if the preset, or `route` as it was typed, has the host.
    fn microsoft_domain(&self, route: &Route) -> String {
        let depends_on_it = self.preset.is_some_and(|preset| preset.smart_host.contains("DOMAIN"));
        if depends_on_it && !has_host(route) { self.tenant.clone() } else { String::new() }
    }

    /// Completes a new route.
    fn complete(&self, route: &mut Route, secrets: &Secrets) -> Result<(), InputError> {
        self.preset.map_or(Ok(()), |preset| self.apply(preset, route, secrets))
    }

    /// Completes a change of a route. What belonged to the next hop before is reset, above all its login.
    fn replace(&self, route: &mut Route, secrets: &Secrets) -> Result<(), InputError> {
        let Some(preset) = self.preset else { return Ok(()) };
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

    fn apply(&self, preset: &Preset, route: &mut Route, secrets: &Secrets) -> Result<(), InputError> {
        let name = preset.name;
        let wrong =
            |cause: String, fix: &str| InputError::usage(format!("--preset {name} is not complete"), cause, fix);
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
            return Err(InputError::usage(format!("--preset {name} has no {option}"), cause, "leave out the option"));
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

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn provider(preset: &str) -> Provider {
        let tenant = if preset.starts_with("microsoft365") { "corp.example" } else { "" }.to_owned();
        let preset = Preset::find(preset);
        Provider { preset, tenant, region: String::new() }
    }

    fn with_user(user: &str) -> Route {
        Route { auth_user: Some(user.to_owned()), ..Route::default() }
    }

    #[test]
    fn preset_gives_way_to_other_options() {
        let secrets = Secrets { oauth: Some("s".to_owned()), password: None };
        let mut route = Route { rate_per_minute_total: Some(10), ..with_user("scan@corp.example") };
        provider("microsoft365").complete(&mut route, &secrets).unwrap();
        assert_eq!(route.smart_hosts.unwrap().values, ["smtp.office365.com:587"]);
        assert_eq!((route.tls.as_deref(), route.max_connections_total), (Some("verified"), Some(3)));
        assert_eq!((route.rate_per_minute_total, route.max_recipients_per_message), (Some(10), Some(500)));
        let url = "https://login.microsoftonline.com/corp.example/oauth2/v2.0/token";
        assert_eq!(route.oauth_token_url.as_deref(), Some(url));
    }

    #[test]
    fn password_needs_no_token_endpoint() {
        let secrets = Secrets { password: Some("p".to_owned()), oauth: None };
        let mut route = Route::default();
        provider("sendgrid").complete(&mut route, &secrets).unwrap();
        assert_eq!((route.auth_user.as_deref(), route.oauth_token_url), (Some("apikey"), None));
        let mut route = with_user("scan@corp.example");
        provider("microsoft365").complete(&mut route, &secrets).unwrap();
        assert_eq!((route.oauth_token_url, route.oauth_scope), (None, None));
    }

    #[test]
    fn preset_replaces_what_belonged_to_another_next_hop() {
        let mut route = Route::default();
        provider("google-relay").replace(&mut route, &Secrets::default()).unwrap();
        assert_eq!((route.mx, route.auth_user.as_deref(), route.tls_ca.as_deref()), (Some(false), Some(""), Some("")));
        assert_eq!((route.max_connections_total, route.rate_per_minute_total), (Some(5), Some(0)));
        let mut unchanged = Route::default();
        provider("").replace(&mut unchanged, &Secrets::default()).unwrap();
        assert_eq!(unchanged, Route::default());
    }

    #[test]
    fn everything_that_is_missing_is_named_at_once() {
        let said = |preset: &str, route: Route, secrets| {
            let provider = Provider { tenant: String::new(), ..provider(preset) };
            provider.complete(&mut { route }, &secrets).unwrap_err().0.fix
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
            assert_eq!(error, fix);
        }
    }

    #[test]
    fn incomplete_presets_are_refused() {
        let complete = |preset, secrets| provider(preset).complete(&mut Route::default(), &secrets);
        assert!(complete("gmail", Secrets::default()).is_err());
        assert!(complete("google-relay", Secrets::default()).is_ok());
        let password = Secrets { password: Some("p".to_owned()), oauth: None };
        assert!(provider("amazon-ses").complete(&mut with_user("u"), &password).is_err(), "the region is missing");
        let google = Provider { tenant: "corp.example".to_owned(), ..provider("google-relay") };
        assert!(google.complete(&mut Route::default(), &Secrets::default()).is_err(), "it has no tenant");
    }
}
