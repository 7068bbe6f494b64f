//! Sign-ins to the console: open sessions, and the links that open one. They are cluster state, so that every node knows
//! them and a link works once. The state has only hashes of their secrets. A cookie that is sealed with the data key
//! would need no state, but a removed node still has that key.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::derived_access::{Search, inviter};
use crate::secret::HashedPassword;
use crate::state::apply::{Done, check_revision, put as put_object};
use crate::state::refusals::denied;
use crate::state::{Administrator, AuditEvent, ClusterState, Command, Feature, ObjectKey, Refusal};

/// Sign-ins of one kind that a person may have. A further one ends the oldest.
const OF_PERSON_MAX: usize = 10;

/// A secret that stands for a person until it expires.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignIn {
    /// The administrator.
    pub user: String,
    pub kind: SignInKind,
    /// The address of the browser, or of the administrator who made the link.
    pub from: String,
    pub created_at_ms: i64,
    pub expires_at_ms: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SignInKind {
    /// Opens one session.
    Link,
    /// Sets a password and opens one session.
    Invitation,
    Session,
}

/// A new session or link.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewSignIn {
    /// SHA-256 of its secret, in hexadecimal.
    pub sha256: String,
    pub sign_in: SignIn,
    /// The same of the link that it uses up.
    pub spends: Option<String>,
    /// The hash of the person's new password, which ends all their other sign-ins.
    pub password_phc: Option<HashedPassword>,
}

/// The revision of the command is that of the person whose password was checked.
pub(in crate::state) fn put(
    state: &mut ClusterState,
    command: &Command,
    revision: u64,
    new: &NewSignIn,
) -> Result<Done, Refusal> {
    let NewSignIn { sha256, sign_in, spends, password_phc } = new;
    let (user, now_ms) = (&sign_in.user, command.at_ms);
    let refuse =
        |cause: &str| denied("PH-AUTH-005", "the sign-in failed", cause, "ask an administrator for a new link");
    let found = state.administrators.get(user).filter(|found| found.value.is_active(now_ms));
    let mut person = found.ok_or_else(|| refuse("the person is disabled, or their access has ended"))?.value.clone();
    check_revision(found, command, "user", user)?;
    if let Some(link) = spends
        && state.sign_ins.get(link).is_none_or(|found| found.value.expires_at_ms <= now_ms)
    {
        return Err(refuse("the link was used already, or has expired"));
    }
    if password_phc.is_some() && state.has(Feature::Withdrawals) {
        person.password_by = password_maker(state, &person, spends.as_ref(), now_ms);
    }
    let mut same: Vec<(u64, &String)> = Vec::new();
    let mut ended: Vec<String> = Vec::new();
    for (key, found) in state.sign_ins.iter() {
        let is_own = found.value.user == *user;
        // A new invitation replaces the one before, which may have gone to the wrong person.
        let is_replaced = password_phc.is_some() || [sign_in.kind, found.value.kind] == [SignInKind::Invitation; 2];
        if found.value.expires_at_ms <= now_ms || spends.as_ref() == Some(key) || is_own && is_replaced {
            ended.push(key.clone());
        } else if is_own && found.value.kind == sign_in.kind {
            same.push((found.revision, key));
        }
    }
    same.sort_unstable();
    ended.extend(same.into_iter().rev().skip(OF_PERSON_MAX - 1).map(|(_, key)| key.clone()));
    let mut done = Done { touched: remove(state, ended), ..Done::default() };
    put_object(&mut state.sign_ins, revision, sha256.clone(), sign_in.clone());
    done.touched.push(ObjectKey::SignIn(sha256.clone()));
    if let Some(phc) = password_phc {
        person.password_phc.clone_from(phc);
        put_object(&mut state.administrators, revision, user.clone(), person);
        done.touched.push(ObjectKey::Administrator(user.clone()));
        done.what = AuditEvent::SetPassword { user: user.clone() }.to_string();
    } else if sign_in.kind == SignInKind::Invitation {
        done.what = AuditEvent::Invited { user: user.clone() }.to_string();
    }
    Ok(done)
}

/// From whom a password stems that is set with this link. A person who invites themselves, also through an account of their
/// own, keeps the maker of the password before.
fn password_maker(state: &ClusterState, person: &Administrator, link: Option<&String>, now_ms: i64) -> String {
    match link.and_then(|link| inviter(state, state.sign_ins.get(link)?)) {
        Some(inviter) if !state.acts_for(inviter, &person.name, now_ms) => inviter.to_owned(),
        _ => Search::new(state, now_ms).password_maker(person).unwrap_or(&person.name).to_owned(),
    }
}

pub(in crate::state) fn end(state: &mut ClusterState, sha256: &str) -> Done {
    let found = state.sign_ins.contains_key(sha256).then(|| sha256.to_owned());
    Done { touched: remove(state, found.into_iter().collect()), ..Done::default() }
}

/// Ends all sign-ins of a person, so that none comes back with the name.
pub(super) fn end_all(state: &mut ClusterState, user: &str) -> Vec<ObjectKey> {
    let own = state.sign_ins.iter().filter(|(_, found)| found.value.user == user);
    let keys = own.map(|(key, _)| key.clone()).collect();
    remove(state, keys)
}

fn remove(state: &mut ClusterState, keys: Vec<String>) -> Vec<ObjectKey> {
    for key in &keys {
        Arc::make_mut(&mut state.sign_ins).remove(key);
    }
    keys.into_iter().map(ObjectKey::SignIn).collect()
}
