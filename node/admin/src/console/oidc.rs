//! Signing in at an OpenID provider: the code flow with PKCE. `state`, `nonce` and the verifier follow from one secret in
//! a cookie of the browser, so the node that finishes a sign-in need not be the node that began it.

use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use posthouse_core::pki::{DataKey, random, sha256_hex};
use posthouse_outbound::Outbound;
use posthouse_policy::route::HttpsUrl;
use posthouse_policy::state::{AdministratorRole, SecretName, Settings};
use posthouse_proto::v1;
use posthouse_runtime::clock::now_ms;
use serde_json::Value;
use tokio::sync::{Mutex, Semaphore};
use tokio::time::Instant;

use super::claims::Claims;
use super::id_token::{Expected, verify};

/// Where the provider sends the browser back to.
const RETURN_PATH: &str = "/sign-in/oidc/return";
/// How long the provider's description is kept, and the failure to get it. Anyone can begin a sign-in.
const DESCRIPTION_KEPT: Duration = Duration::from_secs(300);
const FAILURE_KEPT: Duration = Duration::from_secs(2);
/// Sign-ins that are finished at once.
const RETURNS_MAX: usize = 8;

pub(super) struct Provider {
    outbound: Arc<Outbound>,
    description: Mutex<Option<Description>>,
    returns: Semaphore,
}

struct Description {
    issuer: String,
    until: Instant,
    result: Result<Arc<Value>, String>,
}

/// A person as the provider describes them.
pub(super) struct Person {
    pub(super) subject: String,
    pub(super) name: String,
    /// Or why they have none.
    pub(super) role: Result<AdministratorRole, String>,
}

impl Provider {
    pub(super) fn new(outbound: Arc<Outbound>) -> Self {
        Self { outbound, description: Mutex::default(), returns: Semaphore::new(RETURNS_MAX) }
    }

    pub(super) async fn begin(&self, settings: &Settings) -> Result<v1::BeginOidcReply, String> {
        let description = self.description(settings).await?;
        endpoint(&description, "authorization_endpoint")?;
        let (base, flow) = (
            description["authorization_endpoint"].as_str().unwrap_or_default(),
            URL_SAFE_NO_PAD.encode(random::<32>()),
        );
        let challenge = URL_SAFE_NO_PAD.encode(digest(&SHA256, derived("verifier", &flow).as_bytes()));
        let query = form(&[
            ("response_type", "code"),
            ("scope", format!("openid profile email {}", settings.oidc_scopes.join(" ")).trim_end()),
            ("client_id", &settings.oidc_client_id),
            ("redirect_uri", &return_url(settings)),
            ("state", &derived("state", &flow)),
            ("nonce", &derived("nonce", &flow)),
            ("code_challenge", &challenge),
            ("code_challenge_method", "S256"),
        ]);
        Ok(v1::BeginOidcReply { url: format!("{base}{}{query}", if base.contains('?') { '&' } else { '?' }), flow })
    }

    /// Exchanges the code of a browser that [`has_begun`] for an ID token, and checks it.
    pub(super) async fn finish(
        &self,
        settings: &Settings,
        data_key: &DataKey,
        back: &v1::OidcReturn,
    ) -> Result<Person, String> {
        let _turn = self.returns.try_acquire().map_err(|_| "too many sign-ins are under way")?;
        let description = self.description(settings).await?;
        let sealed = &settings.sealed_oidc_secret;
        let secret = if sealed.is_empty() {
            Vec::new()
        } else {
            data_key.open(&SecretName::OidcSecret {}.context(), sealed).map_err(|error| error.to_string())?
        };
        let tokens = self.tokens(settings, &description, &String::from_utf8_lossy(&secret), back).await?;
        // Never kept, so that a new key works at once and a withdrawn key does not.
        let keys = self.json(settings, &endpoint(&description, "jwks_uri")?, None).await?;
        let nonce = derived("nonce", &back.flow);
        let expected = Expected {
            issuer: &settings.oidc_issuer,
            client_id: &settings.oidc_client_id,
            nonce: &nonce,
            now_secs: now_ms() / 1000,
        };
        let claims = verify(tokens["id_token"].as_str().unwrap_or_default(), &keys, &expected)
            .map_err(|error| error.to_string())?;
        let (subject, mut claims) = (claims["sub"].clone(), Claims(vec![claims]));
        if (claims.leave_role_open(settings) || claims.lack_name())
            && let (Ok(url), Some(token)) =
                (endpoint(&description, "userinfo_endpoint"), tokens["access_token"].as_str())
        {
            // OpenID Connect Core §5.3.2.
            match self.json(settings, &url, Some(&format!("Bearer {token}"))).await {
                Ok(more) if more["sub"] == subject => claims.0.push(more),
                Ok(_) => return Err("the provider's userinfo is about another person".to_owned()),
                Err(cause) if claims.leave_role_open(settings) => {
                    return Err(format!("the ID token gives no certain role, and userinfo cannot be read: {cause}"));
                }
                Err(_) => {}
            }
        }
        Ok(Person { subject: claims.subject(settings), name: claims.name(settings), role: claims.role(settings) })
    }

