//! Each node tries the servers of each directory regularly, and the leader compares the cache with the directory.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use posthouse_outbound::{LdapConnection, LdapError};
use posthouse_policy::advice::{Warning, command};
use posthouse_policy::credential::{Directory, DirectoryKind, LdapUrl, LoginName};
use posthouse_policy::state::{AccountChanges, StateView};
use posthouse_runtime::clock::now_ms;
use posthouse_runtime::tick::tick;
use tokio::time::Instant;

use super::cache::renewed;
use super::lockout::Lockout;
use super::servers::Refusal;
use super::{Directories, schema};

/// Time between two tests of a server, and between two readings of the cached accounts.
const READING_INTERVAL: Duration = Duration::from_secs(5 * 60);
/// Time between two looks for a server whose pause has ended.
const TICK: Duration = Duration::from_secs(5);
/// An account that has not logged in for so long is removed from the cache.
const UNUSED_MS: i64 = 90 * 24 * 3600 * 1000;
/// How long an account stays cached that cannot be read while others can. No account is confirmed meanwhile.
const UNREAD_MS: i64 = 3600 * 1000;
/// Accounts in one change of the cache.
const BATCH: usize = 100;

impl Directories {
    /// Runs until the node stops.
    pub(super) async fn keep_up(self) {
        let (mut views, mut due) = (self.0.raft.view(), Instant::now());
        loop {
            let view = self.0.raft.current_view();
            self.0
                .health
                .keep_only(|known| view.state.directories.get(&known.name).is_some_and(|now| *now.value == *known));
            if views.wait_for(|view| !view.state.directories.is_empty()).await.is_err() {
                return;
            }
            tick(TICK).await;
            self.expire_failures();
            let (view, is_due) = (self.0.raft.current_view(), Instant::now() >= due);
            if is_due {
                due = Instant::now() + READING_INTERVAL;
            }
            for directory in view.state.directories.values().map(|found| &*found.value) {
                let (health, mut working) = (&self.0.health, None);
                for server in &directory.servers {
                    if (is_due || health.is_failing(directory, server))
                        && health.passes_over(directory, server).is_none()
                    {
                        working = working.or(self.try_server(directory, server, &Refusal::default()).await.ok());
                    }
                }
                if let Some(mut connection) = working.filter(|_| self.0.raft.status().is_leader())
                    && let Err(error) = self.read_accounts(&view, directory, &mut connection).await
                {
                    tracing::warn!(directory = %directory.name, %error, "the cached accounts could not be read");
                }
            }
            self.0.has_tried.send_replace(true);
        }
    }

    /// Waits until this node has logged in to each server once, or has failed to.
    pub async fn first_tries(&self) {
        if !self.0.raft.current_view().state.directories.is_empty() {
            _ = self.0.has_tried.subscribe().wait_for(|has_tried| *has_tried).await;
        }
    }

    /// Connects, and searches as a login does.
    async fn try_server(
        &self,
        directory: &Directory,
        server: &LdapUrl,
        refusal: &Refusal,
    ) -> Result<LdapConnection, String> {
        self.0.health.note(directory, server, self.search_own(directory, server, refusal).await)
    }

    /// Tries every server of a directory that is not stored. Logins and `status` do not get the results.
    pub async fn test_unsaved(&self, directory: &Directory) -> Vec<Result<(), String>> {
        let refusal = Refusal::default();
        let tried = join_all(directory.servers.iter().map(|server| self.search_own(directory, server, &refusal))).await;
        tried.into_iter().map(|one| one.map(drop).map_err(|error| error.to_string())).collect()
    }

    async fn search_own(
        &self,
        directory: &Directory,
        server: &LdapUrl,
        refusal: &Refusal,
    ) -> Result<LdapConnection, LdapError> {
        let mut connection = self.open_unless(directory, server, refusal).await?;
        // Active Directory has the account for searches, which shows whether its groups can be read.
        let own = directory.login_name(&directory.user.to_lowercase()).map(|(name, _)| name);
        let any = || LoginName { short: Some("posthouse".to_owned()), principal: None };
        match schema::account(&mut connection, directory, &own.unwrap_or_else(any)).await? {
            Some(found) if found.is_unread() => {
                Err(LdapError::Failed(format!("{} {}", found.account.user, schema::UNREADABLE)))
            }
            _ => Ok(connection),
        }
    }

