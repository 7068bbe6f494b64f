//! Tests that access ends with its owner, and that an admin remains.
#![allow(clippy::unwrap_used)]

use std::sync::Arc;

use super::AdministratorRole::{Admin, Operator, Viewer};
use super::tests::{cluster, command, refusal, set, through_a_snapshot};
use super::*;
use crate::secret::HashedPassword;

const ROOT: &str = "local:0";

/// A cluster in which root has given certificates to the admins karl and olga.
struct Site {
    state: ClusterState,
    revision: u64,
}

impl Site {
    fn at_level(level: u32) -> Self {
        let mut site = Self { state: cluster(1), revision: 10 };
        Arc::make_mut(site.state.facts.as_mut().unwrap()).level = level;
        site.certificate(ROOT, "karl", Admin);
        site.certificate(ROOT, "olga", Admin);
        site
    }

    fn run(&mut self, who: &str, change: Change) -> Outcome {
        assert!(self.state.supports(&change), "{change:?}");
        self.revision += 1;
        let command = Command { who: who.to_owned(), ..command(change) };
        apply(&mut self.state, &Command::decode(&command.encode()).unwrap(), self.revision).outcome
    }

    fn make(&mut self, who: &str, change: Change) {
        let outcome = self.run(who, change);
        assert!(matches!(outcome, Outcome::Applied { changed: true, .. }), "{outcome:?}");
    }

    fn add(&mut self, who: &str, name: &str, role: AdministratorRole, keys: [&str; 2]) {
        let [public_key, token_sha256] = keys.map(str::to_owned);
        let (name, created_by) = (name.to_owned(), who.to_owned());
        let administrator = Administrator { name, role, public_key, token_sha256, created_by, ..Default::default() };
        self.make(who, Change::PutAdministrator { create: true, administrator });
    }

    fn certificate(&mut self, who: &str, name: &str, role: AdministratorRole) {
        self.add(who, name, role, [name, ""]);
    }

    fn token(&mut self, who: &str, name: &str, role: AdministratorRole) {
        self.add(who, name, role, ["", name]);
    }

    /// Returns the key of the new sign-in.
    fn sign_in(&mut self, who: &str, user: &str, kind: SignInKind, spends: Option<String>) -> String {
        let (user, from) = (user.to_owned(), "10.0.0.1".to_owned());
        let sign_in = SignIn { user, kind, from, created_at_ms: 0, expires_at_ms: i64::MAX };
        let sha256 = self.revision.to_string();
        let password_phc = spends.as_ref().map(|link| HashedPassword(format!("$hash{link}")));
        self.make(who, Change::PutSignIn(NewSignIn { sha256: sha256.clone(), sign_in, spends, password_phc }));
        sha256
    }

    fn invite(&mut self, who: &str, user: &str) -> String {
        if !self.state.administrators.contains_key(user) {
            self.add(who, user, Admin, ["", ""]);
        }
        self.sign_in(who, user, SignInKind::Invitation, None)
    }

    /// `user` accepts an invitation of `who`, and has a session then.
    fn password(&mut self, who: &str, user: &str) {
        let link = self.invite(who, user);
        self.sign_in(user, user, SignInKind::Session, Some(link));
    }

    fn changed(&self, name: &str, change: impl Fn(&mut Administrator)) -> Change {
        let mut administrator = self.state.administrators[name].value.clone();
        change(&mut administrator);
        Change::PutAdministrator { create: false, administrator }
    }

    fn stemming_from(&self, name: &str) -> Vec<String> {
        self.state.derived_access(name, 1_000).iter().map(ToString::to_string).collect()
    }

    fn with_access(&self) -> Vec<&str> {
        let all = self.state.administrators.values().map(|found| &found.value);
        all.filter(|one| one.has_keys() || one.has_password()).map(|one| one.name.as_str()).collect()
    }
}

fn withdrawal(name: &str, change: Change, extent: Extent) -> Change {
    Change::Withdraw(Box::new(Withdrawal { name: name.to_owned(), change: Some(change), extent }))
}

fn removal(name: &str) -> Change {
    withdrawal(name, Change::DeleteAdministrator { name: name.to_owned() }, Extent::All)
}

