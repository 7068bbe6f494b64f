//! Lists the open SMTP sessions of this node, for `posthousectl session`. A session updates a few numbers here while it
//! runs. To end a session is a request: the session itself chooses the moment.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicI64, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use posthouse_policy::connector::RemoteIpRange;
use posthouse_smtp::smtp::session::SessionState;
use tokio_util::sync::CancellationToken;

/// The open sessions of this process. Clones share them. The connection limits bound their number.
#[derive(Clone, Debug, Default)]
pub struct Sessions(Arc<SessionTable>);

#[derive(Debug, Default)]
struct SessionTable {
    /// In the order in which they were opened.
    open: Mutex<BTreeMap<u64, Arc<OpenSession>>>,
    opened: AtomicU64,
}

/// The properties of a session that seldom change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionFacts {
    /// The device.
    pub source: SocketAddr,
    /// The address and service port to which the device connected.
    pub local: SocketAddr,
    /// The receive connector.
    pub connector: String,
    /// The front or load balancer in between.
    pub front: Option<String>,
    /// The credential, after a login.
    pub user: Option<String>,
    /// Version and cipher suite, with TLS.
    pub tls: Option<String>,
}

#[derive(Debug)]
struct OpenSession {
    id: String,
    since_ms: i64,
    facts: Mutex<SessionFacts>,
    state: AtomicU8,
    messages: AtomicU64,
    last_input_ms: AtomicI64,
    /// When [`SessionEntry::is_due`] last returned true.
    last_due_ms: AtomicI64,
    killed: CancellationToken,
}

/// A session's entry. The session is listed until this is dropped.
#[derive(Debug)]
pub struct SessionEntry {
    sessions: Sessions,
    key: u64,
    open: Arc<OpenSession>,
}

/// A session in a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedSession {
    /// The `session.id` of all logs.
    pub id: String,
    /// When it was opened, in unix milliseconds.
    pub since_ms: i64,
    pub facts: SessionFacts,
    pub state: SessionState,
    /// Messages accepted so far.
    pub messages: u64,
    /// When the device last sent something, in unix milliseconds.
    pub last_input_ms: i64,
}

/// Selects sessions. Every field that is given must match.
#[derive(Clone, Debug, Default)]
pub struct SessionFilter {
    /// Any of these.
    pub ids: Vec<String>,
    pub connector: Option<String>,
    /// The device's address.
    pub source: Option<RemoteIpRange>,
}

impl Sessions {
    /// Lists a session until the returned entry is dropped.
    #[must_use]
    pub fn add(&self, id: String, facts: SessionFacts, now_ms: i64) -> SessionEntry {
        let open = Arc::new(OpenSession {
            id,
            since_ms: now_ms,
            facts: Mutex::new(facts),
            state: AtomicU8::new(0),
            messages: AtomicU64::new(0),
            last_input_ms: AtomicI64::new(now_ms),
            last_due_ms: AtomicI64::new(now_ms),
            killed: CancellationToken::new(),
        });
        let key = self.0.opened.fetch_add(1, Ordering::Relaxed);
        self.lock().insert(key, Arc::clone(&open));
        SessionEntry { sessions: self.clone(), key, open }
    }

    /// The first `limit` matching sessions, the oldest first, and the number of all that match.
    #[must_use]
    pub fn list(&self, filter: &SessionFilter, limit: usize) -> (Vec<ListedSession>, usize) {
        let mut found: Vec<ListedSession> = self.find(filter).into_iter().map(|(_, listed)| listed).collect();
        let matched = found.len();
        found.truncate(limit);
        (found, matched)
    }

    /// Asks the matching sessions to end, and returns them. Each ends at its next opportunity.
    pub fn kill(&self, filter: &SessionFilter) -> Vec<ListedSession> {
        let found = self.find(filter);
        found.iter().for_each(|(open, _)| open.killed.cancel());
        found.into_iter().map(|(_, listed)| listed).collect()
    }