    /// Sends the secret in the form or by HTTP Basic (RFC 6749 §2.3.1). A provider that names both ways, or none, may
    /// still take only one from this client.
    async fn tokens(
        &self,
        settings: &Settings,
        description: &Value,
        secret: &str,
        back: &v1::OidcReturn,
    ) -> Result<Value, String> {
        let url = endpoint(description, "token_endpoint")?;
        let encoded = |text: &str| form_urlencoded::byte_serialize(text.as_bytes()).collect::<String>();
        let basic = format!("Basic {}", STANDARD.encode([&settings.oidc_client_id, secret].map(encoded).join(":")));
        let post = |is_basic: bool| {
            let request = form(&[
                ("grant_type", "authorization_code"),
                ("code", &back.code),
                ("redirect_uri", &return_url(settings)),
                ("code_verifier", &derived("verifier", &back.flow)),
                ("client_id", if is_basic { "" } else { &settings.oidc_client_id }),
                ("client_secret", if is_basic { "" } else { secret }),
            ]);
            self.outbound.request_json(&url, &settings.oidc_tls_ca, Some(request), is_basic.then_some(&basic))
        };
        let ways = description["token_endpoint_auth_methods_supported"].as_array();
        let is_basic =
            !secret.is_empty() && ways.is_some_and(|ways| ways.iter().all(|way| way != "client_secret_post"));
        match post(is_basic).await? {
            (401, _) if !secret.is_empty() => object(&url, post(!is_basic).await?),
            answer => object(&url, answer),
        }
    }

    /// OpenID Connect Discovery §4.
    async fn description(&self, settings: &Settings) -> Result<Arc<Value>, String> {
        if let Some(key) = settings.missing_for_oidc() {
            return Err(format!("the setting {key} is empty"));
        }
        let (issuer, mut kept) = (&settings.oidc_issuer, self.description.lock().await);
        if let Some(kept) = kept.as_ref().filter(|kept| kept.issuer == *issuer && Instant::now() < kept.until) {
            return kept.result.clone();
        }
        let url = format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/'));
        let result = self
            .json(settings, &url.parse::<HttpsUrl>().map_err(|error| error.to_string())?, None)
            .await
            .and_then(|found| match &found["issuer"] {
                own if own == issuer => Ok(Arc::new(found)),
                own => Err(format!("the provider calls itself {own}; the setting oidc_issuer must be exactly that")),
            });
        let until = Instant::now() + if result.is_ok() { DESCRIPTION_KEPT } else { FAILURE_KEPT };
        *kept = Some(Description { issuer: issuer.clone(), until, result: result.clone() });
        result
    }

    async fn json(&self, settings: &Settings, url: &HttpsUrl, authorization: Option<&str>) -> Result<Value, String> {
        object(url, self.outbound.request_json(url, &settings.oidc_tls_ca, None, authorization).await?)
    }
}

fn object(url: &HttpsUrl, (status, body): (u16, Vec<u8>)) -> Result<Value, String> {
    let answer: Value = serde_json::from_slice(&body).unwrap_or_default();
    if status == 200 && answer.is_object() {
        return Ok(answer);
    }
    let said = ["error_description", "error"].iter().find_map(|name| answer[*name].as_str()).unwrap_or("no JSON");
    Err(format!(
        "{} answered {status}: {}",
        url.host,
        said.lines().next().unwrap_or_default().chars().take(300).collect::<String>()
    ))
}

/// Whether the browser that comes back began this sign-in.
pub(super) fn has_begun(back: &v1::OidcReturn) -> bool {
    !back.flow.is_empty() && back.state == derived("state", &back.flow)
}

fn return_url(settings: &Settings) -> String {
    format!("{}{RETURN_PATH}", settings.console_url.trim_end_matches('/'))
}

fn derived(purpose: &str, flow: &str) -> String {
    sha256_hex(format!("{purpose} {flow}").as_bytes())
}

/// Empty fields are left out.
fn form(fields: &[(&str, &str)]) -> String {
    form_urlencoded::Serializer::new(String::new())
        .extend_pairs(fields.iter().filter(|(_, value)| !value.is_empty()))
        .finish()
}

fn endpoint(description: &Value, name: &str) -> Result<HttpsUrl, String> {
    description[name]
        .as_str()
        .and_then(|url| url.parse().ok())
        .ok_or_else(|| format!("the provider has no {name} with https"))
}
