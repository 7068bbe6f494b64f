//! Passes the dialogues with next hops to the send log, for routes that ask for it.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use posthouse_policy::route::SendConnector;
use posthouse_smtp::smtp::client::DialogueLine;

/// Gets each event with its connection and its position there. It must not wait.
pub type WriteSendLog = Arc<dyn Fn(&LoggedSession, u64, SendEvent) + Send + Sync>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SendEvent {
    /// A connection is being made.
    Connect,
    Line(DialogueLine),
    Note(String),
    Disconnect,
}

/// One connection. Dropping it logs the end.
pub struct LoggedSession {
    pub route: String,
    pub id: u64,
    pub remote: SocketAddr,
    pub(super) local: OnceLock<SocketAddr>,
    sequence: AtomicU64,
    write: WriteSendLog,
}

impl LoggedSession {
    /// `None` if the route is not logged.
    pub(super) fn of(write: Option<&WriteSendLog>, route: &SendConnector, remote: SocketAddr) -> Option<Arc<Self>> {
        let write = Arc::clone(write.filter(|_| route.protocol_log)?);
        let route = route.configured_name().to_owned();
        Some(Arc::new(Self { route, id: rand::random(), remote, local: OnceLock::new(), sequence: 0.into(), write }))
    }

    /// Unspecified until the connection is made.
    #[must_use]
    pub fn local(&self) -> SocketAddr {
        self.local.get().copied().unwrap_or_else(|| (Ipv4Addr::UNSPECIFIED, 0).into())
    }

    pub(super) fn log(&self, event: SendEvent) {
        (self.write)(self, self.sequence.fetch_add(1, Ordering::Relaxed), event);
    }
}

impl Drop for LoggedSession {
    fn drop(&mut self) {
        if *self.sequence.get_mut() > 0 {
            self.log(SendEvent::Disconnect);
        }
    }
}
