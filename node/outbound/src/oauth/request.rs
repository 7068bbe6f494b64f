//! The form that is sent to a token endpoint, for each kind of secret. Pure: time and random numbers are arguments.

use std::fmt::Write as _;

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{RSA_PKCS1_SHA256, RSA_PSS_SHA256, RsaEncoding, RsaKeyPair};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use posthouse_policy::route::{OAuthClient, OAuthSecret};
use serde_json::{Value, json};

use super::refresh::MICROSOFT;

/// Signed requests are valid from a minute ago, for clocks that differ.
const BACKDATED_SECS: i64 = 60;
/// Microsoft advises five to ten minutes; Google allows an hour.
const VALID_SECS: i64 = 10 * 60;

const OFFLINE_ACCESS: &str = "offline_access";

/// When a signed request is made, and a number that no other request has.
#[derive(Clone, Copy, Debug)]
pub(super) struct Moment {
    pub(super) now_ms: i64,
    pub(super) random: u128,
}

/// The body of the request for a token for `mailbox`.
///
/// # Errors
/// When the request cannot be signed.
pub(super) fn form(
    client: &OAuthClient,
    secret: &OAuthSecret,
    mailbox: &str,
    moment: Moment,
) -> Result<String, String> {
    let id = client.client_id.as_str();
    let mut fields = match secret {
        OAuthSecret::ClientSecret(secret) => vec![
            ("grant_type", "client_credentials".to_owned()),
            ("client_id", id.to_owned()),
            ("client_secret", secret.clone()),
        ],
        OAuthSecret::Certificate { thumbprint, key, .. } => {
            let header = json!({ "alg": "PS256", "typ": "JWT", "x5t#S256": thumbprint });
            let more = json!({ "sub": id, "jti": format!("{:032x}", moment.random) });
            vec![
                ("grant_type", "client_credentials".to_owned()),
                ("client_id", id.to_owned()),
                ("client_assertion_type", "urn:ietf:params:oauth:client-assertion-type:jwt-bearer".to_owned()),
                ("client_assertion", signed(&header, claims(client, more, moment), key, &RSA_PSS_SHA256)?),
            ]
        }
        OAuthSecret::ServiceAccount { key_id, key, .. } => {
            let header = json!({ "alg": "RS256", "typ": "JWT", "kid": key_id });
            let more = json!({ "sub": mailbox, "scope": client.scope });
            return Ok(encoded(&[
                ("grant_type", "urn:ietf:params:oauth:grant-type:jwt-bearer".to_owned()),
                ("assertion", signed(&header, claims(client, more, moment), key, &RSA_PKCS1_SHA256)?),
            ]));
        }
        OAuthSecret::RefreshToken { token, client_secret, .. } => {
            let mut fields = vec![
                ("grant_type", "refresh_token".to_owned()),
                ("client_id", id.to_owned()),
                ("refresh_token", token.clone()),
            ];
            if !client_secret.is_empty() {
                fields.push(("client_secret", client_secret.clone()));
            }
            fields
        }
    };
    let mut scope = client.scope.clone();
    // Microsoft gives the next refresh token only for this scope, and the old one ends after 90 days.
    let needs_next =
        matches!(secret, OAuthSecret::RefreshToken { .. }) && MICROSOFT.contains(&client.token_url.host.as_str());
    if needs_next && !scope.is_empty() && !scope.split(' ').any(|word| word == OFFLINE_ACCESS) {
        scope = format!("{scope} {OFFLINE_ACCESS}");
    }
    if !scope.is_empty() {
        fields.push(("scope", scope));
    }
    Ok(encoded(&fields))
}

/// The claims that all signed requests have (RFC 7523 §3), and `more`.
fn claims(client: &OAuthClient, more: Value, Moment { now_ms, .. }: Moment) -> Value {
    let issued_at = now_ms / 1000 - BACKDATED_SECS;
    let mut claims = json!({
        "iss": client.client_id,
        "aud": client.token_url.to_string(),
        "iat": issued_at,
        "nbf": issued_at,
        "exp": issued_at + VALID_SECS,
    });
    if let (Some(claims), Value::Object(more)) = (claims.as_object_mut(), more) {
        claims.extend(more);
    }
    claims
}

/// A signed JWT (RFC 7515 §3.1).
fn signed(
    header: &Value,
    claims: Value,
    key: &RsaKeyPair,
    padding: &'static dyn RsaEncoding,
) -> Result<String, String> {
    let part = |value: &Value| URL_SAFE_NO_PAD.encode(value.to_string());
    let text = format!("{}.{}", part(header), part(&claims));
    let mut signature = vec![0; key.public_modulus_len()];
    key.sign(padding, &SystemRandom::new(), text.as_bytes(), &mut signature)
        .map_err(|_| "the token request cannot be signed".to_owned())?;
    Ok(format!("{text}.{}", URL_SAFE_NO_PAD.encode(signature)))
}

