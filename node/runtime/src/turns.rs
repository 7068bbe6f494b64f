//! Bounds work that grows with a message or a list. The async workers also run Raft, leases, copies and sessions, and
//! tokio runs each ready task once before it runs any again: a thousand tasks with 5 ms of work each would silence a
//! node for seconds. So such work is done in steps, and only about one step for each processor is ready at a time.

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};

use crate::shutdown::run_blocking;

/// The cost of a step that has a processor to itself, a millisecond or two. The unit is one parsed byte.
pub const STEP: usize = 128 * 1024;
/// The cost of the shortest steps, and of a signature or a key exchange. Moving them to another thread is not worthwhile.
pub const SHORT_STEP: usize = STEP / 8;
const PASSES_PER_PROCESSOR: usize = 2;

/// The cost of copying and encrypting `bytes`.
#[must_use]
pub const fn copy_cost(bytes: usize) -> usize {
    bytes / 2
}

/// The number of async workers: one for each processor, and one in the simulation.
#[must_use]
pub fn processors() -> usize {
    Handle::try_current().map_or(1, |runtime| runtime.metrics().num_workers())
}

/// For rare work that cannot be divided into steps: another thread replaces this async worker meanwhile.
pub fn in_place<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        _ => work(),
    }
}

/// Lets steps begin in the order of their arrival. Each task waits with one step at most.
#[derive(Debug)]
pub struct Turns(Semaphore);

/// Ends when it is dropped.
pub struct Turn<'a> {
    _permit: Option<SemaphorePermit<'a>>,
}

impl Default for Turns {
    fn default() -> Self {
        Self(Semaphore::new(processors() * STEP))
    }
}

impl Turns {
    /// Waits until there is room for a step. Never wait for the network during a turn.
    pub async fn take(&self, cost: usize) -> Turn<'_> {
        let permits = u32::try_from(cost.clamp(SHORT_STEP, STEP)).unwrap_or(u32::MAX);
        // The semaphore is never closed.
        Turn { _permit: self.0.acquire_many(permits).await.ok() }
    }

    /// Waits before a step that the caller does itself. Timers, sockets and all other ready tasks go first.
    pub async fn wait(&self, cost: usize) {
        let _turn = self.take(cost).await;
        tokio::task::yield_now().await;
    }

    /// Does a step, off the async workers unless it is short.
    pub async fn run<T: Send + 'static>(&self, cost: usize, step: impl FnOnce() -> T + Send + 'static) -> T {
        if cost <= SHORT_STEP {
            self.wait(cost).await;
            return step();
        }
        let _turn = self.take(STEP).await;
        run_blocking(step).await
    }

    /// Treats each poll of `future` as a step. The future must not take turns itself.
    pub async fn pace<T>(&self, cost: usize, future: impl Future<Output = T>) -> T {
        let mut future = pin!(future);
        loop {
            self.wait(cost).await;
            let mut is_woken = false;
            let polled = poll_fn(|context| {
                if is_woken {
                    return Poll::Ready(None);
                }
                is_woken = true;
                future.as_mut().poll(context).map(Some)
            });
            if let Some(output) = polled.await {
                return output;
            }
        }
    }
}

/// Lets a few tasks work without turns. With turns alone all tasks advance evenly, and so all need their most memory at
/// the same moment. A task with a pass finishes early.
#[derive(Debug)]
pub struct Passes(Arc<Semaphore>);

/// Is free again when it is dropped.
pub struct Pass {
    _permit: OwnedSemaphorePermit,
}

impl Default for Passes {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(processors() * PASSES_PER_PROCESSOR)))
    }
}

impl Passes {
    /// Never waits, because the holder of a pass may wait for a slow client.
    #[must_use]
    pub fn try_take(&self) -> Option<Pass> {
        let permit = Arc::clone(&self.0).try_acquire_owned().ok()?;
        Some(Pass { _permit: permit })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;

    use super::*;
    use crate::shutdown::Scope;

    #[tokio::test]
    async fn another_task_runs_between_the_steps_of_many() {
        let (scope, turns, done) = (Scope::new(), Arc::new(Turns::default()), Arc::new(AtomicUsize::new(0)));
        for _ in 0..200 {
            let (turns, done) = (Arc::clone(&turns), Arc::clone(&done));
            scope.spawn(async move {
                let steps = async {
                    done.fetch_add(1, Ordering::SeqCst);
                    tokio::task::yield_now().await;
                    done.fetch_add(1, Ordering::SeqCst);
                };
                turns.pace(STEP, steps).await;
            });
        }
        while scope.tasks() > 0 {
            let before = done.load(Ordering::SeqCst);
            tokio::task::yield_now().await;
            assert!(done.load(Ordering::SeqCst) <= before + 2);
        }
        assert_eq!(done.load(Ordering::SeqCst), 400);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 3)]
    async fn each_processor_has_two_passes() {
        let passes = Passes::default();
        let mut taken: Vec<Pass> = (0..100).filter_map(|_| passes.try_take()).collect();
        assert_eq!(taken.len(), 6);

        taken.pop();
        assert!(passes.try_take().is_some());
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn work_in_place_frees_its_worker() {
        let (scope, (sender, receiver)) = (Scope::new(), std::sync::mpsc::sync_channel(1));
        let (inner, (done, has_received)) = (scope.clone(), tokio::sync::oneshot::channel());
        scope.spawn(async move {
            inner.spawn(async move { sender.send(()).unwrap() });
            done.send(in_place(|| receiver.recv_timeout(Duration::from_secs(30)).is_ok())).unwrap();
        });
        assert_eq!(has_received.await, Ok(true));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn long_steps_are_bounded_by_the_processors() {
        let (scope, turns) = (Scope::new(), Arc::new(Turns::default()));
        let (running, most) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
        for _ in 0..20 {
            let (turns, running, most) = (Arc::clone(&turns), Arc::clone(&running), Arc::clone(&most));
            let step = move || {
                most.fetch_max(running.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
                std::thread::sleep(Duration::from_millis(5));
                running.fetch_sub(1, Ordering::SeqCst);
            };
            scope.spawn(async move { turns.run(SHORT_STEP + 1, step).await });
        }
        assert!(scope.join(Duration::from_secs(30)).await);
        assert!((1..=2).contains(&most.load(Ordering::SeqCst)));
    }
}
