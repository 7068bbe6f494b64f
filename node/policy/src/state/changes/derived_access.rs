//! Finds the access that stems from an administrator: each secret that has passed through their hands, and what was made
//! with such a secret in turn. It only reads the state; `withdrawal` ends the access.

use std::collections::BTreeMap;
use std::fmt;

use super::many_connectors::ChangePart;
use crate::advice::{Warning, WarningKind};
use crate::state::{Administrator, AdministratorRole, AuditEvent, Change, ClusterState, SignIn, SignInKind, Versioned};

/// Something with which its maker can still act.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DerivedAccess {
    /// What it is.
    pub kind: AccessKind,
    /// The administrator as whom it acts, or the id of a join token.
    pub name: String,
    /// Who has made it. For a session, the person.
    pub maker: String,
    /// The lowest role that may do all that it may.
    pub role: AdministratorRole,
    /// The role as it is shown.
    role_name: &'static str,
}

/// The kinds of [`DerivedAccess`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AccessKind {
    /// An API token.
    Token,
    /// The certificate or token of a person. Its issuer was given the secret.
    Keys,
    /// The password of a person. The maker of the invitation may have used the link.
    Password,
    /// A link that sets a password.
    Invitation {
        /// The key of the sign-in.
        sha256: String,
    },
    /// A token that admits a machine.
    JoinToken,
    /// A session of the console, or a link that opens a session.
    Session {
        /// The key of the sign-in.
        sha256: String,
        /// The address of the browser.
        from: String,
    },
}

impl ClusterState {
    /// All access that stems from the administrator `name`, who may have been removed.
    #[must_use]
    pub fn derived_access(&self, name: &str, now_ms: i64) -> Vec<DerivedAccess> {
        Search::new(self, now_ms).find(&[name], |_| false).reached
    }

    /// Whether `caller` is `holder`, or acts with access that stems from `holder`. A secret that such a caller renews
    /// keeps its maker, or two accounts could shake off their maker by renewing each other.
    #[must_use]
    pub fn acts_for(&self, caller: &str, holder: &str, now_ms: i64) -> bool {
        let is_of_caller = |access: &DerivedAccess| access.can_make_more() && access.name == caller;
        caller == holder || self.derived_access(holder, now_ms).iter().any(is_of_caller)
    }
}

impl DerivedAccess {
    fn as_administrator(kind: AccessKind, holder: &Administrator, maker: &str) -> Self {
        // Of the roles, only admin replaces a certificate.
        let role = if holder.certificate.is_empty() { holder.role } else { AdministratorRole::Admin };
        Self { kind, name: holder.name.clone(), maker: maker.to_owned(), role, role_name: holder.role_name() }
    }

    /// The notice that names it, with its `fate`, such as "has ended".
    #[must_use]
    pub fn notice(&self, fate: &str) -> Warning {
        let noun = match self.kind {
            AccessKind::Token => "token",
            AccessKind::Keys => "certificate",
            AccessKind::Password => "password",
            AccessKind::Invitation { .. } => "invitation",
            AccessKind::JoinToken => "join_token",
            AccessKind::Session { .. } => "session",
        };
        let maker = &self.maker;
        let summary = match &self.kind {
            AccessKind::Session { from, .. } => format!("{self} from {from} {fate}"),
            AccessKind::Keys => format!("{self}, issued by {maker}, {fate}"),
            AccessKind::Password => format!("{self}, set with an invitation from {maker}, {fate}"),
            _ => format!("{self}, made by {maker}, {fate}"),
        };
        Warning::new(WarningKind::DerivedAccess, summary).about(noun, &self.name)
    }

    /// Whether it is a secret of an administrator, with which further access can be made.
    #[must_use]
    pub fn can_make_more(&self) -> bool {
        matches!(self.kind, AccessKind::Token | AccessKind::Keys | AccessKind::Password)
    }

    /// Whether it is a session, which comes and goes, and which no script needs.
    #[must_use]
    pub fn is_session(&self) -> bool {
        matches!(self.kind, AccessKind::Session { .. })
    }

