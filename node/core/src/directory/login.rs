//! Checks the password of an account: by what is remembered if possible, and else by a bind that cannot lock the
//! account.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use posthouse_outbound::LdapError;
use posthouse_policy::credential::{Account, CacheKey, Cached, Directory, DirectoryKind, LoginName};
use posthouse_policy::state::StateView;
use posthouse_runtime::clock::now_ms;
use tokio::time::{Instant, timeout};

use super::accounts::{AccountRefusal, Known, named};
use super::lockout::{Bind, Lockout};
use super::schema;
use super::{BIND_LOCKS, Directories, lock};

/// How long a login waits for another bind of its account.
const BIND_WAIT_MAX: Duration = Duration::from_secs(10);
const PASSWORD_OCTETS_MAX: usize = 1024;

/// A user name and a password.
pub struct Attempt<'a> {
    /// In lower case.
    pub user: &'a str,
    pub password: &'a [u8],
    /// The device's address and its connector; `None` is not checked.
    pub place: (Option<IpAddr>, Option<&'a str>),
    /// An earlier answer about the account is not used.
    pub is_fresh: bool,
}

/// The login of a session.
#[derive(Clone, Debug)]
pub struct AccountLogin {
    /// The user name as the device sent it, in lower case.
    typed: String,
    pub account: Arc<Account>,
}

/// A login that is being checked.
struct Check<'a> {
    view: &'a StateView,
    directory: &'a Directory,
    name: LoginName,
    password: String,
    place: (Option<IpAddr>, Option<&'a str>),
}

impl Check<'_> {
    /// Refuses an account outside the groups, before anything is done with the password.
    fn needs_group(&self, account: &Account) -> Result<(), AccountRefusal> {
        self.view.state.credential_of(account, self.place, now_ms()).map(drop).map_err(AccountRefusal::Refused)
    }
}

fn wrong(account: &Account) -> String {
    format!("wrong password for {}", account.user)
}

impl Directories {
    /// Checks a login. It does not wait if this node has lately seen the same one.
    ///
    /// # Errors
    /// Why the account does not log in.
    pub async fn log_in(&self, view: &StateView, attempt: Attempt<'_>) -> Result<AccountLogin, AccountRefusal> {
        let Attempt { user, password, place, is_fresh } = attempt;
        if !(1..=PASSWORD_OCTETS_MAX).contains(&password.len()) || password.contains(&0) {
            return Err(AccountRefusal::Refused("the password is empty, too long, or has a NUL".to_owned()));
        }
        let (directory, name) = named(&view.state, user)?;
        // Old devices send Windows-1252. A password is too short for a guess, and a wrong guess would count against it.
        let encoding = if str::from_utf8(password).is_ok() { encoding_rs::UTF_8 } else { encoding_rs::WINDOWS_1252 };
        let password = encoding.decode_without_bom_handling(password).0.into_owned();
        let check = Check { view, directory, name, password, place };
        let known = self.known(view, directory, &check.name, is_fresh).await?;
        let account = match self.without_bind(&check, known).await? {
            Ok(account) => account,
            Err(account) => self.by_bind(&check, &account).await?,
        };
        Ok(AccountLogin { typed: user.to_owned(), account })
    }

    /// Checks an open session again. An account that has lost its right comes back without groups.
    ///
    /// # Errors
    /// Why that cannot be decided now.
    pub async fn check_again(&self, view: &StateView, login: &AccountLogin) -> Result<AccountLogin, String> {
        let before = &login.account;
        let account = match self.account(view, &login.typed).await {
            Ok(account) if (&account.id, &account.password_set) == (&before.id, &before.password_set) => account,
            Err(AccountRefusal::Unavailable(cause)) => return Err(cause),
            Ok(_) | Err(_) => Arc::new(Account { groups: Default::default(), ..Account::clone(before) }),
        };
        Ok(AccountLogin { account, ..login.clone() })
    }

    /// The account is `Ok` if the password is right, and `Err` if only a bind can tell.
    async fn without_bind(
        &self,
        check: &Check<'_>,
        known: Known,
    ) -> Result<Result<Arc<Account>, Arc<Account>>, AccountRefusal> {
        let Known { account, away } = known;
        check.needs_group(&account)?;
        if self.remembered(check, &account)? {
            return Ok(Ok(account));
        }
        // Other servers than Active Directory may change a password without any sign of it.
        let trusts_hash = away.is_some() || check.directory.kind == DirectoryKind::Ad;
        let is_right =
            if trusts_hash { self.matches_hash(&check.view.state, &account, &check.password).await } else { None };
        match (is_right, away) {
            (None, None) => Ok(Err(account)),
            (Some(true), None) if account.is_restricted => Ok(Err(account)),
            (None, Some(away)) => {
                Err(AccountRefusal::Unavailable(format!("{away}, and the password of the account is not cached")))
            }
            // It may be a new password, which must work as soon as a server answers again.
            (Some(false), Some(away)) => {
                Err(AccountRefusal::Refused(format!("{}, by the cache; {away}", wrong(&account))))
            }
            (Some(false), None) => {
                self.remember(check, &account, Cached::Failed);
                Err(AccountRefusal::Refused(wrong(&account)))
            }
            (Some(true), away) => {
                self.remember(check, &account, Cached::Verified(0));
                if away.is_none() {
                    self.note_use(check.view, &account);
                }
                Ok(Ok(account))
            }
        }
    }

