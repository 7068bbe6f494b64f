//! Chooses a server of a directory. All nodes prefer the same one, because each server counts wrong passwords by
//! itself.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use metrics::{counter, describe_counter};
use posthouse_outbound::{LdapConnection, LdapError};
use posthouse_policy::credential::{Directory, DomainFacts, LdapUrl, LoginName};
use posthouse_policy::state::SecretName;
use posthouse_proto::v1;
use tokio::time::{Instant, timeout_at};

use super::schema::{self, Found, Group};
use super::{Directories, lock};

/// Connections to servers of directories, by result.
const CONNECTIONS: &str = "posthouse_directory_connections_total";
/// Time limit for all servers together.
const DIRECTORY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a server that has failed is passed over: twice as long each time.
const PAUSE_MIN: Duration = Duration::from_secs(5);
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// The same after the account for searches was refused, and after its password was wrong. Tries within one observation
/// window add up, and would lock it.
const REFUSED_PAUSE: Duration = Duration::from_secs(15 * 60);
const WRONG_PASSWORD_PAUSE: Duration = Duration::from_secs(6 * 3600);

pub(super) fn describe_metrics() {
    describe_counter!(CONNECTIONS, "Connections to servers of directories, by result.");
    for result in ["ok", "failed", "refused"] {
        counter!(CONNECTIONS, "result" => result).absolute(0);
    }
}

/// The servers that have failed for this node, by directory. Clones share them.
#[derive(Clone, Default)]
pub struct ServerHealth(Arc<Mutex<HashMap<(String, LdapUrl), Failing>>>);

/// How the account for searches was refused.
pub(super) type Refusal = tokio::sync::Mutex<Option<LdapError>>;

struct Failing {
    /// The settings with which it failed. Others may work.
    directory: Directory,
    cause: String,
    pause: Duration,
    until: Instant,
}

impl ServerHealth {
    /// For `status`.
    #[must_use]
    pub fn troubles(&self) -> Vec<v1::DirectoryTrouble> {
        let trouble = |((directory, server), failing): (&(String, LdapUrl), &Failing)| v1::DirectoryTrouble {
            directory: directory.clone(),
            server: server.to_string(),
            cause: failing.cause.clone(),
        };
        lock(&self.0).iter().map(trouble).collect()
    }

    /// Forgets what has failed with other settings than these.
    pub(super) fn keep_only(&self, is_current: impl Fn(&Directory) -> bool) {
        lock(&self.0).retain(|_, failing| is_current(&failing.directory));
    }

    pub(super) fn is_failing(&self, directory: &Directory, server: &LdapUrl) -> bool {
        lock(&self.0).contains_key(&(directory.name.clone(), server.clone()))
    }

    /// Why a server is passed over. When its pause has ended, one caller gets to try it.
    pub(super) fn passes_over(&self, directory: &Directory, server: &LdapUrl) -> Option<String> {
        let mut all = lock(&self.0);
        let failing =
            all.get_mut(&(directory.name.clone(), server.clone())).filter(|one| one.directory == *directory)?;
        if Instant::now() < failing.until {
            return Some(failing.cause.clone());
        }
        failing.until = Instant::now() + PAUSE_MIN;
        None
    }

    /// Records how a server has answered. Returns the cause of a failure.
    pub(super) fn note<T>(
        &self,
        directory: &Directory,
        server: &LdapUrl,
        answer: Result<T, LdapError>,
    ) -> Result<T, String> {
        let (mut all, key) = (lock(&self.0), |server: &LdapUrl| (directory.name.clone(), server.clone()));
        let error = match answer {
            Ok(answer) => {
                counter!(CONNECTIONS, "result" => "ok").increment(1);
                all.remove(&key(server));
                return Ok(answer);
            }
            Err(error) => error,
        };
        let (cause, is_refused) = (describe(directory, &error), matches!(error, LdapError::Refused(_)));
        counter!(CONNECTIONS, "result" => if is_refused { "refused" } else { "failed" }).increment(1);
        let before = all.get(&key(server)).map(|failing| failing.pause);
        if before.is_none() {
            tracing::warn!(directory = %directory.name, %server, error = cause, "a server of a directory cannot be used");
        }
        let pause = match &error {
            LdapError::Refused(text) => schema::refusal_cause(text).map_or(WRONG_PASSWORD_PAUSE, |_| REFUSED_PAUSE),
            LdapError::Failed(_) => before.map_or(PAUSE_MIN, |pause| PAUSE_MAX.min(pause * 2)),
        };
        for server in directory.servers.iter().filter(|other| is_refused || *other == server) {
            let (directory, cause) = (directory.clone(), cause.clone());
            all.insert(key(server), Failing { directory, cause, pause, until: Instant::now() + pause });
        }
        Err(cause)
    }
}

