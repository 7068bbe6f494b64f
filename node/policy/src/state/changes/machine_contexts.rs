//! The context that `posthouse setup` gives to a machine ends when that machine is removed or replaced. API tokens that
//! were made through the context stay, because certificates are renewed with them, and so does the last admin.

use std::sync::Arc;

use super::derived_access::{AccessKind, DerivedAccess};
use super::sign_ins;
use crate::advice::{Warning, WarningKind, command};
use crate::state::apply::{Done, put};
use crate::state::{Administrator, AuditEvent, Change, ClusterState, Command, Feature, ObjectKey};

/// The reason of each change that `posthouse setup` makes.
pub const SETUP_REASON: &str = "posthouse setup";
/// Setup names a front after its node, with this prefix.
pub const FRONT_PREFIX: &str = "front-";
/// The administrator that a new cluster has.
pub const FIRST_ADMINISTRATOR: &str = "admin";
/// How the name of a caller on a node's local socket begins.
const LOCAL_CALLER: &str = "local:";

/// What ends with a machine.
#[derive(Debug, Default)]
pub struct ContextsEnd {
    /// Ordinary changes, which `apply` makes by itself from [`Feature::MachineContexts`] on.
    pub changes: Vec<Change>,
    /// Name what ends and what stays.
    pub notices: Vec<Warning>,
}

impl ClusterState {
    /// What ends with the machine that `change` takes out of this state. A machine that replaces itself by the secret of
    /// `[join]` stays in the cluster.
    #[must_use]
    pub fn contexts_end(&self, change: &Change, now_ms: i64) -> ContextsEnd {
        let mut end = ContextsEnd::default();
        let (machine, used_token) = match change {
            Change::RemoveMember { name } => (name.as_str(), None),
            Change::AddMember { replaces: Some(name), token_id, .. } => (name.as_str(), Some(token_id)),
            // The front is the last part of a machine whose node has left in another way, such as by `recover`.
            Change::RemoveFront { name } => match name.strip_prefix(FRONT_PREFIX) {
                Some(node) if self.member_named(node).is_none() => (node, None),
                _ => return end,
            },
            _ => return end,
        };

        let mut users: Vec<&Administrator> = self.administrators.values().map(|found| &found.value).collect();
        users.retain(|user| is_context_of(user, machine));
        match self.first_certificate(machine) {
            FirstCertificate::OnMachine(admin) => users.push(admin),
            FirstCertificate::Unknown => end.notices.push(doubt(machine)),
            FirstCertificate::Elsewhere => {}
        }

        let mut after = self.clone();
        for user in users {
            let ending = ending(user);
            let mut without = after.clone();
            make(&mut without, &ending, 0);
            if after.locks_out(&without, now_ms) {
                end.notices.push(last_admin(&user.name, machine));
                continue;
            }
            after = without;
            end.notices.push(ended(&ending, &user.name, machine));
            end.changes.push(ending);

            for access in self.derived_access(&user.name, now_ms) {
                match access.kind {
                    AccessKind::Session { .. } => {}
                    AccessKind::JoinToken if used_token == Some(&access.name) => {}
                    AccessKind::JoinToken if access.maker == user.name => {
                        end.notices.push(access.notice(&format!("ends with {machine}")));
                        end.changes.push(Change::RevokeJoinToken { id: access.name });
                    }
                    _ => end.notices.push(stays(&access)),
                }
            }
        }
        end
    }

    /// Setup of version 0.5.0 gave the first machine a certificate of the first administrator. Only the history has that.
    fn first_certificate(&self, machine: &str) -> FirstCertificate<'_> {
        let admin = self.administrators.get(FIRST_ADMINISTRATOR).map(|found| &found.value);
        let Some(admin) = admin.filter(|admin| !admin.public_key.is_empty()) else {
            return FirstCertificate::Elsewhere;
        };
        let (mut founder, mut reasons) = (None, Vec::new());
        for record in self.audit.values() {
            match record.event() {
                Some(AuditEvent::CreatedCluster { node, .. }) => founder = Some(node),
                Some(AuditEvent::ChangedUser { name, .. }) if name == admin.name => reasons.push(&*record.reason),
                _ => {}
            }
        }
        let Some(founder) = founder else {
            let created_at_ms = self.facts.as_ref().map(|facts| facts.created_at_ms);
            let is_founder = self.member_named(machine).is_some_and(|node| Some(node.joined_at_ms) == created_at_ms);
            return if is_founder { FirstCertificate::Unknown } else { FirstCertificate::Elsewhere };
        };
        match reasons[..] {
            _ if founder != machine || !reasons.contains(&SETUP_REASON) => FirstCertificate::Elsewhere,
            [.., SETUP_REASON] => FirstCertificate::OnMachine(admin),
            _ => FirstCertificate::Unknown,
        }
    }
}

/// Where the certificate of the first administrator is.
enum FirstCertificate<'a> {
    OnMachine(&'a Administrator),
    /// The history is too short, or the user was changed since.
    Unknown,
    Elsewhere,
}

