//! Finds the account of a user name: in what this node has read within a minute, in the directory, or, while no server
//! answers, in the cache of the cluster.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use posthouse_policy::credential::{Account, Directory, LoginName};
use posthouse_policy::state::{ClusterState, StateView};
use posthouse_runtime::clock::{now_ms, rfc3339};
use tokio::time::Instant;

use super::schema::Found;
use super::{Directories, lock};

/// How long the answer of a directory about an account is used.
const LOOKUP_TTL: Duration = Duration::from_secs(60);
/// Answers that a node keeps. Clients can send any name.
const LOOKUPS_MAX: usize = 20_000;
/// Octets of a user name that is searched.
const NAME_OCTETS_MAX: usize = 256;

/// Why an account cannot log in. Clients never read the cause.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AccountRefusal {
    #[error("{0}")]
    Refused(String),
    /// The same wrong password was tried before.
    #[error("{0}")]
    RefusedAgain(String),
    /// One more wrong password could lock the account, so none is tried.
    #[error("{0}")]
    Paused(String),
    /// No server answers, and the cache cannot decide.
    #[error("{0}")]
    Unavailable(String),
}

/// The last answers, by directory and name.
#[derive(Default)]
pub(super) struct Lookups(HashMap<(String, LoginName), Lookup>);

#[derive(Clone)]
struct Lookup {
    /// [`ClusterState::directory_epoch`]
    epoch: u64,
    at: Instant,
    at_ms: i64,
    account: Result<Arc<Account>, String>,
}

/// An account that is neither disabled nor expired.
pub(super) struct Known {
    pub(super) account: Arc<Account>,
    /// Why it is from the cache.
    pub(super) away: Option<String>,
}

impl Directories {
    /// The account of a user name in lower case, without any password.
    ///
    /// # Errors
    /// When there is none that could log in.
    pub async fn account(&self, view: &StateView, typed: &str) -> Result<Arc<Account>, AccountRefusal> {
        let (directory, name) = named(&view.state, typed)?;
        Ok(self.known(view, directory, &name, false).await?.account)
    }

    /// With `is_fresh`, an earlier answer is not used.
    pub(super) async fn known(
        &self,
        view: &StateView,
        directory: &Directory,
        name: &LoginName,
        is_fresh: bool,
    ) -> Result<Known, AccountRefusal> {
        let last =
            self.last_lookup(&view.state, directory, name).filter(|last| !is_fresh && last.at.elapsed() < LOOKUP_TTL);
        let account = match last {
            Some(last) => last.account,
            None => match self.search(directory, name).await {
                Ok((found, ..)) => self.learn(view, directory, name, found.as_ref()),
                Err(causes) => return self.cached(&view.state, directory, name, &causes),
            },
        };
        Ok(Known { account: account.map_err(AccountRefusal::Refused)?, away: None })
    }

    fn last_lookup(&self, state: &ClusterState, directory: &Directory, name: &LoginName) -> Option<Lookup> {
        let last = lock(&self.0.lookups).0.get(&(directory.name.clone(), name.clone())).cloned();
        last.filter(|last| last.epoch == state.directory_epoch(&directory.name))
    }

    /// Keeps the answer of a server, and removes what it contradicts from the cache.
    pub(super) fn learn(
        &self,
        view: &StateView,
        directory: &Directory,
        name: &LoginName,
        found: Option<&Found>,
    ) -> Result<Arc<Account>, String> {
        let account = match found {
            None => {
                let name = name.principal.as_ref().or(name.short.as_ref()).map_or("", String::as_str);
                Err(format!("directory {} has no account \"{name}\", or several", directory.name))
            }
            Some(Found { account, unusable: Some(cause), .. }) => {
                Err(format!("{} {cause} in the directory", account.user))
            }
            Some(found) => Ok(Arc::new(found.account.clone())),
        };
        self.drop_outdated(view, directory, name, found);
        let epoch = view.state.directory_epoch(&directory.name);
        let lookups = &mut lock(&self.0.lookups).0;
        if lookups.len() >= LOOKUPS_MAX {
            lookups.retain(|_, lookup| lookup.account.is_ok() && lookup.at.elapsed() < LOOKUP_TTL);
        }
        if lookups.len() < LOOKUPS_MAX {
            let lookup = Lookup { epoch, at: Instant::now(), at_ms: now_ms(), account: account.clone() };
            lookups.insert((directory.name.clone(), name.clone()), lookup);
        }
        account
    }

    /// Makes the next login of each account ask the directory.
    pub(super) fn forget_lookups(&self, directory: &str) {
        lock(&self.0.lookups).0.retain(|(known, _), _| known != directory);
    }

    /// The account from the cache. `causes` says why no server can be asked.
    pub(super) fn cached(
        &self,
        state: &ClusterState,
        directory: &Directory,
        name: &LoginName,
        causes: &str,
    ) -> Result<Known, AccountRefusal> {
        let away = format!("directory {} cannot be asked ({causes})", directory.name);
        let unavailable = |why: &str| Err(AccountRefusal::Unavailable(format!("{away}, and {why}")));
        let [cached] = state.accounts_named(&directory.name, name)[..] else {
            return unavailable("the account is not cached");
        };
        let confirmed_ms = state.confirmed_at_ms(cached);
        let offline_ms = i64::try_from(directory.offline_for_secs).unwrap_or_default().saturating_mul(1000);
        if now_ms() >= confirmed_ms.saturating_add(offline_ms) {
            return unavailable(&format!("offline_for has passed since {}", rfc3339(confirmed_ms)));
        }
        // Without a quorum this node cannot change the cache, and may know better.
        let newer = self.last_lookup(state, directory, name).filter(|last| last.at_ms > confirmed_ms);
        let account = newer.map_or_else(|| Ok(Arc::new(cached.account.clone())), |last| last.account);
        let account = account.map_err(AccountRefusal::Refused)?;
        if account.expires_at_ms.is_some_and(|at_ms| at_ms <= now_ms()) {
            return Err(AccountRefusal::Refused(format!("{} has expired in the directory", account.user)));
        }
        Ok(Known { account, away: Some(away) })
    }
}

/// The directory of a user name in lower case, and what to search for.
pub(super) fn named<'a>(state: &'a ClusterState, typed: &str) -> Result<(&'a Directory, LoginName), AccountRefusal> {
    if typed.is_empty() || typed.len() > NAME_OCTETS_MAX || typed.contains(char::is_control) {
        return Err(AccountRefusal::Refused("the user name is empty, too long, or has control characters".to_owned()));
    }
    let (found, name) = state.directory_of(typed).map_err(AccountRefusal::Refused)?;
    Ok((&found.value, name))
}
