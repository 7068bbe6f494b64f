//! Makes changes of different kinds in one revision, so that one undo takes them back. Each change is judged as if it
//! were made alone.

use super::many_connectors::ChangePart;
use crate::state::apply::{Done, each_once};
use crate::state::refusals::invalid;
use crate::state::{Change, ClusterState, Command, Refusal};

/// Changes that the audit record names; the others are counted.
const NAMED_MAX: usize = 3;

impl Change {
    /// Whether it can be a part of [`Change::Atomic`]: the history restores all that it changes.
    #[must_use]
    pub fn can_be_atomic(&self) -> bool {
        self.connector().is_some()
            || matches!(
                self,
                Self::PutDomain { .. }
                    | Self::DeleteDomain { .. }
                    | Self::PutRoute { .. }
                    | Self::DeleteRoute { .. }
                    | Self::PutAddressRules { .. }
            )
    }
}

/// Makes all changes in their order, or none. The result has no warnings, because a later part may end their cause.
pub(in crate::state) fn change(
    state: &mut ClusterState,
    command: &Command,
    revision: u64,
    changes: &[ChangePart],
) -> Result<Done, Refusal> {
    let (mut all, mut single, mut texts) = (Done::default(), command.clone(), Vec::new());
    for ChangePart { change, if_revision } in changes {
        if !change.can_be_atomic() {
            let cause = "only changes of connectors, ranges, domains, routes, aliases and rewrites can";
            return Err(invalid("PH-CONN-003", "these changes cannot share a revision", cause, "leave out --atomic"));
        }
        (single.change, single.if_revision) = (change.clone(), *if_revision);
        let done = Change::run(state, &single, revision)?;
        texts.extend((!done.touched.is_empty()).then_some(done.what));
        all.touched.extend(done.touched);
        all.gains.extend(done.gains);
    }
    let what = match texts.len() {
        0 | 1 => texts.concat(),
        count @ 2..=NAMED_MAX => format!("made {count} changes: {}", texts.join("; ")),
        count => format!("made {count} changes: {}; and {} more", texts[..NAMED_MAX].join("; "), count - NAMED_MAX),
    };
    Ok(Done { touched: each_once(all.touched), what, ..all })
}