/// Ends the contexts in the revision of the removal.
pub(in crate::state) fn end(
    state: &mut ClusterState,
    before: &ClusterState,
    command: &Command,
    revision: u64,
    done: &mut Done,
) {
    if !before.has(Feature::MachineContexts) {
        return;
    }
    let ContextsEnd { changes, notices } = before.contexts_end(&command.change, command.at_ms);
    for change in &changes {
        let touched = make(state, change, revision);
        if let Some(ObjectKey::Administrator(name)) = touched.first() {
            done.what.push_str(&format!("; ended the context of {name}"));
        }
        done.touched.extend(touched);
    }
    done.warnings.extend(notices);
}

/// Setup names the user after account and machine, and makes it through the local socket.
fn is_context_of(user: &Administrator, machine: &str) -> bool {
    let has_name = user.name.rsplit_once('@').is_some_and(|(_, host)| host == machine);
    has_name && user.created_by.starts_with(LOCAL_CALLER) && !user.public_key.is_empty()
}

/// A person who also signs in by other means loses only the certificate.
fn ending(user: &Administrator) -> Change {
    let has_only_certificate = !user.has_password() && user.oidc_subject.is_empty() && user.token_sha256.is_empty();
    if has_only_certificate && user.name != FIRST_ADMINISTRATOR {
        return Change::DeleteAdministrator { name: user.name.clone() };
    }
    let administrator = Administrator { public_key: String::new(), ..user.clone() };
    Change::PutAdministrator { create: false, administrator }
}

/// Makes a change of [`ContextsEnd`], and ends nothing else that stems from the user. The key of its object comes first.
fn make(state: &mut ClusterState, change: &Change, revision: u64) -> Vec<ObjectKey> {
    let name = match change {
        Change::DeleteAdministrator { name } => {
            Arc::make_mut(&mut state.administrators).remove(name);
            name
        }
        Change::PutAdministrator { administrator, .. } => {
            put(&mut state.administrators, revision, administrator.name.clone(), administrator.clone());
            &administrator.name
        }
        Change::RevokeJoinToken { id } => {
            Arc::make_mut(&mut state.join_tokens).remove(id);
            return vec![ObjectKey::JoinToken(id.clone())];
        }
        _ => return Vec::new(),
    };
    [vec![ObjectKey::Administrator(name.clone())], sign_ins::end_all(state, name)].concat()
}

fn ended(ending: &Change, user: &str, machine: &str) -> Warning {
    let text = match ending {
        Change::DeleteAdministrator { .. } => format!("user {user}, the context of {machine}, ends with that machine"),
        _ => {
            format!("the certificate of user {user}, the context of {machine}, ends with that machine; the user stays")
        }
    };
    Warning::new(WarningKind::DerivedAccess, text).about("user", user)
}

fn last_admin(user: &str, machine: &str) -> Warning {
    Warning::new(WarningKind::AccessStays, format!("user {user}, the context of {machine}, keeps working"))
        .about("user", user)
        .because("no other person can act as admin")
        .remedy("to end it, on a node", command!("sudo posthousectl user add NAME --role admin"))
        .remedy("then", command!("sudo posthousectl user remove", user, "--keep-access"))
}

fn doubt(machine: &str) -> Warning {
    let text = format!("{machine} was the first machine, and may have a context of user {FIRST_ADMINISTRATOR}");
    Warning::new(WarningKind::AccessStays, text)
        .about("user", FIRST_ADMINISTRATOR)
        .remedy("to end it, on a node", command!("sudo posthousectl user add NAME --role admin"))
        .remedy("then", command!("sudo posthousectl user remove", FIRST_ADMINISTRATOR, "--keep-access"))
}

