//! Refresh tokens that the provider replaces (RFC 6749 §6). Some providers end the old one at once, and the whole login
//! if it is used again (RFC 9700 §4.14.2). So nodes take turns, and each stores the new token before the next turn.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use posthouse_runtime::clock::now_ms;
use tokio::time::{Instant, sleep, timeout};

use super::answer::{Granted, TokenError};

/// Token endpoints of Microsoft's clouds.
pub(super) const MICROSOFT: [&str; 3] =
    ["login.microsoftonline.com", "login.microsoftonline.us", "login.partner.microsoftonline.cn"];
const GOOGLE: &str = "oauth2.googleapis.com";
/// How often the newest token of such a provider is stored. It lives for 90 days.
const STORE_INTERVAL_MS: i64 = 24 * 3600 * 1000;
/// After this time a node has lost its turn: it was stopped. Much longer than a request.
pub(super) const TURN_MAX: Duration = Duration::from_secs(60);
const TURN_POLL: Duration = Duration::from_millis(200);
/// How long a node waits for its turn.
const WAIT_MAX: Duration = Duration::from_secs(90);
/// How often storing a new token is tried, at this interval. Without it the login may be lost.
const STORE_TRIES_MAX: u32 = 600;
const STORE_PAUSE: Duration = Duration::from_secs(1);

/// The newest refresh token of a route, as all nodes have it.
#[derive(Clone, Default)]
pub struct KeptToken {
    /// Changes with each write; 0 before the first one.
    pub revision: u64,
    /// `None`: the one in the route's secret.
    pub token: Option<String>,
    /// A node is exchanging it.
    pub turn: Option<u64>,
    /// The provider did not replace it when it was last used.
    pub is_reusable: bool,
    /// When `token` was stored, in unix milliseconds.
    pub stored_at_ms: i64,
}

/// Stores refresh tokens for all nodes. `first` is the token in the route's secret: with another one, what was stored
/// is void.
pub trait RefreshTokens: Send + Sync {
    /// # Errors
    /// When the stored token cannot be decrypted.
    fn read(&self, route: &str, first: &str) -> Result<KeptToken, String>;

    /// Stores `token` and returns its new revision; `None` if another node has changed it since `token.revision`.
    ///
    /// # Errors
    /// When no leader answers. The token may still be stored.
    fn write<'a>(
        &'a self,
        route: &'a str,
        first: &'a str,
        token: &'a KeptToken,
    ) -> BoxFuture<'a, Result<Option<u64>, String>>;

    /// Runs work that must not end with the connection that has begun it.
    fn spawn(&self, task: BoxFuture<'static, ()>);

    /// Waits for this work. Returns whether all of it ended before `deadline`.
    fn finish(&self, deadline: Duration) -> BoxFuture<'_, bool>;
}

/// The successive refresh tokens of a route.
#[derive(Clone)]
pub(super) struct TokenChain {
    pub(super) store: Arc<dyn RefreshTokens>,
    pub(super) route: String,
    /// The token in the route's secret.
    pub(super) first: String,
    /// The host of the token endpoint.
    pub(super) provider: String,
    /// [`TURN_MAX`], except in tests.
    pub(super) turn_max: Duration,
}

impl TokenChain {
    /// Exchanges the newest refresh token for an access token, and stores its successor.
    pub(super) async fn renew<F>(&self, exchange: impl FnOnce(String) -> F) -> Result<Granted, TokenError>
    where
        F: Future<Output = Result<Granted, TokenError>>,
    {
        // They leave a replaced token valid until it expires.
        let old_stays_valid = MICROSOFT.contains(&self.provider.as_str()) || self.provider == GOOGLE;
        let mut kept = self.store.read(&self.route, &self.first).map_err(TokenError::after_fix)?;
        // Otherwise all nodes can use the token at a time, even without a leader.
        let needs_turn = !old_stays_valid && !kept.is_reusable;
        if needs_turn {
            kept = match timeout(WAIT_MAX, self.take_turn()).await {
                Ok(turn) => turn?,
                Err(_) => return Err(TokenError::soon("another node is using the refresh token")),
            };
        }
        let token = kept.token.clone().unwrap_or_else(|| self.first.clone());
        let answer = exchange(token.clone()).await;
        let next = answer.as_ref().ok().and_then(|granted| granted.refresh_token.clone());
        let (next, now_ms) = (next.filter(|next| *next != token), now_ms());
        let was_stored_lately = (0..STORE_INTERVAL_MS).contains(&now_ms.saturating_sub(kept.stored_at_ms));
        if !needs_turn && (next.is_none() || (old_stays_valid && was_stored_lately)) {
            return answer;
        }
        (kept.turn, kept.is_reusable) = (None, answer.is_ok() && next.is_none());
        if next.is_some() {
            (kept.token, kept.stored_at_ms) = (next, now_ms);
        }
        // Mail need not wait for this.
        self.store.spawn(Box::pin(self.clone().keep(kept, old_stays_valid)));
        answer
    }

