//! OAuth 2.0 access tokens for logins at smart hosts. Each node requests its own, so delivery needs no leader. Tokens
//! are only in memory, and in no log.

mod answer;
mod refresh;
mod request;
mod schedule;

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use posthouse_policy::route::{OAuthClient, OAuthGrant, OAuthSecret, RouteAuth, SendConnector};
use posthouse_runtime::clock::now_ms;
use rustls::ClientConfig;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::{Instant, timeout};

use self::answer::{Granted, Retry, TokenError};
pub use self::refresh::{KeptToken, RefreshTokens};
use self::refresh::{TURN_MAX, TokenChain};
use self::request::Moment;
pub(super) use self::schedule::Token;
use self::schedule::{Need, TokenState};
use super::{Dns, Outbound, Proxy, TOKEN_REQUESTS_TOTAL};
use crate::connections::handshake::{HandshakeFault, handshake_fault};
use crate::https::{self, HttpsError, Method};

/// The time for a request, and for a connection that waits for the request of another one. Less than posthousectl
/// waits, so that `route test` can name the cause.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);

/// How long a node that stops waits until new refresh tokens are stored.
const STORED_WITHIN: Duration = Duration::from_secs(5);

const FIREWALL: &str = "if a firewall inspects TLS, add its CA to those of each node's machine, or name it and the smart \
                        host's CA with --tls-ca-file";

/// The access tokens of this node, by route.
#[derive(Default)]
pub struct Tokens {
    slots: Mutex<HashMap<String, Arc<Slot>>>,
    /// `None`: refresh tokens are never replaced.
    refresh_tokens: Option<Arc<dyn RefreshTokens>>,
}

/// The token of one route.
struct Slot {
    /// The login for which the token is. A changed one needs another token.
    auth: RouteAuth,
    state: Mutex<TokenState>,
    /// Held during a request.
    request: Arc<Semaphore>,
}

impl Slot {
    fn state(&self) -> MutexGuard<'_, TokenState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Tokens {
    /// For logins whose refresh tokens `refresh_tokens` stores.
    #[must_use]
    pub fn new(refresh_tokens: Arc<dyn RefreshTokens>) -> Self {
        Self { slots: Mutex::default(), refresh_tokens: Some(refresh_tokens) }
    }

    fn slots(&self) -> MutexGuard<'_, HashMap<String, Arc<Slot>>> {
        self.slots.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn slot(&self, route: &str, auth: &RouteAuth) -> Arc<Slot> {
        let mut slots = self.slots();
        if let Some(slot) = slots.get(route).filter(|slot| slot.auth == *auth) {
            return Arc::clone(slot);
        }
        // Forgets routes that no longer exist.
        let now = Instant::now();
        slots.retain(|_, slot| Arc::strong_count(slot) > 1 || !slot.state().is_empty(now));
        let slot = Slot { auth: auth.clone(), state: Mutex::default(), request: Arc::new(Semaphore::new(1)) };
        let slot = Arc::new(slot);
        slots.insert(route.to_owned(), Arc::clone(&slot));
        slot
    }

    /// Whether a route needs a token, and has none that can be used.
    #[must_use]
    pub fn is_missing(&self, route: &SendConnector) -> bool {
        let is_usable =
            |slot: &Arc<Slot>| matches!(slot.state().need(Instant::now()), Need::Nothing(_) | Need::Request(Some(_)));
        route.oauth().is_some() && !self.slots().get(&route.name).is_some_and(is_usable)
    }

    /// Whether the endpoint has refused the last request of a route, so that an administrator must act.
    #[must_use]
    pub fn needs_fix(&self, route: &str) -> bool {
        self.slots().get(route).is_some_and(|slot| slot.state().needs_fix())
    }

    /// Lets the next connection request a token at once, whatever failed before.
    pub(super) fn retry_now(&self, route: &str) {
        if let Some(slot) = self.slots().get(route) {
            slot.state().retry_now();
        }
    }

    /// The same for all routes.
    pub(super) fn retry_all(&self) {
        self.slots().values().for_each(|slot| slot.state().retry_now());
    }

