//! The login of a route in the Admin API: a password, or OAuth2 with the secret of an application. Secrets are
//! encrypted here, before they are proposed.

use posthouse_policy::route::{
    HttpProxy, HttpsUrl, OAuthClient, OAuthSecret, ProxyError, RouteAuth, SendConnector, SmartHost,
};
use posthouse_policy::state::{SealedSecret, SecretName};
use posthouse_proto::v1;
use tonic::Status;

use super::https_proxy::WITH_LOGIN;
use super::route_host::ROUTE;
use crate::context::Context;
use crate::convert::bad;
use crate::problem::{internal, invalid};

const PASSWORD_BYTES_MAX: usize = 1024;
const FIX: &str = "--auth-user NAME with --auth-password-file FILE, --auth-password-stdin or --oauth-secret-file FILE; \
                   --auth-user '' for no login";

/// The secrets of a request.
#[derive(Clone, Copy)]
pub(crate) struct Secrets<'a> {
    pub(crate) password: Option<&'a str>,
    pub(crate) oauth: Option<&'a str>,
}

fn incomplete(route: &SendConnector, cause: impl ToString) -> Status {
    invalid("PH-ROUTE-004", format!("the credential of route \"{}\" is not complete", route.name), cause, FIX)
}

/// The login after the request. What the request does not name stays.
pub(crate) fn login(
    context: &Context,
    route: &SendConnector,
    from: &v1::Route,
    secrets: Secrets<'_>,
) -> Result<Option<RouteAuth>, Status> {
    let wrong = |cause: &str| Err(incomplete(route, cause));
    let known = route.auth.as_ref();
    let v1::Route { oauth_client_id, oauth_token_url, oauth_scope, oauth_proxy, oauth_secret_expires_at, .. } = from;
    let settings = [oauth_client_id, oauth_token_url, oauth_scope, oauth_proxy, oauth_secret_expires_at];
    let has_settings = settings.into_iter().flatten().any(|value| !value.is_empty());
    let has_secret = secrets.password.is_some() || secrets.oauth.is_some();
    let user = match (from.auth_user.as_deref(), known) {
        (Some(""), _) if has_secret => return wrong("a password or secret was given for no user"),
        (Some(""), _) => return Ok(None),
        (Some(user), _) => user.to_owned(),
        (None, Some(known)) => known.user.clone(),
        (None, None) if has_secret || has_settings => return wrong("a password or secret needs a user"),
        (None, None) => return Ok(None),
    };
    let known_client = known.and_then(|known| known.oauth.as_ref());
    match (secrets.password, secrets.oauth) {
        (Some(_), Some(_)) => wrong("a route logs in with a password or with OAuth2, not with both"),
        (Some(_), None) if has_settings => wrong("OAuth2 needs the secret of an application, not a password"),
        (Some(password), None) => {
            let is_valid = (1..=PASSWORD_BYTES_MAX).contains(&password.len());
            if !is_valid || password.chars().any(|c| matches!(c, '\0' | '\r' | '\n')) {
                return wrong("a password has 1 to 1024 bytes on one line");
            }
            Ok(Some(RouteAuth { user, sealed_password: sealed(context, route, password)?, oauth: None }))
        }
        (None, Some(text)) => {
            let secret = OAuthSecret::parse(text).map_err(|error| incomplete(route, format!("the secret: {error}")))?;
            // A secret that is only given again, as for a new server, resets neither token endpoint nor end date.
            let is_new = known_client.is_none() || !is_stored(context, route, text.trim());
            let oauth = Some(client(route, from, known_client, is_new.then_some(&secret))?);
            Ok(Some(RouteAuth { user, sealed_password: sealed(context, route, text.trim())?, oauth }))
        }
        (None, None) => match (known, known_client) {
            (Some(known), Some(client_before)) => {
                if from.oauth_client_id.as_deref() == Some("") {
                    return wrong("a login without OAuth2 needs a password");
                }
                let oauth = Some(client(route, from, Some(client_before), None)?);
                // The secret belongs to the application, not to the mailbox.
                Ok(Some(RouteAuth { user, sealed_password: known.sealed_password.clone(), oauth }))
            }
            _ if has_settings => wrong("OAuth2 needs the secret of the application"),
            (Some(known), None) if known.user == user => Ok(Some(known.clone())),
            _ => wrong("a user needs a password"),
        },
    }
}