fn describe(directory: &Directory, error: &LdapError) -> String {
    match error {
        LdapError::Failed(cause) => cause.clone(),
        LdapError::Refused(text) => {
            let cause = schema::refusal_cause(text).unwrap_or("is unknown, or its password is wrong");
            format!("the account for searches, {}, {cause}", directory.user)
        }
    }
}

impl Directories {
    /// Connects to one server, as the account for searches.
    pub(super) async fn open(&self, directory: &Directory, server: &LdapUrl) -> Result<LdapConnection, LdapError> {
        self.open_unless(directory, server, &Refusal::default()).await
    }

    /// Of the connections that share `refusal`, only the first sends a wrong password.
    pub(super) async fn open_unless(
        &self,
        directory: &Directory,
        server: &LdapUrl,
        refusal: &Refusal,
    ) -> Result<LdapConnection, LdapError> {
        let sealed = &directory.sealed_password;
        let password =
            self.0.data_key.open(&SecretName::DirectoryPassword { directory: &directory.name }.context(), sealed);
        let password = password.map_err(|error| LdapError::Failed(error.to_string()))?;
        // If this server fails, the address of the next one is ready.
        directory.servers.iter().for_each(|server| self.0.outbound.dns.prefetch(&server.host));
        let mut connection = self.0.outbound.connect_ldap(server, &directory.tls_ca).await?;
        let mut refusal = refusal.lock().await;
        refusal.clone().map_or(Ok(()), Err)?;
        let bound = connection.bind(&directory.user, &String::from_utf8_lossy(&password)).await;
        *refusal = bound.clone().err().filter(|error| matches!(error, LdapError::Refused(_)));
        bound.map(|()| connection)
    }

    /// Searches an account on the first server that answers. Returns the connection and the server too.
    ///
    /// # Errors
    /// How each server has failed.
    pub(super) async fn search<'a>(
        &self,
        directory: &'a Directory,
        name: &LoginName,
    ) -> Result<(Option<Found>, LdapConnection, &'a LdapUrl), String> {
        let (deadline, health, mut causes) = (Instant::now() + DIRECTORY_TIMEOUT, &self.0.health, Vec::new());
        for server in &directory.servers {
            let search = async {
                let mut connection = self.open(directory, server).await?;
                Ok((schema::account(&mut connection, directory, name).await?, connection, server))
            };
            let answer = match health.passes_over(directory, server) {
                Some(cause) => Err(cause),
                None => match timeout_at(deadline, search).await {
                    Ok(answer) => health.note(directory, server, answer),
                    Err(_) => Err("no time was left for it".to_owned()),
                },
            };
            match answer {
                // The server is not paused: this may hold for one account, which any client can name.
                Ok((Some(found), ..)) if found.is_unread() => {
                    causes.push(format!("{server}: {} {}", found.account.user, schema::UNREADABLE))
                }
                Ok(answer) => return Ok(answer),
                Err(cause) => causes.push(format!("{server}: {cause}")),
            }
        }
        Err(causes.join("; "))
    }

    /// Connects for an administrator, so also to servers that have just failed.
    async fn open_any(&self, directory: &Directory) -> Result<LdapConnection, String> {
        let mut causes = Vec::new();
        for server in &directory.servers {
            match self.open(directory, server).await {
                Ok(connection) => return Ok(connection),
                Err(error) => {
                    causes.push(format!("{server}: {}", describe(directory, &error)));
                    if matches!(error, LdapError::Refused(_)) {
                        break;
                    }
                }
            }
        }
        Err(causes.join("; "))
    }

    /// Asks a directory, which need not be stored yet, for the names of its domain.
    ///
    /// # Errors
    /// Why it cannot be used.
    pub async fn read_domain(&self, directory: &Directory) -> Result<DomainFacts, String> {
        schema::domain(&mut self.open_any(directory).await?, directory).await.map_err(|error| error.to_string())
    }

    /// The groups with this name.
    ///
    /// # Errors
    /// Why the directory cannot be asked.
    pub async fn find_groups(&self, directory: &Directory, name: &str) -> Result<Vec<Group>, String> {
        schema::groups(&mut self.open_any(directory).await?, directory, name).await.map_err(|error| error.to_string())
    }
}
