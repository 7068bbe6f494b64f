//! When an access token is renewed, until when the old one is used, and when a failed request is repeated. Pure: the
//! time is an argument.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::answer::{Granted, Retry, TokenError};

/// Tokens are renewed this long before their end, because High Volume Email refuses those that end within ten minutes.
/// Short-lived ones after four fifths of their life.
const RENEWAL_BEFORE_END: Duration = Duration::from_secs(12 * 60);
/// If no new token can be had, the old one is used until shortly before its end.
const UNUSED_BEFORE_END: Duration = Duration::from_secs(60);
/// For endpoints that do not say how long a token lives: the shortest life that Microsoft lets administrators choose.
const LIFETIME_DEFAULT: Duration = Duration::from_secs(10 * 60);
const LIFETIME_MAX: Duration = Duration::from_secs(7 * 24 * 3600);
/// The first interval between failed requests. Doubled with each further one.
const RETRY_FIRST: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(60);
/// The interval if an administrator must do something first.
const RETRY_AFTER_FIX: Duration = Duration::from_secs(5 * 60);
/// The longest interval that an endpoint can ask for.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(3600);
/// How often a token that a smart host refused is replaced before its end. It may have been revoked; a missing
/// permission is not cured by another token.
const REPLACEMENT_INTERVAL: Duration = Duration::from_secs(5 * 60);

/// An access token in use.
#[derive(Clone)]
pub(crate) struct Token {
    pub(crate) text: Arc<str>,
    renew_at: Instant,
    /// When it is no longer used.
    pub(crate) usable_until: Instant,
}

/// The token of a route and the result of its last request.
#[derive(Default)]
pub(super) struct TokenState {
    token: Option<Token>,
    failure: Option<Failure>,
    replaced_at: Option<Instant>,
}

struct Failure {
    why: String,
    needs_fix: bool,
    count: u32,
    retry_at: Instant,
}

/// What a connection does for its token.
pub(super) enum Need {
    /// Uses this one.
    Nothing(Token),
    /// Requests one. If that fails, this old one can still be used.
    Request(Option<Token>),
    /// Waits, because the last request failed for this reason.
    Patience(String),
}

impl TokenState {
    pub(super) fn need(&self, now: Instant) -> Need {
        let usable = self.token.clone().filter(|token| now < token.usable_until);
        match (usable, &self.failure) {
            (Some(token), _) if now < token.renew_at => Need::Nothing(token),
            (Some(token), Some(failure)) if now < failure.retry_at => Need::Nothing(token),
            (None, Some(failure)) if now < failure.retry_at => Need::Patience(failure.why.clone()),
            (usable, _) => Need::Request(usable),
        }
    }

    /// Stores a new token. Its life counts from the request, so that it never ends earlier than assumed. `random`, from
    /// 0 to 1, spreads the renewals of several nodes.
    pub(super) fn granted(&mut self, granted: Granted, requested_at: Instant, random: f64) -> Token {
        let lifetime = granted.lifetime.unwrap_or(LIFETIME_DEFAULT).min(LIFETIME_MAX);
        let early = RENEWAL_BEFORE_END.min(lifetime / 5);
        // Up to two minutes of twelve.
        let earlier = (early / 6).mul_f64(random.clamp(0.0, 1.0));
        let token = Token {
            text: granted.token.into(),
            renew_at: requested_at + lifetime.saturating_sub(early + earlier),
            usable_until: requested_at + lifetime.saturating_sub(UNUSED_BEFORE_END.min(lifetime / 10)),
        };
        self.failure = None;
        self.token = Some(token.clone());
        token
    }

    pub(super) fn failed(&mut self, error: &TokenError, now: Instant) {
        let count = self.failure.as_ref().map_or(0, |failure| failure.count);
        let doubled = RETRY_FIRST.saturating_mul(1 << count.min(10)).min(RETRY_MAX);
        let interval = match error.retry {
            Retry::AfterFix => RETRY_AFTER_FIX,
            Retry::Soon => doubled,
            Retry::After(wanted) => wanted.min(RETRY_AFTER_MAX).max(doubled),
        };
        let needs_fix = matches!(error.retry, Retry::AfterFix);
        self.failure = Some(Failure {
            why: error.text.clone(),
            needs_fix,
            count: count.saturating_add(1),
            retry_at: now + interval,
        });
    }

