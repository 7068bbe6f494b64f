//! What this node can prove about its messages and copies at this moment. It reads no disk and asks no other node.

use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError, Weak};

use posthouse_policy::shadow::assignment_digest;
use posthouse_proto::v1 as pb;

use super::{Shadows, Shared};

/// Reads the evidence without keeping the member alive.
#[derive(Clone)]
pub struct EvidenceReader(Weak<Shared>);

impl Shadows {
    #[must_use]
    pub fn evidence_reader(&self) -> EvidenceReader {
        EvidenceReader(Arc::downgrade(&self.shared))
    }

    #[must_use]
    pub fn evidence(&self) -> pb::CopyEvidence {
        self.shared.evidence()
    }
}

impl EvidenceReader {
    /// Brings the parts of `status` up to date on which "yes" or "no" depends.
    pub fn refresh(&self, status: &mut pb::CopyStatus) {
        let Some(shared) = self.0.upgrade() else { return };
        let (evidence, damage) = (shared.evidence(), shared.damage());
        let leftovers = shared.leftovers();
        let has_new_damage = leftovers.asked_about != damage;
        status.is_asking = leftovers.asked_under != Some(evidence.assignments) || has_new_damage;
        status.unclaimed = leftovers.unclaimed;
        // Damage counts from when it is found. The round that asks about it ends later.
        let (flawed, _) = damage;
        status.damaged = if has_new_damage { leftovers.damaged.max(flawed as u64) } else { leftovers.damaged };
        status.evidence = Some(evidence);
    }
}

impl Shared {
    fn evidence(&self) -> pb::CopyEvidence {
        let (view, spool, id) = (self.deps.raft.current_view(), &self.deps.spool, self.node_id());
        let stats = spool.stats();
        // A failed disk cannot record that its successor has the messages.
        let is_given_away = spool.is_failing() && self.has_given_up(spool.copies().epoch() + 1);
        let messages = if is_given_away { 0 } else { stats.messages + spool.failed().totals().messages };
        let uncopied = stats.uncopied.min(messages);
        // First, so that a newer connection can only make the answer a "no".
        let shadow_process = self.link.shadow_process.load(Ordering::SeqCst);
        let last = *self.link.complete.lock().unwrap_or_else(PoisonError::into_inner);
        let last = last.filter(|complete| complete.epoch == view.state.epoch_of(id));
        let are_overdue = spool.copies().are_overdue();
        let are_copied = !are_overdue && last.is_some_and(|complete| complete.gaps == spool.copies().gaps());
        let mut single = if are_copied { uncopied } else { messages };
        match view.state.takeovers().any(|(of, one)| of == id && one.other_holders.contains(&id)) {
            true => single = single.max(self.single_before.load(Ordering::Relaxed)),
            false => self.single_before.store(single, Ordering::Relaxed),
        }
        let adopted = self.adopted().clone();
        let mut takeovers = view.state.takeovers();
        pb::CopyEvidence {
            assignments: assignment_digest(&view.state),
            spool_id: self.spool_id.clone(),
            messages,
            uncopied,
            copies: stats.copies,
            process: self.process,
            complete_on: (!are_overdue && self.is_complete(&view.state)).then_some(shadow_process),
            has_compared: last.is_some(),
            finds_no_room: self.link.refuses.load(Ordering::Relaxed),
            is_adopting: takeovers.any(|(of, one)| one.successor == id && !adopted.contains(&(of, one.epoch))),
            single,
        }
    }

    /// How many records are known as damaged, and how many are in quarantine.
    pub(super) fn damage(&self) -> (usize, u64) {
        (self.deps.spool.copies().flawed().len(), self.deps.spool.stats().quarantined)
    }
}
