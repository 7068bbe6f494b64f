//! Reads the answer of a token endpoint (RFC 6749 §5). For an administrator it explains what to do at the provider.

use std::time::Duration;

use posthouse_policy::route::OAuthGrant;
use serde::Deserialize;
use serde_json::Value;

use crate::https::Answer;

/// Characters of the provider's explanation that an error text has.
const DESCRIPTION_CHARS_MAX: usize = 200;

/// A new token.
pub(super) struct Granted {
    pub(super) token: String,
    /// `None` if the endpoint does not say it.
    pub(super) lifetime: Option<Duration>,
    /// The next refresh token. Some providers keep the old one, and send none.
    pub(super) refresh_token: Option<String>,
}

impl Granted {
    #[cfg(test)]
    pub(super) fn new(token: String, lifetime: Option<Duration>) -> Self {
        Self { token, lifetime, refresh_token: None }
    }
}

/// Why there is no token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct TokenError {
    pub(super) text: String,
    pub(super) retry: Retry,
}

/// When to repeat a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Retry {
    /// The problem passes by itself.
    Soon,
    /// The endpoint names the time.
    After(Duration),
    /// An administrator must act first.
    AfterFix,
}

impl TokenError {
    pub(super) fn soon(text: impl Into<String>) -> Self {
        Self { text: text.into(), retry: Retry::Soon }
    }

    pub(super) fn after_fix(text: impl Into<String>) -> Self {
        Self { text: text.into(), retry: Retry::AfterFix }
    }
}

#[derive(Deserialize)]
struct Success {
    access_token: String,
    expires_in: Option<Value>,
    refresh_token: Option<String>,
}

#[derive(Default, Deserialize)]
struct Refusal {
    #[serde(default)]
    error: String,
    #[serde(default)]
    error_description: String,
}

/// What an administrator must do, by a part of the provider's explanation.
const BY_DESCRIPTION: &[(&str, &str)] = &[
    ("AADSTS53003", "Conditional Access blocks the application: the sign-in log of Entra names the policy"),
    (
        "AADSTS50076",
        "the tenant requires multi-factor authentication: let the user sign in again, and store the new file",
    ),
    ("AADSTS7000112", "the application is disabled: enable it under Enterprise applications"),
    ("AADSTS700024", WRONG_CLOCK),
    ("AADSTS900023", "the tenant is no domain or ID: correct it in the token URL"),
    ("AADSTS7000215", "the client secret is wrong: use the secret's value, not its ID, or create a new one"),
    ("AADSTS7000222", "the client secret has expired: create a new one in the app registration"),
    ("AADSTS700016", "the tenant does not have this application: correct the client ID or the tenant"),
    ("AADSTS90002", "the tenant does not exist: correct it in the token URL"),
    ("AADSTS700027", "the certificate does not belong to the application: upload it to the app registration"),
    ("Invalid email", "Google does not know the mailbox: correct --auth-user"),
    ("Check your iat", WRONG_CLOCK),
];
const WRONG_CLOCK: &str = "the clock of this node is wrong: set it by NTP";

/// The same by the error code of RFC 6749 §5.2. `None` stands for all grants.
const BY_CODE: [(&str, Option<OAuthGrant>, &str); 6] = [
    ("invalid_scope", None, "the scope is wrong: for Microsoft 365 it names one resource and ends in /.default"),
    (
        "unauthorized_client",
        Some(OAuthGrant::ServiceAccount),
        "the service account may not act for the mailbox: allow its client ID and the scope under domain-wide delegation",
    ),
    (
        "invalid_grant",
        Some(OAuthGrant::RefreshToken),
        "the refresh token has expired or was revoked: let the user sign in again, and store the new file",
    ),
    ("invalid_grant", None, "the provider refuses the secret: create a new one"),
    ("invalid_client", None, "the provider refuses client ID or secret: correct them"),
    ("unauthorized_client", None, "the application lacks a permission: grant it and give admin consent"),
];

