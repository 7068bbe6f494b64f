//! The rules for a change by an admin: a person who can act as admin remains, and the admin still has that role when the
//! change is applied. Root on a node is exempt, because root can always add an admin.

use crate::state::apply::Done;
use crate::state::refusals::denied;
use crate::state::{Administrator, AdministratorRole, Change, ClusterState, Command, Refusal, Settings};

/// An admin whose access ends sooner than in a day is as good as gone.
pub(super) const KEPT_FOR_MS: i64 = 24 * 3_600_000;

impl Administrator {
    /// Whether this is an admin who has a certificate or can sign in. A token does not count, because it opens no
    /// console, nor does an invitation that may never be accepted.
    pub(super) fn can_act(&self, settings: &Settings, at_ms: i64) -> bool {
        let has_password = settings.console_passwords && self.has_password();
        let has_provider = !self.oidc_subject.is_empty() && settings.missing_for_oidc().is_none();
        self.role == AdministratorRole::Admin
            && self.is_active(at_ms)
            && (has_password || has_provider || !self.public_key.is_empty())
    }
}

impl ClusterState {
    /// Whether the last admin of this state has lost access in the state `after`, now or within a day.
    #[must_use]
    pub fn locks_out(&self, after: &Self, now_ms: i64) -> bool {
        let has_admin = |state: &Self, at_ms| {
            state.administrators.values().any(|found| found.value.can_act(&state.settings, at_ms))
        };
        let times = [now_ms, now_ms.saturating_add(KEPT_FOR_MS)];
        times.into_iter().any(|at_ms| has_admin(self, at_ms) && !has_admin(after, at_ms))
    }

    /// Checks the way from this state to the state `after`.
    ///
    /// # Errors
    /// When it [locks out](Self::locks_out) the last admin.
    pub fn keep_an_admin(&self, after: &Self, now_ms: i64) -> Result<(), Refusal> {
        if !self.locks_out(after, now_ms) {
            return Ok(());
        }
        Err(denied(
            "PH-USER-006",
            "no admin would be left",
            "no other person with the role admin can sign in",
            "invite another admin, and wait until they have signed in. If your own password has leaked, invite yourself, \
             and use the link at once",
        ))
    }

    /// Checks the author of a change.
    ///
    /// # Errors
    /// When `who` is no active admin in this state.
    pub fn check_admin(&self, who: &str, now_ms: i64) -> Result<(), Refusal> {
        let author = self.administrators.get(who).map(|found| &found.value);
        if author.is_some_and(|author| author.role == AdministratorRole::Admin && author.is_active(now_ms)) {
            return Ok(());
        }
        let cause = format!("{who} was removed, disabled or given a lower role while the change was under way");
        Err(denied("PH-USER-007", "you are no admin any more", cause, "ask another admin"))
    }
}

/// Makes [`Change::ByAdmin`].
pub(in crate::state) fn by_admin(
    state: &mut ClusterState,
    command: &Command,
    revision: u64,
    change: &Change,
) -> Result<Done, Refusal> {
    let before = state.clone();
    let done = Change::run(state, &Command { change: change.clone(), ..command.clone() }, revision)?;
    before.keep_an_admin(state, command.at_ms)?;
    before.check_admin(&command.who, command.at_ms)?;
    Ok(done)
}