    fn key(&self, check: &Check<'_>, account: &Account) -> CacheKey {
        let user = format!("{} {}", account.key(), account.password_set);
        let epoch = check.view.state.directory_epoch(&account.directory);
        lock(&self.0.passwords).key(&user, Ipv4Addr::UNSPECIFIED.into(), &[], epoch, check.password.as_bytes())
    }

    /// Whether this node has lately found the password to be right. The error says that it was wrong.
    fn remembered(&self, check: &Check<'_>, account: &Account) -> Result<bool, AccountRefusal> {
        let key = self.key(check, account);
        match lock(&self.0.passwords).find(&key, Instant::now().into_std()) {
            Some(Cached::Failed) => Err(AccountRefusal::RefusedAgain(wrong(account))),
            found => Ok(found.is_some() && !account.is_restricted),
        }
    }

    fn remember(&self, check: &Check<'_>, account: &Account, outcome: Cached) {
        let key = self.key(check, account);
        lock(&self.0.passwords).remember(key, outcome, Instant::now().into_std());
    }

    /// Binds as the account. Each node has one bind of an account at a time, and reads its count of wrong passwords on
    /// the same connection just before.
    async fn by_bind(&self, check: &Check<'_>, account: &Arc<Account>) -> Result<Arc<Account>, AccountRefusal> {
        let Check { view, directory, name, .. } = check;
        let place = xxhash_rust::xxh3::xxh3_64(account.key().as_bytes()) as usize % BIND_LOCKS;
        let Ok(Ok(_turn)) = timeout(BIND_WAIT_MAX, self.0.binds[place].acquire()).await else {
            return Err(AccountRefusal::Unavailable("too many logins wait for the directory".to_owned()));
        };
        if self.remembered(check, account)? {
            return Ok(Arc::clone(account));
        }
        let (found, mut connection, server) = match self.search(directory, name).await {
            Ok(answer) => answer,
            Err(causes) => {
                let known = self.cached(&view.state, directory, name, &causes)?;
                return self.without_bind(check, known).await?.map_err(|_| AccountRefusal::Unavailable(causes));
            }
        };
        let now = self.learn(view, directory, name, found.as_ref()).map_err(AccountRefusal::Refused)?;
        let Some(found) = found.filter(|_| now.id == account.id) else {
            return Err(AccountRefusal::Unavailable("the name has just passed to another account".to_owned()));
        };
        check.needs_group(&now)?;
        // Wrong passwords of others must not keep out a known device.
        let known = || self.matches_hash(&view.state, &now, &check.password);
        if found.is_locked {
            return if known().await == Some(true) {
                Ok(now)
            } else {
                Err(AccountRefusal::Refused(format!("{} is locked in the directory", now.user)))
            };
        }
        let away = |error: LdapError| AccountRefusal::Unavailable(format!("directory {}: {error}", directory.name));
        let lockout =
            Lockout::read(&mut connection, &view.state, directory, found.policy.as_deref()).await.map_err(away)?;
        let bind = Bind { state: &view.state, directory, server, found: &found, lockout };
        if let Err(paused) = self.check_failures(&bind) {
            self.note_failures(&bind, 0);
            return if known().await == Some(true) { Ok(now) } else { Err(paused) };
        }
        // A bind without an answer may have been counted, so no other server is asked.
        match connection.bind(&found.dn, &check.password).await {
            Ok(()) => {
                self.forget_failures(&bind);
                self.remember(check, &now, Cached::Verified(0));
                self.store(view, directory, &found, check.password.clone());
                Ok(now)
            }
            Err(LdapError::Refused(text)) => Err(AccountRefusal::Refused(match schema::refusal_cause(&text) {
                Some(cause) => {
                    if schema::is_for_other_machines(&text) {
                        self.drop_outdated(view, directory, name, None);
                    }
                    format!("{} {cause} in the directory", now.user)
                }
                // The password may be right, and must work once the lock has ended.
                None if found.may_be_locked => {
                    self.note_failures(&bind, 1);
                    format!("{} is locked in the directory, or its password is wrong", now.user)
                }
                None => {
                    self.note_failures(&bind, 1);
                    self.remember(check, &now, Cached::Failed);
                    wrong(&now)
                }
            })),
            Err(error) => {
                self.note_failures(&bind, 1);
                Err(away(error))
            }
        }
    }
}
