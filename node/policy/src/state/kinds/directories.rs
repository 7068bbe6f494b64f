//! Directories, and the cache of their accounts. A device reaches any node, perhaps once a week, so the cache is
//! cluster state. It is in no history, export or backup.

use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::secrets::{Holder, of_each};
use crate::advice::{Warning, WarningKind, command};
use crate::connector::AuthMechanism;
use crate::credential::{Account, Credential, CredentialRefusal, Directory, LoginName};
use crate::state::apply::{self, Done, audited, check_put, one};
use crate::state::refusals::{denied, invalid, missing_from, not_found};
use crate::state::{
    AuditVerb, ClusterState, Command, ObjectKey, Objects, Refusal, SealedSecret, SecretName, Versioned,
};

const DIRECTORIES_MAX: usize = 16;
/// Cached accounts of all directories.
const CACHED_ACCOUNTS_MAX: usize = 10_000;
const MISSING: &str = "PH-DIR-001";

/// An account that has logged in.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CachedAccount {
    /// With only those groups that credentials name.
    pub account: Account,
    /// The argon2id hash of its password, sealed.
    pub sealed_hash: Option<SealedSecret>,
    /// When a login last wrote this entry, in unix milliseconds.
    pub used_at_ms: i64,
}

/// The state of the cache of one directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reading {
    /// When all its entries were last compared with the directory, in unix milliseconds.
    pub at_ms: i64,
    /// The revision of the last `directory forget`.
    pub forgotten: u64,
}

/// What a node has learned from a directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccountChanges {
    pub directory: String,
    /// The revision that the node had when it asked. What was written or forgotten later stays so.
    pub since: u64,
    pub put: Vec<CachedAccount>,
    /// Keys.
    pub remove: Vec<String>,
    /// When a reading of all entries began, which these changes complete.
    pub read_at_ms: Option<i64>,
}

impl ClusterState {
    /// The directory that a user name in lower case belongs to: the one that it names, or else the only one, or
    /// else the one that has such an account cached.
    ///
    /// # Errors
    /// Why there is none.
    pub fn directory_of(&self, typed: &str) -> Result<(&Versioned<Arc<Directory>>, LoginName), String> {
        // Not in `login_name`, which `apply` uses in all versions alike.
        let read = |directory: &Directory| match typed.split_once('\\') {
            Some((domain, name)) if directory.domain.suffixes.first().is_some_and(|own| own == domain) => {
                directory.login_name(&format!("{}\\{name}", directory.domain.short_name))
            }
            _ => directory.login_name(typed),
        };
        let all = || self.directories.values().filter_map(|found| Some((found, read(&found.value)?)));
        let names_any = all().any(|(_, (_, is_named))| is_named);
        let mut fitting = all().filter(|(found, (name, is_named))| {
            *is_named
                || self.directories.len() == 1
                || !names_any && !self.accounts_named(&found.value.name, name).is_empty()
        });
        match (fitting.next(), fitting.next()) {
            (Some((found, (name, _))), None) => Ok((found, name)),
            _ => {
                let names = self.directories.values().map(|found| format!("{}\\NAME", found.value.domain.short_name));
                Err(format!(
                    "the name belongs to no single directory; write {}",
                    names.collect::<Vec<_>>().join(" or ")
                ))
            }
        }
    }

    /// Whether a user name in lower case is asked of a directory. A credential with this name decides alone.
    #[must_use]
    pub fn is_for_directory(&self, typed: &str) -> bool {
        !self.directories.is_empty() && self.credentials.get(typed).is_none_or(|found| found.value.is_group())
    }

