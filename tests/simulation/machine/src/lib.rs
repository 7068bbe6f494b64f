//! A machine of the simulation: its clocks, sockets, threads and drive, and the process that runs on it.
//!
//! All machines share one thread of the host. `posthouse_runtime::system` gives these parts to the node in place of the
//! operating system's. Nothing here decides when a fault happens.
#![forbid(unsafe_code)]

pub mod drive;
pub mod net;
mod process;
pub mod random;
pub mod thread;

use std::cell::{Cell, RefCell};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

pub use process::Process;
use tokio::time::Instant;

/// 2027-01-01T00:00:00Z in Unix milliseconds: the wall time at the start. `determinism.c` has the same.
pub const START_MS: i64 = 1_798_761_600_000;
/// No machine has just booted.
const UPTIME_AT_START_MS: i64 = 1_000_000;

thread_local! {
    static TRUE_MS: Cell<u64> = const { Cell::new(0) };
    static RUNNING: RefCell<Machine> = RefCell::new(Machine::new(Ipv4Addr::LOCALHOST.into()));
}

/// Milliseconds since the start, by a clock that no machine has.
#[must_use]
pub fn true_ms() -> u64 {
    TRUE_MS.get()
}

/// Lets time pass. Processes notice it when they run next.
pub fn pass_time(ms: u64) {
    TRUE_MS.set(TRUE_MS.get() + ms);
}

/// The uptime of the machine whose code is running.
#[must_use]
pub fn uptime_ms() -> u64 {
    Machine::running().state().uptime_ms().unsigned_abs()
}

/// The wall time of the machine whose code is running.
#[must_use]
pub fn now_ms() -> i64 {
    let machine = Machine::running();
    let state = machine.state();
    START_MS + state.uptime_ms() - UPTIME_AT_START_MS + state.wall_clock_ahead_ms
}

/// A machine. It outlives its processes. Clones refer to the same machine.
#[derive(Clone)]
pub struct Machine {
    ip: IpAddr,
    state: Arc<Mutex<MachineState>>,
}

/// What a fault can change about a machine.
#[derive(Default)]
pub struct MachineState {
    pub drive: drive::Drive,
    pub wall_clock_ahead_ms: i64,
    /// By how many thousandths its clocks run fast.
    pub drift: i64,
    /// A machine without power neither answers nor refuses.
    pub is_off: bool,
    /// Rises when a process ends.
    process: u64,
    /// A moment of the running process, and the uptime then.
    origin: Option<(Instant, i64)>,
    uptime_ahead_ms: i64,
    /// Whether something has happened since the process last ran.
    is_woken: bool,
    /// Threads that are in the middle of a short wait.
    busy_threads: usize,
}

impl Machine {
    #[must_use]
    pub fn new(ip: IpAddr) -> Self {
        Self { ip, state: Arc::default() }
    }

    /// The machine whose code is running.
    #[must_use]
    pub fn running() -> Self {
        RUNNING.with_borrow(Clone::clone)
    }

    #[must_use]
    pub fn ip(&self) -> IpAddr {
        self.ip
    }

    pub fn state(&self) -> MutexGuard<'_, MachineState> {
        lock(&self.state)
    }

    /// The number of its present process.
    #[must_use]
    pub fn process(&self) -> u64 {
        self.state().process
    }
}

impl MachineState {
    fn uptime_ms(&self) -> i64 {
        match self.origin {
            Some((at, uptime_ms)) => uptime_ms + i64::try_from(at.elapsed().as_millis()).unwrap_or(0),
            None => UPTIME_AT_START_MS + true_ms().cast_signed() + self.uptime_ahead_ms,
        }
    }
}

/// Locks a mutex. A panic ends the run, so poison means nothing.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