    /// Waits until new refresh tokens are stored, before the node stops. The provider may accept no other ones.
    pub async fn finish(&self) {
        if let Some(store) = &self.refresh_tokens
            && !store.finish(STORED_WITHIN).await
        {
            tracing::warn!("a new refresh token is not stored yet: the user may have to sign in again");
        }
    }

    /// A smart host refused this token. Returns whether the connection should try again with a new one.
    pub(super) fn refused(&self, route: &str, auth: &RouteAuth, token: &str) -> bool {
        self.slot(route, auth).state().refused(token, Instant::now())
    }
}

impl Outbound {
    /// The access token for the login of `route`.
    ///
    /// # Errors
    /// When there is none, with what an administrator must do. Messages wait.
    ///
    /// # Cancel safety
    /// Cancel safe: the next caller repeats the request, or gets its result.
    pub(super) async fn access_token(
        &self,
        route: &SendConnector,
        auth: &RouteAuth,
        client: &OAuthClient,
    ) -> Result<Token, String> {
        let slot = self.tokens.slot(&route.name, auth);
        let late = || format!("{} has not answered yet", client.token_url.host);
        let mut permit = None;
        let (old, permit) = loop {
            let need = slot.state().need(Instant::now());
            let old = match need {
                Need::Nothing(token) => return Ok(token),
                Need::Patience(why) => return Err(why),
                Need::Request(old) => old,
            };
            if let Some(permit) = permit {
                break (old, permit);
            }
            let request = Arc::clone(&slot.request);
            permit = match (Arc::clone(&request).try_acquire_owned(), old) {
                (Ok(permit), _) => Some(permit),
                // Another connection renews it.
                (Err(_), Some(old)) => return Ok(old),
                (Err(_), None) => match timeout(REQUEST_TIMEOUT, request.acquire_owned()).await {
                    Ok(Ok(permit)) => Some(permit),
                    _ => return Err(late()),
                },
            };
        };
        let request = self.token_request(route, auth, client);
        let renewal = Renewal { slot, route: route.name.clone(), request, _permit: permit };
        let renewed = match &self.tokens.refresh_tokens {
            Some(store) if client.grant == OAuthGrant::RefreshToken => {
                // The answer may have the only valid refresh token, so the request does not end with this connection.
                let ((done, result), chained) = (oneshot::channel(), Arc::clone(store));
                store.spawn(Box::pin(async move { drop(done.send(renewal.run(Some(chained)).await)) }));
                match timeout(REQUEST_TIMEOUT, result).await {
                    Ok(Ok(renewed)) => renewed,
                    _ => Err(late()),
                }
            }
            _ => renewal.run(None).await,
        };
        renewed.or_else(|why| old.ok_or(why))
    }

    fn token_request(
        &self,
        route: &SendConnector,
        auth: &RouteAuth,
        client: &OAuthClient,
    ) -> Result<TokenRequest, String> {
        let secret = OAuthSecret::parse(&(self.open_secret)(route)?)
            .map_err(|error| format!("the OAuth2 secret of route {} cannot be used: {error}", route.name))?;
        let (mailbox, tls) = (auth.user.clone(), self.tls.https(route)?);
        let (trust_advice, proxy) =
            (self.tls.trust_advice(route, FIREWALL), self.proxy(&client.token_url, client.proxy.as_ref())?);
        Ok(TokenRequest { client: client.clone(), secret, mailbox, tls, trust_advice, proxy, dns: self.dns.clone() })
    }
}

/// A request for the next token of a route.
struct Renewal {
    slot: Arc<Slot>,
    route: String,
    request: Result<TokenRequest, String>,
    _permit: OwnedSemaphorePermit,
}