    /// The credentials for the groups of an account, by name.
    pub fn credentials_of<'a>(&'a self, account: &Account) -> impl Iterator<Item = &'a Arc<Credential>> {
        let all = self.credentials.values().map(|found| &found.value);
        all.filter(|credential| account.is_in(credential) && self.directories.contains_key(&credential.directory))
    }

    /// The first of them that allows this address and connector. `None` is not checked.
    ///
    /// # Errors
    /// Why there is none.
    pub fn credential_of(
        &self,
        account: &Account,
        (source, connector): (Option<IpAddr>, Option<&str>),
        now_ms: i64,
    ) -> Result<&Arc<Credential>, String> {
        let mut first: Option<(&str, CredentialRefusal)> = None;
        for credential in self.credentials_of(account) {
            match credential.allows(source, connector, now_ms) {
                Ok(()) => return Ok(credential),
                Err(refusal) => _ = first.get_or_insert((&credential.user, refusal)),
            }
        }
        let user = &account.user;
        Err(first.map_or_else(
            || format!("{user} is in no group that a credential names"),
            |(name, refusal)| format!("{user} is in the group of \"{name}\", but that {refusal}"),
        ))
    }

    /// Changes when what nodes remember of a directory must not be used any more.
    #[must_use]
    pub fn directory_epoch(&self, name: &str) -> u64 {
        let forgotten = self.readings.get(name).map_or(0, |reading| reading.value.forgotten);
        self.directories.get(name).map_or(0, |found| found.revision).max(forgotten)
    }

    pub fn accounts_of<'a>(&'a self, directory: &'a str) -> impl Iterator<Item = &'a Arc<CachedAccount>> {
        self.accounts.values().map(|found| &found.value).filter(move |cached| cached.account.directory == directory)
    }

    /// The cached accounts that a name means. A UPN comes before the name of another account.
    #[must_use]
    pub fn accounts_named<'a>(&'a self, directory: &'a str, name: &LoginName) -> Vec<&'a Arc<CachedAccount>> {
        let named = self.accounts_of(directory).filter(|cached| cached.account.has_name(name));
        let (exact, others): (Vec<_>, _) =
            named.partition(|cached| name.principal.as_ref() == Some(&cached.account.principal));
        if exact.is_empty() { others } else { exact }
    }

    /// When the directory last confirmed a cached account, in unix milliseconds.
    #[must_use]
    pub fn confirmed_at_ms(&self, cached: &CachedAccount) -> i64 {
        self.readings.get(&cached.account.directory).map_or(0, |reading| reading.value.at_ms).max(cached.used_at_ms)
    }

    /// The state for a backup, which must not have hashes of domain passwords.
    #[must_use]
    pub fn without_accounts(&self) -> Self {
        Self { accounts: Arc::default(), ..self.clone() }
    }

    /// Warns of connectors on which clients may choose a mechanism that accounts of a directory cannot use.
    pub fn scram_warnings(&self) -> impl Iterator<Item = Warning> {
        let connectors = self.connectors.values().map(|found| &found.value).filter(|_| !self.directories.is_empty());
        connectors.filter(|one| one.enabled && one.auth_mechanism.contains(&AuthMechanism::ScramSha256)).map(|one| {
            let text =
                format!("connector \"{}\" offers SCRAM, with which accounts of a directory cannot log in", one.name);
            Warning::new(WarningKind::DirectoryScram, text).about("connector", &one.name).remedy(
                "choose PLAIN or LOGIN in their devices, or take it out",
                command!("posthousectl connector show", one.name),
            )
        })
    }
}

pub(in crate::state) fn put(
    state: &mut ClusterState,
    command: &Command,
    revision: u64,
    create: bool,
    directory: &Directory,
) -> Result<Done, Refusal> {
    let (name, found) = (&directory.name, state.directories.get(&directory.name));
    check_put(found, command, create, "directory", name, (MISSING, "PH-DIR-002", "directory"))?;
    let short_name = &directory.domain.short_name;
    let twin = state
        .directories
        .values()
        .find(|other| other.value.name != *name && other.value.domain.short_name == *short_name);
    let checked = match (twin, found) {
        (Some(twin), _) => Err(format!("directory \"{}\" has the domain {short_name} already", twin.value.name)),
        (_, None) if state.directories.len() >= DIRECTORIES_MAX => {
            Err(format!("a cluster has at most {DIRECTORIES_MAX}"))
        }
        _ => directory.check(),
    };
    checked
        .map_err(|cause| invalid("PH-DIR-003", format!("directory \"{name}\" is not valid"), cause, "correct that"))?;
    if found.is_some_and(|found| *found.value == *directory) {
        return Ok(Done::default());
    }
    apply::put(&mut state.directories, revision, name.clone(), Arc::new(directory.clone()));
    let mut done = audited(AuditVerb::of_put(create), ObjectKey::Directory(name.clone()));
    if create && state.directories.len() == 2 && !state.accounts.is_empty() {
        let text = format!(
            "a user name without a domain now works only while its account is cached, as {} are",
            state.accounts.len()
        );
        done.warnings.push(Warning::remark(text).step("write DOMAIN\\NAME in the devices"));
    }
    done.warnings.extend(state.scram_warnings());
    delete_orphans(state, &mut done);
    Ok(done)
}

pub(in crate::state) fn delete(state: &mut ClusterState, command: &Command, name: &str) -> Result<Done, Refusal> {
    apply::delete(&mut state.directories, command, name, "directory", MISSING, "directory list")?;
    if let Some(user) =
        state.credentials.values().find(|found| found.value.directory == name).map(|found| &found.value.user)
    {
        let (what, cause) = (format!("directory \"{name}\" is in use"), format!("credential \"{user}\" names it"));
        return Err(denied(
            "PH-DIR-004",
            what,
            cause,
            format!("first: {}", command!("posthousectl credential delete", user)),
        ));
    }
    let mut done = audited(AuditVerb::Deleted, ObjectKey::Directory(name.to_owned()));
    delete_orphans(state, &mut done);
    Ok(done)
}

