//! Trials: several changes on a copy of the state, as for the review of an import or the test of an unsaved route.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use posthouse_policy::state::{Command, Outcome, StateView, apply};

/// A copy of the state on which several changes are tried, each on the result of those before it.
pub(crate) struct Trial {
    view: Mutex<Arc<StateView>>,
    /// The commands that changed it.
    commands: Mutex<Vec<Command>>,
    pub(crate) was_dry_run_asked: AtomicBool,
}

impl Trial {
    pub(crate) fn new(view: Arc<StateView>) -> Self {
        Self { view: Mutex::new(view), commands: Mutex::default(), was_dry_run_asked: AtomicBool::default() }
    }

    /// Whether a change had `dry_run` in its own options.
    pub(crate) fn was_dry_run_asked(&self) -> bool {
        self.was_dry_run_asked.load(Ordering::Relaxed)
    }

    pub(crate) fn take_commands(&self) -> Vec<Command> {
        std::mem::take(&mut self.commands.lock().unwrap_or_else(PoisonError::into_inner))
    }

    pub(crate) fn view(&self) -> Arc<StateView> {
        Arc::clone(&self.view.lock().unwrap_or_else(PoisonError::into_inner))
    }

    pub(crate) fn apply(&self, command: &Command) -> (u64, Outcome) {
        let mut view = self.view.lock().unwrap_or_else(PoisonError::into_inner);
        let (mut state, revision) = (view.state.clone(), view.revision + 1);
        let outcome = apply(&mut state, command, revision).outcome;
        if matches!(outcome, Outcome::Applied { changed: true, .. }) {
            self.commands.lock().unwrap_or_else(PoisonError::into_inner).push(command.clone());
        }
        // Changes depend on the state only, so the lookup tables may stay old.
        let (table, routes) = (Arc::clone(&view.table), Arc::clone(&view.routes));
        *view = Arc::new(StateView { revision, state, table, routes });
        (revision, outcome)
    }
}