/// `application/x-www-form-urlencoded`.
fn encoded(fields: &[(&str, String)]) -> String {
    let mut form = String::new();
    for (name, value) in fields {
        if !form.is_empty() {
            form.push('&');
        }
        let _ = write!(form, "{name}=");
        for byte in value.bytes() {
            if byte.is_ascii_alphanumeric() || b"-._*".contains(&byte) {
                form.push(char::from(byte));
            } else {
                let _ = write!(form, "%{byte:02X}");
            }
        }
    }
    form
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use aws_lc_rs::signature::{KeyPair, RSA_PKCS1_2048_8192_SHA256, RSA_PSS_2048_8192_SHA256, UnparsedPublicKey};
    use rcgen::{CertificateParams, PKCS_RSA_SHA256};

    use super::*;

    const MOMENT: Moment = Moment { now_ms: 1_700_000_060_000, random: 7 };

    fn client(secret: &OAuthSecret) -> OAuthClient {
        OAuthClient {
            grant: secret.grant(),
            token_url: "https://login.example/token".parse().unwrap(),
            client_id: "app".to_owned(),
            scope: "https://x.example/.default".to_owned(),
            proxy: None,
            secret_expires_at_ms: None,
        }
    }

    fn form_of(text: &str) -> (OAuthSecret, String) {
        let secret = OAuthSecret::parse(text).unwrap();
        let form = form(&client(&secret), &secret, "scan@corp.example", MOMENT).unwrap();
        (secret, form)
    }

    /// Header and claims of a JWT in a form, and its text and signature.
    fn parts(form: &str, field: &str) -> (Value, Value, String, Vec<u8>) {
        let jwt = form.split('&').find_map(|pair| pair.strip_prefix(&format!("{field}="))).unwrap();
        let (text, signature) = jwt.rsplit_once('.').unwrap();
        let (header, claims) = text.split_once('.').unwrap();
        let json = |part: &str| serde_json::from_slice(&URL_SAFE_NO_PAD.decode(part).unwrap()).unwrap();
        (json(header), json(claims), text.to_owned(), URL_SAFE_NO_PAD.decode(signature).unwrap())
    }

    #[test]
    fn secrets_are_encoded() {
        let scope = "scope=https%3A%2F%2Fx.example%2F.default";
        let (_, form) = form_of("a+b&c=d%~e f");
        let secret = "client_secret=a%2Bb%26c%3Dd%25%7Ee%20f";
        assert_eq!(form, format!("grant_type=client_credentials&client_id=app&{secret}&{scope}"));
        let (_, form) =
            form_of(r#"{"type":"authorized_user","client_id":"app","refresh_token":"1//r","client_secret":""}"#);
        assert_eq!(form, format!("grant_type=refresh_token&client_id=app&refresh_token=1%2F%2Fr&{scope}"));
    }

    #[test]
    fn microsoft_is_asked_for_the_next_refresh_token() {
        let secret = OAuthSecret::parse(r#"{"type":"authorized_user","client_id":"app","refresh_token":"r"}"#).unwrap();
        let at_microsoft = |scope: &str| OAuthClient {
            token_url: "https://login.microsoftonline.com/corp.example/oauth2/v2.0/token".parse().unwrap(),
            scope: scope.to_owned(),
            ..client(&secret)
        };
        for scope in ["https://x.example/.default", "https://x.example/.default offline_access"] {
            let form = form(&at_microsoft(scope), &secret, "scan@corp.example", MOMENT).unwrap();
            assert!(form.ends_with("scope=https%3A%2F%2Fx.example%2F.default%20offline_access"), "{form}");
        }
    }

    #[test]
    fn certificate_signs_for_the_application() {
        let key = rcgen::KeyPair::generate_for(&PKCS_RSA_SHA256).unwrap();
        let certificate = CertificateParams::new(vec!["app.example".to_owned()]).unwrap().self_signed(&key).unwrap();
        let (secret, form) = form_of(&format!("{}{}", certificate.pem(), key.serialize_pem()));
        let OAuthSecret::Certificate { thumbprint, key, .. } = &secret else { panic!() };
        let (header, claims, text, signature) = parts(&form, "client_assertion");
        assert_eq!(header, json!({ "alg": "PS256", "typ": "JWT", "x5t#S256": thumbprint }));
        assert_eq!(
            (&claims["iss"], &claims["sub"], &claims["iat"]),
            (&json!("app"), &json!("app"), &json!(1_700_000_000))
        );
        assert_eq!(claims["aud"], "https://login.example/token");
        let public = UnparsedPublicKey::new(&RSA_PSS_2048_8192_SHA256, key.public_key().as_ref());
        public.verify(text.as_bytes(), &signature).unwrap();
    }

    #[test]
    fn service_account_signs_for_the_mailbox() {
        let key = rcgen::KeyPair::generate_for(&PKCS_RSA_SHA256).unwrap().serialize_pem();
        let account = json!({
            "type": "service_account", "client_email": "app", "private_key_id": "k1", "private_key": key,
        });
        let (secret, form) = form_of(&account.to_string());
        let OAuthSecret::ServiceAccount { key, .. } = &secret else { panic!() };
        let (header, claims, text, signature) = parts(&form, "assertion");
        assert_eq!((&header["alg"], &header["kid"]), (&json!("RS256"), &json!("k1")));
        assert_eq!((&claims["sub"], &claims["exp"]), (&json!("scan@corp.example"), &json!(1_700_000_600)));
        assert_eq!(claims["scope"], "https://x.example/.default");
        let public = UnparsedPublicKey::new(&RSA_PKCS1_2048_8192_SHA256, key.public_key().as_ref());
        public.verify(text.as_bytes(), &signature).unwrap();
    }
}