    /// The changes that end it in this state. Version 0.5.0 has all of them.
    #[must_use]
    pub fn endings(&self, state: &ClusterState) -> Vec<ChangePart> {
        let part = |change| ChangePart { change, if_revision: None };
        let found = state.administrators.get(&self.name);
        let (administrator, revision) = match (&self.kind, found) {
            (AccessKind::Invitation { sha256 } | AccessKind::Session { sha256, .. }, _) => {
                return vec![part(Change::EndSignIn { sha256: sha256.clone() })];
            }
            (AccessKind::JoinToken, _) => return vec![part(Change::RevokeJoinToken { id: self.name.clone() })],
            (_, None) => return Vec::new(),
            (AccessKind::Token, Some(_)) => return vec![part(Change::DeleteAdministrator { name: self.name.clone() })],
            (AccessKind::Keys, Some(found)) => {
                let keyless =
                    Administrator { public_key: String::new(), token_sha256: String::new(), ..found.value.clone() };
                (keyless, found.revision)
            }
            (AccessKind::Password, Some(found)) => (found.value.with_ended_password(), found.revision),
        };
        let change = Change::PutAdministrator { create: false, administrator };
        let sessions = sessions(state, &self.name).flat_map(|(_, session)| session.endings(state));
        [ChangePart { change, if_revision: Some(revision) }].into_iter().chain(sessions).collect()
    }
}

/// A part of the audit record of a withdrawal, so nodes of all versions must write the same words.
impl fmt::Display for DerivedAccess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, role) = (&self.name, self.role_name);
        match self.kind {
            AccessKind::Token => write!(f, "token {name} ({role})"),
            AccessKind::Keys => write!(f, "the certificate or token of {name} ({role})"),
            AccessKind::Password => write!(f, "the password of {name} ({role})"),
            AccessKind::Invitation { .. } => write!(f, "the invitation of {name}"),
            AccessKind::JoinToken => write!(f, "join token {name}"),
            AccessKind::Session { .. } => write!(f, "the session of {name}"),
        }
    }
}

/// A state, with what its audit log says about passwords.
pub(super) struct Search<'a> {
    state: &'a ClusterState,
    now_ms: i64,
    /// By person, who has made the invitation that set their password.
    inviters: BTreeMap<String, &'a str>,
}

/// The result of a [`Search`].
#[derive(Default)]
pub(super) struct Found {
    /// Each access comes before the access that it stems from.
    pub(super) reached: Vec<DerivedAccess>,
    /// Of the people at whom the search has stopped.
    pub(super) spared: Vec<DerivedAccess>,
}

impl<'a> Search<'a> {
    pub(super) fn new(state: &'a ClusterState, now_ms: i64) -> Self {
        // An invitation replaces the invitation before it, so a password is set with the last invitation.
        let mut open: BTreeMap<String, &str> = BTreeMap::new();
        let mut inviters = BTreeMap::new();
        for record in state.audit.values() {
            match record.event() {
                Some(AuditEvent::Invited { user }) => _ = open.insert(user, &record.who),
                Some(AuditEvent::SetPassword { user }) => {
                    if let Some(inviter) = open.remove(&user).filter(|inviter| !is_own(state, inviter, &user)) {
                        inviters.insert(user, inviter);
                    }
                }
                _ => {}
            }
        }
        Self { state, now_ms, inviters }
    }

    /// The access that stems from the `roots`, and the sessions of the first root.
    pub(super) fn find(&self, roots: &[&str], is_spared: impl Fn(&Administrator) -> bool) -> Found {
        let mut found = Found::default();
        let mut makers: Vec<String> = roots.iter().map(|name| (*name).to_owned()).collect();
        let mut next = 0;
        while let Some(maker) = makers.get(next).cloned() {
            let others = self.state.administrators.values().map(|found| &found.value);
            for other in others.filter(|other| roots.first() != Some(&other.name.as_str())) {
                let secrets = self.secrets(other, &maker);
                if secrets.is_empty() {
                    continue;
                }
                if !other.is_only_token() && is_spared(other) {
                    found.spared.extend(secrets);
                    continue;
                }
                if !makers.contains(&other.name) {
                    makers.push(other.name.clone());
                }
                found.reached.extend(secrets);
            }
            found.reached.extend(self.invitations(&maker).chain(self.join_tokens(&maker)));
            next += 1;
        }
        found.reached.reverse();
        let own = roots.first().into_iter().flat_map(|name| sessions(self.state, name));
        found.reached.extend(own.filter(|(end_ms, _)| *end_ms > self.now_ms).map(|(_, session)| session));
        found
    }

