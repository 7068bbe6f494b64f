//! Threads, with the interface of `std::thread`. Each is a coroutine that a task of its process drives, so blocking
//! code runs unchanged and lets other code run wherever it waits.
//!
//! A thread must not wait while it holds a `std::sync::Mutex` that other code takes: that would block the host's thread.

use std::cell::RefCell;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use generator::{Generator, Gn};
use tokio::sync::{Notify, oneshot};

use crate::{Machine, random};

/// Size of a thread's stack, in words.
const STACK_WORDS: usize = 64 * 1024;
/// During a shorter sleep the process runs in the smallest steps, so that a fault can come in the middle of its work.
const SHORT_SLEEP: Duration = Duration::from_millis(20);

thread_local! {
    static CURRENT: RefCell<Option<Thread>> = const { RefCell::new(None) };
    /// Coroutines that have done their work. Mapping a new stack costs more than most work does.
    static IDLE: RefCell<Vec<Coroutine>> = const { RefCell::new(Vec::new()) };
    /// The work of the coroutine that is about to be resumed.
    static NEXT: RefCell<Option<Box<dyn FnOnce() + Send>>> = const { RefCell::new(None) };
}

struct Coroutine(Generator<'static, (), Wait>);

/// Why a coroutine returns to its task.
enum Wait {
    Sleep(Duration),
    Park(Option<Duration>),
    End,
}

#[derive(Clone, Debug, Default)]
pub struct Thread(Arc<Notify>);

impl Thread {
    pub fn unpark(&self) {
        self.0.notify_one();
    }
}

#[derive(Default)]
pub struct Builder;

impl Builder {
    #[must_use]
    pub fn new() -> Self {
        Self
    }

    #[must_use]
    pub fn name(self, _: String) -> Self {
        self
    }

    /// # Errors
    /// Never.
    pub fn spawn(self, work: impl FnOnce() + Send + 'static) -> io::Result<JoinHandle<()>> {
        let has_ended = Arc::new(AtomicBool::new(false));
        let noted = Arc::clone(&has_ended);
        start(Box::new(move || {
            work();
            noted.store(true, Ordering::Relaxed);
        }));
        Ok(JoinHandle { has_ended, result: () })
    }
}

pub struct JoinHandle<T> {
    has_ended: Arc<AtomicBool>,
    result: T,
}

impl<T> JoinHandle<T> {
    /// A task cannot wait, so it goes on at once.
    ///
    /// # Errors
    /// Never: a panic ends the run.
    pub fn join(self) -> std::thread::Result<T> {
        while is_thread() && !self.has_ended.load(Ordering::Relaxed) {
            sleep(Duration::from_millis(1));
        }
        Ok(self.result)
    }
}

/// Runs blocking work on a thread, sometimes a little later. The work goes on if the caller does not wait.
pub async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let (done, result) = oneshot::channel();
    start(Box::new(move || {
        dawdle();
        let value = work();
        dawdle();
        drop(done.send(value));
    }));
    match result.await {
        Ok(value) => value,
        Err(_) => std::future::pending().await,
    }
}

/// Sometimes lets other code run, as a busy processor would.
pub fn dawdle() {
    if is_thread() && random::draw(0..=15) == 0 {
        sleep(Duration::from_millis(random::draw(1..=3)));
    }
}

/// Whether a thread runs, which can wait, and not a task.
#[must_use]
pub fn is_thread() -> bool {
    CURRENT.with_borrow(Option::is_some)
}

#[must_use]
pub fn current() -> Thread {
    CURRENT.with_borrow(Clone::clone).unwrap_or_default()
}

pub fn sleep(duration: Duration) {
    wait(Wait::Sleep(duration));
}

pub fn park() {
    wait(Wait::Park(None));
}

pub fn park_timeout(duration: Duration) {
    wait(Wait::Park(Some(duration)));
}

fn wait(wait: Wait) {
    if is_thread() {
        #[expect(deprecated, reason = "its successor needs an argument in every function that waits")]
        generator::yield_with(wait);
    }
}

fn work_for_ever() -> Wait {
    while let Some(work) = NEXT.take() {
        work();
        wait(Wait::End);
    }
    Wait::End
}

fn start(work: Box<dyn FnOnce() + Send>) {
    let (thread, machine) = (Thread::default(), Machine::running());
    #[expect(clippy::disallowed_methods, reason = "a thread ends with its process")]
    drop(tokio::spawn(async move {
        let mut coroutine =
            IDLE.with_borrow_mut(Vec::pop).unwrap_or_else(|| Coroutine(Gn::<()>::new_opt(STACK_WORDS, work_for_ever)));
        NEXT.set(Some(work));
        loop {
            CURRENT.set(Some(thread.clone()));
            let wait = coroutine.0.resume();
            CURRENT.set(None);
            match wait {
                Some(Wait::Sleep(duration)) => {
                    let busy = usize::from(duration < SHORT_SLEEP);
                    machine.state().busy_threads += busy;
                    tokio::time::sleep(duration).await;
                    machine.state().busy_threads -= busy;
                }
                Some(Wait::Park(Some(duration))) => drop(tokio::time::timeout(duration, thread.0.notified()).await),
                Some(Wait::Park(None)) => thread.0.notified().await,
                Some(Wait::End) | None => return IDLE.with_borrow_mut(|idle| idle.push(coroutine)),
            }
        }
    }));
}