    fn find(&self, filter: &SessionFilter) -> Vec<(Arc<OpenSession>, ListedSession)> {
        // Release the lock before matching: new sessions wait for it.
        let open: Vec<Arc<OpenSession>> = self.lock().values().cloned().collect();
        let listed = open.into_iter().map(|open| {
            let listed = open.listed();
            (open, listed)
        });
        listed.filter(|(_, listed)| filter.matches(listed)).collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<OpenSession>>> {
        self.0.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl SessionFilter {
    fn matches(&self, session: &ListedSession) -> bool {
        (self.ids.is_empty() || self.ids.iter().any(|id| id.eq_ignore_ascii_case(&session.id)))
            && self.connector.as_ref().is_none_or(|name| *name == session.facts.connector)
            && self.source.is_none_or(|range| range.contains(session.facts.source.ip()))
    }
}

impl OpenSession {
    fn facts(&self) -> MutexGuard<'_, SessionFacts> {
        self.facts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn listed(&self) -> ListedSession {
        let state = usize::from(self.state.load(Ordering::Relaxed));
        ListedSession {
            id: self.id.clone(),
            since_ms: self.since_ms,
            facts: self.facts().clone(),
            state: SessionState::ALL.get(state).copied().unwrap_or_default(),
            messages: self.messages.load(Ordering::Relaxed),
            last_input_ms: self.last_input_ms.load(Ordering::Relaxed),
        }
    }
}

impl SessionEntry {
    /// Updates the state and the number of accepted messages.
    pub fn update(&self, state: SessionState, messages: u64) {
        self.open.state.store(state as u8, Ordering::Relaxed);
        self.open.messages.store(messages, Ordering::Relaxed);
    }

    /// Notes that the device has sent something.
    pub fn note_input(&self, now_ms: i64) {
        self.open.last_input_ms.store(now_ms, Ordering::Relaxed);
    }

    /// Returns true once per interval, for periodic work of the session.
    #[must_use]
    pub fn is_due(&self, now_ms: i64, interval_ms: i64) -> bool {
        // Not atomic, since only the session itself calls this.
        let is_due = now_ms.saturating_sub(self.open.last_due_ms.load(Ordering::Relaxed)) >= interval_ms;
        if is_due {
            self.open.last_due_ms.store(now_ms, Ordering::Relaxed);
        }
        is_due
    }

    pub fn change(&self, change: impl FnOnce(&mut SessionFacts)) {
        change(&mut self.open.facts());
    }

    /// Waits until the session is asked to end.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub fn killed(&self) -> impl Future<Output = ()> + use<> {
        self.open.killed.clone().cancelled_owned()
    }

    /// Whether the session was asked to end.
    #[must_use]
    pub fn is_killed(&self) -> bool {
        self.open.killed.is_cancelled()
    }
}

impl Drop for SessionEntry {
    fn drop(&mut self) {
        self.sessions.lock().remove(&self.key);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn facts(source: &str, connector: &str) -> SessionFacts {
        SessionFacts {
            source: source.parse().unwrap(),
            local: "127.0.0.1:25".parse().unwrap(),
            connector: connector.to_owned(),
            front: None,
            user: None,
            tls: None,
        }
    }

    fn ids(sessions: &[ListedSession]) -> Vec<&str> {
        sessions.iter().map(|session| session.id.as_str()).collect()
    }

    #[test]
    fn open_sessions_are_listed_oldest_first() {
        let sessions = Sessions::default();
        let first = sessions.add("A1".into(), facts("10.0.0.1:5", "printers"), 10);
        let second = sessions.add("B2".into(), facts("10.0.0.2:5", "printers"), 20);
        second.update(SessionState::Data, 3);
        second.note_input(25);
        let (listed, matched) = sessions.list(&SessionFilter::default(), 1);
        assert_eq!((ids(&listed), matched), (vec!["A1"], 2));
        drop(first);
        let (listed, _) = sessions.list(&SessionFilter::default(), 9);
        assert_eq!((listed[0].state, listed[0].messages, listed[0].last_input_ms), (SessionState::Data, 3, 25));
        drop(second);
        assert_eq!(sessions.list(&SessionFilter::default(), 9).1, 0);
    }

    #[test]
    fn kill_ends_only_matching_sessions() {
        let sessions = Sessions::default();
        let entries = [("A1", "10.0.0.1:5", "printers"), ("B2", "10.0.0.2:5", "printers"), ("C3", "10.0.0.2:6", "erp")]
            .map(|(id, source, connector)| sessions.add(id.into(), facts(source, connector), 0));
        let filter = SessionFilter {
            connector: Some("printers".into()),
            source: Some("10.0.0.2-10.0.0.9".parse().unwrap()),
            ..SessionFilter::default()
        };
        assert_eq!(ids(&sessions.kill(&filter)), ["B2"]);
        let filter = SessionFilter { ids: vec!["c3".into()], ..SessionFilter::default() };
        assert_eq!(ids(&sessions.kill(&filter)), ["C3"]);
        assert_eq!(entries.each_ref().map(SessionEntry::is_killed), [false, true, true]);
    }
}
