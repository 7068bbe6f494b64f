//! Starts and ends tasks. The only module that spawns them. A [`Scope`] owns the tasks of one part of the process; its
//! creator ends it and waits for the tasks with a deadline. There are no detached tasks.

use std::future::Future;
use std::pin::{Pin, pin};
use std::time::Duration;

#[cfg(feature = "simulation")]
pub use posthouse_simulated_machine::thread::run_blocking;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::wake::when_woken;

/// The tasks of one part of the process, and their stop signal.
///
/// Clones share both. A [`Scope::child`] has its own tasks and also stops with its parent.
#[derive(Clone, Debug, Default)]
pub struct Scope {
    tasks: TaskTracker,
    ended: CancellationToken,
}

impl Scope {
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a scope that ends with this one or earlier. Its tasks are joined separately.
    #[must_use]
    pub fn child(&self) -> Self {
        Self { tasks: TaskTracker::new(), ended: self.ended.child_token() }
    }

    /// Runs `task` until it returns. The task must watch [`Scope::ended`]; it is never aborted.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        #[expect(clippy::disallowed_methods, reason = "the one place that spawns; the tracker joins")]
        drop(tokio::spawn(self.tasks.track_future(boxed(task))));
    }

    /// Runs `task` on another runtime until it returns.
    pub fn spawn_on(&self, runtime: &Handle, task: impl Future<Output = ()> + Send + 'static) {
        drop(runtime.spawn(self.tasks.track_future(boxed(task))));
    }

    /// Runs `task` until it returns or the scope ends, whichever comes first: the task is dropped at an await point.
    pub fn spawn_until_ended(&self, task: impl Future<Output = ()> + Send + 'static) {
        let ended = self.ended.clone();
        self.spawn(async move {
            if ended.is_cancelled() {
                return;
            }
            let end = pin!(ended.cancelled());
            tokio::select! {
                biased;
                () = task => {}
                () = when_woken(end) => {}
            }
        });
    }

    /// Runs blocking work (disk, password hashing) off the async workers and waits for its result.
    ///
    /// # Panics
    /// When the work panics: the panic is passed on.
    pub async fn blocking<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        run_blocking(work).await
    }

    /// Returns when [`Scope::end`] was called.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn ended(&self) {
        self.ended.cancelled().await;
    }

    /// Whether [`Scope::end`] was called.
    #[must_use]
    pub fn is_ended(&self) -> bool {
        self.ended.is_cancelled()
    }

    /// Signals every task of this scope and its children to stop.
    pub fn end(&self) {
        self.ended.cancel();
    }

    #[must_use]
    pub fn tasks(&self) -> usize {
        self.tasks.len()
    }

    /// Waits until every task has returned. Returns false if `deadline` passed first.
    pub async fn join(&self, deadline: Duration) -> bool {
        self.tasks.close();
        tokio::time::timeout(deadline, self.tasks.wait()).await.is_ok()
    }
}

/// Boxed because a session's future has about ten kilobytes, and every layer that takes it by value would copy it.
fn boxed(task: impl Future<Output = ()> + Send + 'static) -> Pin<Box<dyn Future<Output = ()> + Send>> {
    Box::pin(task)
}

/// Runs blocking work (disk, password hashing) off the async workers and waits for its result.
///
/// # Panics
/// When the work panics: the panic is passed on.
#[cfg(not(feature = "simulation"))]
pub async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await {
        Ok(value) => value,
        Err(error) => match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            // The runtime is shutting down and never ran the work, so no caller needs the result.
            Err(_) => std::future::pending().await,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn ending_a_parent_ends_its_child() {
        let parent = Scope::new();
        let child = parent.child();
        child.spawn_until_ended(std::future::pending());
        parent.end();
        assert!(child.join(Duration::from_secs(5)).await);
    }

    #[tokio::test]
    async fn waiting_and_busy_tasks_end_with_the_scope() {
        let scope = Scope::new();
        scope.spawn_until_ended(std::future::pending());
        scope.spawn_until_ended(async {
            loop {
                tokio::task::yield_now().await;
            }
        });
        assert!(!scope.join(Duration::from_millis(20)).await);
        scope.end();
        assert!(scope.join(Duration::from_secs(5)).await);
    }

    #[tokio::test]
    async fn a_task_that_does_not_end_is_reported() {
        let scope = Scope::new();
        scope.spawn(std::future::pending());
        scope.end();
        assert!(!scope.join(Duration::from_millis(20)).await);
    }
}
