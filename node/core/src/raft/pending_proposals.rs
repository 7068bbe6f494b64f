//! What became of changes that this member proposed to a leader. The answer can be lost when the leader dies. The log
//! cannot, and this member applies it like every other.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use posthouse_policy::state::Outcome;

use super::Committed;

/// What the log shows of a proposal so far.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ProposalState {
    Pending,
    Applied(Committed),
    /// A snapshot replaced entries that may have contained it.
    Unknown,
}

/// Proposals in progress, by their encoded commands, which are unique. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct PendingProposals(Arc<Mutex<BTreeMap<Arc<[u8]>, ProposalState>>>);

/// A registered proposal. Dropping it ends the registration.
#[derive(Debug)]
pub(crate) struct PendingProposal {
    all: PendingProposals,
    command: Arc<[u8]>,
}

impl PendingProposals {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<Arc<[u8]>, ProposalState>> {
        // Every change is a single entry, so a panic leaves the map consistent.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers a proposal. Call it before the command is sent to a leader.
    pub(crate) fn register(&self, command: &[u8]) -> PendingProposal {
        let command: Arc<[u8]> = command.into();
        self.lock().insert(Arc::clone(&command), ProposalState::Pending);
        PendingProposal { all: self.clone(), command }
    }

    /// The entry at `revision` was applied.
    pub(crate) fn on_applied(&self, command: &[u8], revision: u64, outcome: &Outcome) {
        if let Some(state @ (ProposalState::Pending | ProposalState::Unknown)) = self.lock().get_mut(command) {
            *state = ProposalState::Applied(Committed { revision, outcome: outcome.clone() });
        }
    }

    /// A snapshot was installed in place of log entries.
    pub(crate) fn on_snapshot_installed(&self) {
        for state in self.lock().values_mut().filter(|state| **state == ProposalState::Pending) {
            *state = ProposalState::Unknown;
        }
    }
}

impl PendingProposal {
    /// What the log shows so far.
    pub(crate) fn state(&self) -> ProposalState {
        self.all.lock().get(&self.command).cloned().unwrap_or(ProposalState::Unknown)
    }
}

impl Drop for PendingProposal {
    fn drop(&mut self) {
        self.all.lock().remove(&self.command);
    }
}
