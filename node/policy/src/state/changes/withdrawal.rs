//! Takes a right from an administrator, and in the same revision ends the access that stems from them. `apply` finds that
//! access itself, so nothing that was made a moment before is missed.

use serde::{Deserialize, Serialize};

use super::derived_access::{DerivedAccess, Found, Search};
use super::last_admin::KEPT_FOR_MS;
use super::many_connectors::ChangePart;
use crate::state::apply::{Done, each_once};
use crate::state::{Administrator, AdministratorRole, Change, ClusterState, Command, Refusal};

/// Ended access that the audit record names; the rest is counted.
const NAMED_MAX: usize = 20;

/// A change of an administrator, and what ends with it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Withdrawal {
    /// The administrator.
    pub name: String,
    /// Replaces or deletes the administrator. `None`: the administrator was removed earlier.
    pub change: Option<Change>,
    /// What ends.
    pub extent: Extent,
}

/// How much of the derived access ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Extent {
    /// No more than the change itself ends.
    Nothing,
    /// The administrator's own sessions.
    Sessions,
    /// What may do more than this role.
    Above(AdministratorRole),
    /// Everything.
    All,
}

/// What a [`Withdrawal`] does to each derived access.
#[derive(Debug, Default)]
pub struct Fates {
    /// Each access comes before the access that it stems from, so that a list that is ended in part can be found again.
    pub ended: Vec<DerivedAccess>,
    /// Outside the extent.
    pub kept: Vec<DerivedAccess>,
    /// Of the caller, and of the last admins. What these people have made stays too.
    pub spared: Vec<DerivedAccess>,
}

impl Extent {
    /// What ends by default when `old` is replaced by `new`.
    #[must_use]
    pub fn of_change(old: &Administrator, new: &Administrator) -> Self {
        if new.disabled && !old.disabled || new.has_lost_role && !old.has_lost_role {
            Self::All
        } else if new.role < old.role {
            Self::Above(new.role)
        } else {
            Self::Nothing
        }
    }

    fn covers(self, access: &DerivedAccess) -> bool {
        match self {
            Self::Nothing => false,
            Self::Sessions => access.is_session(),
            // A session has the role that the person has now.
            Self::Above(role) => !access.is_session() && access.role > role,
            Self::All => true,
        }
    }
}

impl Withdrawal {
    /// What it does in `state`. `ended` is access that has ended already, and may have made more before that.
    #[must_use]
    pub fn fates(&self, state: &ClusterState, caller: &str, ended: &[DerivedAccess], now_ms: i64) -> Fates {
        let holders = ended.iter().filter(|access| access.can_make_more()).map(|access| access.name.as_str());
        let roots: Vec<&str> = [self.name.as_str()].into_iter().chain(holders).collect();
        let search = Search::new(state, now_ms);
        let fates = self.divide(search.find(&roots, |person| person.name == caller));
        if self.leaves_an_admin(state, &fates.ended, now_ms) {
            return fates;
        }
        self.divide(search.find(&roots, |person| person.name == caller || person.can_act(&state.settings, now_ms)))
    }

    fn divide(&self, found: Found) -> Fates {
        let (ended, kept) = found.reached.into_iter().partition(|access| self.extent.covers(access));
        Fates { ended, kept, spared: found.spared }
    }

    fn leaves_an_admin(&self, state: &ClusterState, ended: &[DerivedAccess], now_ms: i64) -> bool {
        let own = match &self.change {
            Some(Change::PutAdministrator { administrator, .. }) => Some(administrator),
            _ => None,
        };
        let loses = |person: &Administrator| ended.iter().any(|one| one.can_make_more() && one.name == person.name);
        let all = state.administrators.values().map(|found| &found.value);
        let others = all.filter(|person| person.name != self.name && !loses(person));
        others.chain(own).any(|person| person.can_act(&state.settings, now_ms.saturating_add(KEPT_FOR_MS)))
    }
}

/// The revision of the command is that of the administrator. The warnings name what has ended.
pub(in crate::state) fn withdraw(
    state: &mut ClusterState,
    command: &Command,
    revision: u64,
    withdrawal: &Withdrawal,
) -> Result<Done, Refusal> {
    let ended = withdrawal.fates(state, &command.who, &[], command.at_ms).ended;
    let mut single = command.clone();
    let mut touched = Vec::new();
    for access in &ended {
        for ChangePart { change, if_revision } in access.endings(state) {
            (single.change, single.if_revision) = (change, if_revision);
            touched.extend(Change::run(state, &single, revision)?.touched);
        }
    }

    let mut done = Done::default();
    if let Some(change) = &withdrawal.change {
        (single.change, single.if_revision) = (change.clone(), command.if_revision);
        done = Change::run(state, &single, revision)?;
    }
    touched.append(&mut done.touched);
    done.warnings.extend(ended.iter().map(|access| access.notice("has ended")));
    Ok(Done { touched: each_once(touched), what: describe(&done.what, &withdrawal.name, &ended), ..done })
}

/// `removed user anna, and ended token nightly (admin)`.
fn describe(change: &str, name: &str, ended: &[DerivedAccess]) -> String {
    let lasting: Vec<&DerivedAccess> = ended.iter().filter(|access| !access.is_session()).collect();
    let mut names: Vec<String> = lasting.iter().take(NAMED_MAX).map(ToString::to_string).collect();
    if lasting.len() > NAMED_MAX {
        names.push(format!("{} more", lasting.len() - NAMED_MAX));
    }
    match (change, names.join(", ").as_str()) {
        ("", "") => format!("ended the sessions of user {name}"),
        ("", names) => format!("ended what stems from user {name}: {names}"),
        (change, "") => change.to_owned(),
        (change, names) => format!("{change}, and ended {names}"),
    }
}
