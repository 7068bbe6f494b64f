//! Messages on their way from the spool to the queue.

use std::sync::{Mutex, PoisonError};

use tokio::sync::Notify;

use super::Arrival;
use super::recovery::recover::Backlog;

/// The messages that the queue has not fetched.
#[derive(Default)]
pub(super) struct Arrivals {
    /// Messages found at start.
    backlog: Mutex<Option<Backlog>>,
    /// Messages committed since then.
    committed: Mutex<Vec<Arrival>>,
    pub(super) arrived: Notify,
}

impl Arrivals {
    pub(super) fn backlog(&self) -> Option<Backlog> {
        *self.backlog.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn set_backlog(&self, backlog: Option<Backlog>) {
        *self.backlog.lock().unwrap_or_else(PoisonError::into_inner) = backlog;
    }

    /// Adds messages for the queue. The caller notifies `arrived`.
    pub(super) fn add(&self, arrivals: impl IntoIterator<Item = Arrival>) {
        self.committed.lock().unwrap_or_else(PoisonError::into_inner).extend(arrivals);
    }

    /// Takes the messages that were committed since the last call.
    pub(super) fn take(&self) -> Vec<Arrival> {
        std::mem::take(&mut *self.committed.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
