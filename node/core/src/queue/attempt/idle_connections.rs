//! Open connections without a message. Devices send one message after another: the next one saves both sides the
//! connection, the greeting and the TLS handshake.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use posthouse_outbound::Connection;
use posthouse_policy::route::SendConnector;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::queue::index::Job;
use crate::queue::scheduling::destinations::DestinationKey;

/// How long a connection is kept. Postfix's `smtp_connection_cache_time_limit`.
pub(super) const IDLE_MAX: Duration = Duration::from_secs(2);
/// Connections kept at most, and no more than the node's attempts: each is a socket here and often a process at the next hop.
const CONNECTIONS_MAX: usize = 500;

/// Whether a connection that was made for one route can be used for another.
pub(in crate::queue) fn is_same_route(
    made_for: Option<&Arc<SendConnector>>,
    wanted: Option<&Arc<SendConnector>>,
) -> bool {
    match (made_for, wanted) {
        (Some(made_for), Some(wanted)) => Arc::ptr_eq(made_for, wanted) || made_for == wanted,
        _ => false,
    }
}

/// Workers that wait with an idle connection.
#[derive(Default)]
pub(in crate::queue) struct IdleConnections {
    waiting: Mutex<Waiting>,
}

#[derive(Default)]
struct Waiting {
    by_destination: HashMap<DestinationKey, Vec<IdleWorker>>,
    count: usize,
    /// The queue stops: no connection is kept.
    ended: bool,
}

struct IdleWorker {
    /// As it was when the connection was made. A route may change and keep its name.
    route: Option<Arc<SendConnector>>,
    job: oneshot::Sender<Job>,
}

impl IdleConnections {
    fn waiting(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds the worker whose last job was `last`. `None` if there are too many, or the queue stops.
    pub(in crate::queue) fn add(&self, last: &Job, attempts_max: usize) -> Option<IdleSlot<'_>> {
        let (sender, job) = oneshot::channel();
        let destination = last.destination_key();
        let mut waiting = self.waiting();
        if waiting.ended || waiting.count >= CONNECTIONS_MAX.min(attempts_max) {
            return None;
        }
        let worker = IdleWorker { route: last.route.clone(), job: sender };
        waiting.by_destination.entry(destination.clone()).or_default().push(worker);
        waiting.count += 1;
        Some(IdleSlot { connections: self, destination, job })
    }

    /// Gives `job` to an idle worker with a connection for it. Returns the job if there is none.
    pub(in crate::queue) fn hand_over(&self, mut job: Job) -> Option<Job> {
        let mut waiting = self.waiting();
        if waiting.count == 0 {
            return Some(job);
        }
        let destination = job.destination_key();
        loop {
            let workers = waiting.by_destination.get_mut(&destination);
            // The newest one: the next hop is least likely to have closed its connection.
            let position = workers.as_ref().and_then(|workers| {
                workers.iter().rposition(|worker| is_same_route(worker.route.as_ref(), job.route.as_ref()))
            });
            let (Some(workers), Some(position)) = (workers, position) else { return Some(job) };
            let worker = workers.remove(position);
            if workers.is_empty() {
                waiting.by_destination.remove(&destination);
            }
            waiting.count -= 1;
            match worker.job.send(job) {
                Ok(()) => return None,
                Err(back) => job = back,
            }
        }
    }

    /// Has all idle workers close their connections: those were made for other routes.
    pub(in crate::queue) fn clear(&self) {
        let mut waiting = self.waiting();
        *waiting = Waiting { ended: waiting.ended, ..Waiting::default() };
    }

    /// Has all idle workers close their connections, and keeps none from now on.
    pub(in crate::queue) fn end(&self) {
        let mut waiting = self.waiting();
        *waiting = Waiting { ended: true, ..Waiting::default() };
    }
}

/// The place of one idle worker.
pub(in crate::queue) struct IdleSlot<'a> {
    connections: &'a IdleConnections,
    destination: DestinationKey,
    job: oneshot::Receiver<Job>,
}

impl IdleSlot<'_> {
    /// Waits for another job. `None` after [`IDLE_MAX`], or when the next hop closes the connection or the queue stops.
    pub(in crate::queue) async fn wait(mut self, connection: &mut Connection) -> Option<Job> {
        let job = tokio::select! {
            biased;
            job = timeout(IDLE_MAX, &mut self.job) => job.ok().and_then(Result::ok),
            () = connection.wait_for_close() => None,
        };
        if job.is_some() {
            return job;
        }
        // A job may have come at the last moment.
        self.job.close();
        let job = self.job.try_recv().ok();
        self.connections.waiting().remove_closed(&self.destination);
        job
    }
}

impl Waiting {
    fn remove_closed(&mut self, destination: &DestinationKey) {
        let Some(workers) = self.by_destination.get_mut(destination) else { return };
        let before = workers.len();
        workers.retain(|worker| !worker.job.is_closed());
        self.count -= before - workers.len();
        if workers.is_empty() {
            self.by_destination.remove(destination);
        }
    }
}