    /// Waits until no other node uses the token.
    async fn take_turn(&self) -> Result<KeptToken, TokenError> {
        let mut seen: Option<(u64, Instant)> = None;
        loop {
            let mut kept = self.store.read(&self.route, &self.first).map_err(TokenError::after_fix)?;
            if kept.turn.is_some() {
                let since = seen.filter(|(revision, _)| *revision == kept.revision).map(|(_, since)| since);
                let since = since.unwrap_or_else(Instant::now);
                seen = Some((kept.revision, since));
                if since.elapsed() < self.turn_max {
                    sleep(TURN_POLL).await;
                    continue;
                }
            }
            kept.turn = Some(rand::random());
            match self.store.write(&self.route, &self.first, &kept).await {
                Ok(Some(revision)) => return Ok(KeptToken { revision, ..kept }),
                Ok(None) => sleep(TURN_POLL).await,
                Err(why) => {
                    let text = format!("the provider replaces refresh tokens, and the cluster cannot store one: {why}");
                    return Err(TokenError::soon(text));
                }
            }
        }
    }

    /// Stores a new token, and ends the turn.
    async fn keep(self, kept: KeptToken, old_stays_valid: bool) {
        let route = self.route.as_str();
        for _ in 0..STORE_TRIES_MAX {
            match self.store.write(route, &self.first, &kept).await {
                Ok(Some(_)) => return,
                Ok(None) => {
                    // An earlier try may have succeeded without an answer.
                    let found = self.store.read(route, &self.first);
                    if !old_stays_valid && found.is_ok_and(|found| found.token != kept.token) {
                        tracing::warn!(
                            route,
                            "another node used the refresh token too: the provider may end the login"
                        );
                    }
                    return;
                }
                Err(why) => {
                    tracing::debug!(route, why, "a new refresh token cannot be stored yet");
                    sleep(STORE_PAUSE).await;
                }
            }
        }
        tracing::error!(route, "a new refresh token could not be stored: the user may have to sign in again");
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::sync::Mutex;

    use posthouse_runtime::shutdown::Scope;

    use super::*;

    /// The state that nodes share.
    #[derive(Default)]
    struct Memory {
        kept: Mutex<KeptToken>,
        writes: Mutex<usize>,
        scope: Scope,
    }

    impl RefreshTokens for Memory {
        fn read(&self, _: &str, _: &str) -> Result<KeptToken, String> {
            Ok(self.kept.lock().unwrap().clone())
        }

        fn write<'a>(
            &'a self,
            _: &'a str,
            _: &'a str,
            token: &'a KeptToken,
        ) -> BoxFuture<'a, Result<Option<u64>, String>> {
            Box::pin(async {
                tokio::task::yield_now().await;
                let mut kept = self.kept.lock().unwrap();
                if kept.revision != token.revision {
                    return Ok(None);
                }
                *self.writes.lock().unwrap() += 1;
                *kept = KeptToken { revision: token.revision + 1, ..token.clone() };
                Ok(Some(kept.revision))
            })
        }

        fn spawn(&self, task: BoxFuture<'static, ()>) {
            self.scope.spawn(task);
        }

