//! Protects the account of a route from a lockout. Providers lock an account after about ten wrong passwords, so a
//! refused password counts for all addresses of a smart host, and for a long time. Until a password has worked, one
//! connection at a time tries it. Access tokens lock no account, and are not counted here.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use posthouse_policy::route::{RouteAuth, SendConnector};
use posthouse_smtp::mail::Reply;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};

use crate::resolve::NextHop;

/// How long a refused password is not sent again.
const REFUSED_FOR: Duration = Duration::from_secs(15 * 60);
/// How long a connection waits for the login of another one.
const TURN_TIMEOUT: Duration = Duration::from_secs(30);

/// The logins of all routes, by the route's name and the smart host's name and port.
#[derive(Debug, Default)]
pub(super) struct Logins(Mutex<HashMap<(String, String, u16), Arc<Login>>>);

/// The password of one route at one smart host.
#[derive(Debug)]
pub(super) struct Login {
    /// An attempt with an older password may end after the route was changed.
    auth: RouteAuth,
    result: Mutex<LoginResult>,
    turn: Arc<Semaphore>,
}

#[derive(Debug)]
enum LoginResult {
    Untried,
    Accepted,
    Refused { reply: Reply, until: Instant },
}

impl Logins {
    /// `None` if the route has no password.
    pub(super) fn of(&self, route: &SendConnector, hop: &NextHop) -> Option<Arc<Login>> {
        let auth = route.auth.as_ref().filter(|auth| auth.oauth.is_none())?;
        let (mut all, key) = (self.lock(), (route.name.clone(), hop.host.clone(), hop.addr.port()));
        if let Some(known) = all.get(&key).filter(|known| known.auth == *auth) {
            return Some(Arc::clone(known));
        }
        let (result, turn) = (Mutex::new(LoginResult::Untried), Arc::new(Semaphore::new(1)));
        let login = Arc::new(Login { auth: auth.clone(), result, turn });
        all.insert(key, Arc::clone(&login));
        Some(login)
    }

    pub(super) fn forget_route(&self, route: &str) {
        self.lock().retain(|(of, ..), _| of != route);
    }

    pub(super) fn forget(&self) {
        self.lock().clear();
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<(String, String, u16), Arc<Login>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Login {
    /// Waits until no other connection tries a password that has not worked yet. Keep the result during the login.
    pub(super) async fn take_turn(&self) -> Option<OwnedSemaphorePermit> {
        let is_accepted = || matches!(*self.result(), LoginResult::Accepted);
        if is_accepted() {
            return None;
        }
        let turn = timeout(TURN_TIMEOUT, Arc::clone(&self.turn).acquire_owned()).await.ok()?.ok();
        turn.filter(|_| !is_accepted())
    }

    /// The smart host's refusal, while the password must not be sent.
    pub(super) fn refusal(&self, now: Instant) -> Option<Reply> {
        match &*self.result() {
            LoginResult::Refused { reply, until } if now < *until => Some(reply.clone()),
            _ => None,
        }
    }

    pub(super) fn accepted(&self) {
        *self.result() = LoginResult::Accepted;
    }

    pub(super) fn refused(&self, reply: &Reply, now: Instant) {
        *self.result() = LoginResult::Refused { reply: reply.clone(), until: now + REFUSED_FOR };
    }

    fn result(&self) -> MutexGuard<'_, LoginResult> {
        self.result.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn refusal_holds_for_one_password_and_15_minutes() {
        let with = |password: &str| {
            let auth = RouteAuth {
                user: "scan".to_owned(),
                sealed_password: posthouse_policy::secret::SealedSecret(password.to_owned()),
                oauth: None,
            };
            SendConnector { auth: Some(auth), ..SendConnector::new("out") }
        };
        let hop = |host: &str, last| NextHop { host: host.to_owned(), addr: ([192, 0, 2, last], 587).into() };
        let (logins, now) = (Logins::default(), Instant::now());
        logins.of(&with("old"), &hop("a.example", 1)).unwrap().refused(&Reply::new(451, None, "no"), now);
        let is_refused = |password, host, secs| {
            let login = logins.of(&with(password), &hop(host, 2)).unwrap();
            login.refusal(now + Duration::from_secs(secs)).is_some()
        };
        assert!(is_refused("old", "a.example", 899) && !is_refused("old", "a.example", 900));
        assert!(!is_refused("old", "b.example", 0) && !is_refused("new", "a.example", 0));
    }
}