    /// A smart host refused `text`. Returns whether another login makes sense: with a token that came meanwhile, or
    /// with a new one.
    pub(super) fn refused(&mut self, text: &str, now: Instant) -> bool {
        if self.token.as_ref().is_some_and(|token| *token.text != *text) {
            return true;
        }
        if self.replaced_at.is_some_and(|at| now < at + REPLACEMENT_INTERVAL) {
            return false;
        }
        (self.token, self.replaced_at) = (None, Some(now));
        true
    }

    pub(super) fn needs_fix(&self) -> bool {
        self.failure.as_ref().is_some_and(|failure| failure.needs_fix)
    }

    /// Allows a request at once, for an administrator who has corrected something.
    pub(super) fn retry_now(&mut self) {
        (self.failure, self.replaced_at) = (None, None);
    }

    /// Whether it has nothing that a later connection could use.
    pub(super) fn is_empty(&self, now: Instant) -> bool {
        self.token.as_ref().is_none_or(|token| now >= token.usable_until)
            && self.failure.as_ref().is_none_or(|failure| now >= failure.retry_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn granted(secs: Option<u64>) -> Granted {
        Granted::new("t".to_owned(), secs.map(Duration::from_secs))
    }

    fn error(retry: Retry) -> TokenError {
        TokenError { text: "no".to_owned(), retry }
    }

    fn word(state: &TokenState, now: Instant) -> &'static str {
        match state.need(now) {
            Need::Nothing(_) => "use",
            Need::Request(Some(_)) => "renew",
            Need::Request(None) => "request",
            Need::Patience(_) => "wait",
        }
    }

    #[test]
    fn tokens_are_renewed_before_their_end() {
        let start = Instant::now();
        for (lifetime, random, renewed, unused) in [
            (Some(3600), 0.0, 3600 - 720, 3600 - 60),
            (Some(3600), 1.0, 3600 - 840, 3600 - 60),
            (Some(86_400), 0.0, 86_400 - 720, 86_400 - 60),
            (Some(100), 0.0, 80, 90),
            (None, 0.0, 480, 540),
        ] {
            let mut state = TokenState::default();
            assert_eq!(word(&state, start), "request");
            state.granted(granted(lifetime), start, random);
            let at = |secs: u64| word(&state, start + SECOND * u32::try_from(secs).unwrap_or(u32::MAX));
            assert_eq!((at(renewed - 1), at(renewed)), ("use", "renew"), "{lifetime:?} {random}");
            assert_eq!((at(unused - 1), at(unused)), ("renew", "request"), "{lifetime:?}");
        }
    }

    #[test]
    fn failed_renewal_keeps_the_old_token() {
        let start = Instant::now();
        let mut state = TokenState::default();
        state.granted(granted(Some(3600)), start, 0.0);
        let due = start + SECOND * 2880;
        state.failed(&error(Retry::AfterFix), due);
        assert_eq!(word(&state, due), "use");
        assert_eq!(word(&state, due + SECOND * 300), "renew");
        state.failed(&error(Retry::AfterFix), start + SECOND * 3500);
        assert_eq!(word(&state, start + SECOND * 3541), "wait");
    }

    #[test]
    fn failed_requests_are_repeated_at_growing_intervals() {
        let mut now = Instant::now();
        let mut state = TokenState::default();
        for secs in [1, 2, 4, 8, 16, 32, 60, 60] {
            state.failed(&error(Retry::Soon), now);
            assert_eq!(word(&state, now + SECOND * secs - SECOND / 2), "wait", "{secs}");
            now += SECOND * secs;
            assert_eq!(word(&state, now), "request", "{secs}");
        }
        for (retry, secs) in
            [(Retry::After(SECOND * 90), 90), (Retry::After(SECOND * 99_999), 3600), (Retry::AfterFix, 300)]
        {
            state.failed(&error(retry), now);
            assert_eq!(word(&state, now + SECOND * (secs - 1)), "wait");
            assert_eq!(word(&state, now + SECOND * secs), "request");
        }
        state.failed(&error(Retry::AfterFix), now);
        state.retry_now();
        assert_eq!(word(&state, now), "request");
    }

    #[test]
    fn refused_token_is_replaced_once() {
        let now = Instant::now();
        let mut state = TokenState::default();
        state.granted(granted(Some(3600)), now, 0.0);
        assert!(state.refused("t", now));
        assert_eq!(word(&state, now), "request");
        state.granted(granted(Some(3600)), now, 0.0);
        assert!(state.refused("older", now), "another connection has a new token already");
        assert!(!state.refused("t", now + SECOND), "the permission is missing, not the token");
        assert_eq!(word(&state, now + SECOND), "use");
        assert!(state.refused("t", now + SECOND * 300));
        assert!(state.is_empty(now));
    }
}
