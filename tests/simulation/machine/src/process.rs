//! A process is a tokio runtime with a paused clock. It runs only when it is told to.

use std::time::Duration;

use tokio::runtime::{Builder, Runtime};
use tokio::time::Instant;

use crate::{Machine, RUNNING, UPTIME_AT_START_MS, net, true_ms};

/// A process that nothing wakes runs at this interval. Its timers are exact by its own clock, and at most so late for
/// the other machines.
const IDLE_MS: u64 = 25;

/// The one process of a machine.
pub struct Process {
    machine: Machine,
    runtime: Runtime,
    /// The true time up to which it has run.
    ran_until_ms: u64,
    /// Thousandths of a millisecond that its clock has not advanced yet.
    owed: i64,
}

impl Process {
    /// # Panics
    /// When tokio cannot make a runtime.
    #[must_use]
    pub fn start(machine: &Machine) -> Self {
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build().expect("it has no I/O");
        let process = Self { machine: machine.clone(), runtime, ran_until_ms: true_ms(), owed: 0 };
        process.enter(|| {
            let mut state = machine.state();
            state.origin = Some((Instant::now(), state.uptime_ms()));
            (state.is_off, state.is_woken) = (false, true);
        });
        // Segments may have waited for its power.
        net::look_again();
        process
    }

    /// Calls `work` as code of this process.
    pub fn enter<T>(&self, work: impl FnOnce() -> T) -> T {
        let (before, _context) = (RUNNING.replace(self.machine.clone()), self.runtime.enter());
        let result = work();
        RUNNING.set(before);
        result
    }

    /// Adds a task.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.machine.state().is_woken = true;
        drop(self.runtime.spawn(task));
    }

    /// The true time at which it must run again: at once if anything has happened.
    #[must_use]
    pub fn due_ms(&self) -> u64 {
        let state = self.machine.state();
        self.ran_until_ms + if state.is_woken || state.busy_threads > 0 { 0 } else { IDLE_MS }
    }

    /// Runs up to the true time, if it is due.
    pub fn run(&mut self) {
        if true_ms() < self.due_ms() {
            return;
        }
        let behind_ms = true_ms() - self.ran_until_ms;
        {
            let mut state = self.machine.state();
            state.is_woken = false;
            self.owed += behind_ms.cast_signed() * (1000 + state.drift);
        }
        self.ran_until_ms = true_ms();
        let own_ms = (self.owed / 1000).max(1);
        self.owed -= own_ms * 1000;
        let own = Duration::from_millis(own_ms.unsigned_abs());
        self.enter(|| self.runtime.block_on(async { tokio::time::sleep(own).await }));
    }

    /// Ends a pause: the clocks advance before any task runs.
    pub fn resume(&mut self) {
        let paused = Duration::from_millis(true_ms() - std::mem::replace(&mut self.ran_until_ms, true_ms()));
        self.enter(|| self.runtime.block_on(tokio::time::advance(paused)));
    }

    /// Ends a sleep of the machine: uptime and wall time have advanced, and the clock of timers has not.
    pub fn wake_up(&mut self) {
        let slept_ms = true_ms() - std::mem::replace(&mut self.ran_until_ms, true_ms());
        if let Some((_, uptime_ms)) = &mut self.machine.state().origin {
            *uptime_ms += slept_ms.cast_signed();
        }
    }

    /// Ends the process at once. No `Drop` code runs: its memory stays until the run is over.
    pub fn kill(self, is_power_cut: bool) {
        self.enter(|| {
            let mut state = self.machine.state();
            state.uptime_ahead_ms = state.uptime_ms() - UPTIME_AT_START_MS - self.ran_until_ms.cast_signed();
            (state.origin, state.busy_threads, state.is_off) = (None, 0, is_power_cut);
            state.process += 1;
        });
        net::close_all(self.machine.ip(), is_power_cut);
        std::mem::forget(self.runtime);
    }
}
