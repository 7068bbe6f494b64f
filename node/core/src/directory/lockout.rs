//! Keeps the tries of nodes from locking an account. What cannot be read counts as the worse case: the numbers of a
//! policy, the clock of a controller, and the wrong passwords on a controller that has failed since.

use std::collections::HashMap;
use std::time::Duration;

use posthouse_outbound::{LdapConnection, LdapError};
use posthouse_policy::advice::{Warning, command};
use posthouse_policy::credential::{Directory, DirectoryKind, LdapUrl};
use posthouse_policy::state::{ClusterState, Feature, StateView};
use posthouse_runtime::clock::now_ms;
use tokio::time::Instant;

use super::accounts::{AccountRefusal, named};
use super::schema::{Found, entry, first_value};
use super::{Directories, lock};

/// The observation window of other servers than Active Directory, and of a policy that cannot be read.
const WINDOW_DEFAULT: Duration = Duration::from_secs(30 * 60);
const WINDOW_UNREAD: Duration = Duration::from_secs(24 * 3600);
/// Kerberos allows clocks to differ by so much.
const SKEW_MS: i64 = 5 * 60 * 1000;
/// Accounts with wrong passwords that a node remembers.
const FAILING_ACCOUNTS_MAX: usize = 10_000;

/// By account and server: the wrong passwords that this node knows of, and for how long from when they count.
pub(super) type Failures = HashMap<(String, String), (u32, Instant, Duration)>;

/// When an account is locked.
pub(super) struct Lockout {
    /// The name of its fine-grained password policy.
    policy: Option<String>,
    /// 0: never. `None`: it cannot be read.
    threshold: Option<u32>,
    window: Duration,
    /// Wrong passwords after which no more are tried. Every node may be trying another one at that moment.
    most: Option<u32>,
    nodes: u32,
    /// The server's clock shows at least this time.
    now_ms: i64,
}

impl Lockout {
    /// Reads the policy with this DN, or else the policy of the domain.
    pub(super) async fn read(
        connection: &mut LdapConnection,
        state: &ClusterState,
        directory: &Directory,
        policy: Option<&str>,
    ) -> Result<Self, LdapError> {
        let (dn, attributes) = match policy {
            Some(dn) => (dn, ["msDS-LockoutThreshold", "msDS-LockoutObservationWindow"]),
            None => (directory.domain.dn.as_str(), ["lockoutThreshold", "lockOutObservationWindow"]),
        };
        let is_windows = directory.kind == DirectoryKind::Ad;
        let (numbers, root) = match is_windows {
            true => (entry(connection, dn, &attributes).await?, entry(connection, "", &["currentTime"]).await?),
            false => (None, None),
        };
        let [threshold, ticks] = attributes.map(|attribute| numbers.as_ref()?.number(attribute));
        let threshold = threshold.and_then(|threshold| u32::try_from(threshold).ok());
        let window = ticks
            .map(|ticks| Duration::from_millis(ticks.unsigned_abs() / 10_000))
            .max(directory.failures_window_secs.map(Duration::from_secs));
        let nodes = u32::try_from(state.members.len()).unwrap_or(u32::MAX).max(1);
        let by_policy =
            threshold.filter(|threshold| *threshold > 0).map(|threshold| threshold.saturating_sub(nodes).max(1));
        let careful = (is_windows && threshold.is_none()).then_some(1);
        Ok(Self {
            policy: policy.map(|dn| first_value(dn).to_owned()),
            threshold,
            window: window.unwrap_or(if is_windows { WINDOW_UNREAD } else { WINDOW_DEFAULT }),
            most: by_policy.into_iter().chain(directory.failures_max).min().or(careful),
            nodes,
            now_ms: root.and_then(|root| time_ms(root.text("currentTime")?)).unwrap_or_else(|| now_ms() - SKEW_MS),
        })
    }

    /// What could not be read, or why an account can be locked all the same.
    pub(super) fn warning(&self, directory: &Directory) -> Option<Warning> {
        let policy = self
            .policy
            .as_ref()
            .map_or_else(|| "the lockout policy".to_owned(), |name| format!("password policy {name}"));
        let set = command!("posthousectl directory set", directory.name, "--failures-max N --failures-window TIME");
        let Self { threshold, most, nodes, .. } = *self;
        match (threshold, most) {
(None, None) => Some(Warning::remark("wrong passwords are tried without a limit").remedy("if the server locks accounts", set)),
(None, Some(most)) if directory.kind == DirectoryKind::Ad => Some(
Warning::remark(format!("{policy} cannot be read"))
.because(format!("its accounts are paused for {} minutes at wrong password number {most}", self.minutes()))
.step(format!("let {} read it", directory.user)).remedy("or", set)),
(Some(threshold), _) if (1..=nodes).contains(&threshold) => Some(
Warning::remark(format!("{policy} locks an account after {threshold} wrong passwords, which {nodes} nodes together can reach"))
.step(format!("raise its lockout threshold to {}", nodes.saturating_add(1)))),
_ => None,
}
    }