fn stays(access: &DerivedAccess) -> Warning {
    let notice = access.notice("keeps working");
    if access.kind != AccessKind::Token {
        return notice;
    }
    notice.remedy("if it was kept on that machine", command!("posthousectl api-token remove", access.name))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::state::tests::{cluster, command, join_as, run, through_a_snapshot};
    use crate::state::{AdministratorRole, JoinRole, JoinToken, Outcome, apply};

    fn admin(name: &str, created_by: &str) -> Administrator {
        Administrator {
            name: name.to_owned(),
            role: AdministratorRole::Admin,
            public_key: format!("key of {name}"),
            created_by: created_by.to_owned(),
            ..Administrator::default()
        }
    }

    fn token(name: &str, created_by: &str) -> Administrator {
        Administrator { public_key: String::new(), token_sha256: name.to_owned(), ..admin(name, created_by) }
    }

    fn with(users: impl IntoIterator<Item = Administrator>) -> ClusterState {
        let mut state = cluster(3);
        for (revision, administrator) in (10..).zip(users) {
            run(&mut state, revision, Change::PutAdministrator { create: true, administrator });
        }
        state
    }

    fn remove(name: &str) -> Change {
        Change::RemoveMember { name: name.to_owned() }
    }

    /// Makes the change. Returns the objects of its notices.
    fn named(state: &mut ClusterState, change: Change) -> Vec<String> {
        let outcome = run(state, 50, change);
        assert!(matches!(outcome, Outcome::Applied { .. }), "{outcome:?}");
        assert_eq!(through_a_snapshot(state).digest, state.digest);
        let mut paths: Vec<String> = outcome.warnings().iter().map(Warning::path).collect();
        paths.retain(|path| !path.is_empty());
        paths.sort();
        paths
    }

    fn users(state: &ClusterState) -> Vec<&str> {
        state.administrators.keys().map(String::as_str).collect()
    }

    #[test]
    fn the_context_ends_and_its_tokens_stay() {
        for change in [remove("n3"), join_as("n3", Some("n3")), join_as("n4", Some("n3"))] {
            let mut state = with([
                admin("anna@n2", "local:0"),
                admin("anna@n3", "local:0"),
                admin("bert@n3", "anna@n2"),
                token("acme", "anna@n3"),
                token("ci", "acme"),
            ]);
            let token = JoinToken {
                id: "left".to_owned(),
                secret_sha256: String::new(),
                role: JoinRole::Voter,
                uses_left: 1,
                expires_at_ms: 5_000,
                created_by: "anna@n3".to_owned(),
            };
            run(&mut state, 20, Change::CreateJoinToken { token });
            assert_eq!(named(&mut state, change), ["join_token/left", "token/acme", "token/ci", "user/anna@n3"]);
            assert_eq!(users(&state), ["acme", "anna@n2", "bert@n3", "ci"]);
            assert!(!state.join_tokens.contains_key("left"));
            assert!(state.audit[&50].what.ends_with("; ended the context of anna@n3"));
        }
    }

    #[test]
    fn the_context_stays_while_its_node_does() {
        let mut state = with([admin("anna@n2", "local:0"), admin("anna@n3", "local:0"), admin("anna@n4", "local:0")]);
        let ends = |front: &str| state.contexts_end(&Change::RemoveFront { name: front.to_owned() }, 0).changes.len();
        assert_eq!(["front-n3", "front-n4", "n4"].map(ends), [0, 1, 0]);
        assert!(named(&mut state, Change::AdmitBySecret(Box::new(join_as("n3", Some("n3"))))).is_empty());
        assert_eq!(users(&state).len(), 3);
    }

    #[test]
    fn the_last_admin_stays() {
        let disabled = Administrator { disabled: true, ..admin("karl", "x") };
        let mut state = with([admin("anna@n3", "local:0"), admin("bert@n3", "local:0"), token("ci", "x"), disabled]);
        assert_eq!(named(&mut state, remove("n3")), ["user/anna@n3", "user/bert@n3"]);
        assert_eq!(users(&state), ["bert@n3", "ci", "karl"]);
    }

    #[test]
    fn a_person_of_the_console_loses_the_certificate() {
        let person = Administrator { oidc_subject: "issuer anna".to_owned(), ..admin("anna@n3", "local:0") };
        let mut state = with([admin("anna@n2", "local:0"), person]);
        assert_eq!(named(&mut state, remove("n3")), ["user/anna@n3"]);
        assert_eq!(state.administrators["anna@n3"].value.public_key, "");
        assert_eq!(state.audit[&50].event(), Some(AuditEvent::RemovedNode { name: "n3".to_owned(), id: 3 }));
    }

    #[test]
    fn the_first_machine_may_have_the_user_admin() {
        for (reasons, machine, is_named, is_ended) in [
            (&[SETUP_REASON][..], "n1", true, true),
            (&[SETUP_REASON], "n3", false, false),
            (&[SETUP_REASON, "a new laptop"], "n1", true, false),
            (&[], "n1", false, false),
        ] {
            let mut state = with([admin("admin", "cluster init"), admin("anna@n2", "local:0")]);
            for (revision, reason) in (20..).zip(reasons) {
                let administrator =
                    Administrator { public_key: revision.to_string(), ..admin("admin", "cluster init") };
                let change = Change::PutAdministrator { create: false, administrator };
                apply(&mut state, &Command { reason: (*reason).to_owned(), ..command(change) }, revision);
            }
            assert_eq!(named(&mut state, remove(machine)) == ["user/admin"], is_named, "{reasons:?} {machine}");
            assert_eq!(state.administrators["admin"].value.public_key.is_empty(), is_ended, "{reasons:?} {machine}");
        }
    }

    #[test]
    fn level_five_applies_a_removal_as_its_release() {
        let mut state = with([admin("anna@n2", "local:0"), admin("anna@n3", "local:0")]);
        Arc::make_mut(state.facts.as_mut().unwrap()).level = 5;
        let mut state = through_a_snapshot(&state);
        assert!(named(&mut state, remove("n3")).is_empty());
        assert_eq!((users(&state).len(), state.audit[&50].what.as_str()), (2, "removed node n3 (3)"));
    }
}