#[test]
fn a_removal_ends_all_in_one_revision() {
    let mut site = Site::at_level(6);
    site.token("karl", "nightly", Admin);
    site.certificate("nightly", "colleague", Admin);
    site.password("colleague", "spare");
    site.token("spare", "last", Viewer);
    site.invite("karl", "friend");
    site.token("olga", "unrelated", Admin);
    let token =
        JoinToken { id: "j".to_owned(), created_by: "spare".to_owned(), ..site.state.join_tokens["t"].value.clone() };
    site.make("spare", Change::CreateJoinToken { token });

    let before = site.state.clone();
    let stale = Command { if_revision: Some(1), ..command(removal("karl")) };
    assert_eq!(refusal(apply(&mut site.state, &stale, 99).outcome).code, "PH-REV-001");
    assert_eq!(site.state, before);

    assert_eq!(site.run("olga", removal("karl")).warnings().len(), 6);
    assert_eq!(site.with_access(), ["olga", "unrelated"]);
    assert!(site.state.sign_ins.is_empty() && !site.state.join_tokens.contains_key("j"));
    assert_eq!(site.state.audit.len(), before.audit.len() + 1);
    assert_eq!(
        site.state.audit[&site.revision].what,
        "removed user karl, and ended join token j, token last (viewer), the password of spare (admin), \
         the certificate or token of colleague (admin), the invitation of friend, token nightly (admin)"
    );
    assert_eq!(through_a_snapshot(&site.state), site.state);
}

#[test]
fn a_lower_role_ends_what_is_above_it() {
    let mut site = Site::at_level(6);
    site.token("karl", "high", Admin);
    site.token("high", "equal", Operator);
    site.token("karl", "acme", Viewer);
    site.make("karl", site.changed("acme", |token| token.certificate = "public".to_owned()));
    site.sign_in("karl", "karl", SignInKind::Session, None);
    site.make("olga", withdrawal("karl", site.changed("karl", |karl| karl.role = Operator), Extent::Above(Operator)));
    assert_eq!(site.with_access(), ["equal", "karl", "olga"]);
    assert_eq!(site.state.sign_ins.len(), 1);
}

#[test]
fn the_invitation_that_set_the_password_counts() {
    for level in [5, 6] {
        let mut site = Site::at_level(level);
        site.password("olga", "spare");
        site.password("karl", "spare");
        site.password("spare", "spare");
        site.invite("olga", "spare");
        assert_eq!(site.state.administrators["spare"].value.password_by.is_empty(), level == 5);
        if level == 6 {
            site.state.audit = Arc::default();
        }
        assert_eq!(site.stemming_from("karl"), ["the password of spare (admin)"], "level {level}");

        site.password("olga", "spare");
        assert!(site.stemming_from("karl").is_empty(), "level {level}");
    }
}

#[test]
fn an_own_token_shakes_off_no_inviter() {
    for level in [5, 6] {
        let mut site = Site::at_level(level);
        site.password("karl", "spare");
        site.token("spare", "spares", Admin);
        site.password("spares", "spare");
        assert_eq!(
            site.stemming_from("karl"),
            ["token spares (admin)", "the password of spare (admin)"],
            "level {level}"
        );
    }
}

#[test]
fn the_caller_and_the_last_admins_are_spared() {
    for (caller, left) in [("anna", &["anna", "annas"][..]), (ROOT, &["anna", "annas", "bert"])] {
        let mut site = Site::at_level(6);
        site.make(ROOT, removal("olga"));
        site.password("karl", "anna");
        site.token("anna", "annas", Admin);
        site.certificate("karl", "bert", Admin);
        site.certificate("karl", "vera", Viewer);
        site.token("karl", "karls", Admin);
        site.make(caller, removal("karl"));
        assert_eq!(site.with_access(), left, "{caller}");
    }
}

#[test]
fn the_second_of_two_admins_is_refused() {
    let mut site = Site::at_level(6);
    let by_admin = |change| Change::ByAdmin(Box::new(change));
    let [first, second] = ["karl", "olga"].map(|name| by_admin(site.changed(name, |person| person.disabled = true)));
    site.make("olga", first);
    assert_eq!(refusal(site.run("karl", second)).code, "PH-USER-006");

    // Nor does a token arrive after the end of its maker.
    let administrator = Administrator { name: "late".to_owned(), ..Administrator::default() };
    let late = by_admin(Change::PutAdministrator { create: true, administrator });
    assert_eq!(refusal(site.run("karl", late)).code, "PH-USER-007");

    site.password(ROOT, "anna");
    site.make("anna", by_admin(removal("olga")));
    let without_passwords = by_admin(set(&[("console_passwords", Some("off"))]));
    assert_eq!(refusal(site.run("anna", without_passwords)).code, "PH-USER-006");
}