    /// Compares every cached account with the directory.
    async fn read_accounts(
        &self,
        view: &StateView,
        directory: &Directory,
        connection: &mut LdapConnection,
    ) -> Result<(), LdapError> {
        let (began_ms, state) = (now_ms(), &view.state);
        let all: Vec<_> = state.accounts_of(&directory.name).collect();
        let mut is_complete = true;
        for (index, batch) in all.chunks(BATCH).enumerate() {
            let mut changes =
                AccountChanges { directory: directory.name.clone(), since: view.revision, ..Default::default() };
            for cached in batch {
                let name = LoginName { short: Some(cached.account.short.clone()), principal: None };
                let found = schema::account(connection, directory, &name).await?;
                if found.as_ref().is_some_and(schema::Found::is_unread)
                    && began_ms < state.confirmed_at_ms(cached) + UNREAD_MS
                {
                    is_complete = false;
                    continue;
                }
                match renewed(state, cached, found.as_ref()).filter(|_| began_ms - cached.used_at_ms < UNUSED_MS) {
                    None => changes.remove.push(cached.account.key()),
                    Some(new) if new != ***cached => changes.put.push(new),
                    Some(_) => {}
                }
            }
            changes.read_at_ms = (is_complete && (index + 1) * BATCH >= all.len()).then_some(began_ms);
            let is_empty = changes.read_at_ms.is_none() && changes.put.is_empty() && changes.remove.is_empty();
            if !is_empty && !self.propose(changes).await {
                return Err(LdapError::Failed("the cluster did not store the result".to_owned()));
            }
        }
        Ok(())
    }

    /// Tries every server now, and makes the next logins ask the directory. Returns the result of each server. With
    /// `is_first`, also reads the cached accounts and returns warnings about groups and lockouts.
    pub async fn test(
        &self,
        view: &StateView,
        directory: &Directory,
        is_first: bool,
    ) -> (Vec<Result<(), String>>, Vec<Warning>) {
        self.forget_lookups(&directory.name);
        let refusal = Refusal::default();
        let tried = join_all(directory.servers.iter().map(|server| self.try_server(directory, server, &refusal))).await;
        let results = tried.iter().map(|one| one.as_ref().map(drop).map_err(Clone::clone)).collect();
        let Some(mut connection) = tried.into_iter().flatten().next().filter(|_| is_first) else {
            return (results, Vec::new());
        };
        let warnings = self.advise(view, directory, &mut connection).await.unwrap_or_else(|error| {
            vec![Warning::remark("groups and password policies were not checked").because(error.to_string())]
        });
        // Many accounts take longer than the caller waits, so the reading goes on without it.
        let (this, view, directory) = (self.clone(), self.0.raft.current_view(), directory.clone());
        let (sender, done) = tokio::sync::oneshot::channel();
        self.0.scope.spawn_until_ended(async move {
            _ = sender.send(this.read_accounts(&view, &directory, &mut connection).await)
        });
        _ = tokio::time::timeout(TICK, done).await;
        (results, warnings)
    }

    async fn advise(
        &self,
        view: &StateView,
        directory: &Directory,
        connection: &mut LdapConnection,
    ) -> Result<Vec<Warning>, LdapError> {
        let (name, mut warnings) = (&directory.name, Vec::new());
        let groups: Vec<_> =
            view.state.credentials.values().map(|found| &found.value).filter(|one| one.directory == *name).collect();
        let mut policies = BTreeSet::from([None]);
        for one in &groups {
            let Some(group) = schema::groups(connection, directory, &one.group)
                .await?
                .into_iter()
                .find(|group| group.id == one.group_id)
            else {
                let text = format!("the group of credential \"{}\" is not called {} any more", one.user, one.group);
                let set = command!("posthousectl credential set", one.user, "--group NAME");
                warnings.push(Warning::remark(text).because("it was renamed or deleted").remedy("", set));
                continue;
            };
            if directory.kind == DirectoryKind::Ad {
                let of_members = schema::policies(connection, directory, &group).await?;
                if of_members.len() >= schema::MEMBERS_MAX.into() {
                    let text = format!(
                        "the password policies of only {} members of {} were checked",
                        of_members.len(),
                        group.name
                    );
                    warnings.push(
                        Warning::remark(text).remedy("for one account", command!("posthousectl credential test USER")),
                    );
                }
                policies.extend(of_members);
            }
        }
        if groups.is_empty() {
            let create =
                command!("posthousectl credential create NAME --directory", name, "--group GROUP --own-addresses");
            warnings
                .push(Warning::remark("no credential names a group of it, so no account logs in").remedy("", create));
        }
        for policy in policies {
            warnings
                .extend(Lockout::read(connection, &view.state, directory, policy.as_deref()).await?.warning(directory));
        }
        if directory.kind == DirectoryKind::Ad
            && let Some(pdc) = schema::other_pdc(connection, directory).await?
        {
            warnings.push(
                Warning::remark("wrong passwords that other programs send to other controllers are not seen")
                    .step(format!("name the PDC emulator, {pdc}, as the first --server")),
            );
        }
        warnings.extend(view.state.scram_warnings());
        Ok(warnings)
    }
}