fn is_stored(context: &Context, route: &SendConnector, secret: &str) -> bool {
    (context.queue.outbound().open_secret)(route).is_ok_and(|stored| stored == secret)
}

fn sealed(context: &Context, route: &SendConnector, secret: &str) -> Result<SealedSecret, Status> {
    let sealed = context.data_key.seal(&SecretName::RoutePassword { route: &route.name }.context(), secret.as_bytes());
    sealed.map_err(|error| internal("the login cannot be sealed", error))
}

/// The settings for access tokens: those of the request, then those that a new secret names, then those from before.
fn client(
    route: &SendConnector,
    from: &v1::Route,
    known: Option<&OAuthClient>,
    secret: Option<&OAuthSecret>,
) -> Result<OAuthClient, Status> {
    let given = |value: &Option<String>| value.clone().filter(|value| !value.is_empty());
    let missing = |what: &str| incomplete(route, format!("OAuth2 needs {what}"));
    let token_url = match given(&from.oauth_token_url) {
        Some(url) => Some(url.parse::<HttpsUrl>().map_err(|error| bad(ROUTE, "oauth_token_url", error))?),
        None => secret.and_then(OAuthSecret::token_url).or_else(|| known.map(|known| &known.token_url)).cloned(),
    };
    let client_id = given(&from.oauth_client_id)
        .or_else(|| secret.and_then(OAuthSecret::client_id).map(str::to_owned))
        .or_else(|| known.map(|known| known.client_id.clone()));
    let proxy = match from.oauth_proxy.as_deref() {
        None => known.and_then(|known| known.proxy.clone()),
        Some("") => None,
        Some(proxy) => Some(proxy_address(proxy)?),
    };
    let secret_expires_at_ms = match from.oauth_secret_expires_at.as_deref() {
        None => secret.map_or_else(|| known.and_then(|known| known.secret_expires_at_ms), OAuthSecret::expires_at_ms),
        Some("") => None,
        Some(text) => {
            let at = text.parse::<jiff::Timestamp>().map_err(|error| bad(ROUTE, "oauth_secret_expires", error))?;
            Some(at.as_millisecond())
        }
    };
    Ok(OAuthClient {
        grant: secret
            .map(OAuthSecret::grant)
            .or_else(|| known.map(|known| known.grant))
            .ok_or_else(|| missing("the secret of the application"))?,
        token_url: token_url.ok_or_else(|| missing("the provider's token endpoint: --oauth-token-url"))?,
        client_id: client_id.ok_or_else(|| missing("the ID of the application: --oauth-client-id"))?,
        scope: from.oauth_scope.clone().or_else(|| known.map(|known| known.scope.clone())).unwrap_or_default(),
        proxy,
        secret_expires_at_ms,
    })
}

/// The proxy of one route. Only that of the cluster has a login.
fn proxy_address(text: &str) -> Result<SmartHost, Status> {
    match text.parse::<HttpProxy>() {
        Ok(proxy) if proxy.user.is_empty() => Ok(proxy.address),
        Ok(_) | Err(ProxyError::Password) => {
            let fix = format!("leave out --oauth-proxy, and run: {WITH_LOGIN}");
            Err(invalid(ROUTE, "oauth_proxy is not valid", "the login at a proxy is a setting of the cluster", &fix))
        }
        Err(error) => Err(bad(ROUTE, "oauth_proxy", error)),
    }
}
