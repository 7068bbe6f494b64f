//! Keeps rare events cheap for a busy task. `select!` polls all its branches whenever one of them wakes the task, and each
//! look at a cancellation token or a watch channel takes a lock that many tasks share.

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

/// Polls `future` once, and then only after it has woken the task.
pub fn when_woken<F: Future + Unpin>(mut future: F) -> impl Future<Output = F::Output> + Unpin {
    let mut known: Option<Arc<Alarm>> = None;
    poll_fn(move |context| {
        let alarm = match &known {
            Some(alarm) if alarm.task.will_wake(context.waker()) => alarm,
            _ => known.insert(Arc::new(Alarm { has_rung: AtomicBool::new(true), task: context.waker().clone() })),
        };
        if !alarm.has_rung.swap(false, Ordering::AcqRel) {
            return Poll::Pending;
        }
        Pin::new(&mut future).poll(&mut Context::from_waker(&Waker::from(Arc::clone(alarm))))
    })
}

/// Wakes a task, and notes that it did.
struct Alarm {
    has_rung: AtomicBool,
    task: Waker,
}

impl Wake for Alarm {
    fn wake(self: Arc<Self>) {
        self.has_rung.store(true, Ordering::Release);
        self.task.wake_by_ref();
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use tokio::sync::oneshot;

    use super::*;

    #[test]
    fn a_future_is_polled_only_when_it_wakes_or_its_task_changes() {
        let tasks = [(); 2].map(|()| Arc::new(Alarm { has_rung: AtomicBool::new(false), task: Waker::noop().clone() }));
        let (wakers, polls, (sender, mut receiver)) =
            (tasks.clone().map(Waker::from), Cell::new(0), oneshot::channel());
        let mut future = when_woken(poll_fn(|context| {
            polls.set(polls.get() + 1);
            Pin::new(&mut receiver).poll(context)
        }));
        let mut poll = |task: usize| Pin::new(&mut future).poll(&mut Context::from_waker(&wakers[task]));
        assert!([0, 0, 0, 1, 1].into_iter().all(|task| poll(task).is_pending()));
        assert_eq!(polls.get(), 2);
        assert_eq!(sender.send(7), Ok(()));
        assert_eq!(tasks.map(|task| task.has_rung.load(Ordering::Acquire)), [false, true]);
        assert_eq!(poll(1), Poll::Ready(Ok(7)));
    }
}