/// Errors after which an administrator must act.
const LASTING: [&str; 4] = ["invalid_client", "invalid_grant", "invalid_scope", "unauthorized_client"];

/// The token in an answer, or why there is none.
pub(super) fn read(answer: &Answer, host: &str, grant: OAuthGrant) -> Result<Granted, TokenError> {
    let status = answer.status;
    match status {
        200 => {
            let Ok(Success { access_token, expires_in, refresh_token }) = serde_json::from_slice(&answer.body) else {
                return Err(TokenError::soon(format!("{host} answered without a token")));
            };
            // RFC 6750 §2.1 allows fewer characters. Others could end the login's response early.
            if access_token.is_empty() || !access_token.bytes().all(|b| b.is_ascii_graphic()) {
                return Err(TokenError::soon(format!("{host} answered with a damaged token")));
            }
            // Some endpoints send a text or a fraction. An unreadable number must not cost the token.
            let seconds = expires_in.and_then(|value| value.as_f64().or_else(|| value.as_str()?.trim().parse().ok()));
            let lifetime = seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
            Ok(Granted { token: access_token, lifetime, refresh_token })
        }
        300..=399 => {
            Err(TokenError::after_fix(format!("{host} sends the request elsewhere ({status}): correct the token URL")))
        }
        _ => Err(refusal(answer, host, grant)),
    }
}

