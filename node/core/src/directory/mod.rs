//! Logins of devices with the accounts of Active Directory or another LDAP server.
//!
//! Three rules hold. No password is tried for an account outside the groups of the credentials. No account is locked by
//! what nodes try. And while no server answers, accounts that the cluster knows still log in.

mod accounts;
mod cache;
mod lockout;
mod login;
mod schema;
mod servers;
mod upkeep;

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

pub use accounts::AccountRefusal;
pub use login::{AccountLogin, Attempt};
use posthouse_outbound::Outbound;
use posthouse_policy::credential::{VERIFY_CACHE_ENTRIES, VerifyCache};
use posthouse_runtime::shutdown::Scope;
pub use schema::Group;
pub use servers::ServerHealth;
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;

use crate::counts::Counts;
use crate::pki::DataKey;
use crate::raft::RaftHandle;

/// How long a wrong password is remembered: the default observation window of Active Directory.
const WRONG_PASSWORD_TTL: Duration = Duration::from_secs(30 * 60);
/// Accounts share this many locks, by the hash of their key.
const BIND_LOCKS: usize = 64;
/// Concurrent hashes. Each takes 19 MiB.
const HASHES_MAX: usize = 2;

/// Asks directories, and remembers their answers. Clones share everything.
#[derive(Clone)]
pub struct Directories(Arc<Shared>);

struct Shared {
    raft: RaftHandle,
    outbound: Arc<Outbound>,
    data_key: DataKey,
    scope: Scope,
    health: ServerHealth,
    lookups: Mutex<accounts::Lookups>,
    passwords: Mutex<VerifyCache>,
    failures: Mutex<lockout::Failures>,
    counts: Counts,
    /// By account: when this node last tried to change its entry in the cache.
    proposed: Mutex<HashMap<String, Instant>>,
    binds: [Semaphore; BIND_LOCKS],
    hashes: Semaphore,
    /// Whether each server has been tried since the start.
    has_tried: watch::Sender<bool>,
}

impl Directories {
    /// Starts to watch the servers, and to keep the cache fresh.
    #[must_use]
    pub fn start(
        raft: RaftHandle,
        outbound: Arc<Outbound>,
        data_key: DataKey,
        health: ServerHealth,
        counts: Counts,
        scope: &Scope,
    ) -> Self {
        servers::describe_metrics();
        let passwords =
            VerifyCache::new(&crate::pki::random(), VERIFY_CACHE_ENTRIES).with_failures_for(WRONG_PASSWORD_TTL);
        let directories = Self(Arc::new(Shared {
            raft,
            outbound,
            data_key,
            scope: scope.clone(),
            health,
            lookups: Mutex::default(),
            passwords: Mutex::new(passwords),
            failures: Mutex::default(),
            counts,
            proposed: Mutex::default(),
            binds: std::array::from_fn(|_| Semaphore::new(1)),
            hashes: Semaphore::new(HASHES_MAX),
            has_tried: watch::Sender::new(false),
        }));
        scope.spawn_until_ended(directories.clone().keep_up());
        directories
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