    fn minutes(&self) -> u64 {
        self.window.as_secs().div_ceil(60)
    }

    /// The wrong passwords that the server still counts, if it tells them.
    fn counted(&self, found: &Found) -> Option<u32> {
        let (count, at_ms) = found.failures?;
        let age = Duration::from_millis(self.now_ms.saturating_sub(at_ms).try_into().unwrap_or_default());
        Some(if age <= self.window { count } else { 0 })
    }
}

/// `20261221080000.0Z` (RFC 4517 §3.3.13).
fn time_ms(text: &str) -> Option<i64> {
    let time = jiff::Timestamp::strptime("%Y%m%d%H%M%S%z", format!("{}+0000", text.get(..14)?));
    time.ok().map(jiff::Timestamp::as_millisecond)
}

/// A bind that is about to be made.
pub(super) struct Bind<'a> {
    pub(super) state: &'a ClusterState,
    pub(super) directory: &'a Directory,
    pub(super) server: &'a LdapUrl,
    pub(super) found: &'a Found,
    pub(super) lockout: Lockout,
}

impl Bind<'_> {
    fn key(&self, server: &LdapUrl) -> (String, String) {
        (self.found.account.key(), server.to_string())
    }

    fn other_servers(&self) -> impl Iterator<Item = &LdapUrl> {
        self.directory.servers.iter().filter(|server| *server != self.server)
    }
}

impl Directories {
    /// Refuses a bind that could lock the account.
    pub(super) fn check_failures(&self, bind: &Bind<'_>) -> Result<(), AccountRefusal> {
        let Bind { directory, found, lockout, .. } = bind;
        let Some(most) = lockout.most else { return Ok(()) };
        let (count, most) = match lockout.counted(found) {
            // The PDC emulator adds up what all controllers have refused.
            Some(count) => (
                bind.other_servers()
                    .map(|server| self.known_failures(&bind.key(server)))
                    .fold(count, u32::saturating_add),
                most,
            ),
            // The directory does not tell, so each node has its share.
            None => (
                directory
                    .servers
                    .iter()
                    .map(|server| self.own_failures(&bind.key(server)))
                    .fold(0, u32::saturating_add),
                (most / lockout.nodes).max(1),
            ),
        };
        if count < most {
            return Ok(());
        }
        Err(AccountRefusal::Paused(format!(
            "{} has had wrong passwords, and more could lock it: none is tried until {} minutes after the last one, or until \
             it is unlocked in the directory",
            found.account.user,
            lockout.minutes()
        )))
    }

    /// Notes what the server has counted, with `more` wrong passwords, for the time when another server is asked.
    pub(super) fn note_failures(&self, bind: &Bind<'_>, more: u32) {
        let (key, counted) = (bind.key(bind.server), bind.lockout.counted(bind.found));
        let count = counted.unwrap_or_else(|| self.own_failures(&key)).saturating_add(more);
        if count != self.own_failures(&key) || more > 0 {
            self.set_failures(bind, key, count);
        }
        // A wrong password begins the window of the PDC emulator again, also for what other controllers have counted.
        for key in bind.other_servers().map(|server| bind.key(server)).filter(|_| more > 0 && counted.is_some()) {
            let count = self.known_failures(&key);
            self.set_failures(bind, key, count);
        }
    }

    /// The right password has ended the count.
    pub(super) fn forget_failures(&self, bind: &Bind<'_>) {
        bind.directory.servers.iter().for_each(|server| self.set_failures(bind, bind.key(server), 0));
    }

    pub(super) fn expire_failures(&self) {
        for (key, _) in lock(&self.0.failures).extract_if(|_, (_, at, window)| at.elapsed() > *window) {
            self.0.counts.set_wrong_passwords(&key, 0);
        }
    }

    fn own_failures(&self, key: &(String, String)) -> u32 {
        lock(&self.0.failures).get(key).map_or(0, |(count, ..)| *count)
    }

    /// Nodes may have seen the same wrong passwords, so this can be too high.
    fn known_failures(&self, key: &(String, String)) -> u32 {
        self.own_failures(key).max(self.0.counts.wrong_passwords(key))
    }

    fn set_failures(&self, bind: &Bind<'_>, key: (String, String), count: u32) {
        let mut failures = lock(&self.0.failures);
        failures.remove(&key);
        if failures.len() >= FAILING_ACCOUNTS_MAX {
            return;
        }
        if bind.state.has(Feature::SharedLockouts) {
            self.0.counts.set_wrong_passwords(&key, count);
        }
        failures.extend((count > 0).then(|| (key, (count, Instant::now(), bind.lockout.window))));
    }

    /// What `credential test` says about the policy of the account with this user name, if a server has it.
    pub async fn lockout_warning(&self, view: &StateView, typed: &str) -> Option<Warning> {
        let (directory, name) = named(&view.state, typed).ok()?;
        let (found, mut connection, _) = self.search(directory, &name).await.ok()?;
        Lockout::read(&mut connection, &view.state, directory, found?.policy.as_deref()).await.ok()?.warning(directory)
    }
}