fn refusal(answer: &Answer, host: &str, grant: OAuthGrant) -> TokenError {
    let Refusal { error, error_description } = serde_json::from_slice(&answer.body).unwrap_or_default();
    let is_busy = answer.status == 429 || answer.status >= 500 || error == "temporarily_unavailable";
    // Microsoft adds trace numbers and a time.
    let end = error_description.find(" Trace ID:").unwrap_or(error_description.len());
    let description = error_description[..end].lines().next().unwrap_or_default().trim();
    let description: String = description.chars().take(DESCRIPTION_CHARS_MAX).collect();
    let mut said = format!("{host} answered {}", answer.status);
    for part in [&error, &description].into_iter().filter(|part| !part.is_empty()) {
        said.push_str(": ");
        said.extend(part.chars().filter(|c| !c.is_control()).take(DESCRIPTION_CHARS_MAX));
    }
    if is_busy {
        return TokenError { text: said, retry: answer.retry_after.map_or(Retry::Soon, Retry::After) };
    }
    // One code of Entra may be the start of another.
    let has =
        |part: &str| error_description.split(part).skip(1).any(|rest| !rest.starts_with(|c: char| c.is_ascii_digit()));
    let by_description = BY_DESCRIPTION.iter().find(|(part, _)| has(part)).map(|(_, fix)| *fix);
    let by_code = BY_CODE.iter().find(|(code, of, _)| error == *code && of.is_none_or(|of| of == grant));
    let text = match by_description.or_else(|| by_code.map(|(_, _, fix)| *fix)) {
        Some(fix) => format!("{fix} ({said})"),
        None => said,
    };
    if LASTING.contains(&error.as_str()) { TokenError::after_fix(text) } else { TokenError::soon(text) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(status: u16, body: &str) -> Answer {
        Answer { status, retry_after: None, media_type: None, body: body.as_bytes().to_vec() }
    }

    fn refused(answer: &Answer, grant: OAuthGrant) -> TokenError {
        match read(answer, "login.example", grant) {
            Ok(_) => panic!("a token"),
            Err(error) => error,
        }
    }

    #[test]
    fn token_and_lifetime_are_read() {
        for (body, secs) in [
            (r#"{"token_type":"Bearer","expires_in":3599,"access_token":"eyJ0.a-b_c"}"#, Some(3599)),
            (r#"{"expires_in":"3599","access_token":"eyJ0.a-b_c"}"#, Some(3599)),
            (r#"{"expires_in":3599.0,"access_token":"eyJ0.a-b_c"}"#, Some(3599)),
            (r#"{"expires_in":-1,"access_token":"eyJ0.a-b_c"}"#, None),
            (r#"{"access_token":"eyJ0.a-b_c"}"#, None),
        ] {
            let Ok(granted) = read(&answer(200, body), "x", OAuthGrant::ClientSecret) else { panic!("{body}") };
            assert_eq!((granted.token.as_str(), granted.lifetime), ("eyJ0.a-b_c", secs.map(Duration::from_secs)));
        }
        for body in ["", "{", "[]", "{}", r#"{"access_token":""}"#, r#"{"access_token":"a\u0001b"}"#] {
            assert_eq!(refused(&answer(200, body), OAuthGrant::ClientSecret).retry, Retry::Soon, "{body}");
        }
    }

    #[test]
    fn errors_tell_what_to_do_at_the_provider() {
        let entra = |code: &str, number: &str| {
            format!(
                r#"{{"error":"{code}","error_description":"{number}: Some words. Trace ID: 123 Timestamp: 2026","error_codes":[1]}}"#
            )
        };
        for (body, grant, expected) in [
            (entra("invalid_client", "AADSTS7000215"), OAuthGrant::ClientSecret, "not its ID"),
            (entra("invalid_client", "AADSTS7000222"), OAuthGrant::ClientSecret, "secret has expired"),
            (entra("unauthorized_client", "AADSTS700016"), OAuthGrant::ClientSecret, "correct the client ID"),
            (entra("invalid_request", "AADSTS90002"), OAuthGrant::ClientSecret, "tenant does not exist"),
            (entra("invalid_client", "AADSTS700027"), OAuthGrant::Certificate, "upload it"),
            (entra("invalid_scope", "AADSTS70011"), OAuthGrant::ClientSecret, "/.default"),
            (entra("unauthorized_client", ""), OAuthGrant::ServiceAccount, "domain-wide delegation"),
            (entra("invalid_grant", ""), OAuthGrant::RefreshToken, "sign in again"),
        ] {
            let error = refused(&answer(401, &body), grant);
            assert!(error.text.contains(expected) && error.text.contains("login.example answered 401"), "{error:?}");
            assert!(!error.text.contains("Trace ID"), "{error:?}");
            assert_eq!(error.retry == Retry::AfterFix, !body.contains("invalid_request"), "{error:?}");
        }
    }

    #[test]
    fn sound_secrets_are_not_blamed() {
        for (error, number, expected) in [
            ("invalid_grant", "AADSTS53003", "Conditional Access blocks"),
            ("invalid_grant", "AADSTS50076", "multi-factor"),
            ("invalid_client", "AADSTS700024", "the clock of this node"),
            ("unauthorized_client", "AADSTS7000112", "is disabled"),
            ("invalid_request", "AADSTS900023", "no domain or ID"),
        ] {
            let body = format!(r#"{{"error":"{error}","error_description":"{number}: Some words."}}"#);
            let text = refused(&answer(400, &body), OAuthGrant::Certificate).text;
            assert!(text.contains(expected) && !text.contains("secret"), "{text}");
        }
    }

    #[test]
    fn busy_endpoints_are_asked_again() {
        let busy = Answer { retry_after: Some(Duration::from_secs(7)), ..answer(429, "slow down") };
        assert_eq!(refused(&busy, OAuthGrant::ClientSecret).retry, Retry::After(Duration::from_secs(7)));
        for (status, body) in [(503, "<html>"), (400, r#"{"error":"temporarily_unavailable"}"#), (404, "")] {
            assert_eq!(refused(&answer(status, body), OAuthGrant::ClientSecret).retry, Retry::Soon, "{status}");
        }
        assert_eq!(refused(&answer(302, ""), OAuthGrant::ClientSecret).retry, Retry::AfterFix);
    }
}
