//! The threads that carry device connections. Each has its own single-threaded runtime, and a connection stays on the
//! thread that accepted it, so its data does not move between processors. These threads must never block: checks, files
//! and node streams run on the runtime of the process.

use std::num::NonZero;
use std::thread::{Builder, JoinHandle, available_parallelism};

use tokio::runtime::{self, Handle};

use crate::shutdown::{Scope, run_blocking};

/// A front with more threads would need more than its network cards deliver.
const WORKERS_MAX: usize = 16;

/// The threads. Dropping this ends them and every task on them.
#[derive(Debug)]
pub(crate) struct Workers {
    runtimes: Vec<Handle>,
    threads: Vec<JoinHandle<()>>,
    ended: Scope,
}

impl Workers {
    /// Starts one thread for each processor that this process may use.
    ///
    /// # Errors
    /// When the system has no thread or file descriptor left.
    pub(crate) fn start() -> std::io::Result<Self> {
        let count = available_parallelism().map_or(1, NonZero::get).min(WORKERS_MAX);
        let mut workers = Self { runtimes: Vec::new(), threads: Vec::new(), ended: Scope::new() };
        for number in 0..count {
            let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
            workers.runtimes.push(runtime.handle().clone());
            let ended = workers.ended.clone();
            let run = move || runtime.block_on(ended.ended());
            workers.threads.push(Builder::new().name(format!("worker-{number}")).spawn(run)?);
        }
        Ok(workers)
    }

    pub(crate) fn count(&self) -> usize {
        self.runtimes.len()
    }

    /// The runtime of a worker; numbers beyond the last start again at the first.
    pub(crate) fn runtime(&self, number: usize) -> &Handle {
        &self.runtimes[number % self.runtimes.len()]
    }

    /// Ends the threads and waits for them.
    pub(crate) async fn stop(mut self) {
        self.ended.end();
        let threads = std::mem::take(&mut self.threads);
        run_blocking(move || threads.into_iter().for_each(|thread| drop(thread.join()))).await;
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        self.ended.end();
    }
}