pub(super) fn secrets(directories: &mut Objects<String, Arc<Directory>>) -> Vec<Holder<'_>> {
    of_each(directories, ObjectKey::Directory, |directory, found| {
        vec![(SecretName::DirectoryPassword { directory }, &mut Arc::make_mut(found).sealed_password)]
    })
}

/// Deletes what is cached of directories that do not exist any more, or may store no hashes.
pub(in crate::state) fn delete_orphans(state: &mut ClusterState, done: &mut Done) {
    let directories = Arc::clone(&state.directories);
    remove_accounts(state, done, |cached| {
        let found = directories.get(&cached.account.directory);
        found.is_none_or(|found| found.value.offline_for_secs == 0 && cached.sealed_hash.is_some())
    });
    let gone: Vec<String> = state.readings.keys().filter(|name| !directories.contains_key(*name)).cloned().collect();
    for name in gone {
        Arc::make_mut(&mut state.readings).remove(&name);
        done.touched.push(ObjectKey::Reading(name));
    }
}

/// Returns how many were removed.
pub(in crate::state) fn remove_accounts(
    state: &mut ClusterState,
    done: &mut Done,
    is_meant: impl Fn(&CachedAccount) -> bool,
) -> usize {
    let keys: Vec<String> =
        state.accounts.iter().filter(|(_, found)| is_meant(&found.value)).map(|(key, _)| key.clone()).collect();
    keys.iter().for_each(|key| _ = Arc::make_mut(&mut state.accounts).remove(key));
    done.touched.extend(keys.iter().cloned().map(ObjectKey::Account));
    keys.len()
}

fn reading_of(state: &ClusterState, name: &str) -> Result<Reading, Refusal> {
    let reading = state.readings.get(name).map(|found| found.value).unwrap_or_default();
    state.directories.get(name).map(|_| reading).ok_or_else(|| not_found(MISSING, "directory", name, "directory list"))
}

pub(in crate::state) fn put_accounts(
    state: &mut ClusterState,
    revision: u64,
    changes: &AccountChanges,
) -> Result<Done, Refusal> {
    let AccountChanges { directory, since, put, remove, read_at_ms } = changes;
    let (reading, mut done) = (reading_of(state, directory)?, Done::default());
    let is_outdated = state.directory_epoch(directory) > *since;
    let is_newer =
        |state: &ClusterState, key: &str| state.accounts.get(key).is_some_and(|found| found.revision > *since);
    for key in remove {
        if !is_newer(state, key) && Arc::make_mut(&mut state.accounts).remove(key).is_some() {
            done.touched.push(ObjectKey::Account(key.clone()));
        }
    }
    for cached in put.iter().filter(|_| !is_outdated) {
        let key = cached.account.key();
        let has_room = state.accounts.len() < CACHED_ACCOUNTS_MAX || state.accounts.contains_key(&key);
        if has_room && !is_newer(state, &key) {
            apply::put(&mut state.accounts, revision, key.clone(), Arc::new(cached.clone()));
            done.touched.push(ObjectKey::Account(key));
        }
    }
    if let Some(at_ms) = read_at_ms.filter(|_| !is_outdated) {
        apply::put(&mut state.readings, revision, directory.clone(), Reading { at_ms, ..reading });
        done.touched.push(ObjectKey::Reading(directory.clone()));
    }
    // The digest counts each key once.
    done.touched.sort();
    done.touched.dedup();
    Ok(done)
}

/// Removes one account from the cache, or all of a directory.
pub(in crate::state) fn forget(
    state: &mut ClusterState,
    revision: u64,
    name: &str,
    typed: Option<&str>,
) -> Result<Done, Refusal> {
    let reading = Reading { forgotten: revision, ..reading_of(state, name)? };
    let login = state.directories.get(name).zip(typed).and_then(|(found, typed)| found.value.login_name(typed));
    let what = format!(
        "forgot {} of directory {name}",
        typed.map_or_else(|| "all accounts".to_owned(), |typed| format!("account {typed}"))
    );
    let mut done = one(ObjectKey::Reading(name.to_owned()), what);
    let count = remove_accounts(state, &mut done, |CachedAccount { account, .. }| {
        let is_named =
            |typed| account.user == typed || login.as_ref().is_some_and(|(login, _)| account.has_name(login));
        account.directory == name && typed.is_none_or(is_named)
    });
    if let Some(typed) = typed.filter(|_| count == 0) {
        return Err(missing_from(
            "PH-DIR-006",
            "cached account",
            typed,
            &command!("posthousectl directory accounts", name),
        ));
    }
    apply::put(&mut state.readings, revision, name.to_owned(), reading);
    Ok(done)
}