        fn finish(&self, deadline: Duration) -> BoxFuture<'_, bool> {
            Box::pin(self.scope.join(deadline))
        }
    }

    /// A provider that accepts each token once, and ends the login if one is used again.
    #[derive(Clone, Default)]
    struct Strict(Arc<Mutex<(u32, bool)>>);

    impl Strict {
        async fn exchange(self, token: String) -> Result<Granted, TokenError> {
            sleep(Duration::from_millis(5)).await;
            let (next, is_ended) = &mut *self.0.lock().unwrap();
            if *is_ended || token != format!("r{next}") {
                *is_ended = true;
                return Err(TokenError::after_fix("invalid_grant"));
            }
            *next += 1;
            Ok(Granted { refresh_token: Some(format!("r{next}")), ..Granted::new("t".to_owned(), None) })
        }
    }

    fn chain(store: &Arc<Memory>, provider: &str) -> TokenChain {
        let store = Arc::clone(store) as Arc<dyn RefreshTokens>;
        let (route, first, provider) = ("out".to_owned(), "r0".to_owned(), provider.to_owned());
        TokenChain { store, route, first, provider, turn_max: TURN_MAX }
    }

    /// Waits until all tokens are stored.
    async fn stored(memory: &Memory) -> KeptToken {
        assert!(memory.finish(Duration::from_secs(60)).await);
        memory.kept.lock().unwrap().clone()
    }

    #[tokio::test]
    async fn nodes_take_turns_with_a_replaced_token() {
        let (memory, provider) = (Arc::new(Memory::default()), Strict::default());
        let renew = || async { chain(&memory, "login.example").renew(|token| provider.clone().exchange(token)).await };
        for _ in 0..3 {
            let (a, b, c) = tokio::join!(renew(), renew(), renew());
            assert!([a, b, c].iter().all(Result::is_ok));
        }
        let kept = stored(&memory).await;
        assert_eq!((kept.token.as_deref(), kept.turn), (Some("r9"), None));
        assert_eq!(*memory.writes.lock().unwrap(), 18, "two for each exchange");
    }

    #[tokio::test]
    async fn turn_of_a_stopped_node_ends() {
        let (memory, provider) = (Arc::new(Memory::default()), Strict::default());
        *memory.kept.lock().unwrap() = KeptToken { revision: 4, turn: Some(1), ..KeptToken::default() };
        let (began, turn_max) = (Instant::now(), Duration::from_millis(500));
        let chain = TokenChain { turn_max, ..chain(&memory, "login.example") };
        assert!(chain.renew(|token| provider.clone().exchange(token)).await.is_ok());
        assert!(began.elapsed() >= turn_max);
    }

    #[tokio::test]
    async fn token_that_is_not_replaced_needs_no_leader() {
        let memory = Arc::new(Memory::default());
        let renew = async |next: Option<&str>| {
            let refresh_token = next.map(str::to_owned);
            let granted = Granted { refresh_token, ..Granted::new("t".to_owned(), None) };
            assert!(chain(&memory, "login.example").renew(|_| std::future::ready(Ok(granted))).await.is_ok());
            let kept = stored(&memory).await;
            (kept.token, kept.is_reusable, *memory.writes.lock().unwrap())
        };
        assert_eq!(renew(None).await, (None, true, 2));
        assert_eq!(renew(None).await, (None, true, 2));
        // The provider has changed its rules.
        assert_eq!(renew(Some("r1")).await, (Some("r1".to_owned()), false, 3));
        assert_eq!(renew(Some("r2")).await, (Some("r2".to_owned()), false, 5));
    }

    #[tokio::test]
    async fn tokens_that_stay_valid_are_stored_once_a_day() {
        let memory = Arc::new(Memory::default());
        let renew = |next: &str| {
            let granted = Granted { refresh_token: Some(next.to_owned()), ..Granted::new("t".to_owned(), None) };
            let chain = chain(&memory, "login.microsoftonline.com");
            let memory = Arc::clone(&memory);
            async move {
                let mut used = String::new();
                let exchange = |token: String| {
                    used = token;
                    std::future::ready(Ok(granted))
                };
                assert!(chain.renew(exchange).await.is_ok());
                stored(&memory).await;
                used
            }
        };
        assert_eq!([renew("r1").await, renew("r2").await, renew("r3").await], ["r0", "r1", "r1"]);
        assert_eq!(*memory.writes.lock().unwrap(), 1);
        memory.kept.lock().unwrap().stored_at_ms -= STORE_INTERVAL_MS;
        assert_eq!([renew("r4").await, renew("r5").await], ["r1", "r4"]);
    }
}
