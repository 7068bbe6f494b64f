//! The machines of a run, and the loop that advances them in turn.
//!
//! Faults and the administrator are scripts: futures that this loop polls between two steps, when no code of a node is
//! running.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::net::IpAddr;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use posthouse_simulated_machine::{Machine, Process, net, pass_time, random, true_ms};
use tokio::sync::oneshot;

use crate::faults::Open;
use crate::host::Host;
use crate::outside::OUTSIDE;
use crate::plan::Plan;

type Script = Pin<Box<dyn Future<Output = ()>>>;

thread_local! {
    /// The first deadline of the scripts that wait.
    static DEADLINE_MS: Cell<u64> = const { Cell::new(u64::MAX) };
}

pub(crate) struct World {
    pub(crate) plan: Plan,
    /// The machines of the plan, and last a spare for a clone.
    pub(crate) hosts: Vec<Host>,
    /// Devices, next hops and the administrator's client.
    outside: RefCell<BTreeMap<IpAddr, Process>>,
    new_scripts: RefCell<Vec<Script>>,
    pub(crate) open: Open,
    /// The administrator does one procedure at a time.
    pub(crate) administrator: tokio::sync::Mutex<()>,
    /// One device floods at a time.
    pub(crate) flood: tokio::sync::Mutex<()>,
    /// How many ranges were withdrawn.
    pub(crate) withdrawn: Cell<usize>,
    /// Whether the connectors may still be as a fault has left them.
    pub(crate) needs_reset: Cell<bool>,
    pub(crate) stage: Cell<Stage>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The administrator only looks on.
    Story,
    Faults,
    Calm,
}

impl World {
    pub(crate) fn new(plan: Plan) -> &'static Self {
        Box::leak(Box::new(Self {
            hosts: (0..=plan.nodes).map(|number| Host::new(number, &plan)).collect(),
            plan,
            outside: RefCell::default(),
            new_scripts: RefCell::default(),
            open: Open::default(),
            administrator: tokio::sync::Mutex::new(()),
            flood: tokio::sync::Mutex::new(()),
            withdrawn: Cell::new(0),
            needs_reset: Cell::new(false),
            stage: Cell::new(Stage::Story),
        }))
    }

    /// The machines without the spare.
    pub(crate) fn nodes(&self) -> &[Host] {
        &self.hosts[..self.plan.nodes]
    }

    /// The same, in turn from one machine on.
    pub(crate) fn nodes_from(&self, first: usize) -> impl Iterator<Item = &Host> {
        self.nodes().iter().cycle().skip(first).take(self.plan.nodes)
    }

    pub(crate) fn spawn(&self, script: impl Future<Output = ()> + 'static) {
        self.new_scripts.borrow_mut().push(Box::pin(script));
    }

    /// Starts a task on the usual machine outside the cluster. The channel gets its result.
    pub(crate) fn outside<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> oneshot::Receiver<T> {
        self.outside_at(OUTSIDE, task)
    }

    /// The same on the machine with this address, which is switched on for it.
    pub(crate) fn outside_at<T: Send + 'static>(
        &self,
        ip: IpAddr,
        task: impl Future<Output = T> + Send + 'static,
    ) -> oneshot::Receiver<T> {
        let ((done, result), mut outside) = (oneshot::channel(), self.outside.borrow_mut());
        let process = outside.entry(ip).or_insert_with(|| Process::start(&Machine::new(ip)));
        process.spawn(async move { drop(done.send(task.await)) });
        result
    }

    pub(crate) fn switch_off(&self, ip: IpAddr) {
        self.outside.borrow_mut().remove(&ip).into_iter().for_each(|process| process.kill(false));
    }

    /// Runs until a script or a check ends the process. Time jumps to the next event.
    pub(crate) fn run(&self) -> ! {
        let (mut scripts, mut context) = (Vec::new(), Context::from_waker(Waker::noop()));
        loop {
            scripts.append(&mut self.new_scripts.borrow_mut());
            scripts.retain_mut(|script| script.as_mut().poll(&mut context).is_pending());
            pass_time(self.due_ms().saturating_sub(true_ms()).max(random::draw(1..=4)));
            net::deliver();
            self.hosts.iter().for_each(Host::run);
            self.outside.borrow_mut().values_mut().for_each(Process::run);
        }
    }

    fn due_ms(&self) -> u64 {
        let deadline_ms = DEADLINE_MS.replace(u64::MAX);
        let scripts_ms = if self.new_scripts.borrow().is_empty() { deadline_ms } else { 0 };
        let outside = self.outside.borrow();
        let processes = self.hosts.iter().filter_map(Host::due_ms).chain(outside.values().map(Process::due_ms));
        processes.fold(scripts_ms.min(net::due_ms()), u64::min)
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
        false if true_ms() < deadline_ms => {
            DEADLINE_MS.set(DEADLINE_MS.get().min(deadline_ms));
            Poll::Pending
        }
        holds => Poll::Ready(holds),
    })
    .await
}
