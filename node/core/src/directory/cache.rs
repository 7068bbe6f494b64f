//! Writes and reads the cache of accounts in the cluster state. No login waits for a change of it.

use std::time::Duration;

use posthouse_policy::credential::{Account, Directory, LoginName, hash, verify};
use posthouse_policy::state::{AccountChanges, CachedAccount, Change, ClusterState, SealedSecret, StateView};
use posthouse_runtime::clock::now_ms;
use posthouse_runtime::shutdown::run_blocking;
use tokio::time::Instant;

use super::schema::Found;
use super::{Directories, lock};

/// Windows accepts the old password for an hour after a change. Five minutes more allow for the clocks.
const OLD_PASSWORD_MS: i64 = 65 * 60 * 1000;
/// How old the time of use in an entry may become.
const USE_NOTED_MS: i64 = 24 * 3600 * 1000;
/// Pause before a node proposes the same kind of change for an account again.
const PROPOSAL_PAUSE: Duration = Duration::from_secs(20);
/// Proposals within that pause.
const PROPOSALS_MAX: usize = 1000;

/// A hash is sealed for one account and one password of it.
fn context(account: &Account) -> String {
    format!("account:{}:{}", account.key(), account.password_set)
}

/// The account as it is cached: with only the groups that credentials name.
pub(super) fn trimmed(state: &ClusterState, account: &Account) -> Account {
    Account {
        groups: state.credentials_of(account).map(|one| one.group_id.clone()).collect(),
        is_restricted: false,
        ..account.clone()
    }
}

/// What is left of an entry after the directory has answered about its name.
pub(super) fn renewed(state: &ClusterState, cached: &CachedAccount, found: Option<&Found>) -> Option<CachedAccount> {
    let account = trimmed(state, &found.filter(|found| found.unusable.is_none())?.account);
    let is_same = (&account.id, &account.password_set) == (&cached.account.id, &cached.account.password_set);
    (is_same && !account.groups.is_empty()).then(|| CachedAccount { account, ..cached.clone() })
}

impl Directories {
    /// Whether a password is the cached one; `None` if none is cached.
    pub(super) async fn matches_hash(&self, state: &ClusterState, account: &Account, password: &str) -> Option<bool> {
        let sealed = state.accounts.get(&account.key())?.value.sealed_hash.as_ref()?;
        let phc = String::from_utf8(self.0.data_key.open(&context(account), sealed).ok()?).ok()?;
        let (_turn, password) = (self.0.hashes.acquire().await.ok()?, password.to_owned());
        Some(run_blocking(move || verify(password.as_bytes(), &phc)).await)
    }

    /// Caches an account after a successful bind.
    pub(super) fn store(&self, view: &StateView, directory: &Directory, found: &Found, password: String) {
        let is_settled = found.password_set_ms.is_none_or(|at_ms| now_ms().saturating_sub(at_ms) > OLD_PASSWORD_MS);
        let password = (is_settled && directory.offline_for_secs > 0).then_some(password);
        let (this, state, since, account) =
            (self.clone(), view.state.clone(), view.revision, trimmed(&view.state, &found.account));
        if !self.may_propose("store", &account) {
            return;
        }
        self.0.scope.spawn_until_ended(async move {
            let known = state.accounts.get(&account.key()).map(|found| &*found.value);
            let sealed_hash = match password {
                None => None,
                Some(password) if this.matches_hash(&state, &account, &password).await == Some(true) => {
                    known.and_then(|known| known.sealed_hash.clone())
                }
                Some(password) => this.sealed_hash(&account, password).await,
            };
            let new = CachedAccount { account, sealed_hash, used_at_ms: now_ms() };
            if known.is_none_or(|known| is_news(known, &new)) {
                let directory = new.account.directory.clone();
                this.propose(AccountChanges { directory, since, put: vec![new], ..Default::default() }).await;
            }
        });
    }

    async fn sealed_hash(&self, account: &Account, password: String) -> Option<SealedSecret> {
        let _turn = self.0.hashes.acquire().await.ok()?;
        let phc = run_blocking(move || hash(password.as_bytes(), &crate::pki::random())).await.ok()?;
        self.0.data_key.seal(&context(account), phc.as_bytes()).ok()
    }

    /// Notes a login by the cached password, so that the entry is not removed as unused.
    pub(super) fn note_use(&self, view: &StateView, account: &Account) {
        let Some(known) = view.state.accounts.get(&account.key()).map(|found| &*found.value) else { return };
        let new = CachedAccount { account: trimmed(&view.state, account), used_at_ms: now_ms(), ..known.clone() };
        if is_news(known, &new) && self.may_propose("use", account) {
            let directory = account.directory.clone();
            self.propose_later(AccountChanges {
                directory,
                since: view.revision,
                put: vec![new],
                ..Default::default()
            });
        }
    }

    /// Removes the entry of a name if the answer of a server contradicts it.
    pub(super) fn drop_outdated(
        &self,
        view: &StateView,
        directory: &Directory,
        name: &LoginName,
        found: Option<&Found>,
    ) {
        // An account that was found by its UPN says nothing about another account with that short name.
        let short = name.short.clone().filter(|short| found.is_none_or(|found| found.account.short == *short));
        let named = view.state.accounts_named(&directory.name, &LoginName { short, ..name.clone() }).into_iter();
        let outdated = named.filter(|cached| {
            renewed(&view.state, cached, found).is_none() && self.may_propose("drop", &cached.account)
        });
        let remove: Vec<String> = outdated.map(|cached| cached.account.key()).collect();
        if !remove.is_empty() {
            self.propose_later(AccountChanges {
                directory: directory.name.clone(),
                since: view.revision,
                remove,
                ..Default::default()
            });
        }
    }

    fn may_propose(&self, kind: &str, account: &Account) -> bool {
        let mut proposed = lock(&self.0.proposed);
        proposed.retain(|_, at| at.elapsed() < PROPOSAL_PAUSE);
        let epoch = self.0.raft.current_view().state.directory_epoch(&account.directory);
        let key = format!("{kind} {epoch} {}", context(account));
        let is_free = proposed.len() < PROPOSALS_MAX && !proposed.contains_key(&key);
        if is_free {
            proposed.insert(key, Instant::now());
        }
        is_free
    }

    fn propose_later(&self, changes: AccountChanges) {
        let this = self.clone();
        self.0.scope.spawn_until_ended(async move { _ = this.propose(changes).await });
    }

    /// Returns whether the change was made. If not, a later login or reading proposes it again.
    pub(super) async fn propose(&self, changes: AccountChanges) -> bool {
        let proposed = self.0.raft.propose(self.0.raft.own_command(Change::PutAccounts(changes))).await;
        proposed.inspect_err(|error| tracing::debug!(%error, "the cache of accounts was not changed")).is_ok()
    }
}

fn is_news(known: &CachedAccount, new: &CachedAccount) -> bool {
    (&known.account, &known.sealed_hash) != (&new.account, &new.sealed_hash)
        || new.used_at_ms - known.used_at_ms > USE_NOTED_MS
}
