//! The machines of a run, and the loop that advances them in turn.
//!
//! Faults and the administrator are scripts: futures that this loop polls between two steps, when no code of a node is
//! running.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use posthouse_simulated_machine::{Machine, Process, net, pass_time, random, true_ms};
use tokio::sync::oneshot;

use crate::host::Host;
use crate::outside::OUTSIDE;
use crate::plan::Plan;

type Script = Pin<Box<dyn Future<Output = ()>>>;

pub(crate) struct World {
    pub(crate) plan: Plan,
    /// The machines of the plan, and last a spare for a clone.
    pub(crate) hosts: Vec<Host>,
    /// Devices, next hops and the administrator's client.
    outside: RefCell<Process>,
    new_scripts: RefCell<Vec<Script>>,
    /// Faults that have not ended.
    pub(crate) open_faults: Cell<usize>,
    /// The administrator does one procedure at a time.
    pub(crate) administrator: tokio::sync::Mutex<()>,
}

impl World {
    pub(crate) fn new(plan: Plan) -> &'static Self {
        Box::leak(Box::new(Self {
            hosts: (0..=plan.nodes).map(|number| Host::new(number, &plan)).collect(),
            plan,
            outside: RefCell::new(Process::start(&Machine::new(OUTSIDE))),
            new_scripts: RefCell::default(),
            open_faults: Cell::new(0),
            administrator: tokio::sync::Mutex::new(()),
        }))
    }

    /// The machines without the spare.
    pub(crate) fn nodes(&self) -> &[Host] {
        &self.hosts[..self.plan.nodes]
    }

    pub(crate) fn spawn(&self, script: impl Future<Output = ()> + 'static) {
        self.new_scripts.borrow_mut().push(Box::pin(script));
    }

    /// Starts a task on the machine outside the cluster. The channel gets its result.
    pub(crate) fn outside<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> oneshot::Receiver<T> {
        let (done, result) = oneshot::channel();
        self.outside.borrow().spawn(async move { drop(done.send(task.await)) });
        result
    }

    /// Runs until a script or a check ends the process.
    pub(crate) fn run(&self) -> ! {
        let (mut scripts, mut context) = (Vec::new(), Context::from_waker(Waker::noop()));
        loop {
            scripts.append(&mut self.new_scripts.borrow_mut());
            scripts.retain_mut(|script| script.as_mut().poll(&mut context).is_pending());
            pass_time(random::draw(1..=4));
            net::deliver();
            self.hosts.iter().for_each(Host::run);
            self.outside.borrow_mut().run();
        }
    }
}

/// Waits in a script.
pub(crate) async fn sleep(ms: u64) {
    until(ms, || false).await;
}

/// Waits in a script for a condition, at most `ms`. Returns whether it holds.
pub(crate) async fn until(ms: u64, mut holds: impl FnMut() -> bool) -> bool {
    let deadline_ms = true_ms().saturating_add(ms);
    poll_fn(|_| match holds() {
        false if true_ms() < deadline_ms => Poll::Pending,
        holds => Poll::Ready(holds),
    })
    .await
}