impl Renewal {
    /// Requests the token and records the result for all connections.
    async fn run(self, refresh_tokens: Option<Arc<dyn RefreshTokens>>) -> Result<Token, String> {
        let requested_at = Instant::now();
        let answer = match self.request {
            Ok(request) => request.send(&self.route, refresh_tokens).await,
            Err(why) => Err(TokenError::after_fix(why)),
        };
        match answer {
            Ok(granted) => {
                metrics::counter!(TOKEN_REQUESTS_TOTAL, "outcome" => "granted").increment(1);
                tracing::debug!(route = self.route, lifetime = ?granted.lifetime, "new access token");
                Ok(self.slot.state().granted(granted, requested_at, rand::random()))
            }
            Err(error) => {
                report(&self.route, &error);
                self.slot.state().failed(&error, Instant::now());
                Err(error.text)
            }
        }
    }
}

/// What a request to a token endpoint needs.
struct TokenRequest {
    client: OAuthClient,
    secret: OAuthSecret,
    mailbox: String,
    tls: Arc<ClientConfig>,
    /// What to do if the endpoint's authority is unknown.
    trust_advice: &'static str,
    proxy: Option<Proxy>,
    dns: Dns,
}

impl TokenRequest {
    async fn send(self, route: &str, refresh_tokens: Option<Arc<dyn RefreshTokens>>) -> Result<Granted, TokenError> {
        let (OAuthSecret::RefreshToken { token, .. }, Some(store)) = (&self.secret, refresh_tokens) else {
            return self.exchange().await;
        };
        let (first, provider) = (token.clone(), self.client.token_url.host.clone());
        let chain = TokenChain { store, route: route.to_owned(), first, provider, turn_max: TURN_MAX };
        chain.renew(|newest| self.with_refresh_token(newest).exchange()).await
    }

    fn with_refresh_token(mut self, newest: String) -> Self {
        if let OAuthSecret::RefreshToken { token, .. } = &mut self.secret {
            *token = newest;
        }
        self
    }

    async fn exchange(self) -> Result<Granted, TokenError> {
        let Self { client, secret, mailbox, tls, trust_advice, proxy, dns } = self;
        let moment = Moment { now_ms: now_ms(), random: rand::random() };
        // Has the secret, or its signature.
        let form = request::form(&client, &secret, &mailbox, moment).map_err(TokenError::after_fix)?;
        let url = &client.token_url;
        let answer = async {
            let addresses = crate::web::addresses(url, proxy.as_ref(), &dns).await?;
            https::request(url, &addresses, proxy.as_ref(), tls, Method::PostForm(form), None).await
        };
        match timeout(REQUEST_TIMEOUT, answer).await {
            Ok(Ok(answer)) => answer::read(&answer, &url.host, client.grant),
            // Quick repetitions of a wrong password would lock the account.
            Ok(Err(HttpsError::ProxyLogin(why))) => Err(TokenError::after_fix(format!("no access token: {why}"))),
            Ok(Err(error)) => {
                Err(TokenError::soon(format!("no access token: {}", no_answer(&url.host, error, trust_advice))))
            }
            Err(_) => Err(TokenError::soon(format!("no access token: {} did not answer in time", url.host))),
        }
    }
}

fn no_answer(host: &str, error: HttpsError, trust_advice: &str) -> String {
    match error {
        HttpsError::Connect(why) | HttpsError::ProxyLogin(why) => why,
        HttpsError::Handshake(error) => match handshake_fault(&error) {
            fault @ HandshakeFault::Untrusted => {
                format!("the TLS handshake with {host} failed: {fault}; {trust_advice}")
            }
            fault => format!("the TLS handshake with {host} failed: {fault}"),
        },
        HttpsError::Answer(why) => format!("{host} gave no valid answer: {why}"),
    }
}

fn report(route: &str, error: &TokenError) {
    let why = error.text.as_str();
    if error.retry == Retry::AfterFix {
        metrics::counter!(TOKEN_REQUESTS_TOTAL, "outcome" => "refused").increment(1);
        tracing::error!(route, why, "the provider refuses access tokens, messages wait");
    } else {
        metrics::counter!(TOKEN_REQUESTS_TOTAL, "outcome" => "failed").increment(1);
        tracing::warn!(route, why, "no new access token, trying again");
    }
}