    /// Who has made the invitation that set the password of a person, if the person ever had a password.
    pub(super) fn password_maker<'b>(&'b self, person: &'b Administrator) -> Option<&'b str> {
        if person.password_phc.is_empty() {
            return None;
        }
        if !person.password_by.is_empty() {
            return Some(&person.password_by);
        }
        Some(self.inviters.get(&person.name).copied().unwrap_or(&person.created_by))
    }

    /// The secrets of `holder` that stem from `maker`.
    fn secrets(&self, holder: &Administrator, maker: &str) -> Vec<DerivedAccess> {
        let mut kinds = Vec::new();
        if holder.created_by == maker && holder.has_keys() {
            kinds.push(if holder.is_only_token() { AccessKind::Token } else { AccessKind::Keys });
        }
        if holder.has_password() && self.password_maker(holder) == Some(maker) {
            kinds.push(AccessKind::Password);
        }
        kinds.into_iter().map(|kind| DerivedAccess::as_administrator(kind, holder, maker)).collect()
    }

    fn invitations(&self, maker: &str) -> impl Iterator<Item = DerivedAccess> {
        let open = self.state.sign_ins.iter().filter(|(_, found)| found.value.expires_at_ms > self.now_ms);
        open.filter(move |(_, found)| inviter(self.state, found) == Some(maker)).filter_map(move |(sha256, found)| {
            let invited = &self.state.administrators.get(&found.value.user)?.value;
            let kind = AccessKind::Invitation { sha256: sha256.clone() };
            Some(DerivedAccess::as_administrator(kind, invited, maker))
        })
    }

    fn join_tokens(&self, maker: &str) -> impl Iterator<Item = DerivedAccess> {
        let all = self.state.join_tokens.values().map(|found| &found.value);
        let usable = all.filter(|token| token.uses_left > 0 && token.expires_at_ms > self.now_ms);
        usable.filter(move |token| token.created_by == maker).map(|token| DerivedAccess {
            kind: AccessKind::JoinToken,
            name: token.id.clone(),
            maker: token.created_by.clone(),
            role: AdministratorRole::Admin,
            role_name: AdministratorRole::Admin.as_str(),
        })
    }
}

/// Whether `name` is `person`, or was created by them through any number of accounts.
fn is_own(state: &ClusterState, name: &str, person: &str) -> bool {
    let maker = |name: &&str| Some(state.administrators.get(*name)?.value.created_by.as_str());
    let mut makers = std::iter::successors(Some(name), maker).take(state.administrators.len() + 1);
    makers.any(|maker| maker == person)
}

/// The sessions and sign-in links of a person, each with its end.
fn sessions(state: &ClusterState, user: &str) -> impl Iterator<Item = (i64, DerivedAccess)> {
    let own = state.sign_ins.iter().filter(move |(_, found)| found.value.user == user);
    own.filter(|(_, found)| found.value.kind != SignInKind::Invitation).filter_map(move |(sha256, found)| {
        let person = &state.administrators.get(user)?.value;
        let kind = AccessKind::Session { sha256: sha256.clone(), from: found.value.from.clone() };
        Some((found.value.expires_at_ms, DerivedAccess::as_administrator(kind, person, user)))
    })
}

/// Who has made this sign-in, if it is an invitation. Only the audit log has that.
pub(super) fn inviter<'a>(state: &'a ClusterState, found: &Versioned<SignIn>) -> Option<&'a str> {
    if found.value.kind != SignInKind::Invitation {
        return None;
    }
    let inviter = state.audit.get(&found.revision).map(|record| record.who.as_str());
    inviter.or_else(|| Some(&state.administrators.get(&found.value.user)?.value.created_by))
}
